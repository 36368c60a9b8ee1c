-- Release 0.6.0 published the cold rows of a table as a part of its offload policy. Each such table becomes a whole one
-- at the same location. Its earlier objects are no longer in any list, so expire-bucket removes them in time.
DO $$
BEGIN
    IF pg_catalog.to_regclass('coldfront.published_table') IS NULL THEN
        RETURN;
    END IF;
    -- That release did not record whether a server is a copy, and an update is often rehearsed on one. A server
    -- therefore keeps publishing in a bucket only if it has done so from the volume as it is mounted now.
    UPDATE coldfront.server_identity SET originals = predecessors
     WHERE EXISTS (SELECT FROM coldfront.offload_bucket) AND pg_catalog.current_setting('coldfront.warehouse') = '';
    UPDATE coldfront.offload_bucket SET named_on = coldfront._server_id()
     WHERE owner = coldfront._lister_id()
        OR url NOT IN (SELECT bucket FROM coldfront.offload_policy WHERE publish IS NOT NULL);
    INSERT INTO coldfront.publish_location (url, default_every, named_on, named_in, mount)
    SELECT coldfront._offload_location(b.url), pg_catalog.min(p.publish) FILTER (WHERE p.relation = 0),
           CASE WHEN b.owner = coldfront._lister_id()
                     AND EXISTS (SELECT FROM coldfront.published_table WHERE mark ->> 'server' = b.server::text)
                THEN coldfront._server_id() ELSE 'unknown' END,
           (SELECT oid FROM pg_catalog.pg_database
             WHERE datname = coalesce(coldfront._original_database(), pg_catalog.current_database())),
           coldfront._lister_id()
      FROM coldfront.offload_bucket AS b JOIN coldfront.offload_policy AS p ON p.bucket = b.url
     WHERE p.publish IS NOT NULL GROUP BY b.url;
    INSERT INTO coldfront.publish_table (url, schema_name, table_name, every, owner, ignores_policies, is_offloaded)
    SELECT DISTINCT ON (1, 2, 3) coldfront._offload_location(p.bucket), n.nspname, c.relname, p.publish,
           CASE WHEN p.relation <> 0 THEN c.relowner END, p.relation <> 0 AND coldfront._has_row_security(c.oid), true
      FROM coldfront.tiered_views AS v CROSS JOIN coldfront._entry_policy(v.iceberg_table) AS e
      JOIN coldfront.offload_policy AS p ON p.relation = e.relation
      -- The policy of a partitioned table has also applied to its future partitions.
      JOIN pg_catalog.pg_class AS c
        ON c.oid = coldfront._view_of(v) OR (c.oid = p.relation AND v.hot_table IS NULL AND c.relkind = 'p')
      JOIN pg_catalog.pg_namespace AS n ON n.oid = c.relnamespace
     WHERE p.publish IS NOT NULL;
    DROP TABLE coldfront.published_table CASCADE;
    ALTER TABLE coldfront.offload_policy DROP COLUMN publish;
    PERFORM coldfront._wake_publisher() FROM coldfront.publish_location LIMIT 1;
END
$$;
