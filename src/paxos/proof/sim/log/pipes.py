"""The network of a run with limited bandwidth, where nodes are connected as if by TCP.

Each connection runs the real `SendQueue` and `Reassembler`, over a reliable FIFO pipe with a rate
and a kernel buffer. Nothing is reordered or duplicated. A lost packet delays everything behind it.
A cut link, a crash or a hang-up breaks the connection, and loses all that is in flight.
"""

from collections import deque
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from msgspec import msgpack

from paxos._engine.replication.link import ENVELOPE, PART, Reassembler, SendQueue
from paxos._wire.peers import Part
from paxos.codec._log import encode_unchecked
from paxos.codec._log_limits import MAX_MESSAGE_BYTES
from paxos.heartbeat import NEVER
from paxos.proof.scenario.commands import Link
from paxos.proof.scenario.trace import AnyEnvelope, Commanded
from paxos.proof.sim.log.commands import Acknowledge, HangUp, MovePromise
from paxos.proof.sim.log.nodes import REPORT, Refusal
from paxos.proof.sim.log.plan import Hardware
from paxos.proof.sim.run import Run

FRAME_OVERHEAD = 4
"""The bytes that precede each body on the wire."""


@dataclass(slots=True)
class Pipe:
    """One direction between two nodes. It transmits bytes in order, at a fixed rate."""

    hardware: Hardware
    idle_at: float = 0.0
    """When the last byte that was written will have been transmitted."""

    last_arrival: float = 0.0

    @property
    def writable_at(self) -> float:
        """When the kernel buffer has room for everything that was written."""
        return round(self.idle_at - self.hardware.buffer / self.hardware.link_rate, 6)

    def write(self, body: bytes, latency: float, now: float) -> float:
        """Transmit a frame behind all earlier ones, and return when it arrives."""
        seconds = (FRAME_OVERHEAD + len(body)) / self.hardware.link_rate
        self.idle_at = max(self.idle_at, now) + seconds
        self.last_arrival = max(self.last_arrival, round(self.idle_at + latency, 6))
        return self.last_arrival


@dataclass(slots=True, eq=False)
class Connection:
    """A connection from one process to another. Only acknowledgments travel the other way."""

    link: Link
    processes: tuple[int, int]
    """The `Schedule.starts` of both nodes. If either changes, the connection is gone."""

    queue: SendQueue
    pipe: Pipe
    reassembler: Reassembler = field(default_factory=lambda: Reassembler(MAX_MESSAGE_BYTES + 1))
    in_flight: deque[bytes] = field(default_factory=deque[bytes])
    envelopes: dict[bytes, AnyEnvelope] = field(default_factory=dict[bytes, AnyEnvelope])
    """The message that each body encodes, because a scenario delivers messages, not bytes."""

    flush_at: float = NEVER
    is_accepted: bool = False

    def encode(self, envelope: AnyEnvelope) -> bytes:
        """Return the body of a message's frame."""
        message: Any = envelope.message
        if isinstance(message, Part | Refusal):
            body = PART + msgpack.encode(message)
        else:
            body = ENVELOPE + encode_unchecked(envelope)
        self.envelopes[body] = envelope
        return body


class Pipes:
    """The connections between the nodes of one run."""

    def __init__(self, run: Run, hardware: Hardware) -> None:
        self._run = run
        self._time = run.time
        self._hardware = hardware
        self._connections: dict[Link, Connection] = {}

    def send(self, envelope: AnyEnvelope) -> None:
        """Queue a message, or drop it if its recipient cannot be reached."""
        connection = self._connect((envelope.sender.node_id, envelope.recipient))
        if connection is None:
            return
        server = self._run.stage.servers[envelope.sender.node_id]
        encode = partial(connection.encode, envelope)
        if envelope.message is REPORT:
            connection.queue.put_control(encode())
        elif envelope is server.last_catch_up:
            connection.queue.put_catch_up(envelope.message, encode, server.now())
        else:
            connection.queue.put(envelope.message, encode, server.now())
        self._flush_at(connection, self._time.now)

    def on_commanded(self, commanded: Commanded) -> None:
        if isinstance(commanded.command, HangUp):
            self._connections.pop(commanded.command.link, None)

    # Connections.

    def _connect(self, link: Link) -> Connection | None:
        """Return the open connection of a link, or else try to open one."""
        connection = self._connections.get(link)
        if connection is not None and self._is_open(connection):
            return connection
        sender, recipient = link
        if self._run.process(recipient) is None or not self._time.network.is_intact(link):
            return None
        queue = SendQueue(self._run.plan.cluster.timing, self._clock_of(sender))
        connection = Connection(link, self._processes_of(link), queue, Pipe(self._hardware))
        self._connections[link] = connection
        return connection

    def _is_open(self, connection: Connection) -> bool:
        is_current = self._connections.get(connection.link) is connection
        return is_current and connection.processes == self._processes_of(connection.link)

    def _processes_of(self, link: Link) -> tuple[int, int]:
        sender, recipient = link
        return self._time.schedules[sender].starts, self._time.schedules[recipient].starts

    def _clock_of(self, node_id: str) -> float:
        return self._run.stage.servers[node_id].clock.reading(self._time.now)

    # The sender.

    def _flush_at(self, connection: Connection, at: float) -> None:
        if at < connection.flush_at:
            connection.flush_at = at
            self._time.put(at, self._flush, connection)

    def _flush(self, connection: Connection) -> None:
        """Write what the queue releases, as long as the kernel accepts it."""
        time = self._time
        sender, _ = connection.link
        if time.now < connection.flush_at or not self._is_open(connection):
            return
        if time.waits(sender, self._flush, connection):
            return  # the sender is paused, and flushes when it resumes
        connection.flush_at = NEVER
        while connection.pipe.writable_at <= time.now:
            frames = connection.queue.take(self._clock_of(sender))
            if not frames:  # the queue releases nothing more for now
                self._flush_at_deadline(connection)
                return
            latency = time.network.stream_latency(connection.link)
            for frame in frames:
                connection.in_flight.append(frame)
                arrival = connection.pipe.write(frame, latency, time.now)
                time.put(arrival, self._receive, connection)
        # The kernel's buffer is full, so continue when it has room.
        self._flush_at(connection, connection.pipe.writable_at)

    def _flush_at_deadline(self, connection: Connection) -> None:
        if connection.queue.deadline < NEVER:
            clock = self._run.stage.servers[connection.link[0]].clock
            at = clock.instant_of(connection.queue.deadline, self._time.now)
            self._flush_at(connection, round(at + 1e-6, 6))  # never before the deadline

    def _acknowledged(self, connection: Connection) -> None:
        sender, recipient = connection.link
        if not self._arrives(connection, (recipient, sender), self._acknowledged):
            return
        sent_at = connection.queue.acknowledged(self._clock_of(sender))
        self._flush_at(connection, self._time.now)
        if connection.queue.is_sending_promise:
            self._run.do(sender, MovePromise(sender))
        if self._is_open(connection) and self._run.process(sender) is not None:
            self._run.do(sender, Acknowledge((recipient, sender), sent_at))

    # The receiver.

    def _arrives(self, connection: Connection, way: Link, action: Any) -> bool:
        """Return whether a frame is read now. If its reader is paused, `action` runs later."""
        _, reader = way
        if not self._is_open(connection) or self._time.waits(reader, action, connection):
            return False
        if self._run.process(reader) is None or not self._time.network.is_intact(way):
            del self._connections[connection.link]
            return False
        return True

    def _receive(self, connection: Connection) -> None:
        """Read the oldest frame in flight."""
        if not self._arrives(connection, connection.link, self._receive):
            return  # the connection is broken, or the recipient is paused and reads later
        sender, recipient = connection.link
        reverse = self._connections.get((recipient, sender))
        if not connection.is_accepted and reverse is not None:
            # The sender has a new connection, so its earlier replies may have been lost.
            reverse.queue.allow_repeats()
        connection.is_accepted = True  # the recipient has read a frame from it
        reassembler = connection.reassembler
        for body in reassembler.messages([connection.in_flight.popleft()]):
            self._run.deliver(connection.envelopes[body])
        # Tell the recipient that a promise, which spans several frames, is still arriving.
        if reassembler.is_receiving_promise and self._run.process(recipient) is not None:
            self._run.do(recipient, MovePromise(recipient))
        for body in reassembler.take_acknowledgments():
            # An acknowledgment shares the bandwidth of the reverse connection, if there is one.
            pipe = Pipe(self._hardware) if reverse is None else reverse.pipe
            latency = self._time.network.stream_latency((recipient, sender))
            arrival = pipe.write(body, latency, self._time.now)
            self._time.put(arrival, self._acknowledged, connection)
