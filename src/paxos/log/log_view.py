"""The fields of a `Log`, and what follows from them. `paxos.log.log` changes them."""

from collections.abc import Hashable

from paxos.immutable import Immutable
from paxos.log.entries import Configuration, Configurations, is_joiner
from paxos.log.messages import ChosenBelow, LogMessage
from paxos.log.proposer import LogProposer
from paxos.log.slots import LogState, Slots
from paxos.messages import NO_PROPOSAL, Envelope, Identity, ProposalID
from paxos.node import Phase
from paxos.quorum import Quorums


class LogView[C: Hashable](Immutable):
    """What one node knows about a log."""

    slots: Slots[C]
    """The state of each slot, which all roles share. The acceptor needs nothing else."""

    proposer: LogProposer[C]
    """The state that only the proposer needs."""

    learning: int | None = None
    """The first slot of the learner's pending request for decisions, if there is one."""

    removal_saved_by: tuple[str, ...] | None = None
    """After this node's removal, the sorted members that have persisted all slots in which it
    voted. None while it is a member, and again once enough members have done so.
    """

    wrong_window: int | None = None
    """The window of this node's store, if it differs from `Limits.window`. The voters must then
    stay the same, because a membership change would take effect in another slot after a restart.
    """

    @property
    def identity(self) -> Identity:
        """This node's identity."""
        return self.slots.blank.identity

    @property
    def node_id(self) -> str:
        """This node's ID."""
        return self.slots.blank.node_id

    @property
    def chosen_below(self) -> int:
        """The current slot: all slots below it are known to be chosen."""
        return self.slots.chosen_below

    @property
    def promised(self) -> ProposalID:
        """The highest promised ID. It holds for all slots."""
        return self.slots.promised

    @property
    def ballot(self) -> ProposalID:
        """This node's newest ballot."""
        return self.slots.blank.proposer.ballot

    @property
    def leads(self) -> bool:
        """Whether this node's ballot is prepared in the current slot."""
        return self.proposer.leads

    @property
    def phase(self) -> Phase:
        """The phase of this node's ballot in the current slot."""
        if not self.slots.has_ballot:
            return Phase.IDLE
        return Phase.LEADING if self.proposer.leads else Phase.PREPARING

    @property
    def configurations(self) -> Configurations:
        """The members that decide in the current slot and in later ones."""
        return self.slots.configurations

    @property
    def quorums(self) -> Quorums:
        """The quorums of the current slot."""
        return self.slots.blank.quorums

    @property
    def voters(self) -> tuple[str, ...]:
        """The node IDs of all members that decide in the current slot or a later one, sorted."""
        return self.slots.voters

    @property
    def is_member(self) -> bool:
        """Whether this node decides in the current slot or a later one.

        A member with this node's ID but another incarnation is another node.
        """
        return self._has_own_id_with("", self.identity.incarnation)

    @property
    def is_listed(self) -> bool:
        """Whether this node is a member, and cannot be mistaking another one for itself.

        A joining node may replay entries that have its predecessor without an incarnation.
        """
        incarnation = self.identity.incarnation
        return self._has_own_id_with(incarnation) if is_joiner(incarnation) else self.is_member

    @property
    def may_lead(self) -> bool:
        """Whether this node is a member, and knows who else decides in the current slot.

        No entry lists the initial members, so a joining node has them only from its settings.
        """
        relies_on_settings = is_joiner(self.identity.incarnation) and not self.configurations.start
        return self.is_member and not relies_on_settings

    def _has_own_id_with(self, *incarnations: str) -> bool:
        """Whether a current or future member has this node's ID and one of these incarnations."""
        return any(
            configuration.incarnation_of(self.node_id) in incarnations
            for _, configuration in self.configurations.steps
        )

    @property
    def durable(self) -> LogState[C]:
        """The state that must be on disk before the next promise, vote or Prepare is sent."""
        return self.slots.durable

    def is_saved_by(self, saved: LogState[C]) -> bool:
        """Whether `saved` contains everything that must survive a crash."""
        return self.slots.is_saved_by(saved)

    @property
    def knows_what_was_accepted(self) -> bool:
        """Whether this leader has learned every proposal that was accepted in a lower ballot."""
        return self.proposer.knows_what_was_accepted(self.slots)

    @property
    def may_change_members(self) -> bool:
        """Whether this node leads and no membership change is in progress."""
        return not self.proposer.changes and self.proposer.may_change(self.slots)

    @property
    def open_changes(self) -> tuple[Configuration, ...]:
        """The membership changes that are proposed but not known to be chosen."""
        return self.proposer.open_changes(self.slots)

    # Outgoing messages.

    def to(self, recipient: str, message: LogMessage[C]) -> tuple[Envelope[LogMessage[C]], ...]:
        """Address a message to one node."""
        return (Envelope(self.identity, recipient, message),)

    def to_members(self, message: LogMessage[C]) -> tuple[Envelope[LogMessage[C]], ...]:
        """Address a message to all members that decide in the current slot or a later one."""
        return self.slots.to(message, *self.voters)

    def to_others(self, message: LogMessage[C]) -> tuple[Envelope[LogMessage[C]], ...]:
        """Address a message to all these members except this node."""
        own = self.slots.blank.identity
        envelopes = [
            Envelope(own, member, message) for member in self.slots.voters if member != own.node_id
        ]
        return tuple(envelopes)

    def _progress_report(self) -> ChosenBelow:
        """Report which slots are chosen. Only a leader reports them under its own ballot."""
        ballot = self.ballot if self.leads else NO_PROPOSAL
        return ChosenBelow(ballot, self.chosen_below)
