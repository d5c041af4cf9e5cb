"""Histories of a counter and of a queue, beside a search of all permutations."""

from __future__ import annotations

import json
from collections.abc import Hashable
from io import BytesIO
from pathlib import Path

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from histories.permutations import brute_force
from histories.test_linearizability import histories
from paxos.cli import main
from paxos.proof.histories.history import HistoryError, Missing, read_history
from paxos.proof.histories.linearizability import check_history
from paxos.proof.histories.sequential import CounterModel, QueueModel
from paxos.proof.verify import History

NOTHING = Missing.NO_VALUE
NUMBER = st.integers(-1, 3)
ADDS = st.tuples(st.just("add"), st.integers(-1, 2), NUMBER)
COUNTER_CALLS = st.one_of(ADDS, ADDS, st.tuples(st.just("read"), st.just(NOTHING), NUMBER))
QUEUE_CALLS = st.one_of(
    st.tuples(st.just("put"), st.sampled_from("ab"), st.just(NOTHING)),
    st.tuples(st.just("pop"), st.just(NOTHING), st.sampled_from(["a", "b", None])),
)


@settings(max_examples=60, deadline=None)
@given(histories(COUNTER_CALLS))
def test_counter_check_matches_brute_force(history: History) -> None:
    found = check_history(history, CounterModel()).linearizable
    assert found == brute_force(history.operations, 0)


@settings(max_examples=60, deadline=None)
@given(histories(QUEUE_CALLS))
def test_queue_check_matches_brute_force(history: History) -> None:
    found = check_history(history, QueueModel()).linearizable
    assert found == brute_force(history.operations, ())


def lines(*events: tuple[str, str, Hashable]) -> bytes:
    """A history of one process: type, f, value."""
    told = [
        {"process": 1, "type": kind, "f": f} | ({} if value is NOTHING else {"value": value})
        for kind, f, value in events
    ]
    return "\n".join(map(json.dumps, told)).encode()


ITEM_GIVEN_TWICE = lines(
    ("invoke", "put", "a"), ("ok", "put", NOTHING),
    ("invoke", "pop", NOTHING), ("ok", "pop", "a"),
    ("invoke", "pop", NOTHING), ("ok", "pop", "a"),
)  # fmt: skip


def test_the_command_detects_an_item_delivered_twice(tmp_path: Path) -> None:
    path = tmp_path / "history.jsonl"
    path.write_bytes(ITEM_GIVEN_TWICE)
    assert main(["check", str(path), "--model", "queue"]) == 1


def test_an_add_may_omit_its_result() -> None:
    silent = lines(("invoke", "add", 2), ("ok", "add", NOTHING))
    told = lines(("invoke", "read", NOTHING), ("ok", "read", 2))
    history = read_history(BytesIO(silent + b"\n" + told))
    assert check_history(history, CounterModel()).linearizable


@pytest.mark.parametrize(
    ("model", "f", "value", "answer", "what"),
    [
        (CounterModel, "add", "x", NOTHING, "whole number"),
        (CounterModel, "read", 1, 1, "takes no value"),
        (CounterModel, "read", NOTHING, "x", "needs the counter's value"),
        (CounterModel, "put", 1, NOTHING, "one of add, read"),
        (QueueModel, "put", NOTHING, NOTHING, "needs an item"),
        (QueueModel, "put", "a", "b", "a different value"),
        (QueueModel, "pop", "a", "a", "takes no value"),
        (QueueModel, "pop", NOTHING, NOTHING, "needs the item"),
        (QueueModel, "get", NOTHING, "a", "one of put, pop"),
    ],
)
def test_an_unknown_operation_is_reported(
    model: type[CounterModel | QueueModel], f: str, value: Hashable, answer: Hashable, what: str
) -> None:
    history = read_history(BytesIO(lines(("invoke", f, value), ("ok", f, answer))))
    with pytest.raises(HistoryError, match=what):
        check_history(history, model())
