-- Up to release 0.3.0, the parts of a table had default privileges and no row security. See table/part_access.sql.
-- Up to 0.5.0, everyone could use the identity sequences of a view. The servers of a mesh still need that until all of
-- them have been updated, so check() reports it there instead.
DO $$
DECLARE
    v_table regclass;
    v_parts oid[];
    v_open  oid[] := ARRAY(SELECT sequence FROM coldfront._open_identities()
                            WHERE pg_catalog.current_setting('coldfront_update.closes_sequences', true) = 'on'
                              AND NOT EXISTS (SELECT FROM pg_catalog.pg_publication
                                               WHERE pubname = 'coldfront_claims'));
BEGIN
    PERFORM coldfront._ddl(s, pg_catalog.format('REVOKE USAGE ON SEQUENCE %s FROM PUBLIC', s::regclass))
       FROM pg_catalog.unnest(v_open) AS s;
    PERFORM pg_catalog.set_config('coldfront_update.closes_sequences', 'off', true);
    FOR v_table IN SELECT coldfront._view_of(v) FROM coldfront.tiered_views AS v LOOP
        PERFORM coldfront._confine_parts(v_table), coldfront._mirror_row_security(v_table);
        -- PostgreSQL takes the privileges that a script sets for those of the extension, which dumps leave out.
        v_parts := v_open || ARRAY(SELECT coldfront._parts_of(v_table)::oid);
        DELETE FROM pg_catalog.pg_init_privs
         WHERE classoid = 'pg_catalog.pg_class'::regclass AND objoid = ANY (v_parts);
        DELETE FROM pg_catalog.pg_shdepend USING pg_catalog.pg_database AS d
         WHERE (d.datname, dbid, deptype) = (pg_catalog.current_database(), d.oid, 'i')
           AND classid = 'pg_catalog.pg_class'::regclass AND objid = ANY (v_parts);
    END LOOP;
END
$$;
