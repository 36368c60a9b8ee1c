-- Schemas and roles.

DO $$
DECLARE
    v_role text;
BEGIN
    FOREACH v_role IN ARRAY ARRAY['coldfront_admin', 'coldfront_read_files', 'coldfront_write_files'] LOOP
        BEGIN
            IF NOT EXISTS (SELECT FROM pg_catalog.pg_roles WHERE rolname = v_role) THEN
                EXECUTE pg_catalog.format('CREATE ROLE %I NOLOGIN', v_role);
            END IF;
        EXCEPTION WHEN duplicate_object OR unique_violation THEN
            NULL;
        END;
    END LOOP;
END
$$;

CREATE SCHEMA IF NOT EXISTS coldfront;
COMMENT ON SCHEMA coldfront IS 'ColdFront: functions and registry';
CREATE SCHEMA IF NOT EXISTS coldfront_cold;
COMMENT ON SCHEMA coldfront_cold IS 'ColdFront: foreign tables behind cold relations';
CREATE SCHEMA IF NOT EXISTS coldfront_base;
COMMENT ON SCHEMA coldfront_base IS 'ColdFront: real tables behind views';
DO $$
BEGIN
    -- If pg_duckdb is installed, it owns this schema.
    IF pg_catalog.to_regnamespace('duckdb') IS NULL THEN
        CREATE SCHEMA duckdb;
        COMMENT ON SCHEMA duckdb IS 'ColdFront: engine SQL for administrators';
    END IF;
END
$$;

-- It must not fire while an update replaces the functions that it calls.
DROP EVENT TRIGGER IF EXISTS coldfront_relations;
-- The registry, which has one row for each relation that stores rows in Iceberg.

CREATE TABLE IF NOT EXISTS coldfront.tiered_views (
    schema_name     name NOT NULL,
    table_name      name NOT NULL,
    -- The qualified name of the Iceberg table, with every part quoted: "ice"."lake"."orders".
    iceberg_table   text NOT NULL UNIQUE,
    -- Foreign table in schema coldfront_cold.
    foreign_table   name NOT NULL UNIQUE,
    -- The partitioned table that holds the hot rows, in the same schema; NULL for a decoupled table.
    hot_table       name CHECK ((hot_table IS NULL) = is_iceberg_only),
    is_iceberg_only boolean NOT NULL,
    is_writable     boolean NOT NULL DEFAULT true,
    created_at      timestamptz NOT NULL DEFAULT pg_catalog.now(),
    -- The UUID of the Iceberg table, which is the same in every catalog; NULL until the first write records it.
    table_uuid      text,
    PRIMARY KEY (schema_name, table_name)
);
-- The vector columns that have a cluster column in the Iceberg table.
ALTER TABLE coldfront.tiered_views ADD COLUMN IF NOT EXISTS vec_columns text[] NOT NULL DEFAULT '{}';
COMMENT ON TABLE coldfront.tiered_views IS 'Relations that store some or all of their rows in Iceberg';
SELECT pg_catalog.pg_extension_config_dump('coldfront.tiered_views', '');
GRANT SELECT ON coldfront.tiered_views TO PUBLIC;

-- Raises an error for system schemas and ColdFront's own schemas, which cannot contain cold tables.
CREATE OR REPLACE FUNCTION coldfront._refuse_place(p_schema text) RETURNS void
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF p_schema LIKE 'pg\_%' OR p_schema IN ('information_schema', 'coldfront', 'coldfront_base', 'coldfront_cold', 'coldfront_archive', 'duckdb') THEN
        RAISE EXCEPTION 'coldfront: cannot store tables of reserved schema % in the lake', quote_ident(p_schema)
            USING ERRCODE = '42939', HINT = CASE WHEN p_schema = session_user
                THEN format('By default, a role creates tables in the schema that has its name. Run ALTER ROLE %I SET search_path = public, and reconnect.', p_schema)
                ELSE 'Use a different schema.' END;
    END IF;
END
$$;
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

-- The archiver and the compactor commit to these tables directly.
GRANT USAGE ON SCHEMA coldfront_catalog TO coldfront_admin;
GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA coldfront_catalog TO coldfront_admin;

-- Returns the warehouse location of the embedded lake, or NULL if a REST catalog is configured.
CREATE OR REPLACE FUNCTION coldfront._embedded_warehouse() RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_embedded_warehouse_wrapper';

CREATE OR REPLACE FUNCTION coldfront._lake_is_embedded() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS 'SELECT coldfront._embedded_warehouse() IS NOT NULL';
-- Credentials for the object store and the catalog. They are stored as options of a user mapping: only superusers can
-- read them and, unlike rows of a table, they appear in no dump or publication. The engine keeps them in memory only.

CREATE OR REPLACE VIEW coldfront.storage_secret AS
    -- 'storage', 'catalog' or 'properties'
    SELECT o.option_name AS purpose, o.option_value::pg_catalog.jsonb AS payload
      FROM pg_catalog.pg_foreign_server AS s JOIN pg_catalog.pg_user_mapping AS m ON m.umserver = s.oid AND m.umuser = 0
     CROSS JOIN LATERAL pg_catalog.pg_options_to_table(m.umoptions) AS o
     WHERE s.srvname = 'coldfront';
COMMENT ON VIEW coldfront.storage_secret IS 'Object store and catalog credentials; readable by superusers only';
REVOKE ALL ON coldfront.storage_secret FROM PUBLIC;

CREATE OR REPLACE FUNCTION coldfront._announce_secret_change() RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_announce_secret_change_wrapper';

CREATE OR REPLACE FUNCTION coldfront._exclude_secrets_from_statistics() RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_exclude_secrets_from_statistics_wrapper';
SELECT coldfront._exclude_secrets_from_statistics();

-- Rejects a URL that is malformed or contains a password, because URLs appear in messages.
CREATE OR REPLACE FUNCTION coldfront._check_url(what text, url text, may_be_host boolean, hint text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_check_url_wrapper';

-- Stores one credential, or removes it if the payload is NULL. This updates the system catalog directly, because ALTER
-- USER MAPPING would expose the credential in the statement text.
CREATE OR REPLACE FUNCTION coldfront._keep_secret(p_purpose text, p_payload jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF p_purpose NOT IN ('storage', 'catalog', 'properties') THEN
        RAISE EXCEPTION 'coldfront: credential purpose must be "storage", "catalog" or "properties", not %', quote_literal(p_purpose) USING ERRCODE = '23514';
    END IF;
    UPDATE pg_user_mapping
       SET umoptions = nullif(ARRAY(SELECT o FROM unnest(umoptions) AS o WHERE NOT starts_with(o, p_purpose || '=')
                                    UNION ALL SELECT p_purpose || '=' || p_payload WHERE p_payload IS NOT NULL), '{}')
     WHERE umuser = 0 AND umserver = (SELECT oid FROM pg_foreign_server WHERE srvname = 'coldfront');
    PERFORM coldfront._announce_secret_change();
END
$$;

-- Stores a credential and sends it to the other servers of the mesh. It is SECURITY DEFINER so that coldfront_admin can
-- set credentials without being able to read them.
CREATE OR REPLACE FUNCTION coldfront._store_secret(p_purpose text, p_payload jsonb) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- The identity belongs to the server's machine and usually grants more than access to the lake.
    IF p_payload ? 'Identity' AND current_setting('is_superuser') <> 'on' THEN
        RAISE EXCEPTION 'coldfront: permission denied to use the machine identity' USING ERRCODE = '42501',
            DETAIL = 'Only superusers may configure it.';
    END IF;
    PERFORM coldfront._keep_secret(p_purpose, p_payload);
    IF p_payload IS NOT NULL THEN
        PERFORM coldfront._share_secret(p_purpose, p_payload);
    END IF;
END
$$;

-- Makes the view updatable.
CREATE OR REPLACE FUNCTION coldfront._on_secret_change() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF TG_OP <> 'DELETE' AND EXISTS (SELECT FROM coldfront.storage_secret WHERE purpose = NEW.purpose)
       AND (TG_OP = 'INSERT' OR NEW.purpose <> OLD.purpose) THEN
        RAISE EXCEPTION 'coldfront: a % credential already exists', NEW.purpose USING ERRCODE = '23505';
    END IF;
    IF TG_OP <> 'INSERT' THEN
        PERFORM coldfront._store_secret(OLD.purpose, NULL);
    END IF;
    IF TG_OP = 'DELETE' THEN
        RETURN OLD;
    END IF;
    PERFORM coldfront._store_secret(NEW.purpose, NEW.payload);
    RETURN NEW;
END
$$;
CREATE OR REPLACE TRIGGER announce INSTEAD OF INSERT OR UPDATE OR DELETE ON coldfront.storage_secret
    FOR EACH ROW EXECUTE FUNCTION coldfront._on_secret_change();

-- Overloads that differ only in their argument names, or in optional arguments, would be ambiguous. One of them therefore
-- declares an argument of this type: PostgreSQL prefers text, and chooses it only if the other does not fit the call.
DO $$
BEGIN
    IF pg_catalog.to_regtype('coldfront.overload_text') IS NULL THEN
        CREATE DOMAIN coldfront.overload_text AS pg_catalog.text;
    END IF;
END
$$;

-- Validates the arguments of an S3 credential and returns its payload.
CREATE OR REPLACE FUNCTION coldfront._s3_secret(key text, secret text, endpoint text, region text, url_style text, use_ssl boolean) RETURNS jsonb
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF key IS NULL OR secret IS NULL THEN
        RAISE EXCEPTION 'coldfront: key and secret must not be NULL' USING ERRCODE = '22004';
    END IF;
    IF url_style NOT IN ('path', 'vhost') THEN
        RAISE EXCEPTION 'coldfront: url_style must be "path" or "vhost"' USING ERRCODE = '22023';
    END IF;
    PERFORM coldfront._check_url('endpoint', endpoint, true, 'Pass the credentials in the arguments "key" and "secret".');
    RETURN jsonb_build_object('S3', jsonb_build_object(
        'key', key, 'secret', secret, 'endpoint', endpoint, 'region', region, 'url_style', url_style,
        'use_ssl', coalesce(use_ssl, endpoint IS NULL OR endpoint NOT LIKE 'http://%')));
END
$$;

CREATE OR REPLACE FUNCTION coldfront.set_storage_secret(
    key text, secret text, endpoint text DEFAULT NULL, region text DEFAULT 'us-east-1',
    url_style text DEFAULT 'path', use_ssl boolean DEFAULT NULL) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._store_secret('storage', coldfront._s3_secret(key, secret, endpoint, region, url_style, use_ssl));
$$;
COMMENT ON FUNCTION coldfront.set_storage_secret(text, text, text, text, text, boolean) IS 'Sets the S3 credentials of the lake''s object store';

CREATE OR REPLACE FUNCTION coldfront.set_storage_secret(
    p_key_id coldfront.overload_text, p_secret text, p_endpoint text DEFAULT NULL, p_region text DEFAULT 'us-east-1',
    p_url_style text DEFAULT 'path', p_use_ssl boolean DEFAULT NULL) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront.set_storage_secret(p_key_id::text, p_secret, p_endpoint, p_region, p_url_style, p_use_ssl);
$$;
COMMENT ON FUNCTION coldfront.set_storage_secret(coldfront.overload_text, text, text, text, text, boolean) IS
    'Sets the S3 credentials of the lake''s object store, with the argument names of ColdFront on pg_duckdb';

CREATE OR REPLACE FUNCTION coldfront.set_storage_secret_azure(connection_string text) RETURNS void
    LANGUAGE sql STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._store_secret('storage',
        jsonb_build_object('Azure', jsonb_build_object('connection_string', connection_string)));
$$;
COMMENT ON FUNCTION coldfront.set_storage_secret_azure IS 'Sets the Azure credentials of the lake''s object store';

CREATE OR REPLACE FUNCTION coldfront.set_storage_secret_vended(kind text DEFAULT 's3') RETURNS void
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF kind NOT IN ('s3', 'azure', 'gcs') THEN
        RAISE EXCEPTION 'coldfront: kind must be "s3", "azure" or "gcs"' USING ERRCODE = '22023';
    END IF;
    PERFORM coldfront._store_secret('storage', jsonb_build_object('Vended', jsonb_build_object('kind', kind)));
END
$$;
COMMENT ON FUNCTION coldfront.set_storage_secret_vended IS 'Uses the storage credentials that the catalog vends for each table';

CREATE OR REPLACE FUNCTION coldfront.set_catalog_secret(
    client_id text, client_secret text, token_url text DEFAULT NULL, scope text DEFAULT NULL) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF client_id IS NULL OR client_secret IS NULL THEN
        RAISE EXCEPTION 'coldfront: client_id and client_secret must not be NULL' USING ERRCODE = '22004';
    END IF;
    PERFORM coldfront._check_url('token_url', token_url, false, 'Pass the credentials in the arguments "client_id" and "client_secret".');
    PERFORM coldfront._store_secret('catalog', jsonb_build_object('OAuth2', jsonb_build_object(
        'client_id', client_id, 'client_secret', client_secret, 'token_url', token_url, 'scope', scope)));
END
$$;
COMMENT ON FUNCTION coldfront.set_catalog_secret IS 'Sets the OAuth2 client credentials for the Iceberg catalog';

CREATE OR REPLACE FUNCTION coldfront.set_catalog_token(bearer text) RETURNS void
    LANGUAGE sql STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._store_secret('catalog', jsonb_build_object('Bearer', jsonb_build_object('token', bearer)));
$$;
COMMENT ON FUNCTION coldfront.set_catalog_token IS 'Sets a bearer token for the Iceberg catalog';
-- Temporary keys, machine identities and catalog properties. They are stored like the credentials in 20_secrets.sql.
-- The names of these functions match the patterns that keep statements with credentials out of the log.

CREATE OR REPLACE FUNCTION coldfront.set_storage_secret_session(
    key text, secret text, session_token text, endpoint text DEFAULT NULL, region text DEFAULT 'us-east-1',
    url_style text DEFAULT 'path', use_ssl boolean DEFAULT NULL) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF session_token IS NULL THEN
        RAISE EXCEPTION 'coldfront: session_token must not be NULL' USING ERRCODE = '22004',
            HINT = 'Use coldfront.set_storage_secret for a permanent key.';
    END IF;
    PERFORM coldfront._store_secret('storage', jsonb_set(
        coldfront._s3_secret(key, secret, endpoint, region, url_style, use_ssl), '{S3,session_token}', to_jsonb(session_token)));
END
$$;
COMMENT ON FUNCTION coldfront.set_storage_secret_session IS 'Sets temporary S3 credentials for the lake''s object store';

CREATE OR REPLACE FUNCTION coldfront.set_storage_secret_identity(
    cloud text, region text DEFAULT 'us-east-1', account text DEFAULT NULL, endpoint text DEFAULT NULL) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF (cloud IN ('aws', 'gcp', 'azure')) IS NOT TRUE THEN
        RAISE EXCEPTION 'coldfront: cloud must be aws, gcp or azure' USING ERRCODE = '22023';
    ELSIF (region ~ '^[A-Za-z0-9_-]+$') IS NOT TRUE THEN
        RAISE EXCEPTION 'coldfront: region must be a name such as eu-west-1' USING ERRCODE = '22023';
    ELSIF cloud = 'azure' AND (account ~ '^[a-z0-9]+$') IS NOT TRUE THEN
        RAISE EXCEPTION 'coldfront: account must be the name of an Azure storage account' USING ERRCODE = '22023';
    ELSIF cloud <> 'azure' AND account IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: account applies only to azure' USING ERRCODE = '22023';
    END IF;
    PERFORM coldfront._check_url('endpoint', endpoint, true, 'A machine identity needs no other credentials.');
    PERFORM coldfront._store_secret('storage', jsonb_build_object('Identity', jsonb_build_object(
        'cloud', cloud, 'region', region, 'account', account, 'endpoint', endpoint)));
END
$$;
COMMENT ON FUNCTION coldfront.set_storage_secret_identity IS 'Uses the cloud identity of the machine for the lake''s object store';

CREATE OR REPLACE FUNCTION coldfront.set_catalog_secret_aws(key text, secret text, session_token text DEFAULT NULL) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF key IS NULL OR secret IS NULL THEN
        RAISE EXCEPTION 'coldfront: key and secret must not be NULL' USING ERRCODE = '22004';
    END IF;
    PERFORM coldfront._store_secret('catalog', jsonb_build_object('Aws', jsonb_build_object(
        'key', key, 'secret', secret, 'session_token', session_token)));
END
$$;
COMMENT ON FUNCTION coldfront.set_catalog_secret_aws IS 'Sets the AWS key that signs requests to the Iceberg catalog';

CREATE OR REPLACE FUNCTION coldfront.set_catalog_secret_identity(cloud text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF (cloud IN ('aws', 'gcp')) IS NOT TRUE THEN
        RAISE EXCEPTION 'coldfront: cloud must be aws or gcp' USING ERRCODE = '22023';
    END IF;
    PERFORM coldfront._store_secret('catalog', jsonb_build_object('Identity', jsonb_build_object('cloud', cloud)));
END
$$;
COMMENT ON FUNCTION coldfront.set_catalog_secret_identity IS 'Uses the cloud identity of the machine for the Iceberg catalog';

-- Errors name the property but never its value, which may be a credential.
CREATE OR REPLACE FUNCTION coldfront.set_catalog_properties(properties jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_property record;
BEGIN
    IF jsonb_typeof(properties) IS DISTINCT FROM 'object' THEN
        RAISE EXCEPTION 'coldfront: properties must be a JSON object' USING ERRCODE = '22023';
    END IF;
    FOR v_property IN
        SELECT p.key, rule.expected, jsonb_typeof(properties -> p.key) NOT IN ('object', 'array', 'null') AND p.value ~ rule.pattern AS is_valid
          FROM jsonb_each_text(properties) AS p LEFT JOIN (VALUES
                ('^header\.[A-Za-z0-9_.-]+$|^s3\.sse\.key$', '^[ -~]+$', 'printable ASCII text'),
                ('^rest\.(sigv4|stage-create|transactions)-enabled$', '^(true|false)$', 'true or false'),
                ('^rest\.signing-(name|region)$', '^[a-z0-9-]+$', 'a name made of lower-case letters, digits and hyphens'),
                ('^default-base-location$', '^[a-z0-9]+://[^[:cntrl:]]+$', 'a location such as s3://bucket/path'),
                ('^s3\.sse\.type$', '^(none|s3|kms|dsse-kms|custom)$', 'none, s3, kms, dsse-kms or custom')
               ) AS rule (name, pattern, expected) ON p.key ~ rule.name
    LOOP
        IF v_property.expected IS NULL THEN
            RAISE EXCEPTION 'coldfront: unrecognized catalog property "%"', v_property.key USING ERRCODE = '22023',
                HINT = 'Valid properties are header.<name>, rest.sigv4-enabled, rest.signing-name, rest.signing-region, '
                       'rest.stage-create-enabled, rest.transactions-enabled, default-base-location, s3.sse.type and s3.sse.key.';
        ELSIF v_property.key ~* '^header\.(host|connection|content-length|transfer-encoding|accept-encoding)$' THEN
            RAISE EXCEPTION 'coldfront: catalog property "%" cannot be set', v_property.key USING ERRCODE = '22023';
        ELSIF NOT v_property.is_valid THEN
            RAISE EXCEPTION 'coldfront: catalog property "%" must be %', v_property.key, v_property.expected USING ERRCODE = '22023';
        END IF;
    END LOOP;
    IF properties ? 's3.sse.key' AND (properties ->> 's3.sse.type' IN ('kms', 'dsse-kms', 'custom')) IS NOT TRUE THEN
        RAISE EXCEPTION 'coldfront: s3.sse.key requires s3.sse.type kms, dsse-kms or custom' USING ERRCODE = '22023';
    ELSIF properties ->> 's3.sse.type' = 'custom' AND (properties ->> 's3.sse.key' ~ '^[A-Za-z0-9+/]{43}=$') IS NOT TRUE THEN
        RAISE EXCEPTION 'coldfront: s3.sse.type custom requires a 256-bit s3.sse.key in base64' USING ERRCODE = '22023';
    END IF;
    PERFORM coldfront._store_secret('properties', coalesce(jsonb_object_agg(key, value), '{}')) FROM jsonb_each_text(properties);
END
$$;
COMMENT ON FUNCTION coldfront.set_catalog_properties IS 'Replaces the properties for the Iceberg catalog and its object store';
-- The foreign data wrapper through which cold rows are accessed, and its only server.

CREATE OR REPLACE FUNCTION coldfront._fdw_handler() RETURNS fdw_handler
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'coldfront_fdw_handler';
CREATE OR REPLACE FUNCTION coldfront._fdw_validator(text[], oid) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'coldfront_fdw_validator_wrapper';

DO $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_foreign_data_wrapper WHERE fdwname = 'coldfront') THEN
        CREATE FOREIGN DATA WRAPPER coldfront HANDLER coldfront._fdw_handler VALIDATOR coldfront._fdw_validator;
    END IF;
END
$$;
CREATE SERVER IF NOT EXISTS coldfront FOREIGN DATA WRAPPER coldfront;
COMMENT ON SERVER coldfront IS 'The ColdFront engine';

-- This mapping stores the credentials (see coldfront.storage_secret). It is dropped automatically with the server.
CREATE USER MAPPING IF NOT EXISTS FOR PUBLIC SERVER coldfront;
UPDATE pg_catalog.pg_depend SET deptype = 'a'
 WHERE classid = 'pg_catalog.pg_user_mapping'::pg_catalog.regclass AND refclassid = 'pg_catalog.pg_foreign_server'::pg_catalog.regclass
   AND refobjid = (SELECT oid FROM pg_catalog.pg_foreign_server WHERE srvname = 'coldfront') AND deptype = 'n'
   AND objid IN (SELECT oid FROM pg_catalog.pg_user_mapping WHERE umuser = 0);
-- The planner uses these to merge the partial results of statistical aggregates.

CREATE OR REPLACE AGGREGATE coldfront._merge_moments(float8[])
    (SFUNC = pg_catalog.float8_combine, STYPE = float8[], INITCOND = '{0,0,0}', PARALLEL = SAFE);

CREATE OR REPLACE AGGREGATE coldfront._merge_comoments(float8[])
    (SFUNC = pg_catalog.float8_regr_combine, STYPE = float8[], INITCOND = '{0,0,0,0,0,0}', PARALLEL = SAFE);
-- Write serialization. On a single server, the writers of a table queue on a cluster-wide, transaction-level advisory
-- lock whose key is hashtextextended('coldfront_iceberg:' || reference, 0).

CREATE OR REPLACE FUNCTION coldfront._reject_on_standby() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF pg_is_in_recovery() THEN
        RAISE EXCEPTION 'coldfront: cannot modify cold tables on a standby'
            USING ERRCODE = '25006', HINT = 'Run the statement on the primary.';
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._claim_iceberg_lock(p_ref text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_claim_iceberg_lock_wrapper';

-- Locks for the archiver and the compactor. Like write locks they are cluster-wide, because several databases may share
-- a lake. They are released at the end of the session or the transaction.
CREATE OR REPLACE FUNCTION coldfront._try_session_lock(p_key bigint) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_try_session_lock_wrapper';
CREATE OR REPLACE FUNCTION coldfront._session_lock(p_key bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_session_lock_wrapper';
CREATE OR REPLACE FUNCTION coldfront._session_unlock(p_key bigint) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_session_unlock_wrapper';
CREATE OR REPLACE FUNCTION coldfront._share_lock(p_key bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_share_lock_wrapper';

-- Returns the oldest transaction that holds a lock on any of these relations, and its age in seconds. Readers count
-- only if p_by_readers is set. Autovacuum is ignored, because it yields to a waiter after a second. A prepared
-- transaction may never end, so its age is infinite. The function is SECURITY DEFINER because the archiver's role may
-- not be allowed to see other sessions.
CREATE OR REPLACE FUNCTION coldfront._longest_holder(p_relations oid[], p_by_readers boolean, OUT pid integer, OUT seconds double precision)
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT l.pid, CASE WHEN l.pid IS NULL THEN 'infinity' ELSE extract(epoch FROM clock_timestamp() - a.xact_start) END
      FROM pg_locks AS l LEFT JOIN pg_stat_activity AS a ON a.pid = l.pid
     WHERE l.locktype = 'relation' AND l.granted AND l.relation = ANY (p_relations)
       AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())
       -- The predicate locks of SERIALIZABLE block nothing.
       AND l.mode <> 'SIReadLock' AND (p_by_readers OR l.mode NOT IN ('AccessShareLock', 'RowShareLock'))
       AND l.pid IS DISTINCT FROM pg_backend_pid() AND a.backend_type IS DISTINCT FROM 'autovacuum worker'
     ORDER BY 2 DESC NULLS LAST LIMIT 1;
$$;

-- Reports whether other transactions that have read a relation might still write to it. Returns 'waiting' if one is
-- blocked by this session, 'open' if one is in a multi-statement transaction, and NULL otherwise. The function is
-- SECURITY DEFINER so that it can see other sessions.
CREATE OR REPLACE FUNCTION coldfront._readers_that_may_write(p_relation regclass) RETURNS text
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT max(CASE WHEN pg_backend_pid() = ANY (pg_blocking_pids(l.pid)) THEN 'waiting'
                    WHEN a.state <> 'active' OR a.query_start - a.xact_start > interval '10 ms' THEN 'open' END)
      FROM pg_locks AS l JOIN pg_stat_activity AS a ON a.pid = l.pid
     WHERE l.relation = p_relation AND l.granted AND l.mode <> 'SIReadLock' AND l.pid <> pg_backend_pid()
       AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database());
$$;

-- Locks one relation exclusively, without recursing to its partitions or underlying tables.
CREATE OR REPLACE FUNCTION coldfront._lock_relation(p_relation regclass) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_lock_relation_wrapper';

-- Like _lock_relation, in ACCESS SHARE mode.
CREATE OR REPLACE FUNCTION coldfront._share_relation(p_relation regclass) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_share_relation_wrapper';

-- Locks a relation exclusively, including its partitions and underlying tables. The wait for p_first is limited by the
-- caller's lock_timeout. The remaining waits are short, because a holder of those locks may be waiting for p_first and
-- would get a deadlock error after deadlock_timeout.
CREATE OR REPLACE FUNCTION coldfront._lock_out(p_relation regclass, p_first regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._lock_relation(p_first);
    IF current_setting('lock_timeout')::interval > interval '400 ms' THEN
        PERFORM set_config('lock_timeout', '400ms', true);
    END IF;
    EXECUTE format('LOCK TABLE %s IN ACCESS EXCLUSIVE MODE', p_relation);
END
$$;

-- Makes autovacuum leave the partitions of a table. It yields only to a session that has waited for deadlock_timeout,
-- which _lock_out never does. This wait blocks neither readers nor writers.
CREATE OR REPLACE FUNCTION coldfront._interrupt_autovacuum(p_root regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_lock_timeout text := current_setting('lock_timeout');
BEGIN
    IF EXISTS (SELECT FROM pg_locks WHERE mode = 'ShareUpdateExclusiveLock' AND granted AND pid <> pg_backend_pid()
                  AND database = (SELECT oid FROM pg_database WHERE datname = current_database())
                  AND (relation = p_root OR relation IN (SELECT relid FROM pg_partition_tree(p_root)))) THEN
        PERFORM set_config('lock_timeout', (setting::integer + 2000)::text, true) FROM pg_settings WHERE name = 'deadlock_timeout';
        EXECUTE format('LOCK TABLE %s IN SHARE UPDATE EXCLUSIVE MODE', p_root);
        PERFORM set_config('lock_timeout', v_lock_timeout, true);
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._claim_iceberg_external(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._reject_on_standby();
    PERFORM coldfront._keep_places(p_ref);
    PERFORM coldfront._claim_iceberg_lock(p_ref);
    PERFORM coldfront._require_published(p_ref) FROM coldfront.lake_state WHERE iceberg_table = p_ref;
END
$$;
COMMENT ON FUNCTION coldfront._claim_iceberg_external IS
    'Holds a table''s write lock until the end of the transaction, for a program that commits directly to the catalog';

CREATE OR REPLACE FUNCTION coldfront._exec_iceberg_with_claim(p_ref text, p_sql text) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_exec_iceberg_with_claim_wrapper';
COMMENT ON FUNCTION coldfront._exec_iceberg_with_claim IS
    'Runs an engine statement under a table''s write lock and returns the number of rows changed';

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
COMMENT ON FUNCTION coldfront.ensure_attached IS 'Attaches the Iceberg catalog to the engine as "ice" if necessary, and checks that the catalog responds';

-- Returns the view of a registered relation. Unlike to_regclass(), this needs no privilege on its schema.
CREATE OR REPLACE FUNCTION coldfront._view_of(p_entry coldfront.tiered_views) RETURNS regclass
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT c.oid FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace WHERE n.nspname = p_entry.schema_name AND c.relname = p_entry.table_name;
$$;

-- Locks the view of a decoupled table against DROP and ALTER TABLE. Everything that uses such a table locks the view before
-- its other locks, so that those statements wait for it instead of deadlocking.
CREATE OR REPLACE FUNCTION coldfront._use_view(p_entry coldfront.tiered_views) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._share_relation(coldfront._view_of(p_entry)) WHERE p_entry.is_iceberg_only;
$$;
-- Returns coldfront.recovery_window. The result is in seconds rather than days, so it does not depend on daylight
-- saving time.
CREATE OR REPLACE FUNCTION coldfront._recovery_window() RETURNS interval
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT make_interval(secs => extract(epoch FROM current_setting('coldfront.recovery_window')::interval));
$$;
-- Distinguishes a database from its copies. Only the owner of a table may remove its files; see 36_lake_owner.sql.
--
-- A database is identified as <system identifier>/<database OID>/<timeline>/<stamp of the data directory>, and its server by the
-- same string without the OID. Every kind of copy changes one of the parts. Failover and pg_upgrade do too, so the server that
-- results from them inherits the identities of its predecessors.

CREATE OR REPLACE FUNCTION coldfront._directory_stamp(p_directory text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_directory_stamp_wrapper';
CREATE OR REPLACE FUNCTION coldfront._was_standby() RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_was_standby_wrapper';
CREATE OR REPLACE FUNCTION coldfront._primary_runs_in(p_directory text) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_primary_runs_in_wrapper';

-- The table is not dumped, so a restored dump inherits nothing. pg_upgrade and physical copies keep its row.
CREATE TABLE IF NOT EXISTS coldfront.server_identity (
    server         text PRIMARY KEY,
    data_directory text NOT NULL,
    -- The servers that this one replaced by failover or pg_upgrade.
    predecessors   text[] NOT NULL,
    -- False until the owner marks in the warehouse name this server instead of a predecessor.
    has_marked     boolean NOT NULL DEFAULT true
);
COMMENT ON TABLE coldfront.server_identity IS 'The server on which this database last ran as a primary, and the servers before it';

CREATE OR REPLACE FUNCTION coldfront._server_id() RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('%s/%s/%s', system_identifier, CASE WHEN pg_is_in_recovery() THEN 'standby' ELSE left(pg_walfile_name(pg_current_wal_lsn()), 8) END,
                  coldfront._directory_stamp('.'))
      FROM pg_control_system();
$$;

CREATE OR REPLACE FUNCTION coldfront._owner_id() RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT regexp_replace(coldfront._server_id(), '/', format('/%s/', oid)) FROM pg_database WHERE datname = current_database();
$$;

-- Releases before 0.3.0 identified a server by its system identifier alone.
INSERT INTO coldfront.server_identity (server, data_directory, predecessors)
SELECT coldfront._server_id(), pg_catalog.current_setting('data_directory'), ARRAY[system_identifier::text]
  FROM pg_catalog.pg_control_system() WHERE NOT EXISTS (SELECT FROM coldfront.server_identity);

-- Whether all tables are in a warehouse inside the data directory. Roles and sessions can be configured to use other lakes.
CREATE OR REPLACE FUNCTION coldfront._has_private_tables_only() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._warehouse_is_in_data_directory() AND NOT EXISTS (
        SELECT parse_ident(iceberg_table) COLLATE "C" FROM coldfront.tiered_views
        EXCEPT SELECT ARRAY[catalog_name, table_namespace, table_name]::text[] FROM coldfront_catalog.iceberg_tables
                WHERE metadata_location LIKE '%/coldfront/warehouse/%' OR starts_with(metadata_location, coldfront._embedded_warehouse() || '/'));
$$;

-- A subscription to all tables of another server adds that server's row.
CREATE OR REPLACE FUNCTION coldfront._recorded_identity() RETURNS coldfront.server_identity
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT i.* FROM coldfront.server_identity AS i, pg_control_system() AS c ORDER BY starts_with(i.server, c.system_identifier || '/') DESC, i.ctid LIMIT 1;
$$;

-- Returns the row of coldfront.server_identity as it has to be for the running server.
CREATE OR REPLACE FUNCTION coldfront._current_identity() RETURNS coldfront.server_identity
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v          coldfront.server_identity := coldfront._recorded_identity();
    v_old      text[] := string_to_array(v.server, '/');
    v_new      text[] := string_to_array(coldfront._server_id(), '/');
    v_succeeds boolean;
BEGIN
    IF v_old = v_new THEN
        RETURN v;
    END IF;
    -- pg_upgrade changes the system identifier. A standby that stopped at a recovery target is a point-in-time recovery.
    v_succeeds := v_old[1] <> v_new[1] OR (v_old[2] <> v_new[2] AND coldfront._was_standby()
        AND pg_read_file(format('pg_wal/%s.history', v_new[2]), true) ~ '(no recovery target specified|\t)\s*$');
    -- A server that is still running has not been replaced.
    IF v_old[3] <> v_new[3] AND coldfront._directory_stamp(v.data_directory) = v_old[3] AND coldfront._primary_runs_in(v.data_directory) THEN
        v_succeeds := false;
    END IF;
    -- A physical copy has its own files if the warehouse is in the data directory, and keeps them when that is moved out.
    IF v_succeeds OR coldfront._has_private_tables_only() THEN
        v.predecessors := v.predecessors || v.server;
        v.has_marked := false;
    ELSE
        v.predecessors := '{}';
    END IF;
    v.server := coldfront._server_id();
    v.data_directory := current_setting('data_directory');
    RETURN v;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._record_identity() RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.server_identity AS i
       SET (server, data_directory, predecessors, has_marked) = (c.server, c.data_directory, c.predecessors, c.has_marked)
      FROM coldfront._current_identity() AS c WHERE i.server <> c.server AND i.server = (coldfront._recorded_identity()).server;
$$;

-- A symbolic link can lead out of the data directory, so the paths are resolved before they are compared.
CREATE OR REPLACE FUNCTION coldfront._warehouse_is_in_data_directory() RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_warehouse_is_in_data_directory_wrapper';

-- Whether a result of _owner_id() means this database.
-- The function runs as its owner to read the timeline history; it reveals nothing but the result.
CREATE OR REPLACE FUNCTION coldfront._is_this_database(p_owner text) RETURNS boolean
    LANGUAGE sql STABLE STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT split_part(p_owner, '/', 2) = split_part(coldfront._owner_id(), '/', 2)
       AND regexp_replace(p_owner, '/\d+', '') = ANY (i.server || i.predecessors)
      FROM coldfront._current_identity() AS i;
$$;
-- Transactions that moved a cutoff. Each row is kept at least until every snapshot sees its commit. The rows with
-- ordinal 0 and the column "before" come from release 0.2.0; see 88_legacy_drains.sql.

CREATE TABLE IF NOT EXISTS coldfront.joint_commit (
    iceberg_table text COLLATE "C" NOT NULL,
    ordinal       bigint NOT NULL,
    before        bigint,
    settled_by    bigint
);
SELECT pg_catalog.pg_extension_config_dump('coldfront.joint_commit', 'WHERE ordinal = 0');
-- A FOR ALL TABLES publication includes this table and must be able to replicate its deletes.
ALTER TABLE coldfront.joint_commit REPLICA IDENTITY FULL;
CREATE INDEX IF NOT EXISTS joint_commit_iceberg_table ON coldfront.joint_commit (iceberg_table);
GRANT SELECT ON coldfront.joint_commit TO coldfront_admin;
COMMENT ON TABLE coldfront.joint_commit IS 'Recent commits that moved the cutoff of a table';
COMMENT ON COLUMN coldfront.joint_commit.ordinal IS '0 marks the last drain of release 0.2.0, whose transaction is in settled_by';
COMMENT ON COLUMN coldfront.joint_commit.before IS 'Unused';
COMMENT ON COLUMN coldfront.joint_commit.settled_by IS 'The transaction that an older snapshot must see to read the table';

-- Records that this transaction moves the cutoff. An older snapshot still gets a consistent view of the heap and the
-- lake if it sees the transaction p_settled_by.
CREATE OR REPLACE FUNCTION coldfront._note_cutover(p_ref text, p_settled_by bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_note_cutover_wrapper';

-- Records that this transaction changes only rows at or above the cutoff, which no query reads from the lake.
CREATE OR REPLACE FUNCTION coldfront._changes_are_unseen(p_ref text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_changes_are_unseen_wrapper';
-- The commit protocol for REST catalogs. See docs/internals/commit-protocol.md.

CREATE TABLE IF NOT EXISTS coldfront.lake_state (
    iceberg_table   text COLLATE "C" PRIMARY KEY,
    rows_changed_by bigint NOT NULL,
    pointer         text NOT NULL,
    metadata        text,
    request         text,
    committed_at    timestamptz NOT NULL
);
COMMENT ON TABLE coldfront.lake_state IS 'The last commit of this database to each table in a REST catalog';
COMMENT ON COLUMN coldfront.lake_state.metadata IS 'The Iceberg metadata after the commit, without its history';
COMMENT ON COLUMN coldfront.lake_state.request IS 'The change, until a background worker has confirmed that the catalog has it';
SELECT pg_catalog.pg_extension_config_dump('coldfront.lake_state', '');
GRANT SELECT ON coldfront.lake_state TO coldfront_admin;

-- Converts a result of _server_id() to an Origin of common/core/src/commit/stamp.rs.
CREATE OR REPLACE FUNCTION coldfront._origin(p_server text) RETURNS numeric
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT ('0x' || left(encode(sha256(format('%s/%s', s[1], d.oid)::bytea), 'hex'), 6) || coalesce(substring(s[2] FROM '[0-9A-F]{4}$'), '0000')
                 || left(encode(sha256(p_server::bytea), 'hex'), 6))::numeric
      FROM string_to_array(p_server, '/') AS s, pg_database AS d WHERE d.datname = current_database();
$$;

-- Returns a Server of common/core/src/commit/mod.rs.
CREATE OR REPLACE FUNCTION coldfront._commit_identity() RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT json_build_object('origin', coldfront._origin(i.server), 'predecessors', ARRAY(SELECT coldfront._origin(p) FROM unnest(i.predecessors) AS p WHERE p IS NOT NULL),
        'is_following', pg_is_in_recovery() AND coldfront._was_standby() AND current_setting('recovery_min_apply_delay') = '0'
            AND NOT EXISTS (SELECT FROM unnest(ARRAY['', '_lsn', '_name', '_time', '_xid']) AS t WHERE current_setting('recovery_target' || t) <> ''))::text
      FROM coldfront._current_identity() AS i;
$$;

-- Publishes a table's last commit if the catalog lacks it, or raises an error.
CREATE OR REPLACE FUNCTION coldfront._publish_pending(p_ref text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_publish_pending_wrapper';
CREATE OR REPLACE FUNCTION coldfront._recover_commit(p_ref text, p_removes_tag boolean) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_recover_commit_wrapper';

-- A failed transaction leaves no record of its tag. After a failure, a crash or a promotion, all tables are therefore
-- inspected, and so they are after any start of a mesh member, whose tags would hold up the others.
CREATE OR REPLACE FUNCTION coldfront._tables_to_recover(p_has_failed boolean, p_has_started boolean, OUT iceberg_table text, OUT removes_tag boolean) RETURNS SETOF record
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(s.iceberg_table, v.iceberg_table), a.inspects
      FROM coldfront.lake_state AS s FULL JOIN coldfront.tiered_views AS v ON v.iceberg_table = s.iceberg_table,
           (SELECT p_has_failed OR (p_has_started AND (pg_last_wal_replay_lsn() IS NOT NULL OR EXISTS (SELECT FROM pg_publication WHERE pubname = 'coldfront_claims')))) AS a (inspects)
     WHERE (s.request IS NOT NULL OR v.iceberg_table IS NULL OR (a.inspects AND v.is_writable))
       -- A restore can load this row before the registry, or replace it later.
       AND NOT coldfront._is_being_restored(coalesce(s.iceberg_table, v.iceberg_table), 'lake_state')
     ORDER BY s.request IS NULL, s.committed_at DESC;
$$;

-- Returns how a table in a REST catalog relates to the database, with the metadata of both; NULL with the embedded
-- catalog. _accept_catalog also locks the table and makes the catalog's state the database's.
CREATE OR REPLACE FUNCTION coldfront._compare_with_catalog(p_ref text) RETURNS jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_compare_with_catalog_wrapper';
CREATE OR REPLACE FUNCTION coldfront._accept_catalog(p_ref text) RETURNS jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_accept_catalog_wrapper';

-- Drops the empty table that a crash left in the catalog while this database was creating it.
CREATE OR REPLACE FUNCTION coldfront._drop_abandoned_table(p_ref text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_drop_abandoned_table_wrapper';

-- Commits a request of the Iceberg REST specification, for the archiver and the compactor.
CREATE OR REPLACE FUNCTION coldfront._commit_to_lake(p_ref text, p_request jsonb) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_commit_to_lake_wrapper';

-- Raises an error unless the catalog has the state that the database reads. Whoever judges by the catalog which files
-- or rows are no longer needed must call this first.
CREATE OR REPLACE FUNCTION coldfront._require_published(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_standing text;
BEGIN
    PERFORM coldfront._publish_pending(p_ref);
    v_standing := coldfront._compare_with_catalog(p_ref) ->> 'standing';
    IF v_standing IN ('ahead', 'missing') THEN
        RAISE EXCEPTION 'coldfront: Iceberg table % %', p_ref, CASE v_standing WHEN 'ahead' THEN 'has commits that this database lacks' ELSE 'lacks commits of this database' END
            USING ERRCODE = '55000', HINT = 'Call coldfront.take_over(schema, table, ''database'') to continue with the rows that this database shows, or with ''lake'' to accept those in the catalog.';
    END IF;
END
$$;
-- Ownership of Iceberg tables.
--
-- A copy of a database (from TEMPLATE, a base backup or a dump) has the same registry and reads the same tables. Each
-- of the two would mistake the rows that the other archives later for leftovers. To prevent this, the table property
-- coldfront.owner holds a random token that is known only to the database that archived most recently.
--
-- The token is renewed for each range, during the export and after the cutover, so earlier copies do not know it. It is
-- first recorded here in a separate transaction, so a crash never leaves an unknown token in the lake. Operations that
-- remove rows based on this database's state check ownership first. Application reads and writes do not.

CREATE OR REPLACE FUNCTION coldfront._database_id(p_name name) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('%s/%s', c.system_identifier, d.oid) FROM pg_control_system() AS c, pg_database AS d WHERE d.datname = p_name;
$$;

CREATE TABLE IF NOT EXISTS coldfront.lake_token (
    iceberg_table text PRIMARY KEY,
    -- The tokens that the table may currently have. The last one is the intended one.
    tokens        text[] NOT NULL,
    noted_by      text NOT NULL DEFAULT coldfront._owner_id()
);
-- Releases before 0.3.0 had a different default.
ALTER TABLE coldfront.lake_token ALTER noted_by SET DEFAULT coldfront._owner_id();
COMMENT ON TABLE coldfront.lake_token IS 'Tokens by which this database recognizes the Iceberg tables that it owns';
SELECT pg_catalog.pg_extension_config_dump('coldfront.lake_token', '');
GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.lake_token TO coldfront_admin;

-- Returns the UUID of the table that the catalog has under this name. See coldfront.tiered_views.table_uuid.
CREATE OR REPLACE FUNCTION coldfront._lake_uuid(p_ref text) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT r ->> 'value' FROM coldfront.query(format('SELECT value FROM iceberg_table_properties(%L) WHERE key = ''coldfront.table-uuid''', p_ref)) AS r;
$$;

-- Clears the table UUID recorded for a relation. Returns true if the catalog now has a different table of that name.
CREATE OR REPLACE FUNCTION coldfront._unbind(p_ref text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_uuid text := (SELECT table_uuid FROM coldfront.tiered_views WHERE iceberg_table = p_ref);
BEGIN
    IF coldfront._is_lost(p_ref) THEN
        RETURN false;
    END IF;
    UPDATE coldfront.tiered_views SET table_uuid = NULL WHERE iceberg_table = p_ref;
    RETURN coalesce(v_uuid <> coldfront._lake_uuid(p_ref), false);
EXCEPTION WHEN undefined_table OR invalid_schema_name THEN
    RETURN false;
END
$$;

-- Records a table's next token. An export or _hold_lake_table then writes it to the table.
CREATE OR REPLACE FUNCTION coldfront._note_token(p_ref text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO coldfront.lake_token AS t (iceberg_table, tokens) VALUES (p_ref, ARRAY[gen_random_uuid()::text])
        ON CONFLICT (iceberg_table) DO UPDATE SET tokens = t.tokens || excluded.tokens;
$$;

-- Returns the most recently recorded token, which may not have been written to the table yet.
CREATE OR REPLACE FUNCTION coldfront._last_token(p_ref text) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT tokens[cardinality(tokens)] FROM coldfront.lake_token WHERE iceberg_table = p_ref;
$$;

CREATE OR REPLACE FUNCTION coldfront._token_option(p_ref text) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('(''coldfront.owner'' = %L)', coldfront._last_token(p_ref));
$$;

-- Returns the token stored in the Iceberg table, or NULL if the table has none or does not exist.
CREATE OR REPLACE FUNCTION coldfront._lake_token(p_ref text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._await_relocation();
    RETURN (SELECT nullif(r ->> 'value', '') FROM coldfront.query(format('SELECT value FROM iceberg_table_properties(%L) WHERE key = ''coldfront.owner''', p_ref)) AS r);
EXCEPTION WHEN undefined_table THEN
    RETURN NULL;
END
$$;

-- Returns true if a table with this token belongs to another database. A table without a token predates tokens or was
-- created by another program. A copy in the same cluster as its original is recognized even before the token changes.
CREATE OR REPLACE FUNCTION coldfront._is_foreign(p_ref text, p_token text) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p_token IS NOT NULL AND NOT EXISTS (SELECT FROM coldfront.lake_token AS t WHERE t.iceberg_table = p_ref AND p_token = ANY (t.tokens)
        AND NOT EXISTS (SELECT FROM pg_database AS d WHERE d.datname <> current_database() AND starts_with(t.noted_by || '/', coldfront._database_id(d.datname) || '/')));
$$;

-- Returns a table's token, or raises an error if the table belongs to another database.
CREATE OR REPLACE FUNCTION coldfront._refuse_foreign(p_ref text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_token text := coldfront._lake_token(p_ref);
BEGIN
    PERFORM coldfront._refuse_foreign_token(p_ref, v_token);
    RETURN v_token;
END
$$;

-- Like _refuse_foreign, for a caller that has already read the token.
CREATE OR REPLACE FUNCTION coldfront._refuse_foreign_token(p_ref text, p_token text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._is_foreign(p_ref, p_token) THEN
        PERFORM coldfront._raise_foreign(p_ref);
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._raise_foreign(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    SELECT * INTO v_entry FROM coldfront.tiered_views WHERE iceberg_table = p_ref;
    RAISE EXCEPTION 'coldfront: the Iceberg table of %.% belongs to another database',
        quote_ident(v_entry.schema_name), quote_ident(v_entry.table_name)
        USING ERRCODE = '55000', DETAIL = 'This database is a copy or was restored from a backup. Each database would remove rows and files that the other needs.',
            HINT = format('Run archiving and maintenance only in the other database, and drop the relation here with coldfront.drop_iceberg_table(%L, %L, false), which keeps the Iceberg table. '
                'If this database replaces the other one, run SELECT coldfront.take_over(%1$L, %2$L) or coldfront-archiver take-over.',
                v_entry.schema_name, v_entry.table_name);
END
$$;

-- Checks that this database owns the table, and returns the token that an export must write.
CREATE OR REPLACE FUNCTION coldfront._next_token(p_ref text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._refuse_foreign(p_ref);
    RETURN coldfront._last_token(p_ref);
END
$$;

-- Checks that this database owns a relation's Iceberg table, and writes the latest recorded token to it.
CREATE OR REPLACE FUNCTION coldfront._hold_lake_table(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref   text := (SELECT iceberg_table FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table);
    v_token text := coldfront._refuse_foreign(v_ref);
BEGIN
    IF coldfront._last_token(v_ref) IS DISTINCT FROM v_token THEN
        PERFORM coldfront._give_token(v_ref);
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._give_token(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- The latest token can change until the write lock is held.
    PERFORM coldfront._claim_iceberg_lock(p_ref);
    PERFORM coldfront._exec_iceberg_with_claim(p_ref, format('ALTER TABLE %s SET %s', p_ref, coldfront._token_option(p_ref)));
    UPDATE coldfront.lake_token SET tokens = tokens[cardinality(tokens):] WHERE iceberg_table = p_ref;
END
$$;

-- Gives up ownership of a table, so that another database can take it.
CREATE OR REPLACE FUNCTION coldfront._disown(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_other boolean := coldfront._unbind(p_ref);
    v_token text := CASE WHEN NOT coldfront._is_lost(p_ref) THEN coldfront._lake_token(p_ref) END;
BEGIN
    IF NOT v_other AND v_token IS NOT NULL AND NOT coldfront._is_foreign(p_ref, v_token) AND coldfront._owns_files(p_ref) THEN
        PERFORM coldfront._exec_iceberg_with_claim(p_ref, format('ALTER TABLE %s SET (''coldfront.owner'' = '''')', p_ref));
    ELSIF NOT v_other THEN
        PERFORM coldfront._mark_original(p_ref);
    END IF;
    DELETE FROM coldfront.lake_token WHERE iceberg_table = p_ref;
END
$$;

-- Returns true if a drop must keep the Iceberg table because it belongs to another relation or database, and raises an
-- error if a purge was requested in that case. A drop is irreversible, so a copy may not drop the table even while its
-- token is still current.
CREATE OR REPLACE FUNCTION coldfront._drop_spares(p_ref text, p_purge boolean) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_other   boolean := coldfront._unbind(p_ref);
    -- Without its metadata file a table names no files, so any database may drop it from its own catalog.
    v_foreign boolean := NOT coldfront._is_lost(p_ref)
        AND (v_other OR coldfront._is_foreign(p_ref, coldfront._lake_token(p_ref)) OR NOT coldfront._owns_files(p_ref));
BEGIN
    IF v_other AND p_purge THEN
        RAISE EXCEPTION 'coldfront: the name % now refers to another table in the Iceberg catalog', p_ref USING ERRCODE = '55000',
            HINT = 'Restore the previous values of coldfront.lakekeeper_endpoint and coldfront.warehouse, or drop the relation with p_purge = false, which keeps this Iceberg table.';
    ELSIF v_foreign AND p_purge THEN
        PERFORM coldfront._raise_foreign(p_ref);
    ELSIF v_foreign AND NOT v_other THEN
        PERFORM coldfront._mark_original(p_ref);
    END IF;
    RETURN v_foreign;
END
$$;
-- Decides whether this database may remove the files of a table.
--
-- coldfront.lake_token.noted_by names the database that created, adopted or took over the table, so a copy knows that it is one.
-- A former owner learns from the lake that it was replaced: from the table's token in a REST catalog, and from the table's owner
-- mark in the warehouse of an embedded lake, where each copy has its own catalog.

-- Sends a request of common/core/src/upkeep.rs to the engine.
CREATE OR REPLACE FUNCTION coldfront._upkeep(p_request jsonb) RETURNS jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_upkeep_wrapper';
CREATE OR REPLACE FUNCTION coldfront._await_relocation() RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_await_relocation_wrapper';

-- The metadata file of a table in the embedded lake; NULL if there is no such table or the lake is not embedded.
CREATE OR REPLACE FUNCTION coldfront._metadata_location(p_ref text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name text[] := parse_ident(p_ref);
BEGIN
    PERFORM coldfront._await_relocation();
    RETURN (SELECT metadata_location FROM coldfront_catalog.iceberg_tables
             WHERE (catalog_name, table_namespace, table_name) = (v_name[1], v_name[2], v_name[3]) AND coldfront._lake_is_embedded());
END
$$;

-- Whether the metadata file of a table in the embedded lake is missing or damaged.
CREATE OR REPLACE FUNCTION coldfront._is_lost(p_ref text) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN m IS NULL THEN false ELSE coldfront._upkeep(jsonb_build_object('task', 'is_lost', 'metadata', m))::boolean END
      FROM coldfront._metadata_location(p_ref) AS m;
$$;

-- The UUID of a table in the embedded lake, which names its owner mark.
CREATE OR REPLACE FUNCTION coldfront._marked_uuid(p_ref text) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce((SELECT table_uuid FROM coldfront.tiered_views WHERE iceberg_table = p_ref), CASE WHEN NOT coldfront._is_lost(p_ref) THEN coldfront._lake_uuid(p_ref) END)
     WHERE coldfront._metadata_location(p_ref) IS NOT NULL;
$$;

-- The database that the owner mark of a table names; NULL if there is no mark.
CREATE OR REPLACE FUNCTION coldfront._marked_owner(p_uuid text) RETURNS text
    LANGUAGE sql STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._upkeep(jsonb_build_object('task', 'owner', 'uuid', p_uuid)) #>> '{}';
$$;

CREATE OR REPLACE FUNCTION coldfront._owns_files(p_ref text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_uuid text;
BEGIN
    IF NOT coldfront._is_this_database((SELECT noted_by FROM coldfront.lake_token WHERE iceberg_table = p_ref)) THEN
        RETURN false;
    END IF;
    v_uuid := coldfront._marked_uuid(p_ref);
    IF v_uuid IS NULL THEN
        RETURN true;
    END IF;
    -- A table without a mark belongs to the database that knows the token in its metadata.
    RETURN coalesce(coldfront._is_this_database(coldfront._marked_owner(v_uuid)),
                    CASE WHEN coldfront._is_lost(p_ref) THEN true ELSE NOT coldfront._is_foreign(p_ref, coldfront._lake_token(p_ref)) END);
END
$$;

-- Raises unless this database may remove files of a table. p_token is the table's token, if the caller has read it.
CREATE OR REPLACE FUNCTION coldfront._require_file_owner(p_ref text, p_token text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._is_foreign(p_ref, nullif(p_token, '')) OR NOT coldfront._owns_files(p_ref) THEN
        PERFORM coldfront._raise_foreign(p_ref);
    END IF;
END
$$;

-- The mark is not transactional. If the transaction rolls back in a copy, no database owns the files until one calls take_over().
CREATE OR REPLACE FUNCTION coldfront._mark_owner(p_ref text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._upkeep(jsonb_build_object('task', 'set_owner', 'uuid', u, 'owner', coldfront._owner_id()))
      FROM coldfront._marked_uuid(p_ref) AS u WHERE u IS NOT NULL;
$$;

-- A copy that gives up a relation loses its record of the owner, but keeps the table in its embedded catalog. The mark keeps it
-- from becoming the owner by adopting the table again.
CREATE OR REPLACE FUNCTION coldfront._mark_original(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_owner text := (SELECT noted_by FROM coldfront.lake_token WHERE iceberg_table = p_ref);
BEGIN
    IF NOT coldfront._is_this_database(v_owner) AND NOT coldfront._is_lost(p_ref) THEN
        PERFORM coldfront._upkeep(jsonb_build_object('task', 'set_owner', 'uuid', u, 'owner', v_owner))
           FROM coldfront._marked_uuid(p_ref) AS u WHERE u IS NOT NULL AND coldfront._marked_owner(u) IS NULL;
    END IF;
EXCEPTION WHEN io_error OR insufficient_privilege THEN
    -- A copy may have read-only access to the warehouse.
    RAISE WARNING 'coldfront: could not record the owner of % in the warehouse: %', p_ref, SQLERRM USING HINT = 'Do not adopt the table in this database.';
END
$$;

CREATE OR REPLACE FUNCTION coldfront._take_files(p_ref text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO coldfront.lake_token (iceberg_table, tokens) VALUES (p_ref, '{}') ON CONFLICT (iceberg_table) DO UPDATE SET noted_by = DEFAULT;
    SELECT coldfront._mark_owner(p_ref);
$$;

-- After a failover or pg_upgrade, this keeps the former server from removing files if it is started again.
CREATE OR REPLACE FUNCTION coldfront._mark_inherited_tables() RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._mark_owner(iceberg_table) FROM coldfront.tiered_views
     WHERE CASE WHEN coldfront._lake_is_embedded() AND current_setting('coldfront.warehouse') <> '' THEN coldfront._owns_files(iceberg_table) END;
    UPDATE coldfront.server_identity SET has_marked = true;
$$;

-- Releases before 0.3.0 did not record which database adopted a table.
INSERT INTO coldfront.lake_token (iceberg_table, tokens) SELECT iceberg_table, '{}' FROM coldfront.tiered_views WHERE is_iceberg_only ON CONFLICT DO NOTHING;
-- A dropped table is removed from the lake only after PostgreSQL's commit record. The transaction adds a row here, and its COMMIT
-- callback sends the request (src/txn/drops.rs). The background worker repeats the request, in case it failed, and deletes the row.
--
-- Several catalogs delete the files of every dropped table, so a table that must keep its files is renamed instead.
-- 39_dropped_tables.sql tracks those tables.

-- Identifies the configured lake. The function runs as its owner to read the settings, of which it reveals only a hash.
CREATE OR REPLACE FUNCTION coldfront._lake_key() RETURNS bytea
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT sha256(convert_to(current_setting('coldfront.lakekeeper_endpoint') || ' ' || current_setting('coldfront.warehouse'), 'UTF8'));
$$;

CREATE TABLE IF NOT EXISTS coldfront.pending_drop (
    id                uuid PRIMARY KEY DEFAULT pg_catalog.gen_random_uuid(),
    iceberg_table     text NOT NULL,
    purge             boolean NOT NULL,
    table_uuid        text,
    -- The owner token of a table in a REST catalog.
    token             text,
    -- The last metadata file of a table in the embedded lake; NULL with a REST catalog.
    metadata_location text,
    lake              bytea NOT NULL DEFAULT coldfront._lake_key(),
    dropped_by        text NOT NULL DEFAULT coldfront._owner_id(),
    dropped_in        xid8 NOT NULL DEFAULT pg_catalog.pg_current_xact_id(),
    -- The error of the last attempt.
    error             text,
    retry_at          timestamptz NOT NULL DEFAULT '-infinity'
);
COMMENT ON TABLE coldfront.pending_drop IS 'Dropped tables whose removal from the lake has not been confirmed yet';
GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.pending_drop TO coldfront_admin;

-- Returns the name of a dropped table. A recovered server knows nothing of the drop, so the name depends only on the
-- previous name and the UUID. The namespace stays the same because catalogs derive privileges from it, and because
-- SeaweedFS deletes the files of tables that have left a namespace when that namespace is dropped.
CREATE OR REPLACE FUNCTION coldfront._dropped_name(p_ref text, p_uuid text) RETURNS text
    LANGUAGE sql STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._table_ref(n[2], format('%s_dropped_%s', left(stem, 22), replace(p_uuid, '-', '')))
      FROM parse_ident(p_ref) AS n, coldfront._lake_name(replace(n[3], '_' || right(p_uuid, 8), '')) AS stem;
$$;

-- Returns false if the lake does not have the table.
CREATE OR REPLACE FUNCTION coldfront._queue_drop(p_ref text, p_purge boolean) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._lake_is_embedded() THEN
        INSERT INTO coldfront.pending_drop (iceberg_table, purge, table_uuid, metadata_location)
        SELECT p_ref, p_purge AND NOT coldfront._is_lost(p_ref), coldfront._marked_uuid(p_ref), m
          FROM coldfront._metadata_location(p_ref) AS m WHERE m IS NOT NULL;
    ELSE
        INSERT INTO coldfront.pending_drop (iceberg_table, purge, table_uuid, token)
            VALUES (p_ref, p_purge, coldfront._lake_uuid(p_ref), coldfront._lake_token(p_ref));
    END IF;
    RETURN FOUND;
EXCEPTION WHEN undefined_table OR invalid_schema_name THEN
    RETURN false;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._drop_request(p coldfront.pending_drop) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN p.metadata_location IS NOT NULL THEN jsonb_build_object('task', 'purge', 'metadata', p.metadata_location)
                ELSE jsonb_build_object('table', p.iceberg_table, 'uuid', p.table_uuid, 'token', p.token) ||
                     CASE WHEN p.purge THEN jsonb_build_object('task', 'drop', 'id', p.id)
                          ELSE jsonb_build_object('task', 'rename', 'to', coldfront._dropped_name(p.iceberg_table, p.table_uuid)) END END;
$$;

-- A row of the embedded catalog is renamed or deleted just before the commit, because earlier writes of the transaction have given the table
-- another metadata file by then.
CREATE OR REPLACE FUNCTION coldfront._drop_catalog_rows() RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront_catalog.iceberg_tables AS t SET table_name = (parse_ident(k.stored_as))[3]
      FROM coldfront.pending_drop AS d JOIN coldfront.kept_table AS k USING (table_uuid), parse_ident(d.iceberg_table) AS n
     WHERE d.dropped_in = pg_current_xact_id() AND NOT d.purge AND (t.catalog_name, t.table_namespace, t.table_name) = (n[1], n[2], n[3]);
    DELETE FROM coldfront.pending_drop AS d USING coldfront.kept_table AS k
     WHERE d.dropped_in = pg_current_xact_id() AND NOT d.purge AND k.table_uuid = d.table_uuid;
    WITH gone AS (
        DELETE FROM coldfront_catalog.iceberg_tables AS t USING coldfront.pending_drop AS d, parse_ident(d.iceberg_table) AS n
         WHERE d.dropped_in = pg_current_xact_id() AND d.metadata_location IS NOT NULL AND (t.catalog_name, t.table_namespace, t.table_name) = (n[1], n[2], n[3])
        RETURNING d.id, t.metadata_location)
    UPDATE coldfront.pending_drop AS d
       -- If another client has renamed the table meanwhile, its files are still in use.
       SET purge = d.purge AND d.id IN (SELECT id FROM gone), metadata_location = coalesce((SELECT g.metadata_location FROM gone AS g WHERE g.id = d.id), '')
     WHERE d.dropped_in = pg_current_xact_id() AND d.metadata_location IS NOT NULL;
    DELETE FROM coldfront.pending_drop WHERE dropped_in = pg_current_xact_id() AND metadata_location IS NOT NULL AND NOT purge;
$$;

-- Runs just before the commit, and returns the requests to send after it.
CREATE OR REPLACE FUNCTION coldfront._prepare_drops() RETURNS jsonb
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._start_recovery_windows() WHERE NOT current_setting('transaction_read_only')::boolean;
    SELECT coldfront._drop_catalog_rows() WHERE coldfront._lake_is_embedded();
    SELECT jsonb_agg(jsonb_build_array(d.iceberg_table, coldfront._drop_request(d))) FROM coldfront.pending_drop AS d WHERE d.dropped_in = pg_current_xact_id();
$$;

CREATE OR REPLACE FUNCTION coldfront._has_own_drops() RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront.pending_drop WHERE dropped_in = pg_current_xact_id_if_assigned());
$$;

CREATE OR REPLACE FUNCTION coldfront._is_being_dropped(p_ref text) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront.pending_drop WHERE iceberg_table = p_ref AND dropped_in = pg_current_xact_id_if_assigned());
$$;

-- A copy of the database leaves the drop to the original. A table that was registered and adopted again stays, and so
-- does a table that a restored backup has taken over. For a REST catalog the engine checks that. Returns false if the
-- catalog could not complete the request.
CREATE OR REPLACE FUNCTION coldfront._repeat_drop(p coldfront.pending_drop) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._publish_pending(p.iceberg_table) WHERE NOT p.purge AND coldfront._is_this_database(p.dropped_by);
    SELECT coldfront._upkeep(coldfront._drop_request(p)) <> 'false'
     WHERE coldfront._is_this_database(p.dropped_by) AND NOT EXISTS (SELECT FROM coldfront.tiered_views WHERE table_uuid = p.table_uuid)
       AND CASE WHEN p.metadata_location IS NOT NULL THEN coldfront._is_this_database(coldfront._marked_owner(p.table_uuid)) END IS NOT FALSE;
$$;

-- Completes earlier drops in a REST catalog before their name is used again.
CREATE OR REPLACE FUNCTION coldfront._free_lake_name(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._is_being_dropped(p_ref) THEN
        RAISE EXCEPTION 'coldfront: the Iceberg table % was dropped in this transaction', p_ref USING ERRCODE = '42P01', HINT = 'Commit the transaction first.';
    END IF;
    PERFORM coldfront._repeat_drop(d) FROM coldfront.pending_drop AS d WHERE d.iceberg_table = p_ref AND d.metadata_location IS NULL AND d.lake = coldfront._lake_key();
END
$$;

CREATE OR REPLACE FUNCTION coldfront._finish_drops() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_drop coldfront.pending_drop;
BEGIN
    FOR v_drop IN SELECT * FROM coldfront.pending_drop WHERE lake = coldfront._lake_key() AND dropped_in IS DISTINCT FROM pg_current_xact_id_if_assigned()
                     AND retry_at <= now() FOR UPDATE SKIP LOCKED LOOP
        BEGIN
            IF NOT coldfront._repeat_drop(v_drop) THEN
                IF v_drop.purge THEN
                    UPDATE coldfront.pending_drop SET error = NULL, retry_at = now() + interval '1 day' WHERE id = v_drop.id;
                    CONTINUE;
                END IF;
                UPDATE coldfront.kept_table SET stored_as = iceberg_table WHERE table_uuid = v_drop.table_uuid;
            END IF;
            DELETE FROM coldfront.pending_drop WHERE id = v_drop.id;
        EXCEPTION WHEN OTHERS THEN
            UPDATE coldfront.pending_drop SET error = SQLERRM WHERE id = v_drop.id;
            -- If the catalog or the engine is down, the other drops would fail too.
            EXIT WHEN SQLSTATE IN ('08001', '58000');
        END;
    END LOOP;
END
$$;
-- Dropped tables that still have their files. They stay in the catalog under another name (see 38_pending_drops.sql),
-- so relocation moves them and the orphan task of a neighboring table spares them like any other table.

CREATE TABLE IF NOT EXISTS coldfront.kept_table (
    table_uuid    text PRIMARY KEY,
    schema_name   name NOT NULL,
    table_name    name NOT NULL,
    -- The names in the catalog before and after the drop. They are equal if the catalog cannot rename tables.
    iceberg_table text NOT NULL,
    stored_as     text NOT NULL,
    token         text,
    -- The _lake_key() of a REST catalog. It is NULL for the embedded lake, whose warehouse can move.
    lake          bytea,
    dropped_by    text NOT NULL DEFAULT coldfront._owner_id(),
    dropped_at    timestamptz NOT NULL DEFAULT pg_catalog.clock_timestamp(),
    -- Whether the files are removed at the end of the recovery window.
    expires       boolean NOT NULL,
    -- Why undrop_table() cannot restore the relation, or NULL if it can.
    obstacle      text,
    -- See 49_undrop.sql.
    definition    jsonb,
    -- The error of the last attempt to remove the files.
    error         text,
    retry_at      timestamptz NOT NULL DEFAULT '-infinity'
);
COMMENT ON TABLE coldfront.kept_table IS 'Dropped tables that still have their files; see coldfront.dropped_tables';
SELECT pg_catalog.pg_extension_config_dump('coldfront.kept_table', '');
-- A superuser may execute the definition later, so administrators cannot write that column.
GRANT SELECT, DELETE, INSERT (table_uuid, schema_name, table_name, iceberg_table, stored_as, token, lake, expires, obstacle),
      UPDATE (stored_as, lake, dropped_by, expires, obstacle, error, retry_at) ON coldfront.kept_table TO coldfront_admin;

CREATE OR REPLACE FUNCTION coldfront._rest_lake_key() RETURNS bytea
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._lake_key() WHERE NOT coldfront._lake_is_embedded();
$$;

-- Returns when the background worker removes the files, or NULL if it never does.
CREATE OR REPLACE FUNCTION coldfront._purge_time(p coldfront.kept_table) RETURNS timestamptz
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p.dropped_at + coldfront._recovery_window()
     WHERE p.expires AND p.lake IS NOT DISTINCT FROM coldfront._rest_lake_key() AND coldfront._is_this_database(p.dropped_by);
$$;

CREATE OR REPLACE VIEW coldfront.dropped_tables AS
    SELECT k.schema_name, k.table_name, k.table_uuid, k.dropped_at, coldfront._purge_time(k) AS purge_after,
           k.stored_as AS iceberg_table, k.obstacle, k.error
      FROM coldfront.kept_table AS k;
COMMENT ON VIEW coldfront.dropped_tables IS 'Dropped tables that still have their files';
GRANT SELECT ON coldfront.dropped_tables TO coldfront_admin;

-- Returns the committed table that the catalog has under a name. Returns no row if there is none or its metadata is lost.
CREATE OR REPLACE FUNCTION coldfront._identify(p_ref text) RETURNS TABLE (uuid text, token text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT coldfront._lake_is_embedded() THEN
        RETURN QUERY SELECT r ->> 'uuid', r ->> 'token'
                       FROM coldfront._upkeep(jsonb_build_object('task', 'identify', 'table', p_ref)) AS r WHERE r <> 'null';
    ELSIF coldfront._metadata_location(p_ref) IS NOT NULL AND NOT coldfront._is_lost(p_ref) THEN
        RETURN QUERY SELECT coldfront._lake_uuid(p_ref), coldfront._lake_token(p_ref);
    END IF;
END
$$;

-- Returns the name that undrop_table() gives to an Iceberg table if its previous name is in use.
CREATE OR REPLACE FUNCTION coldfront._alternative_name(p_ref text, p_uuid text) RETURNS text
    LANGUAGE sql STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._table_ref(n[2], n[3] || '_' || right(p_uuid, 8)) FROM parse_ident(p_ref) AS n;
$$;

-- Looks for the table that was named p_ref, under each name that a drop or an undrop can have given it since.
CREATE OR REPLACE FUNCTION coldfront._find_lake_table(p_ref text, p_uuid text, OUT ref text, OUT token text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT r, i.token
      FROM unnest(ARRAY[coldfront._dropped_name(p_ref, p_uuid), p_ref, coldfront._alternative_name(p_ref, p_uuid)]) AS r,
           coldfront._identify(r) AS i
     WHERE i.uuid = p_uuid LIMIT 1;
$$;

-- Renames a table within its namespace, and returns false if the catalog refuses. In a REST catalog this takes effect
-- immediately and is not rolled back.
CREATE OR REPLACE FUNCTION coldfront._rename_lake_table(p_from text, p_to text, p_uuid text, p_token text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT coldfront._lake_is_embedded() THEN
        RETURN coldfront._upkeep(jsonb_build_object('task', 'rename', 'table', p_from, 'to', p_to, 'uuid', p_uuid, 'token', p_token));
    END IF;
    UPDATE coldfront_catalog.iceberg_tables AS t SET table_name = (parse_ident(p_to))[3] FROM parse_ident(p_from) AS n
     WHERE (t.catalog_name, t.table_namespace, t.table_name) = (n[1], n[2], n[3]);
    RETURN FOUND;
END
$$;

-- Records that the table which now has a relation's Iceberg name keeps its files.
CREATE OR REPLACE FUNCTION coldfront._keep_table(p coldfront.tiered_views, p_uuid text, p_token text, p_expires boolean, p_obstacle text)
    RETURNS void LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    DELETE FROM coldfront.kept_table WHERE table_uuid = p_uuid;
    INSERT INTO coldfront.kept_table (table_uuid, schema_name, table_name, iceberg_table, stored_as, token, lake, expires, obstacle)
    VALUES (p_uuid, p.schema_name, p.table_name, p.iceberg_table, coldfront._dropped_name(p.iceberg_table, p_uuid), p_token,
            coldfront._rest_lake_key(), p_expires, p_obstacle);
$$;

-- The window begins at the commit, because every earlier recovery target still has the table.
CREATE OR REPLACE FUNCTION coldfront._start_recovery_windows() RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.kept_table AS k SET dropped_at = clock_timestamp() FROM coldfront.pending_drop AS d
     WHERE d.dropped_in = pg_current_xact_id() AND d.table_uuid = k.table_uuid;
$$;

-- Returns true if none of this database's tables uses an Iceberg name. A dropped table still has the name if its rename
-- failed or an undrop was rolled back, and is then renamed here.
CREATE OR REPLACE FUNCTION coldfront._vacate_lake_name(p_ref text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_kept coldfront.kept_table;
    v_name text;
BEGIN
    IF coldfront._drops_lake_table(p_ref) OR coldfront._is_being_dropped(p_ref)
            OR EXISTS (SELECT FROM coldfront.tiered_views WHERE iceberg_table = p_ref) THEN
        RETURN false;
    ELSIF NOT EXISTS (SELECT FROM coldfront.kept_table WHERE iceberg_table = p_ref AND lake = coldfront._rest_lake_key()) THEN
        RETURN true;
    END IF;
    SELECT * INTO v_kept FROM coldfront.kept_table WHERE table_uuid = (SELECT uuid FROM coldfront._identify(p_ref)) FOR UPDATE;
    IF NOT FOUND THEN
        RETURN true;
    ELSIF NOT coldfront._is_this_database(v_kept.dropped_by) THEN
        RETURN false;
    END IF;
    PERFORM coldfront._publish_pending(p_ref);
    v_name := coldfront._dropped_name(p_ref, v_kept.table_uuid);
    IF NOT coldfront._rename_lake_table(p_ref, v_name, v_kept.table_uuid, v_kept.token) THEN
        RETURN false;
    END IF;
    UPDATE coldfront.kept_table SET stored_as = v_name WHERE table_uuid = v_kept.table_uuid;
    RETURN true;
END
$$;

-- Gives the table with UUID p_uuid, which was named p_ref before it was dropped, the name p_to.
CREATE OR REPLACE FUNCTION coldfront._restore_lake_name(p_ref text, p_uuid text, p_to text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_found record := coldfront._find_lake_table(p_ref, p_uuid);
BEGIN
    IF v_found.ref <> p_to THEN
        PERFORM coldfront._rename_lake_table(v_found.ref, p_to, p_uuid, v_found.token);
    END IF;
    IF NOT EXISTS (SELECT FROM coldfront._identify(p_to) WHERE uuid = p_uuid) THEN
        RAISE EXCEPTION 'coldfront: could not rename Iceberg table % to %', coalesce(v_found.ref, p_ref), p_to
            USING ERRCODE = '55000', HINT = 'Check that the catalog allows this server to rename tables.';
    END IF;
END
$$;

-- Puts a relation's table back under its name in a REST catalog, if the original of this database has dropped it. A
-- table that the original created under the same name afterwards is kept as a dropped table.
CREATE OR REPLACE FUNCTION coldfront._reinstate_lake_table(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
    v_other record;
    v_aside text;
BEGIN
    SELECT * INTO v_entry FROM coldfront.tiered_views
     WHERE (schema_name, table_name) = (p_schema, p_table) AND is_writable AND table_uuid IS NOT NULL;
    IF NOT FOUND THEN
        RETURN;
    ELSIF coldfront._lake_is_embedded() THEN
        PERFORM coldfront._forget_kept_table(v_entry.table_uuid);
        RETURN;
    END IF;
    SELECT * INTO v_other FROM coldfront._identify(v_entry.iceberg_table);
    IF v_other.uuid = v_entry.table_uuid THEN
        PERFORM coldfront._forget_kept_table(v_entry.table_uuid);
        RETURN;
    ELSIF (coldfront._find_lake_table(v_entry.iceberg_table, v_entry.table_uuid)).ref IS NULL THEN
        RETURN;
    END IF;
    -- The row lock excludes concurrent calls, and fails in a read-only transaction before the catalog is changed.
    PERFORM FROM coldfront.tiered_views WHERE iceberg_table = v_entry.iceberg_table FOR NO KEY UPDATE;
    IF v_other.uuid IS NOT NULL AND v_other.token IS NULL THEN
        RAISE EXCEPTION 'coldfront: cannot take over %.% because another program has created the Iceberg table %',
            quote_ident(p_schema), quote_ident(p_table), v_entry.iceberg_table
            USING ERRCODE = '42P07', HINT = 'Rename that table in the catalog, and try again.';
    ELSIF v_other.uuid IS NOT NULL THEN
        v_aside := coldfront._dropped_name(v_entry.iceberg_table, v_other.uuid);
        PERFORM coldfront._keep_table(v_entry, v_other.uuid, v_other.token, false, 'It was created after this database was copied.');
        PERFORM coldfront._restore_lake_name(v_entry.iceberg_table, v_other.uuid, v_aside);
        RAISE WARNING 'coldfront: renamed the newer Iceberg table % to %', v_entry.iceberg_table, v_aside
            USING HINT = 'It is listed in coldfront.dropped_tables, and is kept until you purge it.';
    END IF;
    PERFORM coldfront._restore_lake_name(v_entry.iceberg_table, v_entry.table_uuid, v_entry.iceberg_table);
    PERFORM coldfront._forget_kept_table(v_entry.table_uuid);
END
$$;

-- An adopted table is in use again, so it must not expire. If it is writable, its saved definition may become outdated.
CREATE OR REPLACE FUNCTION coldfront._adopt_kept_table(p_ref text, p_writable boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_kept coldfront.kept_table;
BEGIN
    UPDATE coldfront.kept_table SET expires = false, error = NULL WHERE stored_as = p_ref RETURNING * INTO v_kept;
    IF FOUND AND p_writable THEN
        INSERT INTO coldfront.lake_token VALUES (p_ref, array_remove(ARRAY[v_kept.token], NULL), v_kept.dropped_by) ON CONFLICT DO NOTHING;
        DELETE FROM coldfront.kept_table WHERE table_uuid = v_kept.table_uuid;
    END IF;
END
$$;

-- Locks and returns the dropped table that a user has named. It must belong to this database and be unused.
CREATE OR REPLACE FUNCTION coldfront._lock_kept_table(p_schema text, p_table text, p_uuid text) RETURNS coldfront.kept_table
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name text := concat(quote_ident(p_schema), '.', quote_ident(p_table));
    v_kept coldfront.kept_table;
BEGIN
    PERFORM coldfront._reject_on_standby(), coldfront._await_relocation();
    SELECT * INTO v_kept FROM coldfront.kept_table
     WHERE (schema_name, table_name) = (p_schema, p_table) AND table_uuid = coalesce(p_uuid, table_uuid) ORDER BY dropped_at DESC LIMIT 1;
    -- The transaction that dropped the table holds its write lock until it has sent the rename.
    PERFORM coldfront._claim_iceberg_lock(v_kept.iceberg_table) WHERE FOUND;
    -- The background worker locks these rows in the same order.
    PERFORM FROM coldfront.pending_drop WHERE table_uuid = v_kept.table_uuid FOR UPDATE;
    SELECT * INTO v_kept FROM coldfront.kept_table WHERE table_uuid = v_kept.table_uuid FOR UPDATE;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: dropped table % does not exist', v_name USING ERRCODE = '42P01',
            HINT = 'The dropped tables that still have their files are listed in coldfront.dropped_tables.';
    ELSIF EXISTS (SELECT FROM coldfront.pending_drop WHERE table_uuid = v_kept.table_uuid AND dropped_in = pg_current_xact_id()) THEN
        RAISE EXCEPTION 'coldfront: table % was dropped in this transaction', v_name USING ERRCODE = '55000',
            HINT = 'Commit or roll back the transaction first.';
    ELSIF NOT coldfront._is_this_database(v_kept.dropped_by) OR v_kept.lake IS DISTINCT FROM coldfront._rest_lake_key() THEN
        RAISE EXCEPTION 'coldfront: dropped table % belongs to another database or catalog', v_name USING ERRCODE = '55000',
            HINT = 'If this database replaces the other one, or the catalog has a new address, run SELECT coldfront.take_over_dropped_tables().';
    ELSIF EXISTS (SELECT FROM coldfront.tiered_views WHERE table_uuid = v_kept.table_uuid) THEN
        RAISE EXCEPTION 'coldfront: the Iceberg table of dropped table % has been adopted', v_name USING ERRCODE = '55006',
            HINT = 'Release it first with coldfront.release_iceberg_table().';
    END IF;
    RETURN v_kept;
END
$$;

-- Returns the current name of a dropped table, or NULL if it is gone or another database has taken it over.
CREATE OR REPLACE FUNCTION coldfront._locate_kept_table(p coldfront.kept_table) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT f.ref FROM coldfront._find_lake_table(p.iceberg_table, p.table_uuid) AS f
     WHERE CASE WHEN p.lake IS NULL THEN coldfront._is_this_database(coldfront._marked_owner(p.table_uuid)) IS NOT FALSE
                ELSE f.token IS NULL OR f.token = p.token END;
$$;

CREATE OR REPLACE FUNCTION coldfront._forget_kept_table(p_uuid text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    DELETE FROM coldfront.pending_drop WHERE table_uuid = p_uuid;
    DELETE FROM coldfront.kept_table WHERE table_uuid = p_uuid;
$$;

-- Removes a dropped table when the transaction commits. p_ref is the result of _locate_kept_table.
CREATE OR REPLACE FUNCTION coldfront._purge_kept_table(p coldfront.kept_table, p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._forget_kept_table(p.table_uuid);
    IF p_ref IS NOT NULL THEN
        PERFORM coldfront._drop_lake_table(p_ref, true);
        RETURN;
    ELSIF p.lake IS NULL THEN
        PERFORM coldfront._drop_lake_table(p.stored_as, false);
    END IF;
    RAISE NOTICE 'coldfront: removed no files of dropped table %.%, because it is missing or another database has taken it over',
        quote_ident(p.schema_name), quote_ident(p.table_name);
END
$$;

CREATE OR REPLACE FUNCTION coldfront.purge_dropped_table(p_schema text, p_table text, p_uuid text DEFAULT NULL) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_kept coldfront.kept_table := coldfront._lock_kept_table(p_schema, p_table, p_uuid);
BEGIN
    IF p_uuid IS NULL AND (SELECT count(*) FROM coldfront.kept_table WHERE (schema_name, table_name) = (p_schema, p_table)) > 1 THEN
        RAISE EXCEPTION 'coldfront: more than one dropped table is named %.%', quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '42P09', HINT = 'Pass the table_uuid from coldfront.dropped_tables as p_uuid.';
    END IF;
    PERFORM coldfront._purge_kept_table(v_kept, coldfront._locate_kept_table(v_kept));
END
$$;
COMMENT ON FUNCTION coldfront.purge_dropped_table IS 'Removes the files of a dropped table without waiting for the recovery window';

CREATE OR REPLACE FUNCTION coldfront.take_over_dropped_tables() RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._reject_on_standby();
    UPDATE coldfront.kept_table AS k SET dropped_by = DEFAULT, lake = coldfront._rest_lake_key()
     WHERE k.lake IS NOT DISTINCT FROM coldfront._rest_lake_key() OR (coldfront._find_lake_table(k.iceberg_table, k.table_uuid)).ref IS NOT NULL;
    SELECT coldfront._mark_owner(stored_as) FROM coldfront.kept_table WHERE lake IS NULL;
$$;
COMMENT ON FUNCTION coldfront.take_over_dropped_tables IS
    'Makes this database the owner of its dropped tables, when a copy or a restored backup replaces the original';

-- Returns the next tables whose recovery window has passed. Their number is limited because each takes a lock.
CREATE OR REPLACE FUNCTION coldfront._expired_tables() RETURNS SETOF coldfront.kept_table
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM coldfront.kept_table AS k
     WHERE k.dropped_at <= (SELECT now() - coldfront._recovery_window()) AND k.retry_at <= now() AND coldfront._purge_time(k) <= now()
       AND NOT EXISTS (SELECT FROM coldfront.pending_drop AS d WHERE d.table_uuid = k.table_uuid)
     LIMIT 20;
$$;

CREATE OR REPLACE FUNCTION coldfront._purge_expired_tables() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_kept coldfront.kept_table;
    v_ref  text;
BEGIN
    -- Another server of a mesh may have adopted a table.
    UPDATE coldfront.kept_table SET expires = false WHERE expires AND table_uuid IN (SELECT table_uuid FROM coldfront.tiered_views);
    FOR v_kept IN SELECT * FROM coldfront.kept_table
                   WHERE expires AND table_uuid IN (SELECT table_uuid FROM coldfront._expired_tables()) FOR UPDATE SKIP LOCKED LOOP
        BEGIN
            v_ref := coldfront._locate_kept_table(v_kept);
            IF v_ref NOT IN (v_kept.stored_as, coldfront._dropped_name(v_kept.iceberg_table, v_kept.table_uuid)) THEN
                RAISE EXCEPTION 'it has been renamed to % and may be in use', v_ref USING ERRCODE = '55006';
            END IF;
            PERFORM coldfront._purge_kept_table(v_kept, v_ref);
        EXCEPTION WHEN OTHERS THEN
            UPDATE coldfront.kept_table SET error = SQLERRM, retry_at = now() + interval '5 minutes' WHERE table_uuid = v_kept.table_uuid;
            -- If the catalog or the engine is down, the other tables would fail too.
            EXIT WHEN SQLSTATE IN ('08001', '58000');
        END;
    END LOOP;
END
$$;
-- Functions that create and drop decoupled tables, which store all their rows in Iceberg.

CREATE OR REPLACE FUNCTION coldfront._iceberg_storage_type(p_type text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_iceberg_storage_type_wrapper';
COMMENT ON FUNCTION coldfront._iceberg_storage_type IS 'Returns the engine type that stores a PostgreSQL type, or raises an error if there is none';

-- Returns the type of a column with its declared dimensions, which format_type() omits.
CREATE OR REPLACE FUNCTION coldfront._declared_type(p_relation regclass, p_column name) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT format_type(atttypid, atttypmod) || repeat('[]', attndims - 1) FROM pg_attribute WHERE attrelid = p_relation AND attname = p_column;
$$;

CREATE OR REPLACE FUNCTION coldfront._nested_type(p_type text) RETURNS jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_nested_type_wrapper';

CREATE OR REPLACE FUNCTION coldfront._lake_definition(p_names text[], p_types text[], p_keys text[]) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_lake_definition_wrapper';

CREATE OR REPLACE FUNCTION coldfront._column_types(p_names text[], p_types text[])
    RETURNS TABLE ("position" integer, declared text, storage text, dimensions integer)
    LANGUAGE c STRICT SET quote_all_identifiers = off AS 'MODULE_PATHNAME', '_column_types_wrapper';

CREATE OR REPLACE FUNCTION coldfront._partition_clause(p_terms text[], p_names text[], p_types text[]) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_partition_clause_wrapper';

CREATE OR REPLACE FUNCTION coldfront._partition_checks(p_terms text[], p_names text[], p_types text[]) RETURNS text[]
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_partition_checks_wrapper';

CREATE OR REPLACE FUNCTION coldfront._table_ref(p_namespace text, p_table text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_table_ref_wrapper';

CREATE OR REPLACE FUNCTION coldfront._engine_ident(p_name text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_engine_ident_wrapper';

-- Maps a name to one that every Iceberg catalog accepts. A name that starts with a letter and contains only lower-case
-- letters, digits and underscores is unchanged. In any other name, special characters are replaced and a hash of the
-- original is appended. The name "main" is mapped too, because the engine has its own schema of that name.
CREATE OR REPLACE FUNCTION coldfront._lake_name(p_name text) RETURNS text
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN p_name ~ '^[a-z][a-z0-9_]*$' AND p_name <> 'main' THEN p_name
                ELSE 'x' || regexp_replace(lower(p_name), '[^a-z0-9_]', '_', 'g') || '_' || left(md5(p_name), 12) END;
$$;

CREATE OR REPLACE FUNCTION coldfront._drops_lake_table(p_ref text) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_drops_lake_table_wrapper';

-- Chooses the Iceberg name for a new table. A number, starting at p_number, is appended if the plain name is still used
-- by a relation that was renamed or moved, by a table that is being dropped, or by a dropped table that the catalog
-- cannot rename.
CREATE OR REPLACE FUNCTION coldfront._new_lake_name(p_schema text, p_table text, p_number bigint) RETURNS text
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name text := coldfront._lake_name(p_table);
    v_ref  text;
BEGIN
    LOOP
        v_ref := coldfront._table_ref(coldfront._lake_name(p_schema), v_name);
        EXIT WHEN coldfront._vacate_lake_name(v_ref);
        v_name := coldfront._lake_name(p_table) || '_' || p_number;
        p_number := p_number + 1;
    END LOOP;
    RETURN v_name;
END
$$;

-- Returns p_name if it is unused in the schema. Otherwise appends the first free number, truncating the name to fit 63
-- bytes.
CREATE OR REPLACE FUNCTION coldfront._unused_name(p_schema text, p_name text) RETURNS name
    LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_number integer;
BEGIN
    WHILE to_regclass(format('%I.%I', p_schema, concat(p_name, v_number))) IS NOT NULL LOOP
        v_number := coalesce(v_number, 0) + 1;
        WHILE octet_length(concat(p_name, v_number)) > 63 LOOP
            p_name := left(p_name, -1);
        END LOOP;
    END LOOP;
    RETURN concat(p_name, v_number);
END
$$;

-- Chooses the name for a new foreign table: schema.table, with a hash if that exceeds 63 bytes or a dot in either part
-- makes it ambiguous. A renamed relation keeps its foreign table, so the name may also need a number.
CREATE OR REPLACE FUNCTION coldfront._foreign_table_name(p_schema text, p_table text) RETURNS name
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._unused_name('coldfront_cold',
           CASE WHEN octet_length(p_schema) + octet_length(p_table) < 63 AND position('.' IN p_schema || p_table) = 0
                THEN p_schema || '.' || p_table
                ELSE left(regexp_replace(p_schema || '.' || p_table, '[^\x20-\x7e]', '_', 'g'), 46)
                     || '_' || left(md5(quote_ident(p_schema) || '.' || quote_ident(p_table)), 16) END);
$$;

-- Returns true for the column names that the engine or PostgreSQL uses to identify rows.
CREATE OR REPLACE FUNCTION coldfront._is_reserved_column(p_name text) RETURNS boolean
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT lower(p_name) IN ('filename', 'file_row_number', 'file_index', 'rowid', 'ctid', 'tableoid', 'xmin', 'xmax', 'cmin', 'cmax');
$$;

-- Each foreign table stores the name of its relation for use in messages. This refreshes those names after a rename.
CREATE OR REPLACE FUNCTION coldfront._name_cold_tables(p_schema name) RETURNS void
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    FOR v_entry IN SELECT v.* FROM coldfront.tiered_views AS v
                     JOIN pg_foreign_table AS f ON f.ftrelid = format('coldfront_cold.%I', v.foreign_table)::regclass
                    WHERE v.schema_name = p_schema
                      AND NOT format('relation=%s.%s', v.schema_name, v.table_name) = ANY (f.ftoptions) LOOP
        EXECUTE format('ALTER FOREIGN TABLE coldfront_cold.%I OPTIONS (SET relation %L)',
            v_entry.foreign_table, v_entry.schema_name || '.' || v_entry.table_name);
    END LOOP;
END
$$;

-- Checks that a relation with rows in Iceberg can be created under this name in this database.
CREATE OR REPLACE FUNCTION coldfront._check_new_relation(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF getdatabaseencoding() <> 'UTF8' THEN
        RAISE EXCEPTION 'coldfront: cold tables require database encoding UTF8, not %', getdatabaseencoding()
            USING ERRCODE = '0A000';
    END IF;
    IF octet_length(p_table) > 63 OR octet_length(p_schema) > 63 THEN
        RAISE EXCEPTION 'coldfront: name %.% is longer than 63 bytes', p_schema, p_table USING ERRCODE = '42622';
    END IF;
    PERFORM coldfront._refuse_place(p_schema);
    IF NOT EXISTS (SELECT FROM pg_namespace WHERE nspname = p_schema) THEN
        RAISE EXCEPTION 'schema "%" does not exist', p_schema USING ERRCODE = '3F000';
    END IF;
    IF EXISTS (SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
                WHERE n.nspname = p_schema AND c.relname = p_table) THEN
        RAISE EXCEPTION 'relation "%" already exists', p_table USING ERRCODE = '42P07';
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._check_column_names(p_names text[]) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_bad text;
BEGIN
    SELECT n INTO v_bad FROM unnest(p_names) AS n WHERE octet_length(n) NOT BETWEEN 1 AND 63 LIMIT 1;
    IF v_bad IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: column name "%" must be between 1 and 63 bytes long', v_bad USING ERRCODE = '42622';
    END IF;
    SELECT min(n) INTO v_bad FROM unnest(p_names) AS n GROUP BY lower(n) HAVING count(*) > 1 LIMIT 1;
    IF v_bad IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: column "%" specified more than once', v_bad
            USING ERRCODE = '42701', HINT = 'The lake does not distinguish column names that differ only in case.';
    END IF;
    SELECT n INTO v_bad FROM unnest(p_names) AS n
     WHERE coldfront._is_reserved_column(n) LIMIT 1;
    IF v_bad IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: column name "%" conflicts with a system column name', v_bad
            USING ERRCODE = '42939', HINT = 'The engine or PostgreSQL uses this name to identify rows. Choose a different name.';
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._check_collations(p_columns jsonb) RETURNS void
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_column record;
BEGIN
    FOR v_column IN SELECT e.value ->> 'name' AS name, e.value ->> 'type' AS type, e.value ->> 'collation' AS "collation"
                      FROM jsonb_array_elements(p_columns) AS e WHERE e.value ->> 'collation' IS NOT NULL LOOP
        IF to_regcollation(v_column."collation") IS NULL THEN
            RAISE EXCEPTION 'coldfront: collation % of column "%" does not exist', v_column."collation", v_column.name
                USING ERRCODE = '42704', HINT = 'Qualify the collation with its schema, and double-quote it as you would in SQL.';
        END IF;
        IF (SELECT typcollation = 0 FROM pg_type WHERE oid = to_regtype(v_column.type)) THEN
            RAISE EXCEPTION 'coldfront: column "%" cannot have a collation because type % is not collatable', v_column.name, v_column.type USING ERRCODE = '42804';
        END IF;
    END LOOP;
END
$$;

-- Creates and registers the Iceberg table and the foreign table of a relation, and returns the name of the latter. The caller
-- applies the sort order, which is passed only because it decides how its columns are stored.
CREATE OR REPLACE FUNCTION coldfront._create_storage(p_schema text, p_table text, p_columns jsonb, p_partition_cols text[], p_sort_by text[]) RETURNS name
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_lake_name  text;
    v_ref        text;
    v_foreign    name := coldfront._foreign_table_name(p_schema, p_table);
    v_names      text[];
    v_types      text[];
    v_bad        text;
    v_partition  text;
    v_storage    text;
    v_definition text;
    v_check      text;
BEGIN
    v_lake_name := coldfront._new_lake_name(p_schema, p_table, pg_current_xact_id()::text::bigint);
    v_ref := coldfront._table_ref(coldfront._lake_name(p_schema), v_lake_name);
    IF jsonb_typeof(p_columns) <> 'array' OR jsonb_array_length(p_columns) = 0 THEN
        RAISE EXCEPTION 'coldfront: p_columns must be a non-empty JSON array of {"name": …, "type": …} objects'
            USING ERRCODE = '22023';
    END IF;

    SELECT array_agg(e.value ->> 'name' ORDER BY e.ordinality), array_agg(e.value ->> 'type' ORDER BY e.ordinality)
      INTO v_names, v_types
      FROM jsonb_array_elements(p_columns) WITH ORDINALITY AS e;
    IF array_position(v_names, NULL) IS NOT NULL OR array_position(v_types, NULL) IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: every column must have a name and a type' USING ERRCODE = '22023';
    END IF;
    SELECT k INTO v_bad FROM jsonb_array_elements(p_columns) AS e, jsonb_object_keys(e) AS k
     WHERE k NOT IN ('name', 'type', 'collation', 'not_null', 'default', 'generated') LIMIT 1;
    IF v_bad IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: unrecognized key "%" in column definition', v_bad
            USING ERRCODE = '22023', HINT = 'Valid keys are name, type, collation, not_null, default and generated.';
    END IF;
    PERFORM coldfront._check_column_names(v_names);
    PERFORM coldfront._check_collations(p_columns);

    SELECT string_agg(format('%I %s', v_names[t."position"], t.declared) || coalesce(' COLLATE ' || to_regcollation(c.value ->> 'collation')::text, '')
               || CASE WHEN c.value ->> 'generated' IS NOT NULL
                       THEN format(' GENERATED ALWAYS AS (%s) STORED', c.value ->> 'generated') ELSE '' END
               || CASE WHEN c.value ->> 'default' IS NOT NULL THEN format(' DEFAULT %s', c.value ->> 'default') ELSE '' END
               || CASE WHEN (c.value ->> 'not_null')::boolean THEN ' NOT NULL' ELSE '' END
               || CASE WHEN t.dimensions IS NOT NULL
                       THEN format(' CHECK (cardinality(%I) = %s)', v_names[t."position"], t.dimensions) ELSE '' END,
               ', ' ORDER BY t."position")
      INTO v_definition
      FROM coldfront._column_types(v_names, v_types) AS t
      JOIN jsonb_array_elements(p_columns) WITH ORDINALITY AS c ON c.ordinality = t."position";

    v_partition := coldfront._partition_clause(coalesce(p_partition_cols, '{}'), v_names, v_types);
    v_storage := coldfront._lake_definition(v_names, v_types, '{}' || p_partition_cols || p_sort_by);
    PERFORM coldfront._claim_iceberg_lock(v_ref);
    PERFORM coldfront._free_lake_name(v_ref);
    PERFORM coldfront._create_namespace(coldfront._lake_name(p_schema));
    PERFORM coldfront._drop_abandoned_table(v_ref);
    PERFORM coldfront._note_token(v_ref);
    PERFORM coldfront._exec_iceberg_with_claim(v_ref,
        format('CREATE TABLE %s (%s)%s WITH %s', v_ref, v_storage, v_partition, coldfront._new_table_options(v_ref)));

    INSERT INTO coldfront.tiered_views (schema_name, table_name, iceberg_table, foreign_table, is_iceberg_only)
    VALUES (p_schema, p_table, v_ref, v_foreign, true);
    -- Default expressions are parsed under this function's search_path, so names in them must be schema-qualified.
    EXECUTE format('CREATE FOREIGN TABLE coldfront_cold.%I (%s) SERVER coldfront OPTIONS (namespace %L, table_name %L, relation %L)',
        v_foreign, v_definition, coldfront._lake_name(p_schema), v_lake_name, p_schema || '.' || p_table);
    FOREACH v_check IN ARRAY coldfront._partition_checks(coalesce(p_partition_cols, '{}'), v_names, v_types) LOOP
        EXECUTE format('ALTER FOREIGN TABLE coldfront_cold.%I ADD CHECK (%s)', v_foreign, v_check);
    END LOOP;
    RETURN v_foreign;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._create_decoupled(p_schema text, p_table text, p_columns jsonb, p_partition_cols text[], p_sort_by text[]) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_foreign name;
    v_column  record;
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF p_schema IS NULL OR p_table IS NULL OR p_columns IS NULL THEN
        RAISE EXCEPTION 'coldfront: schema, table and columns must not be NULL' USING ERRCODE = '22004';
    END IF;
    PERFORM coldfront._check_new_relation(p_schema, p_table);
    v_foreign := coldfront._create_storage(p_schema, p_table, p_columns, p_partition_cols, p_sort_by);
    EXECUTE format('CREATE VIEW %I.%I AS SELECT %s FROM coldfront_cold.%I', p_schema, p_table,
        (SELECT string_agg(quote_ident(c.value ->> 'name'), ', ' ORDER BY c.ordinality) FROM jsonb_array_elements(p_columns) WITH ORDINALITY AS c), v_foreign);
    -- INSERT uses the defaults of the underlying table, but UPDATE … SET c = DEFAULT needs them on the view.
    FOR v_column IN SELECT e.value ->> 'name' AS name, e.value ->> 'default' AS expression
                      FROM jsonb_array_elements(p_columns) AS e WHERE e.value ->> 'default' IS NOT NULL LOOP
        EXECUTE format('ALTER VIEW %I.%I ALTER COLUMN %I SET DEFAULT %s', p_schema, p_table, v_column.name, v_column.expression);
    END LOOP;
    PERFORM coldfront._for_owner(format('%I.%I', p_schema, p_table)::regclass, '_add_base_table');
END
$$;

CREATE OR REPLACE FUNCTION coldfront.create_iceberg_table(
    p_schema text, p_table text, p_columns jsonb, p_partition_cols text[] DEFAULT NULL) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._create_decoupled(p_schema, p_table, p_columns, p_partition_cols, NULL);
END
$$;
COMMENT ON FUNCTION coldfront.create_iceberg_table(text, text, jsonb, text[]) IS
    'Creates an Iceberg table, and a view of the same name through which it is read and written';

-- This is an overload because privileges, dumps and stored expressions name the signature above.
CREATE OR REPLACE FUNCTION coldfront.create_iceberg_table(
    p_schema coldfront.overload_text, p_table text, p_columns jsonb, p_partition_cols text[] DEFAULT NULL, p_write_path text DEFAULT 'lake')
    RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF (p_write_path IN ('lake', 'wal')) IS NOT TRUE THEN
        RAISE EXCEPTION 'coldfront: p_write_path of %.% must be "lake" or "wal"', p_schema, p_table USING ERRCODE = '22023';
    END IF;
    PERFORM coldfront._create_decoupled(p_schema, p_table, p_columns, p_partition_cols, NULL);
    IF p_write_path = 'wal' THEN
        PERFORM coldfront.set_write_path(p_schema, p_table, 'wal');
    END IF;
END
$$;
COMMENT ON FUNCTION coldfront.create_iceberg_table(coldfront.overload_text, text, jsonb, text[], text) IS
    'Creates an Iceberg table and its view on the given write path';

-- With p_cascade, objects that depend on the relation are dropped too. DROP TABLE passes NULL for p_purge, which keeps
-- the files for the recovery window. Those of an adopted table may belong to another program, so they do not expire.
CREATE OR REPLACE FUNCTION coldfront._drop_relation(p_schema text, p_table text, p_purge boolean, p_cascade boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry    coldfront.tiered_views;
    v_spared   boolean;
    v_expires  boolean;
    v_purge    boolean;
    v_is_kept  boolean := false;
    v_is_view  boolean;
    v_behavior text := CASE WHEN p_cascade THEN 'CASCADE' ELSE 'RESTRICT' END;
BEGIN
    PERFORM coldfront._reject_on_standby();
    SELECT * INTO v_entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: relation %.% is not registered', p_schema, p_table
            USING ERRCODE = '42P01', HINT = 'Registered relations are listed in coldfront.tiered_views. Use DROP TABLE for an ordinary table.';
    END IF;
    PERFORM coldfront._refuse_adopted(v_entry);
    IF NOT v_entry.is_iceberg_only THEN
        PERFORM coldfront._untier(v_entry, p_purge);
        RETURN;
    END IF;
    -- For a partitioned tiered table, the same call would keep the hot rows.
    PERFORM coldfront._refuse_row_tiers(v_entry, 'drop its Iceberg table') WHERE p_purge IS NOT NULL;
    IF current_setting('transaction_read_only')::boolean THEN
        RAISE EXCEPTION 'coldfront: cannot drop %.% in a read-only transaction', p_schema, p_table USING ERRCODE = '25006';
    END IF;
    -- The view comes first (see _use_view). The other two locks wait for the compactor, which does not lock the view.
    PERFORM coldfront._lock_relation(coldfront._view_of(v_entry));
    v_is_view := NOT EXISTS (SELECT FROM pg_class WHERE oid = coldfront._view_of(v_entry) AND relkind = 'r');
    PERFORM coldfront._lock_relation(coldfront._base_table(v_entry.foreign_table));
    IF NOT p_purge THEN
        PERFORM coldfront._refuse_undrained(v_entry.foreign_table, format('%I.%I', p_schema, p_table));
    END IF;
    PERFORM coldfront._lock_changes(v_entry.iceberg_table, coldfront._wal_table(v_entry.iceberg_table));
    PERFORM coldfront._claim_iceberg_lock(v_entry.iceberg_table);
    v_expires := p_purge IS NULL AND NOT EXISTS (SELECT FROM pg_foreign_table
        WHERE ftrelid = format('coldfront_cold.%I', v_entry.foreign_table)::regclass AND 'padded=true' = ANY (ftoptions));
    v_purge := coalesce(p_purge, v_expires AND coldfront._recovery_window() = '0');
    v_spared := coldfront._drop_spares(v_entry.iceberg_table, p_purge IS NOT FALSE);
    IF NOT (v_spared OR v_purge) THEN
        v_is_kept := coldfront._keep_relation(v_entry, p_expires => p_purge IS NULL);
        UPDATE coldfront.kept_table SET expires = v_expires WHERE table_uuid = (SELECT uuid FROM coldfront._identify(v_entry.iceberg_table))
           AND p_purge IS NULL AND NOT v_expires;
    END IF;
    -- The DDL guard allows the view to be dropped once its registry row is gone.
    DELETE FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    IF v_is_view THEN
        PERFORM coldfront._drop_view(v_entry, v_behavior, false);
    -- DROP TABLE goes on to drop a real table itself, together with the other tables that it names.
    ELSIF p_purge IS NOT NULL THEN
        EXECUTE format('DROP TABLE %I.%I %s', p_schema, p_table, v_behavior);
    END IF;
    EXECUTE format('DROP FOREIGN TABLE coldfront_cold.%I %s', v_entry.foreign_table, v_behavior);
    PERFORM coldfront._drop_delta(v_entry.foreign_table, true), coldfront._forget_drains(v_entry.iceberg_table);
    IF v_spared THEN
        RAISE NOTICE 'coldfront: dropped %.%; its Iceberg table % belongs to another database and was kept', p_schema, p_table, v_entry.iceberg_table;
    ELSIF coldfront._drop_lake_table(v_entry.iceberg_table, v_purge) THEN
        RAISE NOTICE 'coldfront: dropped %.% and its Iceberg table%', p_schema, p_table,
            CASE WHEN v_purge THEN '; the catalog removes the stored objects'
                 WHEN NOT v_is_kept THEN ''
                 WHEN v_expires THEN '; its files are kept for ' || current_setting('coldfront.recovery_window')
                 ELSE '; its files are kept until coldfront.purge_dropped_table() is called' END;
    ELSE
        RAISE NOTICE 'coldfront: dropped %.%; its Iceberg table % was already missing from the catalog', p_schema, p_table, v_entry.iceberg_table;
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront.drop_iceberg_table(p_schema text, p_table text, p_purge boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF p_purge IS NULL THEN
        RAISE EXCEPTION 'coldfront: p_purge must be true (delete the files) or false (keep them)' USING ERRCODE = '22004';
    END IF;
    PERFORM coldfront._drop_relation(p_schema, p_table, p_purge, false);
END
$$;
COMMENT ON FUNCTION coldfront.drop_iceberg_table IS 'Drops a registered relation and its Iceberg table';
-- Adopting an existing Iceberg table as a relation, and releasing a relation without changing its Iceberg table.

-- Returns the default PostgreSQL type for an engine type, or NULL if there is none. Several PostgreSQL types can share
-- one Iceberg type, so the p_types argument of adopt_iceberg_table can override the default.
CREATE OR REPLACE FUNCTION coldfront._type_of_storage(p_storage text) RETURNS text
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE p_storage
               WHEN 'BOOLEAN' THEN 'boolean' WHEN 'INTEGER' THEN 'integer' WHEN 'BIGINT' THEN 'bigint' WHEN 'FLOAT' THEN 'real'
               WHEN 'DOUBLE' THEN 'double precision' WHEN 'DATE' THEN 'date' WHEN 'TIME' THEN 'time' WHEN 'TIMESTAMP' THEN 'timestamp'
               WHEN 'TIMESTAMP WITH TIME ZONE' THEN 'timestamptz' WHEN 'TIMESTAMPTZ' THEN 'timestamptz' WHEN 'VARCHAR' THEN 'text'
               WHEN 'UUID' THEN 'uuid' WHEN 'BLOB' THEN 'bytea' WHEN 'FLOAT[]' THEN 'vector'
               ELSE 'numeric' || substring(p_storage FROM '^DECIMAL(\(\d+,\d+\))$') END;
$$;

-- Whether a new column of a PostgreSQL type would have this engine type. The engine normalizes the spelling.
CREATE OR REPLACE FUNCTION coldfront._is_stored_as(p_type text, p_storage text) RETURNS boolean
    LANGUAGE sql STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT r ->> 'storage' = p_storage
      FROM coldfront.query(format('SELECT typeof(CAST(NULL AS %s)) AS storage', coldfront._iceberg_storage_type(p_type))) AS r;
$$;

-- Returns the columns of an Iceberg table in order, with their PostgreSQL types. Nested columns (lists, structs and
-- maps) are read as jsonb, unless p_types names the array or composite type that would be stored in the same way.
CREATE OR REPLACE FUNCTION coldfront._lake_columns(p_ref text, p_types jsonb) RETURNS TABLE (name text, type text, not_null boolean, is_nested boolean)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_column record;
    v_wanted text;
    v_own    text;
BEGIN
    FOR v_column IN SELECT r ->> 'column_name' AS name, r ->> 'column_type' AS storage, r ->> 'null' = 'NO' AS required
                      FROM coldfront.query(format('DESCRIBE %s', p_ref)) AS r LOOP
        v_wanted := p_types ->> v_column.name;
        v_own := coldfront._type_of_storage(v_column.storage);
        is_nested := v_own IS NULL AND v_column.storage ~ '(^(STRUCT|MAP)\(|\]$)';
        IF is_nested AND coldfront._is_stored_as(v_wanted, v_column.storage) THEN
            v_own := v_wanted;
            is_nested := false;
        ELSIF is_nested THEN
            v_own := 'jsonb';
        ELSIF v_own IS NULL THEN
            RAISE EXCEPTION 'coldfront: column "%" of % has type %, which has no PostgreSQL equivalent', v_column.name, p_ref, v_column.storage
                USING ERRCODE = '0A000', HINT = 'Use coldfront.query() to read this table.';
        END IF;
        name := v_column.name;
        type := coalesce(v_wanted, v_own);
        not_null := v_column.required;
        -- An array or a composite type may also be stored as text.
        IF type <> v_own AND v_own IS DISTINCT FROM coalesce(coldfront._type_of_storage(coldfront._iceberg_storage_type(v_wanted)), 'text') THEN
            RAISE EXCEPTION 'coldfront: column "%" of % has type % and cannot be read as %', v_column.name, p_ref, v_column.storage, v_wanted
                USING ERRCODE = '42846', HINT = format('Omit the column from p_types to read it as %s.', v_own);
        END IF;
        RETURN NEXT;
    END LOOP;
END
$$;

-- Raises an error if the relation is read-only on this server: it was adopted that way, or another server tiers it.
CREATE OR REPLACE FUNCTION coldfront._refuse_adopted(p_entry coldfront.tiered_views) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT p_entry.is_writable THEN
        RAISE EXCEPTION 'coldfront: "%.%" is adopted read-only', p_entry.schema_name, p_entry.table_name
            USING ERRCODE = '25006',
                  HINT = 'Release it with coldfront.release_iceberg_table() and adopt again with p_writable => true. '
                         'If another server of the mesh tiers this table, write to it on that server.';
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._refuse_write() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._refuse_adopted(v) FROM coldfront.tiered_views AS v WHERE v.foreign_table = TG_TABLE_NAME;
    RETURN NULL;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._make_read_only(p_foreign_table name) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    EXECUTE format('CREATE TRIGGER read_only BEFORE INSERT OR UPDATE OR DELETE ON coldfront_cold.%I FOR EACH STATEMENT EXECUTE FUNCTION coldfront._refuse_write()',
        p_foreign_table);
END
$$;

CREATE OR REPLACE FUNCTION coldfront.adopt_iceberg_table(p_schema text, p_table text, p_namespace text DEFAULT NULL, p_writable boolean DEFAULT false,
    p_types jsonb DEFAULT NULL) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_namespace  text := coalesce(p_namespace, p_schema);
    v_ref        text := coldfront._table_ref(v_namespace, p_table);
    v_foreign    name := coldfront._foreign_table_name(p_schema, p_table);
    v_entry      coldfront.tiered_views;
    v_names      text[];
    v_types      text[];
    v_required   boolean[];
    v_obstacle   text;
    v_format     text;
    v_unknown    text;
    v_definition text;
    v_select     text;
    v_nested     text[];
    v_vectors    text[];
    v_column     text;
    v_check      text;
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF p_schema IS NULL OR p_table IS NULL OR p_writable IS NULL THEN
        RAISE EXCEPTION 'coldfront: schema, table and p_writable must not be NULL' USING ERRCODE = '22004';
    END IF;
    SELECT * INTO v_entry FROM coldfront.tiered_views WHERE iceberg_table = v_ref;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: Iceberg table % is already registered as %.%', v_ref, quote_ident(v_entry.schema_name), quote_ident(v_entry.table_name)
            USING ERRCODE = '42710', HINT = 'Release it first with coldfront.release_iceberg_table().';
    END IF;
    PERFORM coldfront._check_new_relation(p_schema, p_table), coldfront._free_lake_name(v_ref), coldfront._await_relocation();
    PERFORM coldfront._adopt_kept_table(v_ref, p_writable);
    SELECT array_agg(c.name), array_agg(c.type), array_agg(c.not_null), coalesce(array_agg(c.name) FILTER (WHERE c.is_nested), '{}')
      INTO v_names, v_types, v_required, v_nested
      FROM coldfront._lake_columns(v_ref, coalesce(p_types, '{}')) AS c;
    -- The cluster columns of vector indexes stay hidden.
    v_vectors := ARRAY(SELECT v.name FROM unnest(v_names, v_types) WITH ORDINALITY AS v (name, type, number)
                        WHERE CASE WHEN v_types[array_position(v_names, '_cf_vec_list_' || v.name)] = 'integer'
                                   THEN coldfront._iceberg_storage_type(v.type) = 'FLOAT[]' END ORDER BY v.number);
    SELECT array_agg(c.name), array_agg(c.type), array_agg(c.not_null) INTO v_names, v_types, v_required
      FROM unnest(v_names, v_types, v_required) AS c (name, type, not_null)
     WHERE c.name NOT IN (SELECT '_cf_vec_list_' || unnest(v_vectors));
    SELECT k INTO v_unknown FROM jsonb_object_keys(p_types) AS k WHERE k <> ALL (v_names) LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: % has no column "%", which p_types specifies', v_ref, v_unknown USING ERRCODE = '42703';
    END IF;
    PERFORM coldfront._check_column_names(v_names);
    SELECT upper(r ->> 'value') INTO v_format
      FROM coldfront.query(format('SELECT value FROM iceberg_table_properties(%L) WHERE key = ''write.format.default''', v_ref)) AS r;
    IF v_format <> 'PARQUET' THEN
        RAISE EXCEPTION 'coldfront: cannot adopt % because its file format is %', v_ref, v_format
            USING ERRCODE = '0A000', HINT = 'Set the table property write.format.default to parquet and rewrite the files with the program that created them.';
    END IF;
    IF p_writable THEN
        v_obstacle := coalesce('has lists, structs or maps: ' || nullif(array_to_string(v_nested, ', '), ''), coldfront._lake_obstacle(v_ref));
        IF v_obstacle IS NOT NULL THEN
            RAISE EXCEPTION 'coldfront: cannot adopt % as writable because it %', v_ref, v_obstacle
                USING ERRCODE = '0A000', HINT = concat('Adopt it without p_writable for read-only access.',
                    CASE WHEN v_nested <> '{}' THEN ' To write a list or a struct, give it an array or composite type in p_types.' END);
        END IF;
        IF coldfront._is_foreign(v_ref, coldfront._lake_token(v_ref)) THEN
            RAISE EXCEPTION 'coldfront: cannot adopt % as writable because another database archives to it', v_ref
                USING ERRCODE = '55000', HINT = 'Release it in that database with coldfront.release_iceberg_table(), or adopt it without p_writable for read-only access. '
                    'If that database no longer exists, remove the table property coldfront.owner with any Iceberg client.';
        END IF;
    END IF;
    SELECT string_agg(quote_ident(v_names[t."position"]), ', ' ORDER BY t."position"),
           string_agg(format('%I %s', v_names[t."position"], t.declared) || CASE WHEN v_required[t."position"] THEN ' NOT NULL' ELSE '' END
               || CASE WHEN t.dimensions IS NOT NULL THEN format(' CHECK (cardinality(%I) = %s)', v_names[t."position"], t.dimensions) ELSE '' END,
               ', ' ORDER BY t."position")
      INTO v_select, v_definition FROM coldfront._column_types(v_names, v_types) AS t;
    INSERT INTO coldfront.tiered_views (schema_name, table_name, iceberg_table, foreign_table, is_iceberg_only, is_writable, table_uuid, vec_columns)
    VALUES (p_schema, p_table, v_ref, v_foreign, true, p_writable, coldfront._lake_uuid(v_ref), v_vectors);
    INSERT INTO coldfront.lake_token (iceberg_table, tokens) VALUES (v_ref, '{}') ON CONFLICT DO NOTHING;
    EXECUTE format('CREATE FOREIGN TABLE coldfront_cold.%I (%s) SERVER coldfront OPTIONS (namespace %L, table_name %L, relation %L, padded ''true'')',
        v_foreign, v_definition, v_namespace, p_table, p_schema || '.' || p_table);
    FOREACH v_column IN ARRAY v_nested LOOP
        EXECUTE format('ALTER FOREIGN TABLE coldfront_cold.%I ALTER COLUMN %I OPTIONS (ADD nested ''true'')', v_foreign, v_column);
    END LOOP;
    FOREACH v_check IN ARRAY coldfront._lake_length_checks(v_ref) LOOP
        EXECUTE format('ALTER FOREIGN TABLE coldfront_cold.%I ADD CHECK (%s)', v_foreign, v_check);
    END LOOP;
    EXECUTE format('CREATE VIEW %I.%I AS SELECT %s FROM coldfront_cold.%I', p_schema, p_table, v_select, v_foreign);
    IF p_writable THEN
        PERFORM coldfront._for_owner(format('%I.%I', p_schema, p_table)::regclass, '_add_base_table');
    ELSE
        PERFORM coldfront._make_read_only(v_foreign);
    END IF;
END
$$;
COMMENT ON FUNCTION coldfront.adopt_iceberg_table IS 'Registers an existing Iceberg table as a read-only or writable relation';

CREATE OR REPLACE FUNCTION coldfront.release_iceberg_table(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    PERFORM coldfront._reject_on_standby();
    SELECT * INTO v_entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: relation %.% is not registered', quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '42P01', HINT = 'Registered relations are listed in coldfront.tiered_views.';
    END IF;
    IF NOT v_entry.is_iceberg_only THEN
        RAISE EXCEPTION 'coldfront: cannot release tiered table %.% because its Iceberg table holds only some of its rows', quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '0A000', HINT = 'Use coldfront-archiver restore to move the cold rows back to PostgreSQL.';
    END IF;
    PERFORM coldfront._refuse_row_tiers(v_entry, 'release its Iceberg table');
    IF coldfront._is_lost(v_entry.iceberg_table) THEN
        PERFORM coldfront._lock_relation(coldfront._view_of(v_entry));
        PERFORM coldfront._refuse_undrained(v_entry.foreign_table, format('%I.%I', p_schema, p_table));
    ELSIF coldfront._write_path(v_entry.foreign_table) = 'wal' THEN
        PERFORM coldfront.set_write_path(p_schema, p_table, 'lake');
    END IF;
    PERFORM coldfront._disown(v_entry.iceberg_table);
    -- The DDL guard allows the relation to be dropped once its registry row is gone.
    DELETE FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    IF coldfront._is_real(coldfront._view_of(v_entry)) THEN
        EXECUTE format('DROP TABLE %I.%I', p_schema, p_table);
    ELSE
        PERFORM coldfront._drop_view(v_entry, 'RESTRICT', false);
    END IF;
    EXECUTE format('DROP FOREIGN TABLE coldfront_cold.%I', v_entry.foreign_table);
    PERFORM coldfront._drop_delta(v_entry.foreign_table, false);
END
$$;
COMMENT ON FUNCTION coldfront.release_iceberg_table IS 'Removes a relation from PostgreSQL and keeps its Iceberg table with all rows';
-- The write paths. Recent changes are stored in a real table and its delta until a drain moves them to the lake. See
-- extension/src/delta.

CREATE SCHEMA IF NOT EXISTS coldfront_delta;
COMMENT ON SCHEMA coldfront_delta IS 'ColdFront: rows of cold relations that are not in the lake yet';
GRANT USAGE, CREATE ON SCHEMA coldfront_delta TO coldfront_admin;

CREATE OR REPLACE FUNCTION coldfront._drain(p_foreign_table oid) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_drain_wrapper';

CREATE OR REPLACE FUNCTION coldfront._has_rows(p_delta oid) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_has_rows_wrapper';

-- Like _has_rows, without the stubs of rows that were only locked.
CREATE OR REPLACE FUNCTION coldfront._has_changes(p_delta oid) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_has_changes_wrapper';

-- Whether a watermark token needs the next drain to commit its mark, even if the delta is empty.
CREATE OR REPLACE FUNCTION coldfront._owes_mark(p_delta oid) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_owes_mark_wrapper';

-- Makes COMMIT begin a new epoch of the table if its write path is a different one by then.
CREATE OR REPLACE FUNCTION coldfront._note_write_path(p_foreign_table oid) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_note_write_path_wrapper';

-- Returns the size and age of a delta's undrained rows, and the number and total duration of drains since server start.
CREATE OR REPLACE FUNCTION coldfront._delta_status(p_delta oid, OUT rows bigint, OUT bytes bigint, OUT since timestamptz, OUT drains bigint,
                                                   OUT seconds double precision) RETURNS SETOF record
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_delta_status_wrapper';

-- Reports the drains that have failed since the last successful one. Returns no row if none has failed.
CREATE OR REPLACE FUNCTION coldfront._failing_drains(p_delta oid, OUT drains bigint, OUT since timestamptz, OUT cause text) RETURNS SETOF record
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_failing_drains_wrapper';

-- Describes those failures in a message. Returns NULL if the delta is empty, because they no longer matter then.
CREATE OR REPLACE FUNCTION coldfront._drain_trouble(p_delta regclass) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('drains have been failing since %s (%s failed): %s', date_trunc('second', since), drains, cause)
      FROM coldfront._failing_drains(p_delta) WHERE coldfront._has_rows(p_delta);
$$;

-- Returns the process IDs of open transactions that block a drain because they have changed or locked rows.
CREATE OR REPLACE FUNCTION coldfront._drain_held_up_by(p_ref text) RETURNS integer[]
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT array_agg(pid ORDER BY pid) FROM pg_locks
     WHERE locktype = 'advisory' AND database = 0 AND objsubid = 1 AND mode = 'ShareLock' AND granted
       AND hashtextextended('coldfront_rows:' || p_ref, 0) = (classid::bigint << 32 | objid::bigint);
$$;

-- Removes a table's rows from coldfront.delta_base, so that they cannot affect a later table of the same name.
CREATE OR REPLACE FUNCTION coldfront._forget_drains(p_ref text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_forget_drains_wrapper';

-- Invalidates the cached plans of a relation, which depend on whether it has a delta.
CREATE OR REPLACE FUNCTION coldfront._forget_plans(p_foreign_table oid) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_forget_plans_wrapper';

-- Returns the delta of a foreign table, or NULL if it has no real table.
CREATE OR REPLACE FUNCTION coldfront._delta(p_foreign_table name) RETURNS regclass
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT to_regclass(format('coldfront_delta.%I', p_foreign_table));
$$;

-- A real table has a delta on both write paths, so an option of its foreign table marks the path "lake".
CREATE OR REPLACE FUNCTION coldfront._write_path(p_foreign_table name) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN coldfront._delta(p_foreign_table) IS NULL OR EXISTS (
                    SELECT FROM pg_foreign_table JOIN pg_class AS c ON c.oid = ftrelid
                     WHERE (c.relnamespace, c.relname) = ('coldfront_cold'::regnamespace, p_foreign_table) AND 'write_path=lake' = ANY (ftoptions))
                THEN 'lake' ELSE 'wal' END;
$$;

CREATE OR REPLACE FUNCTION coldfront._mark_write_path(p_foreign_table name, p_path text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._unguarded(format('ALTER FOREIGN TABLE coldfront_cold.%I OPTIONS (%s)', p_foreign_table,
                                        CASE p_path WHEN 'lake' THEN $o$ADD write_path 'lake'$o$ ELSE 'DROP write_path' END));
END
$$;

-- Returns the OPTIONS clause that gives a foreign table or a column these options, or NULL.
CREATE OR REPLACE FUNCTION coldfront._options_clause(p_options text[]) RETURNS text
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT ' OPTIONS (' || string_agg(format('%I %L', option_name, option_value), ', ') || ')' FROM pg_options_to_table(p_options);
$$;

-- Returns the COLLATE clause for a column definition, or an empty string for the type's default collation.
CREATE OR REPLACE FUNCTION coldfront._collate(p_type oid, p_collation oid) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN typcollation <> p_collation THEN format(' COLLATE %s', p_collation::regcollation) ELSE '' END FROM pg_type WHERE oid = p_type;
$$;

-- The lake stores a domain over char(n) with its padding, unlike char(n) itself, so the delta of an earlier release needs a
-- domain for it too.
DO $$
BEGIN
    IF pg_catalog.to_regtype('coldfront.padded_char') IS NULL THEN
        CREATE DOMAIN coldfront.padded_char AS pg_catalog.bpchar;
    END IF;
END
$$;

-- Returns the columns of a relation after the first p_behind, with the types that they have in the delta of an
-- earlier release. Domains are replaced by their base types, because a tombstone is NULL in every column.
CREATE OR REPLACE FUNCTION coldfront._delta_columns(p_relation regclass, p_behind integer, OUT name name, OUT type text, OUT "position" smallint) RETURNS SETOF record
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH RECURSIVE resolved AS (
        SELECT attname, attnum, attcollation, atttypid AS type, atttypmod AS modifier, false AS is_domain
          FROM pg_attribute WHERE attrelid = p_relation AND attnum > p_behind AND NOT attisdropped
        UNION ALL
        SELECT r.attname, r.attnum, r.attcollation, t.typbasetype, t.typtypmod, true
          FROM resolved AS r JOIN pg_type AS t ON t.oid = r.type AND t.typtype = 'd')
    SELECT r.attname, CASE WHEN r.is_domain AND r.type = 'bpchar'::regtype THEN 'coldfront.padded_char' ELSE format_type(r.type, r.modifier) END
                      || coldfront._collate(r.type, r.attcollation), r.attnum
      FROM resolved AS r JOIN pg_type AS t ON t.oid = r.type AND t.typtype <> 'd';
$$;

-- Convert deltas created by release 0.2.0, which used the domains themselves.
DO $$
DECLARE
    v_statement text;
BEGIN
    FOR v_statement IN
        SELECT format('ALTER TABLE %s %s', d.delta, string_agg(format('ALTER COLUMN %I TYPE %s', c.name, c.type), ', '))
          FROM coldfront.tiered_views AS v, coldfront._delta(v.foreign_table) AS d (delta), coldfront._delta_columns(d.delta, 3) AS c,
               pg_catalog.pg_attribute AS a JOIN pg_catalog.pg_type AS t ON t.oid = a.atttypid
         WHERE a.attrelid = d.delta AND a.attnum = c."position" AND t.typtype = 'd' AND t.oid <> 'coldfront.padded_char'::regtype
         GROUP BY d.delta
    LOOP
        EXECUTE v_statement;
    END LOOP;
END
$$;

-- Drops the delta if it exists. Unless p_purge is set, the DDL guard rejects this while the delta contains rows.
CREATE OR REPLACE FUNCTION coldfront._drop_delta(p_foreign_table name, p_purge boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._delta(p_foreign_table) IS NULL THEN
        RETURN;
    END IF;
    IF p_purge THEN
        EXECUTE format('TRUNCATE coldfront_delta.%I', p_foreign_table);
    END IF;
    EXECUTE format('DROP TABLE coldfront_delta.%I', p_foreign_table);
END
$$;

-- Raises an error if the delta contains rows, for operations that would lose them.
CREATE OR REPLACE FUNCTION coldfront._refuse_undrained(p_foreign_table name, p_relation text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._has_changes(coldfront._delta(p_foreign_table)) THEN
        RAISE EXCEPTION 'coldfront: % has cold rows that have not been drained to the lake', p_relation
            USING ERRCODE = '55000', HINT = format('Run SELECT coldfront.drain(%L) first.', p_relation);
    END IF;
END
$$;

-- Switches a relation to the other write path. The caller holds an exclusive lock on it.
CREATE OR REPLACE FUNCTION coldfront._switch_write_path(p_foreign_table name, p_path text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_foreign regclass := format('coldfront_cold.%I', p_foreign_table);
BEGIN
    IF p_path = 'lake' THEN
        PERFORM coldfront._drain(v_foreign);
        -- On this path, DDL assumes that no snapshot still needs the stubs.
        PERFORM coldfront._note_cutover(coldfront._ref_of(v_foreign), pg_current_xact_id()::xid::text::bigint);
    END IF;
    PERFORM coldfront._mark_write_path(p_foreign_table, p_path), coldfront._forget_plans(v_foreign);
END
$$;

CREATE OR REPLACE FUNCTION coldfront.set_write_path(p_schema text, p_table text, p_path text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry   coldfront.tiered_views;
    v_foreign regclass;
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF p_path IS NULL OR p_path NOT IN ('lake', 'wal') THEN
        RAISE EXCEPTION 'coldfront: invalid write path "%"', p_path USING ERRCODE = '22023', HINT = 'Valid write paths are "lake" and "wal".';
    END IF;
    SELECT * INTO v_entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: relation %.% is not registered', quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '42P01', HINT = 'Registered relations are listed in coldfront.tiered_views.';
    END IF;
    PERFORM coldfront._refuse_adopted(v_entry);
    PERFORM coldfront._refuse_row_tiers(v_entry, 'use the write path lake') WHERE p_path = 'lake';
    PERFORM coldfront._use_view(v_entry), coldfront._convert_if_view(v_entry);
    v_foreign := format('coldfront_cold.%I', v_entry.foreign_table)::regclass;
    -- The writers of a real table need not lock its foreign table.
    PERFORM coldfront._lock_relation(coldfront._heap_part(v_entry.foreign_table)), coldfront._lock_relation(v_foreign);
    IF p_path = coldfront._write_path(v_entry.foreign_table) THEN
        RETURN;
    END IF;
    PERFORM coldfront._note_write_path(v_foreign);
    PERFORM coldfront._switch_write_path(v_entry.foreign_table, p_path);
    -- This update fires publish_relation, which replicates the change to the other servers.
    UPDATE coldfront.tiered_views SET iceberg_table = iceberg_table WHERE iceberg_table = v_entry.iceberg_table;
END
$$;
COMMENT ON FUNCTION coldfront.set_write_path IS
    'Sets the write path of a relation: "lake" writes to Iceberg at each COMMIT; "wal" writes to PostgreSQL and drains to Iceberg in batches';

CREATE OR REPLACE FUNCTION coldfront.drain(p_relation regclass) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    PERFORM coldfront._reject_on_standby();
    SELECT v.* INTO v_entry FROM coldfront.tiered_views AS v
      JOIN pg_class AS c ON c.relname = v.table_name JOIN pg_namespace AS n ON n.oid = c.relnamespace AND n.nspname = v.schema_name
     WHERE c.oid = p_relation;
    PERFORM coldfront._use_view(v_entry);
    IF coldfront._write_path(v_entry.foreign_table) IS DISTINCT FROM 'wal' THEN
        RAISE EXCEPTION 'coldfront: cannot drain relation % because it does not use the write path wal', p_relation
            USING ERRCODE = '55000', HINT = 'Its rows reach the lake at COMMIT. Use coldfront.set_write_path() to change that.';
    END IF;
    IF NOT (coldfront._has_rows(coldfront._delta(v_entry.foreign_table)) OR coldfront._owes_mark(coldfront._delta(v_entry.foreign_table))) THEN
        PERFORM coldfront._publish_pending(v_entry.iceberg_table);
        RETURN 0;
    ELSIF coldfront._is_being_restored(v_entry.iceberg_table, 'tiered_views') THEN
        -- The dump may have cold rows that replace these, which must then not reach the original's table.
        RAISE NOTICE 'coldfront: % is not drained until the session that restores it has ended', p_relation;
        RETURN 0;
    END IF;
    PERFORM coldfront._lock_changes(v_entry.iceberg_table, coldfront._wal_table(v_entry.iceberg_table));
    PERFORM coldfront._refuse_foreign(v_entry.iceberg_table);
    RETURN coldfront._drain(format('coldfront_cold.%I', v_entry.foreign_table)::regclass);
END
$$;
COMMENT ON FUNCTION coldfront.drain IS
    'Moves the undrained rows of a relation to the lake and returns their number';

-- Blocks updates and deletes on a table until the transaction ends. Returns true if the delta contains changes that
-- refer to rows in data files by position.
CREATE OR REPLACE FUNCTION coldfront._lock_changes(p_ref text, p_foreign_table oid) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_lock_changes_wrapper';

CREATE OR REPLACE FUNCTION coldfront._wal_table(p_ref text) RETURNS regclass
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('coldfront_cold.%I', foreign_table)::regclass FROM coldfront.tiered_views
     WHERE iceberg_table = p_ref AND coldfront._delta(foreign_table) IS NOT NULL;
$$;

-- Drains such changes and blocks new ones. Call this before replacing data files.
CREATE OR REPLACE FUNCTION coldfront._drain_changes(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._lock_changes(p_ref, coldfront._wal_table(p_ref)) THEN
        PERFORM coldfront._drain(coldfront._wal_table(p_ref));
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._keep_rows_locked(p_ref text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_keep_rows_locked_wrapper';

-- Like _drain_changes, but blocks new changes until the session's next transaction has ended too. The writers that have
-- queued behind the drain would otherwise always come before that transaction.
CREATE OR REPLACE FUNCTION coldfront._drain_before_claim(p_ref text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._drain_changes(p_ref);
    SELECT coldfront._keep_rows_locked(p_ref) WHERE coldfront._wal_table(p_ref) IS NOT NULL;
$$;

CREATE OR REPLACE FUNCTION coldfront._keep_places(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._lock_changes(p_ref, coldfront._wal_table(p_ref)) THEN
        RAISE EXCEPTION 'coldfront: Iceberg table % has updates or deletes that have not been drained to the lake', p_ref
            USING ERRCODE = '55006', HINT = 'Try again later, or run coldfront.drain() first.';
    END IF;
END
$$;

-- Returns false instead of waiting if the real table of a delta is locked.
CREATE OR REPLACE FUNCTION coldfront._heap_part_has_pages(p_delta oid) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_heap_part_has_pages_wrapper';

-- Lists the relations whose delta may contain rows. It returns names, because the background worker keeps no locks on
-- them.
CREATE OR REPLACE FUNCTION coldfront._due_drains() RETURNS SETOF text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- The worker calls this function regularly, so it also applies pending replicated definitions and conversions.
    PERFORM coldfront._merge_relations(), coldfront._convert_restored_views();
    RETURN QUERY SELECT format('%I.%I', schema_name, table_name) FROM coldfront.tiered_views, coldfront._delta(foreign_table) AS delta
                  WHERE (pg_relation_size(delta) > 0 OR coldfront._heap_part_has_pages(delta) OR coldfront._owes_mark(delta))
                    AND coldfront._write_path(foreign_table) = 'wal';
END
$$;

-- Reports all deltas for the metrics. See Delta in common/core/src/frame.rs.
CREATE OR REPLACE FUNCTION coldfront._delta_report(OUT relation text, OUT rows bigint, OUT bytes bigint, OUT since double precision,
                                                   OUT holders bigint, OUT drains bigint, OUT seconds double precision) RETURNS SETOF record
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT v.schema_name || '.' || v.table_name, d.rows, d.bytes, extract(epoch FROM d.since)::double precision,
           CASE WHEN d.rows > 0 THEN cardinality(coldfront._drain_held_up_by(v.iceberg_table))::bigint END, d.drains, d.seconds
      FROM coldfront.tiered_views AS v, coldfront._delta_status(coldfront._delta(v.foreign_table)) AS d
     WHERE coldfront._write_path(v.foreign_table) = 'wal';
$$;
-- The row locks of large statements on the "wal" write path. No query ever sees a row of this table.
-- See extension/src/delta/bulk/row_locks.rs.
CREATE UNLOGGED TABLE IF NOT EXISTS coldfront.bulk_lock (
    key    bigint NOT NULL,
    bitmap bytea STORAGE PLAIN NOT NULL
) USING heap;
CREATE INDEX IF NOT EXISTS bulk_lock_key ON coldfront.bulk_lock (key);
COMMENT ON TABLE coldfront.bulk_lock IS 'Locks on the rows that large statements of open transactions have changed';
GRANT SELECT ON coldfront.bulk_lock TO coldfront_admin;
-- Conflicts between undrained changes, which name rows by file and position, and commits of other programs that move those rows.
-- See extension/src/delta/read_check.rs.

-- Dumps omit its rows: changes without a base are looked up in the files until they are drained.
CREATE TABLE IF NOT EXISTS coldfront.delta_base (
    iceberg_table text COLLATE "C" NOT NULL,
    snapshot_id   bigint
);
-- A publication of all tables includes it, and has to replicate its deletes.
ALTER TABLE coldfront.delta_base REPLICA IDENTITY FULL;
CREATE INDEX IF NOT EXISTS delta_base_iceberg_table ON coldfront.delta_base (iceberg_table);
COMMENT ON TABLE coldfront.delta_base IS 'Iceberg snapshots in which undrained changes found their rows; NULL for an unknown one';
GRANT SELECT ON coldfront.delta_base TO coldfront_admin;

-- Takes the locks of a drain, and returns abs(rowid) of the changes whose rows are no longer at their positions.
CREATE OR REPLACE FUNCTION coldfront._conflicts(p_foreign_table oid) RETURNS bigint[]
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_conflicts_wrapper';

-- Returns the rows at these positions of a file, from the base snapshots that have not expired. A row may be returned
-- more than once.
CREATE OR REPLACE FUNCTION coldfront._base_rows(p_ref text, p_file text, p_positions bigint[]) RETURNS TABLE (file_row_number bigint, content jsonb)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_base bigint;
BEGIN
    FOR v_base IN SELECT DISTINCT snapshot_id FROM coldfront.delta_base WHERE iceberg_table = p_ref AND snapshot_id IS NOT NULL LOOP
        CONTINUE WHEN NOT coldfront._lake_has_snapshot(p_ref, v_base);
        BEGIN
            RETURN QUERY SELECT (r ->> 'file_row_number')::bigint, r - 'file_row_number' FROM coldfront.query(format(
                'SELECT *, file_row_number FROM %s AT (VERSION => %s) WHERE filename = decode(unhex(%L)) AND file_row_number IN (%s)',
                p_ref, v_base, encode(convert_to(p_file, 'UTF8'), 'hex'), array_to_string(p_positions, ', '))) AS r;
        EXCEPTION WHEN SQLSTATE '72000' THEN
            -- The engine reads only the newest 1000 snapshots.
            CONTINUE;
        END;
    END LOOP;
END
$$;

CREATE OR REPLACE FUNCTION coldfront.set_aside_conflicts(p_relation regclass) RETURNS regclass
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry     coldfront.tiered_views;
    v_foreign   regclass;
    v_delta     regclass;
    v_conflicts bigint[];
    v_aside     text;
    v_unknown   bigint;
    v_table     regclass;
BEGIN
    PERFORM coldfront._reject_on_standby();
    SELECT v.* INTO v_entry FROM coldfront.tiered_views AS v
      JOIN pg_class AS c ON c.relname = v.table_name JOIN pg_namespace AS n ON n.oid = c.relnamespace AND n.nspname = v.schema_name
     WHERE c.oid = p_relation;
    v_foreign := coldfront._wal_table(v_entry.iceberg_table);
    v_delta := coldfront._delta(v_entry.foreign_table);
    IF coldfront._write_path(v_entry.foreign_table) IS DISTINCT FROM 'wal' THEN
        RAISE EXCEPTION 'coldfront: relation % is not on the write path wal, so it has no undrained changes', p_relation USING ERRCODE = '55000';
    END IF;
    v_table := coldfront._heap_part(v_entry.foreign_table);
    PERFORM coldfront._lock_relation(v_table), coldfront._lock_relation(v_foreign);
    PERFORM coldfront._refuse_foreign(v_entry.iceberg_table);
    v_conflicts := coldfront._conflicts(v_foreign);

    -- Release 0.2.0 recorded some local files without the scheme that the manifest has. Those changes are valid once it is added.
    IF EXISTS (SELECT FROM coldfront.query(format('SELECT 1 AS found FROM %s WHERE starts_with(filename, ''file://'') LIMIT 1', v_entry.iceberg_table))) THEN
        EXECUTE format($q$UPDATE %1$s AS d SET filename = 'file://' || d.filename WHERE abs(d.rowid) = ANY ($1) AND starts_with(d.filename, '/')
                             AND NOT EXISTS (SELECT FROM %1$s AS o WHERE o.filename = 'file://' || d.filename AND o.file_row_number = d.file_row_number)$q$,
                       v_delta) USING v_conflicts;
        v_conflicts := coldfront._conflicts(v_foreign);
    END IF;

    IF cardinality(v_conflicts) > 0 THEN
        IF v_table IS NOT NULL THEN
            v_delta := coldfront._take_undrained(v_table, v_conflicts, NULL);
        END IF;
        v_aside := format('%I.%I', v_entry.schema_name,
                          left(v_entry.table_name, CASE WHEN octet_length(left(v_entry.table_name, 32)) > 32 THEN 8 ELSE 32 END)
                          || to_char(clock_timestamp(), '"_conflicts_"YYYYMMDDHH24MISSMS'));
        EXECUTE format($q$CREATE TABLE %s USING heap AS
            WITH moved AS (DELETE FROM %s WHERE abs(rowid) = ANY ($1) RETURNING *),
                 found AS (SELECT DISTINCT f.filename, b.*
                             FROM (SELECT filename, array_agg(file_row_number) AS positions FROM moved GROUP BY filename) AS f,
                                  coldfront._base_rows($2, f.filename, f.positions) AS b)
            SELECT CASE WHEN m.rowid < 0 THEN 'DELETE' ELSE 'UPDATE' END AS coldfront_operation,
                   jsonb_build_object('file', m.filename, 'position', m.file_row_number) AS coldfront_location, found.content AS coldfront_old_row%s
              FROM moved AS m LEFT JOIN found USING (filename, file_row_number)$q$,
            v_aside, v_delta, (SELECT string_agg(format(', m.%I', name), '' ORDER BY "position") FROM coldfront._delta_columns(v_delta, 3)))
            USING v_conflicts, v_entry.iceberg_table;
        IF v_table IS NOT NULL THEN
            EXECUTE format('DROP TABLE %s', v_delta);
        END IF;
        EXECUTE format('SELECT count(*) FROM %s WHERE coldfront_old_row IS NULL', v_aside) INTO v_unknown;
        RAISE WARNING 'coldfront: % committed changes of % were moved to % and are no longer in effect', cardinality(v_conflicts), p_relation, v_aside
            USING DETAIL = format('The affected rows are as the other program left them. The old row could not be recovered for %s of the changes.', v_unknown),
                HINT = 'Repeat the changes that are still wanted, then drop that table.';
    END IF;
    PERFORM coldfront._drain(v_foreign);
    RETURN v_aside::regclass;
END
$$;
COMMENT ON FUNCTION coldfront.set_aside_conflicts IS
    'Moves undrained changes whose rows another program has rewritten to a new heap table, which it returns, and drains the others';
-- Real tables, which use the access method iceberg. Each has a registry entry, a foreign table and a delta, whichever write path
-- it uses. extension/src/ddl/real_tables.rs calls these functions as a superuser, so they must not evaluate expressions that the
-- table's owner has written.

CREATE OR REPLACE FUNCTION coldfront._iceberg_method(internal) RETURNS table_am_handler
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'coldfront_iceberg_method';
DO $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_am WHERE amname = 'iceberg') THEN
        CREATE ACCESS METHOD iceberg TYPE TABLE HANDLER coldfront._iceberg_method;
    END IF;
END
$$;

-- The engine needs at least one column. The Iceberg table and the foreign table of a table without columns have this one, of
-- type text.
CREATE OR REPLACE FUNCTION coldfront._filler_column() RETURNS name
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'coldfront_no_columns'::name;
$$;

CREATE OR REPLACE FUNCTION coldfront._is_real(p_relation regclass) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM pg_class AS c JOIN pg_am AS m ON m.oid = c.relam WHERE c.oid = p_relation AND c.relkind = 'r' AND m.amname = 'iceberg');
$$;

-- Returns the real table behind the view of a relation, or NULL if there is none. See 71_base_tables.sql.
CREATE OR REPLACE FUNCTION coldfront._base_table(p_foreign_table name) RETURNS regclass
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT to_regclass(format('coldfront_base.%I', p_foreign_table));
$$;

-- Returns the real table whose cold rows a foreign table reads, or NULL.
CREATE OR REPLACE FUNCTION coldfront._heap_part(p_foreign_table name) RETURNS regclass
    LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN coalesce(coldfront._base_table(p_foreign_table), (
        SELECT part FROM coldfront.tiered_views AS v, coldfront._view_of(v) AS t,
               LATERAL (SELECT t UNION ALL SELECT inhrelid::regclass FROM pg_inherits WHERE inhparent = t AND NOT v.is_iceberg_only) AS p (part)
         WHERE v.foreign_table = p_foreign_table AND coldfront._is_real(part)));
END
$$;

-- Returns the registry entry of a relation, which for a cold partition is that of its tiered table, and for a base table
-- that of its view.
CREATE OR REPLACE FUNCTION coldfront._entry_of(p_relation regclass) RETURNS coldfront.tiered_views
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT v.* FROM coldfront.tiered_views AS v, pg_class AS c, pg_namespace AS n
     WHERE c.oid IN (p_relation, (SELECT min(inhparent) FROM pg_inherits WHERE inhrelid = p_relation AND coldfront._is_real(p_relation)))
       AND n.oid = c.relnamespace AND (n.nspname, c.relname) IN ((v.schema_name, v.table_name), ('coldfront_base', v.foreign_table))
       AND (c.oid = p_relation OR NOT v.is_iceberg_only);
$$;

-- Returns the columns that the lake has for a real table.
CREATE OR REPLACE FUNCTION coldfront._stored_columns(p_table regclass) RETURNS TABLE (name name, type text, declared text, "collation" text, "position" smallint)
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY SELECT c.name, c.type, coldfront._declared_type(p_table, c.name), c."collation", c."position"::smallint FROM coldfront._columns(p_table) AS c;
    IF NOT FOUND THEN
        RETURN QUERY SELECT coldfront._filler_column(), 'text', 'text', NULL::text, 1::smallint;
    END IF;
END
$$;

-- Other engines need the values of generated columns, so those of a new table are stored. That is not possible if the table
-- has rows, or inherits the column.
CREATE OR REPLACE FUNCTION coldfront._check_real_columns(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_virtual name;
BEGIN
    UPDATE pg_attribute SET attgenerated = 's'
     WHERE attrelid = p_table AND attgenerated = 'v' AND attinhcount = 0 AND pg_relation_size(p_table) = 0 AND coldfront._entry_of(p_table) IS NULL;
    SELECT min(name) INTO v_virtual FROM coldfront._columns(p_table) WHERE is_virtual;
    IF v_virtual IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: table % cannot have the virtual generated column "%"', p_table, v_virtual
            USING ERRCODE = '0A000', HINT = 'Declare the column as STORED.';
    END IF;
END
$$;

-- Creates the delta of a real table. See extension/src/delta/stubs.rs.
CREATE OR REPLACE FUNCTION coldfront._create_stubs(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views := coldfront._entry_of(p_table);
    v_delta text := format('coldfront_delta.%I', v_entry.foreign_table);
BEGIN
    EXECUTE format('CREATE TABLE %s (rowid bigint GENERATED BY DEFAULT AS IDENTITY, filename text, file_row_number bigint, key_hash bigint, successor bigint)
                    USING heap WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 5000, fillfactor = 80)', v_delta);
    EXECUTE format('CREATE UNIQUE INDEX ON %1$s (file_row_number, filename); CREATE INDEX ON %1$s (key_hash); ALTER TABLE %1$s REPLICA IDENTITY FULL', v_delta);
    PERFORM coldfront._mirror_owner(v_entry.schema_name, v_entry.table_name, p_table);
END
$$;

-- Gives a new real table its Iceberg table.
CREATE OR REPLACE FUNCTION coldfront._bind_table(p_table regclass, p_partition_by text[], p_sort_by text[]) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_schema  name;
    v_name    name;
    v_foreign name;
    v_check   text;
BEGIN
    SELECT n.nspname, c.relname INTO v_schema, v_name FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace WHERE c.oid = p_table;
    PERFORM coldfront._check_new_relation(v_schema, ''), coldfront._check_real_columns(p_table);
    v_foreign := coldfront._create_storage(v_schema, v_name, jsonb_agg(jsonb_strip_nulls(jsonb_build_object(
                     'name', name, 'type', declared, 'collation', "collation")) ORDER BY "position"), p_partition_by, p_sort_by)
                   FROM coldfront._stored_columns(p_table);
    -- A value that the partitioning cannot represent would make every drain fail.
    FOR v_check IN SELECT pg_get_constraintdef(oid) FROM pg_constraint
                    WHERE conrelid = format('coldfront_cold.%I', v_foreign)::regclass AND contype = 'c' LOOP
        PERFORM coldfront._unguarded(format('ALTER TABLE %s ADD %s', p_table, v_check));
    END LOOP;
    PERFORM coldfront._create_stubs(p_table), coldfront._note_indexed_columns(p_table, NULL);
END
$$;

-- Returns true if the Iceberg table can keep a column whose type and collation become these.
CREATE OR REPLACE FUNCTION coldfront._keeps_values(p_table regclass, p_column name, p_type oid, p_modifier integer, p_collation oid) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT attcollation = p_collation
           AND ((atttypid, atttypmod) = (p_type, p_modifier) OR coldfront._is_promotion(format_type(atttypid, atttypmod), format_type(p_type, p_modifier)))
      FROM pg_attribute WHERE attrelid = p_table AND attname = p_column;
$$;

-- Applies a statement's changes of columns to the lake. p_renames maps former names to new ones.
-- If p_is_obsolete is true, the heap part has all rows. Returns true if the delta was dropped, so that the caller can fill
-- the new columns through the foreign table.
CREATE OR REPLACE FUNCTION coldfront._mirror_table(p_table regclass, p_renames jsonb, p_added text[], p_dropped text[], p_is_obsolete boolean) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    v_entry    coldfront.tiered_views := coldfront._entry_of(p_table);
    v_ref      text := v_entry.iceberg_table;
    v_cold     regclass := format('coldfront_cold.%I', v_entry.foreign_table);
    v_shape    text := format('pg_temp.%I', 'coldfront_' || p_table::oid);
    v_replaced name[];
    v_differs  boolean;
BEGIN
    PERFORM coldfront._check_real_columns(p_table), coldfront._mirror_owner(v_entry.schema_name, v_entry.table_name, p_table);
    PERFORM coldfront._follow_time_column(p_table, p_renames, p_dropped);
    PERFORM coldfront._rename_cold_column(v_entry, key::name, value::name) FROM jsonb_each_text(p_renames);
    PERFORM coldfront._note_indexed_columns(p_table, NULL) WHERE p_renames <> '{}';
    SELECT array_agg(c.name) FILTER (WHERE c.name = ANY (p_added) OR (p_is_obsolete AND t.name IS NOT NULL AND is_other
                                        AND NOT (coldfront._is_promotion(c.type, t.type) AND t."collation" IS NOT DISTINCT FROM c."collation"))), bool_or(is_other)
      INTO v_replaced, v_differs
      FROM coldfront._stored_columns(p_table) AS t FULL JOIN coldfront._columns(v_cold) AS c USING (name),
           LATERAL (SELECT (t.type, t."collation") IS DISTINCT FROM (c.type, c."collation")) AS d (is_other);
    v_differs := v_differs OR cardinality(p_added || p_dropped) > 0;
    PERFORM coldfront._copy_statistics_settings(p_table, v_cold);
    PERFORM coldfront._attempts_void(v_entry.schema_name, v_entry.table_name) WHERE v_differs OR p_is_obsolete OR p_renames <> '{}';
    IF NOT (v_differs OR p_is_obsolete) THEN
        RETURN false;
    END IF;
    PERFORM coldfront._lock_relation(v_cold), coldfront._lock_changes(v_ref, v_cold), coldfront._claim_iceberg_lock(v_ref);
    IF NOT p_is_obsolete OR coldfront._owes_mark(coldfront._delta(v_entry.foreign_table)) THEN
        -- The stubs name rows by their positions, which filling a column changes. A token may also wait for a drain of this delta.
        PERFORM coldfront._drain(v_cold);
    END IF;
    -- An older snapshot would miss the stubs, which on the path "lake" never outlast a transaction, and the values of new columns.
    PERFORM coldfront._note_cutover(v_ref, pg_current_xact_id()::xid::text::bigint)
      WHERE coldfront._write_path(v_entry.foreign_table) = 'wal' OR (p_is_obsolete AND v_differs)
         OR EXISTS (SELECT FROM pg_attribute WHERE attrelid = p_table AND attname = ANY (p_added) AND atthasmissing);
    PERFORM coldfront._drop_delta(v_entry.foreign_table, false), coldfront._forget_drains(v_ref);
    IF p_is_obsolete THEN
        PERFORM coldfront._write_lake_table(v_ref, '["truncate"]');
    END IF;
    IF v_differs THEN
        -- The CASCADE of a type has dropped these columns from the foreign table too.
        PERFORM coldfront._follow_vector_column(v_ref, d::name, NULL),
                coldfront._exec_iceberg_with_claim(v_ref, format('ALTER TABLE %s DROP COLUMN %s', v_ref, coldfront._engine_ident(d)))
           FROM unnest(p_dropped) AS d WHERE d NOT IN (SELECT name::text FROM coldfront._columns(v_cold));
        -- These columns are dropped under another name, and added again.
        PERFORM coldfront._rename_cold_column(v_entry, c, gen_random_uuid()::text::name) FROM unnest(v_replaced) AS c WHERE c IS NOT NULL;
        EXECUTE format('CREATE TABLE %s (%s) USING heap', v_shape,
            (SELECT string_agg(format('%I %s', name, declared) || coalesce(' COLLATE ' || "collation", ''), ', ' ORDER BY "position")
               FROM coldfront._stored_columns(p_table)));
        PERFORM coldfront._mirror_lake(v_ref, coldfront._view_of(v_entry)::text, v_shape::regclass, v_cold);
        EXECUTE format('DROP TABLE %s', v_shape);
        PERFORM coldfront._copy_statistics_settings(p_table, v_cold);
    END IF;
    RETURN true;
END
$$;

-- Removes the Iceberg table of a real table that is being dropped, or that has left the access method with all its rows.
CREATE OR REPLACE FUNCTION coldfront._unbind_table(p_table regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
    SELECT coldfront._drop_relation(schema_name, table_name, NULL, false) FROM coldfront._entry_of(p_table) WHERE table_name IS NOT NULL;
$$;

-- Whether a restore has created the foreign table of a real table, so that its registry entry may follow.
CREATE OR REPLACE FUNCTION coldfront._awaits_registry(p_table regclass) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM pg_foreign_table, pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace
                    WHERE c.oid IN (p_table, pg_partition_root(p_table))
                      AND (format('relation=%s.%s', n.nspname, c.relname) = ANY (ftoptions)
                           OR (n.nspname = 'coldfront_base' AND ftrelid = to_regclass(format('coldfront_cold.%I', c.relname)))));
$$;

-- Tells the writers of data files which string columns lead an index. The other types need no hint to get a Bloom filter.
-- With p_index, it does so only if that index is one of them.
CREATE OR REPLACE FUNCTION coldfront._note_indexed_columns(p_table regclass, p_index oid) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._write_lake_table((coldfront._entry_of(p_table)).iceberg_table, jsonb_build_array(jsonb_build_object(
                'set_properties', jsonb_build_object('coldfront.indexed-columns', jsonb_agg(DISTINCT attname)::text))))
       FROM pg_index JOIN pg_attribute ON (attrelid, attnum) = (indrelid, indkey[0]) JOIN pg_type AS t ON t.oid = atttypid
       JOIN pg_opclass AS o ON o.oid = indclass[0] JOIN pg_am AS m ON m.oid = o.opcmethod
      WHERE indrelid = p_table AND t.typcategory = 'S' AND m.amname IN ('btree', 'hash')
     HAVING bool_or(p_index IS NULL OR indexrelid = p_index);
END
$$;

-- Turns the key that an index enforces into an unchecked key. Returns false if the index belongs to no key.
CREATE OR REPLACE FUNCTION coldfront._uncheck_key(p_index regclass) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_key pg_constraint := (SELECT k FROM pg_constraint AS k WHERE conindid = p_index AND contype IN ('p', 'u') AND conparentid = 0);
BEGIN
    PERFORM coldfront._on_heap_part(v_key.conrelid, coldfront._key_to_check(v_key.oid), false);
    RETURN v_key.oid IS NOT NULL;
END
$$;

-- Returns the query that names one duplicate key of a unique index or, with p_lists_rows, the TIDs of all rows with such a key.
CREATE OR REPLACE FUNCTION coldfront._duplicates_query(p_index regclass, p_lists_rows boolean) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT format(CASE WHEN p_lists_rows THEN 'SELECT unnest(array_agg(ctid)) FROM ONLY %3$s WHERE %4$s GROUP BY %2$s HAVING count(*) > 1'
                       ELSE 'SELECT %L || ROW(%s)::text FROM ONLY %s WHERE %s GROUP BY %2$s HAVING count(*) > 1 LIMIT 1' END, names, items, indrelid::regclass, conditions)
      FROM pg_index AS i, LATERAL (
          SELECT format('(%s)=', string_agg(item, ', ' ORDER BY n)) AS names,
                 string_agg(format('(%s)', item) || CASE WHEN collation_id <> 0 THEN ' COLLATE ' || collation_id::regcollation ELSE '' END, ', ' ORDER BY n) AS items,
                 concat_ws(' AND ', 'true', pg_get_expr(i.indpred, i.indrelid),
                           string_agg(format('num_nulls(%s) = 0', item), ' AND ') FILTER (WHERE NOT i.indnullsnotdistinct)) AS conditions
            FROM unnest(i.indcollation::oid[]) WITH ORDINALITY AS k (collation_id, n), pg_get_indexdef(p_index, n::integer, false) AS item WHERE n <= i.indnkeyatts) AS parts
     WHERE indexrelid = p_index AND indisunique AND indisready;
$$;

-- Rejects an index that cannot be enforced on cold rows. For a unique index, returns the query that finds a duplicate key.
CREATE OR REPLACE FUNCTION coldfront._check_index(p_index regclass) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_index pg_index := (SELECT i FROM pg_index AS i WHERE indexrelid = p_index);
    v_what  text;
BEGIN
    -- A tiered table may have an exclusion constraint, which covers its hot rows.
    IF v_index.indisexclusion AND NOT (coldfront._entry_of(v_index.indrelid)).is_iceberg_only THEN
        RETURN NULL;
    END IF;
    v_what := CASE WHEN v_index.indisexclusion THEN 'an exclusion constraint'
                   WHEN NOT v_index.indisunique THEN NULL
                   WHEN concat(v_index.indpred, v_index.indexprs) ~ ':varattno (0|-\d+) ' THEN 'a unique index that refers to the whole row'
                   WHEN EXISTS (SELECT FROM pg_opclass AS o JOIN pg_am AS m ON m.oid = o.opcmethod
                                 WHERE o.oid = ANY (v_index.indclass) AND NOT (m.amname = 'btree' AND EXISTS (
                                     SELECT FROM pg_amop AS own JOIN pg_amop AS usual USING (amopopr, amopstrategy, amopmethod) JOIN pg_opclass AS d ON d.opcfamily = usual.amopfamily
                                      WHERE (own.amopfamily, own.amoplefttype, own.amoprighttype, amopstrategy) = (o.opcfamily, o.opcintype, o.opcintype, 3) AND d.opcdefault)))
                   THEN 'a unique index whose operator class has an equality of its own' END;
    IF v_what IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: table % cannot have % because its rows are stored in Iceberg', v_index.indrelid::regclass, v_what
            USING ERRCODE = '0A000', HINT = 'A key can consist of any columns and of expressions on them.';
    END IF;
    RETURN coldfront._duplicates_query(p_index, false);
END
$$;

-- Returns the query that names a violated CHECK constraint of the given columns, or NULL if they have none.
CREATE OR REPLACE FUNCTION coldfront._check_columns(p_table oid, p_columns smallint[]) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET extra_float_digits = 3 AS $$
    SELECT string_agg(format('SELECT %L::text FROM ONLY %s WHERE NOT (%s)', conname, p_table::regclass, pg_get_expr(conbin, conrelid)), ' UNION ALL ' ORDER BY conname)
      FROM pg_constraint WHERE conrelid = p_table AND contype = 'c' AND convalidated AND conkey && (p_columns || 0::smallint);
$$;
-- Moves undrained rows of a real table to an ordinary table. See set_aside_conflicts() and take_over().

CREATE OR REPLACE FUNCTION coldfront._on_heap_part(p_table oid, p_statement text, p_runs_code boolean) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_on_heap_part_wrapper';

CREATE OR REPLACE FUNCTION coldfront._heap_part_rows(p_table oid) RETURNS TABLE (at tid, hash bigint, xid bigint, is_updated boolean)
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_heap_part_rows_wrapper';

CREATE OR REPLACE FUNCTION coldfront._remove_heap_part_rows(p_table oid, p_rows tid[]) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_remove_heap_part_rows_wrapper';

-- Pairs the tombstones of updated rows with their newest versions. Rows with the same identity are interchangeable.
CREATE OR REPLACE FUNCTION coldfront._successors(p_table regclass, p_delta regclass) RETURNS TABLE (number bigint, at tid)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY EXECUTE format($q$
        SELECT abs(s.rowid), r.at
          FROM (SELECT rowid, key_hash AS hash, row_number() OVER (PARTITION BY key_hash ORDER BY rowid) AS n FROM %s WHERE rowid <> 0 AND successor IS NOT NULL) AS s
          LEFT JOIN (SELECT at, hash, row_number() OVER (PARTITION BY hash ORDER BY at) AS n FROM coldfront._heap_part_rows($1)) AS r USING (hash, n)$q$,
        p_delta) USING p_table;
END
$$;

-- Moves the changes with these numbers, and the rows at p_others, to the temporary table that it returns. That table has the
-- layout of a view's delta.
CREATE OR REPLACE FUNCTION coldfront._take_undrained(p_table regclass, p_numbers bigint[], p_others tid[]) RETURNS regclass
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_delta   regclass := coldfront._delta((coldfront._entry_of(p_table)).foreign_table);
    v_taken   text := format('pg_temp.coldfront_%s', p_table::oid);
    v_numbers bigint[];
    v_rows    tid[];
BEGIN
    SELECT array_agg(number), array_agg(at) INTO v_numbers, v_rows
      FROM (SELECT * FROM coldfront._successors(p_table, v_delta) JOIN unnest(p_numbers) AS wanted (number) USING (number) WHERE at IS NOT NULL) AS found
      FULL JOIN unnest(p_others) AS others (at) USING (at);
    PERFORM coldfront._on_heap_part(p_table, format($q$CREATE TABLE %s USING heap AS
        SELECT CASE WHEN r.at IS NULL THEN d.rowid ELSE coalesce(r.number, 1) END AS rowid, d.filename, d.file_row_number, t.*
          FROM (SELECT s.* FROM %s AS s JOIN unnest(%L::bigint[]) AS wanted ON wanted = abs(s.rowid)) AS d
          FULL JOIN unnest(%L::bigint[], %L::tid[]) AS r (number, at) ON r.number = abs(d.rowid)
          LEFT JOIN ONLY %s AS t ON t.ctid = r.at$q$, v_taken, v_delta, p_numbers, v_numbers, v_rows, p_table), false);
    PERFORM coldfront._remove_heap_part_rows(p_table, v_rows);
    EXECUTE format('DELETE FROM %s USING unnest($1) AS wanted WHERE wanted = abs(rowid)', v_delta) USING p_numbers;
    RETURN v_taken;
END
$$;

-- Takes the undrained rows that the former primary may have drained. They are those of the timelines before p_below, and
-- their later versions. The first write of each session on a later timeline leaves its transaction ID in the delta.
CREATE OR REPLACE FUNCTION coldfront._take_earlier_rows(p_table regclass, p_delta regclass, p_below bigint) RETURNS regclass
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_first   bigint;
    v_numbers bigint[];
    v_rows    tid[];
BEGIN
    EXECUTE format('SELECT min(successor) FILTER (WHERE filename IS NULL AND file_row_number >= $1),
                           array_agg(abs(rowid)) FILTER (WHERE rowid <> 0 AND abs(rowid) < $1) FROM %s', p_delta) INTO v_first, v_numbers USING p_below;
    v_rows := ARRAY(SELECT at FROM coldfront._heap_part_rows(p_table) WHERE is_updated OR (xid >= v_first) IS NOT TRUE
                    EXCEPT SELECT at FROM coldfront._successors(p_table, p_delta));
    IF coldfront._keeps_hot_rows((coldfront._entry_of(p_table)).foreign_table) THEN
        v_rows := ARRAY(SELECT unnest(v_rows) INTERSECT SELECT coldfront._rows_below_cutoff(p_table));
    END IF;
    RETURN coldfront._take_undrained(p_table, v_numbers, v_rows);
END
$$;
-- Keys that are accepted but not enforced. See coldfront.unchecked_keys.

-- An unchecked key is kept as a CHECK constraint of the same name that is always true, so that PostgreSQL
-- renames, drops and dumps it with its columns.
CREATE OR REPLACE FUNCTION coldfront._key_to_check(p_key oid) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('ALTER TABLE %s DROP CONSTRAINT %2$I, ADD CONSTRAINT %2$I CHECK (true OR ROW(%L::text, %s) IS NULL)',
                  k.conrelid::regclass, k.conname, 'unchecked ' || split_part(pg_get_constraintdef(k.oid), ' (', 1),
                  (SELECT string_agg(quote_ident(a.attname), ', ' ORDER BY array_position(k.conkey, a.attnum))
                     FROM pg_attribute AS a WHERE a.attrelid = k.conrelid AND a.attnum = ANY (k.conkey)))
      FROM pg_constraint AS k WHERE k.oid = p_key;
$$;


-- The reverse of _key_to_check, for all keys of a table.
CREATE OR REPLACE FUNCTION coldfront._checks_to_keys(p_relation regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
DECLARE
    v_key record;
BEGIN
    FOR v_key IN SELECT k.conname, kind,
                        (SELECT string_agg(quote_ident(a.attname), ', ' ORDER BY array_position(k.conkey, a.attnum))
                           FROM pg_attribute AS a WHERE a.attrelid = k.conrelid AND a.attnum = ANY (k.conkey)) AS columns
                   FROM pg_constraint AS k,
                        substring(pg_get_constraintdef(k.oid), $re$^CHECK \(\(true OR \(ROW\('unchecked (PRIMARY KEY|UNIQUE|UNIQUE NULLS NOT DISTINCT)'$re$) AS kind
                  WHERE k.conrelid = p_relation AND kind IS NOT NULL LOOP
        EXECUTE format('ALTER TABLE %s DROP CONSTRAINT %I, ADD %s (%s)', p_relation, v_key.conname, v_key.kind, v_key.columns);
    END LOOP;
END
$$;

-- Keeps the default warehouse, which is inside the data directory, usable in base backups and after a move.

CREATE OR REPLACE FUNCTION coldfront._default_warehouse() RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT current_setting('data_directory') || '/coldfront/warehouse';
$$;

-- A base backup replays the commits that happened while it ran, but it may have copied the warehouse before them. Their files are
-- kept here, and therefore in the backup's WAL, until no base backup is running.
CREATE TABLE IF NOT EXISTS coldfront.backup_file (
    -- The path below the default warehouse.
    name       text COLLATE "C",
    start_byte bigint,
    end_byte   bigint,
    content    bytea STORAGE EXTERNAL NOT NULL,
    saved_on   text NOT NULL DEFAULT coldfront._server_id(),
    PRIMARY KEY (name, end_byte)
);
COMMENT ON TABLE coldfront.backup_file IS 'Files of the default warehouse that were written while a base backup was running';

CREATE OR REPLACE FUNCTION coldfront._complete_file(p_name text, p_offset bigint, p_content bytea) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_complete_file_wrapper';

-- When the oldest running base backup started. The second connection of pg_basebackup streams WAL for a little longer.
CREATE OR REPLACE FUNCTION coldfront._base_backup_start() RETURNS timestamptz
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM pg_stat_clear_snapshot();
    RETURN (SELECT min(a.backend_start) FROM pg_stat_get_wal_senders() AS w, pg_stat_get_activity(w.pid) AS a
             WHERE w.state = 'backup' OR a.application_name = 'pg_basebackup');
END
$$;

CREATE OR REPLACE FUNCTION coldfront._save_for_backup(p_directory text, p_since timestamptz) RETURNS void
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    c_part_bytes constant bigint := 8 * 1024 * 1024;
    v_part       record;
BEGIN
    FOR v_part IN SELECT n.name, b AS start_byte, least(b + c_part_bytes, s.size) AS end_byte
                    FROM unnest(ARRAY[p_directory, p_directory || '/data']) AS d, pg_ls_dir('coldfront/warehouse/' || d, true, false) AS f,
                         concat(d, '/', f) AS n (name), pg_stat_file('coldfront/warehouse/' || n.name, true) AS s, generate_series(0, s.size - 1, c_part_bytes) AS b
                   -- File times are reported in whole seconds.
                   WHERE NOT s.isdir AND s.change >= p_since - interval '2 seconds' LOOP
        CONTINUE WHEN EXISTS (SELECT FROM coldfront.backup_file WHERE name = v_part.name AND end_byte = v_part.end_byte FOR KEY SHARE);
        INSERT INTO coldfront.backup_file (name, start_byte, end_byte, content)
        SELECT v_part.name, v_part.start_byte, v_part.end_byte, c
          FROM pg_read_binary_file('coldfront/warehouse/' || v_part.name, v_part.start_byte, v_part.end_byte - v_part.start_byte, true) AS c
         WHERE c IS NOT NULL ON CONFLICT DO NOTHING;
    END LOOP;
END
$$;

-- Writes the files that a restored backup lacks, and discards the rows that no backup needs.
CREATE OR REPLACE FUNCTION coldfront._settle_backup_files() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_server text := coldfront._server_id();
BEGIN
    PERFORM coldfront._complete_file(name, start_byte, content)
       FROM (SELECT * FROM coldfront.backup_file WHERE saved_on <> v_server ORDER BY name, end_byte FOR UPDATE) AS part;
    DELETE FROM coldfront.backup_file WHERE (SELECT coldfront._base_backup_start()) IS NULL;
END
$$;

-- The delta of the relation that a row of the embedded catalog belongs to.
CREATE OR REPLACE FUNCTION coldfront._delta_of_entry(p coldfront_catalog.iceberg_tables) RETURNS regclass
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._delta(foreign_table) FROM coldfront.tiered_views WHERE p.catalog_name = 'ice' AND iceberg_table = coldfront._table_ref(p.table_namespace, p.table_name);
$$;

-- Follows each commit to a table with the short layout (common/lake/src/embedded/layout.rs), whichever client makes it. The function
-- runs as its owner to read files. The pattern confines it to one directory of the warehouse, and the caller sees none of the content.
CREATE OR REPLACE FUNCTION coldfront._follow_catalog_change() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_parts text[] := regexp_match(NEW.metadata_location, '^(/.*)/([0-9a-z]{8})/[^/]+$');
BEGIN
    IF v_parts[1] = coldfront._default_warehouse() THEN
        PERFORM coldfront._save_for_backup(v_parts[2], coldfront._base_backup_start());
    END IF;
    RETURN NULL;
END
$$;
CREATE OR REPLACE TRIGGER follow_change AFTER INSERT OR UPDATE ON coldfront_catalog.iceberg_tables
    FOR EACH ROW EXECUTE FUNCTION coldfront._follow_catalog_change();
ALTER TABLE coldfront_catalog.iceberg_tables ENABLE ALWAYS TRIGGER follow_change;

-- Tables of a default warehouse that is not the current one, or that has the layout of release 0.2.0. Tables of other clients are
-- renamed with the latter; p_checks_files finds them too, at the cost of a system call for each table.
CREATE OR REPLACE FUNCTION coldfront._misplaced_tables(p_checks_files boolean) RETURNS SETOF coldfront_catalog.iceberg_tables
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT t.* FROM coldfront._embedded_warehouse() AS w, coldfront_catalog.iceberg_tables AS t, regexp_replace(t.metadata_location, '^file:/+', '/') AS path
     WHERE starts_with(w, '/') AND path LIKE '/%/coldfront/warehouse/%' AND t.iceberg_type IS DISTINCT FROM 'VIEW'
       AND CASE WHEN NOT starts_with(path, w || '/') THEN true
                WHEN w <> (SELECT coldfront._default_warehouse()) THEN false
                WHEN path ~ '-[0-9a-f]{32}/metadata/[^/]+$' THEN (SELECT coldfront._warehouse_is_in_data_directory())
                ELSE p_checks_files AND pg_stat_file(path, true) IS NULL END;
$$;

CREATE OR REPLACE FUNCTION coldfront._needs_relocation() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront._misplaced_tables(false)) OR EXISTS (SELECT FROM coldfront.backup_file WHERE saved_on <> (SELECT coldfront._server_id()));
$$;

-- Points a table at a relocated copy of p_metadata, and changes the file names in its delta in the same transaction. No write lock is
-- needed, because no statement can read the table's files before this transaction commits.
CREATE OR REPLACE FUNCTION coldfront._relocate(p coldfront_catalog.iceberg_tables, p_metadata text, p_from text DEFAULT NULL,
                                               p_allow_missing boolean DEFAULT true) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_delta regclass := coldfront._delta_of_entry(p);
    v_files text[] := '{}';
    v_new   jsonb;
BEGIN
    PERFORM FROM coldfront_catalog.iceberg_tables
      WHERE (catalog_name, table_namespace, table_name, metadata_location) = (p.catalog_name, p.table_namespace, p.table_name, p.metadata_location) FOR UPDATE;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    IF EXISTS (SELECT FROM pg_locks AS l JOIN pg_database AS d ON d.oid = l.database AND d.datname = current_database()
                WHERE l.relation = v_delta AND l.pid IS NULL AND l.mode = 'RowExclusiveLock') THEN
        RAISE EXCEPTION 'coldfront: cannot relocate table %.% while a prepared transaction has changed its rows', p.table_namespace, p.table_name
            USING ERRCODE = '55006', HINT = 'Commit or roll back the prepared transaction, and reconnect.';
    ELSIF v_delta IS NOT NULL THEN
        EXECUTE format('SELECT ARRAY(SELECT DISTINCT filename FROM %s WHERE filename IS NOT NULL)', v_delta) INTO v_files;
    END IF;
    v_new := coldfront._upkeep(jsonb_build_object('task', 'relocate', 'metadata', p_metadata, 'files', v_files, 'from', p_from));
    IF v_new -> 'lost_history' <> '[]' AND p_allow_missing THEN
        RAISE WARNING 'coldfront: table %.% loses the snapshots in history file %', p.table_namespace, p.table_name, v_new #>> '{lost_history,0}';
    ELSIF v_new -> 'lost_history' <> '[]' THEN
        RAISE EXCEPTION 'history file % is missing or damaged', v_new #>> '{lost_history,0}' USING ERRCODE = '58030';
    END IF;
    IF v_new ->> 'metadata' <> p_metadata AND v_files <> '{}' THEN
        EXECUTE format('UPDATE %s SET filename = $1 ->> filename WHERE filename <> $1 ->> filename', v_delta) USING v_new -> 'files';
    END IF;
    UPDATE coldfront_catalog.iceberg_tables SET metadata_location = v_new ->> 'metadata', previous_metadata_location = NULL
     WHERE (catalog_name, table_namespace, table_name) = (p.catalog_name, p.table_namespace, p.table_name);
END
$$;

CREATE OR REPLACE FUNCTION coldfront._has_0_2_layout() RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._embedded_warehouse() = coldfront._default_warehouse() AND coldfront._warehouse_is_in_data_directory() AND EXISTS (
        SELECT FROM pg_ls_dir('coldfront/warehouse', true, false) AS n, concat('coldfront/warehouse/', n) AS d,
                    pg_ls_dir(CASE WHEN (pg_stat_file(d, true)).isdir THEN d END, true, false) AS t WHERE t ~ '-[0-9a-f]{32}$');
$$;

-- A table that cannot be relocated does not affect the others. coldfront.check() reports it, and the next session tries again.
CREATE OR REPLACE FUNCTION coldfront._relocate_tables() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table coldfront_catalog.iceberg_tables;
BEGIN
    -- Sessions wait here for a relocation that is in progress, however long it takes.
    PERFORM coldfront._lock_relocation();
    IF coldfront._has_0_2_layout() THEN
        PERFORM coldfront._upkeep('{"task": "shorten_names"}');
    END IF;
    FOR v_table IN SELECT * FROM coldfront._misplaced_tables(true) LOOP
        BEGIN
            PERFORM coldfront._relocate(v_table, v_table.metadata_location);
        EXCEPTION WHEN io_error OR object_in_use OR lock_not_available THEN
            RAISE WARNING 'coldfront: could not relocate table %.%: %', v_table.table_namespace, v_table.table_name, SQLERRM USING HINT = 'See coldfront.check().';
        END;
    END LOOP;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._lock_relocation() RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp SET lock_timeout = 0 AS $$
    SELECT pg_advisory_xact_lock(hashtextextended('coldfront_relocation', 0));
$$;

-- The statements that the background worker has to run, each in its own transaction (src/worker/upkeep.rs).
CREATE OR REPLACE FUNCTION coldfront._upkeep_tasks(p_relocates boolean) RETURNS SETOF text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('SELECT coldfront.%I()', task) FROM (VALUES
        ('_record_identity', (coldfront._recorded_identity()).server <> coldfront._server_id()),
        ('_start_mesh_repair', coldfront._mesh_needs_repair() OR (p_relocates AND EXISTS (SELECT FROM coldfront.mesh_servers))),
        ('_settle_backup_files', EXISTS (SELECT FROM coldfront.backup_file)),
        ('_relocate_tables', p_relocates AND (EXISTS (SELECT FROM coldfront._misplaced_tables(true)) OR coldfront._has_0_2_layout())),
        ('_mark_inherited_tables', NOT (coldfront._current_identity()).has_marked),
        ('_purge_expired_tables', EXISTS (SELECT FROM coldfront._expired_tables())),
        ('_finish_drops', EXISTS (SELECT FROM coldfront.pending_drop WHERE lake = coldfront._lake_key()))) AS t (task, is_due)
     WHERE is_due;
$$;
-- The sequences of a view. A view cannot have identity columns, so each is stored as a serial column whose sequence is marked by a
-- comment, which extension/src/ddl/identity.rs reads too. While ALTER TABLE runs, it is an identity column of the base table.

-- Returns the sequences that are owned by columns of a relation, such as serial columns.
CREATE OR REPLACE FUNCTION coldfront._sequences_of(p_relation regclass) RETURNS TABLE (sequence regclass, "column" name)
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT s.oid::regclass, a.attname FROM pg_depend AS d JOIN pg_class AS s ON s.oid = d.objid AND s.relkind = 'S'
      JOIN pg_attribute AS a ON a.attrelid = d.refobjid AND a.attnum = d.refobjsubid
     WHERE d.refobjid = p_relation AND d.classid = 'pg_class'::regclass AND d.refclassid = 'pg_class'::regclass AND d.deptype = 'a';
$$;


-- The options of CREATE SEQUENCE that reproduce a sequence.
CREATE OR REPLACE FUNCTION coldfront._sequence_definition(p_sequence regclass) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('AS %s INCREMENT %s MINVALUE %s MAXVALUE %s START %s CACHE %s %s', seqtypid::regtype, seqincrement, seqmin, seqmax, seqstart, seqcache,
                  CASE WHEN seqcycle THEN 'CYCLE' ELSE 'NO CYCLE' END)
      FROM pg_sequence WHERE seqrelid = p_sequence;
$$;

CREATE OR REPLACE FUNCTION coldfront._mark_identity(p_sequence regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    EXECUTE format('COMMENT ON SEQUENCE %s IS %L', p_sequence, 'Numbers an identity column.');
    -- INSERT requires no privilege on the sequence of an identity column.
    EXECUTE format('GRANT USAGE ON SEQUENCE %s TO PUBLIC', p_sequence);
END
$$;

CREATE OR REPLACE FUNCTION coldfront._is_identity(p_sequence regclass) RETURNS boolean
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT obj_description(p_sequence, 'pg_class') IS NOT DISTINCT FROM 'Numbers an identity column.';
$$;

-- Returns the identity columns of a view, given the table with its defaults. Release 0.2.0 let users drop their default or NOT NULL, which ends the identity.
CREATE OR REPLACE FUNCTION coldfront._identities(p_view regclass, p_cold regclass) RETURNS TABLE (sequence regclass, "column" name)
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
    SELECT s.* FROM coldfront._sequences_of(p_view) AS s
      JOIN pg_attribute AS a ON (a.attrelid, a.attname) = (p_cold, s."column") AND a.attnotnull
      JOIN pg_attrdef AS e ON (e.adrelid, e.adnum) = (a.attrelid, a.attnum)
     WHERE coldfront._is_identity(s.sequence)
       AND pg_get_expr(e.adbin, e.adrelid) = format($text$nextval('%s'::regclass)$text$, replace(s.sequence::text, $q$'$q$, $q$''$q$));
$$;

-- Turns a column that _identities has returned into an identity column of p_table, which owns the sequence.
CREATE OR REPLACE FUNCTION coldfront._serial_to_identity(p_table regclass, p_column name, p_sequence regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._unguarded(format('ALTER TABLE %s ALTER %I DROP DEFAULT', p_table, p_column));
    UPDATE pg_attribute SET attidentity = 'd' WHERE (attrelid, attname) = (p_table, p_column);
    UPDATE pg_depend SET deptype = 'i' WHERE (classid, objid, refobjid, deptype) = ('pg_class'::regclass, p_sequence, p_table, 'a');
END
$$;

-- Detaches the sequences of a table, whose identity columns become serial columns. Returns the statements that attach them to
-- the relation that has its name by then.
CREATE OR REPLACE FUNCTION coldfront._detach_sequences(p_table regclass) RETURNS text[]
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_item record;
    v_ties text[] := '{}';
BEGIN
    FOR v_item IN DELETE FROM pg_depend USING pg_sequence, pg_attribute
                   WHERE (classid, objid, refclassid, refobjid) = ('pg_class'::regclass, seqrelid, 'pg_class'::regclass, p_table)
                     AND (attrelid, attnum) = (refobjid, refobjsubid) RETURNING objid::regclass AS sequence, attname, deptype LOOP
        IF v_item.deptype = 'i' THEN
            UPDATE pg_attribute SET attidentity = '' WHERE (attrelid, attname) = (p_table, v_item.attname);
            EXECUTE format('ALTER TABLE %s ALTER %I SET DEFAULT nextval(%L)', p_table, v_item.attname, v_item.sequence);
            PERFORM coldfront._mark_identity(v_item.sequence);
        END IF;
        v_ties := v_ties || format('ALTER SEQUENCE %s OWNED BY %s.%I', v_item.sequence, p_table, v_item.attname);
    END LOOP;
    RETURN v_ties;
END
$$;

-- Drops the defaults of a table that use sequences. Its view owns those, so the defaults would prevent it from being dropped.
CREATE OR REPLACE FUNCTION coldfront._let_sequences_go(p_table regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._unguarded(format('ALTER TABLE %s ALTER %I DROP DEFAULT', p_table, a.attname))
      FROM pg_attrdef AS d JOIN pg_attribute AS a ON a.attrelid = d.adrelid AND a.attnum = d.adnum
     WHERE d.adrelid = p_table AND a.attgenerated = ''
       AND EXISTS (SELECT FROM pg_depend AS p JOIN pg_class AS c ON c.oid = p.refobjid AND c.relkind = 'S'
                    WHERE p.classid = 'pg_attrdef'::regclass AND p.objid = d.oid);
$$;
-- Missing and damaged files of the lake.

CREATE TABLE IF NOT EXISTS coldfront.damaged_file (
    iceberg_table text REFERENCES coldfront.tiered_views (iceberg_table) ON UPDATE CASCADE ON DELETE CASCADE,
    path          text,
    kind          text NOT NULL,
    problem       text NOT NULL,
    -- Whether queries on the current snapshot need the file.
    is_current    boolean NOT NULL,
    -- Earlier snapshots refer to a discarded file until they expire, but it is no longer reported.
    is_discarded  boolean NOT NULL,
    found_at      timestamptz NOT NULL DEFAULT pg_catalog.now(),
    PRIMARY KEY (iceberg_table, path)
);
COMMENT ON TABLE coldfront.damaged_file IS 'Missing and damaged files, as last found by coldfront-compactor verify';
GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.damaged_file TO coldfront_admin;

-- Replaces the findings for a table or, with p_are_discarded, marks some files as discarded.
CREATE OR REPLACE FUNCTION coldfront._record_damage(
    p_ref text, p_paths text[], p_kinds text[], p_problems text[], p_current boolean[], p_are_discarded boolean) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    DELETE FROM coldfront.damaged_file
     WHERE iceberg_table = p_ref AND NOT p_are_discarded AND NOT EXISTS (SELECT FROM unnest(p_paths) AS p WHERE p = path);
    INSERT INTO coldfront.damaged_file AS d (iceberg_table, path, kind, problem, is_current, is_discarded)
    SELECT p_ref, f.*, p_are_discarded FROM unnest(p_paths, p_kinds, p_problems, p_current) AS f
        ON CONFLICT (iceberg_table, path) DO UPDATE
       SET problem = excluded.problem, is_current = excluded.is_current,
           is_discarded = (d.is_discarded OR excluded.is_discarded) AND NOT excluded.is_current;
$$;

-- Returns the files of a table that are missing or have the wrong size. With p_limit, only the current snapshot is
-- searched, and for at most that long.
CREATE OR REPLACE FUNCTION coldfront._find_damage(p_ref text, p_metadata text, p_limit interval)
    RETURNS TABLE (path text, kind text, problem text, is_current boolean)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM jsonb_to_recordset(coldfront._upkeep(jsonb_build_object(
               'task', 'verify', 'table', p_ref, 'metadata', p_metadata, 'limit_ms', (extract(epoch FROM p_limit) * 1000)::bigint)))
        AS f (path text, kind text, problem text, is_current boolean);
$$;
-- Makes a table of the embedded lake readable again after its current metadata file was lost, for example because WAL was replayed
-- beyond the backup of the warehouse. Committed changes are given up, so this never happens automatically.

CREATE OR REPLACE FUNCTION coldfront.salvage_table(p_schema text, p_table text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name  text := format('%I.%I', p_schema, p_table);
    v_entry coldfront.tiered_views;
    v_found jsonb;
BEGIN
    PERFORM coldfront._reject_on_standby();
    SELECT * INTO v_entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: relation % is not registered', v_name USING ERRCODE = '42P01', HINT = 'Registered relations are listed in coldfront.tiered_views.';
    END IF;
    PERFORM coldfront._refuse_adopted(v_entry), coldfront._await_relocation();
    PERFORM coldfront._lock_relation(format('coldfront_cold.%I', v_entry.foreign_table)::regclass);
    IF NOT coldfront._is_lost(v_entry.iceberg_table) THEN
        RAISE EXCEPTION 'coldfront: cannot salvage %, because it has not lost a metadata file of the embedded lake', v_name USING ERRCODE = '55000';
    END IF;
    v_found := coldfront._upkeep(jsonb_build_object('task', 'newest_intact', 'metadata', coldfront._metadata_location(v_entry.iceberg_table),
                                                    'uuid', coalesce(v_entry.table_uuid, '')));
    IF v_found = 'null' THEN
        RAISE EXCEPTION 'coldfront: could not find an intact state of % in the warehouse directory', v_name USING ERRCODE = '58P01',
            HINT = format('Restore its files, or discard its cold rows with coldfront.drop_iceberg_table(%L, %L, true).', p_schema, p_table);
    END IF;
    PERFORM coldfront._relocate(t, v_found ->> 'metadata') FROM coldfront_catalog.iceberg_tables AS t
      WHERE ARRAY[t.catalog_name, t.table_namespace, t.table_name]::text[] = parse_ident(v_entry.iceberg_table);
    IF coldfront._has_rows(coldfront._delta(v_entry.foreign_table)) THEN
        PERFORM coldfront.set_aside_conflicts(v_name::regclass);
    END IF;
    RAISE WARNING 'coldfront: % was reset to an earlier state with % files; the changes that reached the lake after that state are lost',
        v_name, jsonb_array_length(v_found -> 'files');
    RETURN v_found ->> 'metadata';
END
$$;
COMMENT ON FUNCTION coldfront.salvage_table IS 'Resets a table whose metadata file is lost to the newest state that the warehouse still has';
-- Moves the tables of the embedded lake to a copy of their warehouse. The old location is neither read nor changed, so
-- it may be gone, or belong to a store with other credentials.

-- Raises an error, or with p_allow_missing a warning, if a relocated table lacks a file of any snapshot.
CREATE OR REPLACE FUNCTION coldfront._require_complete_copy(p_ref text, p_metadata text, p_allow_missing boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_problem text;
BEGIN
    SELECT format('%s %s %s (%s in total)', kind, path, problem, count(*) OVER ()) INTO v_problem
      FROM coldfront._find_damage(p_ref, p_metadata, NULL) ORDER BY is_current DESC, path LIMIT 1;
    IF FOUND AND p_allow_missing THEN
        RAISE WARNING 'coldfront: table % was relocated, but %', p_ref, v_problem;
    ELSIF FOUND THEN
        RAISE EXCEPTION '%', v_problem USING ERRCODE = '58030';
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront.relocate_warehouse(p_from text, p_allow_missing boolean DEFAULT false) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_from  text := rtrim(regexp_replace(p_from, '^file:/+', '/'), '/');
    v_to    text := coldfront._embedded_warehouse();
    v_table coldfront_catalog.iceberg_tables;
    v_ref   text;
    v_count bigint := 0;
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF v_to IS NULL THEN
        RAISE EXCEPTION 'coldfront: cannot relocate the tables of a REST catalog' USING ERRCODE = '0A000',
            DETAIL = 'The REST protocol cannot change the paths in existing snapshots.',
            HINT = 'Move the tables to the embedded catalog, relocate them there, and register them in the REST catalog again.';
    ELSIF v_from IS NULL OR v_from !~ '^(/|[a-z0-9]+://).' OR v_from = v_to THEN
        RAISE EXCEPTION 'coldfront: p_from must be the absolute path or the URL of the former warehouse' USING ERRCODE = '22023',
            HINT = 'Set coldfront.warehouse to the new location first.';
    ELSIF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE EXCEPTION 'coldfront: cannot relocate tables at isolation level REPEATABLE READ or SERIALIZABLE' USING ERRCODE = '0A000';
    END IF;
    PERFORM coldfront._await_relocation(), coldfront._lock_relocation();
    -- Sessions that still use the old warehouse must not commit, or add its paths to a delta, during the relocation.
    PERFORM coldfront._lock_relation(to_regclass(format('coldfront_cold.%I', foreign_table))) FROM coldfront.tiered_views;
    FOR v_table IN SELECT t.* FROM coldfront_catalog.iceberg_tables AS t
                    WHERE t.iceberg_type IS DISTINCT FROM 'VIEW' AND coldfront._is_left_behind(t.metadata_location, v_from) FOR UPDATE LOOP
        v_ref := coldfront._table_ref(v_table.table_namespace, v_table.table_name);
        BEGIN
            PERFORM coldfront._relocate(v_table, v_table.metadata_location, v_from, p_allow_missing);
            PERFORM coldfront._require_complete_copy(v_ref, metadata_location, p_allow_missing) FROM coldfront_catalog.iceberg_tables
              WHERE (catalog_name, table_namespace, table_name) = (v_table.catalog_name, v_table.table_namespace, v_table.table_name);
            UPDATE coldfront.damaged_file SET path = v_to || substr(path, length(v_from) + 1)
             WHERE iceberg_table = v_ref AND starts_with(path, v_from || '/');
            v_count := v_count + 1;
        EXCEPTION WHEN io_error THEN
            IF p_allow_missing IS NOT TRUE THEN
                RAISE EXCEPTION 'coldfront: could not relocate table %: %', v_ref, SQLERRM USING ERRCODE = '58030',
                    HINT = format('Copy the remaining files from %s to %s, and try again. If they are lost, pass p_allow_missing => true.', v_from, v_to);
            END IF;
            RAISE WARNING 'coldfront: could not relocate table %: %', v_ref, SQLERRM;
        END;
    END LOOP;
    IF NOT FOUND THEN
        RAISE WARNING 'coldfront: no table of this database is in %', v_from;
    END IF;
    RETURN v_count;
END
$$;
COMMENT ON FUNCTION coldfront.relocate_warehouse IS
    'Makes the tables of a former warehouse use the copies of their files in the current one, and returns their number';

-- Whether a file is in the former warehouse. If one of the warehouses contains the other, the longer path decides.
CREATE OR REPLACE FUNCTION coldfront._is_left_behind(p_file text, p_from text) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT starts_with(path, p_from || '/') AND NOT (starts_with(path, w || '/') AND length(w) > length(p_from))
      FROM coldfront._embedded_warehouse() AS w, regexp_replace(p_file, '^file:/+', '/') AS path;
$$;
-- Lets a copy, a restored backup or a standby that lost transactions continue in place of the original.

-- Returns the actions of common/core/src/write.rs that give a table the columns of p_database again. With
-- p_keeps_lake, added columns and widened types stay, because the catalog's rows may need them.
CREATE OR REPLACE FUNCTION coldfront._column_actions(p_database jsonb, p_lake jsonb, p_keeps_lake boolean) RETURNS jsonb
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    WITH current AS (
        SELECT jsonb_path_query_first(p_database, path) AS ours, jsonb_path_query_first(p_lake, path) AS theirs
          FROM CAST('$.schemas[*] ? (@."schema-id" == $."current-schema-id")' AS jsonpath) AS path),
    merged AS (
        SELECT jsonb_agg(CASE WHEN p_keeps_lake THEN coalesce(t.value || jsonb_build_object('name', coalesce(o.value, t.value) -> 'name'), o.value || '{"required": false}') ELSE o.value END
                         ORDER BY o.ordinality, t.ordinality) AS fields
          FROM jsonb_array_elements((SELECT ours -> 'fields' FROM current)) WITH ORDINALITY AS o
          FULL JOIN jsonb_array_elements((SELECT theirs -> 'fields' FROM current)) WITH ORDINALITY AS t ON t.value -> 'id' = o.value -> 'id'
         WHERE o.value IS NOT NULL OR (p_keeps_lake AND NOT (SELECT ours -> 'fields' FROM current) @> jsonb_build_array(jsonb_build_object('name', t.value -> 'name'))))
    SELECT jsonb_build_array(jsonb_build_object('metadata', jsonb_build_object('action', 'add-schema', 'schema', ours || jsonb_build_object('fields', fields))),
                             '{"metadata": {"action": "set-current-schema", "schema-id": -1}}'::jsonb)
           || CASE WHEN p_keeps_lake THEN '[]' ELSE jsonb_build_array(
                  jsonb_build_object('metadata', jsonb_build_object('action', 'set-default-spec', 'spec-id', p_database -> 'default-spec-id')),
                  jsonb_build_object('metadata', jsonb_build_object('action', 'set-default-sort-order', 'sort-order-id', p_database -> 'default-sort-order-id'))) END
      FROM current, merged WHERE fields <> theirs -> 'fields' AND ours IS NOT NULL;
$$;

-- Moves the undrained rows with numbers below p_below to an ordinary table for review. The original has drained them
-- since, and may have updated or deleted them.
CREATE OR REPLACE FUNCTION coldfront._set_rows_aside(p_entry coldfront.tiered_views, p_below bigint) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_delta regclass := coldfront._delta(p_entry.foreign_table);
    v_aside text := format('%I.%I', p_entry.schema_name, left(p_entry.table_name, 40) || to_char(now(), '"_aside_"YYYYMMDDHH24MISS'));
    v_table regclass := coldfront._heap_part(p_entry.foreign_table);
    v_rows  text := format('FROM %s WHERE abs(rowid) < %s', v_delta, p_below);
    v_found boolean;
BEGIN
    IF v_delta IS NULL OR p_below IS NULL THEN
        RETURN;
    END IF;
    PERFORM coldfront._lock_relation(v_table), coldfront._lock_relation(coldfront._wal_table(p_entry.iceberg_table));
    IF v_table IS NOT NULL THEN
        v_delta := coldfront._take_earlier_rows(v_table, v_delta, p_below);
        v_rows := format('FROM %s', v_delta);
    END IF;
    EXECUTE format('SELECT EXISTS (SELECT %s)', v_rows) INTO v_found;
    IF v_found THEN
        EXECUTE format('CREATE TABLE %s USING heap AS SELECT * %s', v_aside, v_rows);
        EXECUTE 'DELETE ' || v_rows;
        RAISE NOTICE 'coldfront: moved undrained rows of %.% to %', quote_ident(p_entry.schema_name), quote_ident(p_entry.table_name), v_aside
            USING HINT = 'The lake already contains the rows written before this copy was taken. Check the table for later rows, then drop it.';
    END IF;
    IF v_table IS NOT NULL THEN
        EXECUTE format('DROP TABLE %s', v_delta);
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._has_duplicates(p_table oid, p_index oid) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_has_duplicates_wrapper';

-- Moves rows of the heap part to an ordinary table if the lake has their keys too. The original may have inserted such a key, or
-- made a hot row old enough to be archived.
CREATE OR REPLACE FUNCTION coldfront._set_duplicates_aside(p_entry coldfront.tiered_views) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table regclass := coldfront._heap_part(p_entry.foreign_table);
    v_aside text := format('%I.%I', p_entry.schema_name, left(p_entry.table_name, 36) || to_char(now(), '"_duplicates_"YYYYMMDDHH24MISS'));
    v_index pg_index;
    v_rows  tid[] := '{}';
BEGIN
    FOR v_index IN SELECT * FROM pg_index WHERE indrelid = v_table AND indisunique AND indisready AND EXISTS (SELECT FROM coldfront._heap_part_rows(v_table)) LOOP
        CONTINUE WHEN NOT coldfront._has_duplicates(v_table, v_index.indexrelid);
        -- The next query reads every row with the caller's privileges, so it must not evaluate the owner's expressions.
        IF v_index.indexprs IS NOT NULL OR v_index.indpred IS NOT NULL OR row_security_active(v_table) THEN
            RAISE EXCEPTION 'coldfront: the rows of % and those of the lake together violate unique index %', v_table, v_index.indexrelid::regclass
                USING ERRCODE = '23505', HINT = 'Keep the rows of the database instead, or drop the index first.';
        END IF;
        EXECUTE format('SELECT ARRAY((%s INTERSECT SELECT at FROM coldfront._heap_part_rows($1)) UNION SELECT unnest($2))', coldfront._duplicates_query(v_index.indexrelid, true))
           INTO v_rows USING v_table, v_rows;
    END LOOP;
    IF v_rows <> '{}' THEN
        EXECUTE format('CREATE TABLE %s USING heap AS TABLE %2$s; DROP TABLE %2$s', v_aside, coldfront._take_undrained(v_table, '{}', v_rows));
        RAISE NOTICE 'coldfront: moved rows of % to %, because the lake has rows with the same keys', v_table, v_aside
            USING HINT = 'Compare the two tables, then drop the new one.';
    END IF;
END
$$;

-- The function runs as its owner to read the timeline history; it reveals nothing but the result.
CREATE OR REPLACE FUNCTION coldfront._was_recovered_to_target() RETURNS boolean
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT pg_read_file(format('pg_wal/%s.history', left(pg_walfile_name(pg_current_wal_lsn()), 8)), true) !~ '(no recovery target specified|\t)\s*$';
$$;

-- Makes the database and a REST catalog agree, by keeping the rows of one of them.
CREATE OR REPLACE FUNCTION coldfront._reconcile(p_entry coldfront.tiered_views, p_keep text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref     text := p_entry.iceberg_table;
    v_name    text := format('%I.%I', p_entry.schema_name, p_entry.table_name);
    v_legacy  boolean := coldfront._lacks_legacy_drain(v_ref);
    v_found   jsonb;
    v_actions jsonb;
BEGIN
    BEGIN
        PERFORM coldfront._publish_pending(v_ref);
    EXCEPTION WHEN object_not_in_prerequisite_state OR serialization_failure THEN
        -- Only an explicit choice replaces or discards an acknowledged commit.
        IF p_keep IS NULL THEN
            RAISE;
        END IF;
    END;
    v_found := coldfront._accept_catalog(v_ref);
    PERFORM coldfront._set_rows_aside(p_entry, 9223372036854775807) WHERE v_legacy;
    IF coalesce(v_found ->> 'standing', 'current') = 'current' THEN
        RETURN;
    END IF;
    -- Whoever recovers to a target wants the rows of that time. In a mesh, that would undo the commits of other servers.
    -- The hot rows of a table that is tiered by rows fit only the cold rows of the same time.
    p_keep := coalesce(p_keep, CASE WHEN (coldfront._was_recovered_to_target() AND NOT coldfront._bakery_armed()) OR coldfront._keeps_hot_rows(p_entry.foreign_table) THEN 'database' ELSE 'lake' END);
    v_actions := coldfront._column_actions(v_found -> 'database', v_found -> 'lake', p_keep = 'lake');
    IF p_keep = 'lake' THEN
        PERFORM coldfront._set_rows_aside(p_entry, (v_found ->> 'drained_below')::bigint);
        RAISE NOTICE 'coldfront: % now has the cold rows that the catalog has', v_name;
    ELSIF v_found -> 'database' = 'null' THEN
        RAISE EXCEPTION 'coldfront: the state of % that this database had has expired', v_name USING ERRCODE = '55000', HINT = 'Keep the rows of the lake instead.';
    ELSE
        PERFORM coldfront._write_lake_table(v_ref, jsonb_build_array(CASE WHEN s IS NULL THEN '"truncate"' ELSE jsonb_build_object('restore', jsonb_build_object('snapshot', s)) END))
           FROM jsonb_extract_path(v_found, 'database', 'snapshots', '0') AS s;
        RAISE NOTICE 'coldfront: the catalog now has the cold rows of % that this database has', v_name;
    END IF;
    PERFORM coldfront._write_lake_table(v_ref, v_actions);
    PERFORM coldfront._set_duplicates_aside(p_entry) WHERE p_keep = 'lake';
END
$$;

CREATE OR REPLACE FUNCTION coldfront.take_over(p_schema text, p_table text, p_keep text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
    v_ref   text;
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF p_keep NOT IN ('database', 'lake') THEN
        RAISE EXCEPTION 'coldfront: invalid value "%" for p_keep', p_keep USING ERRCODE = '22023', HINT = 'Valid values are "database" and "lake".';
    END IF;
    PERFORM coldfront._reinstate_lake_table(p_schema, p_table);
    PERFORM coldfront._inherit_cold_rows(p_schema, p_table);
    SELECT * INTO v_entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    v_ref := v_entry.iceberg_table;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: relation %.% is not registered', quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '42P01', HINT = 'Registered relations are listed in coldfront.tiered_views.';
    ELSIF NOT v_entry.is_writable THEN
        -- Another program writes this table, so its token is left unchanged.
        PERFORM coldfront._unbind(v_ref);
        PERFORM coldfront._accept_catalog(v_ref);
        UPDATE coldfront.tiered_views SET table_uuid = coldfront._lake_uuid(v_ref) WHERE iceberg_table = v_ref;
        PERFORM coldfront._take_files(v_ref);
        RETURN;
    END IF;
    -- At commit, the relation is bound to the table that the catalog has now. This comes first, because the
    -- transaction keeps the state in which it first uses the table.
    UPDATE coldfront.tiered_views SET table_uuid = NULL WHERE iceberg_table = v_ref AND NOT coldfront._is_lost(v_ref);
    PERFORM coldfront._reconcile(v_entry, p_keep) WHERE NOT coldfront._lake_is_embedded();
    IF v_entry.table_uuid <> coldfront._lake_uuid(v_ref) AND coldfront._lock_changes(v_ref, coldfront._wal_table(v_ref)) THEN
        RAISE EXCEPTION 'coldfront: %.% has changes that have not been drained to its former Iceberg table', quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '55000', HINT = 'Restore the previous values of coldfront.lakekeeper_endpoint and coldfront.warehouse, and run coldfront.drain() first.';
    END IF;
    PERFORM coldfront._skip_used_values(v_ref) WHERE coldfront._bakery_armed();
    PERFORM coldfront._note_token(v_ref);
    PERFORM coldfront._give_token(v_ref);
    PERFORM coldfront._take_files(v_ref);
END
$$;
COMMENT ON FUNCTION coldfront.take_over(text, text, text) IS
    'Makes this database the owner of a relation''s Iceberg table, and keeps the rows of the "database" or the "lake" if they differ';

CREATE OR REPLACE FUNCTION coldfront.take_over(p_schema text, p_table text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS 'SELECT coldfront.take_over(p_schema, p_table, NULL)';
COMMENT ON FUNCTION coldfront.take_over(text, text) IS
    'Makes this database the owner of a relation''s Iceberg table, when a copy or a restored backup replaces the original';
-- Dumps that include cold rows, and their restoration. See also src/ddl/dump.rs.
--
-- Every dump refers to the original's Iceberg tables, and has the rows of the deltas. On request it also has the cold
-- rows as a query sees them. Those are restored into a new Iceberg table, so the references and the deltas are then
-- discarded. A parallel restore loads the tables in any order: _begin_restore removes what arrived before the cold
-- rows, and the conditions of _prepare_copy reject what arrives after them.

CREATE OR REPLACE FUNCTION coldfront._row_batches(p_foreign_table text) RETURNS SETOF text[]
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_row_batches_wrapper';

-- Returns the partition spec and the sort order of a table, which only its Iceberg metadata has. The function runs as
-- its owner to reach the engine.
CREATE OR REPLACE FUNCTION coldfront._dumped_layout(p_foreign_table name) RETURNS jsonb
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._upkeep(jsonb_build_object(
               'task', 'layout', 'table', iceberg_table, 'metadata', coldfront._metadata_location(iceberg_table)))
      FROM coldfront.tiered_views WHERE foreign_table = p_foreign_table;
$$;

-- This table is always empty. On request pg_dump gets the result of query/dumped_rows.sql instead, and a restore consumes the rows.
CREATE TABLE IF NOT EXISTS coldfront.dumped_rows (
    foreign_table name,
    layout        jsonb,
    batch         text[],
    CONSTRAINT restored_only_by_a_complete_script CHECK (false)
);
COMMENT ON TABLE coldfront.dumped_rows IS 'Carries cold rows and table layouts in dumps; always empty';
GRANT SELECT, INSERT ON coldfront.dumped_rows TO coldfront_admin;
SELECT pg_catalog.pg_extension_config_dump('coldfront.dumped_rows', '');

CREATE TABLE IF NOT EXISTS coldfront.restore_step (
    -- The name of the Iceberg table in the dump.
    iceberg_table text,
    -- The table into which a row was restored, or 'layout', 'rows' or 'clean'.
    step          text,
    -- The key of an advisory lock that the restoring session holds until it ends.
    session_key   bigint NOT NULL,
    detail        jsonb,
    PRIMARY KEY (iceberg_table, step)
);
COMMENT ON TABLE coldfront.restore_step IS 'The parts of each cold table that were restored from a dump';
GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.restore_step TO coldfront_admin;

CREATE OR REPLACE FUNCTION coldfront._note_step(p_ref text, p_step text, p_detail jsonb DEFAULT NULL) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO coldfront.restore_step
    SELECT p_ref, p_step, k, p_detail
      FROM hashtextextended('coldfront_restore:' || pg_postmaster_start_time(), pg_backend_pid()) AS k,
           pg_advisory_lock_shared(k)
        ON CONFLICT (iceberg_table, step) DO UPDATE SET session_key = excluded.session_key, detail = excluded.detail;
$$;

-- Whether a restore that is still running has performed a step. NULL stands for any table or any step.
CREATE OR REPLACE FUNCTION coldfront._is_being_restored(p_ref text, p_step text DEFAULT NULL) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (
        SELECT FROM coldfront.restore_step AS s
         WHERE CASE WHEN s.iceberg_table <> p_ref OR s.step <> p_step THEN false ELSE s.session_key IN (
                   SELECT classid::bigint << 32 | objid::bigint FROM pg_locks AS l, pg_database AS d
                    WHERE locktype = 'advisory' AND d.oid = l.database AND d.datname = current_database()) END);
$$;

-- Returns the Iceberg table that a cold foreign table reads.
CREATE OR REPLACE FUNCTION coldfront._ref_of(p_foreign regclass) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._table_ref(min(option_value) FILTER (WHERE option_name = 'namespace'),
                                min(option_value) FILTER (WHERE option_name = 'table_name'))
      FROM pg_foreign_table, pg_options_to_table(ftoptions) WHERE ftrelid = p_foreign;
$$;

-- Returns the step that restored the cold rows of a foreign table, or NULL.
CREATE OR REPLACE FUNCTION coldfront._restored_rows(p_foreign regclass) RETURNS jsonb
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT detail FROM coldfront.restore_step WHERE step = 'rows' AND (detail ->> 'oid')::oid = p_foreign;
$$;

-- Removes this database's records of an Iceberg table, except for the registry and the embedded catalog.
CREATE OR REPLACE FUNCTION coldfront._forget_lake_table(p_ref text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    DELETE FROM coldfront.lake_token WHERE iceberg_table = p_ref;
    DELETE FROM coldfront.lake_state WHERE iceberg_table = p_ref;
    DELETE FROM coldfront.joint_commit WHERE iceberg_table = p_ref;
    DELETE FROM coldfront.delta_base WHERE iceberg_table = p_ref;
END
$$;

-- Removes a table from the embedded catalog, and returns its metadata file.
CREATE OR REPLACE FUNCTION coldfront._forget_catalog_row(p_ref text) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    DELETE FROM coldfront_catalog.iceberg_tables USING parse_ident(p_ref) AS n
     WHERE (catalog_name, table_namespace, table_name) = (n[1], n[2], n[3]) RETURNING metadata_location;
$$;

-- Runs when --clean drops a foreign table. The lake is not changed, because the dump may refer to the same files.
CREATE OR REPLACE FUNCTION coldfront._unregister_for_restore(p_foreign regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    PERFORM coldfront._lock_relation(p_foreign);
    DELETE FROM coldfront.tiered_views WHERE foreign_table = (SELECT relname FROM pg_class WHERE oid = p_foreign)
    RETURNING * INTO v_entry;
    IF FOUND THEN
        DELETE FROM coldfront.partition_config WHERE (schema_name, table_name) = (v_entry.schema_name, v_entry.table_name);
        DELETE FROM coldfront.restore_step WHERE iceberg_table = v_entry.iceberg_table;
        PERFORM coldfront._unguarded(format('DROP TABLE %s', t)) FROM coldfront._base_table(v_entry.foreign_table) AS t WHERE t IS NOT NULL;
        PERFORM coldfront._drop_delta(v_entry.foreign_table, true);
        PERFORM coldfront._forget_lake_table(v_entry.iceberg_table);
        PERFORM coldfront._note_step(v_entry.iceberg_table, 'clean',
            jsonb_build_object('metadata_location', coldfront._forget_catalog_row(v_entry.iceberg_table)));
    END IF;
END
$$;

-- Runs when --clean drops a real table after it has asked to drop its foreign table.
CREATE OR REPLACE FUNCTION coldfront._drop_for_restore(p_foreign regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._unregister_for_restore(p_foreign);
    EXECUTE format('DROP FOREIGN TABLE %s', p_foreign);
END
$$;

CREATE OR REPLACE FUNCTION coldfront._is_inherited_key(p_partition oid, p_name text) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM pg_constraint AS k, pg_class AS c, pg_namespace AS n, coldfront.tiered_views AS v
                    WHERE k.conrelid = p_partition AND k.conname = p_name AND k.conparentid <> 0
                      AND c.oid = pg_partition_root(k.conrelid) AND n.oid = c.relnamespace
                      AND v.schema_name = n.nspname AND c.relname IN (v.table_name, v.hot_table));
$$;

-- A table of another program can have a layout that ColdFront cannot write. Its rows are restored regardless.
CREATE OR REPLACE FUNCTION coldfront._restore_layout(p_foreign regclass, p_layout jsonb) RETURNS void
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._write_lake_table(coldfront._ref_of(p_foreign), jsonb_agg(jsonb_build_object(key, value)))
       FROM jsonb_each(p_layout) WHERE value <> '[]';
EXCEPTION WHEN invalid_parameter_value OR feature_not_supported OR undefined_column THEN
    RAISE WARNING 'coldfront: could not restore the partitioning and sort order of %: %', p_foreign, SQLERRM;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._is_name_taken(p_ref text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._free_lake_name(p_ref);
    IF coldfront._lake_is_embedded() THEN
        RETURN coldfront._metadata_location(p_ref) IS NOT NULL;
    END IF;
    RETURN coldfront._lake_uuid(p_ref) IS NOT NULL;
EXCEPTION WHEN undefined_table OR invalid_schema_name THEN
    RETURN false;
END
$$;

-- Creates an empty Iceberg table for a restored foreign table. It gets another name if the lake has the original.
CREATE OR REPLACE FUNCTION coldfront._create_restored_table(p_foreign regclass, p_layout jsonb) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref   text := coldfront._ref_of(p_foreign);
    v_name  text[] := parse_ident(v_ref);
    v_names text[] := ARRAY(SELECT name::text FROM coldfront._columns(p_foreign) ORDER BY "position");
    v_types text[] := ARRAY(SELECT type FROM coldfront._columns(p_foreign) ORDER BY "position");
BEGIN
    PERFORM coldfront._create_namespace(v_name[2]);
    IF coldfront._is_name_taken(v_ref) THEN
        v_name[3] := v_name[3] || '_' || left(gen_random_uuid()::text, 8);
        v_ref := coldfront._table_ref(v_name[2], v_name[3]);
        PERFORM coldfront._unguarded(format('ALTER FOREIGN TABLE %s OPTIONS (SET table_name %L)', p_foreign, v_name[3]));
    END IF;
    -- These options describe the original's files.
    PERFORM coldfront._unguarded(format('ALTER FOREIGN TABLE %s ALTER %I OPTIONS (DROP %I)', p_foreign, attname, option_name))
       FROM pg_attribute, pg_options_to_table(attfdwoptions)
      WHERE attrelid = p_foreign AND option_name IN ('nested', 'widened', 'misplaced');
    PERFORM coldfront._note_token(v_ref);
    PERFORM coldfront._exec_iceberg_with_claim(v_ref, format('CREATE TABLE %s (%s) WITH %s', v_ref,
        coldfront._lake_definition(v_names, v_types, ARRAY(SELECT jsonb_array_elements_text(value) FROM jsonb_each(p_layout))),
        coldfront._new_table_options(v_ref)));
    RETURN v_ref;
END
$$;

-- Raises an error unless the running restore has created the relation. Without this, replaying a dump in the original
-- database would replace or duplicate its rows.
CREATE OR REPLACE FUNCTION coldfront._refuse_existing_relation(p_foreign regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    SELECT * INTO v_entry FROM coldfront.tiered_views WHERE iceberg_table = coldfront._ref_of(p_foreign);
    IF (FOUND AND NOT coldfront._is_being_restored(v_entry.iceberg_table, 'tiered_views'))
       OR coldfront._restored_rows(p_foreign) IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot restore rows into %, because the table is already in use', p_foreign
            USING ERRCODE = '55000', HINT = 'Restore the dump into an empty database, or use --clean.';
    END IF;
END
$$;

-- Detaches a restored relation from the original's Iceberg table, in the transaction that loads its cold rows.
CREATE OR REPLACE FUNCTION coldfront._begin_restore(p_foreign regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_foreign name := (SELECT relname FROM pg_class WHERE oid = p_foreign);
    v_old     text := coldfront._ref_of(p_foreign);
    v_new     text;
    v_uuid    text;
    v_layout  jsonb;
BEGIN
    PERFORM coldfront._await_relocation();
    LOCK coldfront.restore_step IN ROW EXCLUSIVE MODE;
    PERFORM coldfront._refuse_existing_relation(p_foreign), coldfront._lock_relation(p_foreign);
    IF coldfront._delta(v_foreign) IS NOT NULL THEN
        EXECUTE format('TRUNCATE %s', coldfront._delta(v_foreign));
    END IF;
    PERFORM coldfront._forget_lake_table(v_old);
    PERFORM coldfront._forget_catalog_row(v_old) WHERE coldfront._is_being_restored(v_old, 'iceberg_tables');
    UPDATE coldfront.tiered_views SET table_uuid = NULL, created_at = now() WHERE foreign_table = v_foreign;
    SELECT detail INTO v_layout FROM coldfront.restore_step
     WHERE iceberg_table = v_old AND step = 'layout' AND coldfront._is_being_restored(v_old, step);
    v_new := coldfront._create_restored_table(p_foreign, v_layout);
    PERFORM coldfront._restore_layout(p_foreign, v_layout);
    v_uuid := coldfront._lake_uuid(v_new);
    UPDATE coldfront.tiered_views SET iceberg_table = v_new, table_uuid = v_uuid WHERE foreign_table = v_foreign;
    -- A partial dump may lack the registry, which a decoupled table does not need for anything but its name.
    INSERT INTO coldfront.tiered_views (schema_name, table_name, iceberg_table, foreign_table, is_iceberg_only, table_uuid)
    SELECT n.nspname, c.relname, v_new, v_foreign, true, v_uuid
      FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace, pg_foreign_table AS f
     WHERE (c.relkind = 'v' OR coldfront._is_real(c.oid)) AND f.ftrelid = p_foreign AND format('relation=%s.%s', n.nspname, c.relname) = ANY (f.ftoptions)
       AND NOT EXISTS (SELECT FROM pg_class AS h WHERE h.relkind = 'p' AND h.relnamespace = n.oid AND (
               h.relname = coldfront._hot_name(c.relname) OR h.oid IN (
                   SELECT refobjid FROM pg_depend, pg_rewrite AS r WHERE (classid, objid) = (r.tableoid, r.oid) AND r.ev_class = c.oid)))
        ON CONFLICT DO NOTHING;
    PERFORM coldfront._note_step(v_old, 'rows', jsonb_build_object(
        'oid', p_foreign::oid, 'iceberg_table', v_new, 'table_uuid', v_uuid, 'created_at', now(), 'statement', statement_timestamp()));
    -- This makes the rows bypass the delta.
    PERFORM coldfront._changes_are_unseen(v_new);
END
$$;

-- A parallel restore may already have created the table's triggers, which must not fire for restored rows.
CREATE OR REPLACE FUNCTION coldfront._insert_batch(p_foreign regclass, p_batch text[]) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET session_replication_role = replica AS $$
DECLARE
    v_columns text := (SELECT string_agg(quote_ident(name), ', ') FROM coldfront._columns(p_foreign) WHERE NOT generated);
BEGIN
    EXECUTE format('INSERT INTO %s %s SELECT %s FROM unnest($1::%1$s[])', p_foreign, '(' || v_columns || ')', v_columns)
      USING p_batch;
END
$$;

-- Consumes a row of coldfront.dumped_rows.
CREATE OR REPLACE FUNCTION coldfront._restore_batch(p_foreign_table name, p_layout jsonb, p_batch text[]) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_foreign  regclass := to_regclass(format('coldfront_cold.%I', p_foreign_table));
    v_restored jsonb := coldfront._restored_rows(v_foreign);
BEGIN
    IF v_foreign IS NULL THEN
        RAISE WARNING 'coldfront: skipping the data of %, because its foreign table was not restored', p_foreign_table;
    ELSIF p_batch IS NOT NULL THEN
        IF (v_restored ->> 'statement')::timestamptz IS DISTINCT FROM statement_timestamp() THEN
            PERFORM coldfront._begin_restore(v_foreign);
        END IF;
        PERFORM coldfront._insert_batch(v_foreign, p_batch);
    ELSIF v_restored IS NULL THEN
        PERFORM coldfront._note_step(coldfront._ref_of(v_foreign), 'layout', p_layout);
    ELSE
        PERFORM coldfront._restore_layout(v_foreign, p_layout) FROM coldfront.restore_step
          WHERE detail = v_restored AND coldfront._is_being_restored(iceberg_table, step);
    END IF;
    RETURN false;
END
$$;

-- Puts a table back into use that this database has dropped since the dump.
CREATE OR REPLACE FUNCTION coldfront._restore_dropped_table(p coldfront.tiered_views) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_kept coldfront.kept_table;
BEGIN
    SELECT * INTO v_kept FROM coldfront.kept_table WHERE table_uuid = p.table_uuid AND p.is_writable FOR UPDATE;
    -- A layout announces cold rows, which get a new Iceberg table.
    IF NOT FOUND OR coldfront._is_being_restored(p.iceberg_table, 'layout') THEN
        RETURN;
    ELSIF v_kept.lake IS NULL THEN
        PERFORM coldfront._note_step(p.iceberg_table, 'clean', jsonb_build_object('metadata_location', coldfront._forget_catalog_row(v_kept.stored_as)))
          WHERE v_kept.stored_as <> p.iceberg_table;
    ELSIF coldfront._is_this_database(v_kept.dropped_by) THEN
        PERFORM coldfront._reinstate_lake_table(p.schema_name, p.table_name);
    END IF;
    PERFORM coldfront._forget_kept_table(p.table_uuid);
EXCEPTION WHEN OTHERS THEN
    -- An error would keep all other tables out of the registry too.
    RAISE WARNING 'coldfront: could not restore the dropped Iceberg table %: %', p.iceberg_table, SQLERRM
        USING HINT = format('Run SELECT coldfront.take_over(%L, %L).', p.schema_name, p.table_name);
END
$$;

-- Consumes a dumped row of the registry, and adjusts it if the cold rows came first.
CREATE OR REPLACE FUNCTION coldfront._restores_entry(p coldfront.tiered_views) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_restored jsonb := coldfront._restored_rows(to_regclass(format('coldfront_cold.%I', p.foreign_table)));
    v_other    coldfront.tiered_views;
BEGIN
    SELECT * INTO v_other FROM coldfront.tiered_views
     WHERE foreign_table = p.foreign_table OR iceberg_table = p.iceberg_table OR (schema_name, table_name) = (p.schema_name, p.table_name);
    IF FOUND AND NOT coldfront._is_being_restored(p.iceberg_table, 'rows') THEN
        RAISE WARNING 'coldfront: %.% is not restored, because it conflicts with the existing table %.%',
            p.schema_name, p.table_name, v_other.schema_name, v_other.table_name;
        -- The dump's setval() would make the delta repeat its row numbers.
        PERFORM coldfront._unguarded(format('ALTER SEQUENCE %s RENAME TO %I', pg_get_serial_sequence(d::text, 'rowid'), 'rowid_' || gen_random_uuid()))
           FROM coldfront._delta(v_other.foreign_table) AS d WHERE d IS NOT NULL;
        RETURN false;
    END IF;
    PERFORM coldfront._note_step(p.iceberg_table, 'tiered_views');
    IF v_restored IS NOT NULL THEN
        INSERT INTO coldfront.tiered_views SELECT * FROM jsonb_populate_record(p, v_restored)
            ON CONFLICT (foreign_table) DO UPDATE
           SET (hot_table, is_iceberg_only, is_writable) = (p.hot_table, p.is_iceberg_only, p.is_writable);
    ELSE
        INSERT INTO coldfront.tiered_views SELECT p.*;
        PERFORM coldfront._restore_dropped_table(p);
    END IF;
    RETURN false;
END
$$;

-- Decides whether COPY stores a dumped row that describes the original's Iceberg table. Existing rows are kept.
CREATE OR REPLACE FUNCTION coldfront._restores_reference(p_table name, p_ref text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_exists boolean;
BEGIN
    IF p_table = 'iceberg_tables' THEN
        v_exists := EXISTS (SELECT FROM coldfront_catalog.iceberg_tables, parse_ident(p_ref) AS n
                             WHERE (catalog_name, table_namespace, table_name) = (n[1], n[2], n[3]))
            -- The table was undropped after the dump.
            OR EXISTS (SELECT FROM coldfront.tiered_views WHERE coldfront._dropped_name(iceberg_table, table_uuid) = p_ref AND iceberg_table <> p_ref);
    ELSE
        EXECUTE format('SELECT EXISTS (SELECT FROM coldfront.%I WHERE iceberg_table = $1)', p_table) INTO v_exists USING p_ref;
    END IF;
    IF v_exists OR EXISTS (SELECT FROM coldfront.restore_step JOIN pg_foreign_table ON ftrelid = (detail ->> 'oid')::oid
                            WHERE iceberg_table = p_ref AND step = 'rows') THEN
        RETURN false;
    END IF;
    PERFORM coldfront._note_step(p_ref, p_table);
    RETURN true;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._restores_namespace(p coldfront_catalog.iceberg_namespace_properties) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO coldfront_catalog.iceberg_namespace_properties SELECT p.* ON CONFLICT DO NOTHING;
    SELECT false;
$$;

CREATE OR REPLACE FUNCTION coldfront._restores_dropped_table(p_uuid text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN NOT EXISTS (SELECT FROM coldfront.kept_table WHERE table_uuid = p_uuid)
       AND NOT EXISTS (SELECT FROM coldfront.tiered_views WHERE table_uuid = p_uuid AND is_writable);
END
$$;

-- Runs before a restore copies rows into one of the extension's tables, and returns a WHERE condition for the COPY.
CREATE OR REPLACE FUNCTION coldfront._prepare_copy(p_table regclass) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name    name := (SELECT relname FROM pg_class WHERE oid = p_table);
    v_foreign regclass := to_regclass(format('coldfront_cold.%I', v_name));
BEGIN
    IF p_table = v_foreign THEN
        PERFORM coldfront._begin_restore(v_foreign);
        RETURN NULL;
    ELSIF p_table = coldfront._base_table(v_name) THEN
        RETURN CASE WHEN coldfront._restored_rows(v_foreign) IS NULL THEN format('coldfront._refuse_existing_relation(%L) IS NOT NULL', v_foreign) END;
    ELSIF p_table = coldfront._delta(v_name) THEN
        -- This waits for a concurrent _begin_restore, which truncates the delta.
        EXECUTE format('LOCK %s IN ROW EXCLUSIVE MODE', p_table);
        IF coldfront._restored_rows(v_foreign) IS NOT NULL THEN
            RETURN 'false';
        ELSIF pg_sequence_last_value(pg_get_serial_sequence(p_table::text, 'rowid')) IS NOT NULL THEN
            PERFORM coldfront._refuse_existing_relation(v_foreign);
        END IF;
        RETURN NULL;
    END IF;
    -- Calls of _begin_restore can overlap each other, but not the loading of these tables.
    LOCK coldfront.restore_step IN SHARE ROW EXCLUSIVE MODE;
    RETURN CASE
        WHEN v_name = 'dumped_rows' THEN 'coldfront._restore_batch(foreign_table, layout, batch)'
        WHEN v_name = 'tiered_views' THEN 'coldfront._restores_entry(ROW(tiered_views.*))'
        WHEN v_name = 'iceberg_namespace_properties' THEN 'coldfront._restores_namespace(ROW(iceberg_namespace_properties.*))'
        WHEN v_name = 'kept_table' THEN 'coldfront._restores_dropped_table(table_uuid)'
        WHEN v_name = 'iceberg_tables'
            THEN $c$catalog_name <> 'ice' OR coldfront._restores_reference('iceberg_tables', coldfront._table_ref(table_namespace, table_name))$c$
        WHEN v_name IN ('lake_token', 'joint_commit', 'lake_state') THEN format('coldfront._restores_reference(%L, iceberg_table)', v_name) END;
END
$$;
-- Saves the definition of a decoupled table when it is dropped, and re-creates the table from it.
--
-- The definition is stored as SQL text, so that a dropped table does not keep its schema, types or roles from being
-- dropped. Later tables can take the names of its view, foreign table and sequences. The statements therefore use unique
-- placeholder names, and the objects are renamed once they exist.

-- Returns the statements that give a relation or sequence its owner and privileges, including their grantors.
CREATE OR REPLACE FUNCTION coldfront._privilege_statements(p_relation regclass) RETURNS text[]
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT ARRAY[format('ALTER TABLE %s OWNER TO %s', p_relation, c.relowner::regrole), format('SELECT coldfront._revoke_all(%L)', p_relation)]
        || ARRAY(SELECT concat('SET LOCAL ROLE ' || nullif(g.grantor, c.relowner)::regrole || '; ',
                            format('GRANT %s %s ON %s TO %s', g.privilege_type, '(' || quote_ident(l.name) || ')', p_relation, coldfront._grantee(g.grantee)),
                            CASE WHEN g.is_grantable THEN ' WITH GRANT OPTION' END)
                   FROM (SELECT NULL::name, coalesce(c.relacl, acldefault(CASE c.relkind WHEN 'S' THEN 's' ELSE 'r' END::"char", c.relowner))
                         UNION ALL SELECT attname, attacl FROM pg_attribute WHERE attrelid = c.oid AND NOT attisdropped) AS l (name, acl),
                        aclexplode(l.acl) WITH ORDINALITY AS g
                  ORDER BY g.grantor <> c.relowner, l.name NULLS FIRST, g.ordinality)
      FROM pg_class AS c WHERE c.oid = p_relation;
$$;

-- Returns the statements that re-create the constraints, rules, triggers and comments of a relation.
CREATE OR REPLACE FUNCTION coldfront._attachment_statements(p_relation regclass) RETURNS text[]
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH attached (class, oid, kind, name, statement) AS (
        -- The column definitions of a foreign table have already created NOT NULL constraints, but under other names.
        (SELECT k.tableoid, k.oid, 'CONSTRAINT', k.conname, format('ALTER TABLE %s %s ADD CONSTRAINT %I %s', p_relation,
                   'ALTER ' || quote_ident(a.attname) || ' DROP NOT NULL,', k.conname, pg_get_constraintdef(k.oid))
          FROM pg_constraint AS k LEFT JOIN pg_attribute AS a ON k.contype = 'n' AND (a.attrelid, a.attnum) = (k.conrelid, k.conkey[1])
                                                               AND (NOT coldfront._is_real(p_relation) OR p_relation::text LIKE 'coldfront\_base.%')
         WHERE k.conrelid = p_relation AND k.contype NOT IN ('f', 't') ORDER BY k.contype)
        UNION ALL
        SELECT tableoid, oid, 'RULE', rulename, pg_get_ruledef(oid) FROM pg_rewrite WHERE ev_class = p_relation AND rulename <> '_RETURN'
        UNION ALL
        SELECT tableoid, oid, 'TRIGGER', tgname, pg_get_triggerdef(oid) FROM pg_trigger WHERE tgrelid = p_relation AND NOT tgisinternal)
    SELECT ARRAY(SELECT statement FROM attached)
        || ARRAY(SELECT format('ALTER TABLE %s %s TRIGGER %I', p_relation,
                            CASE tgenabled WHEN 'D' THEN 'DISABLE' WHEN 'A' THEN 'ENABLE ALWAYS' ELSE 'ENABLE REPLICA' END, tgname)
                   FROM pg_trigger WHERE tgrelid = p_relation AND tgenabled <> 'O' AND NOT tgisinternal)
        || ARRAY(SELECT format('COMMENT ON %s %I ON %s IS %L', a.kind, a.name, p_relation, d.description)
                   FROM attached AS a JOIN pg_description AS d ON (d.classoid, d.objoid) = (a.class, a.oid))
        || ARRAY(SELECT format('COMMENT ON %s %s IS %L', CASE WHEN d.objsubid = 0 THEN o.type ELSE 'COLUMN' END, o.identity, d.description)
                   FROM pg_description AS d, pg_identify_object(d.classoid, d.objoid, d.objsubid) AS o
                  WHERE (d.classoid, d.objoid) = ('pg_class'::regclass, p_relation));
$$;

-- Returns the statements that re-create a decoupled table, given its result of _describe_relation. The base table of a
-- view is created as a foreign table, which _restore_definition converts.
CREATE OR REPLACE FUNCTION coldfront._definition_statements(p_view regclass, p_cold regclass, p_description jsonb) RETURNS text[]
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_sequences regclass[] := ARRAY(SELECT sequence FROM coldfront._sequences_of(p_view));
    v_source    regclass := coldfront._view_source((coldfront._entry_of(p_view)).foreign_table);
    v_object    regclass;
    v_state     record;
    v_all       text[];
BEGIN
    FOREACH v_object IN ARRAY v_sequences LOOP
        EXECUTE format('SELECT last_value, is_called FROM %s', v_object) INTO v_state;
        v_all := v_all || format('CREATE SEQUENCE %s %s', v_object, coldfront._sequence_definition(v_object))
                       || format('SELECT setval(%L, %L, %L)', v_object, v_state.last_value, v_state.is_called);
    END LOOP;
    v_all := v_all
        || format('CREATE FOREIGN TABLE %s (%s) SERVER coldfront OPTIONS (%s)', v_source, p_description ->> 'columns', p_description ->> 'options')
        || CASE WHEN coldfront._is_real(p_view) THEN ARRAY[coldfront._table_statement(p_view)]
                ELSE format('CREATE VIEW %s %s AS %s', p_view,
                            (SELECT 'WITH (' || array_to_string(reloptions, ', ') || ')' FROM pg_class WHERE oid = p_view), pg_get_viewdef(p_view))
                     || ARRAY(SELECT format('ALTER VIEW %s ALTER COLUMN %I SET DEFAULT %s', p_view, key, value)
                                FROM jsonb_each_text(nullif(p_description -> 'defaults', 'null'))) END;
    FOREACH v_object IN ARRAY v_sequences || v_source || p_view LOOP
        v_all := v_all || coldfront._attachment_statements(v_object) || coldfront._privilege_statements(v_object);
    END LOOP;
    IF coldfront._is_real(p_view) THEN
        v_all := v_all || coldfront._real_table_statements(p_view);
    ELSIF v_source <> p_cold THEN
        v_all := v_all || format('ALTER FOREIGN TABLE %s SET SCHEMA coldfront_cold', v_source);
    END IF;
    RETURN v_all || ARRAY(SELECT format('ALTER SEQUENCE %s OWNED BY %s.%I', sequence, p_view, "column") FROM coldfront._sequences_of(p_view));
END
$$;

-- Stores the definition of a relation that is being dropped. The function runs as its owner because administrators cannot
-- write that column. Its settings make constants print in a form that every session reads back unchanged.
CREATE OR REPLACE FUNCTION coldfront._save_definition(p_uuid text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET datestyle = 'ISO, YMD' SET intervalstyle = postgres
    SET extra_float_digits = 3 SET standard_conforming_strings = on AS $$
DECLARE
    v_entry       coldfront.tiered_views := (SELECT v FROM coldfront.tiered_views AS v JOIN coldfront.kept_table AS k USING (iceberg_table)
                                              WHERE k.table_uuid = p_uuid AND k.definition IS NULL);
    v_view        regclass := format('%I.%I', v_entry.schema_name, v_entry.table_name);
    v_cold        regclass := format('coldfront_cold.%I', v_entry.foreign_table);
    v_base        regclass := coldfront._base_table(v_entry.foreign_table);
    v_placeholder name := 'coldfront_' || md5(gen_random_uuid()::text);
    v_description jsonb := coldfront._describe_relation(v_entry.iceberg_table);
    v_parts       regclass[] := ARRAY(SELECT sequence FROM coldfront._sequences_of(v_view) UNION ALL SELECT coldfront._named_parts(v_view));
    v_sequences   jsonb := (SELECT jsonb_object_agg(v_placeholder || oid, relname) FROM pg_class WHERE oid = ANY (v_parts));
    v_statements  text[];
BEGIN
    BEGIN
        PERFORM coldfront._unguarded(format('ALTER TABLE %s RENAME TO %I', object, name))
           FROM (VALUES (v_view, v_placeholder::text), (v_cold, v_placeholder), (v_base, v_placeholder)
                 UNION ALL SELECT part, v_placeholder || part::oid FROM unnest(v_parts) AS part) AS o (object, name) WHERE object IS NOT NULL;
        UPDATE coldfront.tiered_views SET table_name = v_placeholder, foreign_table = v_placeholder WHERE iceberg_table = v_entry.iceberg_table;
        v_statements := coldfront._definition_statements(v_view, v_cold, coldfront._describe_relation(v_entry.iceberg_table));
        -- Undo the renames, so that the messages and event triggers of the drop see the real names.
        RAISE no_data_found;
    EXCEPTION WHEN no_data_found THEN
    END;
    UPDATE coldfront.kept_table
       SET definition = jsonb_build_object('statements', v_statements, 'placeholder', v_placeholder, 'sequences', v_sequences,
               'write_path', v_description -> 'write_path', 'maintenance', v_description -> 'maintenance',
               'vectors', coldfront._describe_vectors(v_entry),
               'created_at', v_entry.created_at, 'dependencies', coldfront._list_dependencies(ARRAY[v_view, v_cold, v_base]))
     WHERE table_uuid = p_uuid;
END
$$;

-- Prepares a decoupled table for a drop that keeps its files. Returns false if it has no Iceberg table to keep.
CREATE OR REPLACE FUNCTION coldfront._keep_relation(p coldfront.tiered_views, p_expires boolean) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_view     regclass := format('%I.%I', p.schema_name, p.table_name);
    v_cold     regclass := format('coldfront_cold.%I', p.foreign_table);
    v_delta    regclass := coldfront._delta(p.foreign_table);
    v_uuid     text := (SELECT uuid FROM coldfront._identify(p.iceberg_table));
    v_has_left boolean := (SELECT relkind = 'r' FROM pg_class WHERE oid = v_view) AND NOT coldfront._is_real(v_view);
    v_obstacle text := CASE WHEN v_has_left THEN 'It was converted to another access method, and kept its rows.'
                            WHEN coldfront._keeps_hot_rows(p.foreign_table) THEN 'It was the cold tier of a tiered table, whose hot rows were dropped with it.' END;
BEGIN
    IF v_uuid IS NULL THEN
        RETURN false;
    END IF;
    PERFORM coldfront._lock_relation(v_view), coldfront._lock_relation(v_cold);
    IF EXISTS (SELECT FROM pg_publication WHERE pubname = 'coldfront_news')
            AND (coldfront._write_path(p.foreign_table) = 'wal' OR EXISTS (SELECT FROM coldfront._sequences_of(v_view))
                 OR EXISTS (SELECT FROM coldfront._columns(v_view) WHERE identity)) THEN
        v_obstacle := 'The other servers of the mesh have discarded their undrained rows and sequence values.';
    END IF;
    -- drop_iceberg_table(…, false) refuses undrained rows instead. DROP TABLE must work even if a table cannot be drained.
    IF p_expires AND coldfront._has_rows(v_delta) AND NOT v_has_left THEN
        BEGIN
            PERFORM coldfront._drain(v_cold);
        EXCEPTION WHEN lock_not_available OR transaction_rollback THEN
            RAISE;
        WHEN OTHERS THEN
            v_obstacle := format('Its undrained changes were discarded, because they could not be drained: %s.', SQLERRM);
            RAISE WARNING 'coldfront: coldfront.undrop_table() will not be able to restore %', v_view USING DETAIL = v_obstacle;
        END;
    END IF;
    PERFORM coldfront._keep_table(p, v_uuid, coldfront._lake_token(p.iceberg_table), p_expires, v_obstacle);
    PERFORM coldfront._save_definition(v_uuid) WHERE NOT v_has_left;
    RETURN true;
END
$$;

-- Re-creates and registers a relation under the name p_name, for the Iceberg table p_ref.
CREATE OR REPLACE FUNCTION coldfront._restore_definition(p coldfront.kept_table, p_name text, p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET standard_conforming_strings = on SET intervalstyle = postgres AS $$
DECLARE
    v_role        text := current_setting('role');
    v_placeholder text := p.definition ->> 'placeholder';
    v_foreign     name := coldfront._foreign_table_name(p.schema_name, p_name);
    v_statement   text;
    v_sequence    record;
BEGIN
    PERFORM coldfront._verify_dependencies(p.definition -> 'dependencies', format('%I.%I', p.schema_name, p.table_name),
                                           current_user);
    FOR v_statement IN SELECT jsonb_array_elements_text(p.definition -> 'statements') LOOP
        PERFORM coldfront._unguarded(v_statement);
        IF current_setting('role') <> v_role THEN
            PERFORM set_config('role', v_role, true);
        END IF;
    END LOOP;
    EXECUTE format('ALTER FOREIGN TABLE coldfront_cold.%I OPTIONS (SET table_name %L, SET relation %L)',
        v_placeholder, (parse_ident(p_ref))[3], p.schema_name || '.' || p_name);
    EXECUTE format('ALTER FOREIGN TABLE coldfront_cold.%I RENAME TO %I', v_placeholder, v_foreign);
    EXECUTE format('ALTER TABLE %I.%I RENAME TO %I', p.schema_name, v_placeholder, p_name);
    FOR v_sequence IN SELECT * FROM jsonb_each_text(nullif(p.definition -> 'sequences', 'null')) LOOP
        -- The list also has the indexes of a real table, apart from any that were invalid.
        EXECUTE format('ALTER TABLE IF EXISTS %I.%I RENAME TO %I', p.schema_name, v_sequence.key, coldfront._unused_name(p.schema_name, v_sequence.value));
    END LOOP;
    -- Commit stamps are named after created_at. With a new one, older backups would take later commits for another
    -- writer's and show them.
    INSERT INTO coldfront.tiered_views (schema_name, table_name, iceberg_table, foreign_table, is_iceberg_only, table_uuid,
                                        created_at)
    VALUES (p.schema_name, p_name, p_ref, v_foreign, true, p.table_uuid, (p.definition ->> 'created_at')::timestamptz);
    INSERT INTO coldfront.maintenance_config
    SELECT * FROM jsonb_populate_record(NULL::coldfront.maintenance_config,
                      nullif(p.definition -> 'maintenance', 'null') || jsonb_build_object('schema_name', p.schema_name, 'table_name', p_name)) AS m
     WHERE m.table_name IS NOT NULL;
    PERFORM coldfront._apply_vectors(p.schema_name, p_name, p.definition -> 'vectors');
    IF coldfront._heap_part(v_foreign) IS NULL THEN
        PERFORM coldfront._for_owner(format('%I.%I', p.schema_name, p_name)::regclass, '_add_base_table');
        PERFORM coldfront.set_write_path(p.schema_name, p_name, p.definition ->> 'write_path');
    ELSE
        PERFORM coldfront._create_stubs(coldfront._heap_part(v_foreign));
        PERFORM coldfront._mark_write_path(v_foreign, 'lake') WHERE p.definition ->> 'write_path' = 'lake';
    END IF;
EXCEPTION WHEN undefined_object OR undefined_function OR undefined_table OR invalid_schema_name THEN
    RAISE EXCEPTION 'coldfront: cannot restore dropped table %.%: %', quote_ident(p.schema_name), quote_ident(p.table_name), SQLERRM
        USING ERRCODE = SQLSTATE, HINT = 'Create the missing object, and try again.';
END
$$;

CREATE OR REPLACE FUNCTION coldfront.undrop_table(p_schema text, p_table text, p_new_name text DEFAULT NULL, p_uuid text DEFAULT NULL)
    RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_kept   coldfront.kept_table := coldfront._lock_kept_table(p_schema, p_table, p_uuid);
    v_stored text := coldfront._locate_kept_table(v_kept);
    v_name   text := coalesce(p_new_name, p_table);
    v_ref    text := v_kept.iceberg_table;
BEGIN
    IF v_stored IS NULL THEN
        RAISE EXCEPTION 'coldfront: cannot restore dropped table %.%', quote_ident(p_schema), quote_ident(p_table) USING ERRCODE = '55000',
            DETAIL = format('Its Iceberg table %s is missing, or another database has taken it over.', v_kept.stored_as);
    ELSIF v_kept.obstacle IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot restore dropped table %.%', quote_ident(p_schema), quote_ident(p_table) USING ERRCODE = '55000',
            DETAIL = v_kept.obstacle, HINT = format('To read the rows that are in the lake, run SELECT coldfront.adopt_iceberg_table(%L, %L, %L).',
                                                    p_schema, (parse_ident(v_stored))[3], (parse_ident(v_stored))[2]);
    ELSIF to_regclass(format('%I.%I', p_schema, v_name)) IS NOT NULL THEN
        RAISE EXCEPTION 'relation "%" already exists', v_name USING ERRCODE = '42P07', HINT = 'Pass a different name as p_new_name.';
    END IF;
    PERFORM coldfront._publish_pending(v_stored);
    PERFORM coldfront._check_new_relation(p_schema, v_name), coldfront._forget_kept_table(v_kept.table_uuid);
    IF v_stored <> v_ref AND (NOT coldfront._vacate_lake_name(v_ref) OR EXISTS (SELECT FROM coldfront._identify(v_ref))) THEN
        v_ref := coldfront._alternative_name(v_ref, v_kept.table_uuid);
    END IF;
    PERFORM coldfront._claim_iceberg_lock(v_ref), coldfront._restore_definition(v_kept, v_name, v_ref);
    -- A REST catalog cannot roll back, so it is changed only after everything that may be refused.
    PERFORM coldfront._restore_lake_name(v_kept.iceberg_table, v_kept.table_uuid, v_ref);
    -- The drop discarded the record of which stamps are this database's.
    PERFORM coldfront._accept_catalog(v_ref);
    -- The new token keeps a copy of the database, which still lists the table as dropped, from removing it.
    PERFORM coldfront._note_token(v_ref), coldfront._give_token(v_ref), coldfront._take_files(v_ref);
END
$$;
COMMENT ON FUNCTION coldfront.undrop_table IS 'Restores a dropped decoupled table with its rows and its definition';
-- The saved definition of a dropped table refers to types, functions and operators by name, and their owners can change
-- or replace them. These functions record them at the drop, and verify them before the definition is executed.

-- Returns the owner of a type, function or operator, and a fingerprint that survives a dump and restore. Enum labels are
-- separate, because new labels are harmless. has_code is true if the owner can make the object evaluate expressions.
CREATE OR REPLACE FUNCTION coldfront._describe_dependency(p_class oid, p_object oid)
    RETURNS TABLE (owner name, has_code boolean, labels text[], fingerprint text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET datestyle = 'ISO, YMD' SET intervalstyle = postgres
    SET timezone = 'UTC' SET extra_float_digits = 3 SET standard_conforming_strings = on SET bytea_output = hex
    SET lc_monetary = 'C' SET quote_all_identifiers = off AS $$
    SELECT pg_get_userbyid(t.typowner), t.typtype IN ('c', 'd'),
           ARRAY(SELECT enumlabel::text FROM pg_enum WHERE enumtypid = t.oid ORDER BY enumsortorder),
           concat_ws(' ', CASE t.typtype WHEN 'c' THEN 'composite' WHEN 'd' THEN 'domain' WHEN 'e' THEN 'enum'
                                         WHEN 'r' THEN 'range' WHEN 'm' THEN 'multirange' ELSE t.typinput::text END,
               format_type(nullif(t.typbasetype, 0), t.typtypmod), CASE WHEN t.typnotnull THEN 'NOT NULL' END,
               nullif(t.typelem, 0)::regtype,
               (SELECT concat_ws(' ', rngtypid::regtype, rngsubtype::regtype) FROM pg_range
                 WHERE t.oid IN (rngtypid, rngmultitypid)),
               (SELECT string_agg(d, ' ' ORDER BY d COLLATE "C") FROM pg_constraint, pg_get_constraintdef(oid) AS d
                 WHERE contypid = t.oid AND contype = 'c'),
               (SELECT string_agg(format('%I %s', attname, format_type(atttypid, atttypmod)), ', ' ORDER BY attnum)
                  FROM pg_attribute WHERE attrelid = t.typrelid AND attnum > 0 AND NOT attisdropped),
               (SELECT 'with casts ' || string_agg(d, ', ' ORDER BY d COLLATE "C")
                  FROM pg_cast JOIN pg_proc AS f ON f.oid = castfunc JOIN pg_language AS l ON l.oid = f.prolang,
                       concat(castfunc::regprocedure) AS d
                 WHERE t.oid IN (castsource, casttarget) AND l.lanname NOT IN ('internal', 'c')))
      FROM pg_type AS t WHERE (t.tableoid, t.oid) = (p_class, p_object)
    UNION ALL
    SELECT pg_get_userbyid(f.proowner), true, '{}',
           -- An update of an extension may replace the bodies of its functions.
           CASE WHEN f.prokind = 'a'
                  OR EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (p_class, p_object, 'e'))
                THEN 'RETURNS ' || pg_get_function_result(f.oid) ELSE pg_get_functiondef(f.oid) END
      FROM pg_proc AS f WHERE (f.tableoid, f.oid) = (p_class, p_object)
    UNION ALL
    SELECT pg_get_userbyid(o.oprowner), true, '{}', o.oprcode::regprocedure::text
      FROM pg_operator AS o WHERE (o.tableoid, o.oid) = (p_class, p_object);
$$;

-- Lists what the relations use, directly or indirectly. is_evaluated marks the objects whose code can run while the
-- definition is executed: PostgreSQL plans generation expressions and a real table's constraints and indexes, and checks the domains inside array, range and
-- composite literals when it parses them.
CREATE OR REPLACE FUNCTION coldfront._list_dependencies(p_relations oid[]) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    WITH RECURSIVE used (class, object, is_expression, is_evaluated) AS (
        SELECT tableoid, oid, false, false FROM pg_class WHERE oid = ANY (p_relations)
        UNION SELECT d.tableoid, d.oid, true, a.attgenerated <> ''
                FROM pg_attrdef AS d JOIN pg_attribute AS a ON (a.attrelid, a.attnum) = (d.adrelid, d.adnum)
               WHERE d.adrelid = ANY (p_relations)
        UNION SELECT tableoid, oid, true, coldfront._is_real(conrelid) AND connamespace <> 'coldfront_base'::regnamespace
                FROM pg_constraint WHERE conrelid = ANY (p_relations)
        UNION SELECT 'pg_class'::regclass, indexrelid, true, true FROM pg_index WHERE indrelid = ANY (p_relations)
        UNION SELECT tableoid, oid, true, false FROM pg_policy WHERE polrelid = ANY (p_relations)
        UNION SELECT tableoid, oid, true, false FROM pg_rewrite WHERE ev_class = ANY (p_relations)
        UNION SELECT tableoid, oid, true, false FROM pg_trigger WHERE tgrelid = ANY (p_relations)
        UNION
        SELECT d.refclassid, d.refobjid, false, u.is_evaluated OR (u.is_expression AND t.typtype <> 'd') IS TRUE
          FROM used AS u
         CROSS JOIN LATERAL (
                SELECT u.class, u.object
                UNION ALL SELECT 'pg_class'::regclass, typrelid FROM pg_type WHERE (tableoid, oid) = (u.class, u.object)
                UNION ALL SELECT tableoid, oid FROM pg_constraint
                           WHERE u.class = 'pg_type'::regclass AND contypid = u.object) AS part (class, object)
          JOIN pg_depend AS d ON (d.classid, d.objid) = (part.class, part.object)
          LEFT JOIN pg_type AS t ON (t.tableoid, t.oid) = (d.refclassid, d.refobjid)
         WHERE d.refclassid = ANY ('{pg_type,pg_proc,pg_operator}'::regclass[]))
    SELECT coalesce(jsonb_agg(to_jsonb(a) || to_jsonb(d) || jsonb_build_object('is_evaluated', u.is_evaluated)), '[]')
      FROM (SELECT class, object, bool_or(is_evaluated) AS is_evaluated FROM used GROUP BY 1, 2) AS u,
           coldfront._describe_dependency(u.class, u.object) AS d, pg_identify_object_as_address(u.class, u.object, 0) AS a
     -- The definition itself creates the row types of the relations.
     WHERE NOT EXISTS (SELECT FROM pg_class AS c JOIN pg_type AS t ON t.oid = c.reltype
                        WHERE c.oid = ANY (p_relations) AND u.class = t.tableoid AND u.object IN (t.oid, t.typarray));
$$;

-- Raises an error unless p_caller can safely execute a definition that has these dependencies. Renaming a type takes no
-- lock on it, so the function locks catalog rows, which requires its owner's privileges.
CREATE OR REPLACE FUNCTION coldfront._verify_dependencies(p_dependencies jsonb, p_table text, p_caller name) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_saved   record;
    v_address record;
    v_object  record;
    v_now     record;
    v_rival   text;
    v_refusal text;
BEGIN
    FOR v_saved IN SELECT * FROM jsonb_to_recordset(p_dependencies) AS d (type text, object_names text[],
                       object_args text[], owner name, labels text[], fingerprint text, is_evaluated boolean) LOOP
        v_address := pg_get_object_address(v_saved.type, v_saved.object_names, v_saved.object_args);
        EXECUTE format('SELECT FROM %s WHERE oid = $1 FOR SHARE', v_address.classid::regclass) USING v_address.objid;
        v_object := pg_identify_object(v_address.classid, v_address.objid, 0);
        PERFORM FROM pg_namespace WHERE oid = v_object.schema::regnamespace FOR SHARE;
        SELECT * INTO v_now FROM coldfront._describe_dependency(v_address.classid, v_address.objid);
        v_refusal := format('coldfront: cannot restore dropped table %s, because', p_table);
        IF v_address <> pg_get_object_address(v_saved.type, v_saved.object_names, v_saved.object_args)
                OR v_now.fingerprint IS DISTINCT FROM v_saved.fingerprint
                OR v_saved.labels <> ARRAY(SELECT l FROM unnest(v_now.labels) AS l WHERE l = ANY (v_saved.labels))
                OR (v_now.owner <> v_saved.owner AND NOT pg_has_role(v_now.owner, p_caller, 'USAGE')) THEN
            RAISE EXCEPTION '% % % has changed', v_refusal, v_object.type, v_object.identity USING ERRCODE = '55000',
                DETAIL = format('At the time of the drop, its owner was %I and its definition was: %s', v_saved.owner,
                                concat_ws(' ', v_saved.fingerprint, nullif(v_saved.labels, '{}'))),
                HINT = 'Restore its previous definition and owner, and try again.';
        END IF;
        CONTINUE WHEN NOT v_saved.is_evaluated OR NOT v_now.has_code;
        -- The name can also resolve to an overload that matches the arguments better.
        SELECT pg_describe_object(class, object, 0) INTO v_rival
          FROM (SELECT v_address.classid, v_address.objid, v_now.owner
                UNION ALL SELECT tableoid, oid, pg_get_userbyid(proowner) FROM pg_proc
                           WHERE proname = v_saved.object_names[2]::name AND pronamespace = v_object.schema::regnamespace
                UNION ALL SELECT tableoid, oid, pg_get_userbyid(oprowner) FROM pg_operator
                           WHERE oprname = v_saved.object_names[2]::name AND oprnamespace = v_object.schema::regnamespace
               ) AS c (class, object, owner)
         WHERE NOT pg_has_role(owner, p_caller, 'USAGE');
        IF FOUND THEN
            RAISE EXCEPTION '% % could run another role''s code with your privileges', v_refusal, v_rival
                USING ERRCODE = '55000',
                      HINT = 'Have a superuser review the object and take ownership of it until the table is restored.';
        END IF;
    END LOOP;
END
$$;
-- The parts of a saved definition that only real tables have. See 49_undrop.sql.

-- Returns the indexes and the identity sequences of a relation, whose names must be unique in its schema.
CREATE OR REPLACE FUNCTION coldfront._named_parts(p_relation regclass) RETURNS SETOF regclass
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT indexrelid FROM pg_index WHERE indrelid = p_relation
    UNION ALL
    SELECT objid FROM pg_depend JOIN pg_sequence ON seqrelid = objid
     WHERE (classid, refclassid, refobjid, deptype) = ('pg_class'::regclass, 'pg_class'::regclass, p_relation, 'i');
$$;

-- Returns the statement that creates a heap table with the columns of a real table.
CREATE OR REPLACE FUNCTION coldfront._table_statement(p_table regclass) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('CREATE TABLE %s (%s) USING heap %s', p_table,
               string_agg(concat_ws(' ', quote_ident(name), coldfront._declared_type(p_table, name), 'COLLATE ' || "collation",
                                    CASE WHEN generated THEN format('GENERATED ALWAYS AS (%s) STORED', e) ELSE 'DEFAULT ' || e END,
                                    -- From PostgreSQL 18 on, NOT NULL is a constraint with a name.
                                    CASE WHEN not_null AND current_setting('server_version_num')::integer < 180000 THEN 'NOT NULL' END),
                          ', ' ORDER BY "position"),
               (SELECT 'WITH (' || string_agg(format('%I = %L', option_name, option_value), ', ') || ')'
                  FROM pg_class, pg_options_to_table(reloptions) WHERE oid = p_table AND option_name <> 'has_cold_rows'))
      FROM coldfront._columns(p_table), coldfront._column_expression(p_table, name) AS e;
$$;

-- Returns the statements that complete that table once it has its owner and constraints, and make it a real table. Foreign keys
-- are not validated, because their parents may have changed, and the cold rows are not readable yet.
CREATE OR REPLACE FUNCTION coldfront._real_table_statements(p_table regclass) RETURNS text[]
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_column record;
    v_state  record;
    v_all    text[];
BEGIN
    FOR v_column IN SELECT attname, attidentity, pg_get_serial_sequence(p_table::text, attname)::regclass AS sequence
                      FROM pg_attribute WHERE attrelid = p_table AND attidentity <> '' AND NOT attisdropped LOOP
        -- The sequence of a partition belongs to its parent.
        CONTINUE WHEN v_column.sequence IS NULL;
        EXECUTE format('SELECT last_value, is_called FROM %s', v_column.sequence) INTO v_state;
        v_all := v_all || format('ALTER TABLE %s ALTER %I ADD GENERATED %s AS IDENTITY (SEQUENCE NAME %s %s)', p_table, v_column.attname,
                                 CASE v_column.attidentity WHEN 'a' THEN 'ALWAYS' ELSE 'BY DEFAULT' END, v_column.sequence,
                                 regexp_replace(coldfront._sequence_definition(v_column.sequence), '^AS \w+', ''))
                       || format('SELECT setval(%L, %L, %L)', v_column.sequence, v_state.last_value, v_state.is_called);
    END LOOP;
    RETURN v_all
        || ARRAY(SELECT creation FROM coldfront._table_parts(p_table) WHERE kind IN ('index', 'policy'))
        || ARRAY(SELECT format('ALTER TABLE %s ADD CONSTRAINT %I %s %s', p_table, k.conname, pg_get_constraintdef(k.oid), CASE WHEN k.convalidated THEN 'NOT VALID' END)
                   FROM pg_constraint AS k LEFT JOIN pg_constraint AS parent ON parent.oid = k.conparentid
                  WHERE k.conrelid = p_table AND k.contype = 'f' AND parent.conrelid IS DISTINCT FROM p_table)
        || (SELECT format('ALTER TABLE %s %s ROW LEVEL SECURITY, %s FORCE ROW LEVEL SECURITY, REPLICA IDENTITY %s, SET ACCESS METHOD iceberg', p_table,
                          CASE WHEN relrowsecurity THEN 'ENABLE' ELSE 'DISABLE' END, CASE WHEN NOT relforcerowsecurity THEN 'NO' END,
                          coalesce((SELECT format('USING INDEX %I', i.relname) FROM pg_index JOIN pg_class AS i ON i.oid = indexrelid
                                     WHERE indrelid = p_table AND indisreplident),
                                   CASE relreplident WHEN 'f' THEN 'FULL' WHEN 'd' THEN 'DEFAULT' ELSE 'NOTHING' END))
              FROM pg_class WHERE oid = p_table);
END
$$;
-- Functions that let administrators run SQL directly in the engine.

CREATE OR REPLACE FUNCTION coldfront.raw_query(query text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'raw_query_wrapper';
COMMENT ON FUNCTION coldfront.raw_query IS 'Runs engine SQL in this transaction and shows its rows in a notice';

CREATE OR REPLACE FUNCTION coldfront.query(query text) RETURNS SETOF jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'query_wrapper';
COMMENT ON FUNCTION coldfront.query IS 'Returns the rows of an engine query as jsonb; use r[''col''] to access a column';

CREATE OR REPLACE FUNCTION coldfront.iceberg_scan(table_name text) RETURNS SETOF jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'iceberg_scan_wrapper';
COMMENT ON FUNCTION coldfront.iceberg_scan IS 'Returns the rows of the Iceberg table ice.namespace.table as jsonb; use r[''col''] to access a column';

CREATE OR REPLACE FUNCTION coldfront.typed_query(query text, condition text DEFAULT NULL) RETURNS SETOF record
    LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_typed_query';
COMMENT ON FUNCTION coldfront.typed_query IS 'Returns the columns of an engine query that the column definition list names';

CREATE OR REPLACE FUNCTION coldfront.typed_scan(table_name text, condition text DEFAULT NULL) RETURNS SETOF record
    LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_typed_scan';
COMMENT ON FUNCTION coldfront.typed_scan IS 'Returns the columns of the Iceberg table ice.namespace.table that the column definition list names';

-- The planner calls these to put run-time values into the condition of the two functions above.
CREATE OR REPLACE FUNCTION coldfront._engine_literal(anyelement) RETURNS text
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', '_engine_literal_wrapper';
CREATE OR REPLACE FUNCTION coldfront._engine_list(anyarray) RETURNS text
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', '_engine_list_wrapper';

CREATE OR REPLACE FUNCTION coldfront.ensure_pg_attached() RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'ensure_pg_attached_wrapper';
COMMENT ON FUNCTION coldfront.ensure_pg_attached IS 'Lets the engine SQL of this session read PostgreSQL''s relations as pglocal.schema.table';

CREATE OR REPLACE FUNCTION coldfront._iceberg_async_active() RETURNS boolean
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', '_iceberg_async_active_wrapper';
COMMENT ON FUNCTION coldfront._iceberg_async_active IS 'Returns true if INSERT and COPY upload their files before they take the write lock';

CREATE OR REPLACE FUNCTION coldfront._owns_schema(p_schema text) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM pg_depend AS d JOIN pg_extension AS e ON e.oid = d.refobjid AND e.extname = 'coldfront'
                    WHERE d.classid = 'pg_namespace'::regclass AND d.objid = to_regnamespace(p_schema) AND d.refclassid = 'pg_extension'::regclass);
$$;

-- Provide the same functions under pg_duckdb's names, unless pg_duckdb is installed.
DO $$
BEGIN
    IF NOT coldfront._owns_schema('duckdb') THEN
        RETURN;
    END IF;

    CREATE OR REPLACE FUNCTION duckdb.raw_query(query text) RETURNS void
        LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'raw_query_wrapper';
    COMMENT ON FUNCTION duckdb.raw_query IS 'coldfront.raw_query()';
    CREATE OR REPLACE FUNCTION duckdb.query(query text) RETURNS SETOF jsonb
        LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'query_wrapper';
    COMMENT ON FUNCTION duckdb.query IS 'coldfront.query()';
    CREATE OR REPLACE FUNCTION iceberg_scan(table_name text) RETURNS SETOF jsonb
        LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'iceberg_scan_wrapper';
    COMMENT ON FUNCTION iceberg_scan IS 'coldfront.iceberg_scan()';

    GRANT USAGE ON SCHEMA duckdb TO coldfront_admin;
    REVOKE EXECUTE ON FUNCTION duckdb.raw_query(text), duckdb.query(text), iceberg_scan(text) FROM PUBLIC;
    GRANT EXECUTE ON FUNCTION duckdb.raw_query(text), duckdb.query(text), iceberg_scan(text) TO coldfront_admin;
END
$$;
-- snowflake.nextval(), for scripts that were written for the extension snowflake.

-- The last time and counter that were issued. A dump omits them, because the clock restores the order.
CREATE SEQUENCE IF NOT EXISTS coldfront.snowflake_position;

DO $$
BEGIN
    -- The schema is left to that extension if it could be installed later.
    IF pg_catalog.to_regnamespace('snowflake') IS NULL
            AND NOT EXISTS (SELECT FROM pg_catalog.pg_available_extensions WHERE name = 'snowflake') THEN
        CREATE SCHEMA snowflake;
        COMMENT ON SCHEMA snowflake IS 'ColdFront: IDs that are unique across servers';
        GRANT USAGE ON SCHEMA snowflake TO PUBLIC;
    END IF;
    IF coldfront._owns_schema('snowflake') THEN
        -- It is SECURITY DEFINER so that callers can advance the sequence but not set it.
        CREATE OR REPLACE FUNCTION snowflake.nextval() RETURNS bigint
            LANGUAGE c SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS 'MODULE_PATHNAME', 'snowflake_nextval_wrapper';
        COMMENT ON FUNCTION snowflake.nextval() IS 'Returns an ID that increases with time and contains the node number';
    END IF;
END
$$;
-- The protocol that serializes the writers of a cold table across servers (docs/internals/bakery.md). Its rows are sent
-- by logical replication, which stops on any error. For that reason these tables have no unique keys, the replica
-- triggers never raise errors, and each server modifies only its own rows. It does so over the loopback connection to
-- itself, never in the apply worker's transaction.

CREATE TABLE IF NOT EXISTS coldfront.claims (
    iceberg_table text COLLATE "C" NOT NULL,
    ticket        bigint NOT NULL,
    node          smallint NOT NULL,
    -- First ticket of the transaction, which may claim several tables.
    transaction   bigint NOT NULL,
    pid           integer NOT NULL,
    -- True if the writer proceeded without waiting for an unresponsive peer.
    is_ahead      boolean NOT NULL DEFAULT false,
    -- Transactions that wait for this one on its own server.
    holds_up      bigint[] NOT NULL DEFAULT '{}'
);
ALTER TABLE coldfront.claims REPLICA IDENTITY FULL;
CREATE INDEX IF NOT EXISTS claims_ticket ON coldfront.claims (ticket);
COMMENT ON TABLE coldfront.claims IS 'Transactions on any server of the mesh that hold or are waiting for a table''s write lock';

CREATE TABLE IF NOT EXISTS coldfront.claim_acks (
    iceberg_table text COLLATE "C" NOT NULL,
    ticket        bigint NOT NULL,
    -- The server that sent the acknowledgment. A negated number marks a heartbeat: that server is deferring it.
    node          smallint NOT NULL,
    is_taken_back boolean NOT NULL DEFAULT false
);
ALTER TABLE coldfront.claim_acks REPLICA IDENTITY FULL;
CREATE INDEX IF NOT EXISTS claim_acks_ticket ON coldfront.claim_acks (ticket);
COMMENT ON TABLE coldfront.claim_acks IS 'Acknowledgments by which servers allow a claim to proceed';

-- Losing these rows in a crash is harmless, because waiting servers repeat their requests.
CREATE UNLOGGED TABLE IF NOT EXISTS coldfront.deferred_acks (
    iceberg_table text COLLATE "C" NOT NULL,
    ticket        bigint NOT NULL
);
COMMENT ON TABLE coldfront.deferred_acks IS 'Claims of other servers that are waiting for a claim of this server';

-- Peers that did not respond in time, with the "sign" of _mesh_peers() at that time. Any response or new claim removes the row.
CREATE UNLOGGED TABLE IF NOT EXISTS coldfront.silent_peers (
    node smallint NOT NULL,
    sign bigint NOT NULL
);

-- The highest ticket that this server has seen from any server.
CREATE SEQUENCE IF NOT EXISTS coldfront.highest_ticket;

CREATE OR REPLACE FUNCTION coldfront._bakery_armed() RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_bakery_armed_wrapper';
COMMENT ON FUNCTION coldfront._bakery_armed IS 'Returns true if write locks are coordinated with other servers; raises an error if a required setting is missing';

-- EXECUTE on this function confers the privileges of the role in coldfront.loopback_dsn.
CREATE OR REPLACE FUNCTION coldfront._loopback(p_sql text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_loopback_wrapper';
COMMENT ON FUNCTION coldfront._loopback IS 'Runs a statement in a separate transaction and returns the first column of its first row';

CREATE OR REPLACE FUNCTION coldfront._node_of(p_ticket bigint) RETURNS integer
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '_node_of_wrapper';

-- These functions run on the loopback connection.
CREATE OR REPLACE FUNCTION coldfront._insert_claim(p_ref text, p_transaction bigint, p_pid integer) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_insert_claim_wrapper';
CREATE OR REPLACE FUNCTION coldfront._raise_ticket(p_ticket bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_raise_ticket_wrapper';
CREATE OR REPLACE FUNCTION coldfront._answer_claim(p_ref text, p_ticket bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_answer_claim_wrapper';
CREATE OR REPLACE FUNCTION coldfront._release_claim(p_ref text, p_ticket bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_release_claim_wrapper';
CREATE OR REPLACE FUNCTION coldfront._claim_turn(p_ref text, p_ticket bigint, p_silent integer[]) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_claim_turn_wrapper';
CREATE OR REPLACE FUNCTION coldfront._ask_again(p_ticket bigint) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_ask_again_wrapper';
CREATE OR REPLACE FUNCTION coldfront._has_turn(p_ref text, p_ticket bigint) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_has_turn_wrapper';

-- This is a procedure because the end-of-transaction callback cannot receive a result row, even an empty one.
CREATE OR REPLACE PROCEDURE coldfront._release(p_ref text, p_ticket bigint)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$ SELECT coldfront._release_claim(p_ref, p_ticket) $$;

CREATE OR REPLACE FUNCTION coldfront._forget_claim(p_ticket bigint) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    -- This cleanup does not need to be durable.
    SELECT set_config('synchronous_commit', 'off', true);
    DELETE FROM coldfront.claim_acks WHERE ticket = p_ticket;
    DELETE FROM coldfront.deferred_acks WHERE ticket = p_ticket;
$$;

-- Responds to a new or repeated claim from another server.
CREATE OR REPLACE FUNCTION coldfront._on_claim_apply() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._bakery_armed() THEN
        PERFORM coldfront._loopback(format('SELECT coldfront._answer_claim(%L, %s)', NEW.iceberg_table, NEW.ticket));
        -- A server that makes new claims must not be overtaken without a chance to respond.
        DELETE FROM coldfront.silent_peers WHERE node = NEW.node AND TG_OP = 'INSERT';
    END IF;
    RETURN NULL;
EXCEPTION WHEN OTHERS THEN
    RAISE WARNING 'coldfront: could not respond to the request of server % for the write lock on %: %', NEW.node, NEW.iceberg_table, SQLERRM
        USING HINT = 'That server repeats its request every second.';
    RETURN NULL;
END
$$;

-- Removes this server's acknowledgments of a claim that another server has released.
CREATE OR REPLACE FUNCTION coldfront._on_claim_release() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._bakery_armed() THEN
        PERFORM coldfront._loopback(format('SELECT coldfront._forget_claim(%s)', OLD.ticket));
    END IF;
    RETURN NULL;
EXCEPTION WHEN OTHERS THEN
    RAISE WARNING 'coldfront: could not remove acknowledgments for a claim of server %: %', OLD.node, SQLERRM;
    RETURN NULL;
END
$$;

-- Acknowledgments are replicated to every server. Keep only those addressed to this one.
CREATE OR REPLACE FUNCTION coldfront._on_ack_apply() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._node_of(NEW.ticket) = coldfront._node() THEN
        DELETE FROM coldfront.silent_peers WHERE node = abs(NEW.node);
        DELETE FROM coldfront.claim_acks WHERE ticket = NEW.ticket AND node = NEW.node AND NEW.node < 0;
        RETURN NEW;
    END IF;
    RETURN NULL;
EXCEPTION WHEN OTHERS THEN
    RETURN NULL;
END
$$;

CREATE OR REPLACE TRIGGER on_claim_apply AFTER INSERT OR UPDATE ON coldfront.claims
    FOR EACH ROW EXECUTE FUNCTION coldfront._on_claim_apply();
CREATE OR REPLACE TRIGGER on_claim_release AFTER DELETE ON coldfront.claims
    FOR EACH ROW EXECUTE FUNCTION coldfront._on_claim_release();
CREATE OR REPLACE TRIGGER on_ack_apply BEFORE INSERT ON coldfront.claim_acks
    FOR EACH ROW EXECUTE FUNCTION coldfront._on_ack_apply();
ALTER TABLE coldfront.claims ENABLE REPLICA TRIGGER on_claim_apply, ENABLE REPLICA TRIGGER on_claim_release;
ALTER TABLE coldfront.claim_acks ENABLE REPLICA TRIGGER on_ack_apply;
-- The links between the servers of a mesh. Each server publishes its claims and subscribes to those of every peer. A
-- peer's slot on this server is named coldfront_<database>_<node>, and the subscription to it coldfront_<node>.
--
-- Slots and subscriptions are created in separate transactions that commit immediately, and their caller has no
-- transaction ID. Creating a slot waits for all transactions that have written, so two servers would otherwise deadlock.

-- Maps node numbers to peer names. This table is not replicated.
CREATE TABLE IF NOT EXISTS coldfront.mesh_servers (
    node smallint PRIMARY KEY,
    name text NOT NULL UNIQUE
);
ALTER TABLE coldfront.mesh_servers
    -- The _owner_id() of the peer and of this database when the subscription last started with a new slot.
    ADD COLUMN IF NOT EXISTS server text,
    ADD COLUMN IF NOT EXISTS linked_as text,
    -- The last result of _standing(), and the error of the last repair.
    ADD COLUMN IF NOT EXISTS standing text,
    ADD COLUMN IF NOT EXISTS fault text,
    ADD COLUMN IF NOT EXISTS broken_since timestamptz;
COMMENT ON TABLE coldfront.mesh_servers IS 'The other servers that write the same cold tables';

-- Returns this server's node number, or zero if it is not set.
CREATE OR REPLACE FUNCTION coldfront._node() RETURNS integer
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', '_node_wrapper';

-- Runs a statement on another server and returns the first column of its first row.
CREATE OR REPLACE FUNCTION coldfront._remote(p_dsn text, p_sql text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_remote_wrapper';

CREATE OR REPLACE FUNCTION coldfront._peer_window() RETURNS interval
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$ SELECT current_setting('coldfront.peer_alive_window_ms')::interval $$;

-- Like _remote, with a time limit, because a suspended or partitioned server neither responds nor closes the connection.
CREATE OR REPLACE FUNCTION coldfront._ask_peer(p_name text, p_dsn text, p_sql text, p_wait interval DEFAULT coldfront._peer_window()) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_end    timestamptz := clock_timestamp() + p_wait;
    v_result text;
    v_cause  text;
    v_hint   text := 'Check that the server is running and reachable.';
BEGIN
    PERFORM coldfront._limit_wait((extract(epoch FROM p_wait) * 1000)::integer);
    BEGIN
        v_result := coldfront._remote(p_dsn, p_sql);
    EXCEPTION WHEN query_canceled THEN
        IF clock_timestamp() < v_end THEN
            RAISE;
        END IF;
        v_cause := format('no response within %s', p_wait);
    WHEN sqlclient_unable_to_establish_sqlconnection THEN
        GET STACKED DIAGNOSTICS v_cause = PG_EXCEPTION_DETAIL, v_hint = PG_EXCEPTION_HINT;
    END;
    PERFORM coldfront._unlimit_wait();
    IF v_cause IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: could not query server %: %', quote_ident(p_name), regexp_replace(v_cause, '\s+', ' ', 'g') USING ERRCODE = '08001', HINT = v_hint;
    END IF;
    RETURN v_result;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._slot_name(p_node integer) RETURNS name
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('coldfront_%s_%s', oid, p_node)::name FROM pg_database WHERE datname = current_database();
$$;

-- Returns the subscription to each peer and that peer's slot on this server.
CREATE OR REPLACE FUNCTION coldfront._mesh_links(OUT node integer, OUT subscription oid, OUT is_enabled boolean, OUT slot name)
    RETURNS SETOF record LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT substr(s.subname, 11)::integer, s.oid, s.subenabled, l.slot_name
      FROM pg_subscription AS s JOIN pg_database AS d ON d.oid = s.subdbid AND d.datname = current_database()
      LEFT JOIN pg_replication_slots AS l ON l.slot_name = format('coldfront_%s_%s', d.oid, substr(s.subname, 11))
     WHERE s.subname ~ '^coldfront_\d+$';
$$;

-- Returns each peer's connection string, and the node number under which this server subscribes to it.
CREATE OR REPLACE FUNCTION coldfront._mesh_addresses(OUT node integer, OUT name text, OUT dsn text, OUT own_node integer)
    RETURNS SETOF record LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT m.node, m.name, s.subconninfo, coalesce(substring(s.subslotname FROM '_(\d+)$')::integer, coldfront._node())
      FROM coldfront.mesh_servers AS m JOIN coldfront._mesh_links() AS l USING (node) JOIN pg_subscription AS s ON s.oid = l.subscription;
$$;

-- Returns the state of the two streams of each link. "sender" and "receiver" are process IDs, or NULL if there is no stream.
CREATE OR REPLACE FUNCTION coldfront._mesh_streams(OUT node integer, OUT is_enabled boolean, OUT sender integer, OUT receiver integer,
                                                   OUT has_slot boolean, OUT inactive_since timestamptz)
    RETURNS SETOF record LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT m.node, m.is_enabled, CASE WHEN l.confirmed_flush_lsn IS NOT NULL THEN l.active_pid END, w.pid,
           l.slot_name IS NOT NULL AND l.invalidation_reason IS NULL, l.inactive_since
      FROM coldfront._mesh_links() AS m LEFT JOIN pg_replication_slots AS l ON l.slot_name = m.slot
      LEFT JOIN pg_stat_subscription AS w ON w.subid = m.subscription AND w.worker_type = 'apply' AND w.received_lsn IS NOT NULL;
$$;

-- Returns the peers whose acknowledgments a claim needs. "sign" identifies the connection on which a peer receives
-- claims. A writer does not wait for a peer that is gone.
CREATE OR REPLACE FUNCTION coldfront._mesh_peers(OUT node integer, OUT sign bigint, OUT is_gone boolean) RETURNS SETOF record
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_limit timestamptz := clock_timestamp() - coldfront._peer_window();
BEGIN
    RETURN QUERY SELECT s.node, coalesce(s.sender, 0)::bigint,
           (s.sender IS NULL OR s.receiver IS NULL) AND (least(s.inactive_since, m.broken_since) < v_limit OR m.standing = 'unknown')
      FROM coldfront._mesh_streams() AS s LEFT JOIN coldfront.mesh_servers AS m ON m.node = s.node WHERE s.is_enabled;
END
$$;

-- Describes this server to another one. Releases before 0.3.0 return only the first four keys.
CREATE OR REPLACE FUNCTION coldfront._introduce() RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object('node', coldfront._node(), 'warehouse', current_setting('coldfront.warehouse'),
        'ticket', (SELECT last_value FROM coldfront.highest_ticket),
        'identity', format('%s %s', coldfront._database_id(current_database()), extract(epoch FROM pg_postmaster_start_time())),
        'server', coldfront._owner_id(), 'is_standby', pg_is_in_recovery(),
        -- Whether each usable slot is in use, by node.
        'slots', (SELECT jsonb_object_agg(split_part(slot_name, '_', 3), active) FROM pg_replication_slots
                   WHERE database = current_database() AND slot_name ~ '^coldfront_\d+_\d+$' AND wal_status IS DISTINCT FROM 'lost' AND conflicting IS NOT TRUE));
$$;

-- Returns the server that this one knows as a node, and the identity of the primary that its connection string reaches
-- now. Returns NULL if the node is not a peer.
CREATE OR REPLACE FUNCTION coldfront._member_at(p_node integer) RETURNS jsonb
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_known record;
    v_found jsonb;
BEGIN
    SELECT a.name, a.dsn, m.server INTO v_known FROM coldfront._mesh_addresses() AS a JOIN coldfront.mesh_servers AS m USING (node) WHERE a.node = p_node;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;
    BEGIN
        v_found := coldfront._ask_peer(v_known.name, v_known.dsn, 'SELECT coldfront._introduce()', least(coldfront._peer_window(), '10s'));
    EXCEPTION WHEN sqlclient_unable_to_establish_sqlconnection THEN
        NULL;
    END;
    RETURN jsonb_build_object('name', v_known.name, 'server', v_known.server,
        'identity', CASE WHEN (v_found ->> 'node')::integer = p_node AND v_found -> 'is_standby' IS DISTINCT FROM 'true' THEN v_found -> 'identity' END);
END
$$;

-- Returns what a peer takes this server for. A physical copy and a former primary have the subscriptions of the member,
-- so the member is the server that the peer's connection string reaches.
--   member      The peer reaches this server as p_node.
--   unreached   It reaches no server as p_node, and last knew this one or a predecessor.
--   rival       It reaches another server as p_node.
--   copy        It reaches no server as p_node, and last knew another one.
--   unknown     It has no peer p_node.
CREATE OR REPLACE FUNCTION coldfront._standing(p_name text, p_dsn text, p_peer jsonb, p_node integer) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_member jsonb;
BEGIN
    -- A peer that has not been updated cannot tell.
    IF NOT p_peer ? 'server' THEN
        RETURN 'member';
    END IF;
    v_member := coldfront._ask_peer(p_name, p_dsn, format('SELECT coldfront._member_at(%s)', p_node), coldfront._peer_window() + '10s');
    RETURN CASE WHEN v_member IS NULL THEN 'unknown'
                WHEN v_member ->> 'identity' = coldfront._introduce() ->> 'identity' THEN 'member'
                WHEN v_member ->> 'identity' IS NOT NULL THEN 'rival'
                WHEN NOT coldfront._is_this_database(v_member ->> 'server') THEN 'copy' ELSE 'unreached' END;
END
$$;

-- Serializes the changes to one link until the transaction ends.
CREATE OR REPLACE FUNCTION coldfront._lock_link(p_node integer) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$ SELECT pg_advisory_xact_lock(hashtext('coldfront_link'), p_node) $$;

-- Drops a peer's slot, even if a copy of the peer or a dead connection holds it.
CREATE OR REPLACE FUNCTION coldfront._drop_slot(p_node integer) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    FOR attempt IN 1 .. 100 LOOP
        BEGIN
            PERFORM pg_terminate_backend(active_pid) FROM pg_replication_slots WHERE slot_name = coldfront._slot_name(p_node) AND active;
            PERFORM pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = coldfront._slot_name(p_node);
            RETURN;
        EXCEPTION WHEN object_in_use THEN
            IF attempt = 100 THEN
                RAISE;
            END IF;
            PERFORM pg_sleep(0.05);
        END;
    END LOOP;
END
$$;

-- Creates the slot for a subscribing peer. An existing slot is dropped, because it would replay stale changes.
CREATE OR REPLACE FUNCTION coldfront._make_slot(p_node integer) RETURNS name
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._drop_slot(p_node);
    RETURN (pg_create_logical_replication_slot(coldfront._slot_name(p_node), 'pgoutput')).slot_name;
END
$$;

-- Removes the claims of a peer whose releases will not arrive.
CREATE OR REPLACE FUNCTION coldfront._forget_claims_of(p_node integer) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_origin text := 'coldfront_' || pg_backend_pid();
BEGIN
    DELETE FROM coldfront.claim_acks WHERE coldfront._node_of(ticket) = p_node;
    DELETE FROM coldfront.deferred_acks WHERE coldfront._node_of(ticket) = p_node;
    DELETE FROM coldfront.silent_peers WHERE node = p_node;
    IF NOT EXISTS (SELECT FROM coldfront.claims WHERE node = p_node) THEN
        RETURN;
    END IF;
    -- Changes that have an origin are not sent to the other servers, where these claims may still be valid.
    PERFORM pg_replication_origin_create(v_origin);
    PERFORM pg_replication_origin_session_setup(v_origin);
    BEGIN
        DELETE FROM coldfront.claims WHERE node = p_node;
    EXCEPTION WHEN OTHERS OR query_canceled THEN
        PERFORM pg_replication_origin_session_reset(), pg_replication_origin_drop(v_origin);
        RAISE;
    END;
    PERFORM pg_replication_origin_session_reset(), pg_replication_origin_drop(v_origin);
END
$$;

CREATE OR REPLACE FUNCTION coldfront._hasten_apply_worker(p_subscription oid) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_hasten_apply_worker_wrapper';

-- Makes a subscription start wherever its next slot starts. After a failover, its position can be beyond the peer's WAL.
CREATE OR REPLACE FUNCTION coldfront._rewind_subscription(p_node integer) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_subscription oid := (SELECT subscription FROM coldfront._mesh_links() WHERE node = p_node);
BEGIN
    FOR attempt IN 1 .. 100 LOOP
        BEGIN
            PERFORM pg_terminate_backend(pid) FROM pg_stat_subscription WHERE subid = v_subscription;
            PERFORM pg_replication_origin_advance(roname, '0/0') FROM pg_replication_origin WHERE roname = 'pg_' || v_subscription;
            EXIT;
        EXCEPTION WHEN object_in_use THEN
            IF attempt = 100 THEN
                RAISE;
            END IF;
            PERFORM pg_sleep(0.05);
        END;
    END LOOP;
    PERFORM coldfront._forget_claims_of(p_node);
END
$$;

-- Records a peer, and subscribes to it. p_slot is NULL if the subscription keeps its slot. The name of this function
-- matches the pattern that keeps statements with credentials out of the log.
CREATE OR REPLACE FUNCTION coldfront._mesh_join_peer(p_name text, p_dsn text, p_peer jsonb, p_slot text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_node integer := p_peer ->> 'node';
    v_link record;
BEGIN
    INSERT INTO coldfront.mesh_servers AS m (node, name, server, linked_as) VALUES (v_node, p_name, p_peer ->> 'server', coldfront._owner_id())
        ON CONFLICT (node) DO UPDATE SET (name, server, linked_as, standing) = (excluded.name, excluded.server, excluded.linked_as, NULL);
    -- New claims of this server must sort after those that the peer has already acknowledged.
    PERFORM coldfront._raise_ticket((p_peer ->> 'ticket')::bigint);
    SELECT s.subslotname, s.subenabled INTO v_link FROM coldfront._mesh_links() AS l JOIN pg_subscription AS s ON s.oid = l.subscription WHERE l.node = v_node;
    IF NOT FOUND THEN
        EXECUTE format('CREATE SUBSCRIPTION coldfront_%s CONNECTION %L PUBLICATION coldfront_claims, coldfront_news '
            'WITH (create_slot = false, slot_name = %L, copy_data = false, origin = none, streaming = off)', v_node, p_dsn, p_slot);
        RETURN;
    END IF;
    IF p_slot IS NOT NULL AND p_slot IS DISTINCT FROM v_link.subslotname THEN
        EXECUTE format('ALTER SUBSCRIPTION coldfront_%s SET (slot_name = %L)', v_node, p_slot);
    END IF;
    IF NOT v_link.subenabled THEN
        EXECUTE format('ALTER SUBSCRIPTION coldfront_%s ENABLE', v_node);
    END IF;
END
$$;

-- Makes this server receive a peer's claims, with a new slot if the old one does not continue what has been applied
-- here. Then fetches the definitions that it has missed. p_peer is the peer's _introduce().
CREATE OR REPLACE FUNCTION coldfront._subscribe(p_name text, p_dsn text, p_peer jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_node    integer := p_peer ->> 'node';
    v_is_used boolean := p_peer -> 'slots' ->> coldfront._node()::text;
    v_link    record;
    v_is_new  boolean;
    v_slot    text;
BEGIN
    SELECT m.*, s.receiver INTO v_link FROM coldfront._mesh_streams() AS s LEFT JOIN coldfront.mesh_servers AS m ON m.node = s.node WHERE s.node = v_node;
    v_is_new := NOT FOUND;
    IF v_link.linked_as <> coldfront._owner_id() THEN
        PERFORM coldfront._loopback('SELECT coldfront._skip_used_values(iceberg_table) FROM coldfront.tiered_views');
    END IF;
    IF NOT v_is_new AND p_peer ? 'server' AND (v_is_used IS NULL OR v_link.server <> p_peer ->> 'server' OR v_link.linked_as <> coldfront._owner_id()
            OR v_link.standing IN ('rival', 'copy')
            -- One of the two ends has a connection that the other has not had for some time.
            OR (v_is_used = (v_link.receiver IS NULL) AND v_link.broken_since < clock_timestamp() - coldfront._peer_window())) THEN
        -- Without a slot, the subscription cannot advance while it is being rewound.
        PERFORM coldfront._ask_peer(p_name, p_dsn, format('SELECT coldfront._drop_slot(%s)', coldfront._node()));
        PERFORM coldfront._loopback(format('SELECT coldfront._rewind_subscription(%s)', v_node));
        v_is_new := true;
    END IF;
    IF v_is_new THEN
        v_slot := coldfront._ask_peer(p_name, p_dsn, format('SELECT coldfront._make_slot(%s)', coldfront._node()), '10 min');
    END IF;
    IF v_is_new OR v_link.linked_as IS NULL OR v_link.server IS DISTINCT FROM p_peer ->> 'server' OR v_link.name <> p_name THEN
        PERFORM coldfront._loopback(format('SELECT coldfront._mesh_join_peer(%L, %L, %L, %L)', p_name, p_dsn, p_peer, v_slot));
    END IF;
    PERFORM coldfront._loopback(format('SELECT coldfront._hasten_apply_worker(%s)', subscription))
       FROM coldfront._mesh_links() WHERE node = v_node AND (v_is_new OR v_link.receiver IS NULL);
    PERFORM coldfront._loopback(format('SELECT coldfront._set_storage_secrets(%L)', coldfront._ask_peer(p_name, p_dsn, 'SELECT coldfront._all_secrets()')));
    PERFORM coldfront._loopback(format('SELECT coldfront._take_relations(%L)', coldfront._ask_peer(p_name, p_dsn, 'SELECT coldfront._all_relations()')));
END
$$;
-- Joining and leaving a mesh. 52_mesh_links.sql has the slots and subscriptions that connect its members.

CREATE OR REPLACE FUNCTION coldfront.ensure_replicated() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._reject_on_standby();
    -- The failure detector needs pg_replication_slots.inactive_since.
    IF current_setting('server_version_num')::integer < 170000 THEN
        RAISE EXCEPTION 'coldfront: sharing cold tables between servers requires PostgreSQL 17 or later' USING ERRCODE = '0A000';
    ELSIF current_setting('wal_level') <> 'logical' THEN
        RAISE EXCEPTION 'coldfront: sharing cold tables between servers requires wal_level = logical'
            USING ERRCODE = '55000', HINT = 'Set it in postgresql.conf and restart the server.';
    END IF;
    IF NOT EXISTS (SELECT FROM pg_publication WHERE pubname = 'coldfront_claims') THEN
        PERFORM coldfront._refuse_row_tiers(v, 'join a mesh') FROM coldfront.tiered_views AS v;
        -- The other servers must see all keys. The lock waits for the writers that do not drain at COMMIT yet.
        PERFORM coldfront._lock_relation(t), coldfront._drain(coldfront._wal_table(iceberg_table)), coldfront._forget_plans(t)
           FROM coldfront.tiered_views, coldfront._heap_part(foreign_table) AS t WHERE EXISTS (SELECT FROM pg_index WHERE indrelid = t AND indisunique);
        -- From now on, other servers may modify the rows to which undrained changes refer.
        PERFORM coldfront._drain_changes(iceberg_table) FROM coldfront.tiered_views WHERE coldfront._delta(foreign_table) IS NOT NULL;
        CREATE PUBLICATION coldfront_claims FOR TABLE coldfront.claims;
    END IF;
    IF NOT EXISTS (SELECT FROM pg_publication WHERE pubname = 'coldfront_news') THEN
        -- Only inserts are published, because each server deletes these rows independently.
        CREATE PUBLICATION coldfront_news FOR TABLE coldfront.claim_acks (iceberg_table, ticket, node, is_taken_back),
            coldfront.mesh_relations (iceberg_table, version, description)
            WITH (publish = 'insert');
    END IF;
    -- This raises an error if a setting is missing.
    PERFORM coldfront._bakery_armed();
    PERFORM coldfront._publish_relation(iceberg_table) FROM coldfront.tiered_views;
END
$$;
COMMENT ON FUNCTION coldfront.ensure_replicated IS 'Creates the publications through which the servers of a mesh communicate';

-- Earlier versions had these functions.
DROP FUNCTION IF EXISTS coldfront._mesh_join_here(integer, text, text, text, bigint), coldfront._check_mesh_sequences();

-- Raises an error if a different, reachable server already uses this node number. The number of an unreachable server
-- can be reused.
CREATE OR REPLACE FUNCTION coldfront._refuse_taken_node(p_node integer, p_name text, p_identity text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_known jsonb := coldfront._member_at(p_node);
BEGIN
    IF v_known ->> 'identity' <> p_identity THEN
        RAISE EXCEPTION 'coldfront: coldfront.node is % on both server % and server %', p_node, quote_ident(p_name), quote_ident(v_known ->> 'name')
            USING ERRCODE = '55000', HINT = 'Give each server a unique number between 1 and 1023.';
    END IF;
END
$$;

-- Raises an error unless this server can join a peer. Returns the peer's _introduce(), or NULL if it is this server.
CREATE OR REPLACE FUNCTION coldfront._vet_mesh_join(p_name text, p_dsn text) RETURNS jsonb
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- A copy of a database shares these values with its original, and so its stamps, sequences and undrained rows.
    c_entries constant text := 'SELECT array_agg(iceberg_table || extract(epoch FROM created_at)) FROM coldfront.tiered_views';
    v_entries text[];
    v_self    jsonb := coldfront._introduce();
    v_peer    jsonb;
    v_node    integer;
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF coalesce(btrim(p_name), '') = '' OR p_dsn IS NULL THEN
        RAISE EXCEPTION 'coldfront: server name and connection string must be specified' USING ERRCODE = '22004';
    END IF;
    IF coldfront._node() = 0 OR current_setting('coldfront.loopback_dsn') = '' THEN
        RAISE EXCEPTION 'coldfront: % is not set', CASE WHEN coldfront._node() = 0 THEN 'coldfront.node' ELSE 'coldfront.loopback_dsn' END
            USING ERRCODE = '55000', HINT = 'Each server needs a unique coldfront.node between 1 and 1023, and a connection to itself in coldfront.loopback_dsn.';
    END IF;
    IF current_setting('coldfront.lakekeeper_endpoint') = '' THEN
        RAISE EXCEPTION 'coldfront: cannot join a mesh with an embedded lake'
            USING ERRCODE = '0A000', HINT = 'Servers that share tables need an Iceberg REST catalog. Set coldfront.lakekeeper_endpoint.';
    END IF;
    v_peer := coldfront._ask_peer(p_name, p_dsn, 'SELECT coldfront._introduce()');
    IF v_peer ->> 'identity' = v_self ->> 'identity' THEN
        RETURN NULL;
    END IF;
    v_node := v_peer ->> 'node';
    IF v_node IN (0, coldfront._node()) THEN
        RAISE EXCEPTION 'coldfront: coldfront.node is % on server %', CASE v_node WHEN 0 THEN 'not set' ELSE v_node || ' both on this server and' END, quote_ident(p_name)
            USING ERRCODE = '55000', HINT = 'Give each server a unique number between 1 and 1023.';
    END IF;
    IF v_peer ->> 'warehouse' <> v_self ->> 'warehouse' THEN
        RAISE EXCEPTION 'coldfront: server % uses warehouse %, but this server uses %', quote_ident(p_name), v_peer ->> 'warehouse', v_self ->> 'warehouse'
            USING ERRCODE = '55000', HINT = 'Set coldfront.warehouse to the same value on all servers of the mesh.';
    END IF;
    PERFORM coldfront._refuse_synchronous_peer('this server', current_setting('synchronous_standby_names'), coldfront._node());
    PERFORM coldfront._refuse_synchronous_peer(format('server %I', p_name), coldfront._ask_peer(p_name, p_dsn, 'SHOW synchronous_standby_names'), v_node, p_dsn);
    PERFORM coldfront._refuse_taken_node(v_node, p_name, v_peer ->> 'identity');
    IF v_peer -> 'is_standby' = 'true' THEN
        RAISE EXCEPTION 'coldfront: server % is a standby', quote_ident(p_name) USING ERRCODE = '25006', HINT = 'Use the connection string of its primary.';
    ELSIF EXISTS (SELECT FROM coldfront.mesh_servers WHERE name = p_name AND node <> v_node) THEN
        RAISE EXCEPTION 'coldfront: another member of the mesh is already named %', quote_ident(p_name)
            USING ERRCODE = '42710', HINT = 'Choose another name, or remove that member with coldfront.mesh_leave().';
    ELSIF coldfront._standing(p_name, p_dsn, v_peer, coldfront._node()) = 'rival' THEN
        RAISE EXCEPTION 'coldfront: coldfront.node is % on both this server and another peer of server %', coldfront._node(), quote_ident(p_name)
            USING ERRCODE = '55000', HINT = 'Give each server a unique number between 1 and 1023. To replace the other server, stop it first.';
    END IF;
    EXECUTE c_entries INTO v_entries;
    IF NOT EXISTS (SELECT FROM coldfront._mesh_addresses() WHERE node = v_node AND own_node = coldfront._node())
            AND v_entries && coldfront._ask_peer(p_name, p_dsn, c_entries)::text[] THEN
        RAISE EXCEPTION 'coldfront: this database and that of server % are copies of each other', quote_ident(p_name)
            USING ERRCODE = '55000', DETAIL = 'They would generate the same sequence values and drain the same rows.', HINT = 'Create a new member from an empty database.';
    END IF;
    RETURN v_peer;
END
$$;

CREATE OR REPLACE FUNCTION coldfront.mesh_join(p_name text, p_dsn text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_node integer := coldfront._vet_mesh_join(p_name, p_dsn) ->> 'node';
BEGIN
    IF v_node IS NULL THEN
        RETURN;
    END IF;
    PERFORM coldfront._lock_link(v_node);
    PERFORM coldfront._ask_peer(p_name, p_dsn, 'SELECT coldfront.ensure_replicated()', '10 min');
    PERFORM coldfront._loopback('SELECT coldfront.ensure_replicated()');
    -- The comment in the statement keeps it out of the log.
    PERFORM coldfront._loopback(format('/* mesh_join */ ALTER SUBSCRIPTION coldfront_%s CONNECTION %L', v_node, p_dsn))
       FROM coldfront._mesh_addresses() WHERE node = v_node AND dsn <> p_dsn;
    PERFORM coldfront._subscribe(p_name, p_dsn, coldfront._ask_peer(p_name, p_dsn, 'SELECT coldfront._introduce()')::jsonb);
    PERFORM coldfront._loopback(format('ALTER SUBSCRIPTION coldfront_%s ENABLE', v_node)) FROM coldfront._mesh_links() WHERE node = v_node AND NOT is_enabled;
END
$$;
COMMENT ON FUNCTION coldfront.mesh_join IS
    'Connects this server to a peer that writes the same cold tables; call it on every server for every peer (a call for the server itself does nothing)';

-- Calls mesh_join() and releases its lock, for which a peer that is joining this server at the same time may be waiting.
CREATE OR REPLACE FUNCTION coldfront._join_and_unlock(p_name text, p_dsn text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront.mesh_join(p_name, p_dsn);
    -- All changes were made on other connections, so the rollback undoes nothing else.
    RAISE SQLSTATE 'CF001';
EXCEPTION WHEN SQLSTATE 'CF001' THEN
    NULL;
END
$$;

-- Returns a server and its peers, except this node and those in p_except.
CREATE OR REPLACE FUNCTION coldfront._members_of(p_name text, p_dsn text, p_except text[], OUT name text, OUT dsn text) RETURNS SETOF record
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT m.name, m.dsn FROM (
        SELECT 0, p_name, p_dsn
        UNION ALL SELECT * FROM jsonb_to_recordset(coldfront._ask_peer(p_name, p_dsn, 'SELECT jsonb_agg(a) FROM coldfront._mesh_addresses() AS a')::jsonb)
                             AS a (node integer, name text, dsn text)) AS m (node, name, dsn)
     WHERE m.node <> coldfront._node() AND m.name <> ALL (p_except) ORDER BY m.node;
$$;

CREATE OR REPLACE FUNCTION coldfront.mesh_join_all(p_name text, p_dsn text, p_own_name text, p_own_dsn text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_own    text := format('%L, %L', p_own_name, p_own_dsn);
    v_self   text := coldfront._introduce() ->> 'identity';
    v_joined text[] := '{}';
    v_member record;
BEGIN
    IF coalesce(btrim(p_own_name), '') = '' OR p_own_dsn IS NULL THEN
        RAISE EXCEPTION 'coldfront: server name and connection string must be specified' USING ERRCODE = '22004';
    ELSIF pg_current_xact_id_if_assigned() IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: mesh_join_all() cannot run in a transaction that has written'
            USING ERRCODE = '25001', HINT = 'Call it in a transaction of its own.';
    ELSIF coldfront._vet_mesh_join(p_name, p_dsn) IS NULL THEN
        RETURN;
    ELSIF p_own_name = p_name THEN
        RAISE EXCEPTION 'coldfront: the mesh already has a server named %', quote_ident(p_name) USING ERRCODE = '42710', HINT = 'Choose another p_own_name.';
    END IF;
    FOR v_member IN SELECT * FROM coldfront._members_of(p_name, p_dsn, v_joined) LOOP
        BEGIN
            PERFORM coldfront._vet_mesh_join(v_member.name, v_member.dsn);
        EXCEPTION WHEN sqlclient_unable_to_establish_sqlconnection THEN
            RAISE EXCEPTION '%', SQLERRM USING ERRCODE = '08001',
                HINT = format('Every member must be reachable. If it is permanently lost, call coldfront.mesh_leave(%L) on the others.', v_member.name);
        END;
        IF v_self IS DISTINCT FROM coldfront._ask_peer(v_member.name, v_member.dsn,
                format('SELECT coldfront._vet_mesh_join(%s) ->> ''identity''', v_own), 2 * coldfront._peer_window() + '20s') THEN
            RAISE EXCEPTION 'coldfront: p_own_dsn does not lead from server % to this database', quote_ident(v_member.name)
                USING ERRCODE = '22023', HINT = 'Specify the connection string with which the other servers reach this one.';
        END IF;
    END LOOP;
    -- The list is read again after each member, so that two servers that join at the same time find each other.
    LOOP
        SELECT * INTO v_member FROM coldfront._members_of(p_name, p_dsn, v_joined) LIMIT 1;
        EXIT WHEN NOT FOUND;
        PERFORM coldfront._join_and_unlock(v_member.name, v_member.dsn);
        PERFORM coldfront._ask_peer(v_member.name, v_member.dsn, format('SELECT coldfront.mesh_join(%s)', v_own), '30 min');
        v_joined := v_joined || v_member.name;
    END LOOP;
END
$$;
COMMENT ON FUNCTION coldfront.mesh_join_all IS 'Connects this server and every member of a mesh to each other, given one member and this server''s own name and address';

-- Removes this server's subscription, slot and rows for a peer, without contacting it.
CREATE OR REPLACE FUNCTION coldfront._mesh_part(p_node integer) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._lock_link(p_node);
    PERFORM coldfront._loopback(format('ALTER SUBSCRIPTION coldfront_%1$s DISABLE; ALTER SUBSCRIPTION coldfront_%1$s SET (slot_name = NONE); DROP SUBSCRIPTION coldfront_%1$s', p_node))
       FROM coldfront._mesh_links() WHERE node = p_node;
    PERFORM coldfront._loopback(format('DELETE FROM coldfront.mesh_servers WHERE node = %1$s; SELECT coldfront._forget_claims_of(%1$s)', p_node));
    PERFORM coldfront._drop_slot(p_node);
END
$$;

-- Whether a peer knows another server under this one's number. Such a server must not change anything there.
CREATE OR REPLACE FUNCTION coldfront._is_replaced_at(p_node integer) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN m.standing IN ('rival', 'copy') THEN true
                ELSE coldfront._standing(a.name, a.dsn, coldfront._ask_peer(a.name, a.dsn, 'SELECT coldfront._introduce()')::jsonb, a.own_node) IN ('rival', 'copy') END
      FROM coldfront._mesh_addresses() AS a JOIN coldfront.mesh_servers AS m USING (node) WHERE a.node = p_node;
$$;

CREATE OR REPLACE FUNCTION coldfront.mesh_leave(p_name text DEFAULT NULL) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_peer record;
BEGIN
    IF p_name IS NOT NULL AND NOT EXISTS (SELECT FROM coldfront.mesh_servers WHERE name = p_name) THEN
        RAISE EXCEPTION 'coldfront: server % is not a member of the mesh', quote_ident(p_name) USING ERRCODE = '42704', HINT = 'See coldfront.mesh_status().';
    END IF;
    FOR v_peer IN SELECT m.node, m.name, a.dsn, a.own_node FROM coldfront.mesh_servers AS m LEFT JOIN coldfront._mesh_addresses() AS a USING (node)
                   WHERE m.name = p_name OR p_name IS NULL ORDER BY m.node LOOP
        BEGIN
            IF NOT coldfront._is_replaced_at(v_peer.node) THEN
                PERFORM coldfront._ask_peer(v_peer.name, v_peer.dsn, format('SELECT coldfront._mesh_part(%s)', v_peer.own_node), 2 * coldfront._peer_window() + '20s');
                -- A peer that has not been updated keeps the slot.
                PERFORM coldfront._mesh_part(v_peer.node);
                PERFORM coldfront._ask_peer(v_peer.name, v_peer.dsn, format(
                    'SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = coldfront._slot_name(%s)', v_peer.own_node));
                CONTINUE;
            END IF;
        EXCEPTION WHEN sqlclient_unable_to_establish_sqlconnection THEN
            RAISE WARNING '%', SQLERRM USING HINT = 'If that server returns, call coldfront.mesh_leave() on it with the name of this server.';
        END;
        PERFORM coldfront._mesh_part(v_peer.node);
    END LOOP;
    IF NOT EXISTS (SELECT FROM coldfront._mesh_links()) THEN
        DROP PUBLICATION IF EXISTS coldfront_claims, coldfront_news;
    END IF;
END
$$;
COMMENT ON FUNCTION coldfront.mesh_leave IS 'Disconnects this server from one peer, or from all peers';
-- Repairs the links of a mesh after a failover, the loss of a slot or the start of a copy. A background worker runs
-- these functions. It never adds or removes a member, and never enables a subscription that a person has disabled.

-- Starts that worker, unless it is running.
CREATE OR REPLACE FUNCTION coldfront._start_mesh_repair() RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', '_start_mesh_repair_wrapper';

-- Whether some link is not known to work. With p_is_recent, links that have been broken for a minute do not count.
CREATE OR REPLACE FUNCTION coldfront._mesh_needs_repair(p_is_recent boolean DEFAULT false) RETURNS boolean
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- PostgreSQL 16 cannot run the next query.
    IF NOT EXISTS (SELECT FROM coldfront.mesh_servers) THEN
        RETURN false;
    END IF;
    RETURN EXISTS (
        SELECT FROM coldfront.mesh_servers AS m JOIN coldfront._mesh_streams() AS s USING (node)
         WHERE (s.is_enabled OR m.standing IN ('rival', 'copy'))
           AND CASE WHEN p_is_recent THEN m.broken_since > clock_timestamp() - interval '1 min'
                    ELSE m.broken_since IS NOT NULL OR s.sender IS NULL OR s.receiver IS NULL OR m.linked_as IS DISTINCT FROM coldfront._owner_id()
                         OR m.server IS NULL OR m.node IN (SELECT node FROM coldfront.silent_peers) END);
END
$$;

-- Records the outcome of a repair. A server that is not the member gives up its streams, so that it neither takes the
-- member's claims nor retains WAL.
CREATE OR REPLACE FUNCTION coldfront._note_link(p_node integer, p_standing text, p_fault text, p_works boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE coldfront.mesh_servers
       SET (standing, fault, broken_since) = (p_standing, p_fault, CASE WHEN NOT p_works THEN coalesce(broken_since, clock_timestamp()) END)
     WHERE node = p_node AND (standing, fault, broken_since IS NULL) IS DISTINCT FROM (p_standing, p_fault, p_works);
    IF p_standing IN ('rival', 'copy') AND EXISTS (SELECT FROM coldfront._mesh_links() WHERE node = p_node AND is_enabled) THEN
        EXECUTE format('ALTER SUBSCRIPTION coldfront_%s DISABLE', p_node);
        PERFORM coldfront._drop_slot(p_node);
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._repair_link(p_node integer) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_link     record;
    v_peer     jsonb;
    v_standing text;
    v_fault    text;
    v_works    boolean;
BEGIN
    SELECT a.*, m.standing, m.fault, s.sender, s.receiver, s.has_slot INTO v_link
      FROM coldfront._mesh_addresses() AS a JOIN coldfront.mesh_servers AS m USING (node) JOIN coldfront._mesh_streams() AS s USING (node)
     WHERE a.node = p_node AND (s.is_enabled OR m.standing IN ('rival', 'copy'));
    IF NOT FOUND THEN
        RETURN;
    END IF;
    -- The streams must have been up before the definitions are fetched, or one could fall between the two.
    v_works := v_link.sender IS NOT NULL AND v_link.receiver IS NOT NULL;
    v_standing := v_link.standing;
    BEGIN
        v_peer := coldfront._ask_peer(v_link.name, v_link.dsn, 'SELECT coldfront._introduce()');
        IF v_peer -> 'is_standby' = 'true' OR (v_peer ->> 'node')::integer <> p_node THEN
            RAISE EXCEPTION 'its connection string reaches %', CASE WHEN v_peer -> 'is_standby' = 'true' THEN 'a standby' ELSE 'node ' || (v_peer ->> 'node') END;
        END IF;
        v_standing := coldfront._standing(v_link.name, v_link.dsn, v_peer, v_link.own_node);
        -- The absence of the member does not make a copy its successor.
        IF v_link.standing IN ('rival', 'copy') AND v_standing <> 'member' THEN
            v_standing := v_link.standing;
        END IF;
        PERFORM coldfront._lock_link(p_node);
        -- mesh_join() or mesh_leave() may have run in the meantime.
        IF NOT EXISTS (SELECT FROM coldfront._mesh_addresses() AS a JOIN coldfront.mesh_servers AS m USING (node)
                        WHERE a.node = p_node AND a.dsn = v_link.dsn AND m.standing IS NOT DISTINCT FROM v_link.standing) THEN
            RETURN;
        ELSIF v_standing IN ('member', 'unreached') THEN
            IF v_link.own_node <> coldfront._node() THEN
                RAISE EXCEPTION 'this server joined it as node %, but coldfront.node is %', v_link.own_node, coldfront._node();
            END IF;
            v_peer := coldfront._ask_peer(v_link.name, v_link.dsn, 'SELECT coldfront._introduce()');
            v_works := v_works AND (NOT v_peer ? 'server' OR v_peer -> 'slots' -> coldfront._node()::text IS NOT DISTINCT FROM 'true');
            PERFORM coldfront._subscribe(v_link.name, v_link.dsn, v_peer);
            -- The peer repairs the other direction. Its loopback connection, which it needs to answer claims, is tested too.
            PERFORM coldfront._ask_peer(v_link.name, v_link.dsn, format('SELECT coldfront._loopback(%L)',
                CASE WHEN v_link.sender IS NULL AND v_peer ? 'server' THEN 'SELECT coldfront._start_mesh_repair()' ELSE 'SELECT 1' END));
        ELSE
            v_works := false;
        END IF;
    EXCEPTION WHEN OTHERS THEN
        v_fault := regexp_replace(SQLERRM, '^coldfront: ', '');
        v_standing := v_link.standing;
        v_works := false;
    END;
    IF v_fault IS DISTINCT FROM v_link.fault AND v_fault IS NOT NULL THEN
        RAISE WARNING 'coldfront: could not repair the link to server %: %', quote_ident(v_link.name), v_fault USING HINT = 'The repair will be retried. See coldfront.mesh_status().';
    ELSIF v_standing IN ('rival', 'copy') AND v_standing IS DISTINCT FROM v_link.standing THEN
        RAISE WARNING 'coldfront: disconnecting from server %, which knows another server as node %', quote_ident(v_link.name), v_link.own_node USING HINT = 'See coldfront.check().';
    END IF;
    PERFORM coldfront._loopback(format('SELECT coldfront._note_link(%s, %L, %L, %L)', p_node, v_standing, v_fault, v_works));
END
$$;

-- Returns what is wrong with each link, and the statements that put it right if the worker cannot.
CREATE OR REPLACE FUNCTION coldfront._link_troubles(OUT node integer, OUT severity text, OUT trouble text, OUT remedy text)
    RETURNS SETOF record LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT DISTINCT ON (m.node) m.node::integer, t.severity, t.trouble, t.remedy
      FROM coldfront.mesh_servers AS m LEFT JOIN coldfront._mesh_streams() AS s USING (node),
           LATERAL (SELECT s.sender IS NULL OR s.receiver IS NULL,
                           EXISTS (SELECT FROM coldfront.silent_peers AS q WHERE q.node = m.node AND q.sign = s.sender),
                           format('SELECT coldfront.mesh_join_all(%L, ''<its connection string>'', ''<name of this server>'', ''<connection string of this server>'');', m.name),
                           format('Start that server, or promote its standby. If it is permanently lost, run SELECT coldfront.mesh_leave(%L);', m.name))
               AS l (is_down, is_silent, join_all, wait_or_leave),
           LATERAL (VALUES
               (1, m.standing IN ('rival', 'copy'), 'error', format('it knows another server as node %s, so this one is a copy or a former primary', coldfront._node()),
                   'Stop this server, or detach it with SELECT coldfront.mesh_leave(). To replace the other server, stop that one and run ' || l.join_all),
               (2, s.node IS NULL, 'error', 'the subscription to it is missing', l.join_all),
               (3, NOT s.is_enabled, 'warning', 'the subscription to it is disabled', format('ALTER SUBSCRIPTION coldfront_%s ENABLE;', m.node)),
               (4, (l.is_down OR l.is_silent) AND m.fault IS NOT NULL, 'warning', m.fault, l.wait_or_leave),
               (5, l.is_down AND m.standing = 'unknown', 'error', 'it has not joined this server, or has removed it', l.join_all),
               (6, l.is_down AND m.standing = 'unreached', 'error', 'its connection string for this server does not reach this server', l.join_all),
               (7, NOT s.has_slot, 'warning', 'it has no usable replication slot on this server', 'It creates one when it is running; see coldfront.check() there.'),
               (8, s.sender IS NULL, 'warning', format('it has not been connected since %s', s.inactive_since), l.wait_or_leave),
               (9, s.receiver IS NULL, 'warning', 'this server cannot connect to it; see the server log', l.wait_or_leave),
               (10, l.is_silent, 'warning', 'it does not respond', l.wait_or_leave)) AS t (rank, applies, severity, trouble, remedy)
     WHERE t.applies ORDER BY m.node, t.rank;
$$;

CREATE OR REPLACE FUNCTION coldfront.mesh_status()
    RETURNS TABLE (node integer, name text, last_reply timestamptz, lag_bytes bigint, writers bigint, trouble text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT n.node, n.name, r.reply_time, pg_wal_lsn_diff(pg_current_wal_flush_lsn(), l.confirmed_flush_lsn)::bigint,
           (SELECT count(*) FROM coldfront.claims AS c WHERE c.node = n.node), t.trouble
      FROM (SELECT s.node::integer, s.name FROM coldfront.mesh_servers AS s UNION ALL SELECT coldfront._node(), 'this server') AS n
      LEFT JOIN coldfront._link_troubles() AS t ON t.node = n.node
      LEFT JOIN pg_replication_slots AS l ON l.slot_name = coldfront._slot_name(n.node)
      LEFT JOIN pg_stat_replication AS r ON r.pid = l.active_pid
     ORDER BY 1;
$$;
COMMENT ON FUNCTION coldfront.mesh_status IS 'Lists the servers of the mesh and any problems with them';
-- Sequences of serial columns in a mesh. Each server generates values independently, so INSERT never waits for a peer.
-- The server that created the column starts at 1, and every other server at its node number times 10^12.

-- Describes the sequences owned by a relation for replication to other servers.
CREATE OR REPLACE FUNCTION coldfront._describe_sequences(p_relation regclass) RETURNS jsonb
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (SELECT jsonb_agg(jsonb_build_object('schema', n.nspname, 'name', c.relname, 'column', s."column", 'type', format_type(q.seqtypid, NULL),
                                 'grants', coldfront._grants(s.sequence))
                             || CASE WHEN coldfront._is_identity(s.sequence) THEN '{"is_identity": true}' ELSE '{}' END::jsonb ORDER BY s."column", c.relname)
              FROM coldfront._sequences_of(p_relation) AS s JOIN pg_sequence AS q ON q.seqrelid = s.sequence
              JOIN pg_class AS c ON c.oid = s.sequence JOIN pg_namespace AS n ON n.oid = c.relnamespace);
END
$$;

-- Runs before a relation is re-created. Creates missing sequences, and detaches existing ones so that they are not
-- dropped with the old relation.
CREATE OR REPLACE FUNCTION coldfront._keep_described_sequences(p_is jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_is   jsonb;
    v_name text;
BEGIN
    FOR v_is IN SELECT * FROM jsonb_array_elements(nullif(p_is -> 'sequences', 'null')) LOOP
        v_name := format('%I.%I', v_is ->> 'schema', v_is ->> 'name');
        EXECUTE format('CREATE SCHEMA IF NOT EXISTS %I', v_is ->> 'schema');
        IF to_regclass(v_name) IS NOT NULL THEN
            EXECUTE format('ALTER SEQUENCE %s OWNED BY NONE', v_name);
        ELSIF v_is ->> 'type' = 'bigint' THEN
            EXECUTE format('CREATE SEQUENCE %s START %s', v_name, coldfront._node() * 1000000000000);
        ELSE
            RAISE EXCEPTION 'column "%" uses sequence %, whose type % is too small to give each server its own range', v_is ->> 'column', v_name, v_is ->> 'type'
                USING ERRCODE = '55000';
        END IF;
    END LOOP;
END
$$;

-- Attaches the sequences to the re-created relation and sets their owner and privileges. Returns the roles that do not
-- exist on this server.
CREATE OR REPLACE FUNCTION coldfront._own_described_sequences(p_is jsonb) RETURNS text[]
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_view    regclass := format('%I.%I', p_is ->> 'schema', p_is ->> 'table')::regclass;
    v_now     jsonb := coalesce(coldfront._describe_sequences(v_view), '[]');
    v_is      jsonb;
    v_name    text;
    v_missing text[];
BEGIN
    PERFORM coldfront._hand_over_sequences(v_view);
    FOR v_is IN SELECT s FROM jsonb_array_elements(nullif(p_is -> 'sequences', 'null')) AS s WHERE NOT v_now @> jsonb_build_array(s) LOOP
        v_name := format('%I.%I', v_is ->> 'schema', v_is ->> 'name');
        IF v_is ? 'is_identity' THEN
            PERFORM coldfront._mark_identity(v_name::regclass);
        END IF;
        v_missing := v_missing || coldfront._agree_on_grants(v_name, v_is -> 'grants');
        EXECUTE format('ALTER SEQUENCE %s OWNED BY NONE', v_name);
        EXECUTE format('ALTER SEQUENCE %s OWNER TO %I', v_name, (SELECT pg_get_userbyid(relowner) FROM pg_class WHERE oid = v_view));
        EXECUTE format('ALTER SEQUENCE %s OWNED BY %s.%I', v_name, v_view, v_is ->> 'column');
    END LOOP;
    RETURN v_missing;
END
$$;

-- Returns the sequences of a table that are behind values of their own range in the lake, with the highest such value.
-- A rebuilt server starts its range again, and a failover can lose the last advances of a sequence.
CREATE OR REPLACE FUNCTION coldfront._lagging_sequences(p_ref text, p_replicas_only boolean, OUT relation regclass, OUT sequence regclass, OUT used bigint, OUT range_end bigint)
    RETURNS SETOF record LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    c_range constant bigint := 1000000000000;
    v       record;
BEGIN
    FOR v IN SELECT e.foreign_table, r AS relation, s.sequence, s."column", q.seqstart, least(q.seqmax, q.seqstart::numeric - q.seqstart % c_range + c_range - 1) AS range_end
               FROM coldfront.tiered_views AS e, to_regclass(format('%I.%I', e.schema_name, e.table_name)) AS r,
                    pg_attribute AS a, pg_sequence AS q,
                    LATERAL (SELECT * FROM coldfront._sequences_of(r)
                             UNION ALL SELECT pg_get_serial_sequence(r::text, attname)::regclass, attname FROM pg_attribute
                                        WHERE attrelid = r AND attidentity <> '' AND NOT attisdropped) AS s
              WHERE e.iceberg_table = p_ref AND e.is_iceberg_only AND q.seqrelid = s.sequence AND q.seqincrement > 0
                -- A relation of another kind could run a user's code.
                AND EXISTS (SELECT FROM pg_class WHERE (relnamespace, relname, relkind) = ('coldfront_cold'::regnamespace, e.foreign_table, 'f'))
                AND (q.seqstart = coldfront._node() * c_range OR NOT p_replicas_only)
                AND (a.attrelid, a.attname) = (r, s."column") AND a.atttypid = 'bigint'::regtype AND a.attgenerated = '' LOOP
        SELECT v.relation, v.sequence, v.range_end INTO relation, sequence, range_end;
        -- On a healthy server the lower limit prunes every file.
        EXECUTE format('SELECT max(%1$I) FROM coldfront_cold.%2$I WHERE %1$I BETWEEN %3$s AND %4$s', v."column", v.foreign_table,
                       coalesce(pg_sequence_last_value(v.sequence)::numeric + 1, v.seqstart), v.range_end) INTO used;
        IF used > coalesce(pg_sequence_last_value(v.sequence), 0) THEN
            RETURN NEXT;
        END IF;
    END LOOP;
END
$$;

-- Advances those sequences. The margin covers values whose rows were deleted or never drained. An outage is raised, so
-- that the caller tries again, but a damaged table must not hold up the mesh. The function is SECURITY DEFINER
-- because take_over() needs no privileges on the table; it reveals nothing and runs no user-defined code.
CREATE OR REPLACE FUNCTION coldfront._skip_used_values(p_ref text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM setval(sequence, least(used::numeric + 1000000, range_end)::bigint) FROM coldfront._lagging_sequences(p_ref, false);
EXCEPTION WHEN undefined_table OR invalid_schema_name OR object_not_in_prerequisite_state OR data_corrupted OR undefined_file THEN
    RAISE WARNING 'coldfront: could not compare the sequences of % with its rows: %', p_ref, SQLERRM USING HINT = 'Run coldfront.check() before you insert rows.';
END
$$;
-- PostgreSQL accepts a logical subscriber as a synchronous standby. A mesh peer confirms every commit without receiving its rows,
-- so synchronous_standby_names must not match one.

-- Whether a value of synchronous_standby_names matches a subscription to server p_node. Its application name is the name of the
-- subscription, unless p_dsn sets a different one.
CREATE OR REPLACE FUNCTION coldfront._matches_peer(p_standby_names text, p_node integer, p_dsn text DEFAULT NULL) RETURNS boolean
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (
        SELECT FROM regexp_matches(p_standby_names, '"((?:[^"]|"")*)"|([^[:space:],()"]+)', 'g') AS name,
                    regexp_match(p_dsn, '[[:<:]]application_name *= *(?:''([^'']*)''|([^ &'']+))') AS given
         WHERE lower(coalesce(name[1], name[2])) IN ('*', lower(coalesce(given[1], given[2], 'coldfront_' || p_node))));
$$;

CREATE OR REPLACE FUNCTION coldfront._refuse_synchronous_peer(p_server text, p_standby_names text, p_node integer, p_dsn text DEFAULT NULL) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._matches_peer(p_standby_names, p_node, p_dsn) THEN
        RAISE EXCEPTION 'coldfront: synchronous_standby_names of % would count a mesh peer as a synchronous standby', p_server
            USING ERRCODE = '55000', DETAIL = 'A peer confirms commits without receiving their rows.',
                  HINT = format('List only the names of real standbys in place of %L.', p_standby_names);
    END IF;
END
$$;

-- A peer that is disconnected now counts as soon as it returns.
CREATE OR REPLACE FUNCTION coldfront._has_synchronous_peer() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (
        SELECT FROM pg_replication_slots AS s LEFT JOIN pg_stat_replication AS r ON r.pid = s.active_pid
         WHERE s.slot_name ~ '^coldfront_[0-9]+_[0-9]+$'
           AND (r.sync_priority > 0 OR coldfront._matches_peer(current_setting('synchronous_standby_names'), coldfront._node())));
$$;
-- The parts of a replicated definition that only real tables have. A view is dropped and created again when its definition
-- changes. A real table is altered in place instead, because it holds undrained rows. See 53_mesh_relations.sql.

-- Returns the statements that create and drop each constraint, index, policy and trigger of a table.
CREATE OR REPLACE FUNCTION coldfront._table_parts(p_table regclass) RETURNS TABLE (kind text, name name, creation text, removal text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off SET datestyle = 'ISO, YMD' SET intervalstyle = postgres
    SET timezone = 'UTC' SET extra_float_digits = 3 AS $$
    SELECT CASE contype WHEN 'c' THEN 'check' ELSE 'key' END, conname, format('ADD CONSTRAINT %I %s', conname, pg_get_constraintdef(oid)),
           format('ALTER TABLE %s DROP CONSTRAINT %I', p_table, conname)
      FROM pg_constraint WHERE conrelid = p_table AND contype IN ('c', 'p', 'u')
    UNION ALL
    SELECT 'index', c.relname, pg_get_indexdef(c.oid), format('DROP INDEX %s', c.oid::regclass)
      FROM pg_index JOIN pg_class AS c ON c.oid = indexrelid
     WHERE indrelid = p_table AND indisvalid AND NOT EXISTS (SELECT FROM pg_constraint WHERE conindid = c.oid AND contype IN ('p', 'u'))
    UNION ALL
    SELECT 'policy', policyname, format('CREATE POLICY %I ON %s AS %s FOR %s TO %s %s %s', policyname, p_table, permissive, cmd,
               (SELECT string_agg(quote_ident(r), ', ') FROM unnest(roles) AS r), 'USING (' || qual || ')', 'WITH CHECK (' || with_check || ')'),
           format('DROP POLICY %I ON %s', policyname, p_table)
      FROM pg_policies WHERE format('%I.%I', schemaname, tablename) = p_table::text
    UNION ALL
    SELECT 'trigger', tgname, concat(pg_get_triggerdef(oid), CASE WHEN tgenabled <> 'O' THEN format('; ALTER TABLE %s %s TRIGGER %I', p_table,
               CASE tgenabled WHEN 'D' THEN 'DISABLE' WHEN 'A' THEN 'ENABLE ALWAYS' ELSE 'ENABLE REPLICA' END, tgname) END),
           format('DROP TRIGGER %I ON %s', tgname, p_table)
      FROM pg_trigger WHERE tgrelid = p_table AND NOT tgisinternal;
$$;

CREATE OR REPLACE FUNCTION coldfront._describe_columns(p_table regclass)
    RETURNS TABLE ("position" bigint, name name, type text, not_null boolean, "default" text, generated text, identity "char")
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off SET datestyle = 'ISO, YMD' SET intervalstyle = postgres
    SET timezone = 'UTC' SET extra_float_digits = 3 AS $$
    SELECT row_number() OVER (ORDER BY attnum), attname, format_type(atttypid, atttypmod) || coldfront._collate(atttypid, attcollation), attnotnull,
           CASE WHEN attgenerated = '' THEN pg_get_expr(adbin, adrelid) END, CASE WHEN attgenerated <> '' THEN pg_get_expr(adbin, adrelid) END,
           nullif(attidentity, '')
      FROM pg_attribute LEFT JOIN pg_attrdef ON (adrelid, adnum) = (attrelid, attnum) WHERE attrelid = p_table AND attnum > 0 AND NOT attisdropped;
$$;

-- Returns what keeps a table from being shared, or NULL. The other servers would enforce neither its foreign keys nor its bounds.
CREATE OR REPLACE FUNCTION coldfront._local_tie(p_table regclass) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('foreign key %I of table %s', conname, conrelid::regclass) FROM pg_constraint WHERE contype = 'f' AND p_table IN (conrelid, confrelid)
    UNION ALL SELECT format('inheritance of table %s from %s', inhrelid::regclass, inhparent::regclass) FROM pg_inherits WHERE p_table IN (inhrelid, inhparent)
    ORDER BY 1 LIMIT 1;
$$;

-- Returns NULL for a view.
CREATE OR REPLACE FUNCTION coldfront._describe_real_table(p_table regclass) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
               'columns', (SELECT coalesce(jsonb_agg(c ORDER BY c."position"), '[]') FROM coldfront._describe_columns(p_table) AS c),
               'parts', (SELECT coalesce(jsonb_agg(jsonb_build_object('kind', kind, 'name', name, 'creation', creation) ORDER BY kind, name), '[]')
                           FROM coldfront._table_parts(p_table)),
               'has_row_security', relrowsecurity, 'forces_row_security', relforcerowsecurity, 'local_tie', coldfront._local_tie(p_table))
      FROM pg_class WHERE oid = p_table AND relkind <> 'v';
$$;

-- Whether all writers of a table on this server drain it at COMMIT, without counting the index p_new.
CREATE OR REPLACE FUNCTION coldfront._drains_at_commit(p_ref text, p_new oid) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront.tiered_views AS v WHERE iceberg_table = p_ref AND (coldfront._write_path(foreign_table) = 'lake'
                       OR EXISTS (SELECT FROM pg_index WHERE indrelid = coldfront._view_of(v) AND indisunique AND indexrelid <> p_new)));
$$;

-- Rejects a new key or a conversion of values while any server can have undrained rows of a shared table, which it would miss.
-- p_new is the key's index, or zero.
CREATE OR REPLACE FUNCTION coldfront._require_shared_rows(p_table regclass, p_new oid) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref text := (coldfront._entry_of(p_table)).iceberg_table;
BEGIN
    IF v_ref IS NULL OR EXISTS (SELECT FROM pg_index WHERE indexrelid = p_new AND NOT indisunique) THEN
        RETURN;
    ELSIF NOT coldfront._drains_at_commit(v_ref, p_new) OR EXISTS (
            SELECT FROM coldfront._mesh_addresses() AS a
             WHERE coldfront._ask_peer(a.name, a.dsn, format('SELECT to_jsonb(coldfront._drains_at_commit(%L, 0))', v_ref)) <> 'true') THEN
        RAISE EXCEPTION 'coldfront: cannot % % while other servers can have undrained rows of it',
            CASE WHEN p_new = 0 THEN 'convert a column of' ELSE 'add a key to' END, p_table USING ERRCODE = '55000',
            HINT = 'Switch the table to the write path lake with coldfront.set_write_path(), and try again when all servers have followed.';
    END IF;
    -- The statement must see what the other servers have committed, and they must wait for it.
    PERFORM coldfront._lock_changes(v_ref, coldfront._wal_table(v_ref)), coldfront._claim_iceberg_lock(v_ref);
END
$$;

-- Whether a member of the mesh runs a release that knows no real tables.
CREATE OR REPLACE FUNCTION coldfront._has_older_members() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront.mesh_servers WHERE server IS NULL);
$$;

-- Gives a real table the described columns. p_renames maps their former names to the new ones.
CREATE OR REPLACE FUNCTION coldfront._follow_real_columns(p_table regclass, p_real jsonb, p_renames jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    v_is_empty boolean := NOT EXISTS (SELECT FROM coldfront._heap_part_rows(p_table));
    v_changes  text;
BEGIN
    -- Two columns may have swapped names, and a dropped one may have passed its name on.
    PERFORM coldfront._on_heap_part(p_table, format('ALTER TABLE %s RENAME %I TO %I', p_table, key, 'coldfront_' || md5(key)), false) FROM jsonb_each_text(p_renames);
    PERFORM coldfront._on_heap_part(p_table, format('ALTER TABLE %s RENAME %I TO %I', p_table, 'coldfront_' || md5(key), value), false)
       FROM jsonb_each_text(p_renames) WHERE value IS NOT NULL;
    PERFORM coldfront._on_heap_part(p_table, removal, false) FROM coldfront._table_parts(p_table) AS p
      WHERE NOT p_real -> 'parts' @> jsonb_build_array(to_jsonb(p) - 'removal');
    SELECT string_agg(CASE
               WHEN n.name IS NULL THEN format('DROP COLUMN IF EXISTS %I CASCADE', o.name)
               WHEN o.name IS NULL THEN concat(format('ADD COLUMN %I %s', n.name, n.type), ' GENERATED ALWAYS AS (' || n.generated || ') STORED', ' DEFAULT ' || n."default",
                                               CASE WHEN n.identity IS NOT NULL THEN ' ' || coldfront._own_identity(n.identity, n.name, n.type) END)
               ELSE nullif(concat_ws(', ',
                   CASE WHEN o.generated IS NOT NULL AND n.generated IS NULL THEN format('ALTER %I DROP EXPRESSION', n.name) END,
                   CASE WHEN o.identity IS NOT NULL AND n.identity IS NULL THEN format('ALTER %I DROP IDENTITY', n.name) END,
                   CASE WHEN o."default" IS NOT NULL AND o."default" IS DISTINCT FROM n."default" THEN format('ALTER %I DROP DEFAULT', n.name) END,
                   CASE WHEN o.not_null AND NOT n.not_null THEN format('ALTER %I DROP NOT NULL', n.name) END,
                   CASE WHEN o.type <> n.type THEN format('ALTER %I TYPE %s', n.name, n.type)
                       -- A table whose values the other server has converted has no undrained rows.
                       || CASE WHEN n.generated IS NULL AND v_is_empty THEN ' USING NULL' ELSE '' END END,
                   CASE WHEN o.generated <> n.generated THEN format('ALTER %I SET EXPRESSION AS (%s)', n.name, n.generated) END,
                   CASE WHEN n."default" IS NOT NULL AND o."default" IS DISTINCT FROM n."default" THEN format('ALTER %I SET DEFAULT %s', n.name, n."default") END), '') END,
               ', ' ORDER BY n."position" NULLS FIRST) INTO v_changes
      FROM coldfront._describe_columns(p_table) AS o
      FULL JOIN jsonb_to_recordset(p_real -> 'columns') AS n ("position" bigint, name name, type text, not_null boolean, "default" text, generated text, identity "char")
     USING (name);
    -- Without a call, a qualified name or a new type, the owner's code cannot run, so the owner needs no access to the schema.
    PERFORM coldfront._on_heap_part(p_table, format('ALTER TABLE %s %s', p_table, v_changes), v_changes ~ '[.(]| TYPE ') WHERE v_changes IS NOT NULL;
END
$$;

-- Returns the clause that gives an identity column this server's range of values.
CREATE OR REPLACE FUNCTION coldfront._own_identity(p_kind "char", p_column name, p_type text) RETURNS text
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF p_type <> 'bigint' THEN
        RAISE EXCEPTION 'identity column "%" has type %, which is too small to give each server its own range', p_column, p_type USING ERRCODE = '55000';
    END IF;
    RETURN format('GENERATED %s AS IDENTITY (START %s)', CASE p_kind WHEN 'a' THEN 'ALWAYS' ELSE 'BY DEFAULT' END, coldfront._node() * 1000000000000);
END
$$;

-- Adds what a real table lacks apart from columns. Undrained rows that were written before a constraint arrived can violate
-- it, so that only returns a message. It is tried again after their drain.
CREATE OR REPLACE FUNCTION coldfront._follow_real_parts(p_table regclass, p_real jsonb) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    v_statement text;
    v_trouble   text;
BEGIN
    FOR v_statement IN
        WITH wanted AS (SELECT n.*, o.not_null AS was_not_null, o.identity AS was_identity FROM coldfront._describe_columns(p_table) AS o
                          JOIN jsonb_to_recordset(p_real -> 'columns') AS n (name name, type text, not_null boolean, identity "char") USING (name))
        SELECT format('ALTER TABLE %s ALTER %I SET NOT NULL', p_table, name) FROM wanted WHERE not_null AND NOT was_not_null
        UNION ALL
        SELECT format('ALTER TABLE %s ALTER %I %s', p_table, name,
                      CASE WHEN was_identity IS NULL THEN 'ADD ' || coldfront._own_identity(identity, name, type)
                           WHEN identity = 'a' THEN 'SET GENERATED ALWAYS' ELSE 'SET GENERATED BY DEFAULT' END)
          FROM wanted WHERE identity IS NOT NULL AND identity IS DISTINCT FROM was_identity
        UNION ALL
        SELECT CASE WHEN kind IN ('check', 'key') THEN format('ALTER TABLE %s %s', p_table, creation) ELSE creation END
          FROM jsonb_to_recordset(p_real -> 'parts') AS n (kind text, name name, creation text)
         WHERE (kind, name) NOT IN (SELECT kind, name FROM coldfront._table_parts(p_table))
        UNION ALL
        SELECT format('ALTER TABLE %s %s ROW LEVEL SECURITY, %s FORCE ROW LEVEL SECURITY', p_table, CASE WHEN is_on THEN 'ENABLE' ELSE 'DISABLE' END,
                      CASE WHEN NOT is_forced THEN 'NO' END)
          FROM pg_class, LATERAL (SELECT p_real['has_row_security']::boolean, p_real['forces_row_security']::boolean) AS n (is_on, is_forced)
         WHERE oid = p_table AND (relrowsecurity, relforcerowsecurity) <> (is_on, is_forced)
    LOOP
        BEGIN
            -- Only the validation of a CHECK constraint and the input of a literal run the owner's code as the current user.
            PERFORM coldfront._on_heap_part(p_table, v_statement, v_statement ~ '^ALTER TABLE .* CHECK \(' OR strpos(v_statement, '''') > 0);
        EXCEPTION WHEN check_violation OR not_null_violation THEN
            v_trouble := SQLERRM;
        END;
    END LOOP;
    RETURN v_trouble;
END
$$;

-- Whether a change from one description to another could evaluate an expression. The names of user-defined types have a dot.
CREATE OR REPLACE FUNCTION coldfront._runs_code(p_is jsonb, p_was jsonb, p_has_rows boolean) RETURNS boolean
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM jsonb_array_elements(p_is -> 'parts') AS p
                    WHERE (p ->> 'kind' = 'index' OR (p ->> 'kind' = 'check' AND p_has_rows)) AND (p_was -> 'parts' @> jsonb_build_array(p)) IS NOT TRUE)
        OR EXISTS (SELECT FROM jsonb_array_elements(p_is -> 'columns') AS c
                    WHERE p_has_rows AND (c ?| '{default,generated}' OR c ->> 'type' LIKE '%.%')
                      AND (p_was -> 'columns' @> jsonb_build_array(c - 'position')) IS NOT TRUE);
$$;

-- Creates or alters the real table of a definition. p_was is its former definition here, and p_columns has the former names of
-- its columns by ID. The foreign table and the registry entry are new. Returns the reason if a constraint has to wait.
CREATE OR REPLACE FUNCTION coldfront._follow_real_table(p_is jsonb, p_was jsonb, p_columns jsonb) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name  text := format('%I.%I', p_is ->> 'schema', p_is ->> 'table');
    v_table regclass := CASE WHEN p_was IS NOT NULL THEN format('%I.%I', p_was ->> 'schema', p_was ->> 'table') END;
    v_now   jsonb := coldfront._columns_by_number(p_is ->> 'foreign_table');
BEGIN
    IF v_table IS NULL THEN
        PERFORM coldfront._unguarded(format('CREATE TABLE %s () USING iceberg', v_name));
        v_table := v_name;
        UPDATE pg_class SET reloptions = '{has_cold_rows=true}' WHERE oid = v_table;
        PERFORM coldfront._create_stubs(v_table);
    END IF;
    PERFORM coldfront._unguarded(format('ALTER TABLE %s RENAME TO %I', v_table, p_is ->> 'table')) WHERE p_was -> 'table' <> p_is -> 'table';
    PERFORM coldfront._unguarded(format('ALTER TABLE %s SET SCHEMA %I', v_table, p_is ->> 'schema')) WHERE p_was -> 'schema' <> p_is -> 'schema';
    PERFORM coldfront._unguarded(format('ALTER TABLE coldfront_delta.%I RENAME TO %I', p_was ->> 'foreign_table', p_is ->> 'foreign_table'))
      WHERE p_was -> 'foreign_table' <> p_is -> 'foreign_table';
    IF EXISTS (SELECT FROM pg_roles WHERE rolname = p_is ->> 'owner') THEN
        PERFORM coldfront._unguarded(format('ALTER TABLE %s OWNER TO %I', v_table, p_is ->> 'owner'));
        PERFORM coldfront._mirror_owner(schema_name, table_name, v_table) FROM coldfront.tiered_views WHERE foreign_table = p_is ->> 'foreign_table';
    ELSIF coldfront._runs_code(p_is -> 'real', p_was -> 'real', pg_relation_size(v_table) > 0) THEN
        -- The owner's code would run as a superuser.
        RAISE EXCEPTION 'there is no role %', quote_ident(p_is ->> 'owner');
    END IF;
    PERFORM coldfront._follow_real_columns(v_table, p_is -> 'real', jsonb_object_agg(value, v_now -> key))
       FROM jsonb_each_text(p_columns) WHERE value IS DISTINCT FROM v_now ->> key AND value <> coldfront._filler_column();
    RETURN coldfront._follow_real_parts(v_table, p_is -> 'real');
END
$$;

-- Like _follow_real_table, for a view whose base table has stayed. The new foreign table has the definition.
CREATE OR REPLACE FUNCTION coldfront._follow_base_table(p_is jsonb, p_was jsonb, p_columns jsonb) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_cold    regclass := format('coldfront_cold.%I', p_is ->> 'foreign_table');
    v_table   regclass := coldfront._base_table(p_was ->> 'foreign_table');
    v_real    jsonb := coldfront._describe_real_table(v_cold);
    v_trouble text;
BEGIN
    v_real['columns'] := jsonb_path_query_array(v_real, '$.columns[*] ? (@.name != $filler)', jsonb_build_object('filler', coldfront._filler_column()));
    PERFORM coldfront._strip_definition(v_cold);
    -- The table is altered in the schema of its view, to which its owner has access.
    v_trouble := coldfront._follow_real_table(p_is || jsonb_build_object('table', p_is -> 'foreign_table', 'real', v_real),
        p_was || jsonb_build_object('schema', 'coldfront_base', 'table', p_was -> 'foreign_table', 'real', coldfront._describe_real_table(v_table)), p_columns);
    PERFORM coldfront._unguarded(format('ALTER TABLE %s SET SCHEMA coldfront_base', v_table)), coldfront._make_view(p_is, 'coldfront_base');
    RETURN v_trouble;
END
$$;
-- Replication of table definitions in a mesh. The server that creates, alters or drops a cold relation publishes its
-- complete definition, and the other servers apply it. The definition with the highest version wins; versions increase
-- across all servers.

CREATE TABLE IF NOT EXISTS coldfront.mesh_relations (
    iceberg_table text COLLATE "C" NOT NULL,
    version       bigint NOT NULL,
    -- NULL if the relation was dropped.
    description   jsonb,
    -- Why this server has not applied the definition, or NULL if it has. This column is not replicated.
    trouble       text DEFAULT 'the change has just arrived'
);
ALTER TABLE coldfront.mesh_relations REPLICA IDENTITY FULL;
CREATE INDEX IF NOT EXISTS mesh_relations_iceberg_table ON coldfront.mesh_relations (iceberg_table);
COMMENT ON TABLE coldfront.mesh_relations IS 'Definitions of cold relations, replicated between the servers of the mesh';

-- Returns a ticket greater than any that this server has seen.
CREATE OR REPLACE FUNCTION coldfront._new_ticket() RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_new_ticket_wrapper';

-- Returns the privileges granted on a relation and its columns.
CREATE OR REPLACE FUNCTION coldfront._grants(p_relation regclass) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_agg(DISTINCT jsonb_build_object('role', coalesce(r.rolname, 'public'), 'is_public', g.grantee = 0, 'column', g.name,
                                                          'privilege', g.privilege_type, 'may_grant', g.is_grantable)), '[]')
      FROM (SELECT NULL::name AS name, a.* FROM pg_class AS c, aclexplode(c.relacl) AS a WHERE c.oid = p_relation AND a.grantee <> c.relowner
            UNION ALL SELECT t.attname, a.* FROM pg_attribute AS t, aclexplode(t.attacl) AS a WHERE t.attrelid = p_relation AND NOT t.attisdropped) AS g
      LEFT JOIN pg_roles AS r ON r.oid = g.grantee;
$$;

-- Describes a tiered table for other servers, which get read-only access to its cold rows.
CREATE OR REPLACE FUNCTION coldfront._describe_cold_rows(p_entry coldfront.tiered_views) RETURNS jsonb
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_view   regclass := to_regclass(format('%I.%I', p_entry.schema_name, p_entry.table_name));
    v_cold   regclass := to_regclass(format('coldfront_cold.%I', p_entry.foreign_table));
    v_key    record := coldfront._range_key(coldfront._hot_table(p_entry.schema_name, p_entry.table_name));
    v_cutoff text := (SELECT w.cutoff FROM coldfront.archive_watermark AS w WHERE (w.schema_name, w.table_name) = (p_entry.schema_name, p_entry.table_name));
BEGIN
    RETURN (SELECT jsonb_build_object('schema', p_entry.schema_name, 'table', p_entry.table_name, 'foreign_table', p_entry.foreign_table,
               'table_uuid', p_entry.table_uuid, 'is_writable', false, 'home', coldfront._node(), 'owner', pg_get_userbyid(c.relowner), 'maintenance', '{"enabled": false}'::jsonb,
               'grants', (SELECT coalesce(jsonb_agg(g), '[]') FROM jsonb_array_elements(coldfront._grants(v_view)) AS g
                           -- The other servers do not get the table's policies.
                           WHERE g ->> 'privilege' = 'SELECT' AND NOT c.relrowsecurity),
               'options', (SELECT string_agg(format('%I %L', o.option_name, o.option_value), ', ') FROM pg_options_to_table(f.ftoptions) AS o
                            WHERE o.option_name <> 'write_path'),
               'columns', (SELECT string_agg(format('%I %s', a.attname, format_type(a.atttypid, a.atttypmod))
                                      || coalesce(coldfront._options_clause(a.attfdwoptions), '')
                                      || coldfront._collate(a.atttypid, a.attcollation), ', ' ORDER BY a.attnum)
                             FROM pg_attribute AS a WHERE a.attrelid = v_cold AND a.attnum > 0 AND NOT a.attisdropped),
               'query', format('SELECT %s FROM coldfront_cold.%I WHERE %I < %L::%s',
                            (SELECT string_agg(quote_ident(a.attname), ', ' ORDER BY a.attnum) FROM pg_attribute AS a
                              WHERE a.attrelid = v_view AND a.attnum > 0 AND NOT a.attisdropped),
                            p_entry.foreign_table, v_key.key_column, v_cutoff, v_key.key_type))
              FROM pg_class AS c, pg_foreign_table AS f WHERE c.oid = v_view AND f.ftrelid = v_cold AND v_cutoff IS NOT NULL);
END
$$;

-- Returns the definition of a relation, or NULL if it does not exist. A view and its base table are described as a view over a
-- foreign table with all defaults and constraints, which release 0.2.0 can apply too.
CREATE OR REPLACE FUNCTION coldfront._describe_relation(p_ref text) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    -- pg_get_viewdef() keeps its lock on the foreign table but not on the view, which everyone else locks first.
    SELECT coldfront._share_relation(to_regclass(format('%I.%I', schema_name, table_name))) FROM coldfront.tiered_views WHERE iceberg_table = p_ref;
    SELECT jsonb_build_object('schema', t.schema_name, 'table', t.table_name, 'foreign_table', t.foreign_table, 'is_writable', t.is_writable,
               'table_uuid', t.table_uuid, 'write_path', coldfront._write_path(t.foreign_table),
               'tokens', (SELECT to_jsonb(k.tokens) FROM coldfront.lake_token AS k WHERE k.iceberg_table = p_ref),
               'owner', pg_get_userbyid(v.relowner), 'grants', coldfront._grants(v.oid),
               'query', regexp_replace(pg_get_viewdef(v.oid), '\n   FROM coldfront_base\.(?="(?:[^"]|"")*"[^"]*;$|\w+;$)', E'\n   FROM coldfront_cold.'),
               'options', (SELECT string_agg(format('%I %L', o.option_name, o.option_value), ', ') FROM pg_options_to_table(f.ftoptions) AS o
                            WHERE o.option_name <> 'write_path'),
               'columns', (SELECT string_agg(format('%I %s', a.attname, format_type(a.atttypid, a.atttypmod))
                                      || coalesce(coldfront._options_clause(a.attfdwoptions), '')
                                      || coldfront._collate(a.atttypid, a.attcollation)
                                      || CASE WHEN s.attgenerated <> '' THEN format(' GENERATED ALWAYS AS (%s) STORED', pg_get_expr(d.adbin, d.adrelid))
                                              WHEN s.atthasdef THEN format(' DEFAULT %s', pg_get_expr(d.adbin, d.adrelid)) ELSE '' END
                                      || CASE WHEN s.attnotnull THEN ' NOT NULL' ELSE '' END, ', ' ORDER BY s.attnum)
                             FROM pg_attribute AS a LEFT JOIN pg_attribute AS s ON (s.attrelid, s.attname) = (source, a.attname)
                             LEFT JOIN pg_attrdef AS d ON (d.adrelid, d.adnum) = (s.attrelid, s.attnum)
                            WHERE a.attrelid = f.ftrelid AND a.attnum > 0 AND NOT a.attisdropped),
               'checks', (SELECT string_agg(format(', CONSTRAINT %I %s', n.conname, pg_get_constraintdef(n.oid)), '' ORDER BY n.conname)
                            FROM pg_constraint AS n WHERE n.conrelid = source AND n.contype = 'c'),
               'defaults', (SELECT jsonb_object_agg(a.attname, pg_get_expr(d.adbin, d.adrelid))
                              FROM pg_attrdef AS d JOIN pg_attribute AS a ON a.attrelid = d.adrelid AND a.attnum = d.adnum WHERE d.adrelid = v.oid),
               'sequences', coldfront._describe_sequences(v.oid),
               'maintenance', (SELECT to_jsonb(m) - '{schema_name,table_name}'::text[] FROM coldfront.maintenance_config AS m
                                WHERE (m.schema_name, m.table_name) = (t.schema_name, t.table_name)))
           || jsonb_strip_nulls(jsonb_build_object('vectors', coldfront._describe_vectors(t), 'real', coldfront._describe_real_table(v.oid)))
      FROM coldfront.tiered_views AS t
      JOIN pg_foreign_table AS f ON f.ftrelid = to_regclass(format('coldfront_cold.%I', t.foreign_table))
      JOIN pg_class AS v ON v.oid = to_regclass(format('%I.%I', t.schema_name, t.table_name)), coldfront._view_source(t.foreign_table) AS source
     WHERE t.iceberg_table = p_ref AND t.is_iceberg_only
    UNION ALL SELECT coldfront._describe_cold_rows(t) FROM coldfront.tiered_views AS t WHERE t.iceberg_table = p_ref AND NOT t.is_iceberg_only;
$$;

-- Gives each column a stable ID, so that undrained rows can be matched to columns that another server has renamed.
CREATE OR REPLACE FUNCTION coldfront._number_columns(p_foreign_table name) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_options text := (
        SELECT string_agg(format('ALTER COLUMN %I OPTIONS (ADD id %L)', a.attname, gen_random_uuid()), ', ') FROM pg_attribute AS a
         WHERE a.attrelid = to_regclass(format('coldfront_cold.%I', p_foreign_table)) AND a.attnum > 0 AND NOT a.attisdropped
           AND NOT EXISTS (SELECT FROM pg_options_to_table(a.attfdwoptions) AS o WHERE o.option_name = 'id'));
BEGIN
    IF v_options IS NOT NULL THEN
        PERFORM coldfront._unguarded(format('ALTER FOREIGN TABLE coldfront_cold.%I %s', p_foreign_table, v_options));
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._columns_by_number(p_foreign_table name) RETURNS jsonb
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_object_agg(o.option_value, a.attname) FROM pg_attribute AS a, pg_options_to_table(a.attfdwoptions) AS o
     WHERE a.attrelid = to_regclass(format('coldfront_cold.%I', p_foreign_table)) AND NOT a.attisdropped AND o.option_name = 'id';
$$;

-- Returns true if a relation's columns or constraints differ from the replicated definition, or another server dropped
-- it.
CREATE OR REPLACE FUNCTION coldfront._is_behind_news(p_ref text) RETURNS boolean
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- These keys do not affect the rows.
    v_aside text[] := '{owner,grants,table_uuid,write_path,sequences,tokens,maintenance,vectors}';
    v_news  jsonb := (SELECT description FROM coldfront.mesh_relations WHERE iceberg_table = p_ref ORDER BY version DESC LIMIT 1);
BEGIN
    RETURN v_news - v_aside IS DISTINCT FROM coldfront._describe_relation(p_ref) - v_aside;
END
$$;

-- Returns the definition to publish, given the last replicated one, p_known. Differences that exist only because this
-- server could not apply p_known (see p_trouble) are omitted, since publishing them would undo another server's change.
CREATE OR REPLACE FUNCTION coldfront._news_of_relation(p_ref text, p_known jsonb, p_trouble text) RETURNS jsonb
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_is    jsonb := coldfront._describe_relation(p_ref);
    v_roles name[];
BEGIN
    IF v_is IS NULL OR p_trouble IS NULL THEN
        RETURN v_is;
    ELSIF coldfront._is_behind_news(p_ref) THEN
        RETURN p_known;
    END IF;
    v_roles := ARRAY(SELECT rolname FROM pg_roles);
    RETURN v_is || jsonb_build_object('write_path', p_known -> 'write_path', 'sequences', p_known -> 'sequences',
        'owner', CASE WHEN p_known ->> 'owner' = ANY (v_roles) THEN v_is ELSE p_known END -> 'owner',
        'grants', (SELECT coalesce(jsonb_agg(DISTINCT g), '[]') FROM jsonb_array_elements(v_is -> 'grants' || (p_known -> 'grants')) AS g
                    WHERE v_is -> 'grants' @> jsonb_build_array(g) OR NOT (g ->> 'is_public')::boolean AND NOT g ->> 'role' = ANY (v_roles)));
END
$$;

-- Publishes a relation's definition if this server is in a mesh and the definition has changed. The function is
-- SECURITY DEFINER because the role that alters a relation may not have access to these tables.
CREATE OR REPLACE FUNCTION coldfront._publish_relation(p_ref text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_description jsonb;
    v_known       jsonb;
    v_trouble     text;
    v_version     bigint;
BEGIN
    IF NOT EXISTS (SELECT FROM pg_publication WHERE pubname = 'coldfront_news') THEN
        RETURN;
    END IF;
    SELECT description, trouble, version INTO v_known, v_trouble, v_version FROM coldfront.mesh_relations WHERE iceberg_table = p_ref ORDER BY version DESC LIMIT 1;
    -- A rebuilt server has the number of the table's home, but only the cold rows.
    IF (v_known ->> 'home')::integer <> coldfront._node()
            OR (v_known ? 'home' AND EXISTS (SELECT FROM coldfront.tiered_views WHERE iceberg_table = p_ref AND is_iceberg_only AND NOT is_writable)) THEN
        RETURN;
    END IF;
    PERFORM coldfront._number_columns(t.foreign_table) FROM coldfront.tiered_views AS t
      WHERE t.iceberg_table = p_ref AND t.is_iceberg_only AND coldfront._delta(t.foreign_table) IS NOT NULL;
    v_description := coldfront._news_of_relation(p_ref, v_known, v_trouble);
    IF v_description -> 'real' ? 'local_tie' THEN
        RAISE EXCEPTION 'coldfront: cannot share table %.% with other servers because of the %', quote_ident(v_description ->> 'schema'),
            quote_ident(v_description ->> 'table'), v_description -> 'real' ->> 'local_tie'
            USING ERRCODE = '0A000', HINT = 'The servers of a mesh share all Iceberg tables, but neither heap tables nor the relationships between tables.';
    ELSIF v_description IS DISTINCT FROM v_known THEN
        DELETE FROM coldfront.mesh_relations WHERE iceberg_table = p_ref;
        -- The known version may come from a server whose clock is ahead.
        v_version := coldfront._loopback(format('SELECT coldfront._new_ticket() FROM coldfront._raise_ticket(%s)', coalesce(v_version, 0)));
        INSERT INTO coldfront.mesh_relations (iceberg_table, version, description, trouble) VALUES (p_ref, v_version, v_description, v_trouble);
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._on_registry_change() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF TG_OP <> 'INSERT' THEN
        PERFORM coldfront._publish_relation(OLD.iceberg_table);
    END IF;
    IF TG_OP <> 'DELETE' THEN
        PERFORM coldfront._publish_relation(NEW.iceberg_table);
    END IF;
    RETURN NULL;
END
$$;

-- The trigger is deferred to COMMIT, because the registry changes before the relation does.
DROP TRIGGER IF EXISTS publish_relation ON coldfront.tiered_views;
CREATE CONSTRAINT TRIGGER publish_relation AFTER INSERT OR UPDATE OR DELETE ON coldfront.tiered_views
    DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION coldfront._on_registry_change();

-- GRANT and ALTER do not report which relation they changed, and can take several steps. This touches the registry row
-- of each changed relation, so that it is published at COMMIT.
CREATE OR REPLACE FUNCTION coldfront._on_relation_ddl() RETURNS event_trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_busy    oid[];
    v_changed text[];
BEGIN
    IF EXISTS (SELECT FROM pg_publication WHERE pubname = 'coldfront_news')
            AND (SELECT bool_and(in_extension OR schema_name IS NOT DISTINCT FROM 'pg_temp') FROM pg_event_trigger_ddl_commands()) IS NOT TRUE THEN
        -- These commands lock what they change. Waiting for the tables that other transactions are altering could deadlock.
        v_busy := ARRAY(SELECT l.relation FROM pg_locks AS l JOIN pg_database AS d ON d.oid = l.database
                         WHERE TG_TAG ~ '(TABLE|TABLE AS|VIEW|POLICY|TRIGGER|CREATE INDEX)$' AND d.datname = current_database()
                           AND l.locktype = 'relation' AND l.mode = 'AccessExclusiveLock' AND l.granted AND l.pid <> pg_backend_pid());
        BEGIN
            SELECT array_agg(iceberg_table) INTO v_changed FROM coldfront.tiered_views AS t JOIN coldfront.mesh_relations AS m USING (iceberg_table)
             WHERE CASE WHEN m.description IS NULL OR to_regclass(format('%I.%I', t.schema_name, t.table_name)) = ANY (v_busy) THEN false
                        -- The end of tiering renames and drops the hot table.
                        WHEN NOT t.is_iceberg_only AND to_regclass(quote_ident(t.schema_name) || '.' || quote_ident(t.hot_table)) IS NULL THEN false
                        ELSE m.description IS DISTINCT FROM coldfront._news_of_relation(iceberg_table, m.description, m.trouble) END;
            -- Only the rollback of this block releases the locks that the comparison has taken on all relations.
            RAISE no_data_found;
        EXCEPTION WHEN no_data_found THEN
            BEGIN
                UPDATE coldfront.tiered_views SET iceberg_table = iceberg_table WHERE iceberg_table = ANY (v_changed);
            EXCEPTION WHEN insufficient_privilege THEN
                -- A step that the extension runs as a table's owner cannot queue a deferred trigger. Its statement does that.
                NULL;
            END;
        END;
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._refuse_away_from_home() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE EXCEPTION 'coldfront: cannot modify % on this server because it is a tiered table of server %', TG_ARGV[0], TG_ARGV[1]
        USING ERRCODE = '25006', HINT = 'Run the statement on that server. If it was lost or rebuilt, coldfront.take_over() turns the cold rows into a writable table.';
END
$$;

-- Removes a relation from this server, not from the lake. With p_keeps_table, a real table itself stays.
CREATE OR REPLACE FUNCTION coldfront._forget_relation(p_ref text, p_keeps_table boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    -- The DDL guard allows the view to be dropped once its registry row is gone.
    DELETE FROM coldfront.tiered_views WHERE iceberg_table = p_ref AND is_iceberg_only RETURNING * INTO v_entry;
    IF FOUND THEN
        IF NOT coldfront._is_real(coldfront._view_of(v_entry)) THEN
            PERFORM coldfront._drop_view(v_entry, 'RESTRICT', p_keeps_table);
        ELSIF NOT p_keeps_table THEN
            PERFORM coldfront._unguarded(format('DROP TABLE %s', coldfront._view_of(v_entry)));
        END IF;
        EXECUTE format('DROP FOREIGN TABLE coldfront_cold.%I', v_entry.foreign_table);
        DELETE FROM coldfront.lake_token WHERE iceberg_table = p_ref;
        DELETE FROM coldfront.vector_config WHERE (schema_name, table_name) = (v_entry.schema_name, v_entry.table_name);
    END IF;
END
$$;

-- Records the tokens by which the members of the mesh recognize their table.
CREATE OR REPLACE FUNCTION coldfront._follow_tokens(p_ref text, p_is jsonb) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    DELETE FROM coldfront.lake_token WHERE iceberg_table = p_ref;
    INSERT INTO coldfront.lake_token (iceberg_table, tokens)
    SELECT p_ref, ARRAY(SELECT jsonb_array_elements_text(p_is -> 'tokens')) WHERE jsonb_typeof(p_is -> 'tokens') = 'array';
$$;

-- Creates the view of a definition over the relation in p_schema that has the name of its foreign table.
CREATE OR REPLACE FUNCTION coldfront._make_view(p_is jsonb, p_schema text) RETURNS regclass
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_view   text := format('%I.%I', p_is ->> 'schema', p_is ->> 'table');
    v_source text := format('%I.%I', p_schema, p_is ->> 'foreign_table');
BEGIN
    EXECUTE format('CREATE VIEW %s AS %s', v_view, replace(p_is ->> 'query', format('FROM coldfront_cold.%I;', p_is ->> 'foreign_table'), 'FROM ' || v_source));
    PERFORM coldfront._allow_empty_rows(v_view::regclass, v_source::regclass);
    PERFORM coldfront._unguarded(format('ALTER VIEW %s ALTER COLUMN %I SET DEFAULT %s', v_view, key, value)) FROM jsonb_each_text(nullif(p_is -> 'defaults', 'null'));
    RETURN v_view;
END
$$;

-- Creates the registry entry and the foreign table of a definition, and its view if that is read-only.
CREATE OR REPLACE FUNCTION coldfront._make_relation(p_ref text, p_is jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_view text := format('%I.%I', p_is ->> 'schema', p_is ->> 'table');
BEGIN
    EXECUTE format('CREATE SCHEMA IF NOT EXISTS %I', p_is ->> 'schema');
    -- A server's stamps are named after created_at, and two peers can apply a definition in the same microsecond. The low
    -- ten bits are therefore the node number.
    INSERT INTO coldfront.tiered_views (schema_name, table_name, iceberg_table, foreign_table, is_iceberg_only, is_writable, created_at)
        VALUES (p_is ->> 'schema', p_is ->> 'table', p_ref, p_is ->> 'foreign_table', true, (p_is ->> 'is_writable')::boolean,
                now() - ((extract(epoch FROM now()) * 1000000 - coldfront._node()) % 1024) * interval '1 microsecond');
    PERFORM coldfront._follow_tokens(p_ref, p_is);
    EXECUTE format('CREATE FOREIGN TABLE coldfront_cold.%I (%s%s) SERVER coldfront OPTIONS (%s)',
        p_is ->> 'foreign_table', p_is ->> 'columns', p_is ->> 'checks', p_is ->> 'options');
    PERFORM coldfront._make_view(p_is, 'coldfront_cold') WHERE NOT (p_is ->> 'is_writable')::boolean;
    IF p_is ? 'home' THEN
        EXECUTE format('CREATE TRIGGER read_only BEFORE INSERT OR UPDATE OR DELETE ON coldfront_cold.%I FOR EACH STATEMENT
            EXECUTE FUNCTION coldfront._refuse_away_from_home(%L, %L)', p_is ->> 'foreign_table', v_view, p_is ->> 'home');
        EXECUTE format('COMMENT ON VIEW %s IS %L', v_view, format('Read-only cold rows of a tiered table of server %s', p_is ->> 'home'));
    ELSIF NOT (p_is ->> 'is_writable')::boolean THEN
        PERFORM coldfront._make_read_only((p_is ->> 'foreign_table')::name);
    END IF;
    IF jsonb_typeof(p_is -> 'maintenance') = 'object' THEN
        DELETE FROM coldfront.maintenance_config WHERE (schema_name, table_name) = (p_is ->> 'schema', p_is ->> 'table');
        INSERT INTO coldfront.maintenance_config SELECT (jsonb_populate_record(NULL::coldfront.maintenance_config,
            p_is -> 'maintenance' || jsonb_build_object('schema_name', p_is ->> 'schema', 'table_name', p_is ->> 'table'))).*;
    END IF;
END
$$;

-- Grants and revokes privileges on a relation or sequence to match p_grants. Returns the roles that do not exist here.
CREATE OR REPLACE FUNCTION coldfront._agree_on_grants(p_relation text, p_grants jsonb) RETURNS text[]
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_now     jsonb := coldfront._grants(p_relation::regclass);
    v_object  text := CASE (SELECT relkind FROM pg_class WHERE oid = p_relation::regclass) WHEN 'S' THEN 'SEQUENCE ' ELSE '' END || p_relation;
    v_grant   jsonb;
    v_missing text[];
BEGIN
    FOR v_grant IN SELECT g FROM jsonb_array_elements(v_now) AS g WHERE NOT p_grants @> jsonb_build_array(g) LOOP
        EXECUTE format('REVOKE %s%s ON %s FROM %s', v_grant ->> 'privilege', coalesce(' (' || quote_ident(v_grant ->> 'column') || ')', ''), v_object,
            CASE WHEN (v_grant ->> 'is_public')::boolean THEN 'PUBLIC' ELSE quote_ident(v_grant ->> 'role') END);
    END LOOP;
    FOR v_grant IN SELECT g FROM jsonb_array_elements(p_grants) AS g WHERE NOT v_now @> jsonb_build_array(g) LOOP
        IF (v_grant ->> 'is_public')::boolean OR EXISTS (SELECT FROM pg_roles WHERE rolname = v_grant ->> 'role') THEN
            EXECUTE format('GRANT %s%s ON %s TO %s%s', v_grant ->> 'privilege', coalesce(' (' || quote_ident(v_grant ->> 'column') || ')', ''), v_object,
                CASE WHEN (v_grant ->> 'is_public')::boolean THEN 'PUBLIC' ELSE quote_ident(v_grant ->> 'role') END,
                CASE WHEN (v_grant ->> 'may_grant')::boolean THEN ' WITH GRANT OPTION' ELSE '' END);
        ELSE
            v_missing := v_missing || (v_grant ->> 'role');
        END IF;
    END LOOP;
    RETURN v_missing;
END
$$;

-- Applies the owner and the privileges for the roles that exist here. Returns a message listing the other roles, or
-- NULL.
CREATE OR REPLACE FUNCTION coldfront._grant_relation(p_is jsonb) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_view    text := format('%I.%I', p_is ->> 'schema', p_is ->> 'table');
    v_missing text[];
BEGIN
    IF EXISTS (SELECT FROM pg_roles WHERE rolname = p_is ->> 'owner') THEN
        IF (SELECT pg_get_userbyid(relowner) FROM pg_class WHERE oid = v_view::regclass) <> p_is ->> 'owner' THEN
            PERFORM coldfront._unguarded(format('ALTER TABLE %s OWNER TO %I', v_view, p_is ->> 'owner'));
            PERFORM coldfront._mirror_owner(p_is ->> 'schema', p_is ->> 'table', v_view::regclass);
        END IF;
    ELSE
        v_missing := ARRAY[p_is ->> 'owner'];
    END IF;
    v_missing := v_missing || coldfront._agree_on_grants(v_view, p_is -> 'grants') || coldfront._own_described_sequences(p_is);
    RETURN 'there is no role ' || (SELECT string_agg(DISTINCT quote_ident(m), ', ') FROM unnest(v_missing) AS m);
END
$$;

-- Switches to the write path that the other servers use, draining first if necessary. Returns the reason if the switch
-- has to wait.
CREATE OR REPLACE FUNCTION coldfront._follow_write_path(p_ref text, p_is jsonb, p_may_drain boolean) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table name := p_is ->> 'foreign_table';
BEGIN
    IF p_is ? 'home' OR p_is ->> 'write_path' = coldfront._write_path(v_table) THEN
        RETURN NULL;
    ELSIF p_is ->> 'write_path' = 'lake' THEN
        -- A drain waits for other servers, which the apply worker must not do.
        IF NOT p_may_drain THEN
            RETURN 'rows written on this server must be drained first';
        END IF;
        PERFORM coldfront._lock_relation(coldfront._heap_part(v_table)), coldfront._lock_relation(format('coldfront_cold.%I', v_table)::regclass);
    END IF;
    PERFORM coldfront._switch_write_path(v_table, p_is ->> 'write_path');
    RETURN NULL;
END
$$;

-- Applies the latest replicated definition of a relation. If that fails, _merge_relations retries it later.
CREATE OR REPLACE FUNCTION coldfront._merge_relation(p_ref text, p_may_wait boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_is      jsonb;
    v_was     jsonb := coldfront._describe_relation(p_ref);
    v_version bigint;
    v_trouble text;
    v_keeps_table boolean;
    v_columns jsonb := coldfront._columns_by_number(v_was ->> 'foreign_table');
    -- This server's stamps are named after this time, so it must outlast a change of the definition.
    v_created timestamptz := (SELECT created_at FROM coldfront.tiered_views WHERE iceberg_table = p_ref);
    -- These keys can change without re-creating the relation.
    v_aside   text[] := '{owner,grants,table_uuid,write_path,sequences,tokens,vectors}';
BEGIN
    SELECT description, version INTO v_is, v_version FROM coldfront.mesh_relations WHERE iceberg_table = p_ref ORDER BY version DESC LIMIT 1;
    IF v_is ? 'home' AND v_was IS NOT NULL THEN
        -- The local relation is only a read-only view of a tiered table, so compare with the last applied definition.
        SELECT description INTO v_was FROM coldfront.mesh_relations
         WHERE iceberg_table = p_ref AND version < v_version AND trouble IS NULL ORDER BY version DESC LIMIT 1;
    END IF;
    DELETE FROM coldfront.mesh_relations WHERE iceberg_table = p_ref AND version < v_version;
    BEGIN
        -- Readers of the relation must not delay the claims that follow in the replication stream.
        PERFORM set_config('lock_timeout', CASE WHEN p_may_wait THEN '5s' ELSE '100ms' END, true);
        IF EXISTS (SELECT FROM coldfront.tiered_views WHERE iceberg_table = p_ref AND NOT is_iceberg_only) THEN
            -- No definition may replace a tiered table, not even one of this server that a failover has lost.
            IF v_is IS NOT NULL AND (v_is ->> 'home')::integer IS DISTINCT FROM coldfront._node() THEN
                RAISE EXCEPTION 'it is a tiered table on this server, but another server has taken it over';
            END IF;
            v_is := NULL;
        ELSIF v_is ? 'home' AND v_is - v_aside - 'query' = v_was - v_aside - 'query' THEN
            -- Only the cutoff has changed.
            PERFORM coldfront._unguarded(format('CREATE OR REPLACE VIEW %I.%I AS %s', v_is ->> 'schema', v_is ->> 'table', v_is ->> 'query'));
        ELSIF v_is - v_aside IS DISTINCT FROM v_was - v_aside THEN
            IF v_was ? 'real' AND NOT v_is ? 'real' THEN
                RAISE EXCEPTION 'it is a real table on this server, but a view on another';
            ELSIF v_is ? 'real' AND NOT v_was ? 'real' THEN
                PERFORM coldfront._unguarded(format('SELECT coldfront._convert_view(%L)', format('%I.%I', v_was ->> 'schema', v_was ->> 'table')));
            END IF;
            -- Statements lock the view first.
            PERFORM coldfront._lock_relation(to_regclass(format('%I.%I', schema_name, table_name))) FROM coldfront.tiered_views WHERE iceberg_table = p_ref;
            -- The registry's triggers do not fire here. A read-only relation's row only disables maintenance.
            DELETE FROM coldfront.maintenance_config AS c USING coldfront.tiered_views AS v
             WHERE v.iceberg_table = p_ref AND (c.schema_name, c.table_name) = (v.schema_name, v.table_name) AND (v_is IS NULL OR NOT v.is_writable);
            IF v_was ->> 'write_path' = 'wal' AND NOT v_was ? 'real' THEN
                PERFORM coldfront._convert_if_view(t) FROM coldfront.tiered_views AS t WHERE iceberg_table = p_ref;
            END IF;
            -- A base table stays only if it can have undrained rows.
            v_keeps_table := v_is IS NOT NULL AND (v_was ? 'real' OR v_is ? 'real' OR v_was ->> 'write_path' = 'wal') IS TRUE;
            PERFORM coldfront._keep_described_sequences(v_is), coldfront._forget_relation(p_ref, v_keeps_table);
            PERFORM coldfront._drop_delta(v_was ->> 'foreign_table', true), coldfront._forget_drains(p_ref) WHERE NOT v_keeps_table;
            IF v_is IS NOT NULL THEN
                PERFORM coldfront._make_relation(p_ref, v_is);
                UPDATE coldfront.tiered_views SET created_at = v_created WHERE iceberg_table = p_ref AND v_created IS NOT NULL;
            END IF;
            IF v_is ? 'real' THEN
                v_trouble := coldfront._follow_real_table(v_is, v_was, v_columns);
                -- Neither a new table nor one that was on the path "lake" has rows to drain first.
                PERFORM coldfront._mark_write_path(v_is ->> 'foreign_table', 'lake') WHERE coalesce(v_was, v_is) ->> 'write_path' = 'lake';
            ELSIF v_keeps_table THEN
                v_trouble := coldfront._follow_base_table(v_is, v_was, v_columns);
            ELSIF (v_is ->> 'is_writable')::boolean THEN
                PERFORM coldfront._for_owner(coldfront._make_view(v_is, 'coldfront_cold'), '_add_base_table');
            END IF;
        END IF;
        IF v_is IS NOT NULL THEN
            PERFORM coldfront._follow_tokens(p_ref, v_is) WHERE v_is -> 'tokens' IS DISTINCT FROM v_was -> 'tokens';
            UPDATE coldfront.tiered_views SET table_uuid = v_is ->> 'table_uuid'
             WHERE iceberg_table = p_ref AND v_is ->> 'table_uuid' IS NOT NULL AND table_uuid IS DISTINCT FROM v_is ->> 'table_uuid';
            PERFORM coldfront._apply_vectors(t.schema_name, t.table_name, v_is -> 'vectors') FROM coldfront.tiered_views AS t
              WHERE t.iceberg_table = p_ref AND coldfront._describe_vectors(t) IS DISTINCT FROM v_is -> 'vectors';
            v_trouble := coalesce(coldfront._grant_relation(v_is), v_trouble);
            -- A table that the apply worker creates is new to the mesh. Any other may have rows of a predecessor.
            IF v_was IS NULL AND NOT EXISTS (SELECT FROM pg_stat_subscription WHERE pid = pg_backend_pid()) THEN
                PERFORM coldfront._skip_used_values(p_ref);
            END IF;
            v_trouble := coalesce(coldfront._follow_write_path(p_ref, v_is, p_may_wait), v_trouble);
        END IF;
    EXCEPTION WHEN OTHERS THEN
        v_trouble := SQLERRM;
        IF NOT EXISTS (SELECT FROM coldfront.mesh_relations WHERE iceberg_table = p_ref AND trouble = v_trouble) THEN
            RAISE WARNING 'coldfront: could not apply replicated definition of table %.%: %', quote_ident(coalesce(v_is, v_was) ->> 'schema'),
                quote_ident(coalesce(v_is, v_was) ->> 'table'), SQLERRM USING HINT = 'The change will be retried. See coldfront.mesh_relations.';
        END IF;
    END;
    UPDATE coldfront.mesh_relations SET trouble = v_trouble WHERE iceberg_table = p_ref AND trouble IS DISTINCT FROM v_trouble;
END
$$;

-- Applies a definition that has arrived from another server.
CREATE OR REPLACE FUNCTION coldfront._on_relation_apply() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._merge_relation(NEW.iceberg_table, false);
    RETURN NULL;
EXCEPTION WHEN OTHERS THEN
    RAISE WARNING 'coldfront: could not apply replicated definition of table %: %', NEW.iceberg_table, SQLERRM;
    RETURN NULL;
END
$$;
CREATE OR REPLACE TRIGGER on_relation_apply AFTER INSERT ON coldfront.mesh_relations
    FOR EACH ROW EXECUTE FUNCTION coldfront._on_relation_apply();
ALTER TABLE coldfront.mesh_relations ENABLE REPLICA TRIGGER on_relation_apply;

-- Retries the definitions that could not be applied when they arrived.
CREATE OR REPLACE FUNCTION coldfront._merge_relations() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM coldfront.mesh_relations WHERE trouble IS NOT NULL) THEN
        -- These changes must not be published again.
        PERFORM set_config('session_replication_role', 'replica', true);
        PERFORM coldfront._merge_relation(iceberg_table, true) FROM coldfront.mesh_relations WHERE trouble IS NOT NULL;
        PERFORM set_config('session_replication_role', 'origin', true);
    END IF;
END
$$;

-- Returns all known definitions, for a server that is joining this one.
CREATE OR REPLACE FUNCTION coldfront._all_relations() RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_agg(jsonb_build_object('ref', iceberg_table, 'version', version, 'is', description)), '[]') FROM coldfront.mesh_relations;
$$;

CREATE OR REPLACE FUNCTION coldfront._take_relations(p_all jsonb) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp SET session_replication_role = replica AS $$
    -- The trigger on_relation_apply applies the inserted definitions.
    INSERT INTO coldfront.mesh_relations (iceberg_table, version, description)
    SELECT r ->> 'ref', (r ->> 'version')::bigint, nullif(r -> 'is', 'null') FROM jsonb_array_elements(p_all) AS r
     WHERE NOT EXISTS (SELECT FROM coldfront.mesh_relations AS m WHERE m.iceberg_table = r ->> 'ref' AND m.version >= (r ->> 'version')::bigint);
$$;
-- The tiered tables of a lost member of a mesh. Only their cold rows survive, which the other servers can read.

-- Whether the server that published a tiered table is still a peer and has not been rebuilt. One that does not respond
-- may return.
CREATE OR REPLACE FUNCTION coldfront._is_at_home(p_news coldfront.mesh_relations) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN coalesce((SELECT coldfront._ask_peer(name, dsn, format('SELECT EXISTS (SELECT FROM coldfront.tiered_views WHERE iceberg_table = %L AND NOT is_iceberg_only)',
                                                                  p_news.iceberg_table), '2s')::boolean
                       FROM coldfront._mesh_addresses() WHERE node = (p_news.description ->> 'home')::integer), false);
EXCEPTION WHEN sqlclient_unable_to_establish_sqlconnection THEN
    RETURN true;
END
$$;

-- Turns the read-only relation of such a table into a decoupled table, for take_over(). Other relations are left alone.
-- The function is SECURITY DEFINER because only superusers can read the definitions and reach the peers.
CREATE OR REPLACE FUNCTION coldfront._inherit_cold_rows(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views := (SELECT v FROM coldfront.tiered_views AS v WHERE (schema_name, table_name) = (p_schema, p_table) AND is_iceberg_only AND NOT is_writable);
    v_news  coldfront.mesh_relations := (SELECT m FROM coldfront.mesh_relations AS m WHERE iceberg_table = v_entry.iceberg_table ORDER BY version DESC LIMIT 1);
    v_view  text := format('%I.%I', p_schema, p_table);
BEGIN
    IF v_news.description ->> 'home' IS NULL THEN
        RETURN;
    ELSIF coldfront._is_at_home(v_news) THEN
        RAISE EXCEPTION 'coldfront: cannot take over % because it is a tiered table of server %', v_view, v_news.description ->> 'home'
            USING ERRCODE = '55000', HINT = 'If that server is permanently lost, remove it with coldfront.mesh_leave() first.';
    END IF;
    PERFORM coldfront._lock_relation(v_view::regclass);
    -- The cutoff is removed and no row is deleted, because rows beyond it may be the only copy of the lost hot rows.
    PERFORM coldfront._unguarded(format('CREATE OR REPLACE VIEW %s AS SELECT %s FROM coldfront_cold.%I', v_view,
        (SELECT string_agg(quote_ident(attname), ', ' ORDER BY attnum) FROM pg_attribute WHERE attrelid = v_view::regclass AND attnum > 0), v_entry.foreign_table));
    PERFORM coldfront._unguarded(format('DROP TRIGGER read_only ON coldfront_cold.%I', v_entry.foreign_table));
    EXECUTE format('COMMENT ON VIEW %s IS NULL', v_view);
    DELETE FROM coldfront.maintenance_config WHERE (schema_name, table_name) = (p_schema, p_table);
    -- The first statement lets this server publish the table, and the second does so at COMMIT.
    UPDATE coldfront.mesh_relations SET description = description - 'home', trouble = NULL WHERE iceberg_table = v_entry.iceberg_table;
    UPDATE coldfront.tiered_views SET is_writable = true WHERE iceberg_table = v_entry.iceberg_table;
    PERFORM coldfront._unguarded(format('SELECT coldfront._add_base_table(%L)', v_view));
    RAISE NOTICE 'coldfront: % is now a decoupled table with the cold rows of the former server %', v_view, v_news.description ->> 'home'
        USING HINT = 'Add its defaults, constraints and write privileges again. It also has the rows of any archive pass that was interrupted.';
END
$$;
-- Credentials are not part of any publication. A joining server copies the ones it lacks from the server that it joins.
-- Later changes are sent directly to each peer, using the connection string of the subscription to that peer.

CREATE OR REPLACE FUNCTION coldfront._all_secrets() RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_object_agg(purpose, payload), '{}') FROM coldfront.storage_secret;
$$;

-- The name of this function matches the pattern that keeps statements with credentials out of the log.
CREATE OR REPLACE FUNCTION coldfront._set_storage_secrets(p_all jsonb, p_replace boolean DEFAULT false) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._keep_secret(key, value) FROM jsonb_each(p_all)
     WHERE p_replace OR key NOT IN (SELECT purpose FROM coldfront.storage_secret);
$$;

-- Sends a credential that was set on this server to the other servers.
CREATE OR REPLACE FUNCTION coldfront._share_secret(p_purpose text, p_payload jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_peer record;
BEGIN
    FOR v_peer IN SELECT * FROM coldfront._mesh_addresses() LOOP
        BEGIN
            -- A test copy is often given credentials of its own.
            CONTINUE WHEN coldfront._is_replaced_at(v_peer.node);
            PERFORM coldfront._ask_peer(v_peer.name, v_peer.dsn, format('SELECT coldfront._set_storage_secrets(%L, true)', jsonb_build_object(p_purpose, p_payload)));
        EXCEPTION WHEN OTHERS THEN
            RAISE WARNING 'coldfront: could not send the new credentials to server %: %', quote_ident(v_peer.name), SQLERRM
                USING HINT = 'Set the credentials on that server too.';
        END;
    END LOOP;
END
$$;
-- claim_acks.ack_from_name shows who has acknowledged a claim of this server. The protocol uses only node numbers.

ALTER TABLE coldfront.claim_acks ADD COLUMN IF NOT EXISTS ack_from_name text;
COMMENT ON COLUMN coldfront.claim_acks.ack_from_name IS 'The name of the sender in coldfront.mesh_servers, or NULL in the sender''s own copy';

CREATE OR REPLACE FUNCTION coldfront._name_ack() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    NEW.ack_from_name := (SELECT s.name FROM coldfront.mesh_servers AS s WHERE s.node = NEW.node);
    RETURN NEW;
END
$$;
CREATE OR REPLACE TRIGGER on_ack_name BEFORE INSERT ON coldfront.claim_acks FOR EACH ROW EXECUTE FUNCTION coldfront._name_ack();
ALTER TABLE coldfront.claim_acks ENABLE REPLICA TRIGGER on_ack_name;

-- The servers of a mesh are updated one after another, and replication to one that lacks a published column would stop.
DO $$
BEGIN
    IF EXISTS (SELECT FROM pg_catalog.pg_publication_tables
                WHERE (pubname, schemaname, tablename) = ('coldfront_news', 'coldfront', 'claim_acks') AND 'ack_from_name' = ANY (attnames)) THEN
        ALTER PUBLICATION coldfront_news DROP TABLE coldfront.claim_acks;
        ALTER PUBLICATION coldfront_news ADD TABLE coldfront.claim_acks (iceberg_table, ticket, node, is_taken_back);
    END IF;
END
$$;
-- The state of tiered tables: their configuration, their cutoffs and the ranges that are being archived.

CREATE SCHEMA IF NOT EXISTS coldfront_archive;
COMMENT ON SCHEMA coldfront_archive IS 'ColdFront: changes captured while partitions are archived';

-- The lifecycle of each partitioned table. Tables are identified by name, because OIDs differ between servers.
CREATE TABLE IF NOT EXISTS coldfront.partition_config (
    schema_name          name NOT NULL,
    table_name           name NOT NULL,
    period               text NOT NULL CHECK (period IN ('monthly', 'weekly', 'daily', 'hourly')),
    -- Rows older than this are moved to Iceberg. If NULL, partitions are managed but nothing is archived.
    hot_period           interval CHECK (hot_period >= interval '0'),
    -- Rows older than this are deleted. If NULL, rows are kept forever.
    retention_period     interval CHECK (retention_period > interval '0'),
    -- The number of future periods for which partitions are created in advance.
    premake              integer NOT NULL DEFAULT 4 CHECK (premake BETWEEN 0 AND 1000),
    part_mode            text NOT NULL DEFAULT 'time' CHECK (part_mode IN ('time', 'id')),
    id_scheme            text,
    -- The epoch of the timestamp in a snowflake ID.
    id_epoch             timestamptz NOT NULL DEFAULT '2023-01-01 00:00:00+00',
    -- For LIST(key) -> RANGE(time) tables, the schema.table.column whose values each need a list partition.
    sub_partition_source text,
    -- What happens to an expired partition if the table has no hot period.
    expiration           text NOT NULL DEFAULT 'drop' CHECK (expiration IN ('drop', 'detach')),
    enabled              boolean NOT NULL DEFAULT true,
    created_at           timestamptz NOT NULL DEFAULT pg_catalog.now(),
    PRIMARY KEY (schema_name, table_name),
    CHECK ((part_mode = 'id') = (id_scheme IS NOT NULL))
);
ALTER TABLE coldfront.partition_config
    -- Set if the table is tiered by rows, and not by archiving whole partitions.
    ADD COLUMN IF NOT EXISTS time_column name,
    -- False if the application creates the partitions itself.
    ADD COLUMN IF NOT EXISTS makes_partitions boolean NOT NULL DEFAULT true,
    -- Whether the background worker runs the archiver for the table.
    ADD COLUMN IF NOT EXISTS is_automatic boolean NOT NULL DEFAULT false,
    DROP CONSTRAINT IF EXISTS partition_config_id_scheme_check,
    ADD CONSTRAINT partition_config_id_scheme_check CHECK (id_scheme IN ('snowflake', 'uuidv7', 'seconds', 'milliseconds'));
COMMENT ON TABLE coldfront.partition_config IS 'Lifecycle of tiered and partitioned tables, applied by coldfront-archiver';

-- Rows with the partition column below the cutoff are cold. The literal does not depend on session settings.
CREATE TABLE IF NOT EXISTS coldfront.archive_watermark (
    schema_name      name NOT NULL,
    table_name       name NOT NULL,
    partition_column name NOT NULL,
    cutoff           text NOT NULL,
    updated_at       timestamptz NOT NULL DEFAULT pg_catalog.now(),
    PRIMARY KEY (schema_name, table_name)
);
COMMENT ON TABLE coldfront.archive_watermark IS 'The cutoff between cold and hot rows of each tiered table';

-- A range that is being moved to Iceberg. These rows are local to this server.
CREATE TABLE IF NOT EXISTS coldfront.archive_attempt (
    attempt_id   bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    schema_name  name NOT NULL,
    table_name   name NOT NULL,
    lower_bound  text NOT NULL,
    upper_bound  text NOT NULL,
    -- The partitions that hold the range. A two-level tree can have several.
    leaves       oid[] NOT NULL,
    -- watching: changes are being captured.
    -- exported: Iceberg holds the range, except for the changes captured since the export.
    -- cut_over: the range is cold, and its detached partitions have yet to be dropped.
    phase        text NOT NULL CHECK (phase IN ('watching', 'exported', 'cut_over')),
    -- Identifies the table's columns at the start of the attempt.
    columns_hash text NOT NULL,
    row_count    bigint,
    snapshot_id  text,
    -- The last transaction that may have replayed changes. In a snapshot that sees it, the heap matches Iceberg.
    changed_by   xid8 NOT NULL DEFAULT pg_catalog.pg_current_xact_id(),
    started_at   timestamptz NOT NULL DEFAULT pg_catalog.now(),
    cut_over_at  timestamptz,
    FOREIGN KEY (schema_name, table_name) REFERENCES coldfront.tiered_views ON UPDATE CASCADE ON DELETE CASCADE
);
COMMENT ON TABLE coldfront.archive_attempt IS 'Ranges that coldfront-archiver is moving to Iceberg';

SELECT pg_catalog.pg_extension_config_dump('coldfront.partition_config', '');
SELECT pg_catalog.pg_extension_config_dump('coldfront.archive_watermark', '');
GRANT SELECT ON coldfront.partition_config, coldfront.archive_watermark TO PUBLIC;
GRANT USAGE, CREATE ON SCHEMA coldfront_archive TO coldfront_admin;
GRANT SELECT, INSERT, UPDATE, DELETE
    ON coldfront.partition_config, coldfront.archive_watermark, coldfront.archive_attempt
    TO coldfront_admin;

-- Dumped tables use triggers instead of foreign keys, because pg_restore may load them in any order and in parallel.

-- Updates the configuration when a relation is renamed.
CREATE OR REPLACE FUNCTION coldfront._follow_rename() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE coldfront.partition_config SET schema_name = NEW.schema_name, table_name = NEW.table_name
     WHERE schema_name = OLD.schema_name AND table_name = OLD.table_name;
    UPDATE coldfront.archive_watermark SET schema_name = NEW.schema_name, table_name = NEW.table_name
     WHERE schema_name = OLD.schema_name AND table_name = OLD.table_name;
    UPDATE coldfront.maintenance_config SET schema_name = NEW.schema_name, table_name = NEW.table_name
     WHERE schema_name = OLD.schema_name AND table_name = OLD.table_name;
    UPDATE coldfront.vector_config SET schema_name = NEW.schema_name, table_name = NEW.table_name
     WHERE schema_name = OLD.schema_name AND table_name = OLD.table_name;
    RETURN NULL;
END
$$;
CREATE OR REPLACE TRIGGER follow_rename AFTER UPDATE OF schema_name, table_name ON coldfront.tiered_views
    FOR EACH ROW EXECUTE FUNCTION coldfront._follow_rename();

-- Deletes the state of a relation's cold tier when its registry row is deleted.
CREATE OR REPLACE FUNCTION coldfront._follow_drop() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    DELETE FROM coldfront.lake_token WHERE iceberg_table = OLD.iceberg_table;
    DELETE FROM coldfront.partition_config WHERE schema_name = OLD.schema_name AND table_name = OLD.table_name AND time_column IS NOT NULL;
    DELETE FROM coldfront.archive_watermark WHERE schema_name = OLD.schema_name AND table_name = OLD.table_name;
    DELETE FROM coldfront.maintenance_config WHERE schema_name = OLD.schema_name AND table_name = OLD.table_name;
    DELETE FROM coldfront.vector_config WHERE schema_name = OLD.schema_name AND table_name = OLD.table_name;
    RETURN NULL;
END
$$;
CREATE OR REPLACE TRIGGER follow_drop AFTER DELETE ON coldfront.tiered_views FOR EACH ROW EXECUTE FUNCTION coldfront._follow_drop();
-- Read-only functions that inspect the keys, bounds and columns of partition trees. Bounds are literals of the key
-- type. NULL means MINVALUE as a lower bound and MAXVALUE as an upper bound.

-- Returns the partitioned table that holds a relation's hot rows, or raises an error if there is none.
CREATE OR REPLACE FUNCTION coldfront._hot_table(p_schema text, p_table text) RETURNS regclass
    LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name name := coalesce((SELECT hot_table FROM coldfront.tiered_views
                              WHERE schema_name = p_schema AND table_name = p_table), p_table::name);
    v_oid  oid;
    v_kind "char";
BEGIN
    SELECT c.oid, c.relkind INTO v_oid, v_kind FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
     WHERE n.nspname = p_schema AND c.relname = v_name;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: relation %.% does not exist', quote_ident(p_schema), quote_ident(v_name) USING ERRCODE = '42P01';
    END IF;
    IF v_kind <> 'p' THEN
        RAISE EXCEPTION 'coldfront: %.% is not a partitioned table', quote_ident(p_schema), quote_ident(v_name)
            USING ERRCODE = '42809', HINT = 'The table must be partitioned by RANGE on a timestamp, a date or a time-ordered ID.';
    END IF;
    RETURN v_oid;
END
$$;

-- Returns a partitioned table and all of its partitions.
CREATE OR REPLACE FUNCTION coldfront._relations_of(p_schema text, p_table text) RETURNS oid[]
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT array_agg(relid::oid) FROM pg_partition_tree(to_regclass(format('%I.%I', p_schema, p_table)));
$$;

-- Returns the range partition key of the root or, for a LIST root, the key that all its children share.
CREATE OR REPLACE FUNCTION coldfront._range_key(p_root regclass, OUT key_column name, OUT key_type text, OUT list_column name)
    LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
DECLARE
    v_strategy "char";
    v_columns  text[];
    v_child    record;
BEGIN
    SELECT p.partstrat, array_agg(a.attname::text) INTO v_strategy, v_columns
      FROM pg_partitioned_table p
      CROSS JOIN unnest(p.partattrs::int2[]) AS k
      LEFT JOIN pg_attribute a ON a.attrelid = p.partrelid AND a.attnum = k
     WHERE p.partrelid = p_root GROUP BY p.partstrat;
    IF v_strategy NOT IN ('r', 'l') OR cardinality(v_columns) <> 1 OR v_columns[1] IS NULL THEN
        RAISE EXCEPTION 'coldfront: partitioning scheme of % is not supported', p_root
            USING ERRCODE = '0A000', HINT = 'Partition the table by RANGE on one timestamp, date or time-ordered ID column, optionally below a single-column LIST level.';
    END IF;
    IF v_strategy = 'r' THEN
        key_column := v_columns[1];
    ELSE
        list_column := v_columns[1];
        FOR v_child IN
            SELECT i.inhrelid::regclass AS child, p.partstrat, p.partattrs::int2[] AS attributes, a.attname
              FROM pg_inherits i
              LEFT JOIN pg_partitioned_table p ON p.partrelid = i.inhrelid
              LEFT JOIN pg_attribute a ON a.attrelid = i.inhrelid AND a.attnum = p.partattrs[0]
             WHERE i.inhparent = p_root ORDER BY 1
        LOOP
            IF v_child.partstrat IS DISTINCT FROM 'r' OR cardinality(v_child.attributes) <> 1 OR v_child.attname IS NULL
               OR v_child.attname <> coalesce(key_column, v_child.attname) THEN
                RAISE EXCEPTION 'coldfront: partition % of % must be partitioned by RANGE on the same single column as its siblings',
                    v_child.child, p_root USING ERRCODE = '0A000', HINT = 'A two-level tree must have the form LIST(key) -> RANGE(time).';
            END IF;
            key_column := v_child.attname;
        END LOOP;
        IF key_column IS NULL THEN
            RAISE EXCEPTION 'coldfront: % is partitioned by LIST and has no partitions yet', p_root
                USING ERRCODE = '55000', HINT = 'First create one list partition that is partitioned by RANGE on the time column.';
        END IF;
    END IF;
    SELECT format_type(a.atttypid, NULL) INTO key_type FROM pg_attribute a
     WHERE a.attrelid = p_root AND a.attname = key_column;
    IF key_type NOT IN ('timestamp with time zone', 'timestamp without time zone', 'date', 'integer', 'bigint', 'uuid') THEN
        RAISE EXCEPTION 'coldfront: partition column % of % has unsupported type %', quote_ident(key_column), p_root, key_type
            USING ERRCODE = '0A000', HINT = 'Supported types are timestamptz, timestamp, date, integer and bigint (Unix times or snowflake IDs), and uuid (version 7).';
    END IF;
END
$$;

-- Tables whose direct partitions are ranges: the root, or the children of a LIST root.
CREATE OR REPLACE FUNCTION coldfront._range_parents(p_root regclass) RETURNS SETOF regclass
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT partrelid::regclass FROM pg_partitioned_table WHERE partrelid = p_root AND partstrat = 'r'
    UNION ALL
    SELECT i.inhrelid::regclass FROM pg_partitioned_table p JOIN pg_inherits i ON i.inhparent = p.partrelid
      JOIN pg_class c ON c.oid = i.inhrelid AND c.relkind = 'p'
     WHERE p.partrelid = p_root AND p.partstrat = 'l' AND NOT i.inhdetachpending;
$$;

CREATE OR REPLACE FUNCTION coldfront._leaves(p_root regclass)
    RETURNS TABLE (leaf regclass, parent regclass, is_default boolean, lower_bound text, upper_bound text)
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
    SELECT c.oid::regclass, i.inhparent::regclass, b.bound = 'DEFAULT',
           CASE WHEN m.ends[1] <> 'MINVALUE' THEN btrim(m.ends[1], '''') END,
           CASE WHEN m.ends[2] <> 'MAXVALUE' THEN btrim(m.ends[2], '''') END
      FROM coldfront._range_parents(p_root) AS p
      JOIN pg_inherits i ON i.inhparent = p AND NOT i.inhdetachpending
      JOIN pg_class c ON c.oid = i.inhrelid
      CROSS JOIN LATERAL (SELECT pg_get_expr(c.relpartbound, c.oid) AS bound) AS b
      CROSS JOIN LATERAL (SELECT regexp_match(b.bound, '^FOR VALUES FROM \((.+)\) TO \((.+)\)$') AS ends) AS m;
$$;

-- Returns the columns that have not been dropped, in order. "collation" is NULL for the type's default collation.
CREATE OR REPLACE FUNCTION coldfront._columns(p_rel regclass)
    RETURNS TABLE ("position" bigint, name name, type text, "collation" text, not_null boolean, generated boolean,
                   is_virtual boolean, identity boolean)
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
    SELECT row_number() OVER (ORDER BY a.attnum), a.attname, format_type(a.atttypid, a.atttypmod),
           CASE WHEN a.attcollation <> t.typcollation THEN format('%I.%I', n.nspname, o.collname) END,
           a.attnotnull, a.attgenerated <> '', a.attgenerated = 'v', a.attidentity <> ''
      FROM pg_attribute a
      JOIN pg_type t ON t.oid = a.atttypid
      LEFT JOIN pg_collation o ON o.oid = a.attcollation
      LEFT JOIN pg_namespace n ON n.oid = o.collnamespace
     WHERE a.attrelid = p_rel AND a.attnum > 0 AND NOT a.attisdropped;
$$;

-- Returns a column's default or generation expression. This locks the table, so it must not be called while another
-- session holds an exclusive lock on it.
CREATE OR REPLACE FUNCTION coldfront._column_expression(p_rel regclass, p_column name) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT pg_get_expr(d.adbin, d.adrelid) FROM pg_attribute a JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
     WHERE a.attrelid = p_rel AND a.attname = p_column AND NOT a.attisdropped;
$$;

-- Returns a hash that changes when a column is added, dropped or renamed, or changes its type.
CREATE OR REPLACE FUNCTION coldfront._columns_hash(p_rel regclass) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
    SELECT md5(string_agg(quote_ident(name) || ' ' || type || ' ' || generated, ',' ORDER BY "position")) FROM coldfront._columns(p_rel);
$$;

-- Returns the smallest value of a key type, which is the cutoff until something is archived.
CREATE OR REPLACE FUNCTION coldfront._key_min(p_type text) RETURNS text
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE p_type WHEN 'bigint' THEN '-9223372036854775808' WHEN 'uuid' THEN '00000000-0000-0000-0000-000000000000'
                       WHEN 'integer' THEN '-2147483648' ELSE '-infinity' END;
$$;

-- Returns the smallest key that a row with this timestamp can have.
CREATE OR REPLACE FUNCTION coldfront._time_to_key(p_time timestamptz, p_type text, p_epoch timestamptz) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
    SELECT CASE p_type
        WHEN 'timestamp with time zone' THEN p_time::text
        WHEN 'timestamp without time zone' THEN (p_time AT TIME ZONE 'UTC')::text
        WHEN 'date' THEN (p_time AT TIME ZONE 'UTC')::date::text
        WHEN 'bigint' THEN (greatest(floor(extract(epoch FROM p_time - p_epoch) * 1000), 0)::bigint << 22)::text
        WHEN 'uuid' THEN (lpad(to_hex(greatest(floor(extract(epoch FROM p_time) * 1000), 0)::bigint), 12, '0') || repeat('0', 20))::uuid::text
    END;
$$;

-- Returns the timestamp that a key encodes.
CREATE OR REPLACE FUNCTION coldfront._key_to_time(p_key text, p_type text, p_epoch timestamptz) RETURNS timestamptz
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
    SELECT CASE p_type
        WHEN 'bigint' THEN p_epoch + (p_key::bigint >> 22) * interval '1 millisecond'
        WHEN 'uuid' THEN to_timestamp(('x' || left(replace(p_key, '-', ''), 12))::bit(48)::bigint / 1000.0)
        ELSE p_key::timestamptz END;
$$;

-- Like _time_to_key and _key_to_time, for the keys of a lifecycle, which may be Unix times.
CREATE OR REPLACE FUNCTION coldfront._key_at(p_time timestamptz, p_type text, p_config coldfront.partition_config) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN p_time IS NULL THEN NULL
                WHEN p_type = 'integer' THEN greatest(least(floor(extract(epoch FROM p_time)), 2147483647), -2147483647)::text
                WHEN p_time = '-infinity' AND p_config.id_scheme IN ('seconds', 'milliseconds') THEN coldfront._key_min(p_type)
                WHEN p_config.id_scheme = 'seconds' THEN floor(extract(epoch FROM p_time))::text
                WHEN p_config.id_scheme = 'milliseconds' THEN floor(extract(epoch FROM p_time) * 1000)::text
                ELSE coldfront._time_to_key(p_time, p_type, p_config.id_epoch) END;
$$;

CREATE OR REPLACE FUNCTION coldfront._time_of(p_key text, p_type text, p_config coldfront.partition_config) RETURNS timestamptz
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF p_config.id_scheme IN ('seconds', 'milliseconds') THEN
        RETURN to_timestamp(p_key::numeric / CASE p_config.id_scheme WHEN 'seconds' THEN 1 ELSE 1000 END);
    END IF;
    RETURN coldfront._key_to_time(p_key, p_type, p_config.id_epoch);
END
$$;

-- Returns the unit of a period, for use with date_trunc and in intervals.
CREATE OR REPLACE FUNCTION coldfront._period_unit(p_period text) RETURNS text
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE p_period WHEN 'monthly' THEN 'month' WHEN 'weekly' THEN 'week' WHEN 'daily' THEN 'day' ELSE 'hour' END;
$$;
-- Comparing rows of the heap with rows of the lake.

-- Returns an expression that renders a row as text for comparison. It normalizes negative zero, which the lake stores
-- as zero.
CREATE OR REPLACE FUNCTION coldfront._row_content(p_rel regclass) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'ROW(' || string_agg(CASE WHEN type IN ('real', 'double precision') THEN format('%I + %L::%s', name, 0, type)
                                     ELSE quote_ident(name) END, ', ' ORDER BY "position") || ')::text'
      FROM coldfront._columns(p_rel);
$$;

CREATE OR REPLACE FUNCTION coldfront._row_hash(p_row record) RETURNS bigint
    LANGUAGE c STABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'coldfront_row_hash';
COMMENT ON FUNCTION coldfront._row_hash IS 'A hash of all values of a row, as the lake stores them; it may change with the version of ColdFront';

-- Returns a SELECT list that computes a row count and an order-independent checksum. Each row is hashed as one stream.
-- Adding up per-column hashes, as hash_record_extended does, would not detect values swapped between rows.
CREATE OR REPLACE FUNCTION coldfront._checksum(p_rel regclass, p_generated boolean DEFAULT true) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('count(*) AS rows, coalesce(sum(coldfront._row_hash(ROW(%s))), 0) AS checksum', string_agg(quote_ident(name), ', ' ORDER BY "position"))
      FROM coldfront._columns(p_rel) WHERE p_generated OR NOT generated;
$$;
-- Checks that the values of a partition column are ids of the configured scheme. Other values of the same type decode to wrong
-- timestamps, so that recent rows would be archived and expired.

CREATE OR REPLACE FUNCTION coldfront._has_key_between(p_relation regclass, p_column name, p_from numeric, p_to numeric DEFAULT 9223372036854775807)
    RETURNS boolean LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_found boolean;
BEGIN
    -- Unlike max(), this prunes partitions and stops at the first match.
    EXECUTE format('SELECT EXISTS (SELECT FROM %s WHERE %I BETWEEN $1 AND $2)', p_relation, p_column) INTO v_found USING p_from::bigint, p_to::bigint;
    RETURN v_found;
END
$$;

-- Returns the evidence that a bigint column has no snowflake ids, or NULL. p_rows is NULL if the caller cannot read the rows.
CREATE OR REPLACE FUNCTION coldfront._snowflake_mismatch(p_root regclass, p_rows regclass, p_column name, p_epoch timestamptz) RETURNS text
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_day     constant numeric := 86400;
    v_unix    numeric := extract(epoch FROM now());
    v_current bigint := coldfront._time_to_key(now(), 'bigint', p_epoch);
    -- Serial numbers and Unix times down to microseconds stay below 2^52, which snowflake ids pass after twelve days.
    -- If the id epoch is that recent, real ids are small too.
    v_small   bigint := least(1::bigint << 52, v_current / 16);
    v_before  timestamptz := date_trunc('second', coldfront._key_to_time(v_small::text, 'bigint', p_epoch));
BEGIN
    IF coldfront._has_key_between(p_rows, p_column, 0) IS NOT TRUE THEN
        RETURN (SELECT format('Every partition ends before %s, shortly after the id epoch.', v_before)
                  FROM coldfront._leaves(p_root) HAVING bool_and(coalesce(upper_bound::bigint < v_small, false)));
    ELSIF NOT coldfront._has_key_between(p_rows, p_column, v_small) THEN
        RETURN format('Every row would date from before %s, shortly after the id epoch.', v_before);
    ELSIF coldfront._has_key_between(p_rows, p_column, (v_unix - 30 * v_day) * 1e3, (v_unix + v_day) * 1e3)
       OR coldfront._has_key_between(p_rows, p_column, v_unix - 30 * v_day, v_unix + v_day) THEN
        RETURN 'Some values are Unix times of the last 30 days, in seconds or milliseconds.';
    -- Nanoseconds are as large as real ids. They differ in that the largest value is recent as a Unix time, and not as an id.
    ELSIF abs(v_current - v_unix * 1e9) > 365 * v_day * 1e9 AND NOT coldfront._has_key_between(p_rows, p_column, (v_unix + v_day) * 1e9)
       AND coldfront._has_key_between(p_rows, p_column, (v_unix - 30 * v_day) * 1e9) THEN
        RETURN 'The largest value is a Unix time of the last 30 days, in nanoseconds.';
    END IF;
    RETURN NULL;
END
$$;

-- The same for a uuid column. Almost all UUIDs of other versions decode to the far future.
CREATE OR REPLACE FUNCTION coldfront._uuidv7_mismatch(p_rows regclass, p_column name) RETURNS text
    LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_version text;
BEGIN
    EXECUTE format($q$ SELECT substr(%2$I::text, 15, 1) FROM %1$s WHERE %2$I > $1 AND substr(%2$I::text, 15, 1) ~ '[1-6]' LIMIT 1 $q$, p_rows, p_column)
       INTO v_version USING coldfront._time_to_key(now() + interval '100 years', 'uuid', now())::uuid;
    RETURN 'Some values are UUIDs of version ' || v_version || '.';
END
$$;

-- Raises an error if rows would be archived or expired by values that do not fit the id scheme. p_with_cold examines the cold rows
-- too, which needs the lake.
CREATE OR REPLACE FUNCTION coldfront._check_ids(p_config coldfront.partition_config, p_with_cold boolean) RETURNS void
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name     text := format('%I.%I', p_config.schema_name, p_config.table_name);
    v_root     regclass;
    v_rows     regclass;
    v_column   name;
    v_evidence text;
BEGIN
    IF p_config.id_scheme IS NULL OR coalesce(p_config.hot_period, p_config.retention_period) IS NULL THEN
        RETURN;
    END IF;
    IF p_config.time_column IS NULL THEN
        v_root := coldfront._hot_table(p_config.schema_name, p_config.table_name);
        v_column := (coldfront._range_key(v_root)).key_column;
    ELSE
        SELECT coldfront._configured_table(p_config), p_config.time_column INTO v_root, v_column;
    END IF;
    -- An administrator may register a table without being able to read it. The archiver has the privileges of the owner.
    SELECT c.oid INTO v_rows FROM pg_class AS r JOIN pg_class AS c USING (relnamespace)
     WHERE r.oid = v_root AND c.relname = CASE WHEN p_with_cold THEN p_config.table_name ELSE r.relname END;
    IF row_security_active(v_rows) OR NOT (has_schema_privilege(p_config.schema_name, 'USAGE') AND has_table_privilege(v_rows, 'SELECT')) THEN
        v_rows := NULL;
    END IF;
    IF p_config.id_scheme = 'snowflake' THEN
        v_evidence := coldfront._snowflake_mismatch(v_root, v_rows, v_column, p_config.id_epoch);
    ELSIF p_config.id_scheme = 'uuidv7' THEN
        v_evidence := coldfront._uuidv7_mismatch(v_rows, v_column);
    ELSIF coldfront._has_key_between(v_rows, v_column, 1) AND NOT coldfront._has_key_between(v_rows, v_column,
              coldfront._key_at('1990-01-01 UTC', 'bigint', p_config)::numeric, coldfront._key_at(now() + '100 years', 'bigint', p_config)::numeric) THEN
        RAISE EXCEPTION 'coldfront: column % of % does not contain Unix times in %, so the age of its rows is unknown', quote_ident(v_column), v_name, p_config.id_scheme
            USING ERRCODE = '22023', DETAIL = 'No value lies between 1990 and a hundred years from now.', HINT = 'Choose another unit.';
    END IF;
    IF v_evidence IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: column % of % does not contain % ids, so the age of its rows is unknown', quote_ident(v_column), v_name, p_config.id_scheme
            USING ERRCODE = '22023', DETAIL = v_evidence,
                  HINT = 'Unix times need the id scheme seconds or milliseconds. There is none for serial numbers or random UUIDs. '
                         'If it is already registered, run coldfront-archiver remove.';
    END IF;
END
$$;
-- The obstacles to tiering a table. They are listed rather than raised, so that a dry run can name all of them.

DO $$
BEGIN
    IF pg_catalog.to_regtype('coldfront._obstacle') IS NULL THEN
        CREATE TYPE coldfront._obstacle AS (state text, problem text, hint text);
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._raise_obstacle(p coldfront._obstacle) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF p.hint <> '' THEN
        RAISE EXCEPTION 'coldfront: %', p.problem USING ERRCODE = p.state, HINT = p.hint;
    END IF;
    RAISE EXCEPTION 'coldfront: %', p.problem USING ERRCODE = p.state;
END
$$;

-- Returns the error of a check, if it rejects its arguments.
CREATE OR REPLACE FUNCTION coldfront._obstacle_of(p_check text) RETURNS SETOF coldfront._obstacle
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_detail text;
    v_hint   text;
BEGIN
    EXECUTE p_check;
EXCEPTION WHEN feature_not_supported OR data_exception OR syntax_error_or_access_rule_violation OR object_not_in_prerequisite_state THEN
    GET STACKED DIAGNOSTICS v_detail = PG_EXCEPTION_DETAIL, v_hint = PG_EXCEPTION_HINT;
    RETURN QUERY SELECT SQLSTATE, concat_ws('. ', regexp_replace(SQLERRM, '^coldfront: ', ''), nullif(v_detail, '')), v_hint;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._column_obstacles(p_table regclass, p_name text) RETURNS SETOF coldfront._obstacle
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_column record;
BEGIN
    RETURN QUERY SELECT '42939', format('column %I of %s conflicts with a system column name of the engine', name, p_name), 'Rename the column.'
                   FROM coldfront._columns(p_table) WHERE coldfront._is_reserved_column(name);
    RETURN QUERY SELECT '42701', format('%s has two columns whose names differ from %I only in case', p_name, min(name::text)),
                        'The lake does not distinguish such names. Rename one of the columns.'
                   FROM coldfront._columns(p_table) GROUP BY lower(name) HAVING count(*) > 1;
    RETURN QUERY SELECT '0A000', format('column %I of %s is a virtual generated column', name, p_name), 'Tiered tables support only STORED generated columns.'
                   FROM coldfront._columns(p_table) WHERE is_virtual;
    FOR v_column IN SELECT name::text, type FROM coldfront._columns(p_table) ORDER BY "position" LOOP
        RETURN QUERY SELECT * FROM coldfront._obstacle_of(format('SELECT coldfront._column_types(ARRAY[%L], ARRAY[%L])', v_column.name, v_column.type));
        CONTINUE WHEN FOUND;
        RETURN QUERY SELECT '0A000', format('column %I of %s has type %s, which the lake cannot preserve', v_column.name, p_name, v_column.type), NULL
                       FROM coldfront._column_types(ARRAY[v_column.name], ARRAY[v_column.type]) WHERE declared <> v_column.type;
    END LOOP;
END
$$;

-- Lists the features of a partitioned table that the lake lacks, or that would silently apply to some of its rows only.
CREATE OR REPLACE FUNCTION coldfront._tier_obstacles(p_schema text, p_table text, p_root regclass) RETURNS SETOF coldfront._obstacle
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name  text := format('%I.%I', p_schema, p_table);
    v_key   name := (coldfront._range_key(p_root)).key_column;
    -- The hot table is the whole tree while a restored table is still a view.
    v_table regclass := pg_partition_root(p_root);
    v_tree  oid[] := ARRAY(SELECT relid::oid FROM pg_partition_tree(v_table));
    v_cold  regclass := coldfront._heap_part((coldfront._entry_of(v_table)).foreign_table);
BEGIN
    RETURN QUERY SELECT * FROM coldfront._column_obstacles(p_root, v_name);
    RETURN QUERY
    SELECT '0A000', format('unique index %s does not include partition column %I', i.indexrelid::regclass, v_key),
           'Add the partition column to the index. Without it, uniqueness cannot be enforced across hot and cold rows.'
      FROM pg_index AS i WHERE i.indrelid = ANY (v_tree) AND (i.indisunique OR i.indisexclusion)
       AND NOT EXISTS (SELECT FROM pg_attribute AS a WHERE a.attrelid = i.indrelid AND a.attname = v_key AND a.attnum = ANY (i.indkey::int2[]));
    RETURN QUERY
    SELECT '0A000', format('DEFAULT partition %s accepts rows whose column %I is NULL, which belong to no tier', l.leaf, v_key),
           format('Run ALTER TABLE %s ALTER %I SET NOT NULL.', v_name, v_key)
      FROM coldfront._leaves(p_root) AS l, coldfront._columns(p_root) AS c WHERE l.is_default AND c.name = v_key AND NOT c.not_null;
    RETURN QUERY
    SELECT '0A000', format('foreign key %I of %s references %s and cannot be enforced for archived rows: it is defined on a single partition',
                           conname, conrelid::regclass, confrelid::regclass), format('Drop it, or define it for %s.', v_name)
      FROM pg_constraint WHERE contype = 'f' AND conparentid = 0 AND ARRAY[conrelid, confrelid] && array_remove(v_tree, v_table::oid) ORDER BY conname;
    RETURN QUERY
    SELECT '0A000', format('constraint %I exists only on %s, but would be assumed to hold for archived rows', name, v_cold), format('Drop it, or define it for %s.', v_name)
      FROM (SELECT conname FROM pg_constraint WHERE conrelid = v_cold AND coninhcount = 0 AND contype <> 't'
            UNION ALL SELECT relname FROM pg_index JOIN pg_class ON oid = indexrelid WHERE indrelid = v_cold AND indisunique AND NOT relispartition
            UNION ALL SELECT c.name FROM coldfront._columns(v_cold) AS c JOIN coldfront._columns(p_root) AS h USING (name) WHERE c.not_null AND NOT h.not_null) AS c (name);
    RETURN QUERY
    SELECT DISTINCT ON (conname) '0A000', format('constraint %I of %s is NOT VALID, but would be assumed to hold for archived rows', conname, conrelid::regclass),
           format('Run ALTER TABLE %s VALIDATE CONSTRAINT %I, or drop the constraint.', conrelid::regclass, conname)
      FROM pg_constraint AS c WHERE contype IN ('c', 'n', 'f') AND conrelid = ANY (v_tree) AND NOT convalidated
       -- PostgreSQL 18 also has NOT ENFORCED constraints, which are never validated.
       AND coalesce(to_jsonb(c) ->> 'conenforced', 'true') = 'true'
     ORDER BY conname, conparentid, coninhcount;
    RETURN QUERY
    SELECT '0A000', format('forced row security of partition %s would hide rows from the archiver', oid::regclass), format('Run ALTER TABLE %s NO FORCE ROW LEVEL SECURITY.', oid::regclass)
      FROM pg_class WHERE oid = ANY (v_tree) AND oid <> v_table AND relrowsecurity AND relforcerowsecurity;
    RETURN QUERY
    SELECT '0A000', format('trigger %I of %s would not fire for archived rows', tgname, tgrelid::regclass), format('Drop it, or create it on %s.', v_name)
      FROM pg_trigger WHERE tgrelid = ANY (v_tree) AND tgrelid NOT IN (v_table, coalesce(v_cold, v_table)) AND tgparentid = 0
       AND NOT tgisinternal AND tgname NOT LIKE 'coldfront\_capture\_%';
    RETURN QUERY
    SELECT '0A000', format('subscription %I writes to %s and would be unable to modify archived rows', s.subname, r.srrelid::regclass),
           format('Replicate into %s, for example with publish_via_partition_root.', v_name)
      FROM pg_subscription_rel AS r JOIN pg_subscription AS s ON s.oid = r.srsubid WHERE r.srrelid = ANY (v_tree) AND r.srrelid <> v_table;
    RETURN QUERY
    SELECT DISTINCT '0A000', format('%s depends on partition %s, which is dropped when its rows are archived', pg_describe_object(d.classid, d.objid, 0), d.refobjid::regclass),
           format('Drop it, or change it to read %s.', v_name)
      FROM pg_depend AS d
     WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = ANY (v_tree) AND d.refobjid NOT IN (v_table, p_root, coalesce(v_cold, v_table))
       AND NOT EXISTS (SELECT FROM pg_policy AS o WHERE (o.tableoid, o.oid, o.polrelid) = (d.classid, d.objid, d.refobjid))
       AND d.classid IN ('pg_policy'::regclass, 'pg_rewrite'::regclass, 'pg_proc'::regclass);
END
$$;

CREATE OR REPLACE FUNCTION coldfront._check_tierable(p_schema text, p_table text, p_root regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._raise_obstacle(o) FROM coldfront._tier_obstacles(p_schema, p_table, p_root) AS o;
$$;
-- Validation of partitioned tables. It runs when a table is registered, and again when it is converted to a tiered
-- table.

-- Checks that the values of a configuration are consistent.
CREATE OR REPLACE FUNCTION coldfront._check_lifecycle(p_config coldfront.partition_config, p_key_type text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name     text := format('%I.%I', p_config.schema_name, p_config.table_name);
    v_expected text := CASE WHEN p_config.id_scheme = 'uuidv7' THEN 'uuid' WHEN (p_config.id_scheme, p_key_type) = ('seconds', 'integer') THEN 'integer'
                            WHEN p_config.id_scheme IS NOT NULL THEN 'bigint' END;
BEGIN
    IF p_config.hot_period < interval '0' OR p_config.retention_period <= interval '0' THEN
        RAISE EXCEPTION 'coldfront: periods of % must be positive, but the hot period is % and the retention period is %',
            v_name, coalesce(p_config.hot_period::text, 'none'), coalesce(p_config.retention_period::text, 'none')
            USING ERRCODE = '22023', HINT = 'Specify an interval such as "3 months", or NULL to disable the period.';
    END IF;
    IF p_config.premake NOT BETWEEN 0 AND 1000 THEN
        RAISE EXCEPTION 'coldfront: premake of % must be between 0 and 1000 periods, not %', v_name, p_config.premake
            USING ERRCODE = '22023', HINT = 'This is the number of future partitions to create. The default is 4.';
    END IF;
    IF (p_config.part_mode = 'id') <> (p_config.id_scheme IS NOT NULL) THEN
        RAISE EXCEPTION 'coldfront: part_mode % of % %', p_config.part_mode, v_name,
            CASE WHEN p_config.id_scheme IS NULL THEN 'needs an id scheme' ELSE 'takes no id scheme' END
            USING ERRCODE = '22023', HINT = 'Mode "id" requires the scheme seconds, milliseconds, snowflake or uuidv7. Mode "time" does not use a scheme.';
    END IF;
    IF p_config.retention_period <= p_config.hot_period THEN
        RAISE EXCEPTION 'coldfront: the retention period of % (%) is not longer than its hot period (%)',
            v_name, p_config.retention_period, p_config.hot_period USING ERRCODE = '22023',
            HINT = 'Rows would be deleted before they are archived. To drop old partitions without archiving, omit the hot period.';
    END IF;
    IF p_config.hot_period IS NOT NULL AND p_config.expiration = 'detach' THEN
        RAISE EXCEPTION 'coldfront: cannot use expiration "detach" for % because it has a hot period', v_name USING ERRCODE = '22023',
            HINT = 'Archived partitions are dropped once Iceberg holds their rows; expired cold rows are deleted.';
    END IF;
    IF v_expected IS NULL AND p_key_type IN ('integer', 'bigint', 'uuid') THEN
        RAISE EXCEPTION 'coldfront: the time column of % has type %, which is not a timestamp or a date', v_name, p_key_type
            USING ERRCODE = '22023', HINT = CASE p_key_type
                WHEN 'uuid' THEN 'Use the id scheme uuidv7 only if the values are UUIDs of version 7.'
                ELSE 'Set time_unit, or the id scheme, to seconds or milliseconds for Unix times. Use snowflake only if the values are snowflake ids '
                     '(milliseconds shifted left by 22 bits). Serial numbers are not supported.' END;
    END IF;
    IF v_expected <> p_key_type THEN
        RAISE EXCEPTION 'coldfront: id scheme % requires a partition column of type %, but the partition column of % has type %',
            p_config.id_scheme, v_expected, v_name, p_key_type USING ERRCODE = '22023';
    END IF;
    IF p_config.period = 'hourly' AND p_key_type = 'date' THEN
        RAISE EXCEPTION 'coldfront: cannot create hourly partitions for % because its partition column is a date', v_name USING ERRCODE = '22023';
    END IF;
END
$$;

-- Rejects partition trees that the archiver cannot manage, with or without tiering.
CREATE OR REPLACE FUNCTION coldfront._check_tree(p_schema text, p_table text, p_root regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_found record;
    v_key   record;
BEGIN
    PERFORM coldfront._refuse_place(p_schema);
    SELECT schema_name, table_name INTO v_found FROM (
        SELECT schema_name, table_name FROM coldfront.partition_config
        UNION ALL SELECT schema_name, table_name FROM coldfront.tiered_views) AS r
     WHERE lower(schema_name) = lower(p_schema) AND lower(table_name) = lower(p_table)
       AND (schema_name, table_name) IS DISTINCT FROM (p_schema::name, p_table::name) LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: %.% differs only in case from the registered %.%', quote_ident(p_schema), quote_ident(p_table),
            quote_ident(v_found.schema_name), quote_ident(v_found.table_name) USING ERRCODE = '42710', HINT = 'Rename one of them.';
    END IF;
    SELECT table_name INTO v_found FROM coldfront.tiered_views WHERE schema_name = p_schema AND hot_table = p_table;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: %.% holds the hot rows of %.%', quote_ident(p_schema), quote_ident(p_table), quote_ident(p_schema),
            quote_ident(v_found.table_name) USING ERRCODE = '42710', HINT = 'Register the tiered table, or change its lifecycle, instead.';
    END IF;
    IF (SELECT relispartition FROM pg_class WHERE oid = format('%I.%I', p_schema, p_table)::regclass) THEN
        RAISE EXCEPTION 'coldfront: % is itself a partition', p_root USING ERRCODE = '0A000', HINT = 'Register the root of the partition tree.';
    END IF;
    v_key := coldfront._range_key(p_root);
    SELECT c.oid::regclass AS relation, c.relpersistence, c.relkind INTO v_found
      FROM pg_partition_tree(p_root) t JOIN pg_class c ON c.oid = t.relid
     WHERE c.relpersistence <> 'p' OR c.relkind NOT IN ('p', 'r') ORDER BY 1 LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: % is %', v_found.relation, CASE WHEN v_found.relpersistence = 'u' THEN 'unlogged'
            WHEN v_found.relpersistence = 't' THEN 'temporary' ELSE 'not a table' END
            USING ERRCODE = '0A000', HINT = 'Only ordinary, logged tables can be managed.';
    END IF;
    SELECT t.relid AS relation INTO v_found
      FROM pg_partition_tree(p_root) t, (SELECT CASE WHEN v_key.list_column IS NULL THEN 1 ELSE 2 END AS depth) AS d
     WHERE t.level > d.depth OR (t.level = d.depth AND NOT t.isleaf) LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: partition % is at an unsupported level of %', v_found.relation, p_root
            USING ERRCODE = '0A000', HINT = 'The partition tree must have the form RANGE(time) or LIST(key) -> RANGE(time).';
    END IF;
END
$$;

-- Describes an object that depends on a relation's row type, which is dropped with the relation.
CREATE OR REPLACE FUNCTION coldfront._row_type_user(p_rel regclass) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT pg_describe_object(d.classid, d.objid, d.objsubid)
      FROM pg_depend d JOIN pg_class c ON c.reltype = d.refobjid OR EXISTS (SELECT FROM pg_type a WHERE a.oid = d.refobjid AND a.typelem = c.reltype)
     WHERE d.refclassid = 'pg_type'::regclass AND c.oid = p_rel AND d.deptype = 'n' AND d.classid <> 'pg_type'::regclass LIMIT 1;
$$;

-- The server copies the defaults and constraints of a view to its foreign table, and the archiver attaches partitions. Neither
-- may execute functions of the table's owner. A domain's CHECK constraint runs whenever a literal of a type containing the
-- domain is parsed. Functions in generated columns and constraints run for each row, or during planning if their
-- arguments are constant.
CREATE OR REPLACE FUNCTION coldfront._refuse_running_code(p_rel regclass, p_name text) RETURNS void
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_type     text;
    v_function regprocedure;
BEGIN
    SELECT format_type(t.oid, NULL) INTO v_type
      FROM (SELECT 'pg_attrdef'::regclass AS class, oid FROM pg_attrdef WHERE adrelid = p_rel
            UNION ALL SELECT 'pg_constraint'::regclass, oid FROM pg_constraint WHERE conrelid = p_rel AND contype = 'c') AS e
      JOIN pg_depend AS d ON (d.classid, d.objid, d.refclassid) = (e.class, e.oid, 'pg_type'::regclass)
      JOIN pg_type AS t ON t.oid = d.refobjid
      LEFT JOIN pg_type AS item ON item.oid = t.typelem
     WHERE t.typtype IN ('c', 'd', 'm', 'r') OR item.typtype IN ('c', 'd', 'm', 'r') LIMIT 1;
    IF v_type IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: a default or constraint of % uses type %, whose checks would run with another role''s privileges',
            p_name, v_type USING ERRCODE = '0A000', HINT = 'Use a built-in type for the column, or remove the default or constraint.';
    END IF;
    SELECT f.oid INTO v_function
      FROM (SELECT 'pg_attrdef'::regclass AS class, d.oid FROM pg_attrdef AS d JOIN pg_attribute AS a ON (a.attrelid, a.attnum) = (d.adrelid, d.adnum)
             WHERE d.adrelid = p_rel AND a.attgenerated <> ''
            UNION ALL SELECT 'pg_constraint'::regclass, oid FROM pg_constraint WHERE conrelid = p_rel AND contype = 'c') AS e
      JOIN pg_depend AS d ON (d.classid, d.objid) = (e.class, e.oid)
      LEFT JOIN pg_operator AS o ON (d.refclassid, d.refobjid) = ('pg_operator'::regclass, o.oid)
      JOIN pg_proc AS f ON f.oid = CASE d.refclassid WHEN 'pg_proc'::regclass THEN d.refobjid ELSE o.oprcode END
      JOIN pg_language AS l ON l.oid = f.prolang AND l.lanname NOT IN ('internal', 'c')
      JOIN pg_roles AS r ON r.oid = f.proowner AND NOT r.rolsuper LIMIT 1;
    IF v_function IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: a generated column or constraint of % calls %, which would run with another role''s privileges', p_name, v_function
            USING ERRCODE = '0A000', HINT = 'Have a superuser review the function and take ownership of it with ALTER FUNCTION … OWNER TO.';
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._check_config() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_root  regclass;
    v_parts text[];
BEGIN
    NEW.makes_partitions := NEW.makes_partitions OR (NEW.premake <> OLD.premake) IS TRUE;
    IF NEW.time_column IS NOT NULL THEN
        PERFORM coldfront._raise_obstacle(o) FROM coldfront._row_obstacles(NEW) AS o;
        RETURN NEW;
    END IF;
    v_root := coldfront._hot_table(NEW.schema_name, NEW.table_name);
    PERFORM coldfront._check_tree(NEW.schema_name, NEW.table_name, v_root);
    PERFORM coldfront._check_lifecycle(NEW, (coldfront._range_key(v_root)).key_type);
    -- It must remain possible to turn off the retention of a table that was registered by mistake.
    IF OLD.retention_period IS NULL OR NEW.retention_period IS NOT NULL THEN
        PERFORM coldfront._check_ids(NEW, false);
    END IF;
    IF NEW.sub_partition_source IS NOT NULL THEN
        v_parts := parse_ident(NEW.sub_partition_source);
        IF cardinality(v_parts) <> 3 OR NOT EXISTS (
            SELECT FROM pg_attribute WHERE attrelid = to_regclass(format('%I.%I', v_parts[1], v_parts[2])) AND attname = v_parts[3]) THEN
            RAISE EXCEPTION 'coldfront: sub_partition_source "%" of %.% is not an existing schema.table.column', NEW.sub_partition_source,
                quote_ident(NEW.schema_name), quote_ident(NEW.table_name) USING ERRCODE = '22023';
        END IF;
        IF (coldfront._range_key(v_root)).list_column IS NULL THEN
            RAISE EXCEPTION 'coldfront: cannot set sub_partition_source because %.% is not partitioned by LIST',
                quote_ident(NEW.schema_name), quote_ident(NEW.table_name) USING ERRCODE = '22023';
        END IF;
    END IF;
    IF NEW.hot_period IS NOT NULL THEN
        PERFORM coldfront._check_tierable(NEW.schema_name, NEW.table_name, v_root);
    ELSIF EXISTS (SELECT FROM coldfront.tiered_views WHERE schema_name = NEW.schema_name AND table_name = NEW.table_name) THEN
        RAISE EXCEPTION 'coldfront: tiered table %.% must have a hot period', quote_ident(NEW.schema_name), quote_ident(NEW.table_name)
            USING ERRCODE = '22023', HINT = 'Restore its cold rows and call coldfront.drop_iceberg_table() to end tiering.';
    END IF;
    RETURN NEW;
END
$$;
-- A restore loads the configuration before the tables are complete, so the check is skipped. A restore is recognized by
-- the settings at the start of every dump.
CREATE OR REPLACE TRIGGER check_config
    BEFORE INSERT OR UPDATE OF period, hot_period, retention_period, premake, part_mode, id_scheme, id_epoch, sub_partition_source, expiration
    ON coldfront.partition_config FOR EACH ROW
    WHEN (pg_catalog.current_setting('check_function_bodies') = 'on' OR pg_catalog.current_setting('search_path') NOT IN ('', '""'))
    EXECUTE FUNCTION coldfront._check_config();

-- The background worker runs the archiver as a superuser, so only the owner of a table may direct it.
CREATE OR REPLACE FUNCTION coldfront._check_automatic() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT pg_has_role(coalesce((SELECT c.relowner FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace
                                  WHERE (n.nspname, c.relname) = (NEW.schema_name, NEW.table_name)), 10), 'USAGE') THEN
        RAISE EXCEPTION 'coldfront: must be owner of table %.% to change its automatic lifecycle', quote_ident(NEW.schema_name), quote_ident(NEW.table_name) USING ERRCODE = '42501';
    END IF;
    RETURN NEW;
END
$$;
CREATE OR REPLACE TRIGGER check_automatic BEFORE INSERT OR UPDATE ON coldfront.partition_config FOR EACH ROW WHEN (NEW.is_automatic)
    EXECUTE FUNCTION coldfront._check_automatic();
-- Creation of current and future partitions. Partitions are identified by their bounds, never by their names.

-- Returns an unused name for a partition that starts at p_begin.
CREATE OR REPLACE FUNCTION coldfront._partition_name(p_schema name, p_base text, p_begin timestamptz, p_period text) RETURNS name
    LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' AS $$
DECLARE
    v_suffix text := to_char(p_begin, CASE p_period WHEN 'monthly' THEN '"_p"YYYYMM' WHEN 'hourly' THEN '"_p"YYYYMMDD"_"HH24' ELSE '"_p"YYYYMMDD' END);
    v_name   text := p_base || v_suffix;
    v_number integer := 1;
BEGIN
    LOOP
        -- Remove whole characters until the name fits.
        WHILE octet_length(v_name) > 63 LOOP
            p_base := left(p_base, -1);
            v_name := p_base || v_suffix;
        END LOOP;
        EXIT WHEN NOT EXISTS (SELECT FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace
                               WHERE n.nspname = p_schema AND c.relname = v_name)
              AND NOT EXISTS (SELECT FROM pg_type t JOIN pg_namespace n ON n.oid = t.typnamespace
                               WHERE n.nspname = p_schema AND t.typname = v_name);
        v_number := v_number + 1;
        v_suffix := regexp_replace(v_suffix, '_n\d+$', '') || '_n' || v_number;
        v_name := p_base || v_suffix;
    END LOOP;
    RETURN v_name;
END
$$;

-- Creates an empty table in the schema of p_parent that can be attached to it. p_clause sets its access method or its key.
CREATE OR REPLACE FUNCTION coldfront._create_like(p_parent regclass, p_name name, p_clause text) RETURNS regclass
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_parent record;
    v_new    text;
BEGIN
    SELECT n.nspname, pg_get_userbyid(c.relowner) AS owner, s.spcname INTO v_parent
      FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace LEFT JOIN pg_tablespace s ON s.oid = c.reltablespace
     WHERE c.oid = p_parent;
    v_new := format('%I.%I', v_parent.nspname, p_name);
    EXECUTE format('CREATE TABLE %s (LIKE %s INCLUDING DEFAULTS INCLUDING CONSTRAINTS INCLUDING GENERATED INCLUDING STORAGE '
        'INCLUDING COMPRESSION INCLUDING COMMENTS) %s %s', v_new, p_parent, p_clause, 'TABLESPACE ' || quote_ident(v_parent.spcname));
    EXECUTE format('ALTER TABLE %s OWNER TO %I', v_new, v_parent.owner);
    RETURN v_new::regclass;
END
$$;

-- Creates a table that can be attached for the period starting at p_begin.
CREATE OR REPLACE FUNCTION coldfront._new_partition(p_parent regclass, p_base text, p_begin timestamptz, p_period text) RETURNS regclass
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._create_like(p_parent, coldfront._partition_name(nspname, p_base, p_begin, p_period), 'USING heap')
      FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace WHERE c.oid = p_parent;
$$;

-- Returns the replica identity that corresponds to that of a partition's root, unless that is the default. PostgreSQL does not pass
-- it on, and would refuse UPDATE and DELETE on a published or subscribed partition that has none.
CREATE OR REPLACE FUNCTION coldfront._inherited_identity(p_partition regclass) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE relreplident WHEN 'f' THEN 'FULL' WHEN 'i' THEN (
               SELECT format('USING INDEX %I', c.relname) FROM pg_index AS own JOIN pg_class AS c ON c.oid = own.indexrelid
                 JOIN pg_index AS root ON root.indexrelid = pg_partition_root(c.oid) WHERE own.indrelid = p_partition AND root.indisreplident) END
      FROM pg_class WHERE oid = pg_partition_root(p_partition);
$$;

CREATE OR REPLACE FUNCTION coldfront._attach_partition(p_parent regclass, p_new regclass, p_from text, p_to text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._alter_as_owner(p_parent, format('ALTER TABLE %s ATTACH PARTITION %s FOR VALUES FROM (%L) TO (%L)', p_parent, p_new, p_from, p_to));
    SELECT coldfront._alter_as_owner(p_new, format('ALTER TABLE %s REPLICA IDENTITY %s', p_new, i)) FROM coldfront._inherited_identity(p_new) AS i WHERE i IS NOT NULL;
$$;

-- Creates partitions for the parts of [p_from, p_to) that p_parent does not cover yet, and returns their names.
CREATE OR REPLACE FUNCTION coldfront._fill_range(p_root regclass, p_parent regclass, p_type text, p_from text, p_to text, p_base text, p_begin timestamptz,
                                      p_period text) RETURNS SETOF text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_gap record;
    v_new regclass;
BEGIN
    -- A gap begins at p_from or where a partition ends, and ends at p_to or where the next one begins.
    FOR v_gap IN EXECUTE format($q$
        WITH leaf AS (SELECT lower_bound::%1$s AS lo, upper_bound::%1$s AS hi FROM coldfront._leaves($1) WHERE parent = $2 AND NOT is_default),
             start AS (SELECT $3::%1$s AS at UNION SELECT hi FROM leaf WHERE hi > $3::%1$s AND hi < $4::%1$s)
        SELECT s.at::text AS lo, coalesce((SELECT lo FROM leaf WHERE lo > s.at AND lo < $4::%1$s ORDER BY lo LIMIT 1), $4::%1$s)::text AS hi
          FROM start s
         WHERE s.at < $4::%1$s AND NOT EXISTS (SELECT FROM leaf WHERE coalesce(lo <= s.at, true) AND coalesce(hi > s.at, true))
         ORDER BY s.at $q$, p_type) USING p_root, p_parent, p_from, p_to
    LOOP
        v_new := coldfront._new_partition(p_parent, p_base, p_begin, p_period);
        PERFORM coldfront._attach_partition(p_parent, v_new, v_gap.lo, v_gap.hi);
        RETURN NEXT v_new::text;
    END LOOP;
END
$$;

-- Returns the condition on the key column p_column of the rows that belong in a list partition. Unlike PostgreSQL's partition
-- constraint, it does not include the bounds of the hot table.
CREATE OR REPLACE FUNCTION coldfront._list_values(p_partition oid, p_column name) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH siblings AS (
        SELECT c.oid, format('(%1$I IN %2$s OR %1$I IS NULL AND %3$s) IS TRUE', p_column, substr(b, length('FOR VALUES IN ')),
                             (c.relpartbound::text LIKE '%:constisnull true%')::text) AS condition
          FROM pg_inherits AS own JOIN pg_inherits AS i USING (inhparent) JOIN pg_class AS c ON c.oid = i.inhrelid, pg_get_expr(c.relpartbound, c.oid) AS b
         WHERE own.inhrelid = p_partition AND b <> 'DEFAULT')
    SELECT coalesce((SELECT condition FROM siblings WHERE oid = p_partition), (SELECT 'NOT (' || string_agg(condition, ' OR ') || ')' FROM siblings), 'true');
$$;

-- Creates list partitions for the key values that have none yet.
CREATE OR REPLACE FUNCTION coldfront._premake_values(p_config coldfront.partition_config, p_root regclass, p_key name, p_list name) RETURNS SETOF text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_source text[] := parse_ident(p_config.sub_partition_source);
    v_schema name := p_config.schema_name;
    v_taken  text;
    v_type   text;
    v_value  text;
    v_name   name;
BEGIN
    -- A value already has a partition if it belongs in any of them.
    SELECT coalesce(string_agg(coldfront._list_values(inhrelid, p_list), ' OR '), 'false') INTO v_taken
      FROM pg_inherits WHERE inhparent = p_root;
    SELECT format_type(atttypid, atttypmod) INTO v_type FROM pg_attribute WHERE attrelid = p_root AND attname = p_list;
    FOR v_value IN EXECUTE format('SELECT DISTINCT v.%1$I::text FROM (SELECT %2$I::%3$s AS %1$I FROM %4$I.%5$I) AS v'
        ' WHERE v.%1$I IS NOT NULL AND NOT (%6$s) ORDER BY 1', p_list, v_source[3], v_type, v_source[1], v_source[2], v_taken)
    LOOP
        v_name := left(p_config.table_name || '_' || v_value, 40);
        IF v_name !~ '^[A-Za-z0-9_]+$' OR to_regclass(format('%I.%I', v_schema, v_name)) IS NOT NULL THEN
            v_name := left(regexp_replace(p_config.table_name::text, '[^\x20-\x7e]', '_', 'g'), 40) || '_' || left(md5(v_value), 12);
        END IF;
        EXECUTE format('CREATE TABLE %I.%I PARTITION OF %s FOR VALUES IN (%L) PARTITION BY RANGE (%I)', v_schema, v_name, p_root, v_value, p_key);
        EXECUTE format('ALTER TABLE %I.%I OWNER TO %I', v_schema, v_name, (SELECT pg_get_userbyid(relowner) FROM pg_class WHERE oid = p_root));
        RETURN NEXT format('%I.%I', v_schema, v_name);
    END LOOP;
END
$$;

-- Creates any missing current and future partitions, and returns their names.
CREATE OR REPLACE FUNCTION coldfront._premake(p_schema text, p_table text) RETURNS SETOF text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_config coldfront.partition_config;
    v_root   regclass := coldfront._hot_table(p_schema, p_table);
    v_key    record := coldfront._range_key(v_root);
    v_step   interval;
    v_begin  timestamptz;
    v_parent regclass;
    v_cutoff text;
    v_from   text;
BEGIN
    SELECT * INTO STRICT v_config FROM coldfront.partition_config WHERE schema_name = p_schema AND table_name = p_table;
    -- This is the first step of a pass, and the table may have been empty when it was registered.
    PERFORM coldfront._check_ids(v_config, false);
    IF NOT v_config.makes_partitions THEN
        RETURN;
    ELSIF v_config.sub_partition_source IS NOT NULL THEN
        RETURN QUERY SELECT * FROM coldfront._premake_values(v_config, v_root, v_key.key_column, v_key.list_column);
    END IF;
    v_step := ('1 ' || coldfront._period_unit(v_config.period))::interval;
    SELECT cutoff INTO v_cutoff FROM coldfront.archive_watermark WHERE schema_name = p_schema AND table_name = p_table;
    FOR v_ahead IN 0 .. v_config.premake LOOP
        v_begin := date_trunc(coldfront._period_unit(v_config.period), now()) + v_ahead * v_step;
        v_from := coldfront._key_at(v_begin, v_key.key_type, v_config);
        -- Rows below the cutoff are cold, so no heap partition may accept them.
        EXECUTE format('SELECT greatest($1::%1$s, $2::%1$s)::text', v_key.key_type) INTO v_from
          USING v_from, coalesce(v_cutoff, v_from);
        FOR v_parent IN SELECT coldfront._range_parents(v_root) LOOP
            RETURN QUERY SELECT * FROM coldfront._fill_range(v_root, v_parent, v_key.key_type, v_from,
                coldfront._key_at(v_begin + v_step, v_key.key_type, v_config),
                CASE WHEN v_parent = v_root THEN p_table ELSE (SELECT relname::text FROM pg_class WHERE oid = v_parent) END,
                v_begin, v_config.period);
        END LOOP;
    END LOOP;
END
$$;
-- Helpers for the statements that replace a relation or change its definition.

-- Returns a query that has the columns of a relation but does not depend on any table.
CREATE OR REPLACE FUNCTION coldfront._query_of_nothing(p_rel regclass) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT concat('SELECT ', string_agg(format('NULL::%s%s AS %I', type, coalesce(' COLLATE ' || "collation", ''), name), ', ' ORDER BY "position"))
      FROM coldfront._columns(p_rel);
$$;

-- Runs DDL on a registered relation, bypassing the hooks that would reject or propagate it.
CREATE OR REPLACE FUNCTION coldfront._unguarded(p_statement text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_unguarded_wrapper';

CREATE OR REPLACE FUNCTION coldfront._grantee(p_role oid) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN p_role = 0 THEN 'PUBLIC' ELSE quote_ident(pg_get_userbyid(p_role)) END;
$$;

-- Revokes all privileges on a relation from all roles, including those granted by default privileges.
CREATE OR REPLACE FUNCTION coldfront._revoke_all(p_rel regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_grantee oid;
BEGIN
    FOR v_grantee IN SELECT a.grantee FROM pg_class c, aclexplode(coalesce(c.relacl, acldefault('r', c.relowner))) AS a WHERE c.oid = p_rel
                     UNION
                     SELECT a.grantee FROM pg_attribute t, aclexplode(t.attacl) AS a WHERE t.attrelid = p_rel AND NOT t.attisdropped
    LOOP
        EXECUTE format('REVOKE ALL ON %s FROM %s CASCADE', p_rel, coldfront._grantee(v_grantee));
    END LOOP;
END
$$;

-- Gives one relation the owner, privileges and comments of another with the same columns.
CREATE OR REPLACE FUNCTION coldfront._copy_properties(p_from regclass, p_to regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_item record;
BEGIN
    EXECUTE format('ALTER TABLE %s OWNER TO %I', p_to, (SELECT pg_get_userbyid(relowner) FROM pg_class WHERE oid = p_from));
    PERFORM coldfront._revoke_all(p_to);
    FOR v_item IN SELECT a.*, NULL::name AS attname FROM pg_class c, aclexplode(coalesce(c.relacl, acldefault('r', c.relowner))) AS a WHERE c.oid = p_from
                  UNION ALL
                  SELECT a.*, t.attname FROM pg_attribute t, aclexplode(t.attacl) AS a WHERE t.attrelid = p_from AND NOT t.attisdropped
    LOOP
        EXECUTE format('GRANT %s%s ON %s TO %s%s', v_item.privilege_type, CASE WHEN v_item.attname IS NULL THEN '' ELSE format(' (%I)', v_item.attname) END, p_to,
            coldfront._grantee(v_item.grantee), CASE WHEN v_item.is_grantable THEN ' WITH GRANT OPTION' ELSE '' END);
    END LOOP;
    FOR v_item IN SELECT obj_description(p_from, 'pg_class') AS text, NULL::name AS attname
                  UNION ALL
                  SELECT col_description(p_from, attnum), attname FROM pg_attribute WHERE attrelid = p_from AND attnum > 0 AND NOT attisdropped
    LOOP
        CONTINUE WHEN v_item.text IS NULL;
        EXECUTE format('COMMENT ON %s %s%s IS %L',
            CASE WHEN v_item.attname IS NOT NULL THEN 'COLUMN' ELSE (pg_identify_object('pg_class'::regclass, p_to, 0)).type END,
            p_to, CASE WHEN v_item.attname IS NULL THEN '' ELSE format('.%I', v_item.attname) END, v_item.text);
    END LOOP;
END
$$;

-- Returns statements that re-create the views and SQL functions that read a relation, so that its name is resolved
-- again.
CREATE OR REPLACE FUNCTION coldfront._dependents(p_rel regclass) RETURNS TABLE (object text, statement text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT DISTINCT 'view ' || c.oid::regclass,
           format('CREATE OR REPLACE VIEW %s%s AS %s', c.oid::regclass,
                  coalesce((SELECT ' WITH (' || string_agg(o, ', ') || ')' FROM unnest(c.reloptions) AS o), ''), pg_get_viewdef(c.oid))
      FROM pg_depend d JOIN pg_rewrite r ON r.oid = d.objid JOIN pg_class c ON c.oid = r.ev_class
     WHERE d.classid = 'pg_rewrite'::regclass AND d.refclassid = 'pg_class'::regclass AND d.refobjid = p_rel AND c.oid <> p_rel
    UNION
    SELECT DISTINCT 'function ' || d.objid::regprocedure, pg_get_functiondef(d.objid)
      FROM pg_depend d
     WHERE d.classid = 'pg_proc'::regclass AND d.refclassid = 'pg_class'::regclass AND d.refobjid = p_rel;
$$;

-- Returns the definition of a CHECK constraint for use on another table. A whole-row reference, printed as name.*, gets
-- that table's name. Literals and identifiers are matched as whole tokens, so that nothing inside them is replaced.
CREATE OR REPLACE FUNCTION coldfront._check_definition(p_constraint oid, p_for regclass) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT string_agg(CASE WHEN t.token[1] LIKE '%.*' THEN quote_ident(c.relname) || '.*' ELSE t.token[1] END, '' ORDER BY t.n)
      FROM pg_class AS c,
           regexp_matches(pg_get_constraintdef(p_constraint), $re$(?:'[^']*')+|(?:(?:"[^"]*")+|\w+)(?:\.\*)?|.$re$, 'g') WITH ORDINALITY AS t (token, n)
     WHERE c.oid = p_for;
$$;


CREATE OR REPLACE FUNCTION coldfront._copy_checks(p_from regclass, p_to regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_check record;
BEGIN
    FOR v_check IN SELECT oid, conname FROM pg_constraint WHERE conrelid = p_from AND contype = 'c' ORDER BY conname LOOP
        EXECUTE format('ALTER TABLE %s ADD CONSTRAINT %I %s', p_to, v_check.conname, coldfront._check_definition(v_check.oid, p_to));
    END LOOP;
END
$$;


-- NOT NULL constraints have names from PostgreSQL 18 on. An inherited constraint cannot be renamed.
CREATE OR REPLACE FUNCTION coldfront._copy_not_null_names(p_from regclass, p_to regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name record;
BEGIN
    FOR v_name IN WITH named AS (SELECT k.conrelid, k.conname, k.coninhcount, a.attname FROM pg_constraint AS k
                                   JOIN pg_attribute AS a ON (a.attrelid, a.attnum) = (k.conrelid, k.conkey[1])
                                  WHERE k.contype = 'n' AND k.conrelid IN (p_from, p_to))
                  SELECT t.conname AS present, f.conname AS wanted FROM named AS f JOIN named AS t USING (attname)
                   WHERE f.conrelid = p_from AND t.conrelid = p_to AND t.coninhcount = 0
                     AND NOT EXISTS (SELECT FROM pg_constraint WHERE conrelid = p_to AND conname = f.conname) LOOP
        EXECUTE format('ALTER TABLE %s RENAME CONSTRAINT %I TO %I', p_to, v_name.present, v_name.wanted);
    END LOOP;
END
$$;


-- Copies the per-column ANALYZE settings from one table to another, matching columns by name.
CREATE OR REPLACE FUNCTION coldfront._copy_statistics_settings(p_from regclass, p_to regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_column record;
BEGIN
    FOR v_column IN SELECT attname, f.attstattarget, f.attoptions FROM pg_attribute AS f JOIN pg_attribute AS t USING (attname)
                     WHERE f.attrelid = p_from AND t.attrelid = p_to AND f.attnum > 0 AND NOT f.attisdropped
                       AND (f.attstattarget, f.attoptions) IS DISTINCT FROM (t.attstattarget, t.attoptions) LOOP
        EXECUTE format('ALTER TABLE %s ALTER COLUMN %2$I SET STATISTICS %s, ALTER COLUMN %2$I RESET (n_distinct, n_distinct_inherited)',
            p_to, v_column.attname, coalesce(v_column.attstattarget, -1));
        IF v_column.attoptions IS NOT NULL THEN
            EXECUTE format('ALTER TABLE %s ALTER COLUMN %I SET (%s)', p_to, v_column.attname,
                (SELECT string_agg(format('%I = %L', option_name, option_value), ', ') FROM pg_options_to_table(v_column.attoptions)));
        END IF;
    END LOOP;
END
$$;

-- Tiering by rows. The table, or each of its partitions that has old rows, becomes a real table whose heap part is the hot tier.
-- The options time_column and cutoff of its foreign table bound the cold rows. See docs/internals/row-tiers.md.

CREATE OR REPLACE FUNCTION coldfront._cold_option(p_foreign_table name, p_option text) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT option_value FROM pg_foreign_table JOIN pg_class AS c ON c.oid = ftrelid, pg_options_to_table(ftoptions)
     WHERE (c.relnamespace, c.relname, option_name) = ('coldfront_cold'::regnamespace, p_foreign_table, p_option);
$$;

CREATE OR REPLACE FUNCTION coldfront._keeps_hot_rows(p_foreign_table name) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._cold_option(p_foreign_table, 'cutoff') IS NOT NULL;
$$;

-- Rejects an operation that assumes that all rows reach the lake.
CREATE OR REPLACE FUNCTION coldfront._refuse_row_tiers(p_entry coldfront.tiered_views, p_action text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._keeps_hot_rows(p_entry.foreign_table) THEN
        RAISE EXCEPTION 'coldfront: cannot % while %.% is tiered by rows', p_action, quote_ident(p_entry.schema_name), quote_ident(p_entry.table_name)
            USING ERRCODE = '0A000', HINT = 'Its hot rows are not in Iceberg. coldfront.untier_table() makes it an ordinary table again.';
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._configured_table(p_config coldfront.partition_config) RETURNS regclass
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('%I.%I', p_config.schema_name, p_config.table_name)::regclass;
$$;

-- Returns a table's leaf partitions, or the table itself. This takes no locks.
CREATE OR REPLACE FUNCTION coldfront._leaf_tables(p_table regclass) RETURNS SETOF regclass
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH RECURSIVE tree AS (
        SELECT oid, relkind FROM pg_class WHERE oid = p_table
        UNION ALL SELECT c.oid, c.relkind FROM tree JOIN pg_inherits ON inhparent = tree.oid AND tree.relkind = 'p' JOIN pg_class AS c ON c.oid = inhrelid)
    SELECT oid::regclass FROM tree WHERE relkind <> 'p' ORDER BY oid;
$$;

-- Returns the lifecycle that tiers a table by rows, which for a partition may be that of an ancestor.
CREATE OR REPLACE FUNCTION coldfront._row_lifecycle(p_table regclass) RETURNS coldfront.partition_config
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p.* FROM coldfront.partition_config AS p JOIN pg_namespace AS n ON n.nspname = p.schema_name
      JOIN pg_class AS c ON (c.relnamespace, c.relname) = (n.oid, p.table_name)
     WHERE p.time_column IS NOT NULL AND (c.oid = p_table OR c.oid IN (SELECT pg_partition_ancestors(p_table))) ORDER BY c.oid = p_table DESC LIMIT 1;
$$;

CREATE OR REPLACE FUNCTION coldfront._time_type(p_table regclass, p_column name) RETURNS text
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
DECLARE
    v_type text := (SELECT format_type(atttypid, NULL) FROM pg_attribute WHERE (attrelid, attname) = (p_table, p_column) AND attnum > 0 AND NOT attisdropped);
BEGIN
    IF v_type IS NULL THEN
        RAISE EXCEPTION 'coldfront: column "%" of % does not exist', p_column, p_table
            USING ERRCODE = '42703', HINT = 'Pass the name as it is stored, without double quotes, to coldfront.tier_table().';
    ELSIF v_type NOT IN ('timestamp with time zone', 'timestamp without time zone', 'date', 'integer', 'bigint', 'uuid') THEN
        RAISE EXCEPTION 'coldfront: time column % of % has unsupported type %', quote_ident(p_column), p_table, v_type
            USING ERRCODE = '0A000', HINT = 'Supported types are timestamptz, timestamp, date, integer, bigint and uuid (version 7).';
    END IF;
    RETURN v_type;
END
$$;

-- Returns the cutoff that a lifecycle calls for now. It moves once in each period, because that needs an exclusive lock.
CREATE OR REPLACE FUNCTION coldfront._row_cutoff(p_config coldfront.partition_config) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' AS $$
    SELECT coldfront._key_at(date_trunc(coldfront._period_unit(p_config.period), now() - p_config.hot_period),
                             coldfront._time_type(coldfront._configured_table(p_config), p_config.time_column), p_config);
$$;

CREATE OR REPLACE FUNCTION coldfront._is_below(p_key text, p_other text, p_type text) RETURNS boolean
    LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_is_below boolean;
BEGIN
    EXECUTE format('SELECT $1::%1$s < $2::%1$s', p_type) INTO v_is_below USING p_key, p_other;
    RETURN v_is_below;
END
$$;

-- Lists everything that keeps a table from being tiered by rows.
CREATE OR REPLACE FUNCTION coldfront._row_obstacles(p_config coldfront.partition_config) RETURNS SETOF coldfront._obstacle
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_root   regclass := coldfront._configured_table(p_config);
    v_tables oid[] := ARRAY(SELECT t::oid FROM coldfront._leaf_tables(v_root) AS t WHERE NOT coldfront._keeps_hot_rows((coldfront._entry_of(t)).foreign_table));
BEGIN
    RETURN QUERY SELECT * FROM coldfront._obstacle_of(format('SELECT coldfront._check_new_relation(%L, '''')', p_config.schema_name));
    RETURN QUERY SELECT * FROM coldfront._obstacle_of(format('SELECT coldfront._check_lifecycle(%L, coldfront._time_type(%L, %L))', p_config, v_root, p_config.time_column));
    RETURN QUERY SELECT * FROM coldfront._column_obstacles(v_root, v_root::text);
    RETURN QUERY SELECT '0A000', format('%s is tiered by rows, which needs a hot period and has no retention period', v_root),
                        'Delete expired rows with DELETE, or drop their partitions.' WHERE p_config.hot_period IS NULL OR p_config.retention_period IS NOT NULL;
    RETURN QUERY SELECT '0A000', format('%s is tiered by rows, so the archiver cannot create its partitions', v_root),
                        'Omit premake, and remove an existing lifecycle.' WHERE p_config.makes_partitions;
    RETURN QUERY SELECT '0A000', format('%s cannot be tiered by rows on a member of a mesh', v_root), 'Partition it by time.'
                   FROM pg_publication WHERE pubname = 'coldfront_news';
    RETURN QUERY SELECT '0A000', format('%s is %s', c.oid::regclass, CASE WHEN m.amname = 'iceberg' THEN 'stored in Iceberg already' ELSE 'not an ordinary, logged heap table' END),
                        'Only ordinary, logged heap tables can be tiered.'
                   FROM pg_class AS c LEFT JOIN pg_am AS m ON m.oid = c.relam
                  WHERE c.oid = ANY (v_tables) AND (c.relkind, c.relpersistence, m.amname) IS DISTINCT FROM ('r', 'p', 'heap');
    RETURN QUERY SELECT '42710', format('%s is related to %I.%I, which has a lifecycle of its own', v_root, p.schema_name, p.table_name), 'Change that lifecycle instead.'
                   FROM coldfront.partition_config AS p JOIN pg_namespace AS n ON n.nspname = p.schema_name JOIN pg_class AS c ON (c.relnamespace, c.relname) = (n.oid, p.table_name)
                  WHERE c.oid <> v_root AND (c.oid IN (SELECT pg_partition_ancestors(v_root)) OR v_root IN (SELECT pg_partition_ancestors(c.oid)));
    RETURN QUERY SELECT o.state, format('%s (index %s)', o.problem, indexrelid::regclass), o.hint
                   FROM pg_index, coldfront._obstacle_of(format('SELECT coldfront._check_index(%L)', indexrelid)) AS o WHERE indrelid = ANY (v_tables);
    RETURN QUERY SELECT '0A000', format('subscription %I writes to %s, which has an exclusion constraint and no primary key', s.subname, v_root), 'Add a primary key.'
                   FROM pg_subscription_rel AS r JOIN pg_subscription AS s ON s.oid = r.srsubid
                  WHERE (r.srrelid = v_root OR r.srrelid = ANY (v_tables))
                    AND (SELECT bool_or(indisexclusion) AND NOT bool_or(indisreplident OR (indisprimary AND indimmediate)) FROM pg_index WHERE indrelid = r.srrelid);
END
$$;

-- A session without a lock_timeout must not stall the others while it waits.
CREATE OR REPLACE FUNCTION coldfront._lock_for_cutoff(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF current_setting('lock_timeout') = '0' THEN
        PERFORM coldfront._lock_briefly(p_table::text, 'ACCESS EXCLUSIVE');
    END IF;
    PERFORM coldfront._lock_relation(p_table);
END
$$;

CREATE OR REPLACE FUNCTION coldfront._set_row_cutoff(p_table regclass, p_cutoff text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_foreign name := (coldfront._entry_of(p_table)).foreign_table;
BEGIN
    IF coldfront._is_below(coldfront._cold_option(v_foreign, 'cutoff'), p_cutoff, coldfront._time_type(p_table, coldfront._cold_option(v_foreign, 'time_column'))) THEN
        PERFORM coldfront._lock_for_cutoff(p_table);
        PERFORM coldfront._unguarded(format('ALTER FOREIGN TABLE coldfront_cold.%I OPTIONS (SET cutoff %L)', v_foreign, p_cutoff)), coldfront._forget_plans(p_table);
    END IF;
END
$$;

-- Gives a heap table an empty cold tier. Its storage is valid for the access method iceberg as it is, so no row is read.
CREATE OR REPLACE FUNCTION coldfront._add_cold_tier(p_table regclass, p_column name, p_cutoff text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_foreign name;
BEGIN
    SELECT coldfront._create_storage(n.nspname, c.relname, (
               SELECT jsonb_agg(jsonb_strip_nulls(jsonb_build_object('name', name, 'type', declared, 'collation', "collation")) ORDER BY "position")
                 FROM coldfront._stored_columns(p_table)), NULL, NULL) INTO v_foreign
      FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace WHERE c.oid = p_table;
    EXECUTE format('ALTER FOREIGN TABLE coldfront_cold.%I OPTIONS (ADD time_column %L, ADD cutoff %L)', v_foreign, p_column, p_cutoff);
    PERFORM coldfront._create_stubs(p_table), coldfront._note_indexed_columns(p_table, NULL);
    PERFORM coldfront._copy_statistics_settings(p_table, format('coldfront_cold.%I', v_foreign)::regclass);
END
$$;

CREATE OR REPLACE FUNCTION coldfront._switch_access_method(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._lock_for_cutoff(p_table);
    -- This changes nothing, but fails if a cursor or a deferred trigger of this session uses the table.
    EXECUTE format('ALTER TABLE %s SET ACCESS METHOD heap', p_table);
    UPDATE pg_class AS c SET relam = m.oid, reloptions = array_append(reloptions, 'has_cold_rows=true') FROM pg_am AS m WHERE c.oid = p_table AND m.amname = 'iceberg';
    INSERT INTO pg_depend SELECT 'pg_class'::regclass, p_table, 0, tableoid, oid, 0, 'n' FROM pg_am WHERE amname = 'iceberg';
END
$$;

-- Advances the cutoff of a table or a partition, and converts it if it is still a heap table. A superuser calls this for the owner.
CREATE OR REPLACE FUNCTION coldfront._advance_row_cutoff(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    v_config coldfront.partition_config := coldfront._row_lifecycle(p_table);
    v_entry  coldfront.tiered_views;
    v_cutoff text;
    v_is_new boolean;
BEGIN
    PERFORM coldfront._reject_on_standby(), coldfront._interrupt_autovacuum(p_table);
    -- This excludes DDL, but neither readers nor writers. The lake is changed before they have to wait.
    EXECUTE format('LOCK TABLE ONLY %s IN SHARE UPDATE EXCLUSIVE MODE', p_table);
    v_cutoff := coldfront._row_cutoff(v_config);
    v_is_new := NOT coldfront._keeps_hot_rows((coldfront._entry_of(p_table)).foreign_table);
    IF v_is_new THEN
        PERFORM coldfront._raise_obstacle(o) FROM coldfront._row_obstacles(v_config) AS o;
        PERFORM coldfront._add_cold_tier(p_table, v_config.time_column, v_cutoff);
        PERFORM coldfront._switch_access_method(p_table);
    END IF;
    v_entry := coldfront._entry_of(p_table);
    IF coldfront._cold_option(v_entry.foreign_table, 'time_column') <> v_config.time_column THEN
        RAISE EXCEPTION 'coldfront: % is already tiered by column %', p_table, quote_ident(coldfront._cold_option(v_entry.foreign_table, 'time_column'))
            USING ERRCODE = '55000', HINT = 'Call coldfront.untier_table() first.';
    END IF;
    PERFORM coldfront._set_row_cutoff(p_table, v_cutoff);
END
$$;

-- Follows the renaming of a time column, and rejects any other change of it. The lake still has the former columns.
CREATE OR REPLACE FUNCTION coldfront._follow_time_column(p_table regclass, p_renames jsonb, p_dropped text[]) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry  coldfront.tiered_views := coldfront._entry_of(p_table);
    v_column name := coldfront._cold_option(v_entry.foreign_table, 'time_column');
    v_config coldfront.partition_config;
BEGIN
    IF p_renames ? v_column THEN
        PERFORM coldfront._unguarded(format('ALTER FOREIGN TABLE coldfront_cold.%I OPTIONS (SET time_column %L)', v_entry.foreign_table, p_renames ->> v_column));
        v_config := coldfront._row_lifecycle(p_table);
        UPDATE coldfront.partition_config SET time_column = p_renames ->> v_column WHERE (schema_name, table_name) = (v_config.schema_name, v_config.table_name);
    ELSIF v_column = ANY (p_dropped) OR (SELECT count(DISTINCT atttypid) FROM pg_attribute
                                          WHERE attname = v_column AND attrelid IN (p_table, format('coldfront_cold.%I', v_entry.foreign_table)::regclass)) > 1 THEN
        PERFORM coldfront._refuse_row_tiers(v_entry, format('drop column %I or change its type', v_column));
    END IF;
END
$$;
-- Moves the partitions of a table one level down or up. DETACH and ATTACH would read all their rows under an exclusive lock,
-- and a partition cannot be detached while foreign keys refer to its rows. These functions therefore change PostgreSQL's
-- catalogs directly, and must be checked against every new major version. They need a superuser who has locked the tree.

CREATE OR REPLACE FUNCTION coldfront._invalidate_tree(p_table regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE pg_class SET relhassubclass = relhassubclass WHERE oid IN (SELECT relid FROM pg_partition_tree(p_table));
$$;

-- Makes a table look as if it had no partitions, until _show_partitions gets the result.
CREATE OR REPLACE FUNCTION coldfront._hide_partitions(p_table regclass) RETURNS pg_inherits[]
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_links pg_inherits[] := ARRAY(SELECT i FROM pg_inherits AS i WHERE inhparent = p_table);
BEGIN
    DELETE FROM pg_inherits WHERE inhparent = p_table;
    UPDATE pg_partitioned_table SET partdefid = 0 WHERE partrelid = p_table;
    PERFORM coldfront._invalidate_tree(p_table);
    RETURN v_links;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._show_partitions(p_links pg_inherits[], p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE pg_partitioned_table SET partdefid = c.oid FROM unnest(p_links) AS l JOIN pg_class AS c ON c.oid = l.inhrelid
     WHERE partrelid = p_table AND c.relpartbound::text LIKE '%:is_default true%';
    INSERT INTO pg_inherits SELECT inhrelid, p_table, inhseqno, inhdetachpending FROM unnest(p_links);
    UPDATE pg_class SET relhassubclass = true WHERE oid = p_table;
    PERFORM coldfront._invalidate_tree(p_table);
END
$$;

-- Makes hidden partitions, with their indexes, constraints and triggers, depend on p_table. That table is the parent or a
-- partition of their former parent, so each of its objects is the parent or a child of the one that it replaces.
CREATE OR REPLACE FUNCTION coldfront._reparent(p_links pg_inherits[], p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_partitions oid[] := ARRAY(SELECT inhrelid FROM unnest(p_links));
BEGIN
    WITH links (class, child, former, parent) AS (
        SELECT 'pg_class'::regclass, inhrelid, inhparent, p_table::oid FROM unnest(p_links)
        UNION ALL
        SELECT 'pg_class'::regclass, c.indexrelid, i.inhparent, p.indexrelid
          FROM pg_index AS c JOIN pg_inherits AS i ON i.inhrelid = c.indexrelid, pg_index AS p, pg_inherits AS tie
         WHERE c.indrelid = ANY (v_partitions) AND p.indrelid = p_table
           AND (tie.inhrelid, tie.inhparent) IN ((p.indexrelid, i.inhparent), (i.inhparent, p.indexrelid))
        UNION ALL
        -- A foreign key has one constraint for each partition on either side.
        SELECT 'pg_constraint'::regclass, c.oid, f.oid, p.oid
          FROM pg_constraint AS c JOIN pg_constraint AS f ON f.oid = c.conparentid JOIN pg_constraint AS p ON p.conparentid = f.oid OR p.oid = f.conparentid
         WHERE c.conrelid = ANY (v_partitions) AND (p.conrelid, p.confrelid) = (p_table, c.confrelid) AND f.conrelid <> c.conrelid
            OR c.confrelid = ANY (v_partitions) AND (p.conrelid, p.confrelid) = (c.conrelid, p_table) AND f.confrelid <> c.confrelid
        UNION ALL
        SELECT 'pg_trigger'::regclass, c.oid, f.oid, p.oid
          FROM pg_trigger AS c JOIN pg_trigger AS f ON f.oid = c.tgparentid JOIN pg_trigger AS p ON p.tgparentid = f.oid OR p.oid = f.tgparentid
         WHERE c.tgrelid = ANY (v_partitions) AND p.tgrelid = p_table),
    indexes AS (UPDATE pg_inherits SET inhparent = parent FROM links WHERE (class, child) = ('pg_class'::regclass, inhrelid)),
    parents AS (UPDATE pg_class SET relhassubclass = true WHERE oid IN (SELECT parent FROM links WHERE class = 'pg_class'::regclass)),
    -- An index that lacks some partitions stays invalid.
    invalid AS (UPDATE pg_index SET indisvalid = false WHERE indexrelid IN (
                    SELECT parent FROM links JOIN pg_index AS f ON (class, former) = ('pg_class'::regclass, f.indexrelid) WHERE NOT f.indisvalid)),
    constraints AS (UPDATE pg_constraint SET conparentid = parent FROM links WHERE (class, child) = ('pg_constraint'::regclass, oid)),
    triggers AS (UPDATE pg_trigger SET tgparentid = parent FROM links WHERE (class, child) = ('pg_trigger'::regclass, oid))
    UPDATE pg_depend SET refobjid = parent FROM links WHERE (classid, objid, refclassid, refobjid) = (class, child, class, former);
END
$$;

-- Partitions a table without partitions by one column, either by range or like the table p_like.
CREATE OR REPLACE FUNCTION coldfront._set_partition_key(p_table regclass, p_column name, p_like pg_partitioned_table) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_column pg_attribute := (SELECT a FROM pg_attribute AS a WHERE (attrelid, attname) = (p_table, p_column));
    v_class  oid := (SELECT o.oid FROM pg_opclass AS o JOIN pg_am AS m ON m.oid = opcmethod WHERE amname = 'btree' AND opcdefault AND opcintype = v_column.atttypid);
BEGIN
    DELETE FROM pg_partitioned_table WHERE partrelid = p_table;
    DELETE FROM pg_depend WHERE (classid, objid, refclassid, refobjid, deptype) = ('pg_class'::regclass, p_table, 'pg_class'::regclass, p_table, 'i');
    INSERT INTO pg_partitioned_table (partrelid, partstrat, partnatts, partdefid, partattrs, partclass, partcollation)
    VALUES (p_table, coalesce(p_like.partstrat, 'r'), 1, 0, v_column.attnum::text::int2vector,
            coalesce(p_like.partclass, v_class::text::oidvector), coalesce(p_like.partcollation, '0'));
    INSERT INTO pg_depend VALUES ('pg_class'::regclass, p_table, v_column.attnum, 'pg_class'::regclass, p_table, 0, 'i');
    PERFORM coldfront._invalidate_tree(p_table);
END
$$;

-- Drops the constraints with which foreign keys refer to a partition, so that it can be detached although they need its rows.
CREATE OR REPLACE FUNCTION coldfront._release_references(p_partition regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_key pg_constraint;
BEGIN
    FOR v_key IN SELECT * FROM pg_constraint WHERE confrelid = p_partition AND conparentid <> 0 LOOP
        PERFORM coldfront._lock_relation(v_key.conrelid);
        UPDATE pg_constraint SET (conparentid, coninhcount, conislocal) = (0, 0, true) WHERE oid = v_key.oid;
        DELETE FROM pg_depend WHERE (classid, objid) = ('pg_constraint'::regclass, v_key.oid) AND deptype IN ('i', 'P', 'S');
        EXECUTE format('ALTER TABLE %s DROP CONSTRAINT %I', v_key.conrelid::regclass, v_key.conname);
    END LOOP;
END
$$;
-- Conversion of a partitioned table to a tiered table, and back. 64_tier_tree.sql describes the result.

-- Returns the name of the hot table, such as _events for events. Names over 63 bytes are shortened deterministically.
CREATE OR REPLACE FUNCTION coldfront._hot_name(p_table text) RETURNS name
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN octet_length(p_table) < 63 THEN '_' || p_table
                ELSE '_' || left(regexp_replace(p_table, '[^\x20-\x7e]', '_', 'g'), 45) || '_' || left(md5(p_table), 16) END::name;
$$;

-- Returns the Iceberg partition terms. The engine's month() is slow for timestamptz, but pruning depends on it.
CREATE OR REPLACE FUNCTION coldfront._lake_partitioning(p_period text, p_key name, p_type text) RETURNS text[]
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN p_type IN ('integer', 'bigint', 'uuid') THEN '{}'::text[]
                ELSE ARRAY[format('%s(%s)', CASE p_period WHEN 'weekly' THEN 'day' WHEN 'daily' THEN 'day' WHEN 'hourly' THEN 'hour' ELSE 'month' END,
                                  coldfront._engine_ident(p_key))] END;
$$;

-- Chooses the Iceberg name for a table that is about to be tiered. Using its OID as the suffix ensures that
-- preparation, conversion and retries all choose the same name.
CREATE OR REPLACE FUNCTION coldfront._cold_tier_name(p_schema text, p_table text) RETURNS text
    LANGUAGE sql STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._new_lake_name(p_schema, p_table, coldfront._hot_table(p_schema, p_table)::oid::bigint);
$$;

-- Creates the empty Iceberg table and its foreign table. The token identifies the Iceberg table if a crash leaves it
-- behind.
CREATE OR REPLACE FUNCTION coldfront._create_cold_tier(p_schema text, p_table text, p_root regclass, p_period text, p_ref text, p_foreign name) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_key        record := coldfront._range_key(p_root);
    v_names      text[] := ARRAY(SELECT name::text FROM coldfront._columns(p_root) ORDER BY "position");
    v_types      text[] := ARRAY(SELECT coldfront._declared_type(p_root, name) FROM coldfront._columns(p_root) ORDER BY "position");
    v_storage    text := coldfront._lake_definition(v_names, v_types, '{}');
BEGIN
    PERFORM coldfront._claim_iceberg_lock(p_ref);
    PERFORM coldfront._exec_iceberg_with_claim(p_ref, format('CREATE TABLE %s (%s)%s WITH %s', p_ref, v_storage,
        coldfront._partition_clause(coldfront._lake_partitioning(p_period, v_key.key_column, v_key.key_type), v_names, v_types), coldfront._new_table_options(p_ref)));

    EXECUTE format('CREATE FOREIGN TABLE coldfront_cold.%I (%s) SERVER coldfront OPTIONS (namespace %L, table_name %L, relation %L)', p_foreign,
        (SELECT string_agg(format('%I %s', name, type) || coalesce(' COLLATE ' || "collation", ''), ', ' ORDER BY "position") FROM coldfront._columns(p_root)),
        coldfront._lake_name(p_schema), (parse_ident(p_ref))[3], p_schema || '.' || p_table);
END
$$;

-- Converts a configured table, or returns false if it is already tiered. The caller sets a short lock_timeout.
CREATE OR REPLACE FUNCTION coldfront._tier_convert(p_schema text, p_table text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_config    coldfront.partition_config;
    v_root      regclass;
    v_key       record;
    v_ref       text := coldfront._table_ref(coldfront._lake_name(p_schema), coldfront._cold_tier_name(p_schema, p_table));
    v_foreign   name := coldfront._foreign_table_name(p_schema, p_table);
    v_hot       name := coldfront._hot_name(p_table);
    v_name      text := format('%I.%I', p_schema, p_table);
    v_columns   text;
    v_other     text;
BEGIN
    PERFORM coldfront._reject_on_standby();
    SELECT * INTO STRICT v_config FROM coldfront.partition_config WHERE schema_name = p_schema AND table_name = p_table;
    v_root := coldfront._hot_table(p_schema, p_table);
    IF EXISTS (SELECT FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table) THEN
        PERFORM coldfront._convert_if_view(coldfront._entry_of(v_name::regclass));
        -- Validate anything that was added to the partitions after the conversion.
        PERFORM coldfront._check_tree(p_schema, p_table, v_root);
        PERFORM coldfront._check_tierable(p_schema, p_table, v_root);
        RETURN false;
    END IF;
    IF getdatabaseencoding() <> 'UTF8' THEN
        RAISE EXCEPTION 'coldfront: cold tables require database encoding UTF8, not %', getdatabaseencoding() USING ERRCODE = '0A000';
    END IF;
    PERFORM coldfront._check_tree(p_schema, p_table, v_root);
    PERFORM coldfront._check_tierable(p_schema, p_table, v_root);
    -- Archiving creates triggers on the partitions, detaches them and drops them, which requires ownership.
    SELECT format('%s belongs to %I', c.oid::regclass, pg_get_userbyid(c.relowner)) INTO v_other
      FROM pg_partition_tree(v_root) AS t JOIN pg_class AS c ON c.oid = t.relid WHERE NOT pg_has_role(c.relowner, 'USAGE') LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: % cannot be archived by role % because %', v_name, quote_ident(current_user), v_other USING ERRCODE = '42501',
            HINT = 'Make the role a member of the owning role, or make the table''s owner the owner of all partitions.';
    END IF;
    IF to_regclass(format('%I.%I', p_schema, v_hot)) IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot convert % to a tiered table because the name %.% is taken', v_name, quote_ident(p_schema), quote_ident(v_hot)
            USING ERRCODE = '42P07', HINT = 'Rename that relation. The hot table needs this name.';
    END IF;
    v_key := coldfront._range_key(v_root);
    v_columns := coldfront._query_of_nothing(v_root);
    PERFORM coldfront._create_cold_tier(p_schema, p_table, v_root, v_config.period, v_ref, v_foreign);

    PERFORM coldfront._interrupt_autovacuum(v_root);
    PERFORM coldfront._lock_out(v_root, v_root);
    PERFORM coldfront._check_tree(p_schema, p_table, v_root), coldfront._check_tierable(p_schema, p_table, v_root);
    IF v_columns <> coldfront._query_of_nothing(v_root) THEN
        RAISE EXCEPTION 'coldfront: columns of % changed during conversion', v_name USING ERRCODE = '40001', HINT = 'The next archiver pass will convert the table.';
    END IF;
    INSERT INTO coldfront.tiered_views (schema_name, table_name, iceberg_table, foreign_table, hot_table, is_iceberg_only)
    VALUES (p_schema, p_table, v_ref, v_foreign, v_hot, false);
    INSERT INTO coldfront.archive_watermark (schema_name, table_name, partition_column, cutoff)
    VALUES (p_schema, p_table, v_key.key_column, coldfront._key_min(v_key.key_type));
    PERFORM coldfront._for_owner(v_root, '_split_tiers');
    RETURN true;
END
$$;
COMMENT ON FUNCTION coldfront._tier_convert IS 'Gives a partitioned table a hot and a cold tier';

-- Records a token for the existing or future Iceberg table, and drops an empty table that a crashed conversion left
-- behind. This runs in a separate transaction before the conversion.
CREATE OR REPLACE FUNCTION coldfront._tier_prepare(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref   text := (SELECT iceberg_table FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table);
    v_new   text := coldfront._table_ref(coldfront._lake_name(p_schema), coldfront._cold_tier_name(p_schema, p_table));
    v_token text;
    v_rows  bigint;
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF v_ref IS NULL THEN
        PERFORM coldfront._free_lake_name(v_new);
        PERFORM coldfront._create_namespace(coldfront._lake_name(p_schema));
        v_token := coldfront._lake_token(v_new);
        IF v_token IS NOT NULL AND NOT coldfront._is_foreign(v_new, v_token) THEN
            SELECT (r ->> 'n')::bigint INTO v_rows FROM coldfront.query(format('SELECT count(*) AS n FROM %s', v_new)) AS r;
            IF v_rows = 0 THEN
                -- A table that has snapshots keeps its files, in case an earlier one has rows.
                PERFORM coldfront._drop_lake_table(v_new, p_purge => coldfront._lake_head(v_new) IS NULL);
            END IF;
        END IF;
    END IF;
    IF NOT EXISTS (SELECT FROM coldfront.lake_token WHERE iceberg_table = coalesce(v_ref, v_new)) THEN
        PERFORM coldfront._note_token(coalesce(v_ref, v_new));
    END IF;
END
$$;

-- Raises an error if ending tiering would discard cold rows. Even after a restore, an archiver pass may have archived
-- rows again.
CREATE OR REPLACE FUNCTION coldfront._refuse_to_lose_rows(p_entry coldfront.tiered_views) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name   text := format('%I.%I', p_entry.schema_name, p_entry.table_name);
    v_key    record := coldfront._range_key(coldfront._hot_table(p_entry.schema_name, p_entry.table_name));
    v_cutoff text;
    v_rows   bigint;
BEGIN
    SELECT cutoff INTO v_cutoff FROM coldfront.archive_watermark
     WHERE schema_name = p_entry.schema_name AND table_name = p_entry.table_name;
    EXECUTE format('SELECT count(*) FROM coldfront_cold.%I WHERE %I < %L::%s', p_entry.foreign_table, v_key.key_column, v_cutoff, v_key.key_type)
       INTO v_rows;
    IF v_rows > 0 THEN
        RAISE EXCEPTION 'coldfront: % has % cold rows, which would be lost', v_name, v_rows USING ERRCODE = '55000',
            HINT = format('To keep them, run coldfront-archiver set --table %1$s --enabled false, then coldfront-archiver restore --table %1$s --from=-infinity. '
                          'To discard them, pass p_purge = true.', quote_literal(v_name));
    END IF;
EXCEPTION WHEN undefined_table THEN
    -- The Iceberg table no longer exists.
    RETURN;
END
$$;


-- Ends tiering. The cold tier is dropped with its rows, and the table gets its partitions back. DROP TABLE passes NULL for
-- p_purge, which keeps the files for the recovery window, and then drops the whole tree itself.
CREATE OR REPLACE FUNCTION coldfront._untier(p_entry coldfront.tiered_views, p_purge boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table        regclass := coldfront._view_of(p_entry);
    v_name         text := format('%I.%I', p_entry.schema_name, p_entry.table_name);
    v_lock_timeout text := current_setting('lock_timeout');
    v_purge        boolean := coalesce(p_purge, coldfront._recovery_window() = '0');
    v_spared       boolean;
BEGIN
    -- A session that waits for an exclusive lock stalls every reader and writer, so limit the wait.
    IF v_lock_timeout = '0' THEN
        PERFORM set_config('lock_timeout', '100ms', true);
    END IF;
    PERFORM coldfront._convert_if_view(p_entry);
    EXECUTE format('LOCK TABLE %s IN ACCESS EXCLUSIVE MODE', v_name);
    PERFORM coldfront._claim_iceberg_lock(p_entry.iceberg_table);
    v_spared := coldfront._drop_spares(p_entry.iceberg_table, p_purge IS NOT FALSE);
    PERFORM coldfront._refuse_undrained(p_entry.foreign_table, v_name) WHERE v_spared AND NOT p_purge;
    IF NOT (v_purge OR v_spared OR coldfront._is_lost(p_entry.iceberg_table)) THEN
        PERFORM coldfront._refuse_to_lose_rows(p_entry) WHERE NOT p_purge;
        PERFORM coldfront._keep_table(p_entry, i.uuid, coldfront._lake_token(p_entry.iceberg_table), p_purge IS NULL,
                    CASE WHEN p_purge IS NULL THEN 'It was the cold tier of a tiered table, whose hot rows were dropped with it.'
                         ELSE 'It was the cold tier of a tiered table, and had no visible rows.' END)
           FROM coldfront._identify(p_entry.iceberg_table) AS i;
    END IF;
    PERFORM coldfront._attempt_abandon(attempt_id) FROM coldfront.archive_attempt WHERE schema_name = p_entry.schema_name AND table_name = p_entry.table_name;
    IF p_purge IS NOT NULL THEN
        PERFORM coldfront._release_hot_table(p_entry);
        PERFORM coldfront._for_owner(v_table, '_join_tiers');
    END IF;
    DELETE FROM coldfront.tiered_views WHERE schema_name = p_entry.schema_name AND table_name = p_entry.table_name;
    DELETE FROM coldfront.partition_config WHERE schema_name = p_entry.schema_name AND table_name = p_entry.table_name;
    -- Autovacuum may have the delta, and yields only after deadlock_timeout.
    PERFORM set_config('lock_timeout', v_lock_timeout, true);
    PERFORM coldfront._drop_delta(p_entry.foreign_table, true), coldfront._forget_drains(p_entry.iceberg_table);
    EXECUTE format('DROP FOREIGN TABLE coldfront_cold.%I', p_entry.foreign_table);
    IF v_spared THEN
        RAISE NOTICE 'coldfront: ended tiering of %; its Iceberg table % belongs to another database and was kept', v_name, p_entry.iceberg_table;
    ELSIF coldfront._drop_lake_table(p_entry.iceberg_table, v_purge) THEN
        RAISE NOTICE 'coldfront: dropped the cold tier of %; the table has its hot rows only', v_name;
    ELSE
        RAISE NOTICE 'coldfront: ended tiering of %; its Iceberg table % was already missing from the catalog', v_name, p_entry.iceberg_table;
    END IF;
END
$$;
-- The tree of a tiered table:
--
--     events                partitioned by range at the cutoff
--         _events_cold      a real table, up to the cutoff
--         _events           the hot table, from the cutoff, with the partition key and the partitions that events had

-- Calls _split_tiers, _join_tiers, _release_references or _delete_expired as a superuser, if the user owns the table.
CREATE OR REPLACE FUNCTION coldfront._for_owner(p_table oid, p_function text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_for_owner_wrapper';

-- Runs a statement that evaluates the expressions of a table as its owner, and returns the number of changed rows.
CREATE OR REPLACE FUNCTION coldfront._as_owner(p_table oid, p_statement text) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_as_owner_wrapper';

-- Runs DDL that can evaluate the expressions of a table as its owner. If the owner lacks p_privilege on the schema, the current
-- user runs it, provided that the expressions are harmless.
CREATE OR REPLACE FUNCTION coldfront._alter_as_owner(p_table regclass, p_statement text, p_privilege text DEFAULT 'USAGE') RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF (SELECT has_schema_privilege(relowner, relnamespace, 'USAGE') AND has_schema_privilege(relowner, relnamespace, p_privilege) FROM pg_class WHERE oid = p_table) THEN
        PERFORM coldfront._as_owner(p_table, p_statement);
    ELSE
        PERFORM coldfront._refuse_running_code(p_table, p_table::text);
        EXECUTE p_statement;
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._move_cutoff(p_table oid, p_cutoff text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_move_cutoff_wrapper';

-- Moves the cutoff in both archive_watermark and the partition bounds, and publishes the change to the mesh.
CREATE OR REPLACE FUNCTION coldfront._set_cutoff(p_schema text, p_table text, p_cutoff text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE coldfront.archive_watermark SET cutoff = p_cutoff, updated_at = now() WHERE schema_name = p_schema AND table_name = p_table;
    PERFORM coldfront._move_cutoff(format('%I.%I', p_schema, p_table)::regclass, p_cutoff);
    PERFORM coldfront._publish_relation(iceberg_table) FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
END
$$;

-- Creates an empty table that can become a tier. Only its owner has privileges on it, because the policies of the tiered
-- table do not apply to it.
CREATE OR REPLACE FUNCTION coldfront._new_tier(p_table regclass, p_name name, p_clause text) RETURNS regclass
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET default_tablespace = '' AS $$
DECLARE
    v_tier regclass := coldfront._create_like(p_table, p_name, p_clause);
BEGIN
    IF (SELECT relacl IS NOT NULL FROM pg_class WHERE oid = v_tier) THEN
        PERFORM coldfront._revoke_all(v_tier);
        EXECUTE format('GRANT ALL ON %s TO %s', v_tier, (SELECT relowner::regrole FROM pg_class WHERE oid = v_tier));
    END IF;
    RETURN v_tier;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._attach_hot_table(p_table regclass, p_hot regclass, p_cutoff text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._alter_as_owner(p_table, format('ALTER TABLE %s ATTACH PARTITION %s FOR VALUES FROM (%L) TO (MAXVALUE)', p_table, p_hot, p_cutoff));
$$;

-- Creates the cold partition without reading the lake. The caller creates its delta.
CREATE OR REPLACE FUNCTION coldfront._add_cold_partition(p_table regclass, p_cutoff text) RETURNS regclass
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views := coldfront._entry_of(p_table);
    v_cold  regclass := coldfront._new_tier(p_table, coldfront._unused_name(v_entry.schema_name, coldfront._hot_name(v_entry.table_name || '_cold')), 'USING iceberg');
BEGIN
    UPDATE pg_class SET reloptions = '{has_cold_rows=true}' WHERE oid = v_cold;
    PERFORM coldfront._on_heap_part(v_cold, format('SELECT coldfront._alter_as_owner(%L, %L)', p_table,
        format('ALTER TABLE %s ATTACH PARTITION %s FOR VALUES FROM (MINVALUE) TO (%L)', p_table, v_cold, p_cutoff)), false);
    -- Without a replica identity, PostgreSQL would refuse UPDATE and DELETE if the table is published or subscribed.
    PERFORM coldfront._on_heap_part(v_cold, format('ALTER TABLE %s REPLICA IDENTITY %s', v_cold, coalesce(i, 'FULL')), false) FROM coldfront._inherited_identity(v_cold) AS i
      WHERE i IS NOT NULL OR NOT EXISTS (SELECT FROM pg_index WHERE indrelid = v_cold AND indisprimary AND indimmediate);
    RETURN v_cold;
END
$$;

-- pg_partman reads the partitions of the table that its configuration names, so that must be their parent.
CREATE OR REPLACE FUNCTION coldfront._redirect_partman(p_schema name, p_from name, p_to name) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._as_owner(c.oid, format('UPDATE %s SET parent_table = %L WHERE parent_table = %L', c.oid::regclass, p_schema || '.' || p_to, p_schema || '.' || p_from))
      FROM pg_extension JOIN pg_class AS c ON (relnamespace, relname) = (extnamespace, 'part_config') WHERE extname = 'pg_partman';
$$;

-- Puts the two tiers between a newly registered table and its partitions.
CREATE OR REPLACE FUNCTION coldfront._split_tiers(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    v_entry coldfront.tiered_views := coldfront._entry_of(p_table);
    v_key   record := coldfront._range_key(p_table);
    v_hot   regclass := coldfront._new_tier(p_table, v_entry.hot_table, 'PARTITION BY ' || pg_get_partkeydef(p_table));
    v_links pg_inherits[] := coldfront._hide_partitions(p_table);
    v_cold  regclass;
BEGIN
    PERFORM coldfront._set_partition_key(p_table, v_key.key_column, NULL);
    PERFORM coldfront._attach_hot_table(p_table, v_hot, coldfront._key_min(v_key.key_type));
    PERFORM coldfront._reparent(v_links, v_hot);
    PERFORM coldfront._show_partitions(v_links, v_hot);
    v_cold := coldfront._add_cold_partition(p_table, coldfront._key_min(v_key.key_type));
    PERFORM coldfront._create_stubs(v_cold), coldfront._mark_write_path(v_entry.foreign_table, 'lake'), coldfront._note_indexed_columns(v_cold, NULL);
    PERFORM coldfront._redirect_partman(v_entry.schema_name, v_entry.table_name, v_entry.hot_table);
END
$$;

-- Returns the statement that creates an index, or its constraint, on another table. PostgreSQL chooses the name if it is NULL.
CREATE OR REPLACE FUNCTION coldfront._index_statement(p_index oid, p_table text, p_name name) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
    SELECT coalesce((SELECT format('ALTER TABLE %s ADD %s %s', p_table, 'CONSTRAINT ' || quote_ident(p_name), pg_get_constraintdef(oid))
                       FROM pg_constraint WHERE conindid = p_index AND contype IN ('p', 'u', 'x')),
                    format('%s %s ON %s %s', command, quote_ident(p_name), p_table,
                           substr(pg_get_indexdef(p_index), length(format('%s %I ON ONLY %s ', command, relname, indrelid::regclass)))))
      FROM pg_index JOIN pg_class ON oid = indexrelid, concat('CREATE ', CASE WHEN indisunique THEN 'UNIQUE ' END, 'INDEX') AS command
     WHERE indexrelid = p_index;
$$;

-- Returns the child of an index on the hot table. If the index was created with ONLY, both tiers get their children first.
CREATE OR REPLACE FUNCTION coldfront._hot_index(p_index oid, p_hot oid, p_cold oid) RETURNS oid
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_tier  regclass;
    v_known oid[];
    v_child regclass;
BEGIN
    FOREACH v_tier IN ARRAY ARRAY[p_cold, p_hot] LOOP
        v_child := (SELECT inhrelid FROM pg_inherits JOIN pg_index ON indexrelid = inhrelid WHERE inhparent = p_index AND indrelid = v_tier);
        CONTINUE WHEN v_child IS NOT NULL;
        v_known := ARRAY(SELECT indexrelid FROM pg_index WHERE indrelid = v_tier);
        EXECUTE coldfront._index_statement(p_index, 'ONLY ' || v_tier, NULL);
        v_child := (SELECT indexrelid FROM pg_index WHERE indrelid = v_tier AND indexrelid <> ALL (v_known));
        EXECUTE format('ALTER INDEX %s ATTACH PARTITION %s', p_index::regclass, v_child);
    END LOOP;
    RETURN v_child;
END
$$;

-- Gives a table the indexes, constraints and statistics objects that only its hot table has, with their names and comments.
-- PostgreSQL then attaches those of the hot table, which must be the only partition and have its own ones hidden.
CREATE OR REPLACE FUNCTION coldfront._lift_definition(p_hot regclass, p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off SET extra_float_digits = 3 AS $$
DECLARE
    v_schema name := (coldfront._entry_of(p_table)).schema_name;
    v_item   record;
BEGIN
    FOR v_item IN
        -- PostgreSQL cannot attach the index of an exclusion constraint.
        SELECT 1 AS step, format('ALTER INDEX %s RENAME TO %I', c.oid::regclass, coldfront._unused_name(v_schema, coldfront._hot_name(c.relname))) AS removal,
               coldfront._index_statement(c.oid, p_table::text, c.relname) AS creation,
               (SELECT format('COMMENT ON INDEX %s IS %L', c.oid::regclass, d) FROM obj_description(c.oid, 'pg_class') AS d WHERE d IS NOT NULL) AS comment
          FROM pg_index JOIN pg_class AS c ON c.oid = indexrelid WHERE indrelid = p_hot AND NOT c.relispartition AND NOT indisexclusion
        UNION ALL
        SELECT 2, NULL, CASE WHEN contype IN ('c', 'f') THEN format('ALTER TABLE %s ADD CONSTRAINT %I %s', p_table, conname,
                            CASE contype WHEN 'c' THEN coldfront._check_definition(oid, p_table) ELSE pg_get_constraintdef(oid) END) END,
               (SELECT format('COMMENT ON CONSTRAINT %I ON %s IS %L', conname, p_table, d) FROM obj_description(oid, 'pg_constraint') AS d WHERE d IS NOT NULL)
          FROM pg_constraint WHERE conrelid = p_hot AND contype IN ('c', 'f', 'p', 'u') AND coninhcount = 0
        UNION ALL
        SELECT 3, format('DROP STATISTICS %s', name), left(pg_get_statisticsobjdef(oid), -length(p_hot::text)) || p_table,
               format('ALTER STATISTICS %s OWNER TO %s', name, stxowner::regrole)
          FROM pg_statistic_ext, format('%s.%I', stxnamespace::regnamespace, stxname) AS name WHERE stxrelid = p_hot
        ORDER BY 1
    LOOP
        PERFORM coldfront._unguarded(v_item.removal);
        -- Only a CHECK constraint and the input of a literal can run the owner's code as the current user.
        IF v_item.creation ~ ' CHECK \(' OR strpos(v_item.creation, '''') > 0 THEN
            PERFORM coldfront._alter_as_owner(p_hot, v_item.creation, CASE v_item.step WHEN 2 THEN 'USAGE' ELSE 'CREATE' END);
        ELSE
            PERFORM coldfront._unguarded(v_item.creation);
        END IF;
        PERFORM coldfront._unguarded(v_item.comment);
    END LOOP;
END
$$;

-- Makes the views, functions and publications that name the hot table name the whole table.
CREATE OR REPLACE FUNCTION coldfront._release_hot_table(p_entry coldfront.tiered_views) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table      regclass := coldfront._view_of(p_entry);
    v_hot        regclass := coldfront._hot_table(p_entry.schema_name, p_entry.table_name);
    v_statements text[];
    v_statement  text;
BEGIN
    -- The definitions are read while the hot table has the table's name.
    PERFORM coldfront._unguarded(format('ALTER TABLE %s RENAME TO %I', v_table, coldfront._aside_name(p_entry.schema_name, p_entry.table_name)));
    PERFORM coldfront._unguarded(format('ALTER TABLE %s RENAME TO %I', v_hot, p_entry.table_name));
    v_statements := ARRAY(
        SELECT statement FROM coldfront._dependents(v_hot)
        UNION ALL
        SELECT format('ALTER PUBLICATION %I ADD TABLE %s %s %s', pubname, v_hot,
                      (SELECT '(' || string_agg(quote_ident(attname), ', ') || ')' FROM pg_attribute WHERE attrelid = v_hot AND attnum = ANY (prattrs)),
                      'WHERE (' || pg_get_expr(prqual, prrelid) || ')')
          FROM pg_publication_rel AS r JOIN pg_publication AS p ON p.oid = prpubid
         WHERE prrelid = v_hot AND NOT EXISTS (SELECT FROM pg_publication_rel AS o WHERE (o.prpubid, o.prrelid) = (p.oid, v_table)));
    PERFORM coldfront._unguarded(format('ALTER TABLE %s RENAME TO %I', v_hot, p_entry.hot_table));
    PERFORM coldfront._unguarded(format('ALTER TABLE %s RENAME TO %I', v_table, p_entry.table_name));
    FOREACH v_statement IN ARRAY v_statements LOOP
        EXECUTE v_statement;
    END LOOP;
END
$$;

-- Rejects the removal of a partition if a foreign key refers to one of its rows.
CREATE OR REPLACE FUNCTION coldfront._refuse_referenced_rows(p_partition regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_key   record;
    v_found boolean;
BEGIN
    FOR v_key IN SELECT p.conname, k.conrelid::regclass AS child,
                        (SELECT string_agg(format('p.%I OPERATOR(%s.%s) c.%I', a.attname, o.oprnamespace::regnamespace, o.oprname, b.attname), ' AND ')
                           FROM unnest(k.confkey, k.conpfeqop, k.conkey) AS u (parent, operator, child), pg_attribute AS a, pg_operator AS o, pg_attribute AS b
                          WHERE (a.attrelid, a.attnum, o.oid, b.attrelid, b.attnum) = (k.confrelid, u.parent, u.operator, k.conrelid, u.child)) AS condition
                   FROM pg_constraint AS k JOIN pg_constraint AS p ON p.oid = k.conparentid WHERE k.confrelid = p_partition LOOP
        EXECUTE format('LOCK %s IN SHARE MODE', v_key.child);
        EXECUTE format('SELECT EXISTS (SELECT FROM %s AS p JOIN %s AS c ON %s)', p_partition, v_key.child, v_key.condition) INTO v_found;
        IF v_found THEN
            RAISE EXCEPTION 'coldfront: cannot remove % because foreign key % of % refers to its rows', p_partition, quote_ident(v_key.conname), v_key.child
                USING ERRCODE = '23503', HINT = 'Delete the rows that refer to them first, or restore the cold rows of a tiered table.';
        END IF;
    END LOOP;
END
$$;

-- Checks and releases the foreign keys that refer to a partition with real tables, if DETACH cannot because there are several.
CREATE OR REPLACE FUNCTION coldfront._before_detach(p_partition regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF (SELECT count(*) FROM pg_constraint WHERE confrelid = p_partition AND conparentid <> 0) < 2 THEN
        RETURN;
    ELSIF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE EXCEPTION 'coldfront: detaching % requires isolation level READ COMMITTED', p_partition
            USING ERRCODE = '25001', DETAIL = 'More than one foreign key refers to the partition.';
    END IF;
    EXECUTE format('LOCK ONLY %s, %s', (SELECT inhparent::regclass FROM pg_inherits WHERE inhrelid = p_partition), p_partition);
    PERFORM coldfront._refuse_referenced_rows(p_partition), coldfront._release_references(p_partition);
END
$$;

-- Rejects the removal of a list partition of a hot table, or of its rows, while it has cold rows, which would stay.
CREATE OR REPLACE FUNCTION coldfront._refuse_cold_branch(p_branch regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET extra_float_digits = 3 AS $$
DECLARE
    v_table  regclass := pg_partition_root(p_branch);
    v_entry  coldfront.tiered_views := coldfront._entry_of(v_table);
    v_hot    regclass := coldfront._hot_table(v_entry.schema_name, v_entry.table_name);
    v_column name := (coldfront._range_key(v_hot)).list_column;
    v_rows   text;
BEGIN
    EXECUTE format('LOCK TABLE %s IN ACCESS EXCLUSIVE MODE', v_table);
    -- A DEFAULT partition has the rows that no other one has.
    SELECT format(CASE WHEN bool_or(oid = p_branch) THEN '%s' ELSE '(%s) IS NOT TRUE' END, coalesce(min(test) FILTER (WHERE oid = p_branch), string_agg(test, ' OR '), 'false'))
      INTO v_rows
      FROM pg_inherits JOIN pg_class ON oid = inhrelid, substring(pg_get_expr(relpartbound, oid) FROM '^FOR VALUES IN (\(.*\))$') AS list,
           concat(quote_ident(v_column), ' IN ', list, CASE WHEN relpartbound::text LIKE '%:constisnull true%' THEN format(' OR %I IS NULL', v_column) END) AS test
     WHERE inhparent = v_hot AND list IS NOT NULL;
    IF v_column IS NOT NULL AND coldfront._as_owner(v_table, format('SELECT FROM %s WHERE %s LIMIT 1', coldfront._heap_part(v_entry.foreign_table), v_rows)) > 0 THEN
        RAISE EXCEPTION 'coldfront: partition % of % has cold rows, which this statement would leave in the table', p_branch, v_table
            USING ERRCODE = '55000', HINT = format('To delete all its rows, run DELETE FROM %s WHERE %s first.', v_table, v_rows);
    END IF;
END
$$;

-- Reverses _split_tiers. The cold partition is dropped, unless a foreign key refers to one of its rows.
CREATE OR REPLACE FUNCTION coldfront._join_tiers(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    v_entry  coldfront.tiered_views := coldfront._entry_of(p_table);
    v_hot    regclass := coldfront._hot_table(v_entry.schema_name, v_entry.table_name);
    v_key    pg_partitioned_table := (SELECT p FROM pg_partitioned_table AS p WHERE partrelid = v_hot);
    v_column name := (SELECT attname FROM pg_attribute WHERE (attrelid, attnum) = (v_hot, v_key.partattrs[0]));
    v_cold   regclass := coldfront._heap_part(v_entry.foreign_table);
    v_links  pg_inherits[];
    v_local  name := (SELECT min(conname) FROM pg_constraint WHERE conrelid = v_hot AND contype = 'x' AND conparentid = 0);
BEGIN
    IF v_local IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot end tiering of % because of the constraint % of %', p_table, quote_ident(v_local), v_hot
            USING ERRCODE = '2BP01', HINT = 'Drop it first, and create it again afterwards.';
    END IF;
    PERFORM coldfront._refuse_referenced_rows(v_cold), coldfront._release_references(v_cold);
    EXECUTE format('ALTER TABLE %s DETACH PARTITION %s; DROP TABLE %2$s', p_table, v_cold);
    v_links := coldfront._hide_partitions(v_hot);
    PERFORM coldfront._lift_definition(v_hot, p_table);
    PERFORM coldfront._reparent(v_links, p_table);
    EXECUTE format('ALTER TABLE %s DETACH PARTITION %s; DROP TABLE %2$s', p_table, v_hot);
    PERFORM coldfront._set_partition_key(p_table, v_column, v_key);
    PERFORM coldfront._show_partitions(v_links, p_table);
    PERFORM coldfront._redirect_partman(v_entry.schema_name, v_entry.hot_table, v_entry.table_name);
END
$$;
-- The steps that move a range to Iceberg, up to the cutover. All of them can be repeated safely: cold rows at or above
-- the cutoff are invisible, and an interrupted attempt restarts by removing the rows that it wrote.

-- Raises an error if a partition that is not archived with a range has, or could get, rows below its upper bound.
CREATE OR REPLACE FUNCTION coldfront._refuse_rows_left_behind(p_root regclass, p_bound text, p_name text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' SET row_security = off AS $$
DECLARE
    v_key   record := coldfront._range_key(p_root);
    v_leaf  regclass;
BEGIN
    EXECUTE format('SELECT leaf FROM coldfront._leaves($1) WHERE NOT is_default AND coalesce(lower_bound::%1$s < $2::%1$s, true)'
        ' AND coalesce(upper_bound::%1$s > $2::%1$s, true) LIMIT 1', v_key.key_type) INTO v_leaf USING p_root, p_bound;
    IF v_leaf IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: partition % of % extends across the new cutoff %', v_leaf, p_name, p_bound USING ERRCODE = 'XX001',
            HINT = 'It was attached during archiving. The range will be chosen again.';
    END IF;
    PERFORM coldfront._refuse_default_rows(p_root, p_name, p_bound);
END
$$;

CREATE OR REPLACE FUNCTION coldfront._refuse_default_rows(p_root regclass, p_name text, p_bound text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' SET row_security = off AS $$
DECLARE
    v_key   record := coldfront._range_key(p_root);
    v_leaf  regclass;
    v_found boolean;
BEGIN
    FOR v_leaf IN SELECT leaf FROM coldfront._leaves(p_root) WHERE is_default LOOP
        EXECUTE format('SELECT EXISTS (SELECT FROM %s WHERE %I < $1::%s)', v_leaf, v_key.key_column, v_key.key_type) INTO v_found USING p_bound;
        IF v_found THEN
            RAISE EXCEPTION 'coldfront: DEFAULT partition % of % has rows below the new cutoff %', v_leaf, p_name, p_bound USING ERRCODE = '55000',
                HINT = 'Archiving cannot continue until they have been moved to range partitions.';
        END IF;
    END LOOP;
END
$$;

-- Returns the upper bound of the next range to archive, or NULL if nothing is due. This is the oldest partition bound
-- after p_after (by default, the cutoff) that is past the hot period and that no partition straddles.
CREATE OR REPLACE FUNCTION coldfront._next_cutoff(p_schema text, p_table text, p_after text DEFAULT NULL) RETURNS text
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_config coldfront.partition_config;
    v_root   regclass := coldfront._hot_table(p_schema, p_table);
    v_key    record := coldfront._range_key(v_root);
    v_cutoff text := coalesce((SELECT cutoff FROM coldfront.archive_watermark WHERE schema_name = p_schema AND table_name = p_table),
                              coldfront._key_min(v_key.key_type));
    v_next   text;
BEGIN
    SELECT * INTO STRICT v_config FROM coldfront.partition_config WHERE schema_name = p_schema AND table_name = p_table;
    EXECUTE format($q$
        WITH leaf AS (SELECT lower_bound::%1$s AS lo, upper_bound::%1$s AS hi FROM coldfront._leaves($1) WHERE NOT is_default)
        SELECT c.hi::text FROM leaf c
         WHERE c.hi > $2::%1$s AND c.hi <= $3::%1$s
           AND NOT EXISTS (SELECT FROM leaf x WHERE coalesce(x.lo < c.hi, true) AND coalesce(x.hi > c.hi, true))
         ORDER BY c.hi LIMIT 1 $q$, v_key.key_type)
      INTO v_next USING v_root, coalesce(p_after, v_cutoff),
           coldfront._key_at(now() - v_config.hot_period, v_key.key_type, v_config);
    RETURN v_next;
END
$$;

-- Returns the attached partitions that end between two bounds. The hot table admits no rows below the cutoff.
CREATE OR REPLACE FUNCTION coldfront._leaves_between(p_root regclass, p_type text, p_lower text, p_upper text) RETURNS oid[]
    LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_leaves oid[];
BEGIN
    EXECUTE format($q$ SELECT coalesce(array_agg(leaf::oid ORDER BY leaf::oid), '{}') FROM coldfront._leaves($1)
        WHERE upper_bound::%1$s > $2::%1$s AND upper_bound::%1$s <= $3::%1$s $q$, p_type) INTO v_leaves USING p_root, p_lower, p_upper;
    RETURN v_leaves;
END
$$;

-- Returns the details of an attempt that all its steps need.
CREATE OR REPLACE FUNCTION coldfront._attempt(p_attempt bigint, OUT a coldfront.archive_attempt, OUT root regclass, OUT key_column name, OUT key_type text,
        OUT cold text, OUT iceberg_table text, OUT capture text, OUT columns text, OUT capture_columns text, OUT content text, OUT hot text, OUT range text)
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    SELECT * INTO a FROM coldfront.archive_attempt WHERE attempt_id = p_attempt;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: archive attempt % was abandoned', p_attempt USING ERRCODE = 'XX001',
            HINT = 'The table''s lifecycle was removed concurrently, or another archiver took over.';
    END IF;
    SELECT * INTO STRICT v_entry FROM coldfront.tiered_views WHERE schema_name = a.schema_name AND table_name = a.table_name;
    root := coldfront._hot_table(a.schema_name, a.table_name);
    SELECT k.key_column, k.key_type INTO key_column, key_type FROM coldfront._range_key(root) AS k;
    cold := format('coldfront_cold.%I', v_entry.foreign_table);
    iceberg_table := v_entry.iceberg_table;
    capture := format('coldfront_archive.capture_%s', p_attempt);
    SELECT string_agg(quote_ident(name), ', ' ORDER BY "position"),
           string_agg('c' || "position" || ' AS ' || quote_ident(name), ', ' ORDER BY "position")
      INTO columns, capture_columns FROM coldfront._columns(root);
    content := coldfront._row_content(root);
    -- The heap rows of the range, as a table expression.
    SELECT '(' || coalesce(string_agg(format('SELECT %s FROM %s', columns, l::regclass), ' UNION ALL '),
                           format('SELECT %s FROM %s WHERE false', columns, root)) || ')' INTO hot
      FROM unnest(a.leaves) AS l WHERE EXISTS (SELECT FROM pg_class WHERE oid = l);
    range := format('%1$I >= %2$L::%4$s AND %1$I < %3$L::%4$s', key_column, a.lower_bound, a.upper_bound, key_type);
END
$$;

-- Starts an attempt to archive up to a bound, or resumes an earlier one. The caller sets a short lock_timeout.
CREATE OR REPLACE FUNCTION coldfront._attempt_open(p_schema text, p_table text, p_upper text) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_root   regclass := coldfront._hot_table(p_schema, p_table);
    v_key    record := coldfront._range_key(v_root);
    v_lower  text;
    v_leaves oid[];
    v_hash   text := coldfront._columns_hash(v_root);
    v_old    coldfront.archive_attempt;
    v_id     bigint;
    v_names  text;
    v_values text[];
BEGIN
    PERFORM coldfront._reject_on_standby();
    PERFORM coldfront._note_token(iceberg_table) FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    SELECT cutoff INTO STRICT v_lower FROM coldfront.archive_watermark WHERE schema_name = p_schema AND table_name = p_table;
    PERFORM coldfront._refuse_rows_left_behind(v_root, p_upper, format('%I.%I', p_schema, p_table));
    v_leaves := coldfront._leaves_between(v_root, v_key.key_type, v_lower, p_upper);
    FOR v_old IN SELECT * FROM coldfront.archive_attempt WHERE schema_name = p_schema AND table_name = p_table AND phase <> 'cut_over' LOOP
        IF (v_old.lower_bound, v_old.upper_bound, v_old.leaves, v_old.columns_hash) = (v_lower, p_upper, v_leaves, v_hash) THEN
            UPDATE coldfront.archive_attempt SET phase = 'watching' WHERE attempt_id = v_old.attempt_id;
            RETURN v_old.attempt_id;
        END IF;
        PERFORM coldfront._attempt_abandon(v_old.attempt_id);
    END LOOP;

    INSERT INTO coldfront.archive_attempt (schema_name, table_name, lower_bound, upper_bound, leaves, phase, columns_hash)
    VALUES (p_schema, p_table, v_lower, p_upper, v_leaves, 'watching', v_hash) RETURNING attempt_id INTO v_id;
    SELECT string_agg(format('c%s %s', "position", type) || coalesce(' COLLATE ' || "collation", ''), ', ' ORDER BY "position"),
           -- Always quote the names, because PL/pgSQL has more keywords than SQL.
           ARRAY[string_agg('OLD."' || replace(name, '"', '""') || '"', ', ' ORDER BY "position"),
                 string_agg('NEW."' || replace(name, '"', '""') || '"', ', ' ORDER BY "position"),
                 string_agg(quote_ident(name), ', ' ORDER BY "position")]
      INTO v_names, v_values FROM coldfront._columns(v_root);
    EXECUTE format('CREATE TABLE coldfront_archive.capture_%s ("coldfront sign" smallint NOT NULL, %s) USING heap', v_id, v_names);
    -- A FOR ALL TABLES publication includes this table and must be able to replicate its deletes.
    EXECUTE format('ALTER TABLE coldfront_archive.capture_%s REPLICA IDENTITY FULL', v_id);
    -- The function is SECURITY DEFINER so that writers need no privileges on the capture table. TRUNCATE is captured as
    -- a delete of every row. In a restored dump the partitions have different OIDs and are not being archived, so
    -- nothing is captured.
    EXECUTE format('CREATE FUNCTION coldfront_archive.capture_%s() RETURNS trigger LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS %L',
        v_id, format($f$
        BEGIN
            IF TG_RELID <> ALL (%5$L::oid[]) THEN
                RETURN NULL;
            END IF;
            CASE TG_OP
            WHEN 'INSERT' THEN INSERT INTO coldfront_archive.capture_%1$s VALUES (1, %3$s);
            WHEN 'DELETE' THEN INSERT INTO coldfront_archive.capture_%1$s VALUES (-1, %2$s);
            WHEN 'UPDATE' THEN INSERT INTO coldfront_archive.capture_%1$s VALUES (-1, %2$s), (1, %3$s);
            ELSE EXECUTE format('INSERT INTO coldfront_archive.capture_%1$s SELECT -1, %%s FROM %%I.%%I', %4$L, TG_TABLE_SCHEMA, TG_TABLE_NAME);
            END CASE;
            RETURN NULL;
        END
        $f$, v_id, v_values[1], v_values[2], v_values[3], v_leaves));
    EXECUTE format('REVOKE EXECUTE ON FUNCTION coldfront_archive.capture_%s() FROM PUBLIC', v_id);
    RETURN v_id;
END
$$;

-- Starts capturing the changes to one partition. The lock waits for running writers, so that none of their changes is
-- missed. The caller sets a short lock_timeout, so that other sessions do not queue behind it for long.
CREATE OR REPLACE FUNCTION coldfront._attempt_watch(p_attempt bigint, p_leaf oid) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name text := 'coldfront_capture_' || p_attempt;
    v_leaf regclass := p_leaf;
BEGIN
    IF EXISTS (SELECT FROM pg_trigger WHERE tgrelid = p_leaf AND tgname = v_name) THEN
        RETURN;
    END IF;
    EXECUTE format('LOCK TABLE %s IN SHARE ROW EXCLUSIVE MODE', v_leaf);
    EXECUTE format('CREATE TRIGGER %1$I AFTER INSERT OR UPDATE OR DELETE ON %2$s FOR EACH ROW EXECUTE FUNCTION coldfront_archive.capture_%3$s()',
        v_name, v_leaf, p_attempt);
    EXECUTE format('CREATE TRIGGER %1$I BEFORE TRUNCATE ON %2$s FOR EACH STATEMENT EXECUTE FUNCTION coldfront_archive.capture_%3$s()',
        v_name || '_truncate', v_leaf, p_attempt);
    -- Capture replicated rows too.
    EXECUTE format('ALTER TABLE %s ENABLE ALWAYS TRIGGER %I, ENABLE ALWAYS TRIGGER %I', v_leaf, v_name, v_name || '_truncate');
    UPDATE coldfront.archive_attempt SET changed_by = pg_current_xact_id() WHERE attempt_id = p_attempt;
END
$$;

-- Abandons an attempt. Capturing stops, and the exported rows remain invisible. The caller sets a short lock_timeout.
CREATE OR REPLACE FUNCTION coldfront._attempt_abandon(p_attempt bigint) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    EXECUTE format('DROP FUNCTION IF EXISTS coldfront_archive.capture_%s() CASCADE', p_attempt);
    EXECUTE format('DROP TABLE IF EXISTS coldfront_archive.capture_%s', p_attempt);
    DELETE FROM coldfront.archive_attempt WHERE attempt_id = p_attempt;
END
$$;

-- Removes capture tables that belong to no attempt. They come from dumps taken while a range was being archived.
CREATE OR REPLACE FUNCTION coldfront._drop_stray_captures() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._attempt_abandon(substr(c.relname, 9)::bigint) FROM pg_class AS c
      WHERE c.relnamespace = 'coldfront_archive'::regnamespace AND c.relname ~ '^capture_\d+$'
        AND NOT EXISTS (SELECT FROM coldfront.archive_attempt AS a WHERE c.relname = 'capture_' || a.attempt_id);
END
$$;

-- Stops capturing after a statement has changed the table's columns or emptied its Iceberg table. The capture function names
-- the old columns, so it would make writes fail. The archiver then finds the attempt stale and restarts it; the capture table
-- is kept until then, because the archiver may be reading it.
CREATE OR REPLACE FUNCTION coldfront._attempts_void(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_trigger record;
BEGIN
    FOR v_trigger IN
        SELECT t.tgname, t.tgrelid::regclass AS leaf
          FROM coldfront.archive_attempt AS a
          JOIN pg_trigger AS t ON t.tgrelid = ANY (a.leaves) AND t.tgname IN ('coldfront_capture_' || a.attempt_id, 'coldfront_capture_' || a.attempt_id || '_truncate')
         WHERE a.schema_name = p_schema AND a.table_name = p_table AND a.phase <> 'cut_over'
    LOOP
        EXECUTE format('DROP TRIGGER %I ON %s', v_trigger.tgname, v_trigger.leaf);
    END LOOP;
    -- An empty hash never matches, so the attempt remains stale even if the column change is reverted.
    UPDATE coldfront.archive_attempt SET columns_hash = ''
     WHERE schema_name = p_schema AND table_name = p_table AND phase <> 'cut_over';
END
$$;

-- Abandons the attempts of a table whose lifecycle is removed or disabled, because nothing would finish them.
CREATE OR REPLACE FUNCTION coldfront._abandon_attempts() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_attempt bigint;
BEGIN
    -- FOR UPDATE waits for a running cutover, after which that attempt no longer matches.
    FOR v_attempt IN SELECT attempt_id FROM coldfront.archive_attempt
                      WHERE schema_name = OLD.schema_name AND table_name = OLD.table_name AND phase <> 'cut_over' FOR UPDATE LOOP
        PERFORM coldfront._attempt_abandon(v_attempt);
    END LOOP;
    RETURN NULL;
END
$$;
CREATE OR REPLACE TRIGGER abandon_on_delete AFTER DELETE ON coldfront.partition_config FOR EACH ROW EXECUTE FUNCTION coldfront._abandon_attempts();
CREATE OR REPLACE TRIGGER abandon_on_disable AFTER UPDATE OF enabled ON coldfront.partition_config
    FOR EACH ROW WHEN (OLD.enabled AND NOT NEW.enabled) EXECUTE FUNCTION coldfront._abandon_attempts();
-- Copying a range to Iceberg. Several sessions read parts of it in parallel, using the same snapshot.

-- Deletes the rows that an earlier attempt left in the range, and returns their number.
CREATE OR REPLACE FUNCTION coldfront._attempt_purge(p_attempt bigint) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v       record := coldfront._attempt(p_attempt);
    v_found bigint;
    v_rows  bigint := 0;
BEGIN
    IF (v.a).phase = 'cut_over' THEN
        RAISE EXCEPTION 'coldfront: archive attempt % has already been cut over', p_attempt USING ERRCODE = '55000';
    END IF;
    EXECUTE format('SELECT count(*) FROM %s WHERE %s', v.cold, v.range) INTO v_found;
    IF v_found > 0 THEN
        PERFORM coldfront._refuse_foreign(v.iceberg_table);
        PERFORM coldfront._changes_are_unseen(v.iceberg_table);
        EXECUTE format('DELETE FROM %s WHERE %s', v.cold, v.range);
        GET DIAGNOSTICS v_rows = ROW_COUNT;
    END IF;
    RETURN v_rows;
END
$$;

-- Starts an export and returns the name of the snapshot for the reading sessions. It requires REPEATABLE READ, so that
-- one snapshot determines both the copied rows and the captured changes that they already include. Until the
-- transaction ends, a shared lock protects staged files from the compactor's orphan task, which takes that lock
-- exclusively.
CREATE OR REPLACE FUNCTION coldfront._attempt_snapshot(p_attempt bigint) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v      record;
    v_leaf regclass;
    v_changes bigint;
BEGIN
    IF current_setting('transaction_isolation') NOT IN ('repeatable read', 'serializable') THEN
        RAISE EXCEPTION 'coldfront: an export must run in a REPEATABLE READ transaction' USING ERRCODE = '25001';
    END IF;
    v := coldfront._attempt(p_attempt);
    PERFORM coldfront._share_lock(coldfront._staging_key(v.iceberg_table));
    FOREACH v_leaf IN ARRAY (v.a).leaves LOOP
        EXECUTE format('LOCK TABLE %s IN ACCESS SHARE MODE', v_leaf);
    END LOOP;
    EXECUTE format('DELETE FROM %s', v.capture);
    GET DIAGNOSTICS v_changes = ROW_COUNT;
    IF v_changes > 0 THEN
        UPDATE coldfront.archive_attempt SET changed_by = pg_current_xact_id() WHERE attempt_id = p_attempt;
    END IF;
    RETURN pg_export_snapshot();
END
$$;

CREATE OR REPLACE FUNCTION coldfront._staging_key(p_ref text) RETURNS bigint
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT hashtextextended('coldfront_staging:' || p_ref, 0);
$$;

-- Joins an export by locking its partitions in this session too. Waiting could deadlock: a queued exclusive request
-- waits for the session that holds the snapshot, which in turn waits for this one.
CREATE OR REPLACE FUNCTION coldfront._attempt_join(p_attempt bigint) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_leaf regclass;
BEGIN
    FOREACH v_leaf IN ARRAY (SELECT leaves FROM coldfront.archive_attempt WHERE attempt_id = p_attempt) LOOP
        EXECUTE format('LOCK TABLE %s IN ACCESS SHARE MODE NOWAIT', v_leaf);
    END LOOP;
EXCEPTION WHEN lock_not_available THEN
    -- Unlike a lock timeout, this failure is likely to be brief, so report it as retryable.
    RAISE EXCEPTION 'coldfront: could not obtain lock on partition %', v_leaf USING ERRCODE = '40001';
END
$$;

-- Returns queries that together read each heap row of the range once, with the columns and types of the cold tier. Each
-- partition is split evenly among p_jobs readers, into parts of p_min to p_max bytes. A partition that is poorly
-- correlated with its key is sorted, so that row group statistics are useful for pruning.
CREATE OR REPLACE FUNCTION coldfront._attempt_pieces(p_attempt bigint, p_jobs int, p_min bigint DEFAULT 16 * 1024 * 1024, p_max bigint DEFAULT 512 * 1024 * 1024)
    RETURNS SETOF text
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v         record := coldfront._attempt(p_attempt);
    v_columns text;
    v_missing bigint;
    v_leaf    record;
    v_page    bigint := current_setting('block_size')::bigint;
    v_step    bigint;
    v_from    bigint;
BEGIN
    SELECT string_agg(quote_ident(name) || CASE WHEN h.type <> c.type THEN format('::%s AS %I', c.type, name) ELSE '' END, ', ' ORDER BY h."position"),
           count(*) FILTER (WHERE h.name IS NULL OR c.name IS NULL)
      INTO STRICT v_columns, v_missing FROM coldfront._columns(v.root) AS h FULL JOIN coldfront._columns(v.cold::regclass) AS c USING (name);
    IF v_missing > 0 THEN
        RAISE EXCEPTION 'coldfront: hot and cold rows of %.% have different columns', quote_ident((v.a).schema_name), quote_ident((v.a).table_name)
            USING ERRCODE = '55000';
    END IF;
    FOR v_leaf IN
        SELECT c.oid::regclass AS relation, a.amname = 'heap' AS is_heap, pg_relation_size(c.oid) / v_page AS pages, pg_table_size(c.oid) AS bytes,
               CASE WHEN coalesce(abs(s.correlation), 0) < 0.9 THEN format(' ORDER BY %I', v.key_column) ELSE '' END AS sorting
          FROM unnest((v.a).leaves) AS l
          JOIN pg_class c ON c.oid = l JOIN pg_namespace n ON n.oid = c.relnamespace JOIN pg_am a ON a.oid = c.relam
          LEFT JOIN pg_stats s ON (s.schemaname, s.tablename, s.attname) = (n.nspname, c.relname, v.key_column)
         ORDER BY pages DESC
    LOOP
        v_step := greatest(ceil(v_leaf.pages / greatest(ceil(v_leaf.bytes / p_max::numeric), least(p_jobs, v_leaf.bytes / p_min), 1)), 1)::bigint;
        v_from := 0;
        LOOP
            RETURN NEXT format('SELECT %s FROM %s', v_columns, v_leaf.relation)
                || CASE WHEN v_leaf.is_heap AND v_leaf.pages > v_step
                        THEN format(' WHERE ctid >= %L', format('(%s,0)', v_from))
                          || CASE WHEN v_from + v_step < v_leaf.pages THEN format(' AND ctid < %L', format('(%s,0)', v_from + v_step)) ELSE '' END
                        ELSE '' END
                || v_leaf.sorting;
            v_from := v_from + v_step;
            EXIT WHEN v_from >= v_leaf.pages OR NOT v_leaf.is_heap;
        END LOOP;
    END LOOP;
END
$$;

-- Records that the range is in Iceberg. This must run in the transaction whose snapshot was copied.
CREATE OR REPLACE FUNCTION coldfront._attempt_exported(p_attempt bigint, p_rows bigint) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE coldfront.archive_attempt SET phase = 'exported', row_count = p_rows WHERE attempt_id = p_attempt AND phase = 'watching';
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: archive attempt % is not being exported', p_attempt USING ERRCODE = '55000';
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._fetch_arrow(p_cursor text, p_max_bytes int) RETURNS bytea
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_fetch_arrow_wrapper';
COMMENT ON FUNCTION coldfront._fetch_arrow IS 'Returns the next rows of a cursor as an Arrow IPC stream, or NULL when there are no more';
-- Replaying captured changes on the exported copy of a range, and verifying the copy against the heap.

-- Raises an error if the table was altered or truncated since the attempt started.
CREATE OR REPLACE FUNCTION coldfront._refuse_other_columns(p_attempt coldfront.archive_attempt, p_root regclass) RETURNS void
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF p_attempt.columns_hash <> coldfront._columns_hash(p_root) THEN
        RAISE EXCEPTION 'coldfront: %.% was altered or truncated during archiving', quote_ident(p_attempt.schema_name), quote_ident(p_attempt.table_name)
            USING ERRCODE = 'XX001', HINT = 'The range will be exported again.';
    END IF;
END
$$;

-- Applies the captured changes to the copy. It computes the net count of each distinct row, so the table needs no key.
-- With p_verify, it also returns the row count and checksum of the heap, in the same snapshot as the captured changes.
-- The write lock is taken only if there are changes to apply.
CREATE OR REPLACE FUNCTION coldfront._attempt_replay(p_attempt bigint, p_verify boolean, OUT changes bigint, OUT row_count bigint, OUT checksum numeric)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
    SET timezone = 'UTC' SET datestyle = 'ISO, YMD' SET intervalstyle = 'postgres' SET extra_float_digits = 1 SET bytea_output = 'hex'
    -- A nested loop would query the engine once for each changed row.
    SET enable_nestloop = off SET row_security = off AS $$
DECLARE
    v          record;
    v_expected bigint;
    v_rows     bigint;
    v_where    text;
    v_ids      tid[];
BEGIN
    v := coldfront._attempt(p_attempt);
    IF p_verify THEN
        -- This lock prevents further column changes.
        EXECUTE format('LOCK TABLE ONLY %s IN ACCESS SHARE MODE', v.root);
        v := coldfront._attempt(p_attempt);
    END IF;
    PERFORM coldfront._refuse_other_columns(v.a, v.root);
    IF (v.a).phase <> 'exported' THEN
        RAISE EXCEPTION 'coldfront: archive attempt % has not been exported', p_attempt USING ERRCODE = '55000';
    END IF;
    EXECUTE format('CREATE TEMPORARY TABLE coldfront_moved ON COMMIT DROP AS SELECT "coldfront sign", %s FROM %s WHERE false', v.capture_columns, v.capture);
    EXECUTE format('WITH moved AS (DELETE FROM %s RETURNING "coldfront sign", %s), kept AS (INSERT INTO coldfront_moved SELECT * FROM moved)'
        ' SELECT (SELECT count(*) FROM moved) AS changes, h.rows, h.checksum FROM (SELECT %s FROM %s AS h) AS h',
        v.capture, v.capture_columns, CASE WHEN p_verify THEN coldfront._checksum(v.root) ELSE '0 AS rows, 0 AS checksum' END,
        CASE WHEN p_verify THEN v.hot ELSE '(SELECT 1)' END) INTO changes, row_count, checksum;

    IF changes > 0 THEN
        UPDATE coldfront.archive_attempt SET changed_by = pg_current_xact_id() WHERE attempt_id = p_attempt;
        PERFORM coldfront._claim_iceberg_lock(v.iceberg_table);
        PERFORM coldfront._changes_are_unseen(v.iceberg_table);
        -- Keep one entry for each distinct row whose count has changed.
        EXECUTE format('CREATE TEMPORARY TABLE coldfront_net ON COMMIT DROP AS SELECT * FROM ('
            ' SELECT %1$s, "coldfront content", sum("coldfront sign") OVER same AS "coldfront net", row_number() OVER same AS "coldfront copy"'
            '   FROM (SELECT "coldfront sign", %1$s, %2$s AS "coldfront content" FROM coldfront_moved) AS m'
            ' WINDOW same AS (PARTITION BY "coldfront content" ORDER BY "coldfront sign" ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING)) AS n'
            ' WHERE "coldfront copy" = 1 AND "coldfront net" <> 0', v.columns, v.content);
        SELECT coalesce(sum(-"coldfront net"), 0) INTO v_expected FROM coldfront_net WHERE "coldfront net" < 0;
        IF v_expected > 0 THEN
            v_where := coldfront._keys_filter(v.key_column, v.key_type);
            -- It does not matter which of several identical rows are deleted.
            EXECUTE format('SELECT array_agg(x.id) FROM ('
                ' SELECT ctid AS id, %2$s AS content, row_number() OVER (PARTITION BY %2$s) AS copy FROM %1$s WHERE %3$s AND %4$s'
                -- If the key filter is a range, avoid sorting the unaffected rows in it.
                '  AND %5$I IN (SELECT %5$I FROM coldfront_net WHERE "coldfront net" < 0)) AS x'
                ' JOIN coldfront_net AS n ON n."coldfront content" = x.content AND x.copy <= -n."coldfront net"',
                v.cold, v.content, v.range, v_where, v.key_column) INTO v_ids;
            EXECUTE format('DELETE FROM %s WHERE ctid = ANY ($1) AND %s AND %s', v.cold, v.range, v_where) USING v_ids;
            GET DIAGNOSTICS v_rows = ROW_COUNT;
            IF v_rows <> v_expected THEN
                RAISE EXCEPTION 'coldfront: expected to delete % rows of %.% from Iceberg, but found %', v_expected,
                    quote_ident((v.a).schema_name), quote_ident((v.a).table_name), v_rows
                    USING ERRCODE = 'XX001', HINT = 'The range will be exported again.';
            END IF;
        END IF;
        IF EXISTS (SELECT FROM coldfront_net WHERE "coldfront net" > 0) THEN
            EXECUTE format('INSERT INTO %s (%s) SELECT %s FROM coldfront_net CROSS JOIN generate_series(1, "coldfront net") WHERE "coldfront net" > 0 ORDER BY %I',
                v.cold, v.columns, v.columns, v.key_column);
        END IF;
        DROP TABLE coldfront_net;
    END IF;
    DROP TABLE coldfront_moved;
END
$$;

-- Compares the copy with the count and checksum from _attempt_replay. Only the archiver changes cold rows above the
-- cutoff, so this needs no write lock and blocks no writer.
CREATE OR REPLACE FUNCTION coldfront._attempt_verify(p_attempt bigint, p_rows bigint, p_checksum numeric) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
    SET timezone = 'UTC' SET datestyle = 'ISO, YMD' SET intervalstyle = 'postgres' SET extra_float_digits = 1 SET bytea_output = 'hex' AS $$
DECLARE
    v          record := coldfront._attempt(p_attempt);
    v_rows     bigint;
    v_checksum numeric;
BEGIN
    EXECUTE format('SELECT %s FROM %s WHERE %s', coldfront._checksum(v.root), v.cold, v.range) INTO v_rows, v_checksum;
    IF (v_rows, v_checksum) IS DISTINCT FROM (p_rows, p_checksum) THEN
        RAISE EXCEPTION 'coldfront: row count or checksum mismatch: Iceberg holds % rows of %.% between % and %, and the heap holds %', v_rows,
            quote_ident((v.a).schema_name), quote_ident((v.a).table_name), (v.a).lower_bound, (v.a).upper_bound, p_rows
            USING ERRCODE = 'XX001', HINT = 'The range will be exported again.';
    END IF;
    UPDATE coldfront.archive_attempt SET row_count = v_rows WHERE attempt_id = p_attempt;
END
$$;

-- Returns a filter on the keys of the deleted rows in coldfront_net: a list if there are few, and a range otherwise.
CREATE OR REPLACE FUNCTION coldfront._keys_filter(p_column name, p_type text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_keys text[];
BEGIN
    EXECUTE format('SELECT array_agg(k ORDER BY k::%2$s) FROM (SELECT DISTINCT %1$I::text AS k FROM coldfront_net WHERE "coldfront net" < 0) AS d',
        p_column, p_type) INTO v_keys;
    IF cardinality(v_keys) <= 1000 THEN
        RETURN format('%I = ANY (%L::%s[])', p_column, v_keys, p_type);
    END IF;
    RETURN format('%1$I >= %2$L::%4$s AND %1$I <= %3$L::%4$s', p_column, v_keys[1], v_keys[cardinality(v_keys)], p_type);
END
$$;

-- Records the Iceberg snapshot that holds the verified range. Call this after that snapshot has been committed.
CREATE OR REPLACE FUNCTION coldfront._attempt_note_snapshot(p_attempt bigint) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v    record := coldfront._attempt(p_attempt);
    v_id text;
BEGIN
    PERFORM coldfront._refuse_foreign(v.iceberg_table);
    PERFORM coldfront._require_published(v.iceberg_table);
    v_id := coldfront._lake_head(v.iceberg_table);
    UPDATE coldfront.archive_attempt SET snapshot_id = v_id WHERE attempt_id = p_attempt;
    RETURN v_id;
END
$$;
-- The cutover, which atomically moves a range from the hot tier to the cold tier, and the cleanup after it.

-- Locks the table and its hot tier exclusively, and returns the number of captured changes that remain to be applied. The
-- caller sets a short lock_timeout. The cold partition is not locked yet, so another session can still apply the last
-- changes. The write lock is not taken: only that session writes to Iceberg now, and a writer may hold the relation while it
-- waits for the write lock. A statement that names the hot table locks that first, so under contention the caller
-- alternates between the two orders.
CREATE OR REPLACE FUNCTION coldfront._attempt_lock(p_attempt bigint, p_hot_first boolean DEFAULT false) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v         record := coldfront._attempt(p_attempt);
    v_table   regclass := format('%I.%I', (v.a).schema_name, (v.a).table_name);
    v_waiting bigint;
BEGIN
    PERFORM coldfront._interrupt_autovacuum(v_table);
    PERFORM coldfront._lock_out(v.root, CASE WHEN p_hot_first THEN v.root ELSE v_table END);
    PERFORM coldfront._lock_relation(v_table);
    EXECUTE format('SELECT count(*) FROM %s', v.capture) INTO v_waiting;
    RETURN v_waiting;
END
$$;

-- Detaches the partitions and moves the cutoff. The caller holds the locks of _attempt_lock.
CREATE OR REPLACE FUNCTION coldfront._attempt_flip(p_attempt bigint) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v         record := coldfront._attempt(p_attempt);
    v_waiting bigint;
    v_leaf    oid;
    v_key     name;
BEGIN
    -- TRUNCATE of the cold partition alone also removes the copy of the range.
    PERFORM coldfront._lock_relation(coldfront._heap_part((parse_ident(v.cold))[2]::name));
    v := coldfront._attempt(p_attempt);
    EXECUTE format('SELECT count(*) FROM %s', v.capture) INTO v_waiting;
    IF (v.a).phase <> 'exported' OR v_waiting > 0 THEN
        RAISE EXCEPTION 'coldfront: cannot cut over archive attempt % with % unapplied changes', p_attempt, v_waiting USING ERRCODE = '55000';
    END IF;
    PERFORM coldfront._refuse_other_columns(v.a, v.root);
    IF (v.a).leaves <> coldfront._leaves_between(v.root, v.key_type, (v.a).lower_bound, (v.a).upper_bound)
       OR (v.a).lower_bound <> (SELECT cutoff FROM coldfront.archive_watermark WHERE schema_name = (v.a).schema_name AND table_name = (v.a).table_name) THEN
        RAISE EXCEPTION 'coldfront: partitions of %.% changed during archiving', quote_ident((v.a).schema_name), quote_ident((v.a).table_name)
            USING ERRCODE = 'XX001', HINT = 'The range will be exported again.';
    END IF;
    PERFORM coldfront._refuse_rows_left_behind(v.root, (v.a).upper_bound, format('%I.%I', (v.a).schema_name, (v.a).table_name));
    SELECT min(leaf) INTO v_leaf FROM unnest((v.a).leaves) AS leaf
     WHERE (SELECT count(*) FROM pg_trigger WHERE tgrelid = leaf AND tgenabled = 'A'
               AND tgname IN ('coldfront_capture_' || p_attempt, 'coldfront_capture_' || p_attempt || '_truncate')) <> 2;
    IF v_leaf IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: change capture on partition % was interrupted during archiving', v_leaf::regclass
            USING ERRCODE = 'XX001', HINT = 'Keep the partition''s triggers enabled. The range will be exported again.';
    END IF;
    FOREACH v_leaf IN ARRAY (v.a).leaves LOOP
        PERFORM coldfront._for_owner(v_leaf, '_release_references');
        EXECUTE format('ALTER TABLE %s DETACH PARTITION %s', (SELECT inhparent::regclass FROM pg_inherits WHERE inhrelid = v_leaf), v_leaf::regclass);
        -- Drop the foreign keys, or referential actions would keep modifying the detached rows.
        FOR v_key IN SELECT conname FROM pg_constraint WHERE conrelid = v_leaf AND contype = 'f' AND conparentid = 0 LOOP
            EXECUTE format('ALTER TABLE %s DROP CONSTRAINT %I', v_leaf::regclass, v_key);
        END LOOP;
    END LOOP;
    PERFORM coldfront._set_cutoff((v.a).schema_name, (v.a).table_name, (v.a).upper_bound);
    PERFORM coldfront._note_cutover(v.iceberg_table, (v.a).changed_by::text::bigint);
    PERFORM coldfront._note_token(v.iceberg_table);
    UPDATE coldfront.archive_attempt SET phase = 'cut_over', cut_over_at = now() WHERE attempt_id = p_attempt;
END
$$;

-- Drops the detached partitions of an archived range, even if the range has since been restored. Raises an error and
-- keeps them if they were modified after the cutover, or if the catalog lacks the snapshot that holds their rows.
-- Partitions that were already dropped are ignored. The caller sets a short lock_timeout.
CREATE OR REPLACE FUNCTION coldfront._attempt_drop(p_attempt bigint) RETURNS text[]
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v         record := coldfront._attempt(p_attempt);
    v_known   boolean;
    v_waiting bigint;
    v_leaf    record;
    v_dropped text[] := '{}';
BEGIN
    IF (v.a).phase <> 'cut_over' THEN
        RAISE EXCEPTION 'coldfront: archive attempt % has not been cut over', p_attempt USING ERRCODE = '55000';
    END IF;
    IF ((v.a).row_count > 0 OR (v.a).snapshot_id IS NOT NULL) AND EXISTS (SELECT FROM pg_class WHERE oid = ANY ((v.a).leaves)) THEN
        v_known := coldfront._lake_has_snapshot(v.iceberg_table, (v.a).snapshot_id::bigint)
            AND coldfront._compare_with_catalog(v.iceberg_table) ->> 'standing' IS DISTINCT FROM 'missing';
        IF v_known IS NOT TRUE THEN
            RAISE EXCEPTION 'coldfront: the catalog does not know snapshot % of %, which holds the rows of the detached partitions',
                coalesce((v.a).snapshot_id, '(none)'), v.iceberg_table USING ERRCODE = '55000',
                HINT = 'The partitions were kept. Check whether the catalog was restored from a backup.';
        END IF;
    END IF;
    FOR v_leaf IN SELECT c.oid::regclass AS relation, c.relispartition FROM pg_class c WHERE c.oid = ANY ((v.a).leaves) ORDER BY 1 LOOP
        EXECUTE format('LOCK TABLE %s IN ACCESS EXCLUSIVE MODE', v_leaf.relation);
        IF v_leaf.relispartition THEN
            RAISE EXCEPTION 'coldfront: archived partition % was attached again', v_leaf.relation USING ERRCODE = '55000',
                HINT = 'Detach it. Its rows are already in Iceberg.';
        END IF;
    END LOOP;
    EXECUTE format('SELECT count(*) FROM %s', v.capture) INTO v_waiting;
    IF v_waiting > 0 THEN
        RAISE EXCEPTION 'coldfront: detached partitions of %.% up to % received % changes after they were archived, and are kept: %',
            quote_ident((v.a).schema_name), quote_ident((v.a).table_name), (v.a).upper_bound, v_waiting,
            (SELECT string_agg(l::regclass::text, ', ') FROM unnest((v.a).leaves) AS l)
            USING ERRCODE = '55000', HINT = format('The changes are recorded in %s. Apply them to the tiered table, delete them from that table, and run the archiver again.', v.capture);
    END IF;
    FOR v_leaf IN SELECT c.oid::regclass AS relation FROM pg_class c WHERE c.oid = ANY ((v.a).leaves) LOOP
        v_dropped := v_dropped || v_leaf.relation::text;
        EXECUTE format('DROP TABLE %s', v_leaf.relation);
    END LOOP;
    PERFORM coldfront._attempt_abandon(p_attempt);
    RETURN v_dropped;
END
$$;
-- The steps of the archiver's pass over a table that is tiered by rows. Each step is a short transaction.

-- The current or last pass over each table or partition. These rows are local to this server.
CREATE TABLE IF NOT EXISTS coldfront.row_pass (
    iceberg_table text PRIMARY KEY REFERENCES coldfront.tiered_views (iceberg_table) ON UPDATE CASCADE ON DELETE CASCADE,
    -- A pass that has moved most rows goes on to return their space to the file system.
    phase         text NOT NULL DEFAULT 'moving rows' CHECK (phase IN ('moving rows', 'shrinking the heap', 'rebuilding indexes', 'done')),
    next_block    bigint NOT NULL DEFAULT 0,
    blocks        bigint NOT NULL,
    rows_moved    bigint NOT NULL DEFAULT 0,
    bytes_before  bigint NOT NULL,
    started_at    timestamptz NOT NULL DEFAULT pg_catalog.now(),
    finished_at   timestamptz
);
COMMENT ON TABLE coldfront.row_pass IS 'Progress of the archiver on tables that are tiered by rows';
GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.row_pass TO coldfront_admin;

CREATE OR REPLACE FUNCTION coldfront._due_rows(p_table oid, p_first_block bigint, p_limit bigint, OUT rows tid[], OUT next_block bigint) RETURNS SETOF record
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_due_rows_wrapper';

CREATE OR REPLACE FUNCTION coldfront._drain_rows(p_table oid, p_rows tid[], OUT moved bigint, OUT next_block bigint) RETURNS SETOF record
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_drain_rows_wrapper';

CREATE OR REPLACE FUNCTION coldfront._pack_rows(p_table oid, p_end_block bigint) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_pack_rows_wrapper';

-- Returns the tables that a pass has to visit. A partition stays a heap table until it has a row that is due.
CREATE OR REPLACE FUNCTION coldfront._row_tiers(p_schema text, p_table text) RETURNS TABLE (relation oid, name text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET constraint_exclusion = on SET row_security = off AS $$
DECLARE
    v_config coldfront.partition_config := (SELECT p FROM coldfront.partition_config AS p WHERE (schema_name, table_name) = (p_schema, p_table));
    v_root   regclass := coldfront._configured_table(v_config);
    v_is_due boolean;
BEGIN
    FOR relation, name IN SELECT t, t FROM coldfront._leaf_tables(v_root) AS t LOOP
        v_is_due := relation = v_root OR coldfront._is_real(relation);
        IF NOT v_is_due THEN
            EXECUTE format('SELECT EXISTS (SELECT FROM ONLY %s WHERE %I < %L)', name, v_config.time_column, coldfront._row_cutoff(v_config)) INTO v_is_due;
        END IF;
        CONTINUE WHEN NOT v_is_due;
        RETURN NEXT;
    END LOOP;
END
$$;

-- Begins a pass unless an interrupted one can be resumed, and returns its phase.
CREATE OR REPLACE FUNCTION coldfront._begin_row_pass(p_table regclass) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry  coldfront.tiered_views := coldfront._entry_of(p_table);
    v_cutoff text := coldfront._cold_option(v_entry.foreign_table, 'cutoff');
BEGIN
    PERFORM coldfront._hold_lake_table(v_entry.schema_name, v_entry.table_name);
    -- A restored copy of this database needs the cutoff to take the table over.
    IF coldfront._published_cutoff(v_entry.iceberg_table) IS DISTINCT FROM v_cutoff THEN
        PERFORM coldfront._write_lake_table(v_entry.iceberg_table, jsonb_build_array(jsonb_build_object('set_properties', jsonb_build_object('coldfront.cutoff', v_cutoff))));
    END IF;
    DELETE FROM coldfront.row_pass WHERE iceberg_table = v_entry.iceberg_table AND phase = 'done';
    -- Returning space may keep failing, and must not delay the rows that have become due since.
    UPDATE coldfront.row_pass SET phase = 'moving rows', next_block = 0, blocks = pg_relation_size(p_table) / current_setting('block_size')::integer
     WHERE iceberg_table = v_entry.iceberg_table AND phase <> 'moving rows';
    INSERT INTO coldfront.row_pass (iceberg_table, blocks, bytes_before)
    VALUES (v_entry.iceberg_table, pg_relation_size(p_table) / current_setting('block_size')::integer, pg_total_relation_size(p_table)) ON CONFLICT DO NOTHING;
    RETURN (SELECT phase FROM coldfront.row_pass WHERE iceberg_table = v_entry.iceberg_table);
END
$$;

CREATE OR REPLACE FUNCTION coldfront._published_cutoff(p_ref text) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT r ->> 'value' FROM coldfront.query(format('SELECT value FROM iceberg_table_properties(%L) WHERE key = ''coldfront.cutoff''', p_ref)) AS r;
$$;

-- Takes the locks of a drain, which the table's writers wait for.
CREATE OR REPLACE FUNCTION coldfront._lock_for_batch(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref text := (coldfront._entry_of(p_table)).iceberg_table;
BEGIN
    IF coldfront._is_being_restored(v_ref, 'tiered_views') THEN
        RAISE EXCEPTION 'coldfront: cannot move rows of % until the session that restores it has ended', p_table USING ERRCODE = '55006';
    END IF;
    EXECUTE format('LOCK TABLE ONLY %s IN ROW EXCLUSIVE MODE', p_table);
    PERFORM coldfront._lock_changes(v_ref, coldfront._wal_table(v_ref));
    PERFORM coldfront._refuse_foreign(v_ref);
END
$$;

CREATE OR REPLACE FUNCTION coldfront._blocks_others() RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid)));
$$;

-- Moves the next batch of at most about p_limit rows to the lake.
CREATE OR REPLACE FUNCTION coldfront._move_rows(p_table regclass, p_limit bigint, OUT moved bigint, OUT percent bigint, OUT is_done boolean, OUT blocks_others boolean)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref  text := (coldfront._entry_of(p_table)).iceberg_table;
    v_due  record;
    v_next bigint;
BEGIN
    SELECT d.* INTO STRICT v_due FROM coldfront.row_pass AS p, coldfront._due_rows(p_table, p.next_block, p_limit) AS d WHERE iceberg_table = v_ref;
    moved := 0;
    IF cardinality(v_due.rows) > 0 THEN
        PERFORM coldfront._lock_for_batch(p_table);
        SELECT * INTO moved, v_next FROM coldfront._drain_rows(p_table, v_due.rows);
    END IF;
    v_next := coalesce(v_next, v_due.next_block);
    UPDATE coldfront.row_pass SET next_block = coalesce(v_next, greatest(blocks, next_block)), rows_moved = rows_moved + moved WHERE iceberg_table = v_ref
    RETURNING least(100, 100 * next_block / greatest(blocks, 1)) INTO percent;
    is_done := v_next IS NULL;
    blocks_others := coldfront._blocks_others();
END
$$;

-- Records the next phase, and returns it. The table has just been analyzed if many rows were moved.
CREATE OR REPLACE FUNCTION coldfront._next_row_phase(p_table regclass) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.row_pass AS p
       SET (phase, finished_at) = (SELECT n, CASE WHEN n = 'done' THEN clock_timestamp() END FROM coalesce(CASE
               WHEN p.phase = 'moving rows' AND p.rows_moved > greatest(c.reltuples, 1000) THEN 'shrinking the heap'
               WHEN p.phase = 'shrinking the heap' THEN 'rebuilding indexes' END, 'done') AS n)
      FROM pg_class AS c WHERE c.oid = p_table AND p.iceberg_table = (coldfront._entry_of(p_table)).iceberg_table RETURNING phase;
$$;

-- Whether a pass has moved so many rows that it should vacuum the table instead of leaving that to autovacuum.
CREATE OR REPLACE FUNCTION coldfront._has_moved_many(p_table regclass) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT rows_moved > 0 AND rows_moved > c.reltuples / 5 FROM coldfront.row_pass, pg_class AS c
     WHERE c.oid = p_table AND iceberg_table = (coldfront._entry_of(p_table)).iceberg_table;
$$;

-- Returns the invalid indexes that an interrupted REINDEX CONCURRENTLY has left on a table.
CREATE OR REPLACE FUNCTION coldfront._abandoned_indexes(p_table regclass) RETURNS SETOF text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT c.oid::regclass::text FROM pg_index JOIN pg_class AS c ON c.oid = indexrelid
     WHERE indrelid IN (p_table, (SELECT reltoastrelid FROM pg_class WHERE oid = p_table)) AND NOT indisvalid AND c.relname ~ '_cc(new|old)\d*$'
       AND has_schema_privilege(c.relnamespace, 'USAGE');
$$;

-- Returns a process whose snapshot or transaction began before p_horizon, and so keeps VACUUM from removing rows.
CREATE OR REPLACE FUNCTION coldfront._holder_of_old_rows(p_horizon bigint) RETURNS integer
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT min(pid) FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()
       AND backend_type IS DISTINCT FROM 'autovacuum worker' AND coalesce(query, '') !~* '^VACUUM'
       AND greatest(age(backend_xmin), age(backend_xid)) > age(p_horizon::text::xid8::xid);
$$;

-- Restricts the rows that a take-over sets aside to those that the original may have moved to the lake.
CREATE OR REPLACE FUNCTION coldfront._rows_below_cutoff(p_table regclass) RETURNS SETOF tid
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_rows tid[];
    v_next bigint := 0;
BEGIN
    PERFORM coldfront._set_row_cutoff(p_table, coldfront._published_cutoff((coldfront._entry_of(p_table)).iceberg_table));
    WHILE v_next IS NOT NULL LOOP
        SELECT * INTO v_rows, v_next FROM coldfront._due_rows(p_table, v_next, 1000000);
        RETURN QUERY SELECT unnest(v_rows);
    END LOOP;
END
$$;
-- Retention. Expired cold rows are deleted. For a table that is not tiered, expired partitions are dropped or detached.

-- Returns the smallest key to retain, or NULL if there is no retention period. It is rounded down, so that only whole
-- periods expire.
CREATE OR REPLACE FUNCTION coldfront._expiry(p_schema text, p_table text) RETURNS text
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' AS $$
DECLARE
    v_config coldfront.partition_config;
BEGIN
    SELECT * INTO STRICT v_config FROM coldfront.partition_config WHERE schema_name = p_schema AND table_name = p_table;
    PERFORM coldfront._check_ids(v_config, true) WHERE v_config.retention_period IS NOT NULL;
    RETURN coldfront._key_at(date_trunc(coldfront._period_unit(v_config.period), now() - v_config.retention_period),
        (coldfront._range_key(coldfront._hot_table(p_schema, p_table))).key_type, v_config);
END
$$;

-- Returns the smallest cold key to retain. Rows at or above the cutoff are excluded, because they are hot or being
-- archived.
CREATE OR REPLACE FUNCTION coldfront._cold_expiry(p_schema text, p_table text) RETURNS text
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_type   text := (coldfront._range_key(coldfront._hot_table(p_schema, p_table))).key_type;
    v_expiry text;
BEGIN
    -- least() ignores NULL, so without the CASE it would return the cutoff when there is no retention period.
    EXECUTE format('SELECT CASE WHEN $1 IS NOT NULL THEN least($1::%1$s, cutoff::%1$s) END::text FROM coldfront.archive_watermark WHERE schema_name = $2 AND table_name = $3', v_type)
       INTO v_expiry USING coldfront._expiry(p_schema, p_table), p_schema, p_table;
    RETURN v_expiry;
END
$$;

-- Whether a foreign key refers to a table, so that its rows cannot be removed without PostgreSQL's checks and actions.
CREATE OR REPLACE FUNCTION coldfront._is_referenced(p_schema text, p_table text) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM pg_constraint WHERE confrelid = format('%I.%I', p_schema, p_table)::regclass);
$$;

-- Deletes the expired cold rows as a superuser, who can keep triggers from firing, as they do not when whole files are removed.
CREATE OR REPLACE FUNCTION coldfront._delete_expired(p_table regclass) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET session_replication_role = replica AS $$
DECLARE
    v_entry coldfront.tiered_views := coldfront._entry_of(p_table);
    v_key   record := coldfront._range_key(coldfront._hot_table(v_entry.schema_name, v_entry.table_name));
BEGIN
    PERFORM set_config('session_replication_role', 'origin', true) WHERE coldfront._is_referenced(v_entry.schema_name, v_entry.table_name);
    RETURN coldfront._as_owner(p_table, format('DELETE FROM %s WHERE %I < %L::%s', coldfront._heap_part(v_entry.foreign_table), v_key.key_column,
                                               coldfront._cold_expiry(v_entry.schema_name, v_entry.table_name), v_key.key_type));
END
$$;

-- Returns a key in Iceberg's representation: days, microseconds or the integer itself. Returns NULL for infinity and
-- for uuid.
CREATE OR REPLACE FUNCTION coldfront._key_number(p_key text, p_type text) RETURNS bigint
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
    SELECT CASE WHEN p_type = 'uuid' OR p_key IN ('infinity', '-infinity') THEN NULL
                WHEN p_type IN ('integer', 'bigint') THEN p_key::bigint
                WHEN p_type = 'date' THEN p_key::date - date '1970-01-01'
                ELSE (extract(epoch FROM p_key::timestamptz) * 1000000)::bigint END;
$$;

-- Deletes the cold rows that are past the current retention period, and returns their number.
CREATE OR REPLACE FUNCTION coldfront._expire_cold(p_schema text, p_table text) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_key    record := coldfront._range_key(coldfront._hot_table(p_schema, p_table));
    v_entry  coldfront.tiered_views;
    v_expiry text;
    v_where  text;
    v_found  bigint;
BEGIN
    SELECT * INTO STRICT v_entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    -- Usually nothing has expired, so check first without the write lock. Check again once it is held, because the
    -- retention period may have changed during a long wait.
    FOR v_claimed IN 0 .. 1 LOOP
        v_expiry := coldfront._cold_expiry(p_schema, p_table);
        IF v_expiry IS NULL THEN
            RETURN 0;
        END IF;
        v_where := format('%I < %L::%s', v_key.key_column, v_expiry, v_key.key_type);
        EXECUTE format('SELECT count(*) FROM coldfront_cold.%I WHERE %s', v_entry.foreign_table, v_where) INTO v_found;
        IF v_found = 0 THEN
            RETURN 0;
        END IF;
        PERFORM coldfront._lock_changes(v_entry.iceberg_table, coldfront._wal_table(v_entry.iceberg_table)), coldfront._claim_iceberg_lock(v_entry.iceberg_table);
    END LOOP;
    PERFORM coldfront._refuse_foreign(v_entry.iceberg_table);
    RETURN coldfront._for_owner(coldfront._view_of(v_entry), '_delete_expired');
END
$$;

-- Returns the fully expired partitions of a table that is not tiered, oldest first.
CREATE OR REPLACE FUNCTION coldfront._expired_partitions(p_schema text, p_table text) RETURNS TABLE (leaf oid, name text)
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_root regclass := coldfront._hot_table(p_schema, p_table);
    v_key  record := coldfront._range_key(v_root);
BEGIN
    RETURN QUERY EXECUTE format('SELECT l.leaf::oid, l.leaf::text FROM coldfront._leaves($1) AS l WHERE upper_bound::%1$s <= $2::%1$s ORDER BY upper_bound::%1$s, 2',
        v_key.key_type) USING v_root, coldfront._expiry(p_schema, p_table);
END
$$;

-- Drops or detaches one expired partition. The caller sets a short lock_timeout.
CREATE OR REPLACE FUNCTION coldfront._expire_partition(p_schema text, p_table text, p_leaf oid) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM coldfront._expired_partitions(p_schema, p_table) AS e WHERE e.leaf = p_leaf)
       OR EXISTS (SELECT FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table) THEN
        RAISE EXCEPTION 'coldfront: % is not an expired partition of %.%', p_leaf::regclass, quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '55000';
    END IF;
    EXECUTE format('ALTER TABLE %s DETACH PARTITION %s', (SELECT inhparent::regclass FROM pg_inherits WHERE inhrelid = p_leaf), p_leaf::regclass);
    IF (SELECT expiration FROM coldfront.partition_config WHERE schema_name = p_schema AND table_name = p_table) = 'drop' THEN
        EXECUTE format('DROP TABLE %s', p_leaf::regclass);
    END IF;
END
$$;
-- Restoring cold ranges to heap partitions.

-- Restores [p_from, cutoff) to the heap. New partitions are filled while writes are blocked but reads continue. They
-- are then verified against Iceberg and attached in the transaction that moves the cutoff. Writers are blocked by a
-- relation lock, because they would hold their own relation lock while waiting for the write lock. The rows left in
-- Iceberg are then above the cutoff, and invisible until _purge_invisible removes them. Empty periods before the first
-- row remain cold.
CREATE OR REPLACE FUNCTION coldfront._restore(p_schema text, p_table text, p_from timestamptz, OUT partitions text[], OUT row_count bigint)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry  coldfront.tiered_views;
    v_config coldfront.partition_config;
    v_begin  timestamptz;
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE EXCEPTION 'coldfront: restoring rows requires isolation level READ COMMITTED' USING ERRCODE = '25001',
            HINT = 'At a higher level, rows committed while the restore waits for its lock would be missed.';
    END IF;
    SELECT * INTO v_entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table AND hot_table IS NOT NULL;
    SELECT * INTO v_config FROM coldfront.partition_config WHERE schema_name = p_schema AND table_name = p_table;
    IF v_config.time_column IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot restore a range of %.% because it is tiered by rows', quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '0A000', HINT = 'coldfront.untier_table() brings all its rows back.';
    ELSIF v_entry IS NULL AND v_config.table_name IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: %.% has no cold rows: it has not been archived yet', quote_ident(p_schema), quote_ident(p_table) USING ERRCODE = '42P01';
    ELSIF v_entry IS NULL OR v_config IS NULL THEN
        RAISE EXCEPTION 'coldfront: %.% is not a tiered table with a registered lifecycle', quote_ident(p_schema), quote_ident(p_table) USING ERRCODE = '42P01';
    END IF;
    IF EXISTS (SELECT FROM coldfront.archive_attempt WHERE schema_name = p_schema AND table_name = p_table AND phase <> 'cut_over') THEN
        RAISE EXCEPTION 'coldfront: an archive attempt for %.% is in progress', quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '55000', HINT = 'Finish it with coldfront-archiver run, or abandon it with coldfront-archiver set --enabled false.';
    END IF;
    PERFORM coldfront._convert_if_view(v_entry);
    v_begin := coldfront._next_cold_period(v_entry, v_config, p_from);
    IF v_begin IS NULL AND p_from = '-infinity' THEN
        -- Restoring everything succeeds even if there are no cold rows.
        row_count := 0;
        RETURN;
    END IF;
    IF v_begin IS NULL THEN
        RAISE EXCEPTION 'coldfront: %.% has no cold rows from % onward', quote_ident(p_schema), quote_ident(p_table), p_from
            USING ERRCODE = '22023', HINT = format('Rows at or after the cutoff %s are already hot.',
                (SELECT cutoff FROM coldfront.archive_watermark WHERE schema_name = p_schema AND table_name = p_table));
    END IF;
    FOR v_try IN 1 .. 60 LOOP
        BEGIN
            -- After repeated conflicts, block readers too.
            SELECT * INTO partitions, row_count FROM coldfront._bring_back(v_entry, v_config, v_begin, CASE WHEN v_try <= 3 THEN 'EXCLUSIVE' ELSE 'ACCESS EXCLUSIVE' END);
            EXIT;
        EXCEPTION WHEN deadlock_detected THEN
            IF v_try = 60 THEN
                RAISE;
            END IF;
            -- A transaction that had read the relation was waiting to write. The rollback has let it proceed.
            PERFORM pg_sleep(least(0.1 * v_try, 1) * (0.5 + random()));
        END;
    END LOOP;
    -- This must be recorded by the top-level transaction, not by the subtransaction above.
    PERFORM coldfront._note_cutover(v_entry.iceberg_table, pg_current_xact_id()::text::bigint);
END
$$;

-- One attempt of _restore. Rolling back the enclosing block releases all its locks. That includes the write lock, which
-- it takes in shared mode to keep the cold rows from changing.
CREATE OR REPLACE FUNCTION coldfront._bring_back(p_entry coldfront.tiered_views, p_config coldfront.partition_config, p_begin timestamptz, p_lock text, OUT partitions text[], OUT row_count bigint)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
    SET timezone = 'UTC' SET datestyle = 'ISO, YMD' SET intervalstyle = 'postgres' SET extra_float_digits = 1 SET bytea_output = 'hex' AS $$
DECLARE
    v_name   text := format('%I.%I', p_entry.schema_name, p_entry.table_name);
    v_root   regclass := coldfront._hot_table(p_entry.schema_name, p_entry.table_name);
    v_key    record := coldfront._range_key(v_root);
    v_cutoff text;
    v_step   interval := ('1 ' || coldfront._period_unit(p_config.period))::interval;
    v_begin  timestamptz := p_begin;
    v_lower  text := coldfront._key_at(p_begin, v_key.key_type, p_config);
    v_part   record;
    v_new    regclass;
    v_parts  jsonb := '[]';
    v_period jsonb;
    v_moved  bigint;
    v_list   text;
    v_columns text;
    v_sum    text;
    v_cold   record;
    v_heap   record;
    v_sources text[] := '{}';
BEGIN
    PERFORM coldfront._lock_briefly(v_name, p_lock);
    PERFORM coldfront._share_lock(hashtextextended('coldfront_iceberg:' || p_entry.iceberg_table, 0));
    PERFORM coldfront._refuse_undrained(p_entry.foreign_table, v_name);
    SELECT cutoff INTO STRICT v_cutoff FROM coldfront.archive_watermark WHERE schema_name = p_entry.schema_name AND table_name = p_entry.table_name;
    EXECUTE format('SELECT $1::%1$s < $2::%1$s AS below', v_key.key_type) INTO v_part USING v_lower, v_cutoff;
    IF NOT v_part.below THEN
        RAISE EXCEPTION 'coldfront: the cutoff of % was moved concurrently', v_name
            USING ERRCODE = '40001', HINT = 'Try again.';
    END IF;
    SELECT string_agg(quote_ident(name), ', ' ORDER BY "position") INTO v_columns FROM coldfront._columns(v_root) WHERE NOT generated;
    -- Generated columns are not compared, because their expressions may now give different values, for example after a
    -- dump was restored.
    v_sum := format('SELECT %s FROM ', coldfront._checksum(v_root, false));

    LOOP
        EXECUTE format('SELECT $1::%1$s AS lo, least($2::%1$s, $3::%1$s)::text AS hi, $1::%1$s < $3::%1$s AS more', v_key.key_type) INTO v_part
          USING coldfront._key_at(v_begin, v_key.key_type, p_config),
                coldfront._key_at(v_begin + v_step, v_key.key_type, p_config), v_cutoff;
        EXIT WHEN NOT v_part.more;
        v_period := '[]';
        v_moved := 0;
        FOR v_new, v_list IN SELECT p, CASE WHEN p <> v_root THEN coldfront._list_values(p, v_key.list_column) END FROM coldfront._range_parents(v_root) AS p LOOP
            v_period := v_period || jsonb_build_object('parent', v_new::text, 'lo', v_part.lo::text);
            v_new := coldfront._new_partition(v_new,
                CASE WHEN v_new = v_root THEN p_entry.table_name ELSE (SELECT relname::text FROM pg_class WHERE oid = v_new) END, v_begin, p_config.period);
            v_period := jsonb_set(v_period, ARRAY['-1', 'new'], to_jsonb(v_new::text));
            v_sources := v_sources || format('SELECT %s FROM %s', v_columns, v_new);
            v_moved := v_moved + coldfront._as_owner(v_root, format(
                'INSERT INTO %1$s (%2$s) SELECT %2$s FROM %3$s WHERE %4$I >= %5$L::%7$s AND %4$I < %6$L::%7$s AND %8$s',
                v_new, v_columns, coldfront._heap_part(p_entry.foreign_table), v_key.key_column, v_part.lo, v_part.hi, v_key.key_type, coalesce(v_list, 'true')));
            PERFORM coldfront._give_way(v_name);
        END LOOP;
        v_begin := v_begin + v_step;
        IF v_moved = 0 THEN
            -- Use one partition for a run of empty periods, because a single old row may be decades before the others.
            v_begin := coldfront._next_cold_period(p_entry, p_config, v_begin);
            v_part.hi := coalesce(coldfront._key_at(v_begin, v_key.key_type, p_config), v_cutoff);
        END IF;
        v_parts := v_parts || coalesce((SELECT jsonb_agg(p || jsonb_build_object('hi', v_part.hi)) FROM jsonb_array_elements(v_period) AS p), '[]');
        EXIT WHEN v_begin IS NULL;
    END LOOP;
    EXECUTE v_sum || format('(%s) AS h', array_to_string(v_sources, ' UNION ALL ')) INTO v_heap;
    EXECUTE v_sum || format('coldfront_cold.%1$I WHERE %2$I >= %3$L::%5$s AND %2$I < %4$L::%5$s', p_entry.foreign_table, v_key.key_column, v_lower, v_cutoff, v_key.key_type)
       INTO v_cold;
    IF v_cold IS DISTINCT FROM v_heap THEN
        RAISE EXCEPTION 'coldfront: row count or checksum mismatch: % rows of % were restored, and Iceberg holds %', v_heap.rows,
            v_name, v_cold.rows USING ERRCODE = 'XX001',
            HINT = 'Check that every value of the LIST key still has a partition.';
    END IF;
    row_count := v_heap.rows;
    PERFORM coldfront._lock_briefly(v_name, 'ACCESS EXCLUSIVE');
    PERFORM coldfront._set_cutoff(p_entry.schema_name, p_entry.table_name, v_lower);
    FOR v_part IN SELECT e ->> 'parent' AS parent, e ->> 'new' AS new, e ->> 'lo' AS lo, e ->> 'hi' AS hi FROM jsonb_array_elements(v_parts) AS e LOOP
        PERFORM coldfront._attach_partition(v_part.parent::regclass, v_part.new::regclass, v_part.lo, v_part.hi);
        partitions := partitions || v_part.new;
    END LOOP;
END
$$;

-- Returns the start of the first period at or after p_from that has cold rows, or NULL if there is none.
CREATE OR REPLACE FUNCTION coldfront._next_cold_period(p_entry coldfront.tiered_views, p_config coldfront.partition_config, p_from timestamptz) RETURNS timestamptz
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_key    record := coldfront._range_key(coldfront._hot_table(p_entry.schema_name, p_entry.table_name));
    v_unit   text := coldfront._period_unit(p_config.period);
    v_cutoff text;
    v_first  text;
BEGIN
    SELECT cutoff INTO STRICT v_cutoff FROM coldfront.archive_watermark
     WHERE schema_name = p_entry.schema_name AND table_name = p_entry.table_name;
    EXECUTE format('SELECT c.%1$I::text FROM coldfront_cold.%2$I AS c WHERE %1$I >= %3$L::%5$s AND %1$I < %4$L::%5$s ORDER BY c.%1$I LIMIT 1', v_key.key_column,
        p_entry.foreign_table, coldfront._key_at(date_trunc(v_unit, p_from), v_key.key_type, p_config), v_cutoff, v_key.key_type) INTO v_first;
    RETURN date_trunc(v_unit, coldfront._time_of(v_first, v_key.key_type, p_config));
END
$$;

-- Raises a deadlock error if this session blocks a write by a transaction that has already read the relation. Otherwise
-- returns the result of _readers_that_may_write.
CREATE OR REPLACE FUNCTION coldfront._give_way(p_relation text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_others text := coldfront._readers_that_may_write(p_relation::regclass);
BEGIN
    IF v_others = 'waiting' THEN
        RAISE EXCEPTION 'coldfront: a transaction that has read % is waiting to write to it', p_relation USING ERRCODE = '40P01';
    END IF;
    RETURN v_others;
END
$$;

-- Locks a relation with short, repeated waits, so that other sessions do not queue for long. Earlier work is kept
-- between attempts. A lock upgrade never queues behind a reader that might still write, because that reader would get a
-- deadlock error. Instead, this session yields if the reader does write.
CREATE OR REPLACE FUNCTION coldfront._lock_briefly(p_relation text, p_mode text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '100ms' AS $$
DECLARE
    v_others text;
BEGIN
    FOR v_try IN 0 .. 599 LOOP
        BEGIN
            -- Wait longer on a busy table, but stay below deadlock_timeout so that no other session fails.
            PERFORM set_config('lock_timeout', 100 * 2 ^ least(v_try / 3, 3) || 'ms', true);
            v_others := CASE WHEN p_mode = 'ACCESS EXCLUSIVE' THEN coldfront._give_way(p_relation) END;
            EXECUTE format('LOCK TABLE %s IN %s MODE %s', p_relation, p_mode, CASE WHEN v_others = 'open' THEN 'NOWAIT' END);
            RETURN;
        EXCEPTION WHEN lock_not_available THEN
            PERFORM pg_sleep(least(0.05 * (v_try + 1), 1) * (0.5 + random()));
        END;
    END LOOP;
    RAISE EXCEPTION 'coldfront: could not obtain lock on % because it is continuously in use', p_relation USING ERRCODE = '55P03';
END
$$;

-- Deletes the rows that a restore left in Iceberg above the cutoff, unless an archive attempt is writing there.
CREATE OR REPLACE FUNCTION coldfront._purge_invisible(p_schema text, p_table text) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_entry coldfront.tiered_views;
    v_key   record := coldfront._range_key(coldfront._hot_table(p_schema, p_table));
    v_where text;
    v_rows  bigint := 0;
BEGIN
    SELECT * INTO STRICT v_entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    IF EXISTS (SELECT FROM coldfront.archive_attempt WHERE schema_name = p_schema AND table_name = p_table AND phase <> 'cut_over') THEN
        RETURN 0;
    END IF;
    SELECT format('%I >= %L::%s', v_key.key_column, cutoff, v_key.key_type) INTO STRICT v_where
      FROM coldfront.archive_watermark WHERE schema_name = p_schema AND table_name = p_table;
    EXECUTE format('SELECT count(*) FROM coldfront_cold.%I WHERE %s', v_entry.foreign_table, v_where) INTO v_rows;
    IF v_rows > 0 THEN
        PERFORM coldfront._refuse_foreign(v_entry.iceberg_table);
        PERFORM coldfront._changes_are_unseen(v_entry.iceberg_table);
        EXECUTE format('DELETE FROM coldfront_cold.%I WHERE %s', v_entry.foreign_table, v_where);
        GET DIAGNOSTICS v_rows = ROW_COUNT;
    END IF;
    RETURN v_rows;
END
$$;
-- The archiving status of the configured tables.

-- The tables whose last archiver pass failed, with the error. These rows are local to this server.
CREATE TABLE IF NOT EXISTS coldfront.archive_failure (
    schema_name name NOT NULL,
    table_name  name NOT NULL,
    failed_at   timestamptz NOT NULL DEFAULT pg_catalog.now(),
    error       text NOT NULL,
    PRIMARY KEY (schema_name, table_name),
    FOREIGN KEY (schema_name, table_name) REFERENCES coldfront.partition_config ON UPDATE CASCADE ON DELETE CASCADE
);
GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.archive_failure TO coldfront_admin;

-- When the last pass over each table ended. These rows are local to this server too.
CREATE TABLE IF NOT EXISTS coldfront.last_pass (
    schema_name name NOT NULL,
    table_name  name NOT NULL,
    finished_at timestamptz NOT NULL DEFAULT pg_catalog.now(),
    PRIMARY KEY (schema_name, table_name),
    FOREIGN KEY (schema_name, table_name) REFERENCES coldfront.partition_config ON UPDATE CASCADE ON DELETE CASCADE
);
GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.last_pass TO coldfront_admin;

-- Records the outcome of a pass over a table. p_error is NULL if the pass succeeded.
CREATE OR REPLACE FUNCTION coldfront._note_pass(p_schema text, p_table text, p_error text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO coldfront.last_pass SELECT schema_name, table_name FROM coldfront.partition_config WHERE schema_name = p_schema AND table_name = p_table
        ON CONFLICT (schema_name, table_name) DO UPDATE SET finished_at = EXCLUDED.finished_at;
    DELETE FROM coldfront.archive_failure WHERE schema_name = p_schema AND table_name = p_table;
    INSERT INTO coldfront.archive_failure (schema_name, table_name, error)
    SELECT c.schema_name, c.table_name, p_error FROM coldfront.partition_config AS c
     WHERE c.schema_name = p_schema AND c.table_name = p_table AND p_error IS NOT NULL
    ON CONFLICT (schema_name, table_name) DO UPDATE SET failed_at = EXCLUDED.failed_at, error = EXCLUDED.error;
$$;

CREATE OR REPLACE FUNCTION coldfront.archive_status()
    RETURNS TABLE (schema_name name, table_name name, enabled boolean, cutoff text, partitions bigint, due bigint, lag interval, phase text, trouble text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_config coldfront.partition_config;
    v_root   regclass;
    v_key    record;
BEGIN
    FOR v_config IN SELECT * FROM coldfront.partition_config AS c ORDER BY c.schema_name, c.table_name LOOP
        schema_name := v_config.schema_name;
        table_name := v_config.table_name;
        enabled := v_config.enabled;
        cutoff := NULL; partitions := NULL; due := NULL; lag := NULL; phase := NULL;
        trouble := (SELECT format('the pass at %s UTC failed: %s', to_char(f.failed_at, 'YYYY-MM-DD HH24:MI'), f.error) FROM coldfront.archive_failure AS f
                     WHERE f.schema_name = v_config.schema_name AND f.table_name = v_config.table_name);
        IF v_config.time_column IS NOT NULL THEN
            SELECT min(coldfront._cold_option(e.foreign_table, 'cutoff')), string_agg(DISTINCT nullif(p.phase, 'done'), ', '), count(*) FILTER (WHERE c.relispartition)
              INTO cutoff, phase, partitions
              FROM coldfront._leaf_tables(to_regclass(format('%I.%I', v_config.schema_name, v_config.table_name))) AS t JOIN pg_class AS c ON c.oid = t,
                   coldfront._entry_of(t) AS e LEFT JOIN coldfront.row_pass AS p USING (iceberg_table);
            due := 0;
            RETURN NEXT;
            CONTINUE;
        END IF;
        BEGIN
            v_root := coldfront._hot_table(v_config.schema_name, v_config.table_name);
            v_key := coldfront._range_key(v_root);
            SELECT w.cutoff INTO cutoff FROM coldfront.archive_watermark AS w
             WHERE w.schema_name = v_config.schema_name AND w.table_name = v_config.table_name;
            SELECT string_agg(DISTINCT a.phase, ', ') INTO phase FROM coldfront.archive_attempt AS a
             WHERE a.schema_name = v_config.schema_name AND a.table_name = v_config.table_name;
            -- A partition is due once it is entirely past the hot period. The lag is how long the oldest one has been
            -- due.
            EXECUTE format($q$
                SELECT count(*), count(*) FILTER (WHERE upper_bound::%1$s <= $2::%1$s),
                       now() - $4 - min(coldfront._time_of(upper_bound, %1$L, $3)) FILTER (WHERE upper_bound::%1$s <= $2::%1$s)
                  FROM coldfront._leaves($1) $q$, v_key.key_type)
              INTO partitions, due, lag USING v_root,
                   coldfront._key_at(now() - coalesce(v_config.hot_period, v_config.retention_period), v_key.key_type, v_config),
                   v_config, coalesce(v_config.hot_period, v_config.retention_period);
        EXCEPTION WHEN OTHERS THEN
            trouble := concat_ws('; ', SQLERRM, trouble);
        END;
        RETURN NEXT;
    END LOOP;
END
$$;
COMMENT ON FUNCTION coldfront.archive_status IS 'Cutoff, due partitions and lag of every table with a lifecycle';
-- The procedures that start and end tiering, and the view of its progress.

-- Returns the table, or those of its partitions, that are tiered by rows.
CREATE OR REPLACE FUNCTION coldfront._row_tiered_parts(p_table regclass) RETURNS SETOF regclass
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT t FROM coldfront._leaf_tables(p_table) AS t WHERE coldfront._keeps_hot_rows((coldfront._entry_of(t)).foreign_table);
$$;

-- Returns the unit of a time column if its type or its values leave no doubt.
CREATE OR REPLACE FUNCTION coldfront._guess_time_unit(p_table regclass, p_column name) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_type    text := (SELECT type FROM coldfront._columns(p_table) WHERE name = p_column);
    v_typical numeric;
BEGIN
    IF (v_type IN ('integer', 'bigint')) IS NOT TRUE THEN
        RETURN CASE v_type WHEN 'uuid' THEN 'uuidv7' END;
    END IF;
    EXECUTE format('SELECT percentile_disc(0.5) WITHIN GROUP (ORDER BY v) FROM (SELECT %1$I FROM %2$s WHERE %1$I > 0 LIMIT 10000) AS s (v)', p_column, p_table) INTO v_typical;
    RETURN coalesce((SELECT unit FROM (VALUES ('seconds', 1), ('milliseconds', 1000)) AS u (unit, per_second)
                      WHERE v_typical / per_second BETWEEN extract(epoch FROM date '2000-01-01') AND extract(epoch FROM now() + '10 years')),
                    CASE WHEN v_type = 'integer' AND v_typical IS NULL THEN 'seconds' END);
END
$$;

-- Lists everything that keeps the partitions of a table from being archived whole.
CREATE OR REPLACE FUNCTION coldfront._partition_obstacles(p_config coldfront.partition_config, p_column name) RETURNS SETOF coldfront._obstacle
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_names text := format('%L, %L', p_config.schema_name, p_config.table_name);
    v_root  regclass;
    v_key   record;
BEGIN
    RETURN QUERY SELECT * FROM coldfront._obstacle_of(format('SELECT coldfront._check_tree(%1$s, coldfront._hot_table(%1$s))', v_names));
    IF FOUND THEN
        RETURN;
    END IF;
    v_root := coldfront._hot_table(p_config.schema_name, p_config.table_name);
    v_key := coldfront._range_key(v_root);
    IF v_key.key_column <> p_column THEN
        RETURN QUERY SELECT '0A000', format('%s is partitioned by %I, not by %I', coldfront._configured_table(p_config), v_key.key_column, p_column), NULL;
        RETURN;
    END IF;
    RETURN QUERY SELECT * FROM coldfront._obstacle_of(format('SELECT coldfront._check_lifecycle(%L, %L)', p_config, v_key.key_type));
    IF NOT FOUND THEN
        RETURN QUERY SELECT * FROM coldfront._obstacle_of(format('SELECT coldfront._refuse_default_rows(%L, %L, %L)',
            v_root, coldfront._configured_table(p_config), coldfront._key_at(now() - p_config.hot_period, v_key.key_type, p_config)));
    END IF;
    RETURN QUERY SELECT * FROM coldfront._tier_obstacles(p_config.schema_name, p_config.table_name, v_root);
    RETURN QUERY SELECT '42P07', format('the name %s, which the hot table needs, is taken', t), 'Rename that relation.'
                   FROM to_regclass(format('%I.%I', p_config.schema_name, coldfront._hot_name(p_config.table_name))) AS t WHERE t <> v_root;
END
$$;

-- Describes the rows that are due, from a sample of about 1,000 pages.
CREATE OR REPLACE FUNCTION coldfront._estimate_savings(p_config coldfront.partition_config, p_column name) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table   regclass := coldfront._configured_table(p_config);
    v_bytes   numeric;
    v_percent float8;
    v_due     bigint;
    v_rows    bigint;
BEGIN
    SELECT coalesce(sum(pg_total_relation_size(t)), 0), least(100, 100000.0 * current_setting('block_size')::integer / greatest(sum(pg_relation_size(t)), 1))
      INTO v_bytes, v_percent FROM coldfront._leaf_tables(v_table) AS t;
    EXECUTE format('SELECT count(*) FILTER (WHERE %I < %L), count(*) FROM %s TABLESAMPLE SYSTEM ($1)', p_column,
                   coldfront._key_at(now() - p_config.hot_period, coldfront._time_type(v_table, p_column), p_config), v_table) INTO v_due, v_rows USING v_percent;
    RETURN format('about %s of its %s rows are due, which frees about %s of its %s in PostgreSQL', round(v_due * 100 / v_percent), round(v_rows * 100 / v_percent),
                  pg_size_pretty(round(v_bytes * v_due / greatest(v_rows, 1))), pg_size_pretty(v_bytes));
END
$$;

CREATE OR REPLACE FUNCTION coldfront._list_obstacles(p_obstacles coldfront._obstacle[]) RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT string_agg(concat_ws(' ', '*', rtrim(problem, '.') || '.', nullif(hint, '')), E'\n') FROM unnest(p_obstacles);
$$;

-- Returns the stored lifecycle of a table that the caller owns, or one with the defaults of tier_table().
CREATE OR REPLACE FUNCTION coldfront._own_lifecycle(p_table regclass) RETURNS coldfront.partition_config
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_class  record;
    v_config coldfront.partition_config;
BEGIN
    SELECT n.nspname, c.relname, c.relowner, c.relkind INTO v_class FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace WHERE c.oid = p_table;
    IF (v_class.relkind IN ('r', 'p')) IS NOT TRUE THEN
        RAISE EXCEPTION 'coldfront: % is not a table', coalesce(p_table::text, 'NULL') USING ERRCODE = '42809';
    ELSIF NOT pg_has_role(v_class.relowner, 'USAGE') THEN
        RAISE EXCEPTION 'coldfront: must be owner of table %', p_table USING ERRCODE = '42501';
    END IF;
    SELECT * INTO v_config FROM coldfront.partition_config WHERE (schema_name, table_name) = (v_class.nspname, v_class.relname);
    IF NOT FOUND THEN
        SELECT v_class.nspname, v_class.relname, 0, '2023-01-01 00:00:00+00', 'drop', false
          INTO v_config.schema_name, v_config.table_name, v_config.premake, v_config.id_epoch, v_config.expiration, v_config.makes_partitions;
    END IF;
    RETURN v_config;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._store_lifecycle(p coldfront.partition_config) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    SELECT true, true, coalesce(p.created_at, now()) INTO p.enabled, p.is_automatic, p.created_at;
    INSERT INTO coldfront.partition_config SELECT p.* ON CONFLICT (schema_name, table_name) DO UPDATE
       SET (period, hot_period, retention_period, premake, part_mode, id_scheme, enabled, time_column, makes_partitions, is_automatic)
         = (p.period, p.hot_period, p.retention_period, p.premake, p.part_mode, p.id_scheme, p.enabled, p.time_column, p.makes_partitions, p.is_automatic);
    -- The next visit of the background worker begins a pass.
    DELETE FROM coldfront.last_pass WHERE (schema_name, table_name) = (p.schema_name, p.table_name);
END
$$;

-- Completes the lifecycle that the arguments of tier_table() describe. Its time_column is set for both methods.
CREATE OR REPLACE FUNCTION coldfront._complete_lifecycle(p coldfront.partition_config) RETURNS coldfront.partition_config
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table regclass := coldfront._configured_table(p);
BEGIN
    p.time_column := coalesce(p.time_column, coldfront._cold_option((coldfront._entry_of(v_table)).foreign_table, 'time_column'));
    IF p.time_column IS NULL AND EXISTS (SELECT FROM pg_partitioned_table WHERE partrelid = v_table) THEN
        p.time_column := (coldfront._range_key(coldfront._hot_table(p.schema_name, p.table_name))).key_column;
    END IF;
    IF p.time_column IS NULL OR p.hot_period IS NULL THEN
        RAISE EXCEPTION 'coldfront: tiering % requires a time column and a hot period', v_table
            USING ERRCODE = '22023', HINT = 'Pass, for example, time_column => ''created_at'', hot_period => ''3 months''.';
    -- PostgreSQL reads a number without a unit as seconds.
    ELSIF least(nullif(p.hot_period, '0'), p.retention_period) BETWEEN '0' AND '59 minutes 59 seconds' THEN
        RAISE EXCEPTION 'coldfront: a period of % is shorter than an hour', v_table USING ERRCODE = '22023', HINT = 'Give it a unit, as in ''90 days''.';
    ELSIF p.id_scheme NOT IN ('seconds', 'milliseconds', 'snowflake', 'uuidv7') THEN
        RAISE EXCEPTION 'coldfront: invalid time unit "%"', p.id_scheme USING ERRCODE = '22023', HINT = 'Valid units are seconds, milliseconds, snowflake and uuidv7.';
    ELSIF p.period NOT IN ('monthly', 'weekly', 'daily', 'hourly') THEN
        RAISE EXCEPTION 'coldfront: invalid period "%"', p.period USING ERRCODE = '22023', HINT = 'Valid periods are monthly, weekly, daily and hourly.';
    END IF;
    p.id_scheme := coalesce(p.id_scheme, coldfront._guess_time_unit(v_table, p.time_column));
    p.part_mode := CASE WHEN p.id_scheme IS NULL THEN 'time' ELSE 'id' END;
    RETURN p;
END
$$;

CREATE OR REPLACE PROCEDURE coldfront.tier_table(relation regclass, time_column name DEFAULT NULL, hot_period interval DEFAULT NULL,
    retention_period interval DEFAULT NULL, time_unit text DEFAULT NULL, method text DEFAULT NULL, period text DEFAULT NULL, premake integer DEFAULT NULL,
    dry_run boolean DEFAULT false) LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_config    coldfront.partition_config := coldfront._own_lifecycle(relation);
    -- The method is fixed once the table has a cold tier.
    v_former    text := CASE WHEN (coldfront._entry_of(relation)).hot_table IS NOT NULL THEN 'partitions'
                             WHEN EXISTS (SELECT FROM coldfront._row_tiered_parts(relation)) THEN 'rows' END;
    v_method    text := coalesce(lower(method), v_former, (SELECT 'rows' FROM pg_class WHERE oid = relation AND (relkind = 'r' OR v_config.time_column IS NOT NULL)));
    v_has_times boolean;
    v_column    name;
    v_whole     coldfront._obstacle[] := '{}';
    v_obstacles coldfront._obstacle[];
    v_summary   text;
BEGIN
    IF v_method NOT IN ('partitions', 'rows') THEN
        RAISE EXCEPTION 'coldfront: invalid method "%"', method USING ERRCODE = '22023', HINT = 'Valid methods are partitions and rows.';
    ELSIF v_method <> v_former OR (v_former IS NOT NULL AND (time_column <> v_config.time_column OR lower(time_unit) <> v_config.id_scheme)) THEN
        RAISE EXCEPTION 'coldfront: % is already tiered in another way', relation USING ERRCODE = '55000', HINT = 'Call coldfront.untier_table() first.';
    END IF;
    SELECT coalesce(time_column, v_config.time_column), coalesce(hot_period, v_config.hot_period), coalesce(retention_period, v_config.retention_period),
           coalesce(lower(time_unit), v_config.id_scheme), coalesce(lower(period), v_config.period), coalesce(premake, v_config.premake),
           premake IS NOT NULL OR v_config.makes_partitions
      INTO v_config.time_column, v_config.hot_period, v_config.retention_period, v_config.id_scheme, v_config.period, v_config.premake, v_config.makes_partitions;
    v_config := coldfront._complete_lifecycle(v_config);
    v_column := v_config.time_column;
    v_has_times := NOT EXISTS (SELECT FROM coldfront._obstacle_of(format('SELECT coldfront._time_type(%L, %L)', relation, v_column)));
    IF v_method IS DISTINCT FROM 'rows' THEN
        v_whole := ARRAY(SELECT o FROM coldfront._partition_obstacles(v_config, v_column) AS o);
    END IF;
    v_method := coalesce(v_method, CASE WHEN v_whole = '{}' THEN 'partitions' ELSE 'rows' END);
    IF v_method = 'rows' THEN
        v_config.period := coalesce(v_config.period, (SELECT 'hourly' FROM coldfront._columns(relation) WHERE name = v_column AND type <> 'date' AND v_config.hot_period < '2 days'), 'daily');
        v_obstacles := ARRAY(SELECT o FROM coldfront._row_obstacles(v_config) AS o);
    ELSE
        SELECT coalesce(v_config.period, 'monthly'), NULL, v_whole, '{}' INTO v_config.period, v_config.time_column, v_obstacles, v_whole;
    END IF;
    v_obstacles := v_obstacles || ARRAY(SELECT o FROM coldfront._obstacle_of(format('SELECT coldfront._check_ids(%L, false)', v_config)) AS o WHERE v_former IS NULL AND v_has_times
                                                  AND NOT EXISTS (SELECT FROM unnest(v_obstacles) WHERE state IN ('22023', '42809')));
    IF v_whole <> '{}' THEN
        RAISE NOTICE 'coldfront: the partitions of % cannot be archived whole, so each is tiered by rows', relation USING DETAIL = coldfront._list_obstacles(v_whole);
    END IF;
    IF v_obstacles <> '{}' AND dry_run IS NOT FALSE THEN
        RAISE WARNING 'coldfront: % cannot be tiered', relation USING DETAIL = coldfront._list_obstacles(v_obstacles);
    ELSIF v_obstacles <> '{}' THEN
        RAISE EXCEPTION 'coldfront: % cannot be tiered', relation USING ERRCODE = v_obstacles[1].state, DETAIL = coldfront._list_obstacles(v_obstacles);
    END IF;
    IF NOT (v_former IS NOT NULL OR NOT v_has_times OR EXISTS (SELECT FROM unnest(v_obstacles) WHERE state = '22023')
            OR EXISTS (SELECT FROM coldfront._leaf_tables(relation) AS t WHERE coldfront._is_real(t))) THEN
        v_summary := ': ' || coldfront._estimate_savings(v_config, v_column);
    END IF;
    IF dry_run IS NOT FALSE THEN
        RAISE NOTICE 'coldfront: % would be tiered by %', relation, concat(v_method, v_summary);
        RETURN;
    END IF;
    PERFORM coldfront._store_lifecycle(v_config);
    PERFORM coldfront._for_owner(oid, '_advance_row_cutoff') FROM pg_class WHERE oid = relation AND relkind = 'r';
    RAISE NOTICE 'coldfront: % is tiered by %', relation, concat(v_method, v_summary) USING HINT = CASE WHEN current_setting('coldfront.auto_maintenance')::boolean
        THEN 'The rows move in the background. See coldfront.tiering_progress.' ELSE 'Turn coldfront.auto_maintenance on, or run coldfront-archiver, to move the rows.' END;
END
$$;
COMMENT ON PROCEDURE coldfront.tier_table IS 'Keeps the recent rows of a table in PostgreSQL, and moves the others to Iceberg in the background';

CREATE OR REPLACE PROCEDURE coldfront.untier_table(relation regclass) LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_config coldfront.partition_config := coldfront._own_lifecycle(relation);
    v_entry  coldfront.tiered_views;
    v_tiers  regclass[];
    v_table  regclass;
BEGIN
    PERFORM coldfront._reject_on_standby();
    -- A pass ends when it finds its lifecycle disabled, but could not see that before this transaction commits.
    IF NOT pg_try_advisory_xact_lock(hashtextextended('coldfront_archiver:' || relation::oid, 0)) THEN
        RAISE NOTICE 'coldfront: waiting for the archiver to finish its pass over %', relation;
        PERFORM pg_advisory_xact_lock(hashtextextended('coldfront_archiver:' || relation::oid, 0));
    END IF;
    v_entry := coldfront._entry_of(relation);
    v_tiers := ARRAY(SELECT coldfront._row_tiered_parts(relation));
    IF v_config.time_column IS NULL AND (coldfront._row_lifecycle(relation)).time_column IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: % is a partition of the tiered table %', relation, coldfront._configured_table(coldfront._row_lifecycle(relation))
            USING ERRCODE = '55000', HINT = 'Pass that table, or detach the partition first.';
    ELSIF v_entry.hot_table IS NOT NULL THEN
        UPDATE coldfront.partition_config SET enabled = false WHERE (schema_name, table_name) = (v_config.schema_name, v_config.table_name);
        PERFORM coldfront._hold_lake_table(v_config.schema_name, v_config.table_name);
        PERFORM coldfront.drain(relation) WHERE coldfront._write_path(v_entry.foreign_table) = 'wal';
        PERFORM coldfront._restore(v_config.schema_name, v_config.table_name, '-infinity');
        PERFORM coldfront._lock_briefly(relation::text, 'ACCESS EXCLUSIVE'), coldfront._untier(v_entry, false);
    ELSIF v_tiers = '{}' AND v_config.hot_period IS NULL THEN
        RAISE EXCEPTION 'coldfront: % is not tiered', relation
            USING ERRCODE = '55000', HINT = 'ALTER TABLE … SET ACCESS METHOD heap converts a table whose rows are all in Iceberg.';
    END IF;
    FOREACH v_table IN ARRAY v_tiers LOOP
        -- The rewrite would make the indexes of an interrupted pass valid.
        EXECUTE format('LOCK TABLE ONLY %1$s; %2$s ALTER TABLE %1$s SET ACCESS METHOD heap', v_table,
                       (SELECT string_agg(format('DROP INDEX %s;', i), ' ') FROM coldfront._abandoned_indexes(v_table) AS i));
    END LOOP;
    DELETE FROM coldfront.partition_config WHERE (schema_name, table_name) = (v_config.schema_name, v_config.table_name);
END
$$;
COMMENT ON PROCEDURE coldfront.untier_table IS 'Brings the cold rows of a tiered table back to PostgreSQL, and makes it an ordinary table';

-- A monitoring role has no privileges on the tables. This function takes no arguments, changes nothing and runs no code that a
-- user defined.
CREATE OR REPLACE FUNCTION coldfront._read_tiering_progress()
    RETURNS TABLE (schema_name name, table_name name, method text, phase text, percent_done numeric, rows_moved bigint, bytes_before bigint,
                   heap_bytes bigint, cutoff text, last_pass timestamptz, trouble text)
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT schema_name, table_name, CASE WHEN c.time_column IS NULL THEN 'partitions' ELSE 'rows' END,
           CASE WHEN a.phase IS NOT NULL THEN a.phase WHEN NOT c.enabled THEN 'disabled' WHEN l.finished_at IS NULL OR a.due > 0 OR a.trouble IS NOT NULL THEN 'waiting' ELSE 'done' END,
           round(100.0 * s.done / nullif(greatest(s.blocks, s.done), 0), 1), s.rows_moved, s.bytes_before, s.heap_bytes, a.cutoff, l.finished_at, a.trouble
      FROM coldfront.partition_config AS c JOIN coldfront.archive_status() AS a USING (schema_name, table_name) LEFT JOIN coldfront.last_pass AS l USING (schema_name, table_name),
           LATERAL (SELECT sum(p.next_block) AS done, sum(p.blocks) AS blocks, sum(p.rows_moved)::bigint AS rows_moved, sum(p.bytes_before)::bigint AS bytes_before,
                           sum(pg_total_relation_size(t))::bigint AS heap_bytes
                      FROM coldfront._leaf_tables(to_regclass(format('%I.%I', schema_name, table_name))) AS t
                      LEFT JOIN coldfront.row_pass AS p ON p.iceberg_table = (coldfront._entry_of(t)).iceberg_table) AS s
     WHERE c.hot_period IS NOT NULL ORDER BY 1, 2;
$$;

CREATE OR REPLACE VIEW coldfront.tiering_progress AS SELECT * FROM coldfront._read_tiering_progress();
COMMENT ON VIEW coldfront.tiering_progress IS 'What the archiver is doing, or last did, for each tiered table';
GRANT SELECT ON coldfront.tiering_progress TO coldfront_admin, pg_monitor;
-- Applies the column changes of a real table to the lake and the foreign table. That happens in the same transaction and under
-- the write lock. The extension calls these functions with the DDL guards disabled.

-- Returns the storage type of each column of a relation.
CREATE OR REPLACE FUNCTION coldfront._storage_of(p_rel regclass) RETURNS TABLE (name name, storage text)
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT c.names[t."position"]::name, t.storage
      FROM (SELECT array_agg(name::text ORDER BY "position") AS names, array_agg(type ORDER BY "position") AS types
              FROM coldfront._columns(p_rel)) AS c,
           coldfront._column_types(c.names, c.types) AS t;
$$;

CREATE OR REPLACE FUNCTION coldfront._refuse_reserved_column(p_name text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._is_reserved_column(p_name) THEN
        RAISE EXCEPTION 'coldfront: column name "%" conflicts with a system column name', p_name
            USING ERRCODE = '42939', HINT = 'The engine or PostgreSQL uses this name to identify rows. Choose a different name.';
    END IF;
END
$$;

-- Renames a column of an Iceberg table. The engine compares names case-insensitively, so a change of case takes two
-- steps. The intermediate name is random, because the engine assigns a wrong ID to a schema that follows one the table
-- had before.
CREATE OR REPLACE FUNCTION coldfront._rename_lake_column(p_ref text, p_old text, p_new text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name text;
BEGIN
    FOREACH v_name IN ARRAY CASE WHEN lower(p_old COLLATE "C") = lower(p_new COLLATE "C") THEN ARRAY[gen_random_uuid()::text, p_new] ELSE ARRAY[p_new] END LOOP
        PERFORM coldfront._exec_iceberg_with_claim(p_ref,
            format('ALTER TABLE %s RENAME COLUMN %s TO %s', p_ref, coldfront._engine_ident(p_old), coldfront._engine_ident(v_name)));
        p_old := v_name;
    END LOOP;
END
$$;

-- Adds a column to an Iceberg table. DuckDB's ALTER TABLE cannot add a nested one.
CREATE OR REPLACE FUNCTION coldfront._add_lake_column(p_ref text, p_name name, p_type text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_nested jsonb := coldfront._nested_type(p_type);
BEGIN
    IF v_nested IS NOT NULL THEN
        PERFORM coldfront._write_lake_table(p_ref, jsonb_build_array(jsonb_build_object('add_nested', jsonb_build_object('name', p_name, 'type', v_nested))));
    ELSE
        PERFORM coldfront._exec_iceberg_with_claim(p_ref,
            format('ALTER TABLE %s ADD COLUMN %s %s', p_ref, coldfront._engine_ident(p_name), coldfront._iceberg_storage_type(p_type)));
    END IF;
END
$$;

-- Renames a column everywhere behind its table: in the lake, the foreign table and the maintenance settings.
CREATE OR REPLACE FUNCTION coldfront._rename_cold_column(p_entry coldfront.tiered_views, p_old name, p_new name) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_cold regclass := format('coldfront_cold.%I', p_entry.foreign_table)::regclass;
BEGIN
    PERFORM coldfront._refuse_reserved_column(p_new);
    IF EXISTS (SELECT FROM coldfront._columns(v_cold) AS c WHERE lower(c.name) = lower(p_new) AND c.name <> p_old) THEN
        RAISE EXCEPTION 'coldfront: column "%" of % differs from another one only in case', p_new, format('%I.%I', p_entry.schema_name, p_entry.table_name)
            USING ERRCODE = '42701', HINT = 'The lake does not distinguish column names that differ only in case.';
    END IF;
    PERFORM coldfront._follow_vector_column(p_entry.iceberg_table, p_old, p_new);
    PERFORM coldfront._rename_lake_column(p_entry.iceberg_table, p_old, p_new);
    EXECUTE format('ALTER FOREIGN TABLE %s RENAME COLUMN %I TO %I', v_cold, p_old, p_new);
    UPDATE coldfront.archive_watermark SET partition_column = p_new
     WHERE schema_name = p_entry.schema_name AND table_name = p_entry.table_name AND partition_column = p_old;
    UPDATE coldfront.maintenance_config SET sort_by = array_replace(sort_by, p_old::text, p_new::text)
     WHERE schema_name = p_entry.schema_name AND table_name = p_entry.table_name AND p_old::text = ANY (sort_by);
END
$$;

-- Gives the Iceberg table and the foreign table the columns and types of p_model.
CREATE OR REPLACE FUNCTION coldfront._mirror_lake(p_ref text, p_name text, p_model regclass, p_cold regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_column  record;
    v_widened name[] := '{}';
    v_changed boolean := false;
    v_last    text;
BEGIN
    FOR v_column IN SELECT c.name FROM coldfront._columns(p_cold) AS c
                     WHERE NOT EXISTS (SELECT FROM coldfront._columns(p_model) AS h WHERE h.name = c.name) LOOP
        PERFORM coldfront._follow_vector_column(p_ref, v_column.name, NULL);
        IF v_last IS NULL AND NOT EXISTS (SELECT FROM coldfront._columns(p_model) JOIN coldfront._columns(p_cold) AS c USING (name)) THEN
            -- The engine does not drop the last column, so one stays until the new ones have been added.
            v_last := gen_random_uuid();
            PERFORM coldfront._rename_lake_column(p_ref, v_column.name, v_last);
        ELSE
            PERFORM coldfront._exec_iceberg_with_claim(p_ref, format('ALTER TABLE %s DROP COLUMN %s', p_ref, coldfront._engine_ident(v_column.name)));
        END IF;
        v_changed := true;
    END LOOP;
    FOR v_column IN SELECT h.* FROM coldfront._columns(p_model) AS h JOIN coldfront._storage_of(p_model) AS s USING (name)
                     WHERE NOT EXISTS (SELECT FROM coldfront._columns(p_cold) AS c WHERE c.name = h.name) ORDER BY h."position" LOOP
        IF EXISTS (SELECT FROM coldfront._columns(p_model) AS o WHERE lower(o.name) = lower(v_column.name) AND o.name <> v_column.name) THEN
            RAISE EXCEPTION 'coldfront: column "%" of % differs from another one only in case', v_column.name, p_name
                USING ERRCODE = '42701', HINT = 'The lake does not distinguish column names that differ only in case.';
        END IF;
        PERFORM coldfront._refuse_reserved_column(v_column.name);
        PERFORM coldfront._add_lake_column(p_ref, v_column.name, coldfront._declared_type(p_model, v_column.name));
        v_changed := true;
    END LOOP;
    IF v_last IS NOT NULL THEN
        PERFORM coldfront._exec_iceberg_with_claim(p_ref, format('ALTER TABLE %s DROP COLUMN %s', p_ref, coldfront._engine_ident(v_last)));
    END IF;
    FOR v_column IN SELECT h.name, h.type, n.storage, c.type AS old_type, o.storage AS old_storage, h."collation" IS DISTINCT FROM c."collation" AS other_order
                      FROM coldfront._columns(p_model) AS h JOIN coldfront._storage_of(p_model) AS n USING (name)
                      JOIN coldfront._columns(p_cold) AS c USING (name) JOIN coldfront._storage_of(p_cold) AS o USING (name)
                     WHERE h.type <> c.type OR h."collation" IS DISTINCT FROM c."collation" LOOP
        IF v_column.other_order THEN
            RAISE EXCEPTION 'coldfront: cannot change the collation of column "%" of % because cold rows are ordered by the current one',
                v_column.name, p_name USING ERRCODE = '0A000', HINT = 'Use a COLLATE clause in the queries that need a different collation.';
        END IF;
        IF NOT coldfront._is_promotion(v_column.old_type, v_column.type) THEN
            RAISE EXCEPTION 'coldfront: cannot change column "%" of % from % to % because its cold rows would have to be rewritten',
                v_column.name, p_name, v_column.old_type, v_column.type
                USING ERRCODE = '0A000', HINT = 'Add a column of the new type, copy the values with UPDATE, and drop the old column.';
        END IF;
        IF v_column.storage <> v_column.old_storage THEN
            PERFORM coldfront._exec_iceberg_with_claim(p_ref, format('ALTER TABLE %s ALTER COLUMN %s SET DATA TYPE %s',
                p_ref, coldfront._engine_ident(v_column.name), v_column.storage));
            v_widened := v_widened || v_column.name;
        END IF;
        v_changed := true;
    END LOOP;
    IF v_changed THEN
        PERFORM coldfront._alter_foreign_columns(p_model, p_cold, v_widened);
    END IF;
END
$$;

-- Returns true if a type change preserves every stored value. These are Iceberg's type promotions, in which existing
-- files are read as the wider type, and changes between types that Iceberg stores as strings.
CREATE OR REPLACE FUNCTION coldfront._is_promotion(p_from text, p_to text) RETURNS boolean
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    WITH t AS (SELECT regexp_match(p_from, '^numeric\((\d+),(\d+)\)$')::integer[] AS n, regexp_match(p_to, '^numeric\((\d+),(\d+)\)$')::integer[] AS m,
                      regexp_match(p_from, '^character varying(?:\((\d+)\))?$') AS v, regexp_match(p_to, '^character varying(?:\((\d+)\))?$') AS w)
    SELECT (p_from, p_to) IN (('smallint', 'integer'), ('smallint', 'bigint'), ('integer', 'bigint'), ('real', 'double precision'),
                              ('text', 'character varying'))
        OR coalesce(n[1] < m[1] AND n[2] = m[2], false)
        OR v IS NOT NULL AND (p_to = 'text' OR w IS NOT NULL AND (w[1] IS NULL OR coalesce(v[1]::integer < w[1]::integer, false)))
      FROM t;
$$;

-- Gives the foreign table the columns and types of p_model. The engine casts a filter on a widened column to each
-- file's narrower type, so such a column is marked to prevent pushdown of its filters.
CREATE OR REPLACE FUNCTION coldfront._alter_foreign_columns(p_model regclass, p_cold regclass, p_widened name[]) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    v_column  record;
    v_actions text[] := '{}';
BEGIN
    FOR v_column IN SELECT c.name FROM coldfront._columns(p_cold) AS c
                     WHERE NOT EXISTS (SELECT FROM coldfront._columns(p_model) AS h WHERE h.name = c.name) LOOP
        v_actions := v_actions || format('DROP COLUMN IF EXISTS %I CASCADE', v_column.name);
    END LOOP;
    FOR v_column IN SELECT h.name, h.type, h."collation", c.type AS old_type FROM coldfront._columns(p_model) AS h
                      LEFT JOIN coldfront._columns(p_cold) AS c USING (name) WHERE h.type IS DISTINCT FROM c.type ORDER BY h."position" LOOP
        v_actions := v_actions || format(CASE WHEN v_column.old_type IS NULL THEN 'ADD COLUMN %I %s%s' ELSE 'ALTER COLUMN %I TYPE %s%s' END,
            v_column.name, v_column.type, coalesce(' COLLATE ' || v_column."collation", ''));
    END LOOP;
    FOR v_column IN SELECT a.attname FROM pg_attribute AS a
                     WHERE a.attrelid = p_cold AND a.attname = ANY (p_widened)
                       AND NOT coalesce('widened=true' = ANY (a.attfdwoptions), false) LOOP
        v_actions := v_actions || format('ALTER COLUMN %I OPTIONS (ADD widened ''true'')', v_column.attname);
    END LOOP;
    EXECUTE format('ALTER FOREIGN TABLE %s %s', p_cold, array_to_string(v_actions, ', '));
END
$$;

-- Returns a predicate that selects the cold rows of a relation. It is "true" for a decoupled table.
CREATE OR REPLACE FUNCTION coldfront._is_cold_row(p_view regclass) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce((SELECT format('%I < %L::%s', w.partition_column, w.cutoff, k.type)
                       FROM pg_class AS v JOIN pg_namespace AS n ON n.oid = v.relnamespace
                       JOIN coldfront.archive_watermark AS w ON (w.schema_name, w.table_name) = (n.nspname, v.relname)
                       JOIN coldfront._columns(p_view) AS k ON k.name = w.partition_column WHERE v.oid = p_view), 'true');
$$;

-- Propagates OWNER TO between the parts of a relation.
CREATE OR REPLACE FUNCTION coldfront._mirror_owner(p_schema text, p_table text, p_changed regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_item record;
BEGIN
    FOR v_item IN SELECT c.oid::regclass AS relation, CASE c.relkind WHEN 'v' THEN 'VIEW' WHEN 'f' THEN 'FOREIGN TABLE' ELSE 'TABLE' END AS kind,
                         pg_get_userbyid(o.relowner) AS owner
                    FROM coldfront.tiered_views AS e
                    CROSS JOIN unnest(ARRAY[format('%I.%I', e.schema_name, e.table_name), CASE WHEN e.hot_table IS NOT NULL THEN format('%I.%I', e.schema_name, e.hot_table) END,
                                            format('coldfront_cold.%I', e.foreign_table), coldfront._delta(e.foreign_table)::text, coldfront._heap_part(e.foreign_table)::text]) AS n
                    JOIN pg_class AS c ON c.oid = to_regclass(n)
                    JOIN pg_class AS o ON o.oid = p_changed AND o.relowner <> c.relowner
                   WHERE e.schema_name = p_schema AND e.table_name = p_table LOOP
        EXECUTE format('ALTER %s %s OWNER TO %I', v_item.kind, v_item.relation, v_item.owner);
    END LOOP;
    PERFORM coldfront._hand_over_sequences(to_regclass(format('%I.%I', p_schema, p_table)));
END
$$;

-- Transfers a view's sequences to its owner. PostgreSQL does this automatically only for tables.
CREATE OR REPLACE FUNCTION coldfront._hand_over_sequences(p_relation regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_item  record;
    v_owner oid := (SELECT relowner FROM pg_class WHERE oid = p_relation);
BEGIN
    FOR v_item IN SELECT s.* FROM coldfront._sequences_of(p_relation) AS s JOIN pg_class AS c ON c.oid = s.sequence AND c.relowner <> v_owner LOOP
        EXECUTE format('ALTER SEQUENCE %s OWNED BY NONE', v_item.sequence);
        EXECUTE format('ALTER SEQUENCE %s OWNER TO %I', v_item.sequence, pg_get_userbyid(v_owner));
        EXECUTE format('ALTER SEQUENCE %s OWNED BY %s.%I', v_item.sequence, p_relation, v_item."column");
    END LOOP;
END
$$;
-- A decoupled table that appears as a view. Unless it is read-only, the view selects from its base table: a real table in the
-- schema coldfront_base with the name of the foreign table. The view has the privileges, the comments and the sequences, and
-- the base table has the rest of the definition.
--
-- For ALTER TABLE, the base table is exposed: it takes the name of the view until the statement has run, so that messages and
-- the names of new constraints and sequences are those of an ordinary table. The extension calls these functions as a superuser
-- and with the DDL guards suspended.

-- Returns the temporary name that a view has while its base table is exposed.
CREATE OR REPLACE FUNCTION coldfront._aside_name(p_schema text, p_table text) RETURNS name
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT ('coldfront_' || left(md5(p_schema || '.' || p_table), 16))::name;
$$;


-- Returns the renames, in order, that give a table's columns the names they have in the view. Temporary names are used
-- because two columns may have swapped names.
CREATE OR REPLACE FUNCTION coldfront._column_renames(p_view regclass, p_table regclass) RETURNS TABLE (old_name name, new_name name, step integer)
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    WITH other AS (SELECT c.name AS old, v.name AS new, ('coldfront_' || c."position")::name AS interim, count(*) OVER () > 1 AS may_swap
                     FROM coldfront._columns(p_view) AS v JOIN coldfront._columns(p_table) AS c USING ("position") WHERE v.name <> c.name)
    SELECT old, interim, 1 AS step FROM other WHERE may_swap
    UNION ALL SELECT CASE WHEN may_swap THEN interim ELSE old END, new, 2 FROM other ORDER BY step;
$$;


-- Returns the relation from which the view of a decoupled table selects.
CREATE OR REPLACE FUNCTION coldfront._view_source(p_foreign_table name) RETURNS regclass
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(coldfront._base_table(p_foreign_table), to_regclass(format('coldfront_cold.%I', p_foreign_table)));
$$;

-- Returns the correct query for the view of a decoupled table.
CREATE OR REPLACE FUNCTION coldfront._view_query(p_schema text, p_table text) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT (SELECT format('SELECT %s FROM %s',
                          string_agg(quote_ident(c.name) || coalesce(' AS ' || quote_ident(nullif(v.name, c.name)), ''), ', ' ORDER BY c."position"), source)
              FROM coldfront._columns(source) AS c LEFT JOIN coldfront._columns(coldfront._view_of(e)) AS v USING ("position"))
      FROM coldfront.tiered_views AS e, coldfront._view_source(e.foreign_table) AS source
     WHERE e.schema_name = p_schema AND e.table_name = p_table AND e.is_iceberg_only;
$$;

-- A view without columns is not automatically updatable, so INSERT needs a rule.
CREATE OR REPLACE FUNCTION coldfront._allow_empty_rows(p_view regclass, p_source regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM coldfront._columns(p_view)) THEN
        EXECUTE format('CREATE OR REPLACE RULE empty_rows AS ON INSERT TO %s DO INSTEAD INSERT INTO %s DEFAULT VALUES', p_view, p_source);
    ELSIF EXISTS (SELECT FROM pg_rewrite WHERE (ev_class, rulename) = (p_view, 'empty_rows')) THEN
        EXECUTE format('DROP RULE empty_rows ON %s', p_view);
    END IF;
END
$$;

-- Renames the columns of the base table and of the lake to match the view.
CREATE OR REPLACE FUNCTION coldfront._agree_on_names(p_view regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry  coldfront.tiered_views := coldfront._entry_of(p_view);
    v_table  regclass := coldfront._base_table(v_entry.foreign_table);
    v_column record;
BEGIN
    PERFORM coldfront._refuse_adopted(v_entry);
    FOR v_column IN SELECT * FROM coldfront._column_renames(p_view, v_table) LOOP
        PERFORM coldfront._rename_cold_column(v_entry, v_column.old_name, v_column.new_name);
        EXECUTE format('ALTER TABLE %s RENAME %I TO %I', v_table, v_column.old_name, v_column.new_name);
    END LOOP;
END
$$;

-- Returns the base table, which now has the name of the view.
CREATE OR REPLACE FUNCTION coldfront._expose_base_table(p_view regclass) RETURNS oid
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views := coldfront._entry_of(p_view);
    v_table regclass := coldfront._base_table(v_entry.foreign_table);
    v_item  record;
BEGIN
    PERFORM coldfront._agree_on_names(p_view);
    -- The view must not keep the statement from dropping a column or changing its type. It gets a new query afterward.
    DELETE FROM pg_depend USING pg_rewrite AS r
     WHERE (classid, objid, refclassid, refobjid) = (r.tableoid, r.oid, 'pg_class'::regclass, v_table) AND (r.ev_class, r.rulename) = (p_view, '_RETURN');
    EXECUTE format('ALTER VIEW %s RENAME TO %I', p_view, coldfront._aside_name(v_entry.schema_name, v_entry.table_name));
    EXECUTE format('ALTER TABLE %s SET SCHEMA %I', v_table, v_entry.schema_name);
    EXECUTE format('ALTER TABLE %s RENAME TO %I', v_table, v_entry.table_name);
    FOR v_item IN SELECT s.*, a.attnum, i.sequence IS NOT NULL AS is_identity
                    FROM coldfront._sequences_of(p_view) AS s LEFT JOIN coldfront._identities(p_view, v_table) AS i USING (sequence)
                    JOIN pg_attribute AS a ON (a.attrelid, a.attname) = (v_table, s."column") LOOP
        EXECUTE format('ALTER VIEW %s ALTER %I DROP DEFAULT', p_view, v_item."column");
        UPDATE pg_depend SET (refobjid, refobjsubid) = (v_table, v_item.attnum) WHERE (classid, objid, refobjid) = ('pg_class'::regclass, v_item.sequence, p_view);
        PERFORM coldfront._serial_to_identity(v_table, v_item."column", v_item.sequence) WHERE v_item.is_identity;
    END LOOP;
    RETURN v_table;
END
$$;

-- Rejects the features that the view of a table would bypass, or that its replicated and saved definitions would lack.
CREATE OR REPLACE FUNCTION coldfront._refuse_for_view(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_what text := coalesce(
        (SELECT CASE min(contype::text) WHEN 'f' THEN 'a foreign key' WHEN 'p' THEN 'a primary key' WHEN 'u' THEN 'a unique constraint' END
           FROM pg_constraint WHERE conrelid = p_table AND contype IN ('f', 'p', 'u')),
        (SELECT format('the identity column %I GENERATED ALWAYS', attname) FROM pg_attribute WHERE attrelid = p_table AND attidentity = 'a' AND NOT attisdropped LIMIT 1),
        (SELECT 'row security' FROM pg_class WHERE oid = p_table AND relrowsecurity),
        (SELECT 'a parent' FROM pg_inherits WHERE inhrelid = p_table LIMIT 1));
BEGIN
    IF v_what IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: table % cannot have % because it is a view', p_table, v_what USING ERRCODE = '0A000',
            HINT = concat('Make it a real table with ALTER TABLE … SET ACCESS METHOD iceberg.',
                          CASE WHEN v_what IN ('a primary key', 'a unique constraint') THEN ' To accept keys without enforcing them, SET coldfront.unchecked_keys = on.' END);
    END IF;
    PERFORM coldfront._refuse_running_code(p_table, p_table::text)
       FROM pg_class WHERE oid = p_table AND NOT pg_has_role(relowner, 'coldfront_admin', 'USAGE');
END
$$;

-- Copies the owner, privileges and comments from one view to another, skipping columns that the target lacks.
CREATE OR REPLACE FUNCTION coldfront._copy_view_properties(p_from regclass, p_to regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_item record;
BEGIN
    FOR v_item IN SELECT t.attname FROM pg_attribute t
                   WHERE t.attrelid = p_from AND t.attnum > 0 AND NOT t.attisdropped
                     AND (t.attacl IS NOT NULL OR col_description(p_from, t.attnum) IS NOT NULL)
                     AND NOT EXISTS (SELECT FROM pg_attribute n WHERE n.attrelid = p_to AND n.attname = t.attname AND NOT n.attisdropped)
    LOOP
        EXECUTE format('REVOKE ALL (%I) ON %s FROM PUBLIC', v_item.attname, p_from);
        EXECUTE format('COMMENT ON COLUMN %s.%I IS NULL', p_from, v_item.attname);
        FOR v_item IN SELECT v_item.attname, pg_get_userbyid(a.grantee) AS grantee FROM pg_attribute t, aclexplode(t.attacl) AS a
                       WHERE t.attrelid = p_from AND t.attname = v_item.attname AND a.grantee <> 0 LOOP
            EXECUTE format('REVOKE ALL (%I) ON %s FROM %I', v_item.attname, p_from, v_item.grantee);
        END LOOP;
    END LOOP;
    PERFORM coldfront._copy_properties(p_from, p_to);
END
$$;


-- Returns an object that would be lost if a view were dropped, or NULL. Creating it again could run its owner's code as a superuser.
CREATE OR REPLACE FUNCTION coldfront._view_user(p_view regclass) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce((SELECT object FROM coldfront._dependents(p_view) LIMIT 1), coldfront._row_type_user(p_view),
                    (SELECT format('trigger %I', tgname) FROM pg_trigger WHERE tgrelid = p_view LIMIT 1),
                    (SELECT format('rule %I', rulename) FROM pg_rewrite WHERE ev_class = p_view AND rulename NOT IN ('_RETURN', 'empty_rows') LIMIT 1));
$$;

-- Puts an exposed or a new real table behind a view of its name.
CREATE OR REPLACE FUNCTION coldfront._hide_base_table(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET extra_float_digits = 3 AS $$
DECLARE
    v_entry    coldfront.tiered_views := coldfront._entry_of(p_table);
    v_name     text := p_table::text;
    v_former   regclass := to_regclass(format('%I.%I', v_entry.schema_name, coldfront._aside_name(v_entry.schema_name, v_entry.table_name)));
    -- CREATE OR REPLACE VIEW can only append columns.
    v_is_kept  boolean := v_former IS NOT NULL AND NOT EXISTS (SELECT "position", name, type, "collation" FROM coldfront._columns(v_former)
                                                               EXCEPT SELECT "position", name, type, "collation" FROM coldfront._columns(p_table));
    v_options  text := (SELECT 'WITH (' || string_agg(format('%I = %L', option_name, option_value), ', ') || ')'
                          FROM pg_class, pg_options_to_table(reloptions) WHERE oid = v_former);
    v_owner    regrole := (SELECT relowner FROM pg_class WHERE oid = p_table);
    v_ties     text[];
BEGIN
    PERFORM coldfront._refuse_for_view(p_table);
    IF NOT v_is_kept AND coldfront._view_user(v_former) IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot change the columns of % because % depends on it', v_name, coldfront._view_user(v_former)
            USING ERRCODE = '2BP01', HINT = 'Drop it first, and create it again afterwards.';
    END IF;
    v_ties := coldfront._detach_sequences(p_table);
    EXECUTE format('ALTER TABLE %s RENAME TO %I', p_table, v_entry.foreign_table);
    EXECUTE format('ALTER TABLE %s SET SCHEMA coldfront_base', p_table);
    IF v_is_kept THEN
        EXECUTE format('ALTER VIEW %s RENAME TO %I', v_former, v_entry.table_name);
    END IF;
    EXECUTE format('CREATE OR REPLACE VIEW %s %s AS SELECT %s FROM %s', v_name, v_options,
                   (SELECT string_agg(quote_ident(name), ', ' ORDER BY "position") FROM coldfront._columns(p_table)), p_table);
    IF v_former IS NULL THEN
        PERFORM coldfront._copy_properties(p_table, v_name::regclass), coldfront._revoke_all(p_table);
        EXECUTE format('GRANT ALL ON %1$s TO %2$s; COMMENT ON TABLE %1$s IS NULL; ALTER TABLE %1$s REPLICA IDENTITY FULL', p_table, v_owner);
    ELSIF NOT v_is_kept THEN
        PERFORM coldfront._copy_view_properties(v_former, v_name::regclass);
        EXECUTE format('DROP VIEW %s', v_former);
    END IF;
    EXECUTE format('ALTER VIEW %s OWNER TO %s', v_name, v_owner);
    PERFORM coldfront._allow_empty_rows(v_name::regclass, p_table), coldfront._unguarded(array_to_string(v_ties, '; '));
    -- INSERT uses the defaults of the base table, but UPDATE … SET c = DEFAULT needs them on the view.
    PERFORM coldfront._on_heap_part(p_table, format('ALTER VIEW %s ALTER %I %s', v_name, name, coalesce('SET DEFAULT ' || expression, 'DROP DEFAULT')),
                                    has_schema_privilege(v_owner::oid, v_entry.schema_name, 'USAGE'))
       FROM coldfront._columns(p_table), coldfront._column_expression(p_table, name) AS expression
      WHERE NOT generated AND expression IS DISTINCT FROM coldfront._column_expression(v_name::regclass, name);
END
$$;

-- Drops the view of a decoupled table whose registry entry is gone. With p_keeps_table, its base table stays.
CREATE OR REPLACE FUNCTION coldfront._drop_view(p_entry coldfront.tiered_views, p_behavior text, p_keeps_table boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._let_sequences_go(coldfront._view_source(p_entry.foreign_table));
    EXECUTE format('DROP VIEW %I.%I %s', p_entry.schema_name, p_entry.table_name, p_behavior);
    IF coldfront._base_table(p_entry.foreign_table) IS NOT NULL AND NOT p_keeps_table THEN
        EXECUTE format('DROP TABLE coldfront_base.%I %s', p_entry.foreign_table, p_behavior);
    END IF;
END
$$;

-- Completes a TRUNCATE … RESTART IDENTITY.
CREATE OR REPLACE FUNCTION coldfront._restart_sequences(p_view regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._unguarded(format('ALTER SEQUENCE %s RESTART', sequence)) FROM coldfront._sequences_of(p_view);
$$;

-- Creates a temporary table p_name with the definition that a view would have as a heap table, as the source of LIKE.
CREATE OR REPLACE FUNCTION coldfront._create_like_source(p_view regclass, p_name text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_source regclass := coldfront._view_source((coldfront._entry_of(p_view)).foreign_table);
    v_copy   regclass;
    v_item   record;
BEGIN
    -- INCLUDING CONSTRAINTS would fail on a whole-row reference.
    EXECUTE format('CREATE TEMPORARY TABLE %I (LIKE %s INCLUDING DEFAULTS INCLUDING GENERATED) USING heap', p_name, v_source);
    v_copy := format('pg_temp.%I', p_name);
    PERFORM coldfront._copy_checks(v_source, v_copy);
    FOR v_item IN SELECT * FROM coldfront._identities(p_view, v_source) LOOP
        EXECUTE format('ALTER TABLE %1$s ALTER %2$I DROP DEFAULT; ALTER TABLE %1$s ALTER %2$I ADD GENERATED BY DEFAULT AS IDENTITY (%3$s)',
                       v_copy, v_item."column", regexp_replace(coldfront._sequence_definition(v_item.sequence), '^AS \w+', ''));
    END LOOP;
    FOR v_item IN SELECT * FROM coldfront._column_renames(p_view, v_copy) LOOP
        EXECUTE format('ALTER TABLE %s RENAME %I TO %I', v_copy, v_item.old_name, v_item.new_name);
    END LOOP;
END
$$;

-- Gives the source of LIKE the keys, privileges and comments of the relation that it stands for.
CREATE OR REPLACE FUNCTION coldfront._finish_like_source(p_view regclass, p_source regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._checks_to_keys(p_source), coldfront._copy_properties(p_view, p_source);
$$;
-- Sets the partition spec and the sort order of a decoupled table. NULL keeps the current one, and an empty array removes it.
-- Both are stored only in the Iceberg metadata, which all servers of a mesh share.
CREATE OR REPLACE FUNCTION coldfront._set_layout(p_schema text, p_table text, p_partition_by text[], p_sort_by text[]) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry   coldfront.tiered_views;
    v_actions jsonb := '[]';
BEGIN
    SELECT * INTO STRICT v_entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    IF p_partition_by IS NOT NULL THEN
        -- This rejects the terms that CREATE TABLE rejects.
        PERFORM coldfront._partition_clause(p_partition_by, array_agg(name::text), array_agg(type::text))
           FROM coldfront._columns(format('coldfront_cold.%I', v_entry.foreign_table)::regclass);
        v_actions := v_actions || jsonb_build_object('partition_by', p_partition_by);
    END IF;
    IF p_sort_by IS NOT NULL THEN
        v_actions := v_actions || jsonb_build_object('sort_by', p_sort_by);
    END IF;
    PERFORM coldfront._write_lake_table(v_entry.iceberg_table, v_actions);
END
$$;
-- Lists and reads the past states of a table, and rolls it back to one of them.

CREATE OR REPLACE FUNCTION coldfront._table_states(p_relation oid) RETURNS SETOF jsonb
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', '_table_states_wrapper';

CREATE OR REPLACE FUNCTION coldfront.snapshots(p_relation regclass)
    RETURNS TABLE (snapshot_id bigint, committed_at timestamptz, replaced_at timestamptz, is_current boolean,
                   operation text, summary jsonb)
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT s['snapshot_id']::bigint, to_timestamp(s['committed_ms']::bigint / 1000.0),
           to_timestamp((s ->> 'replaced_ms')::bigint / 1000.0), s['is_current']::boolean, s ->> 'operation',
           s['summary']
      FROM coldfront._table_states(p_relation) AS s;
$$;
COMMENT ON FUNCTION coldfront.snapshots IS 'Lists the committed states of a relation in the lake, oldest first';

-- The planner hook replaces a call of these two functions in FROM with a scan of the table. The bodies run only for
-- calls that it cannot replace, such as those WITH ORDINALITY. The hook relies on the arguments having no names.
CREATE OR REPLACE FUNCTION coldfront.as_of(anyelement, timestamptz) RETURNS SETOF anyelement
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY EXECUTE 'SELECT * FROM coldfront.as_of($1, $2)' USING $1, $2;
END
$$;
COMMENT ON FUNCTION coldfront.as_of IS 'Reads an Iceberg table as of a time: coldfront.as_of(NULL::orders, time)';

CREATE OR REPLACE FUNCTION coldfront.at_snapshot(anyelement, bigint) RETURNS SETOF anyelement
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY EXECUTE 'SELECT * FROM coldfront.at_snapshot($1, $2)' USING $1, $2;
END
$$;
COMMENT ON FUNCTION coldfront.at_snapshot IS
    'Reads a snapshot of an Iceberg table: coldfront.at_snapshot(NULL::orders, snapshot_id)';

-- Raises an error unless the rows of a snapshot satisfy the table's current definition. It runs as the owner.
CREATE OR REPLACE FUNCTION coldfront._check_past_rows(p_view regclass, p_cold regclass, p_snapshot bigint) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_rows text := format('coldfront.at_snapshot(NULL::%s, $1) AS %I', p_view,
                          (SELECT relname FROM pg_class WHERE oid = p_cold));
    v_rule record;
    v_bad  boolean;
BEGIN
    FOR v_rule IN
        SELECT '23502' AS state, format('column "%s" would contain null values', name) AS problem,
               format('%I IS NOT DISTINCT FROM NULL', name) AS violated_by
          FROM coldfront._columns(p_cold) WHERE not_null
        UNION ALL
        SELECT '23514', format('check constraint "%s" would be violated', conname),
               format('NOT (%s)', pg_get_expr(conbin, conrelid))
          FROM pg_constraint WHERE conrelid = p_cold AND contype = 'c' AND convalidated
        UNION ALL
        SELECT '23514', 'its partition constraint would be violated', format('NOT (%s)', bound)
          FROM pg_get_partition_constraintdef(p_cold) AS bound WHERE bound IS NOT NULL
        UNION ALL
        SELECT '23514', format('generated column "%s" would not match its expression', name),
               format('%I::text IS DISTINCT FROM (%s)::%s::text', name, coldfront._column_expression(p_cold, name), type)
          FROM coldfront._columns(p_cold) WHERE generated
        UNION ALL
        -- Domains and other user-defined types can change too. Their input functions raise the error.
        SELECT NULL, NULL, format('num_nulls(%I::text::%s) < 0', name, type)
          FROM coldfront._columns(p_cold) JOIN pg_attribute ON (attrelid, attname) = (p_cold, name)
         WHERE atttypid >= 16384
    LOOP
        EXECUTE format('SELECT EXISTS (SELECT FROM %s WHERE %s)', v_rows, v_rule.violated_by) INTO v_bad USING p_snapshot;
        IF v_bad THEN
            RAISE EXCEPTION 'coldfront: cannot roll back % to snapshot % because %', p_view, p_snapshot, v_rule.problem
                USING ERRCODE = v_rule.state,
                      HINT = 'Change the table''s definition first, or copy the rows from coldfront.at_snapshot().';
        END IF;
    END LOOP;
END
$$;

-- Drains a table, so that the history has the complete state that a rollback replaces.
CREATE OR REPLACE FUNCTION coldfront._prepare_rollback(p_ref text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._refuse_adopted(v) FROM coldfront.tiered_views AS v WHERE iceberg_table = p_ref;
    SELECT coldfront.drain(format('%I.%I', schema_name, table_name)::regclass) FROM coldfront.tiered_views
     WHERE iceberg_table = p_ref AND coldfront._write_path(foreign_table) = 'wal';
$$;

CREATE OR REPLACE FUNCTION coldfront._lock_for_rollback(p_relation oid) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_lock_for_rollback_wrapper';

CREATE OR REPLACE FUNCTION coldfront._rollback_table(p_relation oid, p_snapshot_id bigint, p_as_of timestamptz,
                                                     p_copy_files boolean) RETURNS jsonb
    LANGUAGE c AS 'MODULE_PATHNAME', '_rollback_table_wrapper';

CREATE OR REPLACE FUNCTION coldfront.rollback_table(p_relation regclass, p_snapshot_id bigint DEFAULT NULL,
    p_as_of timestamptz DEFAULT NULL, p_copy_files boolean DEFAULT NULL) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_state  jsonb;
    v_column text;
BEGIN
    IF p_relation IS NULL OR num_nonnulls(p_snapshot_id, p_as_of) <> 1 THEN
        RAISE EXCEPTION 'coldfront: rollback_table requires a table, and either p_snapshot_id or p_as_of'
            USING ERRCODE = '22023', HINT = 'Use coldfront.snapshots() to list the states that are available.';
    END IF;
    PERFORM coldfront._lock_for_rollback(p_relation);
    v_state := coldfront._rollback_table(p_relation, p_snapshot_id, p_as_of, p_copy_files);
    FOR v_column IN SELECT c FROM jsonb_array_elements_text(v_state['added_columns']) AS c WHERE NOT starts_with(c, '_cf_vec_list_') LOOP
        RAISE WARNING 'coldfront: column "%" of % is null because it is newer than the snapshot', v_column, p_relation;
    END LOOP;
    FOR v_column IN SELECT c FROM jsonb_array_elements_text(v_state['dropped_columns']) AS c WHERE NOT starts_with(c, '_cf_vec_list_') LOOP
        RAISE WARNING 'coldfront: dropped column "%" of % was not restored', v_column, p_relation;
    END LOOP;
    RAISE NOTICE 'coldfront: % now has the rows that the lake had at %', p_relation,
        to_timestamp(v_state['committed_ms']::bigint / 1000.0);
    RETURN v_state['snapshot_id']::bigint;
END
$$;
COMMENT ON FUNCTION coldfront.rollback_table IS
    'Replaces the rows of an Iceberg table with those of a past state, and returns the ID of that state''s snapshot';
-- pgvector's operators for real[], which is the type of the vector columns of create_iceberg_table() and of adopted tables.

CREATE OR REPLACE FUNCTION coldfront.to_vector(text) RETURNS real[]
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'to_vector_wrapper';
COMMENT ON FUNCTION coldfront.to_vector IS 'Converts a vector in the format of pgvector, such as [1,2,3], to real[]';

-- There is no operator for two real[], because PostgreSQL would then read the literal '[1,2,3]' as an array. It prefers
-- text to a polymorphic operand instead. The SQL functions qualify every name, because a SET clause would keep them
-- from being inlined, and the literal would then be parsed for every row.
DO $$
DECLARE
    v_metric record;
    v_form   record;
    v_is_new boolean;
BEGIN
    FOR v_metric IN SELECT * FROM (VALUES ('cosine_distance', '<=>'), ('l2_distance', '<->'), ('negative_inner_product', '<#>')) AS m (name, symbol) LOOP
        EXECUTE pg_catalog.format('CREATE OR REPLACE FUNCTION coldfront.%I(real[], real[]) RETURNS double precision
            LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS %L, %L', v_metric.name, 'MODULE_PATHNAME', v_metric.name || '_wrapper');
        EXECUTE pg_catalog.format('COMMENT ON FUNCTION coldfront.%I(real[], real[]) IS %L', v_metric.name, 'Computes the operator ' || v_metric.symbol);
        -- Calls of another extension's operator on arrays would become ambiguous.
        v_is_new := NOT EXISTS (SELECT FROM pg_catalog.pg_operator AS o JOIN pg_catalog.pg_type AS t ON t.oid = o.oprleft
                                 WHERE o.oprname = v_metric.symbol AND (t.typcategory = 'A' OR t.typtype = 'p'));
        FOR v_form IN SELECT * FROM (VALUES ('real[]', 'anyelement', '$1, $2::pg_catalog.float4[]'), ('real[]', 'text', '$1, coldfront.to_vector($2)'),
                                            ('text', 'real[]', 'coldfront.to_vector($1), $2')) AS f (one, other, arguments) LOOP
            EXECUTE pg_catalog.format('CREATE OR REPLACE FUNCTION coldfront.%I(%s, %s) RETURNS double precision LANGUAGE sql IMMUTABLE STRICT PARALLEL SAFE AS %L',
                v_metric.name, v_form.one, v_form.other, pg_catalog.format('SELECT coldfront.%I(%s)', v_metric.name, v_form.arguments));
            IF v_is_new THEN
                EXECUTE pg_catalog.format('CREATE OPERATOR pg_catalog.%s (LEFTARG = %s, RIGHTARG = %s, FUNCTION = coldfront.%I)',
                    v_metric.symbol, v_form.one, v_form.other, v_metric.name);
            END IF;
        END LOOP;
    END LOOP;
END
$$;
-- Vector indexes. The index itself is part of the Iceberg table. PostgreSQL records only how to train and search it.

CREATE TABLE IF NOT EXISTS coldfront.vector_config (
    schema_name  name NOT NULL,
    table_name   name NOT NULL,
    column_name  name NOT NULL,
    -- The number of clusters to train, and the number that a search reads at least.
    nlist        integer NOT NULL CHECK (nlist BETWEEN 1 AND 65536),
    nprobe       integer NOT NULL,
    -- Searches are exact while this is zero.
    generation   integer NOT NULL DEFAULT 0 CHECK (generation >= 0),
    -- This is accepted for compatibility and has no effect.
    addition_cap integer NOT NULL DEFAULT 0,
    PRIMARY KEY (schema_name, table_name, column_name),
    CONSTRAINT vector_config_nprobe_check CHECK (nprobe BETWEEN 1 AND nlist)
);
COMMENT ON TABLE coldfront.vector_config IS 'How the vector index of each cold column is trained and searched';
SELECT pg_catalog.pg_extension_config_dump('coldfront.vector_config', '');
GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.vector_config TO coldfront_admin;

-- Returns the registry entry of a table, or raises an error unless the table has this vector column.
CREATE OR REPLACE FUNCTION coldfront._vector_table(p_schema text, p_table text, p_column text) RETURNS coldfront.tiered_views
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
    v_name  text := concat(quote_ident(p_schema), '.', quote_ident(p_table));
    v_type  text;
BEGIN
    SELECT * INTO v_entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: % is not a cold table', v_name
            USING ERRCODE = '42P01', HINT = 'Cold tables are listed in coldfront.tiered_views. A tiered table appears there after its first archive pass.';
    END IF;
    SELECT type INTO v_type FROM coldfront._columns(format('coldfront_cold.%I', v_entry.foreign_table)::regclass) WHERE name = p_column;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: column "%" of % does not exist', p_column, v_name USING ERRCODE = '42703';
    ELSIF coldfront._iceberg_storage_type(v_type) <> 'FLOAT[]' THEN
        RAISE EXCEPTION 'coldfront: column "%" of % has type %, which is not a vector', p_column, v_name, v_type
            USING ERRCODE = '42804', HINT = 'A vector index needs the type vector, halfvec or real[].';
    END IF;
    RETURN v_entry;
END
$$;

-- A dump is restored without the check, because its tables may be loaded in any order.
CREATE OR REPLACE FUNCTION coldfront._check_vector_config() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._vector_table(NEW.schema_name, NEW.table_name, NEW.column_name);
    RETURN NEW;
END
$$;
CREATE OR REPLACE TRIGGER check_vector_config BEFORE INSERT ON coldfront.vector_config FOR EACH ROW
    WHEN (pg_catalog.current_setting('check_function_bodies') = 'on' OR pg_catalog.current_setting('search_path') NOT IN ('', '""'))
    EXECUTE FUNCTION coldfront._check_vector_config();

-- Touches the registry row, so that a mesh receives the configuration at COMMIT.
CREATE OR REPLACE FUNCTION coldfront._on_vector_config() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM pg_publication WHERE pubname = 'coldfront_news') THEN
        UPDATE coldfront.tiered_views SET iceberg_table = iceberg_table
         WHERE (schema_name, table_name) IN ((OLD.schema_name, OLD.table_name), (NEW.schema_name, NEW.table_name));
    END IF;
    RETURN NULL;
END
$$;
CREATE OR REPLACE TRIGGER publish_vector_config AFTER INSERT OR UPDATE OR DELETE ON coldfront.vector_config FOR EACH ROW
    EXECUTE FUNCTION coldfront._on_vector_config();

-- Returns the vector columns and their configuration for the definition of a relation, or NULL if it has neither.
CREATE OR REPLACE FUNCTION coldfront._describe_vectors(p_entry coldfront.tiered_views) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object('columns', p_entry.vec_columns, 'config', coalesce(jsonb_agg(to_jsonb(c) - '{schema_name,table_name}'::text[] ORDER BY c.column_name), '[]'))
      FROM coldfront.vector_config AS c WHERE (c.schema_name, c.table_name) = (p_entry.schema_name, p_entry.table_name)
    HAVING count(*) > 0 OR p_entry.vec_columns <> '{}';
$$;

CREATE OR REPLACE FUNCTION coldfront._apply_vectors(p_schema name, p_table name, p_described jsonb) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.tiered_views SET vec_columns = d.columns
      FROM (SELECT ARRAY(SELECT jsonb_array_elements_text(p_described -> 'columns'))) AS d (columns)
     WHERE (schema_name, table_name) = (p_schema, p_table) AND vec_columns <> d.columns;
    DELETE FROM coldfront.vector_config WHERE (schema_name, table_name) = (p_schema, p_table);
    INSERT INTO coldfront.vector_config
    SELECT r.* FROM jsonb_array_elements(p_described -> 'config') AS c,
           jsonb_populate_record(NULL::coldfront.vector_config, c || jsonb_build_object('schema_name', p_schema, 'table_name', p_table)) AS r;
$$;

-- p_detail is a Detail of common/core/src/vector.rs.
CREATE OR REPLACE FUNCTION coldfront._vector_index(p_ref text, p_column text, p_detail jsonb) RETURNS jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_vector_index_wrapper';

CREATE OR REPLACE VIEW coldfront.vector_centroids AS
    SELECT c.schema_name, c.table_name, c.column_name, (i ->> 'generation')::integer AS generation,
           (i ->> 'first_id')::integer + e.number::integer - 1 AS centroid_id, NULL::integer AS parent_id, coldfront.to_vector(e.centroid) AS centroid
      FROM coldfront.vector_config AS c JOIN coldfront.tiered_views AS t USING (schema_name, table_name),
           coldfront._vector_index(t.iceberg_table, c.column_name, '"centroids"') AS i,
           pg_catalog.jsonb_array_elements_text(i -> 'centroids') WITH ORDINALITY AS e (centroid, number);
COMMENT ON VIEW coldfront.vector_centroids IS 'The centroids of the vector indexes, which are read from the lake';
GRANT SELECT ON coldfront.vector_centroids TO coldfront_admin;

-- Takes the locks of a change to an index. Readers continue, and so do inserts on the write path wal.
CREATE OR REPLACE FUNCTION coldfront._lock_vector_index(p_schema text, p_table text, p_column text) RETURNS coldfront.tiered_views
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    PERFORM coldfront._reject_on_standby();
    v_entry := coldfront._vector_table(p_schema, p_table, p_column);
    IF NOT pg_has_role((SELECT relowner FROM pg_class WHERE oid = coldfront._view_of(v_entry)), 'USAGE') THEN
        RAISE EXCEPTION 'coldfront: must be owner of %', coldfront._view_of(v_entry) USING ERRCODE = '42501';
    END IF;
    PERFORM coldfront._refuse_adopted(v_entry);
    IF current_setting('transaction_isolation') IN ('repeatable read', 'serializable') THEN
        RAISE EXCEPTION 'coldfront: cannot change a vector index of % at isolation level REPEATABLE READ or SERIALIZABLE', coldfront._view_of(v_entry)
            USING ERRCODE = '25001', HINT = 'Use READ COMMITTED.';
    END IF;
    PERFORM coldfront._share_relation(coldfront._view_of(v_entry));
    -- Undrained changes name rows by their positions, so they must reach the lake before the rows move.
    PERFORM coldfront._lock_changes(v_entry.iceberg_table, coldfront._wal_table(v_entry.iceberg_table));
    PERFORM coldfront._claim_iceberg_lock(v_entry.iceberg_table);
    RETURN coldfront._vector_table(p_schema, p_table, p_column);
END
$$;

CREATE OR REPLACE PROCEDURE coldfront.vector_train(p_schema text, p_table text, p_column text, p_nlist integer DEFAULT NULL,
    p_sample integer DEFAULT 20000, p_iterations integer DEFAULT 8)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views := coldfront._lock_vector_index(p_schema, p_table, p_column);
    v_view  regclass := coldfront._view_of(v_entry);
    v_nlist integer;
    v_index jsonb;
BEGIN
    SELECT coalesce(p_nlist, nlist) INTO v_nlist FROM coldfront.vector_config
     WHERE (schema_name, table_name, column_name) = (p_schema, p_table, p_column) FOR UPDATE;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: column "%" of % has no row in coldfront.vector_config', p_column, v_view USING ERRCODE = '55000',
            HINT = format('Run INSERT INTO coldfront.vector_config VALUES (%L, %L, %L, nlist, nprobe).', p_schema, p_table, p_column);
    ELSIF (v_nlist BETWEEN 1 AND 65536 AND p_sample >= v_nlist AND p_iterations BETWEEN 0 AND 1000) IS NOT TRUE THEN
        RAISE EXCEPTION 'coldfront: invalid arguments for training column "%" of %', p_column, v_view USING ERRCODE = '22023',
            HINT = format('The number of clusters (%s) must be between 1 and 65536, p_sample must be at least that number, and p_iterations must be between 0 and 1000.', v_nlist);
    ELSIF EXISTS (SELECT FROM coldfront._columns(v_view) WHERE lower(name) = lower('_cf_vec_list_' || p_column)) THEN
        RAISE EXCEPTION 'coldfront: % has a column with the name that the clusters of "%" need', v_view, p_column USING ERRCODE = '42701',
            HINT = format('Rename column "_cf_vec_list_%s". If it holds the clusters of an adopted table, release the table and adopt it again.', p_column);
    END IF;
    PERFORM coldfront._prepare_rollback(v_entry.iceberg_table);
    PERFORM coldfront._write_lake_table(v_entry.iceberg_table, jsonb_build_array(jsonb_build_object('train_vectors',
        jsonb_build_object('column', p_column, 'clusters', v_nlist, 'sample', p_sample, 'iterations', p_iterations))));
    v_index := coldfront._vector_index(v_entry.iceberg_table, p_column, '"nothing"');
    UPDATE coldfront.vector_config SET nlist = v_nlist, nprobe = least(nprobe, v_nlist), generation = v_index['generation']::integer
     WHERE (schema_name, table_name, column_name) = (p_schema, p_table, p_column);
    UPDATE coldfront.tiered_views
       SET vec_columns = ARRAY(SELECT name::text FROM coldfront._columns(v_view) WHERE name::text = ANY (vec_columns || p_column) ORDER BY "position")
     WHERE iceberg_table = v_entry.iceberg_table AND p_column <> ALL (vec_columns);
    RAISE NOTICE 'coldfront: trained % clusters for column "%" of %', v_index['clusters'], p_column, v_view;
    IF NOT v_index['orders_files']::boolean THEN
        RAISE WARNING 'coldfront: searches of column "%" of % still read all rows', p_column, v_view
            USING HINT = 'Files are sorted by the first column that has an index. Call coldfront.vector_untrain() for the others, and train this one again.';
    END IF;
END
$$;
COMMENT ON PROCEDURE coldfront.vector_train IS 'Trains the vector index of a column, and rewrites the cold rows in the order of their clusters';

-- Removes the index and the cluster column of a column, if it has them.
CREATE OR REPLACE FUNCTION coldfront._drop_vector_index(p_ref text, p_column text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE coldfront.tiered_views SET vec_columns = array_remove(vec_columns, p_column) WHERE iceberg_table = p_ref AND p_column = ANY (vec_columns);
    IF FOUND THEN
        PERFORM coldfront._write_lake_table(p_ref, jsonb_build_array(jsonb_build_object('drop_vector_index', p_column)));
    END IF;
END
$$;

CREATE OR REPLACE PROCEDURE coldfront.vector_untrain(p_schema text, p_table text, p_column text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._drop_vector_index((coldfront._lock_vector_index(p_schema, p_table, p_column)).iceberg_table, p_column);
    UPDATE coldfront.vector_config SET generation = 0 WHERE (schema_name, table_name, column_name) = (p_schema, p_table, p_column);
END
$$;
COMMENT ON PROCEDURE coldfront.vector_untrain IS 'Removes the vector index of a column';

-- Follows the rename of a column, or its removal if p_new is NULL. It must be called before the Iceberg column changes.
CREATE OR REPLACE FUNCTION coldfront._follow_vector_column(p_ref text, p_old text, p_new text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views := (SELECT t FROM coldfront.tiered_views AS t WHERE iceberg_table = p_ref);
BEGIN
    IF p_new IS NULL THEN
        PERFORM coldfront._drop_vector_index(p_ref, p_old);
        DELETE FROM coldfront.vector_config WHERE (schema_name, table_name, column_name) = (v_entry.schema_name, v_entry.table_name, p_old);
        RETURN;
    END IF;
    IF p_old = ANY (v_entry.vec_columns) THEN
        IF EXISTS (SELECT FROM coldfront.query(format('DESCRIBE %s', p_ref)) AS r WHERE r ->> 'column_name' = '_cf_vec_list_' || p_old) THEN
            PERFORM coldfront._rename_lake_column(p_ref, '_cf_vec_list_' || p_old, '_cf_vec_list_' || p_new);
        END IF;
        UPDATE coldfront.tiered_views SET vec_columns = array_replace(vec_columns, p_old, p_new) WHERE iceberg_table = p_ref;
    END IF;
    UPDATE coldfront.vector_config SET column_name = p_new WHERE (schema_name, table_name, column_name) = (v_entry.schema_name, v_entry.table_name, p_old);
END
$$;

CREATE OR REPLACE FUNCTION coldfront.vector_indexes(p_schema text DEFAULT NULL, p_table text DEFAULT NULL)
    RETURNS TABLE (schema_name name, table_name name, column_name name, generation integer, nlist integer, nprobe integer, clusters integer,
                   prunes boolean, rows_total bigint, rows_unassigned bigint, clusters_occupied integer, probe_fraction double precision, advice text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT c.schema_name, c.table_name, c.column_name, c.generation, c.nlist, c.nprobe, i.clusters, p.prunes, i.rows_total, i.rows_unassigned,
           i.clusters_occupied, CASE WHEN p.prunes THEN i.probe_fraction ELSE 1 END,
           CASE WHEN i.generation = 0 OR c.generation = 0 THEN 'Searches are exact. Call coldfront.vector_train() to make them approximate.'
                WHEN i.clusters IS NULL THEN 'The file of centroids is missing or damaged, so searches are exact. Call coldfront.vector_train().'
                WHEN NOT p.prunes THEN 'Files are sorted by the index of an earlier column, so searches read all rows.'
                WHEN i.rows_unassigned > i.rows_total / 20 THEN 'Every search reads the unassigned rows. Call coldfront.vector_train() to assign them.'
                WHEN i.probe_fraction > 0.01 + 3.0 * c.nprobe / i.clusters
                    THEN 'Searches read more than their clusters, which are small, unequal or spread over many files. Call coldfront.vector_train(), perhaps with another number of clusters.'
           END
      FROM coldfront.vector_config AS c JOIN coldfront.tiered_views AS t USING (schema_name, table_name),
           jsonb_to_record(coldfront._vector_index(t.iceberg_table, c.column_name, jsonb_build_object('rows', c.nprobe)))
               AS i (generation integer, clusters integer, orders_files boolean, rows_total bigint, rows_unassigned bigint, clusters_occupied integer,
                     probe_fraction double precision),
           LATERAL (SELECT i.orders_files AND c.generation > 0) AS p (prunes)
     WHERE c.schema_name = coalesce(p_schema, c.schema_name) AND c.table_name = coalesce(p_table, c.table_name)
     ORDER BY 1, 2, 3;
$$;
COMMENT ON FUNCTION coldfront.vector_indexes IS 'Reports how well the vector indexes prune the cold rows';

CREATE OR REPLACE PROCEDURE coldfront.vector_status(p_schema text DEFAULT NULL, p_table text DEFAULT NULL)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
BEGIN
    DROP TABLE IF EXISTS pg_temp.cf_vector_status;
    CREATE TEMPORARY TABLE cf_vector_status USING heap AS SELECT * FROM coldfront.vector_indexes(p_schema, p_table);
END
$$;
COMMENT ON PROCEDURE coldfront.vector_status IS 'Fills the temporary table cf_vector_status with the result of coldfront.vector_indexes()';
-- Trino's configuration for this lake, and its views of tiered tables. See docs/guides/trino.md.

-- Returns the parts of the lake's configuration that are no secret. It is SECURITY DEFINER because they are stored with the
-- credentials.
CREATE OR REPLACE FUNCTION coldfront._lake_addresses(OUT warehouse text, OUT catalog_uri text, OUT catalog_login text, OUT store text,
                                                     OUT endpoint text, OUT region text, OUT url_style text, OUT other_settings text)
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT regexp_replace(coalesce(coldfront._embedded_warehouse(), current_setting('coldfront.warehouse')), '(?<=://)[^/]*:[^/]*@|(?<=://.*)\?.*', '', 'g'),
           CASE WHEN NOT coldfront._lake_is_embedded() THEN current_setting('coldfront.lakekeeper_endpoint') END,
           (SELECT jsonb_object_keys(payload) FROM coldfront.storage_secret WHERE purpose = 'catalog'), s.key,
           CASE WHEN s.value ->> 'endpoint' LIKE '%://%' THEN '' WHEN s.value ->> 'use_ssl' = 'false' THEN 'http://' ELSE 'https://' END || (s.value ->> 'endpoint'),
           s.value ->> 'region', s.value ->> 'url_style',
           (SELECT string_agg(name, ', ' ORDER BY name)
              FROM coldfront.storage_secret, jsonb_each_text(coalesce(payload -> 'S3', payload -> 'OAuth2', payload)) AS e (name, value)
             WHERE value <> rtrim(current_setting('coldfront.lakekeeper_endpoint'), '/') || '/v1/oauth/tokens'
               AND (name IN ('session_token', 'token_url', 'scope') OR name ~ '^(header\.|s3\.sse\.|rest\.sig)'))
      FROM (SELECT) AS one LEFT JOIN (SELECT e.* FROM coldfront.storage_secret, jsonb_each(payload) AS e WHERE purpose = 'storage') AS s ON true;
$$;

CREATE OR REPLACE FUNCTION coldfront._jdbc_url() RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('jdbc:postgresql://${ENV:POSTGRES_HOST}:%s/%s', current_setting('port'),
                  string_agg(CASE WHEN c ~ '[A-Za-z0-9_]' THEN c ELSE regexp_replace(encode(convert_to(c, 'UTF8'), 'hex'), '(..)', '%\1', 'g') END, '' ORDER BY n))
      FROM string_to_table(current_database(), NULL) WITH ORDINALITY AS t (c, n);
$$;

CREATE OR REPLACE FUNCTION coldfront._trino_lake_properties() RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT concat_ws(E'\n', 'connector.name=iceberg', 'iceberg.security=READ_ONLY',
        CASE WHEN catalog_uri IS NULL THEN concat_ws(E'\n',
                 'iceberg.catalog.type=jdbc', 'iceberg.jdbc-catalog.catalog-name=ice', 'iceberg.jdbc-catalog.driver-class=org.postgresql.Driver',
                 format('iceberg.jdbc-catalog.connection-url=%s?currentSchema=coldfront_catalog', coldfront._jdbc_url()),
                 'iceberg.jdbc-catalog.connection-user=${ENV:POSTGRES_USER}', 'iceberg.jdbc-catalog.connection-password=${ENV:POSTGRES_PASSWORD}',
                 'iceberg.jdbc-catalog.default-warehouse-dir=' || warehouse)
             ELSE concat_ws(E'\n', 'iceberg.catalog.type=rest', 'iceberg.rest-catalog.uri=' || catalog_uri, 'iceberg.rest-catalog.warehouse=' || warehouse,
                 CASE catalog_login WHEN 'OAuth2' THEN E'iceberg.rest-catalog.security=OAUTH2\niceberg.rest-catalog.oauth2.credential=${ENV:CATALOG_ID}:${ENV:CATALOG_SECRET}'
                                    WHEN 'Bearer' THEN E'iceberg.rest-catalog.security=OAUTH2\niceberg.rest-catalog.oauth2.token=${ENV:CATALOG_TOKEN}'
                                    ELSE '# Add the properties by which Trino logs in to the catalog with its ' || lower(catalog_login) || ' credentials.' END) END,
        CASE WHEN catalog_uri IS NULL AND warehouse NOT LIKE '%://%' THEN E'# Every Trino node needs the warehouse directory under the same path.\nfs.hadoop.enabled=true'
             WHEN store = 'S3' AND warehouse !~ '^gc?s://' AND (endpoint ~ 'googleapis') IS NOT TRUE THEN concat_ws(E'\n', 'fs.hadoop.enabled=false', 'fs.native-s3.enabled=true', 's3.endpoint=' || endpoint, 's3.region=' || region,
                 's3.path-style-access=' || (url_style = 'path'), 's3.aws-access-key=${ENV:S3_ACCESS_KEY}', 's3.aws-secret-key=${ENV:S3_SECRET_KEY}')
             ELSE '# Add the properties of Trino''s file system for this object store.' END,
        '# Add Trino''s equivalents of these settings: ' || other_settings)
      FROM coldfront._lake_addresses();
$$;

-- Returns the smallest time of a hot row that is below the cutoff of a table that is tiered by rows.
CREATE OR REPLACE FUNCTION coldfront._oldest_hot_time(p_table oid) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_oldest_hot_time_wrapper';

-- Returns the time column of a tiered table, and the value below which all its rows are cold.
CREATE OR REPLACE FUNCTION coldfront._cold_range(p_entry coldfront.tiered_views, OUT key_column name, OUT key_type text, OUT bound text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
BEGIN
    IF coldfront._keeps_hot_rows(p_entry.foreign_table) THEN
        key_column := coldfront._cold_option(p_entry.foreign_table, 'time_column');
        bound := coalesce(coldfront._oldest_hot_time(coldfront._view_of(p_entry)), coldfront._cold_option(p_entry.foreign_table, 'cutoff'));
    ELSE
        SELECT partition_column, cutoff INTO key_column, bound FROM coldfront.archive_watermark WHERE (schema_name, table_name) = (p_entry.schema_name, p_entry.table_name);
    END IF;
    key_type := CASE WHEN key_column IS NOT NULL THEN coldfront._time_type(coldfront._view_of(p_entry), key_column) END;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._has_inheritance_children(p_table regclass) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM pg_inherits JOIN pg_class AS c ON c.oid = inhparent WHERE inhparent = p_table AND c.relkind = 'r');
$$;

-- The function is SECURITY DEFINER because it asks the engine. It checks the privileges of the session, and runs no code that a
-- user defined.
CREATE OR REPLACE FUNCTION coldfront.cold_snapshot(p_relation regclass, p_below text) RETURNS bigint
    LANGUAGE plpgsql STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_entry coldfront.tiered_views := coldfront._entry_of(p_relation);
    v_range record;
BEGIN
    IF NOT has_table_privilege(session_user, p_relation, 'SELECT') THEN
        RAISE EXCEPTION 'permission denied for table %', p_relation USING ERRCODE = '42501';
    END IF;
    -- The lake is read with other credentials, so the policies would apply to the hot rows only.
    IF EXISTS (SELECT FROM pg_class AS c, pg_roles AS r WHERE c.oid = p_relation AND r.rolname = session_user AND relrowsecurity AND NOT (rolsuper OR rolbypassrls)) THEN
        RAISE EXCEPTION 'coldfront: role % must bypass the row security of %', session_user, p_relation USING ERRCODE = '42501';
    END IF;
    v_range := coldfront._cold_range(v_entry);
    IF coldfront._has_inheritance_children(p_relation) THEN
        RAISE EXCEPTION 'coldfront: % has inheritance children, whose rows are not in its Iceberg table', p_relation USING ERRCODE = '55000', HINT = 'Read it through PostgreSQL.';
    ELSIF coldfront._is_below(v_range.bound, p_below, v_range.key_type) IS NOT FALSE THEN
        RAISE EXCEPTION 'coldfront: % has rows below % that are not in Iceberg', p_relation, p_below
            USING ERRCODE = '55000', HINT = 'Wait for the archiver''s next pass, or create the view again from coldfront.trino_setup().';
    ELSIF (SELECT rows > 0 FROM coldfront._delta_status(coldfront._delta(v_entry.foreign_table))) THEN
        RAISE EXCEPTION 'coldfront: % has changes of cold rows that are not in Iceberg yet', p_relation USING ERRCODE = '55000', HINT = 'Try again after the next drain.';
    END IF;
    RETURN coldfront._lake_head(v_entry.iceberg_table);
END
$$;
COMMENT ON FUNCTION coldfront.cold_snapshot IS 'Returns the Iceberg snapshot that has all rows of a tiered table below a time, or raises an error';

-- Maps a storage type of the engine to Trino's, or to NULL if Trino's PostgreSQL connector has none that agrees.
CREATE OR REPLACE FUNCTION coldfront._trino_type(p_storage text) RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN p_storage ~ '^(BOOLEAN|INTEGER|BIGINT|DOUBLE|DATE|UUID|VARCHAR|DECIMAL\([0-9, ]+\))$' THEN lower(p_storage)
                WHEN p_storage ~ '^(BOOLEAN|INTEGER|BIGINT|DOUBLE|VARCHAR)\[\]$' THEN format('array(%s)', lower(left(p_storage, -2)))
                ELSE '{"FLOAT": "real", "FLOAT[]": "array(real)", "BLOB": "varbinary", "TIME": "time(6)", "TIMESTAMP": "timestamp(6)",
                       "TIMESTAMPTZ": "timestamp(6) with time zone"}'::jsonb ->> p_storage END;
$$;

CREATE OR REPLACE FUNCTION coldfront.stored_text(p_value anyelement) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' SET intervalstyle = postgres SET extra_float_digits = 1 AS $$
    SELECT format('%s', p_value);
$$;
COMMENT ON FUNCTION coldfront.stored_text IS 'Returns the text by which Iceberg represents a value whose type it lacks';

-- Returns each column's name and type in Trino, the expression that gives PostgreSQL's value that type, and the view's output.
CREATE OR REPLACE FUNCTION coldfront._trino_columns(p_table regclass) RETURNS TABLE ("position" smallint, name text, type text, expression text, output text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT c."position", coldfront._engine_ident(c.name), coldfront._trino_type(s.storage),
           format(CASE WHEN s.storage = 'VARCHAR' AND c.type ~ '^(text|character|bpchar|coldfront.padded_char)' AND c.type !~ '\[]' THEN '%1$I::text'
                       WHEN s.storage = 'VARCHAR' THEN 'coldfront.stored_text(%1$I)'
                       -- Trino 434 cannot read arrays of strings from a query.
                       WHEN s.storage = 'VARCHAR[]' THEN 'to_json(coldfront.stored_text(%1$I)::text[])::text'
                       WHEN s.storage LIKE '%[]' THEN 'to_json(%1$I::' || CASE s.storage WHEN 'FLOAT[]' THEN 'real' ELSE 'text' END || '[])::text'
                       -- Trino would silently change these values, so the cast fails with a message that names them.
                       WHEN s.storage ~ '^(DATE|TIME)' THEN 'CASE WHEN ' || CASE s.storage WHEN 'TIME' THEN '%1$I = ''24:00''' ELSE 'NOT isfinite(%1$I)' END
                                                           || ' THEN (%1$I || '' has no equivalent in Trino'')::%2$s ELSE %1$I::%2$s END'
                       ELSE '%1$I::%2$s' END || ' AS %1$I', c.name, c.type),
           -- As strings, these numbers would compare and sort wrongly.
           format(CASE WHEN c.type !~ '^numeric' OR s.storage !~ '^VARCHAR' OR (s.storage = 'VARCHAR' AND c.type ~ '\[]') THEN '%s'
                       WHEN s.storage = 'VARCHAR' THEN 'CAST(%1$s AS decimal(38, 18)) AS %1$s'
                       ELSE 'CAST(%1$s AS array(decimal(38, 18))) AS %1$s' END, coldfront._engine_ident(c.name))
      FROM coldfront._delta_columns(p_table, 0) AS c,
           LATERAL (SELECT substr(coldfront._lake_definition('{c}', ARRAY[coldfront._declared_type(p_table, c.name)], '{}'), length('"c" ') + 1)) AS s (storage);
$$;

CREATE OR REPLACE FUNCTION coldfront._in_postgres(p_query text) RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('TABLE(postgres.system.query(query => ''%s''))', replace(p_query, '''', ''''''));
$$;

-- The query reads the rows below a fixed bound from Iceberg, and all others through PostgreSQL, whichever tier has them by then.
-- Its check fails unless Iceberg is complete below the bound. The first branch waits for the check, because LIMIT could end the
-- query earlier. The third, which has no rows, runs it even if the first is empty: all its columns depend on the check, so no
-- condition can remove it.
CREATE OR REPLACE FUNCTION coldfront._trino_tiers(p_entry coldfront.tiered_views, p_schema text, p_name text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table   regclass := coldfront._view_of(p_entry);
    v_range   record := coldfront._cold_range(p_entry);
    v_key     text := coldfront._engine_ident(v_range.key_column);
    v_columns record;
BEGIN
    SELECT string_agg(name, ', ' ORDER BY "position") AS names, string_agg(expression, ', ' ORDER BY "position") AS expressions,
           string_agg(format(CASE WHEN type LIKE 'array%' THEN 'CAST(json_parse(failure) AS %s)' ELSE 'CAST(failure AS %s)' END, type), ', ' ORDER BY "position") AS nulls,
           string_agg(format(CASE WHEN type LIKE 'array%' THEN 'CAST(json_parse(%s) AS %s)' ELSE '%s' END, name, type), ', ' ORDER BY "position") AS parsed
      INTO v_columns FROM coldfront._trino_columns(v_table);
    RETURN format($q$(
  WITH verdict AS (SELECT IF(snapshot IS DISTINCT FROM (SELECT snapshot_id FROM lake.%1$s.%3$s WHERE name = 'main'),
                             CAST(fail('The Iceberg table has changed during the query. Run it again.') AS varchar)) AS failure FROM %4$s)
  SELECT %5$s FROM lake.%1$s.%2$s WHERE %6$s AND (SELECT failure FROM verdict) IS NULL
  UNION ALL SELECT %7$s FROM %8$s
  UNION ALL SELECT %9$s FROM verdict WHERE failure IS NOT NULL)$q$,
        coldfront._engine_ident(p_schema), coldfront._engine_ident(p_name), coldfront._engine_ident(p_name || '$refs'),
        coldfront._in_postgres(format('SELECT coldfront.cold_snapshot(%L, %L) AS snapshot', v_table, v_range.bound)), v_columns.names,
        CASE WHEN v_range.bound = '-infinity' THEN 'false'
             WHEN v_range.key_type = 'uuid' THEN format('CAST(%s AS varchar) < %L', v_key, v_range.bound)
             WHEN v_range.key_type IN ('integer', 'bigint') THEN format('%s < %s', v_key, v_range.bound)
             ELSE format('%s < %s %L', v_key, split_part(v_range.key_type, ' ', 1), replace(v_range.bound, '+00', ' UTC')) END,
        v_columns.parsed,
        coldfront._in_postgres(format('SELECT %s FROM %s WHERE %3$I >= %4$L OR %3$I IS NULL', v_columns.expressions, v_table, v_range.key_column, v_range.bound)),
        v_columns.nulls);
END
$$;

-- A decoupled table gets a view too, because its name in the lake does not follow renames and may differ from the start.
CREATE OR REPLACE FUNCTION coldfront._trino_view(p_entry coldfront.tiered_views, p_view text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table     regclass := coldfront._view_of(p_entry);
    v_is_tiered boolean := p_entry.hot_table IS NOT NULL OR coldfront._keeps_hot_rows(p_entry.foreign_table);
    v_lake      text[] := parse_ident(p_entry.iceberg_table);
    v_schema    text := array_to_string(v_lake[2:cardinality(v_lake) - 1], '.');
    v_name      text := v_lake[cardinality(v_lake)];
    v_columns   record;
BEGIN
    SELECT string_agg(output, ', ' ORDER BY "position") AS outputs, string_agg(name, ', ' ORDER BY "position") FILTER (WHERE type IS NULL) AS unsupported
      INTO v_columns FROM coldfront._trino_columns(v_table);
    IF coldfront._has_inheritance_children(v_table) THEN
        RETURN '-- There is no view, because the table has inheritance children.';
    ELSIF v_is_tiered AND v_columns.unsupported IS NOT NULL THEN
        RETURN '-- There is no view, because Trino cannot read these columns from PostgreSQL: ' || translate(v_columns.unsupported, E'\n\r', '  ');
    END IF;
    RETURN format(E'CREATE OR REPLACE VIEW %s AS\nSELECT %s FROM %s', p_view, v_columns.outputs,
                  CASE WHEN v_is_tiered THEN coldfront._trino_tiers(p_entry, v_schema, v_name)
                       ELSE format('lake.%s.%s', coldfront._engine_ident(v_schema), coldfront._engine_ident(v_name)) END);
END
$$;

CREATE OR REPLACE FUNCTION coldfront.trino_setup(p_view_schema text DEFAULT 'memory.default') RETURNS TABLE (name text, content text)
    LANGUAGE sql STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'lake.properties', coldfront._trino_lake_properties()
    UNION ALL
    SELECT 'postgres.properties', concat_ws(E'\n', 'connector.name=postgresql', 'connection-url=' || coldfront._jdbc_url(), 'connection-user=${ENV:POSTGRES_USER}',
                                            'connection-password=${ENV:POSTGRES_PASSWORD}', 'postgresql.array-mapping=AS_ARRAY', 'decimal-mapping=ALLOW_OVERFLOW',
                                            'decimal-default-scale=18', 'decimal-rounding-mode=HALF_UP', 'unsupported-type-handling=CONVERT_TO_VARCHAR')
    UNION ALL
    SELECT 'memory.properties', 'connector.name=memory' WHERE p_view_schema LIKE 'memory.%'
    UNION ALL
    -- Trino ignores the case of names. If two tables would get the same one, the older table keeps it.
    (SELECT format('%I.%I', (entry).schema_name, (entry).table_name),
            coldfront._trino_view(entry, p_view_schema || '.' || coldfront._engine_ident(CASE WHEN id = oldest THEN view_name ELSE view_name || '_' || id END))
       FROM (SELECT v AS entry, id, view_name, min(id) OVER (PARTITION BY lower(view_name)) AS oldest
               FROM coldfront.tiered_views AS v, CAST(coldfront._view_of(v) AS oid) AS id, concat_ws('_', nullif(v.schema_name, 'public'), v.table_name) AS view_name
              WHERE id IS NOT NULL) AS named ORDER BY 1);
$$;
COMMENT ON FUNCTION coldfront.trino_setup IS 'Returns Trino''s catalog files for this lake, without secrets, and a view of each table that covers both of its tiers';
-- Maintenance of cold tables: the configuration, and the latest results and statistics of coldfront-compactor.

-- One row for each table with non-default settings. NULL selects the compactor's default.
CREATE TABLE IF NOT EXISTS coldfront.maintenance_config (
    schema_name          name NOT NULL,
    table_name           name NOT NULL,
    enabled              boolean NOT NULL DEFAULT true,
    -- The target file size, and the size below which a file counts as small (by default, three quarters of the target).
    target_file_bytes    bigint CHECK (target_file_bytes >= 1024),
    small_file_bytes     bigint CHECK (small_file_bytes >= 0),
    -- A partition's small files are compacted only when there are at least this many.
    min_input_files      integer CHECK (min_input_files >= 2),
    -- A file is rewritten when this fraction of its rows is deleted, or when it has this many delete files.
    delete_ratio         double precision CHECK (delete_ratio > 0 AND delete_ratio <= 1),
    delete_files         integer CHECK (delete_files >= 1),
    -- Columns that rewritten files are sorted by.
    sort_by              text[],
    -- Manifests are rewritten when a snapshot has more than this many small ones.
    manifests_max        integer CHECK (manifests_max >= 1),
    -- Snapshots older than snapshot_age expire, except for the latest snapshots_min.
    snapshot_age         interval CHECK (snapshot_age >= interval '0'),
    snapshots_min        integer CHECK (snapshots_min >= 1),
    -- Unreferenced objects older than this are removed.
    orphan_age           interval CHECK (orphan_age >= interval '1 hour'),
    -- Cron expressions with seconds for `serve`; the empty string means never.
    compact_schedule     text,
    manifests_schedule   text,
    expire_schedule      text,
    orphans_schedule     text,
    metadata_schedule    text,
    PRIMARY KEY (schema_name, table_name),
    CHECK (small_file_bytes <= target_file_bytes)
);
COMMENT ON TABLE coldfront.maintenance_config IS 'How coldfront-compactor maintains each cold table';

-- Validates the configuration immediately. Otherwise a misspelled name would go unnoticed until the compactor runs.
CREATE OR REPLACE FUNCTION coldfront._check_maintenance() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- The foreign table has the column names that the lake uses.
    v_relation regclass := (SELECT to_regclass(format('coldfront_cold.%I', t.foreign_table)) FROM coldfront.tiered_views AS t
                             WHERE (t.schema_name, t.table_name) = (NEW.schema_name, NEW.table_name));
    v_column   text;
    v_schedule text;
BEGIN
    IF v_relation IS NULL THEN
        RAISE EXCEPTION 'coldfront: %.% is not a cold table', quote_ident(NEW.schema_name), quote_ident(NEW.table_name)
            USING ERRCODE = '42P01', HINT = 'Cold tables are listed in coldfront.tiered_views.';
    END IF;
    SELECT c INTO v_column FROM unnest(NEW.sort_by) AS c
     WHERE NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = v_relation AND attname = c AND attnum > 0 AND NOT attisdropped);
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: %.% has no column % to sort by', quote_ident(NEW.schema_name), quote_ident(NEW.table_name),
            coalesce(quote_ident(v_column), 'NULL') USING ERRCODE = '42703', HINT = 'Specify the column names of the Iceberg table in sort_by, without quotes.';
    END IF;
    -- This checks only the syntax. The compactor checks the range of each field.
    SELECT s INTO v_schedule
      FROM unnest(ARRAY[NEW.compact_schedule, NEW.manifests_schedule, NEW.expire_schedule, NEW.orphans_schedule, NEW.metadata_schedule]) AS s
     WHERE s !~* '^(|@[a-z]+|[0-9*,/-]+( +[0-9*,/-]+){2} +[0-9*?,/-]+ +[0-9a-z*,/-]+ +[a-z*?,-]+(/[0-9]+[a-z,-]*)*( +[0-9*,/-]+)?)$';
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: invalid compactor schedule "%"', v_schedule USING ERRCODE = '22023',
            HINT = 'Specify second, minute, hour, day, month and weekday name, as in "0 30 2 * * Sun". To disable the task, use the empty string.';
    END IF;
    RETURN NEW;
END
$$;
CREATE OR REPLACE TRIGGER check_maintenance BEFORE INSERT
    OR UPDATE OF sort_by, compact_schedule, manifests_schedule, expire_schedule, orphans_schedule, metadata_schedule
    ON coldfront.maintenance_config FOR EACH ROW
    WHEN (pg_catalog.current_setting('check_function_bodies') = 'on' OR pg_catalog.current_setting('search_path') NOT IN ('', '""'))
    EXECUTE FUNCTION coldfront._check_maintenance();

-- The compactor's latest statistics for each table. These rows are local to this server.
CREATE TABLE IF NOT EXISTS coldfront.maintenance_state (
    schema_name       name NOT NULL,
    table_name        name NOT NULL,
    measured_at       timestamptz NOT NULL,
    files             bigint NOT NULL,
    small_files       bigint NOT NULL,
    delete_files      bigint NOT NULL,
    deleted_rows      bigint NOT NULL,
    rows              bigint NOT NULL,
    bytes             bigint NOT NULL,
    manifests         bigint NOT NULL,
    snapshots         bigint NOT NULL,
    bytes_reclaimable bigint NOT NULL,
    PRIMARY KEY (schema_name, table_name),
    FOREIGN KEY (schema_name, table_name) REFERENCES coldfront.tiered_views ON UPDATE CASCADE ON DELETE CASCADE
);

-- The latest run of each task. These rows are local to this server.
CREATE TABLE IF NOT EXISTS coldfront.maintenance_run (
    schema_name name NOT NULL,
    table_name  name NOT NULL,
    task        text NOT NULL CHECK (task IN ('compact', 'rewrite-manifests', 'expire', 'orphans', 'metadata')),
    started_at  timestamptz NOT NULL,
    finished_at timestamptz NOT NULL,
    -- What was done, or why it failed.
    outcome     text NOT NULL,
    failed      boolean NOT NULL,
    PRIMARY KEY (schema_name, table_name, task),
    FOREIGN KEY (schema_name, table_name) REFERENCES coldfront.tiered_views ON UPDATE CASCADE ON DELETE CASCADE
);

SELECT pg_catalog.pg_extension_config_dump('coldfront.maintenance_config', '');
GRANT SELECT ON coldfront.maintenance_config TO PUBLIC;
GRANT SELECT, INSERT, UPDATE, DELETE
    ON coldfront.maintenance_config, coldfront.maintenance_state, coldfront.maintenance_run TO coldfront_admin;

-- Returns the snapshots that must not expire, because an unfinished archive attempt refers to them.
CREATE OR REPLACE FUNCTION coldfront._pinned_snapshots(p_ref text) RETURNS SETOF bigint
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT a.snapshot_id::bigint FROM coldfront.archive_attempt AS a JOIN coldfront.tiered_views AS v USING (schema_name, table_name)
     WHERE v.iceberg_table = p_ref AND a.snapshot_id IS NOT NULL;
$$;

-- Returns a process that may still read the lake as of p_before: its transaction started earlier and holds a snapshot.
-- All backend types except autovacuum count, because extensions name their own workers. A standby reports its oldest
-- snapshot through hot_standby_feedback; that is compared with p_committed, a transaction from the time p_before. The
-- function is SECURITY DEFINER because the compactor's role may not be allowed to see other sessions.
CREATE OR REPLACE FUNCTION coldfront._oldest_reader(p_before timestamptz, p_committed xid8) RETURNS integer
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT a.pid FROM pg_stat_activity AS a LEFT JOIN pg_replication_slots AS s ON s.active_pid = a.pid
     WHERE a.pid <> pg_backend_pid() AND a.backend_type NOT LIKE 'autovacuum%'
       AND CASE WHEN a.xact_start IS NULL THEN age(coalesce(a.backend_xmin, s.xmin)) >= age(p_committed::xid)
                ELSE a.backend_xmin IS NOT NULL AND a.xact_start <= p_before END
     ORDER BY a.xact_start LIMIT 1;
$$;

CREATE OR REPLACE FUNCTION coldfront.maintenance_status()
    RETURNS TABLE (schema_name name, table_name name, enabled boolean, files bigint, small_files bigint,
                   delete_files bigint, deleted_rows bigint, manifests bigint, snapshots bigint, bytes bigint,
                   bytes_reclaimable bigint, measured_at timestamptz, last_run timestamptz, trouble text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT v.schema_name, v.table_name, coalesce(c.enabled, true), s.files, s.small_files, s.delete_files,
           s.deleted_rows, s.manifests, s.snapshots, s.bytes, s.bytes_reclaimable, s.measured_at, r.last_run, r.trouble
      FROM coldfront.tiered_views AS v
      LEFT JOIN coldfront.maintenance_config AS c USING (schema_name, table_name)
      LEFT JOIN coldfront.maintenance_state AS s USING (schema_name, table_name)
      LEFT JOIN LATERAL (
           SELECT max(finished_at) AS last_run,
                  string_agg(task || ': ' || outcome, '; ' ORDER BY task) FILTER (WHERE failed) AS trouble
             FROM coldfront.maintenance_run AS m
            WHERE m.schema_name = v.schema_name AND m.table_name = v.table_name) AS r ON true
     ORDER BY 1, 2;
$$;
COMMENT ON FUNCTION coldfront.maintenance_status IS
    'Files, delete files, snapshots and reclaimable bytes of every cold table, as last measured by coldfront-compactor';
-- Decides when the maintenance worker starts the compactor and the archiver. These decisions never contact the lake.

CREATE TABLE IF NOT EXISTS coldfront.compacted_version (
    iceberg_table text PRIMARY KEY REFERENCES coldfront.tiered_views (iceberg_table) ON UPDATE CASCADE ON DELETE CASCADE,
    version       text NOT NULL
);
COMMENT ON TABLE coldfront.compacted_version IS 'The state in which automatic compaction last found each table';

CREATE OR REPLACE FUNCTION coldfront._note_compacted(p_ref text, p_version text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO coldfront.compacted_version SELECT iceberg_table, p_version FROM coldfront.tiered_views WHERE iceberg_table = p_ref
       FOR KEY SHARE SKIP LOCKED
        ON CONFLICT (iceberg_table) DO UPDATE SET version = excluded.version;
$$;

-- Returns a value that changes whenever this database commits to a table.
CREATE OR REPLACE FUNCTION coldfront._table_version(p_ref text) RETURNS text
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name text[] := parse_ident(p_ref);
BEGIN
    IF coldfront._lake_is_embedded() THEN
        RETURN (SELECT metadata_location FROM coldfront_catalog.iceberg_tables
                 WHERE (catalog_name, table_namespace, table_name) = (v_name[1], v_name[2], v_name[3]));
    END IF;
    RETURN (SELECT extract(epoch FROM committed_at) FROM coldfront.lake_state WHERE iceberg_table = p_ref);
END
$$;

-- Returns true if automatic maintenance may change a table, which it never may in a copy. An adopted table has the
-- option "padded", or no token if release 0.1.0 adopted it.
CREATE OR REPLACE FUNCTION coldfront._is_self_maintained(p_entry coldfront.tiered_views) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p_entry.is_writable
       AND EXISTS (SELECT FROM coldfront.lake_token
                    WHERE iceberg_table = p_entry.iceberg_table AND tokens <> '{}' AND coldfront._is_this_database(noted_by))
       AND EXISTS (SELECT FROM pg_foreign_table
                    WHERE ftrelid = to_regclass(format('coldfront_cold.%I', p_entry.foreign_table)) AND 'padded=true' <> ALL (ftoptions))
       AND NOT EXISTS (SELECT FROM coldfront.maintenance_config
                        WHERE (schema_name, table_name) = (p_entry.schema_name, p_entry.table_name) AND NOT enabled);
$$;

-- Returns the properties of a new Iceberg table. Tables of earlier releases lack the second, and so keep their history.
CREATE OR REPLACE FUNCTION coldfront._new_table_options(p_ref text) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('(%L = %L, %L = %L)', 'coldfront.owner', coldfront._last_token(p_ref), 'coldfront.history.managed', 'true');
$$;

-- Any user can choose an application name, so only the sessions of privileged roles count.
CREATE OR REPLACE FUNCTION coldfront._operator_runs_compactor() RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM pg_stat_activity
                    WHERE datname = current_database() AND application_name = 'coldfront-compactor'
                      AND pg_has_role(usesysid, 'coldfront_admin', 'MEMBER'));
$$;

-- Makes way for the operator's compactor. Returns true if an automatic one was running.
CREATE OR REPLACE FUNCTION coldfront._stop_auto_maintenance() RETURNS boolean
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT count(pg_terminate_backend(pid, 30000)) > 0 FROM pg_stat_activity
     WHERE datname = current_database() AND backend_type = 'coldfront maintenance';
$$;

-- Returns the tasks that are due for each table. Runs of the operator's compactor count like automatic ones.
CREATE OR REPLACE FUNCTION coldfront._due_maintenance() RETURNS TABLE (iceberg_table text, tasks text[], version text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- All durations are in seconds, as floats, because an age can be infinite.
    v_nap    float8 := (SELECT setting FROM pg_settings WHERE name = 'coldfront.maintenance_naptime');
    v_window float8 := extract(epoch FROM coldfront._recovery_window());
    v_day    CONSTANT float8 := 86400;
BEGIN
    IF pg_is_in_recovery() OR NOT current_setting('coldfront.auto_maintenance')::boolean
       OR NOT coldfront._lake_is_configured() OR coldfront._operator_runs_compactor() THEN
        RETURN;
    END IF;
    RETURN QUERY
    SELECT v.iceberg_table, array_agg(t.task), coalesce(n.version, '')
      FROM coldfront.tiered_views AS v
      LEFT JOIN coldfront.maintenance_config AS c USING (schema_name, table_name)
      LEFT JOIN coldfront.compacted_version AS seen ON seen.iceberg_table = v.iceberg_table
      CROSS JOIN coldfront._table_version(v.iceberg_table) AS n (version)
      CROSS JOIN LATERAL (SELECT coalesce(extract(epoch FROM c.snapshot_age)::float8, v_window) / 7,
                                 CASE WHEN seen.version = coalesce(n.version, '') THEN v_day ELSE 0 END) AS p (expiry, compaction)
      CROSS JOIN LATERAL (VALUES ('compact', c.compact_schedule, p.compaction),
                                 ('rewrite-manifests', c.manifests_schedule, greatest(p.compaction, 10 * v_nap)),
                                 ('expire', c.expire_schedule, p.expiry),
                                 ('metadata', c.metadata_schedule, greatest(p.expiry, 3600)),
                                 ('orphans', c.orphans_schedule, v_day)) AS t (task, schedule, period)
      LEFT JOIN coldfront.maintenance_run AS r ON (r.schema_name, r.table_name, r.task) = (v.schema_name, v.table_name, t.task)
     WHERE coldfront._is_self_maintained(v) AND t.schedule IS DISTINCT FROM ''
       AND extract(epoch FROM now() - coalesce(r.finished_at, v.created_at)) >= least(v_day, greatest(
               CASE WHEN r.failed THEN 10 * v_nap ELSE t.period END,
               -- A task that takes long pauses for longer, and a new table is left alone at first.
               coalesce(4 * extract(epoch FROM r.finished_at - r.started_at), v_nap)))
     GROUP BY v.iceberg_table, n.version ORDER BY min(r.finished_at) NULLS FIRST;
END
$$;

-- Records that the compactor did not get to the due tasks, so that check() reports it and the next attempt is delayed.
CREATE OR REPLACE FUNCTION coldfront._fail_due_maintenance(p_cause text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO coldfront.maintenance_run (schema_name, table_name, task, started_at, finished_at, outcome, failed)
    SELECT v.schema_name, v.table_name, unnest(d.tasks), now(), now(), p_cause, true
      FROM coldfront._due_maintenance() AS d JOIN coldfront.tiered_views AS v USING (iceberg_table)
        ON CONFLICT (schema_name, table_name, task) DO UPDATE
       SET started_at = excluded.started_at, finished_at = excluded.finished_at, outcome = excluded.outcome, failed = true;
$$;

-- Returns the ways in which pg_hba.conf seems to let a program of the server log in, best first: as the bootstrap
-- superuser without a password, or as p_role with one. Guessing instead would fill the log with failed logins.
CREATE OR REPLACE FUNCTION coldfront._program_logins(p_account text, p_role text) RETURNS TABLE (host text, role text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH place (rank, host, ip) AS (
        (SELECT 1, btrim(d, ' "'), NULL::inet FROM string_to_table(current_setting('unix_socket_directories'), ',') AS d
          WHERE btrim(d, ' "') LIKE '/%' LIMIT 1)
        UNION ALL SELECT 2, host(a), a FROM unnest('{127.0.0.1, ::1}'::inet[]) AS a WHERE current_setting('listen_addresses') <> '')
    SELECT p.host, u.role
      FROM place AS p, (VALUES (pg_get_userbyid(10)::text), (p_role)) AS u (role), LATERAL (
           SELECT h.auth_method, h.options FROM pg_hba_file_rules AS h
            WHERE h.error IS NULL AND h.user_name && ARRAY['all', u.role] AND h.database && ARRAY['all', current_database()::text]
              AND CASE WHEN p.ip IS NULL OR h.type = 'local' THEN p.ip IS NULL AND h.type = 'local'
                       WHEN h.type IN ('hostgssenc', CASE current_setting('ssl') WHEN 'on' THEN 'hostnossl' ELSE 'hostssl' END) THEN false
                       WHEN h.netmask IS NULL THEN h.address IN ('all', 'samehost', 'samenet', 'localhost')
                       WHEN family(h.netmask::inet) = family(p.ip) THEN p.ip & h.netmask::inet = h.address::inet & h.netmask::inet END
            ORDER BY h.rule_number LIMIT 1) AS r
     WHERE CASE WHEN u.role = p_role THEN r.auth_method IN ('scram-sha-256', 'md5', 'password')
                ELSE (SELECT rolcanlogin FROM pg_roles WHERE oid = 10)
                     AND (r.auth_method = 'trust' OR r.auth_method = 'peer' AND (u.role = p_account OR r.options IS NOT NULL)) END
     ORDER BY u.role = p_role, p.rank, p.ip;
$$;

-- Lets a role log in with the password that a SCRAM verifier stands for, or locks it if the verifier is NULL.
CREATE OR REPLACE FUNCTION coldfront._set_program_login(p_role text, p_verifier text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_role record;
BEGIN
    SELECT rolsuper, rolcanlogin INTO v_role FROM pg_roles WHERE rolname = p_role;
    IF p_verifier IS NULL THEN
        IF v_role.rolsuper AND v_role.rolcanlogin THEN
            EXECUTE format('ALTER ROLE %I NOLOGIN PASSWORD NULL', p_role);
        END IF;
    ELSIF NOT v_role.rolsuper THEN
        -- Whoever created the role may be a member of it, and would become a superuser.
        RAISE EXCEPTION 'coldfront: role % is reserved for automatic maintenance and must be renamed or dropped', p_role USING ERRCODE = '42939';
    ELSE
        EXECUTE format('%s ROLE %I SUPERUSER LOGIN PASSWORD %L', CASE WHEN FOUND THEN 'ALTER' ELSE 'CREATE' END, p_role, p_verifier);
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront.set_automatic_expiry(p_relation regclass, p_enabled boolean) RETURNS void
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref text := (SELECT v.iceberg_table FROM coldfront.tiered_views AS v JOIN pg_namespace AS n ON n.nspname = v.schema_name
                     JOIN pg_class AS c ON (c.relnamespace, c.relname) = (n.oid, v.table_name) WHERE c.oid = p_relation AND v.is_writable);
BEGIN
    IF v_ref IS NULL THEN
        RAISE EXCEPTION 'coldfront: % is not a writable cold table', p_relation
            USING ERRCODE = '42809', HINT = 'Cold tables are listed in coldfront.tiered_views.';
    END IF;
    PERFORM coldfront._require_file_owner(v_ref, coldfront._lake_token(v_ref));
    PERFORM coldfront._write_lake_table(v_ref, jsonb_build_array(jsonb_build_object(
        'set_properties', jsonb_build_object('coldfront.history.managed', p_enabled::text))));
END
$$;
COMMENT ON FUNCTION coldfront.set_automatic_expiry IS 'Sets whether the old snapshots of a table move to history files and expire automatically';

-- Returns the number of a table's data files, their size in bytes, and its sequence number.
CREATE OR REPLACE FUNCTION coldfront._lake_growth(p_ref text) RETURNS bigint[]
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_lake_growth_wrapper';

-- The part of coldfront.check() that reports a readable table that grows without bound, or expires too early.
CREATE OR REPLACE FUNCTION coldfront._check_growth(p_entry coldfront.tiered_views) RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name      text := format('%I.%I', p_entry.schema_name, p_entry.table_name);
    v_growth    bigint[] := coldfront._lake_growth(p_entry.iceberg_table);
    v_is_own    boolean := coldfront._is_self_maintained(p_entry);
    -- A table with many partitions has many files even after compaction.
    v_compacted bigint := (SELECT s.files FROM coldfront.maintenance_state AS s JOIN coldfront.maintenance_run AS r USING (schema_name, table_name)
                            WHERE (schema_name, table_name, r.task, r.failed) = (p_entry.schema_name, p_entry.table_name, 'compact', false));
BEGIN
    IF v_growth[3] >= 100 AND v_growth[1] >= 100 + 2 * coalesce(v_compacted, 0) AND v_growth[2] < v_growth[1] * 1024 ^ 2 THEN
        RETURN QUERY SELECT 'warning', format('%s has %s small files that have not been compacted, which slows down its queries', v_name, v_growth[1]),
            CASE WHEN v_is_own AND NOT current_setting('coldfront.auto_maintenance')::boolean
                 THEN E'ALTER SYSTEM SET coldfront.auto_maintenance = on;\nSELECT pg_reload_conf();'
                 ELSE 'coldfront-compactor run --table ' || coldfront._shell_quote(v_name) END;
    END IF;
    RETURN QUERY
    SELECT 'warning', format('snapshot_age of %s is shorter than coldfront.recovery_window, so recovery reaches back only %s', v_name, c.snapshot_age),
           format('UPDATE coldfront.maintenance_config SET snapshot_age = NULL WHERE (schema_name, table_name) = (%L, %L);', c.schema_name, c.table_name)
      FROM coldfront.maintenance_config AS c
     WHERE (c.schema_name, c.table_name) = (p_entry.schema_name, p_entry.table_name)
       -- An age of zero is an unmistakable request to keep no history.
       AND c.snapshot_age > interval '0' AND c.snapshot_age < coldfront._recovery_window();
    IF v_is_own AND NOT EXISTS (SELECT FROM coldfront.query(format(
           'SELECT value FROM iceberg_table_properties(%L) WHERE key = ''coldfront.history.managed''', p_entry.iceberg_table))) THEN
        RETURN QUERY SELECT 'warning', format('snapshots of %s do not expire automatically because an earlier release created it, so its metadata keeps growing', v_name),
            format('SELECT coldfront.set_automatic_expiry(%L, true);', v_name);
    END IF;
END
$$;

-- Returns the tables over which the background worker should run the archiver. It never does so in a copy of the database.
CREATE OR REPLACE FUNCTION coldfront._due_passes() RETURNS TABLE (schema_name name, table_name name)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT schema_name, table_name
      FROM coldfront.partition_config AS c LEFT JOIN coldfront.last_pass AS l USING (schema_name, table_name) LEFT JOIN coldfront.archive_failure AS f USING (schema_name, table_name),
           LATERAL (SELECT bool_or(NOT coldfront._is_this_database(k.noted_by)) AS is_copy, bool_or(p.phase <> 'done') AS is_unfinished, sum(p.finished_at - p.started_at) AS took
                      FROM coldfront._leaf_tables(to_regclass(format('%I.%I', schema_name, table_name))) AS t, coldfront._entry_of(t) AS e
                      JOIN coldfront.lake_token AS k USING (iceberg_table) LEFT JOIN coldfront.row_pass AS p USING (iceberg_table)) AS s,
           LATERAL (SELECT 10 * setting::integer * interval '1 second' FROM pg_settings WHERE name = 'coldfront.maintenance_naptime') AS n (pause)
     WHERE c.is_automatic AND c.enabled AND s.is_copy IS NOT TRUE AND NOT pg_is_in_recovery() AND coldfront._lake_is_configured()
       -- A pass by rows reads the whole hot tier, so it takes at most a hundredth of the time.
       AND (now() - l.finished_at < CASE WHEN f.error IS NOT NULL THEN pause WHEN s.is_unfinished THEN '0'
                                         ELSE least(greatest(pause, 100 * s.took), ('1 ' || coldfront._period_unit(c.period))::interval) END) IS NOT TRUE
     ORDER BY l.finished_at NULLS FIRST;
$$;

CREATE OR REPLACE FUNCTION coldfront._fail_due_passes(p_cause text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._note_pass(schema_name, table_name, p_cause) FROM coldfront._due_passes();
END
$$;
-- Privileges for the roles that run the archiver and the compactor.

-- Returns the heap tables and partitions of all managed relations, and of p_tables, with their owners.
CREATE OR REPLACE FUNCTION coldfront._managed_relations(p_tables regclass[] DEFAULT '{}')
    RETURNS TABLE (relation regclass, level integer, schema_name name, owner name, is_superuser boolean)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT c.oid::regclass, t.level, n.nspname, r.rolname, r.rolsuper
      FROM (SELECT to_regclass(format('%I.%I', v.schema_name, v.hot_table)) FROM coldfront.tiered_views AS v WHERE v.hot_table IS NOT NULL
            UNION SELECT to_regclass(format('%I.%I', p.schema_name, p.table_name)) FROM coldfront.partition_config AS p
                   WHERE NOT EXISTS (SELECT FROM coldfront.tiered_views AS v WHERE v.schema_name = p.schema_name AND v.table_name = p.table_name)
            UNION SELECT unnest(p_tables)) AS m (root)
      CROSS JOIN LATERAL pg_partition_tree(m.root) AS t
      JOIN pg_class AS c ON c.oid = t.relid
      JOIN pg_namespace AS n ON n.oid = c.relnamespace
      JOIN pg_roles AS r ON r.oid = c.relowner;
$$;

CREATE OR REPLACE FUNCTION coldfront._may_create(p_role name, p_schema name) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT has_schema_privilege(p_role, p_schema, 'USAGE') AND has_schema_privilege(p_role, p_schema, 'CREATE');
$$;

CREATE OR REPLACE FUNCTION coldfront.grant_maintenance(p_role text, VARIADIC p_tables regclass[] DEFAULT '{}') RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    v_super boolean := (SELECT rolsuper FROM pg_roles WHERE rolname = p_role);
    v_owner record;
BEGIN
    IF v_super IS NULL THEN
        RAISE EXCEPTION 'coldfront: role % does not exist', quote_ident(p_role)
            USING ERRCODE = '42704', HINT = format('CREATE ROLE %I LOGIN;', p_role);
    ELSIF v_super THEN
        RETURN;
    END IF;
    FOR v_owner IN SELECT * FROM coldfront._managed_relations(p_tables) WHERE is_superuser ORDER BY level LIMIT 1 LOOP
        RAISE EXCEPTION 'coldfront: % is owned by superuser %, whose privileges cannot be granted to role %', v_owner.relation,
            quote_ident(v_owner.owner), quote_ident(p_role) USING ERRCODE = '42501',
            HINT = 'Use ALTER TABLE … OWNER TO to transfer the table and its partitions to an ordinary role, or run the archiver and the compactor as a superuser.';
    END LOOP;
    EXECUTE format('GRANT coldfront_admin, pg_read_all_settings TO %I WITH INHERIT TRUE', p_role);
    EXECUTE format('GRANT SELECT ON coldfront.storage_secret TO %I', p_role);
    -- The archiver creates and drops partitions on behalf of their owners.
    FOR v_owner IN SELECT DISTINCT schema_name, owner FROM coldfront._managed_relations(p_tables) LOOP
        IF NOT pg_has_role(p_role, v_owner.owner, 'USAGE') OR NOT pg_has_role(p_role, v_owner.owner, 'SET') THEN
            EXECUTE format('GRANT %I TO %I WITH INHERIT TRUE, SET TRUE', v_owner.owner, p_role);
        END IF;
        IF NOT coldfront._may_create(v_owner.owner, v_owner.schema_name) THEN
            EXECUTE format('GRANT USAGE, CREATE ON SCHEMA %I TO %I', v_owner.schema_name, v_owner.owner);
        END IF;
    END LOOP;
END
$$;
COMMENT ON FUNCTION coldfront.grant_maintenance IS
    'Grants a role the privileges that the archiver and the compactor need on all managed tables and on the listed tables';
-- Loads cold rows into the engine's cache.

CREATE OR REPLACE FUNCTION coldfront._prewarm(p_ref text) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_prewarm_wrapper';

CREATE OR REPLACE FUNCTION coldfront.prewarm(p_relation regclass) RETURNS bigint
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref text;
BEGIN
    SELECT v.iceberg_table INTO v_ref FROM coldfront.tiered_views AS v
      JOIN pg_class AS c ON c.relname = v.table_name JOIN pg_namespace AS n ON n.oid = c.relnamespace AND n.nspname = v.schema_name
     WHERE c.oid = p_relation;
    IF v_ref IS NULL THEN
        RAISE EXCEPTION 'coldfront: relation % is not an Iceberg table or a tiered table', p_relation
            USING ERRCODE = 'wrong_object_type', HINT = 'Use the pg_prewarm extension for heap tables.';
    END IF;
    RETURN coldfront._prewarm(v_ref);
END
$$;
COMMENT ON FUNCTION coldfront.prewarm IS
    'Loads the newest data files of a relation that fit into the engine''s cache, and returns their size in bytes';
-- Watermarks identify how recent a state is, and let a read require a minimum state. See extension/src/watermark.

CREATE OR REPLACE FUNCTION coldfront.last_watermark() RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'last_watermark_wrapper';
COMMENT ON FUNCTION coldfront.last_watermark IS 'Returns a token that covers all writes of this session''s last committed transaction';

CREATE OR REPLACE FUNCTION coldfront.watermark_covers(watermark text, other text) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'watermark_covers_wrapper';
COMMENT ON FUNCTION coldfront.watermark_covers IS 'Returns true if the first token is at least as recent as the second';

CREATE OR REPLACE FUNCTION coldfront._reach_watermark() RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_reach_watermark_wrapper';

CREATE OR REPLACE FUNCTION coldfront.at_least(watermark text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('coldfront.min_watermark', watermark, true);
    PERFORM coldfront._reach_watermark();
END
$$;
COMMENT ON FUNCTION coldfront.at_least(text) IS 'Makes the rest of the transaction see at least the writes that the token covers';

CREATE OR REPLACE FUNCTION coldfront.head(p_relation regclass) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'head_wrapper';
COMMENT ON FUNCTION coldfront.head IS 'Returns the latest watermark of a relation that is known to this server';

CREATE OR REPLACE FUNCTION coldfront.head_from_catalog(p_relation regclass) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'head_from_catalog_wrapper';
COMMENT ON FUNCTION coldfront.head_from_catalog IS 'Returns the latest watermark of a relation from the catalog or, on a standby, from the primary';

CREATE OR REPLACE FUNCTION coldfront.served_watermark(p_relation regclass) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'served_watermark_wrapper';
COMMENT ON FUNCTION coldfront.served_watermark IS 'Returns the watermark at which this session last read a relation, or NULL if it has not read it';

CREATE OR REPLACE FUNCTION coldfront.table_watermark(p_relation regclass) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'table_watermark_wrapper';
COMMENT ON FUNCTION coldfront.table_watermark IS 'Returns a number that covers the committed cold rows of a relation and is valid on all servers';

CREATE OR REPLACE FUNCTION coldfront.at_least(p_relation regclass, watermark bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_at_least_number_wrapper';
COMMENT ON FUNCTION coldfront.at_least(regclass, bigint) IS 'Makes later statements see a relation at least at a result of table_watermark';

CREATE OR REPLACE FUNCTION coldfront._request_mark(p_delta oid) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_request_mark_wrapper';

-- A mesh peer calls this when one of its readers waits for a token of this server. It does not wait for the drains.
CREATE OR REPLACE FUNCTION coldfront._request_drains(p_refs text[]) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT count(coldfront._request_mark(coldfront._delta(foreign_table))) FROM coldfront.tiered_views WHERE iceberg_table = ANY (p_refs);
$$;
-- Monitoring views. None of them accesses the lake.

-- One row for each relation that has a lifecycle or a cold tier. Cold tier statistics are from the compactor's latest
-- run.
CREATE OR REPLACE VIEW coldfront._stat_relations AS
    SELECT coalesce(v.schema_name, a.schema_name) AS schema_name, coalesce(v.table_name, a.table_name) AS table_name,
           CASE WHEN v.is_iceberg_only AND NOT coldfront._keeps_hot_rows(v.foreign_table) THEN 'decoupled' WHEN v.table_name IS NOT NULL THEN 'tiered' ELSE 'heap' END AS kind,
           a.cutoff, a.partitions AS hot_partitions,
           CASE WHEN NOT coalesce(v.is_iceberg_only, false) OR coldfront._keeps_hot_rows(v.foreign_table) THEN
               (SELECT sum(pg_catalog.pg_total_relation_size(t)) FROM coldfront._leaf_tables(pg_catalog.to_regclass(
                    pg_catalog.format('%I.%I', coalesce(v.schema_name, a.schema_name), coalesce(v.hot_table, v.table_name, a.table_name)))) AS t)
           END AS hot_bytes,
           d.rows AS undrained_rows, d.bytes AS undrained_bytes, pg_catalog.clock_timestamp() - d.since AS undrained_for,
           CASE WHEN d.rows > 0 THEN coldfront._drain_held_up_by(v.iceberg_table) END AS drain_held_up_by,
           d.drains, d.seconds AS drain_seconds,
           s.rows AS cold_rows, s.bytes AS cold_bytes, s.files, s.small_files, s.delete_files, s.snapshots, s.measured_at,
           a.due AS due_partitions, a.lag AS archive_lag, a.phase AS archive_phase, m.last_run AS last_maintenance,
           nullif(pg_catalog.concat_ws('; ', a.trouble, m.trouble, coldfront._drain_trouble(coldfront._delta(v.foreign_table))), '') AS trouble, v.iceberg_table
      FROM coldfront.tiered_views AS v
      FULL JOIN coldfront.archive_status() AS a ON a.schema_name = v.schema_name AND a.table_name = v.table_name
      LEFT JOIN LATERAL coldfront._delta_status(coldfront._delta(v.foreign_table)) AS d ON coldfront._write_path(v.foreign_table) = 'wal'
      LEFT JOIN coldfront.maintenance_state AS s ON s.schema_name = v.schema_name AND s.table_name = v.table_name
      LEFT JOIN coldfront.maintenance_status() AS m ON m.schema_name = v.schema_name AND m.table_name = v.table_name
     ORDER BY 1, 2;

-- The functions in a view run with the privileges of its reader, and a monitoring role has none on the relations or their schemas.
-- This function takes no arguments, changes nothing and runs no code that a user defined.
CREATE OR REPLACE FUNCTION coldfront._read_stat_relations() RETURNS SETOF coldfront._stat_relations
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS 'SELECT * FROM coldfront._stat_relations';

CREATE OR REPLACE VIEW coldfront.stat_relations AS SELECT * FROM coldfront._read_stat_relations();
COMMENT ON VIEW coldfront.stat_relations IS 'Tiers, sizes, pending work and failures of every relation that ColdFront manages';

-- Sessions that hold or wait for a write lock, sessions that wait for the engine, and those of the archiver and the
-- compactor.
CREATE OR REPLACE VIEW coldfront.stat_activity AS
    WITH claims AS (
        SELECT l.pid, l.granted, l.waitstart, v.schema_name || '.' || v.table_name AS relation
          FROM pg_catalog.pg_locks AS l
          JOIN coldfront.tiered_views AS v
            ON pg_catalog.hashtextextended('coldfront_iceberg:' || v.iceberg_table, 0) = (l.classid::bigint << 32 | l.objid::bigint)
         WHERE l.locktype = 'advisory' AND l.database = 0 AND l.objsubid = 1)
    SELECT s.pid, s.datname, s.usename, s.application_name, s.state, c.holds, c.awaits,
           CASE WHEN c.awaits IS NOT NULL THEN pg_catalog.pg_blocking_pids(s.pid) END AS blocked_by,
           s.wait_event_type = 'Extension' AS awaits_engine,
           pg_catalog.clock_timestamp() - s.xact_start AS transaction_age, pg_catalog.clock_timestamp() - c.since AS waiting_for, s.query
      FROM pg_catalog.pg_stat_activity AS s
      LEFT JOIN (SELECT pid, array_agg(relation ORDER BY relation) FILTER (WHERE granted) AS holds,
                        min(relation) FILTER (WHERE NOT granted) AS awaits, min(waitstart) AS since
                   FROM claims GROUP BY pid) AS c ON c.pid = s.pid
     WHERE c.pid IS NOT NULL OR s.application_name IN ('coldfront-archiver', 'coldfront-archiver auto', 'coldfront-compactor')
        OR (s.backend_type = 'client backend' AND s.state = 'active' AND s.wait_event_type = 'Extension')
     ORDER BY s.xact_start;
COMMENT ON VIEW coldfront.stat_activity IS 'Sessions that hold or wait for write locks on cold tables, or wait for the engine';
GRANT SELECT ON coldfront.stat_relations, coldfront.stat_activity TO coldfront_admin, pg_monitor;

CREATE OR REPLACE FUNCTION coldfront._pushdown_statistics(
    OUT foreign_table oid, OUT reason text, OUT scans bigint, OUT rows bigint, OUT last_seen timestamptz) RETURNS SETOF record
    LANGUAGE c AS 'MODULE_PATHNAME', '_pushdown_statistics_wrapper';

CREATE OR REPLACE VIEW coldfront.stat_pushdown AS
    SELECT v.schema_name, v.table_name, s.reason, s.scans, s.rows, s.last_seen
      FROM coldfront._pushdown_statistics() AS s
      JOIN pg_catalog.pg_class AS c ON c.oid = s.foreign_table
      JOIN coldfront.tiered_views AS v ON v.foreign_table = c.relname
     ORDER BY s.rows DESC;
COMMENT ON VIEW coldfront.stat_pushdown IS 'The reasons why work was not pushed down, with the rows that PostgreSQL fetched for it';
GRANT SELECT ON coldfront.stat_pushdown TO coldfront_admin, pg_monitor;

CREATE OR REPLACE FUNCTION coldfront.stat_pushdown_reset() RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'stat_pushdown_reset_wrapper';
COMMENT ON FUNCTION coldfront.stat_pushdown_reset IS 'Empties coldfront.stat_pushdown for the current database';
-- coldfront.check() reports configuration problems and the commands that fix them. Each part is a separate function
-- _check_…(), and a failure in one does not hide the others. This file checks PostgreSQL; the following files check the
-- lake, the tables and the mesh. A remedy line is SQL if it ends with a semicolon, and otherwise a shell command for
-- the server's operating system user. <…> marks a placeholder.

-- Returns the version of the loaded library.
CREATE OR REPLACE FUNCTION coldfront._library_version() RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_library_version_wrapper';
-- Returns the free and total bytes of the file system that contains a path.
CREATE OR REPLACE FUNCTION coldfront._disk_space(p_path text) RETURNS bigint[]
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_disk_space_wrapper';

-- p_wait is the timeout for each request to the lake.
CREATE OR REPLACE FUNCTION coldfront.check(p_wait interval DEFAULT '10 seconds')
    RETURNS TABLE (severity text, part text, problem text, remedy text)
    -- SECURITY DEFINER is needed to read settings and other sessions. No user-defined code runs here.
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '1s' AS $$
DECLARE
    v_part text;
    v_hint text;
    v_rows bigint;
    -- NULL if the lake is unavailable, in which case its tables are not checked.
    v_wait interval;
BEGIN
    -- All other checks need the library.
    IF current_setting('shared_preload_libraries') !~ '(^|[ ,/"])coldfront("|,|$| )' THEN
        RETURN QUERY SELECT 'error', 'server', 'the server does not load coldfront, so no cold table can be used',
            format(E'ALTER SYSTEM SET shared_preload_libraries = %s;\n%s', (
                SELECT string_agg(quote_literal(btrim(library, ' "')), ', ') FROM unnest(
                    string_to_array(nullif(current_setting('shared_preload_libraries'), ''), ',') || ARRAY['coldfront']) AS library),
                coldfront._restart_command());
        RETURN;
    END IF;
    v_wait := CASE WHEN coldfront._lake_is_configured() THEN p_wait END;
    FOREACH v_part IN ARRAY ARRAY['versions', 'settings', 'programs', 'lake', 'warehouse', 'tables', 'files', 'restore', 'limits', 'roles', 'publications', 'replication', 'mesh', 'durability', 'topology', 'space', 'clock'] LOOP
        BEGIN
            RETURN QUERY EXECUTE format('SELECT f.severity, %L, f.problem, f.remedy FROM coldfront.%I(%s) AS f', v_part, '_check_' || v_part,
                CASE WHEN v_part IN ('lake', 'tables', 'files') THEN quote_nullable(v_wait) END);
            GET DIAGNOSTICS v_rows = ROW_COUNT;
            IF v_part = 'lake' AND v_rows > 0 THEN
                v_wait := NULL;
            END IF;
        EXCEPTION WHEN OTHERS THEN
            GET STACKED DIAGNOSTICS v_hint = PG_EXCEPTION_HINT;
            RETURN QUERY SELECT 'error', v_part, format('could not run this check: %s', SQLERRM), v_hint;
        END;
    END LOOP;
END
$$;
COMMENT ON FUNCTION coldfront.check IS 'Reports configuration problems and the commands that fix them; returns no rows if there are none';

-- The lake is either embedded, or a REST catalog, which needs both settings.
CREATE OR REPLACE FUNCTION coldfront._lake_is_configured() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._lake_is_embedded() OR '' NOT IN (current_setting('coldfront.warehouse'), current_setting('coldfront.lakekeeper_endpoint'));
$$;

CREATE OR REPLACE FUNCTION coldfront._shell_quote(p_text text) RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT '''' || replace(p_text, '''', '''\''''') || '''';
$$;

CREATE OR REPLACE FUNCTION coldfront._restart_command() RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'pg_ctl restart -D ' || coldfront._shell_quote(current_setting('data_directory'));
$$;

-- Compares the versions of the loaded library, the SQL objects and the installed files.
CREATE OR REPLACE FUNCTION coldfront._check_versions() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_objects   text := (SELECT extversion FROM pg_extension WHERE extname = 'coldfront');
    v_installed text := (SELECT default_version FROM pg_available_extensions WHERE name = 'coldfront');
    v_library   text;
BEGIN
    BEGIN
        v_library := coldfront._library_version();
    EXCEPTION WHEN undefined_function THEN
        v_library := 'an older version';
    END;
    IF v_library <> v_installed THEN
        RETURN QUERY SELECT 'error', format('the server still runs %s of coldfront, but %s is installed', v_library, v_installed), coldfront._restart_command();
    END IF;
    IF v_objects <> v_installed THEN
        RETURN QUERY SELECT 'error', format('the extension in this database is at version %s, but %s is installed', v_objects, v_installed),
            'ALTER EXTENSION coldfront UPDATE;';
    END IF;
END
$$;

-- Returns the similarity of two names, from 0 to 1, as the fraction of letter pairs that they share.
CREATE OR REPLACE FUNCTION coldfront._likeness(p_a text, p_b text) RETURNS numeric
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH a AS (SELECT DISTINCT substr(p_a, i, 2) FROM generate_series(1, length(p_a) - 1) AS i),
         b AS (SELECT DISTINCT substr(p_b, i, 2) FROM generate_series(1, length(p_b) - 1) AS i)
    SELECT 2.0 * (SELECT count(*) FROM (TABLE a INTERSECT TABLE b) AS both_have) / ((SELECT count(*) FROM a) + (SELECT count(*) FROM b));
$$;

CREATE OR REPLACE FUNCTION coldfront._check_settings() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'error', format('no lake is configured: %s is empty', s.name), format('ALTER DATABASE %I SET %s = %L;', current_database(), s.name, s.example)
      FROM (VALUES ('coldfront.warehouse', '<name of the warehouse in the catalog>'), ('coldfront.lakekeeper_endpoint', 'http://<host>:<port>')) AS s (name, example)
     WHERE current_setting(s.name) = '' AND NOT coldfront._lake_is_configured()
    UNION ALL
    -- An unrecognized setting does not prevent startup; the server only logs a warning.
    SELECT 'error', format('unrecognized setting %s in line %s of %s%s', f.name, f.sourceline, f.sourcefile, '; perhaps you meant ' || k.name),
           format(E'sed -i ''%ss/%s/%s/'' %s\npg_ctl reload -D %s', f.sourceline, replace(f.name, '.', '\.'), coalesce(k.name, '# &'),
                  coldfront._shell_quote(f.sourcefile), coldfront._shell_quote(current_setting('data_directory')))
      FROM pg_file_settings AS f
      LEFT JOIN LATERAL (SELECT s.name, coldfront._likeness(lower(f.name), s.name) AS likeness FROM pg_settings AS s
                          WHERE s.name LIKE 'coldfront.%' ORDER BY 2 DESC LIMIT 1) AS k ON k.likeness > 0.7
     WHERE f.name LIKE '%.%' AND (f.name ILIKE 'coldfront.%' OR k.name IS NOT NULL)
       AND NOT EXISTS (SELECT FROM pg_settings AS s WHERE lower(s.name) = lower(f.name))
    UNION ALL
    SELECT 'error', format('the value of %s in line %s of %s is invalid and was ignored', f.name, f.sourceline, f.sourcefile),
           CASE WHEN f.name = 'coldfront.lakekeeper_endpoint' AND f.setting ~ '^https?://[^@?]+/v1/?$'
                THEN format(E'ALTER SYSTEM SET %s = %L;\nSELECT pg_reload_conf();', f.name, regexp_replace(f.setting, '/v1/?$', ''))
                ELSE format(E'sed -i ''%ss/^/# /'' %s\npg_ctl reload -D %s', f.sourceline, coldfront._shell_quote(f.sourcefile),
                            coldfront._shell_quote(current_setting('data_directory'))) END
      FROM pg_file_settings AS f WHERE f.name LIKE 'coldfront.%' AND f.error IS NOT NULL
       AND NOT EXISTS (SELECT FROM pg_settings AS s WHERE s.name = f.name AND s.pending_restart)
    UNION ALL
    SELECT 'warning', format('the change to %s takes effect at the next start of the server', string_agg(s.name, ', ' ORDER BY s.name)), coldfront._restart_command()
      FROM pg_settings AS s WHERE s.pending_restart AND (s.name LIKE 'coldfront.%' OR s.name = 'shared_preload_libraries') HAVING count(*) > 0
    UNION ALL
    SELECT 'error', format('cold tables require database encoding UTF8, not %s', getdatabaseencoding()),
           format('CREATE DATABASE %I ENCODING ''UTF8'' LOCALE_PROVIDER builtin BUILTIN_LOCALE ''C.UTF-8'' TEMPLATE template0;', current_database() || '_utf8')
     WHERE getdatabaseencoding() <> 'UTF8';
$$;

-- Checks the programs that the server supervises.
CREATE OR REPLACE FUNCTION coldfront._check_programs() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'error', format('the server is configured to run the %s, which %s', p.name, c.lacks),
           E'ALTER SYSTEM SET coldfront.config_file = ''<configuration file>'';\nSELECT pg_reload_conf();'
      FROM (SELECT string_agg(btrim(name), ' and the ' ORDER BY btrim(name)) AS name FROM string_to_table(current_setting('coldfront.supervise'), ',') AS name
             WHERE btrim(name) IN ('archiver', 'compactor')) AS p
      CROSS JOIN (SELECT CASE WHEN current_setting('coldfront.config_file') = '' THEN 'needs a schedule: coldfront.config_file is empty'
                              WHEN pg_stat_file(current_setting('coldfront.config_file'), true) IS NULL
                              THEN format('needs a schedule: file %s (coldfront.config_file) does not exist', current_setting('coldfront.config_file')) END AS lacks) AS c
     WHERE p.name IS NOT NULL AND c.lacks IS NOT NULL;
$$;

-- Checks the roles of the archiver and the compactor. They are recognized by their privilege to read the credentials,
-- which no other role needs, or by their current connections.
CREATE OR REPLACE FUNCTION coldfront._check_roles() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH program AS (
        SELECT r.oid, r.rolname FROM pg_roles AS r
         WHERE NOT r.rolsuper AND r.oid IN (
            SELECT a.grantee FROM pg_class AS c, aclexplode(c.relacl) AS a WHERE c.oid = 'coldfront.storage_secret'::regclass AND a.privilege_type = 'SELECT'
            UNION SELECT usesysid FROM pg_stat_activity
                   WHERE datname = current_database() AND application_name IN ('coldfront-archiver', 'coldfront-compactor'))),
    lacking AS (
        SELECT p.rolname, 'membership in ' || g.name AS what FROM program AS p, (VALUES ('coldfront_admin'), ('pg_read_all_settings')) AS g (name)
         WHERE NOT pg_has_role(p.oid, g.name, 'USAGE')
        UNION ALL SELECT rolname, 'SELECT on coldfront.storage_secret' FROM program WHERE NOT has_table_privilege(oid, 'coldfront.storage_secret', 'SELECT')
        UNION ALL SELECT p.rolname, format('membership in %I, which owns %s', o.owner, min(o.relation::text)) FROM program AS p, coldfront._managed_relations() AS o
         WHERE NOT o.is_superuser AND NOT (pg_has_role(p.oid, o.owner, 'USAGE') AND pg_has_role(p.oid, o.owner, 'SET')) GROUP BY p.rolname, o.owner
        UNION ALL SELECT p.rolname, format('USAGE and CREATE on schema %I for %I, which owns %s', o.schema_name, o.owner, min(o.relation::text))
          FROM program AS p, coldfront._managed_relations() AS o WHERE NOT coldfront._may_create(o.owner, o.schema_name) GROUP BY p.rolname, o.schema_name, o.owner)
    SELECT 'error', format('role %I of the archiver and the compactor lacks %s', rolname, string_agg(DISTINCT what, '; ')),
           format('SELECT coldfront.grant_maintenance(%L);', rolname)
      FROM lacking GROUP BY rolname
    UNION ALL
    SELECT 'error', format('%s %s to superuser %I, but the archiver''s role %I is not a superuser', min(o.relation::text),
                           CASE count(DISTINCT o.relation) WHEN 1 THEN 'belongs' ELSE format('and %s others belong', count(DISTINCT o.relation) - 1) END, o.owner, min(p.rolname)),
           string_agg(DISTINCT format('ALTER TABLE %s OWNER TO <role of the application>;', o.relation), E'\n')
      FROM coldfront._managed_relations() AS o, program AS p WHERE o.is_superuser GROUP BY o.owner;
$$;

CREATE OR REPLACE FUNCTION coldfront._check_publications() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'warning', format('publication %I sends only the hot rows of %I.%I, and subscribers need a table named %I to receive them',
                             p.pubname, v.schema_name, v.table_name, v.hot_table),
           format('ALTER PUBLICATION %I DROP TABLE %I.%I;', p.pubname, v.schema_name, v.hot_table)
      FROM coldfront.tiered_views AS v
      JOIN pg_publication_rel AS r ON r.prrelid = to_regclass(quote_ident(v.schema_name) || '.' || quote_ident(v.hot_table))
      JOIN pg_publication AS p ON p.oid = r.prpubid;
$$;

CREATE OR REPLACE FUNCTION coldfront._check_replication() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    -- The compactor can keep the files that a standby query reads only if the primary knows about that query.
    SELECT 'warning', 'hot_standby_feedback is off on this standby, so the compactor may remove files that its queries are reading',
           E'ALTER SYSTEM SET hot_standby_feedback = on;\nSELECT pg_reload_conf();'
     WHERE pg_is_in_recovery() AND current_setting('hot_standby_feedback') = 'off' AND EXISTS (SELECT FROM coldfront.tiered_views)
    UNION ALL
    SELECT 'warning', format('inactive replication slot %I retains %s of WAL', s.slot_name, pg_size_pretty(b.behind)),
           format('SELECT pg_drop_replication_slot(%L);', s.slot_name)
      FROM pg_replication_slots AS s
      CROSS JOIN LATERAL (SELECT pg_wal_lsn_diff(CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END, s.restart_lsn) AS behind) AS b
     WHERE NOT s.active AND NOT s.temporary AND s.slot_name !~ '^coldfront_\d+_\d+$' AND b.behind > pg_size_bytes(current_setting('max_wal_size'));
$$;

-- Checks the free space for PostgreSQL's data, the engine's journal and spill files, and a local warehouse.
CREATE OR REPLACE FUNCTION coldfront._check_space() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH place AS (
        SELECT d.path, coldfront._disk_space(d.path) AS bytes
          FROM (SELECT current_setting('data_directory') UNION SELECT regexp_replace(current_setting('coldfront.engine_socket'), '/[^/]*$', '')) AS d (path)
         WHERE (pg_stat_file(d.path, true)).size IS NOT NULL)
    SELECT 'error', format('the disk of %s has only %s free', min(path), pg_size_pretty(bytes[1])), format('du -xsh %s/* | sort -h', coldfront._shell_quote(min(path)))
      FROM place WHERE bytes[1] < 1024 ^ 3 GROUP BY bytes
    UNION ALL
    SELECT 'error', format('the disk of the warehouse %s is full or nearly full: %s are free', w.path, pg_size_pretty(bytes[1])),
           E'coldfront-compactor run --all --task expire\ncoldfront-compactor run --all --task orphans'
      FROM coldfront._embedded_warehouse() AS w (path),
           coldfront._disk_space(CASE WHEN starts_with(w.path, '/') AND coldfront._may_write(w.path)
                                      THEN CASE WHEN (pg_stat_file(w.path, true)).isdir THEN w.path END END) AS bytes
     WHERE bytes[1] < least(1024 ^ 3, bytes[2] / 10)
    UNION ALL
    SELECT 'warning', format('coldfront.engine_spill_limit_mb allows the engine %s on a disk of %s, so large queries may fill it',
                             pg_size_pretty(l.bytes), pg_size_pretty(p.bytes[2])),
           format(E'ALTER SYSTEM SET coldfront.engine_spill_limit_mb = %L;\nSELECT pg_reload_conf();', (p.bytes[2] / 4 >> 20) || 'MB')
      FROM place AS p, (SELECT pg_size_bytes(current_setting('coldfront.engine_spill_limit_mb')) AS bytes) AS l
     WHERE p.path <> current_setting('data_directory') AND l.bytes > p.bytes[2];
$$;

-- The clock determines which partitions are due, and the age of snapshots and orphan files.
CREATE OR REPLACE FUNCTION coldfront._check_clock() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'error', format('the system clock has moved backward from %s to %s', max(t.at), now()), 'timedatectl set-ntp true'
      FROM (SELECT max(finished_at) FROM coldfront.maintenance_run UNION ALL SELECT max(updated_at) FROM coldfront.archive_watermark
            UNION ALL SELECT max(created_at) FROM coldfront.tiered_views UNION ALL SELECT pg_postmaster_start_time()) AS t (at)
    HAVING max(t.at) > now() + interval '1 minute';
$$;
-- The parts of coldfront.check() that test access to the engine, the catalog and the object store.

-- Cancels the running statement after p_ms milliseconds unless _unlimit_wait() is called first. The user's
-- statement_timeout still applies.
CREATE OR REPLACE FUNCTION coldfront._limit_wait(p_ms integer) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_limit_wait_wrapper';
CREATE OR REPLACE FUNCTION coldfront._unlimit_wait() RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_unlimit_wait_wrapper';

CREATE OR REPLACE FUNCTION coldfront._may_write(p_directory text) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_may_write_wrapper';

-- Runs a statement that accesses the lake, for at most p_wait, and returns its error. On success, state is NULL.
CREATE OR REPLACE FUNCTION coldfront._error_of(p_sql text, p_wait interval, OUT state text, OUT message text, OUT detail text, OUT hint text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_end timestamptz := clock_timestamp() + p_wait;
BEGIN
    PERFORM coldfront._limit_wait(greatest(extract(epoch FROM p_wait) * 1000, 1)::integer);
    BEGIN
        EXECUTE p_sql;
    EXCEPTION WHEN query_canceled THEN
        IF clock_timestamp() < v_end THEN
            RAISE;
        END IF;
        state := '57014';
        message := format('the lake did not respond within %s', p_wait);
    WHEN OTHERS THEN
        GET STACKED DIAGNOSTICS state = RETURNED_SQLSTATE, message = MESSAGE_TEXT, detail = PG_EXCEPTION_DETAIL, hint = PG_EXCEPTION_HINT;
    END;
    PERFORM coldfront._unlimit_wait();
END
$$;

-- If the endpoint is unknown, the remedy contains a placeholder for it.
CREATE OR REPLACE FUNCTION coldfront._storage_secret_remedy(p_endpoint text, p_region text) RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp
RETURN format('SELECT coldfront.set_storage_secret(''<access key>'', ''<secret key>'', %L, %L);',
              coalesce(p_endpoint, '<endpoint of the object store>'), coalesce(p_region, 'us-east-1'));

CREATE OR REPLACE FUNCTION coldfront._certificate_remedy() RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp
RETURN 'cp <certificate of the CA> /usr/local/share/ca-certificates/lake.crt && update-ca-certificates';

-- Checks that the machine has an identity and that the store accepts it. Without p_location the probed bucket is
-- arbitrary, so it does not matter whether access to it is allowed.
CREATE OR REPLACE FUNCTION coldfront._check_identity(p_cloud text, p_location text, p_wait interval)
    RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'error', concat_ws(': ', e.message, nullif(e.detail, '')),
           CASE WHEN concat(e.message, e.detail) ~ 'peer certificate' THEN coldfront._certificate_remedy()
                WHEN e.state IN ('28000', '42501') THEN 'Assign an identity to this machine, and grant it access to the warehouse.'
                ELSE 'Check coldfront.warehouse and the arguments of coldfront.set_storage_secret_identity.' END
      FROM coldfront._error_of(format('SELECT coldfront.query(%L)', format('SELECT count(*) FROM glob(%L)',
               coalesce(rtrim(p_location, '/'), CASE p_cloud WHEN 'aws' THEN 's3' WHEN 'gcp' THEN 'gs' ELSE 'az' END || '://coldfront-check')
                   || '/coldfront-check/*')), p_wait) AS e
     WHERE e.state IN ('08001', '28000', '57014') OR (e.state IS NOT NULL AND p_location IS NOT NULL);
$$;

-- p_warehouse is NULL with a REST catalog. In that case only the catalog knows the container, so the one probed here
-- may not exist or may not be covered by a shared access signature.
CREATE OR REPLACE FUNCTION coldfront._check_azure(p_warehouse text, p_wait interval) RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'error', concat_ws(': ', e.message, nullif(e.detail, '')),
           CASE WHEN concat(e.message, e.detail) ~ 'peer certificate' THEN coldfront._certificate_remedy()
                WHEN e.state = '42704' THEN format('ALTER DATABASE %I SET coldfront.warehouse = ''az://<container>/<path>'';', current_database())
                ELSE 'SELECT coldfront.set_storage_secret_azure(''<connection string>'');' END
      FROM coldfront._error_of(format('SELECT coldfront.query(%L)', format('SELECT count(*) FROM glob(%L)',
                                      coalesce(p_warehouse, 'az://coldfront-check') || '/coldfront-check/*')), p_wait) AS e
     WHERE e.state IS NOT NULL AND concat(e.message, e.detail) !~ 'PathNotFound'
       AND (p_warehouse IS NOT NULL OR concat(e.message, e.detail) !~ (
                SELECT CASE WHEN payload::text ~* 'AccountKey=' THEN 'ContainerNotFound' ELSE 'ContainerNotFound|Authorization|Authentication' END
                  FROM coldfront.storage_secret WHERE purpose = 'storage'));
$$;

CREATE OR REPLACE FUNCTION coldfront._check_lake(p_wait interval) RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_store     jsonb := (SELECT payload -> 'S3' FROM coldfront.storage_secret WHERE purpose = 'storage');
    v_warehouse text := coldfront._embedded_warehouse();
    v_error     record;
    v_secrets   jsonb := (SELECT jsonb_object_agg(purpose, payload) FROM coldfront.storage_secret);
    v_location  text := coalesce(v_warehouse, v_secrets #>> '{properties,default-base-location}');
    v_token_url text := (SELECT payload #>> '{OAuth2,token_url}' FROM coldfront.storage_secret WHERE purpose = 'catalog');
    v_set_token_url text := 'SELECT coldfront.set_catalog_secret(''<client id>'', ''<client secret>'', ''<URL of the token endpoint>'');';
    v_set_endpoint  text := format('ALTER DATABASE %I SET coldfront.lakekeeper_endpoint = ''http://<host>:<port>'';', current_database());
BEGIN
    severity := 'error';
    IF p_wait IS NULL THEN
        RETURN;
    END IF;

    v_error := coldfront._error_of('SELECT coldfront.ensure_attached()', p_wait);
    IF v_error.state IS NOT NULL THEN
        problem := concat_ws(': ', v_error.message, nullif(v_error.detail, ''));
        remedy := CASE
            WHEN v_error.state = '58000' AND current_setting('coldfront.engine_autostart') = 'off'
                THEN E'ALTER SYSTEM SET coldfront.engine_autostart = on;\nSELECT pg_reload_conf();'
            WHEN v_error.state = '58000' AND current_setting('coldfront.supervise') !~ '(^|[, ])engine([, ]|$)'
                THEN format(E'ALTER SYSTEM SET coldfront.supervise = %L;\nSELECT pg_reload_conf();',
                            concat_ws(', ', 'engine', nullif(btrim(current_setting('coldfront.supervise')), '')))
            WHEN problem ~ 'peer certificate' THEN coldfront._certificate_remedy()
            WHEN problem ~ 'rest.signing-region'
                THEN 'SELECT coldfront.set_catalog_properties(''{"rest.signing-name": "<service>", "rest.signing-region": "<region>"}'');'
            WHEN problem ~ 'rest.sigv4-enabled' OR (v_error.state IN ('28000', '42501') AND v_secrets -> 'catalog' ? 'Aws')
                THEN 'SELECT coldfront.set_catalog_secret_aws(''<access key>'', ''<secret key>'');'
            WHEN v_error.state IN ('28000', '42501') AND v_secrets -> 'catalog' ? 'Identity'
                THEN 'Assign an identity to this machine, and grant it access to the catalog.'
            WHEN problem ~ 'invalid_scope'
                THEN 'SELECT coldfront.set_catalog_secret(''<client id>'', ''<client secret>'', scope => ''<scope>'');'
            WHEN problem LIKE '%its token endpoint%' AND v_token_url IS NOT NULL THEN v_set_token_url
            -- Without an explicit token URL, it is derived from the catalog endpoint, so either may be wrong.
            WHEN problem ~ 'its token endpoint .* (answered|responded|returned)' THEN v_set_endpoint || E'\n' || v_set_token_url
            WHEN v_error.state = '28000' THEN 'SELECT coldfront.set_catalog_secret(''<client id>'', ''<client secret>'');'
            -- An object store responds to a catalog request with status 501.
            WHEN v_error.state IN ('08001', '57014') OR problem LIKE ANY ('{%failed with 501%,%answered 501%}') THEN v_set_endpoint
            WHEN v_error.state = '42704' AND v_warehouse IS NOT NULL THEN coldfront._storage_secret_remedy(NULL, NULL)
            WHEN v_error.state = '42704' THEN format('ALTER DATABASE %I SET coldfront.warehouse = ''<name of the warehouse in the catalog>'';', current_database())
            ELSE v_error.hint END;
        RETURN NEXT;
        RETURN;
    ELSIF starts_with(v_warehouse, '/') THEN
        -- A local directory needs no credentials.
        IF NOT coldfront._may_write(v_warehouse) THEN
            problem := format('the server''s operating system user cannot write to %s (coldfront.warehouse)', v_warehouse);
            remedy := format('install -d -o <user of the server> -m 700 %L', v_warehouse);
            RETURN NEXT;
        END IF;
        RETURN;
    END IF;

    remedy := coldfront._storage_secret_remedy(v_store ->> 'endpoint', v_store ->> 'region');
    IF NOT EXISTS (SELECT FROM coldfront.storage_secret WHERE purpose = 'storage') THEN
        problem := 'this database has no credentials for the object store';
        RETURN NEXT;
    ELSIF EXISTS (SELECT FROM coldfront.storage_secret WHERE purpose = 'storage' AND payload ? 'Azure') THEN
        RETURN QUERY SELECT * FROM coldfront._check_azure(v_warehouse, p_wait);
    ELSIF v_secrets -> 'storage' ? 'Identity' THEN
        RETURN QUERY SELECT * FROM coldfront._check_identity(v_secrets #>> '{storage,Identity,cloud}', v_location, p_wait);
    ELSIF v_secrets -> 'storage' ? 'Vended' AND v_warehouse IS NOT NULL THEN
        problem := 'the embedded catalog does not vend credentials for the object store';
        RETURN NEXT;
    ELSIF v_store IS NOT NULL THEN
        IF v_store ? 'session_token' THEN
            RETURN QUERY SELECT 'warning', 'the credentials for the object store are temporary and are not renewed automatically',
                format('SELECT coldfront.set_storage_secret_identity(''aws'', %L);', v_store ->> 'region');
        END IF;
        -- Only the catalog knows whether its warehouse name is also a bucket name. This tests only that the store
        -- responds and accepts the key.
        v_error := coldfront._error_of(format('SELECT coldfront.query(%L)', format('SELECT count(*) FROM glob(%L)',
            coalesce(rtrim(v_location, '/'), 's3://' || substring(lower(current_setting('coldfront.warehouse')) FROM '^[a-z0-9.-]{3,63}$'), 's3://coldfront-check')
                || '/coldfront-check/*')), p_wait);
        IF v_error.detail ~ 'RequestTimeTooSkewed' THEN
            problem := 'the clock skew between this server and the object store exceeds the store''s limit';
            remedy := 'timedatectl set-ntp true';
            RETURN NEXT;
        ELSIF v_error.state IN ('08001', '28000', '57014') OR v_error.detail ~ 'InvalidAccessKeyId|SignatureDoesNotMatch' THEN
            problem := concat_ws(': ', v_error.message, nullif(v_error.detail, ''));
            IF problem ~ 'peer certificate' THEN
                remedy := coldfront._certificate_remedy();
            ELSIF v_error.message LIKE '%does not speak TLS' THEN
                remedy := coldfront._storage_secret_remedy('http://' || regexp_replace(v_store ->> 'endpoint', '^https://', ''), v_store ->> 'region');
            ELSIF v_error.state IN ('08001', '57014') THEN
                remedy := coldfront._storage_secret_remedy(NULL, v_store ->> 'region');
            END IF;
            RETURN NEXT;
        ELSIF v_error.state = '42704' AND v_warehouse IS NOT NULL THEN
            problem := concat_ws(': ', v_error.message, nullif(v_error.detail, ''));
            remedy := format('ALTER DATABASE %I SET coldfront.warehouse = ''s3://<bucket>/<path>'';', current_database());
            RETURN NEXT;
        ELSIF v_error.detail LIKE '%(HTTP 404%' AND v_error.detail NOT LIKE '%NoSuch%' THEN
            -- A real object store reports NoSuchBucket or NoSuchKey.
            problem := 'the service at the storage endpoint is not an object store: ' || v_error.detail;
            remedy := coldfront._storage_secret_remedy(NULL, v_store ->> 'region');
            RETURN NEXT;
        END IF;
    END IF;
END
$$;
-- The parts of coldfront.check() that examine the warehouse location, pending drops and lost metadata files.

CREATE OR REPLACE FUNCTION coldfront._check_warehouse() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_data      text := current_setting('data_directory');
    v_warehouse text := coldfront._embedded_warehouse();
    v_move      text;
BEGIN
    RETURN QUERY SELECT 'warning', format('the dropped table %s could not be removed from the lake: %s. The removal is retried; to leave the table in the lake instead',
                                          d.iceberg_table, d.error), format('DELETE FROM coldfront.pending_drop WHERE id = %L;', d.id)
                   FROM coldfront.pending_drop AS d WHERE d.error IS NOT NULL;
    RETURN QUERY SELECT 'warning', format('the files of the dropped table %I.%I were not removed after the recovery window: %s', k.schema_name, k.table_name, k.error),
                        format('SELECT coldfront.purge_dropped_table(%L, %L, %L);', k.schema_name, k.table_name, k.table_uuid)
                   FROM coldfront.kept_table AS k WHERE k.error IS NOT NULL;
    IF NOT coldfront._warehouse_is_in_data_directory() THEN
        RETURN;
    END IF;
    -- Only the tables of a default warehouse are relocated. Any other warehouse has to stay reachable by its path.
    v_move := format(CASE WHEN v_warehouse = coldfront._default_warehouse()
                          THEN E'ALTER SYSTEM SET coldfront.warehouse = ''<new directory>'';\npg_ctl stop -D %1$s\nmv -T %2$s <new directory>\npg_ctl start -D %1$s'
                          ELSE E'pg_ctl stop -D %1$s\nmv -T %2$s <new directory>\nln -s <new directory> %2$s\npg_ctl start -D %1$s' END,
                     coldfront._shell_quote(v_data), coldfront._shell_quote(v_warehouse));
    RETURN QUERY SELECT 'warning', format('the warehouse %s is inside the data directory: standbys, WAL archives and pg_upgrade do not receive its files, '
                                          'and removing the data directory removes the cold rows', v_warehouse), v_move
                  WHERE EXISTS (SELECT FROM coldfront_catalog.iceberg_tables);
    RETURN QUERY
        WITH RECURSIVE tree (path) AS (
            SELECT v_warehouse
            UNION ALL
            SELECT path || '/' || name FROM tree, pg_ls_dir(CASE WHEN (pg_stat_file(path, true)).isdir THEN path END, true, false) AS name
             WHERE NOT starts_with(name, 'pgsql_tmp'))
        SELECT 'error', format('pg_basebackup fails, because the path of %s in the data directory is longer than 99 bytes', path), v_move
          FROM tree WHERE octet_length(path) - octet_length(v_data) - 1 > 99 LIMIT 1;
END
$$;

-- Explains why a table of the embedded lake cannot be read; no row if its metadata file is intact or cannot be examined.
CREATE OR REPLACE FUNCTION coldfront._check_lost_table(p coldfront.tiered_views) RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_file text := coldfront._metadata_location(p.iceberg_table);
    v_old  text := substring(v_file FROM '^/.*/coldfront/warehouse(?=/)');
BEGIN
    IF NOT coldfront._is_lost(p.iceberg_table) THEN
        RETURN;
    END IF;
    severity := 'error';
    IF v_old <> coldfront._embedded_warehouse() AND (pg_stat_file(v_file, true)).size > 0 THEN
        problem := format('the files of %I.%I are still in %s. Copy them to the warehouse of this server, and reconnect; or go back to the newest state '
                          'that this server has with coldfront.salvage_table(%1$L, %2$L)', p.schema_name, p.table_name, v_old);
        remedy := format('cp -aT %s %s', coldfront._shell_quote(v_old), coldfront._shell_quote(coldfront._embedded_warehouse()));
    ELSE
        problem := format('the metadata file %s of %I.%I is missing or damaged. Restore it, or go back to the newest intact state with '
                          'coldfront.salvage_table(%2$L, %3$L); or discard the cold rows', v_file, p.schema_name, p.table_name);
        remedy := format(CASE WHEN p.is_writable THEN 'SELECT coldfront.drop_iceberg_table(%L, %L, true);' ELSE 'SELECT coldfront.release_iceberg_table(%L, %L);' END,
                         p.schema_name, p.table_name);
    END IF;
    RETURN NEXT;
EXCEPTION WHEN io_error OR insufficient_privilege THEN
    RETURN;
END
$$;
-- The part of coldfront.check() that compares a table in a REST catalog with the commits of this database.

CREATE OR REPLACE FUNCTION coldfront._check_commits(p_entry coldfront.tiered_views, p_wait interval) RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name  text := format('%I.%I', p_entry.schema_name, p_entry.table_name);
    v_call  text := format('SELECT coldfront.take_over(%L, %L', p_entry.schema_name, p_entry.table_name);
    v_found jsonb := CASE WHEN NOT pg_is_in_recovery() THEN coldfront._compare_with_catalog(p_entry.iceberg_table) END;
BEGIN
    RETURN QUERY SELECT * FROM coldfront._check_conflicts(v_name, v_found -> 'lake') WHERE p_entry.is_writable;
    IF v_found ->> 'standing' = 'pending' THEN
        -- Another attempt yields the cause.
        RETURN QUERY SELECT 'error', format('%s has an unpublished commit of %s, which other programs do not see and which blocks writes to the lake: %s',
                                            v_name, date_trunc('second', s.committed_at), coalesce(nullif(e.detail, ''), e.message)),
                            format('Remove the cause; the commit is then published automatically. Otherwise run %s, ''database'');', v_call)
            FROM coldfront._error_of(format('SELECT coldfront._publish_pending(%L)', p_entry.iceberg_table), p_wait) AS e, coldfront.lake_state AS s
           WHERE e.state IS NOT NULL AND s.iceberg_table = p_entry.iceberg_table;
    ELSIF v_found ->> 'standing' <> 'current' THEN
        RETURN QUERY SELECT 'error', format('the Iceberg table of %s %s, so writes to the lake are refused. Keep the rows of either the ''database'' or the ''lake''', v_name,
                                            CASE v_found ->> 'standing' WHEN 'ahead' THEN 'has commits that this database lacks' ELSE 'lacks commits of this database' END),
                            -- In a mesh, the rows of this database would replace the later commits of the other servers.
                            v_call || CASE WHEN coldfront._bakery_armed() THEN ', ''lake'');' ELSE ', ''database'');' END;
    ELSIF v_found -> 'reserved_by' <> 'null' THEN
        -- A healthy server holds its tag only for a moment.
        PERFORM pg_sleep(1);
        RETURN QUERY SELECT 'warning', format('rows of %s cannot be changed until %s publishes its commit', v_name,
                                              coalesce('server ' || nullif(v_found -> 'reserved_by' ->> 'node', '0'), 'another server')),
                            format('Start that server or promote its standby. If it is lost, call coldfront.mesh_leave(), or run %s);', v_call)
           WHERE coldfront._compare_with_catalog(p_entry.iceberg_table) -> 'reserved_by' = v_found -> 'reserved_by';
    END IF;
END
$$;
-- Reports the rows that another program changed during a COMMIT that also changed them. The reports are table
-- properties, which common/lake/src/commit/rebase/conflict.rs writes.

CREATE OR REPLACE FUNCTION coldfront._conflicts(p_metadata jsonb) RETURNS TABLE (property text, snapshot_id text, report jsonb)
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT key, split_part(key, '.', 3), value::jsonb FROM jsonb_each_text(p_metadata -> 'properties')
     WHERE key ~ '^coldfront\.conflict\.[0-9]+$' AND value IS JSON OBJECT;
$$;

CREATE OR REPLACE FUNCTION coldfront._check_conflicts(p_name text, p_metadata jsonb) RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'warning',
           format('another program and a transaction changed the same rows of %s, and both new versions were kept. Correct the rows, then dismiss this report. '
                  'Number of rows: %s. Old values of the first ones: (%s) = %s. Their positions in snapshot %s are listed in %s',
                  p_name, report -> 'rows', (SELECT string_agg(quote_ident(c), ', ') FROM jsonb_array_elements_text(report -> 'columns') AS c),
                  (SELECT coalesce(string_agg(e, ', '), 'unknown') FROM jsonb_array_elements_text(report -> 'examples') AS e), report -> 'base', report ->> 'positions'),
           format('SELECT coldfront.dismiss_conflicts(%L, %s);', p_name, snapshot_id)
      FROM coldfront._conflicts(p_metadata);
$$;

CREATE OR REPLACE FUNCTION coldfront.dismiss_conflicts(p_relation regclass, p_snapshot_id bigint DEFAULT NULL) RETURNS integer
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
    v_keys  text[];
BEGIN
    PERFORM coldfront._reject_on_standby();
    SELECT v.* INTO v_entry FROM coldfront.tiered_views AS v
      JOIN pg_class AS c ON c.relname = v.table_name JOIN pg_namespace AS n ON n.oid = c.relnamespace AND n.nspname = v.schema_name
     WHERE c.oid = p_relation;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: relation % is not registered', p_relation USING ERRCODE = '42P01', HINT = 'Registered relations are listed in coldfront.tiered_views.';
    ELSIF NOT v_entry.is_writable THEN
        RAISE EXCEPTION 'coldfront: relation % is read-only', p_relation USING ERRCODE = '55000', HINT = 'Dismiss the report in a database that writes to the table.';
    END IF;
    v_keys := ARRAY(SELECT property FROM coldfront._conflicts(coldfront._compare_with_catalog(v_entry.iceberg_table) -> 'lake')
                     WHERE p_snapshot_id IS NULL OR snapshot_id = p_snapshot_id::text);
    PERFORM coldfront._write_lake_table(v_entry.iceberg_table, format('[{"metadata": {"action": "remove-properties", "removals": %s}}]', to_json(v_keys))::jsonb)
      WHERE v_keys <> '{}';
    RETURN cardinality(v_keys);
END
$$;
COMMENT ON FUNCTION coldfront.dismiss_conflicts IS 'Removes the reports of rows that another program changed during a COMMIT, and returns their number';
-- The parts of coldfront.check() that find lost files and incomplete restores.

-- Reports what coldfront-compactor verify has recorded, and looks for the files of the current snapshots until p_wait
-- has elapsed. p_wait is NULL if the lake is unavailable.
CREATE OR REPLACE FUNCTION coldfront._check_files(p_wait interval) RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_end   timestamptz := clock_timestamp() + p_wait;
    v_entry record;
    v_limit interval;
    v_found jsonb;
BEGIN
    FOR v_entry IN SELECT iceberg_table AS ref, format('%I.%I', schema_name, table_name) AS name FROM coldfront.tiered_views ORDER BY 2 LOOP
        -- A large table leaves half of the time to those after it.
        v_limit := (v_end - clock_timestamp()) / 2;
        v_found := NULL;
        IF v_limit > interval '1 ms' THEN
            BEGIN
                SELECT jsonb_agg(f) INTO v_found FROM coldfront._find_damage(v_entry.ref, coldfront._metadata_location(v_entry.ref), v_limit) AS f;
            EXCEPTION WHEN OTHERS THEN
                NULL; -- The parts "lake" and "tables" report a table that cannot be opened.
            END;
        END IF;
        RETURN QUERY
            SELECT CASE WHEN f.is_current THEN 'error' ELSE 'warning' END,
                   format('%s %s of %s%s %s (%s in total). Restore such files, or give them up with coldfront-compactor discard-file',
                          f.kind, f.path, CASE WHEN NOT f.is_current THEN 'an earlier snapshot of ' END, v_entry.name, f.problem, count(*) OVER ()),
                   'coldfront-compactor verify --table ' || coldfront._shell_quote(v_entry.name)
              FROM (SELECT DISTINCT ON (path) * FROM (
                        SELECT * FROM jsonb_populate_recordset(NULL::coldfront.damaged_file, v_found)
                        UNION ALL SELECT * FROM coldfront.damaged_file WHERE iceberg_table = v_entry.ref AND NOT is_discarded) AS a
                     ORDER BY path, found_at NULLS FIRST) AS f
             ORDER BY f.is_current DESC, f.path LIMIT 1;
    END LOOP;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._check_restore() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    c_restore_again constant text := 'pg_restore --clean --if-exists --dbname ' || coldfront._shell_quote(current_database()) || ' <complete dump>';
BEGIN
    RETURN QUERY
        SELECT 'error', format('%s was restored without its registry entry, so it cannot be used', c.oid::regclass), c_restore_again
          FROM pg_class AS c WHERE c.relnamespace = 'coldfront_cold'::regnamespace AND c.relkind = 'f'
           AND NOT EXISTS (SELECT FROM coldfront.tiered_views WHERE foreign_table = c.relname)
        UNION ALL
        SELECT 'error', format('%I.%I is registered, but its view or its foreign table was not restored', schema_name, table_name), c_restore_again
          FROM coldfront.tiered_views
         WHERE to_regclass(format('%I.%I', schema_name, table_name)) IS NULL OR to_regclass(format('coldfront_cold.%I', foreign_table)) IS NULL;
END
$$;

-- The engine raises its limit on open files to the hard limit, which it inherits from the server. Each session that
-- reads a cold table needs about four files.
CREATE OR REPLACE FUNCTION coldfront._check_limits() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'warning', format('the hard limit of %s open files is too low for the engine to serve %s sessions', hard, sessions),
           'Set LimitNOFILE=65536 in the server''s systemd unit, or raise its ulimit -Hn, and restart the server.'
      FROM substring(pg_read_file('/proc/self/limits', true) FROM 'Max open files +\d+ +(\d+)') AS hard,
           current_setting('max_connections') AS sessions
     WHERE hard::bigint < 4 * sessions::bigint + 256 AND current_setting('coldfront.supervise') ~ 'engine';
$$;
-- The part of coldfront.check() that verifies that each table exists in the lake, and that the archiver and the
-- compactor keep up.

-- Returns true if a table has a partition for rows with this timestamp.
CREATE OR REPLACE FUNCTION coldfront._has_partition_for(p_config coldfront.partition_config, p_at timestamptz) RETURNS boolean
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_root  regclass := coldfront._hot_table(p_config.schema_name, p_config.table_name);
    v_type  text := (SELECT key_type FROM coldfront._range_key(v_root));
    v_found boolean;
BEGIN
    EXECUTE format('SELECT EXISTS (SELECT FROM coldfront._leaves($1) WHERE is_default OR (coalesce(lower_bound::%1$s <= $2::%1$s, true) AND coalesce(upper_bound::%1$s > $2::%1$s, true)))', v_type)
       INTO v_found USING v_root, coldfront._key_at(p_at, v_type, p_config);
    RETURN v_found;
END
$$;

-- Looks up each table in the catalog, stopping once p_wait has elapsed.
CREATE OR REPLACE FUNCTION coldfront._check_lake_tables(p_wait interval) RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_end   timestamptz := clock_timestamp() + p_wait;
    v_entry coldfront.tiered_views;
    v_lost  coldfront.tiered_views[];
    v_seen  bigint := 0;
    v_error record;
BEGIN
    FOR v_entry IN SELECT * FROM coldfront.tiered_views ORDER BY schema_name, table_name LOOP
        v_error := coldfront._error_of(format('SELECT coldfront._lake_head(%L)', v_entry.iceberg_table), p_wait);
        IF v_error.state = '42P01' THEN
            v_lost := v_lost || v_entry;
        ELSIF v_error.message LIKE '%coldfront.relocate_warehouse()%' THEN
            RETURN QUERY SELECT 'error', format('%I.%I: %s', v_entry.schema_name, v_entry.table_name, v_error.message),
                'SELECT coldfront.relocate_warehouse(''<former warehouse>'');';
        ELSIF v_error.state IN ('58030', 'XX001') THEN
            -- The files of this table cannot be read, which says nothing about the others.
            RETURN QUERY SELECT * FROM coldfront._check_lost_table(v_entry);
            RETURN QUERY SELECT 'error', concat_ws(': ', format('%I.%I', v_entry.schema_name, v_entry.table_name), v_error.message, nullif(v_error.detail, '')), v_error.hint
                          WHERE NOT FOUND;
        ELSIF v_error.state IS NOT NULL THEN
            RETURN QUERY SELECT 'error', concat_ws(': ', v_error.message, nullif(v_error.detail, '')), v_error.hint;
            EXIT;
        ELSE
            v_seen := v_seen + 1;
            RETURN QUERY SELECT * FROM coldfront._check_commits(v_entry, p_wait);
            IF v_entry.is_writable THEN
                v_error := coldfront._error_of(format('SELECT coldfront._require_file_owner(%L, NULL) WHERE NOT pg_is_in_recovery()', v_entry.iceberg_table), p_wait);
                IF v_error.state IS NULL THEN
                    v_error := coldfront._error_of(format('SELECT coldfront._refuse_foreign(%L)', v_entry.iceberg_table), p_wait);
                END IF;
                RETURN QUERY SELECT 'error', format('%s, of which this one is a copy. If this database replaces the original, take the table over', v_error.message),
                    format('SELECT coldfront.take_over(%L, %L);', v_entry.schema_name, v_entry.table_name) WHERE v_error.state = '55000';
                RETURN QUERY SELECT * FROM coldfront._check_growth(v_entry) WHERE v_error.state IS NULL AND NOT pg_is_in_recovery();
            END IF;
        END IF;
        IF clock_timestamp() > v_end THEN
            RETURN QUERY SELECT 'warning', format('the catalog is slow, so tables after %I.%I were not checked', v_entry.schema_name, v_entry.table_name),
                'SELECT * FROM coldfront.check(''10 minutes'');';
            EXIT;
        END IF;
    END LOOP;

    -- If all tables are missing, this is probably the wrong catalog or an outdated copy of it.
    IF v_seen = 0 AND v_lost IS NOT NULL THEN
        RETURN QUERY SELECT 'error', format('the catalog contains none of this database''s tables, such as %s; it may be the wrong catalog', v_lost[1].iceberg_table),
            format('ALTER DATABASE %I SET coldfront.warehouse = ''<name of the warehouse in the catalog>'';', current_database());
    ELSE
        RETURN QUERY SELECT 'error', format('Iceberg table %s of %I.%I is missing from the catalog. Restore it there, or drop the relation and lose its cold rows',
                                            l.iceberg_table, l.schema_name, l.table_name),
            format('SELECT coldfront.drop_iceberg_table(%L, %L, true);', l.schema_name, l.table_name) FROM unnest(v_lost) AS l;
    END IF;
END
$$;

-- Finds views that do not read their table, which can result from a restore that continued after an error.
CREATE OR REPLACE FUNCTION coldfront._check_views() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'error', format('the view %I.%I does not read its table in the lake, so its rows are missing', e.schema_name, e.table_name),
           format('CREATE OR REPLACE VIEW %I.%I AS %s;', e.schema_name, e.table_name, coldfront._view_query(e.schema_name, e.table_name))
      FROM coldfront.tiered_views AS e
     WHERE to_regclass(format('%I.%I', e.schema_name, e.table_name)) IS NOT NULL AND to_regclass(format('coldfront_cold.%I', e.foreign_table)) IS NOT NULL
       AND NOT coldfront._is_real(coldfront._view_of(e)) AND e.is_iceberg_only
       AND NOT EXISTS (SELECT FROM pg_rewrite AS r JOIN pg_depend AS d ON (d.classid, d.objid, d.refclassid) = ('pg_rewrite'::regclass, r.oid, 'pg_class'::regclass)
                        WHERE r.ev_class = format('%I.%I', e.schema_name, e.table_name)::regclass AND d.refobjid = coldfront._view_source(e.foreign_table))
     ORDER BY e.schema_name, e.table_name;
$$;

-- p_wait is NULL if the lake is unavailable.
CREATE OR REPLACE FUNCTION coldfront._check_tables(p_wait interval) RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_config coldfront.partition_config;
    v_next   timestamptz;
BEGIN
    RETURN QUERY SELECT * FROM coldfront._check_views();
    RETURN QUERY SELECT 'error', format('tiered table %s is still a view of an earlier release, so it cannot be changed', t), format('ALTER TABLE %s SET ACCESS METHOD iceberg;', t)
                   FROM coldfront._tiered_views_left() AS v, coldfront._view_of(v) AS t;
    IF p_wait IS NOT NULL THEN
        RETURN QUERY SELECT * FROM coldfront._check_lake_tables(p_wait);
    END IF;
    IF pg_is_in_recovery() THEN
        RETURN;
    END IF;
    RETURN QUERY
        SELECT 'warning', format('the archiver failed on %I.%I: %s', s.schema_name, s.table_name, s.trouble),
               format('coldfront-archiver run --table %s', coldfront._shell_quote(format('%I.%I', s.schema_name, s.table_name)))
          FROM coldfront.archive_status() AS s WHERE s.trouble IS NOT NULL AND s.enabled
        UNION ALL
        SELECT 'warning', format('the compactor failed on %I.%I: %s: %s', r.schema_name, r.table_name, r.task, r.outcome),
               format('coldfront-compactor run --table %s --task %s', coldfront._shell_quote(format('%I.%I', r.schema_name, r.table_name)), r.task)
          FROM coldfront.maintenance_run AS r WHERE r.failed
        UNION ALL
        SELECT 'error', format('rows of %I.%I are not reaching the lake: %s', d.schema_name, d.table_name, d.trouble),
               format('SELECT coldfront.drain(%L);', format('%I.%I', d.schema_name, d.table_name))
          FROM (SELECT schema_name, table_name, coldfront._drain_trouble(coldfront._delta(foreign_table)) AS trouble FROM coldfront.tiered_views) AS d
         WHERE d.trouble IS NOT NULL
        UNION ALL
        SELECT 'warning', format('the compactor has not processed %s for a week, so files and snapshots are accumulating',
                                 string_agg(format('%I.%I', v.schema_name, v.table_name), ', ' ORDER BY v.schema_name, v.table_name)),
               'coldfront-compactor run --all'
          FROM coldfront.tiered_views AS v JOIN coldfront.maintenance_status() AS m USING (schema_name, table_name)
         WHERE m.enabled AND greatest(v.created_at, m.last_run) < now() - interval '7 days' AND NOT coldfront._lake_is_embedded()
        HAVING count(*) > 0;

    FOR v_config IN SELECT * FROM coldfront.partition_config WHERE enabled AND time_column IS NULL ORDER BY schema_name, table_name LOOP
        v_next := now() + least(v_config.premake, 1) * ('1 ' || coldfront._period_unit(v_config.period))::interval;
        BEGIN
            IF NOT coldfront._has_partition_for(v_config, now()) THEN
                severity := 'error';
                problem := format('%I.%I has no partition for the current time, so new rows are rejected', v_config.schema_name, v_config.table_name);
            ELSIF NOT coldfront._has_partition_for(v_config, v_next) THEN
                severity := 'warning';
                problem := format('%I.%I has no partition for %s yet', v_config.schema_name, v_config.table_name, v_next::date);
            ELSE
                CONTINUE;
            END IF;
            remedy := format('coldfront-archiver run --table %s', coldfront._shell_quote(format('%I.%I', v_config.schema_name, v_config.table_name)));
            RETURN NEXT;
        EXCEPTION WHEN OTHERS THEN
            CONTINUE; -- archive_status reports the problem with this table.
        END;
    END LOOP;
END
$$;
-- The part of coldfront.check() that examines the mesh.

CREATE OR REPLACE FUNCTION coldfront._check_mesh() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY SELECT 'error', 'synchronous_standby_names counts a mesh peer as a synchronous standby, so commits are confirmed before any standby has them',
                        E'ALTER SYSTEM SET synchronous_standby_names = ''<names of the real standbys>'';\nSELECT pg_reload_conf();'
                  WHERE coldfront._has_synchronous_peer();
    -- This raises an error if a setting is missing.
    IF pg_is_in_recovery() OR NOT coldfront._bakery_armed() THEN
        RETURN;
    END IF;
    RETURN QUERY SELECT t.severity, format('mesh server %s: %s', quote_ident(m.name), t.trouble), t.remedy
                   FROM coldfront._link_troubles() AS t JOIN coldfront.mesh_servers AS m USING (node);
    RETURN QUERY SELECT 'warning', format('could not apply replicated definition of table %s: %s', m.iceberg_table, m.trouble), coldfront._create_what_lacks(m)
                   FROM coldfront.mesh_relations AS m WHERE m.trouble IS NOT NULL;
    RETURN QUERY SELECT 'warning', format('%I.%I is a tiered table of a former server %s, so its hot rows are missing and no server can write to it',
                                          v.schema_name, v.table_name, home),
                        format('Restore that server from a backup. To continue with the cold rows alone, run SELECT coldfront.take_over(%L, %L);', v.schema_name, v.table_name)
                   FROM coldfront.tiered_views AS v JOIN coldfront.mesh_relations AS m USING (iceberg_table), CAST(m.description ->> 'home' AS integer) AS home
                  WHERE CASE WHEN v.is_iceberg_only AND home IS NOT NULL THEN NOT coldfront._is_at_home(m) END;
    RETURN QUERY SELECT 'error', format('sequence %s will repeat values that %s already has, up to %s', s.sequence, s.relation, s.used),
                        format('SELECT setval(%L, %s);', s.sequence, s.used)
                   FROM coldfront.tiered_views AS v, coldfront._lagging_sequences(v.iceberg_table, true) AS s;
END
$$;

-- Returns statements that create the roles and sequences that a relation needs but this server lacks.
CREATE OR REPLACE FUNCTION coldfront._create_what_lacks(p_news coldfront.mesh_relations) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT string_agg(statement, E'\n') FROM (
        SELECT format('CREATE ROLE %I;', name) AS statement
          FROM (SELECT p_news.description ->> 'owner' AS name
                UNION SELECT g ->> 'role' FROM jsonb_array_elements(p_news.description -> 'grants') AS g WHERE NOT (g ->> 'is_public')::boolean) AS r
         WHERE name NOT IN (SELECT rolname FROM pg_roles)
        UNION ALL
        SELECT format('CREATE SEQUENCE %s;', m[1])
          FROM regexp_matches((p_news.description ->> 'columns') || coalesce(p_news.description ->> 'defaults', ''), $r$nextval\('((?:[^']|'')+)'::$r$, 'g') AS m
         WHERE to_regclass(replace(m[1], $q$''$q$, $q$'$q$)) IS NULL
         GROUP BY m[1]) AS s;
$$;
-- The parts of coldfront.check() that concern what other servers can read.

-- A mesh does not replicate undrained rows, although it looks as if it had several copies of everything.
CREATE OR REPLACE FUNCTION coldfront._check_durability() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'warning',
           format('writes to %s%s are lost with this server until they are drained, because COMMIT waits neither for the lake nor for a synchronous standby',
                  min(format('%I.%I', schema_name, table_name)), CASE WHEN count(*) > 1 THEN format(' and %s more on the write path wal', count(*) - 1) END),
           format('ALTER DATABASE %I SET coldfront.commit_wait = ''lake'';', current_database())
      FROM coldfront.tiered_views
     WHERE coldfront._write_path(foreign_table) = 'wal' AND NOT pg_is_in_recovery() AND EXISTS (SELECT FROM coldfront._mesh_links())
       AND current_setting('coldfront.commit_wait') <> 'lake'
       -- The writers may have other roles than the caller. They are the owner, and the ordinary users who may change the table.
       AND EXISTS (SELECT FROM pg_roles AS r, pg_class AS c
                    WHERE c.oid = coldfront._view_of(tiered_views)
                      AND (r.oid = c.relowner OR r.rolcanlogin AND NOT r.rolsuper AND has_table_privilege(r.oid, c.oid, 'INSERT, UPDATE, DELETE'))
                      AND NOT EXISTS (SELECT FROM pg_db_role_setting AS s, unnest(s.setconfig) AS setting, pg_database AS d
                                       WHERE d.datname = current_database() AND s.setdatabase IN (0, d.oid) AND s.setrole IN (0, r.oid)
                                         AND lower(setting) = 'coldfront.commit_wait=lake'))
       AND (current_setting('synchronous_standby_names') = '' OR current_setting('synchronous_commit') IN ('off', 'local'))
    HAVING count(*) > 0;
$$;

CREATE OR REPLACE FUNCTION coldfront._check_topology() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'warning', 'coldfront.topology is single-node, but this database is in a mesh, so all of its reads ask the catalog',
           E'ALTER SYSTEM SET coldfront.topology = ''multi-node'';\n' || coldfront._restart_command()
     WHERE current_setting('coldfront.topology') = 'single-node' AND EXISTS (SELECT FROM coldfront._mesh_links());
$$;
-- Release 0.2.0 committed a drain in a REST catalog before PostgreSQL did. It listed the drain's transaction and row
-- numbers in a table property, as in 734:1-5,9, and recorded the transaction in coldfront.joint_commit.

CREATE OR REPLACE FUNCTION coldfront._legacy_drain(p_ref text, p_node integer) RETURNS text[]
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT string_to_array(coldfront._compare_with_catalog(p_ref) -> 'lake' -> 'properties' ->> concat_ws('.', 'coldfront.drained', nullif(p_node, 0)), ':');
$$;

-- Whether the database comes from a backup of 0.2.0 whose undrained rows the original has drained since.
CREATE OR REPLACE FUNCTION coldfront._lacks_legacy_drain(p_ref text) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN EXISTS (SELECT FROM coldfront.lake_state WHERE iceberg_table = p_ref)
                     OR NOT EXISTS (SELECT FROM coldfront.tiered_views WHERE iceberg_table = p_ref AND coldfront._write_path(foreign_table) = 'wal') THEN false
                ELSE EXISTS (SELECT FROM coldfront._legacy_drain(p_ref, coldfront._node()) AS d WHERE d IS NOT NULL
                                AND NOT EXISTS (SELECT FROM coldfront.joint_commit WHERE iceberg_table = p_ref AND ordinal = 0 AND settled_by = d[1]::bigint)) END;
$$;

-- The update completes the drains that a crash interrupted. Only these need the catalog.
DO $$
DECLARE
    v record;
BEGIN
    FOR v IN SELECT DISTINCT j.iceberg_table, coldfront._delta(t.foreign_table) AS delta, d AS drain
               FROM (SELECT * FROM coldfront.joint_commit WHERE settled_by < 0 AND coldfront._wal_table(iceberg_table) IS NOT NULL OFFSET 0) AS j
               JOIN coldfront.tiered_views AS t ON t.iceberg_table = j.iceberg_table,
                    pg_catalog.unnest(ARRAY[0, coldfront._node()]) AS node, coldfront._legacy_drain(j.iceberg_table, node) AS d
              WHERE d[1]::bigint = -j.settled_by LOOP
        EXECUTE format('DELETE FROM %s WHERE abs(rowid) <@ $1', v.delta)
          USING (SELECT range_agg(int8range(split_part(r, '-', 1)::bigint, split_part(r, '-', -1)::bigint, '[]')) FROM string_to_table(v.drain[2], ',') AS r);
        DELETE FROM coldfront.joint_commit WHERE iceberg_table = v.iceberg_table AND ordinal = 0;
        INSERT INTO coldfront.joint_commit (iceberg_table, ordinal, settled_by) VALUES (v.iceberg_table, 0, v.drain[1]::bigint);
    END LOOP;
    DELETE FROM coldfront.joint_commit WHERE settled_by IS NULL OR settled_by < 0;
END
$$;
-- An update from release 0.2.0 converts the default warehouse at once, so that the next base backup succeeds.
DO $$
BEGIN
    IF EXISTS (SELECT FROM coldfront._misplaced_tables(true)) OR coldfront._has_0_2_layout() THEN
        PERFORM coldfront._relocate_tables();
    END IF;
EXCEPTION WHEN system_error THEN
    RAISE WARNING 'coldfront: could not convert the default warehouse: %', SQLERRM
        USING HINT = 'The conversion is repeated when a session first uses a cold table, and when the server starts.';
END
$$;

-- Releases before 0.3.0 recorded an owner in a form that its base backups match too. The marks exclude those backups. A server that
-- started from a base backup writes none, because it may be a rehearsal of the update.
DO $$
BEGIN
    IF coldfront._lake_is_embedded() AND NOT coldfront._warehouse_is_in_data_directory() AND pg_stat_file('backup_label.old', true) IS NULL THEN
        PERFORM coldfront._mark_owner(iceberg_table) FROM coldfront.lake_token
          WHERE CASE WHEN noted_by = coldfront._database_id(current_database()) THEN coldfront._owns_files(iceberg_table) END;
    END IF;
EXCEPTION WHEN OTHERS THEN
    RAISE WARNING 'coldfront: could not record the owner of the tables in the warehouse: %', SQLERRM
        USING HINT = 'Call coldfront.take_over() for each table before you start an earlier base backup beside this server.';
END
$$;
-- Converts a tiered table of release 0.2.0, which is a view over its hot table and its foreign table. The view keeps its OID
-- and becomes the parent of the hot table. See 88_views_to_tables.sql and 64_tier_tree.sql.

-- The dumps of that release have triggers with these functions, which enforced foreign keys. Until the conversion drops
-- them, they raise an error.
CREATE OR REPLACE FUNCTION coldfront._need_parents() RETURNS trigger LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_need_parents';
CREATE OR REPLACE FUNCTION coldfront._parents_deleted() RETURNS trigger LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_need_parents';
CREATE OR REPLACE FUNCTION coldfront._parent_updated() RETURNS trigger LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_need_parents';
CREATE OR REPLACE FUNCTION coldfront._refuse_parent_truncate() RETURNS trigger LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_need_parents';

CREATE OR REPLACE FUNCTION coldfront._tiered_views_left() RETURNS SETOF coldfront.tiered_views
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM coldfront._views_left() WHERE NOT is_iceberg_only;
$$;

-- Lists the views that still select from a foreign table although they may be written.
CREATE OR REPLACE FUNCTION coldfront._views_left() RETURNS SETOF coldfront.tiered_views
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT v.* FROM coldfront.tiered_views AS v JOIN pg_class AS c ON c.oid = coldfront._view_of(v)
     WHERE c.relkind = 'v' AND is_writable AND coldfront._base_table(foreign_table) IS NULL ORDER BY schema_name, table_name;
$$;

-- Drops those triggers, except on the tables to which a remaining view refers.
CREATE OR REPLACE FUNCTION coldfront._drop_former_triggers() RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._unguarded(format('DROP TRIGGER %I ON %s', tgname, tgrelid::regclass)) FROM pg_trigger JOIN pg_proc AS f ON f.oid = tgfoid
     WHERE f.pronamespace = 'coldfront'::regnamespace AND f.prosrc = 'coldfront_need_parents'
       AND NOT EXISTS (SELECT FROM coldfront._tiered_views_left() AS v, pg_constraint
                        WHERE conrelid = coldfront._hot_table(v.schema_name, v.table_name) AND confrelid = tgrelid);
$$;

-- The view did not show the rows of the hot table that lie below the cutoff, and its new bounds do not admit them.
CREATE OR REPLACE FUNCTION coldfront._set_stranded_rows_aside(p_entry coldfront.tiered_views, p_hot regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_rows  text := format('FROM %s WHERE %s OR %I IS NULL', p_hot, coldfront._is_cold_row(coldfront._view_of(p_entry)), (coldfront._range_key(p_hot)).key_column);
    v_aside regclass;
BEGIN
    IF coldfront._as_owner(p_hot, format('SELECT %s LIMIT 1', v_rows)) > 0 THEN
        v_aside := coldfront._new_tier(p_hot, coldfront._unused_name(p_entry.schema_name, left(p_entry.table_name, 12) || '_stranded'), 'USING heap');
        PERFORM coldfront._leave_extension(v_aside);
        RAISE WARNING 'coldfront: % rows of % that were below the cutoff, and therefore invisible, were moved to %',
            coldfront._as_owner(p_hot, format('WITH moved AS (DELETE %s RETURNING *) INSERT INTO %s (%s) SELECT %3$s FROM moved', v_rows, v_aside,
                (SELECT string_agg(quote_ident(name), ', ') FROM coldfront._columns(p_hot) WHERE NOT generated))), p_hot, v_aside
            USING HINT = format('Insert those that are wanted into %s, then drop that table.', coldfront._view_of(p_entry));
    END IF;
END
$$;

-- Gives a table the identity and serial columns of its future partition.
CREATE OR REPLACE FUNCTION coldfront._lift_sequences(p_hot regclass, p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_item record;
BEGIN
    FOR v_item IN SELECT s.oid::regclass AS sequence, attname, h.attidentity, t.attnum
                    FROM pg_depend AS d JOIN pg_class AS s ON (d.classid, d.objid, s.relkind) = ('pg_class'::regclass, s.oid, 'S')
                    JOIN pg_attribute AS h ON (d.refclassid, d.refobjid, d.refobjsubid) = ('pg_class'::regclass, h.attrelid, h.attnum)
                    JOIN pg_attribute AS t USING (attname) WHERE (h.attrelid, t.attrelid) = (p_hot, p_table) LOOP
        UPDATE pg_depend SET (refobjid, refobjsubid) = (p_table, v_item.attnum) WHERE (classid, objid, refobjid) = ('pg_class'::regclass, v_item.sequence, p_hot);
        UPDATE pg_attribute SET attidentity = CASE attrelid WHEN p_table THEN v_item.attidentity ELSE '' END
         WHERE attrelid IN (p_hot, p_table) AND attname = v_item.attname;
        -- A partition inherits the identity only as of PostgreSQL 17.
        IF v_item.attidentity <> '' AND current_setting('server_version_num')::integer < 170000 THEN
            EXECUTE format('ALTER TABLE ONLY %s ALTER %I SET DEFAULT nextval(%L)', p_hot, v_item.attname, v_item.sequence);
        END IF;
    END LOOP;
END
$$;

-- Returns the new cold partition, which has no delta yet. The DDL guards must be suspended.
CREATE OR REPLACE FUNCTION coldfront._view_to_tiers(p_view regclass, p_scratch name) RETURNS regclass
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry  coldfront.tiered_views := coldfront._entry_of(p_view);
    v_hot    regclass := coldfront._hot_table(v_entry.schema_name, v_entry.table_name);
    v_key    name := (coldfront._range_key(v_hot)).key_column;
    v_model  regclass;
    v_cutoff text;
    v_links  pg_inherits[];
BEGIN
    EXECUTE format('LOCK TABLE %s IN ACCESS EXCLUSIVE MODE', v_hot);
    SELECT cutoff INTO STRICT v_cutoff FROM coldfront.archive_watermark WHERE (schema_name, table_name) = (v_entry.schema_name, v_entry.table_name);
    PERFORM coldfront._set_stranded_rows_aside(v_entry, v_hot);
    EXECUTE format('CREATE TABLE coldfront_cold.%I (LIKE %s INCLUDING DEFAULTS INCLUDING GENERATED) PARTITION BY RANGE (%I)', p_scratch, v_hot, v_key);
    v_model := format('coldfront_cold.%I', p_scratch);
    DELETE FROM pg_partitioned_table WHERE partrelid = v_model;
    PERFORM coldfront._view_to_heap(p_view, v_model);
    PERFORM coldfront._set_partition_key(p_view, v_key, NULL);
    EXECUTE format('DROP VIEW %s', v_model);
    PERFORM coldfront._unguarded(format('ALTER TABLE %s ALTER %I SET NOT NULL', p_view, name)) FROM coldfront._columns(v_hot) WHERE not_null;
    PERFORM coldfront._copy_not_null_names(v_hot, p_view), coldfront._lift_sequences(v_hot, p_view), coldfront._drop_former_triggers();
    v_links := coldfront._hide_partitions(v_hot);
    PERFORM coldfront._attach_hot_table(p_view, v_hot, v_cutoff);
    PERFORM coldfront._lift_definition(v_hot, p_view);
    PERFORM coldfront._show_partitions(v_links, v_hot);
    PERFORM coldfront._redirect_partman(v_entry.schema_name, v_entry.table_name, v_entry.hot_table);
    RETURN coldfront._add_cold_partition(p_view, v_cutoff);
END
$$;

CREATE OR REPLACE FUNCTION coldfront._convert_if_view(p_entry coldfront.tiered_views) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF p_entry.is_iceberg_only THEN
        PERFORM coldfront._for_owner(coldfront._view_of(p_entry), '_add_base_table') WHERE coldfront._heap_part(p_entry.foreign_table) IS NULL;
    ELSIF p_entry.foreign_table IN (SELECT foreign_table FROM coldfront._tiered_views_left()) THEN
        EXECUTE format('ALTER TABLE %s SET ACCESS METHOD iceberg', coldfront._view_of(p_entry));
    END IF;
END
$$;

-- Converts the views that a restore has created, once it has ended. coldfront.check() reports those that remain.
CREATE OR REPLACE FUNCTION coldfront._convert_restored_views() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '100ms' AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    FOR v_entry IN SELECT * FROM coldfront._views_left() LOOP
        BEGIN
            PERFORM coldfront._convert_if_view(v_entry) WHERE NOT coldfront._is_being_restored(NULL);
        EXCEPTION WHEN OTHERS THEN
            RAISE DEBUG 'coldfront: could not convert the view %: %', v_entry.table_name, SQLERRM;
        END;
    END LOOP;
END
$$;
-- Turns the view of a decoupled table or its foreign table into a real table, and the view of a tiered table into a partitioned
-- one. The relation keeps its OID, and with it its privileges, comments, row type and dependent objects. PostgreSQL has no
-- statement for that, so this changes its catalogs directly, and must be checked against every new major version.
-- Neither the lake nor the engine is needed.

CREATE OR REPLACE FUNCTION coldfront._adopt_delta(p_table oid, p_former_delta oid) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_adopt_delta_wrapper';

-- Returns why a view cannot be converted, or NULL.
CREATE OR REPLACE FUNCTION coldfront._conversion_obstacle(p_entry coldfront.tiered_views) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH parts (view, cold) AS (SELECT coldfront._view_of(p_entry), format('coldfront_cold.%I', p_entry.foreign_table)::regclass)
    SELECT CASE WHEN NOT p_entry.is_iceberg_only THEN NULL
                WHEN NOT p_entry.is_writable OR EXISTS (SELECT FROM pg_foreign_table WHERE ftrelid = cold AND 'padded=true' = ANY (ftoptions))
                THEN 'another program or server has created its Iceberg table'
                WHEN EXISTS (SELECT FROM coldfront._column_renames(view, coldfront._view_source(p_entry.foreign_table))) THEN 'its columns have other names in the lake'
                ELSE coalesce((SELECT format('its view has the trigger %I', min(tgname)) FROM pg_trigger WHERE tgrelid = view HAVING count(*) > 0),
                              (SELECT format('its view has the rule %I', min(rulename)) FROM pg_rewrite
                                WHERE ev_class = view AND rulename NOT IN ('_RETURN', 'empty_rows') HAVING count(*) > 0)) END
      FROM parts;
$$;

-- Gives a relation without storage the kind and the empty file of p_model. The model becomes a view, so that only one relation
-- removes that file. The file is named after the model, so the table must be rewritten.
CREATE OR REPLACE FUNCTION coldfront._take_storage(p_relation regclass, p_model regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE pg_class AS c
       SET (relkind, relam, relfilenode, reltablespace, relfrozenxid, relminmxid, relreplident, relhasrules, reloptions)
         = (CASE c.oid WHEN p_model THEN 'v' ELSE m.relkind END, m.relam, m.relfilenode, m.reltablespace, m.relfrozenxid, m.relminmxid, m.relreplident, false, NULL)
      FROM pg_class AS m WHERE (c.oid, m.oid) IN ((p_relation::oid, p_model::oid), (p_model::oid, p_relation::oid));
$$;

-- Makes a view an empty heap table with the defaults and generated columns of p_model, which has the same column numbers.
CREATE OR REPLACE FUNCTION coldfront._view_to_heap(p_view regclass, p_model regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_fields text := (SELECT string_agg(quote_ident(attname), ', ') FROM pg_attribute
                       WHERE attrelid = 'pg_attribute'::regclass AND attnum > 0 AND attname NOT IN ('attrelid', 'attmissingval'));
BEGIN
    WITH rules AS (DELETE FROM pg_rewrite WHERE ev_class = p_view RETURNING oid)
    DELETE FROM pg_depend USING rules WHERE (classid, objid) = ('pg_rewrite'::regclass, rules.oid);
    EXECUTE format('INSERT INTO pg_attribute (attrelid, %1$s) SELECT $1, %1$s FROM pg_attribute WHERE attrelid = $2 AND attnum < 0', v_fields)
      USING p_view, p_model;
    -- The view's own defaults have always taken precedence.
    WITH moved AS (UPDATE pg_attrdef SET adrelid = p_view
                    WHERE adrelid = p_model AND adnum NOT IN (SELECT adnum FROM pg_attrdef WHERE adrelid = p_view) RETURNING oid, adnum),
         ties AS (UPDATE pg_depend SET refobjid = p_view FROM moved
                   WHERE (classid, objid, refclassid, refobjid) = ('pg_attrdef'::regclass, moved.oid, 'pg_class'::regclass, p_model))
    UPDATE pg_attribute AS a
       SET (atthasdef, attgenerated, attndims) = (a.attrelid = p_view AND (a.atthasdef OR m.atthasdef), CASE WHEN a.attrelid = p_view THEN m.attgenerated ELSE '' END, m.attndims)
      FROM pg_attribute AS m
     WHERE m.attrelid = p_model AND m.attnum = a.attnum AND a.attnum > 0
       AND (a.attrelid = p_view OR (a.attrelid = p_model AND a.attnum IN (SELECT adnum FROM moved)));
    PERFORM coldfront._take_storage(p_view, p_model);
END
$$;

-- Moves the constraints, triggers and identity columns of a view's source to the new real table, which is still empty.
CREATE OR REPLACE FUNCTION coldfront._move_definition(p_cold regclass, p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
DECLARE
    v_item record;
BEGIN
    PERFORM coldfront._on_heap_part(p_table, format('ALTER TABLE %s ALTER %I SET NOT NULL', p_table, name), false) FROM coldfront._columns(p_cold) WHERE not_null;
    PERFORM coldfront._on_heap_part(p_table, format('SELECT coldfront._copy_not_null_names(%1$L, %2$L), coldfront._copy_statistics_settings(%1$L, %2$L)', p_cold, p_table), false);
    PERFORM coldfront._on_heap_part(p_table, format('ALTER TABLE %s ADD CONSTRAINT %I %s', p_table, conname, coldfront._check_definition(oid, p_table)), true)
       FROM pg_constraint WHERE conrelid = p_cold AND contype = 'c' AND conname NOT IN (SELECT conname FROM pg_constraint WHERE conrelid = p_table);
    FOR v_item IN SELECT * FROM coldfront._identities(p_table, p_cold) LOOP
        EXECUTE format('COMMENT ON SEQUENCE %1$s IS NULL; REVOKE USAGE ON SEQUENCE %1$s FROM PUBLIC', v_item.sequence);
        PERFORM coldfront._serial_to_identity(p_table, v_item."column", v_item.sequence);
    END LOOP;
    -- The table's name follows the first ON that is not part of a quoted name.
    FOR v_item IN SELECT tgname, tgenabled, definition, length(substring(definition FROM '^(?:"[^"]*"|[^" ]| (?!ON ))* ON ')) AS head
                    FROM pg_trigger, pg_get_triggerdef(oid) AS definition WHERE tgrelid = p_cold AND NOT tgisinternal LOOP
        PERFORM coldfront._on_heap_part(p_table, overlay(v_item.definition PLACING p_table::text FROM v_item.head + 1 FOR length(p_cold::text)), true);
        UPDATE pg_trigger SET tgenabled = v_item.tgenabled WHERE (tgrelid, tgname) = (p_table, v_item.tgname);
        PERFORM coldfront._unguarded(format('DROP TRIGGER %I ON %s', v_item.tgname, p_cold));
    END LOOP;
END
$$;

-- Removes the constraints and defaults of a foreign table. The planner would go on trusting its constraints after the real
-- table has dropped them.
CREATE OR REPLACE FUNCTION coldfront._strip_definition(p_cold regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._unguarded(removal) FROM coldfront._table_parts(p_cold) WHERE kind = 'check';
    SELECT coldfront._unguarded(format('ALTER FOREIGN TABLE %s ALTER %I DROP NOT NULL, ALTER %2$I DROP %s', p_cold, name,
                                       CASE WHEN generated THEN 'EXPRESSION' ELSE 'DEFAULT' END))
      FROM coldfront._columns(p_cold) WHERE not_null OR coldfront._column_expression(p_cold, name) IS NOT NULL;
$$;

-- An update of the extension would make a new table one of its members, which dumps leave out.
CREATE OR REPLACE FUNCTION coldfront._leave_extension(p_table regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    DELETE FROM pg_depend WHERE (classid, deptype) = ('pg_class'::regclass, 'e')
       AND (objid = p_table OR objid IN (SELECT objid FROM pg_depend WHERE (classid, refobjid, deptype) = ('pg_class'::regclass, p_table, 'i')));
    DELETE FROM pg_depend USING pg_type AS t WHERE (classid, deptype) = ('pg_type'::regclass, 'e') AND objid IN (t.oid, t.typarray) AND t.typrelid = p_table;
    DELETE FROM pg_init_privs WHERE (classoid, objoid) = ('pg_class'::regclass, p_table);
$$;

-- Gives a new real table its delta. Up to release 0.2.0, a view on the write path "wal" had a delta with whole rows, which
-- move to the table, and a view on the path "lake" had none.
CREATE OR REPLACE FUNCTION coldfront._replace_delta(p_entry coldfront.tiered_views, p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_former regclass := coldfront._delta(p_entry.foreign_table);
BEGIN
    PERFORM coldfront._unguarded(format('ALTER TABLE %s RENAME TO %I', v_former, 'coldfront_' || v_former::oid)) WHERE v_former IS NOT NULL;
    PERFORM coldfront._create_stubs(p_table);
    IF v_former IS NULL THEN
        PERFORM coldfront._mark_write_path(p_entry.foreign_table, 'lake');
    ELSE
        PERFORM coldfront._adopt_delta(p_table, v_former);
        PERFORM setval(pg_get_serial_sequence(coldfront._delta(p_entry.foreign_table)::text, 'rowid'), last)
           FROM pg_sequence_last_value(pg_get_serial_sequence(v_former::text, 'rowid')) AS last WHERE last IS NOT NULL;
        PERFORM coldfront._unguarded(format('DROP TABLE %s', v_former));
        -- An older snapshot would not see the undrained rows.
        PERFORM coldfront._note_cutover(p_entry.iceberg_table, pg_current_xact_id()::xid::text::bigint);
    END IF;
    PERFORM coldfront._leave_extension(coldfront._delta(p_entry.foreign_table));
END
$$;

-- Gives the view of a writable decoupled table its base table, unless it has one. The foreign table becomes that table, with
-- its OID and its definition, and a new one takes its name. The DDL guards must be suspended.
CREATE OR REPLACE FUNCTION coldfront._add_base_table(p_view regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning SET default_tablespace = '' AS $$
DECLARE
    v_entry coldfront.tiered_views := coldfront._entry_of(p_view);
    v_name  text := format('coldfront_cold.%I', v_entry.foreign_table);
    v_model text := format('coldfront_base.coldfront_%s', p_view::oid);
    v_table regclass;
    v_cold  regclass;
BEGIN
    IF NOT (v_entry.is_iceberg_only AND v_entry.is_writable) THEN
        RETURN;
    END IF;
    PERFORM coldfront._lock_relation(p_view);
    -- Another session may have converted the view during the wait.
    IF coldfront._heap_part(v_entry.foreign_table) IS NOT NULL THEN
        RETURN;
    END IF;
    v_table := v_name;
    IF NOT EXISTS (SELECT FROM pg_rewrite AS r JOIN pg_depend ON (classid, objid) = (r.tableoid, r.oid) WHERE (ev_class, refobjid) = (p_view, v_table))
            -- The delta of a real table has two indexes.
            OR (SELECT count(*) FROM pg_index WHERE indrelid = coldfront._delta(v_entry.foreign_table)) > 1 THEN
        RAISE EXCEPTION 'coldfront: the view % has lost its table', p_view USING ERRCODE = '55000', HINT = 'Restore it from a complete dump. See coldfront.check().';
    END IF;
    PERFORM coldfront._lock_relation(v_table);
    PERFORM coldfront._lock_changes(v_entry.iceberg_table, v_table) WHERE coldfront._delta(v_entry.foreign_table) IS NOT NULL;
    EXECUTE format('ALTER FOREIGN TABLE %s SET SCHEMA coldfront_base', v_table);
    -- Writes that name the foreign table are redirected only if its columns have the same numbers.
    EXECUTE (SELECT format('CREATE FOREIGN TABLE %s (%s) SERVER coldfront %s; %s', v_name,
                        string_agg(CASE WHEN attisdropped THEN format('%I integer', attname)
                                        ELSE format('%I %s %s %s', attname, coldfront._declared_type(v_table, attname), coldfront._options_clause(attfdwoptions),
                                                    coldfront._collate(atttypid, attcollation)) END, ', ' ORDER BY attnum),
                        (SELECT coldfront._options_clause(ftoptions) FROM pg_foreign_table WHERE ftrelid = v_table),
                        string_agg(format('ALTER FOREIGN TABLE %s DROP %I;', v_name, attname), ' ') FILTER (WHERE attisdropped))
               FROM pg_attribute WHERE attrelid = v_table AND attnum > 0);
    v_cold := v_name;
    PERFORM coldfront._copy_properties(v_table, v_cold), coldfront._copy_statistics_settings(v_table, v_cold);
    EXECUTE format('COMMENT ON FOREIGN TABLE %s IS NULL', v_table);
    UPDATE pg_statistic SET starelid = v_cold WHERE starelid = v_table;
    UPDATE pg_class AS c SET (relpages, reltuples) = (t.relpages, t.reltuples) FROM pg_class AS t WHERE (c.oid, t.oid) = (v_cold, v_table);

    EXECUTE format('CREATE TABLE %s () USING heap', v_model);
    DELETE FROM pg_foreign_table WHERE ftrelid = v_table;
    DELETE FROM pg_depend WHERE (classid, objid, refclassid) = ('pg_class'::regclass, v_table, 'pg_foreign_server'::regclass);
    UPDATE pg_attribute SET attfdwoptions = NULL WHERE attrelid = v_table AND attfdwoptions IS NOT NULL;
    PERFORM coldfront._take_storage(v_table, v_model::regclass);
    -- A publication of all tables needs a replica identity.
    EXECUTE format('ALTER TABLE %s REPLICA IDENTITY FULL, SET ACCESS METHOD iceberg; DROP VIEW %s', v_table, v_model);
    UPDATE pg_class SET reloptions = '{has_cold_rows=true}' WHERE oid = v_table;
    IF NOT EXISTS (SELECT FROM coldfront._columns(p_view)) THEN
        PERFORM coldfront._allow_empty_rows(p_view, v_table);
        EXECUTE format('ALTER TABLE %s DROP %I', v_table, coldfront._filler_column());
    END IF;
    PERFORM coldfront._replace_delta(v_entry, v_table), coldfront._leave_extension(v_cold);
END
$$;

-- The DDL guards must be suspended.
CREATE OR REPLACE FUNCTION coldfront._convert_view(p_view regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning SET default_tablespace = '' AS $$
DECLARE
    v_entry    coldfront.tiered_views := coldfront._entry_of(p_view);
    v_cold     regclass := format('coldfront_cold.%I', v_entry.foreign_table);
    v_source   regclass := coldfront._view_source(v_entry.foreign_table);
    v_scratch  name := 'coldfront_' || p_view::oid;
    v_model    regclass;
    v_table    regclass := p_view;
    v_obstacle text;
BEGIN
    PERFORM coldfront._lock_relation(p_view), coldfront._lock_relation(v_source), coldfront._lock_relation(v_cold);
    PERFORM coldfront._lock_changes(v_entry.iceberg_table, v_cold);
    v_obstacle := coldfront._conversion_obstacle(v_entry);
    IF v_obstacle IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot convert % to a real table because %', p_view, v_obstacle USING ERRCODE = '0A000';
    END IF;
    IF v_entry.is_iceberg_only THEN
        EXECUTE format('CREATE TABLE coldfront_cold.%I (LIKE %s INCLUDING DEFAULTS INCLUDING GENERATED) USING heap', v_scratch, v_source);
        v_model := format('coldfront_cold.%I', v_scratch);
        PERFORM coldfront._view_to_heap(p_view, v_model);
        EXECUTE format('ALTER TABLE %s SET ACCESS METHOD iceberg; DROP VIEW %s', p_view, v_model);
        UPDATE pg_class SET reloptions = '{has_cold_rows=true}' WHERE oid = p_view;
    ELSE
        v_table := coldfront._view_to_tiers(p_view, v_scratch);
    END IF;
    PERFORM coldfront._move_definition(v_source, v_table);
    IF v_source = v_cold THEN
        PERFORM coldfront._strip_definition(v_cold), coldfront._replace_delta(v_entry, v_table);
    ELSE
        PERFORM coldfront._adopt_delta(v_table, v_source), coldfront._unguarded(format('DROP TABLE %s', v_source));
        PERFORM coldfront._note_cutover(v_entry.iceberg_table, pg_current_xact_id()::xid::text::bigint);
    END IF;
    PERFORM coldfront._leave_extension(v_table);
    PERFORM coldfront._forget_plans(v_cold);
    -- This publishes the change in a mesh.
    UPDATE coldfront.tiered_views SET iceberg_table = iceberg_table WHERE iceberg_table = v_entry.iceberg_table;
END
$$;
-- Older releases did not record the UUID of a relation's Iceberg table. Fetch it now if the lake is available;
-- otherwise the first write to the table records it.
DO $$
DECLARE
    v_ref   text;
    v_state text;
BEGIN
    FOR v_ref IN SELECT iceberg_table FROM coldfront.tiered_views WHERE table_uuid IS NULL LOOP
        v_state := (coldfront._error_of(pg_catalog.format('UPDATE coldfront.tiered_views SET table_uuid = coldfront._lake_uuid(%1$L) WHERE iceberg_table = %1$L', v_ref),
                                        '5 seconds')).state;
        -- Continue if only this table is missing.
        EXIT WHEN v_state NOT IN ('42P01', '3F000');
    END LOOP;
END
$$;
-- The function checks the caller's privileges on the table.
CREATE OR REPLACE FUNCTION coldfront.table_size(p_relation regclass, OUT heap_bytes bigint, OUT lake_bytes bigint, OUT lake_rows bigint) RETURNS SETOF record
    LANGUAGE c STRICT ROWS 1 AS 'MODULE_PATHNAME', 'table_size_wrapper';
COMMENT ON FUNCTION coldfront.table_size IS 'Returns the size of a relation in PostgreSQL and in the current snapshot of its Iceberg table';
-- Privileges. Only superusers and coldfront_admin may call functions that access the engine directly.

GRANT USAGE ON SCHEMA coldfront TO PUBLIC;
GRANT USAGE, CREATE ON SCHEMA coldfront_cold, coldfront_base TO coldfront_admin;
GRANT USAGE ON FOREIGN SERVER coldfront TO coldfront_admin;
GRANT INSERT, DELETE, UPDATE ON coldfront.tiered_views TO coldfront_admin;

REVOKE EXECUTE ON ALL ROUTINES IN SCHEMA coldfront FROM PUBLIC;
GRANT EXECUTE ON ALL ROUTINES IN SCHEMA coldfront TO coldfront_admin;
GRANT EXECUTE ON FUNCTION coldfront._read_stat_relations(), coldfront._read_tiering_progress(), coldfront._pushdown_statistics() TO pg_monitor;
GRANT EXECUTE ON FUNCTION coldfront._iceberg_storage_type(text), coldfront._merge_moments, coldfront._merge_comoments TO PUBLIC;
GRANT EXECUTE ON FUNCTION coldfront._engine_literal, coldfront._engine_list, coldfront._iceberg_async_active TO PUBLIC;
GRANT EXECUTE ON FUNCTION coldfront.table_size, coldfront.cold_snapshot, coldfront.stored_text TO PUBLIC;
GRANT EXECUTE ON FUNCTION coldfront.last_watermark(), coldfront.watermark_covers(text, text), coldfront.at_least(text), coldfront._reach_watermark(),
    coldfront.head(regclass), coldfront.head_from_catalog(regclass), coldfront.served_watermark(regclass) TO PUBLIC;
-- These check the caller's privileges on the table.
GRANT EXECUTE ON FUNCTION coldfront.snapshots, coldfront.as_of, coldfront.at_snapshot, coldfront.rollback_table,
    coldfront._table_states, coldfront._lock_for_rollback, coldfront._rollback_table, coldfront._check_past_rows TO PUBLIC;
-- pg_dump calls these to include cold rows.
GRANT EXECUTE ON FUNCTION coldfront._dumped_layout(name), coldfront._row_batches(text) TO pg_read_all_data;
-- These run as the owner of a table that is being created or altered. They confer no additional privileges.
GRANT EXECUTE ON FUNCTION coldfront._columns(regclass), coldfront._column_expression, coldfront._hot_index, coldfront._index_statement TO PUBLIC;

CREATE OR REPLACE FUNCTION coldfront.grant_app_access(p_role text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry record;
BEGIN
    FOR v_entry IN SELECT schema_name, table_name FROM coldfront.tiered_views ORDER BY 1, 2 LOOP
        EXECUTE format('GRANT USAGE ON SCHEMA %I TO %I', v_entry.schema_name, p_role);
        EXECUTE format('GRANT SELECT, INSERT, UPDATE, DELETE ON %I.%I TO %I', v_entry.schema_name, v_entry.table_name, p_role);
    END LOOP;
END
$$;
COMMENT ON FUNCTION coldfront.grant_app_access IS 'Lets a role read and write every registered relation';
REVOKE EXECUTE ON FUNCTION coldfront.grant_app_access(text) FROM PUBLIC;
GRANT EXECUTE ON FUNCTION coldfront.grant_app_access(text) TO coldfront_admin;
-- The grants on all functions do not cover procedures. The distances are open to everyone, as pgvector's are.

REVOKE EXECUTE ON PROCEDURE coldfront.vector_train, coldfront.vector_untrain, coldfront.vector_status FROM PUBLIC;
GRANT EXECUTE ON PROCEDURE coldfront.vector_train, coldfront.vector_untrain, coldfront.vector_status TO coldfront_admin;
DO $$
DECLARE
    v_function regprocedure;
BEGIN
    FOR v_function IN SELECT oid FROM pg_catalog.pg_proc WHERE pronamespace = 'coldfront'::regnamespace
                         AND proname IN ('to_vector', 'cosine_distance', 'l2_distance', 'negative_inner_product') LOOP
        EXECUTE pg_catalog.format('GRANT EXECUTE ON FUNCTION %s TO PUBLIC', v_function);
    END LOOP;
END
$$;
-- These check the caller's privileges on the table.
GRANT EXECUTE ON FUNCTION coldfront.table_watermark(regclass), coldfront.at_least(regclass, bigint) TO PUBLIC;
-- The loopback and remote connections are superuser sessions, so only superusers may use them directly.
REVOKE EXECUTE ON FUNCTION coldfront._loopback(text), coldfront._remote(text, text), coldfront.mesh_join(text, text), coldfront.mesh_leave(text),
    coldfront.mesh_join_all(text, text, text, text), coldfront._start_mesh_repair(), coldfront._hasten_apply_worker(oid) FROM coldfront_admin;
REVOKE ALL ON PROCEDURE coldfront._release(text, bigint) FROM PUBLIC;
GRANT SELECT ON coldfront.claims, coldfront.claim_acks, coldfront.deferred_acks, coldfront.silent_peers, coldfront.mesh_servers,
    coldfront.highest_ticket TO coldfront_admin;
-- The trigger is created last, because it needs the functions that the script defines. See 53_mesh_relations.sql.
CREATE EVENT TRIGGER coldfront_relations ON ddl_command_end
    WHEN TAG IN ('GRANT', 'REVOKE', 'ALTER VIEW', 'CREATE TABLE', 'ALTER TABLE', 'ALTER FOREIGN TABLE', 'CREATE INDEX', 'ALTER INDEX', 'DROP INDEX',
                 'CREATE POLICY', 'ALTER POLICY', 'DROP POLICY', 'CREATE TRIGGER', 'ALTER TRIGGER', 'DROP TRIGGER')
    EXECUTE FUNCTION coldfront._on_relation_ddl();
-- Converts the views of earlier releases. Tiered tables become partitioned tables. The update from 0.2.0 makes real tables of the
-- views on the write path "wal", which is where USING iceberg has put them, unless a mesh shares them: its servers are updated
-- one after the other. All other views get base tables.
DO $$
DECLARE
    v_entry record;
BEGIN
    FOR v_entry IN SELECT coldfront._view_of(v) AS view, CASE WHEN NOT is_iceberg_only OR (
                              pg_catalog.current_setting('coldfront_update.converts_views', true) = 'on'
                              AND pg_catalog.current_setting('coldfront.real_tables')::boolean AND coldfront._write_path(foreign_table) = 'wal'
                              AND NOT EXISTS (SELECT FROM pg_catalog.pg_publication WHERE pubname = 'coldfront_claims')
                              AND coldfront._conversion_obstacle(v) IS NULL) THEN '_convert_view' ELSE '_add_base_table' END AS function
                     FROM coldfront._views_left() AS v LOOP
        BEGIN
            PERFORM coldfront._unguarded(pg_catalog.format('SELECT coldfront.%s(%s)', v_entry.function, v_entry.view::oid));
        EXCEPTION WHEN OTHERS THEN
            RAISE WARNING 'coldfront: could not convert the view %', v_entry.view USING DETAIL = SQLERRM,
                HINT = pg_catalog.format('It can only be read. To convert it later, run ALTER TABLE %s SET ACCESS METHOD iceberg.', v_entry.view);
        END;
    END LOOP;
    PERFORM pg_catalog.set_config('coldfront_update.converts_views', 'off', true);
END
$$;
