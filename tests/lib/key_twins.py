"""A real table t and its heap twin h, which an ordinary role owns in a database with an ICU collation."""

from __future__ import annotations

import itertools
import re
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psycopg
from bare import Bare
from metrics import scrape, total
from ports import free_port

COUNTERS = {"seeks": ("index_seeks", {}), "declined": ("index_declined_seeks", {}),
            "queries": ("statements", {"kind": "query"}), "covers": ("statements", {"kind": "index"})}  # fmt: skip
numbers = itertools.count()


@contextmanager
def icu_server(directory: Path) -> Iterator[Bare]:
    settings = {"drain_ms": "1h", "drain_rows": "10000000", "auto_maintenance": "off", "engine_metrics_listen": f"127.0.0.1:{free_port()}"}
    # A standby cannot read a warehouse in the data directory of its primary.
    settings["warehouse"] = str(directory / "pg/lake")
    with Bare(directory, fsync="off", autovacuum="off", **{f"coldfront.{name}": value for name, value in settings.items()}) as bare:
        with bare.connect() as db:
            db.execute("CREATE DATABASE icu TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'en-US'")
        with bare.connect(dbname="icu", options="-c search_path=public") as db:
            db.execute("""CREATE EXTENSION coldfront; CREATE EXTENSION citext; CREATE ROLE app IN ROLE coldfront_admin;
                CREATE COLLATION any_case (provider = icu, locale = 'und-u-ks-level2', deterministic = false);
                CREATE TYPE mood AS ENUM ('sad', 'fine', 'glad')""")
        yield bare


class Twins:
    """In a statement, `@` stands for the table."""

    def __init__(self, bare: Bare) -> None:
        self.bare, self.schema, self.sessions = bare, f"s{next(numbers)}", []
        self.connect(role="none").execute(f"CREATE SCHEMA {self.schema} AUTHORIZATION app")
        self.db = self.connect()

    def connect(self, role: str = "app", server=None) -> psycopg.Connection:
        self.sessions.append((server or self.bare).connect(dbname="icu", options=f"-c search_path={self.schema},public -c role={role}"))
        return self.sessions[-1]

    def close(self) -> None:
        for session in self.sessions:
            session.close()

    def create(self, columns: str, rows: str, *indexes: str) -> None:
        """The indexes precede the rows, so that nothing has built them yet."""
        self.db.execute(f"CREATE TABLE t ({columns}) USING iceberg; CREATE TABLE h ({columns})")
        self.change(*indexes, f"INSERT INTO @ {rows}")

    def change(self, *statements: str) -> None:
        for sql, table in itertools.product(statements, "th"):
            self.db.execute(sql.replace("@", table))
        self.db.execute("SELECT coldfront.drain('t')")

    def same(self, sql: str):
        """Returns the rows, the row count or the SQLSTATE on which both tables agree."""

        def outcome(table: str):
            try:
                cursor = self.db.execute(sql.replace("@", table))
            except psycopg.errors.IntegrityError as error:
                return error.sqlstate
            return cursor.fetchall() if cursor.description else cursor.rowcount

        found = outcome("t")
        assert found == outcome("h"), sql
        return found

    def is_served(self, sql: str) -> bool:
        """Whether an index supplies the cold rows of a query."""
        self.plan = "\n".join(line for (line,) in self.db.execute(f"EXPLAIN ANALYZE {sql.replace('@', 't')}"))
        return bool(re.search(r"Cold Index: .*Seeks: [1-9].*Uncovered Files: 0", self.plan, re.DOTALL))

    def served(self, sql: str) -> list:
        assert self.is_served(sql), self.plan
        with self.counting() as work:
            found = self.same(sql)
        assert work["seeks"] and not work["queries"], self.plan
        return found

    def totals(self) -> dict[str, int]:
        text = scrape(self.bare.pg)
        return {key: int(total(text, f"engine_{name}_total", **labels)) for key, (name, labels) in COUNTERS.items()}

    @contextmanager
    def counting(self) -> Iterator[Counter]:
        """Counts the engine's requests."""
        before, work = Counter(self.totals()), Counter()
        yield work
        work.update(Counter(self.totals()) - before)

    def files(self) -> set[Path]:
        return {path for path in (self.bare.pg.data / "coldfront/pgsql_tmp/index").rglob("*") if path.is_file()}

    def snapshot(self) -> int:
        return self.db.execute("SELECT snapshot_id FROM coldfront.snapshots('t') WHERE is_current").fetchone()[0]
