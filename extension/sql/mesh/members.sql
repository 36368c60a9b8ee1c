-- Joining and leaving a mesh. mesh/links.sql has the slots and subscriptions that connect its members.

-- Creates the publications that the peers subscribe to.
CREATE OR REPLACE FUNCTION coldfront._prepare_mesh() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._reject_on_standby();
    -- The failure detector needs pg_replication_slots.inactive_since.
    IF current_setting('server_version_num')::integer < 170000 THEN
        RAISE EXCEPTION 'coldfront: sharing tables between servers requires PostgreSQL 17 or later'
            USING ERRCODE = '0A000';
    ELSIF current_setting('wal_level') <> 'logical' THEN
        RAISE EXCEPTION 'coldfront: sharing tables between servers requires wal_level = logical'
            USING ERRCODE = '55000', HINT = 'Set it in postgresql.conf and restart the server.';
    END IF;
    IF NOT EXISTS (SELECT FROM pg_publication WHERE pubname = 'coldfront_claims') THEN
        PERFORM coldfront._refuse_row_tiers(v, 'join a mesh') FROM coldfront.tiered_views AS v;
        -- The other servers must see all keys. The lock waits for the writers that do not drain at COMMIT yet.
        PERFORM coldfront._lock_relation(t), coldfront._drain(coldfront._wal_table(iceberg_table)),
                coldfront._forget_plans(t)
           FROM coldfront.tiered_views, coldfront._heap_part(foreign_table) AS t
          WHERE EXISTS (SELECT FROM pg_index WHERE indrelid = t AND indisunique);
        -- From now on, other servers may modify the rows to which undrained changes refer.
        PERFORM coldfront._drain_changes(iceberg_table)
           FROM coldfront.tiered_views
          WHERE coldfront._delta(foreign_table) IS NOT NULL;
        PERFORM coldfront._ddl(NULL, 'CREATE PUBLICATION coldfront_claims FOR TABLE coldfront.claims');
    END IF;
    IF NOT EXISTS (SELECT FROM pg_publication WHERE pubname = 'coldfront_news') THEN
        -- Only inserts are published, because each server deletes these rows independently.
        PERFORM coldfront._ddl(NULL, $ddl$
            CREATE PUBLICATION coldfront_news
                FOR TABLE coldfront.claim_acks (iceberg_table, ticket, node, is_taken_back),
                          coldfront.mesh_relations (iceberg_table, version, description)
                WITH (publish = 'insert')$ddl$);
    END IF;
    -- This raises an error if a setting is missing.
    PERFORM coldfront._bakery_armed();
    PERFORM coldfront._publish_relation(iceberg_table) FROM coldfront.tiered_views;
    PERFORM coldfront._leave_replication_sets();
END
$$;

CREATE OR REPLACE FUNCTION coldfront.ensure_replicated() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._reject_on_standby();
    -- This comes first, because other sessions do its work and would wait for the locks of the next step.
    PERFORM coldfront._join_spock_peers();
    PERFORM coldfront._prepare_mesh();
END
$$;
COMMENT ON FUNCTION coldfront.ensure_replicated IS
    'Creates the publications that the peers in a mesh subscribe to, and joins the servers to which Spock subscribes';

-- Raises an error if a different, reachable server already uses this node number. The number of an unreachable server
-- can be reused.
CREATE OR REPLACE FUNCTION coldfront._refuse_taken_node(p_node integer, p_name text, p_identity text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_known jsonb := coldfront._member_at(p_node);
BEGIN
    IF v_known ->> 'identity' <> p_identity THEN
        RAISE EXCEPTION 'coldfront: coldfront.node is % on both server % and server %',
            p_node, quote_ident(p_name), quote_ident(v_known ->> 'name')
            USING ERRCODE = '55000', HINT = 'Give each server a unique number between 1 and 1023.';
    END IF;
END
$$;

-- Raises an error unless this server can join a peer. Returns the peer's _introduce(), or NULL if it is this server.
CREATE OR REPLACE FUNCTION coldfront._vet_mesh_join(p_name text, p_dsn text) RETURNS jsonb
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- A copy of a database shares these values with its original, and so its stamps, sequences and undrained rows.
    c_entries constant text :=
        'SELECT array_agg(iceberg_table || extract(epoch FROM created_at)) FROM coldfront.tiered_views';
    v_entries text[];
    v_self    jsonb := coldfront._introduce();
    v_peer    jsonb;
    v_node    integer;
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF coalesce(btrim(p_name), '') = '' OR p_dsn IS NULL THEN
        RAISE EXCEPTION 'coldfront: server name and connection string must be specified' USING ERRCODE = '22004';
    END IF;
    IF coldfront._node() = 0 OR current_setting('coldfront.loopback_dsn') = '' THEN
        RAISE EXCEPTION 'coldfront: % is not set',
            CASE WHEN coldfront._node() = 0 THEN 'coldfront.node' ELSE 'coldfront.loopback_dsn' END
            USING ERRCODE = '55000',
                  HINT = 'Each server needs a unique coldfront.node between 1 and 1023, '
                         'and a connection to itself in coldfront.loopback_dsn.';
    END IF;
    IF current_setting('coldfront.catalog_url') = '' THEN
        RAISE EXCEPTION 'coldfront: cannot join a mesh with an embedded lake'
            USING ERRCODE = '0A000',
                  HINT = 'Servers that share tables need an Iceberg REST catalog. Set coldfront.catalog_url.';
    END IF;
    v_peer := coldfront._ask_peer(p_name, p_dsn, 'SELECT coldfront._introduce()');
    IF v_peer ->> 'identity' = v_self ->> 'identity' THEN
        RETURN NULL;
    END IF;
    v_node := v_peer ->> 'node';
    IF v_node IN (0, coldfront._node()) THEN
        RAISE EXCEPTION 'coldfront: coldfront.node is % on server %',
            CASE v_node WHEN 0 THEN 'not set' ELSE v_node || ' both on this server and' END, quote_ident(p_name)
            USING ERRCODE = '55000', HINT = 'Give each server a unique number between 1 and 1023.';
    END IF;
    IF v_peer ->> 'warehouse' <> v_self ->> 'warehouse' THEN
        RAISE EXCEPTION 'coldfront: server % uses warehouse %, but this server uses %',
            quote_ident(p_name), v_peer ->> 'warehouse', v_self ->> 'warehouse'
            USING ERRCODE = '55000', HINT = 'Set coldfront.warehouse to the same value on all servers of the mesh.';
    END IF;
    PERFORM coldfront._refuse_synchronous_peer('this server', current_setting('synchronous_standby_names'),
                                               coldfront._node());
    PERFORM coldfront._refuse_synchronous_peer(format('server %I', p_name),
                                               coldfront._ask_peer(p_name, p_dsn, 'SHOW synchronous_standby_names'),
                                               v_node, p_dsn);
    PERFORM coldfront._refuse_taken_node(v_node, p_name, v_peer ->> 'identity');
    IF v_peer -> 'is_standby' = 'true' THEN
        RAISE EXCEPTION 'coldfront: server % is a standby', quote_ident(p_name)
            USING ERRCODE = '25006', HINT = 'Use the connection string of its primary.';
    ELSIF EXISTS (SELECT FROM coldfront.mesh_servers WHERE name = p_name AND node <> v_node) THEN
        RAISE EXCEPTION 'coldfront: another member of the mesh is already named %', quote_ident(p_name)
            USING ERRCODE = '42710', HINT = 'Choose another name, or remove that member with coldfront.mesh_leave().';
    ELSIF coldfront._standing(p_name, p_dsn, coldfront._node()) = 'rival' THEN
        RAISE EXCEPTION 'coldfront: coldfront.node is % on both this server and another peer of server %',
            coldfront._node(), quote_ident(p_name)
            USING ERRCODE = '55000',
                  HINT = 'Give each server a unique number between 1 and 1023. '
                         'To replace the other server, stop it first.';
    END IF;
    EXECUTE c_entries INTO v_entries;
    IF NOT EXISTS (SELECT FROM coldfront._mesh_addresses() WHERE node = v_node AND own_node = coldfront._node())
            AND v_entries && coldfront._ask_peer(p_name, p_dsn, c_entries)::text[] THEN
        RAISE EXCEPTION 'coldfront: this database and that of server % are copies of each other', quote_ident(p_name)
            USING ERRCODE = '55000', DETAIL = 'They would generate the same sequence values and drain the same rows.',
                  HINT = 'Create a new member from an empty database.';
    END IF;
    RETURN v_peer;
END
$$;

CREATE OR REPLACE FUNCTION coldfront.mesh_join(p_name text, p_dsn text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_node integer := coldfront._vet_mesh_join(p_name, p_dsn) ->> 'node';
BEGIN
    IF v_node IS NULL THEN
        RETURN;
    END IF;
    PERFORM coldfront._lock_link(v_node);
    PERFORM coldfront._ask_peer(p_name, p_dsn, 'SELECT coldfront._prepare_mesh()', '10 min');
    PERFORM coldfront._loopback('SELECT coldfront._prepare_mesh()');
    -- The comment in the statement keeps it out of the log.
    PERFORM coldfront._loopback(format('/* mesh_join */ ALTER SUBSCRIPTION coldfront_%s CONNECTION %L', v_node, p_dsn))
       FROM coldfront._mesh_addresses() WHERE node = v_node AND dsn <> p_dsn;
    PERFORM coldfront._subscribe(p_name, p_dsn,
                                 coldfront._ask_peer(p_name, p_dsn, 'SELECT coldfront._introduce()')::jsonb);
    PERFORM coldfront._loopback(format('ALTER SUBSCRIPTION coldfront_%s ENABLE', v_node))
       FROM coldfront._mesh_links()
      WHERE node = v_node AND NOT is_enabled;
END
$$;
COMMENT ON FUNCTION coldfront.mesh_join IS
    'Subscribes this server to a peer. Call it on every server for every peer. A call for the server itself does '
    'nothing';

-- Calls mesh_join() and releases its lock, for which a peer that is joining this server at the same time may
-- be waiting.
CREATE OR REPLACE FUNCTION coldfront._join_and_unlock(p_name text, p_dsn text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront.mesh_join(p_name, p_dsn);
    -- All changes were made on other connections, so the rollback undoes nothing else.
    RAISE SQLSTATE 'CF001';
EXCEPTION WHEN SQLSTATE 'CF001' THEN
    NULL;
END
$$;

-- Returns a server and its peers, except this node and those in p_except.
CREATE OR REPLACE FUNCTION coldfront._members_of(p_name text, p_dsn text, p_except text[], OUT name text, OUT dsn text)
    RETURNS SETOF record
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT m.name, m.dsn
      FROM (SELECT 0, p_name, p_dsn
            UNION ALL
            SELECT *
              FROM jsonb_to_recordset(coldfront._ask_peer(
                       p_name, p_dsn, 'SELECT jsonb_agg(a) FROM coldfront._mesh_addresses() AS a')::jsonb)
                   AS a (node integer, name text, dsn text)) AS m (node, name, dsn)
     WHERE m.node <> coldfront._node() AND m.name <> ALL (p_except)
     ORDER BY m.node;
$$;

CREATE OR REPLACE FUNCTION coldfront.mesh_join_all(p_name text, p_dsn text, p_own_name text, p_own_dsn text)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_own    text := format('%L, %L', p_own_name, p_own_dsn);
    v_self   text := coldfront._introduce() ->> 'identity';
    v_joined text[] := '{}';
    v_member record;
BEGIN
    IF coalesce(btrim(p_own_name), '') = '' OR p_own_dsn IS NULL THEN
        RAISE EXCEPTION 'coldfront: server name and connection string must be specified' USING ERRCODE = '22004';
    ELSIF pg_current_xact_id_if_assigned() IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: mesh_join_all() cannot run in a transaction that has written'
            USING ERRCODE = '25001', HINT = 'Call it in a transaction of its own.';
    ELSIF coldfront._vet_mesh_join(p_name, p_dsn) IS NULL THEN
        RETURN;
    ELSIF p_own_name = p_name THEN
        RAISE EXCEPTION 'coldfront: the mesh already has a server named %', quote_ident(p_name)
            USING ERRCODE = '42710', HINT = 'Choose another p_own_name.';
    END IF;
    FOR v_member IN SELECT * FROM coldfront._members_of(p_name, p_dsn, v_joined) LOOP
        BEGIN
            PERFORM coldfront._vet_mesh_join(v_member.name, v_member.dsn);
        EXCEPTION WHEN sqlclient_unable_to_establish_sqlconnection THEN
            RAISE EXCEPTION '%', SQLERRM
                USING ERRCODE = '08001',
                      HINT = format('Every member must be reachable. '
                                    'If it is permanently lost, call coldfront.mesh_leave(%L) on the others.',
                                    v_member.name);
        END;
        IF v_self IS DISTINCT FROM coldfront._ask_peer(
                v_member.name, v_member.dsn, format('SELECT coldfront._vet_mesh_join(%s) ->> ''identity''', v_own),
                2 * coldfront._peer_window() + '20s') THEN
            RAISE EXCEPTION 'coldfront: p_own_dsn does not lead from server % to this database',
                quote_ident(v_member.name)
                USING ERRCODE = '22023',
                      HINT = 'Specify the connection string with which the other servers reach this one.';
        END IF;
    END LOOP;
    -- The list is read again after each member, so that two servers that join at the same time find each other.
    LOOP
        SELECT * INTO v_member FROM coldfront._members_of(p_name, p_dsn, v_joined) LIMIT 1;
        EXIT WHEN NOT FOUND;
        PERFORM coldfront._join_and_unlock(v_member.name, v_member.dsn);
        PERFORM coldfront._ask_peer(v_member.name, v_member.dsn, format('SELECT coldfront.mesh_join(%s)', v_own),
                                    '30 min');
        v_joined := v_joined || v_member.name;
    END LOOP;
END
$$;
COMMENT ON FUNCTION coldfront.mesh_join_all IS 'Connects this server and every member of a mesh to each other, '
                                               'given one member and this server''s own name and address';

-- Removes this server's subscription, slot and rows for a peer, without contacting it.
CREATE OR REPLACE FUNCTION coldfront._mesh_part(p_node integer) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._lock_link(p_node);
    PERFORM coldfront._loopback(format('ALTER SUBSCRIPTION coldfront_%1$s DISABLE; ALTER SUBSCRIPTION coldfront_%1$s '
                                       'SET (slot_name = NONE); DROP SUBSCRIPTION coldfront_%1$s', p_node))
       FROM coldfront._mesh_links()
      WHERE node = p_node;
    PERFORM coldfront._loopback(format(
        'DELETE FROM coldfront.mesh_servers WHERE node = %1$s; SELECT coldfront._forget_claims_of(%1$s)', p_node));
    PERFORM coldfront._drop_slot(p_node);
END
$$;

-- Whether a peer knows another server under this one's number. Such a server must not change anything there.
CREATE OR REPLACE FUNCTION coldfront._is_replaced_at(p_node integer) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN m.standing IN ('rival', 'copy') THEN true
                ELSE coldfront._standing(a.name, a.dsn, a.own_node) IN ('rival', 'copy') END
      FROM coldfront._mesh_addresses() AS a
      JOIN coldfront.mesh_servers AS m USING (node)
     WHERE a.node = p_node;
$$;

CREATE OR REPLACE FUNCTION coldfront.mesh_leave(p_name text DEFAULT NULL) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_peer record;
BEGIN
    IF p_name IS NOT NULL AND NOT EXISTS (SELECT FROM coldfront.mesh_servers WHERE name = p_name) THEN
        RAISE EXCEPTION 'coldfront: server % is not a member of the mesh', quote_ident(p_name)
            USING ERRCODE = '42704', HINT = 'See coldfront.mesh_status().';
    END IF;
    FOR v_peer IN SELECT m.node, m.name, a.dsn, a.own_node
                    FROM coldfront.mesh_servers AS m
                    LEFT JOIN coldfront._mesh_addresses() AS a USING (node)
                   WHERE m.name = p_name OR p_name IS NULL
                   ORDER BY m.node LOOP
        BEGIN
            IF NOT coldfront._is_replaced_at(v_peer.node) THEN
                PERFORM coldfront._ask_peer(v_peer.name, v_peer.dsn,
                                            format('SELECT coldfront._mesh_part(%s)', v_peer.own_node),
                                            2 * coldfront._peer_window() + '20s');
            END IF;
        EXCEPTION WHEN sqlclient_unable_to_establish_sqlconnection THEN
            RAISE WARNING '%', SQLERRM
                USING HINT = 'If that server returns, call coldfront.mesh_leave() on it with the name of this server.';
        END;
        PERFORM coldfront._mesh_part(v_peer.node);
    END LOOP;
    IF NOT EXISTS (SELECT FROM coldfront._mesh_links()) THEN
        PERFORM coldfront._ddl(NULL, 'DROP PUBLICATION IF EXISTS coldfront_claims, coldfront_news, coldfront_durable');
    END IF;
END
$$;
COMMENT ON FUNCTION coldfront.mesh_leave IS 'Disconnects this server from one peer, or from all peers';
