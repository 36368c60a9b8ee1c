-- What pg_dump reads in place of PostgreSQL's catalogs. A table with cold rows appears as a heap table with all its
-- rows and a label, from which dumps/restore_labels.sql tiers it again. The relations that are only its parts do
-- not appear. extension/src/dump/dump_catalogs.rs calls these functions as a superuser, for the role p_user.
-- See docs/internals/dumps.md.

-- Whether the view of a read-only table has nothing that a table of its name could not have.
CREATE OR REPLACE FUNCTION coldfront._is_plain_view(p_view regclass, p_cold regclass) RETURNS boolean
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT NOT (EXISTS (SELECT FROM pg_class WHERE oid = p_view AND reloptions <> '{}')
                OR EXISTS (SELECT FROM pg_rewrite WHERE ev_class IN (p_view, p_cold) AND rulename <> '_RETURN')
                OR EXISTS (SELECT FROM pg_trigger JOIN pg_proc AS f ON f.oid = tgfoid
                            WHERE tgrelid IN (p_view, p_cold) AND f.pronamespace <> 'coldfront'::regnamespace)
                OR EXISTS (SELECT name FROM coldfront._columns(p_view)
                           EXCEPT SELECT name FROM coldfront._columns(p_cold))
                OR EXISTS (SELECT FROM pg_statistic_ext WHERE stxrelid = p_cold));
$$;

-- Whether another view or a function uses a part of a table, which a dump then has to create. A partial dump of
-- such a table fails. Any role can mention a part, so only an object whose owner may read it counts.
CREATE OR REPLACE FUNCTION coldfront._has_used_parts(p_table oid, p_parts oid[]) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (
        SELECT FROM pg_depend AS d,
                    LATERAL (SELECT c.relowner, c.relnamespace
                               FROM pg_rewrite AS r JOIN pg_class AS c ON c.oid = r.ev_class
                              WHERE d.classid = 'pg_rewrite'::regclass AND r.oid = d.objid AND c.oid <> p_table
                             UNION ALL
                             SELECT proowner, pronamespace FROM pg_proc
                              WHERE d.classid = 'pg_proc'::regclass AND oid = d.objid) AS u (owner, schema)
         WHERE refclassid = 'pg_class'::regclass AND refobjid = ANY (p_parts)
           AND has_any_column_privilege(u.owner, refobjid, 'SELECT') AND NOT pg_is_other_temp_schema(u.schema));
$$;

-- Returns how a dump has a table:
--   table      as a heap table with all rows;
--   parts      as its parts, with the cold rows in coldfront.dumped_rows;
--   reference  as its parts, which refer to the Iceberg table.
CREATE OR REPLACE FUNCTION coldfront._dump_form(p_entry coldfront.tiered_views, p_user oid) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE
               WHEN NOT nullif(setting, 'auto')::boolean OR c.oid IS NULL OR t.foreign_table IS NULL THEN 'reference'
               WHEN coldfront._has_used_parts(c.oid, ARRAY[t.foreign_table]::oid[]) THEN 'parts'
               WHEN c.relkind <> 'v' AND t.real_table IS NOT NULL THEN 'table'
               WHEN t.kind = 'read_only' AND coldfront._is_plain_view(c.oid, t.foreign_table) THEN 'table'
               ELSE 'parts'
           END
      FROM current_setting('coldfront.dump_cold_rows') AS setting, coldfront._table(p_entry) AS t
      LEFT JOIN pg_class AS c ON c.oid = coldfront._view_of(p_entry);
$$;

-- Returns the tables that a dump has as heap tables. Their columns and constraints are those of the source.
CREATE OR REPLACE FUNCTION coldfront._tables_in_dump(p_user oid)
    RETURNS TABLE (entry coldfront.tiered_views, relation oid, is_view boolean, source oid, parts oid[])
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT v, c.oid, c.relkind = 'v', coalesce(t.real_table, t.foreign_table)::oid,
           array_remove(ARRAY[t.foreign_table, coldfront._delta(v.foreign_table)]::oid[], NULL)
      FROM coldfront.tiered_views AS v, coldfront._table(v) AS t, pg_class AS c
     WHERE c.oid = coldfront._view_of(v) AND coldfront._dump_form(v, p_user) = 'table';
$$;

-- Returns the properties of an Iceberg table that say how its files are written. The others describe the original.
CREATE OR REPLACE FUNCTION coldfront._portable_properties(p_properties jsonb) RETURNS jsonb
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_object_agg(key, value), '{}') FROM jsonb_each_text(p_properties)
     WHERE key ~ '^(write\.(delete|update|merge)\.mode|write\.target-file-size-bytes|coldfront\.indexed-columns)$'
        OR key ~ '^(comment$|(write\.parquet|history\.expire|coldfront\.parquet)\.)';
$$;

-- Returns what only the Iceberg metadata knows of a table. It affects speed and not results, so a dump of the schema
-- does without it if the lake is out of reach. A dump of the rows then fails anyway.
CREATE OR REPLACE FUNCTION coldfront._dumped_storage(p_entry coldfront.tiered_views) RETURNS jsonb
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN jsonb_build_object(
        'layout', coldfront._dumped_layout(p_entry.foreign_table),
        'properties',
        -- A restore writes the rows before it creates the indexes, for which their files need small pages.
        CASE WHEN EXISTS (SELECT FROM pg_index WHERE indrelid = (coldfront._table(p_entry)).real_table)
             THEN jsonb '{"coldfront.parquet.small-pages": "true"}' ELSE '{}' END
        || coldfront._portable_properties(coldfront._describe_lake_table(p_entry.iceberg_table) -> 'properties'));
EXCEPTION WHEN OTHERS THEN
    RAISE WARNING 'coldfront: could not dump the partitioning and sort order of %: %',
        coldfront._view_of(p_entry), SQLERRM;
    RETURN '{}';
END
$$;

CREATE OR REPLACE FUNCTION coldfront._dump_has_data() RETURNS boolean
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', '_dump_has_data_wrapper';

-- Returns the part of a label that says which rows of a table that is tiered by rows are hot. A dump of the schema
-- alone must not change from day to day. It has only the rule or, without a time column, keeps all rows hot.
CREATE OR REPLACE FUNCTION coldfront._dumped_division(p_table oid, p_column text, p_cutoff text) RETURNS jsonb
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN p_column = 'xmin'
                    -- Transaction IDs mean nothing to another cluster, so a number of rows takes their place.
                    THEN jsonb_build_object(
                             'cutoff', '0',
                             'hot_rows', CASE WHEN c.hot_period = '0' THEN NULL
                                              WHEN NOT coldfront._dump_has_data() THEN 9223372036854775807
                                              ELSE (SELECT sum(rows)::bigint
                                                      FROM coldfront._sample_writes(p_table, 300)) END)
                WHEN coldfront._dump_has_data() OR c.time_column IS DISTINCT FROM p_column
                    THEN jsonb_build_object('cutoff', p_cutoff)
                ELSE jsonb_build_object('cutoff_rule', jsonb_build_object(
                         'hot_period', c.hot_period, 'period', c.period, 'id_scheme', c.id_scheme,
                         'id_epoch', c.id_epoch)) END
      FROM coldfront._row_lifecycle(p_table) AS c;
$$;

-- Whether a table has a partitioned index or, with p_keys_count, a key.
CREATE OR REPLACE FUNCTION coldfront._has_awaited_index(p_table oid, p_keys_count boolean) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM pg_index JOIN pg_class AS i ON i.oid = indexrelid
                    WHERE indrelid = p_table AND indisvalid AND (i.relkind = 'I' OR (indisunique AND p_keys_count)));
$$;

-- Returns the labels of the tables that pg_dump has locked, so that a partial dump does not reach the lake for others.
-- Any role can lock any table by preparing a statement, so it must also have a privilege that LOCK TABLE requires.
CREATE OR REPLACE FUNCTION coldfront._dumped_labels(p_user oid) RETURNS TABLE (relation oid, label jsonb)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH locked AS MATERIALIZED (
        SELECT c.oid, n.nspname AS schema_name, c.relname AS table_name
          FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace
         WHERE c.oid IN (SELECT relation FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'relation')
           AND has_table_privilege(p_user, c.oid, 'SELECT, INSERT, UPDATE, DELETE, TRUNCATE'))
    SELECT l.oid, jsonb_strip_nulls(
               jsonb_build_object(
                   'kind', CASE t.kind WHEN 'read_only' THEN 'decoupled' ELSE t.kind END,
                   'hot_table', (d.entry).hot_table,
                   'write_path', nullif(t.write_path, 'wal'),
                   'time_column', coalesce(w.partition_column, t.time_column),
                   'cutoff', coalesce(w.cutoff, CASE WHEN t.kind <> 'by_rows' THEN t.cutoff END),
                   'archived_partitions', w.archived_partitions, 'has_all_names', nullif(w.has_all_names, false),
                   'lifecycle', to_jsonb(p) - '{schema_name,table_name,created_at}'::text[],
                   'has_indexes', nullif(p.period IS NOT NULL AND coldfront._has_awaited_index(
                       l.oid, p.retention_period IS NOT NULL
                              AND EXISTS (SELECT FROM pg_constraint WHERE confrelid = l.oid)), false),
                   'maintenance', to_jsonb(m) - '{schema_name,table_name}'::text[],
                   'vectors', coldfront._describe_vectors(d.entry) -> 'config', 'time_travel', g.roles)
               || CASE t.kind WHEN 'by_rows' THEN coldfront._dumped_division(l.oid, t.time_column, t.cutoff)
                              ELSE '{}' END
               || CASE WHEN d.relation IS NULL THEN '{}' ELSE coldfront._dumped_storage(d.entry) END)
      FROM locked AS l
      LEFT JOIN (SELECT * FROM coldfront.partition_config
                  WHERE NOT coldfront._is_stray_lifecycle(schema_name, table_name)) AS p USING (schema_name, table_name)
      LEFT JOIN coldfront.archive_watermark AS w USING (schema_name, table_name)
      LEFT JOIN coldfront.maintenance_config AS m USING (schema_name, table_name)
      LEFT JOIN coldfront.tiered_views AS v USING (schema_name, table_name)
      LEFT JOIN (coldfront._tables_in_dump(p_user) AS d CROSS JOIN coldfront._table(d.entry) AS t)
        ON d.relation = l.oid
      LEFT JOIN (SELECT relation, jsonb_agg(coalesce(rolname, 'public') ORDER BY rolname) AS roles
                   FROM coldfront.time_travel_grant LEFT JOIN pg_roles AS r ON r.oid = grantee
                  WHERE rolname IS NOT NULL OR grantee::oid = 0 GROUP BY relation) AS g ON g.relation = l.oid
     WHERE d.relation IS NOT NULL OR (v.iceberg_table IS NULL AND (p.period IS NOT NULL OR g.roles IS NOT NULL));
$$;

-- Returns the extension's tables that a dump includes, with their conditions. They describe only the tables that it has
-- as parts. An empty table is left out, so that a role can dump and restore a database without privileges on it.
CREATE OR REPLACE FUNCTION coldfront._dumped_configuration(p_user oid, OUT tables oid[], OUT conditions text[])
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_refs     text[] := ARRAY(SELECT iceberg_table FROM coldfront.tiered_views AS v
                                WHERE coldfront._dump_form(v, p_user) <> 'table');
    v_omitted  text[] := ARRAY(SELECT array_to_json(parse_ident(ref))::text
                                 FROM (SELECT iceberg_table FROM coldfront.tiered_views
                                       UNION SELECT stored_as FROM coldfront.kept_table) AS known (ref)
                                WHERE ref <> ALL (v_refs));
    v_table    record;
    v_has_rows boolean;
BEGIN
    FOR v_table IN
        SELECT c.oid, c.relname, CASE
            WHEN c.relname IN ('tiered_views', 'lake_state', 'lake_token', 'joint_commit')
                THEN format('%s iceberg_table = ANY (%L)', coalesce(nullif(condition, '') || ' AND', 'WHERE'), v_refs)
            WHEN c.relname IN ('partition_config', 'archive_watermark', 'maintenance_config', 'vector_config')
                THEN format('WHERE (schema_name, table_name) IN (SELECT schema_name, table_name '
                            'FROM coldfront.tiered_views WHERE iceberg_table = ANY (%L))',
                            -- A restore would bind a stray lifecycle to the table that has its name.
                            ARRAY(SELECT iceberg_table FROM coldfront.tiered_views
                                   WHERE iceberg_table = ANY (v_refs)
                                     AND NOT (c.relname = 'partition_config'
                                              AND coldfront._is_stray_lifecycle(schema_name, table_name))))
            WHEN c.relname = 'iceberg_tables'
                THEN format('WHERE array_to_json(ARRAY[catalog_name, table_namespace, table_name])::text <> ALL (%L)',
                            v_omitted)
            WHEN c.relname = 'time_travel_grant'
                THEN format('%s AND relation::oid = ANY (%L)', condition,
                            ARRAY(SELECT coldfront._view_of(v)::oid FROM coldfront.tiered_views AS v
                                   WHERE iceberg_table = ANY (v_refs)) || 0::oid)
            -- The restore of a table creates its namespace.
            WHEN c.relname = 'iceberg_namespace_properties'
                THEN format($c$WHERE property_key <> 'exists' OR namespace <> ALL (%L)$c$,
                            ARRAY(SELECT DISTINCT name::json ->> 1 FROM unnest(v_omitted) AS name))
            WHEN c.relname = 'kept_table' THEN 'WHERE false'
            ELSE condition END AS condition
          FROM pg_extension AS e, unnest(e.extconfig, e.extcondition) AS u (member, condition), pg_class AS c
         WHERE e.extname = 'coldfront' AND c.oid = member AND has_table_privilege(p_user, c.oid, 'SELECT')
           AND has_schema_privilege(p_user, c.relnamespace, 'USAGE')
           AND (relname <> 'dumped_location'
                OR has_function_privilege(p_user, 'coldfront._dumped_locations()', 'EXECUTE'))
    LOOP
        IF v_table.relname = 'dumped_rows' THEN
            v_has_rows := 'parts' IN (SELECT coldfront._dump_form(v, p_user) FROM coldfront.tiered_views AS v);
        ELSE
            EXECUTE format('SELECT EXISTS (SELECT * FROM %s %s)', v_table.oid::regclass, v_table.condition)
               INTO v_has_rows;
        END IF;
        IF v_has_rows THEN
            tables := tables || v_table.oid;
            conditions := conditions || v_table.condition;
        END IF;
    END LOOP;
END
$$;

-- Returns a query on a catalog, whose alias is c. p_values has the expressions that replace some of its columns.
CREATE OR REPLACE FUNCTION coldfront._catalog_query(p_catalog regclass, p_values jsonb, p_clauses text) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('SELECT c.tableoid, %s FROM pg_catalog.%s AS c %s',
                  string_agg(format('%s AS %I', coalesce(p_values ->> attname, format('c.%I', attname)), attname),
                             ', ' ORDER BY attnum), p_catalog, p_clauses)
      FROM pg_attribute WHERE attrelid = p_catalog AND attnum > 0;
$$;

-- Returns the query that replaces pg_class.
CREATE OR REPLACE FUNCTION coldfront._relations_in_dump(p_user oid) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH dumped AS MATERIALIZED (SELECT * FROM coldfront._tables_in_dump(p_user)),
    hidden AS (SELECT unnest(parts) AS oid FROM dumped
               UNION ALL
               SELECT oid FROM pg_class WHERE relnamespace = 'coldfront_archive'::regnamespace)
    SELECT coldfront._catalog_query('pg_class', jsonb_build_object(
               'relkind', $e$CASE WHEN s.oid <> c.oid THEN 'r' ELSE c.relkind END$e$,
               'relam', format('CASE WHEN s.oid IS NULL THEN c.relam ELSE %s END',
                               (SELECT oid FROM pg_am WHERE amname = 'heap')),
               'reloptions', $e$CASE WHEN s.oid IS NULL THEN c.reloptions
                                     ELSE array_remove(s.reloptions, 'has_cold_rows=true') END$e$,
               'relchecks', 'coalesce(s.relchecks, c.relchecks)',
               'relreplident', $e$CASE WHEN s.oid <> c.oid THEN 'd' ELSE c.relreplident END$e$),
               format('LEFT JOIN unnest(%L::oid[], %L::oid[]) AS d (relation, source) ON d.relation = c.oid '
                      'LEFT JOIN pg_catalog.pg_class AS s ON s.oid = d.source WHERE c.oid <> ALL (%L)',
                      -- A cold partition is its own source.
                      array_agg(CASE WHEN is_view THEN relation ELSE source END), array_agg(source),
                      ARRAY(SELECT oid FROM hidden
                            UNION ALL
                            SELECT objid FROM pg_depend
                             WHERE (classid, refclassid, deptype) = ('pg_class'::regclass, 'pg_class'::regclass, 'i')
                               AND refobjid IN (SELECT oid FROM hidden))))
      FROM dumped HAVING count(*) > 0;
$$;

-- Returns the query that replaces pg_class while pg_dump resolves a pattern such as events*. The tiers _events and
-- _events_cold have a second name each, so that the pattern selects the rows that it selected before the tiering. The
-- query runs with the user's search path.
CREATE OR REPLACE FUNCTION coldfront._relations_for_patterns(p_user oid) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
    SELECT coldfront._catalog_query('pg_class', '{}', 'UNION ALL ')
           || coldfront._catalog_query('pg_class', '{"relname": "a.name"}', format(
                  'JOIN ROWS FROM (pg_catalog.unnest(%L::pg_catalog.oid[]), pg_catalog.unnest(%L::pg_catalog.name[])) '
                  'AS a (tier, name) ON a.tier OPERATOR(pg_catalog.=) c.oid',
                  array_agg(i.inhrelid),
                  array_agg(concat((d.entry).table_name, CASE WHEN i.inhrelid = d.source THEN '_cold' END))))
      FROM coldfront._tables_in_dump(p_user) AS d JOIN pg_inherits AS i ON i.inhparent = d.relation
     WHERE (d.entry).hot_table IS NOT NULL HAVING count(*) > 0;
$$;

-- Returns the query that replaces a catalog of the columns and rules of read-only tables, which are views.
CREATE OR REPLACE FUNCTION coldfront._views_in_dump(p_catalog name, p_user oid) RETURNS text
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_views   oid[];
    v_sources oid[];
    -- The columns of a view have the names of those of its source, but not always their numbers.
    v_number  text := '(SELECT v.attnum FROM pg_catalog.pg_attribute AS s, pg_catalog.pg_attribute AS v '
                      'WHERE (s.attrelid, s.attnum, v.attrelid, v.attname) = (d.source, %s, d.view, s.attname))';
    v_pairs   text;
BEGIN
    SELECT array_agg(relation), array_agg(source) INTO v_views, v_sources
      FROM coldfront._tables_in_dump(p_user) WHERE is_view;
    v_pairs := format('LEFT JOIN unnest(%L::oid[], %L::oid[]) AS d (view, source)', v_views, v_sources);
    RETURN CASE
        WHEN v_views IS NULL THEN NULL
        WHEN p_catalog = 'pg_rewrite' THEN
            coldfront._catalog_query('pg_rewrite', '{}', format('WHERE c.ev_class <> ALL (%L)', v_views || v_sources))
        WHEN p_catalog = 'pg_attribute' THEN
            coldfront._catalog_query(
                'pg_attribute',
                (SELECT jsonb_object_agg(name, format('coalesce(s.%1$s, c.%1$s)', name))
                   FROM unnest('{attnotnull, atthasdef, attgenerated, attstattarget, attoptions, attstorage, '
                               'attcompression}'::text[]) AS name),
                v_pairs || ' ON d.view = c.attrelid LEFT JOIN pg_catalog.pg_attribute AS s '
                           'ON (s.attrelid, s.attname) = (d.source, c.attname)')
        WHEN p_catalog = 'pg_attrdef' THEN
            coldfront._catalog_query(
                'pg_attrdef',
                jsonb_build_object('adrelid', 'coalesce(d.view, c.adrelid)',
                                   'adnum', format('coalesce(%s, c.adnum)', format(v_number, 'c.adnum'))),
                v_pairs || format(' ON d.source = c.adrelid WHERE c.adrelid <> ALL (%L)', v_views))
        WHEN p_catalog = 'pg_constraint' THEN
            coldfront._catalog_query(
                'pg_constraint',
                jsonb_build_object('conrelid', 'coalesce(d.view, c.conrelid)',
                                   'conkey', format('CASE WHEN d.view IS NULL THEN c.conkey ELSE ARRAY[%s] END',
                                                    format(v_number, 'c.conkey[1]'))),
                v_pairs || ' ON d.source = c.conrelid')
    END;
END
$$;

-- Returns the query that pg_dump reads in place of a catalog, or NULL if it reads the catalog itself.
CREATE OR REPLACE FUNCTION coldfront._catalog_in_dump(p_catalog name, p_user oid) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
BEGIN
    CASE p_catalog
    WHEN 'pg_class' THEN
        RETURN coldfront._relations_in_dump(p_user);
    WHEN 'pg_attribute', 'pg_attrdef', 'pg_constraint', 'pg_rewrite' THEN
        RETURN coldfront._views_in_dump(p_catalog, p_user);
    WHEN 'pg_extension' THEN
        RETURN (SELECT coldfront._catalog_query('pg_extension', jsonb_build_object(
                    'extconfig', format($e$CASE c.extname WHEN 'coldfront' THEN %L ELSE c.extconfig END$e$, tables),
                    'extcondition',
                    format($e$CASE c.extname WHEN 'coldfront' THEN %L ELSE c.extcondition END$e$, conditions)), '')
                  FROM coldfront._dumped_configuration(p_user));
    WHEN 'pg_seclabel', 'pg_seclabels' THEN
        RETURN (SELECT format('SELECT label, provider, classoid, objoid, objsubid FROM pg_catalog.%I UNION ALL '
                              'SELECT label, %L, class, object, 0 FROM unnest(%L::oid[], %L::oid[], %L::text[]) '
                              'AS l (class, object, label)',
                              p_catalog, 'coldfront', array_agg(class::oid), array_agg(object), array_agg(label))
                  FROM (SELECT 'pg_class'::regclass, relation, label::text FROM coldfront._dumped_labels(p_user)
                        UNION ALL
                        SELECT 'pg_class', relation, label::text FROM coldfront._dumped_rollups(p_user))
                       AS l (class, object, label) HAVING count(*) > 0);
    -- These two hide how a running archive pass captures changes.
    WHEN 'pg_proc' THEN
        RETURN (SELECT coldfront._catalog_query('pg_proc', '{}', format('WHERE c.oid <> ALL (%L)', array_agg(oid)))
                  FROM pg_proc WHERE pronamespace = 'coldfront_archive'::regnamespace HAVING count(*) > 0);
    WHEN 'pg_trigger' THEN
        RETURN (SELECT coldfront._catalog_query('pg_trigger', '{}',
                                                format('WHERE c.tgfoid <> ALL (%L)', array_agg(oid)))
                  FROM pg_proc WHERE pronamespace = 'coldfront_archive'::regnamespace HAVING count(*) > 0);
    END CASE;
END
$$;

-- Whether a dump has all rows of a relation as its own data.
CREATE OR REPLACE FUNCTION coldfront._has_all_rows_in_dump(p_relation regclass, p_user oid) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT e.iceberg_table IS NOT NULL AND coldfront._dump_form(e, p_user) = 'table'
      FROM coldfront._entry_of(p_relation) AS e;
$$;

-- Returns the foreign tables whose rows a dump has in coldfront.dumped_rows, as an array literal.
CREATE OR REPLACE FUNCTION coldfront._parts_with_rows(p_user oid) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT quote_literal(ARRAY(SELECT foreign_table FROM coldfront.tiered_views AS v
                                WHERE coldfront._dump_form(v, p_user) = 'parts'));
$$;

-- Warns of each table to whose rows a dump only refers.
CREATE OR REPLACE FUNCTION coldfront._warn_of_incomplete_dump(p_user oid) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name text;
BEGIN
    FOR v_name IN SELECT format('%I.%I', schema_name, table_name) FROM coldfront.tiered_views AS e
                   WHERE coldfront._dump_form(e, p_user) = 'reference' ORDER BY 1 LOOP
        RAISE WARNING 'coldfront: a dump only refers to the rows that % has in Iceberg', v_name
            USING HINT = 'To include them, run pg_dump with PGOPTIONS=''-c coldfront.dump_cold_rows=on''.';
    END LOOP;
END
$$;
