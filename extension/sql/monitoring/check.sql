-- coldfront.check() reports configuration problems and the commands that fix them. Each part is a separate function
-- _check_…(), and a failure in one does not hide the others. This file checks PostgreSQL; the following files check the
-- lake, the tables and the mesh. A remedy line is SQL if it ends with a semicolon, and otherwise a shell command for
-- the server's operating system user. <…> marks a placeholder.
--
-- An ordinary role gets only the parts in c_for_owners, during which _ordinary_caller() is set. Each query in them must
-- then return nothing, or apply _is_shown() before it locks a table or asks the lake about it.

-- Returns the version of the loaded library.
CREATE OR REPLACE FUNCTION coldfront._library_version() RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_library_version_wrapper';

-- A name can contain line breaks, and each of its lines would look like a command. Such a name leaves a quote open at
-- the end of a line.
CREATE OR REPLACE FUNCTION coldfront._safe_remedy(p_remedy text) RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN bool_or(line <> coldfront._one_line(line)
                             OR number < cardinality(lines) AND line !~ $r$\A([^'"\\]|\\.|'[^']*'|"[^"]*")*\Z$r$)
                THEN 'Rename the object whose name contains a control character, and repeat this check.'
                ELSE p_remedy END
      FROM string_to_array(p_remedy, E'\n') AS lines, unnest(lines) WITH ORDINALITY AS l (line, number);
$$;

CREATE OR REPLACE FUNCTION coldfront._do_run_check(p_part text, p_wait interval)
    RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY EXECUTE format(
        'SELECT severity, coldfront._one_line(problem), coldfront._safe_remedy(remedy) FROM coldfront.%I(%s)',
        '_check_' || p_part,
        CASE WHEN p_part IN ('lake', 'buckets', 'copies', 'tables', 'files', 'indexes', 'engine')
             THEN quote_nullable(p_wait) END);
END
$$;

-- As a report, a part runs no owner's code, which could delay it or choose the hint of its error.
-- See common/owner_calls.sql.
CREATE OR REPLACE FUNCTION coldfront._run_check(p_part text, p_wait interval)
    RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_owner_report';

CREATE OR REPLACE FUNCTION coldfront._is_preloaded() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT current_setting('shared_preload_libraries') ~ '(^|[ ,/"])coldfront("|,|$| )';
$$;

-- The remedy for a problem whose details an ordinary role may not see.
CREATE OR REPLACE FUNCTION coldfront._ask_administrator() RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'Ask an administrator to run coldfront.check().';
$$;

-- p_wait is the timeout for each request to the lake, and p_search_time limits the search for missing files.
CREATE OR REPLACE FUNCTION coldfront._run_checks(p_wait interval, p_search_time interval)
    RETURNS TABLE (severity text, part text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '1s' AS $$
DECLARE
    c_for_owners constant text[] := '{published, tables, tiering, indexes, scale, privileges, overdue, erasures}';
    v_is_owner   boolean;
    v_part       text;
    v_hint       text;
    -- NULL if the lake is unavailable, in which case its tables are not checked.
    v_wait       interval;
BEGIN
    -- All other checks need the library.
    IF NOT coldfront._is_preloaded() THEN
        RETURN QUERY
            SELECT 'error', 'server', 'the server does not load coldfront, so no cold row can be read',
                   format(E'ALTER SYSTEM SET shared_preload_libraries = %s;\n%s',
                          (SELECT string_agg(quote_literal(btrim(library, ' "')), ', ')
                             FROM unnest(string_to_array(nullif(current_setting('shared_preload_libraries'), ''), ',')
                                         || ARRAY['coldfront']) AS library),
                          coldfront._restart_command());
        RETURN;
    END IF;
    v_is_owner := coldfront._ordinary_caller() IS NOT NULL;
    v_wait := CASE WHEN coldfront._lake_is_configured() THEN p_wait END;
    FOREACH v_part IN ARRAY ARRAY['versions', 'settings', 'programs', 'lake', 'warehouse', 'protection', 'buckets',
                                  'published', 'copies', 'tables', 'tiering', 'files', 'indexes', 'restore', 'limits',
                                  'scale', 'roles', 'privileges', 'publications', 'replication', 'mesh', 'durability',
                                  'topology', 'engine', 'space', 'clock', 'overdue', 'erasures'] LOOP
        CONTINUE WHEN v_is_owner AND v_part <> ALL (c_for_owners);
        BEGIN
            FOR severity, part, problem, remedy IN
                SELECT f.severity, v_part, f.problem, f.remedy
                  FROM coldfront._run_check(v_part, CASE WHEN v_part = 'files' AND v_wait IS NOT NULL THEN p_search_time
                                                         ELSE v_wait END) AS f
            LOOP
                RETURN NEXT;
                IF (part, severity) = ('lake', 'error') THEN
                    v_wait := NULL;
                END IF;
            END LOOP;
        EXCEPTION WHEN lock_not_available THEN
            -- A long migration is no fault, and an error would raise an alert.
            RETURN QUERY SELECT 'warning', v_part, 'could not run this check, because a table is locked',
                                'SELECT * FROM coldfront.check();';
        WHEN OTHERS THEN
            GET STACKED DIAGNOSTICS v_hint = PG_EXCEPTION_HINT;
            RETURN QUERY SELECT 'error', v_part,
                                'could not run this check: ' || coldfront._shown_error(NULL, NULL, SQLERRM),
                                CASE WHEN v_is_owner THEN coldfront._ask_administrator()
                                     ELSE coalesce(coldfront._safe_remedy(v_hint), '') END;
        END;
    END LOOP;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._do_check_for_owner(p_wait interval)
    RETURNS TABLE (severity text, part text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- The caller is unknown there, and an empty result would look like a healthy installation.
    IF coldfront._is_restricted() THEN
        RAISE EXCEPTION 'coldfront: cannot run check() within a security-restricted operation'
            USING ERRCODE = '42501', HINT = 'Store its result with INSERT instead of a materialized view.';
    END IF;
    RETURN QUERY SELECT * FROM coldfront._run_checks(p_wait, p_wait);
END
$$;
CREATE OR REPLACE FUNCTION coldfront._check_for_owner(p_wait interval)
    RETURNS TABLE (severity text, part text, problem text, remedy text)
    LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_client_report';

-- Whether a role may call check() by another grant than that to PUBLIC, as administrators and pg_monitor do.
CREATE OR REPLACE FUNCTION coldfront._may_check_all(p_role oid) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM pg_proc AS p, aclexplode(p.proacl) AS a
                    WHERE p.proname = 'check' AND p.pronamespace = 'coldfront'::regnamespace
                      AND a.grantee <> 0 AND pg_has_role(p_role, a.grantee, 'USAGE'));
$$;

CREATE OR REPLACE FUNCTION coldfront.check(p_wait interval DEFAULT '10 seconds')
    RETURNS TABLE (severity text, part text, problem text, remedy text)
    -- SECURITY DEFINER is needed to read settings and other sessions. No user-defined code runs here.
    -- pg_monitor may call this too, so no part may show it a credential or the values of a row.
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_client oid;
BEGIN
    -- Only the library knows the caller. A CASE expression would load it in either case.
    IF coldfront._is_preloaded() THEN
        v_client := coldfront._client();
    ELSE
        v_client := (SELECT oid FROM pg_roles WHERE rolname = session_user);
    END IF;
    IF coldfront._may_check_all(v_client) THEN
        RETURN QUERY SELECT * FROM coldfront._run_checks(p_wait, p_wait);
    ELSIF coldfront._is_preloaded() THEN
        RETURN QUERY SELECT * FROM coldfront._check_for_owner(p_wait);
    ELSE
        RETURN QUERY SELECT 'error', 'server', 'the server does not load coldfront, so no cold row can be read',
                            coldfront._ask_administrator();
    END IF;
END
$$;
COMMENT ON FUNCTION coldfront.check(interval) IS
    'Returns the problems of the installation and their remedies, or no rows if there are none. Members of '
    '"pg_monitor" can call it too, but are shown neither the errors of tables nor the values of rows. Other roles '
    'get only the problems of the tables that they own';

CREATE OR REPLACE FUNCTION coldfront._restart_command() RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'pg_ctl restart -D ' || coldfront._shell_quote(current_setting('data_directory'));
$$;

-- Compares the versions of the loaded library, the SQL objects and the installed files.
CREATE OR REPLACE FUNCTION coldfront._check_versions() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_objects   text := (SELECT extversion FROM pg_extension WHERE extname = 'coldfront');
    v_installed text := (SELECT default_version FROM pg_available_extensions WHERE name = 'coldfront');
    v_library   text;
BEGIN
    BEGIN
        v_library := coldfront._library_version();
    EXCEPTION WHEN undefined_function THEN
        v_library := 'an older version';
    END;
    IF v_library <> v_installed THEN
        RETURN QUERY
            SELECT 'error',
                   format('the server still runs %s of coldfront, but %s is installed', v_library, v_installed),
                   coldfront._restart_command();
    END IF;
    IF v_objects <> v_installed THEN
        RETURN QUERY SELECT 'error',
                            format('the extension in this database is at version %s, but %s is installed',
                                   v_objects, v_installed),
                            'ALTER EXTENSION coldfront UPDATE;';
    END IF;
END
$$;

-- Returns the similarity of two names, from 0 to 1, as the fraction of letter pairs that they share.
CREATE OR REPLACE FUNCTION coldfront._name_similarity(p_a text, p_b text) RETURNS numeric
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH a AS (SELECT DISTINCT substr(p_a, i, 2) FROM generate_series(1, length(p_a) - 1) AS i),
         b AS (SELECT DISTINCT substr(p_b, i, 2) FROM generate_series(1, length(p_b) - 1) AS i)
    SELECT 2.0 * (SELECT count(*) FROM (TABLE a INTERSECT TABLE b) AS both_have)
           / ((SELECT count(*) FROM a) + (SELECT count(*) FROM b));
$$;

CREATE OR REPLACE FUNCTION coldfront._check_settings() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'error', format('no lake is configured: %s is empty', s.name),
           format('ALTER DATABASE %I SET %s = %L;', current_database(), s.name, s.example)
      FROM (VALUES ('coldfront.warehouse', '<name of the warehouse in the catalog>'),
                   ('coldfront.catalog_url', 'http://<host>:<port>')) AS s (name, example)
     WHERE current_setting(s.name) = '' AND NOT coldfront._lake_is_configured()
    UNION ALL
    -- Both names show the value that applies, so only `reset_val` tells what each was set to.
    SELECT 'warning',
           'coldfront.catalog_url is ignored, because coldfront.lakekeeper_endpoint has another value',
           format(E'ALTER DATABASE %1$I SET coldfront.catalog_url = %2$L;\n'
                  'ALTER DATABASE %1$I RESET coldfront.lakekeeper_endpoint;', current_database(), earlier.reset_val)
      FROM pg_settings AS url JOIN pg_settings AS earlier USING (source)
     WHERE (url.name, earlier.name) = ('coldfront.catalog_url', 'coldfront.lakekeeper_endpoint')
       AND source IN ('configuration file', 'command line', 'database') AND earlier.reset_val NOT IN ('', url.reset_val)
    UNION ALL
    -- An unrecognized setting does not prevent startup; the server only logs a warning.
    SELECT 'error',
           format('unrecognized setting %s in line %s of %s%s',
                  f.name, f.sourceline, f.sourcefile, '; perhaps you meant ' || k.name),
           format(E'sed -i ''%ss/%s/%s/'' %s\npg_ctl reload -D %s', f.sourceline,
                  replace(f.name, '.', '\.'), coalesce(k.name, '# &'),
                  coldfront._shell_quote(f.sourcefile), coldfront._shell_quote(current_setting('data_directory')))
      FROM pg_file_settings AS f
      LEFT JOIN LATERAL (SELECT s.name, coldfront._name_similarity(lower(f.name), s.name) AS likeness
                           FROM pg_settings AS s
                          WHERE s.name LIKE 'coldfront.%'
                          ORDER BY 2 DESC LIMIT 1) AS k ON k.likeness > 0.7
     WHERE f.name LIKE '%.%' AND (f.name ILIKE 'coldfront.%' OR k.name IS NOT NULL)
       AND NOT EXISTS (SELECT FROM pg_settings AS s WHERE lower(s.name) = lower(f.name))
    UNION ALL
    SELECT 'error',
           format('the value of %s in line %s of %s is invalid and was ignored', f.name, f.sourceline, f.sourcefile),
           CASE WHEN f.name IN ('coldfront.catalog_url', 'coldfront.lakekeeper_endpoint')
                     AND f.setting ~ '^https?://[^@?]+/v1/?$'
                THEN format(E'ALTER SYSTEM SET %s = %L;\nSELECT pg_reload_conf();', f.name,
                            regexp_replace(f.setting, '/v1/?$', ''))
                ELSE format(E'sed -i ''%ss/^/# /'' %s\npg_ctl reload -D %s',
                            f.sourceline, coldfront._shell_quote(f.sourcefile),
                            coldfront._shell_quote(current_setting('data_directory'))) END
      FROM pg_file_settings AS f
     WHERE f.name LIKE 'coldfront.%' AND f.error IS NOT NULL
       AND NOT EXISTS (SELECT FROM pg_settings AS s WHERE s.name = f.name AND s.pending_restart)
    UNION ALL
    SELECT 'warning',
           format('the change to %s takes effect at the next start of the server',
                  string_agg(s.name, ', ' ORDER BY s.name)),
           coldfront._restart_command()
      FROM pg_settings AS s
     WHERE s.pending_restart AND (s.name LIKE 'coldfront.%' OR s.name = 'shared_preload_libraries')
    HAVING count(*) > 0
    UNION ALL
    SELECT 'error', format('Iceberg tables require database encoding UTF8, not %s', getdatabaseencoding()),
           format('CREATE DATABASE %I ENCODING ''UTF8'' %s ''C.UTF-8'' TEMPLATE template0;',
                  current_database() || '_utf8',
                  CASE WHEN current_setting('server_version_num')::integer < 170000 THEN 'LOCALE'
                       ELSE 'LOCALE_PROVIDER builtin BUILTIN_LOCALE' END)
     WHERE getdatabaseencoding() <> 'UTF8';
$$;

-- Checks the programs that the server supervises.
CREATE OR REPLACE FUNCTION coldfront._check_programs() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'error', format('the server is configured to run the %s, which %s', p.name, c.lacks),
           E'ALTER SYSTEM SET coldfront.config_file = ''<configuration file>'';\nSELECT pg_reload_conf();'
      FROM (SELECT string_agg(btrim(name), ' and the ' ORDER BY btrim(name)) AS name
              FROM string_to_table(current_setting('coldfront.supervise'), ',') AS name
             WHERE btrim(name) IN ('archiver', 'compactor')) AS p
     CROSS JOIN (SELECT CASE WHEN current_setting('coldfront.config_file') = ''
                                 THEN 'needs a schedule: coldfront.config_file is empty'
                             WHEN pg_stat_file(current_setting('coldfront.config_file'), true) IS NULL
                                 THEN format('needs a schedule: file %s (coldfront.config_file) does not exist',
                                             current_setting('coldfront.config_file')) END AS lacks) AS c
     WHERE p.name IS NOT NULL AND c.lacks IS NOT NULL;
$$;

-- Checks the roles of the archiver and the compactor. They are recognized by their privilege to read the credentials,
-- which no other role needs, or by their current sessions. Only an administrator can declare such a session.
CREATE OR REPLACE FUNCTION coldfront._check_roles() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH program AS (SELECT r.oid, r.rolname FROM pg_roles AS r
                      WHERE NOT r.rolsuper
                        AND r.oid IN (
                                SELECT a.grantee FROM pg_class AS c, aclexplode(c.relacl) AS a
                                 WHERE c.oid = 'coldfront.storage_secret'::regclass AND a.privilege_type = 'SELECT'
                                UNION
                                SELECT usesysid FROM pg_stat_activity
                                 WHERE pid IN (SELECT coldfront._program_sessions(
                                                          unnest('{coldfront-archiver, coldfront-compactor}'::text[])))
                                   AND pg_has_role(usesysid, 'coldfront_admin', 'MEMBER'))),
         lacking AS (SELECT p.rolname, 'membership in ' || g.name AS what
                       FROM program AS p, (VALUES ('coldfront_admin'), ('pg_read_all_settings')) AS g (name)
                      WHERE NOT pg_has_role(p.oid, g.name, 'USAGE')
                     UNION ALL
                     SELECT rolname, 'SELECT on coldfront.storage_secret'
                       FROM program
                      WHERE NOT has_table_privilege(oid, 'coldfront.storage_secret', 'SELECT')
                     UNION ALL
                     SELECT p.rolname, format('membership in %I, which owns %s', o.owner, min(o.relation::text))
                       FROM program AS p, coldfront._managed_relations() AS o
                      WHERE NOT o.is_superuser
                        AND NOT (pg_has_role(p.oid, o.owner, 'USAGE') AND pg_has_role(p.oid, o.owner, 'SET'))
                      GROUP BY p.rolname, o.owner)
    SELECT 'error',
           format('role %I of the archiver and the compactor lacks %s', rolname, string_agg(DISTINCT what, '; ')),
           format('SELECT coldfront.grant_maintenance(%L);', rolname)
      FROM lacking
     GROUP BY rolname
    UNION ALL
    -- An owner could bring this about in order to get the privileges, so only the schema's owner can judge a grant.
    SELECT 'error',
           format('the archiver''s role %I needs the owner of %s to have USAGE and CREATE on schema %I, but %I lacks '
                  'them. Unless the owner of that schema wants to allow this, move the table', min(p.rolname),
                  o.relation, o.schema_name, o.owner),
           format('ALTER TABLE %s SET SCHEMA <schema of the application>;', o.relation)
      FROM coldfront._managed_relations() AS o, program AS p
     WHERE NOT coldfront._may_create(o.owner, o.schema_name)
     GROUP BY o.relation, o.schema_name, o.owner
    UNION ALL
    SELECT 'error',
           format('%s %s to superuser %I, but the archiver''s role %I is not a superuser', min(o.relation::text),
                  CASE count(DISTINCT o.relation) WHEN 1 THEN 'belongs'
                                                  ELSE format('and %s others belong',
                                                              count(DISTINCT o.relation) - 1) END,
                  o.owner, min(p.rolname)),
           string_agg(DISTINCT format('ALTER TABLE %s OWNER TO <role of the application>;', o.relation), E'\n')
      FROM coldfront._managed_relations() AS o, program AS p
     WHERE o.is_superuser
     GROUP BY o.owner;
$$;

CREATE OR REPLACE FUNCTION coldfront._check_publications() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'warning',
           format(
               'publication %I sends only the hot rows of %I.%I, and subscribers need a table named %I to receive them',
               p.pubname, v.schema_name, v.table_name, v.hot_table),
           format('ALTER PUBLICATION %I DROP TABLE %I.%I;', p.pubname, v.schema_name, v.hot_table)
      FROM coldfront.tiered_views AS v
      JOIN pg_publication_rel AS r
        ON r.prrelid = to_regclass(quote_ident(v.schema_name) || '.' || quote_ident(v.hot_table))
      JOIN pg_publication AS p ON p.oid = r.prpubid
    UNION ALL
    SELECT 'error', * FROM coldfront._split_publications(NULL, NULL);
$$;

CREATE OR REPLACE FUNCTION coldfront._check_replication() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    -- The compactor can keep the files that a standby query reads only if the primary knows about that query.
    SELECT 'warning',
           'hot_standby_feedback is off on this standby, '
           'so the compactor may remove files that its queries are reading',
           E'ALTER SYSTEM SET hot_standby_feedback = on;\nSELECT pg_reload_conf();'
     WHERE pg_is_in_recovery() AND current_setting('hot_standby_feedback') = 'off'
       AND EXISTS (SELECT FROM coldfront.tiered_views)
    UNION ALL
    SELECT 'warning', format('inactive replication slot %I retains %s of WAL', s.slot_name, pg_size_pretty(b.behind)),
           format('SELECT pg_catalog.pg_drop_replication_slot(%L);', s.slot_name)
      FROM pg_replication_slots AS s
     CROSS JOIN LATERAL (SELECT pg_wal_lsn_diff(CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn()
                                                     ELSE pg_current_wal_lsn() END,
                                                s.restart_lsn) AS behind) AS b
     WHERE NOT s.active AND NOT s.temporary AND s.slot_name !~ '^coldfront_\d+_\d+$'
       AND b.behind > pg_size_bytes(current_setting('max_wal_size'));
$$;

-- Checks the free space for PostgreSQL's data, the engine's journal and spill files, and a local warehouse.
CREATE OR REPLACE FUNCTION coldfront._check_space() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH place AS (SELECT d.path, coldfront._disk_space(d.path) AS bytes
                     FROM (SELECT current_setting('data_directory')
                           UNION
                           -- Only an engine that PostgreSQL starts keeps its files in this directory.
                           SELECT regexp_replace(current_setting('coldfront.engine_socket'), '/[^/]*$', '')
                            WHERE current_setting('coldfront.engine_autostart')::boolean
                              AND current_setting('coldfront.supervise') ~ '(^|[, ])engine([, ]|$)') AS d (path)
                    WHERE (pg_stat_file(d.path, true)).size IS NOT NULL)
    SELECT 'error', format('the disk of %s has only %s free', min(path), pg_size_pretty(bytes[1])),
           format('du -xsh %s/* | sort -h', coldfront._shell_quote(min(path)))
      FROM place
     WHERE bytes[1] < least(1024 ^ 3, bytes[2] / 10)
     GROUP BY bytes
    UNION ALL
    SELECT 'error',
           format('the disk of the warehouse %s is full or nearly full: %s are free', w.path, pg_size_pretty(bytes[1])),
           E'coldfront-compactor run --all --task expire\ncoldfront-compactor run --all --task orphans'
      FROM coldfront._warehouse_space() AS w (path, bytes)
     WHERE bytes[1] < least(1024 ^ 3, bytes[2] / 10)
    UNION ALL
    SELECT 'warning',
           format('coldfront.engine_spill_limit_mb allows the engine %s on a disk of %s, so large queries may fill it',
                  pg_size_pretty(l.bytes), pg_size_pretty(p.bytes[2])),
           format(E'ALTER SYSTEM SET coldfront.engine_spill_limit_mb = %L;\nSELECT pg_reload_conf();',
                  (p.bytes[2] / 4 >> 20) || 'MB')
      FROM place AS p, (SELECT pg_size_bytes(current_setting('coldfront.engine_spill_limit_mb')) AS bytes) AS l
     WHERE p.path <> current_setting('data_directory') AND l.bytes > p.bytes[2];
$$;

-- The clock determines which partitions are due, and the age of snapshots and orphan files.
CREATE OR REPLACE FUNCTION coldfront._check_clock() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'error', format('the system clock has moved backward from %s to %s', max(t.at), now()),
           'timedatectl set-ntp true'
      FROM (SELECT max(finished_at) FROM coldfront.maintenance_run
            UNION ALL
            SELECT max(updated_at) FROM coldfront.archive_watermark
            UNION ALL
            SELECT max(created_at) FROM coldfront.tiered_views
            UNION ALL
            SELECT pg_postmaster_start_time()) AS t (at)
    HAVING max(t.at) > now() + interval '1 minute';
$$;
