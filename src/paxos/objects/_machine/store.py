"""Named objects of keys and values, and the history of their changes."""

from collections.abc import Iterable  # no future annotations: their texts take longer to read
from hashlib import blake2b
from itertools import islice
from typing import TYPE_CHECKING, ClassVar, Final, Self, TypeVar

from msgspec.msgpack import decode, encode

from paxos.engine.long_poll import Touched
from paxos.objects._machine.views import Views
from paxos.objects.records import Page, RawChange, Stored, Watched
from paxos.state_machine.application import CommandError, TypedStateMachine, command, query

MAX_CHANGES: Final = 4096
"""How many changes are kept for watchers. One that is further behind reads the object anew."""

MAX_CHANGE_BYTES: Final = 1 << 20
PAGE_BYTES: Final = 500_000
"""How many bytes one answer may hold. Only a single larger item exceeds it."""

PAGE_ITEMS: Final = 1000
"""How many entries a page of a view has at most."""

VIEW_CHANGES: Final = 16_384
"""A view that nobody reads is dropped after once to twice this many changes."""

ITEM_BYTES: Final = 64
"""The approximate size of an item without its key and value."""

MAX_SEARCHED: Final = 256
"""How many changes are searched for those of an object that does not exist. Then its watcher moves
on to the latest one."""

LARGEST: Final = (1 << 63) - 1

ONLY: Final = b""
"""The key of a counter's number."""


T = TypeVar("T")


class ObjectStore(TypedStateMachine):
    """Dicts, sets and counters, by name. An object is created by its first write."""

    __slots__ = ("_touched", "_views")  # not in `vars`, so they are not replicated
    if TYPE_CHECKING:
        _touched: Touched
        """The names and leases whose waiting queries may have another answer by now."""

        _views: Views

    max_changes: ClassVar[int] = MAX_CHANGES
    max_change_bytes: ClassVar[int] = MAX_CHANGE_BYTES
    page_bytes: ClassVar[int] = PAGE_BYTES
    page_items: ClassVar[int] = PAGE_ITEMS

    objects: dict[str, Stored]
    changes: dict[int, RawChange]
    """The latest changes of all objects, under their numbers."""

    change_bytes: int = 0
    last: int = 0
    """The number of the latest change."""

    def __new__(cls) -> Self:
        """Add what belongs to this node alone."""
        store = super().__new__(cls)
        store._touched, store._views = Touched(), Views()
        return store

    # Dicts and sets.

    @command
    def put(self, name: str, kind: str, key: bytes, value: bytes) -> None:
        """Set a key to a value."""
        self._set(self._made(name, kind), name, key, value)

    @command
    def replace(
        self, name: str, kind: str, key: bytes, old: bytes | None, new: bytes | None
    ) -> bool:
        """Change a key if it still has the old value. None stands for no value."""
        found = self._found(name, kind)
        if (None if found is None else found.entries.get(key)) != old:
            return False
        if new != old:
            self._set(self._made(name, kind), name, key, new)
        return True

    @command(since=3)
    def swap(self, name: str, kind: str, key: bytes, old: bytes, new: bytes | None) -> bool:
        """Like `replace`, but `old` is the `digest_of` the old value."""
        value = self.get(name, kind, key)
        if value is None or digest_of(value) != old:
            return False
        return self.replace(name, kind, key, value, new)

    @command
    def remove(self, name: str, kind: str, key: bytes) -> bytes | None:
        """Remove a key, and return its value."""
        found = self._found(name, kind)
        value = None if found is None else found.entries.get(key)
        if found is not None and value is not None:
            self._set(found, name, key, None)
        return value

    @command
    def delete(self, name: str, kind: str) -> bool:
        """Delete an object with all that it holds. Return whether it existed."""
        found = self._found(name, kind)
        if found is not None:
            self._delete(found, name)
        return found is not None

    # Counters.

    @command
    def add(self, name: str, kind: str, amount: int) -> int:
        """Add to a counter, and return its new number."""
        found = self._found(name, kind)
        total = amount if found is None else decode(found.entries[ONLY], type=int) + amount
        if not -LARGEST <= total <= LARGEST:
            raise CommandError(f"{name!r} would exceed 64 bits")
        self._set(self._made(name, kind), name, ONLY, encode(total))
        return total

    # Reading.

    @query
    def get(self, name: str, kind: str, key: bytes) -> bytes | None:
        """Return the value of a key."""
        found = self._found(name, kind)
        return None if found is None else found.entries.get(key)

    @query
    def size(self, name: str, kind: str) -> int:
        """Return the number of keys or items."""
        found = self._found(name, kind)
        return 0 if found is None else len(found.entries)

    @query
    def view(self, name: str, kind: str, number: int, start: int) -> Page | None:
        """Return the entries from position `start` on, as they were after the change `number`.

        A `start` of 0 chooses the latest change. None if this node no longer has that view.
        """
        found = self.objects.get(name) if start else self._found(name, kind)
        if not start:
            if found is None:
                return Page(self.last, 0, [])
            number, page = found.changed, self._entries(found.entries.items())
            if len(page) == len(found.entries):
                return Page(number, 0, page)
        is_current = found is not None and found.changed == number
        view = self._views.use(name, number, found.entries if found and is_current else None)
        if view is None:
            return None
        view.readers += not start
        part = slice(start, start + self.page_items)
        page = self._entries(zip(view.keys[part], view.values[part], strict=True))
        if start + len(page) < len(view.keys):
            return Page(number, start + len(page), page)
        self._views.leave(name, number)
        return Page(number, 0, page)

    @query
    def page(self, name: str, kind: str, end: int | None, number: int) -> Page | None:
        """Return some of the first `end` entries, the last one first. No `end` stands for all.

        New entries come last, and if one is removed, later ones move forward. So a reader that goes
        from the end to the beginning misses no entry that stays. The answer is None if this node
        has not applied the change `number` yet.

        This takes time in proportion to the entries after `end`. Prefer `view`.
        """
        if number > self.last:
            return None
        found = self._found(name, kind)
        entries: dict[bytes, bytes] = {} if found is None else found.entries
        end = len(entries) if end is None else min(end, len(entries))
        before = islice(reversed(entries.items()), len(entries) - end, None)
        page = self._page((size_of("", *entry), entry) for entry in before)
        return Page(self.last, end - len(page), page)

    @query
    def since(self, name: str, kind: str, number: int) -> list[RawChange] | None:
        """Return the next changes of an object after this one.

        None if some are no longer kept, or if this node has not heard of that change yet.
        """
        found = self._found(name, kind)
        dropped = self._dropped if found is None else found.dropped
        if not dropped <= number <= self.last:
            return None
        if found is not None and found.changed <= number:
            return []
        first = max(number, self._dropped) + 1
        later = (self.changes[each] for each in range(first, self.last + 1))
        return self._page((_change_size(change), change) for change in later if change.name == name)

    @query
    def news(self, watched: list[Watched]) -> dict[int, list[RawChange] | None]:
        """Return what `since` says of these objects, by their places in this list.

        Those without news are left out, and so are the last ones if the answer becomes too long.
        """
        news: dict[int, list[RawChange] | None] = {}
        room = self.page_bytes
        for place, each in enumerate(watched):
            found = self.objects.get(each.name)
            if found is not None and found.changed <= each.number and found.kind == each.kind:
                continue  # as most of them, so this is quick
            changes = self._news_of(each)
            room -= sum(map(_change_size, changes or ()))
            if news and room < 0:
                break
            if changes != []:
                news[place] = changes
        return news

    # Steps.

    def _news_of(self, watched: Watched) -> list[RawChange] | None:
        """Return what `since` says of this object. None if it has another type by now."""
        name, kind, number = watched.name, watched.kind, watched.number
        found = self.objects.get(name)
        if found is not None:
            return self.since(name, kind, number) if found.kind == kind else None
        changes = self.since(name, kind, number)
        if changes == [] and number < self.last - MAX_SEARCHED:
            return [RawChange(self.last, name, None, None)]  # there is still nothing
        return changes

    def _entries(self, entries: Iterable[tuple[bytes, bytes]]) -> list[tuple[bytes, bytes]]:
        return self._page((size_of("", *it), it) for it in islice(entries, self.page_items))

    def _page(self, items: Iterable[tuple[int, T]]) -> list[T]:
        """Take as many items as one answer may hold, but at least one. Each comes with its size."""
        page: list[T] = []
        room = self.page_bytes
        for size, item in items:
            room -= size
            if page and room < 0:
                break
            page.append(item)
        return page

    @property
    def _dropped(self) -> int:
        """The number of the latest change of any object that is no longer kept."""
        return self.last - len(self.changes)

    def _found(self, name: str, kind: str) -> Stored | None:
        """Return an object, or None if there is none. Raises `CommandError` for another type."""
        found = self.objects.get(name)
        if found is not None and found.kind != kind:
            raise CommandError(f"{name!r} is a {found.kind}, not a {kind}")
        return found

    def _made(self, name: str, kind: str) -> Stored:
        """Return an object, and make it if there is none."""
        found = self._found(name, kind)
        if found is None:
            # Changes of an earlier object of this name may have been dropped by now.
            found = Stored(kind, dropped=self._dropped)
            self.objects[name] = found
        return found

    def _set(self, stored: Stored, name: str, key: bytes, value: bytes | None) -> None:
        """Set or remove a key, and keep the change for watchers."""
        if key in stored.leased:
            self._disown(stored, name, key)
        if value is None:
            del stored.entries[key]
        else:
            stored.entries[key] = value
        stored.changed = self._note(name, key, value)

    def _delete(self, stored: Stored, name: str) -> None:
        self._note(name, None, None)
        del self.objects[name]

    def _disown(self, stored: Stored, name: str, key: bytes) -> None:
        """Make an ephemeral key permanent."""
        del stored.leased[key]

    def _note(self, name: str, key: bytes | None, value: bytes | None) -> int:
        self.last += 1
        self._touched.add(name)
        if not self.last % VIEW_CHANGES:
            self._views.drop_idle()
        change = self.changes[self.last] = RawChange(self.last, name, key, value)
        self.change_bytes += _change_size(change)
        while len(self.changes) > self.max_changes or self.change_bytes > self.max_change_bytes:
            gone = self.changes.pop(self._dropped + 1)
            self.change_bytes -= _change_size(gone)
            if gone.name in self.objects:
                self.objects[gone.name].dropped = gone.number
        return self.last


def digest_of(value: bytes) -> bytes:
    """Return the hash that stands for a value in a comparison."""
    return blake2b(value, digest_size=16).digest()


def size_of(name: str, key: bytes | None, value: bytes | None) -> int:
    return ITEM_BYTES + len(name) + len(key or b"") + len(value or b"")


def _change_size(change: RawChange) -> int:
    return size_of(change.name, change.key, change.value)
