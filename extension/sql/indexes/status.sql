-- How much of the cold rows each index covers.

-- Lists the indexes of real tables. Users know that of a cold partition by its parent, which is then indexrelid.
CREATE OR REPLACE FUNCTION coldfront._cold_indexes()
    RETURNS TABLE (schema_name name, table_name name, index_name name, indexrelid oid, leaf oid)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT v.schema_name, v.table_name, c.relname, c.oid, i.indexrelid
      FROM coldfront.tiered_views AS v
     CROSS JOIN coldfront._table(v) AS t
      JOIN pg_index AS i ON i.indrelid = t.real_table AND i.indislive
      LEFT JOIN pg_inherits AS h ON h.inhrelid = i.indexrelid AND t.kind = 'by_partitions'
      JOIN pg_class AS c ON c.oid = coalesce(h.inhparent, i.indexrelid)
     ORDER BY 1, 2, 3;
$$;

-- Returns the report of extension/src/sqlfn/indexes.rs. A failure becomes the state "unknown", and "is_late" marks
-- a timeout. The state is "not examined" if loading the index would call a user's function.
CREATE OR REPLACE FUNCTION coldfront._describe_index(p_index oid, p_wait_ms integer) RETURNS jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_describe_index_wrapper';

-- SECURITY DEFINER serves administrators, who may have no privileges on the tables.
CREATE OR REPLACE FUNCTION coldfront._do_index_reports(p_wait interval)
    RETURNS TABLE (schema_name name, table_name name, index_name name, indexrelid oid, report jsonb)
    LANGUAGE plpgsql STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '100ms' AS $$
DECLARE
    v_leaf oid;
BEGIN
    FOR schema_name, table_name, index_name, indexrelid, v_leaf IN SELECT * FROM coldfront._cold_indexes() LOOP
        CONTINUE WHEN NOT coldfront._is_shown(schema_name, table_name);
        -- After one request has timed out, the remaining indexes get the same report.
        IF (report ? 'is_late') IS NOT TRUE THEN
            BEGIN
                report := coldfront._describe_index(v_leaf, (extract(epoch FROM p_wait) * 1000)::integer);
                -- The rollback keeps the variable. It releases the locks, which would add up over all indexes.
                RAISE SQLSTATE 'CFSTA';
            EXCEPTION WHEN SQLSTATE 'CFSTA' THEN
                NULL;
            END;
            -- The other reasons are errors.
            IF NOT report @> ANY (ARRAY['{"state": "unsupported"}', '{"lacks_space": true}',
                                        '{"is_late": true}']::jsonb[]) THEN
                report := report || jsonb_build_object(
                    'reason', coldfront._shown_error(schema_name, table_name, report ->> 'reason'));
            END IF;
        END IF;
        RETURN NEXT;
    END LOOP;
END
$$;

CREATE OR REPLACE VIEW coldfront.index_status AS
    SELECT i.schema_name, i.table_name, i.index_name, r.state, r.percent_covered, r.percent_copied, r.bytes,
           pg_catalog.to_timestamp(r.last_used) AS last_used,
           CASE WHEN r.reason IS NOT NULL OR r.state IN ('ready', 'building') THEN r.reason
                WHEN r.evictions > 0 THEN 'it was evicted for lack of space'
                ELSE 'no statement has needed the missing rows yet' END AS reason,
           r.evictions, r.damaged_files, i.indexrelid
      FROM coldfront._index_reports('5 seconds') AS i,
           pg_catalog.jsonb_to_record(i.report)
           AS r (state text, percent_covered numeric(4, 1), percent_copied numeric(4, 1), bytes bigint,
                 last_used float8, reason text, evictions bigint, damaged_files bigint);
COMMENT ON VIEW coldfront.index_status IS 'How much of the cold rows each index covers on this server';
GRANT SELECT ON coldfront.index_status TO coldfront_admin, pg_monitor;

CREATE OR REPLACE FUNCTION coldfront._would_cover(p_index oid) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_would_cover_wrapper';

-- Whether an index is a BRIN index on the time column alone. The engine skips cold rows by their times without it, so
-- nothing is lost. extension/src/ddl/lake_changes/indexes.rs has the same rule for CREATE INDEX.
CREATE OR REPLACE FUNCTION coldfront._is_brin_on(p_index oid, p_time_column name) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM pg_index AS i
                     JOIN pg_class AS c ON c.oid = i.indexrelid
                     JOIN pg_am AS m ON m.oid = c.relam
                     JOIN pg_attribute AS a ON (a.attrelid, a.attnum) = (i.indrelid, i.indkey[0])
                    WHERE i.indexrelid = p_index AND m.amname = 'brin' AND i.indnatts = 1
                      AND a.attname = p_time_column);
$$;
