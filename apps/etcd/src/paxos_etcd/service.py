"""The methods of the etcd API, independent of whether gRPC or JSON carries them."""

import asyncio
import hashlib
import secrets
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import suppress
from typing import Any, NamedTuple, NoReturn, TypeAlias

from paxos.state_machine import CommandError
from paxos_etcd import errors, kv
from paxos_etcd.commands import Compact, Grant, Put, Renew, Revoke
from paxos_etcd.errors import Code, EtcdError
from paxos_etcd.node import StoreNode
from paxos_etcd.schema import messages
from paxos_etcd.tasks import race
from paxos_etcd.watches import WatchStream

ETCD_VERSION = "3.5.13"
"""The version whose API this is. Kubernetes enables watch progress requests from this one on."""

MIN_TTL, MAX_TTL = 2, 9_000_000_000
PROGRESS_INTERVAL = 5.0

Send: TypeAlias = Callable[[Any], Awaitable[None]]


class Method(NamedTuple):
    """A method of the API."""

    grpc_path: str
    json_paths: tuple[str, ...]
    request: Any
    """The class of its requests."""

    handler: Callable[..., Awaitable[Any]]
    """Takes a request and returns the response; or, for a stream, takes requests and `Send`."""

    is_stream: bool = False


def unimplemented(path: str) -> EtcdError:
    """Return the error for a method that is left out."""
    return EtcdError(f"paxos-etcd does not implement {path:.100}", Code.UNIMPLEMENTED)


class Service:
    """The API of one node."""

    def __init__(self, node: StoreNode) -> None:
        self.node = node
        self._member_id = _numeric_id(node.server.identity.node_id)
        m = messages
        table: list[tuple[str, str, Any, Callable[..., Awaitable[Any]]]] = [
            ("KV/Range", "kv/range", m.RangeRequest, self.range),
            ("KV/Put", "kv/put", m.PutRequest, self.put),
            ("KV/DeleteRange", "kv/deleterange", m.DeleteRangeRequest, self.delete_range),
            ("KV/Txn", "kv/txn", m.TxnRequest, self.txn),
            ("KV/Compact", "kv/compaction", m.CompactionRequest, self.compact),
            ("Watch/Watch", "watch", m.WatchRequest, self.watch),
            ("Lease/LeaseGrant", "lease/grant", m.LeaseGrantRequest, self.grant),
            ("Lease/LeaseRevoke", "lease/revoke kv/lease/revoke", m.LeaseID, self.revoke),
            ("Lease/LeaseKeepAlive", "lease/keepalive", m.LeaseID, self.keep_alive),
            (
                "Lease/LeaseTimeToLive",
                "lease/timetolive kv/lease/timetolive",
                m.LeaseTimeToLiveRequest,
                self.time_to_live,
            ),
            ("Lease/LeaseLeases", "lease/leases kv/lease/leases", m.Empty, self.leases),
            ("Cluster/MemberList", "cluster/member/list", m.MemberListRequest, self.member_list),
            ("Maintenance/Status", "maintenance/status", m.Empty, self.status),
            ("Maintenance/Alarm", "maintenance/alarm", m.AlarmRequest, self.alarm),
            ("Auth/Authenticate", "auth/authenticate", m.Empty, self.authenticate),
        ]
        streams = self.watch, self.keep_alive
        self.methods = [
            Method(f"/etcdserverpb.{name}", tuple(paths.split()), request, run, run in streams)
            for name, paths, request, run in table
        ]

    def _stamped(self, response: Any, revision: int | None = None) -> Any:
        """Complete the header of a response."""
        header, state = response.header, self.node.store.state
        header.cluster_id = int(self.node.server.cluster_id or "0", 16)
        header.member_id = self._member_id
        header.revision = revision or header.revision or state.revision
        header.raft_term = state.term
        return response

    @property
    def _is_full(self) -> bool:
        return self.node.store.size > self.node.limits.quota_bytes

    # Keys and values.

    async def range(self, request: Any) -> Any:
        """Read a key or a range."""
        return await self._single("range", request)

    async def put(self, request: Any) -> Any:
        """Set a key."""
        return await self._single("put", request)

    async def delete_range(self, request: Any) -> Any:
        """Delete a key or a range."""
        return await self._single("delete_range", request)

    async def _single(self, kind: str, request: Any) -> Any:
        """Run one operation as a transaction of its own."""
        response = await self.txn(messages.TxnRequest(success=[{f"request_{kind}": request}]))
        return self._stamped(getattr(response.responses[0], f"response_{kind}"))

    async def txn(self, request: Any) -> Any:
        """Run a transaction. One that cannot write runs on the local replica, without the log."""
        command, node = kv.to_command(request), self.node
        writes, reads = list(kv.writes(command)), kv.reads(request)
        if writes:
            if self._is_full and any(isinstance(write, Put) for write in writes):
                raise EtcdError(errors.NO_SPACE)
            result = await node.write(command)
            if reads and node.store.state.revision < result.revision:
                await node.linearize()
        else:
            is_serializable = reads and all(read.serializable for read in reads)
            await (node.catch_up() if is_serializable else node.linearize())
            try:
                result = node.store.transact(command)
            except CommandError as error:
                raise EtcdError(str(error)) from error
        response = messages.TxnResponse()
        await kv.Responder(node.store.keys, result).fill(request, response)
        return self._stamped(response, result.revision)

    async def compact(self, request: Any) -> Any:
        """Discard the history before a revision."""
        result = await self.node.write(Compact(request.revision))
        return self._stamped(messages.CompactionResponse(), result.revision)

    # Watches.

    async def watch(self, requests: AsyncIterator[Any], send: Send) -> None:
        """Serve a stream of watches until the client disconnects."""
        has_work, sending = asyncio.Event(), asyncio.Lock()
        stream = WatchStream(self.node.hub, has_work.set)

        async def emit(produce: Callable[..., list[Any]], *arguments: Any) -> None:
            async with sending:  # responses must leave in the order in which they are produced
                for response in produce(*arguments):
                    await send(self._stamped(response))

        async def receive() -> None:
            async for request in requests:
                if request.HasField("create_request") and not request.create_request.start_revision:
                    await self.node.catch_up()  # or it would start with the client's earlier writes
                await emit(stream.handle, request)
                has_work.set()
                await asyncio.sleep(0)  # a burst of requests must not block the node
            await asyncio.Future[None]()  # the watches outlive the requests

        async def deliver() -> NoReturn:
            while True:
                await (asyncio.sleep(0) if stream.has_work else has_work.wait())
                has_work.clear()
                await emit(stream.pull)

        async def report_progress() -> NoReturn:
            while True:
                await asyncio.sleep(PROGRESS_INTERVAL)
                await emit(stream.progress)

        try:
            await race(receive(), deliver(), report_progress())
        finally:
            stream.close()

    async def require_leader(self) -> NoReturn:
        """Raise an error as soon as this node has no leader, so that the client tries another."""
        while self.node.has_leader:  # noqa: ASYNC110 - the answer changes with time, not by an event
            await asyncio.sleep(0.5)
        raise EtcdError(errors.NO_LEADER)

    # Leases.

    async def grant(self, request: Any) -> Any:
        """Create a lease."""
        if request.TTL > MAX_TTL:
            raise EtcdError(errors.LEASE_TTL_TOO_LARGE)
        if self._is_full:
            raise EtcdError(errors.NO_SPACE)
        lease = request.ID or secrets.randbits(62) + 1
        result = await self.node.write(Grant(lease, max(request.TTL, MIN_TTL)))
        return self._stamped(messages.LeaseResponse(ID=lease, TTL=result.ttl), result.revision)

    async def revoke(self, request: Any) -> Any:
        """End a lease, and delete its keys."""
        result = await self.node.write(Revoke(request.ID))
        return self._stamped(messages.LeaseResponse(), result.revision)

    async def keep_alive(self, requests: AsyncIterator[Any], send: Send) -> None:
        """Renew the lease of each request."""
        async for request in requests:
            result = await self.node.write(Renew(request.ID))
            response = messages.LeaseResponse(ID=request.ID, TTL=result.ttl)
            await send(self._stamped(response, result.revision))

    async def time_to_live(self, request: Any) -> Any:
        """Describe a lease. A TTL of -1 means that it does not exist."""
        await self.node.linearize()
        store, response = self.node.store, messages.LeaseResponse(ID=request.ID, TTL=-1)
        with suppress(KeyError):
            lease = store.state.leases[request.ID]
            response.TTL = max(0, int(self.node.lease_clock.left(lease)))
            response.grantedTTL = lease.ttl
            response.keys.extend(sorted(store.attached[request.ID]) if request.keys else ())
        return self._stamped(response)

    async def leases(self, _: Any) -> Any:
        """List all leases."""
        await self.node.linearize()
        leases = [{"ID": lease} for lease in self.node.store.state.leases]
        return self._stamped(messages.LeaseLeasesResponse(leases=leases))

    # The cluster.

    async def member_list(self, request: Any) -> Any:
        """List the members, with the client URLs that they have advertised."""
        if request.linearizable:
            await self.node.linearize()
        response, urls = messages.MemberListResponse(), self.node.store.state.urls
        for name, _, address in self.node.server.status().members:
            member = response.members.add(ID=_numeric_id(name), name=name)
            member.peerURLs.append(f"paxos://{address}")
            member.clientURLs.extend([urls[name]] if name in urls else [])
        return self._stamped(response)

    async def status(self, _: Any) -> Any:
        """Report the state of this node."""
        status, store = self.node.server.status(), self.node.store
        response = messages.StatusResponse(
            version=ETCD_VERSION,
            dbSize=store.size,
            dbSizeInUse=store.size,
            leader=_numeric_id(status.leader) if status.leader else 0,
            raftIndex=status.chosen_below,
            raftTerm=store.state.term,
            raftAppliedIndex=status.applied_below,
            errors=[] if status.leader else [errors.NO_LEADER],
        )
        return self._stamped(response)

    async def alarm(self, request: Any) -> Any:
        """List the alarms. NOSPACE follows from the quota, so nobody needs to disarm it."""
        if request.action:
            raise unimplemented("activating or deactivating alarms")
        alarms = [{"memberID": self._member_id, "alarm": "NOSPACE"}] if self._is_full else []
        return self._stamped(messages.AlarmResponse(alarms=alarms))

    async def authenticate(self, _: Any) -> NoReturn:
        """Reply as etcd does when authentication is off. Clients then continue without it."""
        raise EtcdError(errors.AUTH_NOT_ENABLED)


def _numeric_id(name: str) -> int:
    return int.from_bytes(hashlib.sha256(name.encode()).digest()[:8])
