-- The procedure that starts tiering, and the view of its progress.

-- Returns the unit of a time column if its type or its values leave no doubt.
CREATE OR REPLACE FUNCTION coldfront._guess_time_unit(p_table regclass, p_column name) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_type    text := coldfront._base_type_of(p_table, p_column);
    v_typical numeric;
BEGIN
    IF coldfront._is_number_type(v_type) IS NOT TRUE THEN
        RETURN CASE v_type WHEN 'uuid' THEN 'uuidv7' END;
    END IF;
    v_typical := coldfront._value_as_owner(p_table, format(
        'SELECT percentile_disc(0.5) WITHIN GROUP (ORDER BY v) '
        'FROM (SELECT %1$I FROM %2$s WHERE %1$I > 0 LIMIT 10000) AS s (v)', p_column, p_table));
    RETURN coalesce((SELECT unit FROM coldfront._unix_units()
                      WHERE v_typical / per_second
                            BETWEEN extract(epoch FROM date '2000-01-01') AND extract(epoch FROM now() + '10 years')),
                    CASE WHEN v_type = 'integer' AND v_typical IS NULL THEN 'seconds' END);
END
$$;

-- Raises an error if retention would take IDs for Unix times. A partition key with large serial numbers looks like
-- seconds, and even a column that the caller has named can have snowflake IDs that look like nanoseconds.
CREATE OR REPLACE FUNCTION coldfront._check_guessed_unit(p coldfront.partition_config, p_is_named boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table regclass := coldfront._configured_table(p);
    v_day   numeric := 86400 * coldfront._per_second(p.id_scheme);
    v_now   numeric := extract(epoch FROM now()) * coldfront._per_second(p.id_scheme);
BEGIN
    IF v_day IS NULL OR (p_is_named AND p.id_scheme <> 'nanoseconds')
       OR coldfront._is_number_type(coldfront._base_type_of(v_table, p.time_column)) IS NOT TRUE
       OR EXISTS (SELECT FROM coldfront._possible_time_columns(v_table)
                   WHERE name = p.time_column AND coldfront._is_named_like_a_time(words)) THEN
        RETURN;
    ELSIF coldfront._has_key_between(v_table, p.time_column, v_now + v_day)
          OR (NOT coldfront._has_key_between(v_table, p.time_column, v_now - 3 * v_day)
              AND coldfront._has_key_between(v_table, p.time_column, 0)) THEN
        RAISE EXCEPTION 'coldfront: retention needs the unit of column % of %', quote_ident(p.time_column), v_table
            USING ERRCODE = '22023',
                  DETAIL = format('Its values may be IDs. As Unix times in %s, the largest would not be from the last '
                                  'three days.', p.id_scheme),
                  HINT = format('If they are such times, pass time_unit => %L to coldfront.tier_table().', p.id_scheme);
    END IF;
END
$$;

-- Whether tier_table() may have chosen the time column of a stored lifecycle among several. Releases up to 0.6.0 did
-- not always record that, so the columns of the table decide for their lifecycles, also for those in a dump.
CREATE OR REPLACE FUNCTION coldfront._may_be_guessed(p coldfront.partition_config) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table regclass := coldfront._configured_table(p);
BEGIN
    IF p.is_column_guessed IS NOT NULL OR p.time_column IS NULL OR p.is_automatic IS NOT TRUE THEN
        RETURN p.is_column_guessed IS TRUE;
    END IF;
    RETURN NOT EXISTS (SELECT FROM pg_partitioned_table
                         JOIN pg_attribute ON (attrelid, attnum) = (partrelid, partattrs[0])
                        WHERE partrelid = ANY (coldfront._relation_tree(v_table))
                          AND (partstrat, attname) = ('r', p.time_column))
       AND EXISTS (SELECT attname FROM pg_attribute JOIN pg_type AS t ON t.oid = atttypid
                    WHERE attrelid = v_table AND t.typcategory = 'D'
                   UNION
                   SELECT name FROM coldfront._possible_time_columns(v_table)
                    WHERE coldfront._is_named_like_a_time(words)
                   EXCEPT
                   SELECT p.time_column);
END
$$;

CREATE OR REPLACE FUNCTION coldfront._refuse_guessed_column(p coldfront.partition_config) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE EXCEPTION 'coldfront: a retention period for % requires a time column', coldfront._configured_table(p)
        USING ERRCODE = '22023',
              HINT = 'Retention deletes rows, so the column is not guessed. Pass time_column to '
                     'coldfront.tier_table().';
END
$$;

-- Applies these checks if a retention period is not set by tier_table(), but with coldfront-archiver or an UPDATE.
CREATE OR REPLACE FUNCTION coldfront._check_late_retention() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_config coldfront.partition_config := NEW;
BEGIN
    IF coldfront._may_be_guessed(NEW) THEN
        PERFORM coldfront._refuse_guessed_column(NEW);
    ELSIF (NEW.id_scheme = OLD.id_scheme AND NEW.accepted_unit IS DISTINCT FROM NEW.id_scheme) IS NOT TRUE THEN
        RETURN NEW;
    ELSIF NEW.time_column IS NULL THEN
        SELECT key_column INTO v_config.time_column
          FROM coldfront._range_key(coldfront._hot_table(NEW.schema_name, NEW.table_name));
    END IF;
    PERFORM coldfront._check_guessed_unit(v_config, false);
    RETURN NEW;
END
$$;
CREATE OR REPLACE TRIGGER check_late_retention BEFORE UPDATE OF retention_period ON coldfront.partition_config
    FOR EACH ROW WHEN (OLD.is_automatic AND OLD.retention_period IS NULL AND NEW.retention_period IS NOT NULL)
    EXECUTE FUNCTION coldfront._check_late_retention();

CREATE OR REPLACE FUNCTION coldfront._describe_expiry(p coldfront.partition_config) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' AS $$
    SELECT to_char(coldfront._expiry_time(p),
                   '"; the next pass deletes the rows from before" YYYY-MM-DD HH24:MI "UTC"');
$$;

-- Returns the stored lifecycle of a table that the caller owns, or one with the defaults of tier_table().
CREATE OR REPLACE FUNCTION coldfront._own_lifecycle(p_table regclass) RETURNS coldfront.partition_config
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_class  record;
    v_config coldfront.partition_config;
BEGIN
    PERFORM coldfront._hold_name(p_table);
    SELECT n.nspname, c.relname, c.relowner, c.relkind INTO v_class
      FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace
     WHERE c.oid = p_table;
    IF (v_class.relkind IN ('r', 'p')) IS NOT TRUE THEN
        RAISE EXCEPTION 'coldfront: % is not a table', coalesce(p_table::text, 'NULL') USING ERRCODE = '42809';
    ELSIF NOT pg_has_role(v_class.relowner, 'USAGE') THEN
        RAISE EXCEPTION 'coldfront: must be owner of table %', p_table USING ERRCODE = '42501';
    END IF;
    SELECT * INTO v_config FROM coldfront._lifecycle_of(p_table);
    IF NOT FOUND THEN
        SELECT v_class.nspname, v_class.relname, 0, '2023-01-01 00:00:00+00', 'drop', false, false
          INTO v_config.schema_name, v_config.table_name, v_config.premake, v_config.id_epoch,
               v_config.expiration, v_config.makes_partitions, v_config.restores_rows;
    END IF;
    RETURN v_config;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._store_lifecycle(p coldfront.partition_config) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    SELECT true, true, coalesce(p.created_at, now()) INTO p.enabled, p.is_automatic, p.created_at;
    INSERT INTO coldfront.partition_config
    SELECT p.*
        ON CONFLICT (schema_name, table_name) DO UPDATE
       SET (period, hot_period, retention_period, premake, part_mode, id_scheme, enabled, time_column,
            makes_partitions, is_automatic, sort_by, is_column_guessed, id_epoch, is_epoch_confirmed, accepted_unit)
           = (p.period, p.hot_period, p.retention_period, p.premake, p.part_mode, p.id_scheme, p.enabled,
              p.time_column, p.makes_partitions, p.is_automatic, p.sort_by, p.is_column_guessed, p.id_epoch,
              p.is_epoch_confirmed, p.accepted_unit);
    -- The next visit of the background worker begins a pass, unless a restored table is still waiting for its rows.
    DELETE FROM coldfront.last_pass
     WHERE (schema_name, table_name) = (p.schema_name, p.table_name) AND NOT (awaits_rows AND p.time_column IS NULL);
    UPDATE coldfront.last_pass SET awaits_indexes = false
     WHERE (schema_name, table_name) = (p.schema_name, p.table_name);
END
$$;

-- Returns a lifecycle with the column that fits best as its time column, or xmin if none does, and says so.
CREATE OR REPLACE FUNCTION coldfront._with_time_column(p coldfront.partition_config) RETURNS coldfront.partition_config
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table   regclass := coldfront._configured_table(p);
    v_columns name[] := ARRAY(SELECT name FROM coldfront._time_candidates(v_table));
BEGIN
    p.time_column := coalesce(v_columns[1], 'xmin');
    -- A column that does not fit today, such as one with a single value after an import, may be the one that is meant.
    p.is_column_guessed := cardinality(v_columns) > 1 OR EXISTS (
        SELECT FROM pg_attribute JOIN pg_type AS t ON t.oid = atttypid
         WHERE attrelid = v_table AND attname <> p.time_column AND t.typcategory = 'D');
    IF v_columns = '{}' THEN
        RAISE NOTICE 'coldfront: no column of % fits as a time column, so a row ages from its last change', v_table;
    ELSIF cardinality(v_columns) > 1 THEN
        RAISE NOTICE 'coldfront: the time column of % is %', v_table, quote_ident(p.time_column)
            USING DETAIL = format('These columns would fit too: %s.',
                                  (SELECT string_agg(quote_ident(c), ', ') FROM unnest(v_columns[2:]) AS c)),
                  HINT = 'To choose another one, pass time_column in the first call for the table.';
    ELSE
        RAISE NOTICE 'coldfront: the time column of % is %', v_table, quote_ident(p.time_column);
    END IF;
    RETURN p;
END
$$;

-- Completes the lifecycle that the arguments of tier_table() describe. Its time_column is set for both methods.
CREATE OR REPLACE FUNCTION coldfront._complete_lifecycle(p coldfront.partition_config)
    RETURNS coldfront.partition_config
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table regclass := coldfront._configured_table(p);
    v_key   record;
BEGIN
    p.time_column := coalesce(p.time_column,
                              (coldfront._table(coldfront._entry_of(v_table))).time_column);
    IF p.time_column IS NULL AND EXISTS (SELECT FROM pg_partitioned_table WHERE partrelid = v_table) THEN
        BEGIN
            v_key := coldfront._range_key(coldfront._hot_table(p.schema_name, p.table_name));
            IF p.id_scheme IS NOT NULL OR NOT coldfront._is_number_type(v_key.key_type)
               OR coldfront._guess_time_unit(v_table, v_key.key_column) IS NOT NULL THEN
                p.time_column := v_key.key_column;
            END IF;
        EXCEPTION WHEN feature_not_supported THEN
            -- The table is partitioned in another way, and can still be tiered by rows.
            NULL;
        END;
    END IF;
    IF p.hot_period IS NULL THEN
        RAISE EXCEPTION 'coldfront: tiering % requires a hot period', v_table
            USING ERRCODE = '22023', HINT = 'Pass, for example, hot_period => ''3 months''.';
    -- PostgreSQL reads a number without a unit as seconds.
    ELSIF least(nullif(p.hot_period, '0'), p.retention_period) BETWEEN '0' AND '59 minutes 59 seconds' THEN
        RAISE EXCEPTION 'coldfront: a period of % is shorter than an hour', v_table
            USING ERRCODE = '22023', HINT = 'Give it a unit, as in ''90 days''.';
    ELSIF p.id_scheme NOT IN ('snowflake', 'uuidv7') AND coldfront._per_second(p.id_scheme) IS NULL THEN
        RAISE EXCEPTION 'coldfront: invalid time unit "%"', p.id_scheme
            USING ERRCODE = '22023',
                  HINT = 'Valid units are seconds, milliseconds, microseconds, nanoseconds, snowflake and uuidv7.';
    ELSIF p.period NOT IN ('monthly', 'weekly', 'daily', 'hourly') THEN
        RAISE EXCEPTION 'coldfront: invalid period "%"', p.period
            USING ERRCODE = '22023', HINT = 'Valid periods are monthly, weekly, daily and hourly.';
    END IF;
    IF (p.time_column IS NULL OR p.is_column_guessed) AND p.retention_period IS NOT NULL THEN
        PERFORM coldfront._refuse_guessed_column(p);
    ELSIF p.time_column IS NULL AND p.hot_period = '0' THEN
        p.time_column := 'xmin';
    ELSIF p.time_column IS NULL THEN
        p := coldfront._with_time_column(p);
    END IF;
    p.id_scheme := coalesce(p.id_scheme, coldfront._guess_time_unit(v_table, p.time_column));
    p.part_mode := CASE WHEN p.id_scheme IS NULL THEN 'time' ELSE 'id' END;
    RETURN p;
END
$$;

CREATE OR REPLACE PROCEDURE coldfront._do_tier_table(
    relation regclass, time_column name DEFAULT NULL, hot_period interval DEFAULT NULL,
    retention_period interval DEFAULT NULL, time_unit text DEFAULT NULL, method text DEFAULT NULL,
    period text DEFAULT NULL, premake integer DEFAULT NULL, dry_run boolean DEFAULT false, sort_by text DEFAULT NULL,
    hot_fraction float8 DEFAULT NULL, id_epoch timestamptz DEFAULT NULL)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_config    coldfront.partition_config := coldfront._own_lifecycle(relation);
    -- The method is fixed once the table has a cold tier.
    v_former    text := CASE WHEN coldfront._kind(coldfront._entry_of(relation)) = 'by_partitions' THEN 'partitions'
                             WHEN EXISTS (SELECT FROM coldfront._row_tiered_parts(relation)) THEN 'rows' END;
    v_method    text := coalesce(lower(method), v_former, CASE WHEN v_config.time_column IS NOT NULL THEN 'rows' END);
    v_was_xmin  boolean := v_config.time_column = 'xmin' OR v_former IS NOT NULL;
    v_children  text := (SELECT string_agg(c::text, ', ') FROM coldfront._untiered_children(relation) AS c);
    v_expired   boolean := v_config.retention_period IS NOT NULL;
    v_scheme    text := v_config.id_scheme;
    v_column    name;
    v_found     record;
    v_summary   text;
    v_proposal  text;
BEGIN
    PERFORM coldfront._check_may_tier(relation, coldfront._ordinary_caller());
    -- The table may have been renamed before that check locked it.
    v_config := coldfront._own_lifecycle(relation);
    -- A misspelled column must not look like a request to tier the table in another way.
    PERFORM coldfront._time_type(relation, time_column) WHERE v_former IS NOT NULL AND time_column IS NOT NULL;
    IF v_method NOT IN ('partitions', 'rows') THEN
        RAISE EXCEPTION 'coldfront: invalid method "%"', method
            USING ERRCODE = '22023', HINT = 'Valid methods are partitions and rows.';
    ELSIF v_method <> v_former
          OR (v_former IS NOT NULL
              AND (time_column <> v_config.time_column OR lower(time_unit) <> v_config.id_scheme)) THEN
        RAISE EXCEPTION 'coldfront: % is already tiered in another way', relation
            USING ERRCODE = '55000', HINT = 'Call coldfront.untier_table() first.';
    END IF;
    -- The stored unit does not fit another column, or one that was converted before any partition had a cold tier.
    IF time_column <> v_config.time_column
       OR coldfront._base_type_of(relation, v_config.time_column) ~ '^(timestamp|date)' THEN
        v_config.id_scheme := NULL;
    END IF;
    -- A guess is confirmed by naming the column, and by a retention period that an administrator has set.
    v_config.is_column_guessed := time_column IS NULL AND v_config.retention_period IS NULL
                                  AND coldfront._may_be_guessed(v_config);
    -- NULL keeps the retention period, so infinity ends it. PostgreSQL 16 cannot read that literal.
    IF NOT isfinite(retention_period) AND retention_period > '0' THEN
        retention_period := NULL;
        v_config.retention_period := NULL;
    END IF;
    SELECT coalesce(time_column, v_config.time_column), coalesce(hot_period, v_config.hot_period),
           coalesce(retention_period, v_config.retention_period), coalesce(lower(time_unit), v_config.id_scheme),
           coalesce(lower(period), v_config.period), coalesce(premake, v_config.premake),
           premake IS NOT NULL OR v_config.makes_partitions
      INTO v_config.time_column, v_config.hot_period, v_config.retention_period, v_config.id_scheme,
           v_config.period, v_config.premake, v_config.makes_partitions;
    v_config := coldfront._complete_lifecycle(v_config);
    IF retention_period IS NOT NULL AND time_unit IS NULL AND NOT v_expired THEN
        PERFORM coldfront._check_guessed_unit(v_config, time_column IS NOT NULL);
    END IF;
    IF retention_period IS NOT NULL AND coldfront._per_second(v_config.id_scheme) IS NOT NULL THEN
        v_config.accepted_unit := v_config.id_scheme;
    END IF;
    IF v_config.id_scheme IS DISTINCT FROM v_scheme THEN
        v_config.is_epoch_confirmed := NULL;
    END IF;
    IF id_epoch IS NOT NULL THEN
        IF v_config.id_scheme IS DISTINCT FROM 'snowflake' OR NOT isfinite(id_epoch) OR id_epoch > now() THEN
            RAISE EXCEPTION 'coldfront: invalid id_epoch % for %', id_epoch, relation
                USING ERRCODE = '22023',
                      HINT = 'It must be a time in the past, and applies only with time_unit => ''snowflake''.';
        END IF;
        SELECT id_epoch, true INTO v_config.id_epoch, v_config.is_epoch_confirmed;
    END IF;
    v_config.sort_by := coalesce(coldfront._sort_keys(relation, sort_by), v_config.sort_by);
    v_column := v_config.time_column;
    IF hot_fraction NOT BETWEEN 0 AND 1 OR (hot_fraction IS NOT NULL AND v_column <> 'xmin') THEN
        RAISE EXCEPTION 'coldfront: invalid hot_fraction % for %', hot_fraction, relation
            USING ERRCODE = '22023',
                  HINT = 'It must be between 0 and 1, and applies only with time_column => ''xmin''.';
    ELSIF v_column = 'xmin' THEN
        hot_fraction := CASE WHEN v_config.hot_period = '0' THEN 0
                             ELSE coalesce(hot_fraction, CASE WHEN v_was_xmin IS NOT TRUE THEN 0.1 END) END;
    END IF;
    v_found := coldfront._assess(v_config, v_method, hot_fraction, v_former IS NULL,
                                 v_former IS NULL OR retention_period IS NOT NULL);
    v_config := v_found.config;
    v_method := v_found.method;
    v_summary := ': ' || v_found.savings;
    IF v_found.against_partitions <> '{}' THEN
        RAISE NOTICE 'coldfront: the partitions of % cannot be archived whole, so each is tiered by rows', relation
            USING DETAIL = coldfront._list_obstacles(v_found.against_partitions);
    END IF;
    IF v_found.obstacles <> '{}' AND dry_run IS FALSE THEN
        RAISE EXCEPTION 'coldfront: % cannot be tiered', relation
            USING ERRCODE = (v_found.obstacles[1]).state, DETAIL = coldfront._list_obstacles(v_found.obstacles);
    END IF;
    PERFORM coldfront._report_losses(relation, v_found.losses, method IS NOT NULL, dry_run IS NOT FALSE);
    IF v_found.obstacles <> '{}' THEN
        RAISE WARNING 'coldfront: % cannot be tiered', relation
            USING DETAIL = coldfront._list_obstacles(v_found.obstacles);
        IF v_found.due_share > 0 THEN
            RAISE NOTICE 'coldfront: if % had no obstacles%', relation, v_summary;
        END IF;
        RETURN;
    ELSIF v_children IS NOT NULL AND v_former IS NULL THEN
        RAISE WARNING 'coldfront: the rows of the inheritance children of % stay in PostgreSQL', relation
            USING HINT = format('Call coldfront.tier_table() for each of %s too.', v_children);
    END IF;
    IF v_former = 'rows' AND coldfront._has_rows_to_restore(v_config) THEN
        v_summary := ': the cold rows within the hot period come back to PostgreSQL';
    END IF;
    v_summary := concat(v_summary, coldfront._describe_expiry(v_config));
    v_proposal := coldfront._choose_sort_order(relation, v_column) WHERE v_former IS NULL AND v_config.sort_by IS NULL;
    IF v_proposal IS NOT NULL THEN
        v_config.sort_by := coldfront._sort_keys(relation, v_proposal);
        RAISE NOTICE 'coldfront: the sort order for the cold rows of % is %, as in its index', relation, v_proposal
            USING HINT = 'Pass sort_by to choose another order, or sort_by => '''' for none.';
    END IF;
    -- An unpartitioned table gets its Iceberg table below, which warns too. Rows expire whatever the warehouse is, so
    -- it must stay possible to change a lifecycle.
    PERFORM coldfront._warn_of_unprotected_warehouse() FROM pg_class
      WHERE oid = relation AND (relkind <> 'r' OR dry_run IS NOT FALSE)
        AND NOT EXISTS (SELECT FROM coldfront._lifecycle_of(relation) AS l WHERE l.hot_period IS NOT NULL);
    PERFORM coldfront._report_space(relation, v_method, v_found.due_share) WHERE v_found.due_share > 0;
    IF dry_run IS NOT FALSE THEN
        v_summary := format('coldfront: %s would be tiered by %s%s', relation, v_method, v_summary);
        IF v_found.due_share > 0 THEN
            v_summary := v_summary || E'.\n' || coldfront._estimate_first_pass(relation, v_method, v_found.due_share);
        END IF;
        v_proposal := coldfront._propose_sort_order(relation, v_column) WHERE v_config.sort_by IS NULL;
        IF v_proposal IS NULL THEN
            RAISE NOTICE '%', v_summary;
        ELSE
            RAISE NOTICE '%', v_summary USING HINT = format('Its indexes suggest sort_by => %L.', v_proposal);
        END IF;
        RETURN;
    END IF;
    PERFORM coldfront._store_lifecycle(v_config);
    -- The partitions return other values of ctid from now on.
    PERFORM coldfront._forget_plans(relid) FROM pg_partition_tree(relation);
    PERFORM coldfront._note_writes(v_config, hot_fraction);
    PERFORM coldfront._for_owner(oid, '_advance_row_cutoff') FROM pg_class WHERE oid = relation AND relkind = 'r';
    PERFORM coldfront._change_sort_order(relation, v_config.sort_by) WHERE v_former IS NOT NULL AND sort_by IS NOT NULL;
    RAISE NOTICE 'coldfront: % is tiered by %', relation, concat(v_method, v_summary)
        USING HINT = CASE WHEN current_setting('coldfront.auto_maintenance')::boolean
                          THEN 'The rows move in the background. See coldfront.tiering_progress.'
                          ELSE 'Turn coldfront.auto_maintenance on, or run coldfront-archiver, to move the rows.' END;
END
$$;

-- The public procedure has the same arguments. See common/owner_calls.sql.
CREATE OR REPLACE PROCEDURE coldfront.tier_table(
    relation regclass, time_column name DEFAULT NULL, hot_period interval DEFAULT NULL,
    retention_period interval DEFAULT NULL, time_unit text DEFAULT NULL, method text DEFAULT NULL,
    period text DEFAULT NULL, premake integer DEFAULT NULL, dry_run boolean DEFAULT false, sort_by text DEFAULT NULL,
    hot_fraction float8 DEFAULT NULL, id_epoch timestamptz DEFAULT NULL)
    LANGUAGE c SET search_path = pg_catalog, pg_temp AS 'MODULE_PATHNAME', 'coldfront_owner_call';
COMMENT ON PROCEDURE coldfront.tier_table IS
    'Keeps the recent rows of a table in PostgreSQL, and moves the others to Iceberg in the background';

-- An administrator may have no privileges on the tables.
-- This function takes no arguments, changes nothing and runs no code that a user defined.
CREATE OR REPLACE FUNCTION coldfront._do_read_tiering_progress()
    RETURNS TABLE (schema_name name, table_name name, method text, phase text, percent_done numeric, rows_moved bigint,
                   bytes_before bigint, heap_bytes bigint, cutoff text, last_pass timestamptz, trouble text)
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT schema_name, table_name, CASE WHEN c.time_column IS NULL THEN 'partitions' ELSE 'rows' END,
           CASE WHEN a.phase IS NOT NULL THEN a.phase
                WHEN NOT c.enabled THEN 'disabled'
                WHEN l.finished_at IS NULL OR a.due IS DISTINCT FROM 0 OR a.trouble IS NOT NULL THEN 'waiting'
                ELSE 'done' END,
           round(100.0 * s.done / nullif(greatest(s.blocks, s.done), 0), 1), s.rows_moved, s.bytes_before,
           coldfront._unlocked_size(root)::bigint, a.cutoff, l.finished_at, a.trouble
      FROM coldfront.partition_config AS c
      JOIN coldfront.archive_status() AS a USING (schema_name, table_name)
      LEFT JOIN coldfront.last_pass AS l USING (schema_name, table_name),
           to_regclass(format('%I.%I', schema_name, table_name)) AS root,
           LATERAL (
               SELECT sum(p.next_block) AS done, sum(p.blocks) AS blocks, sum(p.rows_moved)::bigint AS rows_moved,
                      sum(p.bytes_before)::bigint AS bytes_before
                 FROM coldfront._leaf_tables(root) AS t
                 LEFT JOIN coldfront.row_pass AS p ON p.iceberg_table = (coldfront._entry_of(t)).iceberg_table) AS s
     WHERE c.hot_period IS NOT NULL
     ORDER BY 1, 2;
$$;

CREATE OR REPLACE VIEW coldfront.tiering_progress AS
    SELECT p.*, coldfront._time_remaining(p.schema_name, p.table_name) AS time_remaining
      FROM coldfront._read_tiering_progress() AS p;
COMMENT ON VIEW coldfront.tiering_progress IS 'What the archiver is doing, or last did, for each tiered table';
GRANT SELECT ON coldfront.tiering_progress TO coldfront_admin, pg_monitor;
