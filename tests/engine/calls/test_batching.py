"""The commands that share an entry."""

from __future__ import annotations

import pytest

from paxos._engine.calls.requests import MAX_BATCH_DELAY, Batcher
from paxos.heartbeat import NEVER


def batching(*, answered: int, took: float) -> Batcher[bytes]:
    """Of clients that were last answered together at the instant 0."""
    batching = Batcher[bytes](max_size=100)
    batching.waiting.append(b"first")
    batching.next_batch(-took, in_flight=False)
    batching.answered(answered, now=0.0)
    return batching


def test_a_lone_command_is_sent_immediately() -> None:
    waiting = batching(answered=1, took=0.002)
    waiting.waiting.append(b"a")
    assert waiting.next_batch(0.0, in_flight=False) == [b"a"]
    assert waiting.due == NEVER


def test_a_batch_of_the_expected_size_is_sent_immediately() -> None:
    waiting = batching(answered=2, took=0.002)
    waiting.waiting += [b"a", b"b"]
    assert waiting.next_batch(0.0, in_flight=False) == [b"a", b"b"]


def test_a_partial_batch_waits_half_the_commit_latency() -> None:
    waiting = batching(answered=2, took=0.002)
    waiting.waiting.append(b"a")
    assert waiting.next_batch(1.0, in_flight=False) == []
    assert waiting.due == 1.001
    assert waiting.next_batch(1.001, in_flight=False) == [b"a"]


def test_another_command_renews_the_wait() -> None:
    waiting = batching(answered=3, took=0.002)
    waiting.waiting.append(b"a")
    waiting.next_batch(1.0, in_flight=False)
    waiting.waiting.append(b"b")
    assert waiting.next_batch(1.0005, in_flight=False) == []
    assert waiting.due == pytest.approx(1.0015)


def test_batching_delays_the_first_command_by_at_most_one_commit_latency() -> None:
    waiting = batching(answered=9, took=0.002)
    for milliseconds in (0.0, 0.9, 1.8):
        waiting.waiting.append(b"a")
        assert waiting.next_batch(1 + milliseconds / 1000, in_flight=False) == []
    assert waiting.due == 1.002


def test_queued_commands_are_batched_with_those_of_just_answered_clients() -> None:
    waiting = batching(answered=1, took=0.002)
    waiting.waiting.append(b"a")
    waiting.answered(1, now=1.0)
    assert waiting.next_batch(1.0, in_flight=False) == []
    waiting.waiting.append(b"b")
    assert waiting.next_batch(1.0001, in_flight=False) == [b"a", b"b"]


def test_commands_never_wait_long() -> None:
    waiting = batching(answered=2, took=60.0)
    waiting.waiting.append(b"a")
    assert waiting.next_batch(1.0, in_flight=False) == []
    assert waiting.due == 1.0 + MAX_BATCH_DELAY


def test_a_full_batch_does_not_wait_for_the_one_in_flight() -> None:
    waiting = batching(answered=1, took=0.002)
    waiting.waiting += [b"a"] * 99
    assert waiting.next_batch(1.0, in_flight=True) == []
    waiting.waiting.append(b"a")
    assert len(waiting.next_batch(1.0, in_flight=True)) == 100
    assert waiting.due == NEVER


def test_a_tick_without_a_new_command_does_not_renew_the_wait() -> None:
    waiting = batching(answered=2, took=0.002)
    for now in (1.0, 2.0):
        waiting.waiting.append(b"a")
        waiting.next_batch(now, in_flight=False)
        waiting.next_batch(now + 0.0005, in_flight=False)
        assert waiting.due == pytest.approx(now + 0.001)
        assert waiting.next_batch(waiting.due, in_flight=False) == [b"a"]
