"""A table whose first pass a test takes step by step, and its heap twin."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psycopg
from archive import Archiver
from bare import Bare
from pairs import outcome

SETTINGS = {"coldfront.first_pass_min_size": "0", "coldfront.pass_batch_rows": "1000", "autovacuum": "off"}
COLUMNS = "id int PRIMARY KEY, gone int, ts timestamptz, kind int, n numeric(9,2), note text"
# Nine tenths of the rows are due, and every hundredth has a value in the TOAST table.
ROWS = (
    "SELECT i, i, current_date - CASE WHEN i % 10 = 0 THEN 0 ELSE 100 + i % 7 END, i % 50, i / 4.0,"
    " CASE WHEN i % 100 < 2 THEN (SELECT string_agg(md5(i || '.' || j), '') FROM generate_series(1, 200) AS j) ELSE 'row ' || i END"
    " FROM generate_series(1, 5000) AS i"
)
TIER = "CALL coldfront.tier_table('t', time_column => 'ts', hot_period => '30 days')"
PHASES = ["copying rows", "building indexes", "catching up", "verifying rows", "ready"]
OWN_TABLES = "SELECT count(*) FROM pg_class WHERE relnamespace = 'coldfront_archive'::regnamespace"


def step(db: psycopg.Connection, function: str = "_first_pass_step", table: str = "t") -> str:
    """Takes a step of the pass that the table has now, and returns the next phase."""
    query = "SELECT coldfront._step_for_owner(t, %s, coalesce(coldfront._first_pass_id(t), 0)) FROM CAST(%s AS regclass) AS t"
    return db.execute(query, [function, table]).fetchone()[0]


class Twins:
    """The table `t`, which is registered but has had no pass, and the heap table `h`. In a statement, `@` stands for either."""

    def __init__(self, stack: Bare, db: psycopg.Connection, archiver: Archiver) -> None:
        self.stack, self.db, self.archiver = stack, db, archiver
        self.run(f"CREATE TABLE @ ({COLUMNS}); INSERT INTO @ {ROWS}; CREATE INDEX @_kind ON @ (kind, ts); ALTER TABLE @ DROP gone")
        self.run("ALTER TABLE @ ADD added int DEFAULT 7; GRANT ALL ON @ TO clerk")
        db.execute(TIER)

    def run(self, statement: str, db: psycopg.Connection | None = None) -> None:
        expected, found = (outcome(db or self.db, statement.replace("@", name)) for name in ("h", "t"))
        assert found == expected, statement
        assert not (isinstance(found, str) and len(found) == 5 and found[0].isdigit() and found != "23505"), (statement, found)

    def step(self, function: str = "_first_pass_step") -> str:
        return step(self.db, function)

    def advance_cutoff(self) -> None:
        self.db.execute("SELECT coldfront._for_owner('t'::regclass, '_advance_row_cutoff')")

    def own_table(self, kind: str) -> str:
        return self.db.execute("SELECT coldfront._first_pass_table('t'::regclass, %s)", [kind]).fetchone()[0]

    def advance_to(self, phase: str) -> None:
        self.advance_cutoff()
        self.step()
        while (reached := self.step()) != phase:
            assert reached in PHASES[:-1]

    def compare(self, db: psycopg.Connection | None = None) -> None:
        for query in "SELECT md5(r::text) FROM @ AS r", "SELECT id FROM @ WHERE kind = 7", "SELECT id FROM @ WHERE id BETWEEN 90 AND 130":
            self.run(query, db)

    def finish(self) -> str:
        log = self.archiver.run("s.t").stderr
        assert "does not match" not in log
        self.compare()
        with self.stack.connect() as admin:
            assert admin.execute(OWN_TABLES).fetchone() == (0,)
            admin.execute("SELECT coldfront.drain('s.t')")
        due = "SELECT count(*) FROM h WHERE ts < current_date - 31 AND n IS DISTINCT FROM 'NaN'"
        assert iceberg_table_rows(self.stack) == self.db.execute(due).fetchone()[0]
        return log


def iceberg_table_rows(stack: Bare) -> int:
    with stack.connect() as db:
        return db.execute('SELECT count(*) FROM coldfront_cold."s.t"').fetchone()[0]


def session(stack: Bare, role: str = "clerk", **options) -> psycopg.Connection:
    db = stack.connect(**options)
    db.execute(f"SET ROLE {role}; SET search_path = s, public")
    db.commit()
    return db


@contextmanager
def server(directory: Path) -> Iterator[Bare]:
    with Bare(directory, **SETTINGS) as bare:
        with bare.connect() as db:
            db.execute("CREATE ROLE keeper LOGIN IN ROLE coldfront_admin; CREATE ROLE clerk LOGIN")
        yield bare


@contextmanager
def new_twins(stack: Bare, directory: Path) -> Iterator[Twins]:
    with stack.connect() as db:
        db.execute("DROP SCHEMA IF EXISTS s CASCADE; DELETE FROM coldfront.partition_config")
        db.execute("CREATE SCHEMA s AUTHORIZATION keeper; GRANT USAGE ON SCHEMA s TO clerk; SET search_path = s, public; SET ROLE keeper")
        yield Twins(stack, db, Archiver(stack, directory, "-c%20role%3Dkeeper"))
