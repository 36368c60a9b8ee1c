-- Carries a table's offload policy and its choices in "types" through a drop. Both name the table by its OID, and
-- without them the default policy would publish the restored table with all its columns.

-- The policy may be that of a parent, because a partition is restored as a table of its own.
CREATE OR REPLACE FUNCTION coldfront._describe_offloading(p_table regclass) RETURNS jsonb
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT jsonb_strip_nulls(jsonb_build_object(
               'policy', (SELECT to_jsonb(o) FROM coldfront._offload_policy(p_table) AS o WHERE o.relation <> 0),
               'default_revision', (SELECT revision FROM coldfront.offload_policy WHERE relation = 0)))
           || jsonb_build_object('choices', coalesce(coldfront._choices_for(p_table, true), '{}'));
$$;

-- p_saved is NULL if an earlier release has dropped the table. The function runs as its owner to write the policies and
-- the choices.
CREATE OR REPLACE FUNCTION coldfront._restore_offloading(p_table regclass, p_saved jsonb) RETURNS void
    LANGUAGE sql STRICT SECURITY DEFINER SET search_path = pg_catalog, pg_temp AS $$
    INSERT INTO coldfront.offload_policy (relation, bucket, older_than, min_bytes)
    SELECT p_table::oid, b.url, CASE WHEN b.url IS NOT NULL THEN o.older_than END, o.min_bytes
      FROM jsonb_populate_record(NULL::coldfront.offload_policy, p_saved -> 'policy') AS o
      -- Only offload() returns to a bucket, or names it in a restored dump.
      LEFT JOIN coldfront.offload_bucket AS b ON b.url = o.bucket AND coldfront._has_left_bucket(b) IS NOT TRUE
     WHERE p_saved ? 'policy'
       -- A call for all tables replaces the policies of single ones.
       AND (SELECT revision::text FROM coldfront.offload_policy WHERE relation = 0)
           IS NOT DISTINCT FROM (p_saved ->> 'default_revision')
        ON CONFLICT (relation) DO NOTHING;
    INSERT INTO coldfront.kept_choices (schema_name, table_name, relations, choices, state)
    SELECT n.nspname, c.relname, ARRAY[c.oid], p_saved -> 'choices',
           coldfront._restored_state(to_jsonb(ARRAY(SELECT jsonb_object_keys(p_saved -> 'choices'))), c.oid)
      FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace
     WHERE c.oid = p_table AND p_saved -> 'choices' <> '{}';
$$;
