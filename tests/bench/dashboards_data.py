"""The table of dashboards.py and its reports: a year of events from the devices of tenants of unequal size."""

from __future__ import annotations

import random
from datetime import datetime, timedelta

DAYS, HOT_DAYS, TENANTS, DEVICES = 360, 36, 200, 4000
COLUMNS = """ts timestamptz NOT NULL, tenant integer NOT NULL, device integer NOT NULL, session bigint, kind text, path text, country text,
             value double precision, amount numeric(10,2), props jsonb"""
INDEXES = ["ts", "tenant, ts", "device, ts"]
DEVICE_TABLE = f"""CREATE TABLE devices AS SELECT id, 'model ' || id * 7 % 23 AS model, 'region ' || id % 9 AS region
                                             FROM generate_series(0, {DEVICES - 1}) AS id;
                   ALTER TABLE devices ADD PRIMARY KEY (id); ANALYZE devices"""
# Each server computes the same rows. A session has about eight events, between those of others. The first tenant has a sixth of the devices.
ROWS = f"""
    SELECT %(start)s::timestamptz + n * %(step)s::interval, ({TENANTS} * (device / {DEVICES}.0::float8) ^ 3)::int %% {TENANTS}, device, session,
           (ARRAY['view', 'view', 'view', 'view', 'view', 'click', 'click', 'search', 'cart', 'purchase'])[1 + a %% 10],
           '/catalog/item-' || (((a >> 8) %% 1000 / 1000.0::float8) ^ 3 * 2000)::int, 'C' || (s >> 24) %% 40, (a >> 20) %% 100000 / 100.0::float8,
           CASE WHEN a %% 10 >= 8 THEN (a >> 30) %% 50000 / 100.0 END,
           jsonb_build_object('browser', (ARRAY['Chrome', 'Chrome', 'Safari', 'Firefox', 'Edge'])[1 + (s >> 32) %% 5],
                              'plan', (ARRAY['free', 'free', 'pro', 'team'])[1 + (s >> 36) %% 4], 'ms', (a >> 40) %% 2000, 'trace', to_hex(a >> 16))
      FROM generate_series(%(first)s::bigint, %(last)s::bigint) AS n, LATERAL (SELECT abs(hashint8extended(n, 1) >> 1) OFFSET 0) AS r (a),
           LATERAL (SELECT n / 400 * 50 + (a >> 50) %% 50) AS e (session), LATERAL (SELECT abs(hashint8extended(session, 2) >> 1) OFFSET 0) AS h (s),
           LATERAL (SELECT (s %% {DEVICES})::int) AS d (device)"""

PERIOD = "ts >= %(since)s AND ts < %(until)s"
# Each has the days of its period, and its statement.
REPORTS = {
    "count by day": (330, f"SELECT date_trunc('day', ts), count(*) FROM events WHERE {PERIOD} GROUP BY 1 ORDER BY 1"),
    "a week by hour": (7, f"SELECT date_trunc('hour', ts), count(*), max(value) FROM events WHERE {PERIOD} GROUP BY 1 ORDER BY 1"),
    "a day by kind": (1, f"SELECT kind, count(*), sum(amount) FROM events WHERE {PERIOD} GROUP BY 1 ORDER BY 1"),
    "a quarter by tenant": (90, f"SELECT tenant, count(*), sum(amount) FROM events WHERE {PERIOD} GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 20"),
    "months by country": (
        180,
        f"SELECT date_trunc('month', ts), country, sum(amount) FROM events WHERE {PERIOD} AND kind = 'purchase' GROUP BY 1, 2 ORDER BY 1, 2",
    ),
    "top devices": (60, f"SELECT device, avg(value) FROM events WHERE {PERIOD} GROUP BY 1 ORDER BY count(*) DESC, 1 LIMIT 10"),
    "a percentile": (30, f"SELECT date_trunc('day', ts), percentile_cont(0.95) WITHIN GROUP (ORDER BY value) FROM events WHERE {PERIOD} GROUP BY 1 ORDER BY 1"),
    "one device": (330, f"SELECT date_trunc('week', ts), avg(value), count(*) FROM events WHERE device = %(device)s AND {PERIOD} GROUP BY 1 ORDER BY 1"),
    "one device, a month": (30, f"SELECT date_trunc('day', ts), max(value) FROM events WHERE device = %(device)s AND {PERIOD} GROUP BY 1 ORDER BY 1"),
    "one tenant": (
        330,
        f"SELECT date_trunc('month', ts), kind, count(*), sum(amount) FROM events WHERE tenant = %(tenant)s AND {PERIOD} GROUP BY 1, 2 ORDER BY 1, 2",
    ),
    "a tenant's pages": (
        90,
        f"SELECT path, count(*) FROM events WHERE tenant = %(tenant)s AND {PERIOD} AND kind = 'view' GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 10",
    ),
    "a JSON member": (180, f"SELECT props ->> 'browser', count(*) FROM events WHERE {PERIOD} GROUP BY 1 ORDER BY 1"),
    "a JSON filter": (90, f"SELECT kind, avg((props ->> 'ms')::int) FROM events WHERE {PERIOD} AND props @> '{{\"plan\": \"pro\"}}' GROUP BY 1 ORDER BY 1"),
    "a join": (120, f"SELECT d.model, count(*), max(e.value) FROM events AS e JOIN devices AS d ON d.id = e.device WHERE {PERIOD} GROUP BY 1 ORDER BY 1"),
    "distinct sessions": (90, f"SELECT date_trunc('week', ts), count(DISTINCT session) FROM events WHERE {PERIOD} GROUP BY 1 ORDER BY 1"),
    "a tenant's funnel": (
        180,
        f"""SELECT count(*), count(*) FILTER (WHERE cart > seen), count(*) FILTER (WHERE cart > seen AND bought > cart)
              FROM (SELECT min(ts) FILTER (WHERE kind = 'view') AS seen, min(ts) FILTER (WHERE kind = 'cart') AS cart,
                           max(ts) FILTER (WHERE kind = 'purchase') AS bought
                      FROM events WHERE tenant = %(tenant)s AND {PERIOD} GROUP BY session) AS s""",
    ),
}


def parameters(report: str, turn: int, now: datetime) -> dict:
    """Every other period ends at present. A tenant is chosen as often as it has devices, so large and small ones occur."""
    chance, days = random.Random(f"{report} {turn}"), timedelta(days=REPORTS[report][0])
    until = now + timedelta(hours=chance.random()) if turn % 2 else now - chance.random() * (timedelta(days=DAYS) - days)
    return {"since": until - days, "until": until, "device": chance.randrange(DEVICES), "tenant": round(TENANTS * chance.random() ** 3) % TENANTS}
