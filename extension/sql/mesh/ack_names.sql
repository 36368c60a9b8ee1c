-- claim_acks.ack_from_name shows who has acknowledged a claim of this server. The protocol uses only node numbers.

CREATE OR REPLACE FUNCTION coldfront._name_ack() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    NEW.ack_from_name := (SELECT s.name FROM coldfront.mesh_servers AS s WHERE s.node = NEW.node);
    RETURN NEW;
END
$$;
CREATE OR REPLACE TRIGGER on_ack_name BEFORE INSERT ON coldfront.claim_acks
    FOR EACH ROW EXECUTE FUNCTION coldfront._name_ack();
ALTER TABLE coldfront.claim_acks ENABLE REPLICA TRIGGER on_ack_name;

-- The servers of a mesh are updated one after another, and replication to one that lacks a published column would stop.
DO $$
BEGIN
    IF EXISTS (SELECT FROM pg_catalog.pg_publication_tables
                WHERE (pubname, schemaname, tablename) = ('coldfront_news', 'coldfront', 'claim_acks')
                  AND 'ack_from_name' = ANY (attnames)) THEN
        ALTER PUBLICATION coldfront_news DROP TABLE coldfront.claim_acks;
        ALTER PUBLICATION coldfront_news ADD TABLE coldfront.claim_acks (iceberg_table, ticket, node, is_taken_back);
    END IF;
END
$$;
