-- Changes to real tables and their parts that ALTER TABLE cannot make, or not without a rewrite or a lock.

-- Other engines need the values of generated columns, so those of a new Iceberg table are stored. That is not possible
-- if the table has rows, or inherits the column. A tiered table, which begins as a heap table, keeps virtual columns.
-- For a column that is added later, see extension/src/ddl/alter_table/virtual_columns.rs.
CREATE OR REPLACE FUNCTION coldfront._check_real_columns(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_virtual name;
BEGIN
    IF NOT EXISTS (SELECT FROM pg_attribute WHERE attrelid = p_table AND attgenerated = 'v')
       OR NOT coldfront._is_real(p_table)
       OR (coldfront._table(coldfront._entry_of(p_table))).kind IN ('by_rows', 'by_partitions') THEN
        RETURN;
    END IF;
    UPDATE pg_attribute SET attgenerated = 's'
     WHERE attrelid = p_table AND attgenerated = 'v' AND attinhcount = 0 AND pg_relation_size(p_table) = 0
       AND coldfront._entry_of(p_table) IS NULL;
    SELECT min(attname) INTO v_virtual FROM pg_attribute
     WHERE attrelid = p_table AND attgenerated = 'v' AND (NOT attislocal OR coldfront._entry_of(p_table) IS NULL);
    IF v_virtual IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: table % cannot have the virtual generated column "%"', p_table, v_virtual
            USING ERRCODE = '0A000', HINT = 'Declare the column as STORED, or use coldfront.tier_table().';
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._switch_access_method(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._request_locks(ARRAY[p_table::oid]);
    -- This changes nothing, but fails if a cursor or a deferred trigger of this session uses the table.
    PERFORM coldfront._ddl(p_table, format('ALTER TABLE %s SET ACCESS METHOD heap', p_table));
    UPDATE pg_class AS c SET relam = m.oid, reloptions = array_append(reloptions, 'has_cold_rows=true')
      FROM pg_am AS m
     WHERE c.oid = p_table AND m.amname = 'iceberg';
    INSERT INTO pg_depend
    SELECT 'pg_class'::regclass, p_table, 0, tableoid, oid, 0, 'n'
      FROM pg_am
     WHERE amname = 'iceberg';
END
$$;

-- Reverses _switch_access_method. The caller has locked the table, whose own storage has all its rows.
CREATE OR REPLACE FUNCTION coldfront._switch_to_heap(p_table regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE pg_class AS c SET relam = m.oid, reloptions = nullif(array_remove(reloptions, 'has_cold_rows=true'), '{}')
      FROM pg_am AS m
     WHERE c.oid = p_table AND m.amname = 'heap';
    DELETE FROM pg_depend WHERE (classid, objid, refclassid) = ('pg_class'::regclass, p_table, 'pg_am'::regclass);
    -- These statistics include cold rows, and nothing would ever replace them.
    DELETE FROM pg_statistic
     WHERE stainherit
       AND starelid = ANY (p_table::oid || ARRAY(SELECT indexrelid FROM pg_index WHERE indrelid = p_table));
    DELETE FROM pg_statistic_ext_data
     WHERE stxdinherit AND stxoid IN (SELECT oid FROM pg_statistic_ext WHERE stxrelid = p_table);
$$;

-- Gives the parts the row security of their table, unless they have policies of their own. That closes them to direct
-- access, and does not affect access through the table. On a foreign table, which ALTER TABLE would reject, it only
-- hides the statistics. A delta has no values, and extension/src/hooks/permissions.rs guards it.
--
-- FORCE does not extend to the tiers of a partitioned table. It does not extend to other partitions either, and the
-- archiver and the validation of foreign keys must see all rows.
--
-- Like GRANT, this takes no locks, so it does not wait for the archiver.
CREATE OR REPLACE FUNCTION coldfront._mirror_row_security(p_table regclass) RETURNS void
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    UPDATE pg_class AS p
       SET relrowsecurity = t.relrowsecurity,
           relforcerowsecurity = CASE p.relkind WHEN 'f' THEN is_forced ELSE p.relforcerowsecurity END
      FROM pg_class AS t, LATERAL (SELECT t.relrowsecurity AND t.relforcerowsecurity AND t.relkind = 'r') f (is_forced)
     WHERE t.oid = p_table AND t.relkind <> 'v' AND p.oid = ANY (ARRAY(SELECT coldfront._parts_of(p_table)::oid))
       AND p.relnamespace <> 'coldfront_delta'::regnamespace
       AND NOT EXISTS (SELECT FROM pg_policy WHERE polrelid = p.oid AND NOT t.relrowsecurity)
       AND (p.relrowsecurity <> t.relrowsecurity OR p.relkind = 'f' AND p.relforcerowsecurity <> is_forced);
$$;

-- Gives a new real table the storage parameter that every real table has. It can change no other relation.
CREATE OR REPLACE FUNCTION coldfront._set_has_cold_rows(p_table regclass) RETURNS void
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    UPDATE pg_class SET reloptions = array_append(reloptions, 'has_cold_rows=true')
     WHERE oid = p_table AND coldfront._is_real(p_table) AND array_position(reloptions, 'has_cold_rows=true') IS NULL;
$$;
