-- Up to release 0.3.0, the parts of a table had default privileges and no row security. See table/part_access.sql.
DO $$
DECLARE
    v_table regclass;
    v_parts oid[];
BEGIN
    FOR v_table IN SELECT coldfront._view_of(v) FROM coldfront.tiered_views AS v LOOP
        PERFORM coldfront._confine_parts(v_table), coldfront._mirror_row_security(v_table);
        -- PostgreSQL takes the privileges that a script sets for those of the extension, which dumps leave out.
        -- The conversion of a view changes those of the table and its sequences too.
        v_parts := ARRAY(SELECT coldfront._parts_of(v_table)::oid UNION ALL SELECT v_table
                         UNION ALL
                         SELECT objid FROM pg_catalog.pg_depend JOIN pg_catalog.pg_sequence ON seqrelid = objid
                          WHERE classid = 'pg_catalog.pg_class'::regclass AND refclassid = classid
                            AND refobjid = v_table);
        DELETE FROM pg_catalog.pg_init_privs
         WHERE classoid = 'pg_catalog.pg_class'::regclass AND objoid = ANY (v_parts);
        DELETE FROM pg_catalog.pg_shdepend USING pg_catalog.pg_database AS d
         WHERE (d.datname, dbid, deptype) = (pg_catalog.current_database(), d.oid, 'i')
           AND classid = 'pg_catalog.pg_class'::regclass AND objid = ANY (v_parts);
    END LOOP;
END
$$;
