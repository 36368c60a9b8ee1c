-- Proves from the registry and the catalog that no table needs the files of one that is about to be purged, whatever
-- coldfront.kept_table and coldfront.pending_drop say. A dropped table stays in the catalog for its recovery window.

CREATE OR REPLACE FUNCTION coldfront._refuse_purge(p_ref text, p_cause text) RETURNS void
    LANGUAGE plpgsql STRICT SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    RAISE EXCEPTION 'coldfront: cannot remove the files of %, because %', p_ref, p_cause
        USING ERRCODE = 'XX001',
              HINT = 'No file was removed. If two entries of the catalog stand for the same table, remove the one that '
                     'is not needed from the catalog, without its files.';
END
$$;

-- Raises an error if a relation uses the table that has the UUID p_uuid and the name p_ref. A relation may not be bound
-- to a UUID yet, in which case the catalog says which table it uses.
CREATE OR REPLACE FUNCTION coldfront._require_unregistered(p_ref text, p_uuid text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._refuse_purge(p_ref, format('%I.%I uses them', v.schema_name, v.table_name))
      FROM coldfront.tiered_views AS v
     WHERE CASE WHEN v.table_uuid IS NOT NULL THEN v.table_uuid = p_uuid
                WHEN v.iceberg_table = p_ref
                    THEN EXISTS (SELECT FROM coldfront._identify(v.iceberg_table) WHERE uuid = p_uuid) END;
$$;

-- Raises an error if a table of the embedded catalog needs one of the files that the metadata file p_metadata leads to,
-- or if that file does not belong to the table with the UUID p_uuid, unless that is NULL. p_is_listed says whether the
-- catalog still has the purged table, under the name p_ref.
CREATE OR REPLACE FUNCTION coldfront._require_unshared_files(p_ref text, p_metadata text, p_uuid text,
                                                             p_is_listed boolean)
    RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._refuse_purge(p_ref, coldfront._upkeep(jsonb_build_object(
               'task', 'purge_obstacle', 'metadata', p_metadata, 'uuid', p_uuid,
               'others', (SELECT coalesce(jsonb_object_agg(t.table_namespace || '.' || t.table_name,
                                                           t.metadata_location), '{}')
                            FROM coldfront_catalog.iceberg_tables AS t, parse_ident(p_ref) AS n
                           WHERE t.metadata_location IS NOT NULL
                             AND NOT (p_is_listed AND (t.catalog_name, t.table_namespace, t.table_name)
                                                      = (n[1], n[2], n[3]))))) #>> '{}')
     WHERE p_metadata IS NOT NULL;
$$;

-- Raises an error if another relation keeps its files in the location of a table in a REST catalog, which may remove
-- the whole directory. The last commit to each relation shows its location.
CREATE OR REPLACE FUNCTION coldfront._require_unshared_location(p_ref text, p_location text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._refuse_purge(p_ref, format('%I.%I keeps its files in %s too', v.schema_name, v.table_name, l))
      FROM coldfront.tiered_views AS v JOIN coldfront.lake_state AS s USING (iceberg_table), rtrim(p_location, '/') AS l
     WHERE v.iceberg_table <> p_ref
       AND CASE WHEN strpos(s.metadata, l) > 0
                -- The commit may be that of an earlier table with the same name.
                THEN s.metadata::json ->> 'table-uuid' = v.table_uuid
                     AND starts_with((s.metadata::json ->> 'location') || '/', l || '/') END;
$$;

-- The entry of a dropped table that has lost its files leaves the embedded catalog. This raises an error if the name
-- p_ref belongs to a relation, or to an intact table with another UUID than p_uuid.
CREATE OR REPLACE FUNCTION coldfront._require_missing(p_ref text, p_uuid text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._refuse_purge(p_ref, 'that name belongs to another table than the dropped one')
     WHERE EXISTS (SELECT FROM coldfront.tiered_views WHERE iceberg_table = p_ref)
        OR EXISTS (SELECT FROM coldfront._identify(p_ref) WHERE uuid <> p_uuid);
$$;
