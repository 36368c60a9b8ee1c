-- columns: id bigint, ts timestamptz, a integer, s text
-- load: INSERT INTO t SELECT i, '2025-01-01'::timestamptz + (i || ' days')::interval, i % 4, 'x' || i FROM generate_series(1, 600) AS i
-- also: u: id bigint, k integer
-- An expression that PostgreSQL evaluates once is still evaluated once if the statement affects both tiers.
INSERT INTO u SELECT i, i % 3 FROM generate_series(1, 700) AS i;
CREATE TEMPORARY SEQUENCE q;
DELETE FROM t WHERE id = (SELECT id FROM t ORDER BY random() * 0, id LIMIT 1);
DELETE FROM t WHERE id = (SELECT id FROM t WHERE random() >= 0 ORDER BY id DESC LIMIT 1);
DELETE FROM t WHERE id = (SELECT 100 * nextval('q'));
SELECT nextval('q');
DELETE FROM t WHERE id IN (SELECT id FROM t ORDER BY random() LIMIT 0);
SELECT count(*), min(id), max(id) FROM t;
UPDATE t SET s = (SELECT nextval('q'))::text WHERE a = 1 AND id % 50 < 2;
SELECT DISTINCT s FROM t WHERE a = 1 AND id % 50 < 2;
UPDATE t SET a = k.n FROM (SELECT nextval('q') AS n) AS k WHERE t.id % 97 = 0;
SELECT count(DISTINCT a), min(a) FROM t WHERE id % 97 = 0;
UPDATE t SET a = n FROM nextval('q') AS n WHERE t.id % 89 = 0;
SELECT count(DISTINCT a), min(a) FROM t WHERE id % 89 = 0;
UPDATE t SET a = v.n FROM (VALUES (nextval('q'), 3), (nextval('q'), 5)) AS v (n, w) WHERE t.id % 7 = v.w AND t.id % 11 = 0;
SELECT id % 7, count(DISTINCT a), min(a) FROM t WHERE id % 11 = 0 AND id % 7 IN (3, 5) GROUP BY 1 ORDER BY 1;
SELECT nextval('q');
UPDATE t SET (a, s) = (SELECT nextval('q'), 'both') WHERE id % 83 = 0;
SELECT DISTINCT a, s FROM t WHERE id % 83 = 0;
DELETE FROM t USING generate_series(1, 1 + (random() * 0)::int) AS g (n) WHERE t.id % 79 = g.n;
DELETE FROM t WHERE EXISTS (SELECT FROM u WHERE random() < 0);
UPDATE t SET s = 'none' WHERE NOT EXISTS (SELECT FROM u WHERE random() >= 0);
-- unordered
INSERT INTO t SELECT 1000 + i, '2025-01-05'::timestamptz + (i * 100 || ' days')::interval, i, 'new' FROM generate_series(1, 5) AS i RETURNING id, (SELECT nextval('q'));
SELECT nextval('q');
UPDATE t SET s = 'joined' FROM u WHERE u.id = t.id AND u.k = (SELECT nextval('q') * 0 + 2) AND t.id % 23 = 0;
DELETE FROM t USING u AS a JOIN u AS b ON b.id = a.id AND b.k = (SELECT (random() * 0)::int) WHERE a.id = t.id AND t.id % 301 = 0;
WITH w AS (SELECT 3 AS m) UPDATE t SET a = (SELECT nextval('q') * 0 + m FROM w) WHERE id % 71 = 0;
-- unordered
WITH w AS (UPDATE t SET a = (SELECT nextval('q')) WHERE id % 67 = 0 RETURNING id) SELECT id FROM w;
SELECT count(DISTINCT a) FROM t WHERE id % 67 = 0;
WITH k AS (SELECT 7 AS m), w AS (DELETE FROM t WHERE id % 61 = (SELECT nextval('q') * 0 + m FROM k) AND id IN (SELECT id FROM u WHERE random() >= 0) RETURNING id) SELECT count(*) FROM w;
-- Row locks are taken once.
UPDATE t SET s = 'claimed' WHERE id = (SELECT id FROM t WHERE a >= 0 ORDER BY ts DESC, id LIMIT 1 FOR UPDATE);
SELECT id FROM t WHERE s = 'claimed';
UPDATE t SET s = 'claimed too' WHERE id IN (SELECT id FROM t ORDER BY ts, id LIMIT 3 FOR UPDATE);
SELECT id FROM t WHERE s = 'claimed too' ORDER BY id;
DELETE FROM t WHERE id = (SELECT id FROM u WHERE id = 222 FOR UPDATE);
SELECT q.id FROM (SELECT * FROM t WHERE id < 9 FOR UPDATE) AS q ORDER BY q.id;
SELECT q.id FROM (SELECT * FROM t WHERE id < 9) AS q ORDER BY q.id FOR SHARE;
SELECT (SELECT id FROM t WHERE id = 10 FOR UPDATE), EXISTS (SELECT FROM t WHERE id = 20 FOR UPDATE);
SELECT id FROM t ORDER BY ts, id LIMIT 3 OFFSET 2 FOR UPDATE;
SELECT id FROM t WHERE ts > '2026-01-10' ORDER BY ts DESC, id LIMIT 2 FOR UPDATE;
SELECT u.id, x.* FROM u, LATERAL (SELECT t.id FROM t WHERE t.a = u.k AND ts >= '2026-02-05' ORDER BY ts, id LIMIT 1 FOR UPDATE) AS x WHERE u.id IN (3, 4) ORDER BY 1;
SELECT u.id, (SELECT t.id FROM t WHERE t.a = u.k AND ts < '2025-04-05' ORDER BY ts, id LIMIT 1 FOR UPDATE) FROM u WHERE u.id IN (3, 4) ORDER BY 1;
SELECT w.id, (SELECT (SELECT t.id FROM t WHERE t.a = u.k AND ts >= '2026-02-05' ORDER BY ts, id LIMIT 1 FOR UPDATE) FROM u WHERE u.id = 3) FROM u AS w WHERE w.id IN (3, 4) ORDER BY 1;
SELECT w.id, (SELECT (SELECT t.id FROM t WHERE t.a = u.k AND ts < '2025-04-05' ORDER BY ts, id LIMIT 1 FOR UPDATE) FROM u WHERE u.id = 3) FROM u AS w WHERE w.id IN (3, 4) ORDER BY 1;
SELECT u.id, (SELECT t.id FROM t WHERE t.a = u.k ORDER BY ts, id LIMIT 1 FOR UPDATE) FROM u WHERE u.id IN (3, 4) ORDER BY 1;
SELECT u.id, x.id FROM u, LATERAL (SELECT t.id FROM t WHERE t.a = u.k ORDER BY ts DESC, id LIMIT 1) AS x WHERE u.id IN (3, 4) ORDER BY 1;
-- Each row gets its own value.
UPDATE t SET a = (SELECT nextval('q') WHERE t.id > 0) WHERE id % 59 = 0;
SELECT count(DISTINCT a) = count(*) FROM t WHERE id % 59 = 0;
UPDATE t SET a = nextval('q') WHERE id % 53 = 0;
SELECT count(DISTINCT a) = count(*), count(*) FROM t WHERE id % 53 = 0;
-- If rows move between tiers, their new values are computed once, only for matching rows, and returned as stored.
WITH w AS (UPDATE t SET ts = ts + interval '400 days', a = nextval('q') WHERE id < 40 AND id % 6 = 1 RETURNING id, ts, a) SELECT count(*), count(DISTINCT w.a) FROM w;
SELECT count(*), count(DISTINCT a) FROM t WHERE id < 40 AND id % 6 = 1;
WITH w AS (UPDATE t SET ts = ts - interval '400 days', a = nextval('q') WHERE id > 560 AND id % 6 = 1 RETURNING id AS x, a AS y, a AS z, id) INSERT INTO u SELECT x, y - z FROM w;
SELECT sum(k), count(*) FROM u WHERE id > 560 AND id % 6 = 1;
UPDATE t SET ts = q.at FROM (SELECT id, ts + (300 + random() * 0) * interval '1 day' AS at FROM t) AS q WHERE q.id = t.id AND t.id % 47 = 0 AND t.id < 450;
SELECT count(*) FROM t WHERE id % 47 = 0;
UPDATE t SET a = CASE WHEN id % 43 = 0 THEN 0 ELSE 1 + id % 4 END;
UPDATE t SET ts = ts + 100 / a * interval '1 day' WHERE a <> 0 AND id % 41 < 3;
CREATE TEMPORARY TABLE good AS SELECT id FROM t WHERE a <> 0;
UPDATE t SET ts = ts + 200 / a * interval '1 day' FROM good WHERE good.id = t.id AND t.id % 37 = 0;
UPDATE t SET ts = ts - 300 / a * interval '1 day' WHERE id IN (SELECT id FROM good) AND id % 31 = 0;
UPDATE t SET ts = ts - 300 / a * interval '1 day' WHERE EXISTS (SELECT FROM good WHERE good.id = t.id) AND id % 29 = 0;
UPDATE t SET ts = ts + 1 / a * interval '1 day' WHERE id % 43 = 0;
-- A row that a join matches twice is changed once.
UPDATE t SET ts = v.at FROM (VALUES ('2025-02-01'::timestamptz), ('2025-02-01')) AS v (at) WHERE t.id BETWEEN 300 AND 304;
WITH w AS (UPDATE t SET a = 77 WHERE id = 60 RETURNING id) SELECT count(*) FROM w;
-- Subqueries work in SET and RETURNING.
-- unordered
UPDATE t SET ts = ts + interval '500 days', a = (SELECT max(u.k) FROM u WHERE u.k <= t.id) WHERE id BETWEEN 50 AND 55 RETURNING id, (SELECT count(*) FROM u WHERE u.k = t.a), (SELECT t.a + 1);
PREPARE again AS SELECT s, count(*) FROM t GROUP BY s HAVING count(*) > 1 ORDER BY s;
EXECUTE again;
SELECT id FROM t ORDER BY id LIMIT 9223372036854775807 OFFSET 480;
SELECT id FROM t ORDER BY id LIMIT 3 OFFSET -1;
SELECT count(*), sum(id) FROM t;
UPDATE t SET a = 0, s = '';
