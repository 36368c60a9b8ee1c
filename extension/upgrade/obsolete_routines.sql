-- Drops the routines that changed_routines.sql has marked, and the triggers on the extension's own relations that still
-- call them. Any other dependent object makes the update fail, because it could neither be run nor be restored.
DO $$
DECLARE
    v_routines regprocedure[] := ARRAY(SELECT oid FROM pg_proc
                                        WHERE pronamespace = 'coldfront'::regnamespace
                                          AND 'coldfront_update.is_obsolete=on' = ANY (proconfig));
    v_detail   text;
    v          record;
BEGIN
    FOR v IN SELECT t.tgname, t.tgrelid::regclass AS relation
               FROM pg_trigger AS t
               JOIN pg_depend AS d ON (d.classid, d.objid, d.deptype) = ('pg_class'::regclass, t.tgrelid, 'e')
               JOIN pg_extension AS e ON e.oid = d.refobjid AND e.extname = 'coldfront'
              WHERE t.tgfoid = ANY (v_routines::oid[]) LOOP
        EXECUTE format('DROP TRIGGER %I ON %s', v.tgname, v.relation);
    END LOOP;
    IF v_routines <> '{}' THEN
        EXECUTE 'DROP ROUTINE ' || array_to_string(v_routines, ', ');
    END IF;
EXCEPTION WHEN dependent_objects_still_exist THEN
    GET STACKED DIAGNOSTICS v_detail = PG_EXCEPTION_DETAIL;
    RAISE EXCEPTION 'coldfront: cannot update the extension, because other objects depend on routines that it removes'
        USING ERRCODE = '2BP01', DETAIL = v_detail, HINT = 'Drop or change those objects, and repeat the update.';
END
$$;
