-- Requests that examine and change Iceberg tables. None of them needs DuckDB's Iceberg extension.

-- Takes the claim and applies an array of the actions in common/core/src/write.rs. Returns the number of deleted rows.
CREATE OR REPLACE FUNCTION coldfront._write_lake_table(p_ref text, p_actions jsonb) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_write_lake_table_wrapper';

CREATE OR REPLACE FUNCTION coldfront._drop_lake_table(p_ref text, p_purge boolean) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_drop_lake_table_wrapper';

CREATE OR REPLACE FUNCTION coldfront._create_namespace(p_namespace text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_create_namespace_wrapper';

CREATE OR REPLACE FUNCTION coldfront._lake_head(p_ref text) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_lake_head_wrapper';

CREATE OR REPLACE FUNCTION coldfront._lake_obstacle(p_ref text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_lake_obstacle_wrapper';

-- Returns CHECK conditions that enforce the lengths of the columns of type fixed.
CREATE OR REPLACE FUNCTION coldfront._lake_length_checks(p_ref text) RETURNS text[]
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_lake_length_checks_wrapper';

CREATE OR REPLACE FUNCTION coldfront._lake_has_snapshot(p_ref text, p_snapshot bigint) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_lake_has_snapshot_wrapper';

CREATE OR REPLACE FUNCTION coldfront.ensure_attached() RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'ensure_attached_wrapper';
COMMENT ON FUNCTION coldfront.ensure_attached IS
    'Checks that the catalog responds, accepts the credentials and has the warehouse. The call is optional, because '
    'statements connect on demand';

-- Returns uuid, format_version, properties and columns. A column is a field of the Iceberg schema, with the additional
-- key storage, which names its type as _iceberg_storage_type() does. The key name has its name in PostgreSQL, and
-- the key field has its name in the lake.
CREATE OR REPLACE FUNCTION coldfront._describe_lake_table(p_ref text) RETURNS jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_describe_lake_table_wrapper';

CREATE OR REPLACE FUNCTION coldfront._lake_property(p_ref text, p_key text) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._describe_lake_table(p_ref) -> 'properties' ->> p_key;
$$;

CREATE OR REPLACE FUNCTION coldfront._lake_action(p_ref text, p_action text, p_argument jsonb) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._write_lake_table(p_ref, jsonb_build_array(jsonb_build_object(p_action, p_argument)));
$$;

CREATE OR REPLACE FUNCTION coldfront._set_lake_property(p_ref text, p_key text, p_value text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._lake_action(p_ref, 'set_properties', jsonb_build_object(p_key, p_value));
$$;

-- Returns the column for a key in a result of _scan_lake(), which can be an alias. See common/core/src/column_names.rs.
CREATE OR REPLACE FUNCTION coldfront._column_of_alias(p_name text) RETURNS text
    LANGUAGE c IMMUTABLE STRICT AS 'MODULE_PATHNAME', '_column_of_alias_wrapper';

-- Runs a query on the engine's own scans, as a pushed-down query does, but without the undrained changes.
CREATE OR REPLACE FUNCTION coldfront._scan_lake(p_sql text) RETURNS SETOF jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_scan_lake_wrapper';

-- Returns the number of a table's data files, their size in bytes, and its sequence number.
CREATE OR REPLACE FUNCTION coldfront._lake_growth(p_ref text) RETURNS bigint[]
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_lake_growth_wrapper';

-- Returns for each table a value that changes whenever this database commits to it.
CREATE OR REPLACE FUNCTION coldfront._table_versions() RETURNS TABLE (iceberg_table text, version text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT v.iceberg_table, t.metadata_location
      FROM coldfront.tiered_views AS v
      JOIN coldfront_catalog.iceberg_tables AS t
        ON ARRAY[t.catalog_name, t.table_namespace, t.table_name]::text[] = parse_ident(v.iceberg_table)
     WHERE (SELECT coldfront._lake_is_embedded())
    UNION ALL
    SELECT iceberg_table, extract(epoch FROM committed_at)::text FROM coldfront.lake_state
     WHERE NOT (SELECT coldfront._lake_is_embedded());
$$;

CREATE OR REPLACE FUNCTION coldfront._table_version(p_ref text) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT version FROM coldfront._table_versions() WHERE iceberg_table = p_ref;
$$;
