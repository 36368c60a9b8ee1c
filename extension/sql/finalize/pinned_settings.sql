-- A function's body is parsed with the settings of the session that calls it, and two of them change what a literal
-- means. Every function that pins search_path therefore pins these too, so that text which one function builds means
-- the same to the next. This file must come after the last function.
DO $$
DECLARE
    v_routine regprocedure;
BEGIN
    FOR v_routine IN
        SELECT p.oid FROM pg_catalog.pg_proc AS p
          JOIN pg_catalog.pg_depend AS d ON (d.classid, d.objid, d.deptype) = (p.tableoid, p.oid, 'e')
          JOIN pg_catalog.pg_extension AS e ON e.oid = d.refobjid
         WHERE e.extname = 'coldfront' AND p.proconfig IS NOT NULL
    LOOP
        EXECUTE pg_catalog.format('ALTER ROUTINE %s SET standard_conforming_strings = on SET array_nulls = on',
                                  v_routine);
    END LOOP;
END
$$;
