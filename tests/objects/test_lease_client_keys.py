"""A holder keeps its ephemeral keys across leases."""

from __future__ import annotations

import random
from functools import partial

from paxos.objects.lease_client import Holder
from paxos.objects.machine import Objects


def test_an_ephemeral_key_is_set_again_under_the_next_lease() -> None:
    holder, sent = Holder(1.0, random.Random(0)), []
    holder.keep("up", b"a", partial(Objects.put_under.call, "up", "dict", b"a", b"1"))
    for now in (0.0, 0.1, 5.0, 5.1):  # the first lease ends in the long gap
        for order in holder.orders(now):
            sent.append(order.call.name)
            order.answered(True, now)
    assert sent == ["open_lease", "put_under"] * 2
