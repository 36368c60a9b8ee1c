"""Wrong values are refused where they are set, and no error shows a password."""

from __future__ import annotations

import psycopg
import pytest

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]

PASSWORD = "pass" + "word-of-this-test"
WRONG = [
    ("engine_memory_limit_mb", "63MB", "at least 64"), ("engine_threads", "1025", "1024"), ("engine_metrics_listen", "0.0.0.0", "with a port"),
    ("engine_metrics_listen", "9187", "port"), ("supervise", "engine, archivist", "archiver"), ("local_pg_dsn", f"garbage:{PASSWORD}", "postgres://"),
    ("lakekeeper_endpoint", f"http://user:{PASSWORD}@h/catalog", "user name"), ("lakekeeper_endpoint", "ftp://h/catalog", "http://"),
    ("lakekeeper_endpoint", "http://h/catalog/v1/", "/v1"), ("lakekeeper_endpoint", "http://h/catalog?x=1", "http://"),
]  # fmt: skip
RIGHT = [
    ("engine_memory_limit_mb", "64MB"), ("engine_memory_limit_mb", "0"), ("engine_threads", "1024"), ("engine_metrics_listen", "[::1]:9187"), ("engine_metrics_listen", ""),
    ("supervise", ""), ("supervise", "compactor,engine"), ("local_pg_dsn", "postgresql://a@/b?host=/run"), ("lakekeeper_endpoint", "https://h:8181/catalog/"),
    ("local_pg_dsn", "host=/var/run/postgresql dbname=app"),
]  # fmt: skip


def told(error: psycopg.Error) -> str:
    diag = error.diag
    return " ".join(filter(None, (diag.message_primary, diag.message_detail, diag.message_hint, diag.context)))


@pytest.mark.parametrize(("name", "value", "says"), WRONG)
def test_a_wrong_setting_is_refused_at_once(stack, name, value, says):
    with stack.connect() as db, pytest.raises(psycopg.errors.InvalidParameterValue) as caught:
        db.execute(f"ALTER SYSTEM SET coldfront.{name} = '{value}'")
    text = told(caught.value)
    assert f"coldfront.{name}" in text and says in text and PASSWORD not in text, text


@pytest.mark.parametrize(("name", "value"), RIGHT)
def test_a_right_setting_is_taken(stack, name, value):
    with stack.connect() as db:
        db.execute(f"ALTER SYSTEM SET coldfront.{name} = '{value}'")
        db.execute(f"ALTER SYSTEM RESET coldfront.{name}")


@pytest.mark.parametrize("call", [
    f"set_storage_secret('key', 'secret', 'http://user:{PASSWORD}@127.0.0.1:9000')", f"set_storage_secret('key', 'secret', 'user:{PASSWORD}@h')",
    "set_storage_secret('key', 'secret', 'ftp://h')", "set_storage_secret('key', 'secret', 'h/path')", "set_storage_secret('key', 'secret', '')",
    f"set_catalog_secret('id', 'secret', 'http://user:{PASSWORD}@h/token')", "set_catalog_secret('id', 'secret', 'h/token')",
])  # fmt: skip
def test_urls_of_secrets_hold_no_credentials(stack, call):
    with stack.connect() as db:
        before = db.execute("SELECT * FROM coldfront.storage_secret ORDER BY 1").fetchall()
        with pytest.raises(psycopg.errors.InvalidParameterValue) as caught:
            db.execute(f"SELECT coldfront.{call}")
        text = told(caught.value)
        assert ("endpoint" in text or "token_url" in text) and "argument" in text and PASSWORD not in text, text
        assert db.execute("SELECT * FROM coldfront.storage_secret ORDER BY 1").fetchall() == before


def test_local_pg_dsn_can_be_set_for_a_database_by_a_superuser(stack):
    dsn = "host=/var/run/postgresql dbname=coldfront user=coldfront"
    with stack.connect() as db:
        db.execute("CREATE DATABASE own_dsn")
        db.execute(f"ALTER DATABASE own_dsn SET coldfront.local_pg_dsn = '{dsn}'")
        with stack.connect(dbname="own_dsn") as other:
            assert other.execute("SHOW coldfront.local_pg_dsn").fetchone() == (dsn,)
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                other.execute("SET ROLE coldfront_admin; SET coldfront.local_pg_dsn = ''")
        db.execute("DROP DATABASE own_dsn (FORCE)")


def test_endpoints_that_are_taken(stack):
    with stack.connect() as db, db.transaction(force_rollback=True):
        for endpoint in ("'s3.example.com'", "'[::1]:9000'", "'https://h:9000'", "NULL"):
            db.execute(f"SELECT coldfront.set_storage_secret('key', 'secret', {endpoint})")
        db.execute("SELECT coldfront.set_catalog_secret('id', 'secret', 'https://h/a/token')")


@pytest.mark.parametrize("name", [
    "coldfront.cold_write_batch_size", "coldfront.iceberg_async_parquet", "coldfront.iceberg_bakery_patch",
    "duckdb.unsafe_allow_mixed_transactions", "duckdb.unsafe_allow_execution_inside_functions", "snowflake.node",
])  # fmt: skip
def test_settings_of_the_same_product_on_pg_duckdb_are_taken(stack, name):
    with stack.connect() as db:
        db.execute(f"SET {name} = 1")
        assert db.execute(f"SHOW {name}").fetchone() == ("1",)


def test_a_setting_that_pg_duckdb_defines_has_a_value_and_no_definition(stack):
    """Two definitions would keep the server from starting."""
    with stack.connect() as db:
        assert db.execute("SHOW duckdb.unsafe_allow_mixed_transactions").fetchone() == ("off",)
        assert db.execute("SELECT count(*) FROM pg_settings WHERE name LIKE 'duckdb.%'").fetchone() == (0,)
