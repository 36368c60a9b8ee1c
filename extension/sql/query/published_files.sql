SELECT name, data_file, bytes, row_ids FROM coldfront.publish_object
 WHERE table_id = $1 AND row_ids IS NOT NULL AND NOT is_removed ORDER BY data_file NULLS FIRST, name
