"""`FairQueue`: equal shares, in order for each client."""

import random

import pytest

from paxos._engine.calls import fair_queue
from paxos._engine.calls.fair_queue import SMALL_COST, STANDING_QUEUE_DELAY, FairQueue
from paxos.heartbeat import NEVER


def add(queue, client, item, cost, now=0.0, wait=20.0):
    queue.add(client, item, cost, now, now + wait)


def drain(queue):
    return [queue.pop().item for _ in range(len(queue))]


def test_a_small_item_overtakes_the_backlog_of_another_client():
    queue = FairQueue()
    for number in range(3):
        add(queue, "busy", number, 1000, 0.0)
    add(queue, "quiet", "small", 10, 0.0)
    assert drain(queue) == ["small", 0, 1, 2]


def test_backlogged_clients_get_the_same_number_of_bytes():
    queue = FairQueue()
    for _ in range(100):
        add(queue, "large", "large", 1000, 0.0)
        add(queue, "small", "small", 100, 0.0)
    assert drain(queue)[:55].count("large") == 5


@pytest.mark.parametrize("seed", range(5))
def test_each_item_leaves_once_and_in_the_order_of_its_client(seed):
    rng = random.Random(seed)
    queue = FairQueue()
    served, expired = [], []
    for now in range(300):
        client = rng.randrange(4)
        add(queue, client, (client, now), rng.randrange(1, 1000), now, rng.randrange(20))
        if rng.random() < 0.5:
            served.append(queue.pop().item)
        expired += queue.expire(now)
    served += drain(queue)
    assert queue.cost == 0
    assert sorted(now for _, now in served + expired) == list(range(300))
    assert sorted(served, key=lambda item: item[0]) == sorted(served)


def test_an_expired_item_also_expires_the_later_items_of_its_client():
    queue = FairQueue()
    add(queue, "a", "old", 1, 0.0)
    add(queue, "b", "other", 1, 1.0)
    add(queue, "a", "new", 1, 2.0)
    assert queue.expire(20.5) == ["old", "new"]
    assert drain(queue) == ["other"]


def test_only_a_client_whose_items_have_waited_has_a_standing_queue():
    queue = FairQueue()
    add(queue, "a", 1, 1, 0.0)
    add(queue, "b", 2, 1, 0.1)
    standing = [queue.has_standing_queue(it, STANDING_QUEUE_DELAY) for it in "abc"]
    assert standing == [True, False, False]


def test_a_client_handle_need_not_be_hashable():
    queue = FairQueue()
    client = []
    add(queue, client, "large", 1000, 0.0)
    add(queue, client, "small", 1, 0.0)
    assert drain(queue) == ["large", "small"]


def test_a_large_item_that_keeps_expiring_is_not_starved():
    queue = FairQueue()
    served = []
    for now in range(2000):
        add(queue, "small", "small", 100, now, wait=5000)
        add(queue, "small", "small", 100, now, wait=5000)
        if now % 10 == 0:
            add(queue, "large", "large", 50_000, now, wait=5)
        served.append(queue.pop().item)
        queue.expire(now)
    assert served.count("large") == 3


def test_a_small_item_does_not_wait_behind_every_other_clients_large_item():
    queue = FairQueue()
    for client in range(8):
        add(queue, client, "large", 250_000)
    queue.pop()
    add(queue, "quiet", "small", 100)
    assert queue.pop_small(99) is None
    assert queue.pop_small(100).item == "small"
    assert drain(queue) == ["large"] * 7


def test_unhashable_client_handles_are_told_apart():
    queue = FairQueue()
    busy, quiet = [], []
    add(queue, busy, "large", 1000)
    add(queue, quiet, "small", 1)
    assert drain(queue) == ["small", "large"]


def test_the_deadline_and_the_oldest_arrival_follow_the_waiting_items():
    queue = FairQueue()
    add(queue, "a", "first", 1, now=1.0, wait=5.0)
    add(queue, "b", "second", 1, now=2.0, wait=5.0)
    seen = [(queue.oldest, queue.deadline)]
    for _ in range(2):
        queue.pop()
        seen.append((queue.oldest, queue.deadline))
    assert seen == [(1.0, 6.0), (2.0, 7.0), (NEVER, NEVER)]


def test_only_a_small_item_that_is_first_for_its_client_goes_ahead_of_its_turn():
    queue = FairQueue()
    add(queue, "a", "served", 1)
    add(queue, "b", "too large", SMALL_COST + 1)
    add(queue, "b", "not first", 1)
    add(queue, "c", "small", SMALL_COST)
    assert queue.pop().item == "served"
    assert queue.pop_small(NEVER).item == "small"
    assert queue.pop_small(NEVER) is None


def test_only_the_clients_whose_items_expired_last_keep_their_credit(monkeypatch):
    monkeypatch.setattr(fair_queue, "MAX_REMEMBERED", 2)
    queue = FairQueue()
    for client in "abc":
        add(queue, client, client, 1000, wait=1.0)
    add(queue, "busy", "served", 900)
    queue.pop()
    queue.expire(1.0)
    for client in "abc":
        add(queue, client, client, 1000)
    assert drain(queue) == ["b", "c", "a"]
