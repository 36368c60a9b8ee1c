-- Reports a heap table that has taken the name of a tiered table. A lifecycle goes with its table, so a migration that
-- drops or renames the table and creates it again would otherwise end its tiering unnoticed.

CREATE OR REPLACE FUNCTION coldfront._remember_lifecycle(p coldfront.partition_config) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    -- A name that has stayed unused for this long is not part of a migration.
    DELETE FROM coldfront.former_lifecycle
     WHERE ctid IN (SELECT ctid FROM coldfront.former_lifecycle
                     WHERE ended_at < now() - interval '30 days'
                       AND to_regclass(format('%I.%I', schema_name, table_name)) IS NULL
                       FOR UPDATE SKIP LOCKED);
    INSERT INTO coldfront.former_lifecycle (schema_name, table_name, time_column, lifecycle)
    SELECT p.schema_name, p.table_name,
           coalesce(p.time_column, (SELECT partition_column FROM coldfront.archive_watermark
                                     WHERE (schema_name, table_name) = (p.schema_name, p.table_name))),
           to_jsonb(p)
     WHERE p.hot_period IS NOT NULL
        ON CONFLICT (schema_name, table_name) DO UPDATE
       SET (time_column, lifecycle, ended_at, has_warned) = (excluded.time_column, excluded.lifecycle, now(), false);
$$;

-- DROP TABLE calls this while the table still has its lifecycle.
CREATE OR REPLACE FUNCTION coldfront._note_former_lifecycle(p_schema text, p_table text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._remember_lifecycle(p) FROM coldfront.partition_config AS p
     WHERE (schema_name, table_name) = (p_schema::name, p_table::name);
$$;

-- SECURITY DEFINER lets this write the notes. It only copies the row that its caller was allowed to change.
CREATE OR REPLACE FUNCTION coldfront._on_lifecycle_name() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF TG_OP = 'UPDATE' THEN
        PERFORM coldfront._remember_lifecycle(OLD);
    END IF;
    DELETE FROM coldfront.former_lifecycle WHERE (schema_name, table_name) = (NEW.schema_name, NEW.table_name);
    RETURN NULL;
END
$$;
CREATE OR REPLACE TRIGGER note_name AFTER INSERT OR UPDATE OF schema_name, table_name ON coldfront.partition_config
    FOR EACH ROW EXECUTE FUNCTION coldfront._on_lifecycle_name();

-- Returns the call that gives a table a former lifecycle, as far as the table has the same columns and partitioning.
CREATE OR REPLACE FUNCTION coldfront._retiering_call(p_table regclass, p coldfront.former_lifecycle) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('CALL coldfront.tier_table(%s);', concat_ws(
               ', ', quote_literal(p_table),
               'time_column => '
               || quote_literal(CASE WHEN a.attname IS NOT NULL THEN a.attname
                                     WHEN p.time_column IS NOT NULL OR c.relkind = 'r' THEN '<time column>' END),
               'hot_period => ' || quote_literal(l.hot_period),
               'retention_period => ' || quote_literal(l.retention_period),
               CASE WHEN a.attnum > 0 AND t.typcategory <> 'D' THEN 'time_unit => ' || quote_literal(l.id_scheme) END,
               CASE WHEN c.relkind = 'p' AND l.time_column IS NOT NULL THEN 'method => ''rows''' END,
               'period => ' || quote_literal(l.period),
               CASE WHEN c.relkind = 'p' AND l.makes_partitions THEN 'premake => ' || l.premake END,
               'sort_by => ' || quote_literal(nullif(array_to_string(keys, ', '), ''))))
      FROM pg_class AS c
      LEFT JOIN pg_attribute AS a ON (a.attrelid, a.attname) = (c.oid, p.time_column)
      LEFT JOIN pg_type AS t ON t.oid = a.atttypid,
           jsonb_populate_record(NULL::coldfront.partition_config, p.lifecycle) AS l,
           coldfront._layout_terms(to_jsonb(l.sort_by), ARRAY(SELECT name::text FROM coldfront._columns(p_table)), true)
           AS keys
     WHERE c.oid = p_table;
$$;

CREATE OR REPLACE FUNCTION coldfront._replaced_tables()
    RETURNS TABLE (schema_name name, table_name name, problem text, remedy text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT schema_name, table_name,
           format('%s has replaced a tiered table but is not tiered; if that is intended, call '
                  'coldfront.forget_tiering(%1$L)', c.oid::regclass),
           coldfront._retiering_call(c.oid, f)
      FROM coldfront.former_lifecycle AS f
      JOIN pg_namespace AS n ON n.nspname = f.schema_name
      JOIN pg_class AS c ON (c.relnamespace, c.relname) = (n.oid, f.table_name)
      LEFT JOIN pg_am AS m ON m.oid = c.relam
     WHERE c.relkind IN ('r', 'p') AND m.amname IS DISTINCT FROM 'iceberg' AND NOT c.relispartition
     ORDER BY 1, 2;
$$;

CREATE OR REPLACE FUNCTION coldfront._check_tiering() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'warning', problem, remedy FROM coldfront._replaced_tables()
     WHERE coldfront._is_shown(schema_name, table_name)
    UNION ALL
    SELECT 'error', format('%s. %s', s.problem, s.hint),
           format('DELETE FROM coldfront.partition_config WHERE (schema_name, table_name) = (%L, %L);',
                  schema_name, table_name)
      FROM coldfront.partition_config, coldfront._describe_stray_lifecycle(schema_name, table_name) AS s
     WHERE coldfront._is_stray_lifecycle(schema_name, table_name) AND coldfront._ordinary_caller() IS NULL;
$$;

-- Warns once, in the statement that gives a table such a name. SECURITY DEFINER lets it use the notes. It reports only
-- on the tables of that statement, and runs no code that a user defined.
CREATE OR REPLACE FUNCTION coldfront._warn_of_replaced_table() RETURNS event_trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table record;
BEGIN
    -- A restore, which does not check function bodies, tiers the table with a later statement.
    IF current_setting('check_function_bodies') = 'off'
       OR NOT coldfront._has_own_rows('coldfront.former_lifecycle') THEN
        RETURN;
    ELSIF NOT EXISTS (SELECT FROM coldfront.former_lifecycle WHERE NOT has_warned) THEN
        RETURN;
    END IF;
    FOR v_table IN
        UPDATE coldfront.former_lifecycle AS f SET has_warned = true
          FROM pg_event_trigger_ddl_commands() AS d
          JOIN pg_class AS c ON (c.tableoid, c.oid) = (d.classid, d.objid)
          JOIN coldfront._replaced_tables() AS r ON (r.schema_name, r.table_name) = (d.schema_name, c.relname)
         WHERE (f.schema_name, f.table_name) = (r.schema_name, r.table_name) AND NOT f.has_warned
           -- The table that is being dropped can be altered on the way.
           AND (f.schema_name, f.table_name) NOT IN (SELECT schema_name, table_name FROM coldfront.partition_config)
        RETURNING r.problem, r.remedy
    LOOP
        RAISE WARNING 'coldfront: %', v_table.problem USING HINT = format('To tier it, run %s', v_table.remedy);
    END LOOP;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._do_forget_tiering(p_relation regclass) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    DELETE FROM coldfront.former_lifecycle USING pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace
     WHERE c.oid = p_relation AND (schema_name, table_name) = (n.nspname, c.relname);
    RETURN FOUND;
END
$$;

-- See common/owner_calls.sql.
CREATE OR REPLACE FUNCTION coldfront.forget_tiering(p_relation regclass) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'coldfront_owner_call';
COMMENT ON FUNCTION coldfront.forget_tiering IS
    'Ends the report that a table has replaced a tiered table, and returns whether there was one';
