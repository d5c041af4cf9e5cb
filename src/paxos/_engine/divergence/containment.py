"""Keeps a node's verdict and its answers, and records the doubts that follow from them.

A majority can be wrong. So a verdict only keeps a state from spreading, and the operator picks a
side. For the one exception, see `database`.
"""

from typing import Any, Protocol

from msgspec.structs import replace

from paxos._engine.calls.terms import Terms
from paxos._engine.divergence.answers import Answers
from paxos._engine.divergence.findings import Difference, Overwritten, Span
from paxos._engine.divergence.observer import Observer
from paxos._engine.divergence.sources import LateSlots
from paxos._engine.divergence.verdict import NodeHistory, QuorumVerdict, Run
from paxos._engine.events import ReplaceState, ServiceInput, StepDown
from paxos._engine.log_service import LogService
from paxos.messages import MAX_NUMBER
from paxos.quorum import Quorums
from paxos.state_machine._inspection.checksums import part_names
from paxos.state_machine._trust import Doubt


class ContainmentWorld(Protocol):
    """The I/O that a `Containment` needs."""

    def feed(self, input: ServiceInput) -> None:
        """Pass an input to the service."""

    def save_history(self, history: NodeHistory) -> None:
        """Write the history to disk, unless it is there already."""

    def keep_overwritten(self, history: NodeHistory) -> None:
        """Keep the state and save the history before an install. Stop the node if that fails."""


class Containment:
    """The verdict on one node."""

    def __init__(
        self,
        world: ContainmentWorld,
        service: LogService[Any],
        observer: Observer,
        history: NodeHistory,
        terms: Terms,
        *,
        stops_serving: bool,
    ) -> None:
        """With `stops_serving`, any verdict takes the node out of service."""
        is_edited = bool(observer.replay.rewrites.edited)
        self.history = replace(history, wants_marker=history.wants_marker or is_edited)
        self.late = LateSlots(history, observer)
        self._terms = terms
        self._earlier_answers = history.answers
        self._world = world
        self._service = service
        self._node_id = service.node.node_id
        self._observer = observer
        self._comparison = observer.comparison
        self._replay = observer.replay
        self._stops_serving = stops_serving
        self._has_split = False
        self.source = ""
        """The member whose database is being fetched."""

    @property
    def answers(self) -> Answers:
        """What this node may have answered so far, in any process."""
        return self._earlier_answers.with_terms(self._terms)

    @property
    def verdict(self) -> QuorumVerdict | None:
        """The verdict in force. A stored one has no effect while no quorum agrees."""
        return None if self._has_split else self.history.verdict

    @property
    def declines_backups(self) -> bool:
        """Whether to leave a backup to others. If only results differ, one must be there."""
        verdict = self.verdict
        if verdict is None:
            return False
        return verdict.distrusts_state or any(map(self._service.is_connected, verdict.quorum))

    @property
    def is_replacing(self) -> bool:
        """Whether a copy of another member's database is being fetched."""
        return bool(self.source)

    def update(self) -> None:
        """Act on the comparisons so far."""
        verdict = self.history.verdict
        if verdict is not None:
            verdict = self._comparison.unresolved(verdict, self._node_id, self._quorums)
        found = self._comparison.verdict(self._node_id, self._quorums)
        if found is not None:
            verdict = found.merge(verdict)
        if verdict is not None:
            all_parts = part_names(self._service.replica.machine)
            verdict = self._comparison.extended_to_state(verdict, all_parts)
        disagreement = self._disagreement() if verdict is None else None
        if disagreement is not None:
            disagreement = self._comparison.unresolved(disagreement, self._node_id, self._quorums)
        self.history = replace(self.history, verdict=verdict, disagreement=disagreement)
        if verdict is None:
            self.fetch_from("")
        else:
            self._has_split = self._comparison.has_split(verdict, self._quorums)
        overwritten = self.history.overwritten
        if overwritten and overwritten.applied_below < self._comparison.acknowledged_below:
            self.history = replace(self.history, overwritten=None)
        self._update_late_slots()
        self.record_answers()
        self.enforce()

    def _update_late_slots(self) -> None:
        span = self.late.span
        if span is None or not self._equals_all_after(span.last):
            return
        # Equality proves nothing if a peer's replay differs. Such a peer reports no first run.
        reports = self._comparison.reports(self._quorums.members)
        if all(report.first_run is not None for report in reports.values()):
            self.late.clear()

    def _update_uncompared(self) -> None:
        """Remember the uncompared answers, because the peers may change their code again."""
        span = self._uncompared_answers()
        since = self._comparison.other_code_since(self._replay.code_checksum)
        if since is not None and self._service.node.log.slots.has_ballot:
            span = _joined(span, Span(since, MAX_NUMBER))  # a kill may follow any answer
        self.history = replace(self.history, uncompared=span)

    def _equals_all_after(self, slot: int) -> bool:
        others = [name for name in self._quorums.members if name != self._node_id]
        all_parts = part_names(self._service.replica.machine)
        return self._comparison.equals_all_after(slot, all_parts, others)

    def record_answers(self) -> None:
        """Save the history, with this node's terms. While it has a ballot, it may answer more."""
        self._update_uncompared()
        if self._service.node.log.slots.has_ballot:
            self._save_answers(replace(self.history.answers, led=self.answers.led))
        else:
            self._account_for_ballot()

    def record_run(self, run: Run) -> None:
        """Save the history, with the entries that this process has run on its database."""
        self.history = self.history.with_run(run)
        self._world.save_history(self.history)

    def record_comparison(self) -> None:
        """Save that the edit was compared. Until then, a restart asks for a marker again."""
        self.history = replace(self.history, wants_marker=False)
        self._world.save_history(self.history)

    def record_stop(self) -> None:
        """Save the history of a process that answers nothing more."""
        if self._terms.is_leading:
            self._terms.end(self._service.replica.applied_below)
        self._update_uncompared()
        self._account_for_ballot()

    def _account_for_ballot(self) -> None:
        self._save_answers(replace(self.answers, ballot=self._service.node.durable.ballot))

    def _save_answers(self, answers: Answers) -> None:
        late = self.late.span if self._replay.trust.may.commit else self.history.late
        self.history = replace(self.history, answers=answers, late=late)
        self._world.save_history(self.history)

    def before_install(self) -> None:
        """Keep the state that a peer's snapshot is about to replace, if it differs from any."""
        if self.is_replacing:  # `keep_database` has been called
            return
        from_peers = self._difference_from_peers()
        known = from_peers or self._replay.difference
        span = self._uncompared_answers()
        uncompared = None if span is None else Difference(span.first, span.last)
        difference = known or uncompared
        if difference is None:
            return
        self._observer.commit_storage()
        applied_below = self._service.replica.applied_below
        overwritten = Overwritten(difference, applied_below, is_possible_only=known is None)
        earlier = self.history.overwritten
        self.history = replace(self.history, overwritten=overwritten.merge(earlier))
        is_reported = earlier is not None and not earlier.is_possible_only
        has_answered = from_peers is not None and from_peers.first < self.answers.below
        if is_reported and not has_answered and uncompared is None:
            self._world.save_history(self.history)  # or a lagging node would copy without end
        else:
            self._world.keep_overwritten(self.history)

    def _uncompared_answers(self) -> Span | None:
        """Return the slots that this node may have answered while a peer had other code."""
        last = self._comparison.before_markers(self.answers.below) - 1
        return _joined(self._remembered_answers(last), self._answers_beside_edit(last))

    def _remembered_answers(self, last: int) -> Span | None:
        span = self.history.uncompared
        if span is None or last < span.first:
            return None
        last = min(last, span.last)
        may_commit = self._replay.trust.may.commit  # otherwise, the replay may still be undone
        if may_commit and self._equals_all_after(last):
            return None
        return Span(span.first, last)

    def _answers_beside_edit(self, last: int) -> Span | None:
        code = self._replay.code_checksum_at(last)
        if code is None:
            return None
        all_parts = part_names(self._service.replica.machine)
        first = self._comparison.uncompared_edit(code, last, all_parts)
        return None if first is None else Span(first, last)

    def _difference_from_peers(self) -> Difference | None:
        self._comparison.compare()
        verdict = self.history.verdict or self._disagreement()
        return None if verdict is None else verdict.divergence.difference

    def _disagreement(self) -> QuorumVerdict | None:
        found = self._comparison.disagreement(self._node_id, self._quorums.members)
        earlier = self.history.disagreement
        return earlier if found is None else found.merge(earlier)

    def start_over(self) -> None:
        """Forget the past, because a peer's snapshot has replaced the state. Then call `update`."""
        self._terms.forget(self._service.replica.applied_below)
        # A peer may still have the only results of the unrecorded answers.
        self._earlier_answers = Answers(unrecorded=self._earlier_answers.unrecorded)
        answers = replace(self._earlier_answers, ballot=self.history.answers.ballot)
        self.late.on_install(self._service.replica.applied_below)
        self.history = NodeHistory(
            answers=answers,
            overwritten=self.history.overwritten,
            late=self.late.span,
            wants_marker=self.history.wants_marker,
        )
        self._world.save_history(self.history)

    def fetch_from(self, source: str) -> None:
        """Start or continue to fetch a member's state in place of this one. Pass "" to stop."""
        if source or self.source:
            self.source = source
            self.enforce()
            self._world.feed(ReplaceState(source))

    def enforce(self) -> None:
        """Record the doubts that follow from the verdict."""
        verdict = self.verdict
        trust = self._replay.trust
        outvoted = ""
        if verdict is not None and verdict.distrusts_state:
            outvoted = str(verdict.divergence)
            trust.distrusted = self._comparison.distrusted(verdict)
        trust.set(Doubt.OUTVOTED, outvoted)
        reason = ""
        if self.source:
            reason = f"the node has diverged, and is fetching the database of {self.source}"
        elif verdict is not None and self._stops_serving:
            reason = str(verdict.divergence)
        is_new = reason != trust.doubts.get(Doubt.DIVERGED, "")
        trust.set(Doubt.DIVERGED, reason)
        if reason and is_new:
            self._world.feed(StepDown())

    @property
    def _quorums(self) -> Quorums:
        return self._service.node.log.configurations.newest.quorums


def _joined(one: Span | None, other: Span | None) -> Span | None:
    """Return the shortest span that contains both."""
    if one is None or other is None:
        return one or other
    return Span(min(one.first, other.first), max(one.last, other.last))
