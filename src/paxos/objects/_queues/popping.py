"""How `pop` removes an item, and keeps one that its caller cannot use.

Unlike `take`, it needs no lease and only one write. So an item that it has removed can only be
appended again. To make that rare, it first reads the item, unless it is draining a busy queue.

If the reply is late, the client keeps resending the command under the same sequence number. Its
session then returns the first result, so the item is appended again exactly once.
"""

import asyncio
import logging
from collections.abc import Awaitable

from paxos.errors import MisuseError, PaxosError
from paxos.objects._client.deadlines import now
from paxos.objects._client.reserve import submit_to_reserve
from paxos.objects._leases.lock_handle import Holding, LockLostError
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import digest_of
from paxos.objects._queues.delivery import Consumer
from paxos.objects._values.decoding import DecodeError, decode_item
from paxos.runtime._errors import (
    ClusterFullError,
    OverloadedError,
    RefusedError,
    UnknownOutcomeError,
    UnreachableError,
)
from paxos.state_machine._errors import CommandError
from paxos.timing import NEVER

log = logging.getLogger("paxos.objects")


class _NoneItemError(MisuseError):
    """An item is None, so its caller could not tell that it has got one."""


class Popper[V]:
    """Pops items for one handle of a queue."""

    def __init__(self, queue: Consumer[V]) -> None:
        self._queue = queue
        self._cluster = queue.cluster
        self._is_draining = False
        """Whether the latest call returned an item, so that the next one probably will."""

    async def pop(self, holding: Holding) -> V | None:
        """Remove and return the first item, or return None if there is none."""
        if not self._is_draining:
            has_items = await self._check_first_item(holding)
            if not has_items and not holding:  # only a command can check the lock
                return None
        queue = self._queue
        timeout = await self._cluster.call_timeout()
        deadline = now() + timeout
        popping = await self._remove_first(holding, timeout)
        data = popping.result()
        self._is_draining = data is not None and not queue.coder.is_optional
        if data is None:
            return None
        try:
            return self._decode(data)
        except Exception as error:  # a validator may raise anything
            self._is_draining = False
            if isinstance(error, DecodeError):
                queue.log_move(data, error)
            undoing = self._cluster.locks.in_background(self._undo(popping))
            await asyncio.wait([undoing], timeout=deadline - now())
            raise

    async def _remove_first(self, holding: Holding, timeout: float) -> asyncio.Task[bytes | None]:
        """Return the task that has run the command. If this raises, the removal will be undone."""
        call = Objects.pop_first.call(self._queue.name, self._queue.kind)
        woken: asyncio.Future[None] = asyncio.get_running_loop().create_future()

        def wake(_: object = None) -> None:
            if not woken.done():
                woken.set_result(None)

        change = self._cluster.change(call, holding, timeout=timeout, on_late=wake)
        popping = asyncio.create_task(change)
        popping.add_done_callback(wake)
        try:
            await woken
        except asyncio.CancelledError:
            self._cluster.locks.in_background(self._undo(popping))
            raise
        if not popping.done():
            self._cluster.locks.in_background(self._undo(popping))
            raise UnknownOutcomeError(
                "no answer in time. If an item was removed, this client appends it again once it "
                "reaches the cluster: keep the client open"
            )
        return popping

    async def _check_first_item(self, holding: Holding) -> bool:
        """Return whether there is an item. If it is undecodable, move it to the end and raise."""
        queue = self._queue
        cluster = self._cluster
        data = await cluster.read(Objects.first_item.call(queue.name, queue.kind))
        if data is None:
            return False
        try:
            self._decode(data)
        except DecodeError as error:
            move = Objects.move_to_end.call(queue.name, queue.kind, digest_of(data))
            if await cluster.change(move, holding):
                queue.log_move(data, error)
                raise
        except _NoneItemError:
            raise
        except Exception:  # noqa: BLE001, S110 - it is raised once that item is removed
            pass
        return True

    def _decode(self, data: bytes) -> V:
        item: V | None = decode_item(self._queue.shown_name, self._queue.coder, data)
        if item is None:
            raise _NoneItemError(
                f"the first item of {self._queue.name!r} is None, which `pop` returns for an empty "
                "queue: use `take` or `receive`"
            )
        return item

    async def _undo(self, popping: Awaitable[bytes | None]) -> None:
        """Append the removed item again, however long the cluster is down or full."""
        queue = self._queue
        client = self._cluster.client
        try:
            data = await _removed_by(popping)
            if data is not None:
                call = self._cluster.marked(Objects.append.call(queue.name, queue.kind, data))
                try:
                    await client.submit(call.payload, NEVER)
                except ClusterFullError:
                    await submit_to_reserve(client, call.payload, NEVER)
        except PaxosError as error:
            log.warning("`pop` may have lost an item of the queue %r: %s", queue.name, error)


async def _removed_by(popping: Awaitable[bytes | None]) -> bytes | None:
    """Return the item that a command has removed. Raises only if that is unknown."""
    try:
        return await popping
    except CommandError, LockLostError, OverloadedError, RefusedError, UnreachableError:
        return None
