-- Read-only functions that inspect the keys and bounds of partition trees. Bounds are literals of the key type.
-- NULL means MINVALUE as a lower bound and MAXVALUE as an upper bound.

-- Returns the partitioned table that holds a relation's hot rows, or raises an error if there is none.
CREATE OR REPLACE FUNCTION coldfront._hot_table(p_schema text, p_table text) RETURNS regclass
    LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name name := coalesce((SELECT hot_table FROM coldfront.tiered_views
                              WHERE schema_name = p_schema AND table_name = p_table), p_table::name);
    v_oid  oid;
    v_kind "char";
BEGIN
    SELECT c.oid, c.relkind INTO v_oid, v_kind FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
     WHERE n.nspname = p_schema AND c.relname = v_name;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: relation %.% does not exist', quote_ident(p_schema), quote_ident(v_name)
            USING ERRCODE = '42P01';
    END IF;
    IF v_kind <> 'p' THEN
        RAISE EXCEPTION 'coldfront: %.% is not a partitioned table', quote_ident(p_schema), quote_ident(v_name)
            USING ERRCODE = '42809',
                  HINT = 'The table must be partitioned by RANGE on a timestamp, a date or a time-ordered ID.';
    END IF;
    RETURN v_oid;
END
$$;

-- Returns a table and then all of its partitions. This takes no locks.
CREATE OR REPLACE FUNCTION coldfront._relation_tree(p_root regclass) RETURNS oid[]
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH RECURSIVE tree (relation) AS (SELECT p_root::oid
                                       UNION ALL
                                       SELECT inhrelid FROM tree JOIN pg_inherits ON inhparent = relation)
    SELECT array_agg(relation) FROM tree;
$$;

-- Returns the range partition key of the root or, for a LIST root, the key that all its children share.
CREATE OR REPLACE FUNCTION coldfront._range_key(p_root regclass, OUT key_column name, OUT key_type text,
                                                OUT list_column name)
    LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
DECLARE
    v_strategy "char";
    v_columns  text[];
    v_child    record;
BEGIN
    SELECT p.partstrat, array_agg(a.attname::text) INTO v_strategy, v_columns
      FROM pg_partitioned_table p
      CROSS JOIN unnest(p.partattrs::int2[]) AS k
      LEFT JOIN pg_attribute a ON a.attrelid = p.partrelid AND a.attnum = k
     WHERE p.partrelid = p_root GROUP BY p.partstrat;
    IF v_strategy NOT IN ('r', 'l') OR cardinality(v_columns) <> 1 OR v_columns[1] IS NULL THEN
        RAISE EXCEPTION 'coldfront: partitioning scheme of % is not supported', p_root
            USING ERRCODE = '0A000',
                  HINT = 'Partition the table by RANGE on one timestamp, date or time-ordered ID column, '
                         'optionally below a single-column LIST level.';
    END IF;
    IF v_strategy = 'r' THEN
        key_column := v_columns[1];
    ELSE
        list_column := v_columns[1];
        FOR v_child IN
            SELECT i.inhrelid::regclass AS child, p.partstrat, p.partattrs::int2[] AS attributes, a.attname
              FROM pg_inherits i
              LEFT JOIN pg_partitioned_table p ON p.partrelid = i.inhrelid
              LEFT JOIN pg_attribute a ON a.attrelid = i.inhrelid AND a.attnum = p.partattrs[0]
             WHERE i.inhparent = p_root ORDER BY 1
        LOOP
            IF v_child.partstrat IS DISTINCT FROM 'r' OR cardinality(v_child.attributes) <> 1 OR v_child.attname IS NULL
               OR v_child.attname <> coalesce(key_column, v_child.attname) THEN
                RAISE EXCEPTION 'coldfront: partition % of % must be partitioned by RANGE on the same single '
                                'column as its siblings',
                    v_child.child, p_root
                    USING ERRCODE = '0A000', HINT = 'A two-level tree must have the form LIST(key) -> RANGE(time).';
            END IF;
            key_column := v_child.attname;
        END LOOP;
        IF key_column IS NULL THEN
            RAISE EXCEPTION 'coldfront: % is partitioned by LIST and has no partitions yet', p_root
                USING ERRCODE = '55000',
                      HINT = 'First create one list partition that is partitioned by RANGE on the time column.';
        END IF;
    END IF;
    SELECT format_type(a.atttypid, NULL) INTO key_type FROM pg_attribute a
     WHERE a.attrelid = p_root AND a.attname = key_column;
    IF key_type NOT IN ('timestamp with time zone',
                        'timestamp without time zone', 'date', 'integer', 'bigint', 'uuid') THEN
        RAISE EXCEPTION 'coldfront: partition column % of % has unsupported type %',
            quote_ident(key_column), p_root, key_type
            USING ERRCODE = '0A000',
                  HINT = 'Supported types are timestamptz, timestamp, date, '
                         'integer and bigint (Unix times or snowflake IDs), and uuid (version 7).';
    END IF;
END
$$;

-- Tables whose direct partitions are ranges: the root, or the children of a LIST root.
CREATE OR REPLACE FUNCTION coldfront._range_parents(p_root regclass) RETURNS SETOF regclass
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT partrelid::regclass FROM pg_partitioned_table WHERE partrelid = p_root AND partstrat = 'r'
    UNION ALL
    SELECT i.inhrelid::regclass FROM pg_partitioned_table p JOIN pg_inherits i ON i.inhparent = p.partrelid
      JOIN pg_class c ON c.oid = i.inhrelid AND c.relkind = 'p'
     WHERE p.partrelid = p_root AND p.partstrat = 'l' AND NOT i.inhdetachpending;
$$;

CREATE OR REPLACE FUNCTION coldfront._leaves(p_root regclass)
    RETURNS TABLE (leaf regclass, parent regclass, is_default boolean, lower_bound text, upper_bound text)
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp SET timezone = 'UTC'
    SET datestyle = 'ISO, YMD' AS $$
    SELECT c.oid::regclass, i.inhparent::regclass, bound = 'DEFAULT',
           btrim(nullif(nullif(split_part(ends, ') TO (', 1), 'MINVALUE'), ''), ''''),
           btrim(nullif(nullif(split_part(ends, ') TO (', 2), 'MAXVALUE'), ''), '''')
      FROM coldfront._range_parents(p_root) AS p
      JOIN pg_inherits i ON i.inhparent = p AND NOT i.inhdetachpending
      JOIN pg_class c ON c.oid = i.inhrelid,
           -- A bound names no column, so the partition need not be opened. Each step of a pass lists all partitions.
           pg_get_expr(c.relpartbound, 0) AS bound,
           left(substr(bound, length('FOR VALUES FROM (') + 1), -1) AS ends;
$$;

-- Returns the smallest value of a key type, which is the cutoff until something is archived.
CREATE OR REPLACE FUNCTION coldfront._key_min(p_type text) RETURNS text
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE p_type WHEN 'bigint' THEN '-9223372036854775808' WHEN 'uuid' THEN '00000000-0000-0000-0000-000000000000'
                       WHEN 'integer' THEN '-2147483648' ELSE '-infinity' END;
$$;

-- Returns the smallest key that a row with this timestamp can have.
CREATE OR REPLACE FUNCTION coldfront._time_to_key(p_time timestamptz, p_type text, p_epoch timestamptz) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp SET timezone = 'UTC'
    SET datestyle = 'ISO, YMD' AS $$
    SELECT CASE p_type
               WHEN 'timestamp with time zone' THEN p_time::text
               WHEN 'timestamp without time zone' THEN (p_time AT TIME ZONE 'UTC')::text
               WHEN 'date' THEN (p_time AT TIME ZONE 'UTC')::date::text
               WHEN 'bigint' THEN (greatest(floor(extract(epoch FROM p_time - p_epoch) * 1000), 0)::bigint << 22)::text
               WHEN 'uuid' THEN (lpad(to_hex(greatest(floor(extract(epoch FROM p_time) * 1000), 0)::bigint), 12, '0')
                                 || repeat('0', 20))::uuid::text END;
$$;

-- Returns the timestamp that a key encodes.
CREATE OR REPLACE FUNCTION coldfront._key_to_time(p_key text, p_type text, p_epoch timestamptz) RETURNS timestamptz
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp SET timezone = 'UTC'
    SET datestyle = 'ISO, YMD' AS $$
    SELECT CASE p_type
        WHEN 'bigint' THEN p_epoch + (p_key::bigint >> 22) * interval '1 millisecond'
        WHEN 'uuid' THEN to_timestamp(('x' || left(replace(p_key, '-', ''), 12))::bit(48)::bigint / 1000.0)
        ELSE p_key::timestamptz END;
$$;

CREATE OR REPLACE FUNCTION coldfront._is_number_type(p_type text) RETURNS boolean
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p_type IN ('integer', 'bigint', 'real', 'double precision', 'numeric');
$$;

CREATE OR REPLACE FUNCTION coldfront._unix_units() RETURNS TABLE (unit text, per_second numeric)
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    VALUES ('seconds', 1), ('milliseconds', 1e3), ('microseconds', 1e6), ('nanoseconds', 1e9);
$$;

-- Returns NULL unless the unit is that of a Unix time.
CREATE OR REPLACE FUNCTION coldfront._per_second(p_unit text) RETURNS numeric
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT per_second FROM coldfront._unix_units() WHERE unit = p_unit;
$$;

-- Like _time_to_key and _key_to_time, for the keys of a lifecycle, which may be Unix times.
CREATE OR REPLACE FUNCTION coldfront._key_at(p_time timestamptz, p_type text, p_config coldfront.partition_config)
    RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN p_time IS NULL THEN NULL
                WHEN p_type = 'integer'
                    THEN greatest(least(floor(extract(epoch FROM p_time)), 2147483647), -2147483647)::text
                WHEN per_second IS NULL THEN coldfront._time_to_key(p_time, p_type, p_config.id_epoch)
                WHEN p_time = '-infinity' THEN coldfront._key_min(p_type)
                -- A bigint has room for only 292 years of nanoseconds.
                ELSE greatest(least(floor(extract(epoch FROM p_time) * per_second), 9223372036854775807),
                              -9223372036854775807)::text END
      FROM coldfront._per_second(p_config.id_scheme) AS per_second;
$$;

CREATE OR REPLACE FUNCTION coldfront._time_of(p_key text, p_type text, p_config coldfront.partition_config)
    RETURNS timestamptz
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._per_second(p_config.id_scheme) IS NOT NULL THEN
        RETURN to_timestamp(p_key::numeric / coldfront._per_second(p_config.id_scheme));
    END IF;
    RETURN coldfront._key_to_time(p_key, p_type, p_config.id_epoch);
END
$$;

-- Returns the unit of a period, for use with date_trunc and in intervals.
CREATE OR REPLACE FUNCTION coldfront._period_unit(p_period text) RETURNS text
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE p_period WHEN 'monthly' THEN 'month' WHEN 'weekly' THEN 'week' WHEN 'daily' THEN 'day' ELSE 'hour' END;
$$;

-- Returns a table's leaf partitions, or the table itself. This takes no locks.
CREATE OR REPLACE FUNCTION coldfront._leaf_tables(p_table regclass) RETURNS SETOF regclass
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH RECURSIVE tree AS (SELECT oid, relkind FROM pg_class WHERE oid = p_table
                            UNION ALL
                            SELECT c.oid, c.relkind
                              FROM tree
                              JOIN pg_inherits ON inhparent = tree.oid AND tree.relkind = 'p'
                              JOIN pg_class AS c ON c.oid = inhrelid)
    SELECT oid::regclass FROM tree WHERE relkind <> 'p' ORDER BY oid;
$$;

-- Returns the tables of which one is a partition or a child, at any depth.
CREATE OR REPLACE FUNCTION coldfront._ancestors(p_table regclass) RETURNS SETOF regclass
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH RECURSIVE tree (oid) AS (SELECT inhparent FROM pg_inherits WHERE inhrelid = p_table
                                  UNION
                                  SELECT inhparent FROM tree JOIN pg_inherits ON inhrelid = tree.oid)
    SELECT oid::regclass FROM tree;
$$;

CREATE OR REPLACE FUNCTION coldfront._is_below(p_key text, p_other text, p_type text) RETURNS boolean
    LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_is_below boolean;
BEGIN
    EXECUTE format('SELECT $1::%1$s < $2::%1$s', p_type) INTO v_is_below USING p_key, p_other;
    RETURN v_is_below;
END
$$;

-- Returns a key in Iceberg's representation: days, microseconds or the integer itself. Returns NULL for infinity and
-- for uuid.
CREATE OR REPLACE FUNCTION coldfront._key_number(p_key text, p_type text) RETURNS bigint
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
    SELECT CASE WHEN p_type = 'uuid' OR p_key IN ('infinity', '-infinity') THEN NULL
                WHEN coldfront._is_number_type(p_type) THEN p_key::bigint
                WHEN p_type = 'date' THEN p_key::date - date '1970-01-01'
                ELSE (extract(epoch FROM p_key::timestamptz) * 1000000)::bigint END;
$$;

-- Returns the cutoff of a table that is tiered by partitions. Queries follow the bound of its hot table, of which
-- archive_watermark has only a copy. That copy counts for a view of an earlier release, which has no such bound.
CREATE OR REPLACE FUNCTION coldfront._cutoff_of(p_schema text, p_table text) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
    SELECT coalesce(
        (SELECT btrim(substring(pg_get_expr(c.relpartbound, 0) FROM '^FOR VALUES FROM \((.*)\) TO \(MAXVALUE\)$'), '''')
           FROM coldfront.tiered_views AS v
           JOIN pg_namespace AS n ON n.nspname = v.schema_name
           JOIN pg_class AS c ON (c.relnamespace, c.relname) = (n.oid, v.hot_table)
          WHERE v.schema_name = p_schema AND v.table_name = p_table),
        (SELECT cutoff FROM coldfront.archive_watermark WHERE schema_name = p_schema AND table_name = p_table));
$$;

-- Returns a table and the tables that it is a partition or a child of, at any level.
CREATE OR REPLACE FUNCTION coldfront._with_ancestors(p_table regclass) RETURNS SETOF regclass
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH RECURSIVE line (relation) AS (SELECT p_table::oid
                                       UNION
                                       SELECT inhparent FROM line JOIN pg_inherits ON inhrelid = relation)
    SELECT relation::regclass FROM line;
$$;
