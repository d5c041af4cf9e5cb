"""The peer messages that travel as parts of a snapshot."""

import pytest

from paxos.codec.decision import MAX_NUMBER
from paxos.engine._extensions import OfferKind, PieceKind, kind_of
from paxos.engine.rpc import Offer, Piece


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
