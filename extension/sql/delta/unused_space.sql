-- Returns the space that a backlog has left in heap parts, deltas and the extension's own tables, and in their indexes.
--
-- VACUUM does not truncate those tables, because it would do so after nearly every drain, and its exclusive lock
-- cancels the queries of a standby. This takes the same lock, but only for much space, and for far more if there is a
-- standby. With hot_standby_feedback, a page is empty only after the snapshots that needed its rows have ended.
--
-- Rebuilding the indexes of an empty table takes a moment, and unlike REINDEX CONCURRENTLY it waits for no snapshot
-- and can leave no invalid index behind. The table must have no page at all. REINDEX omits dead rows without causing a
-- recovery conflict, so a snapshot on a standby that still sees such a row would silently miss it.

-- A count of NULL stands for all pages.
CREATE OR REPLACE FUNCTION coldfront._ends_with_empty_pages(p_table oid, p_count bigint) RETURNS boolean
    LANGUAGE c AS 'MODULE_PATHNAME', '_ends_with_empty_pages_wrapper';

CREATE OR REPLACE FUNCTION coldfront._cut_empty_pages(p_table oid) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_cut_empty_pages_wrapper';

-- Whether the user lets a table be truncated. The storage parameter of any other than a real table is ours.
CREATE OR REPLACE FUNCTION coldfront._may_truncate(p_table oid) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce((SELECT option_value FROM pg_class, pg_options_to_table(reloptions)
                      WHERE oid = p_table AND option_name = 'vacuum_truncate' AND coldfront._is_real(p_table)),
                    current_setting('vacuum_truncate', true), 'on')::boolean;
$$;

-- Returns the number of pages that are worth an exclusive lock.
CREATE OR REPLACE FUNCTION coldfront._pages_worth_a_lock() RETURNS integer
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT pg_size_bytes(CASE WHEN coldfront._has_standbys() THEN '64 MB' ELSE '1 MB' END)::integer
           / current_setting('block_size')::integer;
$$;

-- Returns the tables of which at least the second half is empty, and those that are empty but have a large index. The
-- sizes are those that VACUUM has recorded.
CREATE OR REPLACE FUNCTION coldfront._tables_with_unused_space() RETURNS SETOF oid
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    WITH large AS MATERIALIZED (
        SELECT coalesce(indrelid, oid) AS table_id, relkind, relpages
          FROM pg_class LEFT JOIN pg_index ON indexrelid = oid
         WHERE relpages > (SELECT coldfront._pages_worth_a_lock())
           AND (relkind = 'r' OR (relkind = 'i' AND indisvalid)))
    SELECT DISTINCT t.oid
      FROM large AS l JOIN pg_class AS t ON t.oid = l.table_id
     WHERE CASE WHEN NOT (coldfront._is_real(t.oid) OR coldfront._is_own_storage(t.oid)) THEN false
                WHEN NOT coldfront._may_truncate(t.oid) THEN false
                WHEN l.relkind = 'r'
                    THEN coldfront._ends_with_empty_pages(t.oid,
                                                          greatest(l.relpages / 2, coldfront._pages_worth_a_lock()))
                WHEN coldfront._keeps_hot_rows((coldfront._entry_of(t.oid)).foreign_table) THEN false
                ELSE coldfront._ends_with_empty_pages(t.oid, NULL) END;
$$;

-- Looks for a moment in which nobody uses the table, because others would queue behind a request for its lock.
CREATE OR REPLACE FUNCTION coldfront._return_unused_space(p_table oid) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET lock_timeout = 1 AS $$
DECLARE
    v_index regclass;
    v_file  oid;
BEGIN
    FOR v_attempt IN 1..10 LOOP
        BEGIN
            PERFORM coldfront._unguarded(p_table,
                                         format('LOCK TABLE ONLY %s IN ACCESS EXCLUSIVE MODE NOWAIT', oid::regclass))
               FROM pg_class WHERE oid = p_table;
            EXIT WHEN NOT FOUND;
            PERFORM coldfront._cut_empty_pages(p_table);
            PERFORM coldfront._note_fewer_pages(p_table);
            -- Without the guard, the indexes of the cold rows are kept.
            FOR v_index, v_file IN SELECT indexrelid, pg_relation_filenode(indexrelid)
                                     FROM pg_index
                                    WHERE indrelid = p_table AND indisvalid AND pg_relation_size(p_table) = 0
                                      AND pg_relation_size(indexrelid) > pg_size_bytes('1 MB')
                                      AND coldfront._keeps_hot_rows((coldfront._entry_of(p_table)).foreign_table)
                                          IS NOT TRUE LOOP
                PERFORM coldfront._unguarded(p_table, format('REINDEX INDEX %s', v_index));
                PERFORM coldfront._keep_computed_keys(v_index, v_file, pg_relation_filenode(v_index));
            END LOOP;
            RETURN;
        EXCEPTION WHEN lock_not_available OR undefined_table THEN
            PERFORM pg_sleep(0.002);
        END;
    END LOOP;
END
$$;
