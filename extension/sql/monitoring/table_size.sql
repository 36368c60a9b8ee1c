-- The function checks the caller's privileges on the table.
CREATE OR REPLACE FUNCTION coldfront.table_size(p_relation regclass, OUT heap_bytes bigint, OUT lake_bytes bigint,
                                                OUT lake_rows bigint)
    RETURNS SETOF record
    LANGUAGE c STRICT ROWS 1 AS 'MODULE_PATHNAME', 'table_size_wrapper';
COMMENT ON FUNCTION coldfront.table_size IS
    'Returns the size of a relation in PostgreSQL and in the current snapshot of its Iceberg table';
