-- Lists the tables of the schema $1.
SELECT pg_catalog.array_agg(oid ORDER BY oid) FROM pg_catalog.pg_class
 WHERE relnamespace OPERATOR(pg_catalog.=) $1 AND relkind OPERATOR(pg_catalog.=) ANY ('{r,p}')
