"""Declarations that cannot work cause a warning or an error, and all others are allowed."""

from typing import Annotated, ClassVar

import pytest

from paxos.errors import MisuseError
from paxos.state_machine import Since, TypedStateMachine, command, query
from paxos.state_machine._calls.sessions import Verdict
from paxos.state_machine._classes.collisions import warnings_of
from paxos.state_machine._replica.replica import Replica
from state_machine.machines import apply_next, plain


def test_a_version_that_no_log_can_activate_causes_a_warning():
    class Late(TypedStateMachine):
        @command(since=3)
        def greet(self) -> None:
            """Do nothing."""

    class Later(TypedStateMachine):
        runs_on_every_node = True
        version = 2
        names: Annotated[dict[str, int], Since(3)]

    for machine in (Late, Later):
        (warning,) = warnings_of(machine)
        assert "set `version = 3` in the class" in warning
    Late.version = 3
    assert not [*warnings_of(Late)]


def test_a_machine_may_keep_a_constant_that_cannot_be_compared():
    class Column:
        """Its comparisons have no truth value, like those of pandas and SQLAlchemy."""

        def __eq__(self, other):
            raise TypeError

        __hash__ = None

    class Shop(TypedStateMachine):
        runs_on_every_node = True
        TABLE: ClassVar = type("Table", (), {"kind": Column()})

    assert not [*warnings_of(Shop)]


def test_a_machine_may_keep_a_call_as_a_constant():
    class Follower(TypedStateMachine):
        runs_on_every_node = True
        FIRST: ClassVar = Allowed.sell.call("tea")

    assert not [*warnings_of(Follower)]


def test_state_made_in_init_is_refused_when_the_machine_is_made():
    class Late(TypedStateMachine):
        def __init__(self):
            self.names: dict[str, int] = {}  # an annotation here says nothing of the class

    class Later(Late):
        def __init__(self):
            super().__init__()

    for machine in (Late, Later):
        with pytest.raises(MisuseError, match="names is not annotated in the class"):
            Replica(machine)


class Allowed(TypedStateMachine):
    """Everything that works, and shall go on to work."""

    runs_on_every_node = True

    PRICES = {"tea": 3}  # noqa: RUF012 - a constant
    EMPTY = {}  # noqa: RUF012 - a constant, filled below
    asked = {}  # noqa: RUF012 - a cache of queries
    _cache: ClassVar[dict[str, int]] = {}
    sold: dict[str, int]
    income: int = 0

    @property
    def half(self):
        return self.income // 2

    @half.setter
    def half(self, value):
        self.income = 2 * value

    @command
    def sell(self, item: str) -> int:
        prices = self.PRICES
        prices = dict(prices)
        prices["coffee"] = 4
        self.income += prices[item] + self.EMPTY.get(item, 0)
        self._cache[item] = 1
        self.sold[item] = self.sold.setdefault(item, 0) + 1
        self.half = self.half + 1
        self.passing = 1
        del self.passing
        return self.income

    @query
    def price(self, item: str) -> int:
        self.asked[item] = 1
        return self.PRICES[item]


Allowed.EMPTY["tea"] = 1


def test_constants_caches_properties_and_temporary_attributes_are_allowed():
    replica = Replica(Allowed)
    (outcome,) = apply_next(replica, plain(Allowed.sell.call("tea").payload))
    assert (outcome.verdict, replica.machine.income) == (Verdict.ANSWERED, 6)
