"""The suites of `make test-external`, which need root, another PostgreSQL or programs that `make test` does not install."""

from __future__ import annotations

import sys
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "lib"))

from driver import PYTHON, Suite, main  # noqa: E402

PYTEST = f"{PYTHON} -m pytest -q"
SUITES = {
    "alerts": Suite(
        "Provokes every alert in Prometheus, beside a healthy server that must raise none. ONLY names scenarios.",
        "ops/dev/test-tools.sh && " + PYTHON + " tests/external/alerts/alerts.py [{ONLY}]",
    ),
    "applications": Suite(
        "Uses, upgrades, purges and restores real applications. ONLY is airflow, synapse or recorder, and PART is tiered or iceberg.",
        "ops/dev/application-tools.sh [{ONLY}] && " + PYTHON + " tests/external/applications/real_applications.py [--only {ONLY}] [--part {PART}]",
    ),
    "arm64": Suite(
        "Builds the Debian packages for arm64, and runs a smoke test under qemu-user.",
        "ops/dev/arm64.sh",
    ),
    "assertions": Suite(
        "Runs a script under Valgrind, and the integration tests of CI on a PostgreSQL with assertions. PART is valgrind or tests.",
        "ops/dev/test-assertions.sh ''[{PART}] [{TOPIC}]",
    ),
    "backups": Suite(
        "Protects a busy server with pg_basebackup, pgBackRest, pg_dump, pg_upgrade and Patroni, deletes it, and compares the survivor with heap twins.",
        "ops/dev/recovery-tools.sh && " + PYTHON + " tests/external/backups/with_real_tools.py [--only {ONLY}] --seed {SEED}",
    ),
    "clients": Suite(
        "Runs the tools of docs/guides/schema-changes.md that a package registry has.",
        f"ops/dev/test-tools.sh && ops/dev/client-tools.sh && {PYTEST} tests/external/clients/with_*.py"
        " tests/routes/test_block_ranges.py tests/interop/test_orms.py tests/interop/test_pooler.py",
    ),
    "guest": Suite(
        "Runs the Debian packages under systemd and the image under Docker Compose in a virtual machine, as root. ONLY selects tests by name.",
        "ops/guest/build.sh && " + PYTHON + ' -m pytest -v --durations=0 --durations-min=1 tests/external/guest/with_*.py [-k "{ONLY}"]',
    ),
    "image": Suite(
        "Runs the images, the Compose services, the units and the CloudNativePG manifest, as root. CRDS= validates that manifest.",
        "ops/image/build.sh && ops/image/test.sh",
    ),
    "interop": Suite(
        "Lets Trino, PyIceberg and ColdFront read and change each other's tables, and runs TPC-H on Trino, which is a download of 1 GB.",
        f"ops/dev/test-tools.sh && ops/dev/trino.sh && {PYTEST} tests/interop/test_interop.py tests/external/interop/with_*.py",
    ),
    "package": Suite(
        "Tests the packages and the programs from Cargo in a fresh Debian system, as root. Several versions are installed side by side. "
        "CARGO_INSTALL=debug does not optimize those programs.",
        "ops/package/test.sh [{VERSION}]",
    ),
    "postgres": Suite(
        "Runs PostgreSQL's own regression, isolation and test_decoding suites. WITH is library or extension.",
        "archive=$(ops/dev/postgres-source.sh) && " + PYTHON + " tests/external/postgres/postgres_suites.py $archive [--suite {SUITE}] [--with {WITH}]",
    ),
    "rpm": Suite(
        "Tests the RPMs with the library versions of Enterprise Linux 9, as root.",
        "ops/package/test-rpm.sh [{VERSION}]",
    ),
    "smoke": Suite(
        "Builds for PostgreSQL 17 or 16, and runs each kind of statement once.",
        "ops/dev/smoke.sh [{VERSION}]",
    ),
    "spock": Suite(
        "Runs a mesh beside Spock. INSTALLATION is the prefix of a PostgreSQL 18 that has it, and gets this build.",
        "ops/dev/install.sh {INSTALLATION} && COLDFRONT_PG_HOME={INSTALLATION} COLDFRONT_REQUIRE_EXTENSION=1 " + PYTEST + " tests/external/spock/with_spock.py",
    ),
    "upgrade": Suite(
        "Takes every kind of table from PostgreSQL 16 and 17 to 18 with pg_upgrade.",
        "ops/dev/other-version.sh 16 >/dev/null && ops/dev/other-version.sh 17 >/dev/null"
        f" && COLDFRONT_REQUIRE_EXTENSION=1 {PYTEST} tests/external/upgrade/with_older_servers.py",
    ),
}

if __name__ == "__main__":
    sys.exit(main("test-external", SUITES, sys.argv[1:]))
