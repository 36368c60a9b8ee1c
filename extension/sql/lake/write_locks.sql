-- Write serialization. On a single server, the writers of a table queue on a cluster-wide, transaction-level advisory
-- lock whose key is hashtextextended('coldfront_iceberg:' || reference, 0).

CREATE OR REPLACE FUNCTION coldfront._claim_iceberg_lock(p_ref text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_claim_iceberg_lock_wrapper';
COMMENT ON FUNCTION coldfront._claim_iceberg_lock IS 'Takes the write lock of a table';

-- The locks of ColdFront's own work. Like write locks they belong to no database, because several databases may share a
-- lake. No role can therefore take one with pg_advisory_lock(). They last until the session or the transaction ends.
CREATE OR REPLACE FUNCTION coldfront._try_session_lock(p_key bigint) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_try_session_lock_wrapper';
CREATE OR REPLACE FUNCTION coldfront._session_lock(p_key bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_session_lock_wrapper';
CREATE OR REPLACE FUNCTION coldfront._session_unlock(p_key bigint) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_session_unlock_wrapper';
CREATE OR REPLACE FUNCTION coldfront._share_lock(p_key bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_share_lock_wrapper';
CREATE OR REPLACE FUNCTION coldfront._share_session_lock(p_key bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_share_session_lock_wrapper';
CREATE OR REPLACE FUNCTION coldfront._exclusive_lock(p_key bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_exclusive_lock_wrapper';
CREATE OR REPLACE FUNCTION coldfront._try_exclusive_lock(p_key bigint) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_try_exclusive_lock_wrapper';

-- Returns the key of such a lock if it concerns only this database.
CREATE OR REPLACE FUNCTION coldfront._database_key(p_name text) RETURNS bigint
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT hashtextextended(p_name, oid::bigint) FROM pg_database WHERE datname = current_database();
$$;

-- Whether a dump or a restore that may concern a table holds the lock of this class. Any role can imitate those
-- programs, so a session counts only if its role could lock the table or a related partition anyway.
CREATE OR REPLACE FUNCTION coldfront._is_awaited_by_client(p_class oid, p_table oid) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (
        SELECT FROM pg_locks AS l
          JOIN pg_database AS d ON (l.locktype, l.database, l.classid, l.objid) = ('advisory', 0, p_class, d.oid)
          LEFT JOIN pg_stat_activity AS a USING (pid)
         WHERE d.datname = current_database() AND l.mode = 'ShareLock'
           -- The transaction's copy of pg_stat_activity can be older than the session.
           AND (a.usesysid IS NULL OR EXISTS (
                    SELECT FROM pg_class AS c, pg_roles AS r
                     WHERE c.oid = ANY (coldfront._relation_tree(coalesce(pg_partition_root(p_table)::oid, p_table)))
                       AND pg_has_role(a.usesysid, r.oid, 'MEMBER')
                       AND (r.oid = c.relowner OR has_table_privilege(r.oid, c.oid, 'SELECT')))));
$$;

-- Precedes the removal of a partition. See extension/src/dump/dump_start.rs.
CREATE OR REPLACE FUNCTION coldfront._postpone_dumps(p_table oid) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_postpone_dumps_wrapper';

-- Returns the other tables that foreign keys connect with a part of a partitioned table. Adding or removing a partition
-- locks them too.
CREATE OR REPLACE FUNCTION coldfront._key_partners(p_relation oid) RETURNS oid[]
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT ARRAY(SELECT DISTINCT partner FROM pg_constraint, unnest(ARRAY[conrelid, confrelid]) AS partner
                  WHERE contype = 'f' AND p_relation IN (conrelid, confrelid)
                    AND pg_partition_root(partner) IS DISTINCT FROM pg_partition_root(p_relation)
                  ORDER BY 1);
$$;

-- Reports whether other transactions that have read a relation might still write to it. Returns 'waiting' if one is
-- blocked by this session, 'open' if one is in a multi-statement transaction, and NULL otherwise. The function is
-- SECURITY DEFINER so that it can see other sessions.
CREATE OR REPLACE FUNCTION coldfront._readers_that_may_write(p_relation regclass) RETURNS text
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT max(CASE WHEN pg_backend_pid() = ANY (pg_blocking_pids(l.pid)) THEN 'waiting'
                    WHEN a.state <> 'active' OR a.query_start - a.xact_start > interval '10 ms' THEN 'open' END)
      FROM pg_locks AS l JOIN pg_stat_activity AS a ON a.pid = l.pid
     WHERE l.relation = p_relation AND l.granted AND l.mode <> 'SIReadLock' AND l.pid <> pg_backend_pid()
       AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database());
$$;

-- Makes autovacuum leave the partitions of a table. It yields only to a session that has waited for deadlock_timeout,
-- which _request_locks never does. This wait blocks neither readers nor writers.
CREATE OR REPLACE FUNCTION coldfront._interrupt_autovacuum(p_root regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_lock_timeout text := current_setting('lock_timeout');
BEGIN
    IF EXISTS (SELECT FROM pg_locks WHERE mode = 'ShareUpdateExclusiveLock' AND granted AND pid <> pg_backend_pid()
                  AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
                  AND (relation = p_root OR relation IN (SELECT relid FROM pg_partition_tree(p_root)))) THEN
        PERFORM set_config('lock_timeout', (setting::integer + 2000)::text, true)
           FROM pg_settings
          WHERE name = 'deadlock_timeout';
        PERFORM coldfront._ddl(p_root, format('LOCK TABLE %s IN SHARE UPDATE EXCLUSIVE MODE', p_root));
        PERFORM set_config('lock_timeout', v_lock_timeout, true);
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._claim_iceberg_external(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._reject_on_standby();
    PERFORM coldfront._lock_row_positions(p_ref);
    PERFORM coldfront._claim_iceberg_lock(p_ref);
    PERFORM coldfront._require_published(p_ref) FROM coldfront.lake_state WHERE iceberg_table = p_ref;
END
$$;
COMMENT ON FUNCTION coldfront._claim_iceberg_external IS
    'Holds a table''s write lock until the transaction ends, on behalf of a program that commits directly to the '
    'catalog';

-- Locks a decoupled table against DROP and ALTER TABLE. Everything that uses such a table takes this lock
-- before its other locks, so that those statements wait for it instead of deadlocking.
CREATE OR REPLACE FUNCTION coldfront._use_view(p_entry coldfront.tiered_views) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._share_relation(coldfront._view_of(p_entry)) WHERE coldfront._kind(p_entry) <> 'by_partitions';
$$;

CREATE OR REPLACE FUNCTION coldfront._bakery_armed() RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_bakery_armed_wrapper';
COMMENT ON FUNCTION coldfront._bakery_armed IS
    'Returns true if write locks are coordinated with other servers; raises an error if a required setting is missing';
