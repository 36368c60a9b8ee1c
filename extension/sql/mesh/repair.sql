-- Repairs the links of a mesh after a failover, the loss of a slot or the start of a copy. A background worker runs
-- these functions. It never adds or removes a member, and never enables a subscription that a person has disabled.

-- Starts that worker, unless it is running.
CREATE OR REPLACE FUNCTION coldfront._start_mesh_repair() RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', '_start_mesh_repair_wrapper';

-- Whether some link is not known to work. With p_is_recent, links that have been broken for a minute do not count.
CREATE OR REPLACE FUNCTION coldfront._mesh_needs_repair(p_is_recent boolean DEFAULT false) RETURNS boolean
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- PostgreSQL 16 cannot run the next query.
    IF NOT EXISTS (SELECT FROM coldfront.mesh_servers) THEN
        RETURN false;
    END IF;
    RETURN EXISTS (SELECT FROM coldfront.mesh_servers AS m
                     JOIN coldfront._mesh_streams() AS s USING (node)
                    WHERE (s.is_enabled OR m.standing IN ('rival', 'copy'))
                      AND CASE WHEN p_is_recent THEN m.broken_since > clock_timestamp() - interval '1 min'
                               ELSE m.broken_since IS NOT NULL OR s.sender IS NULL OR s.receiver IS NULL
                                    OR m.linked_as IS DISTINCT FROM coldfront._owner_id()
                                    OR m.server IS NULL OR m.node IN (SELECT node FROM coldfront.silent_peers) END);
END
$$;

-- Records the outcome of a repair. A server that is not the member gives up its streams, so that it neither takes the
-- member's claims nor retains WAL.
CREATE OR REPLACE FUNCTION coldfront._note_link(p_node integer, p_standing text, p_fault text, p_works boolean)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE coldfront.mesh_servers
       SET (standing, fault, broken_since)
           = (p_standing, p_fault, CASE WHEN NOT p_works THEN coalesce(broken_since, clock_timestamp()) END)
     WHERE node = p_node AND (standing, fault, broken_since IS NULL) IS DISTINCT FROM (p_standing, p_fault, p_works);
    IF p_standing IN ('rival', 'copy')
       AND EXISTS (SELECT FROM coldfront._mesh_links() WHERE node = p_node AND is_enabled) THEN
        EXECUTE format('ALTER SUBSCRIPTION coldfront_%s DISABLE', p_node);
        PERFORM coldfront._drop_slot(p_node);
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._repair_link(p_node integer) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_link     record;
    v_peer     jsonb;
    v_standing text;
    v_fault    text;
    v_works    boolean;
BEGIN
    SELECT a.*, m.standing, m.fault, s.sender, s.receiver, s.has_slot INTO v_link
      FROM coldfront._mesh_addresses() AS a
      JOIN coldfront.mesh_servers AS m USING (node)
      JOIN coldfront._mesh_streams() AS s USING (node)
     WHERE a.node = p_node AND (s.is_enabled OR m.standing IN ('rival', 'copy'));
    IF NOT FOUND THEN
        RETURN;
    END IF;
    -- The streams must have been up before the definitions are fetched, or one could fall between the two.
    v_works := v_link.sender IS NOT NULL AND v_link.receiver IS NOT NULL;
    v_standing := v_link.standing;
    BEGIN
        v_peer := coldfront._ask_peer(v_link.name, v_link.dsn, 'SELECT coldfront._introduce()');
        IF v_peer -> 'is_standby' = 'true' OR (v_peer ->> 'node')::integer <> p_node THEN
            RAISE EXCEPTION 'its connection string reaches %',
                CASE WHEN v_peer -> 'is_standby' = 'true' THEN 'a standby' ELSE 'node ' || (v_peer ->> 'node') END;
        END IF;
        v_standing := coldfront._standing(v_link.name, v_link.dsn, v_link.own_node);
        -- The absence of the member does not make a copy its successor.
        IF v_link.standing IN ('rival', 'copy') AND v_standing <> 'member' THEN
            v_standing := v_link.standing;
        END IF;
        PERFORM coldfront._lock_link(p_node);
        -- mesh_join() or mesh_leave() may have run in the meantime.
        IF NOT EXISTS (SELECT FROM coldfront._mesh_addresses() AS a
                         JOIN coldfront.mesh_servers AS m USING (node)
                        WHERE a.node = p_node AND a.dsn = v_link.dsn
                          AND m.standing IS NOT DISTINCT FROM v_link.standing) THEN
            RETURN;
        ELSIF v_standing IN ('member', 'unreached') THEN
            IF v_link.own_node <> coldfront._node() THEN
                RAISE EXCEPTION 'this server joined it as node %, but coldfront.node is %',
                    v_link.own_node, coldfront._node();
            END IF;
            v_peer := coldfront._ask_peer(v_link.name, v_link.dsn, 'SELECT coldfront._introduce()');
            v_works := v_works AND v_peer -> 'slots' -> coldfront._node()::text IS NOT DISTINCT FROM 'true';
            PERFORM coldfront._subscribe(v_link.name, v_link.dsn, v_peer);
            -- The peer repairs the other direction.
            -- Its loopback connection, which it needs to answer claims, is tested too.
            PERFORM coldfront._ask_peer(v_link.name, v_link.dsn,
                                        format('SELECT coldfront._loopback(%L)',
                                               CASE WHEN v_link.sender IS NULL
                                                    THEN 'SELECT coldfront._start_mesh_repair()'
                                                    ELSE 'SELECT 1' END));
        ELSE
            v_works := false;
        END IF;
    EXCEPTION WHEN OTHERS THEN
        v_fault := regexp_replace(SQLERRM, '^coldfront: ', '');
        v_standing := v_link.standing;
        v_works := false;
    END;
    IF v_fault IS DISTINCT FROM v_link.fault AND v_fault IS NOT NULL THEN
        RAISE WARNING 'coldfront: could not repair the link to server %: %', quote_ident(v_link.name), v_fault
            USING HINT = 'The repair will be retried. See coldfront.mesh_status().';
    ELSIF v_standing IN ('rival', 'copy') AND v_standing IS DISTINCT FROM v_link.standing THEN
        RAISE WARNING 'coldfront: disconnecting from server %, which knows another server as node %',
            quote_ident(v_link.name), v_link.own_node
            USING HINT = 'See coldfront.check().';
    END IF;
    PERFORM coldfront._loopback(format('SELECT coldfront._note_link(%s, %L, %L, %L)',
                                       p_node, v_standing, v_fault, v_works));
END
$$;

-- Returns what is wrong with each link, and the statements that put it right if the worker cannot.
CREATE OR REPLACE FUNCTION coldfront._link_troubles(OUT node integer, OUT severity text, OUT trouble text,
                                                    OUT remedy text)
    RETURNS SETOF record
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT DISTINCT ON (m.node) m.node::integer, t.severity, t.trouble, t.remedy
      FROM coldfront.mesh_servers AS m
      LEFT JOIN coldfront._mesh_streams() AS s USING (node),
           LATERAL (SELECT s.sender IS NULL OR s.receiver IS NULL,
                           EXISTS (SELECT FROM coldfront.silent_peers AS q WHERE q.node = m.node AND q.sign = s.sender),
                           format('SELECT coldfront.mesh_join_all(%L, ''<its connection string>'', '
                                  '''<name of this server>'', ''<connection string of this server>'');', m.name),
                           format('Start that server, or promote its standby. If it is permanently lost, run '
                                  'SELECT coldfront.mesh_leave(%L);',
                                  m.name)) AS l (is_down, is_silent, join_all, wait_or_leave),
           LATERAL (VALUES (1, m.standing IN ('rival', 'copy'), 'error',
                            format('it knows another server as node %s, so this one is a copy or a former primary',
                                   coldfront._node()),
                            'Stop this server, or detach it with SELECT coldfront.mesh_leave(). '
                            'To replace the other server, stop that one and run ' || l.join_all),
                           (2, s.node IS NULL, 'error', 'the subscription to it is missing', l.join_all),
                           (3, NOT s.is_enabled, 'warning', 'the subscription to it is disabled',
                            format('ALTER SUBSCRIPTION coldfront_%s ENABLE;', m.node)),
                           (4, (l.is_down OR l.is_silent) AND m.fault IS NOT NULL, 'warning', m.fault, l.wait_or_leave),
                           (5, l.is_down AND m.standing = 'unknown', 'error',
                            'it has not joined this server, or has removed it', l.join_all),
                           (6, l.is_down AND m.standing = 'unreached', 'error',
                            'its connection string for this server does not reach this server', l.join_all),
                           (7, NOT s.has_slot, 'warning', 'it has no usable replication slot on this server',
                            'It creates one when it is running; see coldfront.check() there.'),
                           (8, s.sender IS NULL, 'warning',
                            format('it has not been connected since %s', s.inactive_since), l.wait_or_leave),
                           (9, s.receiver IS NULL, 'warning', 'this server cannot connect to it; see the server log',
                            l.wait_or_leave),
                           (10, l.is_silent, 'warning', 'it does not respond', l.wait_or_leave))
           AS t (rank, applies, severity, trouble, remedy)
     WHERE t.applies
     ORDER BY m.node, t.rank;
$$;

CREATE OR REPLACE FUNCTION coldfront.mesh_status()
    RETURNS TABLE (node integer, name text, last_reply timestamptz, lag_bytes bigint, writers bigint, trouble text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT n.node, n.name, r.reply_time, pg_wal_lsn_diff(pg_current_wal_flush_lsn(), l.confirmed_flush_lsn)::bigint,
           (SELECT count(*) FROM coldfront.claims AS c WHERE c.node = n.node), t.trouble
      FROM (SELECT s.node::integer, s.name FROM coldfront.mesh_servers AS s
            UNION ALL
            SELECT coldfront._node(), 'this server') AS n
      LEFT JOIN coldfront._link_troubles() AS t ON t.node = n.node
      LEFT JOIN pg_replication_slots AS l ON l.slot_name = coldfront._slot_name(n.node)
      LEFT JOIN pg_stat_replication AS r ON r.pid = l.active_pid
     ORDER BY 1;
$$;
COMMENT ON FUNCTION coldfront.mesh_status IS 'Returns each server''s last reply, replication lag, writers and errors';
