-- A table that has been dropped since the snapshot was taken has no delta.
SELECT pg_catalog.array_remove(pg_catalog.array_agg(coldfront._delta(foreign_table)::oid), NULL)
  FROM coldfront.tiered_views
 WHERE pg_catalog.format('%I.%I', schema_name, table_name) = ANY (ARRAY(SELECT coldfront._due_drains()))
