"""Privileged work for the role other never reaches a relation of the role app that takes one of its names meanwhile."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from probe import Running, fails, waits_for
from test_gate import DENIED, Site, bare, site

__all__ = ["bare", "site"]

pytestmark = pytest.mark.coldfront

RETRY = "40001"
TABLE = "CREATE TABLE {} (ts timestamptz NOT NULL)"
VICTIM = "CREATE TABLE {} AS SELECT timestamptz '2020-01-01' AS ts"
EXPIRE = "CALL coldfront.tier_table('{}', time_column => 'ts', hot_period => '30 days', retention_period => '60 days', method => 'rows'{})"
ROLLUP = [
    TABLE.format("source"),
    "CALL coldfront.create_rollup('r', $$SELECT date_trunc('hour', ts, 'UTC') AS h, count(*) FROM source GROUP BY 1$$)",
    "ALTER TABLE _r_stored RENAME TO t",
]


def lifecycles(site: Site, schema: str) -> list[str]:
    return site.run(f"SELECT ARRAY(SELECT table_name::text FROM coldfront.partition_config WHERE schema_name = '{schema}')", user=None)


@contextmanager
def stalled(site: Site, statement: str, rename: str = "ALTER TABLE t RENAME TO u", lock: str = "LOCK pin IN ACCESS SHARE MODE") -> Iterator[None]:
    """The statement waits while the block runs, and the name that it has used is free. It must then fail."""
    with site.connect("other") as renamer, site.connect("other") as blocker, site.connect("other") as db, site.connect(None) as watcher:
        with blocker.transaction():
            with renamer.transaction():
                renamer.execute(rename)
                blocking = Running(blocker, lock)
                waits_for(watcher, blocking.pid, "Lock")
                running = Running(db, statement)
                waits_for(watcher, running.pid, "Lock")
            blocking.works()
            yield
        running.fails(RETRY)


@pytest.mark.parametrize("more", ["", ", dry_run => true"])
def test_an_old_snapshot_does_not_lead_a_call_to_another_table(site: Site, more: str) -> None:
    site.run(TABLE.format("t") + " PARTITION BY RANGE (ts)", user="other")
    site.run(VICTIM.format("t_new"))
    with site.connect("other") as db:
        db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT 1")
        site.run("ALTER TABLE t RENAME TO u", user="other")
        site.run("ALTER TABLE t_new RENAME TO t")
        fails(db, EXPIRE.format("u", more), RETRY)


@pytest.mark.parametrize("statement", ["ALTER VIEW r OWNER TO {}", "DROP VIEW r"])
def test_the_stored_table_of_a_rollup_is_not_mistaken(site: Site, statement: str) -> None:
    role = f"heir_{site.schema}"
    site.run(f"CREATE ROLE {role} ROLE other; GRANT ALL ON SCHEMA {site.schema} TO {role}", user=None)
    site.run(*ROLLUP, "CREATE VIEW pin AS SELECT FROM t", user="other")
    with stalled(site, statement.format(role)):
        site.run(VICTIM.format("t"))
    assert site.run("SELECT count(*) FROM t") == 1
    site.fails("TABLE t", DENIED, user="other")


@pytest.mark.slow
def test_untiering_leaves_another_role_s_lifecycle(site: Site) -> None:
    site.run(TABLE.format("t"), EXPIRE.format("t", ""), "CREATE VIEW pin AS SELECT FROM t", user="other")
    with stalled(site, f"SELECT coldfront._untier_at_once({site.run('''SELECT 't'::regclass::oid''')})"):
        site.run(TABLE.format("t"), EXPIRE.format("t", ""))
    assert sorted(lifecycles(site, site.schema)) == ["t", "u"]


def test_a_call_notices_that_its_schema_was_replaced(site: Site) -> None:
    schema = f"first_{site.schema}"
    site.run(f"CREATE SCHEMA {schema} AUTHORIZATION other; GRANT CREATE ON DATABASE {site.bare.pg.dbname} TO other", user=None)
    site.run(
        f"CREATE TABLE {schema}.t (id int, ts timestamptz NOT NULL) PARTITION BY RANGE (ts); CREATE TABLE {schema}.p PARTITION OF {schema}.t DEFAULT",
        "CREATE FUNCTION stop() RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN PERFORM pg_advisory_xact_lock_shared(1); RETURN 1; END$$",
        f"CREATE INDEX ON {schema}.p ((id + stop()))",
        user="other",
    )
    with site.connect("other") as blocker, site.connect("other") as db, site.connect(None) as watcher:
        with blocker.transaction():
            blocker.execute("SELECT pg_advisory_xact_lock(1)")
            running = Running(db, EXPIRE.format(f"{schema}.t", ""))
            waits_for(watcher, running.pid, "Lock")
            site.run(f"ALTER SCHEMA {schema} RENAME TO second_{site.schema}", user="other")
            site.run(f"CREATE SCHEMA {schema}", VICTIM.format(f"{schema}.t"))
        running.fails(RETRY)
    assert lifecycles(site, schema) == []
    site.run(f"DROP SCHEMA {schema} CASCADE")


def test_an_owner_cannot_give_a_stored_table_a_parent(site: Site) -> None:
    site.run(*ROLLUP, "CREATE TABLE whole (LIKE t) PARTITION BY RANGE (count)", user="other")
    attach = "ALTER TABLE whole ATTACH PARTITION t DEFAULT"
    assert "must be superuser" in site.fails(attach, DENIED, user="other")
    site.run(attach, "ALTER TABLE source OWNER TO app", user=None)
    assert "which stores rollup" in site.fails("CREATE TABLE probe PARTITION OF whole FOR VALUES FROM (1) TO (2)", DENIED, user="other")


def test_a_schema_that_the_transaction_has_renamed_is_verified_too(site: Site) -> None:
    schema, role = site.schema, f"heir_{site.schema}"
    site.run(f"CREATE ROLE {role} ROLE other; GRANT ALL ON SCHEMA {schema} TO {role}", user=None)
    site.run(f"ALTER SCHEMA {schema} OWNER TO other; GRANT ALL ON SCHEMA {schema} TO app", user=None)
    site.run(f"GRANT CREATE ON DATABASE {site.bare.pg.dbname} TO other", user=None)
    site.run(*ROLLUP, "CREATE VIEW pin AS SELECT FROM t", user="other")
    with stalled(site, f"ALTER SCHEMA {schema} RENAME TO new_{schema}; ALTER VIEW new_{schema}.r OWNER TO {role}"):
        site.run(VICTIM.format("t"))
    site.fails("TABLE t", DENIED, user="other")


def test_hidden_rows_are_neither_sampled_nor_read_in_place_of_a_partition(site: Site) -> None:
    site.run(*ROLLUP, TABLE.format("mine"), user="other")
    site.run("ALTER TABLE source OWNER TO app", user=None)
    dry_run = "CALL coldfront.tier_table('t', time_column => 'h', hot_period => '30 days', dry_run => true)"
    assert "which stores rollup" in site.fails(dry_run, DENIED, user="other")
    for statement in "CALL coldfront.archive_now('t')", "CALL coldfront.erase_deleted_rows('t')", "SECURITY LABEL FOR coldfront ON TABLE t IS '{}'":
        assert "which stores rollup" in site.fails(statement, DENIED, user="other")
    read = f"SELECT coldfront._value_as_owner('{{}}'::regclass, 'SELECT count(*) FROM {site.schema}.t')"
    assert "which stores rollup" in site.fails(read.format("mine"), DENIED, user=None)
    assert site.run(read.format("t"), user=None) == "0"
