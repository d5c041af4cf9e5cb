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

import asyncio
import logging
import random
import ssl
from collections.abc import AsyncGenerator, Awaitable, Callable, Iterable
from contextlib import aclosing, suppress
from functools import partial

from paxos._engine.calls.long_poll import when_changed
from paxos._engine.client.operations import OnLate, PendingOperation, Priority
from paxos._engine.pacing.defaults import DEFAULT_TIMEOUT
from paxos._engine.pacing.timeouts import NetworkTimeout
from paxos._wire import rpc
from paxos._wire.reports import NodeInfo
from paxos.codec._decision import MalformedError
from paxos.errors import FaultError, MisuseError
from paxos.log.entries import Member
from paxos.messages import MAX_NUMBER
from paxos.runtime._client.client_driver import UNNUMBERED, ClientDriver
from paxos.runtime._client.inquiries import allowing_one_try, ask_applied_below
from paxos.runtime._client.member_wait import MemberWait
from paxos.runtime._config.cluster_file import Cluster
from paxos.runtime._errors import (
    OverloadedError,
    RefusedError,
    UnknownOutcomeError,
    UnreachableError,
)
from paxos.runtime._message_network.network import MessageNetwork
from paxos.runtime._sockets import log_protocol as wire
from paxos.runtime._sockets import protocol
from paxos.runtime._sockets.dial import CONNECT_TIMEOUT
from paxos.state_machine._calls.activation import note_needed_version
from paxos.state_machine._calls.sessions import Verdict
from paxos.state_machine._classes.application import Call
from paxos.state_machine._declarations.methods import migration_seconds_of
from paxos.state_machine._errors import CommandError
from paxos.state_machine._fenced_calls import Fences, fence_call
from paxos.timing import NEVER

POLL_TIMEOUT = NetworkTimeout(DEFAULT_TIMEOUT)
"""The timeout of one long poll."""

WATCH_RETRY_DELAY = 0.1
"""Seconds that a watch waits after a failed poll."""

_UNSENT = rpc.Submit(UNNUMBERED, b"")

# A global takes one lookup less than an enum member.
_NORMAL = Priority.NORMAL
_SLOW = Priority.SLOW
_ANSWERED = Verdict.ANSWERED

log = logging.getLogger("paxos.runtime")


class LogClient(ClientDriver):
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
        network: Your own network, to use instead of TCP.
    """

    rng: random.Random

    async def call[R](self, call: Call[R], *, timeout: float = DEFAULT_TIMEOUT) -> R:
        """Apply a command of a typed state machine, and return its result.

        This is the typed form of `command`, and raises the same errors. A `@migration` may take
        its `max_seconds` longer than the timeout.
        """
        _check_call("command", call)
        if migration_seconds_of(call):
            return await self._call_apart(call, timeout, None)
        try:
            result = await self.command(call.payload, timeout=timeout)
        except CommandError as error:
            note_needed_version(error, call)
            raise
        return call.decode(result)

    async def _call_apart[R](self, call: Call[R], timeout: float, fences: Fences | None) -> R:
        """Like `call`, but in a session of its own, and only while these locks are held."""
        _check_call("command", call)
        command = fence_call(fences, call.payload) if fences else call.payload
        self._cluster.require_value(command)
        if seconds := migration_seconds_of(call):  # a caller that leaves would undo it
            await ask_applied_below(self, timeout=timeout)  # fail early without a leader
            timeout += seconds
        operation = PendingOperation(_UNSENT, command, priority=_SLOW)
        try:
            result = _result(await self._execute(operation, timeout))
        except CommandError as error:
            note_needed_version(error, call)
            raise
        return call.decode(result)

    async def ask[R](
        self, call: Call[R], *, stale: bool = False, timeout: float = DEFAULT_TIMEOUT
    ) -> R:
        """Run a query of a typed state machine, and return its result. See `query`."""
        _check_call("query", call)
        try:
            result = await self.query(call.payload, stale=stale, timeout=timeout)
        except CommandError as error:
            note_needed_version(error, call)
            raise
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
        priority = Priority.URGENT if urgent else _NORMAL
        return await self.submit(command, allowing_one_try(timeout), priority)

    async def submit(
        self,
        command: bytes,
        timeout: float,
        priority: Priority = Priority.NORMAL,
        on_late: OnLate = None,
    ) -> bytes:
        """Like `command`, but leave the size check to the node, which allows a few more bytes.

        With `on_late`, a command that may have been applied outlasts its timeout, until its reply.

        :meta private:
        """
        operation = PendingOperation(_UNSENT, command, priority=priority, on_late=on_late)
        if priority is Priority.RENEWAL:
            return _result(await self._renew(operation, timeout))
        return _result(await self._execute(operation, timeout))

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
        timeout = allowing_one_try(timeout)
        reply = await self._read(rpc.Ask(UNNUMBERED, query, stale=bool(stale)), timeout)
        return _result(reply)

    async def watch[R](self, call: Call[R]) -> AsyncGenerator[R]:
        """Yield the result of a typed query, and then each changed result.

        Short-lived results may be skipped. While the cluster has no quorum, this logs warnings and
        keeps retrying.
        """
        async with aclosing(watch_query(call, self.ask_when_changed)) as results:
            async for result in results:
                yield result

    async def ask_when_changed(
        self, query: bytes, known: bytes | None, *, timeout: float = POLL_TIMEOUT
    ) -> bytes | None:
        """Long-poll an encoded query until its result differs from `known`.

        The read is linearizable.

        Returns:
            The new result, or None if nothing changed for a while. In that case, call again. With
            many watchers on the node, that can take up to 85% of `timeout`, and at most 8.5 s.
        """
        if len(query) > wire.MEMBERS_BYTES:  # any node accepts shorter queries
            self._cluster.require_value(query)
        reply = await self._read(when_changed(query, known), timeout)
        return None if isinstance(reply, rpc.Unchanged) else _result(reply)

    async def change_members(
        self,
        members: Iterable[Member],
        *,
        expected: Iterable[Member] = (),
        phase1: int = 0,
        phase2: int = 0,
        force: bool = False,
        wait: bool = False,
        timeout: float = DEFAULT_TIMEOUT,
    ) -> None:
        """Change the membership, and return once the change is chosen.

        Removed nodes are still needed for a while. Pass `wait=True`, or stop each one only after
        `LogServer.removed` returns. `paxos node` exits by itself at that point.

        Majority quorums stay majorities. Other quorums need new sizes if the number of members
        changes.

        Args:
            members: The complete new membership. To move a member, pass it with its new address and
                its existing incarnation. On a `MessageNetwork`, the address of node D is `@D`.
            expected: If given, make the change only if these are the current members.
            phase1: The new size of a phase 1 quorum.
            phase2: The new size of a phase 2 quorum.
            force: Make the change even if the members that the leader can reach would not form a
                quorum. The cluster is then unavailable until enough of the others are running.
                `force` also allows a new member whose code does not support the active version.
            wait: Return only once the new members can do without the old ones. If too few of them
                can be reached to confirm that, wait for those, and for a quorum to follow a leader.
            timeout: Seconds to keep trying.

        Raises:
            RefusedError: `expected` does not match, a new member is not running, has outdated code
                or has not caught up, or the cluster would lose its quorum.
            UnknownOutcomeError: The change may have been made, or may still be. With `wait`, it may
                also be chosen but not yet safe. In both cases, the old nodes must keep running.
        """
        members = tuple(members)
        new_members = _member_fields(members)
        old_members = _member_fields(expected)
        clock = asyncio.get_running_loop().time
        deadline = clock() + timeout
        request = rpc.AskForMembers(
            UNNUMBERED, new_members, old_members, phase1, phase2, bool(force)
        )
        await self._request(request, timeout)
        if wait:
            pinned_client = partial(ProbeClient, pinned=True, tls=self._tls, rng=self.rng)
            waiting = MemberWait(self, self._cluster, pinned_client, deadline - clock())
            await waiting.until_safe(members)

    async def transfer_leadership(self, node_id: str, *, timeout: float = DEFAULT_TIMEOUT) -> None:
        """Ask the leader to transfer leadership to this member.

        This is best effort: another member may end up as the leader.
        """
        await self._request(rpc.AskForTransfer(UNNUMBERED, node_id), timeout, changes=False)

    async def activate_version(self, version: int, *, timeout: float | None = None) -> None:
        """Activate a command version, and return once it is active. The call is idempotent.

        Args:
            version: A version that the code of all members supports.
            timeout: Seconds to keep trying. A migration that has not ended by then is undone. By
                default, the leader must answer within 10 s, but a migration may take any time.

        Raises:
            RefusedError: Some members are not connected to the leader, or their code does not
                support the version. The message names them. Or a migration has failed.
        """
        if not 1 <= version <= MAX_NUMBER:
            raise MisuseError(f"{version} is not a valid command version: versions start at 1")
        clock = asyncio.get_running_loop().time
        deadline = NEVER if timeout is None else clock() + timeout
        request_id = self.rng.randrange(1, MAX_NUMBER)

        def request() -> rpc.AskToActivate:
            return rpc.AskToActivate(UNNUMBERED, version, request_id, max(0.0, deadline - clock()))

        reply = await self._request(request(), DEFAULT_TIMEOUT if timeout is None else timeout)
        while isinstance(reply, rpc.Migrating):
            try:
                reply = await self._request(request(), DEFAULT_TIMEOUT)
            except (RefusedError, OverloadedError, UnreachableError) as error:
                raise UnknownOutcomeError(
                    "the leader was lost during the migration: check the active version with "
                    f"`paxos status`, and activate again. The last attempt has failed: {error}"
                ) from error
        if isinstance(reply, rpc.MigrationFailed):
            raise RefusedError(reply.reason)
        if isinstance(reply, rpc.Answered) and reply.outcome.verdict is Verdict.REJECTED:
            raise RefusedError(reply.outcome.answer.decode(errors="ignore"))

    async def status(self, *, timeout: float = DEFAULT_TIMEOUT) -> rpc.LogStatus:
        """Return the status of the node to which this client is connected."""
        reply = await self._read(rpc.AskLogStatus(UNNUMBERED), allowing_one_try(timeout))
        return protocol.expected(rpc.LogStatus, reply)

    async def node_info(self, *, timeout: float = DEFAULT_TIMEOUT) -> NodeInfo:
        """Return the cluster ID and library version of the node that this client is using."""
        reply = await self._read(rpc.Identify(UNNUMBERED), timeout)
        return protocol.expected(rpc.Identified, reply).node

    async def snapshot_part(
        self, reader: int, below: int, offset: int, *, timeout: float = DEFAULT_TIMEOUT
    ) -> rpc.SnapshotPart:
        """Return a part of a snapshot that covers all slots below `below`, for `create_backup`.

        `reader` is a random ID that must be the same for all parts.
        """
        call = rpc.AskForSnapshot(UNNUMBERED, reader, below, offset)
        reply = await self._read(call, timeout)
        return protocol.expected(rpc.SnapshotPart, reply)

    # One operation.

    async def _request(
        self, call: rpc.LogCall, timeout: float | None, *, changes: bool = True
    ) -> rpc.LogReply:
        """Send an administrative request to the leader.

        Raises `MisuseError` if nodes could not decode it, because every retry would close the
        connection that other tasks share.
        """
        try:
            frame = protocol.encode(call)
            wire.decode_call(frame[protocol.FRAME.size :])
        except MalformedError as error:
            raise MisuseError(f"cannot encode the request {call}: {error}") from error
        if changes:
            # Find a node that answers. After an attempt on a hung one, no refusal would be certain.
            clock = asyncio.get_running_loop().time
            started = clock()
            with suppress(RefusedError):  # as during a bootstrap, which the request waits for
                await self._read(rpc.AskLogStatus(UNNUMBERED), timeout)
            if timeout is not None:
                timeout -= clock() - started
        return await self._execute(PendingOperation(call, changes=changes), timeout)

    def _read(self, call: rpc.LogCall, timeout: float | None) -> Awaitable[rpc.LogReply]:
        """Execute a request that changes nothing, so that its outcome is never unknown."""
        return self._execute(PendingOperation(call, changes=False), timeout)


async def watch_query[R](
    call: Call[R], ask_when_changed: Callable[[bytes, bytes | None], Awaitable[bytes | None]]
) -> AsyncGenerator[R]:
    """Yield the decoded result of a typed query, and then each changed result."""
    _check_call("query", call)
    ask = partial(ask_when_changed, call.payload)
    async with aclosing(answers(ask, call.name)) as results:
        try:
            async for answer in results:
                yield call.decode(answer)
        except CommandError as error:
            note_needed_version(error, call)
            raise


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
            await asyncio.sleep(WATCH_RETRY_DELAY)
            continue
        if answer is not None:
            known = answer
            yield answer


class ProbeClient(LogClient):
    """A short-lived client whose owner checks which cluster has answered.

    Like a client that knows its cluster ID, it is not cut off by slow or failing DNS lookups.
    """

    _is_probe = True


async def log_status(
    cluster: Cluster,
    node_id: str,
    *,
    tls: ssl.SSLContext | None = None,
    timeout: float = CONNECT_TIMEOUT,
    network: MessageNetwork | None = None,
) -> rpc.LogStatus:
    """Return the status of one log node.

    Raises:
        UnreachableError: The node did not answer within `timeout` seconds, or another node did.
            The default is longer on a slow network.
    """
    async with LogClient(cluster, node_id=node_id, pinned=True, tls=tls, network=network) as client:
        return await client.status(timeout=timeout)


def _check_call(kind: str, call: object) -> None:
    """Raise `MisuseError` unless this is a `Call` of the given kind."""
    if not isinstance(call, Call):
        name = getattr(call, "name", "put")
        raise MisuseError(f"expected a Call, got {call}; use {name}.call(...)")
    if call.kind != kind:
        method = "ask" if call.kind == "query" else "call"
        raise MisuseError(f"{call.name} is a {call.kind}: use client.{method}(...)")


def _result(reply: rpc.LogReply) -> bytes:
    """Return the result of a command or query, or raise its error."""
    if isinstance(reply, rpc.Answered) and reply.outcome.verdict is _ANSWERED:  # the common case
        return reply.outcome.answer
    return protocol.expected(rpc.Answered, reply).outcome.value()


def _member_fields(members: Iterable[Member]) -> tuple[tuple[str, str, str], ...]:
    return tuple((member.node_id, member.incarnation, member.address) for member in members)
