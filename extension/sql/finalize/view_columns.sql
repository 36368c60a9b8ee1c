-- Describes the columns of the public views, for psql's \d+ and for the manual. Run `make reference` after a change.

COMMENT ON COLUMN coldfront.status.relation IS 'The tiered table or Iceberg table';
COMMENT ON COLUMN coldfront.status.hot_period IS 'How long rows stay in PostgreSQL. An Iceberg table has none';
COMMENT ON COLUMN coldfront.status.hot_rows IS
    'The rows in PostgreSQL. Above 1 MB, this is the estimate of the last ANALYZE or VACUUM';
COMMENT ON COLUMN coldfront.status.cold_rows IS 'The rows in Iceberg. Changes count after the next drain';
COMMENT ON COLUMN coldfront.status.hot_size IS
    'The space in PostgreSQL, including indexes and changes that await a drain';
COMMENT ON COLUMN coldfront.status.cold_size IS
    'The current data files, and the indexes on them that this server has built';
COMMENT ON COLUMN coldfront.status.saved IS 'The space that all rows would take in a heap table, less the two sizes';
COMMENT ON COLUMN coldfront.status.state IS '"ok", or one word for what is happening or wrong';
COMMENT ON COLUMN coldfront.status.in_bucket IS 'The part of "cold_size" that has been offloaded';
COMMENT ON COLUMN coldfront.status.retention_period IS
    'The age at which rows are deleted, or NULL if they are kept forever';

COMMENT ON COLUMN coldfront.offload_status.relation IS 'The table, or a partition that is tiered by rows';
COMMENT ON COLUMN coldfront.offload_status.bucket IS 'Where its files belong, or NULL for the disk';
COMMENT ON COLUMN coldfront.offload_status.older_than IS 'The age that all rows of a file must have';
COMMENT ON COLUMN coldfront.offload_status.publish IS 'How often it is refreshed, if it is published';
COMMENT ON COLUMN coldfront.offload_status.local_bytes IS 'The current data files that are on the disk';
COMMENT ON COLUMN coldfront.offload_status.bucket_bytes IS 'The current data files that are in a bucket';
COMMENT ON COLUMN coldfront.offload_status.published_location IS 'The location to give other engines';
COMMENT ON COLUMN coldfront.offload_status.published_at IS 'The time of the rows that they read';
COMMENT ON COLUMN coldfront.offload_status.trouble IS 'Why files do not move or the table is not published, or NULL';

COMMENT ON COLUMN coldfront.published_tables.location IS 'The location that was passed to publish()';
COMMENT ON COLUMN coldfront.published_tables.relation IS 'The name of the table';
COMMENT ON COLUMN coldfront.published_tables.published_location IS
    'The location of this table, which is what other engines are given';
COMMENT ON COLUMN coldfront.published_tables.every IS 'How often the location is refreshed';
COMMENT ON COLUMN coldfront.published_tables.state IS
    '"ok", "exporting", "late", "failed", "missing", "withdrawn" or "inherited"';
COMMENT ON COLUMN coldfront.published_tables.refreshed_at IS 'The time of the rows that other engines read';
COMMENT ON COLUMN coldfront.published_tables.snapshot IS
    'The ID of the Iceberg snapshot, which is the number of the last refresh that changed it';
COMMENT ON COLUMN coldfront.published_tables.row_count IS 'The rows in that snapshot';
COMMENT ON COLUMN coldfront.published_tables.bytes IS 'The size of its files';
COMMENT ON COLUMN coldfront.published_tables.adjusted_rows IS
    'The rows in which a value was changed to fit its Iceberg type';
COMMENT ON COLUMN coldfront.published_tables.progress IS
    'The percentage that an export of several steps has written, or NULL';
COMMENT ON COLUMN coldfront.published_tables.trouble IS 'Why the state is neither "ok" nor "exporting", or NULL';

COMMENT ON COLUMN coldfront.buckets.url IS 'The bucket and the path in it';
COMMENT ON COLUMN coldfront.buckets.server IS 'The name of this server''s lists';
COMMENT ON COLUMN coldfront.buckets.listed_at IS 'When it last left a list, which it does daily';
COMMENT ON COLUMN coldfront.buckets.used_bytes IS 'The objects that this server needs';
COMMENT ON COLUMN coldfront.buckets.unused_bytes IS
    'The other objects, which can be reclaimed unless a backup or another server needs them';
COMMENT ON COLUMN coldfront.buckets.expired_at IS 'When expire-bucket last ran';
COMMENT ON COLUMN coldfront.buckets.trouble IS 'Why the last list could not be written, or NULL';

COMMENT ON COLUMN coldfront.tiering_progress.schema_name IS 'The schema of the table';
COMMENT ON COLUMN coldfront.tiering_progress.table_name IS 'The name of the table';
COMMENT ON COLUMN coldfront.tiering_progress.method IS 'Whether the table is tiered by "rows" or by "partitions"';
COMMENT ON COLUMN coldfront.tiering_progress.phase IS
    'The step of the running pass, or else "waiting", "done" or "disabled"';
COMMENT ON COLUMN coldfront.tiering_progress.percent_done IS
    'How far the pass has come. It is NULL for tiering by partitions, and in the phase "restoring rows"';
COMMENT ON COLUMN coldfront.tiering_progress.rows_moved IS
    'The rows that the pass has moved, or NULL for tiering by partitions';
COMMENT ON COLUMN coldfront.tiering_progress.bytes_before IS
    'The size of the table and its indexes at the start of the pass, or NULL for tiering by partitions';
COMMENT ON COLUMN coldfront.tiering_progress.heap_bytes IS 'The size of the table and its indexes in PostgreSQL now';
COMMENT ON COLUMN coldfront.tiering_progress.cutoff IS
    'The value of the time column below which rows belong in Iceberg';
COMMENT ON COLUMN coldfront.tiering_progress.last_pass IS 'When the last pass ended';
COMMENT ON COLUMN coldfront.tiering_progress.trouble IS 'Why the last pass failed, or NULL';
COMMENT ON COLUMN coldfront.tiering_progress.time_remaining IS
    'An estimate for a running pass by rows, from its speed so far';

COMMENT ON COLUMN coldfront.stat_relations.schema_name IS 'The schema of the table';
COMMENT ON COLUMN coldfront.stat_relations.table_name IS 'The name of the table';
COMMENT ON COLUMN coldfront.stat_relations.kind IS
    '"tiered" for a tiered table, "decoupled" for an Iceberg table, and "heap" for a table that has only a lifecycle';
COMMENT ON COLUMN coldfront.stat_relations.cutoff IS 'The value of the time column below which rows belong in Iceberg';
COMMENT ON COLUMN coldfront.stat_relations.hot_partitions IS 'The number of partitions in PostgreSQL';
COMMENT ON COLUMN coldfront.stat_relations.hot_bytes IS
    'The size in PostgreSQL, including indexes, or NULL for an Iceberg table';
COMMENT ON COLUMN coldfront.stat_relations.undrained_rows IS
    'The changed rows that have not reached the lake yet. This and the next five columns apply to the write path '
    '"wal"';
COMMENT ON COLUMN coldfront.stat_relations.undrained_bytes IS 'The size of the undrained rows';
COMMENT ON COLUMN coldfront.stat_relations.undrained_for IS 'How long changes have been waiting for a drain';
COMMENT ON COLUMN coldfront.stat_relations.drain_held_up_by IS 'The sessions that block a drain';
COMMENT ON COLUMN coldfront.stat_relations.drains IS 'The number of drains since the server started';
COMMENT ON COLUMN coldfront.stat_relations.drain_seconds IS 'The time that those drains took';
COMMENT ON COLUMN coldfront.stat_relations.cold_rows IS
    'The rows in data files, including deleted ones until they are compacted';
COMMENT ON COLUMN coldfront.stat_relations.cold_bytes IS 'The size of the table in the lake';
COMMENT ON COLUMN coldfront.stat_relations.files IS 'The number of data files';
COMMENT ON COLUMN coldfront.stat_relations.small_files IS 'The number of data files that are small enough to be merged';
COMMENT ON COLUMN coldfront.stat_relations.delete_files IS 'The number of files that mark rows as deleted';
COMMENT ON COLUMN coldfront.stat_relations.snapshots IS 'The number of Iceberg snapshots';
COMMENT ON COLUMN coldfront.stat_relations.measured_at IS
    'When the compactor measured the six columns above. For a tiered table, every commit also updates "cold_rows"';
COMMENT ON COLUMN coldfront.stat_relations.due_partitions IS
    'The partitions that are old enough to move, and have not moved yet';
COMMENT ON COLUMN coldfront.stat_relations.archive_lag IS 'How long rows have been due to move';
COMMENT ON COLUMN coldfront.stat_relations.archive_phase IS 'The step of an unfinished pass';
COMMENT ON COLUMN coldfront.stat_relations.last_maintenance IS 'When the compactor last worked on the table';
COMMENT ON COLUMN coldfront.stat_relations.trouble IS 'The errors of the last pass, maintenance and drain, or NULL';
COMMENT ON COLUMN coldfront.stat_relations.iceberg_table IS 'The table''s name in the lake';

COMMENT ON COLUMN coldfront.stat_activity.pid IS 'The process ID of the session';
COMMENT ON COLUMN coldfront.stat_activity.datname IS 'Its database';
COMMENT ON COLUMN coldfront.stat_activity.usename IS 'Its role';
COMMENT ON COLUMN coldfront.stat_activity.application_name IS 'The name of its application';
COMMENT ON COLUMN coldfront.stat_activity.state IS 'Its state, as in "pg_stat_activity"';
COMMENT ON COLUMN coldfront.stat_activity.holds IS 'The tables whose write lock it holds';
COMMENT ON COLUMN coldfront.stat_activity.awaits IS 'The table whose write lock it waits for';
COMMENT ON COLUMN coldfront.stat_activity.blocked_by IS 'The process IDs of the sessions that keep it from that lock';
COMMENT ON COLUMN coldfront.stat_activity.awaits_engine IS 'Whether it waits for the engine, or for another extension';
COMMENT ON COLUMN coldfront.stat_activity.transaction_age IS 'The time since its transaction began';
COMMENT ON COLUMN coldfront.stat_activity.waiting_for IS 'How long it has waited for the write lock';
COMMENT ON COLUMN coldfront.stat_activity.query IS 'Its latest statement';

COMMENT ON COLUMN coldfront.stat_pushdown.schema_name IS 'The schema of the table';
COMMENT ON COLUMN coldfront.stat_pushdown.table_name IS 'The name of the table';
COMMENT ON COLUMN coldfront.stat_pushdown.reason IS 'Why PostgreSQL did work that the engine might have done';
COMMENT ON COLUMN coldfront.stat_pushdown.scans IS 'The number of scans with that reason';
COMMENT ON COLUMN coldfront.stat_pushdown.rows IS 'The rows that PostgreSQL fetched in those scans';
COMMENT ON COLUMN coldfront.stat_pushdown.last_seen IS 'The time of the latest such scan';

COMMENT ON COLUMN coldfront.index_status.schema_name IS 'The schema of the table';
COMMENT ON COLUMN coldfront.index_status.table_name IS 'The name of the table';
COMMENT ON COLUMN coldfront.index_status.index_name IS
    'The index. With tiering by partitions, it is that of the whole table';
COMMENT ON COLUMN coldfront.index_status.state IS
    '"ready", "building", "partial", "not built", or "unsupported" if the index cannot cover cold rows. It is '
    '"unknown" if the table is locked, or if the engine or the lake fails or does not respond within 5 seconds. It is '
    '"not examined" if loading the index would call a user''s function with constant arguments';
COMMENT ON COLUMN coldfront.index_status.percent_covered IS 'The share of the rows in data files that are in the index';
COMMENT ON COLUMN coldfront.index_status.percent_copied IS
    'An estimate of the share of the rows in data files whose pages are unpacked in the cache';
COMMENT ON COLUMN coldfront.index_status.bytes IS 'The size of the cold part';
COMMENT ON COLUMN coldfront.index_status.last_used IS 'When the cold part was last used or built';
COMMENT ON COLUMN coldfront.index_status.reason IS 'Why rows are not covered, or why the state is unknown';
COMMENT ON COLUMN coldfront.index_status.evictions IS
    'The number of files that were discarded for lack of space, since the engine started or the last REINDEX';
COMMENT ON COLUMN coldfront.index_status.damaged_files IS
    'The number of files that were discarded because of damage in that time';
COMMENT ON COLUMN coldfront.index_status.indexrelid IS 'The OID of the index';

COMMENT ON COLUMN coldfront.stat_rollups.rollup IS 'The rollup';
COMMENT ON COLUMN coldfront.stat_rollups.source IS 'The table or rollup that it aggregates';
COMMENT ON COLUMN coldfront.stat_rollups.stored_table IS 'The table that holds its computed buckets';
COMMENT ON COLUMN coldfront.stat_rollups.stale_buckets IS
    'The ranges of buckets that a read computes, without those that other writers have changed through a REST '
    'catalog. Only owners and administrators see their bounds';
COMMENT ON COLUMN coldfront.stat_rollups.stale_since IS 'The time of the oldest change that awaits a refresh';
COMMENT ON COLUMN coldfront.stat_rollups.lag IS 'The age of that change';
COMMENT ON COLUMN coldfront.stat_rollups.progress IS 'The completed share of the latest refresh';
COMMENT ON COLUMN coldfront.stat_rollups.refreshed_at IS 'The time of the last batch of that refresh';
COMMENT ON COLUMN coldfront.stat_rollups.frozen_below IS 'The first bucket after the frozen ones';
COMMENT ON COLUMN coldfront.stat_rollups.trouble IS 'The error of the last automatic refresh';

COMMENT ON COLUMN coldfront.dropped_tables.schema_name IS 'The schema of the table';
COMMENT ON COLUMN coldfront.dropped_tables.table_name IS 'The name of the table';
COMMENT ON COLUMN coldfront.dropped_tables.table_uuid IS
    'Its UUID in Iceberg, which tells dropped tables of the same name apart';
COMMENT ON COLUMN coldfront.dropped_tables.dropped_at IS 'When it was dropped';
COMMENT ON COLUMN coldfront.dropped_tables.purge_after IS
    'When its files will be removed, or NULL if this database will not remove them by itself';
COMMENT ON COLUMN coldfront.dropped_tables.iceberg_table IS 'Its name in the lake';
COMMENT ON COLUMN coldfront.dropped_tables.obstacle IS 'Why it cannot be restored, or NULL';
COMMENT ON COLUMN coldfront.dropped_tables.error IS 'The error of the last attempt to remove its files';

COMMENT ON COLUMN coldfront.vector_centroids.schema_name IS 'The schema of the table';
COMMENT ON COLUMN coldfront.vector_centroids.table_name IS 'The name of the table';
COMMENT ON COLUMN coldfront.vector_centroids.column_name IS 'The column with the vectors';
COMMENT ON COLUMN coldfront.vector_centroids.generation IS
    'The number of the training that produced the current centroids';
COMMENT ON COLUMN coldfront.vector_centroids.centroid_id IS 'The number of the cluster';
COMMENT ON COLUMN coldfront.vector_centroids.parent_id IS 'Always NULL';
COMMENT ON COLUMN coldfront.vector_centroids.centroid IS 'The center of the cluster';

COMMENT ON COLUMN coldfront.storage_secret.purpose IS 'What the credentials are for';
COMMENT ON COLUMN coldfront.storage_secret.payload IS 'The credentials in clear text';
