-- The links between the servers of a mesh. Each server publishes its claims and subscribes to those of every peer. A
-- peer's slot on this server is named coldfront_<database>_<node>, and the subscription to it coldfront_<node>.
--
-- Slots and subscriptions are created in separate transactions that commit immediately, and their caller has no
-- transaction ID. Creating a slot waits for all transactions that have written, so two servers would
-- otherwise deadlock.

-- Returns this server's node number, or zero if it is not set.
CREATE OR REPLACE FUNCTION coldfront._node() RETURNS integer
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', '_node_wrapper';

-- Runs a statement on another server and returns the first column of its first row.
CREATE OR REPLACE FUNCTION coldfront._remote(p_dsn text, p_sql text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_remote_wrapper';

CREATE OR REPLACE FUNCTION coldfront._peer_window() RETURNS interval
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT current_setting('coldfront.peer_alive_window_ms')::interval
$$;

-- Like _remote, with a time limit, because a suspended or partitioned server neither responds nor closes the
-- connection.
CREATE OR REPLACE FUNCTION coldfront._ask_peer(p_name text, p_dsn text, p_sql text,
                                               p_wait interval DEFAULT coldfront._peer_window())
    RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_end    timestamptz := clock_timestamp() + p_wait;
    v_result text;
    v_cause  text;
    v_hint   text := 'Check that the server is running and reachable.';
BEGIN
    PERFORM coldfront._limit_wait((extract(epoch FROM p_wait) * 1000)::integer);
    BEGIN
        v_result := coldfront._remote(p_dsn, p_sql);
    EXCEPTION WHEN query_canceled THEN
        IF clock_timestamp() < v_end THEN
            RAISE;
        END IF;
        v_cause := format('no response within %s', p_wait);
    WHEN sqlclient_unable_to_establish_sqlconnection THEN
        GET STACKED DIAGNOSTICS v_cause = PG_EXCEPTION_DETAIL, v_hint = PG_EXCEPTION_HINT;
    END;
    PERFORM coldfront._unlimit_wait();
    IF v_cause IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: could not query server %: %',
            quote_ident(p_name), regexp_replace(v_cause, '\s+', ' ', 'g')
            USING ERRCODE = '08001', HINT = v_hint;
    END IF;
    RETURN v_result;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._slot_name(p_node integer) RETURNS name
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('coldfront_%s_%s', oid, p_node)::name FROM pg_database WHERE datname = current_database();
$$;

-- Returns the subscription to each peer and that peer's slot on this server. An ordinary role can give its
-- subscription such a name too, but it cannot create the slot.
CREATE OR REPLACE FUNCTION coldfront._mesh_links(OUT node integer, OUT subscription oid, OUT is_enabled boolean,
                                                 OUT slot name)
    RETURNS SETOF record
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT substr(s.subname, 11)::integer, s.oid, s.subenabled, l.slot_name
      FROM pg_subscription AS s JOIN pg_database AS d ON d.oid = s.subdbid AND d.datname = current_database()
      LEFT JOIN pg_replication_slots AS l ON l.slot_name = format('coldfront_%s_%s', d.oid, substr(s.subname, 11))
     WHERE s.subname ~ '^coldfront_[1-9]\d{0,3}$'
       AND (l.slot_name IS NOT NULL OR (SELECT rolsuper FROM pg_roles WHERE oid = s.subowner));
$$;

-- Returns each peer's connection string, and the node number under which this server subscribes to it. These addresses
-- receive the lake's credentials, so only a superuser may control them.
CREATE OR REPLACE FUNCTION coldfront._mesh_addresses(OUT node integer, OUT name text, OUT dsn text,
                                                     OUT own_node integer)
    RETURNS SETOF record
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT m.node, m.name, s.subconninfo, coalesce(substring(s.subslotname FROM '_(\d+)$')::integer, coldfront._node())
      FROM coldfront.mesh_servers AS m
      JOIN coldfront._mesh_links() AS l USING (node)
      JOIN pg_subscription AS s ON s.oid = l.subscription
      JOIN pg_roles AS r ON r.oid = s.subowner AND r.rolsuper;
$$;

-- Returns the state of the two streams of each link.
-- "sender" and "receiver" are process IDs, or NULL if there is no stream.
CREATE OR REPLACE FUNCTION coldfront._mesh_streams(OUT node integer, OUT is_enabled boolean,
                                                   OUT sender integer, OUT receiver integer,
                                                   OUT has_slot boolean, OUT inactive_since timestamptz)
    RETURNS SETOF record
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT m.node, m.is_enabled, CASE WHEN l.confirmed_flush_lsn IS NOT NULL THEN l.active_pid END, w.pid,
           l.slot_name IS NOT NULL AND l.invalidation_reason IS NULL, l.inactive_since
      FROM coldfront._mesh_links() AS m
      LEFT JOIN pg_replication_slots AS l ON l.slot_name = m.slot
      LEFT JOIN pg_stat_subscription AS w
        ON w.subid = m.subscription AND w.worker_type = 'apply' AND w.received_lsn IS NOT NULL;
$$;

-- Returns the peers whose acknowledgments a claim needs. "sign" identifies the connection on which a peer receives
-- claims. A writer does not wait for a peer that is gone.
CREATE OR REPLACE FUNCTION coldfront._mesh_peers(OUT node integer, OUT sign bigint, OUT is_gone boolean)
    RETURNS SETOF record
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_limit timestamptz := clock_timestamp() - coldfront._peer_window();
BEGIN
    RETURN QUERY SELECT s.node, coalesce(s.sender, 0)::bigint,
                        (s.sender IS NULL OR s.receiver IS NULL)
                        AND (least(s.inactive_since, m.broken_since) < v_limit OR m.standing = 'unknown')
                   FROM coldfront._mesh_streams() AS s
                   LEFT JOIN coldfront.mesh_servers AS m ON m.node = s.node
                  WHERE s.is_enabled;
END
$$;

-- Describes this server to another one.
CREATE OR REPLACE FUNCTION coldfront._introduce() RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object('node', coldfront._node(), 'warehouse', current_setting('coldfront.warehouse'),
                              'ticket', (SELECT last_value FROM coldfront.highest_ticket),
                              'identity', format('%s %s', coldfront._database_id(current_database()),
                                                 extract(epoch FROM pg_postmaster_start_time())),
                              'server', coldfront._owner_id(), 'is_standby', pg_is_in_recovery(),
                              -- Whether each usable slot is in use, by node.
                              'slots', (SELECT jsonb_object_agg(split_part(slot_name, '_', 3), active)
                                          FROM pg_replication_slots
                                         WHERE database = current_database() AND slot_name ~ '^coldfront_\d+_\d+$'
                                           AND wal_status IS DISTINCT FROM 'lost' AND conflicting IS NOT TRUE));
$$;

-- Returns the server that this one knows as a node, and the identity of the primary that its connection string reaches
-- now. Returns NULL if the node is not a peer.
CREATE OR REPLACE FUNCTION coldfront._member_at(p_node integer) RETURNS jsonb
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_known record;
    v_found jsonb;
BEGIN
    SELECT a.name, a.dsn, m.server INTO v_known
      FROM coldfront._mesh_addresses() AS a
      JOIN coldfront.mesh_servers AS m USING (node)
     WHERE a.node = p_node;
    IF NOT FOUND THEN
        RETURN NULL;
    END IF;
    BEGIN
        v_found := coldfront._ask_peer(v_known.name, v_known.dsn, 'SELECT coldfront._introduce()',
                                       least(coldfront._peer_window(), '10s'));
    EXCEPTION WHEN sqlclient_unable_to_establish_sqlconnection THEN
        NULL;
    END;
    RETURN jsonb_build_object('name', v_known.name, 'server', v_known.server,
                              'identity', CASE WHEN (v_found ->> 'node')::integer = p_node
                                                    AND v_found -> 'is_standby' IS DISTINCT FROM 'true'
                                               THEN v_found -> 'identity' END);
END
$$;

-- Returns what a peer takes this server for. A physical copy and a former primary have the subscriptions of the member,
-- so the member is the server that the peer's connection string reaches.
--   member      The peer reaches this server as p_node.
--   unreached   It reaches no server as p_node, and last knew this one or a predecessor.
--   rival       It reaches another server as p_node.
--   copy        It reaches no server as p_node, and last knew another one.
--   unknown     It has no peer p_node.
CREATE OR REPLACE FUNCTION coldfront._standing(p_name text, p_dsn text, p_node integer) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_member jsonb;
BEGIN
    v_member := coldfront._ask_peer(p_name, p_dsn, format('SELECT coldfront._member_at(%s)', p_node),
                                    coldfront._peer_window() + '10s');
    RETURN CASE WHEN v_member IS NULL THEN 'unknown'
                WHEN v_member ->> 'identity' = coldfront._introduce() ->> 'identity' THEN 'member'
                WHEN v_member ->> 'identity' IS NOT NULL THEN 'rival'
                WHEN NOT coldfront._is_this_database(v_member ->> 'server') THEN 'copy' ELSE 'unreached' END;
END
$$;

-- Serializes the changes to one link until the transaction ends.
CREATE OR REPLACE FUNCTION coldfront._lock_link(p_node integer) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._exclusive_lock(coldfront._database_key('coldfront_link:' || p_node))
$$;

-- Drops a peer's slot, even if a copy of the peer or a dead connection holds it.
CREATE OR REPLACE FUNCTION coldfront._drop_slot(p_node integer) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    FOR attempt IN 1 .. 100 LOOP
        BEGIN
            PERFORM pg_terminate_backend(active_pid)
               FROM pg_replication_slots
              WHERE slot_name = coldfront._slot_name(p_node) AND active;
            PERFORM pg_drop_replication_slot(slot_name)
               FROM pg_replication_slots
              WHERE slot_name = coldfront._slot_name(p_node);
            RETURN;
        EXCEPTION WHEN object_in_use THEN
            IF attempt = 100 THEN
                RAISE;
            END IF;
            PERFORM pg_sleep(0.05);
        END;
    END LOOP;
END
$$;

-- Creates the slot for a subscribing peer. An existing slot is dropped, because it would replay stale changes.
CREATE OR REPLACE FUNCTION coldfront._make_slot(p_node integer) RETURNS name
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._drop_slot(p_node);
    RETURN (pg_create_logical_replication_slot(coldfront._slot_name(p_node), 'pgoutput')).slot_name;
END
$$;

-- Removes the claims of a peer whose releases will not arrive.
CREATE OR REPLACE FUNCTION coldfront._forget_claims_of(p_node integer) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_origin text := 'coldfront_' || pg_backend_pid();
BEGIN
    DELETE FROM coldfront.claim_acks WHERE coldfront._node_of(ticket) = p_node;
    DELETE FROM coldfront.deferred_acks WHERE coldfront._node_of(ticket) = p_node;
    DELETE FROM coldfront.silent_peers WHERE node = p_node;
    IF NOT EXISTS (SELECT FROM coldfront.claims WHERE node = p_node) THEN
        RETURN;
    END IF;
    -- Changes that have an origin are not sent to the other servers, where these claims may still be valid.
    PERFORM pg_replication_origin_create(v_origin);
    PERFORM pg_replication_origin_session_setup(v_origin);
    BEGIN
        DELETE FROM coldfront.claims WHERE node = p_node;
    EXCEPTION WHEN OTHERS OR query_canceled THEN
        PERFORM pg_replication_origin_session_reset(), pg_replication_origin_drop(v_origin);
        RAISE;
    END;
    PERFORM pg_replication_origin_session_reset(), pg_replication_origin_drop(v_origin);
END
$$;

CREATE OR REPLACE FUNCTION coldfront._hasten_apply_worker(p_subscription oid) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_hasten_apply_worker_wrapper';

-- Makes a subscription start wherever its next slot starts.
-- After a failover, its position can be beyond the peer's WAL.
CREATE OR REPLACE FUNCTION coldfront._rewind_subscription(p_node integer) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_subscription oid := (SELECT subscription FROM coldfront._mesh_links() WHERE node = p_node);
BEGIN
    FOR attempt IN 1 .. 100 LOOP
        BEGIN
            PERFORM pg_terminate_backend(pid) FROM pg_stat_subscription WHERE subid = v_subscription;
            PERFORM pg_replication_origin_advance(roname, '0/0')
               FROM pg_replication_origin
              WHERE roname = 'pg_' || v_subscription;
            EXIT;
        EXCEPTION WHEN object_in_use THEN
            IF attempt = 100 THEN
                RAISE;
            END IF;
            PERFORM pg_sleep(0.05);
        END;
    END LOOP;
    PERFORM coldfront._forget_claims_of(p_node);
END
$$;

-- Records a peer, and subscribes to it. p_slot is NULL if the subscription keeps its slot. The name of this function
-- matches the pattern that keeps statements with credentials out of the log.
CREATE OR REPLACE FUNCTION coldfront._mesh_join_peer(p_name text, p_dsn text, p_peer jsonb, p_slot text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_node integer := p_peer ->> 'node';
    v_link record;
BEGIN
    INSERT INTO coldfront.mesh_servers AS m (node, name, server, linked_as)
    VALUES (v_node, p_name, p_peer ->> 'server', coldfront._owner_id())
        ON CONFLICT (node) DO UPDATE
       SET (name, server, linked_as, standing) = (excluded.name, excluded.server, excluded.linked_as, NULL);
    -- New claims of this server must sort after those that the peer has already acknowledged.
    PERFORM coldfront._raise_ticket((p_peer ->> 'ticket')::bigint);
    SELECT s.subslotname, s.subenabled INTO v_link
      FROM coldfront._mesh_links() AS l
      JOIN pg_subscription AS s ON s.oid = l.subscription
     WHERE l.node = v_node;
    IF NOT FOUND THEN
        EXECUTE format('CREATE SUBSCRIPTION coldfront_%s CONNECTION %L PUBLICATION coldfront_claims, coldfront_news '
                       'WITH (create_slot = false, slot_name = %L, copy_data = false, origin = none, streaming = off)',
                       v_node, p_dsn, p_slot);
        RETURN;
    END IF;
    IF p_slot IS NOT NULL AND p_slot IS DISTINCT FROM v_link.subslotname THEN
        EXECUTE format('ALTER SUBSCRIPTION coldfront_%s SET (slot_name = %L)', v_node, p_slot);
    END IF;
    IF NOT v_link.subenabled THEN
        EXECUTE format('ALTER SUBSCRIPTION coldfront_%s ENABLE', v_node);
    END IF;
END
$$;

-- Makes this server receive a peer's claims, with a new slot if the old one does not continue what has been applied
-- here. Then fetches the definitions that it has missed. p_peer is the peer's _introduce().
CREATE OR REPLACE FUNCTION coldfront._subscribe(p_name text, p_dsn text, p_peer jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_node    integer := p_peer ->> 'node';
    v_is_used boolean := p_peer -> 'slots' ->> coldfront._node()::text;
    v_link    record;
    v_is_new  boolean;
    v_slot    text;
BEGIN
    SELECT m.*, s.receiver INTO v_link
      FROM coldfront._mesh_streams() AS s
      LEFT JOIN coldfront.mesh_servers AS m ON m.node = s.node
     WHERE s.node = v_node;
    v_is_new := NOT FOUND;
    IF v_link.linked_as <> coldfront._owner_id() THEN
        PERFORM coldfront._loopback('SELECT coldfront._skip_used_values(iceberg_table) FROM coldfront.tiered_views');
    END IF;
    IF NOT v_is_new
       AND (v_is_used IS NULL OR v_link.server <> p_peer ->> 'server' OR v_link.linked_as <> coldfront._owner_id()
            OR v_link.standing IN ('rival', 'copy')
            -- One of the two ends has a connection that the other has not had for some time.
            OR (v_is_used = (v_link.receiver IS NULL)
                AND v_link.broken_since < clock_timestamp() - coldfront._peer_window())) THEN
        -- Without a slot, the subscription cannot advance while it is being rewound.
        PERFORM coldfront._ask_peer(p_name, p_dsn, format('SELECT coldfront._drop_slot(%s)', coldfront._node()));
        PERFORM coldfront._loopback(format('SELECT coldfront._rewind_subscription(%s)', v_node));
        v_is_new := true;
    END IF;
    IF v_is_new THEN
        v_slot := coldfront._ask_peer(p_name, p_dsn, format('SELECT coldfront._make_slot(%s)', coldfront._node()),
                                      '10 min');
    END IF;
    IF v_is_new OR v_link.linked_as IS NULL OR v_link.server IS DISTINCT FROM p_peer ->> 'server'
       OR v_link.name <> p_name THEN
        PERFORM coldfront._loopback(format('SELECT coldfront._mesh_join_peer(%L, %L, %L, %L)',
                                           p_name, p_dsn, p_peer, v_slot));
    END IF;
    PERFORM coldfront._loopback(format('SELECT coldfront._hasten_apply_worker(%s)', subscription))
       FROM coldfront._mesh_links() WHERE node = v_node AND (v_is_new OR v_link.receiver IS NULL);
    PERFORM coldfront._loopback(format('SELECT coldfront._set_storage_secrets(%L)',
                                       coldfront._ask_peer(p_name, p_dsn, 'SELECT coldfront._all_secrets()')));
    PERFORM coldfront._loopback(format('SELECT coldfront._take_relations(%L)',
                                       coldfront._ask_peer(p_name, p_dsn, 'SELECT coldfront._all_relations()')));
END
$$;
