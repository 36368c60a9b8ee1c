-- Creates, reads and drops rollups. See docs/internals/rollups.md.

-- The query is parsed with the caller's search path.
CREATE OR REPLACE PROCEDURE coldfront.create_rollup(name text, query text)
    LANGUAGE c AS 'MODULE_PATHNAME', 'create_rollup_wrapper';
COMMENT ON PROCEDURE coldfront.create_rollup IS
    'Creates a view that always equals an aggregate query, and computes only the buckets that have changed. The name '
    'may have a schema. Any role that owns the source can call it';

CREATE OR REPLACE FUNCTION coldfront._register_rollup(p_view oid, p_stored oid, p_source oid) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._remove_grants(p_stored);
    INSERT INTO coldfront.rollup_view (rollup, stored_table, source) VALUES (p_view, p_stored, p_source);
    UPDATE coldfront.rollup_view SET restore_state = NULL WHERE rollup = p_view;
    INSERT INTO coldfront.rollup_change VALUES (p_view, -9223372036854775808, 9223372036854775807, now());
$$;

CREATE OR REPLACE FUNCTION coldfront._unregister_rollup(p_view regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    DELETE FROM coldfront.rollup_view WHERE rollup = p_view;
    DELETE FROM coldfront.rollup_change WHERE rollup = p_view;
$$;

-- The views of rollups name the next two functions. This one returns NULL if all buckets are stored.
CREATE OR REPLACE FUNCTION coldfront._live_buckets(p_stored regclass) RETURNS bytea
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', 'coldfront_live_buckets';

CREATE OR REPLACE FUNCTION coldfront._in_buckets_cost(internal) RETURNS internal
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'coldfront_in_buckets_cost';

-- With its negative cost, it runs before any condition of a user, which therefore never sees a stale row.
CREATE OR REPLACE FUNCTION coldfront._in_buckets(p_bucket anyelement, p_buckets bytea) RETURNS boolean
    LANGUAGE c IMMUTABLE PARALLEL SAFE LEAKPROOF SUPPORT coldfront._in_buckets_cost
    AS 'MODULE_PATHNAME', 'coldfront_in_buckets';

-- Only the planner can call this. See extension/src/rollup/plan.rs.
CREATE OR REPLACE FUNCTION coldfront._rollup_rows() RETURNS SETOF record
    LANGUAGE c STABLE ROWS 100 AS 'MODULE_PATHNAME', 'coldfront_rollup_rows';

-- The planner adds this condition to the catalogs of statistics. See extension/src/rollup/access.rs.
CREATE OR REPLACE FUNCTION coldfront._shows_statistics(p_object oid, p_is_extended boolean) RETURNS boolean
    LANGUAGE c STABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '_shows_statistics_wrapper';

-- Once the view of a rollup has been replaced, its tables can be dropped without it. Their OIDs must not stay, because
-- they can belong to another role's tables after a restore.
CREATE OR REPLACE FUNCTION coldfront._forget_dropped_parts() RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._unregister_rollup(r.rollup) FROM coldfront.rollup_view AS r
     WHERE NOT EXISTS (SELECT FROM pg_class WHERE oid = r.stored_table);
    UPDATE coldfront.rollup_view AS r SET source = 0 WHERE NOT EXISTS (SELECT FROM pg_class WHERE oid = r.source);
$$;

CREATE OR REPLACE FUNCTION coldfront._used_relations(p_view oid) RETURNS oid[]
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT ARRAY(SELECT refobjid FROM pg_rewrite AS r
                   JOIN pg_depend ON (classid, objid, refclassid) = (r.tableoid, r.oid, 'pg_class'::regclass)
                  WHERE ev_class = p_view AND refobjid <> p_view);
$$;

-- Returns the labels of the rollups. A partial dump lacks coldfront.rollup_view, and its views would otherwise hide
-- their frozen buckets, and freeze no more. Those change from day to day, so a dump of the schema omits them.
-- As in _dumped_labels, the dump must have locked the stored table, with a privilege on it.
CREATE OR REPLACE FUNCTION coldfront._dumped_rollups(p_user oid) RETURNS TABLE (relation oid, label jsonb)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp SET bytea_output = hex SET quote_all_identifiers = off AS $$
    SELECT rollup::oid, jsonb_strip_nulls(
               CASE WHEN NOT coldfront._dump_has_data()
                    THEN jsonb_build_object('stored_table', stored_table, 'source', source)
                    WHEN restore_state = 'lacks_ranges' THEN to_jsonb(r) - 'rollup'
                    ELSE to_jsonb(r) - 'rollup' || '{"restore_state": "labeled"}' END || '{"kind": "rollup"}')
      FROM coldfront.rollup_view AS r
     WHERE ARRAY[stored_table, source]::oid[] <@ coldfront._used_relations(rollup)
       AND stored_table IN (SELECT relation FROM pg_locks WHERE pid = pg_backend_pid() AND locktype = 'relation')
       AND has_table_privilege(p_user, stored_table, 'SELECT, INSERT, UPDATE, DELETE, TRUNCATE');
$$;

-- Applies such a label. p_role is the restoring role, or NULL for an administrator. Anyone can write a label, so it
-- must give no more than create_rollup() would.
--
-- If a view relies on a primary key, pg_dump defines it after the rows. Its label meets a placeholder, which uses no
-- tables and may precede them. The result is false if the label has to wait for them.
CREATE OR REPLACE FUNCTION coldfront._restore_rollup(p_view regclass, p_label jsonb, p_role oid) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
DECLARE
    v_tables         oid[] := coldfront._used_relations(p_view);
    v_is_placeholder boolean := v_tables = '{}' AND EXISTS (SELECT FROM pg_class WHERE oid = p_view AND relkind = 'v');
    v_stored         oid;
    v_source         oid;
BEGIN
    IF v_is_placeholder THEN
        v_tables := ARRAY[to_regclass(p_label ->> 'stored_table'), to_regclass(p_label ->> 'source')];
    END IF;
    SELECT stored.oid, source.oid INTO v_stored, v_source
      FROM pg_class AS v, pg_class AS stored, pg_class AS source
     WHERE v.oid = p_view AND (v.relkind, v.relpersistence) = ('v', 'p')
       AND stored.oid = ANY (v_tables) AND source.oid = ANY (v_tables)
       AND (stored.relkind, stored.relpersistence) = ('r', 'p') AND source.oid::regclass::text = p_label ->> 'source'
       AND source.relkind IN ('r', 'p', 'v') AND source.relpersistence = 'p' AND source.oid <> stored.oid
       AND (p_role IS NULL OR (pg_has_role(p_role, source.relowner, 'USAGE') AND NOT source.relispartition
                               AND NOT EXISTS (SELECT FROM pg_inherits WHERE inhrelid = stored.oid)))
       AND NOT EXISTS (SELECT FROM pg_namespace
                        WHERE oid IN (stored.relnamespace, source.relnamespace)
                          AND nspname IN ('coldfront_archive', 'coldfront_base', 'coldfront_cold', 'coldfront_delta'))
       -- An existing table can have buckets that were frozen after the dump, which a refresh would delete.
       AND CASE WHEN stored.oid::regclass::text = p_label ->> 'stored_table' AND stored.relowner = v.relowner
                THEN pg_relation_size(stored.oid) = 0 END
       AND NOT EXISTS (SELECT FROM pg_index WHERE indrelid = stored.oid)
       -- Each writer follows the sources of all rollups, so they must form no cycle, whatever this snapshot misses.
       AND (source.relkind <> 'v' OR source.oid < v.oid)
       AND NOT EXISTS (SELECT FROM coldfront.rollup_view AS r
                        WHERE r.rollup = p_view OR r.stored_table = stored.oid
                           OR (r.source = p_view AND (source.relkind = 'v' OR NOT v_is_placeholder)));
    IF NOT FOUND AND v_is_placeholder THEN
        RETURN false;
    ELSIF NOT FOUND THEN
        RAISE WARNING 'coldfront: the label of % does not make it a rollup', p_view
            USING DETAIL = 'It is one already, its stored table is not new, or its tables have other names or owners.';
        RETURN true;
    END IF;
    -- The tables follow in an update, because _refuse_stray_parts cannot confirm those of a placeholder.
    INSERT INTO coldfront.rollup_view (rollup, stored_table, source) VALUES (p_view, p_view, 0);
    -- The lowest number is the key of NULL, and no bound.
    UPDATE coldfront.rollup_view
       SET stored_table = v_stored, source = v_source, frozen_ranges = (p_label ->> 'frozen_ranges')::bytea,
           frozen_below = nullif((p_label ->> 'frozen_below')::bigint, -9223372036854775808),
           frozen_until = nullif((p_label ->> 'frozen_until')::bigint, -9223372036854775808),
           restore_state = CASE WHEN p_label ->> 'restore_state' = 'labeled' THEN 'labeled' END
     WHERE rollup = p_view;
    RETURN true;
END
$$;

-- A dump of release 0.4.0 can have those OIDs as plain numbers, which name arbitrary tables of this database. Only a
-- view that has been replaced can lack its tables, so the tables that a view still uses are the right ones.
CREATE OR REPLACE FUNCTION coldfront._refuse_stray_parts() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_used  oid[] := coldfront._used_relations(NEW.rollup);
    v_known oid[];
BEGIN
    -- A dump of the whole database has both a label and a row for each rollup.
    DELETE FROM coldfront.rollup_view WHERE rollup = NEW.rollup RETURNING ARRAY[stored_table, source] INTO v_known;
    v_used := v_used || v_known;
    IF NEW.source <> ALL (v_used) AND NOT EXISTS (
           SELECT FROM pg_class AS v, pg_class AS s
            WHERE (v.oid, s.oid) = (NEW.rollup, NEW.source) AND pg_has_role(v.relowner, s.relowner, 'USAGE')) THEN
        NEW.source := 0;
    END IF;
    IF NEW.stored_table <> ALL (v_used || NEW.rollup::oid) AND NOT EXISTS (
           SELECT FROM pg_class AS v JOIN pg_class AS s USING (relowner, relnamespace)
            WHERE (v.oid, s.oid) = (NEW.rollup, NEW.stored_table) AND s.relname ~ '^_.*_stored\d*$') THEN
        RETURN NULL;
    END IF;
    IF NEW.restore_state IS DISTINCT FROM 'lacks_ranges' THEN
        NEW.restore_state := 'registered';
    END IF;
    RETURN NEW;
END
$$;
CREATE OR REPLACE TRIGGER refuse_stray_parts BEFORE INSERT ON coldfront.rollup_view
    FOR EACH ROW EXECUTE FUNCTION coldfront._refuse_stray_parts();
ALTER TABLE coldfront.rollup_view ENABLE ALWAYS TRIGGER refuse_stray_parts;

-- Drops the stored table with its view. A recorded dependency would not survive a dump.
CREATE OR REPLACE FUNCTION coldfront._on_rollup_drop() RETURNS event_trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_rollup coldfront.rollup_view;
BEGIN
    IF NOT coldfront._has_own_rows('coldfront.rollup_view') THEN
        RETURN;
    END IF;
    FOR v_rollup IN SELECT r.* FROM pg_event_trigger_dropped_objects() AS d
                      JOIN coldfront.rollup_view AS r ON d.object_type = 'view' AND r.rollup = d.objid LOOP
        PERFORM coldfront._keep_schema_names(), coldfront._unregister_rollup(v_rollup.rollup);
        IF EXISTS (SELECT FROM pg_class WHERE oid = v_rollup.stored_table) THEN
            PERFORM coldfront._ddl(v_rollup.stored_table, format('DROP TABLE %s', v_rollup.stored_table));
        END IF;
    END LOOP;
    IF EXISTS (SELECT FROM pg_event_trigger_dropped_objects() AS d
                 JOIN coldfront.rollup_view AS r ON d.objid IN (r.stored_table, r.source)) THEN
        PERFORM coldfront._forget_dropped_parts();
    END IF;
END
$$;

-- The state of a dropped rollup stays until the maintenance worker, which has to reset its metrics, calls this.
CREATE OR REPLACE FUNCTION coldfront._forget_dropped_rollups() RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH gone AS (DELETE FROM coldfront.rollup_state WHERE rollup NOT IN (SELECT rollup FROM coldfront.rollup_view)
                  RETURNING rollup),
         late AS (DELETE FROM coldfront.rollup_change WHERE rollup IN (TABLE gone))
    SELECT EXISTS (TABLE gone);
$$;

-- Gives the stored table the new owner and the new schema of its view.
CREATE OR REPLACE FUNCTION coldfront._on_rollup_change() RETURNS event_trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v record;
BEGIN
    IF NOT coldfront._has_own_rows('coldfront.rollup_view') THEN
        RETURN;
    END IF;
    -- After a restore's --disable-triggers, the rows with the frozen buckets would conflict with those of the labels.
    IF EXISTS (SELECT FROM pg_event_trigger_ddl_commands() AS c JOIN pg_trigger ON tgrelid = c.objid
                WHERE tgrelid = 'coldfront.rollup_view'::regclass AND tgname = 'refuse_stray_parts'
                  AND tgenabled <> 'A') THEN
        PERFORM coldfront._ddl(NULL, 'ALTER TABLE coldfront.rollup_view ENABLE ALWAYS TRIGGER refuse_stray_parts');
    END IF;
    PERFORM coldfront._keep_schema_names()
       FROM pg_event_trigger_ddl_commands() AS c JOIN coldfront.rollup_view AS r ON r.rollup = c.objid;
    FOR v IN SELECT r.stored_table, s.relname, nullif(w.relowner, s.relowner)::regrole AS owner,
                    (SELECT nspname FROM pg_namespace WHERE oid = nullif(w.relnamespace, s.relnamespace)) AS schema
               FROM pg_event_trigger_ddl_commands() AS c
               JOIN coldfront.rollup_view AS r ON c.object_type = 'view' AND r.rollup = c.objid
               JOIN pg_class AS w ON w.oid = r.rollup JOIN pg_class AS s ON s.oid = r.stored_table LOOP
        IF v.owner IS NOT NULL THEN
            PERFORM coldfront._ddl(v.stored_table, format('ALTER TABLE %s OWNER TO %s', v.stored_table, v.owner));
        END IF;
        IF v.schema IS NOT NULL THEN
            PERFORM coldfront._free_names(v.stored_table, v.schema);
            PERFORM coldfront._ddl(v.stored_table, format('ALTER TABLE %s SET SCHEMA %I', v.stored_table, v.schema));
        END IF;
    END LOOP;
END
$$;

-- Renames a table and its indexes if a schema has their names, as it may if it once had a rollup of the same name.
CREATE OR REPLACE FUNCTION coldfront._free_names(p_table regclass, p_schema name) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_statement text;
BEGIN
    FOR v_statement IN
        SELECT format('ALTER TABLE %s RENAME TO %I', oid::regclass, left(relname, 12) || '_' || oid) FROM pg_class
         WHERE (oid = p_table OR oid IN (SELECT indexrelid FROM pg_index WHERE indrelid = p_table))
           AND to_regclass(format('%I.%I', p_schema, relname)) IS NOT NULL
    LOOP
        PERFORM coldfront._ddl(p_table, v_statement);
    END LOOP;
END
$$;
