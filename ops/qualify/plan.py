"""The runs of a qualification, and what it leaves out. Each target of the Makefile and each suite must appear in this file.

The minutes are the expected durations on two cores, once everything is built. Their sum must leave time for the
builds within six hours. The tortures have a fraction of their default sizes.
"""

from __future__ import annotations

from .run import Run

PYTEST = ("tests/conftest.py", "tests/pytest.ini", "tests/lib/outcomes.py")
PACKAGING = ("ops/package/*", "ops/systemd/*", "ops/monitoring/*")

# The topics run in groups, because a run of one topic would leave most workers idle during its longest file. The numbers
# are the minutes for all cases, and for those that are not long.
GROUPS = {
    "queries": (("queries", "indexes", "routes", "rollups"), 7, 3),
    "tables": (("ddl", "real_tables", "privileges", "twin"), 6, 3),
    "writes": (("transactions", "delta", "embedded", "failures", "maintenance"), 23, 3),
    "tiering": (("tiering", "sabotage"), 9, 3),
    "recovery": (("recovery", "upgrades", "offloading", "publishing"), 20, 3),
    "neighbors": (("catalogs", "interop", "mesh", "replication", "operations"), 11, 2),
}
# These files are found by patterns, or are loaded by other programs.
FILES_OF_TOPIC = {"interop": ("tests/orms/*", "tests/data/application/*"), "operations": (*PACKAGING, "docker/*"), "upgrades": ("docker/*", "ops/kubernetes/*")}
TOPICS = tuple(topic for topics, _, _ in GROUPS.values() for topic in topics)


def files_of(topics: tuple[str, ...]) -> tuple[str, ...]:
    return (*PYTEST, *(pattern for topic in topics for pattern in FILES_OF_TOPIC.get(topic, ())))


def integration_tests(version: int) -> list[Run]:
    target = "test-long" if version == 18 else f"test VERSION={version}"
    return [
        Run(f"tests-{version}-{group}", f"{target} TOPIC='{' '.join(topics)}'", whole if version == 18 else short, files_of(topics), topics, (version,))
        for group, (topics, whole, short) in GROUPS.items()
    ]


FUZZ_COUNTS = "STATEMENTS=200 QUERIES=3000 ROUTES=800 ROLLUPS=300 SESSIONS=1000 SEARCHES=600"

RUNS = [
    Run("lint", "lint", 4, ("*.py", "*.sh", "*.rs", "*.toml", ".ci/*", ".github/*")),
    Run("unit", "unit", 5, ("engine/tests/*", "common/*/tests/*")),
    # These tests examine the whole repository, and run the examples of the manual.
    Run("repository", "test-long TOPIC=repository", 4, ("*",), ("repository",)),
    *integration_tests(18),
    Run("twin", "twin", 9, cleanup="down"),
    Run("twin-canaries", "twin-canaries MODE=real", 1),
    Run("twin-background", "twin-background MODE=real", 1),
    Run("fuzz", f"fuzz {FUZZ_COUNTS} SEED={{seed}}", 5),
    Run("fuzz-background", "fuzz STATEMENTS=90 BACKGROUND=1 SEED={seed}", 2),
    Run("twin-columns", "twin-background MODE=real COLUMN_CACHE_KB=100000", 1),
    Run("twin-pages", "twin-background MODE=rows COLUMN_CACHE_KB=100000", 1),
    Run("fuzz-columns", "fuzz QUERIES=2000 STATEMENTS=90 COLUMN_CACHE_KB=20 SEED={seed}", 2),
    Run("fuzz-pages", "fuzz QUERIES=2000 SESSIONS=2000 COLUMN_CACHE_KB=100000 SEED={seed}", 2),
    Run("fuzz-migrations", "torture WHAT=migrations STEPS=50 SEED={seed}", 2, PYTEST),
    Run("pairs", "torture WHAT=pairs EVERY=7", 2),
    Run("torture-life", "torture WHAT=life SECONDS=240 SEED={seed}", 5),
    Run("torture", "torture WHAT=archiver ROUNDS=20 SEED={seed}", 3),
    Run("torture-compactor", "torture WHAT=compactor ROUNDS=20 INSERTS=500 SEED={seed}", 3),
    Run("torture-commits", "torture WHAT=commits ROUNDS=40 FAILOVERS=2 SEED={seed}", 2),
    Run("torture-embedded", "torture WHAT=embedded ROUNDS=20 SEED={seed}", 2),
    Run("torture-delta", "torture WHAT=delta ROUNDS=15 SEED={seed}", 2),
    Run("torture-keys", "torture WHAT=keys ROUNDS=30 SEED={seed}", 2),
    Run("torture-steps", "torture WHAT=steps ORDERS=100 SEED={seed}", 2),
    Run("torture-tiering", "torture WHAT=tiering ROWS=200000 KILLS=6 SEED={seed}", 12),
    Run("torture-publish", "torture WHAT=publish REFRESHES=100 BUCKET=1 SEED={seed}", 3),
    Run("torture-recovery", "torture WHAT=recovery POINTS=3 SEED={seed}", 3),
    Run("torture-subscription", "torture WHAT=subscription SECONDS=60 KILLS=4 SEED={seed}", 5),
    Run("torture-outage", "torture WHAT=outage SECONDS=100", 3),
    Run("torture-power", "torture WHAT=power CUTS=16 SEED={seed}", 10, needs_root=True),
    Run("torture-mesh", "torture WHAT=mesh ROUNDS=16 SEED={seed}", 4),
    Run("histories", "torture WHAT=histories SECONDS=60 SEED={seed}", 4),
    Run("crowd", "torture WHAT=crowd SECONDS=30", 2),
    Run("test-recovery", "test-external WHAT=backups SEED={seed}", 5),
    Run("test-alerts", "test-external WHAT=alerts", 4, ("ops/monitoring/*",)),
    Run("test-postgres", "test-external WHAT=postgres", 2),
    Run("smoke-17", "test-external WHAT=smoke VERSION=17", 0.5, versions=(17,)),
    *integration_tests(17),
    Run("twin-17", "twin-once VERSION=17", 4, versions=(17,)),
    Run("smoke-16", "test-external WHAT=smoke VERSION=16", 0.5, versions=(16,)),
    *integration_tests(16),
    Run("twin-16", "twin-once VERSION=16", 1, versions=(16,)),
    Run("test-upgrade", "test-external WHAT=upgrade", 1, PYTEST, versions=(16, 17, 18)),
    Run(
        "test-package", "test-external WHAT=package VERSION='18 17 16' CARGO_INSTALL=debug", 16, PACKAGING,
        versions=(16, 17, 18), needs_root=True, needs_commit=True,
    ),
    Run("test-rpm", "test-external WHAT=rpm", 1, PACKAGING, needs_root=True),
    Run("test-image", "test-external WHAT=image", 10, (*PYTEST, *PACKAGING, "docker/*", "ops/image/*", "ops/kubernetes/*"), needs_root=True),
    Run("valgrind", "test-external WHAT=assertions PART=valgrind", 2),
    Run(
        "assertions", "test-external WHAT=assertions PART=tests PYTEST_ADDOPTS=--ignore=tests/repository", 28,
        (*files_of(TOPICS), "tests/test_stack.py"), TOPICS,
    ),
    Run("interop", "test-external WHAT=interop", 7, PYTEST),
    Run("clients", "test-external WHAT=clients", 1, files_of(("interop",))),
    Run("test-applications", "test-external WHAT=applications", 18, ("tests/external/applications/*",)),
    Run("model", "model", 6, ("common/bakery/tests/*",)),
]  # fmt: skip

# The test targets and suites that no run calls, with the reason.
LEFT_OUT = {
    "test-external WHAT=arm64": "It needs an emulator, `qemu-user`.",
    "test-external WHAT=guest": "It needs an emulator, which runs a virtual machine with systemd and Docker.",
    "test-external WHAT=spock": "It needs an outside installation, a patched PostgreSQL with Spock.",
    "bench": "It measures speed, which takes many hours and depends on the machine.",
    "advisories": "It downloads the current security advisories, so its result changes while the sources do not.",
}

# What the runs omit of the targets that they do call.
LIMITS = [
    "The tortures and the fuzzer run at the sizes in the table, which are below their defaults. `torture-life` runs without `SMALL_DISKS=1`.",
    "`twin-canaries` and `twin-background` run in one of their modes.",
    "PostgreSQL 16 and 17 run the integration tests that are not long, apart from the topic `repository`, and the twin scripts in the modes of CI. "
    "The server with assertions runs the same integration tests.",
    "`test-package` installs the release build from the packages, but its `cargo install --git` is not optimized. `test-rpm` uses only PostgreSQL 18.",
]

# These targets build, start or publish something. The topic `repository` tests demo, reference and site.
NOT_TESTS = {
    "help", "deps", "build", "install", "package", "up", "down", "status", "reset", "psql", "demo", "reference", "site",
    "qualify", "qualify-report", "qualify-save", "qualify-keep", "release", "release-data",
}  # fmt: skip
