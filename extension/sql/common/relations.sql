-- Helpers for the statements that replace a relation or change its definition.

-- Returns a query that has the columns of a relation but does not depend on any table.
CREATE OR REPLACE FUNCTION coldfront._placeholder_query(p_rel regclass) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT concat('SELECT ',
                  string_agg(format('NULL::%s%s AS %I', type, coalesce(' COLLATE ' || "collation", ''), name), ', '
                             ORDER BY "position"))
      FROM coldfront._columns(p_rel);
$$;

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
    FOR v_grantee IN SELECT a.grantee FROM pg_class c, aclexplode(coalesce(c.relacl, acldefault('r', c.relowner))) AS a
                      WHERE c.oid = p_rel
                     UNION
                     SELECT a.grantee FROM pg_attribute t, aclexplode(t.attacl) AS a
                      WHERE t.attrelid = p_rel AND NOT t.attisdropped LOOP
        PERFORM coldfront._ddl(p_rel, format('REVOKE ALL ON %s FROM %s CASCADE', p_rel, coldfront._grantee(v_grantee)));
    END LOOP;
END
$$;

-- Gives one relation the owner, privileges and comments of another with the same columns.
CREATE OR REPLACE FUNCTION coldfront._copy_properties(p_from regclass, p_to regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_item record;
BEGIN
    PERFORM coldfront._ddl(p_from, format('ALTER TABLE %s OWNER TO %I',
                                          p_to, (SELECT pg_get_userbyid(relowner) FROM pg_class WHERE oid = p_from)));
    PERFORM coldfront._revoke_all(p_to);
    FOR v_item IN SELECT a.*, NULL::name AS attname
                    FROM pg_class c, aclexplode(coalesce(c.relacl, acldefault('r', c.relowner))) AS a
                   WHERE c.oid = p_from
                  UNION ALL
                  SELECT a.*, t.attname FROM pg_attribute t, aclexplode(t.attacl) AS a
                   WHERE t.attrelid = p_from AND NOT t.attisdropped LOOP
        PERFORM coldfront._ddl(p_from,
            format('GRANT %s%s ON %s TO %s%s', v_item.privilege_type,
                   CASE WHEN v_item.attname IS NULL THEN '' ELSE format(' (%I)', v_item.attname) END, p_to,
                   coldfront._grantee(v_item.grantee),
                   CASE WHEN v_item.is_grantable THEN ' WITH GRANT OPTION' ELSE '' END));
    END LOOP;
    FOR v_item IN SELECT obj_description(p_from, 'pg_class') AS text, NULL::name AS attname
                  UNION ALL
                  SELECT col_description(p_from, attnum), attname
                    FROM pg_attribute
                   WHERE attrelid = p_from AND attnum > 0 AND NOT attisdropped LOOP
        CONTINUE WHEN v_item.text IS NULL;
        PERFORM coldfront._ddl(p_from,
            format('COMMENT ON %s %s%s IS %L',
                   CASE WHEN v_item.attname IS NOT NULL THEN 'COLUMN'
                        ELSE (pg_identify_object('pg_class'::regclass, p_to, 0)).type END,
                   p_to, CASE WHEN v_item.attname IS NULL THEN '' ELSE format('.%I', v_item.attname) END,
                   v_item.text));
    END LOOP;
END
$$;

-- Returns what the rule of a view or a function calls and casts to, given the text of all its trees. Operators are
-- counted, because USING and its like cannot name their schema. Casts are not, because that of an array can be printed
-- as one for each element.
CREATE OR REPLACE FUNCTION coldfront._code_of(p_class oid, p_object oid, p_trees text) RETURNS text[]
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT ARRAY((SELECT m[1] FROM regexp_matches(p_trees, ' :((?:funcid|aggfnoid|winfnoid) \d+)', 'g') AS m
                  UNION
                  SELECT concat_ws(' ', refclassid, refobjid) FROM pg_depend
                   WHERE (classid, objid) = (p_class, p_object)
                     AND refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass, 'pg_type'::regclass)
                     -- The row type of a tier becomes that of its table.
                     AND refobjid NOT IN (SELECT unnest(ARRAY[reltype, typarray])
                                            FROM pg_class AS c JOIN pg_type AS t ON t.oid = reltype
                                           WHERE relkind = 'p'))
                 UNION ALL
                 SELECT m[1] FROM regexp_matches(p_trees, ' :(opno \d+|opnos [(][^)]*)', 'g') AS m
                 ORDER BY 1);
$$;

-- Returns the objects whose queries read a relation, with the statements that re-create the views and SQL functions
-- among them, so that its name is resolved again. Only the object's owner may run such a statement.
CREATE OR REPLACE FUNCTION coldfront._dependents(p_rel regclass)
    RETURNS TABLE (object text, owner oid, statement text, code text[])
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT DISTINCT CASE r.rulename WHEN '_RETURN' THEN pg_describe_object(c.tableoid, c.oid, 0)
                                    ELSE pg_describe_object(r.tableoid, r.oid, 0) END,
                    c.relowner,
                    CASE WHEN c.relkind = 'v' AND r.rulename = '_RETURN'
                         THEN format('CREATE OR REPLACE VIEW %s %s AS %s', c.oid::regclass,
                                     coldfront._with_clause(c.oid), pg_get_viewdef(c.oid)) END,
                    coldfront._code_of(r.tableoid, r.oid, r.ev_action::text)
      FROM pg_depend d
      JOIN pg_rewrite r ON r.oid = d.objid
      JOIN pg_class c ON c.oid = r.ev_class
     WHERE d.classid = 'pg_rewrite'::regclass AND d.refclassid = 'pg_class'::regclass AND d.refobjid = p_rel
       AND c.oid <> p_rel
    UNION
    SELECT DISTINCT 'function ' || d.objid::regprocedure, f.proowner, pg_get_functiondef(d.objid),
                    coldfront._code_of(f.tableoid, f.oid, concat(f.prosqlbody, f.proargdefaults))
      FROM pg_depend d JOIN pg_proc AS f ON f.oid = d.objid
     WHERE d.classid = 'pg_proc'::regclass AND d.refclassid = 'pg_class'::regclass AND d.refobjid = p_rel;
$$;

-- Returns the definition of a CHECK constraint for use on another table. A whole-row reference, printed as name.*, gets
-- that table's name. Literals and identifiers are matched as whole tokens, so that nothing inside them is replaced.
CREATE OR REPLACE FUNCTION coldfront._check_definition(p_constraint oid, p_for regclass) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._require_exact_text(conbin, conrelid) FROM pg_constraint WHERE oid = p_constraint;
    SELECT string_agg(CASE WHEN t.token[1] LIKE '%.*' THEN quote_ident(c.relname) || '.*' ELSE t.token[1] END, ''
                      ORDER BY t.n)
      FROM pg_class AS c,
           regexp_matches(coldfront._constraint_definition(p_constraint),
                          $re$(?:'[^']*')+|(?:(?:"[^"]*")+|\w+)(?:\.\*)?|.$re$, 'g')
           WITH ORDINALITY AS t (token, n)
     WHERE c.oid = p_for;
$$;

-- NOT NULL constraints have names from PostgreSQL 18 on. An inherited constraint cannot be renamed.
CREATE OR REPLACE FUNCTION coldfront._copy_not_null_names(p_from regclass, p_to regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name record;
BEGIN
    FOR v_name IN WITH named AS (SELECT k.conrelid, k.conname, k.coninhcount, a.attname FROM pg_constraint AS k
                                   JOIN pg_attribute AS a ON (a.attrelid, a.attnum) = (k.conrelid, k.conkey[1])
                                  WHERE k.contype = 'n' AND k.conrelid IN (p_from, p_to))
                  SELECT t.conname AS present, f.conname AS wanted FROM named AS f JOIN named AS t USING (attname)
                   WHERE f.conrelid = p_from AND t.conrelid = p_to AND t.coninhcount = 0
                     AND NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = p_to AND conname = f.conname) LOOP
        PERFORM coldfront._ddl(p_from,
            format('ALTER TABLE %s RENAME CONSTRAINT %I TO %I', p_to, v_name.present, v_name.wanted));
    END LOOP;
END
$$;

-- Copies the per-column ANALYZE settings from one table to another, matching columns by name.
CREATE OR REPLACE FUNCTION coldfront._copy_statistics_settings(p_from regclass, p_to regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_column record;
BEGIN
    FOR v_column IN SELECT attname, f.attstattarget, f.attoptions
                      FROM pg_attribute AS f JOIN pg_attribute AS t USING (attname)
                     WHERE f.attrelid = p_from AND t.attrelid = p_to AND f.attnum > 0 AND NOT f.attisdropped
                       AND (f.attstattarget, f.attoptions) IS DISTINCT FROM (t.attstattarget, t.attoptions) LOOP
        PERFORM coldfront._ddl(p_from,
                               format('ALTER TABLE %s ALTER COLUMN %2$I '
                                      'SET STATISTICS %s, ALTER COLUMN %2$I RESET (n_distinct, n_distinct_inherited)',
                                      p_to, v_column.attname, coalesce(v_column.attstattarget, -1)));
        IF v_column.attoptions IS NOT NULL THEN
            PERFORM coldfront._ddl(p_from, format('ALTER TABLE %s ALTER COLUMN %I SET (%s)', p_to, v_column.attname,
                                                  (SELECT string_agg(format('%I = %L', option_name, option_value), ', ')
                                                     FROM pg_options_to_table(v_column.attoptions))));
        END IF;
    END LOOP;
END
$$;

-- Returns the WITH clause that gives a table or a view its options, or NULL.
CREATE OR REPLACE FUNCTION coldfront._with_clause(p_relation regclass) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'WITH (' || string_agg(format('%I = %L', option_name, option_value), ', ') || ')'
      FROM pg_class, pg_options_to_table(reloptions) WHERE oid = p_relation AND option_name <> 'has_cold_rows';
$$;

-- Returns the options of a foreign table apart from its write path.
CREATE OR REPLACE FUNCTION coldfront._foreign_options(p_cold regclass) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT string_agg(format('%I %L', option_name, option_value), ', ')
      FROM pg_foreign_table, pg_options_to_table(ftoptions) WHERE ftrelid = p_cold AND option_name <> 'write_path';
$$;

-- Returns the columns of a relation for CREATE FOREIGN TABLE. They get their order, defaults and NOT NULL constraints
-- from p_source, unless that is NULL. The members of a mesh compare this text, so it must not change between releases.
CREATE OR REPLACE FUNCTION coldfront._column_definitions(p_relation regclass, p_source regclass) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT string_agg(concat(format('%I %s', a.attname, format_type(a.atttypid, a.atttypmod)),
                             coldfront._options_clause(a.attfdwoptions), coldfront._collate(a.atttypid, a.attcollation),
                             CASE WHEN s.attgenerated <> '' THEN format(' GENERATED ALWAYS AS (%s) STORED', e)
                                  ELSE ' DEFAULT ' || e END,
                             CASE WHEN s.attnotnull THEN ' NOT NULL' END), ', ' ORDER BY s.attnum, a.attnum)
      FROM pg_attribute AS a LEFT JOIN pg_attribute AS s ON (s.attrelid, s.attname) = (p_source, a.attname)
      LEFT JOIN pg_attrdef ON (adrelid, adnum) = (s.attrelid, s.attnum), coldfront._expression_text(adbin, adrelid) AS e
     WHERE a.attrelid = p_relation AND a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated <> 'v';
$$;

-- Returns the statements that create and drop each constraint, index, policy and trigger of a table.
CREATE OR REPLACE FUNCTION coldfront._table_parts(p_table regclass)
    RETURNS TABLE (kind text, name name, creation text, removal text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off SET datestyle = 'ISO, YMD'
    SET intervalstyle = postgres SET timezone = 'UTC' SET extra_float_digits = 3 AS $$
    SELECT CASE contype WHEN 'c' THEN 'check' ELSE 'key' END, conname,
           format('ADD CONSTRAINT %I %s', conname, coldfront._constraint_definition(oid)),
           format('ALTER TABLE %s DROP CONSTRAINT %I', p_table, conname)
      FROM pg_constraint
     WHERE conrelid = p_table AND contype IN ('c', 'p', 'u')
    UNION ALL
    SELECT 'index', c.relname,
           coldfront._portable(pg_get_indexdef(c.oid), indpred, indrelid, indexprs),
           format('DROP INDEX %s', c.oid::regclass)
      FROM pg_index JOIN pg_class AS c ON c.oid = indexrelid
     WHERE indrelid = p_table AND indisvalid
       AND NOT EXISTS (SELECT FROM pg_constraint WHERE conindid = c.oid AND contype IN ('p', 'u'))
    UNION ALL
    SELECT 'policy', policyname,
           format('CREATE POLICY %I ON %s AS %s FOR %s TO %s %s %s', policyname, p_table, permissive, cmd,
                  (SELECT string_agg(quote_ident(r), ', ') FROM unnest(roles) AS r),
                  'USING (' || coldfront._portable(qual, polqual, polrelid) || ')',
                  'WITH CHECK (' || coldfront._portable(with_check, polwithcheck, polrelid) || ')'),
           format('DROP POLICY %I ON %s', policyname, p_table)
      FROM pg_policies JOIN pg_policy ON (polrelid, polname) = (p_table, policyname)
     WHERE format('%I.%I', schemaname, tablename) = p_table::text
    UNION ALL
    SELECT 'trigger', tgname,
           concat(coldfront._trigger_definition(oid),
                  CASE WHEN tgenabled <> 'O'
                       THEN format('; ALTER TABLE %s %s TRIGGER %I', p_table,
                                   CASE tgenabled WHEN 'D' THEN 'DISABLE'
                                                  WHEN 'A' THEN 'ENABLE ALWAYS'
                                                  ELSE 'ENABLE REPLICA' END, tgname) END),
           format('DROP TRIGGER %I ON %s', tgname, p_table)
      FROM pg_trigger
     WHERE tgrelid = p_table AND NOT tgisinternal;
$$;

CREATE OR REPLACE FUNCTION coldfront._describe_columns(p_table regclass)
    RETURNS TABLE ("position" bigint, name name, type text, not_null boolean, "default" text, generated text,
                   identity "char")
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off SET datestyle = 'ISO, YMD'
    SET intervalstyle = postgres SET timezone = 'UTC' SET extra_float_digits = 3 AS $$
    SELECT row_number() OVER (ORDER BY attnum), attname,
           format_type(atttypid, atttypmod) || coldfront._collate(atttypid, attcollation), attnotnull,
           CASE WHEN attgenerated = '' THEN coldfront._expression_text(adbin, adrelid) END,
           CASE WHEN attgenerated <> '' THEN coldfront._expression_text(adbin, adrelid) END, nullif(attidentity, '')
      FROM pg_attribute
      LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
     WHERE attrelid = p_table AND attnum > 0 AND NOT attisdropped;
$$;

-- Lists the privileges of all roles but the owner. The column is NULL for those on the whole relation.
CREATE OR REPLACE FUNCTION coldfront._privileges_of(p_relation regclass)
    RETURNS TABLE (grantee oid, privilege text, "column" name, is_grantable boolean)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT g.grantee, g.privilege_type, l.name, g.is_grantable
      FROM pg_class AS c,
           LATERAL (SELECT NULL::name, c.relacl UNION ALL
                    SELECT attname, attacl FROM pg_attribute WHERE attrelid = c.oid AND NOT attisdropped) l (name, acl),
           aclexplode(l.acl) AS g
     WHERE c.oid = p_relation AND g.grantee <> c.relowner;
$$;

-- Leaves a relation with the privileges of its owner only.
CREATE OR REPLACE FUNCTION coldfront._remove_grants(p_relation regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM coldfront._privileges_of(p_relation)) THEN
        PERFORM coldfront._revoke_all(p_relation);
        PERFORM coldfront._ddl(p_relation, format('GRANT ALL ON %s TO %s', p_relation,
                                                  (SELECT relowner::regrole FROM pg_class WHERE oid = p_relation)));
    END IF;
END
$$;

-- Invalidates the cached plans of a relation, which depend on whether it has a delta.
CREATE OR REPLACE FUNCTION coldfront._forget_plans(p_foreign_table oid) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_forget_plans_wrapper';

-- Whether row security applies to a role, or the relation stores a rollup whose source the role may not read.
CREATE OR REPLACE FUNCTION coldfront._hides_rows_from(p_role oid, p_relation oid) RETURNS boolean
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', '_hides_rows_from_wrapper';
