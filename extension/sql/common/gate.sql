-- The gate. Privileged code must run each statement that names a user's relation, or a part that has a user's columns,
-- with one of these functions, so that the owner's expressions get only the owner's privileges. The server refuses any
-- other query on it, and any other DDL. See extension/src/pg/gate/ and docs/internals/privileges.md.
--
-- A query sees all rows of the tables that it names, even if they force row security on their owner. It can call
-- only functions that everyone may execute.

-- Runs a statement as the owner of a table, and returns the number of rows that it has changed or found.
CREATE OR REPLACE FUNCTION coldfront._as_owner(p_table oid, p_statement text) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_as_owner_wrapper';

-- The same, with a value for $1.
CREATE OR REPLACE FUNCTION coldfront._as_owner(p_table oid, p_statement text, p_argument anyelement) RETURNS bigint
    LANGUAGE c AS 'MODULE_PATHNAME', '_as_owner_using_wrapper';

-- Like _as_owner, but with session_replication_role = replica it fires no triggers at all, however they are enabled.
CREATE OR REPLACE FUNCTION coldfront._as_owner_without_triggers(p_table oid, p_statement text) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_as_owner_without_triggers_wrapper';

-- Like _as_owner, for a statement that only moves rows between the tiers. Logical decoding does not report its changes.
CREATE OR REPLACE FUNCTION coldfront._move_as_owner(p_table oid, p_statement text) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_move_as_owner_wrapper';

-- Like _as_owner, with the snapshot of a REPEATABLE READ transaction. The statement's writes to the lake, and the rest
-- of the transaction, follow the rules of READ COMMITTED.
CREATE OR REPLACE FUNCTION coldfront._export_as_owner(p_table oid, p_statement text) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_export_as_owner_wrapper';

-- Returns the rows of a query. They pass as text, and the caller must declare only built-in types for them. If the
-- tables have unrelated owners, the query has only the privileges of PUBLIC.
CREATE OR REPLACE FUNCTION coldfront._read_as_owner(p_tables oid[], p_query text,
                                                    p_argument anyelement DEFAULT NULL::integer)
    RETURNS SETOF record
    LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_read_as_owner';

-- Like _as_owner, for a statement that also names a table of an administrator, such as one that keeps a copy of rows.
CREATE OR REPLACE FUNCTION coldfront._as_owner_with(p_table oid, p_other oid, p_statement text,
                                                    p_argument anyelement DEFAULT NULL::integer)
    RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT FROM coldfront._read_as_owner(ARRAY[p_table, p_other], p_statement, p_argument) AS r (nothing text);
$$;

-- Returns the only value of a query on one table.
CREATE OR REPLACE FUNCTION coldfront._value_as_owner(p_table oid, p_query text,
                                                     p_argument anyelement DEFAULT NULL::integer)
    RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT value FROM coldfront._read_as_owner(ARRAY[p_table], p_query, p_argument) AS r (value text);
$$;

-- Returns the number of rows that a FROM clause, which may have a condition, selects.
CREATE OR REPLACE FUNCTION coldfront._count_as_owner(p_table oid, p_from text) RETURNS bigint
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._value_as_owner(p_table, 'SELECT count(*) FROM ' || p_from)::bigint;
$$;

CREATE OR REPLACE FUNCTION coldfront._exists_as_owner(p_table oid, p_from text) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._value_as_owner(p_table, format('SELECT EXISTS (SELECT FROM %s)', p_from))::boolean;
$$;

-- Runs DDL on a table or its parts. PostgreSQL finds and creates the objects with the caller's privileges, and becomes
-- the table's owner before it evaluates any expression. Pass the user's table also for a part that belongs to someone
-- else. If the table is NULL, an expression has only the privileges of PUBLIC. If the statements are, nothing happens.
CREATE OR REPLACE FUNCTION coldfront._ddl(p_table oid, p_statements text) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', '_ddl_wrapper';

-- Like _ddl, but bypasses the hooks that would reject the change of a registered relation, or propagate it.
CREATE OR REPLACE FUNCTION coldfront._unguarded(p_table oid, p_statements text) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', '_unguarded_ddl_wrapper';

-- Like _unguarded, for the definition of a role's table that does not exist yet.
CREATE OR REPLACE FUNCTION coldfront._ddl_for(p_role oid, p_statements text) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', '_ddl_for_wrapper';

-- Runs a statement that defines an object of a role again, as that role.
CREATE OR REPLACE FUNCTION coldfront._define_as(p_role oid, p_statement text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_define_as_wrapper';
