"""The backup jobs of production and of its copies, and their operators, who do what check() and the errors say."""

from __future__ import annotations

import random
import re
from collections.abc import Callable
from datetime import timedelta

from actions import OFFLOADED_SIZE, Scene
from buckets import expire_bucket, offload
from other_servers import Staging
from stack import Postgres, StackError

IN_COPY, IN_SUCCESSOR = "In a copy", "In the successor"
DECISIONS = {IN_COPY: "SELECT coldfront.make_independent()", IN_SUCCESSOR: "SELECT coldfront.take_over()"}
UNDECIDED = r"cannot remove \d+ objects .* because this server was"
# The job of another server has just removed a list or a horizon that had become obsolete.
OVERTAKEN_JOB = r"/servers/.*(not found|NoSuchKey|does not exist)"
STAGING_BACKUP_DAYS = 3
WARNINGS = "SELECT DISTINCT ON (remedy) problem, remedy FROM coldfront.check('1 min') WHERE part IN ('buckets', 'published') AND severity = 'warning'"
HAS_MISTYPED = "SELECT FROM coldfront.offload_bucket, jsonb_to_recordset(requests) AS r (at_ms bigint, oldest_ms bigint) WHERE oldest_ms > at_ms"


def run_sql(scene: Scene, server: Postgres, statement: str) -> None:
    with server.connect() as db:
        if statement.startswith(tuple(DECISIONS.values())):
            scene.site.undecided.discard(db.execute("SHOW data_directory").fetchone()[0])
        elif "coldfront.offload(" in statement and server is scene.site.pg:
            scene.policy_changes.append(statement)
        db.execute(statement)


def follow_remedies(scene: Scene, server: Postgres, role: str, may_dismiss: Callable[[str], bool]) -> None:
    """A remedy in SQL is run without a thought. One that leaves a choice is answered truthfully."""
    with server.connect() as db:
        findings = db.execute(WARNINGS).fetchall()
    for problem, remedy in findings:
        if remedy.startswith(("SELECT", "CALL")):
            statement = remedy
        elif choice := re.search(f"-- {role}: (.*)", remedy):
            statement = choice[1]
        elif choice := re.search(rf"{role}, run (CALL .*\))", remedy):
            statement = choice[1]
        elif (call := re.search(r"coldfront\.dismiss_server\(.*\)", remedy)) and may_dismiss(problem):
            statement = f"SELECT {call[0]}"
        else:
            continue
        run_sql(scene, server, statement)
        scene.events.append("the remedy " + re.search(r"coldfront\.(\w+)", statement)[1])


def expire(scene: Scene, chance: random.Random, server: Postgres, role: str, *options: object) -> None:
    """The operator does not always read the error of a server that may be a copy."""

    def run() -> str | None:
        # After a failover, another server answers at this address.
        is_undecided = str(server.data) in scene.site.undecided and not scene.is_disrupted
        done = expire_bucket(server, *options, check=False, at_once=False)
        removed = sum(map(int, re.findall(r"removed (\d+) objects", done.stdout)))
        assert not (removed and is_undecided), f"expire-bucket has removed {removed} objects for {server.dir}, which may be a copy"
        scene.removals.append(removed)
        return done.stdout + done.stderr if done.returncode else None

    error = run()
    if error and re.search(UNDECIDED, error):
        if chance.random() < 0.3:
            return
        assert DECISIONS[role] in error, error
        run_sql(scene, server, DECISIONS[role])
        scene.events.append(f"a refusal of expire-bucket {role.lower()}")
        error = run()
    if error and re.search(OVERTAKEN_JOB, error, re.IGNORECASE):
        error = run()
    if error:
        raise StackError(f"expire-bucket failed for {server.dir}: {error}")


def is_among(problem: str, directories: list) -> bool:
    return any(f":{directory}" in problem for directory in directories)


def run_production_job(scene: Scene, chance: random.Random, table_name: str) -> None:
    """The oldest backup is kept like a yearly one. The backups of a former primary are those of this one."""
    site = scene.site
    with site.job_lock:
        with site.connect() as db:
            # expire-bucket refuses a database that has never offloaded, and a short life may end before it does so by chance.
            if not db.execute("SELECT FROM coldfront.buckets").rowcount:
                scene.policy_changes.append(table_name)
                offload(db, site.buckets[0], table_name, min_size=OFFLOADED_SIZE)
            # A second mistake would confirm the first, and so would a repeated run after a jump of the clock.
            mistypes = chance.random() < 0.2 and not scene.is_disrupted and not db.execute(HAS_MISTYPED).rowcount
        follow_remedies(scene, site.pg, IN_SUCCESSOR, lambda problem: not is_among(problem, [it.server.data for it in site.stagings]))
        unfinished = [site.clock.now().date(), *site.unfinished_backups]
        yearly, *others = [it.began for it in scene.backups] or unfinished[:1]
        released, site.kept_days = site.kept_days - {yearly}, site.kept_days | {yearly}
        oldest = unfinished[0] + timedelta(days=1) if mistypes else min(unfinished + others)
        scene.events.extend(["a mistyped date"] * mistypes)
        options = ["--oldest-backup", oldest, "--keep-at", yearly, *(f"--release={day}" for day in released)]
        expire(scene, chance, site.pg, IN_SUCCESSOR, *options)


def run_staging_job(scene: Scene, chance: random.Random, staging: Staging) -> None:
    """Only a discarded copy is gone for good and has no older backups than this one."""
    follow_remedies(scene, staging.server, IN_COPY, lambda problem: is_among(problem, scene.site.discarded))
    with staging.server.connect() as db:
        if not db.execute("SELECT FROM coldfront.buckets").rowcount:
            return
    expire(scene, chance, staging.server, IN_COPY, "--oldest-backup", scene.site.clock.now().date() - timedelta(days=STAGING_BACKUP_DAYS))
