"""The writers of the mesh torture."""

from __future__ import annotations

import random
import threading
import time
from collections import Counter

import psycopg
from mesh import Mesh
from stack import wait_until

PATIENCE_S = 120
SHARED = "server = -1"


class Violation(AssertionError):
    """A guarantee does not hold."""


class Writer(threading.Thread):
    """Adds rows (server, writer, n) until one of its transactions that began after the fault has committed."""

    def __init__(self, mesh: Mesh, server: int, number: int, seed: str, is_over: threading.Event):
        super().__init__(daemon=True)
        self.mesh, self.server, self.number, self.rng, self.is_over = mesh, server, number, random.Random(seed), is_over
        self.acknowledged: set[tuple[int, int, int]] = set()
        self.in_doubt: set[tuple[int, int, int]] = set()
        self.additions = self.additions_in_doubt = self.rows = self.pid = 0
        self.errors: Counter[str] = Counter()
        self.last_error = self.options = ""
        self.is_done = False
        self.busy, self.may_connect = threading.Lock(), threading.Event()
        self.may_connect.set()

    def connect(self) -> psycopg.Connection:
        def attempt() -> psycopg.Connection | bool:
            return self.may_connect.is_set() and self.mesh.connect(self.server, autocommit=False, options=self.options)

        session = wait_until("the server to come back", attempt, PATIENCE_S)
        self.pid = session.info.backend_pid
        return session

    def run(self) -> None:
        session = self.connect()
        while not self.is_done:
            is_last = self.is_over.is_set()
            with self.busy:
                self.is_done = self.write(session) and is_last
            if session.closed:
                session = self.connect()
            # The pauses grow, so that a long fault does not make a long table.
            time.sleep(0.05)
            self.is_over.wait(self.rng.uniform(0, self.rows**2))
        session.close()

    def write(self, session: psycopg.Connection) -> bool:
        rows = {(self.server, self.number, self.rows + i) for i in range(self.rng.choice([1, 1, 2]))}
        self.rows, commits, adds = self.rows + len(rows), False, self.rng.random() < 0.3
        try:
            if adds:
                session.execute(f"UPDATE torture.t SET n = n + 1 WHERE {SHARED}")
            for row in rows:
                session.execute("INSERT INTO torture.t (server, writer, n) VALUES (%s, %s, %s)", row)
            commits = True
            session.commit()
        except psycopg.Error as error:
            self.errors[error.sqlstate or "connection lost"] += 1
            self.last_error = f"{error}"
            if commits and (session.closed or error.sqlstate in (None, "08007", "58000")):
                self.in_doubt |= rows
                self.additions_in_doubt += adds
            try:
                session.rollback()
            except psycopg.Error:
                session.close()
            return False
        self.acknowledged |= rows
        self.additions += adds
        return True
