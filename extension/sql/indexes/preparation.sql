-- Builds the indexes of cold rows before statements need them.

-- Starts the build of an index in the background, and returns its report as _describe_index does.
CREATE OR REPLACE FUNCTION coldfront._start_index(p_index oid) RETURNS jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_start_index_wrapper';

-- Starts the builds for a table, and returns whether any is still running. Key checks need each unique index, and
-- statements will go on to use the indexes that they have used. A standby cannot tell which those are on its primary.
CREATE OR REPLACE FUNCTION coldfront._prepare_indexes(p_table regclass) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT count(*) FILTER (WHERE coldfront._start_index(indexrelid) ->> 'state' = 'building') > 0
      FROM (SELECT indexrelid FROM pg_index
             WHERE indrelid = p_table AND indisvalid
               AND (indisunique OR pg_is_in_recovery() OR pg_stat_get_numscans(indexrelid) > 0)
             ORDER BY indisunique DESC, indexrelid) AS wanted;
$$;

-- Does that for all tables with so many cold rows that a statement would not index them itself.
CREATE OR REPLACE FUNCTION coldfront._prepare_all_indexes() RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._prepare_indexes(t.real_table)
      FROM coldfront.tiered_views AS v, coldfront._table(v) AS t, pg_class AS f
     WHERE f.oid = t.foreign_table AND f.reltuples > 100000 AND t.real_table IS NOT NULL;
$$;
