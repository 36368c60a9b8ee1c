-- The counters of failures are listed without a value, because rate() misses the event that creates a series.
WITH gauge AS (SELECT 'archiver' AS program, * FROM coldfront._archiver_gauges(true)
               UNION ALL
               SELECT 'compactor', * FROM coldfront._compactor_gauges(NULL)),
     sample AS (SELECT * FROM gauge
                UNION ALL
                SELECT program, format('coldfront_%s_failures_total', program), relation, task, NULL
                  FROM (SELECT program, relation, task FROM gauge WHERE metric LIKE '%failed'
                        UNION ALL
                        VALUES ('archiver', '', ''), ('compactor', '', '')) AS f)
SELECT jsonb_object_agg(program, samples)
       || (SELECT jsonb_build_object('next_report', extract(epoch FROM now())::bigint + setting::bigint)
             FROM pg_settings WHERE name = 'coldfront.maintenance_naptime')
  FROM (SELECT program, jsonb_agg(jsonb_build_array(metric, relation, task, value)) AS samples
          FROM sample GROUP BY program) AS p
