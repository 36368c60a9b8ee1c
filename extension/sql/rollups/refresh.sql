-- Refreshes and freezes rollups, and shows their state.

CREATE OR REPLACE FUNCTION coldfront._refresh_order(p_view oid) RETURNS oid[]
    LANGUAGE c AS 'MODULE_PATHNAME', '_refresh_order_wrapper';

-- Returns p_highest for the next step. It is NULL before the first step and after the last.
CREATE OR REPLACE FUNCTION coldfront._refresh_step(p_view oid, p_highest bigint) RETURNS bigint
    LANGUAGE c AS 'MODULE_PATHNAME', '_refresh_step_wrapper';

-- A procedure that commits cannot set search_path, so this one qualifies all names and uses no operator.
CREATE OR REPLACE PROCEDURE coldfront.refresh_rollup(rollup regclass)
    LANGUAGE plpgsql AS $$
DECLARE
    v_view    pg_catalog.oid;
    v_highest pg_catalog.int8;
BEGIN
    FOREACH v_view IN ARRAY coldfront._refresh_order(rollup) LOOP
        LOOP
            IF coldfront._may_commit(p_when_nested => true) THEN
                COMMIT;
                SET TRANSACTION ISOLATION LEVEL READ COMMITTED;
            END IF;
            v_highest := coldfront._refresh_step(v_view, v_highest);
            EXIT WHEN v_highest IS NULL;
        END LOOP;
    END LOOP;
END
$$;
COMMENT ON PROCEDURE coldfront.refresh_rollup IS
    'Stores the stale buckets of a rollup and of the rollups that it reads, which makes reading it cheaper';

-- Records the outcome of an automatic refresh, unless another refresh is running.
CREATE OR REPLACE FUNCTION coldfront._note_refresh(p_view oid, p_error text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF p_error IS DISTINCT FROM (SELECT error FROM coldfront.rollup_state WHERE rollup = p_view) THEN
        INSERT INTO coldfront.rollup_state (rollup, error)
        SELECT rollup, p_error FROM coldfront.rollup_view WHERE rollup = p_view
            ON CONFLICT (rollup) DO UPDATE SET error = p_error;
    END IF;
EXCEPTION WHEN lock_not_available THEN
    NULL;
END
$$;

-- In the next two functions, p_expiry is a result of _key_number(). This one returns the lowest value of the column
-- that belongs to a bucket which has not expired entirely, or NULL if no rollup has buckets of that column.
CREATE OR REPLACE FUNCTION coldfront._rollups_need(p_table oid, p_column text, p_expiry bigint) RETURNS text
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', '_rollups_need_wrapper';

CREATE OR REPLACE FUNCTION coldfront._freeze_buckets(p_table oid, p_column text, p_expiry bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_freeze_buckets_wrapper';

CREATE OR REPLACE FUNCTION coldfront._rollup_status(p_view oid) RETURNS jsonb
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', '_rollup_status_wrapper';

CREATE OR REPLACE VIEW coldfront.stat_rollups WITH (security_barrier) AS
    WITH visible AS MATERIALIZED (
        SELECT r.*, coldfront._rollup_status(r.rollup) AS status
          FROM coldfront.rollup_view AS r JOIN pg_catalog.pg_class AS c ON c.oid = r.rollup
         WHERE pg_catalog.pg_has_role(c.relowner, 'USAGE') OR pg_catalog.pg_has_role('pg_monitor', 'USAGE')
            OR pg_catalog.pg_has_role('coldfront_admin', 'USAGE'))
    SELECT r.rollup, r.source, r.stored_table,
           ARRAY(SELECT pg_catalog.jsonb_array_elements_text(r.status -> 'stale')) AS stale_buckets, l.stale_since,
           CASE WHEN r.status -> 'stale' = '[]' THEN '0' ELSE pg_catalog.clock_timestamp() - l.stale_since END AS lag,
           coalesce(s.progress, 0) AS progress, s.refreshed_at, r.status ->> 'frozen_below' AS frozen_below,
           CASE WHEN r.status IS NULL THEN 'the view was replaced' ELSE s.error END AS trouble
      FROM visible AS r
      LEFT JOIN coldfront.rollup_state AS s ON s.rollup = r.rollup
      LEFT JOIN LATERAL (SELECT coalesce(min(c.logged_at), s.refreshed_at) FROM coldfront.rollup_change AS c
                          WHERE c.rollup = r.rollup) AS l (stale_since) ON r.status -> 'stale' <> '[]';
COMMENT ON VIEW coldfront.stat_rollups IS 'The stale buckets of each rollup, and the progress of its refresh';
GRANT SELECT ON coldfront.stat_rollups TO PUBLIC;
