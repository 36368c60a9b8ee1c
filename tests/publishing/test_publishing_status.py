"""A publication that is late or has ended shows in its view, in check() and in the metrics, even without any Iceberg table."""

from __future__ import annotations

import itertools
import os
import re
from pathlib import Path

import pytest
from bare import Bare
from conftest import SCRATCH
from metrics import scrape
from probe import Running, fails
from published import assert_whole, new_directory, publish
from stack import free_port, wait_until
from warehouse import findings

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
_numbers = itertools.count()
HTTP = f"127.0.0.1:{free_port()}"


@pytest.fixture(scope="module")
def site():
    settings = {"engine_metrics_listen": HTTP, "maintenance_naptime": "1", "status_interval": "1", "pass_batch_rows": "1000"}
    with Bare(SCRATCH / f"publishing-status-{os.getpid()}", **{f"coldfront.{name}": value for name, value in settings.items()}) as bare:
        yield bare


@pytest.fixture
def location(site):
    return new_directory(site, f"lake{next(_numbers)}")


@pytest.fixture
def db(site, location):
    with site.connect() as connection:
        connection.execute("CREATE TABLE t AS SELECT 1 AS id, 2::numeric(9) AS n, 'a' AS v; CREATE TABLE neighbor AS TABLE t")
        publish(connection, location, "t,neighbor", "every => '1 hour'")
        yield connection
        connection.execute("CALL coldfront.unpublish(%s, keep_objects => true)", [location])
        connection.execute("DROP TABLE IF EXISTS t, neighbor, large")


def gauge(name: str, table: str = "t") -> float | None:
    found = re.search(rf'^coldfront_published_{name}{{database="coldfront",table="public.{table}"}} (\S+)$', scrape(HTTP), re.MULTILINE)
    return found and float(found[1])


def shown(db, columns: str = "state", table: str = "t") -> tuple:
    return db.execute(f"SELECT {columns} FROM coldfront.published_tables WHERE relation = %s", [f"public.{table}"]).fetchone()


def report(db, table: str = "t") -> tuple[str, str, str]:
    (found,) = [finding for finding in findings(db, "published") if finding[1].startswith(f"public.{table} ")]
    return found


@pytest.mark.slow
def test_the_gauges_follow_the_view(db, location):
    assert db.execute("SELECT * FROM coldfront.check()").fetchall() == []
    wait_until("the size", lambda: (gauge("bytes"),) == shown(db, "bytes"))
    assert gauge("unhealthy") == 0 and 0 <= gauge("age_seconds") <= shown(db, "extract(epoch FROM now() - refreshed_at)")[0]
    db.execute("ALTER TABLE t ENABLE ROW LEVEL SECURITY")
    wait_until("the withdrawal", lambda: gauge("unhealthy") == 1)
    assert gauge("unhealthy", "neighbor") == 0
    db.execute("CALL coldfront.unpublish(%s, '{t}')", [location])
    wait_until("the end of its series", lambda: [gauge(name) for name in ("unhealthy", "bytes", "age_seconds")] == [None] * 3)
    assert gauge("unhealthy", "neighbor") == 0


def test_a_failure_is_reported_for_each_table_that_it_holds_back(db, location):
    db.execute("UPDATE t SET n = 'NaN'")
    fails(db, f"CALL coldfront.publish('{location}')", "22003")
    assert shown(db, "state, trouble", "neighbor") == ("failed", "the refresh of public.t has failed")
    severity, problem, remedy = report(db)
    assert severity == "error" and "NaN" in problem and "Other engines read its rows of" in problem
    db.execute("UPDATE t SET n = 3").execute(remedy)
    assert (shown(db, "state, trouble"), findings(db, "published")) == (("ok", None), [])


def test_a_location_that_cannot_be_written_is_reported(db, location):
    db.execute("UPDATE t SET n = 3")
    directory = Path(location, "public/t/metadata")
    directory.chmod(0o500)
    try:
        fails(db, f"CALL coldfront.publish('{location}')", "58030", "42501")
        severity, _, remedy = report(db)
    finally:
        directory.chmod(0o700)
    assert (severity, shown(db)) == ("error", ("failed",))
    db.execute(remedy)
    assert_whole(db, None, "t")


def test_a_lock_makes_the_tables_late_and_is_named(site, db, location):
    with site.connect() as holder, site.connect() as caller:
        with holder.transaction():
            holder.execute("LOCK neighbor")
            call = Running(caller, f"CALL coldfront.publish('{location}')")
            wait_until("an attempt", lambda: db.execute("SELECT FROM coldfront.publish_location WHERE failure IS NOT NULL").rowcount)
            assert shown(db) == ("ok",)
            db.execute("UPDATE coldfront.publish_table SET refreshed_at = refreshed_at - interval '3 hours'")
            assert shown(db, "state, trouble") == ("late", "another statement has locked public.neighbor")
            assert report(db)[0] == "error"
        call.works()
    assert shown(db) == ("ok",)


def test_a_missing_table_is_withdrawn_after_a_day(db, location):
    db.execute("DROP TABLE t")
    publish(db, location)
    assert (shown(db, "state, row_count"), report(db)[0]) == (("missing", 1), "warning")
    db.execute("UPDATE coldfront.publish_table SET missing_since = missing_since - interval '25 hours'")
    publish(db, location)
    assert (shown(db, "state, row_count"), shown(db, table="neighbor")) == (("withdrawn", None), ("ok",))
    db.execute(report(db)[2])
    assert (shown(db), findings(db, "published")) == (None, [])


def test_a_first_export_shows_its_progress(db, location):
    db.execute("CREATE TABLE large AS SELECT i AS id, i AS n, '' AS v FROM generate_series(1, 3500) AS i; ANALYZE large")
    seen = []
    # The worker cannot commit a step of its own between these.
    with db.transaction(force_rollback=True):
        db.execute("SELECT coldfront._lock_location(%s)", [location])
        db.execute("SELECT coldfront._add_published_table(current_user::regrole, %s, 'large', NULL)", [location])
        for phase in "survey", "export", "export", "export":
            db.execute("SELECT coldfront._run_refresh_phase(%s, %s)", [location, phase])
            seen.append(shown(db, "state, progress, row_count", "large"))
    assert {(state, rows) for state, _, rows in seen} == {("exporting", None)}
    first, second, third = (progress for _, progress, _ in seen[1:])
    assert 0 < first < second < third < 100
    publish(db, location, "large")
    assert shown(db, "state, progress, row_count", "large") == ("ok", None, 3500)
