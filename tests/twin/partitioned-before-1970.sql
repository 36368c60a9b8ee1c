-- The month and day transforms round down. Rounding toward zero would misplace timestamps before 1970.
-- columns: id bigint, ts timestamptz, p timestamp, z timestamptz
-- partition: month(p), day(z)
-- load: INSERT INTO t SELECT i, '2025-06-01'::timestamptz + i * interval '5 days', '1970-01-02'::timestamp - i * i * interval '31 hours', '1970-01-02 00:00+00'::timestamptz - i * interval '13 hours' FROM generate_series(1, 60) i
SELECT id FROM t WHERE p = '1969-12-31 17:00' OR z = '1969-12-31 22:00+00' ORDER BY id;
SELECT id FROM t WHERE p = '1969-12-31 17:00';
SELECT id FROM t WHERE z = '1969-12-31 22:00+00';
SELECT count(*) FROM t WHERE p >= '1969-12-31 17:00';
SELECT count(*) FROM t WHERE p > '1969-12-05 01:02:03';
SELECT count(*) FROM t WHERE p <= '1965-02-28 12:00';
SELECT count(*) FROM t WHERE z BETWEEN '1969-12-20 05:00+00' AND '1969-12-25 23:59+00';
SELECT id FROM t WHERE z IN ('1969-12-31 22:00+00', '1969-12-31 09:00+00', '2020-01-01 00:00+00') ORDER BY id;
SELECT id FROM t WHERE z = ANY (ARRAY[timestamptz '1969-12-31 22:00+00']);
SELECT id FROM t WHERE NOT z < '1969-12-31 05:00+00' ORDER BY id;
SELECT a.id, b.id FROM t a JOIN t b ON a.p = b.p WHERE a.id < 4 ORDER BY 1;
SELECT id, (SELECT count(*) FROM t b WHERE b.z >= a.z) FROM t a WHERE id < 6 ORDER BY id;
PREPARE q(timestamp, timestamptz) AS SELECT id FROM t WHERE p = $1 OR z = $2 ORDER BY id;
EXECUTE q('1969-12-31 17:00', NULL);
EXECUTE q(NULL, '1969-12-31 22:00+00');
EXECUTE q('1969-12-31 17:00', '1969-12-31 09:00+00');
SET plan_cache_mode = force_generic_plan;
EXECUTE q('1969-12-31 17:00', '1969-12-31 09:00+00');
PREPARE r(timestamptz) AS SELECT count(*), min(p) FROM t WHERE z >= $1;
EXECUTE r('1969-12-31 05:00+00');
EXECUTE r('-infinity');
EXECUTE r('1971-01-01 00:00+00');
UPDATE t SET id = id + 100 WHERE p = '1969-12-31 17:00';
DELETE FROM t WHERE z = '1969-12-31 09:00+00';
DELETE FROM t USING (VALUES (timestamptz '1969-12-30 20:00+00')) v(z) WHERE t.z = v.z;
SELECT id, p, z FROM t ORDER BY id;
