"""A Prometheus that scrapes the programs of a stack."""

from __future__ import annotations

import json
import subprocess
import urllib.parse
import urllib.request
from pathlib import Path

from ports import free_port
from stack import REPO, wait_until

MONITORING = REPO / "ops/monitoring"
RULES = MONITORING / "coldfront.rules.yml"


class Prometheus:
    """It has the alerts as its rules, and runs until the end of a `with`."""

    def __init__(self, directory: Path, targets: list[int], every_s: int = 1, rules: Path = RULES) -> None:
        self.port, self.log = free_port(), directory / "prometheus.log"
        scrape = {"job_name": "coldfront", "static_configs": [{"targets": [f"127.0.0.1:{port}" for port in targets]}]}
        config = {"global": {"scrape_interval": f"{every_s}s", "evaluation_interval": f"{every_s}s"}, "scrape_configs": [scrape],
                  "rule_files": [str(rules)]}  # fmt: skip
        (directory / "prometheus.yml").write_text(json.dumps(config))
        options = [f"--config.file={directory}/prometheus.yml", f"--storage.tsdb.path={directory}/prometheus", f"--web.listen-address=127.0.0.1:{self.port}"]
        with self.log.open("w") as log:
            self.process = subprocess.Popen(["prometheus", *options], stderr=log)

    def __enter__(self) -> Prometheus:
        try:
            wait_until("Prometheus to answer", lambda: self.ask("targets")["activeTargets"], 60, self.log)
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_: object) -> None:
        self.process.terminate()
        self.process.wait()

    def ask(self, what: str, **parameters: object) -> dict:
        address = f"http://127.0.0.1:{self.port}/api/v1/{what}?{urllib.parse.urlencode(parameters)}"
        with urllib.request.urlopen(address, timeout=30) as answer:
            return json.load(answer)["data"]
