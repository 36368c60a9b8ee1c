-- The first pass over a large table of which most rows are due. See docs/internals/first-pass.md.
--
-- While the pass runs, the table's cutoff is the least value of its type, so no statement sees a row of the lake. The
-- rule that keeps this safe is that the lake of such a table is disposable: whatever raises the cutoff without having
-- verified the copies empties the lake first. A superuser calls these functions for the owner.

CREATE OR REPLACE FUNCTION coldfront._due_share(p_table oid, p_column text, p_cutoff text) RETURNS float8
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_due_share_wrapper';

CREATE OR REPLACE FUNCTION coldfront._create_new_heap(p_table oid) RETURNS oid
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_create_new_heap_wrapper';

CREATE OR REPLACE FUNCTION coldfront._create_counterpart(p_heap oid, p_original oid, p_name text) RETURNS oid
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_create_counterpart_wrapper';

CREATE OR REPLACE FUNCTION coldfront._first_pass_basis(p_table oid) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_first_pass_basis_wrapper';

CREATE OR REPLACE FUNCTION coldfront._copy_next_blocks(p_table oid, p_first_block bigint, OUT blocks bigint,
                                                       OUT added bigint)
    RETURNS SETOF record
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_copy_next_blocks_wrapper';

CREATE OR REPLACE FUNCTION coldfront._copy_changed_blocks(p_table oid, p_blocks_max bigint, OUT blocks bigint,
                                                          OUT removed text[])
    RETURNS SETOF record
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_copy_changed_blocks_wrapper';

CREATE OR REPLACE FUNCTION coldfront._announce_new_heap(p_table oid) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_announce_new_heap_wrapper';

-- Returns the name of one of the pass's own tables: places, changes or hot.
CREATE OR REPLACE FUNCTION coldfront._first_pass_table(p_table oid, p_kind text) RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('coldfront_archive.%s_%s', p_kind, p_table);
$$;

CREATE OR REPLACE FUNCTION coldfront._is_first_pass_phase(p_phase text) RETURNS boolean
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p_phase IN ('copying rows', 'building indexes', 'catching up');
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
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN coldfront._is_large_heap(p_table) AND coldfront._admits_new_heap(p_table)
                THEN coldfront._due_share(p_table, p_column, p_cutoff) > 0.5 ELSE false END;
$$;

-- Waits for a running step and excludes further ones, which concerns no writer. Returns the log, if there is one.
CREATE OR REPLACE FUNCTION coldfront._halt_first_pass(p_table regclass) RETURNS regclass
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_places regclass := to_regclass(coldfront._first_pass_table(p_table, 'places'));
    v_log    regclass := to_regclass(coldfront._first_pass_table(p_table, 'changes'));
BEGIN
    IF v_places IS NOT NULL THEN
        EXECUTE format('LOCK TABLE %s', v_places);
    END IF;
    PERFORM coldfront._interrupt_autovacuum(v_log) WHERE v_log IS NOT NULL;
    RETURN v_log;
END
$$;

-- Drops the pass's own tables. Writers then capture nothing any more, and an unfinished pass has to begin again.
CREATE OR REPLACE FUNCTION coldfront._discard_first_pass(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_own text := (SELECT string_agg(t::text, ', ' ORDER BY n)
                     FROM unnest('{places, changes, hot}'::text[]) WITH ORDINALITY AS k (kind, n),
                          to_regclass(coldfront._first_pass_table(p_table, kind)) AS t);
BEGIN
    IF v_own IS NOT NULL THEN
        -- DROP would make all writers queue behind an open transaction that has written to the log.
        PERFORM coldfront._request_locks(ARRAY[log::oid]) FROM coldfront._halt_first_pass(p_table) AS log
          WHERE log IS NOT NULL;
        PERFORM coldfront._unguarded('DROP TABLE ' || v_own);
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
    IF coldfront._hides_lake(p_table) THEN
        PERFORM coldfront._hold_lake_table(v_entry.schema_name, v_entry.table_name);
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
    v_hot     regclass;
    v_own     regclass;
BEGIN
    PERFORM coldfront._request_locks(ARRAY[p_table::oid]);
    v_hot := coldfront._create_new_heap(p_table);
    PERFORM coldfront._yield_to_drops(v_hot);
    EXECUTE format('ALTER TABLE %s SET (autovacuum_enabled = false, fillfactor = %s)', v_hot,
                   coalesce((SELECT o.option_value FROM pg_class, pg_options_to_table(reloptions) AS o
                              WHERE oid = p_table AND o.option_name = 'fillfactor'), '100'));
    -- The library reads the columns of both tables by position.
    EXECUTE format('CREATE TABLE %1$s (block bigint, item integer, removed_at bigint, removed text) USING heap; '
                   'CREATE INDEX ON %1$s (block); COMMENT ON TABLE %1$s IS %2$L', v_changes, p_cutoff);
    EXECUTE format('CREATE TABLE %1$s (block bigint, places bytea STORAGE PLAIN) USING heap; '
                   'CREATE INDEX ON %1$s (block)', v_places);
    FOREACH v_own IN ARRAY ARRAY[v_changes::regclass, v_places::regclass, v_hot] LOOP
        -- Row security without a policy closes them to everybody, including pg_read_all_data and the table's owner.
        EXECUTE format('ALTER TABLE %s ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY', v_own);
        PERFORM coldfront._drop_with(v_own, p_table);
    END LOOP;
    DELETE FROM coldfront.row_pass WHERE iceberg_table = v_ref;
    INSERT INTO coldfront.row_pass (iceberg_table, phase, blocks, bytes_before, basis, failures)
    VALUES (v_ref, 'copying rows', pg_relation_size(p_table) / current_setting('block_size')::integer,
            pg_total_relation_size(p_table), coldfront._first_pass_basis(p_table), p_failures);
END
$$;

-- Makes a pass begin again whose copies have caused an error, for example in the expression of a new index.
CREATE OR REPLACE FUNCTION coldfront._fail_first_pass(p_table regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.row_pass SET basis = 0, failures = failures + 1
     WHERE iceberg_table = (coldfront._entry_of(p_table)).iceberg_table AND coldfront._is_first_pass_phase(phase);
$$;

-- Returns the cutoff that a running first pass will give its table, or NULL if its copies are missing or outdated.
CREATE OR REPLACE FUNCTION coldfront._first_pass_target(p_table regclass) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT obj_description(to_regclass(coldfront._first_pass_table(p_table, 'changes')), 'pg_class')
      FROM coldfront.row_pass
     WHERE iceberg_table = (coldfront._entry_of(p_table)).iceberg_table AND coldfront._is_first_pass_phase(phase)
       AND basis = coldfront._first_pass_basis(p_table) AND coldfront._hides_lake(p_table)
       AND coldfront._admits_new_heap(p_table)
       AND to_regclass(coldfront._first_pass_table(p_table, 'hot')) IS NOT NULL;
$$;

-- Deletes one row from the lake for each description of extension/src/table/first_pass/capture.rs. It does not matter
-- which of several equal rows that is.
CREATE OR REPLACE FUNCTION coldfront._delete_copies(p_table regclass, p_removed text[]) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD'
    SET enable_nestloop = off SET row_security = off AS $$
DECLARE
    v_entry coldfront.tiered_views := coldfront._entry_of(p_table);
    v_tier  record := coldfront._table(v_entry);
    v_group record;
    v_where text;
    v_rows  tid[];
    v_count bigint;
BEGIN
    PERFORM coldfront._claim_iceberg_lock(v_entry.iceberg_table);
    PERFORM coldfront._changes_are_unseen(v_entry.iceberg_table);
    FOR v_group IN SELECT attname, array_agg(DISTINCT r.time) AS times, array_agg(DISTINCT r.key) AS keys,
                          array_agg(r.hash) AS hashes
                     FROM unnest(p_removed) AS d (described)
                    CROSS JOIN json_to_record(described::json) AS r (time text, hash bigint, key_column int, key text)
                     LEFT JOIN pg_attribute ON (attrelid, attnum) = (p_table, r.key_column)
                    GROUP BY attname LOOP
        v_where := CASE v_tier.time_column WHEN 'xmin' THEN 'true'
                        ELSE format('%I = ANY (%L)', v_tier.time_column, v_group.times) END
                   || CASE WHEN v_group.attname IS NULL THEN ''
                           ELSE format(' AND %I = ANY (%L)', v_group.attname, v_group.keys) END;
        EXECUTE format('SELECT array_agg(id) FROM (SELECT id, hash, row_number() OVER (PARTITION BY hash) AS copy '
                       'FROM (SELECT ctid, coldfront._row_hash(ROW(%s)) FROM %s WHERE %s) AS c (id, hash)) AS found '
                       'JOIN (SELECT hash, count(*) FROM unnest($1) AS hash GROUP BY 1) AS wanted USING (hash) '
                       'WHERE copy <= count',
                       (SELECT string_agg(quote_ident(name), ', ' ORDER BY "position")
                          FROM coldfront._columns(p_table)),
                       v_tier.foreign_table, v_where)
           INTO v_rows USING v_group.hashes;
        EXECUTE format('DELETE FROM %s WHERE ctid = ANY ($1) AND %s', v_tier.foreign_table, v_where) USING v_rows;
        GET DIAGNOSTICS v_count = ROW_COUNT;
        IF v_count <> cardinality(v_group.hashes) THEN
            RAISE EXCEPTION 'coldfront: the copy of % does not match the table: % of % changed rows were found',
                p_table, v_count, cardinality(v_group.hashes)
                USING ERRCODE = 'XX001', HINT = 'No row was changed. The first pass begins again.';
        END IF;
    END LOOP;
END
$$;

-- Brings the copies of at most p_blocks_max changed blocks up to date, and returns the number of those blocks.
-- All blocks have been copied once, and those that the table has gained since count as changed.
CREATE OR REPLACE FUNCTION coldfront._follow_changes(p_table regclass, p_blocks_max bigint) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref   text := (coldfront._entry_of(p_table)).iceberg_table;
    v_step  record;
    v_began timestamptz;
BEGIN
    SELECT * INTO STRICT v_step FROM coldfront._copy_changed_blocks(p_table, p_blocks_max);
    IF v_step.removed <> '{}' THEN
        v_began := clock_timestamp();
        PERFORM coldfront._delete_copies(p_table, v_step.removed);
        UPDATE coldfront.row_pass
           SET rows_moved = rows_moved - cardinality(v_step.removed),
               slow_searches = CASE WHEN clock_timestamp() - v_began > '500 ms' THEN slow_searches + 1 ELSE 0 END
         WHERE iceberg_table = v_ref;
    END IF;
    RETURN v_step.blocks;
END
$$;

-- Returns how many of the latest searches of _delete_copies were slow, if another one is pending. Without a time
-- column, and unless the key rises, each of them reads a column of all copies.
CREATE OR REPLACE FUNCTION coldfront._slow_searches(p_table regclass) RETURNS integer
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET row_security = off AS $$
DECLARE
    v_entry      coldfront.tiered_views := coldfront._entry_of(p_table);
    v_is_pending boolean := false;
BEGIN
    IF (coldfront._table(v_entry)).time_column = 'xmin' THEN
        EXECUTE format('SELECT EXISTS (SELECT FROM %s WHERE removed IS NOT NULL)',
                       coldfront._first_pass_table(p_table, 'changes'))
           INTO v_is_pending;
    END IF;
    RETURN coalesce((SELECT slow_searches FROM coldfront.row_pass
                      WHERE iceberg_table = v_entry.iceberg_table AND v_is_pending), 0);
END
$$;

-- Pairs each index of a table with its counterpart on the new heap, which is NULL if it is missing. The name has the
-- index's file, so a rebuild of the index calls for another counterpart.
CREATE OR REPLACE FUNCTION coldfront._index_pairs(p_table regclass)
    RETURNS TABLE (original regclass, name text, counterpart regclass)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT indexrelid, name, to_regclass('coldfront_archive.' || name)
      FROM pg_index, format('index_%s_%s_%s', indexrelid, pg_relation_filenode(indexrelid), indisvalid) AS name
     WHERE indrelid = p_table ORDER BY indexrelid;
$$;

CREATE OR REPLACE FUNCTION coldfront._drop_outdated_counterparts(p_table regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._unguarded(format('DROP INDEX %s', indexrelid::regclass)) FROM pg_index
     WHERE indrelid = coldfront._first_pass_table(p_table, 'hot')::regclass
       AND NOT EXISTS (SELECT FROM coldfront._index_pairs(p_table) WHERE counterpart = indexrelid);
$$;

-- Builds one missing counterpart, and returns false if there is none.
CREATE OR REPLACE FUNCTION coldfront._build_counterpart(p_table regclass) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET default_tablespace = '' AS $$
DECLARE
    v_pair record;
BEGIN
    SELECT * INTO v_pair FROM coldfront._index_pairs(p_table) WHERE counterpart IS NULL LIMIT 1;
    IF NOT FOUND THEN
        RETURN false;
    END IF;
    PERFORM coldfront._yield_to_drops(
        coldfront._create_counterpart(coldfront._first_pass_table(p_table, 'hot')::regclass, v_pair.original,
                                      v_pair.name));
    RETURN true;
END
$$;

-- Takes the locks of a step, and returns false if the pass has to begin again. Its own tables are locked in the order
-- in which _discard_first_pass drops them.
CREATE OR REPLACE FUNCTION coldfront._enter_first_pass(p_table regclass) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    EXECUTE format('LOCK TABLE ONLY %s IN ACCESS SHARE MODE', p_table);
    IF coldfront._first_pass_target(p_table) IS NULL THEN
        RETURN false;
    END IF;
    EXECUTE format('LOCK TABLE %s IN ROW EXCLUSIVE MODE', coldfront._first_pass_table(p_table, 'places'));
    PERFORM coldfront._require_lake_owner((coldfront._entry_of(p_table)).iceberg_table);
    PERFORM coldfront._drop_outdated_counterparts(p_table);
    RETURN true;
EXCEPTION WHEN undefined_table THEN
    RETURN false;
END
$$;

-- Takes the next step, and returns the phase that follows. That is "ready" if the pass can finish, and "outdated" if
-- it has to begin again.
CREATE OR REPLACE FUNCTION coldfront._first_pass_step(p_table regclass) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    -- The most changed blocks of one step, and those that may be left to the last one, which blocks the table.
    v_step_blocks CONSTANT bigint := 5000;
    v_last_blocks CONSTANT bigint := 200;
    v_entry   coldfront.tiered_views := coldfront._entry_of(p_table);
    v_pass    coldfront.row_pass;
    v_step    record;
    v_changed bigint;
BEGIN
    IF NOT coldfront._enter_first_pass(p_table) THEN
        RETURN 'outdated';
    END IF;
    UPDATE coldfront.row_pass SET advanced_at = now() WHERE iceberg_table = v_entry.iceberg_table
    RETURNING * INTO STRICT v_pass;
    IF v_pass.phase = 'copying rows' THEN
        SELECT * INTO STRICT v_step FROM coldfront._copy_next_blocks(p_table, v_pass.next_block);
        v_pass.next_block := v_pass.next_block + v_step.blocks;
        v_pass.blocks := pg_relation_size(p_table) / current_setting('block_size')::integer;
        -- The blocks that a busy table gains during each step are left to the catching up.
        UPDATE coldfront.row_pass
           SET next_block = v_pass.next_block, blocks = v_pass.blocks, rows_moved = rows_moved + v_step.added,
               phase = CASE WHEN v_step.blocks = 0 OR (v_pass.next_block >= blocks AND v_step.added = 0)
                            THEN 'building indexes' ELSE phase END
         WHERE iceberg_table = v_entry.iceberg_table;
    ELSIF v_pass.phase = 'building indexes' THEN
        IF NOT coldfront._build_counterpart(p_table) THEN
            -- The first statements on cold rows need their statistics.
            EXECUTE format('ANALYZE %s', coldfront._cold_name(v_entry.foreign_table));
            UPDATE coldfront.row_pass SET phase = 'catching up' WHERE iceberg_table = v_entry.iceberg_table;
        END IF;
    ELSIF coldfront._slow_searches(p_table) > 100 THEN
        -- Old rows keep changing faster than their copies can be found, so an ordinary pass takes over.
        UPDATE coldfront.row_pass SET basis = 0, failures = 2 WHERE iceberg_table = v_entry.iceberg_table;
        RETURN 'outdated';
    ELSIF NOT coldfront._build_counterpart(p_table) THEN
        v_changed := coldfront._follow_changes(p_table, v_step_blocks);
        IF v_changed <= v_last_blocks THEN
            RETURN 'ready';
        END IF;
    END IF;
    RETURN (SELECT phase FROM coldfront.row_pass WHERE iceberg_table = v_entry.iceberg_table);
END
$$;

-- Gives the table its new heap and its cutoff. Returns the next phase, which is that of an ordinary pass if it has.
CREATE OR REPLACE FUNCTION coldfront._finish_first_pass(p_table regclass) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning SET row_security = off
    AS $$
DECLARE
    v_last_blocks CONSTANT bigint := 1000;
    v_entry  coldfront.tiered_views := coldfront._entry_of(p_table);
    v_hot    regclass;
    v_cutoff text;
    v_stored bigint;
    v_pair   record;
BEGIN
    IF NOT coldfront._enter_first_pass(p_table) THEN
        RETURN 'outdated';
    END IF;
    -- Another session may have begun the pass again since the last step, and its copies would then be incomplete.
    IF (SELECT phase FROM coldfront.row_pass WHERE iceberg_table = v_entry.iceberg_table) <> 'catching up' THEN
        RETURN 'outdated';
    END IF;
    -- Whatever may wait comes before the exclusive lock.
    v_hot := coldfront._first_pass_table(p_table, 'hot');
    PERFORM coldfront._interrupt_autovacuum(p_table);
    EXECUTE format('LOCK TABLE ONLY %s IN SHARE UPDATE EXCLUSIVE MODE; LOCK TABLE %s', p_table, v_hot);
    PERFORM coldfront._claim_iceberg_lock(v_entry.iceberg_table);
    EXECUTE format('SELECT count(*) FROM %s', coldfront._cold_name(v_entry.foreign_table)) INTO v_stored;
    IF v_stored <> (SELECT rows_moved FROM coldfront.row_pass WHERE iceberg_table = v_entry.iceberg_table) THEN
        RAISE EXCEPTION 'coldfront: the copy of % does not match the table: the lake has % rows', p_table, v_stored
            USING ERRCODE = 'XX001', HINT = 'No row was changed. The first pass begins again.';
    END IF;
    IF EXISTS (SELECT FROM coldfront._index_pairs(p_table) WHERE counterpart IS NULL)
       OR coldfront._follow_changes(p_table, v_last_blocks) = v_last_blocks THEN
        RETURN 'catching up';
    END IF;
    PERFORM coldfront._request_locks(ARRAY[p_table::oid]);
    v_cutoff := coldfront._first_pass_target(p_table);
    IF v_cutoff IS NULL THEN
        RETURN 'outdated';
    ELSIF coldfront._slow_searches(p_table) > 0 THEN
        RETURN 'catching up';
    ELSIF EXISTS (SELECT FROM coldfront._index_pairs(p_table) WHERE counterpart IS NULL)
          OR coldfront._follow_changes(p_table, v_last_blocks) = v_last_blocks THEN
        RETURN 'catching up';
    END IF;
    PERFORM coldfront._announce_new_heap(p_table);
    FOR v_pair IN SELECT * FROM coldfront._index_pairs(p_table) LOOP
        PERFORM coldfront._keep_computed_keys(v_pair.original, pg_relation_filenode(v_pair.original),
                                              pg_relation_filenode(v_pair.counterpart));
        PERFORM coldfront._exchange_files(v_pair.original, v_pair.counterpart);
    END LOOP;
    PERFORM coldfront._exchange_files(p_table, v_hot);
    PERFORM coldfront._write_row_cutoff(p_table, v_cutoff);
    -- An ordinary pass follows, for the due rows that have arrived meanwhile. The former files are dropped before it.
    UPDATE coldfront.row_pass
       SET phase = 'moving rows', next_block = 0, rows_copied = rows_moved, basis = NULL,
           blocks = pg_relation_size(p_table) / current_setting('block_size')::integer
     WHERE iceberg_table = v_entry.iceberg_table;
    RETURN 'moving rows';
END
$$;
