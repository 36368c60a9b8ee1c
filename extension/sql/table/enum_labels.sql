-- Rewrites the cold rows of a real table when a label of an enum is renamed.
-- extension/src/ddl/alter_type/enum_labels.rs calls these functions as a superuser, with the table locked and the DDL
-- guards suspended.

-- Moves the cold rows that may have a label to a temporary table, which stores enum values as OIDs. p_nested lists the
-- columns that have the enum inside arrays or composite values.
CREATE OR REPLACE FUNCTION coldfront._take_labeled_rows(p_table regclass, p_plain text[], p_nested text[], p_label text)
    RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    v_entry coldfront.tiered_views := coldfront._entry_of(p_table);
    v_cold  regclass := coldfront._foreign_table(v_entry.foreign_table);
    v_taken text := format('pg_temp.coldfront_%s', p_table::oid);
    -- The text of a nested value escapes quotes and backslashes, but has the other parts of a label unchanged.
    v_part  text := (SELECT p FROM regexp_split_to_table(p_label, '["\\]') AS p ORDER BY length(p) DESC LIMIT 1);
    -- A cast to text could be a function of the type's owner, whereas concat() uses the output function.
    v_test  text := array_to_string(
        ARRAY(SELECT format('concat(%I) = %L', c, p_label) FROM unnest(p_plain) AS c
              UNION ALL SELECT format('strpos(concat(%I), %L) > 0', c, v_part) FROM unnest(p_nested) AS c), ' OR ');
    v_count bigint;
    v_outdated jsonb;
BEGIN
    PERFORM coldfront._invalidate_attempts(v_entry.schema_name, v_entry.table_name);
    PERFORM coldfront._follow_renamed_label(p_table, false);
    PERFORM coldfront._drop_stubs(v_entry, p_drains => true, p_ends_snapshots => true);
    PERFORM coldfront._ddl(p_table,
        format('CREATE TABLE %1$s (LIKE %2$s) USING heap; ALTER TABLE %1$s OWNER TO %3$s', v_taken, v_cold,
               (SELECT relowner::regrole FROM pg_class WHERE oid = p_table)));
    v_count := coldfront._as_owner(p_table,
        format('INSERT INTO %s SELECT * FROM %s WHERE %s', v_taken, v_cold, v_test));
    IF v_count > 0 THEN
        IF coldfront._as_owner(p_table, format('DELETE FROM %s WHERE %s', v_cold, v_test)) <> v_count THEN
            RAISE EXCEPTION 'coldfront: the cold rows of % changed while an enum value was being renamed', p_table
                USING ERRCODE = '40001';
        END IF;
    END IF;
    -- No row needs a recorded default with the label any more, but it would apply to a file that another program
    -- appends without the column. That program must see the column from now on.
    SELECT jsonb_agg(key) INTO v_outdated
      FROM coldfront._describe_lake_table(v_entry.iceberg_table) AS d, jsonb_array_elements(d -> 'columns') AS f,
           coldfront._column_of_alias(f ->> 'name') AS name, concat('coldfront.initial-default.', f ->> 'id') AS key,
           coldfront._default_bytes(d -> 'properties' ->> key) AS stored
     WHERE name = ANY (p_plain) AND stored = convert_to(p_label, 'UTF8')
        OR name = ANY (p_nested) AND position(convert_to(v_part, 'UTF8') IN stored) > 0;
    IF v_outdated IS NOT NULL THEN
        PERFORM coldfront._lake_action(v_entry.iceberg_table, 'remove_properties', v_outdated);
        PERFORM coldfront._write_lake_table(v_entry.iceberg_table, '["write_defaults"]');
    END IF;
END
$$;

-- Writes those rows back, once the label has its new name.
CREATE OR REPLACE FUNCTION coldfront._return_labeled_rows(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    v_cold  regclass := coldfront._foreign_table((coldfront._entry_of(p_table)).foreign_table);
    v_taken regclass := format('pg_temp.coldfront_%s', p_table::oid);
BEGIN
    PERFORM coldfront._as_owner(p_table, format('INSERT INTO %s TABLE %s', v_cold, v_taken))
      WHERE pg_relation_size(v_taken) > 0;
    PERFORM coldfront._ddl(p_table, format('DROP TABLE %s', v_taken));
    PERFORM coldfront._follow_renamed_label(p_table, true);
    -- Plans have the labels of their constants in the engine's SQL.
    PERFORM coldfront._create_stubs(p_table), coldfront._forget_plans(p_table), coldfront._forget_plans(v_cold);
END
$$;

-- Earlier snapshots keep the old label, so time travel must not reach them. The last committed one stays valid unless
-- the transaction has changed it.
CREATE OR REPLACE FUNCTION coldfront._outdate_labels(p_table regclass, p_has_changed boolean) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._set_lake_property(iceberg_table, 'coldfront.labels-since-sequence',
                                        ((coldfront._lake_growth(iceberg_table))[3] + p_has_changed::integer)::text)
      FROM coldfront._entry_of(p_table);
$$;
