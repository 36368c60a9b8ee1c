-- columns: id bigint, ts timestamptz, day date, a integer, b smallint, s text, u uuid, n numeric(12,2), c char(4)
-- load: INSERT INTO t SELECT i, '2025-11-20'::timestamptz + i * interval '13 hours', '2025-11-20'::date + i / 2, nullif(i % 9, 5), i % 7, nullif('s' || i % 11, 's3'), md5((i % 13)::text)::uuid, i % 5 + 0.5, 'c' || i % 3 FROM generate_series(1, 120) i
-- jsonb_agg is not pushed down, so PostgreSQL rescans the subquery for each outer row.
SELECT id, (SELECT jsonb_agg(i.id ORDER BY i.id) FROM t i WHERE i.a = o.b) FROM t o ORDER BY id;
SELECT id, (SELECT jsonb_agg(i.id ORDER BY i.id) FROM t i WHERE i.b = o.a AND i.id > 20) FROM t o ORDER BY id;
SELECT id, (SELECT jsonb_agg(i.id ORDER BY i.id) FROM t i WHERE i.s = o.s AND i.a = o.a) FROM t o ORDER BY id;
SELECT id, (SELECT jsonb_agg(i.id ORDER BY i.id) FROM t i WHERE i.u = o.u) FROM t o WHERE id % 3 = 0 ORDER BY id;
SELECT id, (SELECT jsonb_agg(i.id ORDER BY i.id) FROM t i WHERE i.c = o.c AND i.b = o.b) FROM t o WHERE id % 3 = 0 ORDER BY id;
SELECT id, (SELECT jsonb_agg(i.id ORDER BY i.id) FROM t i WHERE i.n = o.n AND i.b = o.b) FROM t o WHERE id % 3 = 0 ORDER BY id;
SELECT id, (SELECT jsonb_agg(i.id ORDER BY i.id) FROM t i WHERE i.day = o.day) FROM t o ORDER BY id;
SELECT id, (SELECT jsonb_agg(i.id ORDER BY i.id) FROM t i WHERE i.ts BETWEEN o.ts - interval '1 day' AND o.ts) FROM t o ORDER BY id;
SELECT id, (SELECT jsonb_agg(i.id ORDER BY i.id) FROM t i WHERE i.a = o.a AND i.id < o.id) FROM t o WHERE id < 60 ORDER BY id;
SELECT id, (SELECT jsonb_agg(i.id ORDER BY i.id) FROM t i WHERE i.a IN (o.b, o.a)) FROM t o WHERE id < 10 ORDER BY id;
SELECT id, (SELECT jsonb_agg(i.id ORDER BY i.id) FROM t i WHERE i.a = o.a OR i.id = o.id) FROM t o WHERE id < 10 ORDER BY id;
SELECT id, (SELECT jsonb_agg(i.id ORDER BY i.id) FROM t i WHERE i.a + 1 = o.b) FROM t o WHERE id < 30 ORDER BY id;
SELECT id, (SELECT jsonb_agg(i.id ORDER BY i.id) FROM t i WHERE i.id = o.id + 200) FROM t o WHERE id < 30 ORDER BY id;
SELECT id, (SELECT jsonb_agg(i ORDER BY i.id) FROM t i WHERE i.id = o.id) FROM t o WHERE id < 30 ORDER BY id;
SELECT id, (SELECT jsonb_agg(i.id ORDER BY i.id) FROM (SELECT id FROM t i WHERE i.a = o.a ORDER BY i.id DESC LIMIT 2) i) FROM t o WHERE id < 40 ORDER BY id;
SELECT id, (SELECT jsonb_agg(x ORDER BY x) FROM (SELECT DISTINCT i.b FROM t i WHERE i.a = o.a) i (x)) FROM t o WHERE id < 40 ORDER BY id;
SELECT id, (SELECT string_agg(i.id::text, ',' ORDER BY i.id) FROM t i WHERE i.a = o.a AND i.id <> o.id) FROM t o ORDER BY id;
SELECT id, (SELECT string_agg(k::text, ',') FROM (SELECT a, count(*) AS k FROM t GROUP BY a) g WHERE g.a = o.a) FROM t o ORDER BY id;
WITH d AS (DELETE FROM t WHERE s IN (SELECT max(s) FROM t WHERE extract(year FROM ts) = 1999) RETURNING id) SELECT count(*) FROM d;
-- The outer query runs in PostgreSQL, and the engine computes the aggregates for all its rows at once.
SET coldfront.whole_queries = off;
SELECT id, (SELECT count(*) FROM t i WHERE i.a = o.b), (SELECT max(id) FROM t i WHERE i.s = o.s) FROM t o ORDER BY id;
SELECT id, (SELECT sum(i.id) FROM t i WHERE i.a = o.a AND i.b = o.b), (SELECT avg(i.n) FROM t i WHERE i.u = o.u) FROM t o ORDER BY id;
SELECT id, (SELECT count(i.a) FROM t i WHERE i.id = o.id * 3), (SELECT min(i.day) FROM t i WHERE i.day > o.day) FROM t o WHERE id < 20 ORDER BY id;
SELECT id, (SELECT count(*) FROM t i WHERE i.a = o.a AND i.id < 50 GROUP BY i.a) FROM t o ORDER BY id;
SELECT o.id, x.* FROM t o, LATERAL (SELECT i.b, count(*) AS n FROM t i WHERE i.a = o.a GROUP BY i.b) x WHERE o.id < 40 ORDER BY 1, 2;
SELECT id FROM t o WHERE id = (SELECT max(id) FROM t i WHERE i.s = o.s) ORDER BY id;
SELECT id FROM t o WHERE EXISTS (SELECT FROM t i WHERE i.a = o.b AND i.id > o.id + 80 OFFSET 0) ORDER BY id;
WITH RECURSIVE r AS (SELECT 1::bigint AS id, 0 AS step UNION ALL SELECT i.id, step + 1 FROM r JOIN t i ON i.id = r.id + 7 WHERE step < 15) SELECT * FROM r ORDER BY id;
-- Rescans see the transaction's own changes.
BEGIN;
UPDATE t SET a = 3 WHERE id % 10 = 1;
DELETE FROM t WHERE id % 10 = 2;
INSERT INTO t (id, ts, a, b, s) SELECT 1000 + i, '2025-12-01', 3, i, 's1' FROM generate_series(1, 5) i;
SELECT id, (SELECT jsonb_agg(i.id ORDER BY i.id) FROM t i WHERE i.a = o.b) FROM t o ORDER BY id;
SELECT id, (SELECT count(*) FROM t i WHERE i.s = o.s) FROM t o ORDER BY id;
COMMIT;
SELECT id, (SELECT jsonb_agg(i.id ORDER BY i.id) FROM t i WHERE i.a = o.b) FROM t o ORDER BY id;
SELECT id, (SELECT count(*) FROM t i WHERE i.s = o.s) FROM t o ORDER BY id;
UPDATE t o SET n = (SELECT count(*) FROM t i WHERE i.a = o.a) WHERE id < 50;
SELECT id, n FROM t ORDER BY id;
-- These rows exceed the memory limit of the rescan cache.
SET work_mem = '64kB';
SET hash_mem_multiplier = 1;
INSERT INTO t (id, ts, a, s) SELECT 2000 + i, '2025-12-02', i % 9, repeat('x', 300) || i FROM generate_series(1, 600) i;
SELECT id, (SELECT jsonb_agg(i.s || i.id ORDER BY i.id) FROM t i WHERE i.id = o.id + 2000) FROM t o WHERE id < 40 ORDER BY id;
