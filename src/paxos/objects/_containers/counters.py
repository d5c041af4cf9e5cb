"""Replicated counters."""

from collections.abc import AsyncGenerator
from datetime import timedelta
from typing import ClassVar

from paxos.objects._containers.base import SharedObject
from paxos.objects._containers.lifetimes import lifetime_of
from paxos.objects._leases.lock_handle import Holding
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import ONLY
from paxos.objects._values.limits import check_name
from paxos.objects._values.stored_coder import StoredCoder
from paxos.state_machine._types.serializers import Timeout


class Counter(SharedObject):
    """A replicated 64-bit integer that starts at 0. Get one with `cluster.counter("hits")`."""

    word: ClassVar[str] = "counter"
    _number: ClassVar = StoredCoder[int](int)

    async def add(
        self,
        amount: int = 1,
        *,
        ttl: float | timedelta | None = None,
        holding: Holding = None,
    ) -> int:
        """Atomically add to the counter, and return its new value.

        This is not idempotent: a retry after `UnknownOutcomeError` may count twice.

        Args:
            amount: What to add. It may be negative.
            ttl: If the counter has no TTL, delete it after this many seconds. An existing TTL is
                always kept, so the counter covers a fixed window.
            holding: The lock that fences the write, or False for none. By default, the enclosing
                blocks fence it.

        Raises:
            CommandError: The new value would not fit into 64 bits.
        """
        check_name(self._name)
        amount = self._number.decode(self._number.encode(amount))  # check and convert it
        call = Objects.add.call(self._name, self.kind, amount)
        if ttl is not None:
            call = Objects.add_for.call(self._name, self.kind, amount, lifetime_of(ttl).ttl)
        return await self._cluster.change(call, holding)

    async def set_ttl(self, ttl: float | timedelta | None, *, holding: Holding = None) -> bool:
        """Replace the TTL of the counter, and return whether the counter exists.

        Args:
            ttl: Delete the counter after this many seconds. None makes it permanent.
            holding: The lock that fences the write, or False for none. By default, the enclosing
                blocks fence it.
        """
        return await self._set_ttl(ONLY, ttl, holding)

    async def ttl(self) -> float | None:
        """Return the seconds until the counter expires, or None if it has no TTL.

        The result is accurate to about 0.1 seconds. It is 0 while the removal is pending.
        """
        return await self._time_left(ONLY)

    async def get(self, *, stale: bool = False) -> int:
        """Return the current value.

        Args:
            stale: Allow a result that misses recent writes. This needs no quorum.
        """
        found = await self._get(ONLY, stale=stale)
        return 0 if found is None else self._number.decode(found)

    def watch(self, *, timeout: Timeout = None) -> AsyncGenerator[int]:
        """Yield the current value, if the counter exists, and then every new value, in order.

        Deleting the counter yields 0. Slow watchers and outages are handled as in `Dict.watch`.

        Args:
            timeout: Raise `TimeoutError` after this many seconds without a change, even in an
                outage. That ends the watch. By default, there is no limit. With 0, it yields only
                what has already happened.
        """
        return self._updates(None, timeout)

    def _change(self, key: bytes, value: bytes | None) -> int:
        return 0 if value is None else self._number.decode(value)
