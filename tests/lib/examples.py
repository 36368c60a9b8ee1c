"""Reads the examples of a Markdown page, runs them, and compares their output with the page.

An example is a `sql` block, which runs in its own psql session, or a `sh` block with a line that starts with the archiver or the
compactor. A `text` block directly after an example is its output. SQL without such a block must print nothing.

The comparison ignores alignment, row counts, the heading QUERY PLAN and the results of void functions. `…` matches any text.
To exclude an example, put `<!-- not run: REASON -->` on the line before it.
To run one without showing its output, put `<!-- output varies -->` on the line after it.
"""

from __future__ import annotations

import re
import subprocess
from dataclasses import dataclass, field
from pathlib import Path
from textwrap import dedent

from stack import PG_HOME, Postgres

FENCE = re.compile(r"(?:<!-- not run: (?P<reason>[^\n]+) -->\s*)?^ *```(?P<language>\w*)\n(?P<text>.*?)^ *```", re.DOTALL | re.MULTILINE)
VOID_RESULT = re.compile(r"^ *\w+ *\n-+\n(?: \n)+\(\d+ rows?\)$", re.MULTILINE)
DECORATION = re.compile(r"^ *(?:[-+]{3,}|\(\d+ rows?\)|QUERY PLAN) *$", re.MULTILINE)


@dataclass
class Block:
    location: str
    language: str
    text: str
    reason_not_run: str | None
    output: str | None = None

    @property
    def is_example(self) -> bool:
        calls_program = re.search(r"^coldfront-(archiver|compactor) ", self.text, re.MULTILINE) is not None
        return self.language == "sql" or (self.language == "sh" and calls_program)


def blocks(page: Path, section: str | None = None) -> list[Block]:
    """Returns the code blocks of a page, or those below one of its second-level headings."""
    source, found, previous_end = page.read_text(), [], 0
    start, end = 0, len(source)
    if section is not None:
        start = source.index(f"\n## {section}\n")
        end = (source + "\n## ").index("\n## ", start + 1)
    for fence in FENCE.finditer(source, start, end):
        if found and fence["language"] == "text" and source[previous_end : fence.start()].isspace():
            found[-1].output = fence["text"]
        else:
            line = source.count("\n", 0, fence.start("text"))
            found.append(Block(f"{page.name}:{line}", fence["language"], dedent(fence["text"]), fence["reason"]))
            if source.startswith("\n<!-- output varies -->", fence.end()):
                found[-1].output = "…"
        previous_end = fence.end()
    return found


def examples(page: Path, section: str | None = None) -> list[Block]:
    return [block for block in blocks(page, section) if block.is_example and not block.reason_not_run]


def matches(documented: str, printed: str) -> bool:
    def words(output: str) -> str:
        return " ".join(DECORATION.sub("", VOID_RESULT.sub("", output)).split())

    return re.fullmatch(".*".join(re.escape(part.strip()) for part in words(documented).split("…")), words(printed)) is not None


@dataclass
class Terminal:
    """Runs examples against one database, as the server's operating system user."""

    server: Postgres
    database: str
    # Maps the hosts and credentials of a page to those of the test.
    placeholders: dict[str, str] = field(default_factory=dict)
    # Whether the page also shows the notices and warnings of its SQL.
    shows_notices: bool = False
    # A pattern for the figures that differ from run to run. The page shows those of one run.
    varying: str | None = None

    def without_varying(self, output: str) -> str:
        return re.sub(self.varying, "#", output) if self.varying else output

    def failure(self, example: Block) -> str | None:
        """Runs the example. Returns a description if it fails or prints something other than the page shows."""
        script = example.text
        for placeholder, value in self.placeholders.items():
            script = script.replace(placeholder, value)
        assert "example.com" not in script, f"{example.location}: the test must replace this host with one of its own"
        assert "_secret_identity(" not in script, f"{example.location}: the test must not use this machine's identity"
        options = self.server.run_as()
        options["env"] |= {"PGHOST": "127.0.0.1", "PGPORT": str(self.server.port), "PGUSER": self.server.user, "PGDATABASE": self.database}
        options["env"]["PATH"] = f"{PG_HOME / 'bin'}:/usr/bin:/bin"
        command = ["psql", "-Xq", "-v", "ON_ERROR_STOP=1"] if example.language == "sql" else ["sh", "-eu"]
        done = subprocess.run(command, input=script, capture_output=True, text=True, cwd="/", timeout=180, **options)
        if done.returncode != 0:
            return f"{example.location} failed:\n{done.stderr}"
        is_compared = example.language == "sql" or example.output is not None
        printed = done.stderr + done.stdout if self.shows_notices and example.language == "sql" else done.stdout
        if is_compared and not matches(self.without_varying(example.output or ""), self.without_varying(printed)):
            return f"{example.location} printed:\n{printed}\nThe page shows:\n{example.output or 'no output'}"
        return None

    def run(self, steps: list[Block]) -> None:
        assert steps, "the page has no examples"
        for example in steps:
            failure = self.failure(example)
            assert failure is None, failure
