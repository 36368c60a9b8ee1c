"""Ways of reaching a lake that worked in release 0.2.0, where DuckDB did the I/O. All endpoints are on loopback."""

from __future__ import annotations

import os
from urllib.parse import urlsplit

import psycopg
import pytest
from cloud import BEHIND_PROXY, Request, Response, Stub, forward
from probe import create, fails

pytestmark = pytest.mark.coldfront
RAW = "SELECT coldfront.raw_query(%s)"


def restart(stack, monkeypatch, **variables: str):
    """Returns a connection to a server that has only these cloud and proxy variables."""
    for name in [name for name in os.environ if name.startswith("AWS_") or name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    for name, value in variables.items():
        monkeypatch.setenv(name, value)
    stack.pg.stop()
    stack.pg.start()
    db = stack.connect()
    stack.give_secrets(db)
    return db


def csv_object(request: Request) -> Response:
    headers = {"ETag": '"1"', "Last-Modified": "Wed, 21 Oct 2015 07:28:00 GMT", "Content-Range": "bytes 0-3/4"}
    return 206 if request.headers["Range"] else 200, headers, b"a\n1\n"


def read_csv(db, url: str) -> list:
    return db.execute("SELECT * FROM coldfront.query(%s)", [f"FROM read_csv('{url}')"]).fetchall()


@pytest.mark.slow
def test_prepared_raw_statements_change_the_lake(own_stack):
    with own_stack.connect() as db:
        create(db, "public", "p", "id integer")
        db.execute(RAW, ['PREPARE "Add" AS INSERT INTO ice.public.p VALUES ($1) -- a comment'])
        db.execute(RAW, ["EXECUTE add(1)"])
        fails(db, RAW, "42P01", params=["PREPARE add AS INSERT INTO ice.public.missing VALUES ($1)"])
        with db.transaction():
            db.execute(RAW, ["EXECUTE add(2); EXECUTE add(3)"])
            with db.transaction(force_rollback=True):
                db.execute(RAW, ["EXECUTE add(4)"])
            db.execute(RAW, ["PREPARE remove AS DELETE FROM ice.public.p WHERE id = $1; EXECUTE remove(2)"])
        db.execute(RAW, ["DEALLOCATE PREPARE add"])
        with pytest.raises(Exception, match="does not exist"):
            db.execute(RAW, ["EXECUTE add(5)"])
        assert db.execute("TABLE p ORDER BY id").fetchall() == [(1,), (3,)]


def test_a_secret_of_raw_sql_applies_outside_of_tables(own_stack):
    with Stub(csv_object) as store, own_stack.connect() as db:
        create(db, "public", "s", "id integer")
        options = f"KEY_ID 'mine', SECRET 's', ENDPOINT '127.0.0.1:{store.server_port}', URL_STYLE 'path', USE_SSL false"
        db.execute(RAW, [f"CREATE SECRET mine (TYPE s3, {options})"])
        db.execute(RAW, ["INSERT INTO ice.public.s FROM read_csv('s3://other/a.csv')"])
        assert db.execute("TABLE s").fetchall() == [(1,)]
        assert {(request.path, "=mine/" in request.headers["Authorization"]) for request in store.seen} == {("/other/a.csv", True)}
        db.execute(RAW, ["DROP SECRET mine"])


def test_an_azure_connection_string_without_a_key_is_anonymous(own_stack):
    with Stub(csv_object) as store, own_stack.connect() as db:
        db.execute("SELECT coldfront.set_storage_secret_azure(%s)", [f"AccountName=a;BlobEndpoint={store.url}/a"])
        assert read_csv(db, "az://public/a.csv") == [({"a": 1},)]
        assert not any(request.headers["Authorization"] for request in store.seen)
        own_stack.give_secrets(db)


def test_a_static_key_in_the_environment(own_stack, monkeypatch):
    weed = own_stack.weed
    key = {"AWS_ACCESS_KEY_ID": weed.access_key, "AWS_SECRET_ACCESS_KEY": weed.secret_key, "AWS_REGION": weed.region}
    with restart(own_stack, monkeypatch, **key, DUCKDB_S3_ENDPOINT=urlsplit(weed.s3_endpoint).netloc, DUCKDB_S3_USE_SSL="false") as db:
        db.execute("DELETE FROM coldfront.storage_secret WHERE purpose = 'storage'")
        create(db, "public", "k", "id integer")
        db.execute("INSERT INTO k VALUES (1)")
        assert db.execute("TABLE k").fetchall() == [(1,)]


def test_only_no_proxy_avoids_a_proxy_that_cannot_reach_the_catalog(own_stack, monkeypatch):
    class Catalog(Stub):
        def server_bind(self) -> None:
            self.server_address = (BEHIND_PROXY, 0)
            super().server_bind()

    port = own_stack.weed.ports["iceberg"]
    with Stub(lambda _: (403, {}, b"")) as proxy, Catalog(lambda request: forward(port, request)) as catalog:
        choose_catalog = f"SET coldfront.catalog_url = 'http://{BEHIND_PROXY}:{catalog.server_port}'"
        with restart(own_stack, monkeypatch, http_proxy=proxy.url) as db:
            db.execute(choose_catalog)
            with pytest.raises(psycopg.Error, match="catalog"):
                create(db, "public", "c", "id integer")
        assert proxy.seen and not catalog.seen
        with restart(own_stack, monkeypatch, http_proxy=proxy.url, no_proxy=BEHIND_PROXY) as db:
            db.execute(choose_catalog)
            create(db, "public", "c", "id integer")
            db.execute("INSERT INTO c VALUES (1)")
            assert db.execute("TABLE c").fetchall() == [(1,)]
        assert catalog.seen
