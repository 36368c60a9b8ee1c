"""What a DBA does to a production site, and what happens to it. Each action may run beside any other."""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable
from contextlib import AbstractContextManager, ExitStack, suppress
from dataclasses import dataclass, field
from datetime import date
from pathlib import Path

import journal
import probe
import psutil
import psycopg
import recovery
from installation import OWNER, Installation
from life_tables import RETENTION_DAYS, STEP_DAYS_MAX, TABLES, Table
from stack import Postgres

ROLLUP = "SELECT date_trunc('day', ts, 'UTC') AS day, count(*) AS n, sum(amount) AS total FROM {} GROUP BY 1"
TIERED = [table for table in TABLES if table.tiering]
# An earlier or an overlapping action has untiered the table, or has tiered it again.
OVERTAKEN = "is not a tiered table|is not tiered$|is neither an Iceberg table nor|the tiering of .* is disabled|was enabled again"
NO_ERASURE = f"{OVERTAKEN}|while a range of it is being archived|another program may be about to commit"
# On small disks, this table is large enough to fill one. Its rows never change.
BULK = """
    CREATE TABLE bulk (id int PRIMARY KEY, ts timestamptz NOT NULL, body text);
    INSERT INTO bulk SELECT i, now() - interval '1000 days' + i * interval '20 min', repeat(md5(i::text), 20) || repeat(md5(i || 'x'), 10)
                       FROM generate_series(1, 70000) AS i"""
BULK_DIGEST = "SELECT count(*), sum(id), sum(hashtext(body)::bigint) FROM bulk"
LACK_OF_SPACE = "needs about .* on the disk of|free above the floor|its disk must keep"
OFFLOADED_SIZE = "2 kB"
# The clock has jumped by weeks in the middle of an upload.
OVERDUE_UPLOAD = "has left no recent list of its objects"
# An erasure has removed the snapshot.
NO_ROLLBACK = "has expired or is not a committed state"
ERRORS = "SELECT problem FROM coldfront.check('1 min') WHERE severity = 'error'"


@dataclass
class Backup:
    server: Postgres
    offset_s: int
    began: date


@dataclass
class Scene:
    """What the actions of one round share, and what they leave to be checked after it."""

    site: Installation
    backups: list[Backup]
    acknowledged: list = field(default_factory=list)
    dumps: list[Path] = field(default_factory=list)
    copies: list[str] = field(default_factory=list)
    readings: list[journal.Reading] = field(default_factory=list)
    # On a heap table too, an older snapshot sees the new columns of these tables.
    migrated: set[str] = field(default_factory=set)
    # The plain server imitates a rollback only while the columns stay the same.
    columns_lock: threading.Lock = field(default_factory=threading.Lock)
    wants_recovery: bool = False
    is_disrupted: bool = False
    # Lets an action go on after an error that has one of these messages, or that the round allows.
    tolerating: Callable[[str], AbstractContextManager] | None = None
    # It has an item for each call of offload(), and `removals` the number of objects of each run of expire-bucket.
    policy_changes: list = field(default_factory=list)
    removals: list[int] = field(default_factory=list)
    # What the actions have achieved, for the report.
    events: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class Action:
    name: str
    run: Callable[[Scene, random.Random, Table], None]
    tables: list[Table]
    # The messages that the manual allows, beyond the errors after which any transaction is retried. Most of ColdFront's
    # refusals have the same SQLSTATE as a failed pass, so that would say too little.
    errors: str | None
    # It makes the statements of others fail.
    disrupts: bool
    # It steps the clock.
    jumps: bool
    weight: int


ACTIONS: dict[str, Action] = {}


def action(tables: list[Table] = TABLES, errors: str | None = None, disrupts: bool = False, jumps: bool = False, weight: int = 2) -> Callable:
    def register(run: Callable) -> Callable:
        ACTIONS[run.__name__] = Action(run.__name__, run, tables, errors, disrupts, jumps, weight)
        return run

    return register


def as_owner(scene: Scene, *statements: str) -> None:
    with scene.site.as_owner() as db:
        for statement in statements:
            db.execute(statement)


def in_journal(scene: Scene, table: Table, statement: str) -> None:
    with scene.site.as_owner() as db:
        scene.acknowledged.append(journal.commit(db, table, [statement]))


def tiering_call(table: Table, days: int, more: str = "") -> str:
    return f"CALL coldfront.tier_table('{table.name}', {table.tiering}, hot_period => '{days} days'{more})"


@action(TIERED, OVERTAKEN, weight=5)
def tiering(scene: Scene, chance: random.Random, table: Table) -> None:
    """The table may be tiered already, and then gets a new hot period."""
    method = f"SET coldfront.first_pass_min_size = {chance.choice([0, -1])}"
    as_owner(scene, method, tiering_call(table, chance.choice([7, 30, 90, 200])), f"CALL coldfront.archive_now('{table.name}')")


@action(TIERED, OVERTAKEN)
def untiering(scene: Scene, _: random.Random, table: Table) -> None:
    as_owner(scene, f"CALL coldfront.untier_table('{table.name}')")


@action([table for table in TABLES if table.expires], OVERTAKEN)
def retention(scene: Scene, chance: random.Random, table: Table) -> None:
    period = f", retention_period => '{RETENTION_DAYS + chance.choice([0, 100])} days'"
    as_owner(scene, tiering_call(table, 30, period), f"CALL coldfront.archive_now('{table.name}')")


@action(weight=4)
def migration(scene: Scene, chance: random.Random, table: Table) -> None:
    name, column = table.name, f"c{chance.randrange(3)}"
    choices = [
        f"ALTER TABLE {name} ADD COLUMN IF NOT EXISTS {column} int",
        f"ALTER TABLE {name} ADD COLUMN IF NOT EXISTS {column} int DEFAULT {chance.randrange(100)}",
        f"ALTER TABLE {name} DROP COLUMN IF EXISTS {column}",
        f"ALTER TABLE {name} ALTER {column} TYPE bigint",
        f"CREATE INDEX IF NOT EXISTS {name}_note ON {name} (note)",
        f"DROP INDEX IF EXISTS {name}_note",
    ]
    scene.migrated.add(name)
    with scene.columns_lock:
        in_journal(scene, table, f"{chance.choice(choices)} {journal.ANY_RESULT}")


@action()
def backfill(scene: Scene, chance: random.Random, table: Table) -> None:
    change = chance.choice([f"c{chance.randrange(3)} = id % 7", "note = left(md5(note), 12)"])
    # The tables are too small for a large statement by the default measure.
    in_journal(scene, table, f"SET LOCAL coldfront.bulk_rows = {chance.choice([100, 100_000])}; UPDATE {table.name} SET {change} {journal.ANY_RESULT}")


@action(weight=6)
def old_snapshot(scene: Scene, chance: random.Random, table: Table) -> None:
    """Readers take their snapshots one after the other, and read the table only when the other actions are well ahead."""
    site, readers = scene.site, []
    with ExitStack() as stack:
        for number in range(6):
            where, server = ("the standby", site.standby or site.pg) if number % 3 else ("the primary", site.pg)
            db = stack.enter_context(server.connect(user=OWNER))
            db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
            readers.append((where, db, *journal.last_entry(db, table)))
            time.sleep(chance.uniform(0, 1))
        for where, db, entry, at in readers:
            # A reader that holds up replay is canceled, and so is one whose rows have been removed.
            with db, suppress(psycopg.errors.SerializationFailure):
                for condition in "", " AND id > 0", " AND account >= 0":
                    db.execute(f"SET LOCAL enable_seqscan = {not condition}")
                    scene.readings.append(journal.read(db, f"an old snapshot on {where}", table, entry, at, condition))


@action([table for table in TABLES if not table.tiering], errors=NO_ROLLBACK, weight=3)
def rollback(scene: Scene, chance: random.Random, table: Table) -> None:
    """It undoes what the application writes during a second or so."""
    name, any_result = table.name, journal.ANY_RESULT
    with scene.columns_lock, scene.site.as_owner() as db, scene.site.as_owner() as other:
        with db.transaction():
            save = f"SELECT {any_result} {journal.ON_HEAP} DROP TABLE IF EXISTS saved; CREATE TABLE saved AS TABLE {name} {any_result}"
            journal.commit(db, table, [save])
            # The application waits for its turn meanwhile.
            if name != "on_path_lake":
                other.execute("SELECT coldfront.drain(%s)", [name])
            (snapshot,) = other.execute("SELECT snapshot_id FROM coldfront.snapshots(%s) WHERE is_current", [name]).fetchone()
        time.sleep(chance.uniform(0, 2))
        restore = f"DELETE FROM {name}; INSERT INTO {name} TABLE saved {any_result}"
        in_journal(scene, table, f"SELECT coldfront.rollback_table('{name}', {snapshot}) {any_result} {journal.ON_HEAP} {restore}")


@action()
def rollup(scene: Scene, chance: random.Random, table: Table) -> None:
    name = f"{table.name}_daily"
    with scene.site.as_owner() as db:
        if db.execute("SELECT to_regclass(%s)", [name]).fetchone() == (None,):
            db.execute(f"CALL coldfront.create_rollup('{name}', $${ROLLUP.format(table.name)}$$)")
        db.execute(f"DROP VIEW {name}" if chance.random() < 0.2 else f"CALL coldfront.refresh_rollup('{name}')")


@action(errors=NO_ERASURE)
def erasure(scene: Scene, _: random.Random, table: Table) -> None:
    as_owner(scene, f"CALL coldfront.erase_deleted_rows('{table.name}')")


@action()
def compaction(scene: Scene, _chance: random.Random, _table: Table) -> None:
    recovery.run_program(scene.site.pg, "compactor", "run", "--all")


@action(errors=r'column "c\d" of relation "\w+" does not exist|column "?c\d"? does not exist')
def dump(scene: Scene, chance: random.Random, _: Table) -> None:
    """pg_dump takes its snapshot before its locks, so it fails on any table that loses a column in between."""
    server = scene.site.pg
    path = server.dir / f"dump{next(scene.site.numbers)}"
    address = f"host=127.0.0.1 port={server.port} user={chance.choice([OWNER, server.user])} dbname={server.dbname}"
    server.tool("pg_dump", "-Fc", "-f", str(path), address)
    scene.dumps.append(path)


@action()
def backup(scene: Scene, _chance: random.Random, _table: Table) -> None:
    with scene.site.backing_up() as began:
        server = scene.site.base_backup()
        # The clock may have stepped meanwhile, and check() reports one that is behind what the backup has recorded.
        scene.backups.append(Backup(server, scene.site.clock.offset_s, began))


@action(weight=1)
def restore(scene: Scene, _chance: random.Random, _table: Table) -> None:
    """Closes a segment in the middle of the round. The oldest backup is later recovered to the end of what is archived."""
    with scene.site.connect() as db:
        db.execute("SELECT pg_switch_wal()")
    scene.wants_recovery = True


@action(errors="is being accessed by other users", disrupts=True, weight=1)
def copy(scene: Scene, _chance: random.Random, _table: Table) -> None:
    """A template must have no sessions."""
    source, name = scene.site.pg.dbname, f"copy{next(scene.site.numbers)}"
    with scene.site.connect(dbname="postgres") as db:
        db.execute(f"ALTER DATABASE {source} ALLOW_CONNECTIONS false")
        db.execute("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE datname = %s", [source])
        try:
            db.execute(f"CREATE DATABASE {name} TEMPLATE {source}")
        finally:
            db.execute(f"ALTER DATABASE {source} ALLOW_CONNECTIONS true")
    with scene.site.connect(dbname=name) as db:
        db.execute("SELECT coldfront.make_independent()")
    scene.copies.append(name)


@action(disrupts=True, weight=1)
def failover(scene: Scene, _chance: random.Random, _table: Table) -> None:
    scene.site.fail_over()


@action(disrupts=True)
def kill(scene: Scene, chance: random.Random, _: Table) -> None:
    server, victim = scene.site.pg, chance.choice(["server", "backend", "programs"])
    postmaster = server.daemon.process()
    if victim == "server":
        server.kill()
        return
    children = []
    with suppress(psutil.NoSuchProcess):
        children = postmaster.children(recursive=True) if postmaster else []
    for child in children:
        # A process that is ending has no command line.
        with suppress(psutil.NoSuchProcess):
            if child.name().startswith("coldfront-") if victim == "programs" else f"postgres: {OWNER} " in " ".join(child.cmdline()):
                child.kill()


@action(disrupts=True, weight=1)
def outage(scene: Scene, chance: random.Random, _: Table) -> None:
    """The warehouse refuses all access, as a lost mount does, or the engine hangs, which is the only way to it."""
    if chance.random() < 0.5:
        warehouse = scene.site.warehouse
        mode = warehouse.stat().st_mode
        warehouse.chmod(0)
        try:
            time.sleep(chance.uniform(1, 5))
            with scene.site.connect() as db:
                assert db.execute(ERRORS).fetchall(), "check() reports no error while the warehouse is inaccessible"
        finally:
            warehouse.chmod(mode)
        return
    postmaster = scene.site.pg.daemon.process()
    with suppress(psutil.NoSuchProcess):
        if engine := postmaster and probe.engine_of(postmaster):
            engine.suspend()
            time.sleep(chance.uniform(1, 5))
            engine.resume()


@action(errors=f"{OVERTAKEN}|another program may be about to commit", weight=20)
def bulk_work(scene: Scene, chance: random.Random, _: Table) -> None:
    tier = ["CALL coldfront.tier_table('bulk', 'ts', hot_period => '100 days')", "CALL coldfront.archive_now('bulk')"]
    erase = ["UPDATE bulk SET body = body WHERE id % 100 = 0", "CALL coldfront.erase_deleted_rows('bulk')"]
    with scene.site.as_owner() as db:
        is_tiered = db.execute("SELECT FROM coldfront.tiering_progress WHERE table_name = 'bulk' AND phase = 'done'").rowcount
    as_owner(scene, *(chance.choice([["CALL coldfront.untier_table('bulk')"]] * 2 + [erase]) if is_tiered else tier))


@action(jumps=True, weight=7)
def weeks(scene: Scene, chance: random.Random, _: Table) -> None:
    scene.site.clock.step(chance.randint(1, STEP_DAYS_MAX))
