"""`check_network`: tests each clause of the contract of `MessageNetwork`, then runs a cluster."""

import asyncio
import os
import time
from collections.abc import Callable, Iterable
from concurrent.futures import Future, wait
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncExitStack, suppress
from functools import partial
from itertools import pairwise, permutations
from pathlib import Path
from statistics import median
from tempfile import TemporaryDirectory
from threading import Event, Thread, get_ident
from typing import Final, NamedTuple, TypeAlias

from paxos._engine.pacing.timeouts import DEFAULT_TIMING
from paxos._engine.replication.streams import NO_ID
from paxos._wire.packets import (
    HEADER_BYTES,
    MAX_PACKET_BYTES,
    Packet,
    PacketKind,
    decode_packet,
    encode_packet,
)
from paxos.codec._decision import MalformedError
from paxos.errors import FaultError, MisuseError
from paxos.objects import connect, join
from paxos.quorum import Quorums
from paxos.runtime import Address, Cluster, MessageNetwork
from paxos.runtime._config.address import NodeName
from paxos.runtime._message_network.network import as_bytes, endpoint_of
from paxos.testing._contract import ContractError, check

OpenNetwork: TypeAlias = Callable[
    [str], AbstractContextManager[MessageNetwork] | AbstractAsyncContextManager[MessageNetwork]
]

NODES: Final = ("A", "B", "C")

MAX_SEND_SECONDS: Final = DEFAULT_TIMING.window - DEFAULT_TIMING.interval
"""A leader that is blocked for this long loses its followers."""

MAX_TYPICAL_SEND_SECONDS: Final = 0.025
"""The limit for most sends. A node sends several messages in a row, and their delays add up."""

POLL_INTERVAL: Final = 0.02
MAX_REPEAT_INTERVAL: Final = 0.5
ORDERED_MESSAGES: Final = 100
SMALL_BYTES: Final = 100

BASE_SECONDS: Final = 30.0
TOTAL_TIMEOUTS: Final = 10
"""The whole check may take `BASE_SECONDS`, plus this many timeouts."""

FLOOD_MESSAGES: Final = 2500
"""More than the default queues of ZeroMQ hold on both sides together."""

FLOOD_BYTES: Final = 4000
"""With messages of this size, a flood also fills the buffers of a TCP connection."""

LAST_SENDS: Final = 7
"""How many sends at the end of a flood show what a full queue costs."""

FLOOD_SECONDS: Final = 1.0
PAUSE_SECONDS: Final = FLOOD_SECONDS + 4 * MAX_SEND_SECONDS
"""The longest flood, and the longest pause of its recipient. A blocked `send` must show in it."""


def check_network(
    open_network: OpenNetwork, *, client: str = "operator", timeout: float = 10.0
) -> None:
    """Check that your network meets the contract of `MessageNetwork`, and run a cluster on it.

    It runs the nodes A, B and C and a client in this process, in real time, on an event loop in
    another thread. It does not need pytest. It cannot tell whether senders are authenticated.
    It ends within 30 seconds plus ten times `timeout`, even if your network hangs.
    Keep it off the topics of a running cluster, where it would disconnect nodes with these names.

    Args:
        open_network: Takes a name, and returns a context manager, async or not, that connects to
            your network under that name and yields its `MessageNetwork`. Each is reopened.
        client: The client's name.
        timeout: Seconds to wait for each step.

    Raises:
        ContractError: The message starts with the name of the clause that is broken.
    """
    checker = _NetworkCheck(open_network, client, timeout)
    outcome = Future[None]()

    limit = BASE_SECONDS + TOTAL_TIMEOUTS * timeout
    deadline = time.monotonic() + limit

    def run() -> None:
        try:
            outcome.set_result(asyncio.run(checker.run()))
        except BaseException as error:  # noqa: BLE001 - the caller's thread raises it
            outcome.set_exception(error)

    # A call that never returns can only be noticed from outside its thread.
    Thread(target=run, name="paxos network check", daemon=True).start()
    try:
        while not wait([outcome], POLL_INTERVAL).done:
            checker.check_not_blocked(timeout)
            if time.monotonic() > deadline:
                raise checker.unfinished(limit)
    except BaseException:
        checker.cancel()
        raise
    outcome.result()


def _sample(size: int = SMALL_BYTES) -> bytes:
    """Return a unique message that nodes ignore, because it closes an unknown connection."""
    payload = os.urandom(size - HEADER_BYTES)
    return encode_packet(Packet(PacketKind.CLOSE, NO_ID, NO_ID, payload=payload))


def _blocked(seconds: float) -> ContractError:
    return ContractError(
        f"No blocking: `send` took more than {seconds:g} s. If the recipient is down or its queue "
        "is full, drop the message or raise"
    )


class _Route(NamedTuple):
    sender: str
    recipient: str


class _NetworkCheck:
    """One run of the check."""

    def __init__(self, open_network: OpenNetwork, client: str, timeout: float) -> None:
        self._open_network = open_network
        self._client = client
        self._timeout = timeout
        self._stacks = {name: AsyncExitStack() for name in (*NODES, client)}
        self._networks: dict[str, MessageNetwork] = {}
        self._sent: dict[bytes, _Route] = {}
        self._arrived: dict[bytes, None] = {}
        """The messages, in the order of their first arrival."""

        self._violation = ""
        self._send_error = ""
        self._sending_since: float | None = None
        self._step = "Delivery"
        """The clause that is being checked, and the circumstances."""

        self._failure: Exception | None = None
        self._task: asyncio.Task[object] | None = None
        self._thread = 0
        self._routes = [_Route(*pair) for pair in permutations((client, *NODES), 2)]
        self._pauses: dict[str, Event] = {}
        """For a process that is to pause at its next delivery, the event that resumes it."""

        self._floods: set[bytes] = set()
        self._flood_arrived_at = 0.0

    async def run(self) -> None:
        """Check the simplest things first, so that an error names the cause."""
        self._task = asyncio.current_task()
        self._thread = get_ident()
        async with AsyncExitStack() as stacks:
            try:
                for name, stack in self._stacks.items():
                    await stacks.enter_async_context(stack)
                    await self._open(name)
                await self._check_clauses()
            except Exception as error:
                self._failure = error  # in case closing hangs too
                raise
            self._step = "Reconnection: while the networks are being closed"

    async def _check_clauses(self) -> None:
        await self._check_routes("Delivery")
        await self._expect_all("Size", self._routes, MAX_PACKET_BYTES)
        await self._check_order()
        for route in self._routes:
            await self._check_pause(route)
        for name in self._stacks:
            await self._check_restart(name)
        with TemporaryDirectory() as directory:
            await self._check_cluster(Path(directory))
        check(not self._violation, self._violation)

    def unfinished(self, seconds: float) -> Exception:
        """Return the error for a check whose time is up."""
        symptom = f"{self._step}: the check has not ended in {seconds:g} s"
        return self._failure or ContractError(self._violation or symptom)

    def cancel(self) -> None:
        """Stop the check from another thread, as soon as its event loop runs again."""
        if self._task is not None:
            with suppress(RuntimeError):  # the loop has closed
                self._task.get_loop().call_soon_threadsafe(self._task.cancel)

    def check_not_blocked(self, seconds: float) -> None:
        """Raise `ContractError` if the current call of `send` has taken this long."""
        since = self._sending_since
        if since is not None and time.monotonic() - since > seconds:
            raise _blocked(seconds)

    async def _open(self, name: str) -> None:
        """Open a network, and observe what it sends and delivers."""
        self._step = f"Reconnection: while {name} is being opened"
        opening = self._open_network(name)
        if isinstance(opening, AbstractAsyncContextManager):
            network = await self._stacks[name].enter_async_context(opening)
        else:
            network = self._stacks[name].enter_context(opening)
        endpoint = endpoint_of(network)
        if network.name != name:
            raise MisuseError(f"open_network({name!r}) must yield MessageNetwork({name!r}, send)")
        self._networks[name] = network
        send = endpoint.send
        deliver = endpoint.deliver

        def observe_send(recipient: str, data: bytes) -> None:
            self._sent[data] = _Route(name, recipient)
            self._sending_since = time.monotonic()
            try:
                send(recipient, data)
            except Exception as error:  # noqa: BLE001 - the contract allows it
                self._send_error = f". The last error of `send` was {error!r}"
            try:
                self.check_not_blocked(MAX_SEND_SECONDS)
            except ContractError as error:
                self._violation = str(error)
            self._sending_since = None

        def observe_deliver(sender: str, data: bytes) -> None:
            if self._networks[name] is not network:  # it stands for a process that has ended
                return
            self._pause_if_due(name)
            violation = self._violation_in(sender, name, data)
            if violation:
                self._violation = violation
            elif bytes(data) in self._floods:
                self._flood_arrived_at = time.monotonic()
            else:
                self._arrived[bytes(data)] = None
                deliver(sender, data)

        vars(endpoint).update(send=observe_send, deliver=observe_deliver)

    def _pause_if_due(self, name: str) -> None:
        """Hold up a thread that receives. On the check's own thread, a flood does that already."""
        if get_ident() != self._thread:
            resumed = self._pauses.pop(name, None)
            if resumed is not None:
                resumed.wait(PAUSE_SECONDS)

    def _violation_in(self, sender: str, recipient: str, data: object) -> str:
        """Return what is wrong with a delivery, or an empty string."""
        try:
            message = as_bytes(data)
            if message not in self._sent:
                decode_packet(message)  # a broker may replay the messages of an earlier run
                return ""
        except MalformedError:
            return (
                f"Integrity: {recipient} got {data!r:.60}, which nobody sent. Deliver each message "
                "whole, as bytes. If your network truncates messages, lower max_message_bytes"
            )
        route = self._sent[message]
        if recipient != route.recipient:
            return f"Delivery: {recipient} got a message for {route.recipient}"
        if sender != route.sender:
            return f"Sender: a message from {route.sender!r} was delivered as from {sender!r}"
        return ""

    def _send(self, route: _Route, data: bytes) -> None:
        endpoint_of(self._networks[route.sender]).send(route.recipient, data)
        check(not self._violation, self._violation)

    def _sample_for(self, route: _Route, size: int) -> bytes:
        return _sample(min(size, self._networks[route.sender].max_message_bytes))

    async def _expect_all(
        self, step: str, routes: Iterable[_Route], size: int = SMALL_BYTES
    ) -> None:
        """Repeat a message on each route until it arrives, because the network may lose some."""
        self._step = step
        self._send_error = ""
        missing: dict[bytes, _Route] = {self._sample_for(route, size): route for route in routes}
        started = time.monotonic()
        repeat_at = started
        while missing:
            now = time.monotonic()
            if now > max(started, self._flood_arrived_at) + self._timeout:
                sample, route = next(iter(missing.items()))
                raise ContractError(
                    f"{step}: no message of {len(sample)} bytes from {route.sender} has reached "
                    f"{route.recipient} in {self._timeout:g} s{self._send_error}"
                )
            if now >= repeat_at:
                repeat_at = now + min((now - started) / 4, MAX_REPEAT_INTERVAL)
                for sample, route in missing.items():
                    self._send(route, sample)
            await asyncio.sleep(POLL_INTERVAL)
            check(not self._violation, self._violation)
            missing = {each: route for each, route in missing.items() if each not in self._arrived}

    async def _check_routes(self, step: str) -> None:
        """Try all routes. The client speaks first, as a real one does."""
        await self._expect_all(step, [_Route(self._client, node) for node in NODES])
        await self._expect_all(step, self._routes)

    async def _check_order(self) -> None:
        for route in self._routes:
            positions = {_sample(): position for position in range(ORDERED_MESSAGES)}
            for sample in positions:
                self._send(route, sample)
            await self._expect_all("Delivery", [route])
            order = [positions[sample] for sample in self._arrived.copy() if sample in positions]
            overtaken = sum(first > second for first, second in pairwise(order))
            check(
                overtaken <= len(order) / 4,
                f"Order: {overtaken} of {len(order)} messages from {route.sender} to "
                f"{route.recipient} were overtaken. That is safe, but slow: send and deliver the "
                "messages for one recipient from one task or thread",
            )

    def _flood(self, route: _Route, size: int) -> None:
        """Fill the queues of a route, without letting the event loop empty them."""
        sample = self._sample_for(route, size)
        self._floods.add(sample)
        deadline = time.monotonic() + FLOOD_SECONDS
        durations: list[float] = []
        for _ in range(FLOOD_MESSAGES):
            started = time.monotonic()
            self._send(route, sample)
            durations.append(time.monotonic() - started)
            if time.monotonic() > deadline:
                break
        if median(durations[-LAST_SENDS:]) > MAX_TYPICAL_SEND_SECONDS:
            raise _blocked(MAX_TYPICAL_SEND_SECONDS)

    async def _check_pause(self, route: _Route) -> None:
        """Flood a process that is connected, but does not read."""
        self._step = f"No blocking: while {route.recipient} is paused"
        resumed = Event()
        self._pauses[route.recipient] = resumed
        try:
            self._flood(route, FLOOD_BYTES)
        finally:
            self._pauses.clear()
            resumed.set()
        await self._expect_all(f"Delivery: since {route.recipient} was paused", [route])

    async def _check_restart(self, name: str) -> None:
        await self._close(name)
        step = f"No blocking: while {name} is down"
        self._step = step
        for sender in self._stacks.keys() - {name}:
            self._flood(_Route(sender, name), SMALL_BYTES)
        await self._expect_all(step, [route for route in self._routes if name not in route])
        await self._open(name)
        await self._check_routes(f"Reconnection: since {name} has restarted")

    async def _close(self, name: str) -> None:
        self._step = f"Reconnection: while {name} is being closed"
        await self._stacks[name].aclose()

    async def _check_cluster(self, directory: Path) -> None:
        """Bootstrap a cluster, store a large value, and read it without its writer and leader."""
        self._step = "Delivery: while a cluster runs"
        addresses: dict[str, Address] = {node: NodeName(node) for node in NODES}
        settings = Cluster("check", addresses, Quorums.majority(NODES), is_log=True)

        async def run_node(node: str) -> None:
            network = self._networks[node]
            async with join(settings, node, data_dir=directory / node, network=network):
                await asyncio.Future()

        nodes = {node: asyncio.create_task(run_node(node)) for node in NODES}
        value = os.urandom(256 << 10)
        new_client = partial(connect, settings, timeout=self._timeout)
        try:
            async with new_client(network=self._networks[self._client]) as cluster:
                await cluster.dict[str, bytes]("values").set("large", value)
                status = await cluster.client.status(timeout=self._timeout)
            await self._close(self._client)
            await self._open(self._client)
            await self._check_routes(f"Reconnection: since {self._client} has restarted")
            self._step = "Delivery: while a cluster runs"
            leader = nodes[status.leader or status.node_id]
            leader.cancel()
            await asyncio.wait([leader])
            async with new_client(network=self._networks[self._client]) as cluster:
                stored = await cluster.dict[str, bytes]("values").get("large")
            check(stored == value, "Integrity: a stored value has changed")
        except FaultError as error:
            symptom = f"Delivery: single messages arrive, but too few for a cluster: {error}"
            raise ContractError(self._violation or symptom) from error
        finally:
            for task in nodes.values():
                task.cancel()
                with suppress(asyncio.CancelledError):
                    await task
