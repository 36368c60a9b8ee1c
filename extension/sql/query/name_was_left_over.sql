-- Returns a row if a registry entry has the name $1.$2, although its table does not exist.
SELECT '' FROM coldfront.tiered_views AS v
 WHERE schema_name = $1 AND $2 IN (table_name, hot_table)
   AND NOT EXISTS (SELECT FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace
                    WHERE (nspname, relname) = (v.schema_name, v.table_name))
