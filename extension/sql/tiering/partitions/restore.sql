-- Restoring cold ranges to heap partitions.

-- Restores [p_from, cutoff) to the heap. New partitions are filled while writes are blocked but reads continue. They
-- are then verified against Iceberg and attached in the transaction that moves the cutoff. Writers are blocked by a
-- relation lock, because they would hold their own relation lock while waiting for the write lock. The rows left in
-- Iceberg are then above the cutoff, and invisible until _purge_invisible removes them. Empty periods before the first
-- row remain cold.
CREATE OR REPLACE FUNCTION coldfront._restore(p_schema text, p_table text, p_from timestamptz,
                                              OUT partitions text[], OUT row_count bigint)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry  coldfront.tiered_views;
    v_config coldfront.partition_config;
    v_begin  timestamptz;
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE EXCEPTION 'coldfront: restoring rows requires isolation level READ COMMITTED' USING ERRCODE = '25001',
            HINT = 'At a higher level, rows committed while the restore waits for its lock would be missed.';
    END IF;
    SELECT * INTO v_entry FROM coldfront.tiered_views
     WHERE schema_name = p_schema AND table_name = p_table AND hot_table IS NOT NULL;
    SELECT * INTO v_config FROM coldfront.partition_config WHERE schema_name = p_schema AND table_name = p_table;
    IF v_config.time_column IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot restore a range of %.% because it is tiered by rows',
            quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '0A000',
                  HINT = 'A longer hot period brings rows back, and coldfront.untier_table() all of them.';
    ELSIF v_entry IS NULL AND v_config.table_name IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: %.% has no cold rows: it has not been archived yet',
            quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '42P01';
    ELSIF v_entry IS NULL OR v_config IS NULL THEN
        RAISE EXCEPTION 'coldfront: %.% is not a tiered table with a registered lifecycle',
            quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '42P01';
    END IF;
    IF EXISTS (SELECT FROM coldfront.archive_attempt
                WHERE schema_name = p_schema AND table_name = p_table AND phase <> 'cut_over') THEN
        RAISE EXCEPTION 'coldfront: an archive attempt for %.% is in progress',
            quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '55000',
                  HINT = 'Finish it with coldfront-archiver run, '
                         'or abandon it with coldfront-archiver set --enabled false.';
    END IF;
    PERFORM coldfront._require_converted(v_entry);
    v_begin := coldfront._next_cold_period(v_entry, v_config, p_from);
    IF v_begin IS NULL AND p_from = '-infinity' THEN
        -- Restoring everything succeeds even if there are no cold rows.
        row_count := 0;
        RETURN;
    END IF;
    IF v_begin IS NULL THEN
        RAISE EXCEPTION 'coldfront: %.% has no cold rows from % onward',
            quote_ident(p_schema), quote_ident(p_table), p_from
            USING ERRCODE = '22023',
                  HINT = format('Rows at or after the cutoff %s are already hot.',
                                coldfront._cutoff_of(p_schema, p_table));
    END IF;
    v_begin := coldfront._begin_with_partition(v_entry, v_config, p_from, v_begin);
    PERFORM coldfront._require_space_to_restore(v_entry, v_config, v_begin);
    FOR v_try IN 1 .. 60 LOOP
        BEGIN
            -- After repeated conflicts, block readers too.
            SELECT * INTO partitions, row_count
              FROM coldfront._try_restore(v_entry, v_config, v_begin,
                                          CASE WHEN v_try <= 3 THEN 'EXCLUSIVE' ELSE 'ACCESS EXCLUSIVE' END);
            EXIT WHEN row_count IS NOT NULL;
            PERFORM coldfront.drain(coldfront._view_of(v_entry));
        EXCEPTION WHEN deadlock_detected THEN
            IF v_try = 60 OR coldfront._blocks_user_of(coldfront._view_of(v_entry)) THEN
                RAISE;
            END IF;
            -- A transaction that had read the relation was waiting to write. The rollback has let it proceed.
            PERFORM pg_sleep(least(0.1 * v_try, 1) * (0.5 + random()));
        END;
    END LOOP;
    PERFORM coldfront._refuse_undrained(v_entry.foreign_table, coldfront._view_of(v_entry)::text)
      WHERE row_count IS NULL;
    -- This must be recorded by the top-level transaction, not by the subtransaction above.
    PERFORM coldfront._note_cutover(v_entry.iceberg_table, pg_current_xact_id()::text::bigint);
END
$$;

-- Moves the beginning of a restore back to that of an archived partition which it would divide, unless that is more
-- than a period earlier than the caller has asked for. The bounds of a partition can be local times.
CREATE OR REPLACE FUNCTION coldfront._begin_with_partition(p_entry coldfront.tiered_views,
                                                           p_config coldfront.partition_config, p_from timestamptz,
                                                           p_begin timestamptz)
    RETURNS timestamptz
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
    SELECT least(p_begin, min(coldfront._time_of(lower_bound, key_type, p_config)))
      FROM coldfront.archive_watermark, coldfront._archived_partitions(archived_partitions),
           coldfront._range_key(coldfront._hot_table(p_entry.schema_name, p_entry.table_name)),
           coldfront._period_unit(p_config.period) AS unit,
           coldfront._key_at(date_trunc(unit, p_from) - ('1 ' || unit)::interval, key_type, p_config) AS earliest
     WHERE (schema_name, table_name) = (p_entry.schema_name, p_entry.table_name)
       AND CASE WHEN (schema_name, table_name) = (p_entry.schema_name, p_entry.table_name) AND isfinite(p_from)
                THEN name IS NOT NULL AND coldfront._is_below(earliest, lower_bound, key_type)
                     AND coldfront._is_below(coldfront._key_at(p_begin, key_type, p_config), upper_bound, key_type) END;
$$;

-- One attempt of _restore. Rolling back the enclosing block releases all its locks. That includes the write lock, which
-- it takes in shared mode to keep the cold rows from changing. If a writer has changed cold rows since the last drain,
-- it returns NULL, and its lock keeps further writers out.
CREATE OR REPLACE FUNCTION coldfront._try_restore(p_entry coldfront.tiered_views, p_config coldfront.partition_config,
                                                  p_begin timestamptz, p_lock text, OUT partitions text[],
                                                  OUT row_count bigint)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD'
    SET intervalstyle = 'postgres' SET extra_float_digits = 1 SET bytea_output = 'hex' AS $$
DECLARE
    v_name   text := format('%I.%I', p_entry.schema_name, p_entry.table_name);
    v_root   regclass := coldfront._hot_table(p_entry.schema_name, p_entry.table_name);
    v_key    record := coldfront._range_key(v_root);
    v_cutoff text;
    v_step   interval := ('1 ' || coldfront._period_unit(p_config.period))::interval;
    v_begin  timestamptz := date_trunc(coldfront._period_unit(p_config.period), p_begin);
    v_lower  text := coldfront._key_at(p_begin, v_key.key_type, p_config);
    v_part   record;
    v_new    regclass;
    v_parts  jsonb := '[]';
    v_period jsonb;
    v_moved  bigint;
    v_bytes  bigint;
    v_ranges jsonb;
    v_gaps   jsonb;
    v_range  record;
    v_columns text;
    v_cold   record;
    v_heap   record;
    v_sources text[] := '{}';
BEGIN
    PERFORM coldfront._lock_briefly(v_name, p_lock);
    IF coldfront._has_changes(coldfront._delta(p_entry.foreign_table)) THEN
        RETURN;
    END IF;
    PERFORM coldfront._share_lock(hashtextextended('coldfront_iceberg:' || p_entry.iceberg_table, 0));
    v_cutoff := coldfront._cutoff_of(p_entry.schema_name, p_entry.table_name);
    EXECUTE format('SELECT $1::%1$s < $2::%1$s AS below', v_key.key_type) INTO v_part USING v_lower, v_cutoff;
    IF NOT v_part.below THEN
        RAISE EXCEPTION 'coldfront: the cutoff of % was moved concurrently', v_name
            USING ERRCODE = '40001', HINT = 'Try again.';
    END IF;
    SELECT string_agg(quote_ident(name), ', ' ORDER BY "position") INTO v_columns FROM coldfront._columns(v_root);
    -- The records of the archived partitions end with the tiering, so the partitions themselves have to come back.
    SELECT jsonb_agg(r), jsonb_agg(r) FILTER (WHERE r.name IS NULL) INTO v_ranges, v_gaps
      FROM coldfront._restored_ranges(p_entry, v_lower, v_cutoff,
                                      p_begin <= coldfront._next_cold_period(p_entry, p_config, '-infinity')) AS r;
    FOR v_range IN SELECT * FROM jsonb_to_recordset(v_ranges)
                                 AS r (parent regclass, base text, lo text, hi text, bound text, schema name, name name)
                    WHERE name IS NOT NULL LOOP
        -- A generated name could be that of another archived partition, so each takes its own as early as it can.
        v_new := coldfront._new_partition(v_range.parent, v_range.name,
                                          coldfront._time_of(v_range.lo, v_key.key_type, p_config), p_config.period);
        PERFORM coldfront._give_former_name(v_new, v_range.schema, v_range.name);
        v_parts := v_parts || (to_jsonb(v_range)
                               || jsonb_build_object('new', v_new::text, 'id', v_new::oid, 'lo', v_range.bound));
        v_sources := v_sources || format('SELECT %s FROM %s', v_columns, v_new);
        PERFORM coldfront._fill_for_owner(v_root, v_range.parent, v_new, v_range.lo, v_range.hi);
        PERFORM coldfront._yield_to_writers(v_name);
    END LOOP;

    WHILE v_gaps IS NOT NULL LOOP
        EXECUTE format('SELECT $1::%1$s AS lo, least($2::%1$s, $3::%1$s)::text AS hi, $1::%1$s < $3::%1$s AS more',
                       v_key.key_type)
           INTO v_part
          USING coldfront._key_at(v_begin, v_key.key_type, p_config),
                coldfront._key_at(v_begin + v_step, v_key.key_type, p_config), v_cutoff;
        EXIT WHEN NOT v_part.more;
        -- The restore began with an estimate, and the last period shows what the next one is likely to need.
        PERFORM coldfront._require_space(NULL, format('bringing back cold rows of %s', v_name), v_bytes, 0, v_bytes,
                                         false)
          WHERE v_bytes > 0;
        v_period := '[]';
        v_moved := 0;
        FOR v_range IN
            SELECT parent, base, hi AS gap_end, coldfront._greater_key(lo, v_part.lo::text, v_key.key_type) AS lo,
                   coldfront._lesser_key(hi, v_part.hi, v_key.key_type) AS hi
              FROM jsonb_to_recordset(v_gaps) AS r (parent regclass, base text, lo text, hi text)
             WHERE coldfront._is_below(lo, v_part.hi, v_key.key_type)
               AND coldfront._is_below(v_part.lo::text, hi, v_key.key_type)
        LOOP
            v_new := coldfront._new_partition(v_range.parent, v_range.base, v_begin, p_config.period);
            v_period := v_period || (to_jsonb(v_range) || jsonb_build_object('new', v_new::text));
            v_sources := v_sources || format('SELECT %s FROM %s', v_columns, v_new);
            v_moved := v_moved + coldfront._fill_for_owner(v_root, v_range.parent, v_new, v_range.lo, v_range.hi);
            PERFORM coldfront._yield_to_writers(v_name);
        END LOOP;
        v_bytes := sum(pg_total_relation_size(p ->> 'new')) FROM jsonb_array_elements(v_period) AS p;
        v_begin := v_begin + v_step;
        IF v_moved = 0 THEN
            -- Use one partition for a run of empty periods, because a single old row may be decades before the others.
            -- A later gap needs a partition of its own, even if it has no rows.
            v_begin := least(coldfront._next_cold_period(p_entry, p_config, v_begin), (
                SELECT min(greatest(v_begin, date_trunc(coldfront._period_unit(p_config.period),
                                                        coldfront._time_of(lo, v_key.key_type, p_config))))
                  FROM jsonb_to_recordset(v_gaps) AS r (lo text)
                 WHERE coldfront._is_below(lo, v_part.hi, v_key.key_type) IS FALSE));
            v_part.hi := coalesce(coldfront._key_at(v_begin, v_key.key_type, p_config), v_cutoff);
        END IF;
        v_parts := v_parts || coalesce((
            SELECT jsonb_agg(p || jsonb_build_object('hi', coldfront._lesser_key(p ->> 'gap_end', v_part.hi,
                                                                                 v_key.key_type)))
              FROM jsonb_array_elements(v_period) AS p), '[]');
        EXIT WHEN v_begin IS NULL;
    END LOOP;
    PERFORM coldfront._note_restored_files(p_entry, v_lower, v_cutoff);
    v_heap := coldfront._measure(v_root, format('(%s) AS h', array_to_string(v_sources, ' UNION ALL ')));
    v_cold := coldfront._measure(v_root, format('%1$s WHERE %2$I >= %3$L::%5$s AND %2$I < %4$L::%5$s',
                                                coldfront._cold_name(p_entry.foreign_table), v_key.key_column, v_lower,
                                                v_cutoff, v_key.key_type));
    IF v_cold IS DISTINCT FROM v_heap THEN
        PERFORM coldfront._refuse_destruction(
            p_entry, format('row count or checksum mismatch: %s rows of %s were restored, and Iceberg holds %s',
                            v_heap.rows, v_name, v_cold.rows),
            'Check that every value of the LIST key still has a partition.');
    END IF;
    row_count := v_heap.rows;
    PERFORM coldfront._lock_briefly(v_name, 'ACCESS EXCLUSIVE');
    PERFORM coldfront._claim_range(p_entry.schema_name, p_entry.table_name, v_cutoff);
    PERFORM coldfront._set_cutoff(p_entry.schema_name, p_entry.table_name, v_lower);
    PERFORM coldfront._note_restored_rows(coldfront._heap_part(p_entry.foreign_table));
    -- A partition that was created below the cutoff has no rows, but its range is needed.
    FOR v_part IN SELECT leaf, parent FROM coldfront._leaves(v_root)
                   WHERE coldfront._is_below(v_lower, upper_bound, v_key.key_type)
                     AND NOT coldfront._is_below(v_cutoff, upper_bound, v_key.key_type) LOOP
        CONTINUE WHEN coldfront._exists_as_owner(v_part.leaf, v_part.leaf::text);
        PERFORM coldfront._ddl(v_root, format('ALTER TABLE %s DETACH PARTITION %s; DROP TABLE %2$s',
                                              v_part.parent, v_part.leaf));
    END LOOP;
    PERFORM coldfront._raise_lower_bound(parent, leaf, v_cutoff, upper_bound) FROM coldfront._leaves(v_root)
      WHERE NOT is_default AND coldfront._is_below(lower_bound, v_cutoff, v_key.key_type) IS NOT FALSE
        AND coldfront._is_below(v_cutoff, upper_bound, v_key.key_type) IS NOT FALSE;
    FOR v_range IN SELECT * FROM jsonb_to_recordset(v_parts)
                                 AS r (parent regclass, new regclass, lo text, hi text, schema name, name name) LOOP
        PERFORM coldfront._give_former_name(v_range.new, v_range.schema, v_range.name) WHERE v_range.name IS NOT NULL;
        PERFORM coldfront._attach_partition(v_range.parent, v_range.new, v_range.lo, v_range.hi);
        partitions := partitions || v_range.new::text;
    END LOOP;
    PERFORM coldfront._forget_restored_names(p_entry.schema_name, p_entry.table_name, v_parts);
END
$$;

CREATE OR REPLACE FUNCTION coldfront._lesser_key(p_key text, p_other text, p_type text) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN coldfront._is_below(p_key, p_other, p_type) THEN p_key ELSE p_other END;
$$;

CREATE OR REPLACE FUNCTION coldfront._greater_key(p_key text, p_other text, p_type text) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN coldfront._is_below(p_other, p_key, p_type) THEN p_key ELSE p_other END;
$$;

-- Divides [p_from, p_to) of each branch into archived partitions and the nameless gaps between them. bound is the lower
-- bound for such a partition, which may precede p_from only if no cold row does, as p_is_all says. base begins a
-- generated name. Records can overlap after a restore, and one that overlaps an earlier one is skipped.
CREATE OR REPLACE FUNCTION coldfront._restored_ranges(p_entry coldfront.tiered_views, p_from text, p_to text,
                                                      p_is_all boolean)
    RETURNS TABLE (parent regclass, base text, lo text, hi text, bound text, schema name, name name)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_root regclass := coldfront._hot_table(p_entry.schema_name, p_entry.table_name);
    v_type text := (coldfront._range_key(v_root)).key_type;
    v      record;
BEGIN
    FOR parent, base IN SELECT p, CASE WHEN p = v_root THEN p_entry.table_name ELSE relname END
                          FROM coldfront._range_parents(v_root) WITH ORDINALITY AS r (p, n)
                          JOIN pg_class ON oid = p ORDER BY n LOOP
        lo := p_from;
        FOR v IN SELECT a.* FROM coldfront.archive_watermark, coldfront._archived_partitions(archived_partitions) AS a
                  WHERE (schema_name, table_name) = (p_entry.schema_name, p_entry.table_name) AND a.name IS NOT NULL
                    AND branch IS NOT DISTINCT FROM coldfront._branch_values(nullif(parent, v_root))
                  ORDER BY length(lower_bound) NULLS FIRST, lower_bound COLLATE "C", upper_bound COLLATE "C" DESC LOOP
            CONTINUE WHEN coldfront._is_below(lo, v.upper_bound, v_type) IS NOT TRUE
                       OR coldfront._is_below(p_to, v.upper_bound, v_type);
            bound := v.lower_bound;
            IF coldfront._is_below(lo, bound, v_type) THEN
                SELECT bound, NULL, NULL INTO hi, schema, name;
                RETURN NEXT;
                lo := bound;
            ELSIF coldfront._is_below(bound, lo, v_type) IS NOT FALSE THEN
                CONTINUE WHEN lo <> p_from OR NOT p_is_all;
                -- A partition that was created below the cutoff stays if it ends before the restored range.
                IF EXISTS (SELECT FROM coldfront._leaves(parent) AS l
                            WHERE NOT coldfront._is_below(lo, l.upper_bound, v_type)
                              AND coldfront._is_below(bound, l.upper_bound, v_type) IS NOT FALSE) THEN
                    bound := lo;
                END IF;
            END IF;
            SELECT v.upper_bound, v.schema, v.name INTO hi, schema, name;
            RETURN NEXT;
            lo := hi;
        END LOOP;
        IF coldfront._is_below(lo, p_to, v_type) THEN
            SELECT p_to, NULL, NULL INTO hi, schema, name;
            RETURN NEXT;
        END IF;
    END LOOP;
END
$$;

-- Gives a new table the name of an archived partition, unless that is taken or its owner could not have created it. A
-- schema that has been renamed since is taken for that of the table.
CREATE OR REPLACE FUNCTION coldfront._give_former_name(p_new regclass, p_schema name, p_name name) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v record;
BEGIN
    SELECT relowner, relname, relnamespace AS own, coalesce(n.oid, relnamespace) AS former INTO v
      FROM pg_class AS c LEFT JOIN pg_namespace AS n ON n.nspname = p_schema WHERE c.oid = p_new;
    IF v.former <> v.own AND (NOT has_schema_privilege(v.relowner, v.former, 'CREATE') OR p_schema ^@ 'pg_')
       OR EXISTS (SELECT FROM pg_class WHERE relname = p_name AND relnamespace IN (v.own, v.former) AND oid <> p_new)
       OR EXISTS (SELECT FROM pg_type
                   WHERE typname = p_name AND typnamespace IN (v.own, v.former) AND typrelid <> p_new) THEN
        RETURN;
    END IF;
    PERFORM coldfront._ddl(p_new, format('ALTER TABLE %s RENAME TO %I', p_new, p_name)) WHERE v.relname <> p_name;
    PERFORM coldfront._ddl(p_new, format('ALTER TABLE %s SET SCHEMA %I', p_new, p_schema)) WHERE v.former <> v.own;
END
$$;

-- Calls _fill_partition as a superuser, if the user owns both p_hot and p_new.
CREATE OR REPLACE FUNCTION coldfront._fill_for_owner(p_hot oid, p_parent oid, p_new oid, p_from text, p_to text)
    RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_fill_for_owner_wrapper';

-- Copies the cold rows of a range into a future partition of p_parent, which is a hot table or one of its branches.
CREATE OR REPLACE FUNCTION coldfront._fill_partition(p_hot regclass, p_parent regclass, p_new regclass, p_from text,
                                                     p_to text) RETURNS bigint
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._move_stored_values(p_hot, p_new, format(
               'INSERT INTO %1$s (%2$s) SELECT %2$s FROM %3$s WHERE %4$I >= %5$L::%7$s AND %4$I < %6$L::%7$s AND %8$s',
               p_new, (SELECT string_agg(quote_ident(name), ', ' ORDER BY "position") FROM coldfront._columns(p_hot)),
               coldfront._heap_part(e.foreign_table), key_column, p_from, p_to, key_type,
               coalesce(CASE WHEN p_parent <> p_hot THEN coldfront._list_values(p_parent, list_column) END, 'true')))
      FROM coldfront._range_key(p_hot), coldfront._entry_of(pg_partition_root(p_hot)) AS e
     WHERE coldfront._hot_table(e.schema_name, e.table_name) = p_hot
       AND p_parent IN (SELECT coldfront._range_parents(p_hot));
$$;

-- Makes a partition that was created across the cutoff begin at it. Its earlier range has no rows, and is needed for
-- the restored ones. A p_to of NULL stands for MAXVALUE.
CREATE OR REPLACE FUNCTION coldfront._raise_lower_bound(p_parent regclass, p_leaf regclass, p_cutoff text, p_to text)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._request_locks(p_leaf::oid || coldfront._key_partners(p_leaf));
    PERFORM coldfront._ddl(p_parent, format('ALTER TABLE %s DETACH PARTITION %s', p_parent, p_leaf));
    PERFORM coldfront._ddl(p_parent, format('ALTER TABLE %s ATTACH PARTITION %s FOR VALUES FROM (%L) TO (%s)',
                                            p_parent, p_leaf, p_cutoff, coalesce(quote_literal(p_to), 'MAXVALUE')));
    RAISE NOTICE 'coldfront: partition % now begins at %, and the earlier rows are in new partitions', p_leaf, p_cutoff;
EXCEPTION WHEN foreign_key_violation THEN
    RAISE EXCEPTION 'coldfront: cannot make partition % begin at the cutoff % while a foreign key refers to its rows',
        p_leaf, p_cutoff
        USING ERRCODE = '2BP01', DETAIL = 'The cold rows need the earlier part of its range.',
              HINT = (SELECT format('Run %s, repeat this call, and then run %s.',
                                    string_agg(format('%s DROP CONSTRAINT %I', command, conname), '; '),
                                    string_agg(format('%s ADD CONSTRAINT %I %s', command, conname,
                                                      pg_get_constraintdef(oid)), '; '))
                        FROM pg_constraint, format('ALTER TABLE %s', conrelid::regclass) AS command
                       WHERE confrelid IN (SELECT pg_partition_ancestors(p_leaf)) AND conparentid = 0);
END
$$;

-- Returns the start of the first period at or after p_from that has cold rows, or NULL if there is none.
CREATE OR REPLACE FUNCTION coldfront._next_cold_period(p_entry coldfront.tiered_views,
                                                       p_config coldfront.partition_config, p_from timestamptz)
    RETURNS timestamptz
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_key    record := coldfront._range_key(coldfront._hot_table(p_entry.schema_name, p_entry.table_name));
    v_unit   text := coldfront._period_unit(p_config.period);
    v_cutoff text := coldfront._cutoff_of(p_entry.schema_name, p_entry.table_name);
    v_first  text;
BEGIN
    v_first := coldfront._value_as_owner(coldfront._view_of(p_entry), format(
        'SELECT c.%1$I::text FROM %2$s AS c WHERE %1$I >= %3$L::%5$s AND %1$I < %4$L::%5$s ORDER BY c.%1$I LIMIT 1',
        v_key.key_column, coldfront._cold_name(p_entry.foreign_table),
        coldfront._key_at(date_trunc(v_unit, p_from), v_key.key_type, p_config), v_cutoff, v_key.key_type));
    RETURN date_trunc(v_unit, coldfront._time_of(v_first, v_key.key_type, p_config));
END
$$;

-- Raises a deadlock error if this session blocks a write by a transaction that has already read the relation. Otherwise
-- returns the result of _readers_that_may_write.
CREATE OR REPLACE FUNCTION coldfront._yield_to_writers(p_relation text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_others text := coldfront._readers_that_may_write(p_relation::regclass);
BEGIN
    IF v_others = 'waiting' THEN
        RAISE EXCEPTION 'coldfront: a transaction that has read % is waiting to write to it', p_relation
            USING ERRCODE = '40P01';
    END IF;
    RETURN v_others;
END
$$;

-- Whether a transaction that has a lock on a relation is waiting for this one. It cannot release that lock.
CREATE OR REPLACE FUNCTION coldfront._blocks_user_of(p_relation regclass) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM pg_locks JOIN pg_database AS d ON d.oid = database
                    WHERE (relation, datname) = (p_relation, current_database()) AND granted
                      AND pg_backend_pid() = ANY (pg_blocking_pids(pid)));
$$;

-- Locks a relation with short, repeated waits, so that other sessions do not queue for long. Earlier work is kept
-- between attempts. A lock upgrade never queues behind a reader that might still write, because that reader would get a
-- deadlock error. Instead, this session yields if the reader does write.
CREATE OR REPLACE FUNCTION coldfront._lock_briefly(p_relation text, p_mode text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '100ms' AS $$
DECLARE
    v_is_upgrade boolean := EXISTS (SELECT FROM pg_locks WHERE pid = pg_backend_pid() AND mode = 'ExclusiveLock'
                                       AND relation = p_relation::regclass);
BEGIN
    PERFORM set_config('lock_timeout', current_setting('coldfront.lock_queue_ms'), true);
    FOR v_try IN 0 .. 599 LOOP
        BEGIN
            PERFORM coldfront._yield_to_writers(p_relation) WHERE p_mode = 'ACCESS EXCLUSIVE';
            PERFORM coldfront._request_locks(coldfront._relation_tree(p_relation::regclass), p_mode, v_is_upgrade);
            -- This adds the tables beneath a view, and partitions that were attached in the meantime.
            PERFORM coldfront._ddl(NULL, format('LOCK TABLE %s IN %s MODE', p_relation, p_mode));
            RETURN;
        EXCEPTION WHEN lock_not_available THEN
            -- The waits are too short for PostgreSQL to detect a deadlock.
            IF coldfront._blocks_user_of(p_relation::regclass) THEN
                RAISE EXCEPTION 'coldfront: a transaction that uses % is waiting for this one', p_relation
                    USING ERRCODE = '40P01', HINT = 'Try again.';
            END IF;
            PERFORM pg_sleep(least(0.05 * (v_try + 1), 1) * (0.5 + random()));
        END;
    END LOOP;
    RAISE EXCEPTION 'coldfront: could not obtain lock on % because it is continuously in use', p_relation
        USING ERRCODE = '55P03';
END
$$;
