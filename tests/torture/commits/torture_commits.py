"""Kills processes and fails over while transactions move money between heap and lake rows.

Each round starts the clients of bank.py, kills one process during a commit, and compares every account with what the
clients were told. In a round of "answers", the catalog responds with random errors instead, while PyIceberg commits to a
branch. Nothing is repaired by hand. The run stops at the first failure, keeps its directory and exits with 1.
"""

from __future__ import annotations

import argparse
import itertools
import logging
import os
import random
import sys
import time
import traceback
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing
from pathlib import Path

import psutil
import psycopg

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "lib"))

import recovery  # noqa: E402
from bad_answers import BadAnswers  # noqa: E402
from bank import ALL_ACCOUNTS, CATALOG_ERRORS, RETRYABLE, WRITE_PATHS, WRITERS, Account, ForeignWriter, Round, Writer, check_sums, create_bank  # noqa: E402
from bare import Bare  # noqa: E402
from catalog_proxy import CatalogProxy, is_commit, names  # noqa: E402
from probe import wait_for_engine  # noqa: E402
from stack import LOCAL, Postgres, Stack  # noqa: E402
from waiting import has_exited, patience, wait_until  # noqa: E402

# The victims in their order. The catalog is also the object store, and takes the longest to restart.
VICTIMS = ["server", "backend", "engine", "answers", "catalog", "engine", "server", "engine", "backend", "answers"]
NEED_REST = ("catalog", "answers")
SPOILED_COMMITS_PER_ROUND = 3
# Compaction and expiry keep the history short, so that late rounds are as fast as early ones.
ROUNDS_PER_COMPACTION, ROUNDS_PER_AUDIT = 15, 150


class Torture:
    """Runs on the embedded catalog if there is no proxy."""

    def __init__(self, site: Stack | Bare, proxy: CatalogProxy | None, seed: int) -> None:
        self.site, self.proxy, self.chance = site, proxy, random.Random(seed)
        self.writers, self.foreign = [Writer(number, seed) for number in range(WRITERS)], ForeignWriter(WRITERS, seed)
        self.counts: Counter[str] = Counter()
        self.pool = ThreadPoolExecutor(WRITERS + 3)

    def run(self, kills: int, failovers: int = 0, victim: str | None = None) -> None:
        with self.site.connect() as db:
            db.execute("ALTER SYSTEM SET coldfront.drain_ms = 2000")
            db.execute("SELECT pg_reload_conf()")
        create_bank(self.site.pg, self.writers)
        victims = [victim] if victim else [name for name in VICTIMS if self.proxy or name not in NEED_REST]
        schedule = list(itertools.islice(itertools.cycle(victims), kills))
        for _ in range(failovers):
            schedule.insert(self.chance.randint(0, len(schedule)), "primary")
        for number, victim in enumerate(schedule, 1):
            began = time.monotonic()
            print(f"round {number}: {victim}", end="", flush=True)
            if victim == "answers":
                self.round_of_answers()
            else:
                self.round(victim)
            self.verify()
            if number % ROUNDS_PER_AUDIT == 0 or number == len(schedule):
                self.audit()
            if number % ROUNDS_PER_COMPACTION == 0:
                tasks = ["--task", "compact", "--task", "rewrite-manifests", "--task", "expire", "--manifests-max", "2", "--older-than-hours", "0"]
                recovery.run_program(self.site.pg, "compactor", "run", "--all", *tasks)
            print(f", {time.monotonic() - began:.1f} s, {self.counts['commits']} commits so far", flush=True)

    def round(self, victim: str) -> None:
        current = Round()
        with ExitStack() as cleanup:
            standby = cleanup.enter_context(recovery.standby_of(self.site, synchronous=True)) if victim == "primary" else None
            engine = wait_for_engine(self.site)
            clients, backends = [], {}
            # A client that ends early keeps its connection, because its backend may be the victim.
            after_kill = cleanup.enter_context(ExitStack())

            def start(server: Postgres, client: Callable[[psycopg.Connection, Round], None]) -> psutil.Process:
                db = server.connect(user="teller")
                backend = psutil.Process(db.info.backend_pid)
                clients.append(self.pool.submit(client, db, current))
                after_kill.callback(clients[-1].add_done_callback, lambda _: db.close())
                return backend

            cleanup.callback(current.ending.set)
            moment = self.chance.choice(["timed", *["before", "after", "during"] * bool(self.proxy), *["unreplicated"] * 2 * bool(standby)])
            print(f" ({moment})", end="", flush=True)
            for writer in self.writers:
                backends[writer] = start(self.site.pg, writer.run)
            start(standby if standby and moment != "unreplicated" else self.site.pg, check_sums)
            self.aim(moment, current, clients, standby)
            current.ending.set()
            writer = max(self.writers, key=lambda writer: writer.is_committing)
            self.counts["during a commit"] += writer.is_committing or moment != "timed"
            self.kill(victim, engine, backends[writer], standby)
            after_kill.close()
            for client in clients:
                client.result(patience(240))
        self.counts += current.counts

    def round_of_answers(self) -> None:
        current, deadline = Round(RETRYABLE + CATALOG_ERRORS), time.monotonic() + patience(60)
        table = recovery.iceberg_table(self.site, self.chance.choice(list(WRITE_PATHS)))

        def run(client: Callable[[psycopg.Connection, Round], None]) -> None:
            with closing(self.site.connect(user="teller")) as db:
                client(db, current)

        answers = BadAnswers(self.proxy, self.chance.random())
        writers, reader = [self.pool.submit(run, writer.run) for writer in self.writers], self.pool.submit(run, check_sums)
        try:
            self.foreign.commit_to_branch(table, current)
            while answers.counts["to commits"] < SPOILED_COMMITS_PER_ROUND and not any(map(Future.done, writers)):
                assert time.monotonic() < deadline, "the writers make no progress"
                time.sleep(0.02)
        finally:
            current.ending.set()
        for client in [*writers, reader]:
            client.result(patience(240))
        self.proxy.reset()
        self.counts += current.counts + answers.counts + Counter(["answers"])
        with self.site.connect() as db:
            for name in WRITE_PATHS:
                db.execute(f"UPDATE {name} SET balance = balance WHERE owner = 0")
                recovery.drain(db, name)

    def aim(self, moment: str, current: Round, clients: list[Future], standby: Postgres | None) -> None:
        """Returns at the moment to kill: at a random time in a COMMIT, in its wait for the standby, or at its request to the catalog."""
        chance = self.chance

        def wait(condition: Callable[[float], object]) -> None:
            deadline = time.monotonic() + patience(60)
            while not condition(0.02):
                for client in filter(Future.done, clients):
                    client.result()
                assert time.monotonic() < deadline, "the writers make no progress"

        foreign = chance.choice(["concurrent", "aimed", None]) if self.proxy else None
        if foreign == "concurrent":
            clients.append(self.pool.submit(self.foreign.append, recovery.iceberg_table(self.site, chance.choice(list(WRITE_PATHS))), current))
        if moment == "timed":
            for _ in range(chance.randint(1, 3)):
                current.commit_started.clear()
                wait(current.commit_started.wait)
            time.sleep(chance.uniform(0, max(self.writers, key=lambda writer: writer.is_committing).commit_s))
        elif moment == "unreplicated":
            wait(current.commit_started.wait)
            standby.kill()
            with self.site.connect() as db:
                wait(lambda pause: time.sleep(pause) or recovery.waits_for_standby(db))
            # This gives a background worker the time to publish a commit that the standby lacks.
            time.sleep(chance.uniform(0, 0.5))
        else:
            seen, skipped = itertools.count(), chance.randrange(4)
            trap = self.proxy.trap(lambda request: is_commit(request) and next(seen) >= skipped, "after" if moment == "after" else "before")
            wait(trap.reached.wait)
            if foreign == "aimed":
                table = chance.choice([table for table in WRITE_PATHS if names(trap.request, table)])
                self.foreign.append(recovery.iceberg_table(self.site, table), current)
            if moment == "during":
                trap.release()
                time.sleep(chance.expovariate(1 / 0.015))

    def kill(self, victim: str, engine: psutil.Process, backend: psutil.Process, standby: Postgres | None) -> None:
        site = self.site
        target = site.weed if victim == "catalog" else {"engine": engine, "backend": backend}.get(victim, site.pg)
        target.kill()
        self.counts[victim] += 1
        if self.proxy:
            self.proxy.reset()
        if victim == "primary":
            recovery.fail_over(site, standby)
        elif victim in ("server", "catalog"):
            target.start()
        else:
            # After the death of a backend, PostgreSQL restarts all its processes, including the engine.
            wait_until("the engine to exit", lambda: has_exited(engine))
            site.pg.wait_ready()

    def verify(self) -> None:
        """Compares all accounts with their owners' records. An error is retried, but the first result is final."""

        def read() -> list[Account]:
            with closing(self.site.connect(user="teller")) as db:
                return [Account(*row) for row in db.execute(ALL_ACCOUNTS)]

        if self.proxy:
            self.proxy.wait_for_commits()
        accounts = wait_until("the tables to be readable", read)
        for owner in [*self.writers, self.foreign]:
            owner.verify(accounts)

    def audit(self) -> None:
        """Checks that the lake catches up by itself, that check() finds no error, and that every table accepts changes."""
        with self.site.connect() as db:
            for name in WRITE_PATHS:

                def agrees(name: str = name) -> bool:
                    table = recovery.iceberg_table(self.site, name)
                    found, expected = recovery.iceberg_rows(table), recovery.cold_rows(db, name, name)
                    assert found == expected, recovery.difference(found, expected)
                    return recovery.PENDING_TAG not in table.refs()

                wait_until(f"PyIceberg to agree on {name}", agrees)
            for name in WRITE_PATHS:
                db.execute(f"UPDATE {name} SET balance = balance WHERE owner = 0")
            errors = db.execute("SELECT problem FROM coldfront.check('1 min') WHERE severity = 'error'").fetchall()
            assert not errors, f"check() reports {errors}"
        self.verify()

    def summary(self) -> str:
        kills = {victim: self.counts[victim] for victim in VICTIMS if self.counts[victim] and victim != "answers"}
        by_victim = ", ".join(f"{count} {victim}" for victim, count in kills.items())
        others = ", ".join(f"{self.counts[name]} {name}" for name in ("during a commit", "commits", "in doubt", "foreign appends", "sums"))
        if self.counts["answers"]:
            answers = ", ".join(f"{self.counts[name]} {name}" for name in ("bad answers", "to commits", "after applying", "branch commits"))
            others += f", {self.counts['answers']} rounds of answers ({answers})"
        return f"{sum(kills.values())} kills ({by_victim}), {self.counts['primary']} failovers, {others}"


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--catalog", choices=["rest", "embedded"], default="rest")
    parser.add_argument("--rounds", type=int, default=1000, help="the number of kills and rounds of answers")
    parser.add_argument("--failovers", type=int, help="the number of failovers (default: one for every 20 kills with a REST catalog)")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    parser.add_argument("--victim", choices=sorted(set(VICTIMS)), help="the process to kill in every round (default: each in turn)")
    options = parser.parse_args()
    is_rest = options.catalog == "rest"
    if not is_rest and (options.failovers or options.victim in NEED_REST):
        parser.error("failovers and faults of the catalog require --catalog rest")
    failovers = options.rounds // 20 * is_rest if options.failovers is None else options.failovers
    logging.getLogger("pyiceberg").setLevel(logging.ERROR)
    os.umask(0o022)  # PostgreSQL's user has to pass through our directories
    directory, torture, failures = LOCAL / "tests" / f"torture_commits-{os.getpid()}", None, 0
    try:
        with recovery.proxied_stack(directory, {}) if is_rest else Bare(directory) as started:
            torture = Torture(*(started if is_rest else (started, None)), options.seed)
            torture.run(options.rounds, failovers, options.victim)
    except Exception:
        if torture is None:
            raise
        traceback.print_exc()
        failures = 1
    print(f"\ntorture of commits ({options.catalog}): {torture.summary()}, {failures} failures, seed {options.seed}")
    return failures


if __name__ == "__main__":
    sys.exit(main())
