SELECT k.oid, k.conname::pg_catalog.text, k.conrelid, k.confrelid
  FROM pg_catalog.pg_constraint AS k
 WHERE k.contype OPERATOR(pg_catalog.=) 'f' AND k.convalidated AND k.conparentid OPERATOR(pg_catalog.=) 0
   AND ARRAY[k.conrelid, k.confrelid] OPERATOR(pg_catalog.&&) ARRAY(SELECT relid::pg_catalog.oid FROM pg_catalog.pg_partition_ancestors($1) UNION SELECT $1)
 ORDER BY k.oid
