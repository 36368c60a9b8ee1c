-- columns: id integer, ts timestamptz, a integer, s text
-- also: u: id integer, d integer
-- load: INSERT INTO t SELECT i, timestamptz '2025-12-26 12:00+00' + i * interval '1 day', i % 4, 's' || i FROM generate_series(1, 12) AS i
-- load: INSERT INTO u VALUES (1, 1), (3, 2), (9, 1), (50, 0), (51, 0)
-- A WHEN condition is evaluated only for rows of its match kind that no earlier WHEN has taken.
MERGE INTO t USING (VALUES (1), (3), (9)) AS f (id) ON t.id = f.id WHEN MATCHED AND 100 / t.a > 1 THEN UPDATE SET s = t.s;
MERGE INTO t USING u ON t.id = u.id WHEN MATCHED AND 2 / d > 1 THEN UPDATE SET s = 'first' WHEN MATCHED THEN UPDATE SET s = 'second';
-- unordered
MERGE INTO t USING u ON t.id = u.id WHEN NOT MATCHED AND 1 / (d - 1) < 0 THEN INSERT VALUES (u.id + 10, timestamptz '2025-12-31 12:00+00' + (50 - u.id) / (d - 1) * interval '1 day', 1) RETURNING u.d, t.*;
MERGE INTO t USING (VALUES (4), (8), (12)) AS f (id) ON t.id = f.id WHEN NOT MATCHED BY SOURCE AND 3 / a = 1 THEN UPDATE SET s = s || '+';
MERGE INTO t USING generate_series(1, 12) AS g ON id = g WHEN MATCHED AND a + g - g = 0 THEN DO NOTHING WHEN MATCHED AND 3 / a = 3 THEN UPDATE SET s = s || '!';
MERGE INTO t USING (SELECT g FROM generate_series(1, 12) AS g WHERE g IN (SELECT id FROM u)) AS f ON id = g WHEN MATCHED AND g / a > 1 THEN UPDATE SET s = 'filtered';
MERGE INTO t USING u ON t.id = -u.id WHEN MATCHED AND (SELECT d FROM u) = 1 THEN DELETE WHEN MATCHED AND current_setting('no.such') = '' THEN DELETE;
MERGE INTO t USING u ON t.id = u.id WHEN MATCHED AND (SELECT x.id FROM u AS x WHERE x.d = u.d AND x.id > 1) = 3 THEN UPDATE SET s = 'subquery';
MERGE INTO t USING (VALUES (4)) AS f (id) ON t.id = f.id WHEN MATCHED AND 100 / t.a > 1 THEN DELETE;
CREATE SEQUENCE calls;
MERGE INTO t USING u ON t.id = u.id WHEN MATCHED AND nextval('calls') + a < 0 THEN DELETE;
SELECT nextval('calls');
SELECT * FROM t ORDER BY id;
-- Whole-row references, with a dropped column in the row type.
ALTER TABLE t DROP COLUMN a;
CREATE TABLE fresh AS SELECT id, ts, CASE WHEN id % 2 = 0 THEN s ELSE 'changed' END AS s FROM t WHERE id BETWEEN 2 AND 10;
-- unordered
MERGE INTO t USING fresh ON t.id = fresh.id WHEN MATCHED AND t IS DISTINCT FROM fresh THEN UPDATE SET s = fresh.s RETURNING t, fresh, old, new;
-- unordered
MERGE INTO t USING fresh ON t = fresh WHEN MATCHED THEN UPDATE SET s = (SELECT to_jsonb(t) - 'ts') WHEN NOT MATCHED BY SOURCE AND t IS NOT NULL THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (fresh.*) RETURNING t, fresh, old, new;
MERGE INTO u USING u AS other ON u.id = other.id + 1 WHEN MATCHED AND u IS DISTINCT FROM other THEN UPDATE SET d = length(u::text || other::text);
UPDATE t SET s = md5(t::text) FROM fresh WHERE t.id = fresh.id AND t <> fresh;
-- unordered
DELETE FROM t USING fresh WHERE t.id = fresh.id + 1 AND t > fresh AND t.id % 2 = 0 RETURNING t;
