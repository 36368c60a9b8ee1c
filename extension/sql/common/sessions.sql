-- What the sessions of the programs, and other privileged work, do before they name a table.

-- Marks all further statements of the session as the extension's own, which must use the gate. See common/gate.sql.
-- A program also passes its name. See extension/src/catalog/programs.rs.
CREATE OR REPLACE FUNCTION coldfront._enter_own_session(p_program text DEFAULT NULL) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', '_enter_own_session_wrapper';

-- Returns coldfront-archiver or coldfront-compactor in a session of that program, and NULL in any other.
CREATE OR REPLACE FUNCTION coldfront._own_program() RETURNS text
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', '_own_program_wrapper';

CREATE OR REPLACE FUNCTION coldfront._program_lock_class(p_program text) RETURNS oid
    LANGUAGE c IMMUTABLE STRICT AS 'MODULE_PATHNAME', '_program_lock_class_wrapper';

-- Returns the process IDs of a program's sessions in this database. The name ends in " auto" for automatic maintenance,
-- and in " erase" for an erasure.
CREATE OR REPLACE FUNCTION coldfront._program_sessions(p_program text) RETURNS SETOF integer
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT pid
      FROM pg_locks JOIN pg_database AS d ON (locktype, database, objid) = ('advisory', 0, d.oid)
     WHERE d.datname = current_database() AND classid = coldfront._program_lock_class(p_program);
$$;

CREATE OR REPLACE FUNCTION coldfront._automatic_sessions() RETURNS SETOF integer
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._program_sessions(unnest('{coldfront-archiver auto, coldfront-compactor auto}'::text[]));
$$;

-- Whether another session has waited five seconds for a table that a program uses, for example while the lake does not
-- respond. All later statements on that table are queued behind it.
CREATE OR REPLACE FUNCTION coldfront._delays_ddl(p_program text) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH waiting AS MATERIALIZED (SELECT pid FROM pg_locks
                                   WHERE (locktype, mode) = ('relation', 'AccessExclusiveLock')
                                     AND waitstart < clock_timestamp() - interval '5 s')
    SELECT EXISTS (SELECT FROM waiting, coldfront._program_sessions(p_program) AS program
                    WHERE program = ANY (pg_blocking_pids(waiting.pid))
                      AND waiting.pid NOT IN (SELECT coldfront._program_sessions(p_program)));
$$;

-- These keep ordinary roles from changing what names mean. See extension/src/catalog/stable_names.rs.
CREATE OR REPLACE FUNCTION coldfront._keep_schema_names() RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', '_keep_schema_names_wrapper';
CREATE OR REPLACE FUNCTION coldfront._keep_schema_names_for_session() RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', '_keep_schema_names_for_session_wrapper';

-- Fails the transaction if another role's relation takes the name of this one. See extension/src/pg/held_names.rs.
CREATE OR REPLACE FUNCTION coldfront._hold_name(p_relation oid) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_hold_name_wrapper';

-- Whether this is a security-restricted operation, in which session_user says nothing about the running code.
CREATE OR REPLACE FUNCTION coldfront._is_restricted() RETURNS boolean
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', '_is_restricted_wrapper';

-- Each session of the archiver calls this before it touches a table.
CREATE OR REPLACE FUNCTION coldfront._work_on(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._enter_own_session(), coldfront._keep_schema_names_for_session();
    PERFORM FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace
      WHERE (n.nspname, c.relname) = (p_schema::name, p_table::name);
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: relation %.% does not exist', quote_ident(p_schema), quote_ident(p_table)
            USING ERRCODE = '42P01';
    END IF;
    PERFORM coldfront._refuse_stray_lifecycle(p_schema, p_table);
END
$$;

-- Whether the calling procedure can commit and, without p_when_nested, is the client's whole statement.
CREATE OR REPLACE FUNCTION coldfront._may_commit(p_when_nested boolean DEFAULT false) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_may_commit_wrapper';

-- Lists the physical standbys that are connected. Only a privileged caller sees them.
CREATE OR REPLACE FUNCTION coldfront._standbys()
    RETURNS TABLE (pid integer, name text, flush_lsn pg_lsn, replay_lsn pg_lsn, oldest xid)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT pid, r.application_name, r.flush_lsn, r.replay_lsn, r.backend_xmin
      FROM pg_stat_replication AS r JOIN pg_stat_activity AS a USING (pid)
     WHERE a.datid IS NULL AND r.state IN ('catchup', 'streaming');
$$;

-- SECURITY DEFINER lets the role of a program see the sessions of others.
CREATE OR REPLACE FUNCTION coldfront._has_standbys() RETURNS boolean
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM pg_replication_slots WHERE slot_type = 'physical' AND NOT temporary)
           OR EXISTS (SELECT FROM coldfront._standbys());
$$;
