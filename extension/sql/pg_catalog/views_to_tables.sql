-- SET ACCESS METHOD iceberg on a view, which becomes a real table. It keeps its OID, and with it its privileges,
-- comments, row type and dependent objects. Neither the lake nor the engine is needed. The views of an older dump need
-- further steps, which are in legacy/.

CREATE OR REPLACE FUNCTION coldfront._adopt_delta(p_table oid, p_former_delta oid) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_adopt_delta_wrapper';

CREATE OR REPLACE FUNCTION coldfront._release_relation(p_relation oid) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_release_relation_wrapper';

-- Returns why a view cannot be converted, or NULL.
CREATE OR REPLACE FUNCTION coldfront._conversion_obstacle(p_entry coldfront.tiered_views) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN t.kind = 'by_partitions' THEN NULL
                WHEN t.kind = 'read_only' OR t.is_adopted
                    THEN 'another program or server has created its Iceberg table'
                WHEN EXISTS (SELECT FROM coldfront._column_renames(view, coldfront._view_source(p_entry.foreign_table)))
                    THEN 'its columns have other names in the lake'
                ELSE coalesce((SELECT format('its view has the trigger %I', min(tgname))
                                 FROM pg_trigger
                                WHERE tgrelid = view
                               HAVING count(*) > 0),
                              (SELECT format('its view has the rule %I', min(rulename))
                                 FROM pg_rewrite
                                WHERE ev_class = view AND rulename NOT IN ('_RETURN', 'empty_rows')
                               HAVING count(*) > 0)) END
      FROM coldfront._table(p_entry) AS t, coldfront._view_of(p_entry) AS view;
$$;

-- Gives a relation without storage the kind and the empty file of p_model. The model becomes a view, so that only one
-- relation removes that file. The file is named after the model, so the table must be rewritten.
CREATE OR REPLACE FUNCTION coldfront._take_storage(p_relation regclass, p_model regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._release_relation(p_relation), coldfront._release_relation(p_model);
    UPDATE pg_class AS c
       SET (relkind, relam, relfilenode, reltablespace, relfrozenxid, relminmxid, relreplident, relhasrules, reloptions)
           = (CASE c.oid WHEN p_model THEN 'v' ELSE m.relkind END, m.relam, m.relfilenode, m.reltablespace,
              m.relfrozenxid, m.relminmxid, m.relreplident, false, NULL)
      FROM pg_class AS m
     WHERE (c.oid, m.oid) IN ((p_relation::oid, p_model::oid), (p_model::oid, p_relation::oid));
$$;

-- Makes a view an empty heap table with the defaults and generated columns of p_model, which has the same
-- column numbers.
CREATE OR REPLACE FUNCTION coldfront._view_to_heap(p_view regclass, p_model regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_fields text := (SELECT string_agg(quote_ident(attname), ', ')
                        FROM pg_attribute
                       WHERE attrelid = 'pg_attribute'::regclass AND attnum > 0
                         AND attname NOT IN ('attrelid', 'attmissingval'));
BEGIN
    WITH rules AS (DELETE FROM pg_rewrite WHERE ev_class = p_view RETURNING oid)
    DELETE FROM pg_depend USING rules WHERE (classid, objid) = ('pg_rewrite'::regclass, rules.oid);
    EXECUTE format('INSERT INTO pg_attribute (attrelid, %1$s) SELECT $1, %1$s FROM pg_attribute '
                   'WHERE attrelid = $2 AND attnum < 0',
                   v_fields)
      USING p_view, p_model;
    -- The view's own defaults have always taken precedence.
    WITH moved AS (UPDATE pg_attrdef SET adrelid = p_view
                    WHERE adrelid = p_model AND adnum NOT IN (SELECT adnum FROM pg_attrdef WHERE adrelid = p_view)
                   RETURNING oid, adnum),
         ties AS (UPDATE pg_depend SET refobjid = p_view FROM moved
                   WHERE (classid, objid, refclassid, refobjid)
                         = ('pg_attrdef'::regclass, moved.oid, 'pg_class'::regclass, p_model))
    UPDATE pg_attribute AS a
       SET (atthasdef, attgenerated, attndims)
           = (a.attrelid = p_view AND (a.atthasdef OR m.atthasdef),
              CASE WHEN a.attrelid = p_view THEN m.attgenerated ELSE '' END, m.attndims)
      FROM pg_attribute AS m
     WHERE m.attrelid = p_model AND m.attnum = a.attnum AND a.attnum > 0
       AND (a.attrelid = p_view OR (a.attrelid = p_model AND a.attnum IN (SELECT adnum FROM moved)));
    PERFORM coldfront._take_storage(p_view, p_model);
END
$$;

-- Moves the constraints, triggers and identity columns of a view's source to the new real table, which is still empty.
CREATE OR REPLACE FUNCTION coldfront._move_definition(p_cold regclass, p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
DECLARE
    v_item record;
BEGIN
    PERFORM coldfront._on_heap_part(p_table, format('ALTER TABLE %s ALTER %I SET NOT NULL', p_table, name))
       FROM coldfront._columns(p_cold)
      WHERE not_null;
    PERFORM coldfront._on_heap_part(
        p_table,
        format('SELECT coldfront._copy_not_null_names(%1$L, %2$L), coldfront._copy_statistics_settings(%1$L, %2$L)',
               p_cold, p_table));
    PERFORM coldfront._on_heap_part(p_table,
                                    format('ALTER TABLE %s ADD CONSTRAINT %I %s',
                                           p_table, conname, coldfront._check_definition(oid, p_table)))
       FROM pg_constraint
      WHERE conrelid = p_cold AND contype = 'c'
        AND conname NOT IN (SELECT conname FROM pg_constraint WHERE conrelid = p_table);
    FOR v_item IN SELECT * FROM coldfront._identities(p_table, p_cold) LOOP
        PERFORM coldfront._ddl(p_table,
            format('COMMENT ON SEQUENCE %s IS NULL', v_item.sequence));
        PERFORM coldfront._serial_to_identity(p_table, v_item."column", v_item.sequence);
    END LOOP;
    PERFORM coldfront._require_exact_text(tgqual, tgrelid) FROM pg_trigger WHERE tgrelid = p_cold;
    -- The table's name follows the first ON that is not part of a quoted name.
    FOR v_item IN SELECT tgname, tgenabled, definition,
                         length(substring(definition FROM '^(?:"[^"]*"|[^" ]| (?!ON ))* ON ')) AS head
                    FROM pg_trigger, coldfront._trigger_definition(oid) AS definition
                   WHERE tgrelid = p_cold AND NOT tgisinternal LOOP
        PERFORM coldfront._on_heap_part(p_table,
                                        overlay(v_item.definition PLACING p_table::text FROM v_item.head
                                                + 1 FOR length(p_cold::text)));
        UPDATE pg_trigger SET tgenabled = v_item.tgenabled WHERE (tgrelid, tgname) = (p_table, v_item.tgname);
        PERFORM coldfront._unguarded(p_table, format('DROP TRIGGER %I ON %s', v_item.tgname, p_cold));
    END LOOP;
END
$$;

-- The DDL guards must be suspended.
CREATE OR REPLACE FUNCTION coldfront._convert_view(p_view regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning
    SET default_tablespace = '' AS $$
DECLARE
    v_entry    coldfront.tiered_views := coldfront._entry_of(p_view);
    v_cold     regclass := coldfront._cold_name(v_entry.foreign_table);
    v_source   regclass := coldfront._view_source(v_entry.foreign_table);
    v_scratch  name := 'coldfront_' || p_view::oid;
    v_model    regclass;
    v_table    regclass := p_view;
    v_obstacle text;
BEGIN
    PERFORM coldfront._lock_relation(p_view), coldfront._lock_relation(v_source), coldfront._lock_relation(v_cold);
    PERFORM coldfront._lock_changes(v_entry.iceberg_table, v_cold);
    v_obstacle := coldfront._conversion_obstacle(v_entry);
    IF v_obstacle IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot convert % to a table because %', p_view, v_obstacle
            USING ERRCODE = '0A000';
    END IF;
    IF coldfront._kind(v_entry) <> 'by_partitions' THEN
        PERFORM coldfront._ddl(p_view,
                               format('CREATE TABLE %s (LIKE %s INCLUDING DEFAULTS INCLUDING GENERATED) USING heap',
                                      coldfront._cold_name(v_scratch), v_source));
        v_model := coldfront._cold_name(v_scratch);
        PERFORM coldfront._view_to_heap(p_view, v_model);
        PERFORM coldfront._ddl(p_view,
                               format('ALTER TABLE %s SET ACCESS METHOD iceberg; DROP VIEW %s', p_view, v_model));
        PERFORM coldfront._set_has_cold_rows(p_view);
    ELSE
        v_table := coldfront._view_to_tiers(p_view, v_scratch);
    END IF;
    PERFORM coldfront._move_definition(v_source, v_table);
    IF v_source = v_cold THEN
        PERFORM coldfront._strip_definition(v_cold), coldfront._replace_delta(v_entry, v_table);
        PERFORM coldfront._leave_extension(v_table);
    ELSE
        PERFORM coldfront._adopt_delta(v_table, v_source), coldfront._unguarded(p_view,
                                                                                format('DROP TABLE %s', v_source));
        PERFORM coldfront._note_cutover(v_entry.iceberg_table, pg_current_xact_id()::xid::text::bigint);
    END IF;
    PERFORM coldfront._forget_plans(v_cold);
    -- This publishes the change in a mesh.
    UPDATE coldfront.tiered_views SET iceberg_table = iceberg_table WHERE iceberg_table = v_entry.iceberg_table;
END
$$;
