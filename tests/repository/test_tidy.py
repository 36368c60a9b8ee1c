"""Checks the rules of CONTRIBUTING.md and the architecture's invariants that can be verified from the source tree."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path

import pytest
import topics
from stack import REPO

LINES_MAX = 600
SQL_COLUMNS_MAX = 120
# Longer already; each that is split leaves the list.
LONG = {
    "tests/test_archiver.py", "tests/test_tiered.py",
}  # fmt: skip
# The one place that knows PostgreSQL's major versions.
KNOW_VERSIONS = {"extension/src/pg/compat.rs", "extension/src/pg/compat/executor.rs", "extension/src/pg/compat/explain.rs"}
# Where C interfaces are spoken to.
UNSAFE = ("common/core/src/allocator.rs", "common/core/src/account.rs", "common/core/src/core_files.rs", "engine/src/duckdb/", "extension/src/")
NOT_IN_A_BACKEND = {"iceberg", "parquet", "object_store", "libduckdb-sys", "duckdb", "tokio", "reqwest", "hyper"}


def tracked(*patterns: str) -> list[str]:
    listed = subprocess.run(["git", "ls-files", *patterns], cwd=REPO, capture_output=True, text=True, check=True)
    return [name for name in listed.stdout.splitlines() if (REPO / name).exists()]


def code(name: str) -> str:
    """Without comments."""
    return re.sub(r"^\s*//.*$", "", (REPO / name).read_text(), flags=re.MULTILINE)


def without_drops(name: str) -> str:
    return re.sub(r"^DROP FUNCTION IF EXISTS[^;]*;", "", (REPO / name).read_text(), flags=re.MULTILINE)


def test_internal_names_exist():
    """PL/pgSQL and the programs would find a missing function only when they reach the statement that calls it."""
    script = "".join((REPO / name).read_text() for name in tracked("extension/sql/*.sql"))
    defined = set(re.findall(r"CREATE (?:OR REPLACE )?(?:FUNCTION|PROCEDURE|AGGREGATE|VIEW|TYPE|TABLE(?: IF NOT EXISTS)?) coldfront\.(_\w+)", script))
    sources = tracked("extension/sql/*.sql", "extension/src/*.rs", "archiver/*.rs", "compactor/*.rs", "endpoint/*.rs", "common/*.rs")
    called = {(name, function) for name in sources for function in re.findall(r"\bcoldfront\.(_\w+)\(", without_drops(name))}
    assert len(called) > 1000
    assert sorted((name, function) for name, function in called if function not in defined) == []


def length(name: str) -> int:
    """The marks that select a test's runs add no concern to its file."""
    return sum(not line.startswith(("@pytest.mark.slow", "@pytest.mark.postgres")) for line in (REPO / name).read_text().splitlines())


def test_files_are_about_one_thing():
    long = {name for name in tracked("*.rs", "*.py", "*.sh", "extension/sql/*.sql") if length(name) > LINES_MAX}
    assert long - LONG == set(), "split them: past 600 lines there are two concerns"
    assert LONG - long == set(), "these are short enough to leave the list"


def test_sql_lines_are_short():
    lines = {
        f"{name}:{n}": line
        for name in tracked("extension/sql/*.sql", "extension/upgrade/*.sql")
        for n, line in enumerate((REPO / name).read_text().splitlines(), 1)
    }
    assert [place for place, line in lines.items() if len(line) > SQL_COLUMNS_MAX] == []


def sql_folders_with(pattern: str) -> set[str]:
    return {Path(name).parts[2] for name in tracked("extension/sql/*.sql") if re.search(pattern, (REPO / name).read_text(), re.MULTILINE)}


def test_each_sql_script_is_installed_once():
    listed = re.findall(r"^[^#\n].*", (REPO / "extension/sql/order.txt").read_text(), re.MULTILINE)
    assert sorted(f"extension/sql/{name}" for name in listed) == [name for name in tracked("extension/sql/*.sql") if "/query/" not in name]


def test_what_a_release_stores_is_defined_in_one_folder():
    assert sql_folders_with(r"^(CREATE (UNLOGGED )?(TABLE|SEQUENCE|INDEX)|ALTER TABLE \S+\s+ADD| *CREATE (TYPE|DOMAIN|ROLE)) ") == {"schema"}


def test_few_sql_folders_write_system_catalogs():
    assert sql_folders_with(r"\b(UPDATE|INSERT INTO|DELETE FROM)\s+(pg_catalog\.)?pg_(?!temp)") == {"pg_catalog", "legacy"}


def test_the_extension_sends_itself_no_raw_sql():
    # A hint names a function with empty parentheses.
    call = r"(?<!FUNCTION )\bcoldfront\.(query|raw_query|iceberg_scan|_exec_iceberg_with_claim)\((?!\))"
    assert sql_folders_with(call) <= {"legacy"}


def test_only_the_description_of_a_table_reads_what_marks_its_kind():
    # These write the flags, name a key of the mesh's JSON, or ask a peer that may have an older release.
    not_read = r"--.*|INSERT INTO coldfront.tiered_views \([^)]*\)|\bSET (is_writable|\(hot_table).*|'is_writable'|'WHERE .*'"
    marks = r"\b(is_iceberg_only|is_writable)\b|'(padded|write_path|cutoff)=|\"(padded|write_path|cutoff)\""
    names = [name for name in tracked("extension/sql/*.sql", "extension/src/*.rs") if not re.search("/(legacy|schema)/", name)]
    found = {name.removeprefix("extension/") for name in names if re.search(marks, re.sub(not_read, "", code(name)))}
    # The last one validates the names of options.
    assert found == {"sql/common/description.sql", "src/catalog/registry.rs", "src/catalog/table.rs", "src/fdw/mod.rs"}


def current_files_with(pattern: str) -> set[str]:
    """Searches the extension outside legacy/, without its comments."""
    names = [name for name in tracked("extension/sql/*.sql", "extension/src/*.rs") if "/legacy/" not in name]
    return {name.removeprefix("extension/") for name in names if re.search(pattern, re.sub("--.*", "", code(name)))}


def test_only_the_description_of_a_table_finds_its_parts_by_name():
    loaders = {"sql/common/description.sql", "src/catalog/real_tables.rs", "src/catalog/table.rs"}
    about_the_schema = {"sql/schema/schemas.sql", "sql/finalize/grants.sql", "sql/common/refusals.sql", "src/pg/gate/roles.rs"}
    about_the_schema.add("sql/rollups/views.sql")
    assert current_files_with(r"coldfront\\?_base|BASE_SCHEMA") == loaders | about_the_schema
    assert current_files_with(r"coldfront_cold\.[%']") == {"sql/common/description.sql"}


def test_rows_are_read_and_written_with_the_hidden_columns():
    """Only requests to a catalog, the partition specs and sort orders, and published tables concern a table's stored schema."""
    stored = {f"common/lake/src/{name}.rs" for name in ("metadata/hidden", "metadata/conversions", "metadata/moved_specs", "publishing", "write/keys")}
    stored |= {f"engine/src/{name}.rs" for name in ("publish/definition", "raw/statement", "txn/hidden_columns", "txn/tables")}
    sources = tracked("common/lake/src/*.rs", "engine/src/*.rs", "compactor/src/*.rs")
    assert {name for name in sources if ".current_schema()" in code(name)} == stored


def test_one_constructor_builds_all_tables():
    builders = {"table/constructor", "table/iceberg_tables", "table/adopt", "recovery/undrop", "mesh/apply_relations", "mesh/lost_tiers"}
    assert current_files_with(r"\._construct_table\(") == {f"sql/{name}.sql" for name in builders}


def test_sql_compares_only_with_kinds_that_exist():
    kinds = re.findall(r'Kind::\w+ => "(\w+)"', code("extension/src/sqlfn/table_description.rs"))
    script = "".join(code(name) for name in tracked("extension/sql/*.sql"))
    compared = re.findall(r"\._kind\(\S+\) (?:=|<>|IN|IS DISTINCT FROM) \(?((?:'\w+'(?:, )?)+)", script)
    assert set() < set(re.findall(r"\w+", " ".join(compared))) <= set(kinds)


def test_unsafe_code_stays_where_c_is_spoken():
    found = [name for name in tracked("*.rs") if not name.startswith(UNSAFE) and re.search(r"\bunsafe\s*(\{|fn|impl|extern)", code(name))]
    assert found == []


def test_versions_of_postgresql_are_known_in_one_file():
    found = {name for name in tracked("extension/src/*.rs") if re.search(r'feature = "pg1\d"|PG_VERSION_NUM', code(name))}
    assert found == KNOW_VERSIONS


def test_a_backend_links_no_library_of_the_lake():
    command = ["cargo", "metadata", "--format-version", "1", "--locked", "--filter-platform", "host-tuple"]
    found = json.loads(subprocess.run(command, cwd=REPO, capture_output=True, text=True, check=True).stdout)
    names = {package["id"]: package["name"] for package in found["packages"]}
    nodes = {node["id"]: node for node in found["resolve"]["nodes"]}
    waiting, seen = [next(i for i, name in names.items() if name == "coldfront")], set()
    while waiting:
        package = waiting.pop()
        if package not in seen:
            seen.add(package)
            waiting += [d["pkg"] for d in nodes[package]["deps"] if any(kind["kind"] is None for kind in d["dep_kinds"])]
    assert {names[package] for package in seen} & NOT_IN_A_BACKEND == set()


def test_the_list_of_routes_names_tests_that_exist():
    files = tracked("tests/test_*.py", "tests/*/test_*.py")
    defined = {name for file in files for name in re.findall(r"^def (test_\w+)", (REPO / file).read_text(), re.MULTILINE)}
    named = set(re.findall(r"`(test_\w+)`", (REPO / "docs/internals/routes.md").read_text()))
    assert named and named - defined == set()


def test_each_integration_test_has_one_topic():
    listed = [path for topic in topics.names() for path in topics.paths(topic)[1:]]
    assert sorted(listed) == tracked("tests/test_*.py"), "a new test file belongs in the folder of its topic"


def heading_id(heading: str) -> str:
    return re.sub(r"[^\w\- ]", "", heading.strip().lower()).replace(" ", "-")


@pytest.mark.parametrize("page", tracked("*.md"))
def test_links_lead_somewhere(page):
    text = (REPO / page).read_text()
    for target in re.findall(r"\]\(([^)\s]+)\)", re.sub(r"```.*?```|`[^`\n]*`", "", text, flags=re.DOTALL)):
        if "://" in target:
            continue
        path, _, anchor = target.partition("#")
        file = (REPO / page).parent / path if path else REPO / page
        assert file.exists(), f"{target}: no such file"
        if anchor and Path(file).suffix == ".md":
            headings = [heading_id(h) for h in re.findall(r"^#+ (.*)$", file.read_text(), re.MULTILINE)]
            assert anchor in headings, f"{target}: no such heading"
