"""The client side of a cluster with objects: it sends object and state machine calls."""

from __future__ import annotations  # keeps `__annotations__` in the class dict, for tools

import asyncio
import logging
from collections.abc import AsyncGenerator, Awaitable, Callable, Container, Iterable
from contextlib import suppress
from copy import copy
from datetime import timedelta
from functools import partial
from inspect import iscoroutinefunction
from typing import Any, Final, Never, Self, cast

from msgspec.msgpack import encode

from paxos import runtime
from paxos._engine.client.operations import OnLate, Priority
from paxos._engine.pacing.defaults import DEFAULT_TIMEOUT, LARGEST_COMMAND_BYTES
from paxos._history.rolling_upgrade import usable_version
from paxos.errors import MisuseError, PaxosError
from paxos.objects._client.contexts import timed
from paxos.objects._client.deadlines import (
    OneTry,
    deadline_after,
    now,
    shared_timeout,
    time_for_request,
)
from paxos.objects._client.fences import SCOPES, Guard, fences_of
from paxos.objects._client.reserve import is_essential, submit_to_reserve
from paxos.objects._client.signals import recording_stop_signals
from paxos.objects._leases.ephemeral_keys import KeyInObject, Overwrite
from paxos.objects._leases.lease_client import priority_of
from paxos.objects._leases.lock_handle import Holding
from paxos.objects._leases.locks import LEASE_DURATION, Locks
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.structs import RawChange, Watched
from paxos.objects._node.empty_machine import EmptyMachine
from paxos.objects._values.past_reads import PastReads
from paxos.objects._waiting.waits import Waits
from paxos.objects._waiting.watch import ChangePoller
from paxos.runtime._client.client_driver import node_level
from paxos.runtime._client.inquiries import ONE_TRY_TIMEOUT
from paxos.runtime._client.log_client import POLL_TIMEOUT, LogClient, watch_query
from paxos.runtime._config.cluster_file import Cluster
from paxos.runtime._errors import (
    ClusterFullError,
    RefusedError,
    UnknownOutcomeError,
    UnreachableError,
)
from paxos.state_machine._calls.sessions import RequestError
from paxos.state_machine._classes.application import Call, TypedStateMachine
from paxos.state_machine._errors import UnknownCommandError
from paxos.state_machine._types.versions import OBJECTS_MARK, version_of
lazy from paxos.objects._node.combined import MachineWithObjects
lazy from paxos.state_machine._once.reading import read_machine

RETRY_DELAY = 0.1
"""Seconds between two polls of a node without objects, or two attempts to add them."""

WARN_AFTER: Final = 3.0
"""Seconds after which a client warns that its calls are waiting for the first leader."""


NO_CHANGES: Final = encode({})

log = logging.getLogger("paxos.objects")


class ObjectClient:
    """A client of a cluster with objects. The same process may also run one of the nodes."""

    timeout: float

    def __init__(
        self,
        settings: Cluster,
        client: LogClient,
        server: runtime.LogServer | None = None,
        timeout: float | None = None,
        session_ttl: float = LEASE_DURATION,
        *,
        _shared_node_id: str = "",
    ) -> None:
        """Send all calls through `client`, and serve stale reads from `server`, if given.

        Each call on an object may take `timeout` seconds. The default is 10 seconds, counted only
        once there is a leader. `_shared_node_id` is the node of `join(shared=True)`.
        """
        self._node_id = _shared_node_id if server is None else server.identity.node_id
        """The node that `join` was called for, or "". A forked child keeps it."""

        self._settings = settings
        self._session_ttl = session_ttl
        self._uses_reserve = False
        self._past_reads = PastReads()
        if timeout is None:
            self.timeout = DEFAULT_TIMEOUT
        else:
            self.timeout = timeout or ONE_TRY_TIMEOUT
        self._attach(client, server)
        self._default_note = self._node_id
        self._awaits_leader = bool(self._node_id) and timeout is None

    def _attach(self, client: LogClient, server: runtime.LogServer | None) -> None:
        """Set all state that belongs to one process. A forked child calls this again.

        So objects and watches must look up these attributes here for each call.
        """
        self.client = client
        self.server = server
        self._default_note = ""
        self._awaits_leader = False
        self._leader_wait = asyncio.Lock()
        self._stop_signals: list[str] = []
        self.refusal = ""
        """Why the objects cannot be added to the cluster yet, or "".

        :meta private:
        """

        self.locks = Locks(self, self._session_ttl)
        self.poller = ChangePoller(self._changes_of)
        self.waits = Waits(self, ChangePoller(self._changes_of))

    def __copy__(self) -> Self:
        duplicate = object.__new__(type(self))
        vars(duplicate).update(vars(self))
        return duplicate

    def __reduce__(self) -> Never:
        raise MisuseError(
            "an asyncio client, and its objects, cannot be passed to a child process: connect "
            "there, or use `paxos.blocking`"
        )

    async def call[R](
        self, call: Call[R], *, timeout: float | None = None, holding: Holding = None
    ) -> R:
        """Run a command of your own state machine, and return its result.

        The command is applied at most once, even if the client has to resend it.

        Args:
            call: The command and its arguments, such as `Inventory.reserve.call("bolt", 2)`.
            timeout: How many seconds to wait. The default is 10, counted only once there is a
                first leader (see `join`). 0 means one try.
            holding: Fence the command with this lock instead of those of the enclosing blocks, or
                with False, not at all.

        Raises:
            CommandError: The state machine rejected the command.
            LockLostError: An enclosing block has lost its lock. The command had no effect.
            UnknownCommandError: The nodes do not know the command, or it is not active yet.
            UnreachableError: The call timed out and had no effect.
            UnknownOutcomeError: The call timed out and may have taken effect.
        """
        if timeout is None:
            if self._awaits_leader:
                await self.call_timeout()
            timeout = DEFAULT_TIMEOUT
        timeout = timeout or ONE_TRY_TIMEOUT
        if holding is None and (SCOPES.get() or self.locks.fencing.with_callers):
            return await self.locks.send_fenced(partial(self._call, call, timeout))
        return await self._call(call, timeout, holding)

    async def _call[R](self, call: Call[R], timeout: float, guard: Guard) -> R:
        fences = None if guard is None else fences_of(guard)
        start = now()
        try:
            return await self.client._call_apart(call, timeout, fences)  # pyright: ignore[reportPrivateUsage] - not for applications
        except UnknownCommandError as unknown:
            deadline = deadline_after(timeout, start)
            # If the log has no state machine yet, ours may have just been added to the nodes.
            # Activate its first version, and try again.
            node_info = await self.client.node_info(timeout=time_for_request(deadline))
            if node_info.machine == EmptyMachine.machine_name:
                try:
                    await self.client.activate_version(1, timeout=time_for_request(deadline))
                except RefusedError as refused:
                    unknown.add_note(f"The state machine cannot be activated yet: {refused}")
                    raise unknown from None
            elif not fences:
                raise
        if fences:  # after an upgrade, the log may not know fences yet
            await self._add_objects(deadline)
        return await self.client._call_apart(call, time_for_request(deadline), fences)  # pyright: ignore[reportPrivateUsage] - as above

    async def ask[R](
        self, call: Call[R], *, stale: bool = False, timeout: float | None = None
    ) -> R:
        """Run a query of your own state machine, and return its result.

        Args:
            call: The query and its arguments, such as `Inventory.count.call("bolt")`.
            stale: Allow a result that misses recent writes. This needs no quorum.
            timeout: How many seconds to wait. The default is 10. Unless `stale` is set, the
                timeout starts only once there is a first leader (see `join`). 0 means one try.

        Raises:
            CommandError: The state machine rejected the query.
            UnreachableError: The call timed out.
        """
        if timeout is None:
            timeout = DEFAULT_TIMEOUT
            if not stale:
                await self.call_timeout()  # only to wait for the first leader
        return await self.client.ask(call, stale=stale, timeout=timeout or ONE_TRY_TIMEOUT)

    async def read_local[M: TypedStateMachine, R](
        self,
        machine: type[M],
        function: Callable[[M], R],
        *,
        stale: bool = False,
        timeout: float | None = None,
    ) -> R:
        """Call a function with this process's replica of your state machine.

        The function runs on the node's event loop, between two commands. It must be quick. It
        cannot change the state, and its result is a copy. With a classic machine, you must see to
        both yourself.

        Args:
            machine: The class that you passed to `join`.
            function: Reads the state, as in `lambda inventory: len(inventory.stock)`.
            stale: Read at once, without the network. The replica may then miss recent writes, even
                your own. By default, the read is linearizable.
            timeout: How many seconds to wait, as for `ask`.

        Returns:
            The result of the function.

        Raises:
            MisuseError: This process runs no node of that class, or the function is async.
            RefusedError: This node's state may not be that of its cluster.
            UnreachableError: No quorum confirmed the read in time.
        """
        server = self.server
        if server is None:
            remedy = "use `ask`, or open the cluster with `join`"
            if self._node_id:
                remedy = "with `shared=True` or after a fork, use `ask` or `Dict.mirror`"
            raise MisuseError(f"this client runs no node: {remedy}")
        if iscoroutinefunction(function):
            raise MisuseError(
                "the state changes during an `await`: pass a function without `async`"
            )
        self.client.check_loop()
        if not stale and not _why_unreadable(server):
            if timeout is None:
                await self.call_timeout()  # only to wait for the first leader
                timeout = DEFAULT_TIMEOUT
            await server.read_barrier(timeout=timeout or ONE_TRY_TIMEOUT)
        return read_machine(_local_machine(server, machine), function)

    def watch[R](
        self, call: Call[R], *, timeout: float | timedelta | None = None
    ) -> AsyncGenerator[R]:
        """Yield the result of a query on your state machine, and then each new result.

        Short-lived results may be skipped. During an outage, this logs warnings and retries.

        Args:
            call: The query and its arguments, such as `Inventory.count.call("bolt")`.
            timeout: Raise `TimeoutError` after this many seconds without a new result, even in an
                outage. That ends the watch. By default, there is no limit. With 0, it yields only
                what has already happened.
        """

        async def poll(query: bytes, known: bytes | None) -> bytes | None:
            ask = partial(self.client.ask_when_changed, query)  # a fork may replace the client
            return await self.waits.poll_query(query, ask, known, timeout)

        return timed(watch_query(call, poll), timeout, self)

    def use_reserve(self) -> None:
        """Let this client write to a full cluster, as a worker must to finish its jobs.

        Its writes may then exceed the memory limit by a sixteenth. Beyond that, they wait for
        room, regardless of their timeout, and never raise `ClusterFullError`.
        """
        self._uses_reserve = True

    async def change[R](
        self,
        call: Call[R],
        holding: Guard = None,
        *,
        sized_as: Call[Any] | None = None,
        timeout: float | None = None,
        on_late: OnLate = None,
    ) -> R:
        """Run a command of `Objects`.

        The size limit is checked against `sized_as`, if given. For `on_late`, see `submit`.

        :meta private:
        """
        guarded: Call[Any]
        if holding is not None:
            guarded = _guarded(call, holding)
        elif SCOPES.get() or self.locks.fencing.with_callers:
            send = partial(self.change, call, sized_as=sized_as, timeout=timeout, on_late=on_late)
            return await self.locks.send_fenced(send)
        else:
            guarded = call
        if sized_as is None or sized_as is call:
            self.check_size(guarded)
        else:
            self.check_size(_guarded(sized_as, holding))
        payload = OBJECTS_MARK + guarded.payload
        if timeout is None:
            if self._awaits_leader:
                timeout = await self.call_timeout()
            else:
                timeout = shared_timeout(self.timeout)
        start = now()
        try:
            answer = await self.client.submit(payload, timeout, priority_of(call), on_late)
        except (ClusterFullError, UnknownCommandError) as refusal:
            answer = await self._resubmit(call, payload, refusal, start, timeout, on_late)
        if guarded is not call:
            answer = cast("bytes", guarded.decode(answer))  # the encoded result of `call`
        return call.decode(answer)

    async def _resubmit(
        self,
        call: Call[Any],
        command: bytes,
        refusal: PaxosError,
        start: float,
        timeout: float,
        on_late: OnLate,
    ) -> bytes:
        """Send a refused command to the reserve, or again once the log has objects."""
        may_use_reserve = is_essential(call)
        if isinstance(refusal, ClusterFullError):
            with suppress(UnknownCommandError):
                return await self._to_reserve(command, start + timeout, refusal, may_use_reserve)
        deadline = deadline_after(timeout, start)
        await self._add_objects(deadline)
        timeout = time_for_request(deadline)
        return await self._submit(command, timeout, priority_of(call), may_use_reserve, on_late)

    async def _submit(
        self,
        command: bytes,
        timeout: float,
        priority: Priority = Priority.NORMAL,
        may_use_reserve: bool = False,
        on_late: OnLate = None,
    ) -> bytes:
        deadline = now() + timeout
        try:
            return await self.client.submit(command, timeout, priority, on_late)
        except ClusterFullError as refusal:
            return await self._to_reserve(command, deadline, refusal, may_use_reserve)

    async def _to_reserve(
        self, command: bytes, deadline: float, refusal: ClusterFullError, is_allowed: bool
    ) -> bytes:
        """Send a command that a full cluster has refused to the reserve, if it may use that."""
        if self._uses_reserve:
            return await submit_to_reserve(self.client, command, self.timeout)
        if not is_allowed:
            raise refusal
        return await self.client.submit(command, time_for_request(deadline), Priority.RELEASE)

    def overwrite[R](
        self,
        call: Call[R],
        holding: Holding,
        places: Iterable[KeyInObject],
        removes: bool,
        sized_as: Call[Any] | None = None,
        *,
        kept: Container[KeyInObject] = (),
    ) -> Awaitable[R]:
        """Run a command that changes these keys.

        This client stops maintaining the affected ephemeral keys, unless they are `kept`, or the
        write has no effect.

        :meta private:
        """
        if not self.locks.lease.has_keys:
            return self.change(call, holding, sized_as=sized_as)
        return self._overwrite(call, holding, places, removes, sized_as, kept)

    async def _overwrite[R](
        self,
        call: Call[R],
        holding: Holding,
        places: Iterable[KeyInObject],
        removes: bool,
        sized_as: Call[Any] | None,
        kept: Container[KeyInObject],
    ) -> R:
        self.client.check_loop()
        lease = self.locks.lease
        overwrite = lease.begin_overwrite(places)
        if overwrite is None:  # no ephemeral key is affected
            return await self.change(call, holding, sized_as=sized_as)
        overwrite.keep(kept)
        has_changed = False
        may_have_removed = False
        try:
            timeout = await self.call_timeout()
            deadline = deadline_after(timeout)
            await lease.wait_for_turn(overwrite, timeout)
            try:
                result = await self._send_overwrite(overwrite, call, sized_as, deadline, holding)
            except asyncio.CancelledError, UnknownOutcomeError, RequestError:
                may_have_removed = removes
                raise
            had_no_effect = cast("object", result) is False
            # `delete` returns False for a missing object, whose keys must not be restored either.
            has_changed = not had_no_effect or call.name == Objects.delete.name
            return result
        finally:
            lease.end_overwrite(
                overwrite, has_changed=has_changed, may_have_removed=may_have_removed
            )

    async def _send_overwrite[R](
        self,
        overwrite: Overwrite,
        call: Call[R],
        sized_as: Call[Any] | None,
        deadline: float,
        holding: Guard,
    ) -> R:
        """Send a write whose turn it is. If a key that it keeps has lapsed, restore that first."""
        if holding is None and (SCOPES.get() or self.locks.fencing.with_callers):
            send = partial(self._send_overwrite, overwrite, call, sized_as, deadline)
            return await self.locks.send_fenced(send)
        lease = self.locks.lease
        guarded = _guarded(call, holding)

        def time_left() -> float:
            if isinstance(deadline, OneTry):
                return ONE_TRY_TIMEOUT
            return max(0.0, deadline - now())

        while overwrite.leases:
            leased = self.marked(Objects.while_leased.call(overwrite.leases, guarded.payload))
            answer = leased.decode(await self._submit(leased.payload, time_left()))
            if isinstance(answer, bytes):
                return call.decode(answer if guarded is call else guarded.decode(answer))
            lease.retry_overwrite(overwrite, ended_lease=answer)
            await lease.wait_for_turn(overwrite, time_left())
        return await self.change(call, holding, sized_as=sized_as, timeout=time_left())

    async def with_timeout(self, timeout: float | None) -> ObjectClient:
        """Return a copy with its own `timeout`. Its stale reads bypass the in-process node.

        :meta private:
        """
        if timeout is None:
            timeout = await self.call_timeout()
        duplicate = copy(self)
        duplicate.timeout = timeout
        duplicate.server = None
        duplicate._awaits_leader = False
        return duplicate

    def fits(self, call: Call[Any]) -> bool:
        """Whether this call of `Objects` is within the size limit.

        :meta private:
        """
        return len(OBJECTS_MARK) + len(call.payload) <= self._settings.value_bytes

    async def read[R](self, call: Call[R], *, stale: bool = False) -> R:
        """Run a query of `Objects`. A stale read uses the node in this process, if any.

        :meta private:
        """
        self.check_size(call)  # before any wait for a leader
        timeout = shared_timeout(self.timeout) if stale else await self.call_timeout()
        query = OBJECTS_MARK + call.payload
        if stale and self.server is not None and not _why_unreadable(self.server):
            outcome = self.server.replica.query(query)
            return call.decode(outcome.value())
        timeout = time_for_request(deadline_after(timeout))
        try:
            answer = await self.client.query(query, stale=stale, timeout=timeout)
        except UnknownCommandError:  # the node runs without objects, so none exists yet
            answer = Objects().query(call.payload)
        return call.decode(answer)

    async def read_when_changed(self, call: Call[Any], known: bytes | None) -> bytes | None:
        """Long-poll a query of `Objects`, and return its encoded result once it is not `known`.

        Returns None if the poll expires first, which may take longer than the call timeout.

        :meta private:
        """
        query = OBJECTS_MARK + call.payload
        timeout = max(POLL_TIMEOUT, await self.call_timeout())
        try:
            return await self.client.ask_when_changed(query, known, timeout=timeout)
        except UnknownCommandError:  # the node runs without objects, so none exists yet
            result = Objects().query(call.payload)
        if result != known:
            return result
        await asyncio.sleep(RETRY_DELAY)
        return None

    def marked[R](self, call: Call[R]) -> Call[R]:
        """Return the call with the prefix of objects. Raises `MisuseError` if it is too large.

        :meta private:
        """
        self.check_size(call)
        return Call(call.name, call.kind, OBJECTS_MARK + call.payload, call.answers)

    def check_size(self, call: Call[Any]) -> None:
        """Raise `MisuseError` if this call of `Objects` is too large.

        :meta private:
        """
        size = len(call.payload) + len(OBJECTS_MARK)
        limit = self._settings.value_bytes
        if size <= limit:
            return
        remedy = "write less"
        if call.name == Objects.fenced.name:
            remedy += ", or pass `holding`, because the names of all locks that fence it count too"
        elif size <= LARGEST_COMMAND_BYTES:
            remedy += ", or raise value_bytes in the cluster.toml of all nodes and clients"
        raise MisuseError(f"this call takes {size} bytes, but the cluster allows {limit}: {remedy}")

    async def _changes_of(self, watched: list[Watched]) -> dict[int, list[RawChange] | None]:
        call = Objects.news.call(watched)
        result = await self.read_when_changed(call, NO_CHANGES)
        return {} if result is None else call.decode(result)

    async def call_timeout(self) -> float:
        """Return the timeout for a call. If this node has just started, first wait for a leader.

        :meta private:
        """
        if self._awaits_leader:
            async with self._leader_wait:
                await self._wait_for_leader()
        return shared_timeout(self.timeout)

    async def _find_first_leader(self) -> None:
        """End the wait for the first leader, or fail within the timeout. This ignores signals."""
        if self._awaits_leader and not self._has_seen_leader():
            with suppress(UnknownCommandError):  # a leader without objects has answered
                await self._probe(self.timeout)
        self._awaits_leader = False

    async def _wait_for_leader(self) -> None:
        """Wait until this node has seen a leader, or another node answers a query.

        If the application is told to stop meanwhile, raise `UnreachableError`.
        """
        has_warned = False
        with recording_stop_signals(self._stop_signals) as stop_signals:
            while self._awaits_leader and not self._has_seen_leader():
                try:
                    await self._probe(WARN_AFTER)
                except UnreachableError:
                    if stop_signals:
                        self._awaits_leader = False
                        raise UnreachableError(
                            f"{stop_signals[0]} has ended the wait for a majority of the nodes"
                        ) from None
                    if not has_warned:
                        has_warned = True
                        _warn_of_no_leader(self._node_id, self.server)
                except PaxosError:
                    break  # the actual call will raise this error
                else:
                    break
        self._awaits_leader = False

    def _has_seen_leader(self) -> bool:
        return self.server is not None and bool(self.server.stats.leaders)

    async def _probe(self, timeout: float) -> None:
        """Send a query that any node with objects knows. It is safe to repeat."""
        query = self.marked(Objects.line.call(""))
        await self.client.ask(query, timeout=timeout)

    async def _add_objects(self, deadline: float) -> None:
        """Add objects to a log that has only the user's machine.

        This retries while a member may run without objects, as during a rolling deploy. At the
        timeout, it raises `RefusedError`, which names such members.
        """
        newest = version_of(objects=Objects.version, own=1)
        version = usable_version(newest, node_level(self.client))
        deadline = min(deadline, deadline_after(self.timeout))
        while True:
            sent_at = now()
            try:
                await self.client.activate_version(version, timeout=time_for_request(deadline))
            except RefusedError as error:
                self.refusal = str(error)
                # A last try that is cut short would hide the reason.
                time_needed = RETRY_DELAY + 2 * (now() - sent_at)
                await asyncio.sleep(min(RETRY_DELAY, deadline - now()))
                if now() + time_needed >= deadline:
                    await asyncio.sleep(deadline - now())
                    raise
            except UnknownOutcomeError as error:  # the caller's own command had no effect
                raise UnreachableError(
                    "nothing was done: the leader did not answer the request to add objects"
                ) from error
            else:
                self.refusal = ""
                return


def _local_machine[M: TypedStateMachine](server: runtime.LogServer, expected: type[M]) -> M:
    server.world.raise_if_failed()
    if reason := _why_unreadable(server):
        raise RefusedError(reason)
    machine = server.machine
    if isinstance(machine, MachineWithObjects):
        machine = machine.own
    if not isinstance(machine, expected):
        name = expected.__name__
        raise MisuseError(f"this node does not run {name}: pass machine={name} to `join`")
    return machine


def _why_unreadable(server: runtime.LogServer) -> str:
    return server._why_unreadable()  # pyright: ignore[reportPrivateUsage] - not for applications


def _warn_of_no_leader(node_id: str, server: runtime.LogServer | None) -> None:
    missing = "see `paxos status`"
    if server is not None:
        connected = server.world.peers.connected
        names = [name for name, is_up in connected.items() if not is_up]
        missing = ", ".join(names) or "none, so a leader should come soon"
    log.warning(
        "%s: there is no leader yet: calls wait until a majority of nodes are running. Missing: %s",
        node_id,
        missing,
    )


def _guarded(call: Call[Any], holding: Guard) -> Call[Any]:
    """Wrap a command so that it applies only while its locks are held, if it has any."""
    fences = fences_of(holding)
    if not fences:
        return call
    if len(fences) > 1:
        return Objects.fenced.call(fences, call.payload)
    lock, token = fences[0]
    return Objects.guarded.call(lock, token, call.payload)
