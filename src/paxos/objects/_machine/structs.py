"""The structs in the replicated state of objects. `Since` marks the version that added a field."""

from typing import Annotated, NamedTuple  # no future annotations: they slow the import

from msgspec import Struct

from paxos.state_machine._types.versions import Since


class Stored(Struct, forbid_unknown_fields=True, gc=False):
    """One object."""

    kind: str
    """The declared type, such as `dict[str, int]`."""

    entries: dict[bytes, bytes] = {}
    changed: int = 0
    """The number of its latest change."""

    dropped: int = 0
    """The number of its latest change that has been dropped from the history."""

    first: int = 0
    """The number of a queue's first item. The key of an item is its number."""

    end: int = 0
    """The number of a queue's next item."""

    leased: Annotated[dict[bytes, int], Since(2)] = {}
    """The lease of each ephemeral key."""

    attempts: Annotated[dict[bytes, int], Since(3)] = {}
    """The attempt count of each ready queue item that has been attempted."""

    delayed: Annotated[dict[bytes, tuple[bytes, int]], Since(3)] = {}
    """The delayed items of a queue and their attempt counts, by timer key."""


class RawChange(Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """One change of one object."""

    number: int
    name: str
    key: bytes | None
    """None if the whole object was deleted."""

    value: bytes | None
    """None if the key was removed."""


class Watched(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """An object, and the number of the last change that a watcher has seen."""

    name: str
    kind: str
    number: int
    prefix: bytes = b""
    """Only keys with this prefix are watched."""


class Page(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Some entries of an object: the result of `page` or `view`."""

    number: int
    """The number of the latest change that the entries reflect."""

    start: int
    """The position to request next, or 0 after the last page."""

    entries: list[tuple[bytes, bytes]]


class Exported(Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """An entry or a job, with what a dump keeps of it. Times are in milliseconds."""

    key: bytes
    value: bytes
    ttl: int | None = None
    delay: int | None = None
    attempts: int = 0


class Retry(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """What happens to a queue item if an attempt fails. The consumer chooses this."""

    delay: int = 0
    """The delay before the first retry, in milliseconds."""

    max_attempts: int | None = None
    dead_letters: str | None = None


class QueueStats(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The number of items of a queue in each state, as `Queue.stats` returns it.

    Attributes:
        ready: The items that can be taken now.
        delayed: The items that are waiting for their `delay`, or for their next attempt.
        in_progress: The items that workers have taken.
    """

    ready: int
    delayed: int
    in_progress: int


class ObjectInfo(Struct, frozen=True, array_like=True, forbid_unknown_fields=True, gc=False):
    """An object, as `ObjectCluster.list_objects` returns it.

    Attributes:
        name: The name of the object.
        type: Its declared type, such as `dict[str, int]` or `counter`.
        size: The number of its keys or items, as `size` returns it. A counter has size 1.
    """

    name: str
    type: str
    size: int


class Taken(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """An item that was taken from a queue. It returns there unless it is acknowledged."""

    token: int
    queue: str | None
    """None if the queue has been deleted since."""

    item: bytes
    attempts: Annotated[int, Since(3)] = 0
    """How many times it has been attempted."""

    retry: Annotated[Retry | None, Since(3)] = None
    """The retry options of the current attempt, or None if no attempt has been recorded."""

    is_redelivery: Annotated[bool, Since(5)] = False
    """Whether it had been taken before, and has returned to its queue."""


class Source(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A queue to take items from, and the retry options for them."""

    name: str
    kind: str
    retry: Retry | None


class Batch(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """The result of `take_many`."""

    items: list[Taken]
    ready: list[str]
    """The queues that still have ready items."""


class LockLease(Struct, forbid_unknown_fields=True):
    """The lease of one client. All its claims end with it."""

    length: int
    """The duration in milliseconds."""

    ends: int | None = None
    """The expiry in log time. None until the next tick, which also counts time that had passed
    before the renewal.
    """

    claims: dict[int, str] = {}
    """The lock that each claim holds or waits for, by claim number. For a queue, see `line_of`."""

    taken: Annotated[dict[int, Taken], Since(2)] = {}
    """The queue items that the client has taken, by claim number."""

    objects: Annotated[dict[str, None], Since(2)] = {}
    """The objects in which the client set keys under version 2. See `ObjectState.owned`."""

    tickets: Annotated[dict[int, int], Since(3)] = {}
    """The `QueuedClaim.ticket` of each claim, by claim number."""

    process: Annotated[tuple[str, int] | None, Since(3)] = None
    """The host name and process ID of the client, if it has reported them."""

    with_options: Annotated[dict[int, None], Since(9)] = {}
    """The numbers of the claims of `take_job`. Their items cannot fail before `attempt`."""


class Claim(Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """A client's request for a lock, held or waiting, as `ObjectCluster.contenders` returns it.

    Attributes:
        lease: The ID of the client's lease.
        number: The number of the request within that lease.
        note: The note that the client gave, such as its address.
        token: The fencing token, or 0 while the client is waiting.
    """

    lease: int
    number: int
    note: str
    token: int

    @property
    def fencing_token(self) -> int:
        """The same as `token`, by the name that `HeldLock` uses."""
        return self.token


class QueuedClaim(Claim, frozen=True):
    """A claim as the log stores it."""

    ticket: Annotated[int, Since(3)] = 0
    """Increases along the wait queue, so that a binary search finds the claim. 0 for a claim that
    was made before version 3.
    """

    kind: Annotated[str, Since(3)] = "lock"
    """The declared kind of the lock. All its claims must agree on it."""

    limit: Annotated[int, Since(3)] = 1
    """The maximum number of concurrent holders, including this one."""


class Contender(Claim, frozen=True, array_like=False, omit_defaults=True):
    """A `Claim` with the process that made it, as `ObjectCluster.list_locks` returns it.

    Attributes:
        exclusive: Whether it excludes all other holders, as a writer does.
        host: The client's host name. None if the log has not recorded it.
        pid: The client's process ID. None if the log has not recorded it.
        held_for: How many seconds it has held the lock, at least. This can be a few seconds or 3%
            too low. None for a waiter.
    """

    exclusive: bool
    host: str | None
    pid: int | None
    held_for: float | None = None  # the client adds it, from a query of its own


class LockInfo(Struct, frozen=True, forbid_unknown_fields=True):
    """A lock that is held, as `ObjectCluster.list_locks` returns it.

    Attributes:
        name: The name of the lock.
        kind: `"lock"` (also for an election), `"rwlock"`, or a string like `"semaphore(limit=5)"`.
        holders: The claims that hold it, oldest first.
        waiters: The claims that are waiting for it, in order.
    """

    name: str
    kind: str
    holders: list[Contender]
    waiters: list[Contender]


class Terms(NamedTuple):
    """The mode in which a lock is requested."""

    kind: str = "lock"
    """The kind of the lock, on which all contenders must agree."""

    limit: int = 1
    """The maximum number of concurrent holders, including this one."""


PLAIN = Terms()
READ = Terms("rwlock", 1 << 62)
WRITE = Terms("rwlock", 1)


def semaphore_of(limit: int) -> Terms:
    """Return the lock mode of a semaphore."""
    return Terms(f"semaphore(limit={limit})", limit)
