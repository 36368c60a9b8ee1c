-- The steps of legacy/conversion.sql that only some Iceberg tables need.

-- An update of the extension would make a new table one of its members, which dumps leave out. NULL means any
-- extension.
CREATE OR REPLACE FUNCTION coldfront._leave_extension(p_table regclass, p_extension name DEFAULT 'coldfront')
    RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    DELETE FROM pg_depend USING pg_extension AS e
     WHERE (classid, deptype, refobjid) = ('pg_class'::regclass, 'e', e.oid)
       AND extname = coalesce(p_extension, extname)
       AND (objid = p_table
            OR objid IN (
                SELECT objid FROM pg_depend WHERE (classid, refobjid, deptype) = ('pg_class'::regclass, p_table, 'i')));
    DELETE FROM pg_depend USING pg_type AS t, pg_extension AS e
     WHERE (classid, deptype, refobjid) = ('pg_type'::regclass, 'e', e.oid) AND extname = coalesce(p_extension, extname)
       AND objid IN (t.oid, t.typarray) AND t.typrelid = p_table;
    DELETE FROM pg_init_privs WHERE (classoid, objoid) = ('pg_class'::regclass, p_table);
$$;

-- Gives a new real table its delta. Up to release 0.2.0, a view on the write path "wal" had a delta with whole rows,
-- which move to the table, and a view on the path "lake" had none.
CREATE OR REPLACE FUNCTION coldfront._replace_delta(p_entry coldfront.tiered_views, p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_former regclass := coldfront._delta(p_entry.foreign_table);
BEGIN
    PERFORM coldfront._unguarded(p_table,
                                 format('ALTER TABLE %s RENAME TO %I', v_former, 'coldfront_' || v_former::oid))
      WHERE v_former IS NOT NULL;
    PERFORM coldfront._create_stubs(p_table);
    IF v_former IS NULL THEN
        PERFORM coldfront._mark_write_path(p_entry.foreign_table, 'lake');
    ELSE
        PERFORM coldfront._adopt_delta(p_table, v_former);
        PERFORM setval(pg_get_serial_sequence(coldfront._delta(p_entry.foreign_table)::text, 'rowid'), last)
           FROM pg_sequence_last_value(pg_get_serial_sequence(v_former::text, 'rowid')) AS last WHERE last IS NOT NULL;
        PERFORM coldfront._unguarded(p_table, format('DROP TABLE %s', v_former));
        -- An older snapshot would not see the undrained rows.
        PERFORM coldfront._note_cutover(p_entry.iceberg_table, pg_current_xact_id()::xid::text::bigint);
    END IF;
    PERFORM coldfront._leave_extension(coldfront._delta(p_entry.foreign_table));
END
$$;

-- Gives a view of release 0.2.0 a base table. The foreign table becomes that table, with its OID and its definition,
-- and a new one takes its name.
CREATE OR REPLACE FUNCTION coldfront._add_base_table(p_view regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning
    SET default_tablespace = '' AS $$
DECLARE
    v_entry coldfront.tiered_views := coldfront._entry_of(p_view);
    v_name  text := coldfront._cold_name(v_entry.foreign_table);
    v_model text := format('coldfront_base.coldfront_%s', p_view::oid);
    v_table regclass := v_name;
    v_cold  regclass;
BEGIN
    PERFORM coldfront._ddl(p_view, format('ALTER FOREIGN TABLE %s SET SCHEMA coldfront_base', v_table));
    PERFORM coldfront._ddl(p_view,
        format('CREATE FOREIGN TABLE %s (%s) SERVER coldfront OPTIONS (%s)', v_name,
               coldfront._column_definitions(v_table, NULL), coldfront._foreign_options(v_table)));
    v_cold := v_name;
    PERFORM coldfront._copy_properties(v_table, v_cold), coldfront._copy_statistics_settings(v_table, v_cold);
    PERFORM coldfront._ddl(p_view, format('COMMENT ON FOREIGN TABLE %s IS NULL', v_table));
    UPDATE pg_statistic SET starelid = v_cold WHERE starelid = v_table;
    UPDATE pg_class AS c SET (relpages, reltuples) = (t.relpages, t.reltuples)
      FROM pg_class AS t
     WHERE (c.oid, t.oid) = (v_cold, v_table);

    PERFORM coldfront._ddl(p_view, format('CREATE TABLE %s () USING heap', v_model));
    DELETE FROM pg_foreign_table WHERE ftrelid = v_table;
    DELETE FROM pg_depend
     WHERE (classid, objid, refclassid) = ('pg_class'::regclass, v_table, 'pg_foreign_server'::regclass);
    UPDATE pg_attribute SET attfdwoptions = NULL WHERE attrelid = v_table AND attfdwoptions IS NOT NULL;
    PERFORM coldfront._take_storage(v_table, v_model::regclass);
    -- A publication of all tables needs a replica identity.
    PERFORM coldfront._ddl(p_view,
        format('ALTER TABLE %s REPLICA IDENTITY FULL, SET ACCESS METHOD iceberg; DROP VIEW %s', v_table, v_model));
    PERFORM coldfront._set_has_cold_rows(v_table);
    IF NOT EXISTS (SELECT FROM coldfront._columns(p_view)) THEN
        PERFORM coldfront._ddl(p_view, format('ALTER TABLE %s DROP %I', v_table, coldfront._filler_column()));
    END IF;
    PERFORM coldfront._replace_delta(v_entry, v_table), coldfront._leave_extension(v_cold);
END
$$;

-- Says why a view cannot become a table with the columns of p_source, from which it selects, or returns NULL.
CREATE OR REPLACE FUNCTION coldfront._reason_for_view(p_view regclass, p_source regclass) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(
        'it has ' || coldfront._feature_of_view(p_view),
        (SELECT 'its columns differ from those in the lake'
          WHERE ARRAY(SELECT name FROM coldfront._columns(p_view) ORDER BY "position")
                <> ARRAY(SELECT attname FROM pg_attribute
                          WHERE attrelid = p_source AND attnum > 0 AND NOT attisdropped ORDER BY attnum)),
        -- PostgreSQL does not rewrite a table whose rows are stored in another one.
        (WITH RECURSIVE users (class, oid) AS (
             SELECT 'pg_type'::regclass::oid, reltype FROM pg_class WHERE oid = p_view
             UNION
             -- A composite type does not depend on its relation.
             SELECT coalesce(t.tableoid, classid), coalesce(t.oid, objid)
               FROM users JOIN pg_depend ON (refclassid, refobjid) = (class, users.oid)
               LEFT JOIN pg_class AS c ON (c.tableoid, c.oid, c.relkind) = (classid, objid, 'c')
               LEFT JOIN pg_type AS t ON t.oid = c.reltype
              WHERE classid = 'pg_type'::regclass OR (class, classid) = ('pg_type'::regclass, 'pg_class'::regclass))
         SELECT min(c.oid::regclass::text) || ' uses its row type'
           FROM users JOIN pg_class AS c ON (c.tableoid, c.oid) = (class, users.oid)
          WHERE relkind IN ('r', 'p', 'm', 'i', 'I')),
        -- A base table would be dropped, and only its defaults, triggers and plain constraints are moved.
        (SELECT format('its table has row security') FROM pg_class
          WHERE oid = p_source AND relkind = 'r' AND relrowsecurity),
        (SELECT min(pg_describe_object(classid, objid, 0)) || ' depends on its table'
           FROM pg_depend, pg_class AS c
          WHERE (c.oid, c.relkind) = (p_source, 'r') AND deptype <> 'i'
            AND (refclassid, refobjid) IN (('pg_class'::regclass, c.oid), ('pg_type'::regclass, c.reltype))
            AND (classid, objid) NOT IN (
                    SELECT c.tableoid, c.oid
                    UNION ALL SELECT tableoid, oid FROM pg_rewrite WHERE ev_class = p_view
                    UNION ALL SELECT tableoid, oid FROM pg_attrdef WHERE adrelid = p_source
                    UNION ALL SELECT tableoid, oid FROM pg_trigger WHERE tgrelid = p_source
                    UNION ALL SELECT tableoid, oid FROM pg_constraint
                               WHERE conrelid = p_source AND contype IN ('c', 'n', 't'))));
$$;

-- The users of a view with security_invoker need their privileges on its table, so only a schema that they cannot use
-- keeps them from bypassing the view's rules and triggers. This moves the registered table to such a schema.
CREATE OR REPLACE FUNCTION coldfront._move_to_private_schema(p_table regclass, p_name name) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry  coldfront.tiered_views := coldfront._entry_of(p_table);
    v_owner  regrole := (SELECT relowner FROM pg_class WHERE oid = p_table);
    v_former pg_namespace := (SELECT n FROM pg_namespace AS n WHERE nspname = v_entry.schema_name);
    v_name   name := p_name;
    v_number integer := 0;
    v_schema regnamespace;
BEGIN
    WHILE starts_with(v_name, 'pg_') OR EXISTS (SELECT FROM pg_namespace WHERE nspname = v_name) LOOP
        v_number := v_number + 1;
        v_name := concat('private', v_number, '_', p_name);
    END LOOP;
    PERFORM coldfront._ddl(p_table, format('CREATE SCHEMA %I AUTHORIZATION %s', v_name, v_former.nspowner::regrole));
    v_schema := quote_ident(v_name);
    -- Default privileges may have opened it.
    PERFORM coldfront._ddl(p_table, format('REVOKE ALL ON SCHEMA %s FROM %s', v_schema, coldfront._grantee(grantee)))
       FROM pg_namespace, aclexplode(nspacl) WHERE oid = v_schema AND grantee <> nspowner;
    PERFORM coldfront._ddl(p_table, format('GRANT USAGE%s ON SCHEMA %s TO %s',
        CASE WHEN has_schema_privilege(v_owner, v_former.oid, 'CREATE') THEN ', CREATE' END, v_schema, v_owner));
    -- An update of the extension would make it one of its members.
    DELETE FROM pg_depend WHERE (classid, objid, deptype) = ('pg_namespace'::regclass, v_schema, 'e');
    DELETE FROM pg_init_privs WHERE (classoid, objoid) = ('pg_namespace'::regclass, v_schema);
    DELETE FROM pg_shdepend USING pg_database AS d
     WHERE (d.datname, dbid, deptype) = (current_database(), d.oid, 'i')
       AND (classid, objid) = ('pg_namespace'::regclass, v_schema);
    PERFORM coldfront._ddl(p_table, format('ALTER TABLE %s SET SCHEMA %s', p_table, v_schema));
    UPDATE coldfront.tiered_views SET schema_name = v_name WHERE iceberg_table = v_entry.iceberg_table;
    PERFORM coldfront._name_cold_tables(v_name);
END
$$;

-- Registers the base table of a view in its place, under a new name. The view stays as it is.
CREATE OR REPLACE FUNCTION coldfront._register_base_table(p_view regclass, p_reason text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry  coldfront.tiered_views := coldfront._entry_of(p_view);
    v_table  regclass := coldfront._base_table(v_entry.foreign_table);
    v_name   name := coldfront._unused_name(v_entry.schema_name, (v_entry.table_name || '_table')::name);
    v_is_invoker boolean := EXISTS (SELECT FROM pg_class, pg_options_to_table(reloptions)
                                     WHERE oid = p_view AND option_name = 'security_invoker' AND option_value::boolean);
    v_rollup regclass;
    v_grants text[];
    v        record;
BEGIN
    -- Up to release 0.3.0, a REVOKE on the view did not reach the table.
    PERFORM coldfront._confine_grants(v_table, p_view);
    -- These roles could not reach the table in its former schema, and must not bypass the view now.
    PERFORM coldfront._ddl(v_table, format('REVOKE ALL ON %s FROM %s CASCADE', v_table, coldfront._grantee(grantee)))
       FROM (SELECT DISTINCT grantee FROM coldfront._privileges_of(v_table)) AS g
      WHERE NOT (v_is_invoker OR has_schema_privilege(grantee, 'coldfront_base', 'USAGE'));
    PERFORM coldfront._ddl(v_table, format('ALTER TABLE %s RENAME TO %I', v_table, v_name));
    PERFORM coldfront._ddl(v_table, format('ALTER TABLE %s SET SCHEMA %I', v_table, v_entry.schema_name));
    UPDATE coldfront.tiered_views SET table_name = v_name WHERE iceberg_table = v_entry.iceberg_table;
    UPDATE coldfront.time_travel_grant SET relation = v_table WHERE relation = p_view;
    PERFORM coldfront._name_cold_tables(v_entry.schema_name), coldfront._mirror_row_security(v_table);
    FOR v IN SELECT s.*, a.attnum, i.sequence IS NOT NULL AS is_identity
               FROM coldfront._sequences_of(p_view) AS s
               JOIN pg_attribute AS a ON (a.attrelid, a.attname) = (v_table, s."column")
               LEFT JOIN coldfront._identities(p_view, v_table) AS i USING (sequence) LOOP
        UPDATE pg_depend SET (refobjid, refobjsubid) = (v_table, v.attnum)
         WHERE (classid, objid, refobjid) = ('pg_class'::regclass, v.sequence, p_view);
        CONTINUE WHEN NOT v.is_identity;
        -- With its own default, the view's writers need a privilege on the sequence. Only a trigger or a rule for
        -- INSERT needs that default.
        IF EXISTS (SELECT FROM pg_trigger WHERE tgrelid = p_view AND tgtype & 4 <> 0)
           OR EXISTS (SELECT FROM pg_rewrite WHERE (ev_class, ev_type) = (p_view, '3')) THEN
            v_grants := v_grants || ARRAY(
                SELECT DISTINCT format('GRANT USAGE ON SEQUENCE %s TO %s', v.sequence, coldfront._grantee(grantee))
                  FROM coldfront._privileges_of(p_view) WHERE privilege = 'INSERT');
        ELSE
            PERFORM coldfront._ddl(v_table, format('ALTER VIEW %s ALTER %I DROP DEFAULT', p_view, v."column"));
        END IF;
    END LOOP;
    PERFORM coldfront._restore_identities(v_table);
    PERFORM coldfront._ddl(v_table, array_to_string(v_grants, '; '));
    PERFORM coldfront._move_to_private_schema(v_table, (v_entry.table_name || '_private')::name) WHERE v_is_invoker;
    RAISE WARNING 'coldfront: % stays a view, because %. Its rows are in the table %', p_view, p_reason, v_table
        USING HINT = 'Name that table in DDL, in calls of ColdFront, and in the functions of the view''s triggers.';
    -- A rollup cannot track the changes of an ordinary view. Without its registration, it computes all buckets.
    FOR v_rollup IN WITH RECURSIVE above (rollup) AS (
                        SELECT rollup FROM coldfront.rollup_view WHERE source = p_view
                        UNION SELECT r.rollup FROM coldfront.rollup_view AS r JOIN above ON r.source = above.rollup)
                    TABLE above LOOP
        PERFORM coldfront._unregister_rollup(v_rollup), coldfront._forget_plans(v_rollup);
        RAISE WARNING 'coldfront: the rollup % is now an ordinary view', v_rollup
            USING HINT = format('Create it again on %s.', v_table);
    END LOOP;
END
$$;
