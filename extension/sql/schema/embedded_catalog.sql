-- The catalog of the embedded lake. It records each table's current metadata file, using the schema of Iceberg's JDBC
-- catalog, and commits atomically with the rest of the database. Other programs can use it as a JDBC or SQL catalog.

CREATE SCHEMA IF NOT EXISTS coldfront_catalog;
COMMENT ON SCHEMA coldfront_catalog IS 'ColdFront: Iceberg catalog of the embedded lake';

CREATE TABLE IF NOT EXISTS coldfront_catalog.iceberg_tables (
    catalog_name               varchar(255) COLLATE "C" NOT NULL,
    table_namespace            varchar(255) COLLATE "C" NOT NULL,
    table_name                 varchar(255) COLLATE "C" NOT NULL,
    metadata_location          varchar(1000),
    previous_metadata_location varchar(1000),
    iceberg_type               varchar(5),
    PRIMARY KEY (catalog_name, table_namespace, table_name)
);
COMMENT ON TABLE coldfront_catalog.iceberg_tables IS 'Iceberg tables and their metadata files';
SELECT pg_catalog.pg_extension_config_dump('coldfront_catalog.iceberg_tables', '');

CREATE TABLE IF NOT EXISTS coldfront_catalog.iceberg_namespace_properties (
    catalog_name   varchar(255) COLLATE "C" NOT NULL,
    namespace      varchar(255) COLLATE "C" NOT NULL,
    property_key   varchar(255) COLLATE "C" NOT NULL,
    property_value varchar(1000),
    PRIMARY KEY (catalog_name, namespace, property_key)
);
COMMENT ON TABLE coldfront_catalog.iceberg_namespace_properties IS 'Iceberg namespaces';
SELECT pg_catalog.pg_extension_config_dump('coldfront_catalog.iceberg_namespace_properties', '');

-- The compactor commits to these tables directly.
GRANT USAGE ON SCHEMA coldfront_catalog TO coldfront_admin;
GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA coldfront_catalog TO coldfront_admin;
