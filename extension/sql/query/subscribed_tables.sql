-- Lists the tables in ColdFront's schemas that subscription $1 writes to, unless it is a link of a mesh. A link has
-- only the publications $2. It belongs to a superuser or, if its owner has lost that attribute, its peer has a slot on
-- this server.
SELECT s.oid, c.oid, r.srsubstate IN ('d', 'f')
  FROM pg_subscription AS s JOIN pg_database AS d ON d.oid = s.subdbid AND d.datname = current_database()
  JOIN pg_subscription_rel AS r ON r.srsubid = s.oid
  JOIN pg_class AS c ON c.oid = r.srrelid JOIN pg_namespace AS n ON n.oid = c.relnamespace
 WHERE s.subname = $1::name AND starts_with(n.nspname, 'coldfront')
   AND NOT (s.subpublications <@ $2
            AND ((SELECT rolsuper FROM pg_roles WHERE oid = s.subowner)
                 OR format('coldfront_%s_%s', d.oid, substring(s.subname FROM '^coldfront_([0-9]+)$'))
                    IN (SELECT slot_name FROM pg_replication_slots)))
 ORDER BY n.nspname, c.relname
