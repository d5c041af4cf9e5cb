"""Releases of one class, as edits of its source, on nodes with real directories."""

import sys
from itertools import count
from types import ModuleType

from boundary.kit import Nodes
from paxos.objects import with_objects
from paxos.runtime._try_deploy.trial import try_deploy

SOURCE = """
from dataclasses import dataclass
from enum import Enum
from typing import Annotated, ClassVar, Final, Literal, NamedTuple, NotRequired, TypedDict
from msgspec import Meta
from paxos.state_machine import Outbox, StoredAs, Timers, TypedStateMachine, command, query

class Status(Enum):
    OPEN = "open"

class Point(NamedTuple):
    x: int
    y: int

class Address(TypedDict):
    city: str
    floor: NotRequired[int]

@dataclass(frozen=True)
class Seat:
    row: int

@dataclass
class Order:
    item: str
    cost: int
    tags: list[str]
    status: Status
    size: Literal["S", "M"]
    code: Annotated[str, Meta(max_length=3)]
    at: Point
    to: Address
    note: str = ""

class Shop(TypedStateMachine):
    orders: dict[int, Order]
    seats: set[Seat]
    sold: int = 0
    limit: Final[int] = 10
    stock: Final[dict[str, int]] = {"tea": 9}
    lapsed: list[str]
    timers: Timers
    mail: Outbox[str]

    @command
    def write(self) -> None:
        self.orders[len(self.orders)] = Order(
            item="tea",
            cost=3,
            tags=["hot"],
            status=Status.OPEN,
            size="S",
            code="abc",
            at=Point(1, 2),
            to={"city": "Oslo", "floor": 1},
        )
        self.seats.add(Seat(1))
        self.sold += 1
        self.stock["tea"] -= 1
        self.timers.set("unpaid", 30, Shop.lapse.call(seat="unpaid"))
        self.timers.set("paid", 30, Shop.lapse.call(seat="paid"))
        self.mail.put("thanks")

    @command
    def pay(self) -> None:
        self.timers.cancel("paid")

    @command
    def lapse(self, seat: str) -> None:
        self.lapsed.append(seat)

    @query
    def read(self) -> list[str]:
        assert len(list(self.orders.values())) == self.sold
        assert all(list(self.seats))
        return self.lapsed
"""

_numbers = count()


def release(*edits, source=SOURCE):
    """Return the class `Shop`, after replacing each first text with the second."""
    for old, new in edits:
        assert old in source, old
        source = source.replace(old, new)
    module = ModuleType(f"shop_{next(_numbers)}")
    sys.modules[module.__name__] = module
    exec(source, vars(module))  # noqa: S102 - the source is a constant of this file
    return module.Shop


def nodes_in(root, names="A"):
    lines = [f'nodes.{name}.address = "127.0.0.1:{port}"' for port, name in enumerate(names, 7001)]
    (root / "cluster.toml").write_text("\n".join(['cluster = "shop"', 'mode = "log"', *lines]))
    return Nodes(root)


def trial_of(nodes, machine):
    return try_deploy(nodes.root / "A", with_objects(machine))
