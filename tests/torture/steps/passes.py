"""The steps of both methods of tiering, as calls that can be made one at a time, in any order and with outdated arguments.

A `Pass` stands for an archiver. It remembers what earlier steps have returned, and knows which step would be the right one.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator

import psycopg
from bare import Bare
from psycopg import sql

TABLE, NAME = "'public.t'::regclass", "'public', 't'"
# Each query is named, and the columns of its first row become the arguments of later ones.
BY_ROWS = {
    "tiers": f"SELECT count(*) FROM coldfront._row_tiers({NAME})",
    "advance": f"SELECT coldfront._for_owner({TABLE}, '_advance_row_cutoff')",
    "find": f"SELECT coldfront._first_pass_id({TABLE}) AS first",
    "copy": f"SELECT coldfront._step_for_owner({TABLE}, '_first_pass_step', %(first)s) AS phase",
    "exchange": f"SELECT coldfront._step_for_owner({TABLE}, '_finish_first_pass', %(first)s) AS phase",
    "drop": f"SELECT coldfront._step_for_owner({TABLE}, '_drop_former_files', %(first)s)",
    "fail": f"SELECT coldfront._fail_first_pass({TABLE}, %(first)s, NULL)",
    "discard": f"SELECT coldfront._for_owner({TABLE}, '_discard_first_pass')",
    "undo": f"SELECT coldfront._for_owner({TABLE}, '_undo_first_pass')",
    "restore": f"SELECT moved FROM coldfront._restore_rows({TABLE}, coldfront._restore_bound({TABLE}))",
    "lower": f"SELECT coldfront._for_owner({TABLE}, '_lower_row_cutoff')",
    "begin": f"SELECT pass, in_phase AS phase FROM coldfront._begin_row_pass({TABLE})",
    "move": f"SELECT is_done FROM coldfront._move_rows({TABLE}, 1000, coalesce(%(pass)s::bigint, %(first)s))",
    "pack": f"SELECT coldfront._pack_next_rows({TABLE}, coalesce(%(pass)s::bigint, %(first)s))",
    "next": f"SELECT coldfront._next_row_phase({TABLE}, coalesce(%(pass)s::bigint, %(first)s), %(phase)s) AS phase",
    "begin untiering": f"SELECT coldfront._begin_untiering({TABLE}) AS untiering",
    "untier": f"SELECT coldfront._untier_step({TABLE}, %(untiering)s, NULL, false)",
}
# Release 0.5.0 has no numbers for its passes. With its programs in COLDFRONT_PG_HOME, these orders lose rows.
BY_ROWS_OF_0_5 = {
    "find": f"SELECT CASE WHEN coldfront._first_pass_target({TABLE}) IS NOT NULL THEN 1 END AS first",
    "copy": f"SELECT coldfront._for_owner({TABLE}, '_first_pass_step') AS phase",
    "exchange": f"SELECT coldfront._for_owner({TABLE}, '_finish_first_pass') AS phase",
    "drop": BY_ROWS["discard"],
    "fail": f"SELECT coldfront._fail_first_pass({TABLE})",
    "begin": f"SELECT coldfront._begin_row_pass({TABLE}) AS phase",
    "move": f"SELECT is_done FROM coldfront._move_rows({TABLE}, 1000)",
    "pack": f"SELECT coldfront._pack_next_rows({TABLE})",
    "next": f"SELECT coldfront._next_row_phase({TABLE}) AS phase",
    "begin untiering": f"SELECT coldfront._begin_untiering({TABLE})",
    "untier": f"SELECT coldfront._untier_step({TABLE}, NULL, false)",
}
BY_PARTITIONS = {
    "prepare": f"SELECT coldfront._tier_prepare({NAME})",
    "convert": f"SELECT coldfront._tier_convert({NAME})",
    "hold": f"SELECT coldfront._hold_lake_table({NAME})",
    "strays": "SELECT coldfront._drop_stray_captures()",
    "range": f"SELECT coldfront._next_cutoff({NAME}, NULL) AS upper",
    "open": f"SELECT coldfront._attempt_open({NAME}, %(upper)s) AS attempt",
    "watch": "SELECT count(coldfront._attempt_watch(attempt_id, l)) FROM coldfront.archive_attempt, unnest(leaves) AS l WHERE attempt_id = %(attempt)s",
    "purge": "SELECT coldfront._attempt_purge(%(attempt)s)",
    "export": None,
    "end export": "SELECT coldfront._attempt_exported(%(attempt)s, 0)",
    "note": "SELECT coldfront._attempt_note_snapshot(%(attempt)s)",
    "replay": "SELECT changes FROM coldfront._attempt_replay(%(attempt)s, false)",
    "sum": "SELECT row_count, checksum FROM coldfront._attempt_replay(%(attempt)s, true)",
    "verify": "SELECT coldfront._attempt_verify(%(attempt)s, %(row_count)s, %(checksum)s)",
    "cut over": "SELECT CASE WHEN coldfront._attempt_lock(%(attempt)s, false) = 0 THEN coldfront._attempt_flip(%(attempt)s) IS NULL END AS flipped",
    "flip": "SELECT coldfront._attempt_flip(%(attempt)s)",
    "drop partitions": "SELECT coldfront._attempt_drop(%(attempt)s)",
    "purge invisible": f"SELECT coldfront._purge_invisible({NAME})",
}
ARGUMENTS = ["first", "pass", "phase", "is_done", "upper", "attempt", "row_count", "checksum", "flipped", "untiering"]
# A step that does not get on is repeated at most this often.
REPEATS_MAX = 40


class Pass:
    def __init__(self, bare: Bare, steps: dict[str, str | None], counts: Counter[str]) -> None:
        self.bare, self.steps, self.counts = bare, steps, counts
        self.known: dict[str, object] = dict.fromkeys(ARGUMENTS)
        self.script = self.by_rows() if "advance" in steps else self.by_partitions()

    def take(self, db: psycopg.Connection, step: str) -> None:
        if step == "export":
            self.export(db)
            return
        cursor = db.execute(self.steps[step], self.known)
        self.known |= zip((column.name for column in cursor.description), cursor.fetchone() or [], strict=False)
        self.counts["exchanges"] += step == "exchange" and self.known["phase"] == "moving rows"
        self.counts["cutovers"] += step == "flip" or (step == "cut over" and self.known["flipped"] is not None)

    def export(self, db: psycopg.Connection) -> None:
        attempt, rows = self.known["attempt"], 0
        with db.transaction():
            db.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
            (snapshot,) = db.execute("SELECT coldfront._attempt_snapshot(%s)", [attempt]).fetchone()
            pieces = db.execute("SELECT coldfront._attempt_pieces(%s, 1)", [attempt]).fetchall()
            with self.bare.connect() as other:
                other.execute("SET lock_timeout = '1s'; SELECT coldfront._work_on('public', 't')")
                for (piece,) in pieces:
                    other.execute(sql.SQL("BEGIN ISOLATION LEVEL REPEATABLE READ; SET TRANSACTION SNAPSHOT {}").format(snapshot))
                    rows += other.execute("SELECT coldfront._attempt_copy(%s, %s)", [attempt, piece]).fetchone()[0]
                    other.execute("COMMIT")
            db.execute("SELECT coldfront._attempt_exported(%s, %s)", [attempt, rows])

    def by_rows(self) -> Iterator[str]:
        yield from ["advance", "find"]
        for _ in range(REPEATS_MAX if self.known["first"] else 0):
            yield "exchange" if self.known["phase"] == "ready" else "copy"
            if self.known["phase"] == "outdated":
                return
            if self.known["phase"] == "moving rows":
                yield "drop"
                break
        yield "begin"
        for _ in range(REPEATS_MAX):
            if self.known["phase"] in (None, "done", "outdated"):
                return
            yield "move" if self.known["phase"] == "moving rows" else "pack"
            if self.known["is_done"] is not False:
                yield "next"

    def by_partitions(self) -> Iterator[str]:
        yield from ["prepare", "convert", "hold", "range"]
        if self.known["upper"] is not None:
            yield from ["open", "watch", "purge", "export", "sum", "verify", "note", "cut over", "drop partitions", "purge invisible"]
