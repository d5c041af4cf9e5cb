"""The rules that cut the search short lose no order, and cut where they should."""

from __future__ import annotations

import random
from collections.abc import Hashable
from dataclasses import replace

import pytest

from histories.clients import clients, damaged
from histories.permutations import brute_force, check_order
from paxos.proof.histories.history import History, Missing, Operation
from paxos.proof.histories.linearizability import check_history
from paxos.proof.histories.ordering import order, put_refusals_in
from paxos.proof.histories.sequential import MODELS, Hint, Model, Register
from variants import first_quick

CALLS = {
    "register": [None, ("read", "write"), ("read", "write", "cas", "cas")],
    "kv": [None, ("get", "put", "cas"), ("get", "put", "delete"), ("get", "put", "append")],
    "queue": [None, ("put", "put", "pop")],
}


@pytest.mark.long
@pytest.mark.parametrize("max_steps", [0, 1_000])
@pytest.mark.parametrize("model", CALLS)
def test_thousands_of_small_histories_match_brute_force(
    model: str, max_steps: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("paxos.proof.histories.ordering.MAX_FRUITLESS_STEPS", max_steps)
    judge = MODELS[model]()
    verdicts = {True: 0, False: 0}
    for seed in range(3_000):
        chance = random.Random(seed)
        history = clients(
            chance, model, operations=chance.randint(4, 8), processes=chance.randint(2, 5),
            values=chance.choice([2, 3, 1000]), unknown=chance.choice([0, 0.1, 0.4]),
            calls=chance.choice(CALLS[model]),
        )  # fmt: skip
        for _ in range(chance.randrange(8)):
            history = damaged(history, chance)
        found = order(judge, history.operations, 100_000)
        assert found.possible is brute_force(history.operations, judge.initial), f"seed {seed}"
        verdicts[found.possible] += 1
        if found.possible:
            check_order(found.order, history.operations, judge.initial)
    assert min(verdicts.values()) > 200


class Counter(Model):
    """`add` adds 1 or 2, `reset` makes it 0, and `value` tells it. It says nothing of itself."""

    initial = 0

    def step(self, state: Hashable, operation: Operation) -> Hashable:
        assert isinstance(state, int)
        match operation.f:
            case "value":
                return state if operation.output == state else Hint.IMPOSSIBLE
            case "reset":
                return 0
            case _:
                return state + (1 if operation.f == "add 1" else 2)


class CounterWithHints(Counter):
    def needs(self, operation: Operation) -> Hashable:
        return operation.output if operation.f == "value" else Hint.ANY

    def makes(self, operation: Operation) -> Hashable:
        return {"value": Hint.SAME, "reset": 0}.get(operation.f, Hint.VARIES)


@pytest.mark.long
def test_hints_do_not_change_the_verdict_for_blind_updates() -> None:
    verdicts = {True: 0, False: 0}
    for seed in range(3_000):
        chance = random.Random(seed)
        operations = list[Operation]()
        for i in range(6):
            f = chance.choice(["add 1", "add 2", "reset", "value", "value"])
            invoked = chance.randrange(0, 40)
            returned = invoked + chance.randrange(1, 30) if f == "value" or i % 3 else None
            operations.append(Operation(i, f, None, chance.randrange(4), invoked, returned))
        found = order(CounterWithHints(), operations, 100_000).possible
        assert found is order(Counter(), operations, 100_000).possible, f"seed {seed}"
        verdicts[found] += 1
    assert min(verdicts.values()) > 500


@pytest.mark.parametrize("seed", first_quick(range(5)))
def test_many_unanswered_operations_do_not_blow_up_the_search(seed: int) -> None:
    history = clients(
        random.Random(seed), "register", 5_000, processes=64, values=10**9, unknown=0.05
    )
    found = order(Register(), history.operations, max_states=5_000)
    assert found.possible


WORKLOADS = [
    ("kv", ("get", "get", "put", "append", "append")),
    ("kv", ("get", "append", "append", "append")),
    ("kv", ("get", "get", "put", "append", "append", "cas", "delete")),
    ("register", ("read", "write", "cas")),
    ("counter", ("read", "add")),
    ("queue", ("put", "pop")),
]


@pytest.mark.long
@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize(("model", "calls"), WORKLOADS)
def test_a_stale_read_among_90_calls_is_found_and_explained_in_few_steps(
    model: str, calls: tuple[str, ...], seed: int
) -> None:
    operations = [*clients(random.Random(seed), model, 90, 5, 10**9, calls=calls).operations]
    reads = [each for each in operations if each.f in ("get", "read", "pop") and each.output]
    stale = replace(reads[-1], output=reads[len(reads) // 3].output)
    operations[operations.index(reads[-1])] = stale
    looks: list[int] = []  # one for each search, and one for every 512 of its states
    found = check_history(History(tuple(operations)), MODELS[model](), 5_000, looks.append)
    assert found.linearizable is False
    assert stale in found.conflict.operations
    assert len(looks) < 300


def test_a_failed_cas_is_ordered_where_the_state_differs() -> None:
    first, second = written("x", 1, 2), written("y", 4, 5)
    refused = Operation(2, "cas", ("x", "z"), False, 3, 6)
    assert put_refusals_in(Register(), (first, second), [refused]) == (first, second, refused)


def test_a_failed_cas_cannot_be_ordered_where_the_state_matches() -> None:
    first, second = written("x", 1, 2), written("y", 5, 6)
    refused = Operation(2, "cas", ("x", "z"), False, 3, 4)
    assert put_refusals_in(Register(), (first, second), [refused]) is None


def written(value: str, invoked: int, returned: int) -> Operation:
    return Operation(1, "write", value, Missing.NO_VALUE, invoked, returned)


def test_the_later_of_two_minimal_conflicts_is_reported() -> None:
    old, new = written("old", 1, 2), written("new", 3, 4)
    fresh, stale = Operation(2, "read", None, "new", 5, 6), Operation(3, "read", None, "old", 7, 8)
    found = check_history(History((old, new, fresh, stale)), Register())
    assert found.conflict.operations == (old, fresh, stale)
