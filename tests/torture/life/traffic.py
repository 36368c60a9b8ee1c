"""Watches the requests that the servers send to the store."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager

from cloud import Request


class Traffic:
    def __init__(self, buckets: list[str]) -> None:
        self.published_paths = tuple(f"{bucket.removeprefix('s3:/')}/tables/" for bucket in buckets)
        self.listeners: list[tuple[Callable[[], None], str]] = []
        # The identities of the staging copies, and where they have published in a path of production.
        self.copies: set[str] = set()
        self.intrusions: list[str] = []

    def __call__(self, request: Request) -> None:
        if request.path.endswith(".parquet"):
            for listener, method in list(self.listeners):
                if request.method == method:
                    listener()
        # publication.json names its writer. Production would soon replace the evidence.
        elif request.path.startswith(self.published_paths) and any(f'"{it}"'.encode() in request.body for it in list(self.copies)):
            self.intrusions.append(request.path)

    @contextmanager
    def before_transfers(self, listener: Callable[[], None], method: str) -> Iterator[None]:
        """Each upload or download of a data file waits for the listener."""
        self.listeners.append((listener, method))
        try:
            yield
        finally:
            self.listeners.remove((listener, method))
