"""Waiting until some keys of a dict change."""

from itertools import product

import pytest

from paxos import MisuseError


def test_exactly_the_keys_that_differ_are_returned(paxos_cluster):
    stock = paxos_cluster.dict[str, int]("stock")
    stock.set("bolt", 1)
    stock.set("other", 1)
    actual = {"bolt": 1, "nut": None}
    for values in product([None, 1, 2], repeat=2):
        seen = dict(zip(actual, values, strict=True))
        if seen != actual:
            assert stock.wait_for_change(seen) == dict(actual.items() - seen.items())


def test_only_a_change_of_a_given_key_ends_the_wait(paxos_cluster):
    stock = paxos_cluster.dict[str, int]("stock")
    stock.set("other", 1, ttl=1)
    stock.set("bolt", 1, ttl=4)
    with pytest.raises(TimeoutError):
        stock.wait_for_change({"bolt": 1}, timeout=2)
    assert stock.wait_for_change({"bolt": 1}) == {"bolt": None}


def test_more_keys_than_one_request_holds_are_refused(paxos_cluster):
    with pytest.raises(MisuseError, match="use `watch`"):
        paxos_cluster.dict[int, int]("stock").wait_for_change(dict.fromkeys(range(1001)))


def test_a_new_value_that_does_not_fit_beside_the_others_is_returned(paxos_cluster):
    files = paxos_cluster.dict[str, bytes]("files")
    large = bytes(190_000)
    for name in "abc":
        files.set(name, large)
    assert files.wait_for_change({"a": large, "b": large, "c": None}) == {"c": large}
