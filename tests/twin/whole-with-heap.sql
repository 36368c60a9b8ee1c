-- modes: decoupled
-- columns: id bigint, k integer, v text, n numeric(9,2), at timestamp
-- load: INSERT INTO t SELECT i, i % 50, 'v' || i % 13, i / 4.0, timestamp '2026-01-01' + i * interval '1 hour' FROM generate_series(1, 2000) AS i
-- load: INSERT INTO t VALUES (2001, NULL, NULL, NULL, NULL)
-- The rows of small heap tables are sent to the engine.
CREATE TABLE h (k integer, name text, c char(5), b bytea, u uuid, f boolean, w numeric(9,2), d date, g integer GENERATED ALWAYS AS (k * 2) STORED);
INSERT INTO h SELECT i, 'name ' || i, chr(65 + i % 26), decode(lpad(to_hex(i), 4, '0'), 'hex'), ('00000000-0000-0000-0000-' || lpad(i::text, 12, '0'))::uuid, i % 2 = 0, i / 3.0, date '2026-01-01' + i FROM generate_series(1, 60) AS i;
INSERT INTO h VALUES (NULL, NULL, NULL, NULL, NULL, NULL, 'NaN', 'infinity'), (7, 'äöü€😀 again, and longer than sixteen bytes', 'é', '\x00ff', NULL, NULL, 1, '2026-01-01');
CREATE TABLE e (id bigint);
CREATE TABLE p (k integer, name text) PARTITION BY RANGE (k);
CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (0) TO (100);
INSERT INTO p SELECT i, 'part ' || i FROM generate_series(1, 20) AS i;
SELECT count(*), max(p.name COLLATE "C") FROM t JOIN p ON t.k = p.k;
SELECT count(*) FROM t JOIN ONLY p ON t.k = p.k;
ALTER TABLE h ADD COLUMN late text DEFAULT 'added';
SELECT h.name, count(*), sum(t.n) FROM t JOIN h ON t.k = h.k GROUP BY h.name ORDER BY h.name COLLATE "C" NULLS LAST;
SELECT h.f, h.g, h.late, count(*), max(t.id) FROM t JOIN h USING (k) GROUP BY 1, 2, 3 ORDER BY 1, 2, 3;
SELECT count(*) FROM t WHERE k IN (SELECT k FROM h WHERE f);
SELECT count(*) FROM t WHERE k NOT IN (SELECT k FROM h);
SELECT count(*) FROM t WHERE EXISTS (SELECT FROM h WHERE h.k = t.k AND h.c = 'H');
SELECT count(*) FROM t LEFT JOIN h ON t.k = h.k WHERE h.k IS NULL;
SELECT h.k, (SELECT count(*) FROM t WHERE t.k = h.k), (SELECT sum(n) FROM t WHERE t.k < h.k AND h.f) FROM h ORDER BY h.k, h.name COLLATE "C";
SELECT h.c, h.b, h.u, count(*) FROM h JOIN t ON h.k = t.k AND t.v = 'v3' GROUP BY 1, 2, 3 ORDER BY 2;
SELECT h.w, h.d, count(*) FROM t JOIN h ON t.k = h.k WHERE h.k < 5 GROUP BY 1, 2 ORDER BY 1;
SELECT count(*) FROM t, h WHERE t.at::date = h.d;
SELECT count(*) FROM t, e;
SELECT (SELECT max(name) FROM h WHERE h.k = t.k AND h.f), count(*) FROM t GROUP BY 1 ORDER BY 1 COLLATE "C";
SELECT (SELECT count(*) FROM t AS i WHERE i.k > t.k + 45), count(*) FROM t WHERE id < 20 GROUP BY 1 ORDER BY 1;
SELECT count(*), count(e.id) FROM t LEFT JOIN e ON e.id = t.id;
SELECT t.id FROM t JOIN e ON e.id = t.id;
SELECT x.name FROM h AS x JOIN h AS y ON x.k = y.k + 1 JOIN t ON t.k = x.k GROUP BY x.name ORDER BY x.name COLLATE "C";
WITH s AS (SELECT k, name FROM h WHERE f) SELECT s.name, count(*) FROM s JOIN t ON t.k = s.k GROUP BY 1 ORDER BY 1 COLLATE "C" LIMIT 5;
SELECT t.k, h.name FROM t JOIN h ON t.k = h.k WHERE t.id < 10 UNION SELECT k, name FROM h WHERE k > 58 ORDER BY 1, 2;
BEGIN;
INSERT INTO h (k, name) VALUES (49, 'in this transaction');
SELECT h.name, count(*) FROM t JOIN h ON t.k = h.k WHERE t.k = 49 GROUP BY 1 ORDER BY 1 COLLATE "C";
DELETE FROM h WHERE k < 40;
SELECT count(*) FROM t JOIN h ON t.k = h.k;
ROLLBACK;
SELECT count(*) FROM t JOIN h ON t.k = h.k;
BEGIN ISOLATION LEVEL REPEATABLE READ;
SELECT count(*) FROM t JOIN h ON t.k = h.k;
-- session: 2
UPDATE h SET k = 1;
-- session: 1
SELECT count(*) FROM t JOIN h ON t.k = h.k;
COMMIT;
SELECT count(*) FROM t JOIN h ON t.k = h.k;
UPDATE t SET v = h.name FROM h WHERE h.k = t.k AND t.id = 1 AND h.name = 'name 3';
INSERT INTO t (id, k, v) SELECT 3000 + row_number() OVER (ORDER BY h.name COLLATE "C"), h.k, h.name FROM h JOIN t ON t.k = h.k AND t.id = 51;
SELECT count(*), max(id) FROM t;
CREATE TABLE part (k integer, name text) PARTITION BY RANGE (k);
CREATE TABLE part_1 PARTITION OF part FOR VALUES FROM (0) TO (100);
INSERT INTO part VALUES (1, 'one'), (2, 'two');
SELECT name, count(*) FROM t JOIN part USING (k) GROUP BY 1 ORDER BY 1;
CREATE TABLE child () INHERITS (e);
INSERT INTO child VALUES (5);
SELECT t.id, t.v FROM t JOIN e USING (id);
SELECT t.id FROM t JOIN ONLY e USING (id);
DROP TABLE part, child, e, h;
