"""The peer messages that travel as parts of a snapshot."""

import pytest

from paxos.codec.decision import MAX_NUMBER
from paxos.engine._extensions import OfferKind, PieceKind, kind_of
from paxos.engine.wire_peers import Offer, Piece
from paxos.runtime._peers.reachability import encode_report


@pytest.mark.parametrize("kind", [*OfferKind, *PieceKind])
def test_no_kind_is_taken_for_another(kind):
    assert kind_of(kind.wrap(b"payload")) is kind


@pytest.mark.parametrize("kind", OfferKind)
def test_no_node_would_fetch_what_an_extension_offers(kind):
    assert kind.wrap().chosen_below == 0


@pytest.mark.parametrize("kind", PieceKind)
def test_no_extension_is_a_piece_of_a_possible_snapshot(kind):
    assert kind.wrap().chosen_below in {0, MAX_NUMBER}


@pytest.mark.parametrize("message", [Offer(1, 3, b""), Piece(1, 0, b""), Offer(0, 999, b"")])
def test_snapshots_and_messages_of_later_releases_have_no_kind(message):
    assert kind_of(message) is None


@pytest.mark.parametrize(("has_client", "payload"), [(False, b"\xc4\x00"), (True, b"\xc4\x01\x01")])
def test_the_report_of_an_unreachable_leader_keeps_its_bytes(has_client, payload):
    assert encode_report(has_new_client=has_client) == b"\x01\x94\xa5offer\x00\x0c" + payload
