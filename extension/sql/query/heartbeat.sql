WITH earlier AS (DELETE FROM coldfront.claim_acks WHERE ticket = $2 AND node = -$3)
INSERT INTO coldfront.claim_acks (iceberg_table, ticket, node) VALUES ($1, $2, -$3)
