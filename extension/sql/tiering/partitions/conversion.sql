-- Conversion of a partitioned table to a tiered table, and back. tiering/partitions/tier_tree.sql describes the result.

-- Returns the name of the hot table, such as _events for events. Names over 63 bytes are shortened deterministically.
CREATE OR REPLACE FUNCTION coldfront._hot_name(p_table text) RETURNS name
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN octet_length(p_table) < 63 THEN '_' || p_table
                ELSE '_' || left(regexp_replace(p_table, '[^\x20-\x7e]', '_', 'g'), 45) || '_'
                     || left(md5(p_table), 16) END::name;
$$;

-- Returns the Iceberg partition terms. The engine's month() is slow for timestamptz, but pruning depends on it.
CREATE OR REPLACE FUNCTION coldfront._lake_partitioning(p_period text, p_key name, p_type text) RETURNS text[]
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN p_type IN ('integer', 'bigint', 'uuid') THEN '{}'::text[]
                ELSE ARRAY[format('%s(%s)',
                                  CASE p_period WHEN 'weekly' THEN 'day'
                                                WHEN 'daily' THEN 'day'
                                                WHEN 'hourly' THEN 'hour'
                                                ELSE 'month' END,
                                  coldfront._engine_ident(p_key))] END;
$$;

-- Chooses the Iceberg name for a table that is about to be tiered. Using its OID as the suffix ensures that
-- preparation, conversion and retries all choose the same name.
CREATE OR REPLACE FUNCTION coldfront._cold_tier_name(p_schema text, p_table text) RETURNS text
    LANGUAGE sql STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._new_lake_name(p_schema, p_table, coldfront._hot_table(p_schema, p_table)::oid::bigint);
$$;

-- Creates the empty Iceberg table and its foreign table. The token identifies the Iceberg table if a crash leaves it
-- behind.
CREATE OR REPLACE FUNCTION coldfront._create_cold_tier(p_schema text, p_table text, p_root regclass, p_period text,
                                                       p_ref text, p_foreign name)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_key        record := coldfront._range_key(p_root);
    v_names      text[] := ARRAY(SELECT name::text FROM coldfront._columns(p_root) ORDER BY "position");
    v_types      text[] :=
        ARRAY(SELECT coldfront._declared_type(p_root, name) FROM coldfront._columns(p_root) ORDER BY "position");
BEGIN
    PERFORM coldfront._claim_iceberg_lock(p_ref);
    PERFORM coldfront._create_lake_table(p_ref, coldfront._table_definition(
        v_names, v_types, coldfront._lake_partitioning(p_period, v_key.key_column, v_key.key_type), '{}'));
    PERFORM coldfront._create_foreign_table(p_foreign, coldfront._column_definitions(p_root, NULL), p_ref,
                                            p_schema || '.' || p_table);
END
$$;

-- Converts a configured table, or returns false if it is already tiered. The caller sets a short lock_timeout.
CREATE OR REPLACE FUNCTION coldfront._tier_convert(p_schema text, p_table text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_config    coldfront.partition_config;
    v_root      regclass;
    v_key       record;
    v_ref       text := coldfront._table_ref(coldfront._lake_name(p_schema),
                                             coldfront._cold_tier_name(p_schema, p_table));
    v_foreign   name := coldfront._foreign_table_name(p_schema, p_table);
    v_hot       name := coldfront._hot_name(p_table);
    v_name      text := format('%I.%I', p_schema, p_table);
    v_columns   text;
    v_other     text;
    v_checked   oid[];
    v_is_wrong  boolean;
BEGIN
    PERFORM coldfront._reject_on_standby();
    v_config := coldfront._lifecycle(p_schema, p_table);
    v_root := coldfront._hot_table(p_schema, p_table);
    IF EXISTS (SELECT FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table) THEN
        PERFORM coldfront._require_converted(coldfront._entry_of(v_name::regclass));
        -- Validate anything that was added to the partitions after the conversion.
        PERFORM coldfront._check_tree(p_schema, p_table, v_root);
        PERFORM coldfront._check_tierable(p_schema, p_table, v_root);
        RETURN false;
    END IF;
    IF getdatabaseencoding() <> 'UTF8' THEN
        RAISE EXCEPTION 'coldfront: Iceberg tables require database encoding UTF8, not %', getdatabaseencoding()
            USING ERRCODE = '0A000';
    END IF;
    PERFORM coldfront._check_tree(p_schema, p_table, v_root);
    PERFORM coldfront._check_tierable(p_schema, p_table, v_root);
    -- Archiving creates triggers on the partitions, detaches them and drops them, which requires ownership.
    SELECT format('%s belongs to %I', c.oid::regclass, pg_get_userbyid(c.relowner)) INTO v_other
      FROM pg_partition_tree(v_root) AS t JOIN pg_class AS c ON c.oid = t.relid
     WHERE NOT pg_has_role(c.relowner, 'USAGE') LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: % cannot be archived by role % because %',
            v_name, quote_ident(current_user), v_other
            USING ERRCODE = '42501',
                  HINT = 'Make the role a member of the owning role, '
                         'or make the table''s owner the owner of all partitions.';
    END IF;
    IF to_regclass(format('%I.%I', p_schema, v_hot)) IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot convert % to a tiered table because the name %.% is taken',
            v_name, quote_ident(p_schema), quote_ident(v_hot)
            USING ERRCODE = '42P07', HINT = 'Rename that relation. The hot table needs this name.';
    END IF;
    v_key := coldfront._range_key(v_root);
    v_columns := coldfront._placeholder_query(v_root);
    v_checked := ARRAY(SELECT coldfront._leaf_tables(v_root));
    v_is_wrong := coldfront._has_wrong_generated_values(v_root);
    PERFORM coldfront._create_cold_tier(p_schema, p_table, v_root, v_config.period, v_ref, v_foreign);
    PERFORM coldfront._sort_cold_tier(v_root, v_ref, v_config.sort_by);

    PERFORM coldfront._interrupt_autovacuum(v_root);
    PERFORM coldfront._request_locks(coldfront._relation_tree(v_root));
    PERFORM coldfront._postpone_dumps(v_root);
    PERFORM coldfront._check_tree(p_schema, p_table, v_root), coldfront._check_tierable(p_schema, p_table, v_root);
    IF v_columns <> coldfront._placeholder_query(v_root) THEN
        RAISE EXCEPTION 'coldfront: columns of % changed during conversion', v_name
            USING ERRCODE = '40001', HINT = 'The next archiver pass will convert the table.';
    END IF;
    v_is_wrong := v_is_wrong OR EXISTS (SELECT FROM coldfront._leaf_tables(v_root) AS t
                                         WHERE CASE WHEN t <> ALL (v_checked)
                                                    THEN coldfront._has_wrong_generated_values(t) END);
    INSERT INTO coldfront.tiered_views (schema_name, table_name, iceberg_table, foreign_table, hot_table,
                                        is_iceberg_only, trusts_generated_columns)
    VALUES (p_schema, p_table, v_ref, v_foreign, v_hot, false, nullif(NOT v_is_wrong, true));
    INSERT INTO coldfront.archive_watermark (schema_name, table_name, partition_column, cutoff, has_all_names)
    VALUES (p_schema, p_table, v_key.key_column, coldfront._key_min(v_key.key_type), true);
    PERFORM coldfront._for_owner(v_root, '_split_tiers');
    RETURN true;
END
$$;
COMMENT ON FUNCTION coldfront._tier_convert IS 'Gives a partitioned table a hot and a cold tier';

-- Records a token for the existing or future Iceberg table, and drops an empty table that a crashed conversion left
-- behind. This runs in a separate transaction before the conversion.
CREATE OR REPLACE FUNCTION coldfront._tier_prepare(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref   text :=
        (SELECT iceberg_table FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table);
    v_new   text := coldfront._table_ref(coldfront._lake_name(p_schema), coldfront._cold_tier_name(p_schema, p_table));
    v_token text;
    v_rows  bigint;
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF v_ref IS NULL THEN
        PERFORM coldfront._free_lake_name(v_new);
        PERFORM coldfront._create_namespace(coldfront._lake_name(p_schema));
        v_token := coldfront._token_if_shown(v_new);
        IF v_token IS NOT NULL AND NOT coldfront._has_other_owner(v_new, v_token) THEN
            SELECT (r ->> 'n')::bigint INTO v_rows
              FROM coldfront._scan_lake(format('SELECT count(*) AS n FROM %s', v_new)) AS r;
            IF v_rows = 0 THEN
                -- A table that has snapshots keeps its files, in case an earlier one has rows.
                PERFORM coldfront._drop_lake_table(v_new, p_purge => coldfront._lake_head(v_new) IS NULL);
            END IF;
        END IF;
    END IF;
    IF NOT EXISTS (SELECT FROM coldfront.lake_token WHERE iceberg_table = coalesce(v_ref, v_new)) THEN
        PERFORM coldfront._note_token(coalesce(v_ref, v_new));
    END IF;
END
$$;

-- Leaves a cold tier that keeps its files with exactly the cold rows, so that it can be adopted.
CREATE OR REPLACE FUNCTION coldfront._leave_cold_rows(p_entry coldfront.tiered_views, p_is_allowed boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table regclass := coldfront._view_of(p_entry);
    v_rows  bigint;
BEGIN
    PERFORM coldfront._refuse_undrained(p_entry.foreign_table, v_table::text);
    v_rows := coldfront._count_as_owner(v_table, format('%s WHERE %s', coldfront._cold_name(p_entry.foreign_table),
                                                        coldfront._is_cold_row(v_table)));
    IF v_rows > 0 AND NOT p_is_allowed THEN
        RAISE EXCEPTION 'coldfront: % has % cold rows, which would be lost', v_table, v_rows
            USING ERRCODE = '55000', HINT = 'They were written during the restore. Try again.';
    ELSIF v_rows > 0 THEN
        RAISE WARNING 'coldfront: % cold rows are no longer part of %', v_rows, v_table
            USING HINT = 'To read them, adopt the Iceberg table that coldfront.dropped_tables lists.';
    END IF;
    -- untier_table() has just restored all rows, so the table is only a spare copy.
    PERFORM coldfront._purge_invisible(p_entry.schema_name, p_entry.table_name) WHERE p_is_allowed;
END
$$;

-- Drops the Iceberg table of a former cold tier, unless it is spared. p_kept is the result of _keep_relation.
CREATE OR REPLACE FUNCTION coldfront._drop_cold_tier(p_name text, p_ref text, p_spared boolean, p_kept text,
                                                     p_purge boolean, p_has_all_rows boolean DEFAULT false)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF p_spared THEN
        RAISE NOTICE 'coldfront: ended tiering of %; its Iceberg table % belongs to another database and was kept',
            p_name, p_ref;
    ELSIF p_kept IS DISTINCT FROM 'not shown' AND coldfront._drop_lake_table(p_ref, p_purge) THEN
        IF NOT p_has_all_rows THEN
            RAISE NOTICE 'coldfront: dropped the cold tier of %; the table has its hot rows only', p_name;
        END IF;
    ELSE
        RAISE NOTICE 'coldfront: ended tiering of %; its Iceberg table % is missing or hidden, and was not removed',
            p_name, p_ref;
    END IF;
END
$$;

-- Ends tiering. The cold tier is dropped with its rows, and the table gets its partitions back. DROP TABLE passes NULL
-- for p_purge, which keeps the files for the recovery window, and then drops the whole tree itself.
CREATE OR REPLACE FUNCTION coldfront._untier(p_entry coldfront.tiered_views, p_purge boolean,
                                             p_may_leave_rows boolean DEFAULT false) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table        regclass := coldfront._view_of(p_entry);
    v_name         text := format('%I.%I', p_entry.schema_name, p_entry.table_name);
    v_lock_timeout text := current_setting('lock_timeout');
    v_purge        boolean := coalesce(p_purge, coldfront._purges_at_once());
    v_spared       boolean;
    v_loss         text;
    v_kept         text;
    v_keys         oid[];
BEGIN
    -- A session that waits for an exclusive lock stalls every reader and writer, so limit the wait.
    IF v_lock_timeout = '0' THEN
        PERFORM set_config('lock_timeout', '100ms', true);
    END IF;
    PERFORM coldfront._require_converted(p_entry);
    PERFORM coldfront._lock_to_drop(coldfront._view_of(p_entry), real_table, foreign_table)
       FROM coldfront._table(p_entry) WHERE v_lock_timeout = '0';
    PERFORM coldfront._ddl(v_table, format('LOCK TABLE %s IN ACCESS EXCLUSIVE MODE', v_name));
    PERFORM coldfront._claim_iceberg_lock(p_entry.iceberg_table);
    v_spared := coldfront._drop_keeps_lake_table(p_entry.iceberg_table, p_purge IS NOT FALSE);
    v_loss := coldfront._loss_of(p_entry) WHERE NOT p_purge;
    IF (v_spared OR v_loss IS NOT NULL) AND NOT p_purge THEN
        PERFORM coldfront._keep_undrained_rows(p_entry) WHERE p_may_leave_rows;
        PERFORM coldfront._refuse_undrained(p_entry.foreign_table, v_name);
    END IF;
    -- After untier_table(), the files are only a spare copy, so they expire too.
    v_kept := coldfront._keep_relation(p_entry, p_purge IS NULL OR NOT p_may_leave_rows, v_purge) WHERE NOT v_spared;
    PERFORM coldfront._attempt_abandon(attempt_id)
       FROM coldfront.archive_attempt
      WHERE schema_name = p_entry.schema_name AND table_name = p_entry.table_name;
    IF (v_kept = 'not shown' OR v_loss IS NOT NULL) AND p_may_leave_rows AND NOT p_purge THEN
        RAISE WARNING 'coldfront: the cold rows of % are no longer part of it, and cannot be read because %',
            v_name, coalesce(v_loss, 'the catalog does not show them')
            USING HINT = format('If they come back, adopt the Iceberg table that coldfront.dropped_tables lists. '
                                'Its valid rows are those with %s.', coldfront._is_cold_row(v_table));
    ELSIF v_kept IS NOT NULL AND NOT p_purge THEN
        PERFORM coldfront._leave_cold_rows(p_entry, p_may_leave_rows);
    END IF;
    IF p_purge IS NOT NULL THEN
        PERFORM coldfront._warn_of_lost_names(p_entry), coldfront._release_hot_table(p_entry);
        v_keys := coldfront._valid_references(v_table);
        PERFORM coldfront._for_owner(v_table, '_join_tiers');
        -- _join_tiers has refused the keys that need rows which could be brought back.
        PERFORM coldfront._report_references(v_table, v_keys, p_is_out_of_reach => true);
        PERFORM coldfront._warn_of_ended_premake(p_entry.schema_name, p_entry.table_name);
    END IF;
    DELETE FROM coldfront.tiered_views WHERE schema_name = p_entry.schema_name AND table_name = p_entry.table_name;
    DELETE FROM coldfront.partition_config WHERE schema_name = p_entry.schema_name AND table_name = p_entry.table_name;
    -- Autovacuum may have the delta, and yields only after deadlock_timeout.
    PERFORM set_config('lock_timeout', v_lock_timeout, true);
    PERFORM coldfront._drop_delta(p_entry.foreign_table, true), coldfront._forget_drains(p_entry.iceberg_table);
    PERFORM coldfront._ddl(v_table, format('DROP FOREIGN TABLE %s', coldfront._cold_name(p_entry.foreign_table)));
    PERFORM coldfront._drop_cold_tier(v_name, p_entry.iceberg_table, v_spared, v_kept, v_purge, NOT p_may_leave_rows);
END
$$;
