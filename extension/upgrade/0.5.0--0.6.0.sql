-- These statements adapt the objects of 0.5.0. The installation script of 0.6.0 runs after them. An update from an
-- earlier release runs them too, so they must tolerate missing objects.

DROP FUNCTION IF EXISTS coldfront._require_exporting(bigint);
-- The steps of a pass by rows now present its number.
DROP FUNCTION IF EXISTS coldfront._enter_first_pass(regclass), coldfront._first_pass_step(regclass),
                        coldfront._finish_first_pass(regclass), coldfront._fail_first_pass(regclass),
                        coldfront._begin_row_pass(regclass), coldfront._move_rows(regclass, bigint),
                        coldfront._pack_next_rows(regclass), coldfront._next_row_phase(regclass);
-- So do the steps of untiering.
DROP FUNCTION IF EXISTS coldfront._begin_untiering(regclass), coldfront._do_begin_untiering(regclass),
                        coldfront._try_untier_step(regclass), coldfront._untier_step(regclass, timestamptz, boolean),
                        coldfront._do_untier_step(regclass, timestamptz, boolean);
-- This function has lost an output, because it no longer returns virtual columns.
DROP FUNCTION IF EXISTS coldfront._columns(regclass);
-- The gate has replaced these.
DROP FUNCTION IF EXISTS coldfront._leave_snapshot_with(text), coldfront._owner_finds_row(oid, text),
                        coldfront._dependents(regclass), coldfront._keys_filter(name, text, name);
-- A mesh now holds back every definition whose owner is missing.
DROP FUNCTION IF EXISTS coldfront._runs_code(jsonb, jsonb, boolean);
-- The commits of other databases are no longer recognized by their times. The compactor looks for them anew.
DROP FUNCTION IF EXISTS coldfront._note_newer_metadata(text, text, timestamptz), coldfront._newer_metadata(),
    coldfront._dismiss_newer_metadata(text);
DO $$
BEGIN
    IF pg_catalog.to_regclass('coldfront.newer_metadata') IS NOT NULL THEN
        DELETE FROM coldfront.newer_metadata;
    END IF;
END
$$;
-- DDL now goes through the gate too, which makes the confinement of its expressions unnecessary.
DROP FUNCTION IF EXISTS coldfront._unguarded(text), coldfront._on_heap_part(oid, text, boolean),
    coldfront._confine_session(oid, boolean), coldfront._query_for_role(oid, text),
    coldfront._run_confined(regclass, text), coldfront._do_run_confined(regclass, text),
    coldfront._alter_as_owner(regclass, text, text), coldfront._may_run_checks(regtype),
    coldfront._refuse_running_code(regclass, text), coldfront._describe_dependency(oid, oid);
-- The function that replaces these truncates the table too.
DROP FUNCTION IF EXISTS coldfront._emptied_indexes(), coldfront._shrink_indexes(oid);
DROP FUNCTION IF EXISTS coldfront._drop_cold_tier(text, text, boolean, text, boolean);
-- The first of these gains arguments, and the second no longer decides whether it applies.
DROP FUNCTION IF EXISTS coldfront._mirror_table(regclass, jsonb, text[], text[], boolean),
    coldfront._defer_default(regclass, name, bytea);
-- One assessment has replaced these, and the others gain a result column.
DROP FUNCTION IF EXISTS coldfront._choose_time_column, coldfront._advised_obstacles, coldfront._prefers_partitions,
    coldfront._report_hot_indexes, coldfront._do_advise_table, coldfront._advise_table, coldfront._advise_tables;
-- So does advise(). If a user's object depends on it, the former function becomes a wrapper in that object's schema.
DO $$
DECLARE
    v_schema text := (SELECT (pg_catalog.pg_identify_object_as_address(classid, objid, 0)).object_names[1]
                        FROM pg_catalog.pg_depend
                       WHERE refclassid = 'pg_catalog.pg_proc'::pg_catalog.regclass
                         AND refobjid = pg_catalog.to_regproc('coldfront.advise') ORDER BY objid LIMIT 1);
BEGIN
    IF v_schema IS NULL THEN
        DROP FUNCTION IF EXISTS coldfront.advise;
        RETURN;
    END IF;
    CREATE OR REPLACE FUNCTION coldfront.advise(hot_period interval DEFAULT '90 days', min_size text DEFAULT '100 MB')
        RETURNS TABLE (relation regclass, total_bytes bigint, saved_bytes bigint, time_column name, obstacles text,
                       command text)
        LANGUAGE sql SET search_path = pg_catalog, pg_temp
        AS 'SELECT relation, total_bytes, saved_bytes, time_column, obstacles, command FROM coldfront.advise($1, $2)';
    ALTER EXTENSION coldfront DROP FUNCTION coldfront.advise;
    ALTER FUNCTION coldfront.advise RENAME TO coldfront_advise_0_5;
    EXECUTE pg_catalog.format('ALTER FUNCTION coldfront.coldfront_advise_0_5 SET SCHEMA %I', v_schema);
END
$$;
-- See legacy/protect_parts.sql.
SELECT pg_catalog.set_config('coldfront_update.closes_sequences', 'on', true);
