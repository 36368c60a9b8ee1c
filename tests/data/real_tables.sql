-- Each case runs on heap tables and on real tables, which are drained after every transaction. A statement ends with its line.

-- case: primary key
CREATE TABLE t (id integer PRIMARY KEY, v text)
INSERT INTO t SELECT g, 'v' || g FROM generate_series(1, 100) AS g
INSERT INTO t VALUES (7, 'again')
INSERT INTO t VALUES (101, 'a'), (101, 'b')
INSERT INTO t VALUES (0, 'below'), (100, 'last')
UPDATE t SET id = 8 WHERE id = 7
UPDATE t SET id = id + 1000 WHERE id > 95 RETURNING *
INSERT INTO t VALUES (100, 'free again')
INSERT INTO t VALUES (1100, 'taken')
BEGIN
DELETE FROM t WHERE id = 5 RETURNING *
INSERT INTO t VALUES (5, 'new')
SAVEPOINT a
DELETE FROM t WHERE id = 6
ROLLBACK TO a
INSERT INTO t VALUES (6, 'still taken')
ROLLBACK TO a
COMMIT
SELECT * FROM t WHERE id = 5
SELECT min(id), max(id), count(*) FROM t
SELECT id, v FROM t GROUP BY id ORDER BY id LIMIT 3
SELECT * FROM t WHERE id = 7::bigint AND v = 'other'
SELECT * FROM t WHERE id = (SELECT 9)

-- case: unique keys of other shapes
CREATE DOMAIN code AS varchar(8) CHECK (VALUE <> '')
CREATE TYPE mood AS ENUM ('sad', 'glad')
DO $$BEGIN CREATE COLLATION folded (provider = icu, locale = 'und-u-ks-level2', deterministic = false); EXCEPTION WHEN feature_not_supported THEN CREATE COLLATION folded FROM "C"; END$$
CREATE TABLE t (a code, b numeric, c uuid, d mood, e text COLLATE folded, f integer[], g char(4), live boolean, UNIQUE (a, b), UNIQUE NULLS NOT DISTINCT (c, d), UNIQUE (e), UNIQUE (f))
CREATE UNIQUE INDEX ON t (g) WHERE live
INSERT INTO t VALUES ('x', 1.0, md5('1')::uuid, NULL, 'Straße', '{1,2}', 'ab', true), ('x', NULL, NULL, 'sad', NULL, NULL, 'cd', false)
INSERT INTO t (a, b, d) VALUES ('x', 1.000, 'glad')
INSERT INTO t (a, b, d) VALUES ('x', NULL, 'glad')
INSERT INTO t (c) VALUES (md5('1')::uuid)
INSERT INTO t (d) VALUES ('sad')
INSERT INTO t (e) VALUES ('STRAßE')
INSERT INTO t (f) VALUES ('{1,2}')
INSERT INTO t (g, live) VALUES ('ab  ', true)
INSERT INTO t (g, live) VALUES ('cd', true)
UPDATE t SET live = true WHERE g = 'cd' AND NOT live

-- case: keys that the filter answers
CREATE TABLE t (id text PRIMARY KEY, n numeric UNIQUE)
INSERT INTO t SELECT md5(g::text), g FROM generate_series(1, 300) AS g
INSERT INTO t SELECT md5(g::text), g FROM generate_series(301, 600) AS g
INSERT INTO t VALUES (md5('450'), 0)
INSERT INTO t VALUES ('new', 450.00)
INSERT INTO t SELECT md5(g::text), -g FROM generate_series(550, 650) AS g ON CONFLICT DO NOTHING
TRUNCATE t
INSERT INTO t VALUES (md5('450'), 450)
INSERT INTO t VALUES (md5('450'), 1)

-- case: deferred keys
CREATE TABLE t (id integer PRIMARY KEY DEFERRABLE, n integer UNIQUE DEFERRABLE INITIALLY DEFERRED)
INSERT INTO t SELECT g, g FROM generate_series(1, 10) AS g
UPDATE t SET id = id + 1
UPDATE t SET id = 5 WHERE id = 4
BEGIN
UPDATE t SET n = 2 WHERE n = 1
UPDATE t SET n = 1 WHERE id = 3
COMMIT
BEGIN
INSERT INTO t VALUES (20, 5)
UPDATE t SET id = id WHERE id = 20
COMMIT

-- case: upserts and MERGE
CREATE TABLE t (id bigint GENERATED ALWAYS AS IDENTITY PRIMARY KEY, k text UNIQUE, n integer, twice integer GENERATED ALWAYS AS (n * 2) STORED)
INSERT INTO t (k, n) VALUES ('a', 1), ('b', 2), ('c', 3)
INSERT INTO t (k, n) VALUES ('a', 10), ('d', 4) ON CONFLICT (k) DO UPDATE SET n = t.n + excluded.n RETURNING *
INSERT INTO t (k, n) VALUES ('b', 1), ('b', 2) ON CONFLICT (k) DO UPDATE SET n = 0
INSERT INTO t (k, n) VALUES ('b', 1), ('e', 5) ON CONFLICT DO NOTHING RETURNING k
INSERT INTO t (k, n) VALUES ('c', 1) ON CONFLICT (k) DO UPDATE SET n = 0 WHERE t.n > 5
INSERT INTO t (id, k) VALUES (1, 'z')
MERGE INTO t USING (VALUES ('a', 0), ('b', 7), ('f', 6)) AS s (k, n) ON t.k = s.k WHEN MATCHED AND s.n = 0 THEN DELETE WHEN MATCHED THEN UPDATE SET n = s.n WHEN NOT MATCHED THEN INSERT (k, n) VALUES (s.k, s.n)
MERGE INTO t USING (VALUES ('b'), ('b')) AS s (k) ON t.k = s.k WHEN MATCHED THEN UPDATE SET n = 1
UPDATE t SET n = t.n + 1 FROM (VALUES ('c'), ('c')) AS s (k) WHERE t.k = s.k RETURNING t.*
WITH gone AS (DELETE FROM t WHERE k = 'd' RETURNING k, n) INSERT INTO t (k, n) SELECT k, n + 100 FROM gone RETURNING k, n

-- case: foreign keys
CREATE TABLE parent (id integer PRIMARY KEY, v text)
CREATE TABLE child (id integer PRIMARY KEY, parent integer REFERENCES parent ON DELETE CASCADE ON UPDATE CASCADE)
CREATE TABLE note (parent integer REFERENCES parent DEFERRABLE INITIALLY DEFERRED) USING heap
INSERT INTO parent SELECT g, 'p' FROM generate_series(1, 5) AS g
INSERT INTO child SELECT g, g % 3 + 1 FROM generate_series(1, 9) AS g
INSERT INTO child VALUES (10, 6)
BEGIN
INSERT INTO child VALUES (10, 5), (11, 5)
DELETE FROM parent WHERE id = 5
INSERT INTO child VALUES (12, 5)
ROLLBACK
INSERT INTO note VALUES (4)
DELETE FROM parent WHERE id = 4
DELETE FROM parent WHERE id = 1
UPDATE parent SET id = 20 WHERE id = 2
CREATE TABLE late (parent integer)
INSERT INTO late VALUES (3), (1)
ALTER TABLE late ADD FOREIGN KEY (parent) REFERENCES parent
DELETE FROM late WHERE parent = 1
ALTER TABLE late ADD FOREIGN KEY (parent) REFERENCES parent
TRUNCATE parent
DROP TABLE parent
SELECT * FROM child JOIN parent ON parent.id = child.parent
TRUNCATE parent CASCADE
DROP TABLE parent, child, note, late

-- case: triggers
CREATE TABLE t (id integer, v text)
CREATE TABLE log (entry text) USING heap
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO log VALUES (concat_ws(' ', TG_WHEN, TG_OP, OLD, NEW)); NEW.v := upper(NEW.v); RETURN CASE WHEN TG_OP = 'DELETE' THEN nullif(OLD, (3, 'C')::t) ELSE NEW END; END $$
CREATE FUNCTION summarize() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO log SELECT concat(sum(o.id), ' ', (SELECT count(*) FROM t)) FROM old_rows AS o; RETURN NULL; END $$
CREATE FUNCTION refill() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN INSERT INTO t SELECT count(*), 'after' FROM t; RETURN NULL; END $$
CREATE TRIGGER a BEFORE INSERT OR UPDATE OR DELETE ON t FOR EACH ROW EXECUTE FUNCTION note()
CREATE CONSTRAINT TRIGGER b AFTER UPDATE OR DELETE ON t INITIALLY DEFERRED FOR EACH ROW EXECUTE FUNCTION note()
CREATE TRIGGER c AFTER UPDATE ON t REFERENCING OLD TABLE AS old_rows EXECUTE FUNCTION summarize()
CREATE TRIGGER d AFTER TRUNCATE ON t EXECUTE FUNCTION refill()
INSERT INTO t VALUES (1, 'a'), (2, 'b'), (3, 'c')
UPDATE t SET v = v || 'x' WHERE id < 3
DELETE FROM t WHERE id > 1
TRUNCATE t

-- case: old rows beyond memory
CREATE TABLE t (id integer, v text)
INSERT INTO t SELECT g, repeat(md5(g::text), 40) FROM generate_series(1, 3000) AS g
WITH changed AS (UPDATE t SET id = t.id + 1 FROM (SELECT g FROM generate_series(3000, 1, -7) AS g) AS s WHERE t.id = s.g RETURNING t.*) SELECT md5(string_agg(id || v, '' ORDER BY id)) FROM changed

-- case: row security
CREATE TABLE t (id integer PRIMARY KEY, tenant integer, secret integer)
INSERT INTO t VALUES (1, 1, 1), (2, 2, 0), (3, 1, 5)
ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY
CREATE POLICY own ON t USING (tenant = 1)
SELECT * FROM t WHERE 10 / secret > 0
SELECT count(*), sum(id) FROM t
SELECT * FROM t WHERE id = 2
UPDATE t SET secret = 9 RETURNING id
UPDATE t SET tenant = 2 WHERE id = 1
INSERT INTO t VALUES (2, 1, 1)
INSERT INTO t VALUES (2, 1, 1) ON CONFLICT (id) DO UPDATE SET secret = 1
UPDATE t SET secret = 0 WHERE id = 1
CREATE UNIQUE INDEX ON t (secret)
ALTER TABLE t DISABLE ROW LEVEL SECURITY

-- case: new indexes and maintenance
CREATE TABLE t (id integer, v text, w text)
INSERT INTO t VALUES (1, 'a', NULL), (2, 'a', NULL), (3, 'b', repeat('long', 5000))
CREATE UNIQUE INDEX ON t (v)
CREATE UNIQUE INDEX CONCURRENTLY t_id ON t (id)
CREATE UNIQUE INDEX ON t (v) WHERE id > 1
CREATE INDEX CONCURRENTLY ON t (lower(v))
CREATE INDEX ON t USING hash (w)
ALTER TABLE t ADD PRIMARY KEY USING INDEX t_id
ALTER TABLE t ADD CHECK (id < 3)
ALTER TABLE t ALTER w SET NOT NULL
REINDEX TABLE t
REINDEX TABLE CONCURRENTLY t
VACUUM (FULL, ANALYZE) t
CLUSTER t USING t_id
ALTER TABLE t SET (fillfactor = 70)
ALTER TABLE t RESET (fillfactor)
INSERT INTO t VALUES (3, 'c')
SELECT id FROM t WHERE lower(v) = 'a'

-- case: changes of columns
CREATE TABLE t (id integer PRIMARY KEY, a text, b numeric(5, 1), c varchar(5), d integer)
INSERT INTO t VALUES (1, 'x', 1.5, 'p', 10), (2, 'Y', 2.5, 'q', 20), (3, 'z', 3.5, 'r', 30)
CREATE VIEW early AS SELECT id, t AS whole FROM t
BEGIN
UPDATE t SET a = 'changed' WHERE id = 1
DELETE FROM t WHERE id = 3
ALTER TABLE t ADD e integer NOT NULL DEFAULT 7 CHECK (e > id), ADD f text
INSERT INTO t (id, e) VALUES (4, 8)
COMMIT
SELECT * FROM early
DROP VIEW early
BEGIN
SAVEPOINT a
ALTER TABLE t DROP c
UPDATE t SET d = 0
ROLLBACK TO a
UPDATE t SET d = d + 1
COMMIT
ALTER TABLE t DROP d, ADD d text DEFAULT 'new'
SELECT t FROM t
ALTER TABLE t RENAME a TO renamed
ALTER TABLE t ALTER c TYPE varchar(9)
ALTER TABLE t ALTER b TYPE numeric
ALTER TABLE t ALTER renamed TYPE text COLLATE "C"
ALTER TABLE t ALTER id TYPE bigint
INSERT INTO t (id) VALUES (2)
ALTER TABLE t ALTER c TYPE integer USING ascii(c)
ALTER TABLE t ADD g integer GENERATED ALWAYS AS (e * 2) STORED
ALTER TABLE t ADD h integer UNIQUE DEFAULT 1
BEGIN
ALTER TABLE t ALTER e TYPE text USING 'gone'
ROLLBACK
CREATE DOMAIN positive AS integer CHECK (VALUE > 0)
ALTER TABLE t ALTER c TYPE positive
ALTER DOMAIN positive ADD CHECK (VALUE > 112)
DROP DOMAIN positive CASCADE
ALTER TABLE t ADD c text
ALTER TABLE t RENAME TO u
UPDATE u SET f = renamed WHERE id = 2

-- case: partitions and inheritance
CREATE TABLE p (id integer, k integer, v text, PRIMARY KEY (id, k)) PARTITION BY RANGE (k)
CREATE TABLE p1 PARTITION OF p FOR VALUES FROM (0) TO (10)
CREATE TABLE p2 (v text, k integer NOT NULL, id integer NOT NULL)
INSERT INTO p2 VALUES ('a', 15, 1), ('b', 25, 2)
ALTER TABLE p ATTACH PARTITION p2 FOR VALUES FROM (10) TO (20)
ALTER TABLE p ATTACH PARTITION p2 FOR VALUES FROM (10) TO (30)
INSERT INTO p VALUES (1, 5, 'c'), (3, 6, 'd')
INSERT INTO p VALUES (1, 15, 'e') ON CONFLICT (id, k) DO UPDATE SET v = p.v || excluded.v
UPDATE p SET k = 15 WHERE id = 1 AND k = 5
UPDATE p SET k = 16 WHERE id = 3 RETURNING tableoid::regclass, *
ALTER TABLE p ADD w integer DEFAULT 4
ALTER TABLE p RENAME v TO x
ALTER TABLE p ALTER x TYPE text COLLATE "C"
SELECT * FROM p WHERE k > 12 ORDER BY id, k LIMIT 2
SELECT * FROM p1 FULL JOIN p2 USING (id)
DROP TABLE p
CREATE TABLE base (id integer)
CREATE TABLE derived (v text) INHERITS (base)
INSERT INTO base VALUES (1)
INSERT INTO derived VALUES (2, 'a')
SELECT (SELECT sum(id) FROM base), (SELECT sum(id) FROM ONLY base)
UPDATE base SET id = id + 1

-- case: changes of the access method
CREATE TABLE t (id serial PRIMARY KEY, v text) USING heap
INSERT INTO t (v) VALUES ('a'), ('b'), ('c')
ALTER TABLE t SET ACCESS METHOD {method}
INSERT INTO t VALUES (2, 'again')
BEGIN
UPDATE t SET v = 'changed' WHERE id = 1
ALTER TABLE t SET ACCESS METHOD heap
COMMIT
INSERT INTO t VALUES (2, 'again')
ALTER TABLE t SET (fillfactor = 50)
ALTER TABLE t SET ACCESS METHOD {method}
CREATE TABLE copied AS SELECT * FROM t
CREATE TABLE alike (LIKE t INCLUDING ALL)
CREATE TEMPORARY TABLE scratch AS SELECT * FROM t
CREATE MATERIALIZED VIEW stored AS SELECT * FROM t
TABLE stored

-- case: cursors and row positions
CREATE TABLE t (id integer PRIMARY KEY, v text)
INSERT INTO t VALUES (1, 'a'), (2, 'a'), (3, 'b')
BEGIN
DECLARE c CURSOR FOR SELECT * FROM t WHERE id = 3 FOR UPDATE
FETCH c
UPDATE t SET v = v || '1' WHERE CURRENT OF c
UPDATE t SET v = v || '2' WHERE CURRENT OF c RETURNING *
COMMIT
DELETE FROM t WHERE ctid IN (SELECT ctid FROM t WHERE id = 2)
SELECT count(DISTINCT ctid), min(tableoid::regclass::text) FROM t
BEGIN
DECLARE c CURSOR FOR SELECT * FROM t ORDER BY id
FETCH 2 FROM c
FETCH BACKWARD 1 FROM c
ROLLBACK
BEGIN
DECLARE c CURSOR FOR SELECT * FROM t
TRUNCATE t
ROLLBACK
PREPARE one (integer) AS UPDATE t SET v = v || '+' WHERE id = $1 RETURNING *
SET plan_cache_mode = force_generic_plan
EXECUTE one (1)
EXECUTE one (NULL)
EXECUTE one (3)
SELECT g, (SELECT v FROM t WHERE id = g FOR SHARE) FROM generate_series(1, 4) AS g

-- case: views, lateral joins and whole rows
CREATE TABLE a (id integer, v integer)
CREATE TABLE b (id integer, w integer)
INSERT INTO a VALUES (1, 30), (2, 10), (3, 20)
INSERT INTO b VALUES (1, 7), (5, 8)
CREATE VIEW cheapest AS SELECT * FROM a ORDER BY v
SELECT * FROM cheapest LIMIT 1
SELECT id, row_number() OVER () FROM (SELECT id FROM a ORDER BY v) AS q
SELECT a.id, k.* FROM a LEFT JOIN LATERAL (SELECT json_build_object('v', a.v, 'w', b.w) FROM b WHERE b.id = a.id) AS k ON true
SELECT * FROM a LEFT JOIN LATERAL (SELECT w FROM b WHERE b.id = a.id) AS k ON a.v = 30
SELECT * FROM a, LATERAL (SELECT * FROM b LEFT JOIN a AS c ON c.id = b.id AND c.v = a.v) AS s
SELECT id, CASE WHEN id > 5 THEN (SELECT w FROM b WHERE b.w > a.id) END FROM a
SELECT id FROM (SELECT id, (SELECT w FROM b WHERE b.w > a.id) FROM a) AS s
MERGE INTO a USING b ON a.id = b.id WHEN MATCHED AND a IS DISTINCT FROM b THEN UPDATE SET v = v + w
CREATE VIEW big AS SELECT * FROM a WHERE v >= 20
MERGE INTO big USING (VALUES (1)) AS s (id) ON big.id = s.id WHEN NOT MATCHED BY SOURCE THEN DELETE
CREATE FUNCTION top() RETURNS integer VOLATILE LANGUAGE sql AS 'SELECT max(v) FROM a'
INSERT INTO a SELECT g, top() + 1 FROM generate_series(4, 6) AS g RETURNING v

-- case: domains, identity columns and LIKE
CREATE TABLE b (id integer, w integer)
INSERT INTO b VALUES (1, 7), (5, 8)
CREATE DOMAIN seven AS integer DEFAULT 7
CREATE DOMAIN required AS integer NOT NULL
CREATE DOMAIN amount AS integer
ALTER TABLE b ADD COLUMN d seven
ALTER TABLE b ADD COLUMN r required
ALTER TABLE b ADD COLUMN n bigint GENERATED BY DEFAULT AS IDENTITY (START WITH 1000 INCREMENT BY 10)
ALTER TABLE b ALTER n RESTART WITH 100
INSERT INTO b (id, n) OVERRIDING USER VALUE VALUES (6, 30) RETURNING n
CREATE TABLE m (x amount, y required)
INSERT INTO m VALUES (-1, 1), (NULL, 2), (1, 3)
ALTER DOMAIN amount ADD CHECK (VALUE > 0)
ALTER DOMAIN amount SET NOT NULL
SELECT * FROM m WHERE y = 1 FOR UPDATE
DELETE FROM m WHERE y < 3
ALTER DOMAIN amount ADD CHECK (VALUE > 0)
ALTER DOMAIN amount SET NOT NULL
CREATE TABLE one (x integer NOT NULL CHECK (x > 0), y integer GENERATED ALWAYS AS (x * 2) STORED)
CREATE TABLE two (LIKE one INCLUDING ALL)
INSERT INTO two (x) VALUES (1) RETURNING y
INSERT INTO two VALUES (NULL)
INSERT INTO two VALUES (-1)

-- case: new tables and unusual definitions
BEGIN ISOLATION LEVEL REPEATABLE READ
CREATE TABLE a (id integer PRIMARY KEY, d date)
INSERT INTO a VALUES (1, '0044-03-15 BC'), (2, '999999-01-01')
SELECT id FROM a
ANALYZE a
COMMIT
SELECT DISTINCT to_char(d, 'IYYY'), d > now() FROM a WHERE id = 1
SELECT DISTINCT d > now() FROM a
ALTER TABLE a SET (fillfactor = 70)
ALTER TABLE a ADD CHECK (a IS NOT NULL)
ALTER TABLE a ADD e real[]
ALTER TABLE a DROP CONSTRAINT a_pkey
BEGIN
DECLARE c CURSOR FOR SELECT id FROM a
MOVE 2 IN c
FETCH BACKWARD 1 FROM c
COMMIT
BEGIN ISOLATION LEVEL REPEATABLE READ
INSERT INTO a VALUES (3, '2025-01-01', '{1}')
TRUNCATE a
COMMIT
ALTER TABLE a DROP d
DO $$ BEGIN EXECUTE 'EXPLAIN ANALYZE CREATE TABLE y AS SELECT 1 AS one'; END $$

-- case: statement triggers, and the snapshots of functions
CREATE TABLE a (id integer, v integer); CREATE TABLE log (entry text) USING heap
INSERT INTO a VALUES (1, 30), (2, 10), (3, 20)
CREATE FUNCTION say() RETURNS trigger LANGUAGE plpgsql AS $$BEGIN INSERT INTO log VALUES (TG_OP); RETURN NULL; END$$
CREATE TRIGGER audit AFTER INSERT OR UPDATE OR DELETE ON a FOR EACH STATEMENT EXECUTE FUNCTION say()
CREATE FUNCTION top() RETURNS integer VOLATILE LANGUAGE sql AS 'SELECT max(v) FROM a'
CREATE FUNCTION total() RETURNS bigint STABLE LANGUAGE sql AS 'SELECT count(*) FROM a'
BEGIN; DECLARE c CURSOR FOR SELECT total(); INSERT INTO a VALUES (4, 40)
FETCH c
ROLLBACK
INSERT INTO a SELECT g, top() + 1 FROM generate_series(4, 6) AS g RETURNING v
UPDATE a SET v = top() + 1 WHERE id = 2 RETURNING v
DELETE FROM a WHERE false
ANALYZE a
