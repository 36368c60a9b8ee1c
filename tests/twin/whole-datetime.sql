-- modes: decoupled
-- columns: id bigint, ts timestamptz, at timestamp, day date, a integer
-- load: INSERT INTO t SELECT i, m, m AT TIME ZONE 'UTC' + interval '3 hours 7 minutes 1.5 seconds', (m AT TIME ZONE 'UTC')::date - 2, i % 7 FROM (SELECT i, '2023-12-28 21:30+00'::timestamptz + i * interval '20 hours 30 minutes' AS m FROM generate_series(1, 900) i) s
-- load: INSERT INTO t SELECT 1000 + i, m, m AT TIME ZONE 'UTC', (m AT TIME ZONE 'UTC')::date, 1 FROM unnest('{2024-03-31 00:59:59.999999+00,2024-03-31 01:00+00,2024-10-27 00:30+00,2024-10-27 01:30+00,2024-03-10 06:59+00,2024-03-10 07:00+00,2024-11-03 05:30+00,2024-11-03 06:30+00,2011-12-30 09:59+00,2011-12-30 10:00+00,1969-12-31 23:59:59.999999+00,1970-01-01 00:00+00}'::timestamptz[]) WITH ORDINALITY u (m, i)
-- load: INSERT INTO t SELECT 2000 + i, m, m AT TIME ZONE 'UTC', (m AT TIME ZONE 'UTC')::date, 2 FROM unnest('{1850-06-01 12:00+00,1916-05-01 00:00+00,1945-05-24 01:00+00,2037-10-25 01:30+00,2038-03-28 01:00+00,2100-07-01 00:00+00,2499-12-31 23:00+00,2500-01-01 00:00+00,2500-07-01 00:00+00,9999-12-31 23:59+00,0001-01-01 00:00+00}'::timestamptz[]) WITH ORDINALITY u (m, i)
INSERT INTO t (id) VALUES (3000);
SELECT date_trunc('day', ts) AS d, count(*), min(id) FROM t GROUP BY 1 ORDER BY 1;
SELECT ts::date AS d, count(*) FROM t GROUP BY 1 ORDER BY 1;
SET TimeZone = 'Europe/Berlin';
SELECT id, date_trunc('day', ts), date_trunc('hour', ts), ts::date, ts::timestamp, at::timestamptz, day::timestamptz FROM t WHERE id > 1000 OR ts::date - day < 1 ORDER BY id;
SELECT date_trunc('week', ts) AS w, count(*), max(id) FROM t GROUP BY 1 ORDER BY 1;
SELECT date_trunc('month', ts) AS m, date_trunc('quarter', ts) AS q, date_trunc('year', ts) AS y, count(*) FROM t GROUP BY 1, 2, 3 ORDER BY 1;
SELECT extract(year FROM ts), extract(quarter FROM ts), extract(month FROM ts), extract(doy FROM ts), count(*) FROM t GROUP BY 1, 2, 3, 4 ORDER BY 1, 2, 3, 4;
SELECT extract(isodow FROM ts), extract(dow FROM ts), extract(hour FROM ts), extract(minute FROM ts), count(*) FROM t GROUP BY 1, 2, 3, 4 ORDER BY 1, 2, 3, 4;
SELECT (ts AT TIME ZONE 'Asia/Kolkata')::date AS d, count(*) FROM t GROUP BY 1 ORDER BY 1;
SELECT at AT TIME ZONE 'Pacific/Apia' AS m, count(*) FROM t WHERE a = 1 GROUP BY 1 ORDER BY 1;
SELECT date_trunc('day', ts, 'America/New_York') AS d, count(*) FROM t GROUP BY 1 ORDER BY 1;
SELECT ts AT TIME ZONE 'EST' AS m, count(*) FROM t WHERE a = 2 GROUP BY 1 ORDER BY 1;
SELECT ts + interval '1 day' AS n, ts + interval '1 month -1 day 2 hours' AS m, count(*) FROM t WHERE a < 3 GROUP BY 1, 2 ORDER BY 1, 2;
SELECT at + interval '1 month' AS n, at - interval '1 year 3 days 1.000001 seconds' AS m, day + interval '1 month', count(*) FROM t WHERE a < 3 GROUP BY 1, 2, 3 ORDER BY 1, 2, 3;
SELECT interval '36 hours' + ts AS n, interval '1 month' + day AS m, count(*) FROM t WHERE a = 2 GROUP BY 1, 2 ORDER BY 1, 2;
SELECT count(*) FROM t WHERE ts + interval '30 days' > '2025-01-01' AND ts::date <> '2025-01-05';
SELECT count(*), min(id) FROM t WHERE ts >= '2024-10-27'::date AND ts < '2024-10-28'::date + 1;
SELECT count(*), min(id) FROM t WHERE '2024-10-27 02:30'::timestamp <= ts;
SELECT count(*), min(id) FROM t WHERE ts > day AND ts < at;
SELECT a, count(*) FROM t WHERE date_trunc('month', ts) = '2024-10-01' GROUP BY a ORDER BY a;
SELECT a, max(date_trunc('day', ts)), min(ts::date) FROM t GROUP BY a ORDER BY a;
SELECT x.d, count(y.id) FROM (SELECT DISTINCT date_trunc('month', ts) AS d FROM t) x LEFT JOIN t y ON y.ts >= x.d AND y.ts < x.d + interval '1 month' GROUP BY x.d ORDER BY x.d;
SELECT count(*) FROM t WHERE at < 'infinity'::date AND at >= '2024-01-01'::date AND '-infinity'::date < at;
SET TimeZone = 'NZST-12NZDT,M9.5.0,M4.1.0/3';
SELECT ts::date AS d, date_trunc('day', ts) AS t, count(*) FROM t GROUP BY 1, 2 ORDER BY 1, 2;
SET TimeZone = 'America/New_York';
SELECT id, date_trunc('day', ts), date_trunc('minute', ts), ts::date, at::timestamptz, day::timestamptz FROM t WHERE id > 1000 OR ts::date - day < 1 ORDER BY id;
SELECT ts::date AS d, count(*) FROM t GROUP BY 1 ORDER BY 1;
SET TimeZone = 'Asia/Kathmandu';
SELECT date_trunc('hour', ts) AS h, count(*) FROM t WHERE a < 3 GROUP BY 1 ORDER BY 1;
SET TimeZone = '+05:30';
SELECT date_trunc('hour', ts) AS h, count(*) FROM t WHERE a < 3 GROUP BY 1 ORDER BY 1;
SET TimeZone = 'Africa/Monrovia';
SELECT date_trunc('hour', ts) AS h, date_trunc('day', ts) AS d, count(*) FROM t WHERE a < 3 GROUP BY 1, 2 ORDER BY 1, 2;
SELECT to_char(ts, 'YYYY-MM') AS m, to_char(at, 'iyyy/iw Q'), count(*) FROM t GROUP BY 1, 2 ORDER BY 1 COLLATE "C", 2 COLLATE "C";
SELECT to_char(ts, 'YYYY-MM-DD HH24:MI:SS') AS m, count(*) FROM t WHERE a < 3 OR ts IS NULL GROUP BY 1 ORDER BY 1 COLLATE "C";
SELECT to_char(ts, 'Mon YY') AS m, count(*) FROM t GROUP BY 1 ORDER BY 1 COLLATE "C";
SELECT to_char(at, 'SSSS') AS m, to_char(at, 'DDDD'), to_char(at, 'Hh24:Mi'), to_char(at, 'hh24:mi:ss'), to_char(at, 'Yyyy'), count(*) FROM t WHERE a = 1 GROUP BY 1, 2, 3, 4, 5 ORDER BY 1 COLLATE "C", 2 COLLATE "C", 4 COLLATE "C";
SELECT to_char(ts, '') AS m, count(*) FROM t GROUP BY 1 ORDER BY 1 COLLATE "C";
PREPARE by_day AS SELECT date_trunc('day', ts) AS d, count(*) FROM t WHERE a = 1 GROUP BY 1 ORDER BY 1;
SET plan_cache_mode = force_generic_plan;
EXECUTE by_day;
SET TimeZone = 'Pacific/Apia';
EXECUTE by_day;
SELECT ts AT TIME ZONE 'MSK' AS m, count(*) FROM t WHERE a = 2 GROUP BY 1 ORDER BY 1;
SELECT ts AT TIME ZONE 'Nowhere/Land' AS m, count(*) FROM t WHERE a = 2 GROUP BY 1 ORDER BY 1;
