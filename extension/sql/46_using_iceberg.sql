-- CREATE TABLE … USING iceberg, where it creates a view. PostgreSQL first creates an ordinary table, so that LIKE, serial, defaults and AS
-- SELECT behave as usual. That table is then converted to a decoupled table on the "wal" write path.

-- Only real tables keep the access method. See 46_real_tables.sql.
CREATE OR REPLACE FUNCTION coldfront._iceberg_method(internal) RETURNS table_am_handler
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'coldfront_iceberg_method';
DO $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_am WHERE amname = 'iceberg') THEN
        CREATE ACCESS METHOD iceberg TYPE TABLE HANDLER coldfront._iceberg_method;
    END IF;
END
$$;

-- Returns the sequences that are owned by columns of a relation, such as serial columns.
CREATE OR REPLACE FUNCTION coldfront._sequences_of(p_relation regclass) RETURNS TABLE (sequence regclass, "column" name)
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT s.oid::regclass, a.attname FROM pg_depend AS d JOIN pg_class AS s ON s.oid = d.objid AND s.relkind = 'S'
      JOIN pg_attribute AS a ON a.attrelid = d.refobjid AND a.attnum = d.refobjsubid
     WHERE d.refobjid = p_relation AND d.classid = 'pg_class'::regclass AND d.refclassid = 'pg_class'::regclass AND d.deptype = 'a';
$$;

-- Raises the error for a feature that decoupled tables do not support.
CREATE OR REPLACE FUNCTION coldfront._refuse_part(p_relation text, p_part text) RETURNS void
    LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE EXCEPTION 'coldfront: table % cannot have % because its rows are stored in Iceberg', p_relation, p_part
        USING ERRCODE = '0A000', HINT = CASE WHEN p_part IN ('a primary key', 'a unique constraint')
            THEN 'Omit it, and use a bigserial column to number rows. If your application always declares keys, SET coldfront.unchecked_keys = on.'
            ELSE 'Omit it. To number rows, use a bigserial column.' END;
END
$$;

-- Rejects unsupported features in a table that is being converted, or in the shape of a decoupled table. p_name is used
-- in the message. With coldfront.unchecked_keys, keys are accepted but not enforced.
CREATE OR REPLACE FUNCTION coldfront._refuse_for_iceberg(p_relation regclass, p_name text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_what text;
BEGIN
    SELECT CASE contype WHEN 'p' THEN 'a primary key' WHEN 'u' THEN 'a unique constraint' WHEN 'f' THEN 'a foreign key' ELSE 'an exclusion constraint' END
      INTO v_what FROM pg_constraint
     WHERE conrelid = p_relation AND (contype IN ('f', 'x') OR contype IN ('p', 'u') AND NOT current_setting('coldfront.unchecked_keys')::boolean)
     ORDER BY contype LIMIT 1;
    IF v_what IS NULL THEN
        SELECT 'the identity column ' || quote_ident(attname) || ' GENERATED ALWAYS' INTO v_what FROM pg_attribute WHERE attrelid = p_relation AND attidentity = 'a' AND NOT attisdropped LIMIT 1;
    END IF;
    IF v_what IS NOT NULL THEN
        PERFORM coldfront._refuse_part(p_name, v_what);
    END IF;
END
$$;

-- A foreign table cannot have keys. An unchecked key is kept as a CHECK constraint of the same name that is always true, so that
-- PostgreSQL renames, drops and dumps it with its columns.
CREATE OR REPLACE FUNCTION coldfront._key_to_check(p_key oid) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('ALTER TABLE %s DROP CONSTRAINT %2$I, ADD CONSTRAINT %2$I CHECK (true OR ROW(%L::text, %s) IS NULL)',
                  k.conrelid::regclass, k.conname, 'unchecked ' || split_part(pg_get_constraintdef(k.oid), ' (', 1),
                  (SELECT string_agg(quote_ident(a.attname), ', ' ORDER BY array_position(k.conkey, a.attnum))
                     FROM pg_attribute AS a WHERE a.attrelid = k.conrelid AND a.attnum = ANY (k.conkey)))
      FROM pg_constraint AS k WHERE k.oid = p_key;
$$;

CREATE OR REPLACE FUNCTION coldfront._keys_to_checks(p_relation regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_statement text;
BEGIN
    FOR v_statement IN SELECT coldfront._key_to_check(oid) FROM pg_constraint WHERE conrelid = p_relation AND contype IN ('p', 'u') LOOP
        EXECUTE v_statement;
    END LOOP;
END
$$;

-- The reverse of _keys_to_checks.
CREATE OR REPLACE FUNCTION coldfront._checks_to_keys(p_relation regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
DECLARE
    v_key record;
BEGIN
    FOR v_key IN SELECT k.conname, kind,
                        (SELECT string_agg(quote_ident(a.attname), ', ' ORDER BY array_position(k.conkey, a.attnum))
                           FROM pg_attribute AS a WHERE a.attrelid = k.conrelid AND a.attnum = ANY (k.conkey)) AS columns
                   FROM pg_constraint AS k,
                        substring(pg_get_constraintdef(k.oid), $re$^CHECK \(\(true OR \(ROW\('unchecked (PRIMARY KEY|UNIQUE|UNIQUE NULLS NOT DISTINCT)'$re$) AS kind
                  WHERE k.conrelid = p_relation AND kind IS NOT NULL LOOP
        EXECUTE format('ALTER TABLE %s DROP CONSTRAINT %I, ADD %s (%s)', p_relation, v_key.conname, v_key.kind, v_key.columns);
    END LOOP;
END
$$;

-- Returns the definition of a CHECK constraint for use on another table. A whole-row reference, printed as name.*, gets
-- that table's name. Literals and identifiers are matched as whole tokens, so that nothing inside them is replaced.
CREATE OR REPLACE FUNCTION coldfront._check_definition(p_constraint oid, p_for regclass) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT string_agg(CASE WHEN t.token[1] LIKE '%.*' THEN quote_ident(c.relname) || '.*' ELSE t.token[1] END, '' ORDER BY t.n)
      FROM pg_class AS c,
           regexp_matches(pg_get_constraintdef(p_constraint), $re$(?:'[^']*')+|(?:(?:"[^"]*")+|\w+)(?:\.\*)?|.$re$, 'g') WITH ORDINALITY AS t (token, n)
     WHERE c.oid = p_for;
$$;

CREATE OR REPLACE FUNCTION coldfront._copy_checks(p_from regclass, p_to regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_check record;
BEGIN
    FOR v_check IN SELECT oid, conname FROM pg_constraint WHERE conrelid = p_from AND contype = 'c' ORDER BY conname LOOP
        EXECUTE format('ALTER TABLE %s ADD CONSTRAINT %I %s', p_to, v_check.conname, coldfront._check_definition(v_check.oid, p_to));
    END LOOP;
END
$$;

-- NOT NULL constraints have names from PostgreSQL 18 on.
CREATE OR REPLACE FUNCTION coldfront._copy_not_null_names(p_from regclass, p_to regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name record;
BEGIN
    FOR v_name IN WITH named AS (SELECT k.conrelid, k.conname, a.attname FROM pg_constraint AS k
                                   JOIN pg_attribute AS a ON (a.attrelid, a.attnum) = (k.conrelid, k.conkey[1])
                                  WHERE k.contype = 'n' AND k.conrelid IN (p_from, p_to))
                  SELECT t.conname AS present, f.conname AS wanted FROM named AS f JOIN named AS t USING (attname)
                   WHERE f.conrelid = p_from AND t.conrelid = p_to
                     AND NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = p_to AND conname = f.conname) LOOP
        EXECUTE format('ALTER TABLE %s RENAME CONSTRAINT %I TO %I', p_to, v_name.present, v_name.wanted);
    END LOOP;
END
$$;

-- The engine needs at least one column. A table without columns has this one, of type text, everywhere but in its view.
CREATE OR REPLACE FUNCTION coldfront._filler_column() RETURNS name
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'coldfront_no_columns'::name;
$$;

-- A view without columns is not automatically updatable, so INSERT needs a rule.
CREATE OR REPLACE FUNCTION coldfront._allow_empty_rows(p_view regclass, p_foreign_table name) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM coldfront._columns(p_view)) THEN
        EXECUTE format('CREATE OR REPLACE RULE empty_rows AS ON INSERT TO %s DO INSTEAD INSERT INTO coldfront_cold.%I VALUES (NULL)', p_view, p_foreign_table);
    END IF;
END
$$;

-- Replaces the heap table with a decoupled table. Returns the statements that must then run as the owner: moving the
-- rows executes user-defined code, so it must not run with higher privileges.
CREATE OR REPLACE FUNCTION coldfront._become_iceberg(p_relation regclass, p_partition_by text[], p_sort_by text[]) RETURNS text[]
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_owner    name := (SELECT pg_get_userbyid(relowner) FROM pg_class WHERE oid = p_relation);
    v_schema   name;
    v_table    name;
    v_heap     name := 'coldfront_' || p_relation::oid;
    v_columns  jsonb;
    v_given    text;
    v_foreign  name;
    v_item     record;
    v_is_given boolean := v_owner <> current_user;
    v_has_rows boolean;
    v_left     text[] := '{}';
BEGIN
    IF v_is_given THEN
        PERFORM coldfront._refuse_running_code(p_relation, p_relation::text);
    END IF;
    PERFORM coldfront._identity_to_serial(p_relation);
    SELECT n.nspname, c.relname INTO v_schema, v_table FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace WHERE c.oid = p_relation;
    SELECT jsonb_agg(jsonb_strip_nulls(jsonb_build_object('name', a.attname, 'type', coldfront._declared_type(p_relation, a.attname),
                         'collation', c."collation", 'not_null', nullif(a.attnotnull, false),
                         CASE WHEN a.attgenerated = '' THEN 'default' ELSE 'generated' END, pg_get_expr(d.adbin, d.adrelid))) ORDER BY a.attnum),
           string_agg(quote_ident(a.attname), ', ' ORDER BY a.attnum) FILTER (WHERE a.attgenerated = '')
      INTO v_columns, v_given
      FROM coldfront._columns(p_relation) AS c JOIN pg_attribute AS a ON a.attrelid = p_relation AND a.attname = c.name
      LEFT JOIN pg_attrdef AS d ON d.adrelid = a.attrelid AND d.adnum = a.attnum;
    EXECUTE format('ALTER TABLE %s RENAME TO %I', p_relation, v_heap);
    -- Keep the sequences of serial columns.
    FOR v_item IN SELECT * FROM coldfront._sequences_of(p_relation) LOOP
        EXECUTE format('ALTER SEQUENCE %s OWNED BY NONE', v_item.sequence);
        v_left := v_left || format('ALTER SEQUENCE %s OWNED BY %I.%I.%I', v_item.sequence, v_schema, v_table, v_item."column");
    END LOOP;
    PERFORM coldfront._create_decoupled(v_schema, v_table,
        coalesce(v_columns, jsonb_build_array(jsonb_build_object('name', coldfront._filler_column(), 'type', 'text'))), p_partition_by, p_sort_by);
    SELECT foreign_table INTO v_foreign FROM coldfront.tiered_views WHERE schema_name = v_schema AND table_name = v_table;
    IF v_columns IS NULL THEN
        PERFORM coldfront._unguarded(format('DROP VIEW %I.%I', v_schema, v_table));
        EXECUTE format('CREATE VIEW %I.%I AS SELECT FROM coldfront_cold.%I', v_schema, v_table, v_foreign);
        PERFORM coldfront._allow_empty_rows(format('%I.%I', v_schema, v_table)::regclass, v_foreign);
    END IF;
    PERFORM coldfront._keys_to_checks(p_relation);
    PERFORM coldfront._copy_checks(p_relation, format('coldfront_cold.%I', v_foreign)::regclass);
    PERFORM coldfront._copy_not_null_names(p_relation, format('coldfront_cold.%I', v_foreign)::regclass);
    IF v_is_given THEN
        EXECUTE format('ALTER FOREIGN TABLE coldfront_cold.%I OWNER TO %I', v_foreign, v_owner);
        -- Apply the owner's default privileges, which the heap table has, instead of the current user's.
        FOR v_item IN SELECT DISTINCT coldfront._grantee(a.grantee) AS name FROM pg_class AS c, aclexplode(c.relacl) AS a
                       WHERE c.oid = format('coldfront_cold.%I', v_foreign)::regclass AND a.grantee <> c.relowner LOOP
            EXECUTE format('REVOKE ALL ON coldfront_cold.%I FROM %s', v_foreign, v_item.name);
        END LOOP;
    END IF;
    -- LIKE may have copied comments.
    IF v_is_given OR EXISTS (SELECT FROM pg_description WHERE (classoid, objoid) = ('pg_class'::regclass, p_relation)) THEN
        PERFORM coldfront._copy_properties(p_relation, format('%I.%I', v_schema, v_table)::regclass);
    END IF;
    -- The Iceberg table exists only after COMMIT, but the delta can accept rows before that.
    PERFORM coldfront.set_write_path(v_schema, v_table, 'wal');
    EXECUTE format('SELECT EXISTS (SELECT FROM %I.%I)', v_schema, v_heap) INTO v_has_rows;
    v_left := format('DROP TABLE %I.%I', v_schema, v_heap) || v_left;
    RETURN CASE WHEN v_has_rows THEN format('INSERT INTO %I.%I %s SELECT %s FROM %I.%I', v_schema, v_table, '(' || v_given || ')', v_given, v_schema, v_heap) || v_left
                ELSE v_left END;
END
$$;

-- Drops the foreign table's defaults that use sequences. The view owns those sequences, so the defaults would prevent
-- it from being dropped.
CREATE OR REPLACE FUNCTION coldfront._let_sequences_go(p_foreign_table name) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_column name;
BEGIN
    FOR v_column IN SELECT a.attname FROM pg_attrdef AS d JOIN pg_attribute AS a ON a.attrelid = d.adrelid AND a.attnum = d.adnum
                     WHERE d.adrelid = format('coldfront_cold.%I', p_foreign_table)::regclass AND a.attgenerated = ''
                       AND EXISTS (SELECT FROM pg_depend AS p JOIN pg_class AS c ON c.oid = p.refobjid AND c.relkind = 'S'
                                    WHERE p.classid = 'pg_attrdef'::regclass AND p.objid = d.oid) LOOP
        EXECUTE format('ALTER FOREIGN TABLE coldfront_cold.%I ALTER COLUMN %I DROP DEFAULT', p_foreign_table, v_column);
    END LOOP;
END
$$;
