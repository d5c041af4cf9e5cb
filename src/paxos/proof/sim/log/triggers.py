"""Faults that wait for an event. Few faults at random times hit the brief moments that matter."""

import enum
from dataclasses import dataclass

from paxos.proof.sim.faults import Fault


class Moment(enum.Enum):
    """An event at a node."""

    PREPARE = enum.auto()
    PROMISE = enum.auto()
    ELECTED = enum.auto()
    PROPOSAL = enum.auto()
    VOTE = enum.auto()
    READ_ROUND = enum.auto()
    CONFIRMATION = enum.auto()
    HANDOVER = enum.auto()
    CHANGE_PROPOSED = enum.auto()
    CHANGE_LEARNED = enum.auto()
    SNAPSHOT = enum.auto()
    INSTALL = enum.auto()
    RESTART = enum.auto()


class Disruption(enum.Enum):
    """What happens to a node. `fault` is the kind of fault that this counts as, if any."""

    ISOLATE = "it is cut off", Fault.PARTITION
    SPLIT = "it reaches only one other node", Fault.PARTITION
    MUTE = "its messages are lost", Fault.ONE_WAY
    DEAFEN = "the messages to it are lost", Fault.ONE_WAY
    HOLD_SENT = "its messages wait for a later election", Fault.LATE
    HOLD_RECEIVED = "the messages to it wait for a later election", Fault.LATE
    KILL = "it is killed", Fault.KILL
    POWER_CUT = "it loses power", Fault.TEAR
    BLACKOUT = "all nodes lose power", Fault.POWER
    PAUSE = "it is paused", Fault.PAUSE
    HANG = "its disk hangs", Fault.HANG
    TRANSFER = "the leader hands over", None
    CHANGE = "the members change", None

    def __init__(self, _: str, fault: Fault | None) -> None:
        self.fault = fault


@dataclass(frozen=True, slots=True)
class Trigger:
    """A disruption that follows the first `moment` after time `at`. Times are in seconds."""

    at: float
    moment: Moment
    disruption: Disruption
    delay: float
    lasts: float
    at_leader: bool
    """Whether it hits the leader, instead of the node that had the event."""

    def __str__(self) -> str:
        victim = "the leader" if self.at_leader else "that node"
        when = f"{self.delay} s after the first {self.moment.name} from {self.at} s on"
        return f"{when}: {self.disruption.name} {victim} for {self.lasts} s"
