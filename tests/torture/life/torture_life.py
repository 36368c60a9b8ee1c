"""Simulates years of a production site, and compares it with a plain server that does not have the library.

An ordinary owner's application writes to every kind of table. In each round, up to three actions of a DBA overlap with it and
with the server's own maintenance. The primary, the standby, readers with old snapshots on both, a logical slot on the standby,
the rollups, each new dump and copy, a paused standby and every retained backup are then compared with the plain server, and
the staging copies with their own heap tables. Any error that the manual does not allow is a failure, and so is an error in
check().

The seed decides the actions and the statements, but not their timing. A failure prints the seed and the actions, keeps the
directory of the servers, and exits with 1.

examples:
  torture_life.py --seconds 3600
  torture_life.py --seed 7 --rounds 12 --actions tiering,untiering,migration,kill
  torture_life.py --seconds 600 --small-disks
"""

from __future__ import annotations

import argparse
import itertools
import os
import random
import re
import shutil
import sys
import tempfile
import threading
import time
import traceback
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from datetime import timedelta
from pathlib import Path

import psycopg

sys.path.insert(0, str(Path(__file__).resolve().parents[2] / "lib"))

import fresh_cluster
import journal
import life_tables
from actions import ACTIONS, BULK, BULK_DIGEST, ERRORS, LACK_OF_SPACE, OFFLOADED_SIZE, OVERDUE_UPLOAD, ROLLUP, TIERED, Action, Backup, Scene, tiering_call
from bucket_actions import PUBLISH
from buckets import Store, offload, running_store
from installation import LIFE_DAYS_MAX, Installation, allow_connections
from life_tables import TABLES, USED_DAYS, Table
from other_servers import MASKED, Staging
from published import read_with_duckdb
from stack import LOCAL, Postgres, StackError, wait_until
from standby_slot import Consumer

RETRIED = {"40001", "40P01", "55P03"}
RETRIED_MESSAGES = "could not serialize access|deadlock detected"
# None stands for a lost connection.
AFTER_DISRUPTION = {None, "08001", "08006", "08007", "57014", "57P01", "57P02", "57P03", "58000", "58030", "25006", "55000"}
DISK_FULL = "53100"
# Production must never leave a table to one of its copies.
DISPLACED = "another server|copy of its publisher"
# A jump of the clock ends any time limit of a worker, and the server repeats this work only after ten minutes.
POSTPONED = "could not check the keys .*(was terminated|time)"
# The oldest backup stays until it is a year old.
BACKUPS_KEPT, BACKUP_AGE_MAX, ATTEMPTS_MAX = 2, timedelta(days=365), 8
# The parts in which the messages of one cause differ.
VARYING = rf"\S*({'|'.join(table.name for table in TABLES)})\S*|\S*[\d/]\S*"


class Life:
    def __init__(self, site: Installation, oracle: journal.Oracle, seed: int, actions: list[Action], report: Report) -> None:
        self.site, self.oracle, self.chance, self.actions, self.report = site, oracle, random.Random(seed), actions, report
        self.backups: list[Backup] = []
        self.consumer = Consumer(site, oracle.db) if site.is_logical else None
        self.bulk_digest, self.is_squeezed, self.is_filled, self.has_jump = None, False, False, False

    def begin(self, is_offloaded: bool, is_published: bool) -> None:
        now = self.site.clock.now()
        with self.site.as_owner() as db, self.site.connect() as admin:
            db.execute(journal.CREATE)
            for table in TABLES:
                for statement in table.on_primary(now, LIFE_DAYS_MAX // 365):
                    with db.transaction():
                        db.execute(statement)
                db.execute("INSERT INTO turn VALUES (%s)", [table.name])
                journal.commit(db, table, [table.load(now)])
            admin.execute("SELECT coldfront.set_write_path('public', 'on_path_lake', 'lake')")
            if self.site.has_small_disks:
                db.execute(BULK)
                self.bulk_digest = db.execute(BULK_DIGEST).fetchone()
            if is_offloaded:
                offload(admin, self.site.buckets[0], None, PUBLISH if is_published else "", OFFLOADED_SIZE)
            for table in TIERED:
                db.execute(tiering_call(table, 30))
                db.execute(f"CALL coldfront.archive_now('{table.name}')")
        self.verify(Scene(self.site, self.backups), has_failed_over=False)

    def choose(self) -> list[tuple[Action, Table]]:
        """Overlapping actions mostly meet on one table. Only one of a round disrupts the others, and only one steps the clock."""
        chosen, focus = {}, self.chance.choice(TABLES)
        for it in self.chance.choices(self.actions, [it.weight for it in self.actions], k=3):
            if it.name not in chosen and not any(it.disrupts and other.disrupts or it.jumps and other.jumps for other, _ in chosen.values()):
                chosen[it.name] = (it, focus if focus in it.tables else self.chance.choice(it.tables))
        return list(chosen.values())

    def play_round(self) -> None:
        chosen, scene, is_over = self.choose(), Scene(self.site, self.backups), threading.Event()
        self.report.history.append(f"{self.site.clock.now():%Y-%m-%d}: " + ", ".join(f"{it.name}({table.name})" for it, table in chosen))
        print(self.report.history[-1], flush=True)
        scene.is_disrupted = any(it.disrupts for it, _ in chosen)
        self.has_jump = any(it.jumps for it, _ in chosen)
        self.is_filled = any(it.name == "full_disk" for it, _ in chosen)
        allowed = RETRIED | (AFTER_DISRUPTION if scene.is_disrupted else set()) | ({DISK_FULL} if self.is_filled else set())
        scene.tolerating = lambda messages: self.tolerating("a step", allowed, messages)
        # One writer keeps to the tables on which the DBA is working.
        targets = [TABLES, [table for _, table in chosen]]
        self.is_squeezed = self.site.has_small_disks and self.chance.random() < 0.7 and not self.is_filled
        disks = self.site.squeezed(self.chance.choice([0, 10, 30, 60, 150])) if self.is_squeezed else nullcontext()
        with disks, ThreadPoolExecutor(len(targets) + len(chosen) + 1) as pool:
            writers = [pool.submit(self.write, scene, self.new_chance(), allowed, tables, is_over) for tables in targets]
            if self.consumer:
                writers.append(pool.submit(self.consumer.follow, is_over))
            acting = [pool.submit(self.act, scene, self.new_chance(), allowed, it, table) for it, table in chosen]
            try:
                spans = [future.result() for future in acting]
            finally:
                is_over.set()
            for writer in writers:
                writer.result()
        for (one, start, end), (other, other_start, other_end) in itertools.combinations(sorted(spans), 2):
            self.report.overlaps[one, other] += start < other_end and other_start < end
        self.verify(scene, has_failed_over=any(it.name == "failover" for it, _ in chosen))

    def new_chance(self) -> random.Random:
        return random.Random(self.chance.getrandbits(64))

    @contextmanager
    def tolerating(self, who: str, allowed: set[str | None], messages: str | None = None):
        if self.is_squeezed and who != "application":
            messages = "|".join(filter(None, [messages, LACK_OF_SPACE]))
        if self.has_jump and who != "application":
            messages = "|".join(filter(None, [messages, OVERDUE_UPLOAD]))
        try:
            yield
        except psycopg.Error as error:
            if error.sqlstate not in allowed and not (messages and re.search(messages, error.diag.message_primary or "")):
                raise
            self.report.allow(who, error.sqlstate or "disconnected", error)
        except StackError as error:
            # A program reports the SQLSTATE of the server's error in brackets, but pg_dump has only its message.
            states = set(re.findall(r"\[([0-9A-Z]{5})\]", str(error)))
            expected = "|".join(filter(None, [RETRIED_MESSAGES, messages]))
            if None not in allowed and not (states and states <= allowed) and not re.search(expected, str(error)):
                raise
            self.report.allow(who, "failed", error)

    def write(self, scene: Scene, chance: random.Random, allowed: set[str | None], tables: list[Table], is_over: threading.Event) -> None:
        while not is_over.wait(0.1):
            with self.tolerating("application", allowed), self.site.as_owner() as db:
                while not is_over.wait(0.05):
                    table = chance.choice(tables)
                    statements = [life_tables.statement(chance, table, self.site.clock.now()) for _ in range(chance.randint(1, 3))]
                    scene.acknowledged.append(journal.commit(db, table, statements))

    def act(self, scene: Scene, chance: random.Random, allowed: set[str | None], it: Action, table: Table) -> tuple[str, float, float]:
        # An event of an instant comes later, so that it meets the other actions in their middle.
        time.sleep(chance.uniform(0.3, 0.4) + chance.expovariate(5) * (it.disrupts or it.name in ("weeks", "restore")))
        start = time.monotonic()
        self.report.begun[it.name] += 1
        with self.tolerating(it.name, allowed, it.errors):
            it.run(scene, chance, table)
            self.report.completed[it.name] += 1
        return it.name, start, time.monotonic()

    def verify(self, scene: Scene, has_failed_over: bool) -> None:
        site, oracle = self.site, self.oracle
        self.reopen()
        site.drop_unprotected_standby(has_failed_over)
        with site.as_owner() as db:
            # Each later backup then has an entry from after the last step of the clock.
            for table in TABLES:
                self.patiently(lambda table=table: journal.commit(db, table, []))
            oracle.follow(db)
            lost = set(scene.acknowledged) - oracle.states.keys()
            # The standby is asynchronous.
            assert not lost or has_failed_over, f"{len(lost)} acknowledged transactions are lost"
            self.report.transactions += len(scene.acknowledged)
            for reading in scene.readings:
                if reading.name not in scene.migrated:
                    with suppress(*[journal.UnknownState] * has_failed_over):
                        oracle.compare_reading(reading)
                        self.report.compared[reading.where] += 1
            site.repair()
            site.assert_same_placement()
            if self.consumer:
                self.report.compared["a slot on the standby"] += self.patiently(self.consumer.compare)
            with site.standby.connect(user=db.info.user) as standby:
                self.patiently(lambda: oracle.compare(standby, "the standby", site.clock.now()))
            self.patiently(lambda: oracle.compare(db, "the primary", site.clock.now()))
            self.patiently(lambda: self.compare_rollups(db))
            if site.has_small_disks:
                assert db.execute(BULK_DIGEST).fetchone() == self.bulk_digest, "the rows of bulk have changed"
        if scene.is_disrupted or self.is_squeezed or self.has_jump:
            self.await_recovery(site.pg)
        self.assert_healthy(site.pg, site.pg.dbname)
        self.report.removed_objects += sum(scene.removals)
        self.report.events.update(scene.events)
        self.read_publications()
        self.verify_other_servers()
        with site.leaving_no_lists():
            self.verify_copies(scene, has_failed_over)
        assert not (crashes := site.crashes(self.is_filled)), "\n".join(crashes)

    def reopen(self) -> None:
        def is_open() -> bool:
            self.site.pg.start()
            allow_connections(self.site.pg)
            return True

        wait_until("the primary", is_open, 120, self.site.pg.log)

    @staticmethod
    def patiently(work) -> None:
        """The server's maintenance goes on, and a killed engine may still be starting."""
        for attempts_left in reversed(range(10)):
            try:
                return work()
            except psycopg.Error as error:
                if error.sqlstate not in RETRIED | {"58000"} or not attempts_left:
                    raise
                time.sleep(1)

    def compare_rollups(self, db: psycopg.Connection) -> None:
        """The buckets of expired rows may be frozen."""
        recent = f"WHERE day >= '{self.site.clock.now() - timedelta(days=USED_DAYS)}' ORDER BY day"
        for table in TABLES:
            if db.execute("SELECT to_regclass(%s)", [f"{table.name}_daily"]).fetchone() != (None,):
                expected = self.oracle.db.execute(f"SELECT * FROM ({ROLLUP.format(table.name)}) AS r {recent}", prepare=False).fetchall()
                found = db.execute(f"SELECT * FROM {table.name}_daily {recent}", prepare=False).fetchall()
                assert found == expected, f"the rollup of {table.name} differs in {sorted(set(found) ^ set(expected))[:4]}"

    def read_publications(self) -> None:
        """A published snapshot lags behind its table, but must have all its objects, and no row of a copy."""
        assert not self.site.traffic.intrusions, f"a copy has published {self.site.traffic.intrusions[:3]}"
        with self.site.connect() as db:
            # The table for bulk work has other columns, and no copy changes it.
            published = "published_location IS NOT NULL AND relation::text <> 'bulk'"
            locations = db.execute(f"SELECT published_location FROM coldfront.offload_status WHERE {published}").fetchall()
            displaced = db.execute("SELECT relation, trouble FROM coldfront.offload_status WHERE trouble ~ %s", [DISPLACED]).fetchall()
        assert not displaced, f"production does not publish {displaced}"
        for (location,) in locations:
            rows = read_with_duckdb(self.site.store, location, "id, note")
            assert len(rows) == len(dict(rows)), f"{location} has a row twice"
            assert all(key > 0 and note != MASKED for key, note in rows), f"{location} has rows of a copy"
            self.report.compared["a published table"] += 1

    def verify_other_servers(self) -> None:
        site = self.site
        if site.late_standby:
            with site.late_standby.server.connect() as db:
                self.patiently(lambda: self.oracle.compare_copy(db, "a paused standby"))
            self.report.compared["a paused standby"] += 1
        for it in list(site.stagings):
            it.rounds_left -= 1
            if it.rounds_left < 0 and not (it.stopped_until and site.clock.now() < it.stopped_until):
                self.retire(it)
            elif not it.stopped_until:
                self.verify_staging(it, "a staging copy")

    def verify_staging(self, it: Staging, what: str) -> None:
        self.patiently(lambda: it.compare(self.site.clock.now()))
        # The disruptions of the store and the jumps of the clock reach a copy too.
        self.await_recovery(it.server)
        self.report.compared[what] += 1

    def retire(self, it: Staging) -> None:
        """A new engine has no part of an object in its memory."""
        what = "a copy that was stopped" if it.stopped_until else "a staging copy"
        it.server.stop()
        it.start()
        self.verify_staging(it, what)
        self.site.discard(it)

    def end(self) -> None:
        for it in list(self.site.stagings):
            self.retire(it)

    def await_recovery(self, server: Postgres) -> None:
        """check() rightly reports the work that has failed, until the server has repeated it."""

        def has_recovered() -> bool:
            with server.connect() as db:
                errors = db.execute("SELECT problem, remedy FROM coldfront.check('1 min') WHERE severity = 'error'").fetchall()
                for problem, remedy in errors:
                    if re.search(POSTPONED, problem):
                        db.execute(remedy)
            assert not errors, f"check() reports {errors} in {server.dir}"
            return True

        wait_until("the server to recover by itself", has_recovered, 180)

    def assert_healthy(self, server: Postgres, database: str) -> None:
        with server.connect(dbname=database) as db:
            assert not (errors := db.execute(ERRORS).fetchall()), f"check() reports {errors} in {server.dir}"

    def verify_copy(self, server: Postgres, database: str, what: str) -> None:
        with server.connect(dbname=database, options="-c search_path=public") as db:
            self.patiently(lambda: self.oracle.compare_copy(db, what))
        self.assert_healthy(server, database)
        self.report.compared[what] += 1

    def verify_copies(self, scene: Scene, has_failed_over: bool) -> None:
        """A failover can lose commits that a dump or a backup of the same round has."""
        site, excused = self.site, (journal.UnknownState,) if has_failed_over else ()
        with site.connect(dbname="postgres") as admin:
            for name in scene.copies:
                self.verify_copy(site.pg, name, "a copy")
            for path in scene.dumps:
                admin.execute("CREATE DATABASE restored TEMPLATE template0")
                site.pg.tool("pg_restore", "--jobs=2", "-d", f"host=127.0.0.1 port={site.pg.port} user={site.pg.user} dbname=restored", str(path))
                try:
                    self.verify_copy(site.pg, "restored", "a dump")
                except excused:
                    pass
                admin.execute("DROP DATABASE restored WITH (FORCE)")
                path.unlink()
            for (name,) in admin.execute("SELECT datname FROM pg_database WHERE datname LIKE 'copy%'").fetchall():
                admin.execute(f"DROP DATABASE {name} WITH (FORCE)")
        while len(self.backups) > BACKUPS_KEPT:
            is_too_old = site.clock.now().date() - self.backups[0].began > BACKUP_AGE_MAX
            shutil.rmtree(self.backups.pop(0 if is_too_old else 1).server.dir)
        for backup in list(self.backups):
            try:
                with site.restored(backup.server, backup.offset_s, "immediate") as server:
                    self.verify_copy(server, site.pg.dbname, "a backup")
                self.report.backup_days = max(self.report.backup_days, (site.clock.now().date() - backup.began).days)
            except excused:
                self.backups.remove(backup)
        if has_failed_over and self.report.history[-1].count("backup(") and self.backups:
            # It may end after the point at which the new timeline begins.
            self.backups.pop()
        if scene.wants_recovery and self.backups:
            with site.restored(self.backups[0].server, site.clock.offset_s, "") as server:
                try:
                    self.verify_copy(server, site.pg.dbname, "a recovery from the archive")
                except excused:
                    pass


class Report:
    def __init__(self) -> None:
        self.history: list[str] = []
        self.rounds = self.transactions = self.days = self.backup_days = self.removed_objects = 0
        self.begun, self.completed, self.overlaps, self.compared = Counter(), Counter(), Counter(), Counter()
        self.errors, self.events = Counter(), Counter()

    def allow(self, who: str, state: str, error: Exception) -> None:
        self.errors[who, state, re.sub(VARYING, "…", str(error).strip().splitlines()[0])[:200]] += 1

    def idle_actions(self) -> list[str]:
        """An action that always ends in an allowed error tests nothing."""
        return [name for name, count in self.begun.items() if count >= ATTEMPTS_MAX and not self.completed[name]]

    def print(self, actions: list[Action]) -> None:
        names = sorted(it.name for it in actions)
        print("\nrounds in which two actions have overlapped, and how often each has completed")
        print(" " * 12 + "".join(f"{name[:5]:>6}" for name in names) + "  completed")
        for one in names:
            counts = "".join(f"{self.overlaps[min(one, other), max(one, other)] or '.':>6}" for other in names)
            print(f"{one:12}{counts}{self.completed[one]:11}")
        print("\nallowed errors")
        for (who, state, message), count in sorted(self.errors.items()):
            print(f"{who:12}{state:13}{count:5}  {message}")
        print("compared:", ", ".join(f"{what} {count} times" for what, count in sorted(self.compared.items())) or "no copies")
        print("met:", ", ".join(f"{what} {count} times" for what, count in sorted(self.events.items())) or "nothing rare")
        print(f"the oldest backup was restored after {self.backup_days} days, and expire-bucket removed {self.removed_objects} objects")


def live(seed: int, rounds: int, deadline: float, actions: list[Action], report: Report, store: Store, has_small_disks: bool) -> None:
    directory = LOCAL / "tests" / f"life-{os.getpid()}-{seed % 1000}"
    report.history = [f"seed {seed}"]
    with Installation(directory, store, has_small_disks, is_logical=seed % 3 == 0) as site:
        plain = Postgres(directory / "pg/plain", site.run_dir, {}, {"shared_preload_libraries": "", "fsync": "off", "shared_buffers": "16MB"})
        fresh_cluster.init(plain)
        try:
            plain.start()
            with plain.connect(dbname="postgres") as db:
                life, first_day = Life(site, journal.Oracle(db), seed, actions, report), site.clock.now()
                life.begin(is_offloaded=seed % 2 == 1 and ACTIONS["offloading"] in actions, is_published=seed % 4 == 3)
                for _ in range(rounds):
                    # On a busy machine, the set-up alone can use up the time.
                    if report.rounds and time.monotonic() > deadline:
                        break
                    life.play_round()
                    report.rounds += 1
                life.end()
                report.days += (site.clock.now() - first_day).days
        finally:
            plain.kill()


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seconds", type=float, help="begin further sites with the next seeds for this long (default: one site)")
    parser.add_argument("--rounds", type=int, default=100, help="the rounds of one site (default: %(default)s)")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    parser.add_argument("--actions", default=",".join(ACTIONS), help="a selection of: %(default)s")
    parser.add_argument("--small-disks", action="store_true", help="fill the disks nearly to the floor of free space in most rounds, as root")
    options = parser.parse_args()
    if unknown := set(options.actions.split(",")) - ACTIONS.keys():
        parser.error(f"there is no action {', '.join(sorted(unknown))}")
    os.umask(0o022)  # PostgreSQL's user has to pass through our directories.
    # Neither CREATE DATABASE nor the WAL for a slot knows a floor, and only small disks have the table for bulk work.
    left_out = ("copy", "lagging") if options.small_disks else ("bulk_work", "full_disk")
    actions, report = [ACTIONS[name] for name in options.actions.split(",") if name not in left_out], Report()
    deadline, has_failed = time.monotonic() + (options.seconds or float("inf")), False
    try:
        with tempfile.TemporaryDirectory() as directory, running_store(Path(directory), has_other_clocks=True) as store:
            for seed in itertools.count(options.seed):
                live(seed, options.rounds, deadline, actions, report, store, options.small_disks)
                if not options.seconds or time.monotonic() > deadline:
                    break
        assert not (idle := report.idle_actions()), f"these actions have never completed: {idle}"
    except Exception:
        traceback.print_exc()
        print("\nthe failure followed these actions:", *report.history, sep="\n  ")
        has_failed = True
    report.print(actions)
    summary = f"{report.rounds} rounds, {report.transactions} transactions and {report.days} days"
    print(f"torture of a life: {summary}, {int(has_failed)} failures, seed {options.seed}")
    return int(has_failed)


if __name__ == "__main__":
    sys.exit(main())
