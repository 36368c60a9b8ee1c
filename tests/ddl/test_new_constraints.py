"""ALTER TABLE verifies new NOT NULL and CHECK constraints without fetching the cold rows that satisfy them."""

import os

import orders
import psycopg
import pytest
from conftest import SCRATCH
from orders import ROWS, TIERED

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
FORMS = [*TIERED, "iceberg"]


@pytest.fixture(scope="module")
def shop():
    with orders.Shop(SCRATCH / f"new-constraints-{os.getpid()}") as shop:
        for form in "heap", *FORMS:
            orders.create(shop, form)
            with shop.connect() as db:
                db.execute(f"ALTER TABLE {form}.orders OWNER TO shop; ALTER TABLE IF EXISTS {form}.new OWNER TO shop")
                db.execute(f"GRANT CREATE ON SCHEMA {form} TO shop")
        yield shop


def alter(shop, form: str, command: str, before: str = "") -> tuple[str | None, int]:
    """Returns the SQLSTATE of a change that is rolled back, and the rows that the engine has sent for it."""
    with shop.session(form) as db, db.transaction(force_rollback=True):
        db.execute(before)
        sqlstate = None
        with shop.counting() as work:
            try:
                db.execute(f"ALTER TABLE orders {command}")
            except psycopg.Error as error:
                sqlstate = error.sqlstate
        return sqlstate, work.rows


@pytest.mark.slow(keep=15)
@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize(
    ("command", "sqlstate"),
    [
        ("ALTER customer SET NOT NULL", None),
        ("ALTER customer SET NOT NULL, ALTER token SET NOT NULL, ALTER note SET DEFAULT ''", None),
        ("ALTER customer SET NOT NULL, ALTER invoice SET NOT NULL", "23502"),
        ("ADD CHECK (invoice > 0)", None),
        ("ADD CHECK (invoice <> 77)", "23514"),
        ("ADD CHECK (id > -1 AND id < 10::numeric::bigint * 100000)", None),
        ("ALTER customer SET NOT NULL, ADD CHECK (id <> 77)", "23514"),
        ("ADD CHECK (id <> 77) NOT VALID, ALTER customer SET NOT NULL", None),
        ("ADD rank int NOT NULL DEFAULT 3 CHECK (rank > 0)", None),
        ("ADD rank int DEFAULT 77 CHECK (rank <> id)", "23514"),
    ],
)
def test_only_violations_are_fetched(shop, form, command, sqlstate):
    assert alter(shop, "heap", command)[0] == sqlstate
    found, rows = alter(shop, form, command)
    assert (found, rows < 20) == (sqlstate, True)


@pytest.mark.slow(keep=12)
@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize(
    ("before", "command", "sqlstate"),
    [
        ("DELETE FROM orders WHERE invoice IS NULL AND id > 9000", "ALTER invoice SET NOT NULL", "23502"),
        ("DELETE FROM orders WHERE invoice IS NULL", "ALTER invoice SET NOT NULL", None),
        ("UPDATE orders SET customer = NULL WHERE id = 77", "ALTER customer SET NOT NULL", "23502"),
        ("ALTER TABLE orders ADD CHECK (id <> 77) NOT VALID", "ADD CHECK (id <> 77), ALTER customer SET NOT NULL", "23514"),
        ("", "ADD CHECK (1 / (id - 77) < 2)", "22012"),
        ("CREATE FUNCTION is_fine(bigint) RETURNS bool IMMUTABLE RETURN $1 <> 77", "ALTER customer SET NOT NULL, ADD CHECK (is_fine(id))", "23514"),
        ("", "ALTER customer SET NOT NULL, ADD CHECK (tableoid <> 0 AND id <> 77)", "23514"),
        ("DELETE FROM orders WHERE id > 9000", "ALTER customer SET NOT NULL, ADD rank int NOT NULL", "23502"),
        ("DELETE FROM customers WHERE id = 3", "ALTER customer SET NOT NULL, ADD FOREIGN KEY (customer) REFERENCES customers", "23503"),
    ],
)
def test_a_violation_in_a_cold_row_is_found(shop, form, before, command, sqlstate):
    assert alter(shop, form, command, before)[0] == alter(shop, "heap", command, before)[0] == sqlstate


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize(
    ("command", "sqlstate"),
    [
        ("ADD CHECK (1 / (id - 77) + id + id > 0 OR id = 77)", "22012"),
        ("ADD CHECK (id + id + id + id + id = 385 OR 1 / (id - 77) < 2)", None),
        ("ADD rank int DEFAULT 0 CHECK (id > 0 OR 1 / rank > 0)", None),
    ],
)
def test_a_constraint_is_evaluated_in_the_order_of_its_text(shop, form, command, sqlstate):
    assert alter(shop, form, command)[0] == alter(shop, "heap", command)[0] == sqlstate


@pytest.mark.parametrize("form", FORMS)
@pytest.mark.parametrize("command", ["DROP CONSTRAINT fine, ADD CONSTRAINT fine", "ADD CONSTRAINT again"])
def test_the_same_expression_is_verified_again(shop, form, command):
    function = "CREATE OR REPLACE FUNCTION is_fine(bigint) RETURNS bool IMMUTABLE LANGUAGE plpgsql AS 'BEGIN RETURN $1 <> {}; END'"
    before = f"{function.format(-1)}; ALTER TABLE orders ADD CONSTRAINT fine CHECK (is_fine(id)); {function.format(77)}"
    command += " CHECK (is_fine(id)), ALTER customer SET NOT NULL"
    assert alter(shop, form, command, before)[0] == alter(shop, "heap", command, before)[0] == "23514"


@pytest.mark.postgres(18, "NOT NULL constraints that are not valid")
@pytest.mark.parametrize("form", FORMS)
def test_a_constraint_that_was_not_valid_is_verified(shop, form):
    before = "DELETE FROM orders WHERE invoice IS NULL AND id > 9000; ALTER TABLE orders ADD NOT NULL invoice NOT VALID"
    assert alter(shop, form, "ALTER invoice SET NOT NULL, ALTER customer SET NOT NULL", before)[0] == "23502"


@pytest.mark.parametrize("form", ["by_rows", "iceberg"])
def test_a_rewrite_and_an_event_trigger_get_all_rows(shop, form):
    copy = f"/tmp/coldfront-new-constraints-{os.getpid()}"
    with shop.session(form, role="none") as db, db.transaction(force_rollback=True):
        db.execute("ALTER TABLE orders ADD luck float8 NOT NULL DEFAULT random(), ALTER customer SET NOT NULL")
        db.execute(f"""CREATE FUNCTION export() RETURNS event_trigger LANGUAGE plpgsql AS $$BEGIN COPY orders TO '{copy}'; END$$;
                       CREATE EVENT TRIGGER export ON ddl_command_end EXECUTE FUNCTION export()""")
        db.execute("ALTER TABLE orders ALTER token SET NOT NULL")
    with open(copy) as lines:
        os.unlink(copy)
        assert len(lines.readlines()) == ROWS
