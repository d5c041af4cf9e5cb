"""The test harness for a transport: local nodes that send and record envelopes.

Nothing here sleeps, and no result depends on speed: a test resends an envelope until it arrives.
Only an envelope that never arrives runs into `time_limit`.
"""

import asyncio
import functools
import os
import socket
import stat
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator, Mapping, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    asynccontextmanager,
    contextmanager,
    suppress,
)
from dataclasses import dataclass, field
from itertools import count
from random import Random
from typing import Any, ClassVar, Protocol, cast

from paxos._removed_names import refuse_removed_names
from paxos.errors import MisuseError
from paxos.messages import Envelope, Identity, Message, Request
from paxos.runtime import Address
from paxos.runtime._sockets.listen import free_addresses
from paxos.testing._contract import ContractError, check

AnyEnvelope = Envelope[Message[bytes]]
Hear = Callable[[Envelope[Any]], object]

TURNS = 50
"""The number of event loop iterations before an envelope is resent."""

TALKS = 30
"""The number of envelopes to exchange before concluding that a forbidden one will not arrive."""


class Endpoint(Protocol):
    """One node's endpoint of a running transport."""

    def send(self, envelope: Envelope[Any], /) -> None:
        """Send the envelope to its recipient, or drop it. Never block, whatever the peer does."""
        ...


@dataclass
class TestedNode:
    """A node under test."""

    identity: Identity
    endpoint: Endpoint
    heard: list[AnyEnvelope]
    """The received envelopes, in order of arrival."""

    judged: int = 0
    """How many of the received envelopes have been checked."""

    @property
    def node_id(self) -> str:
        """The node's ID."""
        return self.identity.node_id


class TransportBench:
    """The methods that you implement, and the helpers that the suite's tests share."""

    misuse: ClassVar[tuple[type[Exception], ...]] = (MisuseError,)
    """The exceptions that `send` may raise for an invalid envelope."""

    value_bytes: ClassVar[int] = 3000
    """The size of the largest value that the transport must carry."""

    most_bytes_waiting: ClassVar[int] = 16 << 20
    """The maximum memory, in bytes, that the send buffers for two peers may use."""

    time_limit: ClassVar[float] = 30.0
    """The timeout of a test, in seconds. Only a broken transport reaches it."""

    def __init_subclass__(cls) -> None:
        """Refuse an override that the library would ignore."""
        super().__init_subclass__()
        refuse_removed_names(cls, {"patience": "time_limit"})

    def start(
        self, identity: Identity, addresses: Mapping[str, Address], hear: Hear
    ) -> AbstractAsyncContextManager[Endpoint]:
        """Return a context manager that runs one node's endpoint.

        Args:
            identity: The node's cluster, ID and incarnation.
            addresses: The addresses of all members of the cluster, including this node.
            hear: The callback for each received envelope. Call it on the event loop.
        """
        raise NotImplementedError("a TransportSuite needs a method start(...)")

    @contextmanager
    def addresses(self, node_ids: Sequence[str]) -> Generator[Mapping[str, Address]]:
        """Assign each node an address: by default, a free TCP port on loopback."""
        yield dict(zip(node_ids, free_addresses(len(node_ids)), strict=True))

    @contextmanager
    def deaf(self, address: Address) -> Generator[None]:
        """Run a peer at this address that accepts connections, but never reads a byte."""
        with socket.socket() as listening:
            listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            listening.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
            listening.bind((address.host, address.port))
            listening.listen()
            yield

    async def say(self, address: Address, noise: bytes) -> None:
        """Send these bytes to this address, and close the connection."""
        with suppress(OSError):
            _, writer = await asyncio.open_connection(address.host, address.port)
            try:
                writer.write(noise)
                await writer.drain()
                writer.write_eof()
                await turns(TURNS)
            finally:
                writer.transport.abort()

    async def overhear(self, address: Address, meanwhile: Callable[[], None]) -> bytes:
        """Listen at the address of a stopped node; return the first bytes that are sent to it.

        `meanwhile` is called repeatedly until then, and should send something to that node.
        """
        heard: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

        async def listen(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            data = await reader.read(1 << 16)
            writer.transport.abort()
            if not heard.done():
                heard.set_result(data)

        server = await asyncio.start_server(listen, address.host, address.port, start_serving=False)
        try:
            await server.start_serving()
            while not heard.done():
                meanwhile()
                await turns(TURNS)
        finally:
            server.close()
        await turns(TURNS)
        return heard.result()

    @asynccontextmanager
    async def network(self, node_ids: str) -> AsyncGenerator[TestedNetwork]:
        """Assign addresses to these nodes. On exit, check everything that they received."""
        with self.addresses(node_ids) as addresses:
            network = TestedNetwork(self, addresses)
            yield network
            network.judge()


@dataclass
class TestedNetwork:
    """All envelopes that were sent and received in one test."""

    bench: TransportBench
    addresses: Mapping[str, Address]
    nodes: list[TestedNode] = field(default_factory=list[TestedNode])
    """All nodes that were ever started."""

    sent: set[AnyEnvelope] = field(default_factory=set[AnyEnvelope])
    """All envelopes that may arrive."""

    numbers: count[int] = field(default_factory=count)

    _refusal: Exception | None = None
    """The latest `misuse` error that `send` has raised."""

    @asynccontextmanager
    async def node(
        self,
        node_id: str,
        *,
        cluster: str = "shop",
        incarnation: str = "first",
        members: str | None = None,
    ) -> AsyncGenerator[TestedNode]:
        """Run one node that knows these members (all, by default)."""
        identity = Identity(cluster, node_id, incarnation)
        addresses = {member: self.addresses[member] for member in members or self.addresses}
        heard: list[AnyEnvelope] = []
        async with self.bench.start(identity, addresses, heard.append) as endpoint:
            node = TestedNode(identity, endpoint, heard)
            self.nodes.append(node)
            yield node

    @asynccontextmanager
    async def all_nodes(self) -> AsyncGenerator[list[TestedNode]]:
        """Run all nodes."""
        async with AsyncExitStack() as running:
            nodes: list[TestedNode] = []
            for node_id in self.addresses:
                node = await running.enter_async_context(self.node(node_id))
                nodes.append(node)
            yield nodes

    def new_envelope(self, sender: TestedNode, recipient: str) -> AnyEnvelope:
        """Return a new envelope."""
        value = b"%d" % next(self.numbers)
        return Envelope(sender.identity, recipient, Request(value))

    def send(self, sender: TestedNode, envelope: AnyEnvelope) -> None:
        """Send an envelope that the recipient may receive. Only `misuse` errors are tolerated."""
        self.sent.add(envelope)
        self.forge(sender, envelope)

    def forge(self, sender: TestedNode, envelope: AnyEnvelope) -> None:
        """Send an envelope that must not arrive."""
        try:
            sender.endpoint.send(envelope)
        except self.bench.misuse as error:
            self._refusal = error
        except Exception as error:
            names = " or ".join(cls.__name__ for cls in self.bench.misuse)
            raise ContractError(f"send raised {error!r}, not {names}") from error

    async def arrives(
        self, sender: TestedNode, recipient: TestedNode, envelope: AnyEnvelope | None = None
    ) -> None:
        """Send an envelope repeatedly until it arrives."""
        envelope = envelope or self.new_envelope(sender, recipient.node_id)
        send_count = 0
        self._refusal = None
        try:
            async with asyncio.timeout(self.bench.time_limit):
                while envelope not in recipient.heard:
                    send_count += 1
                    self.send(sender, envelope)
                    await self._wait_for_delivery(recipient)
                    self.judge()  # check everything that has arrived so far
        except TimeoutError as error:
            self._raise_refusal(envelope)
            raise ContractError(
                f"{sender.node_id} sent this envelope {send_count} times, but {recipient.node_id} "
                f"never received it: {envelope}"
            ) from error

    def _raise_refusal(self, envelope: AnyEnvelope) -> None:
        if self._refusal is not None:
            raise ContractError(
                f"send raised {self._refusal!r} for a valid envelope. This suite sends the "
                f"messages of a single decision, not those of a log: {envelope}"
            ) from self._refusal

    async def _wait_for_delivery(self, recipient: TestedNode) -> None:
        before = len(recipient.heard)
        for _ in range(TURNS):
            await asyncio.sleep(0)
            if len(recipient.heard) > before:
                break

    async def talk(self, one: TestedNode, other: TestedNode, times: int = 1) -> None:
        """Exchange new envelopes between two nodes, this many times."""
        for _ in range(times):
            await self.arrives(one, other)
            await self.arrives(other, one)

    def judge(self) -> None:
        """Raise `ContractError` if a node received a forged envelope, or another node's."""
        for node in self.nodes:
            for envelope in node.heard[node.judged :]:
                if envelope.recipient != node.node_id:
                    raise ContractError(
                        f"{node.node_id} received an envelope for {envelope.recipient}: {envelope}"
                    )
                if envelope not in self.sent:
                    raise ContractError(
                        f"{node.node_id} received what {envelope.sender} never sent: {envelope}"
                    )
                node.judged += 1


def noises(data: bytes, seed: int) -> Generator[bytes]:
    """Yield garbage that an unknown peer might send: random bytes, and corrupted real data."""
    rng = Random(seed)  # noqa: S311 - must be reproducible
    yield from (b"", b"\0" * 64, b"\xff" * 64, b"GET / HTTP/1.1\r\nHost: shop\r\n\r\n")
    for size in (1, 4, 5, 64, 5000):
        yield rng.randbytes(size)
    for _ in range(20):
        garbled = bytearray(data)
        for _ in range(rng.randint(1, 3)):
            byte = rng.randrange(256)
            offset = rng.randrange(len(garbled))
            garbled[offset] = byte
        length = rng.randint(1, len(garbled))
        yield bytes(garbled[:length])


# The event loop of a test.


def in_event_loop[**P](test: Callable[P, Coroutine[Any, Any, None]]) -> Callable[P, None]:
    """Wrap an async test as a plain method. It fails if it leaks a task or an unhandled error."""

    @functools.wraps(test)
    def run(*args: P.args, **kwargs: P.kwargs) -> None:
        suite = cast("TransportBench", args[0])  # the test method's `self`
        timeout = suite.time_limit
        unhandled: list[str] = []

        def record_error(_: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
            unhandled.append(f"{context['message']}: {context}")

        async def main() -> None:
            asyncio.get_running_loop().set_exception_handler(record_error)
            try:
                async with asyncio.timeout(2 * timeout):  # leave room for an inner timeout
                    await test(*args, **kwargs)
            except TimeoutError as error:
                raise ContractError(f"the test did not finish in {2 * timeout} s") from error
            check_no_tasks()

        asyncio.run(main())
        check(not unhandled, f"unhandled errors: {'; '.join(unhandled)}")

    return run


def check_no_tasks() -> None:
    """Raise `ContractError` if any other task runs in this loop."""
    left = [repr(task) for task in asyncio.all_tasks() if task is not asyncio.current_task()]
    check(not left, f"these tasks were left running: {', '.join(left)}")


async def turns(count: int) -> None:
    """Let the event loop run this many iterations."""
    for _ in range(count):
        await asyncio.sleep(0)


@contextmanager
def no_files_left_open() -> Generator[None]:
    """Raise `ContractError` if the block leaves files or sockets open."""
    before = open_files().keys()
    yield
    left = {number: what for number, what in open_files().items() if number not in before}
    check(not left, f"these files and sockets were left open, by descriptor: {left}")


def open_files() -> dict[str, str]:
    """Return this process's open files by descriptor, or nothing if the system cannot list them."""
    found: dict[str, str] = {}
    with suppress(OSError):
        for number in os.listdir("/dev/fd"):  # noqa: PTH208 - only the names are needed
            with suppress(OSError):  # the listing's own descriptor is closed by now
                found[number] = stat.filemode(os.fstat(int(number)).st_mode)
    return found
