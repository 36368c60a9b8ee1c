"""Runs pairs of statements in two sessions, on a heap table and on cold rows of a real table, and compares the waits, rows,
errors and trigger calls.

    row_pairs.py [--every N]        runs every Nth of the 2,048 cases
"""

from __future__ import annotations

import argparse
import itertools
import os
import sys
from collections.abc import Iterator

import psycopg
from bare import Bare
from psycopg import pq
from stack import LOCAL

STATEMENTS = (
    "UPDATE t SET v = v + 1 WHERE id = 1 RETURNING *",
    "UPDATE t SET v = v * 2 WHERE v = 10 RETURNING *",
    "UPDATE t SET id = 7 WHERE id = 1",
    "UPDATE t SET id = 1 WHERE id = 2",
    "UPDATE t SET v = t.v + u.v FROM t AS u WHERE t.id = 1 AND u.id = 3 RETURNING *",
    "DELETE FROM t WHERE id = 1 RETURNING *",
    "INSERT INTO t VALUES (1, 5)",
    "INSERT INTO t VALUES (1, 5) ON CONFLICT DO NOTHING",
    "INSERT INTO t VALUES (1, 5), (7, 5) ON CONFLICT (id) DO UPDATE SET v = t.v + excluded.v RETURNING *",
    "MERGE INTO t USING (VALUES (1)) AS s (id) ON t.id = s.id WHEN MATCHED AND v > 10 THEN DELETE"
    " WHEN MATCHED THEN UPDATE SET v = v + 3 WHEN NOT MATCHED THEN INSERT VALUES (1, 0)",
    "SELECT * FROM t WHERE id = 1 FOR UPDATE",
    "SELECT * FROM t WHERE id = 1 FOR SHARE NOWAIT",
    "SELECT * FROM t ORDER BY id LIMIT 1 FOR UPDATE SKIP LOCKED",
    "INSERT INTO child VALUES (1)",
    "UPDATE t SET v = 0 WHERE id = 1; DELETE FROM t WHERE id = 1",
    "INSERT INTO child VALUES (1); UPDATE t SET v = v + 1 WHERE id = 1",
)
CASES = list(itertools.product((False, True), ("READ COMMITTED", "REPEATABLE READ"), STATEMENTS, STATEMENTS, ("COMMIT", "ROLLBACK")))
SET_UP = """
CREATE SCHEMA {schema}; SET search_path = {schema};
CREATE TABLE t (id integer PRIMARY KEY, v integer) USING {method};
CREATE TABLE child (id integer REFERENCES t ON DELETE CASCADE); CREATE TABLE log (entry text);
CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql
    AS $$ BEGIN INSERT INTO log VALUES (concat(TG_WHEN, TG_OP, OLD, NEW)); RETURN coalesce(NEW, OLD); END $$;
CREATE TRIGGER after AFTER INSERT OR UPDATE OR DELETE ON t FOR EACH ROW EXECUTE FUNCTION note();
"""
BEFORE = "CREATE TRIGGER before BEFORE INSERT OR UPDATE OR DELETE ON t FOR EACH ROW EXECUTE FUNCTION note()"


def outcome(result: pq.abc.PGresult) -> object:
    rows = sorted([result.get_value(row, column) for column in range(result.nfields)] for row in range(result.ntuples))
    return result.error_field(pq.DiagnosticField.SQLSTATE) or (result.command_status, rows)


def run(db: psycopg.Connection, sql: str) -> object:
    return outcome(db.pgconn.exec_(sql.encode()))


def play(sessions: list[psycopg.Connection], method: str, case: tuple) -> tuple:
    (admin, first, second), (has_before, level, earlier, later, end) = sessions, case
    path = f"SET search_path = pairs_{method}_{has_before}"
    admin.execute(f"{path}; DELETE FROM t; INSERT INTO t VALUES (1, 10), (2, 20), (3, 30); DELETE FROM log")
    if method == "iceberg":
        admin.execute("SELECT coldfront.drain('t')")
    for session in first, second:
        run(session, path)
        run(session, f"BEGIN ISOLATION LEVEL {level}; SELECT 1")
    results, has_waited = [run(first, earlier)], False
    second.pgconn.send_query(later.encode())
    while not has_waited:
        second.pgconn.consume_input()
        while not second.pgconn.is_busy() and (result := second.pgconn.get_result()):
            results.append(outcome(result))
        if not second.pgconn.is_busy():
            break
        has_waited = admin.execute("SELECT pg_blocking_pids(%s) <> '{}'", [second.info.backend_pid]).fetchone() == (True,)
    run(first, end)
    results += map(outcome, iter(second.pgconn.get_result, None))
    return has_waited, results, run(second, "COMMIT"), [run(admin, f"TABLE {table}") for table in ("t", "child", "log")]


def differences(bare: Bare, every: int) -> Iterator[str]:
    with bare.connect() as admin, bare.connect() as first, bare.connect() as second:
        for method, has_before in itertools.product(("heap", "iceberg"), (False, True)):
            admin.execute(SET_UP.format(schema=f"pairs_{method}_{has_before}", method=method) + BEFORE * has_before)
        for number, case in enumerate(CASES[::every]):
            expected, found = (play([admin, first, second], method, case) for method in ("heap", "iceberg"))
            if expected != found:
                yield f"{case}\n  heap:    {expected}\n  iceberg: {found}"
            if number % 50 == 49:
                # Each case leaves a data file and a snapshot.
                admin.execute("TRUNCATE t CASCADE")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--every", type=int, default=1)
    every, failed = parser.parse_args().every, 0
    os.umask(0o022)
    with Bare(LOCAL / "tests" / f"pairs-{os.getpid()}", fsync="off", **{"coldfront.drain_ms": "1h", "coldfront.auto_maintenance": "off"}) as bare:
        for difference in differences(bare, every):
            failed += 1
            print(difference, flush=True)
    print(f"{len(CASES[::every]) - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
