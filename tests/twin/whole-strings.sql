-- columns: id bigint, ts timestamptz, s text, v varchar(40)
-- modes: decoupled
-- load: INSERT INTO t SELECT a, '2025-06-01'::timestamptz + a * interval '9 hours', 'https://' || repeat('www.', a % 3) || 'host' || a % 5 || '.org/' || repeat('p/', a % 4) || 'q?x=' || a % 7, 'Val ' || a % 20 FROM generate_series(1, 300) a
-- load: INSERT INTO t SELECT 1000 + i, '2025-03-03', chr(i) || chr(i + 1) || 'x', chr(i) FROM generate_series(1, 1400) AS i
-- load: INSERT INTO t SELECT 3000 + i, '2025-03-03', chr(i), NULL FROM generate_series(7296, 8600) AS i
-- load: INSERT INTO t (id, ts, s, v) VALUES (9001, '2025-03-03', 'http://a.b/c' || chr(10) || 'd/e', 'Straße'), (9002, '2025-03-03', 'http://www.x/', 'ΑΣ'), (9003, '2025-03-03', '', ''), (9004, '2025-03-03', 'aab ab a/b/c', 'İıIi'), (9005, '2025-03-03', 'a\b$c.d', 'ǅ ᾀ ᾈ ŉ'), (9006, '2025-03-03', '日本語/日本', '日本語')
SELECT upper(v), lower(v), count(*) FROM t WHERE id < 1000 OR id > 9000 GROUP BY 1, 2 ORDER BY 1, 2;
SELECT id, upper(s), lower(s) FROM t WHERE id BETWEEN 1000 AND 8999 AND lower(s) || upper(s) <> s || s ORDER BY id;
SELECT count(*) FROM t AS l JOIN t AS r ON upper(l.v) = upper(r.s) AND l.id <> r.id;
SELECT upper(s COLLATE "C"), count(*) FROM t WHERE id > 9000 GROUP BY 1 ORDER BY 1;
SELECT regexp_replace(s, '^https?://(?:www\.)?([^/]+)/.*$', '\1') AS k, count(*), avg(length(s)), min(s) FROM t WHERE s <> '' GROUP BY k HAVING count(*) > 5 ORDER BY count(*) DESC, k LIMIT 25;
SELECT regexp_replace(s, '^https?://(?:www\.)?([^/]+)/.*$', '\1'), count(*) FROM t WHERE id > 9000 GROUP BY 1 ORDER BY 1;
SELECT regexp_replace(s, '^(.*)/([^/]*)$', '\2 of \1'), count(*) FROM t WHERE id < 1000 OR id > 9000 GROUP BY 1 ORDER BY 1;
SELECT regexp_replace(s, '[0-9]+', '#', 'g'), regexp_replace(s, '[^a-z/]', ''), count(*) FROM t WHERE id < 1000 OR id > 9000 GROUP BY 1, 2 ORDER BY 1, 2;
SELECT regexp_replace(s, 'a?(?:ab)?', '-'), regexp_replace(s, '\s+', '_'), regexp_replace(s, 'A', '-', 'i'), count(*) FROM t WHERE id > 9000 GROUP BY 1, 2, 3 ORDER BY 1, 2, 3;
SELECT count(*) FROM t WHERE s ~ '^https?://(www\.)+host[0-3]';
SELECT count(*) FROM t WHERE s !~ '/p/' AND v ~ 'Val 1?[05]$';
SELECT id FROM t WHERE s ~ 'c.d' OR s ~ 'c$' OR s ~ '(^a|本)' ORDER BY id;
SELECT id FROM t WHERE s ~ 'A' AND s ~* 'a' AND s ~ '\d' ORDER BY id;
SELECT count(*) FROM t WHERE s ~ v;
SELECT count(*) FROM t WHERE v ~ '(';
SELECT upper(v COLLATE "C.utf8"), lower(v COLLATE "C.utf8"), upper(v COLLATE "pg_unicode_fast"), lower(v COLLATE "pg_unicode_fast"), count(*) FROM t WHERE id > 9000 GROUP BY 1, 2, 3, 4 ORDER BY 1 COLLATE "C";
SELECT v COLLATE "C", count(*) FROM t WHERE v COLLATE "C" > 'V' GROUP BY 1 ORDER BY 1;
SELECT id, v FROM t WHERE lower(v) = 'val 3' AND length(s) > 20 ORDER BY id;
SELECT * FROM t WHERE upper(v) IN ('STRAßE', 'VAL 19') AND s !~ 'host1' ORDER BY id;
