"""What tests of running statements need: statements in the background, the engine's process, what is left in the lake."""

from __future__ import annotations

import os
import re
import threading
import time
from contextlib import contextmanager
from typing import Iterator

import psutil
import psycopg

import lake
from stack import Stack, StackError, patience as limit, wait_until

ENGINE = "coldfront-engine"


def columns(definition: str) -> list[dict]:
    """`"id bigint, v text"` as create_iceberg_table wants it."""
    return [dict(zip(("name", "type"), part.strip().split(" ", 1))) for part in re.split(r",(?![^(]*\))", definition)]


def create(db: psycopg.Connection, schema: str, table: str, definition: str, partition: list[str] | None = None) -> None:
    described = psycopg.types.json.Json(columns(definition))
    db.execute("SELECT coldfront.create_iceberg_table(%s, %s, %s::jsonb, %s)", [schema, table, described, partition])


def write_small_files(db: psycopg.Connection, schema: str, table: str) -> None:
    """Makes a large INSERT complete a data file after each row group, instead of after millions of rows."""
    db.execute("SELECT coldfront.raw_query(%s)", [f"ALTER TABLE ice.{schema}.{table} SET ('write.target-file-size-bytes' = '1048576')"])


def drop(stack: Stack, schema: str, table: str) -> None:
    """On a connection of its own, for tests that may have broken theirs."""
    with stack.connect() as db:
        db.execute("SET client_min_messages = warning; SET lock_timeout = '10min'")
        db.execute("SELECT coldfront.drop_iceberg_table(%s, %s, true)", [schema, table])


def insert_in_engine(schema: str, table: str, select: str) -> str:
    """SQL that inserts rows made inside the engine, quicker than sending them; `select` is the engine's SQL."""
    ref = f'"ice"."{schema}"."{table}"'
    return f"SELECT coldfront._exec_iceberg_with_claim('{ref}', $engine$INSERT INTO {ref} {select}$engine$)"


def fill(db: psycopg.Connection, schema: str, table: str, select: str) -> None:
    db.execute(insert_in_engine(schema, table, select))


class Running:
    """A statement on a connection of its own, running in the background."""

    def __init__(self, connection: psycopg.Connection, sql: str, run=None):
        self.connection, self.sql = connection, sql
        self.pid = connection.info.backend_pid
        self.began = time.monotonic()
        self.ended: float | None = None
        self.error: psycopg.Error | None = None
        self.value = None
        self._thread = threading.Thread(target=self._work, args=(run or _execute,), daemon=True)
        self._thread.start()

    def _work(self, run) -> None:
        try:
            self.value = run(self.connection, self.sql)
        except psycopg.Error as error:
            self.error = error
        self.ended = time.monotonic()

    @property
    def running(self) -> bool:
        return self._thread.is_alive()

    def join(self, timeout_s: float = 30.0) -> "Running":
        self._thread.join(limit(timeout_s))
        if self._thread.is_alive():
            raise TimeoutError(f"still running after {timeout_s:g} s: {self.sql}")
        return self

    def fails(self, *states: str, timeout_s: float = 30.0) -> psycopg.Error:
        """The error it ends with, which has one of these SQLSTATEs."""
        self.join(timeout_s)
        assert self.error is not None, f"it worked: {self.sql}"
        assert self.error.sqlstate in states, f"{self.error.sqlstate} is not in {states}: {describe(self.error)}"
        return self.error

    def works(self, timeout_s: float = 60.0):
        self.join(timeout_s)
        assert self.error is None, describe(self.error)
        return self.value


def _execute(connection: psycopg.Connection, sql: str) -> psycopg.Cursor:
    return connection.execute(sql)


def describe(error: psycopg.Error) -> str:
    found = error.diag
    return f"{error.sqlstate}: {found.message_primary or error} / {found.message_detail} / {found.message_hint}"


def fails(db: psycopg.Connection, sql: str, *states: str, params=None) -> psycopg.Error:
    """Runs a statement that has to fail with one of these SQLSTATEs."""
    try:
        db.execute(sql, params)
    except psycopg.Error as error:
        assert error.sqlstate in states, f"{error.sqlstate} is not in {states}: {describe(error)}"
        return error
    raise AssertionError(f"it worked: {sql}")


def waits_for(watcher: psycopg.Connection, pid: int, kind: str | tuple[str, ...] = "Extension", timeout_s: float = 30.0) -> None:
    """Waits until a backend waits for the engine, or else for a given wait event or type of event, such as "SyncRep" or "Lock"."""
    kinds = [kind] if isinstance(kind, str) else list(kind)
    sql = "SELECT state = 'active' AND ARRAY[wait_event_type, wait_event] && %s::text[] FROM pg_stat_activity WHERE pid = %s"

    def is_waiting():
        # A watcher in a transaction would otherwise keep seeing its first result.
        watcher.execute("SELECT pg_stat_clear_snapshot()")
        return (watcher.execute(sql, [kinds, pid]).fetchone() or [None])[0]

    wait_until(f"backend {pid} to wait for {kind}", is_waiting, timeout_s)


@contextmanager
def within(seconds: float, what: str) -> Iterator[None]:
    began = time.monotonic()
    yield
    in_time(time.monotonic() - began, seconds, what)


def in_time(took: float, seconds: float, what: str) -> None:
    if took >= limit(seconds):
        raise TimeoutError(f"{what} took {took:.2f} s, more than {seconds:g} s (load {os.getloadavg()[0]:.1f})")


def postmaster(stack: Stack) -> psutil.Process:
    process = stack.pg.daemon.process()
    assert process is not None, "PostgreSQL does not run"
    return process


def engine(stack: Stack) -> psutil.Process | None:
    """The engine of this stack, if it runs."""
    return engine_of(postmaster(stack))


def engine_of(server: psutil.Process) -> psutil.Process | None:
    """The engine that a server runs."""
    for child in server.children(recursive=True):
        try:
            if child.name() == ENGINE and child.status() != psutil.STATUS_ZOMBIE:
                return child
        except psutil.NoSuchProcess:
            continue
    return None


def is_gone(process: psutil.Process, parent: int | None = None) -> bool:
    """It has ended. A zombie counts as ended unless it is left to `parent`, who should have reaped it."""
    try:
        return not process.is_running() or (process.status() == psutil.STATUS_ZOMBIE and process.ppid() != parent)
    except psutil.NoSuchProcess:
        return True


def engines_of(stack: Stack) -> list[psutil.Process]:
    """Every engine that works in this stack's data directory, also orphans and zombies of its server."""
    found = []
    for process in psutil.process_iter(["name"]):
        try:
            if process.info["name"] == ENGINE and process.cwd() == str(stack.pg.data):
                found.append(process)
        except psutil.Error:
            continue
    return found


def wait_for_engine(stack: Stack, timeout_s: float = 15.0) -> psutil.Process:
    return wait_until("the engine to run", lambda: engine(stack), timeout_s, stack.pg.log)


def kill_engine(stack: Stack) -> float:
    """kill -9; returns when the process has ended."""
    process = wait_for_engine(stack)
    process.kill()
    at = time.monotonic()
    wait_until(f"engine {process.pid} to end", lambda: is_gone(process))
    return at


def kill_drain(stack: Stack) -> bool:
    """kill -9 of the process that drains, if there is one. The server starts anew by itself."""
    for child in postmaster(stack).children():
        if "".join(child.cmdline()).startswith("postgres: coldfront drain "):
            child.kill()
            return True
    return False


def left_over(stack: Stack) -> list[str]:
    """Objects and begun uploads that no table refers to."""
    env = stack.environment()
    return sorted(lake.orphans(env)) + [f"upload {key}" for key in lake.uploads(env)]


def nothing_staged(stack: Stack, known: list[str] | tuple = (), timeout_s: float = 10.0) -> None:
    """Nothing lies in the lake that no table refers to, but for what was `known` to; clearing away may take a moment."""
    left: set[str] = set()

    def gone() -> bool:
        nonlocal left
        left = set(left_over(stack)) - set(known)
        return not left

    try:
        wait_until("staged objects to go", gone, timeout_s)
    except StackError:
        raise AssertionError(f"{len(left)} staged objects stay: {sorted(left)[:10]}") from None


def new_objects(stack: Stack, known: dict[str, int], suffix: str = ".parquet") -> list[str]:
    """Objects that came since the listing `known`."""
    return [key for key in lake.objects("", stack.environment()) if key not in known and key.endswith(suffix)]


def is_one_engine_query(plan: str) -> bool:
    """Whether the only scans of a plan are one pushed-down query, and the InitPlans of the heap rows that it sends."""
    without_inputs = re.sub(r"^( *)InitPlan.*(\n\1 .*)*", "", plan, flags=re.MULTILINE)
    return re.findall(r"Engine Work: (\w+)", plan) == ["query"] and re.findall(r"\w+ Scan", without_inputs) == ["Cold Scan"]
