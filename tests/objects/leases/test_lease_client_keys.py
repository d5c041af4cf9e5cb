"""A holder keeps its ephemeral keys across leases."""

from __future__ import annotations

import random

import pytest

from paxos.objects._leases.ephemeral_keys import KeyWrite
from paxos.objects._leases.lease_client import LeaseClient
from paxos.objects._machine.machine import Objects


def holder_of_a_key() -> LeaseClient:
    holder = LeaseClient(1.0, random.Random(0))
    holder.keys.write(KeyWrite("up", "dict", b"a", b"1"))
    return holder


def test_an_ephemeral_key_is_set_again_under_the_next_lease() -> None:
    holder, sent = holder_of_a_key(), []
    for now in (0.0, 0.1, 5.0, 5.1):  # the first lease ends in the long gap
        for order in holder.orders(now):
            sent.append(order.call.name)
            order.answered(True, now)
    assert sent == ["open_lease", "put_under", "open_lease", "put_again"]


def answer_all(holder: LeaseClient, now: float) -> list[str]:
    orders = holder.orders(now)
    for order in orders:
        order.answered(True, now)
    return [order.call.name for order in orders]


def test_a_write_in_flight_cannot_be_withdrawn() -> None:
    holder = holder_of_a_key()
    sent, unsent = KeyWrite("up", "dict", b"b", b"1"), KeyWrite("up", "dict", b"b", b"2")
    holder.keys.write(sent)
    holder.keys.write(unsent)
    answer_all(holder, 0.0)
    assert len(holder.orders(0.1)) == 2
    assert not holder.keys.withdraw(sent)
    assert holder.keys.withdraw(unsent)


def test_a_key_has_one_write_in_flight() -> None:
    holder = holder_of_a_key()
    for now in (0.0, 0.1, 5.0):
        answer_all(holder, now)
    holder.keys.write(KeyWrite("up", "dict", b"a", b"2"))
    assert answer_all(holder, 5.1) == ["put_under"]
    assert answer_all(holder, 5.2) == []


@pytest.mark.parametrize("seed", range(40))
def test_a_key_is_kept_although_calls_are_delayed_and_reordered_across_leases(seed: int) -> None:
    """The log never ends a lease here, so only the holder's own writes can get in its way."""
    rng, holder, objects = random.Random(seed), holder_of_a_key(), Objects()
    calls, replies, objects.active_version = [], [], Objects.version
    for step in range(100):
        now, is_calm = step / 4, step >= 90
        calls += holder.orders(now)
        rng.shuffle(calls)
        rng.shuffle(replies)
        while calls and (is_calm or rng.random() < 0.5):
            order = calls.pop()
            replies.append((order, order.call.decode(objects.apply(order.call.payload))))
        while replies and (is_calm or rng.random() < 0.5):
            order, result = replies.pop()
            if is_calm or rng.random() < 0.9:
                order.answered(result, now)
            else:
                order.failed(now)
    assert not holder.is_idle
    assert objects.objects["up"].leased == {b"a": holder.lease}
