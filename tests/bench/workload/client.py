"""Sends statements as an ordinary role. Only the calls of libpq are timed, because the time of Python or of an ORM would bring all
ratios closer to 1. Parameters and results are in text format, and the server infers the types of the parameters."""

from __future__ import annotations

import re
import time
from dataclasses import dataclass, field
from functools import partial

import psycopg
from everyday import Answer, plan
from psycopg import pq
from psycopg.sql import Literal

from .statements import Statement
from .tables import with_keys

PARAMETER = re.compile(r"\$(?:(\w+)|'([^']*)')(::\w+)?")


@dataclass
class Run:
    """`tags` has the command tag of each step that succeeded, and `answers` has its rows."""

    seconds: float = 0
    tags: list[str] = field(default_factory=list)
    answers: list[Answer] = field(default_factory=list)
    sqlstate: str | None = None
    error: str | None = None
    plans: list[str] = field(default_factory=list)


def bind(step: str, values: dict[str, object], as_literals: bool) -> tuple[str, list[str]]:
    arguments: list[str] = []

    def place(value: object) -> str:
        if as_literals:
            return Literal(value).as_string()
        arguments.append(str(value))
        return f"${len(arguments)}"

    def expand(match: re.Match) -> str:
        value = values[match[1]] if match[1] else match[2]
        return ", ".join(place(element) + (match[3] or "") for element in (value if isinstance(value, list) else [value])) or "NULL"

    return PARAMETER.sub(expand, step), arguments


def read(result: pq.abc.PGresult) -> Answer:
    columns = range(result.nfields)
    rows = [tuple(result.get_value(row, column) for column in columns) for row in range(result.ntuples)]
    return Answer(rows, [(result.fname(column).decode(), f"{result.ftype(column)}({result.fmod(column)})") for column in columns])


class Client:
    def __init__(self, session: psycopg.Connection, layout: str) -> None:
        self.session, self.layout = session, layout
        self.prepared: dict[str, bytes] = {}

    def send(self, sql: str, arguments: list[str], how: str) -> tuple[float, pq.abc.PGresult]:
        wire, encoded = self.session.pgconn, [argument.encode() for argument in arguments]
        if how == "text":
            call = partial(wire.exec_, sql.encode())
        elif how == "unnamed":
            call = partial(wire.exec_params, sql.encode(), encoded)
        else:
            if sql not in self.prepared:
                name = f"s{len(self.prepared)}".encode()
                if (result := wire.prepare(name, sql.encode())).status == pq.ExecStatus.FATAL_ERROR:
                    return 0, result
                self.prepared[sql] = name
            call = partial(wire.exec_prepared, self.prepared[sql], encoded)
        began = time.perf_counter()
        result = call()
        return time.perf_counter() - began, result

    def explain(self, step: str, values: dict[str, object]) -> str:
        """A prepared statement shows its cached plan. Only a SELECT is analyzed, because the step itself runs afterward."""
        (sql, arguments), (text, _) = bind(step, values, False), bind(step, values, True)
        listed = f"({', '.join(Literal(argument).as_string() for argument in arguments)})" if arguments else ""
        target = f"EXECUTE {self.prepared[sql].decode()}{listed}" if sql in self.prepared else text
        try:
            return f"{text}\n{plan(self.session, target, 'ANALYZE, BUFFERS OFF' if step.startswith('SELECT') else 'COSTS')}"
        except psycopg.Error as error:
            return f"{text}\n{error}"

    def run(self, statement: Statement, values: dict[str, object], explain: bool = False) -> Run:
        run = Run()
        for step in (with_keys(step, self.layout) for step in statement.steps):
            is_control = step.startswith(("BEGIN", "COMMIT", "ROLLBACK", "SAVEPOINT", "RELEASE", "FETCH", "CLOSE"))
            if explain and not is_control:
                run.plans.append(self.explain(step, values))
            how = "text" if is_control else statement.send
            seconds, result = self.send(*bind(step, values, how == "text"), how)
            run.seconds += seconds
            if result.status == pq.ExecStatus.FATAL_ERROR:
                # libpq gives a lost connection no SQLSTATE.
                run.sqlstate, run.error = (result.error_field(pq.DiagnosticField.SQLSTATE) or b"08006").decode(), result.get_error_message()
                if self.session.pgconn.transaction_status == pq.TransactionStatus.INERROR:
                    self.session.pgconn.exec_(b"ROLLBACK")
                break
            run.tags.append(result.command_status.decode())
            run.answers.append(read(result))
            if result.nfields:
                first = [row[0].decode() for row in run.answers[-1].rows if row[0] is not None]
                values = {**values, "found": [int(value) if value.isdigit() else value for value in first]}
        return run
