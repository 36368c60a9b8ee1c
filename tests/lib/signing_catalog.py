"""A catalog that signs requests to S3 instead of vending keys. It accepts what Lakekeeper's signer accepts."""

from __future__ import annotations

import hashlib
import json
from urllib.parse import parse_qsl, unquote, urlsplit
from xml.etree import ElementTree

from botocore.auth import S3SigV4Auth
from botocore.awsrequest import AWSRequest
from botocore.credentials import Credentials
from cloud import KEY, REGION, SECRET, Cloud, Request, Response, as_json
from hosted_catalog import Catalog, require
from pyiceberg.table.metadata import TableMetadata

TOKEN = "token-for-the-catalog"


class SigningCatalog(Catalog):
    def __init__(self, cloud: Cloud) -> None:
        super().__init__(cloud)
        self.signs_listings = self.knows_locations = True
        self.locations: set[str] = set()
        self.signed: list[dict] = []
        self.config = {"s3.endpoint": cloud.store.url + "/", "s3.path-style-access": "true", "s3.region": REGION, "s3.remote-signing-enabled": "true",
                       "s3.signer.uri": self.url + "/", "s3.signer.endpoint": "v1/signer/lake/v1/aws/s3/sign"}
        # Further fields of the response to loading a table.
        self.fields: dict[str, object] = {}

    def authenticate(self, request: Request) -> Response | None:
        require(request.headers["Authorization"] == f"Bearer {TOKEN}", 401, "NotAuthorizedException")
        return self.sign(request) if request.path.endswith("/sign") else None

    def sign(self, request: Request) -> Response:
        wanted = json.loads(request.body)
        require(wanted["region"] == REGION, 400, "Region does not match storage profile")
        objects = self._objects(wanted)
        is_known = any(all(url.startswith(location + "/") for url in objects) for location in self.locations)
        require(is_known and self.knows_locations, 404, "NoSuchTableLocationException")
        signed = AWSRequest(wanted["method"], wanted["uri"], {name: ",".join(values) for name, values in wanted["headers"].items()})
        signer = S3SigV4Auth(Credentials(KEY, SECRET), "s3", REGION)
        signer.payload = lambda _: hashlib.sha256(wanted["body"].encode()).hexdigest() if wanted.get("body") else "UNSIGNED-PAYLOAD"
        signer.add_auth(signed)
        self.signed.append(wanted)
        headers = {**signed.headers, "Cache-Control": "private" if wanted["method"] in ("GET", "HEAD") else "no-cache"}
        return as_json({"uri": wanted["uri"], "headers": {name: [value] for name, value in headers.items()}})

    def _objects(self, wanted: dict) -> list[str]:
        url = urlsplit(wanted["uri"])
        bucket, _, key = unquote(url.path[1:]).partition("/")
        query = dict(parse_qsl(url.query, keep_blank_values=True))
        if wanted["method"] == "POST" and "delete" in query:
            require(wanted.get("body"), 400, "Delete requests require a body")
            return [f"s3://{bucket}/{element.text}" for element in ElementTree.fromstring(wanted["body"]).findall(".//{*}Key")]
        if self.signs_listings and query.get("list-type") == "2":
            key = query["prefix"]
        require(key, 400, "URI does not match S3 host or path style")
        return [f"s3://{bucket}/{key}"]

    def credentials(self, location: str) -> dict[str, str]:
        return {}

    def _table(self, request: Request, table: TableMetadata) -> Response:
        self.locations.add(table.location)
        return as_json({**json.loads(super()._table(request, table)[2]), "storage-credentials": None, **self.fields})
