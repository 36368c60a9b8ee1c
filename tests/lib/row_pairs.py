"""Runs pairs of statements in two sessions, on a heap table and on cold rows of a real table, and compares the waits, rows,
errors and trigger calls.

    row_pairs.py [--part changes|joins] [--every N]

In the 2,048 cases of this file, both statements change or lock the same table. In those of join_pairs.py, the waiting statement
also joins a table of each kind. `--every` runs every Nth case.
"""

from __future__ import annotations

import argparse
import itertools
import os
import sys
from collections.abc import Iterator

import join_pairs
import psycopg
from bare import Bare
from overlap import overlap, run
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


def play(sessions: list[psycopg.Connection], method: str, case: tuple) -> tuple:
    (admin, first, second), (has_before, level, earlier, later, end) = sessions, case
    path = f"SET search_path = pairs_{method}_{has_before}"
    admin.execute(f"{path}; DELETE FROM t; INSERT INTO t VALUES (1, 10), (2, 20), (3, 30); DELETE FROM log")
    if method == "iceberg":
        admin.execute("SELECT coldfront.drain('t')")
    for session in first, second:
        run(session, path)
        run(session, f"BEGIN ISOLATION LEVEL {level}; SELECT 1")
    has_waited, results = overlap(sessions, earlier, later, end)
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
    parser.add_argument("--part", choices=["changes", "joins"], help="by default, both parts run")
    parser.add_argument("--every", type=int, default=1)
    arguments = parser.parse_args()
    joins, cases, failed = join_pairs.CASES[:: arguments.every], 0, 0
    os.umask(0o022)
    settings = {"fsync": "off", "jit": "off", "autovacuum": "off", "coldfront.drain_ms": "1h", "coldfront.auto_maintenance": "off"}
    with Bare(LOCAL / "tests" / f"pairs-{os.getpid()}", **settings) as bare:
        parts = {"changes": (CASES[:: arguments.every], differences(bare, arguments.every)), "joins": (joins, join_pairs.differences(bare, joins))}
        for name in [arguments.part] if arguments.part else parts:
            played, found = parts[name]
            cases += len(played)
            for difference in found:
                failed += 1
                print(difference, flush=True)
    print(f"{cases - failed} passed, {failed} failed")
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
