"""The base class of a workload that programs run on shared objects, with its checker.

To add one, derive from `Activity`, and list the class in `sharing.ACTIVITIES`.
"""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple

from paxos.objects.machine import Objects
from paxos.proof.scenario.invariants import Invariant
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.timeline import Timeline
from paxos.state_machine.sessions import Outcome

if TYPE_CHECKING:
    from paxos.proof.sim.log.programs import Program


class AppliedCall(NamedTuple):
    """A command of the objects that the log has applied. Repetitions are left out."""

    name: str
    arguments: list[Any]
    outcome: Outcome


class Activity:
    """A workload and its checker. Half of the runs with objects have it."""

    claim: ClassVar[Invariant]
    """The invariant that is broken if `unmet` never returns None."""

    def __init__(self, time: Timeline, verdicts: Verdicts, rng: Random) -> None:
        self.time, self.verdicts, self.rng = time, verdicts, rng

    def act(self, program: Program) -> None:
        """Take a turn in a program that is not paused, about ten times a second."""

    def applied(self, calls: list[AppliedCall], objects: Objects) -> None:
        """Check the next slot, and the objects after it. Each slot comes once, in order."""

    def unmet(self, program: Program, objects: Objects) -> str | None:
        """After the last fault, return what is still wrong. `program` can reach the cluster."""


def entries_of(objects: Objects, name: str) -> dict[bytes, bytes]:
    """Return a copy of the entries of an object, which need not exist."""
    return dict(objects.objects[name].entries) if name in objects.objects else {}
