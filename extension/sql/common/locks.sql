-- Locks on relations, and limits on waits. The write lock of an Iceberg table is in lake/write_locks.sql.

-- Locks relations for background work, so that other sessions queue for at most coldfront.lock_queue_ms. It keeps
-- trying for the caller's lock_timeout. With p_is_upgrade, it never queues behind a reader that might still write.
-- It also waits for the users of p_later, which the caller is going to lock while it blocks the others.
CREATE OR REPLACE FUNCTION coldfront._request_locks(p_relations oid[], p_mode text DEFAULT 'ACCESS EXCLUSIVE',
                                                    p_is_upgrade boolean DEFAULT false, p_later oid[] DEFAULT '{}')
    RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_request_locks_wrapper';

-- Locks one relation exclusively, without recursing to its partitions or underlying tables.
CREATE OR REPLACE FUNCTION coldfront._lock_relation(p_relation regclass) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_lock_relation_wrapper';

-- Like _lock_relation, in ACCESS SHARE mode.
CREATE OR REPLACE FUNCTION coldfront._share_relation(p_relation regclass) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_share_relation_wrapper';

-- Cancels the running statement after p_ms milliseconds unless _unlimit_wait() is called first. The user's
-- statement_timeout still applies.
CREATE OR REPLACE FUNCTION coldfront._limit_wait(p_ms integer) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_limit_wait_wrapper';
CREATE OR REPLACE FUNCTION coldfront._unlimit_wait() RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_unlimit_wait_wrapper';

-- Runs a statement that accesses the lake, for at most p_wait, and returns its error. On success, state is NULL.
CREATE OR REPLACE FUNCTION coldfront._error_of(p_sql text, p_wait interval, OUT state text, OUT message text,
                                               OUT detail text, OUT hint text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_end timestamptz := clock_timestamp() + p_wait;
BEGIN
    PERFORM coldfront._limit_wait(greatest(extract(epoch FROM p_wait) * 1000, 1)::integer);
    BEGIN
        EXECUTE p_sql;
    EXCEPTION WHEN query_canceled THEN
        IF clock_timestamp() < v_end THEN
            RAISE;
        END IF;
        state := '57014';
        message := format('the lake did not respond within %s', p_wait);
    WHEN OTHERS THEN
        GET STACKED DIAGNOSTICS state = RETURNED_SQLSTATE, message = MESSAGE_TEXT, detail = PG_EXCEPTION_DETAIL,
        hint = PG_EXCEPTION_HINT;
    END;
    PERFORM coldfront._unlimit_wait();
END
$$;
