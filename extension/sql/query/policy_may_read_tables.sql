-- A policy has no recorded dependency on a built-in function or operator.
SELECT ''
 WHERE current_setting('row_security')::boolean
       AND EXISTS (SELECT FROM pg_policy AS p JOIN pg_depend AS d ON (d.classid, d.objid) = (p.tableoid, p.oid)
                    WHERE p.polrelid = $1 AND p.polcmd IN ('r', '*') AND d.refobjid <> $1
                      AND d.refclassid IN ('pg_class'::regclass, 'pg_proc'::regclass, 'pg_operator'::regclass))
