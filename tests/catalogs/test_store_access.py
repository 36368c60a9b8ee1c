"""Remote signing, the configuration that a catalog sends with its tables, and object stores that are busy."""

# ruff: noqa: F811

from __future__ import annotations

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from email.utils import formatdate

import pytest
from archive import COLUMNS, content, make
from bare import Bare
from cloud import KEY, KMS_KEY, SECRET, Cloud, Request, Response, Stub, as_json, forward, store_error
from hosted_catalog import Catalog, require
from probe import Running, create, describe, fails, within
from signing_catalog import TOKEN, SigningCatalog
from stack import free_port, wait_until
from test_cloud_services import LARGE, Lake, cloud, lake, server  # noqa: F401

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.lake_path]
SLOW_DOWN = store_error(503, "SlowDown")


def problems(lake: Lake) -> str:
    return "\n".join(row[0] for row in lake.db.execute("SELECT problem FROM coldfront.check('1 minute') WHERE part IN ('lake', 'tables', 'files')"))


@pytest.fixture
def signer(lake: Lake, cloud: Cloud) -> SigningCatalog:
    catalog = lake.attach(SigningCatalog(cloud))
    lake.call("set_storage_secret_vended")
    lake.call("set_catalog_token", TOKEN)
    return catalog


@pytest.mark.slow
def test_all_programs_have_their_requests_signed(lake: Lake, cloud: Cloud, signer: SigningCatalog) -> None:
    db = lake.db
    signer.config |= {"s3.sse.type": "kms", "s3.sse.key": KMS_KEY}
    rows = lake.exercise()
    assert rows == signer.rows("t") and not problems(lake)
    assert db.execute("SELECT coldfront.query('SELECT count(v) AS n FROM ice.public.t')").fetchone() == ({"n": len(rows)},)

    location = signer.tables["public", "t"].location
    before = cloud.keys(location)
    with db.transaction(force_rollback=True):
        db.execute(f"INSERT INTO t {LARGE}")
    wait_until("the upload to be removed", lambda: cloud.keys(location) == before)
    cloud.s3.put_object(Bucket="lake", Key=(orphan := f"{before[0]}.orphan"))
    signer.signs_listings = False
    assert "cannot be listed" in lake.compactor.orphans_now("public.t").stderr
    signer.signs_listings = True
    lake.compactor.orphans_now("public.t")
    assert orphan not in cloud.keys(location)
    assert all(any(part in wanted["uri"] for wanted in signer.signed) for part in ("partNumber=2", "?delete", "list-type"))
    assert not [request for request in cloud.store.seen if request.method == "DELETE" or "Cache-Control" in request.headers]

    name = make(db, "public", "events", [-3, 0], COLUMNS, rows=50)
    before = content(db, name)
    lake.archiver.call("register", "--table", name, "--hot-period", "1 month", "--premake", "1")
    lake.archiver.run(name)
    assert content(db, name) == before and len(signer.rows("events")) == 50
    reads = sum(wanted["method"] == "GET" for wanted in signer.signed)
    assert reads < sum(request.method == "GET" for request in cloud.store.seen) and not cloud.metadata.seen


@pytest.mark.slow
def test_a_catalog_that_names_no_signer_and_lacks_the_former_one(lake: Lake, signer: SigningCatalog) -> None:
    create(lake.db, "public", "t", "id bigint")
    signer.config = {name: value for name, value in signer.config.items() if "signer" not in name}
    sign = signer.sign
    signer.sign = lambda request: sign(request) if "/tables/" in request.path else (404, {}, b"")
    lake.db.execute("INSERT INTO t VALUES (1)")
    assert signer.rows("t") == [(1,)]


@pytest.mark.slow
def test_the_signer_is_where_the_catalog_says(lake: Lake, signer: SigningCatalog) -> None:
    create(lake.db, "public", "t", "id bigint")
    signer.config = {name: value for name, value in signer.config.items() if "sign" not in name}
    signer.fields["remote-signing-config"] = {"properties": {"key": "value"}, "headers": {"X-Signer": ["yes"]}}
    lake.db.execute("INSERT INTO t VALUES (1)")
    assert {(seen.path, seen.headers["X-Signer"]) for seen in signer.seen if "sign" in seen.path} == {("/v1/lake/namespaces/public/tables/t/sign", "yes")}
    assert signer.signed[-1]["properties"] == {"key": "value"}

    separate = lake.stack.enter_context(Stub(signer.sign))
    signer.config["signer.uri"] = separate.url
    lake.db.execute("INSERT INTO t VALUES (2)")
    assert {(seen.path, seen.headers["Authorization"]) for seen in separate.seen} == {("/v1/aws/s3/sign", None)}

    signer.config["signer.uri"] = f"http://127.0.0.1:{free_port()}"
    assert "signed" in fails(lake.db, "INSERT INTO t VALUES (0)", "08001").diag.message_primary
    signer.config["uri"] = signer.config["signer.uri"]
    lake.db.execute("INSERT INTO t VALUES (3)")
    assert signer.rows("t") == [(1,), (2,), (3,)]


def test_a_catalog_that_does_not_sign(lake: Lake, signer: SigningCatalog) -> None:
    db = lake.db
    del signer.config["s3.remote-signing-enabled"]
    db.execute("CREATE TABLE t (id int) USING iceberg")
    assert "neither vends credentials nor signs" in problems(lake)
    db.execute("INSERT INTO t VALUES (1)")
    assert "neither vends credentials nor signs" in str(fails(db, "SELECT coldfront.drain('t')", "28000"))
    signer.config["s3.remote-signing-enabled"] = "true"
    lake.call("set_catalog_properties", {"header.X-Iceberg-Access-Delegation": "remote-signing"})
    lake.call("set_write_path", "public", "t", "lake")
    assert signer.rows("t") == [(1,)] and ["remote-signing"] in [seen.headers.get_all("X-Iceberg-Access-Delegation") for seen in signer.seen]

    signer.knows_locations = False
    assert "NoSuchTableLocationException" in describe(fails(db, "INSERT INTO t VALUES (2)", "42501"))
    found = problems(lake)
    assert "did not sign" in found and "missing" not in found


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("life", ["3599", 3599.5, 2**64 - 1])
def test_tokens_of_the_catalog_and_of_a_table(lake: Lake, cloud: Cloud, life: object) -> None:
    def authenticate(request: Request) -> Response | None:
        if request.path == "/v1/oauth/tokens":
            return as_json({"access_token": "general", "expires_in": life})
        is_commit = request.method == "POST" and request.path.endswith(("/commit", "/tables/t"))
        require(request.headers["Authorization"] == f"Bearer {for_commits if is_commit else 'general'}", 401, "NotAuthorizedException")
        return None

    catalog, for_commits = lake.attach(Catalog(cloud)), "general"
    catalog.authenticate = authenticate
    lake.call("set_storage_secret", KEY, SECRET, cloud.store.url)
    lake.call("set_catalog_secret", KEY, SECRET)
    create(lake.db, "public", "t", "id bigint")
    catalog.config["token"] = for_commits = "of-the-table"
    lake.db.execute("INSERT INTO t VALUES (1)")
    for_commits = "general"
    lake.db.execute("INSERT INTO t VALUES (2)")
    assert catalog.rows("t") == [(1,), (2,)]


@pytest.mark.slow
def test_a_table_inherits_the_configuration_of_its_catalog(lake: Lake, cloud: Cloud) -> None:
    catalog, db = lake.attach(Catalog(cloud)), lake.db
    config = {"defaults": {"s3.sse.type": "kms", "s3.sse.key": KMS_KEY}, "overrides": {"prefix": catalog.prefix, "scan-planning-mode": "server"}}
    catalog.authenticate = lambda request: as_json(config) if request.path == "/v1/config" else None
    catalog.config["scan-planning-mode"] = "client"
    lake.call("set_storage_secret", KEY, SECRET, cloud.store.url)
    db.execute("CREATE TABLE t USING iceberg AS SELECT generate_series(1, 2) AS id")
    lake.call("drain", "t")
    db.execute("DELETE FROM t WHERE id = 1")
    catalog.config.clear()
    lake.call("drain", "t")
    assert catalog.rows("t") == [(2,)] and "server-side scan planning" in problems(lake)
    for query in "TABLE t", "SELECT count(*) FROM t", "SELECT coldfront.query('FROM ice.public.t')":
        assert "server-side scan planning" in str(fails(db, query, "0A000"))
    assert all("SSEKMSKeyId" in cloud.s3.head_object(Bucket="lake", Key=key) for key in cloud.keys(catalog.tables["public", "t"].location))


def faulty_store(lake: Lake, cloud: Cloud, fault: Callable[[Request], Response | None]) -> None:
    store = lake.stack.enter_context(Stub(lambda request: fault(request) or forward(cloud.port, request)))
    lake.embedded()
    lake.call("set_storage_secret", KEY, SECRET, store.url)


@pytest.mark.slow
def test_slow_down_for_20_seconds_fails_nothing(lake: Lake, cloud: Cloud, server: Bare) -> None:
    db, tables, throttled, waiting = lake.db, ["inserted", "drained", "compacted"], [], set()

    def fault(request: Request) -> Response | None:
        waiting.update(found := [table for table in throttled if f"/{table}-" in request.path])
        return SLOW_DOWN if found else None

    faulty_store(lake, cloud, fault)
    for table in tables:
        create(db, "public", table, "id bigint")
        db.execute(f"INSERT INTO {table} VALUES (1); INSERT INTO {table} VALUES (2)")
    lake.call("set_write_path", "public", "drained", "wal")
    with server.connect(dbname=lake.name) as other, ThreadPoolExecutor() as pool:
        throttled += tables
        work = [pool.submit(db.execute, "INSERT INTO inserted VALUES (3)"),
                pool.submit(other.execute, "INSERT INTO public.drained VALUES (3); SELECT coldfront.drain('public.drained')"),
                pool.submit(lake.compactor.compact, "public.compacted", "--min-input-files", "2")]
        wait_until("all three to be throttled", lambda: waiting == set(tables))
        time.sleep(20)
        throttled.clear()
        for future in work:
            future.result()
    totals = "SELECT summary ->> 'total-records', summary ->> 'total-data-files' FROM coldfront.snapshots(%s) WHERE is_current"
    assert [db.execute(totals, [table]).fetchone() for table in tables] == [("3", "3"), ("3", "3"), ("2", "1")]


@pytest.mark.slow
def test_each_request_for_patience_is_obeyed(lake: Lake, cloud: Cloud) -> None:
    times, answers = [], [lambda: (503, {"Retry-After": "1"}, b""), lambda: (429, {"Retry-After": formatdate(time.time() + 2, usegmt=True)}, b""),
                          lambda: store_error(400, "RequestTimeout")]

    def fault(request: Request) -> Response | None:
        if not answers or not request.path.endswith(".parquet"):
            return None
        times.append(time.monotonic())
        return answers.pop(0)()

    faulty_store(lake, cloud, fault)
    create(lake.db, "public", "t", "id bigint")
    lake.db.execute("INSERT INTO t VALUES (1)")
    assert times[1] - times[0] >= 1 and times[2] - times[1] >= 0.9


@pytest.mark.slow
@pytest.mark.parametrize("means", ["timeout", "cancel"])
def test_every_wait_for_a_busy_store_can_be_ended(lake: Lake, cloud: Cloud, server: Bare, means: str) -> None:
    """Each table is throttled from one kind of file on, which also delays the removal of what the statement has written."""
    steps = {"data": (".parquet", "INSERT INTO {} VALUES (3)"), "manifest": (".avro", "INSERT INTO {} VALUES (3)"),
             "metadata": (".json", "INSERT INTO {} VALUES (3)"), "copied": (".parquet", "DELETE FROM {} WHERE id = 1")}
    armed, waiting = {}, set()

    def fault(request: Request) -> Response | None:
        for table, (suffix, _) in armed.copy().items():
            if f"/{table}-".encode() in request.path.encode() + request.body:
                if request.method == "PUT" and request.path.endswith(suffix) and "-deletes" not in request.path:
                    waiting.add(table)
                return SLOW_DOWN if table in waiting else None
        return None

    faulty_store(lake, cloud, fault)
    for table in steps:
        create(lake.db, "public", table, "id bigint")
        lake.db.execute(f"INSERT INTO {table} VALUES (1), (2)")
    lake.call("_set_lake_property", '"ice"."public"."copied"', "write.delete.mode", "copy-on-write")
    armed |= steps
    options = f"-c search_path=public -c statement_timeout={1500 if means == 'timeout' else 0}"
    running = [Running(lake.stack.enter_context(server.connect(dbname=lake.name, options=options)), sql.format(table)) for table, (_, sql) in steps.items()]
    if means == "cancel":
        wait_until("all statements to be throttled", lambda: waiting == set(steps))
        lake.db.execute("SELECT pg_cancel_backend(unnest(%s::int[]))", [[statement.pid for statement in running]])
    with within(5, "ending the statements"):
        for statement in running:
            statement.fails("57014")
    armed.clear()
    for table, statement in zip(steps, running, strict=True):
        statement.connection.execute("SET statement_timeout = 0")
        assert statement.connection.execute(f"DELETE FROM {table}").rowcount == 2
