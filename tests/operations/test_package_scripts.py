"""The maintainer scripts of the Debian packages, in a directory that stands for the root and with a stub for systemctl."""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
from stack import REPO

WANTS = "etc/systemd/system/multi-user.target.wants"
# A unit is enabled if it has a link, and runs if it has a file in /run.
SYSTEMCTL = f"""#!/bin/sh
cd "$DPKG_ROOT"
for word; do
    case $word in
    -*) ;;
    coldfront-*)
        case $verb in
        is-enabled) [ -L {WANTS}/$word.service ] || exit 1 ;;
        start) touch run/$word ;;
        stop) rm -f run/$word ;;
        disable) rm -f run/$word {WANTS}/$word.service ;;
        esac ;;
    *) verb=$word ;;
    esac
done
"""


class System:
    def __init__(self, root: Path):
        self.root = root
        for directory in ("bin", "run/systemd/system", "var/lib", WANTS):
            (root / directory).mkdir(parents=True)
        self.add_program("systemctl", SYSTEMCTL)
        # The user of the units seems to exist, so the scripts create none on this machine.
        self.add_program("getent", "#!/bin/sh\n")

    def add_program(self, name: str, text: str) -> None:
        (self.root / "bin" / name).write_text(text)
        (self.root / "bin" / name).chmod(0o755)

    def run(self, script: str, *arguments: str) -> str:
        text = (REPO / "ops/package" / script).read_text().replace("@POSTGRESQL@", "18")
        variables = {"DPKG_ROOT": str(self.root), "PATH": f"{self.root / 'bin'}:/usr/bin:/bin"}
        return subprocess.check_output(["sh", "-c", text, script, *arguments], env=variables, text=True)

    def enable(self, unit: str) -> None:
        (self.root / WANTS / f"{unit}.service").symlink_to(f"/usr/lib/systemd/system/{unit}.service")

    def running(self) -> list[str]:
        return sorted(path.name for path in self.root.glob("run/coldfront-*"))

    def remove(self) -> None:
        self.run("coldfront/prerm", "remove")
        self.run("coldfront/postrm", "remove")


@pytest.fixture
def system(tmp_path: Path) -> System:
    return System(tmp_path)


def test_an_enabled_unit_runs_again_after_a_removal_and_an_installation(system):
    system.enable("coldfront-engine")
    (system.root / "run/coldfront-engine").touch()
    system.remove()
    assert system.running() == []
    system.run("coldfront/postinst", "configure", "0.5.0-1")
    assert system.running() == ["coldfront-engine"]


def test_an_upgrade_starts_no_unit(system):
    system.remove()
    system.run("coldfront/postinst", "configure", "0.5.0-1")
    system.enable("coldfront-archiver")
    system.run("coldfront/prerm", "upgrade", "0.5.0-2")
    system.run("coldfront/postinst", "configure", "0.5.0-1")
    assert system.running() == []


def test_a_purge_disables_the_units(system):
    for unit in ("coldfront-engine", "other"):
        system.enable(unit)
    system.remove()
    system.run("coldfront/postrm", "purge")
    assert [path.name for path in (system.root / WANTS).iterdir()] == ["other.service"]
    assert list((system.root / "var/lib").iterdir()) == []


@pytest.mark.parametrize("kept", [[], ["journal/events/data/1.parquet", "lake/public/events/data/1.parquet"]], ids=["alone", "with_a_warehouse"])
def test_a_purge_removes_only_the_state_of_the_engine(system, kept):
    state = system.root / "var/lib/coldfront"
    for name in ["lock", "verified-extensions", "journal/1.jsonl", "pgsql_tmp/index/1.run", "pgsql_tmp_cache/1", *kept]:
        (state / name).parent.mkdir(parents=True, exist_ok=True)
        (state / name).touch()
    printed = system.run("coldfront/postrm", "purge")
    assert sorted(str(path.relative_to(state)) for path in state.rglob("*") if path.is_file()) == kept
    assert state.exists() == ("keeping /var/lib/coldfront" in printed) == bool(kept)


@pytest.mark.parametrize("setting", ["", "coldfront.warehouse = '/var/lib/postgresql/coldfront/main'\n"], ids=["default", "configured"])
@pytest.mark.parametrize("previous", ["", "0.4.0-1"], ids=["installation", "upgrade"])
def test_a_cluster_keeps_its_warehouse(system, setting, previous):
    configuration, data = system.root / "etc/postgresql/18/main/postgresql.conf", system.root / "data"
    for directory in (configuration.parent, data):
        directory.mkdir(parents=True)
    configuration.write_text(text := f"{setting}port = 5432\n")
    system.add_program("pg_lsclusters", f"#!/bin/sh\necho 18 main 5432 online postgres {data} log\n")
    for package in ("coldfront", "postgresql"):
        system.run(f"{package}/postinst", "configure", previous)
    assert configuration.read_text() == text


def test_an_upgrade_stops_giving_new_clusters_a_warehouse(system):
    """dpkg keeps an obsolete configuration file unless the new package names it."""
    rule = "etc/postgresql-common/createcluster.d/coldfront.conf"
    for version, conffiles in {"0.4.0": f"/{rule}\n", "0.5.0": (REPO / "ops/package/coldfront/conffiles").read_text()}.items():
        tree = system.root / "build" / version
        (tree / "DEBIAN").mkdir(parents=True)
        (tree / "DEBIAN/control").write_text(f"Package: coldfront\nVersion: {version}\nArchitecture: all\nMaintainer: none\nDescription: none\n")
        (tree / "DEBIAN/conffiles").write_text(conffiles)
        if version == "0.4.0":
            (tree / rule).parent.mkdir(parents=True)
            (tree / rule).write_text("coldfront.warehouse = '/var/lib/postgresql/coldfront/%c'\n")
        subprocess.run(["dpkg-deb", "-Znone", "--build", tree, f"{tree}.deb"], check=True, capture_output=True)
        (system.root / "var/lib/dpkg").mkdir(exist_ok=True)
        options = [f"--root={system.root}", f"--log={system.root / 'log'}", "--force-not-root", "--force-bad-path"]
        subprocess.run(["dpkg", *options, "--install", f"{tree}.deb"], check=True, capture_output=True)
        assert (system.root / rule).exists() == (version == "0.4.0")
