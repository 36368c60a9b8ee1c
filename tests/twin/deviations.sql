-- modes: decoupled
-- columns: id bigint, g integer, s smallint, n integer, p numeric(7,2), r numeric(12,6), w numeric(30,4)
-- load: INSERT INTO t SELECT i, i % 7, i % 32000, (i * 7919) % 100003 - 50000, (i * 31 % 9973) / 100.0, i * 0.000137, i FROM generate_series(1, 3000) AS i
-- load: INSERT INTO t VALUES (3001, 7, 5, 5, 1.50, 0.000001, 1), (3002, 8, NULL, NULL, NULL, NULL, NULL), (3003, 8, 2147, 2147483647, 99999.99, 999999.999999, 9)
-- load: INSERT INTO t VALUES (3004, 9, -7, -2147483648, -99999.99, -999999.999999, 9), (3005, 9, 7, 2147483647, 99999.99, 999999.999999, 9), (3006, 10, 3, 3, 0.00, 0.000001, 0), (3007, 10, 3, 3, 0.00, 0.000002, 0)
SELECT stddev(s), stddev_samp(n), stddev_pop(p), variance(r), var_samp(n), var_pop(p) FROM t;
SELECT g, stddev(n), variance(n), var_pop(n), stddev_pop(n) FROM t GROUP BY g ORDER BY g;
SELECT g, stddev(p), variance(p), var_pop(p), stddev_pop(p), stddev(s) FROM t GROUP BY g ORDER BY g;
SELECT g, stddev(r), variance(r), var_pop(r), stddev_pop(r) FROM t GROUP BY g ORDER BY g;
SELECT g, stddev(id), stddev_pop(b), variance(b), var_pop(b * 1000) FROM (SELECT g, id, (id - 3000) * 922337203685477 + n AS b FROM t) AS x GROUP BY g ORDER BY g;
SELECT g, stddev(w), stddev(DISTINCT n), stddev(n) FILTER (WHERE id > 3000) FROM t GROUP BY g ORDER BY g;
SELECT g, stddev(n) / avg(n), stddev(p) * 1.000, avg(p) - stddev(p), -stddev(n), abs(stddev(n)) FROM t WHERE g < 7 GROUP BY g ORDER BY g;
SELECT * FROM (SELECT g, stddev(n) AS d, avg(p) AS a FROM t GROUP BY g) AS x ORDER BY d DESC NULLS LAST, g;
SELECT g, d * 1.000, a + d, a - d, CASE a WHEN 0 THEN NULL ELSE d / a END FROM (SELECT g, stddev(n) AS d, avg(p) AS a FROM t GROUP BY g) AS x ORDER BY g;
SELECT g FROM (SELECT g, stddev_samp(s) * 1.000 AS d, avg(s) AS a FROM t GROUP BY g) AS x WHERE CASE a WHEN 0 THEN 0 ELSE d / a END > 0.577 ORDER BY g;
SELECT g FROM (SELECT g, stddev(n) AS d, avg(p) AS a FROM t GROUP BY g) AS x WHERE d > a AND d IS DISTINCT FROM a AND d <> 0 ORDER BY g;
SELECT x.g, y.g FROM (SELECT g, stddev(p) AS d FROM t GROUP BY g) AS x JOIN (SELECT g, stddev(p) AS d FROM t GROUP BY g) AS y ON x.d = y.d ORDER BY x.g, y.g;
SELECT x.g, y.g, x.a FROM (SELECT g, avg(r) AS a FROM t GROUP BY g) AS x JOIN (SELECT g, avg(r) AS a FROM t GROUP BY g) AS y ON x.a <= y.a ORDER BY x.g, y.g;
SELECT round(d, 3), d::integer, sum(d) OVER () FROM (SELECT g, stddev(p) AS d FROM t GROUP BY g) AS x WHERE d IS NOT NULL ORDER BY g;
SELECT sum(d), max(d), count(d), count(DISTINCT d) FROM (SELECT stddev(p) AS d FROM t WHERE g < 7 GROUP BY g) AS x;
SELECT coalesce(d, 0), CASE WHEN g = 8 THEN NULL WHEN g > 5 THEN 1.50 ELSE d END FROM (SELECT g, stddev(p) AS d FROM t GROUP BY g) AS x ORDER BY g;
-- These deviations exceed the precision of the engine's decimals.
SELECT g FROM (SELECT g, stddev(r) AS d FROM t GROUP BY g) AS x WHERE d = (SELECT stddev(r) FROM t AS i WHERE i.g = 10) ORDER BY g;
SELECT g FROM (SELECT g, stddev(r) AS d FROM t GROUP BY g) AS x WHERE d IN (SELECT stddev(r) FROM t AS i GROUP BY i.g) ORDER BY g;
SELECT g, count(*) OVER (PARTITION BY d) FROM (SELECT g, stddev(r) AS d FROM t GROUP BY g) AS x ORDER BY g;
SELECT d, d + coalesce(p, 0) FROM (SELECT g, stddev(r) AS d, max(p) AS p FROM t GROUP BY g) AS x ORDER BY g;
SELECT k, v FROM (SELECT 1 AS k, stddev(r) AS v FROM t UNION ALL SELECT 2, coalesce(p, 0) FROM t WHERE id = 5) AS u ORDER BY k;
-- An outer query reads values whose scale varies by row.
SELECT id, v, v * 2, v + 1.5, v IS NULL FROM (SELECT id, coalesce(p, 0) AS v FROM t WHERE id > 2995) AS x ORDER BY id;
SELECT g, sum(v), sum(v * 1.0), count(v) FROM (SELECT g, coalesce(p, 0) AS v FROM t) AS x GROUP BY g ORDER BY g;
WITH c AS (SELECT g, CASE WHEN id % 2 = 0 THEN p ELSE r END AS v FROM t) SELECT g, sum(v), sum(v) FILTER (WHERE v > 5) FROM c WHERE g < 3 GROUP BY ROLLUP (g) ORDER BY g;
SELECT k, v FROM (SELECT 'a' AS k, id, p AS v FROM t UNION ALL SELECT 'b', id, 0 FROM t UNION ALL SELECT 'c', id, coalesce(r, 0) FROM t) AS u WHERE id > 2999 ORDER BY k, id;
SELECT k, sum(v) FROM (SELECT 'a' AS k, p AS v FROM t UNION ALL SELECT 'b', coalesce(p, 0) FROM t UNION ALL SELECT 'c', 7 FROM t) AS u GROUP BY ROLLUP (k) ORDER BY k;
SELECT k, a FROM (SELECT 0 AS k, avg(p) AS a FROM t UNION ALL SELECT 1, avg(n) FROM t UNION ALL SELECT 2, p FROM t WHERE id = 1 UNION ALL SELECT 3, NULL FROM t WHERE id = 1) AS u ORDER BY k;
SELECT v FROM (SELECT coalesce(p, 0) AS v FROM t WHERE id > 3000 UNION SELECT p FROM t WHERE id > 3000) AS u ORDER BY v;
SELECT id, (SELECT coalesce(max(p), 0) FROM t AS i WHERE i.g = t.g) FROM t WHERE id > 3000 ORDER BY id;
SELECT g, concat('group ', g::text, ' of ', 'all') FROM t WHERE id > 3000 ORDER BY id;
SELECT a, b, a - b, abs(a - b) / a FROM (SELECT g, sum(p) AS a, avg(sum(p)) OVER () AS b FROM t WHERE g < 7 GROUP BY g) AS x ORDER BY g;
SELECT g FROM (SELECT g, sum(p) AS a, avg(sum(p)) OVER () AS b FROM t WHERE g < 7 GROUP BY g) AS x WHERE CASE WHEN b > 0 THEN abs(a - b) / b ELSE NULL END > 0.001 ORDER BY g;
-- Smaller quotients have a larger scale.
SELECT id, p / 2, p / 5, p / 8, p / 10000, p / 1000, r / 4, r / 1 FROM t WHERE id % 50 = 0 OR id > 3000 ORDER BY id;
SELECT g, sum(p / 2), sum((p - r) / 4), sum(p / 10000), sum(r / 5), max(id) FROM t GROUP BY g ORDER BY g;
SELECT id, h, h / 4 FROM (SELECT id, p / 2 AS h FROM t) AS x WHERE id > 2990 ORDER BY id;
SELECT x.g, y.g FROM (SELECT g, sum(p / 2) AS v FROM t GROUP BY g) AS x, (SELECT g, sum(n / 2.0) AS v FROM t GROUP BY g) AS y WHERE CASE WHEN x.v > 0 THEN y.v / x.v ELSE NULL END > CASE WHEN y.v > 0 THEN x.v / y.v ELSE 0 END ORDER BY x.g, y.g;
SELECT x.g, CASE WHEN x.v <> 0 THEN 100 / x.v END, CASE WHEN x.c <> 0 THEN x.v / x.c END FROM (SELECT g, sum(p / 2) AS v, sum(coalesce(p, 0)) AS c FROM t GROUP BY g) AS x ORDER BY x.g;
SELECT g, CASE WHEN g > 3 THEN (SELECT max(i.p / i.s) FROM t AS i WHERE i.s <> 0 AND i.g = x.g) END FROM (SELECT DISTINCT g FROM t) AS x ORDER BY g;
SELECT id, CASE WHEN s <> 0 THEN p / s ELSE 0 END, CASE WHEN s = 0 THEN NULL ELSE n / p END FROM t WHERE p > 0 AND id % 100 = 0 ORDER BY id;
SELECT g, sum(CASE WHEN s <> 0 THEN p / s ELSE 0 END), avg(CASE WHEN p > 0 THEN n / p END) FROM t GROUP BY g ORDER BY g;
