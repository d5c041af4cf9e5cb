"""Long polls on one node, with a clock that the test controls."""

from __future__ import annotations

from typing import Any

import pytest
from msgspec.structs import replace

from paxos import Timing
from paxos._engine.calls import long_poll
from paxos._engine.calls.long_poll import when_changed
from paxos._engine.events import Called
from paxos._wire.rpc import Answered, Ask, Declined, NotLeader, Overloaded, Unchanged
from paxos.state_machine import command, query
from support.ledger import Ledger, Node

TEA = Ledger.count.call("tea")


def watch(node: Node, known: int | None, call: Any = TEA) -> int:
    """Ask for another answer than this one. Return the number of the question."""
    encoded = None if known is None else bytes([known])  # as msgpack writes small numbers
    node.number += 1
    asked = replace(when_changed(call.payload, encoded), number=node.number)
    node.give(Called("a watcher", asked))
    return node.number


def new_answer(node: Node, number: int) -> int | None:
    """The new answer to this question, or None if there is no change yet."""
    reply = node.replies.get(number)
    if not isinstance(reply, Answered):
        return None
    return TEA.decode(reply.outcome.value())


def test_a_changed_result_is_returned_immediately() -> None:
    node = Node()
    assert new_answer(node, watch(node, None)) == 0
    assert new_answer(node, watch(node, 1)) == 0


def test_a_long_poll_returns_when_its_result_changes() -> None:
    node = Node()
    asked = watch(node, 0)
    node.add("milk")
    assert asked not in node.replies
    node.now += 0.01
    node.add("tea")
    assert new_answer(node, asked) == 1


def test_a_long_poll_times_out_as_unchanged() -> None:
    """Otherwise it would take the node for lost."""
    node = Node()
    asked, began = watch(node, 0), node.now
    while asked not in node.replies:
        node.wait()
    assert node.replies[asked] == Unchanged(asked)
    assert node.now - began == pytest.approx(1.5 * Timing().window)


def test_a_differently_encoded_equal_result_is_not_a_change() -> None:
    """The query returns an int where it declares a float."""

    class Shop(Ledger):
        @query
        def mean(self) -> float:
            return 3

    node = Node(Shop)
    first = node.call(Ask(0, Shop.mean.call().payload, stale=False)).outcome.answer
    node.give(
        Called("a watcher", replace(when_changed(Shop.mean.call().payload, first), number=99))
    )
    assert 99 not in node.replies


def test_many_watchers_do_not_slow_down_a_busy_log(monkeypatch: pytest.MonkeyPatch) -> None:
    """They learn of changes a little later instead."""
    node = Node()
    asked, looks = [watch(node, 0) for _ in range(100)], []
    real = node.service.replica.query
    monkeypatch.setattr(node.service.replica, "query", lambda it: looks.append(it) or real(it))
    for _ in range(50):
        node.now += 0.001
        node.add("milk")
    assert len(looks) <= 200
    node.add("tea")
    while asked[-1] not in node.replies:
        node.wait()
    assert {new_answer(node, each) for each in asked} == {1}


def test_an_exception_in_a_watched_query_is_reported() -> None:
    class Odd(Ledger):
        @command
        def unused(self) -> None: ...

        @query
        def inverse(self) -> int:
            return 1 // self.counts.get("tea", 1) if "milk" not in self.counts else 1 // 0

    node = Node(Odd)
    asked = watch(node, 1, Odd.inverse.call())
    node.add("milk")
    assert isinstance(node.replies[asked], Declined)


def test_a_stopping_node_redirects_its_watchers() -> None:
    node = Node()
    asked = watch(node, 0)
    node.service.give_up()
    node.give()
    assert isinstance(node.replies[asked], NotLeader)


def test_excess_watchers_are_refused_as_overloaded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(long_poll, "MAX_WAITING", 1)
    node = Node()
    watch(node, 0)
    assert isinstance(node.replies[watch(node, 0)], Overloaded)
