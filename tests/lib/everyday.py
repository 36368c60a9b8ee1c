"""A year of telemetry, logs and orders on heap, decoupled and tiered tables, the queries of everyday.sql, and the
comparison of their answers. The rows depend only on their number, and the database has the ICU collation en-US.

A script with tests/lib on its path can use it like this:

    with everyday.Database(LOCAL / "plans", rows=20_000) as database, database.session("tiered") as session:
        print(everyday.plan(session, everyday.QUERIES["grafana_time_group"].sql))
"""

from __future__ import annotations

import hashlib
import json
import math
import re
import shutil
import subprocess
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from itertools import pairwise
from pathlib import Path

import psycopg
from archive import Archiver
from bare import INSTALL, Bare

# Each is a schema with the three large tables. Everything else is in public. "tiered" is tiered by partitions.
LAYOUTS = ("heap", "decoupled", "tiered", "by_rows")
MONTHS = [f"2024-{month:02}-01" for month in range(1, 13)] + ["2025-01-01"]
CUTOFF = "2024-10-01"
MONTHLY_ROWS_MIN = 10_000
YEAR_MS = 366 * 86_400_000
# The planner cannot fold this to a constant, as with now() itself, but its value never changes.
NOW = f"(now() - (now() - TIMESTAMPTZ '{MONTHS[-1]}'))"
TOLERANCE = 1e-9
REAL_TOLERANCE = 1e-5


def uniform(seed: int) -> str:
    """SQL for a number in [0, 1) that depends on the row number i and on the seed."""
    return f"((hashint8extended(i, {seed}) & {2**53 - 1})::float8 / {2**53})"


def below(seed: int, limit: int | str, skew: int = 1) -> str:
    """SQL for an integer in [0, limit). A skew above 1 favors small values."""
    return f"floor({' * '.join([uniform(seed)] * skew)} * {limit})::integer"


def pick(index: str, values: str) -> str:
    """SQL for one of the comma-separated values, by an index that starts at zero and wraps around."""
    return f"('{{{values}}}'::text[])[1 + ({index}) % {values.count(',') + 1}]"


def one_of(seed: int, values: str, skew: int = 1) -> str:
    return pick(below(seed, values.count(",") + 1, skew), values)


REGIONS = "eu-west-1,us-east-1,us-west-2,ap-south-1,sa-east-1"
SERVICES = "gateway,auth,catalog,checkout,search,billing,mailer,reports"
# The C collation and en-US put these in different orders.
CITIES = "London,New York,São Paulo,Zürich,berlin,Berlin,Århus,Montréal,de Bilt,Łódź,Évry,Amsterdam,Sydney,Örebro,el Paso,Toronto"
STATUSES = "200," * 30 + "201,201,204,301,304,304,400,401,404,404,429,500,500,503"

TYPES = """
CREATE TYPE log_level AS ENUM ('debug', 'info', 'warning', 'error', 'fatal');
CREATE TYPE order_status AS ENUM ('pending', 'paid', 'shipped', 'delivered', 'cancelled', 'refunded');
"""

DIMENSIONS = f"""
CREATE TABLE devices (id integer PRIMARY KEY, hostname text UNIQUE, region text, model text, active boolean);
INSERT INTO devices SELECT i, 'host_' || i, {pick("i", REGIONS)}, {pick("i", "a100,b200,c300,d400")}, i % 11 <> 0 FROM generate_series(1, :devices) AS i;
CREATE TABLE customers (id integer PRIMARY KEY, name text, country text, segment text);
INSERT INTO customers SELECT i, {one_of(1, "Ana,Émile,li,Zoë,Omar,Øystein,Bob")} || ' ' || i, {one_of(2, "US,DE,GB,BR,FR,CA,PL,AU", 2)},
    {one_of(3, "consumer,business,enterprise", 2)} FROM generate_series(1, :customers) AS i;
CREATE TABLE products (id integer PRIMARY KEY, title text, category text);
INSERT INTO products SELECT i, 'Product ' || i, {pick("i", "Books,Clothing,Electronics,Garden,Kitchen,Toys")} FROM generate_series(1, 200) AS i;
CREATE TABLE services (name text PRIMARY KEY, team text, tier integer);
INSERT INTO services SELECT {pick("i", SERVICES)}, {pick("i", "platform,identity,shop")}, 1 + i / 3 FROM generate_series(0, 7) AS i;
CREATE TABLE currencies (code char(3) PRIMARY KEY, rate numeric(8,4));
INSERT INTO currencies VALUES ('USD', 1), ('EUR', 1.0825), ('GBP', 1.2781), ('BRL', 0.1855);
"""
DIMENSION_NAMES = re.findall(r"CREATE TABLE (\w+)", DIMENSIONS)

# Volatility and parallel safety vary, because users often leave the defaults.
FUNCTIONS = """
CREATE FUNCTION fahrenheit(celsius double precision) RETURNS double precision LANGUAGE sql IMMUTABLE PARALLEL SAFE RETURN celsius * 1.8 + 32;
CREATE FUNCTION time_floor(moment timestamptz, seconds integer) RETURNS timestamptz LANGUAGE sql STABLE
    AS $$ SELECT to_timestamp(floor(extract(epoch FROM moment) / seconds) * seconds) $$;
CREATE FUNCTION is_internal(address inet) RETURNS boolean LANGUAGE sql IMMUTABLE PARALLEL SAFE
    AS $$ SELECT address << '10.0.0.0/8' OR address << '192.168.0.0/16' $$;
CREATE FUNCTION exchange_rate(wanted char(3)) RETURNS numeric LANGUAGE sql STABLE AS $$ SELECT rate FROM currencies WHERE code = wanted $$;
CREATE FUNCTION orders_between(since timestamptz, before timestamptz) RETURNS TABLE (status order_status, total numeric) LANGUAGE sql STABLE
    AS $$ SELECT status, total FROM orders WHERE created_at >= since AND created_at < before $$;
CREATE FUNCTION status_class(status integer) RETURNS text LANGUAGE plpgsql IMMUTABLE PARALLEL SAFE AS $$ BEGIN
    IF status >= 500 THEN RETURN 'server error'; ELSIF status >= 400 THEN RETURN 'client error'; END IF;
    RETURN 'success';
END $$;
CREATE FUNCTION latency_band(ms double precision) RETURNS text LANGUAGE plpgsql IMMUTABLE PARALLEL SAFE AS $$ BEGIN
    RETURN CASE WHEN ms < 50 THEN 'fast' WHEN ms < 500 THEN 'normal' ELSE 'slow' END;
END $$;
CREATE FUNCTION net_amount(total numeric, discount numeric) RETURNS numeric LANGUAGE plpgsql IMMUTABLE AS $$ BEGIN
    IF discount IS NULL THEN RETURN total; END IF;
    RETURN round(greatest(total - discount, 0), 2);
END $$;
CREATE FUNCTION is_business_hour(moment timestamptz) RETURNS boolean LANGUAGE plpgsql STABLE PARALLEL SAFE AS $$ BEGIN
    RETURN extract(isodow FROM moment) <= 5 AND extract(hour FROM moment) BETWEEN 9 AND 17;
END $$;
CREATE FUNCTION mask_address(address inet) RETURNS text LANGUAGE plpgsql AS $$ BEGIN
    RETURN regexp_replace(host(address), '[0-9]+$', 'x');
END $$;
"""


@dataclass(frozen=True)
class Table:
    """The values of the columns are expressions of the row number i, of its time `moment`, and of the `shared` expressions."""

    share: float
    time_column: str
    shared: str
    columns: dict[str, tuple[str, str]]
    indexes: list[str]
    generated: tuple[str, ...] = ()

    @property
    def definition(self) -> str:
        return ", ".join([*(f"{name} {kind}" for name, (kind, _) in self.columns.items()), *self.generated])

    def copy(self, name: str, layout: str) -> str:
        return f"INSERT INTO {layout}.{name} SELECT {', '.join(self.columns)} FROM heap.{name}"

    def select(self, count: int) -> str:
        """Rows arrive in the order of their times, which are distinct."""
        values = ", ".join(f"({value})::{kind.removesuffix(' NOT NULL')}" for kind, value in self.columns.values())
        moment = f"timestamptz '{MONTHS[0]}' + floor((i - 1 + {uniform(0)} / 2) * {YEAR_MS} / {count}) * interval '1 ms'"
        return f"SELECT {values} FROM (SELECT i, {moment} AS moment, {self.shared} FROM generate_series(1::bigint, {count}) AS i OFFSET 0) AS numbered"


TELEMETRY = Table(
    share=0.6,
    time_column="ts",
    shared=f"1 + {below(1, ':devices')} AS device, 100 * {uniform(2)} AS busy",
    columns={
        "ts": ("timestamptz NOT NULL", "moment"),
        "device_id": ("integer NOT NULL", "device"),
        "hostname": ("text", "'host_' || device"),
        "region": ("text", pick("device", REGIONS)),
        "usage_user": ("double precision", "busy"),
        "usage_system": ("double precision", f"(100 - busy) * {uniform(3)} / 3"),
        "temperature": ("real", f"CASE WHEN {uniform(4)} > 0.02 THEN round(busy * 3 + 400 * {uniform(5)} - 100) / 10 END"),
        "battery": ("real", f"{below(6, 1000)} / 10.0"),
        "bytes_sent": ("bigint", f"i * (1500 + device) + {below(7, 1000)}"),
        "energy_kwh": ("numeric", f"trim_scale({below(8, 50_000)} * 0.001)"),
        "online": ("boolean", f"{uniform(9)} > 0.03"),
        "tags": (
            "text[]",
            f"array_remove(ARRAY[{pick('device', 'prod,prod,staging')}, {pick('device', 'indoor,outdoor')}, 'rack' || device % 40,"
            " CASE WHEN busy > 95 THEN 'alert' END], NULL)",
        ),
        "attrs": (
            "jsonb",
            f"jsonb_build_object('firmware', {pick('device', '1.9.4,2.0.1,2.1.0')}, 'rssi', -30 - {below(10, 60)},"
            f" 'disk', jsonb_build_object('used_pct', {below(11, 1000)} * 0.1))",
        ),
    },
    indexes=["INDEX ON {} (ts)", "INDEX ON {} (device_id, ts)", "INDEX ON {} (hostname, ts)"],
)

LOGS = Table(
    share=0.25,
    time_column="ts",
    shared=f"{one_of(21, STATUSES)}::integer AS code, 2 + 20 * exp(5 * {uniform(22)} * {uniform(23)}) AS ms, {below(24, 50_000, 2)} AS client",
    columns={
        "id": ("bigint NOT NULL", "i"),
        "ts": ("timestamptz NOT NULL", "moment"),
        "level": ("log_level", f"CASE WHEN code = 503 THEN 'fatal' WHEN code = 500 THEN 'error' WHEN code >= 400 THEN 'warning'"
                               f" ELSE {one_of(25, 'info,info,info,debug')} END"),
        "service": ("text", one_of(26, SERVICES, 2)),
        "method": ("varchar(8)", one_of(27, "GET,GET,POST,PUT,DELETE", 2)),
        "path": ("text", f"{one_of(28, '/api/v1/,/api/v2/,/')} || {one_of(29, 'orders,products,users,carts,reviews')} || '/' || {below(30, 20_000, 3)}"
                         f" || {one_of(31, '/,/,/items,?page=2')}"),
        "status": ("smallint", "code"),
        "duration_ms": ("double precision", "ms"),
        "client_ip": ("inet", f"{pick('client', '10.0,10.1,192.168,198.18,198.19')} || '.' || client / 250 || '.' || 1 + client % 250"),
        "trace_id": ("uuid", "md5('trace' || i / 3)"),
        "user_id": ("integer", f"CASE WHEN {uniform(32)} > 0.2 THEN 1 + {below(33, ':customers', 2)} END"),
        "message": ("text", f"CASE WHEN code >= 500 THEN 'Connection to db-' || {below(34, 8)} || ' Timed Out after ' || round(ms) || ' ms'"
                            f" WHEN code = 400 THEN 'Payment declined for order ' || {below(35, 500_000)}"
                            " ELSE 'Completed request ' || left(md5(i::text), 8) || ' with status ' || code || ' in ' || round(ms) || ' ms' END"),
        "context": ("jsonb", f"jsonb_strip_nulls(jsonb_build_object('agent', {one_of(36, 'Chrome/126.0,Safari/17.5,Firefox/127.0,curl/8.5,Googlebot/2.1', 2)},"
                             f" 'cache', {one_of(37, 'hit,hit,miss')}, 'bytes', {below(38, 90_000, 2)}, 'retries', nullif({below(39, 4, 3)}, 0)))"),
    },
    indexes=["UNIQUE INDEX ON {} (id, ts)", "INDEX ON {} (ts)", "INDEX ON {} (service, ts)", "INDEX ON {} (trace_id)"],
    generated=("cache text GENERATED ALWAYS AS (context ->> 'cache') STORED",),
)  # fmt: skip

ORDER_LINE = "jsonb_build_object('sku', 'sku' || {}, 'qty', 1 + {})"
ORDERS = Table(
    share=0.15,
    time_column="created_at",
    shared=f"{one_of(41, 'delivered,' * 10 + 'shipped,shipped,paid,pending,cancelled,refunded')} AS state, (500 + {below(42, 90_000, 2)}) * 0.01 AS amount",
    columns={
        "id": ("bigint NOT NULL", "i"),
        "public_id": ("uuid", "md5(i::text)"),
        "created_at": ("timestamptz NOT NULL", "moment"),
        "shipped_at": ("timestamptz", f"CASE WHEN state IN ('shipped', 'delivered', 'refunded') THEN moment + {below(43, 7200)} * interval '1 minute' END"),
        "customer_id": ("integer NOT NULL", f"1 + {below(44, ':customers', 2)}"),
        "product_id": ("integer NOT NULL", f"1 + {below(45, 200, 2)}"),
        "status": ("order_status", "state"),
        "quantity": ("integer", f"1 + {below(46, 6, 2)}"),
        "total": ("numeric(12,2)", "amount"),
        "discount": ("numeric", f"CASE WHEN {uniform(47)} < 0.3 THEN amount * {one_of(48, '0.05,0.1,0.25')}::numeric END"),
        "tax": ("numeric", f"amount * {one_of(49, '0,0.07,0.19,0.0825')}::numeric"),
        "currency": ("char(3)", one_of(50, "USD,EUR,GBP,BRL", 2)),
        "city": ("text", one_of(51, CITIES, 2)),
        "is_gift": ("boolean", f"{uniform(52)} < 0.1"),
        "coupons": ("text[]", f"(ARRAY[{one_of(53, 'WELCOME,SPRING,SUMMER')}, {one_of(54, 'VIP,FREESHIP')}])[1:{below(55, 3, 2)}]"),
        "details": (
            "jsonb",
            f"jsonb_build_object('payment', jsonb_build_object('method', {one_of(56, 'card,paypal,invoice', 2)}, 'installments', 1 + {below(57, 6, 3)}),"
            f" 'shipping', jsonb_build_object('cost', {below(58, 2000)} * 0.01), 'lines', to_jsonb((ARRAY["
            + ", ".join(ORDER_LINE.format(below(60 + line, 900, 2), below(70 + line, 5, 2)) for line in range(3))
            + f"])[1:1 + {below(59, 3)}]))",
        ),
    },
    indexes=["UNIQUE INDEX ON {} (id, created_at)", "INDEX ON {} (created_at)", "INDEX ON {} (customer_id, created_at)", "INDEX ON {} (public_id)"],
)

TABLES = {"telemetry": TELEMETRY, "logs": LOGS, "orders": ORDERS}


def with_sizes(statement: str, rows: int) -> str:
    """Few rows get few devices and customers, so that a query for one of them still finds something."""
    return statement.replace(":devices", str(min(max(rows // 10_000, 20), 500))).replace(":customers", str(min(max(rows // 250, 100), 20_000)))


class Database(Bare):
    """A cluster whose three large tables have `rows` rows together, in each of the layouts. The heap layout always exists.

    With `keep`, the directory remains afterward, and is used again if the rows, the layouts and the extension's SQL are the same.
    """

    def __init__(self, directory: Path, rows: int, layouts: tuple[str, ...] = LAYOUTS, keep: bool = False, **settings: str) -> None:
        super().__init__(directory, **{"fsync": "off", "coldfront.auto_maintenance": "off", **settings})
        self.rows, self.layouts, self.keep = rows, layouts, keep

    def session(self, layout: str) -> psycopg.Connection:
        """A connection in which the queries read the tables of a layout, and are planned each time."""
        return self.connect(prepare_threshold=None, options=f"-c search_path={layout},public")

    def __enter__(self) -> Database:
        if self.pg.daemon.process() is not None:
            raise RuntimeError(f"another server is running in {self.dir}")
        marker = self.dir / "loaded"
        recipe = hashlib.sha256(repr((self.rows, self.layouts, TYPES, DIMENSIONS, FUNCTIONS, TABLES, self.pg.extension_script())).encode()).hexdigest()
        is_loaded = marker.exists() and marker.read_text() == recipe
        try:
            if not is_loaded:
                marker.unlink(missing_ok=True)
                shutil.rmtree(self.pg.dir, ignore_errors=True)
            super().__enter__()
            if not is_loaded:
                self.load()
                marker.write_text(recipe)
        except BaseException as error:
            super().__exit__(type(error), error, None)
            raise
        return self

    def __exit__(self, kind: type | None, error: BaseException | None, trace: object) -> None:
        if self.keep:
            self.pg.stop()
            shutil.rmtree(self.run_dir, ignore_errors=True)
        else:
            super().__exit__(kind, error, trace)

    def load(self) -> None:
        with self.connect(dbname="postgres") as admin:
            admin.execute(f"DROP DATABASE {self.pg.dbname} WITH (FORCE)")
            admin.execute(f"CREATE DATABASE {self.pg.dbname} TEMPLATE template0 LOCALE_PROVIDER icu ICU_LOCALE 'en-US'")
            admin.execute(f"ALTER DATABASE {self.pg.dbname} SET search_path = public")
        with self.connect() as db:
            db.execute(INSTALL)
            db.execute("SET check_function_bodies = off; SET maintenance_work_mem = '256MB'")
            db.execute(TYPES + with_sizes(DIMENSIONS, self.rows) + FUNCTIONS + "".join(f"CREATE SCHEMA {layout};" for layout in LAYOUTS))
            for name, table in TABLES.items():
                self.load_heap(db, name, table)
                if "decoupled" in self.layouts:
                    self.load_decoupled(db, name, table)
                if "tiered" in self.layouts:
                    self.load_tiered(db, name, table)
                if "by_rows" in self.layouts:
                    self.load_by_rows(db, name, table)
            db.execute("VACUUM ANALYZE")
            db.execute("CHECKPOINT")

    def load_heap(self, db: psycopg.Connection, name: str, table: Table) -> None:
        db.execute(f"CREATE TABLE heap.{name} ({table.definition})")
        db.execute(f"INSERT INTO heap.{name} {with_sizes(table.select(round(self.rows * table.share)), self.rows)}")
        for index in table.indexes:
            db.execute("CREATE " + index.format(f"heap.{name}"))

    def load_decoupled(self, db: psycopg.Connection, name: str, table: Table) -> None:
        db.execute(f"CREATE TABLE decoupled.{name} ({table.definition}) USING iceberg WITH (partition_by = 'month({table.time_column})')")
        db.execute(table.copy(name, "decoupled"))
        db.execute("SELECT coldfront.drain(%s)", [f"decoupled.{name}"])
        for index in table.indexes:
            db.execute("CREATE " + index.format(f"decoupled.{name}"))
        db.execute(f"ANALYZE decoupled.{name}")

    def load_tiered(self, db: psycopg.Connection, name: str, table: Table) -> None:
        db.execute(f"CREATE TABLE tiered.{name} ({table.definition}) PARTITION BY RANGE ({table.time_column})")
        # With few rows, the archiver's time depends on the number of partitions, so the cold months share one.
        bounds = MONTHS if self.rows >= MONTHLY_ROWS_MIN else [MONTHS[0], *MONTHS[MONTHS.index(CUTOFF) :]]
        for first, end in pairwise(bounds):
            db.execute(f"CREATE TABLE tiered.{name}_{first[5:7]} PARTITION OF tiered.{name} FOR VALUES FROM ('{first}') TO ('{end}')")
        db.execute(table.copy(name, "tiered"))
        db.execute(f"VACUUM tiered.{name}")
        (days,) = db.execute("SELECT current_date - %s::date - 15", [CUTOFF]).fetchone()
        Archiver(self, self.dir).call("register", "--table", f"tiered.{name}", "--period", "monthly", "--hot-period", f"{days} days", "--premake", "0")
        self.run_archiver(f"tiered.{name}")
        (hot,) = db.execute(f"SELECT count(*) FROM tiered._{name}").fetchone()
        assert 0.24 < hot / (self.rows * table.share) < 0.26, f"{name} has {hot} hot rows, which is not a quarter"
        for index in table.indexes:
            db.execute("CREATE " + index.format(f"tiered.{name}"))
        db.execute(f'ANALYZE coldfront_cold."tiered.{name}"')

    def load_by_rows(self, db: psycopg.Connection, name: str, table: Table) -> None:
        relation = f"by_rows.{name}"
        db.execute(f"CREATE TABLE {relation} ({table.definition})")
        db.execute(table.copy(name, "by_rows"))
        for index in table.indexes:
            db.execute("CREATE " + index.format(relation))
        (hot_period,) = db.execute("SELECT now() - %s::timestamptz", [CUTOFF]).fetchone()
        db.execute("CALL coldfront.tier_table(%s, time_column => %s, hot_period => %s)", [relation, table.time_column, hot_period])
        self.run_archiver(relation)
        (cold,) = db.execute("SELECT lake_rows FROM coldfront.table_size(%s)", [relation]).fetchone()
        assert 0.74 < cold / (self.rows * table.share) < 0.76, f"{name} has {cold} cold rows, which is not three quarters"
        db.execute(f"ANALYZE {relation}")

    def run_archiver(self, relation: str) -> None:
        """Archiver.run() has a timeout that is too short for millions of rows."""
        archiver = Archiver(self, self.dir)
        done = subprocess.run(archiver.command("run", "--table", relation), env=archiver.environment(), capture_output=True, text=True)
        assert done.returncode == 0, done.stderr


@dataclass(frozen=True)
class Query:
    name: str
    sql: str
    duckdb_sql: str

    @property
    def is_ordered(self) -> bool:
        """Whether the outermost query has an ORDER BY."""
        outer, removed = re.sub(r"'[^']*'", "", self.sql), 1
        while removed:
            outer, removed = re.subn(r"\([^()]*\)", "", outer)
        return "ORDER BY" in outer.upper()


def parse_queries(text: str) -> dict[str, Query]:
    """Reads the format that the head of everyday.sql describes."""
    queries = {}
    for block in text.replace("$now", NOW).split("\n-- name: ")[1:]:
        name, body = block.split("\n", 1)
        sql, _, respelled = body.partition("\n-- duckdb:\n")
        sql = sql.partition(";\n")[0].removesuffix(";")
        duckdb_sql = respelled.partition(";\n")[0] or sql
        for old, new in re.findall(r"^-- duckdb: (.+) => (.+)$", body, re.MULTILINE):
            assert old in duckdb_sql, f"{name} does not contain {old}"
            duckdb_sql = duckdb_sql.replace(old, new)
        assert name not in queries, f"two queries are named {name}"
        queries[name] = Query(name, sql, duckdb_sql)
    return queries


QUERIES = parse_queries(Path(__file__).with_suffix(".sql").read_text())


@dataclass(frozen=True)
class Answer:
    """`columns` has the name and the type of each column. It is None if the rows do not come from PostgreSQL."""

    rows: list[tuple]
    columns: list[tuple[str, str]] | None = None


def answer(cursor: psycopg.Cursor) -> Answer:
    return Answer(cursor.fetchall(), [(column.name, column.type_display) for column in cursor.description])


def plan(session: psycopg.Connection, sql: str, options: str = "VERBOSE, COSTS OFF") -> str:
    return "\n".join(line for (line,) in session.execute(f"EXPLAIN ({options}) {sql}"))


def is_same(expected: object, found: object, tolerance: float, exact: bool) -> bool:
    """Floats may differ by the relative tolerance. With `exact`, everything else must print alike, which includes the scale of a numeric."""
    if expected is None or found is None:
        return expected is found
    if isinstance(expected, float) or (not exact and isinstance(expected, Decimal)):
        return math.isclose(expected, found, rel_tol=tolerance, abs_tol=tolerance)
    if exact:
        return repr(expected) == repr(found)
    if isinstance(expected, timedelta):
        # DuckDB's own average of intervals is wrong by up to a microsecond for each row.
        return abs(expected - found) <= timedelta(seconds=1)
    if isinstance(expected, dict):
        return expected == json.loads(found)
    return expected == found or str(expected) == str(found)


def in_any_order(rows: list[tuple], keys: list[int]) -> list[tuple]:
    return sorted(rows, key=lambda row: [str(row[key]) for key in keys])


def difference(query: Query, expected: Answer, found: Answer) -> str | None:
    """Describes the first difference from the heap's answer, if there is one."""
    exact = found.columns is not None
    if exact and found.columns != expected.columns:
        return f"the columns are {found.columns} instead of {expected.columns}"
    if len(found.rows) != len(expected.rows):
        return f"{len(found.rows)} rows instead of {len(expected.rows)}"
    kinds = [kind for _, kind in expected.columns]
    wanted, rows = expected.rows, found.rows
    if not query.is_ordered:
        keys = [at for at, kind in enumerate(kinds) if not kind.startswith(("float", "numeric", "interval", "json"))]
        wanted, rows = in_any_order(wanted, keys), in_any_order(rows, keys)
    tolerances = [REAL_TOLERANCE if kind == "float4" else TOLERANCE for kind in kinds]
    for number, (wanted_row, row) in enumerate(zip(wanted, rows, strict=True), 1):
        if len(row) != len(kinds) or not all(is_same(*values, exact) for values in zip(wanted_row, row, tolerances, strict=True)):
            return f"row {number} is {row} instead of {wanted_row}"
    return None
