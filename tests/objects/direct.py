"""Real clients that call the real state machine without a node, so that single requests can fail.

Time is virtual, and the log's clock is stopped, so the log never expires a lease.
"""

from __future__ import annotations

import asyncio
import functools
import inspect
from collections import defaultdict, deque
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import AbstractAsyncContextManager, aclosing, suppress
from random import Random
from typing import Any, NamedTuple

from msgspec.msgpack import decode

from objects.local import in_virtual_time
from paxos import Quorums
from paxos._engine.client.operations import Priority
from paxos._engine.cluster.identity import NodeInfo
from paxos._engine.pacing.defaults import DEFAULT_TIMEOUT
from paxos.objects import ObjectCluster, UnknownOutcomeError, with_objects
from paxos.objects._machine.machine import Objects
from paxos.objects._node.combined import MARK
from paxos.objects._node.empty_machine import EmptyMachine
from paxos.runtime import Address, Cluster
from paxos.state_machine._classes.application import Call
from paxos.state_machine._fenced_calls import Fences, fence_call
from paxos.state_machine._types.versions import version_of
from runtime.event_loop import other_tasks
from runtime.log_loopback import Ledger

SETTINGS = Cluster(
    "shop", {"A": Address("127.0.0.1", 1)}, Quorums.majority("A"), is_log=True, value_bytes=1000
)
"""Only its limits are used."""

LATENCY = 0.001
TIMEOUT = 5.0
"""The timeout of a client's calls. It is not the default, so tests can tell the two apart."""

POLL_HOLD = 20
"""The seconds after which a long poll expires."""

TOO_LONG = 120
"""The virtual seconds after which a test fails."""

ALWAYS = 1000

Send = Callable[[], Awaitable[Any]]
Fault = Callable[[Send, float], Awaitable[Any]]
"""Replaces the sending of a request. It also gets the request's timeout."""


class Request(NamedTuple):
    name: str
    """The name of a command or query, or "activate" or "node_info"."""

    timeout: float
    stale: bool = False
    priority: Priority = Priority.NORMAL


class DirectLog:
    """The state that all clients share: a `Ledger` with objects."""

    def __init__(self) -> None:
        self.machine = with_objects(Ledger)()
        self.objects = self.machine.objects
        self.changed = asyncio.Event()
        self.machine.active_version = version_of(Objects.version, 1)

    def start_without_objects(self) -> None:
        """Be a log that has had only the commands of the `Ledger`."""
        self.machine.active_version = 1

    def apply(self, command: bytes) -> bytes:
        self.changed.set()
        self.changed = asyncio.Event()
        return self.machine.apply(command)

    def activate(self, version: int) -> None:
        self.machine.active_version = max(self.machine.active_version, version)


class DirectClient:
    """Stands in for a `LogClient`. It records each request, and injects faults by request name."""

    def __init__(self, log: DirectLog, name: str) -> None:
        self.log = log
        self.rng = Random(name)
        self.requests: list[Request] = []
        self._planned = defaultdict[str, deque[Fault]](deque)

    @property
    def sent(self) -> list[str]:
        """The name of each request."""
        return [request.name for request in self.requests]

    # Faults.

    def fail(self, name: str, error: Exception, *, times: int = ALWAYS, after: float = 0) -> None:
        """Raise this error after some seconds, instead of sending the request."""

        async def fail(_send: Send, _timeout: float) -> None:
            await asyncio.sleep(after)
            raise error

        self._planned[name] += [fail] * times

    def lose_reply(self, name: str) -> None:
        """Apply the command once, but report that its outcome is unknown."""

        async def lose_reply(send: Send, _timeout: float) -> None:
            await send()
            raise UnknownOutcomeError("no reply")

        self._planned[name].append(lose_reply)

    def time_out(self, name: str) -> None:
        """Leave the command unanswered until its timeout."""

        async def time_out(_send: Send, timeout: float) -> None:
            await asyncio.sleep(timeout)
            raise UnknownOutcomeError("no reply")

        self._planned[name] += [time_out] * ALWAYS

    def delay(self, name: str, seconds: float, *, reply: float = 0) -> None:
        """Send the request late, whatever its timeout. Its result takes `reply` more seconds."""

        async def delay(send: Send, _timeout: float) -> Any:
            await asyncio.sleep(seconds)
            result = await send()
            if reply:
                await asyncio.sleep(reply)
            return result

        self._planned[name] += [delay] * ALWAYS

    def heal(self) -> None:
        """Let all further requests pass."""
        self._planned.clear()

    async def _request(self, request: Request, answer: Callable[[], Any]) -> Any:
        async def send() -> Any:
            await asyncio.sleep(LATENCY)
            return answer()

        assert request.timeout >= 0
        self.requests.append(request)
        if not self._planned[request.name]:
            return await send()
        fault = self._planned[request.name].popleft()
        return await fault(send, request.timeout)

    # The methods of `LogClient`.

    def check_loop(self) -> None:
        """Accept any event loop."""

    async def submit(
        self,
        command: bytes,
        timeout: float,
        priority: Priority = Priority.NORMAL,
        _on_late: object = None,
    ) -> bytes:
        request = Request(name_in(command), timeout, priority=priority)
        return await self._request(request, lambda: self.log.apply(command))

    async def query(
        self, query: bytes, *, stale: bool = False, timeout: float = DEFAULT_TIMEOUT
    ) -> bytes:
        request = Request(name_in(query), timeout, stale)
        return await self._request(request, lambda: self.log.machine.query(query))

    async def _call_apart(self, call: Call[Any], timeout: float, fences: Fences | None) -> Any:
        command = fence_call(fences, call.payload) if fences else call.payload
        return call.decode(await self.submit(command, timeout))

    async def ask(self, call: Call[Any], **options: Any) -> Any:
        return call.decode(await self.query(call.payload, **options))

    async def ask_when_changed(
        self, query: bytes, known: bytes | None, **options: Any
    ) -> bytes | None:
        result = await self.query(query, **options)
        with suppress(TimeoutError):
            async with asyncio.timeout(POLL_HOLD):
                while result == known:
                    await self.log.changed.wait()
                    await asyncio.sleep(LATENCY)
                    result = self.log.machine.query(query)
        return None if result == known else result

    async def node_info(self, *, timeout: float = DEFAULT_TIMEOUT) -> NodeInfo:
        """Describe a log that was created with objects alone."""
        info = NodeInfo(machine=EmptyMachine.machine_name)
        return await self._request(Request("node_info", timeout), lambda: info)

    async def activate_version(self, version: int, *, timeout: float = DEFAULT_TIMEOUT) -> None:
        await self._request(Request("activate", timeout), lambda: self.log.activate(version))


def name_in(payload: bytes) -> str:
    return next(iter(decode(payload.removeprefix(MARK))))  # of a list, or of a call by name


class DirectCluster(ObjectCluster):
    """One client's view of the objects."""

    client: Any

    def __init__(self, log: DirectLog, name: str, session_ttl: float = 10) -> None:
        super().__init__(SETTINGS, DirectClient(log, name), None, TIMEOUT, session_ttl)
        self.log = log

    @property
    def now(self) -> float:
        return asyncio.get_running_loop().time()

    def connect(
        self, name: str, *, session_ttl: float = 10
    ) -> AbstractAsyncContextManager[DirectCluster]:
        """Return a context manager for another client."""
        return aclosing(DirectCluster(self.log, name, session_ttl))

    async def aclose(self) -> None:
        await self.close()


def without_nodes(test: Callable[..., Coroutine[Any, Any, None]]) -> Callable[..., None]:
    """Give a test a `DirectCluster`, and check that no callback fails and no task remains.

    The cluster is the first argument. The others are fixtures and parameters.
    """

    @in_virtual_time
    @functools.wraps(test)
    async def run(**arguments: Any) -> None:
        errors: list[object] = []
        asyncio.get_running_loop().set_exception_handler(lambda _, error: errors.append(error))
        async with asyncio.timeout(TOO_LONG), aclosing(DirectCluster(DirectLog(), "test")) as local:
            await test(local, **arguments)
        assert other_tasks() == set()
        assert errors == []

    _, *parameters = inspect.signature(test).parameters.values()
    run.__signature__ = inspect.Signature(parameters)
    return run
