-- The steps of the first pass, from copying the rows to exchanging the heaps. See docs/internals/first-pass.md.
--
-- Each step presents the number of its pass, and does nothing if the table has another by now. A superuser calls these
-- functions for the owner.

-- Calls one of the steps as a superuser, if the user owns the table.
CREATE OR REPLACE FUNCTION coldfront._step_for_owner(p_table oid, p_function text, p_pass bigint) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_step_for_owner_wrapper';

CREATE OR REPLACE FUNCTION coldfront._create_counterpart(p_heap oid, p_original oid, p_name text) RETURNS oid
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_create_counterpart_wrapper';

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

-- See extension/src/table/first_pass/verification/mod.rs for these four.
CREATE OR REPLACE FUNCTION coldfront._sum_cold_copies(p_table oid, p_cutoff text) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_sum_cold_copies_wrapper';
CREATE OR REPLACE FUNCTION coldfront._subtract_cold_copies(p_table oid, p_rows tid[], p_hashes bigint[]) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_subtract_cold_copies_wrapper';
CREATE OR REPLACE FUNCTION coldfront._sum_heaps(p_table oid) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_sum_heaps_wrapper';
CREATE OR REPLACE FUNCTION coldfront._verify_copies(p_table oid, p_cutoff text) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_verify_copies_wrapper';

CREATE OR REPLACE FUNCTION coldfront._reject_copy(p_table regclass, p_why text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE EXCEPTION 'coldfront: the copy of % does not match the table: %', p_table, p_why
        USING ERRCODE = 'XX001', HINT = 'No row was changed. The first pass begins again.';
END
$$;

-- Deletes one row from the lake for each description of extension/src/table/first_pass/capture.rs. It does not matter
-- which of several equal rows that is.
CREATE OR REPLACE FUNCTION coldfront._delete_copies(p_table regclass, p_removed text[]) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD'
    SET enable_nestloop = off SET row_security = off AS $$
DECLARE
    v_entry  coldfront.tiered_views := coldfront._entry_of(p_table);
    v_tier   record := coldfront._table(v_entry);
    v_group  record;
    v_where  text;
    v_rows   tid[];
    v_hashes bigint[];
    v_count  bigint;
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
        SELECT * INTO v_rows, v_hashes
          FROM coldfront._read_as_owner(ARRAY[p_table], format(
                   'SELECT array_agg(id), array_agg(hash) '
                   'FROM (SELECT id, hash, row_number() OVER (PARTITION BY hash) AS copy '
                   'FROM (SELECT ctid, coldfront._row_hash(ROW(%s)) FROM %s WHERE %s) AS c (id, hash)) AS found '
                   'JOIN (SELECT hash, count(*) FROM unnest($1) AS hash GROUP BY 1) AS wanted USING (hash) '
                   'WHERE copy <= count',
                   (SELECT string_agg(quote_ident(name), ', ' ORDER BY "position") FROM coldfront._columns(p_table)),
                   v_tier.foreign_table, v_where), v_group.hashes) AS r (ids tid[], hashes bigint[]);
        v_count := coldfront._as_owner(
            p_table, format('DELETE FROM %s WHERE ctid = ANY ($1) AND %s', v_tier.foreign_table, v_where), v_rows);
        IF v_count <> cardinality(v_group.hashes) THEN
            PERFORM coldfront._reject_copy(p_table, format('%s of %s changed rows were found',
                                                           v_count, cardinality(v_group.hashes)));
        END IF;
        PERFORM coldfront._subtract_cold_copies(p_table, v_rows, v_hashes);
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
        v_is_pending := coldfront._exists_as_owner(
            p_table, coldfront._first_pass_table(p_table, 'changes') || ' WHERE removed IS NOT NULL');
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
    SELECT i.indexrelid, name, c.indexrelid
      FROM pg_index AS i
     CROSS JOIN format('index_%s_%s_%s', i.indexrelid, pg_relation_filenode(i.indexrelid), i.indisvalid) AS name
      LEFT JOIN pg_index AS c
        ON c.indexrelid = to_regclass('coldfront_archive.' || name)
           -- A name does not prove that the files of two indexes can be exchanged.
           AND c.indrelid = to_regclass(coldfront._first_pass_table(p_table, 'hot')) AND c.indisvalid
           AND (c.indkey, c.indclass, c.indcollation, c.indoption) = (i.indkey, i.indclass, i.indcollation, i.indoption)
           AND (c.indpred IS NULL) = (i.indpred IS NULL AND i.indisvalid)
     WHERE i.indrelid = p_table ORDER BY i.indexrelid;
$$;

CREATE OR REPLACE FUNCTION coldfront._drop_outdated_counterparts(p_table regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._unguarded(p_table, format('DROP INDEX %s', indexrelid::regclass)) FROM pg_index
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
    PERFORM coldfront._require_space_for_counterpart(p_table, v_pair.original);
    BEGIN
        PERFORM coldfront._yield_to_drops(
            coldfront._create_counterpart(coldfront._first_pass_table(p_table, 'hot')::regclass, v_pair.original,
                                          v_pair.name));
    EXCEPTION WHEN OTHERS THEN
        RAISE EXCEPTION 'coldfront: could not build index % for the hot rows: %', v_pair.original, SQLERRM
            USING ERRCODE = SQLSTATE;
    END;
    RETURN true;
END
$$;

-- Takes the locks of a step, and returns the state of the pass, or NULL if it has ended or has to begin again. Its own
-- tables are locked in the order in which _discard_first_pass drops them.
CREATE OR REPLACE FUNCTION coldfront._enter_first_pass(p_table regclass, p_pass bigint) RETURNS coldfront.row_pass
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_pass coldfront.row_pass;
BEGIN
    PERFORM coldfront._ddl(p_table, format('LOCK TABLE ONLY %s IN ACCESS SHARE MODE', p_table));
    PERFORM coldfront._ddl(p_table,
        format('LOCK TABLE %s IN ROW EXCLUSIVE MODE', coldfront._first_pass_table(p_table, 'places')));
    -- The lock on this row makes the steps of two sessions take turns.
    SELECT * INTO v_pass FROM coldfront.row_pass
     WHERE (iceberg_table, pass_id) = ((coldfront._entry_of(p_table)).iceberg_table, p_pass) FOR NO KEY UPDATE;
    IF NOT FOUND OR coldfront._first_pass_target(p_table) IS NULL THEN
        RETURN NULL;
    END IF;
    PERFORM coldfront._require_lake_owner(v_pass.iceberg_table);
    PERFORM coldfront._drop_outdated_counterparts(p_table);
    RETURN v_pass;
EXCEPTION WHEN undefined_table THEN
    RETURN NULL;
END
$$;

-- Follows the changes of the table, and takes a step of the verification. Returns whether little is left of either.
CREATE OR REPLACE FUNCTION coldfront._catch_up(p_table regclass, p_verifies boolean) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- The most changed blocks of one step, and those that may be left to the last one, which blocks the table.
    v_step_blocks CONSTANT bigint := 5000;
    v_last_blocks CONSTANT bigint := 200;
    v_has_sums boolean := false;
    v_changed  bigint;
BEGIN
    -- The heaps come last, because their sums stay valid only while the server still has the WAL since then.
    IF p_verifies THEN
        v_has_sums := coldfront._sum_cold_copies(p_table, coldfront._first_pass_target(p_table));
    END IF;
    v_changed := coldfront._follow_changes(p_table, v_step_blocks);
    IF v_has_sums THEN
        v_has_sums := coldfront._sum_heaps(p_table);
    END IF;
    RETURN v_changed <= v_last_blocks AND (v_has_sums OR NOT p_verifies);
END
$$;

-- Takes the next step, and returns the phase that follows. That is "ready" if the pass can finish, and "outdated" if
-- it has to begin again.
CREATE OR REPLACE FUNCTION coldfront._first_pass_step(p_table regclass, p_pass bigint) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    v_pass coldfront.row_pass := coldfront._enter_first_pass(p_table, p_pass);
    v_step record;
BEGIN
    IF v_pass.pass_id IS NULL THEN
        RETURN 'outdated';
    END IF;
    -- A step that succeeds ends the run of its own errors, but not that of the exchange.
    UPDATE coldfront.row_pass
       SET advanced_at = now(), errors = CASE WHEN errors_at ~ '_first_pass_step' THEN 0 ELSE errors END
     WHERE iceberg_table = v_pass.iceberg_table;
    IF v_pass.phase = 'copying rows' THEN
        PERFORM set_config('coldfront.pass_batch_rows', coldfront._copies_that_fit(p_table, v_pass)::text, true);
        SELECT * INTO STRICT v_step FROM coldfront._copy_next_blocks(p_table, v_pass.next_block);
        v_pass.next_block := v_pass.next_block + v_step.blocks;
        v_pass.blocks := pg_relation_size(p_table) / current_setting('block_size')::integer;
        -- The blocks that a busy table gains during each step are left to the catching up.
        UPDATE coldfront.row_pass
           SET next_block = v_pass.next_block, blocks = v_pass.blocks, rows_moved = rows_moved + v_step.added,
               phase = CASE WHEN v_step.blocks = 0 OR (v_pass.next_block >= blocks AND v_step.added = 0)
                            THEN 'building indexes' ELSE phase END
         WHERE iceberg_table = v_pass.iceberg_table;
    ELSIF v_pass.phase = 'building indexes' THEN
        IF NOT coldfront._build_counterpart(p_table) THEN
            -- The first statements on cold rows need their statistics.
            PERFORM coldfront._ddl(p_table,
                format('ANALYZE %s', coldfront._cold_name((coldfront._entry_of(p_table)).foreign_table)));
            UPDATE coldfront.row_pass SET phase = 'catching up' WHERE iceberg_table = v_pass.iceberg_table;
        END IF;
    ELSIF coldfront._slow_searches(p_table) > 100 THEN
        -- Old rows keep changing faster than their copies can be found, so an ordinary pass takes over.
        UPDATE coldfront.row_pass SET basis = 0, failures = 2 WHERE iceberg_table = v_pass.iceberg_table;
        RETURN 'outdated';
    ELSIF coldfront._build_counterpart(p_table) THEN
        RETURN v_pass.phase;
    ELSIF coldfront._catch_up(p_table, v_pass.phase = 'verifying rows') THEN
        IF v_pass.phase = 'verifying rows' THEN
            RETURN 'ready';
        END IF;
        UPDATE coldfront.row_pass SET phase = 'verifying rows' WHERE iceberg_table = v_pass.iceberg_table;
    END IF;
    RETURN (SELECT phase FROM coldfront.row_pass WHERE iceberg_table = v_pass.iceberg_table);
END
$$;

-- Does all that the exchange can do without blocking the table, and locks the copies. Returns false if more steps are
-- needed first.
CREATE OR REPLACE FUNCTION coldfront._prepare_exchange(p_table regclass, p_cutoff text, p_last_blocks bigint)
    RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET row_security = off AS $$
DECLARE
    v_entry  coldfront.tiered_views := coldfront._entry_of(p_table);
    v_stored bigint;
BEGIN
    PERFORM coldfront._interrupt_autovacuum(p_table);
    PERFORM coldfront._ddl(p_table, format('LOCK TABLE ONLY %s IN SHARE UPDATE EXCLUSIVE MODE; LOCK TABLE %s',
                                           p_table, coldfront._first_pass_table(p_table, 'hot')));
    PERFORM coldfront._claim_iceberg_lock(v_entry.iceberg_table);
    v_stored := coldfront._count_as_owner(p_table, coldfront._cold_name(v_entry.foreign_table));
    IF v_stored <> (SELECT rows_moved FROM coldfront.row_pass WHERE iceberg_table = v_entry.iceberg_table) THEN
        PERFORM coldfront._reject_copy(p_table, format('the lake has %s rows', v_stored));
    ELSIF p_cutoff = (coldfront._table(v_entry)).cutoff THEN
        PERFORM coldfront._reject_copy(p_table, 'its cutoff would hide all cold rows');
    END IF;
    IF EXISTS (SELECT FROM coldfront._index_pairs(p_table) WHERE counterpart IS NULL) THEN
        RETURN false;
    ELSIF NOT coldfront._sum_cold_copies(p_table, p_cutoff) THEN
        RETURN false;
    ELSIF coldfront._follow_changes(p_table, p_last_blocks) = p_last_blocks THEN
        RETURN false;
    END IF;
    RETURN coldfront._sum_heaps(p_table);
END
$$;

-- Gives the table its new heap and its cutoff. Returns the next phase, which is that of an ordinary pass if it has.
CREATE OR REPLACE FUNCTION coldfront._finish_first_pass(p_table regclass, p_pass bigint) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning SET row_security = off
    AS $$
DECLARE
    v_last_blocks CONSTANT bigint := 1000;
    v_pass   coldfront.row_pass := coldfront._enter_first_pass(p_table, p_pass);
    v_cutoff text := coldfront._first_pass_target(p_table);
    v_hot    regclass := to_regclass(coldfront._first_pass_table(p_table, 'hot'));
    v_pair   record;
BEGIN
    IF v_pass.pass_id IS NULL OR v_cutoff IS NULL THEN
        RETURN 'outdated';
    ELSIF v_pass.phase <> 'verifying rows' THEN
        RETURN v_pass.phase;
    ELSIF NOT coldfront._prepare_exchange(p_table, v_cutoff, v_last_blocks) THEN
        RETURN v_pass.phase;
    END IF;
    -- ALTER INDEX locks only the index. The set of indexes is fixed by the locks that both heaps already have.
    PERFORM coldfront._request_locks(p_table::oid || ARRAY(SELECT indexrelid FROM pg_index
                                                            WHERE indrelid IN (p_table, v_hot) ORDER BY 1));
    -- Nothing can change from here on, so each condition of the exchange is tested now.
    IF coldfront._first_pass_target(p_table) IS DISTINCT FROM v_cutoff THEN
        RETURN 'outdated';
    ELSIF coldfront._slow_searches(p_table) > 0
          OR EXISTS (SELECT FROM coldfront._index_pairs(p_table) WHERE counterpart IS NULL) THEN
        RETURN v_pass.phase;
    ELSIF coldfront._follow_changes(p_table, v_last_blocks) = v_last_blocks THEN
        RETURN v_pass.phase;
    ELSIF NOT coldfront._verify_copies(p_table, v_cutoff) THEN
        RETURN v_pass.phase;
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
       SET phase = 'moving rows', next_block = 0, rows_copied = rows_moved, basis = NULL, horizon = NULL, waits = 0,
           blocks = pg_relation_size(p_table) / current_setting('block_size')::integer
     WHERE iceberg_table = v_pass.iceberg_table;
    RETURN 'moving rows';
END
$$;

-- Drops the tables of a pass that has finished, which now have the former files of the table.
CREATE OR REPLACE FUNCTION coldfront._drop_former_files(p_table regclass, p_pass bigint) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._discard_first_pass(p_table) FROM coldfront.row_pass
     WHERE (iceberg_table, pass_id) = ((coldfront._entry_of(p_table)).iceberg_table, p_pass)
       AND NOT coldfront._is_first_pass_phase(phase);
$$;
