"""`AddressBook`: the address at which a client looks for a node."""

import pytest

from engine.client.test_client import members_are
from paxos._engine.client.address_book import AddressBook

CONFIGURED = {"A": "a", "B": "b", "C": "c"}


@pytest.mark.parametrize(
    ("current", "following"), [("a", "b"), ("b", "c"), ("c", "a"), ("elsewhere", "a")]
)
def test_the_addresses_are_tried_in_turn(current, following):
    assert AddressBook(CONFIGURED).after(current) == following


@pytest.mark.parametrize(
    ("leader", "unreachable", "address"),
    [
        ("B", [], "b"),
        ("B", ["reported"], "b"),
        ("B", ["b"], "reported"),
        ("B", ["b", "reported"], "b"),
        ("A", [], "reported"),
        ("new", [], "reported"),
    ],
)
def test_a_leaders_reported_address_is_the_fallback(leader, unreachable, address):
    book = AddressBook(CONFIGURED)
    book.unreachable.update(dict.fromkeys(unreachable, ""))
    assert book.of_leader(leader, "reported", current="a") == address


def test_a_member_that_only_redirects_does_not_hide_the_address_of_a_removed_node():
    """The leader may have taken over that address, and report one that the client cannot reach."""
    book = AddressBook(CONFIGURED)
    book.update(members_are(B="b", D="internal"), current="b")
    leader = book.of_leader("D", "internal", current="b")
    assert book.after(leader) == "a"


def test_a_member_without_an_address_is_not_preferred():
    book = AddressBook(CONFIGURED)
    book.update(members_are(C="", D="d"), current="a")
    assert [book.after(address) for address in "adbc"] == [*"dbca"]


@pytest.mark.parametrize(("address", "following"), [("b", "cab"), ("c", "bca")])
def test_a_removed_node_is_tried_only_after_every_member_has_failed(address, following):
    book = AddressBook(CONFIGURED)
    book.update(members_are(B="b", C="c"), current=address)
    for expected in following:
        address = book.after(address)
        assert address == expected
