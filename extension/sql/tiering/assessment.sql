-- The assessment of a table, which advise(), the dry run and tier_table() share: the method, what stands in its way,
-- what it frees, and what the application loses.

-- Lists the mistakes of a first call that no later step would notice.
CREATE OR REPLACE FUNCTION coldfront._call_obstacles(p_config coldfront.partition_config, p_column name)
    RETURNS SETOF coldfront._obstacle
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT '22023', format('column %I of %s takes its values from a sequence, so they are not times', p_column, t),
           'Pass time_column => ''xmin'' to tier the table by the time since a row was written.'
      FROM coldfront._configured_table(p_config) AS t
     WHERE p_config.id_scheme IS DISTINCT FROM 'snowflake' AND coldfront._is_from_sequence(t, p_column)
    UNION ALL
    SELECT '0A000', format('all rows of %s are in its inheritance children, which this call would not tier', t),
           'Call coldfront.tier_table() for each child instead.'
      FROM coldfront._configured_table(p_config) AS t
     WHERE pg_relation_size(t) = 0
       AND EXISTS (SELECT FROM coldfront._untiered_children(t) AS child WHERE pg_relation_size(child) > 0);
$$;

-- Returns the inheritance children of a table, at any depth, that have no cold rows. Partitions are not among them.
CREATE OR REPLACE FUNCTION coldfront._untiered_children(p_table regclass) RETURNS SETOF regclass
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT oid::regclass FROM pg_class
     WHERE oid = ANY ((coldfront._relation_tree(p_table))[2:]) AND relkind = 'r' AND NOT relispartition
       AND NOT coldfront._is_real(oid)
     ORDER BY relname;
$$;

-- Lists everything that keeps the partitions of a table from being archived whole.
CREATE OR REPLACE FUNCTION coldfront._partition_obstacles(p_config coldfront.partition_config, p_column name)
    RETURNS SETOF coldfront._obstacle
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_names text := format('%L, %L', p_config.schema_name, p_config.table_name);
    v_root  regclass;
    v_key   record;
BEGIN
    RETURN QUERY SELECT *
                   FROM coldfront._obstacle_of(format('SELECT coldfront._check_tree(%1$s, coldfront._hot_table(%1$s))',
                                                      v_names));
    IF FOUND THEN
        RETURN;
    END IF;
    v_root := coldfront._hot_table(p_config.schema_name, p_config.table_name);
    v_key := coldfront._range_key(v_root);
    IF v_key.key_column <> p_column THEN
        RETURN QUERY SELECT '0A000',
                            format('%s is partitioned by %I, not by %I',
                                   coldfront._configured_table(p_config), v_key.key_column, p_column), NULL;
        RETURN;
    END IF;
    RETURN QUERY
        SELECT *
          FROM coldfront._obstacle_of(format('SELECT coldfront._check_lifecycle(%L, %L)', p_config, v_key.key_type));
    IF NOT FOUND THEN
        RETURN QUERY SELECT *
                       FROM coldfront._obstacle_of(
                                format('SELECT coldfront._refuse_default_rows(%L, %L, %L)',
                                       v_root, coldfront._configured_table(p_config),
                                       coldfront._key_at(now() - p_config.hot_period, v_key.key_type, p_config)));
    END IF;
    RETURN QUERY SELECT * FROM coldfront._tier_obstacles(p_config.schema_name, p_config.table_name, v_root);
    RETURN QUERY
        SELECT '42P07', format('the name %s, which the hot table needs, is taken', t), 'Rename that relation.'
          FROM to_regclass(format('%I.%I', p_config.schema_name, coldfront._hot_name(p_config.table_name))) AS t
         WHERE t <> v_root;
END
$$;

-- Estimates how many of the rows that are due have a value that the lake cannot store, from about 1,000 pages.
CREATE OR REPLACE FUNCTION coldfront._sample_unstorable(p_config coldfront.partition_config, p_column name,
                                                        p_hot_fraction float8)
    RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table   regclass := coldfront._configured_table(p_config);
    v_percent float8 := coldfront._sample_percent(v_table, 1000);
    v_cutoff  text;
BEGIN
    IF p_column <> 'xmin' THEN
        v_cutoff := coldfront._key_at(now() - p_config.hot_period, coldfront._time_type(v_table, p_column), p_config);
    END IF;
    RETURN coalesce(sum(coldfront._count_unstorable(t, p_column, v_cutoff, ceil(blocks * v_percent / 100)::integer)), 0)
           * CASE p_column WHEN 'xmin' THEN 1 - p_hot_fraction ELSE 1 END
      FROM coldfront._leaf_tables(v_table) AS t,
           LATERAL (SELECT pg_relation_size(t) / current_setting('block_size')::integer) AS heap (blocks);
END
$$;

-- Describes the rows that are due, from a sample of about 1,000 pages. p_unstorable of them stay hot.
CREATE OR REPLACE FUNCTION coldfront._sample_due_rows(p_config coldfront.partition_config, p_column name,
                                                      p_hot_fraction float8, p_by_partitions boolean,
                                                      p_unstorable bigint DEFAULT 0,
                                                      OUT savings text, OUT due_share float8)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table   regclass := coldfront._configured_table(p_config);
    v_bytes   numeric;
    v_percent float8;
    v_due     bigint;
    v_rows    bigint;
    v_type    text;
    v_cutoff  text;
BEGIN
    IF p_column <> 'xmin' THEN
        v_type := coldfront._time_type(v_table, p_column);
        v_cutoff := coldfront._key_at(now() - p_config.hot_period, v_type, p_config);
    END IF;
    -- The partition that contains the cutoff stays hot as a whole. If it is the first one, NULL selects no row.
    IF p_by_partitions THEN
        EXECUTE format('SELECT upper_bound FROM coldfront._leaves($1) WHERE upper_bound::%1$s <= $2::%1$s '
                       'ORDER BY upper_bound::%1$s DESC LIMIT 1', v_type)
           INTO v_cutoff USING v_table, v_cutoff;
    END IF;
    SELECT coalesce(sum(pg_total_relation_size(t)), 0), coldfront._sample_percent(v_table, 1000)
      INTO v_bytes, v_percent
      FROM coldfront._leaf_tables(v_table) AS t;
    SELECT * INTO v_due, v_rows
      FROM coldfront._read_as_owner(ARRAY[v_table], format(
               'SELECT %s, count(*) FROM %s %s TABLESAMPLE SYSTEM ($1)',
               CASE p_column WHEN 'xmin' THEN format('count(*) * (1 - %L::float8)', p_hot_fraction)
                    ELSE format('count(*) FILTER (WHERE %I < %L)', p_column, v_cutoff) END,
               (SELECT 'ONLY' FROM pg_class WHERE oid = v_table AND relkind = 'r'), v_table), v_percent)
           AS r (due float8, sampled bigint);
    v_due := greatest(v_due - p_unstorable * v_percent / 100, 0);
    due_share := v_due::float8 / greatest(v_rows, 1);
    savings := format('about %s of its %s rows are due, which frees about %s of its %s in PostgreSQL',
                      round(v_due * 100 / v_percent), round(v_rows * 100 / v_percent),
                      pg_size_pretty(round(v_bytes * v_due / greatest(v_rows, 1))), pg_size_pretty(v_bytes));
END
$$;

CREATE OR REPLACE FUNCTION coldfront._list_obstacles(p_obstacles coldfront._obstacle[]) RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT string_agg(concat_ws(' ', '*', rtrim(problem, '.') || '.', nullif(hint, '')), E'\n')
      FROM unnest(p_obstacles);
$$;

-- Lists the indexes that will cover only hot rows, most used first. An index of a single partition disappears when that
-- partition is archived.
CREATE OR REPLACE FUNCTION coldfront._lost_indexes(p_table regclass, p_method text, p_column name)
    RETURNS SETOF coldfront._loss
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH own AS MATERIALIZED (
        SELECT indexrelid, indrelid FROM pg_index
         WHERE indrelid IN (SELECT p_table UNION SELECT relid FROM pg_partition_tree(p_table))
           AND (indrelid = p_table OR NOT EXISTS (SELECT FROM pg_inherits WHERE inhrelid = indexrelid))
           AND NOT coldfront._is_brin_on(indexrelid, p_column)
           -- check() accepts an index with this comment too.
           AND coalesce(obj_description(indexrelid, 'pg_class'), '') NOT ILIKE '%hot rows only%')
    SELECT 'index', indexrelid::regclass::text, scans,
           format('index %s (idx_scan = %s) %s', indexrelid::regclass, scans,
                  CASE WHEN is_dropped THEN 'is dropped when its partition is archived'
                       ELSE 'covers only hot rows' END), NULL
      FROM own,
           LATERAL (SELECT indrelid <> p_table AND p_method = 'partitions') AS d (is_dropped),
           LATERAL (SELECT sum(pg_stat_get_numscans(part))::bigint
                      FROM unnest(coldfront._relation_tree(indexrelid)) AS part) AS s (scans)
     WHERE is_dropped OR NOT coldfront._would_cover(indexrelid)
     ORDER BY scans DESC, 2;
$$;

-- Describes what archiving whole partitions takes from an application that manages them itself. It is taken to do so
-- unless the lifecycle creates the partitions or expires their rows.
CREATE OR REPLACE FUNCTION coldfront._lost_partitions(p_config coldfront.partition_config, p_column name)
    RETURNS SETOF coldfront._loss
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table regclass := coldfront._configured_table(p_config);
BEGIN
    IF p_config.makes_partitions OR p_config.retention_period IS NOT NULL THEN
        RETURN;
    END IF;
    p_config.time_column := p_column;
    RETURN QUERY
        SELECT 'partitions', v_table::text, NULL::bigint,
               format('code that lists the partitions of %s no longer finds them, and cannot read or drop the archived '
                      'ones, so it no longer deletes old rows', v_table),
               CASE WHEN EXISTS (SELECT FROM coldfront._row_obstacles(p_config, NULL))
                    THEN 'Pass a retention_period to have ColdFront delete them.'
                    ELSE 'Pass method => ''rows'' to keep the partitions, or a retention_period to have ColdFront '
                         'delete old rows.' END;
END
$$;

-- A table can have an index of its own on each of thousands of partitions, so only the first losses are listed.
CREATE OR REPLACE FUNCTION coldfront._list_losses(p_losses coldfront._loss[]) RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._list_obstacles(
               ARRAY(SELECT (NULL, problem, hint)::coldfront._obstacle FROM unnest(p_losses[:10])))
           || CASE WHEN cardinality(p_losses) > 10
                   THEN format(E'\n* There are %s more such indexes.', cardinality(p_losses) - 10) ELSE '' END;
$$;

-- Tells the caller of tier_table() what the application loses. That is a warning unless the loss is probably harmless,
-- or the caller has asked for the method.
CREATE OR REPLACE FUNCTION coldfront._report_losses(p_table regclass, p_losses coldfront._loss[], p_has_method boolean,
                                                    p_is_dry_run boolean)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_verb   text := CASE WHEN p_is_dry_run THEN 'would' ELSE 'will' END;
    v_report record;
BEGIN
    FOR v_report IN
        SELECT format('the application %s lose control of the partitions of %s', v_verb, p_table) AS message,
               upper(left(problem, 1)) || substr(problem, 2) || '.' AS detail, hint, NOT p_has_method AS is_warning
          FROM unnest(p_losses) WHERE kind = 'partitions'
        UNION ALL
        SELECT format('some old rows of %s %s stay hot', p_table, v_verb),
               upper(left(problem, 1)) || substr(problem, 2) || '.', hint, true
          FROM unnest(p_losses) WHERE kind = 'values'
        UNION ALL
        SELECT format('these indexes %s not cover the cold rows of %s: %s', v_verb, p_table,
                      array_to_string((array_agg(object))[:10], ', ')),
               coldfront._list_losses(array_agg(l)), 'Queries that rely on them scan the cold rows.', max(scans) > 0
          FROM unnest(p_losses) AS l WHERE kind = 'index' HAVING count(*) > 0
    LOOP
        IF v_report.is_warning THEN
            RAISE WARNING 'coldfront: %', v_report.message USING DETAIL = v_report.detail, HINT = v_report.hint;
        ELSE
            RAISE NOTICE 'coldfront: %', v_report.message USING DETAIL = v_report.detail, HINT = v_report.hint;
        END IF;
    END LOOP;
END
$$;

-- Whether a partitioned table is best tiered by rows, which leaves the application its partitions. A lifecycle takes
-- them over if it creates them, expires their rows or already archives them. Even a retention period is no reason to
-- take the cold rows from the partitions of a list, which statements name.
CREATE OR REPLACE FUNCTION coldfront._prefers_rows(p_config coldfront.partition_config) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table regclass := coldfront._configured_table(p_config);
BEGIN
    IF EXISTS (SELECT FROM coldfront._lifecycle_of(v_table) WHERE hot_period IS NOT NULL AND time_column IS NULL)
       OR (p_config.retention_period IS NOT NULL
           AND NOT EXISTS (SELECT FROM pg_partitioned_table WHERE partrelid = v_table AND partstrat = 'l')) THEN
        RETURN false;
    END IF;
    p_config.period := coalesce(p_config.period, 'daily');
    RETURN NOT EXISTS (SELECT FROM coldfront._row_obstacles(p_config, NULL));
END
$$;

-- Assesses a complete lifecycle, and changes nothing. Without p_method, it chooses one. "config" is the lifecycle to
-- store. The savings and the losses are known only if p_is_new says that the table has no cold tier yet. p_checks_ids
-- compares all values of the time column with their unit, which may take long.
CREATE OR REPLACE FUNCTION coldfront._assess(
    p_config coldfront.partition_config, p_method text, p_hot_fraction float8, p_is_new boolean, p_checks_ids boolean,
    OUT config coldfront.partition_config, OUT method text, OUT against_partitions coldfront._obstacle[],
    OUT obstacles coldfront._obstacle[], OUT losses coldfront._loss[], OUT savings text, OUT due_share float8)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table     regclass := coldfront._configured_table(p_config);
    v_column    name := p_config.time_column;
    v_has_times boolean := NOT EXISTS (
        SELECT FROM coldfront._obstacle_of(format('SELECT coldfront._time_type(%L, %L)', v_table, v_column)));
    v_staying   bigint := 0;
    v_values    coldfront._loss;
BEGIN
    config := p_config;
    IF p_is_new AND v_has_times AND coldfront._can_be_sampled(v_table)
       AND NOT EXISTS (SELECT FROM coldfront._column_obstacles(v_table, '')) THEN
        v_staying := coldfront._sample_unstorable(config, v_column, p_hot_fraction);
        v_values := ROW('values', v_table::text, NULL,
                        format('Iceberg cannot store a value in about %s of the rows that are due', v_staying),
                        'Such rows stay hot until you replace values such as infinity, or NaN in a numeric column.');
    END IF;
    method := coalesce(p_method,
                       (SELECT 'rows' FROM pg_class WHERE oid = v_table AND (relkind = 'r' OR v_column = 'xmin')));
    method := coalesce(method, CASE WHEN coldfront._prefers_rows(config) THEN 'rows' END);
    against_partitions := ARRAY(SELECT o FROM coldfront._partition_obstacles(config, v_column) AS o
                                 WHERE method IS DISTINCT FROM 'rows');
    IF method IS DISTINCT FROM 'rows' AND v_staying > 0 THEN
        against_partitions := against_partitions || ROW(
            '0A000', v_values.problem || ', and one such row keeps all later partitions hot',
            'Replace values such as infinity, or tier the table by rows.')::coldfront._obstacle;
    END IF;
    IF method IS NULL AND against_partitions = '{}' THEN
        against_partitions := ARRAY(SELECT o FROM coldfront._space_obstacles(config) AS o);
    END IF;
    method := coalesce(method, CASE WHEN against_partitions = '{}' THEN 'partitions' ELSE 'rows' END);
    IF method = 'rows' THEN
        config.period := coalesce(config.period,
                                  CASE WHEN coldfront._base_type_of(v_table, v_column) = 'date'
                                            OR config.hot_period >= '2 days' THEN 'daily' ELSE 'hourly' END);
        obstacles := ARRAY(SELECT o FROM coldfront._row_obstacles(config, NULL) AS o);
    ELSE
        config.period := coalesce(config.period, 'monthly');
        config.time_column := NULL;
        config.is_column_guessed := NULL;
        obstacles := against_partitions;
        against_partitions := '{}';
    END IF;
    IF p_is_new THEN
        -- No time unit turns serial numbers into times, so the advice to set one would mislead.
        IF config.id_scheme IS NULL AND coldfront._is_from_sequence(v_table, v_column) THEN
            against_partitions := '{}';
            obstacles := ARRAY(SELECT o FROM unnest(obstacles) AS o WHERE (o.hint ^@ 'Set time_unit') IS NOT TRUE);
        END IF;
        obstacles := ARRAY(SELECT o FROM coldfront._call_obstacles(config, v_column) AS o) || obstacles;
    END IF;
    obstacles := obstacles || ARRAY(
        SELECT o FROM coldfront._obstacle_of(format(
                          'SELECT coldfront._check_ids(%1$L, false), coldfront._check_epoch(%1$L, %2$L)',
                          config, v_column)) AS o
         WHERE p_checks_ids AND v_has_times
           AND NOT EXISTS (SELECT FROM unnest(obstacles) WHERE state IN ('22023', '42809')));
    losses := '{}';
    IF p_is_new AND obstacles = '{}' THEN
        losses := ARRAY(SELECT l FROM coldfront._lost_partitions(config, v_column) AS l WHERE method = 'partitions')
                  || ARRAY(SELECT v_values WHERE v_staying > 0)
                  || ARRAY(SELECT l FROM coldfront._lost_indexes(v_table, method, v_column) AS l);
    END IF;
    IF p_is_new AND v_has_times AND NOT EXISTS (SELECT FROM unnest(obstacles) WHERE state = '22023')
       AND coldfront._can_be_sampled(v_table) THEN
        SELECT * INTO savings, due_share
          FROM coldfront._sample_due_rows(config, v_column, p_hot_fraction, method = 'partitions' AND obstacles = '{}',
                                          v_staying);
    END IF;
END
$$;
