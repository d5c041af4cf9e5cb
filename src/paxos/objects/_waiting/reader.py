"""Copy, watch or mirror an object of any size in small steps, without I/O.

The methods of `ObjectReader` are generators. Their driver handles what they yield:

- A `Call` is a query. Send back its result.
- A `Watched` is a long poll. Send back the next changes, or None if some have been dropped.
- A list contains `Update`s to deliver to the user.
- A float is a pause in seconds. 0 lets other tasks run.
"""

from collections.abc import Callable, Generator, Iterable, Iterator
from itertools import islice
from typing import Any, Final, NoReturn, TypeAlias

from paxos._engine.pacing.defaults import LARGEST_COMMAND_BYTES
from paxos.errors import FaultError
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import ITEM_BYTES, size_of_all
from paxos.objects._machine.structs import Page, RawChange, Watched
from paxos.objects._mirror.entries import LocalEntries
from paxos.state_machine._classes.application import Call

RETRY_DELAY: Final = 0.1
"""Seconds until a watcher retries after an error."""

MAX_TRIES: Final = 10
"""The maximum number of attempts to copy an object."""

MAX_BACKLOG: Final = 100_000
"""How many changes a watcher buffers while it reads the initial entries."""

BATCH: Final = 500
"""How many entries a client handles in one step of its event loop."""

BEFORE_FIRST_PAGE: Final = Page(number=0, start=0, entries=[])

Entries: TypeAlias = dict[bytes, bytes]
Update: TypeAlias = tuple[bytes, bytes | None]
"""A key with its new value, or with None if it was removed."""

Step: TypeAlias = Call[Any] | Watched | list[Update] | float
type Steps[T] = Generator[Step, Any, T]


class MissedError(FaultError):
    """Changes that a reader needs have been dropped, or the node has not applied them yet."""


class ObjectReader:
    """Reads one object, for one copy, watch or mirror."""

    def __init__(self, name: str, kind: str, prefix: bytes = b"") -> None:
        self._name = name
        self._kind = kind
        self._prefix = prefix
        self._number: int = 0
        """The number of the latest change received."""

        self._backlog: list[RawChange] = []
        """The changes received since the entries were read."""

    def copy(self, *, follows: bool = False) -> Steps[Entries]:
        """Return a consistent copy of all entries. If `follows` is true, collect later changes."""
        for attempt in range(MAX_TRIES):
            entries = yield from self._read(attempt, follows=follows)
            if entries is not None:
                return entries
        raise MissedError(f"{self._name!r} changes faster than it can be read: try again later")

    def page_after(self, page: Page) -> Call[Page | None]:
        """Return the query for the next page of a view. It returns None if the view is gone."""
        return Objects.view.call(self._name, self._kind, page.number, page.start, self._prefix)

    def get_many(
        self, keys: list[bytes], that_fit: Callable[[list[bytes]], list[bytes]]
    ) -> Steps[list[bytes | None]]:
        """Return the values of these keys at one point in time.

        `that_fit` returns the first of some keys, as many as fit into one request.
        """
        values: list[bytes | None] = []
        self._number = 0
        while len(values) < len(keys):
            batch = that_fit(keys[len(values) : len(values) + Objects.page_items])
            page = yield Objects.values_since.call(self._name, self._kind, batch, self._number)
            if page is None:  # this node lags
                return (yield from self._pick_from_copy(keys))
            number, found = page
            if number is None:  # there is no such object
                return [None] * len(keys)
            if not values:
                self._number = number
            values += found
            yield from self._follow_through(number)
            if self._number < number:  # some changes are gone, or the node lags
                return (yield from self._pick_from_copy(keys))
            self._rewind_to(number)
        return (yield from self._with_backlog(keys, values))

    def _with_backlog(
        self, keys: list[bytes], values: list[bytes | None]
    ) -> Steps[list[bytes | None]]:
        """Apply the changes between the first and the last page to the values of these keys."""
        if not self._backlog:
            return values
        latest: dict[bytes | None, bytes | None] = {}
        for changes in batches(self._backlog):
            if changes is None:
                yield 0.0
                continue
            for change in changes:
                if change.key is None:  # the object was deleted, so every key was missing
                    return [None] * len(keys)
                latest[change.key] = change.value
        return [*map(latest.get, keys, values)]

    def _pick_from_copy(self, keys: list[bytes]) -> Steps[list[bytes | None]]:
        entries = yield from self.copy()
        return [*map(entries.get, keys)]

    def watch(self) -> Steps[NoReturn]:
        """Yield every entry, and then every change. After a gap, yield the differences."""
        reported = Entries()  # what the user has been told so far
        attempt = 0
        while True:
            entries = yield from self._read(attempt, follows=True)
            if entries is None:
                attempt = (attempt + 1) % MAX_TRIES  # `_read` picks its method by this number
                yield RETRY_DELAY
                continue
            attempt = 0

            for updates in _differences(reported, entries):
                if updates is None:  # use the pause to keep up with the node's history
                    yield from self._follow()
                else:
                    yield updates
            reported = entries
            yield from self._stream_changes(reported)

    def _stream_changes(self, entries: Entries) -> Steps[None]:
        """Apply and yield the backlog, and then each new change, until some have been dropped."""
        changes: list[RawChange] | None = self._backlog
        self._backlog = []
        while changes is not None:
            for batch in batches(_apply_all(changes, entries)):
                yield 0.0 if batch is None else batch
            changes = yield Watched(self._name, self._kind, self._number, self._prefix)
            if changes:
                self._number = changes[-1].number

    def mirror(self, local: LocalEntries) -> Steps[NoReturn]:
        """Keep `local` current. It has caught up whenever this yields a long poll."""
        if local.number is not None:
            self._number = local.number
            yield from self._publish_changes(local)
        while True:
            entries = yield from self.copy(follows=True)
            number = self._backlog[0].number - 1 if self._backlog else self._number
            local.replace(entries, number)
            yield from self._publish_changes(local)
            yield RETRY_DELAY

    def _publish_changes(self, local: LocalEntries) -> Steps[None]:
        """Apply the backlog, and then each new change, until some have been dropped."""
        changes = yield from self._follow()
        while changes is not None:
            if _may_be_truncated(changes):  # it may end in the middle of a transaction
                latest: int = yield Objects.latest_change.call()
                is_complete = yield from self._follow_through(latest)
                if not is_complete:
                    return
                self._rewind_to(latest)
            local.apply(self._backlog, self._number)
            self._backlog = []
            changes = yield Watched(self._name, self._kind, self._number, self._prefix)
            self._collect(changes)

    def _read(self, attempt: int, *, follows: bool) -> Steps[Entries | None]:
        """Read from a view on the node. If `follows` is true, also collect later changes."""
        if attempt >= MAX_TRIES // 2 and not self._prefix:  # the node keeps evicting the view
            return (yield from self._read_live())
        entries = Entries()
        page = BEFORE_FIRST_PAGE
        while True:
            is_first = page.start == 0
            result = yield self.page_after(page)
            if result is None:
                return None
            page = result
            if is_first:
                self._number = page.number
                self._backlog = []
            entries.update(page.entries)
            if page.start == 0:  # this was the last page
                return entries
            yield 0.0  # let other tasks run
            if follows:
                yield from self._follow()

    def _read_live(self) -> Steps[Entries | None]:
        """Read pages of the live object, and apply the changes made since the first page."""
        # Pages are read backward. The last two arguments are the position at which the page ends
        # (None for the object's end), and a change number that the node must have applied.
        page: Page | None = yield Objects.page.call(self._name, self._kind, None, 0)
        pages: list[Page] = []
        self._number = 0 if page is None else page.number
        self._backlog = []
        while page is not None:
            pages.append(page)
            is_complete = yield from self._follow_through(page.number)
            if not is_complete:
                return None
            if page.start == 0:  # this was the last page
                self._rewind_to(page.number)
                return (yield from self._merge(pages))
            page = yield Objects.page.call(self._name, self._kind, page.start, self._number)
        return None

    def _merge(self, pages: list[Page]) -> Steps[Entries]:
        """Join pages that were read backward, and apply the backlog to them."""
        entries = Entries()
        while pages:
            page = pages.pop()
            entries.update(reversed(page.entries))
            yield 0.0
        changes = self._backlog
        self._backlog = []
        for batch in batches(_apply_all(changes, entries)):
            if batch is None:
                yield 0.0
        return entries

    def _follow(self) -> Steps[list[RawChange] | None]:
        """Add the next changes to the backlog. Return None if the node has dropped some."""
        if len(self._backlog) >= MAX_BACKLOG:
            yield 0.0
            return None
        since = Objects.since.call(self._name, self._kind, self._number, self._prefix)
        changes: list[RawChange] | None = yield since
        self._collect(changes)
        return changes

    def _collect(self, changes: list[RawChange] | None) -> None:
        if changes:
            self._backlog += changes
            self._number = changes[-1].number

    def _follow_through(self, number: int) -> Steps[bool]:
        """Collect the changes up to this one, and perhaps more. Return False if some are gone."""
        while self._number < number:
            changes = yield from self._follow()
            if changes is None:
                return False
            if not changes:
                break
        return True

    def _rewind_to(self, number: int) -> None:
        """Forget the changes after this one, because they may be only a part of a command."""
        while self._backlog and self._backlog[-1].number > number:
            self._backlog.pop()
        self._number = min(self._number, number)


def _may_be_truncated(changes: list[RawChange]) -> bool:
    """Whether a reply is so large that the node may have had no room for the next change."""
    room = Objects.page_bytes - size_of_all(changes)
    return bool(changes) and room < ITEM_BYTES + LARGEST_COMMAND_BYTES


def batches[T](items: Iterable[T]) -> Iterator[list[T] | None]:
    """Yield the items in lists of at most `BATCH`.

    After each full list, yield None so that the caller can let other tasks run.
    """
    rest = iter(items)
    while batch := list(islice(rest, BATCH)):
        yield batch
        if len(batch) == BATCH:
            yield None


def applied(change: RawChange, entries: Entries) -> Iterable[Update]:
    """Apply a change to `entries`, and return each affected key with its new value."""
    if change.key is None:
        keys = list(entries)
        entries.clear()
        return ((key, None) for key in keys)
    if change.value is not None:
        entries[change.key] = change.value
    elif change.key in entries:
        del entries[change.key]
    else:
        return ()  # a progress notification for a prefix watch
    return [(change.key, change.value)]


def _apply_all(changes: list[RawChange], entries: Entries) -> Iterator[Update]:
    """Apply each change as its updates are requested."""
    for change in changes:
        yield from applied(change, entries)


def _differences(old: Entries, new: Entries) -> Iterator[list[Update] | None]:
    """Yield the updates that turn `old` into `new`, with pauses as in `batches`."""
    for keys in batches(old):
        if keys is None:
            yield None
        else:
            yield [(key, None) for key in keys if key not in new]
    for keys in batches(new):
        if keys is None:
            yield None
        else:
            yield [(key, new[key]) for key in keys if old.get(key) != new[key]]
