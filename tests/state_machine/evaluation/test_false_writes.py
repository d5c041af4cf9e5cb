"""Nothing passes for a write that is not one, on a plain instance and in a cluster alike."""

# ruff: noqa: RUF012, S102 - the classes make these mistakes, and each case is a line of code

import contextvars
import decimal
import itertools
import json
import logging
import threading
from collections import ChainMap, Counter, OrderedDict, defaultdict, deque
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from typing import ClassVar, NotRequired, TypedDict

import pytest
from msgspec.msgpack import encode

from paxos import PaxosError
from paxos.errors import MisuseError
from paxos.state_machine import CommandError, TypedStateMachine, command, query
from paxos.testing import LocalCluster
from state_machine.evaluation.tree_kit import Leader

KEPT = {}
VARIABLE = contextvars.ContextVar("variable", default="unset")


class Options(TypedDict):
    color: NotRequired[str]


class Numbers:
    def __init__(self):
        self.last = 0


class AuditLog(logging.Logger):
    pass


@dataclass
class Ticket:
    count: int = 0
    notes: list[int] = field(default_factory=list)
    tags = []
    made = 0


@dataclass
class Request:
    seen = set()
    text: str = ""


class Mixin:
    inherited = {}


class Desk(Mixin, TypedStateMachine):
    total: int = 0
    tickets: dict[int, Ticket]
    line: list[int]
    seen: set[int]
    recent: deque[int]
    counts: Counter[int]
    lists: defaultdict[int, list[int]]
    order: OrderedDict[int, int]
    options: Options = {}
    default: list[int] = []
    buffer: bytearray = bytearray()

    last = 0
    ids = itertools.count()
    next_id = itertools.count().__next__
    names = (f"T-{number}" for number in itertools.count())
    turns = iter([0] * 100)
    numbers = Numbers()
    nested = {"a": [1]}
    log = logging.getLogger("desk")
    audit = AuditLog("audit")
    layers = ChainMap()
    calls: ClassVar[int] = 0
    cache: ClassVar[dict[int, int]] = {}

    @command
    def fill(self, size: int) -> None:
        numbers = range(size)
        self.tickets = {number: Ticket() for number in numbers}
        self.line = list(numbers)
        self.seen = set(numbers)
        self.recent = deque(numbers)
        self.counts = Counter(numbers)
        self.lists.update({number: [] for number in numbers})
        self.order = OrderedDict.fromkeys(numbers, 0)

    @command
    def run(self, code: str, request: Request | None = None) -> str:
        return self._execute(code)

    @query
    def ask(self, code: str) -> str:
        return self._execute(code)

    @cached_property
    def size(self):
        return len(self.line)

    def _execute(self, code):
        names = {**globals(), "self": self, "suppress": suppress, "result": ""}
        exec(code, names)
        return str(names["result"])


class InCluster:
    def __init__(self, cluster):
        self.fill = lambda size: cluster.call(Desk.fill.call(size))
        self.run = lambda code: cluster.call(Desk.run.call(code))
        self.ask = lambda code: cluster.ask(Desk.ask.call(code))


@pytest.fixture(scope="module", params=["plain", "cluster"])
def desk(request):
    if request.param == "plain":
        yield Desk()
    else:
        with LocalCluster(Desk, nodes="A", seed=1) as cluster:
            yield InCluster(cluster)


@pytest.fixture(params=[3, 600], ids=["small", "large"])
def filled(desk, request):
    desk.fill(request.param)
    yield desk
    KEPT.clear()


def refused(text):
    return pytest.raises((PaxosError, CommandError), match=text)


@pytest.mark.parametrize(
    "code",
    [
        "self.total += 1",
        "self.total = 0",
        "self.line = sorted(self.line)",
        "vars(self)['total'] = 5",
        "self.line.append(1)",
        "self.line.pop()",
        "self.buffer.append(1)",
        "self.seen.add(-1)",
        "self.recent.popleft()",
        "self.counts[-1] += 1",
        "self.order[-1] = 1",
        "self.tickets[-1] = Ticket()",
        "self.tickets.setdefault(-1, Ticket()); self.tickets[-2] = Ticket()",
        "import pickle; self.tickets[-1] = Ticket(); pickle.dumps(self.tickets)",
        "self.tickets.pop(0)",
        "del self.lists[0]",
        "self.run('')",
    ],
)
def test_a_query_that_writes_fails(filled, code):
    with refused("changes would be lost"):
        filled.ask(code)


@pytest.mark.parametrize(
    "code",
    [
        "self.line.sort(reverse=True)",
        "self.size",
        "self.tickets[0].notes.append(1)",
        "self.tickets.setdefault(-1, Ticket())",
        "self.order.setdefault(-1, 0); self.order.setdefault(0, 0)",
        "self.counts.setdefault(-1, 0)",
        "import pickle; self.counts.setdefault(-1, 0); pickle.dumps(self.counts)",
        "import pickle; self.tickets.setdefault(-1, Ticket()); pickle.dumps(self.tickets)",
        "self.lists[-1]",
        "self.options['color'] = 'red'",
        "self.line.append(1); self.line.pop()",
        "vars(self)",
    ],
)
def test_a_query_may_edit_what_it_reads(filled, code):
    show = (
        "result = self.line[0], self.tickets[0], len(self.tickets), len(self.lists), self.options"
    )
    before = filled.ask(show)
    filled.ask(code)
    assert filled.ask(show) == before


@pytest.mark.parametrize(
    ("code", "name"),
    [
        ("Desk.last += 1", "Desk.last"),
        ("type(self).last += 1", "Desk.last"),
        ("Desk.total += 1", "Desk.total"),
        ("Desk.default.append(1)", "Desk.default"),
        ("Desk.new = 1", "Desk.new"),
        ("del Desk.last", "Desk.last"),
        ("next(self.ids)", "Desk.ids"),
        ("Desk.next_id()", "Desk.next_id"),
        ("next(Desk.names)", "Desk.names"),
        ("next(self.turns)", "Desk.turns"),
        ("self.numbers.last += 1", "Desk.numbers"),
        ("Desk.nested['a'].append(2)", "Desk.nested"),
        ("self.layers[1] = 1", "Desk.layers"),
        ("self.inherited[1] = 1", "Mixin.inherited"),
        ("Ticket().tags.append(1)", "Ticket.tags"),
        ("Ticket.made += 1", "Ticket.made"),
        ("Request.seen.add(1)", "Request.seen"),
    ],
)
def test_a_command_that_changes_a_class_attribute_fails_each_time(desk, code, name):
    for _ in range(2):
        with refused(f"{name} is not state"):
            desk.run(f"self.total += 1; {code}")
    assert desk.ask("result = self.total") == "0"
    assert (Desk.last, Desk.numbers.last, Desk.nested, Ticket.tags) == (0, 0, {"a": [1]}, [])


@pytest.mark.parametrize(
    "code",
    [
        "Desk.calls += 1",
        "self.cache[1] = 1",
        "self.log.debug('a')",
        "self.audit.debug('a')",
        "self.nested['a'][0]",
    ],
)
def test_a_command_may_change_a_class_variable_and_use_a_constant(desk, code):
    assert desk.run(code) == ""


def test_a_class_attribute_that_a_test_changes_fails_no_command(desk, monkeypatch):
    desk.run("")
    monkeypatch.setattr(Desk, "last", 7)
    monkeypatch.setitem(Desk.nested, "b", [])
    assert desk.run("result = self.last") == "7"


def test_a_failed_command_leaves_no_change_in_its_class(desk):
    with pytest.raises(ZeroDivisionError):
        desk.run("Desk.last += 1; 1 / 0")
    assert Desk.last == 0


@pytest.mark.parametrize("keeper", ["run", "ask"])
def test_a_change_to_any_of_many_kept_objects_fails(filled, keeper):
    getattr(filled, keeper)("KEPT.update(self.tickets)")
    for number in (0, len(KEPT) // 2, len(KEPT) - 1):
        with refused("kept from an earlier call"):
            filled.run(f"KEPT[{number}].count += 1")


def test_a_change_to_a_large_kept_container_fails(desk):
    desk.run("KEPT['line'] = self.line = list(range(1000))")
    with refused("kept from an earlier call"):
        desk.run("KEPT.pop('line').append(1) or KEPT.clear()")


def test_a_query_is_searched_however_often_it_has_kept_nothing(filled):
    for _ in range(120):
        filled.ask("self.tickets[0]")
    filled.ask("KEPT[0] = self.tickets[0]")
    with refused("kept from an earlier call"):
        filled.run("KEPT[0].count += 1")


@pytest.mark.parametrize("method", ["run", "ask"])
def test_a_call_sees_no_context_of_its_caller_or_of_an_earlier_call(desk, method):
    with VARIABLE.set("caller"), pytest.raises((ZeroDivisionError, PaxosError)):
        getattr(desk, method)("VARIABLE.set('call'); decimal.getcontext().prec = 3; 1 / 0")
    with VARIABLE.set("caller"):
        seen = getattr(desk, method)("result = VARIABLE.get(), decimal.getcontext().prec")
    assert (seen, decimal.getcontext().prec) == ("('unset', 28)", 28)


@pytest.mark.parametrize("method", ["run", "ask"])
def test_a_call_that_runs_again_sees_no_context_of_its_first_run(method):
    desk = Desk()
    desk.fill(600)
    code = """
result = VARIABLE.get(), decimal.getcontext().prec
VARIABLE.set("call"); decimal.getcontext().prec = 3; self.line.sort()
"""
    with decimal.localcontext(prec=9):
        assert getattr(desk, method)(code) == "('unset', 9)"


ROUND = "result = decimal.Decimal('2.665').quantize(decimal.Decimal('0.01'))"


def test_a_plain_instance_rounds_as_its_caller_does():
    desk = Desk()
    assert desk.run(ROUND) == "2.66"
    with decimal.localcontext(rounding=decimal.ROUND_HALF_UP):
        assert desk.run(ROUND) == desk.ask(ROUND) == "2.67"


def test_a_node_rounds_as_the_code_that_has_started_it():
    with decimal.localcontext(rounding=decimal.ROUND_HALF_UP):
        cluster = LocalCluster(Desk, nodes="A", seed=1)
    with cluster:
        assert InCluster(cluster).run(ROUND) == InCluster(cluster).ask(ROUND) == "2.67"


def test_a_node_decodes_arguments_in_the_context_of_their_call():
    @dataclass
    class Probe:
        rounding: str = ""

        def __post_init__(self):
            self.rounding = decimal.getcontext().rounding

    class Till(TypedStateMachine):
        @command
        def run(self, probe: Probe) -> str:
            return probe.rounding

        @query
        def ask(self, probe: Probe) -> str:
            return probe.rounding

    with decimal.localcontext(rounding=decimal.ROUND_UP):
        cluster = LocalCluster(Till, nodes="A", seed=1)
    with cluster:
        assert cluster.call(Till.run.call(Probe())) == decimal.ROUND_UP
        assert cluster.ask(Till.ask.call(Probe())) == decimal.ROUND_UP


def test_vars_has_the_whole_state_and_nothing_else(desk):
    assert desk.run("result = sorted(vars(self))") == str(sorted(Desk._attributes))


def test_an_update_of_vars_is_stored(desk):
    desk.run("self.__dict__.update(line=[7])")
    assert desk.ask("result = self.line") == "[7]"


def test_a_deletion_from_vars_fails(desk):
    with refused("total cannot be deleted"):
        desk.run("del vars(self)['total']")


def test_threads_that_open_an_attribute_together_get_one_value():
    both_are_decoding = threading.Barrier(2)

    @dataclass
    class Box:
        items: list[int] = field(default_factory=list)

        def __post_init__(self):
            if threading.current_thread().name == "adder":
                both_are_decoding.wait(60)

    class Store(TypedStateMachine):
        box: Box = Box()

        @command
        def add(self) -> None:
            def add_one():
                self.box.items.append(1)

            threads = [threading.Thread(target=add_one, name="adder") for _ in range(2)]
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join()

    store = Store()
    store.add()
    assert store.box.items == [1, 1]


def test_a_result_that_a_cluster_refuses_for_its_size_fails_on_a_plain_instance():
    desk = Desk()
    for method in (desk.run, desk.ask):
        with pytest.raises(MisuseError, match="but the limit is"):
            method("result = 'x' * (2 << 20)")


def test_a_query_gets_one_object_for_one_frozen_record():
    @dataclass(frozen=True)
    class Bid:
        cents: int

    class Auction(TypedStateMachine):
        bids: list[Bid]

        @query
        def losing(self) -> int:
            best = max(self.bids, key=lambda bid: bid.cents)
            return sum(bid is not best for bid in self.bids)

    auction = Auction()
    auction.bids = [Bid(-cents) for cents in range(300)]
    assert auction.losing() == 299


def test_a_first_command_that_runs_again_still_stores_the_initial_values():
    class Line(TypedStateMachine):
        first: list[int] = list(range(600))
        second: int = 7

        @command
        def export(self) -> str:
            return json.dumps(self.first)

    leader = Leader(Line)
    leader.call(Line.export.call())
    assert {encode("first"), encode("second")} <= leader.tree.root.keys()
