-- Tiering by the time since a row was last written, for tables without a time column. See docs/internals/row-tiers.md.
--
-- Such a table has the time column xmin. Its cutoff is a position in the order of writing, which is a numeric whose
-- integer part is a transaction ID. The table coldfront.write_clock relates positions to times.

CREATE OR REPLACE FUNCTION coldfront._next_transaction_id() RETURNS bigint
    LANGUAGE c AS 'MODULE_PATHNAME', '_next_transaction_id_wrapper';

-- Returns the position of each row in about p_blocks blocks of a heap, and for how many rows it stands.
CREATE OR REPLACE FUNCTION coldfront._sample_writes(p_table oid, p_blocks integer)
    RETURNS TABLE (written text, rows float8)
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_sample_writes_wrapper';

CREATE OR REPLACE FUNCTION coldfront._drain_hot_tier(p_table oid) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_drain_hot_tier_wrapper';

-- Returns the position at which the newest share of a table's hot rows begins.
CREATE OR REPLACE FUNCTION coldfront._start_of_newest(p_table regclass, p_fraction float8) RETURNS numeric
    LANGUAGE sql STRICT SET search_path = pg_catalog, pg_temp AS $$
    WITH leaves (leaf, bytes) AS (SELECT t, pg_relation_size(t) FROM coldfront._leaf_tables(p_table) AS t),
         sample AS (
             SELECT written::numeric, sum(rows) OVER (ORDER BY written::numeric DESC) / sum(rows) OVER () AS share
               FROM leaves, coldfront._sample_writes(leaf, ceil(300 * bytes / (SELECT sum(bytes) + 1
                                                                                 FROM leaves))::integer))
    SELECT CASE p_fraction WHEN 0 THEN coldfront._next_transaction_id()
                           WHEN 1 THEN 0
                           ELSE (SELECT coalesce(max(written), 0) FROM sample WHERE share >= p_fraction) END;
$$;

-- Notes how far writing has got, once in each period. With a fraction, all but that newest share of the hot rows also
-- count as written long ago, because the server cannot know their real age.
CREATE OR REPLACE FUNCTION coldfront._note_writes(p coldfront.partition_config, p_hot_fraction float8) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' AS $$
BEGIN
    IF p.time_column IS DISTINCT FROM 'xmin' THEN
        RETURN;
    END IF;
    -- A first pass has to begin again, perhaps after a rewrite, which makes all rows look new.
    IF p_hot_fraction IS NULL
       AND EXISTS (SELECT FROM coldfront._leaf_tables(coldfront._configured_table(p)) AS t
                    WHERE CASE WHEN coldfront._hides_lake(t) THEN coldfront._first_pass_target(t) IS NULL END) THEN
        p_hot_fraction := max(fraction) FROM coldfront.write_clock
                           WHERE (schema_name, table_name) = (p.schema_name, p.table_name);
    END IF;
    IF p_hot_fraction IS NOT NULL THEN
        INSERT INTO coldfront.write_clock
        VALUES (p.schema_name, p.table_name, '-infinity',
                coldfront._start_of_newest(coldfront._configured_table(p), p_hot_fraction), p_hot_fraction)
            ON CONFLICT (schema_name, table_name, noted_at) DO UPDATE
           SET written = excluded.written, fraction = excluded.fraction;
    END IF;
    -- A note from the future is left by a wrong clock, and must not prevent further ones.
    IF NOT EXISTS (SELECT FROM coldfront.write_clock
                    WHERE (schema_name, table_name) = (p.schema_name, p.table_name)
                      AND noted_at BETWEEN date_trunc(coldfront._period_unit(p.period), now())
                                       AND clock_timestamp()) THEN
        INSERT INTO coldfront.write_clock
        VALUES (p.schema_name, p.table_name, clock_timestamp(), coldfront._next_transaction_id());
        -- Some notes outlast the hot period, so that they can tell the lag of failing passes.
        DELETE FROM coldfront.write_clock
         WHERE (schema_name, table_name) = (p.schema_name, p.table_name)
           AND noted_at < now() - p.hot_period - interval '1 month' AND written < coldfront._due_position(p);
    END IF;
END
$$;

-- Returns the position below which all rows are older than the hot period. The header of a row has only 32 bits of its
-- transaction ID, so a row is also due before those could be mistaken for a new ID.
CREATE OR REPLACE FUNCTION coldfront._due_position(p coldfront.partition_config) RETURNS numeric
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN p.hot_period = '0' THEN next_id
                ELSE (SELECT least(coalesce(max(written), 0), next_id) FROM coldfront.write_clock
                       WHERE (schema_name, table_name) = (p.schema_name, p.table_name)
                         AND (noted_at <= now() - p.hot_period OR written < next_id - 3000000000)) END
      FROM coldfront._next_transaction_id() AS next_id;
$$;

-- Returns the cutoff that a lifecycle calls for in one table or partition.
--
-- With a hot period of zero, passes first move the existing rows. Once the heap is small enough to be read by each
-- drain, the cutoff becomes infinite.
CREATE OR REPLACE FUNCTION coldfront._wanted_cutoff(p coldfront.partition_config, p_table regclass) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry  coldfront.tiered_views := coldfront._entry_of(p_table);
    v_cutoff text := (coldfront._table(v_entry)).cutoff;
BEGIN
    IF p.time_column = 'xmin' AND p.hot_period = '0' AND v_cutoff <> '-infinity'
       AND (coldfront._table(v_entry)).time_column = 'xmin' THEN
        IF v_cutoff = 'infinity' OR pg_table_size(p_table) < 64 * 1024 * 1024 THEN
            RETURN 'infinity';
        -- A new cutoff would make the pass begin again after each pause.
        ELSIF EXISTS (SELECT FROM coldfront.row_pass
                       WHERE iceberg_table = v_entry.iceberg_table AND phase <> 'done') THEN
            RETURN v_cutoff;
        END IF;
    END IF;
    RETURN coldfront._row_cutoff(p);
END
$$;

-- Whether a table has a hot period of zero, and its cutoff is not infinite yet.
CREATE OR REPLACE FUNCTION coldfront._awaits_handover(p_table regclass) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront._row_lifecycle(p_table) AS c,
                               coldfront._table(coldfront._entry_of(p_table)) AS t
                    WHERE c.time_column = 'xmin' AND c.hot_period = '0' AND t.cutoff <> 'infinity');
$$;

-- Whether a drain takes all rows of a hot tier. untier_table() disables the lifecycle before it brings rows back.
CREATE OR REPLACE FUNCTION coldfront._drains_hot_tier(p_table regclass) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN (coldfront._table(coldfront._entry_of(p_table))).cutoff = 'infinity'
                THEN EXISTS (SELECT FROM coldfront._row_lifecycle(p_table) WHERE enabled AND hot_period = '0')
                ELSE false END;
$$;

-- Whether the rows that are written from now on would be due at once, although they should stay hot. That is the case
-- after a hot period of zero, and if a dump has brought the cutoff from a server with higher transaction IDs.
CREATE OR REPLACE FUNCTION coldfront._is_cutoff_ahead(p_table regclass, p_wanted text) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN time_column = 'xmin' AND p_wanted <> 'infinity'
                THEN cutoff::numeric > coldfront._next_transaction_id() ELSE false END
      FROM coldfront._table(coldfront._entry_of(p_table));
$$;

-- Like _row_lag, for a table without a time column.
CREATE OR REPLACE FUNCTION coldfront._write_lag(p coldfront.partition_config) RETURNS interval
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT max(now() - greatest(w.noted_at + p.hot_period, e.created_at))
      FROM coldfront._row_tiered_parts(to_regclass(format('%I.%I', p.schema_name, p.table_name))) AS t,
           coldfront._entry_of(t) AS e
      LEFT JOIN coldfront.row_pass AS r USING (iceberg_table),
           coldfront.write_clock AS w
     WHERE (w.schema_name, w.table_name) = (p.schema_name, p.table_name) AND w.noted_at < now() - p.hot_period
       AND w.written > coalesce(r.moved_below::numeric, 0) AND pg_relation_size(t) > 0;
$$;
