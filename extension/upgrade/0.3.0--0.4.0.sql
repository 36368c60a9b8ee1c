-- These statements adapt the objects of 0.3.0. An earlier release may lack some of those objects.

-- tier_table() gains an argument, and keeps its privileges. The installation script supplies the body.
DO $$
DECLARE
    v_grants text := (
        SELECT pg_catalog.string_agg(pg_catalog.format('GRANT EXECUTE ON PROCEDURE coldfront.tier_table TO %s %s',
                   a.grantee::regrole, CASE WHEN a.is_grantable THEN 'WITH GRANT OPTION' END), '; ')
          FROM pg_catalog.pg_proc AS p, pg_catalog.aclexplode(p.proacl) AS a
         WHERE p.oid = pg_catalog.to_regproc('coldfront.tier_table') AND a.grantee NOT IN (0, p.proowner));
BEGIN
    DROP PROCEDURE IF EXISTS coldfront.tier_table;
    CREATE PROCEDURE coldfront.tier_table(
        relation regclass, time_column name, hot_period interval, retention_period interval, time_unit text,
        method text, period text, premake integer, dry_run boolean, sort_by text) LANGUAGE sql AS '';
    IF v_grants IS NOT NULL THEN
        EXECUTE v_grants;
    END IF;
END
$$;

DROP FUNCTION IF EXISTS coldfront._before_detach(regclass);
DROP FUNCTION IF EXISTS coldfront._token_option, coldfront._new_table_options, coldfront._nested_type,
    coldfront._lake_definition, coldfront._partition_clause, coldfront._is_stored_as, coldfront._add_lake_column,
    coldfront._alter_foreign_columns(regclass, regclass, name[]);

-- An update to 0.3.0 may have just changed the registry, and a table with pending trigger events cannot be altered.
DO $$
BEGIN
    IF EXISTS (SELECT FROM pg_catalog.pg_trigger
                WHERE tgrelid = 'coldfront.tiered_views'::pg_catalog.regclass AND tgname = 'publish_relation') THEN
        SET CONSTRAINTS coldfront.publish_relation IMMEDIATE;
        SET CONSTRAINTS coldfront.publish_relation DEFERRED;
    END IF;
END
$$;

-- These functions have new names. The triggers that fired above still needed the old ones.
DROP FUNCTION IF EXISTS coldfront._agree_on_grants, coldfront._attempts_void, coldfront._bring_back,
    coldfront._create_what_lacks, coldfront._drop_spares, coldfront._give_way, coldfront._is_at_home,
    coldfront._is_behind_news, coldfront._is_left_behind, coldfront._keep_places, coldfront._let_sequences_go,
    coldfront._likeness, coldfront._local_tie, coldfront._lock_out, coldfront._news_of_relation,
    coldfront._query_of_nothing, coldfront._refuse_place;
DROP FUNCTION IF EXISTS coldfront._cold_option;
DROP FUNCTION IF EXISTS coldfront._check_collations, coldfront._create_decoupled, coldfront._create_storage,
    coldfront._definition_statements, coldfront._drop_view, coldfront._make_read_only, coldfront._make_view,
    coldfront._table_statement, coldfront._keep_relation, coldfront._refuse_to_lose_rows, coldfront._repeat_drop,
    coldfront._untier;
DROP FUNCTION IF EXISTS coldfront._lock_exclusively, coldfront._lock_for_cutoff, coldfront._longest_holder,
    coldfront._relations_of;
