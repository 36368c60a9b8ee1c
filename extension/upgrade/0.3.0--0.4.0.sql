-- These statements adapt the objects of 0.3.0. The installation script of 0.4.0 runs after them.

DROP FUNCTION IF EXISTS coldfront._before_detach(regclass);
DROP FUNCTION IF EXISTS coldfront._token_option, coldfront._new_table_options, coldfront._nested_type,
    coldfront._lake_definition, coldfront._partition_clause, coldfront._is_stored_as, coldfront._add_lake_column,
    coldfront._alter_foreign_columns(regclass, regclass, name[]);

-- An update from an older release has just changed the registry, and a table with pending trigger events
-- cannot be altered.
SET CONSTRAINTS coldfront.publish_relation IMMEDIATE;
SET CONSTRAINTS coldfront.publish_relation DEFERRED;
