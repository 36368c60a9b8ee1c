#!/usr/bin/env python3
"""Runs twin scripts: every statement must do on a ColdFront relation what it does on a heap table.

    run.py [--mode decoupled|wal|real|tiered|rows|xmin|zero|heap|all] [--dir DIR] [--show] [FILE …]

The connection comes from PGHOST, PGPORT, PGUSER and PGDATABASE. The last line is `N passed, N failed, N skipped`.
"""

from __future__ import annotations

import argparse
import os
import sys
import threading
import time
import zlib
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from pathlib import Path

from psycopg.conninfo import make_conninfo

import indexing
import modes
import owning
from script import Script, ScriptError, Statement, parse
from session import Outcome, Session

import canaries  # isort: skip
import versions  # isort: skip

HERE = Path(__file__).resolve().parent
RUN_LOCK = 0x7477696E  # one run at a time per database
SAMPLED_MODES = ["decoupled", "wal", "tiered"]
SAMPLE_DIVISOR = 8
PRINTING = threading.Lock()


def say(line: str) -> None:
    """Whole, whoever else has something to say."""
    with PRINTING:
        print(line, flush=True)


class Mismatch(Exception):
    pass


class Unserializable(Mismatch):
    """Above READ COMMITTED, a background drain can cause this at any time. It counts only if it happens in each attempt."""


@dataclass
class Totals:
    passed: int = 0
    failed: int = 0
    skipped: int = 0
    statements: int = 0
    refused: int = 0
    used_indexes: int = 0
    indexes: str | None = None
    has_canaries: bool = False
    show: bool = False
    lists_refusals: bool = False
    failures: list[str] = field(default_factory=list)

    def add(self, other: Totals) -> None:
        self.passed += other.passed
        self.failed += other.failed
        self.skipped += other.skipped
        self.statements += other.statements
        self.refused += other.refused
        self.used_indexes += other.used_indexes
        self.failures += other.failures


class Side:
    """A mode's relation and the sessions a script has opened on it."""

    def __init__(self, mode: modes.Heap, timeout_s: float, has_canaries: bool = False):
        self.mode, self.timeout_s, self.has_canaries = mode, timeout_s, has_canaries
        self.admin = Session(conninfo("twin admin"), timeout_s)
        self.sessions: dict[int, Session] = {}

    def set_up(self, script: Script) -> None:
        self.mode.drop(self.admin, script)
        self.mode.create(self.admin, script)
        if self.has_canaries:
            owning.hand_over(self.mode, self.admin, script)
        for statement in script.load:
            outcome = self.session(1).run(statement)
            if outcome.error:
                raise Mismatch(f"{script.path}:{statement.line}: load fails on {self.mode.name}: {outcome.describe()}")
        self.mode.loaded(self.admin, script)

    def session(self, number: int) -> Session:
        if number not in self.sessions:
            options = f"-c search_path={self.mode.schema},public -c TimeZone=UTC" + f" -c role={owning.ROLE}" * self.has_canaries
            self.sessions[number] = Session(conninfo("twin", options=options), self.timeout_s)
        return self.sessions[number]

    def contents(self, script: Script) -> list[list]:
        """What is committed, as seen by nobody in particular."""
        tables = [self.admin.run(f"SELECT * FROM {self.mode.schema}.{table.name}") for table in script.tables]
        return [sorted(map(repr, outcome.rows or [])) + [outcome.error] for outcome in tables]

    def close(self) -> None:
        for session in self.sessions.values():
            session.close()
        self.admin.close()

    def tear_down(self, script: Script) -> None:
        for session in self.sessions.values():
            session.close()
        self.sessions.clear()
        self.admin.run("RESET ROLE")
        self.mode.drop(self.admin, script)


def conninfo(name: str, **options) -> str:
    return make_conninfo(os.environ.get("TWIN_DSN", ""), application_name=name, **options)


def run_script(script: Script, mode: modes.Heap, timeout_s: float, keep: bool, totals: Totals) -> None:
    heap, other = (Side(it, timeout_s, totals.has_canaries) for it in (modes.Heap(beside=mode), mode))
    try:
        heap.set_up(script)
        other.set_up(script)
        for side in (heap, other) if totals.indexes else ():
            indexing.create(side.mode, side.admin, script, totals.indexes == "copies")
        for statement in script.body:
            step(script, statement, heap, other, totals)
        final_state(script, heap, other)
        if totals.indexes:
            totals.used_indexes += indexing.count_used(mode, other.admin)
        if not keep:
            heap.tear_down(script)
            other.tear_down(script)
    finally:
        heap.close()
        other.close()


def step(script: Script, statement: Statement, heap: Side, other: Side, totals: Totals) -> None:
    totals.statements += 1
    mine, theirs = heap.session(statement.session), other.session(statement.session)
    if not statement.refuse_ok:
        expected, got = mine.run(statement), theirs.run(statement)
    else:
        before = other.contents(script)
        got = theirs.run(statement)
        if got.error in statement.refuse_ok:
            totals.refused += 1
            if totals.lists_refusals:
                say(f"refused {script.path.name}:{statement.line}: {got.describe()}")
            if other.contents(script) != before:
                raise Mismatch(report(script, statement, "refused, yet the relation changed", None, got, other))
            expected = mine.run(stand_in(got.error))  # the heap skips it too, in the same transaction state
            if expected.error == "25P02":  # an aborted transaction stays one
                return
        else:
            expected = mine.run(statement)
    if totals.show:
        say(f"{script.path.name}:{statement.line}: {statement.text}\n    " + got.describe().replace("\n", "\n    "))
    if not expected.same_as(got, statement.unordered):
        may_be_drain = got.error == "40001" and any("ISOLATION LEVEL" in it.text for it in script.body)
        raise (Unserializable if may_be_drain else Mismatch)(report(script, statement, "differs", expected, got, other))


def stand_in(code: str) -> str:
    return f"DO $$BEGIN RAISE EXCEPTION 'refused in the other mode' USING ERRCODE = '{code}'; END$$"


def final_state(script: Script, heap: Side, other: Side) -> None:
    """Whatever the script looked at, the committed rows have to be the same at its end."""
    for table in script.tables:
        statement = Statement(f"SELECT * FROM {table.name}", 0, session=0, unordered=True)
        expected, got = heap.session(0).run(statement), other.session(0).run(statement)
        if not expected.same_as(got, unordered=True):
            raise Mismatch(report(script, statement, "differs at the end of the file", expected, got, other))


def report(script: Script, statement: Statement, what: str, expected: Outcome | None, got: Outcome, other: Side) -> str:
    lines = [f"{script.path}:{statement.line or 'end'}: {what}", f"    {statement.text}"]
    if expected is not None:
        lines += ["  heap:", *("    " + line for line in expected.describe().splitlines())]
    lines += [f"  {other.mode.name}:", *("    " + line for line in got.describe().splitlines())]
    return "\n".join(lines)


def has_turn(path: Path, script: Script, mode: modes.Heap) -> bool:
    """Whether --once runs a script in this mode. The usual kinds of table get every script, and each other kind a sample."""
    if mode.name not in SAMPLED_MODES:
        return True
    return zlib.crc32(path.name.encode()) % SAMPLE_DIVISOR == SAMPLED_MODES.index(mode.name)


def missing_feature(error: Exception) -> str | None:
    """Names the feature of another PostgreSQL whose absence has caused an error."""
    if "cannot execute MERGE on relation" in str(error) and versions.major() < 17:
        return "17 for MERGE on a view"
    if '-x-icu" for encoding' in str(error) and not versions.has_icu():
        return "with ICU"
    return None


def run_file(path: Path, mode: modes.Heap, arguments: argparse.Namespace, totals: Totals, attempts: int = 3) -> None:
    started = time.monotonic()
    name = f"{path.name} [{mode.name}]"
    try:
        script = parse(path)
        if not mode.runs(script):
            say(f"----    {name}: not for this mode")
            return
        if arguments.once and not has_turn(path, script, mode):
            return
        run_script(script, mode, arguments.timeout, arguments.keep, totals)
    except modes.Refused as refused:
        totals.skipped += 1
        say(f"skipped {name}: {refused}")
    except (Mismatch, ScriptError, modes.SetUpError, ConnectionError) as error:
        if feature := missing_feature(error):
            totals.skipped += 1
            return say(f"skipped {name}: {versions.REASON} {feature}")
        if isinstance(error, Unserializable) and attempts > 1:
            say(f"again   {name}\n{error}")
            return run_file(path, mode, arguments, totals, attempts - 1)
        totals.failed += 1
        totals.failures.append(name)
        say(f"FAILED  {name}\n{error}")
    else:
        totals.passed += 1
        say(f"ok      {name} {time.monotonic() - started:.1f} s")


def run_mode(mode: modes.Heap, files: list[Path], arguments: argparse.Namespace) -> Totals:
    totals = Totals(show=arguments.show, lists_refusals=arguments.refusals, indexes=arguments.indexes, has_canaries=bool(arguments.canaries))
    for path in files:
        run_file(path, mode, arguments, totals)
    return totals


def arguments_of(argv: list[str]) -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--mode", default="all", choices=["all", *modes.MODES])
    parser.add_argument("--dir", type=Path, default=HERE)
    parser.add_argument("--timeout", type=float, default=120.0, help="seconds a statement may take (default 120)")
    parser.add_argument("--indexes", choices=["pages", "copies"], help="index each column, and read the rows from this source at first")
    parser.add_argument("--canaries", type=Path, metavar="LOG", help="run as an ordinary owner, and fail if this log shows its code with privileges")
    parser.add_argument("--once", action="store_true", help="run only a sample of the scripts, which their names decide, on tables from create_iceberg_table() and with tiering by partitions")
    parser.add_argument("--keep", action="store_true", help="leave the relations of the last file behind")
    parser.add_argument("--show", action="store_true", help="print what each statement gave")
    parser.add_argument("--refusals", action="store_true", help="print the statements that were refused where a script allows it")
    parser.add_argument("--sabotage", help="heap against a heap changed by this SQL; has to fail")
    parser.add_argument("files", nargs="*", type=Path)
    return parser.parse_args(argv)


def main(argv: list[str]) -> int:
    arguments = arguments_of(argv)
    files = arguments.files or sorted(arguments.dir.rglob("*.sql"))
    if not files:
        print(f"no *.sql in {arguments.dir}", file=sys.stderr)
        return 2
    if arguments.sabotage:
        chosen = [modes.Sabotaged(arguments.sabotage)]
    elif arguments.mode == "all":
        chosen = [make() for make in modes.ALL]
    else:
        chosen = [modes.MODES[arguments.mode]()]
    try:
        lock = Session(conninfo("twin run"), 600)
    except ConnectionError as error:
        sys.exit(f"{error}\nIs the stack up, and are its addresses set (. .local/env)?")
    lock.run(f"SELECT pg_advisory_lock({RUN_LOCK})")
    totals = Totals()
    if arguments.canaries:
        owning.prepare(lock)
        log_start = arguments.canaries.stat().st_size
    with ThreadPoolExecutor(len(chosen)) as pool:
        for of_mode in pool.map(lambda mode: run_mode(mode, files, arguments), chosen):
            totals.add(of_mode)
    lock.close()
    for found in canaries.reports(arguments.canaries, log_start) if arguments.canaries else ():
        totals.failed += 1
        say(f"FAILED  {found}")
    if totals.refused:
        say(f"{totals.refused} statements were refused where a script allows it")
    if arguments.indexes:
        say(f"{totals.used_indexes} indexes of cold rows were used")
    if totals.failures:
        say("failed: " + ", ".join(totals.failures))
    say(f"{totals.statements} statements compared")
    say(f"{totals.passed} passed, {totals.failed} failed, {totals.skipped} skipped")
    return 1 if totals.failed else 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
