"""Plays random histories of servers and their copies against the SQL that decides which one is the original.

Only the original, or a server on which take_over() was called, removes shared files. No copy changes the REST table or the publication of its
original, apart from the cases in `World.limit`. The original keeps working, and none of the `RULES` is dispensable.
"""

from __future__ import annotations

import json
import os
import random
import re
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from itertools import count

import psycopg
import pytest
from bare import Bare
from conftest import SCRATCH
from server_kinds import ALWAYS, QUIET
from simulated_servers import SCHEMAS, SIBLING, Schemas

pytestmark = pytest.mark.coldfront

# A shared directory with embedded catalogs, a REST catalog, and default warehouses with a table that is published in a bucket.
LAKES = ["warehouse", "rest", "bucket"]
INTERVAL_S, HOUR_S, STEPS = 300, 3600, 14
SUCCESSORS, CLONES = ["promotion", "pg_upgrade"], ["clone", "twin"]
# A twin is a clone that also has the machine's name and the directory. A paused standby has stopped at a recovery target.
KINDS = [*SUCCESSORS, *CLONES, "backup", "recovery", "paused_standby"]
FIRST_TABLE = "ice.lake.t"
CREATE = f"""INSERT INTO coldfront.tiered_views VALUES ('public', 't', '{FIRST_TABLE}', 't', NULL, true);
    INSERT INTO coldfront.lake_token VALUES ('{FIRST_TABLE}', '{{first}}'); SELECT model.put('token of {FIRST_TABLE}', 'first');
    INSERT INTO coldfront.server_identity (server, machine, data_directory, predecessors)
    VALUES (coldfront._server_id(), coldfront._machine(), current_setting('data_directory'), '{{}}')"""
OFFLOAD = """SELECT coldfront._name_bucket('s3://b'); INSERT INTO coldfront.offload_policy VALUES (0, 's3://b', NULL, 0);
    UPDATE coldfront.offload_bucket SET survey = '{"used_bytes": 0, "unused_bytes": 1000000000}'"""
NAME_LOCATION = "coldfront._add_location(0, 's3://b/tables/d', false, false)"
ADMIT = "SELECT coldfront._admit_refresh(l) FROM coldfront.publish_location AS l"
REFRESH = """UPDATE coldfront.publish_location SET refresh = refresh + 1, is_pointed = false, taken = requested,
        index = jsonb_build_object('publisher', coldfront._owner_id(), 'refresh', refresh + 1, 'token', gen_random_uuid());
    SELECT coldfront._point_readers(l) FROM coldfront.publish_location AS l"""
CHECK = """SELECT problem, remedy FROM coldfront.tiered_views AS v, coldfront._check_found_table(v, '1 min')
    UNION ALL SELECT problem, remedy FROM coldfront._check_copies('1 min') UNION ALL SELECT problem, remedy FROM coldfront._check_buckets('1 min')
    UNION ALL SELECT why, coldfront._origin_advice() FROM coldfront.publish_location AS l, coldfront._why_not_publisher(l) AS why WHERE why IS NOT NULL"""
CALL = r"SELECT \w+\.(?:take_over|dismiss_copies|make_independent)\([^)]*\)"
_numbers = count(1)


class Violation(AssertionError):
    pass


@dataclass(eq=False)
class Line:
    """A database that outlives its servers. A copy that becomes independent begins another one."""

    original: Server | None = None
    # Whether the original must write and publish, and whether it must remove files, without a call.
    must_serve: bool = True
    must_remove: bool = True
    # Whether a clone has left marks, to which the original yields if it moves too.
    has_clone: bool = False


@dataclass(eq=False)
class Server:
    schema: str
    line: Line
    # What the library and PostgreSQL would report.
    facts: dict[str, object]
    kind: str = "first"
    table: str = FIRST_TABLE
    commits: frozenset[str] = frozenset()
    is_running: bool = False
    born_at: float | None = None
    source: Server | None = None
    # The rest is the truth, which the SQL does not see.
    may_remove: bool = True
    was_replaced: bool = False
    has_moved: bool = False
    # For a successor, the marks of each predecessor that it has read, from the one that it found at first.
    readings: dict[str, list[float]] = field(default_factory=dict)
    # For a clone, the run in which the snapshot was taken, until it has had the chance to read a later mark.
    blind_since: object = None
    has_later_mark: bool = False


class World:
    def __init__(self, schemas: Schemas, lake: str, seed: int) -> None:
        self.schemas, self.lake, self.dice, self.now = schemas, lake, random.Random(f"{lake} {seed}"), 1.8e9
        self.log, self.seen, self.namesakes = [f"{lake}, seed {seed}"], Counter(), {}
        self.marks, self.commits, self.action = {}, {}, "publish" if lake == "bucket" else "write"
        schemas.begin(lake)
        self.first = Line()
        facts = {"timeline": "1/00000001", "machine": "first", "data_directory": "/first", "was_standby": False, "history": "", "run": "", "started_at": 0}
        self.first.original = server = Server(SCHEMAS[0], self.first, facts)
        self.servers = [server]
        schemas.fill(server.schema, None)
        self.run(server, CREATE + (f";{OFFLOAD}; SELECT {NAME_LOCATION}" if lake == "bucket" else ""))
        self.start(server)

    def run(self, server: Server, statement: str) -> list[tuple]:
        self.now += 0.001
        strays = json.dumps(sorted(self.commits.get(server.table, set()) - server.commits))
        facts = {"database": 1, "running_neighbor": "", "now": self.now, "strays": strays} | server.facts
        return self.schemas.run(server.schema, facts, statement.replace("$table", f"'{server.table}'::text"))

    def allows(self, server: Server, *calls: str) -> bool:
        try:
            for call in calls:
                self.run(server, f"SELECT {call}")
        except psycopg.errors.ObjectNotInPrerequisiteState:
            return False
        return True

    def identity(self, server: Server) -> str:
        return self.run(server, "SELECT coldfront._server_id()")[0][0]

    def note(self, server: Server, event: str) -> None:
        self.log.append(f"{(self.now - 1.8e9) / 60:6.1f} min  {server.schema} {event}")

    def require(self, condition: object, server: Server, violation: str) -> None:
        if not condition:
            self.note(server, violation)
            raise Violation("\n".join(self.log))

    def limit(self, server: Server, action: str) -> str | None:
        """Names the limit of docs/operations/backup.md or docs/internals/copies.md that lets a copy act as the original."""
        if server.has_moved:
            return None
        if server.blind_since:
            is_new = self.now - server.facts["started_at"] < INTERVAL_S
            is_behind = server.source.commits > server.commits
            if not (is_new and action == "publish" or action == "remove" and is_behind):
                return "a clone notices its original only by a mark that is newer than the snapshot"
        if action == "remove":
            return None
        if server.was_replaced:
            # In a REST catalog, the stamps of the commits lock it out. The model does not have them.
            return "a replaced server must stay stopped until its successor has published"
        heard = [marks[1:] for marks in server.readings.values() if marks[1:]]
        if server.readings and self.now - server.born_at >= INTERVAL_S:
            if all(self.now - marks[-1] >= 3 * INTERVAL_S and marks[-1] - marks[0] <= HOUR_S for marks in heard):
                return "a rehearsal takes the place of a former server that has gone silent"
        return None

    def work(self, server: Server) -> None:
        """Does what the background workers do, twice in each interval."""
        for (task,) in self.run(server, "SELECT coldfront._upkeep_tasks(false)"):
            self.run(server, task)
        if self.run(server, "SELECT coldfront._note_run()")[0][0]:
            self.run(server, "SELECT coldfront._renew_mark()")
        # A limit: until the call, a server that has moved or was displaced leaves no marks in a bucket, and so counts as silent.
        if self.lake == "bucket" and (server.has_moved or not self.run(server, "SELECT coldfront._marks_location()")[0][0]):
            return
        self.marks[self.identity(server)] = self.now
        for name, marks in server.readings.items():
            if marks[-1:] != [self.marks.get(name, 0)]:
                marks.append(self.marks.get(name, 0))
        server.blind_since = None if server.has_later_mark else server.blind_since
        for clone in self.servers:
            # A twin in the place that its original has left looks like an original beside its clone.
            yields_at_start = clone.born_at is None and (clone.has_moved or not server.has_moved)
            if clone.source is server and clone.blind_since and (yields_at_start or clone.blind_since == server.facts["run"]):
                clone.has_later_mark = True
                clone.blind_since = clone.born_at and clone.blind_since

    def writes(self, server: Server) -> bool:
        if self.lake == "rest":
            return self.allows(server, "coldfront._require_writer($table, (SELECT noted_by FROM coldfront.lake_token))")
        if self.dice.random() < 0.5:
            server.commits |= {f"{self.now}.json"}
            self.commits.setdefault(server.table, set()).update(server.commits)
        # Any copy can write. Archiving and compaction need more.
        return self.allows(server, "coldfront._require_file_owner($table, NULL)")

    def publishes(self, server: Server) -> bool:
        """Follows the phases of publishing/schedule.sql."""
        if self.run(server, ADMIT) != [(True,)]:
            return False
        self.run(server, REFRESH)
        for other in self.servers:
            other.was_replaced &= server is not self.first.original
        return True

    def removes(self, server: Server, is_compactor: bool) -> bool:
        """Follows expire-bucket, compactor/src/clones.rs or a purge."""
        if self.lake == "bucket":
            return not self.run(server, "SELECT coldfront._state_horizon(NULL, 0, '{}', '{}')")[0][0]["doubt"]
        review = ["coldfront._note_run()", "coldfront._leave_mark()", "coldfront._review_commits($table)"] * is_compactor
        return self.allows(server, "coldfront._require_file_owner($table, coldfront._lake_token($table))", *review, "coldfront._require_sole_run($table)")

    def jobs(self, server: Server, is_compactor: bool = True) -> None:
        """Tries everything, and checks the invariants."""
        action, line = self.action, self.first if self.lake == "bucket" else server.line
        serves = self.publishes(server) if action == "publish" else self.writes(server)
        if server is line.original:
            is_due = line.must_serve and self.now - server.facts["started_at"] > INTERVAL_S
            self.require(serves or not is_due, server, f"is the original, but does not {action}")
            self.seen[action] += is_due
        elif serves and self.lake != "warehouse":
            self.require(limit := self.limit(server, action), server, f"is a copy, but does {action}")
            self.seen[limit] += 1
        if self.removes(server, is_compactor):
            self.require(server.may_remove or self.limit(server, "remove"), server, "removes files that are not its own")
            self.seen["remove"] += 1
        else:
            self.require(server is not server.line.original or not server.line.must_remove, server, "is the original, but removes nothing")
        self.lower_expectations()

    def lower_expectations(self) -> None:
        # A copy that owns no table leaves no marks. It and its clone meet only once both own one, and then need more calls.
        for line in (line for lines in self.namesakes.values() if len(lines) > 1 for line in lines):
            line.must_serve = line.must_remove = False
        for server in self.running():
            if server is not server.line.original:
                leaves_marks = self.lake != "bucket" or not server.has_moved
                is_rival = bool(leaves_marks and server.blind_since)
                server.line.must_remove = False
                server.line.has_clone |= is_rival
                server.line.must_serve &= not (is_rival and (not server.has_moved or server.line.original.has_moved) or self.limit(server, self.action))

    def running(self) -> list[Server]:
        return [server for server in self.servers if server.is_running]

    def wait(self, rounds: int, step_s: int = INTERVAL_S // 2) -> None:
        for _ in range(rounds):
            self.now += step_s
            # A long step stands for many rounds, in which each copy finds new marks of the older servers.
            for server in self.running() if step_s > INTERVAL_S else self.dice.sample(self.running(), len(self.running())):
                self.work(server)
            self.lower_expectations()
        for server in self.running():
            self.jobs(server, is_compactor=self.dice.random() < 0.7)

    def start(self, server: Server) -> None:
        """A reboot looks like a restart. A job can come before the first round of the workers."""
        self.note(server, "restarts" if server.is_running else "starts")
        server.facts |= {"run": f"run{next(_numbers)}", "started_at": self.now, "running_neighbor": ""}
        source = server.source
        if server.born_at is None and server.kind not in CLONES and source and source.is_running and source.facts["machine"] == server.facts["machine"]:
            server.facts["running_neighbor"], server.readings = self.identity(source).split("/")[2], {}
        server.is_running, server.born_at = True, server.born_at or self.now
        self.lower_expectations()
        if self.dice.random() < 0.5:
            self.jobs(server, is_compactor=False)
        self.work(server)

    def stop(self, server: Server) -> None:
        self.note(server, "stops")
        server.is_running = False

    def move(self, server: Server) -> None:
        self.note(server, "moves")
        server.facts[self.dice.choice(["machine", "data_directory"])] = f"/moved{next(_numbers)}"
        server.may_remove, server.has_moved = False, True
        if server is server.line.original:
            server.line.must_remove = False
            server.line.must_serve &= self.lake == "warehouse" and not server.line.has_clone
        self.start(server)

    def copy(self, source: Server, kind: str) -> Server:
        """Makes a stopped copy. It takes the place of another server if there are too many."""
        if len(self.servers) == len(SCHEMAS):
            gone = self.dice.choice([it for it in self.servers if it not in (source, self.first.original, source.line.original)])
            self.stop(gone)
            self.servers.remove(gone)
        schema, number = min(set(SCHEMAS) - {it.schema for it in self.servers}), next(_numbers)
        new = replace(source, schema=schema, facts=dict(source.facts), kind=kind, source=source, is_running=False, born_at=None, has_later_mark=False)
        new.readings = {name: list(marks) for name, marks in source.readings.items() if kind in SUCCESSORS + CLONES}
        # In a bucket, a twin removes only what its own horizon gives up.
        new.may_remove &= kind == "twin" and self.lake == "bucket"
        new.was_replaced &= kind in CLONES
        new.has_moved = kind == "clone" or kind == "twin" and source.has_moved
        new.blind_since = source.facts["run"] if kind in CLONES else None
        # The model takes no snapshot in the moment between a yield and the worker's record of the new identity.
        self.run(source, "SELECT coldfront._record_identity()")
        self.schemas.fill(schema, source.schema)
        system, timeline = source.facts["timeline"].split("/")
        if kind == "pg_upgrade":
            self.run(new, "DELETE FROM coldfront.copy_file")
        if kind in SUCCESSORS:
            new.readings[self.identity(source)] = []
        if kind not in CLONES:
            self.run(new, "SELECT coldfront._renew_directory_stamp()")
            new.facts["timeline"] = f"{number}/00000001" if kind == "pg_upgrade" else f"{system}/{int(timeline) + (kind != 'backup'):08}"
            new.facts["was_standby"] = kind in ("promotion", "paused_standby")
            new.facts["history"] = "before 2027-01-01" if kind == "paused_standby" else "no recovery target specified"
        if kind != "twin":
            new.facts |= {"data_directory": f"/copy{number}"} if self.dice.random() < 0.25 else {"machine": f"machine{number}"}
        self.servers.append(new)
        self.note(new, f"is made from {source.schema}: {kind}, on {'the same' if new.facts['machine'] == source.facts['machine'] else 'another'} machine")
        return new

    def fail_over(self, line: Line, kind: str) -> None:
        """Replaces an original with a copy, which may lack its last minutes."""
        former, new = line.original, self.copy(line.original, kind)
        self.wait(self.dice.choice([0, 0, 1]))
        self.stop(former)
        self.note(new, "is the original from now on")
        former.was_replaced, new.was_replaced, line.original = True, False, new
        line.must_serve &= kind in SUCCESSORS
        line.must_remove = False
        self.start(new)

    def sibling(self, server: Server, **facts: object) -> Server:
        """Gives a server a further database in the same state."""
        self.schemas.fill(SIBLING, server.schema)
        return replace(server, schema=SIBLING, facts=server.facts | facts)

    def could_serve(self, database: Server) -> bool:
        """Whether a database would write or publish if all other servers were silent."""
        self.run(database, "UPDATE coldfront.server_identity SET has_marked = true; DELETE FROM coldfront.predecessor WHERE NOT is_dismissed")
        if self.lake == "rest":
            return self.run(database, "SELECT coldfront._may_change_tables(noted_by) FROM coldfront.lake_token")[0][0]
        self.run(database, "DELETE FROM coldfront.server_run")
        return bool(self.run(database, "SELECT 1 FROM coldfront.publish_location AS l WHERE coldfront._is_own_location(l)"))

    def require_copy(self, sibling: Server, server: Server) -> None:
        """A database of a rehearsal shares only the data directory with the one that has become independent."""
        self.run(sibling, "DELETE FROM coldfront.copy_file")
        self.schemas.db.execute(f"INSERT INTO {SIBLING}.copy_file TABLE {server.schema}.copy_file")
        self.schemas.db.execute(f"SELECT setval('{SIBLING}.stamp', last_value) FROM {server.schema}.stamp")
        self.require(not self.could_serve(sibling), server, "has a database that is not a copy")
        self.run(sibling, ";".join(["SELECT", *(task for (task,) in self.run(sibling, "SELECT coldfront._upkeep_tasks(false)") if "identity" in task)]))
        self.run(sibling, "DELETE FROM coldfront.copy_file")
        self.require(not self.could_serve(sibling), server, "has a database that is not a copy on its standbys")

    def copy_template(self, server: Server) -> None:
        """A template copy publishes nothing that it has inherited, and its calls decide nothing for the server."""
        self.note(server, "gets a template copy")
        copy, declared = self.sibling(server, database=2), "SELECT coldfront._declared_copy()"
        if self.lake == "bucket":
            # The original wants to remove files. Then comes the call after a failover, or a policy for another table.
            self.run(copy, "SELECT coldfront.make_independent('public', 't'); UPDATE coldfront.publish_location SET database_name = 'template'")
            copy.table = self.run(copy, "SELECT iceberg_table FROM coldfront.tiered_views")[0][0]
            self.run(copy, self.dice.choice(["SELECT", "SELECT coldfront.take_over()", "SELECT coldfront._name_bucket('s3://b')"]))
            self.require(not self.could_serve(copy), server, "has a template copy that publishes")
            copy = self.sibling(server, database=2)
            self.run(copy, "SELECT coldfront.make_independent('public', 't')")
            # A database that only publishes heap tables does not record its template.
            self.run(copy, "UPDATE coldfront.server_identity SET template = NULL FROM coldfront.publish_location")
        self.run(copy, "SELECT coldfront._end_succession()")
        self.require(self.run(copy, declared) == self.run(server, declared), server, "was made a copy by a template copy")

    def name_location_again(self, server: Server) -> None:
        """A database of a copy that does not know the location is given it, as by a script that has run on the original."""
        database = self.sibling(server)
        self.run(database, "DELETE FROM coldfront.publish_location")
        self.require(not self.allows(database, NAME_LOCATION), server, "replaces a publication that it has not inherited")

    def follow_remedy(self, server: Server) -> bool:
        """Makes the call that fits the truth if check() offers one, and otherwise pastes the remedy."""
        for problem, remedy in self.run(server, CHECK):
            is_original = server is server.line.original
            fitting = [call for call in re.findall(CALL, f"{remedy} {problem}") if bool(re.search("take_over|dismiss", call)) == is_original]
            if calls := fitting or re.findall(CALL, remedy or ""):
                self.call(server, calls[0])
                return True
        return False

    def call(self, server: Server, call: str) -> None:
        if "take_over" in call:
            for other in self.servers:
                if other.line is server.line and other.was_replaced and other.is_running:
                    self.stop(other)
        self.note(server, call)
        self.seen[re.search(r"\.(\w+)", call)[1]] += 1
        sibling = self.sibling(server) if "make_independent()" in call and server.readings and self.lake != "warehouse" else None
        self.run(server, call)
        if sibling:
            self.require_copy(sibling, server)
        table = self.run(server, "SELECT iceberg_table FROM coldfront.tiered_views")[0][0]
        if "take_over" in call:
            self.require(server is server.line.original, server, "is a copy, and was told to take over")
            for other in self.servers:
                other.may_remove &= self.lake == "bucket" or other.line is not server.line
        elif "make_independent" in call and (table != server.table or self.lake == "bucket"):
            server.table, server.line = table, Line(server)
        else:
            return
        # A twin that has yet to notice its original keeps that one's identity.
        others = [server.source.line] if server.blind_since and not server.has_moved else []
        self.namesakes.setdefault(self.identity(server), set()).update([server.line, *others])
        server.may_remove, server.was_replaced, server.has_moved, server.readings, server.blind_since = True, False, False, {}, None

    def slip(self, server: Server) -> None:
        """The operator of a rehearsal takes one table over, and then declares the server a copy."""
        self.note(server, "takes its table over by mistake")
        table, server.line.must_serve = server.table, False
        self.run(server, "SELECT coldfront.take_over('public', 't')")
        self.call(server, "SELECT coldfront.make_independent()")
        self.require(server.table != table, server, "keeps the table of its original")

    def tidy_up(self) -> None:
        """The operators follow the remedies on all running servers, after which each original must do everything."""
        if not self.first.original.is_running:
            self.start(self.first.original)
        for _ in range(8):
            # After a reboot, a publisher looks at its location only when an interval has passed.
            self.wait(3 if self.lake == "bucket" else 1)
            for server in self.running():
                self.jobs(server)
            if not [server for server in self.dice.sample(self.running(), len(self.running())) if server.is_running and self.follow_remedy(server)]:
                break
        else:
            self.require(False, self.first.original, "and the others still report problems")
        for server in self.running():
            # With the default warehouse, the twin of a server that publishes nothing shares nothing that it could harm.
            is_harmless = self.lake == "bucket" and server.line is not self.first
            self.require(server is server.line.original or is_harmless, server, "is a copy, but check() does not say so")
            server.line.must_serve = server.line.must_remove = True
        self.wait(3)

    def play(self, kinds: list[str] | None = None, events: list[str] | None = None) -> Counter:
        # Each history has many of a few kinds of events, and lacks the others.
        kinds = kinds or [*self.dice.sample(KINDS, 2), self.dice.choice(SUCCESSORS)]
        events = events or ["copy", "start", "wait", *self.dice.sample(["stop", "stop", "move", "failover", "failover", "hour", "jobs", "remedy", "tidy"], 4)]
        self.wait(1, INTERVAL_S)
        for _ in range(STEPS):
            server, kind = self.dice.choice(self.servers), self.dice.choice(kinds)
            match self.dice.choice(events):
                case "copy" if server.born_at:
                    new = self.copy(server, kind)
                    if self.dice.random() < 0.7:
                        self.start(new)
                case "failover" if kind != "twin" and server.line.original in self.servers:
                    self.fail_over(server.line, kind)
                case "start":
                    self.start(server)
                case "stop" if server.is_running:
                    self.stop(server)
                case "move" if server.born_at:
                    self.move(server)
                case "hour":
                    self.wait(1, HOUR_S + INTERVAL_S)
                case "remedy" if server.is_running:
                    self.follow_remedy(server)
                    self.jobs(server)
                case "slip" if server.is_running and server.readings and server.source is server.line.original and not server.has_moved:
                    self.slip(server)
                case "tidy":
                    self.tidy_up()
                case "jobs" if server.is_running:
                    self.jobs(server, is_compactor=False)
                case "wait":
                    self.wait(self.dice.choice([1, 1, 3, 3, 7]))
        if self.lake != "warehouse" and self.running():
            self.copy_template(server := self.dice.choice(self.running()))
            if self.lake == "bucket" and self.run(server, "SELECT model.get('index')")[0][0]:
                self.name_location_again(server)
        self.tidy_up()
        return self.seen


# A lake, a kind of copy and events, with the rules that such histories need: a function, a part of it, and what replaces that.
NEEDS = {
    "warehouse clone copy move": [
        ("_has_moved", "coldfront._machine()", "i.machine"),
        ("_has_moved", "current_setting('data_directory')", "i.data_directory"),
    ],
    "warehouse pg_upgrade copy wait failover": [
        ("_why_maybe_copy", "HAVING count(*) > 0", "HAVING false"),
        ("_require_sole_run", "coldfront._require_original(p_ref)", "NULL::void"),
        ("_may_confirm_succession", "coldfront._doubts_succession()", "false"),
        ("_succeed_predecessors", "PERFORM coldfront._confirm_origin()", "NULL"),
    ],
    "warehouse backup failover remedy start": [
        ("_is_this_database", "= ANY (i.server || i.predecessors)", "IS NOT NULL"),
        ("_take_files", "coldfront._mark_owner(p_ref)", "NULL::void"),
    ],
    "warehouse promotion copy slip": [("_record_owner", "coldfront._claimant(p_former)", "coldfront._owner_id()")],
    "warehouse twin copy jobs": [("_require_no_rival", "coldfront._unaccounted_commit(p_ref)", "NULL")],
    "rest backup failover remedy start": [("_has_other_owner", "p_token IS NOT NULL", "false")],
    "rest recovery copy stop wait": [("_inferred_identity", "coldfront._was_standby()", "true")],
    "rest paused_standby copy stop wait": [("_inferred_identity", "no recovery target specified", "")],
    "rest promotion failover wait": [("_inferred_identity", "IF v_succeeds OR", "IF")],
    "rest promotion copy move wait": [("make_independent", "v_was_owner AND", "coldfront._owns_any_table() AND")],
    "rest promotion copy wait wait wait stop": [("_predecessor_seen_at", "3 * period", "period")],
    "rest promotion copy hour hour hour stop": [("_predecessor_seen_at", "'1 hour'", "'1 year'")],
    "rest promotion copy stop wait": [
        ("_inferred_identity", "v_succeeds := false", "NULL"),
        ("_doubts_succession", "coldfront._awaits_predecessor()", "false"),
        ("_disinherit", "v_predecessor IS NOT NULL", "false"),
    ],
    "rest pg_upgrade copy remedy remedy": [
        ("make_independent", "coldfront._end_succession()", "NULL"),
        ("_current_identity", "v_count > cardinality(v.originals)", "false"),
        ("_doubts_succession", "coldfront._has_original()", "false"),
        ("_record_identity", "(c.server, c.originals)", "(c.server, i.originals)"),
    ],
    "rest promotion failover": [("_end_succession", "coldfront._template_database() IS NULL", "true")],
    "rest clone copy stop wait": [("_defers_to_original", "coldfront._has_moved()", "coldfront._has_moved() AND coldfront._is_new_run()")],
    "rest clone copy stop start start wait": [("_compare_marks", "NOT m.value ? 'moved'", "true")],
    "rest twin copy start start wait": [
        ("_compare_marks", "ELSIF v_found.is_behind", "ELSIF false"),
        ("_compare_marks", "ELSIF v_found.is_later", "ELSIF false"),
        ("_require_writer", "compared_at IS NULL", "compared_at IS NULL AND false"),
    ],
    "bucket backup copy stop wait": [
        ("_state_horizon", "cause IS NOT NULL", "false"),
        ("_inferred_identity", "v.originals := v.predecessors", "NULL"),
        ("_is_own_location", "coldfront._succeeds(p.named_on)", "true"),
    ],
    "bucket promotion failover": [
        ("_is_own_location", "p.named_in = coldfront._database_oid()", "true"),
        ("_claim_locations", "named_in NOT IN (SELECT oid FROM pg_database)", "true"),
        ("_has_locations", "named_in <> coldfront._database_oid()", "false"),
    ],
    "bucket clone copy stop wait": [("_is_own_location", "coalesce(place = p.moved_to, place IS NULL)", "true")],
    "bucket twin copy wait": [
        ("_why_publisher_waits", "coldfront._awaits_marks()", "false"),
        ("_may_replace_index", "(p_found -> 'refresh' < p.index -> 'refresh') IS TRUE", "true"),
    ],
    "bucket promotion failover start wait": [("_keeps_location", "coldfront._may_replace_index(p, coldfront._found_index(p_survey))", "true")],
    "bucket promotion copy stop wait": [
        ("_why_publisher_waits", "seen IS NOT NULL", "false"),
        ("_may_replace_index", "p.named_on <> coldfront._server_id()", "true"),
    ],
    "bucket backup failover start wait": [("_may_replace_index", "p.is_claimed", "false")],
}
RULES = {f"{rule[0]}: {rule[1]}": (histories.split(), rule) for histories, rules in NEEDS.items() for rule in rules}


@pytest.fixture(scope="module")
def schemas() -> Iterator[Schemas]:
    with Bare(SCRATCH / f"origin-model-{os.getpid()}", **ALWAYS | QUIET | {"log_min_error_statement": "panic"}) as bare:
        # The model needs only the text of the functions, and the library's hooks would slow it down.
        bare.pg.stop()
        bare.pg.settings["shared_preload_libraries"] = ""
        bare.pg.start()
        with bare.connect() as db:
            yield Schemas(db)


@pytest.mark.slow(keep=["few"])
@pytest.mark.parametrize("lake", LAKES)
@pytest.mark.parametrize("seeds", [range(8), range(8, 70)], ids=["few", "many"])
def test_only_the_original_acts_as_one(schemas: Schemas, lake: str, seeds: range) -> None:
    seen = sum((World(schemas, lake, seed).play() for seed in seeds), Counter())
    assert seen["write"] + seen["publish"] and seen["remove"] and seen["take_over"] and seen["make_independent"], seen


def test_the_rules_are_in_the_functions(schemas: Schemas) -> None:
    assert [name for name, (_, (function, old, _)) in RULES.items() if old not in schemas.sources[function]] == []


@pytest.mark.slow
@pytest.mark.parametrize("rule", RULES)
def test_a_history_fails_without_the_rule(schemas: Schemas, rule: str) -> None:
    (lake, kind, *events), (function, old, new) = RULES[rule]
    schemas.rewrite(function, old, new)
    try:
        with pytest.raises(Violation):
            for seed in range(200):
                World(schemas, lake, seed).play([kind], events)
    finally:
        schemas.rewrite(function)
    # The same history passes with the rule.
    World(schemas, lake, seed).play([kind], events)
