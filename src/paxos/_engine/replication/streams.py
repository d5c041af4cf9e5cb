"""Ordered byte streams on a network that may lose, repeat and reorder messages. No I/O.

Each side contributes a random half of a connection's ID, and accepts only packets that name both.
So no packet of an earlier connection or process has an effect, and handshakes are always fresh.

Data is resent only if the receiver reports it missing. A timeout sends just a small probe. So a
slow or dead receiver gets at most one window of data, and nobody has to estimate round trips. The
window is fixed: the layers above adapt to the speed of the network.

Any packet reveals a gap before it. So while heartbeats flow and none is lost, each takes the place
of a probe for the one before.
"""

from collections import OrderedDict
from typing import Final, NamedTuple

from paxos._engine.pacing.timeouts import for_round_trip
from paxos._wire.packets import HEADER_BYTES, MAX_PACKET_BYTES, Packet, PacketKind
from paxos.timing import NEVER

WINDOW_PACKETS: Final = 256
WINDOW_BYTES: Final = 512 << 10
"""The limits on what has been sent but not read. An offset into the window fits in one byte."""

REPORTS_PER_WINDOW: Final = 4

MIN_TICK: Final = 0.025
MAX_TICK: Final = 0.5
"""The range of seconds between ticks. The interval doubles while nothing is acknowledged."""

KEEPALIVE_INTERVAL: Final = 1.0
"""Seconds of silence after which an idle connection is probed."""

SILENCE_TIMEOUT: Final = 5.0
"""Seconds of silence after which a connection is lost."""

MAX_BEAT: Final = 0.15
"""If writes are less than this many seconds apart, as heartbeats are, another is expected."""

LOSS_MEMORY: Final = 30.0
"""Seconds after a loss in which probes do not wait for the next write."""

STALL_TIMEOUT: Final = 1.0
MIN_STALLED_RESENDS: Final = 4
"""After this many seconds and retransmissions, the largest packet yet counts as too large."""

SUSPECT_ROUND_TRIPS: Final = 2
MIN_SUSPECT_RESENDS: Final = 2
"""The lower thresholds for reporting a stall if the connection ends for another reason. A client
that gets no reply may close every connection before `STALL_TIMEOUT`.
"""

MIN_PACKET_BYTES: Final = 128
SAFE_PACKET_BYTES: Final = 1200
"""A size that nearly every network carries, as in QUIC (RFC 9000, section 14)."""

MAX_HALF_OPEN: Final = 4096

NO_ID: Final = 0
"""Stands for the other side's half of the ID until it is known."""


class Stall(NamedTuple):
    """Why a connection is stuck, although its peer answers: the next packet does not arrive."""

    packet_bytes: int
    smaller_bytes: int | None
    """The size to try next, or None if the size is not the cause."""


class Stream:
    """One end of a connection. After each input, send what `take_packets` returns."""

    def __init__(
        self,
        own_id: int,
        peer_id: int,
        max_packet_bytes: int,
        silence_timeout: float = SILENCE_TIMEOUT,
    ) -> None:
        """With `NO_ID` as `peer_id`, this end opens the connection."""
        self.own_id = own_id
        self.peer_id = peer_id
        self.is_closed = False
        self.tick_interval = MIN_TICK
        """Seconds until `tick` is due. When it shrinks, restart the timer."""

        self.round_trip = 0.0
        """The seconds that the handshake took. The driver sets it."""

        self.stall: Stall | None = None
        """Set while the oldest packet seems stuck. The driver reads it when the connection ends."""

        self._silence_timeout = silence_timeout
        self._payload_bytes = min(max_packet_bytes, MAX_PACKET_BYTES) - HEADER_BYTES
        self._outbox: list[Packet] = []
        self._silence = 0.0
        """Seconds without a packet. Only ticks add to it, so a local pause causes no timeout."""

        # Sending.
        self._unsent = bytearray()
        self._in_flight: dict[int, bytes] = {}
        self._in_flight_bytes = 0
        self._sent = 0
        self._sent_at_last_tick = 0
        self._acknowledged = 0
        self._resent: set[int] = set()
        """The packets that were retransmitted since the last tick. A report may arrive twice."""

        self._oldest_age = 0.0
        self._oldest_resends = 0
        """Seconds spent waiting for the oldest packet in flight, and its retransmission count."""

        self._largest_acknowledged = MIN_PACKET_BYTES
        self._since_write = MAX_BEAT
        self._since_loss = LOSS_MEMORY
        self._is_beating = False
        """Whether the last two writes were less than `MAX_BEAT` apart."""

        # Receiving.
        self._unread: dict[int, bytes] = {}
        self._unread_bytes = 0
        self._consumed = 0
        self._announced = 0
        """How many packets the peer is known to have sent."""

        self._unreported_packets = 0
        self._unreported_bytes = 0

        if peer_id == NO_ID:
            self._emit(PacketKind.OPEN, self._sent)

    @property
    def unsent_bytes(self) -> int:
        """How many written bytes wait for room in the window."""
        return len(self._unsent)

    def take_packets(self) -> list[Packet]:
        """Return the packets to send, and forget them."""
        packets = self._outbox
        self._outbox = []
        return packets

    def write(self, data: bytes | bytearray | memoryview) -> None:
        """Append to the stream, which must have been accepted."""
        if self._since_write:  # the writes between two ticks count as one
            self._is_beating = self._since_write < MAX_BEAT
        self._since_write = 0.0
        self._unsent += data
        self._fill_window()

    def read(self) -> bytes:
        """Return the bytes that have arrived in order. Only reading lets the peer send more."""
        payloads: list[bytes] = []
        while self._consumed in self._unread:
            payloads.append(self._unread.pop(self._consumed))
            self._consumed += 1
        data = b"".join(payloads)
        self._unread_bytes -= len(data)
        self._unreported_bytes += len(data)
        self._unreported_packets += len(payloads)
        if (
            self._unreported_packets * REPORTS_PER_WINDOW >= WINDOW_PACKETS
            or self._unreported_bytes * REPORTS_PER_WINDOW >= WINDOW_BYTES
        ):
            self._emit(PacketKind.REPORT, self._sent)
        return data

    def close(self) -> None:
        """End the connection. As after a TCP reset, its last bytes may never arrive."""
        if self.peer_id != NO_ID:
            self._emit(PacketKind.CLOSE, self._sent)
        self.is_closed = True

    def receive(self, packet: Packet) -> None:
        """Handle a packet whose destination is `own_id`."""
        if self.peer_id == NO_ID and packet.kind is PacketKind.ACCEPT:
            self.peer_id = packet.source
        if self.is_closed or packet.source != self.peer_id:
            return
        if packet.kind is PacketKind.CLOSE:
            if packet.consumed > self._acknowledged:  # the oldest packet has arrived after all
                self.stall = None
            self.is_closed = True
            return
        if packet.consumed > self._sent or packet.number > self._consumed + WINDOW_PACKETS:
            self.close()  # the peer does not follow the protocol
            return
        self._silence = 0.0
        self._acknowledge(packet.consumed)
        self._report_gaps(packet)
        if packet.kind is PacketKind.DATA:
            self._store(packet)
        elif packet.kind is PacketKind.REPORT:
            self._resend(packet)
        self._fill_window()

    def tick(self) -> None:
        """Probe a peer that owes an answer, and give up on one that stays silent."""
        self._silence += self.tick_interval
        self._since_write += self.tick_interval
        self._since_loss += self.tick_interval
        if self._in_flight:
            self._oldest_age += self.tick_interval
        is_unanswered = self._acknowledged < self._sent_at_last_tick
        is_overdue = is_unanswered and not self._may_wait_for_write()
        if self._silence >= self._silence_timeout:
            self.stall = None  # small packets do not arrive either
            self.close()
        elif self.peer_id == NO_ID:
            self._emit(PacketKind.OPEN, self._sent)
        elif is_overdue or self._silence >= KEEPALIVE_INTERVAL:
            self._emit(PacketKind.PROBE, self._sent)
        if is_overdue or not self._in_flight:
            self.tick_interval = min(2 * self.tick_interval, MAX_TICK)
        self._sent_at_last_tick = self._sent
        self._resent.clear()

    def _emit(self, kind: PacketKind, number: int, payload: bytes = b"") -> None:
        if self.is_closed:
            return
        packet = Packet(kind, self.own_id, self.peer_id, number, self._consumed, payload)
        self._outbox.append(packet)
        self._unreported_packets = 0
        self._unreported_bytes = 0

    # Sending.

    def _may_wait_for_write(self) -> bool:
        """Whether the next write will probably come soon enough to serve as a probe."""
        is_expected = self._is_beating and self._since_write < MAX_BEAT
        is_reliable = self._since_loss >= LOSS_MEMORY
        # The report of a gap may be lost too, and only a probe repeats it.
        return is_expected and is_reliable and self._oldest_age < KEEPALIVE_INTERVAL

    def _fill_window(self) -> None:
        while self._unsent and len(self._in_flight) < WINDOW_PACKETS:
            size = min(len(self._unsent), self._payload_bytes)
            if self._in_flight_bytes + size > WINDOW_BYTES:
                return
            if not self._in_flight:
                self.tick_interval = MIN_TICK
            payload = bytes(self._unsent[:size])
            del self._unsent[:size]
            self._in_flight[self._sent] = payload
            self._in_flight_bytes += size
            self._emit(PacketKind.DATA, self._sent, payload)
            self._sent += 1

    def _acknowledge(self, consumed: int) -> None:
        while self._acknowledged < consumed:
            payload = self._in_flight.pop(self._acknowledged)
            self._in_flight_bytes -= len(payload)
            self._acknowledged += 1
            self._oldest_age = 0.0
            self._oldest_resends = 0
            self.stall = None
            size = HEADER_BYTES + len(payload)
            self._largest_acknowledged = max(self._largest_acknowledged, size)
            self.tick_interval = MIN_TICK

    def _resend(self, report: Packet) -> None:
        for offset in report.payload[:WINDOW_PACKETS]:
            number = report.consumed + offset
            if number in self._in_flight and number not in self._resent:
                self._resent.add(number)
                self._since_loss = 0.0
                if number == self._acknowledged:
                    self._check_for_stall()
                self._emit(PacketKind.DATA, number, self._in_flight[number])

    def _check_for_stall(self) -> None:
        """Record a stall if the oldest packet keeps getting lost, and close if that persists.

        The packet cannot be split instead, because a copy of it may still arrive.
        """
        self._oldest_resends += 1
        size = HEADER_BYTES + len(self._in_flight[self._acknowledged])
        may_be_too_large = size > self._largest_acknowledged
        is_late = self._oldest_age >= SUSPECT_ROUND_TRIPS * self.round_trip
        if not is_late or self._oldest_resends <= MIN_SUSPECT_RESENDS:
            return
        smaller = max(self._largest_acknowledged, min(size // 2, SAFE_PACKET_BYTES))
        self.stall = Stall(size, smaller if may_be_too_large else None)
        timeout = STALL_TIMEOUT if may_be_too_large else self._silence_timeout
        is_overdue = self._oldest_age >= for_round_trip(timeout, self.round_trip)
        if is_overdue and self._oldest_resends > MIN_STALLED_RESENDS:
            self.close()

    # Receiving.

    def _report_gaps(self, packet: Packet) -> None:
        """Report a gap when it first shows, and all gaps in reply to a probe."""
        if packet.kind is PacketKind.PROBE:
            first = self._consumed
        elif packet.number > self._announced:
            first = self._announced
        else:
            return
        self._announced = max(self._announced, packet.number)
        missing = [number for number in range(first, packet.number) if number not in self._unread]
        offsets = bytes(number - self._consumed for number in missing)
        self._emit(PacketKind.REPORT, self._sent, offsets[: self._payload_bytes])

    def _store(self, packet: Packet) -> None:
        if packet.number < self._consumed or packet.number in self._unread:
            return
        if self._unread_bytes + len(packet.payload) > WINDOW_BYTES:
            self.close()  # the peer ignores the window
            return
        self._unread[packet.number] = packet.payload
        self._unread_bytes += len(packet.payload)
        self._announced = max(self._announced, packet.number + 1)


class HalfOpenConnections:
    """The connections that a node has offered. An `OPEN` may be a replay, so it proves nothing."""

    def __init__(self) -> None:
        self._offered_at = OrderedDict[tuple[str, int, int], float]()

    def offer(self, sender: str, request: Packet, new_id: int, now: float) -> Packet:
        """Return the answer to an `OPEN`. `new_id` must be random."""
        if len(self._offered_at) >= MAX_HALF_OPEN:
            self._offered_at.popitem(last=False)
        self._offered_at[sender, request.source, new_id] = now
        return Packet(PacketKind.ACCEPT, new_id, request.source)

    def age(self, sender: str, packet: Packet, now: float) -> float:
        """Return the seconds since the offer that this packet accepts, or infinity."""
        return now - self._offered_at.get((sender, packet.source, packet.destination), -NEVER)

    def confirm(
        self, sender: str, packet: Packet, now: float, timeout: float = SILENCE_TIMEOUT
    ) -> bool:
        """Return whether this packet accepts a recent offer. Each offer is valid only once."""
        offered_at = self._offered_at.pop((sender, packet.source, packet.destination), -NEVER)
        return now < offered_at + timeout
