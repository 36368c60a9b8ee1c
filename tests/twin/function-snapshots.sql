-- columns: id integer, ts timestamptz DEFAULT '2025-06-01', v integer
-- load: INSERT INTO t (id, v) VALUES (1, 30), (2, 10), (3, 20)
CREATE FUNCTION top() RETURNS integer VOLATILE LANGUAGE sql AS 'SELECT max(v) FROM t';
CREATE FUNCTION total() RETURNS bigint STABLE LANGUAGE sql AS 'SELECT count(*) FROM t';
CREATE FUNCTION remaining() RETURNS bigint VOLATILE LANGUAGE plpgsql AS 'BEGIN RETURN (SELECT count(*) FROM t); END';
CREATE FUNCTION put(integer) RETURNS integer VOLATILE LANGUAGE sql AS 'INSERT INTO t (id, v) VALUES ($1, 0) RETURNING id';
CREATE FUNCTION undone() RETURNS bigint LANGUAGE plpgsql AS 'DECLARE n bigint; BEGIN n := remaining(); PERFORM put(0); RAISE division_by_zero; EXCEPTION WHEN division_by_zero THEN RETURN n; END';
SELECT top(), total(), remaining();
-- A stable function reads with the snapshot of its caller, and a volatile one with a new snapshot.
BEGIN;
DECLARE c CURSOR FOR SELECT total(), remaining();
INSERT INTO t (id, v) VALUES (4, 40);
FETCH c;
DECLARE d CURSOR FOR SELECT total();
DELETE FROM t WHERE id = 1;
-- refuse-ok: 0A000
FETCH d;
ROLLBACK;
BEGIN ISOLATION LEVEL REPEATABLE READ;
DECLARE c CURSOR FOR SELECT total();
INSERT INTO t (id, v) SELECT g, top() + total() FROM generate_series(4, 5) AS g RETURNING v;
FETCH c;
ROLLBACK;
SELECT put(g), total(), remaining() FROM generate_series(7, 8) AS g;
-- A volatile function sees the rows that the calling statement has written so far.
INSERT INTO t (id, v) SELECT g, top() + 1 FROM generate_series(4, 6) AS g RETURNING v;
INSERT INTO t (id, v) VALUES (9, 1), (10, 1) RETURNING remaining(), total();
-- unordered
UPDATE t SET v = top() + 1 WHERE id < 4 RETURNING v;
-- unordered
DELETE FROM t WHERE id < 4 RETURNING remaining();
-- unordered
MERGE INTO t USING (VALUES (11), (11)) AS s (id) ON t.id = s.id WHEN NOT MATCHED THEN INSERT (id, v) VALUES (s.id, top() + 1) RETURNING v;
-- The rollback of an EXCEPTION block keeps the rows of the calling statement.
INSERT INTO t (id, v) SELECT g, undone() FROM generate_series(12, 14) AS g RETURNING v;
BEGIN;
INSERT INTO t (id, v) SELECT id + 20, remaining() * 0 FROM t WHERE id < 6;
UPDATE t SET v = remaining() + (SELECT max(x.v) FROM t AS x WHERE x.id = t.id - 1) WHERE id IN (5, 6);
SAVEPOINT s;
INSERT INTO t (id, v) SELECT g, top() / g FROM generate_series(2, 0, -1) AS g;
ROLLBACK TO s;
SELECT remaining();
COMMIT;
-- Rows of one statement that belong to different tiers.
INSERT INTO t SELECT g, timestamptz '2025-12-01' + g % 2 * interval '2 months', top() + 1 FROM generate_series(30, 33) AS g RETURNING v;
WITH unread AS (INSERT INTO t SELECT g, timestamptz '2025-12-01' + g % 2 * interval '2 months', top() + 1 FROM generate_series(40, 43) AS g) SELECT 1;
SELECT * FROM t ORDER BY id, v;
