"""Writes the record of the installed build to tests/data/."""

from . import live, records

with live.running_server() as server:
    with server.connect() as db:
        (version,) = db.execute("SELECT extversion FROM pg_extension WHERE extname = 'coldfront'").fetchone()
    records.path(version).write_text(records.render(live.record(server)))
print(f"wrote {records.path(version)}")
