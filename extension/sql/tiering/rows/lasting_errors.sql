-- Lets a pass by rows end although one of its steps keeps failing. See archiver/src/pass/lasting_errors.rs.

-- Counts an error, and returns how often in a row its statement has failed at this place of the pass. It is NULL if the
-- pass has been replaced.
CREATE OR REPLACE FUNCTION coldfront._count_pass_error(p_table regclass, p_pass bigint, p_statement text)
    RETURNS integer
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.row_pass
       SET (errors, errors_at) = (SELECT CASE WHEN place = errors_at THEN errors + 1 ELSE 1 END, place
                                    FROM concat_ws(' ', phase, packed_to, p_statement) AS place)
     WHERE (iceberg_table, pass_id) = ((coldfront._entry_of(p_table)).iceberg_table, p_pass)
    RETURNING errors;
$$;

-- Records for check() that a pass goes on without a step.
CREATE OR REPLACE FUNCTION coldfront._skip_step(p_table regclass, p_pass bigint, p_error text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO coldfront.skipped_step (iceberg_table, error)
    SELECT iceberg_table, p_error FROM coldfront.row_pass
     WHERE (iceberg_table, pass_id) = ((coldfront._entry_of(p_table)).iceberg_table, p_pass)
        ON CONFLICT (iceberg_table) DO UPDATE SET failed_at = excluded.failed_at, error = excluded.error;
$$;

-- Discards a first pass, so that an ordinary one takes its place. That commits to the lake, so if the cause is an
-- outage, this fails too and the copies are kept. The table's bucket is tried for the same reason.
CREATE OR REPLACE FUNCTION coldfront._give_up_first_pass(p_table regclass, p_pass bigint, p_error text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._require_bucket(p_table);
    PERFORM coldfront._skip_step(p_table, p_pass, p_error);
    UPDATE coldfront.row_pass SET basis = 0, failures = 2
     WHERE (iceberg_table, pass_id) = ((coldfront._entry_of(p_table)).iceberg_table, p_pass)
       AND coldfront._is_first_pass_phase(phase);
    PERFORM coldfront._for_owner(p_table, '_advance_row_cutoff') WHERE FOUND;
END
$$;
