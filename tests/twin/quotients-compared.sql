-- columns: id bigint, ts timestamptz, a numeric(12,2), b numeric(12,4), n integer
-- load: INSERT INTO t SELECT g, '2025-01-01'::timestamptz + g * interval '10 days', (g * 37 % 101) - 50, (g * 13 % 17) - 8, g % 5 FROM generate_series(1, 60) AS g
-- load: INSERT INTO t VALUES (100, '2025-01-01', 0.01, 9999999.9999, 0), (101, '2026-01-01', -0.01, 9999999.9999, 1), (102, '2025-01-01', 9999999999.99, 0.0001, 3), (103, '2026-01-01', NULL, 1, 2), (104, '2025-01-01', 1, NULL, 4), (105, '2026-01-01', 0.02, 9999999.9998, 0)
SELECT count(*) FROM t WHERE CASE WHEN b <> 0 THEN a / b END > 1.2;
SELECT count(*), sum(id) FROM t WHERE (CASE WHEN b > 0 THEN a / b ELSE NULL END) < (CASE WHEN a > 0 THEN b / a ELSE NULL END);
SELECT count(*), sum(id) FROM t WHERE (CASE WHEN b > 0 THEN a / b ELSE 0.0 END) >= (CASE WHEN n > 0 THEN a / n ELSE 0.0 END);
SELECT id FROM t WHERE CASE WHEN b > 1000 THEN a / b END = 0.000000001 ORDER BY id;
SELECT x.id, y.id FROM t AS x JOIN t AS y ON CASE WHEN x.b > 1000 THEN x.a / x.b END = CASE WHEN y.b > 1000 THEN y.a / y.b END ORDER BY 1, 2;
SELECT count(*) FROM t WHERE CASE WHEN n <> 0 THEN a * 1.0000 / n ELSE 1 END <> 1;
SELECT n, count(*) FROM t GROUP BY n HAVING CASE WHEN sum(b) > 0 THEN sum(a) / sum(b) END > -1 ORDER BY n;
SELECT count(*) FROM t WHERE a / 3 > 5;
SELECT count(*) FROM t WHERE b <> 0 AND a / b > 1;
SELECT count(*) FROM t WHERE CASE WHEN n >= 0 THEN a / n END > 1;
SELECT count(*), sum(id) FROM t WHERE a / 2 > 0.255 OR b / 50 < -0.1;
SELECT (a / 50)::integer AS s, count(*) FROM t GROUP BY 1 ORDER BY 1;
SELECT (sum(a) / 7)::bigint, sum(a / 4) > 3 FROM t;
SELECT a / 3, a / 2, b / 4 FROM t WHERE id < 20 ORDER BY id;
SELECT n, sum(a / 2), max(b / 5) FROM t GROUP BY n ORDER BY n;
SELECT (a / 3)::integer FROM t WHERE (a / 3)::integer = 11 ORDER BY id;
SELECT round(a / 3), round(a), count(*) FROM t WHERE round(a / 50) >= 0 GROUP BY 1, 2 ORDER BY 1, 2;
-- If equal numbers have different scales, either one may be returned.
SELECT round(x, 6), count(*) FROM (SELECT a / 2 AS x FROM t UNION ALL SELECT b / 2 FROM t) AS u WHERE x > 0 GROUP BY x ORDER BY x;
SELECT sum(x) > 1, count(*) FROM (SELECT a / 2 AS x FROM t UNION ALL SELECT a FROM t) AS u WHERE x < 7.5;
SELECT round(x, 6) FROM (SELECT a / 2 AS x FROM t UNION SELECT a FROM t) AS u WHERE x > 20 ORDER BY x;
