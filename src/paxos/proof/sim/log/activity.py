"""The base class for a workload on shared objects, together with its checker.

To add one, subclass `Activity`, list the class in `sharing.ACTIVITIES`, and describe its invariant
in `claims.md`. The class name seeds its random generator, so renaming it changes existing runs.
"""

from __future__ import annotations

from random import Random
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple

from paxos.objects.machine import Objects
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.timeline import Timeline
from paxos.state_machine.sessions import Outcome

if TYPE_CHECKING:
    from paxos.proof.sim.log.programs import Program


class AppliedCall(NamedTuple):
    """A command on shared objects that the log has applied. Retried duplicates are excluded."""

    name: str
    arguments: list[Any]
    outcome: Outcome


class Activity:
    """A workload and its checker. Each activity is enabled in half of the runs with objects."""

    claim: ClassVar[str]
    """The ID of the invariant that is violated if `unmet` never returns None."""

    def __init__(self, time: Timeline, verdicts: Verdicts, rng: Random) -> None:
        self.time, self.verdicts, self.rng = time, verdicts, rng
        self.set_up()

    def set_up(self) -> None:
        """Create the activity's own attributes."""

    def act(self, program: Program) -> None:
        """Act for a client process. Called about ten times a second, unless it is paused."""

    def applied(self, calls: list[AppliedCall], objects: Objects) -> None:
        """Check the next slot, and the objects after it. Called once per slot, in order."""

    def unmet(self, program: Program, objects: Objects) -> str | None:
        """After healing, describe any unmet liveness goal. `program` can reach the cluster."""


def entries_of(objects: Objects, name: str) -> dict[bytes, bytes]:
    """Return a copy of an object's entries, which is empty if the object does not exist."""
    return dict(objects.objects[name].entries) if name in objects.objects else {}
