"""Reads the statements in tests/data/application/, which has one file for each client, and chooses their parameters.

A statement is what one call of the client sends, so it can have several steps, each of which ends with a semicolon.

    -- name: NAME       begins a statement. The client's name is put before it.
    -- hot: METHODS     "rows", "partitions", "rows partitions" or "no", followed by the reason in parentheses.
    -- send: HOW        "text" with literals, "unnamed" with parameters, or "prepared". A file's head gives the default.
    -- expect: OUTCOME  a SQLSTATE, or "nothing" if a step finds no row. Otherwise, each step must find or change a row.
    -- rival: SQL       runs first in another transaction, which stays open and keeps its locks.

$name is a value of parameters(), $found is the first column of the last result, and $'text' is a constant that the client
sends as a parameter. A list becomes one parameter for each element. "[, created_at]" applies only to partitioned tables.

A statement needs only hot rows if its conditions exclude the cold tier, if a unique key has found its row in the hot tier,
or if the hot tier supplies all rows that ORDER BY ... LIMIT can return. The marks follow from that definition, and never
from a measurement. They apply it as follows:

* Only a condition on created_at excludes the cold tier.
* An id alone is not a unique key of a partitioned table.
* The order must be descending by created_at or id. In any other order, a cold row could come first.
* A new row with the next id is hot. A new random key must be compared with the cold rows, unless it includes created_at.
* The checks and actions of foreign keys belong to the statement.
* The mark "rows" also applies to the tables that are tiered by xmin, which have the same keys and the same hot rows.
"""

from __future__ import annotations

import hashlib
import random
import re
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal

from stack import REPO

from .tables import START, TABLES, TENANTS, Shop


@dataclass(frozen=True)
class Statement:
    name: str
    steps: tuple[str, ...]
    hot: tuple[str, ...]
    send: str
    expect: str | None
    rival: str | None

    @property
    def written(self) -> list[str]:
        """The tables that it can change, including by a cascade."""
        targets = re.findall(r'(INSERT INTO|UPDATE|DELETE FROM|MERGE INTO)\s+"?([a-z]+)', " ".join(self.steps))
        return sorted({table for _, table in targets} | ({"items"} if ("DELETE FROM", "orders") in targets else set()))


def parse(client: str, text: str) -> list[Statement]:
    head, *blocks = text.split("\n-- name: ")
    statements = []
    for block in blocks:
        name, body = block.split("\n", 1)
        marks = dict(re.findall(r"^-- (hot|send|expect|rival): (.+)$", f"{head}\n{body}", re.MULTILINE))
        hot = re.fullmatch(r"(?:no|(rows|partitions|rows partitions)) \(.+\)", marks.get("hot", ""))
        assert hot and marks["send"] in ("text", "unnamed", "prepared"), f"{name} in {client}.sql has a missing or invalid mark"
        steps = tuple(" ".join(step.split()) for step in re.sub(r"(?m)^--.*", "", body).split(";") if step.strip())
        methods = tuple((hot[1] or "").replace("rows", "rows xmin").split())
        statements.append(Statement(f"{client}_{name}", steps, methods, marks["send"], marks.get("expect"), marks.get("rival")))
    return statements


def read_all() -> dict[str, Statement]:
    """Reads come first, so that they find the same rows whichever statements are selected."""
    statements = [statement for file in sorted((REPO / "tests/data/application").glob("*.sql")) for statement in parse(file.stem, file.read_text())]
    by_name = {statement.name: statement for statement in sorted(statements, key=lambda statement: bool(statement.written))}
    assert len(by_name) == len(statements), "two statements have the same name"
    return by_name


STATEMENTS = read_all()


def token(seed: object) -> str:
    return hashlib.md5(str(seed).encode()).hexdigest()


def parameters(shop: Shop, name: str, run: int, serial: int) -> dict[str, object]:
    """The values for one run of a statement. `serial` counts the runs of all statements.

    A random row is never a deleted one: it or its order has an even id, the "spare" rows that are deleted singly have odd ids,
    and batches are deleted from the oldest three tenths. Only one statement may delete each kind of spare row.
    """
    draw = random.Random(f"{name} {run}")
    values: dict[str, object] = {
        "customer": draw.randint(1, shop.sizes["customers"]),
        "device": draw.randint(1, shop.sizes["devices"]),
        "number": draw.randint(1000, 9999),
        "amount": Decimal(draw.randint(100, 99_999)).scaleb(-2),
        "offset": 20 * draw.randint(1, 10),
        "deep_offset": int(shop.sizes["orders"] * draw.uniform(0.3, 0.4)),
        "batch": min(shop.rows // 4000, 100),
        "absent": 10**9 + serial,
        "new_token": token(f"new {serial}"),
        "now": START + timedelta(days=366, seconds=-1, microseconds=serial),
        "last_week": START + timedelta(days=359, seconds=-draw.randint(0, 86_400)),
        "last_quarter": START + timedelta(days=276, seconds=-draw.randint(0, 86_400)),
        "expiry": START + timedelta(days=105, seconds=draw.randint(0, 86_400)),
    }
    for tier, first, last in (("cold", 0.3, 0.7), ("hot", 0.85, 1)):
        for table in TABLES:
            key, size = f"{tier}_{table.removesuffix('s')}", shop.sizes[table]
            lasting = range(int(size * first) // 4 * 4, int(size * last), 2 * TABLES[table].rows_per_moment)
            rows, spare = draw.sample(lasting, 20), lasting[run % len(lasting)] + 1
            values |= {key: rows[0], f"{key}_at": shop.time_of(table, rows[0]), f"{key}s": rows, f"spare_{key}": spare}
        invoice = values[f"{tier}_invoice"]
        values |= {f"{tier}_token": token(invoice), f"{tier}_tenant": 1 + invoice % TENANTS, f"{tier}_other_tenant": 1 + (invoice + 1) % TENANTS}
        values[f"{tier}_day_later"] = values[f"{tier}_order_at"] + timedelta(days=1)
    return values
