-- Says how the published tables are doing.

-- Returns the published tables that have the rows of a relation, the nearest first.
CREATE OR REPLACE FUNCTION coldfront._published_copies_of(p_table regclass) RETURNS SETOF coldfront.publish_table
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT t.* FROM coldfront._with_ancestors(p_table) WITH ORDINALITY AS a (relation, place)
      JOIN pg_class AS c ON c.oid = a.relation JOIN pg_namespace AS n ON n.oid = c.relnamespace
      JOIN coldfront.publish_table AS t ON (t.schema_name, t.table_name) = (n.nspname, c.relname)
     WHERE NOT t.is_ended ORDER BY a.place, t.is_offloaded DESC, t.id;
$$;

-- Returns the percentage of a table's rows that an export of several steps has written.
CREATE OR REPLACE FUNCTION coldfront._export_progress(p coldfront.publish_table) RETURNS integer
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT floor(100 * done / (done + p.remaining_rows))::integer
      FROM (SELECT coalesce(sum(CASE kind WHEN 'data' THEN row_count ELSE -row_count END), 0)
              FROM coldfront.publish_object WHERE table_id = p.id AND NOT is_removed) AS s (done)
     WHERE p.remaining_rows > 0;
$$;

-- Returns one word for the state of a table, and what is wrong with it. The text can quote its rows.
CREATE OR REPLACE FUNCTION coldfront._publication_state(p coldfront.publish_table, OUT state text, OUT trouble text)
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v       coldfront.publish_location := (SELECT l FROM coldfront.publish_location AS l WHERE url = p.url);
    v_other text := CASE WHEN NOT pg_is_in_recovery() THEN coldfront._why_not_publisher(v)
                         WHEN v.is_displaced THEN v.failure ->> 'message' END;
    -- A first export is on time for as long as its steps follow each other.
    v_age   interval := now() - coalesce(p.refreshed_at, greatest(p.stepped_at, p.added_at));
    v_fault text := coalesce(p.failure ->> 'message',
                             CASE WHEN v.failure ->> 'state' <> '55P03' AND v.failure -> 'waits' IS DISTINCT FROM 'true'
                                  THEN v.failure ->> 'message' END,
                             (SELECT format('the refresh of %s has failed', min(coldfront._published_name(t)))
                                FROM coldfront.publish_table AS t
                               WHERE url = p.url AND failure IS NOT NULL AND coldfront._is_awaited(t)
                              HAVING count(*) > 0));
BEGIN
    trouble := coldfront._why_withdrawn(p);
    IF v_other IS NOT NULL THEN
        SELECT 'inherited', v_other INTO state, trouble;
    ELSIF trouble IS NOT NULL THEN
        state := 'withdrawn';
    ELSIF coldfront._published_relation(p) IS NULL THEN
        SELECT 'missing', 'no table has this name' INTO state, trouble;
    ELSIF v_fault IS NOT NULL THEN
        SELECT 'failed', v_fault INTO state, trouble;
    ELSIF v_age NOT BETWEEN '-1 minute' AND 2 * p.every + interval '2 minutes' THEN
        state := 'late';
        trouble := coalesce(v.failure ->> 'message',
                            CASE WHEN v_age < '0' THEN 'the time of its last refresh is in the future'
                                 WHEN p.remaining_rows > 0 THEN 'it is being exported again'
                                 ELSE 'no refresh has been completed in time' END);
    ELSE
        state := CASE WHEN p.metadata IS NULL OR p.remaining_rows > 0 THEN 'exporting' ELSE 'ok' END;
    END IF;
END
$$;

-- Returns the row of coldfront.published_tables for a table, with only what the caller may see.
CREATE OR REPLACE FUNCTION coldfront._publication_report(t coldfront.publish_table)
    RETURNS TABLE (location text, relation text, published_location text, every interval, state text,
                   refreshed_at timestamptz, snapshot bigint, row_count bigint, bytes bigint, adjusted_rows bigint,
                   progress integer, trouble text)
    LANGUAGE sql ROWS 1 SET search_path = pg_catalog, pg_temp AS $$
    SELECT t.url, coldfront._published_name(t), coldfront._published_url(t), coldfront._location_period(l), s.state,
           t.refreshed_at, (t.metadata ->> 'current-snapshot-id')::bigint,
           (summary ->> 'total-records')::bigint - (summary ->> 'total-position-deletes')::bigint,
           (summary ->> 'total-files-size')::bigint,
           CASE WHEN coldfront._shows_values(t.schema_name, t.table_name) THEN t.adjusted_rows END,
           coldfront._export_progress(t),
           CASE WHEN s.state = 'failed' AND s.trouble IN (t.failure ->> 'message', l.failure ->> 'message')
                THEN coldfront._shown_error(t.schema_name, t.table_name, s.trouble) ELSE s.trouble END
      FROM coldfront.publish_location AS l, coldfront._publication_state(t) AS s,
           LATERAL (SELECT t.metadata -> 'snapshots' -> -1 -> 'summary') AS m (summary)
     WHERE l.url = t.url AND coldfront._is_shown(t.schema_name, t.table_name);
$$;

-- This implements an entry point; see common/owner_calls.sql. It runs as its owner to read the state.
CREATE OR REPLACE FUNCTION coldfront._do_read_published_tables()
    RETURNS TABLE (location text, relation text, published_location text, every interval, state text,
                   refreshed_at timestamptz, snapshot bigint, row_count bigint, bytes bigint, adjusted_rows bigint,
                   progress integer, trouble text)
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT r.* FROM coldfront.publish_table AS t, coldfront._publication_report(t) AS r
     ORDER BY t.url, t.schema_name, t.table_name;
$$;
CREATE OR REPLACE FUNCTION coldfront._read_published_tables()
    RETURNS TABLE (location text, relation text, published_location text, every interval, state text,
                   refreshed_at timestamptz, snapshot bigint, row_count bigint, bytes bigint, adjusted_rows bigint,
                   progress integer, trouble text)
    LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_owner_report';

CREATE OR REPLACE VIEW coldfront.published_tables AS SELECT * FROM coldfront._read_published_tables();
COMMENT ON VIEW coldfront.published_tables IS 'The tables that other engines read whole, and how current they are';
