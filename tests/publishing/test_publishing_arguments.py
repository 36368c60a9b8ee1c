"""Tests the arguments of publish(): the chosen types, the dry run, and the spellings of a location."""

from __future__ import annotations

import os
from pathlib import Path

import pytest
from bare import Bare
from buckets import WRITE, create_events
from cloud import store_error
from conftest import SCRATCH
from probe import describe, fails
from published import assert_whole, publish
from published_types import assert_rows, new_database

pytestmark = pytest.mark.coldfront
HOURLY = "every => '1 hour'"
CALL = "CALL coldfront.publish(%s, '{t}', types => %s)"


@pytest.fixture(scope="module")
def site():
    with Bare(SCRATCH / f"publishing-arguments-{os.getpid()}") as made:
        yield made


@pytest.fixture
def place(site):
    with new_database(site) as made:
        yield made


def assert_nothing_is_published(db, lake):
    assert db.execute("TABLE coldfront.published_tables").fetchall() == []
    assert [path for path in Path(lake).rglob("*") if path.is_file()] == []


@pytest.mark.slow
def test_choices_stay_until_they_are_changed(place):
    db, lake = place
    db.execute("""CREATE TABLE t (id int, n numeric, "A.b" text, list int[], r float8); INSERT INTO t VALUES (1, 2.345, '12', '{1}', 1.5)""")
    publish(db, lake, "t", HOURLY + """, types => '{"T.N": "numeric(10,2)", "public.t.\\"A.b\\"": "BIGINT", "t.list": "text[]", "t.r": null}'""")
    query = """SELECT id, n::numeric(10,2), "A.b"::bigint, list::text[] FROM t"""
    assert_rows(db, "t", query)
    db.execute("INSERT INTO t SELECT 2, n, '13' FROM t")
    publish(db, lake, "t")
    assert_rows(db, "t", query)
    publish(db, lake, None, """types => '{"t.r": "default", "t.n": "double precision", "t.list": "omit"}'""")
    assert_rows(db, "t", """SELECT id, n::float8, "A.b"::bigint, r FROM t""")


@pytest.mark.slow
def test_a_cast_that_fails_names_its_row(place):
    db, lake = place
    db.execute("CREATE TABLE t (id int PRIMARY KEY, v text); INSERT INTO t VALUES (1, '1'), (2, 'two')")
    message = describe(fails(db, CALL, "22000", params=[lake, '{"t.v": "int"}']))
    assert "in the row with id = 2: invalid input syntax for type integer" in message
    db.execute("UPDATE t SET v = id")
    publish(db, lake)
    assert_rows(db, "t", "SELECT id, v::int FROM t")


def test_bad_choices_change_nothing(place):
    db, lake = place
    db.execute("CREATE TABLE t (id int, day date); CREATE TABLE other (id int); CREATE TYPE mood AS ENUM ()")
    for types, state in {
        "[]": "22023",
        "null": "22023",
        '{"id": "text"}': "22023",
        '{"t.": "text"}': "22023",
        '{"a.b.t.id": "text"}': "22023",
        '{"t.id": 1}': "22023",
        '{"other.id": "text"}': "42P01",
        '{"t.absent": "text"}': "42703",
        '{"t.absent": "omit"}': "42703",
        '{"t.absent": "default"}': "42703",
        '{"t.ctid": "text"}': "42703",
        '{"t.id": "absent"}': "42704",
        '{"t.id": ""}': "42601",
        '{"t.id": "int; SELECT 1"}': "42601",
        '{"t.id": "numeric(0)"}': "22023",
        '{"t.id": "public.mood"}': "0A000",
        '{"t.id": "regclass"}': "0A000",
        '{"t.id": "anyelement"}': "0A000",
        '{"t.day": "int"}': "42846",
        '{"t.id": null, "t.day": "omit"}': "0A000",
    }.items():
        fails(db, CALL, state, params=[lake, types])
    assert_nothing_is_published(db, lake)


@pytest.mark.slow
def test_a_dry_run_names_the_size_and_each_column_that_needs_a_decision(place):
    db, lake = place
    create_events(db, "events", rows=2000)
    db.execute("""CREATE EXTENSION vector; CREATE DOMAIN amount AS numeric; CREATE DOMAIN fee AS amount;
                  CREATE TABLE t (id int, fine numeric(5,2), list int[], v vector, open numeric, nan numeric(5,2), wide numeric, deep fee,
                                  numbers numeric[], matrix int[], r regclass, word text, digits text, day date, gone regclass);
                  INSERT INTO t VALUES (1, 1, '{1}', '[1]', 1e37, 'NaN', 1e30, 'Infinity', '{NaN}', '{{1},{2}}', 't', 'x', '1', NULL, 't');
                  INSERT INTO t (wide) VALUES (1e-8)""")
    types = """types => '{"t.word": "int", "t.digits": "int -- remark", "t.day": "int", "t.gone": null}'"""
    messages = publish(db, lake, "t,events", f"dry_run => true, {types}")
    (size,) = db.execute("SELECT pg_size_pretty(heap_bytes + lake_bytes) FROM coldfront.table_size('events')").fetchone()
    assert f"coldfront: public.events would be published at {lake}/public/events, from {size} of rows" in messages
    named = [(message.split('"')[1], "cannot publish" in message) for message in messages if 'column "' in message]
    assert named == [("open", False), *((name, True) for name in ("nan", "wide", "deep", "numbers", "matrix", "r", "word", "day"))]
    assert_nothing_is_published(db, lake)


def test_a_dry_run_calls_no_cast_that_a_role_has_defined(place):
    db, lake = place
    db.execute("""CREATE TYPE mood AS ENUM ('sad'); CREATE TABLE t AS SELECT 'sad'::mood AS mood;
                  CREATE FUNCTION loud(mood) RETURNS int LANGUAGE plpgsql AS $$BEGIN RAISE NOTICE 'called'; RETURN 1; END$$;
                  CREATE CAST (mood AS int) WITH FUNCTION loud""")
    assert "called" not in publish(db, lake, "t", """dry_run => true, types => '{"t.mood": "int"}'""")


@pytest.mark.slow
def test_the_spellings_of_a_directory_are_one_location(place):
    db, lake = place
    db.execute("CREATE TABLE t AS SELECT 1 AS id")
    for spelling in f"file://{lake}/", f" {lake.replace('/', '//')}\n", lake:
        publish(db, spelling, "t", HOURLY)
    assert db.execute("SELECT location FROM coldfront.published_tables").fetchall() == [(lake,)]


def test_bad_locations_are_refused(site, place):
    db, lake = place
    db.execute("CREATE TABLE t AS SELECT 1 AS id")
    for location in "", "/", "relative", "file://relative", f"{lake}/../x", f"{lake}/*", "ftp://b/x", "s3://", "s3://key:word@b/x", "s3://b/x?y":
        message = describe(fails(db, CALL, "22023", params=[location, "{}"]))
        assert "location must be" in message
        assert "word" not in message
    fails(db, CALL, "22023", "22004", params=[None, "{}"])
    fails(db, CALL, "42704", params=["s3://b/x", "{}"])
    for every in "0", "-1 minute", "2 years":
        fails(db, "CALL coldfront.publish(%s, '{t}', %s)", "22023", params=[lake, every])
    fails(db, "CALL coldfront.publish(%s, '{t,NULL}')", "42P01", "22004", params=[lake])
    assert_nothing_is_published(db, lake)
    publish(db, lake, "t", HOURLY)
    for location in f"{lake}/public", str(site.run_dir), str(site.pg.data / "lake"), str(site.pg.data.parent):
        assert "overlaps" in describe(fails(db, CALL, "22023", params=[location, "{}"]))


@pytest.mark.slow
def test_a_database_with_another_encoding_is_refused(site):
    with new_database(site, "TEMPLATE template0 ENCODING LATIN1 LOCALE_PROVIDER libc LOCALE 'C'") as (db, lake):
        db.execute("CREATE TABLE t AS SELECT 'é' AS v")
        assert "UTF8" in describe(fails(db, CALL, "0A000", params=[lake, "{}"]))


@pytest.mark.slow
@pytest.mark.parametrize("path", ["with space/é+=,", "per%20cent", ""])
def test_unusual_paths_are_read(keyed_site, bucket_store, path):
    with keyed_site.connect() as db:
        bucket_store.give_key(db, [*WRITE, "s3:DeleteObject"])
        create_events(db, "t", rows=50, tier=False)
        bucket = bucket_store.new_bucket().removesuffix("/cold")
        for store, location in (None, f"{keyed_site.run_dir}/lake/{path}"), (bucket_store, f"{bucket.replace('s3:', 'S3A:')}/{path}"):
            publish(db, location, "t", HOURLY)
            db.execute("DELETE FROM t WHERE id = (SELECT min(id) FROM t)")
            publish(db, location)
            assert_whole(db, store, "t")
            db.execute("CALL coldfront.unpublish(%s)", [location])


@pytest.mark.slow
def test_a_store_that_cannot_replace_objects_is_refused_at_once(keyed_site, bucket_store):
    """Google Cloud Storage answers like this to a key that cannot delete."""
    written = set()

    def respond(request):
        is_known = request.path in written
        written.update([request.path] * (request.method == "PUT"))
        return store_error(403, "AccessDenied") if request.method == "PUT" and is_known else None

    with keyed_site.connect() as db, bucket_store.failing(respond):
        db.execute("CREATE TABLE t AS SELECT 1 AS id")
        message = describe(fails(db, CALL, "58030", "42501", "28000", params=[bucket_store.new_bucket(), "{}"]))
        assert "objects cannot be replaced" in message
        assert "below this path" in message
        assert db.execute("TABLE coldfront.published_tables").fetchall() == []
