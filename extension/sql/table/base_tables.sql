-- A decoupled table that appears as a view. Unless it is read-only, the view selects from its base table: a real table
-- in the schema coldfront_base with the name of the foreign table. The view has the privileges, the comments and the
-- sequences, and the base table has the rest of the definition.
--
-- For ALTER TABLE, the base table is exposed: it takes the name of the view until the statement has run, so that
-- messages and the names of new constraints and sequences are those of an ordinary table. The extension calls these
-- functions as a superuser and with the DDL guards suspended.

-- Returns the temporary name that a view has while its base table is exposed.
CREATE OR REPLACE FUNCTION coldfront._aside_name(p_schema text, p_table text) RETURNS name
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT ('coldfront_' || left(md5(p_schema || '.' || p_table), 16))::name;
$$;

-- Returns the renames, in order, that give a table's columns the names they have in the view. Temporary names are used
-- because two columns may have swapped names.
CREATE OR REPLACE FUNCTION coldfront._column_renames(p_view regclass, p_table regclass)
    RETURNS TABLE (old_name name, new_name name, step integer)
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    WITH other AS (SELECT c.name AS old, v.name AS new, ('coldfront_' || c."position")::name AS interim,
                          count(*) OVER () > 1 AS may_swap
                     FROM coldfront._columns(p_view) AS v
                     JOIN coldfront._columns(p_table) AS c USING ("position")
                    WHERE v.name <> c.name)
    SELECT old, interim, 1 AS step FROM other WHERE may_swap
    UNION ALL
    SELECT CASE WHEN may_swap THEN interim ELSE old END, new, 2 FROM other ORDER BY step;
$$;

-- Returns the relation from which the view of a decoupled table selects.
CREATE OR REPLACE FUNCTION coldfront._view_source(p_foreign_table name) RETURNS regclass
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(coldfront._base_table(p_foreign_table), to_regclass(coldfront._cold_name(p_foreign_table)));
$$;

-- Returns the correct query for the view of a decoupled table.
CREATE OR REPLACE FUNCTION coldfront._view_query(p_schema text, p_table text) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT (SELECT format('SELECT %s FROM %s',
                          string_agg(quote_ident(c.name) || coalesce(' AS ' || quote_ident(nullif(v.name, c.name)), ''),
                                     ', ' ORDER BY c."position"), source)
              FROM coldfront._columns(source) AS c
              LEFT JOIN coldfront._columns(coldfront._view_of(e)) AS v USING ("position"))
      FROM coldfront.tiered_views AS e, coldfront._view_source(e.foreign_table) AS source
     WHERE e.schema_name = p_schema AND e.table_name = p_table AND coldfront._kind(e) <> 'by_partitions';
$$;

-- A view without columns is not automatically updatable, so INSERT needs a rule.
CREATE OR REPLACE FUNCTION coldfront._allow_empty_rows(p_view regclass, p_source regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM coldfront._columns(p_view)) THEN
        PERFORM coldfront._ddl(p_source,
            format('CREATE OR REPLACE RULE empty_rows AS ON INSERT TO %s DO INSTEAD INSERT INTO %s DEFAULT VALUES',
                   p_view, p_source));
    ELSIF EXISTS (SELECT FROM pg_rewrite WHERE (ev_class, rulename) = (p_view, 'empty_rows')) THEN
        PERFORM coldfront._ddl(p_source, format('DROP RULE empty_rows ON %s', p_view));
    END IF;
END
$$;

-- Renames the columns of the base table and of the lake to match the view.
CREATE OR REPLACE FUNCTION coldfront._agree_on_names(p_view regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry  coldfront.tiered_views := coldfront._entry_of(p_view);
    v_table  regclass := coldfront._base_table(v_entry.foreign_table);
    v_column record;
BEGIN
    PERFORM coldfront._refuse_adopted(v_entry);
    FOR v_column IN SELECT * FROM coldfront._column_renames(p_view, v_table) LOOP
        PERFORM coldfront._rename_cold_column(v_entry, v_column.old_name, v_column.new_name);
        PERFORM coldfront._ddl(p_view,
                               format('ALTER TABLE %s RENAME %I TO %I', v_table, v_column.old_name, v_column.new_name));
    END LOOP;
END
$$;

-- Rejects the features that the view of a table would bypass, or that its replicated and saved definitions would lack.
CREATE OR REPLACE FUNCTION coldfront._refuse_for_view(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_what text := coalesce((SELECT CASE min(contype::text) WHEN 'f' THEN 'a foreign key'
                                                            WHEN 'p' THEN 'a primary key'
                                                            WHEN 'u' THEN 'a unique constraint' END
                               FROM pg_constraint
                              WHERE conrelid = p_table AND contype IN ('f', 'p', 'u')),
                            (SELECT format('the identity column %I GENERATED ALWAYS', attname)
                               FROM pg_attribute
                              WHERE attrelid = p_table AND attidentity = 'a' AND NOT attisdropped LIMIT 1),
                            (SELECT 'row security' FROM pg_class WHERE oid = p_table AND relrowsecurity),
                            (SELECT 'a parent' FROM pg_inherits WHERE inhrelid = p_table LIMIT 1));
BEGIN
    IF v_what IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: table % cannot have % because it is a view', p_table, v_what
            USING ERRCODE = '0A000',
                  HINT = concat(
                      'Make it a table with ALTER TABLE … SET ACCESS METHOD iceberg.',
                      CASE WHEN v_what IN ('a primary key', 'a unique constraint')
                           THEN ' To accept keys without enforcing them, SET coldfront.unchecked_keys = on.' END);
    END IF;
END
$$;

-- Copies the owner, privileges and comments from one view to another, skipping columns that the target lacks.
CREATE OR REPLACE FUNCTION coldfront._copy_view_properties(p_from regclass, p_to regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_item record;
BEGIN
    FOR v_item IN SELECT t.attname FROM pg_attribute t
                   WHERE t.attrelid = p_from AND t.attnum > 0 AND NOT t.attisdropped
                     AND (t.attacl IS NOT NULL OR col_description(p_from, t.attnum) IS NOT NULL)
                     AND NOT EXISTS (SELECT FROM pg_attribute n
                                      WHERE n.attrelid = p_to AND n.attname = t.attname AND NOT n.attisdropped) LOOP
        PERFORM coldfront._ddl(p_from, format('REVOKE ALL (%I) ON %s FROM PUBLIC', v_item.attname, p_from));
        PERFORM coldfront._ddl(p_from, format('COMMENT ON COLUMN %s.%I IS NULL', p_from, v_item.attname));
        FOR v_item IN SELECT v_item.attname, pg_get_userbyid(a.grantee) AS grantee
                        FROM pg_attribute t, aclexplode(t.attacl) AS a
                       WHERE t.attrelid = p_from AND t.attname = v_item.attname AND a.grantee <> 0 LOOP
            PERFORM coldfront._ddl(p_from,
                                   format('REVOKE ALL (%I) ON %s FROM %I', v_item.attname, p_from, v_item.grantee));
        END LOOP;
    END LOOP;
    PERFORM coldfront._copy_properties(p_from, p_to);
END
$$;

-- Returns an object that would be lost if a view were dropped, or NULL.
-- Creating it again could run its owner's code as a superuser.
CREATE OR REPLACE FUNCTION coldfront._view_user(p_view regclass) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce((SELECT object FROM coldfront._dependents(p_view) LIMIT 1), coldfront._row_type_user(p_view),
                    (SELECT format('trigger %I', tgname) FROM pg_trigger WHERE tgrelid = p_view LIMIT 1),
                    (SELECT format('rule %I', rulename) FROM pg_rewrite
                      WHERE ev_class = p_view AND rulename NOT IN ('_RETURN', 'empty_rows') LIMIT 1));
$$;

-- Earlier versions found the former view by its name, which another role could take.
DROP FUNCTION IF EXISTS coldfront._hide_base_table(regclass);

-- Puts a real table behind a view of its name. p_former is the view of an exposed table, and NULL for a new one.
CREATE OR REPLACE FUNCTION coldfront._hide_base_table(p_table regclass, p_former regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET extra_float_digits = 3 AS $$
DECLARE
    v_entry    coldfront.tiered_views := coldfront._entry_of(p_table);
    v_name     text := p_table::text;
    -- CREATE OR REPLACE VIEW can only append columns.
    v_is_kept  boolean := p_former IS NOT NULL
                          AND NOT EXISTS (SELECT "position", name, type, "collation" FROM coldfront._columns(p_former)
                                          EXCEPT
                                          SELECT "position", name, type, "collation" FROM coldfront._columns(p_table));
    v_owner    regrole := (SELECT relowner FROM pg_class WHERE oid = p_table);
    v_ties     text[];
BEGIN
    PERFORM coldfront._refuse_for_view(p_table);
    IF NOT v_is_kept AND coldfront._view_user(p_former) IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot change the columns of % because % depends on it',
            v_name, coldfront._view_user(p_former)
            USING ERRCODE = '2BP01', HINT = 'Drop it first, and create it again afterwards.';
    END IF;
    v_ties := coldfront._detach_sequences(p_table);
    PERFORM coldfront._ddl(p_table, format('ALTER TABLE %s RENAME TO %I', p_table, v_entry.foreign_table));
    PERFORM coldfront._ddl(p_table, format('ALTER TABLE %s SET SCHEMA coldfront_base', p_table));
    IF v_is_kept THEN
        PERFORM coldfront._ddl(p_table, format('ALTER VIEW %s RENAME TO %I', p_former, v_entry.table_name));
    END IF;
    PERFORM coldfront._ddl(p_table,
        format('CREATE OR REPLACE VIEW %s %s AS SELECT %s FROM %s', v_name, coldfront._with_clause(p_former),
               (SELECT string_agg(quote_ident(name), ', ' ORDER BY "position") FROM coldfront._columns(p_table)),
               p_table));
    IF p_former IS NULL THEN
        PERFORM coldfront._copy_properties(p_table, v_name::regclass), coldfront._revoke_all(p_table);
        PERFORM coldfront._ddl(p_table, format(
            'GRANT ALL ON %1$s TO %2$s; COMMENT ON TABLE %1$s IS NULL; ALTER TABLE %1$s REPLICA IDENTITY FULL',
            p_table, v_owner));
    ELSIF NOT v_is_kept THEN
        PERFORM coldfront._copy_view_properties(p_former, v_name::regclass);
        PERFORM coldfront._ddl(p_table, format('DROP VIEW %s', p_former));
    END IF;
    PERFORM coldfront._ddl(p_table, format('ALTER VIEW %s OWNER TO %s', v_name, v_owner));
    PERFORM coldfront._allow_empty_rows(v_name::regclass, p_table), coldfront._unguarded(p_table,
                                                                                         array_to_string(v_ties, '; '));
    PERFORM coldfront._require_exact_text(adbin, adrelid) FROM pg_attrdef WHERE adrelid = p_table;
    -- INSERT uses the defaults of the base table, but UPDATE … SET c = DEFAULT needs them on the view.
    PERFORM coldfront._on_heap_part(p_table,
                                    format('ALTER VIEW %s ALTER %I %s',
                                           v_name, name, coalesce('SET DEFAULT ' || expression, 'DROP DEFAULT')))
       FROM coldfront._columns(p_table), coldfront._column_expression(p_table, name) AS expression
      WHERE NOT generated AND expression IS DISTINCT FROM coldfront._column_expression(v_name::regclass, name);
END
$$;

-- Completes a TRUNCATE … RESTART IDENTITY.
CREATE OR REPLACE FUNCTION coldfront._restart_sequences(p_view regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._unguarded(p_view,
                                format('ALTER SEQUENCE %s RESTART', sequence)) FROM coldfront._sequences_of(p_view);
$$;

-- Creates a temporary table p_name with the definition that a view would have as a heap table, as the source of LIKE.
CREATE OR REPLACE FUNCTION coldfront._create_like_source(p_view regclass, p_name text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_source regclass := coldfront._view_source((coldfront._entry_of(p_view)).foreign_table);
    v_copy   regclass;
    v_item   record;
BEGIN
    -- INCLUDING CONSTRAINTS would fail on a whole-row reference.
    PERFORM coldfront._ddl(p_view,
        format('CREATE TEMPORARY TABLE %I (LIKE %s INCLUDING DEFAULTS INCLUDING GENERATED) USING heap',
               p_name, v_source));
    v_copy := format('pg_temp.%I', p_name);
    PERFORM coldfront._copy_checks(v_source, v_copy);
    FOR v_item IN SELECT * FROM coldfront._identities(p_view, v_source) LOOP
        PERFORM coldfront._ddl(p_view,
                               format('ALTER TABLE %1$s ALTER %2$I DROP DEFAULT; '
                                      'ALTER TABLE %1$s ALTER %2$I ADD GENERATED BY DEFAULT AS IDENTITY (%3$s)',
                                      v_copy, v_item."column",
                                      regexp_replace(coldfront._sequence_definition(v_item.sequence), '^AS \w+', '')));
    END LOOP;
    FOR v_item IN SELECT * FROM coldfront._column_renames(p_view, v_copy) LOOP
        PERFORM coldfront._ddl(p_view,
                               format('ALTER TABLE %s RENAME %I TO %I', v_copy, v_item.old_name, v_item.new_name));
    END LOOP;
END
$$;

-- Gives the source of LIKE the keys, privileges and comments of the relation that it stands for.
CREATE OR REPLACE FUNCTION coldfront._finish_like_source(p_view regclass, p_source regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._checks_to_keys(p_source), coldfront._copy_properties(p_view, p_source);
$$;
