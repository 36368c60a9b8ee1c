-- The parts of coldfront.check() about copies of the database.

-- Either call does harm on the wrong server. Both are comments, so that whoever pastes the remedy has to choose.
CREATE OR REPLACE FUNCTION coldfront._origin_remedy() RETURNS text
    LANGUAGE sql IMMUTABLE SET search_path = pg_catalog, pg_temp
RETURN E'-- In a copy: SELECT coldfront.make_independent();\n-- In the successor: SELECT coldfront.take_over();';

-- The same for one table. A line break in a name must not end the comment.
CREATE OR REPLACE FUNCTION coldfront._take_over_remedy(p_entry coldfront.tiered_views, p_keep text) RETURNS text
    LANGUAGE sql STABLE SET search_path = pg_catalog, pg_temp AS $$
    SELECT E'-- In a copy, or in a server that has been replaced: SELECT coldfront.make_independent();\n'
           || regexp_replace(format('-- In the one that stays in use: SELECT coldfront.take_over(%L, %L%s);',
                                    p_entry.schema_name, p_entry.table_name, ', ' || quote_literal(p_keep)),
                             '[\r\n]', '\&-- ', 'g');
$$;

-- Reports why this database removes no files although it owns them. p_wait is NULL if the lake is unavailable.
CREATE OR REPLACE FUNCTION coldfront._check_copies(p_wait interval)
    RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE plpgsql SET search_path = pg_catalog, pg_temp AS $$
DECLARE
    v_seen  timestamptz := coldfront._predecessor_seen_at(p_reads_marks => false);
    v_cause text := coalesce(coldfront._describe_predecessor(v_seen), coldfront._doubt_of_origin());
BEGIN
    RETURN QUERY SELECT 'warning',
                        format('clones of this server cannot notice it, because its mark could not be written: %s. '
                               'Let the storage credentials read and write %s', error,
                               coalesce(coldfront._marks_location() || '/runs', 'the warehouse')),
                        'SELECT * FROM coldfront.check();'
                   FROM coldfront._this_run()
                  WHERE error IS NOT NULL AND p_wait IS NOT NULL AND coldfront._leaves_marks();
    -- The report on the buckets covers the rest for the default warehouse.
    IF NOT coldfront._lake_is_shared() THEN
        RETURN;
    ELSIF v_cause IS NOT NULL AND NOT pg_is_in_recovery() AND coldfront._owns_any_table() THEN
        RETURN QUERY
            SELECT 'warning',
                   format('no files are removed%s, because %s. %s',
                          CASE WHEN coldfront._defers_to_predecessor() OR coldfront._defers_to_original()
                               THEN ' and changes stay in PostgreSQL' END,
                          v_cause, coldfront._origin_advice()),
                   coldfront._origin_remedy();
    END IF;
    -- A clone that yields here is reported with its tables.
    IF p_wait IS NOT NULL AND coldfront._leaves_marks() THEN
        PERFORM coldfront._error_of('SELECT coldfront._notice_clone()', p_wait);
    END IF;
    RETURN QUERY
        SELECT 'warning', format('%s. %s', cause, coldfront._rival_advice()),
               '-- In the original, once the copy is independent or gone: SELECT coldfront.dismiss_copies();'
          FROM (SELECT 'no files are removed, because ' || coldfront._describe_rivals(coldfront._rivals('{}'))
                UNION ALL
                SELECT format('no files of %I.%I are removed, because %s', v.schema_name, v.table_name,
                              coldfront._describe_unaccounted(n.path))
                  FROM coldfront.newer_metadata AS n JOIN coldfront.tiered_views AS v USING (iceberg_table))
               AS found (cause)
         WHERE cause IS NOT NULL AND coldfront._leaves_marks();
END
$$;

-- Reports a writable relation whose Iceberg table belongs to another database. Only this database's own record shows
-- that it is the copy. A rehearsal or a clone can have put its name in the lake, or have made the original yield.
CREATE OR REPLACE FUNCTION coldfront._report_copy(p_entry coldfront.tiered_views, p_message text)
    RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT 'error',
           format(CASE WHEN is_copy THEN '%s, of which this one is a copy. Give this database its own tables. Only if '
                                         'it replaces the original, run SELECT coldfront.take_over(%L, %L) instead'
                       ELSE '%s. If that is a rehearsal or a clone of this one, stop it and run '
                            'SELECT coldfront.take_over(%L, %L). Otherwise give this database its own tables' END,
                  p_message, p_entry.schema_name, p_entry.table_name),
           CASE WHEN is_copy THEN 'SELECT coldfront.make_independent();'
                ELSE coldfront._take_over_remedy(p_entry, NULL) END
      FROM (SELECT NOT coldfront._has_yielded() AND EXISTS (
                       SELECT FROM coldfront.lake_token
                        WHERE iceberg_table = p_entry.iceberg_table AND NOT coldfront._is_this_database(noted_by)))
           AS known (is_copy);
$$;
