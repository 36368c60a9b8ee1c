"""Values of types from other extensions round-trip through decoupled and tiered tables."""

from __future__ import annotations

import lake
import pytest
from archive import COLUMNS, make, month
from probe import fails

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.lake_path]

TYPES = {
    "citext": ("citext", ["'Ab'", "'aB'", "NULL"]), "hstore": ("hstore", ["'a=>1, b=>NULL'", "''"]), "ltree": ("ltree", ["'a.b.c'"]),
    "vector": ("vector(3)", ["'[1,2,3.5]'", "'[0,0,1e-30]'", "NULL"]),
}  # fmt: skip


@pytest.fixture(scope="module", params=TYPES)
def kind(stack, request):
    """An extension with a type, that type, and values of it."""
    with stack.connect() as db:
        if not db.execute("SELECT EXISTS (SELECT FROM pg_available_extensions WHERE name = %s)", [request.param]).fetchone()[0]:
            pytest.skip(f"the extension {request.param} is not installed")
        db.execute(f"CREATE EXTENSION IF NOT EXISTS {request.param} SCHEMA public")
    return (request.param, *TYPES[request.param])


def test_decoupled_tables_store_extension_types(db, schema, kind):
    _, declared, values = kind
    db.execute(f"CREATE TABLE heap (id bigint, v {declared})")
    for number, value in enumerate(values):
        db.execute(f"INSERT INTO heap VALUES ({number}, {value})")
    db.execute(f"CREATE TABLE cold (LIKE heap) USING iceberg; INSERT INTO cold SELECT * FROM heap; SELECT coldfront.drain('{schema}.cold')")
    for query in ("SELECT * FROM {} ORDER BY id", f"SELECT id FROM {{}} WHERE v = {values[0]} ORDER BY id", "SELECT count(DISTINCT v) FROM {}"):
        assert db.execute(query.format("cold")).fetchall() == db.execute(query.format("heap")).fetchall(), query
    db.execute(f"UPDATE cold SET id = 10 WHERE v = {values[0]}")
    assert db.execute("SELECT count(*) FROM cold WHERE id = 10").fetchone() == db.execute(f"SELECT count(*) FROM heap WHERE v = {values[0]}").fetchone()
    assert db.execute("SELECT format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 'cold'::regclass AND attname = 'v'").fetchone() == (
        declared,
    )


@pytest.mark.slow
def test_tiered_tables_store_extension_types(db, schema, kind, archiver):
    extension, declared, values = kind
    name = make(db, schema, "events", [-3, 0], f"{COLUMNS}, x {declared}", rows=len(values))
    for number, value in enumerate(values, 1):
        db.execute(f"UPDATE {name} SET x = {value} WHERE id = {number}")
    before = db.execute(f"SELECT id, ts, x FROM {name} ORDER BY ts").fetchall()
    archiver.call("register", "--table", name, "--hot-period", "1 month", "--premake", "1")
    archiver.run(name)
    assert db.execute(f"SELECT count(*) FROM {schema}._events").fetchone() == (len(values),)
    assert db.execute(f"SELECT id, ts, x FROM {name} ORDER BY ts").fetchall() == before
    db.execute(f"UPDATE {name} SET x = {values[0]} WHERE ts < {month(-1)}")
    assert db.execute(f"SELECT count(*) FROM {name} WHERE ts < {month(-1)} AND x = {values[0]}").fetchone() == (len(values),)


def test_other_programs_read_vectors_as_lists(db, schema, env):
    if not db.execute("SELECT EXISTS (SELECT FROM pg_available_extensions WHERE name = 'vector')").fetchone()[0]:
        pytest.skip("pgvector is not installed")
    db.execute("CREATE EXTENSION IF NOT EXISTS vector SCHEMA public")
    db.execute("CREATE TABLE docs (id bigint, v vector(2), h halfvec(2)) USING iceberg; INSERT INTO docs VALUES (1, '[1,2.5]', '[0.5,3]'), (2, NULL, NULL)")
    db.execute(f"SELECT coldfront.drain('{schema}.docs')")
    rows = lake.catalog(env).load_table((schema, "docs")).scan().to_arrow().to_pylist()
    assert sorted(tuple(row.values()) for row in rows) == [(1, [1.0, 2.5], [0.5, 3.0]), (2, None, None)]
    assert db.execute("SELECT id FROM docs ORDER BY v <-> '[1,2]' LIMIT 1").fetchone() == (1,)
    fails(db, "INSERT INTO docs VALUES (3, '[1,2,3]', NULL)", "22000")
