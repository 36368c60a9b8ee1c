-- Brings the cold rows of a table that is tiered by rows back in batches, for a longer hot period or for
-- untier_table(). The cutoff is lowered, or the cold tier removed, only once no snapshot needs the rows in the lake.

CREATE OR REPLACE FUNCTION coldfront._restore_batch(p_table oid, p_from text, OUT moved bigint, OUT is_done boolean)
    RETURNS SETOF record
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_restore_batch_wrapper';

-- Records that this transaction lowers the cutoff. A snapshot that misses p_settled_by would not find all rows.
CREATE OR REPLACE FUNCTION coldfront._note_lower_cutoff(p_ref text, p_settled_by bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_note_lower_cutoff_wrapper';

-- Like _note_lower_cutoff, for the removal of the cold tier.
CREATE OR REPLACE FUNCTION coldfront._note_untiering(p_table oid, p_settled_by bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_note_untiering_wrapper';

-- Records that a row which is missing from a data file of this real table may have moved, so that its ctid is refused.
CREATE OR REPLACE FUNCTION coldfront._note_restored_rows(p_table oid) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_note_restored_rows_wrapper';

-- Returns the cutoff to which a pass should lower that of a table or a partition, or NULL.
CREATE OR REPLACE FUNCTION coldfront._restore_bound(p_table regclass) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN c.restores_rows THEN coldfront._lower_cutoff(c, p_table) END
      FROM coldfront._row_lifecycle(p_table) AS c;
$$;

-- Moves the next batch of the cold rows at or above p_from. Once none is left, settled_by is the transaction that a
-- snapshot must see to find all of them in the heap.
CREATE OR REPLACE FUNCTION coldfront._restore_rows(p_table regclass, p_from text, OUT moved bigint,
                                                   OUT settled_by bigint, OUT blocks_others boolean)
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry   coldfront.tiered_views := coldfront._entry_of(p_table);
    -- A batch is limited by time, and has about this size at most.
    v_bytes   float8 := least(coldfront._returning_bytes(p_table), pg_size_bytes('24 MB'));
    v_is_done boolean;
BEGIN
    PERFORM coldfront._require_space(p_table, format('bringing back cold rows of %s', p_table), v_bytes, 0,
                                     1.5 * v_bytes, true);
    -- A copy of the database would take the rows away from the original.
    PERFORM coldfront._require_file_owner(v_entry.iceberg_table, NULL);
    -- A batch skips an invalid unique index, for which this lock has to prove that nobody is building it.
    IF EXISTS (SELECT FROM pg_index WHERE indrelid = p_table AND indisunique AND indisready AND NOT indisvalid) THEN
        PERFORM coldfront._interrupt_autovacuum(p_table);
        PERFORM coldfront._ddl(p_table, format('LOCK TABLE ONLY %s IN SHARE UPDATE EXCLUSIVE MODE', p_table));
    END IF;
    PERFORM coldfront._lock_for_batch(p_table);
    DELETE FROM coldfront.row_pass WHERE iceberg_table = v_entry.iceberg_table AND phase <> 'restoring rows';
    INSERT INTO coldfront.row_pass (iceberg_table, phase, blocks, bytes_before)
    VALUES (v_entry.iceberg_table, 'restoring rows', 0, pg_total_relation_size(p_table))
        ON CONFLICT DO NOTHING;
    PERFORM coldfront._hold_lake_table(v_entry.schema_name, v_entry.table_name) WHERE FOUND;
    SELECT * INTO moved, v_is_done FROM coldfront._restore_batch(p_table, p_from);
    -- A repetition that finds nothing does not make the caller wait for newer snapshots.
    UPDATE coldfront.row_pass AS p
       SET rows_moved = rows_moved + moved,
           settled_by = CASE WHEN v_is_done THEN coalesce(CASE WHEN moved = 0 THEN p.settled_by END,
                                                          pg_current_xact_id()::text::bigint) END
     WHERE iceberg_table = v_entry.iceberg_table
    RETURNING p.settled_by INTO settled_by;
    blocks_others := coldfront._blocks_others();
END
$$;

-- A restore has settled only the rows that it was meant for. Older snapshots may still have others in the lake.
CREATE OR REPLACE FUNCTION coldfront._unsettle_restore(p_table regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.row_pass SET settled_by = NULL
     WHERE iceberg_table IN (SELECT e.iceberg_table
                               FROM coldfront._row_tiered_parts(p_table) AS t, coldfront._entry_of(t) AS e);
$$;

-- Locks a table exclusively, and returns true, if all its rows at or above p_from are in the heap. The lake is read
-- before anyone has to wait. A drain may have added the new version of an updated row since the last batch.
CREATE OR REPLACE FUNCTION coldfront._lock_if_restored(p_table regclass, p_from text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry   coldfront.tiered_views := coldfront._entry_of(p_table);
    v         record := coldfront._table(v_entry);
    v_version text;
    v_is_left boolean;
BEGIN
    PERFORM coldfront._require_read_committed(format('give up cold rows of %s', p_table));
    PERFORM coldfront._interrupt_autovacuum(p_table);
    v_version := coldfront._table_version(v_entry.iceberg_table);
    v_is_left := coldfront._exists_as_owner(p_table, format(
        '%s WHERE %s', v.foreign_table,
        CASE v.time_column WHEN 'xmin' THEN (NOT coldfront._hides_lake(p_table))::text
             ELSE format('%1$I >= %2$L AND %1$I < %3$L', v.time_column, p_from, v.cutoff) END));
    IF v_is_left THEN
        RETURN false;
    END IF;
    PERFORM coldfront._request_locks(ARRAY[p_table::oid]);
    RETURN coldfront._table_version(v_entry.iceberg_table) IS NOT DISTINCT FROM v_version
       AND EXISTS (SELECT FROM coldfront.row_pass
                    WHERE iceberg_table = v_entry.iceberg_table AND phase = 'restoring rows'
                      AND settled_by IS NOT NULL);
END
$$;

-- Completes the restore for a longer hot period, unless more batches are needed. A superuser calls this for the owner.
CREATE OR REPLACE FUNCTION coldfront._lower_row_cutoff(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_cutoff text := coldfront._restore_bound(p_table);
BEGIN
    IF v_cutoff IS NOT NULL AND coldfront._lock_if_restored(p_table, v_cutoff) THEN
        PERFORM coldfront._write_row_cutoff(p_table, v_cutoff);
        -- The snapshots of a standby cannot be waited for.
        PERFORM coldfront._note_lower_cutoff(iceberg_table, settled_by) FROM coldfront.row_pass
          WHERE iceberg_table = (coldfront._entry_of(p_table)).iceberg_table;
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._least_time(p_table regclass) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._key_min(coldfront._time_type(p_table, time_column))
      FROM coldfront._table(coldfront._entry_of(p_table));
$$;

-- The caller has locked the table.
CREATE OR REPLACE FUNCTION coldfront._drop_abandoned_indexes(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._ddl(p_table, coalesce((SELECT string_agg(format('DROP INDEX %s;', i), ' ')
                                                FROM coldfront._abandoned_indexes(p_table) AS i), ''));
END
$$;

-- Returns the clauses that select the rows which other programs have added to a cold tier without a time, or at or
-- above its cutoff. No statement on the table sees them. The rows that a first pass has copied are not among them.
CREATE OR REPLACE FUNCTION coldfront._hidden_rows(p_table regclass) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v record := coldfront._table(coldfront._entry_of(p_table));
BEGIN
    IF coldfront._hides_lake(p_table) OR v.time_column = 'xmin' THEN
        RETURN format('FROM %s WHERE false', v.foreign_table);
    END IF;
    RETURN format('FROM %1$s WHERE %2$I IS NULL OR %2$I OPERATOR(pg_catalog.>=) %3$L',
                  v.foreign_table, v.time_column, v.cutoff);
END
$$;

CREATE OR REPLACE FUNCTION coldfront._refuse_hidden_rows(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_found boolean;
BEGIN
    -- untier_table() leaves its note after it has inserted them.
    IF NOT EXISTS (SELECT FROM coldfront.joint_commit
                    WHERE iceberg_table = format('"ice"."pg_untiered"."%s"', p_table::oid)
                      AND settled_by = pg_current_xact_id()::text::bigint) THEN
        v_found := coldfront._as_owner(p_table, format('SELECT %s LIMIT 1', coldfront._hidden_rows(p_table))) > 0;
    END IF;
    IF v_found THEN
        RAISE EXCEPTION 'coldfront: cannot rewrite %, because another program has written rows beyond its cutoff',
            p_table
            USING ERRCODE = '55000',
                  DETAIL = format('This query lists such rows: SELECT * %s', coldfront._hidden_rows(p_table)),
                  HINT = 'Correct or delete the rows with that program, or call coldfront.untier_table().';
    END IF;
END
$$;

-- Hidden rows are new to the table, so all its rules apply. The caller removes the cold tier.
CREATE OR REPLACE FUNCTION coldfront._insert_hidden_rows(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry  coldfront.tiered_views := coldfront._entry_of(p_table);
    v_rows   text := coldfront._hidden_rows(p_table);
    v_insert text;
BEGIN
    -- In a copy of the database, they would be hot rows that the original has archived since.
    PERFORM coldfront._require_file_owner(v_entry.iceberg_table, coldfront._lake_token(v_entry.iceberg_table));
    PERFORM coldfront._require_only_copies(p_table) WHERE coldfront._hides_lake(p_table);
    IF coldfront._as_owner(p_table, format('SELECT %s LIMIT 1', v_rows)) = 0 THEN
        RETURN;
    END IF;
    SELECT format('INSERT INTO %1$s (%2$s) OVERRIDING SYSTEM VALUE SELECT %2$s %3$s',
                  p_table, string_agg(quote_ident(name), ', '), v_rows)
      INTO v_insert FROM coldfront._columns(p_table) WHERE NOT generated;
    -- No check can wait until the table has changed its access method, and triggers expect the usual path.
    PERFORM coldfront._as_owner(p_table, 'SET CONSTRAINTS ALL IMMEDIATE');
    -- If "$user" meant different schemas for the two roles, the owner would have to parse the statement again.
    PERFORM set_config('search_path', replace(reset_val, '"$user"', relowner::regrole::text), true)
       FROM pg_settings, pg_class AS c WHERE name = 'search_path' AND c.oid = p_table;
    PERFORM coldfront._as_owner(p_table, v_insert);
EXCEPTION WHEN integrity_constraint_violation THEN
    RAISE EXCEPTION 'coldfront: % cannot take a row that another program has written beyond its cutoff: %',
        p_table, SQLERRM
        USING ERRCODE = SQLSTATE,
              DETAIL = format('This query lists such rows: SELECT * %s', v_rows),
              HINT = 'Correct or delete the row with that program, and call coldfront.untier_table() again.';
END
$$;

-- Makes a table a heap table again, unless more batches are needed. A superuser calls this for the owner.
CREATE OR REPLACE FUNCTION coldfront._remove_cold_tier(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF (coldfront._entry_of(p_table)).iceberg_table IS NULL AND coldfront._is_real(p_table) THEN
        -- drop_iceberg_table() has given up the cold rows, unless only the registry entry is missing.
        IF coldfront._foreign_table_of(p_table) IS NOT NULL THEN
            RAISE EXCEPTION 'coldfront: % has no registry entry, but still has its cold tier', p_table
                USING ERRCODE = 'XX001', HINT = 'Restore its row of coldfront.tiered_views.';
        END IF;
        PERFORM coldfront._keep_heap_part(p_table);
    ELSIF coldfront._lock_if_restored(p_table, coldfront._least_time(p_table)) THEN
        PERFORM coldfront._drop_abandoned_indexes(p_table);
        -- The snapshots of a standby cannot be waited for.
        PERFORM coldfront._note_untiering(p_table, settled_by) FROM coldfront.row_pass
          WHERE iceberg_table = (coldfront._entry_of(p_table)).iceberg_table;
        PERFORM coldfront._switch_to_heap(p_table);
        PERFORM coldfront._unbind_table(p_table);
    END IF;
END
$$;
