"""The tables that random queries read: a schema of cold tables, and a schema of heap tables with the same rows."""

from __future__ import annotations

import os
import random
from dataclasses import dataclass

from archive import Archiver
from bare import INSTALL, Bare
from calls import USER_FUNCTIONS
from index_methods import INSTALL_METHODS, create_indexes
from table_kinds import HOT_SINCE
from values import FILE_LIMIT, PAGE_LIMIT, ROW_LIMITS, literal, near
from write_clock import HOT_PERIODS, check_division, tiering_call

# Neither role has any special attribute. The first owns the tables and views, and the second runs the queries.
OWNER, USER = "fuzz_owner", "fuzz_user"
LINGUISTIC = "linguistic"
STORAGES = ["decoupled", "wal", "tiered", "rows"]

# Each column has a type of values.py and a declaration. `id` is unique, and so is `u`, which has one NULL.
NARROW = {
    "id": ("small", "int NOT NULL"),
    "u": ("small", "int"),
    "g": ("small", "int"),
    "s": ("text", "text"),
    "ts": ("timestamptz", "timestamptz NOT NULL"),
}
COMMON = NARROW | {
    "a": ("small", "int"),
    "i": ("int", "int"),
    "big": ("bigint", "bigint"),
    "n": ("numeric", "numeric(8,2)"),
    "m": ("numeric", "numeric(20,4)"),
    "v": ("text", "varchar(20)"),
    "b": ("bool", "bool"),
    "d": ("date", "date"),
    "at": ("timestamp", "timestamp"),
    "q": ("numeric", "numeric"),
    "f": ("float", "float8"),
    "x": ("double", "float8"),
    "r": ("real", "real"),
    "iv": ("interval", "interval"),
    "j": ("jsonb", "jsonb"),
    "ip": ("inet", "inet"),
    "ia": ("ints", "int[]"),
    "ta": ("texts", "text[]"),
}
WIDE = COMMON | {
    "i2": ("int", "smallint"),
    "l": ("text", 'text COLLATE "en-x-icu"'),
    "tz": ("timestamptz", "timestamptz"),
    "uu": ("uuid", "uuid"),
    "y": ("bytea", "bytea"),
    "e": ("enum", "public.level"),
}
# Only a heap table can have these names.
HEAP = COMMON | {'"G"': ("small", "int"), "filename": ("text", "text")}
# The ids of a large table are too large for unguarded arithmetic.
LARGE = NARROW | {"id": ("int", "int NOT NULL"), "u": ("int", "int")}


@dataclass(frozen=True)
class Table:
    name: str
    columns: dict[str, tuple[str, str]]
    # The relative frequency of the table in queries.
    weight: float
    rows: int = 0
    nulls: float = 0.15
    edges: float = 0.05
    is_cold: bool = True
    storable: bool = True
    # Rows are inserted, updated and deleted after the load, which leaves delete files or undrained rows.
    is_changed: bool = False
    # The cold table has an index of every access method.
    is_indexed: bool = False

    def declaration(self) -> str:
        return ", ".join(f"{name} {sql}" for name, (_, sql) in self.columns.items())


SMALL_TABLES = [
    Table("changed", COMMON, 18, rows=12, is_changed=True, is_indexed=True),
    Table("plain", COMMON, 32, rows=8),
    Table("extreme", WIDE, 16, rows=10, edges=0.5),
    Table("sparse", COMMON, 12, rows=7, nulls=0.8, is_indexed=True),
    Table("empty", COMMON, 4),
    Table("local", HEAP, 14, rows=4, is_cold=False),
    Table("local_extreme", COMMON, 3, rows=5, edges=0.5, is_cold=False, storable=False),
]
FORBIDDEN = Table("forbidden", NARROW, 0.3, rows=2)
LARGE_TABLES = [Table("large", LARGE, 3, is_changed=True), Table("local_large", LARGE, 1, is_cold=False)]


def prepare(bare: Bare) -> None:
    """Creates the roles, and a second database whose default collation is linguistic."""
    with bare.connect() as db:
        db.execute(f"CREATE ROLE {OWNER} LOGIN; CREATE ROLE {USER} LOGIN; GRANT SET ON PARAMETER auto_explain.log_analyze TO {USER}")
        db.execute(f"CREATE DATABASE {LINGUISTIC} TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'en-US'")
        db.execute(f"ALTER ROLE {USER} SET session_preload_libraries = auto_explain")
    for database in (bare.pg.dbname, LINGUISTIC):
        with bare.connect(dbname=database) as db:
            db.execute(INSTALL)
            db.execute(INSTALL_METHODS)
            db.execute(USER_FUNCTIONS)
            db.execute("CREATE TYPE public.level AS ENUM ('low', 'medium', 'high')")
            db.execute("CREATE COLLATION public.nocase (provider = icu, locale = 'und-u-ks-level2', deterministic = false)")


class Dataset:
    """The tables of one round. The seed, the number of the round and the mode determine them."""

    def __init__(self, bare: Bare, seed: int, number: int, mode: str | None):
        self.bare, self.number, self.dice = bare, number, random.Random(f"{seed}/{number}/tables")
        self.mode = mode or [*STORAGES, "mixed"][number % 5]
        self.database = LINGUISTIC if number % 6 == 1 else bare.pg.dbname
        self.heap, self.cold = f"heap{number}", f"cold{number}"
        self.archiver = Archiver(bare, bare.dir)
        self.archiver.dsn = f"{self.archiver.dsn.rpartition('/')[0]}/{self.database}"
        with bare.connect(dbname=self.database) as self.admin, bare.connect(dbname=self.database, user=OWNER) as self.owner:
            for schema in (self.heap, self.cold):
                self.admin.execute(f"CREATE SCHEMA {schema} AUTHORIZATION {OWNER}; GRANT USAGE ON SCHEMA {schema} TO {USER}")
            for table in [*SMALL_TABLES, FORBIDDEN, *LARGE_TABLES]:
                self.create(table)

    def create_view(self, name: str, definition: str) -> None:
        with self.bare.connect(dbname=self.database, user=OWNER) as owner:
            for schema in (self.heap, self.cold):
                owner.execute(f"SET search_path = {schema}; {definition}; GRANT SELECT ON {name} TO {USER}")

    def create(self, table: Table) -> None:
        heap, cold = f"{self.heap}.{table.name}", f"{self.cold}.{table.name}"
        first, later = self.large_rows(table) if table in LARGE_TABLES else self.small_rows(table)
        self.owner.execute(f"CREATE TABLE {heap} ({table.declaration()})")
        if first:
            self.owner.execute(f"INSERT INTO {heap} {first}")
        storage = self.dice.choice(STORAGES) if self.mode == "mixed" else self.mode
        if not table.is_cold:
            self.owner.execute(f"CREATE TABLE {cold} (LIKE {heap}); INSERT INTO {cold} TABLE {heap}")
        elif storage == "tiered":
            self.load_tiered(table, heap, cold)
        elif storage == "rows":
            self.load_tiered_by_rows(table, heap, cold)
        elif storage in HOT_PERIODS:
            self.load_tiered_by_xmin(table, heap, cold, HOT_PERIODS[storage])
        else:
            self.load_decoupled(table, heap, cold, "wal" if storage == "wal" else "lake")
        if table.is_indexed:
            early, late = create_indexes(cold, "g", "s", random.Random(cold), ("brin (id)", "gin (ia, ta, j)", "spgist (ip)"))
            self.owner.execute("; ".join(early + late))
        for name in (heap, cold):
            if table.is_changed:
                self.owner.execute(f"INSERT INTO {name} {later}")
                self.owner.execute(f"UPDATE {name} SET g = g + 1 WHERE id IN (2, 11)")
                self.owner.execute(f"DELETE FROM {name} WHERE id = 4")
            if table is not FORBIDDEN:
                self.owner.execute(f"GRANT SELECT, INSERT, UPDATE, DELETE ON {name} TO {USER}")
            if name == heap or self.dice.random() < 0.5:
                self.admin.execute(f"ANALYZE {name}")
        if "COLDFRONT_TEST_EAGER_COLUMNS" in os.environ and (not table.is_cold or storage == "rows"):
            # The engine caches only all-visible pages, in groups of four. Rows that are rolled back add empty ones.
            with self.owner.transaction(force_rollback=True):
                is_hot = "ts >= '2025-01-01'" if table.is_cold else "true"
                self.owner.execute(f"INSERT INTO {cold} SELECT h.* FROM {heap} AS h, generate_series(1, 1000) WHERE {is_hot} LIMIT 1000")
            self.admin.execute(f"VACUUM (TRUNCATE false) {cold}")

    def load_decoupled(self, table: Table, heap: str, cold: str, path: str) -> None:
        has_many_files = table in LARGE_TABLES and self.number % 7 == 1
        options = f" WITH (partition_by = 'bucket({near(self.dice, FILE_LIMIT)}, id)')" if has_many_files else ""
        self.owner.execute(f"CREATE TABLE {cold} ({table.declaration()}) USING iceberg{options}")
        self.owner.execute(f"INSERT INTO {cold} TABLE {heap}")
        self.admin.execute("SELECT coldfront.drain(%s)", [cold])
        self.admin.execute("SELECT coldfront.set_write_path(%s, %s, %s)", [self.cold, table.name, path])

    def load_tiered(self, table: Table, heap: str, cold: str) -> None:
        """The hot partition ends so late that the cutoff does not depend on the day of the run."""
        self.owner.execute(f"""
            CREATE TABLE {cold} ({table.declaration()}) PARTITION BY RANGE (ts);
            CREATE TABLE {cold}_old PARTITION OF {cold} FOR VALUES FROM ('2024-01-01') TO ('2025-01-01');
            CREATE TABLE {cold}_new PARTITION OF {cold} FOR VALUES FROM ('2025-01-01') TO ('2200-01-01');
            INSERT INTO {cold} TABLE {heap}""")
        self.archiver.call("register", "--table", cold, "--hot-period", "1 month", "--premake", "0")
        self.archiver.run(cold)
        assert self.admin.execute("SELECT to_regclass(%s)", [f"{cold}_old"]).fetchone() == (None,), f"{cold} was not archived"
        self.admin.execute("SELECT coldfront.set_write_path(%s, %s, %s)", [self.cold, table.name, self.dice.choice(["lake", "wal"])])

    def load_tiered_by_rows(self, table: Table, heap: str, cold: str) -> None:
        self.owner.execute(f"CREATE TABLE {cold} ({table.declaration()}); INSERT INTO {cold} TABLE {heap}")
        self.admin.execute(f"CALL coldfront.tier_table('{cold}', 'ts', {HOT_SINCE.format('2025-01-01')})")
        self.archiver.run(cold)
        moved = self.admin.execute("SELECT rows_moved FROM coldfront.tiering_progress WHERE (schema_name, table_name) = (%s, %s)", [self.cold, table.name])
        assert moved.fetchone() == self.admin.execute(f"SELECT count(*) FROM {heap} WHERE ts < '2025-01-01'").fetchone(), f"{cold} was not archived"

    def load_tiered_by_xmin(self, table: Table, heap: str, cold: str, hot_period: str) -> None:
        self.owner.execute(f"CREATE TABLE {cold} ({table.declaration()}); INSERT INTO {cold} TABLE {heap}")
        self.owner.execute(tiering_call(cold, hot_period))
        self.archiver.run(cold)
        check_division(self.admin, cold, hot_period)

    def small_rows(self, table: Table) -> tuple[str, str]:
        """Returns the rows to load and the rows to insert later."""
        ids = self.dice.sample(range(1, table.rows + 1), table.rows)
        uniques = self.dice.sample(["NULL", *range(table.rows - 1)], table.rows)
        rows = []
        for row_id, unique in zip(ids, uniques, strict=True):
            row = {name: literal(self.dice, kind, table.nulls, table.edges, table.storable) for name, (kind, _) in table.columns.items()}
            row |= {"id": row_id, "u": unique, "ts": literal(self.dice, "timestamptz", 0, 0), "i2": self.dice.choice([-32768, 32767, 1, 2, "NULL"])}
            # The lake stores every value of a numeric column without a precision.
            row["q"] = literal(self.dice, "numeric", table.nulls, table.edges)
            # These two values do not fit a numeric column with a precision.
            row |= {name: "'NaN'" for name in "nm" if row.get(name, "").startswith(("'Infinity", "'1e40"))}
            rows.append(f"({', '.join(str(row[name]) for name in table.columns)})")
        split = table.rows - 3 * table.is_changed
        return tuple(f"VALUES {', '.join(part)}" if part else "" for part in (rows[:split], rows[split:]))

    def large_rows(self, table: Table) -> tuple[str, str]:
        # The lengths of the two cycles have no common factor, so that every limit meets every mode.
        limits = [*ROW_LIMITS, 2 * ROW_LIMITS[0]]
        rows_per_page = 157
        first = near(self.dice, limits[self.number % len(limits)]) if table.is_cold else near(self.dice, PAGE_LIMIT) * rows_per_page
        later = near(self.dice, self.dice.choice(ROW_LIMITS[:4]))
        rows = "SELECT k, nullif(k # 85, 1), nullif(k % 7, 6), chr(97 + k % 5), timestamptz '{}' + k * interval '1 min' FROM generate_series({}, {}) AS k"
        return rows.format("2024-01-01", 1, first), rows.format("2025-01-01", first + 1, first + later)
