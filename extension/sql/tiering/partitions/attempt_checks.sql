-- What the steps of an archive attempt check before they rely on its row in coldfront.archive_attempt. See "A cutover"
-- in docs/internals/destructive-steps.md.

CREATE OR REPLACE FUNCTION coldfront._is_same_key(p_key text, p_other text, p_type text) RETURNS boolean
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT NOT coldfront._is_below(p_key, p_other, p_type) AND NOT coldfront._is_below(p_other, p_key, p_type);
$$;

-- The steps that delete, verify or reveal rows beyond the cutoff take turns. No application takes this lock.
CREATE OR REPLACE FUNCTION coldfront._lock_invisible_rows(p_ref text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._exclusive_lock(coldfront._database_key('coldfront_invisible:' || p_ref));
$$;

-- Takes that lock for a step of an attempt. The step must read the attempt's row afterward.
CREATE OR REPLACE FUNCTION coldfront._begin_attempt_step(p_attempt bigint) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._require_read_committed('archive a range');
    SELECT coldfront._lock_invisible_rows(iceberg_table)
      FROM coldfront.archive_attempt JOIN coldfront.tiered_views USING (schema_name, table_name)
     WHERE attempt_id = p_attempt;
$$;

-- Raises an error unless an attempt is in the phase watching or exported that a step expects, and its range begins at
-- the cutoff. The step would otherwise change rows that queries see.
CREATE OR REPLACE FUNCTION coldfront._require_phase(p_attempt bigint, p_phase text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    a      coldfront.archive_attempt;
    v_type text;
BEGIN
    SELECT * INTO a FROM coldfront.archive_attempt WHERE attempt_id = p_attempt;
    IF a.phase IS DISTINCT FROM p_phase OR (p_phase = 'watching' AND a.seal IS NOT NULL) THEN
        RAISE EXCEPTION 'coldfront: archive attempt % %', p_attempt,
            CASE WHEN a.phase = 'cut_over' THEN 'has already been cut over'
                 WHEN p_phase = 'watching' THEN 'is not being exported' ELSE 'has not been exported' END
            USING ERRCODE = '55000';
    END IF;
    v_type := (coldfront._range_key(coldfront._hot_table(a.schema_name, a.table_name))).key_type;
    IF (coldfront._is_same_key(a.lower_bound, coldfront._cutoff_of(a.schema_name, a.table_name), v_type)
        AND coldfront._is_below(a.lower_bound, a.upper_bound, v_type)) IS NOT TRUE THEN
        RAISE EXCEPTION 'coldfront: the range of archive attempt % does not begin at the cutoff of %.%',
            p_attempt, quote_ident(a.schema_name), quote_ident(a.table_name)
            USING ERRCODE = 'XX001', HINT = 'The range will be chosen again.';
    END IF;
END
$$;

-- Raises an error if a statement has changed the columns, the partitions or the triggers on which an attempt depends.
CREATE OR REPLACE FUNCTION coldfront._refuse_outdated_attempt(a coldfront.archive_attempt) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_root regclass := coldfront._hot_table(a.schema_name, a.table_name);
    v_name text := 'coldfront_capture_' || a.attempt_id;
    v_leaf regclass;
BEGIN
    PERFORM coldfront._refuse_other_columns(a, v_root);
    IF a.leaves <> coldfront._leaves_between(v_root, (coldfront._range_key(v_root)).key_type,
                                             a.lower_bound, a.upper_bound) THEN
        RAISE EXCEPTION 'coldfront: partitions of %.% changed during archiving',
            quote_ident(a.schema_name), quote_ident(a.table_name)
            USING ERRCODE = 'XX001', HINT = 'The range will be exported again.';
    END IF;
    SELECT min(leaf) INTO v_leaf FROM unnest(a.leaves) AS leaf
     WHERE (SELECT count(*) FROM pg_trigger
             WHERE tgrelid = leaf AND tgenabled = 'A' AND tgname IN (v_name, v_name || '_truncate')) <> 2;
    IF v_leaf IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: change capture on partition % was interrupted during archiving', v_leaf
            USING ERRCODE = 'XX001', HINT = 'Keep the partition''s triggers enabled. The range will be exported again.';
    END IF;
END
$$;

-- Raises the error for a copy that cannot be shown to equal its partitions, unless a concurrent statement explains
-- that. The archiver recognizes the error by its constraint name, and ends the pass so that check() reports it.
CREATE OR REPLACE FUNCTION coldfront._raise_unverified(p_attempt bigint, p_cause text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    a coldfront.archive_attempt := (coldfront._attempt(p_attempt)).a;
BEGIN
    PERFORM coldfront._refuse_outdated_attempt(a);
    RAISE EXCEPTION 'coldfront: could not verify the copy of %.% between % and %: %',
        quote_ident(a.schema_name), quote_ident(a.table_name), a.lower_bound, a.upper_bound, p_cause
        USING ERRCODE = 'XX001', CONSTRAINT = 'verification',
              HINT = 'The rows are still hot. The next pass exports the range again.';
END
$$;

-- Counts each statement on a capture table that does not come from the triggers of the partitions. A replay runs
-- exactly one, so any other shows in the seal. The export empties the table before there is anything to protect.
CREATE OR REPLACE FUNCTION coldfront._count_capture_edit() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE coldfront.archive_attempt SET capture_edits = capture_edits + 1
     WHERE 'capture_' || attempt_id = TG_TABLE_NAME AND (phase <> 'watching' OR seal IS NOT NULL);
    RETURN NULL;
END
$$;

-- Identifies the versions of an attempt's triggers and their functions in the system catalogs, which change even if a
-- trigger is disabled only for a moment. Returns NULL if one is disabled now, or if the capture table has none.
CREATE OR REPLACE FUNCTION coldfront._capture_version(a coldfront.archive_attempt) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT string_agg(format('%s %s %s', t.oid, t.xmin, f.xmin), ',' ORDER BY t.oid)
      FROM pg_trigger AS t JOIN pg_proc AS f ON f.oid = t.tgfoid
     WHERE t.tgrelid = ANY (a.leaves || to_regclass('coldfront_archive.capture_' || a.attempt_id)::oid)
       AND t.tgname ~ format('^coldfront_capture_%s(_truncate|_edits)?$', a.attempt_id)
    HAVING bool_and(t.tgenabled = 'A') AND bool_or(t.tgname ~ '_edits$');
$$;

-- Returns a hash of everything on which the row count and the checksum of an attempt depend. While it equals the
-- column seal, those figures and the captured changes add up to the rows of the partitions.
CREATE OR REPLACE FUNCTION coldfront._attempt_seal(a coldfront.archive_attempt, p_capture_version text) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT md5(ROW(a.attempt_id, a.lower_bound, a.upper_bound, a.leaves, a.phase, a.columns_hash, a.row_count,
                   a.checksum, a.is_verified, a.capture_edits)::text || p_capture_version);
$$;

CREATE OR REPLACE FUNCTION coldfront._is_sealed(a coldfront.archive_attempt) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT (a.seal = coldfront._attempt_seal(a, coldfront._capture_version(a))) IS TRUE;
$$;

-- Stores the figures of an attempt, and seals it as the caller knows it. A concurrent change breaks that seal.
CREATE OR REPLACE FUNCTION coldfront._seal_attempt(a coldfront.archive_attempt, p_capture_version text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.archive_attempt
       SET row_count = a.row_count, checksum = a.checksum, is_verified = a.is_verified,
           seal = coldfront._attempt_seal(a, p_capture_version)
     WHERE attempt_id = a.attempt_id;
$$;

-- Reads partitions, and returns their row count and checksum. Each is read with its own columns, because one that is
-- detached no longer follows its table.
CREATE OR REPLACE FUNCTION coldfront._measure_partitions(p_leaves oid[], OUT rows bigint, OUT checksum numeric)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD'
    SET intervalstyle = 'postgres' SET extra_float_digits = 1 SET bytea_output = 'hex' SET row_security = off AS $$
DECLARE
    v_leaf regclass;
    v_own  record;
BEGIN
    rows := 0;
    checksum := 0;
    FOREACH v_leaf IN ARRAY p_leaves LOOP
        v_own := coldfront._measure(v_leaf, format('ONLY %s', v_leaf));
        rows := rows + v_own.rows;
        checksum := checksum + v_own.checksum;
    END LOOP;
END
$$;

-- Raises an error unless the copy of a range was verified, and has followed the partitions since. The caller has locked
-- the table, so only a small range is read again.
CREATE OR REPLACE FUNCTION coldfront._require_verified_copy(a coldfront.archive_attempt) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT a.is_verified THEN
        PERFORM coldfront._raise_unverified(a.attempt_id, 'it has not been compared with the partitions');
    ELSIF NOT coldfront._is_sealed(a) THEN
        PERFORM coldfront._raise_unverified(a.attempt_id, 'the attempt or its capture of changes has been altered');
    ELSIF (SELECT sum(pg_table_size(leaf)) FROM unnest(a.leaves) AS leaf) <= 4 * 1024 * 1024 THEN
        PERFORM coldfront._raise_unverified(a.attempt_id, 'the partitions have changes that were not captured')
           FROM coldfront._measure_partitions(a.leaves) AS m
          WHERE (m.rows, m.checksum) IS DISTINCT FROM (a.row_count, a.checksum);
    END IF;
END
$$;

-- Raises an error unless detached partitions have exactly the rows that their table now has in the range. If those
-- cold rows have been changed or restored since the cutover, the partitions must equal the copy that was verified.
CREATE OR REPLACE FUNCTION coldfront._require_archived(p_attempt bigint, p_leaves oid[]) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD'
    SET intervalstyle = 'postgres' SET extra_float_digits = 1 SET bytea_output = 'hex' AS $$
DECLARE
    v      record := coldfront._attempt(p_attempt);
    v_heap record := coldfront._measure_partitions(p_leaves);
    v_cold record;
BEGIN
    IF v_heap.rows = 0 THEN
        RETURN;
    END IF;
    -- This comes first in any case, because it fails if a file of the range is missing or damaged.
    v_cold := coldfront._measure(v.root, format('%s WHERE %s AND %I < %L::%s', v.cold, v.range, v.key_column,
                                                coldfront._cutoff_of((v.a).schema_name, (v.a).table_name), v.key_type));
    IF (v_heap.rows, v_heap.checksum) = (v_cold.rows, v_cold.checksum)
       OR (coldfront._is_sealed(v.a) AND (v_heap.rows, v_heap.checksum) = ((v.a).row_count, (v.a).checksum)) THEN
        RETURN;
    END IF;
    RAISE EXCEPTION 'coldfront: detached partitions of %.% differ from its cold rows between % and %, and are kept: %',
        quote_ident((v.a).schema_name), quote_ident((v.a).table_name), (v.a).lower_bound, (v.a).upper_bound,
        array_to_string(p_leaves::regclass[], ', ')
        USING ERRCODE = 'XX001',
              DETAIL = format('The partitions have %s rows, and the table has %s.', v_heap.rows, v_cold.rows),
              HINT = 'Compare them with the table, copy the rows that it should have, and drop the partitions.';
END
$$;
