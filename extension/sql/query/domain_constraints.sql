-- The validated constraints of the domain $1. NOT NULL has the OID 0 and no expression.
SELECT oid, conbin::pg_catalog.text FROM pg_catalog.pg_constraint
 WHERE contypid OPERATOR(pg_catalog.=) $1 AND convalidated AND conbin IS NOT NULL
UNION ALL
SELECT 0, NULL FROM pg_catalog.pg_type WHERE oid OPERATOR(pg_catalog.=) $1 AND typnotnull
