-- The parts of a replicated definition that only real tables have. A view is dropped and created again when its
-- definition changes. A real table is altered in place instead, because it holds undrained rows.
-- See mesh/relations.sql.

-- Returns the statements that create and drop each constraint, index, policy and trigger of a table.
CREATE OR REPLACE FUNCTION coldfront._table_parts(p_table regclass)
    RETURNS TABLE (kind text, name name, creation text, removal text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off SET datestyle = 'ISO, YMD'
    SET intervalstyle = postgres SET timezone = 'UTC' SET extra_float_digits = 3 AS $$
    SELECT CASE contype WHEN 'c' THEN 'check' ELSE 'key' END, conname,
           format('ADD CONSTRAINT %I %s', conname, pg_get_constraintdef(oid)),
           format('ALTER TABLE %s DROP CONSTRAINT %I', p_table, conname)
      FROM pg_constraint
     WHERE conrelid = p_table AND contype IN ('c', 'p', 'u')
    UNION ALL
    SELECT 'index', c.relname, pg_get_indexdef(c.oid), format('DROP INDEX %s', c.oid::regclass)
      FROM pg_index JOIN pg_class AS c ON c.oid = indexrelid
     WHERE indrelid = p_table AND indisvalid
       AND NOT EXISTS (SELECT FROM pg_constraint WHERE conindid = c.oid AND contype IN ('p', 'u'))
    UNION ALL
    SELECT 'policy', policyname,
           format('CREATE POLICY %I ON %s AS %s FOR %s TO %s %s %s', policyname, p_table, permissive, cmd,
                  (SELECT string_agg(quote_ident(r), ', ') FROM unnest(roles) AS r), 'USING (' || qual || ')',
                  'WITH CHECK (' || with_check || ')'),
           format('DROP POLICY %I ON %s', policyname, p_table)
      FROM pg_policies
     WHERE format('%I.%I', schemaname, tablename) = p_table::text
    UNION ALL
    SELECT 'trigger', tgname,
           concat(pg_get_triggerdef(oid),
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
           CASE WHEN attgenerated = '' THEN pg_get_expr(adbin, adrelid) END,
           CASE WHEN attgenerated <> '' THEN pg_get_expr(adbin, adrelid) END, nullif(attidentity, '')
      FROM pg_attribute
      LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum)
     WHERE attrelid = p_table AND attnum > 0 AND NOT attisdropped;
$$;

-- Returns what keeps a table from being shared, or NULL.
-- The other servers would enforce neither its foreign keys nor its bounds.
CREATE OR REPLACE FUNCTION coldfront._sharing_obstacle(p_table regclass) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('foreign key %I of table %s', conname, conrelid::regclass)
      FROM pg_constraint
     WHERE contype = 'f' AND p_table IN (conrelid, confrelid)
    UNION ALL
    SELECT format('inheritance of table %s from %s', inhrelid::regclass, inhparent::regclass)
      FROM pg_inherits
     WHERE p_table IN (inhrelid, inhparent)
     ORDER BY 1 LIMIT 1;
$$;

-- Returns NULL for a view.
CREATE OR REPLACE FUNCTION coldfront._describe_real_table(p_table regclass) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
               'columns', (SELECT coalesce(jsonb_agg(c ORDER BY c."position"), '[]')
                             FROM coldfront._describe_columns(p_table) AS c),
               'parts', (SELECT coalesce(jsonb_agg(jsonb_build_object('kind', kind, 'name', name, 'creation', creation)
                                                   ORDER BY kind, name), '[]')
                           FROM coldfront._table_parts(p_table)),
               'has_row_security', relrowsecurity, 'forces_row_security', relforcerowsecurity,
               'local_tie', coldfront._sharing_obstacle(p_table))
      FROM pg_class
     WHERE oid = p_table AND relkind <> 'v';
$$;

-- Whether all writers of a table on this server drain it at COMMIT, without counting the index p_new.
CREATE OR REPLACE FUNCTION coldfront._drains_at_commit(p_ref text, p_new oid) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront.tiered_views AS v
                    WHERE iceberg_table = p_ref
                      AND (coldfront._write_path(foreign_table) = 'lake'
                           OR EXISTS (SELECT FROM pg_index
                                       WHERE indrelid = coldfront._view_of(v) AND indisunique
                                         AND indexrelid <> p_new)));
$$;

-- Rejects a new key or a conversion of values while any server can have undrained rows of a shared table, which it
-- would miss. p_new is the key's index, or zero.
CREATE OR REPLACE FUNCTION coldfront._require_shared_rows(p_table regclass, p_new oid) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref text := (coldfront._entry_of(p_table)).iceberg_table;
BEGIN
    IF v_ref IS NULL OR EXISTS (SELECT FROM pg_index WHERE indexrelid = p_new AND NOT indisunique) THEN
        RETURN;
    ELSIF NOT coldfront._drains_at_commit(v_ref, p_new)
          OR EXISTS (SELECT FROM coldfront._mesh_addresses() AS a
                      WHERE coldfront._ask_peer(a.name, a.dsn,
                                                format('SELECT to_jsonb(coldfront._drains_at_commit(%L, 0))', v_ref))
                            <> 'true') THEN
        RAISE EXCEPTION 'coldfront: cannot % % while other servers can have undrained rows of it',
            CASE WHEN p_new = 0 THEN 'convert a column of' ELSE 'add a key to' END, p_table
            USING ERRCODE = '55000',
                  HINT = 'Switch the table to the write path lake with coldfront.set_write_path(), '
                         'and try again when all servers have followed.';
    END IF;
    -- The statement must see what the other servers have committed, and they must wait for it.
    PERFORM coldfront._lock_changes(v_ref, coldfront._wal_table(v_ref)), coldfront._claim_iceberg_lock(v_ref);
END
$$;

-- Whether a member of the mesh runs a release that knows no real tables.
CREATE OR REPLACE FUNCTION coldfront._has_older_members() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront.mesh_servers WHERE server IS NULL);
$$;

-- Gives a real table the described columns. p_renames maps their former names to the new ones.
CREATE OR REPLACE FUNCTION coldfront._follow_real_columns(p_table regclass, p_real jsonb, p_renames jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    v_is_empty boolean := NOT EXISTS (SELECT FROM coldfront._heap_part_rows(p_table));
    v_changes  text;
BEGIN
    -- Two columns may have swapped names, and a dropped one may have passed its name on.
    PERFORM coldfront._on_heap_part(
                p_table, format('ALTER TABLE %s RENAME %I TO %I', p_table, key, 'coldfront_' || md5(key)), false)
       FROM jsonb_each_text(p_renames);
    PERFORM coldfront._on_heap_part(
                p_table, format('ALTER TABLE %s RENAME %I TO %I', p_table, 'coldfront_' || md5(key), value), false)
       FROM jsonb_each_text(p_renames)
      WHERE value IS NOT NULL;
    PERFORM coldfront._on_heap_part(p_table, removal, false) FROM coldfront._table_parts(p_table) AS p
      WHERE NOT p_real -> 'parts' @> jsonb_build_array(to_jsonb(p) - 'removal');
    SELECT string_agg(
               CASE WHEN n.name IS NULL THEN format('DROP COLUMN IF EXISTS %I CASCADE', o.name)
                    WHEN o.name IS NULL
                        THEN concat(format('ADD COLUMN %I %s', n.name, n.type),
                                    ' GENERATED ALWAYS AS (' || n.generated || ') STORED', ' DEFAULT ' || n."default",
                                    CASE WHEN n.identity IS NOT NULL
                                         THEN ' ' || coldfront._own_identity(n.identity, n.name, n.type) END)
                    ELSE nullif(concat_ws(', ',
                                          CASE WHEN o.generated IS NOT NULL AND n.generated IS NULL
                                               THEN format('ALTER %I DROP EXPRESSION', n.name) END,
                                          CASE WHEN o.identity IS NOT NULL AND n.identity IS NULL
                                               THEN format('ALTER %I DROP IDENTITY', n.name) END,
                                          CASE WHEN o."default" IS NOT NULL AND o."default" IS DISTINCT FROM n."default"
                                               THEN format('ALTER %I DROP DEFAULT', n.name) END,
                                          CASE WHEN o.not_null AND NOT n.not_null
                                               THEN format('ALTER %I DROP NOT NULL', n.name) END,
                                          CASE WHEN o.type <> n.type
                                               THEN format('ALTER %I TYPE %s', n.name, n.type)
                                                    -- A table whose values the other server has converted has no
                                                    -- undrained rows.
                                                    || CASE WHEN n.generated IS NULL AND v_is_empty THEN ' USING NULL'
                                                            ELSE '' END END,
                                          CASE WHEN o.generated <> n.generated
                                               THEN format('ALTER %I SET EXPRESSION AS (%s)', n.name, n.generated) END,
                                          CASE WHEN n."default" IS NOT NULL AND o."default" IS DISTINCT FROM n."default"
                                               THEN format('ALTER %I SET DEFAULT %s', n.name, n."default") END),
                                '') END, ', ' ORDER BY n."position" NULLS FIRST)
      INTO v_changes
      FROM coldfront._describe_columns(p_table) AS o
      FULL JOIN jsonb_to_recordset(p_real -> 'columns')
                AS n ("position" bigint, name name, type text, not_null boolean, "default" text, generated text,
                      identity "char") USING (name);
    -- Without a call, a qualified name or a new type, the owner's code cannot run, so the owner needs no
    -- access to the schema.
    PERFORM coldfront._on_heap_part(p_table, format('ALTER TABLE %s %s', p_table, v_changes), v_changes ~ '[.(]| TYPE ')
      WHERE v_changes IS NOT NULL;
END
$$;

-- Returns the clause that gives an identity column this server's range of values.
CREATE OR REPLACE FUNCTION coldfront._own_identity(p_kind "char", p_column name, p_type text) RETURNS text
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF p_type <> 'bigint' THEN
        RAISE EXCEPTION 'identity column "%" has type %, which is too small to give each server its own range',
            p_column, p_type
            USING ERRCODE = '55000';
    END IF;
    RETURN format('GENERATED %s AS IDENTITY (START %s)',
                  CASE p_kind WHEN 'a' THEN 'ALWAYS' ELSE 'BY DEFAULT' END, coldfront._node() * 1000000000000);
END
$$;

-- Adds what a real table lacks apart from columns. Undrained rows that were written before a constraint arrived can
-- violate it, so that only returns a message. It is tried again after their drain.
CREATE OR REPLACE FUNCTION coldfront._follow_real_parts(p_table regclass, p_real jsonb) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    v_statement text;
    v_trouble   text;
BEGIN
    FOR v_statement IN
        WITH wanted AS (SELECT n.*, o.not_null AS was_not_null, o.identity AS was_identity
                          FROM coldfront._describe_columns(p_table) AS o
                          JOIN jsonb_to_recordset(p_real -> 'columns')
                               AS n (name name, type text, not_null boolean, identity "char") USING (name))
        SELECT format('ALTER TABLE %s ALTER %I SET NOT NULL', p_table, name)
          FROM wanted
         WHERE not_null AND NOT was_not_null
        UNION ALL
        SELECT format('ALTER TABLE %s ALTER %I %s', p_table, name,
                      CASE WHEN was_identity IS NULL THEN 'ADD ' || coldfront._own_identity(identity, name, type)
                           WHEN identity = 'a' THEN 'SET GENERATED ALWAYS'
                           ELSE 'SET GENERATED BY DEFAULT' END)
          FROM wanted
         WHERE identity IS NOT NULL AND identity IS DISTINCT FROM was_identity
        UNION ALL
        SELECT CASE WHEN kind IN ('check', 'key') THEN format('ALTER TABLE %s %s', p_table, creation) ELSE creation END
          FROM jsonb_to_recordset(p_real -> 'parts') AS n (kind text, name name, creation text)
         WHERE (kind, name) NOT IN (SELECT kind, name FROM coldfront._table_parts(p_table))
        UNION ALL
        SELECT format('ALTER TABLE %s %s ROW LEVEL SECURITY, %s FORCE ROW LEVEL SECURITY',
                      p_table, CASE WHEN is_on THEN 'ENABLE' ELSE 'DISABLE' END, CASE WHEN NOT is_forced THEN 'NO' END)
          FROM pg_class,
               LATERAL (SELECT p_real['has_row_security']::boolean, p_real['forces_row_security']::boolean)
               AS n (is_on, is_forced)
         WHERE oid = p_table AND (relrowsecurity, relforcerowsecurity) <> (is_on, is_forced)
    LOOP
        BEGIN
            -- Only the validation of a CHECK constraint and the input of a literal run the owner's code as
            -- the current user.
            PERFORM coldfront._on_heap_part(p_table, v_statement,
                                            v_statement ~ '^ALTER TABLE .* CHECK \(' OR strpos(v_statement, '''') > 0);
        EXCEPTION WHEN check_violation OR not_null_violation THEN
            v_trouble := SQLERRM;
        END;
    END LOOP;
    RETURN v_trouble;
END
$$;

-- Whether a change from one description to another could evaluate an expression.
-- The names of user-defined types have a dot.
CREATE OR REPLACE FUNCTION coldfront._runs_code(p_is jsonb, p_was jsonb, p_has_rows boolean) RETURNS boolean
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM jsonb_array_elements(p_is -> 'parts') AS p
                    WHERE (p ->> 'kind' = 'index' OR (p ->> 'kind' = 'check' AND p_has_rows))
                      AND (p_was -> 'parts' @> jsonb_build_array(p)) IS NOT TRUE)
        OR EXISTS (SELECT FROM jsonb_array_elements(p_is -> 'columns') AS c
                    WHERE p_has_rows AND (c ?| '{default,generated}' OR c ->> 'type' LIKE '%.%')
                      AND (p_was -> 'columns' @> jsonb_build_array(c - 'position')) IS NOT TRUE);
$$;

-- Creates or alters the real table of a definition. p_was is its former definition here, and p_columns has the former
-- names of its columns by ID. The foreign table and the registry entry are new.
-- Returns the reason if a constraint has to wait.
CREATE OR REPLACE FUNCTION coldfront._follow_real_table(p_is jsonb, p_was jsonb, p_columns jsonb) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name  text := format('%I.%I', p_is ->> 'schema', p_is ->> 'table');
    v_table regclass := CASE WHEN p_was IS NOT NULL THEN format('%I.%I', p_was ->> 'schema', p_was ->> 'table') END;
    v_now   jsonb := coldfront._columns_by_number(p_is ->> 'foreign_table');
BEGIN
    IF v_table IS NULL THEN
        PERFORM coldfront._unguarded(format('CREATE TABLE %s () USING iceberg', v_name));
        v_table := v_name;
        PERFORM coldfront._set_has_cold_rows(v_table);
        PERFORM coldfront._create_stubs(v_table);
    END IF;
    PERFORM coldfront._unguarded(format('ALTER TABLE %s RENAME TO %I', v_table, p_is ->> 'table'))
      WHERE p_was -> 'table' <> p_is -> 'table';
    PERFORM coldfront._unguarded(format('ALTER TABLE %s SET SCHEMA %I', v_table, p_is ->> 'schema'))
      WHERE p_was -> 'schema' <> p_is -> 'schema';
    PERFORM coldfront._unguarded(format('ALTER TABLE coldfront_delta.%I RENAME TO %I',
                                        p_was ->> 'foreign_table', p_is ->> 'foreign_table'))
      WHERE p_was -> 'foreign_table' <> p_is -> 'foreign_table';
    IF EXISTS (SELECT FROM pg_roles WHERE rolname = p_is ->> 'owner') THEN
        PERFORM coldfront._unguarded(format('ALTER TABLE %s OWNER TO %I', v_table, p_is ->> 'owner'));
        PERFORM coldfront._mirror_owner(schema_name, table_name, v_table)
           FROM coldfront.tiered_views
          WHERE foreign_table = p_is ->> 'foreign_table';
    ELSIF coldfront._runs_code(p_is -> 'real', p_was -> 'real', pg_relation_size(v_table) > 0) THEN
        -- The owner's code would run as a superuser.
        RAISE EXCEPTION 'there is no role %', quote_ident(p_is ->> 'owner');
    END IF;
    PERFORM coldfront._follow_real_columns(v_table, p_is -> 'real', jsonb_object_agg(value, v_now -> key))
       FROM jsonb_each_text(p_columns)
      WHERE value IS DISTINCT FROM v_now ->> key AND value <> coldfront._filler_column();
    RETURN coldfront._follow_real_parts(v_table, p_is -> 'real');
END
$$;

-- Like _follow_real_table, for a view whose base table has stayed. The new foreign table has the definition.
CREATE OR REPLACE FUNCTION coldfront._follow_base_table(p_is jsonb, p_was jsonb, p_columns jsonb) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_cold    regclass := coldfront._foreign_table(p_is ->> 'foreign_table');
    v_table   regclass := coldfront._base_table(p_was ->> 'foreign_table');
    v_real    jsonb := coldfront._describe_real_table(v_cold);
    v_trouble text;
BEGIN
    v_real['columns'] := jsonb_path_query_array(v_real, '$.columns[*] ? (@.name != $filler)',
                                                jsonb_build_object('filler', coldfront._filler_column()));
    PERFORM coldfront._strip_definition(v_cold);
    -- The table is altered in the schema of its view, to which its owner has access.
    v_trouble := coldfront._follow_real_table(
        p_is || jsonb_build_object('table', p_is -> 'foreign_table', 'real', v_real),
        p_was || jsonb_build_object('schema', 'coldfront_base', 'table', p_was -> 'foreign_table',
                                    'real', coldfront._describe_real_table(v_table)),
        p_columns);
    PERFORM coldfront._unguarded(format('ALTER TABLE %s SET SCHEMA coldfront_base', v_table)),
            coldfront._make_view(p_is, 'coldfront_base');
    RETURN v_trouble;
END
$$;
