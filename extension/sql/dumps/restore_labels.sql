-- Tiers the empty heap tables of a dump again, as their labels describe. See dumps/dump_catalogs.sql.
--
-- extension/src/dump/restore_labels.rs calls these functions as a superuser, for the owner of a table. Anyone can write
-- a label, so its values are only ever used as data.

-- Whether a restored table lacks the indexes that its label has announced. A dump names each partition when it creates
-- them, so they would stay invalid if a pass had added a partition. The foreign keys come in the same section, and
-- could not be created if retention had deleted the rows to which they refer.
CREATE OR REPLACE FUNCTION coldfront._awaits_indexes(p_schema name, p_table name) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront.last_pass
                    WHERE (schema_name, table_name) = (p_schema, p_table) AND awaits_indexes AND succeeded_at IS NULL
                      AND NOT coldfront._has_awaited_index(to_regclass(format('%I.%I', p_schema, p_table)), true));
$$;

-- Whether a restore may still be loading a table that has never had a pass. A pass would drop the old partitions before
-- they have their rows and indexes. Each restoring session holds the lock of extension/src/ddl/restore_session.rs.
CREATE OR REPLACE FUNCTION coldfront._awaits_restore(p_schema name, p_table name) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN EXISTS (SELECT FROM coldfront.last_pass
                              WHERE (schema_name, table_name) = (p_schema, p_table) AND succeeded_at IS NULL)
                THEN coldfront._awaits_indexes(p_schema, p_table)
                     OR coldfront._is_awaited_by_client(x'63667273'::integer::oid,
                                                        to_regclass(format('%I.%I', p_schema, p_table)))
                ELSE false END;
$$;

CREATE OR REPLACE FUNCTION coldfront._refuse_during_restore(p_schema name, p_table name) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._awaits_restore(p_schema, p_table) THEN
        RAISE EXCEPTION 'coldfront: cannot archive %.% while a dump is being restored',
            quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '55006',
                  HINT = CASE WHEN coldfront._awaits_indexes(p_schema, p_table)
                              THEN 'Restore its indexes, or call coldfront.tier_table() to go on without them.'
                              ELSE 'Try again when the restoring sessions have ended.' END;
    END IF;
END
$$;

-- Whether the due partitions of a restored table must stay, because all were empty when the pass began. Their rows may
-- come from another dump at any time, or never, so the pass still creates new partitions.
CREATE OR REPLACE FUNCTION coldfront._awaits_rows(p_schema text, p_table text) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront.last_pass
                    WHERE schema_name = p_schema AND table_name = p_table AND awaits_rows);
$$;

-- Ends that wait once a due partition has rows, and no restore may still be loading the others.
-- An interrupted load leaves only pages.
CREATE OR REPLACE FUNCTION coldfront._note_arrived_rows(p coldfront.partition_config, p_root regclass, p_type text)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_age interval := coalesce(p.hot_period, p.retention_period);
BEGIN
    IF v_age IS NOT NULL AND coldfront._awaits_rows(p.schema_name, p.table_name) THEN
        UPDATE coldfront.last_pass SET awaits_rows = false
         WHERE (schema_name, table_name) = (p.schema_name, p.table_name)
           AND EXISTS (SELECT FROM coldfront._leaves(p_root)
                        WHERE NOT coldfront._is_below(coldfront._key_at(now() - v_age, p_type, p), upper_bound, p_type)
                          AND CASE WHEN upper_bound IS NOT NULL AND pg_relation_size(leaf) > 0
                                   THEN coldfront._exists_as_owner(leaf, leaf::text) END)
           AND NOT coldfront._is_awaited_by_client(x'63667273'::integer::oid, p_root);
    END IF;
END
$$;

-- Whether only the parts of a table are left, because a session with the settings of a dump has dropped it alone.
CREATE OR REPLACE FUNCTION coldfront._is_half_dropped(p_entry coldfront.tiered_views) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT real_table IS NULL AND foreign_table IS NOT NULL
           AND NOT EXISTS (SELECT FROM pg_class WHERE oid = coldfront._view_of(p_entry) AND relkind = 'v')
      FROM coldfront._table(p_entry);
$$;

-- Drops the Iceberg table of such a table, unless another database owns it. p_purge is that of _drop_relation.
CREATE OR REPLACE FUNCTION coldfront._drop_leftover(p coldfront.tiered_views, p_purge boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_purge boolean := p_purge IS TRUE;
    v_found record;
BEGIN
    PERFORM coldfront._claim_iceberg_lock(p.iceberg_table);
    IF coldfront._drop_keeps_lake_table(p.iceberg_table, v_purge) THEN
        RETURN;
    END IF;
    SELECT * INTO v_found FROM coldfront._identify(p.iceberg_table);
    PERFORM coldfront._refuse_protected(p.iceberg_table, p.schema_name, p.table_name)
      WHERE v_purge AND v_found.uuid IS NOT NULL;
    IF v_found.uuid IS NOT NULL AND NOT (v_purge AND coldfront._lake_is_embedded()) THEN
        PERFORM coldfront._keep_table(p, v_found.uuid, v_found.token,
                                      p_purge IS NULL AND NOT (coldfront._table(p)).is_adopted,
                                      'A restore has dropped it, which keeps no definition.');
        UPDATE coldfront.kept_table SET stored_as = iceberg_table WHERE table_uuid = v_found.uuid AND v_purge;
        PERFORM coldfront._note_purge(v_found.uuid) WHERE v_purge;
    END IF;
    DELETE FROM coldfront.partition_config WHERE (schema_name, table_name) = (p.schema_name, p.table_name);
    DELETE FROM coldfront.tiered_views WHERE iceberg_table = p.iceberg_table;
    PERFORM coldfront._drop_delta(p.foreign_table, true), coldfront._forget_drains(p.iceberg_table),
            coldfront._drop_lake_table(p.iceberg_table, v_purge);
END
$$;

-- Removes what is left of a table that --clean has dropped. At that time, it was not known whether the dump would refer
-- to its Iceberg table. That table now expires like any dropped one, if this database owns it and can reach it.
CREATE OR REPLACE FUNCTION coldfront._forget_cleaned_table(p_schema name, p_table name) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    SELECT v.* INTO v_entry FROM coldfront.tiered_views AS v
     WHERE (schema_name, table_name) = (p_schema, p_table) AND coldfront._is_half_dropped(v);
    IF NOT FOUND THEN
        RETURN;
    END IF;
    BEGIN
        PERFORM coldfront._drop_leftover(v_entry, NULL);
    EXCEPTION WHEN OTHERS THEN
        RAISE WARNING 'coldfront: could not drop the former Iceberg table % of %.%: %',
            v_entry.iceberg_table, quote_ident(p_schema), quote_ident(p_table), SQLERRM;
    END;
    PERFORM coldfront._drop_for_restore(coldfront._foreign_table(v_entry.foreign_table));
END
$$;

-- Gives the tree of a table that was tiered by partitions its Iceberg table. See tiering/partitions/tier_tree.sql.
CREATE OR REPLACE FUNCTION coldfront._restore_tiers(p_table regclass, p_schema name, p_name name, p_label jsonb)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref     text := coldfront._table_ref(coldfront._lake_name(p_schema), coldfront._cold_tier_name(p_schema, p_name));
    v_foreign name := coldfront._foreign_table_name(p_schema, p_name);
    v_key     record := coldfront._range_key(p_table);
    v_cold    regclass;
BEGIN
    SELECT c.oid INTO v_cold FROM pg_inherits JOIN pg_class AS c ON c.oid = inhrelid
     WHERE inhparent = p_table AND c.relkind = 'r'
       AND c.relpersistence = 'p' AND NOT c.relhasindex AND c.relam = (SELECT oid FROM pg_am WHERE amname = 'heap')
       AND v_key.key_column = p_label ->> 'time_column'
       AND EXISTS (SELECT FROM coldfront._leaves(p_table) AS cold, coldfront._leaves(p_table) AS hot
                     JOIN pg_class AS h ON h.oid = hot.leaf
                    WHERE cold.leaf = c.oid AND h.relkind = 'p' AND h.relnamespace = c.relnamespace
                      AND h.oid = to_regclass(format('%I.%I', p_schema, p_label ->> 'hot_table'))
                      AND cold.lower_bound IS NULL AND cold.upper_bound = hot.lower_bound AND hot.upper_bound IS NULL
                      AND NOT coldfront._is_below(cold.upper_bound, p_label ->> 'cutoff', v_key.key_type)
                      AND NOT coldfront._is_below(p_label ->> 'cutoff', cold.upper_bound, v_key.key_type));
    IF v_cold IS NULL OR pg_relation_size(v_cold) > 0 OR coldfront._is_real(v_cold) THEN
        RAISE EXCEPTION 'coldfront: the partitions of % are not the empty tiers that its label describes', p_table
            USING ERRCODE = '55000', HINT = 'Restore the dump without --no-table-access-method.';
    END IF;
    PERFORM coldfront._check_new_relation(p_schema, ''), coldfront._tier_prepare(p_schema, p_name);
    PERFORM coldfront._create_cold_tier(p_schema, p_name, p_table, p_label #>> '{lifecycle,period}', v_ref, v_foreign);
    INSERT INTO coldfront.tiered_views (schema_name, table_name, iceberg_table, foreign_table, hot_table,
                                        is_iceberg_only)
    VALUES (p_schema, p_name, v_ref, v_foreign, p_label ->> 'hot_table', false);
    INSERT INTO coldfront.archive_watermark (schema_name, table_name, partition_column, cutoff, archived_partitions,
                                             has_all_names)
    SELECT p_schema, p_name, p_label ->> 'time_column', p_label ->> 'cutoff',
           jsonb_strip_nulls(jsonb_agg(p) FILTER (WHERE may_claim)),
           p_label ? 'has_all_names' AND bool_and(may_claim) IS NOT FALSE
      FROM coldfront._archived_partitions(p_label -> 'archived_partitions') AS p
      LEFT JOIN pg_namespace AS n ON n.nspname = p.schema,
           -- Any role can write a label, so it may claim names only where it could create tables.
           LATERAL (SELECT n.oid IS NOT NULL
                           AND (p.schema = p_schema OR p_label ->> 'restorer' IS NULL
                                OR has_schema_privilege((p_label ->> 'restorer')::oid, n.oid, 'CREATE')))
                   AS c (may_claim);
    PERFORM coldfront._switch_access_method(v_cold);
    PERFORM coldfront._create_stubs(v_cold);
END
$$;

-- Gives a table a new Iceberg table that is written like the original's.
CREATE OR REPLACE FUNCTION coldfront._restore_storage(p_table regclass, p_schema name, p_name name, p_label jsonb)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_keys  text[] := ARRAY(SELECT jsonb_array_elements_text(value) FROM jsonb_each(p_label -> 'layout'));
    v_entry coldfront.tiered_views;
BEGIN
    IF p_label ->> 'kind' = 'by_partitions' THEN
        PERFORM coldfront._restore_tiers(p_table, p_schema, p_name, p_label);
    ELSIF p_label ->> 'kind' = 'by_rows' THEN
        IF EXISTS (SELECT FROM pg_publication WHERE pubname = 'coldfront_news') THEN
            RAISE EXCEPTION 'coldfront: % cannot be tiered by rows on a member of a mesh', p_table
                USING ERRCODE = '0A000', HINT = 'Restore it with --no-security-labels, as a heap table.';
        END IF;
        IF p_label ? 'cutoff_rule' THEN
            p_label := p_label || jsonb_build_object('cutoff', coldfront._row_cutoff(jsonb_populate_record(
                NULL::coldfront.partition_config,
                p_label -> 'cutoff_rule' || jsonb_build_object('schema_name', p_schema, 'table_name', p_name,
                                                               'time_column', p_label -> 'time_column'))));
        END IF;
        -- This fails unless the cutoff is a value of the column's type.
        PERFORM coldfront._is_below(p_label ->> 'cutoff', p_label ->> 'cutoff',
                                    coldfront._time_type(p_table, (p_label ->> 'time_column')::name));
        PERFORM coldfront._add_cold_tier(p_table, (p_label ->> 'time_column')::name, p_label ->> 'cutoff');
        PERFORM coldfront._switch_access_method(p_table);
    ELSE
        -- Releases 0.5.0 and 0.6.0 dumped a view as a table, without the replica identity of its base table.
        PERFORM coldfront._unguarded(p_table, format('ALTER TABLE %s REPLICA IDENTITY FULL', p_table))
          WHERE p_label ? 'is_view';
        PERFORM coldfront._bind_table(p_table, NULL, v_keys);
        PERFORM coldfront._switch_access_method(p_table);
    END IF;
    v_entry := coldfront._registered(p_schema, p_name);
    PERFORM coldfront._mark_write_path(v_entry.foreign_table, 'lake')
      WHERE p_label ->> 'write_path' = 'lake' AND p_label ->> 'kind' <> 'by_rows';
    PERFORM coldfront._restore_layout(coldfront._foreign_table(v_entry.foreign_table), p_label -> 'layout');
    -- A table that lacked this property may have readers that cannot decode the encoding. An empty value acts as none.
    PERFORM coldfront._lake_action(v_entry.iceberg_table, 'set_properties',
                                   '{"coldfront.parquet.delta-encoding": ""}'
                                   || coldfront._portable_properties(p_label -> 'properties'));
    -- The value auto was chosen for the former warehouse, and this one may have other readers.
    PERFORM coldfront._lake_action(v_entry.iceberg_table, 'set_properties', jsonb_build_object(key, value))
       FROM jsonb_each(coldfront._format_properties(false))
      WHERE key = 'coldfront.parquet.delta-encoding' AND p_label -> 'properties' ->> key = 'auto';
    INSERT INTO coldfront.restore_step
    VALUES (v_entry.iceberg_table, 'label', 0, to_jsonb(coldfront._foreign_table(v_entry.foreign_table)::oid)),
           (v_entry.iceberg_table, 'hot rows', 0, to_jsonb((p_label ->> 'hot_rows')::bigint))
        ON CONFLICT (iceberg_table, step) DO UPDATE SET detail = excluded.detail;
END
$$;

-- Returns how many of the first rows stay hot if a table has no time column. The result is NULL unless a label has
-- created the table, and the table is still this database's. The data that a dump has for any other may be only its
-- heap part, which a restore must load without the lake.
CREATE OR REPLACE FUNCTION coldfront._labeled_hot_rows(p_foreign oid) RETURNS bigint
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce((SELECT h.detail::bigint FROM coldfront.restore_step AS h
                      WHERE (h.iceberg_table, h.step) = (l.iceberg_table, 'hot rows')), 0)
      FROM coldfront.restore_step AS l JOIN coldfront.lake_token USING (iceberg_table)
     WHERE iceberg_table = coldfront._ref_of(p_foreign) AND step = 'label' AND detail = to_jsonb(p_foreign)
       AND coldfront._is_this_database(noted_by);
$$;

CREATE OR REPLACE FUNCTION coldfront._restore_configuration(p_schema name, p_name name, p_label jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_key    jsonb := jsonb_build_object('schema_name', p_schema, 'table_name', p_name, 'created_at', now());
    v_config coldfront.partition_config;
    v_table  regclass := format('%I.%I', p_schema, p_name);
    v_role   text;
BEGIN
    FOR v_role IN SELECT jsonb_array_elements_text(p_label -> 'time_travel') LOOP
        BEGIN
            PERFORM coldfront._store_time_travel_grant(v_table, v_role, true);
        EXCEPTION WHEN undefined_object THEN
            RAISE WARNING 'coldfront: time travel on % is not granted to %, because that role does not exist',
                v_table, quote_ident(v_role);
        END;
    END LOOP;
    IF p_label ? 'lifecycle' THEN
        DELETE FROM coldfront.partition_config WHERE (schema_name, table_name) = (p_schema, p_name);
        v_config := jsonb_populate_record(v_config, p_label -> 'lifecycle' || v_key);
        -- The table may still lack its partitions. With the search path of a dump, the trigger does not check them.
        PERFORM set_config('search_path', '', true);
        INSERT INTO coldfront.partition_config SELECT v_config.*;
        PERFORM pg_catalog.set_config('search_path', 'pg_catalog, pg_temp', true);
        -- This delays the first automatic pass, because a parallel restore has moments without a session.
        INSERT INTO coldfront.last_pass (schema_name, table_name, awaits_rows, awaits_indexes)
        VALUES (p_schema, p_name, v_config.time_column IS NULL, p_label ? 'has_indexes');
    END IF;
    INSERT INTO coldfront.maintenance_config
    SELECT * FROM jsonb_populate_record(NULL::coldfront.maintenance_config, p_label -> 'maintenance' || v_key)
     WHERE p_label ? 'maintenance';
    -- The centroids were in the original's Iceberg table, so searches are exact until the index is trained again.
    PERFORM coldfront._apply_vectors(p_schema, p_name,
                                     jsonb_build_object('config', jsonb_agg(c || '{"generation": 0}')))
       FROM jsonb_array_elements(p_label -> 'vectors') AS c HAVING count(*) > 0;
END
$$;

-- Applies the checks of _check_config that need no partitions and no rows to the lifecycle of a label. A pass examines
-- those again.
CREATE OR REPLACE FUNCTION coldfront._lifecycle_obstacles(p_table regclass, p_lifecycle jsonb)
    RETURNS SETOF coldfront._obstacle
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name     text[] := (pg_identify_object_as_address('pg_class'::regclass, p_table, 0)).object_names;
    v_config   coldfront.partition_config;
    v_key_type text := 'NULL';
BEGIN
    v_config := jsonb_populate_record(
        v_config, p_lifecycle || jsonb_build_object('schema_name', v_name[1], 'table_name', v_name[2]));
    IF v_config.time_column IS NOT NULL THEN
        RETURN QUERY SELECT * FROM coldfront._row_obstacles(v_config, NULL);
        RETURN;
    END IF;
    -- The time column of a table with a LIST level is known only from its partitions.
    IF NOT EXISTS (SELECT FROM pg_partitioned_table WHERE partrelid = p_table AND partstrat = 'l') THEN
        v_key_type := format('(coldfront._range_key(%L)).key_type', p_table);
    END IF;
    RETURN QUERY
        SELECT * FROM coldfront._obstacle_of(
                          format('SELECT coldfront._refuse_reserved_schema(%L), coldfront._check_lifecycle(%L, %s)',
                                 v_name[1], v_config, v_key_type));
END
$$;

-- Returns the part of a label that an ordinary role may apply, which is what it could also set up by other means.
CREATE OR REPLACE FUNCTION coldfront._permitted_label(p_table regclass, p_label jsonb, p_role oid) RETURNS jsonb
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_kind     text := p_label ->> 'kind';
    v_label    jsonb := (p_label - '{maintenance, vectors}'::text[]) #- '{lifecycle, sub_partition_source}';
    v_obstacle coldfront._obstacle;
BEGIN
    IF v_kind IS DISTINCT FROM 'by_partitions' THEN
        v_label := v_label - 'write_path';
    END IF;
    -- Any other lifecycle would outlast its table, and then apply to the next table of that name.
    IF (v_kind = 'by_rows' AND p_label #>> '{lifecycle, time_column}' IS NOT NULL) IS NOT TRUE
       AND NOT EXISTS (SELECT FROM pg_class WHERE oid = p_table AND (relkind, relpersistence) = ('p', 'p')) THEN
        v_label := v_label - 'lifecycle';
    END IF;
    SELECT * INTO v_obstacle FROM coldfront._privilege_obstacles(p_table, p_role)
     WHERE v_kind <> 'decoupled' OR v_label ? 'lifecycle'
    UNION ALL
    SELECT * FROM coldfront._lifecycle_obstacles(p_table, v_label -> 'lifecycle');
    IF FOUND THEN
        RAISE WARNING 'coldfront: % is restored with all its rows, but without its tiering', p_table
            USING DETAIL = coldfront._list_obstacles(ARRAY[v_obstacle]);
        RETURN v_label - '{kind, lifecycle}'::text[];
    ELSIF v_label <> p_label THEN
        RAISE WARNING 'coldfront: % is restored with all its rows, but without some of its ColdFront settings', p_table
            USING HINT = 'If you trust the author of the dump, restore it as a member of coldfront_admin to get them.';
    END IF;
    RETURN v_label;
END
$$;

-- Applies a label. Returns false if it has to wait for the tiers of a partitioned table, or the tables of a rollup.
-- p_role is the restoring role, or NULL for an administrator.
CREATE OR REPLACE FUNCTION coldfront._restore_label(p_table regclass, p_label jsonb, p_role oid)
    RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    v_name text[] := (pg_identify_object_as_address('pg_class'::regclass, p_table, 0)).object_names;
    v_kind text := p_label ->> 'kind';
BEGIN
    IF v_kind = 'rollup' THEN
        RETURN coldfront._restore_rollup(p_table, p_label, p_role);
    ELSIF jsonb_typeof(p_label) <> 'object' OR v_kind NOT IN ('decoupled', 'by_rows', 'by_partitions') THEN
        RAISE EXCEPTION 'coldfront: the label of % is not one that this release writes', p_table
            USING ERRCODE = '22023', HINT = 'Restore the dump with --no-security-labels, which gives heap tables.';
    END IF;
    IF v_kind = 'by_partitions' AND (SELECT count(*) FROM pg_inherits WHERE inhparent = p_table) <> 2 THEN
        -- Only the label itself may fail. A later error would leave a tier detached, and the table without its rows.
        PERFORM coldfront._warn_of_unprotected_warehouse()
          WHERE NOT EXISTS (SELECT FROM pg_inherits WHERE inhparent = p_table);
        PERFORM coldfront._forget_cleaned_table(v_name[1], v_name[2]) WHERE p_role IS NULL;
        RETURN false;
    ELSIF p_role IS NOT NULL THEN
        p_label := coldfront._permitted_label(p_table, p_label, p_role);
        v_kind := p_label ->> 'kind';
    END IF;
    IF v_kind IS NOT NULL THEN
        -- No row and no index has been checked against what the lake can store.
        IF pg_relation_size(p_table) > 0 OR coldfront._entry_of(p_table) IS DISTINCT FROM NULL
           OR EXISTS (SELECT FROM pg_index WHERE indrelid = p_table)
           OR NOT EXISTS (SELECT FROM pg_class AS c LEFT JOIN pg_am AS m ON m.oid = c.relam
                           WHERE c.oid = p_table AND c.relpersistence = 'p'
                             AND CASE v_kind WHEN 'by_partitions' THEN c.relkind = 'p'
                                             ELSE (c.relkind, m.amname) = ('r', 'heap') END) THEN
            RAISE EXCEPTION 'coldfront: cannot apply the label of %, because it is not a new heap table', p_table
                USING ERRCODE = '55000',
                      HINT = 'Restore the dump into a database that lacks the table, or use --clean.';
        END IF;
        PERFORM coldfront._restore_storage(p_table, v_name[1], v_name[2],
                                           p_label || jsonb_build_object('restorer', p_role));
    END IF;
    PERFORM coldfront._restore_configuration(v_name[1], v_name[2], p_label);
    RETURN true;
END
$$;
