-- The saved definition of a dropped table refers to types, functions and operators by name, and their owners can change
-- or replace them. These functions record them at the drop, and verify them before the definition is executed.

-- Returns the owner of a type, function or operator, and a fingerprint that survives a dump and restore. Enum labels
-- are separate, because new labels are harmless.
CREATE OR REPLACE FUNCTION coldfront._describe_dependency(p_class oid, p_object oid)
    RETURNS TABLE (owner name, labels text[], fingerprint text)
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET datestyle = 'ISO, YMD' SET intervalstyle = postgres
    SET timezone = 'UTC' SET extra_float_digits = 3 SET standard_conforming_strings = on SET bytea_output = hex
    SET lc_monetary = 'C' SET quote_all_identifiers = off AS $$
    SELECT pg_get_userbyid(t.typowner),
           ARRAY(SELECT enumlabel::text FROM pg_enum WHERE enumtypid = t.oid ORDER BY enumsortorder),
           concat_ws(' ', CASE t.typtype WHEN 'c' THEN 'composite' WHEN 'd' THEN 'domain' WHEN 'e' THEN 'enum'
                                         WHEN 'r' THEN 'range' WHEN 'm' THEN 'multirange' ELSE t.typinput::text END,
               format_type(nullif(t.typbasetype, 0), t.typtypmod), CASE WHEN t.typnotnull THEN 'NOT NULL' END,
               nullif(t.typelem, 0)::regtype,
               (SELECT concat_ws(' ', rngtypid::regtype, rngsubtype::regtype) FROM pg_range
                 WHERE t.oid IN (rngtypid, rngmultitypid)),
               (SELECT string_agg(d, ' ' ORDER BY d COLLATE "C") FROM pg_constraint, pg_get_constraintdef(oid) AS d
                 WHERE contypid = t.oid AND contype = 'c'),
               (SELECT string_agg(format('%I %s', attname, format_type(atttypid, atttypmod)), ', ' ORDER BY attnum)
                  FROM pg_attribute WHERE attrelid = t.typrelid AND attnum > 0 AND NOT attisdropped),
               (SELECT 'with casts ' || string_agg(d, ', ' ORDER BY d COLLATE "C")
                  FROM pg_cast JOIN pg_proc AS f ON f.oid = castfunc JOIN pg_language AS l ON l.oid = f.prolang,
                       concat(castfunc::regprocedure) AS d
                 WHERE t.oid IN (castsource, casttarget) AND l.lanname NOT IN ('internal', 'c')))
      FROM pg_type AS t WHERE (t.tableoid, t.oid) = (p_class, p_object)
    UNION ALL
    SELECT pg_get_userbyid(f.proowner), '{}',
           -- An update of an extension may replace the bodies of its functions.
           CASE WHEN f.prokind = 'a'
                  OR EXISTS (SELECT FROM pg_depend WHERE (classid, objid, deptype) = (p_class, p_object, 'e'))
                THEN 'RETURNS ' || pg_get_function_result(f.oid) ELSE pg_get_functiondef(f.oid) END
      FROM pg_proc AS f WHERE (f.tableoid, f.oid) = (p_class, p_object)
    UNION ALL
    SELECT pg_get_userbyid(o.oprowner), '{}', o.oprcode::regprocedure::text
      FROM pg_operator AS o WHERE (o.tableoid, o.oid) = (p_class, p_object);
$$;

-- Lists the types, functions and operators that the relations use, directly or indirectly.
CREATE OR REPLACE FUNCTION coldfront._list_dependencies(p_relations oid[]) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET jit = off AS $$
    WITH RECURSIVE used (class, object) AS (
        SELECT tableoid, oid FROM pg_class WHERE oid = ANY (p_relations)
        UNION
        SELECT tableoid, oid FROM pg_attrdef WHERE adrelid = ANY (p_relations)
        UNION
        SELECT tableoid, oid FROM pg_constraint WHERE conrelid = ANY (p_relations)
        UNION
        SELECT 'pg_class'::regclass, indexrelid FROM pg_index WHERE indrelid = ANY (p_relations)
        UNION
        SELECT tableoid, oid FROM pg_policy WHERE polrelid = ANY (p_relations)
        UNION
        SELECT tableoid, oid FROM pg_rewrite WHERE ev_class = ANY (p_relations)
        UNION
        SELECT tableoid, oid FROM pg_trigger WHERE tgrelid = ANY (p_relations)
        UNION
        SELECT d.refclassid, d.refobjid
          FROM used AS u
         CROSS JOIN LATERAL (
                   SELECT u.class, u.object
                   UNION ALL
                   SELECT 'pg_class'::regclass, typrelid FROM pg_type WHERE (tableoid, oid) = (u.class, u.object)
                   UNION ALL
                   SELECT tableoid, oid FROM pg_constraint WHERE u.class = 'pg_type'::regclass AND contypid = u.object)
                    AS part (class, object)
          JOIN pg_depend AS d ON (d.classid, d.objid) = (part.class, part.object)
         WHERE d.refclassid = ANY ('{pg_type,pg_proc,pg_operator}'::regclass[])
           -- A typed table is restored as an ordinary one.
           AND NOT EXISTS (SELECT FROM pg_class AS c
                            WHERE (c.tableoid, c.oid, 0, c.reloftype) = (d.classid, d.objid, d.objsubid, d.refobjid)))
    SELECT coalesce(jsonb_agg(to_jsonb(a) || to_jsonb(d)), '[]')
      FROM used AS u,
           coldfront._describe_dependency(u.class, u.object) AS d,
           pg_identify_object_as_address(u.class, u.object, 0) AS a
     -- The definition itself creates the row types of the relations.
     WHERE NOT EXISTS (SELECT FROM pg_class AS c JOIN pg_type AS t ON t.oid = c.reltype
                        WHERE c.oid = ANY (p_relations) AND u.class = t.tableoid AND u.object IN (t.oid, t.typarray));
$$;

-- Raises an error if one of these dependencies has changed, or has passed to a role that p_caller cannot trust.
-- Renaming a type takes no lock on it, so the function locks catalog rows, which requires its owner's privileges.
CREATE OR REPLACE FUNCTION coldfront._verify_dependencies(p_dependencies jsonb, p_table text, p_caller name)
    RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_saved   record;
    v_address record;
    v_object  record;
    v_now     record;
    v_refusal text;
BEGIN
    FOR v_saved IN SELECT * FROM jsonb_to_recordset(p_dependencies) AS d (type text, object_names text[],
                       object_args text[], owner name, labels text[], fingerprint text) LOOP
        v_address := pg_get_object_address(v_saved.type, v_saved.object_names, v_saved.object_args);
        EXECUTE format('SELECT FROM %s WHERE oid = $1 FOR SHARE', v_address.classid::regclass) USING v_address.objid;
        v_object := pg_identify_object(v_address.classid, v_address.objid, 0);
        PERFORM FROM pg_namespace WHERE oid = v_object.schema::regnamespace FOR SHARE;
        SELECT * INTO v_now FROM coldfront._describe_dependency(v_address.classid, v_address.objid);
        v_refusal := format('coldfront: cannot restore dropped table %s, because', p_table);
        IF v_address <> pg_get_object_address(v_saved.type, v_saved.object_names, v_saved.object_args)
                OR v_now.fingerprint IS DISTINCT FROM v_saved.fingerprint
                OR v_saved.labels <> ARRAY(SELECT l FROM unnest(v_now.labels) AS l WHERE l = ANY (v_saved.labels))
                OR (v_now.owner <> v_saved.owner AND NOT pg_has_role(v_now.owner, p_caller, 'USAGE')) THEN
            RAISE EXCEPTION '% % % has changed', v_refusal, v_object.type, v_object.identity USING ERRCODE = '55000',
                DETAIL = format('At the time of the drop, its owner was %I and its definition was: %s', v_saved.owner,
                                concat_ws(' ', v_saved.fingerprint, nullif(v_saved.labels, '{}'))),
                HINT = 'Restore its previous definition and owner, and try again.';
        END IF;
    END LOOP;
END
$$;

-- Raises an error if a name in the restored definition has found another role's overload, which matches its arguments
-- better. That role would control the table. The user's relation is the first one.
CREATE OR REPLACE FUNCTION coldfront._refuse_new_dependencies(p_saved jsonb, p_restored oid[], p_table text)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_new record;
BEGIN
    SELECT * INTO v_new
      FROM jsonb_to_recordset(coldfront._list_dependencies(p_restored))
           AS d (type text, object_names text[], object_args text[], owner name)
     WHERE NOT p_saved @> jsonb_build_array(to_jsonb(d) - 'owner')
       AND NOT pg_has_role(owner, (SELECT relowner FROM pg_class WHERE oid = p_restored[1]), 'USAGE');
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: cannot restore dropped table %, because it would use % %(%) of role %', p_table,
            v_new.type, array_to_string(v_new.object_names, '.'), array_to_string(v_new.object_args, ', '),
            quote_ident(v_new.owner)
            USING ERRCODE = '55000', DETAIL = 'The table did not use it at the time of the drop.',
                  HINT = 'Rename or drop that object, and try again.';
    END IF;
END
$$;

-- Maps the names of the other relations that foreign keys, policies and rules refer to, to the names of their owners.
CREATE OR REPLACE FUNCTION coldfront._list_named_relations(p_relations oid[]) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp SET quote_all_identifiers = off AS $$
    SELECT jsonb_object_agg(c.oid::regclass::text, pg_get_userbyid(c.relowner))
      FROM (SELECT tableoid, oid FROM pg_constraint WHERE conrelid = ANY (p_relations)
            UNION ALL
            SELECT tableoid, oid FROM pg_policy WHERE polrelid = ANY (p_relations)
            UNION ALL
            SELECT tableoid, oid FROM pg_rewrite WHERE ev_class = ANY (p_relations)) AS part (class, object)
      JOIN pg_depend AS d ON (d.classid, d.objid) = (part.class, part.object)
      JOIN pg_class AS c ON (c.tableoid, c.oid) = (d.refclassid, d.refobjid)
     WHERE c.oid <> ALL (array_remove(p_relations, NULL)) AND c.relkind NOT IN ('i', 'I', 'S');
$$;

-- Raises an error if one of those names now belongs to a third role. That role would control a policy of the restored
-- relations, or would get a foreign key for which it has not granted REFERENCES.
CREATE OR REPLACE FUNCTION coldfront._verify_named_relations(p_saved jsonb, p_restored oid[], p_table text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_saved record;
BEGIN
    SELECT saved.* INTO v_saved
      FROM jsonb_each_text(nullif(p_saved, 'null')) AS saved
      JOIN jsonb_each_text(coldfront._list_named_relations(p_restored)) AS present USING (key)
     WHERE present.value <> saved.value
       AND present.value <> (SELECT pg_get_userbyid(relowner) FROM pg_class WHERE oid = p_restored[1]);
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: cannot restore dropped table %, because relation % has another owner',
            p_table, v_saved.key
            USING ERRCODE = '55000', DETAIL = format('At the time of the drop, its owner was %I.', v_saved.value),
                  HINT = 'If it is the right relation, give it to that role or to the owner of the dropped table, '
                         'and try again.';
    END IF;
END
$$;
