"""The inputs of a log node, and the events that it reports to its application.

`LogMachine.receive` takes these inputs, as well as envelopes and ticks. `LogMachine.ready` returns
these events, as well as those of `paxos.messages`.
"""

from collections.abc import Hashable, Iterator
from typing import Any, TypeAlias

from paxos.immutable import Immutable
from paxos.log.entries import C, Configuration, Configurations, Entry
from paxos.log.messages import LogMessage
from paxos.machine import PersistBegan, PersistEnded, PersistFailed, SetLinkLag, Tick
from paxos.messages import (
    Envelope,
    EnvelopeRefused,
    LeaderChanged,
    LeadershipAcquired,
    LeadershipLost,
    Proposal,
    Stopped,
)


class Append[C: Hashable](Immutable):
    """Input: append these commands to the log, in this order. Only a leader accepts them."""

    commands: tuple[C, ...]


class ChangeMembers(Immutable):
    """Input for a leader: replace the members, `window` slots after the change is chosen."""

    configuration: Configuration


class Read(Immutable):
    """Input: find out which slots a linearizable read must reflect.

    `ReadReady` reports the result. Once all slots below it are applied, the state contains
    everything that was acknowledged before this input.

    Never reuse a number on a node, even after a restart: a late reply to the earlier read would
    confirm a stale state. Count from a random number, such as `secrets.randbits(62)`.
    """

    number: int
    """The ID of this read."""


class Transfer(Immutable):
    """Input: transfer the leadership to this member."""

    node_id: str


class Installed(Immutable):
    """Input: a snapshot that holds all slots below `chosen_below` is on disk."""

    chosen_below: int
    configurations: Configurations
    """The members that decide in slot `chosen_below` and later."""


LogInput: TypeAlias = (
    Envelope[LogMessage[C]]
    | Append[C]
    | ChangeMembers
    | Read
    | Transfer
    | Installed
    | Tick
    | SetLinkLag
    | PersistBegan
    | PersistEnded
    | PersistFailed
)


class EntryChosen[C: Hashable](Immutable):
    """The entry of this slot is chosen, and so are all earlier ones: apply it.

    Slots are reported in order, once per process. The first is the slot after the last chosen one
    on disk.
    """

    slot: int
    proposal: Proposal[Entry[C]]

    def __str__(self) -> str:
        return f"knows slot {self.slot}: {self.proposal.value}, under {self.proposal.id}"


class CommandsRefused[C: Hashable](Immutable):
    """These commands were not proposed and never will be. The caller may try another node."""

    commands: tuple[C, ...]
    reason: str

    def __str__(self) -> str:
        return f"refuses {len(self.commands)} commands: {self.reason}"


class ChangeRefused(Immutable):
    """This change was not proposed and never will be."""

    configuration: Configuration
    reason: str

    def __str__(self) -> str:
        return f"refuses to change the members: {self.reason}"


class MembersChanged(Immutable):
    """A change is chosen: these members decide from this slot on."""

    configuration: Configuration
    slot: int

    def __str__(self) -> str:
        names = ", ".join(member.node_id for member in self.configuration.members)
        return f"knows that {names} decide from slot {self.slot} on"


class Removed(Immutable):
    """This node is no longer a member, and may be shut down permanently.

    All slots in which it had a vote are chosen, and enough of the current members have recorded
    that on disk.
    """

    def __str__(self) -> str:
        return "is no longer a member, and no longer needed"


class ReadReady(Immutable):
    """Apply all slots below `slot`, then serve the read identified by `number`.

    If the leader changes before you reach that slot, retry the read with a new number. An idle
    leader may never reach it.
    """

    number: int
    slot: int

    def __str__(self) -> str:
        return f"may answer read {self.number} once all below slot {self.slot} is applied"


class ReadFailed(Immutable):
    """No leader confirmed this read. The caller may retry it, on this node or another."""

    number: int
    reason: str

    def __str__(self) -> str:
        return f"cannot answer read {self.number}: {self.reason}"


class EntriesWanted(Immutable):
    """Another node needs the entries from this slot on, and they must be read from disk."""

    recipient: str
    slot: int

    def __str__(self) -> str:
        return f"is asked by {self.recipient} for what is chosen from slot {self.slot} on"


LogEvent: TypeAlias = (
    EntryChosen[C]
    | CommandsRefused[C]
    | ChangeRefused
    | MembersChanged
    | Removed
    | ReadReady
    | ReadFailed
    | EntriesWanted
    | LeadershipAcquired
    | LeadershipLost
    | LeaderChanged
    | EnvelopeRefused
    | Stopped
)


class LogStep[S, C: Hashable](Immutable):
    """The result of one input: the log's next state, its messages and its events.

    It is `paxos.machine.Step` with the messages and events of a log, and like that, it can be
    unpacked.
    """

    node: S
    messages: tuple[Envelope[LogMessage[C]], ...] = ()
    events: tuple[LogEvent[C], ...] = ()

    def __iter__(self) -> Iterator[Any]:
        return iter((self.node, self.messages, self.events))
