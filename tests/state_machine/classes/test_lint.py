"""State that no snapshot would hold is rejected before any data is lost."""

import heapq
from collections import Counter, deque
from functools import wraps
from typing import Annotated, ClassVar

import pytest

from paxos.errors import MisuseError
from paxos.state_machine import Since, TypedStateMachine, command, query
from paxos.state_machine._calls.sessions import Verdict
from paxos.state_machine._replica.replica import Replica
from paxos.state_machine._source.lint import warnings_of
from state_machine.machines import apply_next, plain


class Visits(TypedStateMachine):
    """Keeps what its subclasses forget to annotate."""

    runs_on_every_node = True

    names, seen, last, tally, total = {}, set(), deque(), Counter(), 0

    def note(self, name):
        self.names[name] = 1


def add(self, name: str) -> None:
    self.names[name] = 1


def nest(self, name: str) -> None:
    self.names["a"][name] = 1


def see(self, name: str) -> None:
    if name not in self.seen:
        self.seen.add(name)


def append(self, name: str) -> None:
    self.last.append(name)


def forget(self, name: str) -> None:
    del self.names[name]


def default(self, name: str) -> None:
    self.names.setdefault(name, []).append(1)


def tell(self, name: str) -> None:
    self.tally[name] += 1


def count(self, name: str) -> None:
    self.total += len(name)


def of_type(self, name: str) -> None:
    type(self).total += len(name)


def of_class(self, name: str) -> None:
    self.__class__.names[name] = 1


def by_another_name(self, name: str) -> None:
    names = self.names
    names[name] = 1


def of_this(this, name: str) -> None:
    this.names[name] = 1


@wraps(add)
def decorated(*args):
    add(*args)


def call(self, name: str) -> None:
    self.note(name)


@pytest.mark.parametrize(
    ("function", "changed"),
    [
        (add, "add changes names"),
        (nest, "nest changes names"),
        (see, "see changes seen"),
        (append, "append changes last"),
        (forget, "forget changes names"),
        (default, "default changes names"),
        (tell, "tell changes tally"),
        (count, "count changes total"),
        (of_type, "of_type changes total"),
        (of_class, "of_class changes names"),
        (by_another_name, "by_another_name changes names"),
        (of_this, "of_this changes names"),
        (decorated, "add changes names"),
        (call, "Visits.note changes names"),
    ],
)
def test_a_command_that_changes_an_unannotated_attribute_is_refused(function, changed):
    with pytest.raises(MisuseError, match=f"{changed}, which is not included in snapshots"):
        type("Machine", (Visits,), {function.__name__: command(function)})


TOTALS, answers = {}, 0


class Careless(TypedStateMachine):
    """Keeps something beside its state."""

    runs_on_every_node = True

    @command
    def add(self, name: str) -> None:
        TOTALS[name] = 1

    @command
    def answer(self) -> None:
        global answers  # noqa: PLW0603 - that is the mistake
        answers += 1

    @command
    def read(self, name: str) -> int:
        copy = dict(TOTALS)
        copy["x"] = 1
        return copy[name]


def test_state_in_module_variables_causes_a_warning():
    adding, answering = warnings_of(Careless)
    assert "add changes the module variable TOTALS, which is not included in snapshots" in adding
    assert "`Since`" in adding, "a plain attribute would make running replicas diverge"
    assert "answer changes the module variable answers" in answering


def test_risky_code_in_a_command_causes_a_warning():
    class Queue(TypedStateMachine):
        runs_on_every_node = True
        jobs: list[int]

        @command
        def push(self, job: int) -> None:
            import json

            import no_such_package
            from no_such_module.inner import urgency

            heapq.heappush(self.jobs, urgency(job, json, no_such_package))

    missing, also_missing, heap = warnings_of(Queue)
    assert "push needs the module no_such_package, which" in also_missing
    assert "push needs the module no_such_module.inner, which is missing here" in missing
    assert "push uses heapq" in heap


def test_a_command_without_source_code_is_accepted():
    def typed_in(self, name: str) -> None:
        self.names[name] = 1

    typed_in.__code__ = typed_in.__code__.replace(co_filename="<stdin>")
    machine = type("Machine", (Visits,), {"typed_in": command(typed_in)})
    assert not [*warnings_of(machine)]


def test_a_variable_that_is_assigned_twice_is_not_mistaken_for_an_attribute():
    class Cautious(Visits):
        @command
        def count(self, name: str) -> int:
            names = {}
            names[name] = 1
            names = self.names
            return len(names)

    assert Cautious().count("a") == 0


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
        FIRST: ClassVar = Careless.add.call("tea")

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
