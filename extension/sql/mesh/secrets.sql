-- Credentials are not part of any publication. A joining server copies the ones it lacks from the server that it joins.
-- Later changes are sent directly to each peer, using the connection string of the subscription to that peer.

CREATE OR REPLACE FUNCTION coldfront._all_secrets() RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_object_agg(purpose, payload), '{}') FROM coldfront.storage_secret;
$$;

-- The name of this function matches the pattern that keeps statements with credentials out of the log.
CREATE OR REPLACE FUNCTION coldfront._set_storage_secrets(p_all jsonb, p_replace boolean DEFAULT false) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._keep_secret(key, value) FROM jsonb_each(p_all)
     WHERE p_replace OR key NOT IN (SELECT purpose FROM coldfront.storage_secret);
$$;

-- Sends a credential that was set on this server to the other servers.
CREATE OR REPLACE FUNCTION coldfront._share_secret(p_purpose text, p_payload jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_peer record;
BEGIN
    FOR v_peer IN SELECT * FROM coldfront._mesh_addresses() LOOP
        BEGIN
            -- A test copy is often given credentials of its own.
            CONTINUE WHEN coldfront._is_replaced_at(v_peer.node);
            PERFORM coldfront._ask_peer(v_peer.name, v_peer.dsn,
                                        format('SELECT coldfront._set_storage_secrets(%L, true)',
                                               jsonb_build_object(p_purpose, p_payload)));
        EXCEPTION WHEN OTHERS THEN
            RAISE WARNING 'coldfront: could not send the new credentials to server %: %',
                quote_ident(v_peer.name), SQLERRM
                USING HINT = 'Set the credentials on that server too.';
        END;
    END LOOP;
END
$$;
