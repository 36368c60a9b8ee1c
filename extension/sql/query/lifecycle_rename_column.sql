UPDATE coldfront.partition_config SET time_column = $4::pg_catalog.name
 WHERE (schema_name, table_name, time_column)
       OPERATOR(pg_catalog.=) ($1::pg_catalog.name, $2::pg_catalog.name, $3::pg_catalog.name)
