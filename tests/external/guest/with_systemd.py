"""The Debian packages beside Debian's PostgreSQL, under systemd, set up with the commands of the manual.

The tests share one machine. PostgreSQL supervises the programs at first, and the units then take them over.
"""

from __future__ import annotations

import re
import shlex

import pytest
from guest import Guest, manual
from guest_database import Database, change_and_cut_power
from stack import REPO

SERVER = "postgresql@18-main"
ENGINE, ARCHIVER, COMPACTOR = UNITS = ["coldfront-engine", "coldfront-archiver", "coldfront-compactor"]
AS_SERVER = "setpriv --reuid=postgres --regid=postgres --init-groups env HOME=/var/lib/postgresql"
# A maintenance role cannot work on the tables of a superuser.
AS_OWNER = "SET ROLE shop;\n"
CONFIG = "/etc/coldfront/coldfront.toml"
DEFAULT_WAREHOUSE, OTHER_WAREHOUSE = "/var/lib/postgresql/18/main/coldfront/warehouse", "/var/lib/coldfront/lake"


def install(guest: Guest) -> None:
    guest.run("cd /mnt/.local/package\n" + manual("guides/install.md", "Debian packages", "sh"))


def configure(guest: Guest, lines: str) -> None:
    guest.run(f"echo {shlex.quote(lines)} >>/etc/postgresql/18/main/postgresql.conf; systemctl restart {SERVER}")


def show(guest: Guest, name: str, *units: str) -> list[str]:
    return guest.run(f"systemctl show --value --property={name} {' '.join(units)}").split()


def recoveries(guest: Guest) -> int:
    return int(guest.run("grep -c 'automatic recovery in progress' /var/log/postgresql/postgresql-18-main.log || true"))


def assert_units_work(guest: Guest) -> None:
    assert show(guest, "ActiveState", *UNITS) == ["active"] * 3
    health = "for port in 9188 9189 9190; do curl --silent --show-error --fail 127.0.0.1:$port/healthz; done"
    guest.wait_until("the three programs to be healthy", lambda: guest.run(health) is not None)
    session = "SELECT pid FROM pg_stat_activity WHERE application_name = 'coldfront-compactor'"
    guest.wait_until("the compactor to connect", lambda: Database(guest, AS_SERVER).sql(session), 60)


@pytest.fixture(scope="module")
def guest():
    with Guest("systemd") as made:
        yield made


@pytest.fixture(scope="module")
def app(guest):
    install(guest)
    configure(guest, manual("guides/install.md", "Configure the server", "ini"))
    Database(guest, AS_SERVER, "postgres").sql("CREATE DATABASE app")
    made = Database(guest, AS_SERVER)
    made.adapt_to_emulation(maintenance_naptime="15s")
    assert made.sql(manual("guides/install.md", "Configure the server", "sql")) == ""
    made.sql("CREATE ROLE shop IN ROLE coldfront_admin; GRANT CREATE ON SCHEMA public TO shop")
    made.follow_tiering_guide(AS_OWNER)
    made.create_readings(AS_OWNER)
    return made


class EitherWay:
    """`unit` has the engine in its control group, and the fixture `databases` arranges that."""

    unit: str

    def test_the_engine_runs_in_the_unit(self, guest, databases):
        for database in databases:
            database.assert_whole()
        group, score = guest.run("cd /proc/$(pgrep --exact coldfront-engin); cat cgroup oom_score_adj").split()
        assert group.endswith(f"/{self.unit}.service") and score == "1000"

    def test_the_engine_sizes_itself_by_memory_max(self, guest, app, databases):
        try:
            guest.run(f"systemctl set-property --runtime {self.unit} MemoryMax=1G; systemctl restart {self.unit}")
            assert app.engine_memory() == "256.0 MiB"
        finally:
            guest.run(f"systemctl set-property --runtime {self.unit} MemoryMax=infinity")

    def test_an_engine_that_is_killed_for_lack_of_memory_fails_only_its_query(self, guest, app, databases):
        # In a new control group, the cached pages of the programs do not count. The kernel would otherwise evict and
        # read them for minutes before it kills.
        guest.run(f"systemctl restart {self.unit}")
        server = show(guest, "MainPID", SERVER)
        try:
            app.assert_only_the_query_fails(lambda mb: guest.run(f"systemctl set-property --runtime {self.unit} MemoryMax={mb}M"))
            assert show(guest, "ActiveState", SERVER, self.unit) == ["active", "active"]
            assert show(guest, "MainPID", SERVER) == server
        finally:
            guest.run(f"systemctl set-property --runtime {self.unit} MemoryMax=infinity")

    def test_cold_rows_survive_a_reboot(self, guest, databases):
        committed, earlier = [database.change() for database in databases], recoveries(guest)
        guest.reboot()
        self.assert_started(guest)
        assert recoveries(guest) == earlier, "the server must have stopped cleanly"
        assert [database.assert_equals_twins() for database in databases] == committed
        for database in databases:
            database.assert_whole()

    def test_cold_rows_survive_a_power_cut(self, guest, databases):
        earlier = recoveries(guest)
        committed = change_and_cut_power(*databases)
        self.assert_started(guest)
        assert recoveries(guest) == earlier + 1
        assert [database.assert_equals_twins() for database in databases] == committed
        for database in databases:
            database.assert_whole()

    def assert_started(self, guest: Guest) -> None:
        assert show(guest, "ActiveState", SERVER) == ["active"]
        # Debian's unit does not wait for the end of recovery.
        guest.wait_until("the server", lambda: Database(guest, AS_SERVER).sql("SELECT 1"))


class TestUnderPostgreSQL(EitherWay):
    unit = SERVER

    @pytest.fixture(scope="class")
    @classmethod
    def databases(cls, app):
        return [app]

    def test_the_packages_enable_no_unit(self, guest, databases):
        assert show(guest, "UnitFileState", *UNITS) == ["disabled"] * 3

    def test_copy_writes_to_tmp(self, guest, app):
        app.sql("COPY (TABLE readings) TO '/tmp/readings.parquet'")
        assert guest.run("head -c 4 /tmp/readings.parquet") == "PAR1"


class TestAsUnits(EitherWay):
    unit = ENGINE

    @pytest.fixture(scope="class")
    @classmethod
    def databases(cls, guest, app):
        """The second database has a warehouse outside the data directory, which the WAL does not protect."""
        settings = re.findall(r"^#   (coldfront\..*)", (REPO / f"ops/systemd/{ENGINE}.service").read_text(), re.MULTILINE)
        configure(guest, "\n".join([*settings, "coldfront.auto_maintenance = off"]))
        guest.run(f"systemctl enable --now {ENGINE}")
        guest.run(manual("operations/maintenance.md", "Under systemd, with a warehouse directory", "sh"))
        app.sql(f"CREATE DATABASE other; ALTER DATABASE other SET coldfront.warehouse = '{OTHER_WAREHOUSE}'")
        other = Database(guest, AS_SERVER, "other")
        other.create_readings("CREATE EXTENSION coldfront;")
        assert_units_work(guest)
        return [app, other]

    @pytest.fixture
    def short_schedules(self, guest, databases):
        """The tests restart the unit that they need."""
        edit = r's#^(schedule|compact) = .*#\1 = "*/10 * * * * *"#'
        guest.run(f"sed --in-place=.packaged -E {shlex.quote(edit)} {CONFIG}")
        yield
        guest.run(f"mv {CONFIG}.packaged {CONFIG}; systemctl restart {ARCHIVER} {COMPACTOR}")

    def assert_started(self, guest: Guest) -> None:
        super().assert_started(guest)
        assert_units_work(guest)
        engine, server, archiver = map(int, show(guest, "InactiveExitTimestampMonotonic", ENGINE, SERVER, ARCHIVER))
        assert engine < server < archiver

    def test_check_accepts_a_small_file_system_for_the_socket(self, app, databases):
        assert app.errors() == []

    @pytest.mark.parametrize("user", ["postgres", "_coldfront"])
    def test_the_archiver_moves_rows(self, guest, app, short_schedules, user):
        table = f"visits_{user.strip('_')}"
        app.tier_old_rows(table, AS_OWNER)
        if user == "_coldfront":
            app.sql(manual("operations/maintenance.md", "Under systemd", "sql"))
            guest.run(f"rm /etc/systemd/system/{ARCHIVER}.service.d/warehouse.conf; systemctl daemon-reload")
        guest.run(f"systemctl restart {ARCHIVER}")
        app.wait_until_archived(table, 200)
        assert guest.run("ps -o user:20= -C coldfront-archi") == user
        app.assert_whole()

    def test_the_compactor_applies_deletes(self, guest, app, short_schedules):
        rewrites = "SELECT count(*) FROM coldfront.snapshots('readings') WHERE operation = 'replace' AND summary ? 'deleted-data-files'"
        before = int(app.sql(rewrites))
        app.sql("DELETE FROM readings WHERE id % 3 = 0; DELETE FROM readings_was WHERE id % 3 = 0; SELECT coldfront.drain('readings')")
        guest.run(f"systemctl restart {COMPACTOR}")
        guest.wait_until("the table to be compacted", lambda: int(app.sql(rewrites)) > before)
        app.assert_whole()

    def test_units_that_start_before_the_server_connect_to_its_socket(self, guest, databases):
        """The server asks for a password over TCP."""
        guest.run(f"systemctl stop {SERVER}; systemctl restart {ARCHIVER} {COMPACTOR}")
        try:
            guest.wait_until("the compactor to have read its configuration", lambda: guest.run("curl --silent 127.0.0.1:9189/metrics"))
        finally:
            guest.run(f"systemctl start {SERVER}")
        assert_units_work(guest)

    def test_copy_to_tmp_is_refused_until_the_sandbox_shares_it(self, guest, app, databases):
        copy = "COPY (TABLE readings) TO '{}/from_unit.parquet'"
        assert "PrivateTmp" in app.fails(copy.format("/tmp"), "55000")
        assert guest.run("find /tmp -name 'from_unit*'") == ""
        app.sql(copy.format("/var/lib/postgresql"))
        drop_in = f"/run/systemd/system/{ENGINE}.service.d/tmp.conf"
        restart = f"systemctl daemon-reload; systemctl restart {ENGINE}"
        try:
            guest.run(rf"printf '[Service]\nPrivateTmp=no\n' | install -D -m 644 /dev/stdin {drop_in}; {restart}")
            app.sql(copy.format("/tmp"))
        finally:
            guest.run(f"rm {drop_in}; {restart}")
        assert guest.run("head --quiet -c 4 {/tmp,/var/lib/postgresql}/from_unit.parquet") == "PAR1" * 2

    def test_the_units_work_after_a_removal_and_an_installation(self, guest, databases):
        guest.run("apt-get remove --yes coldfront")
        assert guest.attempt("pgrep coldfront-").stdout == ""
        install(guest)
        assert show(guest, "UnitFileState", *UNITS) == ["enabled"] * 3
        assert_units_work(guest)
        for database in databases:
            database.change()
            database.assert_whole()

    def test_a_purge_keeps_the_warehouses(self, guest, databases):
        files = f"find {DEFAULT_WAREHOUSE} {OTHER_WAREHOUSE} -type f -exec cksum {{}} + | sort"
        guest.run(f"systemctl stop {SERVER} {COMPACTOR}")
        before = guest.run(files)
        assert all(re.search(rf"{warehouse}/.*\.parquet", before) for warehouse in (DEFAULT_WAREHOUSE, OTHER_WAREHOUSE))
        guest.run("apt-get purge --yes coldfront postgresql-18-coldfront")
        assert guest.run(files) == before
        assert guest.run("ls -A /var/lib/coldfront") == "lake"
        assert guest.run("find /etc/systemd/system -type l -name 'coldfront-*'") == ""
        install(guest)
        guest.run(f"systemctl enable --now {' '.join(UNITS)}; systemctl start {SERVER}")
        assert_units_work(guest)
        for database in databases:
            database.assert_whole()
