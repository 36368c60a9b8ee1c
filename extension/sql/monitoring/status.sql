-- coldfront.status, which says where the rows of each table are and how much space that saves.
--
-- A size from before tiering would soon be useless, because rows keep arriving and expiring. The saving is therefore
-- the space that today's rows would take in a heap, less the space that they do take. For example, a million rows of
-- 200 bytes that now take 20 MB in PostgreSQL and 30 MB in Iceberg save 150 MB.

-- Asks the engine for the size of a cold tier, including its indexes on this server. If that fails, the size is NULL,
-- and is_late says whether the request timed out.
CREATE OR REPLACE FUNCTION coldfront._ask_cold_size(p_entry coldfront.tiered_views, p_wait interval, OUT rows bigint,
                                                    OUT bytes bigint, OUT is_late boolean)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_end     timestamptz := clock_timestamp() + p_wait;
    v_wait_ms integer := greatest(extract(epoch FROM p_wait) * 1000, 1);
BEGIN
    BEGIN
        PERFORM coldfront._limit_wait(v_wait_ms);
        SELECT lake_rows, lake_bytes INTO rows, bytes FROM coldfront.table_size(coldfront._view_of(p_entry));
        PERFORM coldfront._unlimit_wait();
    EXCEPTION WHEN query_canceled OR OTHERS THEN
        PERFORM coldfront._unlimit_wait();
        -- Neither a user's request to cancel nor a locked table is a failure of the lake.
        IF SQLSTATE IN ('57014', '55P03') AND clock_timestamp() < v_end THEN
            RAISE;
        END IF;
        is_late := clock_timestamp() >= v_end OR SQLSTATE LIKE '08%';
        RETURN;
    END;
    SELECT bytes + coalesce(sum((report ->> 'bytes')::bigint), 0), bool_or(report ? 'is_late') IS TRUE
      INTO bytes, is_late
      FROM pg_index, coldfront._describe_index(indexrelid, v_wait_ms) AS report
     WHERE indrelid = (coldfront._table(p_entry)).real_table AND indislive;
END
$$;

-- Measures one registered table or partition. The lake is not asked if p_wait is NULL.
CREATE OR REPLACE FUNCTION coldfront._measure_tier(
    p_entry coldfront.tiered_views, p_wait interval, OUT hot_rows bigint, OUT cold_rows bigint, OUT hot_bytes bigint,
    OUT cold_bytes bigint, OUT saved_bytes bigint, OUT has_answered boolean, OUT is_late boolean)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table    record := coldfront._table(p_entry);
    v_row_size float8;
BEGIN
    -- Rows only pass through the storage of the other kinds, and count once they have been drained.
    hot_rows := CASE v_table.kind WHEN 'by_rows' THEN coldfront._estimate_hot_rows(v_table.real_table) ELSE 0 END;
    hot_bytes := coalesce(pg_total_relation_size(v_table.real_table), 0)
                 + coalesce(pg_total_relation_size(coldfront._delta(p_entry.foreign_table)), 0);
    IF p_wait IS NOT NULL THEN
        SELECT * INTO cold_rows, cold_bytes, is_late FROM coldfront._ask_cold_size(p_entry, p_wait);
    END IF;
    has_answered := cold_bytes IS NOT NULL;

    -- The engine's count includes deleted rows. The recorded one does not, but it misses the commits of others.
    IF NOT has_answered OR NOT (v_table.is_adopted OR v_table.kind = 'read_only'
                                OR EXISTS (SELECT FROM pg_publication WHERE pubname = 'coldfront_claims')) THEN
        cold_rows := coalesce((SELECT rows FROM coldfront.lake_row_count WHERE iceberg_table = p_entry.iceberg_table),
                              cold_rows);
    END IF;
    -- The rows that the archiver has copied stay hot until it moves the cutoff.
    IF coldfront._hides_lake(v_table.real_table) THEN
        cold_rows := 0;
    END IF;
    SELECT cold_rows - least(coalesce(sum(row_count), 0), cold_rows) INTO cold_rows FROM coldfront.archive_attempt
     WHERE (schema_name, table_name, phase) = (p_entry.schema_name, p_entry.table_name, 'exported');

    -- Until the pass analyzes the heap, the rows that it has moved count in both tiers or in neither.
    IF EXISTS (SELECT FROM coldfront.row_pass
                WHERE iceberg_table = p_entry.iceberg_table AND phase IN ('moving rows', 'restoring rows')) THEN
        RETURN;
    END IF;
    v_row_size := coldfront._heap_row_size(p_entry);
    saved_bytes := CASE cold_rows WHEN 0 THEN 0 ELSE (hot_rows + cold_rows) * v_row_size - hot_bytes END - cold_bytes;
END
$$;

-- Sums up in one word what the background work has recorded about a table. The worst state comes first.
CREATE OR REPLACE FUNCTION coldfront._recorded_state(p_schema name, p_table name, p_entries coldfront.tiered_views[])
    RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH entry AS (SELECT * FROM unnest(p_entries)),
         pass AS (SELECT phase FROM entry JOIN coldfront.row_pass USING (iceberg_table) WHERE phase <> 'done'
                  UNION ALL
                  SELECT phase FROM entry JOIN coldfront.archive_attempt USING (schema_name, table_name))
    SELECT CASE WHEN f.error IS NOT NULL
                     OR EXISTS (SELECT FROM entry JOIN coldfront.maintenance_run USING (schema_name, table_name)
                                 WHERE failed)
                     OR EXISTS (SELECT FROM entry
                                 WHERE coldfront._drain_trouble(coldfront._delta(foreign_table)) IS NOT NULL)
                    THEN 'failing'
                WHEN 'restoring rows' IN (TABLE pass) THEN 'restoring'
                WHEN NOT c.enabled THEN 'disabled'
                WHEN EXISTS (TABLE pass) THEN 'moving'
                WHEN c.hot_period IS NOT NULL AND (l.finished_at > now() - interval '2 days') IS NOT TRUE THEN 'waiting'
                WHEN CASE WHEN c.time_column IS NOT NULL
                          THEN EXISTS (SELECT FROM coldfront._leftovers(coldfront._configured_table(c))) END
                    THEN 'partial'
                ELSE 'ok' END
      FROM (VALUES (p_schema, p_table)) AS t (schema_name, table_name)
      LEFT JOIN coldfront.partition_config AS c USING (schema_name, table_name)
      LEFT JOIN coldfront.archive_failure AS f USING (schema_name, table_name)
      LEFT JOIN coldfront.last_pass AS l USING (schema_name, table_name);
$$;

-- Whether a bucket that has offloaded files fails or does not answer. The sizes of the tables do not depend on it.
CREATE OR REPLACE FUNCTION coldfront._is_bucket_unreachable(p_wait interval) RETURNS boolean
    LANGUAGE sql STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (
        SELECT FROM (SELECT * FROM coldfront.offload_bucket AS b WHERE NOT coldfront._has_left_bucket(b) OFFSET 0) AS b,
                    coldfront._error_of(format('SELECT coldfront._ask_bucket(%L, %L)', b.url, jsonb_build_object(
                        'action', 'newest_list', 'server', coalesce(b.server::text, 'none'))), p_wait) AS e
         WHERE CASE WHEN e.state IS NOT NULL THEN NOT coldfront._seems_unneeded(b.url, p_wait) END);
$$;

-- Lists the tables as users know them. A partitioned table that is tiered by rows has a registry entry for each
-- partition with cold rows, and any partitioned table has none before its first pass.
CREATE OR REPLACE FUNCTION coldfront._status_tables()
    RETURNS TABLE (relation regclass, schema_name name, table_name name, hot_period interval,
                   entries coldfront.tiered_views[])
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH registered AS (
        SELECT coalesce(l.schema_name, v.schema_name) AS schema_name,
               coalesce(l.table_name, v.table_name) AS table_name, array_agg(v) AS entries
          FROM coldfront.tiered_views AS v, coldfront._row_lifecycle(coldfront._view_of(v)) AS l
         GROUP BY 1, 2)
    SELECT to_regclass(format('%I.%I', schema_name, table_name)), schema_name, table_name, hot_period,
           coalesce(entries, '{}')
      FROM registered
      FULL JOIN (SELECT * FROM coldfront.partition_config WHERE hot_period IS NOT NULL) AS c
           USING (schema_name, table_name)
     WHERE coldfront._is_shown(schema_name, table_name)
     ORDER BY 2, 3;
$$;

-- SECURITY DEFINER serves administrators, who may have no privileges on the tables. The function changes nothing and
-- returns no values of rows.
CREATE OR REPLACE FUNCTION coldfront._do_table_status(p_wait interval)
    RETURNS TABLE (relation regclass, hot_period interval, hot_rows bigint, cold_rows bigint, hot_bytes bigint,
                   cold_bytes bigint, saved_bytes bigint, state text)
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '100ms'
    SET jit = off AS $$
DECLARE
    v_table      record;
    v_entry      coldfront.tiered_views;
    v_tier       record;
    v_is_damaged boolean;
    v_no_bucket  boolean;
    v_search     interval := p_wait / 10;
    v_began      timestamptz;
BEGIN
    FOR v_table IN SELECT * FROM coldfront._status_tables() AS t WHERE t.relation IS NOT NULL LOOP
        relation := v_table.relation;
        hot_period := v_table.hot_period;
        v_is_damaged := false;
        BEGIN
            PERFORM coldfront._share_relation(relation);
            state := coldfront._recorded_state(v_table.schema_name, v_table.table_name, v_table.entries);
            -- Ordinary heap partitions neither save nor cost anything.
            SELECT coalesce(sum(coldfront._estimate_hot_rows(t)), 0), coalesce(sum(pg_total_relation_size(t)), 0),
                   0, 0, 0
              INTO hot_rows, hot_bytes, cold_rows, cold_bytes, saved_bytes
              FROM coldfront._leaf_tables(relation) AS t WHERE NOT coldfront._is_real(t);
            FOREACH v_entry IN ARRAY v_table.entries LOOP
                v_tier := coldfront._measure_tier(v_entry, p_wait);
                hot_rows := hot_rows + v_tier.hot_rows;
                cold_rows := cold_rows + v_tier.cold_rows;
                hot_bytes := hot_bytes + v_tier.hot_bytes;
                cold_bytes := cold_bytes + v_tier.cold_bytes;
                saved_bytes := saved_bytes + v_tier.saved_bytes;
                IF NOT v_tier.has_answered THEN
                    state := 'unreachable';
                END IF;
                -- One timeout is enough. Waiting for each of a thousand tables would take an hour.
                IF v_tier.is_late THEN
                    p_wait := NULL;
                END IF;
                -- A conflict with another program can make a table without a key unreadable.
                IF v_tier.has_answered AND NOT coldfront._lake_is_embedded()
                   AND (coldfront._error_of(format('SELECT coldfront._scan_lake(%L)',
                                                   format('SELECT 1 FROM %s WHERE false', v_entry.iceberg_table)),
                                            coalesce(p_wait, '1 ms'))).state = '55000' THEN
                    state := 'failing';
                END IF;
                -- The engine adds the files that it misses to its findings. A large table leaves time to the others.
                IF v_tier.has_answered AND v_search > '2 ms' AND coldfront._lake_is_embedded() THEN
                    v_began := clock_timestamp();
                    PERFORM coldfront._error_of(
                        format('SELECT FROM coldfront._find_damage(%1$L, coldfront._metadata_location(%1$L), %2$L)',
                               v_entry.iceberg_table, v_search / 2), p_wait);
                    v_search := v_search - (clock_timestamp() - v_began);
                END IF;
                v_is_damaged := v_is_damaged
                                OR EXISTS (SELECT FROM coldfront._damaged_files(v_entry.iceberg_table, p_wait));
                -- The engine may have answered from its cache.
                IF v_tier.has_answered AND NOT v_is_damaged AND coldfront._lake_is_embedded() THEN
                    v_is_damaged := coldfront._is_found_lost(v_entry, p_wait) IS TRUE;
                END IF;
            END LOOP;
            IF state <> 'unreachable' AND cold_rows > 0 AND EXISTS (SELECT FROM coldfront.offload_bucket) THEN
                v_no_bucket := coalesce(v_no_bucket, coldfront._is_bucket_unreachable(p_wait));
                IF v_no_bucket THEN
                    state := CASE WHEN (coldfront._total_placement(relation)).offloaded > 0 THEN 'unreachable'
                                  ELSE state END;
                END IF;
            END IF;
            -- A damaged manifest also leaves the size unknown.
            IF v_is_damaged THEN
                state := 'damaged';
            END IF;
            -- The rollback keeps the variables. It releases the locks, which would add up and block migrations.
            RAISE SQLSTATE 'CFSTA';
        EXCEPTION
            WHEN SQLSTATE 'CFSTA' THEN
                NULL;
            WHEN lock_not_available OR undefined_table THEN
                SELECT NULL, NULL, NULL, NULL, NULL, 'locked'
                  INTO hot_rows, cold_rows, hot_bytes, cold_bytes, saved_bytes, state;
            WHEN OTHERS THEN
                SELECT NULL, NULL, NULL, NULL, NULL, 'failing'
                  INTO hot_rows, cold_rows, hot_bytes, cold_bytes, saved_bytes, state;
                RAISE WARNING 'coldfront: could not measure %: %', relation,
                    coldfront._shown_error(v_table.schema_name, v_table.table_name, SQLERRM);
        END;
        RETURN NEXT;
    END LOOP;
END
$$;

-- See common/owner_calls.sql.
CREATE OR REPLACE FUNCTION coldfront.table_status(p_wait interval DEFAULT '5 seconds')
    RETURNS TABLE (relation regclass, hot_period interval, hot_rows bigint, cold_rows bigint, hot_bytes bigint,
                   cold_bytes bigint, saved_bytes bigint, state text)
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'coldfront_owner_report';
COMMENT ON FUNCTION coldfront.table_status IS
    'Returns the rows of coldfront.status, with the sizes in bytes. Once a request to the lake has taken "p_wait", '
    'it sends no more. Members of "pg_monitor" and the owners of tables can call it too';

CREATE OR REPLACE VIEW coldfront.status AS
    SELECT relation, hot_period, hot_rows, cold_rows, pg_catalog.pg_size_pretty(hot_bytes) AS hot_size,
           pg_catalog.pg_size_pretty(cold_bytes) AS cold_size, pg_catalog.pg_size_pretty(saved_bytes) AS saved, state,
           pg_catalog.pg_size_pretty(coldfront._bucket_bytes(relation, state)) AS in_bucket,
           -- Users' views may depend on table_status(), so its result cannot gain a column.
           (SELECT p.retention_period
              FROM pg_catalog.pg_class AS c
              JOIN pg_catalog.pg_namespace AS n ON n.oid = c.relnamespace
              JOIN coldfront.partition_config AS p ON (p.schema_name, p.table_name) = (n.nspname, c.relname)
             WHERE c.oid = s.relation::pg_catalog.oid) AS retention_period
      FROM coldfront.table_status() AS s;
COMMENT ON VIEW coldfront.status IS 'Where the rows of each table are, the space that this saves, and its state';
