"""Runs the instances of ops/kubernetes/cluster.yaml in the way that CloudNativePG 1.30 runs their pods."""

from __future__ import annotations

import os
import re
from pathlib import Path

import psycopg
import yaml
from container import Container, Machine, image, output
from examples import examples
from stack import REPO, wait_until

MANIFEST = {document["kind"]: document for document in yaml.safe_load_all((REPO / "ops/kubernetes/cluster.yaml").read_text())}
SPEC = MANIFEST["Cluster"]["spec"]
POSTGRESQL = SPEC["postgresql"]
GUIDE = (REPO / "docs/guides/install.md").read_text()
# The guide's addition to the spec for offloading, and its statements.
WITH_S3 = yaml.safe_load(re.search(r"```yaml\n(.*?)```", GUIDE, re.DOTALL)[1])
[OFFLOAD] = [example.text for example in examples(REPO / "docs/guides/install.md", "Kubernetes")]
EXTENSION = f"/extensions/{POSTGRESQL['extensions'][0]['name']}"
METRICS_HOST, METRICS_PORT = POSTGRESQL["parameters"]["coldfront.engine_metrics_listen"].split(":")
VOLUME, CERTIFICATE, KEY = "/var/lib/postgresql/data", "/controller/tls.crt", "/controller/tls.key"
ENV = {"PGDATA": f"{VOLUME}/pgdata", "PGHOST": "/controller/run", "PGPORT": "5432", "TMPDIR": "/controller/tmp"}
# The operator's defaults, and the settings that it does not let a manifest change.
DEFAULTS = {
    "max_worker_processes": 32, "max_parallel_workers": 32, "wal_level": "logical", "wal_log_hints": "on", "wal_keep_size": "512MB",
    "wal_sender_timeout": "5s", "wal_receiver_timeout": "5s", "ssl_min_protocol_version": "TLSv1.3",
    "extension_control_path": f"$system:{EXTENSION}/share", "dynamic_library_path": f"$libdir:{EXTENSION}/lib",
}  # fmt: skip
FIXED = {
    "listen_addresses": "*", "unix_socket_directories": ENV["PGHOST"], "restart_after_crash": "off", "allow_alter_system": "off",
    "archive_mode": "on", "archive_command": "true", "ssl": "on", "ssl_cert_file": CERTIFICATE, "ssl_ca_file": CERTIFICATE, "ssl_key_file": KEY,
    "logging_collector": "on", "log_destination": "csvlog", "log_directory": "/controller/log", "log_filename": "postgres",
    "cluster_name": MANIFEST["Cluster"]["metadata"]["name"], "shared_preload_libraries": ",".join(POSTGRESQL["shared_preload_libraries"]),
}  # fmt: skip
# Background work must happen during a short test, whose Prometheus shares the pod's network.
FOR_THE_TEST = {"coldfront.maintenance_naptime": "2s", "coldfront.drain_ms": 500, "coldfront.engine_metrics_listen": f"127.0.0.1:{METRICS_PORT}"}
HBA = "local all all peer map=local\nhostssl postgres,replication streaming_replica all cert\nhost all all all scram-sha-256\n"
BOOTSTRAP = """
    CREATE ROLE app LOGIN PASSWORD 'app';
    CREATE DATABASE app OWNER app;
    CREATE ROLE streaming_replica LOGIN REPLICATION;
    GRANT EXECUTE ON FUNCTION pg_ls_dir(text, bool, bool), pg_stat_file(text, bool), pg_read_binary_file(text),
        pg_read_binary_file(text, int8, int8, bool) TO streaming_replica;
    ALTER ROLE postgres PASSWORD 'postgres';
"""


class Instance:
    """A persistent volume, and the pods and jobs that mount it one after another."""

    def __init__(self, machine: Machine, name: str, variables: dict[str, str], certificates: Path):
        self.machine, self.name, self.variables, self.certificates = machine, name, variables, certificates
        self.volume, self.logs = machine.volume((0, 26), 0o770), machine.dir / name
        self.data = self.volume / "pgdata"
        output("install", "-d", "-o", "26", self.logs)

    def _run(self, *command: str) -> Container:
        # The kubelet applies the pod's fsGroup to every file. The operator repairs the top directory and removes a stale lock.
        output("chmod", "-R", "g+rwX", self.volume)
        output("find", self.volume, "-type", "d", "-exec", "chmod", "g+s", "{}", "+")
        if self.data.exists():
            self.data.chmod(0o700)
            (self.data / "postmaster.pid").unlink(missing_ok=True)
        scratch = self.machine.volume()
        output("install", "-d", "-o", "26", scratch / "run", scratch / "tmp")
        output("install", "-o", "26", "-m", "600", *self.certificates.iterdir(), scratch)
        mounts = {VOLUME: self.volume, "/controller": scratch, "/run": scratch, "/controller/log": self.logs}
        mounts[f"{EXTENSION}:ro"] = image("coldfront-extension")[0]
        # The shell takes the place of the instance manager as process 1.
        return self.machine.run(
            self.name, "operand", command, entrypoint=["bash", "-c", '"$@"; exit', "manager"], env=ENV | self.variables, mounts=mounts,
            read_only=True, health_check=["CMD", "pg_isready"],
        )  # fmt: skip

    def job(self, *command: str) -> str:
        job = self._run(*command)
        assert job.wait() == 0, job.log.read_text()
        return job.log.read_text()

    def _write(self, name: str, text: str) -> None:
        (self.data / name).write_text(text)
        os.chown(self.data / name, 26, 26)

    def configure(self, **more: str) -> None:
        settings = DEFAULTS | POSTGRESQL["parameters"] | FIXED | FOR_THE_TEST | more
        self._write("custom.conf", "".join(f"{name} = '{value}'\n" for name, value in settings.items()))

    def start(self) -> None:
        self.pod = self._run("postgres").healthy()

    def connect(self, **options) -> psycopg.Connection:
        return self.machine.connect(self.name, **options)

    def conninfo(self, primary: Instance) -> str:
        return f"host={primary.name} user=streaming_replica dbname=postgres sslcert={CERTIFICATE} sslkey={KEY} application_name={self.name}"

    def bootstrap(self) -> None:
        self.job("initdb", "--username=postgres", "--encoding=UTF8", "--locale=C", "--no-sync")
        self._write("postgresql.conf", (self.data / "postgresql.conf").read_text() + "include 'custom.conf'\n")
        self._write("pg_hba.conf", HBA)
        self._write("pg_ident.conf", "local postgres postgres\n")
        self.configure()
        self.start()
        self.pod.exec("psql", "--set=ON_ERROR_STOP=1", input=BOOTSTRAP)
        initdb = SPEC["bootstrap"]["initdb"]
        self.pod.exec("psql", "--set=ON_ERROR_STOP=1", initdb["database"], input=";".join(initdb["postInitApplicationSQL"]))

    def offload(self, s3_endpoint: str) -> None:
        script = OFFLOAD.replace("region =>", f"endpoint => '{s3_endpoint}', region =>")
        assert s3_endpoint in script
        self.pod.exec("psql", "--set=ON_ERROR_STOP=1", "app", input=script)

    def follow(self, primary: Instance) -> str:
        """Clones or rewinds the volume, and becomes the synchronous standby. Returns the output of the first step."""
        if self.data.exists():
            printed = self.job("pg_rewind", "--target-pgdata", ENV["PGDATA"], "--source-server", self.conninfo(primary))
        else:
            printed = self.job("pg_basebackup", "--pgdata", ENV["PGDATA"], "--checkpoint=fast", "--dbname", self.conninfo(primary))
        self._write("standby.signal", "")
        self.configure(primary_conninfo=self.conninfo(primary))
        self.start()
        primary.configure(synchronous_standby_names='{method} {number} ("{0}")'.format(self.name, **POSTGRESQL["synchronous"]))
        with primary.connect() as db:
            db.execute("SELECT pg_reload_conf()")
            wait_until("the standby", lambda: db.execute("SELECT state, sync_state FROM pg_stat_replication").fetchall() == [("streaming", "quorum")])
        return printed

    def shut_down(self, number: int) -> None:
        self.pod.exec("psql", "-c", "CHECKPOINT")
        [server] = [child for child in self.pod.process.children() if child.cmdline() == ["postgres"]]
        server.send_signal(number)
        assert self.pod.wait() == 0

    def promote(self) -> None:
        self.pod.exec("pg_ctl", "--wait", "promote")
        self.pod.exec("psql", "-c", "CHECKPOINT")
