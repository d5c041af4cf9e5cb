"""Keys, watches and leases, independent of whether gRPC or JSON carries the calls."""

import asyncio
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable
from functools import partial
from typing import Any, NoReturn, TypeAlias

from paxos.state_machine import CommandError
from paxos_etcd import errors, kv
from paxos_etcd.commands import Compact, Grant, Put, Renew, Result, Revoke, Txn
from paxos_etcd.errors import EtcdError
from paxos_etcd.machine import MIN_TTL
from paxos_etcd.node import StoreNode
from paxos_etcd.replies import Reply
from paxos_etcd.schema import messages
from paxos_etcd.tasks import race
from paxos_etcd.watches import WatchStream

MAX_TTL = 9_000_000_000
PROGRESS_INTERVAL = 5.0

MAX_RENEWALS = 1024
"""How many renewals of one stream are in progress at once."""

Send: TypeAlias = Callable[[Any], Awaitable[None]]


class Service:
    """The handlers of one node."""

    def __init__(self, node: StoreNode) -> None:
        self.node = node

    # Keys and values.

    async def range(self, request: Any) -> Any:
        """Read a key or a range."""
        return await self._single(request)

    async def put(self, request: Any) -> Any:
        """Set a key."""
        if request.prev_kv:
            return await self._single(request)
        # The fast path: the response has no records to read or to send in pages.
        command = Txn(success=(kv.to_single_operation(request),))
        await self.node.require_room()
        result = await self.node.write(command)
        response = self.node.stamped(messages.PutResponse(), result.revision)
        return Reply(response)

    async def delete_range(self, request: Any) -> Any:
        """Delete a key or a range."""
        return await self._single(request)

    async def _single(self, request: Any) -> Reply:
        """Run one operation as a transaction of its own."""
        node = self.node
        command = Txn(success=(kv.to_single_operation(request),))
        reads = [request] if kv.returns_records(request) else []
        result = await self._transact(command, reads)
        responder = kv.Responder(node.store.keys, result, node.pacer)
        reply = await responder.operation(request)
        node.stamped(reply.message)
        return reply

    async def txn(self, request: Any) -> Reply:
        """Run a transaction."""
        node = self.node
        command = kv.to_command(request, node.limits.max_txn_ops)
        result = await self._transact(command, kv.reads(request))
        responder = kv.Responder(node.store.keys, result, node.pacer)
        reply = await responder.txn(request)
        node.stamped(reply.message, result.revision)
        return reply

    async def _transact(self, command: Txn, reads: list[Any]) -> Result:
        """A transaction that cannot write runs on the local replica, without the log."""
        node = self.node
        writes = list(kv.writes(command))
        if writes:
            if any(isinstance(write, Put) for write in writes):
                await node.require_room()
            result = await node.write(command)
            # The caller answers the reads from the local replica, which must have the write.
            if reads and node.store.state.revision < result.revision:
                await node.linearize()
            elif reads:
                await node.pacer.step()
            return result
        is_serializable = reads and all(read.serializable for read in reads)
        if is_serializable:
            await node.catch_up()
        else:
            await node.linearize()
        node.refuse_during_import()
        try:
            return node.store.transact(command)
        except CommandError as error:
            raise EtcdError(str(error)) from error

    async def compact(self, request: Any) -> Any:
        """Discard the history before a revision. A physical compaction waits until it is freed."""
        result = await self.node.write(Compact(request.revision))
        await self.node.linearize()  # for a Defragment or a put that follows
        if request.physical:
            await self.node.swept()
        return self.node.stamped(messages.HeaderResponse(), result.revision)

    # Watches.

    async def watch(self, requests: AsyncIterator[Any], send: Send) -> None:
        """Serve a stream of watches until the client disconnects."""
        await WatchCall(self.node, send).serve(requests)

    # Leases.

    async def grant(self, request: Any) -> Any:
        """Create a lease."""
        if request.TTL > MAX_TTL:
            raise EtcdError(errors.LEASE_TTL_TOO_LARGE)
        await self.node.require_room()
        lease = request.ID or secrets.randbits(62) + 1
        ttl = max(request.TTL, MIN_TTL)
        result = await self.node.write(Grant(lease, ttl))
        response = messages.LeaseResponse(ID=lease, TTL=result.ttl)
        return self.node.stamped(response, result.revision)

    async def revoke(self, request: Any) -> Any:
        """End a lease, and delete its keys."""
        result = await self.node.write(Revoke(request.ID))
        return self.node.stamped(messages.LeaseResponse(), result.revision)

    async def keep_alive(self, requests: AsyncIterator[Any], send: Send) -> None:
        """Renew the lease of each request, without waiting for the one before. Reply in order."""
        node = self.node
        renewals = asyncio.Queue[asyncio.Task[Any] | None]()  # None follows the last one
        room = asyncio.Semaphore(MAX_RENEWALS)

        async def renew(lease: int) -> Any:
            await node.pacer.step()
            result = await node.write(Renew(lease))
            response = messages.LeaseResponse(ID=lease, TTL=result.ttl)
            return node.stamped(response, result.revision)

        async def receive() -> None:
            async for request in requests:
                await room.acquire()
                await node.pacer.step()
                renewals.put_nowait(asyncio.create_task(renew(request.ID)))
            renewals.put_nowait(None)
            await asyncio.Future[None]()  # wait forever, so that `reply` ends the race

        async def reply() -> None:
            while renewal := await renewals.get():
                response = await renewal
                await send(response)
                room.release()

        try:
            await race(receive(), reply())
        finally:
            _abandon(renewals)

    async def time_to_live(self, request: Any) -> Any:
        """Describe a lease. A TTL of -1 means that it does not exist."""
        node = self.node
        await node.linearize()
        seconds = await node.seconds_left(request.ID)
        node.refuse_during_import()
        response = messages.LeaseResponse(ID=request.ID, TTL=-1)
        lease = node.store.state.leases.get(request.ID)
        if lease is not None:
            response.TTL = max(0, int(seconds))
            response.grantedTTL = lease.ttl
            if request.keys:
                response.keys.extend(sorted(node.store.attached[request.ID]))
        return node.stamped(response)

    async def leases(self, _: Any) -> Any:
        """List all leases."""
        await self.node.linearize()
        self.node.refuse_during_import()
        leases = [{"ID": lease} for lease in self.node.store.state.leases]
        return self.node.stamped(messages.LeaseLeasesResponse(leases=leases))


def _abandon(renewals: asyncio.Queue[asyncio.Task[Any] | None]) -> None:
    """Cancel the renewals whose replies will never be sent."""
    while not renewals.empty():
        renewal = renewals.get_nowait()
        if renewal is None:
            continue
        if renewal.done():
            renewal.exception()  # so that asyncio does not log it
        else:
            renewal.cancel()


class WatchCall:
    """One call of the Watch method, which may carry many watches."""

    def __init__(self, node: StoreNode, send: Send) -> None:
        self._node = node
        self._send = send
        self._has_work = asyncio.Event()
        self._sending = asyncio.Lock()
        self._stream = WatchStream(node.hub, self._has_work.set)

    async def serve(self, requests: AsyncIterator[Any]) -> None:
        """Run until canceled."""
        try:
            await race(self._receive(requests), self._deliver(), self._report_progress())
        finally:
            self._stream.close()

    async def _emit(self, produce: Callable[[], list[Any]]) -> None:
        async with self._sending:  # responses must leave in the order in which they are produced
            await self._node.pacer.step()
            for response in produce():
                await self._send(self._node.stamped(response))

    async def _receive(self, requests: AsyncIterator[Any]) -> None:
        async for request in requests:
            if request.HasField("create_request") and not request.create_request.start_revision:
                await self._node.catch_up()  # or it would start with the client's earlier writes
            await self._emit(partial(self._handle, request))
            self._has_work.set()
        await asyncio.Future[None]()  # the watches outlive the requests

    def _handle(self, request: Any) -> list[Any]:
        if request.HasField("create_request"):
            self._node.refuse_during_import()
        return self._stream.handle(request)

    async def _deliver(self) -> NoReturn:
        while True:
            if not self._stream.has_work:
                await self._has_work.wait()
            self._has_work.clear()
            await self._emit(self._stream.pull)

    async def _report_progress(self) -> NoReturn:
        while True:
            await asyncio.sleep(PROGRESS_INTERVAL)
            await self._emit(self._stream.progress)
