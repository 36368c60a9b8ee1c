"""The examples in the README and the manual work and print what the pages show. lib/examples.py describes their format.

The pages in TUTORIALS run from top to bottom, each in a new database, apart from the sections in APART. A section of a page
on operations whose heading begins with "Example: " runs on the table of the guide to tiering.
"""

from __future__ import annotations

import itertools
import os
import re
from contextlib import suppress

import pytest
from bare import Bare
from cloud import KEY, SECRET
from conftest import SCRATCH
from examples import Block, Terminal, blocks, examples, matches
from mesh import Mesh
from ports import free_port
from rest_endpoint import new_duckdb
from stack import REPO, wait_until
from stored import RELEASES

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet, pytest.mark.logical]

README, GUIDES = REPO / "README.md", REPO / "docs/guides"
MAINTENANCE = REPO / "docs/operations/maintenance.md"
TUTORIALS = [README, *sorted(GUIDES.glob("*.md")), REPO / "docs/reference/pushdown.md"]
WITH_OWN_TEST = {"README.md", "hosted-catalogs.md", "multi-node.md", "offloading.md", "older-interfaces.md", "publishing.md", "shared-lakes.md"}
CLOUD_PROVIDERS, KUBERNETES, REPLICA = "Cloud providers", "Kubernetes", "A replica of any PostgreSQL"
# These sections have their own tests. "Uninstall" concerns a whole cluster, so operations/test_uninstall.py follows it.
APART = {"install.md": [KUBERNETES, "Uninstall"], "offloading.md": [CLOUD_PROVIDERS], "replication.md": [REPLICA]}
OPERATIONS = [
    pytest.param(page, heading, id=f"{page.stem}-{heading.removeprefix('Example: ').replace(' ', '_')}")
    for page in sorted((REPO / "docs/operations").glob("*.md"))
    for heading in re.findall(r"^## (Example: .*)", page.read_text(), re.MULTILINE)
]
FOR_USERS = [README, REPO / "CHANGELOG.md", *(page for page in sorted((REPO / "docs").rglob("*.md")) if page.parent.name != "internals")]
NOT_RUN_MAX = 1
_numbers = itertools.count(1)


@pytest.fixture(scope="module")
def bare():
    # Timed drains would change the numbers of undrained rows that the pages show.
    settings = {"fsync": "off", "coldfront.drain_ms": "0", "coldfront.engine_wait_ms": "60s"}
    with Bare(SCRATCH / f"documents-{os.getpid()}", **settings) as server:
        yield server


@pytest.fixture
def terminal(bare):
    database = f"page_{next(_numbers)}"
    with bare.connect() as db:
        db.execute(f"CREATE DATABASE {database}")
        db.execute(f"ALTER DATABASE {database} SET search_path = public")
    with bare.connect(dbname=database) as db:
        db.execute("CREATE EXTENSION coldfront")
    return Terminal(bare.pg, database, {"/srv/lake": f"{bare.run_dir}/lake-{database}"})


class UnjoinedMesh(Mesh):
    def join(self) -> None:
        """Leaves joining to the guide."""


@pytest.fixture(scope="module")
def mesh():
    with UnjoinedMesh(SCRATCH / f"documents-mesh-{os.getpid()}", 2) as servers:
        yield servers


def with_sample_table(page) -> list[Block]:
    """Returns the examples of a page that starts from the table `events` of the guide to partitions."""
    [sample] = [example for example in examples(GUIDES / "partitions.md") if example.text.startswith("CREATE TABLE events ")]
    return [sample, *examples(page)]


def from_top_to_bottom(page) -> list[Block]:
    elsewhere = [block for section in APART.get(page.name, []) for block in blocks(page, section)]
    return [example for example in examples(page) if example not in elsewhere]


@pytest.mark.slow
def test_the_readme(terminal):
    terminal.run(with_sample_table(README))


@pytest.mark.slow(keep=1)
@pytest.mark.parametrize("page", [page for page in TUTORIALS if page.name not in WITH_OWN_TEST], ids=lambda page: page.stem)
def test_page(terminal, page):
    terminal.run(from_top_to_bottom(page))


@pytest.mark.slow
def test_a_table_is_registered_before_it_was_ever_tiered(terminal):
    """At the end of its page, this example finds a table whose tiering has ended."""
    page = GUIDES / "partitions.md"
    [register] = examples(page, "Register a table")
    register.output = "registered public.events … public.events: would archive up to 2025-01-01 00:00:00+00"
    terminal.run([with_sample_table(page)[0], register])


def test_the_role_of_the_services(terminal):
    terminal.run(examples(MAINTENANCE, "Under systemd"))


def with_bucket(store) -> dict[str, str]:
    """Returns the placeholders of a page that offloads to s3://bucket/cold."""
    with suppress(store.cloud.s3.exceptions.BucketAlreadyOwnedByYou):
        store.cloud.s3.create_bucket(Bucket="bucket")
    return {"'access key', 'secret key'": f"'{KEY}', '{SECRET}'", "https://s3.example.com": store.url}


def test_offloading(terminal, bucket_store):
    terminal.placeholders = with_bucket(bucket_store)
    terminal.run(from_top_to_bottom(GUIDES / "offloading.md"))


def test_publishing(terminal, bucket_store):
    page, terminal.placeholders = GUIDES / "publishing.md", with_bucket(bucket_store)
    terminal.run(examples(page))

    def for_reader(part: str) -> str:
        [text] = [block.text for block in blocks(page, "Read the tables") if part in block.text]
        text = text.replace("reader key", KEY).replace("reader secret", SECRET).replace("https://s3.example.com", bucket_store.url)
        return text.replace("'s3.example.com'", f"'127.0.0.1:{bucket_store.cloud.port}', USE_SSL false")

    with new_duckdb() as reader:
        assert reader.execute(for_reader("CREATE SECRET")).fetchall() == [(3, 60)]
        assert reader.execute(for_reader("SET VARIABLE")).fetchall() == [("ada", 60)]
    variables = {}
    exec(for_reader("StaticTable"), variables)
    assert sorted(variables["orders"]["total"].to_pylist()) == [10, 20, 30]
    with terminal.server.connect(dbname=terminal.database) as db:
        db.execute("CALL coldfront.unpublish('s3://bucket/lake')")


def test_kubernetes(terminal, bucket_store):
    """The server has a key in place of the pod's environment, which `make test-external WHAT=image` provides."""
    identity = "set_storage_secret_identity('aws',"
    key = f"set_storage_secret('{KEY}', '{SECRET}', '{bucket_store.url}',"
    terminal.placeholders = with_bucket(bucket_store) | {identity: key, "bucket/cold": "bucket/pods"}
    [recipe] = examples(GUIDES / "install.md", KUBERNETES)
    assert identity in recipe.text
    terminal.run([recipe])
    job = (REPO / "ops/kubernetes/expire-bucket.yaml").read_text()
    script = re.search(r"- \|\n(.*?)\n +env:", job, re.DOTALL)[1].replace("/extensions/coldfront/bin/", "")
    assert "BACKUP_DAYS" in terminal.failure(Block("expire-bucket.yaml", "sh", f"BACKUP_DAYS=\n{script}", None))
    terminal.run([Block("expire-bucket.yaml", "sh", f"BACKUP_DAYS=40\n{script}", None, "s3://bucket/pods: removed 0 objects …")])


def test_the_tutorial(bucket_store):
    """Every block runs, and the page shows all that it prints. The server's first round of maintenance never comes."""
    settings = {"fsync": "off", "coldfront.auto_maintenance": "on", "coldfront.maintenance_naptime": "1h", "coldfront.engine_wait_ms": "60s"}
    with Bare(SCRATCH / f"tutorial-{os.getpid()}", **settings) as server:
        with server.connect() as db:
            db.execute("CREATE DATABASE shop")
            db.execute("ALTER ROLE CURRENT_USER SET search_path = public")
        with server.connect(dbname="shop") as db:
            db.execute("CREATE EXTENSION coldfront")
        sizes_and_estimates = r"\b\d+ (?:[kM]B|bytes)\b|about \d+ of its \d+|\d\d:\d\d:\d\d"
        # A call that takes some seconds reports its progress first.
        progress_and_place = r"(?:NOTICE: +coldfront: (?:waiting|exporting).*\n)*NOTICE(?=.* is published at)|\S+(?=/lake/)"
        places = {"/tmp/": f"{server.run_dir}/", **with_bucket(bucket_store)}
        terminal = Terminal(server.pg, "shop", places, shows_notices=True, varying=f"{sizes_and_estimates}|{progress_and_place}")
        terminal.run(blocks(REPO / "docs/tutorial.md"))


@pytest.mark.slow
@pytest.mark.parametrize(("page", "heading"), OPERATIONS)
def test_example_of_an_operation(page, heading):
    """Each example gets its own server, because some copy it or create databases. Its first round of maintenance never comes."""
    settings = {"fsync": "off", "coldfront.auto_maintenance": "on", "coldfront.maintenance_naptime": "1h", "coldfront.drain_ms": "0"}
    with Bare(SCRATCH / f"operations-{next(_numbers)}-{os.getpid()}", **settings, **{"coldfront.engine_wait_ms": "60s"}) as server:
        with server.connect() as db:
            db.execute("CREATE DATABASE app")
            db.execute("ALTER ROLE CURRENT_USER SET search_path = public")
        with server.connect(dbname="app") as db:
            db.execute("CREATE EXTENSION coldfront")
        Terminal(server.pg, "app").run(blocks(GUIDES / "tiering.md", "Start"))
        places = {"5433": str(free_port()), "/backup/": f"{server.run_dir}/"}
        terminal = Terminal(server.pg, "app", places, shows_notices=True, varying=r"\b[\d.]+ (bytes|[kKM]i?B)\b")
        try:
            terminal.run(blocks(page, heading))
        finally:
            for restored in server.run_dir.glob("*/postmaster.pid"):
                server.pg.tool("pg_ctl", "stop", "--mode=immediate", f"--pgdata={restored.parent}", check=False)


@pytest.mark.slow
def test_the_manual_of_0_2_0():
    script = (REPO / "tests/data/manual-0.2.0.sql").read_text()
    with Bare(SCRATCH / f"documents-0.2.0-{os.getpid()}", fsync="off") as server:
        Terminal(server.pg, server.pg.dbname).run([Block("manual-0.2.0.sql", "sql", script, None, "… 21.5 …")])


def test_older_interfaces(terminal, bare):
    with bare.connect() as old:
        old.execute("CREATE TABLE orders USING iceberg AS SELECT 1::bigint AS id, 'ada' AS customer")
    terminal.placeholders = {
        "host 'old.example.com', dbname 'app'": f"host '127.0.0.1', port '{bare.pg.port}', dbname '{bare.pg.dbname}'",
        "user 'app'": f"user '{bare.pg.user}'",
    }
    terminal.run(examples(GUIDES / "older-interfaces.md"))
    with bare.connect(dbname=terminal.database) as new:
        assert new.execute("SELECT * FROM orders").fetchall() == [(1, "ada")]


def test_shared_lakes(terminal, bare, mesh):
    weed = mesh.stack.weed
    terminal.placeholders = {
        "DATABASE app": f"DATABASE {terminal.database}",
        "https://s3.example.com": weed.s3_endpoint,
        "https://catalog.example.com": weed.catalog_uri,
        "'lake'": f"'{weed.warehouse}'",
        "'access key', 'secret key'": f"'{weed.access_key}', '{weed.secret_key}'",
        "'client id', 'client secret'": f"'{weed.access_key}', '{weed.secret_key}'",
    }
    terminal.run(examples(GUIDES / "shared-lakes.md"))
    # The database now uses a REST catalog, like the server of `make up`.
    with bare.connect(dbname=terminal.database) as db:
        assert db.execute("SELECT coldfront._lake_is_embedded()").fetchone() == (False,)
    terminal.run(with_sample_table(README))


def test_cloud_services(terminal, bare):
    """The recipes name real hosts, so they are rolled back before anything can use them. See also test_cloud_services.py."""
    with bare.connect(dbname=terminal.database) as db:
        for example in [*examples(GUIDES / "offloading.md", CLOUD_PROVIDERS), *examples(GUIDES / "hosted-catalogs.md")]:
            with db.transaction(force_rollback=True):
                # offload() would contact the bucket, so only its URL is checked.
                script = example.text.replace("CALL coldfront.offload(", "SELECT coldfront._bucket_url(")
                db.execute(script.replace("DATABASE app", f"DATABASE {terminal.database}"))
                assert db.execute("TABLE coldfront.storage_secret").fetchall()


@pytest.mark.postgres(17, "a mesh")
def test_multi_node(mesh):
    names = ["berlin", "oslo"]
    hosts = {f"host={name}.example.com dbname=app user=postgres": dsn for name, (_, dsn) in zip(names, mesh.names(), strict=True)}
    terminals = {name: Terminal(server, server.dbname, hosts) for name, server in zip(names, mesh.servers, strict=True)}
    run_on_servers(examples(GUIDES / "multi-node.md"), terminals)


@pytest.mark.slow
def test_replica(terminal):
    with Bare(SCRATCH / f"documents-source-{os.getpid()}", fsync="off") as source:
        pg = source.pg
        terminal.placeholders = {"host=source.example.com dbname=app user=replicator": f"host=127.0.0.1 port={pg.port} dbname={pg.dbname} user={pg.user}"}
        run_on_servers(examples(GUIDES / "replication.md", REPLICA), {"source": Terminal(pg, pg.dbname), "replica": terminal})
        with terminal.server.connect(dbname=terminal.database) as db:
            db.execute("DROP SUBSCRIPTION source")


def run_on_servers(steps: list[Block], terminals: dict[str, Terminal]) -> None:
    """The first line of each example says where it runs, and whether it has to wait for replication."""
    assert steps
    for example in steps:
        comment = example.text.splitlines()[0]
        target = re.match(r"-- On (\w+)", comment)[1]
        for terminal in terminals.values() if target == "every" else [terminals[target]]:
            if "a moment later" in comment:
                wait_until(example.location, lambda t=terminal, e=example: t.failure(e) is None, 60, terminal.server.log)
            else:
                terminal.run([example])


def test_older_releases_are_named_only_where_they_matter():
    current = re.search(r"default_version = '(.+)'", (REPO / "extension/coldfront.control").read_text())[1]
    pattern = "|".join(rf"\b{re.escape(words)}\b" for words in [*RELEASES, f"before {current}"])
    mentions = {str(page.relative_to(REPO)): len(re.findall(pattern, page.read_text())) for page in [README, *(REPO / "docs").rglob("*.md")]}
    assert mentions.pop("docs/operations/upgrading.md") > 0
    assert [page for page, count in mentions.items() if count] == []


@pytest.mark.parametrize("page", FOR_USERS, ids=lambda page: str(page.relative_to(REPO)))
def test_users_meet_only_tiered_tables_and_iceberg_tables(page):
    """The other nouns belong in the internals. A released value such as `decoupled` may appear as code."""
    prose = re.sub(r"```.*?```|`[^`\n]*`|\]\([^)]*\)", "|", page.read_text(), flags=re.DOTALL)
    # Installed alert rules link to this heading.
    prose = prose.replace("### Statements on cold tables fail", "")
    assert re.findall(r"\bdecoupled\b|\b(?:real|cold|base|hot)(?: (?:and|or) \w+)?\s+tables?\b", prose, re.IGNORECASE) == []


def test_the_indexes_list_every_page():
    def listed(index) -> set:
        return {index.parent / target for target in re.findall(r"\]\(([\w/-]+\.md)\)", index.read_text())}

    manual, internals = REPO / "docs/README.md", REPO / "docs/internals/README.md"
    assert set(internals.parent.rglob("*.md")) - listed(internals) == {internals}
    assert set(manual.parent.rglob("*.md")) - listed(manual) == {manual} | listed(internals)


def test_few_blocks_escape_the_comparison():
    found = [block for page in [*TUTORIALS, MAINTENANCE] for block in blocks(page)]
    # Other tests run the blocks for DuckDB.
    assert len([block for block in found if block.reason_not_run and "DuckDB's SQL" not in block.reason_not_run]) <= NOT_RUN_MAX
    assert [block.location for block in found if block.language in {"", "text"} or (block.output and not block.is_example)] == []


@pytest.mark.parametrize("documented", ["", "count\n-----\n4", "count\n-----\n42\n42", "sum\n-----\n42", "… 43"])
def test_wrong_output_is_detected(documented):
    printed = " count \n-------\n    42\n(1 row)\n\n"
    assert matches("count\n-----\n42", printed)
    assert not matches(documented, printed)
