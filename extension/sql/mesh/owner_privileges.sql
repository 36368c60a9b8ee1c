-- A definition is applied with a superuser's privileges, and a name in it can mean another object here than on the
-- server of its author. Its owner must therefore have been able to write it here.

-- Describes the privileges that the owner of a relation would need to name the objects in its definition. The owner
-- chooses those names, so this advises no GRANT.
CREATE OR REPLACE FUNCTION coldfront._lacking_for_definition(p_ref text) RETURNS SETOF text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    WITH relations AS (
        SELECT c.oid, c.relowner::regrole AS owner, c.relnamespace
          FROM coldfront.tiered_views AS v
          JOIN pg_class AS c ON c.oid = coldfront._view_of(v)
         WHERE v.iceberg_table = p_ref),
    parts (class, object) AS (
        SELECT 'pg_class'::regclass::oid, oid FROM relations
        UNION ALL
        SELECT 'pg_class'::regclass, indexrelid FROM pg_index JOIN relations ON oid = indrelid
        UNION ALL
        SELECT o.tableoid, o.oid FROM pg_attrdef AS o JOIN relations AS r ON r.oid = adrelid
        UNION ALL
        SELECT o.tableoid, o.oid FROM pg_constraint AS o JOIN relations AS r ON r.oid = conrelid
        UNION ALL
        SELECT o.tableoid, o.oid FROM pg_policy AS o JOIN relations AS r ON r.oid = polrelid
        UNION ALL
        SELECT o.tableoid, o.oid FROM pg_trigger AS o JOIN relations AS r ON r.oid = tgrelid),
    named AS (
        SELECT DISTINCT d.classid, d.refclassid, d.refobjid, o.schema::regnamespace, o.identity, r.owner
          FROM parts JOIN pg_depend AS d ON (d.classid, d.objid, d.deptype) = (class, object, 'n'),
               pg_identify_object(d.refclassid, d.refobjid, 0) AS o, relations AS r
         WHERE d.refobjid NOT IN (SELECT oid FROM relations))
    SELECT format('%s may not use schema %s, which belongs to %s here', owner, schema,
                  (SELECT nspowner::regrole FROM pg_namespace WHERE oid = schema))
      FROM named
     WHERE NOT has_schema_privilege(owner::oid, schema::oid, 'USAGE')
       -- The mesh creates the sequences of a table, and their schema too.
       AND NOT EXISTS (SELECT FROM relations AS r, coldfront._sequences_of(r.oid) AS s WHERE s.sequence = refobjid)
    UNION
    -- PostgreSQL checks the privilege on any other function when it is called.
    SELECT format('%s may not execute function %s, which belongs to %s here', owner, identity,
                  (SELECT proowner::regrole FROM pg_proc WHERE oid = refobjid))
      FROM named
     WHERE CASE WHEN (classid, refclassid) = ('pg_trigger'::regclass, 'pg_proc'::regclass)
                THEN NOT has_function_privilege(owner::oid, refobjid, 'EXECUTE') END;
$$;
