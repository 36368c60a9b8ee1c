-- columns: id bigint, ts timestamptz, e bit(3), v bit varying, n numeric, i inet, c cidr, m macaddr, tz timetz, r int4range, rt tstzrange, d double precision[], moments timestamptz[], iv interval[]
-- load: INSERT INTO t VALUES (1, '2025-01-15', '101', '1', 1e-30, '10.0.0.1/8', '10.0.0.0/8', '08:00:2b:01:02:03', '09:00+04', '[1,5)', '[2026-01-01 00:00+00,)', '{0.1,NaN,-0,1e300}', '{2026-01-01 12:00+00,infinity}', '{1 mon -3 days,NULL}')
-- load: INSERT INTO t VALUES (2, '2025-02-15', '000', '', 'NaN', '::1', '::/0', NULL, '23:59:59.999999-12', 'empty', NULL, '[0:1]={1,2}', '{}', '{{1 day,2 days}}')
-- load: INSERT INTO t (id, ts) VALUES (3, '2025-03-15')
SELECT * FROM t ORDER BY id;
SET DateStyle = 'German, DMY';
SET IntervalStyle = 'iso_8601';
SET TimeZone = 'Asia/Kolkata';
SET extra_float_digits = 0;
SELECT * FROM t ORDER BY id;
INSERT INTO t SELECT id + 10, ts, e, v, n / 3, i, c, m, tz, r, rt, d, moments, iv FROM t WHERE id = 1;
UPDATE t SET d = d || 0.1234567890123456::double precision, iv = iv || interval '5 minutes' WHERE id = 11;
SET extra_float_digits = 1;
SELECT * FROM t ORDER BY id;
SELECT id FROM t WHERE n > 0 AND i << '10.0.0.0/7' AND r @> 4 AND e = b'101' ORDER BY id;
SELECT max(n), count(i), min(tz) FROM t WHERE n <> 'NaN';
SELECT n, count(*) FROM t GROUP BY n ORDER BY n;
INSERT INTO t (id, e) VALUES (4, '1010');
DELETE FROM t WHERE i = '::1';
SELECT id, i FROM t ORDER BY i, id;
