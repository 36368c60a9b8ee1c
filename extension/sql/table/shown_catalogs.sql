-- The planner calls these functions in place of columns of pg_class and pg_stats. See
-- extension/src/ddl/shown_catalogs.rs.

CREATE OR REPLACE FUNCTION coldfront._shown_reltuples(p_relation oid, p_stored real) RETURNS real
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', '_shown_reltuples_wrapper';

CREATE OR REPLACE FUNCTION coldfront._shown_reloptions(p_relation oid, p_stored text[]) RETURNS text[]
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', '_shown_reloptions_wrapper';

CREATE OR REPLACE FUNCTION coldfront._shown_relam(p_relation oid, p_stored oid) RETURNS oid
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', '_shown_relam_wrapper';

CREATE OR REPLACE FUNCTION coldfront._shown_relpages(p_relation oid, p_stored integer) RETURNS integer
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', '_shown_relpages_wrapper';

-- This replaces pg_relation_size() beside _shown_relpages(), so that a table with rows has at least one page for both.
CREATE OR REPLACE FUNCTION coldfront._shown_relation_size(p_relation regclass) RETURNS bigint
    LANGUAGE sql STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE size WHEN 0 THEN coldfront._shown_relpages(p_relation, 0) * current_setting('block_size')::bigint
                     ELSE size END
      FROM pg_relation_size(p_relation) AS size;
$$;

CREATE OR REPLACE FUNCTION coldfront._shown_inherited(p_relation oid, p_column smallint, p_stored boolean)
    RETURNS boolean
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', '_shown_inherited_wrapper';
