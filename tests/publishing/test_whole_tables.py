"""Tests that other engines get all rows of each kind of table, and that a refresh writes only what has changed."""

from __future__ import annotations

import pytest
from buckets import WRITE, create_events, create_files
from published import assert_whole, index_of, location_of, new_directory, publish

pytestmark = pytest.mark.coldfront
KINDS = "plain", "events", "facts"


def create_all_kinds(db):
    create_events(db, "plain", tier=False)
    create_events(db, "events")
    create_files(db, "facts")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("place", ["bucket", "directory"])
def test_each_kind_of_table_is_whole(keyed_site, bucket_store, place):
    store = bucket_store if place == "bucket" else None
    location = store.new_bucket() if store else new_directory(keyed_site)
    with keyed_site.connect() as db:
        bucket_store.give_key(db, [*WRITE, "s3:DeleteObject"])
        create_all_kinds(db)
        messages = publish(db, location, ",".join(KINDS), "every => '1 hour'")
        assert messages == [f"coldfront: public.{name} is published at {location}/public/{name}" for name in KINDS]
        for statement in None, "UPDATE {} SET v = 'changed' WHERE id % 400 = 0", "DELETE FROM {} WHERE id % 7 = 0", "TRUNCATE {}":
            for name in KINDS if statement else ():
                db.execute(statement.format(name))
            publish(db, location)
            for name in KINDS:
                assert_whole(db, store, name)
        assert index_of(store, location)["tables"].keys() == {f"public.{name}" for name in KINDS}
        assert db.execute("SELECT DISTINCT state, row_count FROM coldfront.published_tables").fetchall() == [("ok", 0)]
        assert db.execute("SELECT problem FROM coldfront.check() WHERE part = 'published'").fetchall() == []
        assert location_of(db, "plain") == f"{location}/public/plain"
        db.execute("CALL coldfront.unpublish(%s)", [location])
        assert db.execute("TABLE coldfront.published_tables").fetchall() == []
