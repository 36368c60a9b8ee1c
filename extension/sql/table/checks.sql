-- Refusals that several steps share. See docs/internals/destructive-steps.md.

-- At a higher level, the checks that follow a lock would not see what has happened before the lock was granted.
CREATE OR REPLACE FUNCTION coldfront._require_read_committed(p_action text) RETURNS void
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF current_setting('transaction_isolation') IN ('repeatable read', 'serializable') THEN
        RAISE EXCEPTION 'coldfront: cannot % at isolation level REPEATABLE READ or SERIALIZABLE', p_action
            USING ERRCODE = '25001', HINT = 'Use READ COMMITTED.';
    END IF;
END
$$;

-- Raises the error of a failed check in a step that consists of the caller's transaction. The rollback would remove any
-- row that recorded the failure, so the engine remembers it for coldfront.check().
CREATE OR REPLACE FUNCTION coldfront._refuse_destruction(p_entry coldfront.tiered_views, p_problem text, p_hint text)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    BEGIN
        PERFORM coldfront._upkeep(jsonb_build_object('task', 'note_failed_check', 'message', p_problem,
                                                     'uuid', coalesce(p_entry.table_uuid, p_entry.iceberg_table)));
    EXCEPTION WHEN OTHERS THEN
        RAISE LOG 'coldfront: could not record a failed check of %: %', p_entry.iceberg_table, SQLERRM;
    END;
    RAISE EXCEPTION 'coldfront: %', p_problem USING ERRCODE = 'XX001', HINT = p_hint;
END
$$;
