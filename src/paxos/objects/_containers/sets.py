"""Replicated sets."""

from collections.abc import AsyncGenerator, AsyncIterator
from datetime import timedelta
from typing import ClassVar

from paxos.objects._client.deadlines import one_deadline
from paxos.objects._containers.base import SharedObject, paced
from paxos.objects._containers.changed import Changed
from paxos.objects._containers.lifetimes import PERMANENT, lifetime_of
from paxos.objects._leases.lock_handle import Holding
from paxos.objects._machine.keys import THERE
from paxos.objects._machine.machine import Objects
from paxos.objects._values.decoding import DecodeError, OnError, decode_member, readable, report
from paxos.objects._values.stored_coder import StoredCoder
from paxos.state_machine._types.cached import cached_property
from paxos.state_machine._types.serializers import Timeout


class Set[V](SharedObject):
    """A replicated set. Get one with `cluster.set[str]("seen")`.

    Items can have any supported type that is hashable. Iterating yields the items of a `copy`.
    """

    word: ClassVar[str] = "set"

    @one_deadline
    async def add(
        self,
        item: V,
        *,
        ttl: float | timedelta | None = None,
        holding: Holding = None,
        keep_ttl: bool = False,
    ) -> bool:
        """Add an item.

        Args:
            item: The item to add.
            ttl: Remove the item after this many seconds. Adding an item that is already in the set
                replaces its TTL, or clears it if this is None.
            holding: The lock that fences the write, or False for none. By default, the enclosing
                blocks fence it.
            keep_ttl: Keep the TTL that the item has. `ttl` then applies only if it has none.

        Returns:
            Whether the item is new. If several clients add the same item, only one gets True.
        """
        lifetime = lifetime_of(ttl, keep_ttl=keep_ttl)
        key = await self._stored_key(item, to_store=True)
        # A set is stored as a dict whose values are all the placeholder `THERE`. Without a TTL,
        # adding is a compare-and-set from None, which means that the key is missing.
        call = Objects.replace.call(self._name, self.kind, key, None, THERE)
        if lifetime != PERMANENT:
            command = Objects.put_keeping if lifetime.keeps_ttl else Objects.put_for
            call = command.call(self._name, self.kind, key, THERE, lifetime.ttl)
        return await self._cluster.change(call, holding)

    @one_deadline
    async def set_ttl(
        self, item: V, ttl: float | timedelta | None, *, holding: Holding = None
    ) -> bool:
        """Replace the TTL of an item, and return whether it is in the set.

        Args:
            item: The item to change. Unlike `add`, this never adds it.
            ttl: Remove the item after this many seconds. None makes it permanent.
            holding: The lock that fences the write, or False for none. By default, the enclosing
                blocks fence it.
        """
        return await self._set_ttl(await self._stored_key(item), ttl, holding)

    @one_deadline
    async def ttl(self, item: V) -> float | None:
        """Return the seconds until an item expires, or None if it is permanent or missing.

        The result is accurate to about 0.1 seconds. It is 0 while the removal is pending.
        """
        return await self._time_left(await self._stored_key(item))

    @one_deadline
    async def discard(self, item: V, *, holding: Holding = None) -> bool:
        """Remove an item, if it is present.

        Args:
            item: The item to remove.
            holding: The lock that fences the write, or False for none. By default, the enclosing
                blocks fence it.

        Returns:
            Whether the item was present.
        """
        call = Objects.remove.call(self._name, self.kind, await self._stored_key(item))
        was_present = await self._cluster.change(call, holding) is not None
        if not was_present:
            await self._confirm_missing()
        return was_present

    @one_deadline
    async def contains(self, item: V, *, stale: bool = False) -> bool:
        """Return whether an item is in the set.

        Args:
            item: The item to look up.
            stale: Allow a result that misses recent writes. This needs no quorum.
        """
        return await self._find(await self._stored_key(item, stale=stale), stale=stale) is not None

    async def copy(
        self, *, prefix: str | bytes | None = None, stale: bool = False, on_error: OnError = None
    ) -> set[V]:
        """Return the contents at one point in time, as a Python set.

        Args:
            prefix: Only items that start with this, which must be `str` or `bytes`. The node
                filters them, so no others are sent.
            stale: Allow a result that misses recent writes. This needs no quorum.
            on_error: Omit items that cannot be decoded, and call this with each `DecodeError`.
                By default, the first one is raised.
        """
        entries = await self._read(prefix, stale=stale)
        items = set[V]()
        async for key in paced(entries):
            try:
                items.add(decode_member(self.name, self._item, key, is_hashed=True))
            except DecodeError as error:
                report(error, on_error)
        return items

    async def __aiter__(self) -> AsyncIterator[V]:
        async for item in paced(await self.copy()):
            yield item

    def watch(
        self,
        *,
        prefix: str | bytes | None = None,
        timeout: Timeout = None,
        on_error: OnError = None,
    ) -> AsyncGenerator[Changed[V, bool]]:
        """Yield every current item, and then every change, in order.

        `Changed.value` is True for an item that is present, and None for one that was removed. Slow
        watchers and outages are handled as in `Dict.watch`.

        Args:
            prefix: Only items that start with this, which must be `str` or `bytes`. The node
                filters them, so no others are sent.
            timeout: Raise `TimeoutError` after this many seconds without a change, even in an
                outage. That ends the watch. By default, there is no limit. With 0, it yields only
                what has already happened.
            on_error: Skip changes that cannot be decoded, and call this with each `DecodeError`.
                By default, the first one is raised, which ends the watch.
        """
        return readable(self._updates(prefix, timeout), on_error)

    def _change(self, key: bytes, value: bytes | None) -> Changed[V, bool] | DecodeError:
        try:
            item = decode_member(self.name, self._item, key)
        except DecodeError as error:
            return error
        return Changed(item, None, is_removed=True) if value is None else Changed(item, True)

    @cached_property
    def _item(self) -> StoredCoder[V]:
        return self._coders[0]
