-- Decides whether this server publishes a table in its bucket, and records what it has published. The compactor writes
-- the objects. See compactor/src/offload/publish.rs.

-- Makes a publication due after an erasure.
CREATE OR REPLACE FUNCTION coldfront._outdate_publication(p_ref text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.published_table SET (checked_at, erased_at) = (NULL, coalesce(erased_at, now()))
     WHERE iceberg_table = p_ref;
$$;

-- The first publication after a call has all that was committed before it.
CREATE OR REPLACE FUNCTION coldfront._drain_for_publication(p_table regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront.drain(coldfront._view_of(v))
      FROM coldfront._offloaded_entries(p_table) AS v, coldfront._entry_policy(v.iceberg_table) AS p
     WHERE p.publish IS NOT NULL AND coldfront._write_path(v.foreign_table) = 'wal';
$$;

CREATE OR REPLACE FUNCTION coldfront._due_publication(p_ref text) RETURNS jsonb
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
               'names', coldfront._published_names(v), 'previous', t.publication,
               'needs_metadata', coldfront._lacks_shared_mark(t),
               -- Without the period, a restored backup of release 0.6.0 would take the location for abandoned.
               'mark', jsonb_build_object('owner', coldfront._owner_id(), 'run', coldfront._run_id(),
                                          'period_s', extract(epoch FROM p.publish)))
      FROM coldfront.tiered_views AS v CROSS JOIN coldfront._entry_policy(p_ref) AS p
      LEFT JOIN coldfront.published_table AS t ON t.iceberg_table = p_ref
     WHERE v.iceberg_table = p_ref AND p.publish IS NOT NULL
       AND (coldfront._publication_is_due(v, t, p.publish) OR t.obstacle IS NOT NULL);
$$;

CREATE OR REPLACE FUNCTION coldfront._end_publication(p_ref text, p_obstacle text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.published_table
       SET (checked_at, obstacle, erased_at) = (now(), p_obstacle, CASE WHEN p_obstacle IS NOT NULL THEN erased_at END)
     WHERE iceberg_table = p_ref;
$$;

-- Whether this database may replace the publication that has the mark p_mark.
CREATE OR REPLACE FUNCTION coldfront._owns_location(p coldfront.published_table, p_mark jsonb) RETURNS boolean
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN p.is_claimed OR p_mark = 'null' OR owner = coldfront._owner_id() THEN true
                -- A mark of release 0.6.0 names only the lists of its writer.
                WHEN owner IS NULL
                    THEN NOT p.is_displaced
                         AND (p.publication IS NOT NULL
                              OR EXISTS (SELECT FROM coldfront.offload_bucket
                                          WHERE p_mark ->> 'server' = ANY ((server || former_servers)::text[])))
                -- A predecessor that has published after this database has taken the location back.
                ELSE coldfront._is_this_database(owner) AND coldfront._succeeds(regexp_replace(owner, '/\d+', ''))
                     AND p.mark ->> 'owner' IS DISTINCT FROM coldfront._owner_id() END
      FROM (SELECT p_mark ->> 'owner') AS m (owner);
$$;

-- Says why this server must not publish a table now, or returns NULL. See offload/inheritance.sql.
CREATE OR REPLACE FUNCTION coldfront._publication_obstacle(p_ref text, p_mark jsonb) RETURNS text
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v        coldfront.published_table := (SELECT t FROM coldfront.published_table AS t WHERE iceberg_table = p_ref);
    v_bucket text := (SELECT bucket FROM coldfront._entry_policy(p_ref));
    v_other  text;
BEGIN
    -- A publication under another name or in another bucket says nothing about this location.
    IF NOT EXISTS (SELECT FROM coldfront.tiered_views AS e
                    WHERE e.iceberg_table = p_ref AND v.publication -> 'names' = coldfront._published_names(e)
                      AND starts_with(v.publication ->> 'location', v_bucket || '/')) THEN
        v.publication := NULL;
        v.mark := NULL;
    END IF;
    IF NOT coldfront._is_own_bucket(v_bucket) THEN
        v_other := CASE WHEN coldfront._has_moved() THEN coldfront._why_maybe_copy()
                        WHEN (SELECT named_in <> coldfront._database_oid() FROM coldfront.offload_bucket
                               WHERE url = v_bucket)
                            THEN 'offload() has been called only in the template of this database'
                        ELSE 'that path belongs to another server' END;
    ELSIF NOT coldfront._owns_location(v, p_mark) THEN
        v_other := 'another server publishes it there';
        -- A database that has been replaced, or was given another's path, must not occupy the locations of that one's
        -- future tables.
        UPDATE coldfront.offload_bucket SET named_on = 'unknown'
         WHERE url = v_bucket
           AND (v.publication IS NOT NULL
                OR NOT EXISTS (SELECT FROM coldfront.published_table
                                WHERE starts_with(publication ->> 'location', url || '/')));
    ELSE
        v_other := coldfront._describe_predecessor(coldfront._predecessor_seen_at(p_reads_marks => false));
    END IF;
    UPDATE coldfront.published_table SET is_displaced = v_other IS NOT NULL WHERE iceberg_table = p_ref;
    RETURN CASE WHEN v_other IS NOT NULL THEN v_other
                WHEN coldfront._awaits_predecessor()
                    THEN 'the server from which this one was promoted or upgraded may still be running'
                -- A clone of the volume looks like a restart until its original has left another mark.
                WHEN coldfront._awaits_marks() AND NOT v.is_claimed
                     AND EXISTS (SELECT FROM coldfront.server_run
                                  WHERE owner = coldfront._owner_id() AND run <> coldfront._run_id())
                    THEN 'this server has only just started, and cannot know yet whether it is a clone' END;
END
$$;

-- Returns the metadata file to publish with what other engines may see of it, or else why there is none.
CREATE OR REPLACE FUNCTION coldfront._admit_publication(p_ref text, p_mark jsonb, OUT obstacle text, OUT source text,
                                                        OUT metadata jsonb)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry coldfront.tiered_views := (SELECT v FROM coldfront.tiered_views AS v WHERE iceberg_table = p_ref);
BEGIN
    INSERT INTO coldfront.published_table (iceberg_table) VALUES (p_ref) ON CONFLICT DO NOTHING;
    obstacle := coldfront._publication_obstacle(p_ref, p_mark);
    IF obstacle IS NULL THEN
        BEGIN
            PERFORM coldfront._share_relation(coldfront._view_of(v_entry));
            SELECT * INTO source, metadata FROM coldfront._state_for_readers(v_entry, false);
            metadata := coldfront._with_shared_files(metadata);
        EXCEPTION WHEN object_not_in_prerequisite_state THEN
            obstacle := regexp_replace(SQLERRM, '^coldfront: ', '');
        END;
    END IF;
    PERFORM coldfront._end_publication(p_ref, obstacle) WHERE obstacle IS NOT NULL;
END
$$;

-- p_metadata is NULL if the table has not changed.
CREATE OR REPLACE FUNCTION coldfront._note_published(p_ref text, p_mark jsonb, p_publication jsonb, p_metadata jsonb)
    RETURNS void LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    UPDATE coldfront.published_table
       SET (mark, is_claimed, publication, metadata) = (p_mark, false, p_publication, coalesce(p_metadata, metadata)),
           published_at = CASE WHEN p_metadata IS NULL THEN published_at ELSE now() END
     WHERE iceberg_table = p_ref;
$$;

-- Returns what the endpoint serves in place of a table whose files are offloaded, or NULL if they are not.
CREATE OR REPLACE FUNCTION coldfront._published_state(p_entry coldfront.tiered_views) RETURNS jsonb
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_policy coldfront.offload_policy := (SELECT p FROM coldfront._offload_policy(coldfront._view_of(p_entry)) AS p
                                           WHERE NOT (coldfront._table(p_entry)).is_adopted);
    v_table  coldfront.published_table;
BEGIN
    -- The files may be on their way back, or the table may have been restored after a drop, without its policy.
    IF v_policy.bucket IS NULL AND (NOT EXISTS (SELECT FROM coldfront.offload_bucket) OR NOT coldfront._can_list()
                                    OR (coldfront._placement(p_entry, NULL)).offloaded = 0) THEN
        RETURN NULL;
    END IF;
    SELECT * INTO v_table FROM coldfront.published_table
     WHERE iceberg_table = p_entry.iceberg_table AND metadata IS NOT NULL AND v_policy.publish IS NOT NULL;
    IF NOT FOUND THEN
        RAISE EXCEPTION 'coldfront: other engines cannot read %, because it is offloaded and has not been published',
            coldfront._view_of(p_entry)
            USING ERRCODE = '55000', HINT = 'An administrator can pass "publish" to coldfront.offload().';
    ELSIF v_table.is_displaced OR NOT (pg_is_in_recovery() OR coldfront._is_own_bucket(v_policy.bucket)) THEN
        -- The inherited snapshot has the original's rows, which a staging copy may have masked or deleted.
        RAISE EXCEPTION 'coldfront: other engines cannot read % here, because another server publishes it',
            coldfront._view_of(p_entry)
            USING ERRCODE = '55000', HINT = 'An administrator can offload and publish it in another bucket.';
    END IF;
    RETURN jsonb_build_object('metadata-location', v_table.publication -> 'metadata_url', 'config', '{}'::jsonb,
                              'metadata', coldfront._with_shared_files(v_table.metadata));
END
$$;
