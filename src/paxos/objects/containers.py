"""Dicts, sets, counters and queues that all programs of a cluster share.

    stock = cluster.dict[str, int]("stock")
    await stock.set("bolt", 3)

Reads reflect every write that was answered before. With `stale=True`, they reflect what one node
has applied so far, and need no network if this program runs a node.

A write with `holding` is refused unless this program still holds that lock.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from functools import cached_property, partial
from typing import ClassVar, Final, Generic, TypeVar, overload

from paxos._compat import compatible
from paxos.errors import MisuseError
from paxos.heartbeat import NEVER
from paxos.objects.base import Shared, paced
from paxos.objects.contexts import Repeatable
from paxos.objects.equality import are_equal
from paxos.objects.lock_handle import HeldLock
from paxos.objects.machine import LARGEST, ONLY, Objects, digest_of
from paxos.objects.serializers import Coder, check_seconds

K = TypeVar("K")
V = TypeVar("V")
D = TypeVar("D")

THERE: Final = b""
"""The value of each item of a set."""

UNREADABLE_DELAY: Final = 1.0
"""Seconds that `take` waits after it could decode none of the items in a queue."""

log = logging.getLogger("paxos.objects")


@dataclass(frozen=True, slots=True)
class Changed(Generic[K, V]):
    """A key with its new value, or with None if it was removed."""

    key: K
    value: V | None


@compatible
class Dict(Shared, Generic[K, V]):
    """A dict. One key changes at a time. For more, write a command of your own."""

    word: ClassVar[str] = "dict"

    @overload
    async def get(self, key: K, default: None = None, *, stale: bool = False) -> V | None: ...
    @overload
    async def get(self, key: K, default: D, *, stale: bool = False) -> V | D: ...
    async def get(self, key: K, default: D | None = None, *, stale: bool = False) -> V | D | None:
        """Return the value of a key, or the default."""
        found = await self._get(await self._place(key, stale=stale), stale=stale)
        return default if found is None else self._value.decode(found)

    async def set(
        self, key: K, value: V, *, holding: HeldLock | None = None, ephemeral: bool = False
    ) -> None:
        """Set a key to a value. If `ephemeral`, it is removed when this program ends.

        That takes some seconds if the program dies. If it was only cut off, it sets the key again.
        """
        data, place = self._value.encode(value), await self._place(key, to_store=True)
        if not ephemeral:
            call = Objects.put.call(self.name, self.kind, place, data)
            await self._change_own(call, holding, place)
            return
        if holding is not None:
            raise MisuseError("a key can be ephemeral, or depend on a lock, but not both")
        put = partial(Objects.put_under.call, self.name, self.kind, place, data)
        self._cluster.marked(put(LARGEST, [LARGEST]))  # or it is refused
        await self._cluster.locks.keep(self.name, place, put)

    async def compare_and_set(
        self, key: K, old: V | None, new: V | None, *, holding: HeldLock | None = None
    ) -> bool:
        """Change a key if it still has the old value, and return whether it had.

        None stands for no value.
        """
        before = None if old is None else self._value.encode(old, to_store=False)
        after = None if new is None else self._value.encode(new)
        place = await self._place(key, to_store=new is not None)
        while not await self._replace(place, before, after, holding):
            if before is None or self._value.is_exact:
                return False
            found = await self._get(place)  # an equal value may have other bytes
            if found is None or not self._equals(found, old):
                return False
            before = found
        return True

    def _equals(self, data: bytes, value: V | None) -> bool:
        try:
            return are_equal(self._value.decode(data), value)
        except MisuseError:
            return False

    async def _replace(
        self, place: bytes, before: bytes | None, after: bytes | None, holding: HeldLock | None
    ) -> bool:
        call = Objects.replace.call(self.name, self.kind, place, before, after)
        if before is not None and not self._cluster.fits(call, holding):  # older nodes lack `swap`
            call = Objects.swap.call(self.name, self.kind, place, digest_of(before), after)
        put = Objects.put.call(self.name, self.kind, place, after or b"")  # the limit of `set`
        if before == after:
            return await self._cluster.change(call, holding, sized_as=put)
        return await self._change_own(call, holding, place, removes=after is None, sized_as=put)

    @overload
    async def pop(
        self, key: K, default: None = None, *, holding: HeldLock | None = None
    ) -> V | None: ...
    @overload
    async def pop(self, key: K, default: D, *, holding: HeldLock | None = None) -> V | D: ...
    async def pop(
        self, key: K, default: D | None = None, *, holding: HeldLock | None = None
    ) -> V | D | None:
        """Remove a key, and return its value, or the default."""
        place = await self._place(key)
        call = Objects.remove.call(self.name, self.kind, place)
        found = await self._change_own(call, holding, place, removes=True)
        if found is None:
            return default
        try:
            return self._value.decode(found)
        except MisuseError:  # put it back
            back = Objects.replace.call(self.name, self.kind, place, None, found)
            await self._cluster.change(back, sized_as=call)
            raise

    async def copy(self, *, stale: bool = False) -> dict[K, V]:
        """Return everything in it, as it was at one moment."""
        entries = await self._read(stale=stale)
        return {
            self._key.decode_key(key): self._value.decode(value)
            async for key, value in paced(entries.items())
        }

    async def __aiter__(self) -> AsyncIterator[K]:
        async for key in paced(await self.copy()):
            yield key

    async def watch(self) -> AsyncGenerator[Changed[K, V]]:
        """Yield what is in it, and then each change, in order."""
        async for key, value in self._updates():
            yield Changed(
                self._key.decode(key), None if value is None else self._value.decode(value)
            )

    @cached_property
    def _key(self) -> Coder[K]:
        return self._coders[0]

    @cached_property
    def _value(self) -> Coder[V]:
        return self._coders[1]


@compatible
class Set(Shared, Generic[V]):
    """A set."""

    word: ClassVar[str] = "set"

    async def add(self, item: V, *, holding: HeldLock | None = None) -> bool:
        """Add an item, and return whether it is new."""
        key = await self._place(item, to_store=True)
        call = Objects.replace.call(self.name, self.kind, key, None, THERE)
        return await self._cluster.change(call, holding)

    async def discard(self, item: V, *, holding: HeldLock | None = None) -> bool:
        """Remove an item, and return whether it was there."""
        call = Objects.remove.call(self.name, self.kind, await self._place(item))
        return await self._cluster.change(call, holding) is not None

    async def contains(self, item: V, *, stale: bool = False) -> bool:
        """Return whether it has this item."""
        return await self._get(await self._place(item, stale=stale), stale=stale) is not None

    async def copy(self, *, stale: bool = False) -> set[V]:
        """Return everything in it, as it was at one moment."""
        entries = await self._read(stale=stale)
        return {self._item.decode_key(key) async for key in paced(entries)}

    async def __aiter__(self) -> AsyncIterator[V]:
        async for item in paced(await self.copy()):
            yield item

    async def watch(self) -> AsyncGenerator[Changed[V, bool]]:
        """Yield each item with True, and then each change, in order. A removed item has None."""
        async for key, value in self._updates():
            yield Changed(self._item.decode(key), None if value is None else True)

    @cached_property
    def _item(self) -> Coder[V]:
        return self._coders[0]


class Counter(Shared):
    """A number that begins with 0."""

    word: ClassVar[str] = "counter"
    _number: ClassVar = Coder[int](int)

    async def add(self, amount: int = 1, *, holding: HeldLock | None = None) -> int:
        """Add to the number, and return the new one."""
        self._number.encode(amount)  # or it is refused
        return await self._cluster.change(Objects.add.call(self.name, self.kind, amount), holding)

    async def get(self, *, stale: bool = False) -> int:
        """Return the number."""
        found = await self._get(ONLY, stale=stale)
        return 0 if found is None else self._number.decode(found)

    async def watch(self) -> AsyncGenerator[int]:
        """Yield the number, if it was ever changed, and then each new one, in order."""
        async for _, value in self._updates():
            yield 0 if value is None else self._number.decode(value)


@compatible
class Queue(Shared, Generic[V]):
    """A queue: first in, first out."""

    word: ClassVar[str] = "queue"

    async def put(self, item: V, *, holding: HeldLock | None = None) -> None:
        """Add an item at the end."""
        call = Objects.append.call(self.name, self.kind, self._item.encode(item))
        await self._cluster.change(call, holding)

    async def pop(self, *, holding: HeldLock | None = None) -> V | None:
        """Remove the first item, and return it. None if there is none.

        Nobody else gets this item, even if this program dies before it is done with it.
        """
        found = await self._cluster.change(Objects.pop_first.call(self.name, self.kind), holding)
        if found is None:
            return None
        try:
            return self._item.decode(found)
        except MisuseError as error:
            await self._requeue(found, error)
            raise

    def take(self, *, timeout: float | None = None) -> AbstractAsyncContextManager[V]:
        """Wait for the first item, and work on it in a block.

        When the block ends well, the item is gone. If the block fails, or this program dies, the
        item returns, and somebody else gets it. Raises `TimeoutError` if none comes in time, and
        `LockLostError` if the item was lost meanwhile.

        An item that this program cannot decode is logged, and moves to the end of the queue.
        """
        return Repeatable(partial(self._take, timeout), "queue.take(...) as item")

    @asynccontextmanager
    async def _take(self, timeout: float | None) -> AsyncGenerator[V]:
        check_seconds(timeout)
        now = asyncio.get_running_loop().time
        deadline = NEVER if timeout is None else now() + timeout
        skipped, logged = 0, set[int]()
        while True:
            async with self._cluster.locks.take(self.name, self.kind, timeout) as data:
                try:
                    item = self._item.decode(data)
                except MisuseError as error:
                    await self._requeue(data, None if hash(data) in logged else error)
                    logged.add(hash(data))
                else:
                    yield item
                    return
            skipped += 1
            if skipped >= await self.size():
                if now() >= deadline:
                    raise TimeoutError(f"the queue {self.name!r} has no item that can be decoded")
                skipped = 0
                await asyncio.sleep(min(UNREADABLE_DELAY, deadline - now()))
            timeout = None if timeout is None else max(0.0, deadline - now())

    async def _requeue(self, data: bytes, error: MisuseError | None) -> None:
        """Append an item that this program cannot decode. Log it, if the error is given."""
        if error is not None:
            log.warning("%r: moving the item %.200r to the end: %s", self, data, error)
        await self._cluster.change(Objects.append.call(self.name, self.kind, data))

    async def copy(self, *, stale: bool = False) -> list[V]:
        """Return all items that nobody has taken, as they were at one moment."""
        entries = await self._read(stale=stale)
        return [self._item.decode(entries[key]) async for key in paced(sorted(entries))]

    @cached_property
    def _item(self) -> Coder[V]:
        return self._coders[0]
