-- Schemas and roles.

DO $$
DECLARE
    v_role text;
BEGIN
    FOREACH v_role IN ARRAY ARRAY['coldfront_admin', 'coldfront_read_files', 'coldfront_write_files'] LOOP
        BEGIN
            IF NOT EXISTS (SELECT FROM pg_catalog.pg_roles WHERE rolname = v_role) THEN
                EXECUTE pg_catalog.format('CREATE ROLE %I NOLOGIN', v_role);
            END IF;
        EXCEPTION WHEN duplicate_object OR unique_violation THEN
            NULL;
        END;
    END LOOP;
END
$$;

CREATE SCHEMA IF NOT EXISTS coldfront;
COMMENT ON SCHEMA coldfront IS 'ColdFront: functions and registry';
CREATE SCHEMA IF NOT EXISTS coldfront_cold;
COMMENT ON SCHEMA coldfront_cold IS 'ColdFront: foreign tables behind cold relations';
CREATE SCHEMA IF NOT EXISTS coldfront_base;
COMMENT ON SCHEMA coldfront_base IS 'ColdFront: the tables of older dumps, until they are converted';
DO $$
BEGIN
    -- If pg_duckdb is installed, it owns this schema.
    IF pg_catalog.to_regnamespace('duckdb') IS NULL THEN
        CREATE SCHEMA duckdb;
        COMMENT ON SCHEMA duckdb IS 'ColdFront: engine SQL for administrators';
    END IF;
END
$$;
