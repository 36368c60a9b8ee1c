-- Statements that must give the same result on cold tables as on heap tables; test_pushdown.py runs them.
-- A line that begins with "-- case:" names a group. Each other line is one transaction, which is rolled back.
-- Rows are compared in order. A trailing comment states how a query runs on decoupled tables: "pushed" as one engine
-- statement, or by "fallback". A comment with a SQLSTATE states the error of the heap.

-- case: limits that depend on rows
SELECT h.g, x.id FROM h, LATERAL (SELECT id FROM t WHERE t.g = h.g ORDER BY id LIMIT h.k) AS x ORDER BY 1, 2
SELECT h.g, x.id FROM h, LATERAL (SELECT id FROM t ORDER BY id LIMIT 1 OFFSET h.k) AS x ORDER BY 1, 2
SELECT sum(id) FROM (SELECT id FROM t ORDER BY id LIMIT (SELECT count(*) / 2 FROM t)) AS x
WITH c AS (SELECT count(*) AS n FROM r) SELECT g, count(*) FROM t GROUP BY g ORDER BY g LIMIT (SELECT n - 2 FROM c)
WITH c AS (SELECT count(*) AS n FROM r) SELECT sum(id) OVER (ORDER BY id ROWS (SELECT n - 2 FROM c) PRECEDING) FROM t ORDER BY 1

-- case: limits that are parameters
PREPARE p(int, int) AS SELECT g, count(*) FROM t GROUP BY g ORDER BY g LIMIT $1 OFFSET $2; EXECUTE p(2147483647, 1) -- pushed
PREPARE p(bigint, int) AS SELECT id FROM t ORDER BY id LIMIT $1 OFFSET $2; EXECUTE p(9223372036854775807, 1); EXECUTE p(NULL, 1); EXECUTE p(2, NULL) -- pushed
PREPARE p(int) AS SELECT count(*) FROM (SELECT id FROM t ORDER BY id LIMIT $1) AS x; EXECUTE p(-1) -- 2201W
SELECT id FROM t ORDER BY id LIMIT 9223372036854775807

-- case: sorted subqueries
SELECT * FROM newest LIMIT 1 -- pushed
SELECT * FROM newest -- pushed
SELECT id + 1 FROM newest WHERE id IN (1, 2, 3, 7, 8, 9, 10) OFFSET 1
DELETE FROM t WHERE id NOT IN (SELECT id FROM newest LIMIT 1); SELECT id FROM t
SELECT * FROM (SELECT id, sum(a) FROM t GROUP BY id ORDER BY 2) AS q LIMIT 1 -- pushed
SELECT id, row_number() OVER (), lag(id) OVER () FROM newest
SELECT DISTINCT ON (g) g, id FROM (SELECT * FROM t ORDER BY g, id DESC) AS x
(SELECT id FROM t ORDER BY id DESC) UNION ALL (SELECT id FROM r ORDER BY a)
WITH c AS MATERIALIZED (SELECT id FROM t ORDER BY a) SELECT * FROM c LIMIT 2
SELECT * FROM (SELECT DISTINCT ON (g) g, id FROM t ORDER BY g DESC, id) AS x LIMIT 1 -- pushed
SELECT * FROM (SELECT s FROM t ORDER BY s DESC) AS x LIMIT 3
SELECT count(*) FROM (SELECT 1 FROM t ORDER BY count(*)) AS x
SELECT count(*), sum(id) FROM newest -- pushed

-- case: row_number with a bound
SELECT id, a FROM (SELECT *, row_number() OVER (PARTITION BY g ORDER BY a DESC NULLS LAST) AS rn FROM r) AS x WHERE rn = 1 -- pushed
SELECT id FROM (SELECT id, row_number() OVER (ORDER BY id) AS rn FROM t WHERE s = 'none') AS x WHERE rn = 1 -- pushed
SELECT count(*) FROM (SELECT row_number() OVER (ORDER BY id) AS rn FROM t) AS x WHERE rn <= 1000000 -- pushed

-- case: correlated subqueries
SELECT id, EXISTS (SELECT 1 FROM t AS o WHERE o.g = t.g AND o.a <> t.a) FROM t ORDER BY id -- pushed
SELECT id FROM t WHERE EXISTS (SELECT 1 FROM (SELECT t.id, o.g FROM t AS o WHERE t.a > o.a) AS x WHERE x.g <> t.a) ORDER BY 1
SELECT g, (WITH c AS (SELECT id FROM t WHERE t.g = h.g) SELECT count(*) FROM c WHERE id IN (SELECT max(id) FROM c)) FROM h ORDER BY g
SELECT h.g, x.* FROM h LEFT JOIN LATERAL (SELECT h.k, sum(n) FROM t WHERE t.g = h.g) AS x ON true ORDER BY 1
SELECT h.g, x.* FROM h LEFT JOIN LATERAL (SELECT 1, sum(n) FROM t WHERE t.g = h.g) AS x ON true ORDER BY 1
SELECT h.g, x.* FROM h LEFT JOIN LATERAL (SELECT coalesce(sum(a), 0) + 1, max(n) FROM t WHERE t.g = h.g) AS x ON true ORDER BY 1 -- pushed
SELECT h.g, x.* FROM h, LATERAL (SELECT sum(n) FROM t WHERE t.g = h.g) AS x ORDER BY 1 -- pushed
SELECT g, (SELECT 1 FROM t WHERE t.g = h.g HAVING max(a) IS NULL), (SELECT count(*) FROM t WHERE t.g = h.g) FROM h ORDER BY 1
SELECT h.g, x.id FROM h LEFT JOIN LATERAL (SELECT id FROM t WHERE t.g = h.g ORDER BY id LIMIT 1) AS x ON true ORDER BY 1 -- pushed

-- case: queries that the engine cannot bind
SELECT h.g, x.id FROM h LEFT JOIN LATERAL (SELECT id FROM t WHERE t.g = h.g ORDER BY id LIMIT 1) AS x ON h.k = 1 ORDER BY 1
SELECT t.id, s.* FROM t, LATERAL (SELECT r.id, c.id FROM r LEFT JOIN t AS c ON c.id = r.id AND c.a = t.a) AS s ORDER BY 1, 2
SELECT g, (SELECT count(*) FROM r FULL JOIN (SELECT id FROM t WHERE t.g = h.g) AS x USING (id)) FROM h ORDER BY 1
SELECT h.g, x.* FROM h, LATERAL (SELECT id, rank() OVER (ORDER BY id * h.k) FROM t) AS x ORDER BY 1, 2
SELECT t.id, r.id FROM t LEFT JOIN r ON r.id = t.id OR t.a = ANY ('{}') ORDER BY 1 -- fallback

-- case: join clauses below lateral
SELECT t.id, k.* FROM t LEFT JOIN LATERAL (SELECT json_build_object('v', t.a, 'w', r.a)::text FROM r WHERE r.id = t.id) AS k ON true ORDER BY 1
SELECT h.g, k.* FROM h LEFT JOIN LATERAL (SELECT format('%s %s', h.k, x.n) FROM (SELECT g, count(*) AS n FROM t GROUP BY g) AS x WHERE x.g = h.g) AS k ON true ORDER BY 1

-- case: infinity and distant dates
SELECT id, coalesce(d, 'infinity') FROM t ORDER BY id LIMIT 2
SELECT coalesce(max(d), '-infinity'), coalesce(max(at), '-infinity') FROM t WHERE id > 9 -- pushed
SELECT id FROM t WHERE coalesce(d, 'infinity') > now()
SELECT count(*) FROM t WHERE date_trunc('month', at) < 'infinity' AND d > '-infinity' -- pushed
PREPARE p(date) AS SELECT DISTINCT extract(year FROM coalesce(d, $1)), least(d, $1) + interval '1 day' FROM t ORDER BY 2; EXECUTE p('-infinity'); EXECUTE p('2025-02-01')
SELECT count(*) FROM t JOIN jsonb_to_recordset('[{"until": "infinity"}]') AS p(until date) ON d < until -- fallback
SELECT DISTINCT to_char(d, 'IYYY') FROM far WHERE id = 1 -- pushed
SELECT DISTINCT d > now() FROM far ORDER BY 1 -- pushed
SELECT count(*) FROM t JOIN periods ON d < until -- fallback

-- case: joins above a limit
SELECT id FROM (SELECT id FROM r ORDER BY id OFFSET 1) AS x WHERE id IN (SELECT max(id) FROM r) ORDER BY 1 -- pushed
SELECT count(*) FROM (SELECT id FROM big ORDER BY id DESC LIMIT 5000) AS x JOIN r USING (id) -- pushed
SELECT count(*) FROM (SELECT id FROM big OFFSET 1) AS x WHERE id IN (SELECT max(id) + 5000 FROM r) -- pushed
SELECT DISTINCT g FROM (SELECT h.g FROM h LEFT JOIN t ON t.g = h.g ORDER BY h.g LIMIT 2) AS x ORDER BY 1 -- pushed

-- case: set operations
SELECT n FROM t EXCEPT ALL SELECT n::numeric(8,3) FROM t
SELECT count(*) FROM (SELECT i, j FROM far WHERE id = 1 INTERSECT ALL SELECT i, j FROM far WHERE id = 2) AS x
SELECT g FROM t EXCEPT ALL SELECT g FROM r ORDER BY 1 -- pushed
WITH p AS NOT MATERIALIZED (SELECT x.id AS i, y.id AS j FROM w x JOIN w y ON x.s < y.s) SELECT i, j, '-' FROM p JOIN w x ON x.id = i JOIN w y ON y.id = j WHERE x.s < y.s UNION ALL SELECT i, j, x.s || y.s FROM p JOIN w x ON x.id = i JOIN w y ON y.id = j WHERE x.s < y.s UNION ALL SELECT id, g, s FROM t WHERE id = 4 ORDER BY 1, 3 -- pushed

-- case: names and keys that the engine confuses
SELECT DISTINCT "Name", name FROM t JOIN names USING (g) -- pushed
SELECT id, count(*) OVER (PARTITION BY t.g, h.g), count(*) OVER (PARTITION BY t.g, t.id) FROM t JOIN h ON h.g = t.g ORDER BY id -- pushed
SELECT id, count(*) OVER (PARTITION BY left(s, 0), left(s, 0)::varchar), count(*) OVER (PARTITION BY left(s, 0), a) FROM t ORDER BY id
SELECT s, s::varchar FROM t WHERE id = 1 GROUP BY ROLLUP (s, s::varchar) ORDER BY 1, 2
SELECT t.g, h.g, count(*) FROM t JOIN h ON h.g = t.g GROUP BY CUBE (t.g, h.g) ORDER BY 1, 2 -- pushed

-- case: rewrites that lose null or an anchor
SELECT count(*) FROM t WHERE date_trunc('month', at) <> '2025-01-15' -- pushed
SELECT count(*) FROM t, r WHERE NOT (t.a = r.a OR (t.a IS NULL AND r.a IS NULL))
SELECT count(*) FROM t, r WHERE t.a = r.a OR (t.a IS NULL AND r.a IS NULL) -- pushed
SELECT id FROM t WHERE (a = g OR (a IS NULL AND g IS NULL)) IS UNKNOWN
SELECT count(*) FROM t WHERE a * -1 > '-2147483648' -- pushed
SELECT count(*) FROM far WHERE b IS NOT TRUE OR b >= true -- pushed
SELECT count(*) FILTER (WHERE s ~ 'a$b'), count(*) FILTER (WHERE s ~ 'a^b') FROM t
SELECT to_char(at, '{}YYYY''{}'), count(*) FROM t GROUP BY 1 ORDER BY 1 -- pushed

-- case: guarded parameters
PREPARE p(text) AS SELECT count(*) FROM t WHERE $1 = 'all' OR g = $1::integer; EXECUTE p('all'); EXECUTE p('1')
PREPARE p(text) AS SELECT count(*) FROM t WHERE $1 = 'all' OR g = $1::integer; EXECUTE p('some') -- 22P02
PREPARE p(text) AS SELECT id FROM t WHERE $1 <> 'none' AND id >= $1::integer ORDER BY 1; EXECUTE p('none')
PREPARE p(text) AS UPDATE t SET a = 1 WHERE $1 = 'all' OR g = $1::integer; EXECUTE p('all')
PREPARE p(int) AS SELECT count(*) FROM t WHERE CASE WHEN $1 = 0 THEN true ELSE a > 100 / $1 END; EXECUTE p(0); EXECUTE p(5)
PREPARE p(text) AS SELECT count(*) FROM t WHERE $1 = 'all' OR g IN (SELECT unnest(string_to_array($1, ',')::int[])); EXECUTE p('all')
PREPARE p(text) AS SELECT count(*) FROM h WHERE $1 = 'all' OR g IN (SELECT g FROM t WHERE id = $1::integer); EXECUTE p('all'); EXECUTE p('3')
SET LOCAL app.g = 'all'; SELECT count(*) FROM t WHERE CASE WHEN current_setting('app.g') = 'all' THEN true ELSE g = current_setting('app.g')::integer END -- fallback
SELECT count(*) FROM t WHERE 'all' = 'all' OR g = 'all'::text::integer -- pushed

-- case: guarded parameters in transactions that write
PREPARE p(text) AS SELECT id FROM t WHERE $1 <> 'none' AND id = $1::integer; INSERT INTO t (id) VALUES (8); EXECUTE p('none'); EXECUTE p('8')
PREPARE p(text) AS SELECT id FROM t WHERE $1 <> 'none' AND id = $1::integer; INSERT INTO t (id) VALUES (8); EXECUTE p('some') -- 22P02
PREPARE p(text) AS SELECT CASE WHEN $1 <> 'none' THEN (SELECT id FROM t WHERE id = $1::integer) END; INSERT INTO t (id) VALUES (8); EXECUTE p('none')
SET LOCAL plan_cache_mode = force_generic_plan; PREPARE p(int) AS MERGE INTO t USING (VALUES (1)) AS f(i) ON id = i WHEN MATCHED AND $1 = 0 THEN DELETE WHEN MATCHED AND a > 10 / $1 THEN UPDATE SET a = 1 WHEN NOT MATCHED AND 1 / $1 > 0 THEN INSERT (id) VALUES (i); EXECUTE p(5); EXECUTE p(0); EXECUTE p(1); SELECT id, a FROM t ORDER BY 1
PREPARE p(text) AS MERGE INTO t USING (VALUES (1)) AS f(i) ON id = i WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT (id, day) VALUES (i, $1::date); EXECUTE p('none'); EXECUTE p('2020-01-02'); SELECT id, day FROM t ORDER BY 1
MERGE INTO t USING h ON t.id = h.g WHEN MATCHED AND EXISTS (WITH c AS (SELECT id FROM r GROUP BY id) SELECT FROM c WHERE c.id > t.id) THEN DELETE

-- case: expressions that postgresql skips
SELECT g, CASE WHEN g = 3 THEN (SELECT s FROM t WHERE t.g = h.g) END FROM h ORDER BY 1
SELECT id FROM (SELECT id, (SELECT a FROM r WHERE r.a > t.id) FROM t) AS s ORDER BY 1
SELECT id, coalesce(id, (SELECT id FROM r)) FROM t ORDER BY 1 -- fallback
SELECT sum(a * 100000000) FILTER (WHERE a < 20) FROM t -- fallback
SELECT max(c::bigint) FILTER (WHERE c < 99) FROM (SELECT 'Infinity'::numeric AS c FROM t GROUP BY g) AS x
SELECT CASE WHEN m > 9 THEN 1 / c END FROM (SELECT 0 AS c, max(g) AS m FROM t) AS x WHERE random() < 2
SELECT max(a * 100000000) FILTER (WHERE a < 20) OVER (ORDER BY id GROUPS 2 PRECEDING), first_value(a * 100000000) OVER (ORDER BY id) FROM t ORDER BY id
SELECT max(n::numeric(30,20)) / 7 FROM t -- pushed
SELECT sum(a * 100000000) FROM t -- 22003
SELECT max((a - 2147483600) + 2147483600 + 100) FROM t
SELECT round(avg(id * 10000000000000000000)) FROM t -- fallback
SELECT id, round(avg(id * 500000000000000.0)) FROM big GROUP BY id ORDER BY id -- fallback

-- case: fallback in each position
SELECT g, avg(n), stddev(id), coalesce(sum(n) FILTER (WHERE id = 1), 0), sum(a * 100000000) FILTER (WHERE a < 20) FROM t GROUP BY g ORDER BY g DESC LIMIT 1 OFFSET 1 -- fallback
SELECT DISTINCT s, lag(s) OVER (ORDER BY s), sum(a * 100000000) FILTER (WHERE a < 20) FROM t GROUP BY s ORDER BY s -- fallback
SELECT DISTINCT ON (g) g, sum(a * 100000000) FILTER (WHERE a < 20) FROM t GROUP BY g, id ORDER BY g, id DESC -- fallback
SELECT n FROM t UNION ALL SELECT total::numeric FROM guarded ORDER BY 1 LIMIT 5 -- fallback
SELECT format('%s', id), (SELECT total FROM guarded WHERE format('%s', t.id) <> '2' OFFSET 0), (SELECT format('%s', max(t.id + r.id * 1e0::float8)) FROM r) FROM t ORDER BY 1
INSERT INTO r (id, a) SELECT 9, total FROM guarded; UPDATE r SET g = (SELECT total FROM guarded); SELECT id, g, a FROM r ORDER BY 1
DECLARE c SCROLL CURSOR FOR SELECT * FROM guarded; SAVEPOINT s; FETCH c; ROLLBACK TO s; FETCH FIRST FROM c; CLOSE c
DECLARE c CURSOR FOR SELECT * FROM guarded; INSERT INTO t (id, a) VALUES (0, 1); FETCH c

-- case: privileges of unused queries
WITH unused AS (SELECT * FROM secret) SELECT g, count(*) FROM t GROUP BY g ORDER BY g -- pushed
WITH used AS (SELECT * FROM secret) SELECT count(*) FROM t, used -- 42501

-- case: cursors without scroll
DECLARE c CURSOR FOR SELECT id FROM t ORDER BY a LIMIT 3; FETCH 3 FROM c; FETCH BACKWARD 2 FROM c
DECLARE c CURSOR FOR SELECT id FROM t WHERE id = (SELECT min(k) FROM h); FETCH ALL FROM c; FETCH BACKWARD 1 FROM c
DECLARE c NO SCROLL CURSOR FOR SELECT id FROM t; MOVE 2 FROM c; FETCH BACKWARD 1 FROM c -- 55000

-- case: expressions that are always null
SELECT NULL::numeric + n FROM t RIGHT JOIN unnest(ARRAY[1, 2]) AS x(c) ON true
SELECT s || ('"a"'::jsonb ->> 'a') FROM t GROUP BY s -- pushed
SELECT min(NULL::text || s) OVER () FROM t
SELECT NULL::text || s, NULL::numeric * n, d + NULL::int, count(*) FROM t GROUP BY s, n, d

-- case: PostgreSQL finishes an aggregation that the engine has prepared
SELECT reverse(s), count(*), sum(a), avg(n), min(s) FROM t GROUP BY 1 ORDER BY 1
SELECT g, count(gcd(a, 4)), sum(gcd(a, 4)), avg(gcd(a, 4)::float8), max(reverse(s)), count(DISTINCT gcd(a, 20)) FROM t GROUP BY g ORDER BY 1
SELECT count(*), sum(a) FILTER (WHERE reverse(s) = 'ba'), avg(a) FROM t WHERE gcd(id, 2) = 1
SELECT count(*), sum(a), count(DISTINCT 1), max(s) FROM t WHERE gcd(id, 2) = 3
SELECT DISTINCT reverse(s) FROM t ORDER BY 1
SELECT count(DISTINCT reverse(j::text)), count(DISTINCT j), count(DISTINCT i), string_agg(DISTINCT i::text, ',') FROM far
SELECT json_array(g)::text, count(*) FROM t GROUP BY 1 ORDER BY 1
SELECT json_array(g, count(*))::text FROM t GROUP BY g ORDER BY g
WITH unused AS (SELECT FROM t) SELECT gcd(g, 2), count(*) FROM h GROUP BY 1 ORDER BY 1
SELECT DISTINCT 1 FROM t HAVING 1 < 2
PREPARE p(date) AS SELECT reverse(j::text), max(coalesce(d, $1)) FROM far GROUP BY 1 ORDER BY 1; EXECUTE p('infinity')

-- case: a condition that stays in PostgreSQL guards an expression
SELECT sum(60 / a) FROM t WHERE gcd(a, a) > 0
SELECT sum(k) FROM (SELECT 60 / a AS k, a FROM t) AS q WHERE gcd(a, a) > 0
SELECT sum(CASE WHEN gcd(a, a) > 0 THEN k END) FROM (SELECT 60 / a AS k, a FROM t) AS q
SELECT a, sum(60 / a) FROM t GROUP BY a HAVING a <> 0 ORDER BY 1
SELECT a, sum(60 / a) FROM t GROUP BY a HAVING gcd(a, a) > 0 ORDER BY 1
SELECT * FROM (SELECT a, sum(60 / a) FROM t GROUP BY a) AS q WHERE gcd(a, a) > 0 ORDER BY 1
SELECT count(*) FROM t JOIN h ON 30 / t.a = h.g WHERE gcd(a, a) > 0
SELECT choose(gcd(a, a) > 0, 60 / a), count(*) FROM t GROUP BY 1 ORDER BY 1
SELECT EXISTS (SELECT DISTINCT 60 / a FROM t)
DELETE FROM t WHERE a <> 0 AND 60 / a > 3; SELECT id FROM t ORDER BY 1

-- case: joins, DISTINCT and LIMIT run in each tier
SELECT k, count(*), avg(a), avg(a::float8), max(s) FROM t JOIN h USING (g) GROUP BY k ORDER BY 1
SELECT h.g, count(t.id) FROM h LEFT JOIN t USING (g) GROUP BY 1 ORDER BY 1
SELECT w.s, count(*) FROM t LEFT JOIN w USING (id) GROUP BY 1 ORDER BY 1
SELECT DISTINCT k FROM t JOIN h USING (g) ORDER BY 1 DESC LIMIT 1 OFFSET 1
SELECT DISTINCT ON (g) g, id FROM t ORDER BY g, id DESC
SELECT id, 60 / nullif(a, 0), k FROM t JOIN h USING (g) ORDER BY id DESC LIMIT 2 OFFSET 1
SELECT g, count(*) FROM t GROUP BY g ORDER BY g DESC LIMIT 1
SELECT g, count(*) FROM t GROUP BY g ORDER BY g LIMIT (SELECT 1)
SELECT sum(x), count(*) FROM (SELECT a + 1 AS x FROM t WHERE g IN (SELECT g FROM h)) AS q
SELECT percentile_cont(0.3) WITHIN GROUP (ORDER BY a), count(DISTINCT g) FROM t

-- case: window frames with offsets
SELECT id, sum(id) OVER (ORDER BY a RANGE BETWEEN 10 PRECEDING AND 20 FOLLOWING) FROM t ORDER BY 1 -- pushed
SELECT id, count(*) OVER (ORDER BY at DESC RANGE interval '60 days' PRECEDING) FROM t ORDER BY 1 -- pushed
SELECT id, sum(id) OVER (ORDER BY g GROUPS 1 PRECEDING), last_value(a) OVER (ORDER BY id ROWS 1 PRECEDING) FROM t ORDER BY 1 -- pushed

-- case: a negative zero keeps its sign
SELECT x FROM (SELECT round(a::float8 / -100) AS x, id FROM t WHERE id = 1) AS q ORDER BY x LIMIT 1
SELECT round(a::float8 / -100) FROM t WHERE id = 1 GROUP BY 1 ORDER BY 1

-- case: the tiers are read in the order of the key
SELECT id FROM t ORDER BY day DESC, id LIMIT 1
SELECT id FROM t ORDER BY day DESC, id DESC LIMIT 2 OFFSET 1
SELECT id FROM t ORDER BY day, id DESC LIMIT 4
SELECT id FROM t ORDER BY day NULLS FIRST, id LIMIT 1 OFFSET 3
PREPARE p(int) AS SELECT id FROM t ORDER BY day DESC, id LIMIT $1; EXECUTE p(NULL); EXECUTE p(0); EXECUTE p(2)
SELECT t.id, h.k FROM t JOIN h USING (g) ORDER BY t.day DESC, t.id LIMIT 3
SELECT t.id, h.k FROM t LEFT JOIN h ON h.k = t.id ORDER BY t.day, t.id, h.g LIMIT 9
SELECT DISTINCT t.day, h.k FROM t JOIN h USING (g) ORDER BY t.day DESC, h.k LIMIT 2
SELECT h.g, x.id FROM h LEFT JOIN LATERAL (SELECT id FROM t WHERE t.g = h.g ORDER BY day DESC, id LIMIT 1) AS x ON true ORDER BY 1
SELECT sum(x.id * r.a) FROM (SELECT id FROM t ORDER BY day DESC, id DESC LIMIT 2) AS x, r
SELECT sum(x.id * r.a) FROM (SELECT id FROM t ORDER BY day, id DESC LIMIT 2) AS x, r
SELECT t FROM t ORDER BY day, id LIMIT 9
DECLARE c SCROLL CURSOR FOR SELECT id FROM t ORDER BY day, id LIMIT 4; FETCH ALL c; FETCH BACKWARD 3 c
SELECT g, EXISTS (SELECT FROM t WHERE t.g = h.g LIMIT 0), EXISTS (SELECT max(a) FROM t WHERE t.g = h.g LIMIT 1) FROM h ORDER BY 1

-- case: statistical aggregates run in each tier
SELECT g, var_pop(a::float8), stddev_samp(a::real), variance(id::float8) FILTER (WHERE id > 3) FROM t GROUP BY g ORDER BY g
SELECT g, corr(a, id), regr_count(a, id), regr_slope(a, id), regr_intercept(a, id), covar_pop(a, id), regr_sxx(a, id) FROM t GROUP BY g ORDER BY g
SELECT stddev(f), corr(f, id), regr_slope(id, f), regr_r2(f, id), covar_pop(f, id) FROM (SELECT id, id * 0 + 0.1::float8 AS f FROM t) AS x
SELECT var_pop(f), covar_pop(f, id), corr(g * a, id) FROM (SELECT *, id + 'infinity'::float8 AS f FROM t WHERE id < 4) AS x
SELECT stddev(a::float8), corr(a, id), regr_count(a, id) FROM t WHERE id < 0
SELECT reverse(s) > 'c', var_pop(id::float8), regr_count(length(reverse(s)), a) FROM t GROUP BY 1 ORDER BY 1
SELECT reverse(s) > 'c', var_pop(id::float8), regr_avgx(a, id) FROM t GROUP BY 1 ORDER BY 1

-- case: heap rows are filtered before they are sent
SELECT count(*), sum(h.k) FROM t JOIN h ON h.g = t.g AND h.k = 1 -- pushed
SELECT count(*), count(h.k) FROM t LEFT JOIN h ON h.g = t.g AND h.k = 1 -- pushed
SELECT count(*), count(t.id) FROM h LEFT JOIN t ON h.g = t.g AND h.k = 1 AND t.id <> 3 -- pushed
SELECT count(*), count(h.k) FROM t FULL JOIN h ON h.g = t.g AND h.k = 1 AND t.id <> 3
SELECT count(*) FROM t LEFT JOIN h ON h.g = t.id WHERE coalesce(h.k, 2) = 2 -- pushed
SELECT count(*) FROM h LEFT JOIN t ON h.g = t.id WHERE t.a IS NULL -- pushed
SELECT count(*), sum(y.g) FROM t, h AS x, h AS y WHERE t.g = x.g AND x.k = 1 AND y.k = 2 -- pushed
SELECT count(*) FROM t JOIN h ON h.g = t.g WHERE t.id < 0 AND 1 / (h.k - 1) = 1 AND h.k > 1
SELECT h.g, (SELECT count(*) FROM (SELECT DISTINCT t.id FROM t JOIN w ON w.id = t.id AND w.s = 'cd') AS x WHERE x.id >= h.g + 0 * random()) FROM h ORDER BY 1
PREPARE p(int) AS SELECT count(*) FROM t JOIN h ON h.g = t.g WHERE h.k = $1; EXECUTE p(1); EXECUTE p(2); EXECUTE p(NULL) -- pushed
PREPARE p(text) AS SELECT count(*) FROM t JOIN h ON h.g = t.g WHERE $1 = 'all' OR h.k = $1::int; EXECUTE p('all') -- fallback

-- case: a subquery with a small limit stays in PostgreSQL
SELECT s, count(*) FROM t JOIN (SELECT s, sum(n) FROM t GROUP BY s ORDER BY s LIMIT 3) AS top USING (s) GROUP BY 1 ORDER BY 1
SELECT sum(id) FROM t JOIN first_names USING (s)
SELECT sum(id) FROM t JOIN secret_names USING (s) -- 42501
SELECT count(s) FROM t FULL JOIN (SELECT s, n FROM t ORDER BY s LIMIT 3) AS top USING (s)
SELECT sum(t.id) FROM t, (SELECT s FROM t ORDER BY s DESC LIMIT 2 OFFSET 1) AS top WHERE t.s = top.s
WITH c AS (SELECT s FROM t) SELECT sum(t.id) FROM t, (SELECT s FROM c ORDER BY s LIMIT 2) AS top WHERE t.s = top.s
SELECT count(*) FROM t, (SELECT reverse(a::text) AS s FROM secret ORDER BY 1 LIMIT 2) AS top WHERE t.s = top.s -- 42501

-- case: functions in FROM that the planner inlines
SELECT g, sum(a) FROM rows_from(2) GROUP BY g ORDER BY g -- pushed
PREPARE p(int) AS SELECT count(*) FROM rows_from(low => $1); EXECUTE p(4); EXECUTE p(NULL) -- pushed
SELECT h.g, x FROM h, rows_from(h.g + 2) AS x ORDER BY 1, x.a
SELECT count(*) FROM h WHERE false AND EXISTS (SELECT FROM rows_from(1 / 0))
SELECT sum(a) FROM secrets() AS a -- 42501

-- case: expressions with several columns or values
SELECT g, (array_agg(n ORDER BY id DESC))[1], (array_agg(a ORDER BY at NULLS FIRST))[1], (array_agg(s ORDER BY id) FILTER (WHERE id > 3))[1] FROM t GROUP BY g ORDER BY g -- pushed
SELECT json_agg(s || E'"\\\n\x01é/' ORDER BY id), jsonb_agg(nullif(s, 'ab') ORDER BY id DESC), json_agg(a ORDER BY id) FILTER (WHERE id < 0) FROM t -- pushed
SELECT count(*), max(e.key COLLATE "C"), min(e.value COLLATE "C") FROM t, jsonb_each_text(('{"b": null, "aa": 1.0, "c": "' || s || '", "aa": [1]}')::jsonb) AS e -- pushed
SELECT sum(value::int) FROM t, jsonb_each(('{"a": ' || id || ', "b": 2}')::jsonb) -- pushed
SELECT count(*) FROM far, jsonb_each(j) -- 22023
SELECT id FROM t WHERE (g, a) > (1, 10) ORDER BY id
SELECT id, (a, g) <= (10, 2) FROM t WHERE substring(s, 1, 1) <> 'x' AND substring(s, 1, g - 1) <> 'x' ORDER BY id
