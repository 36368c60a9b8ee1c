-- PostgreSQL commits that also changed the lake. A statement whose snapshot does not see such a commit reads the
-- earlier state of the lake. Each row is kept until every snapshot sees its commit. Only the extension uses this table.

CREATE TABLE IF NOT EXISTS coldfront.joint_commit (
    iceberg_table text COLLATE "C" NOT NULL,
    ordinal       bigint NOT NULL,
    before        bigint,
    settled_by    bigint
);
-- Dumps include each table's latest drain, so that a restored database can detect later ones.
SELECT pg_catalog.pg_extension_config_dump('coldfront.joint_commit', 'WHERE ordinal = 0');
-- A FOR ALL TABLES publication includes this table and must be able to replicate its deletes.
ALTER TABLE coldfront.joint_commit REPLICA IDENTITY FULL;
CREATE INDEX IF NOT EXISTS joint_commit_iceberg_table ON coldfront.joint_commit (iceberg_table);
GRANT SELECT ON coldfront.joint_commit TO coldfront_admin;
COMMENT ON TABLE coldfront.joint_commit IS 'Recent commits that changed rows of cold tables';
COMMENT ON COLUMN coldfront.joint_commit.ordinal IS 'Position among the commits of a table; 0 marks the latest drain known to this database, whose transaction is in settled_by';
COMMENT ON COLUMN coldfront.joint_commit.before IS 'For row changes, the Iceberg snapshot before the commit; NULL if there was none';
COMMENT ON COLUMN coldfront.joint_commit.settled_by IS 'For a cutoff change, the transaction that an older snapshot must see to read the table; NULL for row changes; negative for a drain that may have committed in the lake but not in PostgreSQL';

-- Records that this transaction moves the cutoff. An older snapshot still gets a consistent view of the heap and the
-- lake if it sees the transaction p_settled_by.
CREATE OR REPLACE FUNCTION coldfront._note_cutover(p_ref text, p_settled_by bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_note_cutover_wrapper';

-- Records that this transaction changes only rows at or above the cutoff, which no query reads from the lake.
CREATE OR REPLACE FUNCTION coldfront._changes_are_unseen(p_ref text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_changes_are_unseen_wrapper';
