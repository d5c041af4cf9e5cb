"""A client of a log: finds the leader, retries, and has each command applied exactly once.

    async with LogClient(cluster) as client:
        left = await client.call(Inventory.reserve.call("bolt", 2))
        all_of_it = await client.ask(Inventory.stock.call())

The type of the result tells whether a command was applied:

- An answer, a `CommandError` of the machine, or a `RequestError` (the answer is too large to keep):
  it was applied.
- `RefusedError`, `OverloadedError` or `UnreachableError`: it was not applied, and never will be.
- `UnknownOutcomeError`, or a cancelled wait: it may have been applied, or may still be. Time ran
  out, or the session ended, before an answer came.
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

import msgspec

from paxos._compat import compatible
from paxos.codec.decision import MAX_NUMBER, UNREADABLE, MalformedError
from paxos.codec.log import MAX_ENTRY_BYTES
from paxos.engine import rpc as calls
from paxos.engine.client import Caller, PendingOperation, Problem
from paxos.engine.identity import NodeInfo, identify
from paxos.engine.long_poll import CHANGED, UNCHANGED, when_changed
from paxos.errors import FaultError, MisuseError
from paxos.heartbeat import NEVER
from paxos.log.entries import Member
from paxos.runtime import protocol
from paxos.runtime._net import log_protocol as wire
from paxos.runtime._net.dial import CONNECT_TIMEOUT, connect, reason_of
from paxos.runtime.client import RefusedError, UnreachableError
from paxos.runtime.cluster_file import Address, Cluster
from paxos.runtime.tls import client_certificate_hint
from paxos.state_machine.application import Call
from paxos.state_machine.sessions import Outcome

DEFAULT_TIMEOUT = 10.0
"""How many seconds a call may take by default."""

WINDOWS_OF_SILENCE = 2.5
"""After how many liveness windows without an answer another node is asked. By then a leader that
hangs has a successor."""

POLL_INTERVAL = 0.1
"""Seconds until a watcher asks again if its node cannot tell it of changes."""

POLLS_FOR = 30.0
"""Seconds until a client that met a node of an earlier release tries again whether its node can
tell it of changes."""

NO_REASON = "it gives no reason, but its log may"

log = logging.getLogger("paxos.runtime")

R = TypeVar("R")


class UnknownOutcomeError(FaultError):
    """The call was sent, but no answer came in time. It may have taken effect, or may do so yet."""


class OverloadedError(FaultError):
    """The leader was overloaded all the time.

    Nothing was done: try again later, with fewer calls.
    """


class ClusterMismatchError(RefusedError):
    """The cluster was replaced by another one with the same name. Nothing was done.

    Every later call of this client fails in the same way. A new client uses the new cluster.
    """


ERRORS: dict[Problem, type[FaultError | MisuseError]] = {
    Problem.REFUSED: RefusedError,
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
        self._last_word = NO_REASON
        if not has_tls:
            self._last_word += ". Perhaps it uses TLS, and your cluster file lacks its [tls]"

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """Keep the transport to write to."""
        self.transport = cast("asyncio.Transport", transport)

    def connection_lost(self, exc: Exception | None) -> None:
        """Report the end of the connection to the client."""
        self.transport = None
        self._client.lost(self, self._last_word)

    def data_received(self, data: bytes) -> None:
        """Pass on the node's replies. Anything else ends the connection."""
        self._last_word = ""
        try:
            for body in self._frames.cut(data):
                reply = wire.decode_reply(body)
                if isinstance(reply, protocol.Refused):
                    raise MalformedError(reply.reason)
                self._client.heard(self, reply)
        except MalformedError as fault:
            self._client.lost(self, str(fault))
            self.abort()

    def abort(self) -> None:
        """Close the connection at once."""
        if self.transport is not None:
            self.transport.abort()


@compatible
class LogClient:
    """A client with one session. Used in one event loop at a time, by any number of tasks.

    A `Caller` decides what to do about leaders, silence and sessions.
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
        """Talk to this cluster, beginning with the node `node_id`, if given.

        If `pinned` is true, only that node is asked: for stale queries, and for `status`. `rng`
        provides the random number of the session, and the length of pauses.
        """
        self._cluster = cluster
        self._first = cluster.require(node_id) if node_id else None
        self._pinned = pinned
        self._tls = tls or cluster.load_client_tls()
        self.rng = random.SystemRandom() if rng is None else rng
        """Provides the random numbers of this program."""

        self.cluster_id = ""
        """The ID of the first cluster that this client has met, or an empty string before that."""

        self._caller: Caller | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._answers: dict[PendingOperation, asyncio.Future[None]] = {}
        self._connecting: asyncio.Task[None] | None = None
        self._connection: NodeConnection | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._will_perform = False
        self._context = Context()
        """Of the task that opened the client. Its connections belong to no single call."""

        self._polls_until = -NEVER
        self._is_outside = False
        """Whether it was sent to an address that it cannot reach: the next node is to help."""

    async def __aenter__(self) -> Self:
        if self._caller is not None:
            raise MisuseError("this client is open already: use it, or make another")
        targets = {node_id: str(each) for node_id, each in self._cluster.addresses.items()}
        first = self._first or self.rng.choice(list(targets))
        silence = WINDOWS_OF_SILENCE * self._cluster.timing.window
        self._loop, self._context = asyncio.get_running_loop(), copy_context()
        self._caller = Caller(targets, first, pinned=self._pinned, silence=silence, rng=self.rng)
        self._perform()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        caller, self._caller = self._caller, None
        closing = None if caller is None else caller.close()
        if closing is not None:
            self._write([closing])
        if self._timer is not None:
            self._timer.cancel()
        self._hang_up()
        if self._connecting is not None:
            self._connecting.cancel()
            await asyncio.wait([self._connecting])
        for operation, answer in self._answers.items():  # of tasks that outlive the block
            if caller is not None and not answer.done():
                caller.give_up(operation)
                answer.set_result(None)

    async def call(self, call: Call[R], *, timeout: float = DEFAULT_TIMEOUT) -> R:
        """Have the cluster carry out this command of a typed machine; return its answer."""
        _demand("command", call)
        return call.decode(await self.command(call.payload, timeout=timeout))

    async def ask(
        self, call: Call[R], *, stale: bool = False, timeout: float = DEFAULT_TIMEOUT
    ) -> R:
        """Return the answer to this query of a typed machine: see `query`."""
        _demand("query", call)
        return call.decode(await self.query(call.payload, stale=stale, timeout=timeout))

    async def command(self, command: bytes, *, timeout: float = DEFAULT_TIMEOUT) -> bytes:
        """Have the cluster apply this command once; return the machine's answer.

        `timeout` is in seconds. Raises the errors that the module's docstring lists, and
        `MisuseError` for a command that this cluster does not allow.
        """
        self._cluster.require_value(command)
        return await self.submit(command, timeout)

    async def submit(self, command: bytes, timeout: float) -> bytes:
        """Like `command`, but leave the size check to the node, which allows a few more bytes.

        :meta private:
        """
        operation = PendingOperation(calls.Submit(0, b""), command)
        return _outcome(await self._done(operation, timeout)).value()

    async def query(
        self, query: bytes, *, stale: bool = False, timeout: float = DEFAULT_TIMEOUT
    ) -> bytes:
        """Return the machine's answer to this query.

        The answer reflects everything that was acknowledged to any client before. A `stale` one
        reflects what the asked node has applied so far. A query changes nothing, so it is repeated
        freely.
        """
        self._cluster.require_value(query)
        operation = PendingOperation(calls.Ask(0, query, bool(stale)), changes=False)
        return _outcome(await self._done(operation, timeout)).value()

    async def watch(self, call: Call[R]) -> AsyncGenerator[R]:
        """Yield the answer to this query of a typed machine, and again whenever it has changed.

        An answer that ends soon may be skipped. While too few nodes run, this logs warnings, and
        goes on when they are back.
        """
        _demand("query", call)
        ask = partial(self.ask_when_changed, call.payload)
        async with aclosing(answers(ask, call.name)) as heard:
            async for answer in heard:
                yield call.decode(answer)

    async def ask_when_changed(
        self, query: bytes, known: bytes | None, *, timeout: float = DEFAULT_TIMEOUT
    ) -> bytes | None:
        """Return the answer to this query as soon as it is not `known`.

        Returns None if there is no news for a moment: ask again. The answer reflects everything
        that was acknowledged to any client before. Nodes of earlier releases answer at once, so
        this asks them every 0.1 seconds.
        """
        if len(query) > wire.MEMBERS_BYTES:  # any node reads shorter ones
            self._cluster.require_value(query)
        loop = asyncio.get_running_loop()
        if loop.time() >= self._polls_until:
            asked = calls.Ask(0, when_changed(query, known), stale=False)
            with suppress(RefusedError):  # an earlier release may fail here; then ask as before
                reply = await self._done(PendingOperation(asked, changes=False), timeout)
                outcome = _outcome(reply)
                if outcome.sequence == UNCHANGED:
                    return None
                if outcome.sequence == CHANGED:
                    return outcome.value()
        asked = calls.Ask(0, query, stale=False)
        reply = await self._done(PendingOperation(asked, changes=False), timeout)
        answer = _outcome(reply).value()
        if loop.time() >= self._polls_until:
            self._polls_until = loop.time() + POLLS_FOR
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
        timeout: float = DEFAULT_TIMEOUT,
    ) -> None:
        """Replace the members; return when the change is chosen.

        Removed nodes are still needed for a while. Switch each one off when it reports that it is
        free (`LogServer.removed`; `paxos node` ends by itself).

        If `expected` is given, the change is made only if those are the current members. A new
        member is refused (`RefusedError`) until it runs and has caught up with the log. To change a
        member's address, give the member with the new one; it keeps its incarnation.

        Majorities stay majorities. For other quorums, a different number of members needs new
        sizes: `phase1` promises, `phase2` votes.
        """
        wanted, before = _written(members), _written(expected)
        call = calls.AskForMembers(0, wanted, before, phase1, phase2)
        await self._order(call, timeout)

    async def transfer_leadership(self, node_id: str, *, timeout: float = DEFAULT_TIMEOUT) -> None:
        """Ask the leader to hand its leadership over to this member.

        Another member may lead in the end.
        """
        await self._order(calls.AskForTransfer(0, node_id), timeout, changes=False)

    async def activate_version(self, version: int, *, timeout: float = DEFAULT_TIMEOUT) -> None:
        """Activate this version of the commands; return when it is active.

        Raises `RefusedError`, and does nothing, if some members are not connected to the leader or
        run code that does not know the version. The error names them. Repeating this call does no
        harm.
        """
        if not 1 <= version <= MAX_NUMBER:
            raise MisuseError(f"{version} is not a version of commands: they begin at 1")
        await self._order(calls.AskToActivate(0, version), timeout)

    async def status(self, *, timeout: float = DEFAULT_TIMEOUT) -> calls.LogStatus:
        """Return the status of the node to which this client is connected."""
        operation = PendingOperation(calls.AskLogStatus(0), changes=False)
        return protocol.expected(calls.LogStatus, await self._done(operation, timeout))

    async def node_info(self, *, timeout: float = DEFAULT_TIMEOUT) -> NodeInfo:
        """Return the cluster ID and library version of the node that this client is using."""
        try:
            return _info_in(
                await self._done(PendingOperation(identify(""), changes=False), timeout)
            )
        except ClusterMismatchError:
            raise
        except RefusedError:  # by the state machine of an earlier release
            return NodeInfo()

    async def snapshot_part(
        self, reader: int, below: int, offset: int, *, timeout: float = DEFAULT_TIMEOUT
    ) -> calls.SnapshotPart:
        """Return a part of a snapshot that holds all slots below `below`: see `create_backup`.

        `reader` is a random number, the same for all parts.
        """
        call = calls.AskForSnapshot(0, reader, below, offset)
        operation = PendingOperation(call, changes=False)
        return protocol.expected(calls.SnapshotPart, await self._done(operation, timeout))

    def check_loop(self) -> None:
        """Raise `MisuseError` in another event loop than that in which the client was opened."""
        if asyncio.get_running_loop() is not self._loop:
            raise MisuseError(
                "this client was opened in another event loop: open one in each, or use "
                "paxos.blocking, whose objects serve all threads"
            )

    # One operation.

    async def _order(self, call: calls.LogCall, timeout: float, *, changes: bool = True) -> None:
        """Have the leader do this.

        Raises `MisuseError` for a call that no node can read: it would end the connection, which
        other tasks use, again and again.
        """
        try:
            wire.decode_call(wire.encode(call)[protocol.FRAME.size :])
        except MalformedError as error:
            raise MisuseError(f"no node can read {call}: {error}") from error
        await self._done(PendingOperation(call, changes=changes), timeout)

    async def _done(self, operation: PendingOperation, timeout: float) -> calls.LogReply:
        """Wait for the answer to an operation, or raise what is known about its outcome."""
        caller = self._caller
        if caller is None:
            raise MisuseError(
                "the client is not open: use it inside the `async with` block of `LogClient`, "
                "`join` or `connect`"
            )
        self.check_loop()
        answer = self._answers[operation] = asyncio.get_running_loop().create_future()
        caller.begin(operation)
        self._perform_soon()
        try:
            async with asyncio.timeout(timeout):
                await answer
        except TimeoutError:
            pass  # the operation records what is known
        finally:
            del self._answers[operation]
            if self._caller is caller:
                caller.give_up(operation)
                self._perform_soon()
        if operation.reply is None:
            raise ERRORS[operation.problem](operation.reason)
        return operation.reply

    # Reports from a connection.

    def heard(self, connection: NodeConnection, reply: calls.LogReply) -> None:
        """Handle a node's answer to a call."""
        if connection is not self._connection or self._caller is None:
            return
        if reply.number or isinstance(reply, calls.LogStatus):
            self._caller.heard(reply, asyncio.get_running_loop().time())
        else:
            self._pin(connection, self._caller, _info_in(reply))
        self._perform_soon()

    def _pin(self, connection: NodeConnection, caller: Caller, info: NodeInfo) -> None:
        """Remember the first cluster ID, and stop for good at another one."""
        connection.may_identify = bool(info.library_version)
        self.cluster_id = self.cluster_id or info.cluster_id
        if info.cluster_id not in {"", self.cluster_id}:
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
        """Handle a connection that has ended or failed."""
        if connection is self._connection and self._caller is not None:
            self._connection = None
            if reason == NO_REASON:
                reason += client_certificate_hint(self._tls)
            self._caller.lost(asyncio.get_running_loop().time(), reason)
            self._perform_soon()

    # Effects that the caller asks for.

    def _perform_soon(self) -> None:
        """Handle everything that arrives in this turn of the loop together."""
        if not self._will_perform:
            self._will_perform = True
            asyncio.get_running_loop().call_soon(self._perform)

    def _perform(self) -> None:
        self._will_perform = False
        caller, loop = self._caller, asyncio.get_running_loop()
        if caller is None:
            return
        ready = caller.ready(loop.time())
        if ready.hang_up:
            self._hang_up()
        if ready.connect is not None:
            connecting = self._connect(ready.connect)
            self._connecting = loop.create_task(connecting, context=self._context)
        self._write(ready.send)
        for operation in ready.ended:
            answer = self._answers.get(operation)
            if answer is not None and not answer.done():
                answer.set_result(None)
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if caller.deadline < NEVER:
            self._timer = loop.call_at(caller.deadline, self._perform)

    async def _dial(self, address: Address) -> NodeConnection:
        make = partial(NodeConnection, self, has_tls=self._tls is not None)
        return (await connect(make, address, self._tls))[1]

    async def _connect(self, target: str) -> None:
        try:
            connection = await self._dial(Address.parse(target))  # a node may have reported it
        except (OSError, MisuseError) as error:
            self._is_outside = target not in map(str, self._cluster.addresses.values())
            self.lost(None, reason_of(error) if isinstance(error, OSError) else str(error))
            return
        if connection.transport is None:  # it was lost before this task continued
            self.lost(None)
            return
        self._connection = connection
        if self._caller is None:
            self._hang_up()
            return
        greeting = wire.LogGuestGreeting if self._is_outside else wire.LogClientGreeting
        self._is_outside = False
        connection.transport.write(wire.encode(greeting(self._cluster.name)))
        if self.cluster_id:  # a node of another cluster ignores all calls after this one
            self._write([identify(self.cluster_id)])
        self._caller.connected()
        self._perform()

    def _write(self, sent: list[calls.LogCall]) -> None:
        connection = self._connection
        if sent and connection is not None and connection.transport is not None:
            if not self.cluster_id and connection.may_identify:
                sent = [identify(""), *sent]
            connection.transport.write(b"".join([wire.encode(call) for call in sent]))

    def _hang_up(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            connection.abort()


async def answers(
    ask: Callable[[bytes | None], Awaitable[bytes | None]], what: str
) -> AsyncGenerator[bytes]:
    """Yield each new answer to a query. `ask` waits for one that is not the last one.

    While too few nodes run, this logs warnings, and goes on when they are back.
    """
    known: bytes | None = None
    while True:
        try:
            answer = await ask(known)
        except FaultError as error:
            log.warning("%s: no news, and trying again: %s", what, error)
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
) -> calls.LogStatus:
    """Return the status of this node of a log.

    Raises `UnreachableError` or another `FaultError`.
    """
    async with LogClient(cluster, node_id=node_id, pinned=True, tls=tls) as client:
        return await client.status(timeout=timeout)


def _demand(kind: str, call: object) -> None:
    """Raise `MisuseError` if this is no call of a typed machine, or one of the other kind."""
    if not isinstance(call, Call):
        name = getattr(call, "name", "put")
        raise MisuseError(
            f"{call} is no call yet: write it with its arguments, as {name}.call(...)"
        )
    if call.kind != kind:
        way = "ask for it, as in client.ask(...)"
        if kind == "query":
            way = "call it, as in client.call(...)"
        raise MisuseError(f"{call.name} is a {call.kind}: {way}")


def _outcome(reply: calls.LogReply) -> Outcome:
    return protocol.expected(calls.Answered, reply).outcome


def _info_in(reply: calls.LogReply) -> NodeInfo:
    """Decode the reply to `identify`. A node of an earlier release may reply anything."""
    with suppress(*UNREADABLE):
        if isinstance(reply, calls.Answered):
            return msgspec.msgpack.decode(reply.outcome.answer, type=NodeInfo)
    return NodeInfo()


def _written(members: Iterable[Member]) -> tuple[tuple[str, str, str], ...]:
    return tuple((each.node_id, each.incarnation, each.address) for each in members)
