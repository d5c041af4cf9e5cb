"""The Lock service. It uses the same keys as `etcdctl lock`, so the two exclude each other.

Each contender puts `NAME/LEASE` with its lease. The oldest of these keys holds the lock, and each
of the others waits for the one before it.
"""

import asyncio
from functools import partial
from operator import attrgetter
from typing import Any

from paxos_etcd import errors
from paxos_etcd.commands import Compare, Delete, Operator, Put, Result, Target, Txn
from paxos_etcd.errors import Code, EtcdError
from paxos_etcd.mvcc import KeyRange, Record
from paxos_etcd.schema import messages
from paxos_etcd.service import Service
from paxos_etcd.watches import WatchStream

DEFAULT_TTL = 60
"""As in etcd, a request without a lease gets one of this many seconds, which nobody renews."""


class Locks:
    """The locks of one node's clients."""

    def __init__(self, service: Service) -> None:
        self._service = service
        self._node = service.node

    async def lock(self, request: Any) -> Any:
        """Wait for a lock, and return the key that holds it."""
        node = self._node
        lease = request.lease
        if not lease:
            granted = await self._service.grant(messages.LeaseGrantRequest(TTL=DEFAULT_TTL))
            lease = granted.ID
        key = b"%s/%x" % (request.name, lease)
        await node.require_room()
        # An absent key has a create revision of 0. Both branches put the key: the comparison only
        # tells `_leave` whether this call has created it.
        is_absent = Compare(
            key, range_end=b"", target=Target.CREATE, operator=Operator.EQUAL, number=0
        )
        put = Put(key, lease=lease)
        enter = Txn(compare=(is_absent,), success=(put,), failure=(put,))
        # Shielded, because a caller that leaves needs the result to remove its key.
        entering = asyncio.create_task(node.write(enter))
        has_waited = False
        try:
            entered = await asyncio.shield(entering)
            await node.linearize()
            while (ahead := self._ahead_of(key, request.name)) is not None:
                has_waited = True
                await self._wait_for_change(ahead.key, key)
                await node.linearize()
            await self._take_over_key(key, entered.revision)
        except BaseException:
            entering.add_done_callback(partial(self._leave, key, has_waited))
            raise
        return node.stamped(messages.LockResponse(key=key))

    async def unlock(self, request: Any) -> Any:
        """Release the lock that this key holds."""
        reply = await self._service.delete_range(messages.DeleteRangeRequest(key=request.key))
        return messages.HeaderResponse(header=reply.message.header)

    async def _take_over_key(self, key: bytes, entered_at: int) -> None:
        """Put the key again if a later call has put it. Otherwise, that call may delete it."""
        own = self._own_record(key)
        if own.mod_revision == entered_at:
            return
        is_same = Compare(key, b"", Target.CREATE, Operator.EQUAL, own.create_revision)
        put = Put(key, lease=own.lease)
        result = await self._node.write(Txn(compare=(is_same,), success=(put,)))
        if not result.branches[0]:
            raise EtcdError(errors.SESSION_EXPIRED)

    def _own_record(self, key: bytes) -> Record:
        own = self._node.store.keys.get(key)
        if own is None:
            raise EtcdError(errors.SESSION_EXPIRED)
        return own

    def _leave(self, key: bytes, has_waited: bool, entering: asyncio.Task[Result]) -> None:
        """Remove the key of a call that failed, unless another call with its lease relies on it."""
        if entering.cancelled() or entering.exception() is not None:
            return
        result = entering.result()
        is_new = result.branches[0]
        if is_new or has_waited:  # otherwise, an earlier call may hold the lock with this key
            is_latest = Compare(key, b"", Target.MOD, Operator.EQUAL, result.revision)
            self._node.write_later(Txn(compare=(is_latest,), success=(Delete(key),)))

    def _ahead_of(self, key: bytes, name: bytes) -> Record | None:
        """Return the contender just before this key, or None if the key holds the lock."""
        own = self._own_record(key)
        under_name = KeyRange(name + b"/", name + b"0")  # "0" is the byte after "/"
        contenders = self._node.store.keys.live(under_name)
        earlier = [other for other in contenders if other.create_revision < own.create_revision]
        return max(earlier, key=attrgetter("create_revision"), default=None)

    async def _wait_for_change(self, *keys: bytes) -> None:
        """Wait until one of these keys changes."""
        has_work = asyncio.Event()
        stream = WatchStream(self._node.hub, has_work.set)
        try:
            for key in keys:
                (created,) = stream.handle(messages.WatchRequest(create_request={"key": key}))
                if created.canceled:
                    raise EtcdError(created.cancel_reason, Code.RESOURCE_EXHAUSTED)
            while not stream.pull():
                if not stream.has_work:
                    has_work.clear()
                    await has_work.wait()
                await self._node.pacer.step()
        finally:
            stream.close()
