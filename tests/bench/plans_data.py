"""The tables of plans.py: the events and orders of a service with many tenants, and three heap tables that describe them.

Most values follow Zipf's law, so the choice of a constant varies the selectivity of a condition by orders of magnitude.
Some values occur only in the oldest rows, and some only in the newest.
"""

from __future__ import annotations

import psycopg
from layouts import HEAP, KINDS, PARTITIONED, copy_rows, create_like_heap, move_to_lake, session, time_of_row
from stack import Postgres

TENANTS, DEVICES, USERS, TAGS, WORDS, PRODUCTS, CAMPAIGNS, SITES = 40, 2000, 50_000, 5000, 20_000, 3000, 10_000, 200
FORMER_TENANT = TENANTS + 1
EVENTS_PER_ORDER = 4
EVENT_KINDS = ["view", "click", "search", "login", "upload", "share", "purchase", "logout", "export", "crash"]
BROWSERS = ["chrome", "safari", "firefox", "edge", "opera"]
COUNTRIES = ["US", "DE", "IN", "BR", "GB", "FR", "JP", "CA", "MX", "SE", "NZ", "IS"]
SYLLABLES = [consonant + vowel for consonant in "bdfgklmnprtvz" for vowel in "aiou"]

# These exist before the rows do, so that automatic statistics include the expressions.
FIRST_INDEXES = {"events": [], "orders": ["(lower(reference))", "USING gin (to_tsvector('english', note))"]}
# These are created last, which saves building them on heap rows that are about to move.
LAST_INDEXES = {
    "events": [
        "(ts)", "(device, ts)", "(tenant)", "(user_id)", "(duration_ms) WHERE status >= 500",
        "USING gin (tags)", "USING gin (props jsonb_path_ops)", "USING gin (message gin_trgm_ops)",
    ],
    "orders": ["(ts)", "(user_id, ts)", "(event_id)", "(product)", "USING gin (details)"],
}  # fmt: skip
TABLES = list(LAST_INDEXES)


def word(rank: int) -> str:
    """Returns a distinct word of three syllables. The factor keeps common words from sharing their syllables."""
    number, base = rank * 7919, len(SYLLABLES)
    return "".join(SYLLABLES[number // base**position % base] for position in range(3))


def zipf(limit: int) -> str:
    """Returns SQL for an integer from 1 to the limit, whose frequency is about inversely proportional to its value."""
    return f"floor(power({limit + 1}, random()))::integer"


def one_of(values: list[str]) -> str:
    return f"('{{{','.join(values)}}}'::text[])[{zipf(len(values))}]"


def sentence(length: int) -> str:
    # Unlike those of text[], the elements of name[] have a fixed length, so a subscript need not walk the array.
    vocabulary = ",".join(word(rank) for rank in range(1, WORDS + 1))
    return " || ' ' || ".join([f"('{{{vocabulary}}}'::name[])[{zipf(WORDS)}]"] * length)


DIMENSIONS = f"""
CREATE TABLE public.tenants (id integer PRIMARY KEY, name text NOT NULL, plan text NOT NULL);
INSERT INTO tenants SELECT i, 'tenant ' || i, CASE WHEN i <= 3 THEN 'enterprise' WHEN i <= 30 THEN 'team' ELSE 'free' END
  FROM generate_series(1, {FORMER_TENANT}) AS i;
CREATE TABLE public.devices (id integer PRIMARY KEY, site integer NOT NULL, model text NOT NULL);
INSERT INTO devices SELECT i, {zipf(SITES)}, 'model ' || {zipf(12)} FROM generate_series(1, {DEVICES}) AS i;
CREATE TABLE public.users (id integer PRIMARY KEY, email text NOT NULL UNIQUE, country text NOT NULL);
INSERT INTO users SELECT i, 'user' || i || '@example.com', {one_of(COUNTRIES)} FROM generate_series(1, {USERS}) AS i;
ANALYZE tenants, devices, users
"""


def columns_of(table: str, rows: int) -> dict[str, str]:
    """Returns the definition of each column, with SQL for its value in the row `i`."""
    is_old, is_new = f"i < {rows * 4 // 10}", f"i > {rows * 95 // 100}"
    common = {"id bigint NOT NULL": "i", "ts timestamptz NOT NULL": time_of_row(rows)}
    if table == "orders":
        return common | {
            "event_id bigint NOT NULL": f"(i - 1) * {EVENTS_PER_ORDER} + 1",
            "user_id integer NOT NULL": zipf(USERS),
            "product integer NOT NULL": zipf(PRODUCTS),
            "state text NOT NULL": f"CASE WHEN {is_new} AND random() < 0.5 THEN 'open' WHEN {is_old} AND random() < 0.2 THEN 'imported'"
            " WHEN random() < 0.03 THEN 'refunded' ELSE 'paid' END",
            "total numeric(12,2) NOT NULL": f"{zipf(200_000)} * 0.01",
            "reference text NOT NULL": "upper(left(md5(i::text), 12))",
            "details jsonb": f"jsonb_build_object('country', {one_of(COUNTRIES)}, 'option' || {zipf(TAGS)}, true)",
            "note text": f"CASE WHEN random() < 0.6 THEN {sentence(4)} END",
        }
    return common | {
        "tenant integer NOT NULL": f"CASE WHEN {is_old} AND random() < 0.1 THEN {FORMER_TENANT} ELSE {zipf(TENANTS)} END",
        "device integer NOT NULL": zipf(DEVICES),
        "user_id integer": f"CASE WHEN random() < CASE WHEN {is_old} THEN 0.7 ELSE 0.98 END THEN {zipf(USERS)} END",
        "kind text NOT NULL": f"CASE WHEN {is_old} AND random() < 0.2 THEN 'legacy' WHEN {is_new} AND random() < 0.3 THEN 'beta'"
        f" ELSE {one_of(EVENT_KINDS)} END",
        "status smallint NOT NULL": "CASE WHEN random() < 0.93 THEN 200 WHEN random() < 0.85 THEN 404 ELSE 500 END",
        "duration_ms integer NOT NULL": zipf(30_000),
        # Sums of quarters are exact, so they do not depend on the plan.
        "value double precision": "floor(random() * 4000) / 4",
        "amount numeric": f"{zipf(100_000)} * 0.01",
        "tags text[]": f"(ARRAY['tag' || {zipf(TAGS)}, 'tag' || {zipf(TAGS)}, CASE WHEN {is_old} THEN 'v1' ELSE 'v2' END])[1:{zipf(3)}]",
        "props jsonb": f"jsonb_build_object('browser', {one_of(BROWSERS)}, 'campaign', {zipf(CAMPAIGNS)})",
        "message text": sentence(2),
    }


def generate(db: psycopg.Connection, events: int) -> None:
    db.execute(f"CREATE EXTENSION pg_trgm SCHEMA public; SELECT setseed(0.5); {DIMENSIONS}")
    for table, rows in ("events", events), ("orders", events // EVENTS_PER_ORDER):
        columns = columns_of(table, rows)
        db.execute(f"CREATE TABLE {table} ({', '.join(columns)})")
        db.execute(f"INSERT INTO {table} SELECT {', '.join(columns.values())} FROM generate_series(1, {rows}) AS i")


def create_indexes(db: psycopg.Connection, table: str, definitions: list[str]) -> None:
    for definition in definitions:
        db.execute(f"CREATE INDEX ON {table} {definition}")


def load(server: Postgres, layout: str, events: int) -> None:
    """Creates the tables of a layout. The heap comes first, and only layouts without cold rows are analyzed."""
    with session(server, layout) as db:
        db.execute(f"CREATE SCHEMA {layout}; SET maintenance_work_mem = '512MB'")
        if layout == HEAP:
            generate(db, events)
        for table in TABLES:
            if layout != HEAP:
                create_like_heap(db, layout, table)
            create_indexes(db, table, FIRST_INDEXES[table])
            if layout != HEAP:
                copy_rows(db, layout, table)
            db.execute(f"ALTER TABLE {table} ADD PRIMARY KEY ({'id, ts' if layout in PARTITIONED else 'id'})")
            if layout in KINDS:
                move_to_lake(server, db, layout, table)
            create_indexes(db, table, LAST_INDEXES[table])
            if layout not in KINDS:
                db.execute(f"ANALYZE {table}")
