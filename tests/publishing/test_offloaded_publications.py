"""Tests the argument `publish` of offload(), with a key that cannot delete."""

from __future__ import annotations

import itertools
import os
from datetime import date

import pytest
import recovery
from bare import Bare
from buckets import WRITE, add_file, create_events, create_files, expire_bucket, offload
from conftest import SCRATCH
from probe import Running, fails
from published import assert_whole, load, location_of, publish, read_with_duckdb, read_with_pyiceberg, s3_properties
from pyiceberg.exceptions import RESTError
from rest_endpoint import PASSWORD, running
from stack import wait_until
from stored import change
from warehouse import clone, findings, new_database, started

pytestmark = pytest.mark.coldfront
SITE_SETTINGS = {"coldfront.maintenance_naptime": "1s", "coldfront.mark_interval": "2s"}
HOURLY, OFTEN = "publish => '1 hour'", "publish => '1 second'"
_numbers = itertools.count()


@pytest.fixture(scope="module")
def site(bucket_store):
    with Bare(SCRATCH / f"offloaded-publications-{os.getpid()}", **SITE_SETTINGS) as made:
        yield made


@pytest.fixture
def db(site, bucket_store):
    name = f"db{next(_numbers)}"
    with new_database(site.pg, name) as made:
        bucket_store.give_key(made)
        yield made
    with site.connect() as admin:
        admin.execute(f"DROP DATABASE {name} (FORCE)")


def twin_rows(db, name):
    return db.execute(f"SELECT id, n, v FROM {name}_was ORDER BY id").fetchall()


def locations(db):
    return dict(db.execute("SELECT relation::text, published_location FROM coldfront.offload_status WHERE published_at IS NOT NULL").fetchall())


def await_rows(store, db, name):
    wait_until(f"the rows of {name}", lambda: name in (found := locations(db)) and read_with_duckdb(store, found[name]) == twin_rows(db, name), 120)


@pytest.mark.slow
def test_whole_tables_outlive_their_cluster(keyed_site, bucket_store):
    bucket = bucket_store.new_bucket()
    with keyed_site.connect() as db:
        create_events(db, "events")
        create_files(db, "facts")
        for name in "events", "facts":
            change(db, name, "UPDATE {} SET v = 'changed' WHERE id % 400 = 0", "DELETE FROM {} WHERE id = 7")
        messages = offload(db, bucket, more=HOURLY)
        expected = {name: twin_rows(db, name) for name in ("events", "facts")}
        assert (found := locations(db)) == {name: f"{bucket}/tables/{db.info.dbname}/public/{name}" for name in expected}
        assert db.execute("SELECT DISTINCT publish::text, trouble FROM coldfront.offload_status").fetchall() == [("01:00:00", None)]
    recovery.discard(keyed_site.pg)
    for name, location in found.items():
        assert [message for message in messages if location in message]
        assert read_with_duckdb(bucket_store, location) == read_with_pyiceberg(bucket_store, location) == expected[name]


@pytest.mark.slow
def test_no_publication_ends_without_a_word(db, bucket_store):
    bucket, other = bucket_store.new_bucket(), bucket_store.new_bucket()
    bucket_store.give_key(db, [*WRITE, "s3:DeleteObject"])
    create_files(db, "facts", files=1, rows=600)
    offload(db, bucket, "facts", HOURLY)
    offload(db, bucket, "facts_was", HOURLY)
    offload(db, bucket, min_size="1 MB")
    db.execute("CREATE TABLE rebuilt USING iceberg AS TABLE facts LIMIT 7; DROP TABLE facts; ALTER TABLE rebuilt RENAME TO facts")
    db.execute("CALL coldfront.publish(%s)", [f"{bucket}/tables/{db.info.dbname}"])
    for name in "facts", "facts_was":
        assert_whole(db, bucket_store, name)
    assert [message for message in offload(db, other) if message.endswith("ends")]
    assert db.execute("TABLE coldfront.published_tables").fetchall() == []
    assert bucket_store.objects(bucket, "tables") == {}


@pytest.mark.slow
def test_the_default_policy_follows_changes_new_tables_and_names(db, bucket_store):
    create_files(db, "facts", files=1)
    offload(db, bucket_store.new_bucket(), more=OFTEN)
    add_file(db, "facts", 10_000)
    await_rows(bucket_store, db, "facts")
    db.execute("ALTER TABLE facts RENAME TO former; ALTER TABLE facts_was RENAME TO former_was")
    await_rows(bucket_store, db, "former")
    create_files(db, "facts", files=1, rows=7)
    await_rows(bucket_store, db, "facts")


@pytest.mark.slow
def test_a_table_with_row_security_must_be_named(db, bucket_store):
    bucket = bucket_store.new_bucket()
    create_files(db, "facts", files=1, rows=7)
    db.execute("ALTER TABLE facts ENABLE ROW LEVEL SECURITY")
    assert [message for message in offload(db, bucket, more=HOURLY) if "is not published" in message]
    assert locations(db) == {}
    assert [message for message in offload(db, bucket, "facts", HOURLY) if "although it has row security" in message]
    assert_whole(db, bucket_store, "facts")


@pytest.mark.slow
def test_a_late_publication_is_reported(db, bucket_store):
    create_files(db, "facts", files=1)
    offload(db, bucket_store.new_bucket(), more=HOURLY)
    for shift in "-5 days", "30 days":
        db.execute("UPDATE coldfront.publish_table SET refreshed_at = now() + %s::interval", [shift])
        ((severity, _, remedy),) = findings(db, "published")
        assert severity == "error" and db.execute("SELECT trouble FROM coldfront.offload_status").fetchone()[0]
        db.execute(remedy)
        assert findings(db, "published") == []
    # The clock has been ahead.
    add_file(db, "facts", 10_000)
    db.execute("UPDATE coldfront.publish_location SET (began_at, ended_at) = (began_at + interval '30 days', ended_at + interval '30 days')")
    await_rows(bucket_store, db, "facts")


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["backup", "clone"])
def test_a_copy_publishes_nothing_in_the_path_of_its_stopped_original(keyed_site, bucket_store, kind):
    bucket, own = bucket_store.new_bucket(), bucket_store.new_bucket()
    with keyed_site.connect() as db:
        create_files(db, "facts", files=1)
        offload(db, bucket, more=HOURLY)
    copy = clone(keyed_site.pg, "staging") if kind == "clone" else recovery.base_backup(keyed_site)
    keyed_site.pg.stop()
    before = bucket_store.objects(bucket, "tables")
    with started(copy) as staging:
        change(staging, "facts", "UPDATE {} SET v = 'masked'")
        create_files(staging, "fresh", files=1, rows=7)
        assert [message for message in offload(staging, bucket, more=HOURLY) if "could not refresh" in message]
        offload(staging, own, more=HOURLY)
        assert [message for message in offload(staging, bucket, more=HOURLY) if "cannot publish" in message]
        staging.execute("SELECT coldfront.make_independent()")
        offload(staging, own, more=HOURLY)
        for name in "facts", "fresh":
            assert_whole(staging, bucket_store, name)
        expire_bucket(copy, "--oldest-backup", date.today())
    assert bucket_store.objects(bucket, "tables") == before


@pytest.mark.slow
def test_a_copy_does_not_occupy_the_location_at_which_its_original_will_publish(keyed_site, bucket_store):
    with keyed_site.connect() as db:
        create_files(db, "facts", files=1, rows=7)
        offload(db, bucket := bucket_store.new_bucket())
    with started(recovery.base_backup(keyed_site)) as staging:
        assert [message for message in offload(staging, bucket, more=HOURLY) if "inherited" in message]
        assert bucket_store.objects(bucket, "tables") == {}
        staging.execute("SELECT coldfront.take_over()")
        offload(staging, bucket, more=HOURLY)
        assert_whole(staging, bucket_store, "facts")


@pytest.mark.slow
def test_the_endpoint_serves_an_offloaded_table_once_it_is_published(keyed_site, bucket_store):
    bucket = bucket_store.new_bucket()
    with keyed_site.connect() as db, running(keyed_site.pg) as endpoint:
        create_files(db, "facts")
        db.execute(f"CREATE ROLE analyst LOGIN PASSWORD '{PASSWORD}'; GRANT SELECT ON facts TO analyst")
        catalog = endpoint.pyiceberg(**s3_properties(bucket_store))
        assert endpoint.pyiceberg().list_namespaces()
        assert [message for message in offload(db, bucket) if "unless it is published" in message]
        with pytest.raises(RESTError, match="published"):
            catalog.load_table("public.facts")
        offload(db, bucket, more=HOURLY)
        table = catalog.load_table("public.facts")
        assert sorted(tuple(row.values()) for row in table.scan().to_arrow().to_pylist()) == twin_rows(db, "facts")
        with recovery.standby_of(keyed_site) as standby, running(standby) as other:
            assert other.pyiceberg(**s3_properties(bucket_store)).load_table("public.facts").metadata == table.metadata
        with started(copy := clone(keyed_site.pg, "staging")), running(copy) as other, pytest.raises(RESTError, match="published"):
            other.pyiceberg(**s3_properties(bucket_store)).load_table("public.facts")


def publish_without_v(db, store, table=None):
    """The key can delete, so nothing remains of a publication that ends. Returns the bucket and the location."""
    store.give_key(db, [*WRITE, "s3:DeleteObject"])
    create_files(db, "facts", files=1, rows=200)
    offload(db, bucket := store.new_bucket(), table, HOURLY)
    publish(db, location := f"{bucket}/tables/{db.info.dbname}", more="""types => '{"facts.v": "omit"}'""")
    return bucket, location


def columns(db, store, table):
    return load(store, location_of(db, table)).schema().column_names


@pytest.mark.slow
def test_a_renamed_table_of_the_default_policy_keeps_its_omissions(db, bucket_store):
    _, location = publish_without_v(db, bucket_store)
    db.execute("ALTER TABLE facts RENAME TO renamed")
    publish(db, location)
    assert columns(db, bucket_store, "renamed") == ["id", "n"]


@pytest.mark.slow
def test_tables_that_swap_their_names_keep_their_omissions(db, bucket_store):
    _, location = publish_without_v(db, bucket_store)
    create_files(db, "other", files=1, rows=7)
    publish(db, location)
    db.execute("ALTER TABLE facts RENAME TO former; ALTER TABLE other RENAME TO facts; ALTER TABLE former RENAME TO other")
    publish(db, location)
    assert columns(db, bucket_store, "other") == ["id", "n"]


@pytest.mark.slow
def test_an_omission_outlasts_a_drop_until_it_is_undone(db, bucket_store):
    _, location = publish_without_v(db, bucket_store)
    db.execute("DROP TABLE facts")
    publish(db, location)
    assert db.execute("TABLE coldfront.published_tables").fetchall() == findings(db, "published") == []
    db.execute("CREATE TABLE facts USING iceberg AS TABLE facts_was")
    publish(db, location)
    assert columns(db, bucket_store, "facts") == ["id", "n"]
    publish(db, location, more="""types => '{"facts.v": "default"}'""")
    assert columns(db, bucket_store, "facts") == ["id", "n", "v"]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("table", [None, "facts"])
@pytest.mark.parametrize("has_pause", [False, True])
def test_an_omission_follows_its_table_to_another_bucket(db, bucket_store, table, has_pause):
    publish_without_v(db, bucket_store, table)
    other = bucket_store.new_bucket()
    if has_pause:
        offload(db, other, table)
        assert db.execute("TABLE coldfront.publish_location").fetchall() == []
    db.execute("ALTER TABLE facts RENAME v TO w")
    offload(db, other, table, HOURLY)
    assert location_of(db, "facts").startswith(other)
    assert columns(db, bucket_store, "facts") == ["id", "n"]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("name", ["facts", "restored"])
@pytest.mark.parametrize("is_refreshed", [False, True])
def test_a_restored_table_keeps_its_omissions(db, bucket_store, name, is_refreshed):
    _, location = publish_without_v(db, bucket_store)
    db.execute("ALTER TABLE facts RENAME v TO w")
    db.execute("DROP TABLE facts")
    if is_refreshed:
        publish(db, location)
    db.execute("SELECT coldfront.undrop_table('public', 'facts', %s)", [name])
    publish(db, location)
    assert columns(db, bucket_store, name) == ["id", "n"]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("has_ended", [False, True])
def test_a_dump_keeps_the_omissions_of_a_table_whose_publication_it_lacks(site, db, bucket_store, has_ended):
    publish_without_v(db, bucket_store)
    if has_ended:
        offload(db, None)
    db.execute("ALTER TABLE facts RENAME TO renamed; ALTER TABLE renamed RENAME v TO w")
    dump = site.pg.tool("pg_dump", "-d", db.info.dsn).stdout
    with new_database(site.pg, name := f"db{next(_numbers)}") as copy:
        site.pg.tool("psql", "-d", copy.info.dsn, "-v", "ON_ERROR_STOP=1", input=dump)
        bucket_store.give_key(copy)
        copy.execute("ALTER TABLE renamed RENAME w TO x; CREATE TABLE facts USING iceberg AS TABLE facts_was")
        offload(copy, bucket_store.new_bucket(), more=HOURLY)
        assert columns(copy, bucket_store, "renamed") == columns(copy, bucket_store, "facts") == ["id", "n"]
    db.execute(f"DROP DATABASE {name} (FORCE)")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("table", [None, "facts"])
def test_an_omission_follows_a_renamed_column_of_a_replaced_table(db, bucket_store, table):
    """The default policy publishes the replaced table at once. Otherwise the publication has passed to the new table before the rename."""
    bucket, location = publish_without_v(db, bucket_store, table)
    db.execute("ALTER TABLE facts RENAME TO replaced; CREATE TABLE facts (id int, v text) USING iceberg")
    if table:
        publish(db, location)
    db.execute("ALTER TABLE replaced RENAME v TO w")
    if table:
        offload(db, bucket, "replaced", HOURLY)
    publish(db, location)
    assert columns(db, bucket_store, "replaced") == ["id", "n"]
    assert columns(db, bucket_store, "facts") == ["id"]


@pytest.mark.slow
def test_a_restored_table_with_its_own_policy_is_published_only_if_it_was(db, bucket_store):
    offload(db, bucket := bucket_store.new_bucket(), more=HOURLY)
    location = f"{bucket}/tables/{db.info.dbname}"
    for name, more in ("hidden", ""), ("shown", HOURLY):
        db.execute(f"CREATE TABLE {name} USING iceberg AS SELECT 1 AS id")
        offload(db, bucket, name, more)
        db.execute(f"DROP TABLE {name}")
    publish(db, location)
    for name in "hidden", "shown":
        db.execute("SELECT coldfront.undrop_table('public', %s)", [name])
    publish(db, location)
    assert db.execute("SELECT relation, state FROM coldfront.published_tables").fetchall() == [("public.shown", "ok")]


@pytest.mark.slow
def test_a_restore_adds_no_table_before_its_row_security(site, db, bucket_store):
    db.execute("CREATE TABLE secret USING iceberg AS SELECT 1 AS id; ALTER TABLE secret ENABLE ROW LEVEL SECURITY")
    offload(db, bucket := bucket_store.new_bucket(), more=HOURLY)
    dump = site.pg.tool("pg_dump", "-d", db.info.dsn, "--clean", "--table", "secret").stdout
    enable, states = "ALTER TABLE public.secret ENABLE ROW LEVEL SECURITY;", "SELECT 'published', count(*) FROM coldfront.published_tables;"
    assert enable in dump
    paused = dump.replace(enable, f"CALL coldfront.publish('{bucket}/tables/{db.info.dbname}'); {states} {enable}")
    assert "published|0" in site.pg.tool("psql", "-At", "-d", db.info.dsn, "-v", "ON_ERROR_STOP=1", input=paused).stdout


@pytest.mark.slow
def test_a_table_that_has_had_row_security_must_be_named_again(db, bucket_store):
    _, location = publish_without_v(db, bucket_store)
    for action in "ENABLE", "DISABLE":
        db.execute(f"ALTER TABLE facts {action} ROW LEVEL SECURITY")
        publish(db, location)
        assert db.execute("SELECT state, snapshot FROM coldfront.published_tables").fetchall() == [("withdrawn", None)]
    publish(db, location, "facts")
    assert columns(db, bucket_store, "facts") == ["id", "n"]


@pytest.mark.slow
def test_a_canceled_call_publishes_all_the_same(site, db, bucket_store):
    create_files(db, "facts", files=1)
    with site.connect(dbname=db.info.dbname) as older, site.connect(dbname=db.info.dbname) as caller, older.transaction():
        # The call waits for this transaction, which does not know the bucket.
        older.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM facts")
        call = Running(caller, f"CALL coldfront.offload('{bucket_store.new_bucket()}', {HOURLY})")
        wait_until("the policy", lambda: db.execute("TABLE coldfront.offload_policy").rowcount)
        caller.cancel()
        call.fails("57014")
    await_rows(bucket_store, db, "facts")


def test_no_bucket_lies_in_a_location(db, bucket_store):
    db.execute("CREATE TABLE t (id int)")
    publish(db, location := bucket_store.new_bucket(), "t")
    for bucket in location, f"{location}/cold":
        fails(db, f"CALL coldfront.offload('{bucket}')", "22023")


def test_a_dump_keeps_which_tables_were_named_or_withdrawn(site, db, bucket_store):
    _, location = publish_without_v(db, bucket_store)
    db.execute("CREATE TABLE named (id int)")
    publish(db, location, "named")
    db.execute("ALTER TABLE named ENABLE ROW LEVEL SECURITY")
    publish(db, location)
    db.execute("ALTER TABLE named DISABLE ROW LEVEL SECURITY")
    with new_database(site.pg, name := f"db{next(_numbers)}") as copy:
        site.pg.tool("psql", "-d", copy.info.dsn, "-v", "ON_ERROR_STOP=1", input=site.pg.tool("pg_dump", "-d", db.info.dsn).stdout)
        found = copy.execute("SELECT table_name, owner IS NOT NULL, had_policies FROM coldfront.publish_table ORDER BY 1").fetchall()
        assert found == [("facts", False, False), ("named", True, True)]
    db.execute(f"DROP DATABASE {name} (FORCE)")
