"""The invariants that the simulator checks, read from `claims.md`, and their results in a run."""

import re
from collections.abc import Callable
from importlib.resources import files

from paxos.proof.rules.own_code import text_of_error
from paxos.proof.scenario import invariants
from paxos.proof.scenario.invariants import DURABLE_FIRST, IN_ORDER, WITHIN_THE_WINDOW, Invariant
from paxos.proof.scenario.trace import Broke


def _read(chapter: str) -> list[Invariant]:
    """Parse one chapter of `claims.md`."""
    entry = r"### (.+)\n\n- Always: (.+)\n- Source: (.+)\n- Sometimes: (.+)"
    return [Invariant(*found) for found in re.findall(entry, chapter.replace("\n  ", " "))]


_TEXT = (files("paxos.proof.sim") / "claims.md").read_text(encoding="utf-8")
_, _BOTH, _DECISION, _LOG = map(_read, _TEXT.split("\n## "))

OF_ONE_DECISION = (*invariants.INVARIANTS, *_BOTH, invariants.NO_CONFLICT, *_DECISION)
OF_A_LOG = (*_BOTH, DURABLE_FIRST, WITHIN_THE_WINDOW, IN_ORDER, *_LOG)


class Verdicts:
    """Collects the invariants that one run has exercised, and those that it has violated."""

    def __init__(self, listen: Callable[[Broke], object] = lambda broke: None) -> None:
        """Start with no results. `listen` is called with each violation as it is reported."""
        self.broken: list[Broke] = []
        """The violations, in order."""

        self.reached: set[str] = set()
        """The IDs of the invariants whose coverage condition ("sometimes") was met."""

        self._listen = listen

    def reach(self, claim: str) -> None:
        """Record that the invariant with this ID was exercised."""
        self.reached.add(claim)

    def report(self, claim: str, sentence: str) -> None:
        """Report a violation of the invariant with this ID."""
        self.broken.append(Broke(claim, sentence))
        self._listen(self.broken[-1])


def surprise(error: Exception) -> Broke:
    """Describe an unexpected exception as a violation."""
    return Broke("no-surprise", text_of_error(error))
