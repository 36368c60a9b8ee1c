-- Applies the table definitions that other servers of a mesh have published. See mesh/relations.sql.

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
    DELETE FROM coldfront.tiered_views AS t WHERE iceberg_table = p_ref AND coldfront._kind(t) <> 'by_partitions'
    RETURNING * INTO v_entry;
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
CREATE OR REPLACE FUNCTION coldfront._apply_grants(p_relation text, p_grants jsonb) RETURNS text[]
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
    v_missing := v_missing || coldfront._apply_grants(v_view, p_is -> 'grants')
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
                coldfront._lock_relation(coldfront._foreign_table(v_table));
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
        IF EXISTS (SELECT FROM coldfront.tiered_views AS t
                    WHERE iceberg_table = p_ref AND coldfront._kind(t) = 'by_partitions') THEN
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
               AND (v_is IS NULL OR coldfront._kind(v) = 'read_only');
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
