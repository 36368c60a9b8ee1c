"""coldfront.check() reports nothing on a healthy server. For each fault, it prints a command that fixes it."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Callable
from dataclasses import dataclass, field

import pytest
from archive import Archiver, content, cutoff, make
from compact import Compactor
from gate import Gate
from probe import Running, create, wait_for_engine, waits_for
from stack import PG_HOME, Stack, StackError, free_port, wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.logical]
STACK_SETTINGS = {"max_wal_size": "32MB", "min_wal_size": "32MB"}


@dataclass
class Setup:
    """A stack with a tiered and a decoupled table, and what a test has to put for the <…> of a remedy."""

    stack: Stack
    archiver: Archiver
    fill: dict[str, str] = field(default_factory=dict)

    def run(self, *statements: str, **connect: str) -> None:
        with self.stack.connect(**connect) as db:
            for statement in statements:
                db.execute(statement)

    def conf(self, line: str) -> None:
        with open(self.stack.pg.data / "postgresql.conf", "a") as conf:
            conf.write(line + "\n")
        self.reload()

    def reload(self) -> None:
        with self.stack.connect() as db:
            reloads = "SELECT pg_conf_load_time()"
            before = db.execute(reloads).fetchone()
            db.execute("SELECT pg_reload_conf()")
            wait_until("the settings to be read", lambda: db.execute(reloads).fetchone() != before)

    def findings(self, wait: str = "1 min", **connect: str) -> list[tuple[str, str, str, str]]:
        """In a new session, as settings of a database hold there only."""
        with self.stack.connect(**connect) as db:
            db.execute("SET coldfront.engine_wait_ms = 300")
            return db.execute("SELECT severity, part, problem, remedy FROM coldfront.check(%s)", [wait]).fetchall()

    def is_healthy(self) -> None:
        """Programs that a remedy starts need a moment."""
        found: list = []

        def nothing_found() -> bool:
            found[:] = self.findings()
            return not found

        try:
            wait_until("the findings to go", nothing_found, 60)
        except StackError:
            raise AssertionError(f"still wrong: {found}") from None

    def mend(self, remedy: str, **connect: str) -> None:
        """Does what a remedy says, line by line."""
        remedy = re.sub("<([^>]+)>", lambda gap: self.fill[gap[1]], remedy)
        with self.stack.connect(**connect) as db:
            for line in remedy.splitlines():
                if line.endswith(";"):
                    db.execute(line)
                elif line.startswith("pg_ctl restart"):
                    self.restart()
                else:
                    self.shell(line)

    def shell(self, line: str) -> None:
        how = self.stack.pg.run_as()
        program = {**self.archiver.environment(), "COLDFRONT_COMPACTOR_DSN": self.archiver.dsn}
        how["env"] = {**how["env"], **{k: v for k, v in program.items() if k.startswith("COLDFRONT_")}, "PATH": f"{PG_HOME}/bin:/usr/bin:/bin"}
        done = subprocess.run(["sh", "-ec", line], capture_output=True, text=True, cwd="/", timeout=120, **how)
        assert done.returncode == 0, f"{line}: {done.stdout}{done.stderr}"

    def restart(self) -> None:
        self.stack.pg.stop()
        self.stack.pg.start()


@pytest.fixture(scope="module")
def setup(own_stack: Stack, tmp_path_factory: pytest.TempPathFactory) -> Setup:
    archiver = Archiver(own_stack, tmp_path_factory.mktemp("archiver"))
    weed = own_stack.weed
    with own_stack.connect() as db:
        db.execute("SET client_min_messages = warning; CREATE SCHEMA c; CREATE ROLE app; ALTER SCHEMA c OWNER TO app")
        create(db, "c", "lost", "id bigint")
        create(db, "c", "all_cold", "id bigint")
        name = make(db, "c", "events", [-2, -1, 0], rows=5)
        db.execute(f"SET ROLE app; RESET ROLE; ALTER TABLE {name} OWNER TO app")
        for (part,) in db.execute("SELECT relid::regclass::text FROM pg_partition_tree(%s) WHERE isleaf", [name]).fetchall():
            db.execute(f"ALTER TABLE {part} OWNER TO app")
    archiver.call("register", "--table", "c.events", "--hot-period", "1 month")
    archiver.run("c.events")
    return Setup(own_stack, archiver, {
        "access key": weed.access_key, "secret key": weed.secret_key, "client id": weed.access_key, "client secret": weed.secret_key,
        "URL of the token endpoint": weed.token_url, "endpoint of the object store": weed.s3_endpoint,
        "host": "127.0.0.1", "port": str(weed.ports["iceberg"]), "name of the warehouse in the catalog": weed.warehouse,
    })  # fmt: skip


def test_a_healthy_setup_has_no_findings(setup: Setup) -> None:
    assert setup.findings() == []


Break = Callable[[Setup], object]
RESTORED = "SELECT set_config('search_path', '', true); SET LOCAL check_function_bodies = off; {}"
DATABASE = "ALTER DATABASE coldfront SET coldfront"
SECRET = "SELECT coldfront.set_storage_secret"


def sql(*statements: str) -> Break:
    return lambda setup: setup.run(*statements)


def system(setting: str) -> Break:
    """A change of the server's settings that a reload makes hold."""

    def change(setup: Setup) -> None:
        setup.run(f"ALTER SYSTEM SET {setting}")
        setup.reload()

    return change


def engine_is_off(setting: str) -> Break:
    def stop(setup: Setup) -> None:
        engine = wait_for_engine(setup.stack)
        system(setting)(setup)
        wait_until("the engine to stop", lambda: not engine.is_running())

    return stop


def idle_slot(setup: Setup) -> None:
    setup.run("SELECT pg_create_physical_replication_slot('forgotten', true)")
    for _ in range(4):  # 16 MB each
        setup.run("SELECT pg_logical_emit_message(false, 'x', 'x')", "SELECT pg_switch_wal()")


def needs_a_file(setup: Setup) -> None:
    config = setup.stack.pg.data / "programs.toml"
    config.write_text('[compactor.schedule]\ncompact = "0 0 0 29 2 *"\n')
    config.chmod(0o644)
    setup.fill["configuration file"] = str(config)
    system("coldfront.supervise = 'engine, compactor'")(setup)


def not_loaded(setup: Setup) -> None:
    setup.run("ALTER SYSTEM SET shared_preload_libraries = 'auto_explain'")
    setup.restart()


def of_a_superuser(setup: Setup) -> None:
    setup.run("CREATE ROLE worker LOGIN", "SELECT coldfront.grant_maintenance('worker')", "ALTER TABLE c.events OWNER TO coldfront")
    setup.fill["role of the application"] = "app"


def no_partitions(setup: Setup) -> None:
    setup.run("DO $$ DECLARE p regclass; BEGIN FOR p IN SELECT leaf FROM coldfront._leaves('c._events') LOOP EXECUTE 'DROP TABLE ' || p; END LOOP; END $$")


def of_nothing(setup: Setup) -> None:
    setup.run(
        "SELECT coldfront.raw_query('CREATE TABLE ice.c.read_only (id BIGINT)')",
        "SELECT coldfront.adopt_iceberg_table('c', 'read_only')",
        "SELECT coldfront._unguarded(NULL, 'CREATE OR REPLACE VIEW c.read_only AS ' || coldfront._placeholder_query('c.read_only'))",
    )


BROKEN: dict[str, tuple[Break, str]] = {
    # settings
    "the library is not loaded": (not_loaded, "does not load coldfront"),
    "no warehouse": (sql(f"{DATABASE}.warehouse = ''"), "coldfront.warehouse is empty"),
    "no endpoint": (sql(f"{DATABASE}.lakekeeper_endpoint = ''"), "coldfront.catalog_url is empty"),
    "both names of the catalog": (
        lambda s: s.run(f"{DATABASE}.lakekeeper_endpoint = '{s.stack.weed.catalog_uri}'; {DATABASE}.catalog_url = '{s.stack.weed.catalog_uri}/'"),
        "coldfront.catalog_url is ignored"),
    "a misspelt setting": (lambda s: s.conf("coldfront.warehose = 'lake'"), "perhaps you meant coldfront.warehouse"),
    "a misspelt prefix": (lambda s: s.conf("coldfornt.engine_wait_ms = 5000"), "perhaps you meant coldfront.engine_wait_ms"),
    "an endpoint with /v1": (
        lambda s: s.conf(f"coldfront.lakekeeper_endpoint = '{s.stack.weed.catalog_uri}/v1'"), "lakekeeper_endpoint in line"),
    "a refused number": (lambda s: s.conf("coldfront.engine_threads = 5000"), "engine_threads in line"),
    "a change that awaits a restart": (system("coldfront.engine_socket = 'coldfront/other.sock'"), "next start of the server"),
    "a program without a schedule": (needs_a_file, "needs a schedule"),
    # the engine, the catalog and the store
    "the engine is switched off": (engine_is_off("coldfront.engine_autostart = off"), "engine is not running"),
    "the engine is not supervised": (engine_is_off("coldfront.supervise = ''"), "engine is not running"),
    "no credentials of the catalog": (
        sql("DELETE FROM coldfront.storage_secret WHERE purpose = 'catalog'"), "wants credentials, and this database has none"),
    "wrong credentials of the catalog": (sql("SELECT coldfront.set_catalog_secret('nobody', 'nothing')"), "credentials"),
    "the catalog is elsewhere": (sql(f"{DATABASE}.lakekeeper_endpoint = 'http://127.0.0.1:{free_port()}'"), "does not answer"),
    "an unknown warehouse": (sql(f"{DATABASE}.warehouse = 'nowhere'"), "nowhere"),
    "no credentials of the store": (sql("DELETE FROM coldfront.storage_secret WHERE purpose = 'storage'"), "no credentials for the object store"),
    "an endpoint without a scheme": (
        lambda s: s.run(f"{SECRET}('{s.stack.weed.access_key}', '{s.stack.weed.secret_key}', '127.0.0.1:{s.stack.weed.ports['s3']}')"), "does not speak TLS"),
    "wrong credentials of the store": (lambda s: s.run(f"{SECRET}('nobody', 'nothing', '{s.stack.weed.s3_endpoint}')"), "object store"),
    "the catalog's endpoint is the store": (lambda s: s.run(f"{DATABASE}.lakekeeper_endpoint = '{s.stack.weed.s3_endpoint}'"), "the Iceberg catalog at"),
    "a token endpoint that is none": (
        lambda s: s.run(f"SELECT coldfront.set_catalog_secret('{s.stack.weed.access_key}', '{s.stack.weed.secret_key}', '{s.stack.weed.catalog_uri}/nowhere')"),
        "its token endpoint"),
    "the store is elsewhere": (
        lambda s: s.run(f"{SECRET}('{s.stack.weed.access_key}', '{s.stack.weed.secret_key}', 'http://127.0.0.1:{free_port()}')"), "does not answer"),
    "the store's endpoint is the catalog": (
        lambda s: s.run(f"{SECRET}('{s.stack.weed.access_key}', '{s.stack.weed.secret_key}', '{s.stack.weed.catalog_uri}')"), "is not an object store"),
    # tables
    "a table that the lake has lost": (sql("""SELECT duckdb.raw_query('DROP TABLE ice.c.lost')"""), "is missing from the catalog"),
    "a view that reads nothing": (of_nothing, "the view c.read_only does not read its table in the lake"),
    "a copy of a database": (sql("UPDATE coldfront.lake_token SET tokens = '{other}'"), "belongs to another database"),
    "a failing archiver": (sql("SELECT coldfront._note_pass('c', 'events', 'the disk was full')"), "the disk was full"),
    "a failing compactor": (
        sql("INSERT INTO coldfront.maintenance_run VALUES ('c', 'all_cold', 'expire', now(), now(), 'it broke', true)"), "it broke"),
    "no compactor": (sql("UPDATE coldfront.tiered_views SET created_at = now() - interval '8 days' WHERE table_name = 'events'"), "has not processed"),
    "no partitions for new rows": (no_partitions, "has no partition for the current time"),
    # roles
    "a role of programs that lacks rights": (
        sql("CREATE ROLE keeper LOGIN", "GRANT SELECT ON coldfront.storage_secret TO keeper"), "role keeper of the archiver and the compactor lacks"),
    "a table of a superuser": (of_a_superuser, "to superuser coldfront"),
    # replication
    "a publication of the hot table": (sql(RESTORED.format("CREATE PUBLICATION hot FOR TABLE c._events")), "a table named _events"),
    "a forgotten replication slot": (idle_slot, "inactive replication slot forgotten"),
    # space
    "a spill limit beyond the disk": (system("coldfront.engine_spill_limit_mb = '2000TB'"), "so large queries may fill it"),
}  # fmt: skip


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("name", BROKEN)
def test_each_remedy_repairs_its_fault(setup: Setup, name: str) -> None:
    breaks, says = BROKEN[name]
    breaks(setup)
    found = setup.findings()
    assert [problem for _, _, problem, _ in found if says in problem], found
    for _, _, _, remedy in found:
        setup.mend(remedy)
    setup.is_healthy()


def test_a_lake_that_hangs_is_told_in_time(setup: Setup) -> None:
    """The engine itself would wait longer, and say otherwise."""
    with Gate(setup.stack.weed.ports["iceberg"]) as gate:
        setup.run(f"{DATABASE}.lakekeeper_endpoint = 'http://127.0.0.1:{gate.port}'")
        gate.hang()
        problems = [problem for _, part, problem, _ in setup.findings("1 s") if part == "lake"]
        assert problems == ["the lake did not respond within 00:00:01"]
        with setup.stack.connect() as db, setup.stack.connect() as other:
            check = Running(db, "SELECT * FROM coldfront.check('1 hour')")
            waits_for(other, check.pid)
            other.execute("SELECT pg_cancel_backend(%s)", [check.pid])
            check.fails("57014")
    setup.run(f"{DATABASE}.lakekeeper_endpoint = '{setup.stack.weed.catalog_uri}'")
    setup.is_healthy()


def test_a_part_that_breaks_hides_no_other(setup: Setup) -> None:
    setup.run("ALTER TABLE coldfront.maintenance_run RENAME TO aside", RESTORED.format("CREATE PUBLICATION hot_again FOR TABLE c._events"))
    found = {part: problem for _, part, problem, _ in setup.findings()}
    setup.run("ALTER TABLE coldfront.aside RENAME TO maintenance_run", "DROP PUBLICATION hot_again")
    assert found.keys() == {"tables", "clock", "publications"}
    assert found["clock"].startswith("could not run this check") and "maintenance_run" in found["clock"]


@pytest.mark.postgres(18, "extension_control_path")
def test_objects_of_another_version(setup: Setup) -> None:
    """The package was replaced: the server has to be restarted, and then the objects updated."""
    installed = setup.stack.pg.data / "installed" / "extension"
    installed.mkdir(parents=True)
    control = (PG_HOME / "share/extension/coldfront.control").read_text()
    (installed / "coldfront.control").write_text(re.sub(r"default_version.*", "default_version = '99.0'", control))
    with setup.stack.connect() as db:
        (version,) = db.execute("SELECT extversion FROM pg_extension WHERE extname = 'coldfront'").fetchone()
        for step in (f"{version}--99.0", f"99.0--{version}"):
            (installed / f"coldfront--{step}.sql").write_text("SELECT 1;\n")
    setup.run(f"ALTER DATABASE coldfront SET extension_control_path = '{installed.parent}:$system'")
    (_, _, runs, restart), (_, _, objects, update) = (row for row in setup.findings() if row[1] == "versions")
    assert f"still runs {version}" in runs and restart.startswith("pg_ctl restart")
    assert f"is at version {version}, but 99.0 is installed" in objects
    setup.mend(update)
    assert [remedy for _, part, _, remedy in setup.findings() if part == "versions"] == [restart]
    setup.run(f"ALTER EXTENSION coldfront UPDATE TO '{version}'", "ALTER DATABASE coldfront RESET extension_control_path")


@pytest.mark.slow
def test_a_database_with_another_encoding(setup: Setup) -> None:
    setup.run("CREATE DATABASE latin ENCODING 'LATIN1' LOCALE 'C' LOCALE_PROVIDER libc TEMPLATE template0")
    setup.run("CREATE EXTENSION coldfront", dbname="latin")
    (remedy,) = (remedy for _, part, problem, remedy in setup.findings(dbname="latin") if "LATIN1" in problem)
    setup.mend(remedy)
    setup.stack.install_extension(dbname="latin_utf8")
    assert setup.findings(dbname="latin_utf8") == []


def test_the_embedded_lake_needs_no_settings(setup: Setup) -> None:
    setup.run("CREATE DATABASE alone")
    unset = [f"ALTER DATABASE alone SET coldfront.{name} = ''" for name in ("warehouse", "lakekeeper_endpoint")]
    setup.run("CREATE EXTENSION coldfront", *unset, dbname="alone")
    assert setup.findings(dbname="alone") == []


@pytest.mark.slow
def test_a_standby_without_feedback_gets_a_warning(setup: Setup) -> None:
    standby = setup.stack.pg.base_backup("standby", "-R", hot_standby_feedback="off")
    try:
        standby.start()
        with standby.connect() as db:
            found = db.execute("SELECT * FROM coldfront.check('1 min')").fetchall()
            assert len(found) == 1, found
            severity, part, problem, remedy = found[0]
            assert (severity, part) == ("warning", "replication") and "hot_standby_feedback is off" in problem
            for line in remedy.splitlines():
                db.execute(line)
            wait_until("the remedy to help", lambda: not db.execute("SELECT * FROM coldfront.check('1 min')").fetchall(), 30)
    finally:
        standby.kill()


def test_a_clock_that_went_back(setup: Setup) -> None:
    setup.run("UPDATE coldfront.tiered_views SET created_at = now() + interval '1 day' WHERE table_name = 'all_cold'")
    ((_, part, problem, _),) = setup.findings()
    assert part == "clock" and "has moved backward" in problem
    setup.run("UPDATE coldfront.tiered_views SET created_at = now() WHERE table_name = 'all_cold'")


def test_who_may_ask(setup: Setup) -> None:
    """Administrators see what superusers do, and a role without tables nothing."""
    setup.run("CREATE ROLE watcher LOGIN IN ROLE coldfront_admin", "CREATE ROLE stranger LOGIN")
    setup.run("GRANT SELECT ON coldfront.storage_secret TO stranger")
    try:
        assert setup.findings(user="watcher") == setup.findings() != []
        assert setup.findings(user="stranger") == []
    finally:
        setup.run("DROP OWNED BY stranger")


@pytest.mark.slow
def test_what_grant_maintenance_gives_is_enough(setup: Setup) -> None:
    """For a role without any other right, from the registration on."""
    with setup.stack.connect() as db:
        db.execute("SET client_min_messages = warning; CREATE ROLE warden LOGIN")
        name = make(db, "c", "more", [-2, -1, 0], rows=5)
        before = content(db, name)
        for (relation,) in db.execute("SELECT relid::regclass::text FROM pg_partition_tree(%s)", [name]).fetchall():
            db.execute(f"ALTER TABLE {relation} OWNER TO app")
        db.execute("SELECT coldfront.grant_maintenance('warden', %s)", [name])
        for program in (Archiver(setup.stack, setup.archiver.directory), Compactor(setup.stack, setup.archiver.directory)):
            program.dsn = program.dsn.replace(f"//{setup.stack.pg.user}@", "//warden@")
            if program.NAME == "archiver":
                program.call("register", "--table", name, "--hot-period", "1 month")
            program.call("run", "--table", name)
        assert cutoff(db, "c", "more") is not None and content(db, name) == before
    setup.is_healthy()


def test_grant_maintenance_covers_a_table_that_is_tiered_by_rows(setup: Setup) -> None:
    with setup.stack.connect() as db, db.transaction(force_rollback=True):
        db.execute("CREATE ROLE clerk; CREATE ROLE porter; CREATE TABLE c.notes (at timestamptz NOT NULL); ALTER TABLE c.notes OWNER TO clerk")
        db.execute("CALL coldfront.tier_table('c.notes', time_column => 'at', hot_period => '1 month')")
        db.execute("SELECT coldfront.grant_maintenance('porter')")
        assert db.execute("SELECT pg_has_role('porter', 'clerk', 'USAGE')").fetchone() == (True,)
