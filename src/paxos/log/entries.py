"""The entries of a log, the members that decide in each slot, and the limits of a log.

A slot holds one entry: a batch of commands, a membership change, or a no-op. Commands are opaque to
the log.

Each slot has exactly one configuration: its members, and its quorum sizes. A change that is chosen
in slot i takes effect in slot i + window (*Paxos Made Simple*, section 3: "alpha"). A leader
proposes nothing there before slot i is chosen, so it always knows the members.

`Limits` bounds every buffer of a log, and gives the reason for each bound.
"""

from bisect import bisect_right
from collections.abc import Callable, Hashable, Iterable
from dataclasses import dataclass
from functools import lru_cache
from typing import Annotated, Final, Self, TypeAlias, TypeVar

from msgspec import Meta

from paxos.errors import MisuseError
from paxos.immutable import Encodable, Immutable
from paxos.messages import MAX_NAME_LENGTH, Name, Number
from paxos.quorum import Quorums

MAX_COMMANDS: Final = 1 << 14
"""The maximum number of commands in an entry. This many commands of 64 bytes fill one."""

MAX_MEMBERS: Final = 64
"""The maximum number of members. Each additional member slows the cluster down."""

MAX_ADDRESS_LENGTH: Final = 255
"""The maximum length of a member's address, which is that of a host name."""

C = TypeVar("C", bound=Hashable)
"""An application command: an immutable, hashable value that is opaque to the log."""


JOINED_SUFFIX: Final = "-joined"
"""Ends the incarnation of a data directory that was created to join an existing cluster."""


def is_joiner(incarnation: str) -> bool:
    """Whether this data directory was created to join a cluster. It may not be a member yet."""
    return incarnation.endswith(JOINED_SUFFIX)


class Member(Encodable):
    """A voting node, identified by its ID and the incarnation of its data directory.

    A node that has lost its data returns with another incarnation, and counts as another member.
    """

    node_id: Name
    incarnation: Annotated[str, Meta(max_length=MAX_NAME_LENGTH)]
    """Empty for an initial member, whose incarnation the others do not know yet."""

    address: Annotated[str, Meta(max_length=MAX_ADDRESS_LENGTH)] = ""
    """The member's address, which the log only passes on. Changing it is a membership change."""


class Configuration(Encodable):
    """The members that decide in a range of slots, and the quorum size of each phase."""

    members: Annotated[tuple[Member, ...], Meta(min_length=1, max_length=MAX_MEMBERS)]
    """The members, sorted by node ID and without duplicates."""

    phase1: Number = 0
    """How many promises make a quorum; 0 means a majority."""

    phase2: Number = 0
    """How many votes make a quorum; 0 means a majority."""

    def __post_init__(self) -> None:
        _ = self.quorums  # raises `MisuseError` for an impossible configuration

    @property
    def quorums(self) -> Quorums:
        """The quorums of both phases."""
        return _quorums_of(self)

    @classmethod
    def of(cls, members: Iterable[Member]) -> Self:
        """Make a configuration of these members, in any order, with majorities as quorums."""
        return cls(tuple(sorted(members, key=lambda member: member.node_id)))

    def with_members(
        self, members: Iterable[Member], *, phase1: int = 0, phase2: int = 0
    ) -> Configuration:
        """Replace the members, and optionally the quorum sizes.

        Majority quorums remain majorities. Explicit sizes are kept unless you pass new ones. A
        remaining member that is given without an incarnation keeps its known one.

        Raises:
            MisuseError: The number of members changes, and explicit sizes were not updated.
        """
        known_incarnations = {member.node_id: member.incarnation for member in self.members}
        new_members: list[Member] = []
        for member in members:
            incarnation = member.incarnation or known_incarnations.get(member.node_id, "")
            new_members.append(Member(member.node_id, incarnation, member.address))
        changed = Configuration.of(new_members)

        uses_majorities = self.quorums == Quorums.majority(self.quorums.members)
        if phase1 or phase2 or uses_majorities:
            return Configuration(changed.members, phase1, phase2)
        if len(changed.members) != len(self.members):
            raise MisuseError(
                f"the cluster uses custom quorum sizes ({self.phase1} and {self.phase2} of "
                f"{len(self.members)} members): "
                f"give phase1 and phase2 for {len(changed.members)} members"
            )
        return Configuration(changed.members, self.phase1, self.phase2)

    def names_same_as(self, others: Iterable[Member]) -> bool:
        """Whether these are the same members, comparing incarnations where both are known."""
        own = {member.node_id: member for member in self.members}
        listed = {member.node_id: member for member in others}
        if own.keys() != listed.keys():
            return False
        for node_id, member in own.items():
            other = listed[node_id]
            if member.address != other.address:
                return False
            if member.incarnation and other.incarnation and member != other:
                return False
        return True

    def incarnation_of(self, node_id: str) -> str | None:
        """Return the incarnation of this member, or None if the node is not a member."""
        for member in self.members:
            if member.node_id == node_id:
                return member.incarnation
        return None


@lru_cache(maxsize=1024)
def _quorums_of(configuration: Configuration) -> Quorums:
    node_ids = [member.node_id for member in configuration.members]
    if node_ids != sorted(set(node_ids)):
        raise MisuseError(f"members must be unique and sorted by node ID, got {node_ids}")
    phase1 = configuration.phase1 or None
    phase2 = configuration.phase2 or None
    return Quorums.weighted(dict.fromkeys(node_ids, 1), phase1=phase1, phase2=phase2)


class Commands[C: Hashable](Encodable, tag="commands"):
    """A batch of commands, in the order in which they are applied. Never empty."""

    commands: Annotated[tuple[C, ...], Meta(min_length=1, max_length=MAX_COMMANDS)]


class NoOp(Encodable, tag="nothing"):
    """An empty entry.

    It fills a hole that an earlier leader left, so that later slots can be applied.
    """


class Change(Encodable, tag="change"):
    """A membership change. It takes effect `window` slots later."""

    configuration: Configuration


Entry: TypeAlias = Commands[C] | NoOp | Change

NO_OP = NoOp()


class Configurations(Immutable):
    """The members that decide in each slot, as far as they are known."""

    steps: tuple[tuple[int, Configuration], ...] = ()
    """Each configuration with its first slot, sorted by slot. Obsolete ones are dropped."""

    @classmethod
    def fixed(cls, configuration: Configuration) -> Self:
        """Use one configuration in all slots, until the log changes it."""
        return cls(((0, configuration),))

    def at(self, slot: int) -> Configuration:
        """Return the configuration that decides in this slot."""
        if len(self.steps) == 1:
            _, configuration = self.steps[0]
            return configuration
        started = bisect_right(self.steps, slot, key=_first_slot_of)
        _, configuration = self.steps[max(started - 1, 0)]
        return configuration

    @property
    def start(self) -> int:
        """The first slot in which the oldest of these configurations decides."""
        return self.steps[0][0] if self.steps else 0

    @property
    def newest(self) -> Configuration:
        """The configuration that was chosen last. It may not be in effect yet."""
        return self.steps[-1][1]

    def having_chosen(self, slot: int, change: Change, window: int) -> Self:
        """Add a change that was chosen in this slot. Call it in slot order.

        A change of only incarnations or addresses takes effect immediately, because the voters stay
        the same.
        """
        configuration = change.configuration
        if self.steps and configuration.quorums == self.newest.quorums:
            start, _ = self.steps[-1]
            earlier = self.steps[:-1]
        else:
            start = slot + window
            earlier = self.steps
        return type(self)((*earlier, (start, configuration)))

    def from_slot(self, slot: int) -> Self:
        """Drop the configurations that decide only below this slot."""
        started = bisect_right(self.steps, slot, key=_first_slot_of)
        if started <= 1:
            return self
        return type(self)(self.steps[started - 1 :])

    @property
    def members(self) -> tuple[Member, ...]:
        """All members that decide in any of these slots, each once, sorted."""
        members: set[Member] = set()
        for _, configuration in self.steps:
            members.update(configuration.members)
        return tuple(sorted(members, key=lambda member: (member.node_id, member.incarnation)))

    def members_from(self, slot: int) -> tuple[Member, ...]:
        """Return all members that decide in this slot or a later one, each once, sorted."""
        return self.from_slot(slot).members


def _first_slot_of(step: tuple[int, Configuration]) -> int:
    return step[0]


NO_CONFIGURATIONS = Configurations()
"""The configurations of a node that was never given any members."""


ENTRY_WEIGHT = 64
"""The weight of an entry without its commands: a slot, an ID and a few lengths, in bytes."""


def weigh_bytes(command: object) -> int:
    """Return the length of a command of bytes, and 1 for any other."""
    return len(command) if isinstance(command, bytes) else 1


@dataclass(frozen=True)
class Limits[C: Hashable]:
    """The limits of one log, the same on all nodes. Weights are in bytes if commands are bytes."""

    window: int = 64
    """The pipeline window: how many slots may be undecided at a time. A membership change takes
    effect this many slots later (PMS 3: "alpha"). It is fixed for the life of the log.
    """

    window_weight: int = 4 << 20
    """No new batch is proposed while the undecided slots weigh this much. That limits the data in
    flight to each member, and so the latency on a slow network.
    """

    batch: int = 512
    """The maximum number of commands in one slot."""

    batch_weight: int = 256 << 10
    """The maximum weight of a batch, and so of a single command. Each vote writes the batch, so
    this bounds the duration of a sync and the size of a message.
    """

    queue: int = 8192
    """How many commands may wait for a slot. More are refused, to keep the latency bounded."""

    queue_weight: int = 32 << 20
    """The maximum total weight of all waiting commands."""

    page: int = 128
    """The maximum number of entries in one message."""

    page_weight: int = 1 << 20
    """The maximum weight of the entries in one message. A single entry may weigh more."""

    weigh: Callable[[C], int] = weigh_bytes
    """Returns the weight of a command."""

    def __post_init__(self) -> None:
        lowest = min(
            self.window, self.window_weight, self.batch, self.batch_weight, self.queue, self.page
        )
        if lowest < 1 or self.queue_weight < self.batch_weight:
            raise MisuseError("every limit must be 1 or more, and the queue must hold a batch")

    @property
    def reach(self) -> int:
        """How many slots beyond `chosen_below` a node keeps votes for.

        The leader is at most one window ahead of what it knows to be chosen, and has announced all
        but the last window. A node that is further behind must catch up first.
        """
        return 2 * self.window

    def first_batch(self, commands: tuple[C, ...]) -> tuple[int, int]:
        """Return how many of the first commands fit into one slot, and their weight."""
        weigh = self.weigh
        limit = self.batch_weight
        weight = 0
        for count, command in enumerate(commands[: self.batch]):
            heavier = weight + weigh(command)
            if heavier > limit:
                return count, weight
            weight = heavier
        return min(len(commands), self.batch), weight

    def weight(self, entry: Entry[C]) -> int:
        """Return the weight of an entry."""
        if isinstance(entry, Commands):
            return ENTRY_WEIGHT + sum(map(self.weigh, entry.commands))
        return ENTRY_WEIGHT

    def how_many(self, entries: list[Entry[C]]) -> int:
        """Return how many of the first entries fit into one message. It is at least 1."""
        weight = 0
        for count, entry in enumerate(entries[: self.page]):
            weight += self.weight(entry)
            if weight > self.page_weight and count > 0:
                return count
        return min(len(entries), self.page)
