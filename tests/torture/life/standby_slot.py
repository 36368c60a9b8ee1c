"""A consumer of a logical slot on the standby, about which the primary has not been told."""

from __future__ import annotations

import re
import threading
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import suppress
from datetime import timedelta

import psycopg
from installation import Installation
from life_tables import COMPARED_DAYS, TABLES

# A deletion names its row by the key, and the changes of a partition arrive under its own name.
FOLLOWED = [table.name for table in TABLES if table.has_key and not table.is_partitioned]
CHANGE = re.compile(r"table public\.(\w+): (INSERT|UPDATE|DELETE): (?:old-key: .* new-tuple: )?id\[bigint\]:(\d+)(?:.* amount\[numeric\]:(\S+))?")
AMOUNTS = "SELECT id, amount::text FROM {} WHERE ts >= %s"


class Consumer:
    """It keeps the amount of each row. To subscribe or compare, it needs a standby that has caught up, and an idle application."""

    def __init__(self, site: Installation, oracle: psycopg.Connection) -> None:
        self.site, self.oracle, self.amounts = site, oracle, {}
        self.has_lost_changes = False

    def subscribe(self, standby: psycopg.Connection) -> None:
        with self.site.connect() as primary, ThreadPoolExecutor() as pool:
            # A promoted standby has kept its slot.
            for db in primary, standby:
                db.execute("SELECT pg_drop_replication_slot(slot_name) FROM pg_replication_slots WHERE slot_type = 'logical'")
            creation = pool.submit(standby.execute, "SELECT pg_create_logical_replication_slot('consumer', 'test_decoding')")
            while wait([creation], 0.1).not_done:
                primary.execute("SELECT pg_log_standby_snapshot()")
            creation.result()
        self.amounts = {name: dict(self.oracle.execute(AMOUNTS.format(name), ["-infinity"])) for name in FOLLOWED}
        self.has_lost_changes = False

    def consume(self, standby: psycopg.Connection) -> None:
        changes = standby.execute("SELECT data FROM pg_logical_slot_get_changes('consumer', NULL, NULL)").fetchall()
        for name, kind, id, amount in (found.groups() for (data,) in changes if (found := CHANGE.match(data)) and found[1] in FOLLOWED):
            if kind == "DELETE":
                self.amounts[name].pop(int(id), None)
            else:
                self.amounts[name][int(id)] = amount

    def follow(self, is_over: threading.Event) -> None:
        """Keeps the slot moving, because passes and erasures wait for it. An error that lasts is met again by compare()."""
        while not is_over.wait(2) and (server := self.site.standby):
            with suppress(psycopg.Error), self.site.connect() as primary, server.connect() as standby:
                primary.execute("SELECT pg_log_standby_snapshot()")
                try:
                    self.consume(standby)
                finally:
                    self.has_lost_changes |= standby.broken

    def compare(self) -> bool:
        """Returns false if it had to begin anew, because the standby is new or recovery has invalidated the slot."""
        with self.site.standby.connect() as standby:
            if self.has_lost_changes or not standby.execute("SELECT FROM pg_replication_slots WHERE NOT conflicting").rowcount:
                self.subscribe(standby)
                return False
            self.consume(standby)
        for name, amounts in self.amounts.items():
            # Retention may be deleting older rows just now.
            expected = self.oracle.execute(AMOUNTS.format(name), [self.site.clock.now() - timedelta(days=COMPARED_DAYS)]).fetchall()
            missed = [row for row in expected if amounts.get(row[0]) != row[1]]
            kept = amounts.keys() - {id for (id,) in self.oracle.execute(f"SELECT id FROM {name}")}
            assert not missed and not kept, f"the slot has missed changes of {name}: {missed[:3]}, and deletions: {sorted(kept)[:3]}"
        return True
