-- Answers whether this server is the original of its tables. See docs/internals/copies.md.
--
-- A failover looks like its rehearsal, and a move to another machine like a clone of the volume. The other server may
-- only be stopped, so no silence proves that it is gone. After such an event, a database therefore removes nothing from
-- a shared lake or a bucket until an administrator has said which side it is. That costs only space.
--
-- The functions with SECURITY DEFINER read or write coldfront.server_identity.

CREATE OR REPLACE FUNCTION coldfront._has_moved() RETURNS boolean
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT (i.machine, i.data_directory) <> (coldfront._machine(), current_setting('data_directory'))
      FROM coldfront._current_identity() AS i;
$$;

CREATE OR REPLACE FUNCTION coldfront._place() RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._machine() || ':' || current_setting('data_directory');
$$;

-- Returns the place of a server that has moved, and may therefore be a clone, or else NULL.
CREATE OR REPLACE FUNCTION coldfront._new_place() RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._place() WHERE coldfront._has_moved();
$$;

-- Unlike _server_id(), this differs in a clone that has moved.
CREATE OR REPLACE FUNCTION coldfront._server_and_place() RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT concat_ws(' ', coldfront._server_id(), coldfront._new_place());
$$;

-- Says why this server may be a copy, or returns NULL.
CREATE OR REPLACE FUNCTION coldfront._why_maybe_copy() RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN coldfront._has_moved()
                    THEN 'this server was started on another machine or in another directory, and may be a clone'
                ELSE (SELECT format('this server was %s from another one, which may still be needed',
                                    CASE WHEN bool_and(is_replaced) THEN 'promoted or upgraded'
                                         ELSE 'copied or restored' END)
                        FROM coldfront._open_predecessors() HAVING count(*) > 0) END;
$$;

-- The same for the files of the lake. A server may always remove those on its own disk.
CREATE OR REPLACE FUNCTION coldfront._doubt_of_origin() RETURNS text
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN CASE WHEN coldfront._lake_is_shared() THEN coldfront._why_maybe_copy() END;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._origin_advice() RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp
RETURN 'If this server is a copy, run SELECT coldfront.make_independent(). '
       'Only if it replaces the other one, stop that and run SELECT coldfront.take_over()';

CREATE OR REPLACE FUNCTION coldfront._require_original(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_doubt text := coldfront._doubt_of_origin();
BEGIN
    IF v_doubt IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot remove files of %, because %', p_ref, v_doubt
            USING ERRCODE = '55000', HINT = coldfront._origin_advice() || '.';
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._owns_any_table() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront._recorded_owners() AS o WHERE coldfront._is_this_database(o));
$$;

CREATE OR REPLACE FUNCTION coldfront._record_place() RETURNS void
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.server_identity
       SET (machine, data_directory) = (coldfront._machine(), current_setting('data_directory'))
     WHERE server = coldfront._server_id() AND coldfront._has_moved();
$$;

-- Replaces the recorded machine and directory, by default with the present ones. Returns the former ones.
CREATE OR REPLACE FUNCTION coldfront._exchange_place(p_place text[] DEFAULT NULL) RETURNS text[]
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.server_identity AS i
       SET machine = coalesce(p_place[1], coldfront._machine()),
           data_directory = coalesce(p_place[2], current_setting('data_directory'))
      FROM coldfront._recorded_identity() AS former
     WHERE i.server = former.server RETURNING ARRAY[former.machine, former.data_directory];
$$;

-- Ends the doubt for all tables, including the dropped ones.
CREATE OR REPLACE FUNCTION coldfront._confirm_origin() RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    INSERT INTO coldfront.predecessor (owner, is_dismissed)
    SELECT owner, true
      FROM (SELECT coldfront._predecessors() UNION SELECT owner FROM coldfront.predecessor) AS known (owner)
        ON CONFLICT (owner) DO UPDATE SET is_dismissed = true;
    PERFORM coldfront._record_place();
END
$$;

-- A database without tables shares nothing, so the background worker confirms it.
CREATE OR REPLACE FUNCTION coldfront._confirm_empty_database() RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._confirm_origin() WHERE NOT coldfront._owns_any_table();
$$;

-- Whether the session runs the output of pg_dump. An extension script overrides the other settings that would tell.
CREATE OR REPLACE FUNCTION coldfront._runs_dump() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT source = 'session' AND NOT current_setting('check_function_bodies')::boolean
      FROM pg_settings WHERE name = 'xmloption';
$$;
