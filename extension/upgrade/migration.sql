-- An update script consists of this file, changed_routines.sql, the installation script and obsolete_routines.sql.
-- ops/dev/install.sh writes one for each line of releases.txt, and sets coldfront_update.release at its start.
--
-- This file has only the steps that must precede the installation script. They see the objects of that release, and
-- not those of any later one. A conversion that needs the current functions belongs in sql/legacy/.

CREATE FUNCTION coldfront._updates_from_before(p_version text) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT string_to_array(current_setting('coldfront_update.release'), '.')::integer[]
           < string_to_array(p_version, '.')::integer[]
$$;

-- Event triggers must not fire while their functions are being replaced. The installation script creates them again.
DO $$
DECLARE
    v_name name;
BEGIN
    FOR v_name IN SELECT t.evtname FROM pg_catalog.pg_event_trigger AS t
                    JOIN pg_catalog.pg_depend AS d ON (d.classid, d.objid, d.deptype) = (t.tableoid, t.oid, 'e')
                    JOIN pg_catalog.pg_extension AS e ON e.oid = d.refobjid AND e.extname = 'coldfront' LOOP
        EXECUTE pg_catalog.format('DROP EVENT TRIGGER %I', v_name);
    END LOOP;
END
$$;

DO $$
DECLARE
    v_grants  text;
    v_capture pg_catalog.regclass;
BEGIN
    IF NOT coldfront._updates_from_before('0.2.0') THEN
        RETURN;
    END IF;
    -- A view replaces the table of credentials, which a publication of all tables sends away, and keeps its privileges.
    SELECT pg_catalog.string_agg(
               pg_catalog.format('GRANT %s ON coldfront.storage_secret TO %s %s', a.privilege_type,
                                 coldfront._grantee(a.grantee), CASE WHEN a.is_grantable THEN 'WITH GRANT OPTION' END),
               '; ')
      INTO v_grants
      FROM pg_catalog.pg_class AS c, pg_catalog.aclexplode(c.relacl) AS a
     WHERE c.oid = 'coldfront.storage_secret'::pg_catalog.regclass AND a.grantee <> c.relowner
       AND a.privilege_type IN ('SELECT', 'INSERT', 'UPDATE', 'DELETE');
    CREATE USER MAPPING FOR PUBLIC SERVER coldfront;
    UPDATE pg_catalog.pg_user_mapping
       SET umoptions = (SELECT pg_catalog.array_agg(purpose || '=' || payload::text) FROM coldfront.storage_secret)
     WHERE umuser = 0 AND umserver = (SELECT oid FROM pg_catalog.pg_foreign_server WHERE srvname = 'coldfront');
    DROP TABLE coldfront.storage_secret;
    CREATE VIEW coldfront.storage_secret AS SELECT NULL::text AS purpose, NULL::pg_catalog.jsonb AS payload;
    EXECUTE coalesce(v_grants, '');

    -- A publication of all tables has the captures of archive attempts, whose rows are deleted.
    FOR v_capture IN SELECT oid FROM pg_catalog.pg_class
                      WHERE relnamespace = 'coldfront_archive'::pg_catalog.regnamespace AND relkind = 'r'
                        AND relname ~ '^capture_\d+$' LOOP
        EXECUTE pg_catalog.format('ALTER TABLE %s REPLICA IDENTITY FULL', v_capture);
    END LOOP;

    -- The installation script fills it in.
    ALTER TABLE coldfront.tiered_views ADD COLUMN table_uuid text;
END
$$;

DO $$
BEGIN
    IF NOT coldfront._updates_from_before('0.5.0') THEN
        RETURN;
    END IF;
    -- The files of the default warehouse have not gone through the WAL.
    CREATE TABLE IF NOT EXISTS coldfront.unlogged_directory (directory text PRIMARY KEY);
    IF NOT coldfront._updates_from_before('0.2.0') THEN
        INSERT INTO coldfront.unlogged_directory
        SELECT '' FROM coldfront_catalog.iceberg_tables WHERE metadata_location LIKE '%/coldfront/warehouse/%' LIMIT 1
            ON CONFLICT DO NOTHING;
    END IF;
    -- 0.4.0 trusted the generated columns of rows that it had not computed.
    IF NOT coldfront._updates_from_before('0.4.0') THEN
        UPDATE coldfront.tiered_views AS v SET trusts_generated_columns = false
         WHERE trusts_generated_columns IS NULL
           AND EXISTS (SELECT FROM pg_catalog.pg_attribute JOIN pg_catalog.pg_class AS c ON c.oid = attrelid
                         JOIN pg_catalog.pg_namespace AS n ON n.oid = c.relnamespace
                        WHERE attgenerated <> '' AND (n.nspname, c.relname) IN ((v.schema_name, v.table_name),
                                                                                ('coldfront_base', v.foreign_table)));
    END IF;
END
$$;

DO $$
DECLARE
    v_schema text;
BEGIN
    IF NOT coldfront._updates_from_before('0.6.0') THEN
        RETURN;
    END IF;
    -- The commits of other databases were recognized by their times. The compactor looks for them anew.
    IF pg_catalog.to_regclass('coldfront.newer_metadata') IS NOT NULL THEN
        DELETE FROM coldfront.newer_metadata;
    END IF;

    -- advise() gains a result column. If a user's object depends on it, it becomes a wrapper in that object's schema.
    SELECT (pg_catalog.pg_identify_object_as_address(classid, objid, 0)).object_names[1] INTO v_schema
      FROM pg_catalog.pg_depend
     WHERE refclassid = 'pg_catalog.pg_proc'::pg_catalog.regclass
       AND refobjid = pg_catalog.to_regproc('coldfront.advise') ORDER BY objid LIMIT 1;
    IF v_schema IS NOT NULL THEN
        CREATE OR REPLACE FUNCTION coldfront.advise(hot_period interval DEFAULT '90 days',
                                                    min_size text DEFAULT '100 MB')
            RETURNS TABLE (relation regclass, total_bytes bigint, saved_bytes bigint, time_column name, obstacles text,
                           command text)
            LANGUAGE sql SET search_path = pg_catalog, pg_temp AS
            'SELECT relation, total_bytes, saved_bytes, time_column, obstacles, command FROM coldfront.advise($1, $2)';
        ALTER EXTENSION coldfront DROP FUNCTION coldfront.advise;
        ALTER FUNCTION coldfront.advise RENAME TO coldfront_advise_0_5;
        EXECUTE pg_catalog.format('ALTER FUNCTION coldfront.coldfront_advise_0_5 SET SCHEMA %I', v_schema);
    END IF;
END
$$;

DO $$
DECLARE
    v_comment text := (SELECT pg_catalog.obj_description(oid, 'pg_extension') FROM pg_catalog.pg_extension
                        WHERE extname = 'coldfront');
    v_gone    text := '^coldfront[.](real_tables|delta_statement_rows)=';
    v         record;
BEGIN
    IF NOT coldfront._updates_from_before('0.7.0') THEN
        RETURN;
    END IF;
    -- An earlier update may have left time travel open to every role that can read a table.
    IF pg_catalog.to_regclass('coldfront.time_travel_grant') IS NOT NULL THEN
        DELETE FROM coldfront.time_travel_grant WHERE relation::pg_catalog.oid = 0;
    END IF;

    -- Other writers were noted for the sake of generated columns, but not for that of constraints, or of char(n), which
    -- they may have stored with its padding.
    IF NOT coldfront._updates_from_before('0.4.0') THEN
        UPDATE coldfront.tiered_views AS t SET trusts_generated_columns = false
         WHERE trusts_generated_columns IS NULL
           AND EXISTS (SELECT FROM pg_catalog.pg_attribute JOIN pg_catalog.pg_class AS c ON c.oid = attrelid
                         JOIN pg_catalog.pg_namespace AS n ON n.oid = c.relnamespace
                        WHERE (n.nspname, c.relname) = ('coldfront_cold', t.foreign_table)
                          AND atttypid = 'pg_catalog.bpchar'::pg_catalog.regtype);
        UPDATE coldfront.tiered_views AS t SET trusts_generated_columns = false
         WHERE trusts_generated_columns IS NULL
           AND (SELECT pg_catalog.bool_or(attnotnull OR relchecks > 0) AND NOT pg_catalog.bool_or(attgenerated = 's')
                  FROM pg_catalog.pg_attribute JOIN pg_catalog.pg_class AS c ON c.oid = attrelid
                  JOIN pg_catalog.pg_namespace AS n ON n.oid = c.relnamespace
                 WHERE attnum > 0 AND (n.nspname, c.relname) IN ((t.schema_name, t.table_name),
                                                                 ('coldfront_base', t.foreign_table)));
    END IF;

    ALTER TABLE IF EXISTS coldfront.newer_metadata
        DROP COLUMN IF EXISTS written_at, DROP COLUMN IF EXISTS dismissed_at;

    -- The prefix is reserved, so a stored value of a setting that is gone would fail pg_upgrade, a restore, and each
    -- call of its function. For the same reason, RESET cannot remove it.
    UPDATE pg_catalog.pg_db_role_setting
       SET setconfig = ARRAY(SELECT s FROM pg_catalog.unnest(setconfig) AS s WHERE s !~* v_gone)
     WHERE EXISTS (SELECT FROM pg_catalog.unnest(setconfig) AS s WHERE s ~* v_gone);
    DELETE FROM pg_catalog.pg_db_role_setting WHERE setconfig = '{}';
    UPDATE pg_catalog.pg_proc
       SET proconfig = (SELECT pg_catalog.array_agg(s) FROM pg_catalog.unnest(proconfig) AS s WHERE s !~* v_gone)
     WHERE EXISTS (SELECT FROM pg_catalog.unnest(proconfig) AS s WHERE s ~* v_gone);

    -- Functions that return jsonb give up pg_duckdb's names. Views keep calling them; see sql/lake/duckdb_names.sql.
    FOR v IN SELECT p.oid::regprocedure AS function, p.proname, f.own_name
               FROM (VALUES ('duckdb.query(text)', 'jsonb_query'),
                            ('pg_catalog.iceberg_scan(text)', 'jsonb_scan')) AS f (name, own_name)
               JOIN pg_catalog.pg_proc AS p ON p.oid = pg_catalog.to_regprocedure(f.name)
               JOIN pg_catalog.pg_depend AS d ON (d.classid, d.objid, d.deptype) = (p.tableoid, p.oid, 'e')
               JOIN pg_catalog.pg_extension AS e ON e.oid = d.refobjid AND e.extname = 'coldfront'
              WHERE p.prorettype = 'pg_catalog.jsonb'::regtype LOOP
        EXECUTE pg_catalog.format('ALTER FUNCTION %s SET SCHEMA duckdb; ALTER FUNCTION duckdb.%I(text) RENAME TO %I',
                                  v.function, v.proname, v.own_name);
    END LOOP;
    IF v_comment LIKE '% (typed rows)' THEN
        EXECUTE pg_catalog.format('COMMENT ON EXTENSION coldfront IS %L',
                                  pg_catalog.replace(v_comment, ' (typed rows)', ''));
    END IF;
END
$$;

DROP FUNCTION coldfront._updates_from_before;
