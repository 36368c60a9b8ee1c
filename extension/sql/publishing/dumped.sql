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

-- Returns one row, or none, with the choices of publishing/kept_choices.sql under each name that can inherit them. It
-- includes those of the current publications, because a dump leaves out one whose table has been renamed or dropped.
CREATE OR REPLACE FUNCTION coldfront._dumped_choices() RETURNS SETOF jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object('kept_choices', jsonb_agg(DISTINCT jsonb_build_object(
               'schema_name', heir.schema_name, 'table_name', heir.table_name,
               'choices', coldfront._present_choices(f.former, coldfront._defining_relation(f.former)))))
      FROM (SELECT jsonb_populate_record(NULL::coldfront.publish_table, to_jsonb(k)), k.relations
              FROM coldfront.kept_choices AS k
            UNION ALL
            SELECT t, t.relations || coldfront._defining_relation(t) FROM coldfront.publish_table AS t
             WHERE NOT t.is_ended AND t.choices <> '{}' AND coldfront._shares_choices(t)) AS f (former, relations),
           LATERAL (SELECT (f.former).schema_name, (f.former).table_name
                    UNION ALL
                    SELECT n.nspname, c.relname FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace
                     WHERE c.oid = ANY (f.relations)) AS heir (schema_name, table_name)
     WHERE heir.table_name IS NOT NULL HAVING count(*) > 0;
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
                   'ignores_policies', ignores_policies, 'had_policies', had_policies, 'is_unnamed', owner IS NULL,
                   'role', pg_get_userbyid(relowner)) ORDER BY id))
      FROM coldfront.publish_location AS l JOIN coldfront.publish_table AS t USING (url)
      JOIN pg_namespace AS n ON nspname = schema_name
      JOIN pg_class AS c ON (relnamespace, relname) = (n.oid, table_name) AND relowner = coalesce(owner, relowner)
     WHERE NOT l.is_ended AND NOT t.is_ended GROUP BY l.url
    UNION ALL
    SELECT coldfront._dumped_choices() ORDER BY 1;
$$;

-- Only a superuser is trusted with a row, because a take-over does not check again who may read its tables.
CREATE OR REPLACE FUNCTION coldfront._restore_location() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_url        text := NEW.location ->> 'url';
    v_is_trusted boolean := (SELECT rolsuper FROM pg_roles WHERE rolname = current_user);
BEGIN
    IF NEW.location ? 'kept_choices' AND v_is_trusted THEN
        INSERT INTO coldfront.kept_choices (schema_name, table_name, relations, choices, state)
        SELECT t.schema_name, t.table_name, array_remove(ARRAY[c.oid], NULL), t.choices,
               coldfront._restored_state(to_jsonb(ARRAY(SELECT jsonb_object_keys(t.choices))), c.oid)
          FROM jsonb_populate_recordset(NULL::coldfront.publish_table, NEW.location -> 'kept_choices') AS t
          LEFT JOIN pg_class AS c ON c.oid = coldfront._published_relation(t);
        RETURN NULL;
    ELSIF NEW.location ? 'kept_choices' THEN
        RAISE WARNING 'coldfront: the choices in "types" are not restored, because that needs a superuser'
            USING HINT = 'Restore the dump as a superuser, or coldfront.offload() will publish the omitted columns.';
        RETURN NULL;
    ELSIF NOT v_is_trusted THEN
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
                                             had_policies, is_offloaded, state, owner)
        SELECT v_url, schema_name, table_name, justify_hours(every), choices, ignores_policies, had_policies,
               is_offloaded, coldfront._restored_state(dumped -> 'columns', c.oid),
               CASE WHEN dumped -> 'is_unnamed' = 'false' THEN coalesce(
                   relowner, (SELECT oid FROM pg_roles WHERE rolname IN (dumped ->> 'role', current_user)
                               ORDER BY rolname = current_user LIMIT 1)) END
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
