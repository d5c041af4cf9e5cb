"""The state machines that every release runs. They use only names that all of them have."""

import heapq
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from typing import Annotated

from msgspec import Meta, Struct

from paxos.objects import with_objects
from paxos.state_machine import CommandError, Since, TypedStateMachine, command, query

Objects = type(with_objects()().objects)
"""Each release has this class in another private module."""


class Job(Struct, order=True):
    due: int
    tags: list[int] = []


@dataclass
class Account:
    balance: int = 0

    def __post_init__(self):
        if self.balance == -1:
            raise ValueError("overdrawn")


VALUES = {
    "small": lambda: 1,
    "large": lambda: 7,
    "negative": lambda: -1,
    "whole float": lambda: 2.0,
    "fraction": lambda: 2.5,
    "bool": lambda: True,
    "huge": lambda: 1 << 70,
    "text": lambda: "3",
    "bytes": lambda: b"3",
    "none": lambda: None,
    "list": lambda: [2, 1],
    "tuple": lambda: (2, 1),
    "dict": lambda: {"due": 3},
    "record": lambda: Job(4),
    "time": lambda: datetime(2020, 1, 1, tzinfo=timezone(timedelta(hours=2))),
}
"""Commands create these themselves, because an argument would be checked before they run."""

WRITES = {
    "int": lambda state, value: setattr(state, "count", value),
    "float": lambda state, value: setattr(state, "ratio", value),
    "union": lambda state, value: setattr(state, "either", value),
    "undeclared": lambda state, value: setattr(state, "undeclared", value),
    "added": lambda state, value: state.active_version > 1 and setattr(state, "added", value),
    "field": lambda state, value: setattr(state.account, "balance", value),
    "key": lambda state, value: state.prices.setdefault(value, 1),
    "value": lambda state, value: state.prices.update({len(state.prices): value}),
    "remove": lambda state, value: state.prices.pop(value),
    "bounded": lambda state, value: state.few.append(value),
    "slice": lambda state, value: state.few.__setitem__(slice(2), value),
    "record": lambda state, value: state.jobs.update(a=value),
    "nested": lambda state, value: state.jobs.setdefault("a", Job(0)).tags.insert(0, value),
    "alias": lambda state, _: state.jobs.update(b=state.jobs.get("a")),
    "clear": lambda state, _: state.jobs.clear(),
}

ENDINGS = {"return": None, "refuse": CommandError, "fail": KeyError}
HEAPS = ("pairs", "floats", "records", "nested", "long")


class Sloppy(TypedStateMachine):
    """Writes any value to any place, whatever its annotation, and may then fail."""

    version = 2

    count: int = 0
    ratio: float = 0.0
    either: int | datetime | list[float] | None = None
    account: Account = Account()
    prices: dict[int, float]
    few: Annotated[list[int], Meta(max_length=3)]
    jobs: dict[str, Job]
    pairs: list[tuple[int, str]]
    floats: list[float]
    records: list[Job]
    holder: Job = Job(0)
    long: list[int]
    drained: list[str]
    added: Annotated[int, Since(2)] = 0

    @command
    def write(self, writes: list[tuple[str, str]], ending: str) -> str:
        for place, value in writes:
            WRITES[place](self, VALUES[value]())
        return self._end(ending)

    @command
    def answer(self, value: str) -> int:
        self.count = 5
        return VALUES[value]()

    @command
    def push(self, heap: str, value: str, ending: str) -> str:
        item = VALUES[value]()
        if heap == "long" and not self.long:
            self.long.extend([9] * 1100)
        heapq.heappush(
            self._heap(heap), {"pairs": (item, ""), "records": Job(item)}.get(heap, item)
        )
        return self._end(ending)

    @command
    def drain(self, heap: str) -> str:
        items = self._heap(heap)
        first = [heapq.heappop(items) for _ in range(min(3, len(items)))]
        items.clear()
        self.drained.append(repr(first))
        return repr(first)

    @query
    def state(self) -> list[str]:
        return [f"{name} = {getattr(self, name)!r}" for name in Sloppy.__annotations__]

    def _heap(self, name):
        return self.holder.tags if name == "nested" else getattr(self, name)

    def _end(self, ending):
        if ENDINGS[ending]:
            raise ENDINGS[ending]("no")
        return repr((self.count, self.ratio, self.either, [*self.prices.items()], [*self.few]))


class Schedule(TypedStateMachine):
    """Pushes a float for an int, which only releases before 0.6.0 accept."""

    runs_on_every_node = True  # the recovery needs a log that is still replayed
    due: list[tuple[int, str]]
    done: list[str]

    @command
    def add(self, job: str, milliseconds: int) -> None:
        heapq.heappush(self.due, (milliseconds / 1000, job))

    @command
    def run(self) -> None:
        while self.due:
            self.done.append(heapq.heappop(self.due)[1])

    @query
    def finished(self) -> list[str]:
        return self.done


class Cramped(Objects):
    """Reaches every limit within a few commands."""

    max_changes = 8
    max_change_bytes = 20
    max_removed = 2
    max_returned = 2
    max_lapsed = 2
    max_lapsed_bytes = 1


MACHINES = {
    "objects": Objects,
    "cramped": Cramped,
    "typed": Sloppy,
    "combined": with_objects(Sloppy),
}
