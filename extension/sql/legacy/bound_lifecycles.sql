-- Releases before 0.6.0 knew the table of a lifecycle only by its name, and some drops and renames left the lifecycle
-- behind. Such a lifecycle is deleted if its name is unused. It stays stray if the table was evidently created after
-- the lifecycle was last written.
DO $$
DECLARE
    v_config record;
    v_report record;
BEGIN
    FOR v_config IN
        -- The rows for the system columns of a table are written when it is created.
        WITH created (relation, by) AS NOT MATERIALIZED (
            SELECT attrelid, xmin::text::bigint FROM pg_catalog.pg_attribute WHERE attname = 'cmax')
        SELECT p.schema_name, p.table_name, c.oid,
               (SELECT by FROM created WHERE relation = c.oid) > p.xmin::text::bigint
               -- The IDs prove nothing after a wraparound, or if pg_upgrade has created all tables again since.
               AND pg_catalog.pg_current_xact_id()::text::numeric < 2 ^ 32
               AND (SELECT by FROM created WHERE relation = p.tableoid) < p.xmin::text::bigint
               -- Earlier releases created the relation of such a table during its first pass.
               AND v.hot_table IS NULL AS is_newer
          FROM coldfront.partition_config AS p
          LEFT JOIN coldfront.tiered_views AS v USING (schema_name, table_name)
          LEFT JOIN pg_catalog.pg_namespace AS n ON n.nspname = p.schema_name
          LEFT JOIN pg_catalog.pg_class AS c ON (c.relnamespace, c.relname) = (n.oid, p.table_name)
         WHERE (p.schema_name, p.table_name) NOT IN (SELECT schema_name, table_name FROM coldfront.lifecycle_table)
    LOOP
        IF v_config.oid IS NULL THEN
            DELETE FROM coldfront.partition_config
             WHERE (schema_name, table_name) = (v_config.schema_name, v_config.table_name);
            RAISE WARNING 'coldfront: removed the lifecycle of %.%, because that table does not exist',
                pg_catalog.quote_ident(v_config.schema_name), pg_catalog.quote_ident(v_config.table_name);
            CONTINUE;
        END IF;
        INSERT INTO coldfront.lifecycle_table
        VALUES (v_config.schema_name, v_config.table_name,
                CASE WHEN v_config.is_newer IS NOT TRUE THEN v_config.oid END);
        IF v_config.is_newer THEN
            v_report := coldfront._describe_stray_lifecycle(v_config.schema_name, v_config.table_name);
            RAISE WARNING 'coldfront: %', v_report.problem USING HINT = v_report.hint || '.';
        END IF;
    END LOOP;
END
$$;
