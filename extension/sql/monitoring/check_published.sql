-- The part of coldfront.check() about published tables. It sends no request to their locations. An ordinary role gets
-- only the findings on its tables, which _publication_report() selects.

CREATE OR REPLACE FUNCTION coldfront._check_published() RETURNS TABLE (severity text, problem text, remedy text)
    LANGUAGE sql SET search_path = pg_catalog, pg_temp AS $$
    SELECT CASE WHEN r.state IN ('failed', 'late') THEN 'error' ELSE 'warning' END,
           CASE r.state
               WHEN 'withdrawn' THEN format('%s has been withdrawn from %s, because %s', r.relation, t.url, r.trouble)
               ELSE format('%s is not refreshed at %s, because %s. %s', r.relation, t.url, r.trouble,
                           coalesce('Other engines read its rows of ' || date_trunc('second', r.refreshed_at),
                                    'It has no current snapshot for other engines')) END,
           CASE WHEN coldfront._published_relation(t) IS NULL AND t.choices <> '{}'
                     AND EXISTS (SELECT FROM pg_class WHERE oid = coldfront._defining_relation(t))
                    THEN 'Publish the table under its new name, and only then unpublish the former one, because that '
                         'ends its choices in "types".'
                WHEN coldfront._published_relation(t) IS NULL
                    THEN format('CALL coldfront.unpublish(%L, tables => %L);', t.url, ARRAY[r.relation])
                -- Whoever runs a remedy should not thereby consent to what another role or a policy hides.
                WHEN r.state = 'withdrawn'
                    THEN 'Name the table in another call of coldfront.publish(), or in coldfront.unpublish().'
                ELSE format('CALL coldfront.publish(%L);', t.url) END
      FROM coldfront.publish_table AS t, coldfront._publication_report(t) AS r
     WHERE r.state IN ('failed', 'late', 'missing', 'withdrawn') AND NOT t.is_ended
    UNION ALL
    SELECT 'warning', format('this database does not refresh the tables at %s, because %s', url, reason),
           coldfront._take_over_advice(url) || format(' In a copy, run CALL coldfront.unpublish(%L).', url)
      FROM coldfront.publish_location AS l, coldfront._why_not_publisher(l) AS reason
     WHERE reason IS NOT NULL AND NOT pg_is_in_recovery() AND coldfront._ordinary_caller() IS NULL
    UNION ALL
    SELECT 'warning', format('the objects at %s have not been removed yet, because %s', url, failure ->> 'message'),
           'They go once this server is known to be their publisher, at the latest after coldfront.take_over(). '
           || format('In a copy, run CALL coldfront.unpublish(%L, keep_objects => true).', url)
      FROM coldfront.publish_location AS l
     WHERE failure -> 'waits' = 'true' AND NOT pg_is_in_recovery() AND coldfront._ordinary_caller() IS NULL
       AND (is_ended OR EXISTS (SELECT FROM coldfront.publish_table AS t
                                 WHERE t.url = l.url AND coldfront._awaits_purge(t)))
    UNION ALL
    SELECT 'warning',
           format('objects that no reader needs cannot be removed at %s%s: %s. Allow the storage credentials to delete '
                  'objects below this path only, and then refresh it%s', url,
                  CASE WHEN is_urgent THEN ', although they may have erased rows or withdrawn tables' END,
                  coldfront._shown_error(NULL, NULL, regexp_replace(reason, '^coldfront: ', '')),
                  (SELECT '. Otherwise run coldfront-compactor expire-bucket' FROM coldfront.offload_bucket AS b
                    WHERE starts_with(l.url, b.url || '/') LIMIT 1)),
           format('CALL coldfront.%s(%L);', CASE WHEN is_ended THEN 'unpublish' ELSE 'publish' END, url)
      FROM coldfront.publish_location AS l,
           LATERAL (SELECT EXISTS (SELECT FROM coldfront.publish_table AS t
                                    WHERE t.url = l.url AND coldfront._awaits_purge(t))) AS u (is_urgent),
           coalesce(removal_error, CASE WHEN (is_ended OR is_urgent AND failure ->> 'state' <> '55P03')
                                             AND failure -> 'waits' IS DISTINCT FROM 'true'
                                        THEN failure ->> 'message' END) AS reason
     WHERE reason IS NOT NULL AND coldfront._is_own_location(l) AND NOT pg_is_in_recovery()
       AND coldfront._ordinary_caller() IS NULL;
$$;
