"""Who can log in to the REST endpoint, and the limits that it puts on connections and requests."""

from __future__ import annotations

import getpass
import os
import socket
import subprocess
from urllib.parse import quote_plus

import psycopg
import pytest
import requests
from bare import Bare
from conftest import SCRATCH
from metrics import scrape
from ports import free_port
from rest_endpoint import PASSWORD, Endpoint, running
from stack import PG_HOME, wait_until
from tls import certify

pytestmark = pytest.mark.coldfront

RULES = """
local all analyst peer map=endpoint
host all by_scram 127.0.0.1/32 scram-sha-256
host all by_md5 127.0.0.1/32 md5
host all rejected 127.0.0.1/32 reject
host all all 127.0.0.1/32 trust
"""


@pytest.fixture(scope="module")
def site():
    with Bare(SCRATCH / f"endpoint-logins-{os.getpid()}", fsync="off", log_statement="all") as bare:
        with bare.connect() as db:
            db.execute("SET log_statement = none")
            for role in "analyst", "by_scram", "rejected", "changing":
                db.execute(f"CREATE ROLE {role} LOGIN PASSWORD '{PASSWORD}'")
            db.execute(f"CREATE ROLE boss SUPERUSER LOGIN PASSWORD '{PASSWORD}'")
            db.execute(f"SET password_encryption = md5; CREATE ROLE by_md5 LOGIN PASSWORD '{PASSWORD}'")
        bare.pg.stop()
        (bare.pg.data / "pg_hba.conf").write_text(RULES)
        (bare.pg.data / "pg_ident.conf").write_text(f"endpoint {getpass.getuser()} analyst\n")
        bare.pg.start()
        yield bare


@pytest.fixture(scope="module")
def endpoint(site):
    with running(site.pg) as started:
        yield started


@pytest.fixture
def db(site):
    with site.connect() as connection:
        yield connection


def token_of(endpoint: Endpoint, role: str = "analyst") -> str:
    return endpoint.log_in(role).json()["access_token"]


@pytest.mark.parametrize("role", ["analyst", "by_scram", "by_md5"])
def test_the_password_is_needed_and_never_logged(site, endpoint, role):
    token = token_of(endpoint, role)
    assert endpoint.accepts(token) and endpoint.ask("config", role).status_code == 200
    for wrong in "mistaken", "":
        assert endpoint.ask("config", role, wrong).status_code == 401
        assert endpoint.log_in(role, wrong).json()["error"] == "invalid_client"
    logs = site.pg.log.read_text() + (site.pg.dir / "endpoint.log").read_text()
    assert "a login failed" in logs
    assert [secret for secret in (PASSWORD, "mistaken", token) if secret in logs] == []


def test_neither_peer_authentication_nor_the_programs_url_replaces_the_password(site):
    with running(site.pg, "--dsn", f"host={site.run_dir} port={site.pg.port} user=analyst password='{PASSWORD}'") as endpoint:
        assert [endpoint.ask("config", password=password).status_code for password in (PASSWORD, "mistaken", "")] == [200, 401, 401]


def test_all_failed_logins_look_alike(site, endpoint):
    # The superuser is trusted, and has no password. The role boss is a superuser with the right password.
    responses = [endpoint.ask("config", role) for role in (site.pg.user, "boss", "absent", "rejected", "analyst\0", "a" * 64, "")]
    responses += [Endpoint(endpoint.port, database).ask("config") for database in ("absent", "template0")]
    responses += [endpoint.ask("config", password="\a"), requests.get(f"{endpoint.url}/v1/config", timeout=60)]
    assert {(response.status_code, response.text) for response in responses} == {(401, responses[0].text)}


def test_a_session_that_takes_the_name_later_is_refused(site):
    """A pooler sets the application name in this way, and may not have checked the client's password."""
    with site.connect(user="by_scram", password=PASSWORD) as db:
        db.execute("SET application_name = 'coldfront-endpoint'")
        for call in "_endpoint_has_catalog()", "_endpoint_tables(NULL, NULL)", "_endpoint_load('public', 't')":
            with pytest.raises(psycopg.errors.InvalidAuthorizationSpecification):
                db.execute(f"SELECT coldfront.{call}")


def test_a_token_ends_with_the_right_to_log_in(endpoint, db):
    token = token_of(endpoint, "changing")
    for change, undo in (
        ("ALTER ROLE changing NOLOGIN", "ALTER ROLE changing LOGIN"),
        ("ALTER ROLE changing VALID UNTIL '2001-01-01'", "ALTER ROLE changing VALID UNTIL 'infinity'"),
        ("REVOKE CONNECT ON DATABASE coldfront FROM PUBLIC", "GRANT CONNECT ON DATABASE coldfront TO PUBLIC"),
        ("ALTER ROLE changing PASSWORD 'another'", "DROP ROLE changing"),
    ):
        assert endpoint.accepts(token)
        db.execute(change)
        assert not endpoint.accepts(token), change
        db.execute(undo)


def test_tokens_expire_and_need_their_key(site, endpoint, tmp_path):
    key = ["--token-key-file", str(tmp_path / "key")]
    with running(site.pg, *key) as first:
        token = token_of(first)
    assert (tmp_path / "key").stat().st_mode & 0o777 == 0o600
    with running(site.pg, *key, "--token-lifetime-s", "1") as second:
        assert second.accepts(token)
        assert not (endpoint.accepts(token) or second.accepts(token[:-4]) or second.accepts("AA"))
        brief = token_of(second)
        wait_until("the token to expire", lambda: not second.accepts(brief))


def test_a_token_can_be_renewed(endpoint):
    token, url = token_of(endpoint), f"{endpoint.url}/v1/oauth/tokens"
    form = {"grant_type": "urn:ietf:params:oauth:grant-type:token-exchange", "subject_token": token}
    assert endpoint.accepts(requests.post(url, form, headers={"Authorization": f"Bearer {token}"}, timeout=60).json()["access_token"])
    assert requests.post(url, form, timeout=60).status_code == 401
    assert requests.post(url, {"grant_type": "password"}, timeout=60).json()["error"] == "unsupported_grant_type"


def test_the_basic_credentials_for_a_token_may_be_form_encoded(endpoint):
    encoded = quote_plus(PASSWORD)
    for password, status in (PASSWORD, 200), (encoded, 200), (quote_plus(encoded), 401), ("w+rong", 401):
        response = endpoint.ask("oauth/tokens", password=password, method="POST", data={"grant_type": "client_credentials"})
        assert response.status_code == status and (status == 401 or endpoint.accepts(response.json()["access_token"]))
    assert endpoint.ask("config", password=encoded).status_code == endpoint.log_in(password=encoded).status_code == 401


def test_each_database_is_a_catalog(site, endpoint, db):
    other = Endpoint(endpoint.port, "postgres")
    assert "extension coldfront" in other.ask("config").json()["error"]["message"]
    assert "name of a database" in Endpoint(endpoint.port, "").ask("config").json()["error"]["message"]
    with site.connect(dbname="postgres") as second:
        second.execute("CREATE EXTENSION coldfront")
        second.execute("CREATE TABLE public.t (id int) USING iceberg; GRANT SELECT ON public.t TO analyst")
    assert [each.ask("namespaces").json()["namespaces"] for each in (endpoint, other)] == [[], [["public"]]]
    assert not other.accepts(token_of(endpoint))
    db.execute(f"ALTER DATABASE postgres SET coldfront.lakekeeper_endpoint = '{endpoint.url}'")
    assert "uses a REST catalog" in other.ask("config").json()["error"]["message"]


def test_large_and_malformed_requests_are_refused(endpoint):
    for body, status in (b"x" * 65536, 403), (b"x" * 65537, 413), (iter([b"x" * 40000] * 2), 413):
        assert endpoint.ask("namespaces", method="POST", data=body).status_code == status
    assert endpoint.ask("config", headers={"Filler": "x" * 16384}).status_code == 431
    assert [endpoint.ask(f"namespaces/{name}").status_code for name in ("%00", "%ff", "a%1Fb", "it's")] == [400, 400, 404, 404]


@pytest.mark.slow
def test_slow_clients_are_disconnected(endpoint):
    """There are more of them than the endpoint accepts at a time."""
    clients = [socket.create_connection(("127.0.0.1", endpoint.port), 60) for _ in range(260)]
    clients[0].sendall(b"POST /coldfront/v1/oauth/tokens HTTP/1.1\r\nContent-Length: 10\r\n\r\n")
    clients[1].sendall(b"GET /coldfront")
    assert endpoint.ask("config").status_code == 200
    assert [client.recv(12) for client in clients[:3]] == [b"HTTP/1.1 408", b"", b""]
    for client in clients:
        client.close()


def test_an_endpoint_with_a_certificate_requires_tls(site, tmp_path):
    certify(tmp_path)
    with running(site.pg, f"--tls-cert-file={tmp_path}/server.pem", f"--tls-key-file={tmp_path}/server.key") as endpoint:
        with pytest.raises(requests.ConnectionError):
            endpoint.ask("config")
        endpoint.url = endpoint.url.replace("http:", "https:")
        assert endpoint.ask("config", verify=str(tmp_path / "ca.pem")).status_code == 200


@pytest.mark.parametrize(("options", "problem"), [
    ("--listen=0.0.0.0:0", "without TLS"),
    ("--tls-key-file=empty", "needs both"),
    ("--tls-cert-file=empty --tls-key-file=empty", "could not read a private key"),
    ("", "exactly 32 bytes"),
])  # fmt: skip
def test_invalid_settings_prevent_the_start(tmp_path, options, problem):
    """The key for tokens is invalid in every case, so the program never gets as far as listening."""
    (tmp_path / "empty").touch()
    command = [PG_HOME / "bin/coldfront-endpoint", "--token-key-file=empty", *options.split(), "serve"]
    done = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=60)
    assert done.returncode == 2 and problem in done.stderr


def test_postgresql_runs_it_on_request(site, db):
    def supervise(programs: str) -> None:
        db.execute(f"ALTER SYSTEM SET coldfront.supervise = '{programs}'")
        db.execute("SELECT pg_reload_conf()")
        wait_until("the supervisor", lambda: endpoint.is_listening() == ("endpoint" in programs), 60, site.pg.log)

    assert "endpoint started" not in site.pg.log.read_text()
    endpoint, metrics, config = Endpoint(free_port(), site.pg.dbname), f"127.0.0.1:{free_port()}", site.pg.dir / "coldfront.toml"
    config.write_text(f'[endpoint]\nlisten = "127.0.0.1:{endpoint.port}"\nmetrics_listen = "{metrics}"\n')
    db.execute(f"ALTER SYSTEM SET coldfront.config_file = '{config}'")
    supervise("engine, endpoint")
    token = token_of(endpoint)
    supervise("engine")
    supervise("engine, endpoint")
    assert endpoint.accepts(token)
    assert 'coldfront_endpoint_requests_total{status="200"} 1' in scrape(metrics)
