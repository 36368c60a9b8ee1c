-- Distinguishes a database from its copies. Only the owner of a table may remove its files; see lake/table_owner.sql.
--
-- A database is identified as <system identifier>/<database OID>/<timeline>/<stamp of the data directory>, and its
-- server by the same string without the OID. Every kind of copy changes one of the parts. Failover and pg_upgrade do
-- too, so the server that results from them inherits the identities of its predecessors.

CREATE OR REPLACE FUNCTION coldfront._directory_stamp(p_directory text) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_directory_stamp_wrapper';
CREATE OR REPLACE FUNCTION coldfront._machine() RETURNS text
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', '_machine_wrapper';
CREATE OR REPLACE FUNCTION coldfront._was_standby() RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_was_standby_wrapper';
CREATE OR REPLACE FUNCTION coldfront._primary_runs_in(p_directory text) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_primary_runs_in_wrapper';
-- These write and read the _server_id() of a server that an administrator has declared to replace no other.
CREATE OR REPLACE FUNCTION coldfront._declare_copy(p_server text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_declare_copy_wrapper';
CREATE OR REPLACE FUNCTION coldfront._declared_copy() RETURNS text
    LANGUAGE c AS 'MODULE_PATHNAME', '_declared_copy_wrapper';

-- Releases before 0.3.0 identified a server by its system identifier alone.
INSERT INTO coldfront.server_identity (server, data_directory, predecessors)
SELECT coldfront._server_id(), pg_catalog.current_setting('data_directory'), ARRAY[system_identifier::text]
  FROM pg_catalog.pg_control_system() WHERE NOT EXISTS (SELECT FROM coldfront.server_identity);
-- Releases before 0.7.0 did not record the machine, and did not notice that a data directory was renamed.
UPDATE coldfront.server_identity
   SET machine = coldfront._machine(),
       data_directory = CASE server WHEN coldfront._server_id() THEN pg_catalog.current_setting('data_directory')
                                    ELSE data_directory END
 WHERE machine IS NULL;

-- Whether all tables are in a warehouse inside the data directory.
-- Roles and sessions can be configured to use other lakes.
CREATE OR REPLACE FUNCTION coldfront._has_private_tables_only() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._warehouse_is_in_data_directory()
       AND NOT EXISTS (SELECT parse_ident(iceberg_table) COLLATE "C" FROM coldfront.tiered_views
                       EXCEPT
                       SELECT ARRAY[catalog_name, table_namespace, table_name]::text[]
                         FROM coldfront_catalog.iceberg_tables
                        WHERE metadata_location LIKE '%/coldfront/warehouse/%'
                           OR starts_with(metadata_location, coldfront._embedded_warehouse() || '/'));
$$;

-- A subscription to all tables of another server adds that server's row.
CREATE OR REPLACE FUNCTION coldfront._recorded_identity() RETURNS coldfront.server_identity
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT i.*
      FROM coldfront.server_identity AS i, pg_control_system() AS c
     ORDER BY starts_with(i.server, c.system_identifier || '/') DESC, i.ctid LIMIT 1;
$$;

-- Returns the recorded identity, advanced to the running server.
CREATE OR REPLACE FUNCTION coldfront._inferred_identity() RETURNS coldfront.server_identity
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v          coldfront.server_identity := coldfront._recorded_identity();
    v_old      text[] := string_to_array(v.server, '/');
    v_new      text[] := string_to_array(coldfront._server_id(), '/');
    v_succeeds boolean;
BEGIN
    IF v_old = v_new THEN
        RETURN v;
    END IF;
    -- pg_upgrade changes the system identifier.
    -- A standby that stopped at a recovery target is a point-in-time recovery.
    v_succeeds := v_old[1] <> v_new[1] OR (v_old[2] <> v_new[2] AND coldfront._was_standby()
        AND pg_read_file(format('pg_wal/%s.history', v_new[2]), true) ~ '(no recovery target specified|\t)\s*$');
    -- A server that is still running has not been replaced.
    IF v_old[3] <> v_new[3] AND coldfront._directory_stamp(v.data_directory) = v_old[3]
       AND coldfront._primary_runs_in(v.data_directory) THEN
        v_succeeds := false;
    END IF;
    -- A physical copy has its own files if the warehouse is in the data directory, and keeps them when that
    -- is moved out.
    IF v_succeeds OR coldfront._has_private_tables_only() THEN
        v.predecessors := v.predecessors || v.server;
        v.has_marked := false;
        IF v_succeeds IS NOT TRUE THEN
            v.originals := v.predecessors;
        END IF;
    ELSE
        v.predecessors := '{}';
        v.originals := '{}';
    END IF;
    v.server := coldfront._server_id();
    v.machine := coldfront._machine();
    v.data_directory := current_setting('data_directory');
    RETURN v;
END
$$;

-- Returns the row of coldfront.server_identity as it has to be for the running server. A declaration in any database
-- overrules the inference in all of them.
CREATE OR REPLACE FUNCTION coldfront._current_identity() RETURNS coldfront.server_identity
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v       coldfront.server_identity := coldfront._inferred_identity();
    v_count integer := array_position(v.predecessors || v.server, coldfront._declared_copy()) - 1;
BEGIN
    IF v_count > cardinality(v.originals) THEN
        v.originals := v.predecessors[:v_count];
    END IF;
    RETURN v;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._record_identity() RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.server_identity AS i
       SET (server, machine, data_directory, predecessors, originals, has_marked)
           = (c.server, c.machine, c.data_directory, c.predecessors, c.originals, c.has_marked)
      FROM coldfront._current_identity() AS c
     WHERE (i.server, i.originals) <> (c.server, c.originals) AND i.server = (coldfront._recorded_identity()).server;
$$;

-- A symbolic link can lead out of the data directory, so the paths are resolved before they are compared.
CREATE OR REPLACE FUNCTION coldfront._warehouse_is_in_data_directory() RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_warehouse_is_in_data_directory_wrapper';

-- Whether a result of _owner_id() means this database.
-- The function runs as its owner to read the timeline history; it reveals nothing but the result.
CREATE OR REPLACE FUNCTION coldfront._is_this_database(p_owner text) RETURNS boolean
    LANGUAGE sql STABLE STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT split_part(p_owner, '/', 2) = split_part(coldfront._owner_id(), '/', 2)
       AND regexp_replace(p_owner, '/\d+', '') = ANY (i.server || i.predecessors)
      FROM coldfront._current_identity() AS i;
$$;

-- Whether a result of _server_id() means this server or one that it replaces.
CREATE OR REPLACE FUNCTION coldfront._succeeds(p_server text) RETURNS boolean
    LANGUAGE sql STABLE STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT p_server = ANY (i.server || i.predecessors) AND p_server <> ALL (i.originals)
      FROM coldfront._current_identity() AS i;
$$;
