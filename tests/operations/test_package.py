"""Tests the contents of the Debian packages, and runs a server from them with the programs, example configuration,
units, metrics, alerts and dashboard.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path

import moved_postgres
import pytest
import stack as stack_module
from archive import make
from conftest import SCRATCH
from metrics import scrape
from probe import create
from prometheus import MONITORING, Prometheus
from stack import REPO, Stack, wait_until
from stored import RELEASES
from strictyaml import load

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.postgres(18, "what the packages and the reference pages are made for")]
SERVER, SHARE, PROGRAMS = "usr/lib/postgresql/18", "usr/share/postgresql/18", "usr/lib/coldfront"
UNITS = ["coldfront-engine", "coldfront-archiver", "coldfront-compactor", "coldfront-endpoint"]
DROP_INS = [f"usr/lib/systemd/system/{server}.service.d/coldfront.conf" for server in ("postgresql@", "patroni")]
CONFIG = "etc/coldfront/coldfront.toml"


@pytest.fixture(scope="module")
def root() -> Iterator[Path]:
    """The packages, unpacked over a server that lies where Debian puts it."""
    made = SCRATCH / f"package-{os.getpid()}"
    shutil.rmtree(made, ignore_errors=True)
    (made / "out").mkdir(parents=True)
    arch = subprocess.check_output(["dpkg", "--print-architecture"], text=True).strip()
    (made / f"out/coldfront_0.0.1-1_{arch}.deb").touch()
    options = {"OUT": str(made / "out"), "FORMATS": "deb symbols", "COMPRESSION": "none"}
    packages = subprocess.check_output([REPO / "ops/package/package.sh"], text=True, env=os.environ | options).splitlines()
    assert {str(path) for path in (made / "out").iterdir()} == set(packages), "packages of an older version stay"
    root = made / "root"
    for package in packages:
        subprocess.run(["dpkg-deb", "--extract", package, root], check=True)
    shutil.rmtree(made / "out")
    yield root
    shutil.rmtree(made)


@pytest.fixture(scope="module")
def files(root: Path) -> list[str]:
    return sorted(str(path.relative_to(root)) for path in root.rglob("*") if not path.is_dir())


@pytest.fixture(scope="module")
def ports() -> dict[str, int]:
    return stack_module.free_ports(["engine", "archiver", "compactor"])


@pytest.fixture(scope="module")
def config(root: Path, ports: dict[str, int]) -> Path:
    """The example with every key in use, for this test's database and ports."""
    text = re.sub(r"^#(?=[a-z_-]+ = )", "", (root / CONFIG).read_text(), flags=re.MULTILINE)
    text = re.sub(r"^dsn = .*", 'dsn = "postgres:///coldfront"', text, flags=re.MULTILINE)
    text = re.sub(r'^([a-z-]+|schedule) = "0 .*"', r'\1 = "* * * * * *"', text, flags=re.MULTILINE)
    for name, port in zip(("9190", "9188", "9189"), ports.values(), strict=True):
        text = text.replace(name, str(port))
    path = root.parent / "coldfront.toml"
    path.write_text(text)
    return path


@pytest.fixture(scope="module")
def server(root: Path, files: list[str], ports: dict[str, int], config: Path) -> Iterator[Stack]:
    """`files` is what the package has: PostgreSQL's own come now."""
    (root / SERVER / "share").symlink_to(root / SHARE)
    moved_postgres.install(root / SERVER)
    settings = {
        "fsync": "off", "coldfront.engine_metrics_listen": f"127.0.0.1:{ports['engine']}",
        "coldfront.supervise": "engine, archiver, compactor", "coldfront.config_file": str(config),
    }  # fmt: skip
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(stack_module, "PG_HOME", root / SERVER)
        with Stack(SCRATCH / f"packaged-{os.getpid()}", settings=settings) as made:
            yield made


def test_the_packages_contain_the_extension_and_the_programs(root: Path, files: list[str]) -> None:
    control = (REPO / "extension/coldfront.control").read_text()
    version = re.search(r"default_version = '(.*)'", control)[1]
    extension = {f"{SHARE}/extension/{name}" for name in (
        "coldfront.control", f"coldfront--{version}.sql", *(f"coldfront--{old}--{version}.sql" for old in RELEASES))}  # fmt: skip
    assert {path for path in files if path.startswith(f"{SHARE}/extension")} == extension
    assert {path for path in files if path.startswith(SERVER)} == {
        *(f"{SERVER}/bin/{unit}" for unit in UNITS), f"{SERVER}/lib/coldfront.so"}  # fmt: skip
    assert {path for path in files if path.startswith(PROGRAMS) and "/duckdb/" not in path} == {
        *(f"{PROGRAMS}/bin/{unit}" for unit in UNITS), f"{PROGRAMS}/lib/libduckdb.so"}  # fmt: skip
    assert {path for path in files if path.startswith("usr/lib/systemd")} == {
        *(f"usr/lib/systemd/system/{unit}.service" for unit in UNITS), *DROP_INS}  # fmt: skip
    assert {Path(path).stem for path in files if path.endswith(".duckdb_extension")} == {"avro", "httpfs", "iceberg", "postgres_scanner"}
    assert [path for path in files if path.startswith("etc/")] == [CONFIG], "new clusters get no settings"
    for unit in UNITS:
        said = subprocess.run([root / "usr/bin" / unit, "--version"], capture_output=True, text=True)
        assert said.stdout == f"{unit} {version}\n", said


@pytest.mark.parametrize("package", ["coldfront", "postgresql-18-coldfront"])
def test_each_package_has_the_notices(root: Path, package: str) -> None:
    assert "\nDuckDB's extension iceberg\n" in (root / "usr/share/doc" / package / "copyright").read_text()


@pytest.mark.parametrize("binary", [f"{SERVER}/lib/coldfront.so", *(f"{PROGRAMS}/bin/{unit}" for unit in UNITS)])
def test_the_symbols_are_in_a_file_of_their_own(root: Path, binary: str) -> None:
    headers = subprocess.check_output(["readelf", "--sections", "--notes", root / binary], text=True)
    symbols = root / re.search(r"Build ID: (..)(\w+)", headers).expand(r"usr/lib/debug/.build-id/\1/\2.debug")
    for section in (".symtab", ".debug_line"):
        assert section not in headers
        assert section in subprocess.check_output(["readelf", "--sections", symbols], text=True)


@pytest.mark.parametrize(("library", "version", "lacking"), [
    ("libc.so.6", "GLIBC_2.4", None), ("libc.so.6", "GLIBC_2.34", None), ("libc.so.6", "GLIBC_2.35", "GLIBC_2.35"),
    ("libc.so.6", "GLIBC_ABI_DT_RELR", "GLIBC_ABI_DT_RELR"), ("libstdc++.so.6", "GLIBCXX_3.4.30", "GLIBCXX_3.4.30"),
    ("libstdc++.so.6", "CXXABI_1.3.14", "CXXABI_1.3.14"), ("libgcc_s.so.1", "GCC_12.0.0", "GCC_12.0.0"),
    ("libicuuc.so.72", "GLIBC_2.4", "libicuuc.so.72"),
])  # fmt: skip
def test_a_binary_may_need_only_what_enterprise_linux_9_has(tmp_path: Path, library: str, version: str, lacking: str | None) -> None:
    (tmp_path / "versions").write_text(version + " { f; };")
    (tmp_path / "f.c").write_text("void f(void) {}")
    (tmp_path / "g.c").write_text("void f(void); void g(void) { f(); }")
    for arguments in (["f.so", "f.c", f"-Wl,-soname={library},--version-script=versions"], ["g.so", "g.c", "f.so"]):
        subprocess.run(["cc", "-shared", "-fPIC", "-nostdlib", "-o", *arguments], cwd=tmp_path, check=True)
    done = subprocess.run([REPO / "ops/package/portable.sh", tmp_path / "g.so"], capture_output=True, text=True)
    assert (done.returncode, re.findall(r"needs (\S+),", done.stderr)) == ((1, [lacking]) if lacking else (0, []))


@pytest.mark.skipif(not shutil.which("systemd-analyze"), reason="systemd-analyze is not installed")
def test_systemd_accepts_the_units(root: Path) -> None:
    for unit in UNITS:
        file = root / f"usr/lib/systemd/system/{unit}.service"
        verified = subprocess.run(["systemd-analyze", "verify", f"--root={root}", "--man=no", "--recursive-errors=no", file], capture_output=True, text=True)
        assert (verified.returncode, verified.stdout + verified.stderr) == (0, "")
        secure = ["systemd-analyze", "security", "--offline=yes", "--threshold=20", "--no-pager", file]  # tenths: below 2 of 10
        rated = subprocess.run(secure, capture_output=True, text=True)
        assert rated.returncode == 0, rated.stdout + rated.stderr


def test_a_lack_of_memory_ends_a_program_and_not_the_server(root: Path) -> None:
    for drop_in in DROP_INS:
        assert "\nOOMPolicy=continue\n" in (root / drop_in).read_text().partition("\n[Service]")[2]
    for unit in UNITS:
        assert "\nOOMScoreAdjust=1000\n" in (root / f"usr/lib/systemd/system/{unit}.service").read_text()


@pytest.mark.parametrize("unit", UNITS)
def test_only_units_that_access_the_lake_may_write_to_a_warehouse_anywhere(unit: str) -> None:
    lines = (REPO / f"ops/systemd/{unit}.service").read_text().splitlines()
    assert f"ProtectSystem={'strict' if unit in ('coldfront-archiver', 'coldfront-endpoint') else 'full'}" in lines
    assert "RemoveIPC=yes" not in lines, "the unit may run as the server's user"


@pytest.mark.parametrize("unit", UNITS)
def test_a_unit_is_ordered_against_each_way_to_run_the_server(unit: str) -> None:
    key = "Before" if unit == "coldfront-engine" else "After"
    ordered = re.search(rf"^{key}=(.*)", (REPO / f"ops/systemd/{unit}.service").read_text(), flags=re.MULTILINE)[1]
    assert {"postgresql.service", "postgresql-18.service", "patroni.service"} <= set(ordered.split())


def test_the_example_explains_every_key(root: Path) -> None:
    """Each is there, with a comment above it or above its group."""
    source = (REPO / "common/core/src/config.rs").read_text()
    example = (root / CONFIG).read_text()
    for table, body in re.findall(r"/// `\[([a-z.]+)\]`.*?pub struct \w+ \{(.*?)\n\}", source, flags=re.DOTALL):
        (section,) = re.findall(rf"^\[{re.escape(table)}\]\n(.*?)(?=^\[|\Z)", example, flags=re.DOTALL | re.MULTILINE)
        for key in re.findall(r"pub (\w+): Option", body):
            name = key.replace("_", "-") if table.endswith("schedule") else key
            assert re.search(rf"^#?{name} = ", section, flags=re.MULTILINE), f"[{table}] lacks {name}"


def test_the_example_leaves_the_port_of_postgres_exporter_free() -> None:
    assert "9187" not in (REPO / "ops/systemd/coldfront.toml").read_text()


@pytest.fixture(scope="module")
def metrics(server: Stack, ports: dict[str, int]) -> dict[str, set[str]]:
    """Names of metrics, each with the labels that it has, after archiver and compactor have had something to do."""
    with server.connect() as db:
        db.execute("SET client_min_messages = warning; CREATE SCHEMA m")
        create(db, "m", "cold", "id bigint")
        db.execute("INSERT INTO coldfront.maintenance_config (schema_name, table_name, snapshot_age) VALUES ('m', 'cold', '0')")
        for i in range(2):
            db.execute("INSERT INTO m.cold VALUES (%s)", [i])
        create(db, "m", "recent", "id bigint")
        db.execute("SELECT coldfront.set_write_path('m', 'recent', 'wal')")
        db.execute("INSERT INTO m.recent VALUES (1)")
        make(db, "m", "events", [-2, -1, 0], rows=5)
        db.execute("INSERT INTO coldfront.partition_config (schema_name, table_name, period, hot_period) VALUES ('m', 'events', 'monthly', '1 month')")
        # Until a pass succeeds, the series has the time of the registration.
        ends = re.compile(r'coldfront_archiver_last_success_timestamp_seconds\{table="m.events"\} (\S+)')
        (registered,) = db.execute("SELECT extract(epoch FROM created_at)::float8 FROM coldfront.partition_config").fetchone()
        wait_until("a pass of the archiver", lambda: float(ends.search(scrape(ports["archiver"]))[1]) > registered, 60, server.pg.log)
        wait_until("a snapshot to expire", lambda: "coldfront_compactor_snapshots_expired_total{" in scrape(ports["compactor"]), 120, server.pg.log)
        wait_until("a visit of the process that drains", lambda: "coldfront_delta_rows{" in scrape(ports["engine"]), 60, server.pg.log)
        db.execute("ALTER SYSTEM SET coldfront.maintenance_naptime = 1")
        db.execute("SELECT pg_reload_conf()")
        wait_until("a report on maintenance", lambda: "coldfront_engine_report_due" in scrape(ports["engine"]), 60, server.pg.log)
        db.execute("ANALYZE m.cold")
        db.execute("CREATE TABLE m.visits AS SELECT now() AS ts")
        db.execute("CALL coldfront.create_rollup('m.daily', $$SELECT date_trunc('day', ts, 'UTC'), count(*) FROM m.visits GROUP BY 1$$)")
        db.execute("CALL coldfront.publish(%s, '{m.visits}', every => '1 hour')", [str(server.run_dir / "published")])
        db.execute("ALTER SYSTEM SET coldfront.auto_maintenance = on")
        db.execute("ALTER SYSTEM SET coldfront.status_interval = 5")
        db.execute("SELECT pg_reload_conf()")
        wait_until("a report with a saving", lambda: "coldfront_status_saved_bytes{" in scrape(ports["engine"]), 60, server.pg.log)
        wait_until("a report on published tables", lambda: "coldfront_published_bytes{" in scrape(ports["engine"]), 60, server.pg.log)
        wait_until("a report on rollups", lambda: "coldfront_rollup_failed{" in scrape(ports["engine"]), 60, server.pg.log)
        db.execute("ALTER SYSTEM RESET coldfront.auto_maintenance")
        db.execute("SELECT pg_reload_conf()")
        assert db.execute("SELECT count(*) FROM m.events").fetchone() == (15,)
        # Only raw SQL sends requests to the gateway.
        assert db.execute("SELECT count(*) FROM coldfront.query('FROM ice.m.cold')").fetchone() == (2,)
    found: dict[str, set[str]] = {"up": {"job", "instance"}}
    for port in ports.values():
        for name, labels in re.findall(r"^(\w+)(?:\{(.*)\})? ", scrape(port), flags=re.MULTILINE):
            found.setdefault(name, {"job", "instance"}).update(re.findall(r'(\w+)="', labels))
    return found


def test_a_server_runs_from_it(server: Stack, metrics: dict[str, set[str]]) -> None:
    with server.connect() as db:
        assert db.execute("SELECT * FROM coldfront.check('1 min')").fetchall() == []
        kinds = db.execute("SELECT table_name, kind, cold_rows, trouble FROM coldfront.stat_relations").fetchall()
        assert {name: (kind, trouble) for name, kind, _, trouble in kinds} == {
            "cold": ("decoupled", None), "recent": ("decoupled", None), "events": ("tiered", None)}  # fmt: skip


def test_the_reference_has_the_types_and_labels_that_are_served(metrics: dict[str, set[str]], ports: dict[str, int]) -> None:
    rows = re.findall(r"(?m)^\| `(\w+)` \| (\w+) \|(.*?)\|", (REPO / "docs/reference/metrics.md").read_text())
    documented = {name: (kind, set(re.findall(r"\w+", labels))) for name, kind, labels in rows}
    text = "".join(scrape(port) for port in ports.values())
    served = dict(re.findall(r"(?m)^# TYPE (\w+) (\w+)", text))
    assert len(served) > 70
    for name, kind in served.items():
        labels = set(re.findall(r'(\w+)="', " ".join(re.findall(rf"(?m)^{name}(?:_sum)?{{.*", text))))
        if name.startswith(("coldfront_archiver", "coldfront_compactor")):
            labels.discard("database")
        assert documented[name] == (kind, labels), name


def selectors(query: str) -> list[tuple[str, set[str]]]:
    """The metrics that a query of Prometheus names, with the labels that it asks or groups by."""
    grouped = {label.strip() for labels in re.findall(r"\bby \(([^)]*)\)", query) for label in labels.split(",")}
    bare = re.sub(r"\bby \([^)]*\)", "", query)
    return [(name, grouped | set(re.findall(r"(\w+)\s*[=!]~?\"", labels or "")))
            for name, labels in re.findall(r"\b(up|coldfront_\w+)\b(?:\{([^}]*)\})?", bare)]  # fmt: skip


def queries() -> Iterator[tuple[str, str]]:
    for group in load((MONITORING / "coldfront.rules.yml").read_text()).data["groups"]:
        for rule in group["rules"]:
            yield rule["alert"], rule["expr"]
    for panel in json.loads((MONITORING / "coldfront.json").read_text())["panels"]:
        for target in panel.get("targets", []):
            yield panel["title"], target["expr"]


def test_alerts_and_dashboard_ask_for_what_there_is(metrics: dict[str, set[str]]) -> None:
    asked = [(title, *selector) for title, query in queries() for selector in selectors(query)]
    assert len(asked) > 40
    for title, name, labels in asked:
        assert name in metrics, f"{title}: no program has {name}"
        # Only the series of automatic maintenance, and not those of the services, name their database.
        assert labels - {"le", "database"} <= metrics[name], f"{title}: {name} has the labels {metrics[name]}, not {labels}"


@pytest.fixture
def prometheus(metrics: dict[str, set[str]], ports: dict[str, int], tmp_path: Path) -> Iterator[Prometheus]:
    if not shutil.which("prometheus"):
        pytest.skip("prometheus is not installed: ops/dev/test-tools.sh")
    with Prometheus(tmp_path, list(ports.values())) as made:
        yield made


def test_prometheus_evaluates_alerts_and_dashboard(prometheus: Prometheus) -> None:
    """Each panel shows something of a server at work."""
    panels = json.loads((MONITORING / "coldfront.json").read_text())["panels"]
    asked = {target["expr"]: panel["title"] for panel in panels for target in panel.get("targets", [])}

    def empty() -> list[str]:
        filled = {query: re.sub(r"\$(instance|table)", ".*", query.replace("$__rate_interval", "1m")) for query in asked}
        return [f"{asked[query]}: {query}" for query, sent in filled.items() if not prometheus.ask("query", query=sent)["result"]]

    left: list[str] = []

    def all_answer() -> bool:
        left[:] = empty()
        return not left

    try:
        wait_until("every panel to have data", all_answer, 60)
    except stack_module.StackError:
        raise AssertionError(f"without data: {left}") from None
    rules = [rule for group in prometheus.ask("rules")["groups"] for rule in group["rules"]]
    assert len(rules) > 10
    wait_until("the alerts to be evaluated", lambda: all(r["health"] == "ok" for g in prometheus.ask("rules")["groups"] for r in g["rules"]), 60)
    assert [rule["name"] for group in prometheus.ask("rules")["groups"] for rule in group["rules"] if rule["state"] == "firing"] == []


@pytest.mark.slow
@pytest.mark.skipif(not shutil.which("promtool"), reason="promtool is not installed: ops/dev/test-tools.sh")
def test_promtool_accepts_the_alerts_and_their_tests() -> None:
    for arguments in (["check", "rules", "coldfront.rules.yml"], ["test", "rules", "coldfront.rules.test.yml"]):
        done = subprocess.run(["promtool", *arguments], cwd=MONITORING, capture_output=True, text=True)
        assert done.returncode == 0, done.stdout + done.stderr


def test_each_alert_has_a_runbook() -> None:
    headings = re.findall(r"^### (.*)", (REPO / "docs/operations/runbooks.md").read_text(), flags=re.MULTILINE)
    anchors = {re.sub(r"[^a-z0-9 -]", "", heading.lower()).replace(" ", "-") for heading in headings}
    for group in load((MONITORING / "coldfront.rules.yml").read_text()).data["groups"]:
        for rule in group["rules"]:
            assert rule["annotations"]["runbook"] in anchors, rule["alert"]
