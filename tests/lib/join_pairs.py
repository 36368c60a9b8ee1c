"""The pairs in which a statement joins a table with cold rows, and waits for a row lock on another table.

After the wait, PostgreSQL runs the plan again for each changed row, with the joined row that it had found. The rows of a table
that cannot supply that row again are silently skipped.
"""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from dataclasses import dataclass

import psycopg
from archive import Archiver
from bare import Bare
from overlap import overlap, run
from table_kinds import CUTOFF, HEAP, KINDS, Table, make_cold, settle

COLUMNS = "id integer NOT NULL, k integer, v integer, ts date NOT NULL"
# Both tables have hot and cold rows, and rows without a partner. No row has two partners, so no result depends on the plan.
TARGET_ROWS = "SELECT i, i, 0, CASE WHEN i % 3 = 0 THEN date '2090-01-01' ELSE '2020-03-01' END FROM generate_series(1, 8) AS i"
JOINED_ROWS = "SELECT i, i % 3, 10 * i, CASE WHEN i % 2 = 0 THEN date '2090-01-01' ELSE '2020-03-01' END FROM generate_series(2, 10) AS i"
VIEWS = """
CREATE VIEW {joined}_view AS SELECT * FROM {joined} WHERE id <> 8;
CREATE VIEW {joined}_barrier WITH (security_barrier) AS SELECT * FROM {joined} WHERE id <> 8;
CREATE VIEW {joined}_nested AS SELECT a.id, a.v + b.v AS v FROM {joined}_view AS a JOIN {joined} AS b USING (id);
"""
# On the write path lake, a writer waits for the table and then sees newer rows, so such a table is only joined.
COLD_TARGETS = [name for name, kind in KINDS.items() if kind.path == "wal"]
JOIN_METHODS = ("nestloop", "hashjoin", "mergejoin")
# Which side of a join is the outer one decides whether it is scanned again, and depends on the estimated rows of the target.
ESTIMATES = (1, 10_000)
# Of the rows with a partner, this deletes one, takes the partner from another, leaves a third alone and changes the rest.
EARLIER = "UPDATE {t} SET v = v + 1, k = CASE id WHEN 4 THEN 24 ELSE k END WHERE id <> 6; DELETE FROM {t} WHERE id = 5"
MERGE = "MERGE INTO {t} AS t USING %s AS j ON j.id = t.k WHEN MATCHED THEN UPDATE SET v = t.v + j.v"
INSERT_UNMATCHED = " WHEN NOT MATCHED THEN INSERT VALUES (j.id + 100, j.id, j.v, '2090-01-01')"
LATER = (
    "UPDATE {t} AS t SET v = t.v + j.v FROM {j} AS j WHERE j.id = t.k RETURNING t.*, j.*",
    "UPDATE {t} AS t SET v = t.v + j.v FROM {j} AS j WHERE j.id = t.k AND j.ts < '{cutoff}' RETURNING t.*, j",
    "UPDATE {t} AS t SET v = t.v + j.v FROM {j} AS j WHERE j.id = t.k AND j.ts >= '{cutoff}'",
    "UPDATE {t} AS t SET v = t.v + j.v FROM {j} AS j WHERE j.id = 3",
    "UPDATE {t} AS t SET v = t.v + a.v + b.v FROM {j} AS a JOIN {j} AS b ON b.id = a.id + 1 WHERE a.id = t.k",
    "UPDATE {t} AS t SET v = t.v + coalesce(b.v, 5) FROM {j} AS a LEFT JOIN {j} AS b ON b.id = a.id + 5 WHERE a.id = t.k",
    "UPDATE {t} AS t SET v = t.v + j.v FROM {j}_view AS j WHERE j.id = t.k",
    "UPDATE {t} AS t SET v = t.v + j.v FROM {j}_barrier AS j WHERE j.id = t.k",
    "UPDATE {t} AS t SET v = t.v + j.v FROM {j}_nested AS j WHERE j.id = t.k",
    "UPDATE {t} AS t SET v = t.v + j.v FROM (SELECT id, sum(v) AS v FROM {j} GROUP BY id) AS j WHERE j.id = t.k",
    "UPDATE {t} AS t SET v = t.v + j.v FROM (SELECT id, v FROM {j} WHERE id < 4 UNION SELECT id, -v FROM {j} WHERE id > 4) AS j WHERE j.id = t.k",
    "UPDATE {t} AS t SET v = t.v + j.v FROM (SELECT id, v FROM {j} ORDER BY id LIMIT 4) AS j WHERE j.id = t.k",
    "WITH j AS MATERIALIZED (TABLE {j}) UPDATE {t} AS t SET v = t.v + j.v FROM j WHERE j.id = t.k",
    "WITH w AS (UPDATE {t} AS t SET v = t.v + j.v FROM {j} AS j WHERE j.id = t.k RETURNING t.*) SELECT * FROM w JOIN {j} USING (id)",
    "UPDATE {t} AS t SET v = v + 5 WHERE k IN (SELECT id FROM {j})",
    "UPDATE {t} AS t SET v = v + 5 WHERE EXISTS (SELECT FROM {j} AS j WHERE j.id = t.k AND j.v > t.v)",
    "UPDATE {t} AS t SET v = v + 5 WHERE NOT EXISTS (SELECT FROM {j} AS j WHERE j.id = t.id + 8)",
    "UPDATE {t} AS t SET v = v + 5 WHERE k NOT IN (SELECT id + 3 FROM {j})",
    "UPDATE {t} AS t SET v = v + (SELECT sum(j.v) FROM {j} AS j WHERE j.id <= t.k) WHERE v < (SELECT count(*) FROM {j})",
    "DELETE FROM {t} AS t USING {j} AS j WHERE j.id = t.k RETURNING t.*, j.*",
    "DELETE FROM {t} AS t WHERE EXISTS (SELECT FROM {j}_view AS j WHERE j.id = t.k)",
    "DELETE FROM {t} AS t WHERE k IN (SELECT max(id) - 3 FROM {j} GROUP BY k)",
    MERGE % "{j}",
    MERGE % "{j}" + INSERT_UNMATCHED,
    MERGE % "{j}_view" + INSERT_UNMATCHED + " WHEN NOT MATCHED BY SOURCE THEN DELETE",
    MERGE % "(SELECT id, sum(v) AS v FROM {j} GROUP BY id)" + INSERT_UNMATCHED,
    "SELECT * FROM {t} AS t JOIN {j} AS j ON j.id = t.k FOR UPDATE OF t",
    "SELECT * FROM {t} AS t JOIN {j} AS j ON j.id = t.k FOR UPDATE",
    "SELECT * FROM {t} AS t LEFT JOIN {j} AS j ON j.id = t.id FOR SHARE OF t",
    "SELECT * FROM {t} AS t JOIN {j}_view AS j ON j.id = t.k ORDER BY t.id LIMIT 3 FOR NO KEY UPDATE OF t",
    "SELECT * FROM {t} AS t WHERE k IN (SELECT id FROM {j}) FOR UPDATE",
    "SELECT * FROM {t} AS t, LATERAL (SELECT max(v) FROM {j} AS j WHERE j.id <= t.id) AS j FOR UPDATE OF t",
    "SELECT count(*), sum(a), sum(b) FROM (SELECT t.v AS a, j.v AS b FROM {t} AS t JOIN {j} AS j ON j.id = t.k FOR UPDATE OF t) AS locked",
)


@dataclass(frozen=True)
class Case:
    target: str
    estimate: int | None
    joined: str
    method: str
    later: str


def all_cases() -> Iterator[Case]:
    """Each combination changes a heap table with each estimate, and one of the other kinds in turn."""
    for number, combination in enumerate(itertools.product(KINDS, JOIN_METHODS, LATER)):
        yield from (Case("heap", estimate, *combination) for estimate in ESTIMATES)
        yield Case(COLD_TARGETS[number % len(COLD_TARGETS)], None, *combination)


CASES = list(all_cases())


def table(is_cold: bool, role: str, name: str) -> Table:
    kind = KINDS.get(name, HEAP)
    return Table("joins_cold" if is_cold else "joins_heap", f"{role}_{name.replace('-', '_')}", kind if is_cold else kind.twin())


def set_up(admin: psycopg.Connection, archiver: Archiver, is_cold: bool, cases: list[Case]) -> None:
    targets = [table(is_cold, "target", name) for name in sorted({case.target for case in cases})]
    joined = [table(is_cold, "joined", name) for name in sorted({case.joined for case in cases})]
    admin.execute(f"CREATE SCHEMA {targets[0].schema}")
    for each in targets + joined:
        admin.execute(each.create(f"{COLUMNS}, PRIMARY KEY ({each.key})"))
        admin.execute(f"INSERT INTO {each} {TARGET_ROWS if each in targets else JOINED_ROWS}")
        if each in targets:
            admin.execute(f"CREATE INDEX ON {each} (k)")
    make_cold(admin, archiver, targets + joined)
    for each in joined:
        # This leaves an undrained row and a tombstone.
        admin.execute(f"UPDATE {each} SET v = v + 1 WHERE id = 7; {VIEWS.format(joined=each)}")


def play(sessions: list[psycopg.Connection], archiver: Archiver, is_cold: bool, case: Case) -> tuple:
    admin, first, second = sessions
    target = table(is_cold, "target", case.target)
    names = {"t": target, "j": table(is_cold, "joined", case.joined), "cutoff": CUTOFF}
    admin.execute(f"TRUNCATE {target}; INSERT INTO {target} {TARGET_ROWS}")
    settle(admin, archiver, target)
    if case.estimate:
        admin.execute("UPDATE pg_class SET relpages = 1, reltuples = %s WHERE oid = %s::regclass", [case.estimate, str(target)])
    run(first, "BEGIN")
    run(second, "BEGIN" + "".join(f"; SET LOCAL enable_{other} = off" for other in JOIN_METHODS if other != case.method))
    has_waited, results = overlap(sessions, EARLIER.format(**names), case.later.format(**names), "COMMIT")
    assert is_cold or (has_waited and not any(isinstance(result, bytes) for result in results)), f"{case} must wait and succeed: {results}"
    return has_waited, results, run(second, "COMMIT"), run(admin, f"TABLE {target}")


def differences(bare: Bare, cases: list[Case]) -> Iterator[str]:
    archiver = Archiver(bare, bare.dir)
    with bare.connect() as admin, bare.connect() as first, bare.connect() as second:
        for is_cold in (False, True):
            set_up(admin, archiver, is_cold, cases)
        for case in cases:
            expected, found = (play([admin, first, second], archiver, is_cold, case) for is_cold in (False, True))
            if expected != found:
                yield f"{case}\n  heap:    {expected}\n  iceberg: {found}"
