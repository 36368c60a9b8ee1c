"""A typical Django application: django_app.py HOST PORT DATABASE USER. It needs the tiered table `public.events`."""

import sys
from datetime import timedelta
from decimal import Decimal

import django
from django.conf import settings

HOST, PORT, DATABASE, USER = sys.argv[1:5]
ACCESS = {"ENGINE": "django.db.backends.postgresql", "HOST": HOST, "PORT": PORT, "NAME": DATABASE, "USER": USER}
settings.configure(DATABASES={"default": ACCESS}, INSTALLED_APPS=["shop"], USE_TZ=True, DEFAULT_AUTO_FIELD="django.db.models.BigAutoField")
django.setup()

from django.core.management import call_command  # noqa: E402
from django.db import connection, transaction  # noqa: E402
from django.db.models import Avg, Count, F, Q, Sum  # noqa: E402
from django.utils import timezone  # noqa: E402
from shop.models import Event, Hit, Visit  # noqa: E402

# A relation with cold rows is a view, of which PostgreSQL knows no primary key to group by.
connection.features.allows_group_by_selected_pks = False


def decoupled() -> None:
    call_command("migrate", verbosity=0)
    for i in range(5):
        visit = Visit.objects.create(page=f"/{i}", price=Decimal(i) / 4, info={"n": i})
        assert visit.pk
    Visit.objects.bulk_create([Visit(page=f"/{i}", price=i, info={"n": i}) for i in range(5, 20)])
    Hit.objects.bulk_create([Hit(visit=visit, address="10.0.0.1") for visit in Visit.objects.filter(info__n__lt=10)])
    assert Visit.objects.aggregate(n=Count("id"), paid=Sum("price"), seconds=Avg("seconds")) == {"n": 20, "paid": Decimal("182.50"), "seconds": 3}
    assert Hit.objects.filter(visit__page="/7").select_related("visit").get().visit.price == 7
    assert list(Visit.objects.annotate(hits=Count("hit")).filter(hits=0).order_by("price").values_list("page", flat=True)[:2]) == ["/10", "/11"]
    assert Visit.objects.filter(Q(price__gte=15) | Q(page__startswith="/1")).update(seconds=F("seconds") + 1) == 11
    try:
        with transaction.atomic():
            Visit.objects.create(page="/kept")
            try:
                with transaction.atomic():
                    Visit.objects.create(page="/undone")
                    raise KeyError
            except KeyError:
                Visit.objects.filter(page="/kept").update(page="/outer")
            assert Visit.objects.filter(page__in=["/outer", "/undone"]).count() == 1
            raise ValueError
    except ValueError:
        assert Visit.objects.count() == 20
    assert Visit.objects.get(page="/3").delete()[0] == 2
    assert Visit.objects.count() + Hit.objects.count() == 28
    with connection.schema_editor() as change:
        change.delete_model(Hit)
        change.delete_model(Visit)
    with connection.cursor() as cursor:
        assert not [table for table in connection.introspection.get_table_list(cursor) if table.name.startswith("shop")]


def tiered() -> None:
    now = timezone.now()
    count = Event.objects.count()
    Event.objects.bulk_create([Event(id=8001, ts=now - timedelta(days=100), v="old"), Event(id=8002, ts=now, v="new")])
    old = Event.objects.get(id=8001)
    old.v = "older"
    old.save()
    assert list(Event.objects.filter(id__gt=8000).order_by("ts").values_list("v", flat=True)) == ["older", "new"]
    assert Event.objects.filter(id__gt=8000).delete()[0] == 2
    assert Event.objects.count() == count


if __name__ == "__main__":
    decoupled()
    tiered()
