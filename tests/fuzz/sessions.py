"""Random statements of several sessions, between which the table and whatever it depends on change.

A round has a table of one form with computed keys, generated columns and a rollup, and its heap twin with a plain view.
Each session has its own time zone. One keeps a snapshot while another changes columns, writes, drains and archives, and one
reads on a standby. PyIceberg and DuckDB read the states of the lake, which the server shares with them.
"""

from __future__ import annotations

import argparse
import itertools
import os
import random
from collections import Counter
from collections.abc import Callable

import duckdb
import psycopg
from bare import Bare
from pairs import FORMS, Pair, outcome
from pyiceberg.table import StaticTable
from recovery import standby_of, wait_for_replay
from stack import LOCAL, Postgres
from table_kinds import CUTOFF
from warehouse import metadata_file
from write_clock import HOT_PERIODS

ROUND_STATEMENTS = 1000
# The other readers take longer than all statements together, so they judge only the first rounds.
JUDGED_ROUNDS = 15
FINDINGS_MAX = 10
KEYS = 120
ZONES = ["UTC", "Asia/Kolkata", "America/New_York", "Australia/Lord_Howe", "Pacific/Kiritimati"]
COLUMNS = """id int, s text, n int, at timestamptz, a text, b text, half int GENERATED ALWAYS AS (n / 2.0) STORED,
             since interval GENERATED ALWAYS AS (age(at, '2020-01-31 23:30Z')) STORED"""
INDEXES = {
    "key": "UNIQUE INDEX {} @_key ON @ (canon(s), ts)",
    "id": "INDEX {} @_id ON @ (id)",
    "weight": "INDEX {} @_weight ON @ (weight(n))",
    "day": "INDEX {} @_day ON @ (((at AT TIME ZONE 'America/New_York')::date))",
    "words": "INDEX {} @_words ON @ (length(to_tsvector('words', 'the ' || s)), id)",
}
ROLLUP = "SELECT date_trunc('month', at, 'America/New_York') AS month, count(*) AS rows, sum(weight(n) * rate()) AS total FROM @ GROUP BY 1"
# weight() must not be inlined. REINDEX of a heap table would use the former value of factor(), from its cached expression.
OBJECTS = """
    CREATE TABLE aliases (alias text PRIMARY KEY, name text);
    CREATE FUNCTION canon(s text) RETURNS text IMMUTABLE RETURN coalesce((SELECT name FROM aliases WHERE alias = s), s);
    CREATE FUNCTION factor() RETURNS int IMMUTABLE RETURN 1;
    CREATE FUNCTION rate() RETURNS int IMMUTABLE RETURN 1;
    CREATE FUNCTION weight(n int) RETURNS int IMMUTABLE LANGUAGE plpgsql SET search_path = pg_catalog AS 'BEGIN RETURN n * public.factor(); END';
    CREATE TEXT SEARCH CONFIGURATION words (COPY = english)"""


class Round:
    def __init__(self, site: Bare, standby: Postgres, reader: duckdb.DuckDBPyConnection, form: str, dice: random.Random, is_judged: bool) -> None:
        self.dice, self.form, self.standby, self.reader, self.counts, self.log = dice, form, standby, reader, Counter(), []
        self.main, self.old, self.remote = site.connect(), site.connect(), standby.connect()
        # The columns that DDL may rename and drop.
        self.texts, self.names = ["a", "b"], (f"c{number}" for number in itertools.count())
        self.is_judged, self.judged_file, self.judged_snapshots = is_judged, "", set()
        # On the path lake, each write is a commit to the lake, which may end an older snapshot. So may a change of columns.
        self.may_end_snapshot = self.must_not_commit = False
        self.main.execute("DELETE FROM aliases")
        self.t = Pair(site, self.main, form, COLUMNS, self.insert(range(0, KEYS, 2)), *(f"CREATE {it.format('')}" for it in INDEXES.values()))
        self.main.execute(f"CREATE VIEW {self.t.heap.name}_monthly AS {ROLLUP.replace('@', self.t.heap.name)}")
        self.main.execute("CALL coldfront.create_rollup(%s, %s)", [f"{self.t}_monthly", ROLLUP.replace("@", str(self.t))])
        for db, zone in zip((self.main, self.old, self.remote), dice.sample(ZONES, 3), strict=True):
            db.execute(f"SET timezone = '{zone}'; SET client_min_messages = error; SET enable_seqscan = {dice.random() < 0.3}")

    def close(self) -> None:
        self.old.close()
        self.remote.close()
        self.t.run("DROP VIEW @_monthly", "DROP TABLE @")
        self.main.close()

    def insert(self, keys: range | list[int]) -> str:
        def row(key: int) -> str:
            at = f"timestamptz '2020-01-01 00:00Z' + interval '{self.dice.randrange(6000)} hours'"
            texts = "".join(f", '{name}-{key}'" for name in self.texts)
            return f"({key}, 's{key}', {self.dice.randrange(20)}, {at}, '{'2020-03-01' if key % 10 else '2100-01-01'}'{texts})"

        return f"INSERT INTO @ (id, s, n, at, ts, {', '.join(self.texts)}) VALUES {', '.join(map(row, keys))}"

    def condition(self) -> str:
        key, number, day = self.dice.randrange(KEYS), self.dice.randrange(20), f"date '2020-01-01' + {self.dice.randrange(250)}"
        return self.dice.choice([
            f"id = {key}", f"id BETWEEN {key} AND {key + 4}", f"canon(s) = 's{key}'", f"canon(s) LIKE 'name%' AND id < {key}",
            f"canon(s) IN ('name{key % 8}', 's{key}')", f"weight(n) = {number * 2}", f"n / 2.0 = {number} / 2.0", f"at::date = {day}",
            f"(at AT TIME ZONE 'America/New_York')::date BETWEEN {day} AND {day} + 9", f"{self.dice.choice(self.texts)} LIKE '%-{key}'",
            f"length(to_tsvector('words', 'the ' || s)) = {key % 2 + 1} AND id = {key}",
        ])  # fmt: skip

    def query(self) -> str:
        text = self.dice.choice(self.texts)
        return self.dice.choice([
            *[f"SELECT id, s, n, half::text, since::text, {', '.join(self.texts)} FROM @ WHERE {self.condition()}"] * 4,
            f"SELECT id, (n / 2.0)::text, age(at, '2020-01-31 23:30Z')::text FROM @ WHERE {self.condition()}",
            f"SELECT left({text}, 2), count(*), max(date_trunc('day', at)) FROM @ GROUP BY 1",
            "TABLE @_monthly",
        ])  # fmt: skip

    def write(self) -> str:
        text, key = self.dice.choice(self.texts), self.dice.randrange(KEYS)
        return self.dice.choice([
            *[self.insert([key])] * 3,
            f"INSERT INTO @ (id, s) VALUES ({key}, 'name{key % 8}')",
            f"UPDATE @ SET n = (n + 1) % 20 WHERE {self.condition()}",
            f"UPDATE @ SET {text} = 'new-' || id WHERE {self.condition()}",
            f"DELETE FROM @ WHERE id = {key}",
        ])  # fmt: skip

    def compare(self, db: psycopg.Connection, sql: str) -> list[tuple] | str:
        """Outside of a transaction, both tables must give the same outcome."""
        self.note(db, sql)
        return self.t.same(sql, db)

    def note(self, db: psycopg.Connection, sql: str) -> None:
        self.counts["session statements"] += 1
        self.log.append(f"{'main' if db is self.main else 'old' if db is self.old else 'standby'}: {sql}")

    def compare_in_snapshot(self, sql: str) -> None:
        """Where the manual allows it, the cold table may fail with 40001 instead. A statement that fails is taken back on both tables."""
        self.note(self.old, sql)
        self.old.execute("SAVEPOINT s")
        found = outcome(self.old, sql.replace("@", str(self.t)))
        has_failed = self.old.info.transaction_status == psycopg.pq.TransactionStatus.INERROR
        if has_failed:
            self.old.execute("ROLLBACK TO s")
        expected = outcome(self.old, sql.replace("@", self.t.heap.name))
        self.old.execute("ROLLBACK TO s" if has_failed or expected != found else "RELEASE s")
        self.counts["serialization failures"] += found == "40001" != expected
        is_allowed = found == "40001" and (self.may_end_snapshot or expected == "23505")
        # On the path lake, a transaction that has written from an older state checks its keys against that, and cannot commit.
        is_late = self.t.cold.kind.path == "lake" and (expected, found) == ("23505", "INSERT 0 1")
        self.must_not_commit |= is_late
        assert found == expected or is_allowed or is_late, f"heap: {expected}\ncold: {found}"

    def change_columns(self) -> None:
        texts, new, roll = self.texts, next(self.names), self.dice.random()
        one, other = self.dice.sample(texts, 2)
        if roll < 0.4:
            changes = [f"RENAME {one} TO {new}", f"RENAME {other} TO {one}", f"RENAME {new} TO {other}"]
        elif roll < 0.55:
            changes = [f"DROP {one}", f"ADD {one} text"]
        elif roll < 0.7:
            changes, texts[texts.index(one)] = [f"RENAME {one} TO {new}"], new
        elif len(texts) > 3:
            changes, self.texts = [f"DROP {one}"], [name for name in texts if name != one]
        else:
            changes, self.texts = [f"ADD {new} text" + self.dice.choice(["", " DEFAULT 'default-1'"])], [*texts, new]
        self.compare(self.main, "; ".join(f"ALTER TABLE @ {change}" for change in changes))
        self.may_end_snapshot |= not changes[0].startswith("RENAME")

    def change_dependency(self) -> None:
        """On a heap table too, an index is wrong between such a change and its rebuild, so nothing runs in between."""
        number = self.dice.randrange(1, 4)
        alias = f"DELETE FROM aliases; INSERT INTO aliases VALUES ('s{self.dice.randrange(KEYS)}', 'name{self.dice.randrange(8)}')"
        change, indexes = self.dice.choice([
            *[(f"{alias}; DELETE FROM {self.t} WHERE s LIKE 'name%'; DELETE FROM {self.t.heap} WHERE s LIKE 'name%'", ["key"])] * 2,
            (f"CREATE OR REPLACE FUNCTION factor() RETURNS int IMMUTABLE RETURN {number}", ["weight"]),
            (f"CREATE OR REPLACE FUNCTION rate() RETURNS int IMMUTABLE RETURN {number}", []),
            (f"ALTER TEXT SEARCH CONFIGURATION words ALTER MAPPING FOR asciiword WITH {['simple', 'english_stem'][number % 2]}", ["words"]),
        ])  # fmt: skip
        self.note(self.main, change)
        self.main.execute(change)
        for name in indexes:
            rebuilds = [f"REINDEX INDEX @_{name}", f"REINDEX INDEX CONCURRENTLY @_{name}", f"DROP INDEX @_{name}; CREATE {INDEXES[name].format('')}"]
            self.compare(self.main, self.dice.choice(rebuilds))
            self.main.execute(f"SELECT coldfront.prewarm('{self.t}_{name}')")

    def change_generated_type(self) -> None:
        self.compare(self.main, f"ALTER TABLE @ ALTER half TYPE {self.dice.choice(['int', 'numeric', 'numeric(9, 0)'])}")

    def refresh(self) -> None:
        self.note(self.main, "CALL coldfront.refresh_rollup('@_monthly')")
        self.main.execute(f"CALL coldfront.refresh_rollup('{self.t}_monthly')")

    def settle(self) -> None:
        self.note(self.main, "-- drain")
        self.t.settle()
        self.judge(is_settled=True)

    def cold_condition(self) -> str:
        """Selects the rows of the heap table that the lake must have after a drain and a pass."""
        if self.form == "xmin":
            return f'(s, ts) IN (SELECT s, ts FROM coldfront_cold."{self.t.cold}")'
        return f"ts < '{CUTOFF}'" if self.t.cold.kind.tiering and self.form != "zero" else "true"

    def judge(self, is_settled: bool) -> None:
        """Has the two other readers read the new states of the lake. They must find the rows of the heap table if no change is
        undrained, and otherwise those that PostgreSQL reads from the same snapshot."""
        columns, location = ["id", "s", "n", *self.texts], str(metadata_file(self.main, str(self.t)))
        if location == self.judged_file or not self.is_judged:
            return
        # A tiered table has no time travel, so only the heap table can tell what its lake should have.
        is_tiered = bool(self.t.cold.kind.tiering)
        if is_tiered and not is_settled:
            return self.settle()
        self.judged_file, table, listed = location, StaticTable.from_metadata(location), ", ".join(columns)
        current, cold = table.metadata.current_snapshot_id, self.cold_condition()
        # A reader that names a snapshot gets the columns of that time. They were judged when they were current.
        passed = {it.snapshot_id for it in table.history() if table.snapshot_by_id(it.snapshot_id).schema_id == table.metadata.current_schema_id}
        for snapshot in [*sorted(passed - self.judged_snapshots - {current}), None]:
            is_current = snapshot is None
            scanned = sorted((tuple(row.values()) for row in table.scan(snapshot_id=snapshot).to_arrow().select(columns).to_pylist()), key=repr)
            rows = self.t.heap if is_current and is_settled else f"coldfront.at_snapshot(NULL::{self.t}, {snapshot or current})"
            expected = scanned if is_tiered and not is_current else outcome(self.main, f"SELECT {listed} FROM {rows} WHERE {cold}")
            assert scanned == expected, "PyIceberg reads other rows"
            chosen = "" if is_current else f", snapshot_from_id = {snapshot}"
            read = self.reader.execute(f"SELECT {listed} FROM iceberg_scan(?{chosen})", [location]).fetchall()
            assert sorted(read, key=repr) == expected, "DuckDB reads other rows"
            self.counts["judged snapshots"] += 1
        self.judged_snapshots |= passed

    def choose(self, *weighted: tuple[int, Callable[[], object]]) -> None:
        weights, steps = zip(*weighted, strict=True)
        self.dice.choices(steps, weights)[0]()
        self.judge(is_settled=self.t.cold.kind.path == "lake")

    def beside_a_snapshot(self) -> None:
        """The snapshot holds no lock while the other session works. No rewrite happens, because it would empty a heap table."""
        self.note(self.old, "BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        self.old.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        self.may_end_snapshot, self.must_not_commit = self.t.cold.kind.path == "lake", False
        for _ in range(self.dice.randint(1, 5)):
            self.choose((10, lambda: self.compare(self.main, self.write())), (3, self.change_columns), (2, self.settle), (1, self.refresh))
        for _ in range(self.dice.randint(5, 25)):
            self.compare_in_snapshot(self.write() if self.dice.random() < 0.3 else self.query())
        self.note(self.old, end := self.dice.choice(["COMMIT", "COMMIT", "COMMIT" if self.must_not_commit else "ROLLBACK"]))
        has_failed = outcome(self.old, end) == "40001"
        self.counts["serialization failures"] += has_failed
        assert self.may_end_snapshot or not has_failed, "the commit has failed with 40001"
        assert has_failed or not self.must_not_commit, "a transaction that has missed a duplicate key has committed"

    def report_on_cached_pages(self) -> None:
        """The engine caches only all-visible pages, in groups of four. Rows that are rolled back add empty ones."""
        with self.main.transaction(force_rollback=True):
            self.main.execute(f"INSERT INTO {self.t} (id, s, ts) SELECT i, 'pad' || i, '2100-01-01' FROM generate_series(1000, 1999) AS i")
        self.main.execute(f"VACUUM (TRUNCATE false) {self.t}")
        wait_for_replay(self.main, self.standby)
        for db in self.main, self.remote:
            db.execute("SET coldfront.force_plan = engine")
            for _ in range(3):
                self.compare(db, "SELECT n, count(DISTINCT id) FROM @ GROUP BY n")
            db.execute("RESET coldfront.force_plan")

    def on_the_standby(self) -> None:
        if self.form == "rows" and "COLDFRONT_TEST_EAGER_COLUMNS" in os.environ:
            self.report_on_cached_pages()
        wait_for_replay(self.main, self.standby)
        for _ in range(20):
            self.compare(self.remote, self.query())

    def step(self) -> None:
        self.choose(
            (120, lambda: self.compare(self.dice.choice([self.main, self.old]), self.query())),
            (30, lambda: self.compare(self.dice.choice([self.main, self.old]), self.write())),
            (8, self.beside_a_snapshot), (3, self.on_the_standby), (3, self.change_dependency), (1, self.change_generated_type),
            (1, self.refresh), (1, self.settle),
        )  # fmt: skip


def run(arguments: argparse.Namespace) -> Counter:
    directory, counts = LOCAL / "tests" / f"fuzz-sessions-{os.getpid()}", Counter()
    settings = {"fsync": "off", "coldfront.drain_ms": "0", "coldfront.auto_maintenance": "off", "coldfront.warehouse": str(directory / "pg/lake")}
    reader = duckdb.connect(config={"extension_directory": str(LOCAL / "duckdb/extensions"), "autoinstall_known_extensions": False, "threads": 1})
    reader.execute("LOAD avro; LOAD iceberg")
    forms = [arguments.kind] if arguments.kind in [*FORMS, *HOT_PERIODS] else FORMS
    with Bare(directory, **settings) as site, standby_of(site) as standby:
        site.connect().execute(OBJECTS)
        for number in itertools.count(arguments.first_round or 0):
            form, left = forms[number % len(forms)], min(ROUND_STATEMENTS, arguments.sessions - counts["session statements"])
            if left <= 0 or counts["differed"] >= FINDINGS_MAX:
                break
            current = Round(site, standby, reader, form, random.Random(f"{arguments.seed}/sessions/{number}"), number < JUDGED_ROUNDS)
            try:
                while current.counts["session statements"] < left:
                    current.step()
            except (AssertionError, psycopg.Error) as difference:
                current.counts["differed"] += 1
                replay = f"--seed {arguments.seed} --first-round {number} --kind {form} --sessions {current.counts['session statements']}"
                print(f"--- differs on the form {form} ({replay}), after:", *current.log[-12:], str(difference)[:2000], sep="\n", flush=True)
            counts += current.counts
            current.close()
            print(f"fuzz: {summary(counts)}, {counts['differed']} differed", flush=True)
    return counts


def summary(counts: Counter) -> str:
    details = f"{counts['serialization failures']} with 40001 instead, {counts['judged snapshots']} states read by other engines"
    return f"{counts['session statements']} statements in several sessions ({details})"
