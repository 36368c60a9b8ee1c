-- The part of coldfront.check() that finds the privileges that the maintenance of a table lacks, and those that an
-- earlier release granted too widely.

-- Returns the objects of a table whose expressions PostgreSQL can evaluate while rows move between the tiers.
CREATE OR REPLACE FUNCTION coldfront._evaluated_objects(p_table oid) RETURNS TABLE (class oid, object oid)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH RECURSIVE types (oid) AS (
        SELECT atttypid FROM pg_attribute WHERE attrelid = p_table AND atttypid >= 16384
        UNION
        SELECT inner_type
          FROM types JOIN pg_type AS t USING (oid),
               LATERAL (VALUES (t.typbasetype), (t.typelem)
                        UNION ALL SELECT rngsubtype FROM pg_range WHERE t.oid IN (rngtypid, rngmultitypid)
                        UNION ALL SELECT atttypid FROM pg_attribute WHERE attrelid = t.typrelid) AS i (inner_type))
    -- The table itself depends on the functions of its partition key.
    SELECT 'pg_class'::regclass::oid, p_table
    UNION ALL
    SELECT 'pg_class'::regclass, indexrelid FROM pg_index WHERE indrelid = p_table
    UNION ALL
    SELECT tableoid, oid FROM pg_constraint WHERE conrelid = p_table AND contype = 'c'
    UNION ALL
    SELECT k.tableoid, k.oid FROM pg_constraint AS k JOIN types ON types.oid = k.contypid AND types.oid <> 0
    UNION ALL
    SELECT tableoid, oid FROM pg_statistic_ext WHERE stxrelid = p_table
    UNION ALL
    SELECT d.tableoid, d.oid
      FROM pg_attrdef AS d JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum)
     WHERE adrelid = p_table AND attgenerated <> '';
$$;

-- Returns the statement that drops an index, a check or a statistics object of a role's own table, or NULL for any
-- other object. That of a partition may be inherited.
CREATE OR REPLACE FUNCTION coldfront._dropping_statement(p_class oid, p_object oid, p_role oid) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT statement
      FROM (SELECT indrelid, format('DROP INDEX %s;', indexrelid::regclass) FROM pg_index
             WHERE (p_class, p_object) = ('pg_class'::regclass, indexrelid) AND NOT indisexclusion
               AND NOT EXISTS (SELECT FROM pg_inherits WHERE inhrelid = indexrelid)
            UNION ALL
            SELECT conrelid, format('ALTER TABLE %s DROP CONSTRAINT %I;', conrelid::regclass, conname)
              FROM pg_constraint WHERE (tableoid, oid) = (p_class, p_object) AND coninhcount = 0
            UNION ALL
            SELECT stxrelid, format('DROP STATISTICS %s.%I;', stxnamespace::regnamespace, stxname)
              FROM pg_statistic_ext WHERE (tableoid, oid) = (p_class, p_object)) AS o (relation, statement)
      JOIN pg_class AS c ON c.oid = relation AND c.relowner = p_role;
$$;

-- Lists the functions that maintenance must call as a role that may not execute them. A rollup is computed as the
-- owner of its source, unless only that role is an administrator.
--
-- A definition can name any function without a privilege on it, so the remedy is never a GRANT.
CREATE OR REPLACE FUNCTION coldfront._missing_grants() RETURNS TABLE (problem text, remedy text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    WITH managed (relation) AS (
        SELECT coldfront._view_of(v) FROM coldfront.tiered_views AS v
         WHERE coldfront._is_shown(v.schema_name, v.table_name)
        UNION
        SELECT to_regclass(format('%I.%I', schema_name, table_name)) FROM coldfront.partition_config
         WHERE coldfront._is_shown(schema_name, table_name)),
    parts (relation, part) AS (
        SELECT relation, relation FROM managed
        UNION
        SELECT relation, unnest(coldfront._relation_tree(relation)) FROM managed),
    needs (relation, role, class, object) AS (
        SELECT relation, c.relowner, o.*
          FROM parts JOIN pg_class AS c ON c.oid = part, coldfront._evaluated_objects(part) AS o
        UNION ALL
        SELECT v.rollup, CASE WHEN pg_has_role(s.relowner, 'coldfront_admin', 'USAGE') THEN c.relowner
                              ELSE s.relowner END, r.tableoid, r.oid
          FROM coldfront.rollup_view AS v
          JOIN pg_class AS c ON c.oid = v.rollup
          JOIN pg_class AS s ON s.oid = v.source
          JOIN pg_rewrite AS r ON r.ev_class = v.rollup
          JOIN pg_namespace AS n ON n.oid = c.relnamespace
         WHERE coldfront._is_shown(n.nspname, c.relname))
    SELECT format('the maintenance of %s runs as role %s, which may not execute %s. Drop or change what calls it%s',
                  string_agg(DISTINCT relation::text, ', '), role::regrole, f.oid::regprocedure,
                  CASE WHEN f.pronamespace::regnamespace::text NOT IN ('coldfront', 'duckdb', 'pg_catalog')
                       THEN format(', unless its owner %s wants that role to use it', f.proowner::regrole) END),
           coalesce(string_agg(DISTINCT coldfront._dropping_statement(class, object, role), E'\n'),
                    'Have the owner change the definition that calls the function.')
      FROM needs
      JOIN pg_depend AS d ON (d.classid, d.objid) = (class, object)
      LEFT JOIN pg_operator AS o ON (o.tableoid, o.oid) = (d.refclassid, d.refobjid)
      JOIN pg_proc AS f ON f.oid = CASE d.refclassid WHEN 'pg_proc'::regclass THEN d.refobjid ELSE o.oprcode END
     WHERE NOT has_function_privilege(role, f.oid, 'EXECUTE')
     GROUP BY role, f.oid, f.pronamespace, f.proowner
     ORDER BY 1;
$$;

CREATE OR REPLACE FUNCTION coldfront._check_privileges() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'error', problem, remedy FROM coldfront._missing_grants();
$$;
