"""The other nodes of a cluster: their addresses, the links to them, and the messages on these.

There is one connection to each, opened by the sender, and reopened when it breaks.

In a log, links change with the members. A node's address comes from three sources: the cluster
file, the list of members in the log, and the node itself when it connects. Each may be outdated, so
all are tried in turn, the latest news first. A node that is about to join is in no cluster file, so
it is answered at the address that it gives.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from random import SystemRandom
from typing import Any, Final

from paxos.codec.decision import ENVELOPE_OVERHEAD, MalformedError
from paxos.engine import rpc as calls
from paxos.engine.events import CatchUpMessage
from paxos.errors import FaultError, MisuseError
from paxos.log.messages import AcceptIn, ChosenBelow, Decisions
from paxos.messages import Envelope, Identity
from paxos.runtime import protocol
from paxos.runtime._net import log_protocol as wire
from paxos.runtime._net.dial import (
    CONNECT_TIMEOUT,
    close,
    open_streams,
    reason_of,
    set_tcp_options,
)
from paxos.runtime._net.hooks import AnyEnvelope, ServerHooks
from paxos.runtime._net.log_once import log_once
from paxos.runtime.cluster_file import Address

MAX_STRANGERS = 8
"""How many nodes that are not members are answered: those that are about to join."""

MAX_ADDRESSES = 3
"""How many addresses of one node are kept: from the node itself, the log and the cluster file."""

LINGER = 0.02
"""How many seconds a `ChosenBelow` waits for other messages. Followers apply entries that much
later."""

DISK_DELAY = 0.1
"""How many seconds after a sync it is reported to the other nodes, with all later ones."""

SMALL_BYTES = 4 << 10
"""Frames up to this size overtake longer ones: heartbeats, votes, reads."""

PIECE_BYTES = 256 << 10
"""How many bytes of larger frames are sent at once, or a single frame: 13 milliseconds at 20 MB a
second."""

MAX_QUEUED_FRAMES = 1024
"""How many small frames may wait for one peer: a minute of heartbeats, and far more ballots than
are ever open."""

MAX_QUEUED_BYTES = 8 << 20
"""How many bytes of larger frames may wait for one peer: twice what a leader has open. Older
ones are cheaper to send anew than to store."""

MAX_BULK_FRAMES = 2
"""How many bulk frames may wait for an idle link. Their senders ask again."""

FIRST_RETRY = 0.02
LAST_RETRY = 1.0
"""Seconds between attempts to connect, which double from the first to the last."""

LOST_TIMEOUT = 2.5
"""Seconds between two looks at all links. Those that are not connected twice are reported."""

JITTER: Final = SystemRandom().random
"""Draws from 0 to 1. Not `random.random`: a program that calls `random.seed` would make the numbers
of reads repeat after a restart, and a read could be stale."""

log = logging.getLogger("paxos.runtime")


class Peers:
    """The links of one node."""

    def __init__(
        self,
        identity: Identity,
        addresses: Mapping[str, Address],
        kind: ServerHooks[Any, Any],
        tasks: asyncio.TaskGroup,
        jitter: Callable[[], float],
        tls: ssl.SSLContext | None,
    ) -> None:
        """Take this node's identity, and the addresses in the cluster file.

        Links run in `tasks`; `jitter` draws from 0 to 1, for their pauses.
        """
        self._own = identity
        self._addresses = {node_id: [address] for node_id, address in addresses.items()}
        """The possible addresses of each node, the latest news first. Never empty."""

        self._kind = kind
        self._tasks = tasks
        self._jitter = jitter
        self._tls = tls
        self._links: dict[str, Link] = {}
        self._running: dict[str, asyncio.Task[None]] = {}
        self._looking = tasks.create_task(report_lost(identity.node_id, self._links))
        self._lingering: dict[str, AnyEnvelope] = {}
        self._ending_to_linger: asyncio.TimerHandle | None = None
        self._reporting: asyncio.TimerHandle | None = None
        self._members: Mapping[str, str] = {}
        self._present: set[str] = set()
        """Nodes that are connected to this one."""

        self._is_silent = self._has_synced = False

    @property
    def count(self) -> int:
        """How many nodes have a link."""
        return len(self._links)

    @property
    def connected(self) -> dict[str, bool]:
        """Each node that has a link, and whether the link has a connection."""
        return {node_id: link.is_connected for node_id, link in self._links.items()}

    def address_of(self, node_id: str) -> str:
        """Return the address of this node, as far as it is known, or an empty text."""
        if node_id in self._links:
            return str(self._links[node_id].address)
        return str(self._addresses[node_id][0]) if node_id in self._addresses else ""

    def keep_to(self, members: Mapping[str, str]) -> None:
        """Keep a link to each of these nodes, given with their addresses in the log, if known.

        Any other node keeps its link as long as it is connected to this one.
        """
        before, self._members = self._members, members
        if members == before:
            return
        for node_id, address in members.items():
            if address and before.get(node_id) != address:
                self._heard_of(node_id, address)
            if node_id != self._own.node_id and node_id in self._addresses:
                self._link(node_id)
        for node_id in self._links.keys() - members.keys() - self._present:
            self._unlink(node_id)

    def meet(self, node_id: str, address: str = "") -> None:
        """Answer a node that has connected to this one, at the address that it gives.

        Raises `MalformedError` if the address is invalid, or if too many nodes are connected that
        are not members.
        """
        if node_id not in self._links and node_id not in self._members:
            strangers = self._links.keys() - self._members.keys()
            if len(strangers) >= MAX_STRANGERS:
                raise MalformedError("too many nodes that are not members: add or remove some")
        try:
            if address:
                self._heard_of(node_id, address)
        except MisuseError as error:
            raise MalformedError(str(error)) from error
        self._present.add(node_id)
        self._link(node_id)
        if node_id in self._links:
            self._links[node_id].wake()

    def fall_silent(self) -> None:
        """Close all links, and open none again: nobody should hear this node."""
        self._is_silent = True
        for node_id in tuple(self._links):
            self._unlink(node_id)

    def left(self, node_id: str) -> None:
        """Note that this node is no longer connected to this one."""
        self._present.discard(node_id)
        if node_id not in self._members:
            self._unlink(node_id)

    def send(self, envelopes: Sequence[AnyEnvelope]) -> None:
        """Send envelopes, in one write to each peer. Those for nodes without a link are dropped."""
        frames: dict[str, list[bytes]] = {}
        words: dict[str, bytes] = {}
        for envelope in envelopes:
            recipient = envelope.recipient
            if recipient not in self._links:
                continue
            if type(envelope.message) is ChosenBelow:
                self._linger(envelope)
                continue
            if self._lingering and type(envelope.message) is not AcceptIn:
                waiting = self._lingering.pop(recipient, None)
                if waiting is not None:
                    words[recipient] = self._kind.frame(waiting)
            frames.setdefault(recipient, []).append(self._kind.frame(envelope))
        for recipient, sent in frames.items():
            self._links[recipient].send(*sent, in_turn=words.get(recipient, b""))

    def tell(self, recipient: str, message: CatchUpMessage) -> None:
        """Help a node that has missed something. A large message waits until the link is idle."""
        link = self._links.get(recipient)
        if link is None:
            return
        if isinstance(message, Decisions):
            link.send_bulk(self._kind.frame(Envelope(self._own, recipient, message)))
        elif isinstance(message, calls.Want):
            link.send(wire.encode_part(message))
        else:
            link.send_bulk(wire.encode_part(message))

    def report_disk_soon(self) -> None:
        """Report the position of this node's disk to all nodes, after a moment.

        The first sync is reported immediately, so that peers record even a short run.
        """
        if not self._has_synced:
            self._has_synced = True
            self._report_disk()
        elif self._reporting is None:
            loop = asyncio.get_running_loop()
            self._reporting = loop.call_later(DISK_DELAY, self._report_disk)

    def _report_disk(self) -> None:
        self._reporting = None
        for node_id, link in self._links.items():
            if report := self._kind.disk_report(node_id):
                link.send(report)

    def stop(self) -> None:
        """Close all links."""
        waiting = (self._ending_to_linger, self._reporting, self._looking, *self._running.values())
        self._report_disk()
        for each in waiting:
            if each is not None:
                each.cancel()

    def _linger(self, envelope: AnyEnvelope) -> None:
        """Hold back a `ChosenBelow` until another message goes there, or for a moment.

        The newest one replaces all older ones, which saves work. It never goes with an Accept, so
        that it does not delay the vote. Nor does it overtake one: a member that lacks the entry
        would ask for it, and so get it twice.
        """
        if self._ending_to_linger is None:
            loop = asyncio.get_running_loop()
            self._ending_to_linger = loop.call_later(LINGER, self._end_lingering)
        self._lingering[envelope.recipient] = envelope

    def _end_lingering(self) -> None:
        self._ending_to_linger = None
        lingering, self._lingering = self._lingering, {}
        for recipient, envelope in lingering.items():
            if recipient in self._links:
                self._links[recipient].send(in_turn=self._kind.frame(envelope))

    def _heard_of(self, node_id: str, text: str) -> None:
        """Note a reported address of this node. Raises `MisuseError` if it is not an address."""
        address = Address.parse(text)
        if node_id == self._own.node_id:
            (own,) = self._addresses[node_id]
            if address != own:
                log.warning(
                    "the log has another address of %s than its cluster file: %s, not %s. Change "
                    "one of them",
                    node_id,
                    address,
                    own,
                )
            return
        others = [each for each in self._addresses.get(node_id, ()) if each != address]
        self._addresses[node_id] = [address, *others[: MAX_ADDRESSES - 1]]

    def _link(self, node_id: str) -> None:
        """Keep a link to this node. `_addresses` has its possible addresses."""
        if self._is_silent:
            return
        addresses = self._addresses[node_id]
        if node_id not in self._links:
            greeting = self._kind.greeting_to(node_id)
            link = Link(node_id, addresses[0], greeting, self._jitter, self._tls)
            link.first_frame = partial(self._kind.disk_report, node_id)
            link.refused = partial(self._kind.refused, node_id)
            self._links[node_id] = link
            self._running[node_id] = self._tasks.create_task(link.run())
        self._links[node_id].reach_at(addresses)

    def _unlink(self, node_id: str) -> None:
        """Close the link to a node that is not a member."""
        if node_id in self._links:
            self._running.pop(node_id).cancel()
            del self._links[node_id]


class FrameQueue:
    """Frames that wait for a link: urgent ones leave first, then large ones, then bulk.

    Messages may overtake each other, because Paxos is safe in any order. Beyond the limits, the
    oldest frames of the same kind are dropped, because any message may be lost.
    """

    def __init__(
        self, max_frames: int = MAX_QUEUED_FRAMES, max_bytes: int = MAX_QUEUED_BYTES
    ) -> None:
        """Start empty, with limits on the number of small frames and the bytes of larger ones."""
        self._urgent: deque[bytes] = deque(maxlen=max_frames)
        self._large: deque[bytes] = deque()
        self._large_bytes = 0
        self._max_bytes = max_bytes
        self._bulk: deque[bytes] = deque()

    @property
    def is_empty(self) -> bool:
        """Whether no frame waits."""
        return not (self._urgent or self._large or self._bulk)

    def put(self, frame: bytes) -> None:
        """Add a frame. A small one overtakes all larger ones."""
        if len(frame) <= SMALL_BYTES:
            self._urgent.append(frame)
        else:
            self.put_in_turn(frame)

    def put_in_turn(self, frame: bytes) -> None:
        """Add a frame that waits behind the large ones, unless it is already among them."""
        if frame in self._large:
            return  # a repetition, because the first copy still waits here
        self._large.append(frame)
        self._large_bytes += len(frame)
        while self._large_bytes > self._max_bytes:
            self._large_bytes -= len(self._large.popleft())

    def put_bulk(self, frame: bytes) -> bool:
        """Add a frame for when the link is idle; return whether there was room."""
        if len(self._bulk) >= MAX_BULK_FRAMES:
            return False
        self._bulk.append(frame)
        return True

    def take(self) -> bytes:
        """Take the next bytes: all urgent frames and some large ones, or one frame of bulk."""
        taken = [*self._urgent]
        self._urgent.clear()
        room = PIECE_BYTES
        while self._large and (room == PIECE_BYTES or len(self._large[0]) <= room):
            frame = self._large.popleft()
            self._large_bytes -= len(frame)
            room -= len(frame)
            taken.append(frame)
        if not taken and self._bulk:
            return self._bulk.popleft()
        return b"".join(taken)


class Link:
    """The link to one peer."""

    def __init__(
        self,
        peer: str,
        address: Address,
        greeting: bytes,
        jitter: Callable[[], float],
        tls: ssl.SSLContext | None = None,
    ) -> None:
        """Prepare a link; `run` connects it.

        `jitter` draws from 0 to 1, so that retries spread out.
        """
        self._outbox: FrameQueue | None = None
        self._transport: asyncio.WriteTransport | None = None
        self._awake = asyncio.Event()
        self._filled = asyncio.Event()
        self._peer = peer
        self._addresses = deque([address])
        self._greeting = greeting
        self.first_frame: Callable[[], bytes] = bytes
        """Returns the frame that follows the greeting on each connection."""

        self.refused: Callable[[str], object] = str
        """Gets the peer's reason if it hangs up."""

        self._jitter = jitter
        self._tls = tls
        self._problem = "no answer yet"
        self._warn = log_once(log.warning)

    def __str__(self) -> str:
        """Return the peer's address, and why there is no connection."""
        return f"{self._peer} at {self.address}: {self._problem}"

    def send(self, *frames: bytes, in_turn: bytes = b"") -> None:
        """Send frames, if there is a connection. `in_turn` does not overtake larger ones.

        Nothing is kept for a peer that cannot be reached: it would be outdated on arrival, and
        whatever still matters is sent again.
        """
        outbox, transport = self._outbox, self._transport
        if outbox is None or transport is None or transport.is_closing():
            return
        is_idle = not transport.get_write_buffer_size()
        if is_idle and len(frames) == 1 and not in_turn and outbox.is_empty:
            transport.write(frames[0])
            return
        for frame in frames:
            outbox.put(frame)
        if in_turn:
            outbox.put_in_turn(in_turn)
        if is_idle:
            transport.write(outbox.take())  # nothing is ahead of it
        if not outbox.is_empty:
            self._filled.set()

    def send_bulk(self, frame: bytes) -> bool:
        """Send a frame when the link is idle. Return whether there was room for it."""
        if self._outbox is None or not self._outbox.put_bulk(frame):
            return False
        self._filled.set()
        return True

    @property
    def is_connected(self) -> bool:
        """Whether there is a connection at this moment."""
        return self._outbox is not None

    @property
    def address(self) -> Address:
        """The peer's address, connected or not."""
        return self._addresses[0]

    def reach_at(self, addresses: Sequence[Address]) -> None:
        """Try these addresses in turn, once the present connection breaks."""
        current = [self.address] if self.is_connected else []
        self._addresses = deque([*current, *(each for each in addresses if each not in current)])

    def wake(self) -> None:
        """Connect without further delay, because the peer has just been heard."""
        self._awake.set()

    async def run(self) -> None:
        """Connect, send, and reconnect when the connection breaks. Never returns."""
        retry = FIRST_RETRY
        while True:
            try:
                reader, writer = await open_streams(self.address, self._tls)
            except OSError as error:
                self._problem = reason_of(error)
                log.debug("cannot reach %s", self)
                if isinstance(error, ssl.SSLError):
                    self._warn(str(self))
                self._addresses.rotate(-1)
            else:
                self._problem = "it closes the connection, and its log says why"
                began = asyncio.get_running_loop().time()
                await self._use(reader, writer)
                if asyncio.get_running_loop().time() - began > LAST_RETRY:
                    retry = FIRST_RETRY  # a peer that only hangs up is not tried ever faster
            await self._rest(retry * (0.5 + self._jitter() / 2))
            retry = min(2 * retry, LAST_RETRY)

    async def _rest(self, seconds: float) -> None:
        self._awake.clear()
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._awake.wait()

    async def _use(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Send until the connection breaks. The peer sends only why it hangs up."""
        # TCP doubles its pauses for minutes, which is too long once a network works again. Frames
        # should wait here, where they have an order, and not in the system, which takes megabytes.
        set_tcp_options(
            writer.get_extra_info("socket"),
            TCP_USER_TIMEOUT=int(CONNECT_TIMEOUT * 1000),
            TCP_NOTSENT_LOWAT=PIECE_BYTES,
        )
        writer.transport.set_write_buffer_limits(high=0)
        writer.write(self._greeting + self.first_frame())
        outbox = self._outbox = FrameQueue()
        self._transport = writer.transport
        listening = asyncio.create_task(self._listen(reader))
        try:
            while not listening.done():
                await self._filled.wait()
                await writer.drain()
                writer.write(outbox.take())
                if outbox.is_empty:
                    self._filled.clear()
        except OSError as error:
            log.debug("the link to %s broke: %s", self._peer, error)
        finally:
            self._outbox = self._transport = None
            listening.cancel()
            await close(writer)

    async def _listen(self, reader: asyncio.StreamReader) -> None:
        """Return when the connection has ended."""
        try:
            body = await protocol.read_frame(reader, ENVELOPE_OVERHEAD)
            match protocol.decode_reply(body):
                case protocol.Refused(reason):
                    self._problem = f"it refuses us: {reason}"
                    self._warn(str(self))
                    self._addresses.rotate(-1)  # another node may listen there now
                    self.refused(reason)
                case _:
                    self._problem = "it sends what a node does not send"
                    self._warn(str(self))
        except FaultError as fault:
            log.debug("the link to %s ended: %s", self._peer, fault)
        asyncio.get_running_loop().call_soon(self._filled.set)  # so that `_use` notices


async def report_lost(node_id: str, links: Mapping[str, Link]) -> None:
    """Log which nodes have been out of reach for a while, each time once. Never returns."""
    lost, reported = set[str](), set[str]()
    while True:
        await asyncio.sleep(LOST_TIMEOUT)
        before, lost = lost, {peer for peer, link in links.items() if not link.is_connected}
        unreached = before & lost
        if not unreached <= reported:
            hint = ". If they are down, start them. If they have moved, write present members into "
            log.warning(
                "%s does not reach %s%s",
                node_id,
                "; ".join(str(links[peer]) for peer in sorted(unreached)),
                f"{hint}the cluster.toml" if len(unreached) == len(links) else "",
            )
        reported = unreached
