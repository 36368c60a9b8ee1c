-- Keeps the configuration and the cutoffs of tiered tables consistent with the registry.

-- Dumped tables use triggers instead of foreign keys, because pg_restore may load them in any order and in parallel.

-- Updates the configuration when a relation is renamed.
CREATE OR REPLACE FUNCTION coldfront._follow_rename() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    UPDATE coldfront.partition_config SET schema_name = NEW.schema_name, table_name = NEW.table_name
     WHERE schema_name = OLD.schema_name AND table_name = OLD.table_name;
    UPDATE coldfront.archive_watermark SET schema_name = NEW.schema_name, table_name = NEW.table_name
     WHERE schema_name = OLD.schema_name AND table_name = OLD.table_name;
    UPDATE coldfront.maintenance_config SET schema_name = NEW.schema_name, table_name = NEW.table_name
     WHERE schema_name = OLD.schema_name AND table_name = OLD.table_name;
    UPDATE coldfront.vector_config SET schema_name = NEW.schema_name, table_name = NEW.table_name
     WHERE schema_name = OLD.schema_name AND table_name = OLD.table_name;
    RETURN NULL;
END
$$;
CREATE OR REPLACE TRIGGER follow_rename AFTER UPDATE OF schema_name, table_name ON coldfront.tiered_views
    FOR EACH ROW EXECUTE FUNCTION coldfront._follow_rename();

-- Deletes the state of a relation's cold tier when its registry row is deleted.
CREATE OR REPLACE FUNCTION coldfront._follow_drop() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    DELETE FROM coldfront.lake_token WHERE iceberg_table = OLD.iceberg_table;
    DELETE FROM coldfront.lake_row_count WHERE iceberg_table = OLD.iceberg_table;
    DELETE FROM coldfront.partition_config
     WHERE schema_name = OLD.schema_name AND table_name = OLD.table_name AND time_column IS NOT NULL;
    DELETE FROM coldfront.archive_watermark WHERE schema_name = OLD.schema_name AND table_name = OLD.table_name;
    DELETE FROM coldfront.maintenance_config WHERE schema_name = OLD.schema_name AND table_name = OLD.table_name;
    DELETE FROM coldfront.vector_config WHERE schema_name = OLD.schema_name AND table_name = OLD.table_name;
    RETURN NULL;
END
$$;
CREATE OR REPLACE TRIGGER follow_drop AFTER DELETE ON coldfront.tiered_views
    FOR EACH ROW EXECUTE FUNCTION coldfront._follow_drop();
