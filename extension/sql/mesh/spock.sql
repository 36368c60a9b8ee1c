-- A mesh beside Spock. Spock replicates the heap tables, and the mesh shares the Iceberg tables. See also
-- extension/src/ddl/replication/spock.rs.

-- Returns one of Spock's tables, or NULL if the database lacks that extension.
CREATE OR REPLACE FUNCTION coldfront._spock_table(p_name name) RETURNS regclass
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT c.oid FROM pg_extension AS e JOIN pg_class AS c ON c.relnamespace = e.extnamespace
     WHERE e.extname = 'spock' AND c.relname = p_name;
$$;

-- Joins the servers to which Spock subscribes, with the names and the addresses under which it knows them. Each is
-- joined in both directions, because it may have lacked the extension when it was its own turn.
CREATE OR REPLACE FUNCTION coldfront._join_spock_peers() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_link record;
BEGIN
    IF coldfront._spock_table('subscription') IS NULL THEN
        RETURN;
    END IF;
    FOR v_link IN
        SELECT * FROM coldfront._read_as_owner(ARRAY[coldfront._spock_table('subscription')::oid], $query$
            SELECT DISTINCT ON (peer.node_name) peer.node_name, there.if_dsn, own.node_name, here.if_dsn
              FROM spock.subscription AS s
              JOIN spock.node AS peer ON peer.node_id = s.sub_origin
              JOIN spock.node_interface AS there ON there.if_id = s.sub_origin_if
              JOIN spock.node AS own ON own.node_id = s.sub_target
              JOIN spock.node_interface AS here ON here.if_id = s.sub_target_if
             WHERE s.sub_enabled
             ORDER BY peer.node_name, s.sub_name$query$) AS r (name text, dsn text, own_name text, own_dsn text)
    LOOP
        IF coldfront._ask_peer(v_link.name, v_link.dsn,
                               'SELECT count(*) FROM pg_extension WHERE extname = ''coldfront''') = '0' THEN
            RAISE WARNING 'coldfront: server % does not share the Iceberg tables, because it lacks the extension',
                quote_ident(v_link.name)
                USING HINT = 'Create the extension there, and call coldfront.ensure_replicated() on it.';
        ELSE
            PERFORM coldfront.mesh_join_all(v_link.name, v_link.dsn, v_link.own_name, v_link.own_dsn);
        END IF;
    END LOOP;
END
$$;

-- Takes the shared tables out of Spock's replication sets.
CREATE OR REPLACE FUNCTION coldfront._leave_replication_sets() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_members regclass := coldfront._spock_table('replication_set_table');
    v_member  record;
BEGIN
    IF v_members IS NULL THEN
        RETURN;
    END IF;
    FOR v_member IN
        SELECT *
          FROM coldfront._read_as_owner(ARRAY[v_members::oid], $query$
                   SELECT s.set_name, c.oid,
                          EXISTS (SELECT FROM spock.queue AS q
                                   WHERE age(q.xmin) <= 0 AND q.message_type = 'A'
                                     AND q.message ->> 'table_name' = c.relname)
                     FROM spock.replication_set_table AS m
                     JOIN spock.replication_set AS s USING (set_id)
                     JOIN pg_class AS c ON c.oid = m.set_reloid
                    WHERE c.oid = ANY ($1)$query$,
                   ARRAY(SELECT coldfront._heap_part(foreign_table)::oid FROM coldfront.tiered_views AS v
                          WHERE coldfront._kind(v) = 'decoupled'))
               AS r (set_name name, relation oid, is_copied boolean)
    LOOP
        -- The subscribers would copy the rows even if the table left the set.
        IF v_member.is_copied THEN
            RAISE EXCEPTION 'coldfront: Spock cannot copy %, because the other servers have its rows already',
                v_member.relation::regclass
                USING ERRCODE = '0A000', HINT = 'The mesh shares this table. Leave it out of the replication sets.';
        END IF;
        PERFORM coldfront._as_owner(
            v_members, format('SELECT spock.repset_remove_table(%L, %s)', v_member.set_name, v_member.relation));
        RAISE WARNING 'coldfront: % was removed from the replication set %, because the mesh shares it',
            v_member.relation::regclass, quote_ident(v_member.set_name);
    END LOOP;
END
$$;
