-- The trigger is created last, because it needs the functions that the script defines. See mesh/relations.sql.
CREATE EVENT TRIGGER coldfront_relations ON ddl_command_end
    WHEN TAG IN ('GRANT', 'REVOKE', 'DROP OWNED', 'ALTER VIEW', 'CREATE TABLE', 'ALTER TABLE',
                 'ALTER FOREIGN TABLE', 'CREATE INDEX', 'ALTER INDEX', 'DROP INDEX',
                 'CREATE POLICY', 'ALTER POLICY', 'DROP POLICY', 'CREATE TRIGGER', 'ALTER TRIGGER', 'DROP TRIGGER')
    EXECUTE FUNCTION coldfront._on_relation_ddl();

-- See table/time_travel_grants.sql.
CREATE EVENT TRIGGER coldfront_time_travel_drop ON sql_drop EXECUTE FUNCTION coldfront._forget_time_travel_grants();
ALTER EVENT TRIGGER coldfront_time_travel_drop ENABLE ALWAYS;

-- See rollups/views.sql.
CREATE EVENT TRIGGER coldfront_rollup_drop ON sql_drop EXECUTE FUNCTION coldfront._on_rollup_drop();
ALTER EVENT TRIGGER coldfront_rollup_drop ENABLE ALWAYS;
CREATE EVENT TRIGGER coldfront_rollup_change ON ddl_command_end WHEN TAG IN ('ALTER VIEW', 'ALTER TABLE')
    EXECUTE FUNCTION coldfront._on_rollup_change();

-- See monitoring/check_replaced.sql.
CREATE EVENT TRIGGER coldfront_replaced_table ON ddl_command_end
    WHEN TAG IN ('CREATE TABLE', 'CREATE TABLE AS', 'SELECT INTO', 'ALTER TABLE')
    EXECUTE FUNCTION coldfront._warn_of_replaced_table();

-- See tiering/rows/leftovers.sql.
CREATE EVENT TRIGGER coldfront_left_out_partition ON ddl_command_end
    WHEN TAG IN ('CREATE TABLE', 'CREATE FOREIGN TABLE', 'ALTER TABLE')
    EXECUTE FUNCTION coldfront._warn_of_left_out_partitions();
