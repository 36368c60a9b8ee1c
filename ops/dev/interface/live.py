"""Asks the installed product for its interface, and completes the answers from the sources."""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager
from urllib.request import urlopen

import rest_endpoint  # type: ignore[import-not-found]
from bare import Bare  # type: ignore[import-not-found]
from ports import free_port  # type: ignore[import-not-found]
from psycopg.rows import class_row
from reference import metrics, programs, settings
from reference.product import ROOT, Connection
from stack import LOCAL  # type: ignore[import-not-found]

from . import sources
from .records import REQUIRES, Record

TABLES = """
CREATE TABLE cold (id integer PRIMARY KEY, v integer, note text) USING iceberg;
CREATE INDEX ON cold (v);
CREATE TABLE tiered (ts date NOT NULL);
INSERT INTO cold SELECT i, i, 'note' FROM generate_series(1, 100) AS i;
INSERT INTO tiered VALUES ('2020-01-01')
"""
PREPARATIONS = [TABLES, "SELECT coldfront.drain('cold')", "CALL coldfront.tier_table('tiered', 'ts', '30 days')", "CALL coldfront.archive_now('tiered')"]
# Each statement is explained under a value of coldfront.force_plan.
EXPLAINED = [
    ("engine", "SELECT count(*) FROM cold WHERE note LIKE 'n%'"),
    ("scan", "SELECT * FROM tiered"),
    ("engine", "SELECT sum(v), max(pg_column_size(note)) FROM cold"),
    ("index", "SELECT * FROM cold WHERE v > 98 ORDER BY v DESC LIMIT 1"),
    ("off", "SELECT * FROM cold WHERE id = 1"),
]
# These keys need a fault, a large table or a vector index, so it suffices that the source has them.
RARE_KEYS = {"Cold Index If Few Rows", "Engine Clusters Probed", "Engine Fallback", "Engine Rows Kept For All Scans"}


@contextmanager
def running_server() -> Iterator[Bare]:
    changed = {
        "coldfront.auto_maintenance": "off",
        "coldfront.status_interval": "0",
        "coldfront.engine_metrics_listen": f"127.0.0.1:{free_port()}",
        "coldfront.engine_wait_ms": "60s",
        "fsync": "off",
    }
    with Bare(LOCAL / f"tests/interface-{os.getpid()}", **changed) as server:
        yield server


def server_settings(db: Connection) -> Record:
    names = db.execute("SELECT name FROM unnest(%s::text[]) AS name WHERE current_setting(name, true) IS NOT NULL", [list(sources.setting_names(ROOT))])
    found: Record = {f"setting {name}": set() for (name,) in names}
    for setting in db.cursor(row_factory=class_row(settings.Setting)).execute(settings.QUERY):
        properties = {f"context {setting.context}", f"default {setting.boot_val or 'empty'}", *(f"value {value}" for value in setting.enumvals or [])}
        found[f"setting coldfront.{setting.name}"] = properties | ({f"unit {setting.unit}"} if setting.unit else set())
    return found


def flag_properties(description: str) -> set[str]:
    notes = dict(re.findall(r"\[(default|env|possible values): ([^]]*)\]", description))
    found = {f"value {value}" for value in notes.get("possible values", "").split(", ") if value}
    if "env" in notes:
        found.add(f"env {notes['env'].partition('=')[0]}")
    # A default that is described in words can be reworded without changing.
    if re.fullmatch(r"[^\s$]+|\d+ \w+", notes.get("default", "")):
        found.add(f"default {notes['default']}")
    return found


def command_line(program: str, *command: str) -> Record:
    """The general options are listed for the program only, although each of its commands accepts them."""
    text, name = programs.usage(program, *command), " ".join([program, *command])
    mandatory = re.sub(r"\[.*?\]| <\w+>", "", text.partition("Usage: ")[2].splitlines()[0])
    found = {f"command {name}": {REQUIRES + flag for flag in re.findall(r"(?<= )--[\w-]+", mandatory)}}
    for term, description in programs.entries(text, "Options", *([] if command else ["General options"])).items():
        found |= {f"flag {name} {flag}": flag_properties(description) for flag in re.findall(r"(?<!\S)--?[\w-]+", term)}
    for flag, default in re.findall(r"(--[\w-]+) ('[^']*'|\w+)", re.sub(r"\(.*?\)", "", text.partition("\nDefaults: ")[2])):
        found[f"flag {name} {flag}"].add(f"default {default}")
    for subcommand in programs.entries(text, "Commands"):
        found |= command_line(program, *command, subcommand)
    return found


def keys_in(value: object) -> set[str]:
    if isinstance(value, dict):
        return set(value).union(*map(keys_in, value.values()))
    return set().union(*map(keys_in, value)) if isinstance(value, list) else set()


def explain_keys(db: Connection) -> Record:
    """The source tells ColdFront's keys from PostgreSQL's."""
    own, shown = sources.explain_keys(ROOT), set(RARE_KEYS)
    for plan, statement in EXPLAINED:
        db.execute(f"SET coldfront.force_plan = {plan}")
        shown |= keys_in(db.execute(f"EXPLAIN (ANALYZE, VERBOSE, FORMAT JSON) {statement}").fetchall()[0][0])
    if unseen := sorted(own - shown):
        raise ValueError(f"no statement in EXPLAINED of ops/dev/interface/live.py shows these keys of EXPLAIN: {unseen}")
    return {f"explain {key}": set() for key in own}


def served_metrics(address: str) -> Record:
    """A program shows a metric only once that has a value, so the lists in the source supply those that the engine does not show."""
    described = (metric for path in metrics.SOURCES for metric in metrics.described_in((ROOT / path).read_text()))
    found = {f"metric {metric.name}": {metric.kind, *(f"label {label}" for label in metric.labels)} for metric in described}
    with urlopen(f"http://{address}/metrics", timeout=60) as response:
        text = response.read().decode()
    # The engine also serves the reports of background workers, but the time of their arrival varies.
    for name, kind in re.findall(r"^# TYPE (coldfront_(?:engine|gateway)_\w+) (\w+)", text, re.MULTILINE):
        if series := re.findall(rf"^{name}(?:_count)?(\{{.*\}})? ", text, re.MULTILINE):
            found[f"metric {name}"] = {kind, *(f"label {label}" for label in re.findall(r'(\w+)="(?:[^"\\]|\\.)*"', "".join(series)))}
    return found


def routes(server: Bare, address: str) -> Record:
    """Returns the routes that answer a valid request. All programs share the code for /metrics and /healthz."""
    found: Record = {}
    for path in ("/healthz", "/metrics"):
        with urlopen(f"http://{address}{path}", timeout=60):
            found[f"route GET {path}"] = set()
    with rest_endpoint.running(server.pg) as endpoint:
        for method, path in sources.catalog_routes(ROOT):
            response = endpoint.log_in() if path == "oauth/tokens" else endpoint.ask(path.format("public", "cold"), method=method)
            if response.ok:
                found[f"route {method} /{{}}/v1/{path}"] = {f"status {response.status_code}"}
    return found


def record(server: Bare) -> Record:
    """Creates tables and a role, so it runs once for each server."""
    address = server.pg.settings["coldfront.engine_metrics_listen"]
    found = sources.packaged_ports(ROOT) | sources.configuration_keys((ROOT / "common/core/src/config.rs").read_text())
    for program in programs.NAMES:
        found |= command_line(program)
    with server.connect() as db:
        for statement in [*PREPARATIONS, f"CREATE ROLE analyst LOGIN PASSWORD '{rest_endpoint.PASSWORD}'; GRANT SELECT ON cold TO analyst"]:
            db.execute(statement)
        found |= server_settings(db) | explain_keys(db)
    return found | served_metrics(address) | routes(server, address)
