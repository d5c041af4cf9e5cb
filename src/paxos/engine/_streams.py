"""Ordered byte streams on a network that may lose, repeat and reorder messages. No I/O.

Each side contributes a random half of a connection's ID, and accepts only packets that name both.
So no packet of an earlier connection or process has an effect, and handshakes are always fresh.

Data is resent only if the receiver reports it missing. A timeout sends just a small probe. So a
slow or dead receiver gets at most one window of data, and nobody has to estimate round trips. The
window is fixed: the layers above adapt to the speed of the network.
"""

from collections import OrderedDict
from typing import Final

from paxos.engine._packets import HEADER_BYTES, MAX_PACKET_BYTES, Packet, PacketKind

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

MAX_HALF_OPEN: Final = 4096

NO_ID: Final = 0
"""Stands for the other side's half of the ID until it is known."""


class Stream:
    """One end of a connection. After each input, send what `take_packets` returns."""

    def __init__(self, own_id: int, peer_id: int, max_packet_bytes: int) -> None:
        """With `NO_ID` as `peer_id`, this end opens the connection."""
        self.own_id = own_id
        self.peer_id = peer_id
        self.is_closed = False
        self.tick_interval = MIN_TICK
        """Seconds until `tick` is due. When it shrinks, restart the timer."""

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
        is_overdue = self._acknowledged < self._sent_at_last_tick
        if self._silence >= SILENCE_TIMEOUT:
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
            self.tick_interval = MIN_TICK

    def _resend(self, report: Packet) -> None:
        for offset in report.payload[:WINDOW_PACKETS]:
            number = report.consumed + offset
            if number in self._in_flight and number not in self._resent:
                self._resent.add(number)
                self._emit(PacketKind.DATA, number, self._in_flight[number])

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
        self._deadlines = OrderedDict[tuple[str, int, int], float]()

    def offer(self, sender: str, request: Packet, new_id: int, now: float) -> Packet:
        """Return the answer to an `OPEN`. `new_id` must be random."""
        if len(self._deadlines) >= MAX_HALF_OPEN:
            self._deadlines.popitem(last=False)
        self._deadlines[sender, request.source, new_id] = now + SILENCE_TIMEOUT
        return Packet(PacketKind.ACCEPT, new_id, request.source)

    def confirm(self, sender: str, packet: Packet, now: float) -> bool:
        """Return whether this packet accepts a recent offer. Each offer is valid only once."""
        deadline = self._deadlines.pop((sender, packet.source, packet.destination), now)
        return now < deadline
