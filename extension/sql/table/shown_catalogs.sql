-- The planner calls these functions in place of columns of pg_class. See extension/src/ddl/shown_catalogs.rs.

CREATE OR REPLACE FUNCTION coldfront._shown_reltuples(p_relation oid, p_stored real) RETURNS real
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', '_shown_reltuples_wrapper';

CREATE OR REPLACE FUNCTION coldfront._shown_reloptions(p_relation oid, p_stored text[]) RETURNS text[]
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', '_shown_reloptions_wrapper';

CREATE OR REPLACE FUNCTION coldfront._shown_relam(p_relation oid, p_stored oid) RETURNS oid
    LANGUAGE c STABLE STRICT AS 'MODULE_PATHNAME', '_shown_relam_wrapper';
