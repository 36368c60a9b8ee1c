INSERT INTO coldfront_catalog.iceberg_tables (catalog_name, table_namespace, table_name, metadata_location,
                                              iceberg_type)
VALUES ($1, $2, $3, $4, 'TABLE')
    ON CONFLICT DO NOTHING
