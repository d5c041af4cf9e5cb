"""What a cluster stores about the chords in progress. Every step here can be repeated."""

import re
from contextlib import AbstractContextManager
from typing import Final

from paxos import blocking
from paxos.contrib.celery._store import CeleryStore
from paxos.contrib.celery._values import LargeValues
from paxos.objects._integrations import unfenced

_UNSIZED: Final = -1
"""In place of a size: the chord's tasks are still being sent."""

_CLOSED: Final = -2
"""In place of a size: the chord has ended, and its state is being removed."""


_LIKE_ADDED: Final = re.compile(r":added:*\Z")
"""Such a group ID gets another colon, so that it does not name the set of another chord."""


def chord_sizes(store: CeleryStore) -> blocking.Dict[str, int]:
    """Return the dict that lists every chord that has any state, by group ID."""
    return store.cluster.dict[str, int](f"{store.prefix}:chords")


class ChordState:
    """The state of one chord. Its parts have no TTL: they are removed when the chord ends."""

    def __init__(self, store: CeleryStore, group_id: str) -> None:
        self.id = group_id
        self._cluster = store.cluster
        self._large_results = store.large_results
        self._name = f"{store.prefix}:chord:{group_id}"
        if _LIKE_ADDED.search(group_id):
            self._name += ":"
        self._sizes = chord_sizes(store)
        self._alive = self._cluster.dict[str, bool](f"{store.prefix}:live-chords")
        """A key for each chord, which expires if the chord makes no progress."""

        self.plans = LargeValues(self._cluster.dict[str, bytes](f"{store.prefix}:chord-plans"))
        self.parts = self._cluster.dict[str, bytes](self._name)
        """The outcome of each task that has returned, in the order of arrival."""

        self._added = self._cluster.set[str](f"{self._name}:added")

    def lock(self) -> AbstractContextManager[blocking.HeldLock]:
        """Return the lock under which the chord ends. If its holder dies, another takes over.

        Errbacks may run in the block, so make that `unfenced`. A generator could do both, but it
        would fence the application's other writes.
        """
        return self._cluster.lock(self._name)

    def open(self, ttl: float | None) -> None:
        """Start to accept parts. A chord that is sent again while it runs keeps its parts."""

        def create(transaction: blocking.Transaction) -> bool:
            transaction.dict[str, bool](self._alive.name).set(self.id, True, ttl=ttl)
            sizes = transaction.dict[str, int](self._sizes.name)
            return sizes.compare_and_set(self.id, None, _UNSIZED)

        if self._cluster.transact(create):
            return
        with self.lock() as held, unfenced():  # an earlier run may be ending
            if self.is_closed():
                self.remove(held)
            self._cluster.transact(create)

    def set_plan(self, plan: bytes) -> None:
        """Store the plan, unless the chord has ended, as one that is sent twice may have."""
        self.plans.set(self.id, plan)
        if not self._is_open():
            self.plans.delete(self.id)

    def set_size(self, size: int) -> None:
        """Record how many tasks the header has."""
        self._sizes.compare_and_set(self.id, _UNSIZED, size)

    def add_task(self, task_id: str) -> bool:
        """Wait for one more task. Return False if the chord is not open."""

        def add(transaction: blocking.Transaction) -> bool:
            is_open = self._size_in(transaction) != _CLOSED
            if is_open:
                transaction.set[str](self._added.name).add(task_id)
            return is_open

        return self._cluster.transact(add)

    def add_part(self, key: str, outcome: bytes, ttl: float | None) -> bool:
        """Record the first outcome of a task, and return whether the chord may be complete."""

        def add(transaction: blocking.Transaction) -> int:
            size = self._size_in(transaction)
            if size != _CLOSED:
                transaction.dict[str, bytes](self.parts.name).compare_and_set(key, None, stored)
                transaction.dict[str, bool](self._alive.name).set(self.id, True, ttl=ttl)
            return size

        with self._large_results.storing(self.parts, key, outcome) as stored:
            size = self._cluster.transact(add)
        if size in (_UNSIZED, _CLOSED):
            return False
        count = self.parts.size()
        return count >= size and count >= size + self._added.size()

    def load(self, parts: dict[str, bytes]) -> list[bytes]:
        """Return the outcomes in a copy of `parts`. Some may be missing if the chord has ended."""
        outcomes = [self._large_results.load(self.parts, key, data) for key, data in parts.items()]
        return [outcome for outcome in outcomes if outcome is not None]

    def _size_in(self, transaction: blocking.Transaction) -> int:
        return transaction.dict[str, int](self._sizes.name).get(self.id, _CLOSED)

    def is_complete_with(self, count: int) -> bool:
        """Whether the chord is open, and has no more than this many tasks."""
        size = self._sizes.get(self.id, _CLOSED)
        return size not in (_UNSIZED, _CLOSED) and count >= size + self._added.size()

    def _is_open(self) -> bool:
        return self._sizes.get(self.id, _CLOSED) != _CLOSED

    def is_closed(self) -> bool:
        """Whether `remove` has begun, but not finished."""
        return self._sizes.get(self.id) == _CLOSED

    def has_expired(self) -> bool:
        """Whether the chord has made no progress for its TTL."""
        return self._alive.get(self.id) is None and self._is_open()

    def remove(self, held: blocking.HeldLock) -> None:
        """Refuse further parts, and remove all state."""
        self._sizes.set(self.id, _CLOSED, holding=held)
        self.parts.delete(holding=held)
        if self._added.size():
            self._added.delete(holding=held)
        self.plans.delete(self.id)
        self._alive.pop(self.id, holding=held)
        self._sizes.pop(self.id, holding=held)
