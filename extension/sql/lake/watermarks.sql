-- Watermarks identify how recent a state is, and let a read require a minimum state. See extension/src/watermark.

CREATE OR REPLACE FUNCTION coldfront.last_watermark() RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'last_watermark_wrapper';
COMMENT ON FUNCTION coldfront.last_watermark IS
    'Returns a token that covers all writes of this session''s last committed transaction';

CREATE OR REPLACE FUNCTION coldfront.watermark_covers(watermark text, other text) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'watermark_covers_wrapper';
COMMENT ON FUNCTION coldfront.watermark_covers IS
    'Returns true if the first token is at least as recent as the second. The result holds on the server that issued '
    'the tokens and on its standbys';

CREATE OR REPLACE FUNCTION coldfront._reach_watermark() RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_reach_watermark_wrapper';

CREATE OR REPLACE FUNCTION coldfront.at_least(watermark text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM set_config('coldfront.min_watermark', watermark, true);
    PERFORM coldfront._reach_watermark();
END
$$;
COMMENT ON FUNCTION coldfront.at_least(text) IS
    'Makes the rest of the transaction see at least the writes that the token covers';

CREATE OR REPLACE FUNCTION coldfront.head(p_relation regclass) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'head_wrapper';
COMMENT ON FUNCTION coldfront.head IS
    'Returns the table''s position as known to this server. It is at most 10 seconds old, or as old as the cached '
    'snapshot that reads use';

CREATE OR REPLACE FUNCTION coldfront.head_from_catalog(p_relation regclass) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'head_from_catalog_wrapper';
COMMENT ON FUNCTION coldfront.head_from_catalog IS
    'Returns the table''s position according to the catalog. On a standby, it returns what has been received from '
    'the primary';

CREATE OR REPLACE FUNCTION coldfront.served_watermark(p_relation regclass) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'served_watermark_wrapper';
COMMENT ON FUNCTION coldfront.served_watermark IS
    'Returns a lower bound of the position that the session''s last read of the table saw, or NULL before the first '
    'read';

CREATE OR REPLACE FUNCTION coldfront.table_watermark(p_relation regclass) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'table_watermark_wrapper';
COMMENT ON FUNCTION coldfront.table_watermark IS
    'Returns a number that covers the committed cold rows of a relation and is valid on all servers';

CREATE OR REPLACE FUNCTION coldfront.table_head(p_relation regclass) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'table_head_wrapper';
COMMENT ON FUNCTION coldfront.table_head IS
    'Returns the table watermark at which this server would read a relation now, without waiting for a drain';

CREATE OR REPLACE FUNCTION coldfront.served_table_watermark(p_relation regclass) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'served_table_watermark_wrapper';
COMMENT ON FUNCTION coldfront.served_table_watermark IS
    'Returns the table watermark at which this session last read a relation, or NULL if it has not read it';

CREATE OR REPLACE FUNCTION coldfront.at_least(p_relation regclass, watermark bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_at_least_number_wrapper';
COMMENT ON FUNCTION coldfront.at_least(regclass, bigint) IS
    'Makes later statements see a relation at least at a result of table_watermark';

CREATE OR REPLACE FUNCTION coldfront._request_mark(p_delta oid) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_request_mark_wrapper';

-- A mesh peer calls this when one of its readers waits for a token of this server. It does not wait for the drains.
CREATE OR REPLACE FUNCTION coldfront._request_drains(p_refs text[]) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT count(coldfront._request_mark(coldfront._delta(foreign_table)))
      FROM coldfront.tiered_views
     WHERE iceberg_table = ANY (p_refs);
$$;
