"""A till that records sales. No result depends on its state, so only the edit can differ."""

import asyncio
import linecache
import sys
from collections.abc import Callable
from contextvars import ContextVar
from dataclasses import dataclass, field
from functools import cache
from types import ModuleType
from typing import NamedTuple
from zlib import crc32


class Edit(NamedTuple):
    line: str
    item: str
    """Selling it reveals the edit."""


EDITS = {
    "harmless": Edit("prices = dict(prices)", "soup"),  # it fails with both releases
    "fixes": Edit('prices["soup"] = 7', "soup"),
    "rejects": Edit('if item == "cake": raise CommandError("sold out")', "cake"),
    "crashes": Edit('del prices["cake"]', "cake"),
    "reprices": Edit('prices["cake"] = 6', "cake"),
}

ORDINARY_ITEM = "tea"

EARLIER_RELEASES = ("first", "second", "third")
"""They come before `old`, and differ from it only in form."""


@dataclass
class Environment:
    """What the commands of one process read besides their arguments, and what they have run."""

    has_changed: Callable
    """Whether the date, or a file on this host, is no longer what it was."""

    surcharge: int = 0
    prices: dict = field(default_factory=dict)
    """The price of each sale that it has run, or None after a failure."""

    times: dict = field(default_factory=dict)
    """When it has run each sale."""

    writes: list = field(default_factory=list)
    """When it has run any command."""


ENVIRONMENT = ContextVar("ENVIRONMENT")


def begin_command():
    environment = ENVIRONMENT.get()
    environment.writes.append(asyncio.get_running_loop().time())
    return environment


def begin_sale(number):
    environment = begin_command()
    environment.times[number] = environment.writes[-1]
    environment.prices[number] = None
    return environment


IN_MEMORY = """
class Till(TypedStateMachine):
    runs_on_every_node = True
    version = {version}
    sold: dict[int, int]
    ballast: list[bytes]

    def keep(self, data):
        self.ballast.append(data)

    def record(self, number, cents):
        self.sold[number] = self.sold.get(number, 0) + cents

    @query
    def sales(self) -> dict[int, int]:
        return self.sold
"""

IN_SQLITE = """
class Till(SQLiteStateMachine):
    query_seconds = 600
    migrations = [
        "create table sold(number, cents); create table ballast(data)",
        "create table notes(text)",
    ][:{version}]

    def keep(self, data):
        self.db.execute("insert into ballast values (?)", [data])

    def record(self, number, cents):
        self.db.execute("insert into sold values (?, ?)", [number, cents])

    @query
    def sales(self) -> dict[int, int]:
        return dict(self.db.execute("select number, sum(cents) from sold group by 1").fetchall())
"""

SOURCE = """
from operations.deploys.app import begin_command, begin_sale
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import CommandError, TypedStateMachine, command, query
{storage}
    @command
    def sell(self, number: int, item: str) -> int:
        environment = begin_sale(number)
        prices = dict(tea=3 + environment.surcharge, cake=5)
        {outside}
        {change}
        self.record(number, prices[item])
        environment.prices[number] = prices[item]
        return number

    @command
    def grow(self, parts: int) -> None:
        for _ in range(parts):
            self.keep(bytes(100_000))

    @command
    def ignore(self, data: bytes) -> None:
        begin_command()
"""


def _under(condition, line):
    return f"if {condition}:\n{'':12}{line}"


def source_of(plan, release):
    """The release `edited` has the edit in place, and `next` has it in a new version.

    If the plan changes no code, each release has the edit, but skips it until the outside changes.
    """
    line = EDITS[plan.edit].line
    changes = {name: f"prices.update({name}=0)" for name in EARLIER_RELEASES}
    changes["old"] = ""
    changes["edited"] = line if plan.changes_code else ""
    changes["next"] = _under("self.active_version >= 2", line)
    outside = "" if plan.changes_code else _under("environment.has_changed()", line)
    storage = IN_SQLITE if plan.state == "sqlite" else IN_MEMORY
    version = 2 if release == "next" else 1
    return SOURCE.format(
        storage=storage.format(version=version), outside=outside, change=changes[release]
    )


def till_of(plan, release):
    return _compiled(source_of(plan, release))


@cache
def _compiled(source):
    module = ModuleType(f"till_{crc32(source.encode()):x}")
    module.__file__ = f"/{module.__name__}.py"
    linecache.cache[module.__file__] = (len(source), None, source.splitlines(True), module.__file__)
    sys.modules[module.__name__] = module
    exec(compile(source, module.__file__, "exec"), vars(module))  # noqa: S102 - our own template
    return module.Till
