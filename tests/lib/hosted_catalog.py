"""Iceberg REST catalogs with the restrictions of the hosted services. PyIceberg applies commits; botocore checks signatures."""

from __future__ import annotations

import json
import re
import threading
import uuid
from collections.abc import Callable
from functools import partial
from urllib.parse import parse_qsl, quote, unquote

from botocore.auth import SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from catalog_rules import Rules, error
from cloud import KEY, REGION, SECRET, Cloud, Request, Response, Stub, as_json
from pyiceberg.catalog import MetastoreCatalog
from pyiceberg.exceptions import CommitFailedException
from pyiceberg.io.pyarrow import PyArrowFileIO
from pyiceberg.partitioning import PartitionSpec
from pyiceberg.schema import Schema
from pyiceberg.table import CommitTableRequest, DataScan
from pyiceberg.table.metadata import TableMetadata, new_table_metadata
from pyiceberg.table.sorting import UNSORTED_SORT_ORDER
from pyiceberg.table.update import update_table_metadata


class Refusal(Exception):
    """Its arguments are the status and the message."""


def require(condition: object, status: int, message: str) -> None:
    if not condition:
        raise Refusal(status, message)


def with_errors(handle: Callable[[Request], Response | None], request: Request) -> Response | None:
    try:
        return handle(request)
    except Refusal as refusal:
        status, message = refusal.args
        return error(status, message if message.endswith("Exception") else "RESTException", message)
    except CommitFailedException as cause:
        return error(409, "CommitFailedException", str(cause))
    except ValueError as cause:
        return error(400, "BadRequestException", str(cause))


class Catalog(Stub):
    """A catalog without authentication that vends credentials for each table."""

    warehouse = prefix = "lake"
    root = "s3://lake"
    stages = True

    def __init__(self, cloud: Cloud) -> None:
        self.cloud, self.lock = cloud, threading.Lock()
        self.namespaces: set[str] = set()
        self.tables: dict[tuple[str, str], TableMetadata] = {}
        self.config: dict[str, str] = {}
        self.rules = Rules()
        super().__init__(self._respond)

    def authenticate(self, request: Request) -> Response | None:
        return None

    def check_drop(self, purge: bool) -> None:
        pass

    def location(self, requested: str | None) -> str:
        return requested or f"{self.root}/{uuid.uuid4().hex}"

    def credentials(self, location: str) -> dict[str, str]:
        key = self.cloud.temporary_key(location)
        return {"s3.access-key-id": key["AccessKeyId"], "s3.secret-access-key": key["SecretAccessKey"], "s3.session-token": key["Token"],
                "s3.endpoint": self.cloud.store.url, "s3.path-style-access": "true"}

    def rows(self, name: str) -> list[tuple]:
        """Reads a table with PyIceberg."""
        io = PyArrowFileIO({"s3.endpoint": self.cloud.url, "s3.access-key-id": KEY, "s3.secret-access-key": SECRET, "s3.region": REGION})
        return sorted(tuple(row.values()) for row in DataScan(self.tables["public", name], io).to_arrow().to_pylist())

    def _respond(self, request: Request) -> Response:
        with self.lock:
            return with_errors(self.authenticate, request) or self.rules.respond(request, partial(with_errors, self._route))

    def _route(self, request: Request) -> Response:
        if request.path == "/v1/config":
            require(request.query["warehouse"] == self.warehouse, 404, "NoSuchWarehouseException")
            return as_json({"defaults": {}, "overrides": {"prefix": self.prefix}})
        body = json.loads(request.body or "{}")
        match [request.method, *map(unquote, request.path.removeprefix(f"/v1/{self.prefix}/").split("/"))]:
            case ["GET", "namespaces"]:
                return as_json({"namespaces": [[name] for name in self.namespaces if "parent" not in request.query]})
            case ["POST", "namespaces"]:
                self.namespaces.update(body["namespace"])
                return as_json(body)
            case [_, "namespaces", namespace, *_] if namespace not in self.namespaces:
                raise Refusal(404, "NoSuchNamespaceException")
            case ["GET" | "HEAD", "namespaces", namespace]:
                return as_json({"namespace": [namespace], "properties": {}})
            case ["GET", "namespaces", namespace, "tables"]:
                return as_json({"identifiers": [{"namespace": [n], "name": name} for n, name in self.tables if n == namespace]})
            case ["POST", "namespaces", namespace, "tables"]:
                return self._table(request, self._create((namespace, body["name"]), body))
            case ["POST", "namespaces", namespace, "tables", name]:
                self.tables.update([self._updated({**body, "identifier": {"namespace": [namespace], "name": name}})])
                return self._table(request, self.tables[namespace, name])
            case ["POST", "tables", "rename"] if not isinstance(self, Glue):
                source, target = ((*body[key]["namespace"], body[key]["name"]) for key in ("source", "destination"))
                require(source in self.tables, 404, "NoSuchTableException")
                require(target not in self.tables, 409, "AlreadyExistsException")
                self.tables[target] = self.tables.pop(source)
                return 204, {}, b""
            case ["POST", "transactions", "commit"] if self.stages:
                self.tables.update([self._updated(change) for change in body["table-changes"]])
                return 204, {}, b""
            case [_, "namespaces", namespace, "tables", name, *_] if (namespace, name) not in self.tables:
                raise Refusal(404, "NoSuchTableException")
            case ["GET" | "HEAD", "namespaces", namespace, "tables", name]:
                return self._table(request, self.tables[namespace, name])
            case ["DELETE", "namespaces", namespace, "tables", name]:
                self.check_drop(request.query.get("purgeRequested") == "true")
                del self.tables[namespace, name]
                return 204, {}, b""
        raise Refusal(400, f"unsupported operation: {request.method} {request.path}")

    def _create(self, key: tuple[str, str], body: dict) -> TableMetadata:
        require(self.stages or not body.get("stage-create"), 400, "Stage create is not supported")
        require(key not in self.tables, 409, "AlreadyExistsException")
        schema, spec = Schema.model_validate(body["schema"]), PartitionSpec.model_validate(body.get("partition-spec", {}))
        table = new_table_metadata(schema, spec, UNSORTED_SORT_ORDER, self.location(body.get("location")), body.get("properties", {}))
        if not body.get("stage-create"):
            self.tables[key] = table
        return table

    def _updated(self, change: dict) -> tuple[tuple[str, str], TableMetadata]:
        commit = CommitTableRequest.model_validate(change)
        key = (change["identifier"]["namespace"][0], change["identifier"]["name"])
        base = self.tables.get(key)
        require(base or self.stages, 404, "NoSuchTableException")
        for requirement in commit.requirements:
            requirement.validate(base)
        return key, update_table_metadata(base or MetastoreCatalog._empty_table_metadata(), commit.updates, enforce_validation=True)

    def _table(self, request: Request, table: TableMetadata) -> Response:
        text = table.model_dump_json()
        response = {"metadata-location": f"{table.location}/metadata/{abs(hash(text))}.metadata.json", "metadata": json.loads(text), "config": self.config}
        if request.headers["X-Iceberg-Access-Delegation"] == "vended-credentials":
            response["storage-credentials"] = [{"prefix": table.location, "config": self.credentials(table.location)}]
        return as_json(response)


class AwsCatalog(Catalog):
    service: str
    stages = False

    def authenticate(self, request: Request) -> None:
        found = re.fullmatch(r"AWS4-HMAC-SHA256 Credential=([^/]+)/\S+, SignedHeaders=(\S+), Signature=(\w+)", request.headers.get("Authorization", ""))
        require(found and found[1] in self.cloud.secret_keys, 403, "Missing Authentication Token")
        key, names, signature = found.groups()
        require(key == KEY or request.headers["X-Amz-Security-Token"] in self.cloud.valid, 403, "The security token is expired")
        signed = AWSRequest(request.method, self.url + request.target, {name: request.headers[name] for name in names.split(";")}, request.body)
        signed.context["timestamp"] = request.headers["X-Amz-Date"]
        signer = SigV4Auth(Credentials(key, self.cloud.secret_keys[key]), self.service, REGION)
        expected = signer.signature(signer.string_to_sign(signed, signer.canonical_request(signed)), signed)
        require((signature, request.headers["X-Amz-Content-SHA256"]) == (expected, signer.payload(signed)), 403, "The signature does not match")


class Glue(AwsCatalog):
    service, warehouse, prefix = "glue", "123456789012", "catalogs/123456789012"

    def location(self, requested: str | None) -> str:
        require(requested, 400, "Location information cannot be null while creating an iceberg table")
        return requested

    def check_drop(self, purge: bool) -> None:
        require(not purge, 400, "PurgeRequested cannot be true for Glue iceberg tables.")


class S3Tables(AwsCatalog):
    service, warehouse = "s3tables", f"arn:aws:s3tables:{REGION}:123456789012:bucket/lake"
    prefix = quote(warehouse, safe="")

    def location(self, requested: str | None) -> str:
        require(not requested, 400, "The location cannot be specified")
        bucket = f"{uuid.uuid4()}--table-s3"
        self.cloud.s3.create_bucket(Bucket=bucket)
        return f"s3://{bucket}"

    def check_drop(self, purge: bool) -> None:
        require(purge, 400, "S3 Tables only supports dropping tables with purge enabled.")


class Polaris(Catalog):
    def authenticate(self, request: Request) -> Response | None:
        require(request.headers["Polaris-Realm"] == "realm", 404, "Missing or invalid realm")
        if request.path == "/v1/oauth/tokens":
            if dict(parse_qsl(request.body.decode())).get("scope") != "PRINCIPAL_ROLE:ALL":
                return as_json({"error": "invalid_scope"}, 400)
            return as_json({"access_token": self.cloud.token()})
        require(request.headers.get("Authorization", "").removeprefix("Bearer ") in self.cloud.valid, 401, "NotAuthorizedException")
        return None

    def check_drop(self, purge: bool) -> None:
        require(not purge, 403, "Unable to purge entity")


class BigLake(Catalog):
    warehouse = root = "gs://lake"
    prefix = "projects/1/catalogs/lake"

    def authenticate(self, request: Request) -> None:
        require(request.headers.get("Authorization", "").removeprefix("Bearer ") in self.cloud.valid, 401, "UNAUTHENTICATED")
        require(request.headers["X-Goog-User-Project"] == "project", 403, "The API requires a quota project")

    def credentials(self, location: str) -> dict[str, str]:
        return {"gcs.oauth2.token": self.cloud.token(), "gcs.service.host": self.cloud.store.url}
