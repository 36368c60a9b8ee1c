"""How each mode makes the relations of a twin script. Adding a mode is adding a class to MODES."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from datetime import datetime, timezone
from itertools import pairwise
from pathlib import Path

from script import Column, Script, Table
from session import Outcome, Session

sys.path.append(str(Path(__file__).resolve().parents[1] / "lib"))

from write_clock import HOT_PERIODS, is_divided, tiering_call  # noqa: E402

# A mode says no to a type or to a name at creation with one of these.
REFUSALS = {"0A000", "42622"}


class Refused(Exception):
    """The mode refuses a column at creation: the file is skipped for it."""


class SetUpError(Exception):
    """The relations could not be made, for a reason that is a failure."""


def literal(text: str) -> str:
    return "E'" + text.replace("\\", "\\\\").replace("'", "''") + "'"


def identifier(name: str) -> str:
    return '"' + name.replace('"', '""') + '"'


class Heap:
    """Plain tables: the oracle."""

    name = "heap"

    def __init__(self, beside: Heap | None = None):
        """Modes run at the same time, each with an oracle of its own."""
        self.schema = f"twin_{self.name}" + (f"_{beside.name}" if beside else "")

    def runs(self, script: Script) -> bool:
        return True

    def must(self, admin: Session, sql: str) -> Outcome:
        outcome = admin.run(sql)
        if outcome.error:
            raise SetUpError(f"{sql}: {outcome.describe()}")
        return outcome

    def create(self, admin: Session, script: Script) -> None:
        self.must(admin, f"CREATE SCHEMA {self.schema}")
        for table in script.tables:
            self.create_table(admin, table)

    def create_table(self, admin: Session, table: Table) -> None:
        columns = ", ".join(self.column(column) for column in table.columns)
        self.must(admin, f"CREATE TABLE {self.schema}.{table.name} ({columns})")

    @staticmethod
    def column(column: Column) -> str:
        parts = [identifier(column.name), column.kind]
        if column.collation is not None:
            parts.append(f"COLLATE {column.collation}")
        if column.generated is not None:
            parts.append(f"GENERATED ALWAYS AS ({column.generated}) STORED")
        if column.default is not None:
            parts.append(f"DEFAULT {column.default}")
        return " ".join([*parts, "NOT NULL"] if column.not_null else parts)

    def loaded(self, admin: Session, script: Script) -> None:
        """After the load statements: a mode that moves rows does it here."""

    def drop(self, admin: Session, script: Script) -> None:
        self.must(admin, "SET client_min_messages = warning")
        self.must(admin, f"DROP SCHEMA IF EXISTS {self.schema} CASCADE")


class SecondHeap(Heap):
    """Heap against heap with its rows in another order: a script may not depend on what PostgreSQL does not promise."""

    name = "heap2"

    def loaded(self, admin: Session, script: Script) -> None:
        for table in script.tables:
            name = f"{self.schema}.{table.name}"
            stored = ", ".join(identifier(column.name) for column in table.columns if column.generated is None)
            self.must(admin, f"CREATE TEMP TABLE shuffle AS SELECT {stored} FROM {name} AS r ORDER BY md5(r::text)")
            self.must(admin, f"TRUNCATE {name}; INSERT INTO {name} ({stored}) TABLE shuffle; DROP TABLE shuffle")


class Sabotaged(SecondHeap):
    """A heap with a flaw put in on purpose: the harness's own tests need something that has to fail."""

    def __init__(self, sql: str):
        super().__init__()
        self.sql = sql

    def loaded(self, admin: Session, script: Script) -> None:
        """No shuffling: the flaw has to be the only difference."""
        self.must(admin, f"SET search_path = {self.schema}, public")
        self.must(admin, self.sql)


class Decoupled(Heap):
    """All rows in Iceberg."""

    name = "decoupled"

    def runs(self, script: Script) -> bool:
        return self.name in script.modes

    def create_table(self, admin: Session, table: Table) -> None:
        columns = json.dumps([self.description(column) for column in table.columns])
        arguments = [literal(self.schema), literal(table.name), literal(columns) + "::jsonb"]
        if table.partition:
            arguments.append("array[" + ", ".join(map(literal, table.partition)) + "]")
        made = admin.run(f"SELECT coldfront.create_iceberg_table({', '.join(arguments)})")
        if made.error in REFUSALS:
            raise Refused(made.message)
        if made.error:
            raise SetUpError(f"create_iceberg_table: {made.describe()}")

    @staticmethod
    def description(column: Column) -> dict:
        entry = {"name": column.name, "type": column.kind}
        optional = {"generated": column.generated, "default": column.default, "not_null": column.not_null or None, "collation": column.collation}
        return entry | {key: value for key, value in optional.items() if value is not None}

    def drop(self, admin: Session, script: Script) -> None:
        # Whatever is registered in the schema, also by a script that failed before.
        left = admin.run(f"SELECT table_name FROM coldfront.tiered_views WHERE schema_name = {literal(self.schema)}")
        # What a script left on top of its relations goes first: DROP SCHEMA CASCADE may not take the relations along.
        on_top = admin.run(
            "SELECT format('DROP ROUTINE IF EXISTS %s CASCADE', p.oid::regprocedure) FROM pg_proc p"
            f" WHERE p.pronamespace = to_regnamespace({literal(self.schema)})"
            " UNION ALL SELECT format('DROP %s IF EXISTS %s CASCADE', CASE c.relkind WHEN 'm' THEN 'MATERIALIZED VIEW' ELSE"
            f" 'VIEW' END, c.oid::regclass) FROM pg_class c WHERE c.relnamespace = to_regnamespace({literal(self.schema)})"
            " AND c.relkind IN ('v', 'm')"
        )
        for (statement,) in on_top.rows or []:
            self.must(admin, statement)
        for (name,) in left.rows or []:
            self.must(admin, f"SELECT coldfront.drop_iceberg_table({literal(self.schema)}, {literal(name)}, true)")
        super().drop(admin, script)


class Wal(Decoupled):
    """All rows in Iceberg, but for those written lately: here every other one."""

    name = "wal"

    def runs(self, script: Script) -> bool:
        return Decoupled.name in script.modes

    def create_table(self, admin: Session, table: Table) -> None:
        super().create_table(admin, table)
        self.must(admin, f"SELECT coldfront.set_write_path({literal(self.schema)}, {literal(table.name)}, 'wal')")

    def loaded(self, admin: Session, script: Script) -> None:
        for table in script.tables:
            name = f"{identifier(self.schema)}.{identifier(table.name)}"
            self.must(admin, f"SELECT coldfront.drain({literal(name)})")
            column = next((identifier(column.name) for column in table.columns if not column.generated), None)
            if column:
                self.must(admin, f"UPDATE {name} AS t SET {column} = {column} WHERE hashtext(t::text) % 2 = 0")


class Real(Wal):
    """Like Wal, on a table that CREATE TABLE has made."""

    name = "real"

    def create_table(self, admin: Session, table: Table) -> None:
        columns = ", ".join(self.column(column) for column in table.columns)
        options = f"WITH (partition_by = {literal(', '.join(table.partition))})" if table.partition else ""
        made = admin.run(f"CREATE TABLE {self.schema}.{table.name} ({columns}) USING iceberg {options}")
        if made.error in REFUSALS:
            raise Refused(made.message)
        if made.error:
            raise SetUpError(f"CREATE TABLE: {made.describe()}")


class Tiered(Decoupled):
    """The archiver moves 2025 to Iceberg, where it is partitioned by month. Each month of 2026 has a hot partition."""

    name = "tiered"
    MONTHS = [f"{year}-{month:02}-01 00:00:00+00" for year in (2025, 2026) for month in range(1, 13)] + ["2027-01-01 00:00:00+00"]
    # The archiver's time depends on the number of partitions, so 2025 has only two.
    BOUNDS = [0, 6, *range(12, len(MONTHS))]
    CUTOFF = datetime(2026, 1, 1, tzinfo=timezone.utc)

    @staticmethod
    def is_tiered(table: Table) -> bool:
        return any(column.name == "ts" for column in table.columns)

    def create_table(self, admin: Session, table: Table) -> None:
        if not self.is_tiered(table):
            if table.name == "t":
                raise Refused("the table has no column ts")
            Heap.create_table(self, admin, table)
            return
        columns, name = ", ".join(self.column(column) for column in table.columns), f"{self.schema}.{table.name}"
        self.must(admin, f"CREATE TABLE {name} ({columns}) PARTITION BY RANGE (ts)")
        for number, following in pairwise(self.BOUNDS):
            first, end = self.MONTHS[number], self.MONTHS[following]
            self.must(admin, f"CREATE TABLE {name}_p{number:02} PARTITION OF {name} FOR VALUES FROM ('{first}') TO ('{end}')")

    def loaded(self, admin: Session, script: Script) -> None:
        for table in filter(self.is_tiered, script.tables):
            hot_days = (datetime.now(timezone.utc) - self.CUTOFF).days
            name = f"{self.schema}.{table.name}"
            self.archiver("register", "--table", name, "--period", "monthly", "--hot-period", f"{hot_days} days")
            self.archiver("run", "--table", name)
            self.hand_over(admin)

    def hand_over(self, admin: Session) -> None:
        """Lets the server's own passes run beside the script."""
        if os.environ.get("TWIN_BACKGROUND"):
            self.must(admin, f"UPDATE coldfront.partition_config SET is_automatic = true WHERE schema_name = {literal(self.schema)}")

    @staticmethod
    def archiver(*arguments: str) -> None:
        program = Path(os.environ["PG_BIN"]) / "coldfront-archiver"
        done = subprocess.run([program, *arguments], capture_output=True, text=True)
        if done.returncode == 0:
            return
        if any(f"[{state}]" in done.stderr for state in REFUSALS):
            raise Refused(done.stderr.strip())
        raise SetUpError(f"coldfront-archiver {' '.join(arguments)}: {done.stderr.strip()}")

    def drop(self, admin: Session, script: Script) -> None:
        super().drop(admin, script)
        self.must(admin, f"DELETE FROM coldfront.partition_config WHERE schema_name = {literal(self.schema)}")


class Rows(Tiered):
    """A table without partitions, of which the archiver moves the rows of 2025 and earlier to Iceberg."""

    name = "rows"

    def runs(self, script: Script) -> bool:
        return True

    def create_table(self, admin: Session, table: Table) -> None:
        if table.name == "t" and not self.is_tiered(table):
            raise Refused("the table has no column ts")
        Heap.create_table(self, admin, table)

    def tiering_call(self, name: str) -> str:
        return f"CALL coldfront.tier_table({literal(name)}, 'ts', now() - '{self.CUTOFF}' - interval '1 hour')"

    def loaded(self, admin: Session, script: Script) -> None:
        for table in filter(self.is_tiered, script.tables):
            name = f"{self.schema}.{table.name}"
            # The archiver would skip a table over which the server's own pass is running.
            made = admin.run(
                f"DO $$BEGIN {self.tiering_call(name)}; SET LOCAL ROLE NONE;"
                f" UPDATE coldfront.partition_config SET is_automatic = false WHERE schema_name = {literal(self.schema)}; END$$"
            )
            if made.error in REFUSALS:
                raise Refused(made.message)
            if made.error:
                raise SetUpError(f"tier_table: {made.describe()}")
            self.archiver("run", "--table", name)
            self.hand_over(admin)

    def drop(self, admin: Session, script: Script) -> None:
        self.must(admin, "SET coldfront.recovery_window = 0")
        Heap.drop(self, admin, script)


class TimedRows(Rows):
    """The part of Rows that a run of all modes includes. It passes over a script whose table has no time column."""

    def runs(self, script: Script) -> bool:
        return self.is_tiered(script.tables[0])


class Xmin(Rows):
    """Tables without a time column, of which the archiver moves the half that was written first."""

    name = "xmin"

    @staticmethod
    def is_tiered(table: Table) -> bool:
        return True

    def tiering_call(self, name: str) -> str:
        return tiering_call(name, HOT_PERIODS[self.name])

    def loaded(self, admin: Session, script: Script) -> None:
        super().loaded(admin, script)
        self.check_division(admin, script)

    def check_division(self, admin: Session, script: Script) -> None:
        for table in script.tables:
            # With canaries, the session has the role of the owner, who cannot read the foreign table.
            name = f"{self.schema}.{table.name}"
            cold = int(self.must(admin, f'SET LOCAL ROLE NONE; SELECT count(*) FROM coldfront_cold."{name}"').rows[0][0])
            total = int(self.must(admin, f"SELECT count(*) FROM {name}").rows[0][0])
            if not is_divided(cold, total, HOT_PERIODS[self.name]):
                raise SetUpError(f"{cold} of the {total} rows of {table.name} are cold")


class Zero(Xmin):
    """Tables with a hot period of zero, whose rows each drain moves."""

    name = "zero"


MODES = {"heap": SecondHeap, "decoupled": Decoupled, "wal": Wal, "real": Real, "tiered": Tiered, "rows": Rows, "xmin": Xmin, "zero": Zero}
# The others run only on request.
ALL = (Real, TimedRows, Decoupled, Wal, Tiered)
