"""The client of a replicated log, with leader discovery, retries and exactly-once commands.

    async with LogClient(cluster) as client:
        left = await client.call(Inventory.reserve.call("bolt", 2))
        stock = await client.ask(Inventory.stock.call())

The outcome of a call shows whether its command was applied:

- A result, a `CommandError` from the state machine, or a `RequestError` (the result is too large to
  keep): the command was applied.
- `RefusedError`, `OverloadedError` or `UnreachableError`: it was not applied, and never will be.
- `UnknownOutcomeError`, or cancellation: it may have been applied, or may still be. The call timed
  out, or the session expired, before a reply arrived.
"""

from __future__ import annotations

import asyncio
import logging
import random
import ssl
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable
from contextlib import aclosing, suppress
from contextvars import Context, copy_context
from functools import partial
from types import TracebackType
from typing import Self, TypeVar, cast

from paxos._legacy.names import compatible
from paxos.codec.decision import MAX_NUMBER, UNREADABLE, MalformedError
from paxos.codec.decoders import msgpack_decoder
from paxos.codec.log_limits import MAX_ENTRY_BYTES
from paxos.engine import defaults, rpc
from paxos.engine.client import Caller, PendingOperation, Priority, Problem
from paxos.engine.identity import NodeInfo, identify
from paxos.engine.long_poll import CHANGED, UNCHANGED, when_changed
from paxos.errors import FaultError, MisuseError
from paxos.heartbeat import NEVER
from paxos.log.entries import Member
from paxos.runtime import protocol
from paxos.runtime._net import log_protocol as wire
from paxos.runtime._net.dial import (
    CONNECT_TIMEOUT,
    AddressRotation,
    connect,
    limit_reads,
    reason_of,
)
from paxos.runtime.cluster_file import Address, Cluster
from paxos.runtime.errors import AccessDeniedError, RefusedError, UnreachableError
from paxos.runtime.tls import TokenContext, client_certificate_hint
from paxos.runtime.tokens import problem_with_token
from paxos.state_machine.application import Call
from paxos.state_machine.sessions import REQUEST_OVERHEAD, Outcome

DEFAULT_TIMEOUT = defaults.DEFAULT_TIMEOUT
SILENCE_TIMEOUTS = defaults.SILENCE_TIMEOUTS

POLL_INTERVAL = 0.1
"""Seconds between polls if the node does not support long polls."""

POLL_FALLBACK_PERIOD = 30.0
"""Seconds after which a client that fell back to polling tries a long poll again."""

NO_REASON = "the node gave no reason, so check its log"

_UNNUMBERED = 0
"""A placeholder for the number of a request, which `Caller` assigns."""

log = logging.getLogger("paxos.runtime")

R = TypeVar("R")


class UnknownOutcomeError(FaultError):
    """The request was sent, but no reply arrived. It may have taken effect, or may still do so."""


class OverloadedError(FaultError):
    """The leader stayed overloaded until the timeout.

    The request had no effect. Retry later, with fewer concurrent calls.
    """


class ClusterMismatchError(RefusedError):
    """The cluster was replaced by another one with the same name. The request had no effect.

    Every later call of this client fails in the same way. A new client uses the new cluster.
    """


ERRORS: dict[Problem, type[FaultError | MisuseError]] = {
    Problem.REFUSED: RefusedError,
    Problem.DENIED: AccessDeniedError,
    Problem.UNREACHABLE: UnreachableError,
    Problem.OVERLOADED: OverloadedError,
    Problem.UNKNOWN: UnknownOutcomeError,
    Problem.OTHER_CLUSTER: ClusterMismatchError,
}


class NodeConnection(asyncio.Protocol):
    """A client's connection to one node."""

    def __init__(self, client: LogClient, *, has_tls: bool) -> None:
        self.transport: asyncio.Transport | None = None
        self.may_identify = True
        """False once the node has turned out to run a release without cluster IDs."""

        self._client = client
        self._frames = wire.Frames(MAX_ENTRY_BYTES + wire.CALL_OVERHEAD)
        self._close_reason = NO_REASON
        if not has_tls:
            self._close_reason += (
                ". Perhaps it uses TLS, and your cluster file has no [tls]. If the cluster has "
                "access control, set $PAXOS_TOKEN to what `paxos tokens create` prints"
            )

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the transport to write to."""
        self.transport = cast("asyncio.Transport", transport)
        limit_reads(transport)

    def connection_lost(self, exc: Exception | None) -> None:
        """Report the closed connection to the client."""
        self.transport = None
        self._client.lost(self, self._close_reason)

    def data_received(self, data: bytes) -> None:
        """Pass replies to the client. Close the connection on anything else."""
        self._close_reason = ""
        try:
            for body in self._frames.cut(data):
                reply = wire.decode_reply(body)
                if isinstance(reply, protocol.Refused):
                    raise MalformedError(reply.reason)
                self._client.heard(self, reply)
            if self._frames.is_incomplete:
                self._client.receiving(self)
        except MalformedError as fault:
            self._client.lost(self, str(fault))
            self.abort()

    def abort(self) -> None:
        """Close the connection immediately."""
        if self.transport is not None:
            self.transport.abort()


@compatible
class LogClient:
    """A client of a replicated log. Use it with `async with`.

    It finds the leader, retries on other nodes, and uses a session so that each command is applied
    only once. Any number of tasks in one event loop can share it.

    Args:
        cluster: The cluster's configuration. To use a token, get it from `find_cluster`.
        node_id: The node to try first. By default, a random one.
        pinned: Use only that node, for example for stale queries or `status`. If another node has
            its address, reads raise `UnreachableError`.
        tls: A client context that overrides `[tls]` in the cluster file.
        rng: The source of session numbers and retry jitter.
    """

    rng: random.Random

    def __init__(
        self,
        cluster: Cluster,
        *,
        node_id: str | None = None,
        pinned: bool = False,
        tls: ssl.SSLContext | None = None,
        rng: random.Random | None = None,
    ) -> None:
        self._cluster = cluster
        self._first_node = cluster.require(node_id) if node_id else None
        self._pinned = pinned
        self._tls = tls or cluster.load_client_tls()
        self.rng = random.SystemRandom() if rng is None else rng
        """The client's source of randomness."""

        self.cluster_id = ""
        """The ID of the first cluster that this client reached, or an empty string before that."""

        self._caller: Caller | None = None
        """The logic of retries and sessions, which does no I/O. None unless the client is open."""

        self._loop: asyncio.AbstractEventLoop | None = None
        self._answers: dict[PendingOperation, asyncio.Future[None]] = {}
        """The future that wakes each operation's task. The result is in the operation itself."""

        self._connecting: asyncio.Task[None] | None = None
        self._connection: NodeConnection | None = None
        self._rotation = AddressRotation()
        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = NEVER
        self._will_perform = False
        self._context = Context()
        """The context of the task that opened the client. Connections outlive single calls."""

        self._is_upgraded = False
        """Whether the node that last identified itself runs release 0.4.0 or later."""

        self._answering_id = ""
        """The ID of that node, if its release reports one."""

        self._polls_until = -NEVER
        """Until when watches poll, because the node does not support long polls."""

        self._needs_relay = False
        """Whether the last redirect was unreachable, so that the next node should relay."""

        self._targets = {node_id: str(address) for node_id, address in cluster.addresses.items()}
        self._bypasses: set[asyncio.Task[None]] = set()
        """The tasks that send copies of blocked renewals."""

    async def __aenter__(self) -> Self:
        if self._caller is not None:
            raise MisuseError("this client is already open: use it, or create another")
        targets = self._targets
        first = self._first_node or self.rng.choice(list(targets))
        silence = SILENCE_TIMEOUTS * self._cluster.timing.window
        self._loop = asyncio.get_running_loop()
        self._context = copy_context()
        self._timer_at = NEVER
        self._caller = Caller(targets, first, pinned=self._pinned, silence=silence, rng=self.rng)
        self._perform()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        caller = self._caller
        self._caller = None
        if caller is not None:
            close_session = caller.close()  # a last request, whose reply is not awaited
            if close_session is not None:
                self._write([close_session])
        if self._timer is not None:
            self._timer.cancel()
        self._hang_up()
        if self._connecting is not None:
            self._connecting.cancel()
            await asyncio.wait([self._connecting])
        # Fail the calls of any tasks that outlive the block.
        for operation, answer in self._answers.items():
            if caller is not None and not answer.done():
                caller.give_up(operation)
                answer.set_result(None)
        if self._bypasses:  # each ends with its operation
            await asyncio.wait(self._bypasses)

    async def call(self, call: Call[R], *, timeout: float = DEFAULT_TIMEOUT) -> R:
        """Apply a command of a typed state machine, and return its result.

        This is the typed form of `command`, and raises the same errors.
        """
        _check_call("command", call)
        result = await self.command(call.payload, timeout=timeout)
        return call.decode(result)

    async def ask(
        self, call: Call[R], *, stale: bool = False, timeout: float = DEFAULT_TIMEOUT
    ) -> R:
        """Run a query of a typed state machine, and return its result. See `query`."""
        _check_call("query", call)
        result = await self.query(call.payload, stale=stale, timeout=timeout)
        return call.decode(result)

    async def command(
        self, command: bytes, *, timeout: float = DEFAULT_TIMEOUT, urgent: bool = False
    ) -> bytes:
        """Apply an encoded command exactly once, and return the encoded result.

        Args:
            command: The bytes to pass to `StateMachine.apply`.
            timeout: Seconds to keep trying.
            urgent: Overtake the commands that wait in a busy client or leader, including this
                client's earlier ones. Use it only for small commands that must not be late, such
                as lease renewals.

        Raises:
            CommandError: The state machine rejected the command.
            RequestError: The command was applied, but its result is too large to keep.
            UnknownOutcomeError: The command may have been applied, or may still be.
            UnreachableError: No leader could be reached. The command was not applied.
            OverloadedError: The leader was overloaded. The command was not applied.
            RefusedError: A node refused the command. It was not applied.
            MisuseError: The command is not bytes, or is too large.
        """
        self._cluster.require_value(command)
        priority = Priority.URGENT if urgent else Priority.NORMAL
        return await self.submit(command, timeout, priority)

    async def submit(
        self, command: bytes, timeout: float, priority: Priority = Priority.NORMAL
    ) -> bytes:
        """Like `command`, but leave the size check to the node, which allows a few more bytes.

        :meta private:
        """
        if not self._is_upgraded:
            timeout = await self._check_library_version(command, timeout)
        operation = PendingOperation(rpc.Submit(_UNNUMBERED, b""), command, priority=priority)
        reply = await self._execute(operation, timeout)
        return _outcome(reply).value()

    async def query(
        self, query: bytes, *, stale: bool = False, timeout: float = DEFAULT_TIMEOUT
    ) -> bytes:
        """Run an encoded query, and return the encoded result.

        By default the read is linearizable: it sees every command that was acknowledged to any
        client before the call. A query changes nothing, so it is always safe to retry.

        Args:
            query: The bytes to pass to `StateMachine.query`.
            stale: Read whatever the connected node has applied so far, without a quorum.
            timeout: Seconds to keep trying.

        Raises:
            UnreachableError: No node answered in time.
        """
        self._cluster.require_value(query)
        if not self._is_upgraded:
            timeout = await self._check_library_version(query, timeout)
        reply = await self._read(rpc.Ask(_UNNUMBERED, query, stale=bool(stale)), timeout)
        return _outcome(reply).value()

    async def watch(self, call: Call[R]) -> AsyncGenerator[R]:
        """Yield the result of a typed query, and then each changed result.

        Short-lived results may be skipped. While the cluster has no quorum, this logs warnings and
        keeps retrying.
        """
        async with aclosing(watch_query(call, self.ask_when_changed)) as results:
            async for result in results:
                yield result

    async def ask_when_changed(
        self, query: bytes, known: bytes | None, *, timeout: float = DEFAULT_TIMEOUT
    ) -> bytes | None:
        """Long-poll an encoded query until its result differs from `known`.

        The read is linearizable. Nodes of earlier releases do not support long polls, so they are
        polled every 0.1 seconds instead.

        Returns:
            The new result, or None if nothing changed for a while. In that case, call again. With
            many watchers on the node, that can take up to 85% of `timeout`, and at most 8.5 s.
        """
        if len(query) > wire.MEMBERS_BYTES:  # any node accepts shorter queries
            self._cluster.require_value(query)
        loop = asyncio.get_running_loop()
        if loop.time() >= self._polls_until:
            long_poll = rpc.Ask(_UNNUMBERED, when_changed(query, known), stale=False)
            with suppress(RefusedError):  # an earlier release: fall back to polling
                reply = await self._read(long_poll, timeout)
                outcome = _outcome(reply)
                # A long poll reports its status in `sequence`. Older nodes leave that at 0.
                if outcome.sequence == UNCHANGED:
                    return None
                if outcome.sequence == CHANGED:
                    return outcome.value()

        # The node does not support long polls, so run an ordinary query.
        reply = await self._read(rpc.Ask(_UNNUMBERED, query, stale=False), timeout)
        answer = _outcome(reply).value()
        if loop.time() >= self._polls_until:
            self._polls_until = loop.time() + POLL_FALLBACK_PERIOD
        if answer != known:
            return answer
        await asyncio.sleep(POLL_INTERVAL)
        return None

    async def change_members(
        self,
        members: Iterable[Member],
        *,
        expected: Iterable[Member] = (),
        phase1: int = 0,
        phase2: int = 0,
        force: bool = False,
        timeout: float = DEFAULT_TIMEOUT,
    ) -> None:
        """Change the membership, and return once the change is chosen.

        Removed nodes are still needed for a while. Stop each one only after `LogServer.removed`
        returns. `paxos node` exits by itself at that point.

        Majority quorums stay majorities. Other quorums need new sizes if the number of members
        changes.

        Args:
            members: The complete new membership. To move a member, pass it with its new address and
                its existing incarnation.
            expected: If given, make the change only if these are the current members.
            phase1: The new size of a phase 1 quorum.
            phase2: The new size of a phase 2 quorum.
            force: Make the change even if the members that the leader can reach would not form a
                quorum. The cluster is then unavailable until enough of the others are running.
            timeout: Seconds to keep trying.

        Raises:
            RefusedError: `expected` does not match, a new member is not running or has not caught
                up, or the cluster would lose its quorum.
            UnknownOutcomeError: The change may have been made, or may still be.
        """
        new_members = _member_fields(members)
        old_members = _member_fields(expected)
        clock = asyncio.get_running_loop().time
        deadline = clock() + timeout
        request = rpc.AskForMembers(_UNNUMBERED, new_members, old_members, phase1, phase2)
        try:
            await self._request(request, timeout)
        except AccessDeniedError:
            raise
        except RefusedError:
            if not force:
                raise
            # An earlier release cannot decode `ForceMembers`. The ordinary request goes first,
            # because it connects the client to the leader, whose release can then be checked.
            leader = await self.node_info(timeout=timeout)
            if not leader.knows_force_members:
                raise
            forced = rpc.ForceMembers(_UNNUMBERED, new_members, old_members, phase1, phase2)
            await self._request(forced, deadline - clock())

    async def transfer_leadership(self, node_id: str, *, timeout: float = DEFAULT_TIMEOUT) -> None:
        """Ask the leader to transfer leadership to this member.

        This is best effort: another member may end up as the leader.
        """
        await self._request(rpc.AskForTransfer(_UNNUMBERED, node_id), timeout, changes=False)

    async def activate_version(self, version: int, *, timeout: float = DEFAULT_TIMEOUT) -> None:
        """Activate a command version, and return once it is active. The call is idempotent.

        Raises:
            RefusedError: Some members are not connected to the leader, or their code does not
                support the version. The message names them.
        """
        if not 1 <= version <= MAX_NUMBER:
            raise MisuseError(f"{version} is not a valid command version: versions start at 1")
        await self._request(rpc.AskToActivate(_UNNUMBERED, version), timeout)

    async def status(self, *, timeout: float = DEFAULT_TIMEOUT) -> rpc.LogStatus:
        """Return the status of the node to which this client is connected."""
        reply = await self._read(rpc.AskLogStatus(_UNNUMBERED), timeout)
        return protocol.expected(rpc.LogStatus, reply)

    async def node_info(self, *, timeout: float = DEFAULT_TIMEOUT) -> NodeInfo:
        """Return the cluster ID and library version of the node that this client is using."""
        try:
            reply = await self._read(identify(""), timeout)
        except (ClusterMismatchError, AccessDeniedError):
            raise
        except RefusedError:  # by the state machine of an earlier release
            return NodeInfo()
        return _info_in(reply)

    async def snapshot_part(
        self, reader: int, below: int, offset: int, *, timeout: float = DEFAULT_TIMEOUT
    ) -> rpc.SnapshotPart:
        """Return a part of a snapshot that covers all slots below `below`, for `create_backup`.

        `reader` is a random ID that must be the same for all parts.
        """
        call = rpc.AskForSnapshot(_UNNUMBERED, reader, below, offset)
        reply = await self._read(call, timeout)
        return protocol.expected(rpc.SnapshotPart, reply)

    def check_loop(self) -> None:
        """Raise `MisuseError` if called outside the event loop that opened the client."""
        if asyncio.get_running_loop() is not self._loop:
            raise MisuseError(
                "this client was opened in another event loop: open one per loop, or use "
                "paxos.blocking, which is thread-safe"
            )

    # One operation.

    async def _check_library_version(self, payload: bytes, timeout: float) -> float:
        """Refuse a large call if the node runs an earlier release, which would just disconnect.

        Newer nodes refuse such a call on behalf of their older peers. Returns the remaining
        timeout.
        """
        if len(payload) <= self._cluster.older_value_bytes + REQUEST_OVERHEAD:
            return timeout
        clock = asyncio.get_running_loop().time
        deadline = clock() + timeout
        # Unlike `status`, this waits while the nodes are bootstrapping, as the call itself would.
        info = await self.node_info(timeout=timeout)
        if not info.library_version:  # releases before 0.4.0 do not report one
            status = await self.status(timeout=deadline - clock())
            raise RefusedError(self._cluster.needs_upgrade([status.node_id]))
        return deadline - clock()

    async def _request(
        self, call: rpc.LogCall, timeout: float | None, *, changes: bool = True
    ) -> None:
        """Send an administrative request to the leader.

        Raises `MisuseError` if nodes could not decode it, because every retry would close the
        connection that other tasks share.
        """
        try:
            frame = wire.encode(call)
            wire.decode_call(frame[protocol.FRAME.size :])
        except MalformedError as error:
            raise MisuseError(f"cannot encode the request {call}: {error}") from error
        if changes:
            # Find a node that answers. After an attempt on a hung one, no refusal would be certain.
            clock = asyncio.get_running_loop().time
            started = clock()
            with suppress(RefusedError):  # as during a bootstrap, which the request waits for
                await self._read(rpc.AskLogStatus(_UNNUMBERED), timeout)
            if timeout is not None:
                timeout -= clock() - started
        await self._execute(PendingOperation(call, changes=changes), timeout)

    def _read(self, call: rpc.LogCall, timeout: float | None) -> Awaitable[rpc.LogReply]:
        """Execute a request that changes nothing, so that its outcome is never unknown."""
        return self._execute(PendingOperation(call, changes=False), timeout)

    async def _execute(self, operation: PendingOperation, timeout: float | None) -> rpc.LogReply:
        """Wait for the reply to an operation, or raise what is known about its outcome."""
        caller = self._caller
        if caller is None:
            raise MisuseError(
                "the client is not open: use it inside the `async with` block of `LogClient`, "
                "`join` or `connect`"
            )
        self.check_loop()
        loop = asyncio.get_running_loop()
        # A timer is much cheaper than `asyncio.timeout`. The operation records what is known.
        operation.timeout = NEVER if timeout is None else timeout
        operation.deadline = loop.time() + operation.timeout
        timer = loop.call_later(operation.timeout, self._wake, operation, context=self._context)
        woken = loop.create_future()
        self._answers[operation] = woken
        caller.begin(operation)
        self._perform_soon(is_alone=len(self._answers) == 1)
        try:
            await woken
        finally:
            timer.cancel()
            del self._answers[operation]
            # After a timeout or a cancellation, stop retrying, unless the client has closed.
            if self._caller is caller and not operation.has_ended:
                caller.give_up(operation)
                self._perform_soon()
        if operation.reply is None:
            raise _error_of(operation)
        if self._pinned and not operation.changes:
            self._check_sender(operation.reply)
        return operation.reply

    def _check_sender(self, reply: rpc.LogReply) -> None:
        """Raise `UnreachableError` if a reply is not from the pinned node."""
        sender = reply.node_id if isinstance(reply, rpc.LogStatus) else self._answering_id
        if self._first_node and sender:
            self._cluster.require_answer_from(self._first_node, sender)

    def _wake(self, operation: PendingOperation) -> None:
        """Resume the task that waits for an operation, which has ended or timed out."""
        answer = self._answers.get(operation)
        if answer is not None and not answer.done():
            answer.set_result(None)

    # Reports from a connection.

    def heard(self, connection: NodeConnection, reply: rpc.LogReply) -> None:
        """Handle a reply from a node."""
        if connection is not self._connection or self._caller is None:
            return
        if reply.number or isinstance(reply, rpc.LogStatus):
            self._caller.heard(reply, asyncio.get_running_loop().time())
        else:  # the reply to `identify`, which `_write` sends without a number
            self._pin(connection, self._caller, _info_in(reply))
        if reply.number < 0:  # the node reports that a request is arriving slowly
            self.receiving(connection)
        self._perform_soon(is_alone=reply.number > 0 and len(self._answers) == 1)

    def receiving(self, connection: NodeConnection) -> None:
        """Handle the progress of a large reply or request.

        :meta private:
        """
        caller = self._caller
        if connection is not self._connection or caller is None:
            return
        now = asyncio.get_running_loop().time()
        caller.receiving(now)
        for renewal in caller.blocked_renewals(now):
            self._start_bypass(caller, renewal)

    def _start_bypass(self, caller: Caller, renewal: PendingOperation) -> None:
        task = asyncio.create_task(self._bypass(caller, renewal), context=self._context)
        self._bypasses.add(task)
        task.add_done_callback(self._bypasses.discard)
        self._answers[renewal].add_done_callback(lambda _: task.cancel())

    async def _bypass(self, caller: Caller, renewal: PendingOperation) -> None:
        """Send a copy of a renewal through a temporary client, which starts at the same node."""
        target = caller.target
        other = LogClient(self._cluster, pinned=self._pinned, tls=self._tls, rng=self.rng)
        other.cluster_id = self.cluster_id
        fallbacks = {node: address for node, address in self._targets.items() if address != target}
        other._targets = {target: target, **fallbacks}
        other._first_node = target
        other._needs_relay = True  # in case that node is not the leader
        call = rpc.Submit(_UNNUMBERED, b"")
        copy = PendingOperation(call, renewal.command, priority=Priority.URGENT)
        with suppress(FaultError, RefusedError):  # the original may still succeed
            async with other:
                reply = await other._execute(copy, renewal.timeout)
            caller.copy_answered(renewal, reply)
            self._perform_soon()

    def _pin(self, connection: NodeConnection, caller: Caller, info: NodeInfo) -> None:
        """Pin the first cluster ID, and fail permanently if a node reports another one."""
        self._is_upgraded = bool(info.library_version)
        self._answering_id = info.node_id
        connection.may_identify = self._is_upgraded
        caller.sends_timed_submits = info.knows_timed_submit
        if not self.cluster_id:
            self.cluster_id = info.cluster_id
        if info.cluster_id and info.cluster_id != self.cluster_id:
            caller.abandon(
                f"cluster ID mismatch: {caller.target} belongs to cluster {info.cluster_id}, but "
                f"this client was using {self.cluster_id}. A new cluster was bootstrapped as "
                f"{self._cluster.name}, without the earlier data and locks. Restore the data "
                "directories or a backup, or restart this client to use the new cluster"
            )
        elif connection.may_identify and self.cluster_id and not info.cluster_id:
            reason = f"{caller.target} does not know its cluster ID yet"
            caller.turned_away(reason, asyncio.get_running_loop().time())

    def lost(self, connection: NodeConnection | None, reason: str = "") -> None:
        """Handle a connection that closed or could not be opened."""
        if connection is self._connection and self._caller is not None:
            self._connection = None
            if reason == NO_REASON:
                reason += client_certificate_hint(self._tls)
            self._caller.lost(asyncio.get_running_loop().time(), reason)
            self._perform_soon()

    # Effects that the caller asks for.

    def _perform_soon(self, *, is_alone: bool = False) -> None:
        """Batch the effects of this event loop iteration. A lone operation does not wait."""
        if self._will_perform:
            return
        if is_alone:
            self._perform()
        else:
            self._will_perform = True
            asyncio.get_running_loop().call_soon(self._perform)

    def _perform(self) -> None:
        """Do what the caller has asked for: connect, send, end operations, and set its timer."""
        self._will_perform = False
        caller = self._caller
        loop = asyncio.get_running_loop()
        if caller is None:
            return
        ready = caller.ready(loop.time())
        if ready.hang_up:
            self._hang_up()
        if ready.connect is not None:
            self._connecting = loop.create_task(self._connect(ready.connect), context=self._context)
        self._write(ready.send)
        for operation in ready.ended:
            self._wake(operation)
        deadline = caller.deadline
        if deadline < self._timer_at:  # an early timer is harmless
            if self._timer is not None:
                self._timer.cancel()
            # The timer renews itself, so it would keep a caller's context variables alive.
            self._timer = loop.call_at(deadline, self._tick, context=self._context.copy())
            self._timer_at = deadline

    def _tick(self) -> None:
        self._timer_at = NEVER
        self._perform()

    async def _dial(self, address: Address) -> NodeConnection:
        new_connection = partial(NodeConnection, self, has_tls=self._tls is not None)
        _, connection = await connect(new_connection, address, self._tls, self._rotation)
        return connection

    async def _connect(self, target: str) -> None:
        try:
            connection = await self._dial(Address.parse(target))  # a node may have reported it
        except (OSError, MisuseError) as error:
            configured = [str(address) for address in self._cluster.addresses.values()]
            # An address from a redirect may be private to the cluster, so ask for a relay next.
            self._needs_relay = target not in configured
            self.lost(connection=None, reason=_why_not_connected(error, self._tls))
            return
        if connection.transport is None or connection.transport.is_closing():  # lost already
            self.lost(connection=None)
            return
        self._connection = connection
        if self._caller is None:  # the client was closed meanwhile
            self._hang_up()
            return
        handshake_class = wire.LogGuestHandshake if self._needs_relay else wire.LogClientHandshake
        self._needs_relay = False
        handshake = handshake_class(self._cluster.name)
        connection.transport.write(wire.encode(handshake))
        if self.cluster_id:  # a node of another cluster ignores all calls after this one
            self._write([identify(self.cluster_id)])
        self._caller.connected()
        self._perform()

    def _write(self, calls: list[rpc.LogCall]) -> None:
        connection = self._connection
        if not calls or connection is None or connection.transport is None:
            return
        if connection.transport.is_closing():  # uvloop would raise an error
            return
        if not self.cluster_id and connection.may_identify:
            calls = [identify(""), *calls]
        frames = [wire.encode(call) for call in calls]
        connection.transport.write(b"".join(frames))

    def _hang_up(self) -> None:
        connection = self._connection
        self._connection = None
        if connection is not None:
            connection.abort()


async def watch_query(
    call: Call[R], ask_when_changed: Callable[[bytes, bytes | None], Awaitable[bytes | None]]
) -> AsyncGenerator[R]:
    """Yield the decoded result of a typed query, and then each changed result."""
    _check_call("query", call)
    ask = partial(ask_when_changed, call.payload)
    async with aclosing(answers(ask, call.name)) as results:
        async for answer in results:
            yield call.decode(answer)


async def answers(
    ask: Callable[[bytes | None], Awaitable[bytes | None]], what: str
) -> AsyncGenerator[bytes]:
    """Yield each new result of a query. `ask` long-polls for one that differs from the last.

    While the cluster has no quorum, this logs warnings and keeps retrying.
    """
    known: bytes | None = None
    while True:
        try:
            answer = await ask(known)
        except FaultError as error:
            log.warning("%s: watch failed, retrying: %s", what, error)
            await asyncio.sleep(POLL_INTERVAL)
            continue
        if answer is not None:
            known = answer
            yield answer


@compatible
async def log_status(
    cluster: Cluster,
    node_id: str,
    *,
    tls: ssl.SSLContext | None = None,
    timeout: float = CONNECT_TIMEOUT,
) -> rpc.LogStatus:
    """Return the status of one log node.

    Raises:
        UnreachableError: The node did not answer within `timeout` seconds, or another node did.
    """
    async with LogClient(cluster, node_id=node_id, pinned=True, tls=tls) as client:
        return await client.status(timeout=timeout)


def _error_of(operation: PendingOperation) -> Exception:
    """Return the error for an operation that has ended without a reply."""
    if operation.problem is Problem.UNREACHABLE:
        return UnreachableError(operation.reason, detail=operation.detail)
    return ERRORS[operation.problem](operation.reason)


def _why_not_connected(error: OSError | MisuseError, tls: ssl.SSLContext | None) -> str:
    """Describe why a connection could not be opened."""
    if not isinstance(error, OSError):
        return str(error)
    if isinstance(error, ssl.SSLError) and isinstance(tls, TokenContext):
        return problem_with_token(error)
    return reason_of(error)


def _check_call(kind: str, call: object) -> None:
    """Raise `MisuseError` unless this is a `Call` of the given kind."""
    if not isinstance(call, Call):
        name = getattr(call, "name", "put")
        raise MisuseError(f"expected a Call, got {call}; use {name}.call(...)")
    if call.kind != kind:
        method = "ask" if call.kind == "query" else "call"
        raise MisuseError(f"{call.name} is a {call.kind}: use client.{method}(...)")


def _outcome(reply: rpc.LogReply) -> Outcome:
    return protocol.expected(rpc.Answered, reply).outcome


def _info_in(reply: rpc.LogReply) -> NodeInfo:
    """Decode the reply to `identify`. A node of an earlier release may reply anything."""
    with suppress(*UNREADABLE):
        if isinstance(reply, rpc.Answered):
            return msgpack_decoder(NodeInfo).decode(reply.outcome.answer)
    return NodeInfo()


def _member_fields(members: Iterable[Member]) -> tuple[tuple[str, str, str], ...]:
    return tuple((member.node_id, member.incarnation, member.address) for member in members)
