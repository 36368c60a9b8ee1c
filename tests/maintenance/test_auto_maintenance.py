"""The server starts the compactor by itself, under any usual pg_hba.conf, and only where and when it should."""

import itertools
import os
import re

import psutil
import psycopg
import pytest
from bare import Bare
from conftest import SCRATCH
from stack import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
STACK_SETTINGS = {"coldfront.auto_maintenance": "on", "coldfront.maintenance_naptime": "1s"}
ROLE = "coldfront_auto_maintenance"
DECLARE = "SELECT coldfront._enter_own_session('coldfront-compactor')"
WAITING = "SELECT usename FROM pg_stat_activity WHERE application_name = 'coldfront-compactor auto' AND wait_event_type = 'Lock'"
PAUSE = """CREATE OR REPLACE FUNCTION public.pause() RETURNS trigger LANGUAGE plpgsql SET lock_timeout = 0
               AS 'BEGIN PERFORM pg_advisory_xact_lock(1); RETURN NEW; END';
           CREATE OR REPLACE TRIGGER pause BEFORE INSERT ON coldfront.maintenance_state FOR EACH ROW
               WHEN (NEW.table_name = '{}' AND current_setting('application_name') = 'coldfront-compactor auto')
               EXECUTE FUNCTION public.pause()"""
DUE = "SELECT count(*) FROM coldfront._due_maintenance()"
_numbers = itertools.count()


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"auto-{os.getpid()}", fsync="off", log_statement="all", **STACK_SETTINGS) as made:
        yield made


@pytest.fixture
def db(bare):
    with bare.connect() as connection:
        yield connection
        set_hba(bare, connection, "local all all trust\nhost all all all trust\nhost replication all all trust")


def value(db, sql, *parameters):
    return db.execute(sql, parameters or None).fetchone()[0]


def reload(db):
    before = value(db, "SELECT pg_conf_load_time()")
    db.execute("SELECT pg_reload_conf()")
    wait_until("the reload", lambda: value(db, "SELECT pg_conf_load_time()") > before)


def set_hba(bare, db, rules):
    (bare.pg.data / "pg_hba.conf").write_text(rules + "\n")
    reload(db)


def create(db):
    name = f"t{next(_numbers)}"
    db.execute("""SELECT coldfront.create_iceberg_table('public', %s, '[{"name": "id", "type": "text"}]')""", [name])
    return name


def fragment(db, name=None):
    name = name or create(db)
    db.execute(f"INSERT INTO {name} VALUES ('x');" * 6)
    return name


def files(db, name):
    return value(db, "SELECT (coldfront._lake_growth(iceberg_table))[1] FROM coldfront.tiered_views WHERE table_name = %s", name)


def snapshots(db, name):
    return value(db, f"SELECT count(*) FROM coldfront.query('SELECT * FROM iceberg_snapshots(ice.public.{name})')")


def await_compaction(server, db, name, count=1):
    wait_until(f"the compaction of {name}", lambda: files(db, name) == count, tail=server.pg.log)


def stall(db, holder):
    """Makes the automatic compactor wait in the middle of its work on a new table, until `holder` is closed."""
    db.execute("SELECT coldfront._stop_auto_maintenance()")
    holder.execute("SELECT pg_advisory_lock(1)")
    with db.transaction():
        name = create(db)
        db.execute(PAUSE.format(name))
    fragment(db, name)
    return name, wait_until("the compactor to wait", lambda: value(db, WAITING))


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["bare", "own_stack"])
def test_small_files_are_merged_without_rewriting_large_ones(request, kind):
    server = request.getfixturevalue(kind)
    with server.connect() as db:
        assert value(db, "SELECT boot_val FROM pg_settings WHERE name = 'coldfront.auto_maintenance'") == "on"
        name = create(db)
        db.execute(f"INSERT INTO {name} SELECT md5(g::text) FROM generate_series(1, 5000) AS g")
        for _ in range(2):
            await_compaction(server, db, fragment(db, name), 2)
        assert (value(db, f"SELECT count(*) FROM {name}"), snapshots(db, name)) == (5012, 15)
        assert value(db, "SELECT to_regrole(%s)", ROLE) is None


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("rules", ["local all all scram-sha-256", "local all all reject\nhost all all 127.0.0.1/32 md5"])
def test_passwords_are_no_obstacle_and_nobody_else_gains_access(bare, db, rules):
    with bare.connect() as holder:
        set_hba(bare, db, f"host postgres all all trust\n{rules}")
        name, role = stall(db, holder)
        (program,) = (child for child in bare.pg.daemon.process().children(recursive=True) if is_compactor(child))
        assert role == ROLE and program.cmdline()[1:] == ["auto"]
        with pytest.raises(psycopg.OperationalError, match="reserved for automatic maintenance"):
            bare.connect(user=ROLE, dbname="postgres")
    await_compaction(bare, db, name)
    wait_until("the role to be locked", lambda: value(db, "SELECT NOT rolcanlogin AND rolpassword IS NULL FROM pg_authid WHERE rolname = %s", ROLE))
    assert not re.search(r"SCRAM-SHA-256\$|[0-9a-f]{64}", bare.pg.log.read_text())


def is_compactor(process):
    try:
        return process.name().startswith("coldfront-comp")
    except psutil.NoSuchProcess:
        return False


@pytest.mark.slow
def test_check_says_how_to_let_the_compactor_in(bare, db):
    set_hba(bare, db, "local all all reject")
    name = fragment(db)
    problem = wait_until("a warning", lambda: value(db, "SELECT problem FROM coldfront.check() WHERE problem ~ %s", name + ".*could not log in"))
    set_hba(bare, db, problem.split('"')[1])
    await_compaction(bare, db, fragment(db))


def test_a_role_of_the_same_name_is_not_promoted(db):
    with pytest.raises(psycopg.errors.ReservedName):
        db.execute("CREATE ROLE squatter; SELECT coldfront._set_program_login('squatter', 'x')")


@pytest.mark.slow
def test_adopted_and_disabled_tables_are_left_alone(bare, db):
    adopted, disabled = create(db), create(db)
    db.execute("SELECT coldfront.release_iceberg_table('public', %s)", [adopted])
    db.execute("SELECT coldfront.adopt_iceberg_table('public', %s, p_writable => true)", [adopted])
    db.execute("INSERT INTO coldfront.maintenance_config (schema_name, table_name, enabled) VALUES ('public', %s, false)", [disabled])
    names = [fragment(db, adopted), fragment(db, disabled)]
    await_compaction(bare, db, fragment(db))
    assert [files(db, name) for name in names] == [6, 6]


@pytest.mark.slow
def test_a_table_of_an_earlier_release_expires_only_on_request(bare, db):
    name, as_before = create(db), '[{"metadata": {"action": "remove-properties", "removals": ["coldfront.history.managed"]}}]'
    db.execute("SELECT coldfront._write_lake_table(iceberg_table, %s) FROM coldfront.tiered_views WHERE table_name = %s", [as_before, name])
    await_compaction(bare, db, fragment(db, name))
    db.execute("INSERT INTO coldfront.maintenance_config (schema_name, table_name, snapshot_age) VALUES ('public', %s, '1 ms')", [name])
    wait_until("the task", lambda: value(db, "SELECT outcome FROM coldfront.maintenance_run WHERE table_name = %s AND task = 'expire'", name))
    assert snapshots(db, name) == 7
    db.execute(value(db, "SELECT remedy FROM coldfront.check() WHERE problem ~ 'do not expire'"))
    wait_until("expiry", lambda: snapshots(db, name) == 1)
    db.execute(value(db, "SELECT remedy FROM coldfront.check() WHERE problem ~ 'shorter than'"))
    assert value(db, "SELECT count(snapshot_age) FROM coldfront.maintenance_config") == 0


@pytest.mark.slow
def test_the_age_of_listed_snapshots_does_not_shorten_the_window(bare, db):
    name, age = create(db), '[{"set_properties": {"history.expire.max-snapshot-age-ms": "1"}}]'
    db.execute("SELECT coldfront._write_lake_table(iceberg_table, %s) FROM coldfront.tiered_views WHERE table_name = %s", [age, name])
    await_compaction(bare, db, fragment(db, name))
    bare.pg.tool("coldfront-compactor", "--dsn", f"postgres://coldfront@127.0.0.1:{bare.pg.port}/coldfront", "run", "--table", f"public.{name}")
    assert snapshots(db, name) == 7


def test_nothing_is_due_beside_the_operator_or_when_switched_off(bare, db):
    with bare.connect() as operator:
        operator.execute(DECLARE)
        name = fragment(db)
        db.execute("UPDATE coldfront.tiered_views SET created_at = created_at - interval '1 hour' WHERE table_name = %s", [name])
        assert value(db, DUE) == 0
        db.execute("ALTER SYSTEM SET coldfront.auto_maintenance = off")
        reload(db)
    wait_until("the session to end", lambda: not value(db, "SELECT coldfront._operator_runs_compactor()"))
    assert (value(db, DUE), files(db, name)) == (0, 6)
    db.execute("ALTER SYSTEM RESET coldfront.auto_maintenance")
    db.execute("CREATE ROLE pretender LOGIN")
    with bare.connect(user="pretender") as pretender, bare.connect(application_name="coldfront-compactor"):
        pretender.execute(DECLARE)
        reload(db)
        await_compaction(bare, db, name)


@pytest.mark.slow
def test_a_manual_run_interrupts_the_automatic_one(bare, db):
    with bare.connect() as holder:
        name, _ = stall(db, holder)
        dsn = f"postgres://coldfront@127.0.0.1:{bare.pg.port}/coldfront"
        done = bare.pg.tool("coldfront-compactor", "--dsn", dsn, "run", "--table", f"public.{name}", "--task", "expire", "--older-than-hours", "0")
    assert "skipping" not in done.stderr and snapshots(db, name) <= 2


@pytest.mark.slow
def test_nothing_is_due_on_a_standby(bare, db):
    with bare.connect() as operator:
        operator.execute(DECLARE)
        db.execute("UPDATE coldfront.tiered_views SET created_at = created_at - interval '1 hour' WHERE table_name = %s", [fragment(db)])
        standby = bare.pg.base_backup("standby", "-R")
        standby.start()
        try:
            with standby.connect() as replica:
                assert value(replica, DUE) == 0
        finally:
            standby.kill()


@pytest.mark.slow
def test_a_run_does_not_block_copying_or_dropping_its_database(bare, db):
    db.execute("CREATE DATABASE app")
    with bare.connect(dbname="app") as app:
        app.execute("CREATE EXTENSION coldfront")
        app.execute("""CREATE FUNCTION public.linger() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN PERFORM pg_sleep(600); END';
                       CREATE TRIGGER linger BEFORE INSERT ON coldfront.maintenance_run EXECUTE FUNCTION public.linger()""")
        fragment(app)
    for statement in ("CREATE DATABASE copy TEMPLATE app", "DROP DATABASE app"):
        wait_until("a run", lambda: value(db, "SELECT count(*) FROM pg_stat_activity WHERE datname = 'app' AND wait_event = 'PgSleep'"))
        db.execute(statement)
    with bare.connect(dbname="copy") as copy:
        assert value(copy, DUE) == 0
        copy.execute("SELECT coldfront.take_over(schema_name, table_name) FROM coldfront.tiered_views")
        assert value(copy, DUE) == 1
    db.execute("DROP DATABASE copy")
