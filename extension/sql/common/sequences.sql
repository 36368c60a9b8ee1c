-- The sequences that the columns of a table own.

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
