SELECT CASE WHEN is_ahead THEN 'ahead' ELSE 'claim' END, ticket, node::integer
  FROM coldfront.claims
 WHERE iceberg_table = $1
UNION ALL
SELECT CASE WHEN is_taken_back THEN 'taken back' ELSE 'ack' END, ticket, node::integer
  FROM coldfront.claim_acks
 WHERE iceberg_table = $1
UNION ALL
SELECT 'deferred', ticket, NULL FROM coldfront.deferred_acks WHERE iceberg_table = $1
