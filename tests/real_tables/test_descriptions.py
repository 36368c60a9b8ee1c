"""Each session caches the descriptions of tables, and notices every change of the registry."""

import pytest
from probe import fails

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.lake_path]

SIZE = "SELECT coldfront.table_size('v')"


@pytest.fixture
def table(db, schema):
    db.execute("""SELECT coldfront.create_iceberg_table(%s, 'v', '[{"name": "id", "type": "integer"}]')""", [schema])


def describe(db, name: str) -> tuple:
    return db.execute("SELECT kind, real_table::text, is_adopted, time_column FROM coldfront._table(coldfront._entry_of(%s))", [name]).fetchone()


def test_a_description_follows_the_table(db, schema):
    db.execute("CREATE TABLE t (ts timestamptz) USING heap")
    assert describe(db, "t") == (None, None, None, None)
    with db.transaction(force_rollback=True):
        db.execute("ALTER TABLE t SET ACCESS METHOD iceberg; ALTER TABLE t RENAME TO u; INSERT INTO u VALUES (now())")
        assert describe(db, "u") == ("decoupled", "u", False, None)
    fails(db, "SELECT coldfront.table_size('t')", "42809")


def test_a_repeated_statement_does_not_query_the_registry(db, table):
    db.execute("CREATE VIEW plain AS SELECT 1")
    scans = "SELECT seq_scan + idx_scan FROM pg_stat_xact_all_tables WHERE relid = 'coldfront.tiered_views'::regclass"

    def run() -> int:
        db.execute("CREATE OR REPLACE VIEW plain AS SELECT 1; INSERT INTO v VALUES (1)")
        with db.cursor().copy("COPY v FROM STDIN") as copy:
            copy.write("2\n")
        return db.execute(scans).fetchone()[0]

    db.execute("SELECT coldfront.set_write_path(current_schema(), 'v', 'wal')")
    with db.transaction(force_rollback=True):
        # The writes of other sessions would discard the copy.
        db.execute("LOCK coldfront.tiered_views IN SHARE MODE")
        assert run() == run()


def test_sessions_notice_registry_changes_that_fire_no_trigger(stack, db, schema, table):
    own_row = f"FROM coldfront.tiered_views WHERE schema_name = '{schema}'"
    with db.cursor().copy(f"COPY (SELECT * {own_row}) TO STDOUT") as copy:
        row = b"".join(copy)
    db.execute(SIZE)
    with db.transaction(force_rollback=True):
        with db.transaction(force_rollback=True):
            db.execute(f"WITH gone AS (DELETE {own_row}) SELECT")
            fails(db, SIZE, "42809")
        db.execute(SIZE)
    with stack.connect() as other:
        other.execute(f"SET session_replication_role = replica; DELETE {own_row}")
        fails(db, SIZE, "42809")
        with other.cursor().copy("COPY coldfront.tiered_views FROM STDIN") as copy:
            copy.write(row)
    db.execute(SIZE)


@pytest.mark.slow
def test_a_new_session_moves_both_tiers_to_another_schema(stack, db, schema, archiver):
    db.execute(f"""CREATE SCHEMA {schema}_new; CREATE TABLE t (ts date NOT NULL) PARTITION BY RANGE (ts);
        CREATE TABLE t_old PARTITION OF t FOR VALUES FROM ('2020-01-01') TO ('2021-01-01');
        CREATE TABLE t_new PARTITION OF t FOR VALUES FROM ('2021-01-01') TO ('2100-01-01')""")
    db.execute("CALL coldfront.tier_table('t', time_column => 'ts', hot_period => '30 days', method => 'partitions')")
    archiver.run(f"{schema}.t")
    with stack.connect() as other, other.transaction(force_rollback=True):
        other.execute(f"ALTER TABLE {schema}.t SET SCHEMA {schema}_new")
        tiers = other.execute(f"SELECT relid::text FROM pg_partition_tree('{schema}_new.t') WHERE level = 1")
        assert sorted(tiers) == [(f"{schema}_new._t",), (f"{schema}_new._t_cold",)]
