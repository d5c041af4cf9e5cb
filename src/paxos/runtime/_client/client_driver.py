"""Runs a `Caller` on asyncio: it opens connections, sends calls, and wakes the waiting tasks."""

# The private members of `Caller` and `ClientDriver` are hidden only from users.
# pyright: reportPrivateUsage=false

import asyncio
import os
import random
import socket
import ssl
from collections.abc import Iterable
from contextlib import suppress
from contextvars import Context, copy_context
from functools import partial
from time import monotonic
from types import TracebackType
from typing import Never, Self, cast
from weakref import WeakValueDictionary

from paxos._engine.client.answer_times import AnswerTimes
from paxos._engine.client.caller import Caller
from paxos._engine.client.memory import Memory
from paxos._engine.client.operations import PendingOperation, Priority, Problem
from paxos._engine.cluster.identity import ClusterPin
from paxos._engine.pacing import defaults
from paxos._engine.pacing.timeouts import (
    LONGEST_ROUND_TRIP,
    IdleTimeout,
    NetworkTimeout,
    for_round_trip,
    idle_deadline,
    stretched,
)
from paxos._wire import rpc
from paxos._wire.handshakes import LogClientHandshake, LogGuestHandshake
from paxos._wire.protocol import ProtocolMismatchError, RefusalError, RefusalKind, Refused
from paxos.codec._decision import MalformedError
from paxos.codec._log_limits import MAX_ENTRY_BYTES
from paxos.errors import FaultError, MisuseError
from paxos.messages import MAX_NAME_LENGTH
from paxos.runtime._client.call_timers import CallTimers
from paxos.runtime._config.address import Address
from paxos.runtime._config.cluster_file import Cluster
from paxos.runtime._config.early_imports import import_for_client
from paxos.runtime._config.network import STREAM_IDS
from paxos.runtime._config.secret import secret_mismatch
from paxos.runtime._config.tls import TokenContext, client_certificate_hint
from paxos.runtime._config.tokens import problem_with_token
from paxos.runtime._errors import (
    AccessDeniedError,
    ClusterFullError,
    ClusterMismatchError,
    OverloadedError,
    RefusedError,
    UnknownOutcomeError,
    UnreachableError,
)
from paxos.runtime._message_network.network import MessageEndpoint, MessageNetwork
from paxos.runtime._message_network.settings import on_network
from paxos.runtime._sockets import log_protocol as wire
from paxos.runtime._sockets import protocol
from paxos.runtime._sockets.dial import (
    AddressRotation,
    abort,
    connect,
    limit_reads,
    reason_of,
)
from paxos.runtime._sockets.protocol import Frames
from paxos.state_machine._calls.sessions import Verdict
from paxos.state_machine._levels import LEVEL_2
from paxos.timing import NEVER

STUCK_DELAY = 1.0
STUCK_ROUND_TRIPS = 4
"""The time after which an unanswered renewal may be stuck."""

NO_REASON = "the node gave no reason, so check its log"

_ANSWERED = Verdict.ANSWERED  # one lookup less for each reply

TIMER_RESOLUTION = 0.001
"""Seconds by which a timer may fire early."""

UNNUMBERED = 0
"""A placeholder for the number of a request, which `Caller` assigns."""

ERRORS: dict[Problem, type[FaultError | MisuseError]] = {
    Problem.REFUSED: RefusedError,
    Problem.DENIED: AccessDeniedError,
    Problem.FULL: ClusterFullError,
    Problem.UNREACHABLE: UnreachableError,
    Problem.OVERLOADED: OverloadedError,
    Problem.UNKNOWN: UnknownOutcomeError,
    Problem.OTHER_CLUSTER: ClusterMismatchError,
}

_connections: WeakValueDictionary[tuple[int, object], NodeConnection] = WeakValueDictionary()
"""The connections of this process, by the ID of their event loop and their local address."""


def is_client_on(loop: asyncio.AbstractEventLoop, address: object) -> bool:
    """Whether the client that has connected from this address runs on this event loop."""
    return (id(loop), address) in _connections


def _is_incompatible(fault: MalformedError) -> bool:
    """Whether no retry can help, because the node has another protocol number or needs a secret."""
    lacks_secret = isinstance(fault, RefusalError) and fault.kind is RefusalKind.NO_SECRET
    return lacks_secret or isinstance(fault, ProtocolMismatchError)


class NodeConnection(asyncio.Protocol):
    """A client's connection to one node."""

    def __init__(self, client: ClientDriver, *, has_tls: bool) -> None:
        self.transport: asyncio.Transport | None = None
        self._client = client
        self._is_introduced = False
        self._frames = Frames(MAX_ENTRY_BYTES + wire.CALL_OVERHEAD)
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
        address = transport.get_extra_info("sockname") or transport.get_extra_info(STREAM_IDS)
        if address is not None:
            _connections[id(asyncio.get_running_loop()), address] = self

    def connection_lost(self, exc: Exception | None) -> None:
        """Report the closed connection to the client."""
        self.transport = None
        self._client.lost(self, self._close_reason)

    def data_received(self, data: bytes) -> None:
        """Pass replies to the client. Close the connection on anything else."""
        self._close_reason = ""
        lone_frame = self._frames.only(data)
        bodies = self._frames.cut(data) if lone_frame is None else (lone_frame,)
        try:
            self._deliver(map(wire.decode_reply, bodies))
            if self._frames.is_incomplete:
                self._client.receiving(self)
        except MalformedError as fault:
            if _is_incompatible(fault):
                self._client.incompatible(self, str(fault))
            else:
                self._client.lost(self, str(fault))
                self.abort()

    def _deliver(self, replies: Iterable[rpc.LogReply | Refused]) -> None:
        """Pass replies to the client in order, and consecutive ordinary results together."""
        results: list[rpc.Answered] = []
        try:
            for reply in replies:
                if isinstance(reply, rpc.Answered) and reply.outcome.verdict is _ANSWERED:
                    results.append(reply)
                elif isinstance(reply, Refused):
                    raise RefusalError(reply.reason, reply.kind)
                else:
                    self._client._heard_results(self, results)
                    results = []
                    self._client.heard(self, reply)
        finally:  # the results before a malformed frame are valid
            self._client._heard_results(self, results)

    def send(self, calls: list[rpc.LogCall]) -> None:
        """Send requests, unless the connection is closing, when uvloop would raise an error."""
        if self.transport is not None and not self.transport.is_closing():
            frames = map(protocol.encode, calls)
            self.transport.write(b"".join(frames))

    def introduce(self) -> None:
        """Tell the node, once, what the history should call this process."""
        if not self._is_introduced:
            self._is_introduced = True
            host = socket.gethostname().encode(errors="replace").decode()[:MAX_NAME_LENGTH]
            self.send([rpc.Introduce(UNNUMBERED, host, os.getpid())])

    def abort(self) -> None:
        """Close the connection immediately."""
        if self.transport is not None:
            abort(self.transport)


class ClientDriver:
    """The connection and the timers of a `LogClient`."""

    _is_probe = False
    """Whether the client's owner checks which cluster has answered."""

    _needs_small_packets = False
    """Whether it bypasses a stuck connection, whose path may drop large packets."""

    def __init__(
        self,
        cluster: Cluster,
        *,
        node_id: str | None = None,
        pinned: bool = False,
        tls: ssl.SSLContext | None = None,
        rng: random.Random | None = None,
        network: MessageNetwork | None = None,
    ) -> None:
        import_for_client()
        cluster = on_network(cluster, network, tls)
        self._cluster = cluster
        self._first_node = cluster.require(node_id) if node_id else None
        self._pinned = pinned
        self._tls = tls or cluster.load_client_tls()
        self.rng = random.SystemRandom() if rng is None else rng
        """The client's source of randomness."""

        self._pin = ClusterPin(cluster.name)
        self._memory = Memory()

        self._caller: Caller | None = None
        """The logic of retries and sessions, which does no I/O. None unless the client is open."""

        self._loop: asyncio.AbstractEventLoop | None = None
        self._answers: dict[PendingOperation, asyncio.Future[None]] = {}
        """The future that wakes each operation's task. The result is in the operation itself."""

        self._times = AnswerTimes()
        self._idle_since: dict[PendingOperation, float] = {}
        """When each operation with an `IdleTimeout` began."""

        self._connecting: asyncio.Task[None] | None = None
        self._connection: NodeConnection | None = None
        self._rotation = AddressRotation(cluster.addresses.values())
        self._opened_at = NEVER
        """When the client was opened, by the clock of DNS answers."""

        self._timer: asyncio.TimerHandle | None = None
        self._timer_at = NEVER
        self._will_perform = False
        self._context = Context()
        """The context of the task that opened the client. Connections outlive single calls."""

        self._call_timers = CallTimers(self._time_out, self._context)
        self._needs_relay = False
        """Whether the last redirect was unreachable, so that the next node should relay."""

        self._targets = {node_id: str(address) for node_id, address in cluster.addresses.items()}
        self._bypasses: set[asyncio.Task[None]] = set()
        """The tasks that send copies of blocked renewals."""

    def __reduce__(self) -> Never:
        raise MisuseError("a `LogClient` cannot be passed to a child process: open one there")

    @property
    def cluster_id(self) -> str:
        """The ID of the first cluster that this client reached, or an empty string before that."""
        return self._pin.cluster_id

    @cluster_id.setter
    def cluster_id(self, cluster_id: str) -> None:
        self._pin.cluster_id = cluster_id

    async def __aenter__(self) -> Self:
        if self._caller is not None:
            raise MisuseError("this client is already open: use it, or create another")
        targets = self._targets
        first = self._first_node or self.rng.choice(list(targets))
        silence = defaults.SILENCE_TIMEOUTS * self._cluster.timing.window
        self._loop = asyncio.get_running_loop()
        self._opened_at = monotonic()
        self._context = copy_context()
        self._call_timers = CallTimers(self._time_out, self._context)
        self._timer_at = NEVER
        self._caller = Caller(
            targets, first, pinned=self._pinned, silence=silence, rng=self.rng, cluster=self._pin
        )
        self._caller._memory = self._memory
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
            closings = list(iter(caller.close, None))  # their replies are not awaited
            if closings and self._connection is not None:
                self._connection.send(closings)
        if self._timer is not None:
            self._timer.cancel()
        self._call_timers.close()
        self._hang_up()
        # Fail the calls of any tasks that outlive the block.
        for operation, answer in self._answers.items():
            if caller is not None and not answer.done():
                caller.give_up(operation)
                answer.set_result(None)
        if self._connecting is not None:
            self._connecting.cancel()
            await asyncio.wait([self._connecting])
        if self._bypasses:  # each ends with its operation
            await asyncio.wait(self._bypasses)

    def check_loop(self) -> None:
        """Raise `MisuseError` if called outside the event loop that opened the client."""
        if asyncio.get_running_loop() is not self._loop:
            raise MisuseError(
                "this client was opened in another event loop: open one per loop, or use "
                "paxos.blocking, which is thread-safe"
            )

    async def _execute(self, operation: PendingOperation, timeout: float | None) -> rpc.LogReply:
        """Wait for the reply to an operation, or raise what is known about its outcome."""
        caller = self._caller
        if caller is None:
            raise MisuseError(
                "the client is not open: use it inside the `async with` block of `LogClient`, "
                "`join` or `connect`"
            )
        loop = asyncio.get_running_loop()
        if loop is not self._loop:
            self.check_loop()
        started_at = loop.time()
        timeout = NEVER if timeout is None else timeout
        operation.timeout = timeout
        operation.deadline = started_at + timeout
        if isinstance(timeout, IdleTimeout):
            self._idle_since[operation] = started_at
            self._extend_deadline(operation)
        woken = loop.create_future()
        self._answers[operation] = woken
        caller.begin(operation)
        if not self._will_perform:
            self._perform_soon(is_alone=len(self._answers) == 1)
        # `max` also turns NaN, which uvloop rejects, into 0.
        self._call_timers.start(operation, started_at + max(0.0, timeout))
        try:
            await woken
        finally:
            self._call_timers.cancel(operation)
            if self._idle_since:
                self._idle_since.pop(operation, None)
            del self._answers[operation]
            # After a timeout or a cancellation, stop retrying, unless the client has closed.
            if not operation.has_ended and self._caller is caller:
                caller.give_up(operation)
                self._perform_soon()
        if operation.reply is None:
            raise _error_of(operation)
        if self._times.finished(started_at, loop.time(), _was_served_by_quorum(operation)):
            self._update_timeouts(caller)
        if self._pinned and not operation.changes:
            self._check_sender(operation.reply)
        return operation.reply

    def _round_trip(self) -> float:
        """Return the round trip that this client's own timeouts allow for."""
        seconds = self._times.round_trip
        network = self._cluster.network
        if seconds is None and isinstance(network, MessageEndpoint):
            seconds = network.slowest_round_trip
        return min(seconds or 0.0, stretched(LONGEST_ROUND_TRIP, self._cluster.timing))

    def _extend_deadline(self, operation: PendingOperation) -> None:
        """Restart an `IdleTimeout` at the last step that its operation had to wait for."""
        seconds = operation.timeout
        if isinstance(seconds, NetworkTimeout):
            seconds = stretched(seconds, self._cluster.timing)
        seconds = for_round_trip(seconds, self._round_trip())
        deadline = idle_deadline(self._idle_since[operation], self._times.prepared_at, seconds)
        operation.deadline = max(operation.deadline, deadline)

    def _update_timeouts(self, caller: Caller) -> None:
        caller._set_round_trip(self._round_trip())
        for operation in self._idle_since:
            self._extend_deadline(operation)

    def _time_out(self, operation: PendingOperation) -> None:
        """End the wait for an operation, unless its deadline has moved."""
        loop = asyncio.get_running_loop()
        if operation in self._idle_since:
            self._extend_deadline(operation)
            if operation.deadline > loop.time() + TIMER_RESOLUTION:
                self._call_timers.start(operation, operation.deadline)
                return
        may_be_applied = operation.is_out or operation.is_unclear
        if operation.on_late is not None and may_be_applied and not operation.has_ended:
            operation.deadline = NEVER
            operation.timeout = NEVER
            self._idle_since.pop(operation, None)
            operation.on_late()
            return
        self._wake(operation)

    def _check_sender(self, reply: rpc.LogReply) -> None:
        """Raise `UnreachableError` if a reply is not from the pinned node."""
        sender = reply.node_id if isinstance(reply, rpc.LogStatus) else self._pin.node.node_id
        if self._first_node and sender:
            self._cluster.require_answer_from(self._first_node, sender)

    def _wake(self, *operations: PendingOperation) -> None:
        """Resume the tasks that wait for these operations, which have ended or timed out."""
        for operation in operations:
            answer = self._answers.get(operation)
            if answer is not None and not answer.done():
                answer.set_result(None)

    # Reports from a connection.

    def _heard_results(self, connection: NodeConnection, replies: list[rpc.Answered]) -> None:
        """Handle ordinary results, which change no timeout."""
        if replies and connection is self._connection and self._caller and self._loop:
            self._caller._heard_results(replies, self._loop.time())
            self._perform_soon(is_alone=len(self._answers) == 1)

    def heard(self, connection: NodeConnection, reply: rpc.LogReply) -> None:
        """Handle a reply from a node."""
        if connection is not self._connection or self._caller is None or self._loop is None:
            return
        now = self._loop.time()
        sessions_before = self._caller._open_sessions
        target = self._caller.target
        self._caller.heard(reply, now)
        if reply.number <= 0:  # true of the first reply on each connection
            self._times.replied(now)
            self._update_timeouts(self._caller)
        elif isinstance(reply, rpc.NotLeader) and reply.address:
            self._times.redirected()
        elif self._caller._open_sessions > sessions_before:
            self._times.session_opened(now)
            self._update_timeouts(self._caller)
        if reply.number < 0:  # the node reports that a request is arriving slowly
            self.receiving(connection)
        elif isinstance(reply, rpc.Identified) and self._pin.mismatch(target):
            self._relay_unless_configured(target)
        elif isinstance(reply, rpc.Identified) and reply.node.level >= LEVEL_2:
            connection.introduce()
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

    async def _renew(self, renewal: PendingOperation, timeout: float) -> rpc.LogReply:
        """Execute a renewal. If it is late, and may be stuck, send a copy as well."""
        loop = asyncio.get_running_loop()
        delay = max(STUCK_DELAY, STUCK_ROUND_TRIPS * self._round_trip())
        timer: asyncio.TimerHandle

        def check() -> None:
            nonlocal timer
            if self._caller is not None and self._caller.claim_copy(renewal):
                self._start_bypass(self._caller, renewal)
            else:
                timer = loop.call_later(delay, check)

        timer = loop.call_later(delay, check)
        try:
            return await self._execute(renewal, timeout)
        finally:
            timer.cancel()

    def _start_bypass(self, caller: Caller, renewal: PendingOperation) -> None:
        task = asyncio.create_task(self._bypass(caller, renewal), context=self._context)
        self._bypasses.add(task)
        task.add_done_callback(self._bypasses.discard)
        self._answers[renewal].add_done_callback(lambda _: task.cancel())

    async def _bypass(self, caller: Caller, renewal: PendingOperation) -> None:
        """Send a copy of a renewal through a temporary client, which starts at the same node."""
        target = caller.target
        other = ClientDriver(self._cluster, pinned=self._pinned, tls=self._tls, rng=self.rng)
        other.cluster_id = self.cluster_id
        other._pin.node = self._pin.node
        other._memory.saw(self._memory.position)
        fallbacks = {node: address for node, address in self._targets.items() if address != target}
        other._targets = {target: target, **fallbacks}
        other._first_node = target
        other._needs_relay = True  # in case that node is not the leader
        other._needs_small_packets = True
        call = rpc.Submit(UNNUMBERED, b"")
        copy = PendingOperation(call, renewal.command, priority=Priority.URGENT)
        with suppress(FaultError, RefusedError):  # the original may still succeed
            async with other:
                reply = await other._execute(copy, renewal.timeout)
            caller.copy_answered(renewal, reply)
            self._perform_soon()

    def lost(self, connection: NodeConnection | None, reason: str = "") -> None:
        """Handle a connection that closed or could not be opened."""
        if connection is self._connection and self._caller is not None:
            self._connection = None
            if reason == NO_REASON:
                reason += client_certificate_hint(self._tls)
            self._caller.lost(asyncio.get_running_loop().time(), reason)
            self._perform_soon()

    def incompatible(self, connection: NodeConnection | None, reason: str) -> None:
        """Handle a node that has another protocol number or secret."""
        if connection is self._connection and self._caller is not None:
            self._caller.incompatible(reason, asyncio.get_running_loop().time())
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
        loop = self._loop
        if caller is None or loop is None:
            return
        ready = caller.ready(loop.time())
        if ready.hang_up:
            self._hang_up()
        if ready.connect is not None:
            self._connecting = loop.create_task(self._connect(ready.connect), context=self._context)
        if ready.send and self._connection is not None:
            self._connection.send(ready.send)
        if ready.ended:
            self._wake(*ready.ended)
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
        network = self._cluster.network
        needs_no_hint = self._tls is not None or network is not None
        new_connection = partial(NodeConnection, self, has_tls=needs_no_hint)
        recognizes_its_cluster = self._is_probe or bool(self.cluster_id)
        _, connection = await connect(
            new_connection,
            address,
            self._tls,
            self._rotation,
            network,
            self._cluster.timing,
            answers_since=None if recognizes_its_cluster else self._opened_at,
            small_packets=self._needs_small_packets,
        )
        return connection

    def _relay_unless_configured(self, failed_target: str) -> None:
        """Ask for a relay next: an address from a redirect may be private to the cluster."""
        configured = [str(address) for address in self._cluster.addresses.values()]
        self._needs_relay = failed_target not in configured

    async def _connect(self, target: str) -> None:
        clock = asyncio.get_running_loop().time
        self._times.dialing(clock())
        try:
            connection = await self._dial(Address.parse(target))  # a node may have reported it
        except (OSError, MisuseError) as error:
            self._relay_unless_configured(target)
            if mismatch := secret_mismatch(error, self._tls):
                self.incompatible(connection=None, reason=mismatch)
            else:
                self.lost(connection=None, reason=_why_not_connected(error, self._tls))
            return
        if connection.transport is None or connection.transport.is_closing():  # lost already
            self.lost(connection=None)
            return
        self._connection = connection
        if self._caller is None:  # the client was closed meanwhile
            self._hang_up()
            return
        handshake_class = LogGuestHandshake if self._needs_relay else LogClientHandshake
        self._needs_relay = False
        handshake = handshake_class(self._cluster.name)
        connection.transport.write(protocol.encode(handshake))
        self._caller.connected()
        self._times.connected(clock())
        self._update_timeouts(self._caller)
        self._perform()

    def _hang_up(self) -> None:
        connection = self._connection
        self._connection = None
        if connection is not None:
            connection.abort()


def answer_timeout(client: object, seconds: float) -> float:
    """Return a timeout for one answer: `seconds`, or more if this client's network is slow."""
    if not isinstance(client, ClientDriver):  # an `ObjectCluster` accepts a stand-in
        return seconds
    return for_round_trip(seconds, client._round_trip())


def node_level(client: object) -> int:
    """Return the highest format level of the node to which this client last connected."""
    return client._pin.node.level if isinstance(client, ClientDriver) else LEVEL_2


def has_switched_formats(client: object) -> bool:
    """Whether the log had format level 2 when this client last connected to a node."""
    return isinstance(client, ClientDriver) and client._pin.node.active_level >= LEVEL_2


def connection_problems(client: object) -> str:
    """Return why this client's attempts to connect have failed, or an empty string."""
    caller = client._caller if isinstance(client, ClientDriver) else None
    return "" if caller is None else "; ".join(caller._connection_problems)


def silence_deadline(client: object, started_at: float, seconds: float) -> float:
    """Return when an idle timeout for several requests ends, unless the cluster answers again."""
    if not isinstance(client, ClientDriver):
        return started_at + seconds
    times = client._times
    answered_at = max(times.prepared_at, times.served_at)
    return idle_deadline(started_at, answered_at, answer_timeout(client, seconds))


def _was_served_by_quorum(operation: PendingOperation) -> bool:
    """Whether an operation has succeeded, and was neither a stale read nor a long poll."""
    if operation.command is None:
        call = operation.call
        if isinstance(call, rpc.Poll) or (isinstance(call, rpc.Ask) and call.stale):
            return False
    reply = operation.reply
    if isinstance(reply, rpc.Answered):
        return reply.outcome.verdict is _ANSWERED
    return isinstance(reply, rpc.AppliedBelow)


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
