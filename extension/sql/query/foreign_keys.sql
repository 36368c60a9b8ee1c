-- A key with PERIOD is checked row by row, so it is listed for each table that has rows. Any other is listed once.
SELECT k.oid, k.conname::pg_catalog.text, k.conrelid, k.confrelid, has_period
  FROM pg_catalog.pg_constraint AS k JOIN pg_catalog.pg_class AS c ON c.oid OPERATOR(pg_catalog.=) k.conrelid
  LEFT JOIN pg_catalog.pg_constraint AS parent ON parent.oid OPERATOR(pg_catalog.=) k.conparentid,
       LATERAL (SELECT pg_catalog.to_jsonb(k) OPERATOR(pg_catalog.@>) '{"conperiod": true}') AS p (has_period)
 WHERE k.contype OPERATOR(pg_catalog.=) 'f' AND k.convalidated
   AND (parent.oid IS NULL OR has_period AND parent.conrelid OPERATOR(pg_catalog.<>) k.conrelid)
   AND (NOT has_period OR c.relkind OPERATOR(pg_catalog.=) 'r')
   AND ARRAY[k.conrelid, k.confrelid] OPERATOR(pg_catalog.&&)
       ARRAY(SELECT relid::pg_catalog.oid FROM pg_catalog.pg_partition_ancestors($1) UNION SELECT $1)
 ORDER BY k.oid
