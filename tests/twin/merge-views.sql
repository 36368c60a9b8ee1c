-- columns: id integer, v integer DEFAULT 25, s text
-- load: INSERT INTO t SELECT i, i * 10, 's' || i FROM generate_series(0, 9) AS i
-- Rows that a view does not show do not exist for any action of a MERGE on it.
CREATE TABLE allowed AS SELECT i AS id FROM generate_series(1, 99, 2) AS i;
CREATE VIEW big AS SELECT * FROM t WHERE v >= 20;
CREATE VIEW nested AS SELECT s AS label, id AS k, v, v + 1 AS more FROM big WHERE v < 70 WITH LOCAL CHECK OPTION;
CREATE VIEW cascaded AS SELECT * FROM big WHERE id IN (SELECT id FROM allowed) WITH CASCADED CHECK OPTION;
CREATE VIEW barrier WITH (security_barrier) AS SELECT * FROM big WHERE id < 8 AND EXISTS (SELECT FROM allowed AS a WHERE a.id = big.id);
BEGIN;
MERGE INTO big USING (VALUES (3)) AS s (id) ON big.id = s.id WHEN NOT MATCHED BY SOURCE THEN DELETE;
SELECT * FROM t ORDER BY id;
ROLLBACK;
-- unordered
MERGE INTO big USING (VALUES (1), (3)) AS s (id) ON big.id = s.id WHEN MATCHED THEN UPDATE SET s = 'seen' WHEN NOT MATCHED THEN INSERT (id) VALUES (s.id + 10) RETURNING merge_action(), big, old.s, s.id;
-- unordered
MERGE INTO nested AS n USING (VALUES (0), (4), (9)) AS s (id) ON k = s.id WHEN MATCHED AND 100 / v > 0 THEN UPDATE SET v = more, label = n::text WHEN NOT MATCHED THEN INSERT (k, v) VALUES (s.id + 20, 5) WHEN NOT MATCHED BY SOURCE AND 100 / v < 2 THEN DELETE RETURNING merge_action(), n.*, old, new.more;
MERGE INTO nested USING (VALUES (4)) AS s (id) ON k = s.id WHEN MATCHED THEN UPDATE SET v = 70;
MERGE INTO cascaded AS c USING (VALUES (3)) AS s (id) ON c.id = s.id WHEN MATCHED THEN UPDATE SET v = 1;
MERGE INTO cascaded AS c USING (VALUES (4)) AS s (id) ON c.id = s.id WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT (id) VALUES (s.id);
-- unordered
WITH s (id) AS (VALUES (4), (5)), m AS (MERGE INTO cascaded AS c USING s ON c.id = s.id WHEN MATCHED THEN UPDATE SET v = v + 1 WHEN NOT MATCHED THEN INSERT (id) VALUES (s.id + 31) RETURNING c.*) SELECT * FROM m;
-- unordered
MERGE INTO barrier AS b USING (VALUES (1), (2), (3), (9)) AS s (id) ON b.id = s.id WHEN MATCHED AND 100 / v > 0 THEN UPDATE SET s = 'barrier' WHEN NOT MATCHED THEN INSERT (id) VALUES (s.id + 40) WHEN NOT MATCHED BY SOURCE THEN UPDATE SET s = 'alone' RETURNING merge_action(), b.*;
SELECT * FROM t ORDER BY id;
-- unordered
UPDATE nested AS n SET label = n::text FROM allowed WHERE k = id RETURNING n;
UPDATE cascaded SET id = id + 1;
-- unordered
DELETE FROM barrier RETURNING *;
-- unordered
DELETE FROM nested USING allowed WHERE k = id + 1 RETURNING *;
