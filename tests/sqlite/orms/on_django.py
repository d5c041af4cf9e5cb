"""The shop that `test_orms.py` expects, on Django. Importing it configures Django."""

from uuid import uuid4

import django
from django.apps import AppConfig
from django.conf import settings
from django.db import IntegrityError, connections, models, transaction
from django.db.models.functions import Now

from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import command, query

settings.configure(
    DATABASES={
        "default": {"ENGINE": "paxos.sqlite.django"},
        "other": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"},
    },
    INSTALLED_APPS=[AppConfig("shop", django)],  # any package can stand in for the app
    TIME_ZONE="UTC",
)
django.setup()


class Order(models.Model):
    id = models.UUIDField(primary_key=True, default=uuid4)
    placed = models.DateTimeField(db_default=Now())
    total = models.DecimalField(max_digits=8, decimal_places=2, default=0)
    is_paid = models.BooleanField(default=False)
    notes = models.JSONField(default=dict)

    class Meta:
        app_label = "shop"


class Line(models.Model):
    order = models.ForeignKey(Order, models.CASCADE)
    serial = models.TextField(unique=True)

    class Meta:
        app_label = "shop"


Duplicate = IntegrityError
Missing = Line.DoesNotExist


def generate_script():
    wrapper = connections.create_connection("other")
    with wrapper.schema_editor(collect_sql=True, atomic=False) as editor:
        editor.create_model(Order)
        editor.create_model(Line)
    wrapper.connection.close()
    return "\n".join(editor.collected_sql)


def read_serials():
    return {line.serial: line.order_id.hex for line in Line.objects.filter(serial__regex=".")}


class Shop(SQLiteStateMachine):
    migrations = (generate_script(),)

    @command
    def place(self, serials: list[str]) -> str:
        order = Order.objects.create()
        for serial in serials:
            with transaction.atomic():
                Line.objects.create(order=order, serial=serial)
        return order.id.hex

    @command
    @transaction.atomic
    def place_new(self, serials: list[str]) -> str:
        order = Order.objects.create()
        for serial in serials:
            try:
                with transaction.atomic():
                    Line.objects.create(order=order, serial=f"box of {serial}")
                    Line.objects.create(order=order, serial=serial)
            except Duplicate:
                pass
        return order.id.hex

    @query
    def order_of(self, serial: str) -> str:
        return Line.objects.get(serial=serial).order_id.hex

    @query
    def serials(self) -> dict[str, str]:
        return read_serials()
