-- Who may read past states. The library reads the columns by position.

-- The OID zero, which is shown as "-", stands for all tables and for PUBLIC. These types follow a rename, and a dump
-- has them as names.
CREATE TABLE IF NOT EXISTS coldfront.time_travel_grant (
    relation regclass,
    grantee  regrole,
    PRIMARY KEY (relation, grantee)
) USING heap;
COMMENT ON TABLE coldfront.time_travel_grant IS 'The roles that may read the past states of tables of other owners';
-- No trigger fires when a role is dropped. Its number must not reach a dump, where it could be that of another role.
SELECT pg_catalog.pg_extension_config_dump('coldfront.time_travel_grant',
    'WHERE (grantee::oid = 0 OR grantee::oid IN (SELECT oid FROM pg_catalog.pg_roles)) '
    'AND (relation::oid = 0 OR relation::oid IN (SELECT oid FROM pg_catalog.pg_class))');
-- The owner of the tables must be able to restore a dump. A trigger checks each row.
GRANT SELECT, INSERT ON coldfront.time_travel_grant TO PUBLIC;
