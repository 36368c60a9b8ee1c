-- Not recorded: these were written in Prisma's forms. Counts, lateral joins, nested creates, upserts and deletes follow the snapshots in
-- query-compiler/query-compiler/tests of prisma/prisma-engines, pages and cursors follow the logs in Prisma's bug reports, and the rest
-- are by analogy. Prisma also qualifies each table with its schema. Its Rust engine prepares every statement.
-- tests/bench/workload/statements.py describes the format.
-- send: prepared

-- name: find_unique_hot
-- hot: rows (the primary key finds a hot row)
-- order.findUnique({where: {id: hot_order}})
SELECT "orders"."id", "orders"."created_at", "orders"."customer_id", "orders"."status", "orders"."total", "orders"."city", "orders"."details" FROM
    "orders" WHERE ("orders"."id" = $hot_order AND 1=1) LIMIT $'1' OFFSET $'0';

-- name: find_unique_cold
-- hot: no (it needs cold rows)
-- order.findUnique({where: {id: cold_order}})
SELECT "orders"."id", "orders"."created_at", "orders"."customer_id", "orders"."status", "orders"."total", "orders"."city", "orders"."details" FROM
    "orders" WHERE ("orders"."id" = $cold_order AND 1=1) LIMIT $'1' OFFSET $'0';

-- name: find_many_cold
-- hot: no (it needs cold rows)
-- order.findMany({where: {id: {in: cold_orders}}})
SELECT "orders"."id", "orders"."created_at", "orders"."customer_id", "orders"."status", "orders"."total", "orders"."city", "orders"."details" FROM
    "orders" WHERE "orders"."id" IN ($cold_orders) OFFSET $'0';

-- name: newest
-- hot: rows partitions (the newest rows fill the limit)
-- order.findMany({orderBy: {createdAt: "desc"}, take: 20})
SELECT "orders"."id", "orders"."created_at", "orders"."customer_id", "orders"."status", "orders"."total", "orders"."city", "orders"."details" FROM
    "orders" WHERE 1=1 ORDER BY "orders"."created_at" DESC LIMIT $'20' OFFSET $'0';

-- name: newest_of_device
-- hot: rows partitions (the newest rows fill the limit)
-- event.findMany({where: {deviceId: device}, orderBy: {createdAt: "desc"}, take: 20})
SELECT "events"."id", "events"."created_at", "events"."device_id", "events"."value" FROM "events" WHERE "events"."device_id" = $device ORDER BY
    "events"."created_at" DESC LIMIT $'20' OFFSET $'0';

-- name: older_of_device
-- hot: no (it needs cold rows)
-- The same with createdAt: {lt: cold_event_at}
SELECT "events"."id", "events"."created_at", "events"."device_id", "events"."value" FROM "events" WHERE ("events"."device_id" = $device AND
    "events"."created_at" < $cold_event_at) ORDER BY "events"."created_at" DESC LIMIT $'20' OFFSET $'0';

-- name: keyset_cursor
-- hot: rows (the primary key finds the cursor, and the newest rows fill the limit)
-- order.findMany({cursor: {id: hot_order}, orderBy: {id: "desc"}, skip: 1, take: 20})
SELECT "orders"."id", "orders"."created_at", "orders"."customer_id", "orders"."status", "orders"."total", "orders"."city", "orders"."details" FROM
    "orders", (SELECT "orders"."id" AS "Order_id_0" FROM "orders" WHERE ("orders"."id") = ($hot_order)) AS "order_cmp" WHERE "orders"."id" <=
    "order_cmp"."Order_id_0" ORDER BY "orders"."id" DESC LIMIT $'20' OFFSET $'1';

-- name: count_last_week
-- hot: rows partitions (the time excludes the cold tier)
-- order.count({where: {createdAt: {gte: last_week}}})
SELECT COUNT(*) FROM (SELECT "orders"."id" FROM "orders" WHERE "orders"."created_at" >= $last_week OFFSET $'0') AS "sub";

-- name: group_by_city
-- hot: no (it needs cold rows)
-- order.groupBy({by: ["city"], _sum: {total: true}, orderBy: {city: "asc"}})
SELECT SUM("orders"."total"), "orders"."city" FROM "orders" WHERE 1=1 GROUP BY "orders"."city" ORDER BY "orders"."city" ASC OFFSET $'0';

-- name: lateral_include
-- hot: rows partitions (the newest rows fill the limit)
-- customer.findMany({relationLoadStrategy: "join", where: {id: customer}, select: {id: true, orders: {orderBy: {createdAt: "desc"}, take: 5, ...}}})
SELECT "t0"."id", "Customer_orders"."__prisma_data__" AS "orders" FROM "customers" AS "t0" LEFT JOIN LATERAL (SELECT
    COALESCE(JSONB_AGG("__prisma_data__"), '[]') AS "__prisma_data__" FROM (SELECT "t3"."__prisma_data__" FROM (SELECT JSONB_BUILD_OBJECT('id',
    "t2"."id", 'city', "t2"."city") AS "__prisma_data__", "t2"."created_at" FROM (SELECT "t1".* FROM "orders" AS "t1" WHERE "t0"."id" =
    "t1"."customer_id") AS "t2") AS "t3" ORDER BY "t3"."created_at" DESC LIMIT $'5') AS "t4") AS "Customer_orders" ON true WHERE "t0"."id" =
    $customer;

-- name: create
-- hot: rows partitions (new rows get the next ids)
-- event.create({data: {...}})
INSERT INTO "events" ("created_at","device_id","value") VALUES ($now,$device,$number) RETURNING "events"."id", "events"."created_at",
    "events"."device_id", "events"."value";

-- name: create_nested
-- hot: rows (new rows get the next ids, and the primary key finds the order)
-- order.create({data: {..., items: {create: [...]}}})
BEGIN;
INSERT INTO "orders" ("created_at","customer_id","status","total","city") VALUES ($now,$customer,$'pending',$amount,$'Łódź') RETURNING "orders"."id";
INSERT INTO "items" ("created_at","order_id","sku","quantity") VALUES ($now,$found,$'sku1',$'1'), ($now,$found,$'sku2',$number);
SELECT "orders"."id", "orders"."created_at", "orders"."customer_id", "orders"."status", "orders"."total", "orders"."city", "orders"."details" FROM
    "orders" WHERE "orders"."id" = $found LIMIT $'1' OFFSET $'0';
COMMIT;

-- name: update_hot
-- hot: rows (the primary key finds a hot row)
-- order.update({where: {id: hot_order}, data: {total: amount}})
UPDATE "orders" SET "total" = $amount WHERE ("orders"."id" = $hot_order AND 1=1) RETURNING "orders"."id", "orders"."created_at",
    "orders"."customer_id", "orders"."status", "orders"."total", "orders"."city", "orders"."details";

-- name: update_many_recent
-- hot: rows partitions (the time excludes the cold tier)
-- order.updateMany({where: {customerId: customer, createdAt: {gte: last_week}}, data: {total: amount}})
UPDATE "orders" SET "total" = $amount WHERE ("orders"."customer_id" = $customer AND "orders"."created_at" >= $last_week);

-- name: upsert_hot
-- hot: rows partitions (the whole primary key finds a hot row)
-- event.upsert({where: {id: hot_event}, create: {...}, update: {value: number}})
INSERT INTO "events" ("id","created_at","device_id","value") VALUES ($hot_event,$hot_event_at,$device,$number) ON CONFLICT ("id"[, created_at]) DO
    UPDATE SET "value" = $number WHERE ("events"."id" = $hot_event AND 1=1) RETURNING "events"."id", "events"."created_at", "events"."device_id",
    "events"."value";

-- name: delete_cascade
-- hot: no (a cold item could refer to a hot order)
-- order.delete({where: {id: spare_hot_order}})
DELETE FROM "orders" WHERE ("orders"."id" = $spare_hot_order AND 1=1) RETURNING "orders"."id", "orders"."created_at", "orders"."customer_id",
    "orders"."status", "orders"."total", "orders"."city", "orders"."details";
