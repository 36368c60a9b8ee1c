"""Trino reads published tables with nothing but their bucket. Only `make test-external WHAT=interop` runs this file, because Trino is large."""

from __future__ import annotations

import base64
from datetime import date, datetime, time
from decimal import Decimal
from uuid import UUID

import published_types
import pytest
import trino
from buckets import WRITE, create_events, create_files, offload
from exchange import SCHEMA, both_catalogs
from published import assert_whole, location_of, publish
from published_types import KINDS, ROWS, TYPES, comparable
from recovery import discard
from stored import change, differences

pytestmark = pytest.mark.coldfront
PARSERS = {
    bytes: base64.b64decode,
    UUID: UUID,
    Decimal: Decimal,
    float: float,
    **{kind: lambda text, kind=kind: kind.fromisoformat(text.replace(" UTC", "Z")) for kind in (date, time, datetime)},
}
# The protocol would round a real to its shortest decimal form.
CASTS = {"float": "CAST({} AS double)", "list<float>": "CAST({} AS array(double))"}


def like(model, value):
    """Converts a value of Trino's protocol to the type of the expected one. A row arrives as a list."""
    if value is None or model is None:
        return value
    if isinstance(model, dict):
        return {name: like(model[name], field) for name, field in zip(model, value, strict=True)}
    if isinstance(model, list):
        return [like(*pair) for pair in zip(model, value, strict=True)]
    return PARSERS.get(type(model), lambda same: same)(value)


@pytest.fixture(scope="module")
def run(own_stack, bucket_store, tmp_path_factory):
    """Trino's catalog is in another server, which knows nothing of the tables. Its key may delete."""
    with both_catalogs(own_stack) as lakes, trino.running_on_bucket(tmp_path_factory.mktemp("trino"), lakes, bucket_store.cloud.url) as url:
        trino.execute(url, "bucket", SCHEMA, "CREATE SCHEMA archive")
        yield lambda statement: list(map(tuple, trino.execute(url, "bucket", "archive", statement)))


def register(run, db, table):
    run(f"CALL system.register_table('archive', '{table}', '{location_of(db, table)}')")


def test_trino_agrees_on_every_type(run, keyed_site, bucket_store):
    with keyed_site.connect(options="-c TimeZone=UTC") as db:
        bucket_store.give_key(db, [*WRITE, "s3:DeleteObject"])
        db.execute(TYPES)
        published_types.create(db, "everything", KINDS)
        location = bucket_store.new_bucket()
        for rows in range(3), range(3, ROWS + 1):
            for row in rows:
                published_types.insert(db, "everything", KINDS, row)
            publish(db, location, "everything", "every => '1 hour'")
        db.execute(f"DELETE FROM everything WHERE id = {ROWS}")
        publish(db, location)
        register(run, db, "everything")
        # Unlike jsonb, json keeps the order of the attributes.
        oracles = ", ".join(kind.oracle.format(kind.name).replace("to_jsonb", "to_json") for kind in KINDS)
        wanted = db.execute(f"SELECT {oracles} FROM everything ORDER BY id").fetchall()
    found = run(f"SELECT {', '.join(CASTS.get(kind.iceberg, '{}').format(kind.name) for kind in KINDS)} FROM everything ORDER BY id")
    cells = [cell for rows in zip(wanted, found, strict=True) for cell in zip(KINDS, *rows, strict=True)]
    assert [(kind.name, ours, theirs) for kind, ours, theirs in cells if comparable(like(ours, theirs)) != comparable(ours)] == []
    # Each value is found through the bounds of its file, apart from NaN.
    names = [kind.name for kind in KINDS if not kind.name.startswith("a_") and not kind.iceberg.startswith(("list", "struct"))]
    for name in names:
        query = f"SELECT count(*) FROM everything AS a JOIN (SELECT {name} FROM everything WHERE id = 1) AS b USING ({name})"
        assert run(query) == [(1,)], name
    assert run("SELECT sum(n), sum(cash), count_if(endless > stamp) FROM everything") == [("9999999999999999999999988.500001", "0.00", 2)]


def test_a_drop_in_trino_loses_nothing(run, keyed_site, bucket_store):
    with keyed_site.connect() as db:
        create_events(db, "events")
        offload(db, bucket := bucket_store.new_bucket(), more="publish => '1 hour'")
        offloaded = bucket_store.objects(bucket)
        for statement in "DELETE FROM {} WHERE id % 50 = 0", "UPDATE {} SET v = 'changed' WHERE id % 70 = 0":
            register(run, db, "events")
            assert run("SELECT id, n, v FROM events ORDER BY id") == db.execute("SELECT id, n, v FROM events_was ORDER BY id").fetchall()
            published = bucket_store.objects(bucket, "tables")
            run("DROP TABLE events")
            assert len(bucket_store.objects(bucket, "tables")) < len(published)
            assert bucket_store.objects(bucket).items() >= offloaded.items()
            change(db, "events", statement)
            db.execute("CALL coldfront.publish(%s)", db.execute("SELECT location FROM coldfront.published_tables").fetchone())
            assert_whole(db, bucket_store, "events")
        assert differences(db, "events") == []


def test_a_published_table_outlives_its_cluster(run, keyed_site, bucket_store):
    with keyed_site.connect() as db:
        create_files(db, "facts")
        offload(db, bucket_store.new_bucket(), more="publish => '1 hour'")
        location, expected = location_of(db, "facts"), db.execute("SELECT id, n, v FROM facts_was ORDER BY id").fetchall()
    discard(keyed_site.pg)
    run(f"CALL system.register_table('archive', 'facts', '{location}')")
    assert run("SELECT id, n, v FROM facts ORDER BY id") == expected
