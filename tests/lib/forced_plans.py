"""Forces each way of reading cold rows, and describes the plans that result."""

from __future__ import annotations

from collections.abc import Iterator

import psycopg

PLANNED = "planned"
# The statement that selects each variant of a plan.
VARIANTS = {
    PLANNED: "SET coldfront.force_plan = 'off'",
    "engine": "SET coldfront.force_plan = 'engine'",
    "index": "SET coldfront.force_plan = 'index'",
    "scan": "SET coldfront.force_plan = 'scan'",
}
ESTIMATES = {"Startup Cost", "Total Cost", "Plan Rows", "Plan Width", "Planned Partitions", "Disabled"}


def explain(db: psycopg.Connection, statement: str) -> dict:
    return db.execute(f"EXPLAIN (FORMAT JSON) {statement}", prepare=False).fetchone()[0][0]["Plan"]


def nodes(plan: dict) -> Iterator[dict]:
    yield plan
    for child in plan.get("Plans", []):
        yield from nodes(child)


def uses_cold_index(plan: dict) -> bool:
    return any(field.startswith("Cold Index") for node in nodes(plan) for field in node)


def without_estimates(plan: dict) -> dict:
    """Returns a value that is equal for two plans that do the same work."""
    fields = {field: value for field, value in plan.items() if field not in ESTIMATES}
    return {**fields, "Plans": [without_estimates(child) for child in plan.get("Plans", [])]}


def shape(plan: dict) -> str:
    """Returns the nodes with their tables and indexes on one line."""
    text = plan.get("Custom Plan Provider", plan["Node Type"])
    if name := plan.get("Index Name") or plan.get("Relation Name"):
        text += f" {name}"
    if details := [f"{field}: {plan[field]}" for field in ("Tier", "Key", "Cold Index") if field in plan]:
        text += f" [{', '.join(details)}]"
    if plan.get("Plans"):
        text += f" ({', '.join(map(shape, plan['Plans']))})"
    return text
