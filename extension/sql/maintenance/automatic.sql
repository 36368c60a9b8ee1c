-- Decides when the maintenance worker starts the compactor and the archiver. These decisions never contact the lake.

CREATE OR REPLACE FUNCTION coldfront._note_compacted(p_ref text, p_version text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO coldfront.compacted_version
    SELECT iceberg_table, p_version FROM coldfront.tiered_views
     WHERE iceberg_table = p_ref
       FOR KEY SHARE SKIP LOCKED
        ON CONFLICT (iceberg_table) DO UPDATE SET version = excluded.version;
$$;

-- Returns true if automatic maintenance may change a table, which it never may in a copy. An adopted table has the
-- option "padded", or no token if release 0.1.0 adopted it.
CREATE OR REPLACE FUNCTION coldfront._is_self_maintained(p_entry coldfront.tiered_views) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._kind(p_entry) <> 'read_only'
       AND EXISTS (SELECT FROM coldfront.lake_token
                    WHERE iceberg_table = p_entry.iceberg_table AND tokens <> '{}'
                      AND coldfront._is_this_database(noted_by))
       AND (coldfront._table(p_entry)).is_adopted IS FALSE
       AND NOT EXISTS (SELECT FROM coldfront.maintenance_config
                        WHERE (schema_name, table_name) = (p_entry.schema_name, p_entry.table_name) AND NOT enabled);
$$;

CREATE OR REPLACE FUNCTION coldfront._operator_runs_compactor() RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront._program_sessions('coldfront-compactor'));
$$;

-- Makes way for the operator's compactor. Returns true if an automatic one was running.
CREATE OR REPLACE FUNCTION coldfront._stop_auto_maintenance() RETURNS boolean
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT count(pg_terminate_backend(pid, 30000)) > 0 FROM pg_stat_activity
     WHERE datname = current_database() AND backend_type = 'coldfront maintenance';
$$;

-- The owners take turns in the lists of due work, so that one with many tables does not come before all others.
CREATE OR REPLACE FUNCTION coldfront._owner_by_name(p_schema name, p_table name) RETURNS oid
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT c.relowner FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace
     WHERE (n.nspname, c.relname) = (p_schema, p_table);
$$;

-- Returns the tasks that are due for each table. Runs of the operator's compactor count like automatic ones.
CREATE OR REPLACE FUNCTION coldfront._due_maintenance() RETURNS TABLE (iceberg_table text, tasks text[], version text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- All durations are in seconds, as floats, because an age can be infinite.
    v_nap    float8 := (SELECT setting FROM pg_settings WHERE name = 'coldfront.maintenance_naptime');
    v_window float8 := extract(epoch FROM coldfront._recovery_window());
    v_day    CONSTANT float8 := 86400;
BEGIN
    IF pg_is_in_recovery() OR NOT current_setting('coldfront.auto_maintenance')::boolean
       OR NOT coldfront._lake_is_configured() OR coldfront._operator_runs_compactor()
       OR coldfront._defers_to_predecessor() THEN
        RETURN;
    END IF;
    RETURN QUERY
      -- An idle server runs this query too, so it calls no function for a table without a due task.
      WITH due AS MATERIALIZED (
        SELECT v.iceberg_table, array_agg(t.task) AS tasks, state.version, min(r.finished_at) AS last_run,
               coldfront._owner_by_name(v.schema_name, v.table_name) AS owner
          FROM coldfront.tiered_views AS v
          LEFT JOIN coldfront.maintenance_config AS c USING (schema_name, table_name)
          LEFT JOIN coldfront.compacted_version AS seen ON seen.iceberg_table = v.iceberg_table
          LEFT JOIN coldfront._table_versions() AS n ON n.iceberg_table = v.iceberg_table
          -- The first reader makes the compactor fill the deferred defaults, although no table has changed.
         CROSS JOIN concat(n.version, (SELECT ' with readers' WHERE coldfront._has_other_readers())) AS state (version)
         CROSS JOIN LATERAL (SELECT coalesce(extract(epoch FROM c.snapshot_age)::float8, v_window) / 7,
                                    CASE WHEN seen.version = state.version THEN v_day ELSE 0 END)
                    AS p (expiry, compaction)
         CROSS JOIN LATERAL (VALUES ('compact', c.compact_schedule, p.compaction),
                                    ('rewrite-manifests', c.manifests_schedule, greatest(p.compaction, 10 * v_nap)),
                                    ('expire', c.expire_schedule, p.expiry),
                                    ('metadata', c.metadata_schedule, greatest(p.expiry, 3600)),
                                    ('orphans', c.orphans_schedule, v_day),
                                    ('offload', NULL, 0)) AS t (task, schedule, period)
          LEFT JOIN coldfront.maintenance_run AS r
            ON (r.schema_name, r.table_name, r.task) = (v.schema_name, v.table_name, t.task)
          -- A first pass that has given up may have done so for lack of the space that its copies take.
          LEFT JOIN coldfront.skipped_step AS s
            ON s.iceberg_table = v.iceberg_table AND t.task = 'expire' AND (r.started_at > s.failed_at) IS NOT TRUE
         WHERE c.enabled IS NOT FALSE AND t.schedule IS DISTINCT FROM ''
           AND extract(epoch FROM now() - coalesce(r.finished_at, v.created_at))
               >= least(v_day,
                        greatest(CASE WHEN r.failed THEN 10 * v_nap WHEN s.failed_at IS NULL THEN t.period END,
                                 -- A task that takes long pauses for longer, and a new table is left alone at first.
                                 coalesce(4 * extract(epoch FROM r.finished_at - r.started_at), v_nap)))
           -- The compactor would postpone these, and they would then not be due for another day.
           AND (t.task NOT IN ('metadata', 'orphans') OR NOT (SELECT coldfront._is_new_run()))
           AND (t.task NOT IN ('expire', 'metadata', 'orphans') OR (SELECT coldfront._doubt_of_origin()) IS NULL)
           AND (t.task <> 'compact' OR NOT (SELECT coldfront._pass_needs_the_room()))
           AND CASE WHEN t.task <> 'offload' THEN true
                    WHEN EXISTS (SELECT FROM coldfront.offload_policy) THEN coldfront._offload_is_due(v) END
         GROUP BY v.iceberg_table, v.schema_name, v.table_name, state.version)
      SELECT d.iceberg_table, d.tasks, d.version
        FROM due AS d
       WHERE (SELECT coldfront._is_self_maintained(v) FROM coldfront.tiered_views AS v
               WHERE v.iceberg_table = d.iceberg_table)
       ORDER BY row_number() OVER (PARTITION BY d.owner ORDER BY d.last_run NULLS FIRST), d.last_run NULLS FIRST;
END
$$;

-- Records that the compactor did not get to the due tasks, so that check() reports it and the next attempt is delayed.
CREATE OR REPLACE FUNCTION coldfront._fail_due_maintenance(p_cause text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO coldfront.maintenance_run (schema_name, table_name, task, started_at, finished_at, outcome, failed)
    SELECT v.schema_name, v.table_name, unnest(d.tasks), now(), now(), p_cause, true
      FROM coldfront._due_maintenance() AS d
      JOIN coldfront.tiered_views AS v USING (iceberg_table)
        ON CONFLICT (schema_name, table_name, task) DO UPDATE
       SET started_at = excluded.started_at, finished_at = excluded.finished_at, outcome = excluded.outcome,
           failed = true;
$$;

-- Returns the ways in which pg_hba.conf seems to let a program of the server log in, best first: as the bootstrap
-- superuser without a password, or as p_role with one. Guessing instead would fill the log with failed logins.
CREATE OR REPLACE FUNCTION coldfront._program_logins(p_account text, p_role text) RETURNS TABLE (host text, role text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH place (rank, host, ip) AS ((SELECT 1, btrim(d, ' "'), NULL::inet
                                       FROM string_to_table(current_setting('unix_socket_directories'), ',') AS d
                                      WHERE btrim(d, ' "') LIKE '/%' LIMIT 1)
                                    UNION ALL
                                    SELECT 2, host(a), a FROM unnest('{127.0.0.1, ::1}'::inet[]) AS a
                                     WHERE current_setting('listen_addresses') <> '')
    SELECT p.host, u.role
      FROM place AS p, (VALUES (pg_get_userbyid(10)::text), (p_role)) AS u (role),
           LATERAL (
               SELECT h.auth_method, h.options FROM pg_hba_file_rules AS h
                WHERE h.error IS NULL AND h.user_name && ARRAY['all', u.role]
                  AND h.database && ARRAY['all', current_database()::text]
                  AND CASE WHEN p.ip IS NULL OR h.type = 'local' THEN p.ip IS NULL AND h.type = 'local'
                           WHEN h.type IN ('hostgssenc',
                                           CASE current_setting('ssl') WHEN 'on' THEN 'hostnossl' ELSE 'hostssl' END)
                               THEN false
                           WHEN h.netmask IS NULL THEN h.address IN ('all', 'samehost', 'samenet', 'localhost')
                           WHEN family(h.netmask::inet) = family(p.ip)
                               THEN p.ip & h.netmask::inet = h.address::inet & h.netmask::inet END
                ORDER BY h.rule_number LIMIT 1) AS r
     WHERE CASE WHEN u.role = p_role THEN r.auth_method IN ('scram-sha-256', 'md5', 'password')
                ELSE (SELECT rolcanlogin FROM pg_roles WHERE oid = 10)
                     AND (r.auth_method = 'trust'
                          OR r.auth_method = 'peer' AND (u.role = p_account OR r.options IS NOT NULL)) END
     ORDER BY u.role = p_role, p.rank, p.ip;
$$;

-- Lets a role log in with the password that a SCRAM verifier stands for, or locks it if the verifier is NULL.
CREATE OR REPLACE FUNCTION coldfront._set_program_login(p_role text, p_verifier text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_role record;
BEGIN
    SELECT rolsuper, rolcanlogin INTO v_role FROM pg_roles WHERE rolname = p_role;
    IF p_verifier IS NULL THEN
        IF v_role.rolsuper AND v_role.rolcanlogin THEN
            EXECUTE format('ALTER ROLE %I NOLOGIN PASSWORD NULL', p_role);
        END IF;
    ELSIF NOT v_role.rolsuper THEN
        -- Whoever created the role may be a member of it, and would become a superuser.
        RAISE EXCEPTION 'coldfront: role % is reserved for automatic maintenance and must be renamed or dropped', p_role
            USING ERRCODE = '42939';
    ELSE
        BEGIN
            EXECUTE format('%s ROLE %I SUPERUSER LOGIN PASSWORD %L',
                           CASE WHEN FOUND THEN 'ALTER' ELSE 'CREATE' END, p_role, p_verifier);
        EXCEPTION WHEN OTHERS OR query_canceled THEN
            -- The context of the error quotes the statement, and an ordinary caller can provoke one with a timeout.
            RAISE EXCEPTION 'coldfront: could not let role % log in: %', p_role, SQLERRM USING ERRCODE = SQLSTATE;
        END;
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront.set_automatic_expiry(p_relation regclass, p_enabled boolean) RETURNS void
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref text := (SELECT v.iceberg_table
                     FROM coldfront.tiered_views AS v
                     JOIN pg_namespace AS n ON n.nspname = v.schema_name
                     JOIN pg_class AS c ON (c.relnamespace, c.relname) = (n.oid, v.table_name)
                    WHERE c.oid = p_relation AND coldfront._kind(v) <> 'read_only');
BEGIN
    IF v_ref IS NULL THEN
        RAISE EXCEPTION 'coldfront: % is not a writable tiered or Iceberg table', p_relation
            USING ERRCODE = '42809', HINT = 'Cold tables are listed in coldfront.tiered_views.';
    END IF;
    PERFORM coldfront._require_file_owner(v_ref, coldfront._lake_token(v_ref));
    PERFORM coldfront._set_lake_property(v_ref, 'coldfront.history.managed', p_enabled::text);
END
$$;
COMMENT ON FUNCTION coldfront.set_automatic_expiry IS
    'Sets whether the old snapshots of a table move to history files and expire automatically';

-- The part of coldfront.check() that reports a readable table that grows without bound, or expires too early.
CREATE OR REPLACE FUNCTION coldfront._check_growth(p_entry coldfront.tiered_views)
    RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name      text := format('%I.%I', p_entry.schema_name, p_entry.table_name);
    v_growth    bigint[] := coldfront._lake_growth(p_entry.iceberg_table);
    v_is_own    boolean := coldfront._is_self_maintained(p_entry);
    v_compact   text := CASE WHEN v_is_own AND NOT current_setting('coldfront.auto_maintenance')::boolean
                             THEN E'ALTER SYSTEM SET coldfront.auto_maintenance = on;\nSELECT pg_reload_conf();'
                             ELSE 'coldfront-compactor run --table ' || coldfront._shell_quote(v_name) END;
    -- A table with many partitions has many files even after compaction.
    v_compacted bigint := (SELECT s.files
                             FROM coldfront.maintenance_state AS s
                             JOIN coldfront.maintenance_run AS r USING (schema_name, table_name)
                            WHERE (schema_name, table_name, r.task, r.failed)
                                  = (p_entry.schema_name, p_entry.table_name, 'compact', false));
BEGIN
    IF v_growth[3] >= 100 AND v_growth[1] >= 100 + 2 * coalesce(v_compacted, 0)
       AND v_growth[2] < v_growth[1] * 1024 ^ 2 THEN
        RETURN QUERY SELECT 'warning',
                            format('%s has %s small files that have not been compacted, which slows down its queries',
                                   v_name, v_growth[1]),
                            v_compact;
    END IF;
    -- Maintenance leaves a data file a few delete files, and queries slow down with some thousands.
    IF v_growth[4] >= 1000 + 8 * v_growth[1] THEN
        RETURN QUERY SELECT 'warning',
                            format('%s has %s delete files that have not been merged, which slows down its queries',
                                   v_name, v_growth[4]),
                            v_compact;
    END IF;
    RETURN QUERY
        SELECT 'warning',
               format('snapshot_age of %s is shorter than coldfront.recovery_window, so recovery reaches back only %s',
                      v_name, c.snapshot_age),
               format('UPDATE coldfront.maintenance_config SET snapshot_age = NULL '
                      'WHERE (schema_name, table_name) = (%L, %L);',
                      c.schema_name, c.table_name)
          FROM coldfront.maintenance_config AS c
         WHERE (c.schema_name, c.table_name) = (p_entry.schema_name, p_entry.table_name)
           -- An age of zero is an unmistakable request to keep no history.
           AND c.snapshot_age > interval '0' AND c.snapshot_age < coldfront._recovery_window();
    IF v_is_own AND coldfront._lake_property(p_entry.iceberg_table, 'coldfront.history.managed') IS NULL THEN
        RETURN QUERY SELECT 'warning',
                            format('snapshots of %s do not expire automatically because an earlier release created it, '
                                   'so its metadata keeps growing', v_name),
                            format('SELECT coldfront.set_automatic_expiry(%L, true);', v_name);
    END IF;
END
$$;

-- Returns true if a cold tier of the table belongs to the database that this one was copied from.
CREATE OR REPLACE FUNCTION coldfront._is_copied_lifecycle(p_schema name, p_table name) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(bool_or(NOT coldfront._is_this_database(k.noted_by)), false)
      FROM coldfront._leaf_tables(to_regclass(format('%I.%I', p_schema, p_table))) AS t,
           coldfront._entry_of(t) AS e
      JOIN coldfront.lake_token AS k USING (iceberg_table);
$$;

-- Returns the tables over which the background worker should run the archiver.
-- It never does so in a copy of the database.
CREATE OR REPLACE FUNCTION coldfront._due_passes() RETURNS TABLE (schema_name name, table_name name)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    -- Most tables can be ruled out without looking at their partitions.
    WITH candidate AS MATERIALIZED (
        SELECT c.*
          FROM coldfront.partition_config AS c
          LEFT JOIN coldfront.last_pass AS l USING (schema_name, table_name)
         WHERE c.enabled
           -- A registered table leaves its operator an hour to preview the first pass, and then room for a daily
           -- schedule. Hourly partitions would run out in that time. The server never deletes rows unasked, because
           -- an operator may have stopped the archiver, or restored a dump, precisely in order to keep them.
           AND (c.is_automatic
                OR c.server_fallback AND c.retention_period IS NULL
                   AND now() > coalesce(l.succeeded_at + CASE c.period WHEN 'hourly' THEN interval '2 hours'
                                                                       ELSE '25 hours' END,
                                        c.created_at + '1 hour'))
           AND (EXISTS (SELECT FROM coldfront.row_pass WHERE phase <> 'done')
                OR (now() - l.finished_at < (SELECT least(10 * setting::integer, 3600) * interval '1 second'
                                               FROM pg_settings
                                              WHERE name = 'coldfront.maintenance_naptime')) IS NOT TRUE))
    SELECT schema_name, table_name
      FROM candidate AS c
      LEFT JOIN coldfront.last_pass AS l USING (schema_name, table_name)
      LEFT JOIN coldfront.archive_failure AS f USING (schema_name, table_name),
           LATERAL (SELECT bool_or(p.phase <> 'done') AS is_unfinished, sum(p.finished_at - p.started_at) AS took
                      FROM coldfront._leaf_tables(to_regclass(format('%I.%I', schema_name, table_name))) AS t,
                           coldfront._entry_of(t) AS e
                      JOIN coldfront.row_pass AS p USING (iceberg_table)) AS s,
           LATERAL (SELECT 10 * setting::integer * interval '1 second'
                      FROM pg_settings
                     WHERE name = 'coldfront.maintenance_naptime') AS n (pause)
     WHERE NOT coldfront._is_copied_lifecycle(schema_name, table_name)
       AND NOT coldfront._is_stray_lifecycle(schema_name, table_name)
       -- A pass makes the partitions before it needs the lake, and the application's writes cannot wait for a call.
       AND (NOT (SELECT coldfront._defers_to_predecessor())
            OR c.time_column IS NULL AND c.premake > 0 AND NOT (SELECT coldfront._is_new_run()))
       AND NOT coldfront._awaits_restore(schema_name, table_name)
       AND NOT pg_is_in_recovery() AND coldfront._lake_is_configured()
       -- A pass by rows reads the whole hot tier, so it takes at most a hundredth of the time, but runs
       -- daily, which the alerts rely on.
       AND (now() - l.finished_at
            < CASE WHEN f.error IS NOT NULL THEN pause
                   WHEN s.is_unfinished THEN '0'
                   ELSE least(greatest(pause, 100 * s.took), '1 day',
                              ('1 ' || coldfront._period_unit(c.period))::interval) END) IS NOT TRUE
     ORDER BY row_number() OVER (PARTITION BY coldfront._owner_by_name(schema_name, table_name)
                                 ORDER BY l.finished_at NULLS FIRST),
              l.finished_at NULLS FIRST;
$$;

CREATE OR REPLACE FUNCTION coldfront._fail_due_passes(p_cause text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._note_pass(schema_name, table_name, p_cause) FROM coldfront._due_passes();
END
$$;
