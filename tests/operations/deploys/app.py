"""A till that records sales. No result depends on its state, so only the edit can differ."""

import linecache
import sys
from functools import cache
from types import ModuleType
from typing import NamedTuple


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

IN_MEMORY = """
class Till(TypedStateMachine):
    version = {version}
    sold: dict[int, int]

    def record(self, number, cents):
        self.sold[number] = self.sold.get(number, 0) + cents

    @query
    def sales(self) -> dict[int, int]:
        return self.sold
"""

IN_SQLITE = """
class Till(SQLiteStateMachine):
    query_seconds = 600
    migrations = ["create table sold(number, cents)", "create table notes(text)"][:{version}]

    def record(self, number, cents):
        self.db.execute("insert into sold values (?, ?)", [number, cents])

    @query
    def sales(self) -> dict[int, int]:
        return dict(self.db.execute("select number, sum(cents) from sold group by 1").fetchall())
"""

SOURCE = """
from paxos.sqlite import SQLiteStateMachine
from paxos.state_machine import CommandError, TypedStateMachine, command, query
{storage}
    @command
    def sell(self, number: int, item: str) -> int:
        prices = dict(tea=3, cake=5)
        {change}
        self.record(number, prices[item])
        return number
"""


def source_of(state, edit, release):
    """The release `edited` has the edit in place, and `next` has it in a new version."""
    line = EDITS[edit].line
    changes = {"old": "", "edited": line, "next": f"if self.active_version >= 2:\n{'':12}{line}"}
    storage = IN_SQLITE if state == "sqlite" else IN_MEMORY
    version = 2 if release == "next" else 1
    return SOURCE.format(storage=storage.format(version=version), change=changes[release])


@cache
def till_of(state, edit, release):
    source = source_of(state, edit, release)
    module = ModuleType(f"till_{state}_{edit}_{release}")
    module.__file__ = f"/{module.__name__}.py"
    linecache.cache[module.__file__] = (len(source), None, source.splitlines(True), module.__file__)
    sys.modules[module.__name__] = module
    exec(compile(source, module.__file__, "exec"), vars(module))  # noqa: S102 - our own template
    return module.Till
