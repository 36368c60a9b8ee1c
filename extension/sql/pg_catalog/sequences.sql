-- Converts between serial and identity columns without replacing their sequences. See table/identity.sql.

-- Turns a column that _identities has returned into an identity column of p_table, which owns the sequence.
CREATE OR REPLACE FUNCTION coldfront._serial_to_identity(p_table regclass, p_column name, p_sequence regclass)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._unguarded(p_table, format('ALTER TABLE %s ALTER %I DROP DEFAULT', p_table, p_column));
    UPDATE pg_attribute SET attidentity = 'd' WHERE (attrelid, attname) = (p_table, p_column);
    UPDATE pg_depend SET deptype = 'i'
     WHERE (classid, objid, refobjid, deptype) = ('pg_class'::regclass, p_sequence, p_table, 'a');
END
$$;

-- Detaches the sequences of a table, whose identity columns become serial columns. Returns the statements that attach
-- them to the relation that has its name by then.
CREATE OR REPLACE FUNCTION coldfront._detach_sequences(p_table regclass) RETURNS text[]
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_item record;
    v_ties text[] := '{}';
BEGIN
    FOR v_item IN DELETE FROM pg_depend USING pg_sequence, pg_attribute
                   WHERE (classid, objid, refclassid, refobjid)
                         = ('pg_class'::regclass, seqrelid, 'pg_class'::regclass, p_table)
                     AND (attrelid, attnum) = (refobjid, refobjsubid)
                  RETURNING objid::regclass AS sequence, attname, deptype LOOP
        IF v_item.deptype = 'i' THEN
            UPDATE pg_attribute SET attidentity = '' WHERE (attrelid, attname) = (p_table, v_item.attname);
            PERFORM coldfront._ddl(p_table,
                format('ALTER TABLE %s ALTER %I SET DEFAULT nextval(%L)', p_table, v_item.attname, v_item.sequence));
            PERFORM coldfront._mark_identity(v_item.sequence);
        END IF;
        v_ties := v_ties || format('ALTER SEQUENCE %s OWNED BY %s.%I', v_item.sequence, p_table, v_item.attname);
    END LOOP;
    RETURN v_ties;
END
$$;
