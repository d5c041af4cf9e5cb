"""An unbounded sequence of decisions, of which a node keeps a few in memory.

Each slot of the log is one decision. It has its own `Node`, whose proposer, acceptor and learner
follow the rules of `paxos.node`. One Prepare starts a ballot in all slots, and one promise covers
all of them (*Paxos Made Simple*, section 3). So all slots that no message has mentioned yet are
identical, and a single node represents them: `blank`.

On a first reading, treat `Slots` as an endless list of nodes. Read its fields, `at`, `put`,
`promise`, `prepare` and `receive_promise`. The rest bounds messages (`Promises`), bounds memory
(`first`, `saving_below`), survives crashes (`LogState`), and changes members and their disks.

A promise also reports accepted values, which may not fit into one message. So it is sent in pages,
and each page is a promise for its own slots only. `Promises` records which member has promised for
which slots.

`LogState` is the state that must survive a crash. A write-ahead log appends only the changes, which
`records_since` returns. A crash may keep any prefix of these records, and each prefix is a valid
state.
"""

from collections.abc import Callable, Hashable, Iterator
from typing import Self, TypeAlias

from msgspec.structs import astuple, replace

from paxos.immutable import Immutable
from paxos.log.entries import NO_CONFIGURATIONS, C, Configurations, Entry, Limits, Member
from paxos.log.events import LogStep
from paxos.log.messages import EVERY_LATER_SLOT, LogMessage, PromiseFrom
from paxos.messages import (
    NO_PROPOSAL,
    NOTHING_ACCEPTED,
    NOTHING_CHOSEN,
    Envelope,
    Nack,
    NothingAccepted,
    Promise,
    Proposal,
    ProposalID,
)
from paxos.node import Node, Phase, Proposer
from paxos.quorum import Quorums

MAX_WEIGHT = 16 << 20
"""While a persist is in flight, a node whose votes in memory weigh this much takes no more."""


class Promises(Immutable):
    """The members that have promised the current ballot, and for which slots."""

    ranges: tuple[tuple[str, int, int], ...] = ()
    """The slot range that each member has promised for, as sorted (member, start, end) tuples."""

    def with_page(self, member: str, start: int, end: int) -> Self:
        """Add a page.

        A page that does not continue the earlier ones replaces them: its sender has since learned
        that the slots in between are chosen.
        """
        ranges = {name: (first, last) for name, first, last in self.ranges}
        known_start, known_end = ranges.get(member, (start, start))
        if known_start <= start <= known_end:
            ranges[member] = (known_start, max(known_end, end))
        else:
            ranges[member] = (start, end)
        return type(self)(tuple((name, *ranges[name]) for name in sorted(ranges)))

    def of_members(self, members: tuple[str, ...]) -> Self:
        """Drop the promises of all other nodes."""
        kept = tuple([(name, start, end) for name, start, end in self.ranges if name in members])
        return self if kept == self.ranges else type(self)(kept)

    def for_slot(self, slot: int) -> tuple[str, ...]:
        """Return the members that have promised for this slot."""
        return tuple([member for member, start, end in self.ranges if start <= slot < end])

    def end_of(self, member: str) -> int:
        """Return the slot at which this member's promise ends: 0 if there is none."""
        for name, _, end in self.ranges:
            if name == member:
                return end
        return 0

    def for_all_from(self, slot: int) -> tuple[str, ...]:
        """Return the members that have promised for this slot and every later one."""
        members = [
            member
            for member, start, end in self.ranges
            if start <= slot and end == EVERY_LATER_SLOT
        ]
        return tuple(members)

    def holds_for_all_from(self, slot: int) -> bool:
        """Whether every promise covers this slot and all later ones."""
        for _, start, end in self.ranges:  # noqa: SIM110 - `all` is three times slower
            if start > slot or end != EVERY_LATER_SLOT:
                return False
        return True


class LogState[C: Hashable](Immutable):
    """The state that must be on disk before this node sends its next promise, vote or Prepare.

    Slots below `first` are chosen and already on disk, in the log or in a snapshot. They are no
    longer in memory. So overwriting the previous state on disk would lose the commands in those
    slots. Append `records_since` instead, as `LogStore.save` does.
    """

    ballot: int = 0
    """The highest ballot number that this node has prepared. Its next one is higher (PMS 2.5)."""

    promised: ProposalID = NO_PROPOSAL
    """The promise, which covers all slots. Invariant: it is at least the ID of each vote, because
    accepting also promises. Otherwise it would decrease after a restart, once those votes are
    trimmed.
    """

    first: int = 0
    votes: tuple[Proposal[Entry[C]] | NothingAccepted, ...] = ()
    """The proposals that this node accepted or knows to be chosen, from slot `first` on."""

    chosen_below: int = 0
    """All slots below this one are known to be chosen. The value on disk may lag, because learners
    can relearn. But it never lags behind the first slot of the current members, because the earlier
    members may be gone.
    """

    configurations: Configurations = NO_CONFIGURATIONS
    """The members that decide in slot `chosen_below` and later, as far as they are known there."""

    def vote(self, slot: int) -> Proposal[Entry[C]] | NothingAccepted:
        """Return what was accepted in this slot."""
        index = slot - self.first
        return self.votes[index] if 0 <= index < len(self.votes) else NOTHING_ACCEPTED

    def votes_from(self, slot: int, count: int) -> tuple[object, ...]:
        """Return `vote` for this many slots. Comparing such tuples is much faster than a loop."""
        blanks = (NOTHING_ACCEPTED,) * count
        index = slot - self.first
        if index >= 0:
            padded = self.votes[index:] + blanks
        else:
            padded = blanks[:-index] + self.votes + blanks
        return padded[:count]


class StoredLogState[C: Hashable](LogState[C]):
    """A state that a store has recovered. It equals the `LogState` that was saved."""

    window: int = 0
    """The window with which the store schedules membership changes at each restart."""

    def __eq__(self, other: object) -> bool:
        return self._saved() == other

    def __ne__(self, other: object) -> bool:
        return self._saved() != other

    def __hash__(self) -> int:
        return hash(self._saved())

    def _saved(self) -> LogState[C]:
        *fields, _window = astuple(self)
        return LogState(*fields)


class Slots[C: Hashable](Immutable):
    """A `Node` for each slot of the log: the state that the three roles share."""

    limits: Limits[C]

    blank: Node[Entry[C]]
    """The node of every slot that no message has mentioned. Its acceptor's promise, its proposer's
    ballot and its known incarnations hold in all slots."""

    configurations: Configurations
    """The members that decide in the current slot and in later ones."""

    chosen_below: int
    """The current slot: all slots below it are known to be chosen. It never decreases."""

    first: int
    """The first slot in memory. All earlier ones are chosen, and on this node's disk."""

    nodes: tuple[Node[Entry[C]], ...] = ()
    """The `Node` of each slot in memory, without gaps."""

    promises: Promises = Promises()
    """The promises for this node's ballot. Empty if it has none."""

    saving_below: int | None = None
    """The value of `chosen_below` when the persist in flight started, or None."""

    @property
    def weight(self) -> int:
        """The total weight of the votes in these slots, which bounds the size of a persist."""
        weight = 0
        for node in self.nodes:
            vote = vote_of(node)
            if vote is not NOTHING_ACCEPTED:
                weight += self.limits.weight(vote.value)
        return weight

    @property
    def end(self) -> int:
        """The slot after the last one in use: all slots from here on are blank.

        A slot is in use once this node knows of a vote or a proposal there, also from a promise. So
        to a leader, a slot below `end` with nothing to adopt is a hole.
        """
        return self.first + len(self.nodes)

    @property
    def promised(self) -> ProposalID:
        """The highest ID promised."""
        return self.blank.acceptor.promised

    @property
    def ballot(self) -> ProposalID:
        """This node's newest ballot."""
        return self.blank.proposer.ballot

    @property
    def has_ballot(self) -> bool:
        """Whether this node's newest ballot is still in progress."""
        return self.blank.proposer.phase is not Phase.IDLE

    @property
    def voters(self) -> tuple[str, ...]:
        """The node IDs of all members that decide in the current slot or a later one, sorted."""
        if len(self.configurations.steps) == 1:
            return self.blank.quorums.members
        return tuple(sorted({member.node_id for member in self.configurations.members}))

    @property
    def window_start(self) -> int:
        """The slot from which the window and `Limits.reach` are counted: usually the current slot.

        While a persist is in flight, no chosen slot can be dropped from memory. So a slow disk
        holds this slot back, which bounds the memory. Heavy votes close the window altogether,
        until the persist completes.
        """
        if self.saving_below is None:
            return self.chosen_below
        if self._is_heavy:
            return min(self.chosen_below - self.limits.reach, self.first + self.limits.reach)
        return min(self.chosen_below, self.first + self.limits.reach)

    @property
    def _is_heavy(self) -> bool:
        could_be_heavy = len(self.nodes) * self.limits.batch_weight >= MAX_WEIGHT  # much faster
        return could_be_heavy and self.weight >= MAX_WEIGHT

    def members_at(self, slot: int) -> tuple[str, ...]:
        """Return the node IDs of the members that decide in this slot."""
        return self.configurations.at(slot).quorums.members

    def get(self, slot: int) -> Node[Entry[C]] | None:
        """Return the `Node` of this slot, or None if it is not in memory."""
        index = slot - self.first
        return self.nodes[index] if 0 <= index < len(self.nodes) else None

    def at(self, slot: int) -> Node[Entry[C]]:
        """Return the `Node` of this slot, or a blank one if it is not in memory."""
        return self.get(slot) or self.blank_at(slot)

    def blank_at(self, slot: int) -> Node[Entry[C]]:
        """Return the node of a slot that no message has mentioned. Its members may be different."""
        quorums = self.configurations.at(slot).quorums
        blank = self.blank
        has_same_quorums = quorums is blank.quorums or quorums == blank.quorums
        if has_same_quorums and (not self.has_ballot or self.promises.holds_for_all_from(slot)):
            return blank
        return self._decided_by(quorums, slot, blank)

    def between(self, start: int, end: int) -> Iterator[tuple[int, Node[Entry[C]]]]:
        """Iterate over the slots in memory from `start` up to, but not including, `end`."""
        start = max(start, self.first)
        start_index = start - self.first
        end_index = max(end - self.first, 0)
        return enumerate(self.nodes[start_index:end_index], start)

    def first_open(self) -> int:
        """Return the first slot in which nothing is known to be chosen."""
        for slot, node in self.between(self.chosen_below, self.end):
            if node.learner.chosen is NOTHING_CHOSEN:
                return slot
        return max(self.chosen_below, self.end)

    def put(self, slot: int, node: Node[Entry[C]]) -> Self:
        """Replace the `Node` of a slot. That slot and the ones before it are now kept in memory."""
        index = slot - self.first
        nodes = self.nodes
        if index <= len(nodes):
            return replace(self, nodes=(*nodes[:index], node, *nodes[index + 1 :]))
        gap = [self.blank_at(skipped) for skipped in range(self.end, slot)]
        return replace(self, nodes=(*nodes, *gap, node))

    def forget(self, below: int) -> Self:
        """Forget all slots below the given slot."""
        if below <= self.first:
            return self
        return replace(self, first=below, nodes=self.nodes[below - self.first :])

    # The durable state (PMS 2.5).

    @property
    def durable(self) -> LogState[C]:
        """The state that must be on disk before the next promise, vote or Prepare is sent."""
        return LogState(
            self.ballot.number,
            self.promised,
            self.first,
            self._votes(),
            self.chosen_below,
            self.configurations,
        )

    def is_saved_by(self, saved: LogState[C]) -> bool:
        """Whether `saved` contains everything that must survive a crash.

        New decisions alone need no write, because learners can relearn them. But before a new
        configuration takes effect, the disk must record that all earlier slots are chosen, because
        the old members may be gone afterward.

        This equals `not records_since(saved, self.durable)`, but builds no records.
        """
        if self.blank.proposer.ballot.number != saved.ballot:
            return False
        if self.blank.acceptor.promised != saved.promised:
            return False
        if saved.chosen_below < self.configurations.start:
            return False
        if self.nodes and self.nodes[-1].acceptor.accepted is not NOTHING_ACCEPTED:
            is_new_slot = self.end > saved.first + len(saved.votes)
            if is_new_slot:  # the usual change, which spares a look at every slot
                return False
        return self._votes() == saved.votes_from(self.first, len(self.nodes))

    def _votes(self) -> tuple[Proposal[Entry[C]] | NothingAccepted, ...]:
        """Return the `vote_of` each slot in memory. The case of an open slot is inlined."""
        votes: list[Proposal[Entry[C]] | NothingAccepted] = [
            node.acceptor.accepted if node.learner.chosen is NOTHING_CHOSEN else vote_of(node)
            for node in self.nodes
        ]
        return tuple(votes)

    def persist_began(self) -> Self:
        """Record that the current state is being written to disk."""
        return replace(self, saving_below=self.chosen_below)

    def persist_ended(self) -> Self:
        """Forget the chosen slots that are now on disk."""
        below = max(self.saving_below or 0, self.first)
        nodes = self.nodes[below - self.first :]
        return replace(self, first=below, nodes=nodes, saving_below=None)

    def to(self, message: LogMessage[C], *recipients: str) -> tuple[Envelope[LogMessage[C]], ...]:
        """Address a message to each of these nodes."""
        identity = self.blank.identity
        return tuple([Envelope(identity, each, message) for each in recipients])

    # One message for all slots (PMS 3).

    def promise(self, promised: ProposalID) -> Self:
        """Increase the promised ballot in every slot."""
        if promised <= self.blank.acceptor.promised:
            return self

        def with_promise(_: int, node: Node[Entry[C]]) -> Node[Entry[C]]:
            return replace(node, acceptor=replace(node.acceptor, promised=promised))

        slots = self._map_nodes(with_promise)
        return replace(slots, blank=with_promise(0, self.blank))

    def prepare(self) -> Self:
        """Start a new ballot in every slot that is not known to be chosen."""
        proposer, _ = self.blank.proposer.observe(self.promised).prepare()

        def with_ballot(_: int, node: Node[Entry[C]]) -> Node[Entry[C]]:
            if node.learner.chosen is not NOTHING_CHOSEN:
                return node
            return replace(node, proposer=replace(proposer, quorums=node.quorums))

        blank = replace(self.blank, proposer=proposer)
        return replace(self._map_nodes(with_ballot), blank=blank, promises=Promises())

    def abandon(self) -> Self:
        """End the ballot in every slot."""
        slots = self._map_nodes(lambda _, node: node.abandon())
        return replace(slots, blank=self.blank.abandon(), promises=Promises())

    def receive_nack(self, sender: str, nack: Nack) -> Self:
        """Count a refusal of the ballot. It holds for every slot."""
        proposer = self.blank.proposer.receive_nack(sender, nack)
        slots = replace(self, blank=replace(self.blank, proposer=proposer))
        if self.has_ballot and not slots.has_ballot:
            return slots.abandon()
        return slots

    def receive_promise(self, sender: str, page: PromiseFrom[C], end: int) -> Self:
        """Count a page as a promise for each of its slots below `end`.

        The slots in which its sender has accepted something are remembered from now on.
        """
        slots = self
        reported = dict(page.accepted)

        # A slot with a reported vote differs from the blank one, so it needs a node of its own.
        for slot in sorted(reported):
            if slots.end <= slot < end:
                node = self.blank_at(slot)
                if node.proposer.phase is Phase.PREPARING:
                    slots = slots.put(slot, node)

        for slot, node in slots.between(page.slot, end):
            if node.learner.chosen is not NOTHING_CHOSEN:
                continue
            promise = Promise(page.id, reported.get(slot, NOTHING_ACCEPTED))
            # The slot's own proposer adopts the highest vote. Its Accept is not sent from here:
            # it keeps the proposal, and `LogProposer.propose` sends it when the window allows.
            proposer, _ = node.proposer.receive_promise(sender, promise)
            if proposer is not node.proposer:
                slots = slots.put(slot, replace(node, proposer=proposer))

        # Only a page without an end also covers the slots that `blank` represents.
        blank = self.blank
        if end == EVERY_LATER_SLOT:
            promise = Promise[Entry[C]](page.id, NOTHING_ACCEPTED)
            proposer, _ = blank.proposer.receive_promise(sender, promise)
            blank = replace(blank, proposer=proposer)
        promises = self.promises.with_page(sender, page.slot, end)
        return replace(slots, blank=blank, promises=promises)

    # Membership changes.

    def with_new_members(self, from_slot: int) -> Self:
        """Assign the new members to the slots in memory, starting at `from_slot`.

        Earlier promises do not count there, because these slots were beyond the window when they
        arrived (see `LogProposer.receive_promise`). `promises` holds all the promises that count.
        """

        def with_members(slot: int, node: Node[Entry[C]]) -> Node[Entry[C]]:
            quorums = self.configurations.at(slot).quorums
            if slot < from_slot or node.quorums == quorums:
                return node
            return self._decided_by(quorums, slot, node)

        return self._map_nodes(with_members)

    def with_present_members(self) -> Self:
        """Assign the current members to the blank slot, and drop the promises of removed nodes."""
        members = self.configurations.members
        node_ids = tuple([member.node_id for member in members])

        # An incarnation that the log records overrides the one that this node has seen.
        incarnations = {
            node_id: seen for node_id, seen in self.blank.incarnations if node_id in node_ids
        }
        for member in members:
            if member.incarnation:
                incarnations[member.node_id] = member.incarnation
        blank = replace(self.blank, incarnations=tuple(sorted(incarnations.items())))
        slots = replace(self, blank=blank, promises=self.promises.of_members(node_ids))

        # The blank slot represents all later slots, so only promises for all of them count there.
        _, current = self.configurations.steps[0]
        blank = slots._decided_by(current.quorums, EVERY_LATER_SLOT - 1, blank)
        return replace(slots, blank=blank)

    def without_promises_of_other_disks(self) -> Self:
        """Drop the promises of members whose incarnation has changed since they promised.

        A node may leave and rejoin with a new incarnation, in two entries that are learned
        together. But if the incarnation that promised was never a member, then an initial member
        had lost its data directory. Open slots may depend on that promise, so the ballot ends.
        """
        members = self.configurations.members
        replaced_ids = [member.node_id for member in members if self.has_another_disk(member)]
        member_disks = {(member.node_id, member.incarnation) for member in members}
        for node_id, promised_incarnation in self.blank.incarnations:
            disk = (node_id, promised_incarnation)
            is_unknown_disk = node_id in replaced_ids and disk not in member_disks
            if is_unknown_disk and self.promises.end_of(node_id) > 0:  # it has promised
                return self.abandon()
        ranges = self.promises.ranges
        kept_ids = tuple([node_id for node_id, _, _ in ranges if node_id not in replaced_ids])
        return replace(self, promises=self.promises.of_members(kept_ids))

    def has_another_disk(self, member: Member) -> bool:
        """Whether this node ID was seen, or was a member, with another incarnation.

        If a member's incarnation is not recorded, the first one that is seen counts.
        """
        known = dict(self.blank.incarnations).get(member.node_id, member.incarnation)
        return member.incarnation not in ("", known)

    def _decided_by(self, quorums: Quorums, slot: int, node: Node[Entry[C]]) -> Node[Entry[C]]:
        """Return the node of a slot with these members, and with their promises for it."""
        return replace(
            node,
            quorums=quorums,
            proposer=self._proposer_at(slot, quorums),
            learner=replace(node.learner, quorums=quorums),
        )

    def _proposer_at(self, slot: int, quorums: Quorums) -> Proposer[Entry[C]]:
        """Return the proposer of a slot that no message has mentioned."""
        shared = self.blank.proposer
        if shared.phase is Phase.IDLE:
            return replace(shared, quorums=quorums)
        proposer = replace(shared, quorums=quorums, phase=Phase.PREPARING, promised_by=())
        for member in self.promises.for_slot(slot):
            promise = Promise[Entry[C]](shared.ballot, NOTHING_ACCEPTED)
            proposer, _ = proposer.receive_promise(member, promise)
        return proposer

    def _map_nodes(self, change: Callable[[int, Node[Entry[C]]], Node[Entry[C]]]) -> Self:
        """Apply a function to the `Node` of every slot in memory."""
        nodes = [change(slot, node) for slot, node in enumerate(self.nodes, self.first)]
        return replace(self, nodes=tuple(nodes))


def vote_of[C: Hashable](node: Node[Entry[C]]) -> Proposal[Entry[C]] | NothingAccepted:
    """Return the vote that a slot's node reports in a promise, and keeps on disk.

    A node that knows the decision reports the chosen value as its own vote. Every higher proposal
    has the same value (PMS 2.2, P2b), so the highest reported one has it, too. If the node's actual
    vote has a higher ID, the node reports that vote instead, so that the reported ID never
    decreases.
    """
    accepted = node.acceptor.accepted
    chosen = node.learner.chosen
    if chosen is NOTHING_CHOSEN:
        return accepted
    if accepted is NOTHING_ACCEPTED or accepted.id < chosen.id:
        return chosen
    return accepted


class PromiseRecord(Immutable):
    """A record of the highest ballot number prepared, and the highest ID promised."""

    ballot: int
    promised: ProposalID


class VoteRecord[C: Hashable](Immutable):
    """A proposal that was accepted or chosen in this slot. The newest record counts."""

    slot: int
    proposal: Proposal[Entry[C]]


class ChosenRecord(Immutable):
    """A record that all slots below `below` are chosen, each with its newest `VoteRecord`."""

    below: int


Record: TypeAlias = PromiseRecord | VoteRecord[C] | ChosenRecord


def records_since[C: Hashable](saved: LogState[C], state: LogState[C]) -> tuple[Record[C], ...]:
    """Return the records that bring a disk from the state `saved` to `state`, in order.

    The promise comes first and the `ChosenRecord` last, so that every prefix is valid: a vote also
    promises, and a `ChosenRecord` without its votes would declare a gap chosen. A `ChosenRecord`
    normally accompanies other records. It is written alone only when a new configuration has taken
    effect.
    """
    records: list[Record[C]] = []
    if (state.ballot, state.promised) != (saved.ballot, saved.promised):
        records.append(PromiseRecord(state.ballot, state.promised))
    saved_votes = saved.votes_from(state.first, len(state.votes))
    start = 0
    if state.votes[:-1] == saved_votes[:-1]:  # usually, at most the last vote is new
        start = len(state.votes) - 1
    for index, vote in enumerate(state.votes[start:], start):
        if vote is not NOTHING_ACCEPTED and vote != saved_votes[index]:
            records.append(VoteRecord(state.first + index, vote))
    has_new_members = saved.chosen_below < state.configurations.start
    has_advanced = state.chosen_below > saved.chosen_below
    if has_advanced and (records or has_new_members):
        records.append(ChosenRecord(state.chosen_below))
    return tuple(records)


def then[S, C: Hashable](first: LogStep[S, C], second: LogStep[S, C]) -> LogStep[S, C]:
    """Join two steps. The second must start from the state of the first."""
    return LogStep(second.node, first.messages + second.messages, first.events + second.events)
