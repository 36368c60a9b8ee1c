-- Privileges. Only superusers and coldfront_admin may call functions that access the engine directly.

-- Default privileges are meant for the application's objects. On those of the extension, they would let a role run
-- engine SQL, change the registry or read the credentials.
DO $$
DECLARE
    v_statement text;
BEGIN
    FOR v_statement IN
        SELECT DISTINCT pg_catalog.format('REVOKE %s ON %s %s FROM %s CASCADE', g.privilege_type, k.keyword, o.identity,
                                          coldfront._grantee(g.grantee))
          FROM pg_catalog.pg_default_acl AS a CROSS JOIN pg_catalog.aclexplode(a.defaclacl) AS g
          JOIN (VALUES ('r', 'TABLE', '{table, view}'::text[], 'SELECT'), ('S', 'SEQUENCE', '{sequence}', 'SELECT'),
                       ('f', 'ROUTINE', '{function, procedure}', ''), ('n', 'SCHEMA', '{schema}', 'USAGE'))
               AS k (letter, keyword, types, harmless) ON k.letter = a.defaclobjtype::text
          JOIN pg_catalog.pg_extension AS e ON e.extname = 'coldfront'
          JOIN pg_catalog.pg_depend AS d ON (d.refclassid, d.refobjid, d.deptype) = (e.tableoid, e.oid, 'e')
          JOIN pg_catalog.pg_identify_object(d.classid, d.objid, 0) AS o ON o.type = ANY (k.types)
         WHERE a.defaclrole IN (e.extowner, pg_catalog.quote_ident(current_user)::regrole)
           AND (a.defaclnamespace = 0 OR a.defaclnamespace::regnamespace::text = o.schema)
           AND (g.privilege_type <> k.harmless OR o.identity = 'coldfront.storage_secret')
           -- The scripts have already decided what PUBLIC may execute, and what administrators may do.
           AND CASE g.grantee WHEN 0 THEN k.letter <> 'f'
                              ELSE NOT pg_catalog.pg_has_role(g.grantee, 'coldfront_admin', 'USAGE') END
    LOOP
        EXECUTE v_statement;
    END LOOP;
END
$$;

GRANT USAGE ON SCHEMA coldfront TO PUBLIC;
GRANT USAGE, CREATE ON SCHEMA coldfront_cold, coldfront_base TO coldfront_admin;
GRANT USAGE ON FOREIGN SERVER coldfront TO coldfront_admin;
GRANT INSERT, DELETE, UPDATE ON coldfront.tiered_views TO coldfront_admin;

REVOKE EXECUTE ON ALL ROUTINES IN SCHEMA coldfront FROM PUBLIC;
GRANT EXECUTE ON ALL ROUTINES IN SCHEMA coldfront TO coldfront_admin;
GRANT EXECUTE ON FUNCTION coldfront._read_stat_relations(), coldfront._read_tiering_progress(),
    coldfront._time_remaining, coldfront._pushdown_statistics(), coldfront._index_reports,
    coldfront._program_sessions, coldfront._program_lock_class TO pg_monitor;
-- The grant to PUBLIC covers only the caller's own tables. See _may_check_all().
GRANT EXECUTE ON FUNCTION coldfront.check(interval) TO pg_monitor, PUBLIC;
GRANT EXECUTE ON FUNCTION coldfront._iceberg_storage_type(text), coldfront._merge_moments, coldfront._merge_comoments
    TO PUBLIC;
GRANT EXECUTE ON FUNCTION coldfront._engine_literal, coldfront._engine_list, coldfront._iceberg_async_active TO PUBLIC;
GRANT EXECUTE ON FUNCTION coldfront.table_size, coldfront.cold_snapshot, coldfront.stored_text TO PUBLIC;
GRANT EXECUTE ON FUNCTION coldfront.last_watermark(), coldfront.watermark_covers(text, text),
    coldfront.at_least(text), coldfront._reach_watermark(),
    coldfront.head(regclass), coldfront.head_from_catalog(regclass), coldfront.served_watermark(regclass) TO PUBLIC;
-- These check the caller's privileges on the table.
GRANT EXECUTE ON FUNCTION coldfront.snapshots, coldfront.as_of, coldfront.at_snapshot, coldfront.rollback_table,
    coldfront._table_states, coldfront._lock_for_rollback, coldfront._rollback_table TO PUBLIC;
GRANT EXECUTE ON ROUTINE coldfront.grant_time_travel, coldfront.revoke_time_travel, coldfront._set_time_travel,
    coldfront.erase_deleted_rows, coldfront.archive_now, coldfront.shrink_hot_tier TO PUBLIC;
-- These serve only the owner of a table. See common/owner_calls.sql.
GRANT EXECUTE ON ROUTINE coldfront.tier_table, coldfront.untier_table, coldfront._untier_if_lost,
    coldfront._untier_at_once, coldfront._begin_untiering, coldfront._untier_step, coldfront.drain, coldfront.prewarm,
    coldfront.archive_status, coldfront._read_tiering_progress, coldfront._time_remaining,
    coldfront._read_stat_relations, coldfront._index_reports, coldfront.forget_tiering, coldfront.table_status,
    coldfront.fill_columns, coldfront._bucket_bytes, coldfront._read_offload_status, coldfront._advise_offloading,
    coldfront.publish, coldfront.unpublish, coldfront._read_published_tables TO PUBLIC;
GRANT SELECT ON coldfront.tiering_progress, coldfront.stat_relations, coldfront.index_status, coldfront.status,
    coldfront.offload_status, coldfront.published_tables TO PUBLIC;
-- pg_dump calls these to include cold rows and the locations of published tables.
GRANT EXECUTE ON FUNCTION coldfront._dumped_layout(name), coldfront._row_batches(text), coldfront._dumped_locations
    TO pg_read_all_data;
-- Each session of a program calls this, whatever its role. For an ordinary one, it only adds checks.
GRANT EXECUTE ON FUNCTION coldfront._enter_own_session TO PUBLIC;
-- The statements of the gate call this.
GRANT EXECUTE ON FUNCTION coldfront._row_hash TO PUBLIC;
-- These run as the owner of a table that is being created or altered. They confer no additional privileges.
GRANT EXECUTE ON FUNCTION coldfront._columns(regclass), coldfront._column_expression, coldfront._hot_index,
    coldfront._index_statement, coldfront._expression_text, coldfront._expression_at, coldfront._ddl,
    coldfront._require_exact_text TO PUBLIC;

CREATE OR REPLACE FUNCTION coldfront.grant_app_access(p_role text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_entry record;
BEGIN
    -- A partition that is tiered by rows is registered itself, but lacks the policies of its table.
    FOR v_entry IN SELECT DISTINCT coalesce(l.schema_name, v.schema_name) AS schema_name,
                          coalesce(l.table_name, v.table_name) AS table_name
                     FROM coldfront.tiered_views AS v, coldfront._row_lifecycle(coldfront._view_of(v)) AS l
                    ORDER BY 1, 2 LOOP
        PERFORM coldfront._ddl(NULL, format('GRANT USAGE ON SCHEMA %I TO %I', v_entry.schema_name, p_role));
        PERFORM coldfront._ddl(NULL, format('GRANT SELECT, INSERT, UPDATE, DELETE ON %I.%I TO %I',
                                            v_entry.schema_name, v_entry.table_name, p_role));
    END LOOP;
END
$$;
COMMENT ON FUNCTION coldfront.grant_app_access IS
    'Grants SELECT, INSERT, UPDATE and DELETE on all existing tiered tables and Iceberg tables, and USAGE on their '
    'schemas. If partitions are tiered by rows, the role gets the privileges on their table';
REVOKE EXECUTE ON FUNCTION coldfront.grant_app_access(text) FROM PUBLIC;
GRANT EXECUTE ON FUNCTION coldfront.grant_app_access(text) TO coldfront_admin;

-- Every query that uses the ctid of a real table calls these.
GRANT EXECUTE ON FUNCTION coldfront._shown_ctid, coldfront._checked_ctid, coldfront._untagged_ctid,
    coldfront._is_ctid_in_range TO PUBLIC;

-- Readers and writers of rollups call these. The others check that the caller owns the rollup or its source.
GRANT EXECUTE ON FUNCTION coldfront._live_buckets, coldfront._in_buckets, coldfront._rollup_rows, coldfront._note_row,
    coldfront._shows_statistics TO PUBLIC;
GRANT EXECUTE ON ROUTINE coldfront.create_rollup, coldfront.refresh_rollup(regclass),
    coldfront.refresh_rollup(regclass, boolean), coldfront.freeze_restored_buckets, coldfront._refresh_order,
    coldfront._discard_buckets, coldfront._refresh_step, coldfront._may_commit, coldfront._rollup_status TO PUBLIC;

-- The planner calls these in place of columns of pg_class, which everyone may read, and of the size functions.
GRANT EXECUTE ON FUNCTION coldfront._shown_reltuples, coldfront._shown_reloptions, coldfront._shown_relam,
    coldfront._shown_relpages, coldfront._shown_size, coldfront._shown_inherited TO PUBLIC;

-- These examine only the tables that the caller owns.
GRANT EXECUTE ON FUNCTION coldfront.advise, coldfront._advise_tables, coldfront._advise_table TO PUBLIC;

-- coldfront-endpoint calls these as its client. They check the privileges of the session's role.
GRANT EXECUTE ON FUNCTION coldfront._endpoint_has_catalog, coldfront._endpoint_tables, coldfront._endpoint_load
    TO PUBLIC;

-- The planner calls this in place of pg_get_publication_tables().
GRANT EXECUTE ON FUNCTION coldfront._publication_tables TO PUBLIC;

-- The distances are open to everyone, as pgvector's are.
DO $$
DECLARE
    v_function regprocedure;
BEGIN
    FOR v_function IN SELECT oid FROM pg_catalog.pg_proc WHERE pronamespace = 'coldfront'::regnamespace
                         AND proname IN ('to_vector', 'cosine_distance', 'l2_distance', 'negative_inner_product') LOOP
        EXECUTE pg_catalog.format('GRANT EXECUTE ON FUNCTION %s TO PUBLIC', v_function);
    END LOOP;
END
$$;

-- These check the caller's privileges on the table.
GRANT EXECUTE ON FUNCTION coldfront.table_watermark(regclass), coldfront.at_least(regclass, bigint),
    coldfront.table_head, coldfront.served_table_watermark TO PUBLIC;

-- The loopback and remote connections are superuser sessions, so only superusers may use them directly.
REVOKE EXECUTE ON FUNCTION coldfront._loopback(text), coldfront._remote(text, text), coldfront.mesh_join(text, text),
    coldfront.mesh_leave(text), coldfront.mesh_join_all(text, text, text, text), coldfront._start_mesh_repair(),
    coldfront._hasten_apply_worker(oid) FROM coldfront_admin;
-- Only _store_secret() checks who may use the machine's identity.
REVOKE EXECUTE ON FUNCTION coldfront._use_secret_in_recovery FROM coldfront_admin;
-- These act on the files of all databases.
REVOKE EXECUTE ON FUNCTION coldfront.purge_unused_files(), coldfront._sweep_warehouse() FROM coldfront_admin;
-- Only the worker in a copy calls these.
REVOKE EXECUTE ON FUNCTION coldfront._separate_table, coldfront._keep_lake_name, coldfront._is_left_to_neighbor
    FROM coldfront_admin;
-- These would give a table of any database an arbitrary owner.
REVOKE EXECUTE ON FUNCTION coldfront._tell_former_owner, coldfront._note_new_owner FROM coldfront_admin;
REVOKE ALL ON PROCEDURE coldfront._release(text, bigint) FROM PUBLIC;
GRANT SELECT ON coldfront.claims, coldfront.claim_acks, coldfront.deferred_acks, coldfront.silent_peers,
    coldfront.mesh_servers, coldfront.highest_ticket TO coldfront_admin;
