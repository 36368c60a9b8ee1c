-- Converts a tiered table of release 0.2.0, which is a view over its hot table and its foreign table. The view keeps
-- its OID and becomes the parent of the hot table. See legacy/conversion.sql and tiering/partitions/tier_tree.sql.

-- The dumps of that release have triggers with these functions, which enforced foreign keys. Until the conversion drops
-- them, they raise an error.
CREATE OR REPLACE FUNCTION coldfront._need_parents() RETURNS trigger
    LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_need_parents';
CREATE OR REPLACE FUNCTION coldfront._parents_deleted() RETURNS trigger
    LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_need_parents';
CREATE OR REPLACE FUNCTION coldfront._parent_updated() RETURNS trigger
    LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_need_parents';
CREATE OR REPLACE FUNCTION coldfront._refuse_parent_truncate() RETURNS trigger
    LANGUAGE c AS 'MODULE_PATHNAME', 'coldfront_need_parents';

-- Drops those triggers, except on the tables to which a remaining view refers.
CREATE OR REPLACE FUNCTION coldfront._drop_former_triggers() RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._unguarded(tgrelid, format('DROP TRIGGER %I ON %s', tgname, tgrelid::regclass))
      FROM pg_trigger JOIN pg_proc AS f ON f.oid = tgfoid
     WHERE f.pronamespace = 'coldfront'::regnamespace AND f.prosrc = 'coldfront_need_parents'
       AND NOT EXISTS (SELECT FROM coldfront.tiered_views AS v, pg_constraint
                        WHERE CASE WHEN coldfront._awaits_conversion(v) AND NOT v.is_iceberg_only
                                   THEN conrelid = coldfront._hot_table(v.schema_name, v.table_name) END
                          AND confrelid = tgrelid);
$$;

-- The view did not show the rows of the hot table that lie below the cutoff, and its new bounds do not admit them.
CREATE OR REPLACE FUNCTION coldfront._set_stranded_rows_aside(p_entry coldfront.tiered_views, p_hot regclass)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_rows  text := format('FROM %s WHERE %s OR %I IS NULL', p_hot, coldfront._is_cold_row(coldfront._view_of(p_entry)),
                           (coldfront._range_key(p_hot)).key_column);
    v_aside regclass;
BEGIN
    IF coldfront._as_owner(p_hot, format('SELECT %s LIMIT 1', v_rows)) > 0 THEN
        v_aside := coldfront._new_tier(
            p_hot, coldfront._unused_name(p_entry.schema_name, left(p_entry.table_name, 12) || '_stranded'),
            'USING heap');
        PERFORM coldfront._leave_extension(v_aside);
        RAISE WARNING 'coldfront: % rows of % that were below the cutoff, and therefore invisible, were moved to %',
            coldfront._as_owner(
                p_hot,
                format(
                    'WITH moved AS (DELETE %s RETURNING *) INSERT INTO %s (%s) SELECT %3$s FROM moved', v_rows, v_aside,
                    (SELECT string_agg(quote_ident(name), ', ') FROM coldfront._columns(p_hot) WHERE NOT generated))),
            p_hot, v_aside
            USING HINT = format('Insert those that are wanted into %s, then drop that table.',
                                coldfront._view_of(p_entry));
    END IF;
END
$$;

-- Gives a table the identity and serial columns of its future partition.
CREATE OR REPLACE FUNCTION coldfront._lift_sequences(p_hot regclass, p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_item record;
BEGIN
    FOR v_item IN SELECT s.oid::regclass AS sequence, attname, h.attidentity, t.attnum
                    FROM pg_depend AS d
                    JOIN pg_class AS s ON (d.classid, d.objid, s.relkind) = ('pg_class'::regclass, s.oid, 'S')
                    JOIN pg_attribute AS h
                      ON (d.refclassid, d.refobjid, d.refobjsubid) = ('pg_class'::regclass, h.attrelid, h.attnum)
                    JOIN pg_attribute AS t USING (attname)
                   WHERE (h.attrelid, t.attrelid) = (p_hot, p_table) LOOP
        UPDATE pg_depend SET (refobjid, refobjsubid) = (p_table, v_item.attnum)
         WHERE (classid, objid, refobjid) = ('pg_class'::regclass, v_item.sequence, p_hot);
        UPDATE pg_attribute SET attidentity = CASE attrelid WHEN p_table THEN v_item.attidentity ELSE '' END
         WHERE attrelid IN (p_hot, p_table) AND attname = v_item.attname;
        -- A partition inherits the identity only as of PostgreSQL 17.
        IF v_item.attidentity <> '' AND current_setting('server_version_num')::integer < 170000 THEN
            PERFORM coldfront._ddl(p_hot, format('ALTER TABLE ONLY %s ALTER %I SET DEFAULT nextval(%L)',
                                                 p_hot, v_item.attname, v_item.sequence));
        END IF;
    END LOOP;
END
$$;

-- Returns the new cold partition, which has no delta yet. The DDL guards must be suspended.
CREATE OR REPLACE FUNCTION coldfront._view_to_tiers(p_view regclass, p_scratch name) RETURNS regclass
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry  coldfront.tiered_views := coldfront._entry_of(p_view);
    v_hot    regclass := coldfront._hot_table(v_entry.schema_name, v_entry.table_name);
    v_key    name := (coldfront._range_key(v_hot)).key_column;
    v_model  regclass;
    v_cutoff text;
    v_links  pg_inherits[];
BEGIN
    PERFORM coldfront._ddl(v_hot, format('LOCK TABLE %s IN ACCESS EXCLUSIVE MODE', v_hot));
    SELECT cutoff INTO STRICT v_cutoff FROM coldfront.archive_watermark
     WHERE (schema_name, table_name) = (v_entry.schema_name, v_entry.table_name);
    PERFORM coldfront._set_stranded_rows_aside(v_entry, v_hot);
    PERFORM coldfront._ddl(v_hot, format(
        'CREATE TABLE %s (LIKE %s INCLUDING DEFAULTS INCLUDING GENERATED) PARTITION BY RANGE (%I)',
        coldfront._cold_name(p_scratch), v_hot, v_key));
    v_model := coldfront._cold_name(p_scratch);
    DELETE FROM pg_partitioned_table WHERE partrelid = v_model;
    PERFORM coldfront._view_to_heap(p_view, v_model);
    PERFORM coldfront._set_partition_key(p_view, v_key, NULL);
    PERFORM coldfront._ddl(v_hot, format('DROP VIEW %s', v_model));
    PERFORM coldfront._unguarded(v_hot, format('ALTER TABLE %s ALTER %I SET NOT NULL', p_view, name))
       FROM coldfront._columns(v_hot)
      WHERE not_null;
    PERFORM coldfront._copy_not_null_names(v_hot, p_view), coldfront._lift_sequences(v_hot, p_view),
            coldfront._drop_former_triggers();
    v_links := coldfront._hide_partitions(v_hot);
    PERFORM coldfront._attach_hot_table(p_view, v_hot, v_cutoff);
    PERFORM coldfront._lift_definition(v_hot, p_view);
    PERFORM coldfront._show_partitions(v_links, v_hot);
    PERFORM coldfront._redirect_partman(v_entry.schema_name, v_entry.table_name, v_entry.hot_table);
    RETURN coldfront._add_cold_partition(p_view, v_cutoff);
END
$$;

-- Releases up to 0.6.0 let pg_partman read the DEFAULT partition.
SELECT coldfront._redirect_partman(schema_name, hot_table, hot_table) FROM coldfront.tiered_views
 WHERE hot_table IS NOT NULL;
