-- Moves the tables of the embedded lake to a copy of their warehouse. The old location is not needed, so it may be
-- gone, or belong to a store with other credentials. unused_files.sql describes what becomes of it.

-- Raises an error, or with p_allow_missing a warning, if a relocated table lacks a file of any snapshot.
CREATE OR REPLACE FUNCTION coldfront._require_complete_copy(p_ref text, p_metadata text, p_allow_missing boolean)
    RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_problem text;
BEGIN
    SELECT format('%s %s %s (%s in total)', kind, path, problem, count(*) OVER ()) INTO v_problem
      FROM coldfront._find_damage(p_ref, p_metadata, NULL) ORDER BY is_current DESC, path LIMIT 1;
    IF FOUND AND p_allow_missing THEN
        RAISE WARNING 'coldfront: table % was relocated, but %', p_ref, v_problem;
    ELSIF FOUND THEN
        RAISE EXCEPTION '%', v_problem USING ERRCODE = '58030';
    END IF;
END
$$;

CREATE OR REPLACE FUNCTION coldfront._prepare_move_target(p_from text, p_to text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    -- A directory that was used before has lost its identity if it was removed, and has now been filled again.
    SELECT coldfront._accept_warehouse()
      FROM coldfront_catalog.iceberg_tables, regexp_replace(metadata_location, '^file:/+', '/') AS path
    HAVING coldfront._warehouse_problem() IS NOT NULL AND NOT bool_or(starts_with(path, p_to || '/'))
       AND bool_or(starts_with(path, p_from || '/')
                   AND coldfront._path_exists(p_to || substr(path, length(p_from) + 1)));
    -- Base backups need short names. The copies get them before any table refers to them, or standbys receive them.
    SELECT coldfront._upkeep('{"task": "shorten_names"}')
     WHERE p_to = coldfront._default_warehouse() AND coldfront._warehouse_is_in_data_directory();
$$;

CREATE OR REPLACE FUNCTION coldfront.relocate_warehouse(p_from text, p_allow_missing boolean DEFAULT false)
    RETURNS bigint
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_from  text := rtrim(regexp_replace(p_from, '^file:/+', '/'), '/');
    v_to    text := coldfront._embedded_warehouse();
    v_table coldfront_catalog.iceberg_tables;
    v_ref   text;
    v_count bigint := 0;
BEGIN
    PERFORM coldfront._reject_on_standby();
    IF v_to IS NULL THEN
        RAISE EXCEPTION 'coldfront: cannot relocate the tables of a REST catalog'
            USING ERRCODE = '0A000', DETAIL = 'The REST protocol cannot change the paths in existing snapshots.',
                  HINT = 'Move the tables to the embedded catalog, relocate them there, '
                         'and register them in the REST catalog again.';
    ELSIF v_from IS NULL OR v_from !~ '^(/|[a-z0-9]+://).' OR v_from = v_to THEN
        RAISE EXCEPTION 'coldfront: p_from must be the absolute path or the URL of the former warehouse'
            USING ERRCODE = '22023', HINT = 'Set coldfront.warehouse to the new location first.';
    ELSIF EXISTS (SELECT FROM coldfront.offload_policy WHERE bucket IS NOT NULL) THEN
        RAISE EXCEPTION 'coldfront: cannot relocate tables whose files are offloaded'
            USING ERRCODE = '55000',
                  HINT = 'Reset coldfront.warehouse, and bring the files back with CALL coldfront.offload(NULL) first.';
    ELSIF current_setting('transaction_isolation') <> 'read committed' THEN
        RAISE EXCEPTION 'coldfront: cannot relocate tables at isolation level REPEATABLE READ or SERIALIZABLE'
            USING ERRCODE = '0A000';
    END IF;
    PERFORM coldfront._await_relocation(), coldfront._lock_relocation();
    -- Sessions that still use the old warehouse must not commit, or add its paths to a delta, during the relocation.
    PERFORM coldfront._lock_relation(to_regclass(coldfront._cold_name(foreign_table)))
       FROM coldfront.tiered_views;
    PERFORM coldfront._prepare_move_target(v_from, v_to);
    FOR v_table IN SELECT t.* FROM coldfront_catalog.iceberg_tables AS t
                    WHERE t.iceberg_type IS DISTINCT FROM 'VIEW'
                      AND coldfront._is_in_former_warehouse(t.metadata_location, v_from)
                      FOR UPDATE LOOP
        v_ref := coldfront._table_ref(v_table.table_namespace, v_table.table_name);
        BEGIN
            PERFORM coldfront._relocate(v_table, v_table.metadata_location, v_from, p_allow_missing);
            PERFORM coldfront._require_complete_copy(v_ref, metadata_location, p_allow_missing)
               FROM coldfront_catalog.iceberg_tables
              WHERE (catalog_name, table_namespace, table_name)
                    = (v_table.catalog_name, v_table.table_namespace, v_table.table_name);
            UPDATE coldfront.damaged_file SET path = v_to || substr(path, length(v_from) + 1)
             WHERE iceberg_table = v_ref AND starts_with(path, v_from || '/');
            v_count := v_count + 1;
        EXCEPTION WHEN io_error THEN
            IF p_allow_missing IS NOT TRUE THEN
                RAISE EXCEPTION 'coldfront: could not relocate table %: %', v_ref, SQLERRM
                    USING ERRCODE = '58030',
                          HINT = format('Copy the remaining files from %s to %s, and try again. '
                                        'If they are lost, pass p_allow_missing => true.',
                                        v_from, v_to);
            END IF;
            RAISE WARNING 'coldfront: could not relocate table %: %', v_ref, SQLERRM;
        END;
    END LOOP;
    IF NOT FOUND THEN
        RAISE WARNING 'coldfront: no table of this database is in %', v_from;
    END IF;
    PERFORM coldfront._end_move();
    RETURN v_count;
END
$$;
COMMENT ON FUNCTION coldfront.relocate_warehouse IS
    'Makes the tables of the former warehouse "p_from" use the copies of their files in coldfront.warehouse, and '
    'returns the number of tables';

-- Whether a file is in the former warehouse. If one of the warehouses contains the other, the longer path decides.
CREATE OR REPLACE FUNCTION coldfront._is_in_former_warehouse(p_file text, p_from text) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._is_in_warehouse(p_file, p_from)
           AND NOT (coldfront._is_in_warehouse(p_file, w) AND coldfront._is_in_warehouse(w || '/', p_from))
      FROM coldfront._embedded_warehouse() AS w;
$$;
