"""The image under Docker and Docker Compose. Docker builds it in the guest, on a stand-in for the official image."""

from __future__ import annotations

import json
import re

import pytest
from guest import CACHE, HOME, Guest, manual, saved_disk
from guest_database import Database, change_and_cut_power
from stack import REPO

COMPOSE = "docker compose --progress=plain -f /mnt/docker/compose.yml -f /mnt/tests/external/guest/stand-ins.yml"
SERVICES = ["seaweedfs", "postgres", "prometheus", "grafana"]
SERVER = "coldfront-postgres-1"
MAKE_STAND_INS = """
systemctl mask --now postgresql.service postgresql@18-main.service
systemctl enable --now containerd docker
docker import --change 'ENV PATH=/usr/sbin:/usr/bin' /mnt/tools/container.tar debian-postgresql
docker build --target postgres --tag postgres:18-bookworm /mnt/ops/image
"""


def states(guest: Guest) -> dict[str, dict]:
    containers = " ".join(f"coldfront-{service}-1" for service in SERVICES)
    lines = guest.run(f"docker inspect --format '{{{{json .State}}}}' {containers}").splitlines()
    return dict(zip(SERVICES, map(json.loads, lines), strict=True))


def wait_until_up(guest: Guest) -> None:
    def is_up() -> bool:
        found = states(guest)
        words = {name: (found[name]["Status"], found[name].get("Health", {}).get("Status", "healthy"), found[name]["Error"]) for name in SERVICES}
        assert words == dict.fromkeys(SERVICES, ("running", "healthy", ""))
        return True

    guest.wait_until("the services to be healthy", is_up, 240, pause_s=8)


def wait_until_scraped(guest: Guest) -> None:
    def is_scraped() -> bool:
        targets = json.loads(guest.run("curl --silent --show-error --max-time 30 127.0.0.1:9090/api/v1/targets"))["data"]["activeTargets"]
        assert [target["health"] for target in targets] == ["up"] * 3
        return True

    guest.wait_until("Prometheus to scrape the three programs", is_scraped, 90)


@pytest.fixture(scope="module")
def guest():
    """The disk is saved after each slow step, and a later run starts from the last one whose inputs are unchanged."""
    [build] = re.findall(r"^#   (docker build .*PACKAGE=made.*)", (REPO / "docker/Dockerfile").read_text(), re.MULTILINE)
    stand_ins = [REPO / "ops/image/Dockerfile", REPO / "ops/image/docker-entrypoint.sh"]
    image = [HOME / "product.stamp", *(REPO / "docker" / name for name in ("Dockerfile", "Dockerfile.dockerignore", "entrypoint.sh", "initdb.sh"))]
    steps = [(saved_disk("stand-ins", *stand_ins), MAKE_STAND_INS), (saved_disk("image", *stand_ins, *image), f"cd /mnt; {build}")]
    done = max((number for number, (disk, _) in enumerate(steps, 1) if disk.exists()), default=0)
    with Guest("docker", steps[done - 1][0] if done else CACHE / "disk.img") as made:
        for disk, script in steps[done:]:
            made.run(script, 1800)
            made.save(disk)
        yield made


class TestCompose:
    @pytest.fixture(scope="class")
    @classmethod
    def app(cls, guest):
        try:
            guest.run(f"test ! -e /srv/new; {COMPOSE} up --wait", 1200)
            made = Database(guest, f"docker exec --interactive --user postgres {SERVER}")
            made.adapt_to_emulation(auto_maintenance="off")
            made.tier_old_rows("visits")
            guest.run(f"{made.as_server} env PGDATABASE=app coldfront-archiver run --table public.visits")
            made.wait_until_archived("visits", 200)
            made.create_readings()
            yield made
        finally:
            (guest.dir / "compose.log").write_text(guest.attempt(f"{COMPOSE} logs --timestamps --tail 1000").stdout)
            guest.run(f"{COMPOSE} down --timeout 0")

    def test_the_server_takes_over_a_new_directory_of_the_host(self, guest, app):
        app.assert_whole()
        assert guest.run("stat --format=%u /srv/new/data /srv/new/data/18/docker/PG_VERSION").split() == ["0", "999"]
        assert guest.run("find /srv/new -path '*/warehouse/*.parquet'") == "", "the cold rows belong in the store"
        wait_until_scraped(guest)

    def test_a_stop_kills_no_service(self, guest, app):
        guest.run(f"{COMPOSE} stop")
        codes = {name: state["ExitCode"] for name, state in states(guest).items()}
        guest.run(f"{COMPOSE} up --detach")
        wait_until_up(guest)
        # The stand-in for Grafana does not handle SIGTERM.
        assert codes == {"seaweedfs": 0, "postgres": 0, "prometheus": 0, "grafana": 143}
        app.assert_equals_twins()

    def test_an_engine_that_is_killed_for_lack_of_memory_fails_only_its_query(self, guest, app):
        def limit_memory(mb: int) -> None:
            guest.run(f"docker update --memory {mb}m --memory-swap {mb}m {SERVER}")

        started = states(guest)["postgres"]["StartedAt"]
        try:
            app.assert_only_the_query_fails(limit_memory)
            assert states(guest)["postgres"]["StartedAt"] == started
        finally:
            limit_memory(8192)

    def test_the_server_and_the_store_start_again_after_a_crash(self, guest, app):
        """`docker kill` would count as a stop by the user."""
        before = states(guest)
        guest.run(f"kill -KILL {before['postgres']['Pid']} {before['seaweedfs']['Pid']}")
        guest.wait_until("new containers", lambda: all(states(guest)[name]["StartedAt"] != before[name]["StartedAt"] for name in SERVICES[:2]))
        wait_until_up(guest)
        app.assert_equals_twins()
        # These two have kept the network of the server's earlier container.
        guest.run(f"{COMPOSE} restart --no-deps prometheus grafana")
        wait_until_scraped(guest)

    def test_the_services_and_cold_rows_survive_a_reboot(self, guest, app):
        committed = app.change()
        guest.reboot()
        wait_until_up(guest)
        wait_until_scraped(guest)
        assert app.assert_equals_twins() == committed

    def test_the_services_and_cold_rows_survive_a_power_cut(self, guest, app):
        [committed] = change_and_cut_power(app)
        wait_until_up(guest)
        wait_until_scraped(guest)
        assert app.assert_equals_twins() == committed
        assert app.errors() == []


def test_the_guide_runs_the_image_with_the_default_warehouse(guest):
    command = "docker run" + manual("guides/install.md", "Docker", "sh").partition("docker run")[2]
    stub = "/mnt/tests/external/guest/no-credentials"
    guest.run(command.replace("docker run", f"docker run --env-file {stub}.env -v {stub}.pl:/stub.pl:ro --memory 1g --no-healthcheck"))
    guest.run("docker exec --detach coldfront perl /stub.pl")
    app = Database(guest, "docker exec --interactive --user postgres coldfront")
    # The server listens on TCP only after the entry point has initialized it.
    guest.wait_until("the server", lambda: guest.run("docker exec coldfront /usr/lib/postgresql/18/bin/pg_isready --host=127.0.0.1"), 300, pause_s=8)
    app.adapt_to_emulation(auto_maintenance="off")
    app.create_readings()
    assert app.engine_memory() == "256.0 MiB"
    app.assert_whole()
    assert guest.run("find /var/lib/docker/volumes/coldfront/_data/18/docker/coldfront/warehouse -name '*.parquet'")
    assert guest.run("docker stop coldfront >/dev/null; docker inspect --format '{{.State.ExitCode}}' coldfront") == "0"
