-- The floor of free space. All bulk work that ColdFront starts asks these functions before it writes. That rests on an
-- estimate, so they also have the disks watched until the statement ends.
--
-- Work is described by the bytes that it adds to the heap's disk, to the lake and to the WAL. The disk of the lake
-- counts only for an embedded lake in a directory, and the files of the default warehouse count as WAL too.

-- Returns the free and total bytes of the file system that contains a path, its free and total inodes, and its device.
CREATE OR REPLACE FUNCTION coldfront._disk_space(p_path text) RETURNS bigint[]
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_disk_space_wrapper';

CREATE OR REPLACE FUNCTION coldfront._free_space_floor(p_disk_bytes bigint) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_free_space_floor_wrapper';

CREATE OR REPLACE FUNCTION coldfront._watch_disks(p_work text, p_paths text[], p_kept bigint[], p_lake_kept bigint)
    RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_watch_disks_wrapper';

CREATE OR REPLACE FUNCTION coldfront._disposable_bytes(p_device bigint) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_disposable_bytes_wrapper';

-- Returns the _disk_space of the embedded warehouse, or NULL unless that is a directory that the server can write.
CREATE OR REPLACE FUNCTION coldfront._warehouse_space(OUT path text, OUT space bigint[])
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT w.path, coldfront._disk_space(CASE WHEN starts_with(w.path, '/') AND coldfront._may_write(w.path)
                                              THEN CASE WHEN (pg_stat_file(w.path, true)).isdir THEN w.path END END)
      FROM coldfront._embedded_warehouse() AS w (path);
$$;

-- Lists the disks to which the work on a table writes, and how much must stay free on each. A standby has a disk like
-- this one, but it keeps WAL until a later restartpoint, and also has the WAL that it has yet to replay.
CREATE OR REPLACE FUNCTION coldfront._disks(p_table oid)
    RETURNS TABLE (device bigint, path text, free bigint, kept bigint, has_heap boolean, has_lake boolean,
                   has_wal boolean)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH place (content, path) AS (
        SELECT 'heap', coalesce(substring(pg_relation_filepath(p_table) FROM '^(.*)/'), 'base')
        UNION ALL
        SELECT 'wal', 'pg_wal'
        UNION ALL
        -- The default warehouse is created with its first table.
        SELECT 'lake', CASE WHEN space IS NOT NULL THEN path WHEN path = coldfront._default_warehouse() THEN '.' END
          FROM coldfront._warehouse_space()),
    standby AS (
        SELECT pg_size_bytes(current_setting('max_wal_size')) AS wal,
               (SELECT coalesce(max(greatest(flush_lsn - replay_lsn, 0)), 0) FROM coldfront._standbys()) AS lag
         WHERE coldfront._has_standbys())
    SELECT device, path, free,
           coldfront._free_space_floor(total)
           + coalesce((SELECT wal + lag FROM standby WHERE has_wal), 0)::bigint,
           has_heap, has_lake, has_wal
      FROM (SELECT space[5], min(path), min(space[1]), min(space[2]), bool_or(content = 'heap'),
                   bool_or(content = 'lake'), bool_or(content = 'wal')
              FROM place, coldfront._disk_space(path) AS space WHERE space[2] > 0 GROUP BY 1)
               AS disk (device, path, free, total, has_heap, has_lake, has_wal);
$$;

-- Whether checkpoints are unlikely to recycle the WAL that is written now.
CREATE OR REPLACE FUNCTION coldfront._retains_wal() RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT EXISTS (SELECT FROM pg_replication_slots
                    WHERE (NOT active AND restart_lsn IS NOT NULL)
                       OR pg_current_wal_lsn() - restart_lsn > 2 * pg_size_bytes(current_setting('max_wal_size')))
           OR EXISTS (SELECT FROM pg_ls_archive_statusdir()
                       WHERE name ~ '\.ready$' AND modification < clock_timestamp() - interval '1 minute')
           OR (current_setting('archive_mode') <> 'off'
               AND (SELECT last_failed_time > coalesce(last_archived_time, '-infinity') FROM pg_stat_archiver) IS TRUE);
$$;

-- Returns by how much the directory of the WAL grows if this much is written. PostgreSQL first fills the segments that
-- it has recycled. A step may outrun a checkpoint, but in longer work, checkpoints keep the WAL near its usual size.
CREATE OR REPLACE FUNCTION coldfront._wal_growth(p_bytes float8, p_is_step boolean) RETURNS float8
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH wal AS (
        SELECT sum(size) AS present, sum(size) FILTER (WHERE name >= file_name COLLATE "C") - min(file_offset) AS unused
          FROM pg_ls_waldir(), pg_walfile_name_offset(pg_current_wal_insert_lsn())
         WHERE name ~ '^[0-9A-F]{24}$')
    SELECT segment * ceil(greatest(least(p_bytes - coalesce(unused, 0),
                                         CASE WHEN p_is_step OR coldfront._retains_wal() THEN NULL
                                              ELSE usual - present END), 0) / segment)
      FROM wal, pg_size_bytes(current_setting('wal_segment_size')) AS segment,
           LATERAL (SELECT pg_size_bytes(current_setting('max_wal_size')) + segment
                           + pg_size_bytes(current_setting('wal_keep_size'))) AS u (usual);
$$;

-- Describes the lack of space for some work, or returns NULL if it fits. p_is_step means that it is written at once,
-- before the engine could remove its disposable files. SECURITY DEFINER reveals no more than the free space.
CREATE OR REPLACE FUNCTION coldfront._lack_of_space(p_table oid, p_heap float8, p_lake float8, p_wal float8,
                                                    p_is_step boolean)
    RETURNS text
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_disk record;
    v_need float8;
BEGIN
    IF pg_is_in_recovery() OR current_setting('coldfront.min_free_space') = '0' THEN
        RETURN NULL;
    ELSIF coldfront._embedded_warehouse() = coldfront._default_warehouse() THEN
        p_wal := p_wal + p_lake;
    END IF;
    FOR v_disk IN SELECT * FROM coldfront._disks(p_table) LOOP
        v_need := p_heap * v_disk.has_heap::integer + p_lake * v_disk.has_lake::integer
                  + CASE WHEN v_disk.has_wal THEN coldfront._wal_growth(p_wal, p_is_step) ELSE 0 END;
        CONTINUE WHEN v_need = 0 OR v_need <= v_disk.free - v_disk.kept;
        CONTINUE WHEN NOT p_is_step
                      AND v_need <= v_disk.free + coldfront._disposable_bytes(v_disk.device) - v_disk.kept;
        RETURN format('needs about %s on the disk of %s, which has %s free and must keep %s',
                      pg_size_pretty(ceil(v_need)::numeric),
                      CASE WHEN v_disk.has_heap THEN 'the database' WHEN v_disk.has_wal THEN 'the WAL'
                           ELSE 'the warehouse' END,
                      pg_size_pretty(v_disk.free), pg_size_pretty(v_disk.kept));
    END LOOP;
    RETURN NULL;
END
$$;

-- Returns how much must stay free on the disk of a warehouse directory. SECURITY DEFINER reveals no more than that.
CREATE OR REPLACE FUNCTION coldfront._lake_floor() RETURNS bigint
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT kept FROM coldfront._disks(NULL) WHERE has_lake AND current_setting('coldfront.min_free_space') <> '0';
$$;

-- Makes the rest of the statement fail with 53100 when it reaches the floor. The WAL grows by whole segments, so work
-- stops that much earlier, unless it is a step whose WAL has been counted. Work that begins below the floor was not
-- expected to need that disk, and may be what frees it. SECURITY DEFINER is needed to find the disks.
CREATE OR REPLACE FUNCTION coldfront._hold_floor(p_table oid, p_work text, p_is_step boolean) RETURNS void
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._watch_disks(p_work, array_agg(path), array_agg(least_free),
                                  coalesce(max(kept) FILTER (WHERE has_lake), -1))
      FROM coldfront._disks(p_table),
           LATERAL (SELECT CASE WHEN p_is_step THEN 0
                                ELSE 2 * coldfront._least_step_bytes()
                                     + pg_size_bytes(current_setting('wal_segment_size')) * has_wal::integer END)
               AS m (margin),
           LATERAL (SELECT CASE WHEN free > kept + margin THEN kept + margin::bigint WHEN free > kept THEN kept
                                ELSE free / 2 END) AS l (least_free)
     WHERE NOT pg_is_in_recovery() AND current_setting('coldfront.min_free_space') <> '0';
$$;

-- Ends that watch. The rest of a DO block or of a query string counts as the same statement, but is the user's work.
CREATE OR REPLACE FUNCTION coldfront._release_floor() RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._watch_disks('', '{}', '{}', -1);
$$;

-- Runs a checkpoint if that lets PostgreSQL reuse a segment of the WAL, so calling it without a need costs nothing.
CREATE OR REPLACE FUNCTION coldfront._recycle_wal() RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_position numeric := pg_current_wal_insert_lsn() - '0/0';
    v_kept     numeric := least(v_position, pg_size_bytes(current_setting('wal_keep_size')));
    v_needed   text := pg_walfile_name(least('0/1'::pg_lsn + (v_position - v_kept),
                                             (SELECT min(restart_lsn) FROM pg_replication_slots)));
BEGIN
    IF EXISTS (SELECT FROM pg_ls_waldir()
                WHERE name ~ '^[0-9A-F]{24}$' AND right(name, 16) < right(v_needed, 16) COLLATE "C"
                  AND name || '.ready' NOT IN (SELECT s.name FROM pg_ls_archive_statusdir() AS s)) THEN
        CHECKPOINT;
    END IF;
END
$$;

-- Raises 53100 unless some work fits. It first waits a little, because the engine removes its disposable files within
-- seconds, and a standby catches up. The caller should not have locked out other sessions yet.
CREATE OR REPLACE FUNCTION coldfront._require_space(p_table oid, p_work text, p_heap float8, p_lake float8,
                                                    p_wal float8, p_is_step boolean)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_lack text;
BEGIN
    FOR v_try IN 0 .. 10 LOOP
        v_lack := coldfront._lack_of_space(p_table, p_heap, p_lake, p_wal, p_is_step);
        IF v_lack IS NULL THEN
            PERFORM coldfront._hold_floor(p_table, p_work, p_is_step);
            RETURN;
        END IF;
        PERFORM coldfront._recycle_wal() WHERE v_try % 4 = 0;
        PERFORM pg_sleep(0.25) WHERE v_try > 0;
    END LOOP;
    -- The archiver tells this error from a full disk by its constraint.
    RAISE EXCEPTION 'coldfront: % %', p_work, v_lack
        USING ERRCODE = '53100', CONSTRAINT = 'min_free_space',
              HINT = 'Free some space, or lower max_wal_size or coldfront.min_free_space.';
END
$$;

-- Returns the share of a step that fits, and raises the error of _require_space if not even p_least_share does.
-- p_reserved is needed on the heap's disk whatever the share is.
CREATE OR REPLACE FUNCTION coldfront._fitting_share(p_table oid, p_work text, p_heap float8, p_lake float8,
                                                    p_wal float8, p_least_share float8, p_reserved float8)
    RETURNS float8
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_share float8 := 1;
BEGIN
    WHILE v_share > p_least_share LOOP
        IF coldfront._lack_of_space(p_table, p_reserved + v_share * p_heap, v_share * p_lake, v_share * p_wal,
                                    true) IS NULL THEN
            PERFORM coldfront._hold_floor(p_table, p_work, true);
            RETURN v_share;
        END IF;
        v_share := v_share / 2;
    END LOOP;
    v_share := least(p_least_share, 1);
    PERFORM coldfront._require_space(p_table, p_work, p_reserved + v_share * p_heap, v_share * p_lake,
                                     v_share * p_wal, true);
    RETURN v_share;
END
$$;

-- A batch is not made smaller than this for lack of space, because each becomes a file.
CREATE OR REPLACE FUNCTION coldfront._least_step_bytes() RETURNS float8
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS 'SELECT 2e6::float8';

CREATE OR REPLACE FUNCTION coldfront._may_write(p_directory text) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_may_write_wrapper';
