SELECT pg_catalog.string_agg(url, pg_catalog.chr(10) ORDER BY url)
  FROM coldfront.offload_bucket
HAVING pg_catalog.count(*) OPERATOR(pg_catalog.>) 0
