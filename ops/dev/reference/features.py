"""The table of features by kind of table. Each cell is the outcome of running a case of features.toml on such a table."""

import tomllib
from contextlib import nullcontext
from dataclasses import dataclass
from pathlib import Path

import psycopg
from psycopg.rows import TupleRow

from . import pages
from .product import Connection, Product

# Rows 1 to 10 are old enough to be cold, and rows 11 and 12 are from today.
CREATE = "CREATE TABLE t (id integer NOT NULL, ts date NOT NULL, v integer)"
FILL = "INSERT INTO t SELECT i, CASE WHEN i <= 10 THEN date '2020-01-01' ELSE current_date END, i FROM generate_series(1, 12) AS i"
PARTITIONS = """ PARTITION BY RANGE (ts);
    CREATE TABLE t_old PARTITION OF t FOR VALUES FROM ('2020-01-01') TO ('2020-02-01');
    CREATE TABLE t_new PARTITION OF t FOR VALUES FROM ('2020-02-01') TO ('2200-01-01')"""
TIER, ARCHIVE, DRAIN = "CALL coldfront.tier_table('t', 'ts', '30 days')", "CALL coldfront.archive_now('t')", "SELECT coldfront.drain('t')"
KINDS = {
    "Tiered by rows": [CREATE, FILL, TIER, ARCHIVE],
    "Tiered by partitions": [CREATE + PARTITIONS, FILL, TIER.replace(")", ", method => 'partitions')"), ARCHIVE],
    "Tiered without a time column": [CREATE, FILL, "CALL coldfront.tier_table('t', 'xmin', '0')", ARCHIVE],
    "Iceberg table": [f"{CREATE} USING iceberg", FILL, DRAIN],
}
# Any other error is a fault of the product or of the case, and must not reach the manual as a "No".
REFUSALS = {"0A000", "42809", "55000", "22023"}

# The rows of the last statement, or the SQLSTATE of an error.
Outcome = list[TupleRow] | str


@dataclass(frozen=True)
class Case:
    """features.toml describes the fields."""

    name: str
    run: list[str]
    returns: int | None = None
    raises: str | None = None
    commits: bool = False
    as_administrator: bool = False


def prepare(db: Connection, schema: str, statements: list[str]) -> None:
    db.prepare_threshold = None
    db.execute(f"CREATE SCHEMA {schema} AUTHORIZATION feature_owner; SET search_path = {schema}; SET ROLE feature_owner")
    for statement in statements:
        db.execute(statement)


def run(db: Connection, case: Case) -> Outcome:
    db.execute(f"SET ROLE {'feature_administrator' if case.as_administrator else 'feature_owner'}")
    results = []
    try:
        with nullcontext() if case.commits else db.transaction(force_rollback=True):
            for statement in case.run:
                results.append(db.execute(statement))
            return results[-1].fetchall()
    except psycopg.Error as error:
        is_intended = error.sqlstate == case.raises and len(results) == len(case.run) - 1
        if error.sqlstate is None or not (is_intended or error.sqlstate in REFUSALS):
            error.add_note(f"in the case {case.name}")
            raise
        return error.sqlstate


def expectation(heap: Connection, case: Case) -> Outcome:
    if case.returns is not None:
        return [(case.returns,)]
    outcome = run(heap, case)
    if (outcome if isinstance(outcome, str) else None) != case.raises:
        raise ValueError(f"{case.name}: a heap table gives {outcome}")
    return outcome


def cell(db: Connection, kind: str, case: Case, expected: Outcome) -> str:
    outcome = run(db, case)
    if outcome == expected:
        return "Yes"
    if isinstance(outcome, str):
        return "No"
    raise ValueError(f"{case.name}, {kind}: the result is {outcome} instead of {expected}")


def blocks(product: Product) -> dict[str, str]:
    cases = [Case(name, **fields) for name, fields in tomllib.loads(Path(__file__).with_suffix(".toml").read_text()).items()]
    product.db.execute("CREATE ROLE feature_owner; CREATE ROLE feature_administrator IN ROLE feature_owner, coldfront_admin")
    with product.connect() as heap:
        prepare(heap, "heap", [CREATE, FILL])
        expected = {case.name: expectation(heap, case) for case in cases}
    columns = [[case.name for case in cases]]
    for number, (kind, statements) in enumerate(KINDS.items()):
        with product.connect() as db:
            prepare(db, f"kind_{number}", statements)
            if db.execute("SELECT lake_rows >= 10 FROM coldfront.table_size('t')").fetchone() != (True,):
                raise ValueError(f"{kind}: the old rows are not in Iceberg")
            columns.append([cell(db, kind, case, expected[case.name]) for case in cases])
    rows = list(zip(*columns, strict=True))
    everywhere = "\n".join(f"* {name}" for name, *cells in rows if "No" not in cells)
    differences = pages.table(["Feature", *KINDS], (row for row in rows if "No" in row))
    return {"features": f"These work on all kinds of tables:\n\n{everywhere}\n\nThese depend on the kind:\n\n{differences}"}
