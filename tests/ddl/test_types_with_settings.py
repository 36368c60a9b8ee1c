"""`money`, `xml`, `jsonpath` and users' ranges read back equal, whatever the settings of the writer and the reader are."""

from __future__ import annotations

import os
import subprocess

import pyarrow.parquet as pq
import pytest
from bare import Bare
from conftest import SCRATCH
from form_twins import NEW, OLD, Forms, create_owner
from probe import fails

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
SETTINGS = {"fsync": "off", "coldfront.drain_ms": "0", "coldfront.engine_wait_ms": "60s"}
TYPES = """CREATE TYPE prices AS RANGE (subtype = money, multirange_type_name = price_sets);
    CREATE TYPE floats AS RANGE (subtype = float8); CREATE TYPE words AS RANGE (subtype = text, collation = "C");
    CREATE TYPE days AS RANGE (subtype = date); CREATE DOMAIN fee AS money CHECK (VALUE >= 0::money); CREATE DOMAIN page AS xml;
    CREATE TYPE invoice AS (total money, body xml, fees fee[], span prices, note text)"""
COLUMNS = """id int, ts date NOT NULL, m money, fee fee, ms money[], x xml, page page, xs xml[], p jsonpath, ps jsonpath[],
    r prices, rs price_sets, f floats, w words_multirange, d days[], i invoice, invoices invoice[]"""
DECLARED = """E'<?xml version="1.0" encoding="UTF-8"?>\\n<a b="1">é, (\\\\)</a>'"""
INVOICE = f"""ROW(-12.34, {DECLARED}, '{{1,NULL}}', '[1,2000)', '')::invoice"""
ROWS = rf"""INSERT INTO @t VALUES
    (1, {OLD}, 1234.56, 0.01, '[0:1][1:1]={{{{"-$1,000.00"}},{{NULL}}}}', {DECLARED}, 'a<b/>', ARRAY[{DECLARED}, '', 'NULL', NULL]::xml[],
     'strict $.a[*] ? (@ like_regex "^\\\\d" flag "i" && @ > -1.50)', '{{"$.\"a b\"","(1 + 2) * -$.x",NULL}}', '(-1000.5,2]',
     '{{(,-1],[1000,2000)}}', '[1e-300,0.1234567890123456]', '{{["","a \"b\\"),["z,",)}}', '{{"[2020-01-02,infinity]",empty}}',
     {INVOICE}, ARRAY[{INVOICE}, NULL]),
    (2, {OLD}, '-92233720368547758.08', 0, '{{1,2}}', '', '', '{{}}', '$', '{{}}', 'empty', '{{}}', '(,)', '{{}}', '{{}}', '(,,,,)', '{{}}');
    INSERT INTO @t (id, ts, m) VALUES (3, {OLD}, NULL), (4, {OLD}, 9), (5, {NEW}, 9)"""
# The yen has no fraction, so the same integer is a hundred times as many units.
ODD = "SET lc_monetary = 'ja_JP.UTF-8'; SET xmloption = document; SET datestyle = 'SQL, DMY'; SET extra_float_digits = -10"
ALL = "SELECT *, x::text, page::text, xs[1]::text, (i).body::text FROM @t ORDER BY id"


@pytest.fixture(scope="module")
def bare():
    made = Bare(SCRATCH / f"types-with-settings-{os.getpid()}", **SETTINGS)
    # A minimal system has only the locale C.
    (locales := made.dir / "locales").mkdir(exist_ok=True)
    subprocess.run(["localedef", "-i", "ja_JP", "-f", "UTF-8", locales / "ja_JP.UTF-8"], check=True)
    made.pg.variables["LOCPATH"] = f"{locales}:/usr/lib/locale"
    with made, made.connect() as db:
        create_owner(db)
        db.execute(f"SET ROLE app; {TYPES}")
        yield made


@pytest.fixture
def db(bare):
    with bare.connect(options="-c role=app -c search_path=public -c lc_monetary=C") as made:
        yield made


@pytest.mark.slow
def test_values_survive_other_settings(bare, db):
    tables = Forms(bare, db, ["iceberg", "by_rows", "by_partitions"], COLUMNS, ROWS)
    for form in tables.forms:
        first = tables.lake(form)[0]
        assert (first["m"], first["r"], first["i"]["total"], first["i"]["fees"]) == (123456, "(-100050,200]", -1234, [100, None])
        assert first["x"].startswith("<?xml")
    tables.agree(ALL)
    db.execute(ODD)
    tables.agree(ALL, "UPDATE @t SET id = -id, m = m * 2 WHERE id = 1", "INSERT INTO @t SELECT * FROM @t WHERE id = 2")
    tables.agree("ALTER TABLE @t ADD paid money DEFAULT '1000', ADD doc xml DEFAULT '<a/>', ADD band prices DEFAULT '[5,6)'")
    tables.cool()
    tables.agree(ALL)
    db.execute("RESET ALL")
    assert tables.agree(ALL, "SELECT DISTINCT paid, band FROM @t") == [[b"$10.00", b"[$0.05,$0.06)"]]
    for form in "by_rows", "by_partitions":
        db.execute(f"CALL coldfront.untier_table('{tables.names[form]}')")
    tables.agree(ALL)


def test_the_engine_does_not_take_money_for_its_integer(bare, db):
    rows = f"INSERT INTO @t SELECT i, {OLD}, i % 700 - 100.25, ARRAY[i]::money[] FROM generate_series(1, 3000) AS i"
    tables = Forms(bare, db, ["iceberg"], "id int, ts date, m money, ms money[]", "CREATE INDEX ON @t (m)", rows)
    values = "m::text", "concat(m, '')", "m || ''::text", "'x'::text || m", "m::numeric", "m / 3", "ms[1]", "ms::text", "to_jsonb(m)"
    aggregates = "sum(m)", "max(m)", "json_agg(m ORDER BY id)", "jsonb_agg(m ORDER BY id)", "array_agg(m ORDER BY id)::text"
    db.execute("SET coldfront.force_plan = engine")
    tables.agree(*(f"SELECT {value}, count(*) FROM @t GROUP BY 1 ORDER BY min(id) LIMIT 3" for value in values))
    tables.agree(*(f"SELECT id % 2, {value} FROM @t WHERE id < 9 GROUP BY 1 ORDER BY 1" for value in aggregates))
    tables.agree("SELECT m, count(*) FROM @t GROUP BY m ORDER BY m DESC LIMIT 3", "SELECT count(*) FROM @t JOIN @t AS u USING (m)")
    db.execute(f"RESET coldfront.force_plan; ANALYZE {tables.names['iceberg']}")
    for condition in "m = '-99.25'", "m BETWEEN '-1' AND '1'":
        assert tables.agree(query := f"SELECT id FROM @t WHERE {condition} ORDER BY id")
        assert "Cold Index" in tables.plan("iceberg", query)


def test_an_export_has_the_amount(bare):
    with bare.connect(options="-c lc_monetary=C") as db:
        db.execute(f"COPY (SELECT 12.5::money AS m, '{{1}}'::money[] AS ms) TO '{bare.pg.data}/amounts.parquet'")
        assert pq.read_table(bare.pg.data / "amounts.parquet").to_pylist() == [{"m": "$12.50", "ms": "{$1.00}"}]
        assert db.execute("SELECT coldfront.stored_text('{1}'::money[])").fetchone() == ("{100}",)


def test_a_path_whose_text_changes_is_rejected(db):
    db.execute("CREATE TABLE paths (p jsonpath, ps jsonpath[]) USING iceberg")
    # The output omits the outer parentheses, without which it cannot be parsed.
    path = "'(exists($.a)).type()'::jsonpath"
    for row in f"{path}, NULL", f"NULL, ARRAY[{path}]":
        assert "jsonpath" in fails(db, f"INSERT INTO paths VALUES ({row})", "22023").diag.message_primary


def test_a_range_follows_the_types_inside_it(bare, db):
    db.execute("""CREATE TYPE size AS ENUM ('s', 'm', 'l'); CREATE TYPE sizes AS RANGE (subtype = size);
        CREATE FUNCTION is_allowed(int) RETURNS bool LANGUAGE plpgsql AS $$BEGIN RETURN current_setting('application_name') <> 'reader'; END$$;
        CREATE DOMAIN checked AS int CHECK (is_allowed(VALUE)); CREATE TYPE checks AS RANGE (subtype = checked);
        CREATE TYPE version AS (major int); CREATE TYPE versions AS RANGE (subtype = version); CREATE TYPE places AS RANGE (subtype = tid)""")
    rows = f"INSERT INTO @t VALUES (1, {OLD}, '[s,m]', '{{[m,l)}}', '[1,2)', '[\"(1)\",)')"
    tables = Forms(bare, db, ["iceberg"], "id int, ts date, a sizes, b sizes_multirange, c checks, v versions", rows)
    db.execute("ALTER TYPE size RENAME VALUE 'm' TO 'medium'; SET application_name = reader")
    assert tables.agree("SELECT a, b, c, v FROM @t") == [[b"[s,medium]", b"{[medium,l)}", b"[1,2)", b'["(1)",)']]
    fails(db, "ALTER TYPE version DROP ATTRIBUTE major", "0A000")
    fails(db, "CREATE TABLE placed (p places) USING iceberg", "0A000")
