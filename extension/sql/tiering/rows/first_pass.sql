-- Begins and discards the first pass over a large table of which most rows are due. first_pass_steps.sql has its steps.
-- See docs/internals/first-pass.md.
--
-- While the pass runs, the table's cutoff is the least value of its type, so no statement sees a row of the lake. The
-- rule that keeps this safe is that the lake of such a table is disposable: whatever raises the cutoff without having
-- verified the copies empties the lake first. A superuser calls these functions for the owner.

CREATE OR REPLACE FUNCTION coldfront._due_share(p_table oid, p_column text, p_cutoff text) RETURNS float8
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_due_share_wrapper';

CREATE OR REPLACE FUNCTION coldfront._create_new_heap(p_table oid) RETURNS oid
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_create_new_heap_wrapper';

CREATE OR REPLACE FUNCTION coldfront._first_pass_basis(p_table oid) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_first_pass_basis_wrapper';

-- Returns the name of one of the pass's own tables: places, changes, hot or sums.
CREATE OR REPLACE FUNCTION coldfront._first_pass_table(p_table oid, p_kind text) RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('coldfront_archive.%s_%s', p_kind, p_table);
$$;

-- Returns those of these tables that exist, in the order in which they are locked.
CREATE OR REPLACE FUNCTION coldfront._first_pass_tables(p_table oid) RETURNS regclass[]
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT array_remove(array_agg(to_regclass(coldfront._first_pass_table(p_table, kind)) ORDER BY n), NULL)
      FROM unnest('{places, changes, hot, sums}'::text[]) WITH ORDINALITY AS k (kind, n);
$$;

CREATE OR REPLACE FUNCTION coldfront._is_first_pass_phase(p_phase text) RETURNS boolean
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p_phase IN ('copying rows', 'building indexes', 'catching up', 'verifying rows');
$$;

-- Whether a table is tiered by rows, and no row is below its cutoff.
CREATE OR REPLACE FUNCTION coldfront._hides_lake(p_table regclass) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront._table(coldfront._entry_of(p_table))
                    WHERE kind = 'by_rows'
                      AND cutoff IN (SELECT coldfront._key_min(unnest('{bigint, integer, uuid, date}'::text[]))));
$$;

-- Whether the first pass could write a new heap for a table. An index on the whole row fits no other table.
CREATE OR REPLACE FUNCTION coldfront._admits_new_heap(p_table regclass) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT NOT EXISTS (SELECT FROM pg_index WHERE indrelid = p_table AND concat(indexprs, indpred) ~ ':varattno 0 ');
$$;

CREATE OR REPLACE FUNCTION coldfront._is_large_heap(p_table regclass) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT setting::bigint >= 0 AND pg_table_size(p_table) >= setting::bigint * 1024 * 1024
      FROM pg_settings WHERE name = 'coldfront.first_pass_min_size';
$$;

CREATE OR REPLACE FUNCTION coldfront._prefers_new_heap(p_table regclass, p_column name, p_cutoff text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_due_share float8 := 0;
BEGIN
    IF coldfront._is_large_heap(p_table) AND coldfront._admits_new_heap(p_table) THEN
        v_due_share := coldfront._due_share(p_table, p_column, p_cutoff);
    END IF;
    IF (v_due_share > 0.5) IS NOT TRUE THEN
        RETURN false;
    END IF;
    RETURN coldfront._first_pass_lack(p_table, 'copying', v_due_share) IS NULL;
END
$$;

-- Waits for a running step and excludes further ones, which concerns no writer. Returns the log, if there is one.
CREATE OR REPLACE FUNCTION coldfront._halt_first_pass(p_table regclass) RETURNS regclass
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_places regclass := to_regclass(coldfront._first_pass_table(p_table, 'places'));
    v_log    regclass := to_regclass(coldfront._first_pass_table(p_table, 'changes'));
BEGIN
    IF v_places IS NOT NULL THEN
        PERFORM coldfront._ddl(p_table, format('LOCK TABLE %s', v_places));
    END IF;
    PERFORM coldfront._interrupt_autovacuum(v_log) WHERE v_log IS NOT NULL;
    RETURN v_log;
END
$$;

-- Drops the pass's own tables. Writers then capture nothing any more, and an unfinished pass has to begin again.
CREATE OR REPLACE FUNCTION coldfront._discard_first_pass(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_own text := array_to_string(coldfront._first_pass_tables(p_table), ', ');
BEGIN
    IF v_own <> '' THEN
        -- DROP would make all writers queue behind an open transaction that has written to the log.
        PERFORM coldfront._request_locks(ARRAY[log::oid]) FROM coldfront._halt_first_pass(p_table) AS log
          WHERE log IS NOT NULL;
        PERFORM coldfront._unguarded(p_table, 'DROP TABLE ' || v_own);
        DELETE FROM coldfront.row_pass
         WHERE iceberg_table = (coldfront._entry_of(p_table)).iceberg_table AND coldfront._is_first_pass_phase(phase);
    END IF;
END
$$;

-- Discards the passes that nothing would finish: those of tables that have left their lifecycle or their cold tier, or
-- whose lifecycle is disabled. The tables of a pass that has ended go too.
CREATE OR REPLACE FUNCTION coldfront._discard_stray_first_passes() RETURNS void
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    WITH pass AS MATERIALIZED (
        SELECT substring(relname FROM '^changes_(\d+)$')::oid AS relation FROM pg_class
         WHERE relnamespace = 'coldfront_archive'::regnamespace AND relname ~ '^changes_\d+$')
    SELECT coldfront._discard_first_pass(relation) FROM pass
     WHERE ((coldfront._row_lifecycle(relation)).enabled AND coldfront._hides_lake(relation)) IS NOT TRUE;
$$;

CREATE OR REPLACE FUNCTION coldfront._on_lifecycle_end() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._discard_stray_first_passes();
    RETURN NULL;
END
$$;
CREATE OR REPLACE TRIGGER discard_first_pass AFTER DELETE OR UPDATE OF enabled ON coldfront.partition_config
    FOR EACH ROW WHEN (OLD.time_column IS NOT NULL) EXECUTE FUNCTION coldfront._on_lifecycle_end();

-- Raises an error if a hidden lake has rows that have left the heap, so that its cutoff must be wrong. A pass publishes
-- the cutoff in the lake before it moves any, and measures the heap afterward. The property alone proves nothing in a
-- backup from before the end of the first pass.
CREATE OR REPLACE FUNCTION coldfront._require_only_copies(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry     coldfront.tiered_views := coldfront._entry_of(p_table);
    v_published text := coldfront._published_cutoff(iceberg_table) FROM coldfront.heap_measurement
                         WHERE iceberg_table = v_entry.iceberg_table;
    v_has_rows  boolean;
BEGIN
    IF v_published <> (coldfront._table(v_entry)).cutoff THEN
        v_has_rows := coldfront._exists_as_owner(p_table, coldfront._cold_name(v_entry.foreign_table));
    END IF;
    IF v_has_rows THEN
        RAISE EXCEPTION 'coldfront: the cutoff of % hides the rows that were moved below %', p_table, v_published
            USING ERRCODE = 'XX001', DETAIL = 'No row was changed.',
                  HINT = format('As a superuser, run SELECT coldfront._set_row_cutoff(%L, %L).', p_table, v_published);
    END IF;
END
$$;

-- Lets the snapshots with the copies of an unfinished pass expire before the recovery window ends. A lake without a
-- published cutoff has never shown a row, and the backups of the default warehouse have their own files.
CREATE OR REPLACE FUNCTION coldfront._release_copies(p_ref text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._set_lake_property(p_ref, 'coldfront.history.disposable-through',
                                        (coldfront._lake_growth(p_ref))[3]::text)
     WHERE coldfront._embedded_warehouse() = coldfront._default_warehouse()
       AND coldfront._published_cutoff(p_ref) IS NULL;
$$;

-- Removes the copies of an unfinished first pass from the lake too. For any other table, this does nothing.
--
-- The lake is emptied before writers have to wait. They lock the table and then the log, so a caller that dropped the
-- log and locked the table afterwards would deadlock with them.
CREATE OR REPLACE FUNCTION coldfront._undo_first_pass(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views := coldfront._entry_of(p_table);
    v_log   regclass := coldfront._halt_first_pass(p_table);
BEGIN
    -- The lake is hidden or revealed only under an exclusive lock.
    PERFORM coldfront._ddl(p_table, format('LOCK TABLE ONLY %s IN ACCESS SHARE MODE', p_table));
    IF coldfront._hides_lake(p_table) THEN
        PERFORM coldfront._hold_lake_table(v_entry.schema_name, v_entry.table_name);
        PERFORM coldfront._require_only_copies(p_table);
        PERFORM coldfront._release_copies(v_entry.iceberg_table);
        PERFORM coldfront._write_lake_table(v_entry.iceberg_table, '["truncate"]');
    END IF;
    PERFORM coldfront._request_locks(ARRAY[p_table::oid]) WHERE v_log IS NOT NULL;
    PERFORM coldfront._discard_first_pass(p_table);
END
$$;

-- Begins to capture the changes of a table whose lake is empty. The lock waits for the writers that would not.
CREATE OR REPLACE FUNCTION coldfront._begin_first_pass(p_table regclass, p_cutoff text, p_failures integer)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref     text := (coldfront._entry_of(p_table)).iceberg_table;
    v_changes text := coldfront._first_pass_table(p_table, 'changes');
    v_places  text := coldfront._first_pass_table(p_table, 'places');
    v_sums    text := coldfront._first_pass_table(p_table, 'sums');
    v_hot     regclass;
    v_own     regclass;
BEGIN
    PERFORM coldfront._request_locks(ARRAY[p_table::oid]);
    v_hot := coldfront._create_new_heap(p_table);
    PERFORM coldfront._yield_to_drops(v_hot);
    PERFORM coldfront._ddl(p_table,
                           format('ALTER TABLE %s SET (autovacuum_enabled = false, fillfactor = %s)', v_hot,
                                  coalesce((SELECT o.option_value FROM pg_class, pg_options_to_table(reloptions) AS o
                                             WHERE oid = p_table AND o.option_name = 'fillfactor'), '100')));
    -- The library reads the columns of these tables by position.
    PERFORM coldfront._ddl(p_table,
        format('CREATE TABLE %1$s (block bigint, item integer, removed_at bigint, removed text) USING heap; '
               'CREATE INDEX ON %1$s (block); COMMENT ON TABLE %1$s IS %2$L', v_changes, p_cutoff));
    PERFORM coldfront._ddl(p_table, format('CREATE TABLE %1$s (block bigint, places bytea STORAGE PLAIN) USING heap; '
                                           'CREATE INDEX ON %1$s (block)', v_places));
    PERFORM coldfront._ddl(p_table,
        format('CREATE TABLE %1$s (block bigint, sum bytea) USING heap WITH (autovacuum_enabled = false); '
               'CREATE INDEX ON %1$s (block)', v_sums));
    FOREACH v_own IN ARRAY coldfront._first_pass_tables(p_table) LOOP
        -- Row security without a policy closes them to everybody, including pg_read_all_data and the table's owner.
        PERFORM coldfront._ddl(p_table,
                               format('ALTER TABLE %s ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY', v_own));
        PERFORM coldfront._drop_with(v_own, p_table);
    END LOOP;
    DELETE FROM coldfront.heap_measurement WHERE iceberg_table = v_ref;
    DELETE FROM coldfront.row_pass WHERE iceberg_table = v_ref;
    INSERT INTO coldfront.row_pass (iceberg_table, phase, blocks, bytes_before, basis, failures)
    VALUES (v_ref, 'copying rows', pg_relation_size(p_table) / current_setting('block_size')::integer,
            pg_total_relation_size(p_table), coldfront._first_pass_basis(p_table), p_failures);
END
$$;

-- Makes a pass begin again whose copies have caused an error, for example in the expression of a new index. p_mismatch
-- is the message if they have proved wrong, which check() goes on to report.
CREATE OR REPLACE FUNCTION coldfront._fail_first_pass(p_table regclass, p_pass bigint, p_mismatch text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH failed AS (
        UPDATE coldfront.row_pass SET basis = 0, failures = failures + 1
         WHERE (iceberg_table, pass_id) = ((coldfront._entry_of(p_table)).iceberg_table, p_pass)
           AND coldfront._is_first_pass_phase(phase)
        RETURNING iceberg_table)
    INSERT INTO coldfront.rejected_copy (iceberg_table, error)
    SELECT iceberg_table, p_mismatch FROM failed WHERE p_mismatch IS NOT NULL
        ON CONFLICT (iceberg_table) DO UPDATE SET failed_at = excluded.failed_at, error = excluded.error;
$$;

-- Returns the cutoff that a running first pass will give its table, or NULL if its copies are missing or outdated.
-- That includes the copies of release 0.5.0, which had no table of sums.
CREATE OR REPLACE FUNCTION coldfront._first_pass_target(p_table regclass) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT obj_description(to_regclass(coldfront._first_pass_table(p_table, 'changes')), 'pg_class')
      FROM coldfront.row_pass
     WHERE iceberg_table = (coldfront._entry_of(p_table)).iceberg_table AND coldfront._is_first_pass_phase(phase)
       AND basis = coldfront._first_pass_basis(p_table) AND coldfront._hides_lake(p_table)
       AND coldfront._admits_new_heap(p_table)
       AND cardinality(coldfront._first_pass_tables(p_table)) = 4;
$$;

-- Returns the number that the steps of a table's first pass have to present, or NULL if there is no such pass.
CREATE OR REPLACE FUNCTION coldfront._first_pass_id(p_table regclass) RETURNS bigint
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT pass_id FROM coldfront.row_pass
     WHERE iceberg_table = (coldfront._entry_of(p_table)).iceberg_table
       AND coldfront._first_pass_target(p_table) IS NOT NULL;
$$;
