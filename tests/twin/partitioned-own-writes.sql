-- A transaction sees its own writes, even if partition values such as 9 and 10 sort differently as strings.
-- columns: id bigint, ts timestamptz, i integer, d date, z timestamptz, f double precision
-- partition: i, year(d), hour(z)
-- load: INSERT INTO t SELECT g, '2025-06-01', g, date '2001-01-01' + g * 400, '2001-09-08 20:00+00'::timestamptz + g * interval '1 hour', g % 2 FROM generate_series(8, 11) g
BEGIN;
UPDATE t SET f = f + 1 WHERE i > 9;
UPDATE t SET f = f + 1 WHERE i > 9;
INSERT INTO t VALUES (100, '2025-07-01', 100, '1979-01-01', '1975-01-01 00:00+00', 0), (20, '2025-07-01', 20, '1985-01-01', '2026-01-01 00:00+00', 0);
SELECT id, f FROM t WHERE i > 9 ORDER BY id;
SELECT id FROM t WHERE i BETWEEN 10 AND 99 ORDER BY id;
SELECT id FROM t WHERE i IN (100, 9) ORDER BY id;
SELECT id FROM t WHERE d < '1980-01-01';
SELECT id FROM t WHERE z < '2001-01-01' ORDER BY id;
PREPARE q(int, timestamptz) AS SELECT id FROM t WHERE i >= $1 AND z >= $2 ORDER BY id;
EXECUTE q(10, '2001-09-08 22:00+00');
DELETE FROM t WHERE i > 19 AND d > '1979-06-01';
UPDATE t SET i = i * 10 WHERE i < 10;
SELECT id, i FROM t WHERE i > 79 ORDER BY id;
COMMIT;
SELECT * FROM t ORDER BY id;
SELECT count(*) FROM t WHERE z < 'infinity';
SELECT count(*) FROM t WHERE z BETWEEN '-infinity' AND 'infinity';
SELECT count(*) FROM t WHERE z <= '250000-01-01';
SELECT count(*) FROM t WHERE z > '250000-01-01';
-- refuse-ok: 22008
INSERT INTO t VALUES (200, '2025-07-01', 1, NULL, '290000-01-01', 0);
UPDATE t SET f = id % 2;
SELECT count(*) FROM t WHERE f = '-0';
DELETE FROM t WHERE z < 'infinity';
