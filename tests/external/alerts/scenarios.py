"""The faults. Each scenario causes one, yields while its alerts must fire, and repairs it.

Scenarios that name the same site run one after another. A site whose name begins with `rest` has a REST catalog."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path

from compact import Compactor
from probe import engine_of
from sites import Site, client
from stack import wait_until

READ = "SELECT * FROM cold"


@dataclass(frozen=True)
class Alert:
    """`name` lacks the prefix `Coldfront`, and `table` its schema."""

    name: str
    table: str = ""
    program: str = "engine"


@dataclass
class Scenario:
    name: str
    site: str
    alerts: tuple[Alert, ...]
    fault: Callable[[Site], AbstractContextManager]


ALL: list[Scenario] = []


def scenario(site: str, *alerts: Alert) -> Callable:
    return lambda fault: ALL.append(Scenario(fault.__name__, site, alerts, contextmanager(fault)))


def on_tiered_tables(*names: str, program: str = "engine") -> list[Alert]:
    return [Alert(name, table, program) for name in names for table in ("by_rows", "by_partitions")]


@scenario("rest_catalog", Alert("CatalogUnreachable"), Alert("LakeFails"))
def catalog_hangs(site):
    site.catalog.hang()
    with client(site.pg, READ):
        yield
        site.catalog.open()


@scenario("rest_catalog", Alert("CatalogUnreachable"))
def load_balancer_answers_503(site):
    site.catalog.answer(b" /v1/", 503, times=10**6)
    with client(site.pg, READ):
        yield
        site.catalog.forget_faults()


@scenario("rest_catalog", Alert("CatalogUnreachable"))
def catalog_throttles_until_statements_time_out(site):
    site.catalog.answer(b" /v1/", 429, times=10**6)
    with client(site.pg, "SET statement_timeout = '3s'", READ):
        yield
        site.catalog.forget_faults()


@scenario("rest_catalog", Alert("CatalogUnreachable"))
def catalog_refuses_connections(site):
    site.catalog.close()
    with client(site.pg, READ):
        yield
        site.catalog.open()


@scenario("rest_access", Alert("CredentialsRefused"))
def client_secret_is_wrong(site):
    site.set_catalog_secret("wrong")
    with client(site.pg, READ):
        yield
    site.set_catalog_secret(site.stack.weed.secret_key)


@scenario("rest_access", Alert("CredentialsRefused"))
def static_token_is_wrong(site):
    site.run("SELECT coldfront.set_catalog_token('expired')")
    with client(site.pg, READ):
        yield
    site.set_catalog_secret(site.stack.weed.secret_key)


@contextmanager
def commit_in_doubt(site: Site, cause: Callable[[bytes], None]):
    """Yields the connection of an INSERT that has to end with 08007."""
    site.configure("auto_maintenance", "off")
    site.run("CREATE TABLE IF NOT EXISTS direct (id int) USING iceberg", f"SELECT coldfront.set_write_path('{site.name}', 'direct', 'lake')",
             "INSERT INTO direct VALUES (0)")  # fmt: skip
    cause(b'"add-snapshot"')
    with site.pg.connect() as db, ThreadPoolExecutor(1) as pool:
        insert = pool.submit(db.execute, "INSERT INTO direct VALUES (1)")
        yield db
        assert getattr(insert.exception(), "sqlstate", None) == "08007", insert.exception()


@scenario("rest_access", Alert("CommitInDoubt"))
def commit_is_canceled_without_a_response(site):
    with commit_in_doubt(site, site.catalog.hold_answer) as db:
        wait_until("the commit", site.catalog.held.is_set)
        db.cancel()
    yield
    site.catalog.open()


@scenario("rest_access", Alert("CommitInDoubt"))
def commit_gets_only_server_errors(site):
    with commit_in_doubt(site, lambda commit: site.catalog.answer(commit, 500, times=100)):
        pass
    yield
    site.catalog.forget_faults()


@scenario("rest_access", Alert("LakeFails"), Alert("DrainsLag", "cold"))
def store_is_down(site):
    site.store.close()
    site.run("INSERT INTO cold VALUES (2)")
    yield
    site.store.open()


@scenario("host", Alert("Down"))
def engine_hangs(site):
    engine = engine_of(site.pg.daemon.process())
    engine.suspend()
    yield
    engine.kill()


@scenario("host", Alert("DrainsLag", "cold"))
def transaction_blocks_drains(site):
    with site.pg.connect() as holder, holder.transaction():
        holder.execute("UPDATE cold SET id = id")
        site.run("INSERT INTO cold VALUES (2)")
        yield


@scenario("host", Alert("SpillGrows"))
def forgotten_cursor_fills_the_disk(site):
    site.run("CREATE TABLE wide USING iceberg AS SELECT g || repeat('x', 1000) AS v FROM generate_series(1, 60000) AS g", "SELECT coldfront.drain('wide')")
    with site.pg.connect() as db:
        db.execute("BEGIN ISOLATION LEVEL REPEATABLE READ; DECLARE c CURSOR FOR SELECT v FROM wide; FETCH c; SELECT * FROM cold")
        yield
    site.run("DROP TABLE wide")


@scenario("host", Alert("DamagedFiles", "damaged"))
def data_file_is_lost(site):
    site.run("CREATE TABLE damaged USING iceberg AS SELECT 1 AS id", "SELECT coldfront.drain('damaged')")
    metadata = site.run("SELECT metadata_location FROM coldfront_catalog.iceberg_tables WHERE table_name = 'damaged'")
    (file,) = Path(metadata.removeprefix("file://")).parent.rglob("*.parquet")
    aside, compactor = file.rename(site.dir / "aside"), Compactor(site.bare, site.dir)
    compactor.call("verify", code=1)
    yield
    aside.rename(file)
    compactor.call("verify")


@scenario("host", Alert("WorkersStalled"))
def parallel_queries_take_all_worker_slots(site):
    # A session that gets no worker runs the query itself, and then tries again.
    sleep = "SELECT pg_sleep(CASE WHEN pg_read_file('/proc/self/cmdline', 0, 25) LIKE '%parallel worker%' THEN 600 ELSE 0 END)"
    with ExitStack() as clients:
        for _ in range(int(site.run("SHOW max_worker_processes"))):
            clients.enter_context(client(site.pg, "SET debug_parallel_query = on", sleep))
        yield


@scenario("status", Alert("CheckFails"))
def warehouse_of_an_idle_server_is_read_only(site):
    site.bare.warehouse.chmod(0o500)
    yield
    site.bare.warehouse.chmod(0o700)


@scenario("status", Alert("PublicationFails", "plain"))
def published_table_gets_row_security(site):
    site.run("CREATE TABLE plain AS SELECT 1 AS id", f"CALL coldfront.publish('{site.bare.run_dir}/lake', '{{plain}}', every => '1 second')")
    site.run("ALTER TABLE plain ENABLE ROW LEVEL SECURITY")
    yield
    site.run("ALTER TABLE plain DISABLE ROW LEVEL SECURITY", f"CALL coldfront.publish('{site.bare.run_dir}/lake', '{{plain}}')")


@scenario("status", Alert("StatusStale"))
def list_of_tiered_tables_stays_locked(site):
    with site.pg.connect() as holder, holder.transaction():
        holder.execute("LOCK coldfront.partition_config")
        yield


@contextmanager
def inaccessible_warehouse(site: Site):
    """No pass succeeds before the fault."""
    site.configure("auto_maintenance", "off")
    wait_until("the setting", lambda: site.run("SHOW coldfront.auto_maintenance") == "off")
    site.tier_tables()
    site.run("INSERT INTO cold VALUES (2)", "SELECT coldfront.drain('cold')")
    site.bare.warehouse.chmod(0)
    yield
    site.bare.warehouse.chmod(0o700)


@scenario("automatic", *on_tiered_tables("ArchiverFails", "ArchiveLag", "ArchiverIdle"), Alert("CompactorFails", "cold"), Alert("CompactorIdle", "cold"))
def automatic_maintenance_cannot_use_the_warehouse(site):
    with inaccessible_warehouse(site):
        site.configure("auto_maintenance", "on")
        yield


@scenario("disabled", *on_tiered_tables("ArchiveLag", "ArchiverIdle"), Alert("CompactorIdle", "cold"))
def automatic_maintenance_is_left_off(site):
    site.configure("auto_maintenance", "off")
    site.tier_tables()
    site.run("INSERT INTO cold VALUES (2)")
    yield
    site.configure("auto_maintenance", "on")


@scenario("services", *on_tiered_tables("ArchiverFails", "ArchiveLag", "ArchiverIdle", program="archiver"),
          Alert("CompactorFails", "cold", "compactor"), Alert("CompactorIdle", "cold", "compactor"))  # fmt: skip
def services_cannot_use_the_warehouse(site):
    with inaccessible_warehouse(site):
        site.start_services()
        yield


@scenario("stopped", Alert("Down"), Alert("ArchiverFails", program="archiver"), Alert("CompactorFails", program="compactor"))
def server_is_down(site):
    site.start_services()
    site.pg.stop()
    yield
    site.pg.start()
