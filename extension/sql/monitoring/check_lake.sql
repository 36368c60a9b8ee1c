-- The parts of coldfront.check() that test access to the engine, the catalog and the object store.

-- Returns a statement that fails unless the object store allows listing below a location.
CREATE OR REPLACE FUNCTION coldfront._store_probe(p_location text) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('SELECT coldfront._upkeep(%L)',
                  jsonb_build_object('task', 'probe_store', 'directory', rtrim(p_location, '/') || '/coldfront-check'));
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
                WHEN e.state IN ('28000', '42501')
                    THEN 'Assign an identity to this machine, and grant it access to the warehouse.'
                ELSE 'Check coldfront.warehouse and the arguments of coldfront.set_storage_secret_identity.' END
      FROM coldfront._error_of(coldfront._store_probe(coalesce(
               p_location, CASE p_cloud WHEN 'aws' THEN 's3' WHEN 'gcp' THEN 'gs' ELSE 'az' END || '://coldfront-check'
           )), p_wait) AS e
     WHERE e.state IN ('08001', '28000', '57014') OR (e.state IS NOT NULL AND p_location IS NOT NULL);
$$;

-- p_warehouse is NULL with a REST catalog. In that case only the catalog knows the container, so the one probed here
-- may not exist or may not be covered by a shared access signature.
CREATE OR REPLACE FUNCTION coldfront._check_azure(p_warehouse text, p_wait interval)
    RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'error', concat_ws(': ', e.message, nullif(e.detail, '')),
           CASE WHEN concat(e.message, e.detail) ~ 'peer certificate' THEN coldfront._certificate_remedy()
                WHEN e.message ~ 'is for the storage account' THEN e.hint
                WHEN e.state = '42704'
                    THEN format('ALTER DATABASE %I SET coldfront.warehouse = ''az://<container>/<path>'';',
                                current_database())
                ELSE 'SELECT coldfront.set_storage_secret_azure(''<connection string>'');' END
      FROM coldfront._error_of(coldfront._store_probe(coalesce(p_warehouse, 'az://coldfront-check')), p_wait) AS e
     WHERE e.state IS NOT NULL AND concat(e.message, e.detail) !~ 'PathNotFound'
       AND (p_warehouse IS NOT NULL
            OR concat(e.message, e.detail)
               !~ (SELECT CASE WHEN payload::text ~* 'AccountKey=' THEN 'ContainerNotFound'
                               ELSE 'ContainerNotFound|Authorization|Authentication' END
                     FROM coldfront.storage_secret
                    WHERE purpose = 'storage'));
$$;

CREATE OR REPLACE FUNCTION coldfront._check_lake(p_wait interval)
    RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_store     jsonb := (SELECT payload -> 'S3' FROM coldfront.storage_secret WHERE purpose = 'storage');
    v_warehouse text := coldfront._embedded_warehouse();
    v_error     record;
    v_secrets   jsonb := (SELECT jsonb_object_agg(purpose, payload) FROM coldfront.storage_secret);
    v_location  text := coalesce(v_warehouse, v_secrets #>> '{properties,default-base-location}');
    v_token_url text :=
        (SELECT payload #>> '{OAuth2,token_url}' FROM coldfront.storage_secret WHERE purpose = 'catalog');
    v_set_token_url text :=
        'SELECT coldfront.set_catalog_secret(''<client id>'', ''<client secret>'', ''<URL of the token endpoint>'');';
    -- The earlier name of this setting wins if the database has both.
    v_set_endpoint  text := concat_ws(E'\n',
        format('ALTER DATABASE %I SET coldfront.catalog_url = ''http://<host>:<port>'';', current_database()),
        (SELECT format('ALTER DATABASE %I RESET %s;', current_database(), name)
           FROM pg_settings WHERE name = 'coldfront.lakekeeper_endpoint' AND source = 'database'));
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
                THEN 'SELECT coldfront.set_catalog_properties(''{"rest.signing-name": "<service>", '
                     '"rest.signing-region": "<region>"}'');'
            WHEN problem ~ 'rest.sigv4-enabled'
                 OR (v_error.state IN ('28000', '42501') AND v_secrets -> 'catalog' ? 'Aws')
                THEN 'SELECT coldfront.set_catalog_secret_aws(''<access key>'', ''<secret key>'');'
            WHEN v_error.state IN ('28000', '42501') AND v_secrets -> 'catalog' ? 'Identity'
                THEN 'Assign an identity to this machine, and grant it access to the catalog.'
            WHEN problem ~ 'invalid_scope'
                THEN 'SELECT coldfront.set_catalog_secret(''<client id>'', ''<client secret>'', scope => ''<scope>'');'
            WHEN problem LIKE '%its token endpoint%' AND v_token_url IS NOT NULL THEN v_set_token_url
            -- Without an explicit token URL, it is derived from the catalog endpoint, so either may be wrong.
            WHEN problem ~ 'its token endpoint .* (answered|responded|returned)'
                THEN v_set_endpoint || E'\n' || v_set_token_url
            WHEN v_error.state = '28000'
                THEN 'SELECT coldfront.set_catalog_secret(''<client id>'', ''<client secret>'');'
            -- An object store responds to a catalog request with status 501.
            WHEN v_error.state IN ('08001', '57014') OR problem LIKE ANY ('{%failed with 501%,%answered 501%}')
                THEN v_set_endpoint
            WHEN v_error.state = '42704' AND v_warehouse IS NOT NULL THEN coldfront._storage_secret_remedy(NULL, NULL)
            WHEN v_error.state = '42704'
                THEN format('ALTER DATABASE %I SET coldfront.warehouse = ''<name of the warehouse in the catalog>'';',
                            current_database())
            ELSE v_error.hint END;
        RETURN NEXT;
        RETURN;
    ELSIF starts_with(v_warehouse, '/') THEN
        -- A local directory needs no credentials.
        RETURN QUERY SELECT * FROM coldfront._check_warehouse_identity();
        IF NOT FOUND AND NOT coldfront._may_write(v_warehouse) THEN
            problem := format('the server''s operating system user cannot write to %s (coldfront.warehouse)',
                              v_warehouse);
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
        RETURN QUERY
            SELECT * FROM coldfront._check_identity(v_secrets #>> '{storage,Identity,cloud}', v_location, p_wait);
    ELSIF v_secrets -> 'storage' ? 'Vended' AND v_warehouse IS NOT NULL THEN
        problem := 'the embedded catalog does not vend credentials for the object store';
        RETURN NEXT;
    ELSIF v_store IS NOT NULL THEN
        IF v_store ? 'session_token' THEN
            RETURN QUERY
                SELECT 'warning',
                       'the credentials for the object store are temporary and are not renewed automatically',
                       format('SELECT coldfront.set_storage_secret_identity(''aws'', %L);', v_store ->> 'region');
        END IF;
        -- Only the catalog knows whether its warehouse name is also a bucket name. This tests only that the store
        -- responds and accepts the key.
        v_error := coldfront._error_of(coldfront._store_probe(coalesce(
            v_location, 's3://' || substring(lower(current_setting('coldfront.warehouse')) FROM '^[a-z0-9.-]{3,63}$'),
            's3://coldfront-check')), p_wait);
        IF v_error.detail ~ 'RequestTimeTooSkewed' THEN
            problem := 'the clock skew between this server and the object store exceeds the store''s limit';
            remedy := 'timedatectl set-ntp true';
            RETURN NEXT;
        ELSIF v_error.state IN ('08001', '28000', '57014')
              OR v_error.detail ~ 'InvalidAccessKeyId|SignatureDoesNotMatch' THEN
            problem := concat_ws(': ', v_error.message, nullif(v_error.detail, ''));
            IF problem ~ 'peer certificate' THEN
                remedy := coldfront._certificate_remedy();
            ELSIF v_error.message LIKE '%does not speak TLS' THEN
                remedy := coldfront._storage_secret_remedy(
                    'http://' || regexp_replace(v_store ->> 'endpoint', '^https://', ''), v_store ->> 'region');
            ELSIF v_error.state IN ('08001', '57014') THEN
                remedy := coldfront._storage_secret_remedy(NULL, v_store ->> 'region');
            END IF;
            RETURN NEXT;
        ELSIF v_error.state = '42704' AND v_warehouse IS NOT NULL THEN
            problem := concat_ws(': ', v_error.message, nullif(v_error.detail, ''));
            remedy := format('ALTER DATABASE %I SET coldfront.warehouse = ''s3://<bucket>/<path>'';',
                             current_database());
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

-- A REST catalog decides for each table where its files are, and how they can be accessed.
CREATE OR REPLACE FUNCTION coldfront._check_table_access(p_entry coldfront.tiered_views, p_wait interval)
    RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name  text := format('%I.%I', p_entry.schema_name, p_entry.table_name);
    v_probe jsonb := jsonb_build_object('task', 'probe_table', 'table', p_entry.iceberg_table);
    v_error record;
BEGIN
    IF coldfront._lake_is_embedded() THEN
        RETURN;
    END IF;
    v_error := coldfront._error_of(format('SELECT coldfront._upkeep(%L)', v_probe), p_wait);
    -- A standby can still read a table that the catalog has dropped or replaced, which other checks report.
    RETURN QUERY SELECT CASE WHEN v_error.state IN ('58P01', '53400') THEN 'warning' ELSE 'error' END,
                        concat_ws(': ', v_name, v_error.message, nullif(v_error.detail, '')),
                        coalesce(nullif(v_error.hint, ''), 'Change the configuration of the table in its catalog.')
                  WHERE v_error.state NOT IN ('42P01', '55000');
END
$$;
