-- Files keep the narrower type of a widened column, also in their bounds, Bloom filters and buckets.
-- The values of k are scattered, so that it gets a Bloom filter. 4294975215 has the same lower 32 bits as 7919.
-- columns: id integer, ts timestamptz, k integer, b integer, n numeric(6,2), x real
-- partition: bucket(2, b)
-- also: u: k bigint, n numeric(24,2), x double precision
-- load: INSERT INTO t SELECT i, '2025-03-01', i * 7919 % 100003, i % 20 - 5, i / 4.0, i / 10.0 FROM generate_series(1, 1000) i
-- load: INSERT INTO t VALUES (1001, '2025-09-01', 2147483647, 2147483647, 9999.99, 'NaN'), (1002, '2025-09-01', -2147483648, -2147483648, -9999.99, '-3e38'), (1003, '2025-09-01', NULL, NULL, NULL, NULL)
-- load: INSERT INTO u VALUES (7, 1.75, 0.1), (55433, 42949674.71, 0.2::real), (4294975215, 123456789012345678901.25, 1e300), (5000000000, NULL, NULL)
CREATE TEMP TABLE keys AS SELECT k FROM u;
ANALYZE keys;
ALTER TABLE t ALTER k TYPE bigint, ALTER b TYPE bigint, ALTER n TYPE numeric(24,2), ALTER x TYPE double precision;
SELECT min(k), max(k), min(n), max(n) FROM t;
INSERT INTO t VALUES (1004, '2025-09-02', 5000000000, 4294967303, 123456789012345678901.25, 1e300), (0, '2025-09-02', -5000000000, 7, -1e20, 0.1);
SELECT id FROM t WHERE k = 55433;
SELECT id FROM t WHERE k IN (7919, 15838, 15839, 4294975215, 5000000000) ORDER BY id;
SELECT id FROM t WHERE k = 4294975215;
SELECT id, b FROM t WHERE b = 7 AND id < 100 ORDER BY id;
SELECT count(*) FROM t WHERE b IN (-3, 4294967303);
SELECT count(*) FROM t WHERE k < 3000000000 AND k > -3000000000 AND k <> 4294975215;
SELECT id FROM t WHERE k >= 2147483647 OR k <= -2147483648 ORDER BY id;
SELECT id FROM t WHERE n = 1.75;
SELECT id FROM t WHERE n = 1.751;
SELECT id FROM t WHERE n IN (-9999.99, 42949674.71, 123456789012345678901.25) ORDER BY id;
SELECT count(*) FROM t WHERE n < 10000000000 AND n > -10000000000;
SELECT id FROM t WHERE x = 0.1;
SELECT id FROM t WHERE x = 0.1::real;
SELECT id FROM t WHERE x > 0.1 AND x < 0.3 ORDER BY id;
SELECT id FROM t WHERE x > 1e39 ORDER BY id;
SELECT t.id FROM t JOIN u USING (k) ORDER BY 1;
SELECT t.id FROM t JOIN u USING (n) ORDER BY 1;
SELECT t.id FROM t JOIN u USING (x) ORDER BY 1;
SELECT t.id FROM t JOIN keys USING (k) ORDER BY 1;
SELECT count(*) FROM t JOIN u ON t.b = u.k;
SELECT k FROM t ORDER BY k DESC NULLS LAST LIMIT 3;
SELECT k FROM t ORDER BY k LIMIT 3;
SELECT n FROM t ORDER BY n DESC NULLS LAST LIMIT 3;
SELECT x FROM t ORDER BY x LIMIT 3;
SELECT min(k), max(k), min(b), max(b), count(k) FROM t;
SELECT min(n), max(n) FROM t;
SELECT min(x), max(x), sum(k * 4), sum(n) FROM t;
UPDATE t SET k = k + 4294967296 WHERE k = 7919;
DELETE FROM t WHERE b = 7 AND k < 3000000000;
DELETE FROM t WHERE n > -10000000000 AND n < 0;
SELECT id FROM t WHERE k = 4294975215;
