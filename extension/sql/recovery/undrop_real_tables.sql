-- The parts of a saved definition that only real tables have. See recovery/undrop.sql.

-- Returns the indexes and the identity sequences of a relation, whose names must be unique in its schema.
CREATE OR REPLACE FUNCTION coldfront._named_parts(p_relation regclass) RETURNS SETOF regclass
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT indexrelid FROM pg_index WHERE indrelid = p_relation
    UNION ALL
    SELECT objid FROM pg_depend JOIN pg_sequence ON seqrelid = objid
     WHERE (classid, refclassid, refobjid, deptype) = ('pg_class'::regclass, 'pg_class'::regclass, p_relation, 'i');
$$;

-- Returns the statement that creates a heap table with the columns of a real table.
CREATE OR REPLACE FUNCTION coldfront._table_statement(p_table regclass) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('CREATE TABLE %s (%s) USING heap %s', p_table,
                  string_agg(concat_ws(' ', quote_ident(name), coldfront._declared_type(p_table, name),
                                       'COLLATE ' || "collation",
                                       CASE WHEN generated THEN format('GENERATED ALWAYS AS (%s) STORED', e)
                                            ELSE 'DEFAULT ' || e END,
                                       -- From PostgreSQL 18 on, NOT NULL is a constraint with a name.
                                       CASE WHEN not_null AND current_setting('server_version_num')::integer < 180000
                                            THEN 'NOT NULL' END), ', ' ORDER BY "position"),
                  (SELECT 'WITH (' || string_agg(format('%I = %L', option_name, option_value), ', ') || ')'
                     FROM pg_class, pg_options_to_table(reloptions)
                    WHERE oid = p_table AND option_name <> 'has_cold_rows'))
      FROM coldfront._columns(p_table), coldfront._column_expression(p_table, name) AS e;
$$;

-- Returns the statements that complete that table once it has its owner and constraints, and make it a real table.
-- Foreign keys are not validated, because their parents may have changed, and the cold rows are not readable yet.
CREATE OR REPLACE FUNCTION coldfront._real_table_statements(p_table regclass) RETURNS text[]
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_column record;
    v_state  record;
    v_all    text[];
BEGIN
    FOR v_column IN SELECT attname, attidentity, pg_get_serial_sequence(p_table::text, attname)::regclass AS sequence
                      FROM pg_attribute WHERE attrelid = p_table AND attidentity <> '' AND NOT attisdropped LOOP
        -- The sequence of a partition belongs to its parent.
        CONTINUE WHEN v_column.sequence IS NULL;
        EXECUTE format('SELECT last_value, is_called FROM %s', v_column.sequence) INTO v_state;
        v_all := v_all
                 || format('ALTER TABLE %s ALTER %I ADD GENERATED %s AS IDENTITY (SEQUENCE NAME %s %s)',
                           p_table, v_column.attname,
                           CASE v_column.attidentity WHEN 'a' THEN 'ALWAYS' ELSE 'BY DEFAULT' END, v_column.sequence,
                           regexp_replace(coldfront._sequence_definition(v_column.sequence), '^AS \w+', ''))
                 || format('SELECT setval(%L, %L, %L)', v_column.sequence, v_state.last_value, v_state.is_called);
    END LOOP;
    RETURN v_all || ARRAY(SELECT creation FROM coldfront._table_parts(p_table) WHERE kind IN ('index', 'policy'))
           || ARRAY(SELECT format('ALTER TABLE %s ADD CONSTRAINT %I %s %s', p_table, k.conname,
                                  pg_get_constraintdef(k.oid), CASE WHEN k.convalidated THEN 'NOT VALID' END)
                      FROM pg_constraint AS k
                      LEFT JOIN pg_constraint AS parent ON parent.oid = k.conparentid
                     WHERE k.conrelid = p_table AND k.contype = 'f' AND parent.conrelid IS DISTINCT FROM p_table)
           || (SELECT format(
                          'ALTER TABLE %s %s ROW LEVEL SECURITY, %s FORCE ROW LEVEL SECURITY, REPLICA IDENTITY %s, '
                          'SET ACCESS METHOD iceberg',
                          p_table, CASE WHEN relrowsecurity THEN 'ENABLE' ELSE 'DISABLE' END,
                          CASE WHEN NOT relforcerowsecurity THEN 'NO' END,
                          coalesce((SELECT format('USING INDEX %I', i.relname)
                                      FROM pg_index JOIN pg_class AS i ON i.oid = indexrelid
                                     WHERE indrelid = p_table AND indisreplident),
                                   CASE relreplident WHEN 'f' THEN 'FULL' WHEN 'd' THEN 'DEFAULT' ELSE 'NOTHING' END))
                 FROM pg_class
                WHERE oid = p_table);
END
$$;
