WITH dumped AS (SELECT foreign_table FROM coldfront.tiered_views WHERE foreign_table = ANY ({tables}))
SELECT foreign_table, coldfront._dumped_layout(foreign_table), NULL FROM dumped
UNION ALL
SELECT foreign_table, NULL, coldfront._row_batches(foreign_table) FROM dumped
