-- The families of statements that shapes.py adds to those of everyday.sql, in the same format and on the same tables.
-- The first word of a name is its family. shapes_tables.py adds the table "prompts".

-- Reports that join a small table. An ORM groups only by its primary key, and so omits the columns in brackets.

-- name: keys_customer_totals
SELECT "customers"."id", "customers"."name", "customers"."country", SUM("orders"."total") AS "spent"
FROM "customers" INNER JOIN "orders" ON ("customers"."id" = "orders"."customer_id")
GROUP BY "customers"."id"[, "customers"."name", "customers"."country"] ORDER BY 4 DESC, 1 ASC LIMIT 50;

-- name: keys_annotate_count
SELECT "devices"."id", "devices"."hostname", "devices"."model", COUNT("telemetry"."ts") AS "readings", MAX("telemetry"."ts") AS "last_seen"
FROM "devices" LEFT OUTER JOIN "telemetry" ON ("devices"."id" = "telemetry"."device_id")
GROUP BY "devices"."id"[, "devices"."hostname", "devices"."model"] ORDER BY "devices"."hostname" ASC;

-- name: keys_having
SELECT services.name, services.team, count(*) AS failures FROM services JOIN logs ON logs.service = services.name
WHERE logs.status >= 400 GROUP BY services.name[, services.team, services.tier] HAVING count(*) > services.tier ORDER BY 1;

-- name: keys_by_month
SELECT products.id, products.title, date_trunc('month', orders.created_at) AS month, sum(orders.quantity) AS units
FROM products JOIN orders ON orders.product_id = products.id GROUP BY products.id[, products.title], 3 ORDER BY 1, 3;

-- The simplest reports, whose time is mostly that of the scan.

-- name: totals_count
SELECT count(*) FROM telemetry;

-- name: totals_by_month
SELECT date_trunc('month', created_at) AS month, count(*), sum(total) FROM orders GROUP BY 1 ORDER BY 1;

-- name: totals_json_filter
SELECT service, count(*) FROM logs WHERE context ->> 'agent' = 'curl/8.5' GROUP BY 1 ORDER BY 1;

-- Quotients of numerics.

-- name: quotients_rounded
SELECT currency, sum(round(total / quantity, 2)) AS unit_prices FROM orders GROUP BY 1 ORDER BY 1;

-- name: quotients_filter
SELECT status, count(*) FROM orders WHERE total / quantity > 100 GROUP BY 1 ORDER BY 1;

-- name: quotients_constant
SELECT date_trunc('month', created_at) AS month, sum(total / 1.19) AS net FROM orders GROUP BY 1 ORDER BY 1;

-- name: quotients_hours
SELECT currency, avg(extract(epoch FROM shipped_at - created_at) / 3600) AS hours FROM orders GROUP BY 1 ORDER BY 1;

-- name: quotients_share
SELECT is_gift, avg(discount / nullif(total, 0)) AS rebate, max(tax / total) AS rate FROM orders GROUP BY 1 ORDER BY 1;

-- Whole rows that are chosen by a column without an index.

-- name: wide_top_documents
SELECT * FROM prompts ORDER BY spend DESC, id LIMIT 20;

-- name: wide_top_documents_of_model
SELECT * FROM prompts WHERE model = 'large' ORDER BY tokens DESC, id LIMIT 20;

-- name: wide_one_document
SELECT * FROM prompts WHERE request_id = md5('42');

-- name: wide_top_orders
SELECT * FROM orders ORDER BY total DESC, id LIMIT 20;

-- Pages that an index supplies.

-- name: pages_newest
SELECT * FROM telemetry ORDER BY ts DESC LIMIT 100;

-- name: pages_oldest
SELECT * FROM logs ORDER BY id LIMIT 100;

-- name: pages_of_customer
SELECT * FROM orders WHERE customer_id = 70 ORDER BY created_at LIMIT 100;

-- name: pages_with_window
SELECT id, duration_ms - lag(duration_ms) OVER (ORDER BY id) AS change FROM logs ORDER BY id LIMIT 50;

-- name: pages_with_subquery
SELECT id, ts FROM logs WHERE service = 'auth' AND id NOT IN (SELECT id FROM prompts) ORDER BY ts DESC LIMIT 20;

-- Each deletes the next $batch old rows, and is committed. $done rows are gone already.

-- name: deletes_by_subquery
DELETE FROM logs WHERE id IN (SELECT id FROM logs WHERE ts < '2024-10-01' ORDER BY id LIMIT $batch);

-- name: deletes_by_range
DELETE FROM orders WHERE id > $done AND id <= $done + $batch;

-- name: deletes_oldest
DELETE FROM telemetry WHERE ts IN (SELECT ts FROM telemetry ORDER BY ts LIMIT $batch);
