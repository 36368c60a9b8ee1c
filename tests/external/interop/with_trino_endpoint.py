"""Trino reads through the REST endpoint with the guide's configuration. Only `make test-external WHAT=interop` runs this file."""

from __future__ import annotations

import pytest
import trino
from examples import blocks
from exchange import both_catalogs
from rest_endpoint import running
from stack import REPO, wait_until

pytestmark = pytest.mark.coldfront


def test_trino_reads_and_renews_its_token(own_stack, tmp_path):
    (example,) = [block.text for block in blocks(REPO / "docs/guides/publishing.md") if "connector.name" in block.text]
    weed = own_stack.weed
    keys = {"S3_ACCESS_KEY": weed.access_key, "S3_SECRET_KEY": weed.secret_key}
    with both_catalogs(own_stack, "-endpoint") as lakes, lakes["embedded"].server.connect() as db:
        server = lakes["embedded"].server.pg
        db.execute("CREATE TABLE t USING iceberg AS SELECT generate_series(1, 5) AS id; CREATE TABLE private (id int) USING iceberg")
        db.execute("CREATE TABLE empty (id int) USING iceberg; CREATE ROLE lake_reader LOGIN PASSWORD 'change-me'")
        for statement in "GRANT SELECT ON t, empty TO lake_reader", "DELETE FROM t WHERE id = 3":
            db.execute(statement)
            db.execute("SELECT coldfront.drain('t')")
        db.execute('ALTER TABLE t RENAME TO "new name"')
        with running(server, "--token-lifetime-s", "20") as endpoint:
            properties = example.replace("http://127.0.0.1:8181/app", endpoint.url) + f"s3.endpoint={weed.s3_endpoint}\ns3.path-style-access=true\n"
            with trino.cluster(tmp_path, {"app.properties": properties}, keys, 0) as url:
                assert trino.execute(url, "app", "public", "SHOW TABLES") == [["empty"], ["new name"]]
                later_token = endpoint.log_in("lake_reader", "change-me").json()["access_token"]
                assert trino.execute(url, "app", "public", "TABLE empty") == []
                for statement, problem in ("TABLE private", "does not exist"), ("CREATE SCHEMA more", "read-only"):
                    with pytest.raises(trino.QueryError, match=problem):
                        trino.execute(url, "app", "public", statement)
                wait_until("Trino's first token to expire", lambda: not endpoint.accepts(later_token))
                assert trino.execute(url, "app", "public", 'TABLE "new name" ORDER BY id') == [[1], [2], [4], [5]]
