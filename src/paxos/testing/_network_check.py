"""`check_network`: tests each clause of the contract of `MessageNetwork`, then runs a cluster."""

import asyncio
import os
import time
from collections.abc import Callable
from concurrent.futures import Future, wait
from contextlib import AbstractAsyncContextManager, AbstractContextManager, AsyncExitStack, suppress
from itertools import pairwise, permutations
from pathlib import Path
from tempfile import TemporaryDirectory
from threading import Thread
from typing import Final, NamedTuple, TypeAlias

from paxos.codec.decision import MalformedError
from paxos.engine._packets import (
    HEADER_BYTES,
    MAX_PACKET_BYTES,
    Packet,
    PacketKind,
    decode_packet,
    encode_packet,
)
from paxos.engine._streams import NO_ID
from paxos.errors import FaultError, MisuseError
from paxos.objects import connect, join
from paxos.quorum import Quorums
from paxos.runtime import Address, Cluster, MessageNetwork
from paxos.runtime._net.message_network import as_bytes, endpoint_of
from paxos.runtime.address import NodeName
from paxos.testing.contract import ContractError, check

OpenNetwork: TypeAlias = Callable[
    [str], AbstractContextManager[MessageNetwork] | AbstractAsyncContextManager[MessageNetwork]
]

NODES: Final = ("A", "B", "C")

MAX_SEND_SECONDS: Final = 0.5
POLL_INTERVAL: Final = 0.02
ORDERED_MESSAGES: Final = 100

FLOOD_MESSAGES: Final = 2500
"""More than the default queues of ZeroMQ hold on both sides together."""


def check_network(
    open_network: OpenNetwork, *, client: str = "operator", timeout: float = 10.0
) -> None:
    """Check that your network meets the contract of `MessageNetwork`, and run a cluster on it.

    It runs the nodes A, B and C and a client in this process, in real time, on an event loop in
    another thread. It does not need pytest. It cannot tell whether senders are authenticated.
    Keep it off the topics of a running cluster, where it would disconnect nodes with these names.

    Args:
        open_network: Takes a name, and returns a context manager, async or not, that connects to
            your network under that name and yields its `MessageNetwork`. A node is opened twice.
        client: The client's name.
        timeout: Seconds to wait for each step.

    Raises:
        ContractError: The message starts with the name of the clause that is broken.
    """
    checker = _NetworkCheck(open_network, client, timeout)
    outcome = Future[None]()

    def run() -> None:
        try:
            outcome.set_result(asyncio.run(checker.run()))
        except BaseException as error:  # noqa: BLE001 - the caller's thread raises it
            outcome.set_exception(error)

    # A `send` that never returns can only be noticed from outside its thread.
    Thread(target=run, name="paxos network check", daemon=True).start()
    while not wait([outcome], POLL_INTERVAL).done:
        checker.check_not_blocked(timeout)
    outcome.result()


def _sample(size: int = 100) -> bytes:
    """Return a unique message that nodes ignore, because it closes an unknown connection."""
    payload = os.urandom(size - HEADER_BYTES)
    return encode_packet(Packet(PacketKind.CLOSE, NO_ID, NO_ID, payload=payload))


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

    async def run(self) -> None:
        """Check the simplest things first, so that an error names the cause."""
        async with AsyncExitStack() as stacks:
            for name, stack in self._stacks.items():
                await stacks.enter_async_context(stack)
                await self._open(name)
            await self._check_routes("Delivery")
            largest = min(self._networks["A"].max_message_bytes, MAX_PACKET_BYTES)
            await self._expect("Size", _Route("A", "B"), largest)
            await self._check_order()
            await self._check_restart()
            with TemporaryDirectory() as directory:
                await self._check_cluster(Path(directory))
            check(not self._violation, self._violation)

    def check_not_blocked(self, seconds: float) -> None:
        """Raise `ContractError` if the current call of `send` has taken this long."""
        since = self._sending_since
        if since is not None and time.monotonic() - since > seconds:
            raise ContractError(
                f"No blocking: `send` took more than {seconds:g} s. If the recipient is down or "
                "its queue is full, drop the message or raise"
            )

    async def _open(self, name: str) -> None:
        """Open a network, and observe what it sends and delivers."""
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
            violation = self._violation_in(sender, name, data)
            if violation:
                self._violation = violation
            else:
                self._arrived[bytes(data)] = None
                deliver(sender, data)

        vars(endpoint).update(send=observe_send, deliver=observe_deliver)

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

    async def _expect(self, clause: str, route: _Route, size: int = 100) -> None:
        """Repeat a message until it arrives, because the network may lose some."""
        sample = _sample(size)
        deadline = time.monotonic() + self._timeout
        self._send_error = ""
        while sample not in self._arrived:
            if time.monotonic() > deadline:
                raise ContractError(
                    f"{clause}: no message of {size} bytes from {route.sender} has reached "
                    f"{route.recipient} in {self._timeout:g} s{self._send_error}"
                )
            self._send(route, sample)
            await asyncio.sleep(POLL_INTERVAL)

    async def _check_routes(self, clause: str) -> None:
        """Try all routes. The client speaks first, as a real one does."""
        for sender, recipient in permutations((self._client, *NODES), 2):
            await self._expect(clause, _Route(sender, recipient))

    async def _check_order(self) -> None:
        route = _Route("A", "B")
        positions = {_sample(): position for position in range(ORDERED_MESSAGES)}
        for sample in positions:
            self._send(route, sample)
        await self._expect("Delivery", route)
        order = [positions[sample] for sample in self._arrived.copy() if sample in positions]
        overtaken = sum(first > second for first, second in pairwise(order))
        check(
            overtaken <= len(order) / 4,
            f"Order: {overtaken} of {len(order)} messages were overtaken. That is safe, but slow: "
            "send and deliver the messages for one recipient from one task or thread",
        )

    async def _check_restart(self) -> None:
        await self._stacks["C"].aclose()
        for _ in range(FLOOD_MESSAGES):
            self._send(_Route("A", "C"), _sample())
            await asyncio.sleep(0)
        await self._expect("No blocking: while C is down", _Route("A", "B"))
        await self._open("C")
        await self._check_routes("Reconnection: since C has restarted")

    async def _check_cluster(self, directory: Path) -> None:
        """Bootstrap a cluster, store a large value, and read it after the leader has stopped."""
        addresses: dict[str, Address] = {node: NodeName(node) for node in NODES}
        settings = Cluster("check", addresses, Quorums.majority(NODES), is_log=True)

        async def run_node(node: str) -> None:
            network = self._networks[node]
            async with join(settings, node, data_dir=directory / node, network=network):
                await asyncio.Future()

        nodes = {node: asyncio.create_task(run_node(node)) for node in NODES}
        network = self._networks[self._client]
        value = os.urandom(256 << 10)
        try:
            async with connect(settings, timeout=self._timeout, network=network) as cluster:
                values = cluster.dict[str, bytes]("values")
                await values.set("large", value)
                status = await cluster.client.status(timeout=self._timeout)
                leader = nodes[status.leader or status.node_id]
                leader.cancel()
                await asyncio.wait([leader])
                check(await values.get("large") == value, "Integrity: a stored value has changed")
        except FaultError as error:
            symptom = f"Delivery: single messages arrive, but too few for a cluster: {error}"
            raise ContractError(self._violation or symptom) from error
        finally:
            for task in nodes.values():
                task.cancel()
                with suppress(asyncio.CancelledError):
                    await task
