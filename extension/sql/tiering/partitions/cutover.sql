-- The cutover, which atomically moves a range from the hot tier to the cold tier, and the cleanup after it.

-- Locks the table, its hot tier and the partners of its foreign keys exclusively, and returns the number of captured
-- changes that remain to be applied. The caller sets a short lock_timeout. The cold partition is not locked yet, so
-- another session can still apply the last changes. The write lock is not taken: only that session writes to Iceberg
-- now, and a writer may hold the relation while it waits for the write lock. A statement that names the hot table locks
-- that first, so under contention the caller alternates between the two orders.
CREATE OR REPLACE FUNCTION coldfront._attempt_lock(p_attempt bigint, p_hot_first boolean DEFAULT false) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v         record := coldfront._attempt(p_attempt);
    v_table   regclass := format('%I.%I', (v.a).schema_name, (v.a).table_name);
BEGIN
    PERFORM coldfront._interrupt_autovacuum(v_table);
    PERFORM coldfront._request_locks(CASE WHEN p_hot_first THEN coldfront._relation_tree(v.root) || v_table::oid
                                          ELSE v_table::oid || coldfront._relation_tree(v.root) END
                                     || coldfront._key_partners((v.a).leaves[1]),
                                     p_later => ARRAY[coldfront._heap_part((parse_ident(v.cold))[2]::name)::oid]);
    PERFORM coldfront._postpone_dumps(v_table);
    RETURN coldfront._count_as_owner(v.root, v.capture);
END
$$;

-- Detaches the partitions and moves the cutoff. After _attempt_lock, it waits only for the cold partition.
CREATE OR REPLACE FUNCTION coldfront._attempt_flip(p_attempt bigint) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v         record := coldfront._attempt(p_attempt);
    v_waiting bigint;
    v_leaf    oid;
    v_key     name;
    v_attempt coldfront.archive_attempt;
BEGIN
    PERFORM coldfront._lock_relation(format('%I.%I', (v.a).schema_name, (v.a).table_name)::regclass),
            coldfront._lock_relation(v.root);
    PERFORM coldfront._lock_relation(oid) FROM pg_class WHERE oid = ANY ((v.a).leaves);
    -- TRUNCATE of the cold partition alone also removes the copy of the range.
    PERFORM coldfront._lock_relation(coldfront._heap_part((parse_ident(v.cold))[2]::name));
    PERFORM coldfront._begin_attempt_step(p_attempt);
    v := coldfront._attempt(p_attempt);
    PERFORM coldfront._require_phase(p_attempt, 'exported');
    v_waiting := coldfront._count_as_owner(v.root, v.capture);
    IF v_waiting > 0 THEN
        RAISE EXCEPTION 'coldfront: cannot cut over archive attempt % with % unapplied changes', p_attempt, v_waiting
            USING ERRCODE = '55000';
    END IF;
    PERFORM coldfront._refuse_outdated_attempt(v.a);
    PERFORM coldfront._refuse_rows_left_behind(v.root, (v.a).upper_bound,
                                               format('%I.%I', (v.a).schema_name, (v.a).table_name));
    PERFORM coldfront._check_archivable((v.a).schema_name, (v.a).table_name, (v.a).leaves);
    PERFORM coldfront._require_verified_copy(v.a);
    PERFORM coldfront._keep_row_versions(coldfront._heap_part((parse_ident(v.cold))[2]::name), (v.a).leaves);
    PERFORM coldfront._note_archived_names((v.a).schema_name, (v.a).table_name, (v.a).leaves);
    FOREACH v_leaf IN ARRAY (v.a).leaves LOOP
        PERFORM coldfront._for_owner(v_leaf, '_release_references');
        PERFORM coldfront._ddl(pg_partition_root(v_leaf),
            format('ALTER TABLE %s DETACH PARTITION %s',
                   (SELECT inhparent::regclass FROM pg_inherits WHERE inhrelid = v_leaf), v_leaf::regclass));
        -- Drop the foreign keys, or referential actions would keep modifying the detached rows.
        FOR v_key IN SELECT conname FROM pg_constraint
                      WHERE conrelid = v_leaf AND contype = 'f' AND conparentid = 0 LOOP
            PERFORM coldfront._ddl(v_leaf, format('ALTER TABLE %s DROP CONSTRAINT %I', v_leaf::regclass, v_key));
        END LOOP;
    END LOOP;
    PERFORM coldfront._set_cutoff((v.a).schema_name, (v.a).table_name, (v.a).upper_bound);
    PERFORM coldfront._note_cutover(v.iceberg_table, (v.a).changed_by::text::bigint);
    PERFORM coldfront._note_token(v.iceberg_table);
    UPDATE coldfront.archive_attempt SET phase = 'cut_over', cut_over_at = now() WHERE attempt_id = p_attempt;
    v_attempt := v.a;
    v_attempt.phase := 'cut_over';
    PERFORM coldfront._seal_attempt(v_attempt, coldfront._capture_version(v_attempt));
END
$$;

-- Drops the detached partitions of an archived range, even if the range has since been restored. Raises an error and
-- keeps them if they differ from their copy, or if the catalog lacks the snapshot that holds it. Nothing is left to
-- check once they have all been dropped by hand. The caller sets a short lock_timeout.
CREATE OR REPLACE FUNCTION coldfront._attempt_drop(p_attempt bigint) RETURNS text[]
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET timezone = 'UTC' SET datestyle = 'ISO, YMD' AS $$
DECLARE
    v         record := coldfront._attempt(p_attempt);
    -- Only a table that has the attempt's trigger was its partition, whatever the attempt lists.
    v_leaves  oid[] := ARRAY(SELECT tgrelid FROM pg_trigger WHERE tgname = 'coldfront_capture_' || p_attempt
                                AND tgfoid = to_regprocedure(v.capture || '()') ORDER BY 1);
    v_known   boolean;
    v_waiting bigint;
    v_leaf    record;
    v_dropped text[] := '{}';
BEGIN
    PERFORM coldfront._require_read_committed('drop archived partitions');
    IF (v.a).phase <> 'cut_over' THEN
        RAISE EXCEPTION 'coldfront: archive attempt % has not been cut over', p_attempt USING ERRCODE = '55000';
    END IF;
    IF ((v.a).row_count > 0 OR (v.a).snapshot_id IS NOT NULL) AND v_leaves <> '{}' THEN
        v_known := coldfront._lake_has_snapshot(v.iceberg_table, (v.a).snapshot_id::bigint)
            AND coldfront._compare_with_catalog(v.iceberg_table) ->> 'standing' IS DISTINCT FROM 'missing';
        IF v_known IS NOT TRUE THEN
            RAISE EXCEPTION
                'coldfront: the catalog does not know snapshot % of %, which holds the rows of the detached partitions',
                coalesce((v.a).snapshot_id, '(none)'), v.iceberg_table
                USING ERRCODE = '55000',
                      HINT = 'The partitions were kept. Check whether the catalog was restored from a backup.';
        END IF;
    END IF;
    PERFORM coldfront._interrupt_autovacuum(oid) FROM pg_class WHERE oid = ANY (v_leaves);
    PERFORM coldfront._request_locks(ARRAY(SELECT oid FROM pg_class WHERE oid = ANY (v_leaves) ORDER BY 1));
    PERFORM coldfront._postpone_dumps(oid) FROM pg_class WHERE oid = ANY (v_leaves);
    FOR v_leaf IN SELECT c.oid::regclass AS relation, c.relispartition
                    FROM pg_class c
                   WHERE c.oid = ANY (v_leaves)
                   ORDER BY 1 LOOP
        IF v_leaf.relispartition THEN
            RAISE EXCEPTION 'coldfront: archived partition % was attached again', v_leaf.relation
                USING ERRCODE = '55000', HINT = 'Detach it. Its rows are already in Iceberg.';
        END IF;
    END LOOP;
    v_waiting := coldfront._count_as_owner(v.root, v.capture);
    IF v_waiting > 0 THEN
        RAISE EXCEPTION 'coldfront: detached partitions of %.% up to % received % changes after they were archived, '
                        'and are kept: %',
            quote_ident((v.a).schema_name), quote_ident((v.a).table_name), (v.a).upper_bound, v_waiting,
            (SELECT string_agg(l::regclass::text, ', ') FROM unnest(v_leaves) AS l)
            USING ERRCODE = '55000',
                  HINT = format('The changes are recorded in %s. Apply them to the tiered table, '
                                'delete them from that table, and run the archiver again.',
                                v.capture);
    END IF;
    PERFORM coldfront._require_archived(p_attempt, ARRAY(SELECT oid FROM pg_class WHERE oid = ANY (v_leaves)));
    INSERT INTO coldfront.heap_measurement AS m (iceberg_table, rows, bytes)
    SELECT v.iceberg_table, (v.a).row_count, sum(pg_total_relation_size(oid))
      FROM pg_class WHERE oid = ANY (v_leaves)
    HAVING (v.a).row_count > 0 AND count(*) = cardinality((v.a).leaves)
        ON CONFLICT (iceberg_table) DO UPDATE SET rows = m.rows + excluded.rows, bytes = m.bytes + excluded.bytes;
    FOR v_leaf IN SELECT c.oid::regclass AS relation FROM pg_class c WHERE c.oid = ANY (v_leaves) LOOP
        v_dropped := v_dropped || v_leaf.relation::text;
        PERFORM coldfront._ddl(v_leaf.relation, format('DROP TABLE %s', v_leaf.relation));
    END LOOP;
    PERFORM coldfront._attempt_abandon(p_attempt);
    RETURN v_dropped;
END
$$;
