-- Commits of PostgreSQL that changed the lake with them. A statement whose snapshot does not see such a commit reads the
-- lake as it was before; the row stands until no snapshot can miss it. Written and read by the extension alone.

CREATE TABLE IF NOT EXISTS coldfront.joint_commit (
    iceberg_table text COLLATE "C" NOT NULL,
    ordinal       bigint NOT NULL,
    before        bigint,
    settled_by    bigint
);
-- A dump has the last drains, by which the restored database knows whether others came later.
SELECT pg_catalog.pg_extension_config_dump('coldfront.joint_commit', 'WHERE ordinal = 0');
-- A publication of all tables has it, and has to remove its rows elsewhere too.
ALTER TABLE coldfront.joint_commit REPLICA IDENTITY FULL;
CREATE INDEX IF NOT EXISTS joint_commit_iceberg_table ON coldfront.joint_commit (iceberg_table);
GRANT SELECT ON coldfront.joint_commit TO coldfront_admin;
COMMENT ON TABLE coldfront.joint_commit IS 'Recent commits that changed rows of cold tables';
COMMENT ON COLUMN coldfront.joint_commit.ordinal IS 'Order among the commits of a table; 0 for the last drain that this database knows of, whose transaction is settled_by';
COMMENT ON COLUMN coldfront.joint_commit.before IS 'For changed rows: Iceberg snapshot the table had until then; NULL for none';
COMMENT ON COLUMN coldfront.joint_commit.settled_by IS 'For a moved cutoff: who does not see this transaction either cannot read the table; NULL for changed rows; negative for a drain that the lake may have though PostgreSQL failed';

-- Says that this transaction moves the cutoff, and which transaction a snapshot has to see so that heap and lake fit all the
-- same.
CREATE OR REPLACE FUNCTION coldfront._note_cutover(p_ref text, p_settled_by bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_note_cutover_wrapper';

-- Says that what this transaction changes in a table stands beyond the cutoff, where nobody reads it.
CREATE OR REPLACE FUNCTION coldfront._changes_are_unseen(p_ref text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_changes_are_unseen_wrapper';
