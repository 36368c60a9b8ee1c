"""Each server finds and reports its own damaged files, sends none to a standby, and repairs them from good copies."""

from __future__ import annotations

import itertools
import json
import os
import re
import subprocess
import uuid
import zlib
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import psutil
import pytest
import recovery
from bare import Bare
from conftest import SCRATCH
from damage import flip, flipped, forget_files, kind_of
from metrics import scrape, series
from ports import free_port
from probe import engine_of, fails
from stack import PG_HOME, Postgres, wait_until
from stored import change, differences
from warehouse import files, findings, metadata_file, sql_catalog

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

REPAIR = "SELECT coldfront.repair_file(%s, %s)"
KINDS = ["data", "deletes", "manifest", "list", "metadata"]
_numbers = itertools.count(1)


class Server:
    def __init__(self, pg: Postgres) -> None:
        self.pg, self.db, self.warehouse = pg, pg.connect(), pg.data / "coldfront/warehouse"

    def state(self, table: str) -> str:
        return self.db.execute("SELECT state FROM coldfront.table_status('1 min') WHERE relation = %s::regclass", [table]).fetchone()[0]

    def gauge(self, table: str) -> int:
        [(_, files)] = series(scrape(self.pg), "damaged_files", table=f"public.{table}")
        return int(files)

    def repair(self, path: Path, source: Path | None = None) -> str:
        return self.db.execute(REPAIR, [str(path), source and str(source)]).fetchone()[0]

    def verify(self, table: str) -> subprocess.CompletedProcess:
        return recovery.run_program(self.pg, "compactor", "verify", "--checksums", f"--table=public.{table}", check=False)

    @contextmanager
    def maintained(self) -> Iterator[None]:
        """Gives the server the default, which other tests turn off."""
        self.set_maintenance("SET coldfront.auto_maintenance = on")
        try:
            yield
        finally:
            self.set_maintenance("RESET coldfront.auto_maintenance")

    def set_maintenance(self, how: str) -> None:
        self.db.execute(f"ALTER SYSTEM {how}")
        self.db.execute("SELECT pg_reload_conf()")

    def restart(self) -> None:
        self.pg.stop()
        self.pg.start()
        self.db = self.pg.connect()


class Pair:
    """A primary, and a standby in another data directory."""

    def __init__(self, primary: Postgres, standby: Postgres) -> None:
        self.primary, self.standby = Server(primary), Server(standby)

    def create(self, rows: int = 100) -> tuple[str, dict[str, Path]]:
        """Returns a new table, and one file of each kind that its current snapshot needs, relative to the warehouse."""
        db, name, found = self.primary.db, f"t{next(_numbers)}", {}
        db.execute(f"CREATE TABLE {name} (id int, v text) USING iceberg; CREATE TABLE {name}_was (LIKE {name})")
        # Automatic maintenance must not replace the files.
        db.execute("INSERT INTO coldfront.maintenance_config (schema_name, table_name, enabled) VALUES ('public', %s, false)", [name])
        for statement in f"INSERT INTO {{}} SELECT i, encode(sha512(int4send(i)), 'hex') FROM generate_series(1, {rows}) AS i", "DELETE FROM {} WHERE id = 2":
            before = files(metadata_file(db, name).parent)
            change(db, name, statement)
            db.execute("SELECT coldfront.drain(%s)", [name])
            found |= {kind_of(path): path for path in files(metadata_file(db, name).parent) - before}
        self.catch_up()
        return name, {kind: path.relative_to(self.primary.warehouse) for kind, path in found.items()}

    def catch_up(self) -> None:
        recovery.wait_for_replay(self.primary.db, self.standby.pg)


@pytest.fixture(scope="module")
def pair() -> Iterator[Pair]:
    settings = {**recovery.SETTINGS, "coldfront.drain_ms": "0", "coldfront.maintenance_naptime": "1", "hot_standby_feedback": "on"}
    settings["wal_retrieve_retry_interval"] = "100ms"
    with Bare(SCRATCH / f"damaged-files-{os.getpid()}", **settings, **{"coldfront.engine_metrics_listen": f"127.0.0.1:{free_port()}"}) as primary:
        standby = recovery.base_backup(primary, "-R")
        standby.settings["coldfront.engine_metrics_listen"] = f"127.0.0.1:{free_port()}"
        try:
            standby.start()
            yield Pair(primary.pg, standby)
        finally:
            standby.kill()


def middle(path: Path) -> int:
    return path.stat().st_size * 4


@pytest.mark.slow
@pytest.mark.parametrize("side", ["primary", "standby"])
@pytest.mark.parametrize("kind", KINDS)
def test_a_query_reports_damage_until_the_remedy_has_run(pair: Pair, side: str, kind: str) -> None:
    (server, other), (table, names) = (pair.primary, pair.standby)[:: 1 if side == "primary" else -1], pair.create()
    path = server.warehouse / names[kind]
    flip(path, middle(path))
    forget_files(server.db, table)
    assert str(path) in str(fails(server.db, f"TABLE {table}", "XX001"))
    assert server.state(table) == "damaged" and server.gauge(table) == 1
    verified = server.verify(table)
    assert verified.returncode == 1 and f"{path} is damaged: checksum mismatch" in verified.stdout
    pair.catch_up()
    assert other.state(table) == "ok" and findings(other.db, "files") == []
    [(severity, problem, remedy)] = findings(server.db, "files")
    assert severity == "error" and str(path) in problem
    outcome = server.db.execute(re.sub("<.*>", str(other.pg.data), remedy)).fetchone()[0]
    assert outcome == {"primary": "restored and sent", "standby": "restored"}[side]
    assert server.gauge(table) == 0 and server.state(table) == "ok" and findings(server.db, "files") == []
    assert differences(server.db, table) == [] and pair.primary.db.execute("TABLE coldfront.damaged_file").fetchall() == []


@pytest.mark.parametrize("side", ["primary", "standby"])
def test_status_finds_a_missing_file_that_nothing_has_read(pair: Pair, side: str) -> None:
    server, (table, names) = getattr(pair, side), pair.create()
    data = server.warehouse / names["data"]
    aside = data.rename(data.with_suffix(".aside"))
    state = server.state(table)
    aside.rename(data)
    assert (state, server.state(table)) == ("damaged", "ok")


@pytest.mark.slow
def test_status_saves_its_findings_once_for_many_missing_files(pair: Pair) -> None:
    server = pair.primary
    server.db.execute("""CREATE TABLE many (k int) USING iceberg WITH (partition_by = 'k');
        INSERT INTO many SELECT generate_series(1, 300); SELECT coldfront.drain('many')""")
    for data in metadata_file(server.db, "many").parent.parent.rglob("*.parquet"):
        data.unlink()
    engine = engine_of(psutil.Process(server.db.info.backend_pid).parent())
    before = engine.io_counters().write_chars
    state, written = server.state("many"), engine.io_counters().write_chars - before
    server.db.execute("DROP TABLE many")
    assert state == "damaged" and written < 3_000_000


@pytest.mark.privileged
@pytest.mark.skipif(os.geteuid() != 0, reason="only root can write to the warehouse of another user")
def test_root_leaves_no_file_that_a_backup_cannot_read(pair: Pair) -> None:
    pg, (table, _) = pair.primary.pg, pair.create()
    command = [PG_HOME / "bin/coldfront-compactor", "--dsn", f"postgres://{pg.user}@127.0.0.1:{pg.port}/{pg.dbname}"]
    done = subprocess.run([*command, "run", "--table", f"public.{table}", "--rewrite-all"], umask=0o077, capture_output=True, text=True)
    assert done.returncode != 0 and "with this umask" in done.stderr
    for reading in ["status"], ["verify", "--table", f"public.{table}"]:
        subprocess.run([*command, *reading], umask=0o077, check=True)
    assert [path for path in pair.primary.warehouse.rglob("*") if path.stat().st_uid == 0] == []


@pytest.mark.slow
@pytest.mark.parametrize("side", ["primary", "standby"])
def test_a_server_finds_damage_by_itself(pair: Pair, side: str) -> None:
    server, (table, names) = getattr(pair, side), pair.create()
    # A standby that starts again replays the WAL from its last restartpoint, which could write the files again.
    pair.primary.db.execute("CHECKPOINT")
    pair.catch_up()
    pair.standby.db.execute("CHECKPOINT")
    data, deletes = server.warehouse / names["data"], server.warehouse / names["deletes"]
    with flipped(data, middle(data)):
        aside = deletes.rename(deletes.with_suffix(".aside"))
        with server.maintained():
            wait_until("both files to be found", lambda: server.gauge(table) == 2)
        server.restart()
        assert server.state(table) == "damaged" and "(2 in total)" in findings(server.db, "files")[0][1]
    aside.rename(deletes)
    assert server.state(table) == "ok" and findings(server.db, "files") == []
    assert server.verify(table).returncode == 0


def test_the_verification_continues_after_a_restart(pair: Pair) -> None:
    server, (table, names) = pair.standby, pair.create()
    first, second = sorted(server.warehouse / names[kind] for kind in ("data", "deletes"))
    (table_id,) = server.db.execute("SELECT table_uuid FROM coldfront.tiered_views WHERE table_name = %s", [table]).fetchone()
    server.pg.stop()
    state = server.pg.data / "coldfront/pgsql_tmp/findings.json"
    position = {"began_ms": 0, "position": [table_id, str(first)], "cost": 0}
    state.write_bytes(sealed(state.name, {"suspects": {}, "databases": {server.pg.dbname: {"tables": {}, "pass": position}}}))
    server.pg.start()
    server.db = server.pg.connect()
    with flipped(first, middle(first)), flipped(second, middle(second)):
        for expected in [second], [first, second]:
            server.db.execute("SELECT coldfront._verify_some(1)")
            found = server.db.execute("SELECT path FROM coldfront._damaged_files(NULL, '1 min') ORDER BY 1")
            assert [Path(path) for (path,) in found] == expected


def sealed(name: str, content: dict) -> bytes:
    head, rest = b'{"coldfront-checksum":"', b'%08x",' % zlib.crc32(name.encode()) + json.dumps(content)[1:].encode()
    return head + b"%08x" % zlib.crc32(head + rest) + rest


@pytest.mark.slow
def test_the_primary_sends_a_file_that_a_standby_has_lost(pair: Pair) -> None:
    table, names = pair.create()
    (pair.standby.warehouse / names["data"]).unlink()
    [(_, problem, _)] = findings(pair.standby.db, "files")
    assert "discard-file" not in problem
    fails(pair.standby.db, REPAIR, "XX001", params=[str(pair.standby.warehouse / names["data"]), None])
    assert pair.primary.db.execute(re.search(r"SELECT coldfront.repair_file\(.*?\)", problem)[0]).fetchone() == ("sent",)
    pair.catch_up()
    assert findings(pair.standby.db, "files") == [] and differences(pair.standby.db, table) == []


@pytest.mark.slow
def test_damaged_files_are_not_logged(pair: Pair) -> None:
    # The large data file takes several records.
    (large, of_large), (_, of_small) = pair.create(rows=40_000), pair.create()
    damaged = [of_large["data"], of_small["data"], of_small["list"]]
    assert (pair.primary.warehouse / damaged[0]).stat().st_size > 2 << 20
    intact, warnings = {name: (pair.standby.warehouse / name).read_bytes() for name in [*damaged, of_large["deletes"]]}, []
    for name in damaged:
        flip(pair.primary.warehouse / name, middle(pair.primary.warehouse / name))
        # Replay protects an intact file by itself, so only a missing one shows what was logged.
        (pair.standby.warehouse / name).unlink()
    (pair.standby.warehouse / of_large["deletes"]).unlink()
    with pair.primary.pg.connect() as db:
        db.add_notice_handler(lambda notice: warnings.append(notice.message_primary))
        db.execute("CALL coldfront.log_warehouse('1GB', all_tables => true)")
        fails(db, REPAIR, "XX001", params=[str(pair.primary.warehouse / damaged[0]), None])
        fails(db, "SELECT coldfront._log_ahead(%s)", "XX001", params=[[str(pair.primary.warehouse / damaged[1])]])
    pair.catch_up()
    assert [name for name in intact if (pair.standby.warehouse / name).exists()] == [of_large["deletes"]]
    assert all(str(name) in str(warnings) for name in damaged) and pair.primary.state(large) == "damaged"
    for name in reversed(damaged):
        (backup := pair.primary.pg.dir / "good copy").write_bytes(intact[name])
        assert pair.primary.repair(pair.primary.warehouse / name, backup) == "restored and sent"
    pair.catch_up()
    assert {name: (pair.standby.warehouse / name).read_bytes() for name in intact} == intact


@pytest.mark.parametrize("kind", ["data", "list", "metadata"])
def test_a_file_with_the_content_of_another_is_damaged(pair: Pair, kind: str) -> None:
    server, (table, names), (_, of_twin) = pair.primary, pair.create(), pair.create()
    path = server.warehouse / names[kind]
    path.write_bytes((server.warehouse / of_twin[kind]).read_bytes())
    forget_files(server.db, table)
    fails(server.db, f"TABLE {table}", "XX001")
    assert server.verify(table).returncode == 1
    assert server.repair(path, pair.standby.warehouse / names[kind]) == "restored and sent"
    assert differences(server.db, table) == []


def test_a_file_of_a_dropped_table_can_be_repaired(pair: Pair) -> None:
    server, (table, names) = pair.primary, pair.create()
    server.db.execute(f"DROP TABLE {table}")
    path, good = server.warehouse / names["data"], pair.standby.warehouse / names["data"]
    flip(path, middle(path))
    assert server.repair(path, good) == "restored and sent" and path.read_bytes() == good.read_bytes()


@pytest.mark.parametrize("kind", ["data", "manifest"])
def test_only_an_intact_copy_of_the_very_file_is_taken(pair: Pair, kind: str) -> None:
    server, (table, names), (_, of_twin) = pair.primary, pair.create(), pair.create()
    path, good = server.warehouse / names[kind], pair.standby.warehouse / names[kind]
    copy = server.pg.dir / path.name
    flip(path, middle(path))
    before = {file: file.read_bytes() for file in files(server.warehouse)}
    for content, problem in ((server.warehouse / of_twin[kind]).read_bytes(), "another file"), (path.read_bytes(), "is damaged"), (b"", "is damaged"):
        copy.write_bytes(content)
        assert problem in str(fails(server.db, REPAIR, "XX001", params=[str(path), str(copy)]))
    fails(server.db, REPAIR, "58030", params=[str(path), "/nonexistent"])
    for unknown in server.pg.data / "PG_VERSION", server.warehouse / "../../PG_VERSION", path.with_name("new.parquet"):
        fails(server.db, REPAIR, "22023", params=[str(unknown), str(good)])
    with server.pg.connect() as db:
        db.execute(f"CREATE ROLE {table}_user; CREATE ROLE {table}_admin IN ROLE coldfront_admin")
        for role in "user", "admin":
            db.execute(f"RESET ROLE; SET ROLE {table}_{role}")
            fails(db, REPAIR, "42501", params=[str(path), str(good)])
        assert {file: file.read_bytes() for file in files(server.warehouse)} == before
        db.execute(f"RESET ROLE; GRANT pg_read_server_files TO {table}_admin; SET ROLE {table}_admin")
        db.execute(REPAIR, [str(path), str(pair.standby.warehouse)])
    assert path.read_bytes() == good.read_bytes()


@pytest.mark.slow
def test_other_engines_read_our_files_and_derive_their_own(pair: Pair) -> None:
    server, (table, _) = pair.primary, pair.create()
    # DuckDB writes this file, to whose footer the checksums are then added.
    server.db.execute("SELECT duckdb.raw_query(%s)", [f"INSERT INTO ice.public.{table} VALUES (2, 'raw')"])
    server.db.execute(f"INSERT INTO {table}_was VALUES (2, 'raw')")
    server.db.execute("SELECT coldfront.release_iceberg_table('public', %s)", [table])
    ours = metadata_file(server.db, table)
    # This engine keeps the members that it does not know, even in their place.
    derived = ours.with_name(f"00099-{uuid.uuid4()}.metadata.json")
    derived.write_text(json.dumps(json.loads(ours.read_text()) | {"properties": {}}, separators=(",", ":")))
    assert derived.read_bytes()[:40] == ours.read_bytes()[:40]
    server.db.execute("UPDATE coldfront_catalog.iceberg_tables SET metadata_location = %s WHERE table_name = %s", [str(derived), table])
    server.db.execute("SELECT coldfront.adopt_iceberg_table('public', %s)", [table])
    assert differences(server.db, table) == []
    assert "0 missing or damaged, 1 without checksums" in server.verify(table).stdout
    with sql_catalog(server.pg) as catalog:
        assert catalog.load_table(f"public.{table}").scan().to_arrow().num_rows == 100
    assert server.db.execute("SELECT count(*) FROM coldfront.query(%s)", [f"FROM ice.public.{table}"]).fetchone() == (100,)
