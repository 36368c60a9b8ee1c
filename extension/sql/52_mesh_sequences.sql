-- Sequences of serial columns on the servers of a mesh. Each server numbers by itself, so that INSERT waits for none: the one where
-- the column was made from 1 on, the others from their number times a million millions.

-- What others have to know of the sequences that belong to a relation.
CREATE OR REPLACE FUNCTION coldfront._describe_sequences(p_relation regclass) RETURNS jsonb
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN (SELECT jsonb_agg(jsonb_build_object('schema', n.nspname, 'name', c.relname, 'column', s."column", 'type', format_type(q.seqtypid, NULL),
                                 'grants', coldfront._grants(s.sequence))
                             || CASE WHEN coldfront._is_identity(s.sequence) THEN '{"is_identity": true}' ELSE '{}' END::jsonb ORDER BY s."column", c.relname)
              FROM coldfront._sequences_of(p_relation) AS s JOIN pg_sequence AS q ON q.seqrelid = s.sequence
              JOIN pg_class AS c ON c.oid = s.sequence JOIN pg_namespace AS n ON n.oid = c.relnamespace);
END
$$;

-- Makes those that are missing, before the relation is made; and keeps the others, which went with it otherwise.
CREATE OR REPLACE FUNCTION coldfront._keep_described_sequences(p_is jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_is   jsonb;
    v_name text;
BEGIN
    FOR v_is IN SELECT * FROM jsonb_array_elements(nullif(p_is -> 'sequences', 'null')) LOOP
        v_name := format('%I.%I', v_is ->> 'schema', v_is ->> 'name');
        EXECUTE format('CREATE SCHEMA IF NOT EXISTS %I', v_is ->> 'schema');
        IF to_regclass(v_name) IS NOT NULL THEN
            EXECUTE format('ALTER SEQUENCE %s OWNED BY NONE', v_name);
        ELSIF v_is ->> 'type' = 'bigint' THEN
            EXECUTE format('CREATE SEQUENCE %s START %s', v_name, coldfront._node() * 1000000000000);
        ELSE
            RAISE EXCEPTION 'column "%" is numbered by the sequence %, whose type % has no room for numbers of each server', v_is ->> 'column', v_name, v_is ->> 'type'
                USING ERRCODE = '55000';
        END IF;
    END LOOP;
END
$$;

-- Gives them back to the relation that was made, with its owner and their privileges; returns roles that are missing.
CREATE OR REPLACE FUNCTION coldfront._own_described_sequences(p_is jsonb) RETURNS text[]
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_view    regclass := format('%I.%I', p_is ->> 'schema', p_is ->> 'table')::regclass;
    v_now     jsonb := coalesce(coldfront._describe_sequences(v_view), '[]');
    v_is      jsonb;
    v_name    text;
    v_missing text[];
BEGIN
    PERFORM coldfront._hand_over_sequences(v_view);
    FOR v_is IN SELECT s FROM jsonb_array_elements(nullif(p_is -> 'sequences', 'null')) AS s WHERE NOT v_now @> jsonb_build_array(s) LOOP
        v_name := format('%I.%I', v_is ->> 'schema', v_is ->> 'name');
        IF v_is ? 'is_identity' THEN
            PERFORM coldfront._mark_identity(v_name::regclass);
        END IF;
        v_missing := v_missing || coldfront._agree_on_grants(v_name, v_is -> 'grants');
        EXECUTE format('ALTER SEQUENCE %s OWNED BY NONE', v_name);
        EXECUTE format('ALTER SEQUENCE %s OWNER TO %I', v_name, (SELECT pg_get_userbyid(relowner) FROM pg_class WHERE oid = v_view));
        EXECUTE format('ALTER SEQUENCE %s OWNED BY %s.%I', v_name, v_view, v_is ->> 'column');
    END LOOP;
    RETURN v_missing;
END
$$;
