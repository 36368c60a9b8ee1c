"""Which buckets of a rollup are frozen after its schema and its data were restored separately."""

from __future__ import annotations

import os

import psycopg
import pytest
from bare import Bare
from conftest import SCRATCH
from probe import Running, fails, waits_for
from rollup_tables import SETTINGS, create

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

SUM = "SELECT sum(n) FROM daily"
REFRESH, FREEZE = "CALL coldfront.refresh_rollup('daily')", "SELECT coldfront.freeze_restored_buckets('daily')"


@pytest.fixture(scope="module")
def bare():
    # The worker would refresh the rollups and expire rows by itself.
    settings = SETTINGS | {"autovacuum": "off", "coldfront.auto_maintenance": "off"}
    with Bare(SCRATCH / f"rollup-restores-{os.getpid()}", **settings) as server:
        yield server


class Site:
    """A rollup on four rows, of which retention has removed the first two."""

    def __init__(self, bare, db, schema: str, figure: str = "count(*)") -> None:
        self.bare, self.db, self.schema = bare, db, schema
        db.execute(f"DROP SCHEMA IF EXISTS a, z CASCADE; CREATE SCHEMA {schema}; SET search_path = {schema}")
        db.execute("CREATE TABLE t (ts timestamptz NOT NULL) PARTITION BY RANGE (ts)")
        for year in 1990, 2020:
            db.execute(f"CREATE TABLE t{year} PARTITION OF t FOR VALUES FROM ('{year}-01-01') TO ('{year + 1}-01-01')")
        db.execute("INSERT INTO t VALUES ('1990-01-01'), ('1990-01-02'), ('2020-01-01'), ('2020-01-02')")
        create(db, "daily", f"SELECT date_trunc('day', ts, 'UTC') AS day, {figure} AS n FROM t GROUP BY 1")
        db.execute("CALL coldfront.tier_table('t', 'ts', '10 days', '30 years', method => 'rows')")
        db.execute("CALL coldfront.archive_now('t')")

    def dump(self, name: str, *options: str) -> str:
        path = str(self.bare.run_dir / name)
        self.bare.pg.tool("pg_dump", "-d", self.db.info.dsn, "-Fc", "-f", path, *options)
        return path

    def restore(self, path: str, *options: str) -> None:
        self.bare.pg.tool("pg_restore", "-d", self.db.info.dsn, *options, path)

    def drop(self) -> None:
        self.db.execute(f"DROP SCHEMA {self.schema} CASCADE")

    def load(self, *statements: str) -> None:
        """Replaces the schema with an empty one, and loads the data alone."""
        schema, data = self.dump("schema", "-n", self.schema, "--schema-only"), self.dump("data", "-n", self.schema)
        self.drop()
        self.restore(schema)
        for statement in statements:
            self.db.execute(statement)
        self.restore(data, "--data-only")

    def sums(self) -> list[int]:
        """Returns the total before and after a refresh."""
        before = self.db.execute(SUM).fetchone()[0]
        self.db.execute(REFRESH)
        return [before, self.db.execute(SUM).fetchone()[0]]


# A dump has the rows of the first schema before those of the extension, and those of the second after them.
@pytest.mark.slow
@pytest.mark.parametrize(("schema", "options"), [("a", []), ("z", []), ("z", ["--inserts"])])
def test_the_data_of_a_whole_database_says_which_buckets_are_frozen(bare, schema, options):
    with bare.connect() as db:
        site = Site(bare, db, schema)
        assert site.sums() == [4, 4]
        db.execute("DELETE FROM t WHERE ts = '2020-01-01'")
        definitions = site.dump("schema", "-n", schema, "--schema-only")
        data = site.dump("data", *options)
        site.drop()
        site.restore(definitions)
        site.restore(data, "--data-only", *(f"--table={name}" for name in ("t1990", "t2020", "_daily_stored", "rollup_view")))
        assert site.sums() == [3, 3]


@pytest.mark.slow
def test_the_owner_decides_about_an_expired_bucket_that_a_delete_has_emptied(bare):
    with bare.connect() as db:
        site = Site(bare, db, "z")
        db.execute("INSERT INTO t VALUES ('1990-01-03')")
        assert site.sums() == [5, 5]
        db.execute("DELETE FROM t WHERE ts = '1990-01-03'")
        site.load()
        (hint,) = {fails(db, statement, "55000").diag.message_hint for statement in (SUM, REFRESH)}
        db.execute("DELETE FROM _daily_stored WHERE day = '1990-01-03Z'")
        db.execute(hint.split("Then run: ")[1])
        assert site.sums() == [4, 4]


@pytest.mark.slow
def test_a_schema_from_an_older_dump_loses_no_frozen_bucket(bare):
    with bare.connect() as db:
        site = Site(bare, db, "z")
        older = site.dump("older", "-n", "z")
        db.execute("INSERT INTO t VALUES ('1990-06-06')")
        db.execute("CALL coldfront.archive_now('t')")
        newer = site.dump("newer", "-n", "z")
        site.drop()
        site.restore(older, "--section=pre-data")
        site.restore(newer, "--section=data", "--section=post-data")
        for statement in SUM, REFRESH:
            fails(db, statement, "55000")
        db.execute(FREEZE)
        assert site.sums() == [5, 5]


def test_a_load_waits_for_a_refresh_that_would_delete_its_rows(bare):
    with bare.connect() as db, bare.connect() as loader, bare.connect() as watcher:
        site = Site(bare, db, "z")
        loader.execute("SELECT set_config('search_path', '', false); SET check_function_bodies = off")
        with db.transaction():
            db.execute(REFRESH)
            load = Running(loader, "INSERT INTO z._daily_stored VALUES ('1990-06-06Z', 3)")
            waits_for(watcher, load.pid, "Lock")
        load.works()
        db.execute(FREEZE)
        assert site.sums() == [7, 7]


def test_a_parallel_restore_does_not_deadlock_with_a_refresh(bare):
    with bare.connect() as db, bare.connect() as loader, bare.connect() as watcher:
        site = Site(bare, db, "z")
        loader.execute("SELECT set_config('search_path', '', false); SET check_function_bodies = off")
        rows = loader.execute("TABLE z._daily_stored").fetchall()
        with loader.transaction():
            loader.execute("TRUNCATE ONLY z._daily_stored")
            refresh = Running(db, REFRESH)
            waits_for(watcher, refresh.pid, "Lock")
            with loader.cursor().copy("COPY z._daily_stored FROM STDIN") as copy:
                for row in rows:
                    copy.write_row(row)
        refresh.works()
        assert site.sums() == [4, 4]


@pytest.mark.slow
def test_a_load_without_the_index_keeps_frozen_buckets(bare):
    with bare.connect() as db:
        site = Site(bare, db, "z")
        site.load("DROP INDEX _daily_stored_day_idx")
        db.execute(FREEZE)
        assert site.sums() == [4, 4]


@pytest.mark.slow
def test_a_dump_before_the_first_refresh_keeps_loaded_buckets(bare):
    with bare.connect() as db:
        site = Site(bare, db, "z")
        site.load()
        again = site.dump("again", "-n", "z")
        site.drop()
        site.restore(again)
        db.execute(FREEZE)
        assert site.sums() == [4, 4]


def test_a_loaded_float_is_not_replaced_by_that_of_late_rows(bare):
    with bare.connect() as db:
        site = Site(bare, db, "z", "sum(1::float8)")
        db.execute("INSERT INTO t VALUES ('1990-01-02'), ('1990-01-02')")
        site.load()
        with pytest.raises(psycopg.errors.ObjectNotInPrerequisiteState, match="does not match its rows"):
            db.execute(FREEZE)
        db.execute("DELETE FROM t WHERE ts < '2000-01-01'; INSERT INTO t VALUES ('1990-01-02'); UPDATE _daily_stored SET n = n + 1e-14")
        db.execute(FREEZE)
        assert site.sums() == pytest.approx([4, 4])


@pytest.mark.slow
def test_nor_is_a_figure_that_is_no_number(bare):
    with bare.connect() as db:
        site = Site(bare, db, "z", "min(ts)")
        db.execute("INSERT INTO t VALUES ('1990-01-02 12:00')")
        site.load()
        assert "does not match its rows" in str(fails(db, FREEZE, "55000"))


@pytest.mark.slow
def test_only_a_reader_can_start_the_search_for_frozen_buckets(bare):
    with bare.connect() as db:
        site = Site(bare, db, "z", "sum(('0' || CASE WHEN ts = '1990-01-02 12:00' THEN 'secret' ELSE '1' END)::int)")
        db.execute("INSERT INTO t VALUES ('1990-01-02 12:00')")
        site.load()
        db.execute("CREATE ROLE stranger; GRANT USAGE ON SCHEMA z TO stranger; SET ROLE stranger")
        with pytest.raises(psycopg.errors.InsufficientPrivilege):
            db.execute("SELECT coldfront._live_buckets('_daily_stored')")
        fails(db, FREEZE, "42501")
