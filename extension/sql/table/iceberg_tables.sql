-- Functions that create and drop decoupled tables, which store all their rows in Iceberg.

CREATE OR REPLACE FUNCTION coldfront._iceberg_storage_type(p_type text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_iceberg_storage_type_wrapper';
COMMENT ON FUNCTION coldfront._iceberg_storage_type IS
    'Returns the engine''s type for a PostgreSQL type, or raises 0A000 ("feature_not_supported"). Any role can call '
    'it';

-- Returns the type of a column with its declared dimensions, which format_type() omits.
CREATE OR REPLACE FUNCTION coldfront._declared_type(p_relation regclass, p_column name) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT format_type(atttypid, atttypmod) || repeat('[]', attndims - 1)
      FROM pg_attribute
     WHERE attrelid = p_relation AND attname = p_column;
$$;

CREATE OR REPLACE FUNCTION coldfront._iceberg_type(p_type text) RETURNS jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_iceberg_type_wrapper';

-- Checks the types and the partition terms of a new Iceberg table. p_keys are the terms that will be applied later.
CREATE OR REPLACE FUNCTION coldfront._table_definition(p_names text[], p_types text[], p_partition_by text[],
                                                       p_keys text[]) RETURNS jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_table_definition_wrapper';

-- Returns the properties that suit the lake's other readers. It runs as its owner, because it reads a setting and the
-- catalog's properties, which are stored with the credentials. It reveals nothing that the new table does not show.
CREATE OR REPLACE FUNCTION coldfront._format_properties(p_is_new boolean) RETURNS jsonb
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    -- Iceberg's default is copy-on-write, so readers expect delete files only if the table says so.
    SELECT CASE WHEN EXISTS (SELECT FROM coldfront.storage_secret
                              WHERE purpose = 'properties' AND payload ->> 'default-write-mode' = 'copy-on-write')
                THEN '{"coldfront.copy-on-write": "true"}'::jsonb
                ELSE '{"write.delete.mode": "merge-on-read", "write.update.mode": "merge-on-read",
                       "write.merge.mode": "merge-on-read"}' END
           -- Older readers cannot decode delta encoding. A dump may have no properties, so a restore does not add it.
           || CASE WHEN current_setting('coldfront.warehouse') <> '' OR coldfront._has_other_clients()
                   THEN '{"coldfront.parquet.delta-encoding": "false"}'::jsonb
                   WHEN p_is_new THEN '{"coldfront.parquet.delta-encoding": "auto"}' ELSE '{}' END;
$$;

-- Tables of earlier releases lack all properties but the first, and so keep their history and their encodings.
CREATE OR REPLACE FUNCTION coldfront._create_lake_table(p_ref text, p_definition jsonb, p_is_new boolean DEFAULT true)
    RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._lake_action(p_ref, 'create', p_definition || jsonb_build_object('properties',
        jsonb_build_object('coldfront.owner', coldfront._last_token(p_ref), 'coldfront.history.managed', 'true',
                           'coldfront.merge-archived-files-since', (extract(epoch FROM now()) * 1000)::bigint::text)
        || coldfront._format_properties(p_is_new)));
$$;

CREATE OR REPLACE FUNCTION coldfront._column_types(p_names text[], p_types text[])
    RETURNS TABLE ("position" integer, declared text, storage text, dimensions integer)
    LANGUAGE c STRICT SET quote_all_identifiers = off AS 'MODULE_PATHNAME', '_column_types_wrapper';

CREATE OR REPLACE FUNCTION coldfront._partition_checks(p_terms text[], p_names text[], p_types text[]) RETURNS text[]
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_partition_checks_wrapper';

CREATE OR REPLACE FUNCTION coldfront._drops_lake_table(p_ref text) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_drops_lake_table_wrapper';

-- Chooses the Iceberg name for a new table. A number, starting at p_number, is appended if the plain name is still used
-- by a relation that was renamed or moved, by a table that is being dropped, or by a dropped table that the catalog
-- cannot rename.
CREATE OR REPLACE FUNCTION coldfront._new_lake_name(p_schema text, p_table text, p_number bigint) RETURNS text
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_stem text := coldfront._lake_name(p_table) || coldfront._lake_name_suffix();
    v_name text := v_stem;
    v_ref  text;
BEGIN
    LOOP
        v_ref := coldfront._table_ref(coldfront._lake_name(p_schema), v_name);
        -- A dump, which does not check function bodies, is often restored beside its original in one catalog.
        EXIT WHEN CASE WHEN NOT coldfront._vacate_lake_name(v_ref) THEN false
                       WHEN current_setting('check_function_bodies')::boolean THEN true
                       ELSE NOT coldfront._is_name_taken(v_ref) END;
        v_name := v_stem || '_' || p_number;
        p_number := p_number + 1;
    END LOOP;
    RETURN v_name;
END
$$;

-- Returns p_name if it is unused in the schema. Otherwise appends the first free number, truncating the name to fit 63
-- bytes.
CREATE OR REPLACE FUNCTION coldfront._unused_name(p_schema text, p_name text) RETURNS name
    LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_number integer;
BEGIN
    -- A table needs its name for its row type too.
    WHILE to_regclass(format('%I.%I', p_schema, concat(p_name, v_number))) IS NOT NULL
          OR to_regtype(format('%I.%I', p_schema, concat(p_name, v_number))) IS NOT NULL LOOP
        v_number := coalesce(v_number, 0) + 1;
        WHILE octet_length(concat(p_name, v_number)) > 63 LOOP
            p_name := left(p_name, -1);
        END LOOP;
    END LOOP;
    RETURN concat(p_name, v_number);
END
$$;

-- Chooses the name for a new foreign table: schema.table, with a hash if that exceeds 63 bytes or a dot in either part
-- makes it ambiguous. A renamed relation keeps its foreign table, so the name may also need a number.
CREATE OR REPLACE FUNCTION coldfront._foreign_table_name(p_schema text, p_table text) RETURNS name
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._unused_name('coldfront_cold',
           CASE WHEN octet_length(p_schema) + octet_length(p_table) < 63 AND position('.' IN p_schema || p_table) = 0
                THEN p_schema || '.' || p_table
                ELSE left(regexp_replace(p_schema || '.' || p_table, '[^\x20-\x7e]', '_', 'g'), 46)
                     || '_' || left(md5(quote_ident(p_schema) || '.' || quote_ident(p_table)), 16) END);
$$;

-- Each foreign table stores the name of its relation for use in messages. This refreshes those names after a rename.
CREATE OR REPLACE FUNCTION coldfront._name_cold_tables(p_schema name) RETURNS void
    LANGUAGE sql STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._unguarded(ftrelid,
                                format('ALTER FOREIGN TABLE %s OPTIONS (SET relation %L)', ftrelid::regclass, name))
      FROM coldfront.tiered_views JOIN pg_foreign_table ON ftrelid = coldfront._foreign_table(foreign_table),
           concat(schema_name, '.', table_name) AS name
     WHERE schema_name = p_schema AND 'relation=' || name <> ALL (ftoptions);
$$;

-- Checks that a relation with rows in Iceberg can be created under this name in this database.
CREATE OR REPLACE FUNCTION coldfront._check_new_relation(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF getdatabaseencoding() <> 'UTF8' THEN
        RAISE EXCEPTION 'coldfront: Iceberg tables require database encoding UTF8, not %', getdatabaseencoding()
            USING ERRCODE = '0A000';
    END IF;
    IF octet_length(p_table) > 63 OR octet_length(p_schema) > 63 THEN
        RAISE EXCEPTION 'coldfront: name %.% is longer than 63 bytes', p_schema, p_table USING ERRCODE = '42622';
    END IF;
    PERFORM coldfront._refuse_reserved_schema(p_schema);
    IF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = p_schema) THEN
        RAISE EXCEPTION 'schema "%" does not exist', p_schema USING ERRCODE = '3F000';
    END IF;
    IF EXISTS (SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
                WHERE n.nspname = p_schema AND c.relname = p_table) THEN
        RAISE EXCEPTION 'relation "%" already exists', p_table USING ERRCODE = '42P07';
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._check_column_names(p_names text[]) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_bad text;
BEGIN
    SELECT n INTO v_bad FROM unnest(p_names) AS n WHERE octet_length(n) NOT BETWEEN 1 AND 63 LIMIT 1;
    IF v_bad IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: column name "%" must be between 1 and 63 bytes long', v_bad USING ERRCODE = '42622';
    END IF;
    SELECT min(n) INTO v_bad FROM unnest(p_names) AS n GROUP BY n HAVING count(*) > 1 LIMIT 1;
    IF v_bad IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: column "%" specified more than once', v_bad USING ERRCODE = '42701';
    END IF;
    SELECT attname INTO v_bad FROM pg_attribute
     WHERE attrelid = 'pg_class'::regclass AND attnum < 0 AND attname = ANY (p_names) LIMIT 1;
    IF v_bad IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: column name "%" conflicts with a system column name', v_bad
            USING ERRCODE = '42939', HINT = 'Choose a different name.';
    END IF;
END
$$;

-- Validates the argument p_columns of create_iceberg_table().
CREATE OR REPLACE FUNCTION coldfront._check_column_definitions(p_columns jsonb) RETURNS void
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    c     jsonb;
    v_bad text;
BEGIN
    IF jsonb_typeof(p_columns) <> 'array' OR jsonb_array_length(p_columns) = 0 THEN
        RAISE EXCEPTION 'coldfront: p_columns must be a non-empty JSON array of {"name": …, "type": …} objects'
            USING ERRCODE = '22023';
    END IF;
    FOR c IN SELECT jsonb_array_elements(p_columns) LOOP
        IF c ->> 'name' IS NULL OR c ->> 'type' IS NULL THEN
            RAISE EXCEPTION 'coldfront: every column must have a name and a type' USING ERRCODE = '22023';
        END IF;
        SELECT jsonb_object_keys(c - '{name,type,collation,not_null,default,generated}'::text[]) INTO v_bad;
        IF FOUND THEN
            RAISE EXCEPTION 'coldfront: unrecognized key "%" in column definition', v_bad USING ERRCODE = '22023',
                HINT = 'Valid keys are name, type, collation, not_null, default and generated.';
        END IF;
        CONTINUE WHEN c ->> 'collation' IS NULL;
        IF to_regcollation(c ->> 'collation') IS NULL THEN
            RAISE EXCEPTION 'coldfront: collation % of column "%" does not exist', c ->> 'collation', c ->> 'name'
                USING ERRCODE = '42704',
                      HINT = 'Qualify the collation with its schema, and double-quote it as you would in SQL.';
        ELSIF (SELECT typcollation = 0 FROM pg_type WHERE oid = to_regtype(c ->> 'type')) THEN
            RAISE EXCEPTION 'coldfront: column "%" cannot have a collation because type % is not collatable',
                c ->> 'name', c ->> 'type' USING ERRCODE = '42804';
        END IF;
    END LOOP;
END
$$;

CREATE OR REPLACE FUNCTION coldfront.create_iceberg_table(
    p_schema text, p_table text, p_columns jsonb, p_partition_cols text[] DEFAULT NULL) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront.create_iceberg_table(p_schema, p_table, p_columns, p_partition_cols, 'lake');
END
$$;
COMMENT ON FUNCTION coldfront.create_iceberg_table(text, text, jsonb, text[]) IS
    'Creates an Iceberg table from a list of columns in JSON';

-- This is an overload because privileges, dumps and stored expressions name the signature above.
CREATE OR REPLACE FUNCTION coldfront.create_iceberg_table(
    p_schema coldfront.overload_text, p_table text, p_columns jsonb, p_partition_cols text[] DEFAULT NULL,
    p_write_path text DEFAULT 'lake')
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_storage record;
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF (p_write_path IN ('lake', 'wal')) IS NOT TRUE THEN
        RAISE EXCEPTION 'coldfront: p_write_path of %.% must be "lake" or "wal"', p_schema, p_table
            USING ERRCODE = '22023';
    ELSIF p_schema IS NULL OR p_table IS NULL OR p_columns IS NULL THEN
        RAISE EXCEPTION 'coldfront: schema, table and columns must not be NULL' USING ERRCODE = '22004';
    END IF;
    PERFORM coldfront._check_new_relation(p_schema, p_table), coldfront._check_column_definitions(p_columns);
    v_storage := coldfront._create_storage(p_schema, p_table, p_columns, p_partition_cols, NULL);
    PERFORM coldfront._construct_table(v_storage.foreign_name, p_write_path,
                                       coldfront._column_list(p_columns, v_storage.checks));
END
$$;
COMMENT ON FUNCTION coldfront.create_iceberg_table(coldfront.overload_text, text, jsonb, text[], text) IS
    'Creates an Iceberg table from a list of columns in JSON';

-- Administrators cannot see the type of another role's process.
CREATE OR REPLACE FUNCTION coldfront._is_locked_by_client(p_relations oid[]) RETURNS boolean
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT pg_stat_clear_snapshot();
    SELECT EXISTS (SELECT FROM pg_locks AS l JOIN pg_database AS d ON d.oid = l.database
                     LEFT JOIN pg_stat_activity AS a USING (pid)
                    WHERE d.datname = current_database() AND relation = ANY (p_relations) AND granted
                      AND (pid IS NULL OR (pid <> pg_backend_pid() AND backend_type !~ '^(coldfront|autovacuum) '
                                           AND pid NOT IN (SELECT coldfront._automatic_sessions()))));
$$;

-- A session that waits for an exclusive lock stalls every reader and writer, so this waits for them for only 100 ms.
-- It outwaits drains, automatic maintenance and autovacuum, which the caller cannot avoid. Autovacuum yields after
-- deadlock_timeout.
CREATE OR REPLACE FUNCTION coldfront._lock_to_drop(VARIADIC p_relations oid[]) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '100ms' AS $$
BEGIN
    FOR v_try IN 1 .. 10 LOOP
        BEGIN
            PERFORM coldfront._lock_relation(unnest(p_relations));
            RETURN;
        EXCEPTION WHEN lock_not_available THEN
            IF v_try = 10 OR coldfront._is_locked_by_client(p_relations) THEN
                RAISE;
            END IF;
        END;
        PERFORM set_config('lock_timeout', 100 * 2 ^ v_try || 'ms', true);
    END LOOP;
END
$$;

-- PostgreSQL's hint would recommend CASCADE, which drop_iceberg_table() lacks, and DROP TABLE may be refused.
CREATE OR REPLACE FUNCTION coldfront._dismantle_unused_table(p_entry coldfront.tiered_views) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_detail text;
BEGIN
    PERFORM coldfront._dismantle_table(p_entry, false);
EXCEPTION WHEN dependent_objects_still_exist THEN
    GET STACKED DIAGNOSTICS v_detail = PG_EXCEPTION_DETAIL;
    RAISE EXCEPTION '%', SQLERRM
        USING ERRCODE = SQLSTATE, DETAIL = v_detail, HINT = 'Drop the dependent objects, and try again.';
END
$$;

-- Whether DROP TABLE removes the files itself. The rest of a dump with --clean could still refer to them.
CREATE OR REPLACE FUNCTION coldfront._purges_at_once() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._recovery_window() = '0' AND NOT coldfront._runs_dump() AND coldfront._doubt_of_origin() IS NULL;
$$;

-- DROP TABLE passes NULL for p_purge, which keeps the files for the recovery window. Those of an adopted table may
-- belong to another program, so they do not expire.
CREATE OR REPLACE FUNCTION coldfront._drop_relation(p_schema text, p_table text, p_purge boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry    coldfront.tiered_views;
    v_spared   boolean;
    v_expires  boolean;
    v_purge    boolean;
    v_kept     text;
    v_obstacle text;
BEGIN
    PERFORM coldfront._reject_on_standby();
    SELECT * INTO v_entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: relation %.% is not registered', p_schema, p_table
            USING ERRCODE = '42P01',
                  HINT = 'Registered relations are listed in coldfront.tiered_views. '
                         'Use DROP TABLE for an ordinary table.';
    END IF;
    IF p_purge IS NOT NULL AND coldfront._is_half_dropped(v_entry) THEN
        PERFORM coldfront._drop_leftover(v_entry, p_purge);
        PERFORM coldfront._drop_for_restore(coldfront._foreign_table(v_entry.foreign_table));
        RETURN;
    END IF;
    PERFORM coldfront._refuse_adopted(v_entry), coldfront._require_converted(v_entry);
    PERFORM coldfront._warn_of_pending_defaults(v_entry) WHERE NOT p_purge;
    IF coldfront._kind(v_entry) = 'by_partitions' THEN
        PERFORM coldfront._untier(v_entry, p_purge, p_may_leave_rows => true);
        RETURN;
    END IF;
    -- If the table has been tiered since drop_iceberg_table() looked at it, its hot rows must not be dropped.
    PERFORM coldfront._refuse_row_tiers(v_entry, 'drop its Iceberg table') WHERE p_purge IS NOT NULL;
    IF current_setting('transaction_read_only')::boolean THEN
        RAISE EXCEPTION 'coldfront: cannot drop %.% in a read-only transaction', p_schema, p_table
            USING ERRCODE = '25006';
    END IF;
    PERFORM coldfront._lock_to_drop(coldfront._view_of(v_entry), real_table, foreign_table)
       FROM coldfront._table(v_entry) WHERE p_purge IS NOT NULL AND current_setting('lock_timeout') = '0';
    -- The table comes first (see _use_view). The other two locks wait for the compactor.
    PERFORM coldfront._lock_relation(coldfront._view_of(v_entry));
    PERFORM coldfront._lock_changes(v_entry.iceberg_table, coldfront._wal_table(v_entry.iceberg_table));
    PERFORM coldfront._claim_iceberg_lock(v_entry.iceberg_table);
    v_expires := p_purge IS NULL AND (coldfront._table(v_entry)).is_adopted IS NOT TRUE;
    v_purge := coalesce(p_purge, v_expires AND coldfront._purges_at_once());
    v_spared := coldfront._drop_keeps_lake_table(v_entry.iceberg_table, p_purge IS NOT FALSE);
    IF NOT p_purge THEN
        v_obstacle := coldfront._keep_undrained_rows(v_entry) WHERE v_spared OR coldfront._loss_of(v_entry) IS NOT NULL;
        PERFORM coldfront._refuse_undrained(v_entry.foreign_table, format('%I.%I', p_schema, p_table));
    END IF;
    v_kept := coldfront._keep_relation(v_entry, v_expires, v_purge) WHERE NOT v_spared;
    UPDATE coldfront.kept_table SET obstacle = v_obstacle
     WHERE v_obstacle IS NOT NULL AND v_kept IS NOT NULL AND table_uuid = v_entry.table_uuid;
    -- DROP TABLE goes on to drop a real table itself, together with the other tables that it names.
    IF p_purge IS NULL THEN
        PERFORM coldfront._dismantle_table(v_entry, true);
    ELSE
        PERFORM coldfront._dismantle_unused_table(v_entry);
    END IF;
    PERFORM coldfront._drop_delta(v_entry.foreign_table, true), coldfront._forget_drains(v_entry.iceberg_table);
    IF v_spared THEN
        RAISE NOTICE 'coldfront: dropped %.%; its Iceberg table % belongs to another database and was kept',
            p_schema, p_table, v_entry.iceberg_table;
    ELSIF v_kept IS DISTINCT FROM 'not shown' AND coldfront._drop_lake_table(v_entry.iceberg_table, v_purge) THEN
        RAISE NOTICE 'coldfront: dropped %.% and its Iceberg table%', p_schema, p_table,
            CASE WHEN v_purge THEN '; the catalog removes the stored objects'
                 WHEN v_kept IS NULL THEN ''
                 WHEN v_expires AND coldfront._keeps_all_files()
                     THEN '; its files are kept until coldfront.recovery_window is set, and has passed'
                 WHEN v_expires THEN '; its files are kept for ' || current_setting('coldfront.recovery_window')
                 ELSE '; its files are kept until coldfront.purge_dropped_table() is called' END;
    ELSE
        RAISE NOTICE 'coldfront: dropped %.%; its Iceberg table % is missing or hidden, and was not removed',
            p_schema, p_table, v_entry.iceberg_table;
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront.drop_iceberg_table(p_schema text, p_table text, p_purge boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table regclass := (SELECT c.oid FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace
                          WHERE n.nspname = p_schema AND c.relname = p_table AND c.relkind IN ('r', 'p'));
BEGIN
    IF p_purge IS NULL THEN
        RAISE EXCEPTION 'coldfront: p_purge must be true (delete the files) or false (keep them)'
            USING ERRCODE = '22004';
    END IF;
    PERFORM coldfront._reject_on_standby();
    IF EXISTS (SELECT FROM coldfront._row_tiered_parts(v_table)) THEN
        PERFORM coldfront._drop_row_tiers(v_table, p_purge);
    ELSE
        PERFORM coldfront._drop_relation(p_schema, p_table, p_purge);
    END IF;
END
$$;
COMMENT ON FUNCTION coldfront.drop_iceberg_table(text, text, boolean) IS
    'Drops an Iceberg table, or the cold rows of a tiered table, which keeps its hot rows';
