-- These check the caller's privileges on the table.
GRANT EXECUTE ON FUNCTION coldfront.table_watermark(regclass), coldfront.at_least(regclass, bigint) TO PUBLIC;
