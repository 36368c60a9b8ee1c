"""A report stays in the engine when an application wraps it, and a page keeps its index beside a subquery that is pushed down."""

from __future__ import annotations

import os

import pytest
import shop_tables
from conftest import SCRATCH
from forced_plans import explain, nodes
from probe import Running, waits_for
from shop_tables import KINDS, engine_rows, trial

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

JOIN = "FROM shops AS s JOIN orders AS o ON o.shop = s.id"
REPORT = f"SELECT s.name, sum(o.amount) {JOIN} GROUP BY 1"
READER = "CREATE ROLE reader; GRANT USAGE ON SCHEMA {schema} TO reader; GRANT SELECT ON orders, shops TO reader"
POLICY = "ALTER TABLE shops ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON shops USING (reverse(name) > '3')"
SUMMARY = "CREATE TEMPORARY TABLE summary (name text UNIQUE, total numeric)"
TOTALS = "CREATE TEMPORARY TABLE totals AS SELECT id, 0::numeric AS total FROM shops"
SOURCE = f"(SELECT s.id, sum(o.amount) AS amount {JOIN} GROUP BY s.id) AS r"
# The statements that prepare each case, and its report.
CASES = {
    "key": ("", f"SELECT s.id, s.name, s.rating, sum(o.amount) {JOIN} GROUP BY s.id"),
    "key_and_documents": ("", f"SELECT s.id, s.settings, s.notes::text, count(*) {JOIN} GROUP BY s.id"),
    "key_in_other_clauses": ("", f"SELECT s.id, max(o.id) {JOIN} GROUP BY s.id HAVING count(*) > s.rating ORDER BY s.name, 1 LIMIT 5"),
    "key_and_whole_row": ("", f"SELECT s, to_jsonb(s), s IS NOT NULL, count(*) {JOIN} GROUP BY s.id"),
    "key_of_outer_join": ("", "SELECT s.name, count(*) FROM orders AS o LEFT JOIN shops AS s ON s.id = o.shop + 5 GROUP BY s.id"),
    "key_of_one_alias": ("", f"SELECT s.name, lower(t.name), count(*) {JOIN} JOIN shops AS t ON t.id = o.customer GROUP BY s.id, lower(t.name)"),
    "bypassed_policies": ("ALTER TABLE shops ENABLE ROW LEVEL SECURITY; ALTER TABLE orders ENABLE ROW LEVEL SECURITY", REPORT),
    "policy_of_heap_table": (f"{READER}; {POLICY}; SET ROLE reader", REPORT),
    "insert": (SUMMARY, f"INSERT INTO summary {REPORT} RETURNING *"),
    "upsert": (SUMMARY, f"INSERT INTO summary {REPORT} ON CONFLICT (name) DO UPDATE SET total = 0 RETURNING *"),
    "update": (TOTALS, f"UPDATE totals SET total = amount FROM {SOURCE} WHERE r.id = totals.id RETURNING totals.*"),
    "delete": (TOTALS, f"DELETE FROM totals USING {SOURCE} WHERE r.id = totals.id AND amount > 1000000 RETURNING r.*"),
    "same_table_by_key": ("", "SELECT * FROM orders WHERE id IN (SELECT max(id) FROM orders GROUP BY shop)"),
    "materialized_view": ("CREATE MATERIALIZED VIEW names AS SELECT id, name FROM shops", REPORT.replace("shops", "names")),
}


@pytest.fixture(scope="module")
def bare():
    with shop_tables.server(SCRATCH / f"wrapped-reports-{os.getpid()}") as started:
        yield started


def answer(bare, kind, preparation, statement):
    """Returns the rows of a statement, and the number of rows that the engine has sent for it."""
    with trial(bare, kind) as db:
        db.execute(preparation.format(schema=kind))
        with db.transaction(force_rollback=True):
            rows = sorted(db.execute(statement).fetchall(), key=repr)
        return rows, engine_rows(db, statement)


@pytest.mark.slow(keep=3)
@pytest.mark.parametrize("case", CASES)
def test_the_engine_returns_only_the_groups(bare, case):
    expected, _ = answer(bare, "heap", *CASES[case])
    for kind in KINDS:
        rows, sent = answer(bare, kind, *CASES[case])
        assert rows == expected and 0 < sent < 200, (kind, sent)


def test_a_table_can_be_grouped_by_its_own_key(bare):
    report = "SELECT o.*, count(*) FROM orders AS o JOIN orders AS p ON p.customer = o.id GROUP BY o.id ORDER BY count(*), o.amount, o.id LIMIT 5"
    expected, _ = answer(bare, "heap", "", report)
    for kind in "iceberg", "by_rows":
        rows, sent = answer(bare, kind, "", report)
        assert rows == expected and sent < 200, (kind, sent)


def test_a_table_can_receive_its_own_report(bare):
    insert = f"INSERT INTO orders (id, ts, amount) SELECT -1 - s.id, min(o.ts), sum(o.amount) {JOIN} GROUP BY s.id RETURNING *"
    results = []
    for kind in "heap", *KINDS:
        with trial(bare, kind) as db:
            results.append(sorted(db.execute(insert).fetchall()))
    assert results == results[:1] * len(results)


@pytest.mark.parametrize("kind", ["by_rows", "by_partitions"])
def test_a_page_with_a_subquery_does_not_send_its_table_to_the_engine(bare, kind):
    page = "SELECT id FROM orders WHERE shop = 1 AND id NOT IN (SELECT max(id) FROM iceberg.orders GROUP BY customer % 50) ORDER BY ts DESC, id LIMIT 20"
    rows, sent = answer(bare, kind, "", page)
    assert rows == answer(bare, "heap", "", page)[0] and sent < 200


def test_a_subquery_on_another_table_leaves_a_loop_its_index(bare):
    with trial(bare, "by_rows") as db:
        db.execute("CREATE VIEW kept AS SELECT * FROM orders WHERE id NOT IN (SELECT id FROM by_partitions.orders WHERE id < 200 AND shop = 5)")
        plan = explain(db, "DELETE FROM kept WHERE id IN (SELECT id FROM kept WHERE ts < '2020-06-01' ORDER BY id LIMIT 50)")
        assert not any("Engine Work" in node for node in nodes(plan))


@pytest.mark.parametrize(
    "preparation, report",
    [
        ("CREATE TABLE branches () INHERITS (shops); INSERT INTO branches VALUES (1, 'other')", f"SELECT s.id, s.name > '', count(*) {JOIN} GROUP BY s.id"),
        ("CREATE MATERIALIZED VIEW names AS TABLE shops WITH NO DATA", "SELECT count(*) FROM names JOIN orders ON shop = names.id WHERE false"),
        ("", "SELECT s::text, s IS NULL, count(*) FROM orders AS o LEFT JOIN shops AS s ON s.id = o.shop + 5 GROUP BY s.id"),
        ("ALTER TABLE shops DROP notes", f"SELECT s, s IS NOT NULL, count(*) {JOIN} GROUP BY s.id"),
    ],
    ids=["repeated_key", "unpopulated", "missing_row", "dropped_column"],
)
def test_other_tables_keep_their_meaning(bare, preparation, report):
    assert answer(bare, "iceberg", preparation, report)[0] == answer(bare, "heap", preparation, report)[0]


def test_a_report_in_with_survives_the_recheck_of_a_row(bare):
    statement = """WITH r AS (SELECT shop, count(*) AS c FROM iceberg.orders GROUP BY 1),
                        u AS (UPDATE counts SET n = n + c FROM r WHERE shop = id RETURNING n) INSERT INTO journal TABLE u"""
    with bare.connect() as db, bare.connect() as watcher:
        db.execute("CREATE TABLE counts AS SELECT 1 AS id, 0::bigint AS n; CREATE TABLE journal (n bigint)")
        with db.transaction():
            db.execute("UPDATE counts SET n = 1")
            waiting = Running(bare.connect(), statement)
            waits_for(watcher, waiting.pid, "transactionid")
        waiting.works()
        assert db.execute("TABLE journal").fetchall() == [(2001,)]


RECHECKED = {
    "update": f"UPDATE totals AS t SET total = total + amount FROM {SOURCE} WHERE r.id = t.id",
    "merge": f"MERGE INTO totals AS t USING {SOURCE} ON r.id = t.id WHEN MATCHED AND total < 2 THEN UPDATE SET total = total + amount",
    "delete": f"DELETE FROM totals AS t USING {SOURCE} WHERE r.id = t.id AND total < 2 AND amount > 1000000",
    "lock": f"WITH l AS (SELECT t.id, total + amount AS n FROM totals AS t JOIN {SOURCE} USING (id) FOR UPDATE OF t) INSERT INTO totals TABLE l",
    "expression": f"UPDATE totals SET total = total + 5 WHERE total = 2 OR id IN (SELECT s.id {JOIN} GROUP BY 1 HAVING sum(amount) > 1000000)",
}


@pytest.mark.slow(keep=["update", "expression"])
@pytest.mark.parametrize("name", RECHECKED)
def test_a_report_feeds_a_statement_whose_target_changes_meanwhile(bare, name):
    results = []
    for kind in "heap", *KINDS:
        with bare.connect() as db, bare.connect() as watcher, bare.connect() as writer:
            db.execute("CREATE TABLE totals AS SELECT id, 0::numeric AS total FROM shops")
            writer.execute(f"SET search_path = {kind}, public")
            with writer.transaction(force_rollback=True):
                assert engine_rows(writer, RECHECKED[name]) < 200, kind
            with db.transaction():
                db.execute("UPDATE totals SET total = id % 3")
                waiting = Running(writer, RECHECKED[name])
                waits_for(watcher, waiting.pid, "transactionid")
            waiting.works()
            results.append(sorted(db.execute("TABLE totals").fetchall()))
            db.execute("DROP TABLE totals")
    assert results == results[:1] * len(results)
