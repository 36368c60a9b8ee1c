-- What a pass needs in order to wait for snapshots. See archiver/src/pass/snapshots.rs.
--
-- A horizon is a transaction ID. A wait concerns only the snapshots that are older than its horizon, so it ends even
-- if other transactions overlap without a break.

-- Returns the snapshots whose readers hold no lock that a pass could see: the oldest one that each standby reports with
-- hot_standby_feedback, and those that were exported, as for pg_dump --snapshot. The archiver exports its own too.
-- SECURITY DEFINER reveals no more than the name of a standby and a process ID.
CREATE OR REPLACE FUNCTION coldfront._unseen_snapshots() RETURNS TABLE (holder text, oldest xid)
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('standby "%s" reports an older snapshot', r.name), coalesce(r.oldest, s.xmin)
      FROM coldfront._standbys() AS r LEFT JOIN pg_replication_slots AS s ON s.active_pid = r.pid
     WHERE coalesce(r.oldest, s.xmin) IS NOT NULL
    UNION ALL
    SELECT format('process %s has exported an older snapshot', field[1]), field[3]::xid
      FROM pg_ls_dir('pg_snapshots') AS name,
           regexp_match(pg_read_file('pg_snapshots/' || name, true), '\npid:(\d+)\ndbid:(\d+)\n.*\nxmin:(\d+)\n')
               AS field
     WHERE field[2]::oid = (SELECT oid FROM pg_database WHERE datname = current_database())
       AND field[1]::integer NOT IN (SELECT coldfront._program_sessions(
                                                unnest('{coldfront-archiver, coldfront-archiver auto}'::text[])));
$$;

CREATE OR REPLACE FUNCTION coldfront._holder_of_unseen_snapshot(p_horizon bigint) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT min(holder) FROM coldfront._unseen_snapshots() WHERE age(oldest) > age(p_horizon::text::xid8::xid);
$$;

-- Returns a horizon that all present snapshots are older than, or NULL if there is no unseen one. Without a new
-- transaction ID, a standby that runs a query could not be told from an idle one.
CREATE OR REPLACE FUNCTION coldfront._horizon_of_unseen_snapshots() RETURNS bigint
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT pg_current_xact_id()::text::bigint + 1 WHERE EXISTS (SELECT FROM coldfront._unseen_snapshots());
$$;

-- Begins a wait of a pass by rows, or resumes the one that an earlier run has left. The results are NULL if the pass
-- has been replaced.
CREATE OR REPLACE FUNCTION coldfront._begin_wait(p_table regclass, p_pass bigint, OUT wait_horizon bigint,
                                                 OUT waited_s float8)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.row_pass
       SET horizon = coalesce(horizon, pg_snapshot_xmax(pg_current_snapshot())::text::bigint),
           waiting_since = CASE WHEN horizon IS NULL THEN clock_timestamp() ELSE waiting_since END
     WHERE (iceberg_table, pass_id) = ((coldfront._entry_of(p_table)).iceberg_table, p_pass)
    RETURNING horizon, extract(epoch FROM clock_timestamp() - waiting_since);
$$;

-- Ends that wait, and returns how many the pass has ended, and how long this one took.
CREATE OR REPLACE FUNCTION coldfront._end_wait(p_table regclass, p_pass bigint, OUT ended integer, OUT waited_s float8)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.row_pass SET horizon = NULL, waits = waits + 1
     WHERE (iceberg_table, pass_id) = ((coldfront._entry_of(p_table)).iceberg_table, p_pass)
    RETURNING waits, extract(epoch FROM clock_timestamp() - waiting_since);
$$;
