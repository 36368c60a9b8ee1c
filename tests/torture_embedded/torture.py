"""Kills a server with an embedded lake while it commits to heap and lake, and checks that both have the same rows.

    torture.py [--rounds N] [--seed S] [--victim server|backend|engine]

The last line reports the number of rounds and failures. The exit status is 1 if any round failed.
"""

from __future__ import annotations

import argparse
import os
import random
import sys
import threading
import time
from collections.abc import Iterator
from pathlib import Path

import psycopg

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

from bare import Bare  # noqa: E402
from stack import LOCAL, wait_until  # noqa: E402

TABLES = ["heap", "lake_a", "lake_b"]
COLUMN = '[{"name": "n", "type": "bigint"}]'
# What is killed: everything, as by the kernel; one backend, after which the server starts anew by itself; the engine alone.
VICTIMS = ["server", "backend", "engine"]


class Writer(threading.Thread):
    """Writes one number after the other into each table, a transaction each, until something breaks, or it is to stop."""

    def __init__(self, bare: Bare, numbers: Iterator[int]) -> None:
        super().__init__(daemon=True)
        self.db = bare.connect()
        self.pid = self.db.info.backend_pid
        self.numbers = numbers
        self.committed: list[int] = []
        self.is_to_stop = False

    def run(self) -> None:
        try:
            for number in self.numbers:
                with self.db.transaction():
                    for table in TABLES:
                        self.db.execute(f"INSERT INTO {table} VALUES (%s)", [number])
                self.committed.append(number)
                if self.is_to_stop:
                    break
        except psycopg.Error:
            self.db.close()


def strike(bare: Bare, victim: str, writer: Writer) -> None:
    server = bare.pg.daemon.process()
    assert server is not None
    if victim == "server":
        bare.pg.kill()
        bare.pg.start()
        return
    is_victim = {"backend": lambda process: process.pid == writer.pid, "engine": lambda process: "coldfront-engin" in process.name()}
    victims = [process for process in server.children(recursive=True) if is_victim[victim](process)]
    assert len(victims) == 1, f"one {victim} was expected, not {victims}"
    victims[0].kill()


def rows(bare: Bare) -> list[set[int]]:
    with bare.connect() as db:
        return [{n for (n,) in db.execute(f"SELECT n FROM {table}")} for table in TABLES]


def trouble(bare: Bare, committed: set[int]) -> str | None:
    """What is wrong with the tables, if anything is."""
    heap, *lake = rows(bare)
    for name, found in zip(TABLES[1:], lake, strict=True):
        if found != heap:
            return f"{name} lacks {sorted(heap - found)} and has {sorted(found - heap)}, which the heap does not"
    return f"committed but lost: {sorted(committed - heap)}" if committed - heap else None


def torture(bare: Bare, rounds: int, seed: int, victim: str | None = None) -> int:
    """Returns how many rounds went wrong. Without a victim they take turns."""
    chance, numbers = random.Random(seed), iter(range(sys.maxsize))
    victims = [victim] if victim else VICTIMS
    with bare.connect() as db:
        db.execute("CREATE TABLE heap (n bigint)")
        for table in TABLES[1:]:
            db.execute("SELECT coldfront.create_iceberg_table('public', %s, %s)", [table, COLUMN])
    committed: set[int] = set()
    failures = 0
    for turn in range(rounds):
        victim = victims[turn % len(victims)]
        writer = Writer(bare, numbers)
        writer.start()
        wait_until("a commit", lambda writer=writer: writer.committed)
        delay = chance.uniform(0, 0.5)
        time.sleep(delay)
        strike(bare, victim, writer)
        # One that was between two transactions does not miss an engine.
        writer.is_to_stop = True
        writer.join(60)
        assert not writer.is_alive(), f"the writer goes on after its {victim} was killed"
        committed.update(writer.committed)
        wait_until("the server to answer", lambda: rows(bare))
        wrong = trouble(bare, committed)
        failures += wrong is not None
        print(f"round {turn}: {victim} killed after {delay:.3f} s, {len(committed)} commits: {wrong or 'whole'}", flush=True)
    return failures


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=100)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    parser.add_argument("--victim", choices=VICTIMS, help="the process to kill in every round (default: each in turn)")
    options = parser.parse_args()
    os.umask(0o022)  # PostgreSQL's user has to pass through our directories
    with Bare(LOCAL / "tests" / f"torture_embedded-{os.getpid()}") as bare:
        failures = torture(bare, options.rounds, options.seed, options.victim)
        if failures:
            raise SystemExit(f"torture of the embedded lake: {options.rounds} rounds, {failures} failures, seed {options.seed}")
    print(f"torture of the embedded lake: {options.rounds} rounds, 0 failures, seed {options.seed}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
