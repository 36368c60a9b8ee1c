"""Random searches through GIN and B-tree indexes, between writes, drains, compactions and damage to the index files.

A round has one table with cold rows. Its heap twin has no index besides the key, so it evaluates each condition on each row.
"""

from __future__ import annotations

import argparse
import itertools
import os
import random
from collections import Counter
from collections.abc import Callable, Iterator

import cold_indexes
import psycopg
from archive import Archiver
from bare import Bare
from forced_plans import PLANNED, VARIANTS, explain, shape, uses_cold_index
from oracle import CRASH
from recovery import run_program
from search_statements import Generator, Search, literal
from search_values import EXTENSIONS, Values
from stack import LOCAL, StackError
from table_kinds import ALL_KINDS, HEAP, Table, make_cold, settle

# Any three rounds from a multiple of three have a table USING iceberg and both methods of tiering.
FORMS = ["wal", "rows", "partitions-wal", "lake", "partitioned-rows", "partitions-lake"]
# The rows and the searches of three rounds each. The largest tables have several pages in each column of a data file.
SIZES = [(500, 100), (3000, 400), (30_000, 200)]
TRANSACTIONS_PER_EVENT, FINDINGS_MAX = 7, 10
SETTINGS = {**cold_indexes.SETTINGS, "coldfront.auto_maintenance": "off", "plan_cache_mode": "force_generic_plan", "jit": "off"}
THRESHOLDS = ["similarity_threshold", "word_similarity_threshold", "strict_word_similarity_threshold"]
PLAN_METHODS = ["seqscan", "bitmapscan", "indexscan", "hashjoin", "material", "sort"]


class Round:
    def __init__(self, bare: Bare, arguments: argparse.Namespace, number: int, extensions: list[str]) -> None:
        self.bare, self.extensions, self.is_verbose = bare, extensions, arguments.verbose
        self.form = arguments.kind or FORMS[number % len(FORMS)]
        self.rows, self.searches = SIZES[number // 3 % len(SIZES)]
        self.dice = Values(f"{arguments.seed}/searches/{number}")
        self.generator, self.archiver = Generator(self.dice, extensions), Archiver(bare, bare.dir)
        self.table, self.twin = Table(f"cold{number}", "t", ALL_KINDS.get(self.form, HEAP)), Table(f"heap{number}", "t", HEAP)
        self.cold, self.heap = (
            bare.connect(options=f"-c search_path={table.schema},public -c statement_timeout=180s", prepare_threshold=None) for table in (self.table, self.twin)
        )
        self.ids, self.counts = itertools.count(), Counter()
        self.log: list[str] = []

    def note(self, text: str) -> None:
        self.log.append(text)
        if self.is_verbose:
            print(f"{text};", flush=True)

    def on_cold(self, sql: str) -> None:
        self.note(sql)
        self.cold.execute(sql)

    def on_both(self, sql: str) -> None:
        self.on_cold(sql)
        self.heap.execute(sql)

    def create(self) -> None:
        """Half of the indexes exist before the table has cold rows."""
        columns = ", ".join(f"{column} {type_name}" for column, type_name in self.generator.columns.items())
        for db, table in (self.cold, self.table), (self.heap, self.twin):
            db.execute(f"CREATE SCHEMA {table.schema}")
            db.execute(table.create(f"id integer, version integer, {columns}, PRIMARY KEY ({table.key})"))
        indexes = self.dice.indexes(self.extensions)
        for index in indexes[::2]:
            self.on_cold(index)
        self.copy(self.rows)
        make_cold(self.cold, self.archiver, [self.table])
        for index in indexes[1::2]:
            self.on_cold(index)
        self.prewarm()

    def copy(self, count: int) -> None:
        self.note(f"-- COPY of {count} rows")
        rows = [(next(self.ids), 0, *map(self.dice.value_of, self.generator.columns)) for _ in range(count)]
        for db in self.cold, self.heap:
            with db.cursor().copy("COPY t FROM STDIN") as copy:
                for row in rows:
                    copy.write_row(row)

    def insert(self) -> None:
        values = ", ".join(literal(self.dice.value_of(column), type_name) for column, type_name in self.generator.columns.items())
        self.on_both(f"INSERT INTO t VALUES ({next(self.ids)}, 0, {values})")

    def prewarm(self) -> None:
        indexes = f"coldfront.index_status WHERE schema_name = '{self.table.schema}' AND state <> 'unsupported'"
        self.on_cold(f"SELECT coldfront.prewarm(indexrelid) FROM {indexes}")

    def settle(self) -> None:
        self.note("-- a drain and an archive pass")
        settle(self.cold, self.archiver, self.table)

    def compact(self) -> None:
        self.settle()
        self.note("-- a compaction")
        run_program(self.bare.pg, "compactor", "run", "--all", "--task", "compact", "--min-input-files", "2", "--delete-files", "1")

    def damage(self) -> None:
        how, share = self.dice.choice(cold_indexes.DAMAGES), self.dice.pick(0.2, 1)
        self.note(f"-- {how} {share:.0%} of the index files")
        # The files depend on background work, which must not change the statements of a seed.
        dice = random.Random(self.dice.random())
        paths = [path for path in sorted(cold_indexes.files(self.bare.pg)) if path.is_file() and dice.random() < share]
        self.counts["damaged files"] += cold_indexes.damage(paths, how, dice)

    def choose_plan(self) -> None:
        dice = self.dice
        settings = ["RESET ALL", VARIANTS[dice.pick("index", "index", "index", "index", PLANNED, PLANNED, "scan", "engine")]]
        settings += [f"SET enable_{method} = off" for method in PLAN_METHODS if dice.chance(0.08)]
        if self.table.kind == HEAP:
            settings.append("SET enable_seqscan = off")
        if dice.chance(0.1):
            settings.append("SET work_mem = '64kB'")
        self.on_cold("; ".join(settings))

    def choose_thresholds(self) -> None:
        """With a threshold of zero, a heap table's own index misses the rows that share no trigram with the query."""
        self.on_both("; ".join(f"SET pg_trgm.{name} = {self.dice.pick(0.05, 0.3, 0.3, 0.6, 0.9, 1)}" for name in THRESHOLDS))

    def compare(self, statement: str, is_ordered: bool = False) -> dict:
        """Returns the plan on the cold side."""
        self.note(statement)
        plan = explain(self.cold, statement)
        expected, found = (cold_indexes.text_rows(db, statement) for db in (self.heap, self.cold))
        missing, extra = list(Counter(expected) - Counter(found)), list(Counter(found) - Counter(expected))
        assert not missing and not extra, f"{shape(plan)}\n{len(found)} rows instead of {len(expected)}; missing: {missing[:5]}; extra: {extra[:5]}"
        assert not is_ordered or found == expected, f"{shape(plan)}\nthe order differs"
        return plan

    def search(self, search: Search) -> None:
        self.counts["searches"] += 1
        self.choose_plan()
        if search.prepared:
            self.on_both(f"DEALLOCATE ALL; PREPARE search AS {search.prepared}")
        for statement in search.statements:
            # A generic plan must also follow the thresholds that change between its executions.
            self.choose_thresholds()
            plan = self.compare(statement, search.is_ordered)
        self.counts["searches by index"] += uses_cold_index(plan)

    def transaction(self) -> None:
        """The later searches must see what the transaction has written."""
        searches = [self.generator.search() for _ in range(self.dice.pick(1, 1, 2, 4))]
        self.on_both("BEGIN")
        for search in searches:
            if self.dice.chance(0.05):
                self.insert()
            self.search(search)
        self.on_both("COMMIT" if all(search.may_commit for search in searches) else "ROLLBACK")
        self.cold.execute("RESET ALL")

    def events(self) -> Iterator[Callable[[], None]]:
        """Every event occurs once before any is repeated, so that a short round has them all."""
        events = [
            lambda: self.copy(self.dice.pick(3, self.rows // 10)), self.settle, self.compact, self.damage, self.prewarm,
            lambda: self.on_cold(self.dice.pick("ANALYZE t", "ANALYZE t", "VACUUM t", "REINDEX TABLE t")),
        ]  # fmt: skip
        while True:
            yield from self.dice.sample(events, len(events))

    def run(self, searches_max: int) -> None:
        self.create()
        events = self.events()
        for number in itertools.count(1):
            self.transaction()
            if self.counts["searches"] >= min(self.searches, searches_max):
                break
            if number % TRANSACTIONS_PER_EVENT == 0:
                next(events)()
        self.compare("TABLE t")
        self.on_both("DROP TABLE t")

    def close(self) -> None:
        self.cold.close()
        self.heap.close()


def install_extensions(bare: Bare) -> list[str]:
    with bare.connect() as db:
        available = [name for (name,) in db.execute("SELECT name FROM pg_available_extensions WHERE name = ANY (%s) ORDER BY 1", [EXTENSIONS])]
        for name in available:
            db.execute(f"CREATE EXTENSION {name}")
    return available


def run(arguments: argparse.Namespace) -> Counter:
    counts = Counter()
    with Bare(LOCAL / "tests" / f"fuzz-searches-{os.getpid()}", **SETTINGS) as bare, bare.pg.log.open(errors="replace") as log:
        extensions = install_extensions(bare)
        for number in itertools.count(arguments.first_round):
            if counts["searches"] >= arguments.searches or counts["differed"] + counts["crashes"] >= FINDINGS_MAX:
                break
            current = Round(bare, arguments, number, extensions)
            try:
                current.run(arguments.searches - counts["searches"])
            except (AssertionError, psycopg.Error, StackError) as difference:
                counts["differed"] += 1
                replay = f"--seed {arguments.seed} --first-round {number} --kind {current.form} --searches {current.counts['searches'] + 1}"
                print(f"--- differs on {current.table} ({replay}), after:", *current.log[-8:], str(difference)[:3000], sep="\n", flush=True)
            current.close()
            # A change to a scan can hide a crash of the engine from the client, but not from the log.
            if crash := CRASH.search(log.read()):
                counts["crashes"] += 1
                print(f"--- crash in round {number}: {crash[0]}", flush=True)
                bare.pg.wait_ready()
            counts += current.counts
            print(f"fuzz: {current.form}, {current.rows} rows: {summary(current.counts)}", flush=True)
        bare.keep = bool(counts["differed"] or counts["crashes"])
        if arguments.wait:
            input(f"psql -h 127.0.0.1 -p {bare.pg.port} -U {bare.pg.user} {bare.pg.dbname}\nPress Enter to stop the server.")
    return counts


def summary(counts: Counter) -> str:
    return f"{counts['searches']} searches ({counts['searches by index']} with a cold index, {counts['damaged files']} index files damaged)"
