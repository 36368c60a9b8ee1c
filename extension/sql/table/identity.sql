-- The sequences of a view. A view cannot have identity columns, so each is stored as a serial column whose sequence is
-- marked by a comment, which extension/src/ddl/identity.rs reads too.
-- While ALTER TABLE runs, it is an identity column of the base table.

-- Returns the sequences that are owned by columns of a relation, such as serial columns.
CREATE OR REPLACE FUNCTION coldfront._sequences_of(p_relation regclass) RETURNS TABLE (sequence regclass, "column" name)
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT s.oid::regclass, a.attname
      FROM pg_depend AS d
      JOIN pg_class AS s ON s.oid = d.objid AND s.relkind = 'S'
      JOIN pg_attribute AS a ON a.attrelid = d.refobjid AND a.attnum = d.refobjsubid
     WHERE d.refobjid = p_relation AND d.classid = 'pg_class'::regclass AND d.refclassid = 'pg_class'::regclass
       AND d.deptype = 'a';
$$;

-- The options of CREATE SEQUENCE that reproduce a sequence.
CREATE OR REPLACE FUNCTION coldfront._sequence_definition(p_sequence regclass) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('AS %s INCREMENT %s MINVALUE %s MAXVALUE %s START %s CACHE %s %s', seqtypid::regtype, seqincrement,
                  seqmin, seqmax, seqstart, seqcache, CASE WHEN seqcycle THEN 'CYCLE' ELSE 'NO CYCLE' END)
      FROM pg_sequence
     WHERE seqrelid = p_sequence;
$$;

CREATE OR REPLACE FUNCTION coldfront._sequence_state(p_sequence regclass, OUT last_value bigint, OUT is_called boolean)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT *
      FROM coldfront._read_as_owner(ARRAY[p_sequence], format('SELECT last_value, is_called FROM %s', p_sequence))
           AS s (last_value bigint, is_called boolean);
$$;

CREATE OR REPLACE FUNCTION coldfront._mark_identity(p_sequence regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._ddl(p_sequence,
                           format('COMMENT ON SEQUENCE %s IS %L', p_sequence, 'Numbers an identity column.'));
END
$$;

CREATE OR REPLACE FUNCTION coldfront._is_identity(p_sequence regclass) RETURNS boolean
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT obj_description(p_sequence, 'pg_class') IS NOT DISTINCT FROM 'Numbers an identity column.';
$$;

-- Returns the identity columns of a view, given the table with its defaults. Release 0.2.0 let users drop their default
-- or NOT NULL, which ends the identity.
CREATE OR REPLACE FUNCTION coldfront._identities(p_view regclass, p_cold regclass)
    RETURNS TABLE (sequence regclass, "column" name)
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
    SELECT s.*
      FROM coldfront._sequences_of(p_view) AS s
      JOIN pg_attribute AS a ON (a.attrelid, a.attname) = (p_cold, s."column") AND a.attnotnull
      JOIN pg_attrdef AS e ON (e.adrelid, e.adnum) = (a.attrelid, a.attnum)
     WHERE coldfront._is_identity(s.sequence)
       AND pg_get_expr(e.adbin, e.adrelid)
           = format($text$nextval('%s'::regclass)$text$, replace(s.sequence::text, $q$'$q$, $q$''$q$));
$$;

-- Drops the defaults of a table that use sequences.
-- Its view owns those, so the defaults would prevent it from being dropped.
CREATE OR REPLACE FUNCTION coldfront._drop_sequence_defaults(p_table regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._unguarded(p_table, format('ALTER TABLE %s ALTER %I DROP DEFAULT', p_table, a.attname))
      FROM pg_attrdef AS d JOIN pg_attribute AS a ON a.attrelid = d.adrelid AND a.attnum = d.adnum
     WHERE d.adrelid = p_table AND a.attgenerated = ''
       AND EXISTS (SELECT FROM pg_depend AS p JOIN pg_class AS c ON c.oid = p.refobjid AND c.relkind = 'S'
                    WHERE p.classid = 'pg_attrdef'::regclass AND p.objid = d.oid);
$$;
