-- Looks for the duplicate keys and the violations of NOT NULL and CHECK that other programs have added, which no
-- statement of this database could refuse. See docs/internals/index-keys.md.

CREATE OR REPLACE FUNCTION coldfront._duplicate_in_files(p_index oid, p_files text[]) RETURNS text
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_duplicate_in_files_wrapper';

-- Lists the valid NOT NULL and CHECK constraints of a real table, each with the relation to search for violations.
-- The foreign table has no hot rows, and no constraints from which the planner could conclude that there is no NULL.
CREATE OR REPLACE FUNCTION coldfront._row_rules(p_real oid, p_foreign oid, OUT rule text, OUT relation oid,
                                                OUT required name, OUT expression pg_node_tree) RETURNS SETOF record
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('the NOT NULL constraint of column %I', attname),
           CASE WHEN attgenerated = 'v' THEN p_real ELSE p_foreign END, attname, NULL
      FROM pg_attribute
     WHERE attrelid = p_real AND attnum > 0 AND attnotnull AND NOT attisdropped
       AND NOT EXISTS (SELECT FROM pg_constraint
                        WHERE conrelid = p_real AND contype = 'n' AND conkey[1] = attnum AND NOT convalidated)
    UNION ALL
    SELECT format('the check constraint %I', conname), p_real, NULL, conbin
      FROM pg_constraint
     WHERE conrelid = p_real AND contype = 'c' AND convalidated
       -- The result of any other expression can depend on the session, so valid rows could fail it here.
       AND conbin::text !~ '\{(SQLVALUEFUNCTION|COERCEVIAIO) '
       AND NOT EXISTS (SELECT FROM regexp_matches(conbin::text, 'funcid (\d+)', 'g') AS m
                         JOIN pg_proc AS p ON p.oid = m[1]::oid WHERE p.provolatile <> 'i');
$$;

-- The statistics of the files answer most tests for NULL.
CREATE OR REPLACE FUNCTION coldfront._is_violated(p_real oid, p_relation oid, p_required name,
                                                  p_expression pg_node_tree) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET row_security = off SET constraint_exclusion = off
    SET extra_float_digits = 3 AS $$
BEGIN
    PERFORM coldfront._require_exact_text(p_expression, p_real);
    RETURN coldfront._exists_as_owner(p_real, format('ONLY %s WHERE %s', p_relation::regclass, CASE
               -- Unlike IS NULL, this does not look inside a composite value.
               WHEN p_required IS NOT NULL THEN format('%I IS NOT DISTINCT FROM NULL', p_required)
               ELSE format('NOT (%s)', coldfront._expression_text(p_expression, p_real)) END));
EXCEPTION WHEN data_exception OR raise_exception THEN
    -- PostgreSQL would have refused a row on which the expression fails.
    RETURN p_required IS NULL;
WHEN syntax_error_or_access_rule_violation OR feature_not_supported OR object_not_in_prerequisite_state THEN
    -- An expression that cannot be evaluated here must not hide the duplicate keys. A table that cannot be read must
    -- not count as checked, and fails again.
    PERFORM coldfront._exists_as_owner(p_real, format('ONLY %s AS t WHERE (t.*)::text = %L', p_relation::regclass, ''));
    RETURN false;
END
$$;

-- Returns the violated constraints as a member with an empty name, which no index can have.
CREATE OR REPLACE FUNCTION coldfront._find_violations(p_real oid, p_foreign oid) RETURNS jsonb
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH rules AS MATERIALIZED (SELECT * FROM coldfront._row_rules(p_real, p_foreign))
    SELECT jsonb_strip_nulls(jsonb_build_object('', string_agg(rule, ' and ' ORDER BY rule)))
      FROM rules WHERE coldfront._is_violated(p_real, relation, required, expression);
$$;

-- Lists the real tables that may need a check. It neither contacts the lake nor locks a table.
CREATE OR REPLACE FUNCTION coldfront._key_check_candidates() RETURNS SETOF oid
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT t.real_table::oid
      FROM coldfront.tiered_views AS v
      LEFT JOIN coldfront.key_check AS s USING (iceberg_table)
      LEFT JOIN coldfront._table_versions() AS n USING (iceberg_table),
           coldfront._table(v) AS t
     WHERE (SELECT coldfront._lake_is_configured() AND NOT coldfront._is_being_restored(NULL))
       AND t.real_table IS NOT NULL
       AND CASE WHEN s.error IS NOT NULL THEN s.paused_until < now()
                WHEN s.duplicates <> '{}' THEN true
                ELSE (EXISTS (SELECT FROM pg_index WHERE indrelid = t.real_table AND indisunique)
                      -- The embedded catalog notices other writers, and ends the default of trusting the constraints.
                      OR (t.kind <> 'read_only'
                          AND (v.trusts_generated_columns IS NOT NULL OR NOT (SELECT coldfront._lake_is_embedded()))
                          AND EXISTS (SELECT FROM coldfront._row_rules(t.real_table, t.foreign_table))))
                     AND (n.version IS DISTINCT FROM s.version OR s.writers <> '{}' OR s.cutoff <> t.cutoff
                          OR (SELECT NOT coldfront._lake_is_embedded()
                                     AND current_setting('coldfront.topology') <> 'single-node')) END
     ORDER BY 1;
$$;

-- Returns the ForeignFiles of common/core/src/upkeep.rs. The members of a mesh check each other's keys as they write.
CREATE OR REPLACE FUNCTION coldfront._unchecked_files(p_ref text, p_after bigint[], OUT head bigint[],
                                                      OUT before bigint[], OUT files text[], OUT rows bigint,
                                                      OUT total_rows bigint, OUT have_moved boolean)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM jsonb_to_record(coldfront._upkeep(jsonb_build_object(
        'task', 'foreign_files', 'table', p_ref, 'metadata', coldfront._metadata_location(p_ref), 'after', p_after,
        'writer', CASE WHEN NOT coldfront._lake_is_embedded()
                            AND NOT EXISTS (SELECT FROM pg_publication WHERE pubname = 'coldfront_claims')
                       THEN concat((SELECT pointer::jsonb ->> 'writer' FROM coldfront.lake_state
                                     WHERE iceberg_table = p_ref)) END)))
        AS f (head bigint[], before bigint[], files text[], rows bigint, total_rows bigint, have_moved boolean);
$$;

-- Lists the other transactions that may be writing to a table. A prepared one keeps only its transaction ID.
CREATE OR REPLACE FUNCTION coldfront._writers_of(p_table oid) RETURNS text[]
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH held AS MATERIALIZED (SELECT * FROM pg_locks WHERE granted AND pid IS DISTINCT FROM pg_backend_pid())
    SELECT ARRAY(SELECT id
                   FROM held AS t LEFT JOIN held AS x
                     ON x.virtualtransaction = t.virtualtransaction AND x.locktype = 'transactionid',
                        unnest(ARRAY[t.virtualtransaction, x.transactionid::text]) AS id
                  WHERE t.relation = p_table AND t.mode = 'RowExclusiveLock' AND id IS NOT NULL
                    AND t.database = (SELECT oid FROM pg_database WHERE datname = current_database())
                  GROUP BY id ORDER BY id);
$$;

-- A scan of the table is about 100 times as fast for each row as the lookups are.
CREATE OR REPLACE FUNCTION coldfront._scans_for_keys(p_table oid, p_rows bigint, p_total_rows bigint) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p_rows > greatest(10000, (p_total_rows + reltuples::bigint) / 100) FROM pg_class WHERE oid = p_table;
$$;

-- Returns one duplicate key for each violated index.
CREATE OR REPLACE FUNCTION coldfront._find_duplicates(p_table oid, p_files text[], p_scans boolean) RETURNS jsonb
    LANGUAGE sql SET search_path = pg_catalog, pg_temp SET row_security = off AS $$
    WITH key AS MATERIALIZED (
        SELECT c.index_name, c.leaf FROM coldfront._cold_indexes() AS c JOIN pg_index AS i ON i.indexrelid = c.leaf
         WHERE i.indrelid = p_table AND i.indisunique AND i.indisvalid AND NOT i.indisexclusion)
    SELECT coalesce(jsonb_strip_nulls(jsonb_object_agg(index_name, CASE
               WHEN p_scans THEN coldfront._value_as_owner(p_table, coldfront._duplicates_query(leaf, false))
               ELSE coldfront._duplicate_in_files(leaf, p_files) END)), '{}')
      FROM key;
$$;

-- Checks the rows that have been added since the last call, and those whose result may have changed. It writes nothing
-- if nothing has happened.
CREATE OR REPLACE FUNCTION coldfront._check_keys(p_table regclass, p_is_automatic boolean DEFAULT false) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp SET timezone = 'UTC'
    SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v_began   timestamptz := clock_timestamp();
    v_ref     text;
    v_table   record;
    v_old     coldfront.key_check;
    s         coldfront.key_check;
    v_found   record;
    v_is_new  boolean;
    v_writers text[];
    v_repeats boolean;
    v_after   bigint[];
    v_scans   boolean;
    v_is_slow boolean;
BEGIN
    PERFORM coldfront._reject_on_standby(), coldfront._share_relation(p_table);
    v_ref := (coldfront._entry_of(p_table)).iceberg_table;
    v_table := coldfront._table(coldfront._entry_of(p_table));
    IF v_table.real_table IS NULL OR coldfront._hides_lake(p_table) THEN
        RETURN;
    END IF;
    SELECT * INTO v_old FROM coldfront.key_check WHERE iceberg_table = v_ref;
    s := v_old;
    s.version := coldfront._table_version(v_ref);
    BEGIN
        v_found := coldfront._unchecked_files(v_ref, s.checked);
    EXCEPTION WHEN OTHERS THEN
        -- Another part of check() reports a table that cannot be read, and only for as long as that lasts.
        IF p_is_automatic THEN
            RETURN;
        END IF;
        RAISE;
    END;
    v_is_new := v_found.files <> '{}' OR v_found.have_moved;
    -- A transaction that begins from now on sees the rows that have been found.
    v_writers := CASE WHEN v_is_new OR s.writers <> '{}' THEN coldfront._writers_of(v_table.real_table) ELSE '{}' END;
    v_repeats := s.doubtful IS NOT NULL AND (NOT p_is_automatic OR s.cutoff <> v_table.cutoff IS TRUE
                                             OR (s.duplicates <> '{}' AND s.paused_until < v_began));
    v_after := least(CASE WHEN v_repeats THEN s.doubtful END,
                     CASE WHEN NOT v_writers && s.writers THEN s.unsettled END);
    IF (v_writers && s.writers) IS NOT TRUE THEN
        s.unsettled := NULL;
    END IF;
    s.writers := ARRAY(SELECT id FROM unnest(v_writers) AS id WHERE v_is_new OR id = ANY (s.writers));
    s.unsettled := least(s.unsettled, CASE WHEN v_is_new AND s.writers <> '{}' THEN v_found.before END);
    s.checked := v_found.head;
    IF v_after IS NOT NULL THEN
        v_found := coldfront._unchecked_files(v_ref, v_after);
    END IF;
    IF v_repeats THEN
        SELECT NULL, NULL, NULL INTO s.doubtful, s.cutoff, s.duplicates;
    END IF;
    s.duplicates := coalesce(s.duplicates, '{}');
    -- The test of a CHECK constraint may read the whole table.
    v_is_slow := v_found.have_moved
                 OR (v_found.files <> '{}'
                     AND EXISTS (SELECT FROM coldfront._row_rules(v_table.real_table, NULL) WHERE required IS NULL));
    IF v_is_slow AND p_is_automatic AND s.paused_until > v_began AND v_old.duplicates = '{}' THEN
        RETURN;
    ELSIF v_found.files <> '{}' OR v_found.have_moved THEN
        -- Until its publication, a commit of this database hides those that have overtaken it.
        PERFORM coldfront._publish_pending(v_ref) WHERE NOT coldfront._lake_is_embedded();
        v_scans := v_found.have_moved
                   OR coldfront._scans_for_keys(v_table.real_table, v_found.rows, v_found.total_rows);
        s.duplicates := s.duplicates || coldfront._find_duplicates(v_table.real_table, v_found.files, v_scans)
                        || coldfront._find_violations(v_table.real_table, v_table.foreign_table);
        IF s.duplicates = '{}' AND NOT v_scans
           AND (SELECT have_moved OR NOT files @> v_found.files
                  FROM coldfront._unchecked_files(v_ref, v_found.before)) THEN
            -- Some files have been replaced or have lost rows, perhaps before they were read.
            RETURN;
        END IF;
        IF v_table.kind = 'by_rows' AND v_table.time_column <> 'xmin' AND s.cutoff IS NULL THEN
            SELECT v_table.cutoff INTO s.cutoff
             WHERE coldfront._lake_has_rows(v_ref, coldfront._key_range(v_table.time_column, v_table.cutoff, NULL));
        END IF;
        s.doubtful := least(s.doubtful, CASE WHEN s.duplicates <> '{}' OR s.cutoff IS NOT NULL THEN v_found.before END);
    END IF;
    IF s.duplicates <> '{}' AND (v_repeats OR v_old.duplicates IS DISTINCT FROM s.duplicates) THEN
        s.paused_until := v_began + 100 * (clock_timestamp() - v_began);
    ELSIF s.duplicates = '{}' AND v_is_slow THEN
        -- One updated row causes a scan of the table, and each round may find another.
        s.paused_until := v_began + 10 * (clock_timestamp() - v_began);
    ELSIF s.duplicates = '{}' AND (v_old.error IS NOT NULL OR v_old.duplicates <> '{}') THEN
        s.paused_until := NULL;
    END IF;
    s.iceberg_table := v_ref;
    s.error := NULL;
    IF s IS DISTINCT FROM v_old THEN
        INSERT INTO coldfront.key_check SELECT s.*
            ON CONFLICT (iceberg_table) DO UPDATE
           SET (version, checked, unsettled, writers, doubtful, cutoff, duplicates, error, paused_until)
               = (s.version, s.checked, s.unsettled, s.writers, s.doubtful, s.cutoff, s.duplicates, NULL,
                  s.paused_until);
    END IF;
EXCEPTION WHEN lock_not_available THEN
    IF NOT p_is_automatic THEN
        RAISE;
    END IF;
END
$$;

-- Delays the next attempt after a failure, and returns the name of the table. A check that always reaches the worker's
-- time limit thus takes a hundredth of the time. The statement that check() shows has no such limit.
CREATE OR REPLACE FUNCTION coldfront._postpone_key_check(p_table regclass, p_error text, p_spent_s float8) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO coldfront.key_check (iceberg_table, error, paused_until)
    SELECT iceberg_table, p_error, now() + greatest(10 * current_setting('coldfront.maintenance_naptime')::interval,
                                                    100 * p_spent_s * interval '1 second')
      FROM coldfront._entry_of(p_table) WHERE iceberg_table IS NOT NULL
        ON CONFLICT (iceberg_table) DO UPDATE SET error = excluded.error, paused_until = excluded.paused_until;
    SELECT p_table::text;
$$;

-- The part of coldfront.check() that reports the results.
CREATE OR REPLACE FUNCTION coldfront._report_duplicates() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'error', f.problem, format('SELECT coldfront._check_keys(%L);', name)
      FROM coldfront.key_check AS s JOIN coldfront.tiered_views AS v USING (iceberg_table),
           format('%I.%I', v.schema_name, v.table_name) AS name,
           LATERAL (SELECT format('another program has added rows to %s that violate the unique index %I. The first '
                                  'duplicate key is %s. Delete or change the extra rows, then repeat the check of keys',
                                  name, key,
                                  coalesce(coldfront._shown_error(v.schema_name, v.table_name, nullif(value, '')),
                                           'hidden by row security'))
                      FROM jsonb_each_text(s.duplicates) WHERE key <> ''
                    UNION ALL
                    SELECT format('another program has added rows to %s that violate %s, so a dump of the table cannot '
                                  'be restored. Delete or change those rows, then repeat the check',
                                  name, s.duplicates ->> '')
                     WHERE s.duplicates ? ''
                    UNION ALL
                    SELECT format('could not check the keys that another program has added to %s: %s', name,
                                  coldfront._shown_error(v.schema_name, v.table_name, s.error))
                     WHERE s.error IS NOT NULL) AS f (problem)
     WHERE coldfront._is_shown(v.schema_name, v.table_name)
     ORDER BY name, f.problem;
$$;
