-- The way back: cold ranges become heap partitions again, and a tiered relation an ordinary table.

-- Brings [p_from, cutoff) back to the heap. New partitions are filled while writers wait and readers do not, checked
-- against Iceberg, and attached in the transaction that moves the cutoff. Writers are stopped at the relation and not at
-- the write claim, which they would wait for with the relation in their hands. What stays behind in Iceberg is above
-- the cutoff then, invisible, and removed by _purge_invisible. Periods before the first that has rows stay cold.
CREATE OR REPLACE FUNCTION coldfront._restore(p_schema text, p_table text, p_from timestamptz, OUT partitions text[], OUT row_count bigint)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry  coldfront.tiered_views;
    v_config coldfront.partition_config;
    v_begin  timestamptz;
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE EXCEPTION 'coldfront: rows are restored at READ COMMITTED only' USING ERRCODE = '25001',
            HINT = 'What is committed while this waits for the relation would be missing.';
    END IF;
    SELECT * INTO v_entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table AND hot_table IS NOT NULL;
    SELECT * INTO v_config FROM coldfront.partition_config WHERE schema_name = p_schema AND table_name = p_table;
    IF v_entry IS NULL AND v_config.table_name IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: %.% has no cold rows: it has not been archived yet', quote_ident(p_schema), quote_ident(p_table) USING ERRCODE = '42P01';
    ELSIF v_entry IS NULL OR v_config IS NULL THEN
        RAISE EXCEPTION 'coldfront: %.% is not a tiered relation with a lifecycle', quote_ident(p_schema), quote_ident(p_table) USING ERRCODE = '42P01';
    END IF;
    IF EXISTS (SELECT FROM coldfront.archive_attempt WHERE schema_name = p_schema AND table_name = p_table AND phase <> 'cut_over') THEN
        RAISE EXCEPTION 'coldfront: an archive attempt of %.% is under way', quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '55000', HINT = 'Let coldfront-archiver run finish it first, or give it up with coldfront-archiver set --enabled false.';
    END IF;
    v_begin := coldfront._next_cold_period(v_entry, v_config, p_from);
    IF v_begin IS NULL AND p_from = '-infinity' THEN
        -- All of none.
        row_count := 0;
        RETURN;
    END IF;
    IF v_begin IS NULL THEN
        RAISE EXCEPTION 'coldfront: %.% has no cold rows from % on', quote_ident(p_schema), quote_ident(p_table), p_from
            USING ERRCODE = '22023', HINT = format('Its cutoff is %s; rows from there on are hot.',
                (SELECT cutoff FROM coldfront.archive_watermark WHERE schema_name = p_schema AND table_name = p_table));
    END IF;
    FOR v_try IN 1 .. 60 LOOP
        BEGIN
            -- Where people keep coming in its way, it lets nobody read meanwhile.
            SELECT * INTO partitions, row_count FROM coldfront._bring_back(v_entry, v_config, v_begin, CASE WHEN v_try <= 3 THEN 'EXCLUSIVE' ELSE 'ACCESS EXCLUSIVE' END);
            EXIT;
        EXCEPTION WHEN deadlock_detected THEN
            IF v_try = 60 THEN
                RAISE;
            END IF;
            -- Somebody who had read the relation wants to write. The rollback has let them.
            PERFORM pg_sleep(least(0.1 * v_try, 1) * (0.5 + random()));
        END;
    END LOOP;
    -- Outside of the block: the note has to be this transaction's own, and not that of a part of it.
    PERFORM coldfront._note_cutover(v_entry.iceberg_table, pg_current_xact_id()::text::bigint);
END
$$;

-- One try of _restore; all its locks go with a rollback of the block around it. A share of the write claim is enough to keep
-- the cold rows as they are, and goes too.
CREATE OR REPLACE FUNCTION coldfront._bring_back(p_entry coldfront.tiered_views, p_config coldfront.partition_config, p_begin timestamptz, p_lock text, OUT partitions text[], OUT row_count bigint)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
    SET timezone = 'UTC' SET datestyle = 'ISO, YMD' SET intervalstyle = 'postgres' SET extra_float_digits = 1 SET bytea_output = 'hex' AS $$
DECLARE
    v_name   text := format('%I.%I', p_entry.schema_name, p_entry.table_name);
    v_root   regclass := coldfront._hot_table(p_entry.schema_name, p_entry.table_name);
    v_key    record := coldfront._range_key(v_root);
    v_cutoff text;
    v_step   interval := ('1 ' || coldfront._period_unit(p_config.period))::interval;
    v_begin  timestamptz := p_begin;
    v_lower  text := coldfront._time_to_key(p_begin, v_key.key_type, p_config.id_epoch);
    v_part   record;
    v_new    regclass;
    v_parts  jsonb := '[]';
    v_period jsonb;
    v_moved  bigint;
    v_rows   bigint;
    v_list   text;
    v_columns text;
    v_sum    text;
    v_cold   record;
    v_heap   record;
    v_sources text[] := '{}';
BEGIN
    PERFORM coldfront._lock_briefly(v_name, p_lock);
    PERFORM coldfront._share_lock(hashtextextended('coldfront_iceberg:' || p_entry.iceberg_table, 0));
    PERFORM coldfront._refuse_undrained(p_entry.foreign_table, v_name);
    SELECT cutoff INTO STRICT v_cutoff FROM coldfront.archive_watermark WHERE schema_name = p_entry.schema_name AND table_name = p_entry.table_name;
    EXECUTE format('SELECT $1::%1$s < $2::%1$s AS below', v_key.key_type) INTO v_part USING v_lower, v_cutoff;
    IF NOT v_part.below THEN
        RAISE EXCEPTION 'coldfront: the cutoff of % moved meanwhile', v_name
            USING ERRCODE = '40001', HINT = 'Try again.';
    END IF;
    SELECT string_agg(quote_ident(name), ', ' ORDER BY "position") INTO v_columns FROM coldfront._columns(v_root) WHERE NOT generated;
    -- What generates a column may give another value today, as after a restored dump.
    v_sum := format('SELECT %s FROM ', coldfront._checksum(v_root, false));

    LOOP
        EXECUTE format('SELECT $1::%1$s AS lo, least($2::%1$s, $3::%1$s)::text AS hi, $1::%1$s < $3::%1$s AS more', v_key.key_type) INTO v_part
          USING coldfront._time_to_key(v_begin, v_key.key_type, p_config.id_epoch),
                coldfront._time_to_key(v_begin + v_step, v_key.key_type, p_config.id_epoch), v_cutoff;
        EXIT WHEN NOT v_part.more;
        v_period := '[]';
        v_moved := 0;
        FOR v_new, v_list IN SELECT p, pg_get_partition_constraintdef(p) FROM coldfront._range_parents(v_root) AS p LOOP
            v_period := v_period || jsonb_build_object('parent', v_new::text, 'lo', v_part.lo::text);
            v_new := coldfront._new_partition(v_new,
                CASE WHEN v_new = v_root THEN p_entry.table_name ELSE (SELECT relname::text FROM pg_class WHERE oid = v_new) END, v_begin, p_config.period);
            v_period := jsonb_set(v_period, ARRAY['-1', 'new'], to_jsonb(v_new::text));
            v_sources := v_sources || format('SELECT %s FROM %s', v_columns, v_new);
            EXECUTE format('INSERT INTO %1$s (%2$s) OVERRIDING SYSTEM VALUE SELECT %2$s FROM coldfront_cold.%3$I WHERE %4$I >= %5$L::%7$s AND %4$I < %6$L::%7$s AND %8$s',
                v_new, v_columns, p_entry.foreign_table, v_key.key_column, v_part.lo, v_part.hi, v_key.key_type, coalesce(v_list, 'true'));
            GET DIAGNOSTICS v_rows = ROW_COUNT;
            v_moved := v_moved + v_rows;
            PERFORM coldfront._give_way(v_name);
        END LOOP;
        v_begin := v_begin + v_step;
        IF v_moved = 0 THEN
            -- One partition for all periods up to the next that has rows: a single old row may lie decades before the others.
            v_begin := coldfront._next_cold_period(p_entry, p_config, v_begin);
            v_part.hi := coalesce(coldfront._time_to_key(v_begin, v_key.key_type, p_config.id_epoch), v_cutoff);
        END IF;
        v_parts := v_parts || coalesce((SELECT jsonb_agg(p || jsonb_build_object('hi', v_part.hi)) FROM jsonb_array_elements(v_period) AS p), '[]');
        EXIT WHEN v_begin IS NULL;
    END LOOP;
    EXECUTE v_sum || format('(%s) AS h', array_to_string(v_sources, ' UNION ALL ')) INTO v_heap;
    EXECUTE v_sum || format('coldfront_cold.%1$I WHERE %2$I >= %3$L::%5$s AND %2$I < %4$L::%5$s', p_entry.foreign_table, v_key.key_column, v_lower, v_cutoff, v_key.key_type)
       INTO v_cold;
    IF v_cold IS DISTINCT FROM v_heap THEN
        RAISE EXCEPTION 'coldfront: % rows of % were read back, Iceberg holds % (or their contents differ)', v_heap.rows,
            v_name, v_cold.rows USING ERRCODE = 'XX001',
            HINT = 'A value of the LIST key may have no partition any more.';
    END IF;
    row_count := v_heap.rows;
    PERFORM coldfront._lock_briefly(v_name, 'ACCESS EXCLUSIVE');
    FOR v_part IN SELECT e ->> 'parent' AS parent, e ->> 'new' AS new, e ->> 'lo' AS lo, e ->> 'hi' AS hi FROM jsonb_array_elements(v_parts) AS e LOOP
        EXECUTE format('ALTER TABLE %s ATTACH PARTITION %s FOR VALUES FROM (%L) TO (%L)', v_part.parent, v_part.new, v_part.lo, v_part.hi);
        partitions := partitions || v_part.new;
    END LOOP;
    PERFORM coldfront._set_cutoff(p_entry.schema_name, p_entry.table_name, v_lower);
END
$$;

-- The beginning of the first period from a moment on that has cold rows, NULL if there is none.
CREATE OR REPLACE FUNCTION coldfront._next_cold_period(p_entry coldfront.tiered_views, p_config coldfront.partition_config, p_from timestamptz) RETURNS timestamptz
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_key    record := coldfront._range_key(coldfront._hot_table(p_entry.schema_name, p_entry.table_name));
    v_unit   text := coldfront._period_unit(p_config.period);
    v_cutoff text;
    v_first  text;
BEGIN
    SELECT cutoff INTO STRICT v_cutoff FROM coldfront.archive_watermark
     WHERE schema_name = p_entry.schema_name AND table_name = p_entry.table_name;
    EXECUTE format('SELECT %1$I::text FROM coldfront_cold.%2$I WHERE %1$I >= %3$L::%5$s AND %1$I < %4$L::%5$s ORDER BY %1$I LIMIT 1', v_key.key_column,
        p_entry.foreign_table, coldfront._time_to_key(date_trunc(v_unit, p_from), v_key.key_type, p_config.id_epoch), v_cutoff, v_key.key_type) INTO v_first;
    RETURN date_trunc(v_unit, coldfront._key_to_time(v_first, v_key.key_type, p_config.id_epoch));
END
$$;

-- Raises if somebody who has read a relation waits for this session to write to it; else as _readers_that_may_write.
CREATE OR REPLACE FUNCTION coldfront._give_way(p_relation text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_others text := coldfront._readers_that_may_write(p_relation::regclass);
BEGIN
    IF v_others = 'waiting' THEN
        RAISE EXCEPTION 'coldfront: a transaction that has read % waits to write to it', p_relation USING ERRCODE = '40P01';
    END IF;
    RETURN v_others;
END
$$;

-- Locks a relation without letting others queue behind it for long; the work before it is kept between tries. Who holds the
-- relation already never queues behind somebody who may yet write to it, and so would be told of a deadlock: it gives way
-- itself once they do.
CREATE OR REPLACE FUNCTION coldfront._lock_briefly(p_relation text, p_mode text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '100ms' AS $$
DECLARE
    v_others text;
BEGIN
    FOR v_try IN 0 .. 599 LOOP
        BEGIN
            -- Longer where statements are always under way, and below deadlock_timeout, so that it is nobody else who fails.
            PERFORM set_config('lock_timeout', 100 * 2 ^ least(v_try / 3, 3) || 'ms', true);
            v_others := CASE WHEN p_mode = 'ACCESS EXCLUSIVE' THEN coldfront._give_way(p_relation) END;
            EXECUTE format('LOCK TABLE %s IN %s MODE %s', p_relation, p_mode, CASE WHEN v_others = 'open' THEN 'NOWAIT' END);
            RETURN;
        EXCEPTION WHEN lock_not_available THEN
            PERFORM pg_sleep(least(0.05 * (v_try + 1), 1) * (0.5 + random()));
        END;
    END LOOP;
    RAISE EXCEPTION 'coldfront: % is in use all the time and could not be locked', p_relation USING ERRCODE = '55P03';
END
$$;

-- Removes what a restore left in Iceberg above the cutoff, unless an archive attempt puts rows there.
CREATE OR REPLACE FUNCTION coldfront._purge_invisible(p_schema text, p_table text) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_entry coldfront.tiered_views;
    v_key   record := coldfront._range_key(coldfront._hot_table(p_schema, p_table));
    v_where text;
    v_rows  bigint := 0;
BEGIN
    SELECT * INTO STRICT v_entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    IF EXISTS (SELECT FROM coldfront.archive_attempt WHERE schema_name = p_schema AND table_name = p_table AND phase <> 'cut_over') THEN
        RETURN 0;
    END IF;
    SELECT format('%I >= %L::%s', v_key.key_column, cutoff, v_key.key_type) INTO STRICT v_where
      FROM coldfront.archive_watermark WHERE schema_name = p_schema AND table_name = p_table;
    EXECUTE format('SELECT count(*) FROM coldfront_cold.%I WHERE %s', v_entry.foreign_table, v_where) INTO v_rows;
    IF v_rows > 0 THEN
        PERFORM coldfront._refuse_foreign(v_entry.iceberg_table);
        PERFORM coldfront._changes_are_unseen(v_entry.iceberg_table);
        EXECUTE format('DELETE FROM coldfront_cold.%I WHERE %s', v_entry.foreign_table, v_where);
        GET DIAGNOSTICS v_rows = ROW_COUNT;
    END IF;
    RETURN v_rows;
END
$$;

-- Ending tiering gives up the cold rows. Who does not ask for that may have restored them before a pass archived them anew.
CREATE OR REPLACE FUNCTION coldfront._refuse_to_lose_rows(p_entry coldfront.tiered_views) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name   text := format('%I.%I', p_entry.schema_name, p_entry.table_name);
    v_key    record := coldfront._range_key(coldfront._hot_table(p_entry.schema_name, p_entry.table_name));
    v_cutoff text;
    v_rows   bigint;
BEGIN
    SELECT cutoff INTO v_cutoff FROM coldfront.archive_watermark
     WHERE schema_name = p_entry.schema_name AND table_name = p_entry.table_name;
    EXECUTE format('SELECT count(*) FROM coldfront_cold.%I WHERE %I < %L::%s', p_entry.foreign_table, v_key.key_column, v_cutoff, v_key.key_type)
       INTO v_rows;
    IF v_rows > 0 THEN
        RAISE EXCEPTION 'coldfront: % has % cold rows, which would be lost', v_name, v_rows USING ERRCODE = '55000',
            HINT = format('To keep them: coldfront-archiver set --table %1$s --enabled false, then coldfront-archiver restore --table %1$s --from=-infinity. '
                          'To give them up: p_purge = true.', quote_literal(v_name));
    END IF;
EXCEPTION WHEN undefined_table THEN
    -- The Iceberg table is gone already.
    RETURN;
END
$$;

-- Ends tiering: the cold tier goes with its rows, the hot table gets its name, and the view's privileges and comments, back.
CREATE OR REPLACE FUNCTION coldfront._untier(p_entry coldfront.tiered_views, p_purge boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name         text := format('%I.%I', p_entry.schema_name, p_entry.table_name);
    v_hot          text := format('%I.%I', p_entry.schema_name, p_entry.hot_table);
    v_lock_timeout text := current_setting('lock_timeout');
    v_objects      text[];
    v_attempt      bigint;
    v_spared       boolean;
BEGIN
    -- A request that waits for an exclusive lock while it holds the claim would stall every writer.
    IF v_lock_timeout = '0' THEN
        PERFORM set_config('lock_timeout', '100ms', true);
    END IF;
    EXECUTE format('LOCK TABLE %s IN ACCESS EXCLUSIVE MODE', v_name);
    PERFORM coldfront._claim_iceberg_lock(p_entry.iceberg_table);
    v_spared := coldfront._drop_spares(p_entry.iceberg_table, p_purge);
    IF NOT (p_purge OR v_spared OR coldfront._is_lost(p_entry.iceberg_table)) THEN
        PERFORM coldfront._refuse_to_lose_rows(p_entry);
    END IF;
    FOR v_attempt IN SELECT attempt_id FROM coldfront.archive_attempt
                      WHERE schema_name = p_entry.schema_name AND table_name = p_entry.table_name LOOP
        PERFORM coldfront._attempt_abandon(v_attempt);
    END LOOP;
    IF coldfront._row_type_user(v_name::regclass) IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot end tiering of %, because % uses its row type', v_name, coldfront._row_type_user(v_name::regclass)
            USING ERRCODE = '2BP01', HINT = 'Drop it first, and create it again afterwards.';
    END IF;
    SELECT coalesce(array_agg(ARRAY[object, statement] ORDER BY object), '{}') INTO v_objects FROM coldfront._dependents(v_name::regclass);
    PERFORM coldfront._copy_properties(v_name::regclass, v_hot::regclass);
    -- Without its row the guard lets the view go.
    DELETE FROM coldfront.tiered_views WHERE schema_name = p_entry.schema_name AND table_name = p_entry.table_name;
    DELETE FROM coldfront.partition_config WHERE schema_name = p_entry.schema_name AND table_name = p_entry.table_name;
    -- What reads the view keeps it until it reads the table.
    EXECUTE format('ALTER VIEW %s RENAME TO %I', v_name, 'coldfront_' || left(md5(v_name), 16));
    EXECUTE format('ALTER TABLE %s RENAME TO %I', v_hot, p_entry.table_name);
    PERFORM coldfront._redefine(v_name, v_objects);
    EXECUTE format('DROP VIEW %I.%I', p_entry.schema_name, 'coldfront_' || left(md5(v_name), 16));
    PERFORM coldfront._drop_delta(p_entry.foreign_table, p_purge OR NOT v_spared);
    EXECUTE format('DROP FOREIGN TABLE coldfront_cold.%I', p_entry.foreign_table);
    PERFORM coldfront._unguard_parents();
    PERFORM set_config('lock_timeout', v_lock_timeout, true);
    IF v_spared THEN
        RAISE NOTICE 'coldfront: ended tiering of %; its Iceberg table % is another database''s and stays', v_name, p_entry.iceberg_table;
    ELSIF coldfront._drop_lake_table(p_entry.iceberg_table, p_purge) THEN
        RAISE NOTICE 'coldfront: dropped the cold tier of %; the table has its hot rows only', v_name;
    ELSE
        RAISE NOTICE 'coldfront: ended tiering of %; its Iceberg table % was gone from the catalog already', v_name, p_entry.iceberg_table;
    END IF;
END
$$;
