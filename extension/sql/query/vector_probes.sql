SELECT c.nprobe
  FROM coldfront.tiered_views AS t
  JOIN coldfront.vector_config AS c
    ON c.schema_name OPERATOR(pg_catalog.=) t.schema_name AND c.table_name OPERATOR(pg_catalog.=) t.table_name
 WHERE t.foreign_table OPERATOR(pg_catalog.=) $1::pg_catalog.name
   AND c.column_name OPERATOR(pg_catalog.=) $2::pg_catalog.name AND c.generation OPERATOR(pg_catalog.>) 0
