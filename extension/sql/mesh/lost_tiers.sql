-- The tiered tables of a lost member of a mesh. Only their cold rows survive, which the other servers can read.

-- Whether the server that published a tiered table is still a peer and has not been rebuilt. One that does not respond
-- may return.
CREATE OR REPLACE FUNCTION coldfront._is_publisher_present(p_known coldfront.mesh_relations) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN coalesce((SELECT coldfront._ask_peer(name, dsn,
                                                format('SELECT EXISTS (SELECT FROM coldfront.tiered_views '
                                                       'WHERE iceberg_table = %L AND NOT is_iceberg_only)',
                                                       p_known.iceberg_table), '2s')::boolean
                       FROM coldfront._mesh_addresses()
                      WHERE node = (p_known.description ->> 'home')::integer), false);
EXCEPTION WHEN sqlclient_unable_to_establish_sqlconnection THEN
    RETURN true;
END
$$;

-- Turns the read-only relation of such a table into a decoupled table, for take_over(). Other relations are left alone.
-- The function is SECURITY DEFINER because only superusers can read the definitions and reach the peers.
CREATE OR REPLACE FUNCTION coldfront._inherit_cold_rows(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views := (SELECT v FROM coldfront.tiered_views AS v
                                        WHERE (schema_name, table_name) = (p_schema, p_table)
                                          AND coldfront._kind(v) = 'read_only');
    v_known coldfront.mesh_relations := (SELECT m FROM coldfront.mesh_relations AS m
                                          WHERE iceberg_table = v_entry.iceberg_table
                                          ORDER BY version DESC LIMIT 1);
    v_view  text := format('%I.%I', p_schema, p_table);
BEGIN
    IF v_known.description ->> 'home' IS NULL THEN
        RETURN;
    ELSIF coldfront._is_publisher_present(v_known) THEN
        RAISE EXCEPTION 'coldfront: cannot take over % because it is a tiered table of server %',
            v_view, v_known.description ->> 'home'
            USING ERRCODE = '55000',
                  HINT = 'If that server is permanently lost, remove it with coldfront.mesh_leave() first.';
    END IF;
    PERFORM coldfront._lock_relation(v_view::regclass);
    IF coldfront._feature_of_view(v_view::regclass) IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot take over % because it has %',
            v_view, coldfront._feature_of_view(v_view::regclass)
            USING ERRCODE = '0A000', HINT = 'The view becomes a table, so remove that first.';
    END IF;
    PERFORM coldfront._unguarded(v_view::regclass,
                                 'DROP TRIGGER read_only ON ' || coldfront._cold_name(v_entry.foreign_table));
    PERFORM coldfront._ddl(v_view::regclass, format('COMMENT ON VIEW %s IS NULL', v_view));
    DELETE FROM coldfront.maintenance_config WHERE (schema_name, table_name) = (p_schema, p_table);
    -- The first statement lets this server publish the table, and the second does so at COMMIT.
    UPDATE coldfront.mesh_relations SET description = description - 'home', trouble = NULL
     WHERE iceberg_table = v_entry.iceberg_table;
    UPDATE coldfront.tiered_views SET is_writable = true WHERE iceberg_table = v_entry.iceberg_table;
    -- The cutoff is removed and no row is deleted, because rows beyond it may be the only copy of the lost hot rows.
    PERFORM coldfront._view_to_table(v_view::regclass, v_view::regclass);
    PERFORM coldfront._construct_table(v_entry.foreign_table, 'lake');
    RAISE NOTICE 'coldfront: % is now an Iceberg table with the cold rows of the former server %',
        v_view, v_known.description ->> 'home'
        USING HINT = 'Add its defaults, constraints and write privileges again. '
                     'It also has the rows of any archive pass that was interrupted.';
END
$$;
