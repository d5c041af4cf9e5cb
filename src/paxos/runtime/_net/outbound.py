"""Outgoing links to peers: their addresses and connections.

Each node opens one connection to every peer, and reconnects when it breaks or falls silent.

In a replicated log, the links follow the membership. A peer's address has three sources: the
cluster file, the member list in the log, and the peer's own handshake. Any of them may be outdated,
so they are tried in turn, most recent first. A joining node may not be in the cluster file, so
replies go to the address in its handshake.
"""

import asyncio
import logging
import ssl
from collections import deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from random import SystemRandom
from typing import Any, Final

from paxos._engine.events import CatchUpMessage, LinkEvent, ProbeAcknowledged, PromiseInTransit
from paxos._engine.pacing.timeouts import DEFAULT_TIMING, stretched
from paxos._engine.replication.link import ACKNOWLEDGMENT, MAX_WRITE_BYTES, PROBE_TIMEOUT, SendQueue
from paxos._wire.protocol import ProtocolMismatchError, RefusalKind, Refused
from paxos.codec._decision import ENVELOPE_OVERHEAD, MalformedError
from paxos.errors import FaultError, MisuseError
from paxos.log.messages import Decisions
from paxos.messages import Envelope, Identity
from paxos.runtime._config.address import Address
from paxos.runtime._config.network import Network
from paxos.runtime._net.hooks import AnyEnvelope, ServerHooks
from paxos.runtime._process.log_once import log_once
from paxos.runtime._process.resources import shortage_in
from paxos.runtime._sockets import decision_protocol, protocol
from paxos.runtime._sockets import log_protocol as wire
from paxos.runtime._sockets.dial import (
    CONNECT_TIMEOUT,
    abort,
    close,
    open_streams,
    reason_of,
    set_tcp_options,
)
from paxos.timing import NEVER

MAX_NON_MEMBERS = 8
"""The maximum number of links to non-members, such as nodes that are about to join."""

MAX_ADDRESSES = 3
"""Addresses kept per peer: one each from its handshake, the log and the cluster file."""

DISK_DELAY = 0.1
"""Seconds to wait before reporting a sync to peers, so that one report covers many syncs."""

FIRST_RETRY = 0.02
"""The first delay between connection attempts, in seconds. It then doubles."""

LAST_RETRY = 1.0
"""The longest total delay in which a link tries each address of its peer once, in seconds."""

LOST_TIMEOUT = 2.5
"""Seconds between link checks. A link that is down at two checks in a row is logged."""

READ_GRACE = 0.25
"""Seconds to read overdue acknowledgments, because this process itself may have been paused."""

MAX_TIMEOUT_FACTOR = 4
"""Each silent connection doubles the timeout of the next, which may be just very slow."""

JITTER: Final = SystemRandom().random
"""Returns a random number from 0 to 1.

This is not `random.random`: if the application calls `random.seed`, read numbers would repeat after
a restart, and a read could return stale data.
"""

log = logging.getLogger("paxos.runtime")


class Peers:
    """A node's outgoing links to its peers."""

    def __init__(
        self,
        identity: Identity,
        addresses: Mapping[str, Address],
        hooks: ServerHooks[Any, Any, Any],
        tasks: asyncio.TaskGroup,
        jitter: Callable[[], float],
        tls: ssl.SSLContext | None,
        network: Network | None = None,
    ) -> None:
        """Start with the addresses from the cluster file.

        Links run in `tasks`. `jitter` returns a number from 0 to 1 for their retry delays.
        """
        self._own = identity
        self._addresses = {node_id: [address] for node_id, address in addresses.items()}
        """The candidate addresses of each node, most recent first. Never empty."""

        self._hooks = hooks
        self._tasks = tasks
        self._jitter = jitter
        self._tls = tls
        self.network = network
        self.timing = DEFAULT_TIMING
        """Stretches the timeouts. Set it before the first link is created."""

        self._links: dict[str, Link] = {}
        self._running: dict[str, asyncio.Task[None]] = {}
        self._monitor = tasks.create_task(report_lost(identity.node_id, self._links))
        self._report_timer: asyncio.TimerHandle | None = None
        self._members: Mapping[str, str] = {}
        self._connected_to_us: set[str] = set()
        """Nodes that are connected to this one."""

        self._is_disconnected = False
        """Whether `disconnect_all` or `stop` was called, so that no link may be created."""

        self._has_synced = False
        """Whether the first sync has been reported to the peers."""

    @property
    def count(self) -> int:
        """The number of peers that this node has a link to."""
        return len(self._links)

    @property
    def connected(self) -> dict[str, bool]:
        """Whether each link is currently connected, by peer."""
        return {node_id: link.is_connected for node_id, link in self._links.items()}

    @property
    def round_trip(self) -> float:
        """The median round-trip time of the connected peers, in seconds, or 0."""
        queues = [link.queue for link in self._links.values() if link.queue is not None]
        measured = sorted(queue.round_trip for queue in queues)
        return measured[(len(measured) - 1) // 2] if measured else 0.0

    def address_of(self, node_id: str) -> str:
        """Return the best known address of a node, or an empty string."""
        if node_id in self._links:
            return str(self._links[node_id].address)
        if node_id in self._addresses:
            return str(self._addresses[node_id][0])
        return ""

    def set_members(self, members: Mapping[str, str]) -> None:
        """Keep a link to each member. `members` maps node IDs to their addresses in the log.

        A non-member keeps its link as long as it is connected to this node.
        """
        old_members = self._members
        self._members = members
        if members == old_members:
            return
        for node_id, address in members.items():
            if address and old_members.get(node_id) != address:
                self._add_address(node_id, address)
            if node_id != self._own.node_id and node_id in self._addresses:
                self._link(node_id)
        unneeded = self._links.keys() - members.keys() - self._connected_to_us
        for node_id in unneeded:
            self._unlink(node_id)

    def meet(self, node_id: str, address: str = "") -> None:
        """Link back to a peer that has connected, at the address in its handshake.

        Raises `MalformedError` if the address is invalid or too many non-members are connected.
        """
        if node_id not in self._links and node_id not in self._members:
            non_members = self._links.keys() - self._members.keys()
            if len(non_members) >= MAX_NON_MEMBERS:
                raise MalformedError(
                    "too many non-member nodes are connected: add them as members or stop them"
                )
        earlier_addresses = self._addresses.get(node_id)
        try:
            if address:
                self._add_address(node_id, address)
        except MisuseError as error:
            raise MalformedError(str(error)) from error
        if node_id not in self._members and self._addresses.get(node_id) != earlier_addresses:
            # Non-members may share an ID. Only the last to connect is heard, so reply to that one.
            self._unlink(node_id)
        self._connected_to_us.add(node_id)
        self._link(node_id)
        if node_id in self._links:
            self._links[node_id].wake()

    def avoid(self, node_id: str, address: str) -> None:
        """Try the member's other addresses, because its predecessor runs at this one.

        A handshake names only the recipient's ID, so a link cannot tell the two apart by itself.
        """
        link = self._links.get(node_id)
        if link is not None and str(link.address) == address and len(self._addresses[node_id]) > 1:
            link.try_next_address()

    def redial_all(self) -> None:
        """Replace all links now, so that each peer judges a new handshake."""
        for node_id in tuple(self._links):
            self._unlink(node_id)
            self._link(node_id)

    def disconnect_all(self) -> None:
        """Close all links permanently, so that no peer receives anything from this node."""
        self._is_disconnected = True
        for node_id in tuple(self._links):
            self._unlink(node_id)

    def left(self, node_id: str) -> None:
        """Record that a peer has disconnected from this node."""
        self._connected_to_us.discard(node_id)
        if node_id not in self._members:
            self._unlink(node_id)

    def send(self, envelopes: Sequence[AnyEnvelope]) -> None:
        """Send envelopes, in one write to each peer. Those for unconnected nodes are dropped."""
        now = asyncio.get_running_loop().time()
        used: dict[Link, None] = {}
        for envelope in envelopes:
            link = self._links.get(envelope.recipient)
            if link is not None and link.queue is not None:
                link.queue.put(envelope.message, partial(self._hooks.encode, envelope), now)
                used[link] = None
        for link in used:
            link.flush()

    def send_catch_up(self, recipient: str, message: CatchUpMessage) -> None:
        """Send a catch-up message to a lagging peer."""
        link = self._links.get(recipient)
        if link is None or link.queue is None:
            return
        now = asyncio.get_running_loop().time()
        if isinstance(message, Decisions):
            message = link.queue.shortened(message, now)
            encode = partial(self._hooks.encode, Envelope(self._own, recipient, message))
        else:
            encode = partial(wire.part_body, message)
        link.queue.put_catch_up(message, encode, now)
        link.flush()

    def send_control(self, recipient: str, body: bytes) -> None:
        """Send a small message ahead of any entries, if the peer is connected."""
        if recipient in self._links:
            self._links[recipient].send_control(body)

    def send_to_all(self, body: bytes) -> None:
        """Like `send_control`, for every peer."""
        for link in self._links.values():
            link.send_control(body)

    def report_disk_soon(self) -> None:
        """Schedule a rollback detection report to all peers.

        The first sync is reported immediately, so that peers record it even if this node stops
        soon.
        """
        if not self._has_synced:
            self._has_synced = True
            self.report_disk()
        elif self._report_timer is None:
            loop = asyncio.get_running_loop()
            self._report_timer = loop.call_later(DISK_DELAY, self.report_disk)

    def report_disk(self) -> None:
        """Send a rollback detection report to all peers now."""
        if self._report_timer is not None:
            self._report_timer.cancel()
        self._report_timer = None
        for node_id, link in self._links.items():
            if report := self._hooks.disk_report(node_id):
                link.send_control(*report)

    def stop(self) -> None:
        """Close all links permanently. A later one would keep the node from exiting."""
        self._is_disconnected = True
        self.report_disk()
        self._monitor.cancel()
        for task in self._running.values():
            task.cancel()

    def _add_address(self, node_id: str, text: str) -> None:
        """Record a reported address of a node. Raises `MisuseError` if it is invalid."""
        address = Address.parse(text)
        if node_id == self._own.node_id:
            return
        others = [known for known in self._addresses.get(node_id, ()) if known != address]
        self._addresses[node_id] = [address, *others[: MAX_ADDRESSES - 1]]

    def _link(self, node_id: str) -> None:
        """Create or update the link to a node, using its entry in `_addresses`."""
        if self._is_disconnected:
            return
        addresses = self._addresses[node_id]
        if node_id not in self._links:
            handshake = partial(self._hooks.handshake_to, node_id)
            new_queue = self._hooks.new_send_queue
            link = Link(
                node_id, addresses[0], handshake, self._jitter, new_queue, self._tls, self.network
            )
            link.timing = self.timing
            link.report = self._hooks.on_link_event
            link.first_messages = partial(self._hooks.disk_report, node_id)
            link.refused = partial(self._hooks.refused, node_id)
            link.host_failed = self._hooks.host_failed
            self._links[node_id] = link
            self._running[node_id] = self._tasks.create_task(link.run())
        self._links[node_id].reach_at(addresses)

    def _unlink(self, node_id: str) -> None:
        """Close the link to a node that is not a member."""
        if node_id in self._links:
            self._running.pop(node_id).cancel()
            del self._links[node_id]


class Link:
    """The link to one peer. Each of its connections has a `SendQueue`, which decides what is sent.

    Nothing is queued for an unreachable peer. It would be outdated on arrival, and the protocol
    resends whatever still matters.
    """

    def __init__(
        self,
        peer: str,
        address: Address,
        handshake: Callable[[], bytes],
        jitter: Callable[[], float],
        new_queue: Callable[[float], SendQueue],
        tls: ssl.SSLContext | None = None,
        network: Network | None = None,
    ) -> None:
        """Create a link, which `run` connects.

        `jitter` returns a number from 0 to 1, to spread out retries. `new_queue` is called with the
        time at which a connection starts.
        """
        self.queue: SendQueue | None = None
        """The queue of the current connection. Call `flush` after adding to it."""

        self._new_queue = new_queue
        self._loop = asyncio.get_running_loop()
        self._transport: asyncio.WriteTransport | None = None
        self._timer: asyncio.TimerHandle | None = None
        self._awake = asyncio.Event()
        """Set by `wake`, to end the delay before the next connection attempt."""

        self._blocked = asyncio.Event()
        """Set when the queue must wait for the transport's buffer to drain."""

        self._peer = peer
        self._addresses = deque([address])
        """The peer's candidate addresses. The first is in use, or is tried next."""

        self._handshake = handshake
        self.first_messages: Callable[[], Sequence[bytes]] = lambda: ()
        """Returns the messages that follow the handshake on each connection."""

        self.refused: Callable[[RefusalKind], object] = lambda _kind: None
        """Called when the peer refuses the connection."""

        self.report: Callable[[LinkEvent], object] = lambda _event: None
        """Called with what the link has found out about the peer."""

        self.host_failed: Callable[[str], object] = lambda _reason: None
        """Called with the reason when this host lacks the resources to dial."""

        self._timeout_factor = 1
        self._is_silent = False
        """Whether a connection has fallen silent since the last acknowledgment."""

        self.timing = DEFAULT_TIMING
        """Stretches the timeouts."""

        self._jitter = jitter
        self._tls = tls
        self._network = network
        self._problem = "no answer yet"
        self._warn = log_once(log.warning)

    def __str__(self) -> str:
        """Return the peer's address, and why there is no connection."""
        if self._is_silent and self.queue is not None:
            return (
                f"{self._peer} at {self.address}: the connection is open, but nothing answers; "
                "check the peer, and any proxy on the way"
            )
        return f"{self._peer} at {self.address}: {self._problem}"

    def send_control(self, *bodies: bytes) -> None:
        """Send messages that overtake all entries, if connected."""
        if self.queue is not None:
            for body in bodies:
                self.queue.put_control(body)
            self.flush()

    def flush(self) -> None:
        """Write what the queue releases, as long as the transport does not have to buffer it."""
        queue = self.queue
        transport = self._transport
        if queue is None or transport is None:
            return
        while not transport.is_closing():
            if transport.get_write_buffer_size():
                self._blocked.set()
                return
            bodies = queue.take(self._loop.time())
            if bodies:
                transport.write(b"".join(map(protocol.frame, bodies)))
            if not bodies or queue.is_empty:
                break
        # The queue may hold messages back until its deadline, so flush again then.
        if self._timer is None and not transport.is_closing() and queue.deadline < NEVER:
            self._timer = self._loop.call_at(queue.deadline, self._on_timer)

    def _on_timer(self) -> None:
        self._timer = None
        self.flush()

    @property
    def is_connected(self) -> bool:
        """Whether the link is connected. After a silent connection, the peer must answer first."""
        return self.queue is not None and not self._is_silent

    @property
    def address(self) -> Address:
        """The peer's address, connected or not."""
        return self._addresses[0]

    def reach_at(self, addresses: Sequence[Address]) -> None:
        """Try these addresses in turn after the current connection breaks."""
        current = [] if self.queue is None else [self.address]
        others = [address for address in addresses if address not in current]
        self._addresses = deque(current + others)

    def try_next_address(self) -> None:
        """End the current connection, if there is one, and continue with the next address."""
        if self._transport is not None and not self._transport.is_closing():
            self._addresses.rotate(-1)
            abort(self._transport)

    def wake(self) -> None:
        """Skip all retry delays, because the peer has just become able to reply."""
        if self.queue is not None:
            self.queue.allow_repeats()
        self._timeout_factor = 1
        self._awake.set()

    async def run(self) -> None:
        """Connect, send, and reconnect when the connection breaks. Never returns."""
        delay = FIRST_RETRY
        while True:
            try:
                reader, writer = await open_streams(
                    self.address, self._tls, self._network, self.timing
                )
            except OSError as error:
                self._problem = reason_of(error)
                log.debug("cannot reach %s", self)
                if isinstance(error, ssl.SSLError):
                    self._warn(str(self))
                if shortage := shortage_in(error):
                    self.host_failed(f"it cannot connect to {self._peer}: {shortage}")
                self._addresses.rotate(-1)  # try the next address
            else:
                # The default explanation once this connection ends. `_listen` may know better.
                self._problem = "the peer closed the connection; check its log for the reason"
                started = self._loop.time()
                used = self.address
                await self._use(reader, writer)
                if self._loop.time() - started > LAST_RETRY:
                    delay = FIRST_RETRY  # only a lasting connection resets the backoff
                elif self.address == used:  # a node that is in no cluster yet may listen there
                    self._addresses.rotate(-1)
            jitter_factor = 0.5 + self._jitter() / 2
            await self._back_off(delay * jitter_factor)
            # The delays of one pass over all addresses add up to at most `LAST_RETRY` seconds.
            max_delay = LAST_RETRY / len(self._addresses)
            delay = min(2 * delay, max_delay)

    async def _back_off(self, seconds: float) -> None:
        self._awake.clear()
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._awake.wait()

    async def _use(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        """Send until the connection breaks. The peer only acknowledges probes, or refuses us."""
        # TCP backs off for minutes, which is too slow once the network recovers. Frames should also
        # queue here, where they are prioritized, rather than in megabytes of kernel buffer.
        set_tcp_options(
            writer.get_extra_info("socket"),
            TCP_USER_TIMEOUT=int(stretched(CONNECT_TIMEOUT, self.timing) * 1000),
            TCP_NOTSENT_LOWAT=MAX_WRITE_BYTES,
        )
        # This makes `drain` wait until the transport's buffer is completely empty.
        writer.transport.set_write_buffer_limits(high=0)
        first_frames = [protocol.frame(body) for body in self.first_messages()]
        writer.write(b"".join([self._handshake(), *first_frames]))
        queue = self._new_queue(self._loop.time())
        self.queue = queue
        self._transport = writer.transport
        reading = asyncio.create_task(self._listen(reader, queue))
        watching = asyncio.create_task(self._end_if_silent(queue))
        try:
            # Senders call `flush` themselves. This loop resumes writing after a full buffer.
            while not reading.done():
                self._blocked.clear()
                self.flush()
                await self._blocked.wait()
                await writer.drain()
        except OSError as error:
            log.debug("the link to %s broke: %s", self._peer, error)
        finally:
            self.queue = None
            self._transport = None
            if self._timer is not None:
                self._timer.cancel()
                self._timer = None
            reading.cancel()
            watching.cancel()
            await close(writer)

    async def _end_if_silent(self, queue: SendQueue) -> None:
        """End the connection once a probe has stayed unanswered for too long."""
        while (seconds := self._time_left(queue)) > 0:
            await asyncio.sleep(min(seconds + READ_GRACE, PROBE_TIMEOUT))
            if self._time_left(queue) <= 0:
                await asyncio.sleep(READ_GRACE)
        self._is_silent = True
        self._timeout_factor = min(2 * self._timeout_factor, MAX_TIMEOUT_FACTOR)
        log.info("reconnecting to %s", self)
        self.try_next_address()

    def _time_left(self, queue: SendQueue) -> float:
        return queue.dead_at(self._timeout_factor) - self._loop.time()

    async def _listen(self, reader: asyncio.StreamReader, queue: SendQueue) -> None:
        """Handle acknowledgments, until the peer closes or refuses the connection."""
        try:
            while True:
                body = await protocol.read_frame(reader, ENVELOPE_OVERHEAD)
                if body != ACKNOWLEDGMENT:
                    break
                sent_at = queue.acknowledged(self._loop.time())
                self._is_silent = False
                self._timeout_factor = 1
                if queue.is_sending_promise:
                    self.report(PromiseInTransit())
                self.flush()
                self.report(ProbeAcknowledged(self._peer, sent_at))
            match decision_protocol.decode_reply(body):
                case Refused(reason, kind):
                    self._problem = f"the peer rejected this node: {reason}"
                    self._warn(str(self))
                    self._addresses.rotate(-1)  # another node may listen there now
                    self.refused(kind)
                case _:
                    self._problem = "the peer sent an unexpected reply"
                    self._warn(str(self))
        except ProtocolMismatchError as fault:
            self._problem = str(fault)
            self._warn(str(self))
        except FaultError as fault:
            log.debug("the link to %s ended: %s", self._peer, fault)
        self._loop.call_soon(self._blocked.set)  # so that `_use` notices


async def report_lost(node_id: str, links: Mapping[str, Link]) -> None:
    """Log once when peers have been unreachable for a while. Never returns."""
    down_at_last_check: set[str] = set()
    reported: set[str] = set()
    while True:
        timeouts = [stretched(LOST_TIMEOUT, link.timing) for link in links.values()]
        await asyncio.sleep(max(timeouts, default=LOST_TIMEOUT))
        down_now = {peer for peer, link in links.items() if not link.is_connected}
        unreachable = down_at_last_check & down_now
        if unreachable - reported:
            problems = "; ".join(str(links[peer]) for peer in sorted(unreachable))
            hint = ""
            if len(unreachable) == len(links):
                hint = (
                    ". If they are down, start them. If they have moved, update the members in "
                    "cluster.toml"
                )
            log.warning("%s cannot reach %s%s", node_id, problems, hint)
        down_at_last_check = down_now
        reported = unreachable
