-- Validation of partitioned tables. It runs when a table is registered, and again when it is converted to a tiered
-- table.

-- Checks that the values of a configuration are consistent.
CREATE OR REPLACE FUNCTION coldfront._check_lifecycle(p_config coldfront.partition_config, p_key_type text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name     text := format('%I.%I', p_config.schema_name, p_config.table_name);
    v_expected text := CASE WHEN p_config.id_scheme = 'uuidv7' THEN 'uuid'
                            WHEN (p_config.id_scheme, p_key_type) = ('seconds', 'integer') THEN 'integer'
                            WHEN coldfront._per_second(p_config.id_scheme) IS NOT NULL
                                 AND p_key_type IN ('real', 'double precision', 'numeric') THEN p_key_type
                            WHEN p_config.id_scheme IS NOT NULL THEN 'bigint' END;
BEGIN
    IF p_config.hot_period < interval '0' OR p_config.retention_period <= interval '0' THEN
        RAISE EXCEPTION
            'coldfront: periods of % must be positive, but the hot period is % and the retention period is %',
            v_name, coalesce(p_config.hot_period::text, 'none'), coalesce(p_config.retention_period::text, 'none')
            USING ERRCODE = '22023', HINT = 'Specify an interval such as "3 months", or NULL to disable the period.';
    END IF;
    IF p_config.premake NOT BETWEEN 0 AND 1000 THEN
        RAISE EXCEPTION 'coldfront: premake of % must be between 0 and 1000 periods, not %', v_name, p_config.premake
            USING ERRCODE = '22023', HINT = 'This is the number of future partitions to create. The default is 4.';
    END IF;
    IF (p_config.part_mode = 'id') <> (p_config.id_scheme IS NOT NULL) THEN
        RAISE EXCEPTION 'coldfront: part_mode % of % %', p_config.part_mode, v_name,
            CASE WHEN p_config.id_scheme IS NULL THEN 'needs an id scheme' ELSE 'takes no id scheme' END
            USING ERRCODE = '22023',
                  HINT = 'Mode "id" requires a unit from seconds to nanoseconds, or the scheme snowflake or uuidv7. '
                         'Mode "time" does not use a scheme.';
    END IF;
    IF p_config.retention_period <= p_config.hot_period THEN
        RAISE EXCEPTION 'coldfront: the retention period of % (%) is not longer than its hot period (%)',
            v_name, p_config.retention_period, p_config.hot_period
            USING ERRCODE = '22023',
                  HINT = 'Rows would be deleted before they are archived. '
                         'To drop old partitions without archiving, omit the hot period.';
    END IF;
    IF p_config.hot_period IS NOT NULL AND p_config.expiration = 'detach' THEN
        RAISE EXCEPTION 'coldfront: cannot use expiration "detach" for % because it has a hot period', v_name
            USING ERRCODE = '22023',
                  HINT = 'Archived partitions are dropped once Iceberg holds their rows; '
                         'expired cold rows are deleted.';
    END IF;
    IF p_config.time_column = 'xmin' THEN
        IF p_config.retention_period IS NOT NULL OR p_config.id_scheme IS NOT NULL THEN
            RAISE EXCEPTION 'coldfront: % has no time column, so it cannot have a retention period or a time unit',
                v_name
                USING ERRCODE = '22023',
                      HINT = 'Iceberg does not record when a row was written. Name a time column, or delete old rows '
                             'yourself.';
        END IF;
        RETURN;
    END IF;
    IF v_expected IS NULL AND (p_key_type = 'uuid' OR coldfront._is_number_type(p_key_type)) THEN
        RAISE EXCEPTION 'coldfront: the time column of % has type %, which is not a timestamp or a date',
            v_name, p_key_type
            USING ERRCODE = '22023',
                  HINT = CASE p_key_type
                             WHEN 'uuid' THEN 'Use the id scheme uuidv7 only if the values are UUIDs of version 7.'
                             ELSE 'Set time_unit, or the id scheme, to seconds, milliseconds, microseconds or '
                                  'nanoseconds for Unix times. Use snowflake only if the values are snowflake ids '
                                  '(milliseconds shifted left by 22 bits). Serial numbers are not times, so pass '
                                  'time_column => ''xmin'' to tier by the time since a row was written.' END;
    END IF;
    IF v_expected <> p_key_type THEN
        RAISE EXCEPTION
            'coldfront: id scheme % requires a partition column of type %, but the partition column of % has type %',
            p_config.id_scheme, v_expected, v_name, p_key_type
            USING ERRCODE = '22023';
    END IF;
    IF p_config.period = 'hourly' AND p_key_type = 'date' THEN
        RAISE EXCEPTION 'coldfront: cannot create hourly partitions for % because its partition column is a date',
            v_name
            USING ERRCODE = '22023';
    END IF;
END
$$;

-- Rejects partition trees that the archiver cannot manage, with or without tiering.
CREATE OR REPLACE FUNCTION coldfront._check_tree(p_schema text, p_table text, p_root regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_found record;
    v_key   record;
BEGIN
    PERFORM coldfront._refuse_reserved_schema(p_schema);
    SELECT schema_name, table_name INTO v_found FROM (
        SELECT schema_name, table_name FROM coldfront.partition_config
        UNION ALL SELECT schema_name, table_name FROM coldfront.tiered_views) AS r
     WHERE lower(schema_name) = lower(p_schema) AND lower(table_name) = lower(p_table)
       AND (schema_name, table_name) IS DISTINCT FROM (p_schema::name, p_table::name) LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: %.% differs only in case from the registered %.%', quote_ident(p_schema),
            quote_ident(p_table), quote_ident(v_found.schema_name), quote_ident(v_found.table_name)
            USING ERRCODE = '42710', HINT = 'Rename one of them.';
    END IF;
    SELECT table_name INTO v_found FROM coldfront.tiered_views WHERE schema_name = p_schema AND hot_table = p_table;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: %.% holds the hot rows of %.%',
            quote_ident(p_schema), quote_ident(p_table), quote_ident(p_schema), quote_ident(v_found.table_name)
            USING ERRCODE = '42710', HINT = 'Register the tiered table, or change its lifecycle, instead.';
    END IF;
    IF (SELECT relispartition FROM pg_class WHERE oid = format('%I.%I', p_schema, p_table)::regclass) THEN
        RAISE EXCEPTION 'coldfront: % is itself a partition', p_root
            USING ERRCODE = '0A000', HINT = 'Register the root of the partition tree.';
    END IF;
    v_key := coldfront._range_key(p_root);
    SELECT c.oid::regclass AS relation, c.relpersistence, c.relkind INTO v_found
      FROM pg_partition_tree(p_root) t JOIN pg_class c ON c.oid = t.relid
     WHERE c.relkind NOT IN ('p', 'r')
        -- If it was added later, such a partition stops archiving only when it is due. See _check_archivable.
        OR c.relpersistence <> 'p' AND NOT EXISTS (SELECT FROM coldfront.tiered_views
                                                    WHERE (schema_name, table_name) = (p_schema, p_table))
           AND NOT EXISTS (SELECT FROM coldfront.partition_config
                            WHERE (schema_name, table_name) = (p_schema, p_table) AND hot_period IS NOT NULL
                              AND time_column IS NULL)
     ORDER BY 1 LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: % is %', v_found.relation, CASE WHEN v_found.relpersistence = 'u' THEN 'unlogged'
            WHEN v_found.relpersistence = 't' THEN 'temporary' ELSE 'not a table' END
            USING ERRCODE = '0A000', HINT = 'Only ordinary, logged tables can be managed.';
    END IF;
    SELECT t.relid AS relation INTO v_found
      FROM pg_partition_tree(p_root) t, (SELECT CASE WHEN v_key.list_column IS NULL THEN 1 ELSE 2 END AS depth) AS d
     WHERE t.level > d.depth OR (t.level = d.depth AND NOT t.isleaf) LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: partition % is at an unsupported level of %', v_found.relation, p_root
            USING ERRCODE = '0A000',
                  HINT = 'The partition tree must have the form RANGE(time) or LIST(key) -> RANGE(time).';
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._check_config() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_root  regclass;
    v_parts text[];
BEGIN
    NEW.makes_partitions := NEW.makes_partitions OR (NEW.premake <> OLD.premake) IS TRUE;
    IF NEW.time_column IS NOT NULL THEN
        PERFORM coldfront._raise_obstacle(o) FROM coldfront._row_obstacles(NEW, NULL) AS o;
        PERFORM coldfront._check_ids(NEW, false) WHERE NEW.retention_period IS NOT NULL;
        NEW.restores_rows := coldfront._has_rows_to_restore(NEW);
        PERFORM coldfront._unsettle_restore(coldfront._configured_table(NEW)) WHERE NEW.hot_period <> OLD.hot_period;
        RETURN NEW;
    END IF;
    v_root := coldfront._hot_table(NEW.schema_name, NEW.table_name);
    PERFORM coldfront._check_tree(NEW.schema_name, NEW.table_name, v_root);
    PERFORM coldfront._check_lifecycle(NEW, (coldfront._range_key(v_root)).key_type);
    -- It must remain possible to turn off the retention of a table that was registered by mistake.
    -- An upsert has no OLD here.
    IF NEW.retention_period IS NOT NULL
       OR NOT EXISTS (SELECT FROM coldfront.partition_config AS c
                       WHERE (c.schema_name, c.table_name) = (NEW.schema_name, NEW.table_name)
                         AND c.retention_period IS NOT NULL) THEN
        PERFORM coldfront._check_ids(NEW, false);
    END IF;
    IF NEW.sub_partition_source IS NOT NULL THEN
        v_parts := parse_ident(NEW.sub_partition_source);
        IF cardinality(v_parts) <> 3
           OR NOT EXISTS (
               SELECT FROM pg_attribute
                WHERE attrelid = to_regclass(format('%I.%I', v_parts[1], v_parts[2])) AND attname = v_parts[3]) THEN
            RAISE EXCEPTION 'coldfront: sub_partition_source "%" of %.% is not an existing schema.table.column',
                NEW.sub_partition_source, quote_ident(NEW.schema_name), quote_ident(NEW.table_name)
                USING ERRCODE = '22023';
        END IF;
        IF (coldfront._range_key(v_root)).list_column IS NULL THEN
            RAISE EXCEPTION 'coldfront: cannot set sub_partition_source because %.% is not partitioned by LIST',
                quote_ident(NEW.schema_name), quote_ident(NEW.table_name) USING ERRCODE = '22023';
        END IF;
    END IF;
    IF NEW.hot_period IS NOT NULL THEN
        PERFORM coldfront._check_tierable(NEW.schema_name, NEW.table_name, v_root);
    ELSIF EXISTS (SELECT FROM coldfront.tiered_views
                   WHERE schema_name = NEW.schema_name AND table_name = NEW.table_name) THEN
        RAISE EXCEPTION 'coldfront: tiered table %.% must have a hot period',
            quote_ident(NEW.schema_name), quote_ident(NEW.table_name)
            USING ERRCODE = '22023',
                  HINT = 'Restore its cold rows and call coldfront.drop_iceberg_table() to end tiering.';
    END IF;
    RETURN NEW;
END
$$;
-- A restore loads the configuration before the tables are complete, so the check is skipped. A restore is recognized by
-- the settings at the start of every dump.
CREATE OR REPLACE TRIGGER check_config BEFORE INSERT ON coldfront.partition_config FOR EACH ROW
    WHEN (pg_catalog.current_setting('check_function_bodies') = 'on'
          OR pg_catalog.current_setting('search_path') NOT IN ('', '""'))
    EXECUTE FUNCTION coldfront._check_config();
-- A dump has no UPDATE, so a session that has kept its settings is checked like any other.
CREATE OR REPLACE TRIGGER check_config_change BEFORE UPDATE OF period, hot_period, retention_period, premake,
    part_mode, id_scheme, id_epoch, sub_partition_source, expiration ON coldfront.partition_config FOR EACH ROW
    EXECUTE FUNCTION coldfront._check_config();

-- The background worker runs the archiver as a superuser, so only the owner of a table may direct it.
CREATE OR REPLACE FUNCTION coldfront._check_automatic() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT pg_has_role(coalesce((SELECT c.relowner FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace
                                  WHERE (n.nspname, c.relname) = (NEW.schema_name, NEW.table_name)), 10), 'USAGE') THEN
        -- Other administrators may still direct an archiver of their own.
        IF NOT NEW.is_automatic THEN
            NEW.server_fallback := false;
            RETURN NEW;
        END IF;
        RAISE EXCEPTION 'coldfront: must be owner of table %.% to change its automatic lifecycle',
            quote_ident(NEW.schema_name), quote_ident(NEW.table_name)
            USING ERRCODE = '42501';
    END IF;
    RETURN NEW;
END
$$;
CREATE OR REPLACE TRIGGER check_automatic BEFORE INSERT OR UPDATE ON coldfront.partition_config
    FOR EACH ROW WHEN (NEW.is_automatic OR NEW.server_fallback) EXECUTE FUNCTION coldfront._check_automatic();
