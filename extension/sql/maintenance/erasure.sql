-- Erases the deleted rows of a table. The compactor performs the steps, in the order of compactor/src/erase/mod.rs.

CREATE OR REPLACE PROCEDURE coldfront.erase_deleted_rows(relation regclass, dry_run boolean DEFAULT false,
                                                         max_wait interval DEFAULT '1 minute',
                                                         no_other_writers boolean DEFAULT false)
    LANGUAGE c AS 'MODULE_PATHNAME', 'erase_deleted_rows_wrapper';
COMMENT ON PROCEDURE coldfront.erase_deleted_rows IS
    'Removes the deleted rows of a table from all its files, snapshots, indexes and caches, and gives up its history';

CREATE OR REPLACE FUNCTION coldfront._log_erasure(p_uuid text, p_location text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_log_erasure_wrapper';

CREATE OR REPLACE FUNCTION coldfront._erase_caches(p_uuid text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_erase_caches_wrapper';

-- Has the engines of this server and of its standbys discard the blocks of a dropped table. The cache cannot find those
-- of one table, so only a purge on request is worth this. Local files never enter the cache on disk.
CREATE OR REPLACE FUNCTION coldfront._erase_cached_table(p_uuid text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF starts_with(coldfront._embedded_warehouse(), '/') IS NOT TRUE
       OR EXISTS (SELECT FROM coldfront.offload_bucket) THEN
        PERFORM coldfront._erase_caches(p_uuid);
        PERFORM coldfront._log_erasure(p_uuid, '');
    END IF;
END
$$;

-- Returns the relations that hold or show what is derived from the rows of a table: itself, its partitions and parts,
-- and the rollups that read any of them, with their own.
CREATE OR REPLACE FUNCTION coldfront._erased_relations(p_table regclass) RETURNS SETOF regclass
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH RECURSIVE scope (relation) AS (
        SELECT p_table
        UNION
        SELECT next.relation
          FROM scope AS s,
               LATERAL (SELECT inhrelid::regclass FROM pg_inherits WHERE inhparent = s.relation
                        UNION ALL
                        SELECT coldfront._parts_of(s.relation)
                        UNION ALL
                        SELECT unnest(ARRAY[r.rollup, r.stored_table]) FROM coldfront.rollup_view AS r
                         WHERE r.source IN (SELECT coldfront._with_ancestors(s.relation))) AS next (relation))
    SELECT relation FROM scope JOIN pg_class ON oid = relation WHERE relpersistence <> 't' ORDER BY oid;
$$;

CREATE OR REPLACE FUNCTION coldfront._erased_entries(p_table regclass) RETURNS SETOF coldfront.tiered_views
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT v.* FROM coldfront._erased_relations(p_table) AS r, coldfront._entry_of(r) AS v
     WHERE coldfront._view_of(v) = r
     ORDER BY v.iceberg_table;
$$;

-- Checks the arguments of the procedure, whose caller is p_role, and returns p_max_wait in seconds.
CREATE OR REPLACE FUNCTION coldfront._admit_erasure(p_table oid, p_role oid, p_max_wait interval) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_other regclass;
BEGIN
    IF p_max_wait NOT BETWEEN '1 second' AND '7 days' THEN
        RAISE EXCEPTION 'coldfront: max_wait must be between one second and seven days' USING ERRCODE = '22023';
    END IF;
    SELECT r INTO v_other FROM coldfront._erased_relations(p_table) AS r JOIN pg_class AS c ON c.oid = r
     WHERE NOT pg_has_role(p_role, c.relowner, 'USAGE')
       AND r NOT IN (SELECT coldfront._parts_of(t) FROM coldfront._erased_relations(p_table) AS t);
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: must be owner of %, which has data of %', v_other, p_table::regclass
            USING ERRCODE = '42501',
                  HINT = format('A superuser can run CALL coldfront.erase_deleted_rows(%L);', p_table::regclass);
    END IF;
    RETURN ceil(extract(epoch FROM p_max_wait));
END
$$;

-- Raises an error if the state of the database keeps an erasure from reaching all deleted rows.
CREATE OR REPLACE FUNCTION coldfront._check_erasable(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name text;
BEGIN
    PERFORM coldfront._reject_on_standby();
    -- For any other role, VACUUM would skip the catalogs of statistics with only a warning.
    IF NOT current_setting('is_superuser')::boolean THEN
        RAISE EXCEPTION 'coldfront: the compactor needs a superuser to erase the deleted rows of %', p_table
            USING ERRCODE = '42501',
                  HINT = format('The table''s owner can run CALL coldfront.erase_deleted_rows(%L);', p_table);
    ELSIF NOT EXISTS (SELECT FROM coldfront._erased_entries(p_table) AS v
                       WHERE coldfront._view_of(v) = ANY (coldfront._relation_tree(p_table)))
          AND NOT EXISTS (SELECT FROM coldfront._erased_publications(p_table)) THEN
        RAISE EXCEPTION 'coldfront: % is neither an Iceberg table nor a tiered table, and is not published', p_table
            USING ERRCODE = '42809',
                  HINT = 'Such tables are listed in coldfront.tiered_views and coldfront.published_tables.';
    END IF;
    PERFORM coldfront._refuse_adopted(v) FROM coldfront._erased_entries(p_table) AS v;
    -- Its capture table and its detached partitions have copies of rows, and it pins a snapshot.
    SELECT format('%I.%I', schema_name, table_name) INTO v_name
      FROM coldfront._erased_entries(p_table) JOIN coldfront.archive_attempt USING (schema_name, table_name);
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: cannot erase the deleted rows of % while a range of it is being archived', v_name
            USING ERRCODE = '55000',
                  HINT = 'Wait for the archiver''s next pass, or run coldfront-archiver run --table '
                         || coldfront._shell_quote(v_name);
    END IF;
END
$$;

-- Keeps the archiver away until the session ends. Returns false if it is at work.
CREATE OR REPLACE FUNCTION coldfront._hold_off_archiver(p_table regclass) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(bool_and(is_taken), true)
      FROM (SELECT coldfront._try_session_lock(coldfront._archiver_key(t))
              FROM (SELECT DISTINCT coldfront._with_ancestors(coldfront._view_of(v))
                      FROM coldfront._erased_entries(p_table) AS v) AS a (t)) AS l (is_taken);
$$;

-- Returns the transactions that are open now, except those of VACUUM, which neither reads cold rows nor keeps dead
-- ones. Unlike pg_stat_activity, pg_locks does not depend on track_activities.
CREATE OR REPLACE FUNCTION coldfront._open_transactions() RETURNS TABLE (id text, pid integer)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT virtualxid, pid FROM pg_locks
     WHERE locktype = 'virtualxid' AND mode = 'ExclusiveLock' AND granted AND pid <> pg_backend_pid()
       AND pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum);
$$;

-- Returns something that is older than the transaction p_committed, and may therefore read or commit earlier files, or
-- keep VACUUM from removing dead rows. p_open has the transactions that were open at that time. A slot that is in use
-- releases the dead rows of catalogs only slowly, so it counts only with p_for_catalogs.
CREATE OR REPLACE FUNCTION coldfront._erasure_blocker(p_committed xid8, p_open text[], p_for_catalogs boolean)
    RETURNS TABLE (blocker text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_age integer := age(p_committed::xid);
BEGIN
    RETURN QUERY
        SELECT format('process %s', a.pid), format('SELECT pg_terminate_backend(%s);', a.pid)
          FROM pg_stat_activity AS a
         WHERE a.pid IN (SELECT t.pid FROM coldfront._open_transactions() AS t WHERE t.id = ANY (p_open))
            OR greatest(age(a.backend_xid), age(a.backend_xmin)) >= v_age AND a.pid <> pg_backend_pid()
               AND a.pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum)
        UNION ALL
        SELECT format('prepared transaction %L in database %I', gid, database), format('ROLLBACK PREPARED %L;', gid)
          FROM pg_prepared_xacts WHERE age(transaction) >= v_age
        UNION ALL
        SELECT format('replication slot %I', slot_name),
               format('SELECT pg_catalog.pg_drop_replication_slot(%L);', slot_name)
          FROM pg_replication_slots AS s
         WHERE age(s.xmin) >= v_age OR age(s.catalog_xmin) >= v_age AND (p_for_catalogs OR NOT s.active)
         LIMIT 1;
    -- A logical slot advances only at such a record, which an idle server writes rarely.
    IF FOUND AND EXISTS (SELECT FROM pg_replication_slots WHERE active AND age(catalog_xmin) >= v_age) THEN
        PERFORM pg_log_standby_snapshot();
    END IF;
END
$$;

-- The bounds of a summary only grow, so they can be values of deleted rows.
CREATE OR REPLACE FUNCTION coldfront._remove_summary(p_ref text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._share_lock(hashtextextended('coldfront_commit:' || p_ref, 0));
    DELETE FROM coldfront.lake_summary WHERE iceberg_table = p_ref;
$$;

-- Replaces all statistics that a sample of the table's rows has gone into.
CREATE OR REPLACE FUNCTION coldfront._renew_statistics(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_tables oid[] := ARRAY(SELECT DISTINCT coldfront._with_ancestors(r)::oid
                              FROM coldfront._erased_relations(p_table) AS r);
    v_table  regclass;
BEGIN
    -- A partitioned table includes its partitions, and a table with its own Iceberg table includes its foreign table.
    FOR v_table IN SELECT c.oid FROM pg_class AS c
                    WHERE c.oid = ANY (v_tables) AND NOT c.relispartition AND c.relkind IN ('r', 'p', 'm')
                    UNION
                   SELECT coldfront._foreign_table(v.foreign_table) FROM coldfront._erased_entries(p_table) AS v
                    ORDER BY 1 LOOP
        PERFORM coldfront._ddl(v_table, format('ANALYZE %s', v_table));
    END LOOP;
    PERFORM coldfront._remove_older_statistics(v_tables);
END
$$;

-- Returns the tables whose files can have deleted rows or their values, with their sizes.
CREATE OR REPLACE FUNCTION coldfront._erased_heaps(p_table regclass) RETURNS TABLE (heap regclass, bytes bigint)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT r, pg_total_relation_size(r)
      FROM (SELECT r FROM coldfront._erased_relations(p_table) AS r JOIN pg_class ON oid = r WHERE relkind IN ('r', 'm')
            UNION ALL
            -- The state of a published table has the bounds of its files, and errors that can quote rows.
            SELECT unnest('{coldfront.publish_table, coldfront.publish_object}'::regclass[])
             WHERE EXISTS (SELECT FROM coldfront._erased_publications(p_table))
            UNION ALL
            SELECT unnest('{coldfront.lake_summary, coldfront.key_check, pg_statistic, '
                          'pg_statistic_ext_data}'::regclass[])) AS h (r);
$$;

-- Says which recovery an erasure gives up, and what it cannot reach.
CREATE OR REPLACE FUNCTION coldfront._erasure_limits(p_table regclass) RETURNS SETOF text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT format(CASE WHEN coldfront._embedded_warehouse() = coldfront._default_warehouse()
                       THEN 'earlier backups and the WAL can still restore %s, including the deleted rows'
                       ELSE 'a recovery to a time before the erasure cannot read the cold rows of %s, '
                            'unless the warehouse is restored to that time too' END, p_table)
    UNION ALL
    SELECT format('a copy of this database in another cluster that shares its warehouse loses the cold rows of %s '
                  'unless it was made independent before', p_table)
     WHERE coldfront._lake_is_shared()
    UNION ALL
    SELECT 'an erasure does not reach the WAL and its archives, backups, dumps, versions in a bucket, logs, '
           'subscribers, or copies of the rows in other tables and databases'
    UNION ALL
    (WITH RECURSIVE follower (relation) AS (
         SELECT p_table::oid
         UNION
         SELECT conrelid FROM follower JOIN pg_constraint ON confrelid = relation
          WHERE confdeltype = 'c' AND conparentid = 0)
     SELECT 'deletions cascade to ' || string_agg(relation::regclass::text, ', ' ORDER BY relation)
            || ', so repeat the call there'
       FROM follower WHERE relation <> p_table HAVING count(*) > 0)
    UNION ALL
    SELECT coldfront._former_warehouse_limits(p_table)
    UNION ALL
    SELECT format('%s keeps the objects of earlier states for as long as backups need them, and until '
                  'coldfront-compactor expire-bucket has run', url)
      FROM coldfront.offload_bucket
    UNION ALL
    SELECT format('another server publishes %s at %s, so repeat the erasure there', coldfront._published_name(t), url)
      FROM coldfront._erased_publications(p_table) AS t
     WHERE id NOT IN (SELECT id FROM coldfront._own_erased_publications(p_table))
    UNION ALL
    SELECT format('%s could not be exported again, so other engines cannot read it at %s until a refresh succeeds',
                  coldfront._published_name(t), url)
      FROM coldfront._own_erased_publications(p_table) AS t
     WHERE metadata IS NULL AND (failure IS NOT NULL OR stepped_at IS NOT NULL AND coldfront._why_withdrawn(t) IS NULL)
    UNION ALL
    SELECT format('the manifests of %s keep values of a dropped column, by which some files are partitioned; '
                  'coldfront.check() has the remedy', coldfront._view_of(v))
      FROM coldfront._erased_entries(p_table) AS v JOIN coldfront.erasure_remnant AS r USING (table_uuid)
     WHERE r.kind = 'partitions'
    UNION ALL
    SELECT 'each other server of the mesh has its own heap, statistics, indexes and caches, so repeat the call there'
     WHERE EXISTS (SELECT FROM pg_publication WHERE pubname = 'coldfront_claims')
    UNION ALL
    SELECT format('an earlier table %I.%I, which was dropped or replaced by a restore, keeps its files until an '
                  'administrator runs SELECT coldfront.purge_dropped_table(%1$L, %2$L, %L)',
                  k.schema_name, k.table_name, k.table_uuid)
      FROM coldfront.kept_table AS k
     WHERE k.purged_at IS NULL
       AND EXISTS (SELECT FROM coldfront._erased_entries(p_table) AS e
                    WHERE (e.schema_name, e.table_name) = (k.schema_name, k.table_name)
                       OR e.iceberg_table = k.iceberg_table)
    UNION ALL
    -- Nothing connects the table with a dropped partition, or with a predecessor of another name.
    SELECT 'an erasure does not reach the files of dropped tables and partitions, which coldfront.dropped_tables lists'
     WHERE EXISTS (SELECT FROM coldfront.kept_table WHERE purged_at IS NULL)
    UNION ALL
    SELECT format('the frozen buckets of rollup %s keep what deleted rows have contributed to them', rollup)
      FROM coldfront.rollup_view
     WHERE coalesce(frozen_below, frozen_until) IS NOT NULL AND rollup IN (SELECT coldfront._erased_relations(p_table));
$$;
