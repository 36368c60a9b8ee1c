"""Publishing gives no role the rows or the privileges of another, and shows an error only to those who may read its rows."""

from __future__ import annotations

import itertools
import os
from pathlib import Path

import psycopg
import pytest
from bare import Bare
from conftest import SCRATCH
from probe import Running, fails, waits_for
from published import assert_whole, new_directory, publish, read_with_duckdb
from stack import wait_until
from warehouse import files, findings

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
_numbers = itertools.count()
ROLES = """CREATE ROLE app LOGIN; CREATE ROLE other LOGIN; CREATE ROLE monitor LOGIN IN ROLE pg_monitor;
           CREATE ROLE reader LOGIN IN ROLE pg_read_all_data; CREATE ROLE keeper LOGIN IN ROLE coldfront_admin"""
TABLE = "CREATE TABLE {} AS SELECT 1 AS id, 2::numeric(9) AS n, 'HIDDEN' AS v"
UNFIT = "UPDATE t SET n = 'NaN'"
HOURLY = "CALL coldfront.create_rollup('hourly', $$SELECT date_trunc('hour', ts, 'UTC') AS hour, count(*) FROM source GROUP BY 1$$)"


class Case:
    """A schema in which each role may create tables, and a location that is open to owners and has the table `t` of `app`."""

    def __init__(self, site: Bare) -> None:
        self.site, self.schema, self.sessions = site, f"s{next(_numbers)}", {}
        self.location, self.root = new_directory(site, self.schema), self[site.pg.user]
        self.root.execute(f"CREATE SCHEMA {self.schema}; GRANT ALL ON SCHEMA {self.schema} TO PUBLIC")
        publish(self.root, self.location, more="allow_owners => true")
        self["app"].execute(TABLE.format("t"))
        self.publish("app", "t")
        self.root.execute("UPDATE coldfront.publish_table SET every = '1 hour'")

    def __getitem__(self, role: str) -> psycopg.Connection:
        if role not in self.sessions:
            self.sessions[role] = self.site.connect(user=role, options=f"-csearch_path={self.schema}")
        return self.sessions[role]

    def publish(self, role: str, tables: str | None = None, more: str = "") -> list[str]:
        return publish(self[role], self.location, tables, more)

    def refresh(self) -> list[str]:
        return publish(self.root, self.location)

    def refused(self, role: str, arguments: str = "", state: str = "42501", procedure: str = "publish") -> psycopg.Error:
        return fails(self[role], f"CALL coldfront.{procedure}('{self.location}'{arguments and ', ' + arguments})", state)

    def objects(self, table: str = "t") -> set[Path]:
        return files(Path(self.location, self.schema, table))

    def states(self, role: str) -> dict[str, str]:
        return dict(self[role].execute("SELECT split_part(relation, '.', 2), state FROM coldfront.published_tables").fetchall())

    def reports(self, role: str) -> str:
        names = ["published_tables"] + ["check()"] * (role in ("keeper", "monitor"))
        return str([self[role].execute(f"SELECT * FROM coldfront.{name}").fetchall() for name in names])


@pytest.fixture(scope="module")
def site():
    with Bare(SCRATCH / f"publishing-roles-{os.getpid()}") as bare:
        with bare.connect() as db:
            db.execute(ROLES)
        yield bare


@pytest.fixture
def case(site):
    made = Case(site)
    yield made
    for (location,) in made.root.execute("SELECT url FROM coldfront.publish_location").fetchall():
        made.root.execute("CALL coldfront.unpublish(%s, keep_objects => true)", [location])
    for session in made.sessions.values():
        session.close()


@pytest.mark.slow
def test_an_owner_manages_only_its_own_tables(case):
    assert_whole(case["app"], None, "t")
    case["other"].execute(TABLE.format("theirs") + "; GRANT ALL ON theirs TO app")
    case.publish("other", "theirs")
    whole = "", "'{}'", "'{t}', every => '1 second'", "'{t}', allow_owners => true", "'{t}', take_over => true"
    for arguments in *whole, "'{theirs}'", "'{theirs}', dry_run => true", """types => '{"theirs.v": "omit"}'""", "'{pg_authid}'":
        case.refused("app", arguments)
    for arguments in "", "'{theirs}'", "'{t}', keep_objects => true":
        case.refused("app", arguments, procedure="unpublish")
    for role in "monitor", "reader":
        case.refused(role, "'{t}'")
    fails(case["app"], f"CALL coldfront.publish('{case.location}-new', '{{t}}')", "42501")
    both = {"t": "ok", "theirs": "ok"}
    assert [case.states(role) for role in ("app", "reader", "monitor", "keeper")] == [{"t": "ok"}, {}, both, both]
    case["app"].execute("CALL coldfront.unpublish(%s, '{t}')", [case.location])
    assert not case.objects() and case.objects("theirs")
    case.publish("keeper", more="allow_owners => false")
    case.refused("app", "'{t}'")


def test_a_waiting_owner_does_not_enter_a_closed_location(case):
    case["app"].execute("CREATE TABLE late (id int)")
    with case.site.connect() as holder:
        with holder.transaction():
            holder.execute(f"LOCK {case.schema}.late")
            call = Running(case["app"], f"CALL coldfront.publish('{case.location}', '{{late}}')")
            waits_for(case.root, call.pid, "Lock")
            case.publish("keeper", more="allow_owners => false")
        call.fails("42501")


def test_an_administrator_publishes_only_what_it_may_read(case):
    case["other"].execute(TABLE.format("theirs") + "; GRANT SELECT (id) ON theirs TO keeper")
    for arguments in "'{theirs}'", "'{theirs}', dry_run => true":
        case.refused("keeper", arguments)
    case["other"].execute("GRANT SELECT ON theirs TO keeper; ALTER TABLE theirs ENABLE ROW LEVEL SECURITY")
    case.refused("keeper", "'{theirs}', ignore_row_security => true")
    case["other"].execute("ALTER TABLE theirs DISABLE ROW LEVEL SECURITY")
    assert "would be published" in case.publish("keeper", "theirs", "dry_run => true")[0]
    case.publish("keeper", "theirs", """types => '{"theirs.v": "omit"}'""")
    assert_whole(case.root, None, "theirs", "id, n")
    case["other"].execute("REVOKE SELECT ON theirs FROM keeper")
    case.refused("keeper", """types => '{"theirs.v": "default"}'""")
    case.refused("keeper", "'{coldfront.publish_table}'")
    assert "directory" in str(fails(case["keeper"], f"CALL coldfront.publish('{case.location}-new')", "42501"))
    for place in case.site.pg.data / "lake", case.site.pg.dir, f"{case.location}/below", "/tmp/../lake", "lake":
        fails(case.root, f"CALL coldfront.publish('{place}')", "22023")


@pytest.mark.slow(keep=["policies"])
@pytest.mark.parametrize(
    "change",
    [
        "ALTER TABLE t ENABLE ROW LEVEL SECURITY",
        "CREATE TABLE parent (); ALTER TABLE t INHERIT parent; ALTER TABLE parent ENABLE ROW LEVEL SECURITY",
        "ALTER TABLE t OWNER TO other",
        f"DROP TABLE t; {TABLE.format('t')}; ALTER TABLE t OWNER TO other",
    ],
    ids=["policies", "parent", "owner", "name"],
)
def test_a_table_is_withdrawn_until_someone_consents(case, change):
    case.root.execute(change)
    assert "is not refreshed" in case.refresh()[0]
    assert not case.objects() and case.states("monitor") == {"t": "withdrawn"}
    ((_, _, remedy),) = findings(case["monitor"], "published")
    assert not remedy.endswith(";")
    case.refused("app", "'{t}'")
    if "SECURITY" in change:
        publish(case.root, case.location, "t", "ignore_row_security => true")
    else:
        case.publish("other", "t")
    assert_whole(case.root, None, "t")


def test_the_consent_to_ignore_policies_ends_with_the_owner(case):
    case["app"].execute("ALTER TABLE t ENABLE ROW LEVEL SECURITY, FORCE ROW LEVEL SECURITY")
    case.publish("app", "t", "ignore_row_security => true")
    case.publish("app", "t")
    assert_whole(case.root, None, "t")
    case.root.execute("ALTER TABLE t OWNER TO other")
    case.refused("other", "'{t}'")


def test_a_partition_does_not_bypass_the_policies_of_its_parent(case):
    case.root.execute("""CREATE TABLE parent (LIKE t) PARTITION BY LIST (id); CREATE TABLE part PARTITION OF parent DEFAULT;
                         ALTER TABLE parent OWNER TO other; ALTER TABLE part OWNER TO app; INSERT INTO parent TABLE t""")
    case.refused("app", "'{parent}'")
    case.publish("other", "parent")
    assert_whole(case["other"], None, "parent")
    case["other"].execute("ALTER TABLE parent ENABLE ROW LEVEL SECURITY")
    case.refused("app", "'{part}', ignore_row_security => true")


@pytest.mark.slow(keep=["policies"])
@pytest.mark.parametrize("disguise", ["SELECT", "ALTER TABLE {} ENABLE ROW LEVEL SECURITY"], ids=["plain", "policies"])
def test_the_stored_rows_of_a_rollup_need_access_to_its_source(case, disguise):
    case["other"].execute("CREATE TABLE source AS SELECT now() - interval '1 day' AS ts")
    case.root.execute("GRANT ALL ON source TO app; SET ROLE other")
    case.root.execute(HOURLY)
    (stored,) = case.root.execute("SELECT stored_table::text FROM coldfront.rollup_view WHERE rollup = 'hourly'::regclass").fetchone()
    case.root.execute(f"RESET ROLE; ALTER TABLE {stored} OWNER TO app")
    case["app"].execute(disguise.format(stored))
    case.publish("app", stored, "ignore_row_security => true")
    assert case.objects(stored)
    case["other"].execute("REVOKE ALL ON source FROM app")
    fails(case["app"], f"TABLE {stored}", "42501")
    case.refresh()
    assert not case.objects(stored)
    case.refused("app", f"'{{{stored}}}', ignore_row_security => true")


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("language", ["plpgsql", "sql"])
def test_the_cast_of_a_type_s_owner_does_not_run_for_a_superuser_s_partition(case, language):
    body = {"plpgsql": "BEGIN RETURN current_user; END", "sql": "SELECT current_user::text"}[language]
    case["app"].execute("CREATE TYPE mood AS ENUM ('calm'); CREATE TABLE moods (id int, m mood, ms mood[]) PARTITION BY LIST (id)")
    case.root.execute("CREATE TABLE part PARTITION OF moods DEFAULT; INSERT INTO moods VALUES (1, 'calm', '{calm}')")
    case.publish("app", "moods", """types => '{"moods.m": "text", "moods.ms": "text[]"}'""")
    case["app"].execute(f"CREATE FUNCTION who(mood) RETURNS text STABLE LANGUAGE {language} AS '{body}'; CREATE CAST (mood AS text) WITH FUNCTION who")
    case["app"].execute("UPDATE moods SET id = 2")
    assert "who(" in str(case.refused("app", "'{moods}'", "0A000"))
    assert "who(" in str(case.refused("app", """types => '{"moods.m": "default"}'""", "0A000"))
    case.publish("app", more="""types => '{"moods.ms": "default"}'""")
    assert read_with_duckdb(None, f"{case.location}/{case.schema}/moods", "id, m, ms") == [(2, "calm", ["calm"])]


def test_a_refresh_runs_no_code_of_an_owner(case):
    function = "CREATE OR REPLACE FUNCTION f(i int) RETURNS int IMMUTABLE LANGUAGE plpgsql AS $$BEGIN {} RETURN i; END$$"
    case["app"].execute(function.format("") + "; CREATE DOMAIN checked AS int CHECK (f(VALUE) > f(0))")
    columns = "id int CHECK (f(id) > f(0)), n checked, v checked[], w int GENERATED ALWAYS AS (f(id)) STORED"
    case["app"].execute(f"""CREATE TABLE coded ({columns}) PARTITION BY LIST ((id + f(0))); CREATE TABLE hot PARTITION OF coded FOR VALUES IN (1);
                            CREATE TABLE cold PARTITION OF coded DEFAULT USING iceberg; CREATE INDEX ON coded ((id + f(1)));
                            INSERT INTO coded VALUES (1, 1, '{{1}}'), (2, 2, '{{2}}')""")
    case["app"].execute("SELECT coldfront.drain('cold')")
    case["app"].execute(function.format("RAISE 'called as %', current_user;"))
    case.publish("app", "coded", """types => '{"coded.n": "bigint", "coded.v": "text[]"}'""")
    assert read_with_duckdb(None, f"{case.location}/{case.schema}/coded") == [(1, 1, ["1"]), (2, 2, ["2"])]
    for choice in f"{case.schema}.checked", f"{case.schema}.checked[]":
        case.refused("app", f"""types => '{{"coded.id": "{choice}"}}'""", "0A000")


@pytest.mark.slow
def test_an_error_that_quotes_a_row_reaches_only_owners_and_administrators(case):
    case["other"].execute(TABLE.format("theirs") + f"; {TABLE.format('elsewhere')}")
    case["app"].execute(UNFIT)
    assert "HIDDEN" in str(case.refused("app", "'{t}'", "22003"))
    error = case.refused("other", "'{theirs}'", "55000")
    assert "shown only to owners" in str(error) and "HIDDEN" not in str(error)
    assert {role for role in ("app", "other", "monitor", "reader", "keeper") if "HIDDEN" in case.reports(role)} == {"app", "keeper"}
    case.root.execute("ANALYZE coldfront.publish_table, coldfront.publish_object, coldfront.publish_location")
    assert "HIDDEN" not in str(case["reader"].execute("SELECT s::text FROM pg_stats AS s WHERE schemaname = 'coldfront'").fetchall())
    for role, table in itertools.product(("app", "monitor", "reader", "keeper"), ("table", "object", "location")):
        fails(case[role], f"TABLE coldfront.publish_{table}", "42501")
    publish(case.root, f"{case.location}-other", "elsewhere")
    assert_whole(case.root, None, "elsewhere")


def test_the_next_owner_of_a_name_does_not_see_the_errors_of_the_former(case):
    case["app"].execute(UNFIT)
    case.refused("app", "'{t}'", "22003")
    case["app"].execute("DROP TABLE t")
    case["other"].execute("CREATE TABLE t (id int); CREATE TABLE locked (id int)")
    assert "HIDDEN" not in case.reports("other")
    # The lock keeps the next export from replacing the error.
    case.root.execute("SELECT coldfront._add_published_table('other'::regrole, %s, 'locked', NULL)", [case.location])
    with case.site.connect(user="other") as holder, case.site.connect(user="other") as caller:
        with holder.transaction():
            holder.execute(f"LOCK {case.schema}.locked")
            call = Running(caller, f"CALL coldfront.publish('{case.location}', '{{{case.schema}.t}}')")
            wait_until("the consent", lambda: case.states("other")["t"] != "withdrawn")
            assert "HIDDEN" not in case.reports("other")
        call.works()
