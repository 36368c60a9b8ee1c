-- offload() publishes tables that nobody has named, and moves them between locations. At its locations, the choices in
-- "types" therefore outlast a publication, and pass to the next one with the same name or the same relation. An
-- omission wins over any other choice. Elsewhere, they only follow a table to another name at the same location.

-- Such a location is recognized by its form, because a restored dump has the tables, but not their buckets.
CREATE OR REPLACE FUNCTION coldfront._shares_choices(p coldfront.publish_table) RETURNS boolean
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p.is_offloaded OR p.url LIKE '%://%/tables/%';
$$;

-- Returns the relation from which the definition of a published table was taken.
CREATE OR REPLACE FUNCTION coldfront._defining_relation(p coldfront.publish_table) RETURNS oid
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT (p.state #>> '{definition,relation}')::oid;
$$;

CREATE OR REPLACE FUNCTION coldfront._keep_choices() RETURNS trigger
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF OLD.choices = '{}' OR OLD.is_ended OR NOT coldfront._shares_choices(OLD) THEN
        RETURN NULL;
    ELSIF TG_OP = 'DELETE' OR NEW.is_ended THEN
        INSERT INTO coldfront.kept_choices (schema_name, table_name, relations, choices, state)
        VALUES (OLD.schema_name, OLD.table_name,
                OLD.relations || coldfront._defining_relation(OLD) || coldfront._published_relation(OLD)::oid,
                OLD.choices, jsonb_build_object('definition', OLD.state -> 'definition'));
    -- Another table has taken the name. Only the former definition can follow the columns of the replaced one.
    ELSIF coldfront._defining_relation(NEW) IS DISTINCT FROM coldfront._defining_relation(OLD) THEN
        INSERT INTO coldfront.kept_choices (schema_name, relations, choices, state)
        SELECT OLD.schema_name, ARRAY[c.oid], OLD.choices, jsonb_build_object('definition', OLD.state -> 'definition')
          FROM pg_class AS c WHERE c.oid = coldfront._defining_relation(OLD);
    END IF;
    RETURN NULL;
END
$$;
CREATE OR REPLACE TRIGGER keep_choices AFTER UPDATE OF is_ended, state OR DELETE ON coldfront.publish_table
    FOR EACH ROW EXECUTE FUNCTION coldfront._keep_choices();
ALTER TABLE coldfront.publish_table ENABLE ALWAYS TRIGGER keep_choices;

-- Returns the choices that have been kept for a table, or NULL. With p_with_current, they include those of the
-- publications that have not ended, and have its name, a parent's name, or its rows. p is the publication that is to
-- get them, or NULL for any of offload().
CREATE OR REPLACE FUNCTION coldfront._choices_for(p_table regclass, p_with_current boolean,
                                                  p coldfront.publish_table DEFAULT NULL)
    RETURNS jsonb LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_object_agg(e.key, e.value ORDER BY e.value = 'null')
      FROM (SELECT jsonb_populate_record(NULL::coldfront.publish_table, to_jsonb(k))
              FROM coldfront.kept_choices AS k, pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace
             WHERE c.oid = p_table AND coldfront._shares_choices(p) IS NOT FALSE
               AND ((k.schema_name, k.table_name) = (n.nspname, c.relname) OR c.oid = ANY (k.relations))
            UNION ALL
            SELECT t FROM coldfront.publish_table AS t
             WHERE p_with_current AND NOT t.is_ended AND t.choices <> '{}'
               AND (t.url = p.url AND t.id <> p.id
                    OR coldfront._shares_choices(t) AND coldfront._shares_choices(p) IS NOT FALSE)
               AND (p_table::oid = ANY (t.relations || coldfront._defining_relation(t))
                    OR coldfront._published_relation(t) IN (SELECT coldfront._with_ancestors(p_table)))) AS f (former),
           jsonb_each(coldfront._present_choices(f.former, coldfront._defining_relation(f.former))) AS e;
$$;

-- Adds those choices to a published table. It takes them only once, so that "default" can undo them.
CREATE OR REPLACE FUNCTION coldfront._inherit_choices(p_id bigint, p_is_new boolean) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v         coldfront.publish_table := (SELECT t FROM coldfront.publish_table AS t WHERE id = p_id);
    v_table   oid := coldfront._published_relation(v);
    v_choices jsonb;
    v_column  pg_attribute;
BEGIN
    IF v_table IS NOT NULL THEN
        v_choices := coldfront._choices_for(v_table,
                                            p_is_new OR coldfront._defining_relation(v) IS DISTINCT FROM v_table, v);
    END IF;
    IF v_choices IS NULL THEN
        RETURN;
    END IF;
    v.choices := coldfront._present_choices(v, v_table);
    SELECT jsonb_object_agg(key, value ORDER BY value = 'null') INTO v_choices
      FROM (SELECT * FROM jsonb_each(v.choices || v_choices)
            UNION ALL
            SELECT * FROM jsonb_each(v.choices) WHERE value = 'null') AS e;
    FOR v_column IN SELECT * FROM pg_attribute
                     WHERE attrelid = v_table AND attnum > 0 AND NOT attisdropped AND v_choices ? attname::text LOOP
        v.state := coldfront._note_column(v.state, v_column, false);
    END LOOP;
    UPDATE coldfront.publish_table SET (choices, state) = (v_choices, v.state) WHERE id = p_id;
    UPDATE coldfront.kept_choices AS k
       SET relations = array_remove(k.relations, v_table),
           table_name = CASE WHEN (k.schema_name, k.table_name) <> (v.schema_name, v.table_name) THEN k.table_name END
     WHERE ((k.schema_name, k.table_name) = (v.schema_name, v.table_name) OR v_table = ANY (k.relations))
       AND coldfront._shares_choices(v);
    DELETE FROM coldfront.kept_choices AS k
     WHERE k.table_name IS NULL AND NOT EXISTS (SELECT FROM pg_class WHERE oid = ANY (k.relations));
END
$$;

-- A name that is already published can pass to a table that has choices of its own.
CREATE OR REPLACE FUNCTION coldfront._follow_choices(p_url text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._inherit_choices(id, false) FROM coldfront.publish_table AS t
     WHERE url = p_url AND NOT is_ended
       AND (coldfront._shares_choices(t) OR coldfront._defining_relation(t) <> coldfront._published_relation(t))
     ORDER BY id;
$$;

-- Omits the columns that publication.json of a former publisher omits. The dump of an owner has no choices, and a
-- backup or a standby can lack the last ones.
CREATE OR REPLACE FUNCTION coldfront._keep_former_omissions(p_url text, p_found jsonb) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v record;
BEGIN
    FOR v IN SELECT t.id, a AS attribute
               FROM coldfront.publish_table AS t JOIN pg_attribute AS a ON attrelid = coldfront._published_relation(t)
              WHERE url = p_url AND NOT is_ended AND attnum > 0 AND NOT attisdropped
                AND p_found -> 'omitted_columns' -> coldfront._published_name(t) ? coldfront._column_digest(attname)
    LOOP
        UPDATE coldfront.publish_table AS t
           SET choices = coldfront._present_choices(t, (v.attribute).attrelid)
                         || jsonb_build_object((v.attribute).attname, NULL),
               state = coldfront._note_column(state, v.attribute, false)
         WHERE id = v.id;
    END LOOP;
END
$$;
