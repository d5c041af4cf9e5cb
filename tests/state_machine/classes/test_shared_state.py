"""An attribute that is not state must not refer to a container that is."""

import logging
from dataclasses import dataclass

import pytest

from paxos.errors import MisuseError
from paxos.state_machine import TypedStateMachine


class Ledger:
    def __init__(self, balances):
        self.balances = balances


@dataclass(frozen=True)
class Limits:
    cents: int = 5


class Bank(TypedStateMachine):
    runs_on_every_node = False
    balances: dict[str, int]
    limits: Limits = Limits()

    def __init__(self, make_helper):
        self.helper = make_helper(self)


@pytest.mark.parametrize(
    "make_helper",
    [
        lambda bank: bank.balances,
        lambda bank: Ledger(bank.balances),
        lambda bank: bank.balances.update,
        lambda bank: {"cash": Ledger(bank.balances)},
    ],
)
def test_a_helper_that_holds_a_container_of_the_state_is_refused(make_helper):
    with pytest.raises(MisuseError, match="helper is not state, but refers to balances"):
        Bank(make_helper)


@pytest.mark.parametrize(
    "make_helper",
    [
        lambda bank: Ledger(dict(bank.balances)),
        Ledger,
        lambda bank: [bank.limits],
        lambda _: logging.getLogger(__name__),
    ],
)
def test_any_other_helper_is_accepted(make_helper):
    assert Bank(make_helper).helper is not None
