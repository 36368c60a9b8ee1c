"""Makes a catalog give the error responses of real ones at random, both before and after it has applied a request."""

from __future__ import annotations

import random
from collections import Counter

from catalog_proxy import CatalogProxy, is_commit
from catalog_rules import ANSWERS
from cloud import Request, Response

# The chance of an error at each of the two moments. Reads are far more frequent, and must let a transaction get to its commit.
COMMIT_RATE, READ_RATE = 0.25, 0.02


class BadAnswers:
    """Stays in effect until the proxy is reset."""

    def __init__(self, proxy: CatalogProxy, seed: float) -> None:
        self.chance = random.Random(seed)
        self.counts: Counter[str] = Counter()
        self.has_spoiled_commit = False
        proxy.interfere = self.answer

    def answer(self, request: Request, moment: str) -> Response | None:
        # The read after a spoiled commit is probably the one that determines its outcome.
        rate = COMMIT_RATE if is_commit(request) or self.has_spoiled_commit else READ_RATE
        self.has_spoiled_commit = False
        if self.chance.random() >= rate:
            return None
        self.has_spoiled_commit = is_commit(request)
        self.counts.update(["bad answers", *["to commits"] * is_commit(request), *["after applying"] * (is_commit(request) and moment == "after")])
        return self.chance.choice(list(ANSWERS.values()))
