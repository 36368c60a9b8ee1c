-- The trigger is created last, because it needs the functions that the script defines. See mesh/relations.sql.
CREATE EVENT TRIGGER coldfront_relations ON ddl_command_end
    WHEN TAG IN ('GRANT', 'REVOKE', 'ALTER VIEW', 'CREATE TABLE', 'ALTER TABLE',
                 'ALTER FOREIGN TABLE', 'CREATE INDEX', 'ALTER INDEX', 'DROP INDEX',
                 'CREATE POLICY', 'ALTER POLICY', 'DROP POLICY', 'CREATE TRIGGER', 'ALTER TRIGGER', 'DROP TRIGGER')
    EXECUTE FUNCTION coldfront._on_relation_ddl();
