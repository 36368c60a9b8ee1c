-- A key with PERIOD is checked row by row, so it is listed for each table that has rows. Any other is listed once.
-- With $2, a key is also checked row by row if no single owner can read all rows of both its sides.
SELECT k.oid, k.conname::pg_catalog.text, k.conrelid, k.confrelid, is_by_row
  FROM pg_catalog.pg_constraint AS k JOIN pg_catalog.pg_class AS c ON c.oid OPERATOR(pg_catalog.=) k.conrelid
  LEFT JOIN pg_catalog.pg_constraint AS parent ON parent.oid OPERATOR(pg_catalog.=) k.conparentid,
       LATERAL (SELECT pg_catalog.to_jsonb(k) OPERATOR(pg_catalog.@>) '{"conperiod": true}'
                       OR $2 AND (pg_catalog.count(DISTINCT part.relowner) OPERATOR(pg_catalog.>) 1
                                  OR pg_catalog.bool_or(part.relrowsecurity))
                  FROM (VALUES (k.conrelid), (k.confrelid)) AS s (side)
                  LEFT JOIN pg_catalog.pg_partition_tree(pg_catalog.pg_partition_root(side)) AS tree ON true
                  JOIN pg_catalog.pg_class AS part
                    ON part.oid OPERATOR(pg_catalog.=) coalesce(tree.relid::pg_catalog.oid, side)) AS p (is_by_row)
 WHERE k.contype OPERATOR(pg_catalog.=) 'f' AND k.convalidated
   AND (parent.oid IS NULL OR is_by_row AND parent.conrelid OPERATOR(pg_catalog.<>) k.conrelid)
   AND (NOT is_by_row OR c.relkind OPERATOR(pg_catalog.=) 'r')
   AND ARRAY[k.conrelid, k.confrelid] OPERATOR(pg_catalog.&&)
       ARRAY(SELECT relid::pg_catalog.oid FROM pg_catalog.pg_partition_ancestors($1) UNION SELECT $1)
 ORDER BY k.oid
