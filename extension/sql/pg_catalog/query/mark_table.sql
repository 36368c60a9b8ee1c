UPDATE pg_catalog.pg_class
   SET reloptions = CASE WHEN $2 THEN pg_catalog.array_append(reloptions, 'has_cold_rows=true')
                         WHEN pg_catalog.cardinality(reloptions) OPERATOR(pg_catalog.>) 1
                             THEN pg_catalog.array_remove(reloptions, 'has_cold_rows=true') END
 WHERE oid OPERATOR(pg_catalog.=) $1
   AND (pg_catalog.array_position(reloptions, 'has_cold_rows=true') IS NULL) OPERATOR(pg_catalog.=) $2
