"""A proxy for a REST catalog that holds or rejects chosen requests. Unlike `Gate`, it lets all other requests through,
within the limits of `catalog_rules.py`."""

from __future__ import annotations

import http.client
import sys
import threading
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field

from catalog_rules import Rules, error
from cloud import Request, Response, Stub, forward
from stack import wait_until
from waiting import patience

Match = Callable[[Request], bool]


def is_commit(request: Request) -> bool:
    return request.method == "POST" and b'"updates"' in request.body


def names(request: Request, table: str) -> bool:
    return request.path.endswith(f"/tables/{table}") or f'"{table}"'.encode() in request.body


def commit_to(table: str) -> Match:
    return lambda request: is_commit(request) and names(request, table)


def publication_of(table: str) -> Match:
    """Matches a commit that changes the rows or columns of a table, and not only its tags or properties."""
    return lambda request: commit_to(table)(request) and (b'"add-snapshot"' in request.body or b'"add-schema"' in request.body)


@dataclass(eq=False)
class Trap:
    """Holds one request, either "before" or "after" the catalog receives it."""

    match: Match
    moment: str
    request: Request | None = None
    is_dropped: bool = False
    reached: threading.Event = field(default_factory=threading.Event)
    released: threading.Event = field(default_factory=threading.Event)

    def wait(self) -> None:
        if not self.reached.wait(patience(30)):
            raise TimeoutError("the expected request to the catalog did not arrive")

    def release(self) -> None:
        self.released.set()

    def drop(self) -> None:
        """Closes the connection, so that the request or its response is lost."""
        self.is_dropped = True
        self.released.set()

    def hold(self, moment: str) -> None:
        if moment == self.moment:
            self.reached.set()
            self.released.wait()
            if self.is_dropped:
                raise ConnectionAbortedError


class CatalogProxy(Stub):
    def __init__(self, port: int) -> None:
        self.port, self.lock = port, threading.Lock()
        self.traps: list[Trap] = []
        self.rejections: list[tuple[Match, Response]] = []
        self.rules = Rules(has_own_prefix=True)
        # Is called "before" and "after" the catalog gets a request, and may return a response in place of the catalog's.
        self.interfere: Callable[[Request, str], Response | None] | None = None
        self.commits_in_flight: set[int] = set()
        super().__init__(self._respond)
        self.seen = deque(maxlen=1000)

    def trap(self, match: Match, moment: str) -> Trap:
        self.traps.append(Trap(match, moment))
        return self.traps[-1]

    def reject(self, match: Match, status: int) -> None:
        self.answer(match, error(status, "CommitFailedException" if status == 409 else "TestFault", "rejected by the test"))

    def answer(self, match: Match, response: Response) -> None:
        self.rejections.append((match, response))

    def reset(self) -> None:
        """Drops the requests that are held, and lets all later ones through."""
        with self.lock:
            traps, self.traps, self.rejections = self.traps, [], []
            self.interfere = None
            self.rules.reset()
        for trap in traps:
            trap.drop()

    def wait_for_commits(self) -> None:
        """Waits for the outcome of the commits that the catalog is working on, whose senders may be dead."""
        started = set(self.commits_in_flight)
        wait_until("the catalog to respond", lambda: not started & self.commits_in_flight)

    def handle_error(self, request: object, client_address: object) -> None:
        if not isinstance(sys.exc_info()[1], OSError | http.client.HTTPException):
            super().handle_error(request, client_address)

    def _respond(self, request: Request) -> Response:
        if len(request.body) < int(request.headers.get("Content-Length", 0)):
            raise ConnectionAbortedError
        interfere = self.interfere or (lambda *_: None)
        if early := interfere(request, "before"):
            return early
        response = self.rules.respond(request, self._forward)
        return interfere(request, "after") or response

    def _forward(self, request: Request) -> Response:
        with self.lock:
            for match, response in self.rejections:
                if match(request):
                    return response
            trap = next((trap for trap in self.traps if trap.request is None and trap.match(request)), None)
            if trap:
                trap.request = request
        if is_commit(request):
            self.commits_in_flight.add(threading.get_ident())
        try:
            if trap:
                trap.hold("before")
            response = forward(self.port, request)
        finally:
            self.commits_in_flight.discard(threading.get_ident())
        if trap:
            trap.hold("after")
        return response
