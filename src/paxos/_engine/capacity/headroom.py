"""How much the state may grow before a member runs out of memory or disk space. No I/O.

Each member measures what is free, subtracts what its current state may still need, and reports the
rest. The leader refuses growth once the members that have room would no longer form a quorum.
"""

from collections.abc import Iterable
from typing import Final, NamedTuple

from msgspec import Struct

from paxos._wire.peers import HeadroomReport
from paxos.messages import Number
from paxos.timing import NEVER

SMALL_STATE: Final = 8 << 20
"""A smaller state may always grow: it is not what endangers a node, and refusals would not help."""

LOW_SHARE: Final = 0.25
"""A member warns once its state can grow by less than this share: at 80% of its maximum size."""

AMPLE_ROOM: Final = 1 << 30
"""Bytes of headroom that writes cannot use up within a few seconds."""

REPORT_LIFETIME: Final = 10.0
"""Seconds after which a report is ignored. Members with a small state send none."""

LARGE_WRITE: Final = 4096
"""A node that is compacting a tight disk accepts no request or entry larger than this."""


class Free(NamedTuple):
    """What a node has measured, in bytes. None means unknown."""

    pages: int | None
    """The memory that the host and the cgroups have left."""

    addresses: int | None
    """The memory that the resource limits have left."""

    in_allocator: int
    """The memory that the allocator can reuse, but that the resource limits count as used."""

    resident: int
    """The memory of the process, or 0."""

    disk: int | None
    """The free disk space."""

    own_files: int
    """The disk space of the node's log and snapshots."""

    segment: int
    """The size of a segment of the log."""

    storage_files: int = 0
    """The disk space of the machine's own storage, including its journal."""


class Headroom(Struct, frozen=True):
    """What a member reports. All figures are in bytes."""

    objects: Number
    """The data of the objects at that time, so that the leader can add their later growth."""

    state: Number
    """The part of the state whose growth can be refused."""

    room: dict[str, int]
    """How much the state may grow, for each resource that could be measured. Negative if the
    member is already short.
    """

    measured: Headroom | None = None
    """The same without the growth that is only assumed, if a snapshot can soon tell which is right.
    """

    def limit(self, resource: str) -> int:
        """Return the data of the objects from which the member lacks this resource."""
        return self.objects + max(self.room[resource], SMALL_STATE - self.state)

    def lacking(self, objects: int) -> list[str]:
        """Return the resources that do not suffice for this much data of the objects."""
        return [name for name in RESOURCES if name in self.room and objects >= self.limit(name)]

    @property
    def low(self) -> list[str]:
        """The resources that are about to run out, or have."""
        if self.state < SMALL_STATE:
            return []
        return [name for name, room in self.room.items() if room < LOW_SHARE * self.state]

    @property
    def is_ample(self) -> bool:
        """Whether the member has so much room that it can measure less often."""
        return all(room >= AMPLE_ROOM for room in self.room.values())


MEMORY: Final = "memory"
DISK: Final = "disk"
RESOURCES: Final[tuple[str, ...]] = (MEMORY, DISK)


def report_of(headroom: Headroom) -> HeadroomReport:
    """Return the message that tells a peer about this headroom."""
    measured = None if headroom.measured is None else report_of(headroom.measured)
    return HeadroomReport(headroom.objects, headroom.state, headroom.room, measured)


def headroom_in(report: HeadroomReport) -> Headroom:
    """Return the headroom that a peer has reported."""
    measured = report.measured
    inner = None if measured is None else Headroom(measured.objects, measured.state, measured.room)
    return Headroom(report.objects, report.state, report.room, inner)


class _Received(NamedTuple):
    headroom: Headroom
    admitted: int
    """The value of `HeadroomTable.admitted` when it arrived."""

    expires_at: float

    def limit(self, resource: str) -> int:
        """Return the sum of the objects' data and `admitted` at which the resource runs out."""
        return self.headroom.limit(resource) + self.admitted


class HeadroomTable:
    """The latest report of each member, including this node."""

    def __init__(self) -> None:
        self.own: Headroom | None = None
        """None until this node has measured it."""

        self.admitted = 0
        """The total bytes of admitted requests, which estimate the growth of a user's machine."""

        self.is_compacting = False
        """Whether this node's log must not outrun the snapshot that it is writing."""

        self._own_admitted = 0
        self._received: dict[str, _Received] = {}
        self._limits: list[int] = []
        self._lowest_limit = NEVER

    def record(self, node_id: str, headroom: Headroom, now: float) -> None:
        """Replace a member's report, and drop those that have expired."""
        self._received = {
            sender: report for sender, report in self._received.items() if now < report.expires_at
        }
        self._received[node_id] = _Received(headroom, self.admitted, now + REPORT_LIFETIME)
        self._limits = [
            report.limit(resource)
            for report in self._received.values()
            for resource in report.headroom.room
        ]
        self._lowest_limit = min(self._limits, default=NEVER)

    def record_own(self, node_id: str, headroom: Headroom, now: float) -> None:
        """Replace this node's report."""
        self.own = headroom
        self._own_admitted = self.admitted
        self.record(node_id, headroom, now)

    def state(self, objects: int) -> int:
        """Estimate the present `Headroom.state`, given the present data of the objects."""
        if self.own is None:
            return objects
        growth = objects - self.own.objects + self.admitted - self._own_admitted
        return self.own.state + growth

    def all_have_room(self, objects: int) -> bool:
        """Whether `shortages` is certain to be empty. This is much faster."""
        return objects + self.admitted < self._lowest_limit

    def room_to_next_limit(self, objects: int) -> float:
        """Return the growth after which a member lacks a resource that suffices now."""
        used = objects + self.admitted
        if used < self._lowest_limit:
            return self._lowest_limit - used
        return min((limit - used for limit in self._limits if used < limit), default=NEVER)

    def shortages(self, members: Iterable[str], objects: int, now: float) -> dict[str, list[str]]:
        """Return the members that lack room for this much data, and what each of them lacks."""
        found: dict[str, list[str]] = {}
        for node_id in members:
            report = self._received.get(node_id)
            if report is None or now >= report.expires_at:
                continue
            lacking = report.headroom.lacking(objects + self.admitted - report.admitted)
            if lacking:
                found[node_id] = lacking
        return found

    def measured(self, node_id: str) -> Headroom:
        """Return what a member in `shortages` has measured, without any assumed growth."""
        headroom = self._received[node_id].headroom
        return headroom.measured or headroom

    def is_any_low(self) -> bool:
        """Whether some member is about to run out of room."""
        return any(report.headroom.low for report in self._received.values())
