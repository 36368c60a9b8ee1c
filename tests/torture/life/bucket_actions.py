"""The actions that concern the buckets, and the other servers that use them."""

from __future__ import annotations

import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path

import recovery
from actions import NO_ERASURE, OFFLOADED_SIZE, OVERTAKEN, TIERED, Scene, action, as_owner, tiering_call
from buckets import offload
from cloud import store_error
from installation import OWNER, allow_connections, stubs_in
from life_tables import STEP_DAYS_MAX, Table
from operators import run_production_job, run_staging_job
from other_servers import LateStandby, Staging, remove

OTHER_OFFLOAD = "has replaced the policy of this one"
# take_over() has listed a table that an overlapping action has untiered since.
OF_REMEDIES = f"{OTHER_OFFLOAD}|is not registered"
STAGINGS_MAX, STAGING_ROUNDS, STOPPED_DAYS_MIN = 2, (6, 30), 14
PUBLISH = "publish => '1 day'"
DIRECTORIES = "SELECT coldfront._metadata_location(iceberg_table) FROM coldfront._offloaded_entries(%s)"


def set_policy(scene: Scene, bucket: str | None, name: str | None, more: str = "") -> None:
    scene.policy_changes.append(bucket)
    with scene.site.connect() as db:
        offload(db, bucket, name, more if bucket and more else "older_than => '0'", OFFLOADED_SIZE)


@action(errors=OTHER_OFFLOAD, weight=4)
def offloading(scene: Scene, chance: random.Random, table: Table) -> None:
    bucket = chance.choice([*scene.site.buckets, scene.site.buckets[0], None])
    set_policy(scene, bucket, chance.choice([None, table.name]), chance.choice(["", "older_than => '100 days'", PUBLISH]))


@action(TIERED, f"{OVERTAKEN}|{OTHER_OFFLOAD}", weight=3)
def redirection(scene: Scene, chance: random.Random, table: Table) -> None:
    """The policy changes while a pass is uploading. When the call has returned, no file may be in the former bucket."""
    site, name, archive = scene.site, chance.choice([None, table.name]), f"CALL coldfront.archive_now('{table.name}')"
    first, other = chance.sample(site.buckets, 2)
    bucket, more = chance.choice([(None, ""), (other, ""), (first, "older_than => '100 days'")])
    if table.is_partitioned:
        # A longer hot period brings back no partition, so the pass would find no work.
        with scene.tolerating(OVERTAKEN):
            as_owner(scene, f"CALL coldfront.untier_table('{table.name}')")
    as_owner(scene, tiering_call(table, 280), archive)
    set_policy(scene, first, name)
    may_change, has_changed = threading.Event(), threading.Event()

    def hold() -> None:
        if not may_change.is_set():
            may_change.set()
            # The call may be waiting for the pass.
            has_changed.wait(2)

    with site.traffic.before_transfers(hold, "PUT"), ThreadPoolExecutor(1) as pool:
        archiving = pool.submit(as_owner, scene, tiering_call(table, 7), archive)
        archiving.add_done_callback(lambda _: may_change.set())
        may_change.wait()
        scene.events.append("a policy that changed during an upload" if archiving.running() else "a policy that changed after a pass")
        try:
            set_policy(scene, bucket, name, more)
        finally:
            has_changed.set()
        archiving.result()
    with site.connect() as db:
        directories = [Path(location.removeprefix("file://")).parent for (location,) in db.execute(DIRECTORIES, [table.name]) if location]
    strays = [url for directory in directories for url in stubs_in(directory).values() if not (bucket and url.startswith(bucket))]
    is_alone = len(scene.policy_changes) == 2
    assert not (strays and is_alone), f"{table.name} still has {strays[:3]} after a call for {bucket}"


@action(errors=OTHER_OFFLOAD, disrupts=True, weight=6)
def full_disk(scene: Scene, chance: random.Random, _: Table) -> None:
    """Another program takes the last byte of the primary's disk in the middle of a move, which the DBA may then take back."""
    site, disk = scene.site, scene.site.disks[scene.site.pg]
    source, target = chance.sample([None, *site.buckets], 2)
    set_policy(scene, source, None)
    transfers, is_full, is_over = iter(range(chance.randint(0, 5))), threading.Event(), threading.Event()
    lock = threading.Lock()

    def fill() -> None:
        with lock:
            if next(transfers, None) is None and not is_over.is_set():
                disk.fill()
                is_full.set()

    with site.traffic.before_transfers(fill, "PUT" if target else "GET"), ThreadPoolExecutor(1) as pool:
        moving = pool.submit(set_policy, scene, target, None)
        try:
            while not (moving.done() or is_full.wait(0.1)):
                pass
            if is_full.is_set():
                scene.events.append("a full disk during a move " + ("to the disk" if not target else "between buckets" if source else "to a bucket"))
                time.sleep(chance.uniform(1, 4))
        finally:
            with lock:
                is_over.set()
                disk.leave(disk.usage.total)
        if chance.random() < 0.5:
            target = source
            with scene.tolerating(OTHER_OFFLOAD):
                set_policy(scene, target, None)
        # The move is expected to fail. The action is complete once the files are in their place after all.
        with scene.tolerating(OTHER_OFFLOAD):
            moving.result()
    set_policy(scene, target, None)


@action(disrupts=True, weight=1)
def store_outage(scene: Scene, chance: random.Random, _: Table) -> None:
    """The servers retry for some seconds, so only the longer outages reach a statement."""
    response = chance.choice([store_error(500, "InternalError"), store_error(503, "ServiceUnavailable")])
    with scene.site.store.failing(lambda _: response):
        time.sleep(chance.uniform(1, 12))


@action(errors=OF_REMEDIES, weight=4)
def reclaiming(scene: Scene, chance: random.Random, table: Table) -> None:
    run_production_job(scene, chance, table.name)


def new_staging(scene: Scene, chance: random.Random) -> Staging | None:
    """It is a base backup, or a standby that is promoted as a rehearsal. That would be a failover if production were down."""
    site, is_rehearsal = scene.site, chance.random() < 0.3 and not scene.is_disrupted
    with site.backing_up():
        server = site.base_backup(*["-R"] * is_rehearsal)
        it = Staging(server, OWNER, f"{site.buckets[0].rpartition('/')[0]}/staging{next(site.numbers)}", chance.randint(*STAGING_ROUNDS))
        site.logs[server.log] = 0
        try:
            server.start()
            if is_rehearsal:
                recovery.promote(server)
            allow_connections(server)
            with server.connect() as db:
                site.traffic.copies.add(db.execute("SELECT coldfront._owner_id()").fetchone()[0])
                if db.execute("SELECT FROM coldfront.buckets").rowcount:
                    site.undecided.add(str(server.data))
            if it.has_lists():
                scene.readings.extend(it.make_twins())
                site.stagings.append(it)
                return it
        finally:
            if it not in site.stagings:
                remove(server)
                site.discarded.append(server.data)
    return None


def some_staging(scene: Scene, chance: random.Random) -> Staging | None:
    with scene.site.staging_lock:
        if len(scene.site.stagings) < STAGINGS_MAX and (not scene.site.stagings or chance.random() < 0.2):
            return new_staging(scene, chance)
        return chance.choice(scene.site.stagings)


@action(errors=f"{NO_ERASURE}|{OTHER_OFFLOAD}", weight=4)
def staging(scene: Scene, chance: random.Random, _: Table) -> None:
    """A copy changes and drops tables, offloads and publishes in its own path or an inherited one, and runs its backup job."""
    if not (it := some_staging(scene, chance)):
        return
    with it.lock:
        if it.stopped_until:
            if scene.site.clock.now() < it.stopped_until:
                return
            it.start()
        with scene.tolerating(NO_ERASURE):
            it.change(chance, scene.site.clock.now())
        with it.server.connect() as db:
            # A path that production has not named yet would be the copy's own.
            paths = [url for (url,) in db.execute("SELECT url FROM coldfront.buckets ORDER BY url")]
            if chance.random() < 0.7:
                bucket = chance.choice([it.path, None, *paths, *paths])
                offload(db, bucket, None, chance.choice(["", PUBLISH]) if bucket else "", OFFLOADED_SIZE)
        if chance.random() < 0.2:
            recovery.run_program(it.server, "compactor", "run", "--all")
        if chance.random() < 0.7:
            run_staging_job(scene, chance, it)


@action(weight=1)
def stopping(scene: Scene, chance: random.Random, _: Table) -> None:
    """A copy stays down for weeks, so that check() calls it silent."""
    if it := some_staging(scene, chance):
        with it.lock:
            chance.choice([it.server.stop, it.server.kill])()
            it.stopped_until = it.stopped_until or scene.site.clock.now() + timedelta(days=chance.randint(STOPPED_DAYS_MIN, 90))


@action(errors=OTHER_OFFLOAD, disrupts=True, jumps=True, weight=1)
def shutdown(scene: Scene, chance: random.Random, _: Table) -> None:
    """Production stays down for weeks, while its copies publish what they can and run their jobs."""
    site = scene.site
    site.pg.stop()
    try:
        for _ in range(2):
            site.clock.step(chance.randint(STOPPED_DAYS_MIN, STEP_DAYS_MAX) / 2)
            for it in list(site.stagings):
                with it.lock:
                    if not it.stopped_until:
                        recovery.run_program(it.server, "compactor", "run", "--all", "--task", "offload")
                        run_staging_job(scene, chance, it)
    finally:
        site.pg.start()


@action(weight=1)
def lagging(scene: Scene, _chance: random.Random, _: Table) -> None:
    """A second standby catches up and is paused again. No backup job needs to see it, but only a round of the marks worker."""
    site = scene.site
    with site.backing_up():
        if not site.late_standby:
            slot = f"late{next(site.numbers)}"
            site.late_standby = LateStandby(site.base_backup("-R", "--create-slot", f"--slot={slot}"), slot)
            site.logs[site.late_standby.server.log] = 0
        it = site.late_standby
        it.is_protected = False
        it.server.start()
        with site.connect() as db:
            it.catch_up_and_pause(db)
            db.execute("SELECT coldfront._note_standbys()")
            it.is_protected = it.is_streaming(db)
