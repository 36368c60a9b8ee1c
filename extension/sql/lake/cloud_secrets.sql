-- Temporary keys, machine identities and catalog properties. They are stored like the credentials in lake/secrets.sql.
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
    PERFORM coldfront._store_secret('storage',
                                    jsonb_set(coldfront._s3_secret(key, secret, endpoint, region, url_style, use_ssl),
                                              '{S3,session_token}', to_jsonb(session_token)));
END
$$;
COMMENT ON FUNCTION coldfront.set_storage_secret_session IS
    'Sets temporary S3 credentials, which are not renewed. The other arguments are those of "set_storage_secret()"';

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
COMMENT ON FUNCTION coldfront.set_storage_secret_identity IS
    'Uses the machine''s identity for the object store. "cloud" is "aws", "gcp" or "azure". "region" applies to AWS, '
    'and Azure requires "account"';

CREATE OR REPLACE FUNCTION coldfront.set_catalog_secret_aws(key text, secret text, session_token text DEFAULT NULL)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF key IS NULL OR secret IS NULL THEN
        RAISE EXCEPTION 'coldfront: key and secret must not be NULL' USING ERRCODE = '22004';
    END IF;
    PERFORM coldfront._store_secret('catalog', jsonb_build_object('Aws', jsonb_build_object(
        'key', key, 'secret', secret, 'session_token', session_token)));
END
$$;
COMMENT ON FUNCTION coldfront.set_catalog_secret_aws IS 'Sets the AWS key that signs requests to the catalog (SigV4)';

CREATE OR REPLACE FUNCTION coldfront.set_catalog_secret_identity(cloud text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF (cloud IN ('aws', 'gcp')) IS NOT TRUE THEN
        RAISE EXCEPTION 'coldfront: cloud must be aws or gcp' USING ERRCODE = '22023';
    END IF;
    PERFORM coldfront._store_secret('catalog', jsonb_build_object('Identity', jsonb_build_object('cloud', cloud)));
END
$$;
COMMENT ON FUNCTION coldfront.set_catalog_secret_identity IS
    'Uses the machine''s identity for the catalog. "cloud" is "aws" or "gcp"';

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
        SELECT p.key, rule.expected,
               jsonb_typeof(properties -> p.key) NOT IN ('object', 'array', 'null')
               AND p.value ~ rule.pattern AS is_valid
          FROM jsonb_each_text(properties) AS p
          LEFT JOIN (VALUES ('^header\.[A-Za-z0-9_.-]+$|^s3\.sse\.key$', '^[ -~]+$', 'printable ASCII text'),
                            ('^rest\.(sigv4|stage-create|transactions)-enabled$', '^(true|false)$', 'true or false'),
                            ('^rest\.signing-(name|region)$',
                             '^[a-z0-9-]+$', 'a name made of lower-case letters, digits and hyphens'),
                            ('^default-base-location$',
                             '^[a-z0-9]+://[^[:cntrl:]]+$', 'a location such as s3://bucket/path'),
                            ('^default-write-mode$',
                             '^(merge-on-read|copy-on-write)$', 'merge-on-read or copy-on-write'),
                            ('^s3\.sse\.type$', '^(none|s3|kms|dsse-kms|custom)$', 'none, s3, kms, dsse-kms or custom'))
                    AS rule (name, pattern, expected) ON p.key ~ rule.name
    LOOP
        IF v_property.expected IS NULL THEN
            RAISE EXCEPTION 'coldfront: unrecognized catalog property "%"', v_property.key
                USING ERRCODE = '22023',
                      HINT = 'Valid properties are header.<name>, rest.sigv4-enabled, rest.signing-name, '
                             'rest.signing-region, rest.stage-create-enabled, rest.transactions-enabled, '
                             'default-base-location, default-write-mode, s3.sse.type and s3.sse.key.';
        ELSIF v_property.key ~* '^header\.(host|connection|content-length|transfer-encoding|accept-encoding)$' THEN
            RAISE EXCEPTION 'coldfront: catalog property "%" cannot be set', v_property.key USING ERRCODE = '22023';
        ELSIF NOT v_property.is_valid THEN
            RAISE EXCEPTION 'coldfront: catalog property "%" must be %', v_property.key, v_property.expected
                USING ERRCODE = '22023';
        END IF;
    END LOOP;
    IF properties ? 's3.sse.key' AND (properties ->> 's3.sse.type' IN ('kms', 'dsse-kms', 'custom')) IS NOT TRUE THEN
        RAISE EXCEPTION 'coldfront: s3.sse.key requires s3.sse.type kms, dsse-kms or custom' USING ERRCODE = '22023';
    ELSIF properties ->> 's3.sse.type' = 'custom'
          AND (properties ->> 's3.sse.key' ~ '^[A-Za-z0-9+/]{43}=$') IS NOT TRUE THEN
        RAISE EXCEPTION 'coldfront: s3.sse.type custom requires a 256-bit s3.sse.key in base64' USING ERRCODE = '22023';
    END IF;
    PERFORM coldfront._store_secret('properties', coalesce(jsonb_object_agg(key, value), '{}'))
       FROM jsonb_each_text(properties);
END
$$;
COMMENT ON FUNCTION coldfront.set_catalog_properties IS
    'Replaces the properties for the Iceberg catalog and its object store';
