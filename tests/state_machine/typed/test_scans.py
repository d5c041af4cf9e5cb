"""A query saves the records that it reads unless it promises to change none."""

from dataclasses import dataclass
from functools import cached_property
from typing import TypedDict

import pytest

from paxos.state_machine import CommandError, TypedStateMachine, command, query
from paxos.state_machine._classic.shapes import TrackedStruct

READ_ONLY = query(read_only=True)


@dataclass
class Order:
    total: int
    tags: list[str]

    def cancel(self):
        self.total = 0

    @cached_property
    def label(self):
        return str(self.total)


class Note(TypedDict):
    text: str


def total_of(order):
    return order.total


class Shop(TypedStateMachine):
    runs_on_every_node = True
    orders: dict[int, Order]
    history: list[Order]
    notes: list[Note]

    def __init__(self):
        self.orders[1] = Order(5, [])
        self.history.append(Order(5, []))
        self.notes.append({"text": "old"})

    @command
    def fail(self) -> None:
        self.orders[1].cancel()
        raise ValueError


def shop_with(read, mark=query):
    class Scanned(Shop):
        @mark
        def scan(self) -> None:
            read(self)

    return Scanned(), Scanned.scan.call().payload


@pytest.mark.parametrize(
    ("read", "mark", "saves"),
    [
        (lambda shop: sum(map(total_of, shop.orders.values())), query, True),
        (lambda shop: [*shop.orders.items(), shop.orders[1], shop.orders.get(1)], READ_ONLY, False),
        (lambda shop: [*shop.history, *reversed(shop.history), shop.history[:1]], READ_ONLY, False),
    ],
)
def test_only_a_read_only_query_saves_no_records(monkeypatch, read, mark, saves):
    shop, scan = shop_with(read, mark)
    saved = []
    monkeypatch.setattr(TrackedStruct, "visit", lambda _, record, *_place: saved.append(record))
    shop.query(scan)
    assert bool(saved) == saves


@pytest.mark.parametrize(
    "change",
    [
        lambda shop: shop.orders[1].cancel(),
        lambda shop: [*map(Order.cancel, shop.history)],
        lambda shop: setattr(shop.orders[1], "total", 0),
        lambda shop: vars(shop.orders[1]).clear(),
        lambda shop: shop.orders[1].__dict__.clear(),
        lambda shop: shop.orders[1].__init__(0, []),
        lambda shop: shop.orders[1].label,
        lambda shop: shop.orders.pop(1).tags.append("new"),
        lambda shop: shop.orders.setdefault(2, Order(0, [])),
        lambda shop: shop.notes[0].update(text="new"),
    ],
)
def test_the_changes_of_a_query_are_undone(change):
    shop, scan = shop_with(change)
    shop.query(scan)
    assert [*shop.snapshot()] == [*Shop().snapshot()]
    assert vars(shop.orders[1]) == {"total": 5, "tags": []}


def test_a_command_is_undone_after_a_read_only_query_has_failed():
    def reject(_shop):
        raise CommandError

    shop, scan = shop_with(reject, query(read_only=True))
    with pytest.raises(CommandError):
        shop.query(scan)
    with pytest.raises(ValueError, match="in command fail"):
        shop.apply(Shop.fail.call().payload)
    assert shop.orders[1].total == 5
