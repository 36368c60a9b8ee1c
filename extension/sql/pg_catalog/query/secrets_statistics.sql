WITH options AS (UPDATE pg_catalog.pg_attribute SET attstattarget = 0
                  WHERE attrelid OPERATOR(pg_catalog.=) 'pg_catalog.pg_user_mapping'::pg_catalog.regclass
                    AND attname OPERATOR(pg_catalog.=) 'umoptions'
                    AND (attstattarget OPERATOR(pg_catalog.=) 0) IS NOT TRUE
                 RETURNING attrelid, attnum)
DELETE FROM pg_catalog.pg_statistic USING options
 WHERE starelid OPERATOR(pg_catalog.=) attrelid AND staattnum OPERATOR(pg_catalog.=) attnum
