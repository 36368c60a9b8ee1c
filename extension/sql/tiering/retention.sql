-- Retention. Expired rows are deleted. For a table that is not tiered, expired partitions are dropped or detached.

-- Returns the time before which rows expire, or NULL. It is rounded down, so that only whole periods expire. A value
-- without a time zone may be the local time of any client, so it counts as that of the westernmost zone, UTC-12.
CREATE OR REPLACE FUNCTION coldfront._expiry_time(p coldfront.partition_config) RETURNS timestamptz
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' AS $$
DECLARE
    v_time   timestamptz := now() - p.retention_period;
    v_column name := p.time_column;
BEGIN
    IF v_time IS NULL THEN
        RETURN NULL;
    ELSIF v_column IS NULL THEN
        v_column := (coldfront._range_key(coldfront._hot_table(p.schema_name, p.table_name))).key_column;
    END IF;
    IF coldfront._base_type_of(coldfront._configured_table(p), v_column) IN ('timestamp without time zone', 'date') THEN
        v_time := v_time - interval '12 hours';
    END IF;
    RETURN date_trunc(coldfront._period_unit(p.period), v_time);
END
$$;

-- Returns the smallest key within the retention period, or NULL if there is none. The last column is its _key_number().
CREATE OR REPLACE FUNCTION coldfront._retention_start(p_schema text, p_table text, OUT relation regclass,
                                                      OUT key_column text, OUT key text, OUT number bigint)
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' AS $$
DECLARE
    v_config coldfront.partition_config;
    v_type   text;
BEGIN
    v_config := coldfront._lifecycle(p_schema, p_table, p_locks => false);
    PERFORM coldfront._check_ids(v_config, true) WHERE v_config.retention_period IS NOT NULL;
    IF v_config.time_column IS NULL THEN
        SELECT k.key_column, k.key_type INTO key_column, v_type
          FROM coldfront._range_key(coldfront._hot_table(p_schema, p_table)) AS k;
    ELSE
        key_column := v_config.time_column;
        v_type := coldfront._time_type(coldfront._configured_table(v_config), v_config.time_column);
    END IF;
    PERFORM coldfront._check_epoch(v_config, key_column);
    relation := to_regclass(format('%I.%I', p_schema, p_table));
    key := coldfront._key_at(coldfront._expiry_time(v_config), v_type, v_config);
    number := coldfront._key_number(key, v_type);
END
$$;

-- Returns the smallest key to retain, or NULL if there is no retention period. Only whole buckets of rollups expire.
CREATE OR REPLACE FUNCTION coldfront._expiry(p_schema text, p_table text) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
    SELECT coalesce(coldfront._rollups_need(relation, key_column, number), key)
      FROM coldfront._retention_start(p_schema, p_table),
           coldfront._check_other_units(coldfront._lifecycle(p_schema, p_table, p_locks => false), relation,
                                        key_column, number);
$$;

CREATE OR REPLACE FUNCTION coldfront._raise_changed_retention(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE EXCEPTION 'coldfront: the retention of %.% changed while its rows were expiring',
        quote_ident(p_schema), quote_ident(p_table)
        USING ERRCODE = '40001', HINT = 'No row was removed. The next pass uses the new setting.';
END
$$;

-- A transaction calls this before it removes the rows of p_part below p_below, which it has found expired, given
-- p_expiry. With a longer retention period, it would remove a part of a bucket.
CREATE OR REPLACE FUNCTION coldfront._freeze_rollups(p_schema text, p_table text, p_expiry text, p_part regclass,
                                                     p_below text)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._freeze_buckets(p_part, key_column, p_below) FROM coldfront._retention_start(p_schema, p_table);
    IF p_expiry IS DISTINCT FROM coldfront._expiry(p_schema, p_table) THEN
        PERFORM coldfront._raise_changed_retention(p_schema, p_table);
    END IF;
END
$$;

-- Raises an error unless a lifecycle still lets the same rows expire, and keeps it that way until the transaction ends.
-- A deletion calls this last, so that a longer retention period need not wait for it, and still saves the rows.
CREATE OR REPLACE FUNCTION coldfront._hold_retention(p coldfront.partition_config) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM FROM coldfront.partition_config AS c
      WHERE (c.schema_name, c.table_name) = (p.schema_name, p.table_name) AND c.enabled
        AND (c.retention_period, c.period, c.time_column, c.id_scheme, c.id_epoch, c.expiration)
            IS NOT DISTINCT FROM (p.retention_period, p.period, p.time_column, p.id_scheme, p.id_epoch, p.expiration)
        FOR SHARE;
    IF NOT FOUND THEN
        PERFORM coldfront._raise_changed_retention(p.schema_name, p.table_name);
    END IF;
END
$$;

-- Raises an error if a lifecycle measures the age of rows by another column than the one that tiers them.
CREATE OR REPLACE FUNCTION coldfront._require_time_column(p_table regclass, p_column name) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_other text := (SELECT min(d.time_column)
                       FROM coldfront._row_tiered_parts(p_table) AS t, coldfront._table(coldfront._entry_of(t)) AS d
                      WHERE d.time_column <> p_column);
BEGIN
    IF v_other IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot expire rows of % by column %, because it is tiered by column %',
            p_table, quote_ident(p_column), quote_ident(v_other)
            USING ERRCODE = 'XX001', HINT = 'No row was removed. Correct time_column in coldfront.partition_config.';
    END IF;
END
$$;

-- Returns the smallest cold key to retain. Rows at or above the cutoff are excluded, because they are hot or being
-- archived.
CREATE OR REPLACE FUNCTION coldfront._first_cold_key(p_schema text, p_table text) RETURNS text
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_type   text := (coldfront._range_key(coldfront._hot_table(p_schema, p_table))).key_type;
    v_expiry text;
BEGIN
    -- least() ignores NULL, so without the CASE it would return the cutoff when there is no retention period.
    EXECUTE format('SELECT CASE WHEN ($1, $2) IS NOT NULL THEN least($1::%1$s, $2::%1$s) END::text', v_type)
       INTO v_expiry USING coldfront._expiry(p_schema, p_table), coldfront._cutoff_of(p_schema, p_table);
    RETURN v_expiry;
END
$$;

-- Whether a foreign key refers to a table or to one of its partitions, so that its rows cannot be removed without
-- PostgreSQL's checks and actions.
CREATE OR REPLACE FUNCTION coldfront._is_referenced(p_schema text, p_table text) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM pg_constraint
                    WHERE contype = 'f' AND format('%I.%I', p_schema, p_table)::regclass
                                            IN (SELECT confrelid UNION SELECT pg_partition_ancestors(confrelid)));
$$;

-- Whether the expired rows of a table can be deleted in several transactions. Rows that refer to each other cannot, and
-- a rollup must never see a part of a bucket.
CREATE OR REPLACE FUNCTION coldfront._expires_in_batches(p_table regclass) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH family (member) AS (SELECT p_table::oid UNION SELECT relid FROM pg_partition_tree(p_table)
                             UNION SELECT coldfront._ancestors(p_table))
    SELECT NOT EXISTS (SELECT FROM coldfront.rollup_view WHERE source IN (TABLE family))
       AND NOT EXISTS (SELECT FROM pg_constraint
                        WHERE contype = 'f' AND conrelid IN (TABLE family) AND confrelid IN (TABLE family));
$$;

-- Deletes the expired rows as a superuser, who can keep triggers from firing, as they do not when a partition is
-- dropped. If the table is tiered by rows, its hot tier can have such rows too. Otherwise p_is_hot chooses the tier.
-- Unless that is the cold one, p_table may be one of the table's partitions.
CREATE OR REPLACE FUNCTION coldfront._delete_expired(p_table regclass, p_is_hot boolean DEFAULT false) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET session_replication_role = origin AS $$
DECLARE
    v_config coldfront.partition_config := coldfront._own_lifecycle(p_table);
    v_expiry text;
    v_part   regclass := p_table;
    v_below  text;
    v_key    record;
    v_rows   text;
    v_tier   regclass;
    v_count  bigint;
BEGIN
    IF v_config.enabled IS NULL AND (coldfront._row_lifecycle(p_table)).enabled IS NOT NULL THEN
        v_config := coldfront._own_lifecycle(coldfront._configured_table(coldfront._row_lifecycle(p_table)));
    ELSIF v_config.enabled IS NULL AND p_is_hot THEN
        v_config := coldfront._own_lifecycle(coalesce(pg_partition_root(p_table), p_table));
    END IF;
    -- The lock keeps the name, by which the boundary is looked up, with this table.
    PERFORM coldfront._lifecycle(v_config.schema_name, v_config.table_name);
    v_expiry := coldfront._expiry(v_config.schema_name, v_config.table_name);
    v_below := v_expiry;
    IF NOT v_config.enabled THEN
        RETURN 0;
    ELSIF v_config.time_column IS NULL AND p_is_hot THEN
        v_tier := coldfront._hot_table(v_config.schema_name, v_config.table_name);
        v_key := coldfront._range_key(v_tier);
        v_part := CASE WHEN v_tier IN (SELECT coldfront._ancestors(p_table)) THEN p_table ELSE v_tier END;
        v_rows := format('%s WHERE %I < %L::%s', v_part, v_key.key_column, v_expiry, v_key.key_type);
        IF EXISTS (SELECT coldfront._spared_leaves(v_tier) INTERSECT SELECT coldfront._leaf_tables(v_part)) THEN
            RETURN 0;
        ELSIF NOT coldfront._exists_as_owner(p_table, v_rows) THEN
            RETURN 0;
        END IF;
        -- No trigger captures this deletion, so an unfinished attempt must not be resumed.
        UPDATE coldfront.archive_attempt SET columns_hash = ''
         WHERE (schema_name, table_name) = (v_config.schema_name, v_config.table_name) AND phase <> 'cut_over';
    ELSIF v_config.time_column IS NULL THEN
        v_key := coldfront._range_key(coldfront._hot_table(v_config.schema_name, v_config.table_name));
        v_part := coldfront._heap_part((coldfront._entry_of(p_table)).foreign_table);
        v_below := coldfront._first_cold_key(v_config.schema_name, v_config.table_name);
        v_rows := format('%s WHERE %I < %L::%s', v_part, v_key.key_column, v_below, v_key.key_type);
    ELSE
        -- The children of a table that is not partitioned are not part of its lifecycle.
        v_rows := format('%s %s WHERE %I < %L', (SELECT 'ONLY' FROM pg_class WHERE oid = p_table AND relkind = 'r'),
                         p_table, v_config.time_column, v_expiry);
        -- A DELETE without rows would still fire the statement's triggers, and wait for a drain.
        IF coldfront._as_owner(p_table, format('SELECT FROM %s LIMIT 1', v_rows)) = 0 THEN
            RETURN 0;
        END IF;
        -- Retention waits for a first pass. None can begin while the query above has its tables locked.
        IF EXISTS (SELECT FROM coldfront._leaf_tables(p_table) AS t WHERE coldfront._hides_lake(t)) THEN
            RETURN 0;
        END IF;
        PERFORM coldfront._raise_changed_retention(v_config.schema_name, v_config.table_name)
           FROM coldfront._spared_leaves(p_table);
        PERFORM coldfront._require_time_column(p_table, v_config.time_column);
        -- Beside another writer, the statement would have to lock and delete each row instead of dropping whole files.
        FOR v_tier IN SELECT coldfront._row_tiered_parts(p_table) LOOP
            IF coldfront._as_owner(p_table, format('SELECT FROM ONLY %s WHERE %I < %L LIMIT 1',
                                                   v_tier, v_config.time_column, v_expiry)) > 0 THEN
                PERFORM coldfront._lock_for_batch(v_tier);
            END IF;
        END LOOP;
    END IF;
    PERFORM coldfront._share_relation(v_part);
    PERFORM coldfront._freeze_rollups(v_config.schema_name, v_config.table_name, v_expiry, v_part, v_below);
    -- The actions of a rule must not write to other tables without their triggers and foreign keys.
    IF coldfront._is_referenced(v_config.schema_name, v_config.table_name)
       OR EXISTS (SELECT FROM pg_rewrite WHERE ev_class = v_part AND ev_type = '4' AND ev_enabled IN ('A', 'R')) THEN
        -- A security-restricted operation cannot defer a trigger. This statement fires those that are pending, which
        -- are the code of a user.
        PERFORM coldfront._as_owner(p_table, 'SET CONSTRAINTS ALL IMMEDIATE');
        -- Each row is then deleted singly and queues a trigger, so only the oldest ones are taken.
        IF v_config.time_column IS NOT NULL AND coldfront._expires_in_batches(p_table) THEN
            v_rows := format('%1$s AND %2$I <= coalesce((SELECT %2$I FROM %1$s ORDER BY 1 OFFSET %3$s LIMIT 1), %4$L)',
                             v_rows, v_config.time_column,
                             least(100000, current_setting('coldfront.pass_batch_rows')::integer) - 1, v_expiry);
        END IF;
    ELSE
        PERFORM set_config('session_replication_role', 'replica', true);
    END IF;
    v_count := coldfront._as_owner_without_triggers(p_table, 'DELETE FROM ' || v_rows);
    PERFORM coldfront._hold_retention(v_config) WHERE v_count > 0;
    RETURN v_count;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._delete_overdue(p_table regclass) RETURNS bigint
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS 'SELECT coldfront._delete_expired(p_table, true)';

-- Deletes the expired rows from the hot partitions of a table whose archiving has stopped, and returns their number.
-- The table need not have been converted. One statement covers all partitions, unless some must be spared.
CREATE OR REPLACE FUNCTION coldfront._expire_overdue(p_schema text, p_table text) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_hot    regclass := coldfront._hot_table(p_schema, p_table);
    v_spared regclass[] := ARRAY(SELECT coldfront._spared_leaves(v_hot));
BEGIN
    PERFORM coldfront._refuse_during_restore(p_schema, p_table);
    IF v_spared = '{}' THEN
        RETURN coldfront._for_owner(format('%I.%I', p_schema, p_table)::regclass, '_delete_overdue');
    ELSIF (SELECT relispartition FROM pg_class WHERE oid = format('%I.%I', p_schema, p_table)::regclass) THEN
        -- The table has become a partition, so its own partitions would get the lifecycle of its parent.
        RETURN 0;
    END IF;
    RETURN coalesce(sum(coldfront._for_owner(t, '_delete_overdue')::bigint), 0) FROM coldfront._leaf_tables(v_hot) AS t
      WHERE t <> ALL (v_spared);
END
$$;

-- Deletes the expired rows of a table that is tiered by rows, and returns their number. One statement covers all
-- partitions, because their rows may refer to each other, unless some must be spared or are in their first pass. The
-- caller repeats this until it finds no more.
CREATE OR REPLACE FUNCTION coldfront._expire_rows(p_schema text, p_table text) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table  regclass := format('%I.%I', p_schema, p_table);
    v_spared regclass[];
    v_waits  boolean;
BEGIN
    PERFORM coldfront._refuse_during_restore(p_schema, p_table);
    v_spared := ARRAY(SELECT coldfront._spared_leaves(v_table));
    v_waits := EXISTS (SELECT FROM coldfront._leaf_tables(v_table) AS t
                        WHERE t <> ALL (v_spared) AND coldfront._hides_lake(t));
    IF v_spared = '{}' AND NOT v_waits THEN
        RETURN coldfront._expire_rows_of(v_table);
    ELSIF v_waits AND NOT coldfront._expires_in_batches(v_table) THEN
        RETURN 0;
    END IF;
    RETURN coalesce(sum(coldfront._expire_rows_of(t)), 0) FROM coldfront._leaf_tables(v_table) AS t
      WHERE t <> ALL (v_spared);
END
$$;

-- The same for a table or one of its partitions.
CREATE OR REPLACE FUNCTION coldfront._expire_rows_of(p_table oid) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._require_lake_owner((coldfront._entry_of(t)).iceberg_table)
       FROM coldfront._row_tiered_parts(p_table) AS t;
    RETURN coldfront._for_owner(p_table, '_delete_expired');
END
$$;

-- Returns the partitions whose rows can expire by themselves, after the statement for all of them has failed. Raises an
-- error if that has failed because the lifecycle is wrong, or because this database is a copy.
CREATE OR REPLACE FUNCTION coldfront._expiring_partitions(p_schema text, p_table text) RETURNS SETOF oid
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_config coldfront.partition_config := coldfront._lifecycle(p_schema, p_table);
    v_table  regclass := coldfront._configured_table(v_config);
    v_leaves oid[] := ARRAY(SELECT t FROM coldfront._leaf_tables(v_table) AS t
                             WHERE t <> v_table AND t NOT IN (SELECT coldfront._spared_leaves(v_table)));
BEGIN
    PERFORM coldfront._refuse_during_restore(p_schema, p_table);
    IF v_leaves <> '{}' AND coldfront._expires_in_batches(v_table) THEN
        PERFORM coldfront._require_time_column(t, v_config.time_column),
                coldfront._require_lake_owner((coldfront._entry_of(t)).iceberg_table)
           FROM unnest(v_leaves) AS leaf, coldfront._row_tiered_parts(leaf) AS t;
        RETURN QUERY SELECT unnest(v_leaves);
    END IF;
END
$$;

-- Deletes the cold rows that are past the current retention period, and returns their number.
CREATE OR REPLACE FUNCTION coldfront._expire_cold(p_schema text, p_table text) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_key    record := coldfront._range_key(coldfront._hot_table(p_schema, p_table));
    v_entry  coldfront.tiered_views;
    v_expiry text;
    v_from   text;
BEGIN
    PERFORM coldfront._refuse_during_restore(p_schema, p_table);
    SELECT * INTO STRICT v_entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    -- Usually nothing has expired, so check first without the write lock. Check again once it is held, because the
    -- retention period may have changed during a long wait.
    FOR v_claimed IN 0 .. 1 LOOP
        v_expiry := coldfront._first_cold_key(p_schema, p_table);
        IF v_expiry IS NULL THEN
            RETURN 0;
        END IF;
        v_from := format('%s WHERE %I < %L::%s', coldfront._cold_name(v_entry.foreign_table), v_key.key_column,
                         v_expiry, v_key.key_type);
        IF coldfront._count_as_owner(coldfront._view_of(v_entry), v_from) = 0 THEN
            PERFORM coldfront._forget_archived_names(p_schema, p_table, v_expiry, v_key.key_type);
            RETURN 0;
        END IF;
        PERFORM coldfront._lock_changes(v_entry.iceberg_table, coldfront._wal_table(v_entry.iceberg_table)),
                coldfront._claim_iceberg_lock(v_entry.iceberg_table);
    END LOOP;
    PERFORM coldfront._require_lake_owner(v_entry.iceberg_table);
    RETURN coldfront._for_owner(coldfront._view_of(v_entry), '_delete_expired');
END
$$;

-- Returns the fully expired partitions of a table that is not tiered, oldest first. A foreign one is never dropped.
CREATE OR REPLACE FUNCTION coldfront._expired_partitions(p_schema text, p_table text)
    RETURNS TABLE (leaf oid, name text)
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_root regclass := coldfront._hot_table(p_schema, p_table);
    v_key  record := coldfront._range_key(v_root);
BEGIN
    IF coldfront._awaits_rows(p_schema, p_table) THEN
        RETURN;
    END IF;
    RETURN QUERY EXECUTE format('SELECT l.leaf::oid, l.leaf::text FROM coldfront._leaves($1) AS l '
                                'WHERE upper_bound::%1$s <= $2::%1$s AND l.leaf <> ALL ($3) '
                                'ORDER BY upper_bound::%1$s, 2',
                                v_key.key_type)
                   USING v_root, coldfront._expiry(p_schema, p_table),
                         CASE (SELECT expiration FROM coldfront.partition_config
                                WHERE (schema_name, table_name) = (p_schema, p_table))
                             WHEN 'drop' THEN ARRAY(SELECT coldfront._spared_leaves(v_root))
                             ELSE ARRAY(SELECT s.leaf FROM coldfront._self_tiered_leaves(v_root) AS s) END;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._require_expired(p_schema text, p_table text, p_leaf oid) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM coldfront._expired_partitions(p_schema, p_table) AS e WHERE e.leaf = p_leaf)
       OR NOT (SELECT enabled FROM coldfront.partition_config WHERE schema_name = p_schema AND table_name = p_table)
       OR EXISTS (SELECT FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table) THEN
        RAISE EXCEPTION 'coldfront: % is not an expired partition of %.%',
            p_leaf::regclass, quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '55000';
    END IF;
END
$$;

-- Drops or detaches one expired partition. The caller sets a short lock_timeout.
CREATE OR REPLACE FUNCTION coldfront._expire_partition(p_schema text, p_table text, p_leaf oid) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_config coldfront.partition_config := coldfront._lifecycle(p_schema, p_table, p_locks => false);
    v_expiry text := coldfront._expiry(p_schema, p_table);
BEGIN
    PERFORM coldfront._require_read_committed('remove an expired partition');
    PERFORM coldfront._require_expired(p_schema, p_table, p_leaf);
    PERFORM coldfront._freeze_rollups(p_schema, p_table, v_expiry, p_leaf, v_expiry);
    PERFORM coldfront._request_locks(ARRAY[inhparent, inhrelid] || coldfront._key_partners(p_leaf))
       FROM pg_inherits WHERE inhrelid = p_leaf;
    -- During the wait, the partition may have been attached with other bounds or to another table.
    PERFORM coldfront._lock_relation(p_leaf), coldfront._lifecycle(p_schema, p_table);
    PERFORM coldfront._hold_retention(v_config);
    PERFORM coldfront._require_expired(p_schema, p_table, p_leaf);
    PERFORM coldfront._postpone_dumps(p_leaf);
    PERFORM coldfront._ddl(pg_partition_root(p_leaf),
        format('ALTER TABLE %s DETACH PARTITION %s',
               (SELECT inhparent::regclass FROM pg_inherits WHERE inhrelid = p_leaf), p_leaf::regclass));
    IF v_config.expiration = 'drop' THEN
        PERFORM coldfront._ddl(p_leaf, format('DROP TABLE %s', p_leaf::regclass));
    END IF;
END
$$;
