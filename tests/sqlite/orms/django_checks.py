"""Tests of Django's own features. `test_django.py` runs them."""

import asyncio
import json
import sqlite3
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from uuid import uuid4

import pytest
from django.apps import apps
from django.core.exceptions import SynchronousOnlyOperation
from django.core.management import call_command
from django.core.signals import request_finished
from django.db import IntegrityError, connection, connections, transaction
from django.db.models import F, StdDev, Sum
from django.db.models.functions import MD5, Lower, Now, Random, TruncMonth
from django.test.utils import CaptureQueriesContext, modify_settings, override_settings

from paxos.errors import MisuseError
from paxos.state_machine import CommandError, Outbox, command
from paxos.testing import LocalCluster
from sqlite.orms.on_django import Line, Order, Shop
from sqlite.orms.scripted import scripted

NOON = datetime(2030, 1, 5, 12, tzinfo=UTC)


@pytest.fixture
def shop():
    return scripted(Shop)


def test_fields_keep_their_types(shop):
    values = {"placed": NOON, "total": Decimal("9.90"), "is_paid": True, "notes": {"a": [1]}}
    shop.write(lambda: Order.objects.create(**values))
    assert shop.read(lambda: Order.objects.values(*values).get(notes__a__0=1)) == values


def test_a_raw_cursor_applies_the_converters(shop):
    def select():
        with connection.cursor() as cursor:
            cursor.execute("select placed, is_paid, MD5(%s) from shop_order", [""])
            return cursor.fetchone()[:2]

    shop.write(lambda: Order.objects.create(placed=NOON))
    assert shop.read(select) == (NOON.replace(tzinfo=None), False)


def test_the_functions_of_django_work_in_writes_and_reads(shop):
    def change():
        order = Order.objects.create(placed=NOON, total=Decimal("1.10"))
        Order.objects.create(placed=NOON, total=Decimal("3.10"))
        Line.objects.create(order=order, serial="CUP")
        Order.objects.update(placed=F("placed") + timedelta(days=31), total=F("total") * 2)
        Line.objects.filter(serial__iregex="^c").update(serial=MD5(Lower("serial")))

    def report():
        months = Order.objects.values(month=TruncMonth("placed__date"))
        return [tuple(row.values()) for row in months.annotate(Sum("total"), StdDev("total"))]

    shop.write(change)
    assert list(shop.serials()) == ["f3f58ee455ae41da2ad5de06bf55e8de"]
    assert shop.read(report) == [(date(2030, 2, 1), Decimal("8.4"), Decimal(2))]


def test_all_nodes_store_the_same_time_and_random_numbers():
    class Dice(Shop):
        @command
        def roll(self) -> str:
            Order.objects.create()
            Order.objects.update(total=Random() * 1000, placed=Now())
            return read(self)

    def read(_):
        return str(Order.objects.values_list().get())

    with LocalCluster(Dice) as cluster:
        row = cluster.call(Dice.roll.call())
        assert [cluster.program(node).read_local(Dice, read) for node in "ABC"] == 3 * [row]


def test_bulk_writes_return_ids_and_deletes_cascade(shop):
    def fill():
        order = Order.objects.create()
        lines = Line.objects.bulk_create(Line(order=order, serial=str(n)) for n in range(1200))
        for line in lines[:3]:
            line.serial += "!"
        Line.objects.bulk_update(lines[:3], ["serial"])
        return [line.id for line in lines]

    assert shop.write(fill) == list(range(1, 1201))
    assert shop.read(Line.objects.filter(serial__endswith="!").count) == 3
    assert shop.write(Order.objects.all().delete)[0] == 1201


def test_a_child_may_be_written_before_its_parent(shop):
    def write():
        order = uuid4()
        with transaction.atomic():
            Line.objects.create(order_id=order, serial="cup")
            Order.objects.create(id=order)

    shop.write(write)
    assert list(shop.serials()) == ["cup"]


def test_a_missing_parent_fails_the_command(shop):
    with pytest.raises((IntegrityError, sqlite3.IntegrityError), match="FOREIGN KEY"):
        shop.write(lambda: Line.objects.create(order_id=uuid4(), serial="cup"))
    assert shop.serials() == {}


def test_a_failed_atomic_block_keeps_the_writes_before_it(shop):
    def write():
        Order.objects.create()
        with transaction.atomic():
            Order.objects.create()
            transaction.set_rollback(True)
        connection.close()

    shop.write(write)
    assert shop.read(Order.objects.count) == 1


def test_a_failed_atomic_block_takes_its_jobs_and_the_writes_of_self_db():
    class Shipping(Shop):
        jobs: Outbox[str]

    def write():
        for serial in ["cup", "cup", "pot"]:
            with suppress(IntegrityError), transaction.atomic():
                shop.jobs.put(serial)
                shop.db.execute("insert into t values (?)", [serial])
                shop.place([serial])
        return [serial for (serial,) in shop.db.execute("select * from t")]

    shop = scripted(Shipping)
    shop.write(lambda: shop.db.execute("create table t(serial)"))
    assert shop.write(write) == shop.jobs.recorded() == ["cup", "pot"]


def test_loaddata_takes_a_child_before_its_parent(shop, tmp_path):
    order = uuid4().hex
    line = {"model": "shop.line", "pk": 1, "fields": {"order": order, "serial": "cup"}}
    fixture = tmp_path / "rows.json"
    fixture.write_text(json.dumps([line, {"model": "shop.order", "pk": order, "fields": {}}]))
    shop.write(lambda: call_command("loaddata", fixture, verbosity=0))
    assert shop.serials() == {"cup": order}


def test_turning_the_checks_of_foreign_keys_off_is_refused(shop):
    with pytest.raises(MisuseError, match="@migration"):
        shop.write(connection.disable_constraint_checking)


@pytest.fixture
def cached(shop):
    """The managers of content types and of sites."""
    tables = """
        create table django_content_type(id integer primary key, app_label, model);
        create table django_site(id integer primary key, domain, name);
        insert into django_site values (1, 'example.com', 'first')
    """
    shop.write(lambda: shop.db.executescript(tables))
    more = ["django.contrib.contenttypes", "django.contrib.sites"]
    with modify_settings(INSTALLED_APPS={"append": more}), override_settings(SITE_ID=1):
        yield (
            apps.get_model("contenttypes.ContentType").objects,
            apps.get_model("sites.Site").objects,
        )


@pytest.mark.parametrize("is_in_one_call", [False, True])
def test_no_cached_row_outlives_its_undoing(shop, cached, is_in_one_call):
    types, sites = cached

    def fail():
        sites.update(name="undone")
        sites.get_current()
        types.get_for_model(Order)
        raise KeyError

    def look():
        if is_in_one_call:
            with suppress(KeyError), transaction.atomic():
                fail()
        ids = [types.get_for_model(model).id for model in [Line, Order]]
        return ids, sites.get_current().name

    if not is_in_one_call:
        with pytest.raises(KeyError):
            shop.write(fail)
    assert shop.write(look) == ([1, 2], "first")


def test_a_query_may_use_atomic_blocks(shop):
    count = transaction.atomic(transaction.atomic(Order.objects.count))
    assert shop.read(count) == 0


@pytest.mark.parametrize("wrap", [transaction.atomic, lambda function: function])
def test_on_commit_is_refused(shop, wrap):
    fired = []
    connection.close()
    with pytest.raises(MisuseError, match="Outbox"):
        shop.write(wrap(lambda: transaction.on_commit(lambda: fired.append(1))))
    assert fired == []


def test_on_commit_still_works_on_another_database(shop):
    fired = []
    shop.write(lambda: transaction.on_commit(lambda: fired.append(1), using="other"))
    connections["other"].connection.close()
    del connections["other"]
    assert fired == [1]


@pytest.mark.parametrize(
    "begin", [lambda: transaction.atomic().__enter__(), lambda: transaction.set_autocommit(False)]
)
def test_a_transaction_that_is_left_open_does_not_reach_the_next_command(shop, begin):
    def fail():
        begin()
        shop.place(["cup", "cup"])

    with pytest.raises(IntegrityError):
        shop.write(fail)
    assert shop.write(lambda: (transaction.get_autocommit(), Order.objects.count())) == (True, 0)


def test_the_end_of_a_request_may_close_the_connection(shop):
    shop.place(["cup"])
    request_finished.send(None)
    assert list(shop.serials()) == ["cup"]


def test_queries_can_be_logged(shop):
    def write():
        with CaptureQueriesContext(connection) as log:
            shop.place(["cup"])
        return " ".join(query["sql"] for query in log.captured_queries)

    assert "'cup'" in shop.write(write)


def test_django_still_refuses_the_event_loop_outside_of_a_call(shop):
    async def main():
        shop.place(["cup"])
        connections["other"].cursor()

    with pytest.raises(SynchronousOnlyOperation):
        asyncio.run(main())


def test_the_caller_gets_does_not_exist():
    class Strict(Shop):
        @command
        def remove(self, serial: str) -> None:
            Line.objects.get(serial=serial).delete()

    with LocalCluster(Strict) as cluster, pytest.raises(Line.DoesNotExist) as caught:
        cluster.call(Strict.remove.call("cup"))
    assert isinstance(caught.value, CommandError)
