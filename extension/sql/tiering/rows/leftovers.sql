-- What the passes over a table that is tiered by rows leave in PostgreSQL: partitions that cannot be tiered, rows that
-- the lake cannot store, and space that a heap has not returned. None of it stops a pass. status, check(), the
-- procedures that run a pass, and the DDL that causes it report it.

-- Both functions sample a heap, and return NULL for any other relation. Without a cutoff, all rows count.
CREATE OR REPLACE FUNCTION coldfront._count_unstorable(p_table oid, p_column text, p_cutoff text, p_blocks integer)
    RETURNS float8
    LANGUAGE c AS 'MODULE_PATHNAME', '_count_unstorable_wrapper';

CREATE OR REPLACE FUNCTION coldfront._used_heap_bytes(p_table oid) RETURNS float8
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_used_heap_bytes_wrapper';

-- Returns the leaves of a table that belong to the lifecycle of one of its partitions, and that partition.
CREATE OR REPLACE FUNCTION coldfront._self_tiered_leaves(p_table regclass) RETURNS TABLE (leaf regclass, owner regclass)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT l, c.oid::regclass
      FROM coldfront.partition_config AS p
      JOIN pg_namespace AS n ON n.nspname = p.schema_name
      JOIN pg_class AS c ON (c.relnamespace, c.relname) = (n.oid, p.table_name),
           coldfront._leaf_tables(c.oid) AS l
     WHERE CASE WHEN c.relispartition THEN p_table IN (SELECT coldfront._ancestors(c.oid)) END;
$$;

-- Returns the leaves whose rows the retention of a table must not delete, because they have a lifecycle of their own or
-- are stored elsewhere.
CREATE OR REPLACE FUNCTION coldfront._spared_leaves(p_table regclass) RETURNS SETOF regclass
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT leaf FROM coldfront._self_tiered_leaves(p_table)
    UNION
    SELECT t FROM coldfront._leaf_tables(p_table) AS t JOIN pg_class ON oid = t WHERE relkind = 'f';
$$;

-- Lists the partitions that passes leave out, or only those within p_part. This reads only the catalogs. A remedy that
-- would take rows from the table is only described.
CREATE OR REPLACE FUNCTION coldfront._left_out_partitions(p_table regclass, p_part regclass DEFAULT NULL)
    RETURNS TABLE (leaf regclass, problem text, remedy text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT t, format('partition %s is left out of the tiering of %s, because it %s', t, p_table, reason),
           CASE WHEN s.owner IS NOT NULL
                    THEN format('-- If the hot and retention periods of %s should apply to its rows, pass %s to '
                                'coldfront.untier_table().', p_table, s.owner)
                WHEN c.relpersistence = 'u' THEN format('ALTER TABLE %s SET LOGGED;', t)
                WHEN c.relkind = 'r' THEN format('ALTER TABLE %s SET ACCESS METHOD heap;', t)
                ELSE '-- Its rows neither move nor expire. If they should, replace it with a heap table that has them.'
           END
      FROM coldfront._leaf_tables(coalesce(p_part, p_table)) AS t
      JOIN pg_class AS c ON c.oid = t AND t <> p_table
      LEFT JOIN pg_am AS m ON m.oid = c.relam
      LEFT JOIN coldfront._self_tiered_leaves(p_table) AS s ON s.leaf = t,
           LATERAL (SELECT CASE WHEN s.owner IS NOT NULL THEN 'has a lifecycle of its own'
                                WHEN c.relkind = 'f' THEN 'is a foreign table'
                                WHEN c.relpersistence = 'u' THEN 'is unlogged'
                                WHEN m.amname = 'heap' THEN NULL
                                WHEN m.amname <> 'iceberg' THEN 'is not a heap table'
                                WHEN NOT coldfront._keeps_hot_rows((coldfront._entry_of(t)).foreign_table)
                                    THEN 'is stored in Iceberg already' END) AS r (reason)
     WHERE reason IS NOT NULL;
$$;

-- Warns if a statement has given a table that is tiered by rows a partition that cannot be tiered, and rejects one that
-- would stop the passes over a table that is tiered by partitions.
-- SECURITY DEFINER lets this read the lifecycles. It runs no code that a user defined.
CREATE OR REPLACE FUNCTION coldfront._warn_of_left_out_partitions() RETURNS event_trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_found record;
BEGIN
    -- A restore, which does not check function bodies, tiers the partitions with later statements.
    IF current_setting('check_function_bodies') = 'off' OR NOT coldfront._has_own_rows('coldfront.partition_config')
       -- A join would scan all of pg_class for each statement of a migration.
       OR NOT EXISTS (SELECT FROM pg_event_trigger_ddl_commands()
                       WHERE classid = 'pg_class'::regclass AND pg_partition_root(objid) IS NOT NULL) THEN
        RETURN;
    END IF;
    PERFORM coldfront._refuse_undivided_branch(objid) FROM pg_event_trigger_ddl_commands()
      WHERE classid = 'pg_class'::regclass;
    FOR v_found IN
        SELECT DISTINCT format('partition %s is unlogged, so the archiving of %s will stop at it', t, root) AS problem,
               format('Run ALTER TABLE %s SET LOGGED before it is due.', t) AS remedy
          FROM pg_event_trigger_ddl_commands() AS d,
               LATERAL (SELECT d.objid::regclass, pg_partition_root(d.objid)) AS p (t, root),
               coldfront._lifecycle_of(root) AS l
         WHERE d.classid = 'pg_class'::regclass AND l.time_column IS NULL AND l.hot_period IS NOT NULL
           AND (SELECT relispartition AND relpersistence = 'u' FROM pg_class WHERE oid = d.objid)
        UNION
        SELECT format('partition %s has a lifecycle of its own, so the archiving of %s will stop at it', s.owner, root),
               format('Pass %s to coldfront.untier_table(), or detach it, before it is due.', s.owner)
          FROM pg_event_trigger_ddl_commands() AS d, pg_partition_root(d.objid) AS root,
               coldfront._lifecycle_of(root) AS l, coldfront._self_tiered_leaves(root) AS s
         WHERE d.classid = 'pg_class'::regclass AND d.command_tag = 'ALTER TABLE' AND l.time_column IS NULL
           AND l.hot_period IS NOT NULL
        UNION
        SELECT o.problem, o.remedy
          FROM pg_event_trigger_ddl_commands() AS d, pg_partition_ancestors(d.objid) AS t (relation),
               coldfront._lifecycle_of(t.relation) AS l, coldfront._left_out_partitions(t.relation, d.objid) AS o
         WHERE d.classid = 'pg_class'::regclass AND l.time_column IS NOT NULL
           -- _save_definition() gives a table such a name while it is being dropped.
           AND o.leaf::text !~ '\.coldfront_[0-9a-f]{32}$'
         LIMIT 10
    LOOP
        RAISE WARNING 'coldfront: %', v_found.problem USING HINT = replace(v_found.remedy, '-- ', '');
    END LOOP;
END
$$;

-- Estimates the bytes of a heap that packing its rows would free.
CREATE OR REPLACE FUNCTION coldfront._unused_heap_bytes(p_table regclass) RETURNS float8
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT greatest(pg_relation_size(p_table) - coldfront._used_heap_bytes(p_table) * 100
                    / coalesce((SELECT option_value::float8 FROM pg_class, pg_options_to_table(reloptions)
                                 WHERE oid = p_table AND option_name = 'fillfactor'), 100), 0);
$$;

-- Whether most of a table is unused space in its TOAST table. VACUUM has counted the chunks, which have at most 2 kB.
CREATE OR REPLACE FUNCTION coldfront._has_unused_toast(p_table regclass) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM pg_class AS c JOIN pg_class AS t ON t.oid = c.reltoastrelid
                    WHERE c.oid = p_table AND t.reltuples >= 0
                      AND pg_relation_size(t.oid) - t.reltuples::float8 * current_setting('block_size')::integer / 4
                          > greatest(pg_table_size(p_table) * 0.6, pg_size_bytes('1 MB')));
$$;

-- Even a packed heap can have pages that are half empty, if its rows are wide.
CREATE OR REPLACE FUNCTION coldfront._is_mostly_unused(p_table regclass) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._unused_heap_bytes(p_table) > greatest(pg_relation_size(p_table) * 0.6, pg_size_bytes('1 MB'));
$$;

CREATE OR REPLACE FUNCTION coldfront._toast_blocks(p_table regclass) RETURNS bigint
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(pg_relation_size(reltoastrelid), 0) / current_setting('block_size')::integer
      FROM pg_class WHERE oid = p_table;
$$;

-- Returns the number of blocks up to which packing may extend the TOAST table, in which each moved row gets a copy of
-- its values. If copying all of them would cost more than half of what the heap gains, only a few are worth it.
CREATE OR REPLACE FUNCTION coldfront._toast_limit(p_table regclass) RETURNS bigint
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT (toast + gain / CASE WHEN toast <= gain / 2 THEN 2 ELSE 20 END)::bigint
      FROM coldfront._toast_blocks(p_table) AS toast,
           (SELECT coldfront._unused_heap_bytes(p_table) / current_setting('block_size')::integer) AS heap (gain);
$$;

-- Records what a pass leaves behind at the end of one of its phases.
CREATE OR REPLACE FUNCTION coldfront._note_leftovers(p_table regclass, p coldfront.row_pass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_tier record := coldfront._table(coldfront._entry_of(p_table));
BEGIN
    IF EXISTS (SELECT FROM coldfront.skipped_step WHERE iceberg_table = p.iceberg_table AND heap_bytes IS NOT NULL) THEN
        DELETE FROM coldfront.skipped_step
         WHERE iceberg_table = p.iceberg_table AND NOT coldfront._is_mostly_unused(p_table)
           AND NOT coldfront._has_unused_toast(p_table);
    END IF;
    IF p.phase = 'moving rows' THEN
        UPDATE coldfront.row_pass
           SET rows_unstorable = coldfront._count_unstorable(p_table, v_tier.time_column, v_tier.cutoff, 100)
         WHERE pass_id = p.pass_id;
    ELSIF p.phase = 'shrinking the heap'
          AND (NOT coldfront._has_shrunk_enough(p_table) AND coldfront._is_mostly_unused(p_table)
               OR NOT p.awaits_space AND coldfront._has_unused_toast(p_table)) THEN
        INSERT INTO coldfront.skipped_step AS s (iceberg_table, heap_bytes, error)
        SELECT p.iceberg_table, pg_table_size(p_table),
               CASE WHEN NOT coldfront._may_truncate(p_table) THEN 'vacuum_truncate is off'
                    WHEN coldfront._has_unused_toast(p_table) THEN 'the end of its TOAST table is still in use'
                    WHEN coldfront._toast_blocks(p_table) > p.toast_limit
                        THEN 'moving its last rows would enlarge its TOAST table by more than the heap gains'
                    ELSE 'other transactions kept using its last pages, or kept VACUUM from truncating it' END
            ON CONFLICT (iceberg_table) DO UPDATE
           -- If a step has failed three times, its error is the reason.
           SET heap_bytes = excluded.heap_bytes, failed_at = excluded.failed_at,
               error = CASE WHEN p.errors >= 3 THEN s.error ELSE excluded.error END;
    END IF;
END
$$;

-- Lists the heaps of a table that a pass has failed to shrink, and that nothing else has shrunk since.
CREATE OR REPLACE FUNCTION coldfront._kept_space(p_table regclass) RETURNS TABLE (problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('a pass over %s gave up a step, so its heap of %s is mostly unused: %s', t,
                  pg_size_pretty(s.heap_bytes), coldfront._shown_error(v.schema_name, v.table_name, s.error)),
           format(E'-- Remove the cause and call coldfront.shrink_hot_tier(). This works too, but locks the table:\n'
                   'VACUUM FULL %s;', t)
      FROM coldfront.skipped_step AS s JOIN coldfront.tiered_views AS v USING (iceberg_table),
           coldfront._view_of(v) AS t
     WHERE CASE WHEN s.heap_bytes IS NOT NULL AND t IN (SELECT coldfront._leaf_tables(p_table))
                THEN pg_table_size(t) > s.heap_bytes * 0.75 END;
$$;

-- Lists all that is left behind. A few rows with a value such as infinity are normal, so they count only if they are
-- most of the old ones.
CREATE OR REPLACE FUNCTION coldfront._leftovers(p_table regclass) RETURNS TABLE (problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    (SELECT problem, remedy FROM coldfront._left_out_partitions(p_table) LIMIT 10)
    UNION ALL
    SELECT * FROM coldfront._kept_space(p_table)
    UNION ALL
    SELECT format('about %s old rows of %s stay hot, because Iceberg cannot store one of their values',
                  sum(p.rows_unstorable), p_table),
           '-- Replace values such as infinity, or NaN in a numeric column. The next pass then moves those rows.'
      FROM coldfront._leaf_tables(p_table) AS t
      JOIN coldfront.row_pass AS p ON p.iceberg_table = (coldfront._entry_of(t)).iceberg_table
      LEFT JOIN coldfront.lake_row_count AS c USING (iceberg_table)
    HAVING sum(p.rows_unstorable) > coalesce(sum(c.rows), 0);
$$;

CREATE OR REPLACE FUNCTION coldfront._warn_of_leftovers(p_table oid) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_found record;
BEGIN
    FOR v_found IN SELECT f.* FROM coldfront._lifecycle_of(p_table) AS l, coldfront._leftovers(p_table) AS f
                    WHERE l.time_column IS NOT NULL LOOP
        RAISE WARNING 'coldfront: %', v_found.problem USING HINT = replace(v_found.remedy, '-- ', '');
    END LOOP;
END
$$;
