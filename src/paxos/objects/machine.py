"""The replicated state of all objects of a log: a typed state machine like any other.

Keys and values are bytes here, because only clients know their types. Each call names the type that
its program declares. So two programs that disagree get an error instead of each other's bytes.
"""

from collections.abc import Iterable  # no future annotations: their texts take longer to read
from hashlib import blake2b
from itertools import islice
from typing import ClassVar, Final, TypeVar

from msgspec.msgpack import decode, encode
from msgspec.structs import replace

from paxos.objects.records import Claim, LockLease, Page, RawChange, Stored, Taken, Watched
from paxos.state_machine.application import CommandError, TypedStateMachine, command, query

MAX_CHANGES: Final = 4096
"""How many changes are kept for watchers. One that is further behind reads the object anew."""

MAX_CHANGE_BYTES: Final = 1 << 20
PAGE_BYTES: Final = 500_000
"""How many bytes one answer may hold. Only a single larger item exceeds it."""

ITEM_BYTES: Final = 64
"""The approximate size of an item without its key and value."""

LONGEST_TICK: Final = 2000
"""Milliseconds. So a node that was paused for an hour does not end all leases at once."""

MAX_SEARCHED: Final = 256
"""How many changes are searched for those of an object that does not exist. Then its watcher moves
on to the latest one."""

LARGEST: Final = (1 << 63) - 1
QUEUE: Final = "\0queue "
"""Begins the names of lines for items of queues. Those of locks begin with other letters."""

ONLY: Final = b""
"""The key of a counter's number."""


T = TypeVar("T")


class Objects(TypedStateMachine):
    """Dicts, counters, sets, queues and locks, by name. An object begins with its first write.

    The log has a time of its own, which only `tick` moves on. So all nodes end a lease at the same
    place in the log.

    Commands with `since` need all nodes to know that version. The first use activates it.
    """

    version: ClassVar[int] = 3

    objects: dict[str, Stored]
    changes: dict[int, RawChange]
    """The latest changes of all objects, under their numbers."""

    change_bytes: int = 0
    last: int = 0
    """The number of the latest change."""

    locks: dict[str, list[Claim]]
    """The claims to each lock, in order. The first one holds it."""

    leases: dict[int, LockLease]
    now: int = 0
    """The log's time, in milliseconds."""

    token: int = 0
    """That of the latest holder."""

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
        if self._found(name, kind) is None:
            return False
        self._note(name, None, None)
        del self.objects[name]
        self._forget_queue(name)
        return True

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

    # Queues.

    @command
    def append(self, name: str, kind: str, item: bytes) -> None:
        """Add an item to the end of a queue."""
        queue = self._made(name, kind)
        self._set(queue, name, _place(queue.end), item)
        queue.end += 1
        if self.locks.get(line_of(name)):
            self._grant(line_of(name))

    @command
    def pop_first(self, name: str, kind: str) -> bytes | None:
        """Remove the first item of a queue, and return it."""
        queue = self._found(name, kind)
        if queue is None or queue.first == queue.end:
            return None
        return self._pop(queue, name)

    @command(since=2)
    def take(self, name: str, kind: str, lease: int, number: int) -> int | None:
        """Take the first item of a queue, or wait in line for one. Answers as `claim` does.

        The item returns when the claim ends, unless `finish` comes before.
        """
        self._made(name, kind)
        return self.claim(line_of(name), lease, number, "")

    @command(since=2)
    def finish(self, lease: int, number: int) -> bool:
        """Remove a taken item for good. False if it was given to somebody else meanwhile."""
        found = self.leases.get(lease)
        if found is None or found.taken.pop(number, None) is None:
            return False
        self._drop(lease, [number])
        return True

    # Keys that end with a lease.

    @command(since=2)
    def put_under(
        self, name: str, kind: str, key: bytes, value: bytes, lease: int, earlier: list[int]
    ) -> bool | None:
        """Set a key that is removed when this lease ends. None if it has ended.

        A program that was cut off sets its keys again, and names its earlier leases. Then a value
        that somebody else has set stays, and the answer is False.
        """
        if lease not in self.leases:
            return None
        stored = self._made(name, kind)
        there, owner = stored.entries.get(key), stored.leased.get(key)
        is_own = there == value and owner in {lease, *earlier}
        if earlier and there is not None and not is_own:
            return False
        if not (earlier and is_own):
            self._set(stored, name, key, value)
        stored.leased[key] = lease
        self.leases[lease].objects[name] = None
        return True

    # Leases and locks.

    @command
    def tick(self, seen: int, passed: int) -> None:
        """Let time pass, if nobody else has done so since the caller saw the time.

        So several callers together are not faster than the fastest of their clocks.
        """
        if seen != self.now:
            return
        self.now += min(passed, LONGEST_TICK)
        for number, lease in list(self.leases.items()):
            if lease.ends is None:
                lease.ends = self.now + lease.length
            elif lease.ends <= self.now:
                self._end(number)

    @command
    def open_lease(self, lease: int, length: int) -> None:
        """Begin a lease. The caller draws its number."""
        self.leases[lease] = LockLease(length)

    @command(since=2)
    def end_lease(self, lease: int) -> None:
        """End a lease before its time, because the program ends."""
        if lease in self.leases:
            self._end(lease)

    @command
    def renew(self, lease: int, next_claim: int, wanted: list[int]) -> list[int | None] | None:
        """Renew a lease, and drop its older claims that are no longer wanted.

        Return what `token_of` says of the wanted ones. None if the lease has ended. Claims from
        `next_claim` on are younger than this call.
        """
        found = self.leases.get(lease)
        if found is None:
            return None
        found.ends = None
        kept = {*wanted}
        self._drop(lease, [each for each in found.claims if each < next_claim and each not in kept])
        return [self.token_of(lease, each) for each in wanted]

    @command
    def claim(self, lock: str, lease: int, number: int, note: str) -> int | None:
        """Take a lock and return its token, or wait in line and return 0.

        None if the lease has ended. A repeated call has no effect.
        """
        found = self.leases.get(lease)
        if found is None:
            return None
        if number not in found.claims:
            found.claims[number] = lock
            self.locks.setdefault(lock, []).append(Claim(lease, number, note, 0))
            self._grant(lock)
        return self.token_of(lease, number)

    @command
    def release(self, lease: int, number: int) -> bool:
        """Drop a claim. Return whether it was there."""
        is_there = lease in self.leases and number in self.leases[lease].claims
        if is_there:
            self._drop(lease, [number])
        return is_there

    @command
    def guarded(self, lock: str, token: int, call: bytes) -> bytes:
        """Carry out another command, if the lock is still held with this token."""
        line = self.locks.get(lock)
        if not line or line[0].token != token:
            raise CommandError(f"the lock {lock!r} is no longer held with token {token}")
        return self.apply(call)

    @query
    def token_of(self, lease: int, number: int) -> int | None:
        """Return the token of a claim, 0 while it waits, or None if it is gone."""
        found = self.leases.get(lease)
        if found is not None and number in found.taken:
            return found.taken[number].token
        lock = None if found is None else found.claims.get(number)
        if lock is None:
            return None
        first = self.locks[lock][0]
        return first.token if (first.lease, first.number) == (lease, number) else 0

    @query
    def tokens(self, lease: int) -> dict[int, int] | None:
        """Return the token of each claim of a lease, or 0 while it waits. None if it has ended."""
        found = self.leases.get(lease)
        if found is None:
            return None
        return {number: self.token_of(lease, number) or 0 for number in found.claims}

    @query
    def line(self, lock: str) -> list[Claim]:
        """Return who holds a lock, and then who waits for it. Of many, only the first ones."""
        return _page((_size(it.note, None, None), it) for it in self.locks.get(lock, []))

    @query
    def item(self, lease: int, number: int) -> bytes | None:
        """Return the item that a claim has taken from a queue, or None if it has none."""
        found = self.leases.get(lease)
        taken = None if found is None else found.taken.get(number)
        return None if taken is None else taken.item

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
    def page(self, name: str, kind: str, end: int | None, number: int) -> Page | None:
        """Return some of the first `end` entries, the last one first. No `end` stands for all.

        New entries come last, and if one is removed, later ones move forward. So a reader that goes
        from the end to the beginning misses no entry that stays. The answer is None if this node
        has not heard of the change `number` yet.
        """
        if number > self.last:
            return None
        found = self._found(name, kind)
        entries: dict[bytes, bytes] = {} if found is None else found.entries
        end = len(entries) if end is None else min(end, len(entries))
        before = islice(reversed(entries.items()), len(entries) - end, None)
        page = _page((_size("", *entry), entry) for entry in before)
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
        return _page((_size_of(change), change) for change in later if change.name == name)

    @query
    def news(self, watched: list[Watched]) -> dict[int, list[RawChange] | None]:
        """Return what `since` says of these objects, by their places in this list.

        Those without news are left out, and so are the last ones if the answer becomes too long.
        """
        news: dict[int, list[RawChange] | None] = {}
        room = PAGE_BYTES
        for place, each in enumerate(watched):
            found = self.objects.get(each.name)
            if found is not None and found.changed <= each.number and found.kind == each.kind:
                continue  # as most of them, so this is quick
            changes = self._news_of(each)
            room -= sum(map(_size_of, changes or ()))
            if news and room < 0:
                break
            if changes != []:
                news[place] = changes
        return news

    # Backups.

    def begin_anew(self, position: int) -> None:
        """End all leases with all that depends on them, and count all changes as dropped.

        Tokens and numbers of changes go on from `position`, so that none of the lost log's returns.
        """
        self.locks.clear()  # first, so that nobody is next in line
        taken = [each for lease in self.leases.values() for each in lease.taken.values()]
        for each in sorted(taken, key=lambda it: it.token, reverse=True):
            self._put_back(each)
        for number, lease in list(self.leases.items()):
            lease.taken.clear()
            self._end(number)
        self.changes.clear()
        self.change_bytes = 0
        self.last, self.token = max(self.last, position), max(self.token, position)
        for stored in self.objects.values():
            stored.changed = stored.dropped = self.last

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

    def _end(self, lease: int) -> None:
        """End a lease, with all claims and keys that depend on it."""
        ended = self.leases[lease]
        self._drop(lease, [*ended.claims])
        for name in filter(self.objects.__contains__, ended.objects):
            stored = self.objects[name]
            for key in [key for key, owner in stored.leased.items() if owner == lease]:
                self._set(stored, name, key, None)
        del self.leases[lease]

    def _drop(self, lease: int, numbers: list[int]) -> None:
        """Drop these claims of a lease, and give what they held to the next in line."""
        found, dropped = self.leases[lease], {*numbers}
        locks = dict.fromkeys([found.claims.pop(number) for number in numbers])
        taken = [found.taken.pop(number) for number in numbers if number in found.taken]
        for each in sorted(taken, key=lambda it: it.token, reverse=True):  # in their old order
            self._put_back(each)
        for lock in locks:
            old = self.locks.get(lock, [])
            line = [it for it in old if it.lease != lease or it.number not in dropped]
            if line:
                self.locks[lock] = line
                self._grant(lock)
            elif old:
                del self.locks[lock]

    def _grant(self, lock: str) -> None:
        """Give a lock to the first in line, unless it has it. Or give out items of a queue."""
        line = self.locks[lock]
        if lock.startswith(QUEUE):
            self._give_out(lock.removeprefix(QUEUE), line)
        elif not line[0].token:
            self.token += 1
            line[0] = replace(line[0], token=self.token)

    def _give_out(self, name: str, line: list[Claim]) -> None:
        """Give the first items of a queue to those who wait in line."""
        queue = self.objects.get(name)
        while line and queue is not None and queue.first < queue.end:
            claim, self.token = line.pop(0), self.token + 1
            taken = Taken(self.token, name, self._pop(queue, name))
            self.leases[claim.lease].taken[claim.number] = taken
        if not line:
            del self.locks[line_of(name)]

    def _pop(self, queue: Stored, name: str) -> bytes:
        place = _place(queue.first)
        item = queue.entries[place]
        self._set(queue, name, place, None)
        queue.first += 1
        return item

    def _forget_queue(self, name: str) -> None:
        """After a queue was deleted: taken items do not return, and those who wait claim anew."""
        for claim in self.locks.pop(line_of(name), []):
            del self.leases[claim.lease].claims[claim.number]
        for lease in self.leases.values():
            for number, taken in lease.taken.items():
                if taken.queue == name:
                    lease.taken[number] = replace(taken, queue=None)

    def _put_back(self, taken: Taken) -> None:
        """Put an item back as the first one of its queue, unless that was deleted meanwhile."""
        if taken.queue in self.objects:
            queue = self.objects[taken.queue]
            queue.first -= 1
            self._set(queue, taken.queue, _place(queue.first), taken.item)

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
        if stored.leased:
            stored.leased.pop(key, None)
        if value is None:
            del stored.entries[key]
        else:
            stored.entries[key] = value
        stored.changed = self._note(name, key, value)

    def _note(self, name: str, key: bytes | None, value: bytes | None) -> int:
        self.last += 1
        change = self.changes[self.last] = RawChange(self.last, name, key, value)
        self.change_bytes += _size_of(change)
        while len(self.changes) > MAX_CHANGES or self.change_bytes > MAX_CHANGE_BYTES:
            gone = self.changes.pop(self._dropped + 1)
            self.change_bytes -= _size_of(gone)
            if gone.name in self.objects:
                self.objects[gone.name].dropped = gone.number
        return self.last


def line_of(queue: str) -> str:
    """Return under which name programs stand in line for the items of a queue."""
    return QUEUE + queue


def digest_of(value: bytes) -> bytes:
    """Return the hash that stands for a value in a comparison."""
    return blake2b(value, digest_size=16).digest()


def _place(number: int) -> bytes:
    """Return the key of a queue's item."""
    return number.to_bytes(8, "big")


def _size(name: str, key: bytes | None, value: bytes | None) -> int:
    return ITEM_BYTES + len(name) + len(key or b"") + len(value or b"")


def _size_of(change: RawChange) -> int:
    return _size(change.name, change.key, change.value)


def _page(items: Iterable[tuple[int, T]]) -> list[T]:
    """Take as many items as one answer may hold, but at least one. Each comes with its size."""
    page: list[T] = []
    room = PAGE_BYTES
    for size, item in items:
        room -= size
        if page and room < 0:
            break
        page.append(item)
    return page
