"""The base class for a workload on shared objects, together with its checker.

To add one, subclass `Activity`, list the class in `sharing.ACTIVITIES`, and describe its invariant
in `claims.py`. The class name seeds its random generator, so renaming it changes existing runs.
"""

from random import Random
from typing import ClassVar

from paxos.objects._machine.machine import Objects
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.log.applied import AppliedCall
from paxos.proof.sim.log.programs import Program
from paxos.proof.sim.timeline import Timeline


class Activity:
    """A workload and its checker. Each activity is enabled in half of the runs with objects."""

    claim: ClassVar[str]
    """The ID of the invariant that is violated if `unmet` never returns None."""

    def __init__(
        self, time: Timeline, verdicts: Verdicts, rng: Random, *, is_short: bool = False
    ) -> None:
        self.time = time
        self.verdicts = verdicts
        self.rng = rng
        self.is_short = is_short
        """Whether the run is short, so that conflicts must be frequent to occur at all."""

        self.set_up()

    def set_up(self) -> None:
        """Create the activity's own attributes."""

    def act(self, program: Program) -> None:
        """Take one step in a client process. Called about ten times a second while it runs."""

    def applied(self, calls: list[AppliedCall], objects: Objects) -> None:
        """Check the calls in a slot, and the resulting objects. Called once per slot, in order."""

    def unmet(self, program: Program, objects: Objects) -> str | None:
        """Describe a liveness goal that is not met yet, or return None.

        Called after the last fault, with a client process that can reach the cluster.
        """


def entries_of(objects: Objects, name: str) -> dict[bytes, bytes]:
    """Return a copy of an object's entries, which is empty if the object does not exist."""
    return dict(objects.objects[name].entries) if name in objects.objects else {}
