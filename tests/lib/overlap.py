"""Runs a statement in one session while the transaction of another is open, and records what each of them returns."""

from __future__ import annotations

import select

import psycopg
from psycopg import pq

POLL_S = 0.002


def outcome(result: pq.abc.PGresult) -> object:
    rows = sorted(([result.get_value(row, column) for column in range(result.nfields)] for row in range(result.ntuples)), key=repr)
    return result.error_field(pq.DiagnosticField.SQLSTATE) or (result.command_status, rows)


def run(db: psycopg.Connection, sql: str) -> object:
    return outcome(db.pgconn.exec_(sql.encode()))


def overlap(sessions: list[psycopg.Connection], earlier: str, later: str, end: str) -> tuple[bool, list]:
    """Ends the first transaction once the later statement waits or is done. Returns whether it has waited, and all outcomes."""
    watcher, first, second = sessions
    results, has_waited = [run(first, earlier)], False
    second.pgconn.send_query(later.encode())
    while not has_waited:
        second.pgconn.consume_input()
        while not second.pgconn.is_busy() and (result := second.pgconn.get_result()):
            results.append(outcome(result))
        if not second.pgconn.is_busy():
            break
        has_waited = watcher.execute("SELECT pg_blocking_pids(%s) <> '{}'", [second.info.backend_pid]).fetchone() == (True,)
        if not has_waited:
            select.select([second.pgconn.socket], [], [], POLL_S)
    run(first, end)
    results += map(outcome, iter(second.pgconn.get_result, None))
    return has_waited, results
