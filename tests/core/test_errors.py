"""Every error of the library survives the ways on which Python hands errors on."""

from __future__ import annotations

import copy
import importlib
import pkgutil
from collections.abc import Iterator

import pytest

import paxos
from paxos import PaxosError


def kinds(family: type[PaxosError]) -> Iterator[type[PaxosError]]:
    yield family
    for kind in family.__subclasses__():
        yield from kinds(kind)


for module in pkgutil.walk_packages(paxos.__path__, "paxos."):
    if not module.name.endswith("__main__"):
        importlib.import_module(module.name)

ERRORS = [kind for kind in kinds(PaxosError) if kind.__module__.startswith("paxos.")]


@pytest.mark.parametrize("kind", ERRORS)
def test_an_error_survives_copying(kind) -> None:
    error = kind.__new__(kind, "the text", 7)
    error.args = "the text", 7
    error.path = "store"
    arrived = copy.copy(error)  # this asks the error for the same as pickle does
    assert (type(arrived), arrived.args, vars(arrived)) == (kind, error.args, {"path": "store"})
