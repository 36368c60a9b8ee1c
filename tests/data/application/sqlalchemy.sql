-- Recorded from SQLAlchemy 2.1 with psycopg 3, by running the call above each statement on the heap tables within session.begin();
-- "run" stands for session.execute. The values were then replaced with their names, and the driver's BEGIN and COMMIT and the conflict
-- targets of the partitioned tables were added. psycopg prepares a statement after five runs, whereas these are prepared at once.
-- tests/bench/workload/statements.py describes the format.
-- send: prepared

-- name: get_narrow_hot
-- hot: rows (the primary key finds a hot row)
-- session.get(Event, hot_event)
BEGIN;
SELECT events.id, events.created_at, events.device_id, events.value FROM events WHERE events.id = $hot_event::BIGINT;
COMMIT;

-- name: get_narrow_cold
-- hot: no (it needs cold rows)
-- session.get(Event, cold_event)
BEGIN;
SELECT events.id, events.created_at, events.device_id, events.value FROM events WHERE events.id = $cold_event::BIGINT;
COMMIT;

-- name: by_id_and_time
-- hot: rows partitions (the time excludes the cold tier)
-- run(select(Order).filter_by(id=hot_order, created_at=hot_order_at))
BEGIN;
SELECT orders.id, orders.created_at, orders.customer_id, orders.status, orders.total, orders.city, orders.details FROM orders WHERE orders.id =
    $hot_order::BIGINT AND orders.created_at = $hot_order_at::TIMESTAMP WITH TIME ZONE;
COMMIT;

-- name: keyset_hot
-- hot: rows partitions (the newest rows fill the limit)
-- run(select(Order).where(tuple_(Order.created_at, Order.id) < (hot_order_at, hot_order)).order_by(Order.created_at.desc(),
--     Order.id.desc()).limit(20))
BEGIN;
SELECT orders.id, orders.created_at, orders.customer_id, orders.status, orders.total, orders.city, orders.details FROM orders WHERE
    (orders.created_at, orders.id) < ($hot_order_at::TIMESTAMP WITH TIME ZONE, $hot_order::BIGINT) ORDER BY orders.created_at DESC, orders.id DESC
    LIMIT $'20'::INTEGER;
COMMIT;

-- name: keyset_cold
-- hot: no (it needs cold rows)
-- run(select(Order).where(tuple_(Order.created_at, Order.id) < (cold_order_at, cold_order)).order_by(Order.created_at.desc(),
--     Order.id.desc()).limit(20))
BEGIN;
SELECT orders.id, orders.created_at, orders.customer_id, orders.status, orders.total, orders.city, orders.details FROM orders WHERE
    (orders.created_at, orders.id) < ($cold_order_at::TIMESTAMP WITH TIME ZONE, $cold_order::BIGINT) ORDER BY orders.created_at DESC, orders.id DESC
    LIMIT $'20'::INTEGER;
COMMIT;

-- name: joinedload
-- hot: no (a cold item could refer to a hot order)
-- run(select(Order).options(joinedload(Order.items)).filter_by(id=hot_order))
BEGIN;
SELECT orders.id, orders.created_at, orders.customer_id, orders.status, orders.total, orders.city, orders.details, items_1.id AS id_1,
    items_1.created_at AS created_at_1, items_1.order_id, items_1.sku, items_1.quantity FROM orders LEFT OUTER JOIN items AS items_1 ON orders.id =
    items_1.order_id WHERE orders.id = $hot_order::BIGINT;
COMMIT;

-- name: lateral_newest_of_devices
-- hot: rows partitions (the newest rows fill the limit)
-- last = select(Event.value).where(Event.device_id == Device.id).order_by(Event.created_at.desc()).limit(1).lateral(); run(select(Device.id,
--     last).join(last, true()))
BEGIN;
SELECT devices.id, anon_1.value FROM devices JOIN LATERAL (SELECT events.value AS value FROM events WHERE events.device_id = devices.id ORDER BY
    events.created_at DESC LIMIT $'1'::INTEGER) AS anon_1 ON true;
COMMIT;

-- name: policy_newest
-- hot: rows partitions (the newest rows fill the limit)
-- run(select(func.set_config("app.tenant", cast(hot_tenant, Text), True))); run(select(Invoice).order_by(Invoice.created_at.desc()).limit(20))
BEGIN;
SELECT set_config($'app.tenant'::VARCHAR, CAST($hot_tenant::VARCHAR AS TEXT), $'true') AS set_config_1;
SELECT invoices.id, invoices.created_at, invoices.tenant_id, invoices.token, invoices.amount FROM invoices ORDER BY invoices.created_at DESC LIMIT
    $'20'::INTEGER;
COMMIT;

-- name: policy_token_hot
-- hot: rows (a unique key finds a hot row)
-- run(select(func.set_config("app.tenant", cast(hot_tenant, Text), True))); run(select(Invoice).filter_by(token=hot_token))
BEGIN;
SELECT set_config($'app.tenant'::VARCHAR, CAST($hot_tenant::VARCHAR AS TEXT), $'true') AS set_config_1;
SELECT invoices.id, invoices.created_at, invoices.tenant_id, invoices.token, invoices.amount FROM invoices WHERE invoices.token = $hot_token::VARCHAR;
COMMIT;

-- name: policy_token_cold
-- hot: no (it needs cold rows)
-- run(select(func.set_config("app.tenant", cast(cold_tenant, Text), True))); run(select(Invoice).filter_by(token=cold_token))
BEGIN;
SELECT set_config($'app.tenant'::VARCHAR, CAST($cold_tenant::VARCHAR AS TEXT), $'true') AS set_config_1;
SELECT invoices.id, invoices.created_at, invoices.tenant_id, invoices.token, invoices.amount FROM invoices WHERE invoices.token =
    $cold_token::VARCHAR;
COMMIT;

-- name: policy_hides_cold
-- hot: no (it needs cold rows)
-- expect: nothing
-- run(select(func.set_config("app.tenant", cast(cold_other_tenant, Text), True))); session.get(Invoice, cold_invoice)
BEGIN;
SELECT set_config($'app.tenant'::VARCHAR, CAST($cold_other_tenant::VARCHAR AS TEXT), $'true') AS set_config_1;
SELECT invoices.id, invoices.created_at, invoices.tenant_id, invoices.token, invoices.amount FROM invoices WHERE invoices.id = $cold_invoice::BIGINT;
COMMIT;

-- name: policy_last_week
-- hot: rows partitions (the time excludes the cold tier)
-- run(select(func.set_config("app.tenant", cast(hot_tenant, Text), True))); run(select(func.sum(Invoice.amount)).where(Invoice.created_at >=
--     last_week))
BEGIN;
SELECT set_config($'app.tenant'::VARCHAR, CAST($hot_tenant::VARCHAR AS TEXT), $'true') AS set_config_1;
SELECT sum(invoices.amount) AS sum_1 FROM invoices WHERE invoices.created_at >= $last_week::TIMESTAMP WITH TIME ZONE;
COMMIT;

-- name: policy_total
-- hot: no (it needs cold rows)
-- run(select(func.set_config("app.tenant", cast(hot_tenant, Text), True))); run(select(func.sum(Invoice.amount)))
BEGIN;
SELECT set_config($'app.tenant'::VARCHAR, CAST($hot_tenant::VARCHAR AS TEXT), $'true') AS set_config_1;
SELECT sum(invoices.amount) AS sum_1 FROM invoices;
COMMIT;

-- name: policy_update
-- hot: rows (the primary key finds a hot row)
-- run(select(func.set_config("app.tenant", cast(hot_tenant, Text), True))); run(update(Invoice).filter_by(id=hot_invoice).values(amount=amount))
BEGIN;
SELECT set_config($'app.tenant'::VARCHAR, CAST($hot_tenant::VARCHAR AS TEXT), $'true') AS set_config_1;
UPDATE invoices SET amount=$amount WHERE invoices.id = $hot_invoice::BIGINT;
COMMIT;

-- name: policy_insert
-- hot: partitions (the random key includes the time only there)
-- run(select(func.set_config("app.tenant", cast(hot_tenant, Text), True))); session.add(Invoice(created_at=now, tenant_id=hot_tenant,
--     token=new_token, amount=amount))
BEGIN;
SELECT set_config($'app.tenant'::VARCHAR, CAST($hot_tenant::VARCHAR AS TEXT), $'true') AS set_config_1;
INSERT INTO invoices (created_at, tenant_id, token, amount) VALUES ($now::TIMESTAMP WITH TIME ZONE, $hot_tenant::INTEGER, $new_token::VARCHAR,
    $amount) RETURNING invoices.id;
COMMIT;

-- name: update_by_id_and_time
-- hot: rows partitions (the time excludes the cold tier)
-- run(update(Order).filter_by(id=hot_order, created_at=hot_order_at).values(total=amount))
BEGIN;
UPDATE orders SET total=$amount WHERE orders.id = $hot_order::BIGINT AND orders.created_at = $hot_order_at::TIMESTAMP WITH TIME ZONE;
COMMIT;

-- name: upsert_hot
-- hot: rows partitions (the whole primary key finds a hot row)
-- run(insert(Event).values(id=hot_event, created_at=hot_event_at, device_id=device, value=number).on_conflict_do_update(index_elements=["id"],
--     set_={"value": Event.value + number}))
BEGIN;
INSERT INTO events (id, created_at, device_id, value) VALUES ($hot_event::BIGINT, $hot_event_at::TIMESTAMP WITH TIME ZONE, $device::BIGINT,
    $number::INTEGER) ON CONFLICT (id[, created_at]) DO UPDATE SET value = (events.value + $number::INTEGER);
COMMIT;

-- name: upsert_cold
-- hot: no (it needs cold rows)
-- run(insert(Event).values(id=cold_event, created_at=cold_event_at, device_id=device, value=number).on_conflict_do_update(index_elements=["id"],
--     set_={"value": Event.value + number}))
BEGIN;
INSERT INTO events (id, created_at, device_id, value) VALUES ($cold_event::BIGINT, $cold_event_at::TIMESTAMP WITH TIME ZONE, $device::BIGINT,
    $number::INTEGER) ON CONFLICT (id[, created_at]) DO UPDATE SET value = (events.value + $number::INTEGER);
COMMIT;

-- name: queue_skip_locked
-- hot: no (a cold row could come first)
-- rival: SELECT id FROM jobs WHERE state = 'ready' AND created_at >= '2024-10-01 UTC' ORDER BY priority, id LIMIT 3 FOR UPDATE
-- first = select(Job.id).filter_by(state="ready").order_by(Job.priority, Job.id).limit(1).with_for_update(skip_locked=True);
--     run(update(Job).where(Job.id == first.scalar_subquery()).values(state="running", attempts=Job.attempts + 1).returning(Job.id))
BEGIN;
UPDATE jobs SET state=$'running'::VARCHAR, attempts=(jobs.attempts + $'1'::INTEGER) WHERE jobs.id = (SELECT jobs.id FROM jobs WHERE jobs.state =
    $'ready'::VARCHAR ORDER BY jobs.priority, jobs.id LIMIT $'1'::INTEGER FOR UPDATE SKIP LOCKED) RETURNING jobs.id;
COMMIT;

-- name: batched_delete
-- hot: no (it needs cold rows)
-- run(delete(Event).where(Event.id.in_(select(Event.id).where(Event.created_at < expiry).order_by(Event.id).limit(batch))))
BEGIN;
DELETE FROM events WHERE events.id IN (SELECT events.id FROM events WHERE events.created_at < $expiry::TIMESTAMP WITH TIME ZONE ORDER BY events.id
    LIMIT $batch::INTEGER) RETURNING events.id;
COMMIT;
