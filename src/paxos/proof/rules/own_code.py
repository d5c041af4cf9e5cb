"""Loads user classes in place of the library's, and formats the errors that they raise.

    name = adopt("my.py:MyAcceptor", OF_A_DECISION)
    cluster = ClusterModel(("A", "B", "C"), breaks=name)

This lets you run your own acceptor, from any file, in every tool of `paxos.proof`.
"""

import re
from difflib import get_close_matches
from pathlib import Path
from traceback import TracebackException
from typing import TypeAlias

from paxos._own_files import imported
from paxos.errors import MisuseError
from paxos.heartbeat import HeartbeatNode, Heartbeats, Timing
from paxos.log.log import Log
from paxos.log.proposer import LogProposer
from paxos.node import Acceptor, Learner, Node, Proposer
from paxos.proof.rules.breakage import Breakage
from paxos.proof.rules.mutants import LOG_MUTANTS, MUTANTS
from paxos.quorum import Quorums

Parts: TypeAlias = tuple[type[object], ...]
"""Library classes that a user's class may replace."""

OF_A_DECISION: Parts = (Acceptor, Proposer, Learner, Node, Quorums)
WITH_HEARTBEATS: Parts = (*OF_A_DECISION, Timing, Heartbeats, HeartbeatNode)
OF_A_LOG: Parts = (Acceptor, Proposer, Learner, Log, LogProposer)
PARTS: dict[str | None, Parts] = {
    "node": OF_A_DECISION,
    "roles": OF_A_DECISION,
    "heartbeat": WITH_HEARTBEATS,
    "log": OF_A_LOG,
}
"""The replaceable classes for each kind of node."""

ADOPTED_FROM: dict[str, str] = {}
"""The argument of `adopt`, by the name that it returned."""


def adopt(named: str, parts: Parts = (*WITH_HEARTBEATS, Log, LogProposer)) -> str:
    """Import user classes, and register them like the mutant of a rule.

    Args:
        named: `my.py:MyAcceptor` for one class, or `my.py` for all suitable classes in the file.
        parts: The library classes that may be replaced.

    Returns:
        The name to pass as `breaks=` to a cluster.

    Raises:
        MisuseError: The file cannot be imported, or no class derives from one of `parts`.
    """
    parsed = re.fullmatch(r"(.+\.py)(?::(\w+))?", named)
    if parsed is None:
        raise MisuseError(f"{named!r} does not name a class: write it as my.py:MyAcceptor")
    file, class_name = parsed.groups()  # the class name is None if it was omitted
    module = imported(Path(file))
    all_classes = [cls for cls in vars(module).values() if isinstance(cls, type)]
    defined_here = [cls for cls in all_classes if cls.__module__ == module.__name__]
    selected = [cls for cls in defined_here if class_name in (None, cls.__name__)]
    if not selected:
        raise MisuseError(f"{file} defines no class {class_name or ''}".rstrip())
    replacements = tuple(cls for cls in selected if issubclass(cls, parts))
    if not replacements:
        library_classes = ", ".join(cls.__name__ for cls in parts)
        raise MisuseError(
            f"{selected[0].__name__} replaces no library class. Derive it from one of "
            f"{library_classes}, as in `class MyAcceptor(Acceptor):`. "
            "To write Paxos from scratch, see `paxos grade --help`"
        )
    for cls in replacements:
        _check_overrides(cls)
    name = "+".join(cls.__name__ for cls in replacements)
    # Single-decree clusters and logs have separate registries. A class may belong in both.
    registries = ((MUTANTS, WITH_HEARTBEATS), (LOG_MUTANTS, OF_A_LOG))
    for registry, replaceable in registries:
        if any(issubclass(cls, replaceable) for cls in replacements):
            registry[name] = Breakage(replacements)
    ADOPTED_FROM[name] = named
    return name


def _check_overrides(own: type[object]) -> None:
    """Raise `MisuseError` for a method whose name looks like a misspelled override.

    Such a method would never be called, so a search would find no bug in it.
    """
    at = next(place for place, cls in enumerate(own.__mro__) if cls.__module__.startswith("paxos."))
    replaced = own.__mro__[at]
    methods = {name for cls in own.__mro__[:at] for name, it in vars(cls).items() if callable(it)}
    ours = {name for name in dir(replaced) if not name.startswith("_")} - methods
    for name in sorted(methods - {*dir(replaced)}):
        for meant in get_close_matches(name, ours, n=1, cutoff=0.85):
            raise MisuseError(
                f"{own.__name__} has a method {name}, which {replaced.__name__} does not define, "
                f"so nothing would call it. Did you mean {meant}?"
            )


def with_own_code(scenario: str, named: str) -> str:
    """Return the scenario with its cluster changed to run the user's classes. See `adopt`."""
    name = adopt(named)

    def renamed(opening: re.Match[str]) -> str:
        return f"{re.sub(r' breaks=[^ ]+', '', opening[0]).rstrip()} breaks={name}"

    return re.sub(r"^cluster .*", renamed, scenario, count=1, flags=re.MULTILINE)


def place_in(named: str, error: BaseException) -> str:
    """Return the last line of the user's file in a traceback, or an empty string.

    `named` is the argument of `adopt`. The line shows users where their code was when they
    interrupted an infinite loop.
    """
    file = re.sub(r"(?<=\.py):\w+$", "", named)
    steps = TracebackException.from_exception(error).stack
    own = [step for step in steps if step.filename == str(Path(file).resolve())]
    return "".join(f" at {file}:{step.lineno}: `{step.line}`" for step in own[-1:])
