"""The server of plans.py, with the embedded catalog and an object store whose distance can change.

Its directory remembers what was loaded, so that a later run can use the same tables with another build.
"""

from __future__ import annotations

import hashlib
import os
import shutil
import time
from pathlib import Path

import cold_indexes
import plans_data
import psycopg
from cloud import Stub, provider_variables
from distant_store import DistantStore
from forced_plans import VARIANTS, explain
from layouts import CUTOFF, HEAP, HOT_PARTITIONS, STABLE_DAYS, session
from stack import Stack, StackError

BUCKET = "plans"
DELAYS_S = {"near": 0.0, "far": 0.030}
SETTINGS = {"coldfront.lakekeeper_endpoint": "", "coldfront.warehouse": f"s3://{BUCKET}", "fsync": "off"}
# Without statistics of the cold rows, the hot rows or the whole table, one of these estimates is wrong by a factor of five or more.
PROBES = [
    "SELECT 1 FROM events WHERE kind = 'legacy'",
    f"SELECT 1 FROM events WHERE status = 200 AND ts >= '{CUTOFF}'",
    "SELECT DISTINCT kind FROM events",
    "SELECT 1 FROM orders WHERE state = 'imported'",
    f"SELECT 1 FROM orders WHERE state <> 'paid' AND total < 1000 AND ts < '{CUTOFF}'",
    f"SELECT 1 FROM orders WHERE state = 'paid' AND ts >= '{CUTOFF}'",
    "SELECT DISTINCT state FROM orders",
]
PROBE_FACTOR = 3


class Cluster(Stack):
    def __init__(self, directory: Path, settings: dict[str, str]) -> None:
        super().__init__(directory, SETTINGS | settings)
        self.store = DistantStore(self.weed.ports["s3"])
        # Until the server has the store's keys, it must not look for an identity of the machine.
        os.environ.update(provider_variables(Stub(lambda request: (404, {}, b""))))

    def give_secrets(self, db: psycopg.Connection) -> None:
        self.use_endpoint(db, f"http://{self.store.endpoint}")

    def use_endpoint(self, db: psycopg.Connection, url: str) -> None:
        db.execute("SELECT coldfront.set_storage_secret(%s, %s, %s, region => %s)", [self.weed.access_key, self.weed.secret_key, url, self.weed.region])

    def bypass_proxy(self) -> None:
        """The proxy ends with this process, so a cluster that outlives it must reach the store directly."""
        with self.connect() as db:
            self.use_endpoint(db, self.weed.s3_endpoint)

    def load(self, rows: int, kinds: list[str]) -> None:
        """Loads the layouts that the cluster does not have yet."""
        definitions = [plans_data.columns_of(table, rows) for table in plans_data.TABLES], plans_data.FIRST_INDEXES, plans_data.LAST_INDEXES
        recipe = hashlib.sha256(repr(definitions).encode()).hexdigest()
        if "recipe" not in self.state:
            self.weed.shell(f"s3.bucket.create -name {BUCKET}")
            self.state.update(recipe=recipe, rows=rows, created=time.time(), is_loaded={}, analyzed_by_hand=[])
        is_loaded = self.state["is_loaded"]
        if self.state["recipe"] != recipe or not all(is_loaded.values()) or time.time() - self.state["created"] > STABLE_DAYS * 86_400:
            raise StackError(f"the tables in {self.dir} have other rows, are incomplete or are too old; remove the directory")
        for layout in [HEAP, *kinds, *([HOT_PARTITIONS] if "partitions" in kinds else [])]:
            if layout not in is_loaded:
                began, is_loaded[layout] = time.monotonic(), False
                self._remember()
                plans_data.load(self.pg, layout, rows)
                is_loaded[layout] = True
                self._remember()
                print(f"loaded {layout} in {time.monotonic() - began:.0f} s", flush=True)

    def wrong_estimates(self, kind: str) -> list[str]:
        with session(self.pg, HEAP) as heap, session(self.pg, kind) as db:
            db.execute(VARIANTS["scan"])
            estimates = {probe: (explain(db, probe)["Plan Rows"], explain(heap, probe)["Plan Rows"]) for probe in PROBES}
        return [f"{probe}: {pair[0]} rows instead of {pair[1]}" for probe, pair in estimates.items() if max(pair) > PROBE_FACTOR * min(pair)]

    def wait_for_statistics(self, kinds: list[str], wait_s: float) -> None:
        """Analyzes the tables whose estimates show no automatic statistics in time."""
        began = time.monotonic()
        for kind in kinds:
            while (wrong := self.wrong_estimates(kind)) and kind not in self.state["analyzed_by_hand"] and time.monotonic() - began < wait_s:
                time.sleep(2)
            if wrong:
                print(f"{kind} lacks statistics, so ANALYZE is run by hand:", *wrong, sep="\n  ", flush=True)
                self.analyze(kind)
        print(f"the statistics took {time.monotonic() - began:.0f} s", flush=True)

    def analyze(self, kind: str) -> None:
        with session(self.pg, kind) as db:
            db.execute(f"ANALYZE {', '.join(plans_data.TABLES)}")
        self.state["analyzed_by_hand"] = sorted({*self.state["analyzed_by_hand"], kind})
        self._remember()

    def move_store(self, distance: str) -> None:
        """Restarts the server with an empty file cache, so that the engine has seen the store only at this distance."""
        self.pg.stop()
        shutil.rmtree(self.pg.data / "coldfront/pgsql_tmp/cache", ignore_errors=True)
        self.store.delay_s = DELAYS_S[distance]
        self.pg.start()

    def prepare(self, kinds: list[str], prewarms: bool) -> None:
        began = time.monotonic()
        with self.connect() as db:
            # Autovacuum would otherwise change the visibility maps and the pending lists of GIN during the measurements.
            db.execute("VACUUM")
            if not prewarms:
                return
            for kind in kinds:
                for table in plans_data.TABLES:
                    db.execute("SELECT coldfront.prewarm(%s)", [f"{kind}.{table}"])
            indexes = "SELECT indexrelid::regclass::text, state FROM coldfront.index_status WHERE schema_name = ANY (%s)"
            for index, state in db.execute(indexes, [kinds]).fetchall():
                if state != "unsupported":
                    cold_indexes.prewarm(db, index)
            lacking = [f"{index} ({state})" for index, state in db.execute(indexes, [kinds]) if state != "ready"]
        print(f"warmed the caches in {time.monotonic() - began:.0f} s; indexes that are not ready: {', '.join(lacking) or 'none'}", flush=True)
