-- Schemas and roles.

DO $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_roles WHERE rolname = 'coldfront_admin') THEN
        CREATE ROLE coldfront_admin NOLOGIN;
    END IF;
EXCEPTION WHEN duplicate_object THEN
    NULL;
END
$$;

CREATE SCHEMA IF NOT EXISTS coldfront;
COMMENT ON SCHEMA coldfront IS 'ColdFront: functions and registry';
CREATE SCHEMA IF NOT EXISTS coldfront_cold;
COMMENT ON SCHEMA coldfront_cold IS 'ColdFront: foreign tables behind cold relations';
DO $$
BEGIN
    -- It is pg_duckdb's where that is installed.
    IF pg_catalog.to_regnamespace('duckdb') IS NULL THEN
        CREATE SCHEMA duckdb;
        COMMENT ON SCHEMA duckdb IS 'ColdFront: engine SQL for administrators';
    END IF;
END
$$;
-- The registry: one row for each relation that has a cold part.

CREATE TABLE IF NOT EXISTS coldfront.tiered_views (
    schema_name     name NOT NULL,
    table_name      name NOT NULL,
    -- Reference of the Iceberg table, every part quoted: "ice"."lake"."orders".
    iceberg_table   text NOT NULL UNIQUE,
    -- Foreign table in schema coldfront_cold.
    foreign_table   name NOT NULL UNIQUE,
    -- Partitioned table with the hot rows, in the same schema; NULL where all rows live in Iceberg.
    hot_table       name CHECK ((hot_table IS NULL) = is_iceberg_only),
    is_iceberg_only boolean NOT NULL,
    is_writable     boolean NOT NULL DEFAULT true,
    created_at      timestamptz NOT NULL DEFAULT pg_catalog.now(),
    -- Iceberg's name for the table, which it keeps in every catalog; NULL until the first write tells it.
    table_uuid      text,
    PRIMARY KEY (schema_name, table_name)
);
COMMENT ON TABLE coldfront.tiered_views IS 'Relations whose rows live in Iceberg, wholly or in part';
SELECT pg_catalog.pg_extension_config_dump('coldfront.tiered_views', '');
GRANT SELECT ON coldfront.tiered_views TO PUBLIC;

-- Raises for a schema whose tables can have no cold part: the server's own, and ours.
CREATE OR REPLACE FUNCTION coldfront._refuse_place(p_schema text) RETURNS void
    LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF p_schema LIKE 'pg\_%' OR p_schema IN ('information_schema', 'coldfront', 'coldfront_cold', 'coldfront_archive', 'duckdb') THEN
        RAISE EXCEPTION 'coldfront: schema % is reserved, its tables cannot be kept in the lake', quote_ident(p_schema)
            USING ERRCODE = '42939', HINT = 'Use another schema.';
    END IF;
END
$$;
-- The catalog of the embedded lake, in the layout of Iceberg's JDBC catalog: which metadata file each table has now. It
-- commits with everything else in this database. Other programs change it as their JDBC or SQL catalogs do; see docs/embedded.md.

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

-- Archiver and compactor commit there by themselves.
GRANT USAGE ON SCHEMA coldfront_catalog TO coldfront_admin;
GRANT SELECT, INSERT, UPDATE, DELETE ON ALL TABLES IN SCHEMA coldfront_catalog TO coldfront_admin;

-- The directory of the embedded lake; NULL where another catalog is configured.
CREATE OR REPLACE FUNCTION coldfront._embedded_warehouse() RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_embedded_warehouse_wrapper';

CREATE OR REPLACE FUNCTION coldfront._lake_is_embedded() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS 'SELECT coldfront._embedded_warehouse() IS NOT NULL';
-- Credentials of the object store and of the catalog: options of a user mapping, which only superusers can read, no dump holds
-- and no publication reaches, as it would any table. The engine keeps them in memory only.

CREATE OR REPLACE VIEW coldfront.storage_secret AS
    -- 'storage' or 'catalog'
    SELECT o.option_name AS purpose, o.option_value::pg_catalog.jsonb AS payload
      FROM pg_catalog.pg_foreign_server AS s JOIN pg_catalog.pg_user_mapping AS m ON m.umserver = s.oid AND m.umuser = 0
     CROSS JOIN LATERAL pg_catalog.pg_options_to_table(m.umoptions) AS o
     WHERE s.srvname = 'coldfront';
COMMENT ON VIEW coldfront.storage_secret IS 'Credentials; superusers only';
REVOKE ALL ON coldfront.storage_secret FROM PUBLIC;

CREATE OR REPLACE FUNCTION coldfront._announce_secret_change() RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_announce_secret_change_wrapper';

-- Refuses a URL that is none, or that holds a password, which would be shown with it.
CREATE OR REPLACE FUNCTION coldfront._check_url(what text, url text, may_be_host boolean, hint text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_check_url_wrapper';

-- Writes one credential; NULL removes it. ALTER USER MAPPING would show it to whoever reads the texts of statements.
CREATE OR REPLACE FUNCTION coldfront._keep_secret(p_purpose text, p_payload jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF p_purpose NOT IN ('storage', 'catalog') THEN
        RAISE EXCEPTION 'coldfront: a credential is for storage or catalog, not for %', quote_literal(p_purpose) USING ERRCODE = '23514';
    END IF;
    UPDATE pg_user_mapping
       SET umoptions = nullif(ARRAY(SELECT o FROM unnest(umoptions) AS o WHERE NOT starts_with(o, p_purpose || '=')
                                    UNION ALL SELECT p_purpose || '=' || p_payload WHERE p_payload IS NOT NULL), '{}')
     WHERE umuser = 0 AND umserver = (SELECT oid FROM pg_foreign_server WHERE srvname = 'coldfront');
    PERFORM coldfront._announce_secret_change();
END
$$;

-- The same, and the other servers of a mesh hear of it. SECURITY DEFINER so that coldfront_admin may set what it cannot read.
CREATE OR REPLACE FUNCTION coldfront._store_secret(p_purpose text, p_payload jsonb) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._keep_secret(p_purpose, p_payload);
    IF p_payload IS NOT NULL THEN
        PERFORM coldfront._share_secret(p_purpose, p_payload);
    END IF;
END
$$;

-- Lets the view be written as a table.
CREATE OR REPLACE FUNCTION coldfront._on_secret_change() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF TG_OP <> 'DELETE' AND EXISTS (SELECT FROM coldfront.storage_secret WHERE purpose = NEW.purpose)
       AND (TG_OP = 'INSERT' OR NEW.purpose <> OLD.purpose) THEN
        RAISE EXCEPTION 'coldfront: there is a credential for % already', NEW.purpose USING ERRCODE = '23505';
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

CREATE OR REPLACE FUNCTION coldfront.set_storage_secret(
    key text, secret text, endpoint text DEFAULT NULL, region text DEFAULT 'us-east-1',
    url_style text DEFAULT 'path', use_ssl boolean DEFAULT NULL) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF key IS NULL OR secret IS NULL THEN
        RAISE EXCEPTION 'coldfront: key and secret must not be NULL' USING ERRCODE = '22004';
    END IF;
    IF url_style NOT IN ('path', 'vhost') THEN
        RAISE EXCEPTION 'coldfront: url_style must be path or vhost' USING ERRCODE = '22023';
    END IF;
    PERFORM coldfront._check_url('endpoint', endpoint, true, 'Credentials are the arguments key and secret.');
    PERFORM coldfront._store_secret('storage', jsonb_build_object('S3', jsonb_build_object(
        'key', key, 'secret', secret, 'endpoint', endpoint, 'region', region, 'url_style', url_style,
        'use_ssl', coalesce(use_ssl, endpoint IS NULL OR endpoint NOT LIKE 'http://%'))));
END
$$;
COMMENT ON FUNCTION coldfront.set_storage_secret IS 'Sets the S3 credentials of the lake''s object store';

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
        RAISE EXCEPTION 'coldfront: kind must be s3, azure or gcs' USING ERRCODE = '22023';
    END IF;
    PERFORM coldfront._store_secret('storage', jsonb_build_object('Vended', jsonb_build_object('kind', kind)));
END
$$;
COMMENT ON FUNCTION coldfront.set_storage_secret_vended IS 'Uses the credentials that the catalog hands out with each table';

CREATE OR REPLACE FUNCTION coldfront.set_catalog_secret(
    client_id text, client_secret text, token_url text DEFAULT NULL, scope text DEFAULT NULL) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF client_id IS NULL OR client_secret IS NULL THEN
        RAISE EXCEPTION 'coldfront: client_id and client_secret must not be NULL' USING ERRCODE = '22004';
    END IF;
    PERFORM coldfront._check_url('token_url', token_url, false, 'Credentials are the arguments client_id and client_secret.');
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
-- The access path: a foreign data wrapper and its one server.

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

-- Holds the lake's credentials, see coldfront.storage_secret, and goes with the server.
CREATE USER MAPPING IF NOT EXISTS FOR PUBLIC SERVER coldfront;
UPDATE pg_catalog.pg_depend SET deptype = 'a'
 WHERE classid = 'pg_catalog.pg_user_mapping'::pg_catalog.regclass AND refclassid = 'pg_catalog.pg_foreign_server'::pg_catalog.regclass
   AND refobjid = (SELECT oid FROM pg_catalog.pg_foreign_server WHERE srvname = 'coldfront') AND deptype = 'n'
   AND objid IN (SELECT oid FROM pg_catalog.pg_user_mapping WHERE umuser = 0);
-- Write serialisation. On one node a table's writers queue on a transaction-scoped advisory lock of the whole cluster,
-- key hashtextextended('coldfront_iceberg:' || reference, 0).

CREATE OR REPLACE FUNCTION coldfront._reject_on_standby() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF pg_is_in_recovery() THEN
        RAISE EXCEPTION 'coldfront: this server is a standby and cannot change cold tables'
            USING ERRCODE = '25006', HINT = 'Run it on the primary.';
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._claim_iceberg_lock(p_ref text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_claim_iceberg_lock_wrapper';

-- Locks of programs, like the writers' of the whole cluster, because its databases may share a lake. They end with the
-- session, or with the transaction.
CREATE OR REPLACE FUNCTION coldfront._try_session_lock(p_key bigint) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_try_session_lock_wrapper';
CREATE OR REPLACE FUNCTION coldfront._session_unlock(p_key bigint) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_session_unlock_wrapper';
CREATE OR REPLACE FUNCTION coldfront._share_lock(p_key bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_share_lock_wrapper';

-- Who has used one of these relations for longest, and for how many seconds; whoever only reads them counts if p_by_readers.
-- Autovacuum gives way to whoever queues for a second, so it does not count; a prepared transaction may stay for ever. Runs
-- as its owner, because a role that moves partitions need not see what others do.
CREATE OR REPLACE FUNCTION coldfront._longest_holder(p_relations oid[], p_by_readers boolean, OUT pid integer, OUT seconds double precision)
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT l.pid, CASE WHEN l.pid IS NULL THEN 'infinity' ELSE extract(epoch FROM clock_timestamp() - a.xact_start) END
      FROM pg_locks AS l LEFT JOIN pg_stat_activity AS a ON a.pid = l.pid
     WHERE l.locktype = 'relation' AND l.granted AND l.relation = ANY (p_relations)
       AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())
       -- SERIALIZABLE notes what was read in this way, which keeps nobody out.
       AND l.mode <> 'SIReadLock' AND (p_by_readers OR l.mode NOT IN ('AccessShareLock', 'RowShareLock'))
       AND l.pid IS DISTINCT FROM pg_backend_pid() AND a.backend_type IS DISTINCT FROM 'autovacuum worker'
     ORDER BY 2 DESC NULLS LAST LIMIT 1;
$$;

-- Whether others that have read a relation may yet write to it: 'waiting' if one waits for this session, which keeps writers
-- out, 'open' if one has begun a transaction of several statements, else NULL. Runs as its owner, as above.
CREATE OR REPLACE FUNCTION coldfront._readers_that_may_write(p_relation regclass) RETURNS text
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT max(CASE WHEN pg_backend_pid() = ANY (pg_blocking_pids(l.pid)) THEN 'waiting'
                    WHEN a.state <> 'active' OR a.query_start - a.xact_start > interval '10 ms' THEN 'open' END)
      FROM pg_locks AS l JOIN pg_stat_activity AS a ON a.pid = l.pid
     WHERE l.relation = p_relation AND l.granted AND l.mode <> 'SIReadLock' AND l.pid <> pg_backend_pid()
       AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database());
$$;

-- Keeps everybody out of one relation, and of nothing that it reads or consists of.
CREATE OR REPLACE FUNCTION coldfront._lock_relation(p_relation regclass) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_lock_relation_wrapper';

-- Keeps everybody out of a relation and of what it consists of. Its own lock, or that of the relation to begin with, is
-- waited for as long as the caller's lock_timeout says, the others only briefly: who has one of them may be waiting for the
-- first, and would be told of a deadlock after deadlock_timeout.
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

CREATE OR REPLACE FUNCTION coldfront._claim_iceberg_external(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._reject_on_standby();
    PERFORM coldfront._keep_places(p_ref);
    PERFORM coldfront._claim_iceberg_lock(p_ref);
END
$$;
COMMENT ON FUNCTION coldfront._claim_iceberg_external IS
    'Holds a table''s write claim for the rest of the transaction, for a program that commits to the catalog itself';

CREATE OR REPLACE FUNCTION coldfront._exec_iceberg_with_claim(p_ref text, p_sql text) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_exec_iceberg_with_claim_wrapper';
COMMENT ON FUNCTION coldfront._exec_iceberg_with_claim IS
    'Runs an engine statement that changes a table under its claim; returns the rows changed';

CREATE OR REPLACE FUNCTION coldfront._drop_lake_table(p_ref text, p_purge boolean) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_drop_lake_table_wrapper';

CREATE OR REPLACE FUNCTION coldfront._create_namespace(p_namespace text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_create_namespace_wrapper';

CREATE OR REPLACE FUNCTION coldfront._lake_head(p_ref text) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_lake_head_wrapper';

CREATE OR REPLACE FUNCTION coldfront._lake_obstacle(p_ref text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_lake_obstacle_wrapper';

-- Columns of a table that another program made, by which the engine would leave out files that have the rows.
CREATE OR REPLACE FUNCTION coldfront._lake_misplaced(p_ref text) RETURNS text[]
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_lake_misplaced_wrapper';

CREATE OR REPLACE FUNCTION coldfront._lake_has_snapshot(p_ref text, p_snapshot bigint) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_lake_has_snapshot_wrapper';

CREATE OR REPLACE FUNCTION coldfront.ensure_attached() RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'ensure_attached_wrapper';
COMMENT ON FUNCTION coldfront.ensure_attached IS 'Makes sure that the engine has the Iceberg catalog attached as ice, and that the catalog answers';
-- Commits of PostgreSQL that changed the lake with them. A statement whose snapshot does not see such a commit reads the
-- lake as it was before; the row stands until no snapshot can miss it. Written and read by the extension alone.

CREATE TABLE IF NOT EXISTS coldfront.joint_commit (
    iceberg_table text COLLATE "C" NOT NULL,
    ordinal       bigint NOT NULL,
    before        bigint,
    settled_by    bigint
);
-- A dump has the last drains, by which the restored database knows whether others came later.
SELECT pg_catalog.pg_extension_config_dump('coldfront.joint_commit', 'WHERE ordinal = 0');
-- A publication of all tables has it, and has to remove its rows elsewhere too.
ALTER TABLE coldfront.joint_commit REPLICA IDENTITY FULL;
CREATE INDEX IF NOT EXISTS joint_commit_iceberg_table ON coldfront.joint_commit (iceberg_table);
COMMENT ON TABLE coldfront.joint_commit IS 'Recent commits that changed rows of cold tables';
COMMENT ON COLUMN coldfront.joint_commit.ordinal IS 'Order among the commits of a table; 0 for the last drain that this database knows of, whose transaction is settled_by';
COMMENT ON COLUMN coldfront.joint_commit.before IS 'For changed rows: Iceberg snapshot the table had until then; NULL for none';
COMMENT ON COLUMN coldfront.joint_commit.settled_by IS 'For a moved cutoff: who does not see this transaction either cannot read the table; NULL for changed rows; negative for a drain that the lake may have though PostgreSQL failed';

-- Says that this transaction moves the cutoff, and which transaction a snapshot has to see so that heap and lake fit all the
-- same.
CREATE OR REPLACE FUNCTION coldfront._note_cutover(p_ref text, p_settled_by bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_note_cutover_wrapper';

-- Says that what this transaction changes in a table stands beyond the cutoff, where nobody reads it.
CREATE OR REPLACE FUNCTION coldfront._changes_are_unseen(p_ref text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_changes_are_unseen_wrapper';
-- Whose a table in the lake is. A copy of a database (TEMPLATE, a base backup, a restored dump) has the same registry and
-- reads the same tables, but takes for left-overs what the original archives after the copy was made, and the other way round.
-- So each table has a property, coldfront.owner, with a random token that only the database knows which archived last. It
-- is renewed for each range, with the export and after the cutover, and noted here first, in an earlier transaction:
-- a copy that was made before does not know it, and a crash leaves the lake with one that is known. Whatever removes rows on
-- the strength of what this database knows asks here first. Reads and statements of applications do not.

CREATE OR REPLACE FUNCTION coldfront._database_id(p_name name) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('%s/%s', c.system_identifier, d.oid) FROM pg_control_system() AS c, pg_database AS d WHERE d.datname = p_name;
$$;

CREATE TABLE IF NOT EXISTS coldfront.lake_token (
    iceberg_table text PRIMARY KEY,
    -- Those that the table may have; it is to have the last one.
    tokens        text[] NOT NULL,
    noted_by      text NOT NULL DEFAULT coldfront._database_id(pg_catalog.current_database())
);
COMMENT ON TABLE coldfront.lake_token IS 'By what this database knows its own tables in the lake';
SELECT pg_catalog.pg_extension_config_dump('coldfront.lake_token', '');
GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.lake_token TO coldfront_admin;

-- Which table of this name the catalog has, by Iceberg's uuid; see coldfront.tiered_views.table_uuid.
CREATE OR REPLACE FUNCTION coldfront._lake_uuid(p_ref text) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT r ->> 'value' FROM coldfront.query(format('SELECT value FROM iceberg_table_properties(%L) WHERE key = ''coldfront.table-uuid''', p_ref)) AS r;
$$;

-- Lets the table of a relation be any one of its name; true if the catalog has another one than before.
CREATE OR REPLACE FUNCTION coldfront._unbind(p_ref text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_uuid text := (SELECT table_uuid FROM coldfront.tiered_views WHERE iceberg_table = p_ref);
BEGIN
    UPDATE coldfront.tiered_views SET table_uuid = NULL WHERE iceberg_table = p_ref;
    RETURN coalesce(v_uuid <> coldfront._lake_uuid(p_ref), false);
EXCEPTION WHEN undefined_table OR invalid_schema_name THEN
    RETURN false;
END
$$;

-- Notes the next token of a table, which an export or _hold_lake_table gives it.
CREATE OR REPLACE FUNCTION coldfront._note_token(p_ref text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO coldfront.lake_token AS t (iceberg_table, tokens) VALUES (p_ref, ARRAY[gen_random_uuid()::text])
        ON CONFLICT (iceberg_table) DO UPDATE SET tokens = t.tokens || excluded.tokens;
$$;

-- The token that a table has, or is to have next.
CREATE OR REPLACE FUNCTION coldfront._last_token(p_ref text) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT tokens[cardinality(tokens)] FROM coldfront.lake_token WHERE iceberg_table = p_ref;
$$;

CREATE OR REPLACE FUNCTION coldfront._token_option(p_ref text) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('(''coldfront.owner'' = %L)', coldfront._last_token(p_ref));
$$;

-- The token that a table has; NULL if it has none, or is gone.
CREATE OR REPLACE FUNCTION coldfront._lake_token(p_ref text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (SELECT nullif(r ->> 'value', '') FROM coldfront.query(format('SELECT value FROM iceberg_table_properties(%L) WHERE key = ''coldfront.owner''', p_ref)) AS r);
EXCEPTION WHEN undefined_table THEN
    RETURN NULL;
END
$$;

-- Whether a table with this token is another database's. One without was made before there were any, or by another program.
-- Beside the original, in one cluster, a copy is known as one from the beginning.
CREATE OR REPLACE FUNCTION coldfront._is_foreign(p_ref text, p_token text) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p_token IS NOT NULL AND NOT EXISTS (SELECT FROM coldfront.lake_token AS t WHERE t.iceberg_table = p_ref AND p_token = ANY (t.tokens)
        AND NOT EXISTS (SELECT FROM pg_database AS d WHERE d.datname <> current_database() AND coldfront._database_id(d.datname) = t.noted_by));
$$;

-- Raises if a table is another database's; returns its token.
CREATE OR REPLACE FUNCTION coldfront._refuse_foreign(p_ref text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_token text := coldfront._lake_token(p_ref);
BEGIN
    PERFORM coldfront._refuse_foreign_token(p_ref, v_token);
    RETURN v_token;
END
$$;

-- The same for a token that was read already.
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
    RAISE EXCEPTION 'coldfront: the Iceberg table of %.% belongs to another database: this one is a copy, or was restored from a backup',
        quote_ident(v_entry.schema_name), quote_ident(v_entry.table_name)
        USING ERRCODE = '55000', DETAIL = 'Each of the two would remove what the other one archives.',
            HINT = format('Leave archiving to the other one, and drop the relation here with coldfront.drop_iceberg_table(%L, %L, false), which spares the lake. '
                'If this database takes the place of the other one: SELECT coldfront.take_over(%1$L, %2$L), or coldfront-archiver take-over.',
                v_entry.schema_name, v_entry.table_name);
END
$$;

-- The token that an export gives a table, which has to be this database's.
CREATE OR REPLACE FUNCTION coldfront._next_token(p_ref text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._refuse_foreign(p_ref);
    RETURN coldfront._last_token(p_ref);
END
$$;

-- Makes sure of the table of a relation, and gives it the last token that was noted.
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
    -- What the last token is can change until the claim is there.
    PERFORM coldfront._claim_iceberg_lock(p_ref);
    PERFORM coldfront._exec_iceberg_with_claim(p_ref, format('ALTER TABLE %s SET %s', p_ref, coldfront._token_option(p_ref)));
    UPDATE coldfront.lake_token SET tokens = tokens[cardinality(tokens):], noted_by = DEFAULT WHERE iceberg_table = p_ref;
END
$$;

-- Lets a table of this database go; another one may take it then.
CREATE OR REPLACE FUNCTION coldfront._disown(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_other boolean := coldfront._unbind(p_ref);
    v_token text := coldfront._lake_token(p_ref);
BEGIN
    IF NOT v_other AND v_token IS NOT NULL AND NOT coldfront._is_foreign(p_ref, v_token) THEN
        PERFORM coldfront._exec_iceberg_with_claim(p_ref, format('ALTER TABLE %s SET (''coldfront.owner'' = '''')', p_ref));
    END IF;
    DELETE FROM coldfront.lake_token WHERE iceberg_table = p_ref;
END
$$;

-- Whether a drop leaves the lake's table alone, as another relation's or database's. Raises if its objects were to go. A drop cannot be
-- undone, so a restored dump may not do it either while it and the original still look alike.
CREATE OR REPLACE FUNCTION coldfront._drop_spares(p_ref text, p_purge boolean) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_other   boolean := coldfront._unbind(p_ref);
    v_foreign boolean := v_other OR coldfront._is_foreign(p_ref, coldfront._lake_token(p_ref)) OR EXISTS (SELECT FROM coldfront.lake_token
        WHERE iceberg_table = p_ref AND noted_by <> coldfront._database_id(current_database()));
BEGIN
    IF v_other AND p_purge THEN
        RAISE EXCEPTION 'coldfront: the Iceberg catalog has another table % than the one that the relation was made from', p_ref USING ERRCODE = '55000',
            HINT = 'Set coldfront.lakekeeper_endpoint and coldfront.warehouse to what they were for this relation; or drop it with p_purge = false, which spares this table.';
    ELSIF v_foreign AND p_purge THEN
        PERFORM coldfront._raise_foreign(p_ref);
    END IF;
    RETURN v_foreign;
END
$$;

-- One transaction is enough here: if a crash leaves the lake with a token that nobody knows, it is done again.
CREATE OR REPLACE FUNCTION coldfront.take_over(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref         text;
    v_is_writable boolean;
BEGIN
    PERFORM coldfront._reject_on_standby();
    SELECT iceberg_table, is_writable INTO v_ref, v_is_writable FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: relation %.% is not registered', quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '42P01', HINT = 'See coldfront.tiered_views.';
    ELSIF NOT v_is_writable THEN
        -- Another program's.
        PERFORM coldfront._unbind(v_ref);
        UPDATE coldfront.tiered_views SET table_uuid = coldfront._lake_uuid(v_ref) WHERE iceberg_table = v_ref;
        RETURN;
    END IF;
    -- The end of the transaction binds it to the table that is there now.
    IF coldfront._unbind(v_ref) AND (coldfront._lock_changes(v_ref, coldfront._wal_table(v_ref))
            -- A drain of which nobody knows whether that table has it.
            OR EXISTS (SELECT FROM coldfront.joint_commit WHERE iceberg_table = v_ref AND settled_by < 0)) THEN
        RAISE EXCEPTION 'coldfront: rows of %.% were changed that are not in its former Iceberg table yet', quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '55000', HINT = 'Set coldfront.lakekeeper_endpoint and coldfront.warehouse to what they were, and run coldfront.drain() first.';
    END IF;
    PERFORM coldfront._put_aside(p_schema, p_table, v_ref);
    PERFORM coldfront._note_token(v_ref);
    PERFORM coldfront._give_token(v_ref);
END
$$;
COMMENT ON FUNCTION coldfront.take_over IS 'Makes the Iceberg table of a relation this database''s own, where a copy or a backup of the database goes on in its place';
-- Creating and dropping tables whose rows live in Iceberg.

CREATE OR REPLACE FUNCTION coldfront._iceberg_storage_type(p_type text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_iceberg_storage_type_wrapper';
COMMENT ON FUNCTION coldfront._iceberg_storage_type IS 'The engine''s type for a PostgreSQL type; raises for unsupported ones';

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

-- Catalogs differ in the names they take. A name of lower-case letters, digits and underscores that starts with a
-- letter is taken by all of them and stays as it is; any other gets its odd characters replaced and a hash of the
-- original appended. So does main, which the engine takes for a schema of its own.
CREATE OR REPLACE FUNCTION coldfront._lake_name(p_name text) RETURNS text
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN p_name ~ '^[a-z][a-z0-9_]*$' AND p_name <> 'main' THEN p_name
                ELSE 'x' || regexp_replace(lower(p_name), '[^a-z0-9_]', '_', 'g') || '_' || left(md5(p_name), 12) END;
$$;

CREATE OR REPLACE FUNCTION coldfront._drops_lake_table(p_ref text) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_drops_lake_table_wrapper';

-- The name in the lake for a new table. The engine cannot make one that has the name of a table which the transaction drops.
CREATE OR REPLACE FUNCTION coldfront._new_lake_name(p_schema text, p_table text) RETURNS text
    LANGUAGE sql STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT n || CASE WHEN coldfront._drops_lake_table(coldfront._table_ref(coldfront._lake_name(p_schema), n)) THEN '_' || pg_current_xact_id() ELSE '' END
      FROM coldfront._lake_name(p_table) AS n;
$$;

-- The foreign table's name: schema.table, in a stable way shortened where that exceeds 63 bytes, and told apart where
-- a dot inside a name makes it ambiguous.
CREATE OR REPLACE FUNCTION coldfront._foreign_table_name(p_schema text, p_table text) RETURNS name
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN octet_length(p_schema) + octet_length(p_table) < 63 AND position('.' IN p_schema || p_table) = 0
                THEN p_schema || '.' || p_table
                ELSE left(regexp_replace(p_schema || '.' || p_table, '[^\x20-\x7e]', '_', 'g'), 46)
                     || '_' || left(md5(quote_ident(p_schema) || '.' || quote_ident(p_table)), 16) END::name;
$$;

-- Names by which the engine or PostgreSQL itself identifies rows.
CREATE OR REPLACE FUNCTION coldfront._is_reserved_column(p_name text) RETURNS boolean
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT lower(p_name) IN ('filename', 'file_row_number', 'file_index', 'rowid', 'ctid', 'tableoid', 'xmin', 'xmax', 'cmin', 'cmax');
$$;

-- A relation keeps its table in the lake when it is renamed, so the table of a free name may be another relation's.
CREATE OR REPLACE FUNCTION coldfront._refuse_used_ref(p_ref text) RETURNS void
    LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    SELECT * INTO v_entry FROM coldfront.tiered_views WHERE iceberg_table = p_ref;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: the table % in the lake holds the rows of %.%, which was renamed', p_ref,
            quote_ident(v_entry.schema_name), quote_ident(v_entry.table_name)
            USING ERRCODE = '42P07', HINT = 'Choose another name or schema.';
    END IF;
END
$$;

-- Foreign tables have the name of their relation for messages; after a rename it is told to those of a schema.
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

-- Refuses names that no relation with rows in Iceberg can have.
CREATE OR REPLACE FUNCTION coldfront._check_new_relation(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF getdatabaseencoding() <> 'UTF8' THEN
        RAISE EXCEPTION 'coldfront: cold tables need a database with encoding UTF8, this one has %', getdatabaseencoding()
            USING ERRCODE = '0A000';
    END IF;
    IF octet_length(p_table) > 63 OR octet_length(p_schema) > 63 THEN
        RAISE EXCEPTION 'coldfront: the name %.% is longer than 63 bytes', p_schema, p_table USING ERRCODE = '42622';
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
        RAISE EXCEPTION 'coldfront: the column name "%" must have 1 to 63 bytes', v_bad USING ERRCODE = '42622';
    END IF;
    SELECT min(n) INTO v_bad FROM unnest(p_names) AS n GROUP BY lower(n) HAVING count(*) > 1 LIMIT 1;
    IF v_bad IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: column "%" stands twice', v_bad
            USING ERRCODE = '42701', HINT = 'The lake does not tell names apart that differ only in case.';
    END IF;
    SELECT n INTO v_bad FROM unnest(p_names) AS n
     WHERE coldfront._is_reserved_column(n) LIMIT 1;
    IF v_bad IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: a column cannot be called "%", which identifies rows inside the engine', v_bad
            USING ERRCODE = '42939', HINT = 'Choose another name.';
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
            RAISE EXCEPTION 'coldfront: the collation % of column "%" does not exist', v_column."collation", v_column.name
                USING ERRCODE = '42704', HINT = 'Name it with its schema, and in double quotes where PostgreSQL wants them.';
        END IF;
        IF (SELECT typcollation = 0 FROM pg_type WHERE oid = to_regtype(v_column.type)) THEN
            RAISE EXCEPTION 'coldfront: column "%" cannot have a collation, because it is of type %', v_column.name, v_column.type USING ERRCODE = '42804';
        END IF;
    END LOOP;
END
$$;

CREATE OR REPLACE FUNCTION coldfront.create_iceberg_table(
    p_schema text, p_table text, p_columns jsonb, p_partition_cols text[] DEFAULT NULL) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_lake_name  text := coldfront._new_lake_name(p_schema, p_table);
    v_ref        text := coldfront._table_ref(coldfront._lake_name(p_schema), v_lake_name);
    v_foreign    name := coldfront._foreign_table_name(p_schema, p_table);
    v_names      text[];
    v_types      text[];
    v_bad        text;
    v_partition  text;
    v_storage    text;
    v_definition text;
    v_select     text;
    v_check      text;
    v_column     record;
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF p_schema IS NULL OR p_table IS NULL OR p_columns IS NULL THEN
        RAISE EXCEPTION 'coldfront: schema, table and columns must not be NULL' USING ERRCODE = '22004';
    END IF;
    PERFORM coldfront._check_new_relation(p_schema, p_table);
    PERFORM coldfront._refuse_used_ref(v_ref);
    IF jsonb_typeof(p_columns) <> 'array' OR jsonb_array_length(p_columns) = 0 THEN
        RAISE EXCEPTION 'coldfront: p_columns must be a JSON array of at least one {"name": …, "type": …}'
            USING ERRCODE = '22023';
    END IF;

    SELECT array_agg(e.value ->> 'name' ORDER BY e.ordinality), array_agg(e.value ->> 'type' ORDER BY e.ordinality)
      INTO v_names, v_types
      FROM jsonb_array_elements(p_columns) WITH ORDINALITY AS e;
    IF array_position(v_names, NULL) IS NOT NULL OR array_position(v_types, NULL) IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: every column needs a name and a type' USING ERRCODE = '22023';
    END IF;
    SELECT k INTO v_bad FROM jsonb_array_elements(p_columns) AS e, jsonb_object_keys(e) AS k
     WHERE k NOT IN ('name', 'type', 'collation', 'not_null', 'default', 'generated') LIMIT 1;
    IF v_bad IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: a column has the unknown key "%"', v_bad
            USING ERRCODE = '22023', HINT = 'Keys are name, type, collation, not_null, default and generated.';
    END IF;
    PERFORM coldfront._check_column_names(v_names);
    PERFORM coldfront._check_collations(p_columns);

    SELECT string_agg(coldfront._engine_ident(v_names[t."position"]) || ' ' || t.storage, ', ' ORDER BY t."position"),
           string_agg(format('%I', v_names[t."position"]), ', ' ORDER BY t."position"),
           string_agg(format('%I %s', v_names[t."position"], t.declared) || coalesce(' COLLATE ' || to_regcollation(c.value ->> 'collation')::text, '')
               || CASE WHEN c.value ->> 'generated' IS NOT NULL
                       THEN format(' GENERATED ALWAYS AS (%s) STORED', c.value ->> 'generated') ELSE '' END
               || CASE WHEN c.value ->> 'default' IS NOT NULL THEN format(' DEFAULT %s', c.value ->> 'default') ELSE '' END
               || CASE WHEN (c.value ->> 'not_null')::boolean THEN ' NOT NULL' ELSE '' END
               || CASE WHEN t.dimensions IS NOT NULL
                       THEN format(' CHECK (cardinality(%I) = %s)', v_names[t."position"], t.dimensions) ELSE '' END,
               ', ' ORDER BY t."position")
      INTO v_storage, v_select, v_definition
      FROM coldfront._column_types(v_names, v_types) AS t
      JOIN jsonb_array_elements(p_columns) WITH ORDINALITY AS c ON c.ordinality = t."position";

    v_partition := coldfront._partition_clause(coalesce(p_partition_cols, '{}'), v_names, v_types);
    PERFORM coldfront._claim_iceberg_lock(v_ref);
    PERFORM coldfront._create_namespace(coldfront._lake_name(p_schema));
    PERFORM coldfront._note_token(v_ref);
    PERFORM coldfront._exec_iceberg_with_claim(v_ref,
        format('CREATE TABLE %s (%s)%s WITH %s', v_ref, v_storage, v_partition, coldfront._token_option(v_ref)));

    INSERT INTO coldfront.tiered_views (schema_name, table_name, iceberg_table, foreign_table, is_iceberg_only)
    VALUES (p_schema, p_table, v_ref, v_foreign, true);
    -- Default expressions are parsed under this function's search_path, so they name what they use with its schema.
    EXECUTE format('CREATE FOREIGN TABLE coldfront_cold.%I (%s) SERVER coldfront OPTIONS (namespace %L, table_name %L, relation %L)',
        v_foreign, v_definition, coldfront._lake_name(p_schema), v_lake_name, p_schema || '.' || p_table);
    FOREACH v_check IN ARRAY coldfront._partition_checks(coalesce(p_partition_cols, '{}'), v_names, v_types) LOOP
        EXECUTE format('ALTER FOREIGN TABLE coldfront_cold.%I ADD CHECK (%s)', v_foreign, v_check);
    END LOOP;
    EXECUTE format('CREATE VIEW %I.%I AS SELECT %s FROM coldfront_cold.%I', p_schema, p_table, v_select, v_foreign);
    -- INSERT finds a default behind the view by itself, UPDATE … SET c = DEFAULT does not.
    FOR v_column IN SELECT e.value ->> 'name' AS name, e.value ->> 'default' AS expression
                      FROM jsonb_array_elements(p_columns) AS e WHERE e.value ->> 'default' IS NOT NULL LOOP
        EXECUTE format('ALTER VIEW %I.%I ALTER COLUMN %I SET DEFAULT %s', p_schema, p_table, v_column.name, v_column.expression);
    END LOOP;
END
$$;
COMMENT ON FUNCTION coldfront.create_iceberg_table IS
    'Creates a table whose rows live in Iceberg, behind an ordinary view of that name';

-- With p_cascade, what depends on the relation goes too.
CREATE OR REPLACE FUNCTION coldfront._drop_relation(p_schema text, p_table text, p_purge boolean, p_cascade boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry        coldfront.tiered_views;
    v_spared       boolean;
    v_behavior     text := CASE WHEN p_cascade THEN 'CASCADE' ELSE 'RESTRICT' END;
    v_lock_timeout text := current_setting('lock_timeout');
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF p_purge IS NULL THEN
        RAISE EXCEPTION 'coldfront: p_purge must be true (stored objects go too) or false (they stay)' USING ERRCODE = '22004';
    END IF;
    SELECT * INTO v_entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: relation %.% is not registered', p_schema, p_table
            USING ERRCODE = '42P01', HINT = 'See coldfront.tiered_views; plain tables are dropped with DROP TABLE.';
    END IF;
    PERFORM coldfront._refuse_adopted(v_entry);
    IF NOT v_entry.is_iceberg_only THEN
        PERFORM coldfront._untier(v_entry, p_purge);
        RETURN;
    END IF;
    -- A drain that is under way ends soon.
    PERFORM coldfront._lock_changes(v_entry.iceberg_table, coldfront._wal_table(v_entry.iceberg_table));
    -- A request that waits for an exclusive lock while it holds the claim would stall every writer. Longer than a drain waits
    -- for what this holds, and below deadlock_timeout.
    IF v_lock_timeout = '0' THEN
        PERFORM set_config('lock_timeout', '800ms', true);
    END IF;
    PERFORM coldfront._claim_iceberg_lock(v_entry.iceberg_table);
    v_spared := coldfront._drop_spares(v_entry.iceberg_table, p_purge);
    -- Without its row the guard lets the view go.
    DELETE FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    PERFORM coldfront._let_sequences_go(v_entry.foreign_table);
    EXECUTE format('DROP VIEW %I.%I %s', p_schema, p_table, v_behavior);
    EXECUTE format('DROP FOREIGN TABLE coldfront_cold.%I %s', v_entry.foreign_table, v_behavior);
    PERFORM coldfront._drop_delta(v_entry.foreign_table, p_purge), coldfront._forget_drains(v_entry.iceberg_table);
    PERFORM set_config('lock_timeout', v_lock_timeout, true);
    IF v_spared THEN
        RAISE NOTICE 'coldfront: dropped %.%; its Iceberg table % is another database''s and stays', p_schema, p_table, v_entry.iceberg_table;
    ELSIF coldfront._drop_lake_table(v_entry.iceberg_table, p_purge) THEN
        RAISE NOTICE 'coldfront: dropped %.% and its Iceberg table; %', p_schema, p_table,
            CASE WHEN p_purge THEN 'the catalog removes the stored objects'
                 ELSE 'stored objects are left to the catalog''s own policy' END;
    ELSE
        RAISE NOTICE 'coldfront: dropped %.%; its Iceberg table % was gone from the catalog already', p_schema, p_table, v_entry.iceberg_table;
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront.drop_iceberg_table(p_schema text, p_table text, p_purge boolean) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._drop_relation(p_schema, p_table, p_purge, false);
$$;
COMMENT ON FUNCTION coldfront.drop_iceberg_table IS 'Drops a registered relation with its Iceberg table';
-- Iceberg tables that other programs made, as relations; and the way back, which leaves the table as it is.

-- The type that a column of the lake reads as, by the engine's name for its type; NULL where PostgreSQL has none for it. Iceberg
-- has one type for what are several in PostgreSQL, so p_types of adopt_iceberg_table may say more.
CREATE OR REPLACE FUNCTION coldfront._type_of_storage(p_storage text) RETURNS text
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE p_storage
               WHEN 'BOOLEAN' THEN 'boolean' WHEN 'INTEGER' THEN 'integer' WHEN 'BIGINT' THEN 'bigint' WHEN 'FLOAT' THEN 'real'
               WHEN 'DOUBLE' THEN 'double precision' WHEN 'DATE' THEN 'date' WHEN 'TIME' THEN 'time' WHEN 'TIMESTAMP' THEN 'timestamp'
               WHEN 'TIMESTAMP WITH TIME ZONE' THEN 'timestamptz' WHEN 'TIMESTAMPTZ' THEN 'timestamptz' WHEN 'VARCHAR' THEN 'text'
               WHEN 'UUID' THEN 'uuid' WHEN 'BLOB' THEN 'bytea' WHEN 'FLOAT[]' THEN 'vector'
               ELSE 'numeric' || substring(p_storage FROM '^DECIMAL(\(\d+,\d+\))$') END;
$$;

-- Columns of a table of the lake, in its order, with the types that they read as. Lists, structs and maps are nested, and read as jsonb.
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
        IF is_nested THEN
            v_own := 'jsonb';
        ELSIF v_own IS NULL THEN
            RAISE EXCEPTION 'coldfront: column "%" of % has the type %, for which PostgreSQL has none', v_column.name, p_ref, v_column.storage
                USING ERRCODE = '0A000', HINT = 'Rows of such a table can be read with coldfront.query().';
        END IF;
        name := v_column.name;
        type := coalesce(v_wanted, v_own);
        not_null := v_column.required;
        IF type <> v_own AND coldfront._type_of_storage(coldfront._iceberg_storage_type(v_wanted)) IS DISTINCT FROM v_own THEN
            RAISE EXCEPTION 'coldfront: column "%" of % has the type % and cannot read as %', v_column.name, p_ref, v_column.storage, v_wanted
                USING ERRCODE = '42846', HINT = format('Without an entry in p_types it reads as %s.', v_own);
        END IF;
        RETURN NEXT;
    END LOOP;
END
$$;

-- Refuses to change what can only be read here.
CREATE OR REPLACE FUNCTION coldfront._refuse_adopted(p_entry coldfront.tiered_views) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT p_entry.is_writable THEN
        RAISE EXCEPTION 'coldfront: %.% can only be read here', quote_ident(p_entry.schema_name), quote_ident(p_entry.table_name)
            USING ERRCODE = '25006', HINT = 'If it was adopted so: release it with coldfront.release_iceberg_table(), and adopt it with p_writable => true.';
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
    v_unknown    text;
    v_definition text;
    v_select     text;
    v_nested     text[];
    v_column     text;
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF p_schema IS NULL OR p_table IS NULL OR p_writable IS NULL THEN
        RAISE EXCEPTION 'coldfront: schema, table and p_writable must not be NULL' USING ERRCODE = '22004';
    END IF;
    SELECT * INTO v_entry FROM coldfront.tiered_views WHERE iceberg_table = v_ref;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: the Iceberg table % is %.% already', v_ref, quote_ident(v_entry.schema_name), quote_ident(v_entry.table_name)
            USING ERRCODE = '42710', HINT = 'coldfront.release_iceberg_table() lets it go.';
    END IF;
    PERFORM coldfront._check_new_relation(p_schema, p_table);
    SELECT array_agg(c.name), array_agg(c.type), array_agg(c.not_null), coalesce(array_agg(c.name) FILTER (WHERE c.is_nested), '{}')
      INTO v_names, v_types, v_required, v_nested
      FROM coldfront._lake_columns(v_ref, coalesce(p_types, '{}')) AS c;
    SELECT k INTO v_unknown FROM jsonb_object_keys(p_types) AS k WHERE k <> ALL (v_names) LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: % has no column "%" for p_types', v_ref, v_unknown USING ERRCODE = '42703';
    END IF;
    PERFORM coldfront._check_column_names(v_names);
    IF p_writable THEN
        v_obstacle := coalesce(coldfront._lake_obstacle(v_ref), 'has lists, structs or maps: ' || nullif(array_to_string(v_nested, ', '), ''));
        IF v_obstacle IS NOT NULL THEN
            RAISE EXCEPTION 'coldfront: % cannot be written here, because it %', v_ref, v_obstacle
                USING ERRCODE = '0A000', HINT = 'Without p_writable it can be adopted, to read.';
        END IF;
        IF coldfront._is_foreign(v_ref, coldfront._lake_token(v_ref)) THEN
            RAISE EXCEPTION 'coldfront: % cannot be written here, because another database archives to it', v_ref
                USING ERRCODE = '55000', HINT = 'Release it there with coldfront.release_iceberg_table(), or adopt it here without p_writable, to read. '
                    'If that database is gone: remove the table''s property coldfront.owner with any Iceberg client.';
        END IF;
    END IF;
    SELECT string_agg(quote_ident(v_names[t."position"]), ', ' ORDER BY t."position"),
           string_agg(format('%I %s', v_names[t."position"], t.declared) || CASE WHEN v_required[t."position"] THEN ' NOT NULL' ELSE '' END
               || CASE WHEN t.dimensions IS NOT NULL THEN format(' CHECK (cardinality(%I) = %s)', v_names[t."position"], t.dimensions) ELSE '' END,
               ', ' ORDER BY t."position")
      INTO v_select, v_definition FROM coldfront._column_types(v_names, v_types) AS t;
    INSERT INTO coldfront.tiered_views (schema_name, table_name, iceberg_table, foreign_table, is_iceberg_only, is_writable, table_uuid)
    VALUES (p_schema, p_table, v_ref, v_foreign, true, p_writable, coldfront._lake_uuid(v_ref));
    EXECUTE format('CREATE FOREIGN TABLE coldfront_cold.%I (%s) SERVER coldfront OPTIONS (namespace %L, table_name %L, relation %L, padded ''true'')',
        v_foreign, v_definition, v_namespace, p_table, p_schema || '.' || p_table);
    FOREACH v_column IN ARRAY v_nested LOOP
        EXECUTE format('ALTER FOREIGN TABLE coldfront_cold.%I ALTER COLUMN %I OPTIONS (ADD nested ''true'')', v_foreign, v_column);
    END LOOP;
    FOREACH v_column IN ARRAY coldfront._lake_misplaced(v_ref) LOOP
        EXECUTE format('ALTER FOREIGN TABLE coldfront_cold.%I ALTER COLUMN %I OPTIONS (ADD misplaced ''true'')', v_foreign, v_column);
    END LOOP;
    EXECUTE format('CREATE VIEW %I.%I AS SELECT %s FROM coldfront_cold.%I', p_schema, p_table, v_select, v_foreign);
    IF NOT p_writable THEN
        PERFORM coldfront._make_read_only(v_foreign);
    END IF;
END
$$;
COMMENT ON FUNCTION coldfront.adopt_iceberg_table IS 'Makes an Iceberg table that exists already a relation, to read or also to write';

CREATE OR REPLACE FUNCTION coldfront.release_iceberg_table(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    PERFORM coldfront._reject_on_standby();
    SELECT * INTO v_entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: relation %.% is not registered', quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '42P01', HINT = 'See coldfront.tiered_views.';
    END IF;
    IF NOT v_entry.is_iceberg_only THEN
        RAISE EXCEPTION 'coldfront: relation %.% is tiered, and its Iceberg table has some of its rows only', quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '0A000', HINT = 'coldfront-archiver restore brings its cold rows back.';
    END IF;
    IF coldfront._delta(v_entry.foreign_table) IS NOT NULL THEN
        PERFORM coldfront.set_write_path(p_schema, p_table, 'lake');
    END IF;
    PERFORM coldfront._disown(v_entry.iceberg_table);
    -- Without its row the guard lets the view go.
    DELETE FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    PERFORM coldfront._let_sequences_go(v_entry.foreign_table);
    EXECUTE format('DROP VIEW %I.%I', p_schema, p_table);
    EXECUTE format('DROP FOREIGN TABLE coldfront_cold.%I', v_entry.foreign_table);
END
$$;
COMMENT ON FUNCTION coldfront.release_iceberg_table IS 'Removes a relation from PostgreSQL; its Iceberg table stays as it is, with all rows';
-- The write path wal: rows that were written lately stand in a heap table, the relation's delta, and a drain moves them to
-- the lake. See extension/src/delta.

CREATE SCHEMA IF NOT EXISTS coldfront_delta;
COMMENT ON SCHEMA coldfront_delta IS 'ColdFront: rows of cold relations that are not in the lake yet';
GRANT USAGE, CREATE ON SCHEMA coldfront_delta TO coldfront_admin;

CREATE OR REPLACE FUNCTION coldfront._drain(p_foreign_table oid) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_drain_wrapper';

CREATE OR REPLACE FUNCTION coldfront._has_rows(p_delta oid) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_has_rows_wrapper';

-- What waits in a delta, since when, and how many drains took how long since the server started.
CREATE OR REPLACE FUNCTION coldfront._delta_status(p_delta oid, OUT rows bigint, OUT bytes bigint, OUT since timestamptz, OUT drains bigint,
                                                   OUT seconds double precision) RETURNS SETOF record
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_delta_status_wrapper';

-- Drains that failed since the last one that worked; no row if there is none.
CREATE OR REPLACE FUNCTION coldfront._failing_drains(p_delta oid, OUT drains bigint, OUT since timestamptz, OUT cause text) RETURNS SETOF record
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_failing_drains_wrapper';

-- The same in words. Rows that are gone keep nobody busy.
CREATE OR REPLACE FUNCTION coldfront._drain_trouble(p_delta regclass) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('no drain has worked since %s (%s failed): %s', date_trunc('second', since), drains, cause)
      FROM coldfront._failing_drains(p_delta) WHERE coldfront._has_rows(p_delta);
$$;

-- Open transactions that have changed or locked rows, which keeps a drain waiting.
CREATE OR REPLACE FUNCTION coldfront._drain_held_up_by(p_ref text) RETURNS integer[]
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT array_agg(pid ORDER BY pid) FROM pg_locks
     WHERE locktype = 'advisory' AND database = 0 AND objsubid = 1 AND mode = 'ShareLock' AND granted
       AND hashtextextended('coldfront_rows:' || p_ref, 0) = (classid::bigint << 32 | objid::bigint);
$$;

-- What a drain leaves if PostgreSQL fails after the lake has committed. A table of the same name may come later.
CREATE OR REPLACE FUNCTION coldfront._forget_drains(p_ref text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_forget_drains_wrapper';

-- Whether the lake was drained by another server than this one, or than the one that it is a copy of was then; and taking that
-- for a drain of this one.
CREATE OR REPLACE FUNCTION coldfront._is_behind(p_ref text) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_is_behind_wrapper';
CREATE OR REPLACE FUNCTION coldfront._catch_up(p_ref text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_catch_up_wrapper';

-- Plans of a relation depend on whether it has a delta.
CREATE OR REPLACE FUNCTION coldfront._forget_plans(p_foreign_table oid) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_forget_plans_wrapper';

-- The delta of a foreign table; NULL if its relation is on the path lake.
CREATE OR REPLACE FUNCTION coldfront._delta(p_foreign_table name) RETURNS regclass
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT to_regclass(format('coldfront_delta.%I', p_foreign_table));
$$;

-- What a column's definition needs for its collation.
CREATE OR REPLACE FUNCTION coldfront._collate(p_type oid, p_collation oid) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN typcollation <> p_collation THEN format(' COLLATE %s', p_collation::regcollation) ELSE '' END FROM pg_type WHERE oid = p_type;
$$;

-- Columns of a relation behind its first ones, with their types as a delta has them.
CREATE OR REPLACE FUNCTION coldfront._delta_columns(p_relation regclass, p_behind integer, OUT name name, OUT type text, OUT "position" smallint) RETURNS SETOF record
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT a.attname, format_type(a.atttypid, a.atttypmod) || coldfront._collate(a.atttypid, a.attcollation), a.attnum
      FROM pg_attribute AS a
     WHERE a.attrelid = p_relation AND a.attnum > p_behind AND NOT a.attisdropped;
$$;

CREATE OR REPLACE FUNCTION coldfront._create_delta(p_foreign_table name) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_columns text := (SELECT string_agg(format('%I %s', name, type), ', ' ORDER BY "position")
                         FROM coldfront._delta_columns(format('coldfront_cold.%I', p_foreign_table)::regclass, 0));
    v_owner   regrole := (SELECT relowner FROM pg_class WHERE oid = format('coldfront_cold.%I', p_foreign_table)::regclass);
BEGIN
    -- Most rows stay for seconds, and each scan of the relation reads the whole delta.
    EXECUTE format('CREATE TABLE coldfront_delta.%I (rowid bigint GENERATED BY DEFAULT AS IDENTITY, filename text, file_row_number bigint, %s) USING heap
                    WITH (autovacuum_vacuum_scale_factor = 0, autovacuum_vacuum_threshold = 5000)', p_foreign_table, v_columns);
    -- A row of the files is replaced or deleted once.
    EXECUTE format('CREATE UNIQUE INDEX ON coldfront_delta.%I (file_row_number, filename) WHERE filename IS NOT NULL', p_foreign_table);
    -- A publication of all tables has it, and has to remove its rows elsewhere too.
    EXECUTE format('ALTER TABLE coldfront_delta.%I REPLICA IDENTITY FULL', p_foreign_table);
    -- A superuser, or a statement of the owner's that runs with the rights of one, makes it for the owner.
    IF pg_has_role(v_owner, 'MEMBER') THEN
        EXECUTE format('ALTER TABLE coldfront_delta.%I OWNER TO %s', p_foreign_table, v_owner);
    END IF;
END
$$;

-- Drops a delta, if there is one. The guard keeps one that has rows, unless they are to go too.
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

-- Refuses what would leave rows of a delta behind.
CREATE OR REPLACE FUNCTION coldfront._refuse_undrained(p_foreign_table name, p_relation text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._has_rows(coldfront._delta(p_foreign_table)) THEN
        RAISE EXCEPTION 'coldfront: % has cold rows that are not in the lake yet', p_relation
            USING ERRCODE = '55000', HINT = format('SELECT coldfront.drain(%L) brings them there.', p_relation);
    END IF;
END
$$;

-- The columns of a tiered relation have changed, and those of its delta follow. The relation is locked.
CREATE OR REPLACE FUNCTION coldfront._renew_delta(p_foreign_table name, p_ref text, p_relation text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._delta(p_foreign_table) IS NOT NULL THEN
        PERFORM coldfront._refuse_undrained(p_foreign_table, p_relation);
        PERFORM coldfront._note_cutover(p_ref, pg_current_xact_id()::xid::text::bigint);
        PERFORM coldfront._drop_delta(p_foreign_table, false);
        PERFORM coldfront._create_delta(p_foreign_table);
    END IF;
END
$$;

-- The way back to the path lake. Nobody else uses the relation.
CREATE OR REPLACE FUNCTION coldfront._leave_wal(p_foreign_table name, p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._drain(format('coldfront_cold.%I', p_foreign_table)::regclass);
    -- A snapshot from before would miss the rows in both places.
    PERFORM coldfront._note_cutover(p_ref, pg_current_xact_id()::xid::text::bigint);
    PERFORM coldfront._drop_delta(p_foreign_table, false);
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
        RAISE EXCEPTION 'coldfront: "%" is not a write path', p_path USING ERRCODE = '22023', HINT = 'There are lake and wal.';
    END IF;
    SELECT * INTO v_entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: relation %.% is not registered', quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '42P01', HINT = 'See coldfront.tiered_views.';
    END IF;
    PERFORM coldfront._refuse_adopted(v_entry);
    v_foreign := format('coldfront_cold.%I', v_entry.foreign_table)::regclass;
    PERFORM coldfront._lock_relation(v_foreign);
    IF (p_path = 'wal') = (coldfront._delta(v_entry.foreign_table) IS NOT NULL) THEN
        RETURN;
    END IF;
    IF p_path = 'wal' THEN
        PERFORM coldfront._create_delta(v_entry.foreign_table);
    ELSE
        PERFORM coldfront._leave_wal(v_entry.foreign_table, v_entry.iceberg_table);
    END IF;
    PERFORM coldfront._forget_plans(v_foreign);
    -- Other servers follow: see publish_relation.
    UPDATE coldfront.tiered_views SET iceberg_table = iceberg_table WHERE iceberg_table = v_entry.iceberg_table;
END
$$;
COMMENT ON FUNCTION coldfront.set_write_path IS
    'Says where rows of a relation are written: to the lake with each COMMIT (lake), or to PostgreSQL first and to the lake in larger steps (wal)';

CREATE OR REPLACE FUNCTION coldfront.drain(p_relation regclass) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    PERFORM coldfront._reject_on_standby();
    SELECT v.* INTO v_entry FROM coldfront.tiered_views AS v
      JOIN pg_class AS c ON c.relname = v.table_name JOIN pg_namespace AS n ON n.oid = c.relnamespace AND n.nspname = v.schema_name
     WHERE c.oid = p_relation;
    IF coldfront._delta(v_entry.foreign_table) IS NULL THEN
        RAISE EXCEPTION 'coldfront: relation % is not on the write path wal, so there is nothing to drain', p_relation
            USING ERRCODE = '55000', HINT = 'See coldfront.set_write_path().';
    END IF;
    IF NOT coldfront._has_rows(coldfront._delta(v_entry.foreign_table)) THEN
        RETURN 0;
    END IF;
    PERFORM coldfront._refuse_foreign(v_entry.iceberg_table);
    RETURN coldfront._drain(format('coldfront_cold.%I', v_entry.foreign_table)::regclass);
END
$$;
COMMENT ON FUNCTION coldfront.drain IS
    'Moves the rows of a relation on the write path wal that are not in the lake yet there; returns how many there were';

-- Keeps writers from changing rows of a table until the transaction ends, and tells whether a delta has changes of rows of the
-- files, which it knows by where they stand.
CREATE OR REPLACE FUNCTION coldfront._lock_changes(p_ref text, p_foreign_table oid) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_lock_changes_wrapper';

CREATE OR REPLACE FUNCTION coldfront._wal_table(p_ref text) RETURNS regclass
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('coldfront_cold.%I', foreign_table)::regclass FROM coldfront.tiered_views
     WHERE iceberg_table = p_ref AND coldfront._delta(foreign_table) IS NOT NULL;
$$;

-- For who is going to replace files of a table: brings such changes to the lake, and then keeps them from coming.
CREATE OR REPLACE FUNCTION coldfront._drain_changes(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._lock_changes(p_ref, coldfront._wal_table(p_ref)) THEN
        PERFORM coldfront._drain(coldfront._wal_table(p_ref));
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._keep_places(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._lock_changes(p_ref, coldfront._wal_table(p_ref)) THEN
        RAISE EXCEPTION 'coldfront: rows of the Iceberg table % were changed that are not in the lake yet', p_ref
            USING ERRCODE = '55006', HINT = 'Try again; coldfront.drain() brings them there.';
    END IF;
END
$$;

-- Relations whose delta may have rows, by name; for the background worker, which keeps no lock of them.
CREATE OR REPLACE FUNCTION coldfront._due_drains() RETURNS SETOF text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- The worker comes by anyway.
    PERFORM coldfront._merge_relations();
    RETURN QUERY SELECT format('%I.%I', schema_name, table_name) FROM coldfront.tiered_views WHERE pg_relation_size(coldfront._delta(foreign_table)) > 0;
END
$$;

-- In a copy of the database that takes the place of the original: rows that waited when it was made are in the lake since, maybe
-- changed or deleted. So they go to an ordinary table, where somebody can look at them.
CREATE OR REPLACE FUNCTION coldfront._put_aside(p_schema text, p_table text, p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_foreign regclass := coldfront._wal_table(p_ref);
    v_delta   regclass;
    v_aside   text;
BEGIN
    IF v_foreign IS NULL OR NOT coldfront._is_behind(p_ref) THEN
        RETURN;
    END IF;
    PERFORM coldfront._lock_relation(v_foreign);
    v_delta := coldfront._delta((SELECT relname FROM pg_class WHERE oid = v_foreign));
    IF coldfront._has_rows(v_delta) THEN
        v_aside := format('%I.%I', p_schema, left(p_table, 40) || to_char(now(), '"_aside_"YYYYMMDDHH24MISS'));
        EXECUTE format('CREATE TABLE %s USING heap AS SELECT * FROM %s', v_aside, v_delta);
        EXECUTE format('TRUNCATE %s', v_delta);
        RAISE NOTICE 'coldfront: rows of %.% that waited for the lake are in % now', quote_ident(p_schema), quote_ident(p_table), v_aside
            USING HINT = 'The lake has those that waited when this copy was made. Look for later ones, and drop the table.';
    END IF;
    PERFORM coldfront._catch_up(p_ref);
END
$$;

-- All deltas, for the metrics: see Delta in common/src/frame.rs.
CREATE OR REPLACE FUNCTION coldfront._delta_report(OUT relation text, OUT rows bigint, OUT bytes bigint, OUT since double precision,
                                                   OUT holders bigint, OUT drains bigint, OUT seconds double precision) RETURNS SETOF record
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT v.schema_name || '.' || v.table_name, d.rows, d.bytes, extract(epoch FROM d.since)::double precision,
           CASE WHEN d.rows > 0 THEN cardinality(coldfront._drain_held_up_by(v.iceberg_table))::bigint END, d.drains, d.seconds
      FROM coldfront.tiered_views AS v, coldfront._delta_status(coldfront._delta(v.foreign_table)) AS d;
$$;
-- CREATE TABLE … USING iceberg: PostgreSQL makes an ordinary table first, so that LIKE, serial, defaults and AS SELECT mean what
-- they always do, and that becomes a relation whose rows live in Iceberg, on the write path wal.

-- So that default_table_access_method can name it. No table ever has it: its handler refuses.
CREATE OR REPLACE FUNCTION coldfront._iceberg_method(internal) RETURNS table_am_handler
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'coldfront_iceberg_method';
DO $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_am WHERE amname = 'iceberg') THEN
        CREATE ACCESS METHOD iceberg TYPE TABLE HANDLER coldfront._iceberg_method;
    END IF;
END
$$;

-- Sequences that belong to columns of a relation, as those of serial ones do.
CREATE OR REPLACE FUNCTION coldfront._sequences_of(p_relation regclass) RETURNS TABLE (sequence regclass, "column" name)
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT s.oid::regclass, a.attname FROM pg_depend AS d JOIN pg_class AS s ON s.oid = d.objid AND s.relkind = 'S'
      JOIN pg_attribute AS a ON a.attrelid = d.refobjid AND a.attnum = d.refobjsubid
     WHERE d.refobjid = p_relation AND d.classid = 'pg_class'::regclass AND d.refclassid = 'pg_class'::regclass AND d.deptype = 'a';
$$;

-- The error for a part that such a relation cannot have.
CREATE OR REPLACE FUNCTION coldfront._refuse_part(p_relation text, p_part text) RETURNS void
    LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE EXCEPTION 'coldfront: table % cannot have %, because its rows live in Iceberg', p_relation, p_part
        USING ERRCODE = '0A000', HINT = CASE WHEN p_part IN ('a primary key', 'a unique constraint')
            THEN 'Leave it out; a column of type bigserial numbers rows. For a program that always declares keys, SET coldfront.unchecked_keys = on.'
            ELSE 'Leave it out; a column of type bigserial numbers rows.' END;
END
$$;

-- Refuses what such a relation cannot have, of a table that is made into one or has its shape. p_name is for the message. Keys are
-- let pass where somebody asked for it: nothing checks them.
CREATE OR REPLACE FUNCTION coldfront._refuse_for_iceberg(p_relation regclass, p_name text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_what text;
BEGIN
    SELECT CASE contype WHEN 'p' THEN 'a primary key' WHEN 'u' THEN 'a unique constraint' WHEN 'f' THEN 'a foreign key' ELSE 'an exclusion constraint' END
      INTO v_what FROM pg_constraint
     WHERE conrelid = p_relation AND (contype IN ('f', 'x') OR contype IN ('p', 'u') AND NOT current_setting('coldfront.unchecked_keys')::boolean)
     ORDER BY contype LIMIT 1;
    IF v_what IS NULL THEN
        SELECT 'the identity column ' || quote_ident(attname) || ' GENERATED ALWAYS' INTO v_what FROM pg_attribute WHERE attrelid = p_relation AND attidentity = 'a' LIMIT 1;
    END IF;
    IF v_what IS NOT NULL THEN
        PERFORM coldfront._refuse_part(p_name, v_what);
    END IF;
END
$$;

-- Makes of columns GENERATED BY DEFAULT AS IDENTITY what bigserial makes. The comment on the sequence tells what it was.
CREATE OR REPLACE FUNCTION coldfront._identity_to_serial(p_relation regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_item record;
BEGIN
    FOR v_item IN SELECT a.attname, format('%I.%I', n.nspname, c.relname) AS name, format_type(s.seqtypid, NULL) AS type, s.*
                    FROM pg_attribute AS a
                    JOIN pg_depend AS d ON (d.refclassid, d.refobjid, d.refobjsubid, d.classid, d.deptype) = ('pg_class'::regclass, a.attrelid, a.attnum, 'pg_class'::regclass, 'i')
                    JOIN pg_sequence AS s ON s.seqrelid = d.objid JOIN pg_class AS c ON c.oid = d.objid JOIN pg_namespace AS n ON n.oid = c.relnamespace
                   WHERE a.attrelid = p_relation AND a.attidentity = 'd' LOOP
        EXECUTE format('ALTER TABLE %s ALTER COLUMN %I DROP IDENTITY', p_relation, v_item.attname);
        EXECUTE format('CREATE SEQUENCE %s AS %s INCREMENT %s MINVALUE %s MAXVALUE %s START %s CACHE %s %s OWNED BY %s.%I', v_item.name, v_item.type, v_item.seqincrement,
            v_item.seqmin, v_item.seqmax, v_item.seqstart, v_item.seqcache, CASE WHEN v_item.seqcycle THEN 'CYCLE' ELSE 'NO CYCLE' END, p_relation, v_item.attname);
        EXECUTE format('COMMENT ON SEQUENCE %s IS %L', v_item.name, 'Numbers an identity column.');
        -- Who may insert needs no right on an identity column's sequence.
        EXECUTE format('GRANT USAGE ON SEQUENCE %s TO PUBLIC', v_item.name);
        EXECUTE format('ALTER TABLE %s ALTER COLUMN %I SET DEFAULT nextval(%L)', p_relation, v_item.attname, v_item.name);
    END LOOP;
END
$$;

-- What LIKE does for an identity column and not for a serial one: a new table has a sequence of its own.
CREATE OR REPLACE FUNCTION coldfront._copied_to_identity(p_relation regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_column name;
BEGIN
    FOR v_column IN SELECT a.attname FROM pg_attrdef AS d JOIN pg_attribute AS a ON a.attrelid = d.adrelid AND a.attnum = d.adnum
                      JOIN pg_depend AS p ON p.classid = 'pg_attrdef'::regclass AND p.objid = d.oid AND p.refclassid = 'pg_class'::regclass
                     WHERE d.adrelid = p_relation AND obj_description(p.refobjid, 'pg_class') = 'Numbers an identity column.' LOOP
        EXECUTE format('ALTER TABLE %s ALTER COLUMN %I DROP DEFAULT', p_relation, v_column);
        EXECUTE format('ALTER TABLE %s ALTER COLUMN %I SET NOT NULL', p_relation, v_column);
        EXECUTE format('ALTER TABLE %s ALTER COLUMN %I ADD GENERATED BY DEFAULT AS IDENTITY', p_relation, v_column);
    END LOOP;
END
$$;

-- Makes the relation in place of the table. Returns what its owner has to run then: rows are moved with no other rights, since
-- that runs what users wrote.
CREATE OR REPLACE FUNCTION coldfront._become_iceberg(p_relation regclass, p_partition_by text[]) RETURNS text[]
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_owner    name := (SELECT pg_get_userbyid(relowner) FROM pg_class WHERE oid = p_relation);
    v_schema   name;
    v_table    name;
    v_heap     name := 'coldfront_' || p_relation::oid;
    v_columns  jsonb;
    v_given    text;
    v_foreign  name;
    v_item     record;
    v_is_given boolean := v_owner <> current_user;
    v_has_rows boolean;
    v_left     text[] := '{}';
BEGIN
    IF v_is_given THEN
        PERFORM coldfront._refuse_running_code(p_relation, p_relation::text);
    END IF;
    SELECT n.nspname, c.relname INTO v_schema, v_table FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace WHERE c.oid = p_relation;
    SELECT jsonb_agg(jsonb_strip_nulls(jsonb_build_object('name', a.attname, 'type', format_type(a.atttypid, a.atttypmod),
                         'collation', c."collation", 'not_null', nullif(a.attnotnull, false),
                         CASE WHEN a.attgenerated = '' THEN 'default' ELSE 'generated' END, pg_get_expr(d.adbin, d.adrelid))) ORDER BY a.attnum),
           string_agg(quote_ident(a.attname), ', ' ORDER BY a.attnum) FILTER (WHERE a.attgenerated = '')
      INTO v_columns, v_given
      FROM coldfront._columns(p_relation) AS c JOIN pg_attribute AS a ON a.attrelid = p_relation AND a.attname = c.name
      LEFT JOIN pg_attrdef AS d ON d.adrelid = a.attrelid AND d.adnum = a.attnum;
    EXECUTE format('ALTER TABLE %s RENAME TO %I', p_relation, v_heap);
    -- Sequences of serial columns stay.
    FOR v_item IN SELECT * FROM coldfront._sequences_of(p_relation) LOOP
        EXECUTE format('ALTER SEQUENCE %s OWNED BY NONE', v_item.sequence);
        v_left := v_left || format('ALTER SEQUENCE %s OWNED BY %I.%I.%I', v_item.sequence, v_schema, v_table, v_item."column");
    END LOOP;
    PERFORM coldfront.create_iceberg_table(v_schema, v_table, coalesce(v_columns, '[]'), p_partition_by);
    SELECT foreign_table INTO v_foreign FROM coldfront.tiered_views WHERE schema_name = v_schema AND table_name = v_table;
    FOR v_item IN SELECT conname, pg_get_constraintdef(oid) AS definition FROM pg_constraint WHERE conrelid = p_relation AND contype = 'c' ORDER BY conname LOOP
        EXECUTE format('ALTER FOREIGN TABLE coldfront_cold.%I ADD CONSTRAINT %I %s', v_foreign, v_item.conname, v_item.definition);
    END LOOP;
    IF v_is_given THEN
        EXECUTE format('ALTER FOREIGN TABLE coldfront_cold.%I OWNER TO %I', v_foreign, v_owner);
        -- Default privileges are those of the owner, which the heap table has, and not of whoever runs this.
        FOR v_item IN SELECT DISTINCT coldfront._grantee(a.grantee) AS name FROM pg_class AS c, aclexplode(c.relacl) AS a
                       WHERE c.oid = format('coldfront_cold.%I', v_foreign)::regclass AND a.grantee <> c.relowner LOOP
            EXECUTE format('REVOKE ALL ON coldfront_cold.%I FROM %s', v_foreign, v_item.name);
        END LOOP;
        PERFORM coldfront._copy_properties(p_relation, format('%I.%I', v_schema, v_table)::regclass);
    END IF;
    -- The lake has the table from COMMIT on; rows can be written to PostgreSQL before.
    PERFORM coldfront.set_write_path(v_schema, v_table, 'wal');
    EXECUTE format('SELECT EXISTS (SELECT FROM %I.%I)', v_schema, v_heap) INTO v_has_rows;
    v_left := format('DROP TABLE %I.%I', v_schema, v_heap) || v_left;
    RETURN CASE WHEN v_has_rows THEN format('INSERT INTO %I.%I (%s) SELECT %s FROM %I.%I', v_schema, v_table, v_given, v_given, v_schema, v_heap) || v_left
                ELSE v_left END;
END
$$;

-- Before a relation is dropped: sequences of its serial columns go with the view, and the foreign table uses them.
CREATE OR REPLACE FUNCTION coldfront._let_sequences_go(p_foreign_table name) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_column name;
BEGIN
    FOR v_column IN SELECT a.attname FROM pg_attrdef AS d JOIN pg_attribute AS a ON a.attrelid = d.adrelid AND a.attnum = d.adnum
                     WHERE d.adrelid = format('coldfront_cold.%I', p_foreign_table)::regclass AND a.attgenerated = ''
                       AND EXISTS (SELECT FROM pg_depend AS p JOIN pg_class AS c ON c.oid = p.refobjid AND c.relkind = 'S'
                                    WHERE p.classid = 'pg_attrdef'::regclass AND p.objid = d.oid) LOOP
        EXECUTE format('ALTER FOREIGN TABLE coldfront_cold.%I ALTER COLUMN %I DROP DEFAULT', p_foreign_table, v_column);
    END LOOP;
END
$$;
-- Engine SQL for administrators: it is run as it stands.

CREATE OR REPLACE FUNCTION coldfront.raw_query(query text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'raw_query_wrapper';
COMMENT ON FUNCTION coldfront.raw_query IS 'Runs engine SQL in this transaction and shows its rows in a notice';

CREATE OR REPLACE FUNCTION coldfront.query(query text) RETURNS SETOF jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'query_wrapper';
COMMENT ON FUNCTION coldfront.query IS 'Rows of an engine query; r[''col''] is a column';

CREATE OR REPLACE FUNCTION coldfront.iceberg_scan(table_name text) RETURNS SETOF jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'iceberg_scan_wrapper';
COMMENT ON FUNCTION coldfront.iceberg_scan IS 'Rows of an Iceberg table named like ice.namespace.table; r[''col''] is a column';

-- The same by the names that pg_duckdb gives them, unless it is there itself.
DO $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_depend AS d JOIN pg_catalog.pg_extension AS e ON e.oid = d.refobjid AND e.extname = 'coldfront'
                    WHERE d.classid = 'pg_catalog.pg_namespace'::pg_catalog.regclass AND d.objid = pg_catalog.to_regnamespace('duckdb')
                      AND d.refclassid = 'pg_catalog.pg_extension'::pg_catalog.regclass) THEN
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
-- Writers of several servers take turns at a cold table (docs/bakery.md). The rows travel by logical replication, where an error
-- would stop it: so nothing here has a unique key, what fires on the other side raises nothing, and a server changes its own rows
-- only. It does so on the loopback, a connection to itself, and never in the transaction that applies others' changes.

CREATE TABLE IF NOT EXISTS coldfront.claims (
    iceberg_table text COLLATE "C" NOT NULL,
    ticket        bigint NOT NULL,
    node          smallint NOT NULL,
    -- First ticket of the transaction, which may claim several tables.
    transaction   bigint NOT NULL,
    pid           integer NOT NULL,
    -- It did not wait for a silent peer.
    is_ahead      boolean NOT NULL DEFAULT false,
    -- Transactions that wait for this one on its own server.
    holds_up      bigint[] NOT NULL DEFAULT '{}'
);
ALTER TABLE coldfront.claims REPLICA IDENTITY FULL;
CREATE INDEX IF NOT EXISTS claims_ticket ON coldfront.claims (ticket);
COMMENT ON TABLE coldfront.claims IS 'Transactions of all servers of the mesh that write a cold table, or wait for it';

CREATE TABLE IF NOT EXISTS coldfront.claim_acks (
    iceberg_table text COLLATE "C" NOT NULL,
    ticket        bigint NOT NULL,
    -- Who acks.
    node          smallint NOT NULL,
    is_taken_back boolean NOT NULL DEFAULT false
);
ALTER TABLE coldfront.claim_acks REPLICA IDENTITY FULL;
CREATE INDEX IF NOT EXISTS claim_acks_ticket ON coldfront.claim_acks (ticket);
COMMENT ON TABLE coldfront.claim_acks IS 'Servers that let a claim go first';

-- Lost in a crash: then who waits asks again.
CREATE UNLOGGED TABLE IF NOT EXISTS coldfront.deferred_acks (
    iceberg_table text COLLATE "C" NOT NULL,
    ticket        bigint NOT NULL
);
COMMENT ON TABLE coldfront.deferred_acks IS 'Claims of others that wait for one of this server';

-- Peers that were waited for in vain, and the last sign of life they had given.
CREATE UNLOGGED TABLE IF NOT EXISTS coldfront.silent_peers (
    node smallint NOT NULL,
    sign bigint NOT NULL
);

-- The highest ticket that this server has seen of any server.
CREATE SEQUENCE IF NOT EXISTS coldfront.highest_ticket;

CREATE OR REPLACE FUNCTION coldfront._bakery_armed() RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_bakery_armed_wrapper';
COMMENT ON FUNCTION coldfront._bakery_armed IS 'Whether writers of this server wait for those of others; raises where a setting for it is missing';

-- Whoever may run it is whoever coldfront.loopback_dsn names.
CREATE OR REPLACE FUNCTION coldfront._loopback(p_sql text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_loopback_wrapper';
COMMENT ON FUNCTION coldfront._loopback IS 'Runs a statement in a transaction of its own; returns the first column of its first row';

CREATE OR REPLACE FUNCTION coldfront._node_of(p_ticket bigint) RETURNS integer
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '_node_of_wrapper';

-- What runs on the loopback.
CREATE OR REPLACE FUNCTION coldfront._insert_claim(p_ref text, p_transaction bigint, p_pid integer) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_insert_claim_wrapper';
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

-- The end of a transaction can take in no rows, not even an empty one.
CREATE OR REPLACE PROCEDURE coldfront._release(p_ref text, p_ticket bigint)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$ SELECT coldfront._release_claim(p_ref, p_ticket) $$;

CREATE OR REPLACE FUNCTION coldfront._forget_claim(p_ticket bigint) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    -- Nobody waits for this to be on disk.
    SELECT set_config('synchronous_commit', 'off', true);
    DELETE FROM coldfront.claim_acks WHERE ticket = p_ticket;
    DELETE FROM coldfront.deferred_acks WHERE ticket = p_ticket;
$$;

-- A claim of another server has arrived, or asks again.
CREATE OR REPLACE FUNCTION coldfront._on_claim_apply() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._bakery_armed() THEN
        PERFORM coldfront._loopback(format('SELECT coldfront._answer_claim(%L, %s)', NEW.iceberg_table, NEW.ticket));
    END IF;
    RETURN NULL;
EXCEPTION WHEN OTHERS THEN
    RAISE WARNING 'coldfront: server % waits for its turn at %, and this one cannot answer: %', NEW.node, NEW.iceberg_table, SQLERRM
        USING HINT = 'It asks again each second.';
    RETURN NULL;
END
$$;

-- A claim of another server is gone, and what this one had to say to it.
CREATE OR REPLACE FUNCTION coldfront._on_claim_release() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._bakery_armed() THEN
        PERFORM coldfront._loopback(format('SELECT coldfront._forget_claim(%s)', OLD.ticket));
    END IF;
    RETURN NULL;
EXCEPTION WHEN OTHERS THEN
    RAISE WARNING 'coldfront: acks to a claim of server % stay behind: %', OLD.node, SQLERRM;
    RETURN NULL;
END
$$;

-- Acks go to all servers, but are for one.
CREATE OR REPLACE FUNCTION coldfront._on_ack_apply() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._node_of(NEW.ticket) = coldfront._node() THEN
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
-- The servers of a mesh: each publishes its claims, and subscribes to those of each peer. The slot that a peer has here is called
-- coldfront_<database>_<its number>, the subscription to it coldfront_<its number>. Whatever makes them is committed at once, on
-- the loopback: a slot waits for all transactions that have written, and two servers that join each other would do so for ever.

-- Names of peers by number. Each server has its own.
CREATE TABLE IF NOT EXISTS coldfront.mesh_servers (
    node smallint PRIMARY KEY,
    name text NOT NULL UNIQUE
);
COMMENT ON TABLE coldfront.mesh_servers IS 'The other servers that write the same cold tables';

-- This server's number, zero for none.
CREATE OR REPLACE FUNCTION coldfront._node() RETURNS integer
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', '_node_wrapper';

-- Runs a statement on a server; returns the first column of its first row.
CREATE OR REPLACE FUNCTION coldfront._remote(p_dsn text, p_sql text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_remote_wrapper';

CREATE OR REPLACE FUNCTION coldfront._slot_name(p_node integer) RETURNS name
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('coldfront_%s_%s', oid, p_node)::name FROM pg_database WHERE datname = current_database();
$$;

-- The subscription to each peer, and the slot that it has here.
CREATE OR REPLACE FUNCTION coldfront._mesh_links(OUT node integer, OUT subscription oid, OUT is_enabled boolean, OUT slot name)
    RETURNS SETOF record LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT substr(s.subname, 11)::integer, s.oid, s.subenabled, l.slot_name
      FROM pg_subscription AS s JOIN pg_database AS d ON d.oid = s.subdbid AND d.datname = current_database()
      LEFT JOIN pg_replication_slots AS l ON l.slot_name = format('coldfront_%s_%s', d.oid, substr(s.subname, 11))
     WHERE s.subname ~ '^coldfront_\d+$';
$$;

-- The peers that hear of this server's claims and are heard here. A sign of life means something only by its changes.
CREATE OR REPLACE FUNCTION coldfront._mesh_peers(OUT node integer, OUT sign bigint, OUT is_gone boolean) RETURNS SETOF record
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT m.node, (extract(epoch FROM coalesce(r.reply_time, l.inactive_since)) * 1000000)::bigint,
           NOT l.active AND l.inactive_since < clock_timestamp() - current_setting('coldfront.peer_alive_window_ms')::interval
      FROM coldfront._mesh_links() AS m JOIN pg_replication_slots AS l ON l.slot_name = m.slot
      LEFT JOIN pg_stat_replication AS r ON r.pid = l.active_pid
     WHERE m.is_enabled;
$$;

CREATE OR REPLACE FUNCTION coldfront.ensure_replicated() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF current_setting('wal_level') <> 'logical' THEN
        RAISE EXCEPTION 'coldfront: servers that share cold tables need wal_level = logical'
            USING ERRCODE = '55000', HINT = 'Set it in postgresql.conf and restart the server.';
    END IF;
    IF NOT EXISTS (SELECT FROM pg_publication WHERE pubname = 'coldfront_claims') THEN
        -- From now on others may change the rows that these changes name.
        PERFORM coldfront._drain_changes(iceberg_table) FROM coldfront.tiered_views WHERE coldfront._delta(foreign_table) IS NOT NULL;
        CREATE PUBLICATION coldfront_claims FOR TABLE coldfront.claims;
    END IF;
    IF NOT EXISTS (SELECT FROM pg_publication WHERE pubname = 'coldfront_news') THEN
        -- Each server removes them by itself.
        CREATE PUBLICATION coldfront_news FOR TABLE coldfront.claim_acks, coldfront.mesh_relations (iceberg_table, version, description)
            WITH (publish = 'insert');
    END IF;
    -- Raises if a setting is missing.
    PERFORM coldfront._bakery_armed();
    PERFORM coldfront._publish_relation(iceberg_table) FROM coldfront.tiered_views;
END
$$;
COMMENT ON FUNCTION coldfront.ensure_replicated IS 'Publishes what the servers of a mesh tell each other';

-- What a server says of itself to one that wants to join it.
CREATE OR REPLACE FUNCTION coldfront._introduce() RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object('node', coldfront._node(), 'warehouse', current_setting('coldfront.warehouse'),
        'ticket', (SELECT last_value FROM coldfront.highest_ticket),
        'identity', format('%s %s', coldfront._database_id(current_database()), pg_postmaster_start_time()));
$$;

-- A new slot for a peer that subscribes; one that it had before would bring what is long past.
CREATE OR REPLACE FUNCTION coldfront._make_slot(p_node integer) RETURNS name
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_slot name := coldfront._slot_name(p_node);
BEGIN
    PERFORM pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = v_slot;
    PERFORM pg_create_logical_replication_slot(v_slot, 'pgoutput');
    RETURN v_slot;
END
$$;

-- The rest of mesh_join on this side, committed at once.
CREATE OR REPLACE FUNCTION coldfront._mesh_join_here(p_node integer, p_name text, p_dsn text, p_slot text, p_ticket bigint) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront.ensure_replicated();
    DELETE FROM coldfront.mesh_servers WHERE node = p_node OR name = p_name;
    INSERT INTO coldfront.mesh_servers (node, name) VALUES (p_node, p_name);
    -- No claim of this server may come before those that the other one has let through.
    PERFORM setval('coldfront.highest_ticket', greatest(last_value, p_ticket)) FROM coldfront.highest_ticket;
    IF p_slot IS NULL THEN
        EXECUTE format('ALTER SUBSCRIPTION coldfront_%s CONNECTION %L', p_node, p_dsn);
        EXECUTE format('ALTER SUBSCRIPTION coldfront_%s ENABLE', p_node);
    ELSE
        EXECUTE format('CREATE SUBSCRIPTION coldfront_%s CONNECTION %L PUBLICATION coldfront_claims, coldfront_news '
            'WITH (create_slot = false, slot_name = %L, copy_data = false, origin = none, streaming = off)', p_node, p_dsn, p_slot);
    END IF;
END
$$;

-- Raises if another server that answers has this number.
CREATE OR REPLACE FUNCTION coldfront._refuse_taken_node(p_node integer, p_name text, p_identity text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_known record;
    v_other jsonb;
BEGIN
    SELECT m.name, s.subconninfo INTO v_known FROM coldfront.mesh_servers AS m
      JOIN coldfront._mesh_links() AS l ON l.node = m.node JOIN pg_subscription AS s ON s.oid = l.subscription WHERE m.node = p_node;
    IF NOT FOUND THEN
        RETURN;
    END IF;
    BEGIN
        v_other := coldfront._remote(v_known.subconninfo, 'SELECT coldfront._introduce()');
    EXCEPTION WHEN OTHERS THEN
        RETURN; -- its place is free
    END;
    IF v_other ->> 'identity' <> p_identity AND (v_other ->> 'node')::integer = p_node THEN
        RAISE EXCEPTION 'coldfront: coldfront.node is % on server %, as on server %', p_node, quote_ident(p_name), quote_ident(v_known.name)
            USING ERRCODE = '55000', HINT = 'Give each server a number of its own, 1 to 1023.';
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront.mesh_join(p_name text, p_dsn text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_self jsonb := coldfront._introduce();
    v_peer jsonb;
    v_node integer;
    v_slot text;
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF coalesce(btrim(p_name), '') = '' OR p_dsn IS NULL THEN
        RAISE EXCEPTION 'coldfront: a server needs a name and a dsn' USING ERRCODE = '22004';
    END IF;
    IF coldfront._node() = 0 OR current_setting('coldfront.loopback_dsn') = '' THEN
        RAISE EXCEPTION 'coldfront: % is not set', CASE WHEN coldfront._node() = 0 THEN 'coldfront.node' ELSE 'coldfront.loopback_dsn' END
            USING ERRCODE = '55000', HINT = 'Each server needs both: a number of its own from 1 to 1023, and a connection to itself.';
    END IF;
    IF current_setting('coldfront.lakekeeper_endpoint') = '' THEN
        RAISE EXCEPTION 'coldfront: this server has an embedded lake, which no other one can write'
            USING ERRCODE = '0A000', HINT = 'Servers that share tables need an Iceberg REST catalog: see coldfront.lakekeeper_endpoint.';
    END IF;
    v_peer := coldfront._remote(p_dsn, 'SELECT coldfront._introduce()');
    IF v_peer ->> 'identity' = v_self ->> 'identity' THEN
        RETURN;
    END IF;
    v_node := v_peer ->> 'node';
    IF v_node IN (0, coldfront._node()) THEN
        RAISE EXCEPTION 'coldfront: coldfront.node is % on server %', CASE v_node WHEN 0 THEN 'not set' ELSE v_node || ', as here,' END, quote_ident(p_name)
            USING ERRCODE = '55000', HINT = 'Give each server a number of its own, 1 to 1023.';
    END IF;
    IF v_peer ->> 'warehouse' <> v_self ->> 'warehouse' THEN
        RAISE EXCEPTION 'coldfront: server % has another warehouse: %, not %', quote_ident(p_name), v_peer ->> 'warehouse', v_self ->> 'warehouse'
            USING ERRCODE = '55000', HINT = 'Servers of a mesh share their lake: see coldfront.warehouse.';
    END IF;
    PERFORM coldfront._refuse_taken_node(v_node, p_name, v_peer ->> 'identity');
    PERFORM coldfront._remote(p_dsn, 'SELECT coldfront.ensure_replicated()');
    IF NOT EXISTS (SELECT FROM coldfront._mesh_links() AS m WHERE m.node = v_node) THEN
        v_slot := coldfront._remote(p_dsn, format('SELECT coldfront._make_slot(%s)', coldfront._node()));
    END IF;
    PERFORM coldfront._loopback(format('SELECT coldfront._mesh_join_here(%s, %L, %L, %L, %s)', v_node, p_name, p_dsn, v_slot, v_peer ->> 'ticket'));
    PERFORM coldfront._loopback(format('SELECT coldfront._set_storage_secrets(%L)', coldfront._remote(p_dsn, 'SELECT coldfront._all_secrets()')));
    PERFORM coldfront._loopback(format('SELECT coldfront._take_relations(%L)', coldfront._remote(p_dsn, 'SELECT coldfront._all_relations()')));
END
$$;
COMMENT ON FUNCTION coldfront.mesh_join IS
    'Lets this server hear of another one that writes the same cold tables; to be called on each server for each other one, the call for itself does nothing';

-- Ends what this server has of a peer. `DROP SUBSCRIPTION` removes the slot there, and fails where the peer is gone.
CREATE OR REPLACE FUNCTION coldfront._mesh_part(p_node integer) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM coldfront._mesh_links() AS m WHERE m.node = p_node) THEN
        BEGIN
            PERFORM coldfront._loopback(format('DROP SUBSCRIPTION coldfront_%s', p_node));
        EXCEPTION WHEN OTHERS THEN
            PERFORM coldfront._loopback(format('ALTER SUBSCRIPTION coldfront_%s DISABLE', p_node));
            PERFORM coldfront._loopback(format('ALTER SUBSCRIPTION coldfront_%s SET (slot_name = NONE)', p_node));
            PERFORM coldfront._loopback(format('DROP SUBSCRIPTION coldfront_%s', p_node));
            RAISE WARNING 'coldfront: server % does not answer, and keeps a slot for this one', p_node
                USING HINT = 'If it comes back, call coldfront.mesh_leave() there with the name of this server.';
        END;
    END IF;
    DELETE FROM coldfront.claims WHERE node = p_node;
    DELETE FROM coldfront.mesh_servers WHERE node = p_node;
END
$$;

CREATE OR REPLACE FUNCTION coldfront.mesh_leave(p_name text DEFAULT NULL) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_peer record;
BEGIN
    IF p_name IS NOT NULL AND NOT EXISTS (SELECT FROM coldfront.mesh_servers WHERE name = p_name) THEN
        RAISE EXCEPTION 'coldfront: there is no server %', quote_ident(p_name) USING ERRCODE = '42704', HINT = 'See coldfront.mesh_status().';
    END IF;
    FOR v_peer IN SELECT m.node, s.subconninfo FROM coldfront.mesh_servers AS m
                    LEFT JOIN coldfront._mesh_links() AS l ON l.node = m.node LEFT JOIN pg_subscription AS s ON s.oid = l.subscription
                   WHERE m.name = p_name OR p_name IS NULL LOOP
        BEGIN
            -- The other way first: it removes the slot that the peer has here.
            PERFORM coldfront._remote(v_peer.subconninfo, format('SELECT coldfront._mesh_part(%s)', coldfront._node()));
        EXCEPTION WHEN OTHERS THEN
            NULL; -- said below, where it matters
        END;
        PERFORM coldfront._mesh_part(v_peer.node);
        PERFORM pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_name = coldfront._slot_name(v_peer.node);
    END LOOP;
    IF NOT EXISTS (SELECT FROM coldfront._mesh_links()) THEN
        DROP PUBLICATION IF EXISTS coldfront_claims, coldfront_news;
    END IF;
END
$$;
COMMENT ON FUNCTION coldfront.mesh_leave IS 'Parts this server from another one, or from all';

CREATE OR REPLACE FUNCTION coldfront.mesh_status()
    RETURNS TABLE (node integer, name text, last_reply timestamptz, lag_bytes bigint, writers bigint, trouble text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT n.node, n.name, r.reply_time, pg_wal_lsn_diff(pg_current_wal_flush_lsn(), l.confirmed_flush_lsn)::bigint,
           (SELECT count(*) FROM coldfront.claims AS c WHERE c.node = n.node),
           CASE WHEN n.node = coldfront._node() THEN NULL
                WHEN m.slot IS NULL THEN 'it has not joined this server: call coldfront.mesh_join() there'
                WHEN NOT l.active THEN format('it has not been connected since %s', l.inactive_since)
                WHEN NOT m.is_enabled THEN 'the subscription to it is disabled'
                WHEN w.pid IS NULL THEN 'this server does not reach it: see the log'
                WHEN EXISTS (SELECT FROM coldfront._mesh_peers() AS p JOIN coldfront.silent_peers AS s USING (node, sign) WHERE p.node = n.node)
                THEN 'it does not answer' END
      FROM (SELECT s.node::integer, s.name FROM coldfront.mesh_servers AS s UNION ALL SELECT coldfront._node(), 'this server') AS n
      LEFT JOIN coldfront._mesh_links() AS m ON m.node = n.node
      LEFT JOIN pg_replication_slots AS l ON l.slot_name = m.slot
      LEFT JOIN pg_stat_replication AS r ON r.pid = l.active_pid
      LEFT JOIN pg_stat_subscription AS w ON w.subid = m.subscription AND w.worker_type = 'apply'
     ORDER BY 1;
$$;
COMMENT ON FUNCTION coldfront.mesh_status IS 'The servers that write the same cold tables, and what is wrong with them';
-- Sequences of serial columns on the servers of a mesh. Each server numbers by itself, so that INSERT waits for none: the one where
-- the column was made from 1 on, the others from their number times a million millions.

-- What others have to know of the sequences that belong to a relation.
CREATE OR REPLACE FUNCTION coldfront._describe_sequences(p_relation regclass) RETURNS jsonb
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (SELECT jsonb_agg(jsonb_build_object('schema', n.nspname, 'name', c.relname, 'column', s."column", 'type', format_type(q.seqtypid, NULL),
                                 'grants', coldfront._grants(s.sequence)) ORDER BY s."column", c.relname)
              FROM coldfront._sequences_of(p_relation) AS s JOIN pg_sequence AS q ON q.seqrelid = s.sequence
              JOIN pg_class AS c ON c.oid = s.sequence JOIN pg_namespace AS n ON n.oid = c.relnamespace);
END
$$;

-- Makes those that are missing, before the relation is made; and keeps the others, which went with it otherwise.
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
            RAISE EXCEPTION 'column "%" is numbered by the sequence %, whose type % has no room for numbers of each server', v_is ->> 'column', v_name, v_is ->> 'type'
                USING ERRCODE = '55000';
        END IF;
    END LOOP;
END
$$;

-- Gives them back to the relation that was made, with its owner and their privileges; returns roles that are missing.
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
        v_missing := v_missing || coldfront._agree_on_grants(v_name, v_is -> 'grants');
        EXECUTE format('ALTER SEQUENCE %s OWNED BY NONE', v_name);
        EXECUTE format('ALTER SEQUENCE %s OWNER TO %I', v_name, (SELECT pg_get_userbyid(relowner) FROM pg_class WHERE oid = v_view));
        EXECUTE format('ALTER SEQUENCE %s OWNED BY %s.%I', v_name, v_view, v_is ->> 'column');
    END LOOP;
    RETURN v_missing;
END
$$;
-- Cold relations appear on every server of a mesh. The server where one is made, changed or dropped publishes what it is, as a whole,
-- and each other one makes its own the same. The latest state wins, by a number that grows across all servers.

CREATE TABLE IF NOT EXISTS coldfront.mesh_relations (
    iceberg_table text COLLATE "C" NOT NULL,
    version       bigint NOT NULL,
    -- NULL: it was dropped.
    description   jsonb,
    -- Why this server does not have it so; NULL if it has. Who tells the others does not send this column.
    trouble       text DEFAULT 'the change has just arrived'
);
ALTER TABLE coldfront.mesh_relations REPLICA IDENTITY FULL;
CREATE INDEX IF NOT EXISTS mesh_relations_iceberg_table ON coldfront.mesh_relations (iceberg_table);
COMMENT ON TABLE coldfront.mesh_relations IS 'Cold relations as the servers of the mesh have told each other';

-- A number above all that this server has seen.
CREATE OR REPLACE FUNCTION coldfront._new_ticket() RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_new_ticket_wrapper';

-- Privileges on a relation or its columns, as GRANT has them.
CREATE OR REPLACE FUNCTION coldfront._grants(p_relation regclass) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_agg(DISTINCT jsonb_build_object('role', coalesce(r.rolname, 'public'), 'is_public', g.grantee = 0, 'column', g.name,
                                                          'privilege', g.privilege_type, 'may_grant', g.is_grantable)), '[]')
      FROM (SELECT NULL::name AS name, a.* FROM pg_class AS c, aclexplode(c.relacl) AS a WHERE c.oid = p_relation AND a.grantee <> c.relowner
            UNION ALL SELECT t.attname, a.* FROM pg_attribute AS t, aclexplode(t.attacl) AS a WHERE t.attrelid = p_relation AND NOT t.attisdropped) AS g
      LEFT JOIN pg_roles AS r ON r.oid = g.grantee;
$$;

-- What other servers have of a tiered relation: its cold rows, to read.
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
               'grants', (SELECT coalesce(jsonb_agg(g), '[]') FROM jsonb_array_elements(coldfront._grants(v_view)) AS g WHERE g ->> 'privilege' = 'SELECT'),
               'options', (SELECT string_agg(format('%I %L', o.option_name, o.option_value), ', ') FROM pg_options_to_table(f.ftoptions) AS o),
               'columns', (SELECT string_agg(format('%I %s', a.attname, format_type(a.atttypid, a.atttypmod))
                                      || coalesce((SELECT format(' OPTIONS (%s)', string_agg(format('%I %L', o.option_name, o.option_value), ', '))
                                                     FROM pg_options_to_table(a.attfdwoptions) AS o HAVING count(*) > 0), '')
                                      || coldfront._collate(a.atttypid, a.attcollation), ', ' ORDER BY a.attnum)
                             FROM pg_attribute AS a WHERE a.attrelid = v_cold AND a.attnum > 0 AND NOT a.attisdropped),
               'query', format('SELECT %s FROM coldfront_cold.%I WHERE %I < %L::%s',
                            (SELECT string_agg(quote_ident(a.attname), ', ' ORDER BY a.attnum) FROM pg_attribute AS a
                              WHERE a.attrelid = v_view AND a.attnum > 0 AND NOT a.attisdropped),
                            p_entry.foreign_table, v_key.key_column, v_cutoff, v_key.key_type))
              FROM pg_class AS c, pg_foreign_table AS f WHERE c.oid = v_view AND f.ftrelid = v_cold AND v_cutoff IS NOT NULL);
END
$$;

-- What a relation is; NULL if there is none.
CREATE OR REPLACE FUNCTION coldfront._describe_relation(p_ref text) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object('schema', t.schema_name, 'table', t.table_name, 'foreign_table', t.foreign_table, 'is_writable', t.is_writable,
               'table_uuid', t.table_uuid, 'write_path', CASE WHEN coldfront._delta(t.foreign_table) IS NULL THEN 'lake' ELSE 'wal' END,
               'tokens', (SELECT to_jsonb(k.tokens) FROM coldfront.lake_token AS k WHERE k.iceberg_table = p_ref),
               'owner', pg_get_userbyid(v.relowner), 'grants', coldfront._grants(v.oid), 'query', pg_get_viewdef(v.oid),
               'options', (SELECT string_agg(format('%I %L', o.option_name, o.option_value), ', ') FROM pg_options_to_table(f.ftoptions) AS o),
               'columns', (SELECT string_agg(format('%I %s', a.attname, format_type(a.atttypid, a.atttypmod))
                                      || coalesce((SELECT format(' OPTIONS (%s)', string_agg(format('%I %L', o.option_name, o.option_value), ', '))
                                                     FROM pg_options_to_table(a.attfdwoptions) AS o HAVING count(*) > 0), '')
                                      || coldfront._collate(a.atttypid, a.attcollation)
                                      || CASE WHEN a.attgenerated <> '' THEN format(' GENERATED ALWAYS AS (%s) STORED', pg_get_expr(d.adbin, d.adrelid))
                                              WHEN a.atthasdef THEN format(' DEFAULT %s', pg_get_expr(d.adbin, d.adrelid)) ELSE '' END
                                      || CASE WHEN a.attnotnull THEN ' NOT NULL' ELSE '' END, ', ' ORDER BY a.attnum)
                             FROM pg_attribute AS a LEFT JOIN pg_attrdef AS d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
                            WHERE a.attrelid = f.ftrelid AND a.attnum > 0 AND NOT a.attisdropped),
               'checks', (SELECT string_agg(format(', CONSTRAINT %I %s', n.conname, pg_get_constraintdef(n.oid)), '' ORDER BY n.conname)
                            FROM pg_constraint AS n WHERE n.conrelid = f.ftrelid AND n.contype = 'c'),
               'defaults', (SELECT jsonb_object_agg(a.attname, pg_get_expr(d.adbin, d.adrelid))
                              FROM pg_attrdef AS d JOIN pg_attribute AS a ON a.attrelid = d.adrelid AND a.attnum = d.adnum WHERE d.adrelid = v.oid),
               'sequences', coldfront._describe_sequences(v.oid),
               'maintenance', (SELECT to_jsonb(m) - '{schema_name,table_name}'::text[] FROM coldfront.maintenance_config AS m
                                WHERE (m.schema_name, m.table_name) = (t.schema_name, t.table_name)))
      FROM coldfront.tiered_views AS t
      JOIN pg_foreign_table AS f ON f.ftrelid = to_regclass(format('coldfront_cold.%I', t.foreign_table))
      JOIN pg_class AS v ON v.oid = to_regclass(format('%I.%I', t.schema_name, t.table_name))
     WHERE t.iceberg_table = p_ref AND t.is_iceberg_only
    UNION ALL SELECT coldfront._describe_cold_rows(t) FROM coldfront.tiered_views AS t WHERE t.iceberg_table = p_ref AND NOT t.is_iceberg_only;
$$;

-- Rows that wait on a server have to find their columns again, whatever these are called elsewhere by then.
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

-- Whether a relation has other columns or constraints here than on other servers, or is gone there.
CREATE OR REPLACE FUNCTION coldfront._is_behind_news(p_ref text) RETURNS boolean
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- These change nothing about its rows.
    v_aside text[] := '{owner,grants,table_uuid,write_path,sequences,tokens,maintenance}';
    v_news  jsonb := (SELECT description FROM coldfront.mesh_relations WHERE iceberg_table = p_ref ORDER BY version DESC LIMIT 1);
BEGIN
    RETURN v_news - v_aside IS DISTINCT FROM coldfront._describe_relation(p_ref) - v_aside;
END
$$;

-- What others have to know of a relation, which they know as `p_known`. What this server could not follow, by `p_trouble`, is no
-- news of its own: it would undo what others did.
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

-- Tells the others of a relation, if there are any and it is not as they know it. Whoever changes one may not see these tables.
CREATE OR REPLACE FUNCTION coldfront._publish_relation(p_ref text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_description jsonb;
    v_known       jsonb;
    v_trouble     text;
BEGIN
    IF NOT EXISTS (SELECT FROM pg_publication WHERE pubname = 'coldfront_news') THEN
        RETURN;
    END IF;
    SELECT description, trouble INTO v_known, v_trouble FROM coldfront.mesh_relations WHERE iceberg_table = p_ref ORDER BY version DESC LIMIT 1;
    IF (v_known ->> 'home')::integer <> coldfront._node() THEN
        RETURN;
    END IF;
    PERFORM coldfront._number_columns(t.foreign_table) FROM coldfront.tiered_views AS t
      WHERE t.iceberg_table = p_ref AND t.is_iceberg_only AND coldfront._delta(t.foreign_table) IS NOT NULL;
    v_description := coldfront._news_of_relation(p_ref, v_known, v_trouble);
    IF v_description IS DISTINCT FROM v_known THEN
        DELETE FROM coldfront.mesh_relations WHERE iceberg_table = p_ref;
        INSERT INTO coldfront.mesh_relations (iceberg_table, version, description, trouble)
            VALUES (p_ref, coldfront._loopback('SELECT coldfront._new_ticket()')::bigint, v_description, v_trouble);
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

-- At COMMIT: the registry changes before the relation does.
DROP TRIGGER IF EXISTS publish_relation ON coldfront.tiered_views;
CREATE CONSTRAINT TRIGGER publish_relation AFTER INSERT OR UPDATE OR DELETE ON coldfront.tiered_views
    DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION coldfront._on_registry_change();

-- GRANT and ALTER do not say which relation they were for, and are made of several steps: it is published at COMMIT, too.
CREATE OR REPLACE FUNCTION coldfront._on_relation_ddl() RETURNS event_trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM pg_publication WHERE pubname = 'coldfront_news') THEN
        UPDATE coldfront.tiered_views AS t SET iceberg_table = t.iceberg_table FROM coldfront.mesh_relations AS m
         WHERE m.iceberg_table = t.iceberg_table AND m.description IS NOT NULL AND m.description IS DISTINCT FROM coldfront._news_of_relation(t.iceberg_table, m.description, m.trouble);
    END IF;
END
$$;
DO $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_event_trigger WHERE evtname = 'coldfront_relations') THEN
        CREATE EVENT TRIGGER coldfront_relations ON ddl_command_end
            WHEN TAG IN ('GRANT', 'REVOKE', 'ALTER VIEW', 'ALTER TABLE', 'ALTER FOREIGN TABLE') EXECUTE FUNCTION coldfront._on_relation_ddl();
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._refuse_away_from_home() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE EXCEPTION 'coldfront: the cold rows of % belong to a tiered relation of server %, and can only be read here', TG_ARGV[0], TG_ARGV[1]
        USING ERRCODE = '25006', HINT = 'Write on that server.';
END
$$;

-- Removes a relation from this server, not from the lake.
CREATE OR REPLACE FUNCTION coldfront._forget_relation(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    -- Without its row the guard lets the view go.
    DELETE FROM coldfront.tiered_views WHERE iceberg_table = p_ref AND is_iceberg_only RETURNING * INTO v_entry;
    IF FOUND THEN
        PERFORM coldfront._let_sequences_go(v_entry.foreign_table);
        EXECUTE format('DROP VIEW %I.%I', v_entry.schema_name, v_entry.table_name);
        EXECUTE format('DROP FOREIGN TABLE coldfront_cold.%I', v_entry.foreign_table);
        DELETE FROM coldfront.lake_token WHERE iceberg_table = p_ref;
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._make_relation(p_ref text, p_is jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_view text := format('%I.%I', p_is ->> 'schema', p_is ->> 'table');
    v_name text;
    v_default text;
BEGIN
    EXECUTE format('CREATE SCHEMA IF NOT EXISTS %I', p_is ->> 'schema');
    INSERT INTO coldfront.tiered_views (schema_name, table_name, iceberg_table, foreign_table, is_iceberg_only, is_writable)
        VALUES (p_is ->> 'schema', p_is ->> 'table', p_ref, p_is ->> 'foreign_table', true, (p_is ->> 'is_writable')::boolean);
    IF jsonb_typeof(p_is -> 'tokens') = 'array' THEN
        INSERT INTO coldfront.lake_token (iceberg_table, tokens) SELECT p_ref, ARRAY(SELECT jsonb_array_elements_text(p_is -> 'tokens'))
            ON CONFLICT (iceberg_table) DO UPDATE SET tokens = excluded.tokens, noted_by = excluded.noted_by;
    END IF;
    EXECUTE format('CREATE FOREIGN TABLE coldfront_cold.%I (%s%s) SERVER coldfront OPTIONS (%s)',
        p_is ->> 'foreign_table', p_is ->> 'columns', p_is ->> 'checks', p_is ->> 'options');
    EXECUTE format('CREATE VIEW %s AS %s', v_view, p_is ->> 'query');
    IF p_is ? 'home' THEN
        EXECUTE format('CREATE TRIGGER read_only BEFORE INSERT OR UPDATE OR DELETE ON coldfront_cold.%I FOR EACH STATEMENT
            EXECUTE FUNCTION coldfront._refuse_away_from_home(%L, %L)', p_is ->> 'foreign_table', v_view, p_is ->> 'home');
        EXECUTE format('COMMENT ON VIEW %s IS %L', v_view, format('Cold rows, to read, of a tiered relation of server %s', p_is ->> 'home'));
    ELSIF NOT (p_is ->> 'is_writable')::boolean THEN
        PERFORM coldfront._make_read_only((p_is ->> 'foreign_table')::name);
    END IF;
    FOR v_name, v_default IN SELECT * FROM jsonb_each_text(nullif(p_is -> 'defaults', 'null')) LOOP
        PERFORM coldfront._unguarded(format('ALTER VIEW %s ALTER COLUMN %I SET DEFAULT %s', v_view, v_name, v_default));
    END LOOP;
    IF jsonb_typeof(p_is -> 'maintenance') = 'object' THEN
        INSERT INTO coldfront.maintenance_config SELECT (jsonb_populate_record(NULL::coldfront.maintenance_config,
            p_is -> 'maintenance' || jsonb_build_object('schema_name', p_is ->> 'schema', 'table_name', p_is ->> 'table'))).*;
    END IF;
END
$$;

-- Grants and revokes what it takes for a relation or sequence to have the privileges of `p_grants`; returns roles that are missing.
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

-- Owner and privileges, of the roles that this server has; returns the others.
CREATE OR REPLACE FUNCTION coldfront._grant_relation(p_is jsonb) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_view    text := format('%I.%I', p_is ->> 'schema', p_is ->> 'table');
    v_missing text[];
BEGIN
    IF EXISTS (SELECT FROM pg_roles WHERE rolname = p_is ->> 'owner') THEN
        IF (SELECT pg_get_userbyid(relowner) FROM pg_class WHERE oid = v_view::regclass) <> p_is ->> 'owner' THEN
            EXECUTE format('ALTER VIEW %s OWNER TO %I', v_view, p_is ->> 'owner');
            EXECUTE format('ALTER FOREIGN TABLE coldfront_cold.%I OWNER TO %I', p_is ->> 'foreign_table', p_is ->> 'owner');
            EXECUTE format('ALTER TABLE IF EXISTS coldfront_delta.%I OWNER TO %I', p_is ->> 'foreign_table', p_is ->> 'owner');
        END IF;
    ELSE
        v_missing := ARRAY[p_is ->> 'owner'];
    END IF;
    v_missing := v_missing || coldfront._agree_on_grants(v_view, p_is -> 'grants') || coldfront._own_described_sequences(p_is);
    RETURN 'there is no role ' || (SELECT string_agg(DISTINCT quote_ident(m), ', ') FROM unnest(v_missing) AS m);
END
$$;

-- The default of a column for rows that were there before it, NULL if that runs functions of users: who follows news may do all.
CREATE OR REPLACE FUNCTION coldfront._own_default(p_relation regclass, p_column smallint) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT pg_get_expr(d.adbin, d.adrelid) FROM pg_attrdef AS d JOIN pg_attribute AS a ON a.attrelid = d.adrelid AND a.attnum = d.adnum
     WHERE d.adrelid = p_relation AND d.adnum = p_column AND a.attgenerated = ''
       AND NOT EXISTS (SELECT FROM pg_depend AS u LEFT JOIN pg_type AS t ON u.refclassid = 'pg_type'::regclass AND t.oid = u.refobjid
                        WHERE u.classid = 'pg_attrdef'::regclass AND u.objid = d.oid
                          AND (u.refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass) OR t.typtype <> 'e'));
$$;

-- Gives a delta the name and the columns of its relation, which was made anew; its rows stay. `p_before` has the columns of before.
CREATE OR REPLACE FUNCTION coldfront._follow_columns(p_before name, p_now name, p_columns jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_delta   text := format('coldfront_delta.%I', p_now);
    v_renamed record;
    v_changes text;
BEGIN
    IF p_before <> p_now THEN
        EXECUTE format('ALTER TABLE coldfront_delta.%I RENAME TO %I', p_before, p_now);
    END IF;
    -- Two may have taken each other's names.
    FOR v_renamed IN SELECT b.value AS before, n.value AS now, b.key AS aside FROM jsonb_each_text(p_columns) AS b
                       JOIN jsonb_each_text(coldfront._columns_by_number(p_now)) AS n USING (key) WHERE b.value <> n.value LOOP
        EXECUTE format('ALTER TABLE %s RENAME COLUMN %I TO %I', v_delta, v_renamed.before, v_renamed.aside);
    END LOOP;
    FOR v_renamed IN SELECT a.attname AS aside, n.value AS now FROM jsonb_each_text(coldfront._columns_by_number(p_now)) AS n
                       JOIN pg_attribute AS a ON a.attrelid = v_delta::regclass AND a.attname = n.key LOOP
        EXECUTE format('ALTER TABLE %s RENAME COLUMN %I TO %I', v_delta, v_renamed.aside, v_renamed.now);
    END LOOP;
    SELECT string_agg(CASE WHEN n.name IS NULL THEN format('DROP COLUMN %I', d.name)
                           WHEN d.name IS NULL THEN format('ADD COLUMN %I %s', n.name, n.type)
                               || coalesce(' DEFAULT ' || coldfront._own_default(format('coldfront_cold.%I', p_now)::regclass, n."position"), '')
                           ELSE format('ALTER COLUMN %I TYPE %s', n.name, n.type) END, ', ') INTO v_changes
      FROM coldfront._delta_columns(v_delta::regclass, 3) AS d FULL JOIN coldfront._delta_columns(format('coldfront_cold.%I', p_now)::regclass, 0) AS n USING (name)
     WHERE d.type IS DISTINCT FROM n.type;
    IF v_changes IS NOT NULL THEN
        EXECUTE format('ALTER TABLE %s %s', v_delta, v_changes);
    END IF;
END
$$;

-- Writes rows where other servers write them; returns why it does not yet. Rows that wait have to be in the lake before.
CREATE OR REPLACE FUNCTION coldfront._follow_write_path(p_ref text, p_is jsonb, p_may_drain boolean) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table name := p_is ->> 'foreign_table';
BEGIN
    IF p_is ? 'home' OR (p_is ->> 'write_path' = 'wal') = (coldfront._delta(v_table) IS NOT NULL) THEN
        RETURN NULL;
    ELSIF p_is ->> 'write_path' = 'wal' THEN
        PERFORM coldfront._create_delta(v_table);
    ELSE
        -- That waits for other servers, of which who applies their news may not.
        IF NOT p_may_drain THEN
            RETURN 'rows that were written here go to the lake first';
        END IF;
        PERFORM coldfront._lock_relation(format('coldfront_cold.%I', v_table)::regclass);
        PERFORM coldfront._leave_wal(v_table, p_ref);
    END IF;
    PERFORM coldfront._forget_plans(format('coldfront_cold.%I', v_table)::regclass);
    RETURN NULL;
END
$$;

-- Makes the relation of an Iceberg table what the latest news say. What cannot be done now is tried again by _merge_relations.
CREATE OR REPLACE FUNCTION coldfront._merge_relation(p_ref text, p_may_wait boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_is      jsonb;
    v_was     jsonb := coldfront._describe_relation(p_ref);
    v_version bigint;
    v_trouble text;
    v_columns jsonb := coldfront._columns_by_number(v_was ->> 'foreign_table');
    -- What can change without the relation being made anew.
    v_aside   text[] := '{owner,grants,table_uuid,write_path,sequences}';
BEGIN
    SELECT description, version INTO v_is, v_version FROM coldfront.mesh_relations WHERE iceberg_table = p_ref ORDER BY version DESC LIMIT 1;
    IF v_is ? 'home' AND v_was IS NOT NULL THEN
        -- It is not here what it is there.
        SELECT description INTO v_was FROM coldfront.mesh_relations
         WHERE iceberg_table = p_ref AND version < v_version AND trouble IS NULL ORDER BY version DESC LIMIT 1;
    END IF;
    DELETE FROM coldfront.mesh_relations WHERE iceberg_table = p_ref AND version < v_version;
    BEGIN
        -- Whoever reads the relation must not hold up the claims that come after this.
        PERFORM set_config('lock_timeout', CASE WHEN p_may_wait THEN '5s' ELSE '100ms' END, true);
        IF v_is ? 'home' AND v_is - v_aside - 'query' = v_was - v_aside - 'query' THEN
            -- Another cutoff.
            PERFORM coldfront._unguarded(format('CREATE OR REPLACE VIEW %I.%I AS %s', v_is ->> 'schema', v_is ->> 'table', v_is ->> 'query'));
        ELSIF v_is - v_aside IS DISTINCT FROM v_was - v_aside THEN
            PERFORM coldfront._keep_described_sequences(v_is), coldfront._forget_relation(p_ref);
            IF v_is IS NOT NULL THEN
                PERFORM coldfront._make_relation(p_ref, v_is);
            END IF;
            IF coldfront._delta(v_was ->> 'foreign_table') IS NULL THEN
                NULL;
            ELSIF v_is IS NULL THEN
                PERFORM coldfront._drop_delta(v_was ->> 'foreign_table', true), coldfront._forget_drains(p_ref);
            ELSE
                PERFORM coldfront._follow_columns(v_was ->> 'foreign_table', v_is ->> 'foreign_table', v_columns);
            END IF;
        END IF;
        IF v_is IS NOT NULL THEN
            UPDATE coldfront.tiered_views SET table_uuid = v_is ->> 'table_uuid'
             WHERE iceberg_table = p_ref AND v_is ->> 'table_uuid' IS NOT NULL AND table_uuid IS DISTINCT FROM v_is ->> 'table_uuid';
            v_trouble := coldfront._grant_relation(v_is);
            v_trouble := coalesce(coldfront._follow_write_path(p_ref, v_is, p_may_wait), v_trouble);
        END IF;
    EXCEPTION WHEN OTHERS THEN
        v_trouble := SQLERRM;
        IF NOT EXISTS (SELECT FROM coldfront.mesh_relations WHERE iceberg_table = p_ref AND trouble = v_trouble) THEN
            RAISE WARNING 'coldfront: %.% is not what it is on other servers: %', quote_ident(coalesce(v_is, v_was) ->> 'schema'),
                quote_ident(coalesce(v_is, v_was) ->> 'table'), SQLERRM USING HINT = 'It is tried again. See coldfront.mesh_relations.';
        END IF;
    END;
    UPDATE coldfront.mesh_relations SET trouble = v_trouble WHERE iceberg_table = p_ref AND trouble IS DISTINCT FROM v_trouble;
END
$$;

-- News of a relation have arrived.
CREATE OR REPLACE FUNCTION coldfront._on_relation_apply() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._merge_relation(NEW.iceberg_table, false);
    RETURN NULL;
EXCEPTION WHEN OTHERS THEN
    RAISE WARNING 'coldfront: news of % could not be followed: %', NEW.iceberg_table, SQLERRM;
    RETURN NULL;
END
$$;
CREATE OR REPLACE TRIGGER on_relation_apply AFTER INSERT ON coldfront.mesh_relations
    FOR EACH ROW EXECUTE FUNCTION coldfront._on_relation_apply();
ALTER TABLE coldfront.mesh_relations ENABLE REPLICA TRIGGER on_relation_apply;

-- Tries again what could not be done when the news came.
CREATE OR REPLACE FUNCTION coldfront._merge_relations() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM coldfront.mesh_relations WHERE trouble IS NOT NULL) THEN
        -- Nothing of it is news for others.
        PERFORM set_config('session_replication_role', 'replica', true);
        PERFORM coldfront._merge_relation(iceberg_table, true) FROM coldfront.mesh_relations WHERE trouble IS NOT NULL;
        PERFORM set_config('session_replication_role', 'origin', true);
    END IF;
END
$$;

-- All relations that a server knows, for one that joins it.
CREATE OR REPLACE FUNCTION coldfront._all_relations() RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_agg(jsonb_build_object('ref', iceberg_table, 'version', version, 'is', description)), '[]') FROM coldfront.mesh_relations;
$$;

CREATE OR REPLACE FUNCTION coldfront._take_relations(p_all jsonb) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp SET session_replication_role = replica AS $$
    -- Their trigger does the rest.
    INSERT INTO coldfront.mesh_relations (iceberg_table, version, description)
    SELECT r ->> 'ref', (r ->> 'version')::bigint, nullif(r -> 'is', 'null') FROM jsonb_array_elements(p_all) AS r
     WHERE NOT EXISTS (SELECT FROM coldfront.mesh_relations AS m WHERE m.iceberg_table = r ->> 'ref' AND m.version >= (r ->> 'version')::bigint);
$$;
-- Credentials are published to nobody. A server that joins gets those that it lacks from the one it joins, and each is told of
-- a change by its peer, over the connection string of the subscription to it.

CREATE OR REPLACE FUNCTION coldfront._all_secrets() RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_object_agg(purpose, payload), '{}') FROM coldfront.storage_secret;
$$;

-- The name keeps its arguments out of the log.
CREATE OR REPLACE FUNCTION coldfront._set_storage_secrets(p_all jsonb, p_replace boolean DEFAULT false) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._keep_secret(key, value) FROM jsonb_each(p_all)
     WHERE p_replace OR key NOT IN (SELECT purpose FROM coldfront.storage_secret);
$$;

-- Tells the other servers of a credential that was set here.
CREATE OR REPLACE FUNCTION coldfront._share_secret(p_purpose text, p_payload jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_peer record;
BEGIN
    FOR v_peer IN SELECT m.name, s.subconninfo FROM coldfront._mesh_links() AS l JOIN pg_subscription AS s ON s.oid = l.subscription
                    JOIN coldfront.mesh_servers AS m ON m.node = l.node LOOP
        BEGIN
            PERFORM coldfront._remote(v_peer.subconninfo, format('SELECT coldfront._set_storage_secrets(%L, true)', jsonb_build_object(p_purpose, p_payload)));
        EXCEPTION WHEN OTHERS THEN
            RAISE WARNING 'coldfront: server % was not told of the new credentials: %', quote_ident(v_peer.name), SQLERRM
                USING HINT = 'Set them there too.';
        END;
    END LOOP;
END
$$;
-- Tiered tables: what is configured, how far each table is archived, and what is on its way.

CREATE SCHEMA IF NOT EXISTS coldfront_archive;
COMMENT ON SCHEMA coldfront_archive IS 'ColdFront: changes captured while partitions are archived';

-- The lifecycle of each partitioned table, by name so that it means the same on every node.
CREATE TABLE IF NOT EXISTS coldfront.partition_config (
    schema_name          name NOT NULL,
    table_name           name NOT NULL,
    period               text NOT NULL CHECK (period IN ('monthly', 'weekly', 'daily', 'hourly')),
    -- Rows older than this go to Iceberg; NULL: the partitions are managed and nothing is archived.
    hot_period           interval CHECK (hot_period >= interval '0'),
    -- Rows older than this are deleted; NULL: never.
    retention_period     interval CHECK (retention_period > interval '0'),
    -- Periods ahead of the current one that have their partitions already.
    premake              integer NOT NULL DEFAULT 4 CHECK (premake BETWEEN 0 AND 1000),
    part_mode            text NOT NULL DEFAULT 'time' CHECK (part_mode IN ('time', 'id')),
    id_scheme            text CHECK (id_scheme IN ('snowflake', 'uuidv7')),
    -- Moment that a snowflake's milliseconds count from.
    id_epoch             timestamptz NOT NULL DEFAULT '2023-01-01 00:00:00+00',
    -- schema.table.column whose values each need a sub-tree, for tables LIST(key) -> RANGE(time).
    sub_partition_source text,
    -- What becomes of an expired partition of a table that has no hot period.
    expiration           text NOT NULL DEFAULT 'drop' CHECK (expiration IN ('drop', 'detach')),
    enabled              boolean NOT NULL DEFAULT true,
    created_at           timestamptz NOT NULL DEFAULT pg_catalog.now(),
    PRIMARY KEY (schema_name, table_name),
    CHECK ((part_mode = 'id') = (id_scheme IS NOT NULL))
);
COMMENT ON TABLE coldfront.partition_config IS 'Lifecycle of partitioned tables, applied by coldfront-archiver';

-- Rows with the partition column below the cutoff are cold. The literal does not depend on session settings.
CREATE TABLE IF NOT EXISTS coldfront.archive_watermark (
    schema_name      name NOT NULL,
    table_name       name NOT NULL,
    partition_column name NOT NULL,
    cutoff           text NOT NULL,
    updated_at       timestamptz NOT NULL DEFAULT pg_catalog.now(),
    PRIMARY KEY (schema_name, table_name)
);
COMMENT ON TABLE coldfront.archive_watermark IS 'Where the cold part of each tiered relation ends';

-- A range on its way to Iceberg. Rows of this table belong to this node alone.
CREATE TABLE IF NOT EXISTS coldfront.archive_attempt (
    attempt_id   bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY,
    schema_name  name NOT NULL,
    table_name   name NOT NULL,
    lower_bound  text NOT NULL,
    upper_bound  text NOT NULL,
    -- Partitions that hold the range; several in two-level trees.
    leaves       oid[] NOT NULL,
    -- watching: changes are captured; exported: Iceberg holds the range but for what was captured since;
    -- cut_over: the range is cold, its detached partitions wait for their drop.
    phase        text NOT NULL CHECK (phase IN ('watching', 'exported', 'cut_over')),
    -- The columns it was begun with.
    columns_hash text NOT NULL,
    row_count    bigint,
    snapshot_id  text,
    -- Last transaction that may have copied changes of the range; snapshots that see it see the heap as Iceberg has it.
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

-- What a dump includes has no foreign keys: its tables are restored in any order, by several sessions at a time.

-- Configuration follows a renamed relation. (An empty schema stands for none while a cutover replaces the view.)
CREATE OR REPLACE FUNCTION coldfront._follow_rename() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE coldfront.partition_config SET schema_name = NEW.schema_name, table_name = NEW.table_name
     WHERE schema_name = OLD.schema_name AND table_name = OLD.table_name;
    UPDATE coldfront.archive_watermark SET schema_name = NEW.schema_name, table_name = NEW.table_name
     WHERE schema_name = OLD.schema_name AND table_name = OLD.table_name;
    UPDATE coldfront.maintenance_config SET schema_name = NEW.schema_name, table_name = NEW.table_name
     WHERE schema_name = OLD.schema_name AND table_name = OLD.table_name;
    RETURN NULL;
END
$$;
CREATE OR REPLACE TRIGGER follow_rename AFTER UPDATE OF schema_name, table_name ON coldfront.tiered_views
    FOR EACH ROW EXECUTE FUNCTION coldfront._follow_rename();

-- What says something about the cold part goes with it.
CREATE OR REPLACE FUNCTION coldfront._follow_drop() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    DELETE FROM coldfront.lake_token WHERE iceberg_table = OLD.iceberg_table;
    DELETE FROM coldfront.archive_watermark WHERE schema_name = OLD.schema_name AND table_name = OLD.table_name;
    DELETE FROM coldfront.maintenance_config WHERE schema_name = OLD.schema_name AND table_name = OLD.table_name;
    RETURN NULL;
END
$$;
CREATE OR REPLACE TRIGGER follow_drop AFTER DELETE ON coldfront.tiered_views FOR EACH ROW EXECUTE FUNCTION coldfront._follow_drop();
-- Looking at partition trees: keys, bounds and columns. Nothing here changes anything.
-- Bounds are literals of the key's type; NULL is MINVALUE as a lower bound and MAXVALUE as an upper one.

-- The partitioned table with the heap rows of a configured or registered relation; raises if there is none.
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
            USING ERRCODE = '42809', HINT = 'Tables partitioned by RANGE on a time or on a time-ordered id can be managed.';
    END IF;
    RETURN v_oid;
END
$$;

-- A partitioned table with its partitions, and the view over it if it is tiered.
CREATE OR REPLACE FUNCTION coldfront._relations_of(p_schema text, p_table text) RETURNS oid[]
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT array_agg(relid::oid) || to_regclass(format('%I.%I', p_schema, p_table))::oid
      FROM pg_partition_tree(coldfront._hot_table(p_schema, p_table));
$$;

-- The range key: the root's own, or, below a LIST root, the one that all its children share.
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
        RAISE EXCEPTION 'coldfront: % is not partitioned by RANGE on one column, nor by LIST on one column above that', p_root
            USING ERRCODE = '0A000', HINT = 'Partition it by RANGE on a time or on a time-ordered id.';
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
                RAISE EXCEPTION 'coldfront: partition % of % is not partitioned by RANGE on the one column that all share',
                    v_child.child, p_root USING ERRCODE = '0A000', HINT = 'Two-level trees are LIST(key) -> RANGE(time).';
            END IF;
            key_column := v_child.attname;
        END LOOP;
        IF key_column IS NULL THEN
            RAISE EXCEPTION 'coldfront: % is partitioned by LIST and has no partitions yet', p_root
                USING ERRCODE = '55000', HINT = 'Create a partition for one value, partitioned by RANGE on the time, first.';
        END IF;
    END IF;
    SELECT format_type(a.atttypid, NULL) INTO key_type FROM pg_attribute a
     WHERE a.attrelid = p_root AND a.attname = key_column;
    IF key_type NOT IN ('timestamp with time zone', 'timestamp without time zone', 'date', 'bigint', 'uuid') THEN
        RAISE EXCEPTION 'coldfront: the partition column % of % has type %', quote_ident(key_column), p_root, key_type
            USING ERRCODE = '0A000', HINT = 'It must be timestamptz, timestamp, date, a bigint snowflake or a uuid of version 7.';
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

-- The live columns in order. identity: they are filled by the heap's sequence; collation: only where it is not the type's own.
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

-- Default, or what generates the column. Locks the table, which must not happen under somebody's exclusive lock on it.
CREATE OR REPLACE FUNCTION coldfront._column_expression(p_rel regclass, p_column name) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT pg_get_expr(d.adbin, d.adrelid) FROM pg_attribute a JOIN pg_attrdef d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
     WHERE a.attrelid = p_rel AND a.attname = p_column AND NOT a.attisdropped;
$$;

-- Changes when a column is added, dropped, renamed or retyped.
CREATE OR REPLACE FUNCTION coldfront._columns_hash(p_rel regclass) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
    SELECT md5(string_agg(quote_ident(name) || ' ' || type || ' ' || generated, ',' ORDER BY "position")) FROM coldfront._columns(p_rel);
$$;

-- The smallest key: the cutoff of a table of which nothing is archived.
CREATE OR REPLACE FUNCTION coldfront._key_min(p_type text) RETURNS text
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE p_type WHEN 'bigint' THEN '-9223372036854775808' WHEN 'uuid' THEN '00000000-0000-0000-0000-000000000000'
                       ELSE '-infinity' END;
$$;

-- The smallest key that a row of this moment can have.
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

-- The moment that a key stands for.
CREATE OR REPLACE FUNCTION coldfront._key_to_time(p_key text, p_type text, p_epoch timestamptz) RETURNS timestamptz
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
    SELECT CASE p_type
        WHEN 'bigint' THEN p_epoch + (p_key::bigint >> 22) * interval '1 millisecond'
        WHEN 'uuid' THEN to_timestamp(('x' || left(replace(p_key, '-', ''), 12))::bit(48)::bigint / 1000.0)
        ELSE p_key::timestamptz END;
$$;

-- The unit of date_trunc and the length of a period.
CREATE OR REPLACE FUNCTION coldfront._period_unit(p_period text) RETURNS text
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE p_period WHEN 'monthly' THEN 'month' WHEN 'weekly' THEN 'week' WHEN 'daily' THEN 'day' ELSE 'hour' END;
$$;
-- Comparing rows of the heap with rows of the lake.

-- A row's content as text, to compare heap rows with cold ones. The lake stores a negative zero as zero.
CREATE OR REPLACE FUNCTION coldfront._row_content(p_rel regclass) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'ROW(' || string_agg(CASE WHEN type IN ('real', 'double precision') THEN format('%I + %L::%s', name, 0, type)
                                     ELSE quote_ident(name) END, ', ' ORDER BY "position") || ')::text'
      FROM coldfront._columns(p_rel);
$$;

CREATE OR REPLACE FUNCTION coldfront._row_hash(p_row record) RETURNS bigint
    LANGUAGE c STABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', 'coldfront_row_hash';
COMMENT ON FUNCTION coldfront._row_hash IS 'A hash of all values of a row, as the lake stores them; it may change with the version of ColdFront';

-- Number and checksum of rows, whatever their order, for a SELECT list. Each row is hashed as one stream: hashes of columns,
-- as hash_record_extended adds them up, would not tell rows from others that have the same values in other combinations.
CREATE OR REPLACE FUNCTION coldfront._checksum(p_rel regclass, p_generated boolean DEFAULT true) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('count(*) AS rows, coalesce(sum(coldfront._row_hash(ROW(%s))), 0) AS checksum', string_agg(quote_ident(name), ', ' ORDER BY "position"))
      FROM coldfront._columns(p_rel) WHERE p_generated OR NOT generated;
$$;
-- What is refused, at registration and again at the conversion, and by which name.

-- Checks that the values of a configuration fit each other.
CREATE OR REPLACE FUNCTION coldfront._check_lifecycle(p_config coldfront.partition_config, p_key_type text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name     text := format('%I.%I', p_config.schema_name, p_config.table_name);
    v_expected text := CASE p_config.id_scheme WHEN 'snowflake' THEN 'bigint' WHEN 'uuidv7' THEN 'uuid' END;
BEGIN
    IF p_config.hot_period < interval '0' OR p_config.retention_period <= interval '0' THEN
        RAISE EXCEPTION 'coldfront: the periods of % have to be positive, not hot % and retention %',
            v_name, coalesce(p_config.hot_period::text, 'none'), coalesce(p_config.retention_period::text, 'none')
            USING ERRCODE = '22023', HINT = 'Give intervals such as 3 months; NULL stands for none.';
    END IF;
    IF p_config.premake NOT BETWEEN 0 AND 1000 THEN
        RAISE EXCEPTION 'coldfront: premake of % has to be between 0 and 1000 periods, not %', v_name, p_config.premake
            USING ERRCODE = '22023', HINT = 'Each table gets so many partitions ahead of time; the default is 4.';
    END IF;
    IF (p_config.part_mode = 'id') <> (p_config.id_scheme IS NOT NULL) THEN
        RAISE EXCEPTION 'coldfront: part_mode % of % %', p_config.part_mode, v_name,
            CASE WHEN p_config.id_scheme IS NULL THEN 'needs an id scheme' ELSE 'takes no id scheme' END
            USING ERRCODE = '22023', HINT = 'Mode id comes with scheme snowflake (bigint) or uuidv7 (uuid), mode time with none.';
    END IF;
    IF p_config.retention_period <= p_config.hot_period THEN
        RAISE EXCEPTION 'coldfront: the retention period of % (%) is not longer than its hot period (%)',
            v_name, p_config.retention_period, p_config.hot_period USING ERRCODE = '22023',
            HINT = 'Rows would be deleted before they are archived; leave the hot period out to only drop old partitions.';
    END IF;
    IF p_config.hot_period IS NOT NULL AND p_config.expiration = 'detach' THEN
        RAISE EXCEPTION 'coldfront: expiration detach is for tables without a hot period, % has one', v_name USING ERRCODE = '22023',
            HINT = 'Archived partitions are dropped once Iceberg holds their rows; expired cold rows are deleted.';
    END IF;
    IF v_expected IS NULL AND p_key_type IN ('bigint', 'uuid') THEN
        RAISE EXCEPTION 'coldfront: the partition column of % has type %, which needs part_mode id and an id scheme', v_name, p_key_type
            USING ERRCODE = '22023', HINT = 'Schemes are snowflake (bigint) and uuidv7 (uuid).';
    END IF;
    IF v_expected <> p_key_type THEN
        RAISE EXCEPTION 'coldfront: id scheme % needs a partition column of type %, the one of % has type %',
            p_config.id_scheme, v_expected, v_name, p_key_type USING ERRCODE = '22023';
    END IF;
    IF p_config.period = 'hourly' AND p_key_type = 'date' THEN
        RAISE EXCEPTION 'coldfront: the partition column of % is a date and cannot have hourly partitions', v_name USING ERRCODE = '22023';
    END IF;
END
$$;

-- What no lifecycle can manage.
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
            quote_ident(v_found.table_name) USING ERRCODE = '42710', HINT = 'Register that one, or change its lifecycle.';
    END IF;
    IF (SELECT relispartition FROM pg_class WHERE oid = p_root) THEN
        RAISE EXCEPTION 'coldfront: % is itself a partition', p_root USING ERRCODE = '0A000', HINT = 'Register the table at the top.';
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
    SELECT t.relid AS relation INTO v_found FROM pg_partition_tree(p_root) t JOIN pg_class c ON c.oid = t.relid
     WHERE pg_get_expr(c.relpartbound, c.oid) = 'DEFAULT' LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: % is a DEFAULT partition, whose rows belong to no period', v_found.relation
            USING ERRCODE = '0A000', HINT = 'Move its rows to partitions of their own and drop it.';
    END IF;
    SELECT t.relid AS relation INTO v_found
      FROM pg_partition_tree(p_root) t, (SELECT CASE WHEN v_key.list_column IS NULL THEN 1 ELSE 2 END AS depth) AS d
     WHERE t.level > d.depth OR (t.level = d.depth AND NOT t.isleaf) LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: partition % stands at the wrong level of %', v_found.relation, p_root
            USING ERRCODE = '0A000', HINT = 'Trees are RANGE(time), or LIST(key) -> RANGE(time).';
    END IF;
END
$$;

-- An object that depends on a relation's row type, which goes with the relation.
CREATE OR REPLACE FUNCTION coldfront._row_type_user(p_rel regclass) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT pg_describe_object(d.classid, d.objid, d.objsubid)
      FROM pg_depend d JOIN pg_class c ON c.reltype = d.refobjid OR EXISTS (SELECT FROM pg_type a WHERE a.oid = d.refobjid AND a.typelem = c.reltype)
     WHERE d.refclassid = 'pg_type'::regclass AND c.oid = p_rel AND d.deptype = 'n' AND d.classid <> 'pg_type'::regclass LIMIT 1;
$$;

-- Defaults and constraints are written again for the cold tier, and rows are written to it, by whoever archives or by the server
-- itself. Neither may run functions of the table's owner: the CHECK of a domain runs where a literal is read of a type that is
-- made of it; functions in generated columns and constraints run for each row, and where they are constant as soon as planned.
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
        RAISE EXCEPTION 'coldfront: a default or constraint of % uses the type %, whose checks would run for the cold tier with other rights',
            p_name, v_type USING ERRCODE = '0A000', HINT = 'Give the column the built-in type that this one is made of, or leave the default or constraint out.';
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
        RAISE EXCEPTION 'coldfront: a generated column or constraint of % calls %, which would run for the cold tier with other rights', p_name, v_function
            USING ERRCODE = '0A000', HINT = 'Let a superuser look at the function and own it: ALTER FUNCTION … OWNER TO.';
    END IF;
END
$$;

-- Foreign keys that could not be enforced for archived rows; the others are (72_tier_references.sql).
CREATE OR REPLACE FUNCTION coldfront._check_references(p_root regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_tree  oid[] := ARRAY(SELECT relid::oid FROM pg_partition_tree(p_root));
    v_found record;
BEGIN
    SELECT k.conname, k.conrelid::regclass AS relation, k.confrelid::regclass AS target, w.why INTO v_found FROM pg_constraint AS k
     CROSS JOIN LATERAL (SELECT CASE
            WHEN k.confrelid = ANY (v_tree) THEN 'archived rows have no key that it could refer to'
            WHEN k.conrelid <> p_root AND k.conparentid = 0 THEN 'it is of one partition alone'
            WHEN k.confmatchtype = 'f' THEN 'it is MATCH FULL'
            WHEN (SELECT relkind FROM pg_class WHERE oid = k.confrelid) <> 'r' OR EXISTS (SELECT FROM pg_inherits WHERE inhparent = k.confrelid)
                THEN 'that table has partitions or others that inherit from it' END) AS w (why)
     WHERE k.contype = 'f' AND (k.conrelid = ANY (v_tree) OR k.confrelid = ANY (v_tree)) AND w.why IS NOT NULL
     ORDER BY k.conparentid, k.conname LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: foreign key % of % refers to %, and could not be enforced for archived rows: %',
            quote_ident(v_found.conname), v_found.relation, v_found.target, v_found.why USING ERRCODE = '0A000', HINT = 'Drop the foreign key.';
    END IF;
END
$$;

-- What cannot have a cold part, because it would silently see, check or protect hot rows only.
CREATE OR REPLACE FUNCTION coldfront._check_tierable(p_schema text, p_table text, p_root regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name  text := format('%I.%I', p_schema, p_table);
    v_key   record := coldfront._range_key(p_root);
    v_tree  oid[] := ARRAY(SELECT relid::oid FROM pg_partition_tree(p_root));
    v_tiered boolean := EXISTS (SELECT FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table);
    v_found record;
BEGIN
    SELECT name INTO v_found FROM coldfront._columns(p_root)
     WHERE coldfront._is_reserved_column(name) LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: column % of % has a name that identifies rows inside the engine', quote_ident(v_found.name), v_name
            USING ERRCODE = '42939', HINT = 'Rename the column.';
    END IF;
    SELECT min(name::text) AS name INTO v_found FROM coldfront._columns(p_root) GROUP BY lower(name) HAVING count(*) > 1 LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: % has two columns whose names differ from % only in case', v_name, quote_ident(v_found.name)
            USING ERRCODE = '42701', HINT = 'The lake does not tell such names apart.';
    END IF;
    PERFORM coldfront._refuse_running_code(p_root, v_name);
    SELECT name INTO v_found FROM coldfront._columns(p_root) WHERE is_virtual LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: column % of % is a virtual generated column', quote_ident(v_found.name), v_name
            USING ERRCODE = '0A000', HINT = 'Make it STORED.';
    END IF;
    SELECT c.name, c.type INTO v_found
      FROM coldfront._column_types(ARRAY(SELECT name::text FROM coldfront._columns(p_root) ORDER BY "position"),
                                   ARRAY(SELECT type FROM coldfront._columns(p_root) ORDER BY "position")) AS t
      JOIN coldfront._columns(p_root) AS c ON c."position" = t."position"
     WHERE t.declared <> c.type LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: column % of % has type %, which the lake cannot give back as it is', quote_ident(v_found.name), v_name, v_found.type
            USING ERRCODE = '0A000';
    END IF;
    SELECT i.indexrelid::regclass AS relation INTO v_found FROM pg_index i
     WHERE i.indrelid = ANY (v_tree) AND (i.indisunique OR i.indisexclusion)
       AND NOT EXISTS (SELECT FROM pg_attribute a WHERE a.attrelid = i.indrelid AND a.attname = v_key.key_column
                          AND a.attnum = ANY (i.indkey::int2[])) LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: the unique index % does not cover the partition column %', v_found.relation, quote_ident(v_key.key_column)
            USING ERRCODE = '0A000', HINT = 'It could not be enforced across hot and cold rows; add the partition column to it.';
    END IF;
    PERFORM coldfront._check_references(p_root);
    SELECT conname, conrelid::regclass AS relation INTO v_found FROM pg_constraint AS c
     WHERE contype IN ('c', 'n', 'f') AND conrelid = ANY (v_tree) AND NOT convalidated
       -- PostgreSQL 18 has constraints that hold for no row.
       AND coalesce(to_jsonb(c) ->> 'conenforced', 'true') = 'true'
     ORDER BY conparentid, conname LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: constraint % of % is NOT VALID, and would be taken to hold for archived rows', quote_ident(v_found.conname), v_found.relation
            USING ERRCODE = '0A000', HINT = format('ALTER TABLE %s VALIDATE CONSTRAINT %I, or drop it.', v_found.relation, v_found.conname);
    END IF;
    SELECT p.polname AS name, p.polrelid::regclass AS relation INTO v_found FROM pg_policy p WHERE p.polrelid = ANY (v_tree) LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: policy % of % would not protect archived rows', quote_ident(v_found.name), v_found.relation
            USING ERRCODE = '0A000', HINT = 'Drop the policy, or leave the table out.';
    END IF;
    SELECT c.oid::regclass AS relation INTO v_found FROM pg_class c WHERE c.oid = ANY (v_tree) AND c.relrowsecurity LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: row security of % would not protect archived rows', v_found.relation
            USING ERRCODE = '0A000', HINT = 'Disable row level security, or leave the table out.';
    END IF;
    SELECT t.tgname AS name, t.tgrelid::regclass AS relation INTO v_found FROM pg_trigger t
     WHERE t.tgrelid = ANY (v_tree) AND NOT t.tgisinternal AND t.tgname NOT LIKE 'coldfront\_capture\_%' ORDER BY t.tgparentid LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: trigger % of % would not fire for archived rows', quote_ident(v_found.name), v_found.relation
            USING ERRCODE = '0A000', HINT = 'Drop the trigger.';
    END IF;
    SELECT r.rulename AS name, r.ev_class::regclass AS relation INTO v_found FROM pg_rewrite r WHERE r.ev_class = ANY (v_tree) LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: rule % of % would not act on archived rows', quote_ident(v_found.name), v_found.relation
            USING ERRCODE = '0A000', HINT = 'Drop the rule.';
    END IF;
    SELECT pubname AS name INTO v_found FROM pg_publication_tables
     WHERE (schemaname, tablename) = (p_schema, p_table) AND NOT v_tiered LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: publication % publishes % by this name, which would stand for a view', quote_ident(v_found.name), v_name
            USING ERRCODE = '0A000', HINT = format('Publish hot rows by the names of their partitions: ALTER PUBLICATION %I SET (publish_via_partition_root = false).', v_found.name);
    END IF;
    SELECT s.subname AS name, r.srrelid::regclass AS relation INTO v_found
      FROM pg_subscription_rel AS r JOIN pg_subscription AS s ON s.oid = r.srsubid WHERE r.srrelid = ANY (v_tree) LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: subscription % writes to %, and could not write to archived rows', quote_ident(v_found.name), v_found.relation
            USING ERRCODE = '0A000', HINT = 'Subscribe with another table, or drop the subscription.';
    END IF;
    SELECT coldfront._row_type_user(p_root) AS name INTO v_found;
    IF v_found.name IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: % uses the row type of %', v_found.name, v_name USING ERRCODE = '0A000', HINT = 'Drop it first.';
    END IF;
    SELECT c.oid::regclass AS relation INTO v_found
      FROM pg_depend d JOIN pg_rewrite r ON d.classid = 'pg_rewrite'::regclass AND r.oid = d.objid JOIN pg_class c ON c.oid = r.ev_class
     WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = p_root AND c.relkind = 'm'
       AND NOT v_tiered LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: materialized view % reads %', v_found.relation, v_name USING ERRCODE = '0A000',
            HINT = 'Drop it, and create it again after the first archive run.';
    END IF;
    -- Once the table is tiered, these name the hot table because somebody meant it.
    SELECT pg_describe_object(d.classid, d.objid, 0) AS name INTO v_found FROM pg_depend d
     WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = p_root AND NOT v_tiered
       AND (d.classid = 'pg_policy'::regclass
            OR d.classid = 'pg_rewrite'::regclass AND EXISTS (SELECT FROM pg_rewrite r WHERE r.oid = d.objid AND r.rulename <> '_RETURN')) LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: % reads %, and would see its hot rows only', v_found.name, v_name USING ERRCODE = '0A000',
            HINT = 'Drop it, and create it again after the first archive run.';
    END IF;
    SELECT pg_describe_object(d.classid, d.objid, 0) AS name, d.refobjid::regclass AS relation INTO v_found FROM pg_depend d
     WHERE d.refclassid = 'pg_class'::regclass AND d.refobjid = ANY (v_tree) AND d.refobjid <> p_root
       AND d.classid IN ('pg_policy'::regclass, 'pg_rewrite'::regclass, 'pg_proc'::regclass) LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: % depends on partition %, which goes when its rows are archived', v_found.name, v_found.relation
            USING ERRCODE = '0A000', HINT = format('Drop it, or let it read %s.', v_name);
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._check_config() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_root  regclass := coldfront._hot_table(NEW.schema_name, NEW.table_name);
    v_parts text[];
BEGIN
    PERFORM coldfront._check_tree(NEW.schema_name, NEW.table_name, v_root);
    PERFORM coldfront._check_lifecycle(NEW, (coldfront._range_key(v_root)).key_type);
    IF NEW.sub_partition_source IS NOT NULL THEN
        v_parts := parse_ident(NEW.sub_partition_source);
        IF cardinality(v_parts) <> 3 OR NOT EXISTS (
            SELECT FROM pg_attribute WHERE attrelid = to_regclass(format('%I.%I', v_parts[1], v_parts[2])) AND attname = v_parts[3]) THEN
            RAISE EXCEPTION 'coldfront: sub_partition_source "%" is not an existing schema.table.column', NEW.sub_partition_source
                USING ERRCODE = '22023';
        END IF;
        IF (coldfront._range_key(v_root)).list_column IS NULL THEN
            RAISE EXCEPTION 'coldfront: %.% is not partitioned by LIST, so it takes no sub_partition_source',
                quote_ident(NEW.schema_name), quote_ident(NEW.table_name) USING ERRCODE = '22023';
        END IF;
    END IF;
    IF NEW.hot_period IS NOT NULL THEN
        PERFORM coldfront._check_tierable(NEW.schema_name, NEW.table_name, v_root);
    ELSIF EXISTS (SELECT FROM coldfront.tiered_views WHERE schema_name = NEW.schema_name AND table_name = NEW.table_name) THEN
        RAISE EXCEPTION 'coldfront: %.% has a cold part and needs a hot period', quote_ident(NEW.schema_name), quote_ident(NEW.table_name)
            USING ERRCODE = '22023', HINT = 'Restore its cold rows and call coldfront.drop_iceberg_table() to end tiering.';
    END IF;
    RETURN NEW;
END
$$;
-- A dump brings back what is registered, before what it refers to, and is known by the settings that it begins with.
CREATE OR REPLACE TRIGGER check_config
    BEFORE INSERT OR UPDATE OF period, hot_period, retention_period, premake, part_mode, id_scheme, sub_partition_source, expiration
    ON coldfront.partition_config FOR EACH ROW
    WHEN (pg_catalog.current_setting('check_function_bodies') = 'on' OR pg_catalog.current_setting('search_path') NOT IN ('', '""'))
    EXECUTE FUNCTION coldfront._check_config();
-- Partitions of the present and of the future. Only ranges count: what a partition is called says nothing.

-- A free name for a partition of `p_root` that begins at a moment.
CREATE OR REPLACE FUNCTION coldfront._partition_name(p_schema name, p_base text, p_begin timestamptz, p_period text) RETURNS name
    LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' AS $$
DECLARE
    v_suffix text := to_char(p_begin, CASE p_period WHEN 'monthly' THEN '"_p"YYYYMM' WHEN 'hourly' THEN '"_p"YYYYMMDD"_"HH24' ELSE '"_p"YYYYMMDD' END);
    v_name   text := p_base || v_suffix;
    v_number integer := 1;
BEGIN
    LOOP
        -- Cut characters, not bytes, until it fits.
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

-- An empty table that can be attached to `p_parent`, in its schema, for the period that begins at a moment.
CREATE OR REPLACE FUNCTION coldfront._new_partition(p_parent regclass, p_base text, p_begin timestamptz, p_period text) RETURNS regclass
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_parent record;
    v_new    text;
BEGIN
    SELECT n.nspname, pg_get_userbyid(c.relowner) AS owner, s.spcname INTO v_parent
      FROM pg_class c JOIN pg_namespace n ON n.oid = c.relnamespace LEFT JOIN pg_tablespace s ON s.oid = c.reltablespace
     WHERE c.oid = p_parent;
    v_new := format('%I.%I', v_parent.nspname, coldfront._partition_name(v_parent.nspname, p_base, p_begin, p_period));
    EXECUTE format('CREATE TABLE %s (LIKE %s INCLUDING DEFAULTS INCLUDING CONSTRAINTS INCLUDING GENERATED INCLUDING STORAGE '
        'INCLUDING COMPRESSION INCLUDING COMMENTS) USING heap%s', v_new, p_parent, CASE WHEN v_parent.spcname IS NULL THEN '' ELSE format(' TABLESPACE %I', v_parent.spcname) END);
    EXECUTE format('ALTER TABLE %s OWNER TO %I', v_new, v_parent.owner);
    RETURN v_new::regclass;
END
$$;

-- Covers [p_from, p_to) of one parent: what no partition of it covers yet gets one. Returns the new partitions.
CREATE OR REPLACE FUNCTION coldfront._fill_range(p_root regclass, p_parent regclass, p_type text, p_from text, p_to text, p_base text, p_begin timestamptz,
                                      p_period text) RETURNS SETOF text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_gap record;
    v_new regclass;
BEGIN
    -- A gap begins at p_from or where a partition ends, and ends at p_to or where the next one begins.
    FOR v_gap IN EXECUTE format($q$
        WITH leaf AS (SELECT lower_bound::%1$s AS lo, upper_bound::%1$s AS hi FROM coldfront._leaves($1) WHERE parent = $2),
             start AS (SELECT $3::%1$s AS at UNION SELECT hi FROM leaf WHERE hi > $3::%1$s AND hi < $4::%1$s)
        SELECT s.at::text AS lo, coalesce((SELECT lo FROM leaf WHERE lo > s.at AND lo < $4::%1$s ORDER BY lo LIMIT 1), $4::%1$s)::text AS hi
          FROM start s
         WHERE s.at < $4::%1$s AND NOT EXISTS (SELECT FROM leaf WHERE coalesce(lo <= s.at, true) AND coalesce(hi > s.at, true))
         ORDER BY s.at $q$, p_type) USING p_root, p_parent, p_from, p_to
    LOOP
        v_new := coldfront._new_partition(p_parent, p_base, p_begin, p_period);
        EXECUTE format('ALTER TABLE %s ATTACH PARTITION %s FOR VALUES FROM (%L) TO (%L)', p_parent, v_new, v_gap.lo, v_gap.hi);
        RETURN NEXT v_new::text;
    END LOOP;
END
$$;

-- Sub-trees for values of the LIST key that have none yet.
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
    -- A value has its sub-tree if it meets the constraint of one.
    SELECT coalesce(string_agg(pg_get_partition_constraintdef(inhrelid), ' OR '), 'false') INTO v_taken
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

-- Makes the current partition, should it be missing, and those ahead. Returns what it made.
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
    IF v_config.sub_partition_source IS NOT NULL THEN
        RETURN QUERY SELECT * FROM coldfront._premake_values(v_config, v_root, v_key.key_column, v_key.list_column);
    END IF;
    v_step := ('1 ' || coldfront._period_unit(v_config.period))::interval;
    SELECT cutoff INTO v_cutoff FROM coldfront.archive_watermark WHERE schema_name = p_schema AND table_name = p_table;
    FOR v_ahead IN 0 .. v_config.premake LOOP
        v_begin := date_trunc(coldfront._period_unit(v_config.period), now()) + v_ahead * v_step;
        v_from := coldfront._time_to_key(v_begin, v_key.key_type, v_config.id_epoch);
        -- Below the cutoff rows are cold, and nothing may take them in.
        EXECUTE format('SELECT greatest($1::%1$s, $2::%1$s)::text', v_key.key_type) INTO v_from
          USING v_from, coalesce(v_cutoff, v_from);
        FOR v_parent IN SELECT coldfront._range_parents(v_root) LOOP
            RETURN QUERY SELECT * FROM coldfront._fill_range(v_root, v_parent, v_key.key_type, v_from,
                coldfront._time_to_key(v_begin + v_step, v_key.key_type, v_config.id_epoch),
                CASE WHEN v_parent = v_root THEN p_table ELSE (SELECT relname::text FROM pg_class WHERE oid = v_parent) END,
                v_begin, v_config.period);
        END LOOP;
    END LOOP;
END
$$;
-- Turning a partitioned table into a tiered relation: the table gets another name, a view over hot and cold rows its own.

-- _events for events; cut in a stable way where that exceeds 63 bytes.
CREATE OR REPLACE FUNCTION coldfront._hot_name(p_table text) RETURNS name
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN octet_length(p_table) < 63 THEN '_' || p_table
                ELSE '_' || left(regexp_replace(p_table, '[^\x20-\x7e]', '_', 'g'), 45) || '_' || left(md5(p_table), 16) END::name;
$$;

-- The view's query at a cutoff.
CREATE OR REPLACE FUNCTION coldfront._tier_query(p_schema text, p_table text, p_cutoff text) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('SELECT %1$s FROM %2$I.%3$I WHERE %4$I >= %5$L::%6$s UNION ALL SELECT %1$s FROM coldfront_cold.%7$I WHERE %4$I < %5$L::%6$s',
                  (SELECT string_agg(quote_ident(name), ', ' ORDER BY "position") FROM coldfront._columns(h.root)),
                  e.schema_name, e.hot_table, k.key_column, p_cutoff, k.key_type, e.foreign_table)
      FROM coldfront.tiered_views AS e
      CROSS JOIN LATERAL (SELECT coldfront._hot_table(p_schema, p_table) AS root) AS h
      CROSS JOIN LATERAL coldfront._range_key(h.root) AS k
     WHERE e.schema_name = p_schema AND e.table_name = p_table;
$$;

-- The query that the view of a registered relation has to have.
CREATE OR REPLACE FUNCTION coldfront._view_query(p_schema text, p_table text) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN NOT e.is_iceberg_only
                THEN coldfront._tier_query(p_schema, p_table, (SELECT cutoff FROM coldfront.archive_watermark WHERE schema_name = p_schema AND table_name = p_table))
                ELSE (SELECT format('SELECT %s FROM coldfront_cold.%I',
                                    string_agg(quote_ident(c.name) || coalesce(' AS ' || quote_ident(nullif(v.name, c.name)), ''), ', ' ORDER BY c."position"), e.foreign_table)
                        FROM coldfront._columns(format('coldfront_cold.%I', e.foreign_table)::regclass) AS c
                        LEFT JOIN coldfront._columns(format('%I.%I', p_schema, p_table)::regclass) AS v USING ("position")) END
      FROM coldfront.tiered_views AS e WHERE e.schema_name = p_schema AND e.table_name = p_table;
$$;

-- A query with the columns of a relation that reads nothing.
CREATE OR REPLACE FUNCTION coldfront._query_of_nothing(p_rel regclass) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'SELECT ' || string_agg(format('NULL::%s%s AS %I', type, coalesce(' COLLATE ' || "collation", ''), name), ', ' ORDER BY "position")
      FROM coldfront._columns(p_rel);
$$;

-- Runs a statement that changes a registered relation, without what refuses or follows such changes.
CREATE OR REPLACE FUNCTION coldfront._unguarded(p_statement text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_unguarded_wrapper';

-- Moves the cutoff: watermark and view in one go, and other servers of a mesh hear of it.
CREATE OR REPLACE FUNCTION coldfront._set_cutoff(p_schema text, p_table text, p_cutoff text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE coldfront.archive_watermark SET cutoff = p_cutoff, updated_at = now() WHERE schema_name = p_schema AND table_name = p_table;
    PERFORM coldfront._unguarded(format('CREATE OR REPLACE VIEW %I.%I AS %s', p_schema, p_table, coldfront._tier_query(p_schema, p_table, p_cutoff)));
    PERFORM coldfront._publish_relation(iceberg_table) FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
END
$$;

-- Terms of the Iceberg partitioning. The engine's month() of a time with time zone is slow, but it is what prunes.
CREATE OR REPLACE FUNCTION coldfront._lake_partitioning(p_period text, p_key name, p_type text) RETURNS text[]
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN p_type IN ('bigint', 'uuid') THEN '{}'::text[]
                ELSE ARRAY[format('%s(%s)', CASE p_period WHEN 'weekly' THEN 'day' WHEN 'daily' THEN 'day' WHEN 'hourly' THEN 'hour' ELSE 'month' END,
                                  coldfront._engine_ident(p_key))] END;
$$;

-- Creates the empty Iceberg table and its foreign table. One that a crash left behind is known by its token.
CREATE OR REPLACE FUNCTION coldfront._create_cold_tier(p_schema text, p_table text, p_root regclass, p_period text, p_ref text, p_foreign name) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_key        record := coldfront._range_key(p_root);
    v_names      text[] := ARRAY(SELECT name::text FROM coldfront._columns(p_root) ORDER BY "position");
    v_types      text[] := ARRAY(SELECT type FROM coldfront._columns(p_root) ORDER BY "position");
    v_storage    text;
    v_definition text;
    v_check      record;
BEGIN
    SELECT string_agg(coldfront._engine_ident(v_names[t."position"]) || ' ' || t.storage, ', ' ORDER BY t."position") INTO v_storage
      FROM coldfront._column_types(v_names, v_types) AS t;
    PERFORM coldfront._claim_iceberg_lock(p_ref);
    PERFORM coldfront._exec_iceberg_with_claim(p_ref, format('CREATE TABLE %s (%s)%s WITH %s', p_ref, v_storage,
        coldfront._partition_clause(coldfront._lake_partitioning(p_period, v_key.key_column, v_key.key_type), v_names, v_types), coldfront._token_option(p_ref)));

    SELECT string_agg(format('%I %s', name, type) || coalesce(' COLLATE ' || "collation", '')
               || CASE WHEN generated THEN format(' GENERATED ALWAYS AS (%s) STORED', coldfront._column_expression(p_root, name))
                       ELSE coalesce(' DEFAULT ' || coldfront._column_expression(p_root, name), '') END
               || CASE WHEN not_null THEN ' NOT NULL' ELSE '' END, ', ' ORDER BY "position")
      INTO v_definition FROM coldfront._columns(p_root);
    EXECUTE format('CREATE FOREIGN TABLE coldfront_cold.%I (%s) SERVER coldfront OPTIONS (namespace %L, table_name %L, relation %L)',
        p_foreign, v_definition, coldfront._lake_name(p_schema), coldfront._lake_name(p_table), p_schema || '.' || p_table);
    FOR v_check IN SELECT conname, pg_get_constraintdef(oid) AS definition FROM pg_constraint WHERE conrelid = p_root AND contype = 'c' LOOP
        EXECUTE format('ALTER FOREIGN TABLE coldfront_cold.%I ADD CONSTRAINT %I %s', p_foreign, v_check.conname, v_check.definition);
    END LOOP;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._grantee(p_role oid) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN p_role = 0 THEN 'PUBLIC' ELSE quote_ident(pg_get_userbyid(p_role)) END;
$$;

-- Takes all privileges on a relation from everybody, those included that default privileges gave.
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
            CASE WHEN v_item.attname IS NOT NULL THEN 'COLUMN' WHEN (SELECT relkind FROM pg_class WHERE oid = p_to) = 'v' THEN 'VIEW' ELSE 'TABLE' END,
            p_to, CASE WHEN v_item.attname IS NULL THEN '' ELSE format('.%I', v_item.attname) END, v_item.text);
    END LOOP;
END
$$;

-- Statements that define again, by name, the views and SQL functions that read a relation.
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

-- What ALTER VIEW takes to give a view the defaults of a table; empty for none.
CREATE OR REPLACE FUNCTION coldfront._defaults(p_rel regclass) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(string_agg(format('ALTER COLUMN %I SET DEFAULT %s', c.name, e.expression), ', ' ORDER BY c."position"), '')
      FROM coldfront._columns(p_rel) AS c, coldfront._column_expression(p_rel, c.name) AS e (expression)
     WHERE NOT c.generated AND e.expression IS NOT NULL;
$$;

-- Converts a configured table. The caller sets a short lock_timeout. False if it is tiered already.
CREATE OR REPLACE FUNCTION coldfront._tier_convert(p_schema text, p_table text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_config    coldfront.partition_config;
    v_root      regclass;
    v_key       record;
    v_ref       text := coldfront._table_ref(coldfront._lake_name(p_schema), coldfront._lake_name(p_table));
    v_foreign   name := coldfront._foreign_table_name(p_schema, p_table);
    v_hot       name := coldfront._hot_name(p_table);
    v_view      text := format('%I.%I', p_schema, p_table);
    v_objects   text[];
    v_aside     name := coldfront._aside_name(p_schema, p_table);
    v_columns   text;
    v_defaults  text;
    v_other     text;
    v_cutoff    text;
BEGIN
    PERFORM coldfront._reject_on_standby();
    SELECT * INTO STRICT v_config FROM coldfront.partition_config WHERE schema_name = p_schema AND table_name = p_table;
    v_root := coldfront._hot_table(p_schema, p_table);
    IF EXISTS (SELECT FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table) THEN
        -- What somebody added to the hot table since.
        PERFORM coldfront._check_tree(p_schema, p_table, v_root);
        PERFORM coldfront._check_tierable(p_schema, p_table, v_root);
        PERFORM coldfront._guard_references(v_root);
        RETURN false;
    END IF;
    IF getdatabaseencoding() <> 'UTF8' THEN
        RAISE EXCEPTION 'coldfront: cold tables need a database with encoding UTF8, this one has %', getdatabaseencoding() USING ERRCODE = '0A000';
    END IF;
    PERFORM coldfront._check_tree(p_schema, p_table, v_root);
    PERFORM coldfront._check_tierable(p_schema, p_table, v_root);
    -- Archiving puts triggers on partitions, detaches and drops them.
    SELECT format('%s belongs to %I', c.oid::regclass, pg_get_userbyid(c.relowner)) INTO v_other
      FROM pg_partition_tree(v_root) AS t JOIN pg_class AS c ON c.oid = t.relid WHERE NOT pg_has_role(c.relowner, 'USAGE') LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: % cannot be archived by role %, because %', v_view, quote_ident(current_user), v_other USING ERRCODE = '42501',
            HINT = 'Make the role a member of the owner''s, or give all partitions the owner of the table.';
    END IF;
    IF to_regclass(format('%I.%I', p_schema, v_hot)) IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: % cannot be converted, because the name %.% is taken', v_view, quote_ident(p_schema), quote_ident(v_hot)
            USING ERRCODE = '42P07', HINT = 'Rename that relation; the hot rows get this name.';
    END IF;
    v_key := coldfront._range_key(v_root);
    v_cutoff := coldfront._key_min(v_key.key_type);
    PERFORM coldfront._create_cold_tier(p_schema, p_table, v_root, v_config.period, v_ref, v_foreign);

    -- The view and its defaults, of which many take long, are there before others are kept out. It reads the tables afterwards.
    v_columns := coldfront._query_of_nothing(v_root);
    v_defaults := coldfront._defaults(v_root);
    EXECUTE format('CREATE VIEW %I.%I AS %s', p_schema, v_aside, v_columns);
    IF v_defaults <> '' THEN
        EXECUTE format('ALTER VIEW %I.%I %s', p_schema, v_aside, v_defaults);
    END IF;

    PERFORM coldfront._lock_out(v_root, v_root);
    PERFORM coldfront._check_tierable(p_schema, p_table, v_root);
    IF (v_columns, v_defaults) <> (coldfront._query_of_nothing(v_root), coldfront._defaults(v_root)) THEN
        RAISE EXCEPTION 'coldfront: columns of % changed while it was converted', v_view USING ERRCODE = '40001', HINT = 'The next pass converts it.';
    END IF;
    SELECT coalesce(array_agg(ARRAY[object, statement] ORDER BY object), '{}') INTO v_objects FROM coldfront._dependents(v_root);
    -- Before the rename: of a table that is not tiered, the lifecycle would follow it.
    INSERT INTO coldfront.tiered_views (schema_name, table_name, iceberg_table, foreign_table, hot_table, is_iceberg_only)
    VALUES (p_schema, p_table, v_ref, v_foreign, v_hot, false);
    EXECUTE format('ALTER TABLE %s RENAME TO %I', v_root, v_hot);
    INSERT INTO coldfront.archive_watermark (schema_name, table_name, partition_column, cutoff)
    VALUES (p_schema, p_table, v_key.key_column, v_cutoff);
    EXECUTE format('ALTER VIEW %I.%I RENAME TO %I', p_schema, v_aside, p_table);
    PERFORM coldfront._unguarded(format('CREATE OR REPLACE VIEW %s AS %s', v_view, coldfront._tier_query(p_schema, p_table, v_cutoff)));
    PERFORM coldfront._copy_properties(v_root, v_view::regclass);
    -- The view has the say from here on, and reads as its owner. The table gets its privileges back when tiering ends.
    PERFORM coldfront._revoke_all(v_root);
    EXECUTE format('GRANT ALL ON %s TO %I', v_root, (SELECT pg_get_userbyid(relowner) FROM pg_class WHERE oid = v_root));
    EXECUTE format('ALTER FOREIGN TABLE coldfront_cold.%I OWNER TO %I', v_foreign, (SELECT pg_get_userbyid(relowner) FROM pg_class WHERE oid = v_root));
    PERFORM coldfront._redefine(v_view, v_objects);
    PERFORM coldfront._guard_references(v_root);
    RETURN true;
END
$$;
COMMENT ON FUNCTION coldfront._tier_convert IS 'Puts a view over hot and cold rows in the place of a partitioned table';

-- Lets what read the table read the view.
CREATE OR REPLACE FUNCTION coldfront._redefine(p_view text, p_objects text[]) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_pair  text[];
BEGIN
    IF cardinality(p_objects) = 0 THEN
        RETURN;
    END IF;
    FOREACH v_pair SLICE 1 IN ARRAY p_objects LOOP
        BEGIN
            EXECUTE v_pair[2];
        EXCEPTION WHEN OTHERS THEN
            RAISE EXCEPTION 'coldfront: % depends on % and cannot be defined over hot and cold rows: %', v_pair[1], p_view, SQLERRM
                USING ERRCODE = '2BP01', HINT = 'Drop it, and create it afterwards in a form that PostgreSQL takes on a view.';
        END;
    END LOOP;
END
$$;

-- Notes a token for the Iceberg table that there is or is about to be, and clears away an empty one with such a token, which
-- a crash left of an earlier conversion. Runs in a transaction of its own, before the conversion.
CREATE OR REPLACE FUNCTION coldfront._tier_prepare(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref   text := (SELECT iceberg_table FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table);
    v_new   text := coldfront._table_ref(coldfront._lake_name(p_schema), coldfront._lake_name(p_table));
    v_token text;
    v_rows  bigint;
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF v_ref IS NULL THEN
        PERFORM coldfront._refuse_used_ref(v_new);
        PERFORM coldfront._create_namespace(coldfront._lake_name(p_schema));
        v_token := coldfront._lake_token(v_new);
        IF v_token IS NOT NULL AND NOT coldfront._is_foreign(v_new, v_token) THEN
            SELECT (r ->> 'n')::bigint INTO v_rows FROM coldfront.query(format('SELECT count(*) AS n FROM %s', v_new)) AS r;
            IF v_rows = 0 THEN
                PERFORM coldfront._drop_lake_table(v_new, false);
            END IF;
        END IF;
    END IF;
    IF NOT EXISTS (SELECT FROM coldfront.lake_token WHERE iceberg_table = coalesce(v_ref, v_new)) THEN
        PERFORM coldfront._note_token(coalesce(v_ref, v_new));
    END IF;
END
$$;
-- Moving a range to Iceberg, up to the cutover. Everything here may be done again: cold rows at or above the cutoff are
-- not visible, and an attempt that was cut short begins anew by removing what it left of them.

-- Raises for a partition with rows on both sides of a bound: where the cutoff stands, those below it would be archived
-- although nobody reads them, and be seen twice.
CREATE OR REPLACE FUNCTION coldfront._refuse_straddling(p_root regclass, p_type text, p_bound text, p_name text) RETURNS void
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_leaf regclass;
BEGIN
    EXECUTE format('SELECT leaf FROM coldfront._leaves($1) WHERE ($2 <> $3 AND lower_bound IS NULL OR lower_bound::%1$s < $2::%1$s)'
        ' AND coalesce(upper_bound::%1$s > $2::%1$s, true) LIMIT 1', p_type) INTO v_leaf USING p_root, p_bound, coldfront._key_min(p_type);
    IF v_leaf IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: partition % of % reaches across the cutoff %', v_leaf, p_name, p_bound USING ERRCODE = '55000',
            HINT = format('Nothing is archived while it is there. Detach it and insert its rows through %s.', p_name);
    END IF;
END
$$;

-- The upper end of what is archived next: the oldest partition bound after p_after (NULL: after the cutoff) that is past
-- the hot period and that no partition straddles. NULL if nothing is due.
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
    PERFORM coldfront._refuse_straddling(v_root, v_key.key_type, v_cutoff, format('%I.%I', p_schema, p_table));
    EXECUTE format($q$
        WITH leaf AS (SELECT lower_bound::%1$s AS lo, upper_bound::%1$s AS hi FROM coldfront._leaves($1))
        SELECT c.hi::text FROM leaf c
         WHERE c.hi > $2::%1$s AND c.hi <= $3::%1$s
           AND NOT EXISTS (SELECT FROM leaf x WHERE coalesce(x.lo < c.hi, true) AND coalesce(x.hi > c.hi, true))
         ORDER BY c.hi LIMIT 1 $q$, v_key.key_type)
      INTO v_next USING v_root, coalesce(p_after, v_cutoff),
           coldfront._time_to_key(now() - v_config.hot_period, v_key.key_type, v_config.id_epoch);
    RETURN v_next;
END
$$;

-- Attached partitions wholly between two bounds; no other one overlaps them, see _refuse_straddling.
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

-- Partitions that hold rows although they lie below the cutoff, where nobody reads them.
CREATE OR REPLACE FUNCTION coldfront._stranded(p_schema text, p_table text) RETURNS TABLE (leaf text, row_count bigint)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_root   regclass := coldfront._hot_table(p_schema, p_table);
    v_key    record := coldfront._range_key(v_root);
    v_cutoff text := (SELECT cutoff FROM coldfront.archive_watermark WHERE schema_name = p_schema AND table_name = p_table);
    v_leaf   regclass;
BEGIN
    FOR v_leaf IN EXECUTE format('SELECT l.leaf FROM coldfront._leaves($1) AS l WHERE lower_bound::%1$s < $2::%1$s OR (lower_bound IS NULL AND $2 <> $3)',
        v_key.key_type) USING v_root, v_cutoff, coldfront._key_min(v_key.key_type)
    LOOP
        EXECUTE format('SELECT $1, count(*) FROM %s WHERE %I < $2::%s', v_leaf, v_key.key_column, v_key.key_type)
           INTO leaf, row_count USING v_leaf::text, v_cutoff;
        IF row_count > 0 THEN
            RETURN NEXT;
        END IF;
    END LOOP;
END
$$;

-- What every step needs to know of an attempt.
CREATE OR REPLACE FUNCTION coldfront._attempt(p_attempt bigint, OUT a coldfront.archive_attempt, OUT root regclass, OUT key_column name, OUT key_type text,
        OUT cold text, OUT iceberg_table text, OUT capture text, OUT columns text, OUT insertable text, OUT capture_columns text, OUT content text, OUT hot text, OUT range text)
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    SELECT * INTO a FROM coldfront.archive_attempt WHERE attempt_id = p_attempt;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: archive attempt % was given up', p_attempt USING ERRCODE = 'XX001',
            HINT = 'Somebody removed the lifecycle of the table meanwhile, or another archiver took over.';
    END IF;
    SELECT * INTO STRICT v_entry FROM coldfront.tiered_views WHERE schema_name = a.schema_name AND table_name = a.table_name;
    root := coldfront._hot_table(a.schema_name, a.table_name);
    SELECT k.key_column, k.key_type INTO key_column, key_type FROM coldfront._range_key(root) AS k;
    cold := format('coldfront_cold.%I', v_entry.foreign_table);
    iceberg_table := v_entry.iceberg_table;
    capture := format('coldfront_archive.capture_%s', p_attempt);
    SELECT string_agg(quote_ident(name), ', ' ORDER BY "position"), string_agg(quote_ident(name), ', ' ORDER BY "position") FILTER (WHERE NOT generated),
           string_agg('c' || "position" || ' AS ' || quote_ident(name), ', ' ORDER BY "position")
      INTO columns, insertable, capture_columns FROM coldfront._columns(root);
    content := coldfront._row_content(root);
    -- The heap rows of the range, as a table expression.
    SELECT '(' || coalesce(string_agg(format('SELECT %s FROM %s', columns, l::regclass), ' UNION ALL '),
                           format('SELECT %s FROM %s WHERE false', columns, root)) || ')' INTO hot
      FROM unnest(a.leaves) AS l WHERE EXISTS (SELECT FROM pg_class WHERE oid = l);
    range := format('%1$I >= %2$L::%4$s AND %1$I < %3$L::%4$s', key_column, a.lower_bound, a.upper_bound, key_type);
END
$$;

-- Begins to archive up to a bound, or takes up what an earlier run began. The caller sets a short lock_timeout.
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
           -- Quoted whatever they are: PL/pgSQL has keywords that SQL has not.
           ARRAY[string_agg('OLD."' || replace(name, '"', '""') || '"', ', ' ORDER BY "position"),
                 string_agg('NEW."' || replace(name, '"', '""') || '"', ', ' ORDER BY "position"),
                 string_agg(quote_ident(name), ', ' ORDER BY "position")]
      INTO v_names, v_values FROM coldfront._columns(v_root);
    EXECUTE format('CREATE TABLE coldfront_archive.capture_%s ("coldfront sign" smallint NOT NULL, %s) USING heap', v_id, v_names);
    -- A publication of all tables has it, and its rows are deleted.
    EXECUTE format('ALTER TABLE coldfront_archive.capture_%s REPLICA IDENTITY FULL', v_id);
    -- Writers need no privilege on what it writes. TRUNCATE takes out every row that is there. In a restored dump the triggers
    -- stand on other partitions, which nobody archives.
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

-- Captures changes of one partition from now on. Its lock waits for writers that are under way, so that none of their
-- changes is missed; the caller sets a short lock_timeout, so that no others queue behind it for long.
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
    -- Also for rows that arrive through replication.
    EXECUTE format('ALTER TABLE %s ENABLE ALWAYS TRIGGER %I, ENABLE ALWAYS TRIGGER %I', v_leaf, v_name, v_name || '_truncate');
    UPDATE coldfront.archive_attempt SET changed_by = pg_current_xact_id() WHERE attempt_id = p_attempt;
END
$$;

-- Gives an attempt up: its captures end, what it exported stays invisible. The caller sets a short lock_timeout.
CREATE OR REPLACE FUNCTION coldfront._attempt_abandon(p_attempt bigint) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    EXECUTE format('DROP FUNCTION IF EXISTS coldfront_archive.capture_%s() CASCADE', p_attempt);
    EXECUTE format('DROP TABLE IF EXISTS coldfront_archive.capture_%s', p_attempt);
    DELETE FROM coldfront.archive_attempt WHERE attempt_id = p_attempt;
END
$$;

-- Removes captures of no attempt. A dump that was taken while a range was archived brings them along.
CREATE OR REPLACE FUNCTION coldfront._drop_stray_captures() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._attempt_abandon(substr(c.relname, 9)::bigint) FROM pg_class AS c
      WHERE c.relnamespace = 'coldfront_archive'::regnamespace AND c.relname ~ '^capture_\d+$'
        AND NOT EXISTS (SELECT FROM coldfront.archive_attempt AS a WHERE c.relname = 'capture_' || a.attempt_id);
END
$$;

-- Ends the captures of attempts that were begun with other columns than the table has now: what captures names columns,
-- and would fail the writers it serves. The archiver finds the attempt stale and begins anew. Called with the partitions
-- locked by ALTER TABLE; the capture table, which the archiver may be reading, stays until then.
CREATE OR REPLACE FUNCTION coldfront._attempts_void(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_hash    text := coldfront._columns_hash(coldfront._hot_table(p_schema, p_table));
    v_trigger record;
BEGIN
    FOR v_trigger IN
        SELECT t.tgname, t.tgrelid::regclass AS leaf
          FROM coldfront.archive_attempt AS a
          JOIN pg_trigger AS t ON t.tgrelid = ANY (a.leaves) AND t.tgname IN ('coldfront_capture_' || a.attempt_id, 'coldfront_capture_' || a.attempt_id || '_truncate')
         WHERE a.schema_name = p_schema AND a.table_name = p_table AND a.phase <> 'cut_over' AND a.columns_hash <> v_hash
    LOOP
        EXECUTE format('DROP TRIGGER %I ON %s', v_trigger.tgname, v_trigger.leaf);
    END LOOP;
    -- No hash is empty, so that the attempt stays stale also when the columns become what they were.
    UPDATE coldfront.archive_attempt SET columns_hash = ''
     WHERE schema_name = p_schema AND table_name = p_table AND phase <> 'cut_over' AND columns_hash <> v_hash;
END
$$;

-- Nobody finishes the attempts of a table whose lifecycle is gone or rests.
CREATE OR REPLACE FUNCTION coldfront._abandon_attempts() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_attempt bigint;
BEGIN
    -- An attempt that is being cut over is waited for, and is none of these then.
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
-- Copying a range to Iceberg: one snapshot of the heap, read in pieces by several sessions.

-- Removes what an earlier attempt left in the range. Returns the rows removed.
CREATE OR REPLACE FUNCTION coldfront._attempt_purge(p_attempt bigint) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v       record := coldfront._attempt(p_attempt);
    v_found bigint;
    v_rows  bigint := 0;
BEGIN
    IF (v.a).phase = 'cut_over' THEN
        RAISE EXCEPTION 'coldfront: attempt % is cut over', p_attempt USING ERRCODE = '55000';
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

-- Begins an export in a REPEATABLE READ transaction: one snapshot says what is copied and which captured changes it holds
-- already. Returns the snapshot's name for the sessions that read. Until its end, what is staged for the table and not
-- committed yet is safe from the compactor's orphan task, which takes the same lock alone.
CREATE OR REPLACE FUNCTION coldfront._attempt_snapshot(p_attempt bigint) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v      record;
    v_leaf regclass;
    v_changes bigint;
BEGIN
    IF current_setting('transaction_isolation') NOT IN ('repeatable read', 'serializable') THEN
        RAISE EXCEPTION 'coldfront: an export needs a REPEATABLE READ transaction' USING ERRCODE = '25001';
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

-- Takes part in an export: the partitions' locks are this session's too. It does not wait for them, as whoever waits for an
-- exclusive one waits for the session with the snapshot, which waits for this one.
CREATE OR REPLACE FUNCTION coldfront._attempt_join(p_attempt bigint) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_leaf regclass;
BEGIN
    FOREACH v_leaf IN ARRAY (SELECT leaves FROM coldfront.archive_attempt WHERE attempt_id = p_attempt) LOOP
        EXECUTE format('LOCK TABLE %s IN ACCESS SHARE MODE NOWAIT', v_leaf);
    END LOOP;
EXCEPTION WHEN lock_not_available THEN
    -- Unlike a lock that was waited for in vain, this one may be had in a moment.
    RAISE EXCEPTION 'coldfront: somebody wants partition % for himself', v_leaf USING ERRCODE = '40001';
END
$$;

-- Queries that together read every heap row of the range once, with the columns and types of the cold tier. A partition is
-- cut into equal pieces for p_jobs readers, of no less than p_min and no more than p_max bytes. One whose rows lie in disorder is
-- sorted, so that the bounds of row groups say something.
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

-- Notes that the range is in Iceberg; in the transaction whose snapshot was copied.
CREATE OR REPLACE FUNCTION coldfront._attempt_exported(p_attempt bigint, p_rows bigint) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE coldfront.archive_attempt SET phase = 'exported', row_count = p_rows WHERE attempt_id = p_attempt AND phase = 'watching';
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: attempt % is not being exported', p_attempt USING ERRCODE = '55000';
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._fetch_arrow(p_cursor text, p_max_bytes int) RETURNS bytea
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_fetch_arrow_wrapper';
COMMENT ON FUNCTION coldfront._fetch_arrow IS 'The next rows of a cursor as an Arrow IPC stream, NULL at its end';
-- Bringing the copy up to date with what was captured since its snapshot, and comparing it with the heap.

-- Raises if a table has other columns than when an attempt began.
CREATE OR REPLACE FUNCTION coldfront._refuse_other_columns(p_attempt coldfront.archive_attempt, p_root regclass) RETURNS void
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF p_attempt.columns_hash <> coldfront._columns_hash(p_root) THEN
        RAISE EXCEPTION 'coldfront: columns of %.% changed while it was archived', quote_ident(p_attempt.schema_name), quote_ident(p_attempt.table_name)
            USING ERRCODE = 'XX001', HINT = 'The range is exported again.';
    END IF;
END
$$;

-- Applies what was captured to the copy. Counts per distinct content say how often a row was added or taken away, so
-- rows need no key. With p_verify it returns number and checksum of the heap's rows, as one snapshot saw them together with
-- the captured changes. The claim is held only where there is something to apply.
CREATE OR REPLACE FUNCTION coldfront._attempt_replay(p_attempt bigint, p_verify boolean, OUT changes bigint, OUT row_count bigint, OUT checksum numeric)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp
    SET timezone = 'UTC' SET datestyle = 'ISO, YMD' SET intervalstyle = 'postgres' SET extra_float_digits = 1 SET bytea_output = 'hex'
    -- A nested loop would ask the engine once for each changed row.
    SET enable_nestloop = off AS $$
DECLARE
    v          record;
    v_expected bigint;
    v_rows     bigint;
    v_where    text;
    v_ids      tid[];
BEGIN
    v := coldfront._attempt(p_attempt);
    IF p_verify THEN
        -- Columns stay as they are from here on.
        EXECUTE format('LOCK TABLE ONLY %s IN ACCESS SHARE MODE', v.root);
        v := coldfront._attempt(p_attempt);
    END IF;
    PERFORM coldfront._refuse_other_columns(v.a, v.root);
    IF (v.a).phase <> 'exported' THEN
        RAISE EXCEPTION 'coldfront: attempt % is not exported', p_attempt USING ERRCODE = '55000';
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
        -- One row for each content whose number changed.
        EXECUTE format('CREATE TEMPORARY TABLE coldfront_net ON COMMIT DROP AS SELECT * FROM ('
            ' SELECT %1$s, "coldfront content", sum("coldfront sign") OVER same AS "coldfront net", row_number() OVER same AS "coldfront copy"'
            '   FROM (SELECT "coldfront sign", %1$s, %2$s AS "coldfront content" FROM coldfront_moved) AS m'
            ' WINDOW same AS (PARTITION BY "coldfront content" ORDER BY "coldfront sign" ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING)) AS n'
            ' WHERE "coldfront copy" = 1 AND "coldfront net" <> 0', v.columns, v.content);
        SELECT coalesce(sum(-"coldfront net"), 0) INTO v_expected FROM coldfront_net WHERE "coldfront net" < 0;
        IF v_expected > 0 THEN
            v_where := coldfront._keys_filter(v.key_column, v.key_type);
            -- Which of several equal rows go does not matter.
            EXECUTE format('SELECT array_agg(x.id) FROM ('
                ' SELECT ctid AS id, %2$s AS content, row_number() OVER (PARTITION BY %2$s) AS copy FROM %1$s WHERE %3$s AND %4$s'
                -- Where the filter on keys is a range, the rows between them are not to be sorted.
                '  AND %5$I IN (SELECT %5$I FROM coldfront_net WHERE "coldfront net" < 0)) AS x'
                ' JOIN coldfront_net AS n ON n."coldfront content" = x.content AND x.copy <= -n."coldfront net"',
                v.cold, v.content, v.range, v_where, v.key_column) INTO v_ids;
            EXECUTE format('DELETE FROM %s WHERE ctid = ANY ($1) AND %s AND %s', v.cold, v.range, v_where) USING v_ids;
            GET DIAGNOSTICS v_rows = ROW_COUNT;
            IF v_rows <> v_expected THEN
                RAISE EXCEPTION 'coldfront: % deleted rows of %.% were found % times in Iceberg', v_expected,
                    quote_ident((v.a).schema_name), quote_ident((v.a).table_name), v_rows
                    USING ERRCODE = 'XX001', HINT = 'The range is exported again.';
            END IF;
        END IF;
        IF EXISTS (SELECT FROM coldfront_net WHERE "coldfront net" > 0) THEN
            EXECUTE format('INSERT INTO %s (%s) SELECT %s FROM coldfront_net CROSS JOIN generate_series(1, "coldfront net") WHERE "coldfront net" > 0 ORDER BY %I',
                v.cold, v.insertable, v.insertable, v.key_column);
        END IF;
        DROP TABLE coldfront_net;
    END IF;
    DROP TABLE coldfront_moved;
END
$$;

-- Compares the copy with what _attempt_replay saw of the heap. Nobody but the archiver changes cold rows above the cutoff,
-- so this takes no claim, and as long as it takes.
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
        RAISE EXCEPTION 'coldfront: Iceberg holds % rows of %.% between % and %, the heap % (or their contents differ)', v_rows,
            quote_ident((v.a).schema_name), quote_ident((v.a).table_name), (v.a).lower_bound, (v.a).upper_bound, p_rows
            USING ERRCODE = 'XX001', HINT = 'The range is exported again.';
    END IF;
    UPDATE coldfront.archive_attempt SET row_count = v_rows WHERE attempt_id = p_attempt;
END
$$;

-- A filter on the keys of the rows in coldfront_net that go: each by itself where they are few.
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

-- Notes the Iceberg snapshot that holds the verified range; after the commit that made it.
CREATE OR REPLACE FUNCTION coldfront._attempt_note_snapshot(p_attempt bigint) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v    record := coldfront._attempt(p_attempt);
    v_id text := coldfront._lake_head(v.iceberg_table);
BEGIN
    PERFORM coldfront._refuse_foreign(v.iceberg_table);
    UPDATE coldfront.archive_attempt SET snapshot_id = v_id WHERE attempt_id = p_attempt;
    RETURN v_id;
END
$$;
-- The one moment at which rows change tiers, and what follows it.

-- Keeps everybody out of the relation and says how many captured changes are still to be applied. The caller sets a short
-- lock_timeout. LOCK TABLE on a view also locks the hot table and its partitions, and not the foreign table, to which
-- the last changes may still be applied by another session. The write claim is not taken: nothing is written to Iceberg
-- under this lock but by that session, and a writer that holds the relation waits for the claim.
-- Statements lock the view first when they are analysed, and the hot table first when they were prepared, so a caller that
-- meets many tries one order after the other.
CREATE OR REPLACE FUNCTION coldfront._attempt_lock(p_attempt bigint, p_hot_first boolean DEFAULT false) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v         record := coldfront._attempt(p_attempt);
    v_view    regclass := format('%I.%I', (v.a).schema_name, (v.a).table_name);
    v_waiting bigint;
BEGIN
    PERFORM coldfront._lock_out(v_view, CASE WHEN p_hot_first THEN v.root ELSE v_view END);
    EXECUTE format('SELECT count(*) FROM %s', v.capture) INTO v_waiting;
    RETURN v_waiting;
END
$$;

-- Watermark, view and DETACH, under the locks of _attempt_lock.
CREATE OR REPLACE FUNCTION coldfront._attempt_flip(p_attempt bigint) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v         record := coldfront._attempt(p_attempt);
    v_waiting bigint;
    v_leaf    oid;
    v_key     name;
BEGIN
    EXECUTE format('SELECT count(*) FROM %s', v.capture) INTO v_waiting;
    IF (v.a).phase <> 'exported' OR v_waiting > 0 THEN
        RAISE EXCEPTION 'coldfront: attempt % has % captured changes to apply and cannot be cut over', p_attempt, v_waiting USING ERRCODE = '55000';
    END IF;
    PERFORM coldfront._refuse_other_columns(v.a, v.root);
    IF (v.a).leaves <> coldfront._leaves_between(v.root, v.key_type, (v.a).lower_bound, (v.a).upper_bound)
       OR (v.a).lower_bound <> (SELECT cutoff FROM coldfront.archive_watermark WHERE schema_name = (v.a).schema_name AND table_name = (v.a).table_name) THEN
        RAISE EXCEPTION 'coldfront: partitions of %.% changed while they were archived', quote_ident((v.a).schema_name), quote_ident((v.a).table_name)
            USING ERRCODE = 'XX001', HINT = 'The range is exported again.';
    END IF;
    PERFORM coldfront._refuse_straddling(v.root, v.key_type, b, format('%I.%I', (v.a).schema_name, (v.a).table_name))
       FROM unnest(ARRAY[(v.a).lower_bound, (v.a).upper_bound]) AS b;
    SELECT min(leaf) INTO v_leaf FROM unnest((v.a).leaves) AS leaf
     WHERE (SELECT count(*) FROM pg_trigger WHERE tgrelid = leaf AND tgenabled = 'A'
               AND tgname IN ('coldfront_capture_' || p_attempt, 'coldfront_capture_' || p_attempt || '_truncate')) <> 2;
    IF v_leaf IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: changes of partition % were not captured all the while it was archived', v_leaf::regclass
            USING ERRCODE = 'XX001', HINT = 'Leave its triggers enabled. The range is exported again.';
    END IF;
    FOREACH v_leaf IN ARRAY (v.a).leaves LOOP
        EXECUTE format('ALTER TABLE %s DETACH PARTITION %s', (SELECT inhparent::regclass FROM pg_inherits WHERE inhrelid = v_leaf), v_leaf::regclass);
        -- Its rows are nobody's children any more, and would change with their parents until they are dropped.
        FOR v_key IN SELECT conname FROM pg_constraint WHERE conrelid = v_leaf AND contype = 'f' LOOP
            EXECUTE format('ALTER TABLE %s DROP CONSTRAINT %I', v_leaf::regclass, v_key);
        END LOOP;
    END LOOP;
    PERFORM coldfront._set_cutoff((v.a).schema_name, (v.a).table_name, (v.a).upper_bound);
    PERFORM coldfront._note_cutover(v.iceberg_table, (v.a).changed_by::text::bigint);
    PERFORM coldfront._note_token(v.iceberg_table);
    UPDATE coldfront.archive_attempt SET phase = 'cut_over', cut_over_at = now() WHERE attempt_id = p_attempt;
END
$$;

-- Drops the detached partitions of a range that is cold, or was until it was restored, if nothing reached them since and the
-- catalog knows the snapshot that holds their rows. Otherwise it says why they stay. Of those that somebody has dropped
-- it only forgets what it knows. The caller sets a short lock_timeout.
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
        RAISE EXCEPTION 'coldfront: attempt % is not cut over', p_attempt USING ERRCODE = '55000';
    END IF;
    IF ((v.a).row_count > 0 OR (v.a).snapshot_id IS NOT NULL) AND EXISTS (SELECT FROM pg_class WHERE oid = ANY ((v.a).leaves)) THEN
        v_known := coldfront._lake_has_snapshot(v.iceberg_table, (v.a).snapshot_id::bigint);
        IF v_known IS NOT TRUE THEN
            RAISE EXCEPTION 'coldfront: the catalog does not know snapshot % of %, which holds the rows of the detached partitions',
                coalesce((v.a).snapshot_id, '(none)'), v.iceberg_table USING ERRCODE = '55000',
                HINT = 'The partitions are kept; check whether the catalog was restored from a backup.';
        END IF;
    END IF;
    FOR v_leaf IN SELECT c.oid::regclass AS relation, c.relispartition FROM pg_class c WHERE c.oid = ANY ((v.a).leaves) ORDER BY 1 LOOP
        EXECUTE format('LOCK TABLE %s IN ACCESS EXCLUSIVE MODE', v_leaf.relation);
        IF v_leaf.relispartition THEN
            RAISE EXCEPTION 'coldfront: the archived partition % was attached again', v_leaf.relation USING ERRCODE = '55000',
                HINT = 'Its rows are in Iceberg too; detach it.';
        END IF;
    END LOOP;
    EXECUTE format('SELECT count(*) FROM %s', v.capture) INTO v_waiting;
    IF v_waiting > 0 THEN
        RAISE EXCEPTION 'coldfront: detached partitions of %.% up to % received % changes after they were archived, and are kept: %',
            quote_ident((v.a).schema_name), quote_ident((v.a).table_name), (v.a).upper_bound, v_waiting,
            (SELECT string_agg(l::regclass::text, ', ') FROM unnest((v.a).leaves) AS l)
            USING ERRCODE = '55000', HINT = format('Changes stand in %s: apply them through the view, delete them there, and run again.', v.capture);
    END IF;
    FOR v_leaf IN SELECT c.oid::regclass AS relation FROM pg_class c WHERE c.oid = ANY ((v.a).leaves) LOOP
        v_dropped := v_dropped || v_leaf.relation::text;
        EXECUTE format('DROP TABLE %s', v_leaf.relation);
    END LOOP;
    PERFORM coldfront._attempt_abandon(p_attempt);
    RETURN v_dropped;
END
$$;
-- The end of rows: cold ones past retention are deleted, partitions without a cold part are dropped or detached.

-- The smallest key that stays, at the beginning of a period so that whole periods expire; NULL for no retention.
CREATE OR REPLACE FUNCTION coldfront._expiry(p_schema text, p_table text) RETURNS text
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' AS $$
DECLARE
    v_config coldfront.partition_config;
BEGIN
    SELECT * INTO STRICT v_config FROM coldfront.partition_config WHERE schema_name = p_schema AND table_name = p_table;
    RETURN coldfront._time_to_key(date_trunc(coldfront._period_unit(v_config.period), now() - v_config.retention_period),
        (coldfront._range_key(coldfront._hot_table(p_schema, p_table))).key_type, v_config.id_epoch);
END
$$;

-- The smallest cold key that stays. Rows at or above the cutoff do not expire here: they are hot, or on their way.
CREATE OR REPLACE FUNCTION coldfront._cold_expiry(p_schema text, p_table text) RETURNS text
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_type   text := (coldfront._range_key(coldfront._hot_table(p_schema, p_table))).key_type;
    v_expiry text;
BEGIN
    -- least() would take the cutoff for no retention at all.
    EXECUTE format('SELECT CASE WHEN $1 IS NOT NULL THEN least($1::%1$s, cutoff::%1$s) END::text FROM coldfront.archive_watermark WHERE schema_name = $2 AND table_name = $3', v_type)
       INTO v_expiry USING coldfront._expiry(p_schema, p_table), p_schema, p_table;
    RETURN v_expiry;
END
$$;

-- A key as Iceberg stores it: days, microseconds, or itself. NULL for an infinite one and for uuid, which are no numbers.
CREATE OR REPLACE FUNCTION coldfront._key_number(p_key text, p_type text) RETURNS bigint
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
    SELECT CASE WHEN p_type = 'uuid' OR p_key IN ('infinity', '-infinity') THEN NULL
                WHEN p_type = 'bigint' THEN p_key::bigint
                WHEN p_type = 'date' THEN p_key::date - date '1970-01-01'
                ELSE (extract(epoch FROM p_key::timestamptz) * 1000000)::bigint END;
$$;

-- Deletes cold rows past retention, as it is now. Returns how many.
CREATE OR REPLACE FUNCTION coldfront._expire_cold(p_schema text, p_table text) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_key    record := coldfront._range_key(coldfront._hot_table(p_schema, p_table));
    v_entry  coldfront.tiered_views;
    v_expiry text;
    v_where  text;
    v_found  bigint;
    v_rows   bigint;
BEGIN
    SELECT * INTO STRICT v_entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    -- Mostly there is nothing, and nobody need wait for that. Otherwise the wait for the claim may be long, and what counts
    -- is the retention after it.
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
        PERFORM coldfront._claim_iceberg_lock(v_entry.iceberg_table);
    END LOOP;
    PERFORM coldfront._refuse_foreign(v_entry.iceberg_table);
    EXECUTE format('DELETE FROM coldfront_cold.%I WHERE %s', v_entry.foreign_table, v_where);
    GET DIAGNOSTICS v_rows = ROW_COUNT;
    RETURN v_rows;
END
$$;

-- Partitions of a table without a cold part that are wholly past retention, oldest first.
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
-- The way back: cold ranges become heap partitions again, and a tiered relation an ordinary table.

-- Brings [p_from, cutoff) back to the heap. New partitions are filled while writers wait and readers do not, checked
-- against Iceberg, and attached in the transaction that moves the cutoff. Writers are stopped at the relation and not at
-- the write claim, which they would wait for with the relation in their hands. What stays behind in Iceberg is above
-- the cutoff then, invisible, and removed by _purge_invisible. Periods before the first that has rows stay cold.
CREATE OR REPLACE FUNCTION coldfront._restore(p_schema text, p_table text, p_from timestamptz, OUT partitions text[], OUT row_count bigint)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry  coldfront.tiered_views;
    v_config coldfront.partition_config;
    v_begin  timestamptz;
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE EXCEPTION 'coldfront: rows are restored at READ COMMITTED only' USING ERRCODE = '25001',
            HINT = 'What is committed while this waits for the relation would be missing.';
    END IF;
    SELECT * INTO v_entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table AND hot_table IS NOT NULL;
    SELECT * INTO v_config FROM coldfront.partition_config WHERE schema_name = p_schema AND table_name = p_table;
    IF v_entry IS NULL AND v_config.table_name IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: %.% has no cold rows: it has not been archived yet', quote_ident(p_schema), quote_ident(p_table) USING ERRCODE = '42P01';
    ELSIF v_entry IS NULL OR v_config IS NULL THEN
        RAISE EXCEPTION 'coldfront: %.% is not a tiered relation with a lifecycle', quote_ident(p_schema), quote_ident(p_table) USING ERRCODE = '42P01';
    END IF;
    IF EXISTS (SELECT FROM coldfront.archive_attempt WHERE schema_name = p_schema AND table_name = p_table AND phase <> 'cut_over') THEN
        RAISE EXCEPTION 'coldfront: an archive attempt of %.% is under way', quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '55000', HINT = 'Let coldfront-archiver run finish it first, or give it up with coldfront-archiver set --enabled false.';
    END IF;
    v_begin := coldfront._next_cold_period(v_entry, v_config, p_from);
    IF v_begin IS NULL AND p_from = '-infinity' THEN
        -- All of none.
        row_count := 0;
        RETURN;
    END IF;
    IF v_begin IS NULL THEN
        RAISE EXCEPTION 'coldfront: %.% has no cold rows from % on', quote_ident(p_schema), quote_ident(p_table), p_from
            USING ERRCODE = '22023', HINT = format('Its cutoff is %s; rows from there on are hot.',
                (SELECT cutoff FROM coldfront.archive_watermark WHERE schema_name = p_schema AND table_name = p_table));
    END IF;
    FOR v_try IN 1 .. 60 LOOP
        BEGIN
            -- Where people keep coming in its way, it lets nobody read meanwhile.
            SELECT * INTO partitions, row_count FROM coldfront._bring_back(v_entry, v_config, v_begin, CASE WHEN v_try <= 3 THEN 'EXCLUSIVE' ELSE 'ACCESS EXCLUSIVE' END);
            EXIT;
        EXCEPTION WHEN deadlock_detected THEN
            IF v_try = 60 THEN
                RAISE;
            END IF;
            -- Somebody who had read the relation wants to write. The rollback has let them.
            PERFORM pg_sleep(least(0.1 * v_try, 1) * (0.5 + random()));
        END;
    END LOOP;
    -- Outside of the block: the note has to be this transaction's own, and not that of a part of it.
    PERFORM coldfront._note_cutover(v_entry.iceberg_table, pg_current_xact_id()::text::bigint);
END
$$;

-- One try of _restore; all its locks go with a rollback of the block around it. A share of the write claim is enough to keep
-- the cold rows as they are, and goes too.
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
    v_lower  text := coldfront._time_to_key(p_begin, v_key.key_type, p_config.id_epoch);
    v_part   record;
    v_new    regclass;
    v_parts  jsonb := '[]';
    v_period jsonb;
    v_moved  bigint;
    v_rows   bigint;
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
        RAISE EXCEPTION 'coldfront: the cutoff of % moved meanwhile', v_name
            USING ERRCODE = '40001', HINT = 'Try again.';
    END IF;
    SELECT string_agg(quote_ident(name), ', ' ORDER BY "position") INTO v_columns FROM coldfront._columns(v_root) WHERE NOT generated;
    -- What generates a column may give another value today, as after a restored dump.
    v_sum := format('SELECT %s FROM ', coldfront._checksum(v_root, false));

    LOOP
        EXECUTE format('SELECT $1::%1$s AS lo, least($2::%1$s, $3::%1$s)::text AS hi, $1::%1$s < $3::%1$s AS more', v_key.key_type) INTO v_part
          USING coldfront._time_to_key(v_begin, v_key.key_type, p_config.id_epoch),
                coldfront._time_to_key(v_begin + v_step, v_key.key_type, p_config.id_epoch), v_cutoff;
        EXIT WHEN NOT v_part.more;
        v_period := '[]';
        v_moved := 0;
        FOR v_new, v_list IN SELECT p, pg_get_partition_constraintdef(p) FROM coldfront._range_parents(v_root) AS p LOOP
            v_period := v_period || jsonb_build_object('parent', v_new::text, 'lo', v_part.lo::text);
            v_new := coldfront._new_partition(v_new,
                CASE WHEN v_new = v_root THEN p_entry.table_name ELSE (SELECT relname::text FROM pg_class WHERE oid = v_new) END, v_begin, p_config.period);
            v_period := jsonb_set(v_period, ARRAY['-1', 'new'], to_jsonb(v_new::text));
            v_sources := v_sources || format('SELECT %s FROM %s', v_columns, v_new);
            EXECUTE format('INSERT INTO %1$s (%2$s) OVERRIDING SYSTEM VALUE SELECT %2$s FROM coldfront_cold.%3$I WHERE %4$I >= %5$L::%7$s AND %4$I < %6$L::%7$s AND %8$s',
                v_new, v_columns, p_entry.foreign_table, v_key.key_column, v_part.lo, v_part.hi, v_key.key_type, coalesce(v_list, 'true'));
            GET DIAGNOSTICS v_rows = ROW_COUNT;
            v_moved := v_moved + v_rows;
            PERFORM coldfront._give_way(v_name);
        END LOOP;
        v_begin := v_begin + v_step;
        IF v_moved = 0 THEN
            -- One partition for all periods up to the next that has rows: a single old row may lie decades before the others.
            v_begin := coldfront._next_cold_period(p_entry, p_config, v_begin);
            v_part.hi := coalesce(coldfront._time_to_key(v_begin, v_key.key_type, p_config.id_epoch), v_cutoff);
        END IF;
        v_parts := v_parts || coalesce((SELECT jsonb_agg(p || jsonb_build_object('hi', v_part.hi)) FROM jsonb_array_elements(v_period) AS p), '[]');
        EXIT WHEN v_begin IS NULL;
    END LOOP;
    EXECUTE v_sum || format('(%s) AS h', array_to_string(v_sources, ' UNION ALL ')) INTO v_heap;
    EXECUTE v_sum || format('coldfront_cold.%1$I WHERE %2$I >= %3$L::%5$s AND %2$I < %4$L::%5$s', p_entry.foreign_table, v_key.key_column, v_lower, v_cutoff, v_key.key_type)
       INTO v_cold;
    IF v_cold IS DISTINCT FROM v_heap THEN
        RAISE EXCEPTION 'coldfront: % rows of % were read back, Iceberg holds % (or their contents differ)', v_heap.rows,
            v_name, v_cold.rows USING ERRCODE = 'XX001',
            HINT = 'A value of the LIST key may have no partition any more.';
    END IF;
    row_count := v_heap.rows;
    PERFORM coldfront._lock_briefly(v_name, 'ACCESS EXCLUSIVE');
    FOR v_part IN SELECT e ->> 'parent' AS parent, e ->> 'new' AS new, e ->> 'lo' AS lo, e ->> 'hi' AS hi FROM jsonb_array_elements(v_parts) AS e LOOP
        EXECUTE format('ALTER TABLE %s ATTACH PARTITION %s FOR VALUES FROM (%L) TO (%L)', v_part.parent, v_part.new, v_part.lo, v_part.hi);
        partitions := partitions || v_part.new;
    END LOOP;
    PERFORM coldfront._set_cutoff(p_entry.schema_name, p_entry.table_name, v_lower);
END
$$;

-- The beginning of the first period from a moment on that has cold rows, NULL if there is none.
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
    EXECUTE format('SELECT %1$I::text FROM coldfront_cold.%2$I WHERE %1$I >= %3$L::%5$s AND %1$I < %4$L::%5$s ORDER BY %1$I LIMIT 1', v_key.key_column,
        p_entry.foreign_table, coldfront._time_to_key(date_trunc(v_unit, p_from), v_key.key_type, p_config.id_epoch), v_cutoff, v_key.key_type) INTO v_first;
    RETURN date_trunc(v_unit, coldfront._key_to_time(v_first, v_key.key_type, p_config.id_epoch));
END
$$;

-- Raises if somebody who has read a relation waits for this session to write to it; else as _readers_that_may_write.
CREATE OR REPLACE FUNCTION coldfront._give_way(p_relation text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_others text := coldfront._readers_that_may_write(p_relation::regclass);
BEGIN
    IF v_others = 'waiting' THEN
        RAISE EXCEPTION 'coldfront: a transaction that has read % waits to write to it', p_relation USING ERRCODE = '40P01';
    END IF;
    RETURN v_others;
END
$$;

-- Locks a relation without letting others queue behind it for long; the work before it is kept between tries. Who holds the
-- relation already never queues behind somebody who may yet write to it, and so would be told of a deadlock: it gives way
-- itself once they do.
CREATE OR REPLACE FUNCTION coldfront._lock_briefly(p_relation text, p_mode text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '100ms' AS $$
DECLARE
    v_others text;
BEGIN
    FOR v_try IN 0 .. 599 LOOP
        BEGIN
            -- Longer where statements are always under way, and below deadlock_timeout, so that it is nobody else who fails.
            PERFORM set_config('lock_timeout', 100 * 2 ^ least(v_try / 3, 3) || 'ms', true);
            v_others := CASE WHEN p_mode = 'ACCESS EXCLUSIVE' THEN coldfront._give_way(p_relation) END;
            EXECUTE format('LOCK TABLE %s IN %s MODE %s', p_relation, p_mode, CASE WHEN v_others = 'open' THEN 'NOWAIT' END);
            RETURN;
        EXCEPTION WHEN lock_not_available THEN
            PERFORM pg_sleep(least(0.05 * (v_try + 1), 1) * (0.5 + random()));
        END;
    END LOOP;
    RAISE EXCEPTION 'coldfront: % is in use all the time and could not be locked', p_relation USING ERRCODE = '55P03';
END
$$;

-- Removes what a restore left in Iceberg above the cutoff, unless an archive attempt puts rows there.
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

-- Ending tiering gives up the cold rows. Who does not ask for that may have restored them before a pass archived them anew.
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
            HINT = format('To keep them: coldfront-archiver set --table %1$s --enabled false, then coldfront-archiver restore --table %1$s --from=-infinity. '
                          'To give them up: p_purge = true.', quote_literal(v_name));
    END IF;
EXCEPTION WHEN undefined_table THEN
    -- The Iceberg table is gone already.
    RETURN;
END
$$;

-- Ends tiering: the cold tier goes with its rows, the hot table gets its name, and the view's privileges and comments, back.
CREATE OR REPLACE FUNCTION coldfront._untier(p_entry coldfront.tiered_views, p_purge boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name         text := format('%I.%I', p_entry.schema_name, p_entry.table_name);
    v_hot          text := format('%I.%I', p_entry.schema_name, p_entry.hot_table);
    v_lock_timeout text := current_setting('lock_timeout');
    v_objects      text[];
    v_attempt      bigint;
    v_spared       boolean;
BEGIN
    -- A request that waits for an exclusive lock while it holds the claim would stall every writer.
    IF v_lock_timeout = '0' THEN
        PERFORM set_config('lock_timeout', '100ms', true);
    END IF;
    EXECUTE format('LOCK TABLE %s IN ACCESS EXCLUSIVE MODE', v_name);
    PERFORM coldfront._claim_iceberg_lock(p_entry.iceberg_table);
    v_spared := coldfront._drop_spares(p_entry.iceberg_table, p_purge);
    IF NOT (p_purge OR v_spared) THEN
        PERFORM coldfront._refuse_to_lose_rows(p_entry);
    END IF;
    FOR v_attempt IN SELECT attempt_id FROM coldfront.archive_attempt
                      WHERE schema_name = p_entry.schema_name AND table_name = p_entry.table_name LOOP
        PERFORM coldfront._attempt_abandon(v_attempt);
    END LOOP;
    IF coldfront._row_type_user(v_name::regclass) IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot end tiering of %, because % uses its row type', v_name, coldfront._row_type_user(v_name::regclass)
            USING ERRCODE = '2BP01', HINT = 'Drop it first, and create it again afterwards.';
    END IF;
    SELECT coalesce(array_agg(ARRAY[object, statement] ORDER BY object), '{}') INTO v_objects FROM coldfront._dependents(v_name::regclass);
    PERFORM coldfront._copy_properties(v_name::regclass, v_hot::regclass);
    -- Without its row the guard lets the view go.
    DELETE FROM coldfront.tiered_views WHERE schema_name = p_entry.schema_name AND table_name = p_entry.table_name;
    DELETE FROM coldfront.partition_config WHERE schema_name = p_entry.schema_name AND table_name = p_entry.table_name;
    -- What reads the view keeps it until it reads the table.
    EXECUTE format('ALTER VIEW %s RENAME TO %I', v_name, 'coldfront_' || left(md5(v_name), 16));
    EXECUTE format('ALTER TABLE %s RENAME TO %I', v_hot, p_entry.table_name);
    PERFORM coldfront._redefine(v_name, v_objects);
    EXECUTE format('DROP VIEW %I.%I', p_entry.schema_name, 'coldfront_' || left(md5(v_name), 16));
    PERFORM coldfront._drop_delta(p_entry.foreign_table, p_purge OR NOT v_spared);
    EXECUTE format('DROP FOREIGN TABLE coldfront_cold.%I', p_entry.foreign_table);
    PERFORM coldfront._unguard_parents();
    PERFORM set_config('lock_timeout', v_lock_timeout, true);
    IF v_spared THEN
        RAISE NOTICE 'coldfront: ended tiering of %; its Iceberg table % is another database''s and stays', v_name, p_entry.iceberg_table;
    ELSIF coldfront._drop_lake_table(p_entry.iceberg_table, p_purge) THEN
        RAISE NOTICE 'coldfront: dropped the cold tier of %; the table has its hot rows only', v_name;
    ELSE
        RAISE NOTICE 'coldfront: ended tiering of %; its Iceberg table % was gone from the catalog already', v_name, p_entry.iceberg_table;
    END IF;
END
$$;
-- How every configured table is.

-- Tables whose last pass failed, and why. Rows of this table belong to this node alone.
CREATE TABLE IF NOT EXISTS coldfront.archive_failure (
    schema_name name NOT NULL,
    table_name  name NOT NULL,
    failed_at   timestamptz NOT NULL DEFAULT pg_catalog.now(),
    error       text NOT NULL,
    PRIMARY KEY (schema_name, table_name),
    FOREIGN KEY (schema_name, table_name) REFERENCES coldfront.partition_config ON UPDATE CASCADE ON DELETE CASCADE
);
GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.archive_failure TO coldfront_admin;

-- Remembers how a pass over a table ended; p_error is NULL if it went well.
CREATE OR REPLACE FUNCTION coldfront._note_pass(p_schema text, p_table text, p_error text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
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
        trouble := (SELECT format('the pass of %s UTC failed: %s', to_char(f.failed_at, 'YYYY-MM-DD HH24:MI'), f.error) FROM coldfront.archive_failure AS f
                     WHERE f.schema_name = v_config.schema_name AND f.table_name = v_config.table_name);
        BEGIN
            v_root := coldfront._hot_table(v_config.schema_name, v_config.table_name);
            v_key := coldfront._range_key(v_root);
            SELECT w.cutoff INTO cutoff FROM coldfront.archive_watermark AS w
             WHERE w.schema_name = v_config.schema_name AND w.table_name = v_config.table_name;
            SELECT string_agg(DISTINCT a.phase, ', ') INTO phase FROM coldfront.archive_attempt AS a
             WHERE a.schema_name = v_config.schema_name AND a.table_name = v_config.table_name;
            -- Due: wholly past the hot period. Lag: for how long the oldest of them has been.
            EXECUTE format($q$
                SELECT count(*), count(*) FILTER (WHERE upper_bound::%1$s <= $2::%1$s),
                       now() - $4 - min(coldfront._key_to_time(upper_bound, %1$L, $3)) FILTER (WHERE upper_bound::%1$s <= $2::%1$s)
                  FROM coldfront._leaves($1) $q$, v_key.key_type)
              INTO partitions, due, lag USING v_root,
                   coldfront._time_to_key(now() - coalesce(v_config.hot_period, v_config.retention_period), v_key.key_type, v_config.id_epoch),
                   v_config.id_epoch, coalesce(v_config.hot_period, v_config.retention_period);
        EXCEPTION WHEN OTHERS THEN
            trouble := concat_ws('; ', SQLERRM, trouble);
        END;
        RETURN NEXT;
    END LOOP;
END
$$;
COMMENT ON FUNCTION coldfront.archive_status IS 'Cutoff, due partitions and lag of every table with a lifecycle';
-- Changes of columns of a tiered relation: what was done to the hot table is done to the cold tier and to the view, in the
-- same transaction and under the claim. Called by the extension, which lets the guards over registered relations rest.

-- What the lake stores for each column of a relation.
CREATE OR REPLACE FUNCTION coldfront._storage_of(p_rel regclass) RETURNS TABLE (name name, storage text)
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT c.names[t."position"]::name, t.storage
      FROM (SELECT array_agg(name::text ORDER BY "position") AS names, array_agg(type ORDER BY "position") AS types
              FROM coldfront._columns(p_rel)) AS c,
           coldfront._column_types(c.names, c.types) AS t;
$$;

-- The columns that a generated column is made of, as far as an UPDATE can name them.
CREATE OR REPLACE FUNCTION coldfront._made_of(p_rel regclass, p_column name) RETURNS SETOF name
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT u.attname FROM pg_attribute AS g
      JOIN pg_attrdef AS e ON (e.adrelid, e.adnum) = (g.attrelid, g.attnum)
      JOIN pg_depend AS d ON (d.classid, d.objid, d.refobjid) = ('pg_attrdef'::regclass, e.oid, g.attrelid)
      JOIN pg_attribute AS u ON (u.attrelid, u.attnum) = (d.refobjid, d.refobjsubid)
     WHERE g.attrelid = p_rel AND g.attname = p_column AND g.attgenerated <> '' AND u.attnum <> g.attnum AND u.attidentity <> 'a';
$$;

-- Name of a view that waits for its columns to change.
CREATE OR REPLACE FUNCTION coldfront._aside_name(p_schema text, p_table text) RETURNS name
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT ('coldfront_' || left(md5(p_schema || '.' || p_table), 16))::name;
$$;

-- Before columns are dropped or get another type: the view steps aside, and lets go of the tables it reads.
CREATE OR REPLACE FUNCTION coldfront._tier_view_aside(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_view   text := format('%I.%I', p_schema, p_table);
    v_aside  name := coldfront._aside_name(p_schema, p_table);
    v_object text;
BEGIN
    SELECT coalesce((SELECT object FROM coldfront._dependents(v_view::regclass) LIMIT 1), coldfront._row_type_user(v_view::regclass)) INTO v_object;
    IF v_object IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot change the columns of %, because % depends on it', v_view, v_object
            USING ERRCODE = '2BP01', HINT = 'Drop it first, and create it again afterwards.';
    END IF;
    EXECUTE format('CREATE OR REPLACE VIEW %s AS %s', v_view, coldfront._query_of_nothing(v_view::regclass));
    EXECUTE format('ALTER VIEW %s RENAME TO %I', v_view, v_aside);
END
$$;

-- Afterwards: a view with the present columns, and the properties of the one that stepped aside.
CREATE OR REPLACE FUNCTION coldfront._tier_view_return(p_schema text, p_table text, p_query text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_view   text := format('%I.%I', p_schema, p_table);
    v_aside  text := format('%I.%I', p_schema, coldfront._aside_name(p_schema, p_table));
    v_item   record;
BEGIN
    EXECUTE format('CREATE VIEW %s AS %s', v_view, p_query);
    PERFORM coldfront._copy_view_properties(v_aside::regclass, v_view::regclass);
    -- Sequences of serial columns go with those alone.
    FOR v_item IN SELECT s.* FROM coldfront._sequences_of(v_aside::regclass) AS s JOIN coldfront._columns(v_view::regclass) AS n ON n.name = s."column" LOOP
        EXECUTE format('ALTER SEQUENCE %s OWNED BY %s.%I', v_item.sequence, v_view, v_item."column");
    END LOOP;
    EXECUTE format('DROP VIEW %s', v_aside);
END
$$;

-- Owner, privileges and comments of one view for another, as far as it has the columns.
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

CREATE OR REPLACE FUNCTION coldfront._refuse_reserved_column(p_name text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._is_reserved_column(p_name) THEN
        RAISE EXCEPTION 'coldfront: a column cannot be called "%", which identifies rows inside the engine', p_name
            USING ERRCODE = '42939', HINT = 'Choose another name.';
    END IF;
END
$$;

-- After ALTER TABLE on a table with a relation's columns: the lake and the foreign table get the columns and types that it has
-- now. filled: new columns that have values in rows which exist.
CREATE OR REPLACE FUNCTION coldfront._mirror_lake(p_ref text, p_name text, p_hot regclass, p_cold regclass, OUT added boolean, OUT filled name[])
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_column  record;
    v_widened name[] := '{}';
    v_changed boolean := false;
BEGIN
    added := false;
    filled := '{}';
    FOR v_column IN SELECT c.name FROM coldfront._columns(p_cold) AS c
                     WHERE NOT EXISTS (SELECT FROM coldfront._columns(p_hot) AS h WHERE h.name = c.name) LOOP
        PERFORM coldfront._exec_iceberg_with_claim(p_ref, format('ALTER TABLE %s DROP COLUMN %s', p_ref, coldfront._engine_ident(v_column.name)));
        v_changed := true;
    END LOOP;
    FOR v_column IN SELECT h.*, s.storage FROM coldfront._columns(p_hot) AS h JOIN coldfront._storage_of(p_hot) AS s USING (name)
                     WHERE NOT EXISTS (SELECT FROM coldfront._columns(p_cold) AS c WHERE c.name = h.name) ORDER BY h."position" LOOP
        IF v_column.is_virtual THEN
            RAISE EXCEPTION 'coldfront: cannot add column "%" to %, because it is virtual', v_column.name, p_name
                USING ERRCODE = '0A000', HINT = 'Write STORED behind its expression.';
        END IF;
        IF v_column.generated AND NOT EXISTS (SELECT FROM coldfront._made_of(p_hot, v_column.name)) THEN
            RAISE EXCEPTION 'coldfront: cannot add column "%" to %, because it is generated from no column that can be SET', v_column.name, p_name
                USING ERRCODE = '0A000', HINT = 'Give it a default, or compute it in a view.';
        END IF;
        IF EXISTS (SELECT FROM coldfront._columns(p_hot) AS o WHERE lower(o.name) = lower(v_column.name) AND o.name <> v_column.name) THEN
            RAISE EXCEPTION 'coldfront: column "%" of % differs from another one only in case', v_column.name, p_name
                USING ERRCODE = '42701', HINT = 'The lake does not tell such names apart.';
        END IF;
        PERFORM coldfront._refuse_reserved_column(v_column.name);
        PERFORM coldfront._exec_iceberg_with_claim(p_ref, format('ALTER TABLE %s ADD COLUMN %s %s',
            p_ref, coldfront._engine_ident(v_column.name), v_column.storage));
        added := true;
        IF v_column.identity OR coldfront._column_expression(p_hot, v_column.name) IS NOT NULL THEN
            filled := filled || v_column.name;
        END IF;
    END LOOP;
    FOR v_column IN SELECT h.name, h.type, n.storage, c.type AS old_type, o.storage AS old_storage, h."collation" IS DISTINCT FROM c."collation" AS other_order
                      FROM coldfront._columns(p_hot) AS h JOIN coldfront._storage_of(p_hot) AS n USING (name)
                      JOIN coldfront._columns(p_cold) AS c USING (name) JOIN coldfront._storage_of(p_cold) AS o USING (name)
                     WHERE h.type <> c.type OR h."collation" IS DISTINCT FROM c."collation" LOOP
        IF v_column.other_order THEN
            RAISE EXCEPTION 'coldfront: cannot change the collation of column "%" of %, because cold rows are ordered by the one it has',
                v_column.name, p_name USING ERRCODE = '0A000', HINT = 'Name the collation in the queries that need it.';
        END IF;
        IF NOT coldfront._is_promotion(v_column.old_type, v_column.type) THEN
            RAISE EXCEPTION 'coldfront: cannot change column "%" of % from % to %, because its cold rows would keep the values they have',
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
    IF v_changed OR added THEN
        PERFORM coldfront._alter_foreign_columns(p_hot, p_cold, v_widened);
        PERFORM coldfront._renew_delta((SELECT relname FROM pg_class WHERE oid = p_cold), p_ref, p_name);
    END IF;
    IF filled <> '{}' THEN
        -- Older snapshots would miss the values.
        PERFORM coldfront._note_cutover(p_ref, pg_current_xact_id()::text::bigint);
    END IF;
END
$$;

-- After ALTER TABLE on the hot table: added, dropped and retyped columns, and defaults. Returns the UPDATE that gives cold rows
-- the values of new columns, or NULL. It is for the caller, who gave the hot rows theirs.
CREATE OR REPLACE FUNCTION coldfront._mirror_columns(p_schema text, p_table text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry   coldfront.tiered_views;
    v_hot     regclass;
    v_cold    regclass;
    v_name    text := format('%I.%I', p_schema, p_table);
    v_query   text;
    v_new     record;
BEGIN
    SELECT * INTO STRICT v_entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    v_hot := format('%I.%I', p_schema, v_entry.hot_table)::regclass;
    v_cold := format('coldfront_cold.%I', v_entry.foreign_table)::regclass;
    PERFORM coldfront._refuse_running_code(v_hot, v_name);
    v_new := coldfront._mirror_lake(v_entry.iceberg_table, v_name, v_hot, v_cold);
    SELECT coldfront._tier_query(p_schema, p_table, cutoff) INTO STRICT v_query
      FROM coldfront.archive_watermark WHERE schema_name = p_schema AND table_name = p_table;
    IF to_regclass(format('%I.%I', p_schema, coldfront._aside_name(p_schema, p_table))) IS NOT NULL THEN
        PERFORM coldfront._tier_view_return(p_schema, p_table, v_query);
    ELSIF v_new.added THEN
        EXECUTE format('CREATE OR REPLACE VIEW %s AS %s', v_name, v_query);
    END IF;
    PERFORM coldfront._mirror_defaults(v_hot, v_cold, v_name::regclass);
    PERFORM coldfront._attempts_void(p_schema, p_table);
    RETURN coldfront._fill_cold_columns(v_name::regclass, v_hot, v_new.filled);
END
$$;

-- Defaults of the hot table are those of the view and of the cold tier.
CREATE OR REPLACE FUNCTION coldfront._mirror_defaults(p_hot regclass, p_cold regclass, p_view regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_item record;
BEGIN
    -- What they computed stays.
    FOR v_item IN SELECT name FROM coldfront._columns(p_hot) AS h JOIN coldfront._columns(p_cold) AS c USING (name) WHERE c.generated AND NOT h.generated LOOP
        EXECUTE format('ALTER FOREIGN TABLE %s ALTER COLUMN %I DROP EXPRESSION', p_cold, v_item.name);
    END LOOP;
    FOR v_item IN SELECT CASE WHEN r.relation = p_view THEN 'VIEW' ELSE 'FOREIGN TABLE' END AS kind, r.relation, h.name, e.expression
                    FROM coldfront._columns(p_hot) AS h
                    CROSS JOIN unnest(ARRAY[p_cold, p_view]) AS r (relation)
                    JOIN LATERAL coldfront._columns(r.relation) AS c ON c.name = h.name
                    CROSS JOIN LATERAL coldfront._column_expression(p_hot, h.name) AS e (expression)
                   WHERE NOT h.generated AND e.expression IS DISTINCT FROM coldfront._column_expression(r.relation, c.name) LOOP
        EXECUTE format('ALTER %s %s ALTER COLUMN %I %s', v_item.kind, v_item.relation, v_item.name,
            coalesce('SET DEFAULT ' || v_item.expression, 'DROP DEFAULT'));
    END LOOP;
END
$$;

-- Changes of type after which every stored value is the same value of the new type, by what Iceberg promotes (files that
-- exist keep their type and are read as the wider one) and by what is text to it.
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

-- Gives the foreign table the columns and types of the hot table. The engine narrows a filter on a widened column to the
-- type of each file, so such a column is marked and its filters stay in PostgreSQL.
CREATE OR REPLACE FUNCTION coldfront._alter_foreign_columns(p_hot regclass, p_cold regclass, p_widened name[]) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    v_column  record;
    v_actions text[] := '{}';
BEGIN
    FOR v_column IN SELECT c.name FROM coldfront._columns(p_cold) AS c
                     WHERE NOT EXISTS (SELECT FROM coldfront._columns(p_hot) AS h WHERE h.name = c.name) LOOP
        -- A generated column may be gone with one that it was made of.
        v_actions := v_actions || format('DROP COLUMN IF EXISTS %I CASCADE', v_column.name);
    END LOOP;
    FOR v_column IN SELECT h.name, h.type, h."collation", h.generated, c.type AS old_type FROM coldfront._columns(p_hot) AS h
                      LEFT JOIN coldfront._columns(p_cold) AS c USING (name) WHERE h.type IS DISTINCT FROM c.type ORDER BY h."position" LOOP
        v_actions := v_actions || (format(CASE WHEN v_column.old_type IS NULL THEN 'ADD COLUMN %I %s%s' ELSE 'ALTER COLUMN %I TYPE %s%s' END,
            v_column.name, v_column.type, coalesce(' COLLATE ' || v_column."collation", ''))
            || CASE WHEN v_column.old_type IS NULL AND v_column.generated
                    THEN format(' GENERATED ALWAYS AS (%s) STORED', coldfront._column_expression(p_hot, v_column.name)) ELSE '' END);
    END LOOP;
    FOR v_column IN SELECT a.attname FROM pg_attribute AS a
                     WHERE a.attrelid = p_cold AND a.attname = ANY (p_widened)
                       AND NOT coalesce('widened=true' = ANY (a.attfdwoptions), false) LOOP
        v_actions := v_actions || format('ALTER COLUMN %I OPTIONS (ADD widened ''true'')', v_column.attname);
    END LOOP;
    EXECUTE format('ALTER FOREIGN TABLE %s %s', p_cold, array_to_string(v_actions, ', '));
END
$$;

-- What the foreign table lacks of the hot table's NOT NULL and CHECK, or has too much, and which cold rows are in the way.
CREATE OR REPLACE FUNCTION coldfront._constraint_changes(p_hot regclass, p_cold regclass) RETURNS TABLE (name name, is_check boolean, action text, violated_by text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT h.name, false, format('ALTER COLUMN %I %s NOT NULL', h.name, CASE WHEN h.not_null THEN 'SET' ELSE 'DROP' END),
           CASE WHEN h.not_null THEN format('%I IS NULL', h.name) END
      FROM coldfront._columns(p_hot) AS h JOIN coldfront._columns(p_cold) AS c USING (name) WHERE h.not_null <> c.not_null
    UNION ALL
    SELECT c.conname, true, format('DROP CONSTRAINT %I', c.conname), NULL FROM pg_constraint AS c
     WHERE c.conrelid = p_cold AND c.contype = 'c'
       AND NOT EXISTS (SELECT FROM pg_constraint AS h WHERE h.conrelid = p_hot AND h.contype = 'c' AND h.conname = c.conname)
    UNION ALL
    SELECT h.conname, true, format('ADD CONSTRAINT %I %s', h.conname, d.definition),
           CASE WHEN d.definition NOT LIKE '% NOT ENFORCED'
                THEN format('NOT (%s)', regexp_replace(d.definition, '^CHECK \((.*)\)( NO INHERIT| NOT VALID)*$', '\1')) END
      FROM pg_constraint AS h CROSS JOIN LATERAL pg_get_constraintdef(h.oid) AS d (definition)
     WHERE h.conrelid = p_hot AND h.contype = 'c'
       AND NOT EXISTS (SELECT FROM pg_constraint AS c WHERE c.conrelid = p_cold AND c.contype = 'c' AND c.conname = h.conname);
$$;

-- Which rows of the view are cold, as a condition on it: all, where none can be hot.
CREATE OR REPLACE FUNCTION coldfront._is_cold_row(p_view regclass) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce((SELECT format('%I < %L::%s', w.partition_column, w.cutoff, k.type)
                       FROM pg_class AS v JOIN pg_namespace AS n ON n.oid = v.relnamespace
                       JOIN coldfront.archive_watermark AS w ON (w.schema_name, w.table_name) = (n.nspname, v.relname)
                       JOIN coldfront._columns(p_view) AS k ON k.name = w.partition_column WHERE v.oid = p_view), 'true');
$$;

-- The UPDATE by which new columns have their defaults in cold rows too, or what they are generated from; NULL for none.
CREATE OR REPLACE FUNCTION coldfront._fill_cold_columns(p_view regclass, p_hot regclass, p_columns name[]) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    -- A generated column follows where one that it is made of is SET.
    SELECT format('UPDATE %s SET %s WHERE %s', p_view,
                  string_agg(format(CASE WHEN name = ANY (p_columns) THEN '%I = DEFAULT' ELSE '%I = %1$I' END, name), ', '), coldfront._is_cold_row(p_view))
      FROM coldfront._columns(p_hot)
     WHERE NOT generated AND (name = ANY (p_columns) OR name IN (SELECT m FROM unnest(p_columns) AS c, coldfront._made_of(p_hot, c) AS m))
    HAVING count(*) > 0;
$$;

-- NOT NULL and CHECK of the hot table hold for cold rows too. This evaluates the owner's expressions, so it runs as the owner,
-- who reaches cold rows through the view alone.
CREATE OR REPLACE FUNCTION coldfront._check_cold_rows(p_hot regclass, p_cold regclass, p_view regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_change record;
    v_bad    boolean;
BEGIN
    FOR v_change IN SELECT * FROM coldfront._constraint_changes(p_hot, p_cold) WHERE violated_by IS NOT NULL LOOP
        EXECUTE format('SELECT EXISTS (SELECT FROM %s WHERE %s AND %s)', p_view, coldfront._is_cold_row(p_view), v_change.violated_by) INTO v_bad;
        IF v_bad AND v_change.is_check THEN
            RAISE EXCEPTION 'check constraint "%" of % is violated by some cold row', v_change.name, p_view USING ERRCODE = '23514';
        ELSIF v_bad THEN
            RAISE EXCEPTION 'column "%" of cold rows of % contains null values', v_change.name, p_view USING ERRCODE = '23502';
        END IF;
    END LOOP;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._mirror_constraints(p_hot regclass, p_cold regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_action text;
BEGIN
    FOR v_action IN SELECT action FROM coldfront._constraint_changes(p_hot, p_cold) LOOP
        EXECUTE format('ALTER FOREIGN TABLE %s %s', p_cold, v_action);
    END LOOP;
    PERFORM coldfront._guard_references(p_hot);
END
$$;

-- After RENAME COLUMN on the hot table.
CREATE OR REPLACE FUNCTION coldfront._mirror_rename(p_schema text, p_table text, p_old name, p_new name) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    SELECT * INTO STRICT v_entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    PERFORM coldfront._refuse_reserved_column(p_new);
    PERFORM coldfront._exec_iceberg_with_claim(v_entry.iceberg_table, format('ALTER TABLE %s RENAME COLUMN %s TO %s',
        v_entry.iceberg_table, coldfront._engine_ident(p_old), coldfront._engine_ident(p_new)));
    UPDATE coldfront.archive_watermark SET partition_column = p_new
     WHERE schema_name = p_schema AND table_name = p_table AND partition_column = p_old;
    EXECUTE format('ALTER FOREIGN TABLE coldfront_cold.%I RENAME COLUMN %I TO %I', v_entry.foreign_table, p_old, p_new);
    IF coldfront._delta(v_entry.foreign_table) IS NOT NULL THEN
        EXECUTE format('ALTER TABLE coldfront_delta.%I RENAME COLUMN %I TO %I', v_entry.foreign_table, p_old, p_new);
    END IF;
    EXECUTE format('ALTER VIEW %I.%I RENAME COLUMN %I TO %I', p_schema, p_table, p_old, p_new);
    UPDATE coldfront.maintenance_config SET sort_by = array_replace(sort_by, p_old::text, p_new::text)
     WHERE schema_name = p_schema AND table_name = p_table AND p_old::text = ANY (sort_by);
    PERFORM coldfront._attempts_void(p_schema, p_table);
END
$$;

-- After OWNER TO on one of view, hot table and foreign table: the others follow, since the view reads them as its owner.
CREATE OR REPLACE FUNCTION coldfront._mirror_owner(p_schema text, p_table text, p_changed regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_item record;
BEGIN
    FOR v_item IN SELECT c.oid::regclass AS relation, CASE c.relkind WHEN 'v' THEN 'VIEW' WHEN 'f' THEN 'FOREIGN TABLE' ELSE 'TABLE' END AS kind,
                         pg_get_userbyid(o.relowner) AS owner
                    FROM coldfront.tiered_views AS e
                    CROSS JOIN unnest(ARRAY[format('%I.%I', e.schema_name, e.table_name), CASE WHEN e.hot_table IS NOT NULL THEN format('%I.%I', e.schema_name, e.hot_table) END,
                                            format('coldfront_cold.%I', e.foreign_table), coldfront._delta(e.foreign_table)::text]) AS n
                    JOIN pg_class AS c ON c.oid = to_regclass(n)
                    JOIN pg_class AS o ON o.oid = p_changed AND o.relowner <> c.relowner
                   WHERE e.schema_name = p_schema AND e.table_name = p_table LOOP
        EXECUTE format('ALTER %s %s OWNER TO %I', v_item.kind, v_item.relation, v_item.owner);
    END LOOP;
    PERFORM coldfront._hand_over_sequences(format('%I.%I', p_schema, p_table)::regclass);
END
$$;

-- Sequences that belong to a relation get its owner, as those of a table do by themselves.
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
-- Changes of a relation whose rows all live in Iceberg. ALTER TABLE needs a table: it gets the relation's shape, an empty
-- temporary table with its columns and constraints. What has become of that is done to the lake, to the foreign table and to
-- the view, in the same transaction and under the claim.

-- Gives columns of the lake and of the foreign table the names that they have in the view.
CREATE OR REPLACE FUNCTION coldfront._agree_on_names(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry  coldfront.tiered_views;
    v_view   regclass := format('%I.%I', p_schema, p_table)::regclass;
    v_cold   regclass;
    v_delta  regclass;
    v_column record;
BEGIN
    SELECT * INTO STRICT v_entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    PERFORM coldfront._refuse_adopted(v_entry);
    v_cold := format('coldfront_cold.%I', v_entry.foreign_table)::regclass;
    v_delta := coldfront._delta(v_entry.foreign_table);
    FOR v_column IN
        WITH other AS (SELECT c.name AS old, v.name AS new, 'coldfront_' || c."position" AS between, count(*) OVER () > 1 AS may_swap
                         FROM coldfront._columns(v_view) AS v JOIN coldfront._columns(v_cold) AS c USING ("position") WHERE v.name <> c.name)
        SELECT old, between::name AS new, 1 AS step FROM other WHERE may_swap
        UNION ALL SELECT CASE WHEN may_swap THEN between::name ELSE old END, new, 2 FROM other ORDER BY step
    LOOP
        PERFORM coldfront._refuse_reserved_column(v_column.new);
        IF EXISTS (SELECT FROM coldfront._columns(v_cold) AS c WHERE lower(c.name) = lower(v_column.new) AND c.name <> v_column.old) THEN
            RAISE EXCEPTION 'coldfront: column "%" of % differs from another one only in case', v_column.new, v_view
                USING ERRCODE = '42701', HINT = 'The lake does not tell such names apart.';
        END IF;
        PERFORM coldfront._exec_iceberg_with_claim(v_entry.iceberg_table, format('ALTER TABLE %s RENAME COLUMN %s TO %s',
            v_entry.iceberg_table, coldfront._engine_ident(v_column.old), coldfront._engine_ident(v_column.new)));
        EXECUTE format('ALTER FOREIGN TABLE %s RENAME COLUMN %I TO %I', v_cold, v_column.old, v_column.new);
        IF v_delta IS NOT NULL THEN
            EXECUTE format('ALTER TABLE %s RENAME COLUMN %I TO %I', v_delta, v_column.old, v_column.new);
        END IF;
        UPDATE coldfront.maintenance_config SET sort_by = array_replace(sort_by, v_column.old::text, v_column.new::text)
         WHERE schema_name = p_schema AND table_name = p_table AND v_column.old::text = ANY (sort_by);
    END LOOP;
END
$$;

-- Makes the shape, under the relation's name, since messages show it.
CREATE OR REPLACE FUNCTION coldfront._make_shape(p_schema text, p_table text) RETURNS oid
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name name := CASE WHEN to_regclass(format('pg_temp.%I', p_table)) IS NULL THEN p_table ELSE coldfront._aside_name(p_schema, p_table) END;
BEGIN
    PERFORM coldfront._agree_on_names(p_schema, p_table);
    EXECUTE format('CREATE TEMPORARY TABLE %I (LIKE coldfront_cold.%I INCLUDING DEFAULTS INCLUDING GENERATED INCLUDING CONSTRAINTS) USING heap', v_name,
        (SELECT foreign_table FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table));
    EXECUTE format('ALTER TABLE pg_temp.%I OWNER TO %I', v_name,
        (SELECT pg_get_userbyid(relowner) FROM pg_class WHERE oid = format('%I.%I', p_schema, p_table)::regclass));
    RETURN format('pg_temp.%I', v_name)::regclass;
END
$$;

-- Sequences of serial columns that the shape got are to outlive it. Returns the statements that tie them to the view.
CREATE OR REPLACE FUNCTION coldfront._keep_sequences(p_schema text, p_table text, p_shape regclass) RETURNS text[]
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_item record;
    v_ties text[] := '{}';
BEGIN
    FOR v_item IN SELECT format('%I.%I', p_schema, c.relname) AS sequence, s."column", pg_get_userbyid(c.relowner) AS owner, format_type(q.seqtypid, NULL) AS type
                    FROM coldfront._sequences_of(p_shape) AS s JOIN pg_class AS c ON c.oid = s.sequence JOIN pg_sequence AS q ON q.seqrelid = s.sequence LOOP
        EXECUTE format('CREATE SEQUENCE %s AS %s', v_item.sequence, v_item.type);
        EXECUTE format('ALTER SEQUENCE %s OWNER TO %I', v_item.sequence, v_item.owner);
        EXECUTE format('ALTER TABLE %s ALTER COLUMN %I SET DEFAULT nextval(%L::regclass)', p_shape, v_item."column", v_item.sequence);
        v_ties := v_ties || format('ALTER SEQUENCE %s OWNED BY %I.%I.%I', v_item.sequence, p_schema, p_table, v_item."column");
    END LOOP;
    RETURN v_ties;
END
$$;

-- After ALTER TABLE on the shape. Returns the UPDATE that gives rows the values of new columns, or NULL: it is for the caller.
CREATE OR REPLACE FUNCTION coldfront._mirror_shape(p_schema text, p_table text, p_shape regclass) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry   coldfront.tiered_views;
    v_cold    regclass;
    v_name    text := format('%I.%I', p_schema, p_table);
    v_query   text;
    v_changed boolean;
    v_dropped boolean;
    v_new     record;
    v_ties    text[];
    v_tie     text;
BEGIN
    SELECT * INTO STRICT v_entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    v_cold := format('coldfront_cold.%I', v_entry.foreign_table)::regclass;
    -- Functions of the user may read a table of this name.
    IF (SELECT relname FROM pg_class WHERE oid = p_shape) <> coldfront._aside_name(p_schema, p_table) THEN
        EXECUTE format('ALTER TABLE %s RENAME TO %I', p_shape, coldfront._aside_name(p_schema, p_table));
    END IF;
    PERFORM coldfront._refuse_for_iceberg(p_shape, v_name);
    PERFORM coldfront._identity_to_serial(p_shape);
    PERFORM coldfront._refuse_running_code(p_shape, v_name);
    v_ties := coldfront._keep_sequences(p_schema, p_table, p_shape);
    SELECT count(*) > 0, coalesce(bool_or(c.name IS NOT NULL), false) INTO v_changed, v_dropped
      FROM coldfront._columns(p_shape) AS s FULL JOIN coldfront._columns(v_cold) AS c USING (name)
     WHERE s.type IS DISTINCT FROM c.type OR s."collation" IS DISTINCT FROM c."collation";
    IF v_changed AND coldfront._delta(v_entry.foreign_table) IS NOT NULL THEN
        -- The lake has all rows while its columns change; see _end_shape.
        PERFORM coldfront.set_write_path(p_schema, p_table, 'lake');
    END IF;
    IF v_dropped THEN
        PERFORM coldfront._tier_view_aside(p_schema, p_table);
    END IF;
    v_new := coldfront._mirror_lake(v_entry.iceberg_table, v_name, p_shape, v_cold);
    SELECT format('SELECT %s FROM %s', string_agg(quote_ident(name), ', ' ORDER BY "position"), v_cold) INTO v_query FROM coldfront._columns(v_cold);
    IF v_dropped THEN
        PERFORM coldfront._tier_view_return(p_schema, p_table, v_query);
    ELSIF v_new.added THEN
        EXECUTE format('CREATE OR REPLACE VIEW %s AS %s', v_name, v_query);
    END IF;
    PERFORM coldfront._mirror_defaults(p_shape, v_cold, v_name::regclass);
    FOREACH v_tie IN ARRAY v_ties LOOP
        EXECUTE v_tie;
    END LOOP;
    RETURN coldfront._fill_cold_columns(v_name::regclass, p_shape, v_new.filled);
END
$$;

-- The end of it: the shape goes, and rows are written where they were written before.
CREATE OR REPLACE FUNCTION coldfront._end_shape(p_schema text, p_table text, p_shape regclass, p_path text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
BEGIN
    EXECUTE format('DROP TABLE %s', p_shape);
    PERFORM coldfront.set_write_path(p_schema, p_table, p_path);
END
$$;

-- TRUNCATE. Rows go by an Iceberg commit as others do, so readers with an older snapshot still have them.
CREATE OR REPLACE FUNCTION coldfront._truncate(p_schema text, p_table text, p_restart boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry    coldfront.tiered_views;
    v_path     text;
    v_sequence regclass;
BEGIN
    SELECT * INTO STRICT v_entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    v_path := CASE WHEN coldfront._delta(v_entry.foreign_table) IS NULL THEN 'lake' ELSE 'wal' END;
    PERFORM coldfront.set_write_path(p_schema, p_table, 'lake');
    PERFORM coldfront._exec_iceberg_with_claim(v_entry.iceberg_table, format('DELETE FROM %s', v_entry.iceberg_table));
    PERFORM coldfront.set_write_path(p_schema, p_table, v_path);
    IF p_restart THEN
        FOR v_sequence IN SELECT sequence FROM coldfront._sequences_of(format('%I.%I', p_schema, p_table)::regclass) LOOP
            EXECUTE format('ALTER SEQUENCE %s RESTART', v_sequence);
        END LOOP;
    END IF;
END
$$;
-- Foreign keys of tiered relations. For hot rows PostgreSQL enforces the constraint of the hot table. For cold ones triggers do: on
-- the foreign table, whose rows need a parent, and on each table that is referred to, whose rows may have cold children.
-- Parents are locked as PostgreSQL locks them (FOR KEY SHARE), so a parent that goes and a child that comes wait for each other.

-- The foreign keys of tiered relations, to one table or of one hot table.
CREATE OR REPLACE FUNCTION coldfront._references(p_parent regclass, p_hot regclass DEFAULT NULL)
    RETURNS TABLE (conname name, view regclass, cold regclass, parent regclass, on_delete "char", on_update "char",
                   keys name[], columns name[], types text[], cleared name[])
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
    SELECT k.conname, format('%I.%I', e.schema_name, e.table_name)::regclass, format('coldfront_cold.%I', e.foreign_table)::regclass,
           k.confrelid::regclass, k.confdeltype, k.confupdtype, c.keys, c.columns, c.types,
           coalesce((SELECT array_agg(attname) FROM pg_attribute WHERE attrelid = k.conrelid AND attnum = ANY (k.confdelsetcols)), c.columns)
      FROM pg_constraint AS k
      JOIN pg_class AS h ON h.oid = k.conrelid
      JOIN pg_namespace AS n ON n.oid = h.relnamespace
      JOIN coldfront.tiered_views AS e ON (e.schema_name, e.hot_table) = (n.nspname, h.relname)
      CROSS JOIN LATERAL (
          SELECT array_agg(p.attname ORDER BY u.at) AS keys, array_agg(f.attname ORDER BY u.at) AS columns,
                 array_agg(format_type(f.atttypid, NULL) ORDER BY u.at) AS types
            FROM unnest(k.conkey, k.confkey) WITH ORDINALITY AS u (of_child, of_parent, at)
            JOIN pg_attribute AS f ON (f.attrelid, f.attnum) = (k.conrelid, u.of_child)
            JOIN pg_attribute AS p ON (p.attrelid, p.attnum) = (k.confrelid, u.of_parent)) AS c
     WHERE k.contype = 'f' AND (k.confrelid = p_parent OR k.conrelid = p_hot)
       -- PostgreSQL 18 has constraints that hold for no row.
       AND coalesce(to_jsonb(k) ->> 'conenforced', 'true') = 'true'
     ORDER BY k.conname;
$$;

-- Runs a statement as the owner of a relation, with all guards up, and returns the first value.
CREATE OR REPLACE FUNCTION coldfront._as_owner(p_relation regclass, p_statement text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_as_owner_wrapper';

-- For each row that is written to the foreign table.
CREATE OR REPLACE FUNCTION coldfront._need_parents() RETURNS trigger
    LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_need_parents';

-- What that looks for: places of the columns, and a query for the parent.
CREATE OR REPLACE FUNCTION coldfront._parents_of(p_cold regclass) RETURNS TABLE (conname text, relation text, parent text, columns text[], query text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
    SELECT r.conname::text, (SELECT relname FROM pg_class WHERE oid = r.view)::text, (SELECT relname FROM pg_class WHERE oid = r.parent)::text, r.columns::text[],
           format('SELECT 1 FROM ONLY %s AS p WHERE %s FOR KEY SHARE OF p', r.parent,
                  (SELECT string_agg(format('p.%I = $%s', key, at), ' AND ' ORDER BY at) FROM unnest(r.keys) WITH ORDINALITY AS u (key, at)))
      FROM coldfront.tiered_views AS e, coldfront._references(NULL, format('%I.%I', e.schema_name, e.hot_table)::regclass) AS r
     WHERE format('coldfront_cold.%I', e.foreign_table) = p_cold::text AND r.cold = p_cold;
$$;

-- What becomes of the cold children of parents that are gone or have other keys: p_children is the condition for them.
CREATE OR REPLACE FUNCTION coldfront._settle_children(p_view regclass, p_conname name, p_parent regclass, p_action "char", p_children text, p_columns name[], p_new text[]) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_where text := format('%s AND %s', p_children, coldfront._is_cold_row(p_view));
    v_key   text;
BEGIN
    -- At READ COMMITTED this sees every child that is committed. A snapshot from before may miss some: the lock of the cold rows
    -- gives 40001 then.
    v_key := coldfront._as_owner(p_view, format('SELECT concat_ws('', '', %s) FROM %s WHERE %s LIMIT 1%s',
        (SELECT string_agg(quote_ident(c), ', ') FROM unnest(p_columns) AS c), p_view, v_where,
        CASE WHEN current_setting('transaction_isolation') <> 'read committed' THEN ' FOR KEY SHARE' ELSE '' END));
    IF v_key IS NULL THEN
        RETURN;
    END IF;
    CASE
    WHEN p_action IN ('a', 'r') THEN
        RAISE EXCEPTION 'update or delete on table "%" violates % constraint "%" on table "%"', (SELECT relname FROM pg_class WHERE oid = p_parent),
            CASE p_action WHEN 'r' THEN 'RESTRICT setting of foreign key' ELSE 'foreign key' END, p_conname, (SELECT relname FROM pg_class WHERE oid = p_view)
            USING ERRCODE = CASE WHEN p_action = 'r' AND current_setting('server_version_num')::integer >= 180000 THEN '23001' ELSE '23503' END,
                  DETAIL = format('Key (%s)=(%s) is still referenced from cold rows.', array_to_string(p_columns, ', '), v_key),
                  SCHEMA = (SELECT relnamespace::regnamespace::text FROM pg_class WHERE oid = p_view), TABLE = (SELECT relname FROM pg_class WHERE oid = p_view), CONSTRAINT = p_conname;
    WHEN p_action = 'c' AND p_new IS NULL THEN
        PERFORM coldfront._as_owner(p_view, format('DELETE FROM %s WHERE %s', p_view, v_where));
    ELSE
        PERFORM coldfront._as_owner(p_view, format('UPDATE %s SET %s WHERE %s', p_view,
            (SELECT string_agg(format('%I = %s', c, CASE p_action WHEN 'n' THEN 'NULL' WHEN 'd' THEN 'DEFAULT' ELSE quote_nullable(v) END), ', ')
               FROM unnest(p_columns, p_new) AS u (c, v)), v_where));
    END CASE;
END
$$;

-- After DELETE on a table that cold rows refer to, once for the statement: PostgreSQL has looked for hot children by then, and
-- holds their partitions, so that none of them becomes cold meanwhile.
CREATE OR REPLACE FUNCTION coldfront._parents_deleted() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_fk    record;
    v_lists text[];
BEGIN
    FOR v_fk IN SELECT * FROM coldfront._references(TG_RELID) WHERE EXISTS (SELECT FROM gone) LOOP
        -- A key that is there again has lost nobody.
        EXECUTE format('SELECT ARRAY[%s] FROM gone AS g WHERE %s%s',
            (SELECT string_agg(format('array_agg(g.%I::%s)::text', key, type), ', ' ORDER BY at) FROM unnest(v_fk.keys, v_fk.types) WITH ORDINALITY AS u (key, type, at)),
            (SELECT string_agg(format('g.%I IS NOT NULL', key), ' AND ') FROM unnest(v_fk.keys) AS key),
            CASE WHEN v_fk.on_delete = 'a' THEN format(' AND NOT EXISTS (SELECT FROM ONLY %s AS p WHERE %s)', v_fk.parent,
                (SELECT string_agg(format('p.%1$I = g.%1$I', key), ' AND ') FROM unnest(v_fk.keys) AS key)) ELSE '' END) INTO v_lists;
        CONTINUE WHEN v_lists[1] IS NULL;
        PERFORM coldfront._settle_children(v_fk.view, v_fk.conname, v_fk.parent, v_fk.on_delete,
            (SELECT string_agg(format('%I = ANY (%L::%s[])', name, list, type), ' AND ') FROM unnest(v_fk.columns, v_lists, v_fk.types) AS u (name, list, type))
            || CASE WHEN cardinality(v_fk.columns) > 1
                    THEN format(' AND (%s) IN (SELECT * FROM unnest(%s))', (SELECT string_agg(quote_ident(c), ', ') FROM unnest(v_fk.columns) AS c),
                                (SELECT string_agg(format('%L::%s[]', list, type), ', ' ORDER BY at) FROM unnest(v_lists, v_fk.types) WITH ORDINALITY AS u (list, type, at)))
                    ELSE '' END,
            CASE WHEN v_fk.on_delete IN ('n', 'd') THEN v_fk.cleared ELSE v_fk.columns END,
            CASE WHEN v_fk.on_delete IN ('n', 'd') THEN '{}'::text[] END);
    END LOOP;
    RETURN NULL;
END
$$;

-- After UPDATE of such a table, for each row with another key.
CREATE OR REPLACE FUNCTION coldfront._parent_updated() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_fk    record;
    v_old   text[];
    v_new   text[];
    v_there boolean;
BEGIN
    FOR v_fk IN SELECT * FROM coldfront._references(TG_RELID) LOOP
        EXECUTE format('SELECT ARRAY[%s], ARRAY[%s]', (SELECT string_agg(format('($1).%I::%s::text', key, type), ', ' ORDER BY at) FROM unnest(v_fk.keys, v_fk.types) WITH ORDINALITY AS u (key, type, at)),
            (SELECT string_agg(format('($2).%I::%s::text', key, type), ', ' ORDER BY at) FROM unnest(v_fk.keys, v_fk.types) WITH ORDINALITY AS u (key, type, at)))
           INTO v_old, v_new USING OLD, NEW;
        CONTINUE WHEN v_old = v_new OR array_position(v_old, NULL) IS NOT NULL;
        IF v_fk.on_update = 'a' THEN
            EXECUTE format('SELECT EXISTS (SELECT FROM ONLY %s WHERE %s)', v_fk.parent,
                (SELECT string_agg(format('%1$I = ($1).%1$I', key), ' AND ') FROM unnest(v_fk.keys) AS key)) INTO v_there USING OLD;
            CONTINUE WHEN v_there;
        END IF;
        PERFORM coldfront._settle_children(v_fk.view, v_fk.conname, v_fk.parent, v_fk.on_update,
            (SELECT string_agg(format('%I = %L::%s', name, key, type), ' AND ') FROM unnest(v_fk.columns, v_old, v_fk.types) AS u (name, key, type)),
            v_fk.columns, v_new);
    END LOOP;
    RETURN NULL;
END
$$;

-- TRUNCATE … CASCADE would take the hot rows and leave the cold ones.
CREATE OR REPLACE FUNCTION coldfront._refuse_parent_truncate() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_view regclass := (SELECT view FROM coldfront._references(TG_RELID) LIMIT 1);
BEGIN
    IF v_view IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot truncate %, because rows of %, which is tiered, refer to it', TG_RELID::regclass, v_view
            USING ERRCODE = '0A000', HINT = 'Use DELETE.';
    END IF;
    RETURN NULL;
END
$$;

-- Whether the trigger of a foreign table was made here: it names the table's OID before the foreign keys. That of a dump names
-- another one.
CREATE OR REPLACE FUNCTION coldfront._is_of_this_database(p_trigger pg_trigger) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT strpos(pg_get_triggerdef(p_trigger.oid), format('(%L', p_trigger.tgrelid::oid)) > 0;
$$;

-- Puts the triggers where the foreign keys of a tiered relation need them, and takes them away where none does any more. Foreign
-- keys that the trigger of the foreign table does not name are new, and have to hold for the cold rows that there are. SECURITY
-- DEFINER, since whoever made the foreign key was allowed to put PostgreSQL's own triggers there.
CREATE OR REPLACE FUNCTION coldfront._guard_references(p_hot regclass) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_fk      record;
    v_names   text := (SELECT string_agg(quote_literal(conname), ', ' ORDER BY conname) FROM coldfront._references(NULL, p_hot));
    v_cold    regclass := (SELECT cold FROM coldfront._references(NULL, p_hot) LIMIT 1);
    v_count   integer := (SELECT count(*) FROM coldfront._references(NULL, p_hot));
    v_known   text;
    v_changes text;
    v_orphan  text;
    v_is_new  boolean := false;
BEGIN
    IF v_names IS NOT NULL THEN
        PERFORM coldfront._check_references(p_hot);
    END IF;
    FOR v_fk IN SELECT * FROM coldfront._references(NULL, p_hot) LOOP
        v_known := (SELECT pg_get_triggerdef(oid) FROM pg_trigger WHERE tgrelid = v_fk.cold AND tgname = 'coldfront_parents');
        IF coalesce(strpos(v_known, quote_literal(v_fk.conname)), 0) = 0 THEN
            v_is_new := true;
            EXECUTE format('SELECT concat_ws('', '', %s) FROM %s AS c WHERE %s AND %s AND NOT EXISTS (SELECT FROM ONLY %s AS p WHERE %s) LIMIT 1',
                (SELECT string_agg(quote_ident(c), ', ') FROM unnest(v_fk.columns) AS c), v_fk.view, coldfront._is_cold_row(v_fk.view),
                (SELECT string_agg(quote_ident(c) || ' IS NOT NULL', ' AND ') FROM unnest(v_fk.columns) AS c), v_fk.parent,
                (SELECT string_agg(format('p.%I = c.%I', key, name), ' AND ') FROM unnest(v_fk.keys, v_fk.columns) AS u (key, name))) INTO v_orphan;
            IF v_orphan IS NOT NULL THEN
                RAISE EXCEPTION 'insert or update on table "%" violates foreign key constraint "%"', (SELECT relname FROM pg_class WHERE oid = v_fk.view), v_fk.conname
                    USING ERRCODE = '23503', DETAIL = format('Key (%s)=(%s) of a cold row is not present in table "%s".', array_to_string(v_fk.columns, ', '), v_orphan, v_fk.parent);
            END IF;
        END IF;
        IF NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = v_fk.parent AND tgname = 'coldfront_children_deleted') THEN
            EXECUTE format('CREATE TRIGGER coldfront_children_deleted AFTER DELETE ON %s REFERENCING OLD TABLE AS gone FOR EACH STATEMENT EXECUTE FUNCTION coldfront._parents_deleted()', v_fk.parent);
            EXECUTE format('CREATE TRIGGER coldfront_children_truncated BEFORE TRUNCATE ON %s EXECUTE FUNCTION coldfront._refuse_parent_truncate()', v_fk.parent);
        END IF;
        -- One for each set of columns that somebody refers to.
        SELECT string_agg(DISTINCT format('OLD.%1$I IS DISTINCT FROM NEW.%1$I', key), ' OR ') INTO v_changes FROM coldfront._references(v_fk.parent) AS r, unnest(r.keys) AS key;
        IF NOT EXISTS (SELECT FROM pg_trigger WHERE tgrelid = v_fk.parent AND tgname = 'coldfront_children_' || left(md5(v_changes), 8)) THEN
            EXECUTE format('CREATE TRIGGER %I AFTER UPDATE ON %s FOR EACH ROW WHEN (%s) EXECUTE FUNCTION coldfront._parent_updated()',
                'coldfront_children_' || left(md5(v_changes), 8), v_fk.parent, v_changes);
        END IF;
    END LOOP;
    -- In a restored dump the trigger is there before the foreign keys that it names, and stays as it is until the last one has come.
    IF v_names IS NOT NULL AND (v_is_new OR EXISTS (SELECT FROM pg_trigger WHERE tgrelid = v_cold AND tgname = 'coldfront_parents'
                                                       AND (coldfront._is_of_this_database(pg_trigger) OR tgnargs <= v_count + 1))) THEN
        v_names := format('%L, %s', v_cold::oid, v_names);
        IF coalesce(strpos(v_known, '(' || v_names || ')'), 0) = 0 THEN
            EXECUTE format('CREATE OR REPLACE TRIGGER coldfront_parents AFTER INSERT OR UPDATE ON %s FOR EACH ROW EXECUTE FUNCTION coldfront._need_parents(%s)', v_cold, v_names);
        END IF;
    END IF;
    PERFORM coldfront._unguard_parents();
END
$$;

-- Removes the triggers that no foreign key needs any more.
CREATE OR REPLACE FUNCTION coldfront._unguard_parents() RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_trigger record;
BEGIN
    FOR v_trigger IN SELECT tgname, tgrelid::regclass AS parent FROM pg_trigger
                      WHERE tgfoid IN ('coldfront._parents_deleted()'::regprocedure, 'coldfront._parent_updated()'::regprocedure, 'coldfront._refuse_parent_truncate()'::regprocedure)
                        AND NOT EXISTS (SELECT FROM coldfront._references(tgrelid))
                     UNION ALL
                     SELECT t.tgname, t.tgrelid::regclass FROM coldfront.tiered_views AS e JOIN pg_trigger AS t ON t.tgrelid = to_regclass(format('coldfront_cold.%I', e.foreign_table))
                      WHERE e.hot_table IS NOT NULL AND t.tgname = 'coldfront_parents' AND coldfront._is_of_this_database(t)
                        AND NOT EXISTS (SELECT FROM coldfront._references(NULL, format('%I.%I', e.schema_name, e.hot_table)::regclass)) LOOP
        EXECUTE format('DROP TRIGGER %I ON %s', v_trigger.tgname, v_trigger.parent);
    END LOOP;
END
$$;
-- Maintenance of cold tables: what is configured, what coldfront-compactor last did and saw.

-- One row for each table that differs from the defaults; NULL stands for the compactor's default.
CREATE TABLE IF NOT EXISTS coldfront.maintenance_config (
    schema_name          name NOT NULL,
    table_name           name NOT NULL,
    enabled              boolean NOT NULL DEFAULT true,
    -- Size that compaction aims at, and the size below which a file counts as small (default: three quarters of it).
    target_file_bytes    bigint CHECK (target_file_bytes >= 1024),
    small_file_bytes     bigint CHECK (small_file_bytes >= 0),
    -- Small files of a partition are left alone while there are fewer.
    min_input_files      integer CHECK (min_input_files >= 2),
    -- A file is rewritten when this share of its rows is deleted, or when it has this many delete files.
    delete_ratio         double precision CHECK (delete_ratio > 0 AND delete_ratio <= 1),
    delete_files         integer CHECK (delete_files >= 1),
    -- Columns that rewritten files are sorted by.
    sort_by              text[],
    -- Manifests are rewritten when a snapshot has more than this many small ones.
    manifests_max        integer CHECK (manifests_max >= 1),
    -- Snapshots older than this expire, except the last ones.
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

-- A misspelt table or column would only be noticed by the compactor, at night.
CREATE OR REPLACE FUNCTION coldfront._check_maintenance() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- The lake's names.
    v_relation regclass := (SELECT to_regclass(format('coldfront_cold.%I', t.foreign_table)) FROM coldfront.tiered_views AS t
                             WHERE (t.schema_name, t.table_name) = (NEW.schema_name, NEW.table_name));
    v_column   text;
    v_schedule text;
BEGIN
    IF v_relation IS NULL THEN
        RAISE EXCEPTION 'coldfront: %.% is not a cold table', quote_ident(NEW.schema_name), quote_ident(NEW.table_name)
            USING ERRCODE = '42P01', HINT = 'coldfront.tiered_views has the names of all.';
    END IF;
    SELECT c INTO v_column FROM unnest(NEW.sort_by) AS c
     WHERE NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = v_relation AND attname = c AND attnum > 0 AND NOT attisdropped);
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: %.% has no column % to sort by', quote_ident(NEW.schema_name), quote_ident(NEW.table_name),
            coalesce(quote_ident(v_column), 'NULL') USING ERRCODE = '42703', HINT = 'sort_by takes names of columns as they are in the lake, without quotes.';
    END IF;
    -- Whether the numbers are within their bounds, only the compactor knows.
    SELECT s INTO v_schedule
      FROM unnest(ARRAY[NEW.compact_schedule, NEW.manifests_schedule, NEW.expire_schedule, NEW.orphans_schedule, NEW.metadata_schedule]) AS s
     WHERE s !~* '^(|@[a-z]+|[0-9*,/-]+( +[0-9*,/-]+){2} +[0-9*?,/-]+ +[0-9a-z*,/-]+ +[a-z*?,-]+(/[0-9]+[a-z,-]*)*( +[0-9*,/-]+)?)$';
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: "%" is not a schedule of coldfront-compactor', v_schedule USING ERRCODE = '22023',
            HINT = 'It is second, minute, hour, day, month and day of the week by name, such as 0 30 2 * * Sun; the empty string means never.';
    END IF;
    RETURN NEW;
END
$$;
CREATE OR REPLACE TRIGGER check_maintenance BEFORE INSERT
    OR UPDATE OF sort_by, compact_schedule, manifests_schedule, expire_schedule, orphans_schedule, metadata_schedule
    ON coldfront.maintenance_config FOR EACH ROW
    WHEN (pg_catalog.current_setting('check_function_bodies') = 'on' OR pg_catalog.current_setting('search_path') NOT IN ('', '""'))
    EXECUTE FUNCTION coldfront._check_maintenance();

-- What the compactor last saw of each table. Rows of this table belong to this node alone.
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

-- The last run of each task. Rows of this table belong to this node alone.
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

-- Snapshots of an Iceberg table that may not expire: an unfinished archive attempt names them, or a statement may still
-- have to read the table as it was then.
CREATE OR REPLACE FUNCTION coldfront._pinned_snapshots(p_ref text) RETURNS SETOF bigint
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT a.snapshot_id::bigint FROM coldfront.archive_attempt AS a JOIN coldfront.tiered_views AS v USING (schema_name, table_name)
     WHERE v.iceberg_table = p_ref AND a.snapshot_id IS NOT NULL
    UNION SELECT j.before FROM coldfront.joint_commit AS j WHERE j.iceberg_table = p_ref AND j.before IS NOT NULL
       AND (j.settled_by < 0 OR age(j.xmin) <= (SELECT max(age(x)) FROM (SELECT backend_xmin FROM pg_stat_activity
                                                  UNION ALL SELECT xmin FROM pg_replication_slots WHERE active) AS s (x)));
$$;

-- A process whose transaction began before a moment and has a snapshot, so that it may read what the lake was then: of
-- whatever kind, as extensions name their workers themselves, but for autovacuum. A standby says by hot_standby_feedback which
-- transactions its readers may not see; p_committed is one of the moment. Runs as its owner, because a role that maintains
-- tables need not see what others do.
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
    'Files, delete files, snapshots and reclaimable bytes of every cold table as coldfront-compactor last saw them';
-- What the roles of archiver and compactor may do.

-- The heap side of managed relations, partitions included, and whose each is. p_tables are to be managed too.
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
        RAISE EXCEPTION 'coldfront: % belongs to %, a superuser, whose rights role % is not given', v_owner.relation,
            quote_ident(v_owner.owner), quote_ident(p_role) USING ERRCODE = '42501',
            HINT = 'Give the table with its partitions to a role that is none: ALTER TABLE … OWNER TO …. Or let the programs connect as a superuser.';
    END LOOP;
    EXECUTE format('GRANT coldfront_admin, pg_read_all_settings TO %I WITH INHERIT TRUE', p_role);
    EXECUTE format('GRANT SELECT ON coldfront.storage_secret TO %I', p_role);
    -- Their tables are renamed, replaced by views and given partitions, all in their name.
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
    'Gives a role what archiver and compactor need, for the tables that are managed and for those named, which are to be';
-- Watermarks: how new the state is that a server knows and has shown, and reads that ask for one. See extension/src/watermark.

CREATE OR REPLACE FUNCTION coldfront.last_watermark() RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'last_watermark_wrapper';
COMMENT ON FUNCTION coldfront.last_watermark IS 'A token for everything that the last committed transaction of this session wrote';

CREATE OR REPLACE FUNCTION coldfront.watermark_covers(watermark text, other text) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'watermark_covers_wrapper';
COMMENT ON FUNCTION coldfront.watermark_covers IS 'Whether who sees what the first token stands for sees what the second one does';

CREATE OR REPLACE FUNCTION coldfront._reach_watermark() RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_reach_watermark_wrapper';

CREATE OR REPLACE FUNCTION coldfront.at_least(watermark text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('coldfront.min_watermark', watermark, true);
    PERFORM coldfront._reach_watermark();
END
$$;
COMMENT ON FUNCTION coldfront.at_least IS 'For the rest of the transaction: sees at least what the token stands for';

CREATE OR REPLACE FUNCTION coldfront.head(p_relation regclass) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'head_wrapper';
COMMENT ON FUNCTION coldfront.head IS 'How far a relation is, as far as this server knows';

CREATE OR REPLACE FUNCTION coldfront.head_from_catalog(p_relation regclass) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'head_from_catalog_wrapper';
COMMENT ON FUNCTION coldfront.head_from_catalog IS 'How far a relation is: asks the catalog or, on a standby, the primary';

CREATE OR REPLACE FUNCTION coldfront.served_watermark(p_relation regclass) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'served_watermark_wrapper';
COMMENT ON FUNCTION coldfront.served_watermark IS 'How far the relation was that this session read last; NULL if it has not read it';
-- What goes on, for people in psql. Nothing here contacts the lake.

-- One row for each relation with a lifecycle or a cold part. Numbers of the cold part are those that the compactor saw last.
CREATE OR REPLACE VIEW coldfront.stat_relations AS
    SELECT coalesce(v.schema_name, a.schema_name) AS schema_name, coalesce(v.table_name, a.table_name) AS table_name,
           CASE WHEN v.is_iceberg_only THEN 'decoupled' WHEN v.table_name IS NOT NULL THEN 'tiered' ELSE 'heap' END AS kind,
           a.cutoff, a.partitions AS hot_partitions,
           CASE WHEN NOT coalesce(v.is_iceberg_only, false) THEN
               (SELECT sum(pg_catalog.pg_total_relation_size(t.relid)) FROM pg_catalog.pg_partition_tree(
                    pg_catalog.to_regclass(pg_catalog.format('%I.%I', a.schema_name, coalesce(v.hot_table, a.table_name)))) AS t)
           END AS hot_bytes,
           d.rows AS undrained_rows, d.bytes AS undrained_bytes, pg_catalog.clock_timestamp() - d.since AS undrained_for,
           CASE WHEN d.rows > 0 THEN coldfront._drain_held_up_by(v.iceberg_table) END AS drain_held_up_by,
           d.drains, d.seconds AS drain_seconds,
           s.rows AS cold_rows, s.bytes AS cold_bytes, s.files, s.small_files, s.delete_files, s.snapshots, s.measured_at,
           a.due AS due_partitions, a.lag AS archive_lag, a.phase AS archive_phase, m.last_run AS last_maintenance,
           nullif(pg_catalog.concat_ws('; ', a.trouble, m.trouble, coldfront._drain_trouble(coldfront._delta(v.foreign_table))), '') AS trouble, v.iceberg_table
      FROM coldfront.tiered_views AS v
      FULL JOIN coldfront.archive_status() AS a ON a.schema_name = v.schema_name AND a.table_name = v.table_name
      LEFT JOIN LATERAL coldfront._delta_status(coldfront._delta(v.foreign_table)) AS d ON true
      LEFT JOIN coldfront.maintenance_state AS s ON s.schema_name = v.schema_name AND s.table_name = v.table_name
      LEFT JOIN coldfront.maintenance_status() AS m ON m.schema_name = v.schema_name AND m.table_name = v.table_name
     ORDER BY 1, 2;
COMMENT ON VIEW coldfront.stat_relations IS 'Every relation that ColdFront manages: its tiers, their sizes, what is due and what failed';

-- Sessions that hold or await the write claim of a cold table, those that wait for the engine, and archiver and compactor.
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
     WHERE c.pid IS NOT NULL OR s.application_name IN ('coldfront-archiver', 'coldfront-compactor')
        OR (s.backend_type = 'client backend' AND s.state = 'active' AND s.wait_event_type = 'Extension')
     ORDER BY s.xact_start;
COMMENT ON VIEW coldfront.stat_activity IS 'Who writes to cold tables, who waits for whom, and who waits for the engine';
GRANT SELECT ON coldfront.stat_relations, coldfront.stat_activity TO coldfront_admin;
-- coldfront.check(): what is wrong with a set-up, and the command that mends it. Each part is a function _check_…() of its own,
-- and one that fails hides no other. This file looks at PostgreSQL, 86_check_lake.sql at the lake and the tables in it.
-- A line of a remedy is SQL if it ends with a semicolon, else a shell command for the server's user; <…> is to be filled in.

-- Of the library that the server runs.
CREATE OR REPLACE FUNCTION coldfront._library_version() RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_library_version_wrapper';
-- Bytes that are free on the disk of a path, and those that it has.
CREATE OR REPLACE FUNCTION coldfront._disk_space(p_path text) RETURNS bigint[]
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_disk_space_wrapper';

-- p_wait is for how long each question to the lake may take.
CREATE OR REPLACE FUNCTION coldfront.check(p_wait interval DEFAULT '10 seconds')
    RETURNS TABLE (severity text, part text, problem text, remedy text)
    -- Settings and sessions of others are for superusers to see; nothing here runs what a user defined.
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET lock_timeout = '1s' AS $$
DECLARE
    v_part text;
    v_hint text;
    v_rows bigint;
    -- NULL where the lake cannot be asked: then nothing is said about its tables.
    v_wait interval;
BEGIN
    -- Without the library nothing else can be asked.
    IF current_setting('shared_preload_libraries') !~ '(^|[ ,/"])coldfront("|,|$| )' THEN
        RETURN QUERY SELECT 'error', 'server', 'the server does not load coldfront, so no cold table can be used',
            format(E'ALTER SYSTEM SET shared_preload_libraries = %s;\n%s', (
                SELECT string_agg(quote_literal(btrim(library, ' "')), ', ') FROM unnest(
                    string_to_array(nullif(current_setting('shared_preload_libraries'), ''), ',') || ARRAY['coldfront']) AS library),
                coldfront._restart_command());
        RETURN;
    END IF;
    v_wait := CASE WHEN coldfront._lake_is_configured() THEN p_wait END;
    FOREACH v_part IN ARRAY ARRAY['versions', 'settings', 'programs', 'lake', 'tables', 'roles', 'publications', 'replication', 'mesh', 'space', 'clock'] LOOP
        BEGIN
            RETURN QUERY EXECUTE format('SELECT f.severity, %L, f.problem, f.remedy FROM coldfront.%I(%s) AS f', v_part, '_check_' || v_part,
                CASE WHEN v_part IN ('lake', 'tables') THEN quote_nullable(v_wait) END);
            GET DIAGNOSTICS v_rows = ROW_COUNT;
            IF v_part = 'lake' AND v_rows > 0 THEN
                v_wait := NULL;
            END IF;
        EXCEPTION WHEN OTHERS THEN
            GET STACKED DIAGNOSTICS v_hint = PG_EXCEPTION_HINT;
            RETURN QUERY SELECT 'error', v_part, format('this part could not be examined: %s', SQLERRM), v_hint;
        END;
    END LOOP;
END
$$;
COMMENT ON FUNCTION coldfront.check IS 'What is wrong with this set-up, and the command that mends it; no rows if nothing is';

-- Neither setting, or both: one alone is half a catalog.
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

-- The server's library, the objects in this database, and what is installed on disk.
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
        RETURN QUERY SELECT 'error', format('the server still runs %s of coldfront, and %s is installed', v_library, v_installed), coldfront._restart_command();
    END IF;
    IF v_objects <> v_installed THEN
        RETURN QUERY SELECT 'error', format('the objects in this database are those of coldfront %s, and %s is installed', v_objects, v_installed),
            'ALTER EXTENSION coldfront UPDATE;';
    END IF;
END
$$;

-- How alike two names are, from 0 to 1: the share of pairs of letters that they have in common.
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
    -- Names that nobody knows. The server starts all the same, and only its log has a warning.
    SELECT 'error', format('%s in line %s of %s is no setting%s', f.name, f.sourceline, f.sourcefile, '; it looks like ' || k.name),
           format(E'sed -i ''%ss/%s/%s/'' %s\npg_ctl reload -D %s', f.sourceline, replace(f.name, '.', '\.'), coalesce(k.name, '# &'),
                  coldfront._shell_quote(f.sourcefile), coldfront._shell_quote(current_setting('data_directory')))
      FROM pg_file_settings AS f
      LEFT JOIN LATERAL (SELECT s.name, coldfront._likeness(lower(f.name), s.name) AS likeness FROM pg_settings AS s
                          WHERE s.name LIKE 'coldfront.%' ORDER BY 2 DESC LIMIT 1) AS k ON k.likeness > 0.7
     WHERE f.name LIKE '%.%' AND (f.name ILIKE 'coldfront.%' OR k.name IS NOT NULL)
       AND NOT EXISTS (SELECT FROM pg_settings AS s WHERE lower(s.name) = lower(f.name))
    UNION ALL
    SELECT 'error', format('the value of %s in line %s of %s is refused, so another one holds', f.name, f.sourceline, f.sourcefile),
           CASE WHEN f.name = 'coldfront.lakekeeper_endpoint' AND f.setting ~ '^https?://[^@?]+/v1/?$'
                THEN format(E'ALTER SYSTEM SET %s = %L;\nSELECT pg_reload_conf();', f.name, regexp_replace(f.setting, '/v1/?$', ''))
                ELSE format(E'sed -i ''%ss/^/# /'' %s\npg_ctl reload -D %s', f.sourceline, coldfront._shell_quote(f.sourcefile),
                            coldfront._shell_quote(current_setting('data_directory'))) END
      FROM pg_file_settings AS f WHERE f.name LIKE 'coldfront.%' AND f.error IS NOT NULL
       AND NOT EXISTS (SELECT FROM pg_settings AS s WHERE s.name = f.name AND s.pending_restart)
    UNION ALL
    SELECT 'warning', format('%s was changed, and holds from the next start of the server', string_agg(s.name, ', ' ORDER BY s.name)), coldfront._restart_command()
      FROM pg_settings AS s WHERE s.pending_restart AND (s.name LIKE 'coldfront.%' OR s.name = 'shared_preload_libraries') HAVING count(*) > 0
    UNION ALL
    SELECT 'error', format('cold tables need encoding UTF8, and this database has %s', getdatabaseencoding()),
           format('CREATE DATABASE %I ENCODING ''UTF8'' LOCALE_PROVIDER builtin BUILTIN_LOCALE ''C.UTF-8'' TEMPLATE template0;', current_database() || '_utf8')
     WHERE getdatabaseencoding() <> 'UTF8';
$$;

-- What the server is to run beside itself.
CREATE OR REPLACE FUNCTION coldfront._check_programs() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'error', format('the server is to run the %s, which %s', p.name, c.lacks),
           E'ALTER SYSTEM SET coldfront.config_file = ''<configuration file>'';\nSELECT pg_reload_conf();'
      FROM (SELECT string_agg(btrim(name), ' and the ' ORDER BY btrim(name)) AS name FROM string_to_table(current_setting('coldfront.supervise'), ',') AS name
             WHERE btrim(name) IN ('archiver', 'compactor')) AS p
      CROSS JOIN (SELECT CASE WHEN current_setting('coldfront.config_file') = '' THEN 'needs a schedule: coldfront.config_file is empty'
                              WHEN pg_stat_file(current_setting('coldfront.config_file'), true) IS NULL
                              THEN format('needs a schedule: the file %s of coldfront.config_file is not there', current_setting('coldfront.config_file')) END AS lacks) AS c
     WHERE p.name IS NOT NULL AND c.lacks IS NOT NULL;
$$;

-- Roles of archiver and compactor: who may read the credentials, which nobody else needs, and who is connected as one.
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
    SELECT 'error', format('%s %s to the superuser %I, and role %I of the archiver is none', min(o.relation::text),
                           CASE count(DISTINCT o.relation) WHEN 1 THEN 'belongs' ELSE format('and %s others belong', count(DISTINCT o.relation) - 1) END, o.owner, min(p.rolname)),
           string_agg(DISTINCT format('ALTER TABLE %s OWNER TO <role of the application>;', o.relation), E'\n')
      FROM coldfront._managed_relations() AS o, program AS p WHERE o.is_superuser GROUP BY o.owner;
$$;

CREATE OR REPLACE FUNCTION coldfront._check_publications() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'warning', format('publication %I sends the hot rows of %I.%I under the name %I, which subscribers need to have, and no cold ones',
                             p.pubname, v.schema_name, v.table_name, v.hot_table),
           format('ALTER PUBLICATION %I DROP TABLE %I.%I;', p.pubname, v.schema_name, v.hot_table)
      FROM coldfront.tiered_views AS v
      JOIN pg_publication_rel AS r ON r.prrelid = to_regclass(quote_ident(v.schema_name) || '.' || quote_ident(v.hot_table))
      JOIN pg_publication AS p ON p.oid = r.prpubid;
$$;

CREATE OR REPLACE FUNCTION coldfront._check_replication() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    -- The compactor keeps the files that a query reads only if it hears of the query.
    SELECT 'warning', 'this standby does not tell its primary what its queries read, so the compactor may remove files under them',
           E'ALTER SYSTEM SET hot_standby_feedback = on;\nSELECT pg_reload_conf();'
     WHERE pg_is_in_recovery() AND current_setting('hot_standby_feedback') = 'off' AND EXISTS (SELECT FROM coldfront.tiered_views)
    UNION ALL
    SELECT 'warning', format('nobody uses the replication slot %I, for which the server keeps %s of WAL', s.slot_name, pg_size_pretty(b.behind)),
           format('SELECT pg_drop_replication_slot(%L);', s.slot_name)
      FROM pg_replication_slots AS s
      CROSS JOIN LATERAL (SELECT pg_wal_lsn_diff(CASE WHEN pg_is_in_recovery() THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END, s.restart_lsn) AS behind) AS b
     WHERE NOT s.active AND NOT s.temporary AND s.slot_name !~ '^coldfront_\d+_\d+$' AND b.behind > pg_size_bytes(current_setting('max_wal_size'));
$$;

-- The disk of PostgreSQL's data, and that of the engine's journal and spill files, which is the same unless the socket is elsewhere.
CREATE OR REPLACE FUNCTION coldfront._check_space() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH place AS (
        SELECT d.path, coldfront._disk_space(d.path) AS bytes
          FROM (SELECT current_setting('data_directory') UNION SELECT regexp_replace(current_setting('coldfront.engine_socket'), '/[^/]*$', '')) AS d (path)
         WHERE (pg_stat_file(d.path, true)).size IS NOT NULL)
    SELECT 'error', format('the disk of %s is full but for %s', min(path), pg_size_pretty(bytes[1])), format('du -xsh %s/* | sort -h', coldfront._shell_quote(min(path)))
      FROM place WHERE bytes[1] < 1024 ^ 3 GROUP BY bytes
    UNION ALL
    SELECT 'warning', format('coldfront.engine_spill_limit_mb allows the engine %s on a disk of %s, so large queries may fill it',
                             pg_size_pretty(l.bytes), pg_size_pretty(p.bytes[2])),
           format(E'ALTER SYSTEM SET coldfront.engine_spill_limit_mb = %L;\nSELECT pg_reload_conf();', (p.bytes[2] / 4 >> 20) || 'MB')
      FROM place AS p, (SELECT pg_size_bytes(current_setting('coldfront.engine_spill_limit_mb')) AS bytes) AS l
     WHERE p.path <> current_setting('data_directory') AND l.bytes > p.bytes[2];
$$;

-- Ages of snapshots and orphans are told by the clock, and so is what is due.
CREATE OR REPLACE FUNCTION coldfront._check_clock() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'error', format('the clock was at %s before, and now it is %s', max(t.at), now()), 'timedatectl set-ntp true'
      FROM (SELECT max(finished_at) FROM coldfront.maintenance_run UNION ALL SELECT max(updated_at) FROM coldfront.archive_watermark
            UNION ALL SELECT max(created_at) FROM coldfront.tiered_views UNION ALL SELECT pg_postmaster_start_time()) AS t (at)
    HAVING max(t.at) > now() + interval '1 minute';
$$;
-- The parts of coldfront.check() that ask the lake: is there an engine, a catalog, a store, and is every table there?

-- Cancels what runs after so many milliseconds, unless _unlimit_wait() is called before; the user's own limit stays.
CREATE OR REPLACE FUNCTION coldfront._limit_wait(p_ms integer) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_limit_wait_wrapper';
CREATE OR REPLACE FUNCTION coldfront._unlimit_wait() RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_unlimit_wait_wrapper';

CREATE OR REPLACE FUNCTION coldfront._may_write(p_directory text) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_may_write_wrapper';

-- Runs a statement that asks the lake, for at most p_wait, and returns its error; state is NULL if there is none.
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
        message := format('the lake did not answer within %s', p_wait);
    WHEN OTHERS THEN
        GET STACKED DIAGNOSTICS state = RETURNED_SQLSTATE, message = MESSAGE_TEXT, detail = PG_EXCEPTION_DETAIL, hint = PG_EXCEPTION_HINT;
    END;
    PERFORM coldfront._unlimit_wait();
END
$$;

-- Without an endpoint, it is for the reader to fill in.
CREATE OR REPLACE FUNCTION coldfront._storage_secret_remedy(p_endpoint text, p_region text) RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp
RETURN format('SELECT coldfront.set_storage_secret(''<access key>'', ''<secret key>'', %L, %L);',
              coalesce(p_endpoint, '<endpoint of the object store>'), coalesce(p_region, 'us-east-1'));

CREATE OR REPLACE FUNCTION coldfront._check_lake(p_wait interval) RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_store     jsonb := (SELECT payload -> 'S3' FROM coldfront.storage_secret WHERE purpose = 'storage');
    v_warehouse text := coldfront._embedded_warehouse();
    v_error     record;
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
            WHEN problem LIKE '%its token endpoint%' AND v_token_url IS NOT NULL THEN v_set_token_url
            -- Without a URL of its own it is thought to be at the catalog's endpoint: either may be wrong.
            WHEN problem ~ 'its token endpoint .* answered' THEN v_set_endpoint || E'\n' || v_set_token_url
            WHEN v_error.state = '28000' THEN 'SELECT coldfront.set_catalog_secret(''<client id>'', ''<client secret>'');'
            -- 501 is what an object store says to a catalog's request.
            WHEN v_error.state IN ('08001', '57014') OR problem LIKE '%failed with 501%' THEN v_set_endpoint
            WHEN v_error.state = '42704' AND v_warehouse IS NOT NULL THEN coldfront._storage_secret_remedy(NULL, NULL)
            WHEN v_error.state = '42704' THEN format('ALTER DATABASE %I SET coldfront.warehouse = ''<name of the warehouse in the catalog>'';', current_database())
            ELSE v_error.hint END;
        RETURN NEXT;
        RETURN;
    ELSIF starts_with(v_warehouse, '/') THEN
        -- A directory takes no credentials.
        IF NOT coldfront._may_write(v_warehouse) THEN
            problem := format('the server''s user may not write %s, which is coldfront.warehouse', v_warehouse);
            remedy := format('install -d -o <user of the server> -m 700 %L', v_warehouse);
            RETURN NEXT;
        END IF;
        RETURN;
    END IF;

    remedy := coldfront._storage_secret_remedy(v_store ->> 'endpoint', v_store ->> 'region');
    IF NOT EXISTS (SELECT FROM coldfront.storage_secret WHERE purpose = 'storage') THEN
        problem := 'this database has no credentials for the object store';
        RETURN NEXT;
    ELSIF v_store IS NOT NULL THEN
        -- Whether a catalog's warehouse is the name of a bucket, it knows: what counts is whether the store answers and knows the key.
        v_error := coldfront._error_of(format('SELECT coldfront.query(%L)', format('SELECT count(*) FROM glob(%L)',
            coalesce(v_warehouse, 's3://' || regexp_replace(lower(current_setting('coldfront.warehouse')), '[^a-z0-9.-]', '-', 'g'))
                || '/coldfront-check/*')), p_wait);
        IF v_error.detail ~ 'RequestTimeTooSkewed' THEN
            problem := 'the clock of this server and that of the object store differ by more than the store allows';
            remedy := 'timedatectl set-ntp true';
            RETURN NEXT;
        ELSIF v_error.state IN ('08001', '28000', '57014') OR v_error.detail ~ 'InvalidAccessKeyId|SignatureDoesNotMatch' THEN
            problem := concat_ws(': ', v_error.message, nullif(v_error.detail, ''));
            IF v_error.message LIKE '%does not speak TLS' THEN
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
            -- An object store names what it does not have.
            problem := 'what answers at the endpoint of the object store is something else: ' || v_error.detail;
            remedy := coldfront._storage_secret_remedy(NULL, v_store ->> 'region');
            RETURN NEXT;
        END IF;
    END IF;
END
$$;
-- The part of coldfront.check() about managed tables: is each in the lake, and do archiver and compactor keep up?

-- Whether a table has a partition for rows of a moment.
CREATE OR REPLACE FUNCTION coldfront._has_partition_for(p_config coldfront.partition_config, p_at timestamptz) RETURNS boolean
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_root  regclass := coldfront._hot_table(p_config.schema_name, p_config.table_name);
    v_type  text := (SELECT key_type FROM coldfront._range_key(v_root));
    v_found boolean;
BEGIN
    EXECUTE format('SELECT EXISTS (SELECT FROM coldfront._leaves($1) WHERE is_default OR (coalesce(lower_bound::%1$s <= $2::%1$s, true) AND coalesce(upper_bound::%1$s > $2::%1$s, true)))', v_type)
       INTO v_found USING v_root, coldfront._time_to_key(p_at, v_type, p_config.id_epoch);
    RETURN v_found;
END
$$;

-- Looks tables up in the catalog, one by one, for p_wait altogether.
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
        ELSIF v_error.state IS NOT NULL THEN
            RETURN QUERY SELECT 'error', concat_ws(': ', v_error.message, nullif(v_error.detail, '')), v_error.hint;
            EXIT;
        ELSE
            v_seen := v_seen + 1;
            IF NOT v_entry.is_iceberg_only THEN
                v_error := coldfront._error_of(format('SELECT coldfront._refuse_foreign(%L)', v_entry.iceberg_table), p_wait);
                RETURN QUERY SELECT 'error', format('%s. If this database is to go on in its place', v_error.message),
                    format('SELECT coldfront.take_over(%L, %L);', v_entry.schema_name, v_entry.table_name) WHERE v_error.state = '55000';
            END IF;
        END IF;
        IF clock_timestamp() > v_end THEN
            RETURN QUERY SELECT 'warning', format('the catalog is slow: tables after %I.%I were not looked up in it', v_entry.schema_name, v_entry.table_name),
                'SELECT * FROM coldfront.check(''10 minutes'');';
            EXIT;
        END IF;
    END LOOP;

    -- A catalog that knows none of them is more likely to be the wrong one, or an old copy.
    IF v_seen = 0 AND v_lost IS NOT NULL THEN
        RETURN QUERY SELECT 'error', format('the catalog knows none of the tables of this database, such as %s: is it the right one?', v_lost[1].iceberg_table),
            format('ALTER DATABASE %I SET coldfront.warehouse = ''<name of the warehouse in the catalog>'';', current_database());
    ELSE
        RETURN QUERY SELECT 'error', format('the lake has lost the table %s of %I.%I. Restore it in the catalog; or give its rows up',
                                            l.iceberg_table, l.schema_name, l.table_name),
            format('SELECT coldfront.drop_iceberg_table(%L, %L, true);', l.schema_name, l.table_name) FROM unnest(v_lost) AS l;
    END IF;
END
$$;

-- Relations without a way to their rows, such as a restore that went on after an error leaves.
CREATE OR REPLACE FUNCTION coldfront._check_views() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'error', format('the view %I.%I does not read its table in the lake, so its rows are missing', e.schema_name, e.table_name),
           format('CREATE OR REPLACE VIEW %I.%I AS %s;', e.schema_name, e.table_name, coldfront._view_query(e.schema_name, e.table_name))
      FROM coldfront.tiered_views AS e
     WHERE to_regclass(format('%I.%I', e.schema_name, e.table_name)) IS NOT NULL AND to_regclass(format('coldfront_cold.%I', e.foreign_table)) IS NOT NULL
       AND NOT EXISTS (SELECT FROM pg_rewrite AS r JOIN pg_depend AS d ON (d.classid, d.objid, d.refclassid) = ('pg_rewrite'::regclass, r.oid, 'pg_class'::regclass)
                        WHERE r.ev_class = format('%I.%I', e.schema_name, e.table_name)::regclass AND d.refobjid = format('coldfront_cold.%I', e.foreign_table)::regclass)
     ORDER BY e.schema_name, e.table_name;
$$;

-- p_wait is NULL where the lake cannot be asked.
CREATE OR REPLACE FUNCTION coldfront._check_tables(p_wait interval) RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_config coldfront.partition_config;
    v_next   timestamptz;
BEGIN
    RETURN QUERY SELECT * FROM coldfront._check_views();
    IF p_wait IS NOT NULL THEN
        RETURN QUERY SELECT * FROM coldfront._check_lake_tables(p_wait);
    END IF;
    IF pg_is_in_recovery() THEN
        RETURN;
    END IF;
    RETURN QUERY
        SELECT 'warning', format('the archiver fails on %I.%I: %s', s.schema_name, s.table_name, s.trouble),
               format('coldfront-archiver run --table %s', coldfront._shell_quote(format('%I.%I', s.schema_name, s.table_name)))
          FROM coldfront.archive_status() AS s WHERE s.trouble IS NOT NULL AND s.enabled
        UNION ALL
        SELECT 'warning', format('the compactor fails on %I.%I: %s: %s', r.schema_name, r.table_name, r.task, r.outcome),
               format('coldfront-compactor run --table %s --task %s', coldfront._shell_quote(format('%I.%I', r.schema_name, r.table_name)), r.task)
          FROM coldfront.maintenance_run AS r WHERE r.failed
        UNION ALL
        SELECT 'error', format('rows of %I.%I do not get to the lake: %s', d.schema_name, d.table_name, d.trouble),
               format('SELECT coldfront.drain(%L);', format('%I.%I', d.schema_name, d.table_name))
          FROM (SELECT schema_name, table_name, coldfront._drain_trouble(coldfront._delta(foreign_table)) AS trouble FROM coldfront.tiered_views) AS d
         WHERE d.trouble IS NOT NULL
        UNION ALL
        SELECT 'warning', format('no compactor has worked on %s for a week, so its files and snapshots pile up',
                                 string_agg(format('%I.%I', v.schema_name, v.table_name), ', ' ORDER BY v.schema_name, v.table_name)),
               'coldfront-compactor run --all'
          FROM coldfront.tiered_views AS v JOIN coldfront.maintenance_status() AS m USING (schema_name, table_name)
         WHERE m.enabled AND greatest(v.created_at, m.last_run) < now() - interval '7 days' AND NOT coldfront._lake_is_embedded()
        HAVING count(*) > 0;

    FOR v_config IN SELECT * FROM coldfront.partition_config WHERE enabled ORDER BY schema_name, table_name LOOP
        v_next := now() + least(v_config.premake, 1) * ('1 ' || coldfront._period_unit(v_config.period))::interval;
        BEGIN
            IF NOT coldfront._has_partition_for(v_config, now()) THEN
                severity := 'error';
                problem := format('%I.%I has no partition for rows of today, so they are refused', v_config.schema_name, v_config.table_name);
            ELSIF NOT coldfront._has_partition_for(v_config, v_next) THEN
                severity := 'warning';
                problem := format('%I.%I has no partition for rows of %s yet', v_config.schema_name, v_config.table_name, v_next::date);
            ELSE
                CONTINUE;
            END IF;
            remedy := format('coldfront-archiver run --table %s', coldfront._shell_quote(format('%I.%I', v_config.schema_name, v_config.table_name)));
            RETURN NEXT;
        EXCEPTION WHEN OTHERS THEN
            CONTINUE; -- archive_status tells what is wrong with the table
        END;
    END LOOP;
END
$$;
-- The part of coldfront.check() that looks at the servers which write the same tables.

CREATE OR REPLACE FUNCTION coldfront._check_mesh() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- Raises if a setting is missing.
    IF pg_is_in_recovery() OR NOT coldfront._bakery_armed() THEN
        RETURN;
    END IF;
    -- Whether a server is lost or will come back, only its people know.
    RETURN QUERY SELECT 'warning', format('server %s, which writes the same tables: %s (if it is lost for good, part from it with coldfront.mesh_leave)',
                                          quote_ident(s.name), s.trouble),
                        CASE WHEN NOT m.is_enabled THEN format('ALTER SUBSCRIPTION coldfront_%s ENABLE;', s.node) END
                   FROM coldfront.mesh_status() AS s LEFT JOIN coldfront._mesh_links() AS m ON m.node = s.node WHERE s.trouble IS NOT NULL;
    RETURN QUERY SELECT 'warning', format('%s is not what it is on other servers: %s', m.iceberg_table, m.trouble), coldfront._create_what_lacks(m)
                   FROM coldfront.mesh_relations AS m WHERE m.trouble IS NOT NULL;
END
$$;

-- Roles and sequences that a relation needs and this server does not have.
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
-- Relations that an older release made do not say which Iceberg table they have. The lake does, if it can be asked now; what
-- stays open is told by the first write to a table.
DO $$
DECLARE
    v_ref   text;
    v_state text;
BEGIN
    FOR v_ref IN SELECT iceberg_table FROM coldfront.tiered_views WHERE table_uuid IS NULL LOOP
        v_state := (coldfront._error_of(pg_catalog.format('UPDATE coldfront.tiered_views SET table_uuid = coldfront._lake_uuid(%1$L) WHERE iceberg_table = %1$L', v_ref),
                                        '5 seconds')).state;
        -- Without one table there may be others.
        EXIT WHEN v_state NOT IN ('42P01', '3F000');
    END LOOP;
END
$$;
-- Privileges. Everything that reaches the engine directly is for superusers and coldfront_admin.

GRANT USAGE ON SCHEMA coldfront TO PUBLIC;
GRANT USAGE, CREATE ON SCHEMA coldfront_cold TO coldfront_admin;
GRANT USAGE ON FOREIGN SERVER coldfront TO coldfront_admin;
GRANT INSERT, DELETE, UPDATE ON coldfront.tiered_views TO coldfront_admin;

REVOKE EXECUTE ON ALL FUNCTIONS IN SCHEMA coldfront FROM PUBLIC;
GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA coldfront TO coldfront_admin;
GRANT EXECUTE ON FUNCTION coldfront._iceberg_storage_type(text) TO PUBLIC;
GRANT EXECUTE ON FUNCTION coldfront.last_watermark(), coldfront.watermark_covers(text, text), coldfront.at_least(text), coldfront._reach_watermark(),
    coldfront.head(regclass), coldfront.head_from_catalog(regclass), coldfront.served_watermark(regclass) TO PUBLIC;
-- Run as the owner of a table that is made or whose columns change; they do what the caller may do.
GRANT EXECUTE ON FUNCTION coldfront._refuse_for_iceberg(regclass, text), coldfront._refuse_part(text, text), coldfront._identity_to_serial(regclass),
    coldfront._copied_to_identity(regclass),
    coldfront._check_cold_rows(regclass, regclass, regclass), coldfront._constraint_changes(regclass, regclass),
    coldfront._columns(regclass), coldfront._is_cold_row(regclass) TO PUBLIC;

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
-- The loopback is a superuser's session, and so are those on other servers: only superusers reach them by themselves.
REVOKE EXECUTE ON FUNCTION coldfront._loopback(text), coldfront._remote(text, text), coldfront.mesh_join(text, text), coldfront.mesh_leave(text)
    FROM coldfront_admin;
REVOKE ALL ON PROCEDURE coldfront._release(text, bigint) FROM PUBLIC;
GRANT SELECT ON coldfront.claims, coldfront.claim_acks, coldfront.deferred_acks, coldfront.silent_peers, coldfront.mesh_servers,
    coldfront.highest_ticket TO coldfront_admin;
