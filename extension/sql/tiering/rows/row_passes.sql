-- The steps of the archiver's pass over a table that is tiered by rows. Each step is a short transaction.
--
-- A step presents the number of its pass, and does nothing unless that pass is in the phase to which the step belongs.

CREATE OR REPLACE FUNCTION coldfront._due_rows(p_table oid, p_first_block bigint, p_limit bigint, OUT rows tid[],
                                               OUT next_block bigint)
    RETURNS SETOF record
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_due_rows_wrapper';

CREATE OR REPLACE FUNCTION coldfront._drain_rows(p_table oid, p_rows tid[], OUT moved bigint, OUT next_block bigint)
    RETURNS SETOF record
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_drain_rows_wrapper';

CREATE OR REPLACE FUNCTION coldfront._pack_rows(p_table oid, p_end_block bigint, p_toast_limit bigint DEFAULT 0)
    RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_pack_rows_wrapper';

-- Returns the tables that a pass has to visit, of which those that have waited longest come first. A partition stays a
-- heap table until it has a row that is due, and is left alone again once its heap is empty.
CREATE OR REPLACE FUNCTION coldfront._row_tiers(p_schema text, p_table text) RETURNS TABLE (relation oid, name text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET constraint_exclusion = on SET row_security = off AS $$
DECLARE
    v_config coldfront.partition_config := coldfront._lifecycle(p_schema, p_table);
    v_root   regclass := coldfront._configured_table(v_config);
    v_is_due boolean;
    v_phase  text;
BEGIN
    PERFORM coldfront._refuse_during_restore(p_schema, p_table), coldfront._require_protected_warehouse();
    PERFORM coldfront._discard_stray_first_passes();
    PERFORM coldfront._note_writes(v_config, NULL);
    FOR relation, name, v_phase IN
        SELECT t, t, p.phase FROM coldfront._leaf_tables(v_root) AS t
          LEFT JOIN coldfront.row_pass AS p ON p.iceberg_table = (coldfront._entry_of(t)).iceberg_table
         WHERE t NOT IN (SELECT leaf FROM coldfront._left_out_partitions(v_root))
         ORDER BY p.phase IS NULL OR p.phase = 'done', p.finished_at NULLS FIRST, t
    LOOP
        v_is_due := relation = v_root OR coldfront._is_real(relation);
        CONTINUE WHEN v_is_due AND relation <> v_root AND v_phase = 'done' AND NOT v_config.restores_rows
                      AND coldfront._ends_with_empty_pages(relation, NULL) AND NOT coldfront._awaits_handover(relation);
        BEGIN
            IF NOT v_is_due AND v_config.time_column = 'xmin' THEN
                v_is_due := v_config.hot_period = '0'
                            OR EXISTS (SELECT FROM coldfront._sample_writes(relation, 300)
                                        WHERE written::numeric < (SELECT coldfront._due_position(v_config)));
            ELSIF NOT v_is_due THEN
                v_is_due := coldfront._exists_as_owner(relation, format('ONLY %s WHERE %I < %L', name,
                                                       v_config.time_column, coldfront._row_cutoff(v_config)));
            END IF;
        EXCEPTION WHEN insufficient_privilege OR internal_error OR system_error THEN
            -- The steps on that partition then report the error, and the others are not held up.
            v_is_due := true;
        END;
        CONTINUE WHEN NOT v_is_due;
        RETURN NEXT;
    END LOOP;
END
$$;

-- Begins a pass unless an interrupted one can be resumed, and returns its number and its phase. The phase is "outdated"
-- if the table needs a first pass instead, because it has been altered or tiered anew since its cutoff was advanced.
CREATE OR REPLACE FUNCTION coldfront._begin_row_pass(p_table regclass, OUT pass bigint, OUT in_phase text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry  coldfront.tiered_views;
    v_cutoff text;
    v_moved  text;
    v_before bigint;
BEGIN
    -- Only under an exclusive lock can the lake be hidden or revealed, or a first pass begin.
    PERFORM coldfront._ddl(p_table, format('LOCK TABLE ONLY %s IN ACCESS SHARE MODE', p_table));
    v_entry := coldfront._entry_of(p_table);
    v_cutoff := (coldfront._table(v_entry)).cutoff;
    IF NOT coldfront._keeps_hot_rows(v_entry.foreign_table)
       OR (coldfront._hides_lake(p_table)
           AND (coldfront._first_pass_tables(p_table) <> '{}'
                OR coldfront._wanted_cutoff(coldfront._row_lifecycle(p_table), p_table) IS DISTINCT FROM v_cutoff)) THEN
        SELECT 0, 'outdated' INTO pass, in_phase;
        RETURN;
    END IF;
    PERFORM coldfront._hold_lake_table(v_entry.schema_name, v_entry.table_name);
    -- A restored copy of this database needs the cutoff to take the table over.
    IF coldfront._published_cutoff(v_entry.iceberg_table) IS DISTINCT FROM v_cutoff THEN
        PERFORM coldfront._set_lake_property(v_entry.iceberg_table, 'coldfront.cutoff', v_cutoff);
    END IF;
    DELETE FROM coldfront.row_pass WHERE iceberg_table = v_entry.iceberg_table AND phase IN ('restoring rows', 'done')
    RETURNING coalesce(moved_below, v_cutoff), cold_changes INTO v_moved, v_before;
    UPDATE coldfront.partition_config AS c SET restores_rows = false
      FROM coldfront._row_lifecycle(p_table) AS l
     WHERE (c.schema_name, c.table_name) = (l.schema_name, l.table_name)
       AND CASE WHEN l.restores_rows THEN NOT coldfront._has_rows_to_restore(c) END;
    -- Returning space may take days or keep failing, and must not delay the rows that have become due since. It goes on
    -- from its position afterward.
    UPDATE coldfront.row_pass
       SET phase = 'moving rows', next_block = 0,
           blocks = pg_relation_size(p_table) / current_setting('block_size')::integer
     WHERE iceberg_table = v_entry.iceberg_table AND phase IN ('shrinking the heap', 'rebuilding indexes')
       AND ((moved_below IS DISTINCT FROM v_cutoff AND NOT awaits_space)
            OR EXISTS (SELECT FROM coldfront.archive_failure JOIN coldfront._row_lifecycle(p_table)
                                                             USING (schema_name, table_name)));
    -- A backfill in small batches sends each cold row through the hot tier, from which drains remove it again. The
    -- statistics only estimate that number, and a crash resets them.
    INSERT INTO coldfront.row_pass (iceberg_table, blocks, bytes_before, moved_below, cold_changes, rows_drained)
    SELECT v_entry.iceberg_table, pg_relation_size(p_table) / block, bytes, v_moved, changes,
           CASE WHEN bytes / block > coldfront._pages_worth_a_lock() THEN greatest(changes - v_before, 0) ELSE 0 END
      FROM (SELECT current_setting('block_size')::integer, pg_total_relation_size(p_table),
                   coalesce(pg_stat_get_tuples_updated(coldfront._delta(v_entry.foreign_table)), 0))
           AS s (block, bytes, changes)
        ON CONFLICT DO NOTHING;
    SELECT pass_id, phase INTO pass, in_phase FROM coldfront.row_pass WHERE iceberg_table = v_entry.iceberg_table;
END
$$;

-- Returns the state of a table's pass, if that has this number and is in this phase.
CREATE OR REPLACE FUNCTION coldfront._row_pass_in(p_table regclass, p_pass bigint, p_phase text)
    RETURNS SETOF coldfront.row_pass
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM coldfront.row_pass
     WHERE (iceberg_table, pass_id, phase) = ((coldfront._entry_of(p_table)).iceberg_table, p_pass, p_phase);
$$;

-- Undoes a step whose pass was replaced while the step waited for its locks.
CREATE OR REPLACE FUNCTION coldfront._raise_replaced_pass(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE EXCEPTION 'coldfront: another pass over % has begun', p_table
        USING ERRCODE = '40001', HINT = 'No row was changed. Run the archiver again.';
END
$$;

CREATE OR REPLACE FUNCTION coldfront._published_cutoff(p_ref text) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._lake_property(p_ref, 'coldfront.cutoff');
$$;

-- Takes the locks of a drain, for which the writers of rows below the cutoff wait.
CREATE OR REPLACE FUNCTION coldfront._lock_for_batch(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref text := (coldfront._entry_of(p_table)).iceberg_table;
BEGIN
    IF coldfront._is_being_restored(v_ref, 'tiered_views') THEN
        RAISE EXCEPTION 'coldfront: cannot move rows of % until the session that restores it has ended', p_table
            USING ERRCODE = '55006';
    END IF;
    PERFORM coldfront._ddl(p_table, format('LOCK TABLE ONLY %s IN ROW EXCLUSIVE MODE', p_table));
    PERFORM coldfront._lock_changes(v_ref, coldfront._wal_table(v_ref));
    PERFORM coldfront._require_lake_owner(v_ref);
END
$$;

-- A volatile function would begin a new command in the middle of the drain that calls it.
CREATE OR REPLACE FUNCTION coldfront._blocks_others() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid)));
$$;

-- Moves the next batch of at most about p_limit rows to the lake.
CREATE OR REPLACE FUNCTION coldfront._move_rows(p_table regclass, p_limit bigint, p_pass bigint DEFAULT NULL,
                                                OUT moved bigint, OUT percent bigint, OUT is_done boolean,
                                                OUT blocks_others boolean)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref  text := (coldfront._entry_of(p_table)).iceberg_table;
    v_due  record;
    v_fit  bigint;
    v_next bigint;
BEGIN
    p_limit := least(p_limit, current_setting('coldfront.pass_batch_rows')::bigint);
    SELECT 0, 0, true, false INTO moved, percent, is_done, blocks_others;
    SELECT d.*, p.rows_moved - greatest(p.rows_copied, p.rows_shrunk) AS unshrunk INTO v_due
      FROM coldfront._row_pass_in(p_table, p_pass, 'moving rows') AS p,
           coldfront._due_rows(p_table, p.next_block, p_limit) AS d;
    IF NOT FOUND THEN
        RETURN;
    ELSIF cardinality(v_due.rows) > 0 THEN
        v_fit := coldfront._rows_that_fit(p_table, v_due.rows, v_due.unshrunk);
        IF v_fit < cardinality(v_due.rows) THEN
            v_due.next_block := (v_due.rows[v_fit + 1]::text::point)[0];
            v_due.rows := v_due.rows[:v_fit];
        END IF;
        PERFORM coldfront._lock_for_batch(p_table);
        SELECT * INTO moved, v_next FROM coldfront._drain_rows(p_table, v_due.rows);
    END IF;
    v_next := coalesce(v_next, v_due.next_block);
    UPDATE coldfront.row_pass
       SET next_block = coalesce(v_next, greatest(blocks, next_block)), rows_moved = rows_moved + moved
     WHERE (iceberg_table, pass_id, phase) = (v_ref, p_pass, 'moving rows')
    RETURNING least(100, 100 * next_block / greatest(blocks, 1)) INTO percent;
    PERFORM coldfront._raise_replaced_pass(p_table) WHERE NOT FOUND;
    is_done := v_next IS NULL;
    blocks_others := coldfront._blocks_others();
END
$$;

-- Lets a pass that lacks the space for another batch shrink its heap first, and returns the number of rows that it has
-- moved. The result is NULL if that would gain nothing, or if the caller has tried it at p_tried_at rows already.
CREATE OR REPLACE FUNCTION coldfront._shrink_early(p_table regclass, p_tried_at bigint, p_pass bigint) RETURNS bigint
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.row_pass SET phase = 'shrinking the heap', awaits_space = true
     WHERE (iceberg_table, pass_id, phase) = ((coldfront._entry_of(p_table)).iceberg_table, p_pass, 'moving rows')
       AND rows_moved > greatest(rows_copied, rows_shrunk, p_tried_at) AND coldfront._may_truncate(p_table)
    RETURNING rows_moved;
$$;

-- Goes back to moving rows if the heap was shrunk for that. Packing has put due rows into its first blocks. If
-- VACUUM could not truncate the heap, a later run may try again.
CREATE OR REPLACE FUNCTION coldfront._resume_moving(p_table regclass, p_pass bigint) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.row_pass
       SET phase = 'moving rows', awaits_space = false, waits = 0, packed_to = NULL, next_block = 0, blocks = size,
           toast_limit = NULL, rows_shrunk = CASE WHEN size < blocks THEN rows_moved ELSE rows_shrunk END
      FROM (SELECT pg_relation_size(p_table) / current_setting('block_size')::integer) AS heap (size)
     WHERE (iceberg_table, pass_id) = ((coldfront._entry_of(p_table)).iceberg_table, p_pass)
       AND phase = 'shrinking the heap' AND awaits_space
    RETURNING phase;
$$;

-- Records the phase that follows p_phase and returns it, or NULL if the pass has been replaced. The table has just been
-- analyzed if many rows were moved.
CREATE OR REPLACE FUNCTION coldfront._next_row_phase(p_table regclass, p_pass bigint, p_phase text) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._note_leftovers(p_table, p) FROM coldfront._row_pass_in(p_table, p_pass, p_phase) AS p;
    -- The heap is measured when it has the most rows. At other times it includes the space that passes have freed.
    INSERT INTO coldfront.heap_measurement AS m (iceberg_table, rows, bytes)
    SELECT p.iceberg_table, p.rows_moved + greatest(c.reltuples, 0)::bigint, p.bytes_before
      FROM coldfront._row_pass_in(p_table, p_pass, p_phase) AS p, pg_class AS c
     WHERE c.oid = p_table AND p.phase = 'moving rows' AND p.rows_moved > 0
        ON CONFLICT (iceberg_table) DO UPDATE SET rows = excluded.rows, bytes = excluded.bytes
     WHERE excluded.rows > m.rows;
    UPDATE coldfront.row_pass AS p
       SET moved_below = CASE p.phase WHEN 'moving rows' THEN (coldfront._table(coldfront._entry_of(p_table))).cutoff
                                      ELSE p.moved_below END,
           rows_vacuumed = p.rows_moved, awaits_space = false,
           (phase, finished_at)
           = (SELECT n, CASE WHEN n = 'done' THEN clock_timestamp() END
                FROM coalesce(CASE WHEN p.phase = 'moving rows'
                                        AND greatest(p.rows_moved - p.rows_copied, p.rows_drained)
                                            > greatest(c.reltuples,
                                                       -- A few rows can have much space in the TOAST table.
                                                       CASE WHEN coldfront._toast_blocks(p_table) < 1000 THEN 1000 END)
                                       THEN 'shrinking the heap'
                                   WHEN p.phase = 'shrinking the heap' THEN 'rebuilding indexes' END, 'done') AS n)
      FROM pg_class AS c
     WHERE c.oid = p_table AND p.iceberg_table = (coldfront._entry_of(p_table)).iceberg_table
       AND (p.pass_id, p.phase) = (p_pass, p_phase)
       AND p_phase IN ('moving rows', 'shrinking the heap', 'rebuilding indexes')
    RETURNING phase;
$$;

-- Whether a pass has moved so many rows that it should vacuum the table instead of leaving that to autovacuum.
CREATE OR REPLACE FUNCTION coldfront._has_moved_many(p_table regclass) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT rows_moved - rows_vacuumed > greatest(c.reltuples / 5, 0) FROM coldfront.row_pass, pg_class AS c
     WHERE c.oid = p_table AND iceberg_table = (coldfront._entry_of(p_table)).iceberg_table;
$$;

-- Returns the block down to which the current round of shrinking has emptied the heap, or NULL if none has begun.
CREATE OR REPLACE FUNCTION coldfront._packed_to(p_table regclass) RETURNS bigint
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT packed_to FROM coldfront.row_pass WHERE iceberg_table = (coldfront._entry_of(p_table)).iceberg_table;
$$;

-- Moves some of the last rows to the start of the heap. Returns false once the round has used up the free space.
CREATE OR REPLACE FUNCTION coldfront._pack_next_rows(p_table regclass, p_pass bigint) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_end   bigint;
    v_limit bigint;
    v_toast float8;
    v_bytes float8 := least(coldfront._least_step_bytes(), pg_indexes_size(p_table));
BEGIN
    SELECT packed_to, coalesce(toast_limit, coldfront._toast_limit(p_table)) INTO v_end, v_limit
      FROM coldfront._row_pass_in(p_table, p_pass, 'shrinking the heap');
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    v_toast := least(coldfront._least_step_bytes(), current_setting('block_size')::integer * least(blocks, room))
          FROM coldfront._toast_blocks(p_table) AS blocks, greatest(v_limit - blocks, 0) AS room;
    BEGIN
        -- The copies go to free pages, but their entries enlarge the indexes, and their values the TOAST table.
        PERFORM coldfront._require_space(p_table, format('shrinking %s', p_table), v_bytes + v_toast, 0,
                                         8 * v_bytes + v_toast, true);
    EXCEPTION WHEN disk_full THEN
        IF v_end IS NULL THEN
            RAISE;
        END IF;
        -- VACUUM can return the pages that are empty by now. A round that ends in this way does not count.
        UPDATE coldfront.row_pass SET packed_to = NULL, waits = 0
         WHERE (pass_id, phase) = (p_pass, 'shrinking the heap');
        RETURN false;
    END;
    v_end := coldfront._pack_rows(p_table, coalesce(v_end, 4294967295), v_limit);
    UPDATE coldfront.row_pass SET packed_to = v_end, toast_limit = v_limit
     WHERE (pass_id, phase) = (p_pass, 'shrinking the heap');
    PERFORM coldfront._raise_replaced_pass(p_table) WHERE NOT FOUND;
    RETURN v_end IS NOT NULL;
END
$$;

-- Whether a heap has at most half the size with which its pass began to move rows. If the pass has to go on moving
-- rows, one round of packing is enough.
CREATE OR REPLACE FUNCTION coldfront._has_shrunk_enough(p_table regclass) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT NOT EXISTS (SELECT FROM coldfront.row_pass
                        WHERE iceberg_table = (coldfront._entry_of(p_table)).iceberg_table AND NOT awaits_space
                          AND pg_relation_size(p_table) > blocks * current_setting('block_size')::integer / 2);
$$;

-- PostgreSQL cannot rebuild the index of an exclusion constraint concurrently.
CREATE OR REPLACE FUNCTION coldfront._valid_indexes(p_table regclass) RETURNS SETOF text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT indexrelid::regclass::text FROM pg_index
     WHERE indrelid = p_table AND indisvalid AND NOT indisexclusion ORDER BY indexrelid;
$$;

-- Returns the invalid indexes that an interrupted REINDEX CONCURRENTLY has left on a table.
CREATE OR REPLACE FUNCTION coldfront._abandoned_indexes(p_table regclass) RETURNS SETOF text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT c.oid::regclass::text
      FROM pg_index JOIN pg_class AS c ON c.oid = indexrelid
     WHERE indrelid IN (p_table, (SELECT reltoastrelid FROM pg_class WHERE oid = p_table)) AND NOT indisvalid
       AND c.relname ~ '_cc(new|old)\d*$' AND has_schema_privilege(c.relnamespace, 'USAGE');
$$;

-- Returns a process whose snapshot or transaction began before p_horizon, and so keeps VACUUM from removing rows.
CREATE OR REPLACE FUNCTION coldfront._holder_of_old_rows(p_horizon bigint) RETURNS integer
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT min(pid) FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()
       AND backend_type IS DISTINCT FROM 'autovacuum worker' AND coalesce(query, '') !~* '^VACUUM'
       -- An ordinary role sees neither of those columns.
       AND pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum)
       AND greatest(age(backend_xmin), age(backend_xid)) > age(p_horizon::text::xid8::xid);
$$;

-- Restricts the rows that a take-over sets aside to those that the original may have moved to the lake.
CREATE OR REPLACE FUNCTION coldfront._rows_below_cutoff(p_table regclass) RETURNS SETOF tid
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_rows tid[];
    v_next bigint := 0;
BEGIN
    PERFORM coldfront._for_owner(p_table, '_discard_first_pass');
    -- The transaction IDs of the two databases have diverged, so any row may be among them.
    IF (coldfront._table(coldfront._entry_of(p_table))).time_column = 'xmin' THEN
        PERFORM coldfront._set_row_cutoff(p_table, '0')
          WHERE coldfront._published_cutoff((coldfront._entry_of(p_table)).iceberg_table) <> '-infinity';
        RETURN QUERY SELECT at FROM coldfront._heap_part_rows(p_table) WHERE NOT coldfront._hides_lake(p_table);
        RETURN;
    END IF;
    PERFORM coldfront._set_row_cutoff(p_table,
                                      coldfront._published_cutoff((coldfront._entry_of(p_table)).iceberg_table));
    WHILE v_next IS NOT NULL LOOP
        SELECT * INTO v_rows, v_next FROM coldfront._due_rows(p_table, v_next, 1000000);
        RETURN QUERY SELECT unnest(v_rows);
    END LOOP;
END
$$;
