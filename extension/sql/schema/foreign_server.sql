-- The foreign data wrapper through which cold rows are accessed, and its only server.

CREATE OR REPLACE FUNCTION coldfront._fdw_handler() RETURNS fdw_handler
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'coldfront_fdw_handler';
CREATE OR REPLACE FUNCTION coldfront._fdw_validator(text[], oid) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'coldfront_fdw_validator_wrapper';

DO $$
BEGIN
    IF NOT EXISTS (SELECT FROM pg_catalog.pg_foreign_data_wrapper WHERE fdwname = 'coldfront') THEN
        CREATE FOREIGN DATA WRAPPER coldfront HANDLER coldfront._fdw_handler VALIDATOR coldfront._fdw_validator;
    END IF;
END
$$;
CREATE SERVER IF NOT EXISTS coldfront FOREIGN DATA WRAPPER coldfront;
COMMENT ON SERVER coldfront IS 'The ColdFront engine';

-- This mapping stores the credentials (see coldfront.storage_secret).
CREATE USER MAPPING IF NOT EXISTS FOR PUBLIC SERVER coldfront;
