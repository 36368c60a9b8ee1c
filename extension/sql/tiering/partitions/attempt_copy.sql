-- Copying a range to Iceberg. Several sessions insert parts of it in parallel, using the same snapshot.

-- Checks that the Iceberg table can take the range, deletes the rows that an earlier attempt left there, and returns
-- their number.
CREATE OR REPLACE FUNCTION coldfront._attempt_purge(p_attempt bigint) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v          record;
    v_obstacle text;
BEGIN
    PERFORM coldfront._begin_attempt_step(p_attempt);
    v := coldfront._attempt(p_attempt);
    PERFORM coldfront._require_phase(p_attempt, 'watching');
    v_obstacle := coldfront._lake_obstacle(v.iceberg_table);
    IF v_obstacle IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot archive %.%, because Iceberg table % %',
            quote_ident((v.a).schema_name), quote_ident((v.a).table_name), v.iceberg_table, v_obstacle
            USING ERRCODE = '0A000', HINT = 'Restore the cold rows, drop the cold tier, and register the table again.';
    END IF;
    RETURN coldfront._delete_copies(coldfront._registered((v.a).schema_name, (v.a).table_name),
                                    (v.a).lower_bound, (v.a).upper_bound);
END
$$;

-- Starts an export and returns the name of the snapshot for the copying sessions. It requires REPEATABLE READ, so that
-- one snapshot determines both the copied rows and the captured changes that they already include. The locks keep the
-- rows in their pages, by which the pieces are defined.
CREATE OR REPLACE FUNCTION coldfront._attempt_snapshot(p_attempt bigint) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v      record;
    v_leaf regclass;
BEGIN
    IF current_setting('transaction_isolation') NOT IN ('repeatable read', 'serializable') THEN
        RAISE EXCEPTION 'coldfront: an export must run in a REPEATABLE READ transaction' USING ERRCODE = '25001';
    END IF;
    v := coldfront._attempt(p_attempt);
    PERFORM coldfront._require_phase(p_attempt, 'watching');
    FOREACH v_leaf IN ARRAY (v.a).leaves LOOP
        PERFORM coldfront._ddl(v_leaf, format('LOCK TABLE %s IN ACCESS SHARE MODE', v_leaf));
    END LOOP;
    IF coldfront._as_owner(v.root, format('DELETE FROM %s', v.capture)) > 0 THEN
        UPDATE coldfront.archive_attempt SET changed_by = pg_current_xact_id() WHERE attempt_id = p_attempt;
    END IF;
    RETURN pg_export_snapshot();
END
$$;

-- A shared lock on this key protects uncommitted files from the compactor's orphan task, which takes it exclusively.
CREATE OR REPLACE FUNCTION coldfront._staging_key(p_ref text) RETURNS bigint
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT hashtextextended('coldfront_staging:' || p_ref, 0);
$$;

-- Returns queries that together read each heap row of the range once, with the columns and types of the cold tier. Each
-- partition is split evenly among p_jobs readers, into parts of p_min to p_max bytes. A partition that is poorly
-- correlated with its key is sorted, so that row group statistics are useful for pruning.
CREATE OR REPLACE FUNCTION coldfront._attempt_pieces(
    p_attempt bigint, p_jobs int, p_min bigint DEFAULT 16 * 1024 * 1024, p_max bigint DEFAULT 512 * 1024 * 1024)
    RETURNS SETOF text
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v         record := coldfront._attempt(p_attempt);
    v_columns text;
    v_missing bigint;
    v_leaf    record;
    v_page    bigint := current_setting('block_size')::bigint;
    v_step    bigint;
    v_from    bigint;
BEGIN
    SELECT string_agg(
               quote_ident(name) || CASE WHEN h.type <> c.type THEN format('::%s AS %I', c.type, name) ELSE '' END, ', '
               ORDER BY h."position"),
           count(*) FILTER (WHERE h.name IS NULL OR c.name IS NULL)
      INTO STRICT v_columns, v_missing
      FROM coldfront._columns(v.root) AS h
      FULL JOIN coldfront._columns(v.cold::regclass) AS c USING (name);
    IF v_missing > 0 THEN
        RAISE EXCEPTION 'coldfront: hot and cold rows of %.% have different columns',
            quote_ident((v.a).schema_name), quote_ident((v.a).table_name)
            USING ERRCODE = '55000';
    END IF;
    FOR v_leaf IN SELECT c.oid::regclass AS relation, a.amname = 'heap' AS is_heap,
                         pg_relation_size(c.oid) / v_page AS pages, pg_table_size(c.oid) AS bytes,
                         CASE WHEN coalesce(abs(s.correlation), 0) < 0.9 THEN format(' ORDER BY %I', v.key_column)
                              ELSE '' END AS sorting
                    FROM unnest((v.a).leaves) AS l
                    JOIN pg_class c ON c.oid = l
                    JOIN pg_namespace n ON n.oid = c.relnamespace
                    JOIN pg_am a ON a.oid = c.relam
                    LEFT JOIN pg_stats s
                      ON (s.schemaname, s.tablename, s.attname) = (n.nspname, c.relname, v.key_column)
                   ORDER BY pages DESC LOOP
        v_step := greatest(ceil(v_leaf.pages / greatest(ceil(v_leaf.bytes / p_max::numeric),
                                                        least(p_jobs, v_leaf.bytes / p_min), 1)), 1)::bigint;
        v_from := 0;
        LOOP
            RETURN NEXT format('SELECT %s FROM %s', v_columns, v_leaf.relation)
                        || CASE WHEN v_leaf.is_heap AND v_leaf.pages > v_step
                                THEN format(' WHERE ctid >= %L', format('(%s,0)', v_from))
                                     || CASE WHEN v_from + v_step < v_leaf.pages
                                             THEN format(' AND ctid < %L', format('(%s,0)', v_from + v_step))
                                             ELSE '' END
                                ELSE '' END
                        || v_leaf.sorting;
            v_from := v_from + v_step;
            EXIT WHEN v_from >= v_leaf.pages OR NOT v_leaf.is_heap;
        END LOOP;
    END LOOP;
END
$$;

-- Makes this session a part of the export that has this snapshot, until it disconnects.
CREATE OR REPLACE FUNCTION coldfront._join_export(p_snapshot text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._share_session_lock(coldfront._database_key('coldfront_export:' || p_snapshot));
$$;

-- Waits for the sessions that have joined an export, and returns whether they have all ended. The session that holds
-- the snapshot waits here rather than in the archiver, so that PostgreSQL can resolve a deadlock between them. The
-- timeout only keeps firewalls and proxies from dropping a silent connection.
CREATE OR REPLACE FUNCTION coldfront._await_export(p_snapshot text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '30s' AS $$
BEGIN
    PERFORM coldfront._exclusive_lock(coldfront._database_key('coldfront_export:' || p_snapshot));
    RETURN true;
EXCEPTION WHEN lock_not_available THEN
    RETURN false;
END
$$;

-- Inserts one result of _attempt_pieces into the cold tier, and returns the number of its rows. The transaction has
-- imported the snapshot of the export. At REPEATABLE READ it could not commit after another piece or after any other
-- write to the table, although none of those concerns its rows, so it uses that snapshot only to read the piece.
CREATE OR REPLACE FUNCTION coldfront._attempt_copy(p_attempt bigint, p_piece text) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET row_security = off SET work_mem = '64MB'
    -- The write lock is taken only when the files are complete, so that other writers need not wait for them.
    SET coldfront.iceberg_async_parquet = on AS $$
DECLARE
    v      record := coldfront._attempt(p_attempt);
    v_rows bigint;
BEGIN
    -- An exclusive request for a partition waits for the session that holds the snapshot, and the application waits
    -- behind that request. The export gives way to it, instead of making the request the victim of a deadlock.
    BEGIN
        PERFORM coldfront._ddl(NULL,
            format('LOCK TABLE %s IN ACCESS SHARE MODE NOWAIT', array_to_string((v.a).leaves::regclass[], ', ')));
    EXCEPTION WHEN lock_not_available THEN
        RAISE EXCEPTION 'coldfront: another session is waiting to lock a partition of %.%',
            quote_ident((v.a).schema_name), quote_ident((v.a).table_name)
            USING ERRCODE = '40001', HINT = 'The range will be exported again.';
    END;
    -- The range did fit when its attempt began, but its rows may compress less than expected.
    PERFORM coldfront._require_space(NULL, format('archiving %I.%I', (v.a).schema_name, (v.a).table_name), 0,
                                     coldfront._least_step_bytes(), 0, false);
    PERFORM coldfront._share_lock(coldfront._staging_key(v.iceberg_table));
    PERFORM coldfront._changes_are_unseen(v.iceberg_table);
    -- A piece of another attempt could have rows below the cutoff, which queries would see twice.
    v_rows := coldfront._export_as_owner(
        v.root,
        format('INSERT INTO %s (%s) SELECT * FROM (%s) AS piece WHERE %s', v.cold, v.columns, p_piece, v.range));
    IF v_rows > 0 THEN
        -- The write lock is held now. If this session has outlived its archiver, another one may have exported and
        -- verified the range meanwhile, and these rows would become duplicates.
        PERFORM coldfront._require_phase(p_attempt, 'watching');
        PERFORM coldfront._hold_lake_table((v.a).schema_name, (v.a).table_name);
    END IF;
    RETURN v_rows;
END
$$;

-- Records that the range is in Iceberg. This must run in the transaction whose snapshot was copied. Because of the
-- write lock, a piece of an earlier export either commits before this, so that the verification finds it, or fails.
CREATE OR REPLACE FUNCTION coldfront._attempt_exported(p_attempt bigint, p_rows bigint) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._claim_iceberg_lock(iceberg_table) FROM coldfront._attempt(p_attempt);
    PERFORM coldfront._require_phase(p_attempt, 'watching');
    UPDATE coldfront.archive_attempt SET phase = 'exported', row_count = p_rows WHERE attempt_id = p_attempt;
END
$$;
