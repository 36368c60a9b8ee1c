-- The functions that capture the changes of a range in release 0.5.0 call one that no longer exists. An attempt that
-- has not reached its cutover notices this change, and begins again.
UPDATE pg_catalog.pg_proc SET prosrc = pg_catalog.replace(prosrc, '._run_confined(', '._as_owner(')
 WHERE pronamespace = 'coldfront_archive'::regnamespace AND pg_catalog.strpos(prosrc, '._run_confined(') > 0;
