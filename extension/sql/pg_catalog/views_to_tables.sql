-- Turns a view into a table. It keeps its OID, and with it its privileges, comments, row type and dependent objects.
-- The takeover of a lost server's cold rows needs this, and so does legacy/.

-- Describes something that a view has and a table cannot have, or returns NULL.
CREATE OR REPLACE FUNCTION coldfront._feature_of_view(p_view regclass) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT format('the trigger %I', tgname) FROM pg_trigger WHERE tgrelid = p_view
    UNION ALL
    -- Earlier releases gave a view without columns the second of these rules.
    SELECT format('the rule %I', rulename) FROM pg_rewrite
     WHERE ev_class = p_view AND rulename NOT IN ('_RETURN', 'empty_rows')
    UNION ALL
    SELECT 'the option ' || option_name FROM pg_class, pg_options_to_table(reloptions)
     WHERE oid = p_view AND option_name = 'security_invoker' AND option_value::boolean
     ORDER BY 1 LIMIT 1;
$$;

CREATE OR REPLACE FUNCTION coldfront._release_relation(p_relation oid) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_release_relation_wrapper';

-- Gives a relation without storage the kind and the empty file of p_model. The model becomes a view, so that only one
-- relation removes that file. The file is named after the model, so the table must be rewritten.
CREATE OR REPLACE FUNCTION coldfront._take_storage(p_relation regclass, p_model regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._release_relation(p_relation), coldfront._release_relation(p_model);
    UPDATE pg_class AS c
       SET (relkind, relam, relfilenode, reltablespace, relfrozenxid, relminmxid, relreplident, relhasrules, reloptions)
           = (CASE c.oid WHEN p_model THEN 'v' ELSE m.relkind END, m.relam, m.relfilenode, m.reltablespace,
              m.relfrozenxid, m.relminmxid, m.relreplident, false, NULL)
      FROM pg_class AS m
     WHERE (c.oid, m.oid) IN ((p_relation::oid, p_model::oid), (p_model::oid, p_relation::oid));
$$;

-- Makes a view an empty heap table with the defaults and generated columns of p_model, which has the same
-- column numbers.
CREATE OR REPLACE FUNCTION coldfront._view_to_heap(p_view regclass, p_model regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_fields text := (SELECT string_agg(quote_ident(attname), ', ')
                        FROM pg_attribute
                       WHERE attrelid = 'pg_attribute'::regclass AND attnum > 0
                         AND attname NOT IN ('attrelid', 'attmissingval'));
BEGIN
    -- These queries would miss what other transactions have added to the view since an earlier snapshot.
    IF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE EXCEPTION 'coldfront: cannot turn the view % into a table at this isolation level', p_view
            USING ERRCODE = '0A000', HINT = 'Use READ COMMITTED.';
    END IF;
    WITH rules AS (DELETE FROM pg_rewrite WHERE ev_class = p_view RETURNING oid)
    DELETE FROM pg_depend USING rules WHERE (classid, objid) = ('pg_rewrite'::regclass, rules.oid);
    EXECUTE format('INSERT INTO pg_attribute (attrelid, %1$s) SELECT $1, %1$s FROM pg_attribute '
                   'WHERE attrelid = $2 AND attnum < 0',
                   v_fields)
      USING p_view, p_model;
    -- The view's own defaults have always taken precedence.
    WITH moved AS (UPDATE pg_attrdef SET adrelid = p_view
                    WHERE adrelid = p_model AND adnum NOT IN (SELECT adnum FROM pg_attrdef WHERE adrelid = p_view)
                   RETURNING oid, adnum),
         ties AS (UPDATE pg_depend SET refobjid = p_view FROM moved
                   WHERE (classid, objid, refclassid, refobjid)
                         = ('pg_attrdef'::regclass, moved.oid, 'pg_class'::regclass, p_model))
    UPDATE pg_attribute AS a
       SET (atthasdef, attgenerated, attndims)
           = (a.attrelid = p_view AND (a.atthasdef OR m.atthasdef),
              CASE WHEN a.attrelid = p_view THEN m.attgenerated ELSE '' END, m.attndims)
      FROM pg_attribute AS m
     WHERE m.attrelid = p_model AND m.attnum = a.attnum AND a.attnum > 0
       AND (a.attrelid = p_view OR (a.attrelid = p_model AND a.attnum IN (SELECT adnum FROM moved)));
    PERFORM coldfront._take_storage(p_view, p_model);
END
$$;

-- Makes a view an empty real table. It gets the defaults and generated columns of p_like, whose columns it must have.
CREATE OR REPLACE FUNCTION coldfront._view_to_table(p_view regclass, p_like regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp SET default_tablespace = '' AS $$
DECLARE
    v_model text := coldfront._cold_name('coldfront_' || p_view::oid);
BEGIN
    PERFORM coldfront._unguarded(p_view, format(
        'CREATE TABLE %s (LIKE %s INCLUDING DEFAULTS INCLUDING GENERATED) USING heap', v_model, p_like));
    PERFORM coldfront._view_to_heap(p_view, v_model::regclass);
    -- The table has no key, and a publication of all tables would refuse its updates.
    PERFORM coldfront._unguarded(p_view, format(
        'ALTER TABLE %s REPLICA IDENTITY FULL, SET ACCESS METHOD iceberg; DROP VIEW %s', p_view, v_model));
    PERFORM coldfront._set_has_cold_rows(p_view);
END
$$;
