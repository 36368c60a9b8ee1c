"""The sort order of tier_table() reaches the files of every cold tier, and does not get in the way of the application."""

from __future__ import annotations

import os
import re

import pyarrow.parquet as pq
import pytest
from archive import Archiver
from bare import Bare
from conftest import SCRATCH
from probe import fails
from recovery import drain, run_program
from warehouse import metadata_file

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
COLUMNS = '(id bigint, ts date, "De,v" int, noise text, tags int[])'
ORDER = "SELECT coldfront._dumped_layout(foreign_table) -> 'sort_by' FROM coldfront.tiered_views WHERE table_name = %s"


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"sorted-{os.getpid()}", fsync="off") as made:
        with made.connect() as db:
            db.execute("CREATE ROLE owner IN ROLE coldfront_admin; GRANT ALL ON SCHEMA public TO owner")
        yield made


@pytest.fixture
def db(bare):
    with bare.connect() as connection:
        connection.execute("SET ROLE owner")
        yield connection


def order(db, table: str) -> str:
    return ", ".join(db.execute(ORDER, [table]).fetchone()[0]).replace(" ASC NULLS LAST", "")


def reads(db, table: str, condition: str) -> int:
    plan = db.execute(f'EXPLAIN (ANALYZE, VERBOSE) SELECT sum(length(noise)) FROM {table} WHERE "De,v" {condition}').fetchall()
    return sum(map(int, re.findall(r"Engine (?:Store Requests|Cache Hits): (\d+)", str(plan))))


@pytest.mark.slow
@pytest.mark.parametrize("method", ["rows", "partitions"])
def test_each_device_has_its_own_row_groups(bare, db, tmp_path, method):
    t = f"by_{method}"
    db.execute(f"CREATE TABLE {t} {COLUMNS} {'PARTITION BY RANGE (ts)' if method == 'partitions' else ''}")
    if method == "partitions":
        db.execute(f"CREATE TABLE {t}_old PARTITION OF {t} FOR VALUES FROM ('2020-01-01') TO ('2020-02-01')")
    db.execute(f"INSERT INTO {t} SELECT i, date '2020-01-01' + i / 2000, i % 50, sha384(int4send(i))::text FROM generate_series(1, 50000) AS i")
    db.execute(f"""CALL coldfront.tier_table('{t}', 'ts', '30 days', sort_by => ' "De,v",TS  Desc', method => '{method}')""")
    db.execute(f"CALL coldfront.tier_table('{t}', hot_period => '20 days')")
    Archiver(bare, tmp_path).run(f"public.{t}")
    assert order(db, t) == '"De,v", "ts" DESC NULLS FIRST'
    with bare.connect() as superuser:
        files = [pq.ParquetFile(path) for path in metadata_file(superuser, t).parent.rglob("*.parquet")]
    for file in files:
        keys = [(row["De,v"], -row["ts"].toordinal()) for row in file.read(["De,v", "ts"]).to_pylist()]
        assert keys == sorted(keys) and file.num_row_groups == max(len(keys) // 8192, 1)
    assert sum(file.metadata.num_rows for file in files) == 50000
    assert db.execute(f'SELECT count(*), sum(id) FROM {t} WHERE "De,v" = 1').fetchone() == (1000, sum(range(1, 50001, 50)))
    # A slow machine needs several batches, whose files are too small to show this.
    assert len(files) > 1 or 0 < reads(db, t, "= 1") < reads(db, t, "<> 1") / 2

    db.execute(f'ALTER TABLE {t} RENAME "De,v" TO device; ALTER TABLE {t} ALTER device TYPE text')
    assert order(db, t) == '"device", "ts" DESC NULLS FIRST'
    db.execute(f"ALTER TABLE {t} DROP device")
    assert order(db, t) == '"ts" DESC NULLS FIRST'
    for wanted in '"id"', "":
        db.execute(f"CALL coldfront.tier_table('{t}', sort_by => '{wanted}')")
        assert order(db, t) == wanted


@pytest.mark.slow
def test_later_partitions_get_the_order_under_the_current_names(bare, db, tmp_path):
    db.execute(f"CREATE TABLE listed {COLUMNS} PARTITION BY LIST (id)")
    db.execute("CREATE TABLE one PARTITION OF listed FOR VALUES IN (1); CREATE TABLE two PARTITION OF listed DEFAULT")
    db.execute("""CALL coldfront.tier_table('listed', 'ts', '30 days', sort_by => '"De,v", noise, ts')""")
    archiver, exported = Archiver(bare, tmp_path), tmp_path / "lifecycles.yaml"
    exported.write_text(archiver.call("export", "--format", "yaml").stdout)
    db.execute("DELETE FROM coldfront.partition_config WHERE table_name = 'listed'")
    archiver.call("import", str(exported))
    for number, change in (1, "DROP noise"), (2, 'RENAME "De,v" TO device'):
        db.execute(f"ALTER TABLE listed {change}; INSERT INTO listed VALUES ({number}, '2020-01-01')")
        archiver.run("public.listed")
    assert order(db, "one") == order(db, "two") == '"device", "ts"'


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("kind", ["tiered", "iceberg"])
def test_a_changed_order_is_applied_to_each_file_once(bare, tmp_path, kind):
    with bare.connect() as db:
        db.execute(f"CREATE TABLE {kind} (id int, ts date, device int) {'USING iceberg' * (kind == 'iceberg')}")
        db.execute(f"INSERT INTO {kind} SELECT i, date '2020-01-01' + i / 100, i % 7 FROM generate_series(1, 1000) AS i")
        if kind == "tiered":
            db.execute("CALL coldfront.tier_table('tiered', 'ts', '30 days')")
            Archiver(bare, tmp_path).run("public.tiered")
        drain(db, kind)

        def compacted(order: str | None = None) -> list[list[tuple]]:
            """Returns the rows of each file that the compactor writes after a call with this order."""
            if order is not None:
                call = "CALL coldfront.tier_table('tiered', sort_by => '{}')" if kind == "tiered" else "ALTER TABLE iceberg SET (sort_by = '{}')"
                db.execute(call.format(order))
            directory = metadata_file(db, kind).parent
            before = set(directory.rglob("*.parquet"))
            run_program(bare.pg, "compactor", "run", "--task", "compact", "--table", f"public.{kind}")
            return [[(row["device"], row["id"]) for row in pq.read_table(path).to_pylist()] for path in set(directory.rglob("*.parquet")) - before]

        rows = [(i % 7, i) for i in range(1, 1001)]
        compacted()
        assert compacted("device, id") == [sorted(rows)]
        assert compacted() == compacted("device, id") == []
        assert compacted("id DESC") == [rows[::-1]]
        assert db.execute(f"SELECT device, id FROM {kind} ORDER BY id").fetchall() == rows


def test_mistakes_change_nothing(db):
    db.execute(f"CREATE TABLE wrong {COLUMNS}")
    for keys, state in ("absent", "42703"), ("ctid", "42703"), ("tags", "0A000"), ("id,", "22023"), ("id ts", "22023"), ("day(ts)", "22023"), ('"id', "22023"):
        fails(db, f"CALL coldfront.tier_table('wrong', 'ts', '30 days', sort_by => '{keys}')", state)
    assert not db.execute("SELECT FROM coldfront.partition_config WHERE table_name = 'wrong'").fetchall()


def test_the_dry_run_and_the_advice_propose_an_order(db):
    hints = []
    db.add_notice_handler(lambda notice: hints.append(notice.message_hint))

    def proposal(change: str, arguments: str = "") -> str | None:
        db.execute(f"{change}; CALL coldfront.tier_table('p', 'ts', '30 days', dry_run => true{arguments})")
        return hints[-1] and hints[-1].split("'")[1]

    db.execute('CREATE TABLE p (id int, ts date, state int, shop int, "Device" int, PRIMARY KEY (id, ts))')
    db.execute("INSERT INTO p SELECT i, date '2020-01-01' + i, i % 3, i % 20, i % 300 FROM generate_series(1, 1000) AS i")
    assert proposal("CREATE INDEX ON p (ts)") is None
    assert proposal("CREATE INDEX ON p (state, ts); ANALYZE p") is None
    assert proposal("CREATE INDEX ON p (shop)") == "shop, ts"
    assert proposal('CREATE UNIQUE INDEX ON p ("Device", ts)') == '"Device", ts'
    assert proposal("", ", sort_by => 'shop'") is None
    (command,) = db.execute("SELECT command FROM coldfront.advise('30 days', '0') WHERE relation = 'p'::regclass").fetchone()
    assert command.endswith(""", sort_by => '"Device", ts');""")
    db.execute(command)
    assert order(db, "p") == '"Device", "ts"'
