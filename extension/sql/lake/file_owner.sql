-- Decides whether this database may remove the files of a table.
--
-- coldfront.lake_token.noted_by names the database that created, adopted or took over the table, so a copy knows that
-- it is one. A former owner learns from the lake that it was replaced: from the table's token in a REST catalog, and
-- from the table's owner mark in the warehouse of an embedded lake, where each copy has its own catalog.

-- Sends a request of common/core/src/upkeep.rs to the engine.
CREATE OR REPLACE FUNCTION coldfront._upkeep(p_request jsonb) RETURNS jsonb
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_upkeep_wrapper';
CREATE OR REPLACE FUNCTION coldfront._await_relocation() RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', '_await_relocation_wrapper';

-- The metadata file of a table in the embedded lake; NULL if there is no such table or the lake is not embedded.
CREATE OR REPLACE FUNCTION coldfront._metadata_location(p_ref text) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_name text[] := parse_ident(p_ref);
BEGIN
    PERFORM coldfront._await_relocation();
    RETURN (SELECT metadata_location FROM coldfront_catalog.iceberg_tables
             WHERE (catalog_name, table_namespace, table_name) = (v_name[1], v_name[2], v_name[3])
               AND coldfront._lake_is_embedded());
END
$$;

-- Whether the metadata file of a table in the embedded lake is missing or damaged.
CREATE OR REPLACE FUNCTION coldfront._is_lost(p_ref text) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN m IS NULL THEN false
                ELSE coldfront._upkeep(jsonb_build_object('task', 'is_lost', 'metadata', m))::boolean END
      FROM coldfront._metadata_location(p_ref) AS m;
$$;

-- The UUID of a table in the embedded lake, which names its owner mark.
CREATE OR REPLACE FUNCTION coldfront._marked_uuid(p_ref text) RETURNS text
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce((SELECT table_uuid FROM coldfront.tiered_views WHERE iceberg_table = p_ref),
                    CASE WHEN NOT coldfront._is_lost(p_ref) THEN coldfront._lake_uuid(p_ref) END)
     WHERE coldfront._metadata_location(p_ref) IS NOT NULL;
$$;

-- The database that the owner mark of a table names; NULL if there is no mark. Releases before 0.6.0 wrote only the
-- name.
CREATE OR REPLACE FUNCTION coldfront._marked_owner(p_uuid text) RETURNS text
    LANGUAGE sql STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT coalesce(CASE WHEN mark IS JSON OBJECT THEN mark::jsonb ->> 'database' END, mark)
      FROM coldfront._upkeep(jsonb_build_object('task', 'owner', 'uuid', p_uuid)) AS answer,
           LATERAL (SELECT answer #>> '{}') AS m (mark);
$$;

-- The engine gives a JSON object a checksum.
CREATE OR REPLACE FUNCTION coldfront._write_owner_mark(p_uuid text, p_owner text) RETURNS void
    LANGUAGE sql STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._upkeep(jsonb_build_object('task', 'set_owner', 'uuid', p_uuid,
                                                'owner', jsonb_build_object('database', p_owner)::text));
$$;

CREATE OR REPLACE FUNCTION coldfront._owns_files(p_ref text) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_uuid text;
BEGIN
    IF NOT coldfront._is_this_database((SELECT noted_by FROM coldfront.lake_token WHERE iceberg_table = p_ref)) THEN
        RETURN false;
    END IF;
    v_uuid := coldfront._marked_uuid(p_ref);
    IF v_uuid IS NULL THEN
        RETURN true;
    END IF;
    -- A table without a mark belongs to the database that knows the token in its metadata.
    RETURN coalesce(coldfront._is_this_database(coldfront._marked_owner(v_uuid)),
                    CASE WHEN coldfront._is_lost(p_ref) THEN true
                         ELSE NOT coldfront._has_other_owner(p_ref, coldfront._lake_token(p_ref)) END);
END
$$;

-- Raises unless this database may remove files of a table. p_token is the table's token, if the caller has read it.
CREATE OR REPLACE FUNCTION coldfront._require_file_owner(p_ref text, p_token text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF coldfront._has_other_owner(p_ref, nullif(p_token, '')) OR NOT coldfront._owns_files(p_ref) THEN
        PERFORM coldfront._raise_other_owner(p_ref);
    END IF;
END
$$;

-- The mark is not transactional. If the transaction rolls back in a copy, no database owns the files until
-- one calls take_over().
CREATE OR REPLACE FUNCTION coldfront._mark_owner(p_ref text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._write_owner_mark(coldfront._marked_uuid(p_ref), coldfront._owner_id());
$$;

-- A copy that gives up a relation loses its record of the owner, but keeps the table in its embedded catalog. The mark
-- keeps it from becoming the owner by adopting the table again.
CREATE OR REPLACE FUNCTION coldfront._mark_original(p_ref text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_owner text := (SELECT noted_by FROM coldfront.lake_token WHERE iceberg_table = p_ref);
BEGIN
    PERFORM coldfront._note_original(p_ref) WHERE NOT coldfront._is_this_database(v_owner);
    IF (NOT coldfront._is_this_database(v_owner) OR coldfront._is_inherited(p_ref))
       AND NOT coldfront._is_lost(p_ref) THEN
        PERFORM coldfront._write_owner_mark(u, v_owner)
           FROM coldfront._marked_uuid(p_ref) AS u WHERE u IS NOT NULL AND coldfront._marked_owner(u) IS NULL;
    END IF;
EXCEPTION WHEN io_error OR insufficient_privilege THEN
    -- A copy may have read-only access to the warehouse.
    RAISE WARNING 'coldfront: could not record the owner of % in the warehouse: %', p_ref, SQLERRM
        USING HINT = 'Do not adopt the table in this database.';
END
$$;

-- p_former is the owner that this database had recorded, if any.
CREATE OR REPLACE FUNCTION coldfront._record_owner(p_ref text, p_former text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO coldfront.lake_token VALUES (p_ref, '{}', coldfront._claimant(p_former))
        ON CONFLICT (iceberg_table) DO UPDATE SET noted_by = excluded.noted_by;
$$;

CREATE OR REPLACE FUNCTION coldfront._take_files(p_ref text, p_former text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._record_owner(p_ref, p_former), coldfront._mark_owner(p_ref);
$$;

-- Takes a dropped table back. A successor that has yet to mark its inherited tables marks this one with them.
CREATE OR REPLACE FUNCTION coldfront._take_files_back(p_ref text, p_dropped_by text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._record_owner(p_ref, p_dropped_by);
    SELECT coldfront._mark_owner(p_ref)
     WHERE NOT coldfront._is_inherited(p_ref) OR coldfront._has_confirmed_succession();
$$;

-- After a failover or pg_upgrade, this keeps the former server from removing files if it is started again.
CREATE OR REPLACE FUNCTION coldfront._mark_inherited_tables() RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    PERFORM coldfront._lock_marks();
    IF coldfront._may_confirm_succession() AND coldfront._predecessor_seen_at(p_reads_marks => true) IS NULL THEN
        PERFORM coldfront._mark_owner(iceberg_table)
           FROM coldfront.tiered_views
          WHERE CASE WHEN coldfront._lake_is_embedded() AND current_setting('coldfront.warehouse') <> ''
                     THEN coldfront._owns_files(iceberg_table) END;
        UPDATE coldfront.server_identity SET has_marked = true;
    END IF;
END
$$;

-- Releases before 0.3.0 did not record which database adopted a table.
INSERT INTO coldfront.lake_token (iceberg_table, tokens)
SELECT iceberg_table, '{}' FROM coldfront.tiered_views AS v WHERE coldfront._kind(v) <> 'by_partitions'
    ON CONFLICT DO NOTHING;
