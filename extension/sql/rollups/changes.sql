-- Tells rollups about the changes that do not pass through the access method.

-- The condition of the triggers on heap tables, which alone can pass arguments. It returns false.
CREATE OR REPLACE FUNCTION coldfront._note_row() RETURNS boolean
    LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_note_row';

-- Notes that any row of an Iceberg table may change in this transaction. NULL stands for all tables.
CREATE OR REPLACE FUNCTION coldfront._invalidate_rollups(p_ref text) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', '_invalidate_rollups_wrapper';

CREATE OR REPLACE FUNCTION coldfront._note_catalog_commit(p_ref text, p_before text, p_after text) RETURNS void
    LANGUAGE c AS 'MODULE_PATHNAME', '_note_catalog_commit_wrapper';

-- Other programs commit to the embedded lake in a transaction of this database, which can log their changes.
CREATE OR REPLACE FUNCTION coldfront._on_catalog_commit() RETURNS trigger
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT coldfront._is_publishing() THEN
        PERFORM coldfront._note_catalog_commit(coldfront._table_ref(namespace, name), min(before), min(after))
           FROM (VALUES (OLD.catalog_name, OLD.table_namespace, OLD.table_name, OLD.metadata_location, NULL),
                        (NEW.catalog_name, NEW.table_namespace, NEW.table_name, NULL, NEW.metadata_location))
                AS r (catalog, namespace, name, before, after)
          WHERE catalog = 'ice'
          GROUP BY namespace, name;
    END IF;
    RETURN NULL;
END
$$;
CREATE OR REPLACE TRIGGER note_for_rollups AFTER INSERT OR UPDATE OR DELETE ON coldfront_catalog.iceberg_tables
    FOR EACH ROW EXECUTE FUNCTION coldfront._on_catalog_commit();
ALTER TABLE coldfront_catalog.iceberg_tables ENABLE ALWAYS TRIGGER note_for_rollups;
