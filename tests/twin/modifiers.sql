-- columns: id bigint, ts timestamptz, c char(5), v varchar(7), n numeric(9,3), p timestamp(2)
-- load: INSERT INTO t SELECT i, '2025-01-01'::timestamptz + (i || ' days')::interval, 'c' || i % 3, 'v' || i % 5, (i % 4) / 8.0, '2020-01-01'::timestamp + (i % 3) * interval '0.123 s' FROM generate_series(1, 600) AS i
-- Grouping keys keep the length, precision and scale of their columns.
PREPARE a AS SELECT c, count(*) FROM t GROUP BY c ORDER BY c;
EXECUTE a;
PREPARE b AS SELECT DISTINCT v, n FROM t ORDER BY v, n;
EXECUTE b;
PREPARE d AS SELECT p, n, max(c), min(v), sum(n) FROM t GROUP BY p, n ORDER BY p, n;
EXECUTE d;
CREATE TEMPORARY TABLE made AS SELECT c, v, n, p, count(*) FROM t GROUP BY c, v, n, p;
SELECT attname, format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 'made'::regclass AND attnum > 0 ORDER BY attnum;
CREATE TEMPORARY TABLE latest AS SELECT c, v, n, p FROM t ORDER BY ts DESC LIMIT 4;
SELECT attname, format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 'latest'::regclass AND attnum > 0 ORDER BY attnum;
CREATE TEMPORARY TABLE most AS SELECT max(c) AS c, min(v) AS v, max(n) AS n, max(p) AS p FROM t;
SELECT attname, format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 'most'::regclass AND attnum > 0 ORDER BY attnum;
