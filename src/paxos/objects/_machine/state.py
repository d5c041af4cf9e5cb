"""The replicated state of all objects, and what its subjects share."""

from abc import abstractmethod
from collections import deque
from collections.abc import Callable, Iterable, Iterator, MutableSequence, Sized
from hashlib import blake2b
from itertools import chain, islice
from operator import attrgetter
from typing import (
    TYPE_CHECKING,
    Annotated,
    ClassVar,
    Final,
    NamedTuple,
    Self,
    TypeAlias,
    cast,
)

from msgspec import Struct

from paxos._engine.calls.long_poll import Touched
from paxos._engine.leadership.wall_clocks import Mark, Reading
from paxos.objects._machine.change_index import ChangeIndex
from paxos.objects._machine.epochs import Epoch, HiddenKey
from paxos.objects._machine.local_clock import LocalClock
from paxos.objects._machine.sizes import Sizes
from paxos.objects._machine.structs import LockLease, QueuedClaim, RawChange, Retry, Stored, Taken
from paxos.objects._machine.takers import Takers
from paxos.objects._machine.views import Views
from paxos.state_machine._classes.application import TypedStateMachine
from paxos.state_machine._classic.undo import Tracker
from paxos.state_machine._classic.untracking import untracker
from paxos.state_machine._errors import CommandError
from paxos.state_machine._types.versions import Since

BOUNDED: Final = 3
"""The version that introduced timers, and bounded the work that one command may do."""

PRECISE: Final = 4
"""The version from which timers fire on time, and are freed with their object."""

SERVES_MACHINES: Final = 6
"""The version from which your own state machine can have `Timers` and an `Outbox`."""

KEEPS_FAILED_TIMERS: Final = 7
RESETS_TIME: Final = 7

SAFE_DEFAULTS: Final = 9
"""The version from which timers count downtime, and other defaults give no wrong answer."""

BULK_WRITES: Final = 10
"""The version with quicker commands for transactions and acknowledgments. It needs level 2."""

ITEM_BYTES: Final = 64
"""The approximate size of an item without its key and value."""

LARGEST: Final = (1 << 63) - 1

ONLY: Final = b""
"""The key under which a counter stores its value."""

Timer: TypeAlias = tuple[str, str, bytes]
"""The ID of a timer: its kind, a name and a key."""

Wait: TypeAlias = tuple[int, int]
"""A timer's number, and at least how many milliseconds ago it and all earlier ones were set."""


class RunningSuspect(NamedTuple):
    """The attempt of a suspect."""

    is_last: bool
    had_neighbors: bool


class QueueMarks(Struct, forbid_unknown_fields=True, gc=False):
    """The returned items of one queue, each with the token of its previous delivery."""

    offset: int = 0
    """The unique number of an item that has never been delivered is this plus its position."""

    ready: dict[int, int] = {}
    """The tokens by position."""

    positions: dict[int, int] = {}
    """The inverse of `ready`."""

    delayed: dict[int, int] = {}
    """The tokens by the number of the delayed item."""

    failures: Annotated[dict[int, int], Since(SAFE_DEFAULTS)] = {}
    """How often each waiting or taken item has failed, by the token of its latest delivery."""


class ObjectState(TypedStateMachine):
    """All fields. Their order is the layout of a snapshot, so a new field goes last."""

    # These are not in `vars`, so they are not replicated.
    __slots__ = ("_index", "_takers", "_touched", "_views", "local_clock", "sizes", "trimmed")
    if TYPE_CHECKING:
        _index: ChangeIndex
        _takers: Takers
        _touched: Touched
        """The names and leases whose waiting queries may have a new result."""

        _views: Views
        local_clock: LocalClock
        sizes: Sizes
        trimmed: MutableSequence[RawChange]
        """Gets the changes that are dropped, for the trail."""

    _is_inspected_late: ClassVar[bool] = True
    max_changes: ClassVar[int] = 4096
    """How many changes are kept. A watcher that falls further behind rereads the object."""

    max_change_bytes: ClassVar[int] = 1 << 20
    page_bytes: ClassVar[int] = 500_000
    """The maximum size of one result. Only a single larger item exceeds it."""

    page_items: ClassVar[int] = 1000
    """The maximum number of entries in one page. The later pages of a view may have more."""

    max_removed: ClassVar[int] = 500
    """How many keys of ended leases one command removes. Later ticks remove the rest."""

    max_lapsed: ClassVar[int] = 10_000
    """How many lapsed keys and expired leases are remembered. Most owners never return."""

    max_lapsed_bytes: ClassVar[int] = 8 << 20
    """The size limit of `lapsed_values`. A key whose value is dropped is not restored."""

    max_returned: ClassVar[int] = 200
    """How many items of ending leases one command returns. Later ticks return the rest."""

    # Keys and their history.

    objects: dict[str, Stored]
    changes: dict[int, RawChange]
    """The latest changes of all objects, by number."""

    change_bytes: int = 0
    last: int = 0
    """The number of the latest change."""

    # Leases and locks.

    locks: dict[str, list[QueuedClaim]]
    """The claims on each lock, in order of arrival: first its holders, and then its waiters."""

    leases: dict[int, LockLease]
    now: int = 0
    """The log time in milliseconds."""

    token: int = 0
    """The latest fencing token."""

    owned: Annotated[dict[int, dict[str, dict[bytes, None]]], Since(BOUNDED)]
    """The ephemeral keys of each lease, by object."""

    ended: Annotated[dict[int, None], Since(BOUNDED)]
    """The leases that have ended but still own keys."""

    ending: Annotated[dict[int, None], Since(5)]
    """The leases that remain only until their items are back in their queues."""

    # Timers.

    starting: Annotated[dict[Timer, tuple[int, int]], Since(BOUNDED)]
    """The number and the delay of each timer whose countdown has not started, oldest first."""

    deadlines: Annotated[dict[Timer, int], Since(BOUNDED)]
    """The deadline of each running timer, in the time of its lane."""

    buckets: Annotated[dict[int, dict[Timer, None]], Since(BOUNDED)]
    """The timers in `deadlines`, by the time at which they fire."""

    schedule: Annotated[list[int], Since(BOUNDED)]
    """The keys of `buckets`, in order."""

    timers_set: Annotated[int, Since(BOUNDED)] = 0
    """The number of the latest timer."""

    last_tick: Annotated[tuple[int, int, int] | None, Since(BOUNDED)] = None
    """The arguments of the latest `elapse`, so that a ticker can recognize its own tick."""

    last_waits: Annotated[tuple[Wait, ...], Since(PRECISE)] = ()
    """The `waits` of that tick. The ticks of two nodes may differ only in them."""

    timers_of: Annotated[dict[str, dict[tuple[str, bytes], int]], Since(PRECISE)]
    """The numbers of each object's timers by their kind and key, oldest first."""

    deleted: Annotated[dict[str, int], Since(PRECISE)]
    """The deleted objects that may still have timers, and `timers_set` at their deletion."""

    # Lapsed ephemeral keys.

    lapsed_keys: Annotated[dict[bytes, int], Since(4)]
    """The last lease of each lapsed key, by `_lapsed_id`, oldest first."""

    expired_leases: Annotated[dict[int, None], Since(4)]
    """The expired leases whose lapsed keys are all remembered, oldest first."""

    rewritten: Annotated[dict[str, dict[bytes, None]], Since(5)]
    """The rewritten keys that exist, by object."""

    lapsed_values: Annotated[dict[bytes, bytes], Since(5)]
    """The last value of each rewritten key in `lapsed_keys`, oldest first."""

    lapsed_bytes: Annotated[int, Since(5)] = 0

    # Grant times.

    grant_times: Annotated[list[tuple[int, int]], Since(4)]
    """Tokens, each with the log time by which it and all earlier ones had been granted."""

    # Suspects.

    suspects: Annotated[dict[tuple[bytes, bool], int], Since(4)]
    """How many waiting items match each `Suspect`, oldest first."""

    running_suspects: Annotated[dict[int, dict[int, RunningSuspect]], Since(4)]
    """The running suspects, by lease and claim number."""

    last_retries: Annotated[dict[int, dict[int, None]], Since(5)]
    """The claim numbers of the running last retries, by lease."""

    successors: Annotated[dict[int, dict[int, Timer]], Since(5)]
    """The timer of the latest job that each claim has postponed. It fires when the claim ends."""

    # Queues.

    marks: Annotated[dict[str, QueueMarks], Since(5)]
    gaps: Annotated[dict[str, dict[int, int]], Since(4)]
    """The gaps of each queue. The first and the last number of each gap map to each other."""

    # The `Timers` of the user's machine.

    calls: Annotated[dict[Timer, bytes], Since(SERVES_MACHINES)]
    """The encoded command of each timer, until it runs."""

    due_calls: Annotated[dict[Timer, None], Since(SERVES_MACHINES)]
    """The timers in `calls` that have fired in the current entry."""

    failed_calls: Annotated[int, Since(SERVES_MACHINES)] = 0
    unix_time: Annotated[int, Since(SERVES_MACHINES)] = 0
    """The latest time of day that a leader has recorded, in milliseconds. No timer reads it."""

    leader_time: Annotated[int, Since(RESETS_TIME)] = 0
    """The time that a leader has offered last, even if it is before `unix_time`."""

    failed_timers: Annotated[dict[Timer, tuple[bytes, bytes]], Since(KEEPS_FAILED_TIMERS)]
    """The command and the error of each timer that has failed through a bug, oldest first."""

    failed_bytes: Annotated[int, Since(KEEPS_FAILED_TIMERS)] = 0
    """The size of their keys and commands."""

    # Downtime.

    epochs: Annotated[dict[int, Epoch], Since(SAFE_DEFAULTS)]
    """The clocks of all timers but leases, by lane, oldest first."""

    current_lane: Annotated[int, Since(SAFE_DEFAULTS)] = 0
    """The lane in which timers start."""

    clock_reading: Annotated[Reading | None, Since(SAFE_DEFAULTS)] = None
    clock_mark: Annotated[Mark, Since(SAFE_DEFAULTS)] = (0, 0)
    """The arguments of the latest `record_clocks`."""

    held_timers: Annotated[dict[int, dict[Timer, HiddenKey | None]], Since(SAFE_DEFAULTS)]
    """The timers that are due only by an unconfirmed gap, by lane."""

    def __new__(cls) -> Self:
        """Add the state that is local to this node."""
        store = super().__new__(cls)
        store._index = ChangeIndex()
        store._takers = Takers()
        store._touched = Touched()
        store._views = Views()
        store.local_clock = LocalClock()
        store.trimmed = deque(maxlen=0)
        tracker: Tracker = vars(store)[Tracker.KEY]
        tracker.journal.untrack = untracker()
        for attribute in tracker.settled.values():
            if isinstance(attribute, dict | list):
                tracker.journal.untrack(cast("object", attribute))
        store.sizes = Sizes(tracker.journal)
        return store

    def __del__(self) -> None:
        """Break the cycles through the journal, because the collector cannot see the state."""
        super().__del__()
        tracker: Tracker | None = vars(self).get(Tracker.KEY)
        if tracker is not None:
            tracker.journal.close()
            tracker.journal.unsettled.clear()
            tracker.journal.disordered.clear()

    def _lookup(self, name: str, kind: str) -> Stored | None:
        """Return an object, or None. Raises `CommandError` if it has a different type."""
        found = self.objects.get(name)
        if found is not None and found.kind != kind:
            raise _wrong_type(name, found, kind)
        return found

    def _get_or_create(self, name: str, kind: str) -> Stored:
        found = self.objects.get(name)
        if found is None:
            # Changes of an earlier object of this name may have been dropped by now.
            found = Stored(kind, dropped=self._dropped)
            self.objects[name] = found
            if kind.startswith("queue"):
                self.sizes.set_queue(name, exists=True)
        elif found.kind != kind:
            raise _wrong_type(name, found, kind)
        return found

    @property
    def _dropped(self) -> int:
        """The number of the latest change that has been dropped from the history."""
        return self.last - len(self.changes)

    def _is_live(self, lease: int) -> bool:
        return lease in self.leases and lease not in self.ending

    def _taken_by(self, lease: int) -> dict[int, Taken]:
        """Return the queue items of a lease by claim number. An ended lease has none."""
        return self.leases[lease].taken if lease in self.leases else {}

    def _has_timer(self, timer: Timer) -> bool:
        return timer in self.starting or timer in self.deadlines

    def _names_before[K, T](self, end: int | None, named: dict[K, T]) -> tuple[int, Iterable[K]]:
        """Clamp the cursor `end`, and return it with the page of names before it, in reverse."""
        skipped = 0 if end is None else max(len(named) - end, 0)
        names = islice(reversed(named), skipped, skipped + self.page_items)
        return len(named) - skipped, names

    def _page[T](self, items: Iterable[tuple[int, T]]) -> list[T]:
        """Take as many (size, item) pairs as fit into one result, but at least one."""
        page: list[T] = []
        room = self.page_bytes
        for size, item in items:
            room -= size
            if page and room < 0:
                break
            page.append(item)
        return page

    # What one subject calls in another. Each method is implemented once, in the file named here.

    # history.py
    @abstractmethod
    def _record_change(self, name: str, key: bytes | None, value: bytes | None) -> int: ...

    # timers.py
    @abstractmethod
    def _set_timer(self, timer: Timer, delay: int) -> None: ...
    @abstractmethod
    def _cancel_timer(self, timer: Timer) -> None: ...

    # downtime.py
    @abstractmethod
    def _update_epochs(self, timers_set: int) -> None: ...
    @abstractmethod
    def _time_waited(self, number: int, waits: list[Wait], passed: int) -> int: ...
    @abstractmethod
    def _start_time(self, timer: Timer) -> int: ...
    @abstractmethod
    def _due_timers(self) -> Iterator[Timer]: ...

    # gaps.py
    @abstractmethod
    def _hold_or_release_timers(self) -> None: ...
    @abstractmethod
    def _is_held(self, timer: Timer) -> bool: ...
    @abstractmethod
    def _drop_held(self, timer: Timer) -> None: ...

    # overdue.py
    @abstractmethod
    def _time_left(self, timer: Timer) -> int | None: ...
    @abstractmethod
    def _is_overdue(self, name: str, key: bytes) -> bool: ...
    @abstractmethod
    def _remove_if_overdue(self, name: str, key: bytes) -> None: ...
    @abstractmethod
    def _forget_hidden(self, name: str, key: bytes) -> None: ...
    @abstractmethod
    def _count_overdue_keys(self, stored: Stored, name: str) -> int: ...
    @abstractmethod
    def _overdue_candidates(self) -> Iterator[Timer]: ...
    @abstractmethod
    def _without_overdue(
        self, name: str, entries: list[tuple[bytes, bytes]]
    ) -> list[tuple[bytes, bytes]]: ...

    # ephemeral.py
    @abstractmethod
    def _disown(self, stored: Stored, name: str, key: bytes) -> None: ...
    @abstractmethod
    def _keep_owner(self, stored: Stored, name: str, key: bytes, lease: int) -> None: ...
    @abstractmethod
    def _displace(self, name: str, key: bytes) -> None: ...

    # queues.py
    @abstractmethod
    def _deliver(self, name: str, line: list[QueuedClaim]) -> None: ...

    # suspects.py
    @abstractmethod
    def _start_or_postpone(self, taken: Taken, lease: int, number: int, retry: Retry) -> bool: ...
    @abstractmethod
    def _conflicting_claim(self, taken: Taken, lease: int, retry: Retry | None) -> int | None: ...
    @abstractmethod
    def _remember_suspect(self, taken: Taken, *, had_neighbors: bool) -> None: ...

    # lifecycle.py
    @abstractmethod
    def _fire(self, timers: list[Timer]) -> None: ...
    @abstractmethod
    def _end(self, *leases: int) -> None: ...
    @abstractmethod
    def _drop(self, claims: dict[int, list[int]]) -> None: ...
    @abstractmethod
    def _delete(self, stored: Stored, name: str) -> None: ...


def digest_of(value: bytes) -> bytes:
    """Return the hash by which commands compare large values."""
    return blake2b(value, digest_size=16).digest()


def fingerprint(value: bytes | None) -> bytes | None:
    """Return the hash of a value, or None for a missing key."""
    return None if value is None else digest_of(value)


def size_of(name: str, key: bytes | None, value: bytes | None) -> int:
    """Return the approximate size of an entry or a change, in bytes."""
    return ITEM_BYTES + len(name) + len(key or b"") + len(value or b"")


_sized_parts_of: Callable[[RawChange], Iterable[Sized | None]] = attrgetter("name", "key", "value")


def size_of_all(changes: list[RawChange]) -> int:
    """Return the sum of `size_of` for these changes, without a call for each."""
    parts = chain.from_iterable(map(_sized_parts_of, changes))
    return ITEM_BYTES * len(changes) + sum(map(len, filter(None, parts)))


def _wrong_type(name: str, found: Stored, kind: str) -> CommandError:
    return CommandError(f"{name!r} is a {found.kind}, not a {kind}")
