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

-- Describes a tiered table for other servers, which get read-only access to its cold rows.
CREATE OR REPLACE FUNCTION coldfront._describe_cold_rows(p_entry coldfront.tiered_views) RETURNS jsonb
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_view   regclass := to_regclass(format('%I.%I', p_entry.schema_name, p_entry.table_name));
    v_cold   regclass := to_regclass(format('coldfront_cold.%I', p_entry.foreign_table));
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
                       'options', (SELECT string_agg(format('%I %L', o.option_name, o.option_value), ', ')
                                     FROM pg_options_to_table(f.ftoptions) AS o
                                    WHERE o.option_name <> 'write_path'),
                       'columns', (SELECT string_agg(format('%I %s', a.attname, format_type(a.atttypid, a.atttypmod))
                                                     || coalesce(coldfront._options_clause(a.attfdwoptions), '')
                                                     || coldfront._collate(a.atttypid, a.attcollation),
                                                     ', ' ORDER BY a.attnum)
                                     FROM pg_attribute AS a
                                    WHERE a.attrelid = v_cold AND a.attnum > 0 AND NOT a.attisdropped),
                       'query', format('SELECT %s FROM coldfront_cold.%I WHERE %I < %L::%s',
                                       (SELECT string_agg(quote_ident(a.attname), ', ' ORDER BY a.attnum)
                                          FROM pg_attribute AS a
                                         WHERE a.attrelid = v_view AND a.attnum > 0 AND NOT a.attisdropped),
                                       p_entry.foreign_table, v_key.key_column, v_cutoff, v_key.key_type))
              FROM pg_class AS c, pg_foreign_table AS f
             WHERE c.oid = v_view AND f.ftrelid = v_cold AND v_cutoff IS NOT NULL);
END
$$;

-- Returns the definition of a relation, or NULL if it does not exist. A view and its base table are described as a view
-- over a foreign table with all defaults and constraints, which release 0.2.0 can apply too.
CREATE OR REPLACE FUNCTION coldfront._describe_relation(p_ref text) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    -- pg_get_viewdef() keeps its lock on the foreign table but not on the view, which everyone else locks first.
    SELECT coldfront._share_relation(to_regclass(format('%I.%I', schema_name, table_name)))
      FROM coldfront.tiered_views
     WHERE iceberg_table = p_ref;
    SELECT jsonb_build_object(
               'schema', t.schema_name, 'table', t.table_name,
               'foreign_table', t.foreign_table, 'is_writable', t.is_writable,
               'table_uuid', t.table_uuid, 'write_path', coldfront._write_path(t.foreign_table),
               'tokens', (SELECT to_jsonb(k.tokens) FROM coldfront.lake_token AS k WHERE k.iceberg_table = p_ref),
               'owner', pg_get_userbyid(v.relowner), 'grants', coldfront._grants(v.oid),
               'query', regexp_replace(pg_get_viewdef(v.oid),
                                       '\n   FROM coldfront_base\.(?="(?:[^"]|"")*"[^"]*;$|\w+;$)',
                                       E'\n   FROM coldfront_cold.'),
               'options', (SELECT string_agg(format('%I %L', o.option_name, o.option_value), ', ')
                             FROM pg_options_to_table(f.ftoptions) AS o
                            WHERE o.option_name <> 'write_path'),
               'columns', (SELECT string_agg(format('%I %s', a.attname, format_type(a.atttypid, a.atttypmod))
                                             || coalesce(coldfront._options_clause(a.attfdwoptions), '')
                                             || coldfront._collate(a.atttypid, a.attcollation)
                                             || CASE WHEN s.attgenerated <> ''
                                                         THEN format(' GENERATED ALWAYS AS (%s) STORED',
                                                                     pg_get_expr(d.adbin, d.adrelid))
                                                     WHEN s.atthasdef
                                                         THEN format(' DEFAULT %s', pg_get_expr(d.adbin, d.adrelid))
                                                     ELSE '' END
                                             || CASE WHEN s.attnotnull THEN ' NOT NULL' ELSE '' END,
                                             ', ' ORDER BY s.attnum)
                             FROM pg_attribute AS a
                             LEFT JOIN pg_attribute AS s ON (s.attrelid, s.attname) = (source, a.attname)
                             LEFT JOIN pg_attrdef AS d ON (d.adrelid, d.adnum) = (s.attrelid, s.attnum)
                            WHERE a.attrelid = f.ftrelid AND a.attnum > 0 AND NOT a.attisdropped),
               'checks', (SELECT string_agg(format(', CONSTRAINT %I %s', n.conname, pg_get_constraintdef(n.oid)), ''
                                            ORDER BY n.conname)
                            FROM pg_constraint AS n
                           WHERE n.conrelid = source AND n.contype = 'c'),
               'defaults', (SELECT jsonb_object_agg(a.attname, pg_get_expr(d.adbin, d.adrelid))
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
      JOIN pg_foreign_table AS f ON f.ftrelid = to_regclass(format('coldfront_cold.%I', t.foreign_table))
      JOIN pg_class AS v ON v.oid = to_regclass(format('%I.%I', t.schema_name, t.table_name)),
           coldfront._view_source(t.foreign_table) AS source
     WHERE t.iceberg_table = p_ref AND t.is_iceberg_only
    UNION ALL
    SELECT coldfront._describe_cold_rows(t) FROM coldfront.tiered_views AS t
     WHERE t.iceberg_table = p_ref AND NOT t.is_iceberg_only;
$$;

-- Gives each column a stable ID, so that undrained rows can be matched to columns that another server has renamed.
CREATE OR REPLACE FUNCTION coldfront._number_columns(p_foreign_table name) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_options text := (
        SELECT string_agg(format('ALTER COLUMN %I OPTIONS (ADD id %L)', a.attname, gen_random_uuid()), ', ')
          FROM pg_attribute AS a
         WHERE a.attrelid = to_regclass(format('coldfront_cold.%I', p_foreign_table))
           AND a.attnum > 0 AND NOT a.attisdropped
           AND NOT EXISTS (SELECT FROM pg_options_to_table(a.attfdwoptions) AS o WHERE o.option_name = 'id'));
BEGIN
    IF v_options IS NOT NULL THEN
        PERFORM coldfront._unguarded(format('ALTER FOREIGN TABLE coldfront_cold.%I %s', p_foreign_table, v_options));
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._columns_by_number(p_foreign_table name) RETURNS jsonb
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_object_agg(o.option_value, a.attname)
      FROM pg_attribute AS a, pg_options_to_table(a.attfdwoptions) AS o
     WHERE a.attrelid = to_regclass(format('coldfront_cold.%I', p_foreign_table)) AND NOT a.attisdropped
       AND o.option_name = 'id';
$$;

-- Returns true if a relation's columns or constraints differ from the replicated definition, or another server dropped
-- it.
CREATE OR REPLACE FUNCTION coldfront._is_behind_news(p_ref text) RETURNS boolean
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- These keys do not affect the rows.
    v_aside text[] := '{owner,grants,table_uuid,write_path,sequences,tokens,maintenance,vectors}';
    v_news  jsonb :=
        (SELECT description FROM coldfront.mesh_relations WHERE iceberg_table = p_ref ORDER BY version DESC LIMIT 1);
BEGIN
    RETURN v_news - v_aside IS DISTINCT FROM coldfront._describe_relation(p_ref) - v_aside;
END
$$;

-- Returns the definition to publish, given the last replicated one, p_known. Differences that exist only because this
-- server could not apply p_known (see p_trouble) are omitted, since publishing them would undo another server's change.
CREATE OR REPLACE FUNCTION coldfront._news_of_relation(p_ref text, p_known jsonb, p_trouble text) RETURNS jsonb
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_is    jsonb := coldfront._describe_relation(p_ref);
    v_roles name[];
BEGIN
    IF v_is IS NULL OR p_trouble IS NULL THEN
        RETURN v_is;
    ELSIF coldfront._is_behind_news(p_ref) THEN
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
    IF NOT EXISTS (SELECT FROM pg_publication WHERE pubname = 'coldfront_news') THEN
        RETURN;
    END IF;
    SELECT description, trouble, version INTO v_known, v_trouble, v_version FROM coldfront.mesh_relations
     WHERE iceberg_table = p_ref
     ORDER BY version DESC LIMIT 1;
    -- A rebuilt server has the number of the table's home, but only the cold rows.
    IF (v_known ->> 'home')::integer <> coldfront._node()
       OR (v_known ? 'home'
           AND EXISTS (SELECT FROM coldfront.tiered_views
                        WHERE iceberg_table = p_ref AND is_iceberg_only AND NOT is_writable)) THEN
        RETURN;
    END IF;
    PERFORM coldfront._number_columns(t.foreign_table) FROM coldfront.tiered_views AS t
      WHERE t.iceberg_table = p_ref AND t.is_iceberg_only AND coldfront._delta(t.foreign_table) IS NOT NULL;
    v_description := coldfront._news_of_relation(p_ref, v_known, v_trouble);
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
                        WHEN NOT t.is_iceberg_only
                             AND to_regclass(quote_ident(t.schema_name) || '.' || quote_ident(t.hot_table)) IS NULL
                            THEN false
                        ELSE m.description
                             IS DISTINCT FROM coldfront._news_of_relation(iceberg_table, m.description, m.trouble) END;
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

CREATE OR REPLACE FUNCTION coldfront._refuse_away_from_home() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE EXCEPTION 'coldfront: cannot modify % on this server because it is a tiered table of server %',
        TG_ARGV[0], TG_ARGV[1]
        USING ERRCODE = '25006',
              HINT = 'Run the statement on that server. '
                     'If it was lost or rebuilt, coldfront.take_over() turns the cold rows into a writable table.';
END
$$;

-- Removes a relation from this server, not from the lake. With p_keeps_table, a real table itself stays.
CREATE OR REPLACE FUNCTION coldfront._forget_relation(p_ref text, p_keeps_table boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    -- The DDL guard allows the view to be dropped once its registry row is gone.
    DELETE FROM coldfront.tiered_views WHERE iceberg_table = p_ref AND is_iceberg_only RETURNING * INTO v_entry;
    IF FOUND THEN
        IF NOT coldfront._is_real(coldfront._view_of(v_entry)) THEN
            PERFORM coldfront._drop_view(v_entry, 'RESTRICT', p_keeps_table);
        ELSIF NOT p_keeps_table THEN
            PERFORM coldfront._unguarded(format('DROP TABLE %s', coldfront._view_of(v_entry)));
        END IF;
        EXECUTE format('DROP FOREIGN TABLE coldfront_cold.%I', v_entry.foreign_table);
        DELETE FROM coldfront.lake_token WHERE iceberg_table = p_ref;
        DELETE FROM coldfront.vector_config WHERE (schema_name, table_name) = (v_entry.schema_name, v_entry.table_name);
    END IF;
END
$$;

-- Records the tokens by which the members of the mesh recognize their table.
CREATE OR REPLACE FUNCTION coldfront._follow_tokens(p_ref text, p_is jsonb) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    DELETE FROM coldfront.lake_token WHERE iceberg_table = p_ref;
    INSERT INTO coldfront.lake_token (iceberg_table, tokens)
    SELECT p_ref, ARRAY(SELECT jsonb_array_elements_text(p_is -> 'tokens'))
     WHERE jsonb_typeof(p_is -> 'tokens') = 'array';
$$;

-- Creates the view of a definition over the relation in p_schema that has the name of its foreign table.
CREATE OR REPLACE FUNCTION coldfront._make_view(p_is jsonb, p_schema text) RETURNS regclass
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_view   text := format('%I.%I', p_is ->> 'schema', p_is ->> 'table');
    v_source text := format('%I.%I', p_schema, p_is ->> 'foreign_table');
BEGIN
    EXECUTE format('CREATE VIEW %s AS %s', v_view,
                   replace(p_is ->> 'query', format('FROM coldfront_cold.%I;', p_is ->> 'foreign_table'),
                           'FROM ' || v_source));
    PERFORM coldfront._allow_empty_rows(v_view::regclass, v_source::regclass);
    PERFORM coldfront._unguarded(format('ALTER VIEW %s ALTER COLUMN %I SET DEFAULT %s', v_view, key, value))
       FROM jsonb_each_text(nullif(p_is -> 'defaults', 'null'));
    RETURN v_view;
END
$$;

-- Creates the registry entry and the foreign table of a definition, and its view if that is read-only.
CREATE OR REPLACE FUNCTION coldfront._make_relation(p_ref text, p_is jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_view text := format('%I.%I', p_is ->> 'schema', p_is ->> 'table');
BEGIN
    EXECUTE format('CREATE SCHEMA IF NOT EXISTS %I', p_is ->> 'schema');
    -- A server's stamps are named after created_at, and two peers can apply a definition in the same microsecond. The
    -- low ten bits are therefore the node number.
    INSERT INTO coldfront.tiered_views (schema_name, table_name, iceberg_table, foreign_table, is_iceberg_only,
                                        is_writable, created_at)
    VALUES (p_is ->> 'schema', p_is ->> 'table', p_ref,
            p_is ->> 'foreign_table', true, (p_is ->> 'is_writable')::boolean,
            now() - ((extract(epoch FROM now()) * 1000000 - coldfront._node()) % 1024) * interval '1 microsecond');
    PERFORM coldfront._follow_tokens(p_ref, p_is);
    EXECUTE format('CREATE FOREIGN TABLE coldfront_cold.%I (%s%s) SERVER coldfront OPTIONS (%s)',
        p_is ->> 'foreign_table', p_is ->> 'columns', p_is ->> 'checks', p_is ->> 'options');
    PERFORM coldfront._make_view(p_is, 'coldfront_cold') WHERE NOT (p_is ->> 'is_writable')::boolean;
    IF p_is ? 'home' THEN
        EXECUTE format('CREATE TRIGGER read_only BEFORE INSERT OR UPDATE OR DELETE ON coldfront_cold.%I '
                       'FOR EACH STATEMENT EXECUTE FUNCTION coldfront._refuse_away_from_home(%L, %L)',
                       p_is ->> 'foreign_table', v_view, p_is ->> 'home');
        EXECUTE format('COMMENT ON VIEW %s IS %L',
                       v_view, format('Read-only cold rows of a tiered table of server %s', p_is ->> 'home'));
    ELSIF NOT (p_is ->> 'is_writable')::boolean THEN
        PERFORM coldfront._make_read_only((p_is ->> 'foreign_table')::name);
    END IF;
    IF jsonb_typeof(p_is -> 'maintenance') = 'object' THEN
        DELETE FROM coldfront.maintenance_config
         WHERE (schema_name, table_name) = (p_is ->> 'schema', p_is ->> 'table');
        INSERT INTO coldfront.maintenance_config
        SELECT (jsonb_populate_record(NULL::coldfront.maintenance_config,
                                      p_is -> 'maintenance' || jsonb_build_object('schema_name', p_is ->> 'schema',
                                                                                  'table_name', p_is ->> 'table'))).*;
    END IF;
END
$$;

-- Grants and revokes privileges on a relation or sequence to match p_grants. Returns the roles that do not exist here.
CREATE OR REPLACE FUNCTION coldfront._agree_on_grants(p_relation text, p_grants jsonb) RETURNS text[]
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_now     jsonb := coldfront._grants(p_relation::regclass);
    v_object  text := CASE (SELECT relkind FROM pg_class WHERE oid = p_relation::regclass)
                          WHEN 'S' THEN 'SEQUENCE '
                          ELSE '' END || p_relation;
    v_grant   jsonb;
    v_missing text[];
BEGIN
    FOR v_grant IN SELECT g FROM jsonb_array_elements(v_now) AS g WHERE NOT p_grants @> jsonb_build_array(g) LOOP
        EXECUTE format('REVOKE %s%s ON %s FROM %s', v_grant ->> 'privilege',
                       coalesce(' (' || quote_ident(v_grant ->> 'column') || ')', ''), v_object,
                       CASE WHEN (v_grant ->> 'is_public')::boolean THEN 'PUBLIC'
                            ELSE quote_ident(v_grant ->> 'role') END);
    END LOOP;
    FOR v_grant IN SELECT g FROM jsonb_array_elements(p_grants) AS g WHERE NOT v_now @> jsonb_build_array(g) LOOP
        IF (v_grant ->> 'is_public')::boolean OR EXISTS (SELECT FROM pg_roles WHERE rolname = v_grant ->> 'role') THEN
            EXECUTE format('GRANT %s%s ON %s TO %s%s', v_grant ->> 'privilege',
                           coalesce(' (' || quote_ident(v_grant ->> 'column') || ')', ''), v_object,
                           CASE WHEN (v_grant ->> 'is_public')::boolean THEN 'PUBLIC'
                                ELSE quote_ident(v_grant ->> 'role') END,
                           CASE WHEN (v_grant ->> 'may_grant')::boolean THEN ' WITH GRANT OPTION' ELSE '' END);
        ELSE
            v_missing := v_missing || (v_grant ->> 'role');
        END IF;
    END LOOP;
    RETURN v_missing;
END
$$;

-- Applies the owner and the privileges for the roles that exist here. Returns a message listing the other roles, or
-- NULL.
CREATE OR REPLACE FUNCTION coldfront._grant_relation(p_is jsonb) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_view    text := format('%I.%I', p_is ->> 'schema', p_is ->> 'table');
    v_missing text[];
BEGIN
    IF EXISTS (SELECT FROM pg_roles WHERE rolname = p_is ->> 'owner') THEN
        IF (SELECT pg_get_userbyid(relowner) FROM pg_class WHERE oid = v_view::regclass) <> p_is ->> 'owner' THEN
            PERFORM coldfront._unguarded(format('ALTER TABLE %s OWNER TO %I', v_view, p_is ->> 'owner'));
            PERFORM coldfront._mirror_owner(p_is ->> 'schema', p_is ->> 'table', v_view::regclass);
        END IF;
    ELSE
        v_missing := ARRAY[p_is ->> 'owner'];
    END IF;
    v_missing := v_missing || coldfront._agree_on_grants(v_view, p_is -> 'grants')
                 || coldfront._own_described_sequences(p_is);
    RETURN 'there is no role ' || (SELECT string_agg(DISTINCT quote_ident(m), ', ') FROM unnest(v_missing) AS m);
END
$$;

-- Switches to the write path that the other servers use, draining first if necessary. Returns the reason if the switch
-- has to wait.
CREATE OR REPLACE FUNCTION coldfront._follow_write_path(p_ref text, p_is jsonb, p_may_drain boolean) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table name := p_is ->> 'foreign_table';
BEGIN
    IF p_is ? 'home' OR p_is ->> 'write_path' = coldfront._write_path(v_table) THEN
        RETURN NULL;
    ELSIF p_is ->> 'write_path' = 'lake' THEN
        -- A drain waits for other servers, which the apply worker must not do.
        IF NOT p_may_drain THEN
            RETURN 'rows written on this server must be drained first';
        END IF;
        PERFORM coldfront._lock_relation(coldfront._heap_part(v_table)),
                coldfront._lock_relation(format('coldfront_cold.%I', v_table)::regclass);
    END IF;
    PERFORM coldfront._switch_write_path(v_table, p_is ->> 'write_path');
    RETURN NULL;
END
$$;

-- Applies the latest replicated definition of a relation. If that fails, _merge_relations retries it later.
CREATE OR REPLACE FUNCTION coldfront._merge_relation(p_ref text, p_may_wait boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_is      jsonb;
    v_was     jsonb := coldfront._describe_relation(p_ref);
    v_version bigint;
    v_trouble text;
    v_keeps_table boolean;
    v_columns jsonb := coldfront._columns_by_number(v_was ->> 'foreign_table');
    -- This server's stamps are named after this time, so it must outlast a change of the definition.
    v_created timestamptz := (SELECT created_at FROM coldfront.tiered_views WHERE iceberg_table = p_ref);
    -- These keys can change without re-creating the relation.
    v_aside   text[] := '{owner,grants,table_uuid,write_path,sequences,tokens,vectors}';
BEGIN
    SELECT description, version INTO v_is, v_version FROM coldfront.mesh_relations
     WHERE iceberg_table = p_ref
     ORDER BY version DESC LIMIT 1;
    IF v_is ? 'home' AND v_was IS NOT NULL THEN
        -- The local relation is only a read-only view of a tiered table, so compare with the last applied definition.
        SELECT description INTO v_was FROM coldfront.mesh_relations
         WHERE iceberg_table = p_ref AND version < v_version AND trouble IS NULL ORDER BY version DESC LIMIT 1;
    END IF;
    DELETE FROM coldfront.mesh_relations WHERE iceberg_table = p_ref AND version < v_version;
    BEGIN
        -- Readers of the relation must not delay the claims that follow in the replication stream.
        PERFORM set_config('lock_timeout', CASE WHEN p_may_wait THEN '5s' ELSE '100ms' END, true);
        IF EXISTS (SELECT FROM coldfront.tiered_views WHERE iceberg_table = p_ref AND NOT is_iceberg_only) THEN
            -- No definition may replace a tiered table, not even one of this server that a failover has lost.
            IF v_is IS NOT NULL AND (v_is ->> 'home')::integer IS DISTINCT FROM coldfront._node() THEN
                RAISE EXCEPTION 'it is a tiered table on this server, but another server has taken it over';
            END IF;
            v_is := NULL;
        ELSIF v_is ? 'home' AND v_is - v_aside - 'query' = v_was - v_aside - 'query' THEN
            -- Only the cutoff has changed.
            PERFORM coldfront._unguarded(format('CREATE OR REPLACE VIEW %I.%I AS %s',
                                                v_is ->> 'schema', v_is ->> 'table', v_is ->> 'query'));
        ELSIF v_is - v_aside IS DISTINCT FROM v_was - v_aside THEN
            IF v_was ? 'real' AND NOT v_is ? 'real' THEN
                RAISE EXCEPTION 'it is a real table on this server, but a view on another';
            ELSIF v_is ? 'real' AND NOT v_was ? 'real' THEN
                PERFORM coldfront._unguarded(format('SELECT coldfront._convert_view(%L)',
                                                    format('%I.%I', v_was ->> 'schema', v_was ->> 'table')));
            END IF;
            -- Statements lock the view first.
            PERFORM coldfront._lock_relation(to_regclass(format('%I.%I', schema_name, table_name)))
               FROM coldfront.tiered_views
              WHERE iceberg_table = p_ref;
            -- The registry's triggers do not fire here. A read-only relation's row only disables maintenance.
            DELETE FROM coldfront.maintenance_config AS c USING coldfront.tiered_views AS v
             WHERE v.iceberg_table = p_ref AND (c.schema_name, c.table_name) = (v.schema_name, v.table_name)
               AND (v_is IS NULL OR NOT v.is_writable);
            IF v_was ->> 'write_path' = 'wal' AND NOT v_was ? 'real' THEN
                PERFORM coldfront._convert_if_view(t) FROM coldfront.tiered_views AS t WHERE iceberg_table = p_ref;
            END IF;
            -- A base table stays only if it can have undrained rows.
            v_keeps_table := v_is IS NOT NULL
                             AND (v_was ? 'real' OR v_is ? 'real' OR v_was ->> 'write_path' = 'wal') IS TRUE;
            PERFORM coldfront._keep_described_sequences(v_is), coldfront._forget_relation(p_ref, v_keeps_table);
            PERFORM coldfront._drop_delta(v_was ->> 'foreign_table', true), coldfront._forget_drains(p_ref)
              WHERE NOT v_keeps_table;
            IF v_is IS NOT NULL THEN
                PERFORM coldfront._make_relation(p_ref, v_is);
                UPDATE coldfront.tiered_views SET created_at = v_created
                 WHERE iceberg_table = p_ref AND v_created IS NOT NULL;
            END IF;
            IF v_is ? 'real' THEN
                v_trouble := coldfront._follow_real_table(v_is, v_was, v_columns);
                -- Neither a new table nor one that was on the path "lake" has rows to drain first.
                PERFORM coldfront._mark_write_path(v_is ->> 'foreign_table', 'lake')
                  WHERE coalesce(v_was, v_is) ->> 'write_path' = 'lake';
            ELSIF v_keeps_table THEN
                v_trouble := coldfront._follow_base_table(v_is, v_was, v_columns);
            ELSIF (v_is ->> 'is_writable')::boolean THEN
                PERFORM coldfront._for_owner(coldfront._make_view(v_is, 'coldfront_cold'), '_add_base_table');
            END IF;
        END IF;
        IF v_is IS NOT NULL THEN
            PERFORM coldfront._follow_tokens(p_ref, v_is) WHERE v_is -> 'tokens' IS DISTINCT FROM v_was -> 'tokens';
            UPDATE coldfront.tiered_views SET table_uuid = v_is ->> 'table_uuid'
             WHERE iceberg_table = p_ref AND v_is ->> 'table_uuid' IS NOT NULL
               AND table_uuid IS DISTINCT FROM v_is ->> 'table_uuid';
            PERFORM coldfront._apply_vectors(t.schema_name, t.table_name, v_is -> 'vectors')
               FROM coldfront.tiered_views AS t
              WHERE t.iceberg_table = p_ref AND coldfront._describe_vectors(t) IS DISTINCT FROM v_is -> 'vectors';
            v_trouble := coalesce(coldfront._grant_relation(v_is), v_trouble);
            -- A table that the apply worker creates is new to the mesh. Any other may have rows of a predecessor.
            IF v_was IS NULL AND NOT EXISTS (SELECT FROM pg_stat_subscription WHERE pid = pg_backend_pid()) THEN
                PERFORM coldfront._skip_used_values(p_ref);
            END IF;
            v_trouble := coalesce(coldfront._follow_write_path(p_ref, v_is, p_may_wait), v_trouble);
        END IF;
    EXCEPTION WHEN OTHERS THEN
        v_trouble := SQLERRM;
        IF NOT EXISTS (SELECT FROM coldfront.mesh_relations WHERE iceberg_table = p_ref AND trouble = v_trouble) THEN
            RAISE WARNING 'coldfront: could not apply replicated definition of table %.%: %',
                quote_ident(coalesce(v_is, v_was) ->> 'schema'), quote_ident(coalesce(v_is, v_was) ->> 'table'), SQLERRM
                USING HINT = 'The change will be retried. See coldfront.mesh_relations.';
        END IF;
    END;
    UPDATE coldfront.mesh_relations SET trouble = v_trouble
     WHERE iceberg_table = p_ref AND trouble IS DISTINCT FROM v_trouble;
END
$$;

-- Applies a definition that has arrived from another server.
CREATE OR REPLACE FUNCTION coldfront._on_relation_apply() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._merge_relation(NEW.iceberg_table, false);
    RETURN NULL;
EXCEPTION WHEN OTHERS THEN
    RAISE WARNING 'coldfront: could not apply replicated definition of table %: %', NEW.iceberg_table, SQLERRM;
    RETURN NULL;
END
$$;
CREATE OR REPLACE TRIGGER on_relation_apply AFTER INSERT ON coldfront.mesh_relations
    FOR EACH ROW EXECUTE FUNCTION coldfront._on_relation_apply();
ALTER TABLE coldfront.mesh_relations ENABLE REPLICA TRIGGER on_relation_apply;

-- Retries the definitions that could not be applied when they arrived.
CREATE OR REPLACE FUNCTION coldfront._merge_relations() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF EXISTS (SELECT FROM coldfront.mesh_relations WHERE trouble IS NOT NULL) THEN
        -- These changes must not be published again.
        PERFORM set_config('session_replication_role', 'replica', true);
        PERFORM coldfront._merge_relation(iceberg_table, true) FROM coldfront.mesh_relations WHERE trouble IS NOT NULL;
        PERFORM set_config('session_replication_role', 'origin', true);
    END IF;
END
$$;

-- Returns all known definitions, for a server that is joining this one.
CREATE OR REPLACE FUNCTION coldfront._all_relations() RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_agg(jsonb_build_object('ref', iceberg_table, 'version', version, 'is', description)), '[]')
      FROM coldfront.mesh_relations;
$$;

CREATE OR REPLACE FUNCTION coldfront._take_relations(p_all jsonb) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp SET session_replication_role = replica AS $$
    -- The trigger on_relation_apply applies the inserted definitions.
    INSERT INTO coldfront.mesh_relations (iceberg_table, version, description)
    SELECT r ->> 'ref', (r ->> 'version')::bigint, nullif(r -> 'is', 'null')
      FROM jsonb_array_elements(p_all) AS r
     WHERE NOT EXISTS (SELECT FROM coldfront.mesh_relations AS m
                        WHERE m.iceberg_table = r ->> 'ref' AND m.version >= (r ->> 'version')::bigint);
$$;
