-- The databases that workers visit, except the current one if it lacks the extension.
SELECT coalesce(jsonb_agg(datname), '[]')
  FROM pg_database
 WHERE datallowconn AND NOT datistemplate AND datconnlimit >= -1
   AND (datname <> current_database() OR EXISTS (SELECT FROM pg_extension WHERE extname = 'coldfront'))
