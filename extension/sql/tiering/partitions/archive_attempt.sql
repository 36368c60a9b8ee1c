-- The steps that move a range to Iceberg, up to the cutover. All of them can be repeated safely: cold rows at or above
-- the cutoff are invisible, and an interrupted attempt restarts by removing the rows that it wrote.

-- Raises an error if a partition that is not archived with a range has, or could get, rows below its upper bound.
CREATE OR REPLACE FUNCTION coldfront._refuse_rows_left_behind(p_root regclass, p_bound text, p_name text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD'
    SET row_security = off AS $$
DECLARE
    v_key   record := coldfront._range_key(p_root);
    v_leaf  regclass;
BEGIN
    EXECUTE format('SELECT leaf FROM coldfront._leaves($1) WHERE NOT is_default AND coalesce(lower_bound::%1$s < '
                   '$2::%1$s, true) AND coalesce(upper_bound::%1$s > $2::%1$s, true) LIMIT 1',
                   v_key.key_type)
       INTO v_leaf USING p_root, p_bound;
    IF v_leaf IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: partition % of % extends across the new cutoff %', v_leaf, p_name, p_bound
            USING ERRCODE = 'XX001', HINT = 'It was attached during archiving. The range will be chosen again.';
    END IF;
    PERFORM coldfront._refuse_default_rows(p_root, p_name, p_bound);
END
$$;

CREATE OR REPLACE FUNCTION coldfront._refuse_default_rows(p_root regclass, p_name text, p_bound text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD'
    SET row_security = off AS $$
DECLARE
    v_key   record := coldfront._range_key(p_root);
    v_leaf  regclass;
BEGIN
    FOR v_leaf IN SELECT leaf FROM coldfront._leaves(p_root) WHERE is_default LOOP
        IF coldfront._exists_as_owner(v_leaf, format('%s WHERE %I < %L::%s',
                                                     v_leaf, v_key.key_column, p_bound, v_key.key_type)) THEN
            RAISE EXCEPTION 'coldfront: DEFAULT partition % of % has rows below the new cutoff %',
                v_leaf, p_name, p_bound
                USING ERRCODE = '55000',
                      HINT = 'Archiving cannot continue until they have been moved to range partitions.';
        END IF;
    END LOOP;
END
$$;

-- Returns the upper bound of the next range to archive, or NULL if nothing is due. This is a partition bound after
-- p_after (by default, the cutoff) that is past the hot period and that no partition straddles, and usually the oldest.
--
-- Each range costs time for every partition of the table, because PostgreSQL reads all bounds again after a detach. If
-- many partitions are due, one range therefore takes a thirty-second of them, up to 32 partitions or 1 GB.
CREATE OR REPLACE FUNCTION coldfront._next_cutoff(p_schema text, p_table text, p_after text DEFAULT NULL) RETURNS text
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_config coldfront.partition_config;
    v_root   regclass := coldfront._hot_table(p_schema, p_table);
    v_key    record := coldfront._range_key(v_root);
    v_cutoff text := coalesce(coldfront._cutoff_of(p_schema, p_table), coldfront._key_min(v_key.key_type));
    v_next   text;
BEGIN
    v_config := coldfront._lifecycle(p_schema, p_table);
    IF coldfront._awaits_rows(p_schema, p_table) THEN
        RETURN NULL;
    END IF;
    EXECUTE format($q$
        WITH leaf AS (SELECT leaf, lower_bound::%1$s AS lo, upper_bound::%1$s AS hi
                        FROM coldfront._leaves($1) WHERE NOT is_default),
             due AS (SELECT hi, count(*) OVER earlier <= least(count(*) OVER () / 32, 32)
                                AND sum(c.relpages + coalesce(t.relpages, 0)) OVER earlier
                                    <= 1024 ^ 3 / current_setting('block_size')::int AS fits
                       FROM leaf JOIN pg_class AS c ON c.oid = leaf LEFT JOIN pg_class AS t ON t.oid = c.reltoastrelid
                      WHERE hi > $2::%1$s AND hi <= $3::%1$s WINDOW earlier AS (ORDER BY hi))
        -- The candidates are sorted first, so that the search for a straddling partition usually runs only once.
        SELECT c.hi::text
          FROM (SELECT hi, row_number() OVER (ORDER BY CASE WHEN fits THEN hi END DESC NULLS LAST, hi) AS preference
                  FROM due ORDER BY preference OFFSET 0) AS c
         WHERE NOT EXISTS (SELECT FROM leaf x
                            WHERE coalesce(x.lo < c.hi, true) AND coalesce(x.hi > c.hi, true) OFFSET 0)
         ORDER BY c.preference LIMIT 1 $q$, v_key.key_type)
      INTO v_next USING v_root, coalesce(p_after, v_cutoff),
           coldfront._key_at(now() - v_config.hot_period, v_key.key_type, v_config);
    RETURN v_next;
END
$$;

-- Returns the attached partitions that end between two bounds. The hot table admits no rows below the cutoff.
CREATE OR REPLACE FUNCTION coldfront._leaves_between(p_root regclass, p_type text, p_lower text, p_upper text)
    RETURNS oid[]
    LANGUAGE plpgsql STABLE STRICT SET search_path = pg_catalog, pg_temp SET timezone = 'UTC'
    SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_leaves oid[];
BEGIN
    EXECUTE format($q$ SELECT coalesce(array_agg(leaf::oid ORDER BY leaf::oid), '{}') FROM coldfront._leaves($1)
        WHERE upper_bound::%1$s > $2::%1$s AND upper_bound::%1$s <= $3::%1$s $q$, p_type)
       INTO v_leaves USING p_root, p_lower, p_upper;
    RETURN v_leaves;
END
$$;

-- Returns the details of an attempt that all its steps need.
CREATE OR REPLACE FUNCTION coldfront._attempt(p_attempt bigint, OUT a coldfront.archive_attempt,
                                              OUT root regclass, OUT key_column name, OUT key_type text,
                                              OUT cold text, OUT iceberg_table text, OUT capture text, OUT columns text,
                                              OUT capture_columns text, OUT content text, OUT hot text, OUT range text)
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    SELECT * INTO a FROM coldfront.archive_attempt WHERE attempt_id = p_attempt;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: archive attempt % was abandoned', p_attempt USING ERRCODE = 'XX001',
            HINT = 'The table''s lifecycle was removed concurrently, or another archiver took over.';
    END IF;
    SELECT * INTO STRICT v_entry FROM coldfront.tiered_views
     WHERE schema_name = a.schema_name AND table_name = a.table_name;
    root := coldfront._hot_table(a.schema_name, a.table_name);
    SELECT k.key_column, k.key_type INTO key_column, key_type FROM coldfront._range_key(root) AS k;
    cold := coldfront._cold_name(v_entry.foreign_table);
    iceberg_table := v_entry.iceberg_table;
    capture := format('coldfront_archive.capture_%s', p_attempt);
    SELECT string_agg(quote_ident(name), ', ' ORDER BY "position"),
           string_agg('c' || "position" || ' AS ' || quote_ident(name), ', ' ORDER BY "position")
      INTO columns, capture_columns FROM coldfront._columns(root);
    content := coldfront._row_content(root);
    -- The heap rows of the range, as a table expression.
    SELECT '(' || coalesce(string_agg(format('SELECT %s FROM %s', columns, l::regclass), ' UNION ALL '),
                           format('SELECT %s FROM %s WHERE false', columns, root)) || ')' INTO hot
      FROM unnest(a.leaves) AS l WHERE EXISTS (SELECT FROM pg_class WHERE oid = l);
    range := format('%1$I >= %2$L::%4$s AND %1$I < %3$L::%4$s', key_column, a.lower_bound, a.upper_bound, key_type);
END
$$;

-- Starts an attempt to archive up to a bound, or resumes an earlier one. The caller sets a short lock_timeout.
CREATE OR REPLACE FUNCTION coldfront._attempt_open(p_schema text, p_table text, p_upper text) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_root   regclass := coldfront._hot_table(p_schema, p_table);
    v_key    record := coldfront._range_key(v_root);
    v_lower  text;
    v_leaves oid[];
    v_hash   text := coldfront._columns_hash(v_root);
    v_old    coldfront.archive_attempt;
    v_id     bigint;
    v_names  text;
    v_values text[];
BEGIN
    PERFORM coldfront._reject_on_standby();
    PERFORM coldfront._note_token(iceberg_table), coldfront._lock_invisible_rows(iceberg_table)
       FROM coldfront.tiered_views
      WHERE schema_name = p_schema AND table_name = p_table;
    v_lower := coldfront._cutoff_of(p_schema, p_table);
    IF coldfront._is_below(v_lower, p_upper, v_key.key_type) IS NOT TRUE THEN
        RAISE EXCEPTION 'coldfront: %.% has no range to archive up to %',
            quote_ident(p_schema), quote_ident(p_table), p_upper
            USING ERRCODE = '55000', HINT = 'It is not tiered by partitions, or its cutoff has reached that bound.';
    END IF;
    PERFORM coldfront._refuse_rows_left_behind(v_root, p_upper, format('%I.%I', p_schema, p_table));
    v_leaves := coldfront._leaves_between(v_root, v_key.key_type, v_lower, p_upper);
    PERFORM coldfront._check_archivable(p_schema, p_table, v_leaves), coldfront._require_protected_warehouse();
    PERFORM coldfront._isolate_foreign_rows(coldfront._registered(p_schema, p_table));
    PERFORM coldfront._claim_range(p_schema, p_table, p_upper);
    FOR v_old IN SELECT * FROM coldfront.archive_attempt
                  WHERE schema_name = p_schema AND table_name = p_table AND phase <> 'cut_over' LOOP
        IF (v_old.lower_bound, v_old.upper_bound, v_old.leaves, v_old.columns_hash)
           = (v_lower, p_upper, v_leaves, v_hash) AND coldfront._capture_version(v_old) IS NOT NULL THEN
            UPDATE coldfront.archive_attempt SET phase = 'watching', is_verified = false, seal = NULL
             WHERE attempt_id = v_old.attempt_id AND phase <> 'cut_over';
            RETURN v_old.attempt_id;
        END IF;
        PERFORM coldfront._attempt_abandon(v_old.attempt_id);
    END LOOP;

    INSERT INTO coldfront.archive_attempt (schema_name, table_name, lower_bound, upper_bound, leaves, phase,
                                           columns_hash)
    VALUES (p_schema, p_table, v_lower, p_upper, v_leaves, 'watching', v_hash)
    RETURNING attempt_id INTO v_id;
    SELECT string_agg(format('c%s %s', "position", type) || coalesce(' COLLATE ' || "collation", ''), ', '
                      ORDER BY "position"),
           -- Always quote the names, because PL/pgSQL has more keywords than SQL.
           ARRAY[string_agg('OLD."' || replace(name, '"', '""') || '"', ', ' ORDER BY "position"),
                 string_agg('NEW."' || replace(name, '"', '""') || '"', ', ' ORDER BY "position"),
                 string_agg(quote_ident(name), ', ' ORDER BY "position"),
                 string_agg(format('pg_typeof(NEW."%s")::oid <> %s', replace(name, '"', '""'), atttypid), ' OR '),
                 string_agg('c' || "position", ', ' ORDER BY "position")]
      INTO v_names, v_values
      FROM coldfront._columns(v_root) JOIN pg_attribute ON (attrelid, attname) = (v_root, name);
    PERFORM coldfront._ddl(v_root,
        format('CREATE TABLE coldfront_archive.capture_%s ("coldfront sign" smallint NOT NULL, %s) USING heap',
               v_id, v_names));
    -- A type can be renamed without a lock. The capture function would convert a value, and so run its owner's code.
    IF EXISTS (SELECT FROM coldfront._columns(v_root)
                 JOIN pg_attribute AS r ON (r.attrelid, r.attname) = (v_root, name)
                 JOIN pg_attribute AS c
                   ON (c.attrelid, c.attnum) = (('coldfront_archive.capture_' || v_id)::regclass, "position" + 1)
                WHERE c.atttypid <> r.atttypid) THEN
        RAISE EXCEPTION 'coldfront: the type of a column of % was renamed while archiving began', v_root
            USING ERRCODE = '40001', HINT = 'The next pass tries again.';
    END IF;
    PERFORM coldfront._copy_row_security(v_root, format('coldfront_archive.capture_%s', v_id)::regclass);
    -- A FOR ALL TABLES publication includes this table and must be able to replicate its deletes.
    PERFORM coldfront._ddl(v_root, format('ALTER TABLE coldfront_archive.capture_%s REPLICA IDENTITY FULL', v_id));
    PERFORM coldfront._ddl(v_root,
        format('CREATE TRIGGER coldfront_capture_%1$s_edits AFTER INSERT OR UPDATE OR DELETE OR TRUNCATE '
               'ON coldfront_archive.capture_%1$s WHEN (pg_trigger_depth() = 0) '
               'EXECUTE FUNCTION coldfront._count_capture_edit()', v_id));
    PERFORM coldfront._ddl(v_root,
        format('ALTER TABLE coldfront_archive.capture_%1$s ENABLE ALWAYS TRIGGER coldfront_capture_%1$s_edits',
               v_id));
    -- The function is SECURITY DEFINER so that writers need no privileges on the capture table. TRUNCATE is captured as
    -- a delete of every row. In a restored dump the partitions have different OIDs and are not being archived, so
    -- nothing is captured. A change that no longer fits the capture table must not fail. It leaves a row of NULLs with
    -- the sign 0, which keeps the attempt from being completed and its partitions from being dropped.
    PERFORM coldfront._ddl(v_root, format(
        'CREATE FUNCTION coldfront_archive.capture_%s() RETURNS trigger '
        'LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS %L',
        v_id, format($f$
        DECLARE
            v_is_stale boolean := true;
        BEGIN
            IF TG_RELID <> ALL (%5$L::oid[]) THEN
                RETURN NULL;
            END IF;
            -- A detached partition can be altered. A conversion of its values could run its owner's code.
            BEGIN
                v_is_stale := %6$s;
            EXCEPTION WHEN undefined_column OR datatype_mismatch THEN
                NULL;
            END;
            IF v_is_stale THEN
                INSERT INTO coldfront_archive.capture_%1$s
                SELECT 0, %7$s FROM (SELECT (NULL::coldfront_archive.capture_%1$s).*) AS nulls;
                RETURN NULL;
            END IF;
            CASE TG_OP
            WHEN 'INSERT' THEN INSERT INTO coldfront_archive.capture_%1$s VALUES (1, %3$s);
            WHEN 'DELETE' THEN INSERT INTO coldfront_archive.capture_%1$s VALUES (-1, %2$s);
            WHEN 'UPDATE' THEN INSERT INTO coldfront_archive.capture_%1$s VALUES (-1, %2$s), (1, %3$s);
            ELSE PERFORM coldfront._as_owner(
                TG_RELID, format('INSERT INTO coldfront_archive.capture_%1$s SELECT -1, %%s FROM %%I.%%I',
                                 %4$L, TG_TABLE_SCHEMA, TG_TABLE_NAME));
            END CASE;
            RETURN NULL;
        END
        $f$, v_id, v_values[1], v_values[2], v_values[3], v_leaves, v_values[4], v_values[5])));
    PERFORM coldfront._ddl(v_root,
                           format('REVOKE EXECUTE ON FUNCTION coldfront_archive.capture_%s() FROM PUBLIC', v_id));
    RETURN v_id;
END
$$;

-- Starts capturing the changes to one partition. The lock waits for running writers, so that none of their changes is
-- missed. The caller sets a short lock_timeout, so that other sessions do not queue behind it for long.
CREATE OR REPLACE FUNCTION coldfront._attempt_watch(p_attempt bigint, p_leaf oid) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name text := 'coldfront_capture_' || p_attempt;
    v_leaf regclass := p_leaf;
BEGIN
    PERFORM coldfront._require_phase(p_attempt, 'watching');
    IF NOT EXISTS (SELECT FROM coldfront.archive_attempt WHERE attempt_id = p_attempt AND p_leaf = ANY (leaves)) THEN
        RAISE EXCEPTION 'coldfront: % is not a partition of archive attempt %', v_leaf, p_attempt
            USING ERRCODE = '55000';
    ELSIF EXISTS (SELECT FROM pg_trigger WHERE tgrelid = p_leaf AND tgname = v_name) THEN
        RETURN;
    END IF;
    PERFORM coldfront._interrupt_autovacuum(v_leaf), coldfront._request_locks(ARRAY[p_leaf], 'SHARE ROW EXCLUSIVE');
    -- One of those writers may have changed the columns. The capture function would then make every write fail.
    PERFORM coldfront._refuse_other_columns(a, root) FROM coldfront._attempt(p_attempt);
    PERFORM coldfront._ddl(v_leaf, format('CREATE TRIGGER %1$I AFTER INSERT OR UPDATE OR DELETE ON %2$s FOR EACH ROW '
                                          'EXECUTE FUNCTION coldfront_archive.capture_%3$s()',
                                          v_name, v_leaf, p_attempt));
    PERFORM coldfront._ddl(v_leaf, format('CREATE TRIGGER %1$I BEFORE TRUNCATE ON %2$s FOR EACH STATEMENT '
                                          'EXECUTE FUNCTION coldfront_archive.capture_%3$s()',
                                          v_name || '_truncate', v_leaf, p_attempt));
    -- Capture replicated rows too.
    PERFORM coldfront._ddl(v_leaf, format('ALTER TABLE %s ENABLE ALWAYS TRIGGER %I, ENABLE ALWAYS TRIGGER %I',
                                          v_leaf, v_name, v_name || '_truncate'));
    UPDATE coldfront.archive_attempt SET changed_by = pg_current_xact_id() WHERE attempt_id = p_attempt;
END
$$;

-- Abandons an attempt. Capturing stops, and the exported rows remain invisible. The caller sets a short lock_timeout.
CREATE OR REPLACE FUNCTION coldfront._attempt_abandon(p_attempt bigint) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._request_locks(ARRAY(SELECT tgrelid FROM pg_trigger
                                            WHERE tgname = 'coldfront_capture_' || p_attempt ORDER BY 1));
    PERFORM coldfront._ddl(NULL, format('DROP FUNCTION IF EXISTS coldfront_archive.capture_%s() CASCADE', p_attempt));
    PERFORM coldfront._ddl(NULL, format('DROP TABLE IF EXISTS coldfront_archive.capture_%s', p_attempt));
    DELETE FROM coldfront.archive_attempt WHERE attempt_id = p_attempt;
END
$$;

-- Removes capture tables that belong to no attempt. They come from dumps taken while a range was being archived.
CREATE OR REPLACE FUNCTION coldfront._drop_stray_captures() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._attempt_abandon(substr(c.relname, 9)::bigint) FROM pg_class AS c
      WHERE c.relnamespace = 'coldfront_archive'::regnamespace AND c.relname ~ '^capture_\d+$'
        AND NOT EXISTS (SELECT FROM coldfront.archive_attempt AS a WHERE c.relname = 'capture_' || a.attempt_id);
END
$$;

-- Stops capturing after a statement has changed the table's columns or emptied its Iceberg table. The capture function
-- names the old columns, so it would make writes fail. The archiver then finds the attempt stale and restarts it; the
-- capture table is kept until then, because the archiver may be reading it.
CREATE OR REPLACE FUNCTION coldfront._invalidate_attempts(p_schema text, p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_trigger record;
BEGIN
    FOR v_trigger IN SELECT t.tgname, t.tgrelid::regclass AS leaf
                       FROM coldfront.archive_attempt AS a
                       JOIN pg_trigger AS t ON t.tgrelid = ANY (a.leaves)
                        AND t.tgname IN ('coldfront_capture_' || a.attempt_id,
                                         'coldfront_capture_' || a.attempt_id || '_truncate')
                      WHERE a.schema_name = p_schema AND a.table_name = p_table AND a.phase <> 'cut_over' LOOP
        PERFORM coldfront._ddl(v_trigger.leaf, format('DROP TRIGGER %I ON %s', v_trigger.tgname, v_trigger.leaf));
    END LOOP;
    -- An empty hash never matches, so the attempt remains stale even if the column change is reverted.
    UPDATE coldfront.archive_attempt SET columns_hash = ''
     WHERE schema_name = p_schema AND table_name = p_table AND phase <> 'cut_over';
END
$$;

-- Abandons the attempts of a table whose lifecycle is removed or disabled, because nothing would finish them.
CREATE OR REPLACE FUNCTION coldfront._abandon_attempts() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_attempt bigint;
BEGIN
    -- FOR UPDATE waits for a running cutover, after which that attempt no longer matches.
    FOR v_attempt IN SELECT attempt_id FROM coldfront.archive_attempt
                      WHERE schema_name = OLD.schema_name AND table_name = OLD.table_name AND phase <> 'cut_over'
                        FOR UPDATE LOOP
        PERFORM coldfront._attempt_abandon(v_attempt);
    END LOOP;
    RETURN NULL;
END
$$;
CREATE OR REPLACE TRIGGER abandon_on_delete AFTER DELETE ON coldfront.partition_config
    FOR EACH ROW EXECUTE FUNCTION coldfront._abandon_attempts();
CREATE OR REPLACE TRIGGER abandon_on_disable AFTER UPDATE OF enabled ON coldfront.partition_config
    FOR EACH ROW WHEN (OLD.enabled AND NOT NEW.enabled) EXECUTE FUNCTION coldfront._abandon_attempts();
