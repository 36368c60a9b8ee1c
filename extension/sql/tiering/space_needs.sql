-- How much disk space tiering and untiering need, and which way fits. See lake/free_space.sql.

-- Estimates the cost of the first pass over a table. p_way is "partitions", "copying" for a new heap, or "moving" for
-- an ordinary pass by rows. The factors are cautious estimates from `make bench WHAT=scale`.
CREATE OR REPLACE FUNCTION coldfront._first_pass_cost(p_table regclass, p_way text, p_due_share float8,
                                                      OUT seconds float8, OUT heap float8, OUT lake float8,
                                                      OUT cold_indexes float8, OUT wal float8)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH size AS (
        SELECT sum(pg_total_relation_size(t)) AS total, sum(pg_table_size(t)) * p_due_share * 0.25 AS lake,
               max(pg_total_relation_size(t)) AS largest
          FROM coldfront._leaf_tables(p_table) AS t)
    SELECT seconds, heap, lake * coldfront._local_share(p_table), 0.4 * lake, wal
      FROM size,
           LATERAL (VALUES ('partitions', total * p_due_share / 25e6, 0, 0),
                           ('copying', total / 50e6, largest * (1 - p_due_share), 1.7 * total * (1 - p_due_share)),
                           ('moving', total * p_due_share / 5.5e6, 0.25 * largest * p_due_share,
                            2 * total * p_due_share)) AS cost (way, seconds, heap, wal)
     WHERE way = p_way;
$$;

-- Describes the lack of space for the first pass, or returns NULL. A copy that fails is lost work, so it is begun only
-- if the indexes of the cold rows fit too.
CREATE OR REPLACE FUNCTION coldfront._first_pass_lack(p_table regclass, p_way text, p_due_share float8) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._lack_of_space(p_table, heap + CASE p_way WHEN 'copying' THEN cold_indexes ELSE 0 END, lake, wal,
                                    false)
      FROM coldfront._first_pass_cost(p_table, p_way, p_due_share);
$$;

-- Returns the way that the first pass would take on a disk with ample room.
CREATE OR REPLACE FUNCTION coldfront._fastest_way(p_table regclass, p_method text, p_due_share float8) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN p_method = 'partitions' THEN p_method
                WHEN p_due_share > 0.5 AND bool_or(coldfront._is_large_heap(t) AND coldfront._admits_new_heap(t))
                    THEN 'copying'
                ELSE 'moving' END
      FROM coldfront._leaf_tables(p_table) AS t;
$$;

-- Describes what the first pass over a table will cost.
CREATE OR REPLACE FUNCTION coldfront._estimate_first_pass(p_table regclass, p_method text, p_due_share float8)
    RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_way  text := coldfront._fastest_way(p_table, p_method, p_due_share);
    v_cost record;
    v_text text;
BEGIN
    IF v_way = 'copying' AND coldfront._first_pass_lack(p_table, v_way, p_due_share) IS NOT NULL THEN
        v_way := 'moving';
    END IF;
    v_cost := coldfront._first_pass_cost(p_table, v_way, p_due_share);
    -- The default warehouse is on this server and in its WAL.
    IF coldfront._embedded_warehouse() IS DISTINCT FROM coldfront._default_warehouse() THEN
        v_cost.lake := 0;
    END IF;
    v_text := format('Moving them takes about %s, writes about %s of WAL, and needs ',
                     make_interval(secs => ceil(v_cost.seconds)),
                     pg_size_pretty(round(v_cost.wal + v_cost.lake)::numeric));
    IF v_way = 'moving' AND coldfront._first_pass_lack(p_table, v_way, p_due_share) IS NOT NULL THEN
        RETURN v_text || 'all the disk space that coldfront.min_free_space leaves.';
    END IF;
    RETURN v_text || format('about %s of free disk space besides the WAL.',
                            pg_size_pretty(round(v_cost.heap + v_cost.lake + v_cost.cold_indexes)::numeric));
END
$$;

-- Describes the lack of space for archiving the largest partition of a table, or returns NULL.
CREATE OR REPLACE FUNCTION coldfront._partition_lack(p_table regclass) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._first_pass_lack(t, 'partitions', 1) FROM coldfront._leaf_tables(p_table) AS t
     ORDER BY pg_table_size(t) DESC LIMIT 1;
$$;

-- A table whose partitions cannot be copied for lack of space is tiered by rows, if that is possible.
CREATE OR REPLACE FUNCTION coldfront._space_obstacles(p_config coldfront.partition_config)
    RETURNS SETOF coldfront._obstacle
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_lack text := coldfront._partition_lack(coldfront._configured_table(p_config));
BEGIN
    p_config.period := coalesce(p_config.period, 'daily');
    IF v_lack IS NOT NULL THEN
        RETURN QUERY SELECT '53100', 'the copy of the largest partition ' || v_lack, NULL
                      WHERE NOT EXISTS (SELECT FROM coldfront._row_obstacles(p_config, NULL));
    END IF;
END
$$;

-- Tells the caller of tier_table() or advise() if the disk makes the first pass slower, or keeps it from beginning.
CREATE OR REPLACE FUNCTION coldfront._report_space(p_table regclass, p_method text, p_due_share float8) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_way   text := coldfront._fastest_way(p_table, p_method, p_due_share);
    v_lack  text := CASE v_way WHEN 'partitions' THEN coldfront._partition_lack(p_table)
                               ELSE coldfront._first_pass_lack(p_table, v_way, p_due_share) END;
    v_step  float8 := coldfront._least_step_bytes();
    v_least text;
BEGIN
    IF v_lack IS NULL THEN
        RETURN;
    END IF;
    v_least := CASE v_way WHEN 'partitions' THEN v_lack
                          ELSE coldfront._lack_of_space(p_table, 2 * v_step, v_step, 1.5 * v_step, false) END;
    IF v_least IS NOT NULL THEN
        RAISE WARNING 'coldfront: the pass over % is going to wait for free disk space', p_table
            USING DETAIL = format('%s %s.', CASE v_way WHEN 'partitions' THEN 'The copy of its largest partition'
                                                       ELSE 'Even a small batch' END, v_least),
                  HINT = 'Free some space, or lower max_wal_size or coldfront.min_free_space.';
    ELSE
        RAISE NOTICE 'coldfront: the disk has little room, so the rows of % move in a slower way that needs less',
            p_table
            USING DETAIL = format('The usual way %s.', v_lack);
    END IF;
END
$$;

-- Returns how many of the due rows the next batch of an ordinary pass may move. The rows might not compress at all. The
-- pass must also be able to return the space of those that it has moved, for which the indexes grow a little.
CREATE OR REPLACE FUNCTION coldfront._rows_that_fit(p_table regclass, p_rows tid[], p_unshrunk bigint) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_work   text := format('moving rows of %s', p_table);
    v_count  bigint := cardinality(p_rows);
    v_blocks float8 := (p_rows[v_count]::text::point)[0] - (p_rows[1]::text::point)[0] + 1;
    -- The rows have their share of the TOAST table too.
    v_bytes  float8 := least(v_blocks, v_count) * current_setting('block_size')::integer * pg_table_size(p_table)
                       / greatest(pg_relation_size(p_table), 1);
    v_moved  float8 := least(p_unshrunk * v_bytes / v_count, pg_table_size(p_table));
    v_spare  float8 := v_moved / 20 + 2 * coldfront._least_step_bytes();
BEGIN
    RETURN ceil(v_count * coldfront._fitting_share(p_table, v_work, 0, v_bytes, 1.5 * v_bytes,
                                                   coldfront._least_step_bytes() / v_bytes, v_spare));
END
$$;

-- Returns how many rows the next step of a first pass may copy. It raises an error as soon as the rest is unlikely to
-- fit.
CREATE OR REPLACE FUNCTION coldfront._copies_that_fit(p_table regclass, p_pass coldfront.row_pass) RETURNS integer
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_work     text := format('the first pass over %s', p_table);
    v_rows     integer := current_setting('coldfront.pass_batch_rows');
    v_left     float8 := greatest(1 - p_pass.next_block::float8 / greatest(p_pass.blocks, 1), 0);
    v_hot      float8 := greatest(pg_table_size(p_table)
                                  * (1 - coldfront._due_share(p_table, (coldfront._row_lifecycle(p_table)).time_column,
                                                              coldfront._first_pass_target(p_table)))
                                  - pg_table_size(coldfront._first_pass_table(p_table, 'hot')), 0);
    v_row_size float8 := pg_table_size(p_table)::float8 / greatest(reltuples, p_pass.blocks, 1)
                           FROM pg_class WHERE oid = p_table;
    v_step     float8 := greatest(least(v_left * pg_table_size(p_table), v_rows * v_row_size), 1);
    v_share    float8;
BEGIN
    PERFORM coldfront._require_space(p_table, v_work, v_hot,
                                     0.25 * greatest(v_left * pg_table_size(p_table) - v_hot, 0)
                                     * coldfront._local_share(p_table), v_hot, false);
    v_share := coldfront._fitting_share(p_table, v_work, least(v_hot, v_step), v_step, least(v_hot, v_step),
                                        coldfront._least_step_bytes() / v_step, 0);
    RETURN CASE v_share WHEN 1 THEN v_rows ELSE ceil(v_share * v_step / v_row_size) END;
END
$$;

-- Whether a VACUUM of a table has to be watched, because it might fill the disk before a checkpoint recycles its WAL.
CREATE OR REPLACE FUNCTION coldfront._vacuum_needs_watching(p_table regclass) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._lack_of_space(p_table, 0, 0, least(2 * pg_total_relation_size(p_table),
                                                         4 * pg_size_bytes(current_setting('max_wal_size'))), true)
           IS NOT NULL;
$$;

-- Requires the space for an index on the new heap, and for sorting its entries.
CREATE OR REPLACE FUNCTION coldfront._require_space_for_counterpart(p_table regclass, p_index regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._require_space(p_index, format('the first pass over %s', p_table), 2 * bytes, 0, bytes, false)
      FROM (SELECT pg_relation_size(p_index)::float8 * pg_relation_size(coldfront._first_pass_table(p_table, 'hot'))
                   / greatest(pg_relation_size(p_table), 1)) AS i (bytes);
$$;

-- Whether there is room to rebuild one index of a table whose heap a pass has shrunk.
CREATE OR REPLACE FUNCTION coldfront._has_room_to_rebuild(p_table regclass, p_index regclass) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._lack_of_space(p_index, 2 * bytes, 0, bytes, false) IS NULL
      FROM (SELECT pg_relation_size(p_index) * greatest(c.reltuples, 0)
                   / greatest(c.reltuples + coalesce(p.rows_moved - p.rows_copied, 0), 1)
              FROM pg_class AS c
              LEFT JOIN coldfront.row_pass AS p ON p.iceberg_table = (coldfront._entry_of(p_table)).iceberg_table
             WHERE c.oid = p_table) AS i (bytes);
$$;

-- Whether the indexes of the cold rows can be built before the heap has shrunk.
CREATE OR REPLACE FUNCTION coldfront._has_room_for_cold_indexes(p_table regclass) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._lack_of_space(p_table, heap + cold_indexes, 0, wal, false) IS NULL
      FROM coldfront._first_pass_cost(p_table, 'moving', 1);
$$;

-- Whether a pass is under way on a nearly full disk. Compaction then waits, because the files that it replaces stay for
-- the recovery window, and the pass could not shrink its heap without the remaining room.
CREATE OR REPLACE FUNCTION coldfront._pass_needs_the_room() RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(bool_or(coldfront._lack_of_space(NULL, 0, least(bytes_before / 4, 1e9), 0, false) IS NOT NULL),
                    false)
      FROM coldfront.row_pass WHERE phase IN ('moving rows', 'shrinking the heap') AND rows_moved > 0;
$$;

CREATE OR REPLACE FUNCTION coldfront._require_space_for_range(p_attempt bigint) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._require_space(NULL, format('archiving the next partitions of %I.%I', schema_name, table_name), 0,
                                    (SELECT coalesce(sum(lake), 0)
                                       FROM unnest(leaves) AS leaf, coldfront._first_pass_cost(leaf, 'partitions', 1)),
                                    0, false)
      FROM coldfront.archive_attempt WHERE attempt_id = p_attempt;
$$;

-- Estimates the bytes of a cold row in the heap and its indexes, or returns NULL. SECURITY DEFINER reveals no more
-- than the average width of a row.
CREATE OR REPLACE FUNCTION coldfront._heap_row_size(p_entry coldfront.tiered_views) RETURNS float8
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    -- The size of a tiny heap consists mostly of overhead, which must not be multiplied.
    SELECT coalesce((SELECT bytes::float8 / rows FROM coldfront.heap_measurement
                      WHERE iceberg_table = p_entry.iceberg_table AND bytes >= pg_size_bytes('512 kB')),
                    (SELECT coldfront._estimate_row_size(foreign_table, real_table) FROM coldfront._table(p_entry)));
$$;

-- Estimates the bytes that the cold rows of a table or a partition take in the heap, without asking the lake.
-- The function runs as its owner because administrators cannot read the row counts.
CREATE OR REPLACE FUNCTION coldfront._returning_bytes(p_table regclass) RETURNS float8
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce((SELECT rows * coldfront._heap_row_size(e)
                       FROM coldfront._entry_of(p_table) AS e JOIN coldfront.lake_row_count USING (iceberg_table)
                      WHERE NOT coldfront._hides_lake(p_table)), 0);
$$;

-- Refuses to untier a table by rows unless all of them fit. Batches use the free space of the heap, whereas a rewrite
-- copies the hot rows too.
CREATE OR REPLACE FUNCTION coldfront._require_space_to_untier(p_table regclass, p_rewrites boolean) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._require_space(p_table, format('untiering %s', p_table), bytes, 0, 2 * bytes, false)
      FROM (SELECT sum(greatest(coldfront._returning_bytes(t) + hot - CASE WHEN p_rewrites THEN 0 ELSE present END, 0))
              FROM coldfront._row_tiered_parts(p_table) AS t, pg_total_relation_size(t) AS present,
                   coldfront._entry_of(t) AS e,
                   least(present, coldfront._estimate_hot_rows(t) * coldfront._heap_row_size(e)) AS hot) AS s (bytes)
     WHERE bytes > 0;
$$;

-- Refuses to restore the partitions from p_begin on unless all of them fit.
CREATE OR REPLACE FUNCTION coldfront._require_space_to_restore(p_entry coldfront.tiered_views,
                                                               p_config coldfront.partition_config, p_begin timestamptz)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_root  regclass := coldfront._hot_table(p_entry.schema_name, p_entry.table_name);
    v_key   record := coldfront._range_key(v_root);
    v_bytes float8;
BEGIN
    v_bytes := coalesce(coldfront._heap_row_size(p_entry), 0) * coldfront._count_as_owner(v_root, format(
        '%s WHERE %I >= %L::%s', coldfront._cold_name(p_entry.foreign_table), v_key.key_column,
        coldfront._key_at(p_begin, v_key.key_type, p_config), v_key.key_type));
    PERFORM coldfront._require_space(NULL, format('bringing back cold rows of %s', coldfront._view_of(p_entry)),
                                     v_bytes, 0, 2 * v_bytes, false);
END
$$;

-- Estimates the number of rows in a table's own storage. A small heap is counted, and a larger one is sampled until it
-- has been analyzed with rows. The owner can store any number there, but a row takes at least 28 bytes.
CREATE OR REPLACE FUNCTION coldfront._estimate_hot_rows(p_table regclass) RETURNS bigint
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN reltuples BETWEEN 1 AND bytes / 28 AND bytes > pg_size_bytes('1 MB') THEN reltuples::bigint
                ELSE (SELECT coalesce(sum(rows), 0)::bigint FROM coldfront._sample_writes(p_table, 128)) END
      FROM pg_class, pg_relation_size(p_table) AS bytes WHERE oid = p_table;
$$;

-- Estimates the bytes of a row in a heap and its B-tree indexes, for a table that the archiver has not measured.
-- Returns NULL if the table has no statistics, or if its rows are so wide that PostgreSQL would compress them.
CREATE OR REPLACE FUNCTION coldfront._estimate_row_size(p_foreign_table regclass, p_real_table regclass) RETURNS float8
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH width AS (SELECT attname, stawidth * (1 - stanullfrac) AS bytes
                     FROM pg_statistic JOIN pg_attribute ON (attrelid, attnum) = (starelid, staattnum)
                    WHERE starelid = p_foreign_table AND NOT stainherit),
         -- An entry has 12 bytes of overhead. Other indexes store repeated keys once, and a pointer of 6 bytes for
         -- each row.
         entry AS (SELECT CASE WHEN indisunique THEN 12 + sum(bytes) ELSE 6 END AS bytes
                     FROM pg_index
                     JOIN pg_attribute ON attrelid = indrelid AND attnum = ANY (indkey)
                     JOIN width USING (attname)
                    WHERE indrelid = p_real_table AND indpred IS NULL
                      AND pg_index_has_property(indexrelid, 'index_scan')
                    GROUP BY indexrelid, indisunique)
    -- The header of a row and its item pointer take 28 bytes.
    SELECT 28 + sum(bytes) + (SELECT coalesce(sum(bytes), 0) FROM entry) FROM width
    HAVING sum(bytes) < 2000 AND min(bytes) >= 0;
$$;
