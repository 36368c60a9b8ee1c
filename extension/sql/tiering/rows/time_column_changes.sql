-- Keeps a table that is tiered by rows working when a migration renames, converts or drops its time column.

-- Returns a cutoff as a value of the time column's new type, or NULL if that type cannot hold the same times.
CREATE OR REPLACE FUNCTION coldfront._converted_cutoff(p_table regclass, p_column name, p_cutoff text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_config coldfront.partition_config := coldfront._row_lifecycle(p_table);
    v_type   text;
    v_cutoff text;
BEGIN
    v_type := coldfront._time_type(p_table, p_column);
    PERFORM coldfront._check_lifecycle(v_config, v_type) WHERE v_config.time_column IS NOT NULL;
    IF coldfront._hides_lake(p_table) THEN
        RETURN coldfront._key_min(v_type);
    END IF;
    EXECUTE format('SELECT $1::%s::text', v_type) INTO v_cutoff USING p_cutoff;
    -- A float would print a Unix time with an exponent, which a later conversion to an integer could not read.
    RETURN CASE WHEN coldfront._is_number_type(v_type) THEN p_cutoff ELSE v_cutoff END;
EXCEPTION WHEN data_exception OR feature_not_supported THEN
    RETURN NULL;
END
$$;

-- Raises an error if retention needs a column that is about to be lost as the time column.
CREATE OR REPLACE FUNCTION coldfront._keep_for_retention(p_table oid, p_column text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_config coldfront.partition_config := coldfront._row_lifecycle(p_table);
BEGIN
    IF v_config.time_column = p_column AND v_config.retention_period IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot drop column % of % or convert it in that way, because retention needs it',
            quote_ident(p_column), coldfront._configured_table(v_config)
            USING ERRCODE = '0A000', HINT = 'Remove the retention period, or call coldfront.untier_table() first.';
    END IF;
END
$$;

-- Goes on without a time column, so that the migration succeeds. All hot rows count as written now.
CREATE OR REPLACE FUNCTION coldfront._give_up_time_column(p_table regclass, p_column name) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry  coldfront.tiered_views := coldfront._entry_of(p_table);
    v_config coldfront.partition_config := coldfront._row_lifecycle(p_table);
BEGIN
    PERFORM coldfront._keep_for_retention(p_table, p_column);
    -- Nothing would hide them any more. The CASCADE of a domain has already taken the column that tells them apart.
    PERFORM coldfront._refuse_hidden_rows(p_table)
       FROM coldfront._columns(coldfront._foreign_table(v_entry.foreign_table)) WHERE name = p_column;
    PERFORM coldfront._unguarded(p_table,
                                 format('ALTER FOREIGN TABLE %s OPTIONS (SET time_column ''xmin'', SET cutoff %L)',
                                        coldfront._cold_name(v_entry.foreign_table),
                                        CASE WHEN coldfront._hides_lake(p_table) THEN '-infinity' ELSE '0' END));
    -- An older snapshot may see rows in the heap that have moved although they are above the new cutoff.
    PERFORM coldfront._note_lower_cutoff(v_entry.iceberg_table, pg_current_xact_id()::text::bigint);
    DELETE FROM coldfront.row_pass WHERE iceberg_table = v_entry.iceberg_table;
    UPDATE coldfront.partition_config SET time_column = 'xmin', part_mode = 'time', id_scheme = NULL
     WHERE (schema_name, table_name) = (v_config.schema_name, v_config.table_name) AND time_column <> 'xmin';
    IF FOUND THEN
        RAISE WARNING 'coldfront: % has lost its time column %, and is now tiered by the time since a row was written',
            coldfront._configured_table(v_config), quote_ident(p_column)
            USING HINT = 'To tier it by another column, call coldfront.untier_table() and coldfront.tier_table().';
    END IF;
END
$$;

-- This runs while the table already has its new columns, and the lake still has the former ones.
--
-- A conversion need not keep the order of the values, because the rewrite returns to the heap all rows that end up
-- at or above the converted cutoff.
CREATE OR REPLACE FUNCTION coldfront._follow_time_column(p_table regclass, p_renames jsonb, p_dropped text[])
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_tier   record := coldfront._table(coldfront._entry_of(p_table));
    v_column name := v_tier.time_column;
    v_config coldfront.partition_config;
    v_cutoff text;
BEGIN
    IF p_renames ? v_column THEN
        PERFORM coldfront._unguarded(p_table, format('ALTER FOREIGN TABLE %s OPTIONS (SET time_column %L)',
                                                     v_tier.foreign_table, p_renames ->> v_column));
        v_config := coldfront._row_lifecycle(p_table);
        UPDATE coldfront.partition_config SET time_column = p_renames ->> v_column
         WHERE (schema_name, table_name) = (v_config.schema_name, v_config.table_name);
    ELSIF v_column = ANY (p_dropped) THEN
        PERFORM coldfront._give_up_time_column(p_table, v_column);
    ELSIF (SELECT count(DISTINCT atttypid) FROM pg_attribute
            WHERE attname = v_column AND attrelid IN (p_table, v_tier.foreign_table)) > 1 THEN
        v_cutoff := coldfront._converted_cutoff(p_table, v_column, v_tier.cutoff);
        IF v_cutoff IS NULL THEN
            PERFORM coldfront._give_up_time_column(p_table, v_column);
        ELSE
            PERFORM coldfront._write_row_cutoff(p_table, v_cutoff);
        END IF;
    END IF;
END
$$;

-- Runs after a rewrite. If its USING clause has changed the unit of Unix times, retention could take new rows for old.
CREATE OR REPLACE FUNCTION coldfront._follow_time_unit(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_config coldfront.partition_config := coldfront._row_lifecycle(p_table);
BEGIN
    IF coldfront._per_second(v_config.id_scheme) IS NULL THEN
        RETURN;
    ELSIF coldfront._guess_time_unit(p_table, v_config.time_column) <> v_config.id_scheme THEN
        PERFORM coldfront._give_up_time_column(p_table, v_config.time_column);
    END IF;
END
$$;
