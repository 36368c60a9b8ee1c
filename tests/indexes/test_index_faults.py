"""A missing, damaged or evicted index changes no answer and admits no duplicate, and check() reports it."""

import os
import random
import shutil
import subprocess

import pytest
from bare import Bare
from cold_indexes import DAMAGES, SETTINGS, Twins, damage, directory, files, prewarm, set_size, status
from compact import Compactor
from conftest import SCRATCH
from probe import Running, kill_engine
from stack import wait_until

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
COLUMNS = "id int PRIMARY KEY, k text, n int"
ROWS = "SELECT i, md5(i::text), i % 3 FROM generate_series({}, {}) AS i"
QUERIES = [
    f"SELECT * FROM @ WHERE id IN {tuple(range(0, 2100, 50))} ORDER BY id",
    "SELECT * FROM @ WHERE k > '8' ORDER BY k LIMIT 100",
    "SELECT * FROM @ WHERE k = md5('77')",
]


@pytest.fixture(scope="module")
def bare():
    with Bare(SCRATCH / f"index-faults-{os.getpid()}", **SETTINGS) as made:
        with made.connect() as db:
            t = Twins(db, "t").create(COLUMNS + ", UNIQUE (k)", ROWS.format(1, 1500))
            t.write("INSERT INTO @ " + ROWS.format(1501, 2000))
        yield made


@pytest.fixture
def t(bare):
    with bare.connect() as db:
        set_size(db, -1)
        db.execute("REINDEX SCHEMA public")
        yield Twins(db, "t")


def findings(t: Twins, verifies: bool = False) -> list[tuple[str, str]]:
    return t.db.execute("SELECT problem, remedy FROM coldfront.check('1 min', %s) WHERE part = 'indexes'", [verifies]).fetchall()


def compare(t: Twins) -> None:
    with t.db.transaction(force_rollback=True):
        t.both("INSERT INTO @ SELECT i, 'new' || i FROM generate_series(1, 2400, 199) AS i ON CONFLICT DO NOTHING")
        t.both("INSERT INTO @ SELECT -i, md5(i::text) FROM generate_series(1, 2400, 199) AS i ON CONFLICT DO NOTHING")
    for query in QUERIES:
        t.compare(query)


def build(t: Twins) -> None:
    prewarm(t.db, "t_pkey")
    prewarm(t.db, "t_k_key")


def recover(t: Twins) -> None:
    build(t)
    for query in QUERIES:
        t.compare_indexed(query)


@pytest.mark.slow(keep=5)
@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("how", DAMAGES)
def test_damaged_files_change_no_answer(bare, t, how, restarts):
    build(t)
    # One flip per file would seldom hit a block that the queries read.
    for seed in range(20 if how == "flip" else 1):
        assert damage(sorted(files(bare.pg)), how, random.Random(seed)) >= 2
    if restarts:
        kill_engine(bare)
    compare(t)
    if not restarts:
        assert status(t.db, "t_k_key").damaged_files > 0
    recover(t)


def test_check_finds_damage_that_no_query_has_met(bare, t):
    prewarm(t.db, "t_k_key")
    assert findings(t, True) == []
    damage(sorted(files(bare.pg, "*.run")), "flip", random.Random(1))
    assert findings(t) == []
    ((problem, remedy),) = findings(t, True)
    assert problem.startswith("index t_k_key of public.t had missing or damaged files")
    t.db.execute(remedy)
    recover(t)
    assert findings(t, True) == []


def test_a_scan_skips_the_covered_files_without_matches(bare, t):
    rows = "SELECT i, md5(i::text) FROM generate_series({}, {}) AS i"
    others = set(bare.pg.data.rglob("*.parquet"))
    part = Twins(t.db, "part").create("id int, k text", rows.format(1, 500))
    (path,) = set(bare.pg.data.rglob("*.parquet")) - others
    part.write(f"INSERT INTO @ {rows.format(501, 1000)}")
    # No run can have so long a key.
    part.write(f"INSERT INTO @ {rows.format(901, 1500)} UNION ALL SELECT 0, repeat('x', 70000)")
    part.both("CREATE INDEX ON @ (k)")
    assert [len(part.compare(f"SELECT * FROM @ WHERE k = md5('{key}')")) for key in (7, 600, 950, 1200, 9999)] == [1, 1, 2, 1, 0]
    hidden = path.rename(path.with_suffix(".hidden"))
    kill_engine(bare)
    assert part.usage("SELECT * FROM @ WHERE k = md5('950')")["Uncovered Files"] == 1
    assert len(part.compare("SELECT * FROM @ WHERE k = md5('950')")) == 2
    hidden.rename(path)
    part.both("DROP TABLE @")


@pytest.mark.slow
def test_a_tiny_limit_changes_no_answer(bare, t):
    prewarm(t.db, "t_k_key")
    set_size(t.db, 1)
    wide = "SELECT i, (SELECT string_agg(md5(i || '/' || j), '') FROM generate_series(1, 30) AS j), 0 FROM generate_series(1, 2000) AS i"
    large = Twins(t.db, "large").create("id int, k text, n int", wide)
    large.both("CREATE UNIQUE INDEX @_k ON @ (k)")
    ((problem, remedy),) = (found for found in findings(t) if "large_k" in found[0])
    assert "does not fit" in problem and "index_size_mb" in remedy
    large.compare(QUERIES[1])
    large.both("INSERT INTO @ SELECT * FROM large_heap WHERE id < 5 ON CONFLICT DO NOTHING")
    assert sum(path.stat().st_size for path in files(bare.pg)) <= 1 << 20
    set_size(t.db, -1)
    t.db.execute(remedy.splitlines()[-1])
    recover(t)
    large.compare_indexed(QUERIES[1])
    assert findings(t) == []
    set_size(t.db, 1)
    assert any("t_k_key" in problem and "evicted" in problem for problem, _ in findings(t))
    compare(t)
    set_size(t.db, 0)
    compare(t)
    assert "is 0" in status(t.db, "t_pkey").reason and findings(t) == []
    wait_until("the files to be removed", lambda: not files(bare.pg))


def works_without_files(t: Twins, reason: str) -> None:
    t.both("CREATE INDEX @_n ON @ (n, k)")
    assert any("t_n" in problem and reason in problem for problem, _ in findings(t))
    t.both("DROP INDEX @_n")
    compare(t)
    assert t.usage(QUERIES[1])["Uncovered Files"] > 0


def test_an_unwritable_directory_changes_no_answer(bare, t):
    build(t)
    t.db.execute("REINDEX TABLE t")
    directory(bare.pg).chmod(0o500)
    try:
        works_without_files(t, "could not write")
    finally:
        directory(bare.pg).chmod(0o700)
    shutil.rmtree(directory(bare.pg))
    recover(t)


@pytest.mark.privileged
def test_a_full_directory_changes_no_answer(bare, t):
    path = directory(bare.pg)
    path.mkdir(exist_ok=True)
    mounted = subprocess.run(["mount", "-t", "tmpfs", "-o", "size=8m,mode=777", "tmpfs", path], capture_output=True, text=True)
    if mounted.returncode != 0:
        pytest.skip(f"this machine does not let us mount: {mounted.stderr.strip()}")
    try:
        (path / "filler").write_bytes(bytes(shutil.disk_usage(path).free))
        works_without_files(t, "does not fit")
        (path / "filler").unlink()
        recover(t)
    finally:
        subprocess.run(["umount", "-l", path], check=True)


@pytest.mark.slow(keep=3)
@pytest.mark.parametrize("loss", ["removed", "unwritable", "disabled", "compacted", "killed"])
@pytest.mark.parametrize("order", ["n", "n DESC"])
def test_a_cursor_whose_index_disappears(bare, t, loss, order, tmp_path):
    """The cursor stops among equal keys, which the scan that replaces the index returns in another order."""
    c = Twins(t.db, f"{loss}_{len(order)}").create("id int, k text, n int", ROWS.format(1, 150))
    c.write("INSERT INTO @ " + ROWS.format(151, 300))
    c.both("CREATE INDEX ON @ (n); UPDATE @ SET k = 'hot' WHERE id % 50 = 0")
    # The planner expects a small limit, so the rows come in several batches.
    query = f"SELECT n, id, k FROM @ ORDER BY {order} LIMIT (SELECT 1000)"
    assert c.usage(query)["Seeks"] > 1
    expected = t.db.execute(query.replace("@", c.heap)).fetchall()
    with bare.connect() as reader, reader.transaction():
        reader.execute("SET cursor_tuple_fraction = 1; DECLARE c CURSOR FOR " + query.replace("@", c.name))
        found = reader.execute("FETCH 10 FROM c").fetchall()
        c.write("DELETE FROM @ WHERE id % 7 = 0")
        if loss == "compacted":
            Compactor(bare, tmp_path).compact(f"public.{c.name}", "--min-input-files", "2")
        damage(sorted(files(bare.pg)), "remove", random.Random())
        if loss == "disabled":
            set_size(t.db, 0)
        elif loss == "killed":
            kill_engine(bare)
        directory(bare.pg).chmod(0o500 if loss == "unwritable" else 0o700)
        try:
            # This makes the engine notice the loss, which its caches would hide.
            t.db.execute("TABLE coldfront.index_status")
            found += reader.execute("FETCH ALL FROM c").fetchall()
        finally:
            directory(bare.pg).chmod(0o700)
    assert [row[0] for row in found] == [row[0] for row in expected] and sorted(found) == sorted(expected)


@pytest.mark.slow
def test_kills_while_runs_are_written(bare, t):
    big = Twins(t.db, "big").create("id int, k text, n int", ROWS.format(1, 150_000))
    big.both("CREATE UNIQUE INDEX @_k ON @ (k)")

    def interrupt() -> set:
        t.db.execute("REINDEX TABLE big")
        with bare.connect() as other:
            running = Running(other, "SELECT coldfront.prewarm('big_k')")
            unfinished = wait_until("a file to be written", lambda: files(bare.pg, "*.tmp") or not running.running())
            kill_engine(bare)
            running.join(120)
        return set() if unfinished is True else unfinished

    for _ in range(3):
        unfinished = wait_until("a kill during a build", interrupt, 300)
        big.compare(QUERIES[1])
        big.both("INSERT INTO @ SELECT * FROM big_heap WHERE id % 30000 = 0 ON CONFLICT DO NOTHING")
        assert not unfinished & files(bare.pg)
    prewarm(t.db, "big_k")
    big.compare_indexed(QUERIES[1])
    assert findings(t, True) == []
