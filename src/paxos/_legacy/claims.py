"""Members that claims and holds had in 0.5.0, when a block could pass its hold on to a handle."""

import asyncio
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from functools import partial
from typing import Any, Final

from paxos.heartbeat import NEVER
from paxos.objects._leases.holds import ITEM, JOB, Hold
from paxos.objects._leases.lease_requests import ClaimState, LockRequest
from paxos.objects.records import Retry
from paxos.objects.signals import observe_shutdown

STATE_OF_FLAG: Final = {
    "is_acknowledged": ClaimState.ACKNOWLEDGED,
    "is_lost": ClaimState.LOST,
    "is_finishing": ClaimState.ACKNOWLEDGING,
    "is_busy": ClaimState.BUSY,
    "in_line": ClaimState.QUEUED,
}
"""The flags of a `LockRequest`. The first one that is set determines its state."""


def _set_flag(flag: str, request: LockRequest, is_set: bool) -> None:
    if getattr(request, flag) == is_set:
        return
    flags = {name: getattr(request, name) for name in STATE_OF_FLAG}
    flags["in_line"] |= request.fencing_token > 0
    flags[flag] = is_set
    state = next((STATE_OF_FLAG[name] for name in flags if flags[name]), ClaimState.WANTED)
    if state is ClaimState.LOST and flags["is_finishing"]:
        state = ClaimState.UNACKNOWLEDGED
    elif state is ClaimState.QUEUED and request.fencing_token:
        state = ClaimState.HELD
    request.state = state


for _flag in STATE_OF_FLAG:
    setattr(LockRequest, _flag, getattr(LockRequest, _flag).setter(partial(_set_flag, _flag)))


class OldItemMethods:
    """For `Locks`. The library itself uses `hold_item` and `receive_item`."""

    @asynccontextmanager
    async def take(
        self, queue: str, kind: str, timeout: float | None, retry: Retry | None = None
    ) -> AsyncGenerator[tuple[bytes, int | None]]:
        """Like `take_item`, but the block gets only the item and its attempt number."""
        async with self.take_item(queue, kind, timeout, retry) as taken:
            yield taken.data, taken.attempt

    @asynccontextmanager
    async def take_item(
        self: Any,
        queue: str,
        kind: str,
        timeout: float | None,
        retry: Retry | None,
        *,
        for_handle: bool = False,
        max_wait: float = NEVER,
    ) -> AsyncGenerator[Any]:
        """Like `hold_item`, but the item stays taken if the block sets `hold.has_handle`."""
        self._check_usable()
        deadline = NEVER if timeout is None else asyncio.get_running_loop().time() + timeout
        is_shutdown = None if retry is None or for_handle else observe_shutdown()
        make_request = partial(self._lease_client.take, queue, kind, retry)
        category = JOB if for_handle else ITEM
        hold: Hold = await self._acquire(make_request, timeout, category, max_wait=max_wait)
        is_kept = False
        try:
            async with self._cancel_on_loss(hold):
                taken = await self._fetch_item(hold, retry, deadline)
                try:
                    yield taken
                except BaseException as error:
                    if is_shutdown is not None:
                        hold.request.is_refundable = self._is_closing or is_shutdown(error)
                    elif isinstance(error, Exception):
                        hold.request.is_refundable = False
                    raise
                if not hold.has_handle:
                    await self.acknowledge(hold)
            if hold.has_handle:
                self._check_usable()
                is_kept = True
        finally:
            if not is_kept:
                await self._leave(hold.request, category, wait=not hold.is_unreachable)
