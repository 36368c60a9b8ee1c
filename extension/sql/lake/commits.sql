-- The commit protocol for REST catalogs. See docs/internals/commit-protocol.md.

-- Converts a result of _server_id() to an Origin of common/core/src/commit/stamp.rs.
CREATE OR REPLACE FUNCTION coldfront._origin(p_server text) RETURNS numeric
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT ('0x' || left(encode(sha256(format('%s/%s', s[1], d.oid)::bytea), 'hex'), 6)
            || coalesce(substring(s[2] FROM '[0-9A-F]{4}$'), '0000')
            || left(encode(sha256(p_server::bytea), 'hex'), 6))::numeric
      FROM string_to_array(p_server, '/') AS s, pg_database AS d
     WHERE d.datname = current_database();
$$;

-- Returns a Server of common/core/src/commit/mod.rs.
CREATE OR REPLACE FUNCTION coldfront._commit_identity() RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT json_build_object(
               'origin', coldfront._origin(i.server),
               'predecessors', ARRAY(SELECT coldfront._origin(p) FROM unnest(i.predecessors) AS p WHERE p IS NOT NULL),
               'is_following', pg_is_in_recovery() AND coldfront._was_standby()
                               AND current_setting('recovery_min_apply_delay') = '0'
                               AND NOT EXISTS (SELECT FROM unnest(ARRAY['', '_lsn', '_name', '_time', '_xid']) AS t
                                                WHERE current_setting('recovery_target' || t) <> ''))::text
      FROM coldfront._current_identity() AS i;
$$;

-- Publishes a table's last commit if the catalog lacks it, or raises an error: 42P01 if the table is not shown.
CREATE OR REPLACE FUNCTION coldfront._publish_pending(p_ref text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_publish_pending_wrapper';
CREATE OR REPLACE FUNCTION coldfront._recover_commit(p_ref text, p_removes_tag boolean) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_recover_commit_wrapper';

-- A failed transaction leaves no record of its tag. After a failure, a crash or a promotion, all tables are therefore
-- inspected, and so they are after any start of a mesh member, whose tags would hold up the others.
CREATE OR REPLACE FUNCTION coldfront._tables_to_recover(p_has_failed boolean, p_has_started boolean,
                                                        OUT iceberg_table text, OUT removes_tag boolean)
    RETURNS SETOF record
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(s.iceberg_table, v.iceberg_table), a.inspects
      FROM coldfront.lake_state AS s
      FULL JOIN coldfront.tiered_views AS v ON v.iceberg_table = s.iceberg_table,
           (SELECT p_has_failed
                OR (p_has_started
                    AND (pg_last_wal_replay_lsn() IS NOT NULL
                         OR EXISTS (SELECT FROM pg_publication WHERE pubname = 'coldfront_claims')))) AS a (inspects)
     WHERE (s.request IS NOT NULL OR v.iceberg_table IS NULL OR (a.inspects AND coldfront._kind(v) <> 'read_only'))
       -- A restore can load this row before the registry, or replace it later.
       AND NOT coldfront._is_being_restored(coalesce(s.iceberg_table, v.iceberg_table), 'lake_state')
     ORDER BY s.request IS NULL, s.committed_at DESC;
$$;

-- Returns how a table in a REST catalog relates to the database, with the metadata of both; NULL with the embedded
-- catalog. _accept_catalog also locks the table and makes the catalog's state the database's.
CREATE OR REPLACE FUNCTION coldfront._compare_with_catalog(p_ref text) RETURNS jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_compare_with_catalog_wrapper';
CREATE OR REPLACE FUNCTION coldfront._accept_catalog(p_ref text) RETURNS jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_accept_catalog_wrapper';

-- Drops the empty table that a crash left in the catalog while this database was creating it.
CREATE OR REPLACE FUNCTION coldfront._drop_abandoned_table(p_ref text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_drop_abandoned_table_wrapper';

-- Returns whether the transaction may replace a table's data files, and keeps that true until it ends. The compactor
-- calls this in the transaction of each commit that adds a snapshot, with either kind of catalog.
CREATE OR REPLACE FUNCTION coldfront._lock_files(p_ref text) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_lock_files_wrapper';

-- Commits a request of the Iceberg REST specification, for the compactor.
CREATE OR REPLACE FUNCTION coldfront._commit_to_lake(p_ref text, p_request jsonb) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_commit_to_lake_wrapper';

-- Raises an error unless the catalog has the state that the database reads. Whoever judges by the catalog which files
-- or rows are no longer needed must call this first.
CREATE OR REPLACE FUNCTION coldfront._require_published(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_standing text;
BEGIN
    PERFORM coldfront._publish_pending(p_ref);
    v_standing := coldfront._compare_with_catalog(p_ref) ->> 'standing';
    IF v_standing IN ('ahead', 'missing') THEN
        RAISE EXCEPTION 'coldfront: Iceberg table % %', p_ref,
            CASE v_standing WHEN 'ahead' THEN 'has commits that this database lacks'
                            ELSE 'lacks commits of this database' END
            USING ERRCODE = '55000',
                  HINT = 'Call coldfront.take_over(schema, table, ''database'') to continue with the rows '
                         'that this database shows, or with ''lake'' to accept those in the catalog.';
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._is_publishing() RETURNS boolean
    LANGUAGE c AS 'MODULE_PATHNAME', '_is_publishing_wrapper';
