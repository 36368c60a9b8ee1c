-- The columns of a relation, and the clauses that define them.

-- Returns the columns whose values are stored, in order. The lake lacks the dropped and the virtual ones.
-- "collation" is NULL for the type's default collation.
CREATE OR REPLACE FUNCTION coldfront._columns(p_rel regclass)
    RETURNS TABLE ("position" bigint, name name, type text, "collation" text, not_null boolean, generated boolean,
                   identity boolean)
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
    SELECT row_number() OVER (ORDER BY a.attnum), a.attname, format_type(a.atttypid, a.atttypmod),
           CASE WHEN a.attcollation <> t.typcollation THEN format('%I.%I', n.nspname, o.collname) END,
           a.attnotnull, a.attgenerated <> '', a.attidentity <> ''
      FROM pg_attribute a
      JOIN pg_type t ON t.oid = a.atttypid
      LEFT JOIN pg_collation o ON o.oid = a.attcollation
      LEFT JOIN pg_namespace n ON n.oid = o.collnamespace
     WHERE a.attrelid = p_rel AND a.attnum > 0 AND NOT a.attisdropped AND a.attgenerated <> 'v';
$$;

-- Returns a column's default or generation expression. This locks the table, so it must not be called while another
-- session holds an exclusive lock on it.
CREATE OR REPLACE FUNCTION coldfront._column_expression(p_rel regclass, p_column name) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._expression_text(d.adbin, d.adrelid)
      FROM pg_attribute a
      JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
     WHERE a.attrelid = p_rel AND a.attname = p_column AND NOT a.attisdropped;
$$;

-- Returns a hash that changes when a column is added, dropped or renamed, or changes its type.
CREATE OR REPLACE FUNCTION coldfront._columns_hash(p_rel regclass) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
    SELECT md5(string_agg(quote_ident(name) || ' ' || type || ' ' || generated, ',' ORDER BY "position"))
      FROM coldfront._columns(p_rel);
$$;

-- Returns the type of a column without its modifier, or the base type if that is a domain.
CREATE OR REPLACE FUNCTION coldfront._base_type_of(p_table regclass, p_column name) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
    WITH RECURSIVE types (type, depth) AS (
        SELECT atttypid, 0 FROM pg_attribute
         WHERE (attrelid, attname) = (p_table, p_column) AND attnum > 0 AND NOT attisdropped
        UNION ALL
        SELECT typbasetype, depth + 1 FROM types JOIN pg_type ON oid = type AND typtype = 'd')
    SELECT format_type(type, NULL) FROM types ORDER BY depth DESC LIMIT 1;
$$;

-- Returns the COLLATE clause for a column definition, or an empty string for the type's default collation.
CREATE OR REPLACE FUNCTION coldfront._collate(p_type oid, p_collation oid) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN typcollation <> p_collation THEN format(' COLLATE %s', p_collation::regcollation) ELSE '' END
      FROM pg_type
     WHERE oid = p_type;
$$;

-- Returns the OPTIONS clause that gives a foreign table or a column these options, or NULL.
CREATE OR REPLACE FUNCTION coldfront._options_clause(p_options text[]) RETURNS text
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT ' OPTIONS (' || string_agg(format('%I %L', option_name, option_value), ', ') || ')'
      FROM pg_options_to_table(p_options);
$$;
