"""Follows the hints and remedies about the tables of `every_table.py`, and compares what they leave with the heap twins."""

from __future__ import annotations

import psycopg
from every_table import CALL, HOT, LEFT, TIERED
from probe import describe, fails
from stack import Postgres
from stored import change, differences

ALL = {1, 3, 4} | HOT
DROP = "DROP TABLE {table}"
PURGE = "SELECT coldfront.drop_iceberg_table('public', '{table}', true)"
KEEP = "SELECT coldfront.drop_iceberg_table('public', '{table}', false)"
UNTIER = "CALL coldfront.untier_table('{table}')"
SALVAGE = "SELECT coldfront.salvage_table('public', '{part}')"
RELEASE = "SELECT coldfront.release_iceberg_table('public', '{part}')"


def session(server: Postgres) -> psycopg.Connection:
    return server.connect(options="-c role=keeper")


def parts(db: psycopg.Connection, table: str = r"\w+") -> list[str]:
    return [name for (name,) in db.execute("SELECT table_name FROM coldfront.tiered_views WHERE table_name ~ %s ORDER BY 1", [f"^{table}(_[ab])?$"])]


def errors(db: psycopg.Connection) -> list[tuple[str, str]]:
    return db.execute(
        "SELECT problem, remedy FROM coldfront.check('1 min') WHERE part IN ('tables', 'files', 'restore', 'warehouse') AND severity = 'error'"
    ).fetchall()


def follow(db: psycopg.Connection, statement: str) -> str:
    """Runs a statement, and then the first call in the hint of each error. Returns the statement that has succeeded."""
    tried = []
    while statement not in tried:
        tried.append(statement)
        try:
            if db.info.transaction_status == psycopg.pq.TransactionStatus.IDLE:
                db.execute(statement)
            else:
                with db.transaction():
                    db.execute(statement)
            return statement
        except psycopg.Error as error:
            call = CALL.search(error.diag.message_hint or "")
            assert call, f"{tried} ends without a call: {describe(error)}"
            statement = call[0]
            assert "true" not in statement, f"{tried} leads to a purge"
    raise AssertionError(f"the hints form a circle: {tried}")


def assert_left(db: psycopg.Connection, table: str, ids: set[int]) -> None:
    """The table, if it still exists, and the tables that were set aside have exactly these rows of the twin."""
    found = db.execute("SELECT relname FROM pg_class WHERE relname ~ %s AND relkind IN ('r', 'p', 'v')", [f"^{table}(_undrained)?$"]).fetchall()
    rows = [row for (name,) in found for row in db.execute(f"TABLE {name}")]
    assert sorted(rows) == db.execute(f"SELECT * FROM {table}_was WHERE id = ANY (%s::int[]) ORDER BY id", [list(ids)]).fetchall()


def take_route(db: psycopg.Connection, table: str, route: str) -> None:
    for part in parts(db, table):
        if part in parts(db, table):
            last = follow(db, route.format(table=table, part=part))
    if last.startswith("DROP"):
        assert_left(db, table, set())
    elif "true" in last:
        # A purge discards undrained changes, but in a table that is tiered by rows, an updated row is a hot one.
        assert_left(db, table, set() if table not in TIERED else HOT if table == "by_partitions" else LEFT[table])
    else:
        assert_left(db, table, ALL if "untier" in last or "salvage" in last else LEFT[table])
    assert "salvage" in last or parts(db, table) == []


def try_routes(db: psycopg.Connection, table: str, *routes: str) -> None:
    for route in routes:
        if route != UNTIER or table in TIERED:
            with db.transaction(force_rollback=True):
                take_route(db, table, route)


def assert_is_ordinary(db: psycopg.Connection, table: str) -> None:
    kinds = """SELECT DISTINCT amname, to_jsonb(c) ->> 'reloptions' FROM coldfront._leaf_tables(%s) AS t
               JOIN pg_class AS c ON c.oid = t JOIN pg_am AS m ON m.oid = relam"""
    assert db.execute(kinds, [table]).fetchall() == [("heap", None)]
    db.execute(f"DELETE FROM {table}_was WHERE id NOT IN (SELECT id FROM {table})")
    change(db, table, "UPDATE {} SET v = v || '+'", "DELETE FROM {} WHERE id = 12", "INSERT INTO {} VALUES (2, current_date, 'again')")
    fails(db, f"INSERT INTO {table} SELECT * FROM {table} WHERE id = 11", "23505")
    assert differences(db, table) == []
