"""The bench for a transport: nodes on this computer that send and record envelopes.

Nothing here sleeps, and no result depends on speed: a test sends an envelope repeatedly until it
arrives. Only one that never arrives takes `patience`.
"""

from __future__ import annotations

import asyncio
import functools
import os
import socket
import stat
from collections.abc import AsyncGenerator, Callable, Coroutine, Generator, Mapping, Sequence
from contextlib import (
    AbstractAsyncContextManager,
    AsyncExitStack,
    ExitStack,
    asynccontextmanager,
    contextmanager,
    suppress,
)
from dataclasses import dataclass, field
from itertools import count
from random import Random
from typing import Any, ClassVar, ParamSpec, Protocol, cast

from paxos.errors import MisuseError
from paxos.messages import Envelope, Identity, Message, Request
from paxos.runtime import Address
from paxos.testing.contract import ContractError, demand

AnyEnvelope = Envelope[Message[bytes]]
Hear = Callable[[Envelope[Any]], object]
P = ParamSpec("P")

TURNS = 50
"""How many turns of the event loop pass before an envelope is sent again."""

TALKS = 30
"""How many envelopes are exchanged while another one must not arrive: it would have arrived by
then."""


class Endpoint(Protocol):
    """One node's end of a transport, while it runs."""

    def send(self, envelope: Envelope[Any], /) -> None:
        """Send it to `envelope.recipient`, or drop it. Return at once, whatever the peer does."""
        ...


@dataclass
class TestedNode:
    """A node on the bench."""

    identity: Identity
    endpoint: Endpoint
    heard: list[AnyEnvelope]
    """In the order of arrival."""

    judged: int = 0
    """How many of them were already checked."""

    @property
    def node_id(self) -> str:
        """The node's ID."""
        return self.identity.node_id


class TransportBench:
    """The methods that you write, and the shared parts of the suite."""

    misuse: ClassVar[tuple[type[Exception], ...]] = (MisuseError,)
    """The errors that `send` may raise for an envelope that its caller should not have sent."""

    value_bytes: ClassVar[int] = 3000
    """The size of the largest values that it must carry."""

    most_bytes_waiting: ClassVar[int] = 16 << 20
    """The most memory that the waiting data for two peers may take."""

    patience: ClassVar[float] = 30.0
    """After how many seconds a test gives up. It only matters for a broken transport."""

    def start(
        self, identity: Identity, addresses: Mapping[str, Address], hear: Hear
    ) -> AbstractAsyncContextManager[Endpoint]:
        """Run one node's end until the block ends.

        `addresses` has all members of its cluster, including itself. `hear` gets each envelope that
        arrives, in the event loop.
        """
        raise NotImplementedError("a TransportSuite needs a method start(...)")

    @contextmanager
    def addresses(self, node_ids: Sequence[str]) -> Generator[Mapping[str, Address]]:
        """Give each node an address: here, a free TCP port on loopback."""
        with ExitStack() as held:
            sockets = [held.enter_context(socket.socket()) for _ in node_ids]
            for each in sockets:
                each.bind(("127.0.0.1", 0))
            found = {
                node_id: Address("127.0.0.1", each.getsockname()[1])
                for node_id, each in zip(node_ids, sockets, strict=True)
            }
        yield found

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
        """Listen at the address of a stopped node; return the first bytes that are sent to it."""
        heard: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

        async def listen(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            said = await reader.read(1 << 16)
            writer.transport.abort()
            if not heard.done():
                heard.set_result(said)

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
        """Give these nodes addresses. When the block ends, check everything that they received."""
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

    @asynccontextmanager
    async def node(
        self,
        node_id: str,
        *,
        cluster: str = "shop",
        incarnation: str = "first",
        members: str | None = None,
    ) -> AsyncGenerator[TestedNode]:
        """Run one node that knows these members; by default, all."""
        identity = Identity(cluster, node_id, incarnation)
        known = {each: self.addresses[each] for each in members or self.addresses}
        heard: list[AnyEnvelope] = []
        async with self.bench.start(identity, known, heard.append) as endpoint:
            node = TestedNode(identity, endpoint, heard)
            self.nodes.append(node)
            yield node

    @asynccontextmanager
    async def all_nodes(self) -> AsyncGenerator[list[TestedNode]]:
        """Run all nodes."""
        async with AsyncExitStack() as running:
            yield [await running.enter_async_context(self.node(each)) for each in self.addresses]

    def news(self, sender: TestedNode, recipient: str) -> AnyEnvelope:
        """Return a new envelope."""
        value = b"%d" % next(self.numbers)
        return Envelope(sender.identity, recipient, Request(value))

    def send(self, sender: TestedNode, envelope: AnyEnvelope) -> None:
        """Send an envelope that may arrive. It may be refused only as misuse."""
        self.sent.add(envelope)
        self.forge(sender, envelope)

    def forge(self, sender: TestedNode, envelope: AnyEnvelope) -> None:
        """Send an envelope that must not arrive."""
        try:
            sender.endpoint.send(envelope)
        except self.bench.misuse:
            pass
        except Exception as error:
            names = " or ".join(each.__name__ for each in self.bench.misuse)
            raise ContractError(f"send raised {error!r}, not {names}") from error

    async def arrives(
        self, sender: TestedNode, recipient: TestedNode, envelope: AnyEnvelope | None = None
    ) -> None:
        """Send an envelope repeatedly until it arrives."""
        said = envelope or self.news(sender, recipient.node_id)
        times = 0
        try:
            async with asyncio.timeout(self.bench.patience):
                while said not in recipient.heard:
                    times += 1
                    self.send(sender, said)
                    await self._turn_until_more_is_heard(recipient)
                    self.judge()
        except TimeoutError as error:
            who = f"{sender.node_id} said it {times} times, and {recipient.node_id}"
            raise ContractError(f"{who} never heard it: {said}") from error

    async def _turn_until_more_is_heard(self, recipient: TestedNode) -> None:
        before = len(recipient.heard)
        for _ in range(TURNS):
            await asyncio.sleep(0)
            if len(recipient.heard) > before:
                break

    async def talk(self, one: TestedNode, other: TestedNode, times: int = 1) -> None:
        """Let two nodes exchange new envelopes, this many times."""
        for _ in range(times):
            await self.arrives(one, other)
            await self.arrives(other, one)

    def judge(self) -> None:
        """Raise `ContractError` if a node received a forged envelope, or another node's."""
        for node in self.nodes:
            for envelope in node.heard[node.judged :]:
                to, by = envelope.recipient, envelope.sender
                demand(to == node.node_id, f"{node.node_id} heard what was for {to}: {envelope}")
                if envelope not in self.sent:
                    raise ContractError(f"{node.node_id} heard what {by} never sent: {envelope}")
                node.judged += 1


def noises(said: bytes, seed: int) -> Generator[bytes]:
    """Yield data that strangers may send: nonsense, and damaged copies of real data."""
    random = Random(seed)  # noqa: S311 - it must be repeatable
    yield from (b"", b"\0" * 64, b"\xff" * 64, b"GET / HTTP/1.1\r\nHost: shop\r\n\r\n")
    yield from (random.randbytes(size) for size in (1, 4, 5, 64, 5000))
    for _ in range(20):
        garbled = bytearray(said)
        for _ in range(random.randint(1, 3)):
            garbled[random.randrange(len(garbled))] = random.randrange(256)
        yield bytes(garbled[: random.randint(1, len(garbled))])


# The event loop of a test.


def in_event_loop(test: Callable[P, Coroutine[Any, Any, None]]) -> Callable[P, None]:
    """Return a suite's test as a plain method.

    The test must leave no task, and no unhandled error.
    """

    @functools.wraps(test)
    def run(*args: P.args, **kwargs: P.kwargs) -> None:
        patience = cast("TransportBench", args[0]).patience
        unseen: list[str] = []

        async def main() -> None:
            asyncio.get_running_loop().set_exception_handler(
                lambda _, context: unseen.append(f"{context['message']}: {context}")
            )
            try:
                async with asyncio.timeout(2 * patience):  # a test itself may wait for one patience
                    await test(*args, **kwargs)
            except TimeoutError as error:
                raise ContractError(f"it did not end within {2 * patience} seconds") from error
            check_no_tasks()

        asyncio.run(main())
        demand(not unseen, f"errors that nobody saw: {'; '.join(unseen)}")

    return run


def check_no_tasks() -> None:
    """Raise `ContractError` if any other task runs in this loop."""
    left = [repr(task) for task in asyncio.all_tasks() if task is not asyncio.current_task()]
    demand(not left, f"these tasks were left running: {', '.join(left)}")


async def turns(count: int) -> None:
    """Let the event loop run this many turns."""
    for _ in range(count):
        await asyncio.sleep(0)


@contextmanager
def no_files_left_open() -> Generator[None]:
    """Raise `ContractError` if the block leaves files or sockets open."""
    before = open_files().keys()
    yield
    left = {number: what for number, what in open_files().items() if number not in before}
    demand(not left, f"these files and sockets were left open, by number: {left}")


def open_files() -> dict[str, str]:
    """Return the open files of this process, by number; none if the system does not list them."""
    found: dict[str, str] = {}
    with suppress(OSError):
        for number in os.listdir("/dev/fd"):  # noqa: PTH208 - only the names are needed
            with suppress(OSError):  # the listed folder itself is closed by now
                found[number] = stat.filemode(os.fstat(int(number)).st_mode)
    return found
