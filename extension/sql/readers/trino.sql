-- Trino's configuration for this lake, and its views of tiered tables. See docs/guides/publishing.md.

-- Returns the parts of the lake's configuration that are no secret.
-- It is SECURITY DEFINER because they are stored with the credentials.
CREATE OR REPLACE FUNCTION coldfront._lake_addresses(OUT warehouse text, OUT catalog_uri text, OUT catalog_login text,
                                                     OUT store text, OUT endpoint text, OUT region text,
                                                     OUT url_style text, OUT other_settings text)
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT regexp_replace(coalesce(coldfront._embedded_warehouse(), current_setting('coldfront.warehouse')),
                          '(?<=://)[^/]*:[^/]*@|(?<=://.*)\?.*', '', 'g'),
           CASE WHEN NOT coldfront._lake_is_embedded() THEN current_setting('coldfront.catalog_url') END,
           (SELECT jsonb_object_keys(payload) FROM coldfront.storage_secret WHERE purpose = 'catalog'), s.key,
           CASE WHEN s.value ->> 'endpoint' LIKE '%://%' THEN ''
                WHEN s.value ->> 'use_ssl' = 'false' THEN 'http://'
                ELSE 'https://' END
           || (s.value ->> 'endpoint'),
           s.value ->> 'region', s.value ->> 'url_style',
           (SELECT string_agg(name, ', ' ORDER BY name)
              FROM coldfront.storage_secret,
                   jsonb_each_text(coalesce(payload -> 'S3', payload -> 'OAuth2', payload)) AS e (name, value)
             WHERE value <> rtrim(current_setting('coldfront.catalog_url'), '/') || '/v1/oauth/tokens'
               AND (name IN ('session_token', 'token_url', 'scope') OR name ~ '^(header\.|s3\.sse\.|rest\.sig)'))
      FROM (SELECT) AS one
      LEFT JOIN (SELECT e.* FROM coldfront.storage_secret, jsonb_each(payload) AS e WHERE purpose = 'storage') AS s
        ON true;
$$;

CREATE OR REPLACE FUNCTION coldfront._jdbc_url() RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('jdbc:postgresql://${ENV:POSTGRES_HOST}:%s/%s', current_setting('port'),
                  string_agg(CASE WHEN c ~ '[A-Za-z0-9_]' THEN c
                                  ELSE regexp_replace(encode(convert_to(c, 'UTF8'), 'hex'), '(..)', '%\1', 'g') END, ''
                             ORDER BY n))
      FROM string_to_table(current_database(), NULL) WITH ORDINALITY AS t (c, n);
$$;

CREATE OR REPLACE FUNCTION coldfront._trino_lake_properties() RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT concat_ws(E'\n', 'connector.name=iceberg', 'iceberg.security=READ_ONLY',
        CASE WHEN catalog_uri IS NULL THEN concat_ws(E'\n',
                 'iceberg.catalog.type=jdbc',
                 'iceberg.jdbc-catalog.catalog-name=ice',
                 'iceberg.jdbc-catalog.driver-class=org.postgresql.Driver',
                 format('iceberg.jdbc-catalog.connection-url=%s?currentSchema=coldfront_catalog',
                        coldfront._jdbc_url()),
                 'iceberg.jdbc-catalog.connection-user=${ENV:POSTGRES_USER}',
                 'iceberg.jdbc-catalog.connection-password=${ENV:POSTGRES_PASSWORD}',
                 'iceberg.jdbc-catalog.default-warehouse-dir=' || warehouse)
             ELSE concat_ws(E'\n',
                 'iceberg.catalog.type=rest',
                 'iceberg.rest-catalog.uri=' || catalog_uri,
                 'iceberg.rest-catalog.warehouse=' || warehouse,
                 CASE catalog_login
                     WHEN 'OAuth2' THEN E'iceberg.rest-catalog.security=OAUTH2\n'
                         'iceberg.rest-catalog.oauth2.credential=${ENV:CATALOG_ID}:${ENV:CATALOG_SECRET}'
                     WHEN 'Bearer' THEN E'iceberg.rest-catalog.security=OAUTH2\n'
                         'iceberg.rest-catalog.oauth2.token=${ENV:CATALOG_TOKEN}'
                     ELSE '# Add the properties by which Trino logs in to the catalog with its '
                          || lower(catalog_login) || ' credentials.' END) END,
        CASE WHEN catalog_uri IS NULL AND warehouse NOT LIKE '%://%'
                 THEN E'# Every Trino node needs the warehouse directory under the same path.\nfs.hadoop.enabled=true'
             WHEN store = 'S3' AND warehouse !~ '^gc?s://' AND (endpoint ~ 'googleapis') IS NOT TRUE
                 THEN concat_ws(E'\n',
                     'fs.hadoop.enabled=false',
                     'fs.native-s3.enabled=true',
                     's3.endpoint=' || endpoint,
                     's3.region=' || region,
                     's3.path-style-access=' || (url_style = 'path'),
                     's3.aws-access-key=${ENV:S3_ACCESS_KEY}',
                     's3.aws-secret-key=${ENV:S3_SECRET_KEY}')
             ELSE '# Add the properties of Trino''s file system for this object store.' END,
        '# Add Trino''s equivalents of these settings: ' || other_settings)
      FROM coldfront._lake_addresses();
$$;

-- Returns the smallest time of a hot row that is below the cutoff of a table that is tiered by rows.
CREATE OR REPLACE FUNCTION coldfront._oldest_hot_time(p_table oid) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_oldest_hot_time_wrapper';

-- Returns the time column of a tiered table, and the value below which all its rows are cold.
CREATE OR REPLACE FUNCTION coldfront._cold_range(p_entry coldfront.tiered_views, OUT key_column name,
                                                 OUT key_type text, OUT bound text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
BEGIN
    IF coldfront._keeps_hot_rows(p_entry.foreign_table) THEN
        key_column := (coldfront._table(p_entry)).time_column;
        bound := coalesce(coldfront._oldest_hot_time(coldfront._view_of(p_entry)),
                          (coldfront._table(p_entry)).cutoff);
    ELSE
        SELECT partition_column, cutoff INTO key_column, bound FROM coldfront.archive_watermark
         WHERE (schema_name, table_name) = (p_entry.schema_name, p_entry.table_name);
    END IF;
    key_type := CASE WHEN key_column IS NOT NULL THEN coldfront._time_type(coldfront._view_of(p_entry), key_column) END;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._has_inheritance_children(p_table regclass) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (
        SELECT FROM pg_inherits JOIN pg_class AS c ON c.oid = inhparent WHERE inhparent = p_table AND c.relkind = 'r');
$$;

-- The function is SECURITY DEFINER because it asks the engine. It checks the privileges of the session, and runs no
-- code that a user defined.
CREATE OR REPLACE FUNCTION coldfront.cold_snapshot(p_relation regclass, p_below text) RETURNS bigint
    LANGUAGE plpgsql STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET timezone = 'UTC'
    SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_entry coldfront.tiered_views := coldfront._entry_of(p_relation);
    v_range record;
BEGIN
    IF coldfront._is_restricted() OR NOT has_table_privilege(session_user, p_relation, 'SELECT') THEN
        RAISE EXCEPTION 'permission denied for table %', p_relation USING ERRCODE = '42501';
    END IF;
    -- The lake is read with other credentials, so the policies would apply to the hot rows only.
    IF EXISTS (SELECT FROM pg_class AS c, pg_roles AS r
                WHERE c.oid = p_relation AND r.rolname = session_user AND relrowsecurity
                  AND NOT (rolsuper OR rolbypassrls)) THEN
        RAISE EXCEPTION 'coldfront: role % must bypass the row security of %', session_user, p_relation
            USING ERRCODE = '42501';
    END IF;
    v_range := coldfront._cold_range(v_entry);
    IF coldfront._has_inheritance_children(p_relation) THEN
        RAISE EXCEPTION 'coldfront: % has inheritance children, whose rows are not in its Iceberg table', p_relation
            USING ERRCODE = '55000', HINT = 'Read it through PostgreSQL.';
    ELSIF v_range.key_column = 'xmin' THEN
        RAISE EXCEPTION 'coldfront: % has no time column that separates its hot and cold rows', p_relation
            USING ERRCODE = '55000', HINT = 'Read it through PostgreSQL.';
    ELSIF coldfront._is_below(v_range.bound, p_below, v_range.key_type) IS NOT FALSE THEN
        RAISE EXCEPTION 'coldfront: % has rows below % that are not in Iceberg', p_relation, p_below
            USING ERRCODE = '55000',
                  HINT = 'Wait for the archiver''s next pass, or create the view again from coldfront.trino_setup().';
    ELSIF (SELECT rows > 0 FROM coldfront._delta_status(coldfront._delta(v_entry.foreign_table))) THEN
        RAISE EXCEPTION 'coldfront: % has changes of cold rows that are not in Iceberg yet', p_relation
            USING ERRCODE = '55000', HINT = 'Try again after the next drain.';
    END IF;
    PERFORM coldfront._refuse_pending_defaults(v_entry, NULL);
    RETURN coldfront._lake_head(v_entry.iceberg_table);
END
$$;
COMMENT ON FUNCTION coldfront.cold_snapshot IS
    'Returns the ID of the Iceberg snapshot that has all rows of a tiered table below a time, or raises 55000 '
    '("object_not_in_prerequisite_state"). Trino''s views call it. The session''s user needs SELECT on the table';

-- Maps a storage type of the engine to Trino's, or to NULL if Trino's PostgreSQL connector has none that agrees.
CREATE OR REPLACE FUNCTION coldfront._trino_type(p_storage text) RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN p_storage ~ '^(BOOLEAN|INTEGER|BIGINT|DOUBLE|DATE|UUID|VARCHAR|DECIMAL\([0-9, ]+\))$'
                    THEN lower(p_storage)
                WHEN p_storage ~ '^(BOOLEAN|INTEGER|BIGINT|DOUBLE|VARCHAR)\[\]$'
                    THEN format('array(%s)', lower(left(p_storage, -2)))
                ELSE '{"FLOAT": "real", "FLOAT[]": "array(real)", "BLOB": "varbinary", "TIME": "time(6)", "TIMESTAMP": '
                     '"timestamp(6)", "TIMESTAMPTZ": "timestamp(6) with time zone"}'::jsonb ->> p_storage END;
$$;

CREATE OR REPLACE FUNCTION coldfront.stored_text(p_value anyelement) RETURNS text
    LANGUAGE c STABLE STRICT SET search_path = pg_catalog, pg_temp SET timezone = 'UTC'
    AS 'MODULE_PATHNAME', 'stored_text_wrapper';
COMMENT ON FUNCTION coldfront.stored_text IS
    'Returns a value as the text that Iceberg stores for it, whatever the session''s settings are. Trino''s views '
    'call it for hot rows';

-- Returns the name that a column has in the lake, which Trino uses too. A table whose Iceberg table cannot be read must
-- not keep the others from getting their views, so its columns are assumed to have their own names.
CREATE OR REPLACE FUNCTION coldfront._trino_names(p_table regclass) RETURNS TABLE (name text, field text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN QUERY SELECT c ->> 'name', c ->> 'field'
                   FROM coldfront._describe_lake_table((coldfront._entry_of(p_table)).iceberg_table) AS d,
                        jsonb_array_elements(d -> 'columns') AS c;
EXCEPTION WHEN OTHERS THEN
    RAISE WARNING 'coldfront: could not look up the names that the columns of % have in the lake', p_table
        USING DETAIL = SQLERRM;
END
$$;

-- Returns an expression of Trino that converts a numeric, or its stored text, and fails instead of rounding it.
CREATE OR REPLACE FUNCTION coldfront._trino_decimal(p_value text) RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format($q$CAST(IF(regexp_like(CAST(%1$s AS varchar), '[.][0-9]{18,}[1-9]'), $q$
                  || $q$CAST(fail('A numeric has more than 18 decimals. Give its column a scale.') AS varchar), $q$
                  || 'CAST(%1$s AS varchar)) AS decimal(38, 18))', p_value);
$$;

-- Returns each column's name and type in Trino, the expression that gives PostgreSQL's value that type, and
-- the view's output.
CREATE OR REPLACE FUNCTION coldfront._trino_columns(p_table regclass)
    RETURNS TABLE ("position" smallint, name text, type text, expression text, output text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT c."position", coldfront._engine_ident(lake_name), coldfront._trino_type(s.storage),
           format(CASE WHEN s.storage = 'VARCHAR' AND c.type ~ '^(text|character)' AND c.type !~ '\[]' THEN '%1$I::text'
                       WHEN s.storage = 'VARCHAR' THEN 'coldfront.stored_text(%1$I)'
                       -- Trino 434 cannot read arrays of strings from a query.
                       WHEN s.storage = 'VARCHAR[]' THEN 'to_json(coldfront.stored_text(%1$I)::text[])::text'
                       -- The lake has money as an integer.
                       WHEN s.storage = 'BIGINT' AND c.type = 'money' THEN 'coldfront.stored_text(%1$I)::bigint'
                       WHEN s.storage = 'BIGINT[]' AND c.type <> 'bigint[]'
                           THEN 'to_json(coldfront.stored_text(%1$I)::text[])::text'
                       WHEN s.storage LIKE '%[]'
                           THEN 'to_json(%1$I::' || CASE s.storage WHEN 'FLOAT[]' THEN 'real' ELSE 'text' END
                                || '[])::text'
                       -- Trino would silently change these values, so the cast fails with a message that names them.
                       WHEN s.storage ~ '^(DATE|TIME)'
                           THEN 'CASE WHEN '
                                || CASE s.storage WHEN 'TIME' THEN '%1$I = ''24:00''' ELSE 'NOT isfinite(%1$I)' END
                                || ' THEN (%1$I || '' has no equivalent in Trino'')::%2$s ELSE %1$I::%2$s END'
                       ELSE '%1$I::%2$s' END || ' AS %3$I',
                  c.name, c.type, lake_name),
           format(CASE WHEN s.storage = 'BIGINT' AND c.type = 'money' THEN '%1$s * DECIMAL %2$L AS %1$s'
                       WHEN s.storage = 'BIGINT[]' AND c.type = 'money[]'
                           THEN 'transform(%1$s, n -> n * DECIMAL %2$L) AS %1$s'
                       -- As strings, these numbers would compare and sort wrongly.
                       WHEN c.type !~ '^numeric' OR s.storage !~ '^VARCHAR'
                            OR (s.storage = 'VARCHAR' AND c.type ~ '\[]')
                           THEN '%s'
                       WHEN s.storage = 'VARCHAR' THEN coldfront._trino_decimal('%1$s') || ' AS %1$s'
                       ELSE 'transform(%1$s, n -> ' || coldfront._trino_decimal('n') || ') AS %1$s' END,
                  coldfront._engine_ident(lake_name),
                  -- The smallest amount of the currency, such as 0.01.
                  regexp_replace(0::money::numeric::text, '0$', '1'))
      FROM coldfront._delta_columns(p_table, 0) AS c
      LEFT JOIN coldfront._trino_names(p_table) AS n ON n.name = c.name,
           coalesce(n.field, c.name::text) AS lake_name,
           coldfront._iceberg_storage_type(coldfront._declared_type(p_table, c.name)) AS s (storage);
$$;

CREATE OR REPLACE FUNCTION coldfront._in_postgres(p_query text) RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('TABLE(postgres.system.query(query => ''%s''))', replace(p_query, '''', ''''''));
$$;

-- The query reads the rows below a fixed bound from Iceberg, and all others through PostgreSQL, whichever tier has them
-- by then. Its check fails unless Iceberg is complete below the bound. The first branch waits for the check, because
-- LIMIT could end the query earlier. The third, which has no rows, runs it even if the first is empty: all its columns
-- depend on the check, so no condition can remove it.
CREATE OR REPLACE FUNCTION coldfront._trino_tiers(p_entry coldfront.tiered_views, p_schema text, p_name text)
    RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table   regclass := coldfront._view_of(p_entry);
    v_range   record := coldfront._cold_range(p_entry);
    v_key     text := coldfront._engine_ident(coalesce(
        (SELECT field FROM coldfront._trino_names(v_table) WHERE name = v_range.key_column), v_range.key_column));
    v_columns record;
BEGIN
    SELECT string_agg(name, ', ' ORDER BY "position") AS names,
           string_agg(expression, ', ' ORDER BY "position") AS expressions,
           string_agg(format(CASE WHEN type LIKE 'array%' THEN 'CAST(json_parse(failure) AS %s)'
                                  ELSE 'CAST(failure AS %s)' END, type), ', ' ORDER BY "position") AS nulls,
           string_agg(format(CASE WHEN type LIKE 'array%' THEN 'CAST(json_parse(%s) AS %s)' ELSE '%s' END, name, type),
                      ', ' ORDER BY "position") AS parsed
      INTO v_columns
      FROM coldfront._trino_columns(v_table);
    RETURN format($q$(
  WITH verdict AS (SELECT IF(snapshot IS DISTINCT FROM (SELECT snapshot_id FROM lake.%1$s.%3$s WHERE name = 'main'),
                             CAST(fail('The Iceberg table has changed during the query. Run it again.') AS varchar))
                          AS failure
                     FROM %4$s)
  SELECT %5$s FROM lake.%1$s.%2$s WHERE %6$s AND (SELECT failure FROM verdict) IS NULL
  UNION ALL SELECT %7$s FROM %8$s
  UNION ALL SELECT %9$s FROM verdict WHERE failure IS NOT NULL)$q$,
        coldfront._engine_ident(p_schema), coldfront._engine_ident(p_name), coldfront._engine_ident(p_name || '$refs'),
        coldfront._in_postgres(format('SELECT coldfront.cold_snapshot(%L, %L) AS snapshot', v_table, v_range.bound)),
        v_columns.names,
        CASE WHEN lower(v_range.bound) = '-infinity' THEN 'false'
             WHEN v_range.key_type = 'uuid' THEN format('CAST(%s AS varchar) < %L', v_key, v_range.bound)
             WHEN v_range.key_type IN ('integer', 'bigint') THEN format('%s < %s', v_key, v_range.bound)
             -- Iceberg may store a numeric as text.
             WHEN v_range.key_type = 'numeric' THEN format('%s < %s', coldfront._trino_decimal(v_key), v_range.bound)
             ELSE format('%s < %s %L', v_key, split_part(v_range.key_type, ' ', 1),
                         replace(v_range.bound, '+00', ' UTC')) END,
        v_columns.parsed,
        coldfront._in_postgres(format('SELECT %s FROM %s WHERE %3$I >= %4$L OR %3$I IS NULL',
                                      v_columns.expressions, v_table, v_range.key_column, v_range.bound)),
        v_columns.nulls);
END
$$;

-- A decoupled table gets a view too, because its name in the lake does not follow renames and may differ from
-- the start.
CREATE OR REPLACE FUNCTION coldfront._trino_view(p_entry coldfront.tiered_views, p_view text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table     regclass := coldfront._view_of(p_entry);
    v_is_tiered boolean := coldfront._kind(p_entry) IN ('by_rows', 'by_partitions')
                           AND NOT coldfront._drains_hot_tier(v_table);
    v_lake      text[] := parse_ident(p_entry.iceberg_table);
    v_schema    text := array_to_string(v_lake[2:cardinality(v_lake) - 1], '.');
    v_name      text := v_lake[cardinality(v_lake)];
    v_columns   record;
BEGIN
    SELECT string_agg(output, ', ' ORDER BY "position") AS outputs,
           string_agg(name, ', ' ORDER BY "position") FILTER (WHERE type IS NULL) AS unsupported
      INTO v_columns
      FROM coldfront._trino_columns(v_table);
    IF coldfront._has_inheritance_children(v_table) THEN
        RETURN '-- There is no view, because the table has inheritance children.';
    ELSIF EXISTS (SELECT FROM coldfront._entry_policy(p_entry.iceberg_table) WHERE bucket IS NOT NULL) THEN
        RETURN '-- There is no view, because Trino cannot read offloaded files. Publish the table instead.';
    ELSIF v_is_tiered AND (coldfront._table(p_entry)).time_column = 'xmin' THEN
        RETURN '-- There is no view, because the table has no time column that separates its hot and cold rows.';
    ELSIF NOT v_is_tiered AND coldfront._pending_defaults(p_entry, NULL) IS NOT NULL THEN
        RETURN '-- There is no view until the compactor has written the default of a new column to the data files.';
    ELSIF v_is_tiered AND v_columns.unsupported IS NOT NULL THEN
        RETURN '-- There is no view, because Trino cannot read these columns from PostgreSQL: '
               || translate(v_columns.unsupported, E'\n\r', '  ');
    END IF;
    RETURN format(E'CREATE OR REPLACE VIEW %s AS\nSELECT %s FROM %s', p_view, v_columns.outputs,
                  CASE WHEN v_is_tiered THEN coldfront._trino_tiers(p_entry, v_schema, v_name)
                       ELSE format('lake.%s.%s',
                                   coldfront._engine_ident(v_schema), coldfront._engine_ident(v_name)) END);
END
$$;

CREATE OR REPLACE FUNCTION coldfront.trino_setup(p_view_schema text DEFAULT 'memory.default')
    RETURNS TABLE (name text, content text)
    LANGUAGE sql STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'lake.properties', coldfront._trino_lake_properties()
    UNION ALL
    SELECT 'postgres.properties',
           concat_ws(E'\n', 'connector.name=postgresql', 'connection-url=' || coldfront._jdbc_url(),
                     'connection-user=${ENV:POSTGRES_USER}', 'connection-password=${ENV:POSTGRES_PASSWORD}',
                     'postgresql.array-mapping=AS_ARRAY', 'decimal-mapping=ALLOW_OVERFLOW', 'decimal-default-scale=18',
                     'decimal-rounding-mode=HALF_UP', 'unsupported-type-handling=CONVERT_TO_VARCHAR')
    UNION ALL
    SELECT 'memory.properties', 'connector.name=memory' WHERE p_view_schema LIKE 'memory.%'
    UNION ALL
    -- Trino ignores the case of names. If two tables would get the same one, the older table keeps it.
    (SELECT format('%I.%I', (entry).schema_name, (entry).table_name),
            coldfront._trino_view(
                entry,
                p_view_schema || '.'
                || coldfront._engine_ident(CASE WHEN id = oldest THEN view_name ELSE view_name || '_' || id END))
       FROM (SELECT v AS entry, id, view_name, min(id) OVER (PARTITION BY lower(view_name)) AS oldest
               FROM coldfront.tiered_views AS v, CAST(coldfront._view_of(v) AS oid) AS id,
                    concat_ws('_', nullif(v.schema_name, 'public'), v.table_name) AS view_name
              WHERE id IS NOT NULL) AS named
      ORDER BY 1);
$$;
COMMENT ON FUNCTION coldfront.trino_setup IS 'Returns Trino''s catalog files for this lake, without secrets, '
                                             'and a view of each table that covers both of its tiers';
