"""Runs the cases of shapes.py on tables with cold rows and on their heap twins in turns, times them and compares their answers.

Writes are rolled back, except for the batched deletes, so each case finds the same rows whichever others are selected.
"""

from __future__ import annotations

import math
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field
from itertools import groupby
from statistics import median_low

import probe
import psycopg
from clocks import processor_ms, wait_until_asleep
from everyday import Answer, Database, Query, difference
from shapes_cases import Case
from shapes_statements import Source
from shapes_tables import APPLICATION, ROLE, Suite
from shapes_wrappers import DROP_OBJECTS, HIDDEN, Script, Wrapper
from workload import Statement
from workload.client import Client, Run, bind
from workload.statements import parameters
from workload.tables import with_keys

CLOCKS = ("processor", "wall")
# PostgreSQL considers a generic plan in the sixth run of a prepared statement.
WARM_UP_RUNS = 6
BATCHES = 60
# The times of this many batches give the figure for the first one, and for the last.
BATCHES_PER_FIGURE = 5
QUERY_CANCELED = "57014"
FLOATS = {"700(-1)": "float4", "701(-1)": "float8"}
CHECKSUM = "SELECT count(*), sum(hash_record_extended(t, 0)) FROM {} AS t"


@dataclass(frozen=True)
class Limits:
    runs: int
    budget_ms: float
    timeout_ms: float
    clock: str
    batch_rows: int


@dataclass
class Timing:
    """The runs of a case in one layout, in milliseconds by each clock."""

    runs: dict[str, list[float]] = field(default_factory=lambda: {clock: [] for clock in CLOCKS})
    # The last run was canceled, so its time is a lower bound and its answer is unknown.
    is_canceled: bool = False
    fault: str | None = None
    plans: list[str] = field(default_factory=list)
    # For each run, the processor time of the backends and the engine, and that of the processes that exited during it.
    own_ms: list[float] = field(default_factory=list)
    exited_ms: list[float] = field(default_factory=list)

    def add(self, wall_ms: float, own_ms: float, exited_ms: float) -> None:
        """Parallel workers exit in every run, and background workers in a few, so the median leaves only the former."""
        self.runs["wall"].append(wall_ms)
        self.own_ms.append(own_ms)
        self.exited_ms.append(exited_ms)
        self.runs["processor"] = [ms + median_low(self.exited_ms) for ms in self.own_ms]

    def ms(self, clock: str) -> float:
        runs = self.runs[clock]
        return runs[-1] if self.is_canceled else median_low(runs[WARM_UP_RUNS:] or runs)

    def part(self, runs: slice) -> Timing:
        return Timing({clock: times[runs] for clock, times in self.runs.items()}, self.is_canceled, self.fault, self.plans)


@dataclass
class Result:
    """One case on one kind of table of one size."""

    case: Case
    name: str
    kind: str
    rows: int
    ours: Timing
    heap: Timing

    @property
    def fault(self) -> str | None:
        return f"on the heap: {self.heap.fault}" if self.heap.fault else self.ours.fault

    @property
    def has_ratio(self) -> bool:
        return not self.fault and not self.heap.is_canceled

    def ratio(self, clock: str) -> float:
        return self.ours.ms(clock) / max(self.heap.ms(clock), 0.001)


def with_floats(answer: Answer, is_ordered: bool) -> Answer:
    """Parses the columns that may differ by rounding. They also decide the order of rows whose other columns are equal."""
    floats = [at for at, (_, kind) in enumerate(answer.columns) if kind in FLOATS]
    rows = [tuple(float(value) if at in floats and value is not None else value for at, value in enumerate(row)) for row in answer.rows]
    if not is_ordered:
        rows.sort(key=lambda row: [(row[at] is None, row[at] or 0) for at in floats])
    return Answer(rows, [(name, FLOATS.get(kind, kind)) for name, kind in answer.columns])


def mismatch(source: Source, script: Script, steps: list[str], expected: Run, found: Run) -> str | None:
    if found.tags != expected.tags:
        return f"wrong answer: the command tags are {found.tags} instead of {expected.tags}"
    for step, wanted, answer in zip(steps, expected.answers, found.answers, strict=False):
        query = Query(source.name, source.sql if script.returns_query else step, "")
        if wanted != answer and (wrong := difference(query, with_floats(wanted, query.is_ordered), with_floats(answer, query.is_ordered))):
            return f"wrong answer: {wrong[:600]}"
    return None


class Timer:
    """Measures cases on one cluster."""

    def __init__(self, suite: Suite, database: Database, kinds: list[str], limits: Limits) -> None:
        self.suite, self.database, self.kinds, self.limits = suite, database, kinds, limits
        self.layouts = suite.layouts(kinds)
        self.baselines = dict(suite.twins[kind] for kind in kinds)
        self.postmaster = probe.postmaster(database)
        self.runs: Counter[str] = Counter()
        self.owners: dict[str, psycopg.Connection] = {}
        self.clients: dict[str, Client] = {}
        self.backends: dict[str, list[int]] = {}
        self.engine = 0

    def named(self, sql: str, layout: str) -> str:
        names = {"{layout}": layout, "{wrapped}": f"{layout}_wrapped", "{remote}": f"{layout}_remote"}
        for placeholder, name in names.items():
            sql = sql.replace(placeholder, name)
        return sql

    def connect(self, layout: str, **options: str) -> psycopg.Connection:
        settings = f"-c search_path={layout}_wrapped,{layout},public -c app.hidden={HIDDEN} -c client_min_messages=warning"
        return self.database.connect(host=str(self.database.run_dir), options=settings, prepare_threshold=None, **options)

    def prepare(self, statements: list[str]) -> None:
        """Gives each layout a foreign server, which is this one, and runs the statements on the tables with cold rows."""
        address = f"host '{self.database.run_dir}', port '{self.database.pg.port}', dbname '{self.database.pg.dbname}'"
        for layout in self.layouts:
            with self.connect(layout) as db:
                db.execute(f"""
                    CREATE EXTENSION IF NOT EXISTS postgres_fdw SCHEMA public;
                    CREATE SERVER {layout} FOREIGN DATA WRAPPER postgres_fdw OPTIONS ({address}, application_name 'timed {layout}');
                    CREATE USER MAPPING FOR {ROLE} SERVER {layout} OPTIONS (password_required 'false');
                    CREATE USER MAPPING FOR CURRENT_USER SERVER {layout}""")
                for statement in statements if layout in self.baselines else ():
                    db.execute(statement)

    @contextmanager
    def wrapped(self, wrapper: Wrapper) -> Iterator[None]:
        """Sets a wrapper up, with new sessions."""
        with ExitStack() as opened:
            for layout in self.layouts:
                self.owners[layout] = opened.enter_context(self.connect(layout))
                for schema in f"{layout}_wrapped", f"{layout}_remote":
                    self.owners[layout].execute(f"""
                        CREATE SCHEMA {schema}; GRANT USAGE ON SCHEMA {schema} TO {ROLE};
                        ALTER DEFAULT PRIVILEGES IN SCHEMA {schema} GRANT ALL ON TABLES TO {ROLE}""")
                for statement in wrapper.setup(self.suite):
                    self.owners[layout].execute(self.named(statement, layout))
                user = self.database.pg.user if wrapper.as_owner else ROLE
                session = opened.enter_context(self.connect(layout, user=user, application_name=f"timed {layout}"))
                session.execute(f"SET statement_timeout = {math.ceil(self.limits.timeout_ms)}")
                self.clients[layout] = Client(session, layout)
                self.find_backends(layout)
            yield
            for layout, owner in self.owners.items():
                for statement in [f"DROP SCHEMA {layout}_wrapped, {layout}_remote CASCADE", *wrapper.undo(self.suite)]:
                    owner.execute(statement)

    def create_objects(self, source: Source, script: Script, values: dict, layout: str) -> None:
        owner, sql = self.owners[layout], with_keys(source.sql, layout)
        owner.execute(self.named(DROP_OBJECTS, layout))
        query, body = (bind(sql, values, as_literals)[0] for as_literals in (True, False))
        owner.pgconn.prepare(b"", body.encode())
        described = owner.pgconn.describe_prepared(b"")
        (types,) = owner.execute("SELECT %s::oid[]::regtype[]::text[]", [[described.param_type(at) for at in range(described.nparams)]]).fetchone()
        columns = ", ".join(f"c{at}" for at in range(described.nfields))
        for statement in script.objects:
            owner.execute(self.named(statement, layout).format(query=query, columns=columns, body=body, types=", ".join(types)))

    def find_backends(self, layout: str) -> None:
        """postgres_fdw starts a second backend in a case's first run, if it has none."""
        found = self.owners[layout].execute("SELECT pid FROM pg_stat_activity WHERE application_name = %s", [f"timed {layout}"])
        self.backends[layout] = [pid for (pid,) in found]

    def read_clocks(self, layout: str) -> dict[int, float]:
        """Parallel workers have exited, so their time is that of the postmaster's children, in ticks."""
        wait_until_asleep(self.backends[layout])
        children = self.postmaster.cpu_times()
        own = processor_ms([*self.backends[layout], *([self.engine] if layout in self.baselines else [])])
        return own | {self.postmaster.pid: (children.children_user + children.children_system) * 1000}

    def run(self, source: Source, parts: list[list[str]], values: dict, layout: str, timing: Timing, explains: bool = False) -> Run:
        """Sends the steps before the timed ones, those, and the steps after them. Returns all of them as one run."""
        client, whole = self.clients[layout], Run()
        for number, steps in enumerate(parts):
            is_timed = number == 1
            statement = Statement(source.name, tuple(self.named(step, layout) for step in steps), (), source.send if is_timed else "text", None, None)
            before = self.read_clocks(layout) if is_timed else {}
            run = client.run(statement, values, explains and is_timed)
            if is_timed and explains:
                timing.plans = run.plans
            elif is_timed:
                if not timing.runs["wall"]:
                    self.find_backends(layout)
                used = {pid: ms - before.get(pid, 0) for pid, ms in self.read_clocks(layout).items()}
                exited_ms = used.pop(self.postmaster.pid)
                timing.add(run.seconds * 1000, sum(used.values()), exited_ms)
            whole = Run(0, whole.tags + run.tags, whole.answers + run.answers, run.sqlstate, run.error)
            if run.error:
                break
        return whole

    def take_turn(self, case: Case, script: Script, parts: list[list[str]], values: dict, timings: dict[str, Timing]) -> None:
        runs = {layout: self.run(case.source, parts, values, layout, timing) for layout, timing in timings.items()}
        for layout, run in runs.items():
            timing, expected = timings[layout], runs[self.baselines.get(layout, layout)]
            if run.sqlstate == QUERY_CANCELED and len(run.tags) >= len(parts[0]):
                timing.is_canceled = True
            elif run.sqlstate != case.source.sqlstate:
                timing.fault = f"error {run.sqlstate}: {run.error}" if run.error else f"it succeeded instead of raising {case.source.sqlstate}"
            elif expected.sqlstate == run.sqlstate:
                timing.fault = mismatch(case.source, script, [step for steps in parts for step in steps], expected, run)

    def next_parameters(self, source: Source, turn: int) -> dict:
        if source.suite is not APPLICATION:
            return {"batch": self.limits.batch_rows, "done": turn * self.limits.batch_rows}
        self.runs[source.name] += 1
        return parameters(self.database, source.name, self.runs[source.name], self.runs.total())

    def steps(self, source: Source, script: Script, has_checksums: bool) -> list[list[str]]:
        is_rolled_back = source.written and source.family != "deletes"
        end = "ROLLBACK" if is_rolled_back else script.end or ("COMMIT" if source.is_transaction else None)
        checksums = [CHECKSUM.format(table) for table in source.written if has_checksums]
        begin, finish = (["BEGIN"], [end]) if end else ([], [])
        return [[*begin, *source.prelude, *script.before], list(script.timed), [*script.after, *checksums, *finish]]

    def has_had_enough(self, timings: dict[str, Timing], turns: int) -> bool:
        """The first run may build an index, so a second one follows whatever it has cost."""
        return turns >= 2 and any(sum(timing.runs[self.limits.clock][1:]) >= self.limits.budget_ms for timing in timings.values())

    def measure(self, case: Case) -> list[Result]:
        source, script, timings = case.source, case.wrapper.script(case.source), {layout: Timing() for layout in self.layouts}
        is_batched, values = source.family == "deletes", self.next_parameters(source, 0)
        for layout, client in self.clients.items():
            # Another case can have the same text, with other columns or with a generic plan.
            client.session.execute("DEALLOCATE ALL")
            client.prepared.clear()
            if script.objects:
                self.create_objects(source, script, values, layout)
        for turn in range(BATCHES if is_batched else self.limits.runs):
            if turn and not script.has_fixed_parameters:
                values = self.next_parameters(source, turn)
            self.take_turn(case, script, self.steps(source, script, has_checksums=turn == (BATCHES - 1 if is_batched else 0)), values, timings)
            if any(timing.fault or timing.is_canceled for timing in timings.values()) or (not is_batched and self.has_had_enough(timings, turn + 1)):
                break
        parts = {case.name: slice(None)}
        if is_batched:
            parts = {f"{source.name}/batch_1": slice(BATCHES_PER_FIGURE), f"{source.name}/batch_{BATCHES}": slice(-BATCHES_PER_FIGURE, None)}
        return [
            Result(case, name, kind, self.database.rows, *(timings[layout].part(runs) for layout in self.suite.twins[kind]))
            for name, runs in parts.items()
            for kind in self.kinds
        ]

    def explain(self, result: Result) -> None:
        """Runs the case once more, and rolls it back."""
        source, script = result.case.source, result.case.wrapper.script(result.case.source)
        before, timed, _ = self.steps(source, script, has_checksums=False)
        parts = [["BEGIN", *(step for step in before if step != "BEGIN")], timed, ["ROLLBACK"]]
        values = self.next_parameters(source, BATCHES)
        for layout, timing in zip(self.suite.twins[result.kind], (result.ours, result.heap), strict=True):
            self.run(source, parts, values, layout, timing, explains=True)

    def measure_all(self, cases: list[Case]) -> Iterator[Result]:
        """The caller can have a result explained before it asks for the next one."""
        for _, group in groupby(cases, key=lambda case: case.wrapper.name):
            members = list(group)
            with self.wrapped(members[0].wrapper):
                self.engine = probe.wait_for_engine(self.database).pid
                for case in members:
                    yield from self.measure(case)
