SELECT pg_catalog.array_agg(c.oid) FROM coldfront.tiered_views AS v
  JOIN pg_catalog.pg_class AS c ON c.oid OPERATOR(pg_catalog.=) coldfront._view_of(v)::pg_catalog.oid
 WHERE c.relnamespace OPERATOR(pg_catalog.=) $1
