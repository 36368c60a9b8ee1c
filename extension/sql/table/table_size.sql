-- The function checks the caller's privileges on the table.
CREATE OR REPLACE FUNCTION coldfront.table_size(p_relation regclass, OUT heap_bytes bigint, OUT lake_bytes bigint,
                                                OUT lake_rows bigint)
    RETURNS SETOF record
    LANGUAGE c STRICT ROWS 1 AS 'MODULE_PATHNAME', 'table_size_wrapper';
COMMENT ON FUNCTION coldfront.table_size IS
    'Returns the size of the hot and undrained rows with their indexes, and the size and the number of rows of the '
    'current Iceberg snapshot. Any role with SELECT on the table can call it';
