"""A refusal holds for the relation that PostgreSQL finds, even if the name meant another one when the statement began."""

from __future__ import annotations

import re

import pytest
from probe import Running, fails, waits_for
from test_gate import DENIED, Site, bare, site

__all__ = ["bare", "site"]

pytestmark = pytest.mark.coldfront

SWAP = "ALTER TABLE decoy RENAME TO gone; ALTER TABLE _r_stored RENAME TO decoy"
LEAKS = [
    "ALTER TABLE decoy ADD CHECK (leak(n))",
    "ALTER TABLE decoy ADD COLUMN seen boolean GENERATED ALWAYS AS (leak(n)) STORED",
    "ALTER TABLE decoy ALTER n SET NOT NULL",
    "ALTER TABLE decoy INHERIT parent",
    "ALTER TABLE whole ATTACH PARTITION decoy DEFAULT",
    "CREATE INDEX ON decoy (leak(n))",
    "CREATE STATISTICS s ON (leak(n)) FROM decoy",
    "CREATE POLICY p ON decoy USING (leak(n))",
    "CREATE RULE spy AS ON INSERT TO decoy DO ALSO SELECT leak(NEW.n)",
    "CREATE TRIGGER spy BEFORE UPDATE ON decoy FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()",
    "CREATE PUBLICATION p FOR TABLE decoy",
]


@pytest.fixture
def hidden(site: Site) -> Site:
    """The role other owns a rollup whose source it may no longer read."""
    rollup = "CALL coldfront.create_rollup('r', $$SELECT date_trunc('hour', ts, 'UTC') AS h, sum(v) AS n FROM source GROUP BY 1$$)"
    site.run("CREATE TABLE source (ts timestamptz NOT NULL, v int)", rollup, user="other")
    site.run(
        "CREATE TABLE decoy (LIKE _r_stored); CREATE TABLE parent (); CREATE TABLE whole (LIKE decoy) PARTITION BY RANGE (n)",
        "CREATE FUNCTION leak(bigint) RETURNS boolean IMMUTABLE LANGUAGE plpgsql AS $$BEGIN RAISE 'saw %', $1; END$$",
        user="other",
    )
    site.run("INSERT INTO source VALUES ('2020-01-01', 4242)", "CALL coldfront.refresh_rollup('r')", user="other")
    site.run("ALTER TABLE source OWNER TO app", f"GRANT CREATE ON DATABASE {site.bare.pg.dbname} TO other", user=None)
    return site


def refusal_after(site: Site, user: str, change: str, statement: str, path: str = "public") -> str:
    """Runs the statement while another session commits a change for which it waits."""
    with site.connect(user) as changer, site.connect(user) as db, site.connect(None) as watcher:
        db.execute(f"SET search_path = {site.schema}, {path}")
        with changer.transaction():
            changer.execute(change)
            running = Running(db, statement)
            waits_for(watcher, running.pid, "Lock")
        return running.fails(DENIED).diag.message_primary


@pytest.mark.slow
def test_stored_rows_stay_hidden_when_another_session_renames_them(hidden: Site) -> None:
    for statement in LEAKS:
        assert "which stores rollup" in refusal_after(hidden, "other", SWAP, statement), statement
        hidden.run("ALTER TABLE decoy RENAME TO _r_stored; ALTER TABLE gone RENAME TO decoy", user="other")


def test_stored_rows_stay_hidden_when_the_statement_renames_them(hidden: Site) -> None:
    hidden.run(f"CREATE FUNCTION swap() RETURNS bigint LANGUAGE plpgsql AS $$BEGIN {SWAP}; RETURN 0; END$$", user="other")
    attach = "ALTER TABLE whole ATTACH PARTITION decoy FOR VALUES FROM (swap()) TO (MAXVALUE)"
    assert "which stores rollup" in hidden.fails(attach, DENIED, user="other")


def test_a_caught_error_does_not_end_the_check(hidden: Site) -> None:
    body = f"BEGIN {SWAP}; BEGIN DROP TABLE missing; EXCEPTION WHEN undefined_table THEN NULL; END; RETURN 0; END"
    hidden.run(f"CREATE FUNCTION swap() RETURNS bigint LANGUAGE plpgsql AS $${body}$$", user="other")
    with hidden.connect("other") as db:
        fails(db, "ALTER TABLE whole ATTACH PARTITION decoy FOR VALUES FROM (swap()) TO (MAXVALUE)", DENIED)
        # The failed statement has left no check behind.
        db.execute("ALTER TABLE _r_stored RENAME TO kept")


def test_a_parent_does_not_reach_rows_that_were_hidden_later(hidden: Site) -> None:
    hidden.run("ALTER TABLE parent ADD n bigint; ALTER TABLE _r_stored INHERIT parent", user=None)
    assert "which stores rollup" in hidden.fails("ALTER TABLE parent ADD CHECK (leak(n))", DENIED, user="other")


def test_a_delta_gets_no_trigger_when_its_namesake_goes(site: Site) -> None:
    name = f'"{site.schema}.t"'
    site.run("CREATE TABLE t (id int) USING iceberg", f"CREATE TABLE {name} ()")
    site.run("GRANT pg_read_all_data TO app", user=None)
    try:
        trigger = f"CREATE TRIGGER spy BEFORE UPDATE ON {name} FOR EACH ROW EXECUTE FUNCTION suppress_redundant_updates_trigger()"
        assert "must be superuser to create a trigger" in refusal_after(site, "app", f"DROP TABLE {name}", trigger, "coldfront_delta")
    finally:
        site.run("REVOKE pg_read_all_data FROM app", user=None)


def test_a_namesake_of_the_statistics_does_not_lead_copy_to_them(hidden: Site) -> None:
    hidden.run("ANALYZE _r_stored; GRANT pg_read_all_data TO other; ALTER TABLE source ENABLE ROW LEVEL SECURITY", user=None)
    hidden.run("CREATE TABLE pg_statistic (starelid oid)", user="other")
    stored = hidden.run("SELECT '_r_stored'::regclass::oid")

    def copy(db, statement: str) -> set[int]:
        with db.cursor().copy(statement) as rows:
            return {int(relation) for (relation,) in rows.rows()}

    try:
        with hidden.connect("other") as changer, hidden.connect("other") as db, hidden.connect(None) as watcher:
            db.execute(f"SET search_path = {hidden.schema}, pg_catalog")
            with changer.transaction():
                changer.execute(f"DROP TABLE {hidden.schema}.pg_statistic")
                running = Running(db, "COPY pg_statistic (starelid) TO STDOUT", copy)
                waits_for(watcher, running.pid, "Lock")
            assert stored not in running.works()
            assert stored in copy(watcher, "COPY pg_statistic (starelid) TO STDOUT")
    finally:
        hidden.run("REVOKE pg_read_all_data FROM other", user=None)


@pytest.mark.parametrize("link", ["ALTER TABLE _r_stored INHERIT parent", "ALTER TABLE whole ATTACH PARTITION _r_stored DEFAULT"])
def test_a_parent_does_not_show_stored_rows(hidden: Site, link: str) -> None:
    parent = re.search("parent|whole", link)[0]
    hidden.run("ALTER TABLE parent ADD n bigint", link, f"ANALYZE {parent}", user=None)
    assert "which stores rollup" in hidden.fails(f"TABLE {parent}", DENIED, user="other")
    statistics = f"SELECT count(*) FROM pg_stats WHERE (schemaname, tablename) = ('{hidden.schema}', '{parent}')"
    assert hidden.run(statistics, user="other") == 0 < hidden.run(statistics, user=None)


@pytest.mark.slow
def test_only_a_maintenance_role_works_on_hidden_rows(hidden: Site) -> None:
    stored = f"{hidden.schema}._r_stored"
    hidden.run("ALTER TABLE source OWNER TO other; GRANT other TO keeper", user=None)
    try:
        hidden.run("CALL coldfront.tier_table('_r_stored', time_column => 'h', hot_period => '30 days')", user="other")
        hidden.run("ALTER TABLE source OWNER TO boss; ALTER TABLE source ENABLE ROW LEVEL SECURITY", user=None)
        assert "which stores rollup" in hidden.fails("CALL coldfront.untier_table('_r_stored')", DENIED, user="other")
        with hidden.connect("keeper") as db:
            hidden.archiver.run(stored, COLDFRONT_ARCHIVER_DSN=f"postgres://keeper@127.0.0.1:{db.info.port}/{db.info.dbname}")
        assert hidden.run(f"SELECT cold_rows FROM coldfront.status WHERE relation = '{stored}'::regclass", user=None) == 1
    finally:
        hidden.run("REVOKE other FROM keeper", user=None)


WAITING = ["ALTER TABLE t OWNER TO other", "ALTER TABLE t RENAME TO u", "ALTER TABLE t ADD extra int", "TRUNCATE t", "DROP TABLE t"]


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("statement", WAITING)
def test_a_waiting_statement_leaves_alone_the_table_that_takes_its_name(site: Site, statement: str) -> None:
    shared, own = site.schema, f"own_{site.schema}"

    def create(user: str) -> None:
        insert = f"INSERT INTO t VALUES ('2020-01-01', '{user}')"
        site.run("CREATE TABLE t (ts timestamptz NOT NULL, v text) USING iceberg", insert, "SELECT coldfront.drain('t')", user=user)

    site.run(f"CREATE SCHEMA {own} AUTHORIZATION other", user=None)
    create("other")
    with site.connect("other") as mover, site.connect("other") as blocker, site.connect("other") as db, site.connect(None) as watcher:
        for session in (mover, blocker, db):
            session.execute(f"SET search_path = {own}, {shared}")
        with blocker.transaction():
            with mover.transaction():
                mover.execute(f"ALTER TABLE t SET SCHEMA {own}")
                blocking = Running(blocker, "LOCK t IN ACCESS SHARE MODE")
                waits_for(watcher, blocking.pid, "Lock")
                running = Running(db, statement)
                waits_for(watcher, running.pid, "Lock")
            blocking.works()
            create("app")
        if running.join().error:
            running.fails("40001")
        columns = watcher.execute(f"TABLE {shared}.t").description
        assert [column.name for column in columns] == ["ts", "v"]
    assert site.run("SELECT v FROM t") == "app"
    site.fails(f"TABLE {shared}.t", DENIED, user="other")
    site.run(f"DROP TABLE IF EXISTS t, {own}.t, {own}.u", f"DROP SCHEMA {own}", user=None)
