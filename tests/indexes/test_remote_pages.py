"""A lookup fetches single pages from an object store, and verifies them."""

import lake
import pytest
from cold_indexes import SETTINGS, Twins
from data_pages import PAYMENTS, payments
from metrics import engine_counter
from ports import free_port
from probe import fails, kill_engine

pytestmark = [pytest.mark.coldfront, pytest.mark.quiet]
STACK_SETTINGS = {**SETTINGS, "coldfront.engine_cache_size_mb": "0", "coldfront.engine_metrics_listen": f"127.0.0.1:{free_port()}"}


@pytest.fixture(scope="module")
def t(own_stack):
    with own_stack.connect(options="-c coldfront.force_plan=index") as db:
        # One statement writes one file, whereas a pass begins another when it has taken long.
        twins = Twins(db, "payments").create(PAYMENTS, payments(100_000))
        twins.compare_indexed("SELECT id FROM @ WHERE id = 1")
        yield twins


def test_a_row_costs_at_most_200_kb_with_an_empty_cache(own_stack, t):
    kill_engine(own_stack)
    assert len(t.compare("SELECT * FROM @ WHERE id = 54321")) == 1
    first = engine_counter(own_stack.pg, "store_read_bytes")
    assert engine_counter(own_stack.pg, "index_unpacked_bytes") > 0 and first <= 200_000
    t.compare("SELECT * FROM @ WHERE id = 12345")
    assert 0 < engine_counter(own_stack.pg, "store_read_bytes") - first <= 80_000


def test_a_damaged_page_gives_an_error(own_stack, t):
    env = own_stack.environment()
    key = max((size, key) for key, size in lake.objects(env=env).items() if key.endswith(".parquet"))[1]
    store, place = lake.s3(env), {"Bucket": env["WAREHOUSE"], "Key": key}
    intact = store.get_object(**place)["Body"].read()
    (reference,) = t.db.execute("SELECT reference FROM payments_heap WHERE id = 40000").fetchone()
    at = intact.index(reference.bytes)
    store.put_object(**place, Body=intact[:at] + bytes([intact[at] ^ 1]) + intact[at + 1 :])
    kill_engine(own_stack)
    try:
        fails(t.db, "SELECT * FROM payments WHERE id = 40000", "XX001")
    finally:
        store.put_object(**place, Body=intact)
    t.compare("SELECT * FROM @ WHERE id = 40000")
