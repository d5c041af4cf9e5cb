"""Compares a replica with those of its peers.

Nodes are seldom at the same slot, so each keeps its recent digests, and reports some of them. The
digest is a chain: two nodes agree up to some slot, and differ from then on. While that slot is
unknown, their reports cover the range that contains it, which narrows it in each round.
"""

from collections.abc import Collection
from dataclasses import dataclass, field
from typing import Annotated, Final, TypeAlias

from msgspec import Meta, Struct, msgpack
from msgspec.structs import replace

from paxos.codec.decision import UNREADABLE, MalformedError, Name, Number
from paxos.codec.decoders import msgpack_decoder
from paxos.engine._divergence.findings import Difference, Divergence, unique
from paxos.engine._divergence.record import Sample
from paxos.engine._extensions import OfferKind
from paxos.engine.rpc import Offer
from paxos.quorum import Quorums
from paxos.state_machine._checksums import OBJECTS, OWN, Checksums

COMPARES_DIGESTS: Final = OfferKind.DIGESTS.wrap()
"""A marker that follows a handshake. Only a peer that has sent it gets reports."""

DIGEST_BYTES: Final = 8
MAX_HISTORY: Final = 1 << 16
"""How much of each digest is kept, and for how many slots. Half of them are dropped at a time."""

RECENT_SLOTS: Final = 8
PROBED_SLOTS: Final = 64
"""How many digests a report has from the newest slots, and from a range that has a difference."""

REPORTED_STATES: Final = 2
MAX_STATES: Final = 32
"""How many samples of each component a report has, and how many are kept of each node."""

States: TypeAlias = dict[int, Checksums]


class FirstRun(Struct, frozen=True, omit_defaults=True):
    """What a node can vouch for, if its own replay has not differed."""

    start: Number
    """Its process was running before this slot and all later ones were chosen."""

    is_state_checked: bool
    """Whether the state that it has replayed was compared with a sample."""

    code: Number | None = None
    """A checksum of the fingerprints of its commands."""

    def covers(self, replayed: Difference) -> bool:
        """Whether the node ran the entries of this difference when they were new."""
        if replayed.in_results:
            return self.start <= replayed.first
        return self.is_state_checked and self.start <= replayed.last


class DigestReport(Struct, frozen=True):
    """What a node tells a peer. Digests and states are keyed by the number of applied slots."""

    epoch: Number
    """It changes when the sender restarts or installs a snapshot, which may change its side."""

    digests: Annotated[dict[Number, bytes], Meta(max_length=1024)]
    states: Annotated[dict[Number, Checksums], Meta(max_length=MAX_STATES)]
    agrees_with: tuple[Name, ...]
    first_run: FirstRun | None
    wants_reply: bool = False

    @property
    def applied_below(self) -> int:
        """How many slots the sender has applied."""
        return max(self.digests or self.states, default=0)

    def withheld(self) -> "DigestReport":
        """Return a report that only says how far the sender is, and so takes no side."""
        return DigestReport(self.epoch, {}, {self.applied_below: {}}, (), first_run=None)


_reports = msgpack_decoder(DigestReport)


def encode_report(report: DigestReport) -> Offer:
    """Return the message that carries a report."""
    return OfferKind.DIGESTS.wrap(msgpack.encode(report))


def decode_report(offer: Offer) -> DigestReport:
    """Decode a report. Raises `MalformedError`."""
    try:
        return _reports.decode(offer.description)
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

    def difference(self) -> Difference | None:
        names = tuple(name for name, bounds in self.attributes.items() if bounds.suspects())
        if slots := self.results.suspects():
            return Difference(slots[0], slots[-1], in_results=True, attributes=names)
        if not names:
            return None
        slots = self.attributes[names[0]].suspects()
        return Difference(slots[0], slots[-1], attributes=names)

    def agrees(self) -> bool:
        return self.results.equal_at >= 0 and self.difference() is None


class Comparison:
    """This node's digests and samples, and how they relate to those of each peer."""

    def __init__(self, applied_below: int, digest: bytes, epoch: int) -> None:
        """Use a new random `epoch` for each start."""
        self.history = DigestHistory(applied_below, digest)
        self.states: States = {}
        self._scans: States = {}
        """The newest scans of a database. They are kept longer, because a peer's may end later."""

        self.missed_below = applied_below
        """Earlier slots may have been chosen before this process ran, as far as its peers show."""

        self._epoch = epoch
        self._peers: dict[str, _Peer] = {}
        self._acknowledged_below = 0

    # This node.

    def add_state(self, sample: Sample) -> None:
        """Record a sample of this node's state."""
        _remember(self.states, sample.applied_below, sample.checksums)

    def add_scan(self, sample: Sample) -> None:
        """Record a scan of this node's database."""
        self._scans[sample.applied_below] = sample.checksums
        self._scans = dict(list(self._scans.items())[-REPORTED_STATES:])

    def acknowledge(self, applied_below: int, digest: bytes) -> None:
        """Forget all differences in results, because the chain of digests restarts."""
        self.history = DigestHistory(applied_below, digest)
        self._acknowledged_below = applied_below
        for peer in self._peers.values():
            peer.results = _Bounds()

    def start_over(self, applied_below: int, digest: bytes) -> None:
        """Forget all comparisons, because this node has installed a snapshot."""
        self.history = DigestHistory(applied_below, digest)
        self.states.clear()
        self._scans.clear()
        self.missed_below = max(self.missed_below, applied_below)
        self._epoch += 1
        for node_id, peer in self._peers.items():
            self._peers[node_id] = _Peer(peer.report, peer.states)

    def report_to(self, node_id: str, first_run: FirstRun | None) -> DigestReport:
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
            first_run=first_run,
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
            self.missed_below = max(self.missed_below, report.applied_below)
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
                    peer.results.record(slot, is_equal=digest == self.history[slot])
            states = self._with_scans(self.states)
            for slot in sorted(peer.states.keys() & states.keys()):
                own = states[slot]
                for key, checksum in peer.states[slot].items():
                    if key in own:
                        bounds = peer.attributes.setdefault(key.name, _Bounds())
                        bounds.record(slot, is_equal=checksum == own[key])

    # Conclusions.

    def is_sampled_by_peer(self, applied_below: int) -> bool:
        """Whether a peer has reported its state after this many slots."""
        return any(applied_below in peer.states for peer in self._peers.values())

    def divergence(self, own_id: str, members: Collection[str]) -> Divergence | None:
        """Describe how this node differs from other members, if it does."""
        own_side = [own_id]
        differences: dict[str, Difference] = {}
        for node_id, peer in sorted(self._peers.items()):
            if node_id not in members:
                continue
            difference = peer.difference()
            if difference is not None:
                differences[node_id] = difference
            elif peer.agrees():
                own_side.append(node_id)
        if not differences:
            return None
        earliest = min(differences.values(), key=lambda difference: difference.last)
        attributes = unique(name for each in differences.values() for name in each.attributes)
        summary = replace(earliest, attributes=attributes)
        return Divergence(tuple(sorted(own_side)), tuple(differences), summary)

    def is_outvoted(self, quorums: Quorums) -> bool:
        """Whether a quorum agrees on something else, and so can serve without this node."""
        others = {name: peer for name, peer in self._peers.items() if peer.difference() is not None}
        for node_id, peer in others.items():
            side = [name for name in others if name == node_id or name in peer.report.agrees_with]
            if quorums.has_phase1(side) and quorums.has_phase2(side):
                return True
        return False

    def witness_of(self, replayed: Difference, members: Collection[str]) -> str | None:
        """Return a member whose first run matches this node's replay."""
        agreeing = self.agreeing_on(replayed, members)
        return next((name for name, run in agreeing.items() if run.covers(replayed)), None)

    def agreeing_on(self, replayed: Difference, members: Collection[str]) -> dict[str, FirstRun]:
        """Return the members that match this node's replay, and whose own has not differed."""
        agreeing: dict[str, FirstRun] = {}
        if replayed.in_results and replayed.first < self._acknowledged_below:
            return agreeing  # the digest no longer covers those results
        for node_id, peer in self._peers.items():
            first_run = peer.report.first_run
            if node_id not in members or first_run is None or not peer.agrees():
                continue
            compared = [peer.attributes.get(name, _Bounds()) for name in replayed.attributes]
            if all(bounds.equal_at > replayed.last for bounds in [peer.results, *compared]):
                agreeing[node_id] = first_run
        return agreeing


def _covers(checksums: Checksums, component: str) -> bool:
    return any(key.component == component for key in checksums)


def _remember(states: States, applied_below: int, checksums: Checksums) -> None:
    known = states.pop(applied_below, {})  # reinserting it makes it the newest
    states[applied_below] = known | checksums
    if len(states) > MAX_STATES:
        del states[next(iter(states))]
