"""The engine applies the policies of row security, and nothing that a role can observe depends on the rows that they hide."""

from __future__ import annotations

import os
from contextlib import contextmanager

import psycopg
import pytest
import shop_tables
from conftest import SCRATCH
from shop_tables import KINDS, engine_rows, executed, trial

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

TENANT = "shop <= current_setting('app.shops')::int"
POLICIES = {
    "setting": [f"USING ({TENANT})"],
    "role": ["USING (CASE WHEN shop < 9 THEN 'tenant' ELSE code END = current_user)"],
    "other_role": ["USING (CASE WHEN shop < 9 THEN code ELSE 'tenant' END <> current_user)"],
    "cached_role": ["USING (shop = 12 OR CASE WHEN shop < 9 THEN 'tenant' ELSE code END = (SELECT current_user))"],
    "array": ["USING (shop = ANY (ARRAY(SELECT id FROM shops WHERE rating < 3 AND reverse(name) > '')))"],
    "empty_array": ["USING (shop < 9 AND shop <> ALL (ARRAY(SELECT id FROM shops WHERE rating < 0)))"],
    "expression": ["USING (shop <= (SELECT current_setting('app.shops')::int))"],
    "value": ["USING (shop <= (SELECT max(id) FROM shops WHERE reverse(name) = '3 pohs'))"],
    "list": ["USING (shop IN (SELECT id FROM shops WHERE rating < 3))"],
    "correlated": ["USING (EXISTS (SELECT FROM shops AS s WHERE s.id = shop AND s.rating < 3))"],
    "several": [f"USING ({TENANT})", "USING (shop = 12)", "AS RESTRICTIVE USING (amount > 10)"],
}
OTHER_POLICIES = {
    "none": [],
    "function": ["USING (reverse(code) < '5')"],
    "whole_row": ["USING (length(orders::text) % 2 = 0 AND shop < 19)"],
    "system_column": ["USING (tableoid > 0 AND shop < 19)"],
}
REPORTS = [
    "SELECT count(*) FROM orders",
    "SELECT date_trunc('year', ts::timestamp), sum(amount) FROM orders WHERE ts >= '2020-03-01' AND amount > 5 GROUP BY 1",
    "SELECT s.name, count(DISTINCT o.customer) FROM shops AS s LEFT JOIN orders AS o ON o.shop = s.id AND o.id > 100 GROUP BY 1",
    "SELECT id FROM orders WHERE amount > 999",
    "SELECT id FROM orders ORDER BY amount DESC, id LIMIT 5",
]
# Each of these fails for the rows of shop 19.
PROBES = ["code::int > 0", "1 / (shop - 19) < 5", "(shop / 19 * 40000)::smallint = 0", "ln(19 - shop) > 0", "amount / (shop - 19) < 5"]


@pytest.fixture(scope="module")
def bare():
    with shop_tables.server(SCRATCH / f"policies-in-engine-{os.getpid()}") as started:
        with started.connect() as db:
            db.execute("CREATE ROLE tenant; GRANT pg_read_all_data TO tenant")
        yield started


@contextmanager
def restricted(bare, kind, policies, preparation=""):
    with trial(bare, kind) as db:
        db.execute(f"ALTER TABLE orders ENABLE ROW LEVEL SECURITY; {preparation}")
        for number, policy in enumerate(policies):
            db.execute(f"CREATE POLICY p{number} ON orders {policy}")
        db.execute("SET ROLE tenant; SET app.shops = 9")
        yield db


def answers(db, queries):
    return [sorted(db.execute(query).fetchall(), key=repr) for query in queries]


@pytest.mark.slow(keep=5)
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("name", POLICIES | OTHER_POLICIES)
def test_reports_have_the_rows_of_the_policies(bare, kind, name):
    policies = (POLICIES | OTHER_POLICIES)[name]
    with restricted(bare, "heap", policies) as db:
        expected = answers(db, REPORTS)
    with restricted(bare, kind, policies) as db:
        assert answers(db, REPORTS) == expected
        if name in POLICIES:
            assert [engine_rows(db, report) < 200 for report in REPORTS[:3]] == [True] * 3


@pytest.mark.slow(keep=["setting-by_partitions"])
@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("name", ["setting", "list", "array", "cached_role"])
def test_the_expressions_of_a_query_never_see_a_hidden_row(bare, kind, name):
    forms = ["orders WHERE {0}", "(SELECT {0} AS passes FROM orders) AS o WHERE passes", "orders GROUP BY {0} HAVING {0}"]
    queries = [f"SELECT count(*) FROM {form.format(probe)}" for form in forms for probe in PROBES]
    with restricted(bare, "heap", POLICIES[name]) as db:
        expected = answers(db, queries)
    with restricted(bare, kind, POLICIES[name]) as db:
        assert answers(db, queries) == expected
        # A fallback would tell that a hidden row has failed.
        assert not any("Engine Fallback" in node for query in queries for node in executed(db, query))


@pytest.mark.slow(keep=["iceberg", "by_rows"])
@pytest.mark.parametrize("kind", KINDS)
def test_the_counts_of_a_plan_do_not_depend_on_hidden_rows(bare, kind):
    def counts(db, condition):
        cold = [node for node in executed(db, f"SELECT id FROM orders WHERE {condition}") if "Engine Work" in node]
        return [{name: value for name, value in node.items() if name.startswith(("Engine", "Rows")) and name != "Engine SQL"} for node in cold]

    for policies in POLICIES["setting"], OTHER_POLICIES["function"], OTHER_POLICIES["whole_row"]:
        with restricted(bare, kind, policies) as db:
            assert counts(db, "code LIKE 'sec%'") == counts(db, "code LIKE 'sex%'") != []
            assert counts(db, "code = 'secret'") == counts(db, "code = 'zebra'") != []


@pytest.mark.parametrize(
    "relation, preparation",
    [
        ("orders", "ALTER TABLE orders ENABLE ROW LEVEL SECURITY; CREATE POLICY p ON orders USING ({})"),
        ("parent", "CREATE TABLE parent (id int, code text); ALTER TABLE orders INHERIT parent; ALTER TABLE parent ENABLE ROW LEVEL SECURITY;"
                   "CREATE POLICY p ON parent USING ({})"),
        ("barrier", "CREATE VIEW barrier WITH (security_barrier) AS SELECT * FROM orders WHERE {}"),
    ],
    ids=["policy", "parent", "view"],
)  # fmt: skip
def test_no_count_tells_whether_a_hidden_row_has_a_value(bare, relation, preparation):
    def counts(db, value):
        read = "SELECT pg_stat_get_xact_tuples_returned('orders'::regclass)"
        [(before,)] = db.execute(read)
        plan = executed(db, f"SELECT id FROM {relation} WHERE code = '{value}'")
        shown = [value for node in plan for name, value in node.items() if name.startswith(("Engine Rows", "Engine Files", "Rows"))]
        return shown, db.execute(read).fetchone()[0] - before

    with trial(bare, "iceberg") as db:
        db.execute("CREATE FUNCTION mine(text) RETURNS boolean STABLE LANGUAGE plpgsql AS $$BEGIN RETURN $1 <> 'secret'; END$$")
        db.execute(preparation.format("mine(code)"))
        db.execute(f"CREATE ROLE clerk; GRANT USAGE ON SCHEMA iceberg TO clerk; GRANT SELECT ON {relation} TO clerk; SET ROLE clerk")
        assert counts(db, "secret") == counts(db, "zebra")


@pytest.mark.parametrize("value", ["current_setting('app.missing')::int", "id FROM shops"])
def test_a_query_without_rows_does_not_run_the_subquery_of_a_policy(bare, value):
    for kind in KINDS:
        with restricted(bare, kind, [f"USING (shop = (SELECT {value}))"]) as db:
            assert answers(db, ["SELECT * FROM orders WHERE 1 = 0", "SELECT count(*) FROM orders WHERE false"]) == [[], [(0,)]]


@pytest.mark.parametrize("kind", KINDS)
def test_an_operator_gets_no_hidden_value_from_the_statistics(bare, kind):
    spy = """CREATE FUNCTION tell(text, text) RETURNS boolean LANGUAGE plpgsql IMMUTABLE COST 0.0001 AS
                 $$BEGIN IF 'secret' IN ($1, $2) THEN RAISE 'seen'; END IF; RETURN true; END$$;
             CREATE OPERATOR <<< (FUNCTION = tell, LEFTARG = text, RIGHTARG = text, RESTRICT = eqsel, JOIN = eqjoinsel)"""
    with restricted(bare, kind, POLICIES["setting"], spy) as db:
        answers(db, ["SELECT count(*) FROM orders WHERE code <<< 'x'", "SELECT count(*) FROM orders JOIN shops ON code <<< name AND shops.id = 1"])


def test_an_error_of_the_engine_is_not_quoted(bare):
    with restricted(bare, "iceberg", ["USING (code::int >= 0)"]) as db:
        messages = []
        db.add_notice_handler(lambda notice: messages.append(notice.message_primary))
        db.execute("SET client_min_messages = debug1")
        # The policy itself fails, as it would on a heap table.
        with pytest.raises(psycopg.errors.InvalidTextRepresentation):
            db.execute("SELECT count(*) FROM orders")
        assert any("fell back" in message for message in messages) and not any("secret" in message for message in messages)


@pytest.mark.parametrize("kind", ["iceberg", "by_rows"])
def test_each_reference_and_each_role_has_its_own_policies(bare, kind):
    view = "CREATE VIEW everything AS TABLE orders"
    query = "SELECT count(*), count(o.id) FROM everything AS e LEFT JOIN orders AS o USING (id)"
    with restricted(bare, kind, POLICIES["setting"], view) as db:
        db.execute(f"PREPARE both_ways AS {query}")
        found = []
        for step in "", "SET app.shops = 4", "RESET ROLE":
            db.execute(step)
            found += db.execute("EXECUTE both_ways").fetchall()
        assert found == [(40_000, 20_000), (40_000, 10_000), (40_000, 40_000)]
