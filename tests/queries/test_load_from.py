"""`load_from` gives the rows that a person sees in a file, or an error that names the option that decides."""

from __future__ import annotations

import bz2
import csv
import gzip
import io
import json
import lzma
import os
import random
import shutil
import tempfile
from decimal import Decimal
from pathlib import Path

import psycopg
import pyarrow as pa
import pyarrow.parquet as pq
import pyarrow.parquet.encryption as encryption
import pytest
from bare import Bare
from conftest import SCRATCH
from probe import fails

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]


class Loader:
    def __init__(self, db: psycopg.Connection, folder: Path) -> None:
        self.db, self.folder, self.notices, self.columns = db, folder, [], {}
        db.add_notice_handler(lambda found: self.notices.append(f"{found.message_primary} {found.message_hint}"))

    def put(self, name: str, content: str | bytes) -> Path:
        (self.folder / name).write_bytes(content.encode() if isinstance(content, str) else content)
        return self.folder / name

    def __call__(self, content, options: str = "", declared: str = "", suffix: str = "csv") -> list[tuple]:
        """Loads a file or a list of files, and returns the rows with each value as text."""
        self.notices.clear()
        for old in self.folder.iterdir():
            old.unlink()
        for number, part in enumerate(content if isinstance(content, list) else [content]):
            self.put(f"{number}.{suffix}", part)
        with self.db.transaction(force_rollback=True):
            self.db.execute(f"CREATE TABLE t ({declared}) WITH (load_from = '{self.folder}/*.{suffix}'{options and ', '}{options})")
            cursor = self.db.execute("TABLE t")
            self.columns = {column.name: column.type_display for column in cursor.description}
            return [tuple(None if value is None else str(value) for value in row) for row in cursor]

    def refusal(self, *args, **options) -> str:
        with pytest.raises(psycopg.DataError) as raised:
            self(*args, **options)
        found = raised.value.diag
        return f"{found.message_primary} {found.message_hint} {found.context}"


@pytest.fixture(scope="module")
def load():
    folder = Path(tempfile.mkdtemp(prefix="coldfront-load-"))
    folder.chmod(0o777)
    with Bare(SCRATCH / f"load-from-{os.getpid()}") as bare, bare.connect() as db:
        yield Loader(db, folder)
    shutil.rmtree(folder)


def written(rows: list, **dialect) -> str:
    csv.writer(out := io.StringIO(), **dialect).writerows(rows)
    return out.getvalue()


def parquet(table: pa.Table, **options) -> bytes:
    pq.write_table(table, out := io.BytesIO(), **options)
    return out.getvalue()


PARTS = [("1", '12" pipe', "3.50"), ("2", "clamp", "1.00"), ("3", '6" nail', "0.20"), ("4", 'The "Best" of times', "2.00")]
PARTS_HEADER = ("id", "name", "price")


@pytest.mark.slow(keep=3)
@pytest.mark.parametrize("delimiter", ",;\t|")
@pytest.mark.parametrize("depth", [0, 300])
def test_a_quote_inside_a_field_is_data(load, delimiter, depth):
    rows = [("0", "x" * 4000, "0.10")] * depth + PARTS
    assert load("".join(delimiter.join(row) + "\n" for row in [PARTS_HEADER, *rows])) == rows and not load.notices
    escaped = written([PARTS_HEADER, *rows], delimiter=delimiter, doublequote=False, escapechar="\\", quoting=csv.QUOTE_ALL)
    assert load(escaped) == rows and "backslashes" in load.notices[0]
    assert load(escaped, r"escape = '\'") == rows and not load.notices
    rows = [*rows, ("5", '"Best" of times', "1.00")]
    assert load("".join(delimiter.join(row) + "\n" for row in [PARTS_HEADER, *rows])) == rows and "quote = ''" in load.notices[0]


@pytest.mark.parametrize("seed", range(4))
def test_what_a_csv_library_writes_returns_unchanged(load, seed):
    dice = random.Random(seed)
    rows = [(str(i), *("".join(dice.choices('ab ,;|\t"\\\n\ré.', k=dice.randint(1, 9))) for _ in "ab"), "x") for i in range(400)]
    quoting = dice.choice([csv.QUOTE_ALL, csv.QUOTE_MINIMAL])
    assert load(written([("id", "a", "b", "c"), *rows], delimiter=",;\t|"[seed], quoting=quoting)) == rows


DOUBTS = {
    "no header": ("1,2.5,a\n2,3.5,b\n", "header = false", [("1", "2.5", "a"), ("2", "3.5", "b")]),
    "one row": ("1,a\n", "header = false", [("1", "a")]),
    "local dates": ("01/02/2024,a\n03/02/2024,b\n", "header = false", [("01/02/2024", "a"), ("03/02/2024", "b")]),
    "codes": ("A-01,x\nA-02,y\n", "header = false", [("A-01", "x"), ("A-02", "y")]),
    "missing value": ("1,NA\n2,5\n", "header = false", [("1", "NA"), ("2", "5")]),
    "only a missing value": ("\\N,a\n2,b\n", "header = false", [("\\N", "a"), ("2", "b")]),
    "times with words": ("1/2/2024 3:00 PM,a\n11/12/2024 10:00 AM,b\n", "header = false", [("1/2/2024 3:00 PM", "a"), ("11/12/2024 10:00 AM", "b")]),
    "quantities": ("5 kg,a\n10 kg,b\n", "header = false", [("5 kg", "a"), ("10 kg", "b")]),
    "single quotes": ("'id','a'\n'1','O''Neil'\n", "quote = ''''", [("1", "O'Neil")]),
    "numbers as names": ("0,1\n5,6\n", "header = true", [("5", "6")]),
    "two delimiters": ("name;price, net\nbolt;1,50\n", "delimiter = ';'", [("bolt", "1,50")]),
    "unnamed column": ("name,\nalice,bob\ncarol,dan\n", "skip_lines = 0", [("alice", "bob"), ("carol", "dan")]),
    "title above text": ("People,\nfirst_name,last\nAda,King\n", "skip_lines = 1", [("Ada", "King")]),
    "title above one column": ("Names\n\nname\nAda\n", "skip_lines = 2", [("Ada",)]),
    "details above": ("Report,Sales,,\nDay,2024-01-01,,\na,b,c,d\n1,2,3,4\n", "skip_lines = 2", [("1", "2", "3", "4")]),
    "two tables": ("id,name\n1,a\nx,y,z\n3,c,4\n5,d,6\n", "skip_lines = 2", [("3", "c", "4"), ("5", "d", "6")]),
    "ditto marks": ('id,a,b\n1,",x\n2,",y\n', "quote = ''", [("1", '"', "x"), ("2", '"', "y")]),
    "lines like rows": ('id,a\n1,"x\n2,y"\n', "quote = '\"'", [("1", "x\n2,y")]),
    "open quote": ('id\ta\n1\t"x\n2\ty\n', "quote = ''", [("1", '"x'), ("2", "y")]),
    "some quotes": ('id,a\n1,"x"\n2,"y" z\n', "quote = ''", [("1", '"x"'), ("2", '"y" z')]),
    "repeated header": ("id,a\n1,x\nid,a\n", "header = true", [("1", "x"), ("id", "a")]),
    "other encoding": ("id,a\n1,é €\n".encode("cp1252"), "encoding = 'win1252'", [("1", "é €")]),
}


@pytest.mark.parametrize(("content", "option", "rows"), DOUBTS.values(), ids=DOUBTS)
def test_a_doubt_names_the_option_that_decides(load, content, option, rows):
    assert option.removesuffix(" = 'win1252'") in load.refusal(content)
    assert load(content, option) == rows


def test_records_that_look_like_data_are_never_dropped(load):
    assert load("name, score\nalice,NA\nbob,3\n") == [("alice", "NA"), ("bob", "3")]
    assert "header = false" in load.refusal("-,a\n2,b\n", "null = '-'")
    assert load("EU,NA\n1,2\n") == [("1", "2")]
    assert "delimiter = ';'" in load.refusal("1;2,5\n2;3,75\n", "header = false")
    assert load("1;2,5\n2;3,75\n", "header = false, delimiter = ';'") == [("1", "2,5"), ("2", "3,75")]
    assert "row 4" in load.refusal("id,name\n1,a\n2,b\nx,y,z\n3,c,4\n")
    assert "row 4" in load.refusal("Title\nid;name\n1;a\nEnd\n", "skip_lines = 1")
    assert "row 6" in load.refusal('id,v\n\n1,"a\nb"\n\nx,c\n', declared="id int")


def test_titles(load):
    assert load("Population,,\ncountry,2019,2020\nNorway,5.3,5.4\n") == [("Norway", "5.3", "5.4")] and "title" in load.notices[0]
    assert list(load.columns) == ["country", "2019", "2020"]
    titled, plain = "Sales\nby shop\nin euros\nid,name\n1,a\n", "id,name\n2,b\n3,c\n"
    assert load([titled, plain]) == [("1", "a"), ("2", "b"), ("3", "c")]
    assert load([plain, "", titled.replace(",", ";")]) == [("2", "b"), ("3", "c"), ("1", "a")]
    assert "header differs" in load.refusal([plain, "4,d\n" + plain])
    assert "header differs" in load.refusal([titled, plain], "skip_lines = 3")
    assert "skip_lines" in load.refusal([plain, titled], "skip_lines = 3")
    assert load(("x" * 999 + "\n") * 1100 + "a;b\n1;2\n", "skip_lines = 1100") == [("1", "2")]


@pytest.mark.parametrize(
    "content",
    [",value\na,b\nc,1\n", "id,tags\nx,a;b\n1,c;d\n", "id, name\n1,a\n2,b\n", "a,b,\n1,2,\n3,4,\n", "first_name,last\nAda,King\nBob,\n",
     "shop,2024-01-01,2024-01-02\na,1,2\nb,3,4\n", "age,0-14,15-64\na,1,2\nb,3,4\n", 'id,address\n1,"Elm St\nTroy, NY"\n2,x\n',
     "notes\na;b\nc\n", "year,NA,EU\n2020,1,2\n2021,3,4\n"],
)  # fmt: skip
def test_an_ordinary_header_raises_no_doubt(load, content):
    assert len(load(content)) == 2


@pytest.mark.parametrize(
    ("encoding", "codec", "names"),
    [("latin1", "latin1", ["größe", "é"]), ("WIN1251", "cp1251", ["Имя", "год"]), ("SJIS", "cp932", ["ポ表", "ソ"]),
     ("ISO_8859_15", "iso8859-15", ["€", "œ"]), ("gbk", "gbk", ["億", "東"]), ("utf16", "utf-16le", ["α", "β"])],
)  # fmt: skip
def test_the_encoding_applies_to_the_whole_file(load, encoding, codec, names):
    one, other = names
    content = f"id|{one}|{other}\n1|5|{one}\n2|{other}|x\n".encode(codec)
    assert load(content, f"encoding = '{encoding}', null = '{other}'", f"{one.lower()} int") == [("1", "5", one), ("2", None, "x")]
    assert list(load.columns) == ["id", one.lower(), other] and not load.notices


def test_the_encodings_that_differ_from_those_of_copy(load):
    assert load(b"id,a\n1,\x80\n", "encoding = 'latin1'") == [("1", "€")]
    for encoding in "EUC_TW", "EUC_JIS_2004", "SHIFT_JIS_2004", "JOHAB", "MULE_INTERNAL":
        assert "use COPY" in load.refusal("id\n1\n", f"encoding = '{encoding}'")
    path = load.put("a.csv", b"\x80\n")
    with load.db.transaction(force_rollback=True):
        load.db.execute(f"CREATE TABLE t (a text); COPY t FROM '{path}' (FORMAT csv, ENCODING latin1)")
        assert load.db.execute("TABLE t").fetchall() == [("\x80",)]


def test_bytes_outside_the_encoding_are_an_error(load):
    assert "row 3" in load.refusal(b"id,a\n1,x\n2,\x81 \n", "encoding = 'sjis'")
    assert "row 1" in load.refusal("id,größe\n1,5\n".encode("latin1"))
    assert "nonsense" in load.refusal("id\n1\n", "encoding = 'nonsense'")
    assert load("id,a\n1,5\n", declared="b int") == [("1", "5", None)] and 'no column "b"' in load.notices[0]


def test_empty_cells_and_times(load):
    assert load('n,day,s\n"1","2024-01-01","a"\n"","",""\n') == [("1", "2024-01-01", "a"), (None, None, "")]
    assert list(load.columns.values()) == ["int8", "date", "text"]
    assert load('n,s\n1,NA\nNA,\n,"NA"\n"NA",x\n', "null = 'NA'") == [("1", None), (None, ""), (None, "NA"), (None, "x")]
    assert load.columns["n"] == "int8"
    assert load("a,b\n2024-01-01 10:00,2024-01-01T10:00+02:00\n")[0][0] == "2024-01-01 10:00:00"
    assert list(load.columns.values()) == ["timestamp", "timestamptz"]


def test_points_that_may_separate_thousands_need_a_declared_column(load):
    content = "a;b\n1.234;1.234\n950;0.125\n"
    assert 'column "a" may be decimal points' in load.refusal(content)
    for declared in "a numeric", "a text":
        assert load(content, declared=declared) == [("1.234", "1.234"), ("950", "0.125")]


def test_a_row_of_words_above_words_is_a_header_only_with_evidence(load):
    assert "header = false" in load.refusal("alice,paris\nbob,rome\n")
    assert "header = true" in load.refusal("q1,q2\nyes,no\nno,no\n")
    assert load("alice,paris\nbob,rome\n", "header = false") == [("alice", "paris"), ("bob", "rome")]
    assert load("who,where\nbob,rome\n", "header = true") == load("who,where\nbob,rome\n", declared="who text") == [("bob", "rome")]
    assert load("First Name,where\nbob,rome\n") == [("bob", "rome")]


def test_long_names_are_shortened(load):
    names = ["How satisfied were you with the following aspects of your last stay? " + end for end in ("Bed", "Food")] + ["é" * 40]
    lines = "{" + ", ".join(f'"{name}": {at}' for at, name in enumerate(names)) + "}"
    table = pa.table({name: [at] for at, name in enumerate(names)})
    for suffix, content in (("csv", written([names, range(3)])), ("jsonl", lines), ("parquet", parquet(table))):
        assert load(content, suffix=suffix) == [("0", "1", "2")] and len(load.notices) == 3
        assert [name[:13] for name in load.columns] == ["how satisfied"] * 2 + ["é" * 13]


def test_tsv_has_tabs_and_copy_keeps_its_own_rules(load):
    assert load("name\tb, c\nx\t1,5\n", suffix="tsv") == load("name\tb, c\nx\t1,5\n", "format = 'tsv'") == [("x", "1,5")]
    with load.db.transaction(force_rollback=True):
        load.db.execute("CREATE TABLE c (id int, v text)")
        path = load.put("in.tsv", '1\ta"b"')
        load.db.execute(f"COPY c FROM 'file://{path}'")
        load.db.execute(f"COPY c TO 'file://{load.folder}/out.tsv'")
    assert (load.folder / "out.tsv").read_text() == "1\tab\n"


def test_whole_numbers_of_json_fit_an_integer(load):
    content = '{"n": 1.0, "l": [2.00]}\n{"n": -1.5e3}\n{"n": 9007199254740993.0}\n{"n": 100e-2}'
    assert load(content, declared="n bigint, l int[]", suffix="jsonl") == [("1", "[2]"), ("-1500", None), ("9007199254740993", None), ("1", None)]
    assert "1.5" in load.refusal('{"n": 1.5}', declared="n int", suffix="jsonl")


@pytest.mark.parametrize(("kind", "precision"), [(pa.decimal128, 5), (pa.decimal256, 40)])
def test_a_decimal_beyond_its_precision_keeps_its_digits(load, kind, precision):
    values = [Decimal("1" * (precision - 1) + ".67"), Decimal("-" + "1" * (precision - 1) + ".67"), Decimal("-0.05"), Decimal("0.00")]
    column = pa.array(values, kind(precision + 1, 2)).view(kind(precision, 2))
    content = parquet(pa.table({"d": column, "s": pa.StructArray.from_arrays([column], ["x"])}))
    assert load(content, declared="d numeric, s text", suffix="parquet") == [(str(value), f'{{"x":{value}}}') for value in values]
    assert "overflow" in load.refusal(content, suffix="parquet")


def test_a_footer_without_the_total_of_rows(load):
    content = parquet(pa.table({"id": [7, 8, 9]}))
    # The total precedes the list of row groups.
    assert content.count(b"\x16\x06\x19\x1c\x19") == 1
    assert load(content.replace(b"\x16\x06\x19\x1c\x19", b"\x16\x00\x19\x1c\x19"), suffix="parquet") == [("7",), ("8",), ("9",)]


def test_the_footer_of_dremio(load):
    """As in dict-page-offset-zero.parquet of apache/parquet-testing, a missing dictionary has the offset 0, and field 15 is a list."""
    content = parquet(pa.table({"id": [7, 8, 9]}), use_dictionary=False, write_statistics=False)
    length = int.from_bytes(content[-8:-4], "little")
    # These are the offset of the first page, and the counts of the encodings.
    start, counts = b"\x26\x08", b"\x1c\x15\x00\x15\x00\x15\x02\x00"
    before, after = content[-8 - length : -8].split(start + b"\x49" + counts)
    footer = before + start + b"\x26\x00\x29" + counts + b"\x29" + counts + after
    content = content[: -8 - length] + footer + len(footer).to_bytes(4, "little") + b"PAR1"
    assert load(content, suffix="parquet") == [("7",), ("8",), ("9",)]


@pytest.mark.parametrize("is_plain", [True, False])
def test_encryption_is_named(load, is_plain):
    class Keys(encryption.KmsClient):
        def wrap_key(self, key_bytes, master_key_identifier):
            return key_bytes.hex()

    settings = encryption.EncryptionConfiguration(footer_key="f", column_keys={"c": ["id"]}, plaintext_footer=is_plain, double_wrapping=False)
    properties = encryption.CryptoFactory(lambda _: Keys()).file_encryption_properties(encryption.KmsConnectionConfig(), settings)
    assert "encrypted" in load.refusal(parquet(pa.table({"id": [1]}), encryption_properties=properties), suffix="parquet")


SAMPLES = {
    "sales": [("id", "name", "amount", "day"), ("1", "a, b; c", "0.10", "2024-01-31"), ("2", 'é "x"', None, "2024-02-01"), ("3", "p\nq", "7.00", None)],
    "parts": [PARTS_HEADER, *PARTS],
    "people": [("first name", "last"), ("Ada", "King"), ("Zoë", "O'Neil")],
}
SAVED = {
    **{f"delimiter {name}": lambda rows, it=it: written(rows, delimiter=it) for name, it in (("comma", ","), ("semicolon", ";"), ("tab", "\t"), ("bar", "|"))},
    **{f"ending {it!r}": lambda rows, it=it: it.join(written([row])[:-2] for row in rows) for it in ("\n", "\r", "\r\r\n", "\n\n")},
    **{it: lambda rows, it=it: written(rows, delimiter="\t").encode(it) for it in ("utf-8-sig", "utf-16")},
    "gzip": lambda rows: gzip.compress(written(rows).encode()),
    "all quoted": lambda rows: written(rows, quoting=csv.QUOTE_ALL),
    "backslashes": lambda rows: written(rows, quoting=csv.QUOTE_ALL, doublequote=False, escapechar="\\"),
    "spaces": lambda rows: "".join(", ".join(written([[cell]])[:-2] if cell else "" for cell in row) + "\n" for row in rows),
    "separator line": lambda rows: "sep=;\r\n" + written(rows, delimiter=";"),
    "title": lambda rows: "Report, 2024\n\n" + written(rows),
    "padded title": lambda rows: written([["Report"] + [""] * (len(rows[0]) - 1), [""] * len(rows[0]), *rows], delimiter=";"),
    "comments": lambda rows: "# Exported: 2024-01-01\n# Source: shop\n" + written(rows),
    "blank lines": lambda rows: "\n" + written(rows) + " \n\n",
    "upper names": lambda rows: written([[name.upper() + " " for name in rows[0]], *rows[1:]]),
}
REFUSED = {
    "encoding": lambda rows: written([*rows, ["ü"] * len(rows[0])]).encode("cp1252"),
    "utf16": lambda rows: written(rows).encode("utf-16le"),
    "bzip2": lambda rows: bz2.compress(written(rows).encode()),
    "xz": lambda rows: lzma.compress(written(rows).encode()),
    "workbook": lambda rows: bytes.fromhex("d0cf11e0a1b11ae1"),
    "not data": lambda rows: written(rows) + "End of report\n",
    "header": lambda rows: written(rows) * 2,
}


@pytest.mark.parametrize("rows", SAMPLES.values(), ids=SAMPLES)
def test_a_file_saved_in_another_way_gives_the_same_rows_or_the_cause(load, rows):
    assert load(written(rows)) == rows[1:]
    columns = load.columns
    for name, save in SAVED.items():
        assert (load(save(rows)), load.columns) == (rows[1:], columns), name
    for cause, save in REFUSED.items():
        assert cause in load.refusal(save(rows))


def test_json_and_parquet_saved_in_other_ways(load):
    names, *rows = SAMPLES["parts"]
    records = [dict(zip(names, row, strict=True)) for row in rows]
    lines = "".join(json.dumps(record) + "\n" for record in records)
    for content in lines.replace("\n", "\r\n"), lines.encode("utf-8-sig"), gzip.compress(lines.encode()):
        assert load(content, suffix="json") == rows
    for cause, content in ("array", json.dumps(records, indent=2)), ("UTF-16", lines.encode("utf-16")):
        assert cause in load.refusal(content, suffix="json")
    for options in *({"compression": it} for it in ("gzip", "brotli", "lz4", "zstd")), {"data_page_version": "2.0", "row_group_size": 1}:
        assert load(parquet(pa.Table.from_pylist(records), **options), suffix="parquet") == rows


def test_bad_options(load):
    path = load.put("a.csv", "a,b\n1,2\n")
    for option in ("delimiter = ';;'", "delimiter = ''", "quote = ',', delimiter = ','"):
        fails(load.db, f"CREATE TABLE t () WITH (definition_from = '{path}', {option})", "22023")
