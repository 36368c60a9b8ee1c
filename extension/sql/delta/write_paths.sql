-- The write paths. Recent changes are stored in a real table and its delta until a drain moves them to the lake. See
-- extension/src/delta.

CREATE OR REPLACE FUNCTION coldfront._drain(p_foreign_table oid) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_drain_wrapper';

CREATE OR REPLACE FUNCTION coldfront._has_rows(p_delta oid) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_has_rows_wrapper';

-- Like _has_rows, without the stubs of rows that were only locked.
CREATE OR REPLACE FUNCTION coldfront._has_changes(p_delta oid) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_has_changes_wrapper';

-- Whether a watermark token needs the next drain to commit its mark, even if the delta is empty.
CREATE OR REPLACE FUNCTION coldfront._owes_mark(p_delta oid) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_owes_mark_wrapper';

-- Makes COMMIT begin a new epoch of the table if its write path is a different one by then.
CREATE OR REPLACE FUNCTION coldfront._note_write_path(p_foreign_table oid) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_note_write_path_wrapper';

-- Returns the size and age of a delta's undrained rows, and the number and total duration of drains since server start.
CREATE OR REPLACE FUNCTION coldfront._delta_status(p_delta oid, OUT rows bigint, OUT bytes bigint,
                                                   OUT since timestamptz, OUT drains bigint,
                                                   OUT seconds double precision)
    RETURNS SETOF record
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_delta_status_wrapper';

-- Reports the drains that have failed since the last successful one. Returns no row if none has failed.
CREATE OR REPLACE FUNCTION coldfront._failing_drains(p_delta oid, OUT drains bigint, OUT since timestamptz,
                                                     OUT cause text)
    RETURNS SETOF record
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_failing_drains_wrapper';

-- Describes those failures in a message. Returns NULL if the delta is empty, because they no longer matter then.
CREATE OR REPLACE FUNCTION coldfront._drain_trouble(p_delta regclass) RETURNS text
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('drains have been failing since %s (%s failed): %s', date_trunc('second', since), drains, cause)
      FROM coldfront._failing_drains(p_delta)
     -- With a hot period of zero, the rows that wait are in the hot tier.
     WHERE coldfront._has_rows(p_delta) OR (SELECT rows > 0 FROM coldfront._delta_status(p_delta));
$$;

-- Returns the process IDs of open transactions that block a drain because they have changed or locked rows.
CREATE OR REPLACE FUNCTION coldfront._drain_held_up_by(p_ref text) RETURNS integer[]
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT array_agg(pid ORDER BY pid) FROM pg_locks
     WHERE locktype = 'advisory' AND database = 0 AND objsubid = 1 AND mode = 'ShareLock' AND granted
       AND hashtextextended('coldfront_rows:' || p_ref, 0) = (classid::bigint << 32 | objid::bigint);
$$;

-- Removes a table's rows from coldfront.delta_base and coldfront.lake_summary, so that they cannot affect a later
-- table of the same name.
CREATE OR REPLACE FUNCTION coldfront._forget_drains(p_ref text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_forget_drains_wrapper';

CREATE OR REPLACE FUNCTION coldfront._mark_write_path(p_foreign_table name, p_path text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._unguarded(NULL,
                                 format('ALTER FOREIGN TABLE %s OPTIONS (%s)', coldfront._cold_name(p_foreign_table),
                                        CASE p_path WHEN 'lake' THEN $o$ADD write_path 'lake'$o$
                                                    ELSE 'DROP write_path' END));
END
$$;

-- Returns the columns of a relation after the first p_behind, with their base types in place of domains. A table with
-- those types can hold a tombstone, which is NULL in every column.
CREATE OR REPLACE FUNCTION coldfront._delta_columns(p_relation regclass, p_behind integer, OUT name name,
                                                    OUT type text, OUT "position" smallint)
    RETURNS SETOF record
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH RECURSIVE resolved AS (
        SELECT attname, attnum, attcollation, atttypid AS type, atttypmod AS modifier, false AS is_domain
          FROM pg_attribute
         WHERE attrelid = p_relation AND attnum > p_behind AND NOT attisdropped AND attgenerated <> 'v'
        UNION ALL
        SELECT r.attname, r.attnum, r.attcollation, t.typbasetype, t.typtypmod, true
          FROM resolved AS r JOIN pg_type AS t ON t.oid = r.type AND t.typtype = 'd')
    SELECT r.attname,
           CASE WHEN r.is_domain AND r.type = 'bpchar'::regtype THEN 'coldfront.padded_char'
                ELSE format_type(r.type, r.modifier) END
           || coldfront._collate(r.type, r.attcollation),
           r.attnum
      FROM resolved AS r JOIN pg_type AS t ON t.oid = r.type AND t.typtype <> 'd';
$$;

-- Drops the delta if it exists. Unless p_purge is set, the DDL guard rejects this while the delta contains rows.
CREATE OR REPLACE FUNCTION coldfront._drop_delta(p_foreign_table name, p_purge boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._delta(p_foreign_table) IS NULL THEN
        RETURN;
    END IF;
    IF p_purge THEN
        PERFORM coldfront._ddl(NULL, format('TRUNCATE coldfront_delta.%I', p_foreign_table));
    END IF;
    PERFORM coldfront._ddl(NULL, format('DROP TABLE coldfront_delta.%I', p_foreign_table));
END
$$;

-- Raises an error if the delta contains rows, for operations that would lose them.
CREATE OR REPLACE FUNCTION coldfront._refuse_undrained(p_foreign_table name, p_relation text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    IF coldfront._has_changes(coldfront._delta(p_foreign_table)) THEN
        SELECT * INTO v_entry FROM coldfront.tiered_views WHERE foreign_table = p_foreign_table;
        RAISE EXCEPTION 'coldfront: % has cold rows that have not been drained to the lake', p_relation
            USING ERRCODE = '55000',
                  HINT = CASE WHEN coldfront._loss_of(v_entry) IS NOT NULL THEN coldfront._lost_hint(v_entry)
                              ELSE format('Run SELECT coldfront.drain(%L) first.', p_relation) END;
    END IF;
END
$$;

-- Switches a relation to the other write path. The caller holds an exclusive lock on it.
CREATE OR REPLACE FUNCTION coldfront._switch_write_path(p_foreign_table name, p_path text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_foreign regclass := coldfront._foreign_table(p_foreign_table);
BEGIN
    IF p_path = 'lake' THEN
        PERFORM coldfront._drain(v_foreign);
        -- On this path, DDL assumes that no snapshot still needs the stubs.
        PERFORM coldfront._note_cutover(coldfront._ref_of(v_foreign), pg_current_xact_id()::xid::text::bigint);
    END IF;
    PERFORM coldfront._mark_write_path(p_foreign_table, p_path), coldfront._forget_plans(v_foreign);
END
$$;

CREATE OR REPLACE FUNCTION coldfront.set_write_path(p_schema text, p_table text, p_path text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry   coldfront.tiered_views;
    v_foreign regclass;
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF p_path IS NULL OR p_path NOT IN ('lake', 'wal') THEN
        RAISE EXCEPTION 'coldfront: invalid write path "%"', p_path
            USING ERRCODE = '22023', HINT = 'Valid write paths are "lake" and "wal".';
    END IF;
    v_entry := coldfront._registered(p_schema, p_table);
    PERFORM coldfront._refuse_adopted(v_entry);
    PERFORM coldfront._refuse_row_tiers(v_entry, 'use the write path lake') WHERE p_path = 'lake';
    PERFORM coldfront._use_view(v_entry), coldfront._require_converted(v_entry);
    v_foreign := coldfront._foreign_table(v_entry.foreign_table);
    -- The writers of a real table need not lock its foreign table.
    PERFORM coldfront._lock_relation(coldfront._heap_part(v_entry.foreign_table)), coldfront._lock_relation(v_foreign);
    IF p_path = coldfront._write_path(v_entry.foreign_table) THEN
        RETURN;
    END IF;
    PERFORM coldfront._note_write_path(v_foreign);
    PERFORM coldfront._switch_write_path(v_entry.foreign_table, p_path);
    -- This update fires publish_relation, which replicates the change to the other servers.
    UPDATE coldfront.tiered_views SET iceberg_table = iceberg_table WHERE iceberg_table = v_entry.iceberg_table;
END
$$;
COMMENT ON FUNCTION coldfront.set_write_path(text, text, text) IS
    'Sets how changes reach Iceberg. With "lake", each COMMIT writes them there. With "wal", they are committed in '
    'PostgreSQL and drained in batches';

CREATE OR REPLACE FUNCTION coldfront._do_drain(p_relation regclass) RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views;
BEGIN
    PERFORM coldfront._reject_on_standby();
    SELECT * INTO v_entry FROM coldfront._entry_of(p_relation) AS v WHERE coldfront._view_of(v) = p_relation;
    -- If a partitioned table is tiered by rows, each partition has its own Iceberg table.
    IF v_entry.iceberg_table IS NULL AND EXISTS (SELECT FROM coldfront._row_tiered_parts(p_relation)) THEN
        RETURN (SELECT sum(coldfront._do_drain(t)) FROM coldfront._row_tiered_parts(p_relation) AS t);
    END IF;
    PERFORM coldfront._use_view(v_entry);
    IF coldfront._write_path(v_entry.foreign_table) IS DISTINCT FROM 'wal' THEN
        RAISE EXCEPTION 'coldfront: cannot drain relation % because it does not use the write path wal', p_relation
            USING ERRCODE = '55000',
                  HINT = 'Its rows reach the lake at COMMIT. Use coldfront.set_write_path() to change that.';
    END IF;
    IF NOT (coldfront._has_rows(coldfront._delta(v_entry.foreign_table)) OR coldfront._drains_hot_tier(p_relation)
            OR coldfront._owes_mark(coldfront._delta(v_entry.foreign_table))) THEN
        PERFORM coldfront._publish_pending(v_entry.iceberg_table);
        RETURN 0;
    ELSIF coldfront._is_being_restored(v_entry.iceberg_table, 'tiered_views') THEN
        -- The dump may have cold rows that replace these, which must then not reach the original's table.
        RAISE NOTICE 'coldfront: % is not drained until the session that restores it has ended', p_relation;
        RETURN 0;
    END IF;
    PERFORM coldfront._lock_to_drain(v_entry.iceberg_table, coldfront._wal_table(v_entry.iceberg_table));
    PERFORM coldfront._require_lake_owner(v_entry.iceberg_table);
    IF coldfront._drains_hot_tier(p_relation) THEN
        RETURN coldfront._drain_hot_tier(p_relation);
    END IF;
    RETURN coldfront._drain(coldfront._foreign_table(v_entry.foreign_table));
END
$$;
COMMENT ON FUNCTION coldfront.drain IS
    'Moves the undrained changes of a table to the lake when the transaction commits, and returns the number of rows';

-- Blocks updates and deletes on a table until the transaction ends. Returns true if the delta contains changes that
-- refer to rows in data files by position.
CREATE OR REPLACE FUNCTION coldfront._lock_changes(p_ref text, p_foreign_table oid) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_lock_changes_wrapper';

CREATE OR REPLACE FUNCTION coldfront._lock_to_drain(p_ref text, p_foreign_table oid) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_lock_to_drain_wrapper';

-- Measures a cold tier again for coldfront.lake_summary.
CREATE OR REPLACE FUNCTION coldfront._refresh_summary(p_ref text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_refresh_summary_wrapper';

-- Like _refresh_summary, but removes a summary that it cannot bring up to date.
CREATE OR REPLACE FUNCTION coldfront._summarize_export(p_ref text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_summarize_export_wrapper';

CREATE OR REPLACE FUNCTION coldfront._wal_table(p_ref text) RETURNS regclass
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._foreign_table(foreign_table) FROM coldfront.tiered_views
     WHERE iceberg_table = p_ref AND coldfront._delta(foreign_table) IS NOT NULL;
$$;

-- Drains such changes and blocks new ones. Call this before replacing data files.
CREATE OR REPLACE FUNCTION coldfront._drain_changes(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- The drain locks the table, and DDL does so before it locks the rows. Another order could deadlock with it.
    PERFORM coldfront._share_relation((coldfront._table(e)).real_table)
       FROM coldfront.tiered_views AS e WHERE iceberg_table = p_ref AND coldfront._wal_table(p_ref) IS NOT NULL;
    IF coldfront._lock_changes(p_ref, coldfront._wal_table(p_ref)) THEN
        PERFORM coldfront._drain(coldfront._wal_table(p_ref));
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._keep_rows_locked(p_ref text) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_keep_rows_locked_wrapper';

-- Like _drain_changes, but blocks new changes until the session's next transaction has ended too. The writers that have
-- queued behind the drain would otherwise always come before that transaction.
CREATE OR REPLACE FUNCTION coldfront._drain_before_claim(p_ref text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._drain_changes(p_ref);
    SELECT coldfront._keep_rows_locked(p_ref) WHERE coldfront._wal_table(p_ref) IS NOT NULL;
$$;

CREATE OR REPLACE FUNCTION coldfront._lock_row_positions(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._lock_changes(p_ref, coldfront._wal_table(p_ref)) THEN
        RAISE EXCEPTION 'coldfront: Iceberg table % has updates or deletes that have not been drained to the lake',
            p_ref
            USING ERRCODE = '55006', HINT = 'Try again later, or run coldfront.drain() first.';
    END IF;
END
$$;

-- Returns true instead of waiting if the real table of a delta is locked.
CREATE OR REPLACE FUNCTION coldfront._heap_part_has_pages(p_delta oid) RETURNS boolean
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_heap_part_has_pages_wrapper';

-- Lists the relations that the drain worker could not read without waiting, which would stop the drains of all tables.
CREATE OR REPLACE FUNCTION coldfront._locked_relations() RETURNS SETOF oid
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT l.relation FROM pg_locks AS l JOIN pg_database AS d ON d.oid = l.database
     WHERE (l.locktype, l.mode) = ('relation', 'AccessExclusiveLock') AND d.datname = current_database()
       AND l.pid IS DISTINCT FROM pg_backend_pid();
$$;

-- Lists the relations whose delta may contain rows. It returns names, because the background worker keeps no locks on
-- them. A lock that is taken meanwhile can end that worker, and the next one sees it.
CREATE OR REPLACE FUNCTION coldfront._due_drains() RETURNS SETOF text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = '5s' AS $$
BEGIN
    RETURN QUERY
        SELECT format('%I.%I', schema_name, table_name)
          FROM coldfront.tiered_views, coldfront._delta(foreign_table) AS delta
         WHERE CASE WHEN delta IN (SELECT coldfront._locked_relations()) THEN true
                    ELSE pg_relation_size(delta) > 0 OR coldfront._heap_part_has_pages(delta)
                         OR coldfront._owes_mark(delta) END
           AND coldfront._write_path(foreign_table) = 'wal'
           AND NOT ((SELECT coldfront._defers_to_predecessor()) AND coldfront._is_inherited(iceberg_table))
           AND NOT (SELECT coldfront._defers_to_original());
END
$$;

-- Reports deltas for the metrics, apart from locked ones. See Delta in common/core/src/frame.rs.
CREATE OR REPLACE FUNCTION coldfront._report_deltas(p_deltas oid[], OUT relation text, OUT rows bigint,
                                                    OUT bytes bigint, OUT since double precision,
                                                    OUT holders bigint, OUT drains bigint, OUT seconds double precision)
    RETURNS SETOF record
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    WITH locked (id) AS MATERIALIZED (SELECT coldfront._locked_relations()),
         free AS MATERIALIZED (
        SELECT c.oid AS delta, v.schema_name, v.table_name, v.iceberg_table
          FROM pg_class AS c JOIN coldfront.tiered_views AS v ON v.foreign_table = c.relname, coldfront._table(v) AS t
         WHERE c.oid = ANY (p_deltas) AND t.write_path = 'wal'
           AND c.oid NOT IN (SELECT id FROM locked) AND (t.real_table IN (SELECT id FROM locked)) IS NOT TRUE)
    SELECT v.schema_name || '.' || v.table_name, d.rows, d.bytes, extract(epoch FROM d.since)::double precision,
           CASE WHEN d.rows > 0 THEN cardinality(coldfront._drain_held_up_by(v.iceberg_table))::bigint END,
           d.drains, d.seconds
      FROM free AS v, coldfront._delta_status(v.delta) AS d;
$$;

CREATE OR REPLACE FUNCTION coldfront._delta_report(OUT relation text, OUT rows bigint,
                                                   OUT bytes bigint, OUT since double precision,
                                                   OUT holders bigint, OUT drains bigint, OUT seconds double precision)
    RETURNS SETOF record
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM coldfront._report_deltas(ARRAY(SELECT coldfront._delta(foreign_table) FROM coldfront.tiered_views));
$$;
