"""A holder keeps its ephemeral keys across leases."""

from __future__ import annotations

import random
from functools import partial

import pytest

from paxos.objects.lease_client import Holder
from paxos.objects.machine import Objects


def holder_of_a_key() -> Holder:
    holder = Holder(1.0, random.Random(0))
    holder.keep("up", b"a", partial(Objects.put_under.call, "up", "dict", b"a", b"1"))
    return holder


def test_an_ephemeral_key_is_set_again_under_the_next_lease() -> None:
    holder, sent = holder_of_a_key(), []
    for now in (0.0, 0.1, 5.0, 5.1):  # the first lease ends in the long gap
        for order in holder.orders(now):
            sent.append(order.call.name)
            order.answered(True, now)
    assert sent == ["open_lease", "put_under"] * 2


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
