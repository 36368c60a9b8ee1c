"""A client that reads its own writes on any server, with nothing but libpq's multi-host connection strings and watermark tokens.

docs/guides/replication.md explains it. For brevity, every call opens its own connections; an application would keep a pool for each host.
"""

from __future__ import annotations

import threading
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from queue import Empty, SimpleQueue
from typing import Any, LiteralString

import psycopg
from psycopg.conninfo import conninfo_to_dict

Row = tuple[Any, ...]


@dataclass(frozen=True)
class Server:
    host: str
    port: str


@dataclass(frozen=True)
class Result:
    rows: list[Row]
    server: Server


def servers_of(dsn: str) -> list[Server]:
    """Lists the servers of a connection string. As in libpq, a single port applies to all hosts."""
    options = conninfo_to_dict(dsn)
    hosts, ports = str(options.get("host", "")).split(","), str(options.get("port", "")).split(",")
    return [Server(host, port) for host, port in zip(hosts, ports * len(hosts) if len(ports) == 1 else ports, strict=True)]


class Router:
    """Routes the statements of one user. It is not meant to be shared between threads."""

    def __init__(self, dsn: str, hedge_after_s: float = 0.05) -> None:
        self.dsn, self.hedge_after_s = dsn, hedge_after_s
        # A token replaces an earlier one only for the same table and server, because each server drains independently.
        self.tokens: dict[tuple[str, Server], str] = {}

    def write(self, table: str, statement: LiteralString, parameters: Sequence[object] = ()) -> Server:
        """Runs a statement on the first server that accepts writes.

        libpq skips servers that are down. If the connection breaks later, the statement may have committed, so it is not repeated.
        """
        with psycopg.connect(self.dsn, target_session_attrs="read-write", autocommit=True) as connection:
            changed = connection.execute(statement, parameters or None).rowcount
            [(token,)] = connection.execute("SELECT coldfront.last_watermark()").fetchall()
            server = Server(connection.info.host, str(connection.info.port))
        # The token of a statement that changed nothing does not cover the table.
        if token is not None and changed != 0:
            self.tokens[table, server] = token
        return server

    def read(self, query: LiteralString, parameters: Sequence[object] = ()) -> Result:
        """Runs a query on the first server, and also on the next one whenever a server fails or is slow. The first result wins."""
        outcomes: SimpleQueue[Result | psycopg.Error] = SimpleQueue()
        unused, attempts = servers_of(self.dsn), list[Attempt]()
        errors: list[psycopg.Error] = []
        try:
            while unused or len(errors) < len(attempts):
                if unused:
                    attempts.append(Attempt(self.dsn, unused.pop(0), ",".join(self.tokens.values())))
                    threading.Thread(target=attempts[-1].run, args=(query, parameters, outcomes), daemon=True).start()
                with suppress(Empty):
                    outcome = outcomes.get(timeout=self.hedge_after_s if unused else None)
                    if isinstance(outcome, Result):
                        return outcome
                    errors.append(outcome)
        finally:
            for attempt in attempts:
                threading.Thread(target=attempt.cancel, daemon=True).start()
        # The error of a server that responded says more than that of one which is down.
        raise next((error for error in errors if error.sqlstate), errors[0])


class Attempt:
    """One read on one server."""

    def __init__(self, dsn: str, server: Server, tokens: str) -> None:
        self.dsn, self.server, self.tokens = dsn, server, tokens
        self.connection: psycopg.Connection[Row] | None = None
        self.is_canceled = False

    def run(self, query: LiteralString, parameters: Sequence[object], outcomes: SimpleQueue[Result | psycopg.Error]) -> None:
        try:
            with psycopg.connect(self.dsn, host=self.server.host, port=self.server.port) as connection:
                self.connection = connection
                if self.is_canceled:
                    return
                # Several servers may run the query, so it must not write.
                connection.read_only = True
                connection.execute("SELECT coldfront.at_least(%s)", [self.tokens])
                rows = connection.execute(query, parameters or None).fetchall()
            outcomes.put(Result(rows, self.server))
        except psycopg.Error as error:
            outcomes.put(error)

    def cancel(self) -> None:
        self.is_canceled = True
        if self.connection is not None:
            with suppress(psycopg.Error):
                self.connection.cancel_safe(timeout=5)
