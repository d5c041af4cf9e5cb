"""The simulator checks the histories of clients against the order of the log."""

from __future__ import annotations

import random
from dataclasses import replace

import pytest

from histories.clients import clients, damaged
from paxos.proof.histories.history import Missing, Operation
from paxos.proof.histories.ordering import order
from paxos.proof.histories.sequential import MODELS, Register
from paxos.proof.sim.log.histories import flaw_in_order

WRITE = Operation(1, "write", "x", Missing.NO_VALUE, 1, 2)
UNANSWERED = replace(WRITE, output=Missing.NO_ANSWER, returned=None)
LOST_CAS = replace(UNANSWERED, f="cas", input=("y", "x"))
OLD, NEW = (Operation(2, "read", None, value, 3, 4) for value in (None, "x"))
BEFORE, IN_SLOT, AFTER = (5, -1), (5, 0), (6, -1)


@pytest.mark.parametrize(
    ("operations", "positions"),
    [
        ([WRITE, NEW], {1: IN_SLOT, 3: AFTER}),
        ([UNANSWERED, NEW], {1: IN_SLOT, 3: AFTER}),
        ([UNANSWERED, OLD], {1: IN_SLOT, 3: BEFORE}),
        ([UNANSWERED, OLD], {3: AFTER}),
        ([LOST_CAS, OLD], {1: IN_SLOT, 3: AFTER}),
    ],
)
def test_a_history_that_follows_the_log_passes(operations, positions) -> None:
    assert flaw_in_order(Register(), operations, positions) is None


@pytest.mark.parametrize(
    ("operations", "positions", "flaw"),
    [
        ([WRITE, OLD], {1: IN_SLOT, 3: BEFORE}, "took effect after"),
        ([WRITE, OLD], {1: IN_SLOT, 3: AFTER}, "impossible in slot 6"),
        ([UNANSWERED, NEW], {3: AFTER}, "impossible in slot 6"),
        ([WRITE], {}, "never applied"),
        ([], {1: IN_SLOT}, "reported as failed"),
    ],
)
def test_a_history_that_contradicts_the_log_fails(operations, positions, flaw: str) -> None:
    assert flaw in flaw_in_order(Register(), operations, positions)


@pytest.mark.parametrize("name", MODELS)
def test_the_verdict_equals_that_of_the_search(name: str) -> None:
    """So whatever the search refutes fails here too, even with the order of the intact history."""
    model, refuted = MODELS[name](), 0
    for seed in range(60):
        rng = random.Random(seed)
        history = clients(rng, name, 12, processes=3, values=5, unknown=0.1)
        found = order(model, history.operations, 10_000).order
        positions = {each.invoked: (slot, 0) for slot, each in enumerate(found)}
        assert flaw_in_order(model, history.operations, positions) is None, f"seed {seed}"
        wrong = damaged(history, rng).operations
        if not order(model, wrong, 10_000).possible:
            refuted += 1
            assert flaw_in_order(model, wrong, positions) is not None, f"seed {seed}"
    assert refuted > 3
