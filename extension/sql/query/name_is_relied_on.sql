-- Returns a row if the creation or the rename ($3) of an object ($1, $2) could change the meaning of a name in a
-- definition that does not belong to the role $4.
WITH RECURSIVE named (schema, name) AS (
    SELECT pronamespace, proname FROM pg_proc WHERE (tableoid, oid) = ($1, $2)
    UNION ALL SELECT typnamespace, typname FROM pg_type WHERE (tableoid, oid) = ($1, $2)
    UNION ALL SELECT oprnamespace, oprname FROM pg_operator WHERE (tableoid, oid) = ($1, $2)),
affected (class, object) AS (
    SELECT $1, $2 WHERE $3
    UNION SELECT f.tableoid, f.oid FROM pg_proc AS f JOIN named ON (proname, pronamespace) = (name, schema)
           WHERE (f.tableoid, f.oid) <> ($1, $2)
    UNION SELECT o.tableoid, o.oid FROM pg_operator AS o JOIN named ON (oprname, oprnamespace) = (name, schema)
           WHERE (o.tableoid, o.oid) <> ($1, $2)
    UNION SELECT 'pg_type'::regclass, type FROM pg_cast, unnest(ARRAY[castsource, casttarget]) AS type
           WHERE (tableoid, oid) = ($1, $2)
    UNION SELECT classid, objid FROM affected JOIN pg_depend ON (refclassid, refobjid) = (class, object))
SELECT '' FROM affected
  LEFT JOIN pg_proc AS f ON (f.tableoid, f.oid) = (class, object) AND f.prosqlbody IS NOT NULL
  LEFT JOIN pg_class AS c
    ON c.oid = CASE class
                   WHEN 'pg_class'::regclass THEN object
                   WHEN 'pg_attrdef'::regclass THEN (SELECT adrelid FROM pg_attrdef WHERE oid = object)
                   WHEN 'pg_constraint'::regclass THEN (SELECT conrelid FROM pg_constraint WHERE oid = object)
                   WHEN 'pg_policy'::regclass THEN (SELECT polrelid FROM pg_policy WHERE oid = object)
                   WHEN 'pg_rewrite'::regclass THEN (SELECT ev_class FROM pg_rewrite WHERE oid = object)
                   WHEN 'pg_statistic_ext'::regclass THEN (SELECT stxrelid FROM pg_statistic_ext WHERE oid = object)
                   WHEN 'pg_trigger'::regclass THEN (SELECT tgrelid FROM pg_trigger WHERE oid = object) END
 WHERE NOT pg_has_role($4, coalesce(c.relowner, f.proowner), 'USAGE')
