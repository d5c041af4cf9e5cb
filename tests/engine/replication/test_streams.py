"""The sans-I/O streams under `MessageNetwork`, and their wire format."""

from random import Random
from zlib import crc32

import pytest

from paxos._engine.replication.streams import (
    MAX_BEAT,
    MAX_HALF_OPEN,
    MIN_TICK,
    SILENCE_TIMEOUT,
    WINDOW_BYTES,
    WINDOW_PACKETS,
    HalfOpenConnections,
    Stream,
)
from paxos._wire.packets import HEADER_BYTES, Packet, PacketKind, decode_packet, encode_packet
from paxos.codec import MalformedError

VERSION_1 = bytes.fromhex(
    "8281d313 01 03 0000000000000001 0000000000000002 0000000000000003 0000000000000004 746561"
)
OPEN = Packet(PacketKind.OPEN, 1, 0)


def pair(size=128):
    return Stream(1, 2, size), Stream(2, 1, size)


def carry(source, destination):
    packets = source.take_packets()
    for packet in packets:
        destination.receive(packet)
    return packets


def test_the_format_of_version_1_never_changes():
    packet = Packet(PacketKind.DATA, 1, 2, 3, 4, b"tea")
    assert encode_packet(packet) == VERSION_1
    assert decode_packet(VERSION_1) == packet
    names = [PacketKind(number).name for number in range(1, 7)]
    assert names == ["OPEN", "ACCEPT", "DATA", "PROBE", "REPORT", "CLOSE"]


def test_any_truncated_or_changed_packet_is_malformed():
    for index, byte in enumerate(VERSION_1):
        changed = VERSION_1[:index] + bytes([byte ^ 1]) + VERSION_1[index + 1 :]
        for data in changed, VERSION_1[:index]:
            with pytest.raises(MalformedError):
                decode_packet(data)


@pytest.mark.parametrize(("start", "reason"), [(b"\2\3", "version 2"), (b"\1\7", "kind, 7")])
def test_an_unknown_version_or_kind_is_named(start, reason):
    body = start + VERSION_1[6:]
    with pytest.raises(MalformedError, match=reason):
        decode_packet(crc32(body).to_bytes(4) + body)


@pytest.mark.parametrize("seed", range(10))
def test_bytes_arrive_once_and_in_order_despite_loss_reordering_and_replays(seed):
    rng = Random(seed)
    ends = {end.own_id: end for end in pair()}
    written = {1: rng.randbytes(40_000), 2: rng.randbytes(40_000)}
    received_from = {1: b"", 2: b""}
    history = []
    for end in ends.values():
        end.write(written[end.own_id])
    for _ in range(100):
        packets = ends[1].take_packets() + ends[2].take_packets()
        history += packets
        packets += rng.sample(history, 5)
        for packet in rng.sample(packets, len(packets) * 4 // 5):
            ends[packet.destination].receive(packet)
        for end in ends.values():
            received_from[end.peer_id] += end.read()
            end.tick()
    assert received_from == written
    assert max(len(encode_packet(packet)) for packet in history) == 128


def test_only_a_lost_packet_is_sent_again_and_without_waiting_for_a_timer():
    sender, receiver = pair()
    sender.write(bytes(1000))
    lost, *others = sender.take_packets()
    for packet in others:
        receiver.receive(packet)
    (report,) = carry(receiver, sender)
    sender.receive(report)
    assert sender.take_packets() == [lost]


@pytest.mark.parametrize("size", [128, 1 << 20])
def test_a_receiver_that_does_not_read_gets_one_window_and_stays_connected(size):
    sender, receiver = pair(size)
    sender.write(bytes(3 * WINDOW_BYTES))
    payloads = []
    for _ in range(100):
        sender.tick()
        payloads += [packet.payload for packet in carry(sender, receiver) if packet.payload]
        carry(receiver, sender)
    assert len(payloads) <= WINDOW_PACKETS
    assert sum(map(len, payloads)) <= WINDOW_BYTES
    receiver.read()
    carry(receiver, sender)
    assert carry(sender, receiver)[0].payload


@pytest.mark.parametrize("kind", PacketKind)
def test_a_packet_of_another_connection_has_no_effect(kind):
    stream, _ = pair()
    stream.receive(Packet(kind, source=3, destination=1, payload=b"old"))
    assert (stream.read(), stream.take_packets(), stream.is_closed) == (b"", [], False)


@pytest.mark.parametrize(
    "fields", [{"number": 1 << 60}, {"consumed": 1}, {"payload": bytes(WINDOW_BYTES + 1)}]
)
def test_a_peer_that_leaves_the_window_is_disconnected(fields):
    stream, _ = pair()
    stream.receive(Packet(PacketKind.DATA, 2, 1, **fields))
    assert stream.is_closed


class Wire:
    """Carries the packets of two streams at once, in ticks, unless `is_lost` says otherwise."""

    def __init__(self, size=65536, is_lost=lambda _: False):
        self.sender, self.receiver = pair(size)
        self.is_lost = is_lost
        self.kinds = []
        self.received = b""

    def run(self, seconds):
        self._exchange()
        while seconds > MIN_TICK / 2 and not self.sender.is_closed:
            seconds -= self.sender.tick_interval
            self.sender.tick()
            self._exchange()

    def beat(self, times):
        for _ in range(times):
            self.sender.write(b".")
            self.run(0.1)

    def _exchange(self):
        while packets := self.sender.take_packets() + self.receiver.take_packets():
            for packet in packets:
                self.kinds.append(packet.kind)
                if not self.is_lost(packet):
                    (self.sender if packet.destination == 1 else self.receiver).receive(packet)
            self.received += self.receiver.read()


def losing(*kinds):
    """Lose the next packet of each of these kinds."""
    pending = list(kinds)

    def is_lost(packet):
        is_due = packet.kind in pending
        if is_due:
            pending.remove(packet.kind)
        return is_due

    return is_lost


def test_heartbeats_need_about_one_probe_a_second():
    wire = Wire()
    wire.beat(100)
    assert wire.kinds.count(PacketKind.PROBE) <= 13


@pytest.mark.parametrize(
    ("lost", "beats"),
    [(["DATA"], 2), (["DATA", "DATA"], 3), (["DATA", "REPORT"], 11), (["DATA", "PROBE"], 2)],
)
def test_a_lost_heartbeat_is_soon_repaired(lost, beats):
    wire = Wire()
    wire.beat(5)
    wire.is_lost = losing(*[PacketKind[kind] for kind in lost])
    wire.beat(beats)
    assert len(wire.received) == 5 + beats


@pytest.mark.parametrize(
    ("earlier_beats", "seconds"), [(0, 2 * MIN_TICK), (5, MAX_BEAT + MIN_TICK)]
)
def test_a_lost_last_packet_is_soon_repaired(earlier_beats, seconds):
    wire = Wire()
    wire.beat(earlier_beats)
    wire.is_lost = losing(PacketKind.DATA)
    wire.sender.write(b"!")
    wire.run(seconds)
    assert wire.received.endswith(b"!")


def test_after_a_loss_probes_do_not_wait_for_the_next_heartbeat():
    wire = Wire(is_lost=losing(PacketKind.DATA))
    wire.beat(5)
    wire.is_lost = losing(PacketKind.DATA)
    wire.beat(1)
    assert len(wire.received) == 6


@pytest.mark.parametrize(
    ("passed", "stuck", "smaller"),
    [(0, 9000, 1200), (5000, 9000, 5000), (0, 1000, 500), (0, 200, 128)],
)
def test_a_packet_that_is_too_large_closes_the_connection(passed, stuck, smaller):
    wire = Wire(is_lost=lambda packet: len(encode_packet(packet)) >= stuck)
    wire.sender.write(bytes(max(0, passed - HEADER_BYTES)))
    wire.sender.write(bytes(stuck - HEADER_BYTES))
    wire.run(2)
    assert (wire.sender.stall, wire.receiver.is_closed) == ((stuck, smaller), True)


@pytest.mark.parametrize("closer", ["sender", "receiver"])
@pytest.mark.parametrize(
    ("losses", "seconds", "round_trip", "stall"),
    [(99, 0.8, 0.1, (9000, 1200)), (99, 0.1, 0, None), (99, 0.8, 0.5, None), (3, 0.8, 0, None)],
    ids=["stuck", "few retries", "few round trips", "arrived after all"],
)
def test_an_early_close_reports_only_a_stuck_packet(closer, losses, seconds, round_trip, stall):
    wire = Wire(is_lost=losing(*[PacketKind.DATA] * losses))
    wire.sender.round_trip = round_trip
    wire.sender.write(bytes(9000 - HEADER_BYTES))
    wire.run(seconds)
    assert not wire.sender.is_closed
    getattr(wire, closer).close()
    wire.run(0)
    assert (wire.sender.is_closed, wire.sender.stall) == (True, stall)


def test_the_close_of_the_receiver_can_show_that_a_stuck_packet_has_arrived():
    wire = Wire(is_lost=losing(*[PacketKind.DATA] * 3))
    wire.sender.write(bytes(9000))
    wire.run(0.2)
    assert wire.sender.stall is not None
    wire.receiver.close()
    wire.run(0)
    assert wire.sender.stall is None


def test_the_size_is_not_blamed_for_losses_just_before_an_outage():
    lost_kinds = {PacketKind.DATA}
    wire = Wire(is_lost=lambda packet: packet.kind in lost_kinds)
    wire.sender.write(bytes(9000))
    wire.run(0.8)
    assert wire.sender.stall is not None
    lost_kinds.update(PacketKind)
    wire.run(10)
    assert (wire.sender.is_closed, wire.sender.stall) == (True, None)


def test_the_size_is_not_blamed_if_such_a_packet_has_passed():
    wire = Wire()
    wire.sender.write(bytes(9000))
    wire.run(1)
    wire.is_lost = lambda packet: packet.kind is PacketKind.DATA
    wire.sender.write(bytes(9000))
    wire.run(SILENCE_TIMEOUT + 1)
    assert wire.sender.stall == (9000 + HEADER_BYTES, None)


def test_an_offer_is_valid_once_and_only_for_its_recipient():
    offers = HalfOpenConnections()
    offers.offer("A", OPEN, new_id=2, now=0)
    first = Packet(PacketKind.DATA, 1, 2)
    assert [offers.confirm(sender, first, now=1) for sender in "BAA"] == [False, True, False]


@pytest.mark.parametrize(("later_offers", "now"), [(0, SILENCE_TIMEOUT), (MAX_HALF_OPEN, 0)])
def test_an_old_offer_is_forgotten(later_offers, now):
    offers = HalfOpenConnections()
    for new_id in range(2, 3 + later_offers):
        offers.offer("A", OPEN, new_id, now=0)
    assert not offers.confirm("A", Packet(PacketKind.DATA, 1, 2), now)
