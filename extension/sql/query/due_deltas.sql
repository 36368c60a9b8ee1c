SELECT pg_catalog.array_agg(coldfront._delta(foreign_table)::oid) FROM coldfront.tiered_views
 WHERE pg_catalog.format('%I.%I', schema_name, table_name) = ANY (ARRAY(SELECT coldfront._due_drains()))
