-- The routines with which an ordinary role manages and watches its own tables. Each passes its arguments to the routine
-- of the same name with the prefix _do_, and must have its signature. See extension/src/sqlfn/owner_calls.rs.

-- Returns the role for which such a routine is running as a superuser, or NULL if an administrator has called it.
CREATE OR REPLACE FUNCTION coldfront._ordinary_caller() RETURNS oid
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', '_ordinary_caller_wrapper';

-- Whether a report may tell its caller about a table.
CREATE OR REPLACE FUNCTION coldfront._is_shown(p_schema name, p_table name) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT caller IS NULL OR pg_has_role(caller, 'pg_monitor', 'USAGE')
           OR EXISTS (SELECT FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace
                       WHERE (n.nspname, c.relname) = (p_schema, p_table) AND pg_has_role(caller, c.relowner, 'USAGE'))
      FROM coldfront._ordinary_caller() AS caller;
$$;

-- Returns the role on whose behalf the extension is working, also beneath its SECURITY DEFINER functions.
CREATE OR REPLACE FUNCTION coldfront._client() RETURNS oid
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', '_client_wrapper';

-- Whether a report may tell its caller what comes from the rows of a table. With NULL, only administrators qualify.
CREATE OR REPLACE FUNCTION coldfront._shows_values(p_schema name, p_table name) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT pg_has_role(client, 'coldfront_admin', 'USAGE')
           OR EXISTS (SELECT FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace
                       WHERE (n.nspname, c.relname) = (p_schema, p_table) AND pg_has_role(client, c.relowner, 'USAGE'))
      FROM coldfront._client() AS client;
$$;

-- Any error in the work on a table can quote its rows, so each report passes such text through this function.
CREATE OR REPLACE FUNCTION coldfront._shown_error(p_schema name, p_table name, p_error text) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN coldfront._shows_values(p_schema, p_table) THEN p_error
                ELSE '(shown only to owners and administrators)' END
     WHERE p_error IS NOT NULL;
$$;

-- Lists what keeps an ordinary role from tiering a table. There is nothing for an administrator, whose p_role is NULL.
CREATE OR REPLACE FUNCTION coldfront._privilege_obstacles(p_table regclass, p_role oid)
    RETURNS SETOF coldfront._obstacle
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT '42501', format('role %s may not tier %s, because it cannot create tables in schema %s',
                           p_role::regrole, p_table, relnamespace::regnamespace),
           format('Ask the owner of the schema to run GRANT CREATE ON SCHEMA %s TO %s.',
                  relnamespace::regnamespace, p_role::regrole)
      FROM pg_class
     WHERE oid = p_table AND NOT has_schema_privilege(p_role, relnamespace, 'CREATE')
    UNION ALL
    SELECT '42501', format('role %s may not tier %s, because it does not own %s',
                           p_role::regrole, p_table, oid::regclass),
           'Give the table and all its partitions the same owner.'
      FROM pg_class
     WHERE oid IN (SELECT unnest(coldfront._relation_tree(p_table))) AND NOT pg_has_role(p_role, relowner, 'USAGE')
    UNION ALL
    -- The automatic archiver would read that source as a superuser.
    SELECT '42501', format('role %s may not change the lifecycle of %s, because it has a sub_partition_source',
                           p_role::regrole, p_table),
           'Ask a member of coldfront_admin to change it.'
      FROM coldfront.partition_config
     WHERE sub_partition_source IS NOT NULL AND to_regclass(format('%I.%I', schema_name, table_name)) = p_table
    UNION ALL
    -- The other servers would copy the table's definition as a superuser.
    SELECT '42501', format('role %s may not tier %s on a member of a mesh', p_role::regrole, p_table),
           'Ask a member of coldfront_admin to tier it.'
      FROM pg_publication
     WHERE pubname = 'coldfront_news';
$$;

-- Raises the first of those obstacles. A lifecycle names its table, so the lock keeps that name from passing to another
-- role's table before it is stored.
CREATE OR REPLACE FUNCTION coldfront._check_may_tier(p_table regclass, p_role oid) RETURNS void
    LANGUAGE sql STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._share_relation(p_table);
    SELECT coldfront._raise_obstacle(o) FROM coldfront._privilege_obstacles(p_table, p_role) AS o;
$$;

CREATE OR REPLACE FUNCTION coldfront.drain(p_relation regclass) RETURNS bigint
    LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_owner_call';

CREATE OR REPLACE FUNCTION coldfront.prewarm(p_relation regclass) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'coldfront_owner_call';

-- untier_table() commits between these steps, so it has to run as its caller.
CREATE OR REPLACE FUNCTION coldfront._untier_if_lost(p_table regclass) RETURNS boolean
    LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_owner_call';

CREATE OR REPLACE FUNCTION coldfront._untier_at_once(p_table regclass) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_owner_call';

CREATE OR REPLACE FUNCTION coldfront._begin_untiering(p_table regclass) RETURNS bigint
    LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_owner_call';

CREATE OR REPLACE FUNCTION coldfront._untier_step(p_table regclass, p_untiering bigint, INOUT blocked_since timestamptz,
                                                  INOUT has_told boolean, OUT pause_s float8)
    LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_owner_call';

CREATE OR REPLACE FUNCTION coldfront.archive_status()
    RETURNS TABLE (schema_name name, table_name name, enabled boolean, cutoff text, partitions bigint,
                   due bigint, lag interval, phase text, trouble text)
    LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_owner_report';

CREATE OR REPLACE FUNCTION coldfront._read_tiering_progress()
    RETURNS TABLE (schema_name name, table_name name, method text, phase text, percent_done numeric, rows_moved bigint,
                   bytes_before bigint, heap_bytes bigint, cutoff text, last_pass timestamptz, trouble text)
    LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_owner_report';

CREATE OR REPLACE FUNCTION coldfront._time_remaining(p_schema name, p_table name) RETURNS interval
    LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_owner_report';

CREATE OR REPLACE FUNCTION coldfront._index_reports(p_wait interval)
    RETURNS TABLE (schema_name name, table_name name, index_name name, indexrelid oid, report jsonb)
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'coldfront_owner_report';

-- Calls one of a few functions, such as _split_tiers or _delete_expired, as a superuser, if the user owns the table.
CREATE OR REPLACE FUNCTION coldfront._for_owner(p_table oid, p_function text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_for_owner_wrapper';
