-- Builds the indexes of cold rows before statements need them.

-- Starts the builds of the indexes that are in use, and returns whether any is still running. With p_with_keys, all
-- unique indexes count as such. See extension/src/table/indexes/upkeep/preparation.rs.
CREATE OR REPLACE FUNCTION coldfront._prepare_indexes(p_table regclass, p_with_keys boolean DEFAULT true)
    RETURNS boolean
    LANGUAGE c STRICT SET search_path = pg_catalog, pg_temp SET lock_timeout = '1s'
    AS 'MODULE_PATHNAME', '_prepare_indexes_wrapper';

-- Does that for all tables with so many cold rows that a statement would not index them itself.
CREATE OR REPLACE FUNCTION coldfront._prepare_all_indexes() RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._prepare_indexes(t.real_table)
      FROM coldfront.tiered_views AS v, coldfront._table(v) AS t, pg_class AS f
     WHERE f.oid = t.foreign_table AND f.reltuples > 100000 AND t.real_table IS NOT NULL;
$$;

-- The compactor has its output indexed before it commits. This takes no lock on the table.
CREATE OR REPLACE FUNCTION coldfront._expect_files(p_ref text, p_files jsonb) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_expect_files_wrapper';

CREATE OR REPLACE FUNCTION coldfront._index_future_files(p_ref text, p_paths text[], p_bytes bigint[], p_rows bigint[])
    RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._expect_files(p_ref, jsonb_agg(f))
      FROM unnest(p_paths, p_bytes, p_rows) AS f (path, bytes, rows)
     WHERE EXISTS (SELECT FROM coldfront.tiered_views AS v, pg_index
                    WHERE v.iceberg_table = p_ref AND indrelid = (coldfront._table(v)).real_table);
$$;
