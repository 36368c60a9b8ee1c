"""A Trino coordinator and a worker, configured only by coldfront.trino_setup(), give PostgreSQL's answers."""

from __future__ import annotations

import threading
from decimal import Decimal

import pytest
import tpch
import trino
from archive import Archiver, make, tier_by_years
from exchange import both_catalogs
from probe import create

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

TYPES = """flag boolean, small smallint, f4 real, f8 float8, amount numeric(12,2), exact numeric, padded char(5), doc jsonb, address inet, span interval,
           day date, at time, local timestamp(3), bin bytea, key uuid, tags text[], numbers int[], "it's" text,
           loose bpchar, pads char(5)[], addresses inet[], during tstzrange, exacts numeric[], price money, prices money[]"""
VALUES = """true, 1, 1.5, 2.5, 3.25, 1e-18, 'ab', '{"a": 1}', '10.0.0.1', '1 day', '2020-01-01', '12:00', '2020-01-01 12:00:00.5', 'x', md5('')::uuid,
            '{a,NULL}', '{1,2}', 'größe', 'ab  ', '{ab}', '{10.0.0.1}', '[2020-01-01,)', '{10,9.5}', '12.34', '{0.05}'"""


class Site:
    def __init__(self, server, db, url: str, directory) -> None:
        self.db, self.url, self.archiver = db, url, Archiver(server, directory)

    def query(self, statement: str, place: str = "memory.default") -> list[list]:
        return trino.execute(self.url, *place.split("."), statement)

    def create_view(self, table: str) -> None:
        self.query(self.db.execute("SELECT content FROM coldfront.trino_setup() WHERE name = %s", [table]).fetchone()[0])


@pytest.fixture(scope="module", params=["rest", "embedded"])
def site(request, own_stack, tmp_path_factory):
    directory, env = tmp_path_factory.mktemp("cluster"), own_stack.environment()
    with both_catalogs(own_stack, request.param) as lakes, lakes[request.param].server.connect() as db:
        db.execute("ALTER SYSTEM SET coldfront.drain_ms = 0")
        db.execute("SELECT pg_reload_conf(); CREATE ROLE trino LOGIN IN ROLE pg_read_all_data")
        db.execute("SET timezone = 'UTC'; ALTER ROLE trino SET intervalstyle = iso_8601")
        files = dict(db.execute("SELECT * FROM coldfront.trino_setup() WHERE name LIKE '%.properties'").fetchall())
        assert not any(env["S3_SECRET_KEY"] in text for text in files.values())
        variables = {"POSTGRES_HOST": "127.0.0.1", "POSTGRES_USER": "trino", "POSTGRES_PASSWORD": "unused", "CATALOG_ID": env["S3_ACCESS_KEY"],
                     "CATALOG_SECRET": env["S3_SECRET_KEY"], "S3_ACCESS_KEY": env["S3_ACCESS_KEY"], "S3_SECRET_KEY": env["S3_SECRET_KEY"]}  # fmt: skip
        with trino.cluster(directory, files, variables, workers=1) as url:
            yield Site(lakes[request.param].server, db, url, directory)


def agree(theirs: object, ours: object) -> bool:
    """Trino rounds a quotient to the scale of its operands, and its protocol has decimals and dates as text."""
    if isinstance(ours, Decimal):
        return abs(Decimal(theirs) - ours) <= Decimal(1).scaleb(Decimal(theirs).as_tuple().exponent)
    return str(theirs).rstrip() == str(ours).rstrip()


@pytest.mark.parametrize("kind", ["decoupled", "tiered"])
def test_tpch(site, kind):
    db = site.db
    db.execute(f"CREATE SCHEMA {kind}; CREATE SCHEMA heap_{kind}; SET search_path = heap_{kind}")
    site.query(f"CREATE SCHEMA memory.{kind}")
    for table, rows in tpch.few_rows().items():
        columns, name = tpch.TABLES[table], f"{kind}.{table}"
        db.execute(f"CREATE TABLE {table} ({columns}); INSERT INTO {table} {rows}; ANALYZE {table}")
        if kind == "decoupled" or table not in tpch.DATES:
            create(db, kind, table, columns)
            db.execute(f"INSERT INTO {name} TABLE {table}")
        elif table == "orders":
            tier_by_years(db, site.archiver, name, columns, tpch.DATES[table], f"TABLE {table}", range(1992, 2000), "1996-01-01")
        else:
            db.execute(f"CREATE TABLE {name} AS TABLE {table}; CALL coldfront.tier_table('{name}', '{tpch.DATES[table]}', now() - '1996-01-01')")
            site.archiver.run(name)
        site.create_view(name)
        site.query(f"CREATE VIEW memory.{name} AS SELECT * FROM memory.default.{kind}_{table}")
    for number, query in tpch.QUERIES.items():
        ours, theirs = db.execute(query).fetchall(), site.query(query, f"memory.{kind}")
        assert ours and len(theirs) == len(ours), number
        assert all(agree(*pair) for rows in zip(theirs, ours, strict=True) for pair in zip(*rows, strict=True)), (number, theirs[:3], ours[:3])
    db.execute("RESET search_path")


def test_both_tiers_have_the_same_values(site):
    site.db.execute(f"CREATE TABLE public.types (ts timestamptz, {TYPES}); CALL coldfront.tier_table('public.types', 'ts', '1 day')")
    site.db.execute(f"INSERT INTO types VALUES ('2020-01-01', {VALUES}), (now(), {VALUES}); INSERT INTO types VALUES (NULL), ('2020-01-02')")
    site.archiver.run("public.types")
    site.create_view("public.types")
    cold, empty, hot, timeless = (row[1:] for row in site.query("SELECT * FROM types ORDER BY ts"))
    assert (cold, empty) == (hot, timeless) and None not in cold
    assert cold[-2:] == ["12.34", ["0.05"]]

    for change, rows in [("INSERT INTO types VALUES ('2019-01-01')", 5), ("DELETE FROM types WHERE ts = '2019-01-01'", 4)]:
        site.db.execute(change)
        for condition in ("true", "ts < DATE '2019-06-01' AND flag IS NULL", "small = 7"):
            with pytest.raises(trino.QueryError, match="not in Iceberg"):
                site.query(f"SELECT count(*) FROM types WHERE {condition}")
        with pytest.raises(trino.QueryError, match="not in Iceberg"):
            site.query("SELECT ts FROM types WHERE ts < DATE '2021-01-01' LIMIT 1")
        site.archiver.run("public.types")
        site.db.execute("SELECT coldfront.drain('types')")
        assert site.query("SELECT count(*) FROM types") == [[rows]]


def test_values_keep_their_meaning_or_fail(site):
    site.db.execute("CREATE TABLE public.odd (ts date, amount numeric, until timestamp); CALL coldfront.tier_table('public.odd', 'ts', '2 days')")
    site.db.execute("INSERT INTO odd VALUES ('2020-01-01', 9), ('2020-01-01', 15.5), (now(), 7); INSERT INTO odd VALUES (now(), 1, 'infinity')")
    site.archiver.run("public.odd")
    site.create_view("public.odd")
    for source in ("odd", "postgres.public.odd"):
        assert [Decimal(value) for value in site.query(f"SELECT max(amount), sum(amount) FROM {source}")[0]] == [15.5, 32.5]
    with pytest.raises(trino.QueryError, match="infinity has no equivalent"):
        site.query("SELECT until FROM odd")
    site.db.execute("INSERT INTO odd VALUES (now(), 1 / 3.0)")
    with pytest.raises(trino.QueryError, match="more than 18 decimals"):
        site.query("SELECT sum(amount) FROM odd")
    site.db.execute("CREATE TABLE public.odd_child () INHERITS (odd)")
    with pytest.raises(trino.QueryError, match="inheritance children"):
        site.query("SELECT count(*) FROM odd")


def test_each_view_reads_its_own_table(site):
    site.db.execute("CREATE TABLE public.a_log USING iceberg AS SELECT 1 AS n; ALTER TABLE a_log RENAME TO \"Former\"; CREATE SCHEMA a")
    site.db.execute("CREATE TABLE public.a_log USING iceberg AS SELECT 2 AS n; CREATE TABLE a.log USING iceberg AS SELECT 3 AS n")
    for table in ('public."Former"', "public.a_log", "a.log"):
        site.db.execute("SELECT coldfront.drain(%s)", [table])
        site.create_view(table)
    (later,) = site.db.execute("SELECT 'a_log_' || 'a.log'::regclass::oid").fetchone()
    assert site.query(f"SELECT * FROM former, a_log, {later}") == [[1, 2, 3]]


def test_a_query_during_cutovers_is_right_or_fails(site):
    make(site.db, "public", "moving", list(range(-12, 1)))
    site.archiver.call("register", "--table", "public.moving", "--hot-period", "9 months", "--premake", "0")
    site.archiver.run("public.moving")
    site.create_view("public.moving")
    site.archiver.call("set", "--table", "public.moving", "--hot-period", "1 month")
    query, answers = "SELECT count(*), sum(id) FROM moving", []
    right = site.query(query)
    assert right == [[2600, 13 * 20100]]
    passing = threading.Thread(target=site.archiver.run, args=["public.moving"])
    passing.start()
    while passing.is_alive():
        try:
            answers.append(site.query(query))
        except trino.QueryError as error:
            assert "has changed during the query" in str(error)
    assert all(answer == right for answer in [*answers, site.query(query)])
    site.archiver.call("restore", "--table", "public.moving", "--from=-infinity")
    with pytest.raises(trino.QueryError, match="not in Iceberg"):
        site.query("SELECT count(*) FROM moving WHERE ts < DATE '2000-01-01' + INTERVAL '1' DAY OR id = 1")
