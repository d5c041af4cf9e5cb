"""Builds the releases of the application from `shop.template`.

A release is a set of tags: the features of a seed, and the edits that have been deployed. A line
that ends with `#: a !b` exists, with its indented block, if the release has the tag a but not b. So
each release is ordinary source code, and an edit changes it as a programmer would.
"""

import asyncio
import linecache
import re
import sys
import time
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import datetime
from functools import cache
from math import inf
from pathlib import Path
from types import ModuleType
from typing import NamedTuple
from uuid import UUID

TEMPLATE = Path(__file__).with_name("shop.template").read_text()
TAGS = frozenset(re.findall(r"\w+", " ".join(re.findall(r"#:(.*)", TEMPLATE))))
MODULE = "swarm_shop"


@dataclass
class Environment:
    """What the application sees of its process."""

    surcharge: int = 0
    """A local setting that a command reads. It is 0 unless the host is misconfigured."""

    first_runs: dict = field(default_factory=dict)
    """The time of the first `record_run` for each kind and number. All processes share it."""

    orders_run: set = field(default_factory=set)
    is_broken: bool = False
    """Whether orders raise `MachineError` in this process."""


ENVIRONMENT = ContextVar("ENVIRONMENT")
BREAK = ContextVar("BREAK")


def surcharge(number):
    """Each order calls this first, which shows the checks what a process has really run."""
    environment = ENVIRONMENT.get(Environment())
    environment.orders_run.add(number)
    return environment.surcharge


def is_broken():
    return ENVIRONMENT.get(Environment()).is_broken


def record_run(kind, number):
    if environment := ENVIRONMENT.get(None):
        environment.first_runs.setdefault((kind, number), asyncio.get_running_loop().time())


class Setting(NamedTuple):
    """Sets the timer of a key, or cancels it."""

    number: int
    key: int
    delay: float | None


class Confirmation(NamedTuple):
    """The result of `Shop.buy`. No second run of that command would return the same one."""

    key: UUID
    number: int
    position: int
    cents: int
    at: datetime
    coupon: str


def run_statements(database, statements):
    """Return the rows of each statement, or the kind of its error."""
    results = []
    for statement in statements:
        try:
            results.append(str(database.execute(statement).fetchall()))
        except Exception as error:  # noqa: BLE001 - a careless application
            results.append(type(error).__name__)
    return results


def pause():
    """A command calls this between two statements. On a slow host, its node goes on meanwhile."""
    if take_break := BREAK.get(None):
        take_break()


def compute(seconds):
    """A slow query calls this. Its action replaces it, to spend virtual time instead."""
    time.sleep(seconds)


def holds(condition, tags):
    """Whether these tags satisfy a condition, such as "a !b"."""
    return all((word.lstrip("!") in tags) != word.startswith("!") for word in condition.split())


def source_of(release):
    lines = []
    omitted_indent = inf
    for line in TEMPLATE.splitlines():
        code, _, condition = line.partition("#:")
        indent = len(code) - len(code.lstrip())
        if not code or indent > omitted_indent:
            continue
        if holds(condition, release):
            omitted_indent = inf
            lines.append(code.rstrip() + "\n")
        else:
            omitted_indent = indent
    return "".join(lines)


def shop_of(release, *, older=None):
    """Return the class of a release. As in a real deploy, all releases have one module name."""
    sys.modules[MODULE] = _module_of(TAGS & release, older)
    return sys.modules[MODULE].Shop


@cache
def _module_of(release, older):
    source = source_of(release)
    if older is not None:
        source = older.with_own_imports(source)
        release |= {older.package}  # for the name of its file
    module = ModuleType(MODULE)
    module.__file__ = f"/{'-'.join(sorted(release))}/{MODULE}.py"
    linecache.cache[module.__file__] = (len(source), None, source.splitlines(True), module.__file__)
    sys.modules[MODULE] = module
    exec(compile(source, module.__file__, "exec"), vars(module))  # noqa: S102 - our own template
    return module
