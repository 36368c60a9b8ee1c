-- The view that shows, for each offloaded table, both its policy and its publication.

-- This implements an entry point; see common/owner_calls.sql. It runs as its owner to read the policies and the state.
CREATE OR REPLACE FUNCTION coldfront._do_read_offload_status()
    RETURNS TABLE (relation regclass, bucket text, older_than interval, publish interval, local_bytes bigint,
                   bucket_bytes bigint, published_location text, published_at timestamptz, trouble text)
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._view_of(v), p.bucket, p.older_than, t.every, s.local, s.offloaded,
           CASE WHEN t.refreshed_at IS NOT NULL THEN t.published_location END, t.refreshed_at,
           coalesce(coldfront._shown_error(v.schema_name, v.table_name, r.outcome), t.trouble,
                    coldfront._offload_obstacle(v),
                    (SELECT 'this database is a template copy, so its files stay on the disk until you call offload()'
                       FROM coldfront.offload_bucket AS b
                      WHERE url = p.bucket AND coldfront._listing_neighbor(b) IS NOT NULL),
                    CASE WHEN p.relation IS NULL THEN 'it has no policy, so call offload() again' END)
      FROM coldfront.tiered_views AS v
      LEFT JOIN coldfront._offload_policy(coldfront._view_of(v)) AS p ON true
     CROSS JOIN coldfront._total_placement(coldfront._view_of(v)) AS s
      LEFT JOIN LATERAL (SELECT r.* FROM coldfront._published_copies_of(coldfront._view_of(v)) AS o,
                                         coldfront._publication_report(o) AS r LIMIT 1) AS t ON true
      LEFT JOIN coldfront.maintenance_run AS r
        ON (r.schema_name, r.table_name, r.task, r.failed) = (v.schema_name, v.table_name, 'offload', true)
     WHERE EXISTS (SELECT FROM coldfront.offload_bucket UNION ALL SELECT FROM coldfront.offload_policy)
       AND coldfront._is_shown(v.schema_name, v.table_name) AND (p.relation IS NOT NULL OR s.offloaded > 0)
     ORDER BY v.schema_name, v.table_name;
$$;
CREATE OR REPLACE FUNCTION coldfront._read_offload_status()
    RETURNS TABLE (relation regclass, bucket text, older_than interval, publish interval, local_bytes bigint,
                   bucket_bytes bigint, published_location text, published_at timestamptz, trouble text)
    LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_owner_report';

CREATE OR REPLACE VIEW coldfront.offload_status AS SELECT * FROM coldfront._read_offload_status();
COMMENT ON VIEW coldfront.offload_status IS 'The offload policy of each table, and where its data files are';
