-- Checks the arguments of publish(), and says what it would do. p_caller is the role that has called it.

-- Describes the columns that a table would get with these choices, or raises an error.
CREATE OR REPLACE FUNCTION coldfront._published_columns(p_table oid, p_choices jsonb) RETURNS jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_published_columns_wrapper';

-- Returns a location in its usual spelling, or raises an error.
CREATE OR REPLACE FUNCTION coldfront._location_url(p_text text) RETURNS text
    LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_path text := regexp_replace(btrim(p_text, E' \t\r\n'), '^file://(?=/)', '', 'i');
BEGIN
    IF v_path ~ '^[A-Za-z0-9]+://' THEN
        RETURN coldfront._bucket_url(v_path);
    END IF;
    v_path := rtrim(regexp_replace(v_path, '/+', '/', 'g'), '/');
    IF (v_path LIKE '/%' AND v_path !~ '[?#*[:cntrl:]]|/\.\.?(/|$)') IS NOT TRUE THEN
        RAISE invalid_parameter_value;
    END IF;
    RETURN v_path;
-- The text may have a password, so the message does not repeat it.
EXCEPTION WHEN invalid_parameter_value THEN
    RAISE EXCEPTION 'coldfront: location must be a URL such as s3://bucket/path, gs://bucket/path or '
                    'az://container/path, or the absolute path of a directory'
        USING ERRCODE = '22023', HINT = 'The endpoint and the credentials go to coldfront.set_storage_secret().';
END
$$;

-- Whether one place is the other or lies below it. Several URLs can name a container of Azure.
CREATE OR REPLACE FUNCTION coldfront._lies_in(p_inner text, p_outer text) RETURNS boolean
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT starts_with(min(place) FILTER (WHERE is_inner), min(place) FILTER (WHERE NOT is_inner))
      FROM (VALUES (p_inner, true), (p_outer, false)) AS u (url, is_inner),
           concat(rtrim(regexp_replace(url, '^[A-Za-z0-9]+://([^/@]*)(@[^/]*)?', '\1'), '/'), '/') AS place
     WHERE url IS NOT NULL;
$$;

CREATE OR REPLACE FUNCTION coldfront._require_period(p_argument text, p_every interval) RETURNS void
    LANGUAGE plpgsql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF p_every NOT BETWEEN '1 second' AND '1 year' THEN
        RAISE EXCEPTION 'coldfront: % must be between one second and one year', p_argument USING ERRCODE = '22023';
    END IF;
END
$$;

-- Whoever can read a location must not reach other files, and no reader's DROP TABLE may.
CREATE OR REPLACE FUNCTION coldfront._check_new_location(p_caller oid, p_url text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_other text;
BEGIN
    PERFORM coldfront._require_storage_secret(p_url) WHERE p_url NOT LIKE '/%';
    IF p_url LIKE '/%' AND NOT pg_has_role(p_caller, 'pg_write_server_files', 'USAGE') THEN
        RAISE EXCEPTION 'coldfront: permission denied to publish in a directory'
            USING ERRCODE = '42501', HINT = 'This needs the privileges of pg_write_server_files.';
    ELSIF getdatabaseencoding() <> 'UTF8' THEN
        RAISE EXCEPTION 'coldfront: Iceberg tables require database encoding UTF8, not %', getdatabaseencoding()
            USING ERRCODE = '0A000';
    ELSIF (SELECT datistemplate FROM pg_database WHERE datname = current_database()) THEN
        RAISE EXCEPTION 'coldfront: cannot publish the tables of a template database' USING ERRCODE = '55000';
    END IF;
    SELECT what INTO v_other
      FROM (VALUES (current_setting('data_directory'), 'the data directory', true),
                   (coldfront._embedded_warehouse(), 'the warehouse', true)
            UNION ALL
            SELECT url, 'the location ' || url, true FROM coldfront.publish_location
            UNION ALL
            SELECT url || part, 'the offloaded files in ' || url, part <> ''
              FROM coldfront.offload_bucket, unnest('{"", /files, /servers}'::text[]) AS part)
           AS p (place, what, is_whole)
     WHERE coldfront._lies_in(place, p_url) OR is_whole AND coldfront._lies_in(p_url, place) LIMIT 1;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: cannot publish at %, because it overlaps %', p_url, v_other
            USING ERRCODE = '22023', HINT = 'Choose a path that has nothing but the published tables.';
    END IF;
END
$$;

-- Fails unless the credentials can write, replace and list objects. Google Cloud Storage needs the right to delete for
-- that, and otherwise only the first refresh would succeed.
CREATE OR REPLACE FUNCTION coldfront._probe_location(p_url text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_put jsonb := '{"action": "put", "objects": [["publication.probe", ""]]}';
BEGIN
    PERFORM coldfront._ask_location(p_url, '{"action": "survey", "directories": ["runs"]}');
    PERFORM coldfront._ask_location(p_url, v_put);
    BEGIN
        PERFORM coldfront._ask_location(p_url, v_put);
    EXCEPTION WHEN io_error OR insufficient_privilege OR invalid_authorization_specification THEN
        RAISE EXCEPTION 'coldfront: cannot publish at %, because objects cannot be replaced there', p_url
            USING ERRCODE = SQLSTATE, DETAIL = SQLERRM,
                  HINT = 'Allow the storage credentials to delete objects below this path, and exempt it from any '
                         'retention policy.';
    END;
    BEGIN
        PERFORM coldfront._ask_location(p_url, '{"action": "remove", "names": ["publication.probe"]}');
    EXCEPTION WHEN io_error OR insufficient_privilege OR invalid_authorization_specification THEN
        RAISE WARNING 'coldfront: objects cannot be removed at %, so earlier snapshots will stay there', p_url
            USING DETAIL = SQLERRM, HINT = 'Allow the storage credentials to delete objects below this path only.';
    END;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._check_publishable(p_caller oid, p_table regclass, p_ignores_policies boolean)
    RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v          pg_class := (SELECT c FROM pg_class AS c WHERE oid = p_table);
    v_is_owner boolean := pg_has_role(p_caller, v.relowner, 'USAGE');
BEGIN
    IF v.oid IS NULL THEN
        RAISE EXCEPTION 'coldfront: relation % does not exist', coalesce(p_table::text, 'NULL') USING ERRCODE = '42P01';
    -- An administrator has the key of the bucket, and must not get at rows that it may not read.
    ELSIF NOT v_is_owner AND NOT (pg_has_role(p_caller, 'coldfront_admin', 'USAGE')
                                  AND has_table_privilege(p_caller, p_table, 'SELECT')
                                  AND has_schema_privilege(p_caller, v.relnamespace, 'USAGE')) THEN
        RAISE EXCEPTION 'coldfront: permission denied to publish %', p_table
            USING ERRCODE = '42501', HINT = 'Its owner can publish it, and so can an administrator who may read it.';
    ELSIF v.relkind NOT IN ('r', 'p', 'm') OR v.relpersistence = 't'
          OR EXISTS (SELECT FROM pg_namespace WHERE oid = v.relnamespace
                        AND nspname ~ '^(pg_|coldfront(_(archive|cold|delta|base|catalog))?$)') THEN
        RAISE EXCEPTION 'coldfront: % is not a table that can be published', p_table
            USING ERRCODE = '42809',
                  HINT = 'Publish heap tables, tiered tables, writable Iceberg tables or materialized views.';
    ELSIF coldfront._has_row_security(p_table) AND NOT p_ignores_policies THEN
        RAISE EXCEPTION 'coldfront: cannot publish %, because it has row security', p_table
            USING ERRCODE = '42501',
                  HINT = 'Readers of the location would get all its rows. To allow that, pass '
                         'ignore_row_security => true.';
    ELSIF EXISTS (SELECT FROM coldfront._with_ancestors(p_table) AS t JOIN pg_class AS c ON c.oid = t
                   WHERE coldfront._hides_rows_from(p_caller, t)
                     AND NOT (c.relrowsecurity AND pg_has_role(p_caller, c.relowner, 'USAGE'))) THEN
        RAISE EXCEPTION 'coldfront: permission denied to publish %, because it has rows that are hidden from role %',
            p_table, p_caller::regrole USING ERRCODE = '42501';
    END IF;
END
$$;

-- Returns the table of a location that a list of names means. The schema may be left out.
CREATE OR REPLACE FUNCTION coldfront._named_table(p_url text, p_names text[]) RETURNS coldfront.publish_table
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v coldfront.publish_table;
BEGIN
    SELECT * INTO STRICT v FROM coldfront.publish_table
     WHERE url = p_url AND p_names IN (ARRAY[table_name::text], ARRAY[schema_name::text, table_name::text]);
    RETURN v;
EXCEPTION WHEN no_data_found THEN
    RAISE EXCEPTION 'coldfront: no table "%" is published at %', array_to_string(p_names, '.'), p_url
        USING ERRCODE = '42P01', HINT = 'The view coldfront.published_tables lists the tables.';
WHEN too_many_rows THEN
    RAISE EXCEPTION 'coldfront: several tables with the name "%" are published at %', p_names[1], p_url
        USING ERRCODE = '42P09', HINT = 'Qualify the name with its schema.';
END
$$;

-- Returns the choices of a table under the names that their columns have got since its last step, by the rules of
-- Definition::renamed (extension/src/publishing/definition.rs).
CREATE OR REPLACE FUNCTION coldfront._present_choices(p coldfront.publish_table, p_table oid) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_object_agg(attname, choice) FILTER (WHERE choice <> 'null'), '{}')
           || (p.choices - coalesce(array_agg(c.name) FILTER (WHERE choice <> 'null'), '{}'))
           || coalesce(jsonb_object_agg(attname, choice) FILTER (WHERE choice = 'null'), '{}')
      FROM jsonb_to_recordset(p.state #> '{definition,columns}') AS c (number smallint, name text)
      JOIN pg_attribute ON (attrelid, attnum) = (p_table, number) AND NOT attisdropped AND attname <> c.name
      JOIN jsonb_each(p.choices) AS e (name, choice) ON e.name = c.name
     WHERE (p.state #>> '{definition,relation}')::oid IN (p_table, 0);
$$;

-- Returns the state that goes with those choices. Its Definition also has the column p, so that a choice follows a
-- rename even before the next export. With p_forgets_scale, that export looks for the scale again.
CREATE OR REPLACE FUNCTION coldfront._note_column(p_state jsonb, p pg_attribute, p_forgets_scale boolean) RETURNS jsonb
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_state jsonb := coalesce(p_state, '{"definition": {"columns": []}, "leaves": [], "merges": []}');
    v_key   jsonb := jsonb_build_object('number', p.attnum);
    v_all   jsonb;
BEGIN
    -- Only the names tell which columns of a rebuilt table succeed the former ones. The number 0 matches no column.
    SELECT coalesce(jsonb_agg(c || jsonb_build_object('number', coalesce(attnum, 0),
                                                      'name', coalesce(attname::text, c ->> 'name')) ORDER BY n), '[]')
      INTO v_all
      FROM jsonb_array_elements(v_state #> '{definition,columns}') WITH ORDINALITY AS e (c, n)
      LEFT JOIN pg_attribute ON attrelid = p.attrelid AND attnum > 0 AND NOT attisdropped
       AND CASE WHEN (v_state #>> '{definition,relation}')::oid IN (p.attrelid, 0) THEN attnum = (c ->> 'number')::int
                ELSE attname = c ->> 'name' END;
    IF NOT v_all @> jsonb_build_array(v_key) THEN
        v_all := v_all || (v_key || jsonb_build_object('name', p.attname));
    END IF;
    RETURN v_state || jsonb_build_object('definition', jsonb_build_object(
        'relation', p.attrelid::bigint,
        'columns', ARRAY(SELECT CASE WHEN p_forgets_scale AND c @> v_key THEN c - 'scale' ELSE c END
                           FROM jsonb_array_elements(v_all) AS c)));
END
$$;

-- Records the argument "types", and returns the IDs of the tables that it names.
CREATE OR REPLACE FUNCTION coldfront._choose_types(p_caller oid, p_url text, p_types jsonb) RETURNS SETOF bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v        record;
    v_table  coldfront.publish_table;
    v_column pg_attribute;
    v_hint   text := 'Pass for example types => ''{"orders.total": "numeric(20,2)", "orders.card": "omit"}''.';
BEGIN
    IF jsonb_typeof(p_types) <> 'object' THEN
        RAISE EXCEPTION 'coldfront: types must be a JSON object' USING ERRCODE = '22023', HINT = v_hint;
    END IF;
    FOR v IN SELECT key, names[:cardinality(names) - 1] AS of_table, names[cardinality(names)]::name::text AS name,
                    value, coalesce(lower(btrim(value #>> '{}')), 'omit') AS word
               FROM jsonb_each(p_types), parse_ident(key) AS names LOOP
        IF cardinality(v.of_table) NOT IN (1, 2) OR jsonb_typeof(v.value) NOT IN ('string', 'null') THEN
            RAISE EXCEPTION 'coldfront: "%" in types must name a table and a column, and have the name of a type', v.key
                USING ERRCODE = '22023', HINT = v_hint;
        END IF;
        v_table := coldfront._named_table(p_url, v.of_table);
        PERFORM coldfront._check_publishable(p_caller, coldfront._published_relation(v_table),
                                             v_table.ignores_policies);
        -- Any column serves to bring the names in the state up to date.
        SELECT * INTO v_column FROM pg_attribute
         WHERE attrelid = coldfront._published_relation(v_table) AND attnum > 0 AND NOT attisdropped
         ORDER BY attname <> v.name, attnum LIMIT 1;
        IF v_column.attname = v.name OR FOUND AND v.word = 'default' AND v_table.choices ? v.name THEN
            NULL;
        -- Before the first refresh, a misspelled name would publish the column that was meant.
        ELSIF FOUND AND v.word = 'omit' AND v_table.metadata IS NOT NULL THEN
            RAISE WARNING 'coldfront: % has no column "%" yet', coldfront._published_name(v_table), v.name
                USING DETAIL = 'A column that gets this name will be omitted.';
        ELSE
            RAISE EXCEPTION 'coldfront: % has no column "%"', coldfront._published_name(v_table), v.name
                USING ERRCODE = '42703';
        END IF;
        UPDATE coldfront.publish_table AS t
           SET choices = (coldfront._present_choices(t, v_column.attrelid) - v.name)
                         || CASE v.word WHEN 'default' THEN '{}'
                                 ELSE jsonb_build_object(v.name, CASE WHEN v.word <> 'omit' THEN v.value END) END,
               state = coldfront._note_column(state, v_column, v.word = 'default' AND v_column.attname = v.name),
               -- An interrupted first export may have left objects with the column.
               ends_history = ends_history OR v.word = 'omit' AND metadata IS NULL AND has_directory
         WHERE id = v_table.id;
        RETURN NEXT v_table.id;
    END LOOP;
END
$$;

-- Reads a column, and says what in it would fail a refresh, or returns NULL. p_plan is from _published_columns(). The
-- attributes of composite values are not examined.
CREATE OR REPLACE FUNCTION coldfront._unfit_values(p pg_attribute, p_plan jsonb) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_cast    text := format_type((p_plan #>> '{cast,0}')::oid, (p_plan #>> '{cast,1}')::integer);
    v_values  text := format('(SELECT %I%s FROM %s) AS c (v)', p.attname, '::' || v_cast, p.attrelid::regclass);
    v_type    jsonb := p_plan -> 'type';
    v_unfit   text := 'HAVING bool_or(v IN (''NaN'', ''Infinity'', ''-Infinity'')) '
                      'OR max(length(ltrim(trunc(abs(v))::text, ''0''))) + max(min_scale(v)) > 38';
BEGIN
    -- The owner of a type could define a cast, which would then run as the owner of the table.
    IF v_cast IS NOT NULL AND p.atttypid >= 16384 THEN
        RETURN NULL;
    END IF;
    PERFORM coldfront._exists_as_owner(p.attrelid, v_values || ' HAVING count(v) > 0') WHERE v_cast IS NOT NULL;
    -- A vector is a list too, but no array.
    IF v_type ->> 'type' = 'list'
       AND (v_cast IS NOT NULL OR (SELECT typcategory = 'A' FROM pg_type WHERE oid = p.atttypid)) THEN
        IF coldfront._exists_as_owner(p.attrelid, v_values || ' WHERE array_ndims(v) > 1') THEN
            RETURN 'arrays with several dimensions';
        END IF;
        SELECT format('(SELECT unnest(v) FROM %s) AS e (v)', v_values), v_type -> 'element' INTO v_values, v_type;
    END IF;
    IF v_type #>> '{}' LIKE 'decimal%'
       AND coldfront._exists_as_owner(p.attrelid, format('(SELECT v::numeric FROM %s) AS n (v) %s', v_values, v_unfit))
    THEN
        RETURN 'NaN, infinities or numbers that need more than 38 digits';
    END IF;
    RETURN NULL;
EXCEPTION WHEN data_exception THEN
    RETURN format('values that cannot be cast to %s', coalesce(v_cast, 'its type'));
END
$$;

-- Says what the first export of a table would read, and names each column that needs a decision.
CREATE OR REPLACE FUNCTION coldfront._report_publishing_plan(p coldfront.publish_table) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table  regclass := coldfront._published_relation(p);
    v_others jsonb := (SELECT jsonb_object_agg(attname, NULL::text) FROM pg_attribute
                        WHERE attrelid = v_table AND attnum > 0 AND NOT attisdropped);
    v_column pg_attribute;
    v_plan   jsonb;
    v_found  text;
    v_hint   text;
BEGIN
    RAISE NOTICE 'coldfront: % would be published at %/%, from % of rows', v_table, p.url,
        coldfront._published_directory(p),
        (SELECT pg_size_pretty(sum(coalesce((SELECT heap_bytes + lake_bytes FROM coldfront.table_size(r)
                                              WHERE (coldfront._entry_of(r)).iceberg_table IS NOT NULL),
                                            pg_table_size(r))))
           FROM unnest(coldfront._relation_tree(v_table)) AS r);
    FOR v_column IN SELECT * FROM pg_attribute WHERE attrelid = v_table AND attnum > 0 AND NOT attisdropped
                       AND p.choices -> attname::text IS DISTINCT FROM 'null' ORDER BY attnum LOOP
        v_hint := format('Choose its type, or omit it, as in types => %L.',
                         jsonb_build_object(format('%s.%I', coldfront._published_name(p), v_column.attname), 'text'));
        BEGIN
            v_plan := coldfront._published_columns(v_table, p.choices || (v_others - v_column.attname::text)) -> 0;
        EXCEPTION WHEN feature_not_supported OR cannot_coerce THEN
            GET STACKED DIAGNOSTICS v_hint = PG_EXCEPTION_HINT;
            RAISE WARNING '%', SQLERRM USING HINT = v_hint;
            CONTINUE;
        END;
        v_found := coldfront._unfit_values(v_column, v_plan);
        IF v_found IS NOT NULL THEN
            RAISE WARNING 'coldfront: cannot publish column "%" of %, because it has %', v_column.attname, v_table,
                v_found USING HINT = v_hint;
        ELSIF v_plan -> 'is_unlimited' = 'true' THEN
            RAISE NOTICE 'coldfront: column "%" of % becomes a decimal with the largest scale in the data, and a '
                         'later value with a larger one exports the table again', v_column.attname, v_table
                USING HINT = replace(v_hint, '"text"', '"numeric(38,6)"');
        END IF;
    END LOOP;
END
$$;
