-- Decides when a promoted standby, or the result of pg_upgrade, may change the tables of a REST catalog or publish
-- tables. See docs/internals/copies.md.
--
-- Such a server inherits the tables of its predecessor, but nothing in its data directory proves that this has stopped.
-- It therefore watches that server's marks, and keeps its changes in PostgreSQL until they have stood still. It then
-- puts its own name in the owner marks. The right to remove files needs more; see lake/original.sql.

-- Returns the _owner_id() that this database had on its latest predecessors. The functions with SECURITY DEFINER in
-- this file read or write coldfront.server_identity.
CREATE OR REPLACE FUNCTION coldfront._predecessors() RETURNS SETOF text
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT regexp_replace(p.server, '/', format('/%s/', d.oid))
      FROM unnest((coldfront._current_identity()).predecessors) WITH ORDINALITY AS p (server, place), pg_database AS d
     -- Releases before 0.3.0 identified a server by its system identifier alone, and left no marks.
     WHERE d.datname = current_database() AND p.server LIKE '%/%'
     ORDER BY p.place DESC LIMIT 4;
$$;

CREATE OR REPLACE FUNCTION coldfront._has_confirmed_succession() RETURNS boolean
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT (coldfront._current_identity()).has_marked;
$$;

-- Returns the predecessors about which no call in this database has decided, and whether the server seems to replace
-- each.
CREATE OR REPLACE FUNCTION coldfront._open_predecessors(OUT owner text, OUT is_replaced boolean) RETURNS SETOF record
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p, coldfront._succeeds(regexp_replace(p, '/\d+', '')) FROM coldfront._predecessors() AS p
     WHERE p NOT IN (SELECT owner FROM coldfront.predecessor WHERE is_dismissed);
$$;

-- Whether the server is known to be a copy, so that no silence lets this database act for its original.
CREATE OR REPLACE FUNCTION coldfront._has_original() RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM coldfront._open_predecessors() WHERE NOT is_replaced);
$$;

CREATE OR REPLACE FUNCTION coldfront._watched_predecessors() RETURNS SETOF text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT owner FROM coldfront._open_predecessors() WHERE coldfront._watches_marks() AND is_replaced;
$$;

CREATE OR REPLACE FUNCTION coldfront._is_predecessor(p_owner text) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p_owner <> coldfront._owner_id() AND EXISTS (SELECT FROM coldfront._predecessors())
       AND coldfront._is_this_database(p_owner);
$$;

-- Whether this database owns a table in a shared lake only because it follows another server.
CREATE OR REPLACE FUNCTION coldfront._is_inherited(p_ref text) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._lake_is_shared()
       AND EXISTS (SELECT FROM coldfront.lake_token
                    WHERE iceberg_table = p_ref AND coldfront._is_predecessor(noted_by));
$$;

-- Returns the owner to record for a table that this database gets in another way than by creating it. p_former is the
-- recorded one, if any. A successor in doubt holds it in its predecessor's name, so that make_independent() copies it.
CREATE OR REPLACE FUNCTION coldfront._claimant(p_former text) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce((SELECT CASE WHEN coldfront._is_this_database(p_former) THEN p_former ELSE owner END
                       FROM coldfront._open_predecessors() WHERE coldfront._lake_is_shared() LIMIT 1),
                    coldfront._owner_id());
$$;

-- pg_upgrade changes the OID of the extension, so the marks of all extensions count.
CREATE OR REPLACE FUNCTION coldfront._last_mark(p_owner text) RETURNS timestamptz
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT max((value ->> 'written_at')::timestamptz) FROM jsonb_each(coldfront._read_marks(p_owner))
     WHERE NOT value ? 'state';
$$;

-- Records the marks of the predecessors. Only a change between two readings is a sign of life, so the clocks of the
-- servers need not agree.
CREATE OR REPLACE FUNCTION coldfront._watch_predecessors() RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO coldfront.predecessor AS p (owner, last_mark)
    SELECT w, coldfront._last_mark(w) FROM coldfront._watched_predecessors() AS w
        ON CONFLICT (owner) DO UPDATE
       SET (last_mark, first_mark, seen_at)
           = (excluded.last_mark, coalesce(p.first_mark, excluded.last_mark), clock_timestamp())
     WHERE excluded.last_mark IS NOT NULL AND excluded.last_mark IS DISTINCT FROM p.last_mark;
$$;

-- Returns the time of the last mark of a predecessor that must be assumed to run, or NULL if there is none. So
-- must one that has run beside this server for more than p_overlap.
CREATE OR REPLACE FUNCTION coldfront._predecessor_seen_at(p_reads_marks boolean, p_overlap interval DEFAULT NULL)
    RETURNS timestamptz LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH known AS MATERIALIZED (
        SELECT *, CASE WHEN p_reads_marks AND owner IN (SELECT coldfront._watched_predecessors())
                       THEN coldfront._last_mark(owner) END AS found
          FROM coldfront.predecessor
         WHERE NOT is_dismissed AND coldfront._watches_marks() AND coldfront._is_this_database(owner)
           AND coldfront._succeeds(regexp_replace(owner, '/\d+', '')))
    SELECT max(coalesce(found, last_mark))
      FROM known, coldfront._mark_interval() AS period
     WHERE found IS NOT NULL AND found IS DISTINCT FROM last_mark
        -- The predecessor may only be restarting, or failing over to a server that has the better claim.
        OR seen_at + 3 * period > clock_timestamp()
        -- No failover leaves the former primary running for this long, so a later silence proves nothing.
        OR last_mark - first_mark > coalesce(p_overlap, greatest('1 hour', 12 * period));
$$;

-- Whether a predecessor could be running without having left a mark since this run began.
CREATE OR REPLACE FUNCTION coldfront._awaits_predecessor() RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT NOT coldfront._has_confirmed_succession() AND coldfront._awaits_marks()
       AND EXISTS (SELECT FROM coldfront._watched_predecessors());
$$;

-- This and the next function do not contact the lake.
CREATE OR REPLACE FUNCTION coldfront._doubts_succession() RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._awaits_predecessor() OR coldfront._predecessor_seen_at(p_reads_marks => false) IS NOT NULL
           OR coldfront._lake_is_shared() AND coldfront._has_original();
$$;

CREATE OR REPLACE FUNCTION coldfront._may_confirm_succession() RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    -- A database without tables leaves no marks, and has inherited nothing.
    SELECT NOT coldfront._has_confirmed_succession()
       AND NOT (coldfront._leaves_marks() AND coldfront._doubts_succession());
$$;

CREATE OR REPLACE FUNCTION coldfront._describe_predecessor(p_seen_at timestamptz) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp
RETURN 'the server from which this one was promoted or upgraded was still running at '
       || pg_catalog.date_trunc('second', p_seen_at);

-- Whether a REST catalog's tables are still left to a predecessor. A member of a mesh need not wait, because it writes
-- only with the consent of the others, who do not hear a copy.
CREATE OR REPLACE FUNCTION coldfront._defers_to_predecessor() RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RETURN NOT coldfront._lake_is_embedded() AND EXISTS (SELECT FROM coldfront._predecessors())
       AND coldfront._doubts_succession() AND NOT coldfront._bakery_armed();
END
$$;

CREATE OR REPLACE FUNCTION coldfront._require_silent_predecessor(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._defers_to_predecessor() AND NOT EXISTS (
           SELECT FROM coldfront.lake_token WHERE iceberg_table = p_ref AND noted_by = coldfront._owner_id()) THEN
        IF coldfront._has_original() THEN
            RAISE EXCEPTION 'coldfront: cannot change Iceberg table %, because this server is a copy', p_ref
                USING ERRCODE = '55000', DETAIL = 'coldfront.make_independent() has been called on it.',
                      HINT = coldfront._origin_advice() || '.';
        END IF;
        RAISE EXCEPTION 'coldfront: cannot change Iceberg table % yet, because %', p_ref,
            coalesce(coldfront._describe_predecessor(coldfront._predecessor_seen_at(p_reads_marks => false)),
                     'the server from which this one was promoted or upgraded may still be running')
            USING ERRCODE = '55000',
                  HINT = format('Try again when that server has been silent for coldfront.mark_interval. %s.',
                                coldfront._origin_advice());
    END IF;
END
$$;

-- Precedes the undoing of commits in a REST catalog. A running predecessor could not continue, and would lose them.
CREATE OR REPLACE FUNCTION coldfront._require_stopped_predecessor(p_name text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_seen timestamptz := coldfront._predecessor_seen_at(p_reads_marks => true);
BEGIN
    IF v_seen + coldfront._mark_interval() > clock_timestamp() THEN
        RAISE EXCEPTION 'coldfront: cannot undo commits to %, because %',
            p_name, coldfront._describe_predecessor(v_seen)
            USING ERRCODE = '55000',
                  HINT = 'If this server is a copy, run SELECT coldfront.make_independent(). Otherwise stop the other '
                         'one, and try again after coldfront.mark_interval.';
    END IF;
END
$$;

-- Makes this database a copy like any other. A table that it has dropped may have been an inherited one, so those are
-- left to the predecessor too.
CREATE OR REPLACE FUNCTION coldfront._disinherit() RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_predecessor text := (SELECT * FROM coldfront._predecessors() LIMIT 1);
BEGIN
    IF v_predecessor IS NOT NULL THEN
        PERFORM coldfront._lock_marks(), coldfront._record_identity();
        UPDATE coldfront.kept_table SET dropped_by = v_predecessor WHERE dropped_by = coldfront._owner_id();
        UPDATE coldfront.server_identity SET (predecessors, originals, has_marked) = ('{}', '{}', true)
         WHERE server = coldfront._server_id();
    END IF;
END
$$;

-- Gives a table back to p_owner if this server has put its own name in the owner mark as a successor.
CREATE OR REPLACE FUNCTION coldfront._return_owner_mark(p_ref text, p_owner text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._write_owner_mark(u, p_owner)
       FROM coldfront._marked_uuid(p_ref) AS u
      WHERE p_owner <> coldfront._owner_id() AND coldfront._marked_owner(u) = coldfront._owner_id();
EXCEPTION WHEN io_error OR insufficient_privilege OR data_corrupted OR feature_not_supported THEN
    RAISE WARNING 'coldfront: could not record the owner of % in the warehouse: %', p_ref, SQLERRM
        USING HINT = 'If coldfront.check() calls the original a copy, run SELECT coldfront.take_over() there.';
END
$$;

-- Leaves the tables that a successor in doubt has dropped or released to its predecessor.
CREATE OR REPLACE FUNCTION coldfront._return_unused_tables() RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._note_original(stored_as) FROM coldfront.kept_table
     WHERE purged_at IS NULL AND coldfront._claimant(dropped_by) <> coldfront._owner_id();
    SELECT coldfront._return_owner_mark(r, (SELECT coldfront._claimant(NULL)))
      FROM coldfront_catalog.iceberg_tables, coldfront._table_ref(table_namespace, table_name) AS r
     WHERE CASE WHEN catalog_name = 'ice' AND iceberg_type IS DISTINCT FROM 'VIEW'
                     AND (SELECT coldfront._claimant(NULL) <> coldfront._owner_id())
                     AND r NOT IN (SELECT iceberg_table FROM coldfront.tiered_views)
                THEN coldfront._other_warehouse(r) IS NULL END;
$$;
