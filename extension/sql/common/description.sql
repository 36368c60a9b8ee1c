-- The kind, the names and the parts of a registered table. See extension/src/catalog/table.rs.

-- Describes an entry by the current system catalogs. A part that does not exist is NULL. The last two columns are for
-- tiering by rows.
CREATE OR REPLACE FUNCTION coldfront._table(
    p_entry coldfront.tiered_views, OUT kind text, OUT foreign_table regclass, OUT real_table regclass,
    OUT write_path text, OUT is_adopted boolean, OUT time_column text, OUT cutoff text)
    LANGUAGE c STABLE STRICT COST 100 AS 'MODULE_PATHNAME', 'coldfront_table';

-- Whether one of the extension's tables has a row. Unlike a query, this keeps no lock, so an event trigger can ask it
-- without any effect on the DDL of other tables.
CREATE OR REPLACE FUNCTION coldfront._has_own_rows(p_table regclass) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_has_own_rows_wrapper';

-- Returns decoupled, by_rows, by_partitions or read_only.
CREATE OR REPLACE FUNCTION coldfront._kind(p_entry coldfront.tiered_views) RETURNS text
    LANGUAGE sql STABLE AS 'SELECT (coldfront._table(p_entry)).kind';

-- Returns the registry entry of a relation, which for a cold partition is that of its tiered table, and for a base
-- table that of its view.
CREATE OR REPLACE FUNCTION coldfront._entry_of(p_relation regclass) RETURNS coldfront.tiered_views
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT v.*
      FROM pg_class AS c
      JOIN pg_namespace AS n ON n.oid = c.relnamespace,
           -- With OR, the registry would be scanned whole.
           LATERAL (SELECT * FROM coldfront.tiered_views WHERE schema_name = n.nspname AND table_name = c.relname
                    UNION ALL
                    SELECT * FROM coldfront.tiered_views
                     WHERE n.nspname = 'coldfront_base' AND foreign_table = c.relname) AS v
     WHERE c.oid IN (
               p_relation,
               (SELECT min(inhparent) FROM pg_inherits WHERE inhrelid = p_relation AND coldfront._is_real(p_relation)))
       AND (c.oid = p_relation OR NOT v.is_iceberg_only);
$$;

CREATE OR REPLACE FUNCTION coldfront._registered(p_schema text, p_table text, OUT entry coldfront.tiered_views)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    SELECT * INTO entry FROM coldfront.tiered_views WHERE schema_name = p_schema AND table_name = p_table;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: relation %.% is not registered', quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '42P01', HINT = 'Registered relations are listed in coldfront.tiered_views.';
    END IF;
END
$$;

-- Returns the qualified name of a foreign table, which need not exist.
CREATE OR REPLACE FUNCTION coldfront._cold_name(p_name text) RETURNS text
    LANGUAGE sql STABLE AS $$SELECT 'coldfront_cold.' OPERATOR(pg_catalog.||) pg_catalog.quote_ident(p_name)$$;

-- Raises an error if the foreign table does not exist.
CREATE OR REPLACE FUNCTION coldfront._foreign_table(p_name text) RETURNS regclass
    LANGUAGE sql STABLE AS 'SELECT coldfront._cold_name(p_name)::pg_catalog.regclass';

-- Returns the real table that an earlier release kept behind a view, or NULL. Its dumps and its saved definitions
-- create such base tables again. See legacy/conversion.sql.
CREATE OR REPLACE FUNCTION coldfront._base_table(p_foreign_table name) RETURNS regclass
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT to_regclass(format('coldfront_base.%I', p_foreign_table));
$$;

-- Whether a writable table is still a view of an earlier release.
CREATE OR REPLACE FUNCTION coldfront._awaits_conversion(p_entry coldfront.tiered_views) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace
                    WHERE n.nspname = p_entry.schema_name AND c.relname = p_entry.table_name AND c.relkind = 'v'
                      AND p_entry.is_writable);
$$;

CREATE OR REPLACE FUNCTION coldfront._require_converted(p_entry coldfront.tiered_views) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._awaits_conversion(p_entry) THEN
        RAISE EXCEPTION 'coldfront: table %.% of an earlier release has not been converted yet',
            p_entry.schema_name, p_entry.table_name
            USING ERRCODE = '55000',
                  HINT = 'Wait for the background worker, '
                         'or run CALL coldfront.convert_older_tables() when the restore has ended.';
    END IF;
END
$$;

-- Returns the delta of a foreign table, or NULL if it has no real table.
CREATE OR REPLACE FUNCTION coldfront._delta(p_foreign_table name) RETURNS regclass
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT to_regclass(format('coldfront_delta.%I', p_foreign_table));
$$;

-- Returns the real table whose cold rows a foreign table reads, or NULL.
CREATE OR REPLACE FUNCTION coldfront._heap_part(p_foreign_table name) RETURNS regclass
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT (coldfront._table(v)).real_table FROM coldfront.tiered_views AS v WHERE foreign_table = p_foreign_table;
$$;

CREATE OR REPLACE FUNCTION coldfront._write_path(p_foreign_table name) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(min((coldfront._table(v)).write_path), 'lake') FROM coldfront.tiered_views AS v
     WHERE foreign_table = p_foreign_table;
$$;

CREATE OR REPLACE FUNCTION coldfront._keeps_hot_rows(p_foreign_table name) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'by_rows' IN (SELECT coldfront._kind(v) FROM coldfront.tiered_views AS v WHERE foreign_table = $1);
$$;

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

-- Returns the Iceberg table that a cold foreign table reads.
CREATE OR REPLACE FUNCTION coldfront._ref_of(p_foreign regclass) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._table_ref(min(option_value) FILTER (WHERE option_name = 'namespace'),
                                min(option_value) FILTER (WHERE option_name = 'table_name'))
      FROM pg_foreign_table, pg_options_to_table(ftoptions) WHERE ftrelid = p_foreign;
$$;

-- Returns the table or view that an entry registers. Unlike to_regclass(), this needs no privilege on its schema.
CREATE OR REPLACE FUNCTION coldfront._view_of(p_entry coldfront.tiered_views) RETURNS regclass
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT c.oid
      FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace
     WHERE n.nspname = p_entry.schema_name AND c.relname = p_entry.table_name;
$$;

CREATE OR REPLACE FUNCTION coldfront._is_real(p_relation regclass) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM pg_class AS c JOIN pg_am AS m ON m.oid = c.relam
                    WHERE c.oid = p_relation AND c.relkind = 'r' AND m.amname = 'iceberg');
$$;

-- Returns the name of a table's foreign table. A restore and pg_upgrade can alter the table before the registry has it.
CREATE OR REPLACE FUNCTION coldfront._foreign_table_of(p_table regclass) RETURNS name
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(
        (SELECT foreign_table FROM coldfront.tiered_views WHERE (schema_name, table_name) = (n.nspname, c.relname)),
        (SELECT min(f.relname) FROM pg_foreign_table JOIN pg_class AS f ON f.oid = ftrelid
          WHERE (f.relnamespace, f.relowner) = ('coldfront_cold'::regnamespace, c.relowner)
            AND format('relation=%s.%s', n.nspname, c.relname) = ANY (ftoptions)
            AND f.relname NOT IN (SELECT foreign_table FROM coldfront.tiered_views)))
      FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace WHERE c.oid = p_table;
$$;

-- Returns the parts of a table: its foreign table, delta and base table, or its two tiers and its capture tables.
CREATE OR REPLACE FUNCTION coldfront._parts_of(p_table regclass) RETURNS SETOF regclass
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT part FROM coldfront._foreign_table_of(p_table) AS f (name), LATERAL (
        SELECT unnest(ARRAY[to_regclass(coldfront._cold_name(f.name)), coldfront._delta(f.name),
                            coldfront._base_table(f.name)])
        UNION ALL
        SELECT inhrelid FROM pg_inherits JOIN pg_partitioned_table ON partrelid = inhparent WHERE inhparent = p_table
        UNION ALL
        SELECT to_regclass('coldfront_archive.capture_' || a.attempt_id)
          FROM coldfront.archive_attempt AS a JOIN coldfront.tiered_views AS v USING (schema_name, table_name)
         WHERE v.foreign_table = f.name) AS p (part)
     WHERE f.name IS NOT NULL AND part IS NOT NULL;
$$;

-- Whether a table is a delta, or belongs to the extension.
CREATE OR REPLACE FUNCTION coldfront._is_own_storage(p_table oid) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT relnamespace = 'coldfront_delta'::regnamespace
           OR EXISTS (SELECT FROM pg_depend JOIN pg_extension AS e ON (refclassid, refobjid) = (e.tableoid, e.oid)
                       WHERE (classid, objid, deptype) = (c.tableoid, c.oid, 'e') AND extname = 'coldfront')
      FROM pg_class AS c WHERE c.oid = p_table;
$$;

-- Whether a restore that is still running has performed a step. NULL stands for any table or any step.
CREATE OR REPLACE FUNCTION coldfront._is_being_restored(p_ref text, p_step text DEFAULT NULL) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (
        SELECT FROM coldfront.restore_step AS s
         WHERE CASE WHEN s.iceberg_table <> p_ref OR s.step <> p_step THEN false ELSE s.session_key IN (
                   SELECT classid::bigint << 32 | objid::bigint FROM pg_locks
                    WHERE locktype = 'advisory' AND database = 0) END);
$$;
