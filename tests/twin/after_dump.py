"""Runs the twin scripts for DDL in sessions that have the settings of a dump, against ordinary sessions on heap tables.

    after_dump.py MODE superuser|owner PREAMBLE
"""

from __future__ import annotations

import dataclasses
import re
import sys

import modes
import owning
import run
from script import Script, Statement, parse
from session import Outcome, Session

SCRIPTS = ["constraint-names", "ddl-columns", "defaults-and-generated", "foreign-keys", "locking-and-ddl", "widened-columns"]
TIMEOUT_S = 120


def qualified(text: str, names: set[str], schema: str) -> str:
    """Without a search path, each name needs its schema. A mistake here shows as a difference from the heap."""
    name = rf"\b(?:{'|'.join(names)})\b(?!\.)"
    names_after_keyword = rf"\b(?:TABLE|VIEW|INTO|FROM|JOIN|UPDATE|REFERENCES|TRUNCATE|COPY|ONLY|USING) {name}(?:, {name})*|'{name}'::regclass"
    return re.sub(names_after_keyword, lambda found: re.sub(name, rf"{schema}.\g<0>", found[0]), text)


def enter_dump(session: Session, script: Script, schema: str, preamble: str) -> None:
    created = re.findall(r"CREATE (?:TABLE|VIEW) (\w+)", script.path.read_text())
    names, run_plain = {table.name for table in script.tables} | set(created), session.run

    def run_qualified(statement: Statement) -> Outcome:
        return run_plain(dataclasses.replace(statement, text=qualified(statement.text, names, schema)))

    assert not run_plain(preamble).error
    session.run = run_qualified


def compare(script: Script, mode: modes.Heap, is_owner: bool, preamble: str) -> None:
    heap, other = (run.Side(it, TIMEOUT_S, is_owner) for it in (modes.Heap(beside=mode), mode))
    owning.prepare(heap.admin)
    heap.set_up(script)
    other.set_up(script)
    for number in {statement.session for statement in script.body}:
        enter_dump(other.session(number), script, mode.schema, preamble)
    for statement in script.body:
        run.step(script, statement, heap, other, run.Totals())
    run.final_state(script, heap, other)
    for side in heap, other:
        side.tear_down(script)
        side.close()


def main(mode_name: str, user: str, preamble: str) -> None:
    mode = modes.MODES[mode_name]()
    scripts = [script for name in SCRIPTS if mode.runs(script := parse(run.HERE / f"{name}.sql"))]
    refused = 0
    for script in scripts:
        try:
            compare(script, mode, user == "owner", preamble)
        except modes.Refused as reason:
            print(f"skipped {script.path.name}: {reason}")
            refused += 1
    assert refused < len(scripts)


if __name__ == "__main__":
    main(*sys.argv[1:])
