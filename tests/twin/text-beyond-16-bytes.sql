-- columns: id bigint, ts timestamptz, c text
-- also: u: id bigint, ts timestamptz, d text
-- load: INSERT INTO t SELECT g, '2025-01-01', repeat('a€é😀', 5) || g FROM generate_series(1, 20) AS g
-- load: INSERT INTO t SELECT g, '2025-01-02', repeat('aa€é😀', 5) || g FROM generate_series(21, 40) AS g
-- load: INSERT INTO t SELECT g, '2026-01-01', repeat('aaa€é😀', 5) || g FROM generate_series(41, 60) AS g
-- load: INSERT INTO t SELECT g, '2026-01-01', 'plain text with more than sixteen bytes ' || g FROM generate_series(61, 80) AS g
-- load: INSERT INTO u SELECT id, ts, c FROM t WHERE id % 2 = 0
-- DuckDB truncates the string bounds of a file to 16 bytes, even in the middle of a character.
SELECT count(*) FROM t WHERE c = repeat('a€é😀', 5) || '7';
SELECT id FROM t WHERE c = repeat('aa€é😀', 5) || '27';
SELECT count(*), min(c COLLATE "C"), max(c COLLATE "C") FROM t WHERE c LIKE 'aa%';
SELECT count(*) FROM t JOIN u USING (id) WHERE t.c = u.d AND t.c <> 'x';
SELECT count(*) FROM t JOIN u ON t.c = u.d;
SELECT t.id FROM t JOIN u ON t.c = u.d WHERE u.id > 30 ORDER BY t.id LIMIT 5;
SELECT id FROM t WHERE EXISTS (SELECT FROM u WHERE u.d = t.c) AND id < 10 ORDER BY id;
SELECT c, count(*) FROM t WHERE c IN ('x', repeat('aaa€é😀', 5) || '50') GROUP BY c;
SELECT count(*) FROM t WHERE c > 'aaa' COLLATE "C" AND c < 'aab' COLLATE "C";
SELECT id FROM t ORDER BY c COLLATE "C" DESC LIMIT 3;
SELECT count(*) FILTER (WHERE c IS NULL), count(DISTINCT c) FROM t;
SELECT upper(left(c, 3)), count(*) FROM t GROUP BY 1 ORDER BY 1 COLLATE "C";
BEGIN ISOLATION LEVEL REPEATABLE READ;
SELECT count(*) FROM t WHERE c = repeat('a€é😀', 5) || '7';
SELECT count(*) FROM t JOIN u USING (id) WHERE t.c LIKE 'aa€%';
COMMIT;
UPDATE t SET c = 'changed' WHERE c = repeat('a€é😀', 5) || '7';
SELECT count(*) FROM t WHERE c IN ('changed', repeat('a€é😀', 5) || '8');
DELETE FROM t WHERE c LIKE 'aaa%';
SELECT count(*), sum(id) FROM t WHERE c > 'a';
