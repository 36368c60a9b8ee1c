"""Runs the extension's SQL about copies for several simulated servers in one database.

Each server gets a schema with copies of the functions and of their tables. What the library would find out about the machine comes from
settings. No rollback may undo a change of the stamp or of the lake, so the stamp is a sequence, and the client keeps the files.
"""

from __future__ import annotations

import re
from pathlib import Path

import psycopg

SCHEMAS = ["s0", "s1", "s2", "s3"]
# This stands for a further database of one of those servers.
SIBLING = "sibling"
SQL = Path(__file__).parents[2] / "extension/sql"
# The functions that run unchanged. Any other one that they call does nothing, unless it is in STUBS.
FILES = """lake/original lake/server_identity lake/succession lake/run_marks lake/file_owner lake/copy_guard lake/table_owner
    lake/unaccounted_commits offload/inheritance publishing/copies offload/horizon monitoring/check_copies monitoring/check_buckets"""
OTHERS = """take_over take_over_dropped_tables make_independent _make_independent _is_own_table _upkeep_tasks _check_found_table _error_of
    _owner_id _entry_policy _offload_obstacle _registered _kind _view_of _lake_is_embedded _can_list _identify _with_position _unix_ms
    _end_succession _original_database _template_database _note_template _neighbor_of _add_location _survey_location _admit_refresh
    _keeps_location _point_readers"""
STUBS = {
    "_server_id": "SELECT current_setting('model.timeline') || '/' || last_value FROM coldfront.stamp",
    "_renew_directory_stamp": "SELECT setval('coldfront.stamp', nextval('model.stamps'))",
    "_directory_stamp": "SELECT current_setting('model.running_neighbor')",
    "_declare_copy": "DELETE FROM coldfront.copy_file; INSERT INTO coldfront.copy_file VALUES ($1)",
    "_declared_copy": "TABLE coldfront.copy_file",
    "_primary_runs_in": "SELECT true",
    "_machine": "SELECT current_setting('model.machine')",
    "_run_id": "SELECT current_setting('model.run')",
    "_was_standby": "SELECT current_setting('model.was_standby')::boolean",
    "_lake_is_configured": "SELECT true",
    "_default_warehouse": "SELECT '/bucket'",
    "_embedded_warehouse": "SELECT nullif('/' || current_setting('model.lake'), '/rest')",
    "_warehouse_is_in_data_directory": "SELECT current_setting('model.lake') = 'bucket'",
    "_upkeep": """SELECT CASE WHEN current_setting('model.lake') = 'bucket' THEN nullif(to_jsonb($1 ->> 'task' <> 'is_lost'), 'true')
        WHEN $1 ->> 'task' IN ('owner', 'run_mark') THEN to_jsonb(model.get($1 ->> 'uuid'))
        WHEN $1 ->> 'task' LIKE 'set%' THEN model.put($1 ->> 'uuid', coalesce($1 ->> 'owner', $1 ->> 'text'))
        WHEN $1 ->> 'task' = 'stray_metadata'
            THEN jsonb_build_object('strays', current_setting('model.strays')::jsonb - ARRAY(SELECT jsonb_array_elements_text($1 -> 'excused')))
        WHEN $1 ->> 'task' = 'first_commit' THEN $1 -> 'files' -> 0
        WHEN $1 ->> 'task' = 'identify' THEN jsonb_build_object('token', model.get('token of ' || ($1 ->> 'table'))) ELSE 'false' END""",
    "_ask_location": """SELECT CASE WHEN $2 ->> 'action' = 'survey' THEN jsonb_build_object('index', model.get('index'))
        WHEN $2 ->> 'action' = 'put' THEN model.put('index', $2 #>> '{objects, 0, 1}')
        WHEN $2 ->> 'text' IS NULL THEN to_jsonb(model.get($2 ->> 'uuid')) ELSE model.put($2 ->> 'uuid', $2 ->> 'text') END""",
    # Each start may be a reboot.
    "_lister_id": "SELECT coldfront._owner_id() || '/' || current_setting('model.run')",
    # An embedded catalog always has the token of its own database.
    "_lake_property": "SELECT model.get('token of ' || $1) WHERE NOT coldfront._lake_is_embedded()",
    "_set_lake_property": "SELECT model.put('token of ' || $1, $3)",
    "_lake_uuid": "SELECT $1",
    "_table_ref": "SELECT format('ice.%s.%s', $1, $2)",
    "_table": "SELECT 'iceberg', NULL::regclass, NULL::regclass, 'wal', false, NULL, NULL",
    "_copy_lake_table": "INSERT INTO coldfront.lake_token VALUES ('ice.lake.t' || nextval('model.stamps'), '{}') RETURNING iceberg_table",
    "_switch_lake_table": """UPDATE coldfront.tiered_views SET (iceberg_table, table_uuid) = ($2, $2);
        DELETE FROM coldfront.lake_token WHERE iceberg_table <> $2; DELETE FROM coldfront.newer_metadata""",
    "_offload_policy": "SELECT * FROM coldfront.offload_policy",
    "_shown_error": "SELECT $3",
}
BUILT_INS = {
    r"\b(pg_catalog\.)?(clock_timestamp|now)\(\)": "to_timestamp(current_setting('model.now')::float8)",
    r"pg_postmaster_start_time\(\)": "to_timestamp(current_setting('model.started_at')::float8)",
    r"'(data_directory|coldfront\.mark_interval|coldfront\.warehouse)'": lambda found: f"'model.{found[1].removeprefix('coldfront.')}'",
    r"pg_read_file\(format\('pg_wal.*?true\)": "current_setting('model.history')",
    r"pg_control_system\(\)": "(SELECT split_part(current_setting('model.timeline'), '/', 1) AS system_identifier)",
    r"\bpg_database\b": "model.databases",
    r"coldfront_catalog\.": "coldfront.",
}
WORLD = """SET session_replication_role = replica; SET check_function_bodies = off; SET client_min_messages = error;
    SET jit = off; SET plan_cache_mode = force_generic_plan;
    CREATE SCHEMA model; CREATE SEQUENCE model.stamps; CREATE TABLE public.t ();
    CREATE VIEW model.databases AS SELECT oid, CASE oid WHEN own THEN current_database() ELSE 'template' END AS datname
        FROM CAST(current_setting('model.database') AS oid) AS own, LATERAL (SELECT own UNION SELECT 1) AS d (oid);
    CREATE FUNCTION model.get(text) RETURNS text RETURN nullif(current_setting('model.file_' || md5($1), true), '');
    CREATE FUNCTION model.put(text, text) RETURNS jsonb LANGUAGE plpgsql AS $$ BEGIN
        RAISE INFO 'file_%', md5($1) USING DETAIL = set_config('model.file_' || md5($1), $2, false); RETURN NULL; END $$"""
EXTRAS = """CREATE SEQUENCE coldfront.stamp; CREATE TABLE coldfront.copy_file (server text);
    CREATE VIEW coldfront.iceberg_tables AS SELECT 'ice' AS catalog_name, 'lake' AS table_namespace, split_part(iceberg_table, '.', 3) AS table_name,
        'TABLE' AS iceberg_type, format('/%s/x', current_setting('model.lake')) AS metadata_location FROM coldfront.tiered_views"""
FUNCTIONS = """SELECT proname, format('CREATE OR REPLACE FUNCTION coldfront.%I(%s) RETURNS %s', proname, pg_get_function_arguments(oid),
        pg_get_function_result(oid)), CASE WHEN probin IS NULL THEN pg_get_functiondef(oid) END,
        CASE WHEN proretset OR prorettype = 'void'::regtype OR 'o' = ANY (proargmodes) THEN '' WHEN prorettype = 'bool'::regtype THEN 'false' ELSE 'NULL' END
    FROM pg_proc WHERE pronamespace = 'coldfront'::regnamespace AND prokind = 'f'"""
DEFAULTS = """SELECT format('ALTER TABLE %%s ALTER %%I SET DEFAULT %%s', adrelid::regclass, attname, pg_get_expr(adbin, adrelid))
    FROM pg_attrdef JOIN pg_attribute ON (attrelid, attnum) = (adrelid, adnum)
    WHERE adrelid::regclass::text = ANY (%s) AND pg_get_expr(adbin, adrelid) ~ '_owner_id|clock_timestamp'"""


def names_in(text: str) -> set[str]:
    return set(re.findall(r"\bcoldfront\.(\w+)", text))


class Schemas:
    def __init__(self, db: psycopg.Connection) -> None:
        self.db, self.sources, self.settings, self.files, self.changes = db, {}, {}, set(), {}
        db.add_notice_handler(self.keep_file)
        text = "".join((SQL / f"{name}.sql").read_text() for name in FILES.split())
        real = set(re.findall(r"REPLACE FUNCTION coldfront\.(\w+)", text)) | set(OTHERS.split())
        for name, head, source, nothing in db.execute(FUNCTIONS):
            if name in STUBS:
                source = f"{head} LANGUAGE sql AS $${STUBS[name]}$$"
            elif name not in real or source is None:
                source = f"{head} LANGUAGE plpgsql AS 'BEGIN RETURN {nothing}; END'"
            self.sources[name] = f"{self.sources.get(name, '')}{source};"
        used = real | set(STUBS)
        while more := names_in("".join(self.sources.get(name, "") for name in used)) - used:
            used |= more
        relations = db.execute("SELECT relname FROM pg_class WHERE relnamespace = 'coldfront'::regnamespace AND relkind IN ('r', 'v')")
        self.tables = sorted(used & {name for (name,) in relations})
        functions = sorted(used & set(self.sources))
        self.names = {*self.tables, *functions, "stamp", "copy_file", "iceberg_tables"}
        script = [f"CREATE TABLE coldfront.{name} (LIKE ORIGINAL.{name} INCLUDING DEFAULTS INCLUDING INDEXES)" for name in self.tables]
        script += [EXTRAS, *map(self.sources.get, functions)]
        script += [default for (default,) in db.execute(DEFAULTS, [[f"coldfront.{name}" for name in self.tables]])]
        db.execute(f"{WORLD}; SET model.mark_interval = '5min'; SET model.database = 1")
        self.tables.append("copy_file")
        for schema in [*SCHEMAS, SIBLING]:
            db.execute(f"CREATE SCHEMA {schema};" + self.translate(";".join(script), schema).replace("ORIGINAL.", "coldfront."))

    def keep_file(self, notice: psycopg.errors.Diagnostic) -> None:
        self.files.add(notice.message_primary)
        self.changes[notice.message_primary] = notice.message_detail

    def begin(self, lake: str) -> None:
        self.changes = dict.fromkeys(self.files, "") | {"lake": lake, "warehouse": "" if lake == "bucket" else lake}
        self.files = set()

    def translate(self, text: str, schema: str) -> str:
        for pattern, replacement in BUILT_INS.items():
            text = re.sub(pattern, replacement, text)
        return re.sub(r"\bcoldfront\.(\w+)", lambda found: f"{schema}.{found[1]}" if found[1] in self.names else found[0], text)

    def rewrite(self, function: str, old: str = "", new: str = "") -> None:
        """Replaces a part of a function on all servers. Without a part, it restores the function."""
        self.db.execute("".join(self.translate(self.sources[function].replace(old, new), schema) for schema in [*SCHEMAS, SIBLING]))

    def fill(self, schema: str, source: str | None) -> None:
        """Gives a server the rows and the stamp of another one, or no rows."""
        script = [f"DELETE FROM {schema}.{name}" for name in self.tables]
        if source:
            script += [f"INSERT INTO {schema}.{name} TABLE {source}.{name}" for name in self.tables]
            script += [f"SELECT setval('{schema}.stamp', last_value) FROM {source}.stamp"]
        self.db.execute(";".join(script))

    def run(self, schema: str, facts: dict[str, object], statement: str) -> list[tuple]:
        settings, self.changes = facts | self.changes, {}
        script = "".join(f"SET model.{name} = '{value}';" for name, value in settings.items() - self.settings.items())
        self.settings = facts
        result = self.db.execute(f"BEGIN; {script} COMMIT; {self.translate(statement, schema)}", prepare=False)
        while result.nextset():
            pass
        return result.fetchall() if result.description else []
