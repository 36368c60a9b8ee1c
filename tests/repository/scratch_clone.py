"""A small repository with the real programs for qualification and release, whose targets are stand-ins that take no time."""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from pathlib import Path

from stack import REPO

OWN_RULES = re.findall(r"^(?:qualify(?:-\w+)?|release|release-data):.*\n\t.*\n", (REPO / "Makefile").read_text(), re.MULTILINE)
MAKEFILE = """SHELL := /bin/bash
install:
\t@ops/dev/build.sh
package:
\t@echo "$$PROFILE $(FORMATS)" >$(OUT)/package-$(VERSION) && eval "$$WHILE_PACKAGING"
first: install ## SEED= ROUNDS=
\t@tests/target.sh first $(SEED) $(ROUNDS) && python3 tests/first.py
second: install
\t@tests/target.sh second && python3 tests/second.py
tidy:
\t@echo tidy >>$$CALLS
emulated:
"""
PLAN = """from .run import Run
RUNS = [Run("first", "first SEED={seed}", 10, cleanup="tidy"), Run("second", "second", 1, versions=(17,))]
LEFT_OUT = {"emulated": "It needs an emulator."}
LIMITS = ["The runs are small."]
NOT_TESTS = {"install", "package", "tidy", "qualify", "qualify-report", "qualify-save", "qualify-keep", "release", "release-data"}
"""
FILES = {
    "Makefile": MAKEFILE + "".join(OWN_RULES),
    "ops/qualify/plan.py": PLAN,
    ".gitignore": "/.local\n__pycache__/\n",
    "CHANGELOG.md": "## [1.2.3]\n",
    "docs/page.md": "A page.\n",
    "extension/coldfront.control": "default_version = '1.2.3'\n",
    "extension/src/lib.rs": "// The product.\n",
    "ops/dev/build.sh": """#!/bin/bash -e
mkdir -p .local/pg18/{lib,share/extension} .local/venv/bin
echo "$PROFILE $CARGO_INCREMENTAL" | cat - extension/src/lib.rs >.local/pg18/lib/coldfront.so
echo script >.local/pg18/share/extension/coldfront--1.2.3.sql
ln -sf "$(command -v python3)" .local/venv/bin/python
eval "$WHILE_BUILDING"
""",
    "ops/dev/other-version.sh": '#!/bin/bash -e\necho "$1" >.local/other-version\n',
    "tests/data/generate.py": "import sys\nopen('tests/data/stored', 'w').write(sys.argv[1])\n",
    # The variable IN_first or IN_second makes a target fail, hang or change a file.
    "tests/target.sh": '#!/bin/bash -e\necho "$*" >>"$CALLS"\necho "output of $1"\nname=IN_$1\neval "${!name}"\n',
    "tests/first.py": "import helper\n",
    "tests/helper.py": "CASES = 'cases.sql'\n",
    "tests/cases.sql": "SELECT 1;\n",
    "tests/second.py": '"""Unlike first.py, this needs no helper.py."""\n',
}


class Clone:
    """Clones in the same directory share their cache, as those of one user do."""

    def __init__(self, path: Path) -> None:
        self.path, self.calls_file = path, path.parent / "calls"
        self.records = path.parent / "cache/qualification/1.2.3"
        identity = {f"GIT_{role}_{part}": "tester" for role in ("AUTHOR", "COMMITTER") for part in ("NAME", "EMAIL")}
        self.environment = {"PATH": os.environ["PATH"], "HOME": str(path.parent), "COLDFRONT_CACHE": str(path.parent / "cache"), **identity}
        self.environment["CALLS"] = str(self.calls_file)

    @classmethod
    def create(cls, directory: Path) -> Clone:
        clone = cls(directory / "clone")
        for folder in ("ops/qualify", "ops/release"):
            shutil.copytree(REPO / folder, clone.path / folder, ignore=shutil.ignore_patterns("__pycache__", "results.jsonl"))
        for name, text in {**FILES, "ops/dev/env.sh": (REPO / "ops/dev/env.sh").read_text()}.items():
            clone.append(name, text, mode="w")
        clone.git("init", "--quiet")
        clone.commit()
        return clone

    def append(self, name: str, text: str = "\n", mode: str = "a") -> None:
        path = self.path / name
        path.parent.mkdir(parents=True, exist_ok=True)
        with path.open(mode) as file:
            file.write(text)
        if name.endswith(".sh"):
            path.chmod(0o755)

    def git(self, *arguments: str) -> str:
        return subprocess.check_output(["git", *arguments], cwd=self.path, env=self.environment, text=True).strip()

    def commit(self) -> None:
        self.git("add", "--all")
        self.git("commit", "--quiet", "--message", "Change")

    def start(self, *arguments: str, **variables: str) -> subprocess.Popen:
        self.calls_file.write_text("")
        environment = self.environment | variables
        return subprocess.Popen(["make", *arguments], cwd=self.path, env=environment, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)

    def make(self, *arguments: str, fails: bool = False, **variables: str) -> str:
        process = self.start(*arguments, **variables)
        printed = process.communicate(timeout=120)[0]
        assert (process.returncode != 0) == fails, printed
        return printed

    def calls(self) -> list[list[str]]:
        """Returns the targets that the last command ran, with their arguments."""
        return [line.split() for line in self.calls_file.read_text().splitlines() if line != "tidy"]

    def qualify(self, *arguments: str, fails: bool = False, **variables: str) -> list[str]:
        self.make("qualify", *arguments, fails=fails, **variables)
        return [call[0] for call in self.calls()]

    def attempts(self, run: str) -> list[dict]:
        found = [json.loads(path.read_text()) | {"directory": path.parent} for path in self.records.glob(f"{run}/*/record.json")]
        return sorted(found, key=lambda record: record["started"])
