-- Carries the locations and their tables through a dump. The restored database has them as a restored backup does: it
-- publishes nothing until a take-over, and check() says so. A move by dump would otherwise leave readers on the last
-- refresh of the former server without a word. What has been exported stays behind.

-- Returns the state that a restored table begins with, so that its choices follow a rename before the take-over.
-- p_table is NULL for a materialized view that does not exist yet, whose columns will be numbered in this order.
CREATE OR REPLACE FUNCTION coldfront._restored_state(p_names jsonb, p_table oid) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object('leaves', '[]'::jsonb, 'merges', '[]'::jsonb, 'definition', jsonb_build_object(
               'relation', coalesce(p_table, 0)::bigint,
               'columns', jsonb_agg(jsonb_build_object('number', coalesce(attnum, number), 'name', name))))
      FROM jsonb_array_elements_text(p_names) WITH ORDINALITY AS c (name, number)
      LEFT JOIN pg_attribute ON attrelid = p_table AND attname = name
     WHERE p_table IS NULL OR attnum IS NOT NULL HAVING count(*) > 0;
$$;

-- A table that has passed to another owner is left out, because its restore would renew the consent. This runs as
-- its owner, because pg_read_all_data does not cover the state.
CREATE OR REPLACE FUNCTION coldfront._dumped_locations() RETURNS SETOF jsonb
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
               'url', url, 'allows_owners', allows_owners, 'named_in', named_in, 'database_name', database_name,
               'tables', jsonb_agg(jsonb_build_object(
                   'schema_name', schema_name, 'table_name', table_name, 'every', extract(epoch FROM every),
                   'choices', coldfront._present_choices(t, c.oid), 'is_offloaded', is_offloaded,
                   'columns', ARRAY(SELECT attname FROM pg_attribute WHERE attrelid = c.oid AND attnum > 0
                                       AND NOT attisdropped AND choices <> '{}' ORDER BY attnum),
                   'ignores_policies', ignores_policies, 'role', pg_get_userbyid(relowner)) ORDER BY id))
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
        -- A dump creates some materialized views only after the rows. Theirs is then the dumped owner, or the restorer.
        INSERT INTO coldfront.publish_table (url, schema_name, table_name, every, choices, ignores_policies,
                                             is_offloaded, state, owner)
        SELECT v_url, schema_name, table_name, justify_hours(every), choices, ignores_policies, is_offloaded,
               coldfront._restored_state(dumped -> 'columns', c.oid),
               coalesce(relowner, (SELECT oid FROM pg_roles WHERE rolname IN (dumped ->> 'role', current_user)
                                    ORDER BY rolname = current_user LIMIT 1))
          FROM jsonb_array_elements(NEW.location -> 'tables') AS dumped
         CROSS JOIN jsonb_populate_record(NULL::coldfront.publish_table, dumped) AS t
          LEFT JOIN pg_class AS c ON c.oid = coldfront._published_relation(t);
    END IF;
    RETURN NULL;
END
$$;
CREATE OR REPLACE TRIGGER restore BEFORE INSERT ON coldfront.dumped_location
    FOR EACH ROW EXECUTE FUNCTION coldfront._restore_location();
ALTER TABLE coldfront.dumped_location ENABLE ALWAYS TRIGGER restore;
