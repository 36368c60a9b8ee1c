-- An update from release 0.2.0 converts the default warehouse at once, so that the next base backup succeeds.
DO $$
BEGIN
    IF EXISTS (SELECT FROM coldfront._misplaced_tables(true)) OR coldfront._has_0_2_layout() THEN
        PERFORM coldfront._relocate_tables();
    END IF;
EXCEPTION WHEN system_error THEN
    RAISE WARNING 'coldfront: could not convert the default warehouse: %', SQLERRM
        USING HINT = 'The conversion is repeated when a session first uses a cold table, and when the server starts.';
END
$$;
