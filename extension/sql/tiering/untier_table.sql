-- The procedure that ends tiering.

CREATE OR REPLACE FUNCTION coldfront._archiver_key(p_table regclass) RETURNS bigint
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._database_key('coldfront_archiver:' || p_table::oid);
$$;

-- Waits for a running pass over a table, and prevents new ones until the transaction ends.
CREATE OR REPLACE FUNCTION coldfront._exclude_archiver(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT coldfront._try_exclusive_lock(coldfront._archiver_key(p_table)) THEN
        RAISE NOTICE 'coldfront: waiting for the archiver to finish its pass over %', p_table;
        PERFORM coldfront._exclusive_lock(coldfront._archiver_key(p_table));
    END IF;
END
$$;

-- Returns the entries of the cold tiers of a table that are lost.
CREATE OR REPLACE FUNCTION coldfront._lost_tiers_of(p_table regclass) RETURNS SETOF coldfront.tiered_views
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT e.* FROM (SELECT p_table UNION SELECT coldfront._row_tiered_parts(p_table)) AS r (t),
                    coldfront._entry_of(t) AS e
     WHERE CASE WHEN coldfront._kind(e) IN ('by_rows', 'by_partitions') THEN coldfront._loss_of(e) IS NOT NULL END
     ORDER BY t;
$$;

-- Returns the lifecycle of a table whose tiering the caller may end.
CREATE OR REPLACE FUNCTION coldfront._lifecycle_to_end(p_table regclass) RETURNS coldfront.partition_config
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_config coldfront.partition_config := coldfront._own_lifecycle(p_table);
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF v_config.time_column IS NULL AND (coldfront._row_lifecycle(p_table)).time_column IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: % is a partition of the tiered table %',
            p_table, coldfront._configured_table(coldfront._row_lifecycle(p_table))
            USING ERRCODE = '55000', HINT = 'Pass that table, or detach the partition first.';
    END IF;
    RETURN v_config;
END
$$;

-- Brings all rows of a locked table into a new heap, which gives up its cold tier. The first count comes from the
-- manifests and not from the scan that the rewrite uses.
CREATE OR REPLACE FUNCTION coldfront._rewrite_as_heap(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET row_security = off AS $$
DECLARE
    v_entry  coldfront.tiered_views := coldfront._entry_of(p_table);
    v_before bigint;
    v_after  bigint;
BEGIN
    v_before := coldfront._count_as_owner(p_table, format('ONLY %s', p_table));
    PERFORM coldfront._ddl(p_table, format('ALTER TABLE %s SET ACCESS METHOD heap', p_table));
    v_after := coldfront._count_as_owner(p_table, format('ONLY %s', p_table));
    IF v_after < v_before THEN
        PERFORM coldfront._refuse_destruction(
            v_entry, format('the new heap of %s has only %s of its %s rows', p_table, v_after, v_before),
            'No row was changed. Call coldfront.untier_table() again.');
    END IF;
END
$$;

-- Ends tiering in the caller's transaction.
CREATE OR REPLACE FUNCTION coldfront._do_untier_at_once(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_config coldfront.partition_config := coldfront._lifecycle_to_end(p_table);
    v_entry  coldfront.tiered_views;
    v_tiers  regclass[];
    v_table  regclass;
BEGIN
    -- A pass ends when it finds its lifecycle disabled, but could not see that before this transaction commits.
    PERFORM coldfront._exclude_archiver(p_table);
    -- The table or its schema may have been renamed during that wait.
    v_config := coldfront._lifecycle_to_end(p_table);
    v_entry := coldfront._entry_of(p_table);
    v_tiers := ARRAY(SELECT coldfront._row_tiered_parts(p_table));
    IF coldfront._kind(v_entry) = 'by_partitions' THEN
        UPDATE coldfront.partition_config SET enabled = false
         WHERE (schema_name, table_name) = (v_config.schema_name, v_config.table_name);
        -- A drain keeps its locks until the commit, so a writer that then waited for them would never leave the table.
        PERFORM coldfront._lock_briefly(p_table::text, 'EXCLUSIVE')
          WHERE coldfront._has_rows(coldfront._delta(v_entry.foreign_table));
        PERFORM coldfront._hold_lake_table(v_config.schema_name, v_config.table_name);
        PERFORM coldfront.drain(p_table) WHERE coldfront._write_path(v_entry.foreign_table) = 'wal';
        PERFORM coldfront._refuse_foreign_rows(v_entry, coldfront._end_of_copies(v_entry), NULL);
        PERFORM coldfront._refuse_rows_among_copies(v_entry);
        PERFORM coldfront._restore(v_config.schema_name, v_config.table_name, '-infinity');
        PERFORM coldfront._lock_briefly(p_table::text, 'ACCESS EXCLUSIVE');
        -- The lake itself must show that no cold row is left, whether or not its files are going to be kept.
        PERFORM coldfront._leave_cold_rows(v_entry, false), coldfront._untier(v_entry, false);
        PERFORM coldfront._note_untiering(p_table, pg_current_xact_id()::text::bigint);
    ELSIF v_tiers = '{}' AND v_config.hot_period IS NULL THEN
        RAISE EXCEPTION 'coldfront: % is not tiered', p_table
            USING ERRCODE = '55000',
                  HINT = 'ALTER TABLE … SET ACCESS METHOD heap converts a table whose rows are all in Iceberg.';
    END IF;
    PERFORM coldfront._require_space_to_untier(p_table, true);
    FOREACH v_table IN ARRAY v_tiers LOOP
        -- The rewrite would make the indexes of an interrupted pass valid.
        PERFORM coldfront._request_locks(ARRAY[v_table::oid]), coldfront._drop_abandoned_indexes(v_table);
        PERFORM coldfront._insert_hidden_rows(v_table);
        PERFORM coldfront._note_untiering(v_table, pg_current_xact_id()::text::bigint);
        PERFORM coldfront._rewrite_as_heap(v_table);
    END LOOP;
    PERFORM coldfront._release_floor(), coldfront._warn_of_ended_premake(v_config.schema_name, v_config.table_name);
    DELETE FROM coldfront.partition_config
     WHERE (schema_name, table_name) = (v_config.schema_name, v_config.table_name);
END
$$;

-- The rows of a lost tier can be brought back for as long as the engine has them in its cache, but only by a rewrite.
-- Batches, and the restore of partitions, commit to the lake. Returns false if no tier is lost.
CREATE OR REPLACE FUNCTION coldfront._do_untier_if_lost(p_table regclass) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._lifecycle_to_end(p_table);
    IF NOT EXISTS (SELECT FROM coldfront._lost_tiers_of(p_table)) THEN
        RETURN false;
    END IF;
    PERFORM coldfront._refuse_lost(e, 'bring back the cold rows of') FROM coldfront._entry_of(p_table) AS e
      WHERE coldfront._kind(e) = 'by_partitions';
    BEGIN
        PERFORM coldfront._untier_at_once(p_table);
    EXCEPTION WHEN io_error OR data_corrupted OR undefined_table THEN
        PERFORM coldfront._refuse_lost(e, 'bring back the cold rows of') FROM coldfront._lost_tiers_of(p_table) AS e;
        RAISE;
    END;
    RETURN true;
END
$$;

-- Stops the archiver, and returns the number that each step must present. Returns NULL if the rows cannot come back in
-- batches. A call that finds an untiering under way continues it, so two sessions can share the work.
CREATE OR REPLACE FUNCTION coldfront._do_begin_untiering(p_table regclass) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_config coldfront.partition_config := coldfront._lifecycle_to_end(p_table);
BEGIN
    PERFORM coldfront._require_file_owner(iceberg_table, coldfront._lake_token(iceberg_table))
       FROM coldfront._row_tiered_parts(p_table) AS t, coldfront._entry_of(t);
    IF NOT FOUND THEN
        -- The caller commits this drain, so that the restore of partitions can release its locks for a writer.
        PERFORM coldfront.drain(p_table) FROM coldfront._entry_of(p_table) AS e
          WHERE coldfront._kind(e) = 'by_partitions' AND coldfront._write_path(e.foreign_table) = 'wal';
        RETURN NULL;
    END IF;
    PERFORM coldfront._require_space_to_untier(p_table, false);
    PERFORM coldfront._unsettle_restore(p_table);
    UPDATE coldfront.partition_config SET enabled = false
     WHERE (schema_name, table_name) = (v_config.schema_name, v_config.table_name);
    PERFORM coldfront._number_untiering(p_table, v_config.schema_name, v_config.table_name) WHERE FOUND;
    RETURN coldfront._untiering_of(p_table);
END
$$;

-- The function runs as its owner because administrators cannot write that table. It inserts a row if a restore that
-- disabled triggers has left the lifecycle without a binding.
CREATE OR REPLACE FUNCTION coldfront._number_untiering(p_table regclass, p_schema name, p_name name) RETURNS void
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO coldfront.lifecycle_table AS l (schema_name, table_name, relation, untiering)
    VALUES (p_schema, p_name, p_table, pg_current_xact_id()::text::bigint)
        ON CONFLICT (schema_name, table_name) DO UPDATE SET untiering = coalesce(l.untiering, excluded.untiering);
$$;

-- Returns the number of the untiering that is under way, or NULL. It is 0 for a table without a lifecycle, which no
-- pass can be working on.
CREATE OR REPLACE FUNCTION coldfront._untiering_of(p_table regclass) RETURNS bigint
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN NOT EXISTS (SELECT FROM coldfront._lifecycle_of(p_table)) THEN 0
                ELSE (SELECT max(untiering) FROM coldfront.lifecycle_table WHERE relation = p_table) END;
$$;

-- Enabling a lifecycle calls off its untiering, even if the lifecycle is disabled again before the next step.
CREATE OR REPLACE FUNCTION coldfront._call_off_untiering() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE coldfront.lifecycle_table SET untiering = NULL
     WHERE (schema_name, table_name) = (NEW.schema_name, NEW.table_name) AND untiering IS NOT NULL;
    RETURN NEW;
END
$$;
CREATE OR REPLACE TRIGGER call_off_untiering BEFORE UPDATE OF enabled ON coldfront.partition_config
    FOR EACH ROW WHEN (NEW.enabled AND NOT OLD.enabled) EXECUTE FUNCTION coldfront._call_off_untiering();
ALTER TABLE coldfront.partition_config ENABLE ALWAYS TRIGGER call_off_untiering;

-- Returns to the batches after the last step has found cold rows. It raises an error if that has happened before, and
-- neither a batch nor the lake has changed anything since, because the two steps would then alternate without end.
CREATE OR REPLACE FUNCTION coldfront._resume_batches(p_tier regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref     text := (coldfront._entry_of(p_tier)).iceberg_table;
    v_version text := coalesce(coldfront._table_version(v_ref), '');
BEGIN
    UPDATE coldfront.row_pass SET settled_by = NULL, basis = hashtextextended(v_version, rows_moved)
     WHERE iceberg_table = v_ref AND basis IS DISTINCT FROM hashtextextended(v_version, rows_moved);
    IF NOT FOUND AND EXISTS (SELECT FROM coldfront.row_pass WHERE iceberg_table = v_ref) THEN
        RAISE EXCEPTION 'coldfront: % still has cold rows, but the batches that bring them back find none', p_tier
            USING ERRCODE = 'XX001',
                  HINT = 'No row was lost. Run coldfront-compactor verify --checksums, repair the files that it '
                         'reports, and call coldfront.untier_table() again.';
    END IF;
END
$$;

-- Takes the next step, and returns for how many seconds the caller should pause, or NULL at the end. It raises 55P03
-- if it has to wait for other sessions. Writers that have waited for a batch get as much time as it took.
CREATE OR REPLACE FUNCTION coldfront._try_untier_step(p_table regclass, p_untiering bigint) RETURNS float8
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '100ms' AS $$
DECLARE
    v_config coldfront.partition_config := coldfront._lifecycle_to_end(p_table);
    v_began  timestamptz := clock_timestamp();
    v_tier   regclass;
    v_batch  record;
    v_holder integer;
BEGIN
    PERFORM set_config('lock_timeout', current_setting('coldfront.lock_queue_ms'), true);
    IF v_config.enabled IS NULL AND NOT EXISTS (SELECT FROM coldfront._row_tiered_parts(p_table)) THEN
        -- Another session has taken the last step.
        RETURN NULL;
    ELSIF v_config.enabled OR (coldfront._untiering_of(p_table) IN (p_untiering, 0)) IS NOT TRUE THEN
        RAISE EXCEPTION 'coldfront: the lifecycle of % was enabled again, so the table stays tiered', p_table
            USING ERRCODE = '55000';
    -- An owner can call a step without the checks that precede it in untier_table().
    ELSIF coldfront._kind(coldfront._entry_of(p_table)) = 'by_partitions' THEN
        RAISE EXCEPTION 'coldfront: % is not tiered by rows', p_table USING ERRCODE = '55000';
    ELSIF NOT coldfront._try_exclusive_lock(coldfront._archiver_key(p_table)) THEN
        RAISE EXCEPTION 'coldfront: the archiver is working on %', p_table USING ERRCODE = '55P03';
    END IF;
    -- All partitions get their rows back first, so that one wait for old snapshots serves them all.
    SELECT t, p.settled_by INTO v_batch
      FROM coldfront._row_tiered_parts(p_table) AS t
      LEFT JOIN coldfront.row_pass AS p ON p.iceberg_table = (coldfront._entry_of(t)).iceberg_table
     ORDER BY p.settled_by NULLS FIRST, t LIMIT 1;
    v_tier := v_batch.t;
    IF v_batch.settled_by IS NOT NULL THEN
        v_holder := coldfront._holder_of_old_rows(v_batch.settled_by + 1);
        IF v_holder IS NOT NULL THEN
            RAISE EXCEPTION 'coldfront: the transaction of process % may still need the cold tier of %',
                v_holder, v_tier
                USING ERRCODE = '55P03';
        END IF;
        BEGIN
            PERFORM coldfront._insert_hidden_rows(v_tier), coldfront._for_owner(v_tier, '_remove_cold_tier');
            IF coldfront._is_real(v_tier) THEN
                RAISE transaction_integrity_constraint_violation;
            END IF;
        EXCEPTION WHEN transaction_integrity_constraint_violation THEN
            -- The tier is still there, so its hidden rows stay in it, and the next step is another batch.
            PERFORM coldfront._resume_batches(v_tier);
        END;
    ELSIF v_tier IS NOT NULL THEN
        v_batch := coldfront._restore_rows(v_tier, coldfront._least_time(v_tier));
        RETURN CASE WHEN v_batch.blocks_others THEN least(extract(epoch FROM clock_timestamp() - v_began), 2)
                    ELSE 0 END;
    END IF;
    IF EXISTS (SELECT FROM coldfront._row_tiered_parts(p_table)) THEN
        RETURN 0;
    END IF;
    DELETE FROM coldfront.partition_config
     WHERE (schema_name, table_name) = (v_config.schema_name, v_config.table_name);
    RETURN NULL;
END
$$;

-- Like _try_untier_step, but asks for a pause while it is blocked, until the session's lock_timeout has passed. A
-- failed verification is raised only if it recurs, so that the caller first commits its record for check().
CREATE OR REPLACE FUNCTION coldfront._do_untier_step(p_table regclass, p_untiering bigint,
                                                     INOUT blocked_since timestamptz, INOUT has_told boolean,
                                                     OUT pause_s float8)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    pause_s := coldfront._try_untier_step(p_table, p_untiering);
    SELECT NULL, false INTO blocked_since, has_told;
EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
    blocked_since := coalesce(blocked_since, now());
    IF clock_timestamp() - blocked_since > nullif(current_setting('lock_timeout')::interval, '0') THEN
        RAISE EXCEPTION '%', SQLERRM
            USING ERRCODE = '55P03', HINT = 'Call coldfront.untier_table() again to continue.';
    ELSIF NOT has_told AND clock_timestamp() - blocked_since > '1 second' THEN
        RAISE NOTICE '%', SQLERRM USING HINT = 'coldfront.untier_table() waits, and blocks no other session meanwhile.';
        has_told := true;
    END IF;
    pause_s := 0.05 + 0.1 * random();
WHEN data_corrupted THEN
    INSERT INTO coldfront.archive_failure AS f (schema_name, table_name, failed_at, error)
    SELECT schema_name, table_name, clock_timestamp(), 'untiering failed: ' || SQLERRM
      FROM coldfront._own_lifecycle(p_table) WHERE enabled IS NOT NULL
        ON CONFLICT (schema_name, table_name) DO UPDATE SET failed_at = excluded.failed_at, error = excluded.error
     -- The time of the statement is that of the call of untier_table().
     WHERE f.failed_at NOT BETWEEN statement_timestamp() AND clock_timestamp();
    IF NOT FOUND THEN
        RAISE;
    END IF;
    pause_s := 0;
END
$$;

-- A procedure with a SET clause cannot commit, so this one qualifies every name and uses no operator.
CREATE OR REPLACE PROCEDURE coldfront.untier_table(relation regclass)
    LANGUAGE plpgsql AS $$
DECLARE
    v_may_commit    pg_catalog.bool := coldfront._may_commit();
    v_untiering     pg_catalog.int8;
    v_blocked_since pg_catalog.timestamptz;
    v_has_told      pg_catalog.bool := false;
    v_pause_s       pg_catalog.float8;
BEGIN
    IF coldfront._untier_if_lost(relation) THEN
        RETURN;
    ELSIF v_may_commit THEN
        v_untiering := coldfront._begin_untiering(relation);
        COMMIT AND CHAIN;
    END IF;
    IF v_untiering IS NULL THEN
        PERFORM coldfront._untier_at_once(relation);
        RETURN;
    END IF;
    COMMIT;
    SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
    LOOP
        SELECT * INTO v_blocked_since, v_has_told, v_pause_s
          FROM coldfront._untier_step(relation, v_untiering, v_blocked_since, v_has_told);
        COMMIT AND CHAIN;
        EXIT WHEN v_pause_s IS NULL;
        PERFORM pg_catalog.pg_sleep(v_pause_s);
    END LOOP;
END
$$;
COMMENT ON PROCEDURE coldfront.untier_table IS
    'Brings the cold rows of a tiered table back to PostgreSQL, and makes it an ordinary table';
