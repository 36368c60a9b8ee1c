-- Replication of table definitions in a mesh. The server that creates, alters or drops a cold relation publishes its
-- complete definition, and the other servers apply it. The definition with the highest version wins; versions increase
-- across all servers.

-- Returns a ticket greater than any that this server has seen.
CREATE OR REPLACE FUNCTION coldfront._new_ticket() RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_new_ticket_wrapper';

-- Returns the privileges granted on a relation and its columns.
CREATE OR REPLACE FUNCTION coldfront._grants(p_relation regclass) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_agg(DISTINCT jsonb_build_object('role', coalesce(r.rolname, 'public'),
                                                          'is_public', g.grantee = 0, 'column', g.name,
                                                          'privilege', g.privilege_type, 'may_grant', g.is_grantable)),
                    '[]')
      FROM (SELECT NULL::name AS name, a.* FROM pg_class AS c, aclexplode(c.relacl) AS a
             WHERE c.oid = p_relation AND a.grantee <> c.relowner
            UNION ALL
            SELECT t.attname, a.* FROM pg_attribute AS t, aclexplode(t.attacl) AS a
             WHERE t.attrelid = p_relation AND NOT t.attisdropped) AS g
      LEFT JOIN pg_roles AS r ON r.oid = g.grantee;
$$;

-- Returns what keeps a table from being shared, or NULL.
-- The other servers would enforce neither its foreign keys nor its bounds, and would store its virtual columns.
CREATE OR REPLACE FUNCTION coldfront._sharing_obstacle(p_table regclass) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('foreign key %I of table %s', conname, conrelid::regclass)
      FROM pg_constraint
     WHERE contype = 'f' AND p_table IN (conrelid, confrelid)
    UNION ALL
    SELECT format('inheritance of table %s from %s', inhrelid::regclass, inhparent::regclass)
      FROM pg_inherits
     WHERE p_table IN (inhrelid, inhparent)
    UNION ALL
    SELECT format('virtual column %I of table %s', attname, p_table)
      FROM pg_attribute
     WHERE attrelid = p_table AND attgenerated = 'v' AND NOT attisdropped
     ORDER BY 1 LIMIT 1;
$$;

-- Returns NULL for the view of a read-only table.
CREATE OR REPLACE FUNCTION coldfront._describe_real_table(p_table regclass) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
               'columns', (SELECT coalesce(jsonb_agg(c ORDER BY c."position"), '[]')
                             FROM coldfront._describe_columns(p_table) AS c),
               'parts', (SELECT coalesce(jsonb_agg(jsonb_build_object('kind', kind, 'name', name, 'creation', creation)
                                                   ORDER BY kind, name), '[]')
                           FROM coldfront._table_parts(p_table)),
               'has_row_security', relrowsecurity, 'forces_row_security', relforcerowsecurity,
               'local_tie', coldfront._sharing_obstacle(p_table))
      FROM pg_class
     WHERE oid = p_table AND relkind <> 'v';
$$;

-- Describes a tiered table for other servers, which get read-only access to its cold rows.
CREATE OR REPLACE FUNCTION coldfront._describe_cold_rows(p_entry coldfront.tiered_views) RETURNS jsonb
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_view   regclass := to_regclass(format('%I.%I', p_entry.schema_name, p_entry.table_name));
    v_cold   regclass := (coldfront._table(p_entry)).foreign_table;
    v_key    record := coldfront._range_key(coldfront._hot_table(p_entry.schema_name, p_entry.table_name));
    v_cutoff text := (SELECT w.cutoff FROM coldfront.archive_watermark AS w
                       WHERE (w.schema_name, w.table_name) = (p_entry.schema_name, p_entry.table_name));
BEGIN
    RETURN (SELECT jsonb_build_object(
                       'schema', p_entry.schema_name, 'table', p_entry.table_name,
                       'foreign_table', p_entry.foreign_table,
                       'table_uuid', p_entry.table_uuid, 'is_writable', false, 'home', coldfront._node(),
                       'owner', pg_get_userbyid(c.relowner), 'maintenance', '{"enabled": false}'::jsonb,
                       'grants', (SELECT coalesce(jsonb_agg(g), '[]')
                                    FROM jsonb_array_elements(coldfront._grants(v_view)) AS g
                                   -- The other servers do not get the table's policies.
                                   WHERE g ->> 'privilege' = 'SELECT' AND NOT c.relrowsecurity),
                       'options', coldfront._foreign_options(v_cold),
                       'columns', coldfront._column_definitions(v_cold, NULL),
                       'query', format('SELECT %s FROM %s WHERE %I < %L::%s',
                                       (SELECT string_agg(quote_ident(a.attname), ', ' ORDER BY a.attnum)
                                          FROM pg_attribute AS a
                                         WHERE a.attrelid = v_view AND a.attnum > 0 AND NOT a.attisdropped),
                                       v_cold, v_key.key_column, v_cutoff, v_key.key_type))
              FROM pg_class AS c WHERE c.oid = v_view AND v_cold IS NOT NULL AND v_cutoff IS NOT NULL);
END
$$;

-- Returns the definition of a relation, or NULL if it does not exist.
CREATE OR REPLACE FUNCTION coldfront._describe_relation(p_ref text) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    -- pg_get_viewdef() keeps its lock on the foreign table but not on the view, which everyone else locks first.
    SELECT coldfront._share_relation(to_regclass(format('%I.%I', schema_name, table_name)))
      FROM coldfront.tiered_views
     WHERE iceberg_table = p_ref;
    SELECT jsonb_build_object(
               'schema', t.schema_name, 'table', t.table_name,
               'foreign_table', t.foreign_table, 'is_writable', coldfront._kind(t) <> 'read_only',
               'table_uuid', t.table_uuid, 'write_path', coldfront._write_path(t.foreign_table),
               'tokens', (SELECT to_jsonb(k.tokens) FROM coldfront.lake_token AS k WHERE k.iceberg_table = p_ref),
               'owner', pg_get_userbyid(v.relowner), 'grants', coldfront._grants(v.oid),
               'query', pg_get_viewdef(v.oid),
               'options', coldfront._foreign_options(f.ftrelid),
               'columns', coldfront._column_definitions(f.ftrelid, f.ftrelid),
               'checks', (SELECT string_agg(format(', CONSTRAINT %I %s', n.conname,
                                                   coldfront._constraint_definition(n.oid)), ''
                                            ORDER BY n.conname)
                            FROM pg_constraint AS n
                           WHERE n.conrelid = f.ftrelid AND n.contype = 'c'),
               'defaults', (SELECT jsonb_object_agg(a.attname, coldfront._expression_text(d.adbin, d.adrelid))
                              FROM pg_attrdef AS d
                              JOIN pg_attribute AS a ON a.attrelid = d.adrelid AND a.attnum = d.adnum
                             WHERE d.adrelid = v.oid),
               'sequences', coldfront._describe_sequences(v.oid),
               'maintenance', (SELECT to_jsonb(m) - '{schema_name,table_name}'::text[]
                                 FROM coldfront.maintenance_config AS m
                                WHERE (m.schema_name, m.table_name) = (t.schema_name, t.table_name)))
           || jsonb_strip_nulls(jsonb_build_object('vectors', coldfront._describe_vectors(t),
                                                   'real', coldfront._describe_real_table(v.oid)))
      FROM coldfront.tiered_views AS t
      JOIN pg_foreign_table AS f ON f.ftrelid = (coldfront._table(t)).foreign_table
      JOIN pg_class AS v ON v.oid = to_regclass(format('%I.%I', t.schema_name, t.table_name))
     WHERE t.iceberg_table = p_ref AND coldfront._kind(t) <> 'by_partitions'
    UNION ALL
    SELECT coldfront._describe_cold_rows(t) FROM coldfront.tiered_views AS t
     WHERE t.iceberg_table = p_ref AND coldfront._kind(t) = 'by_partitions';
$$;

-- Gives each column a stable ID, so that undrained rows can be matched to columns that another server has renamed.
CREATE OR REPLACE FUNCTION coldfront._number_columns(p_foreign_table name) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._unguarded(NULL,
                                'ALTER FOREIGN TABLE ' || coldfront._cold_name(p_foreign_table)
                                || string_agg(format(' ALTER %I OPTIONS (ADD id %L)', attname, gen_random_uuid()), ','))
      FROM pg_attribute
     WHERE attrelid = to_regclass(coldfront._cold_name(p_foreign_table)) AND attnum > 0 AND NOT attisdropped
       AND NOT EXISTS (SELECT FROM pg_options_to_table(attfdwoptions) WHERE option_name = 'id');
$$;

CREATE OR REPLACE FUNCTION coldfront._columns_by_number(p_foreign_table name) RETURNS jsonb
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_object_agg(o.option_value, a.attname)
      FROM pg_attribute AS a, pg_options_to_table(a.attfdwoptions) AS o
     WHERE a.attrelid = to_regclass(coldfront._cold_name(p_foreign_table)) AND NOT a.attisdropped
       AND o.option_name = 'id';
$$;

-- Returns true if a relation's columns or constraints differ from the replicated definition, or another server dropped
-- it.
CREATE OR REPLACE FUNCTION coldfront._is_definition_stale(p_ref text) RETURNS boolean
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- These keys do not affect the rows.
    v_aside text[] := '{owner,grants,table_uuid,write_path,sequences,tokens,maintenance,vectors}';
    v_known jsonb :=
        (SELECT description FROM coldfront.mesh_relations WHERE iceberg_table = p_ref ORDER BY version DESC LIMIT 1);
BEGIN
    RETURN v_known - v_aside IS DISTINCT FROM coldfront._describe_relation(p_ref) - v_aside;
END
$$;

-- Returns the definition to publish, given the last replicated one, p_known. Differences that exist only because this
-- server could not apply p_known (see p_trouble) are omitted, since publishing them would undo another server's change.
CREATE OR REPLACE FUNCTION coldfront._definition_to_publish(p_ref text, p_known jsonb, p_trouble text) RETURNS jsonb
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_is    jsonb := coldfront._describe_relation(p_ref);
    v_roles name[];
BEGIN
    IF v_is IS NULL OR p_trouble IS NULL THEN
        RETURN v_is;
    ELSIF coldfront._is_definition_stale(p_ref) THEN
        RETURN p_known;
    END IF;
    v_roles := ARRAY(SELECT rolname FROM pg_roles);
    RETURN v_is || jsonb_build_object(
        'write_path', p_known -> 'write_path', 'sequences', p_known -> 'sequences',
        'owner', CASE WHEN p_known ->> 'owner' = ANY (v_roles) THEN v_is ELSE p_known END -> 'owner',
        'grants', (SELECT coalesce(jsonb_agg(DISTINCT g), '[]')
                     FROM jsonb_array_elements(v_is -> 'grants' || (p_known -> 'grants')) AS g
                    WHERE v_is -> 'grants' @> jsonb_build_array(g)
                       OR NOT (g ->> 'is_public')::boolean AND NOT g ->> 'role' = ANY (v_roles)));
END
$$;

-- Publishes a relation's definition if this server is in a mesh and the definition has changed. The function is
-- SECURITY DEFINER because the role that alters a relation may not have access to these tables.
CREATE OR REPLACE FUNCTION coldfront._publish_relation(p_ref text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_description jsonb;
    v_known       jsonb;
    v_trouble     text;
    v_version     bigint;
BEGIN
    IF NOT EXISTS (SELECT FROM pg_publication WHERE pubname = 'coldfront_news')
       OR EXISTS (SELECT FROM coldfront.tiered_views AS t
                   WHERE iceberg_table = p_ref AND coldfront._awaits_conversion(t)) THEN
        RETURN;
    END IF;
    SELECT description, trouble, version INTO v_known, v_trouble, v_version FROM coldfront.mesh_relations
     WHERE iceberg_table = p_ref
     ORDER BY version DESC LIMIT 1;
    -- A rebuilt server has the number of the table's home, but only the cold rows.
    IF (v_known ->> 'home')::integer <> coldfront._node()
       OR (v_known ? 'home'
           AND EXISTS (SELECT FROM coldfront.tiered_views AS t
                        WHERE iceberg_table = p_ref AND coldfront._kind(t) = 'read_only')) THEN
        RETURN;
    END IF;
    PERFORM coldfront._number_columns(t.foreign_table)
       FROM coldfront.tiered_views AS t
      WHERE t.iceberg_table = p_ref AND coldfront._kind(t) <> 'by_partitions'
        AND coldfront._delta(t.foreign_table) IS NOT NULL;
    v_description := coldfront._definition_to_publish(p_ref, v_known, v_trouble);
    IF v_description -> 'real' ? 'local_tie' THEN
        RAISE EXCEPTION 'coldfront: cannot share table %.% with other servers because of the %',
            quote_ident(v_description ->> 'schema'), quote_ident(v_description ->> 'table'),
            v_description -> 'real' ->> 'local_tie'
            USING ERRCODE = '0A000',
                  HINT = 'The servers of a mesh share all Iceberg tables, '
                         'but neither heap tables nor the relationships between tables.';
    ELSIF v_description IS DISTINCT FROM v_known THEN
        DELETE FROM coldfront.mesh_relations WHERE iceberg_table = p_ref;
        -- The known version may come from a server whose clock is ahead.
        v_version := coldfront._loopback(format('SELECT coldfront._new_ticket() FROM coldfront._raise_ticket(%s)',
                                                coalesce(v_version, 0)));
        INSERT INTO coldfront.mesh_relations (iceberg_table, version, description, trouble)
        VALUES (p_ref, v_version, v_description, v_trouble);
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._on_registry_change() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF TG_OP <> 'INSERT' THEN
        PERFORM coldfront._publish_relation(OLD.iceberg_table);
    END IF;
    IF TG_OP <> 'DELETE' THEN
        PERFORM coldfront._publish_relation(NEW.iceberg_table);
    END IF;
    RETURN NULL;
END
$$;

-- The trigger is deferred to COMMIT, because the registry changes before the relation does.
DROP TRIGGER IF EXISTS publish_relation ON coldfront.tiered_views;
CREATE CONSTRAINT TRIGGER publish_relation AFTER INSERT OR UPDATE OR DELETE ON coldfront.tiered_views
    DEFERRABLE INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION coldfront._on_registry_change();

-- GRANT and ALTER do not report which relation they changed, and can take several steps. This touches the registry row
-- of each changed relation, so that it is published at COMMIT.
CREATE OR REPLACE FUNCTION coldfront._on_relation_ddl() RETURNS event_trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_busy    oid[];
    v_changed text[];
BEGIN
    IF EXISTS (SELECT FROM pg_publication WHERE pubname = 'coldfront_news')
       AND (SELECT bool_and(in_extension OR schema_name IS NOT DISTINCT FROM 'pg_temp')
              FROM pg_event_trigger_ddl_commands()) IS NOT TRUE THEN
        -- These commands lock what they change.
        -- Waiting for the tables that other transactions are altering could deadlock.
        v_busy := ARRAY(SELECT l.relation
                          FROM pg_locks AS l JOIN pg_database AS d ON d.oid = l.database
                         WHERE TG_TAG ~ '(TABLE|TABLE AS|VIEW|POLICY|TRIGGER|CREATE INDEX)$'
                           AND d.datname = current_database() AND l.locktype = 'relation'
                           AND l.mode = 'AccessExclusiveLock' AND l.granted AND l.pid <> pg_backend_pid());
        BEGIN
            SELECT array_agg(iceberg_table) INTO v_changed
              FROM coldfront.tiered_views AS t
              JOIN coldfront.mesh_relations AS m USING (iceberg_table)
             WHERE CASE WHEN m.description IS NULL
                             OR to_regclass(format('%I.%I', t.schema_name, t.table_name)) = ANY (v_busy)
                            THEN false
                        -- The end of tiering renames and drops the hot table.
                        WHEN coldfront._kind(t) = 'by_partitions'
                             AND to_regclass(quote_ident(t.schema_name) || '.' || quote_ident(t.hot_table)) IS NULL
                            THEN false
                        ELSE m.description IS DISTINCT FROM coldfront._definition_to_publish(
                            iceberg_table, m.description, m.trouble) END;
            -- Only the rollback of this block releases the locks that the comparison has taken on all relations.
            RAISE no_data_found;
        EXCEPTION WHEN no_data_found THEN
            BEGIN
                UPDATE coldfront.tiered_views SET iceberg_table = iceberg_table WHERE iceberg_table = ANY (v_changed);
            EXCEPTION WHEN insufficient_privilege THEN
                -- A step that the extension runs as a table's owner cannot queue a deferred trigger.
                -- Its statement does that.
                NULL;
            END;
        END;
    END IF;
END
$$;

-- Does the same for the relations whose owner has changed. See extension/src/ddl/replication/reassign_owned.rs.
CREATE OR REPLACE FUNCTION coldfront._publish_owners() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_changed text[] := ARRAY(SELECT iceberg_table
                                FROM coldfront.tiered_views AS t
                                JOIN coldfront.mesh_relations AS m USING (iceberg_table)
                                JOIN pg_class AS c ON c.oid = coldfront._view_of(t)
                               WHERE pg_get_userbyid(c.relowner) <> m.description ->> 'owner');
BEGIN
    IF v_changed <> '{}' THEN
        UPDATE coldfront.tiered_views SET iceberg_table = iceberg_table WHERE iceberg_table = ANY (v_changed);
    END IF;
END
$$;

-- Whether all writers of a table on this server drain it at COMMIT, without counting the index p_new.
CREATE OR REPLACE FUNCTION coldfront._drains_at_commit(p_ref text, p_new oid) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront.tiered_views AS v
                    WHERE iceberg_table = p_ref
                      AND (coldfront._write_path(foreign_table) = 'lake'
                           OR EXISTS (SELECT FROM pg_index
                                       WHERE indrelid = coldfront._view_of(v) AND indisunique
                                         AND indexrelid <> p_new)));
$$;

-- Has the other servers drain a table, so that a statement on all its rows misses none that they have committed. The
-- caller must not hold the write lock. Its canceled calls must leave no sessions there, which may use reserved slots.
CREATE OR REPLACE FUNCTION coldfront._drain_peers(p_ref text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT count(coldfront._ask_peer(a.name, a.dsn, format(
               'SET client_connection_check_interval = 100; '
               'SELECT count(coldfront.drain(coldfront._view_of(v))) FROM coldfront.tiered_views AS v '
               'WHERE iceberg_table = %L AND coldfront._write_path(foreign_table) = %L', p_ref, 'wal'), '1 min'))
      FROM coldfront._mesh_addresses() AS a;
$$;

-- Rejects a new constraint or a conversion of values while any server can have undrained rows of a shared table, which
-- it would miss. p_new is the index of a key, or zero.
CREATE OR REPLACE FUNCTION coldfront._require_shared_rows(p_table regclass, p_new oid, p_action text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref text := (coldfront._entry_of(p_table)).iceberg_table;
BEGIN
    IF v_ref IS NULL OR EXISTS (SELECT FROM pg_index WHERE indexrelid = p_new AND NOT indisunique) THEN
        RETURN;
    ELSIF NOT coldfront._drains_at_commit(v_ref, p_new)
          OR EXISTS (SELECT FROM coldfront._mesh_addresses() AS a
                      WHERE coldfront._ask_peer(a.name, a.dsn,
                                                format('SELECT to_jsonb(coldfront._drains_at_commit(%L, 0))', v_ref))
                            <> 'true') THEN
        RAISE EXCEPTION 'coldfront: cannot % % while other servers can have undrained rows of it',
            p_action, p_table
            USING ERRCODE = '55000',
                  HINT = 'Switch the table to the write path lake with coldfront.set_write_path(), '
                         'and try again when all servers have followed.';
    END IF;
    -- The statement must see what the other servers have committed, and they must wait for it.
    PERFORM coldfront._lock_changes(v_ref, coldfront._wal_table(v_ref)), coldfront._claim_iceberg_lock(v_ref);
END
$$;
