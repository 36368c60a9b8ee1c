-- These statements adapt the objects of 0.2.0. An earlier release may lack some of those objects.

DROP FUNCTION IF EXISTS coldfront._new_lake_name(text, text), coldfront._refuse_used_ref(text), coldfront._lake_misplaced(text),
    coldfront._copied_to_identity(regclass), coldfront._mirror_lake(text, text, regclass, regclass);
DROP FUNCTION IF EXISTS coldfront._become_iceberg(regclass, text[]), coldfront._add_lake_column(text, text, text);
DROP FUNCTION IF EXISTS coldfront._is_behind(text), coldfront._catch_up(text), coldfront._put_aside(text, text, text);
DROP FUNCTION IF EXISTS coldfront._leave_wal(name, text), coldfront._forget_relation(text);
DROP FUNCTION IF EXISTS coldfront._tier_query, coldfront._defaults, coldfront._redefine, coldfront._check_references, coldfront._refuse_straddling,
    coldfront._stranded, coldfront._attempt, coldfront._mirror_columns, coldfront._mirror_rename, coldfront._renew_delta, coldfront._references,
    coldfront._as_owner, coldfront._parents_of, coldfront._settle_children, coldfront._is_of_this_database, coldfront._guard_references,
    coldfront._unguard_parents;
DROP FUNCTION IF EXISTS coldfront._refuse_part, coldfront._refuse_for_iceberg, coldfront._let_sequences_go, coldfront._create_delta,
    coldfront._made_of, coldfront._tier_view_aside, coldfront._tier_view_return, coldfront._mirror_defaults, coldfront._constraint_changes,
    coldfront._fill_cold_columns, coldfront._check_cold_rows, coldfront._mirror_constraints, coldfront._agree_on_names, coldfront._make_shape,
    coldfront._keep_sequences, coldfront._mirror_shape, coldfront._end_shape, coldfront._truncate, coldfront._identity_to_serial,
    coldfront._own_default, coldfront._follow_columns, coldfront._alter_foreign_columns;

-- Earlier releases accepted statement triggers on decoupled tables. Bit 1 of tgtype is FOR EACH ROW, and 28 are the events.
DO $$
DECLARE
    v_trigger record;
BEGIN
    FOR v_trigger IN SELECT t.tgname, t.tgrelid::regclass AS relation FROM coldfront.tiered_views AS v
                       JOIN pg_trigger AS t ON t.tgrelid = to_regclass(format('%I.%I', v.schema_name, v.table_name)) AND t.tgtype & 1 = 0
                      WHERE t.tgtype & 28 & ~(SELECT coalesce(bit_or(r.tgtype), 0) FROM pg_trigger AS r WHERE r.tgrelid = t.tgrelid AND r.tgtype & 1 = 1) <> 0 LOOP
        RAISE WARNING 'coldfront: statement trigger "%" on % does not fire', v_trigger.tgname, v_trigger.relation
            USING HINT = 'Drop it, and create it on the foreign table in schema coldfront_cold.';
    END LOOP;
END
$$;

-- The installation script converts views to real tables when it has defined its functions.
SELECT pg_catalog.set_config('coldfront_update.converts_views', 'on', true);
