-- coldfront.advise(), which chooses the arguments of tier_table() for each table of its caller, and assesses them.

-- Returns the lifecycle that suits a table, with its partition key, its best time column or xmin.
CREATE OR REPLACE FUNCTION coldfront._advised_lifecycle(p_table regclass, p_hot_period interval)
    RETURNS coldfront.partition_config
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_config coldfront.partition_config := coldfront._own_lifecycle(p_table);
    v_key    name;
    v_type   text;
BEGIN
    IF EXISTS (SELECT FROM pg_partitioned_table WHERE partrelid = p_table)
       AND NOT EXISTS (SELECT FROM coldfront._obstacle_of(format('SELECT coldfront._range_key(%L)', p_table))) THEN
        SELECT key_column, key_type INTO v_key, v_type FROM coldfront._range_key(p_table);
    END IF;
    -- The unit of a number or a UUID is known only if the archiver already manages the table's partitions.
    IF v_type ~ '^(timestamp|date)' OR v_config.id_scheme IS NOT NULL THEN
        v_config.time_column := v_key;
    ELSIF p_hot_period > '0' THEN
        SELECT name, time_unit INTO v_config.time_column, v_config.id_scheme
          FROM coldfront._time_candidates(p_table) WITH ORDINALITY
         ORDER BY name = v_key DESC, ordinality LIMIT 1;
    END IF;
    -- With a hot period of zero, the column is the one that tier_table() takes by itself. The key of a
    -- partitioned table may be no time.
    IF p_hot_period > '0' OR EXISTS (SELECT FROM pg_partitioned_table WHERE partrelid = p_table) THEN
        v_config.time_column := coalesce(v_config.time_column, 'xmin');
    END IF;
    v_config.hot_period := p_hot_period;
    RETURN coldfront._complete_lifecycle(v_config);
END
$$;

-- Lists up to three tables of the same owner that probably grow together with this one. The largest comes first,
-- because the items of an order grow with the orders rather than with the products.
CREATE OR REPLACE FUNCTION coldfront._related_tables(p_table regclass) RETURNS SETOF regclass
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH related (oid) AS (
        SELECT unnest(ARRAY[conrelid, confrelid]) FROM pg_constraint
         WHERE contype = 'f' AND p_table IN (conrelid, confrelid)
        UNION
        -- Many applications declare no foreign keys, but name a column like the key that it refers to.
        SELECT indrelid
          FROM pg_index
          JOIN pg_attribute AS key ON (key.attrelid, key.attnum) = (indrelid, indkey[0])
          JOIN pg_attribute AS own ON (own.attrelid, own.attname, own.atttypid) = (p_table, key.attname, key.atttypid)
         WHERE indisunique AND indnkeyatts = 1 AND own.attname ~* '...id$'
           AND (SELECT count(DISTINCT relnamespace) FROM pg_class WHERE oid IN (indrelid, p_table)) = 1)
    SELECT oid::regclass FROM related JOIN pg_class USING (oid)
     WHERE oid <> p_table AND relkind IN ('r', 'p') AND NOT relispartition
       AND relowner = (SELECT relowner FROM pg_class WHERE oid = p_table)
     ORDER BY (SELECT sum(c.reltuples::float8)
                 FROM coldfront._leaf_tables(related.oid) AS t JOIN pg_class AS c ON c.oid = t) DESC NULLS LAST, oid
     LIMIT 3;
$$;

-- Returns the share of recent rows in a related table that has a time column, or NULL if that is unknown.
CREATE OR REPLACE FUNCTION coldfront._estimate_hot_fraction(p_table regclass, p_hot_period interval) RETURNS float8
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_related regclass;
    v_config  coldfront.partition_config;
BEGIN
    FOR v_related IN SELECT coldfront._related_tables(p_table) LOOP
        -- A smaller table is no substitute for one that is tiered already, and an empty one tells nothing.
        EXIT WHEN NOT coldfront._can_be_sampled(v_related);
        CONTINUE WHEN NOT EXISTS (SELECT FROM coldfront._leaf_tables(v_related) AS t WHERE pg_relation_size(t) > 0);
        v_config := coldfront._advised_lifecycle(v_related, p_hot_period);
        IF v_config.time_column <> 'xmin' THEN
            RETURN greatest(round(1 - due_share::numeric, 2), 0.01)
              FROM coldfront._sample_due_rows(v_config, v_config.time_column, NULL, false);
        END IF;
    END LOOP;
    RETURN NULL;
EXCEPTION WHEN lock_not_available OR insufficient_privilege THEN
    RETURN NULL;
END
$$;

-- Examines one table. All results are NULL if it is too small, or has cold rows already.
CREATE OR REPLACE FUNCTION coldfront._do_advise_table(
    p_table regclass, p_hot_period interval, p_min_bytes bigint,
    OUT total_bytes bigint, OUT saved_bytes bigint, OUT time_column name, OUT obstacles text, OUT command text,
    OUT losses text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET intervalstyle = postgres AS $$
DECLARE
    v_config   coldfront.partition_config;
    v_fraction float8;
    v_share    float8;
    v_found    record;
BEGIN
    -- A lifecycle names its table, so the lock keeps that name from passing to another role's table.
    PERFORM coldfront._share_relation(p_table);
    SELECT sum(bytes) INTO total_bytes FROM coldfront._leaf_tables(p_table) AS t, pg_total_relation_size(t) AS bytes
    HAVING sum(bytes) >= p_min_bytes AND NOT bool_or(coldfront._is_real(t));
    IF NOT FOUND THEN
        RETURN;
    END IF;
    v_config := coldfront._advised_lifecycle(p_table, p_hot_period);
    time_column := v_config.time_column;
    IF time_column = 'xmin' AND p_hot_period > '0' THEN
        v_fraction := coldfront._estimate_hot_fraction(p_table, p_hot_period);
    END IF;
    v_share := CASE p_hot_period WHEN '0' THEN 0 ELSE coalesce(v_fraction, 0.1) END;
    v_found := coldfront._assess(v_config, NULL, v_share, true, false);
    saved_bytes := total_bytes * v_found.due_share;
    PERFORM coldfront._report_space(p_table, v_found.method, v_found.due_share) WHERE saved_bytes > 0;
    obstacles := coldfront._list_obstacles(
        ARRAY(SELECT o FROM coldfront._privilege_obstacles(p_table, coldfront._ordinary_caller()) AS o)
        || v_found.obstacles);
    -- A table that would free nothing is listed only if its values are the cause.
    losses := coldfront._list_losses(v_found.losses)
        WHERE saved_bytes IS DISTINCT FROM 0 OR 'values' IN (SELECT kind FROM unnest(v_found.losses));
    command := format('CALL coldfront.tier_table(%L%s%s, hot_period => %L%s%s);', p_table,
                      CASE WHEN time_column <> 'xmin' OR p_hot_period > '0'
                                OR EXISTS (SELECT FROM pg_partitioned_table WHERE partrelid = p_table)
                           THEN format(', time_column => %L', time_column) END,
                      ', time_unit => ' || quote_literal(v_config.id_scheme), p_hot_period,
                      ', hot_fraction => ' || v_fraction,
                      (SELECT ', sort_by => ' || quote_literal(coldfront._propose_sort_order(p_table, time_column))
                        WHERE v_config.sort_by IS NULL));
END
$$;

-- This serves only the owner of the table. See common/owner_calls.sql.
CREATE OR REPLACE FUNCTION coldfront._advise_table(
    p_table regclass, p_hot_period interval, p_min_bytes bigint,
    OUT total_bytes bigint, OUT saved_bytes bigint, OUT time_column name, OUT obstacles text, OUT command text,
    OUT losses text)
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'coldfront_owner_call';

-- Examines each table that the caller owns and has not tiered. It runs as the caller.
CREATE OR REPLACE FUNCTION coldfront._advise_tables(p_hot_period interval, p_min_bytes bigint)
    RETURNS TABLE (relation regclass, total_bytes bigint, saved_bytes bigint, time_column name, obstacles text,
                   command text, losses text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '200ms' SET jit = off AS $$
BEGIN
    FOR relation IN
        SELECT c.oid FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace
         WHERE c.relkind IN ('r', 'p') AND NOT c.relispartition AND pg_has_role(c.relowner, 'USAGE')
           AND n.nspname !~ '^pg_' AND n.nspname <> 'information_schema'
           AND c.oid NOT IN (SELECT stored_table FROM coldfront.rollup_view)
           AND NOT EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (c.tableoid, c.oid, 'e'))
           AND NOT EXISTS (SELECT FROM pg_depend JOIN pg_extension AS e ON e.oid = refobjid AND extname = 'coldfront'
                            WHERE (classid, objid, deptype) = (n.tableoid, n.oid, 'e'))
           AND NOT EXISTS (SELECT FROM coldfront.partition_config
                            WHERE (schema_name, table_name) = (n.nspname, c.relname) AND hot_period IS NOT NULL)
    LOOP
        BEGIN
            SELECT * INTO total_bytes, saved_bytes, time_column, obstacles, command, losses
              FROM coldfront._advise_table(relation, p_hot_period, p_min_bytes);
            -- The rollback keeps the variables. It releases the locks, which would add up and block migrations.
            RAISE SQLSTATE 'CFADV';
        EXCEPTION
            WHEN SQLSTATE 'CFADV' THEN
                CONTINUE WHEN total_bytes IS NULL OR (saved_bytes = 0 AND losses IS NULL);
            WHEN OTHERS OR assert_failure THEN
                SELECT NULL, NULL, NULL, NULL, NULL INTO total_bytes, saved_bytes, time_column, command, losses;
                obstacles := format('* %s could not be examined: %s.', relation,
                                    CASE SQLSTATE WHEN '55P03' THEN 'another session has locked it' ELSE SQLERRM END);
        END;
        RETURN NEXT;
    END LOOP;
END
$$;

CREATE OR REPLACE FUNCTION coldfront.advise(hot_period interval DEFAULT '90 days', min_size text DEFAULT '100 MB')
    RETURNS TABLE (relation regclass, total_bytes bigint, saved_bytes bigint, time_column name, obstacles text,
                   command text, losses text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF (hot_period = '0' OR hot_period >= '1 hour') IS NOT TRUE OR min_size IS NULL THEN
        RAISE EXCEPTION 'coldfront: advise() requires a hot period of zero or at least an hour, and a size'
            USING ERRCODE = '22023', HINT = 'Pass, for example, hot_period => ''90 days'', min_size => ''100 MB''.';
    END IF;
    RETURN QUERY SELECT * FROM coldfront._advise_tables(hot_period, pg_size_bytes(min_size)) AS a
                  ORDER BY a.saved_bytes DESC NULLS LAST, a.relation::text;
    PERFORM coldfront._advise_offloading(pg_size_bytes(min_size));
END
$$;
COMMENT ON FUNCTION coldfront.advise IS
    'Lists the caller''s tables that are worth tiering, with the savings, the obstacles, the call to make and '
    'what the application would lose';
