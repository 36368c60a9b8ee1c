"""COPY with Parquet, CSV and JSON Lines. PyArrow and DuckDB write and judge the files, and a heap table is the oracle."""

from __future__ import annotations

import datetime as dt
import gzip
import io
import json
import os
import random
import subprocess
from decimal import Decimal

import duckdb
import lake
import psycopg
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
import zstandard
from bare import Bare
from conftest import SCRATCH
from gate import Gate
from probe import Running, fails, kill_engine
from stack import BUCKET, PG_HOME, wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
SETTINGS = {"fsync": "off", "coldfront.drain_ms": "0", "coldfront.bulk_rows": "200", "timezone": "America/New_York"}
METHODS = ("heap", "iceberg")
TYPES = """i smallint, b bigint, f real, d float8, n numeric(12, 3), any_n numeric, t text, c char(4), y bytea, ok bool, day date,
    clock time, at timestamp, tz timestamptz, span interval, u uuid, j jsonb, raw json, list int[], words text[], p pair, ps pair[], m mood, ip inet"""
VALUES = r"""(-32768, 9223372036854775807, 'NaN', '-Infinity', -1.5, 1e-40, E'a\tb\\N\r\n"é,', 'x', '\x00ff', true, '0044-03-15 BC',
    '23:59:59.999999', '9999-12-31 23:59:59.000001', '1900-01-01 00:00+05', '-1 year 2 days 00:00:00.000003', gen_random_uuid(),
    '{"a": [1, "\"", null]}', '{"b": 1.10}', '{{1,NULL},{3,4}}', '{"NULL","",NULL,"a b\\"}', '(1,"x,\"y")', '{"(2,)",NULL}', 'sad', '::1/64'),
    (0, 0, 0.1, 1e300, 0, 0, '\.', '', '', false, 'epoch', '0:00', 'epoch', 'epoch', '0', gen_random_uuid(), '"text"', '[]', '{}', '{}',
    '(,)', '{}', 'ok', '10.0.0.1')"""


class Bucket:
    def __init__(self, stack) -> None:
        self.name, self.client = f"files-{os.getpid()}", lake.s3(stack.environment())
        self.client.create_bucket(Bucket=self.name)
        self.prefix = ""

    def url(self, name: str) -> str:
        return f"s3://{self.name}/{self.prefix}{name}"

    def put(self, name: str, content: bytes | str | pa.Table, **options) -> str:
        if isinstance(content, pa.Table):
            pq.write_table(content, buffer := io.BytesIO(), **options)
            content = buffer.getvalue()
        self.client.put_object(Bucket=self.name, Key=self.prefix + name, Body=content)
        return self.url(name)

    def get(self, name: str) -> bytes:
        return self.client.get_object(Bucket=self.name, Key=self.prefix + name)["Body"].read()


@pytest.fixture(scope="module")
def gate(stack):
    with Gate(stack.weed.ports["s3"]) as made:
        yield made


@pytest.fixture(scope="module")
def bare(stack, gate):
    """The warehouse is a directory, so only COPY uses the store."""
    with Bare(SCRATCH / f"files-{os.getpid()}", **SETTINGS) as made:
        with made.connect() as db:
            db.execute("SELECT coldfront.set_storage_secret(%s, %s, %s)", [stack.weed.access_key, stack.weed.secret_key, f"http://127.0.0.1:{gate.port}"])
            db.execute("CREATE ROLE app IN ROLE coldfront_read_files, coldfront_write_files; CREATE ROLE guest")
            db.execute("CREATE TYPE pair AS (x int, y text); CREATE TYPE mood AS ENUM ('sad', 'ok')")
        yield made


@pytest.fixture(scope="module")
def bucket(stack):
    return Bucket(stack)


@pytest.fixture
def files(bucket):
    bucket.prefix = f"{random.getrandbits(40):x}/"
    return bucket


@pytest.fixture
def db(bare, files):
    schema = "s" + files.prefix[:-1]
    with bare.connect() as db:
        db.execute(f"CREATE SCHEMA {schema} AUTHORIZATION app; GRANT ALL ON SCHEMA {schema} TO guest; SET search_path = {schema}, public; SET ROLE app")
        yield db


def rows(db, source: str) -> list[str]:
    return sorted(text for (text,) in db.execute(f"SELECT r::text FROM {source} AS r"))


def whole_error(error: psycopg.Error) -> str:
    return f"{error.diag.message_primary} {error.diag.context}"


def numbers(count: int, first: int = 1) -> pa.Table:
    ids = range(first, first + count)
    return pa.table({"id": list(ids), "v": [f"v{i}" for i in ids]})


@pytest.mark.parametrize("name", ["a.parquet", "a.csv", "a.csv.gz", "a.jsonl", "a.json.zst"])
def test_every_type_returns_unchanged(db, files, name):
    db.execute(f"CREATE TABLE source ({TYPES}); INSERT INTO source VALUES {VALUES}; INSERT INTO source DEFAULT VALUES")
    previous = "source"
    for method in reversed(METHODS):
        db.execute(f"CREATE TABLE {method} (LIKE source) USING {method}")
        assert db.execute(f"COPY {previous} TO '{files.url(name)}'").rowcount == 3
        assert db.execute(f"COPY {method} FROM '{files.url(name)}'").rowcount == 3
        assert rows(db, method) == rows(db, "source")
        previous = method


@pytest.mark.slow
def test_other_programs_read_an_export(db, files):
    query = """SELECT g AS id, g / 4.0::float8 AS f, 1.5::numeric(5, 2) AS n, ARRAY[g, NULL] AS list, (g, 'é')::pair AS p,
        timestamptz '2024-01-01 00:00Z' AS at, E'{\\n}'::json AS j FROM generate_series(1, 70000) AS g"""
    db.execute(f"COPY ({query}) TO '{files.url('a')}' (FORMAT parquet, COMPRESSION zstd)")
    file = pq.ParquetFile(io.BytesIO(files.get("a")))
    at = dt.datetime(2024, 1, 1, tzinfo=dt.UTC)
    assert file.metadata.row_group(0).column(0).compression == "ZSTD" and file.metadata.num_rows == 70000
    assert file.read().slice(1, 1).to_pylist() == [{"id": 2, "f": 0.5, "n": Decimal("1.50"), "list": [2, None], "p": {"x": 2, "y": "é"}, "at": at, "j": "{\n}"}]
    db.execute(f"COPY ({query}) TO '{files.url('a.jsonl.gz')}'")
    lines = gzip.decompress(files.get("a.jsonl.gz")).splitlines()
    assert len(lines) == 70000 and json.loads(lines[1])["p"] == {"x": 2, "y": "é"}
    db.execute(f"COPY ({query}) TO '{files.url('a.csv')}' (HEADER, DELIMITER ';')")
    with db.cursor().copy(f"COPY ({query}) TO STDOUT (FORMAT csv, HEADER, DELIMITER ';')") as copy:
        assert files.get("a.csv") == b"".join(copy)
    db.execute(f"COPY (SELECT 1 AS a WHERE false) TO '{files.url('empty.parquet')}'")
    assert pq.read_table(io.BytesIO(files.get("empty.parquet"))).to_pydict() == {"a": []}
    fails(db, f"COPY (SELECT 1, 2) TO '{files.url('a.parquet')}'", "42701")


def test_the_types_of_other_programs(db, files, tmp_path):
    duckdb.sql(f"""COPY (SELECT INTERVAL '14 months 3 days 1.5 seconds' AS span, uuid '00000000-0000-0000-0000-00000000000a' AS u,
        18446744073709551615::UBIGINT AS big, MAP {{'k': [1.5::DOUBLE, 'nan'::DOUBLE]}} AS m, [[1, 2], [3, 4]] AS grid, '[1]'::JSON AS "Doc",
        'infinity'::TIMESTAMP AS never, TIMESTAMP_NS '2024-01-01 00:00:00.0000016' AS fine, {{'a': DATE '2024-02-29'}} AS s)
        TO '{tmp_path}/a.parquet'""")
    url = files.put("a.parquet", (tmp_path / "a.parquet").read_bytes())
    db.execute(f"CREATE TABLE t (grid int[]) WITH (load_from = '{url}')")
    assert db.execute("SELECT span::text, u::text, big, m, grid, doc, never::text, fine::text, s FROM t").fetchone() == (
        *("1 year 2 mons 3 days 00:00:01.5", "00000000-0000-0000-0000-00000000000a", 2**64 - 1, {"k": [1.5, "NaN"]}),
        *([[1, 2], [3, 4]], [1], "infinity", "2024-01-01 00:00:00.000002", {"a": "2024-02-29"}),
    )
    # Spark writes INT96, and pandas turns integers with NULLs into floats.
    far = dt.datetime(9999, 12, 31, tzinfo=dt.UTC)
    url = files.put("b.parquet", pa.table({"at": [far, None], "n": [2.0**60, None]}), use_deprecated_int96_timestamps=True)
    db.execute(f"CREATE TABLE old (at timestamptz, n bigint); COPY old FROM '{url}'")
    assert db.execute("TABLE old").fetchall() == [(far, 2**60), (None, None)]
    assert "no unit" in fails(db, f"CREATE TABLE i (n interval); COPY i (n) FROM '{url}'", "22P04").diag.message_primary


@pytest.mark.parametrize("method", METHODS)
def test_globs_names_defaults_and_partition_directories(db, files, method):
    files.put("year=2024/a.parquet", pa.table({"V": ["a"], "id": [1], "twice": [0]}))
    files.put("year=2025/b.parquet", pa.table({"id": [2, 3]}))
    files.put("year=2025/_SUCCESS", "")
    files.put("_temporary/d.parquet", pa.table({"id": [9]}))
    files.put("year=2024/folder/", "")
    files.put("year=2025/.b.parquet.crc", "x")
    files.put("year=__HIVE_DEFAULT_PARTITION__/deeper/c.parquet", pa.table({"id": [4]}))
    db.execute(f"CREATE TABLE t (id int PRIMARY KEY, v text DEFAULT 'none', year int, twice int GENERATED ALWAYS AS (id * 2) STORED) USING {method}")
    assert db.execute(f"COPY t FROM '{files.url('*/*')}' (FORMAT parquet) WHERE id <> 3").rowcount == 2
    assert db.execute(f"COPY t FROM '{files.url('**')}' (FORMAT parquet) WHERE id = 9").rowcount == 0
    assert db.execute(f"COPY t (id, year) FROM '{files.url('**/[c-z].parquet')}'").rowcount == 1
    assert rows(db, "t") == ["(1,a,2024,2)", "(2,none,2025,4)", "(4,none,,8)"]
    assert fails(db, f"COPY t FROM '{files.url('year=202?/b.parquet')}'", "23505").diag.constraint_name == "t_pkey"
    fails(db, f"COPY t FROM '{files.url('*.parquet')}'", "58P01")
    fails(db, f"COPY t FROM '{files.url('missing.csv')}'", "58P01")
    assert "/*" in fails(db, f"COPY t FROM '{files.url('')}' (FORMAT csv)", "22023").diag.message_hint


def test_text_files_as_people_bring_them(db, files):
    files.put("1.csv", b'\xef\xbb\xbfid;v\r\n1;"a\r\nb"\r\n2;\r\n')
    files.put("2.csv", gzip.compress(b'"ID";"V"\n3;\xc3\xa9\n') + gzip.compress(b'4;""'))
    files.put("3.csv", zstandard.compress(b"id;v\r5;x\r"))
    files.put("4.csv", "")
    db.execute("CREATE TABLE t (id int, v text); CREATE TABLE log (n int)")
    db.execute(f"CREATE FUNCTION note() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN COPY log FROM '{files.put('n.json', '{}')}'; RETURN NULL; END $$")
    db.execute("CREATE TRIGGER once BEFORE INSERT ON t EXECUTE FUNCTION note()")
    db.execute("SET client_encoding = latin1")
    db.execute(f"COPY t FROM '{files.url('*.csv')}' (HEADER match, DELIMITER ';')")
    expected = [(1, "a\r\nb"), (2, None), (3, "é"), (4, ""), (5, "x")]
    assert db.execute("DELETE FROM t RETURNING *").fetchall() == expected and rows(db, "log") == ["()"]
    lines = "\r\n\r\n".join(json.dumps({"v": v, "ID": i}) for i, v in expected)
    url = files.put("a.ndjson", lines.encode("utf-8-sig"))
    db.execute(f"COPY t FROM '{url}'")
    assert db.execute("TABLE t").fetchall() == expected


BAD = {
    "value.parquet": (pa.table({"id": ["1", "2", "x"]}), "22P02", "row 3", "column id"),
    "range.parquet": (pa.table({"id": [*range(999), 2**31], "v": ["v"] * 1000}), "22003", "row 1000", "column id"),
    "long.parquet": (pa.table({"id": range(1000), "v": ["v"] * 700 + ["é" * 7] * 300}), "22001", "row 701", "column v"),
    "null.parquet": (pa.table({"id": [*range(999), None], "v": ["v"] * 1000}), "23502", "row 1000", 'column "id"'),
    "nul.parquet": (pa.table({"id": range(1000), "v": ["v", "\0"] * 500}), "22P04", "row 2", 'column "v"'),
    "extra.parquet": (pa.table({"id": [1], "w": [1]}), "22P04", "row 1", 'column "w"'),
    "cut.parquet": (b"PAR1 and no more", "22P04", "not a valid Parquet file", ""),
    "value.csv": ('id,v\n1,"a\nb"\nx,c\n', "22P02", "row 4", "column id"),
    "short.csv": ("id,v\n1\n", "22P04", "row 2", 'column "v"'),
    "order.csv": ("v,id\n1,1\n", "22P04", "row 1", "header differs"),
    "quote.csv": ('id,v\n1,a\n2,"b\n', "22P04", "row 3", "does not end"),
    "wide.csv": ("id,v\n1,a\n".encode("utf-16"), "22P04", "UTF-16", ""),
    "cut.csv": (gzip.compress(b"id,v\n1,a\n")[:-6], "22P04", "decompressed", ""),
    "value.json": ('{"id": 1}\n{"id": [2]}\n', "22P02", "row 2", "column id"),
    "syntax.json": ('{"id": 1}\n{"id": 2\n', "22P04", "row 2", "invalid JSON"),
    "extra.json": ('{"id": 1, "w": 1}', "22P04", "row 1", 'column "w"'),
}


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("method", METHODS)
def test_a_bad_file_is_named_and_nothing_is_loaded(bare, db, files, method):
    good = {"parquet": numbers(3000), "csv": 'id,v\n1,"a\nb"\n2,c\n', "json": '{"id": 1}\n' * 3000}
    db.execute(f"CREATE TABLE t (id int NOT NULL, v varchar(6)) USING {method}")
    before = bare.files()
    for name, (content, state, row, column) in BAD.items():
        kind = name.split(".")[1]
        files.put(f"{name}/1.{kind}", good[kind])
        url = files.put(f"{name}/2.{kind}", content)
        files.put(f"{name}/3.{kind}", good[kind])
        text = whole_error(fails(db, f"COPY t FROM '{files.url(f'{name}/*.{kind}')}' {'(HEADER)' * (kind == 'csv')}", state))
        assert (f'"{url}", {row}' if row.startswith("row") else row) in text and url in text and column in text, text
    assert rows(db, "t") == []
    wait_until("the staged files to go", lambda: bare.files() == before)


@pytest.mark.parametrize("key", ["", "PRIMARY KEY"])
def test_the_row_of_a_value_that_iceberg_cannot_store(db, files, key):
    db.execute(f"CREATE TABLE t (id int {key}, n numeric(5, 2), v text) USING iceberg")
    url = files.put("1.csv", '0,0,"a\nb"\n' + "".join(f"{i},{'NaN' if i == 1500 else 1},\n" for i in range(1, 1600)))
    files.put("2.csv", "5000,1,\n")
    assert f'"{url}", row 1502' in whole_error(fails(db, f"COPY t FROM '{files.url('*.csv')}'", "22003"))
    with pytest.raises(psycopg.DataError, match="COPY t, line 2"), db.cursor().copy("COPY t (id, n) FROM STDIN") as copy:
        copy.write("1\t1\n2\tNaN\n3\t1\n")


def test_page_checksums_are_verified(db, files):
    files.put("a.parquet", pa.table({"id": [1000001, 1000002, 1000003]}), write_page_checksum=True, compression="none")
    url = files.put("a.parquet", files.get("a.parquet").replace((1000002).to_bytes(8, "little"), (999938).to_bytes(8, "little")))
    assert "checksum" in whole_error(fails(db, f"CREATE TABLE t () WITH (load_from = '{url}')", "22P04"))


def test_damage_never_stops_the_engine(db, files):
    db.execute("CREATE TABLE t (id bigint, v text)")
    files.put("a.parquet", numbers(300), compression="none")
    whole, generator = files.get("a.parquet"), random.Random(1)
    for _ in range(40):
        damaged = bytearray(whole)
        for at in generator.sample([*range(60), *range(len(whole) - 700, len(whole))], 2):
            damaged[at] ^= 1 << generator.randrange(8)
        try:
            db.execute(f"COPY t FROM '{files.put('b.parquet', bytes(damaged))}'")
        except psycopg.DataError as error:
            assert "b.parquet" in whole_error(error)


def plain_types(count: int) -> pa.Table:
    start = dt.datetime(2024, 1, 1, tzinfo=dt.UTC)
    columns = {
        "i": pa.array([i % 100 for i in range(count)], pa.int8()),
        "f": [[-0.0, float("nan"), None, 0.1][i % 4] for i in range(count)],
        "n": pa.array([Decimal(i) / 10 for i in range(count)], pa.decimal128(9, 1)),
        "c": ["é  ", "abcd"] * (count // 2),
        "day": [dt.date(1, 1, 1) + dt.timedelta(i) for i in range(count)],
        "at": pa.array([start + dt.timedelta(hours=i) for i in range(count)], pa.timestamp("ns", "UTC")),
        "u": pa.array([i.to_bytes(16) for i in range(count)], pa.binary(16)),
        "y": [b"\0"] * count,
    }
    return pa.table(columns)


@pytest.mark.slow
@pytest.mark.parametrize("path", ["wal", "lake"])
def test_a_direct_load_behaves_like_any_other(bare, db, files, path):
    url = files.put("a.parquet", plain_types(2000), row_group_size=300)
    db.execute("CREATE TABLE heap (i smallint NOT NULL, f float8, n numeric(12, 3), c char(4), day date, at timestamptz, u uuid, y bytea)")
    db.execute("CREATE TABLE t (LIKE heap) USING iceberg WITH (partition_by = 'month(at)')")
    db.execute(f"RESET ROLE; SELECT coldfront.set_write_path(current_schema(), 't', '{path}'); SET ROLE app")
    load, digest = f"COPY {{t}} FROM '{url}'", "(SELECT i, f, n, c, day, at, u, y FROM {t})"
    statements = ("BEGIN", load, "SAVEPOINT s", load, "DELETE FROM {t} WHERE i < 10", "ROLLBACK TO s", "UPDATE {t} SET c = 'x' WHERE i = 5", load)
    for statement in (*statements, "ALTER TABLE {t} ADD extra int", "ALTER TABLE {t} DROP extra", "COMMIT", "BEGIN", load, "ROLLBACK"):
        assert len({db.execute(statement.format(t=name)).rowcount for name in (("heap", "t") if "{t}" in statement else ("t",))}) == 1
        assert rows(db, digest.format(t="t")) == rows(db, digest.format(t="heap")), statement
    # The session has no copy of these rows, so the transaction fails with the engine.
    db.execute("BEGIN")
    db.execute(load.format(t="t"))
    kill_engine(bare)
    fails(db, "COMMIT", "58000")
    assert db.execute("SELECT count(*) FROM t").fetchone() == (4000,)
    db.execute(load.format(t="t"))
    bare.pg.kill()
    bare.pg.start()
    with bare.connect() as after:
        assert after.execute(f"SELECT count(*) FROM s{files.prefix[:-1]}.t").fetchone() == (6000,)


def test_constraints_and_triggers_see_every_row(db, files):
    url = files.put("a.parquet", numbers(1000))
    db.execute("CREATE FUNCTION odd() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RETURN CASE WHEN NEW.id % 2 = 1 THEN NEW END; END $$")
    db.execute("CREATE DOMAIN small AS bigint CHECK (VALUE < 900); CREATE TABLE parent (id bigint PRIMARY KEY)")
    for at, (definition, state) in enumerate([("bigint CHECK (id < 900)", "23514"), ("small", "23514"), ("bigint REFERENCES parent", "23503")]):
        db.execute(f"CREATE TABLE t{at} (id {definition}, v text) USING iceberg")
        fails(db, f"COPY t{at} FROM '{url}'", state)
    db.execute("CREATE TABLE t (id bigint, v text) USING iceberg; CREATE TRIGGER odd BEFORE INSERT ON t FOR EACH ROW EXECUTE FUNCTION odd()")
    assert db.execute(f"COPY t FROM '{url}'").rowcount == 500


def test_renamed_columns_and_tiered_tables(db, files):
    url = files.put("a.parquet", numbers(1000))
    db.execute("RESET ROLE; CREATE TABLE v (id bigint, old text) USING iceberg")
    db.execute("ALTER TABLE v RENAME old TO v; CREATE TABLE tiers (id bigint, v text, at date DEFAULT '2020-01-05') PARTITION BY RANGE (at)")
    db.execute("CREATE TABLE part PARTITION OF tiers FOR VALUES FROM ('2020-01-01') TO ('2020-02-01')")
    db.execute("CALL coldfront.tier_table('tiers', time_column => 'at', hot_period => '1 month', method => 'partitions')")
    for table in ("v", "tiers"):
        db.execute(f"GRANT ALL ON {table} TO app; SET ROLE app; COPY {table} FROM '{url}'; COPY {table} (id, v) TO '{files.url('b.parquet')}'; RESET ROLE")
        assert pq.read_table(io.BytesIO(files.get("b.parquet"))).sort_by("id").to_pydict() == numbers(1000).to_pydict()


@pytest.mark.slow
def test_the_client_and_the_server_s_disk(bare, db):
    db.execute("SET ROLE guest; CREATE TABLE t (id bigint, v text) USING iceberg")
    pq.write_table(numbers(100000), sent := io.BytesIO(), compression="none")
    with db.cursor().copy("COPY t FROM STDIN (FORMAT parquet)") as copy:
        copy.write(sent.getvalue())
    with db.cursor().copy("COPY (TABLE t ORDER BY id) TO STDOUT (FORMAT parquet)") as copy:
        assert pq.read_table(io.BytesIO(b"".join(copy))).to_pydict() == numbers(100000).to_pydict()
    with pytest.raises(psycopg.errors.InvalidTextRepresentation, match='file "STDIN", row 2'), db.cursor().copy("COPY t FROM STDIN (FORMAT jsonl)") as copy:
        copy.write('{"id": 1}\n{"id": "x"}\n')
    with pytest.raises(KeyError), db.cursor().copy("COPY t FROM STDIN (FORMAT jsonl)") as copy:
        copy.write('{"id": 1}\n')
        raise KeyError
    path = bare.run_dir / "a.parquet"
    script = f"\\copy (SELECT 7 AS id) TO '{path}.gz' (FORMAT jsonl, COMPRESSION gzip)\n\\copy one FROM '{path}.gz' (FORMAT jsonl, COMPRESSION gzip)\nTABLE one"
    psql = [PG_HOME / "bin/psql", "-qXAt", db.info.dsn, "-c", "CREATE TEMP TABLE one (id int)", "-f", "-"]
    assert subprocess.run(psql, input=script, capture_output=True, text=True, check=True).stdout == "7\n"
    db.execute("SET ROLE app")
    for statement in (f"COPY (SELECT 1) TO '{path}'", f"COPY (SELECT 1) TO 'file://{path}'", f"CREATE TABLE u () WITH (load_from = '{path}')"):
        assert "_server_files" in fails(db, statement, "42501").diag.message_detail
    db.execute(f"RESET ROLE; COPY t TO '{path}'")
    assert pq.read_metadata(path).num_rows == db.execute(f"COPY t FROM '{bare.run_dir}/*.parquet'").rowcount == 100000
    assert path.stat().st_mode & 0o777 == 0o644
    db.execute("SET coldfront.copy_files = off")
    fails(db, "COPY t TO STDOUT (FORMAT parquet)", "22023")


def test_copy_with_files_requires_privileges(db, files):
    url = files.put("a.parquet", numbers(2))
    db.execute(f"CREATE TABLE t () WITH (load_from = '{url}'); GRANT ALL ON t TO guest; SET ROLE guest")
    assert "coldfront_read_files" in fails(db, f"COPY t FROM '{url}'", "42501").diag.message_detail
    assert "coldfront_write_files" in fails(db, f"COPY t TO '{url}'", "42501").diag.message_detail
    db.execute("RESET ROLE; CREATE TABLE secret AS TABLE t; GRANT SELECT (id), INSERT (id) ON secret TO app; SET ROLE app")
    for direction in ("FROM", "TO"):
        fails(db, f"COPY secret {direction} '{url}'", "42501")
    db.execute(f"COPY secret (id) FROM '{url}'; RESET ROLE; ALTER TABLE secret ENABLE ROW LEVEL SECURITY; CREATE POLICY one ON secret USING (id = 1)")
    db.execute("SET ROLE app")
    fails(db, f"COPY secret (id) FROM '{url}'", "0A000")
    db.execute(f"COPY secret (id) TO '{files.url('b.json')}'")
    assert files.get("b.json") == b'{"id":1}\n' * 2
    for secret in (url.replace("//", "//key:hunter/2@"), f"{url}?X-Amz-Signature=hunter/2"):
        assert "hunter" not in str(fails(db, f"COPY t FROM '{secret}'", "22023"))
    fails(db, f"BEGIN READ ONLY; COPY t FROM '{url}'", "25006")


def test_the_files_of_tables_are_out_of_reach(stack, schema_db):
    db, name = schema_db
    db.execute("CREATE TABLE secret USING iceberg AS SELECT 1 AS id; SELECT coldfront.drain('secret')")
    key = next(key for key in lake.objects("", stack.environment()) if key.endswith(".parquet") and name in key)
    url = f"s3://{BUCKET}/{key}"
    fails(db, f"COPY secret TO '{url}'", "42501")
    db.execute(f"CREATE TEMP TABLE mine (id int); COPY mine FROM '{url}'")
    db.execute(f"CREATE ROLE {name} IN ROLE coldfront_read_files; GRANT ALL ON mine TO {name}; SET ROLE {name}")
    # The client of the store removes this character from its requests.
    disguised = url.replace("/data/", "/da\U0010fffdta/")
    directory = url.partition("/data/")[0]
    missing = [f"{directory}/{rest}" for rest in ("data/no.parquet", "data/no*.parquet", "d*/no/*.parquet", "data/no*/a.parquet", "**/no*.parquet")]
    for spelling in (url, disguised, url.replace("/data/", "/d*/"), url.replace("s3://", "s3a://"), f"{directory}/**/*.parquet", *missing):
        message = fails(db, f"COPY mine FROM '{spelling}'", "42501").diag.message_primary
        assert "files of Iceberg tables" in message and spelling in message, "a pattern must not reveal the names of files"
    db.execute("RESET ROLE")
    fails(db, f"COPY secret TO '{disguised}'", "42501")


@pytest.fixture
def schema_db(stack):
    """A session of the shared stack, which has a REST catalog."""
    name = f"files_{os.getpid()}"
    with stack.connect() as db:
        db.execute(f"CREATE SCHEMA {name}; SET search_path = {name}")
        yield db, name


def test_a_failed_export_leaves_the_old_file(bare, db, files, gate):
    url = files.put("a.csv", "old")
    fails(db, f"COPY (SELECT repeat('x', 1000), 1 / (12000 - g) FROM generate_series(1, 12000) AS g) TO '{url}'", "22012")
    # The query has no end, so the store's refusal must stop it.
    gate.answer(b"POST /", 403)
    fails(db, f"SET statement_timeout = '60s'; COPY (SELECT repeat('x', 1000), generate_series(1, 1e10)) TO '{url}'", "42501", "28000")
    wait_until("the upload to be aborted", lambda: not files.client.list_multipart_uploads(Bucket=files.name).get("Uploads"))
    db.execute("CREATE TABLE t (v text)")
    gate.hold(b"GET /")
    running = Running(db, f"COPY t FROM '{url}'")
    assert gate.held.wait(30)
    db.cancel()
    running.fails("57014")
    gate.forget_faults()
    gate.open()
    db.execute(f"COPY t FROM '{url}'")
    assert rows(db, "t") == ["(old)"]


def test_a_table_from_a_file_s_schema(db, files):
    def columns(table: str) -> str:
        listed = "SELECT string_agg(attname || ' ' || format_type(atttypid, atttypmod), ', ' ORDER BY attnum) FROM pg_attribute"
        return db.execute(f"{listed} WHERE attrelid = %s::regclass AND attnum > 0", [table]).fetchone()[0]

    files.put("k=7/a.parquet", plain_types(300))
    db.execute(f"CREATE TABLE a (u uuid PRIMARY KEY) USING iceberg WITH (load_from = '{files.url('*/*.parquet')}', partition_by = 'month(at)')")
    assert columns("a") == "i smallint, f double precision, n numeric(9,1), c text, day date, at timestamp with time zone, u uuid, y bytea, k bigint"
    db.execute(f"CREATE TABLE IF NOT EXISTS a () WITH (load_from = '{files.url('*/*.parquet')}')")
    assert db.execute("SELECT count(*), min(k) FROM a").fetchone() == (300, 7)

    url = files.put("b.csv", '\ufeffId;Zip;"a;b";;When\r\n' + "1;10115;1;;2024-01-01\r\n" * 5000 + "2;01067;2.5;;2024-01-01 10:00:00\r\n")
    db.execute(f"CREATE TABLE b () USING iceberg WITH (load_from = '{url}')")
    assert columns("b") == "id bigint, zip text, a;b numeric, column4 text, when timestamp without time zone"
    assert rows(db, "(SELECT * FROM b WHERE id = 2)") == ['(2,01067,2.5,,"2024-01-01 10:00:00")']

    url = files.put("e.csv", b"1|NA|\xe9\n2|5|x\n")
    db.execute(f"CREATE TABLE e () WITH (load_from = '{url}', header = 0, null = 'NA', encoding = 'latin1')")
    assert columns("e") == "column1 bigint, column2 bigint, column3 text" and rows(db, "e") == ["(1,,é)", "(2,5,x)"]

    url = files.put("c.jsonl", '{"a": 1, "b": {"x": 1}}\n{"A": 123456789012345678901234567890, "c": true}\n')
    db.execute(f"CREATE TEMP TABLE c () WITH (definition_from = '{url}')")
    assert columns("c") == "a numeric, b jsonb, c boolean" and rows(db, "c") == []
    assert "row 2" in whole_error(fails(db, f"CREATE TABLE d (a int) USING iceberg WITH (load_from = '{url}')", "22003"))
    fails(db, "TABLE d", "42P01")
