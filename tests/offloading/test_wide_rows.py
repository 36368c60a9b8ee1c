"""A few wide rows of an offloaded table cost a few of its blocks, and many of them are still read ahead."""

from __future__ import annotations

import pytest
from buckets import empty_caches, offload
from metrics import engine_counter
from ports import free_port

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
# The counters are those of the whole engine, so no worker may read the table.
SITE_SETTINGS = {"coldfront.engine_metrics_listen": f"127.0.0.1:{free_port()}", "coldfront.drain_ms": "0", "coldfront.maintenance_naptime": "1d"}


def test_the_downloaded_bytes_follow_the_result(keyed_site, bucket_store):
    bucket = bucket_store.new_bucket()
    with keyed_site.connect() as db:
        db.execute("""CREATE TABLE twin AS
                        SELECT i AS id, i * 7919 % 10007 AS spend, (SELECT string_agg(sha512(int4send(i * 32 + g)), '') FROM generate_series(1, 32) g) AS doc
                        FROM generate_series(1, 10000) i;
                      CREATE TABLE log USING iceberg AS TABLE twin""")
        db.execute("SELECT coldfront.drain('log')")
        offload(db, bucket)
    stored = sum(bucket_store.objects(bucket).values())
    assert stored > 20_000_000
    empty_caches(keyed_site.pg)

    def downloaded(query):
        before = engine_counter(keyed_site.pg, "store_read_bytes"), len(bucket_store.seen)
        is_equal = db.execute(query.format("log")).fetchall() == db.execute(query.format("twin")).fetchall()
        assert is_equal, query
        return engine_counter(keyed_site.pg, "store_read_bytes") - before[0], len(bucket_store.seen) - before[1]

    with keyed_site.connect() as db:
        db.execute("SELECT count(*) FROM log")
        assert downloaded("SELECT * FROM {} ORDER BY spend DESC LIMIT 2")[0] < stored / 5
        assert downloaded("SELECT * FROM {} WHERE spend = 77")[0] < stored / 10
        size, requests = downloaded("SELECT sum(length(doc)) FROM {} WHERE spend > 77")
        assert size < stored
        assert requests < 30
