"""check() reports the standbys, caches and warehouses that an erasure has not reached, and an erasure that has not finished."""

from __future__ import annotations

import itertools
import os
import shutil

import pytest
import recovery
from bare import Bare
from buckets import messages_of
from compact import Compactor
from conftest import SCRATCH
from stack import wait_until
from traces import Traces, warehouse_files
from warehouse import findings

pytestmark = pytest.mark.coldfront
ERASE = "CALL coldfront.erase_deleted_rows('t')"
MARKER = "!secret"
_numbers = itertools.count()


@pytest.fixture
def site():
    settings = {"coldfront.auto_maintenance": "off", "coldfront.mark_interval": "0", "wal_receiver_status_interval": "1"}
    with Bare(SCRATCH / f"erasure-reports{next(_numbers)}-{os.getpid()}", **settings) as server:
        yield server


@pytest.fixture
def db(site):
    with site.connect() as made:
        made.execute(f"CREATE TABLE t (id int, v text) USING iceberg; INSERT INTO t VALUES (1, '{MARKER}'), (2, 'other')")
        made.execute("SELECT coldfront.drain('t')")
        made.execute("DELETE FROM t WHERE id = 1")
        yield made


def test_an_erasure_that_was_killed(site, db, tmp_path):
    paused = Compactor(site, tmp_path).pause_at("expired", "erase", "--table", "public.t")
    assert findings(db, "erasures") == []
    paused.kill()
    db.execute("ALTER TABLE t RENAME TO renamed")
    ((_, problem, remedy),) = wait_until("the session to end", lambda: findings(db, "erasures"))
    assert "public.renamed has not finished" in problem and Traces(site, MARKER).places()
    db.execute(remedy)
    assert (findings(db, "erasures"), Traces(site, MARKER).places()) == ([], set())


@pytest.mark.slow
def test_a_standby_that_has_not_replayed_it(site, db):
    with recovery.standby_of(site) as standby, standby.connect() as reader:
        reader.execute("ALTER SYSTEM SET hot_standby_feedback = off")
        reader.execute("SELECT pg_reload_conf(), pg_wal_replay_pause()")
        wait_until("the pause", lambda: reader.execute("SELECT pg_get_wal_replay_pause_state() = 'paused'").fetchone()[0])
        db.execute("SELECT pg_create_physical_replication_slot('stopped', true)")
        db.execute(ERASE)
        assert Traces(site, MARKER).in_lake(warehouse_files(standby))
        remedies = {"slot stopped" in problem: remedy for _, problem, remedy in findings(db, "erasures")}
        reader.execute(remedies[False])
        assert remedies[True].startswith("Start that standby")
        db.execute("SELECT pg_drop_replication_slot('stopped')")
        wait_until("the replay", lambda: not findings(db, "erasures"))
        assert not Traces(site, MARKER).in_lake(warehouse_files(standby))


@pytest.mark.slow
def test_a_standby_whose_engine_has_not_followed(site, db):
    with recovery.standby_of(site) as standby:
        standby.stop()
        settings = standby.data / "postgresql.auto.conf"
        usual = settings.read_text()
        settings.write_text(usual + "coldfront.engine_autostart = off\n")
        standby.start()
        db.execute(ERASE)
        recovery.wait_for_replay(db, standby)
        with standby.connect() as reader:
            ((_, problem, remedy),) = findings(reader, "erasures")
        assert "has not discarded its cache" in problem and remedy.startswith("pg_ctl restart")
        standby.stop()
        settings.write_text(usual)
        standby.start()
        with standby.connect() as reader:
            wait_until("the engine", lambda: not findings(reader, "erasures"))


@pytest.mark.slow
@pytest.mark.parametrize("end", ["removal", "remedy"])
def test_a_former_warehouse(site, db, end):
    db.execute("SELECT coldfront.drain('t')")
    source, first, second = site.warehouse, site.pg.dir / "first", site.pg.dir / "second"
    for target in first, second:
        site.pg.tool("/bin/cp", "-aT", source, target)
        db.execute(f"SET coldfront.warehouse = '{target}'")
        db.execute(f"ALTER DATABASE {db.info.dbname} SET coldfront.warehouse FROM CURRENT")
        db.execute("SELECT coldfront.relocate_warehouse(%s)", [str(source)])
        source = target
    db.execute("CALL coldfront.erase_deleted_rows('t', no_other_writers => true)")
    ((_, problem, remedy),) = findings(db, "erasures")
    assert problem.startswith(f"{first}/")
    if end == "removal":
        shutil.rmtree(first)
    else:
        db.execute(remedy)
    assert findings(db, "erasures") == []


def test_an_erasure_names_the_tables_to_which_deletions_cascade(db):
    db.execute("""CREATE TABLE customers (id int PRIMARY KEY); CREATE TABLE orders (id int PRIMARY KEY, customer int REFERENCES customers ON DELETE CASCADE);
                  CREATE TABLE items (id int REFERENCES orders ON DELETE CASCADE); CREATE TABLE notes (id int REFERENCES customers);
                  ALTER TABLE customers SET ACCESS METHOD iceberg""")
    messages = messages_of(db, "CALL coldfront.erase_deleted_rows('customers', dry_run => true)", [])
    assert any("cascade to public.orders, public.items, so" in message for message in messages), messages
