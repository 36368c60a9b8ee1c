SELECT pg_catalog.array_agg(coldfront._delta(foreign_table)::oid)
  FROM coldfront.tiered_views JOIN coldfront.lake_summary USING (iceberg_table)
 WHERE coldfront._delta(foreign_table) IS NOT NULL
