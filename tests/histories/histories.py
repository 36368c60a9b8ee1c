"""Records and checks client histories while servers, engines and drains are killed. Clients write to one server and
read from it, its standby and a peer, with and without tokens. Acknowledged writes must survive, tokens must be
honoured, reads in a session must be monotonic, and transactions must be atomic.

    histories.py [--seconds N] [--seed S] [--readers N]

The last line reports the number of reads and wrong results. The exit status is 1 if any result was wrong.
"""

from __future__ import annotations

import argparse
import itertools
import os
import random
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from pathlib import Path

import psycopg

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

from checker import History, Read, Write, violations  # noqa: E402
from leave import leave  # noqa: E402
from probe import create, kill_drain, kill_engine  # noqa: E402
from stack import LOCAL, Postgres, Stack, wait_until  # noqa: E402

# A standby refuses to read a table as long as the lake is ahead of it; so it lags less than there is between two commits.
SETTINGS = {"fsync": "off", "coldfront.drain_ms": "2000"}
LAG = "500ms"
PAUSE_S = {"histories.wal": 0, "histories.lake": 2}
# A table for each write path, and the keys that are in it. Each key is two rows.
KEYS = {"histories.wal": range(0, 4), "histories.lake": range(4, 6)}
VICTIMS = ["engine", "primary", "drain", "standby", "other server"]


class Run:
    """Clients at work, and what they were told."""

    def __init__(self, stack: Stack, standby: Postgres, other: Postgres, seed: int) -> None:
        self.stack, self.seed = stack, seed
        self.servers = {"primary": stack.pg, "standby": standby, "other server": other}
        self.history = History()
        self.done = threading.Event()
        self.sessions = itertools.count(1)
        # The last acknowledged write of each key.
        self.latest: dict[int, Write] = {}
        self.miscounted: list[str] = []
        self.kills = 0

    def write(self, table: str, key: int) -> None:
        """Counts a key up, by an UPDATE or with new rows."""
        chance = random.Random(f"{self.seed} write {key}")
        versions = itertools.count(2)

        def work(db: psycopg.Connection) -> None:
            version = next(versions)
            write = Write(key, version, time.monotonic())
            self.history.writes.append(write)
            with db.transaction():
                # So that another server takes its token.
                if table == "histories.wal" and chance.random() < 0.05:
                    db.execute("SET LOCAL coldfront.commit_wait = 'lake'")
                if chance.random() < 0.7:
                    changed = db.execute(f"UPDATE {table} SET n = {version} WHERE id = {key}").rowcount
                else:
                    changed = db.execute(f"DELETE FROM {table} WHERE id = {key}").rowcount
                    db.execute(f"INSERT INTO {table} VALUES ({key}, {version}), ({key}, {version})")
                if changed != 2:
                    self.miscounted.append(f"a writer changed {changed} rows of key {key}")
            write.ended = time.monotonic()
            write.token = db.execute("SELECT coldfront.last_watermark()").fetchone()[0]
            self.latest[key] = write
            self.done.wait(PAUSE_S[table])

        self.repeat(self.stack.connect, work)

    def read(self, number: int) -> None:
        """Reads on one of the servers, now and then with the token of a write that somebody else made."""
        server = list(self.servers)[number % 3]
        chance = random.Random(f"{self.seed} read {number}")
        known: dict[psycopg.Connection, int] = {}

        def work(db: psycopg.Connection) -> None:
            table, keys = chance.choice(list(KEYS.items()))
            newest = max((self.latest[key] for key in keys if key in self.latest), key=lambda write: write.ended or 0, default=None)
            wanted = newest if chance.random() < 0.5 else None
            if wanted:
                db.execute(f"SET coldfront.min_watermark = '{wanted.token}'")
            began = time.monotonic()
            rows = db.execute(f"SELECT id, n FROM {table}").fetchall()
            found: dict[int, list[int]] = {}
            for key, version in rows:
                found.setdefault(key, []).append(version)
            is_current = server == "primary" or (server == "other server" and table == "histories.lake")
            session = known.setdefault(db, next(self.sessions))
            self.history.reads.append(Read(session, server, is_current, began, time.monotonic(), keys, found, wanted))
            if wanted:
                db.execute("RESET coldfront.min_watermark")

        self.repeat(self.servers[server].connect, work)

    def repeat(self, connect: Callable[[], psycopg.Connection], work: Callable[[psycopg.Connection], None]) -> None:
        """Until the run is over. An error is no answer, and a connection that broke is made anew."""
        while not self.done.is_set():
            try:
                with connect() as db:
                    while not self.done.is_set():
                        try:
                            work(db)
                        except psycopg.Error:
                            if db.closed:
                                break
            except psycopg.Error:
                self.done.wait(0.05)

    def is_busy(self) -> Callable[[], bool]:
        """Whether every key has been written since this call, and much been read."""
        versions, reads = {key: write.version for key, write in self.latest.items()}, len(self.history.reads)
        keys = [key for keys in KEYS.values() for key in keys]
        return lambda: len(self.history.reads) > reads + 20 and all(key in self.latest and self.latest[key].version > versions.get(key, 0) for key in keys)

    def strike(self, victim: str) -> None:
        self.kills += 1
        if victim == "engine":
            kill_engine(self.stack)
        elif victim == "drain":
            wait_until("a drain", lambda: kill_drain(self.stack))
        else:
            self.servers[victim].kill()
            self.servers[victim].start()


def start_other(stack: Stack) -> Postgres:
    """A server of its own, which reads the tables from the lake."""
    other = Postgres(stack.dir / "other", stack.run_dir, {}, {**stack.coldfront_settings(), **SETTINGS})
    other.start()
    other.ensure_database()
    with stack.connect() as writer, other.connect() as db:
        db.execute("CREATE EXTENSION coldfront; CREATE SCHEMA histories")
        stack.give_secrets(db)
        for (reference,) in writer.execute("SELECT iceberg_table FROM coldfront.tiered_views WHERE schema_name = 'histories'").fetchall():
            namespace, name = reference.split(".")[-2:]
            db.execute("SELECT coldfront.adopt_iceberg_table('histories', %s, %s)", [name.strip('"'), namespace.strip('"')])
    return other


def run(stack: Stack, seconds: float, seed: int, readers: int = 6) -> Run:
    with stack.connect() as db:
        db.execute("CREATE SCHEMA histories")
        for table, keys in KEYS.items():
            schema, name = table.split(".")
            create(db, schema, name, "id bigint, n bigint")
            db.execute("SELECT coldfront.set_write_path(%s, %s, %s)", [schema, name, name])
            db.execute(f"INSERT INTO {table} SELECT k, 1 FROM generate_series({keys[0]}, {keys[-1]}) AS k, generate_series(1, 2)")
    standby = stack.pg.base_backup("standby", "-R", recovery_min_apply_delay=LAG)
    standby.start()
    other = start_other(stack)
    try:
        made = Run(stack, standby, other, seed)
        made.history.writes += [Write(key, 1, 0, 0) for keys in KEYS.values() for key in keys]
        clients = [threading.Thread(target=made.write, args=(table, key)) for table, keys in KEYS.items() for key in keys]
        clients += [threading.Thread(target=made.read, args=(number,)) for number in range(readers)]
        for client in clients:
            client.start()
        chance, victims = random.Random(seed), itertools.cycle(VICTIMS)
        end = time.monotonic() + seconds
        while time.monotonic() < end:
            wait_until("reads and writes", made.is_busy())
            time.sleep(chance.uniform(0, 2))
            made.strike(next(victims))
        made.done.set()
        for client in clients:
            client.join()
        return made
    finally:
        standby.kill()
        other.kill()


def verdict(made: Run) -> list[str]:
    """Prints what was wrong, and what was done."""
    wrong = made.miscounted + violations(made.history)
    for sentence in wrong[:20]:
        print(sentence, flush=True)
    acknowledged = sum(write.ended is not None for write in made.history.writes)
    reads = made.history.reads
    places = ", ".join(f"{count} on the {server}" for server, count in sorted(Counter(read.server for read in reads).items()))
    asked = Counter(read.server for read in reads if read.wanted)
    told = f"{acknowledged} writes; {len(reads)} reads: {places}; {asked.total()} with a token, {asked['other server']} of them elsewhere; {made.kills} kills"
    print(f"histories: {told}, {len(wrong)} wrong answers, seed {made.seed}")
    return wrong


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--seconds", type=float, default=600)
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    parser.add_argument("--readers", type=int, default=12)
    options = parser.parse_args()
    os.umask(0o022)  # PostgreSQL's user has to pass through our directories
    with Stack(LOCAL / "tests" / f"histories-{os.getpid()}", settings=SETTINGS) as stack:
        wrong = verdict(run(stack, options.seconds, options.seed, options.readers))
        stack.keep = bool(wrong)
    return 1 if wrong else 0


if __name__ == "__main__":
    leave(main())
