-- When a script grants or revokes a privilege, PostgreSQL records all privileges on the object as those of the
-- extension, and dumps leave them out. In an update, they include what users have granted, which this file removes
-- from the record. It must come after the last GRANT and REVOKE.
DO $$
DECLARE
    c_grantees constant oid[] := '{coldfront_admin, pg_monitor, pg_read_all_data}'::regrole[];
    v          record;
BEGIN
    FOR v IN
        SELECT i.classoid, i.objoid, i.objsubid, array_agg(item) AS items, array_agg(g.grantee) AS grantees
          FROM pg_catalog.pg_init_privs AS i
          JOIN pg_catalog.pg_depend AS d ON (d.classid, d.objid, d.deptype) = (i.classoid, i.objoid, 'e')
          JOIN pg_catalog.pg_extension AS e ON e.oid = d.refobjid AND e.extname = 'coldfront'
          LEFT JOIN pg_catalog.pg_proc AS p ON (p.tableoid, p.oid) = (i.classoid, i.objoid)
          LEFT JOIN pg_catalog.pg_namespace AS n ON (n.tableoid, n.oid) = (i.classoid, i.objoid),
               unnest(i.initprivs) AS item, aclexplode(ARRAY[item]) AS g
         WHERE CASE g.grantee
                   WHEN 0 THEN n.nspname = 'duckdb'
                               OR p.prosrc IN ('query_wrapper', 'raw_query_wrapper', 'iceberg_scan_wrapper')
                   ELSE g.grantee <> ALL (c_grantees || g.grantor)
               END
         GROUP BY 1, 2, 3
    LOOP
        UPDATE pg_catalog.pg_init_privs
           SET initprivs = ARRAY(SELECT item FROM unnest(initprivs) AS item WHERE NOT item = ANY (v.items))
         WHERE (classoid, objoid, objsubid) = (v.classoid, v.objoid, v.objsubid);
        DELETE FROM pg_catalog.pg_init_privs
         WHERE (classoid, objoid) = (v.classoid, v.objoid) AND cardinality(initprivs) = 0;
        DELETE FROM pg_catalog.pg_shdepend USING pg_catalog.pg_database AS d
         WHERE (d.datname, dbid, deptype) = (current_database(), d.oid, 'i')
           AND (classid, objid, objsubid) = (v.classoid, v.objoid, v.objsubid) AND refobjid = ANY (v.grantees);
    END LOOP;
END
$$;
