"""What a `LeaseClient` keeps track of: claims, batches of claims, and their releases."""

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum, auto

from paxos.objects._machine.machine import Objects
from paxos.objects._machine.structs import Batch, Source, Taken
from paxos.state_machine._classes.application import Call
from paxos.timing import NEVER


class ClaimState(Enum):
    """Where a claim is in its life cycle. Only `LeaseClient` changes it."""

    WANTED = auto()
    """The log is not known to have the claim under the current lease."""

    QUEUED = auto()
    BUSY = auto()
    """The log has confirmed that the claim was still queued after its deadline."""

    HELD = auto()
    RELEASED = auto()
    """Changes to `LOST` if the claim was held, but was already gone when the release arrived."""

    LOST = auto()
    ACKNOWLEDGING = auto()
    ACKNOWLEDGED = auto()
    UNACKNOWLEDGED = auto()
    """Lost while `ACKNOWLEDGING`. A late reply may still make it `ACKNOWLEDGED`."""


@dataclass(eq=False, slots=True)
class LockRequest:
    """A lock or a queue item that this client holds or is waiting for."""

    lock: str
    """The name of the lock or queue."""

    claim: Callable[[int, int], Call[int | None]]
    """Returns the command that claims it, given the lease and the claim number."""

    number: int
    fencing_token: int = 0
    """0 until the claim is granted, and again once it is released or lost."""

    state: ClaimState = ClaimState.WANTED
    lease: int = 0
    """The lease under which the log may have this claim, or 0 if no claim has to be released."""

    claimed_under: int = 0
    """The lease of the claim that is in flight, or 0."""

    claim_at: float = -NEVER
    """The earliest time to send the claim again."""

    deadline: float = NEVER
    """When the caller stops waiting."""

    is_refundable: bool = False
    """Whether releasing the item refunds its attempt, and does not count as a failure."""

    return_delay: int = 0
    """The milliseconds until the released item is ready again. A delay also refunds its attempt."""

    release_at: float = -NEVER
    """The earliest time to release the claim. After a loss, its block gets time to stop."""

    releases: int = 0
    """How many of its releases and acknowledgments the log has yet to answer."""

    may_be_released: bool = False
    """Whether a release may have been applied unnoticed. The next one then finds no claim."""

    is_item: bool = False
    goes_to_back: bool = False
    """Whether the released item is refunded and appended, even without a `return_delay`."""

    has_waited: bool = False
    """Whether the claim was ever `QUEUED`."""

    give_up_at: float = NEVER
    """When the call that waits for the claim must end, even if the cluster does not answer."""

    @property
    def in_line(self) -> bool:
        """Whether the log has this claim under the current lease."""
        return self.state in (ClaimState.QUEUED, ClaimState.BUSY, ClaimState.HELD)

    @property
    def is_busy(self) -> bool:
        """Whether its wait has timed out."""
        return self.state is ClaimState.BUSY

    @property
    def is_lost(self) -> bool:
        """Whether it was granted, and then expired or was taken away."""
        return self.state in (ClaimState.LOST, ClaimState.UNACKNOWLEDGED)

    @property
    def is_finishing(self) -> bool:
        """Whether the item's acknowledgment was sent. It takes the place of a release."""
        unconfirmed = ClaimState.ACKNOWLEDGING, ClaimState.UNACKNOWLEDGED
        return self.state in unconfirmed or self.is_acknowledged

    @property
    def is_acknowledged(self) -> bool:
        """Whether the log has removed the item from its queue."""
        return self.state is ClaimState.ACKNOWLEDGED

    @property
    def is_there(self) -> bool:
        """Whether the request was granted, even if the lock has been lost since."""
        return self.fencing_token > 0 or self.is_lost


@dataclass(eq=False, slots=True)
class BatchRequest:
    """A request for the items that are ready now. Each item that it gets is a `LockRequest`."""

    sources: list[Source]
    is_ordered: bool
    limit: int

    lease: int = 0
    """The lease of the call that is in flight, or 0."""

    first: int = 0
    """The first of the `limit` claim numbers that are reserved for that call."""

    send_at: float = -NEVER
    is_done: bool = False
    granted: dict[LockRequest, Taken] = field(default_factory=dict[LockRequest, Taken])
    ready: list[str] = field(default_factory=list[str])
    """The queues that had items left."""

    def command(self, lease: int, first: int) -> Call[Batch | None]:
        """Return the command that takes the items."""
        return Objects.take_many.call(self.sources, self.is_ordered, self.limit, lease, first)


@dataclass(eq=False, slots=True)
class Release:
    """A release, a refund or an acknowledgment that the log has not answered."""

    request: LockRequest
    lease: int
    call: Call[bool]
    was_held: bool
    """Whether the claim was granted, and not known to be lost, when its block ended."""

    send_at: float
    """When to send it. NEVER while it is in flight."""
