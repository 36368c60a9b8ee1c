-- Runs an archive pass on request. See extension/src/sqlfn/archive_now.rs.

CREATE OR REPLACE PROCEDURE coldfront.archive_now(relation regclass)
    LANGUAGE c AS 'MODULE_PATHNAME', 'archive_now_wrapper';
COMMENT ON PROCEDURE coldfront.archive_now IS
    'Moves the rows of a tiered table that are due to Iceberg now, applies its retention period, and returns when '
    'that is done';

-- Checks that a pass may run, and returns the table's name for the archiver. p_role is NULL for an administrator.
CREATE OR REPLACE FUNCTION coldfront._admit_pass(p_table oid, p_role oid) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_config coldfront.partition_config;
BEGIN
    PERFORM coldfront._check_may_tier(p_table, p_role);
    v_config := coldfront._own_lifecycle(p_table);
    IF v_config.enabled IS NULL THEN
        RAISE EXCEPTION 'coldfront: % is not a tiered table', p_table::regclass
            USING ERRCODE = '55000', HINT = 'Call coldfront.tier_table() first. For a partition, name its table.';
    ELSIF NOT v_config.enabled THEN
        RAISE EXCEPTION 'coldfront: the tiering of % is disabled', p_table::regclass
            USING ERRCODE = '55000', HINT = 'Call coldfront.tier_table() to resume it.';
    END IF;
    PERFORM coldfront._refuse_during_restore(v_config.schema_name, v_config.table_name);
    RETURN format('%I.%I', v_config.schema_name, v_config.table_name);
END
$$;

-- Returns whether a pass over the table has ended since p_began, and raises its error if it failed.
CREATE OR REPLACE FUNCTION coldfront._has_passed(p_table oid, p_began timestamptz) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_error text;
BEGIN
    SELECT f.error INTO v_error
      FROM coldfront._own_lifecycle(p_table)
      JOIN coldfront.last_pass AS l USING (schema_name, table_name)
      LEFT JOIN coldfront.archive_failure AS f USING (schema_name, table_name)
     WHERE l.finished_at >= p_began;
    IF v_error IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: the pass over % failed: %', p_table::regclass, v_error
            USING ERRCODE = '55000', HINT = 'Remove the cause and repeat the call, which continues the pass.';
    END IF;
    RETURN FOUND;
END
$$;
