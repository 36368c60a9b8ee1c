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
