"""Fingerprints of the code of commands, which show whether a deploy has edited one.

A fingerprint covers the source of a command, and of the user's functions, methods and constants
that it names, directly or not. Bytecode would change with Python, and the value of a constant may
change with the host. An edit can be missed, such as one behind `getattr` or in another package.
"""

from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import lru_cache
from typing import Final, NamedTuple, TypeAlias
from zlib import crc32

from msgspec import msgpack

from paxos.state_machine._calls.composite import Composite, own_machine
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._classes.mode import why_not_classic
from paxos.state_machine._fingerprints.definitions import Definitions
from paxos.state_machine._inspection.logged_calls import commands_of
from paxos.state_machine._source.user_code import UserCode

Fingerprints: TypeAlias = dict[str, int]

ANY_COMMAND: Final = ""
"""The name under which a class with its own `apply` has its only fingerprint."""


class _Analysis(NamedTuple):
    fingerprints: Fingerprints
    has_skipped_library: bool


def fingerprints_of(machine: StateMachine, recorded: Sequence[Fingerprints] = ()) -> Fingerprints:
    """Return the fingerprint of each command of the user's class whose source is available.

    `recorded` has the node's earlier fingerprints, oldest first. Those of 0.9.0 also cover the
    libraries outside `site-packages`. A command keeps such a fingerprint for as long as it matches.
    A machine without objects never reaches version 8, so 0.9.0 must always recognize its code.
    """
    names = _names_of(machine)
    cls: type = type(own_machine(machine))
    has_objects = isinstance(machine, Composite)
    analysis = _analyze(cls, names, finds_libraries=True)
    is_as_recorded = not recorded or recorded[-1] == analysis.fingerprints
    if not analysis.has_skipped_library or (has_objects and is_as_recorded):
        return dict(analysis.fingerprints)
    with_libraries = _analyze(cls, names, finds_libraries=False).fingerprints
    fingerprints = dict(analysis.fingerprints if has_objects else with_libraries)
    for earlier in recorded:
        for candidates in with_libraries, analysis.fingerprints:
            fingerprints.update(earlier.items() & candidates.items())
    return dict(sorted(fingerprints.items()))


def read_code(machine: StateMachine) -> None:
    """Read now what `fingerprints_of` may need later, when a deploy has replaced the files."""
    fingerprints_of(own_machine(machine))  # without objects, this covers the libraries too


def code_id_of(machine: StateMachine) -> int:
    """Return a number that is equal in two processes with the same commands and version."""
    own = own_machine(machine)
    cls: type = type(own)
    fingerprints = _analyze(cls, _names_of(own), finds_libraries=True).fingerprints
    return crc32(msgpack.encode([own.version, checksum_of(fingerprints)]))


def queries_id_of(machine: StateMachine) -> int:
    """Return a number that is equal in two processes with the same queries."""
    cls: type = type(own_machine(machine))
    names = [method.name for method in getattr(cls, "_queries", ())]
    names.append("query")  # a class may have its own
    return checksum_of(_analyze(cls, tuple(names), finds_libraries=True).fingerprints)


def changed_commands(old: Mapping[str, int], new: Mapping[str, int]) -> set[str]:
    """Return the commands that were edited. One that lacks a fingerprint counts as unchanged."""
    return {name for name in old.keys() & new.keys() if old[name] != new[name]}


def checksum_of(fingerprints: Fingerprints) -> int:
    """Return a number by which a peer recognizes the same commands."""
    return crc32(msgpack.encode(sorted(fingerprints.items())))


def _names_of(machine: StateMachine) -> tuple[str, ...]:
    cls = type(own_machine(machine))
    methods = getattr(cls, "_commands", ()) if why_not_classic(cls) else commands_of(machine)
    return tuple(method.name for method in methods) or (ANY_COMMAND,)


@lru_cache(maxsize=64)  # also because a deploy may replace the files of a running process
def _analyze(cls: type, names: tuple[str, ...], *, finds_libraries: bool) -> _Analysis:
    code = UserCode(cls, finds_libraries=finds_libraries)
    definitions = Definitions(cls, code)
    fingerprints: Fingerprints = {}
    for name in names:
        with suppress(RecursionError, ValueError):  # an extremely long expression or number
            if texts := definitions.reached_from(name or "apply"):
                fingerprints[name] = crc32("\n".join(sorted(texts)).encode())
    return _Analysis(fingerprints, code.has_skipped_library)
