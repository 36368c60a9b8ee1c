-- Sequences of serial columns in a mesh. Each server generates values independently, so INSERT never waits for a peer.
-- The server that created the column starts at 1, and every other server at its node number times 10^12.

-- Describes the sequences owned by a relation for replication to other servers.
CREATE OR REPLACE FUNCTION coldfront._describe_sequences(p_relation regclass) RETURNS jsonb
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (SELECT jsonb_agg(jsonb_build_object('schema', n.nspname, 'name', c.relname,
                                                'column', s."column", 'type', format_type(q.seqtypid, NULL),
                                                'grants', coldfront._grants(s.sequence))
                             ORDER BY s."column", c.relname)
              FROM coldfront._sequences_of(p_relation) AS s
              JOIN pg_sequence AS q ON q.seqrelid = s.sequence
              JOIN pg_class AS c ON c.oid = s.sequence
              JOIN pg_namespace AS n ON n.oid = c.relnamespace);
END
$$;

-- Refuses a definition that names a sequence of another role on this server. The next two functions find sequences by
-- their names, and would give that one to the owner of the relation.
CREATE OR REPLACE FUNCTION coldfront._check_described_sequences(p_ref text, p_is jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_sequence regclass;
BEGIN
    SELECT c.oid INTO v_sequence
      FROM jsonb_array_elements(nullif(p_is -> 'sequences', 'null')) AS described
      JOIN pg_class AS c ON c.oid = to_regclass(format('%I.%I', described ->> 'schema', described ->> 'name'))
     WHERE pg_has_role(to_regrole(quote_ident(p_is ->> 'owner')), c.relowner, 'USAGE') IS NOT TRUE
       AND c.oid NOT IN (SELECT s.sequence
                           FROM coldfront.tiered_views AS t, coldfront._sequences_of(coldfront._view_of(t)) AS s
                          WHERE t.iceberg_table = p_ref);
    IF FOUND THEN
        RAISE EXCEPTION 'sequence % already exists on this server, and belongs to another role', v_sequence
            USING ERRCODE = '42P07';
    END IF;
END
$$;

-- Runs before a relation is re-created. Creates missing sequences, and detaches existing ones so that they are not
-- dropped with the old relation.
CREATE OR REPLACE FUNCTION coldfront._keep_described_sequences(p_is jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_is   jsonb;
    v_name text;
BEGIN
    FOR v_is IN SELECT * FROM jsonb_array_elements(nullif(p_is -> 'sequences', 'null')) LOOP
        v_name := format('%I.%I', v_is ->> 'schema', v_is ->> 'name');
        PERFORM coldfront._ddl(NULL, format('CREATE SCHEMA IF NOT EXISTS %I', v_is ->> 'schema'));
        IF to_regclass(v_name) IS NOT NULL THEN
            PERFORM coldfront._ddl(NULL, format('ALTER SEQUENCE %s OWNED BY NONE', v_name));
        ELSIF v_is ->> 'type' = 'bigint' THEN
            PERFORM coldfront._ddl(NULL,
                                   format('CREATE SEQUENCE %s START %s', v_name, coldfront._node() * 1000000000000));
        ELSE
            RAISE EXCEPTION 'column "%" uses sequence %, whose type % is too small to give each server its own range',
                v_is ->> 'column', v_name, v_is ->> 'type'
                USING ERRCODE = '55000';
        END IF;
    END LOOP;
END
$$;

-- Attaches the sequences to the re-created relation and sets their owner and privileges. Returns the roles that do not
-- exist on this server.
CREATE OR REPLACE FUNCTION coldfront._own_described_sequences(p_is jsonb) RETURNS text[]
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_view    regclass := format('%I.%I', p_is ->> 'schema', p_is ->> 'table')::regclass;
    v_now     jsonb := coalesce(coldfront._describe_sequences(v_view), '[]');
    v_is      jsonb;
    v_name    text;
    v_missing text[];
BEGIN
    FOR v_is IN SELECT s FROM jsonb_array_elements(nullif(p_is -> 'sequences', 'null')) AS s
                 WHERE NOT v_now @> jsonb_build_array(s) LOOP
        v_name := format('%I.%I', v_is ->> 'schema', v_is ->> 'name');
        v_missing := v_missing || coldfront._apply_grants(v_name, v_is -> 'grants');
        PERFORM coldfront._ddl(v_view, format('ALTER SEQUENCE %s OWNED BY NONE', v_name));
        PERFORM coldfront._ddl(v_view,
                               format('ALTER SEQUENCE %s OWNER TO %I',
                                      v_name, (SELECT pg_get_userbyid(relowner) FROM pg_class WHERE oid = v_view)));
        PERFORM coldfront._ddl(v_view, format('ALTER SEQUENCE %s OWNED BY %s.%I', v_name, v_view, v_is ->> 'column'));
    END LOOP;
    RETURN v_missing;
END
$$;

-- Returns the sequences of a table that are behind values of their own range in the lake, with the highest such value.
-- A rebuilt server starts its range again, and a failover can lose the last advances of a sequence.
CREATE OR REPLACE FUNCTION coldfront._lagging_sequences(p_ref text, p_replicas_only boolean, OUT relation regclass,
                                                        OUT sequence regclass, OUT used bigint, OUT range_end bigint)
    RETURNS SETOF record
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    c_range constant bigint := 1000000000000;
    v       record;
BEGIN
    FOR v IN SELECT e.foreign_table, r AS relation, s.sequence, s."column", q.seqstart,
                    least(q.seqmax, q.seqstart::numeric - q.seqstart % c_range + c_range - 1) AS range_end
               FROM coldfront.tiered_views AS e, to_regclass(format('%I.%I', e.schema_name, e.table_name)) AS r,
                    pg_attribute AS a, pg_sequence AS q,
                    LATERAL (SELECT * FROM coldfront._sequences_of(r)
                             UNION ALL
                             SELECT pg_get_serial_sequence(r::text, attname)::regclass, attname
                               FROM pg_attribute
                              WHERE attrelid = r AND attidentity <> '' AND NOT attisdropped) AS s
              WHERE e.iceberg_table = p_ref AND coldfront._kind(e) <> 'by_partitions'
                AND q.seqrelid = s.sequence AND q.seqincrement > 0
                -- A relation of another kind could run a user's code.
                AND EXISTS (SELECT FROM pg_class
                             WHERE (relnamespace, relname, relkind)
                                   = ('coldfront_cold'::regnamespace, e.foreign_table, 'f'))
                AND (q.seqstart = coldfront._node() * c_range OR NOT p_replicas_only)
                AND (a.attrelid, a.attname) = (r, s."column") AND a.atttypid = 'bigint'::regtype
                AND a.attgenerated = '' LOOP
        SELECT v.relation, v.sequence, v.range_end INTO relation, sequence, range_end;
        -- On a healthy server the lower limit prunes every file.
        used := coldfront._value_as_owner(v.relation, format(
            'SELECT max(%1$I) FROM %2$s WHERE %1$I BETWEEN %3$s AND %4$s',
            v."column", coldfront._cold_name(v.foreign_table),
            coalesce(pg_sequence_last_value(v.sequence)::numeric + 1, v.seqstart), v.range_end));
        IF used > coalesce(pg_sequence_last_value(v.sequence), 0) THEN
            RETURN NEXT;
        END IF;
    END LOOP;
END
$$;

-- Advances those sequences. The margin covers values whose rows were deleted or never drained. An outage is raised, so
-- that the caller tries again, but a damaged table must not hold up the mesh. The function is SECURITY DEFINER
-- because take_over() needs no privileges on the table; it reveals nothing and runs no user-defined code.
CREATE OR REPLACE FUNCTION coldfront._skip_used_values(p_ref text) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM setval(sequence, least(used::numeric + 1000000, range_end)::bigint)
       FROM coldfront._lagging_sequences(p_ref, false);
EXCEPTION WHEN undefined_table OR invalid_schema_name OR object_not_in_prerequisite_state OR data_corrupted
               OR undefined_file THEN
    RAISE WARNING 'coldfront: could not compare the sequences of % with its rows: %', p_ref, SQLERRM
        USING HINT = 'Run coldfront.check() before you insert rows.';
END
$$;
