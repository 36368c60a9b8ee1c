"""Describes the state of the qualification of the working tree, in Markdown."""

from __future__ import annotations

import time
from collections.abc import Iterable

from . import checkout, plan, records
from .records import PASSED, Record
from .run import Run
from .sources import Sources


def duration(seconds: float) -> str:
    if seconds < 120:
        return f"{seconds:.0f} s"
    hours, minutes = divmod(round(seconds / 60), 60)
    return f"{hours} h {minutes} min" if hours else f"{minutes} min"


def table(headings: list[str], rows: Iterable[list[str]]) -> str:
    lines = [headings, ["---"] * len(headings), *rows]
    return "\n".join("| " + " | ".join(cell.replace("|", r"\|") for cell in line) + " |" for line in lines)


def log_of(record: Record) -> str:
    return f"`{record.log.relative_to(records.home())}`" if record.log.exists() else "on another machine"


def seed_of(record: Record) -> str:
    return "" if record.seed is None else str(record.seed)


def start_of(record: Record) -> str:
    return time.strftime("%Y-%m-%d %H:%M", time.gmtime(record.started))


class Report:
    def __init__(self) -> None:
        sources = Sources()
        self.product = sources.product
        self.results = {run: records.result(run, sources.key(run)) for run in plan.RUNS}
        self.passed = {run.name: record for run, record in self.results.items() if record and record.outcome == PASSED}
        self.failures = [record for record in records.attempts() if record.has_failed]
        # A run that passes when it is repeated may only have avoided the fault.
        self.unexplained = [record for record in self.failures if record.run in self.passed and not record.explanation]
        self.is_complete = len(self.passed) == len(plan.RUNS)
        self.is_qualified = self.is_complete and not self.unexplained

    def summary(self) -> str:
        spent = duration(sum(record.seconds for record in self.passed.values()))
        text = f"{len(self.passed)} of {len(plan.RUNS)} runs have passed, in {spent}."
        if kept := sum(record.is_kept for record in self.passed.values()):
            text += f" Of those, {kept} ran on older sources."
        if not self.is_complete:
            failed = sum(1 for record in self.results.values() if record and record.has_failed)
            left = duration(sum(records.expected_s(run) for run in plan.RUNS if run.name not in self.passed))
            text += f" Failed: {failed}. The remaining runs take an estimated {left}."
        if self.unexplained:
            text += f" Earlier failures without an explanation: {len(self.unexplained)}. Write each cause in `explanation.txt` beside its log."
        return f"{'Qualified' if self.is_qualified else 'Not qualified'}. {text}"

    def row(self, run: Run) -> list[str]:
        start = [run.name, ", ".join(map(str, run.versions)), f"`make {run.arguments.replace(' SEED={seed}', '')}`"]
        record = self.results[run]
        if not record:
            return [*start, "not run", "", f"{duration(records.expected_s(run))} (estimate)", ""]
        outcome = f"**{record.outcome}**" if record.has_failed else record.outcome
        if record.is_kept:
            outcome += f" on the older commit {record.commit}"
        if failures := sum(1 for failure in self.failures if failure.run == run.name and failure != record):
            outcome += f"; earlier failures: {failures}"
        if record.repeated:
            outcome += f"; tests repeated after a timeout: {record.repeated}"
        return [*start, outcome, seed_of(record), duration(record.seconds), log_of(record)]

    def sequel(self, failure: Record) -> str:
        passed = self.passed.get(failure.run)
        if not passed:
            return "It has not passed on these sources."
        if passed.key == failure.key:
            return "**It passed without any change.**"
        return f"It passed with {'changed tests' if passed.product == failure.product else 'a changed product'}."

    def markdown(self) -> str:
        builds = ", ".join(f"`{build}`" for build in sorted({record.build for record in self.passed.values() if not record.is_kept}))
        state = " with uncommitted changes" if checkout.uncommitted() else ""
        parts = [
            f"# Qualification of ColdFront {checkout.version()}",
            self.summary(),
            f"This is commit {checkout.commit()}{state}, and the product's sources have the key `{self.product}`. "
            + (f"Their release build has the checksum {builds}, which can differ between clones. " if builds else "")
            + f"The logs are in `qualification/{checkout.version()}` of the cache directory.",
            table(["Run", "PostgreSQL", "Command", "Result", "Seed", "Duration", "Log"], map(self.row, plan.RUNS)),
        ]
        if self.failures:
            rows = [
                [it.run, start_of(it), it.commit, it.outcome, seed_of(it), self.sequel(it), it.explanation or "none", log_of(it)]
                for it in self.failures
            ]
            parts += ["## Failures", table(["Run", "Start (UTC)", "Commit", "Result", "Seed", "Since then", "Explanation", "Log"], rows)]
        parts += ["## Left out", table(["Target", "Reason"], ([f"`make {target}`", reason] for target, reason in plan.LEFT_OUT.items()))]
        return "\n\n".join([*parts, "\n".join(f"* {limit}" for limit in plan.LIMITS)]).rstrip() + "\n"
