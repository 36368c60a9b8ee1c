-- columns: id bigint, ts timestamptz, k integer, v text, n numeric(9,2)
-- modes: tiered
-- load: INSERT INTO t SELECT i, timestamptz '2025-03-05 00:00+00' + i * interval '4 hours', i % 9, 'v' || i % 13, i / 4.0 FROM generate_series(1, 2700) AS i
-- With COLUMN_CACHE_KB=, the third run of a report takes the all-visible hot pages from the engine's cache.
VACUUM t;
SELECT k, count(DISTINCT v), sum(n) FROM t WHERE k < 5 AND ts > '2025-04-01' GROUP BY 1 ORDER BY 1;
SELECT k, count(DISTINCT v), sum(n) FROM t WHERE k < 5 AND ts > '2025-04-01' GROUP BY 1 ORDER BY 1;
SELECT k, count(DISTINCT v), sum(n) FROM t WHERE k < 5 AND ts > '2025-04-01' GROUP BY 1 ORDER BY 1;
-- session: 2
BEGIN ISOLATION LEVEL REPEATABLE READ;
SELECT k, count(DISTINCT v), sum(n) FROM t WHERE k < 5 AND ts > '2025-04-01' GROUP BY 1 ORDER BY 1;
-- session: 1
UPDATE t SET n = n + 1 WHERE id IN (2403, 2601);
DELETE FROM t WHERE id = 2502;
SELECT k, count(DISTINCT v), sum(n) FROM t WHERE k < 5 AND ts > '2025-04-01' GROUP BY 1 ORDER BY 1;
VACUUM t;
-- session: 2
SELECT k, count(DISTINCT v), sum(n) FROM t WHERE k < 5 AND ts > '2025-04-01' GROUP BY 1 ORDER BY 1;
COMMIT;
-- session: 1
VACUUM t;
SELECT k, count(DISTINCT v), sum(n) FROM t WHERE k < 5 AND ts > '2025-04-01' GROUP BY 1 ORDER BY 1;
SELECT k, count(DISTINCT v), sum(n) FROM t WHERE k < 5 AND ts > '2025-04-01' GROUP BY 1 ORDER BY 1;
SELECT k, count(DISTINCT v), sum(n) FROM t WHERE k < 5 AND ts > '2025-04-01' GROUP BY 1 ORDER BY 1;
ALTER TABLE t DROP v;
ALTER TABLE t ADD v text;
SELECT k, count(DISTINCT v), sum(n) FROM t WHERE k < 5 AND ts > '2025-04-01' GROUP BY 1 ORDER BY 1;
SELECT k, count(DISTINCT v), sum(n) FROM t WHERE k < 5 AND ts > '2025-04-01' GROUP BY 1 ORDER BY 1;
SELECT k, count(DISTINCT v), sum(n) FROM t WHERE k < 5 AND ts > '2025-04-01' GROUP BY 1 ORDER BY 1;
