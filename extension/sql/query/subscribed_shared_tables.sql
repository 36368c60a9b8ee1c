-- Lists the Iceberg tables that subscription $1 writes to, with its connection string and whether that must have a
-- password. With $2, only the tables that this transaction has added count.
SELECT s.oid, r.srrelid, r.srsubstate IN ('d', 'f'), v.table_uuid::text, s.subconninfo,
       s.subpasswordrequired AND NOT o.rolsuper
  FROM pg_subscription AS s JOIN pg_database AS d ON d.oid = s.subdbid AND d.datname = current_database()
  JOIN pg_roles AS o ON o.oid = s.subowner
  JOIN pg_subscription_rel AS r ON r.srsubid = s.oid,
       coldfront._entry_of(r.srrelid) AS v
 WHERE s.subname = $1::name AND CASE WHEN v.table_uuid IS NOT NULL THEN coldfront._kind(v) = 'decoupled' END
   AND (NOT $2 OR r.xmin = pg_current_xact_id_if_assigned()::xid)
