-- Not recorded: these were written in the forms of Active Record 6.1. Its source was consulted for upserts, counters, deletes with a limit
-- and the rules for preparing, and that of Solid Queue for claiming a job. Active Record prepares a SELECT unless it has an IN list or
-- a fragment of SQL, and never prepares a write. tests/bench/workload/statements.py describes the format.
-- send: prepared

-- name: find_hot
-- hot: rows (the primary key finds a hot row)
-- Order.find(hot_order)
SELECT "orders".* FROM "orders" WHERE "orders"."id" = $hot_order LIMIT $'1';

-- name: find_cold
-- hot: no (it needs cold rows)
-- Order.find(cold_order)
SELECT "orders".* FROM "orders" WHERE "orders"."id" = $cold_order LIMIT $'1';

-- name: find_wide_cold
-- hot: no (it needs cold rows)
-- Document.find(cold_document)
SELECT "documents".* FROM "documents" WHERE "documents"."id" = $cold_document LIMIT $'1';

-- name: find_narrow_cold
-- hot: no (it needs cold rows)
-- Event.find(cold_event)
SELECT "events".* FROM "events" WHERE "events"."id" = $cold_event LIMIT $'1';

-- name: lateral_older_of_devices
-- hot: no (it needs cold rows)
-- send: text
-- Device.joins(sanitize_sql(["JOIN LATERAL (...) AS last ON true", cold_event_at])).pluck(:id, "last.value")
SELECT "devices"."id", last.value FROM "devices" JOIN LATERAL (SELECT value FROM events WHERE device_id = devices.id AND created_at < $cold_event_at
    ORDER BY created_at DESC LIMIT 1) AS last ON true;

-- name: last
-- hot: rows partitions (the newest rows fill the limit)
-- Order.last
SELECT "orders".* FROM "orders" ORDER BY "orders"."id" DESC LIMIT $'1';

-- name: first
-- hot: no (it needs cold rows)
-- Order.first
SELECT "orders".* FROM "orders" ORDER BY "orders"."id" ASC LIMIT $'1';

-- name: newest_of_customer
-- hot: rows partitions (the newest rows fill the limit)
-- customer.orders.order(created_at: :desc).limit(20)
SELECT "orders".* FROM "orders" WHERE "orders"."customer_id" = $customer ORDER BY "orders"."created_at" DESC LIMIT $'20';

-- name: newest_for_update
-- hot: rows partitions (the newest rows fill the limit)
-- send: unnamed
-- Order.lock.order(created_at: :desc).limit(20)
SELECT "orders".* FROM "orders" ORDER BY "orders"."created_at" DESC LIMIT $'20' FOR UPDATE;

-- name: offset_page
-- hot: rows partitions (the newest rows fill the limit)
-- Order.order(created_at: :desc).limit(20).offset(offset)
SELECT "orders".* FROM "orders" ORDER BY "orders"."created_at" DESC LIMIT $'20' OFFSET $offset;

-- name: count_of_customer
-- hot: no (it needs cold rows)
-- send: unnamed
-- customer.orders.count
SELECT COUNT(*) FROM "orders" WHERE "orders"."customer_id" = $customer;

-- name: has_many
-- hot: no (a cold item could refer to a hot order)
-- order.items
SELECT "items".* FROM "items" WHERE "items"."order_id" = $hot_order;

-- name: joins_parent
-- hot: rows (both primary keys find hot rows)
-- Order.joins(:items).find_by(items: {id: hot_item})
SELECT "orders".* FROM "orders" INNER JOIN "items" ON "items"."order_id" = "orders"."id" WHERE "items"."id" = $hot_item LIMIT $'1';

-- name: keyset_find_each
-- hot: no (it needs cold rows)
-- A later batch of Order.find_each
SELECT "orders".* FROM "orders" WHERE "orders"."id" > $cold_order ORDER BY "orders"."id" ASC LIMIT $'1000';

-- name: day_by_city_hot
-- hot: rows partitions (the time excludes the cold tier)
-- Order.where(created_at: hot_order_at...hot_day_later).order(:city, :id).limit(50)
SELECT "orders".* FROM "orders" WHERE "orders"."created_at" >= $hot_order_at AND "orders"."created_at" < $hot_day_later ORDER BY "orders"."city" ASC,
    "orders"."id" ASC LIMIT $'50';

-- name: day_by_city_cold
-- hot: no (it needs cold rows)
-- Order.where(created_at: cold_order_at...cold_day_later).order(:city, :id).limit(50)
SELECT "orders".* FROM "orders" WHERE "orders"."created_at" >= $cold_order_at AND "orders"."created_at" < $cold_day_later ORDER BY "orders"."city"
    ASC, "orders"."id" ASC LIMIT $'50';

-- name: foreign_key_hot
-- hot: rows partitions (the row gets the next id, and the whole primary key finds its hot order)
-- send: unnamed
-- order.items.create!(...)
BEGIN;
INSERT INTO "items" ("created_at", "order_id", "sku", "quantity") VALUES ($hot_order_at, $hot_order, $'sku1', $number) RETURNING "id";
COMMIT;

-- name: foreign_key_cold
-- hot: no (it needs cold rows)
-- send: unnamed
-- order.items.create!(...)
BEGIN;
INSERT INTO "items" ("created_at", "order_id", "sku", "quantity") VALUES ($cold_order_at, $cold_order, $'sku1', $number) RETURNING "id";
COMMIT;

-- name: foreign_key_violated
-- hot: partitions (the foreign key includes the time only there)
-- send: unnamed
-- expect: 23503
-- Item.new(order_id: absent, ...).save!(validate: false)
BEGIN;
INSERT INTO "items" ("created_at", "order_id", "sku", "quantity") VALUES ($now, $absent, $'sku1', $number) RETURNING "id";
COMMIT;

-- name: duplicate_of_cold
-- hot: no (it needs cold rows)
-- send: unnamed
-- expect: 23505
-- Event.create!(id: cold_event, ...)
BEGIN;
INSERT INTO "events" ("id", "created_at", "device_id", "value") VALUES ($cold_event, $cold_event_at, $device, $number) RETURNING "id";
COMMIT;

-- name: increment_counter
-- hot: rows (the primary key finds a hot row)
-- send: unnamed
-- Item.increment_counter(:quantity, hot_item)
UPDATE "items" SET "quantity" = COALESCE("quantity", 0) + $'1' WHERE "items"."id" = $hot_item;

-- name: destroy_hot
-- hot: rows (the primary key finds a hot row)
-- send: unnamed
-- event.destroy
BEGIN;
DELETE FROM "events" WHERE "events"."id" = $spare_hot_event;
COMMIT;

-- name: upsert_all
-- hot: no (it needs cold rows)
-- send: text
-- Event.upsert_all([...])
INSERT INTO "events" ("id","created_at","device_id","value") VALUES ($hot_event, $hot_event_at, $device, $number), ($cold_event, $cold_event_at,
    $device, $number) ON CONFLICT ("id"[, created_at]) DO UPDATE SET
    "created_at"=excluded."created_at","device_id"=excluded."device_id","value"=excluded."value" RETURNING "id";

-- name: queue_skip_locked
-- hot: no (a cold row could come first)
-- send: unnamed
-- rival: SELECT id FROM jobs WHERE state = 'ready' AND created_at >= '2024-10-01 UTC' ORDER BY priority, id LIMIT 3 FOR UPDATE
-- Job.transaction { Job.where(id: Job.ready.order(:priority, :id).limit(1).lock("FOR UPDATE SKIP LOCKED").ids).delete_all }
BEGIN;
SELECT "jobs"."id" FROM "jobs" WHERE "jobs"."state" = $'ready' ORDER BY "jobs"."priority" ASC, "jobs"."id" ASC LIMIT $'1' FOR UPDATE SKIP LOCKED;
DELETE FROM "jobs" WHERE "jobs"."id" = $found;
COMMIT;

-- name: batched_delete_cascade
-- hot: no (it needs cold rows)
-- send: unnamed
-- Order.where(created_at: ...expiry).order(:id).limit(batch).delete_all
DELETE FROM "orders" WHERE "orders"."id" IN (SELECT "orders"."id" FROM "orders" WHERE "orders"."created_at" < $expiry ORDER BY "orders"."id" ASC LIMIT
    $batch);

-- name: batched_delete_in_batches
-- hot: no (it needs cold rows)
-- send: unnamed
-- The first batch of Event.where(created_at: ...expiry).in_batches(of: batch).delete_all
SELECT "events"."id" FROM "events" WHERE "events"."created_at" < $expiry ORDER BY "events"."id" ASC LIMIT $batch;
DELETE FROM "events" WHERE "events"."created_at" < $expiry AND "events"."id" IN ($found);
