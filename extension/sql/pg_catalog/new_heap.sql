-- Gives a table the files of the heap that its first pass has written. See tiering/rows/first_pass_steps.sql.

-- Makes PostgreSQL drop one relation with another.
CREATE OR REPLACE FUNCTION coldfront._drop_with(p_relation regclass, p_other regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO pg_depend VALUES ('pg_class'::regclass, p_relation, 0, 'pg_class'::regclass, p_other, 0, 'a');
$$;

-- Keeps the copy of a heap or an index from obstructing the drop of a type or a function that the original no longer
-- uses. The column or the index goes with it instead.
CREATE OR REPLACE FUNCTION coldfront._yield_to_drops(p_relation regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE pg_depend SET deptype = 'a'
     WHERE (classid, objid, deptype) = ('pg_class'::regclass, p_relation, 'n')
       AND refclassid <> 'pg_namespace'::regclass;
$$;

-- See extension/src/ddl/guard/storage_exchange.rs.
CREATE OR REPLACE FUNCTION coldfront._allow_exchange(p_table oid) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_allow_exchange_wrapper';

-- Exchanges the files of two heaps or two indexes, with the statistics and the horizons that describe them. The caller
-- has locked the table exclusively. The pointers to large values name their TOAST table, so that is exchanged whole.
CREATE OR REPLACE FUNCTION coldfront._exchange_files(p_relation regclass, p_new regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_toasts oid[] := ARRAY[(SELECT reltoastrelid FROM pg_class WHERE oid = p_relation),
                            (SELECT reltoastrelid FROM pg_class WHERE oid = p_new)];
BEGIN
    PERFORM coldfront._allow_exchange(p_relation), coldfront._allow_exchange(p_new);
    UPDATE pg_class AS c
       SET (relfilenode, reltablespace, relpages, reltuples, relallvisible, relfrozenxid, relminmxid, reltoastrelid)
           = (o.relfilenode, o.reltablespace, o.relpages, o.reltuples, o.relallvisible, o.relfrozenxid, o.relminmxid,
              o.reltoastrelid)
      FROM pg_class AS o
     WHERE (c.oid, o.oid) IN ((p_relation, p_new), (p_new, p_relation));
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: the first pass has no new files for %', p_relation
            USING ERRCODE = 'XX001', HINT = 'No row was changed. The first pass begins again.';
    END IF;
    UPDATE pg_depend SET refobjid = CASE objid WHEN v_toasts[1] THEN p_new ELSE p_relation END
     WHERE classid = 'pg_class'::regclass AND objid = ANY (v_toasts) AND deptype = 'i';
    -- A TOAST table and its index are named after their table, so the former ones make way first.
    UPDATE pg_class SET relname = 'pg_toast_former_' || oid
     WHERE oid = v_toasts[1] OR oid IN (SELECT indexrelid FROM pg_index WHERE indrelid = v_toasts[1]);
    UPDATE pg_class
       SET relname = 'pg_toast_' || p_relation::oid || CASE relkind WHEN 'i' THEN '_index' ELSE '' END,
           reloptions = (SELECT f.reloptions FROM pg_class AS f WHERE f.oid = v_toasts[1] AND pg_class.relkind = 't')
     WHERE oid = v_toasts[2] OR oid IN (SELECT indexrelid FROM pg_index WHERE indrelid = v_toasts[2] AND indisvalid);
END
$$;
