"""A cloud on loopback: MinIO behind a front end that expires credentials, the metadata services, and an HTTP proxy."""

from __future__ import annotations

import base64
import hmac
import http.client
import json
import secrets
import select
import socket
import subprocess
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from email.message import Message
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import parse_qsl, urlencode, urlsplit

import boto3
from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.config import Config
from botocore.credentials import Credentials
from stack import LOCAL, free_port, wait_until

MINIO = LOCAL / "minio/bin/minio"
KEY, SECRET, REGION, KMS_KEY = "cloud-key", "cloud-secret", "us-east-1", "lake-key"
# The content of the file with which a container proves its identity.
WORKLOAD_TOKEN = "workload-token"
# Nothing listens on this loopback address; only the proxy can resolve it, to 127.0.0.1.
BEHIND_PROXY = "127.0.0.2"
Response = tuple[int, dict[str, str], bytes]


@dataclass
class Request:
    method: str
    target: str
    headers: Message
    body: bytes

    @property
    def path(self) -> str:
        return urlsplit(self.target).path

    @property
    def query(self) -> dict[str, str]:
        return dict(parse_qsl(urlsplit(self.target).query, keep_blank_values=True))


def as_json(value: object, status: int = 200) -> Response:
    return status, {"Content-Type": "application/json"}, json.dumps(value).encode()


def store_error(status: int, code: str, token: str = "") -> Response:
    return status, {}, f"<Error><Code>{code}</Code><Message>Refused.</Message><Token-0>{token}</Token-0></Error>".encode()


def forward(port: int, request: Request) -> Response:
    connection = http.client.HTTPConnection("127.0.0.1", port)
    try:
        connection.request(request.method, request.target, request.body, dict(request.headers))
        response = connection.getresponse()
        headers = {name.title(): value for name, value in response.getheaders() if name.lower() not in ("transfer-encoding", "connection")}
        return response.status, headers, response.read()
    finally:
        connection.close()


class Handler(BaseHTTPRequestHandler):
    protocol_version, disable_nagle_algorithm = "HTTP/1.1", True

    def serve(self) -> None:
        request = Request(self.command, self.path, self.headers, self.rfile.read(int(self.headers.get("Content-Length", 0))))
        self.server.seen.append(Request(self.command, self.path, self.headers, b""))
        status, headers, body = self.server.respond(request)
        self.send_response_only(status)
        for name, value in {"Content-Length": str(len(body)), **headers}.items():
            self.send_header(name, value)
        self.end_headers()
        if self.command == "CONNECT" and status == 200:
            self.tunnel(int(self.path.rpartition(":")[2]))
        elif self.command != "HEAD":
            self.wfile.write(body)

    def tunnel(self, port: int) -> None:
        self.close_connection = True
        with suppress(OSError), socket.create_connection(("127.0.0.1", port)) as server:
            while data := (source := select.select([self.connection, server], [], [])[0][0]).recv(65536):
                (self.connection if source is server else server).sendall(data)

    do_GET = do_HEAD = do_PUT = do_POST = do_DELETE = do_CONNECT = serve


class Stub(ThreadingHTTPServer):
    """An HTTP server that records its requests and passes them to a function."""

    request_queue_size = 128

    def __init__(self, respond: Callable[[Request], Response]) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.respond, self.seen, self.url = respond, [], f"http://127.0.0.1:{self.server_port}"
        threading.Thread(target=self.serve_forever, args=[0.02], daemon=True).start()

    def __exit__(self, *_: object) -> None:
        self.shutdown()
        self.server_close()


def proxy(request: Request) -> Response:
    url = urlsplit("//" + request.target if request.method == "CONNECT" else request.target)
    if url.hostname != BEHIND_PROXY:
        return 403, {}, b""
    request.target = request.target.removeprefix(f"http://{url.netloc}")
    return (200, {}, b"") if request.method == "CONNECT" else forward(url.port, request)


def provider_variables(stub: Stub) -> dict[str, str]:
    """Directs every credential provider to the stub."""
    urls = ["AWS_EC2_METADATA_SERVICE_ENDPOINT", "AWS_ENDPOINT_URL_STS", "AZURE_AUTHORITY_HOST"]
    hosts = dict.fromkeys(["GCE_METADATA_HOST", "GCE_METADATA_IP"], f"127.0.0.1:{stub.server_port}")
    return {**dict.fromkeys(urls, stub.url), **hosts, "IDENTITY_ENDPOINT": stub.url + "/msi"}


class Cloud:
    """Issues temporary credentials, and checks them in front of the stores."""

    def __init__(self, port: int) -> None:
        self.port, self.url = port, f"http://127.0.0.1:{port}"
        session = boto3.Session(KEY, SECRET, region_name=REGION)
        self.s3, self.sts = (session.client(name, endpoint_url=self.url, config=Config(proxies={})) for name in ("s3", "sts"))
        self.secret_keys, self.issued, self.valid = {KEY: SECRET}, set(), set()
        self.store, self.metadata = Stub(self._store), Stub(self._metadata)
        self.lock = threading.Lock()
        self.reset()

    def reset(self) -> None:
        self.store.seen.clear()
        self.metadata.seen.clear()
        self.has_identity, self.has_bulk_delete = True, True
        # All credentials expire just before a request that contains the first of these strings, which is then removed.
        self.expire_at: list[str] = []

    def _issue(self, token: str) -> str:
        self.issued.add(token)
        self.valid.add(token)
        return token

    def token(self) -> str:
        return self._issue(secrets.token_hex(16))

    def temporary_key(self, location: str = "s3://") -> dict[str, str]:
        """Returns a key that MinIO restricts to the objects below the location."""
        prefix = location.removeprefix("s3://")
        resources = [f"arn:aws:s3:::{prefix}*", f"arn:aws:s3:::{prefix.split('/')[0] or '*'}"]
        policy = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": ["s3:*"], "Resource": resources}]}
        key = self.sts.assume_role(RoleArn="arn:xxx:xxx:xxx:xxxx", RoleSessionName="test", Policy=json.dumps(policy))["Credentials"]
        self.secret_keys[key["AccessKeyId"]] = key["SecretAccessKey"]
        return {**key, "Token": self._issue(key["SessionToken"]), "Expiration": key["Expiration"].isoformat()}

    def keys(self, location: str) -> list[str]:
        bucket, _, prefix = location.partition("://")[2].partition("/")
        return [item["Key"] for item in self.s3.list_objects_v2(Bucket=bucket, Prefix=prefix).get("Contents", [])]

    def environment(self) -> dict[str, str]:
        return provider_variables(self.metadata)

    def _has_expired(self, request: Request, token: str) -> bool:
        with self.lock:
            if token in self.valid and self.expire_at and self.expire_at[0] in f"{request.method} {request.target}":
                del self.expire_at[0]
                self.valid.clear()
            return token not in self.valid

    def _store(self, request: Request) -> Response:
        scheme, _, bearer = request.headers.get("Authorization", "").partition(" ")
        if scheme == "Bearer":
            # The XML API of Google Cloud Storage differs from S3 mainly in its authentication.
            if self._has_expired(request, bearer):
                return store_error(401, "AuthenticationRequired")
            kept = {name: value for name, value in request.headers.items() if name.lower() == "range"}
            signed = AWSRequest(request.method, self.url + request.path.replace("%2F", "/").replace("%2D", "-").replace("%2E", ".").replace("%5F", "_"),
                                kept, request.body, request.query)
            S3SigV4Auth(Credentials(KEY, SECRET), "s3", REGION).add_auth(signed)
            request.headers, request.target = signed.headers, signed.prepare().url.removeprefix(self.url)
        elif (token := request.headers["X-Amz-Security-Token"]) and self._has_expired(request, token):
            return store_error(400, "ExpiredToken", token)
        if "--table-s3" in request.path and (request.method == "DELETE" or {"delete", "list-type"} & set(request.query)):
            return store_error(405, "MethodNotAllowed")
        if "delete" in request.query and not self.has_bulk_delete:
            return store_error(501, "NotImplemented")
        return forward(self.port, request)

    def azure_store(self, port: int, account: str, key: str) -> Stub:
        """Returns a front end for azurite that accepts this cloud's tokens, as bearer tokens or as signatures."""
        fields = {"sp": "rwdlac", "ss": "b", "srt": "sco", "se": "2999-01-01T00:00:00Z", "sv": "2019-12-12"}
        text = "{account}\n{sp}\n{ss}\n{srt}\n\n{se}\n\n\n{sv}\n".format(account=account, **fields)
        fields["sig"] = base64.b64encode(hmac.digest(base64.b64decode(key), text.encode(), "sha256")).decode()

        def respond(request: Request) -> Response:
            token = request.query.get("sig") or request.headers.get("Authorization", "").removeprefix("Bearer ")
            if request.target.count("sig=") > 1 or self._has_expired(request, token):
                return store_error(403, "AuthenticationFailed")
            if request.query.get("comp") == "batch":
                return store_error(400, "FeatureNotYetSupportedForHierarchicalNamespaceAccounts")
            del request.headers["Authorization"]
            request.target = f"{request.path}?{urlencode({**request.query, **fields})}"
            return forward(port, request)

        return Stub(respond)

    def _metadata(self, request: Request) -> Response:
        path, headers = request.path, request.headers
        if not self.has_identity:
            return 404, {}, b""
        if (request.method, path) == ("PUT", "/latest/api/token"):
            return 200, {}, b"imds-v2"
        if path.startswith("/latest/meta-data/iam/security-credentials/") and headers["X-aws-ec2-metadata-token"] == "imds-v2":
            return as_json(self.temporary_key()) if path.endswith("/role") else (200, {}, b"role")
        if path == "/pod" and headers["Authorization"] == WORKLOAD_TOKEN:
            return as_json(self.temporary_key())
        if request.query.get("WebIdentityToken") == WORKLOAD_TOKEN:
            xml = "".join(f"<{name}>{value}</{name}>" for name, value in self.temporary_key().items())
            for name in ("Credentials", "AssumeRoleWithWebIdentityResult", "AssumeRoleWithWebIdentityResponse"):
                xml = f"<{name}>{xml}</{name}>"
            return 200, {}, xml.encode()
        is_google = path.startswith("/computeMetadata/") and headers["Metadata-Flavor"] == "Google"
        is_azure = (path == "/msi" and headers["Metadata"] == "true") or f"client_assertion={WORKLOAD_TOKEN}".encode() in request.body
        if is_google or is_azure:
            return as_json({"access_token": self.token(), "expires_in": 3600, "expires_on": str(int(time.time()) + 3600)})
        return 401, {}, b""


@contextmanager
def running_cloud(directory: Path) -> Iterator[Cloud]:
    port = free_port()
    env = {"HOME": str(directory), "PATH": "/usr/bin:/bin", "MINIO_ROOT_USER": KEY, "MINIO_ROOT_PASSWORD": SECRET, "MINIO_UPDATE": "off",
           "MINIO_BROWSER": "off", "MINIO_KMS_SECRET_KEY": f"{KMS_KEY}:{base64.b64encode(secrets.token_bytes(32)).decode()}"}

    def is_ready() -> bool:
        with suppress(OSError):
            return forward(port, Request("GET", "/minio/health/cluster", Message(), b""))[0] == 200
        return False

    command = [MINIO, "server", "--quiet", "--address", f"127.0.0.1:{port}", directory / "data"]
    with open(directory / "log", "w") as log, subprocess.Popen(command, env=env, stdout=log, stderr=log) as minio:
        try:
            wait_until("MinIO to start", is_ready, 60, directory / "log")
            cloud = Cloud(port)
            with cloud.store, cloud.metadata:
                cloud.s3.create_bucket(Bucket="lake")
                yield cloud
        finally:
            minio.kill()
