-- Columns of cold tables that hold the type $1, also through domains and arrays.
WITH RECURSIVE types (oid, in_array) AS (
    SELECT $1, false
    UNION
    SELECT t.oid, types.in_array OR t.typelem OPERATOR(pg_catalog.=) types.oid
      FROM types JOIN pg_catalog.pg_type AS t ON types.oid OPERATOR(pg_catalog.=) ANY (ARRAY[t.typbasetype, t.typelem]))
SELECT a.attrelid, a.attname::pg_catalog.text, types.in_array
  FROM types
  JOIN pg_catalog.pg_attribute AS a ON a.atttypid OPERATOR(pg_catalog.=) types.oid
  JOIN pg_catalog.pg_class AS c ON c.oid OPERATOR(pg_catalog.=) a.attrelid
 WHERE c.relnamespace OPERATOR(pg_catalog.=) 'coldfront_cold'::pg_catalog.regnamespace AND c.relkind OPERATOR(pg_catalog.=) 'f'
 ORDER BY a.attrelid, a.attnum
