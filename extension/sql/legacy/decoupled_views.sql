-- Up to release 0.2.0, a decoupled table was a view over a foreign table with all defaults and constraints. Such views
-- come from an update, from an older dump, and from the definitions that release 0.3.0 saved for undrop_table().

-- Lists the views that still select from a foreign table although they may be written.
CREATE OR REPLACE FUNCTION coldfront._views_left() RETURNS SETOF coldfront.tiered_views
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT v.*
      FROM coldfront.tiered_views AS v
      JOIN pg_class AS c ON c.oid = coldfront._view_of(v)
     WHERE c.relkind = 'v' AND is_writable AND coldfront._base_table(foreign_table) IS NULL
     ORDER BY schema_name, table_name;
$$;

-- An update of the extension would make a new table one of its members, which dumps leave out.
CREATE OR REPLACE FUNCTION coldfront._leave_extension(p_table regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    DELETE FROM pg_depend
     WHERE (classid, deptype) = ('pg_class'::regclass, 'e')
       AND (objid = p_table
            OR objid IN (
                SELECT objid FROM pg_depend WHERE (classid, refobjid, deptype) = ('pg_class'::regclass, p_table, 'i')));
    DELETE FROM pg_depend USING pg_type AS t
     WHERE (classid, deptype) = ('pg_type'::regclass, 'e') AND objid IN (t.oid, t.typarray) AND t.typrelid = p_table;
    DELETE FROM pg_init_privs WHERE (classoid, objoid) = ('pg_class'::regclass, p_table);
$$;

-- Gives a new real table its delta. Up to release 0.2.0, a view on the write path "wal" had a delta with whole rows,
-- which move to the table, and a view on the path "lake" had none.
CREATE OR REPLACE FUNCTION coldfront._replace_delta(p_entry coldfront.tiered_views, p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_former regclass := coldfront._delta(p_entry.foreign_table);
BEGIN
    PERFORM coldfront._unguarded(p_table,
                                 format('ALTER TABLE %s RENAME TO %I', v_former, 'coldfront_' || v_former::oid))
      WHERE v_former IS NOT NULL;
    PERFORM coldfront._create_stubs(p_table);
    IF v_former IS NULL THEN
        PERFORM coldfront._mark_write_path(p_entry.foreign_table, 'lake');
    ELSE
        PERFORM coldfront._adopt_delta(p_table, v_former);
        PERFORM setval(pg_get_serial_sequence(coldfront._delta(p_entry.foreign_table)::text, 'rowid'), last)
           FROM pg_sequence_last_value(pg_get_serial_sequence(v_former::text, 'rowid')) AS last WHERE last IS NOT NULL;
        PERFORM coldfront._unguarded(p_table, format('DROP TABLE %s', v_former));
        -- An older snapshot would not see the undrained rows.
        PERFORM coldfront._note_cutover(p_entry.iceberg_table, pg_current_xact_id()::xid::text::bigint);
    END IF;
    PERFORM coldfront._leave_extension(coldfront._delta(p_entry.foreign_table));
END
$$;

-- Gives the view of a writable decoupled table its base table, unless it has one. The foreign table becomes that table,
-- with its OID and its definition, and a new one takes its name. The DDL guards must be suspended.
CREATE OR REPLACE FUNCTION coldfront._add_base_table(p_view regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning
    SET default_tablespace = '' AS $$
DECLARE
    v_entry coldfront.tiered_views := coldfront._entry_of(p_view);
    v_name  text := coldfront._cold_name(v_entry.foreign_table);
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
    IF NOT EXISTS (SELECT FROM pg_rewrite AS r JOIN pg_depend ON (classid, objid) = (r.tableoid, r.oid)
                    WHERE (ev_class, refobjid) = (p_view, v_table))
       -- The delta of a real table has two indexes.
       OR (SELECT count(*) FROM pg_index WHERE indrelid = coldfront._delta(v_entry.foreign_table)) > 1 THEN
        RAISE EXCEPTION 'coldfront: the view % has lost its table', p_view
            USING ERRCODE = '55000', HINT = 'Restore it from a complete dump. See coldfront.check().';
    END IF;
    PERFORM coldfront._lock_relation(v_table);
    PERFORM coldfront._lock_changes(v_entry.iceberg_table, v_table)
      WHERE coldfront._delta(v_entry.foreign_table) IS NOT NULL;
    PERFORM coldfront._ddl(p_view, format('ALTER FOREIGN TABLE %s SET SCHEMA coldfront_base', v_table));
    -- Writes that name the foreign table are redirected only if its columns have the same numbers.
    PERFORM coldfront._ddl(p_view,
        (SELECT format('CREATE FOREIGN TABLE %s (%s) SERVER coldfront %s; %s', v_name,
                       string_agg(
                           CASE WHEN attisdropped THEN format('%I integer', attname)
                                ELSE format('%I %s %s %s', attname, coldfront._declared_type(v_table, attname),
                                            coldfront._options_clause(attfdwoptions),
                                            coldfront._collate(atttypid, attcollation)) END, ', ' ORDER BY attnum),
                       (SELECT coldfront._options_clause(ftoptions) FROM pg_foreign_table WHERE ftrelid = v_table),
                       string_agg(format('ALTER FOREIGN TABLE %s DROP %I;', v_name, attname), ' ')
                           FILTER (WHERE attisdropped))
           FROM pg_attribute
          WHERE attrelid = v_table AND attnum > 0));
    v_cold := v_name;
    PERFORM coldfront._copy_properties(v_table, v_cold), coldfront._copy_statistics_settings(v_table, v_cold);
    PERFORM coldfront._ddl(p_view, format('COMMENT ON FOREIGN TABLE %s IS NULL', v_table));
    UPDATE pg_statistic SET starelid = v_cold WHERE starelid = v_table;
    UPDATE pg_class AS c SET (relpages, reltuples) = (t.relpages, t.reltuples)
      FROM pg_class AS t
     WHERE (c.oid, t.oid) = (v_cold, v_table);

    PERFORM coldfront._ddl(p_view, format('CREATE TABLE %s () USING heap', v_model));
    DELETE FROM pg_foreign_table WHERE ftrelid = v_table;
    DELETE FROM pg_depend
     WHERE (classid, objid, refclassid) = ('pg_class'::regclass, v_table, 'pg_foreign_server'::regclass);
    UPDATE pg_attribute SET attfdwoptions = NULL WHERE attrelid = v_table AND attfdwoptions IS NOT NULL;
    PERFORM coldfront._take_storage(v_table, v_model::regclass);
    -- A publication of all tables needs a replica identity.
    PERFORM coldfront._ddl(p_view,
        format('ALTER TABLE %s REPLICA IDENTITY FULL, SET ACCESS METHOD iceberg; DROP VIEW %s', v_table, v_model));
    PERFORM coldfront._set_has_cold_rows(v_table);
    IF NOT EXISTS (SELECT FROM coldfront._columns(p_view)) THEN
        PERFORM coldfront._allow_empty_rows(p_view, v_table);
        PERFORM coldfront._ddl(p_view, format('ALTER TABLE %s DROP %I', v_table, coldfront._filler_column()));
    END IF;
    PERFORM coldfront._replace_delta(v_entry, v_table), coldfront._leave_extension(v_cold);
    PERFORM coldfront._warn_of_publications(NULL, p_view) WHERE EXISTS (SELECT FROM pg_publication WHERE puballtables);
END
$$;

CREATE OR REPLACE FUNCTION coldfront._convert_if_view(p_entry coldfront.tiered_views) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF p_entry.is_iceberg_only THEN
        PERFORM coldfront._for_owner(coldfront._view_of(p_entry), '_add_base_table')
          WHERE coldfront._heap_part(p_entry.foreign_table) IS NULL;
    ELSIF p_entry.foreign_table IN (SELECT foreign_table FROM coldfront._tiered_views_left()) THEN
        PERFORM coldfront._ddl(coldfront._view_of(p_entry),
                               format('ALTER TABLE %s SET ACCESS METHOD iceberg', coldfront._view_of(p_entry)));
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

-- Whether a member of the mesh runs a release that knows no real tables.
CREATE OR REPLACE FUNCTION coldfront._has_older_members() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront.mesh_servers WHERE server IS NULL);
$$;
