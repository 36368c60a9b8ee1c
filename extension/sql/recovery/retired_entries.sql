-- Registered tables that PostgreSQL has dropped together with a temporary object, such as their row type.
--
-- That happens at the end of a session, which can neither fail nor wait for the lake. The entry therefore only gives up
-- its name at first, so that the next table of that name gets neither its cold rows nor its settings. The background
-- worker does the rest. See extension/src/ddl/drops/dropped_names.rs.

-- No user can create a schema whose name begins with pg_.
CREATE OR REPLACE FUNCTION coldfront._retire_entry(p_schema text, p_table text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.tiered_views AS v SET schema_name = 'pg_dropped_' || coldfront._view_of(v)::oid
     WHERE (schema_name, table_name) = (p_schema::name, p_table::name);
$$;

CREATE OR REPLACE FUNCTION coldfront._retired_entries() RETURNS SETOF coldfront.tiered_views
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM coldfront.tiered_views WHERE starts_with(schema_name, 'pg_dropped_');
$$;

-- Nobody has asked for these drops, so the files stay until an administrator purges them.
CREATE OR REPLACE FUNCTION coldfront._finish_retirements() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    FOR v_entry IN SELECT * FROM coldfront._retired_entries() LOOP
        -- This fails while the lake is unavailable, whereas the next step would give the Iceberg table up.
        PERFORM coldfront._identify(v_entry.iceberg_table);
        PERFORM coldfront._forget_cleaned_table(v_entry.schema_name, v_entry.table_name);
        UPDATE coldfront.kept_table SET (expires, obstacle) = (false, 'It was dropped with a temporary object.')
         WHERE (schema_name, table_name) = (v_entry.schema_name, v_entry.table_name);
    END LOOP;
END
$$;
