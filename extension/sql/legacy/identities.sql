-- A view cannot have identity columns, so earlier releases stored each as a serial column, and marked its sequence with
-- a comment.

-- Returns those columns of a relation, given the one with its defaults. Release 0.2.0 let users drop their default or
-- NOT NULL, which ended the identity.
CREATE OR REPLACE FUNCTION coldfront._identities(p_table regclass, p_source regclass)
    RETURNS TABLE (sequence regclass, "column" name)
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
    SELECT s.*
      FROM coldfront._sequences_of(p_table) AS s
      JOIN pg_attribute AS a ON (a.attrelid, a.attname) = (p_source, s."column") AND a.attnotnull
      JOIN pg_attrdef AS e ON (e.adrelid, e.adnum) = (a.attrelid, a.attnum)
     WHERE obj_description(s.sequence, 'pg_class') = 'Numbers an identity column.'
       -- Any owner can write that comment, and the text of the default does not show a cast.
       AND a.atttypid IN ('smallint'::regtype, 'integer'::regtype, 'bigint'::regtype)
       AND pg_get_expr(e.adbin, e.adrelid)
           = format($text$nextval('%s'::regclass)$text$, replace(s.sequence::text, $q$'$q$, $q$''$q$));
$$;

-- Makes them identity columns of a table that owns their sequences. Its writers then need no privilege on those.
CREATE OR REPLACE FUNCTION coldfront._restore_identities(p_table regclass, p_source regclass DEFAULT NULL) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v record;
BEGIN
    FOR v IN SELECT * FROM coldfront._identities(p_table, coalesce(p_source, p_table)) LOOP
        PERFORM coldfront._unguarded(p_table, format(
            'ALTER TABLE %1$s ALTER %2$I DROP DEFAULT; COMMENT ON SEQUENCE %3$s IS NULL', p_table, v."column",
            v.sequence));
        -- Up to release 0.5.0, everyone could use the sequence.
        PERFORM coldfront._ddl(p_table, format('REVOKE USAGE ON SEQUENCE %s FROM PUBLIC', v.sequence))
          WHERE has_sequence_privilege('public', v.sequence, 'USAGE');
        UPDATE pg_attribute SET attidentity = 'd' WHERE (attrelid, attname) = (p_table, v."column");
        UPDATE pg_depend SET deptype = 'i'
         WHERE (classid, objid, refobjid, deptype) = ('pg_class'::regclass, v.sequence, p_table, 'a');
    END LOOP;
END
$$;
