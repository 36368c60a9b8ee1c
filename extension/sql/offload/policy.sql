-- Decides which files belong in a bucket, and when the compactor moves them. See docs/internals/offloading.md.

CREATE OR REPLACE PROCEDURE coldfront.offload(bucket text, relation regclass DEFAULT NULL,
                                              older_than interval DEFAULT NULL, publish interval DEFAULT NULL,
                                              min_size text DEFAULT NULL, dry_run boolean DEFAULT false)
    LANGUAGE c AS 'MODULE_PATHNAME', 'offload_wrapper';
COMMENT ON PROCEDURE coldfront.offload IS
    'Moves the data files of all tables, or of "relation", to a bucket, now and from now on. If "bucket" is NULL, it '
    'brings them back. Files stay on the disk if they are smaller than "min_size", or have rows that are not '
    '"older_than". With "publish", the tables are also published in the bucket, and refreshed this often. Omitted '
    'arguments keep their values, except that another bucket ends that publication. '
    'At first, "min_size" is 4 MB, and "older_than" is zero, which means any age';

-- Replaces a data file with a stub file, or with NULL removes the stub file of one that has returned.
CREATE OR REPLACE FUNCTION coldfront._switch_file(p_file text, p_stub jsonb) RETURNS bigint
    LANGUAGE c AS 'MODULE_PATHNAME', '_switch_file_wrapper';

CREATE OR REPLACE FUNCTION coldfront._ask_bucket(p_url text, p_request jsonb) RETURNS jsonb
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_metadata text[] := '{}';
BEGIN
    IF p_request ->> 'action' IN ('write_list', 'needed') THEN
        v_metadata := ARRAY(SELECT metadata_location FROM coldfront_catalog.iceberg_tables
                             WHERE metadata_location IS NOT NULL);
    END IF;
    RETURN coldfront._upkeep(jsonb_build_object('task', 'bucket', 'url', p_url, 'request', p_request,
                                                'metadata', v_metadata));
END
$$;

CREATE OR REPLACE FUNCTION coldfront._mount_id() RETURNS text
    LANGUAGE c STABLE AS 'MODULE_PATHNAME', '_mount_id_wrapper';

-- Identifies a server for its lists. A clone of a stopped server's volume looks like that server after a reboot, so
-- only a restart of PostgreSQL on the same mount keeps the identity.
CREATE OR REPLACE FUNCTION coldfront._lister_id() RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._owner_id() || '/' || coldfront._mount_id();
$$;

CREATE OR REPLACE FUNCTION coldfront._unix_ms(p_time timestamptz) RETURNS bigint
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT floor(extract(epoch FROM p_time) * 1000)::bigint;
$$;

-- Returns a table and the tables whose policies apply to it, nearest first. A table that is tiered by partitions has
-- given its former OID to its hot table.
CREATE OR REPLACE FUNCTION coldfront._policy_holders(p_table regclass) RETURNS oid[]
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT p_table::oid
           || ARRAY(SELECT c.oid FROM coldfront._entry_of(p_table) AS v, pg_class AS t, pg_class AS c
                     WHERE t.oid = p_table AND (c.relnamespace, c.relname) = (t.relnamespace, v.hot_table))
           || ARRAY(SELECT pg_partition_ancestors(p_table)::oid) || 0::oid;
$$;

-- Returns the database of this cluster from which this one has inherited a bucket, as a template copy does, or NULL.
-- That database's lists cover the whole warehouse, and its backups are those of the cluster. The copy therefore adds
-- nothing to the bucket until it names it, or has replaced or outlived that database.
CREATE OR REPLACE FUNCTION coldfront._listing_neighbor(p coldfront.offload_bucket) RETURNS name
    LANGUAGE plpgsql STABLE SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    -- The backup job connects to the database that has the name under which the lists were written.
    IF split_part(p.owner, '/', 2) = split_part(coldfront._owner_id(), '/', 2)
       OR starts_with(p.survey ->> 'place', format('database %I ', current_database())) THEN
        RETURN NULL;
    END IF;
    RETURN coldfront._neighbor_of(p.owner);
END
$$;

-- Returns the policy of a table, which need not be tiered yet. The function runs as its owner to read the policies and
-- the settings, which the estimates of an ordinary role's call depend on.
CREATE OR REPLACE FUNCTION coldfront._offload_policy(p_table regclass) RETURNS SETOF coldfront.offload_policy
    LANGUAGE sql STABLE ROWS 1 SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT p.* FROM coldfront.offload_policy AS p, array_position(coldfront._policy_holders(p_table), p.relation) AS n
     WHERE n IS NOT NULL AND coldfront._embedded_warehouse() = coldfront._default_warehouse()
     ORDER BY n LIMIT 1;
$$;

-- Says why the files of a table cannot be offloaded, or returns NULL.
CREATE OR REPLACE FUNCTION coldfront._offload_obstacle(p_entry coldfront.tiered_views) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN coldfront._kind(p_entry) = 'read_only' OR (coldfront._table(p_entry)).is_adopted IS NOT FALSE
                    THEN 'it was adopted, and the program that has created it would miss them'
                WHEN NOT EXISTS (SELECT FROM coldfront.lake_token
                                  WHERE iceberg_table = p_entry.iceberg_table AND coldfront._is_this_database(noted_by))
                    THEN 'they belong to the database that this one was copied from' END;
$$;

CREATE OR REPLACE FUNCTION coldfront._entry_policy(p_ref text) RETURNS SETOF coldfront.offload_policy
    LANGUAGE sql STABLE ROWS 1 SET search_path = pg_catalog, pg_temp AS $$
    SELECT p.* FROM coldfront.tiered_views AS v, coldfront._offload_policy(coldfront._view_of(v)) AS p
     WHERE v.iceberg_table = p_ref AND coldfront._offload_obstacle(v) IS NULL;
$$;

-- Returns an Age of common/core/src/offload.rs.
CREATE OR REPLACE FUNCTION coldfront._offload_age(p_entry coldfront.tiered_views, p_before timestamptz) RETURNS jsonb
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table  regclass := coldfront._view_of(p_entry);
    v_config coldfront.partition_config := coldfront._row_lifecycle(v_table);
    v_column name := nullif(v_config.time_column, 'xmin');
BEGIN
    IF coldfront._kind(p_entry) = 'by_partitions' THEN
        SELECT * INTO v_config FROM coldfront.partition_config
         WHERE (schema_name, table_name) = (p_entry.schema_name, p_entry.table_name);
        v_column := partition_column FROM coldfront.archive_watermark
                     WHERE (schema_name, table_name) = (p_entry.schema_name, p_entry.table_name);
    END IF;
    RETURN jsonb_build_object('before_ms', coldfront._unix_ms(p_before), 'column', v_column,
                              'key', coldfront._key_at(p_before, coldfront._base_type_of(v_table, v_column), v_config));
END
$$;

-- Returns a Rule of common/core/src/offload.rs.
CREATE OR REPLACE FUNCTION coldfront._offload_rule(p_entry coldfront.tiered_views, p_policy coldfront.offload_policy)
    RETURNS jsonb LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_build_object(
               'bucket', url,
               -- No file is that large.
               'min_bytes', CASE WHEN coldfront._listing_neighbor(b) IS NULL THEN p_policy.min_bytes
                                 ELSE 1::bigint << 62 END,
               'age', CASE WHEN p_policy.older_than IS NOT NULL
                           THEN coldfront._offload_age(p_entry, now() - p_policy.older_than) END,
               'listed_at_ms', CASE WHEN owner = coldfront._lister_id() THEN coldfront._unix_ms(listed_at) END)
      FROM coldfront.offload_bucket AS b WHERE url = p_policy.bucket;
$$;

-- Returns the rule of an Iceberg table, or NULL unless it has a bucket that all sessions know.
CREATE OR REPLACE FUNCTION coldfront._entry_rule(p_ref text) RETURNS jsonb
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM coldfront.offload_bucket) THEN
        RETURN NULL;
    END IF;
    RETURN (SELECT coldfront._offload_rule(v, p)
              FROM coldfront.tiered_views AS v, coldfront._entry_policy(p_ref) AS p, coldfront.offload_bucket AS b
             WHERE v.iceberg_table = p_ref AND b.url = p.bucket AND b.is_known);
END
$$;

-- The key of the lock that a pass shares while it may upload files of an Iceberg table to a bucket.
CREATE OR REPLACE FUNCTION coldfront._upload_key(p_ref text, p_bucket text) RETURNS bigint
    LANGUAGE sql STABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
    SELECT hashtextextended(format('coldfront_upload:%I %s %s', current_database(), p_ref, p_bucket), 0);
$$;

-- Returns a process that may still upload files of an Iceberg table to another bucket than that of its policy.
CREATE OR REPLACE FUNCTION coldfront._pass_with_former_bucket(p_ref text) RETURNS integer
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT min(l.pid) FROM coldfront.offload_bucket AS b, pg_locks AS l
     WHERE b.url IS DISTINCT FROM (SELECT bucket FROM coldfront._entry_policy(p_ref))
       AND (l.locktype, l.database, l.objsubid) = ('advisory', 0, 1)
       AND (l.classid::bigint << 32 | l.objid::bigint) = coldfront._upload_key(p_ref, b.url);
$$;

-- Returns the share of a pass's files that stays on the disk. The function runs as its owner to read the buckets.
CREATE OR REPLACE FUNCTION coldfront._local_share(p_table regclass) RETURNS float8
    LANGUAGE sql STABLE SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT 1 - count(*)::float8
      FROM coldfront._offload_policy(p_table) AS p JOIN coldfront.offload_bucket AS b ON b.url = p.bucket
     WHERE b.is_known AND p.older_than IS NULL AND coldfront._listing_neighbor(b) IS NULL;
$$;

-- Fails if a pass over the table has to wait for its bucket.
CREATE OR REPLACE FUNCTION coldfront._require_bucket(p_table regclass) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT coldfront._ask_bucket(bucket, '{"action": "probe"}') FROM coldfront._offload_policy(p_table)
     WHERE bucket IS NOT NULL;
$$;

-- Returns a process whose transaction may not know a bucket, and could therefore not follow a stub file. A session
-- keeps its configuration until its transaction ends. The function runs as its owner to see the other sessions.
CREATE OR REPLACE FUNCTION coldfront._await_sessions(p_bucket coldfront.offload_bucket) RETURNS integer
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_process integer;
BEGIN
    IF p_bucket.is_known OR p_bucket.named_at IS NULL THEN
        RETURN NULL;
    END IF;
    -- A standby reports its oldest snapshot, if hot_standby_feedback is on.
    SELECT a.pid INTO v_process FROM pg_stat_activity AS a LEFT JOIN pg_replication_slots AS s ON s.active_pid = a.pid
     WHERE a.pid <> pg_backend_pid() AND a.backend_type NOT LIKE 'autovacuum%'
       AND a.pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum)
       AND CASE WHEN a.datid IS NULL THEN age(coalesce(a.backend_xmin, s.xmin)) >= age(p_bucket.named_by::xid)
                ELSE a.datname = current_database() AND a.xact_start <= p_bucket.named_at END
     ORDER BY a.xact_start LIMIT 1;
    UPDATE coldfront.offload_bucket SET is_known = true WHERE url = p_bucket.url AND v_process IS NULL;
    RETURN v_process;
END
$$;

-- Returns the URL of a bucket in its usual spelling, or raises an error.
CREATE OR REPLACE FUNCTION coldfront._bucket_url(p_text text) RETURNS text
    LANGUAGE plpgsql IMMUTABLE STRICT SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_parts  text[] := regexp_match(btrim(p_text, E' \t\r\n'), '^([A-Za-z0-9]+)://([^/]+)(.*)$');
    v_scheme text := lower(v_parts[1]);
    v_path   text := rtrim(regexp_replace(v_parts[3], '/+', '/', 'g'), '/');
BEGIN
    -- The text may have a password, so the message does not repeat it.
    IF (v_scheme IN ('s3', 's3a', 's3n', 'gs', 'gcs', 'az', 'azure', 'abfs', 'abfss', 'wasb', 'wasbs')
        AND v_parts[2] ~ CASE WHEN v_scheme ~ '^(abfs|wasb)' THEN '^[\w.-]+(@[\w.-]+)?$' ELSE '^[\w.-]+$' END
        AND v_path !~ '[?#*[:cntrl:]]|/\.\.?(/|$)') IS NOT TRUE THEN
        RAISE EXCEPTION 'coldfront: bucket must be a URL such as s3://bucket/path, gs://bucket/path or '
                        'az://container/path'
            USING ERRCODE = '22023',
                  HINT = 'Pass the endpoint and the credentials to coldfront.set_storage_secret() instead.';
    ELSIF v_parts[2] ~ '--table-s3$' THEN
        RAISE EXCEPTION 'coldfront: cannot offload to a table bucket, which removes the objects that it does not know'
            USING ERRCODE = '0A000', HINT = 'Use a general purpose bucket.';
    END IF;
    RETURN CASE WHEN v_scheme ~ '^s3' THEN 's3' WHEN v_scheme = 'gcs' THEN 'gs' ELSE v_scheme END
           || '://' || v_parts[2] || v_path;
END
$$;

-- Returns the registry entries that a call for a table, or with NULL for all tables, concerns.
CREATE OR REPLACE FUNCTION coldfront._offloaded_entries(p_table regclass) RETURNS SETOF coldfront.tiered_views
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM coldfront.tiered_views AS v
     WHERE p_table IS NULL OR p_table = ANY (coldfront._policy_holders(coldfront._view_of(v)))
     ORDER BY schema_name, table_name;
$$;

-- Vended credentials do not count, because they cover only the tables of their catalog.
CREATE OR REPLACE FUNCTION coldfront._require_storage_secret(p_url text) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
BEGIN
    IF NOT EXISTS (SELECT FROM coldfront.storage_secret WHERE purpose = 'storage' AND NOT payload ? 'Vended') THEN
        RAISE EXCEPTION 'coldfront: this database has no credentials for %', p_url
            USING ERRCODE = '42704', HINT = 'Set them with coldfront.set_storage_secret().';
    END IF;
END
$$;

-- Checks the arguments of a call, in which those that were omitted are NULL.
CREATE OR REPLACE FUNCTION coldfront._check_offload_policy(p coldfront.offload_policy) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_table  regclass := nullif(p.relation, 0);
    v_reason text;
BEGIN
    IF coldfront._embedded_warehouse() IS DISTINCT FROM coldfront._default_warehouse() THEN
        RAISE EXCEPTION 'coldfront: only the files of the default warehouse can be offloaded'
            USING ERRCODE = '55000', DETAIL = 'This database has a REST catalog, or coldfront.warehouse is set.';
    ELSIF p.min_bytes < 0 THEN
        RAISE EXCEPTION 'coldfront: min_size must be a size such as 4 MB' USING ERRCODE = '22023';
    ELSIF p.older_than NOT BETWEEN '0' AND '1000 years' THEN
        RAISE EXCEPTION 'coldfront: older_than must be between zero and 1000 years' USING ERRCODE = '22023';
    ELSIF p.bucket IS NULL AND p.older_than IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: older_than needs a bucket' USING ERRCODE = '22023';
    ELSIF v_table IS NOT NULL
          AND NOT EXISTS (SELECT FROM pg_class WHERE oid = v_table AND relkind IN ('r', 'p') AND relpersistence = 'p')
          AND NOT EXISTS (SELECT FROM coldfront._offloaded_entries(v_table)) THEN
        RAISE EXCEPTION 'coldfront: % is not a table that can have cold rows', v_table USING ERRCODE = '42809';
    END IF;
    PERFORM coldfront._require_storage_secret(p.bucket) WHERE p.bucket IS NOT NULL;
    v_reason := min(coldfront._offload_obstacle(v)) FROM coldfront._offloaded_entries(v_table) AS v
                 WHERE v_table IS NOT NULL;
    IF v_reason IS NOT NULL THEN
        RAISE EXCEPTION 'coldfront: cannot move the files of %, because %', v_table, v_reason USING ERRCODE = '55000';
    END IF;
END
$$;

-- Tests the bucket and records the policy. Returns the time of that change, or NULL after a dry run.
CREATE OR REPLACE FUNCTION coldfront._set_offload_policy(p_bucket text, p_table regclass, p_older_than interval,
                                                         p_publish interval, p_min_size text, p_dry_run boolean,
                                                         p_caller oid)
    RETURNS timestamptz LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v        coldfront.offload_policy := (coalesce(p_table, 0), coldfront._bucket_url(p_bucket),
                                          nullif(p_older_than, '0'), pg_size_bytes(p_min_size), gen_random_uuid(),
                                          clock_timestamp());
    v_former coldfront.offload_policy;
BEGIN
    PERFORM coldfront._reject_on_standby(), coldfront._await_relocation(), coldfront._check_offload_policy(v);
    PERFORM coldfront._check_offload_publishing(p_caller, v.bucket, p_table, p_publish);
    IF p_dry_run IS NULL THEN
        RAISE EXCEPTION 'coldfront: dry_run must not be null' USING ERRCODE = '22004';
    ELSIF v.bucket IS NOT NULL THEN
        PERFORM coldfront._name_bucket(v.bucket);
        PERFORM coldfront._rename_lister(url, NULL) FROM coldfront.offload_bucket AS b
         WHERE url = v.bucket AND coldfront._listing_neighbor(b) IS NOT NULL;
        PERFORM coldfront._announce_secret_change();
        PERFORM coldfront._ask_bucket(v.bucket, '{"action": "probe"}');
    END IF;
    -- Omitted arguments keep the values that are in force for the table, even while its files are back on the disk.
    SELECT * INTO v_former FROM coldfront._offload_policy(v.relation);
    v.older_than := nullif(coalesce(p_older_than, v_former.older_than), '0');
    v.min_bytes := coalesce(v.min_bytes, v_former.min_bytes, pg_size_bytes('4 MB'));
    -- A call also decides for the tables below its own.
    DELETE FROM coldfront.offload_policy AS p
     WHERE v.relation = ANY (coldfront._policy_holders(p.relation))
        OR p.relation = ANY (CASE WHEN p_table IS NOT NULL AND (coldfront._entry_of(p_table)).hot_table IS NOT NULL
                                  THEN (coldfront._policy_holders(p_table))[2:2] END)
        OR p.relation <> 0 AND NOT EXISTS (SELECT FROM pg_class WHERE oid = p.relation);
    INSERT INTO coldfront.offload_policy VALUES (v.*);
    IF p_dry_run THEN
        PERFORM coldfront._report_offload_plan(p_table, v);
        RAISE SQLSTATE 'CFOFF';
    END IF;
    RETURN v.changed_at;
EXCEPTION WHEN SQLSTATE 'CFOFF' THEN
    RETURN NULL;
END
$$;

-- Returns the Iceberg tables whose policy has changed since the task last completed.
CREATE OR REPLACE FUNCTION coldfront._tables_to_offload(p_table regclass) RETURNS SETOF text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT v.iceberg_table
      FROM coldfront._offloaded_entries(p_table) AS v CROSS JOIN coldfront._entry_policy(v.iceberg_table) AS p
      LEFT JOIN coldfront.offloaded_table AS o ON o.iceberg_table = v.iceberg_table
     WHERE o.revision IS DISTINCT FROM p.revision;
$$;

-- The task offload runs at most this often, unless a policy has changed.
CREATE OR REPLACE FUNCTION coldfront._offload_pause() RETURNS interval
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT 10 * setting::integer * interval '1 second' FROM pg_settings WHERE name = 'coldfront.maintenance_naptime';
$$;

-- Whether the task offload has work for a table that has a policy.
CREATE OR REPLACE FUNCTION coldfront._offload_is_due(p_entry coldfront.tiered_views) RETURNS boolean
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN r.failed AND r.started_at > p.changed_at AND now() - r.finished_at < pause THEN false
                WHEN o.revision IS DISTINCT FROM p.revision THEN b.is_known IS NOT FALSE
                -- A stub file may have appeared after the files were brought back.
                WHEN p.bucket IS NULL AND r.failed IS NOT TRUE THEN now() - o.finished_at >= '1 day'
                -- Files grow old without any commit.
                ELSE now() - o.finished_at
                     >= CASE WHEN o.version IS DISTINCT FROM coldfront._metadata_location(p_entry.iceberg_table)
                             THEN pause ELSE '1 day' END END
      FROM coldfront._entry_policy(p_entry.iceberg_table) AS p
     CROSS JOIN coldfront._offload_pause() AS pause
      LEFT JOIN coldfront.offload_bucket AS b ON b.url = p.bucket
      LEFT JOIN coldfront.offloaded_table AS o ON o.iceberg_table = p_entry.iceberg_table
      LEFT JOIN coldfront.maintenance_run AS r
        ON (r.schema_name, r.table_name, r.task) = (p_entry.schema_name, p_entry.table_name, 'offload');
$$;

CREATE OR REPLACE FUNCTION coldfront._note_offloaded(p_ref text, p_revision uuid, p_version text) RETURNS void
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO coldfront.offloaded_table
    SELECT iceberg_table, p_revision, p_version, now() FROM coldfront.tiered_views WHERE iceberg_table = p_ref
       FOR KEY SHARE SKIP LOCKED
        ON CONFLICT (iceberg_table) DO UPDATE
       SET (revision, version, finished_at) = (excluded.revision, excluded.version, excluded.finished_at);
$$;

-- Whether the files of a call are in their place. Raises the error of a task that has failed since the call began.
CREATE OR REPLACE FUNCTION coldfront._has_offloaded(p_table regclass, p_since timestamptz) RETURNS boolean
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_run coldfront.maintenance_run;
BEGIN
    IF NOT EXISTS (SELECT FROM coldfront.offload_policy WHERE changed_at = p_since) THEN
        RAISE EXCEPTION 'coldfront: another call of offload() has replaced the policy of this one'
            USING ERRCODE = '55000', HINT = 'coldfront.offload_status shows the policies that are in force.';
    END IF;
    SELECT r.* INTO v_run
      FROM coldfront.maintenance_run AS r JOIN coldfront.tiered_views USING (schema_name, table_name)
     WHERE iceberg_table IN (SELECT coldfront._tables_to_offload(p_table))
       AND r.task = 'offload' AND r.failed AND r.started_at >= p_since
     ORDER BY schema_name, table_name;
    IF FOUND THEN
        RAISE EXCEPTION 'coldfront: could not move all files of %.%: %',
            quote_ident(v_run.schema_name), quote_ident(v_run.table_name), v_run.outcome
            USING ERRCODE = '58030', DETAIL = 'The policy is in force. The files that could not move are unchanged.',
                  HINT = 'Remove the cause. Then repeat the call, or leave the rest to automatic maintenance.';
    END IF;
    RETURN NOT EXISTS (SELECT FROM coldfront._tables_to_offload(p_table));
END
$$;
