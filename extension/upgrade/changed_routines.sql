-- Prepares the routines of the schema coldfront for the installation script, so that removing a routine, or changing
-- its arguments or its result, needs no step in the migration.
--
-- ops/dev/install.sh sets coldfront_update.headers to the part of each CREATE OR REPLACE in that script that precedes
-- LANGUAGE. PostgreSQL itself decides whether a header can replace an existing routine. If so, the routine keeps its
-- OID, its privileges and the objects that depend on it.
--
-- Every other routine gets a mark, and obsolete_routines.sql drops it after the script has replaced the triggers, views
-- and defaults that use it. The mark is a SET clause, so it vanishes from a routine that the script replaces in a DO
-- block. A routine whose name is still in use is also renamed, because it would conflict with its successor, or make
-- a call or a GRANT ambiguous. The others keep their names, by which stored triggers may call them until then.
--
-- A routine that a DO block defines has no header here. It must keep its arguments and its result, or get a new name.
DO $$
DECLARE
    -- This body suits every signature, and can only raise an error.
    c_create  constant text := $f$CREATE OR REPLACE %s LANGUAGE internal AS 'shell_in'$f$;
    c_schema  constant oid := 'coldfront'::regnamespace;
    v_kept    oid[] := '{}';
    v_names   name[] := '{}';
    v_new     text[] := '{}';
    v_header  text;
    v_name    name;
    v_routine oid;
    v         record;
BEGIN
    FOR v_header IN SELECT string_to_table(rtrim(current_setting('coldfront_update.headers'), ';'), ';') LOOP
        v_name := substring(v_header FROM 'coldfront\.(\w+)');
        CONTINUE WHEN NOT EXISTS (SELECT FROM pg_proc WHERE proname = v_name AND pronamespace = c_schema);
        v_names := v_names || v_name;
        v_routine := NULL;
        BEGIN
            EXECUTE format(c_create, v_header);
            SELECT oid INTO v_routine FROM pg_proc
             WHERE proname = v_name AND pronamespace = c_schema AND prosrc = 'shell_in';
            RAISE SQLSTATE 'CF001';
        -- The header conflicts with a routine, or names an object that the script has yet to create.
        EXCEPTION WHEN SQLSTATE 'CF001' OR syntax_error_or_access_rule_violation OR invalid_schema_name THEN
            NULL;
        END;
        IF EXISTS (SELECT FROM pg_proc WHERE oid = v_routine) THEN
            v_kept := v_kept || v_routine;
        ELSE
            v_new := v_new || v_header;
        END IF;
    END LOOP;

    FOR v IN SELECT p.oid::regprocedure AS routine, p.proname, p.proacl, p.proowner
               FROM pg_proc AS p
               JOIN pg_depend AS d ON (d.classid, d.objid, d.deptype) = (p.tableoid, p.oid, 'e')
               JOIN pg_extension AS e ON e.oid = d.refobjid AND e.extname = 'coldfront'
              WHERE p.pronamespace = c_schema AND p.prokind <> 'a' AND p.oid NOT IN (SELECT unnest(v_kept)) LOOP
        EXECUTE format('ALTER ROUTINE %s SET coldfront_update.is_obsolete = on', v.routine);
        CONTINUE WHEN v.proname <> ALL (v_names);
        EXECUTE format('ALTER ROUTINE %s RENAME TO %I', v.routine, left(v.proname, 40) || '_former_' || v.routine::oid);
        -- The successor of a public routine gets what users have granted. The script supplies its body and the other
        -- privileges. If its header names a new type, the migration has to create that type.
        CONTINUE WHEN starts_with(v.proname, '_');
        FOR v_header IN SELECT h FROM unnest(v_new) AS h WHERE substring(h FROM 'coldfront\.(\w+)') = v.proname LOOP
            EXECUTE format(c_create, v_header);
        END LOOP;
        EXECUTE (SELECT coalesce(string_agg(format('GRANT EXECUTE ON ROUTINE %s TO %s %s', p.oid::regprocedure,
                                                   a.grantee::regrole,
                                                   CASE WHEN a.is_grantable THEN 'WITH GRANT OPTION' END), '; '), '')
                   FROM pg_proc AS p, aclexplode(v.proacl) AS a
                  WHERE p.proname = v.proname AND p.pronamespace = c_schema AND p.prosrc = 'shell_in'
                    AND a.grantee NOT IN (0, v.proowner, 'coldfront_admin'::regrole));
    END LOOP;
    PERFORM set_config('coldfront_update.headers', '', true);
END
$$;
