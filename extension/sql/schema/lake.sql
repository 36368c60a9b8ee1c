-- This database's identity, and what it records about its commits, its Iceberg tables and their files.

-- The table is not dumped, so a restored dump inherits nothing. pg_upgrade and physical copies keep its row.
CREATE TABLE IF NOT EXISTS coldfront.server_identity (
    server         text PRIMARY KEY,
    data_directory text NOT NULL,
    -- The servers that this one replaced by failover or pg_upgrade.
    predecessors   text[] NOT NULL,
    -- False until the owner marks in the warehouse name this server instead of a predecessor.
    has_marked     boolean NOT NULL DEFAULT true
);
-- With data_directory, the place at which the server got its identity, or was last confirmed as the original.
ALTER TABLE coldfront.server_identity ADD COLUMN IF NOT EXISTS machine text;
-- The predecessors that this server does not replace. It has only got its own copy of their warehouse.
ALTER TABLE coldfront.server_identity ADD COLUMN IF NOT EXISTS originals text[] NOT NULL DEFAULT '{}';
-- The database of this cluster whose files this one has used until it got its own.
ALTER TABLE coldfront.server_identity ADD COLUMN IF NOT EXISTS template oid;
COMMENT ON TABLE coldfront.server_identity IS
    'The server on which this database last ran as a primary, and the servers before it';

-- Transactions that moved a cutoff. Each row is kept at least until every snapshot sees its commit. The rows with
-- ordinal 0 and the column "before" come from release 0.2.0; see legacy/drains.sql. The namespaces pg_untiered and
-- pg_restored name a relation by its OID.
CREATE TABLE IF NOT EXISTS coldfront.joint_commit (
    iceberg_table text COLLATE "C" NOT NULL,
    ordinal       bigint NOT NULL,
    before        bigint,
    settled_by    bigint
);
SELECT pg_catalog.pg_extension_config_dump('coldfront.joint_commit', 'WHERE ordinal = 0');
-- A FOR ALL TABLES publication includes this table and must be able to replicate its deletes.
ALTER TABLE coldfront.joint_commit REPLICA IDENTITY FULL;
CREATE INDEX IF NOT EXISTS joint_commit_iceberg_table ON coldfront.joint_commit (iceberg_table);
GRANT SELECT ON coldfront.joint_commit TO coldfront_admin;
COMMENT ON TABLE coldfront.joint_commit IS 'Recent commits that moved the cutoff of a table';
COMMENT ON COLUMN coldfront.joint_commit.ordinal IS
    '0 marks the last drain of release 0.2.0, whose transaction is in settled_by, and -1 a lowered cutoff';
COMMENT ON COLUMN coldfront.joint_commit.before IS 'Unused';
COMMENT ON COLUMN coldfront.joint_commit.settled_by IS
    'The transaction that an older snapshot must see to read the table';

CREATE TABLE IF NOT EXISTS coldfront.lake_state (
    iceberg_table   text COLLATE "C" PRIMARY KEY,
    rows_changed_by bigint NOT NULL,
    pointer         text NOT NULL,
    metadata        text,
    request         text,
    committed_at    timestamptz NOT NULL
);
COMMENT ON TABLE coldfront.lake_state IS 'The last commit of this database to each table in a REST catalog';
COMMENT ON COLUMN coldfront.lake_state.metadata IS 'The Iceberg metadata after the commit, without its history';
COMMENT ON COLUMN coldfront.lake_state.request IS
    'The change, until a background worker has confirmed that the catalog has it';
SELECT pg_catalog.pg_extension_config_dump('coldfront.lake_state', '');
GRANT SELECT ON coldfront.lake_state TO coldfront_admin;

CREATE TABLE IF NOT EXISTS coldfront.lake_token (
    iceberg_table text PRIMARY KEY,
    -- The tokens that the table may currently have. The last one is the intended one.
    tokens        text[] NOT NULL,
    noted_by      text NOT NULL DEFAULT coldfront._owner_id()
);
-- Releases before 0.3.0 had a different default.
ALTER TABLE coldfront.lake_token ALTER noted_by SET DEFAULT coldfront._owner_id();
COMMENT ON TABLE coldfront.lake_token IS 'Tokens by which this database recognizes the Iceberg tables that it owns';
SELECT pg_catalog.pg_extension_config_dump('coldfront.lake_token', '');
GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.lake_token TO coldfront_admin;

CREATE TABLE IF NOT EXISTS coldfront.pending_drop (
    id                uuid PRIMARY KEY DEFAULT pg_catalog.gen_random_uuid(),
    iceberg_table     text NOT NULL,
    purge             boolean NOT NULL,
    table_uuid        text,
    -- The owner token of a table in a REST catalog.
    token             text,
    -- The last metadata file of a table in the embedded lake; NULL with a REST catalog.
    metadata_location text,
    lake              bytea NOT NULL DEFAULT coldfront._lake_key(),
    dropped_by        text NOT NULL DEFAULT coldfront._owner_id(),
    dropped_in        xid8 NOT NULL DEFAULT pg_catalog.pg_current_xact_id(),
    -- The error of the last attempt.
    error             text,
    retry_at          timestamptz NOT NULL DEFAULT '-infinity'
);
COMMENT ON TABLE coldfront.pending_drop IS 'Dropped tables whose removal from the lake has not been confirmed yet';
GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.pending_drop TO coldfront_admin;

-- Releases 0.3.0 and 0.4.0 kept here the files that were committed during a base backup, because it may have copied the
-- warehouse before them. Only the restore of such a backup uses the table.
CREATE TABLE IF NOT EXISTS coldfront.backup_file (
    -- The path below the default warehouse.
    name       text COLLATE "C",
    start_byte bigint,
    end_byte   bigint,
    content    bytea STORAGE EXTERNAL NOT NULL,
    saved_on   text NOT NULL DEFAULT coldfront._server_id(),
    PRIMARY KEY (name, end_byte)
);
COMMENT ON TABLE coldfront.backup_file IS
    'Files of the default warehouse that an earlier release wrote while a base backup was running';

-- The directories of the default warehouse whose files coldfront.log_warehouse() has yet to log. An empty name stands
-- for those of all tables.
CREATE TABLE IF NOT EXISTS coldfront.unlogged_directory (directory text PRIMARY KEY);
COMMENT ON TABLE coldfront.unlogged_directory IS
    'Directories of the default warehouse with files that have not gone through the WAL';
-- The server has logged the files up to this path in the background.
ALTER TABLE coldfront.unlogged_directory ADD COLUMN IF NOT EXISTS logged_to text COLLATE "C" NOT NULL DEFAULT '';
GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.unlogged_directory TO coldfront_admin;

CREATE TABLE IF NOT EXISTS coldfront.confirmed_warehouse (directory text PRIMARY KEY);
COMMENT ON TABLE coldfront.confirmed_warehouse IS 'Warehouse directories that the standbys get by other means';
GRANT SELECT, INSERT, DELETE ON coldfront.confirmed_warehouse TO coldfront_admin;

CREATE TABLE IF NOT EXISTS coldfront.former_warehouse (
    table_uuid text,
    warehouse  text,
    -- The directory of the table's metadata files, which is the same below both warehouses.
    directory  text NOT NULL,
    -- The warehouse that has the table now; NULL if the move has lost some of its snapshots.
    moved_to   text,
    -- Whether the files are in the default warehouse, which keeps them until their copies have been verified.
    is_pending boolean NOT NULL,
    -- Why the last verification has failed.
    error      text,
    PRIMARY KEY (table_uuid, warehouse)
);
COMMENT ON TABLE coldfront.former_warehouse IS 'Warehouses that tables have left, and that may still have their files';
GRANT SELECT, INSERT, UPDATE, DELETE ON coldfront.former_warehouse TO coldfront_admin;
