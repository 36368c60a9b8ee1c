-- Reaches as many hooks and callbacks as possible with few statements and rows, because it runs under Valgrind. A superuser
-- runs it in a new database that has the extension and the embedded lake. It ends at the first error or wrong answer.
\set ON_ERROR_STOP 1
SET client_min_messages = warning;
SET jit = off;

-- Each form of table gets the rows of the heap table. Those of 2020 become cold.
CREATE TABLE heap (id integer, ts date NOT NULL, v integer CHECK (v < 100));
INSERT INTO heap SELECT i, date '2020-01-01' + 30 * i, i % 3 FROM generate_series(1, 20) AS i;
CREATE TABLE decoupled (LIKE heap INCLUDING ALL, PRIMARY KEY (id)) USING iceberg;
CREATE TABLE by_rows (LIKE heap INCLUDING ALL, PRIMARY KEY (id));
CREATE TABLE by_partitions (LIKE heap INCLUDING ALL) PARTITION BY RANGE (ts);
CREATE TABLE by_partitions_old PARTITION OF by_partitions FOR VALUES FROM ('2020-01-01') TO ('2021-01-01');
CREATE TABLE by_partitions_new PARTITION OF by_partitions FOR VALUES FROM ('2021-01-01') TO ('2200-01-01');
CREATE TABLE without_key (id integer, ts date NOT NULL, v integer CHECK (v < 100)) USING iceberg;
CREATE INDEX ON decoupled USING brin (ts);
CREATE INDEX ON by_rows USING brin (ts);
CREATE INDEX ON by_partitions USING brin (ts);
INSERT INTO decoupled TABLE heap;
INSERT INTO by_rows TABLE heap;
INSERT INTO by_partitions TABLE heap;
INSERT INTO without_key TABLE heap;
SELECT coldfront.drain('decoupled') + coldfront.drain('without_key') AS drained \gset
CALL coldfront.tier_table('by_rows', 'ts', make_interval(days => current_date - date '2021-01-01'));
CALL coldfront.tier_table('by_partitions', 'ts', make_interval(days => current_date - date '2021-01-01'),
                          method => 'partitions');

SELECT setting AS bindir FROM pg_config WHERE name = 'BINDIR' \gset
\setenv BINDIR :bindir
\setenv PGHOST :HOST
\setenv PGPORT :PORT
\setenv PGUSER :USER
\setenv PGDATABASE :DBNAME
\! "$BINDIR/coldfront-archiver" run
DO $$
BEGIN
    ASSERT to_regclass('by_partitions_old') IS NULL, 'by_partitions has not been archived';
    ASSERT (SELECT lake_rows FROM coldfront.table_size('by_rows')) = 12, 'by_rows has not been archived';
END
$$;

-- Runs a statement on each table in place of @, and compares its rows with those of the heap table.
CREATE PROCEDURE compare(statement text, tables text[] = '{decoupled, by_rows, by_partitions, without_key}')
    LANGUAGE plpgsql AS $$
DECLARE
    template constant text := 'WITH r AS (%s) SELECT array_agg(r::text ORDER BY r::text) FROM r';
    name text;
    wanted text[];
    got text[];
BEGIN
    -- The operators @@ and @> are not placeholders.
    EXECUTE format(template, regexp_replace(statement, '(?<!@)@(?![@>])', 'heap', 'g')) INTO wanted;
    ASSERT wanted IS NOT NULL, format('%s returns no rows', statement);
    FOREACH name IN ARRAY tables LOOP
        EXECUTE format(template, regexp_replace(statement, '(?<!@)@(?![@>])', name, 'g')) INTO got;
        ASSERT got = wanted, format('%s returns %s instead of %s for %s', statement, got, wanted, name);
    END LOOP;
END
$$;

-- The planner hooks, the custom scans and the foreign scan. The conditions on ts make the planner consider BRIN.
SELECT count(*) AS old_rows FROM by_partitions WHERE ts < '2020-03-01' \gset
CALL compare($$SELECT v, count(*), max(id) FROM @ WHERE ts < '2021-03-01' GROUP BY v$$);
CALL compare($$SELECT t.* FROM @ AS t JOIN (VALUES (2), (19)) AS s (id) USING (id) WHERE ts > '2020-02-01' FOR UPDATE OF t$$);
CREATE INDEX by_rows_sum ON by_rows USING brin ((id + v));
CREATE STATISTICS by_rows_pairs ON id, v FROM by_rows;
ANALYZE decoupled, by_rows, by_partitions;
CALL compare($$SELECT id, v FROM @ WHERE id + v < 9 GROUP BY id, v$$, '{by_rows}');
DROP INDEX by_rows_sum;
DROP STATISTICS by_rows_pairs;
CALL compare($$SELECT v, grouping(v), count(*) FROM @ GROUP BY ROLLUP (v)$$);
SET cpu_tuple_cost = 10;
SET parallel_setup_cost = 0;
SET min_parallel_table_scan_size = 0;
CALL compare($$SELECT a.v, count(*) FROM @ AS a JOIN heap AS b USING (id) GROUP BY 1$$, '{decoupled}');
RESET cpu_tuple_cost;
RESET parallel_setup_cost;
RESET min_parallel_table_scan_size;
CREATE INDEX by_rows_gin ON by_rows USING gin (to_tsvector('simple', id::text || ' ' || v::text));
CALL compare($$SELECT * FROM @ WHERE to_tsvector('simple', id::text || ' ' || v::text) @@ '1:* & !2'$$, '{by_rows}');
DROP INDEX by_rows_gin;
CALL compare($$SELECT * FROM @ WHERE ts < '2021-02-01' ORDER BY ts DESC LIMIT 3$$, '{by_rows, by_partitions}');
EXPLAIN (ANALYZE, VERBOSE) SELECT * FROM by_rows WHERE id = 3 \g /dev/null

-- A heap's rows go to the engine a page at a time. The repetitions find its ranges, send them, and take them from the cache.
CREATE TABLE paged AS SELECT i % 20 AS id, nullif(i % 7, 0) AS n, 'kind ' || i % 3 AS kind, jsonb_build_object('a', i % 4) AS doc,
                             repeat('x', 1800) AS filler FROM generate_series(1, 2400) AS i;
VACUUM (FREEZE, ANALYZE) paged;
SET coldfront.force_plan = 'engine';
DO $$
DECLARE
    report constant text := 'SELECT v, sum(n), max(doc ->> ''a'') FROM paged JOIN @ USING (id)
                              WHERE n > 1 AND kind IN (''kind 1'', ''kind 2'') GROUP BY v';
    plan text;
BEGIN
    FOR run IN 1 .. 4 LOOP
        CALL compare(report, '{decoupled}');
    END LOOP;
    EXECUTE 'EXPLAIN (ANALYZE, FORMAT JSON) ' || replace(report, '@', 'decoupled') INTO plan;
    ASSERT plan ~ '"Heap Pages Cached": [1-9]', format('no page has come from the cache: %s', plan);
END
$$;
RESET coldfront.force_plan;

-- The callbacks of the table and of its indexes that write, in a subtransaction and with predicate locks.
CALL compare($$UPDATE @ SET v = v + 1 WHERE id IN (7, 17) AND ts < '2022-01-01' RETURNING *$$);
BEGIN ISOLATION LEVEL SERIALIZABLE;
CALL compare($$DELETE FROM @ WHERE id = 7 RETURNING *$$);
SAVEPOINT s;
INSERT INTO decoupled VALUES (1, '2020-01-01', 0) ON CONFLICT (id) DO UPDATE SET v = 50;
ROLLBACK TO s;
CALL compare($$SELECT * FROM @ WHERE id BETWEEN 1 AND 8$$, '{decoupled}');
COMMIT;

-- An error context callback, and the check of a key against cold rows.
DO $$
DECLARE
    name text;
BEGIN
    BEGIN
        INSERT INTO without_key VALUES (0, '2020-01-01', 100);
    EXCEPTION WHEN check_violation THEN
        GET STACKED DIAGNOSTICS name = TABLE_NAME;
    END;
    ASSERT name = 'without_key', format('the error names %s', name);
    INSERT INTO by_rows VALUES (1, '2022-01-01', 0);
    ASSERT false, 'a duplicate of a cold key was accepted';
EXCEPTION WHEN unique_violation THEN
END
$$;

-- A bulk write from CREATE TABLE AS, COPY in both directions, and the validation of a foreign key.
SET coldfront.bulk_rows = 5;
CREATE TABLE copied USING iceberg AS TABLE heap;
RESET coldfront.bulk_rows;
COPY copied FROM STDIN;
1	2020-01-01	0
\.
COPY copied TO STDOUT \g /dev/null
ALTER TABLE copied ADD FOREIGN KEY (id) REFERENCES decoupled;
CALL compare($$SELECT * FROM @ WHERE ts > '2020-01-01'$$, '{copied}');

-- The utility and object access hooks, and callers that pass an incomplete planner state.
ALTER TABLE decoupled ADD extra integer DEFAULT 1;
CLUSTER decoupled USING decoupled_pkey;
VACUUM by_rows;
TRUNCATE copied;
DROP TABLE copied;

-- The adjusted catalogs, and scans of the current ones during DDL.
SELECT sum(reltuples) AS counted, count(reloptions) AS optioned, max(relam) AS method FROM pg_class \gset
BEGIN ISOLATION LEVEL REPEATABLE READ;
CLUSTER decoupled USING decoupled_pkey;
COMMIT;

-- A rollup, a drain of the changes above, and a past state.
CALL coldfront.create_rollup('by_tens', $$SELECT id / 10 AS tens, sum(v) FROM decoupled GROUP BY 1$$);
CALL coldfront.refresh_rollup('by_tens');
SELECT coldfront.drain('decoupled') AS drained \gset
DO $$
BEGIN
    ASSERT (SELECT sum(sum) FROM by_tens) = (SELECT sum(v) FROM heap), 'the rollup differs from its query';
    ASSERT (SELECT count(*) FROM coldfront.as_of(NULL::decoupled, now())) = 19, 'the drain has not reached the lake';
END
$$;
CALL compare($$SELECT id, ts, v FROM @$$);

-- The state of the parser points to variables that no longer exist.
EXPLAIN (GENERIC_PLAN) SELECT * FROM pg_class WHERE oid = $1;
