-- The Iceberg tables that this database knows, and whether they still exist. A peer's table may not be registered yet.
SELECT iceberg_table COLLATE "C", true FROM coldfront.tiered_views
UNION ALL
SELECT iceberg_table, description IS NOT NULL FROM coldfront.mesh_relations
