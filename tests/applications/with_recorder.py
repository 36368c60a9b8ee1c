"""Home Assistant's recorder, whose times are floats. programs/recorder_steps.py does the work."""

from __future__ import annotations

from installation import BEGUN, Installation

IDS = {"id", "event_id", "data_id", "state_id", "old_state_id", "attributes_id"}


class Recorder(Installation):
    name = "recorder"
    installs_on_iceberg = False

    def perform(self, step, release):
        return self.run_program("recorder_steps.py", step, release, DATABASE_URL=self.url)

    def history_tables(self):
        return ["event_data", "events", "state_attributes", "states", "statistics", "statistics_short_term"]

    def backdated(self, column, type_name):
        if column in IDS:
            return f"{column} + id_offset"
        if column.endswith("_ts"):
            return f"{column} - days_ago * 86400"
        # The recorder stores equal attributes once, and finds them by their hash.
        if column == "hash":
            return "hash # id_offset"
        if column.startswith("shared_"):
            return f"({column}::jsonb || jsonb_build_object('day', days_ago))::text"
        return None

    def comparable(self, table, row):
        is_new = any(column.endswith("_ts") and (value or 0) >= BEGUN.timestamp() for column, value in row.items())
        return {column: value for column, value in row.items() if not (is_new and column.endswith(("_ts", "context_id", "context_id_bin")))}
