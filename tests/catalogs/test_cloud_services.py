"""Temporary credentials, machine identities, hosted catalogs, proxies, private CAs and encryption, all on loopback."""

from __future__ import annotations

import os
import shutil
import subprocess
import uuid
from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest
from archive import COLUMNS, Archiver, content, make
from azurite import ACCOUNT
from azurite import KEY as AZURE_KEY
from bare import INSTALL, Bare
from cloud import BEHIND_PROXY, KEY, KMS_KEY, MINIO, REGION, SECRET, WORKLOAD_TOKEN, Cloud, Stub, forward, proxy, running_cloud, store_error
from compact import Compactor
from conftest import SCRATCH
from hosted_catalog import BigLake, Catalog, Glue, Polaris, S3Tables
from probe import create, describe, fails
from psycopg.types.json import Jsonb
from stack import PG_HOME, wait_until
from test_azure import azure  # noqa: F401
from tls import tls_endpoint

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.lake_path]
# About 20 MB that do not compress, so that the file is uploaded in several parts.
LARGE = "SELECT i, (SELECT string_agg(encode(sha512((i * 100 + j)::text::bytea), 'base64'), '') FROM generate_series(1, 60) j) FROM generate_series(1, 5000) i"


@pytest.fixture(scope="module")
def cloud(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cloud]:
    if not MINIO.exists():
        pytest.skip("MinIO is not installed: ops/dev/test-tools.sh")
    directory = tmp_path_factory.mktemp("minio")
    with pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith(("AWS_", "AZURE_", "GOOGLE_")) or name.lower().endswith("_proxy")]:
            patch.delenv(name)
        patch.setenv("HOME", str(directory))
        patch.setenv("AWS_EC2_METADATA_DISABLED", "true")  # For the clients in this process.
        with running_cloud(directory) as cloud:
            for name, value in cloud.environment().items():
                patch.setenv(name, value)
            yield cloud


@pytest.fixture(scope="module")
def server(cloud: Cloud) -> Iterator[Bare]:
    with Bare(SCRATCH / f"cloud-{os.getpid()}", log_statement="all") as bare:
        yield bare
        log = bare.pg.log.read_text()
        assert not [secret for secret in [*cloud.issued, *cloud.secret_keys.values()] if secret in log]


class Lake:
    """A new database, with the programs that work on it."""

    def __init__(self, server: Bare, directory: Path, stack: ExitStack) -> None:
        self.name, self.stack = f"lake{uuid.uuid4().hex[:8]}", stack
        admin = stack.enter_context(server.connect())
        admin.execute(f"CREATE DATABASE {self.name}")
        stack.callback(admin.execute, f"DROP DATABASE {self.name} WITH (FORCE)")
        self.db = stack.enter_context(server.connect(dbname=self.name))
        self.db.execute(f"{INSTALL}; SET search_path = public")
        self.archiver, self.compactor = Archiver(server, directory), Compactor(server, directory)
        self.archiver.dsn = self.compactor.dsn = f"{self.archiver.dsn.rpartition('/')[0]}/{self.name}"

    def set(self, name: str, value: str) -> None:
        self.db.execute(f"ALTER DATABASE {self.name} SET coldfront.{name} = '{value}'; SET coldfront.{name} = '{value}'")

    def call(self, function: str, *arguments: object) -> None:
        values = [Jsonb(value) if isinstance(value, dict) else value for value in arguments]
        self.db.execute(f"SELECT coldfront.{function}({', '.join(['%s'] * len(values))})", values)

    def embedded(self, root: str = "s3://lake") -> str:
        self.set("warehouse", f"{root}/{self.name}")
        return f"{root}/{self.name}"

    def attach(self, catalog: Catalog) -> Catalog:
        self.set("lakekeeper_endpoint", catalog.url)
        self.set("warehouse", catalog.warehouse)
        return self.stack.enter_context(catalog)

    def findings(self) -> list[tuple]:
        return self.db.execute("SELECT severity, problem, remedy FROM coldfront.check('1 minute') WHERE part = 'lake'").fetchall()

    def exercise(self, cloud: Cloud | None = None) -> list[tuple]:
        """Changes the table t and a heap alike, and returns their rows. The cloud's credentials expire during each step."""
        create(self.db, "public", "t", "id bigint, v text")
        self.db.execute("CREATE TABLE heap (id bigint, v text)")
        insert = "INSERT INTO {} SELECT i, 'v' || i FROM generate_series(1, 50) i"
        for statement in [insert, "UPDATE {} SET v = 'new' WHERE id < 9", "DELETE FROM {} WHERE id > 40", None]:
            if cloud:
                cloud.expire_at = ["PUT"]
            if statement:
                self.db.execute(f"{statement.format('t')}; {statement.format('heap')}")
            else:
                self.compactor.compact("public.t")
            assert not (cloud and cloud.expire_at)
        rows = self.db.execute("TABLE heap ORDER BY id").fetchall()
        assert self.db.execute("TABLE t ORDER BY id").fetchall() == rows
        return rows


@pytest.fixture
def lake(server: Bare, cloud: Cloud, tmp_path: Path) -> Iterator[Lake]:
    cloud.reset()
    with ExitStack() as stack:
        yield Lake(server, tmp_path, stack)


@pytest.fixture
def token_file(tmp_path: Path) -> str:
    (tmp_path / "token").write_text(WORKLOAD_TOKEN)
    return str(tmp_path / "token")


@pytest.mark.slow
def test_a_session_token_works_until_it_expires_and_can_be_replaced(lake: Lake, cloud: Cloud) -> None:
    def rotate() -> str:
        key = cloud.temporary_key()
        lake.call("set_storage_secret_session", key["AccessKeyId"], key["SecretAccessKey"], key["Token"], cloud.store.url)
        return key["Token"]

    lake.embedded()
    token = rotate()
    rows = lake.exercise()
    assert [finding[0] for finding in lake.findings()] == ["warning"]
    cloud.valid.clear()
    error = describe(fails(lake.db, "INSERT INTO t VALUES (0, '')", "28000"))
    assert "ExpiredToken" in error and token not in error
    assert any("ExpiredToken" in problem for _, problem, _ in lake.findings())
    rotate()
    assert lake.db.execute("DELETE FROM t").rowcount == len(rows)
    assert not cloud.metadata.seen


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["vended", "identity"])
def test_a_statement_and_an_archive_pass_outlive_three_credentials(lake: Lake, cloud: Cloud, kind: str) -> None:
    catalog, db = lake.attach(Catalog(cloud)), lake.db
    lake.call(f"set_storage_secret_{kind}", *(["aws", REGION, None, cloud.store.url] if kind == "identity" else []))
    create(db, "public", "t", "id bigint, v text")
    cloud.expire_at = ["?uploads", "partNumber=2", ".avro"]
    db.execute(f"INSERT INTO t {LARGE}")
    assert not cloud.expire_at and catalog.rows("t") == db.execute(LARGE).fetchall()

    name = make(db, "public", "events", [-3, -2, 0], COLUMNS, rows=50)
    before = content(db, name)
    lake.archiver.call("register", "--table", name, "--hot-period", "1 month", "--premake", "1")
    cloud.expire_at = [".parquet", ".avro", ".parquet"]
    lake.archiver.run(name)
    assert not cloud.expire_at
    assert content(db, name) == before
    cloud.expire_at = ["GET"]
    lake.compactor.compact("public.events")
    assert not cloud.expire_at

    # The transaction outlives its credentials, which differ between the two tables if they are vended.
    db.execute("CREATE TABLE w (id bigint) USING iceberg; INSERT INTO w VALUES (1)")
    with db.transaction():
        db.execute("INSERT INTO t VALUES (0, '')")
        db.execute(f"DELETE FROM {name}")
        cloud.valid.clear()
    lake.call("drain", "w")
    assert catalog.rows("w") == [(1,)] and catalog.rows("events") == []


@pytest.mark.slow
def test_vended_credentials_expire_while_a_table_is_created(lake: Lake, cloud: Cloud) -> None:
    catalog = lake.attach(Catalog(cloud))
    lake.call("set_storage_secret_vended")
    create(lake.db, "public", "first", "id bigint")
    with lake.db.transaction():
        create(lake.db, "public", "t", "id bigint")
        cloud.expire_at = [".parquet", ".avro"]
        lake.db.execute("INSERT INTO t VALUES (1)")
    assert not cloud.expire_at and catalog.rows("t") == [(1,)]


@pytest.mark.slow
@pytest.mark.parametrize("provider, root", [("aws", "s3://lake"), ("gcp", "gs://lake")])
def test_a_machine_identity_gives_access_to_the_store(lake: Lake, cloud: Cloud, provider: str, root: str) -> None:
    location = lake.embedded(root)
    lake.call("set_storage_secret_identity", provider, REGION, None, cloud.store.url)
    cloud.has_identity = False
    [(_, problem, remedy)] = lake.findings()
    assert "machine identity" in problem and "Assign an identity" in remedy
    cloud.has_identity = True
    assert lake.findings() == []
    lake.exercise(cloud)
    lake.call("drop_iceberg_table", "public", "t", True)
    wait_until("the files to be removed", lambda: not cloud.keys(location))


@pytest.mark.slow
def test_the_environment_is_used_only_on_request(lake: Lake, cloud: Cloud, token_file: str) -> None:
    lake.embedded()
    lake.call("set_storage_secret", KEY, SECRET, cloud.store.url)
    create(lake.db, "public", "t", "id bigint")
    web = {"AWS_WEB_IDENTITY_TOKEN_FILE": token_file, "AWS_ROLE_ARN": "arn:aws:iam::1:role/r"}
    pod = {"AWS_CONTAINER_CREDENTIALS_FULL_URI": cloud.metadata.url + "/pod", "AWS_CONTAINER_AUTHORIZATION_TOKEN_FILE": token_file}
    lake.compactor.compact("public.t", AWS_SESSION_TOKEN="stale", **web)
    assert not cloud.metadata.seen
    lake.call("set_storage_secret_identity", "aws", REGION, None, cloud.store.url)
    for env, path in [(web, "/"), (pod, "/pod")]:
        lake.compactor.compact("public.t", **env)
        assert path in [request.path for request in cloud.metadata.seen]


@pytest.mark.slow
@pytest.mark.parametrize("service", [Glue, S3Tables])
def test_aws_catalogs_accept_signed_requests(lake: Lake, cloud: Cloud, service: type) -> None:
    catalog, db = lake.attach(service(cloud)), lake.db
    lake.call("set_storage_secret_identity", "aws", REGION, None, cloud.store.url)
    lake.call("set_catalog_secret_aws", KEY, "wrong")
    assert "rest.signing-region" in lake.findings()[0][2]
    properties = {"rest.signing-name": service.service, "rest.signing-region": REGION}
    lake.call("set_catalog_properties", properties)
    assert "set_catalog_secret_aws" in lake.findings()[0][2]
    lake.call("set_catalog_secret_aws", KEY, SECRET)
    assert lake.findings() == []
    if service is Glue:
        db.execute("DELETE FROM coldfront.storage_secret WHERE purpose = 'catalog'")
        lake.call("set_catalog_properties", {**properties, "rest.sigv4-enabled": True, "default-base-location": "s3://lake/glue/"})
    else:
        lake.call("set_catalog_secret_identity", "aws")
    assert lake.exercise(cloud) == catalog.rows("t")

    for rollback in (True, False):
        with db.transaction(force_rollback=rollback):
            create(db, "public", "p", "id bigint, v text", ["v"])
            db.execute("INSERT INTO p VALUES (1, 'a'), (2, 'b')")
        wait_until("the creation to be settled", lambda gone=rollback: (("public", "p") in catalog.tables) != gone)
    assert catalog.rows("p") == [(1, "a"), (2, "b")] and len(catalog.tables["public", "p"].spec().fields) == 1
    db.execute("INSERT INTO t VALUES (0, ''); INSERT INTO p VALUES (0, '')")
    assert catalog.rows("t")[0] == catalog.rows("p")[0] == (0, "")
    lake.compactor.expire_all("public.t")
    lake.compactor.orphans_now("public.t")
    rows = catalog.rows("t")
    lake.call("drop_iceberg_table", "public", "t", False)
    lake.call("_finish_drops")
    assert (("public", "t") in catalog.tables) == (service is Glue)
    create(db, "public", "t", "other bigint")
    lake.call("undrop_table", "public", "t", "former")
    assert sorted(db.execute("TABLE former")) == sorted(rows)
    for table in "t", "former":
        lake.call("drop_iceberg_table", "public", table, True)
    assert list(catalog.tables) == [("public", "p")]


@pytest.mark.slow
def test_polaris_works_with_a_realm_and_a_scope(lake: Lake, cloud: Cloud) -> None:
    catalog = lake.attach(Polaris(cloud))
    lake.call("set_storage_secret_vended")
    lake.call("set_catalog_properties", {"header.Polaris-Realm": "realm"})
    lake.call("set_catalog_secret", KEY, SECRET)
    assert "scope =>" in lake.findings()[0][2]
    lake.call("set_catalog_secret", KEY, SECRET, None, "PRINCIPAL_ROLE:ALL")
    assert lake.exercise(cloud) == catalog.rows("t")
    with lake.db.transaction():
        lake.call("query", "SELECT count(v) FROM ice.public.t")
        assert lake.db.execute("SELECT r ->> 'type' FROM coldfront.query('SELECT type FROM duckdb_secrets()') r").fetchall() == [("iceberg",)]
    lake.call("drop_iceberg_table", "public", "t", True)
    assert not catalog.tables


@pytest.mark.slow
def test_biglake_works_with_a_quota_project(lake: Lake, cloud: Cloud) -> None:
    lake.attach(BigLake(cloud))
    lake.call("set_storage_secret_vended", "gcs")
    lake.call("set_catalog_secret_identity", "gcp")
    assert "quota project" in lake.findings()[0][1]
    lake.call("set_catalog_properties", {"header.x-goog-user-project": "project"})
    lake.exercise(cloud)


@pytest.mark.slow
@pytest.mark.parametrize("origin", ["database", "catalog"])
def test_every_object_is_encrypted(lake: Lake, cloud: Cloud, origin: str) -> None:
    properties, location = {"s3.sse.type": "kms", "s3.sse.key": KMS_KEY}, lake.embedded()
    if origin == "catalog":
        catalog = lake.attach(Catalog(cloud))
        catalog.config, catalog.root = properties, location
    else:
        lake.call("set_catalog_properties", properties)
    lake.call("set_storage_secret", KEY, SECRET, cloud.store.url)
    lake.exercise()
    lake.db.execute(f"INSERT INTO t {LARGE}")
    assert {cloud.s3.head_object(Bucket="lake", Key=key).get("SSEKMSKeyId") for key in cloud.keys(location)} == {f"arn:aws:kms:{KMS_KEY}"}


@pytest.mark.slow
def test_keys_are_literal_and_are_deleted_singly_if_necessary(lake: Lake, cloud: Cloud) -> None:
    catalog = lake.attach(Catalog(cloud))
    catalog.root, cloud.has_bulk_delete = f"s3a://lake/{lake.name}/a b+c%20d%/日本=&", False
    lake.call("set_storage_secret", KEY, SECRET, cloud.store.url)
    rows = lake.exercise()
    before = cloud.keys(catalog.root)
    assert before and before == cloud.keys(f"s3://lake/{lake.name}")
    lake.compactor.expire_all("public.t")
    lake.compactor.orphans_now("public.t")
    assert set(cloud.keys(catalog.root)) < set(before) and catalog.rows("t") == rows


def test_a_key_with_two_slashes_is_requested_as_it_is(lake: Lake) -> None:
    """MinIO refuses such keys, so a stub stands in for S3."""
    store = lake.stack.enter_context(Stub(lambda _: store_error(404, "NoSuchKey")))
    location = lake.embedded()
    lake.call("set_storage_secret", KEY, SECRET, store.url)
    fails(lake.db, "SELECT coldfront.query(%s)", "58030", params=[f"SELECT * FROM read_parquet('{location}//data/f.parquet')"])
    assert f"/lake/{lake.name}//data/f.parquet" in [request.path for request in store.seen]


@pytest.mark.slow
def test_a_proxy_and_a_private_ca(cloud: Cloud, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    cloud.reset()
    certificates = SCRATCH / f"cloud-certificates-{os.getpid()}"
    with ExitStack() as stack:
        catalog, relay = stack.enter_context(Catalog(cloud)), stack.enter_context(Stub(proxy))
        both = stack.enter_context(Stub(lambda request: forward(catalog.server_port if request.path.startswith("/v1/") else cloud.port, request)))
        trusted, untrusted = (stack.enter_context(tls_endpoint(both.server_port, directory)) for directory in (certificates, tmp_path))
        stack.callback(shutil.rmtree, certificates)
        for name, value in {"HTTP_PROXY": relay.url, "http_proxy": relay.url, "HTTPS_PROXY": relay.url, "SSL_CERT_FILE": str(certificates / "ca.pem")}.items():
            monkeypatch.setenv(name, value)
        lake = Lake(stack.enter_context(Bare(SCRATCH / f"cloud-proxy-{os.getpid()}")), tmp_path, stack)
        lake.set("warehouse", catalog.warehouse)
        good, bad, plain = f"https://{BEHIND_PROXY}:{trusted}", f"https://{BEHIND_PROXY}:{untrusted}", f"http://{BEHIND_PROXY}:{both.server_port}"
        for catalog_url, store_url in [(bad, plain), (plain, bad), (good, good)]:
            lake.set("lakekeeper_endpoint", catalog_url)
            lake.call("set_storage_secret_identity", "aws", REGION, None, store_url)
            assert ["update-ca-certificates" in remedy for _, _, remedy in lake.findings()] == [True] * (catalog_url != good)
        lake.exercise()
        assert all(BEHIND_PROXY in request.target for request in relay.seen)


@pytest.mark.slow
def test_invalid_settings_are_refused_and_valid_ones_stay_private(lake: Lake) -> None:
    db = lake.db
    for properties in [[], {"s3.endpoint": "x"}, {"header.a b": "x"}, {"header.Host": "x"}, {"header.a": f"{SECRET}\n"}, {"header.a": None},
                       {"rest.sigv4-enabled": "yes"}, {"s3.sse.key": SECRET}, {"s3.sse.type": "custom"}, {"default-base-location": "x"}]:
        assert SECRET not in describe(fails(db, "SELECT coldfront.set_catalog_properties(%s)", "22023", params=[Jsonb(properties)]))
    for arguments in ["NULL", "'other'", "'azure'", "'aws', NULL", "'aws', 'a/b'", "'gcp', account => 'a'"]:
        fails(db, f"SELECT coldfront.set_storage_secret_identity({arguments})", "22023")
    db.execute("SET ROLE coldfront_admin")
    for function in ("set_storage_secret_identity", "set_catalog_secret_identity"):
        fails(db, f"SELECT coldfront.{function}('aws')", "42501")
    lake.call("set_catalog_properties", {"header.x-api-key": SECRET})
    db.execute("RESET ROLE")
    dump = subprocess.check_output([PG_HOME / "bin/pg_dump", lake.archiver.dsn], text=True, env={"LD_LIBRARY_PATH": str(PG_HOME / "lib")})
    assert "coldfront" in dump and SECRET not in dump


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["identity", "vended"])
def test_azure_tokens_give_access_to_the_store(lake: Lake, cloud: Cloud, request: pytest.FixtureRequest, token_file: str, kind: str) -> None:
    azurite, host = request.getfixturevalue("azure"), f"{ACCOUNT}.dfs.core.windows.net"
    endpoint = f"{lake.stack.enter_context(cloud.azure_store(azurite.port, ACCOUNT, AZURE_KEY)).url}/{ACCOUNT}"
    location = lake.embedded(f"abfss://{azurite.container}@{host}")
    if kind == "vended":
        catalog = lake.attach(Catalog(cloud))
        catalog.root = location
        catalog.credentials = lambda _: {f"adls.sas-token.{host}": f"sv=1&sig={cloud.token()}", f"adls.connection-string.{host}": endpoint}
        lake.call("set_storage_secret_vended", "azure")
        lake.exercise(cloud)
        return
    lake.call("set_storage_secret_azure", f"AccountName={ACCOUNT};BlobEndpoint={endpoint}")
    assert lake.findings() and not cloud.metadata.seen
    lake.call("set_storage_secret_identity", "azure", REGION, ACCOUNT, endpoint)
    assert lake.findings() == []
    lake.exercise(cloud)
    lake.compactor.compact("public.t", AZURE_CLIENT_ID="c", AZURE_TENANT_ID="tenant", AZURE_FEDERATED_TOKEN_FILE=token_file)
    assert "/tenant/oauth2/v2.0/token" in [seen.path for seen in cloud.metadata.seen]
    lake.call("drop_iceberg_table", "public", "t", True)
    wait_until("the files to be removed", lambda: not [name for name in azurite.names() if lake.name in name])
