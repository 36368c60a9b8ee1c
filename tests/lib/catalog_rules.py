"""The limits and error responses of real REST catalogs, which `CatalogProxy` and the hosted stubs impose by default.

They are Lakekeeper's, except for the rule on snapshot removal, which is that of Iceberg for Java before 1.9.
"""

from __future__ import annotations

import copy
import json
import re
import uuid
from collections.abc import Callable
from dataclasses import replace
from urllib.parse import quote, unquote

from cloud import Request, Response, as_json

Backend = Callable[[Request], Response]
FORBIDDEN_PROPERTY = re.compile(r"write\.data\.path|write\.metadata(?!\.(metrics\.|previous-versions-max$|delete-after-commit\.enabled$|compression-codec$))")
DELETED_SUFFIX = "_softly_deleted"


def error(status: int, kind: str, message: str, retry_after: object = None) -> Response:
    _, headers, body = as_json({"error": {"message": message, "type": kind, "code": status}})
    return status, headers | ({} if retry_after is None else {"Retry-After": str(retry_after)}), body


ANSWERS: dict[str, Response] = {
    "too large": (413, {"Content-Type": "text/plain"}, b"Failed to buffer the request body: length limit exceeded"),
    "no table": error(404, "NoSuchTableException", "Table not found or access denied"),
    "no warehouse": error(404, "NoSuchWarehouseException", "Warehouse not found or access denied"),
    "protected": error(409, "ProtectedTabularDeletionWithoutForce", "Cannot delete protected tabular without force flag"),
    "property": error(409, "FailedToSetProperties", "Properties contain unsupported property"),
    "location": error(409, "LocationAlreadyTaken", "Location is already taken by another table or view."),
    "conflict": error(409, "CatalogCommitConflicts", "Requirement failed"),
    "concurrent": error(409, "ConcurrentUpdateError", "The table was concurrently updated"),
    "maintenance": error(503, "MaintenanceModeError", "Lakekeeper is in read-only maintenance mode.", 60),
    "throttled": error(429, "TooManyRequests", "Slow down"),
    "failure": error(500, "InternalServerError", "Something went wrong"),
}


def derive(request: Request, method: str, target: str, body: object = None) -> Request:
    """Returns another request with the same credentials."""
    headers, content = copy.deepcopy(request.headers), b"" if body is None else json.dumps(body).encode()
    del headers["Content-Length"]
    return Request(method, target, headers, content)


class Rules:
    """Tests change the public attributes. Tables are named in lower case and without their namespace."""

    def __init__(self, has_own_prefix: bool = False) -> None:
        self._prefix, self._inner_base = uuid.uuid4() if has_own_prefix else None, "/v1"
        self._deleted: dict[str, Callable[[], Response]] = {}
        self.reset()

    def reset(self) -> None:
        self.body_max_bytes = 2 << 20
        # A "deactivated" warehouse is still cached and looks empty. Later it is "gone".
        self.warehouse = "active"
        self.hidden: set[str] = set()
        self.protected: set[str] = set()
        self.in_maintenance = self.deletes_softly = False

    def recreate_warehouse(self) -> None:
        """Gives the warehouse a new ID, and so a new prefix. Its tables stay."""
        self._prefix = uuid.uuid4()

    def undelete(self, name: str) -> None:
        status, _, body = self._deleted.pop(name)()
        assert status < 300, body

    def respond(self, request: Request, backend: Backend) -> Response:
        if request.path == "/v1/oauth/tokens":
            return backend(request)
        if self.in_maintenance and request.method not in ("GET", "HEAD"):
            return ANSWERS["maintenance"]
        if len(request.body) > self.body_max_bytes:
            return ANSWERS["too large"]
        if self.warehouse == "gone":
            return ANSWERS["no warehouse"]
        if request.path == "/v1/config":
            return self._config(backend(request))
        if self._prefix:
            if not request.path.startswith(base := f"/v1/{self._prefix}/"):
                return ANSWERS["no warehouse"]
            request = replace(request, target=f"{self._inner_base}/{request.target.removeprefix(base)}")
        return self._route(request, backend)

    def _config(self, response: Response) -> Response:
        if not self._prefix or response[0] != 200:
            return response
        config = json.loads(response[2])
        overrides = config.get("overrides") or {}
        self._inner_base = f"/v1/{overrides.get('prefix', '')}".rstrip("/")
        return as_json({**config, "overrides": {**overrides, "prefix": str(self._prefix)}})

    def _is_hidden(self, name: str) -> bool:
        return self.warehouse == "deactivated" or name.lower() in self.hidden or name.endswith(DELETED_SUFFIX)

    def _route(self, request: Request, backend: Backend) -> Response:
        if self.warehouse == "deactivated" and request.method == "GET" and request.path.endswith("/namespaces"):
            return as_json({"namespaces": []})
        body = json.loads(request.body or "{}")
        changes = body.get("table-changes", [body])
        named = [change[key] for change in changes for key in ("identifier", "source") if change.get(key)]
        in_path = re.search(r"/namespaces/([^/]+)/tables/([^/]+)", request.path)
        if in_path:
            named.append({"namespace": unquote(in_path[1]).split("\x1f"), "name": unquote(in_path[2])})
        if any(self._is_hidden(table["name"]) for table in named):
            return ANSWERS["no table"]
        if refusal := check_updates(body, [update for change in changes if "requirements" in change for update in change["updates"]]):
            return refusal
        base = re.split(r"/(?:namespaces|tables/rename|transactions/commit)", request.path)[0]
        response = self._apply(request, backend, base, body, named)
        if response[0] in (400, 404) and any([respell(request, backend, base, table) for table in named]):  # noqa: C419
            target = request.target.replace(f"/tables/{in_path[2]}", f"/tables/{quote(named[-1]['name'])}") if in_path else request.target
            return self._apply(derive(request, request.method, target, body or None), backend, base, body, named)
        return response

    def _apply(self, request: Request, backend: Backend, base: str, body: dict, named: list[dict]) -> Response:
        name = named[-1]["name"].lower() if named else None
        if request.method == "DELETE" and name in self.protected:
            return ANSWERS["protected"]
        if request.method == "DELETE" and name and self.deletes_softly:
            table, deleted = named[-1], {**named[-1], "name": f"t{uuid.uuid4().hex}{DELETED_SUFFIX}"}

            def rename(source: dict, destination: dict) -> Response:
                return backend(derive(request, "POST", f"{base}/tables/rename", {"source": source, "destination": destination}))

            if (response := rename(table, deleted))[0] < 300:
                self._deleted[name] = lambda: rename(deleted, table)
            return response
        response = backend(request)
        if response[0] < 300 and "destination" in body and name in self.protected:
            self.protected ^= {name, body["destination"]["name"].lower()}
        if response[0] == 200 and request.method == "GET" and request.path.endswith("/tables") and not named:
            page = json.loads(response[2])
            page["identifiers"] = [table for table in page.get("identifiers") or [] if not self._is_hidden(table["name"])]
            if "returnProtectionStatus=true" in request.target:
                page["protection-status"] = [table["name"].lower() in self.protected for table in page["identifiers"]]
            return as_json(page)
        return response


def check_updates(body: dict, updates: list[dict]) -> Response | None:
    keys = [*(body.get("properties") or []), *(key for update in updates for key in [*update.get("updates", []), *update.get("removals", [])])]
    if key := next(filter(FORBIDDEN_PROPERTY.match, keys), None):
        return error(409, "FailedToSetProperties", f"Properties contain unsupported property: '{key}'")
    if any(update["action"] == "remove-snapshots" and len(update["snapshot-ids"]) != 1 for update in updates):
        return error(500, "IllegalArgumentException", "Invalid set of snapshot ids to remove. Expected one value")
    return None


def respell(request: Request, backend: Backend, base: str, table: dict) -> bool:
    """Changes the case of a table's name to that which the backend has. Returns true if they differed."""
    namespace = quote("\x1f".join(table["namespace"]), safe="")
    status, _, body = backend(derive(request, "GET", f"{base}/namespaces/{namespace}/tables"))
    listed = [found["name"] for found in json.loads(body).get("identifiers") or []] if status == 200 else []
    given = table["name"]
    table["name"] = next((name for name in listed if name.lower() == given.lower()), given)
    return table["name"] != given
