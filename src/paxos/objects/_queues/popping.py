"""How `pop` removes an item, and keeps one that its caller cannot use.

Unlike `take`, it needs no lease and only one write. So an item that it has removed can only be
appended again. To make that rare, it first reads the item, unless it is draining a busy queue.
"""

import asyncio
import logging
from collections.abc import Awaitable
from typing import Generic, TypeVar

from paxos.errors import MisuseError, PaxosError
from paxos.heartbeat import NEVER
from paxos.objects._client.deadlines import now
from paxos.objects._client.reserve import submit_to_reserve
from paxos.objects._leases.lock_handle import HeldLock
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import digest_of
from paxos.objects._queues.delivery import Consumer
from paxos.objects._values.decoding import decode_item
from paxos.runtime._errors import ClusterFullError

V = TypeVar("V")

log = logging.getLogger("paxos.objects")


class Popper(Generic[V]):
    """Pops items for one handle of a queue."""

    def __init__(self, queue: Consumer[V]) -> None:
        self._queue = queue
        self._cluster = queue.cluster
        self._is_draining = False
        """Whether the latest call returned an item, so that the next one probably will."""

    async def pop(self, holding: HeldLock | None) -> V | None:
        """Remove and return the first item, or return None if there is none."""
        if not self._is_draining:
            has_items = await self._check_first_item(holding)
            if not has_items and holding is None:  # only a command can check the lock
                return None
        queue = self._queue
        call = Objects.pop_first.call(queue.name, queue.kind)
        timeout = await self._cluster.call_timeout()
        deadline = now() + timeout
        popping = asyncio.create_task(self._cluster.change(call, holding, timeout=timeout))
        try:
            data = await asyncio.shield(popping)
        except asyncio.CancelledError:
            self._cluster.locks.in_background(self._undo(popping))
            raise
        self._is_draining = data is not None
        if data is None:
            return None
        try:
            return decode_item(queue.shown_name, queue.coder, data)
        except MisuseError as error:
            self._is_draining = False
            queue.log_move(data, error)
            undoing = self._cluster.locks.in_background(self._undo(popping))
            await asyncio.wait([undoing], timeout=deadline - now())
            raise

    async def _check_first_item(self, holding: HeldLock | None) -> bool:
        """Return whether there is an item. If it is undecodable, move it to the end and raise."""
        queue = self._queue
        cluster = self._cluster
        data = await cluster.read(Objects.first_item.call(queue.name, queue.kind))
        if data is None:
            return False
        try:
            decode_item(queue.shown_name, queue.coder, data)
        except MisuseError as error:
            move = Objects.move_to_end.call(queue.name, queue.kind, digest_of(data))
            if await cluster.change(move, holding):
                queue.log_move(data, error)
                raise
        except Exception:  # noqa: BLE001, S110 - it is raised once that item is removed
            pass
        return True

    async def _undo(self, popping: Awaitable[bytes | None]) -> None:
        """Append the removed item again, however long the cluster is down or full."""
        queue = self._queue
        client = self._cluster.client
        try:
            data = await popping
            if data is not None:
                call = self._cluster.marked(Objects.append.call(queue.name, queue.kind, data))
                try:
                    await client.submit(call.payload, NEVER)
                except ClusterFullError:
                    await submit_to_reserve(client, call.payload, NEVER)
        except PaxosError as error:
            log.warning("`pop` may have lost an item of the queue %r: %s", queue.name, error)
