"""The change history for watchers, and the reading of whole objects in pages."""

from bisect import bisect_right
from collections.abc import Iterable
from itertools import accumulate, chain, islice
from operator import attrgetter
from typing import TYPE_CHECKING, Final, cast

from paxos._history.change_limits import TRIMS_IN_BATCHES, history_limits
from paxos.objects._machine.change_index import ChangeIndex
from paxos.objects._machine.searches import is_remembered, topic_of
from paxos.objects._machine.sorted_keys import HEADER_BYTES
from paxos.objects._machine.state import (
    ITEM_BYTES,
    ObjectState,
    size_of,
    size_of_all,
)
from paxos.objects._machine.structs import Page, RawChange, Watched
from paxos.objects._machine.views import Source
from paxos.state_machine._classes.application import query, validates_first

if TYPE_CHECKING:
    from paxos.state_machine._classic.containers import StateDict

HISTORY_GROWTH: Final = 16
"""The history holds this many times `max_change_bytes`: 64 of the largest values."""

TRIM_DIVISOR: Final = 64
"""The history may exceed `max_changes` by 1/64. Trimming in batches is cheaper."""

VIEW_CHANGES: Final = 16_384
"""How many changes pass between two sweeps for idle views."""

MAX_SEARCHED: Final = 2048
"""How many unrelated changes may pile up before a watcher gets a progress notification."""

MAX_MATCHES: Final = 20_000
"""How many keys one step takes from a sorted index. If more match, the object is scanned."""

MAX_PAGE_GROWTH: Final = 4
"""The later pages of a view hold up to this many times `page_items`, which saves read rounds."""

MATCHES: Final = 1 << 40
"""What is added to a position in a view of only the keys with a prefix."""

Entry = tuple[bytes, bytes]


class HistoryStore(ObjectState):
    """Records changes, and serves pages of objects and of their changes."""

    @query
    def latest_change(self) -> int:
        """Return the number of the latest change of any object."""
        return self.last

    @validates_first()
    @query
    def view(
        self, name: str, kind: str, number: int, start: int, prefix: bytes = b""
    ) -> Page | None:
        """Return the entries from position `start` on, as they were after the change `number`.

        A `start` of 0 selects the latest change. Return None if this node no longer has the view.
        Without a sorted index, the other keys count toward `page_items`, so a page may be empty.
        """
        if start >= MATCHES:
            return self._page_of_matches(name, prefix, number, start - MATCHES, None)
        is_first_page = start == 0
        if is_first_page:
            stored = self._lookup(name, kind)
            if stored is None:
                return Page(self.last, start=0, entries=[])
            number = stored.changed
            matches = self._matches(name, stored.entries, prefix)
            found = stored.entries if matches is None else matches
            scanned, page = self._scan(islice(found.items(), self.page_items), prefix)
            if scanned == len(found):  # what fits into one page needs no view
                return Page(number, start=0, entries=self._without_overdue(name, page))
            if matches is not None:
                return self._page_of_matches(name, prefix, number, 0, matches)
        else:
            stored = self.objects.get(name)
        if prefix and name in self._index.sorted_keys.by_name:
            self._index.sorted_keys.by_name[name].build(self.page_items)

        # A missing view can be created only while the object is unchanged since `number`.
        entries = None
        if stored is not None and stored.changed == number:
            entries = stored.entries
        return self._page_of_view(name, name, prefix, number, start, entries)

    def _matches(
        self, name: str, entries: dict[bytes, bytes], prefix: bytes
    ) -> dict[bytes, bytes] | None:
        """Return the entries with a prefix, or None if the object has to be scanned."""
        if not prefix or len(entries) <= self.page_items:
            return None
        index = self._current_index().sorted_keys.use(name, entries)
        keys = index.with_prefix(prefix, MAX_MATCHES)
        return None if keys is None else {key: entries[key] for key in keys}

    def _page_of_matches(
        self, name: str, prefix: bytes, number: int, start: int, matches: dict[bytes, bytes] | None
    ) -> Page | None:
        page = self._page_of_view((name, prefix), name, b"", number, start, matches)
        if page is None or page.start == 0:
            return page
        return Page(number, MATCHES + page.start, page.entries)

    def _page_of_view(
        self,
        source: Source,
        name: str,
        prefix: bytes,
        number: int,
        start: int,
        entries: dict[bytes, bytes] | None,
    ) -> Page | None:
        view = self._views.use(source, number, entries)
        if view is None:
            return None
        if start == 0:
            view.readers += 1
        count = self.page_items
        if not prefix:  # with one, each entry takes a call in Python
            count = min(max(count, start), MAX_PAGE_GROWTH * count)
        part = slice(start, start + count)
        candidates = zip(view.keys[part], view.values[part], strict=True)
        scanned, page = self._scan(candidates, prefix)
        page = self._without_overdue(name, page)
        next_start = start + scanned
        if next_start < len(view.keys):
            return Page(number, next_start, page)
        self._views.leave(source, number)
        return Page(number, start=0, entries=page)  # a start of 0 marks the last page

    @query
    def page(self, name: str, kind: str, end: int | None, number: int) -> Page | None:
        """Return a page of the first `end` entries, or of all if it is None, in reverse order.

        New entries come last, and a removal moves later entries forward. So a reader that goes
        backward misses no entry that stays. Return None if this node has not applied the change
        `number` yet.

        The cost is proportional to the number of entries after `end`. Prefer `view`.
        """
        if number > self.last:
            return None
        stored = self._lookup(name, kind)
        entries: dict[bytes, bytes] = {} if stored is None else stored.entries
        end = len(entries) if end is None else min(end, len(entries))
        skipped = len(entries) - end
        remaining = islice(reversed(entries.items()), skipped, None)
        page = self._page((size_of("", *entry), entry) for entry in remaining)
        return Page(self.last, end - len(page), self._without_overdue(name, page))

    @validates_first()
    @query
    def since(
        self, name: str, kind: str, number: int, prefix: bytes = b""
    ) -> list[RawChange] | None:
        """Return the changes of an object after the change `number`.

        Return None if some have been dropped, or if this node has not applied that change yet.
        If many changes in a row do not match the prefix, return a progress notification, so that
        the watcher stays within the history. It is encoded as a removal of the empty key, which no
        dict or set has.
        """
        stored = self._lookup(name, kind)
        if number > self.last:
            return None
        if stored is not None and max(stored.changed, stored.dropped) <= number:
            return []

        index = self._current_index()
        searched_through = index.searched(name, prefix, number)
        dropped = self._dropped if stored is None else stored.dropped
        # Both are upper bounds for the latest dropped change, so either can rule out a gap.
        if searched_through < dropped and searched_through < index.dropped(name):
            return None

        numbers = index.numbers_after(name, searched_through)
        later = (self.changes[later_number] for later_number in numbers)
        wanted = (change for change in later if has_prefix(change.key, prefix))
        changes = self._page((_change_size(change), change) for change in wanted)
        if changes or not prefix:
            return changes

        index.searches.record(name, prefix, number)
        max_lag = min(MAX_SEARCHED, len(self.changes) // 2)
        if stored is not None and number < self.last - max_lag:
            return [RawChange(self.last, name, key=b"", value=None)]  # the progress notification
        return []

    @validates_first()
    @query
    def news(self, watched: list[Watched]) -> dict[int, list[RawChange] | None]:
        """Return the result of `since` for each of these objects, by its index in the list.

        Unchanged objects are omitted, and so are the last ones if the result gets too large.
        """
        updates: dict[int, list[RawChange] | None] = {}
        room = self.page_bytes
        has_prefixes = any(watch.prefix for watch in watched)
        searches = (self._current_index() if has_prefixes else self._index).searches
        for index, watch in enumerate(watched):
            stored = self.objects.get(watch.name)
            if stored is not None and stored.changed <= watch.number and stored.kind == watch.kind:
                if watch.prefix:  # its topic needs an open search
                    searches.record(watch.name, watch.prefix, stored.changed)
                continue  # unchanged, so skip the search
            changes = self._changes_of(watch)
            if changes is not None:
                room -= sum(map(_change_size, changes))
            if updates and room < 0:
                break
            if changes != []:  # None is reported too
                updates[index] = changes
        return updates

    # Helpers.

    def _topic_of_watch(self, name: str, _kind: str, _number: int, prefix: bytes = b"") -> str:
        """Return the topic that a change touches if it concerns this watcher."""
        if name in self.objects and is_remembered(name, prefix):
            return topic_of(name, prefix)
        return name

    def _touch_prefixes(self) -> None:
        """Touch the topics of the watched prefixes that the latest changes match."""
        if self._index.searches.open:
            self._current_index()
        topics = self._index.touched.take()
        if topics is None:
            self._touched.add_all()
        for topic in topics or ():
            self._touched.add(topic)

    def _changes_of(self, watched: Watched) -> list[RawChange] | None:
        """Return the result of `since` for this object, or None if its type has changed."""
        found = self.objects.get(watched.name)
        if found is not None and found.kind != watched.kind:
            return None
        changes = self.since(watched.name, watched.kind, watched.number, watched.prefix)
        if found is None and changes == [] and self._index.should_advance(watched.number):
            return [RawChange(self.last, watched.name, None, None)]  # the object is still missing
        return changes

    def _scan(self, entries: Iterable[Entry], prefix: bytes) -> tuple[int, list[Entry]]:
        """Scan one page. Return the number of entries scanned, and those that match the prefix."""
        if not prefix:
            fitting = _first_page(list(entries), self.page_bytes)
            return len(fitting), fitting
        page = self._page(_sized_if_matching(entry, prefix) for entry in entries)
        return len(page), [entry for entry in page if entry is not None]

    def _current_index(self) -> ChangeIndex:
        """Return the index, after adding the changes since the last call."""
        index = self._valid_index()
        if index.last < self.last:
            index.extend(self._changes_after(index.last))
        return index

    def _valid_index(self) -> ChangeIndex:
        """Return the index, which may lack the latest changes. A restore or undo rebuilds it."""
        index = self._index
        has_same_start = index.last - index.count == self._dropped
        if not has_same_start or self.changes.get(index.last) is not index.newest:
            index.rebuild(self._changes_after(self._dropped), self.last)
        return index

    def _changes_after(self, number: int) -> list[RawChange]:
        return [self.changes[later] for later in range(number + 1, self.last + 1)]

    def _record_change(self, name: str, key: bytes | None, value: bytes | None) -> int:
        """Add a change to the history, and return its number. A key of None means all keys."""
        self._touched.add(name)
        number = self.last + 1
        self.last = number
        if number % VIEW_CHANGES == 0:
            self._views.drop_idle()
        self.changes[number] = RawChange(number, name, key, value)
        # As `size_of`, without the cost of a call.
        self.change_bytes += ITEM_BYTES + len(name) + len(key or b"") + len(value or b"")

        if self.active_version < TRIMS_IN_BATCHES:  # an override would slow down every write
            max_count, max_bytes = history_limits(self)
            if len(self.changes) > max_count or self.change_bytes > max_bytes:
                self._trim_history(max_bytes)
        elif (
            len(self.changes) > self.max_changes + self.max_changes // TRIM_DIVISOR
            or self.change_bytes > self.max_change_bytes * HISTORY_GROWTH
        ):
            self._trim_history(self.max_change_bytes * HISTORY_GROWTH)
        return number

    def _trim_history(self, max_bytes: int) -> None:
        """Drop the oldest changes, until at most `max_changes` and `max_bytes` remain."""
        # Changes that nobody follows are never indexed.
        index = self._current_index() if self._index.has_followers else self._valid_index()
        changes = cast("StateDict[int, RawChange]", self.changes)
        dropped = changes.pop_all(range(self._dropped + 1, self.last - self.max_changes + 1))
        self.change_bytes -= size_of_all(dropped)
        while self.change_bytes > max_bytes:
            dropped.append(changes.pop(self._dropped + 1))
            self.change_bytes -= _change_size(dropped[-1])
        self.trimmed.extend(dropped)
        latest_dropped = dict(map(attrgetter("name", "number"), dropped))
        for name, number in latest_dropped.items():
            index.drop_through(name, number)
            stored = self.objects.get(name)
            if stored is not None:
                stored.dropped = number


def has_prefix(key: bytes | None, prefix: bytes) -> bool:
    """Whether an encoded `str` or `bytes` starts with these bytes. A key of None always matches."""
    if not prefix or not key:
        return True
    header_bytes = HEADER_BYTES.get(key[0], 1)
    return key.startswith(prefix, header_bytes)


def _first_page(entries: list[Entry], room: int) -> list[Entry]:
    """Return as many entries as fit, but at least one, without a call in Python for each."""
    ends = list(accumulate(map(len, chain.from_iterable(entries))))  # of each key and value

    def size_of_first(count: int) -> int:
        return ITEM_BYTES * count + ends[2 * count - 1]

    fitting = bisect_right(range(1, len(entries) + 1), room, key=size_of_first)
    return entries[: max(fitting, 1)]


def _sized_if_matching(entry: Entry, prefix: bytes) -> tuple[int, Entry | None]:
    key, value = entry
    if has_prefix(key, prefix):
        return size_of("", key, value), entry
    return 0, None


def _change_size(change: RawChange) -> int:
    return size_of(change.name, change.key, change.value)
