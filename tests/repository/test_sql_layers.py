"""The folders of the installation script are layers, in the order in which extension/sql/order.txt first names them.

A file may call the routines and read the views of its own folder and of lower ones. The two methods of tiering may not
call each other, and nothing may call legacy/. The exceptions are listed here, as "file: the names that it calls".
"""

from __future__ import annotations

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).resolve().parents[2]
SQL = ROOT / "extension/sql"

# Before you add a call, see whether the routine is a helper that can move down, or whether its caller can move up.
UPWARD = """
# ALTER TABLE and ALTER TYPE change a table in one transaction, so each feature that names its columns must follow.
table/enum_labels.sql: _follow_renamed_label _invalidate_attempts
table/lake_columns.sql: _follow_vector_column
table/real_tables.sql: _discard_first_pass _follow_sort_columns _follow_time_column _follow_vector_column
table/real_tables.sql: _invalidate_attempts _note_former_lifecycle

# The condition by which a table is dumped is declared with it, and only pg_dump runs it.
schema/publishing.sql: _dumped_locations

# The commands on a table accept every kind, and hand a tiered table over or refuse it.
table/adopt.sql: _refuse_row_tiers
table/iceberg_tables.sql: _drop_row_tiers _refuse_row_tiers _row_tiered_parts _untier
delta/write_paths.sql: _refuse_adopted _refuse_row_tiers _row_tiered_parts

# The heap part of a table that is tiered by rows is its hot tier, so its cutoff decides which rows are undrained.
delta/set_aside.sql: _rows_below_cutoff
delta/write_paths.sql: _drain_hot_tier _drains_hot_tier

# A drop saves the definition for undrop_table() while the table still exists, and knows whether the lake loses it.
# A purge is an erasure.
lake/dropped_tables.sql: _drops_lake_table _erase_cached_table
table/iceberg_tables.sql: _keep_relation
tiering/partitions/conversion.sql: _keep_relation
tiering/rows/drop_row_tiers.sql: _keep_relation

# A restore tiers its tables again, and no pass may touch them before their rows and indexes have arrived.
tiering/archive_now.sql: _refuse_during_restore
tiering/archive_status.sql: _awaits_rows
tiering/partitions/archive_attempt.sql: _awaits_rows
tiering/premake.sql: _note_arrived_rows _refuse_during_restore
tiering/retention.sql: _awaits_rows _refuse_during_restore
tiering/rows/row_passes.sql: _refuse_during_restore

# Creating and dropping a table must cope with what a restore is doing or has left, and dumps include the layout of
# a table and the state of a rollup.
rollups/views.sql: _dump_has_data
table/iceberg_layout.sql: _dumped_layout
table/iceberg_tables.sql: _drop_for_restore _drop_leftover _is_half_dropped _is_name_taken

# A change reaches the other servers of a mesh, and the rollups, from the transaction that makes it.
delta/conflicts.sql: _invalidate_rollups
lake/secrets.sql: _share_secret
pg_catalog/user_mapping.sql: _announce_secret_change
tiering/partitions/tier_tree.sql: _publish_relation

# A lifecycle decides what other features may do with its table.
common/sessions.sql: _refuse_stray_lifecycle
offload/policy.sql: _row_lifecycle
rollups/refresh.sql: _is_stray_lifecycle _retention_start

# The lake finds out that it is a copy or has moved, also from the marks at a location. The remedies are in higher layers.
lake/local_copies.sql: _forget_lake_table make_independent
lake/run_marks.sql: _access_location_marks _marks_location
lake/warehouse_log.sql: _needs_relocation
offload/inheritance.sql: _warn_of_copied_server

# An error or a hint names the remedy, which depends on the table's kind and on who maintains it.
delta/write_paths.sql: _loss_of _lost_hint
lake/table_owner.sql: _way_out
table/column_defaults.sql: _is_self_maintained _operator_runs_compactor

# A step on the storage of a table must keep its row positions, its computed keys and its access rules valid.
delta/conflicts.sql: _protect_copy
delta/unused_space.sql: _keep_computed_keys
lake/write_locks.sql: _lock_row_positions

# These share a rule with one higher feature, which owns it: which tables may be published, the size of a cold tier, and
# which files an erasure concerns.
offload/policy.sql: _check_offload_publishing
recovery/independence.sql: _ask_cold_size
recovery/unused_files.sql: _erased_entries

# A column default needs the identity of the server, so that function is defined with the tables.
schema/defaults.sql: _directory_stamp
"""

BETWEEN_METHODS = """
# The cold partition of a table that is tiered by partitions is a real table too, so it is restored and dropped alike.
tiering/partitions/restore.sql: _note_restored_rows
tiering/rows/drop_row_tiers.sql: _drop_cold_tier

# One check follows the DDL that adds a partition, whichever method its table has.
tiering/rows/leftovers.sql: _refuse_undivided_branch
"""

# The update needs no entry, because it runs the top-level statements of legacy/ itself.
INTO_LEGACY = """
# The worker's sweep converts what the update or a restore has left. A drain does not.
extension/src/worker/visit.rs: _try_to_convert_older_tables

# undrop_table() can meet a definition that an older release saved.
extension/sql/recovery/undrop.sql: _convert_older_table

# The restore of an older dump.
extension/src/dump/restore_labels.rs: _restore_identities
"""

DEFINITION = re.compile(r"^CREATE (?:OR REPLACE )?(?:FUNCTION|PROCEDURE|AGGREGATE|VIEW) coldfront\.(\w+)", re.MULTILINE)
NAME = re.compile(r"\bcoldfront\.(\w+)")
SQL_TOKEN = re.compile(r"--[^\n]*|\bE'(?:\\.|[^'\\])*'|'[^']*'|\bcoldfront\.\w+")
RUST_TOKEN = re.compile(r"""//[^\n]*|\b[bc]?r(#*)".*?"\1|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])'""", re.DOTALL)
# A text that begins like a statement, as opposed to a sentence that recommends one.
STATEMENT = re.compile(r"""\w*#*['"]\s*(?:SELECT|CALL|WITH|INSERT|UPDATE|DELETE|DO)\b""")

Calls = set[tuple[str, str]]

SCRIPT = {name: (SQL / name).read_text() for name in re.findall(r"^[^#\n].*", (SQL / "order.txt").read_text(), re.MULTILINE)}
# Everything else that sends SQL: the crates without their tests, and the statements that they include.
CLIENTS = {
    path.relative_to(ROOT).as_posix(): path.read_text()
    for pattern in ("*/src/**/*.rs", "common/*/src/**/*.rs", "*/src/**/*.sql", "extension/sql/**/query/*.sql")
    for path in ROOT.glob(pattern)
    if path.name != "tests.rs" and "legacy" not in path.relative_to(ROOT).parts
}


def listed(text: str) -> Calls:
    return {(file, name) for file, names in re.findall(r"^([^#\s]+): (.*)", text, re.MULTILINE) for name in names.split()}


def folder(file: str) -> str:
    return file.split("/")[0]


def calls(file: str, text: str) -> set[str]:
    """Returns the names that a file uses. In a literal, a public name counts only if the literal is a statement."""
    found: set[str] = set()
    for match in (RUST_TOKEN if file.endswith(".rs") else SQL_TOKEN).finditer(text):
        token = match[0]
        if not token.startswith(("--", "//")):
            # The hints of the script print whole statements for the user to run, so there only internal names count.
            is_code = token.startswith("coldfront.") or (file.endswith(".rs") and STATEMENT.match(token))
            found |= {name for name in NAME.findall(token) if is_code or name.startswith("_")}
    return found


def homes(script: dict[str, str]) -> dict[str, str]:
    """Returns the file that defines each name. Of the forms of an overloaded routine, the first counts."""
    return {name: file for file, text in reversed(script.items()) for name in DEFINITION.findall(text)}


def script_calls(script: dict[str, str]) -> list[tuple[str, str, str]]:
    """Returns each call as the calling file, the name and the defining file."""
    home = homes(script)
    return [(file, name, home[name]) for file, text in script.items() for name in calls(file, text) - set(DEFINITION.findall(text)) if name in home]


def upward(script: dict[str, str]) -> Calls:
    layers = list(dict.fromkeys(map(folder, script)))
    return {(file, name) for file, name, home in script_calls(script) if folder(home) != "legacy" and layers.index(folder(home)) > layers.index(folder(file))}


def between_methods(script: dict[str, str]) -> Calls:
    methods = {Path("tiering/rows"), Path("tiering/partitions")}
    return {(file, name) for file, name, home in script_calls(script) if {Path(file).parent, Path(home).parent} == methods}


def into_legacy(script: dict[str, str], clients: dict[str, str]) -> Calls:
    legacy = {name for name, file in homes(script).items() if folder(file) == "legacy"}
    files = {f"extension/sql/{file}": text for file, text in script.items() if folder(file) != "legacy"} | clients
    return {(file, name) for file, text in files.items() if any(name in text for name in legacy) for name in calls(file, text) & legacy}


def differences(found: Calls, allowed: str) -> list[str]:
    new, gone = found - listed(allowed), listed(allowed) - found
    return sorted([f"{file} must not call {name}" for file, name in new] + [f"{file} no longer calls {name}" for file, name in gone])


def test_only_the_listed_calls_point_upward():
    assert differences(upward(SCRIPT), UPWARD) == []


def test_only_the_listed_calls_connect_the_methods_of_tiering():
    assert differences(between_methods(SCRIPT), BETWEEN_METHODS) == []


def test_only_the_entry_points_call_legacy():
    assert differences(into_legacy(SCRIPT, CLIENTS), INTO_LEGACY) == []


def test_each_folder_is_installed_in_one_piece():
    """The last steps are exempt, because they need all functions."""
    folders = [folder(file) for file in SCRIPT]
    folders = folders[: folders.index("finalize")]
    assert folders == sorted(folders, key=folders.index)


SAMPLE = {
    "low/a.sql": "",
    "high/b.sql": "CREATE OR REPLACE FUNCTION coldfront._inner()\nCREATE OR REPLACE PROCEDURE coldfront.outer()\nCREATE OR REPLACE VIEW coldfront.report AS",
    "legacy/c.sql": "CREATE OR REPLACE FUNCTION coldfront._old()\nCREATE OR REPLACE PROCEDURE coldfront.convert()",
}


@pytest.mark.parametrize(
    ("text", "names"),
    [
        ("PERFORM coldfront._inner();", ["_inner"]),
        ("-- It's a call.\nCALL coldfront.outer('--'); TABLE coldfront.report;", ["outer", "report"]),
        ("PERFORM f(format('SELECT coldfront._inner(%L)', v));", ["_inner"]),
        ("RAISE 'x' USING HINT = 'CALL coldfront.outer();'; -- See coldfront._inner().", []),
    ],
)
def test_a_new_upward_call_is_found(text, names):
    assert differences(upward(SAMPLE | {"low/a.sql": text}), "") == [f"low/a.sql must not call {name}" for name in names]


def test_an_outdated_entry_is_found():
    assert differences(upward(SAMPLE), "low/a.sql: _inner") == ["low/a.sql no longer calls _inner"]


@pytest.mark.parametrize(
    ("file", "text", "names"),
    [
        ("drain.rs", 'Spi::run("SELECT coldfront._old($1)")', {"_old"}),
        ("drain.rs", 'f(\'"\', "s3://b", r#"CALL coldfront.convert()"#)', {"convert"}),
        ("drain.rs", 'hint("Run CALL coldfront.convert().") // "SELECT coldfront._old()"', set()),
        ("query/scan.sql", "SELECT coldfront._old($1)", {"_old"}),
    ],
)
def test_a_new_call_of_legacy_is_found(file, text, names):
    assert into_legacy(SAMPLE, {file: text}) == {(file, name) for name in names}


def test_a_call_of_legacy_from_the_last_steps_is_found():
    script = SAMPLE | {"finalize/d.sql": "CALL coldfront.convert();"}
    assert into_legacy(script, {}) == {("extension/sql/finalize/d.sql", "convert")}
