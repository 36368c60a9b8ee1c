-- Replication of table definitions in a mesh. The server that creates, alters or drops a cold relation publishes its
-- complete definition, and the other servers apply it. The definition with the highest version wins; versions increase
-- across all servers.

CREATE TABLE IF NOT EXISTS coldfront.mesh_relations (
    iceberg_table text COLLATE "C" NOT NULL,
    version       bigint NOT NULL,
    -- NULL if the relation was dropped.
    description   jsonb,
    -- Why this server has not applied the definition, or NULL if it has. This column is not replicated.
    trouble       text DEFAULT 'the change has just arrived'
);
ALTER TABLE coldfront.mesh_relations REPLICA IDENTITY FULL;
CREATE INDEX IF NOT EXISTS mesh_relations_iceberg_table ON coldfront.mesh_relations (iceberg_table);
COMMENT ON TABLE coldfront.mesh_relations IS 'Definitions of cold relations, replicated between the servers of the mesh';

-- Returns a ticket greater than any that this server has seen.
CREATE OR REPLACE FUNCTION coldfront._new_ticket() RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_new_ticket_wrapper';

-- Returns the privileges granted on a relation and its columns.
CREATE OR REPLACE FUNCTION coldfront._grants(p_relation regclass) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(jsonb_agg(DISTINCT jsonb_build_object('role', coalesce(r.rolname, 'public'), 'is_public', g.grantee = 0, 'column', g.name,
                                                          'privilege', g.privilege_type, 'may_grant', g.is_grantable)), '[]')
      FROM (SELECT NULL::name AS name, a.* FROM pg_class AS c, aclexplode(c.relacl) AS a WHERE c.oid = p_relation AND a.grantee <> c.relowner
            UNION ALL SELECT t.attname, a.* FROM pg_attribute AS t, aclexplode(t.attacl) AS a WHERE t.attrelid = p_relation AND NOT t.attisdropped) AS g
      LEFT JOIN pg_roles AS r ON r.oid = g.grantee;
$$;

-- Describes a tiered table for other servers, which get read-only access to its cold rows.
CREATE OR REPLACE FUNCTION coldfront._describe_cold_rows(p_entry coldfront.tiered_views) RETURNS jsonb
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_view   regclass := to_regclass(format('%I.%I', p_entry.schema_name, p_entry.table_name));
    v_cold   regclass := to_regclass(format('coldfront_cold.%I', p_entry.foreign_table));
    v_key    record := coldfront._range_key(coldfront._hot_table(p_entry.schema_name, p_entry.table_name));
    v_cutoff text := (SELECT w.cutoff FROM coldfront.archive_watermark AS w WHERE (w.schema_name, w.table_name) = (p_entry.schema_name, p_entry.table_name));
BEGIN
    RETURN (SELECT jsonb_build_object('schema', p_entry.schema_name, 'table', p_entry.table_name, 'foreign_table', p_entry.foreign_table,
               'table_uuid', p_entry.table_uuid, 'is_writable', false, 'home', coldfront._node(), 'owner', pg_get_userbyid(c.relowner), 'maintenance', '{"enabled": false}'::jsonb,
               'grants', (SELECT coalesce(jsonb_agg(g), '[]') FROM jsonb_array_elements(coldfront._grants(v_view)) AS g
                           -- The other servers do not get the table's policies.
                           WHERE g ->> 'privilege' = 'SELECT' AND NOT c.relrowsecurity),
               'options', (SELECT string_agg(format('%I %L', o.option_name, o.option_value), ', ') FROM pg_options_to_table(f.ftoptions) AS o
                            WHERE o.option_name <> 'write_path'),
               'columns', (SELECT string_agg(format('%I %s', a.attname, format_type(a.atttypid, a.atttypmod))
                                      || coalesce((SELECT format(' OPTIONS (%s)', string_agg(format('%I %L', o.option_name, o.option_value), ', '))
                                                     FROM pg_options_to_table(a.attfdwoptions) AS o HAVING count(*) > 0), '')
                                      || coldfront._collate(a.atttypid, a.attcollation), ', ' ORDER BY a.attnum)
                             FROM pg_attribute AS a WHERE a.attrelid = v_cold AND a.attnum > 0 AND NOT a.attisdropped),
               'query', format('SELECT %s FROM coldfront_cold.%I WHERE %I < %L::%s',
                            (SELECT string_agg(quote_ident(a.attname), ', ' ORDER BY a.attnum) FROM pg_attribute AS a
                              WHERE a.attrelid = v_view AND a.attnum > 0 AND NOT a.attisdropped),
                            p_entry.foreign_table, v_key.key_column, v_cutoff, v_key.key_type))
              FROM pg_class AS c, pg_foreign_table AS f WHERE c.oid = v_view AND f.ftrelid = v_cold AND v_cutoff IS NOT NULL);
END
$$;

-- Returns the definition of a relation, or NULL if it does not exist.
CREATE OR REPLACE FUNCTION coldfront._describe_relation(p_ref text) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    -- pg_get_viewdef() keeps its lock on the foreign table but not on the view, which everyone else locks first.
    SELECT coldfront._share_relation(to_regclass(format('%I.%I', schema_name, table_name))) FROM coldfront.tiered_views WHERE iceberg_table = p_ref;
    SELECT jsonb_build_object('schema', t.schema_name, 'table', t.table_name, 'foreign_table', t.foreign_table, 'is_writable', t.is_writable,
               'table_uuid', t.table_uuid, 'write_path', coldfront._write_path(t.foreign_table),
               'tokens', (SELECT to_jsonb(k.tokens) FROM coldfront.lake_token AS k WHERE k.iceberg_table = p_ref),
               'owner', pg_get_userbyid(v.relowner), 'grants', coldfront._grants(v.oid), 'query', pg_get_viewdef(v.oid),
               'options', (SELECT string_agg(format('%I %L', o.option_name, o.option_value), ', ') FROM pg_options_to_table(f.ftoptions) AS o
                            WHERE o.option_name <> 'write_path'),
               'columns', (SELECT string_agg(format('%I %s', a.attname, format_type(a.atttypid, a.atttypmod))
                                      || coalesce((SELECT format(' OPTIONS (%s)', string_agg(format('%I %L', o.option_name, o.option_value), ', '))
                                                     FROM pg_options_to_table(a.attfdwoptions) AS o HAVING count(*) > 0), '')
                                      || coldfront._collate(a.atttypid, a.attcollation)
                                      || CASE WHEN a.attgenerated <> '' THEN format(' GENERATED ALWAYS AS (%s) STORED', pg_get_expr(d.adbin, d.adrelid))
                                              WHEN a.atthasdef THEN format(' DEFAULT %s', pg_get_expr(d.adbin, d.adrelid)) ELSE '' END
                                      || CASE WHEN a.attnotnull THEN ' NOT NULL' ELSE '' END, ', ' ORDER BY a.attnum)
                             FROM pg_attribute AS a LEFT JOIN pg_attrdef AS d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
                            WHERE a.attrelid = f.ftrelid AND a.attnum > 0 AND NOT a.attisdropped),
               'checks', (SELECT string_agg(format(', CONSTRAINT %I %s', n.conname, pg_get_constraintdef(n.oid)), '' ORDER BY n.conname)
                            FROM pg_constraint AS n WHERE n.conrelid = f.ftrelid AND n.contype = 'c'),
               'defaults', (SELECT jsonb_object_agg(a.attname, pg_get_expr(d.adbin, d.adrelid))
                              FROM pg_attrdef AS d JOIN pg_attribute AS a ON a.attrelid = d.adrelid AND a.attnum = d.adnum WHERE d.adrelid = v.oid),
               'sequences', coldfront._describe_sequences(v.oid),
               'maintenance', (SELECT to_jsonb(m) - '{schema_name,table_name}'::text[] FROM coldfront.maintenance_config AS m
                                WHERE (m.schema_name, m.table_name) = (t.schema_name, t.table_name)))
           || jsonb_strip_nulls(jsonb_build_object('vectors', coldfront._describe_vectors(t), 'real', coldfront._describe_real_table(v.oid)))
      FROM coldfront.tiered_views AS t
      JOIN pg_foreign_table AS f ON f.ftrelid = to_regclass(format('coldfront_cold.%I', t.foreign_table))
      JOIN pg_class AS v ON v.oid = to_regclass(format('%I.%I', t.schema_name, t.table_name))
     WHERE t.iceberg_table = p_ref AND t.is_iceberg_only
    UNION ALL SELECT coldfront._describe_cold_rows(t) FROM coldfront.tiered_views AS t WHERE t.iceberg_table = p_ref AND NOT t.is_iceberg_only;
$$;

-- Gives each column a stable ID, so that undrained rows can be matched to columns that another server has renamed.
CREATE OR REPLACE FUNCTION coldfront._number_columns(p_foreign_table name) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_options text := (
        SELECT string_agg(format('ALTER COLUMN %I OPTIONS (ADD id %L)', a.attname, gen_random_uuid()), ', ') FROM pg_attribute AS a
         WHERE a.attrelid = to_regclass(format('coldfront_cold.%I', p_foreign_table)) AND a.attnum > 0 AND NOT a.attisdropped
           AND NOT EXISTS (SELECT FROM pg_options_to_table(a.attfdwoptions) AS o WHERE o.option_name = 'id'));
BEGIN
    IF v_options IS NOT NULL THEN
        PERFORM coldfront._unguarded(format('ALTER FOREIGN TABLE coldfront_cold.%I %s', p_foreign_table, v_options));
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._columns_by_number(p_foreign_table name) RETURNS jsonb
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_object_agg(o.option_value, a.attname) FROM pg_attribute AS a, pg_options_to_table(a.attfdwoptions) AS o
     WHERE a.attrelid = to_regclass(format('coldfront_cold.%I', p_foreign_table)) AND NOT a.attisdropped AND o.option_name = 'id';
$$;

-- Returns true if a relation's columns or constraints differ from the replicated definition, or another server dropped
-- it.
CREATE OR REPLACE FUNCTION coldfront._is_behind_news(p_ref text) RETURNS boolean
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    -- These keys do not affect the rows.
    v_aside text[] := '{owner,grants,table_uuid,write_path,sequences,tokens,maintenance,vectors}';
    v_news  jsonb := (SELECT description FROM coldfront.mesh_relations WHERE iceberg_table = p_ref ORDER BY version DESC LIMIT 1);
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
    RETURN v_is || jsonb_build_object('write_path', p_known -> 'write_path', 'sequences', p_known -> 'sequences',
        'owner', CASE WHEN p_known ->> 'owner' = ANY (v_roles) THEN v_is ELSE p_known END -> 'owner',
        'grants', (SELECT coalesce(jsonb_agg(DISTINCT g), '[]') FROM jsonb_array_elements(v_is -> 'grants' || (p_known -> 'grants')) AS g
                    WHERE v_is -> 'grants' @> jsonb_build_array(g) OR NOT (g ->> 'is_public')::boolean AND NOT g ->> 'role' = ANY (v_roles)));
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
    SELECT description, trouble, version INTO v_known, v_trouble, v_version FROM coldfront.mesh_relations WHERE iceberg_table = p_ref ORDER BY version DESC LIMIT 1;
    -- A rebuilt server has the number of the table's home, but only the cold rows.
    IF (v_known ->> 'home')::integer <> coldfront._node()
            OR (v_known ? 'home' AND EXISTS (SELECT FROM coldfront.tiered_views WHERE iceberg_table = p_ref AND is_iceberg_only AND NOT is_writable)) THEN
        RETURN;
    END IF;
    PERFORM coldfront._number_columns(t.foreign_table) FROM coldfront.tiered_views AS t
      WHERE t.iceberg_table = p_ref AND t.is_iceberg_only AND coldfront._delta(t.foreign_table) IS NOT NULL;
    v_description := coldfront._news_of_relation(p_ref, v_known, v_trouble);
    IF v_description -> 'real' ? 'local_tie' THEN
        RAISE EXCEPTION 'coldfront: cannot share table %.% with other servers because of the %', quote_ident(v_description ->> 'schema'),
            quote_ident(v_description ->> 'table'), v_description -> 'real' ->> 'local_tie'
            USING ERRCODE = '0A000', HINT = 'The servers of a mesh share all Iceberg tables, but neither heap tables nor the relationships between tables.';
    ELSIF v_description IS DISTINCT FROM v_known THEN
        DELETE FROM coldfront.mesh_relations WHERE iceberg_table = p_ref;
        -- The known version may come from a server whose clock is ahead.
        v_version := coldfront._loopback(format('SELECT coldfront._new_ticket() FROM coldfront._raise_ticket(%s)', coalesce(v_version, 0)));
        INSERT INTO coldfront.mesh_relations (iceberg_table, version, description, trouble) VALUES (p_ref, v_version, v_description, v_trouble);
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
            AND (SELECT bool_and(in_extension OR schema_name IS NOT DISTINCT FROM 'pg_temp') FROM pg_event_trigger_ddl_commands()) IS NOT TRUE THEN
        -- These commands lock what they change. Waiting for the tables that other transactions are altering could deadlock.
        v_busy := ARRAY(SELECT l.relation FROM pg_locks AS l JOIN pg_database AS d ON d.oid = l.database
                         WHERE TG_TAG ~ '(TABLE|TABLE AS|VIEW|POLICY|TRIGGER|CREATE INDEX)$' AND d.datname = current_database()
                           AND l.locktype = 'relation' AND l.mode = 'AccessExclusiveLock' AND l.granted AND l.pid <> pg_backend_pid());
        BEGIN
            SELECT array_agg(iceberg_table) INTO v_changed FROM coldfront.tiered_views AS t JOIN coldfront.mesh_relations AS m USING (iceberg_table)
             WHERE CASE WHEN m.description IS NULL OR to_regclass(format('%I.%I', t.schema_name, t.table_name)) = ANY (v_busy) THEN false
                        ELSE m.description IS DISTINCT FROM coldfront._news_of_relation(iceberg_table, m.description, m.trouble) END;
            -- Only the rollback of this block releases the locks that the comparison has taken on all relations.
            RAISE no_data_found;
        EXCEPTION WHEN no_data_found THEN
            UPDATE coldfront.tiered_views SET iceberg_table = iceberg_table WHERE iceberg_table = ANY (v_changed);
        END;
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._refuse_away_from_home() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE EXCEPTION 'coldfront: cannot modify % on this server because it is a tiered table of server %', TG_ARGV[0], TG_ARGV[1]
        USING ERRCODE = '25006', HINT = 'Run the statement on that server. If it was lost or rebuilt, coldfront.take_over() turns the cold rows into a writable table.';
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
        PERFORM coldfront._let_sequences_go(v_entry.foreign_table);
        IF NOT coldfront._is_real(coldfront._view_of(v_entry)) THEN
            EXECUTE format('DROP VIEW %s', coldfront._view_of(v_entry));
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
    SELECT p_ref, ARRAY(SELECT jsonb_array_elements_text(p_is -> 'tokens')) WHERE jsonb_typeof(p_is -> 'tokens') = 'array';
$$;

CREATE OR REPLACE FUNCTION coldfront._make_relation(p_ref text, p_is jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_view text := format('%I.%I', p_is ->> 'schema', p_is ->> 'table');
    v_name text;
    v_default text;
BEGIN
    EXECUTE format('CREATE SCHEMA IF NOT EXISTS %I', p_is ->> 'schema');
    -- A server's stamps are named after created_at, and two peers can apply a definition in the same microsecond. The low
    -- ten bits are therefore the node number.
    INSERT INTO coldfront.tiered_views (schema_name, table_name, iceberg_table, foreign_table, is_iceberg_only, is_writable, created_at)
        VALUES (p_is ->> 'schema', p_is ->> 'table', p_ref, p_is ->> 'foreign_table', true, (p_is ->> 'is_writable')::boolean,
                now() - ((extract(epoch FROM now()) * 1000000 - coldfront._node()) % 1024) * interval '1 microsecond');
    PERFORM coldfront._follow_tokens(p_ref, p_is);
    EXECUTE format('CREATE FOREIGN TABLE coldfront_cold.%I (%s%s) SERVER coldfront OPTIONS (%s)',
        p_is ->> 'foreign_table', p_is ->> 'columns', p_is ->> 'checks', p_is ->> 'options');
    IF NOT p_is ? 'real' THEN
        EXECUTE format('CREATE VIEW %s AS %s', v_view, p_is ->> 'query');
        PERFORM coldfront._allow_empty_rows(v_view::regclass, p_is ->> 'foreign_table');
    END IF;
    IF p_is ? 'home' THEN
        EXECUTE format('CREATE TRIGGER read_only BEFORE INSERT OR UPDATE OR DELETE ON coldfront_cold.%I FOR EACH STATEMENT
            EXECUTE FUNCTION coldfront._refuse_away_from_home(%L, %L)', p_is ->> 'foreign_table', v_view, p_is ->> 'home');
        EXECUTE format('COMMENT ON VIEW %s IS %L', v_view, format('Read-only cold rows of a tiered table of server %s', p_is ->> 'home'));
    ELSIF NOT (p_is ->> 'is_writable')::boolean THEN
        PERFORM coldfront._make_read_only((p_is ->> 'foreign_table')::name);
    END IF;
    FOR v_name, v_default IN SELECT * FROM jsonb_each_text(nullif(p_is -> 'defaults', 'null')) WHERE NOT p_is ? 'real' LOOP
        PERFORM coldfront._unguarded(format('ALTER VIEW %s ALTER COLUMN %I SET DEFAULT %s', v_view, v_name, v_default));
    END LOOP;
    IF jsonb_typeof(p_is -> 'maintenance') = 'object' THEN
        DELETE FROM coldfront.maintenance_config WHERE (schema_name, table_name) = (p_is ->> 'schema', p_is ->> 'table');
        INSERT INTO coldfront.maintenance_config SELECT (jsonb_populate_record(NULL::coldfront.maintenance_config,
            p_is -> 'maintenance' || jsonb_build_object('schema_name', p_is ->> 'schema', 'table_name', p_is ->> 'table'))).*;
    END IF;
END
$$;

-- Grants and revokes privileges on a relation or sequence to match p_grants. Returns the roles that do not exist here.
CREATE OR REPLACE FUNCTION coldfront._agree_on_grants(p_relation text, p_grants jsonb) RETURNS text[]
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_now     jsonb := coldfront._grants(p_relation::regclass);
    v_object  text := CASE (SELECT relkind FROM pg_class WHERE oid = p_relation::regclass) WHEN 'S' THEN 'SEQUENCE ' ELSE '' END || p_relation;
    v_grant   jsonb;
    v_missing text[];
BEGIN
    FOR v_grant IN SELECT g FROM jsonb_array_elements(v_now) AS g WHERE NOT p_grants @> jsonb_build_array(g) LOOP
        EXECUTE format('REVOKE %s%s ON %s FROM %s', v_grant ->> 'privilege', coalesce(' (' || quote_ident(v_grant ->> 'column') || ')', ''), v_object,
            CASE WHEN (v_grant ->> 'is_public')::boolean THEN 'PUBLIC' ELSE quote_ident(v_grant ->> 'role') END);
    END LOOP;
    FOR v_grant IN SELECT g FROM jsonb_array_elements(p_grants) AS g WHERE NOT v_now @> jsonb_build_array(g) LOOP
        IF (v_grant ->> 'is_public')::boolean OR EXISTS (SELECT FROM pg_roles WHERE rolname = v_grant ->> 'role') THEN
            EXECUTE format('GRANT %s%s ON %s TO %s%s', v_grant ->> 'privilege', coalesce(' (' || quote_ident(v_grant ->> 'column') || ')', ''), v_object,
                CASE WHEN (v_grant ->> 'is_public')::boolean THEN 'PUBLIC' ELSE quote_ident(v_grant ->> 'role') END,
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
    v_missing := v_missing || coldfront._agree_on_grants(v_view, p_is -> 'grants') || coldfront._own_described_sequences(p_is);
    RETURN 'there is no role ' || (SELECT string_agg(DISTINCT quote_ident(m), ', ') FROM unnest(v_missing) AS m);
END
$$;

-- Returns the default with which a new column is filled in existing rows. Returns NULL if the default calls
-- user-defined code, because replicated definitions are applied with superuser privileges.
CREATE OR REPLACE FUNCTION coldfront._own_default(p_relation regclass, p_column smallint) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    -- A delta has the base type of a domain, so the domain's default has to be stated too.
    SELECT coalesce(pg_get_expr(d.adbin, d.adrelid), pg_get_expr(y.typdefaultbin, 0))
      FROM pg_attribute AS a JOIN pg_type AS y ON y.oid = a.atttypid LEFT JOIN pg_attrdef AS d ON d.adrelid = a.attrelid AND d.adnum = a.attnum
     WHERE a.attrelid = p_relation AND a.attnum = p_column AND a.attgenerated = ''
       AND NOT EXISTS (SELECT FROM pg_depend AS u LEFT JOIN pg_type AS t ON u.refclassid = 'pg_type'::regclass AND t.oid = u.refobjid
                        WHERE u.classid = CASE WHEN d.oid IS NULL THEN 'pg_type'::regclass ELSE 'pg_attrdef'::regclass END AND u.objid = coalesce(d.oid, y.oid)
                          AND (u.refclassid IN ('pg_proc'::regclass, 'pg_operator'::regclass) OR t.typtype <> 'e'));
$$;

-- Gives a delta the name and columns of its re-created relation, keeping its rows. p_before is the previous name, and
-- p_columns maps column IDs to the previous column names.
CREATE OR REPLACE FUNCTION coldfront._follow_columns(p_before name, p_now name, p_columns jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_delta   text := format('coldfront_delta.%I', p_now);
    v_renamed record;
    v_changes text;
BEGIN
    IF p_before <> p_now THEN
        EXECUTE format('ALTER TABLE coldfront_delta.%I RENAME TO %I', p_before, p_now);
    END IF;
    -- Use temporary names, because two columns may have swapped names.
    FOR v_renamed IN SELECT b.value AS before, n.value AS now, b.key AS aside FROM jsonb_each_text(p_columns) AS b
                       JOIN jsonb_each_text(coldfront._columns_by_number(p_now)) AS n USING (key) WHERE b.value <> n.value LOOP
        EXECUTE format('ALTER TABLE %s RENAME COLUMN %I TO %I', v_delta, v_renamed.before, v_renamed.aside);
    END LOOP;
    FOR v_renamed IN SELECT a.attname AS aside, n.value AS now FROM jsonb_each_text(coldfront._columns_by_number(p_now)) AS n
                       JOIN pg_attribute AS a ON a.attrelid = v_delta::regclass AND a.attname = n.key LOOP
        EXECUTE format('ALTER TABLE %s RENAME COLUMN %I TO %I', v_delta, v_renamed.aside, v_renamed.now);
    END LOOP;
    SELECT string_agg(CASE WHEN n.name IS NULL THEN format('DROP COLUMN %I', d.name)
                           WHEN d.name IS NULL THEN format('ADD COLUMN %I %s', n.name, n.type)
                               || coalesce(' DEFAULT ' || coldfront._own_default(format('coldfront_cold.%I', p_now)::regclass, n."position"), '')
                           ELSE format('ALTER COLUMN %I TYPE %s', n.name, n.type) END, ', ') INTO v_changes
      FROM coldfront._delta_columns(v_delta::regclass, 3) AS d FULL JOIN coldfront._delta_columns(format('coldfront_cold.%I', p_now)::regclass, 0) AS n USING (name)
     WHERE d.type IS DISTINCT FROM n.type;
    IF v_changes IS NOT NULL THEN
        EXECUTE format('ALTER TABLE %s %s', v_delta, v_changes);
    END IF;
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
        PERFORM coldfront._lock_relation(coldfront._heap_part(v_table)), coldfront._lock_relation(format('coldfront_cold.%I', v_table)::regclass);
    END IF;
    PERFORM coldfront._switch_write_path(v_table, p_ref, p_is ->> 'write_path');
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
    v_columns jsonb := coldfront._columns_by_number(v_was ->> 'foreign_table');
    -- This server's stamps are named after this time, so it must outlast a change of the definition.
    v_created timestamptz := (SELECT created_at FROM coldfront.tiered_views WHERE iceberg_table = p_ref);
    -- These keys can change without re-creating the relation.
    v_aside   text[] := '{owner,grants,table_uuid,write_path,sequences,tokens,vectors}';
BEGIN
    SELECT description, version INTO v_is, v_version FROM coldfront.mesh_relations WHERE iceberg_table = p_ref ORDER BY version DESC LIMIT 1;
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
            PERFORM coldfront._unguarded(format('CREATE OR REPLACE VIEW %I.%I AS %s', v_is ->> 'schema', v_is ->> 'table', v_is ->> 'query'));
        ELSIF v_is - v_aside IS DISTINCT FROM v_was - v_aside THEN
            IF v_was ? 'real' AND NOT v_is ? 'real' THEN
                RAISE EXCEPTION 'it is a real table on this server, but a view on another';
            ELSIF v_is ? 'real' AND NOT v_was ? 'real' THEN
                PERFORM coldfront._convert_view(format('%I.%I', v_was ->> 'schema', v_was ->> 'table')::regclass);
            END IF;
            -- Statements lock the view first.
            PERFORM coldfront._lock_relation(to_regclass(format('%I.%I', schema_name, table_name))) FROM coldfront.tiered_views WHERE iceberg_table = p_ref;
            -- The registry's triggers do not fire here. A read-only relation's row only disables maintenance.
            DELETE FROM coldfront.maintenance_config AS c USING coldfront.tiered_views AS v
             WHERE v.iceberg_table = p_ref AND (c.schema_name, c.table_name) = (v.schema_name, v.table_name) AND (v_is IS NULL OR NOT v.is_writable);
            PERFORM coldfront._keep_described_sequences(v_is), coldfront._forget_relation(p_ref, v_is IS NOT NULL);
            IF v_is IS NOT NULL THEN
                PERFORM coldfront._make_relation(p_ref, v_is);
                UPDATE coldfront.tiered_views SET created_at = v_created WHERE iceberg_table = p_ref AND v_created IS NOT NULL;
            END IF;
            IF v_is ? 'real' THEN
                v_trouble := coldfront._follow_real_table(v_is, v_was, v_columns);
                -- Neither a new table nor one that was on the path "lake" has rows to drain first.
                PERFORM coldfront._mark_write_path(v_is ->> 'foreign_table', 'lake') WHERE coalesce(v_was, v_is) ->> 'write_path' = 'lake';
            ELSIF coldfront._delta(v_was ->> 'foreign_table') IS NULL THEN
                NULL;
            ELSIF v_is IS NULL THEN
                PERFORM coldfront._drop_delta(v_was ->> 'foreign_table', true), coldfront._forget_drains(p_ref);
            ELSE
                PERFORM coldfront._follow_columns(v_was ->> 'foreign_table', v_is ->> 'foreign_table', v_columns);
            END IF;
        END IF;
        IF v_is IS NOT NULL THEN
            PERFORM coldfront._follow_tokens(p_ref, v_is) WHERE v_is -> 'tokens' IS DISTINCT FROM v_was -> 'tokens';
            UPDATE coldfront.tiered_views SET table_uuid = v_is ->> 'table_uuid'
             WHERE iceberg_table = p_ref AND v_is ->> 'table_uuid' IS NOT NULL AND table_uuid IS DISTINCT FROM v_is ->> 'table_uuid';
            PERFORM coldfront._apply_vectors(t.schema_name, t.table_name, v_is -> 'vectors') FROM coldfront.tiered_views AS t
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
            RAISE WARNING 'coldfront: could not apply replicated definition of table %.%: %', quote_ident(coalesce(v_is, v_was) ->> 'schema'),
                quote_ident(coalesce(v_is, v_was) ->> 'table'), SQLERRM USING HINT = 'The change will be retried. See coldfront.mesh_relations.';
        END IF;
    END;
    UPDATE coldfront.mesh_relations SET trouble = v_trouble WHERE iceberg_table = p_ref AND trouble IS DISTINCT FROM v_trouble;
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
    SELECT coalesce(jsonb_agg(jsonb_build_object('ref', iceberg_table, 'version', version, 'is', description)), '[]') FROM coldfront.mesh_relations;
$$;

CREATE OR REPLACE FUNCTION coldfront._take_relations(p_all jsonb) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp SET session_replication_role = replica AS $$
    -- The trigger on_relation_apply applies the inserted definitions.
    INSERT INTO coldfront.mesh_relations (iceberg_table, version, description)
    SELECT r ->> 'ref', (r ->> 'version')::bigint, nullif(r -> 'is', 'null') FROM jsonb_array_elements(p_all) AS r
     WHERE NOT EXISTS (SELECT FROM coldfront.mesh_relations AS m WHERE m.iceberg_table = r ->> 'ref' AND m.version >= (r ->> 'version')::bigint);
$$;
