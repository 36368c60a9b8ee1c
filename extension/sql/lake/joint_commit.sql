-- Tells the commit protocol how a transaction affects a tiered table. See coldfront.joint_commit in schema/lake.sql.

-- Records that this transaction moves the cutoff. An older snapshot still gets a consistent view of the heap and the
-- lake if it sees the transaction p_settled_by.
CREATE OR REPLACE FUNCTION coldfront._note_cutover(p_ref text, p_settled_by bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_note_cutover_wrapper';

-- Records that this transaction changes only rows at or above the cutoff, which no query reads from the lake.
CREATE OR REPLACE FUNCTION coldfront._changes_are_unseen(p_ref text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_changes_are_unseen_wrapper';
