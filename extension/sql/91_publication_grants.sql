-- The planner calls this in place of pg_get_publication_tables().
GRANT EXECUTE ON FUNCTION coldfront._publication_tables TO PUBLIC;
