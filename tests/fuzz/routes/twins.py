"""Runs the same statements on a schema of heap tables and on a schema of cold tables, and compares the outcomes."""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass, field, replace

from bare import Bare
from psycopg import pq
from table_kinds import Table

from routes.statements import Step
from routes.terms import NAMES

CONNECTION_LOST, REFUSED, TIMED_OUT = "08006", "0A000", "57014"
# If different rows violate a key, a policy or a check option, the first one decides the error.
ROW_ERRORS = {"23505", "42501", "44000"}
# A statement that takes this long on a few rows counts as a difference.
OPTIONS = "-c client_min_messages=error -c statement_timeout=120s"


@dataclass
class Outcome:
    tag: str = ""
    rows: list[tuple] = field(default_factory=list)
    state: str | None = None
    message: str = ""

    def agrees(self, other: Outcome, is_ordered: bool) -> bool:
        if self.state or other.state:
            return self.state == other.state or {self.state, other.state} <= ROW_ERRORS
        return self.tag == other.tag and (self.rows == other.rows if is_ordered else Counter(self.rows) == Counter(other.rows))

    def describe(self, other: Outcome) -> str:
        if self.state:
            return f"{self.state} {self.message}"
        extra = list((Counter(self.rows) - Counter(other.rows)).elements())
        return f"{self.tag}, only here: {['|'.join('NULL' if value is None else value.decode() for value in row) for row in extra[:6]]}"


@dataclass
class Difference:
    sql: str
    heap: Outcome
    cold: Outcome
    # The transaction up to the difference.
    steps: list[Step] = field(default_factory=list)
    crash: str | None = None

    @property
    def symptom(self) -> tuple:
        return self.sql, self.crash is not None or (self.heap.state, self.cold.state)


class Side:
    def __init__(self, bare: Bare, tables: list[Table]):
        self.bare, self.tables, self.schema = bare, tables, tables[0].schema
        self.connect()
        self.is_verbose = False
        # The check of the generator itself gives one side other plans.
        self.obeys_settings = True

    def connect(self) -> None:
        self.db = self.bare.connect(options=f"-c search_path={self.schema} {OPTIONS}", prepare_threshold=None)

    def run(self, sql: str) -> Outcome:
        if self.db.closed:
            return Outcome(state=CONNECTION_LOST)
        if not self.obeys_settings and sql.startswith("SET LOCAL enable_"):
            return Outcome("SET")
        if self.is_verbose:
            print(f"{sql};", flush=True)
        result = self.db.pgconn.exec_(sql.encode())
        if result.status == pq.ExecStatus.FATAL_ERROR:
            state = CONNECTION_LOST if self.db.closed else result.error_field(pq.DiagnosticField.SQLSTATE).decode()
            return Outcome(state=state, message=result.error_message.decode(errors="replace").splitlines()[0])
        columns = range(result.nfields)
        return Outcome(result.command_status.decode(), [tuple(result.get_value(row, column) for column in columns) for row in range(result.ntuples)])


class Twins:
    def __init__(self, heap: Side, cold: Side):
        self.heap, self.cold = self.sides = heap, cold
        self.counts: Counter = Counter()
        # The first statement for each message.
        self.refusals: dict[str, str] = {}
        self.failures: dict[str, str] = {}
        # The rows that the last comparison found in each table.
        self.sizes: Counter = Counter()
        self.is_open = False

    def both(self, step: Step) -> Difference | bool:
        """Returns a difference, or whether the statement has succeeded."""
        cold, heap = self.cold.run(step.sql), self.heap.run(step.sql)
        self.counts["statements"] += step.is_statement
        if cold.state == REFUSED and heap.state != REFUSED:
            self.counts["refused"] += 1
            self.refusals.setdefault(cold.message, step.sql)
        elif not heap.agrees(cold, step.sql.startswith("FETCH")) or cold.state == CONNECTION_LOST:
            return Difference(step.sql, heap, cold)
        elif heap.state:
            self.counts["failed"] += 1
            self.failures.setdefault(heap.state, f"{heap.message}: {step.sql}")
        return not cold.state

    def play(self, steps: list[Step]) -> Difference | None:
        """Leaves the transaction open. An error returns to the last savepoint, or else ends the transaction."""
        self.is_open, has_savepoint = True, False
        for number, step in enumerate(steps, 1):
            found = self.both(step)
            if isinstance(found, Difference):
                return replace(found, steps=steps[:number])
            has_savepoint |= step.sql == "SAVEPOINT s"
            if not found and not has_savepoint:
                return self.roll_back()
            if not found and isinstance(found := self.both(Step("ROLLBACK TO s", False)), Difference):
                return replace(found, steps=steps[:number])
        return self.compare(steps)

    def compare(self, steps: list[Step]) -> Difference | None:
        """Compares all rows, and what rules and triggers have logged since the last time."""
        tables = "".join(f" UNION ALL SELECT '{table.name}', {NAMES} FROM {table.name}" for table in self.heap.tables)
        sql = f"RESET ROLE; WITH logged AS (DELETE FROM log RETURNING *) SELECT 'log', 0, 0, 0, entry, NULL FROM logged{tables}"
        cold, heap = self.cold.run(sql), self.heap.run(sql)
        self.sizes = Counter(row[0].decode() for row in heap.rows)
        return None if not heap.state and heap.agrees(cold, False) else Difference("-- the rows of all tables", heap, cold, steps)

    def roll_back(self) -> None:
        self.is_open = False
        for side in self.sides:
            side.run("ROLLBACK; DEALLOCATE ALL")
