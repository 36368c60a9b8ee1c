"""The packaged units run beside a server, with their own commands, users, directories and read-only mounts.

systemd itself only verifies and orders them, so their filters of system calls and their other limits are not in force.
tests/external/guest/ runs them under systemd.
"""

from __future__ import annotations

import os
import re
import shlex
import signal
import subprocess

import compose
import purchases
import pytest
from container import Container, Machine, account, image, output
from stack import wait_until

UNITS = "usr/lib/systemd/system"
PORTS = {"engine": 9190, "archiver": 9188, "compactor": 9189}
CONFIG = "/etc/coldfront/coldfront.toml"


def unit(program: str) -> str:
    return (image("coldfront")[0] / UNITS / f"coldfront-{program}.service").read_text()


def verify(*arguments: str, **variables: str) -> subprocess.CompletedProcess:
    command = ["systemd-analyze", "verify", "--man=no", *arguments]
    return subprocess.run(command, capture_output=True, text=True, env={**os.environ, **variables})


@pytest.mark.parametrize("program", PORTS)
def test_systemd_accepts_the_unit(program):
    done = verify(f"--root={image('coldfront')[0]}", "--recursive-errors=no", f"coldfront-{program}.service")
    assert (done.returncode, done.stdout + done.stderr) == (0, "")


def test_a_debian_cluster_starts_after_the_engine_and_outlives_a_killed_program():
    done = verify("postgresql@18-main.service", SYSTEMD_UNIT_PATH=str(image("coldfront")[0] / UNITS), SYSTEMD_LOG_LEVEL="debug")
    assert "After: coldfront-engine.service" in done.stdout, done.stderr[-2000:]
    assert "OOMPolicy: continue" in done.stdout


def start(server: Container, program: str, config: str, user: str | None) -> Container:
    machine, keys = server.machine, dict(re.findall(r"^(\w+)=(.*)", unit(program), re.MULTILINE))
    user = user or keys["User"]
    owner = account("coldfront", user)
    assert keys["PrivateTmp"] == "yes"
    # The server's directories are in /var and /run, and the rest of the container is read-only in either case.
    access = {"strict": "ro", "full": "rw"}[keys["ProtectSystem"]]
    mounts = {**{f"{path}:{access}": source for path, source in server.mounts.items()}, "/tmp": machine.volume(), f"{CONFIG}:ro": machine.file(config)}
    if name := keys.get("RuntimeDirectory"):
        directory = mounts[f"/run/{name}"] = server.mounts["/run"] / name
        directory.mkdir(int(keys["RuntimeDirectoryMode"], 8))
        os.chown(directory, *owner)
    if name := keys.get("StateDirectory"):
        mounts[f"/var/lib/{name}"] = machine.volume(owner, int(keys["StateDirectoryMode"], 8))
    service = machine.run(
        server.host, "coldfront", entrypoint=shlex.split(keys["ExecStart"]), user=user, mounts=mounts, read_only=True,
        umask=int(keys["UMask"], 8), beside=server,
    )  # fmt: skip
    wait_until(f"the {program}", lambda: machine.get(server.host, PORTS[program], "/healthz"), tail=service.log)
    return service


def start_server(machine: Machine, warehouse: str) -> Container:
    """Only the units run ColdFront's programs, and they log in with peer authentication, as on Debian."""
    settings = {name: value.strip("'") for name, value in re.findall(r"^#   (coldfront\.\w+) = (.*)", unit("engine"), re.MULTILINE)}
    settings |= {"coldfront.auto_maintenance": "off", "hba_file": "/run/pg_hba.conf"}
    env = {"POSTGRES_PASSWORD": "postgres", "POSTGRES_DB": "app"}
    if warehouse == "s3":
        project = compose.Project(machine)
        project.up("seaweedfs").healthy()
        env = project.model["services"]["postgres"]["environment"]
        settings |= {"coldfront.warehouse": "lake", "coldfront.lakekeeper_endpoint": "http://seaweedfs:8181"}
    mounts = {"/var/lib/postgresql": machine.volume(), "/run": machine.volume()}
    output("cp", "-a", image("coldfront")[0] / "run/postgresql", mounts["/run"])
    (mounts["/run"] / "pg_hba.conf").write_text("local all all peer\nhost all all all scram-sha-256\n")
    return machine.run("server", "coldfront", ["postgres", *(f"-c{name}={value}" for name, value in settings.items())], env=env, mounts=mounts).healthy()


@pytest.mark.parametrize("warehouse, user", [("s3", None), ("directory", "postgres")])
def test_the_units_archive_and_compact(warehouse, user):
    """The cases are the two procedures for systemd in docs/operations/maintenance.md."""
    # Only these two schedules differ from the packaged file.
    config = re.sub(r"^(schedule|compact) = .*", r'\1 = "*/2 * * * * *"', (image("coldfront")[0] / CONFIG[1:]).read_text(), flags=re.MULTILINE)
    with Machine(f"units-{warehouse}", "server", "seaweedfs") as machine:
        server = start_server(machine, warehouse)
        engine = start(server, "engine", config, None)
        with machine.connect("server") as db:
            db.execute("CREATE ROLE owner IN ROLE coldfront_admin; GRANT CREATE ON SCHEMA public TO owner; SET ROLE owner")
            purchases.tier(db)
            db.execute("RESET ROLE")
            if user is None:
                db.execute("CREATE ROLE _coldfront LOGIN; SELECT coldfront.grant_maintenance('_coldfront')")
            services = [start(server, program, config, user) for program in ("archiver", "compactor")]
            purchases.wait_until_archived(db)
            purchases.wait_until_compacted(db)
        assert [service.stop(signal.SIGTERM) for service in (*services, engine)] == [0, 0, 0]
        engine.start()
        with machine.connect("server") as db:
            purchases.assert_whole(db)
