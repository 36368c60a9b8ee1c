-- Has a row for each table: its UUID, whether another database is recorded as its owner, and its name if it is the one
-- that the request $1 describes. The database may still have an earlier version of the extension, whose tables lack
-- some columns.
SELECT uuid, is_foreign,
       CASE WHEN coalesce(uuid = $1::jsonb ->> 'uuid', is_foreign AND iceberg_table = $1::jsonb ->> 'table')
            THEN iceberg_table END
  FROM (SELECT iceberg_table, to_jsonb(v) ->> 'table_uuid',
               split_part(to_jsonb(t) ->> 'noted_by', '/', 2)
               <> (SELECT oid::text FROM pg_database WHERE datname = current_database())
          FROM coldfront.tiered_views AS v LEFT JOIN coldfront.lake_token AS t USING (iceberg_table))
       AS own (iceberg_table, uuid, is_foreign)
