"""Nodes store the interface of their class, so a later release must describe it in the same way."""

from dataclasses import dataclass
from datetime import datetime
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Annotated, Literal, NamedTuple

from msgspec import Meta, Struct, json

from paxos.state_machine import Outbox, Since, Timers, TypedStateMachine, command
from paxos.state_machine._fingerprints.interface import Interface, interface_of

FIXTURE = Path(__file__).parent / "fixtures" / "interface-1.json"


class Size(Enum):
    SMALL = "s"


class Point(NamedTuple):
    x: float


@dataclass
class Price:
    amount: Decimal


class Item(Struct, tag=True):
    price: Price | None
    note: Annotated[str, Since(2)] = ""


class Store(TypedStateMachine):
    runs_on_every_node = True
    version = 2
    items: dict[tuple[int, bytes], list[Item]]
    timers: Timers
    mail: Outbox[Point]

    @command
    def put(
        self, size: Size, count: Annotated[int, Meta(ge=1)], at: datetime, how: Literal[1]
    ) -> None: ...


def test_an_interface_keeps_its_paths_and_checksums():
    assert interface_of(Store()) == json.decode(FIXTURE.read_bytes(), type=Interface)
