-- Says which files are on the disk and which are in a bucket.

-- Returns the bytes of a table's current data files. "selected" counts the local ones that p_rule wants in its bucket.
CREATE OR REPLACE FUNCTION coldfront._placement(p_entry coldfront.tiered_views, p_rule jsonb,
                                                OUT offloaded bigint, OUT local bigint, OUT selected bigint)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT * FROM jsonb_to_record(coldfront._upkeep(jsonb_build_object(
        'task', 'placement', 'table', p_entry.iceberg_table, 'rule', p_rule,
        'metadata', coldfront._metadata_location(p_entry.iceberg_table))))
        AS r (offloaded bigint, local bigint, selected bigint);
$$;

-- Adds up the placement of a table, or with NULL of all that the caller may see. It is NULL if the engine does not
-- answer in time.
CREATE OR REPLACE FUNCTION coldfront._total_placement(p_table regclass, OUT offloaded bigint, OUT local bigint)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_end timestamptz := clock_timestamp() + interval '5 seconds';
BEGIN
    PERFORM coldfront._limit_wait(5000);
    SELECT coalesce(sum(p.offloaded), 0), coalesce(sum(p.local), 0) INTO offloaded, local
      FROM (SELECT v FROM coldfront._offloaded_entries(p_table) AS v
             WHERE coldfront._is_shown(v.schema_name, v.table_name) OFFSET 0) AS shown,
           coldfront._placement(v, NULL) AS p;
    PERFORM coldfront._unlimit_wait();
EXCEPTION WHEN query_canceled OR OTHERS THEN
    PERFORM coldfront._unlimit_wait();
    IF SQLSTATE = '57014' AND clock_timestamp() < v_end THEN
        RAISE;
    END IF;
END
$$;

-- The functions with the prefix _do_ implement entry points; see common/owner_calls.sql. They run as their owner,
-- because an administrator may have no privileges on the tables, and return no values of rows.
CREATE OR REPLACE FUNCTION coldfront._do_bucket_bytes(p_table regclass, p_state text) RETURNS bigint
    LANGUAGE sql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN NOT EXISTS (SELECT FROM coldfront.offload_bucket) THEN 0
                WHEN p_state NOT IN ('locked', 'unreachable') THEN (coldfront._total_placement(p_table)).offloaded END;
$$;
CREATE OR REPLACE FUNCTION coldfront._bucket_bytes(p_table regclass, p_state text) RETURNS bigint
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'coldfront_owner_report';

CREATE OR REPLACE FUNCTION coldfront._do_advise_offloading(p_min_bytes bigint) RETURNS void
    LANGUAGE plpgsql SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v record;
BEGIN
    IF coldfront._embedded_warehouse() IS DISTINCT FROM coldfront._default_warehouse()
       OR NOT EXISTS (SELECT FROM coldfront.tiered_views) THEN
        RETURN;
    END IF;
    v := coldfront._total_placement(NULL);
    IF v.offloaded > 0 THEN
        RAISE NOTICE 'coldfront: the cold rows take % on this server and % in buckets',
            pg_size_pretty(v.local), pg_size_pretty(v.offloaded)
            USING HINT = 'The view coldfront.offload_status has the policy of each table.';
    ELSIF v.local >= greatest(p_min_bytes, pg_size_bytes('4 MB')) THEN
        RAISE NOTICE 'coldfront: the cold rows take % on this server and in each of its backups',
            pg_size_pretty(v.local)
            USING HINT = 'An administrator can move them to a bucket with '
                         'CALL coldfront.offload(''s3://bucket/path'').';
    END IF;
END
$$;
CREATE OR REPLACE FUNCTION coldfront._advise_offloading(p_min_bytes bigint) RETURNS void
    LANGUAGE c STRICT AS 'MODULE_PATHNAME', 'coldfront_owner_report';

CREATE OR REPLACE VIEW coldfront.buckets AS
    SELECT url, server, listed_at, (survey ->> 'used_bytes')::bigint AS used_bytes,
           (survey ->> 'unused_bytes')::bigint AS unused_bytes,
           pg_catalog.to_timestamp((survey #>> '{last_expiry,ran_at_ms}')::bigint / 1000) AS expired_at,
           CASE WHEN error IS NULL OR pg_catalog.pg_has_role('coldfront_admin', 'USAGE') THEN error
                ELSE '(shown only to administrators)' END AS trouble
      FROM coldfront.offload_bucket;
COMMENT ON VIEW coldfront.buckets IS 'What this server found in each bucket when it last left its list there';
GRANT SELECT ON coldfront.buckets TO coldfront_admin, pg_monitor;

CREATE OR REPLACE FUNCTION coldfront._report_offload_plan(p_table regclass, p_policy coldfront.offload_policy)
    RETURNS void LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v record;
BEGIN
    SELECT coalesce(sum(offloaded), 0) AS offloaded, coalesce(sum(selected), 0) AS selected,
           coalesce(sum(local - selected), 0) AS rest INTO v
      FROM coldfront._offloaded_entries(p_table) AS e,
           coldfront._placement(e, coldfront._offload_rule(e, p_policy)) AS p
     WHERE coldfront._offload_obstacle(e) IS NULL;
    IF p_policy.bucket IS NULL THEN
        RAISE NOTICE 'coldfront: % of current data files would return to the disk', pg_size_pretty(v.offloaded);
    ELSE
        RAISE NOTICE 'coldfront: % can be used; % would leave the disk, % would stay, and % has been offloaded already',
            p_policy.bucket, pg_size_pretty(v.selected), pg_size_pretty(v.rest), pg_size_pretty(v.offloaded);
    END IF;
END
$$;

-- Tells the caller of offload() what has become of the files.
CREATE OR REPLACE FUNCTION coldfront._report_offloading(p_table regclass) RETURNS void
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_policy coldfront.offload_policy := (SELECT p FROM coldfront.offload_policy AS p
                                           WHERE relation = coalesce(p_table, 0));
    v_total  record := coldfront._total_placement(p_table);
    v_note   text;
BEGIN
    IF v_policy.bucket IS NULL THEN
        RAISE NOTICE 'coldfront: % of data files are on the disk', pg_size_pretty(v_total.local)
            USING HINT = 'Keep the bucket for as long as a backup or a dropped table needs it.';
        RETURN;
    END IF;
    RAISE NOTICE 'coldfront: % of data files are in %, and % are on the disk',
        pg_size_pretty(v_total.offloaded), v_policy.bucket, pg_size_pretty(v_total.local)
        USING DETAIL = format('A file stays on the disk while it is smaller than %s%s.',
                              pg_size_pretty(v_policy.min_bytes),
                              ', or has rows that are not older than ' || v_policy.older_than);
    FOR v_note IN SELECT format('the files of %s stay where they are, because %s', coldfront._view_of(v), o)
                    FROM coldfront._offloaded_entries(p_table) AS v, coldfront._offload_obstacle(v) AS o
                   WHERE o IS NOT NULL LOOP
        RAISE NOTICE 'coldfront: %', v_note;
    END LOOP;
END
$$;
