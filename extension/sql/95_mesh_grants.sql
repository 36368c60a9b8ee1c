-- The loopback and remote connections are superuser sessions, so only superusers may use them directly.
REVOKE EXECUTE ON FUNCTION coldfront._loopback(text), coldfront._remote(text, text), coldfront.mesh_join(text, text), coldfront.mesh_leave(text),
    coldfront.mesh_join_all(text, text, text, text), coldfront._start_mesh_repair(), coldfront._hasten_apply_worker(oid) FROM coldfront_admin;
REVOKE ALL ON PROCEDURE coldfront._release(text, bigint) FROM PUBLIC;
GRANT SELECT ON coldfront.claims, coldfront.claim_acks, coldfront.deferred_acks, coldfront.silent_peers, coldfront.mesh_servers,
    coldfront.highest_ticket TO coldfront_admin;
