-- The protocol that serializes the writers of a cold table across servers (docs/internals/bakery.md). Its rows are sent
-- by logical replication, which stops on any error. For that reason its tables have no unique keys, the replica
-- triggers never raise errors, and each server modifies only its own rows. It does so over the loopback connection to
-- itself, never in the apply worker's transaction.

-- EXECUTE on this function confers the privileges of the role in coldfront.loopback_dsn.
CREATE OR REPLACE FUNCTION coldfront._loopback(p_sql text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_loopback_wrapper';
COMMENT ON FUNCTION coldfront._loopback IS
    'Runs a statement in a separate transaction and returns the first column of its first row';

CREATE OR REPLACE FUNCTION coldfront._node_of(p_ticket bigint) RETURNS integer
    LANGUAGE c IMMUTABLE STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '_node_of_wrapper';

-- These functions run on the loopback connection.
CREATE OR REPLACE FUNCTION coldfront._insert_claim(p_ref text, p_transaction bigint, p_pid integer) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_insert_claim_wrapper';
CREATE OR REPLACE FUNCTION coldfront._raise_ticket(p_ticket bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_raise_ticket_wrapper';
CREATE OR REPLACE FUNCTION coldfront._answer_claim(p_ref text, p_ticket bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_answer_claim_wrapper';
CREATE OR REPLACE FUNCTION coldfront._release_claim(p_ref text, p_ticket bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_release_claim_wrapper';
CREATE OR REPLACE FUNCTION coldfront._claim_turn(p_ref text, p_ticket bigint, p_silent integer[]) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_claim_turn_wrapper';
CREATE OR REPLACE FUNCTION coldfront._ask_again(p_ticket bigint) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_ask_again_wrapper';
CREATE OR REPLACE FUNCTION coldfront._has_turn(p_ref text, p_ticket bigint) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_has_turn_wrapper';

-- This is a procedure because the end-of-transaction callback cannot receive a result row, even an empty one.
CREATE OR REPLACE PROCEDURE coldfront._release(p_ref text, p_ticket bigint)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$ SELECT coldfront._release_claim(p_ref, p_ticket) $$;

CREATE OR REPLACE FUNCTION coldfront._forget_claim(p_ticket bigint) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    -- This cleanup does not need to be durable.
    SELECT set_config('synchronous_commit', 'off', true);
    DELETE FROM coldfront.claim_acks WHERE ticket = p_ticket;
    DELETE FROM coldfront.deferred_acks WHERE ticket = p_ticket;
$$;

-- Responds to a new or repeated claim from another server.
CREATE OR REPLACE FUNCTION coldfront._on_claim_apply() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._bakery_armed() THEN
        PERFORM coldfront._loopback(format('SELECT coldfront._answer_claim(%L, %s)', NEW.iceberg_table, NEW.ticket));
        -- A server that makes new claims must not be overtaken without a chance to respond.
        DELETE FROM coldfront.silent_peers WHERE node = NEW.node AND TG_OP = 'INSERT';
    END IF;
    RETURN NULL;
EXCEPTION WHEN OTHERS THEN
    RAISE WARNING 'coldfront: could not respond to the request of server % for the write lock on %: %',
        NEW.node, NEW.iceberg_table, SQLERRM
        USING HINT = 'That server repeats its request every second.';
    RETURN NULL;
END
$$;

-- Removes this server's acknowledgments of a claim that another server has released.
CREATE OR REPLACE FUNCTION coldfront._on_claim_release() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._bakery_armed() THEN
        PERFORM coldfront._loopback(format('SELECT coldfront._forget_claim(%s)', OLD.ticket));
    END IF;
    RETURN NULL;
EXCEPTION WHEN OTHERS THEN
    RAISE WARNING 'coldfront: could not remove acknowledgments for a claim of server %: %', OLD.node, SQLERRM;
    RETURN NULL;
END
$$;

-- Acknowledgments are replicated to every server. Keep only those addressed to this one.
CREATE OR REPLACE FUNCTION coldfront._on_ack_apply() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._node_of(NEW.ticket) = coldfront._node() THEN
        DELETE FROM coldfront.silent_peers WHERE node = abs(NEW.node);
        DELETE FROM coldfront.claim_acks WHERE ticket = NEW.ticket AND node = NEW.node AND NEW.node < 0;
        RETURN NEW;
    END IF;
    RETURN NULL;
EXCEPTION WHEN OTHERS THEN
    RETURN NULL;
END
$$;

CREATE OR REPLACE TRIGGER on_claim_apply AFTER INSERT OR UPDATE ON coldfront.claims
    FOR EACH ROW EXECUTE FUNCTION coldfront._on_claim_apply();
CREATE OR REPLACE TRIGGER on_claim_release AFTER DELETE ON coldfront.claims
    FOR EACH ROW EXECUTE FUNCTION coldfront._on_claim_release();
CREATE OR REPLACE TRIGGER on_ack_apply BEFORE INSERT ON coldfront.claim_acks
    FOR EACH ROW EXECUTE FUNCTION coldfront._on_ack_apply();
ALTER TABLE coldfront.claims ENABLE REPLICA TRIGGER on_claim_apply, ENABLE REPLICA TRIGGER on_claim_release;
ALTER TABLE coldfront.claim_acks ENABLE REPLICA TRIGGER on_ack_apply;
