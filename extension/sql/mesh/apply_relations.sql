-- Applies the table definitions that other servers of a mesh have published. See mesh/relations.sql. The view of a
-- read-only table is dropped and created again when its definition changes. A real table is altered in place, because
-- it holds undrained rows.

-- Rejects a write to a tiered table that another server owns. Stored triggers and dumps refer to this name.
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

-- Removes a decoupled table from this server, not from the lake. With p_keeps_table, a real table itself stays.
CREATE OR REPLACE FUNCTION coldfront._forget_relation(p_ref text, p_keeps_table boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    SELECT * INTO v_entry FROM coldfront.tiered_views WHERE iceberg_table = p_ref;
    IF FOUND THEN
        PERFORM coldfront._dismantle_table(v_entry, p_keeps_table);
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

-- Creates the registry entry and the foreign table of a definition, and its view if that is read-only.
CREATE OR REPLACE FUNCTION coldfront._make_relation(p_ref text, p_is jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_view text := format('%I.%I', p_is ->> 'schema', p_is ->> 'table');
BEGIN
    PERFORM coldfront._ddl(NULL, format('CREATE SCHEMA IF NOT EXISTS %I', p_is ->> 'schema'));
    -- A server's stamps are named after created_at, and two peers can apply a definition in the same microsecond. The
    -- low ten bits are therefore the node number.
    INSERT INTO coldfront.tiered_views (schema_name, table_name, iceberg_table, foreign_table, is_iceberg_only,
                                        is_writable, created_at)
    VALUES (p_is ->> 'schema', p_is ->> 'table', p_ref,
            p_is ->> 'foreign_table', true, (p_is ->> 'is_writable')::boolean,
            now() - ((extract(epoch FROM now()) * 1000000 - coldfront._node()) % 1024) * interval '1 microsecond');
    PERFORM coldfront._follow_tokens(p_ref, p_is);
    -- The other relations are created for the owner of this one.
    PERFORM coldfront._ddl_for(quote_ident(p_is ->> 'owner')::regrole, format(
        'CREATE FOREIGN TABLE %1$s (%2$s%3$s) SERVER coldfront OPTIONS (%4$s); ALTER TABLE %1$s OWNER TO %5$I',
        coldfront._cold_name(p_is ->> 'foreign_table'), p_is ->> 'columns', p_is ->> 'checks', p_is ->> 'options',
        p_is ->> 'owner'));
    PERFORM coldfront._create_view(p_is ->> 'foreign_table', p_is ->> 'query')
      WHERE NOT (p_is ->> 'is_writable')::boolean;
    IF p_is ? 'home' THEN
        PERFORM coldfront._make_read_only(p_is ->> 'foreign_table',
                                          format('_refuse_away_from_home(%L, %L)', v_view, p_is ->> 'home'));
        PERFORM coldfront._ddl(v_view::regclass,
            format('COMMENT ON VIEW %s IS %L',
                   v_view, format('Read-only cold rows of a tiered table of server %s', p_is ->> 'home')));
    ELSIF NOT (p_is ->> 'is_writable')::boolean THEN
        PERFORM coldfront._make_read_only(p_is ->> 'foreign_table', '_refuse_write()');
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

-- Gives a real table the described columns. p_renames maps their former names to the new ones.
CREATE OR REPLACE FUNCTION coldfront._follow_real_columns(p_table regclass, p_real jsonb, p_renames jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    v_is_empty boolean := NOT EXISTS (SELECT FROM coldfront._heap_part_rows(p_table));
    v_changes  text;
BEGIN
    -- Two columns may have swapped names, and a dropped one may have passed its name on.
    PERFORM coldfront._on_heap_part(
                p_table, format('ALTER TABLE %s RENAME %I TO %I', p_table, key, 'coldfront_' || md5(key)))
       FROM jsonb_each_text(p_renames);
    PERFORM coldfront._on_heap_part(
                p_table, format('ALTER TABLE %s RENAME %I TO %I', p_table, 'coldfront_' || md5(key), value))
       FROM jsonb_each_text(p_renames)
      WHERE value IS NOT NULL;
    PERFORM coldfront._on_heap_part(p_table, removal) FROM coldfront._table_parts(p_table) AS p
      WHERE NOT p_real -> 'parts' @> jsonb_build_array(to_jsonb(p) - 'removal');
    SELECT string_agg(
               CASE WHEN n.name IS NULL THEN format('DROP COLUMN IF EXISTS %I CASCADE', o.name)
                    WHEN o.name IS NULL
                        THEN concat(format('ADD COLUMN %I %s', n.name, n.type),
                                    ' GENERATED ALWAYS AS (' || n.generated || ') STORED', ' DEFAULT ' || n."default",
                                    CASE WHEN n.identity IS NOT NULL
                                         THEN ' ' || coldfront._own_identity(n.identity, n.name, n.type) END)
                    ELSE nullif(concat_ws(', ',
                                          CASE WHEN o.generated IS NOT NULL AND n.generated IS NULL
                                               THEN format('ALTER %I DROP EXPRESSION', n.name) END,
                                          CASE WHEN o.identity IS NOT NULL AND n.identity IS NULL
                                               THEN format('ALTER %I DROP IDENTITY', n.name) END,
                                          CASE WHEN o."default" IS NOT NULL AND o."default" IS DISTINCT FROM n."default"
                                               THEN format('ALTER %I DROP DEFAULT', n.name) END,
                                          CASE WHEN o.not_null AND NOT n.not_null
                                               THEN format('ALTER %I DROP NOT NULL', n.name) END,
                                          CASE WHEN o.type <> n.type
                                               THEN format('ALTER %I TYPE %s', n.name, n.type)
                                                    -- A table whose values the other server has converted has no
                                                    -- undrained rows.
                                                    || CASE WHEN n.generated IS NULL AND v_is_empty THEN ' USING NULL'
                                                            ELSE '' END END,
                                          CASE WHEN o.generated <> n.generated
                                               THEN format('ALTER %I SET EXPRESSION AS (%s)', n.name, n.generated) END,
                                          CASE WHEN n."default" IS NOT NULL AND o."default" IS DISTINCT FROM n."default"
                                               THEN format('ALTER %I SET DEFAULT %s', n.name, n."default") END),
                                '') END, ', ' ORDER BY n."position" NULLS FIRST)
      INTO v_changes
      FROM coldfront._describe_columns(p_table) AS o
      FULL JOIN jsonb_to_recordset(p_real -> 'columns')
                AS n ("position" bigint, name name, type text, not_null boolean, "default" text, generated text,
                      identity "char") USING (name);
    PERFORM coldfront._on_heap_part(p_table, format('ALTER TABLE %s %s', p_table, v_changes))
      WHERE v_changes IS NOT NULL;
END
$$;

-- Returns the clause that gives an identity column this server's range of values.
CREATE OR REPLACE FUNCTION coldfront._own_identity(p_kind "char", p_column name, p_type text) RETURNS text
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF p_type <> 'bigint' THEN
        RAISE EXCEPTION 'identity column "%" has type %, which is too small to give each server its own range',
            p_column, p_type
            USING ERRCODE = '55000';
    END IF;
    RETURN format('GENERATED %s AS IDENTITY (START %s)',
                  CASE p_kind WHEN 'a' THEN 'ALWAYS' ELSE 'BY DEFAULT' END, coldfront._node() * 1000000000000);
END
$$;

-- Adds what a real table lacks apart from columns. Undrained rows that were written before a constraint arrived can
-- violate it, so that only returns a message. It is tried again after their drain.
CREATE OR REPLACE FUNCTION coldfront._follow_real_parts(p_table regclass, p_real jsonb) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET client_min_messages = warning AS $$
DECLARE
    v_statement text;
    v_trouble   text;
BEGIN
    FOR v_statement IN
        WITH wanted AS (SELECT n.*, o.not_null AS was_not_null, o.identity AS was_identity
                          FROM coldfront._describe_columns(p_table) AS o
                          JOIN jsonb_to_recordset(p_real -> 'columns')
                               AS n (name name, type text, not_null boolean, identity "char") USING (name))
        SELECT format('ALTER TABLE %s ALTER %I SET NOT NULL', p_table, name)
          FROM wanted
         WHERE not_null AND NOT was_not_null
        UNION ALL
        SELECT format('ALTER TABLE %s ALTER %I %s', p_table, name,
                      CASE WHEN was_identity IS NULL THEN 'ADD ' || coldfront._own_identity(identity, name, type)
                           WHEN identity = 'a' THEN 'SET GENERATED ALWAYS'
                           ELSE 'SET GENERATED BY DEFAULT' END)
          FROM wanted
         WHERE identity IS NOT NULL AND identity IS DISTINCT FROM was_identity
        UNION ALL
        SELECT CASE WHEN kind IN ('check', 'key') THEN format('ALTER TABLE %s %s', p_table, creation) ELSE creation END
          FROM jsonb_to_recordset(p_real -> 'parts') AS n (kind text, name name, creation text)
         WHERE (kind, name) NOT IN (SELECT kind, name FROM coldfront._table_parts(p_table))
        UNION ALL
        SELECT format('ALTER TABLE %s %s ROW LEVEL SECURITY, %s FORCE ROW LEVEL SECURITY',
                      p_table, CASE WHEN is_on THEN 'ENABLE' ELSE 'DISABLE' END, CASE WHEN NOT is_forced THEN 'NO' END)
          FROM pg_class,
               LATERAL (SELECT p_real['has_row_security']::boolean, p_real['forces_row_security']::boolean)
               AS n (is_on, is_forced)
         WHERE oid = p_table AND (relrowsecurity, relforcerowsecurity) <> (is_on, is_forced)
    LOOP
        BEGIN
            PERFORM coldfront._on_heap_part(p_table, v_statement);
        EXCEPTION WHEN check_violation OR not_null_violation THEN
            v_trouble := SQLERRM;
        END;
    END LOOP;
    RETURN v_trouble;
END
$$;

-- Creates or alters the real table of a definition. p_was is its former definition here, and p_columns has the former
-- names of its columns by ID. The foreign table and the registry entry are new.
-- Returns the reason if a constraint has to wait.
CREATE OR REPLACE FUNCTION coldfront._follow_real_table(p_is jsonb, p_was jsonb, p_columns jsonb) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table regclass := CASE WHEN p_was IS NOT NULL THEN format('%I.%I', p_was ->> 'schema', p_was ->> 'table') END;
    v_now   jsonb := coldfront._columns_by_number(p_is ->> 'foreign_table');
BEGIN
    IF v_table IS NULL THEN
        v_table := coldfront._construct_table(p_is ->> 'foreign_table', 'wal', '');
    END IF;
    PERFORM coldfront._unguarded(v_table, format('ALTER TABLE %s RENAME TO %I', v_table, p_is ->> 'table'))
      WHERE p_was -> 'table' <> p_is -> 'table';
    PERFORM coldfront._unguarded(v_table, format('ALTER TABLE %s SET SCHEMA %I', v_table, p_is ->> 'schema'))
      WHERE p_was -> 'schema' <> p_is -> 'schema';
    PERFORM coldfront._unguarded(v_table, format('ALTER TABLE coldfront_delta.%I RENAME TO %I',
                                                 p_was ->> 'foreign_table', p_is ->> 'foreign_table'))
      WHERE p_was -> 'foreign_table' <> p_is -> 'foreign_table';
    PERFORM coldfront._unguarded(v_table, format('ALTER TABLE %s OWNER TO %I', v_table, p_is ->> 'owner'));
    PERFORM coldfront._mirror_owner(schema_name, table_name, v_table)
       FROM coldfront.tiered_views
      WHERE foreign_table = p_is ->> 'foreign_table';
    PERFORM coldfront._follow_real_columns(v_table, p_is -> 'real', jsonb_object_agg(value, v_now -> key))
       FROM jsonb_each_text(p_columns)
      WHERE value IS DISTINCT FROM v_now ->> key AND value <> coldfront._filler_column();
    RETURN coldfront._follow_real_parts(v_table, p_is -> 'real');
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
        PERFORM coldfront._ddl(p_relation::regclass,
                               format('REVOKE %s%s ON %s FROM %s CASCADE', v_grant ->> 'privilege',
                                      coalesce(' (' || quote_ident(v_grant ->> 'column') || ')', ''), v_object,
                                      CASE WHEN (v_grant ->> 'is_public')::boolean THEN 'PUBLIC'
                                           ELSE quote_ident(v_grant ->> 'role') END));
    END LOOP;
    -- REVOKE cannot name another grantor, so what a grantee has passed on goes only with all other privileges.
    PERFORM coldfront._remove_grants(p_relation::regclass)
      WHERE NOT p_grants @> coldfront._grants(p_relation::regclass);
    v_now := coldfront._grants(p_relation::regclass);
    FOR v_grant IN SELECT g FROM jsonb_array_elements(p_grants) AS g WHERE NOT v_now @> jsonb_build_array(g) LOOP
        IF (v_grant ->> 'is_public')::boolean OR EXISTS (SELECT FROM pg_roles WHERE rolname = v_grant ->> 'role') THEN
            PERFORM coldfront._ddl(p_relation::regclass,
                format('GRANT %s%s ON %s TO %s%s', v_grant ->> 'privilege',
                       coalesce(' (' || quote_ident(v_grant ->> 'column') || ')', ''), v_object,
                       CASE WHEN (v_grant ->> 'is_public')::boolean THEN 'PUBLIC'
                            ELSE quote_ident(v_grant ->> 'role') END,
                       CASE WHEN (v_grant ->> 'may_grant')::boolean THEN ' WITH GRANT OPTION' ELSE '' END));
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
            PERFORM coldfront._unguarded(v_view::regclass,
                                         format('ALTER TABLE %s OWNER TO %I', v_view, p_is ->> 'owner'));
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

-- Changes a relation from the definition p_was to p_is, either of which is NULL if the relation does not exist.
-- Returns the reason if a part of the change has to wait.
CREATE OR REPLACE FUNCTION coldfront._apply_definition(p_ref text, p_is jsonb, p_was jsonb, p_may_wait boolean)
    RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_trouble text;
    v_keeps_table boolean;
    v_columns jsonb := coldfront._columns_by_number(p_was ->> 'foreign_table');
    -- This server's stamps are named after this time, so it must outlast a change of the definition.
    v_created timestamptz := (SELECT created_at FROM coldfront.tiered_views WHERE iceberg_table = p_ref);
    -- These keys can change without re-creating the relation.
    v_aside   text[] := '{owner,grants,table_uuid,write_path,sequences,tokens,vectors}';
BEGIN
    PERFORM coldfront._require_converted(t) FROM coldfront.tiered_views AS t WHERE iceberg_table = p_ref;
    IF (p_is ->> 'is_writable')::boolean AND NOT p_is ? 'real' THEN
        RAISE EXCEPTION 'it is still a view on a server with an earlier release';
    END IF;
    PERFORM coldfront._check_described_sequences(p_ref, p_is);
    IF EXISTS (SELECT FROM coldfront.tiered_views AS t
                WHERE iceberg_table = p_ref AND coldfront._kind(t) = 'by_partitions') THEN
        -- No definition may replace a tiered table, not even one of this server that a failover has lost.
        IF p_is IS NOT NULL AND (p_is ->> 'home')::integer IS DISTINCT FROM coldfront._node() THEN
            RAISE EXCEPTION 'it is a tiered table on this server, but another server has taken it over';
        END IF;
        RETURN NULL;
    ELSIF p_is ? 'home' AND p_is - v_aside - 'query' = p_was - v_aside - 'query' THEN
        -- Only the cutoff has changed.
        PERFORM coldfront._unguarded(coldfront._foreign_table(p_was ->> 'foreign_table'),
                                     format('CREATE OR REPLACE VIEW %I.%I AS %s',
                                            p_is ->> 'schema', p_is ->> 'table', p_is ->> 'query'));
    ELSIF p_is - v_aside IS DISTINCT FROM p_was - v_aside THEN
        IF p_is IS NOT NULL AND NOT EXISTS (SELECT FROM pg_roles WHERE rolname = p_is ->> 'owner') THEN
            -- The relation would belong to the superuser, as whom its owner's expressions would then run.
            RAISE EXCEPTION 'there is no role %', quote_ident(p_is ->> 'owner');
        ELSIF p_was ? 'real' AND p_is ? 'home' THEN
            RAISE EXCEPTION 'it is an Iceberg table on this server, but a tiered table on another';
        END IF;
        -- Statements lock this relation before the parts.
        PERFORM coldfront._lock_relation(to_regclass(format('%I.%I', schema_name, table_name)))
           FROM coldfront.tiered_views
          WHERE iceberg_table = p_ref;
        -- The registry's triggers do not fire here. A read-only relation's row only disables maintenance.
        DELETE FROM coldfront.maintenance_config AS c USING coldfront.tiered_views AS v
         WHERE v.iceberg_table = p_ref AND (c.schema_name, c.table_name) = (v.schema_name, v.table_name)
           AND (p_is IS NULL OR coldfront._kind(v) = 'read_only');
        v_keeps_table := (p_was ? 'real' AND p_is ? 'real') IS TRUE;
        PERFORM coldfront._keep_described_sequences(p_is), coldfront._forget_relation(p_ref, v_keeps_table);
        PERFORM coldfront._drop_delta(p_was ->> 'foreign_table', true), coldfront._forget_drains(p_ref)
          WHERE NOT v_keeps_table;
        IF p_is IS NOT NULL THEN
            PERFORM coldfront._make_relation(p_ref, p_is);
            UPDATE coldfront.tiered_views SET created_at = v_created
             WHERE iceberg_table = p_ref AND v_created IS NOT NULL;
        END IF;
        IF p_is ? 'real' THEN
            v_trouble := CASE WHEN v_keeps_table THEN coldfront._follow_real_table(p_is, p_was, v_columns)
                              ELSE coldfront._follow_real_table(p_is, NULL, NULL) END;
            -- Neither a new table nor one that was on the path "lake" has rows to drain first.
            PERFORM coldfront._mark_write_path(p_is ->> 'foreign_table', 'lake')
              WHERE CASE WHEN v_keeps_table THEN p_was ELSE p_is END ->> 'write_path' = 'lake';
        END IF;
    END IF;
    IF p_is IS NOT NULL THEN
        PERFORM coldfront._follow_tokens(p_ref, p_is) WHERE p_is -> 'tokens' IS DISTINCT FROM p_was -> 'tokens';
        UPDATE coldfront.tiered_views SET table_uuid = p_is ->> 'table_uuid'
         WHERE iceberg_table = p_ref AND p_is ->> 'table_uuid' IS NOT NULL
           AND table_uuid IS DISTINCT FROM p_is ->> 'table_uuid';
        PERFORM coldfront._apply_vectors(t.schema_name, t.table_name, p_is -> 'vectors')
           FROM coldfront.tiered_views AS t
          WHERE t.iceberg_table = p_ref AND coldfront._describe_vectors(t) IS DISTINCT FROM p_is -> 'vectors';
        v_trouble := coalesce(coldfront._grant_relation(p_is), v_trouble);
        -- A table that the apply worker creates is new to the mesh. Any other may have rows of a predecessor.
        IF p_was IS NULL AND NOT EXISTS (SELECT FROM pg_stat_subscription WHERE pid = pg_backend_pid()) THEN
            PERFORM coldfront._skip_used_values(p_ref);
        END IF;
        v_trouble := coalesce(coldfront._follow_write_path(p_ref, p_is, p_may_wait), v_trouble);
    END IF;
    RETURN v_trouble;
END
$$;

-- Makes sure that the name in a local definition means the relation of this Iceberg table, and then holds that name.
CREATE OR REPLACE FUNCTION coldfront._hold_described_name(p_ref text, p_was jsonb) RETURNS void
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_relation regclass := to_regclass(format('%I.%I', p_was ->> 'schema', p_was ->> 'table'));
BEGIN
    PERFORM coldfront._hold_name(v_relation);
    IF v_relation IS NOT NULL AND (coldfront._entry_of(v_relation)).iceberg_table IS DISTINCT FROM p_ref THEN
        RAISE EXCEPTION 'it has just been renamed on this server';
    END IF;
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
    v_lacked  text[];
    v_lacking text;
BEGIN
    SELECT description, version INTO v_is, v_version FROM coldfront.mesh_relations
     WHERE iceberg_table = p_ref
     ORDER BY version DESC LIMIT 1;
    IF v_is ? 'home' AND v_was IS NOT NULL THEN
        -- The local relation is only a read-only view of a tiered table, so compare with the last applied definition.
        SELECT description INTO v_was FROM coldfront.mesh_relations
         WHERE iceberg_table = p_ref AND version < v_version AND trouble IS NULL ORDER BY version DESC LIMIT 1;
        -- Its owner may have renamed the view, and another role's may have the published name.
        SELECT v_was || jsonb_build_object('schema', schema_name, 'table', table_name) INTO v_was
          FROM coldfront.tiered_views WHERE iceberg_table = p_ref;
    END IF;
    DELETE FROM coldfront.mesh_relations WHERE iceberg_table = p_ref AND version < v_version;
    BEGIN
        -- Readers of the relation must not delay the claims that follow in the replication stream.
        PERFORM set_config('lock_timeout', CASE WHEN p_may_wait THEN '5s' ELSE '100ms' END, true);
        PERFORM coldfront._keep_schema_names(), coldfront._hold_described_name(p_ref, v_was);
        v_lacked := ARRAY(SELECT coldfront._lacking_for_definition(p_ref));
        v_trouble := coldfront._apply_definition(p_ref, v_is, v_was, p_may_wait);
        SELECT min(l) INTO v_lacking FROM coldfront._lacking_for_definition(p_ref) AS l WHERE l <> ALL (v_lacked);
        IF v_lacking IS NOT NULL THEN
            RAISE insufficient_privilege USING MESSAGE = 'its owner ' || v_lacking;
        END IF;
    -- OTHERS includes neither a failed ASSERT in the owner's code nor its cancellation, which would stop the
    -- replication of the whole mesh.
    EXCEPTION WHEN OTHERS OR assert_failure OR query_canceled THEN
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
