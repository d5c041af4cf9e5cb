"""The table of all methods, and what every call goes through."""

import asyncio
from collections import Counter
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from enum import Enum, auto
from typing import Any, NamedTuple, TypeAlias

from paxos_etcd import errors
from paxos_etcd.errors import Code, EtcdError
from paxos_etcd.locks import Locks
from paxos_etcd.maintenance import Maintenance
from paxos_etcd.node import StoreNode
from paxos_etcd.reconfiguration import Reconfiguration
from paxos_etcd.schema import messages
from paxos_etcd.service import Send, Service
from paxos_etcd.tasks import race

Receive: TypeAlias = Callable[[], Awaitable[Any]]
"""Returns the next request of a call, or None after the last one."""


class Kind(Enum):
    """How a method is called."""

    UNARY = auto()
    """The handler takes a request, and returns the response."""

    BLOCKING = auto()
    """Like `UNARY`, but it may wait indefinitely."""

    SERVER_STREAM = auto()
    """The handler takes a request and a `Send`."""

    BIDI_STREAM = auto()
    """The handler takes an iterator of requests and a `Send`."""


class Method(NamedTuple):
    """A method of the API."""

    grpc_path: str
    json_paths: str
    """Its paths below `/v3/`, separated by spaces."""

    request: Any
    """The class of its requests."""

    handler: Callable[..., Awaitable[Any]]
    kind: Kind = Kind.UNARY
    needs_data: bool = True
    """Whether it is refused while the local replica may be outdated or incomplete."""

    needs_vote: bool = True
    """Whether a learner refuses it."""


class Api:
    """The API of one node."""

    def __init__(self, node: StoreNode, maintenance: Maintenance) -> None:
        self.node = node
        service = Service(node)
        methods = _data_methods(service) + _lock_methods(Locks(service))
        methods += _maintenance_methods(maintenance) + _member_methods(maintenance.members)
        self.by_grpc_path = {method.grpc_path: method for method in methods}
        self.by_json_path: dict[str, Method] = {}
        for method in methods:
            for path in method.json_paths.split():
                self.by_json_path[path] = method
        self.started = Counter[str]()
        """How many calls have started, by gRPC path."""

        self.handled = Counter[tuple[str, Code]]()
        """How many calls have ended, by gRPC path and status."""

    async def call(self, method: Method, receive: Receive, send: Send, needs_leader: bool) -> None:
        """Run a call. If it `needs_leader`, it fails without one, so that the client moves on."""
        self.started[method.grpc_path] += 1
        code = Code.INTERNAL
        try:
            await self._run(method, receive, send, needs_leader)
            code = Code.OK
        except EtcdError as error:
            code = error.code
            raise
        except OSError, asyncio.CancelledError:
            code = Code.CANCELED
            raise
        finally:
            self.handled[method.grpc_path, code] += 1

    async def _run(self, method: Method, receive: Receive, send: Send, needs_leader: bool) -> None:
        node = self.node
        if needs_leader and not node.has_leader:
            raise EtcdError(errors.NO_LEADER)
        if method.needs_data:
            await node.require_data()
        await node.pacer.step()
        running: Awaitable[Any]
        if method.kind is Kind.BIDI_STREAM:
            self._check_vote(method, request=None)
            running = _run_stream(method, receive, send)
        else:
            request = await receive()
            if request is None:
                raise EtcdError("malformed request: it is empty")
            self._check_vote(method, request)
            if method.kind is not Kind.SERVER_STREAM:
                response = await method.handler(request)
                await send(response)
                return
            running = method.handler(request, send)
        if needs_leader:
            # A stream may stay open indefinitely, so end it if the node loses its leader.
            await race(running, node.require_leader())
        else:
            await running

    def _check_vote(self, method: Method, request: Any) -> None:
        """As in etcd, the only data that a learner serves are serializable ranges."""
        if self.node.has_vote or not method.needs_vote:
            return
        if method.request is not messages.RangeRequest or not request.serializable:
            raise EtcdError(errors.NOT_FOR_LEARNER)


async def _run_stream(method: Method, receive: Receive, send: Send) -> None:
    async def requests() -> AsyncGenerator[Any]:
        while (request := await receive()) is not None:
            yield request

    async with aclosing(requests()) as received:
        await method.handler(received, send)


def _data_methods(service: Service) -> list[Method]:
    """Each method has a gRPC path, JSON paths separated by spaces, a request, and a handler."""
    kv = "/etcdserverpb.KV"
    lease = "/etcdserverpb.Lease"
    stream = Kind.BIDI_STREAM
    return [
        Method(f"{kv}/Range", "kv/range", messages.RangeRequest, service.range),
        Method(f"{kv}/Put", "kv/put", messages.PutRequest, service.put),
        Method(
            f"{kv}/DeleteRange", "kv/deleterange", messages.DeleteRangeRequest, service.delete_range
        ),
        Method(f"{kv}/Txn", "kv/txn", messages.TxnRequest, service.txn),
        Method(f"{kv}/Compact", "kv/compaction", messages.CompactionRequest, service.compact),
        Method("/etcdserverpb.Watch/Watch", "watch", messages.WatchRequest, service.watch, stream),
        Method(f"{lease}/LeaseGrant", "lease/grant", messages.LeaseGrantRequest, service.grant),
        Method(
            f"{lease}/LeaseRevoke", "lease/revoke kv/lease/revoke", messages.LeaseID, service.revoke
        ),
        Method(
            f"{lease}/LeaseKeepAlive",
            "lease/keepalive",
            messages.LeaseID,
            service.keep_alive,
            stream,
        ),
        Method(
            f"{lease}/LeaseTimeToLive",
            "lease/timetolive kv/lease/timetolive",
            messages.LeaseTimeToLiveRequest,
            service.time_to_live,
        ),
        Method(
            f"{lease}/LeaseLeases", "lease/leases kv/lease/leases", messages.Empty, service.leases
        ),
    ]


def _lock_methods(locks: Locks) -> list[Method]:
    return [
        Method("/v3lockpb.Lock/Lock", "lock/lock", messages.LockRequest, locks.lock, Kind.BLOCKING),
        Method("/v3lockpb.Lock/Unlock", "lock/unlock", messages.UnlockRequest, locks.unlock),
    ]


def _member_methods(members: Reconfiguration) -> list[Method]:
    """Unlike in etcd, a learner serves these, because etcdctl 3.4 tries no second endpoint."""
    grpc = "/etcdserverpb.Cluster/Member"
    json = "cluster/member"
    methods = [
        Method(f"{grpc}List", f"{json}/list", messages.MemberListRequest, members.member_list),
        Method(f"{grpc}Add", f"{json}/add", messages.MemberAddRequest, members.add),
        Method(f"{grpc}Remove", f"{json}/remove", messages.MemberRequest, members.remove),
        Method(f"{grpc}Update", f"{json}/update", messages.MemberRequest, members.update),
        Method(f"{grpc}Promote", f"{json}/promote", messages.MemberRequest, members.promote),
        Method(
            "/etcdserverpb.Maintenance/MoveLeader",
            "maintenance/transfer-leadership",
            messages.MoveLeaderRequest,
            members.move_leader,
        ),
    ]
    return [method._replace(needs_vote=False) for method in methods]


def _maintenance_methods(service: Maintenance) -> list[Method]:
    """The health checks have no JSON path: they exist only in gRPC."""
    maintenance = "/etcdserverpb.Maintenance"
    auth = "/etcdserverpb.Auth"
    health = "/grpc.health.v1.Health"
    stream = Kind.SERVER_STREAM
    need_data = [
        Method(f"{maintenance}/Alarm", "maintenance/alarm", messages.AlarmRequest, service.alarm),
        Method(
            f"{maintenance}/Defragment",
            "maintenance/defragment",
            messages.Empty,
            service.defragment,
        ),
    ]
    always_available = [
        Method(  # it makes its own checks, whose errors etcdctl does not retry
            f"{maintenance}/Snapshot",
            "maintenance/snapshot",
            messages.Empty,
            service.snapshot,
            stream,
        ),
        Method(f"{maintenance}/Status", "maintenance/status", messages.Empty, service.status),
        Method(f"{auth}/Authenticate", "auth/authenticate", messages.Empty, service.authenticate),
        Method(f"{auth}/AuthStatus", "auth/status", messages.Empty, service.auth_status),
        Method(f"{health}/Check", "", messages.HealthCheckRequest, service.check_health),
        Method(f"{health}/Watch", "", messages.HealthCheckRequest, service.watch_health, stream),
        Method(
            "/paxosetcd.Import/Import", "paxos/import", messages.ImportRequest, service.import_batch
        ),
    ]
    return need_data + [
        method._replace(needs_data=False, needs_vote=False) for method in always_available
    ]
