-- The planner calls these functions in place of columns of pg_class and pg_stats. See
-- extension/src/catalog_queries/shown_catalogs.rs.

CREATE OR REPLACE FUNCTION coldfront._shown_reltuples(p_relation oid, p_stored real) RETURNS real
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', '_shown_reltuples_wrapper';

CREATE OR REPLACE FUNCTION coldfront._shown_reloptions(p_relation oid, p_stored text[]) RETURNS text[]
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', '_shown_reloptions_wrapper';

CREATE OR REPLACE FUNCTION coldfront._shown_relam(p_relation oid, p_stored oid) RETURNS oid
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', '_shown_relam_wrapper';

CREATE OR REPLACE FUNCTION coldfront._shown_relpages(p_relation oid, p_stored integer) RETURNS integer
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', '_shown_relpages_wrapper';

-- The planner calls this in place of p_function, which is one of PostgreSQL's size functions. See
-- extension/src/catalog_queries/shown_sizes.rs.
CREATE OR REPLACE FUNCTION coldfront._shown_size(p_function oid, p_relation regclass, p_fork text) RETURNS bigint
    LANGUAGE c STRICT PARALLEL SAFE AS 'MODULE_PATHNAME', '_shown_size_wrapper';

CREATE OR REPLACE FUNCTION coldfront._shown_inherited(p_relation oid, p_column smallint, p_stored boolean)
    RETURNS boolean
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', '_shown_inherited_wrapper';
