"""Decides which members to offer as the source of a repair.

Clients got their results when the entries were new. A node that runs an entry later, in a replay
or to catch up, may have other code or another date by then. So each node remembers its *late*
slots, and is offered only for a difference outside them. Whether it has led does not matter.
"""

from collections.abc import Mapping, Sequence
from itertools import combinations

from msgspec import UNSET

from paxos._engine.divergence.comparison import DigestReport
from paxos._engine.divergence.findings import Advice, Divergence, Span
from paxos._engine.divergence.observer import Observer
from paxos._engine.divergence.verdict import NodeHistory, is_within


class LateSlots:
    """A span with all slots whose effects this node may not have from when they were new."""

    def __init__(self, history: NodeHistory, observer: Observer) -> None:
        """Start with the span of the last process. If it is unknown, the snapshot is late."""
        logged = observer.replay.logged
        earlier = _including(None, 0, logged.start) if history.late is UNSET else history.late
        if history.runs and history.runs[-1].new_from is None:
            # Its database may have committed a replay before the span was saved.
            earlier = _including(earlier, history.runs[-1].start, logged.stop)
        self._observer = observer
        self._earlier = earlier
        self._own = _including(None, logged.start, logged.stop)
        self._met_at: dict[str, int] = {}
        """For each peer that has connected but not reported: where the log ended then."""

    @property
    def span(self) -> Span | None:
        """The late slots of all processes."""
        own = self._own
        if own is None:
            return self._earlier
        first = max(own.first, self._observer.unchecked_from)
        return _including(self._earlier, first, own.last + 1)

    def on_handshake(self, node_id: str, log_end: int) -> None:
        """Note that a peer has connected, whose next report shows what this node has missed."""
        self._met_at.setdefault(node_id, log_end)

    def on_report(self, node_id: str, report: DigestReport, applied_below: int) -> None:
        """Add what this node has missed. A peer's first report precedes any entries from it."""
        met_at = self._met_at.pop(node_id, None)
        if met_at is None:
            return
        old_below = report.applied_below
        if met_at <= self._observer.replay.logged.stop:  # this process has seen no new entry yet
            old_below = max(old_below, report.log_end or 0)  # a vote may have been chosen
        if applied_below < old_below:
            self._own = _including(self._own, met_at, old_below)

    def on_install(self, applied_below: int) -> None:
        """Add all slots of a peer's snapshot."""
        self._earlier = _including(self._earlier, 0, applied_below)

    def clear(self) -> None:
        """Forget the late slots, because the state has since equaled that of all members."""
        self._earlier = None
        self._own = None


def advice_on(
    divergence: Divergence,
    groups: Sequence[tuple[str, ...]],
    slots: Span,
    reports: Mapping[str, DigestReport],
) -> Advice | None:
    """Return the advice on groups that differ in these slots, once all have reported."""
    grouped = [name for group in groups for name in group]
    if not all(name in reports for name in grouped):
        return None
    largest_first = sorted(groups, key=lambda group: (-len(group), group))
    uncompared = [(name,) for name in sorted(reports) if name not in grouped]
    offers: dict[str, tuple[str, ...]] = {}
    for group in [*largest_first, *uncompared]:
        source = _source_in({name: reports[name] for name in group}, slots)
        if source is not None:
            offers[source] = group

    at_stake = [name for name in divergence.answered_by if _may_have_answers(reports[name], slots)]
    if offers and all(set(at_stake) <= set(group) for group in offers.values()):
        at_stake = []
    return Advice(tuple(sorted(groups)), tuple(offers), tuple(at_stake))


def _source_in(group: Mapping[str, DigestReport], slots: Span) -> str | None:
    """Return a member that has the first run of all these slots."""
    late: dict[str, Span] = {}
    for node_id, report in group.items():
        # Without `first_run`, its replay has differed, or is not checked yet.
        if report.first_run is None or report.applied_below <= slots.last:
            continue
        if report.late is None or not report.late.overlaps(slots):
            return node_id
        late[node_id] = report.late
    # After a rolling restart, each has missed some slots. But another has run those, and is equal.
    for one, other in combinations(late, 2):
        if other in group[one].agrees_with and not late[one].overlaps(late[other]):
            return one
    return None


def _may_have_answers(report: DigestReport, slots: Span) -> bool:
    """Whether it may still have an answer in these slots, of which perhaps only a few differ."""
    if report.first_run is None:
        return False
    answered = Span(slots.first, min(slots.last, (report.answered_below or 0) - 1))
    return not (report.late and is_within(answered, [report.late]))


def _including(span: Span | None, first: int, below: int) -> Span | None:
    """Return the shortest span that also has the slots from `first` to just before `below`."""
    if first >= below:
        return span
    if span is None:
        return Span(first, below - 1)
    return Span(min(span.first, first), max(span.last, below - 1))
