-- Converts the writable tables that earlier releases stored as views. They come from an update, from an older dump, or
-- from a definition that was saved for undrop_table(). No other code has to work on them: what needs more than
-- PostgreSQL does with a view is refused until this has run.
--
--   Release         The view of an Iceberg table selects from      The view of a tiered table selects from
--   up to 0.2.0     its foreign table, with all constraints        its hot table and its foreign table
--   0.3.0 to 0.6.0  its base table, a real table in coldfront_base
--
-- The view itself becomes the table, so that everything that refers to it stays valid. Where that would lose something,
-- it stays an ordinary view, and its base table is registered under a new name. No data file is read or written.

CREATE OR REPLACE FUNCTION coldfront._adopt_delta(p_table oid, p_former_delta oid) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_adopt_delta_wrapper';

-- Moves the constraints, triggers and identity columns of a view's source to the new real table, which is still empty.
CREATE OR REPLACE FUNCTION coldfront._move_definition(p_source regclass, p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
DECLARE
    v_item record;
BEGIN
    PERFORM coldfront._on_heap_part(p_table, format('ALTER TABLE %s ALTER %I SET NOT NULL', p_table, name))
       FROM coldfront._columns(p_source)
      WHERE not_null
        AND name NOT IN (SELECT attname
                           FROM pg_constraint JOIN pg_attribute ON (attrelid, attnum) = (conrelid, conkey[1])
                          WHERE conrelid = p_source AND contype = 'n' AND NOT convalidated);
    PERFORM coldfront._on_heap_part(
        p_table,
        format('SELECT coldfront._copy_not_null_names(%1$L, %2$L), coldfront._copy_statistics_settings(%1$L, %2$L)',
               p_source, p_table));
    PERFORM coldfront._on_heap_part(p_table,
                                    format('ALTER TABLE %s ADD CONSTRAINT %I %s',
                                           p_table, conname, coldfront._check_definition(oid, p_table)))
       FROM pg_constraint
      WHERE conrelid = p_source AND (contype = 'c' OR (contype = 'n' AND NOT convalidated))
        AND conname NOT IN (SELECT conname FROM pg_constraint WHERE conrelid = p_table);
    UPDATE pg_description SET objoid = t.oid
      FROM pg_constraint AS c JOIN pg_constraint AS t USING (conname)
     WHERE (classoid, objoid, c.conrelid, t.conrelid) = (c.tableoid, c.oid, p_source, p_table)
       AND obj_description(t.oid, 'pg_constraint') IS NULL;
    PERFORM coldfront._restore_identities(p_table, p_source);
    PERFORM coldfront._require_exact_text(tgqual, tgrelid) FROM pg_trigger WHERE tgrelid = p_source;
    -- The table's name follows the first ON that is not part of a quoted name.
    FOR v_item IN SELECT oid, tgname, tgenabled, definition,
                         length(substring(definition FROM '^(?:"[^"]*"|[^" ]| (?!ON ))* ON ')) AS head
                    FROM pg_trigger, coldfront._trigger_definition(oid) AS definition
                   WHERE tgrelid = p_source AND NOT tgisinternal LOOP
        PERFORM coldfront._on_heap_part(p_table,
                                        overlay(v_item.definition PLACING p_table::text FROM v_item.head
                                                + 1 FOR length(p_source::text)));
        UPDATE pg_trigger SET tgenabled = v_item.tgenabled WHERE (tgrelid, tgname) = (p_table, v_item.tgname);
        UPDATE pg_description SET objoid = t.oid
          FROM pg_trigger AS t
         WHERE (classoid, objoid) = (t.tableoid, v_item.oid) AND (tgrelid, tgname) = (p_table, v_item.tgname);
        PERFORM coldfront._unguarded(p_table, format('DROP TRIGGER %I ON %s', v_item.tgname, p_source));
    END LOOP;
END
$$;

-- Removes the constraints and defaults of a foreign table. The planner would go on trusting its constraints after the
-- real table has dropped them.
CREATE OR REPLACE FUNCTION coldfront._strip_definition(p_cold regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._unguarded(p_cold, removal) FROM coldfront._table_parts(p_cold) WHERE kind = 'check';
    SELECT coldfront._unguarded(p_cold, format('ALTER FOREIGN TABLE %s ALTER %I DROP NOT NULL, ALTER %2$I DROP %s',
                                               p_cold, name, CASE WHEN generated THEN 'EXPRESSION' ELSE 'DEFAULT' END))
      FROM coldfront._columns(p_cold)
     WHERE not_null OR coldfront._column_expression(p_cold, name) IS NOT NULL;
$$;

-- The DDL guards must be suspended.
CREATE OR REPLACE FUNCTION coldfront._convert_view(p_view regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning
    SET default_tablespace = '' AS $$
DECLARE
    v_entry  coldfront.tiered_views := coldfront._entry_of(p_view);
    v_cold   regclass := coldfront._foreign_table(v_entry.foreign_table);
    v_source regclass := coalesce(coldfront._base_table(v_entry.foreign_table), v_cold);
    v_table  regclass := p_view;
    v_reason text;
BEGIN
    PERFORM coldfront._lock_relation(v_source), coldfront._lock_relation(v_cold);
    PERFORM coldfront._lock_changes(v_entry.iceberg_table, v_cold)
      WHERE coldfront._delta(v_entry.foreign_table) IS NOT NULL;
    IF NOT EXISTS (SELECT FROM pg_rewrite AS r JOIN pg_depend ON (classid, objid) = (r.tableoid, r.oid)
                    WHERE (ev_class, refobjid) = (p_view, v_source))
       -- The delta of a real table has two indexes.
       OR (SELECT count(*) > 1 AND v_source = v_cold
             FROM pg_index WHERE indrelid = coldfront._delta(v_entry.foreign_table)) THEN
        RAISE EXCEPTION 'coldfront: the view % has lost its table', p_view
            USING ERRCODE = '55000', HINT = 'Restore it from a complete dump.';
    END IF;
    IF v_entry.is_iceberg_only THEN
        v_reason := coldfront._reason_for_view(p_view, v_source);
        IF v_reason IS NOT NULL THEN
            PERFORM coldfront._add_base_table(p_view) WHERE v_source = v_cold;
            PERFORM coldfront._register_base_table(p_view, v_reason);
            RETURN;
        END IF;
        PERFORM coldfront._view_to_table(p_view, v_source);
    ELSE
        v_table := coldfront._view_to_tiers(p_view, ('coldfront_' || p_view::oid)::name);
    END IF;
    PERFORM coldfront._move_definition(v_source, v_table);
    IF v_source = v_cold THEN
        PERFORM coldfront._strip_definition(v_cold), coldfront._replace_delta(v_entry, v_table);
    ELSE
        UPDATE pg_class SET reloptions = (SELECT reloptions FROM pg_class WHERE oid = v_source) WHERE oid = v_table;
        PERFORM coldfront._adopt_delta(v_table, v_source), coldfront._leave_extension(v_source, NULL);
        PERFORM coldfront._unguarded(p_view, format('DROP TABLE %s', v_source));
        -- An older snapshot would not see the undrained rows.
        PERFORM coldfront._note_cutover(v_entry.iceberg_table, pg_current_xact_id()::xid::text::bigint);
    END IF;
    PERFORM coldfront._leave_extension(v_table), coldfront._forget_plans(v_cold);
    -- This makes each session describe the table again.
    UPDATE coldfront.tiered_views SET iceberg_table = iceberg_table WHERE iceberg_table = v_entry.iceberg_table;
END
$$;

-- Converts one table, if it needs that. The function runs as its owner to change the system catalogs.
CREATE OR REPLACE FUNCTION coldfront._convert_older_table(p_ref text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_view  regclass := (SELECT coldfront._view_of(v) FROM coldfront.tiered_views AS v
                          WHERE iceberg_table = p_ref AND coldfront._awaits_conversion(v));
    v_entry coldfront.tiered_views;
BEGIN
    PERFORM coldfront._keep_schema_names(), coldfront._lock_relation(v_view), coldfront._hold_name(v_view)
      WHERE v_view IS NOT NULL;
    -- Another session may have converted or renamed the view during the wait.
    v_entry := coldfront._entry_of(v_view);
    IF v_entry.iceberg_table = p_ref AND coldfront._awaits_conversion(v_entry) THEN
        PERFORM coldfront._unguarded(v_view, format('SELECT coldfront._convert_view(%s)', v_view::oid));
        PERFORM coldfront._set_drained_rows_aside(p_ref), coldfront._publish_relation(p_ref);
    END IF;
END
$$;

-- Converts all tables that it can, and returns the others with the causes.
CREATE OR REPLACE FUNCTION coldfront._convert_each_older_table() RETURNS TABLE (relation regclass, cause text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref text;
BEGIN
    FOR v_ref, relation IN SELECT iceberg_table, coldfront._view_of(v) FROM coldfront.tiered_views AS v
                            WHERE coldfront._awaits_conversion(v) ORDER BY schema_name, table_name LOOP
        BEGIN
            PERFORM coldfront._convert_older_table(v_ref);
        -- OTHERS includes neither a failed ASSERT in the owner's code nor its cancellation. Either would undo the
        -- conversion of the other tables, and end each drain worker of the database before its first drain.
        EXCEPTION WHEN OTHERS OR assert_failure OR query_canceled THEN
            cause := regexp_replace(SQLERRM, '^coldfront: ', '');
            RETURN NEXT;
        END;
    END LOOP;
END
$$;

CREATE OR REPLACE PROCEDURE coldfront.convert_older_tables()
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v record;
BEGIN
    PERFORM coldfront._reject_on_standby();
    FOR v IN SELECT * FROM coldfront._convert_each_older_table() LOOP
        RAISE WARNING 'coldfront: could not convert table %: %', v.relation, v.cause
            USING HINT = 'Remove the cause, and run CALL coldfront.convert_older_tables() again.';
    END LOOP;
END
$$;
COMMENT ON PROCEDURE coldfront.convert_older_tables IS
    'Turns the writable views of an earlier release into tables. The update and the background worker call it too';

-- The background worker calls this when no restore is running, until it returns true. coldfront.check() reports the
-- tables that remain.
CREATE OR REPLACE FUNCTION coldfront._try_to_convert_older_tables() RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp SET lock_timeout = '100ms' AS $$
    SELECT NOT EXISTS (SELECT FROM coldfront._convert_each_older_table());
$$;
