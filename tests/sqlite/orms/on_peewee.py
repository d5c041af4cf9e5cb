"""The shop that `test_orms.py` expects, on peewee."""

from uuid import uuid4

import peewee

from paxos.sqlite import SQLiteStateMachine, connect
from paxos.state_machine import command, query

orm = peewee.SqliteDatabase(
    "unused", factory=connect, pragmas={"journal_mode": "wal", "foreign_keys": 1}
)


class Order(orm.Model):
    id = peewee.UUIDField(primary_key=True, default=uuid4)


class Line(orm.Model):
    order = peewee.ForeignKeyField(Order)
    serial = peewee.TextField(unique=True)


Duplicate = peewee.IntegrityError
Missing = Line.DoesNotExist


def read_serials():
    with orm.atomic():
        return {line.serial: line.order_id.hex for line in Line.select()}


class Shop(SQLiteStateMachine):
    migrations = (
        """create table "order"(id text primary key);
        create table line(id integer primary key, order_id references "order", serial unique)""",
    )

    @command
    def place(self, serials: list[str]) -> str:
        order = Order.create()
        for serial in serials:
            with orm.atomic():
                Line.create(order=order, serial=serial)
        return order.id.hex

    @command
    def place_new(self, serials: list[str]) -> str:
        with orm.atomic():
            order = Order.create()
            for serial in serials:
                try:
                    with orm.atomic():
                        Line.create(order=order, serial=f"box of {serial}")
                        Line.create(order=order, serial=serial)
                except Duplicate:
                    pass
        return order.id.hex

    @query
    def order_of(self, serial: str) -> str:
        return Line.get(serial=serial).order_id.hex

    @query
    def serials(self) -> dict[str, str]:
        return read_serials()
