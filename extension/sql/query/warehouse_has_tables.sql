-- Has a row if a table of this database is in the directory $1.
SELECT FROM coldfront_catalog.iceberg_tables
 WHERE pg_catalog.starts_with(pg_catalog.regexp_replace(metadata_location::pg_catalog.text, '^file:/+', '/'),
                              $1 OPERATOR(pg_catalog.||) '/')
