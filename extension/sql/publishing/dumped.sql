-- Carries the locations and their tables through a dump. The restored database has them as a restored backup does: it
-- publishes nothing until a take-over, and check() says so. A move by dump would otherwise leave readers on the last
-- refresh of the former server without a word. What has been exported stays behind.

-- Returns the choices of a table, with the omissions also under the names that their columns have got since its last
-- step. The restored table has other column numbers, and so could not follow them.
CREATE OR REPLACE FUNCTION coldfront._dumped_choices(p coldfront.publish_table, p_table oid) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p.choices || coalesce(jsonb_object_agg(attname, NULL::text), '{}')
      FROM jsonb_to_recordset(p.state #> '{definition,columns}') AS c (number smallint, name text)
      JOIN pg_attribute ON (attrelid, attnum) = (p_table, number) AND NOT attisdropped
     WHERE p.choices -> c.name = 'null' AND (p.state #>> '{definition,relation}')::oid = p_table;
$$;

-- A table that has passed to another owner is left out, because its restore would renew the consent.
CREATE OR REPLACE FUNCTION coldfront._dumped_locations() RETURNS SETOF jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
               'url', url, 'allows_owners', allows_owners, 'named_in', named_in, 'database_name', database_name,
               'tables', jsonb_agg(jsonb_build_object(
                   'schema_name', schema_name, 'table_name', table_name, 'every', extract(epoch FROM every),
                   'choices', coldfront._dumped_choices(t, c.oid), 'ignores_policies', ignores_policies,
                   'is_offloaded', is_offloaded) ORDER BY id))
      FROM coldfront.publish_location AS l JOIN coldfront.publish_table AS t USING (url)
      JOIN pg_namespace AS n ON nspname = schema_name
      JOIN pg_class AS c ON (relnamespace, relname) = (n.oid, table_name) AND relowner = coalesce(owner, relowner)
     WHERE NOT l.is_ended AND NOT t.is_ended GROUP BY l.url ORDER BY l.url;
$$;

-- Only a superuser is trusted with a row, because a take-over does not check again who may read its tables.
CREATE OR REPLACE FUNCTION coldfront._restore_location() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_url text := NEW.location ->> 'url';
BEGIN
    IF NOT (SELECT rolsuper FROM pg_roles WHERE rolname = current_user) THEN
        RAISE WARNING 'coldfront: the publication at % is not restored, because that needs a superuser', v_url
            USING HINT = 'If this database replaces the dumped one, name its tables in coldfront.publish(), with '
                         'take_over => true.';
        RETURN NULL;
    END IF;
    PERFORM coldfront._lock_location(v_url);
    INSERT INTO coldfront.publish_location (url, allows_owners, named_on, named_in, database_name)
    SELECT url, allows_owners, 'unknown', named_in, database_name
      FROM jsonb_populate_record(NULL::coldfront.publish_location, NEW.location) ON CONFLICT DO NOTHING;
    IF FOUND THEN
        INSERT INTO coldfront.publish_table (url, schema_name, table_name, every, choices, ignores_policies,
                                             is_offloaded, owner)
        SELECT v_url, schema_name, table_name, justify_hours(every), choices, ignores_policies, is_offloaded, relowner
          FROM jsonb_populate_recordset(NULL::coldfront.publish_table, NEW.location -> 'tables') AS t
          JOIN pg_class AS c ON c.oid = coldfront._published_relation(t);
    END IF;
    RETURN NULL;
END
$$;
CREATE OR REPLACE TRIGGER restore BEFORE INSERT ON coldfront.dumped_location
    FOR EACH ROW EXECUTE FUNCTION coldfront._restore_location();
ALTER TABLE coldfront.dumped_location ENABLE ALWAYS TRIGGER restore;
