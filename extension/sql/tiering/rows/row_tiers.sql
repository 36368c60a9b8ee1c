-- Tiering by rows. The table, or each of its partitions that has old rows, becomes a real table whose heap part is the
-- hot tier. The options time_column and cutoff of its foreign table bound the cold rows. See
-- docs/internals/row-tiers.md.

-- Rejects an operation that assumes that all rows reach the lake.
CREATE OR REPLACE FUNCTION coldfront._refuse_row_tiers(p_entry coldfront.tiered_views, p_action text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_config coldfront.partition_config;
BEGIN
    IF coldfront._keeps_hot_rows(p_entry.foreign_table) THEN
        v_config := coldfront._row_lifecycle(coldfront._view_of(p_entry));
        RAISE EXCEPTION 'coldfront: cannot % while %.% is tiered by rows',
            p_action, quote_ident(p_entry.schema_name), quote_ident(p_entry.table_name)
            USING ERRCODE = '0A000',
                  HINT = format('Its hot rows are not in Iceberg. To make it an ordinary table again, run '
                                'CALL coldfront.untier_table(%L).',
                                format('%I.%I', coalesce(v_config.schema_name, p_entry.schema_name),
                                       coalesce(v_config.table_name, p_entry.table_name)));
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._configured_table(p_config coldfront.partition_config) RETURNS regclass
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('%I.%I', p_config.schema_name, p_config.table_name)::regclass;
$$;

-- Returns the total size of those tables for a report, or NULL if one of them is locked.
CREATE OR REPLACE FUNCTION coldfront._unlocked_size(p_table regclass) RETURNS numeric
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '100ms' AS $$
BEGIN
    RETURN (SELECT sum(pg_total_relation_size(t)) FROM coldfront._leaf_tables(p_table) AS t);
EXCEPTION WHEN lock_not_available THEN
    RETURN NULL;
END
$$;

-- Returns the table, or those of its partitions, that are tiered by rows.
CREATE OR REPLACE FUNCTION coldfront._row_tiered_parts(p_table regclass) RETURNS SETOF regclass
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT t FROM coldfront._leaf_tables(p_table) AS t
     WHERE coldfront._keeps_hot_rows((coldfront._entry_of(t)).foreign_table);
$$;

-- Returns the lifecycle that tiers a table by rows, which for a partition may be that of its nearest ancestor.
CREATE OR REPLACE FUNCTION coldfront._row_lifecycle(p_table regclass) RETURNS coldfront.partition_config
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p.*
      FROM (SELECT p_table, 0 UNION ALL SELECT * FROM pg_partition_ancestors(p_table) WITH ORDINALITY)
               AS t (relation, distance),
           coldfront._lifecycle_of(relation) AS p
     WHERE p.time_column IS NOT NULL
     ORDER BY distance LIMIT 1;
$$;

-- Returns the type of the cutoffs for a time column.
CREATE OR REPLACE FUNCTION coldfront._time_type(p_table regclass, p_column name) RETURNS text
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_type text := CASE p_column WHEN 'xmin' THEN 'numeric' ELSE coldfront._base_type_of(p_table, p_column) END;
BEGIN
    IF v_type IS NULL THEN
        RAISE EXCEPTION 'coldfront: column "%" of % does not exist', p_column, p_table
            USING ERRCODE = '42703',
                  HINT = 'Pass the name as it is stored, without double quotes, to coldfront.tier_table().';
    ELSIF EXISTS (SELECT FROM pg_attribute WHERE (attrelid, attname, attgenerated) = (p_table, p_column, 'v')) THEN
        RAISE EXCEPTION 'coldfront: time column % of % is a virtual generated column', quote_ident(p_column), p_table
            USING ERRCODE = '0A000', HINT = 'Choose a column whose values are stored.';
    ELSIF v_type NOT IN ('timestamp with time zone', 'timestamp without time zone', 'date', 'uuid')
          AND NOT coldfront._is_number_type(v_type) THEN
        RAISE EXCEPTION 'coldfront: time column % of % has unsupported type %', quote_ident(p_column), p_table, v_type
            USING ERRCODE = '0A000',
                  HINT = 'Supported types are timestamptz, timestamp, date, uuid (version 7), and numbers with Unix '
                         'times. Pass time_column => ''xmin'' to tier by the time since a row was written.';
    END IF;
    RETURN v_type;
END
$$;

-- Returns the cutoff that a lifecycle calls for now.
-- It moves once in each period, because that makes writers wait and discards cached plans.
CREATE OR REPLACE FUNCTION coldfront._row_cutoff(p_config coldfront.partition_config) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' AS $$
    SELECT CASE p_config.time_column
           WHEN 'xmin' THEN coldfront._due_position(p_config)::text
           ELSE coldfront._key_at(date_trunc(coldfront._period_unit(p_config.period), now() - p_config.hot_period),
                                  coldfront._time_type(coldfront._configured_table(p_config), p_config.time_column),
                                  p_config) END;
$$;

-- Returns the cutoff that a lifecycle calls for, if the table or partition has a higher one. The lake does not record
-- when a row was written, so without a time column a longer hot period brings no rows back.
CREATE OR REPLACE FUNCTION coldfront._lower_cutoff(p_config coldfront.partition_config, p_table regclass) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT wanted FROM coldfront._row_cutoff(p_config) AS wanted, coldfront._table(coldfront._entry_of(p_table)) AS t
     WHERE t.time_column = p_config.time_column AND t.time_column <> 'xmin'
       AND coldfront._is_below(wanted, t.cutoff, coldfront._time_type(p_table, p_config.time_column));
$$;

CREATE OR REPLACE FUNCTION coldfront._has_rows_to_restore(p_config coldfront.partition_config) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront._row_tiered_parts(coldfront._configured_table(p_config)) AS t
                    WHERE coldfront._lower_cutoff(p_config, t) IS NOT NULL);
$$;

-- Lists everything that keeps a table from being tiered by rows. Of its partitions, it examines only p_part if that is
-- given. Once the table is tiered, a partition's obstacle concerns only that partition.
CREATE OR REPLACE FUNCTION coldfront._row_obstacles(p_config coldfront.partition_config, p_part regclass)
    RETURNS SETOF coldfront._obstacle
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_root   regclass := coldfront._configured_table(p_config);
    v_part   regclass := coalesce(p_part, (SELECT v_root WHERE NOT EXISTS (
        SELECT FROM coldfront._lifecycle_of(v_root) AS l, pg_partitioned_table
         WHERE partrelid = v_root AND l.time_column IS NOT NULL)));
    v_tables oid[] := ARRAY(SELECT t::oid FROM coldfront._leaf_tables(v_part) AS t
                             WHERE NOT coldfront._keeps_hot_rows((coldfront._entry_of(t)).foreign_table));
BEGIN
    RETURN QUERY
        SELECT *
          FROM coldfront._obstacle_of(format('SELECT coldfront._check_new_relation(%L, '''')', p_config.schema_name));
    RETURN QUERY
        SELECT *
          FROM coldfront._obstacle_of(format('SELECT coldfront._check_lifecycle(%L, coldfront._time_type(%L, %L))',
                                             p_config, v_root, p_config.time_column));
    RETURN QUERY SELECT * FROM coldfront._column_obstacles(v_root, v_root::text);
    RETURN QUERY
        SELECT '0A000', format('%s is tiered by rows, which needs a hot period', v_root),
               'coldfront.untier_table() ends tiering.'
         WHERE p_config.hot_period IS NULL;
    RETURN QUERY SELECT '0A000', format('%s is tiered by rows, so the archiver cannot create its partitions', v_root),
                        'Omit premake, and remove an existing lifecycle.' WHERE p_config.makes_partitions;
    RETURN QUERY
        SELECT '0A000', format('%s cannot be tiered by rows on a member of a mesh', v_root), 'Partition it by time.'
          FROM pg_publication
         WHERE pubname = 'coldfront_news';
    RETURN QUERY
        SELECT '0A000',
               format('%s is %s', c.oid::regclass,
                      CASE WHEN m.amname = 'iceberg' THEN 'stored in Iceberg already'
                           ELSE 'not an ordinary, logged heap table' END),
               'Only ordinary, logged heap tables can be tiered.'
          FROM pg_class AS c
          LEFT JOIN pg_am AS m ON m.oid = c.relam
         WHERE c.oid = ANY (v_tables) AND (c.relkind, c.relpersistence, m.amname) IS DISTINCT FROM ('r', 'p', 'heap');
    RETURN QUERY
        SELECT '42710',
               format('%s is related to %I.%I, which has a lifecycle of its own', v_root, p.schema_name, p.table_name),
               'Change that lifecycle instead, or remove it with coldfront.untier_table().'
          FROM coldfront.partition_config AS p
          JOIN pg_namespace AS n ON n.nspname = p.schema_name
          JOIN pg_class AS c ON (c.relnamespace, c.relname) = (n.oid, p.table_name)
         WHERE c.oid <> v_root
           AND (c.oid IN (SELECT pg_partition_ancestors(v_root)) OR v_part IN (SELECT pg_partition_ancestors(c.oid)));
    RETURN QUERY SELECT o.state, format('%s (index %s)', o.problem, indexrelid::regclass), o.hint
                   FROM pg_index, coldfront._obstacle_of(format('SELECT coldfront._check_index(%L)', indexrelid)) AS o
                  WHERE indrelid = ANY (v_tables);
    RETURN QUERY
        SELECT '0A000',
               format('subscription %I writes to %s, which has an exclusion constraint and no primary key',
                      s.subname, v_root),
               'Add a primary key.'
          FROM pg_subscription_rel AS r JOIN pg_subscription AS s ON s.oid = r.srsubid
         WHERE (r.srrelid = v_root OR r.srrelid = ANY (v_tables))
           AND (SELECT bool_or(indisexclusion) AND NOT bool_or(indisreplident OR (indisprimary AND indimmediate))
                  FROM pg_index
                 WHERE indrelid = r.srrelid);
END
$$;

-- The caller has locked the table exclusively.
CREATE OR REPLACE FUNCTION coldfront._write_row_cutoff(p_table regclass, p_cutoff text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._unguarded(p_table,
                                format('ALTER FOREIGN TABLE %s OPTIONS (SET cutoff %L)', foreign_table, p_cutoff))
      FROM coldfront._table(coldfront._entry_of(p_table));
    SELECT coldfront._forget_plans(p_table);
$$;

-- Precedes a higher cutoff, with which the table shows the rows that another program has written beyond the former.
CREATE OR REPLACE FUNCTION coldfront._note_revealed_rows(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM coldfront.rollup_view
                WHERE source = p_table OR source IN (SELECT coldfront._ancestors(p_table))) THEN
        PERFORM coldfront._invalidate_rollups((coldfront._entry_of(p_table)).iceberg_table)
          WHERE coldfront._as_owner(p_table, format('SELECT %s LIMIT 1', coldfront._hidden_rows(p_table))) > 0;
    END IF;
END
$$;

-- Raises the cutoff under an exclusive lock. A lower value changes nothing.
CREATE OR REPLACE FUNCTION coldfront._set_row_cutoff(p_table regclass, p_cutoff text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v record := coldfront._table(coldfront._entry_of(p_table));
BEGIN
    IF coldfront._is_below(v.cutoff, p_cutoff, coldfront._time_type(p_table, v.time_column)) THEN
        PERFORM coldfront._request_locks(ARRAY[p_table::oid]);
        PERFORM coldfront._note_revealed_rows(p_table);
        PERFORM coldfront._write_row_cutoff(p_table, p_cutoff);
    END IF;
END
$$;

-- Whether a cutoff only moves the bound of a table's cold tier upward, which can happen beside its readers. Any other
-- change gives the table another structure: it reveals the lake, or makes drains take all rows.
CREATE OR REPLACE FUNCTION coldfront._is_routine_advance(p_table regclass, p_column name, p_cutoff text) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN kind = 'by_rows' AND time_column = p_column AND p_cutoff <> 'infinity'
                THEN NOT coldfront._hides_lake(p_table)
                     AND coldfront._is_below(cutoff, p_cutoff, coldfront._time_type(p_table, p_column))
                ELSE false END
      FROM coldfront._table(coldfront._entry_of(p_table));
$$;

-- Gives a heap table an empty cold tier. Its storage is valid for the access method iceberg as it is, so no
-- row is read.
CREATE OR REPLACE FUNCTION coldfront._add_cold_tier(p_table regclass, p_column name, p_cutoff text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_cold regclass;
BEGIN
    PERFORM coldfront._bind_table(p_table, NULL, NULL);
    v_cold := coldfront._foreign_table((coldfront._entry_of(p_table)).foreign_table);
    PERFORM coldfront._ddl(p_table,
        format('ALTER FOREIGN TABLE %s OPTIONS (ADD time_column %L, ADD cutoff %L)', v_cold, p_column, p_cutoff));
    PERFORM coldfront._copy_statistics_settings(p_table, v_cold);
END
$$;

-- Whether _advance_row_cutoff has anything to do. It needs a lock that cancels autovacuum, so a cutoff waits up to one
-- more period for a vacuum to end. A running first pass keeps its cutoff, unless the hot period has grown beyond it.
CREATE OR REPLACE FUNCTION coldfront._cutoff_is_due(p_table regclass, p_config coldfront.partition_config,
                                                    p_cutoff text)
    RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_tier record;
    v_type text;
BEGIN
    SELECT * INTO v_tier FROM coldfront._table(coldfront._entry_of(p_table));
    IF v_tier.time_column IS DISTINCT FROM p_config.time_column OR v_tier.kind IS DISTINCT FROM 'by_rows' THEN
        RETURN true;
    END IF;
    v_type := coldfront._time_type(p_table, p_config.time_column);
    IF coldfront._hides_lake(p_table) THEN
        RETURN coalesce(coldfront._is_below(p_cutoff, coldfront._first_pass_target(p_table), v_type),
                        p_cutoff <> v_tier.cutoff
                        OR to_regclass(coldfront._first_pass_table(p_table, 'changes')) IS NOT NULL);
    END IF;
    IF coldfront._is_cutoff_ahead(p_table, p_cutoff) THEN
        RETURN true;
    ELSIF p_cutoff <> 'infinity'
          AND EXISTS (SELECT FROM pg_stat_progress_vacuum WHERE datname = current_database() AND relid = p_table) THEN
        p_config.hot_period := p_config.hot_period + ('1 ' || coldfront._period_unit(p_config.period))::interval;
        p_cutoff := coldfront._row_cutoff(p_config);
    END IF;
    RETURN coalesce(coldfront._is_below(v_tier.cutoff, p_cutoff, v_type), true);
END
$$;

-- Advances the cutoff of a table or a partition, and converts it if it is still a heap table.
-- A superuser calls this for the owner.
CREATE OR REPLACE FUNCTION coldfront._advance_row_cutoff(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    v_config   coldfront.partition_config := coldfront._row_lifecycle(p_table);
    v_entry    coldfront.tiered_views;
    v_cutoff   text;
    v_is_new   boolean;
    v_is_wrong boolean;
    v_copies   boolean := false;
    v_failures integer := 0;
BEGIN
    PERFORM coldfront._reject_on_standby();
    v_cutoff := coldfront._wanted_cutoff(v_config, p_table);
    IF NOT coldfront._cutoff_is_due(p_table, v_config, v_cutoff) THEN
        RETURN;
    END IF;
    PERFORM coldfront._interrupt_autovacuum(p_table);
    -- This excludes DDL, but neither readers nor writers. The lake is changed before they have to wait.
    PERFORM coldfront._ddl(p_table, format('LOCK TABLE ONLY %s IN SHARE UPDATE EXCLUSIVE MODE', p_table));
    v_is_new := NOT coldfront._keeps_hot_rows((coldfront._entry_of(p_table)).foreign_table);
    IF v_is_new THEN
        PERFORM coldfront._raise_obstacle(o) FROM coldfront._row_obstacles(v_config, p_table) AS o;
        v_is_wrong := coldfront._has_wrong_generated_values(p_table);
        v_copies := coldfront._prefers_new_heap(p_table, v_config.time_column, v_cutoff);
        PERFORM coldfront._add_cold_tier(
            p_table, v_config.time_column,
            CASE WHEN v_copies THEN coldfront._key_min(coldfront._time_type(p_table, v_config.time_column))
                 ELSE v_cutoff END);
        PERFORM coldfront._note_wrong_generated_values(p_table) WHERE v_is_wrong;
        PERFORM coldfront._sort_cold_tier(p_table, (coldfront._entry_of(p_table)).iceberg_table, v_config.sort_by);
        PERFORM coldfront._switch_access_method(p_table);
    END IF;
    v_entry := coldfront._entry_of(p_table);
    IF v_config.time_column = 'xmin' AND (coldfront._table(v_entry)).time_column <> 'xmin' THEN
        -- The rows of another partition have shown that a migration has changed the unit of the time column.
        PERFORM coldfront._request_locks(ARRAY[p_table::oid]);
        PERFORM coldfront._give_up_time_column(p_table, (coldfront._table(v_entry)).time_column::name);
    ELSIF (coldfront._table(v_entry)).time_column <> v_config.time_column THEN
        RAISE EXCEPTION 'coldfront: % is already tiered by column %',
            p_table, quote_ident((coldfront._table(v_entry)).time_column)
            USING ERRCODE = '55000', HINT = 'Call coldfront.untier_table() first.';
    END IF;
    IF NOT v_is_new AND coldfront._hides_lake(p_table) THEN
        v_failures := coalesce(max(failures), 0) FROM coldfront.row_pass WHERE iceberg_table = v_entry.iceberg_table;
        -- An error that has recurred would do so forever, and need not concern an ordinary pass.
        v_copies := v_failures < 2 AND coldfront._prefers_new_heap(p_table, v_config.time_column, v_cutoff);
        PERFORM coldfront._undo_first_pass(p_table);
    END IF;
    IF v_copies THEN
        PERFORM coldfront._begin_first_pass(p_table, v_cutoff, v_failures);
    ELSIF coldfront._is_cutoff_ahead(p_table, v_cutoff) THEN
        -- Older snapshots still see moved rows in the heap, which must stay below the cutoff. The lock comes first.
        PERFORM coldfront._request_locks(ARRAY[p_table::oid]);
        PERFORM coldfront._write_row_cutoff(p_table, coldfront._next_transaction_id()::text);
    ELSIF coldfront._is_routine_advance(p_table, v_config.time_column, v_cutoff) THEN
        -- Writers have to agree with the pass on the rows that are due. This lock excludes only them.
        PERFORM coldfront._request_locks(ARRAY[p_table::oid], 'EXCLUSIVE');
        PERFORM coldfront._note_revealed_rows(p_table);
        PERFORM coldfront._raise_cutoff_in_place(p_table, v_cutoff);
    ELSE
        PERFORM coldfront._set_row_cutoff(p_table, v_cutoff);
    END IF;
END
$$;

-- Whether _advance_row_cutoff is going to take an ACCESS EXCLUSIVE lock.
CREATE OR REPLACE FUNCTION coldfront._advance_excludes_readers(p_table regclass) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN c.time_column IS NULL OR NOT coldfront._cutoff_is_due(p_table, c, wanted) THEN false
                ELSE coldfront._is_routine_advance(p_table, c.time_column, wanted) IS NOT TRUE END
      FROM coldfront._row_lifecycle(p_table) AS c,
           LATERAL (SELECT CASE WHEN c.time_column IS NOT NULL THEN coldfront._wanted_cutoff(c, p_table) END)
               AS w (wanted);
$$;
