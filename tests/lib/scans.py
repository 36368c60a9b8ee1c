"""Reads the engine's counters from EXPLAIN ANALYZE."""

from __future__ import annotations

from collections import Counter

import psycopg

NAMES = {"Engine Files": "files", "Engine Files Pruned": "pruned", "Engine Store Requests": "requests", "Engine Cache Hits": "hits"}


def counts(db: psycopg.Connection, query: str) -> Counter:
    """Runs a query and returns the totals of all its scans."""
    nodes, totals = [db.execute(f"EXPLAIN (ANALYZE, FORMAT JSON) {query}").fetchone()[0][0]["Plan"]], Counter()
    for node in nodes:
        nodes += node.get("Plans", [])
        totals.update({name: node[key] for key, name in NAMES.items() if key in node})
    assert totals.keys() == set(NAMES.values()), f"the engine scanned nothing for {query}"
    return totals
