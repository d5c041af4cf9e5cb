"""Compares a replica with those of its peers.

Nodes are seldom at the same slot, so each keeps its recent digests, and reports some of them. The
digest is a chain: two nodes agree up to some slot, and differ from then on. While that slot is
unknown, their reports cover the range that contains it, which narrows it in each round.
"""

from collections import deque
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Annotated, Final, TypeAlias

from msgspec import UNSET, Meta, Struct, UnsetType, msgpack
from msgspec.structs import replace

from paxos._engine.divergence.findings import Difference, Divergence, Span, unique
from paxos._engine.divergence.first_run import Sample
from paxos._engine.divergence.verdict import RESULTS, QuorumVerdict, earliest_of
from paxos._wire.peers import Digests
from paxos.codec._decision import UNREADABLE, MalformedError
from paxos.codec._decoders import msgpack_decoder
from paxos.messages import Name, Number
from paxos.quorum import Quorums
from paxos.state_machine._calls.combined import OBJECTS, OWN
from paxos.state_machine._inspection.checksums import COMMAND_COUNT, Checksums

DIGEST_BYTES: Final = 8
MAX_HISTORY: Final = 1 << 16
"""How much of each digest is kept, and for how many slots. Half of them are dropped at a time."""

RECENT_SLOTS: Final = 8
PROBED_SLOTS: Final = 64
"""How many digests a report has from the newest slots, and from a range that has a difference."""

REPORTED_STATES: Final = 2
MAX_STATES: Final = 32
"""How many samples of each component a report has, and how many are kept of each node."""

MAX_DIFFERING: Final = 256
"""How many of a peer's differing digests are kept, to see whether another peer has the same."""

MAX_MARKERS: Final = 64
"""How many slots of markers are remembered."""

States: TypeAlias = dict[int, Checksums]


class DigestReport(Struct, frozen=True):
    """What a node tells a peer. Digests and states are keyed by the number of applied slots."""

    epoch: Number
    """It changes when the sender restarts or installs a snapshot, which may change its side."""

    digests: Annotated[dict[Number, bytes], Meta(max_length=1024)]
    states: Annotated[dict[Number, Checksums], Meta(max_length=MAX_STATES)]
    agrees_with: tuple[Name, ...]
    wants_reply: bool = False
    verdict: QuorumVerdict | UnsetType = UNSET

    log_end: Number = 0
    """The slot after its last vote. Earlier ones may be chosen, even if nobody knows it anymore."""

    @property
    def applied_below(self) -> int:
        """How many slots the sender has applied."""
        return max(self.digests, default=0)


_reports = msgpack_decoder(DigestReport)


def encode_report(report: DigestReport) -> Digests:
    """Return the message that carries a report."""
    return Digests(msgpack.encode(report))


def decode_report(message: Digests) -> DigestReport:
    """Decode a report. Raises `MalformedError`."""
    try:
        return _reports.decode(message.report)
    except UNREADABLE as error:
        raise MalformedError(f"invalid report of digests: {error}") from error


class DigestHistory:
    """The most recent digests of a replica."""

    def __init__(self, applied_below: int, digest: bytes) -> None:
        self._start = applied_below
        self._digests = bytearray(digest[:DIGEST_BYTES])

    @property
    def slots(self) -> range:
        """The values of `applied_below` whose digests are known."""
        return range(self._start, self._start + len(self._digests) // DIGEST_BYTES)

    def append(self, digest: bytes) -> None:
        """Add the digest after the next entry."""
        self._digests += digest[:DIGEST_BYTES]
        if len(self._digests) > MAX_HISTORY * DIGEST_BYTES:
            dropped = MAX_HISTORY // 2
            del self._digests[: dropped * DIGEST_BYTES]
            self._start += dropped

    def __getitem__(self, applied_below: int) -> bytes:
        offset = (applied_below - self._start) * DIGEST_BYTES
        return bytes(self._digests[offset : offset + DIGEST_BYTES])


@dataclass
class _Bounds:
    """Two nodes were equal after `equal_at` slots, and different after `differs_at`."""

    equal_at: int = -1
    differs_at: int | None = None

    def record(self, applied_below: int, *, is_equal: bool) -> None:
        if applied_below <= self.equal_at:
            return
        is_earlier = self.differs_at is None or applied_below < self.differs_at
        if is_equal:
            self.equal_at = applied_below
            if not is_earlier:  # the difference was overwritten
                self.differs_at = None
        elif is_earlier:
            self.differs_at = applied_below

    def suspects(self) -> range:
        """Return the range of slots that contains the cause of the difference."""
        if self.differs_at is None:
            return range(0)
        return range(max(self.equal_at, 0), max(self.differs_at, 1))


@dataclass
class _Peer:
    """What is known about one epoch of a peer."""

    report: DigestReport
    states: States = field(default_factory=States)
    results: _Bounds = field(default_factory=_Bounds)
    attributes: dict[str, _Bounds] = field(default_factory=dict[str, _Bounds])
    differing: dict[int, bytes] = field(default_factory=dict[int, bytes])
    """The latest of its digests that differ from this node's."""

    def compare_digest(self, slot: int, digest: bytes, own: bytes) -> None:
        self.results.record(slot, is_equal=digest == own)
        if digest != own:
            self.differing[slot] = digest
            if len(self.differing) > MAX_DIFFERING:
                del self.differing[next(iter(self.differing))]

    def bounds_of(self, part: str) -> _Bounds:
        return self.results if part == RESULTS else self.attributes.get(part, _Bounds())

    def is_equal_after(self, part: str, slot: int) -> bool:
        bounds = self.bounds_of(part)
        return bounds.equal_at > slot and bounds.differs_at is None

    def shares(self, parts: Mapping[str, Span]) -> bool:
        """Whether it has equaled this node in each of these parts, after their slots."""
        return all(self.is_equal_after(part, span.last) for part, span in parts.items())

    def differing_parts(self) -> dict[str, Span]:
        suspects = {part: self.bounds_of(part).suspects() for part in (RESULTS, *self.attributes)}
        return {part: Span(slots[0], slots[-1]) for part, slots in suspects.items() if slots}

    def dissent(self, part: str) -> set[object]:
        """Return its checksums of a part, with their slots, since it differs from this node."""
        differs_at = self.bounds_of(part).differs_at
        if differs_at is None:
            return set()
        if part == RESULTS:
            return set(self.differing.items())
        return {
            (slot, key, checksum)
            for slot, checksums in self.states.items()
            for key, checksum in checksums.items()
            if key.name == part and slot >= differs_at
        }

    def disagreements_with(self, other: _Peer) -> dict[str, int]:
        """Return the parts in which two peers differ, with the last slot that may be the cause."""
        parts: dict[str, _Bounds] = {}
        for slot in sorted(self.states.keys() & other.states.keys()):
            theirs = other.states[slot]
            for key, checksum in self.states[slot].items():
                if key in theirs:
                    bounds = parts.setdefault(key.name, _Bounds())
                    bounds.record(slot, is_equal=checksum == theirs[key])
        return {part: bounds.suspects()[-1] for part, bounds in parts.items() if bounds.suspects()}

    def differs_from(self, other: _Peer) -> bool:
        return bool(self.disagreements_with(other)) or self.has_other_results_than(other)

    def has_other_results_than(self, other: _Peer) -> bool:
        slots = self.differing.keys() & other.differing.keys()
        return any(self.differing[slot] != other.differing[slot] for slot in slots)

    def difference(self) -> Difference | None:
        names = tuple(name for name, bounds in self.attributes.items() if bounds.suspects())
        if slots := self.results.suspects():
            return Difference(slots[0], slots[-1], in_results=True, attributes=names)
        if not names:
            return None
        slots = self.attributes[names[0]].suspects()
        return Difference(slots[0], slots[-1], attributes=names)

    def recalled_difference(self, own_id: str) -> Difference | None:
        """Return the subject of its verdict, if this node was against it, and may still be."""
        verdict = self.report.verdict
        if verdict is UNSET or own_id not in verdict.quorum:
            return None
        if self.shares(verdict.parts):
            return None
        return verdict.divergence.difference

    def agrees(self) -> bool:
        return self.results.equal_at >= 0 and self.difference() is None


class Comparison:
    """This node's digests and samples, and how they relate to those of each peer."""

    def __init__(self, applied_below: int, digest: bytes, epoch: int) -> None:
        """Use a new random `epoch` for each start."""
        self.history = DigestHistory(applied_below, digest)
        self.states: States = {}
        self._scans: States = {}
        """The newest reads of large states. They are kept longer: a peer's may end later."""

        self._markers: deque[int] = deque(maxlen=MAX_MARKERS)

        self.missed_below = applied_below
        """Earlier slots may have been chosen before this process ran, as far as its peers show."""

        self._epoch = epoch
        self._peers: dict[str, _Peer] = {}
        self.acknowledged_below = 0
        """The slot after the last acknowledgment that this process has applied."""

    # This node.

    def add_state(self, sample: Sample) -> None:
        """Record a sample of this node's state."""
        _remember(self.states, sample.applied_below, sample.checksums)

    def add_scan(self, sample: Sample) -> None:
        """Record a scan of this node's database, or its state at a marker."""
        _remember(self._scans, sample.applied_below, sample.checksums)
        self._scans = dict(list(self._scans.items())[-REPORTED_STATES:])

    def add_marker(self, slot: int) -> None:
        """Record that this slot has run nothing but a marker."""
        self._markers.append(slot)

    def _before_markers(self, applied_below: int) -> int:
        """Go back over the markers that end here. They cannot have caused a difference."""
        while applied_below - 1 in self._markers:
            applied_below -= 1
        return applied_below

    def acknowledge(self, applied_below: int, digest: bytes) -> None:
        """Forget all differences in results, because the chain of digests restarts."""
        self.history = DigestHistory(applied_below, digest)
        self.acknowledged_below = applied_below
        for peer in self._peers.values():
            peer.results = _Bounds()
            peer.differing.clear()

    def start_over(self, applied_below: int, digest: bytes) -> None:
        """Forget all comparisons, because this node has installed a snapshot."""
        self.history = DigestHistory(applied_below, digest)
        self.states.clear()
        self._scans.clear()
        self.missed_below = max(self.missed_below, applied_below)
        self._epoch += 1
        for node_id, peer in self._peers.items():
            self._peers[node_id] = _Peer(peer.report, peer.states)

    def report_to(self, node_id: str) -> DigestReport:
        """Return the digests that a peer needs to compare itself with this node."""
        known = self.history.slots
        slots = list(known[-RECENT_SLOTS:])
        peer = self._peers.get(node_id)
        if peer is not None:
            slots.append(peer.report.applied_below)  # it may never catch up
            suspects = peer.results.suspects()
            if suspects:
                probed = range(max(suspects.start, known.start), suspects.stop + 1)
                stride = len(probed) // PROBED_SLOTS + 1
                slots += probed[::stride]
        return DigestReport(
            epoch=self._epoch,
            digests={slot: self.history[slot] for slot in slots if slot in known},
            states=self.newest_states(),
            agrees_with=tuple(name for name, peer in self._peers.items() if peer.agrees()),
        )

    def newest_states(self) -> States:
        """Return the samples that were added last, of each component, and the scans.

        A large component is only in snapshots, which the samples of a small one must not displace.
        """
        slots: set[int] = set()
        for component in OWN, OBJECTS:
            sampled = [slot for slot, state in self.states.items() if _covers(state, component)]
            slots.update(sampled[-REPORTED_STATES:])
        newest = {slot: state for slot, state in self.states.items() if slot in slots}
        return self._with_scans(newest)

    def _with_scans(self, samples: States) -> States:
        states = dict(samples)
        for slot, checksums in self._scans.items():
            states[slot] = states.get(slot, {}) | checksums
        return states

    # Its peers.

    def receive(self, node_id: str, report: DigestReport) -> None:
        """Keep a peer's report for `compare`."""
        peer = self._peers.get(node_id)
        if peer is None:
            self.missed_below = max(self.missed_below, report.applied_below, report.log_end)
        if peer is None or peer.report.epoch != report.epoch:
            peer = _Peer(report)
            self._peers[node_id] = peer
        peer.report = report
        for applied_below, checksums in report.states.items():
            _remember(peer.states, applied_below, checksums)

    def keep_only(self, node_ids: Collection[str]) -> None:
        """Forget all other peers."""
        self._peers = {name: peer for name, peer in self._peers.items() if name in node_ids}

    def compare(self) -> None:
        """Compare the slots that both this node and a peer have reached."""
        known = self.history.slots
        for peer in self._peers.values():
            for slot, digest in sorted(peer.report.digests.items()):
                if slot in known:
                    peer.compare_digest(slot, digest, self.history[slot])
            states = self._with_scans(self.states)
            for slot in sorted(peer.states.keys() & states.keys()):
                own = states[slot]
                for key, checksum in peer.states[slot].items():
                    if key in own:
                        bounds = peer.attributes.setdefault(key.name, _Bounds())
                        self._record(bounds, slot, is_equal=checksum == own[key])

    def _record(self, bounds: _Bounds, applied_below: int, *, is_equal: bool) -> None:
        if not is_equal and applied_below > bounds.equal_at:
            applied_below = max(self._before_markers(applied_below), bounds.equal_at + 1)
        bounds.record(applied_below, is_equal=is_equal)

    # Conclusions.

    def groups_in(self, node_ids: Collection[str]) -> list[tuple[str, ...]]:
        """Split these peers into groups within which no difference is known."""
        groups: list[list[str]] = []
        for node_id in sorted(node_ids):
            equal = [group for group in groups if not self._differ(group[0], node_id)]
            if equal:
                equal[0].append(node_id)
            else:
                groups.append([node_id])
        return [tuple(group) for group in groups]

    def _differ(self, one_id: str, other_id: str) -> bool:
        one = self._peers.get(one_id)
        other = self._peers.get(other_id)
        return one is not None and other is not None and one.differs_from(other)

    def is_sampled_by_peer(self, applied_below: int) -> bool:
        """Whether a peer has reported its state after this many slots."""
        return any(applied_below in peer.states for peer in self._peers.values())

    def divergence(self, own_id: str, members: Collection[str]) -> Divergence | None:
        """Describe how this node differs from other members, perhaps as their verdicts recall."""
        agreeing: list[str] = []
        differences: dict[str, Difference] = {}
        for node_id, peer in sorted(self._peers.items()):
            if node_id not in members:
                continue
            difference = peer.difference() or peer.recalled_difference(own_id)
            if difference is not None:
                differences[node_id] = difference
            elif peer.agrees():
                agreeing.append(node_id)
        if not differences:
            return None
        for other_id in differences:
            agreeing = [name for name in agreeing if self._sides_against(name, other_id)]
        own_side = [own_id, *agreeing]
        earliest = min(differences.values(), key=lambda difference: difference.last)
        attributes = unique(name for each in differences.values() for name in each.attributes)
        summary = replace(earliest, attributes=attributes)
        return Divergence(tuple(sorted(own_side)), tuple(differences), summary)

    def _sides_against(self, node_id: str, other_id: str) -> bool:
        """Whether a peer is known to equal this node in all that another one differs in."""
        peer = self._peers[node_id]
        other = self._peers[other_id]
        parts = other.differing_parts()
        verdict = other.report.verdict
        if parts or verdict is UNSET:
            return peer.shares(parts)
        return node_id in verdict.quorum or peer.shares(verdict.parts)

    def verdict(self, own_id: str, quorums: Quorums) -> QuorumVerdict | None:
        """Return the verdict of a quorum that agrees on something else, and so can serve alone."""
        others = [name for name, peer in self._peers.items() if peer.difference() is not None]
        for side in self._agreeing_quorums(others, quorums):
            parts = _outvoted_parts(side, quorums)
            if parts:
                agreeing = [name for name, peer in self._peers.items() if peer.agrees()]
                equal = [name for name in agreeing if self._peers[name].shares(parts)]
                own_side = [own_id, *filter(quorums.is_member, equal)]
                return QuorumVerdict(tuple(sorted(own_side)), tuple(side), parts)
        return None

    def unresolved(
        self, verdict: QuorumVerdict, own_id: str, quorums: Quorums, all_parts: Collection[str]
    ) -> QuorumVerdict | None:
        """Drop the parts of a verdict that were acknowledged, or that a quorum has since shared.

        `all_parts` make up the state. They stand in for any other, as after a conversion.
        """
        resolved: list[str] = []
        for part, span in verdict.parts.items():
            is_acknowledged = part == RESULTS and span.last < self.acknowledged_below - 1
            is_gone = part not in (RESULTS, COMMAND_COUNT, *all_parts)
            parts = all_parts if is_gone else [part]
            if is_acknowledged or self._is_shared(parts, span.last, own_id, quorums):
                resolved.append(part)
        return verdict.without(resolved)

    def extended_to_state(
        self, verdict: QuorumVerdict, all_parts: Collection[str]
    ) -> QuorumVerdict:
        """Add to a verdict on results whether the state differs, as any one of its quorum shows.

        Large states are seldom compared, and the member that will need a snapshot is away by then.
        """
        if RESULTS not in verdict.parts:
            return verdict
        quorum = [peer for name, peer in self._peers.items() if name in verdict.quorum]
        parts = dict(verdict.parts)
        last = parts[RESULTS].last
        for peer in quorum:
            if all(peer.is_equal_after(part, last) for part in all_parts):
                verdict = replace(verdict, was_state_equal=True)
            for part, bounds in peer.attributes.items():
                slots = bounds.suspects()
                is_shared = any(each.is_equal_after(part, verdict.cause.last) for each in quorum)
                if slots and not is_shared:
                    parts.setdefault(part, Span(slots[0], slots[-1]))
        return replace(verdict, parts=parts)

    def doubts(self, part: str, own_verdict: QuorumVerdict | None) -> set[int]:
        """Return the slots in which a peer has differed, if this part was not compared since.

        A stored verdict counts, because a restart may have undone its cause.
        """
        doubts = self.open_disagreements(part)
        for peer in self._peers.values():
            if peer.bounds_of(part).suspects():
                continue
            verdicts = [verdict for verdict in (own_verdict, peer.report.verdict) if verdict]
            slots = [verdict.parts.get(part, verdict.cause).last for verdict in verdicts]
            slots += peer.results.suspects()[-1:]
            doubts.update(slot for slot in slots if not peer.is_equal_after(part, slot))
        return doubts

    def open_disagreements(self, part: str) -> set[int]:
        """Return the slots in which two nodes differ in this part, while a third is on no side.

        It has missed their common snapshot or scan, and there may be no verdict without it.
        """
        peers = self._peers.values()
        own = [slot for peer in peers for slot in peer.bounds_of(part).suspects()[-1:]]
        undecided: set[int] = set()
        for peer in peers:
            if peer.bounds_of(part).suspects():
                continue
            disagreements = [peer.disagreements_with(other) for other in peers if other is not peer]
            slots = own or [each[part] for each in disagreements if part in each]
            undecided.update(slot for slot in slots if not peer.is_equal_after(part, slot))
        return undecided

    def distrusted(self, own_verdict: QuorumVerdict) -> tuple[str, ...]:
        """Return the nodes that may still share this node's state, or that distrust their own."""
        node_ids = set(own_verdict.own_side)
        for node_id, peer in self._peers.items():
            verdict = peer.report.verdict
            if verdict is not UNSET and verdict.distrusts_state:
                node_ids.add(node_id)
            elif peer.difference() is not None:
                node_ids.discard(node_id)
            elif peer.agrees() and node_id not in own_verdict.quorum:
                node_ids.add(node_id)  # even if it was not compared in what differs
        return tuple(sorted(node_ids))

    def has_split(self, verdict: QuorumVerdict, quorums: Quorums) -> bool:
        """Whether the nodes behind a verdict are known to differ, so that no quorum agrees."""

        def differ(one_id: str, other_id: str) -> bool:
            one = self._peers.get(one_id)
            other = self._peers.get(other_id)
            if one is None or other is None:
                return False
            if one.disagreements_with(other):
                return True
            return not verdict.is_about_state and one.has_other_results_than(other)

        others = [name for name in quorums.members if name not in verdict.own_side]
        sides = [[other for other in others if not differ(one, other)] for one in others]
        is_unanimous = all(side == others for side in sides)
        return not is_unanimous and not any(_is_quorum(side, quorums) for side in sides)

    def outvoted_state_of(self, node_id: str, own_id: str, quorums: Quorums) -> Difference | None:
        """Return how the state of a peer differs from that of a quorum, if that is known."""
        peer = self._peers.get(node_id)
        if peer is None:
            return None
        verdict = peer.report.verdict
        if verdict is not UNSET and verdict.distrusts_state:
            return verdict.divergence.difference
        for part, bounds in peer.attributes.items():  # its own verdict may be on its way
            suspects = bounds.suspects()
            if suspects and self._is_shared([part], suspects[-1], own_id, quorums):
                return peer.difference()
        return None

    def disagreement(self, own_id: str, members: Collection[str]) -> QuorumVerdict | None:
        """Return how this node differs from the members that would send it a snapshot."""
        disagreement: QuorumVerdict | None = None
        for node_id, peer in sorted(self._peers.items()):
            verdict = peer.report.verdict
            is_sender = node_id in members and (verdict is UNSET or not verdict.distrusts_state)
            if is_sender and (parts := peer.differing_parts()):
                disagreement = QuorumVerdict((own_id,), (node_id,), parts).merge(disagreement)
        return disagreement

    def _is_shared(self, parts: Collection[str], slot: int, own_id: str, quorums: Quorums) -> bool:
        """Whether a quorum was equal to this node in these parts, at some time after this slot."""
        spans = dict.fromkeys(parts, Span(slot, slot))
        equal = [name for name, peer in self._peers.items() if peer.shares(spans)]
        return _is_quorum([own_id, *equal], quorums)

    def _agreeing_quorums(
        self, node_ids: Collection[str], quorums: Quorums
    ) -> Iterator[dict[str, _Peer]]:
        """Yield the quorums of these peers that know of no difference among themselves.

        An outvoted peer does not count. Otherwise, all members could end up with a verdict.
        """
        peers = {
            name: peer
            for name, peer in sorted(self._peers.items())
            if name in node_ids and quorums.is_member(name) and peer.report.verdict is UNSET
        }
        for node_id, peer in peers.items():
            side = [name for name in peers if name == node_id or name in peer.report.agrees_with]
            if _is_quorum(side, quorums):
                yield {name: peers[name] for name in side}


def _is_quorum(node_ids: Collection[str], quorums: Quorums) -> bool:
    return quorums.has_phase1(node_ids) and quorums.has_phase2(node_ids)


def _outvoted_parts(side: Mapping[str, _Peer], quorums: Quorums) -> dict[str, Span]:
    """Return the parts in which a quorum differs from this node, and has one checksum.

    Its own word is not enough for a lasting verdict: it may not have compared that slot yet.
    """
    parts: dict[str, Span] = {}
    attributes = unique(name for peer in side.values() for name in peer.attributes)
    for part in RESULTS, *attributes:
        holders: dict[object, list[str]] = {}
        for node_id, peer in side.items():
            for checksum in peer.dissent(part):
                holders.setdefault(checksum, []).append(node_id)
        groups = sorted({tuple(group) for group in holders.values()})
        agreeing = next((group for group in groups if _is_quorum(group, quorums)), None)
        if agreeing is not None:
            suspects = [side[name].bounds_of(part).suspects() for name in agreeing]
            parts[part] = earliest_of(Span(slots[0], slots[-1]) for slots in suspects)
    return parts


def _covers(checksums: Checksums, component: str) -> bool:
    return any(key.component == component for key in checksums)


def _remember(states: States, applied_below: int, checksums: Checksums) -> None:
    known = states.pop(applied_below, {})  # reinserting it makes it the newest
    states[applied_below] = known | checksums
    if len(states) > MAX_STATES:
        del states[next(iter(states))]
