-- Queries in the shapes that dashboards, BI tools, ORMs and TSBS send, over the tables of everyday.py.
--
-- Take a new query from what a tool sends, not from what ColdFront pushes down. Its answer must be deterministic and
-- must not be empty at the size of test_everyday.py. An ORDER BY must be total, and must not depend on a sum of floats.
--
-- The data covers 2024, and the tiered tables are hot from October. $now stands for an expression of now() whose value
-- is the end of the data. A line "-- duckdb: A => B" replaces A with B in DuckDB's spelling of the query. A line
-- "-- duckdb:" alone is followed by the whole of that spelling.

-- Grafana, with its macros and template variables expanded.

-- name: grafana_time_group
SELECT floor(extract(epoch from ts)/3600)*3600 AS "time", avg(usage_user) AS "usage_user"
FROM telemetry WHERE ts BETWEEN '2024-09-01T00:00:00Z' AND '2024-10-31T23:59:59.999Z' GROUP BY 1 ORDER BY 1;

-- name: grafana_series_by_region
SELECT floor(extract(epoch from ts)/86400)*86400 AS "time", region AS metric, avg(temperature), min(temperature), max(temperature)
FROM telemetry WHERE ts BETWEEN '2024-01-01T00:00:00Z' AND '2024-12-31T23:59:59.999Z' GROUP BY 1, 2 ORDER BY 1, 2;

-- name: grafana_multi_value_variable
SELECT floor(extract(epoch from ts)/21600)*21600 AS "time", hostname AS metric, max(usage_user + usage_system) AS busy
FROM telemetry WHERE ts BETWEEN '2024-07-01T00:00:00Z' AND '2024-12-31T23:59:59.999Z' AND hostname IN ('host_1','host_7','host_12')
GROUP BY 1, 2 ORDER BY 1, 2;

-- name: grafana_recent_week
SELECT floor(extract(epoch from ts)/900)*900 AS "time", avg(usage_system) AS "system", count(*) AS samples
FROM telemetry WHERE ts > $now - interval '7 days' GROUP BY 1 ORDER BY 1;

-- name: grafana_raw_series
SELECT extract(epoch from ts) AS "time", usage_user, temperature
FROM telemetry WHERE ts BETWEEN '2024-05-01T00:00:00Z' AND '2024-05-31T23:59:59.999Z' AND device_id = 3 ORDER BY 1;

-- name: grafana_variable_values
SELECT DISTINCT hostname FROM telemetry WHERE region IN ('eu-west-1','us-east-1') ORDER BY 1;

-- name: grafana_counter_increase
SELECT floor(extract(epoch from ts)/86400)*86400 AS "time",
  (CASE WHEN max(bytes_sent) >= lag(max(bytes_sent)) OVER (ORDER BY floor(extract(epoch from ts)/86400)*86400)
    THEN max(bytes_sent) - lag(max(bytes_sent)) OVER (ORDER BY floor(extract(epoch from ts)/86400)*86400) ELSE max(bytes_sent) END) AS "bytes_sent"
FROM telemetry WHERE ts BETWEEN '2024-04-01T00:00:00Z' AND '2024-12-31T23:59:59.999Z' GROUP BY 1 ORDER BY 1;

-- name: grafana_counter_rate
SELECT date_trunc('week', ts) AS "time", avg(rate) AS bytes_per_second
FROM (SELECT ts, (bytes_sent - lag(bytes_sent) OVER w) / extract(epoch from ts - lag(ts) OVER w) AS rate
  FROM telemetry WHERE ts BETWEEN '2024-09-01T00:00:00Z' AND '2024-10-31T23:59:59.999Z' WINDOW w AS (PARTITION BY device_id ORDER BY ts)) AS rates
GROUP BY 1 ORDER BY 1;

-- name: grafana_latency_percentiles
SELECT floor(extract(epoch from ts)/86400)*86400 AS "time",
  percentile_cont(0.5) WITHIN GROUP (ORDER BY duration_ms) AS p50, percentile_cont(0.95) WITHIN GROUP (ORDER BY duration_ms) AS p95,
  percentile_disc(0.99) WITHIN GROUP (ORDER BY duration_ms) AS p99
FROM logs WHERE ts BETWEEN '2024-01-01T00:00:00Z' AND '2024-12-31T23:59:59.999Z' GROUP BY 1 ORDER BY 1;

-- name: grafana_error_rate
SELECT date_bin('12 hours', ts, TIMESTAMPTZ '2024-01-01') AS "time", 100.0 * count(*) FILTER (WHERE status >= 500) / NULLIF(count(*), 0) AS errors
FROM logs WHERE ts BETWEEN '2024-06-01T00:00:00Z' AND '2024-12-31T23:59:59.999Z' GROUP BY 1 ORDER BY 1;
-- duckdb: date_bin('12 hours' => time_bucket(INTERVAL '12 hours'

-- name: grafana_log_volume
SELECT to_timestamp(floor(extract(epoch from ts)/86400)*86400) AS "time", level::text AS metric, count(*) AS value
FROM logs WHERE ts BETWEEN '2024-01-01T00:00:00Z' AND '2024-12-31T23:59:59.999Z' GROUP BY 1, 2 ORDER BY 1, 2;

-- name: grafana_log_search
SELECT ts AS "time", level, service, message, context FROM logs
WHERE ts BETWEEN '2024-03-01T00:00:00Z' AND '2024-08-31T23:59:59.999Z' AND message ILIKE '%timed out%' ORDER BY ts DESC LIMIT 200;

-- name: grafana_heatmap
SELECT floor(extract(epoch from ts)/604800)*604800 AS "time", width_bucket(duration_ms, 0, 1000, 20) AS bucket, count(*)
FROM logs WHERE ts BETWEEN '2024-01-01T00:00:00Z' AND '2024-12-31T23:59:59.999Z' GROUP BY 1, 2 ORDER BY 1, 2;
-- duckdb: width_bucket(duration_ms, 0, 1000, 20) => least(floor(duration_ms / 50)::integer + 1, 21)

-- name: grafana_gap_fill
SELECT days.day AS "time", coalesce(failures.n, 0) AS failures
FROM generate_series(TIMESTAMPTZ '2024-08-01', TIMESTAMPTZ '2024-11-30', interval '1 day') AS days(day)
LEFT JOIN (SELECT date_trunc('day', ts) AS day, count(*) AS n FROM logs
  WHERE level >= 'error' AND ts BETWEEN '2024-08-01T00:00:00Z' AND '2024-11-30T23:59:59.999Z' GROUP BY 1) AS failures USING (day)
ORDER BY 1;
-- duckdb: level >= 'error' => level IN ('error', 'fatal')

-- name: grafana_json_metric
SELECT floor(extract(epoch from ts)/86400)*86400 AS "time", avg((attrs->>'rssi')::integer) AS rssi, max((attrs->'disk'->>'used_pct')::float8) AS disk
FROM telemetry WHERE ts BETWEEN '2024-07-01T00:00:00Z' AND '2024-12-31T23:59:59.999Z' GROUP BY 1 ORDER BY 1;

-- name: grafana_tag_filter
SELECT floor(extract(epoch from ts)/86400)*86400 AS "time", avg(battery) AS battery
FROM telemetry WHERE ts BETWEEN '2024-01-01T00:00:00Z' AND '2024-12-31T23:59:59.999Z' AND 'outdoor' = ANY(tags) GROUP BY 1 ORDER BY 1;

-- name: grafana_availability
SELECT hostname, avg(online::int) * 100 AS uptime, bool_and(online) AS always_up, bool_or(battery < 5) AS ran_low, max(ts) AS last_seen
FROM telemetry WHERE ts BETWEEN '2024-07-01T00:00:00Z' AND '2024-12-31T23:59:59.999Z' GROUP BY hostname ORDER BY hostname;

-- name: grafana_stat_energy
SELECT sum(energy_kwh) AS total, round(avg(usage_user)::numeric, 2) AS usage, count(DISTINCT device_id) AS devices
FROM telemetry WHERE ts BETWEEN '2024-01-01T00:00:00Z' AND '2024-12-31T23:59:59.999Z';
-- duckdb: ::numeric => ::double

-- name: grafana_top_networks
SELECT network(set_masklen(client_ip, 24)) AS network, count(*) AS requests, count(DISTINCT client_ip) AS clients
FROM logs WHERE NOT client_ip <<= '10.0.0.0/8' AND status IN (401, 404) GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 20;
-- duckdb:
SELECT network, requests, clients FROM (
  SELECT regexp_replace(client_ip, '\d+$', '0/24') AS network, count(*) AS requests, count(DISTINCT client_ip) AS clients
  FROM logs WHERE client_ip NOT LIKE '10.%' AND status IN (401, 404) GROUP BY 1)
ORDER BY requests DESC, string_split(replace(network, '/', '.'), '.')::integer[] LIMIT 20;

-- name: grafana_slow_endpoints
SELECT method, regexp_replace(split_part(path, '?', 1), '/[0-9]+', '/:id', 'g') AS endpoint, count(*) AS calls, avg(duration_ms), max(duration_ms)
FROM logs WHERE ts BETWEEN '2024-07-01T00:00:00Z' AND '2024-12-31T23:59:59.999Z' AND path ~ '^/api/v[12]/' GROUP BY 1, 2 ORDER BY 5 DESC, 1, 2 LIMIT 15;
-- duckdb: path ~ '^/api/v[12]/' => regexp_matches(path, '^/api/v[12]/')

-- Metabase's query builder.

-- name: metabase_revenue_by_month
SELECT DATE_TRUNC('month', "orders"."created_at") AS "created_at", SUM("orders"."total") AS "sum", COUNT(*) AS "count"
FROM "orders" GROUP BY DATE_TRUNC('month', "orders"."created_at") ORDER BY DATE_TRUNC('month', "orders"."created_at") ASC;

-- name: metabase_weeks_from_sunday
SELECT (DATE_TRUNC('week', ("orders"."created_at" + INTERVAL '1 day')) + INTERVAL '-1 day') AS "created_at", count(distinct "orders"."customer_id") AS "count"
FROM "orders" GROUP BY (DATE_TRUNC('week', ("orders"."created_at" + INTERVAL '1 day')) + INTERVAL '-1 day')
ORDER BY (DATE_TRUNC('week', ("orders"."created_at" + INTERVAL '1 day')) + INTERVAL '-1 day') ASC;

-- name: metabase_previous_days
SELECT CAST("orders"."created_at" AS date) AS "created_at", AVG("orders"."total") AS "avg" FROM "orders"
WHERE ("orders"."created_at" >= CAST(($now + INTERVAL '-120 day') AS date)) AND ("orders"."created_at" < CAST($now AS date))
GROUP BY CAST("orders"."created_at" AS date) ORDER BY CAST("orders"."created_at" AS date) ASC;

-- name: metabase_implicit_joins
SELECT "products__via__product_id"."category" AS "category", "customers__via__customer_id"."country" AS "country", SUM("orders"."total") AS "sum"
FROM "orders" LEFT JOIN "products" AS "products__via__product_id" ON "orders"."product_id" = "products__via__product_id"."id"
LEFT JOIN "customers" AS "customers__via__customer_id" ON "orders"."customer_id" = "customers__via__customer_id"."id"
WHERE "orders"."status" <> CAST('cancelled' AS "order_status")
GROUP BY "products__via__product_id"."category", "customers__via__customer_id"."country"
ORDER BY "products__via__product_id"."category" ASC, "customers__via__customer_id"."country" ASC;
-- duckdb: CAST('cancelled' AS "order_status") => 'cancelled'

-- name: metabase_binned
SELECT (FLOOR((("telemetry"."temperature" - -10.0) / 7.5)) * 7.5) + -10.0 AS "temperature", COUNT(*) AS "count" FROM "telemetry"
GROUP BY (FLOOR((("telemetry"."temperature" - -10.0) / 7.5)) * 7.5) + -10.0 ORDER BY (FLOOR((("telemetry"."temperature" - -10.0) / 7.5)) * 7.5) + -10.0 ASC;
-- duckdb: "telemetry"."temperature" => "telemetry"."temperature"::double

-- name: metabase_day_and_hour
SELECT (CAST(extract(dow from "logs"."ts") AS integer) + 1) AS "ts", CAST(extract(hour from "logs"."ts") AS integer) AS "ts_2", COUNT(*) AS "count"
FROM "logs" GROUP BY 1, 2 ORDER BY 1 ASC, 2 ASC;

-- name: metabase_cumulative_sum
SELECT "source"."created_at" AS "created_at", SUM(SUM("source"."net")) OVER (ORDER BY "source"."created_at" ASC ROWS UNBOUNDED PRECEDING) AS "sum"
FROM (SELECT CAST("orders"."created_at" AS date) AS "created_at", "orders"."total" - COALESCE("orders"."discount", 0) + "orders"."tax" AS "net" FROM "orders") AS "source"
GROUP BY "source"."created_at" ORDER BY "source"."created_at" ASC;

-- name: metabase_share_and_ratio
SELECT "orders"."currency" AS "currency", CAST(SUM(CASE WHEN "orders"."is_gift" = TRUE THEN 1 ELSE 0.0 END) AS DOUBLE PRECISION) / NULLIF(COUNT(*), 0) AS "gifts",
  AVG(CAST("orders"."discount" AS DOUBLE PRECISION) / NULLIF(CAST("orders"."total" AS DOUBLE PRECISION), 0.0)) AS "rebate"
FROM "orders" GROUP BY "orders"."currency" ORDER BY "orders"."currency" ASC;

-- name: metabase_distribution
SELECT "telemetry"."region" AS "region", STDDEV_POP("telemetry"."usage_user") AS "stddev", VAR_POP("telemetry"."temperature") AS "var",
  PERCENTILE_CONT(0.5) within group (order by "telemetry"."usage_user") AS "median"
FROM "telemetry" GROUP BY "telemetry"."region" ORDER BY "telemetry"."region" ASC;

-- name: metabase_json_unfolding
SELECT ("orders"."details"#>> array['payment', 'method']::text[])::text AS "method", SUM(("orders"."details"#>> array['shipping', 'cost']::text[])::decimal) AS "sum"
FROM "orders" GROUP BY "method" ORDER BY "method" ASC;
-- duckdb: #>> array['payment', 'method']::text[] => ->> '$.payment.method'
-- duckdb: #>> array['shipping', 'cost']::text[] => ->> '$.shipping.cost'

-- name: metabase_contains
SELECT "logs"."service" AS "service", COUNT(*) AS "count" FROM "logs"
WHERE (LOWER("logs"."message") LIKE '%connection%') AND (("logs"."service" <> 'gateway') OR ("logs"."service" IS NULL))
GROUP BY "logs"."service" ORDER BY "count" DESC, "logs"."service" ASC;

-- name: metabase_field_values
SELECT "orders"."city" AS "city" FROM "orders" GROUP BY "orders"."city" ORDER BY "orders"."city" ASC LIMIT 1000;
-- duckdb: "city" ASC => "city" COLLATE en_us ASC

-- name: metabase_datetime_diff
SELECT "orders"."status" AS "status", AVG(CAST(TRUNC(extract(epoch from "orders"."shipped_at") - extract(epoch from "orders"."created_at")) AS integer) / 3600) AS "hours"
FROM "orders" WHERE "orders"."shipped_at" IS NOT NULL GROUP BY "orders"."status" ORDER BY "orders"."status" ASC;
-- duckdb: "status" ASC => "status"::order_status ASC

-- name: metabase_regex_extract
SELECT "source"."upstream" AS "upstream", COUNT(*) AS "count"
FROM (SELECT substring("logs"."message" FROM 'db-[0-9]+') AS "upstream" FROM "logs") AS "source" GROUP BY "source"."upstream" ORDER BY "source"."upstream" ASC;
-- duckdb: substring("logs"."message" FROM 'db-[0-9]+') => nullif(regexp_extract("logs"."message", 'db-[0-9]+'), '')

-- name: metabase_cohorts
WITH firsts AS (SELECT customer_id, date_trunc('month', min(created_at)) AS cohort FROM orders GROUP BY 1)
SELECT to_char(f.cohort, 'YYYY-MM') AS cohort, extract(month from age(date_trunc('month', o.created_at), f.cohort))::int AS months, count(DISTINCT o.customer_id)
FROM orders o JOIN firsts f USING (customer_id) GROUP BY 1, 2 ORDER BY 1, 2;
-- duckdb: to_char(f.cohort, 'YYYY-MM') => strftime(f.cohort, '%Y-%m')

-- Superset's charts and virtual datasets.

-- name: superset_big_number
SELECT sum(total * quantity) AS "SUM(total * quantity)", sum(tax) AS "SUM(tax)" FROM orders
WHERE created_at >= TO_TIMESTAMP('2024-01-01 00:00:00.000000', 'YYYY-MM-DD HH24:MI:SS.US')
  AND created_at < TO_TIMESTAMP('2025-01-01 00:00:00.000000', 'YYYY-MM-DD HH24:MI:SS.US') LIMIT 50000;
-- duckdb: TO_TIMESTAMP( => CAST(
-- duckdb: , 'YYYY-MM-DD HH24:MI:SS.US') =>  AS timestamptz)

-- name: superset_series_limit
SELECT DATE_TRUNC('week', created_at) AS created_at, city AS city, sum(total) AS "SUM(total)"
FROM orders JOIN (SELECT city AS city__, sum(total) AS mme_inner__ FROM orders GROUP BY city ORDER BY mme_inner__ DESC, city LIMIT 5) AS series_limit ON city = city__
GROUP BY DATE_TRUNC('week', created_at), city ORDER BY "SUM(total)" DESC, 1, 2 LIMIT 10000;
-- duckdb: DESC, 1, 2 => DESC, 1, city COLLATE en_us

-- name: superset_thirty_minute_grain
SELECT DATE_TRUNC('hour', ts) + INTERVAL '30 min' * FLOOR(EXTRACT(MINUTE FROM ts) / 30) AS ts, COUNT(*) AS count, AVG(duration_ms) AS "AVG(duration_ms)"
FROM logs WHERE ts >= TO_TIMESTAMP('2024-09-15 00:00:00.000000', 'YYYY-MM-DD HH24:MI:SS.US')
  AND ts < TO_TIMESTAMP('2024-10-15 00:00:00.000000', 'YYYY-MM-DD HH24:MI:SS.US')
GROUP BY 1 ORDER BY count DESC, 1 LIMIT 10000;
-- duckdb: TO_TIMESTAMP( => CAST(
-- duckdb: , 'YYYY-MM-DD HH24:MI:SS.US') =>  AS timestamptz)

-- name: superset_pivot_totals
SELECT DATE_TRUNC('quarter', created_at) AS quarter, status AS status, sum(total) AS "SUM(total)", AVG(discount) AS "AVG(discount)"
FROM orders GROUP BY ROLLUP (DATE_TRUNC('quarter', created_at), status);

-- name: superset_active_users
SELECT DATE_TRUNC('month', ts) AS ts, COUNT(DISTINCT user_id) AS "COUNT_DISTINCT(user_id)", COUNT(DISTINCT trace_id) AS "COUNT_DISTINCT(trace_id)"
FROM logs GROUP BY DATE_TRUNC('month', ts) ORDER BY "COUNT_DISTINCT(user_id)" DESC, 1 LIMIT 10000;

-- name: superset_virtual_dataset
SELECT team AS team, status_class AS status_class, COUNT(*) AS count, AVG(duration_ms) AS "AVG(duration_ms)"
FROM (SELECT s.team, (l.status / 100)::text || 'xx' AS status_class, l.duration_ms FROM logs l JOIN services s ON s.name = l.service WHERE s.tier <= 2) AS virtual_table
GROUP BY team, status_class HAVING COUNT(*) > 5 ORDER BY count DESC, 1, 2 LIMIT 1000;

-- name: superset_word_cloud
SELECT tag AS tag, COUNT(*) AS count FROM (SELECT unnest(tags) AS tag FROM telemetry) AS virtual_table GROUP BY tag ORDER BY count DESC, tag LIMIT 100;

-- name: superset_order_lines
SELECT sku AS sku, sum(units) AS "SUM(units)"
FROM (SELECT line->>'sku' AS sku, (line->>'qty')::int AS units FROM orders, jsonb_array_elements(details->'lines') AS line
  WHERE created_at >= '2024-07-01') AS virtual_table
GROUP BY sku ORDER BY "SUM(units)" DESC, sku LIMIT 25;
-- duckdb: jsonb_array_elements(details->'lines') AS line => unnest(json_extract(details, '$.lines[*]')) AS lines(line)

-- name: superset_correlation
SELECT model AS model, corr(usage_user, temperature) AS correlation, regr_slope(temperature, usage_user) AS slope, stddev(usage_system) AS spread
FROM (SELECT d.model, t.* FROM telemetry t JOIN devices d ON d.id = t.device_id WHERE d.active) AS virtual_table GROUP BY model ORDER BY model LIMIT 1000;

-- name: superset_browsers
SELECT browser AS browser, COUNT(*) AS count, mode() WITHIN GROUP (ORDER BY status) AS usual_status
FROM (SELECT CASE WHEN context->>'agent' ~* 'bot|curl' THEN 'Robot' ELSE split_part(context->>'agent', '/', 1) END AS browser, status FROM logs) AS virtual_table
GROUP BY browser ORDER BY count DESC, browser LIMIT 100;
-- duckdb: context->>'agent' ~* 'bot|curl' => regexp_matches(context->>'agent', 'bot|curl', 'i')

-- name: superset_moving_average
SELECT day, revenue, avg(revenue) OVER (ORDER BY day RANGE BETWEEN INTERVAL '6 days' PRECEDING AND CURRENT ROW) AS weekly, ntile(4) OVER (ORDER BY revenue, day) AS quartile
FROM (SELECT date(created_at) AS day, sum(total) AS revenue FROM orders WHERE status IN ('paid', 'shipped', 'delivered') GROUP BY 1) AS virtual_table
ORDER BY day LIMIT 1000;

-- Django, Rails and SQLAlchemy.

-- name: django_admin_count
SELECT COUNT(*) AS "__count" FROM "logs" WHERE (UPPER("logs"."message"::text) LIKE UPPER('%Declined%') OR UPPER("logs"."path"::text) LIKE UPPER('%Declined%'));

-- name: django_admin_page
SELECT "orders"."id", "orders"."public_id", "orders"."created_at", "orders"."status", "orders"."total", "orders"."coupons", "orders"."details", "customers"."name"
FROM "orders" INNER JOIN "customers" ON ("orders"."customer_id" = "customers"."id")
WHERE "orders"."status" = 'delivered' ORDER BY "orders"."created_at" DESC, "orders"."id" DESC LIMIT 100 OFFSET 100;

-- name: django_trunc_in_time_zone
SELECT DATE_TRUNC('day', "orders"."created_at" AT TIME ZONE 'America/New_York') AS "day", COUNT("orders"."id") AS "n",
  SUM("orders"."total") FILTER (WHERE "orders"."status" = 'refunded') AS "refunds"
FROM "orders" WHERE "orders"."created_at" BETWEEN '2024-02-01 00:00:00-05:00'::timestamptz AND '2024-11-30 23:59:59.999999-05:00'::timestamptz GROUP BY 1 ORDER BY 1 ASC;

-- name: django_json_contains
SELECT "logs"."service", COUNT("logs"."id") AS "n" FROM "logs"
WHERE ("logs"."context" @> '{"cache": "miss"}'::jsonb AND "logs"."context" ? 'retries') GROUP BY "logs"."service";
-- duckdb: "logs"."context" @> '{"cache": "miss"}'::jsonb => ("logs"."context" ->> 'cache') = 'miss'
-- duckdb: "logs"."context" ? 'retries' => json_exists("logs"."context", 'retries')

-- name: django_json_key
SELECT COUNT(*) AS "__count" FROM "telemetry" WHERE (("telemetry"."attrs" -> 'firmware') = '"2.1.0"'::jsonb AND ("telemetry"."attrs" #> ARRAY['disk', 'used_pct']) > '80'::jsonb);
-- duckdb:
SELECT count(*) FROM telemetry WHERE (attrs ->> 'firmware') = '2.1.0' AND (attrs ->> '$.disk.used_pct')::double > 80;

-- name: django_array_overlap
SELECT CASE WHEN "orders"."coupons" IS NULL THEN NULL ELSE coalesce(array_length("orders"."coupons", 1), 0) END AS "coupons", COUNT("orders"."id") AS "n", AVG("orders"."total") AS "avg"
FROM "orders" WHERE "orders"."coupons" && (ARRAY['WELCOME', 'VIP'])::text[] GROUP BY 1 ORDER BY 1 ASC;

-- name: django_collect
SELECT "logs"."service", ARRAY_AGG(DISTINCT "logs"."status" ORDER BY "logs"."status") AS "statuses", STRING_AGG(DISTINCT "logs"."method", ',' ORDER BY "logs"."method") AS "methods"
FROM "logs" WHERE "logs"."level" IN ('warning', 'error') GROUP BY "logs"."service" ORDER BY "logs"."service" ASC;

-- name: django_latest_subquery
SELECT "customers"."id", "customers"."name",
  (SELECT U0."total" FROM "orders" U0 WHERE U0."customer_id" = ("customers"."id") ORDER BY U0."created_at" DESC LIMIT 1) AS "last_total"
FROM "customers" ORDER BY "customers"."id" ASC LIMIT 25;

-- name: django_not_exists
SELECT "customers"."segment", COUNT("customers"."id") AS "n" FROM "customers"
WHERE NOT EXISTS(SELECT 1 AS "a" FROM "orders" U0 WHERE (U0."customer_id" = ("customers"."id") AND U0."status" = 'refunded') LIMIT 1) GROUP BY "customers"."segment";

-- name: django_duration
SELECT "orders"."city", AVG(("orders"."shipped_at" - "orders"."created_at")) AS "avg", MAX(("orders"."shipped_at" - "orders"."created_at")) AS "max"
FROM "orders" WHERE "orders"."shipped_at" > ("orders"."created_at" + '1 day'::interval) GROUP BY "orders"."city";

-- name: rails_find_by_uuid
SELECT "orders".* FROM "orders" WHERE "orders"."public_id" = 'a1d0c6e8-3f02-7327-d846-1063f4ac58a6' LIMIT 1;

-- name: rails_association
SELECT "orders".* FROM "orders" WHERE "orders"."customer_id" = 17 ORDER BY "orders"."created_at" DESC LIMIT 20;

-- name: rails_find_in_batches
SELECT "logs"."id", "logs"."ts", "logs"."client_ip", "logs"."trace_id" FROM "logs" WHERE "logs"."id" > 500 ORDER BY "logs"."id" ASC LIMIT 1000;

-- name: rails_group_count
SELECT COUNT(*) AS "count_all", "logs"."level" AS "logs_level" FROM "logs" WHERE (client_ip << '10.0.0.0/8') GROUP BY "logs"."level";
-- duckdb: client_ip << '10.0.0.0/8' => client_ip LIKE '10.%'

-- name: rails_groupdate
SELECT SUM("orders"."tax") AS "sum_tax", DATE_TRUNC('month', "orders"."created_at"::timestamptz AT TIME ZONE 'Europe/Berlin')::date AS "month"
FROM "orders" WHERE ("orders"."created_at" IS NOT NULL) GROUP BY DATE_TRUNC('month', "orders"."created_at"::timestamptz AT TIME ZONE 'Europe/Berlin')::date;

-- name: rails_order_by_text
SELECT "orders"."id", "orders"."city", "orders"."total" FROM "orders" WHERE "orders"."is_gift" = TRUE ORDER BY "orders"."city" DESC, "orders"."id" ASC LIMIT 50;
-- duckdb: "city" DESC => "city" COLLATE en_us DESC

-- name: sqlalchemy_top_customers
SELECT customers.id, customers.name, sum(orders.total) AS sum_1, max(orders.created_at) AS max_1 FROM customers JOIN orders ON customers.id = orders.customer_id
WHERE orders.status NOT IN ('cancelled', 'refunded') GROUP BY customers.id, customers.name HAVING count(orders.id) >= 3 ORDER BY sum_1 DESC, customers.id LIMIT 20;

-- name: sqlalchemy_top_per_group
SELECT anon_1.service, anon_1.id, anon_1.duration_ms
FROM (SELECT logs.service AS service, logs.id AS id, logs.duration_ms AS duration_ms,
  row_number() OVER (PARTITION BY logs.service ORDER BY logs.duration_ms DESC, logs.id) AS rn FROM logs) AS anon_1
WHERE anon_1.rn <= 3 ORDER BY anon_1.service, anon_1.rn;

-- name: sqlalchemy_json_path
SELECT CAST((orders.details #>> '{payment, installments}') AS INTEGER) AS installments, count(*) AS count_1 FROM orders
WHERE orders.details @? '$.lines[*] ? (@.qty > 3)' GROUP BY 1 ORDER BY 1;
-- duckdb: #>> '{payment, installments}' => ->> '$.payment.installments'
-- duckdb: orders.details @? '$.lines[*] ? (@.qty > 3)' => list_max((orders.details ->> '$.lines[*].qty')::integer[]) > 3

-- name: sqlalchemy_two_facts
WITH failures AS (SELECT logs.user_id AS user_id, count(*) AS n FROM logs WHERE logs.status >= 500 GROUP BY logs.user_id)
SELECT orders.status, count(*) AS count_1, sum(failures.n) AS sum_1 FROM orders JOIN failures ON failures.user_id = orders.customer_id GROUP BY orders.status;

-- The Time Series Benchmark Suite, in its dialect for PostgreSQL without time_bucket().

-- name: tsbs_single_groupby
SELECT to_timestamp(((extract(epoch from ts)::int)/60)*60) AS minute, max(usage_user) AS max_usage_user FROM telemetry
WHERE device_id IN (SELECT id FROM devices WHERE hostname IN ('host_9')) AND ts >= '2024-06-03 04:16:22.646325 +0000' AND ts < '2024-06-24 04:16:22.646325 +0000'
GROUP BY minute ORDER BY minute ASC;
-- duckdb:  +0000' => +00'

-- name: tsbs_cpu_max_all
SELECT to_timestamp(((extract(epoch from ts)::int)/3600)*3600) AS hour, max(usage_user), max(usage_system), max(temperature), max(battery), max(bytes_sent) FROM telemetry
WHERE hostname IN ('host_2','host_3','host_5','host_8','host_11','host_13','host_17','host_19')
  AND ts >= '2024-09-24 00:00:00 +0000' AND ts < '2024-10-08 00:00:00 +0000' GROUP BY hour ORDER BY hour;
-- duckdb:  +0000' => +00'

-- name: tsbs_double_groupby
WITH cpu_avg AS (SELECT to_timestamp(((extract(epoch from ts)::int)/86400)*86400) AS day, device_id, avg(usage_user) AS mean_user, avg(usage_system) AS mean_system
  FROM telemetry WHERE ts >= '2024-03-04 00:00:00 +0000' AND ts < '2024-03-11 00:00:00 +0000' GROUP BY 1, 2)
SELECT day, devices.hostname, mean_user, mean_system FROM cpu_avg JOIN devices ON cpu_avg.device_id = devices.id ORDER BY day, devices.hostname;
-- duckdb:  +0000' => +00'

-- name: tsbs_high_cpu
SELECT * FROM telemetry WHERE usage_user > 90.0 AND ts >= '2024-08-05 00:00:00 +0000' AND ts < '2024-08-12 00:00:00 +0000';
-- duckdb:  +0000' => +00'

-- name: tsbs_lastpoint
SELECT DISTINCT ON (d.hostname) d.hostname, b.ts, b.usage_user, b.battery
FROM devices d INNER JOIN LATERAL (SELECT * FROM telemetry t WHERE t.device_id = d.id ORDER BY ts DESC LIMIT 1) AS b ON true ORDER BY d.hostname, b.ts DESC;

-- name: tsbs_lastpoint_distinct_on
SELECT DISTINCT ON (hostname) hostname, ts, usage_user, battery FROM telemetry ORDER BY hostname, ts DESC;

-- name: tsbs_groupby_orderby_limit
SELECT to_timestamp(((extract(epoch from ts)::int)/60)*60) AS minute, max(usage_user) FROM telemetry
WHERE ts < '2024-11-12 08:00:00 +0000' GROUP BY minute ORDER BY minute DESC LIMIT 5;
-- duckdb:  +0000' => +00'

-- name: tsbs_breakdown_frequency
WITH states AS (SELECT date_trunc('day', ts) AS day, device_id, count(*) FILTER (WHERE NOT online) * 10 >= count(*) AS broken FROM telemetry GROUP BY 1, 2),
changes AS (SELECT d.model, s.broken, lead(s.broken) OVER (PARTITION BY s.device_id ORDER BY s.day) AS next_broken FROM states s JOIN devices d ON d.id = s.device_id)
SELECT model, count(*) FROM changes WHERE broken = false AND next_broken = true GROUP BY model;

-- Queries that call the functions of everyday.py.

-- name: function_sql_in_aggregate
SELECT region, avg(fahrenheit(temperature)), max(fahrenheit(temperature)) FROM telemetry GROUP BY 1 ORDER BY 1;

-- name: function_sql_time_bucket
SELECT time_floor(ts, 86400) AS "time", avg(usage_user) FROM telemetry WHERE ts >= '2024-07-01' GROUP BY 1 ORDER BY 1;

-- name: function_sql_predicate
SELECT service, count(*) FROM logs WHERE is_internal(client_ip) GROUP BY 1 ORDER BY 1;

-- name: function_sql_lookup
SELECT currency, sum(total * exchange_rate(currency)) AS dollars FROM orders WHERE created_at >= '2024-09-01' GROUP BY 1 ORDER BY 1;

-- name: function_sql_table
SELECT status, count(*), sum(total) FROM orders_between('2024-04-01', '2024-11-01') GROUP BY 1;

-- name: function_plpgsql_group_key
SELECT status_class(status) AS class, count(*), avg(duration_ms) FROM logs GROUP BY 1 ORDER BY 1;

-- name: function_plpgsql_distinct_inputs
SELECT latency_band(duration_ms) AS band, count(*) FROM logs GROUP BY 1 ORDER BY 1;

-- name: function_plpgsql_in_aggregate
SELECT date_trunc('month', created_at) AS month, sum(net_amount(total, discount)) FROM orders GROUP BY 1 ORDER BY 1;

-- name: function_plpgsql_predicate
SELECT region, count(*), avg(usage_user) FROM telemetry WHERE ts >= '2024-08-01' AND ts < '2024-11-01' AND is_business_hour(ts) GROUP BY 1 ORDER BY 1;

-- name: function_plpgsql_volatile
SELECT id, ts, mask_address(client_ip) AS client, message FROM logs WHERE status = 500 AND ts < '2024-10-15' ORDER BY duration_ms DESC, id LIMIT 50;

-- Reports that analysts write.

-- name: report_first_messages
SELECT id, message FROM logs ORDER BY message, id LIMIT 100;
-- duckdb: BY message => BY message COLLATE en_us

-- name: report_page_of_paths
SELECT path, id, status FROM logs WHERE path < '/api/v2/products' ORDER BY path DESC, id LIMIT 50 OFFSET 50;
-- duckdb: path < => path COLLATE en_us <
-- duckdb: BY path => BY path COLLATE en_us

-- name: report_text_range_by_group
SELECT service, min(message), max(path), count(*) FROM logs GROUP BY 1 ORDER BY 1;
-- duckdb: (message) => (message COLLATE en_us)
-- duckdb: (path) => (path COLLATE en_us)

-- name: report_first_city_of_customers
SELECT city, count(*) FROM (SELECT city, row_number() OVER (PARTITION BY customer_id ORDER BY city, id) AS n FROM orders) AS ranked WHERE n <= 3 GROUP BY 1;
-- duckdb: BY city => BY city COLLATE en_us

-- name: report_median_energy
SELECT region, percentile_cont(0.5) WITHIN GROUP (ORDER BY energy_kwh) AS median FROM telemetry GROUP BY 1 ORDER BY 1;

-- name: report_energy_percentiles
SELECT date_trunc('month', ts) AS month, percentile_disc(0.5) WITHIN GROUP (ORDER BY energy_kwh) AS p50,
  percentile_disc(0.99) WITHIN GROUP (ORDER BY energy_kwh) AS p99 FROM telemetry GROUP BY 1 ORDER BY 1;

-- name: report_usual_values
SELECT is_gift, round(mode() WITHIN GROUP (ORDER BY tax), 6) AS tax, mode() WITHIN GROUP (ORDER BY city) AS city FROM orders GROUP BY 1 ORDER BY 1;

-- name: report_rank_of_paths
SELECT * FROM (SELECT path, count(*) AS calls, rank() OVER (ORDER BY count(*) DESC) AS place FROM logs GROUP BY path) AS ranked WHERE place <= 10;

-- name: report_favorite_products
SELECT product_id, count(*) AS fans FROM (SELECT product_id, row_number() OVER (PARTITION BY customer_id ORDER BY sum(total) DESC, product_id) AS n
  FROM orders GROUP BY customer_id, product_id) AS ranked WHERE n = 1 GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 20;

-- name: report_trace_sizes
SELECT failures, count(*) FROM (SELECT trace_id, count(*) FILTER (WHERE status >= 400) AS failures FROM logs GROUP BY 1) AS traces GROUP BY 1 ORDER BY 1;

-- name: report_sessions
SELECT date_trunc('month', ts) AS month, count(*) FILTER (WHERE previous IS NULL OR ts > previous + interval '30 minutes') AS sessions
FROM (SELECT ts, lag(ts) OVER (PARTITION BY user_id ORDER BY ts) AS previous FROM logs WHERE user_id IS NOT NULL) AS steps GROUP BY 1 ORDER BY 1;

-- name: report_above_device_average
SELECT t.region, count(*) FROM telemetry t JOIN (SELECT device_id, avg(usage_user) AS usual FROM telemetry GROUP BY 1) AS a USING (device_id)
WHERE t.usage_user > 1.5 * a.usual GROUP BY 1 ORDER BY 1;

-- name: report_large_orders
SELECT currency, count(*), sum(total) FROM orders WHERE total > 2 * (SELECT avg(total) FROM orders) GROUP BY 1 ORDER BY 1;

-- name: report_monthly_retention
WITH active AS (SELECT DISTINCT customer_id, date_trunc('month', created_at) AS month FROM orders)
SELECT a.month, count(*) AS customers, count(b.customer_id) AS returned
FROM active a LEFT JOIN active b ON b.customer_id = a.customer_id AND b.month = a.month + interval '1 month' GROUP BY 1 ORDER BY 1;

-- name: report_collected_ids
SELECT service, cardinality(array_agg(id)) AS ids FROM logs WHERE method <> 'GET' GROUP BY 1 ORDER BY 1;
-- duckdb: cardinality => len

-- name: report_purchase_histories
SELECT customer_id, array_agg(product_id ORDER BY created_at) AS products, string_agg(city, ', ' ORDER BY city) AS cities
FROM orders WHERE quantity > 3 GROUP BY 1 ORDER BY 1;
-- duckdb: BY city => BY city COLLATE en_us

-- name: report_last_thirty_days
SELECT region, count(*), avg(usage_user), sum(energy_kwh) FROM telemetry WHERE ts >= $now - interval '30 days' GROUP BY 1 ORDER BY 1;

-- name: report_share_of_month
SELECT date_trunc('month', created_at) AS month, currency, sum(total) / sum(sum(total)) OVER (PARTITION BY date_trunc('month', created_at)) AS share
FROM orders GROUP BY 1, 2 ORDER BY 1, 2;

-- The member "cache" has a generated column, which DuckDB reads by its name.

-- name: report_member_as_key
SELECT context ->> 'cache' AS outcome, count(*), avg(duration_ms) FROM logs GROUP BY 1 ORDER BY 1;
-- duckdb: context ->> 'cache' => cache

-- name: report_member_as_filter
SELECT s.team, count(l.id) AS misses FROM services s LEFT JOIN logs l ON l.service = s.name AND l.context ->> 'cache' = 'miss' GROUP BY 1 ORDER BY 1;
-- duckdb: context ->> 'cache' => cache

-- Reports that group by one member of a document and aggregate others, none of which has a generated column.

-- name: json_report_sum
SELECT context->>'agent' AS agent, sum((context->>'bytes')::numeric) AS bytes FROM logs GROUP BY 1 ORDER BY 2 DESC, 1;

-- name: json_report_nested
SELECT details->'payment'->>'method' AS method, sum((details->'shipping'->>'cost')::numeric(10,2)) AS shipping, max((details->'payment'->'installments')::int) AS longest
FROM orders GROUP BY 1 ORDER BY 1;

-- name: json_report_filtered
SELECT attrs->>'firmware' AS firmware, count(*), avg((attrs->>'rssi')::int) AS rssi, max((attrs#>>'{disk,used_pct}')::float8) AS disk
FROM telemetry WHERE (attrs->>'rssi')::int < -50 GROUP BY 1 ORDER BY 1;
-- duckdb: #>>'{disk,used_pct}' => ->>'$.disk.used_pct'
