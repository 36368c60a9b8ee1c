-- Keys that are accepted but not enforced. See coldfront.unchecked_keys.

-- An unchecked key is kept as a CHECK constraint of the same name that is always true, so that PostgreSQL
-- renames, drops and dumps it with its columns.
CREATE OR REPLACE FUNCTION coldfront._key_to_check(p_key oid) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('ALTER TABLE %s DROP CONSTRAINT %2$I, ADD CONSTRAINT %2$I CHECK (true OR ROW(%L::text, %s) IS NULL)',
                  k.conrelid::regclass, k.conname, 'unchecked ' || split_part(pg_get_constraintdef(k.oid), ' (', 1),
                  (SELECT string_agg(quote_ident(a.attname), ', ' ORDER BY array_position(k.conkey, a.attnum))
                     FROM pg_attribute AS a WHERE a.attrelid = k.conrelid AND a.attnum = ANY (k.conkey)))
      FROM pg_constraint AS k WHERE k.oid = p_key;
$$;

-- The reverse of _key_to_check, for all keys of a table.
CREATE OR REPLACE FUNCTION coldfront._checks_to_keys(p_relation regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
DECLARE
    v_key record;
BEGIN
    FOR v_key IN
        SELECT k.conname, kind,
               (SELECT string_agg(quote_ident(a.attname), ', ' ORDER BY array_position(k.conkey, a.attnum))
                  FROM pg_attribute AS a
                 WHERE a.attrelid = k.conrelid AND a.attnum = ANY (k.conkey)) AS columns
          FROM pg_constraint AS k,
               substring(
                   pg_get_constraintdef(k.oid),
                   $re$^CHECK \(\(true OR \(ROW\('unchecked (PRIMARY KEY|UNIQUE|UNIQUE NULLS NOT DISTINCT)'$re$) AS kind
         WHERE k.conrelid = p_relation AND kind IS NOT NULL
    LOOP
        PERFORM coldfront._ddl(p_relation, format('ALTER TABLE %s DROP CONSTRAINT %I, ADD %s (%s)',
                                                  p_relation, v_key.conname, v_key.kind, v_key.columns));
    END LOOP;
END
$$;

-- Gives the source of LIKE the keys, privileges and comments of the relation that it stands for.
CREATE OR REPLACE FUNCTION coldfront._finish_like_source(p_table regclass, p_source regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._checks_to_keys(p_source), coldfront._copy_properties(p_table, p_source);
$$;
