-- Replaying captured changes on the exported copy of a range, and verifying the copy against the heap.

-- Raises an error if the table was altered or truncated since the attempt started.
CREATE OR REPLACE FUNCTION coldfront._refuse_other_columns(p_attempt coldfront.archive_attempt, p_root regclass)
    RETURNS void
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF p_attempt.columns_hash <> coldfront._columns_hash(p_root) THEN
        RAISE EXCEPTION 'coldfront: %.% was altered or truncated during archiving',
            quote_ident(p_attempt.schema_name), quote_ident(p_attempt.table_name)
            USING ERRCODE = 'XX001', HINT = 'The range will be exported again.';
    END IF;
END
$$;

-- Applies the captured changes to the copy. It computes the net count of each distinct row, so the table needs no key.
-- With p_verify, it also records and returns the row count and checksum of the heap, in the same snapshot as the
-- captured changes. Later replays keep those figures current. The write lock is taken only if there are changes.
CREATE OR REPLACE FUNCTION coldfront._attempt_replay(p_attempt bigint, p_verify boolean, OUT changes bigint,
                                                     OUT row_count bigint, OUT checksum numeric)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD'
    SET intervalstyle = 'postgres' SET extra_float_digits = 1 SET bytea_output = 'hex'
    -- A nested loop would query the engine once for each changed row.
    SET enable_nestloop = off SET row_security = off AS $$
DECLARE
    v          record;
    v_expected bigint;
    v_rows     bigint;
    v_where    text;
    v_ids      tid[];
    v_numbered text;
    v_key      name;
    v_attempt  coldfront.archive_attempt;
    v_version  text;
BEGIN
    PERFORM coldfront._begin_attempt_step(p_attempt);
    v := coldfront._attempt(p_attempt);
    IF p_verify THEN
        -- This lock prevents further column changes. The last replay cannot take it, because it runs in a second
        -- session while the cutover holds an exclusive lock.
        PERFORM coldfront._ddl(v.root, format('LOCK TABLE ONLY %s IN ACCESS SHARE MODE', v.root));
        v := coldfront._attempt(p_attempt);
    END IF;
    PERFORM coldfront._refuse_other_columns(v.a, v.root);
    PERFORM coldfront._require_phase(p_attempt, 'exported');
    v_attempt := v.a;
    v_version := coldfront._capture_version(v.a);
    -- The temporary tables number the columns as the capture table does, so that no name can collide with theirs.
    SELECT string_agg('c' || "position", ', ' ORDER BY "position"),
           min('c' || "position") FILTER (WHERE name = v.key_column)
      INTO v_numbered, v_key FROM coldfront._columns(v.root);
    PERFORM coldfront._ddl(v.root,
        format('CREATE TEMPORARY TABLE coldfront_moved (LIKE %s) USING heap ON COMMIT DROP', v.capture));
    SELECT * INTO changes, row_count, checksum
      FROM coldfront._read_as_owner(ARRAY[v.root], format(
               'WITH moved AS (DELETE FROM %s RETURNING *), kept AS (INSERT INTO coldfront_moved SELECT * FROM moved) '
               'SELECT (SELECT count(*) FROM moved), h.rows, h.checksum FROM (SELECT %s FROM %s AS h) AS h',
               v.capture, CASE WHEN p_verify THEN coldfront._checksum(v.root) ELSE '0 AS rows, 0 AS checksum' END,
               CASE WHEN p_verify THEN v.hot ELSE '(SELECT 1)' END))
           AS r (moved bigint, rows bigint, sum numeric);
    IF changes > 0 AND coldfront._exists_as_owner(v.root, 'coldfront_moved WHERE "coldfront sign" = 0') THEN
        RAISE EXCEPTION 'coldfront: a partition of % was changed while it had other columns', v.root
            USING ERRCODE = 'XX001', HINT = 'The range will be exported again.';
    END IF;
    v_attempt.capture_edits := v_attempt.capture_edits + 1;
    IF p_verify THEN
        v_attempt.row_count := row_count;
        v_attempt.checksum := checksum;
        v_attempt.is_verified := false;
        PERFORM coldfront._seal_attempt(v_attempt, v_version);
    ELSIF (v.a).seal = coldfront._attempt_seal(v.a, v_version) THEN
        SELECT v_attempt.row_count + sum(sign * m.rows), v_attempt.checksum + sum(sign * m.checksum)
          INTO v_attempt.row_count, v_attempt.checksum
          FROM unnest('{1, -1}'::integer[]) AS sign,
               coldfront._measure(v.root, format('(SELECT %s FROM coldfront_moved WHERE "coldfront sign" = %s) AS m',
                                                 v.capture_columns, sign)) AS m;
        PERFORM coldfront._seal_attempt(v_attempt, v_version);
    END IF;

    IF changes > 0 THEN
        UPDATE coldfront.archive_attempt SET changed_by = pg_current_xact_id() WHERE attempt_id = p_attempt;
        PERFORM coldfront._claim_iceberg_lock(v.iceberg_table);
        PERFORM coldfront._changes_are_unseen(v.iceberg_table);
        -- Keep one entry for each distinct row whose count has changed.
        PERFORM coldfront._ddl(v.root, 'CREATE TEMPORARY TABLE coldfront_net (LIKE coldfront_moved, '
                                       '"coldfront content" text, "coldfront net" bigint) USING heap ON COMMIT DROP');
        PERFORM coldfront._as_owner(v.root, format(
            'INSERT INTO coldfront_net SELECT "coldfront sign", %1$s, "coldfront content", "coldfront net" '
            'FROM (SELECT *, sum("coldfront sign") OVER same AS "coldfront net", '
            '             row_number() OVER same AS "coldfront copy"'
            '        FROM (SELECT *, (SELECT %2$s FROM (SELECT %3$s) AS named) AS "coldfront content"'
            '                FROM coldfront_moved) AS m'
            '      WINDOW same AS (PARTITION BY "coldfront content" ORDER BY "coldfront sign" '
            '                      ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING)) AS n '
            'WHERE "coldfront copy" = 1 AND "coldfront net" <> 0',
            v_numbered, v.content, v.capture_columns));
        v_expected := coldfront._value_as_owner(
            v.root, 'SELECT coalesce(sum(-"coldfront net"), 0) FROM coldfront_net WHERE "coldfront net" < 0');
        IF v_expected > 0 THEN
            v_where := coldfront._keys_filter(v.root, v.key_column, v.key_type, v_key);
            -- It does not matter which of several identical rows are deleted.
            v_ids := coldfront._value_as_owner(v.root, format(
                'SELECT array_agg(x.id) FROM ( SELECT ctid AS id, %2$s AS content, '
                'row_number() OVER (PARTITION BY %2$s) AS copy FROM %1$s WHERE %3$s AND %4$s'
                -- If the key filter is a range, avoid sorting the unaffected rows in it.
                '  AND %5$I IN (SELECT %6$I FROM coldfront_net WHERE "coldfront net" < 0)) AS x '
                'JOIN coldfront_net AS n ON n."coldfront content" = x.content AND x.copy <= -n."coldfront net"',
                v.cold, v.content, v.range, v_where, v.key_column, v_key));
            v_rows := coldfront._as_owner(
                v.root, format('DELETE FROM %s WHERE ctid = ANY ($1) AND %s AND %s', v.cold, v.range, v_where), v_ids);
            IF v_rows <> v_expected THEN
                RAISE EXCEPTION 'coldfront: expected to delete % rows of %.% from Iceberg, but found %', v_expected,
                    quote_ident((v.a).schema_name), quote_ident((v.a).table_name), v_rows
                    USING ERRCODE = 'XX001', HINT = 'The range will be exported again.';
            END IF;
        END IF;
        IF coldfront._exists_as_owner(v.root, 'coldfront_net WHERE "coldfront net" > 0') THEN
            -- A partition that was detached meanwhile accepts rows below the cutoff, which queries would see.
            PERFORM coldfront._as_owner(v.root, format(
                'INSERT INTO %1$s (%2$s) SELECT %3$s FROM coldfront_net CROSS JOIN generate_series(1, "coldfront net") '
                'WHERE "coldfront net" > 0 AND %4$I >= %5$L::%6$s ORDER BY %4$I',
                v.cold, v.columns, v_numbered, v_key, (v.a).lower_bound, v.key_type));
        END IF;
        PERFORM coldfront._ddl(v.root, 'DROP TABLE coldfront_net');
    END IF;
    PERFORM coldfront._ddl(v.root, 'DROP TABLE coldfront_moved');
END
$$;

-- Compares the copy with the count and checksum that _attempt_replay has recorded and returned. Only the archiver
-- changes cold rows above the cutoff, so this needs no write lock and blocks no writer.
CREATE OR REPLACE FUNCTION coldfront._attempt_verify(p_attempt bigint, p_rows bigint, p_checksum numeric) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD'
    SET intervalstyle = 'postgres' SET extra_float_digits = 1 SET bytea_output = 'hex' AS $$
DECLARE
    v          record;
    v_attempt  coldfront.archive_attempt;
    v_version  text;
    v_rows     bigint;
    v_checksum numeric;
BEGIN
    PERFORM coldfront._begin_attempt_step(p_attempt);
    v := coldfront._attempt(p_attempt);
    PERFORM coldfront._require_phase(p_attempt, 'exported');
    v_attempt := v.a;
    v_version := coldfront._capture_version(v.a);
    IF ((v.a).seal, (v.a).row_count, (v.a).checksum) IS DISTINCT FROM
       (coalesce(coldfront._attempt_seal(v.a, v_version), ''), p_rows, p_checksum) THEN
        PERFORM coldfront._raise_unverified(p_attempt, 'the partitions have no current row count and checksum');
    END IF;
    SELECT * INTO v_rows, v_checksum FROM coldfront._measure(v.root, format('%s WHERE %s', v.cold, v.range));
    IF (v_rows, v_checksum) IS DISTINCT FROM (p_rows, p_checksum) THEN
        PERFORM coldfront._raise_unverified(
            p_attempt, format('row count or checksum mismatch: Iceberg holds %s rows, and the heap holds %s',
                              v_rows, p_rows));
    END IF;
    v_attempt.is_verified := true;
    PERFORM coldfront._seal_attempt(v_attempt, v_version);
END
$$;

-- Returns a filter on the keys of the deleted rows in coldfront_net: a list if there are few, and a range otherwise.
-- p_numbered is the name that the key column has there.
CREATE OR REPLACE FUNCTION coldfront._keys_filter(p_table regclass, p_column name, p_type text, p_numbered name)
    RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_keys text[];
BEGIN
    v_keys := coldfront._value_as_owner(p_table, format(
        'SELECT array_agg(k ORDER BY k::%2$s) '
        'FROM (SELECT DISTINCT %1$I::text AS k FROM coldfront_net WHERE "coldfront net" < 0) AS d',
        p_numbered, p_type));
    IF cardinality(v_keys) <= 1000 THEN
        RETURN format('%I = ANY (%L::%s[])', p_column, v_keys, p_type);
    END IF;
    RETURN format('%1$I >= %2$L::%4$s AND %1$I <= %3$L::%4$s',
                  p_column, v_keys[1], v_keys[cardinality(v_keys)], p_type);
END
$$;

-- Records the Iceberg snapshot that holds the range. Call this after that snapshot has been committed. The cutover must
-- not wait for the lake, so this is the last step that counts the rows of a verified copy.
CREATE OR REPLACE FUNCTION coldfront._attempt_note_snapshot(p_attempt bigint) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v      record;
    v_id   text;
    v_rows bigint;
BEGIN
    PERFORM coldfront._begin_attempt_step(p_attempt);
    v := coldfront._attempt(p_attempt);
    PERFORM coldfront._require_phase(p_attempt, 'exported');
    PERFORM coldfront._require_lake_owner(v.iceberg_table);
    PERFORM coldfront._require_published(v.iceberg_table);
    PERFORM coldfront._summarize_export(v.iceberg_table);
    v_id := coldfront._lake_head(v.iceberg_table);
    IF (v.a).is_verified THEN
        v_rows := coldfront._count_as_owner(v.root, format('%s WHERE %s', v.cold, v.range));
        IF v_rows IS DISTINCT FROM (v.a).row_count THEN
            PERFORM coldfront._raise_unverified(
                p_attempt, format('Iceberg holds %s rows instead of %s', v_rows, (v.a).row_count));
        END IF;
    END IF;
    UPDATE coldfront.archive_attempt SET snapshot_id = v_id WHERE attempt_id = p_attempt;
    RETURN v_id;
END
$$;
