"""File formats and nested values of tables that PyIceberg wrote."""

import math

import lake
import pyarrow as pa
import pytest
from probe import fails

pytestmark = pytest.mark.coldfront


@pytest.fixture
def catalog(stack):
    catalog = lake.catalog(stack.environment())
    catalog.create_namespace_if_not_exists("formats")
    return catalog


def test_nested_floats_read_as_to_jsonb_renders_them(stack, catalog):
    floats = [math.nan, -math.nan, math.inf, -math.inf, 1.5, None]
    texts = ["NaN", 'a "NaN" b', "\\", "-Infinity", "", "é\n[NaN]"]
    rows = pa.table({"z": [{"NaN": texts, "f": floats}, None]})
    catalog.create_table("formats.nested_floats", rows.schema).append(rows)
    with stack.connect() as db:
        db.execute("SELECT coldfront.adopt_iceberg_table('public', 'nested_floats', 'formats')")
        expected = db.execute("SELECT jsonb_build_object('NaN', %s::text[], 'f', %s::float8[])", [texts, floats]).fetchone()
        assert db.execute("SELECT z FROM nested_floats ORDER BY z").fetchall() == [expected, (None,)]
        db.execute("SELECT coldfront.release_iceberg_table('public', 'nested_floats')")
    catalog.purge_table("formats.nested_floats")


def test_an_orc_table_is_refused(stack, catalog):
    table = catalog.create_table("formats.orc", pa.schema([("id", pa.int64())]), properties={"write.format.default": "orc"})
    adopt = "SELECT coldfront.adopt_iceberg_table('public', 'orc', 'formats', %s)"
    with stack.connect() as db:
        for writable in False, True:
            assert "file format is ORC" in str(fails(db, adopt, "0A000", params=[writable]))
        table.transaction().set_properties({"write.format.default": "parquet"}).commit_transaction()
        db.execute(adopt, [False])
        assert db.execute("SELECT * FROM orc").fetchall() == []
        db.execute("SELECT coldfront.release_iceberg_table('public', 'orc')")
    catalog.purge_table("formats.orc")
