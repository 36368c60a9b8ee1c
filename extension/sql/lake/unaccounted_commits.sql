-- Finds commits to a table of the embedded lake that this database cannot account for. See docs/internals/copies.md.
--
-- Each copy of a database has its own catalog, but they all write their metadata files to one directory. A metadata
-- file is accounted for if it has led to the current one, if this server recorded it before writing it, or if an
-- administrator has dismissed it. Any other one may be the current state of another server, however old it is.

-- Returns the metadata files of a table that are not accounted for, newest first, and the names in
-- coldfront.excused_commit whose files no longer exist.
CREATE OR REPLACE FUNCTION coldfront._stray_metadata(p_ref text, OUT strays text[], OUT gone text[])
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_uuid    text := coldfront._marked_uuid(p_ref);
    v_current text := coldfront._metadata_location(p_ref);
    v_found   jsonb;
BEGIN
    IF v_uuid IS NULL OR coldfront._is_lost(p_ref) THEN
        RETURN;
    END IF;
    -- A commit that ends during the first search looks like a stray. A second search, which begins after that commit,
    -- accounts for it.
    FOR v_search IN 1 .. 2 LOOP
        v_found := coldfront._upkeep(jsonb_build_object(
            'task', 'stray_metadata', 'uuid', v_uuid, 'metadata', v_current,
            'excused', ARRAY(SELECT file_name FROM coldfront.excused_commit WHERE table_uuid = v_uuid)));
        gone := ARRAY(SELECT jsonb_array_elements_text(v_found -> 'gone'));
        strays := ARRAY(SELECT path FROM jsonb_array_elements_text(v_found -> 'strays') WITH ORDINALITY AS s (path, n)
                         WHERE v_search = 1 OR path IN (SELECT unnest(strays)) ORDER BY n);
        EXIT WHEN strays = '{}';
        v_current := coalesce(coldfront._metadata_location(p_ref), v_current);
    END LOOP;
END
$$;

-- Returns the first of p_strays that is a commit to the table, or NULL.
CREATE OR REPLACE FUNCTION coldfront._first_commit(p_ref text, p_strays text[]) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._upkeep(jsonb_build_object('task', 'first_commit', 'metadata', m, 'files', p_strays)) #>> '{}'
      FROM coldfront._metadata_location(p_ref) AS m WHERE m IS NOT NULL AND p_strays <> '{}';
$$;

-- Returns the metadata file of the newest commit that is not accounted for, or NULL.
CREATE OR REPLACE FUNCTION coldfront._unaccounted_commit(p_ref text) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._first_commit(p_ref, strays) FROM coldfront._stray_metadata(p_ref);
$$;

CREATE OR REPLACE FUNCTION coldfront._describe_unaccounted(p_path text) RETURNS text
    LANGUAGE sql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp
RETURN 'this database cannot account for the commit in its metadata file ' || p_path
       || ', which a copy or the original of this database may need';

-- Records the result of a search for coldfront.check().
CREATE OR REPLACE FUNCTION coldfront._review_commits(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_found record := coldfront._stray_metadata(p_ref);
    v_path  text := coldfront._first_commit(p_ref, v_found.strays);
BEGIN
    DELETE FROM coldfront.excused_commit
     WHERE file_name IN (SELECT unnest(v_found.gone)) AND table_uuid = (SELECT coldfront._marked_uuid(p_ref));
    DELETE FROM coldfront.newer_metadata WHERE iceberg_table = p_ref AND v_path IS NULL;
    INSERT INTO coldfront.newer_metadata AS n (iceberg_table, path)
    SELECT iceberg_table, v_path FROM coldfront.tiered_views WHERE iceberg_table = p_ref AND v_path IS NOT NULL
       FOR KEY SHARE SKIP LOCKED
        ON CONFLICT (iceberg_table) DO UPDATE SET path = excluded.path WHERE n.path IS DISTINCT FROM excluded.path;
END
$$;

-- Gives up the commits that a table has now and that are not accounted for. Later ones count again. NULL stands for all
-- tables of the catalog, including dropped ones.
CREATE OR REPLACE FUNCTION coldfront._dismiss_commits(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_ref text;
BEGIN
    DELETE FROM coldfront.newer_metadata WHERE iceberg_table = coalesce(p_ref, iceberg_table);
    FOR v_ref IN SELECT r FROM coldfront_catalog.iceberg_tables, coldfront._table_ref(table_namespace, table_name) AS r
                  WHERE catalog_name = 'ice' AND iceberg_type IS DISTINCT FROM 'VIEW' AND r = coalesce(p_ref, r)
                    AND (SELECT coldfront._uses_marks() AND coldfront._lake_is_embedded()) LOOP
        BEGIN
            INSERT INTO coldfront.excused_commit (table_uuid, file_name)
            SELECT (SELECT coldfront._marked_uuid(v_ref)), substring(path FROM '[^/]*$')
              FROM unnest((coldfront._stray_metadata(v_ref)).strays) AS path
                ON CONFLICT DO NOTHING;
        EXCEPTION WHEN OTHERS THEN
            -- A table that cannot be searched stays protected, and must not keep the others from being dismissed.
            RAISE WARNING 'coldfront: could not dismiss the commits of other databases to %: %', v_ref, SQLERRM
                USING HINT = 'Remove the cause, and run SELECT coldfront.dismiss_copies().';
        END;
    END LOOP;
END
$$;

-- The compactor calls this before it writes a metadata file, and deletes the row when it makes that file current.
CREATE OR REPLACE FUNCTION coldfront._announce_commit(p_uuid text, p_file_name text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO coldfront.excused_commit SELECT p_uuid, p_file_name WHERE coldfront._uses_marks();
$$;
