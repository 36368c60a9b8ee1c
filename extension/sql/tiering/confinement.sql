-- Keeps the code of a table's owner from running with the archiver's privileges. See extension/src/ddl/confinement.rs.

CREATE OR REPLACE FUNCTION coldfront._confine_session(p_role oid, p_reads_source boolean) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_confine_session_wrapper';

-- Privileged code that is not confined calls this before it names a table. See extension/src/catalog/schema_names.rs.
CREATE OR REPLACE FUNCTION coldfront._keep_schema_names() RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', '_keep_schema_names_wrapper';

-- Whether this is a security-restricted operation, in which session_user says nothing about the running code.
CREATE OR REPLACE FUNCTION coldfront._is_restricted() RETURNS boolean
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', '_is_restricted_wrapper';

-- Each session of the archiver calls this before it touches a table.
CREATE OR REPLACE FUNCTION coldfront._work_on(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._keep_schema_names();
    PERFORM coldfront._confine_session(c.relowner, p.sub_partition_source IS NOT NULL)
       FROM pg_class AS c
       JOIN pg_namespace AS n ON n.oid = c.relnamespace
       LEFT JOIN coldfront.partition_config AS p ON (p.schema_name, p.table_name) = (n.nspname, c.relname)
      WHERE (n.nspname, c.relname) = (p_schema::name, p_table::name);
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: relation %.% does not exist', quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '42P01';
    END IF;
    PERFORM coldfront._refuse_stray_lifecycle(p_schema, p_table);
END
$$;

-- Returns the value of a query in which the code of ordinary roles has only the privileges of p_role, or those of
-- PUBLIC if that is NULL. It serves a table that does not exist yet. Only superusers may call this.
CREATE OR REPLACE FUNCTION coldfront._query_for_role(p_role oid, p_query text) RETURNS text
    LANGUAGE c AS 'MODULE_PATHNAME', '_query_for_role_wrapper';

-- Runs one statement through the gate, and confined in any session. Only administrators may call this.
CREATE OR REPLACE FUNCTION coldfront._run_confined(p_table regclass, p_statement text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'coldfront_owner_call';

CREATE OR REPLACE FUNCTION coldfront._do_run_confined(p_table regclass, p_statement text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._as_owner(p_table, p_statement);
END
$$;
