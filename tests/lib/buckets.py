"""Buckets to which tests offload: MinIO enforces the keys, and a front end counts, delays or fails the requests."""

from __future__ import annotations

import itertools
import json
import os
import re
import shutil
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

import psycopg
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from cloud import KEY, REGION, SECRET, Cloud, Request, Response, Stub, forward, running_cloud, store_error
from stack import PG_HOME, Postgres, StackError
from stepped_clock import DAY_S
from stored import change

READ = ["s3:GetObject", "s3:ListBucket"]
# The key of a database needs no right to delete.
WRITE = [*READ, "s3:PutObject", "s3:AbortMultipartUpload"]
WRITING_METHODS = ("PUT", "POST", "DELETE")
_numbers = itertools.count(1)


class Store(Stub):
    """The address of MinIO for the servers. `fault` may answer a request in its place."""

    def __init__(self, cloud: Cloud, has_other_clocks: bool = False) -> None:
        super().__init__(self._respond)
        self.cloud, self.has_other_clocks = cloud, has_other_clocks
        self.fault: Callable[[Request], Response | None] = lambda _: None
        self.delay_s = 0.0
        # The start and the end of each request.
        self.times: list[tuple[float, float]] = []

    def handle_error(self, *request: object) -> None:
        """A client that is killed leaves its connection in the middle of a request."""
        if not isinstance(sys.exception(), ConnectionError):
            super().handle_error(*request)

    def new_bucket(self, **options: object) -> str:
        name = f"bucket{next(_numbers)}"
        self.cloud.s3.create_bucket(Bucket=name, **options)
        return f"s3://{name}/cold"

    def give_key(self, db: psycopg.Connection, rights: list[str] = WRITE) -> None:
        policy = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": rights, "Resource": ["arn:aws:s3:::*"]}]}
        key = self.cloud.sts.assume_role(RoleArn="arn:xxx:xxx:xxx:xxxx", RoleSessionName="test", Policy=json.dumps(policy), DurationSeconds=DAY_S)
        name, secret, token = (key["Credentials"][field] for field in ("AccessKeyId", "SecretAccessKey", "SessionToken"))
        self.cloud.secret_keys[name] = secret
        db.execute("SELECT coldfront.set_storage_secret_session(%s, %s, %s, %s)", [name, secret, token, self.url])

    def objects(self, bucket: str, below: str = "files") -> dict[str, int]:
        """Returns the sizes of the objects by their URLs, apart from those with which a server has tested the bucket."""
        name, _, prefix = bucket.partition("://")[2].partition("/")
        pages = self.cloud.s3.get_paginator("list_objects_v2").paginate(Bucket=name, Prefix=f"{prefix}/{below}")
        items = [item for page in pages for item in page.get("Contents", []) if not item["Key"].endswith("/probe")]
        return {f"s3://{name}/{item['Key']}": item["Size"] for item in items}

    def writes(self) -> list[Request]:
        return [request for request in self.seen if request.method in WRITING_METHODS]

    @contextmanager
    def failing(self, fault: Callable[[Request], Response | None] = lambda _: store_error(503, "ServiceUnavailable")) -> Iterator[None]:
        former, self.fault = self.fault, fault
        try:
            yield
        finally:
            self.fault = former

    def forward(self, request: Request) -> Response:
        is_signed_again = self.has_other_clocks and "Authorization" in request.headers
        return forward(self.cloud.port, self._signed_now(request) if is_signed_again else request)

    def _respond(self, request: Request) -> Response:
        began = time.monotonic()
        time.sleep(self.delay_s)
        response = self.fault(request) or self.forward(request)
        self.times.append((began, time.monotonic()))
        return response

    def _signed_now(self, request: Request) -> Request:
        """MinIO refuses the signature of a stepped clock, so this signs again with the same key."""
        key = re.search(r"Credential=([^/]+)/", request.headers["Authorization"])[1]
        kept = {name: value for name, value in request.headers.items() if name.lower() not in ("authorization", "host", "x-amz-date")}
        signed = AWSRequest(request.method, self.cloud.url + request.path, kept, request.body, request.query)
        S3SigV4Auth(Credentials(key, self.cloud.secret_keys[key], request.headers["X-Amz-Security-Token"]), "s3", REGION).add_auth(signed)
        return Request(request.method, signed.prepare().url.removeprefix(self.cloud.url), signed.headers, request.body)


@contextmanager
def running_store(directory: Path, has_other_clocks: bool = False) -> Iterator[Store]:
    """The servers that start meanwhile find every credential provider on loopback."""
    with running_cloud(directory) as cloud, Store(cloud, has_other_clocks) as store, patch.dict(os.environ, cloud.environment()):
        yield store


def rounds(times: list[tuple[float, float]]) -> int:
    """Returns the length of the longest chain of requests of which each began after the one before it had ended."""
    count, last_end = 0, 0.0
    for began, ended in sorted(times, key=lambda span: span[1]):
        if began >= last_end:
            count, last_end = count + 1, ended
    return count


def bucket_and_key(url: str) -> dict[str, str]:
    return dict(zip(("Bucket", "Key"), url.partition("://")[2].split("/", 1), strict=True))


def offload(db: psycopg.Connection, bucket: str | None, table: str | None = None, more: str = "", min_size: str = "8 kB") -> list[str]:
    """Returns the messages of the call."""
    return messages_of(db, f"CALL coldfront.offload(%s, %s, min_size => %s{more and ', ' + more})", [bucket, table, min_size])


def messages_of(db: psycopg.Connection, statement: str, parameters: list) -> list[str]:
    messages: list[str] = []

    def note(notice: psycopg.errors.Diagnostic) -> None:
        messages.append(notice.message_primary)

    db.add_notice_handler(note)
    try:
        db.execute(statement, parameters)
    finally:
        db.remove_notice_handler(note)
    return messages


def expire_bucket(
    server: Postgres, *options: object, check: bool = True, has_key: bool = True, at_once: bool = True, **user: int
) -> subprocess.CompletedProcess:
    """Runs the command with a key that may delete. A backup job does not pass `at_once`, so its dates need a later run."""
    dsn = f"postgres://{server.user}@127.0.0.1:{server.port}/{server.dbname}"
    account = server.run_as() | user
    account["env"] = {name: value for name, value in account["env"].items() if not name.startswith("AWS_")}
    account["env"] |= {"AWS_ACCESS_KEY_ID": KEY, "AWS_SECRET_ACCESS_KEY": SECRET} if has_key else {}
    command = [PG_HOME / "bin/coldfront-compactor", "--dsn", dsn, "expire-bucket", *map(str, options), *["--at-once"] * at_once]
    done = subprocess.run(command, capture_output=True, text=True, cwd="/", timeout=300, **account)
    if check and done.returncode != 0:
        raise StackError(f"expire-bucket failed: {done.stdout}{done.stderr}")
    return done


def stub_files(server: Postgres) -> dict[Path, str]:
    """Returns the URL in each stub file of a server."""
    return {path: json.loads(path.read_text())["url"] for path in (server.data / "coldfront/warehouse").rglob("*.stub")}


def large_files(server: Postgres, least: int = 8192) -> list[Path]:
    return [path for path in (server.data / "coldfront/warehouse").rglob("*.parquet") if path.stat().st_size >= least]


def empty_caches(server: Postgres) -> None:
    """Restarts a server without the copies that its engine has made of objects."""
    server.stop()
    shutil.rmtree(server.data / "coldfront/pgsql_tmp/cache", ignore_errors=True)
    server.start()


def create_events(db: psycopg.Connection, name: str, rows: int = 6000, days: int = 360, tier: bool = True) -> None:
    """Creates a table whose rows are spread over the past days, and its heap twin. All but the last 30 days become cold."""
    db.execute(f"CREATE TABLE {name} (id int PRIMARY KEY, ts timestamptz NOT NULL, n int, v text); CREATE TABLE {name}_was (LIKE {name} INCLUDING ALL)")
    db.execute(f"""INSERT INTO {name}_was SELECT i, now() - make_interval(secs => ({rows} - i) * {days * DAY_S}.0 / {rows}), i % 97, md5(i::text)
                     FROM generate_series(1, {rows}) AS i""")
    db.execute(f"INSERT INTO {name} TABLE {name}_was")
    if tier:
        db.execute(f"CALL coldfront.tier_table('{name}', 'ts', '30 days')")
        db.execute("CALL coldfront.archive_now(%s)", [name])


def create_files(db: psycopg.Connection, name: str, files: int = 3, rows: int = 2000) -> None:
    """Creates an Iceberg table with several data files and a delete file, and its heap twin."""
    db.execute(f"CREATE TABLE {name} (id int PRIMARY KEY, n int, v text) USING iceberg; CREATE TABLE {name}_was (LIKE {name} INCLUDING ALL)")
    for at in range(files):
        add_file(db, name, at * rows, rows)
    change(db, name, "DELETE FROM {} WHERE id % 501 = 0")
    db.execute("SELECT coldfront.drain(%s)", [name])


def add_file(db: psycopg.Connection, name: str, after: int, rows: int = 2000) -> None:
    change(db, name, f"INSERT INTO {{}} SELECT i, i % 97, md5(i::text) FROM generate_series({after + 1}, {after + rows}) AS i")
    db.execute("SELECT coldfront.drain(%s)", [name])
