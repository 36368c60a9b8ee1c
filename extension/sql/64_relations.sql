-- Helpers for the statements that replace a relation or change its definition.

-- Returns the correct query for the view of a decoupled table.
CREATE OR REPLACE FUNCTION coldfront._view_query(p_schema text, p_table text) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT (SELECT format('SELECT %s FROM coldfront_cold.%I',
                          string_agg(quote_ident(c.name) || coalesce(' AS ' || quote_ident(nullif(v.name, c.name)), ''), ', ' ORDER BY c."position"), e.foreign_table)
              FROM coldfront._columns(format('coldfront_cold.%I', e.foreign_table)::regclass) AS c
              LEFT JOIN coldfront._columns(format('%I.%I', p_schema, p_table)::regclass) AS v USING ("position"))
      FROM coldfront.tiered_views AS e WHERE e.schema_name = p_schema AND e.table_name = p_table AND e.is_iceberg_only;
$$;

-- Returns a query that has the columns of a relation but does not depend on any table.
CREATE OR REPLACE FUNCTION coldfront._query_of_nothing(p_rel regclass) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT concat('SELECT ', string_agg(format('NULL::%s%s AS %I', type, coalesce(' COLLATE ' || "collation", ''), name), ', ' ORDER BY "position"))
      FROM coldfront._columns(p_rel);
$$;


-- Runs DDL on a registered relation, bypassing the hooks that would reject or propagate it.
CREATE OR REPLACE FUNCTION coldfront._unguarded(p_statement text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_unguarded_wrapper';


CREATE OR REPLACE FUNCTION coldfront._grantee(p_role oid) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN p_role = 0 THEN 'PUBLIC' ELSE quote_ident(pg_get_userbyid(p_role)) END;
$$;


-- Revokes all privileges on a relation from all roles, including those granted by default privileges.
CREATE OR REPLACE FUNCTION coldfront._revoke_all(p_rel regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_grantee oid;
BEGIN
    FOR v_grantee IN SELECT a.grantee FROM pg_class c, aclexplode(coalesce(c.relacl, acldefault('r', c.relowner))) AS a WHERE c.oid = p_rel
                     UNION
                     SELECT a.grantee FROM pg_attribute t, aclexplode(t.attacl) AS a WHERE t.attrelid = p_rel AND NOT t.attisdropped
    LOOP
        EXECUTE format('REVOKE ALL ON %s FROM %s CASCADE', p_rel, coldfront._grantee(v_grantee));
    END LOOP;
END
$$;


-- Gives one relation the owner, privileges and comments of another with the same columns.
CREATE OR REPLACE FUNCTION coldfront._copy_properties(p_from regclass, p_to regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_item record;
BEGIN
    EXECUTE format('ALTER TABLE %s OWNER TO %I', p_to, (SELECT pg_get_userbyid(relowner) FROM pg_class WHERE oid = p_from));
    PERFORM coldfront._revoke_all(p_to);
    FOR v_item IN SELECT a.*, NULL::name AS attname FROM pg_class c, aclexplode(coalesce(c.relacl, acldefault('r', c.relowner))) AS a WHERE c.oid = p_from
                  UNION ALL
                  SELECT a.*, t.attname FROM pg_attribute t, aclexplode(t.attacl) AS a WHERE t.attrelid = p_from AND NOT t.attisdropped
    LOOP
        EXECUTE format('GRANT %s%s ON %s TO %s%s', v_item.privilege_type, CASE WHEN v_item.attname IS NULL THEN '' ELSE format(' (%I)', v_item.attname) END, p_to,
            coldfront._grantee(v_item.grantee), CASE WHEN v_item.is_grantable THEN ' WITH GRANT OPTION' ELSE '' END);
    END LOOP;
    FOR v_item IN SELECT obj_description(p_from, 'pg_class') AS text, NULL::name AS attname
                  UNION ALL
                  SELECT col_description(p_from, attnum), attname FROM pg_attribute WHERE attrelid = p_from AND attnum > 0 AND NOT attisdropped
    LOOP
        CONTINUE WHEN v_item.text IS NULL;
        EXECUTE format('COMMENT ON %s %s%s IS %L',
            CASE WHEN v_item.attname IS NOT NULL THEN 'COLUMN' WHEN (SELECT relkind FROM pg_class WHERE oid = p_to) = 'v' THEN 'VIEW' ELSE 'TABLE' END,
            p_to, CASE WHEN v_item.attname IS NULL THEN '' ELSE format('.%I', v_item.attname) END, v_item.text);
    END LOOP;
END
$$;


-- Returns statements that re-create the views and SQL functions that read a relation, so that its name is resolved
-- again.
CREATE OR REPLACE FUNCTION coldfront._dependents(p_rel regclass) RETURNS TABLE (object text, statement text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT DISTINCT 'view ' || c.oid::regclass,
           format('CREATE OR REPLACE VIEW %s%s AS %s', c.oid::regclass,
                  coalesce((SELECT ' WITH (' || string_agg(o, ', ') || ')' FROM unnest(c.reloptions) AS o), ''), pg_get_viewdef(c.oid))
      FROM pg_depend d JOIN pg_rewrite r ON r.oid = d.objid JOIN pg_class c ON c.oid = r.ev_class
     WHERE d.classid = 'pg_rewrite'::regclass AND d.refclassid = 'pg_class'::regclass AND d.refobjid = p_rel AND c.oid <> p_rel
    UNION
    SELECT DISTINCT 'function ' || d.objid::regprocedure, pg_get_functiondef(d.objid)
      FROM pg_depend d
     WHERE d.classid = 'pg_proc'::regclass AND d.refclassid = 'pg_class'::regclass AND d.refobjid = p_rel;
$$;

