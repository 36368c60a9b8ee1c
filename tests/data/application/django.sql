-- Recorded from Django 5.2 with psycopg 3, by running the call above each statement on the heap tables. The values were then replaced
-- with their names, and the driver's BEGIN and COMMIT were added. By default, Django binds values in the client and prepares nothing.
-- tests/bench/workload/statements.py describes the format.
-- send: text

-- name: get_hot
-- hot: rows (the primary key finds a hot row)
-- Order.objects.get(pk=hot_order)
SELECT "orders"."id", "orders"."created_at", "orders"."customer_id", "orders"."status", "orders"."total", "orders"."city", "orders"."details" FROM
    "orders" WHERE "orders"."id" = $hot_order LIMIT 21;

-- name: get_cold
-- hot: no (it needs cold rows)
-- Order.objects.get(pk=cold_order)
SELECT "orders"."id", "orders"."created_at", "orders"."customer_id", "orders"."status", "orders"."total", "orders"."city", "orders"."details" FROM
    "orders" WHERE "orders"."id" = $cold_order LIMIT 21;

-- name: exists_absent
-- hot: no (a cold row could match)
-- expect: nothing
-- Order.objects.filter(pk=absent).exists()
SELECT 1 AS "a" FROM "orders" WHERE "orders"."id" = $absent LIMIT 1;

-- name: latest
-- hot: rows partitions (the newest rows fill the limit)
-- Order.objects.latest("created_at")
SELECT "orders"."id", "orders"."created_at", "orders"."customer_id", "orders"."status", "orders"."total", "orders"."city", "orders"."details" FROM
    "orders" ORDER BY "orders"."created_at" DESC LIMIT 1;

-- name: admin_page
-- hot: rows partitions (the newest rows fill the limit)
-- list(Order.objects.select_related("customer").order_by("-pk")[:100])
SELECT "orders"."id", "orders"."created_at", "orders"."customer_id", "orders"."status", "orders"."total", "orders"."city", "orders"."details",
    "customers"."id", "customers"."name" FROM "orders" INNER JOIN "customers" ON ("orders"."customer_id" = "customers"."id") ORDER BY "orders"."id"
    DESC LIMIT 100;

-- name: paginator_count
-- hot: no (it needs cold rows)
-- Order.objects.count()
SELECT COUNT(*) AS "__count" FROM "orders";

-- name: offset_page
-- hot: rows partitions (the newest rows fill the limit)
-- list(Order.objects.order_by("-created_at", "-pk")[offset:offset + 20])
SELECT "orders"."id", "orders"."created_at", "orders"."customer_id", "orders"."status", "orders"."total", "orders"."city", "orders"."details" FROM
    "orders" ORDER BY "orders"."created_at" DESC, "orders"."id" DESC LIMIT 20 OFFSET $offset;

-- name: offset_deep_page
-- hot: no (it needs cold rows)
-- list(Order.objects.order_by("-created_at", "-pk")[deep_offset:deep_offset + 20])
SELECT "orders"."id", "orders"."created_at", "orders"."customer_id", "orders"."status", "orders"."total", "orders"."city", "orders"."details" FROM
    "orders" ORDER BY "orders"."created_at" DESC, "orders"."id" DESC LIMIT 20 OFFSET $deep_offset;

-- name: keyset_hot
-- hot: rows partitions (the newest rows fill the limit)
-- list(Order.objects.filter(Q(created_at__lt=hot_order_at) | Q(created_at=hot_order_at, pk__lt=hot_order)).order_by("-created_at", "-pk")[:20])
SELECT "orders"."id", "orders"."created_at", "orders"."customer_id", "orders"."status", "orders"."total", "orders"."city", "orders"."details" FROM
    "orders" WHERE ("orders"."created_at" < $hot_order_at OR ("orders"."created_at" = $hot_order_at AND "orders"."id" < $hot_order)) ORDER BY
    "orders"."created_at" DESC, "orders"."id" DESC LIMIT 20;

-- name: prefetch_related
-- hot: no (a cold item could refer to a hot order)
-- list(Order.objects.filter(customer=customer).order_by("-created_at").prefetch_related("item_set")[:10])
SELECT "orders"."id", "orders"."created_at", "orders"."customer_id", "orders"."status", "orders"."total", "orders"."city", "orders"."details" FROM
    "orders" WHERE "orders"."customer_id" = $customer ORDER BY "orders"."created_at" DESC LIMIT 10;
SELECT "items"."id", "items"."created_at", "items"."order_id", "items"."sku", "items"."quantity" FROM "items" WHERE "items"."order_id" IN ($found);

-- name: in_bulk_hot
-- hot: rows (the primary key finds a hot row)
-- Order.objects.in_bulk(hot_orders)
SELECT "orders"."id", "orders"."created_at", "orders"."customer_id", "orders"."status", "orders"."total", "orders"."city", "orders"."details" FROM
    "orders" WHERE "orders"."id" IN ($hot_orders);

-- name: search_last_quarter
-- hot: rows partitions (the time excludes the cold tier)
-- list(Order.objects.filter(created_at__gte=last_quarter, city__icontains="berl", details__payment="card").order_by("city", "pk")[:20])
SELECT "orders"."id", "orders"."created_at", "orders"."customer_id", "orders"."status", "orders"."total", "orders"."city", "orders"."details" FROM
    "orders" WHERE (UPPER("orders"."city"::text) LIKE UPPER('%berl%') AND "orders"."created_at" >= $last_quarter AND ("orders"."details" -> 'payment')
    = '"card"'::jsonb) ORDER BY "orders"."city" ASC, "orders"."id" ASC LIMIT 20;

-- name: daily_totals
-- hot: rows partitions (the time excludes the cold tier)
-- list(Order.objects.filter(created_at__gte=last_week).values(day=TruncDate("created_at")).annotate(sum=Sum("total")).order_by("day"))
SELECT ("orders"."created_at" AT TIME ZONE 'UTC')::date AS "day", SUM("orders"."total") AS "sum" FROM "orders" WHERE "orders"."created_at" >=
    $last_week GROUP BY 1 ORDER BY 1 ASC;

-- name: subquery_newest
-- hot: rows partitions (the newest rows fill the limit)
-- list(Customer.objects.annotate(last=Subquery(Order.objects.filter(customer=OuterRef("pk")).order_by("-created_at").values("total")[:1])).order_by("name")[:10])
SELECT "customers"."id", "customers"."name", (SELECT U0."total" AS "total" FROM "orders" U0 WHERE U0."customer_id" = ("customers"."id") ORDER BY
    U0."created_at" DESC LIMIT 1) AS "last" FROM "customers" ORDER BY "customers"."name" ASC LIMIT 10;

-- name: create
-- hot: rows partitions (new rows get the next ids)
-- Order.objects.create(created_at=now, customer_id=customer, status="pending", total=amount, city="Évry")
INSERT INTO "orders" ("created_at", "customer_id", "status", "total", "city", "details") VALUES ($now, $customer, 'pending', $amount, 'Évry', NULL)
    RETURNING "orders"."id";

-- name: update_hot
-- hot: rows (the primary key finds a hot row)
-- Order.objects.filter(pk=hot_order).update(total=F("total") + amount)
UPDATE "orders" SET "total" = ("orders"."total" + $amount) WHERE "orders"."id" = $hot_order;

-- name: update_cold
-- hot: no (it needs cold rows)
-- Order.objects.filter(pk=cold_order).update(total=F("total") + amount)
UPDATE "orders" SET "total" = ("orders"."total" + $amount) WHERE "orders"."id" = $cold_order;

-- name: select_for_update
-- hot: rows (the primary key finds a hot row)
-- with atomic(): order = Order.objects.select_for_update().get(pk=hot_order); order.total = amount; order.save(update_fields=["total"])
BEGIN;
SELECT "orders"."id", "orders"."created_at", "orders"."customer_id", "orders"."status", "orders"."total", "orders"."city", "orders"."details" FROM
    "orders" WHERE "orders"."id" = $hot_order LIMIT 21 FOR UPDATE;
UPDATE "orders" SET "total" = $amount WHERE "orders"."id" = $hot_order;
COMMIT;

-- name: delete_with_items
-- hot: no (it needs cold rows)
-- with atomic(): Order(pk=spare_cold_order).delete()
BEGIN;
DELETE FROM "items" WHERE "items"."order_id" IN ($spare_cold_order);
DELETE FROM "orders" WHERE "orders"."id" IN ($spare_cold_order);
COMMIT;

-- name: queue_skip_locked
-- hot: rows (the time excludes the cold tier, and the primary key then finds a hot row)
-- rival: SELECT id FROM jobs WHERE state = 'ready' AND created_at >= '2024-10-01 UTC' ORDER BY priority, id LIMIT 3 FOR UPDATE
-- with atomic(): job = Job.objects.select_for_update(skip_locked=True).filter(state="ready", created_at__gte=last_quarter).earliest("priority",
--     "pk"); job.state = "running"; job.save(update_fields=["state"])
BEGIN;
SELECT "jobs"."id", "jobs"."created_at", "jobs"."priority", "jobs"."state", "jobs"."attempts" FROM "jobs" WHERE ("jobs"."created_at" >= $last_quarter
    AND "jobs"."state" = 'ready') ORDER BY "jobs"."priority" ASC, "jobs"."id" ASC LIMIT 1 FOR UPDATE SKIP LOCKED;
UPDATE "jobs" SET "state" = 'running' WHERE "jobs"."id" = $found;
COMMIT;
