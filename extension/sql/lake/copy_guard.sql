-- A REST catalog has one state of a table for all databases, so a copy must not write to the original's tables at all.
-- src/engine/copy_guard.rs asks before each change.

-- A server that has moved may be the clone of a stopped one, so it waits for take_over(). A member of a mesh need not
-- wait; see _defers_to_predecessor().
CREATE OR REPLACE FUNCTION coldfront._defers_to_original() RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN NOT coldfront._lake_is_embedded() AND coldfront._has_moved() AND NOT coldfront._bakery_armed();
END
$$;

-- Whether this database may change the tables that have an owner in lake_token.noted_by.
CREATE OR REPLACE FUNCTION coldfront._may_change_tables(p_owner text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (p_owner = coldfront._owner_id()
            OR coldfront._is_this_database(p_owner) AND NOT coldfront._defers_to_predecessor())
       AND NOT coldfront._defers_to_original();
END
$$;

-- A session must not remember what it may change in such a transaction. take_over() can fail or be rolled back, and a
-- call for one table ends the doubt only while it runs.
CREATE OR REPLACE FUNCTION coldfront._changes_identity() RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN pg_current_xact_id_if_assigned() IS NULL THEN false
                ELSE EXISTS (SELECT FROM pg_locks
                              WHERE pid = pg_backend_pid() AND mode = 'RowExclusiveLock'
                                AND relation = 'coldfront.server_identity'::regclass) END;
$$;

CREATE OR REPLACE FUNCTION coldfront._shares_writable_table() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH others AS MATERIALIZED (SELECT o FROM coldfront._recorded_owners() AS o
                                  WHERE NOT coldfront._is_this_database(o))
    SELECT EXISTS (SELECT FROM coldfront.lake_token JOIN coldfront.tiered_views AS v USING (iceberg_table)
                    WHERE CASE WHEN noted_by IN (TABLE others) THEN coldfront._kind(v) <> 'read_only' END);
$$;

-- Returns what a copy appends to the names of its new tables, because its original will want the plain ones. A database
-- that has created or taken over a table with a plain name counts as the original, even if it has given others away.
CREATE OR REPLACE FUNCTION coldfront._lake_name_suffix() RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_suffix text := '_' || left(md5(coldfront._owner_id()), 8);
BEGIN
    IF coldfront._lake_is_embedded() THEN
        RETURN '';
    ELSIF coldfront._defers_to_predecessor() OR coldfront._defers_to_original() THEN
        RETURN v_suffix;
    ELSIF EXISTS (SELECT FROM coldfront.lake_token
                   WHERE tokens <> '{}' AND (parse_ident(iceberg_table))[3] !~ '_[0-9a-f]{8}(_\d+)?$'
                     AND coldfront._is_this_database(noted_by)) THEN
        RETURN '';
    END IF;
    RETURN CASE WHEN EXISTS (SELECT FROM coldfront.original_table) OR coldfront._shares_writable_table()
                THEN v_suffix ELSE '' END;
END
$$;

-- Raises an error unless this database may change a table. p_owner is its lake_token.noted_by, if it has a row there.
CREATE OR REPLACE FUNCTION coldfront._require_writer(p_ref text, p_owner text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
    v_name  text[] := parse_ident(p_ref);
BEGIN
    -- Raw SQL can write on a standby, which stands for its primary.
    IF pg_is_in_recovery() AND (coldfront._commit_identity()::jsonb -> 'is_following')::boolean THEN
        RETURN;
    END IF;
    PERFORM coldfront._notice_clone() WHERE (coldfront._this_run()).compared_at IS NULL;
    IF coldfront._may_change_tables(p_owner) THEN
        RETURN;
    ELSIF coldfront._is_this_database(p_owner) IS NOT FALSE AND coldfront._defers_to_original() THEN
        RAISE EXCEPTION 'coldfront: cannot change Iceberg table % yet, because %', p_ref, coldfront._why_maybe_copy()
            USING ERRCODE = '55000', HINT = coldfront._origin_advice() || '.';
    END IF;
    PERFORM coldfront._require_silent_predecessor(p_ref) WHERE coldfront._is_this_database(p_owner) IS NOT FALSE;
    SELECT * INTO v_entry FROM coldfront.tiered_views WHERE iceberg_table = p_ref;
    IF p_owner IS NOT NULL AND FOUND THEN
        RAISE EXCEPTION 'coldfront: cannot change %.%, because its Iceberg table belongs to another database',
            quote_ident(v_entry.schema_name), quote_ident(v_entry.table_name)
            USING ERRCODE = '55000',
                  DETAIL = 'This database is a copy or was restored from a backup, '
                           'and the change would reach the original.',
                  HINT = format('To give this database its own table, run '
                                'SELECT coldfront.make_independent(%1$L, %2$L). '
                                'If it replaces the original, run SELECT coldfront.take_over(%1$L, %2$L).',
                                v_entry.schema_name, v_entry.table_name);
    -- The original may have created any table without a relation since it was copied.
    ELSIF NOT FOUND AND (p_owner IS NOT NULL OR coldfront._shares_writable_table()
                         OR EXISTS (SELECT FROM coldfront.original_table WHERE iceberg_table = p_ref)) THEN
        RAISE EXCEPTION 'coldfront: cannot change Iceberg table %, because it may belong to another database', p_ref
            USING ERRCODE = '55000',
                  DETAIL = 'This database is a copy or was restored from a backup, and has not adopted the table.',
                  HINT = format('To change it from here nevertheless, adopt it: CREATE SCHEMA IF NOT EXISTS adopted; '
                                'SELECT coldfront.adopt_iceberg_table(''adopted'', %L, %L).', v_name[3], v_name[2]);
    END IF;
END
$$;

-- Keeps raw SQL from changing a table of the original after this database has stopped using it.
CREATE OR REPLACE FUNCTION coldfront._note_original(p_ref text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO coldfront.original_table SELECT p_ref WHERE NOT coldfront._lake_is_embedded() ON CONFLICT DO NOTHING;
$$;
