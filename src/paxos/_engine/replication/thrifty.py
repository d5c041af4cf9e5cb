"""Thrifty replication: a leader sends each Accept immediately to just one quorum.

The members whose votes chose the latest slot get the next Accept immediately. Accepts for the other
members are delayed briefly. By then most of their slots are chosen, so each of those members gets
one message with many decisions, syncs once, and does not vote.

If a member of the quorum is slow or down, a delayed Accept reaches the others while its slot is
still open. Their votes choose the slot, which makes them the next quorum. So a failure costs one
delay, and the quorum drifts to the fastest members.

A `ChosenBelow` is delayed too, so that the newest one replaces all earlier ones. Nothing is delayed
for a follower that serves reads or watches, because its clients wait for those entries.
"""

from collections.abc import Sequence
from typing import Any, TypeAlias

from msgspec.structs import replace

from paxos._engine.calls.long_poll import LONG_POLL_TIMEOUTS
from paxos.log.log import Log
from paxos.log.log_node import LogNode
from paxos.log.messages import AcceptedIn, AcceptIn, AskToRead, ChosenBelow, Confirm, Decisions
from paxos.messages import Envelope
from paxos.timing import NEVER

DELAY = 0.025
"""The longest that a server delays a message, in seconds.

Each batch costs every node a wake-up and one of them a sync, so a shorter delay lowers throughput.
"""

AnyEnvelope: TypeAlias = Envelope[Any]
Node: TypeAlias = LogNode[bytes]


class Thrifty:
    """Delays the log messages that no client is waiting for."""

    def __init__(self, log: Log[bytes], delay: float = DELAY) -> None:
        """`delay` is in seconds. With 0, nothing is delayed."""
        self.due = NEVER
        """When `filter` must be called, even without messages."""

        self.quorum: Sequence[str] = ()
        """The members whose votes chose the latest slot. If there are none, no Accept is delayed.
        """

        self._urgent_until = {log.node_id: NEVER}
        """The nodes that serve reads, and until when messages to them are sent without delay."""

        self._delay = delay
        self._limits = log.slots.limits
        self._held: dict[str, list[AnyEnvelope]] = {}

    def observe(self, envelope: AnyEnvelope, before: Node, after: Node, now: float) -> None:
        """Track which followers serve reads, and which members voted for the latest slot.

        Accepts go to all members during a membership change, and if one vote is a quorum.
        """
        message = envelope.message
        slots = before.log.slots
        if type(message) is AskToRead:  # repeated by each short poll, or for all held polls
            lasts = 2 * LONG_POLL_TIMEOUTS * before.heartbeats.timeout
            self._urgent_until[envelope.sender.node_id] = now + lasts
        elif type(message) is AcceptedIn and after.log.slots.chosen_below > slots.chosen_below:
            earlier = dict(slots.at(message.slot).learner.votes)
            is_stable = len(slots.configurations.steps) == 1
            self.quorum = (*earlier, envelope.sender.node_id) if earlier and is_stable else ()

    def flush(self) -> None:
        """Make the delayed messages due, so that a node that stops leaves no member behind."""
        self.due = -NEVER if self._held else NEVER

    def filter(self, envelopes: tuple[AnyEnvelope, ...], now: float) -> tuple[AnyEnvelope, ...]:
        """Return the messages to send now: the urgent ones, and the delayed ones that are due.

        Delayed messages also accompany any other message to their recipient, except an Accept or a
        `Confirm`, whose reply they would hold up.
        """
        if not self._delay or (not envelopes and now < self.due):
            return envelopes
        send: list[AnyEnvelope] = []
        to_flush = list(self._held) if now >= self.due else []
        for envelope in envelopes:
            recipient = envelope.recipient
            kind = envelope.message.__class__
            is_spare_accept = kind is AcceptIn and self.quorum and recipient not in self.quorum
            may_wait = is_spare_accept or kind is ChosenBelow
            if may_wait and now >= self._urgent_until.get(recipient, now):  # it serves no reads
                held = self._held.setdefault(recipient, [])
                held.append(envelope)
                if len(held) >= self._limits.window:  # a member cannot vote much further ahead
                    to_flush.append(recipient)
            else:
                send.append(envelope)
                if kind is not AcceptIn and kind is not Confirm:
                    to_flush.append(recipient)
        for recipient in to_flush:
            if recipient in self._held:
                send += self._compact(self._held.pop(recipient))

        is_timer_running = now < self.due < NEVER
        if not self._held:
            self.due = NEVER
        elif not is_timer_running:
            self.due = now + self._delay
        return tuple(send)

    def _compact(self, held: list[AnyEnvelope]) -> list[AnyEnvelope]:
        """Keep only the newest `ChosenBelow`, and merge the Accepts that it covers into a page."""
        accepts = [envelope for envelope in held if type(envelope.message) is AcceptIn]
        reports = (envelope for envelope in reversed(held) if type(envelope.message) is ChosenBelow)
        report = next(reports, None)
        if report is None:
            return accepts
        if not accepts:
            return [report]

        # Collect the leading Accepts whose slots are consecutive and chosen.
        first_slot = accepts[0].message.slot
        chosen_proposals: list[Any] = []
        for slot, envelope in enumerate(accepts, first_slot):
            accept = envelope.message
            if accept.slot != slot or not self._is_chosen(accept, report.message):
                break
            chosen_proposals.append(accept.proposal)
        page_length = self._limits.how_many([proposal.value for proposal in chosen_proposals])
        if page_length:
            # A higher `chosen_below` would make the member request slots that the report covers.
            page = Decisions(first_slot, tuple(chosen_proposals[:page_length]), chosen_below=0)
            accepts[:page_length] = [replace(accepts[0], message=page)]
        return [*accepts, report]

    def _is_chosen(self, accept: AcceptIn[bytes], report: ChosenBelow) -> bool:
        """Whether the report proves this proposal chosen, as it would for a member's vote."""
        return accept.slot < report.slot and accept.proposal.id == report.id
