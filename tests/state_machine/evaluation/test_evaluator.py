"""Errors, inner calls, limits, costs, and the instance that `server.machine` returns."""

import copy
import heapq
import json
from collections import defaultdict
from dataclasses import dataclass, field

import pytest
from msgspec import Struct
from pydantic import BaseModel

from paxos.errors import MisuseError
from paxos.state_machine import CommandError, Outbox, Timers, TypedStateMachine, command, query
from paxos.state_machine._evaluation.blueprint import blueprint_of
from paxos.state_machine._evaluation.evaluator import Evaluator
from paxos.state_machine._evaluation.standing_view import become_view
from paxos.state_machine._tree.tree import Tree
from paxos.state_machine._tree.watches import CLOCK
from state_machine.evaluation.tree_kit import CONTEXT, Leader

# ruff: noqa: S102 - each test passes the body of its command as text

DECODED = []
RUNS = []


@dataclass
class Order:
    cents: int = 0
    tags: list[str] = field(default_factory=list)


@dataclass
class Counted:
    n: int

    def __post_init__(self):
        DECODED.append(self.n)


class Line(Struct):
    orders: list[Order]


class Model(BaseModel):
    roles: set[str]


@dataclass(frozen=True)
class Frozen:
    n: int


class Shop(TypedStateMachine):
    orders: dict[int, Order]
    counted: dict[int, Counted]
    lines: list[Line]
    models: list[Model]
    frozen: dict[int, Frozen]
    heap: list[int]
    by_time: dict[float, Counted]
    blobs: dict[int, bytes]
    n: int = 0
    timers: Timers
    mail: Outbox[list[int]]

    def execute(self, code, **names):
        RUNS.append(code)
        names |= {**globals(), "self": self, "heapq": heapq, "r": None}
        exec(code, names)
        return repr(names["r"])

    @command
    def run(self, code: str) -> str:
        return self.execute(code)

    @command(atomic=False)
    def keep(self, code: str) -> str:
        return self.execute(code)

    @command(atomic=True)
    def undone(self, code: str, order: Order | None = None) -> str:
        return self.execute(code, order=order)

    @command(adds_data=False)
    def shrink(self) -> None:
        self.orders.clear()

    @command
    def wrong(self) -> int:
        self.n += 1
        return "text"

    @query
    def ask(self, code: str) -> str:
        return self.execute(code)

    @query
    def everything(self) -> tuple[dict[int, Order], list[int]]:
        return self.orders, self.heap

    def attempt(self, code, order=None):
        try:
            self.undone(code + "; raise CommandError('no')", order)
        except CommandError:
            return
        raise AssertionError

    def on_new_cluster(self, position):
        self.n = position


def shop(code="", leaf_bytes=512):
    leader = Leader(Shop, leaf_bytes)
    leader.call(Shop.run.call(code))
    DECODED.clear()
    RUNS.clear()
    return leader


ORDERS = "self.orders = {n: Order(n) for n in range(2000)}; self.heap = list(range(2000))"


@pytest.mark.parametrize("error", ["CommandError", "ValueError", "KeyboardInterrupt"])
def test_any_exception_undoes_a_command(error):
    leader = shop()
    call = Shop.run.call(f"self.n = 1; self.mail.put([1]); raise {error}")
    evaluation = leader.evaluator.command(leader.tree.root, call.payload, CONTEXT)
    assert (evaluation.changes, evaluation.effects) == (b"", ())
    assert type(evaluation.error).__name__ == error


def test_a_result_of_the_wrong_type_undoes_a_command():
    leader = shop()
    with pytest.raises(MisuseError, match="return type"):
        leader.call(Shop.wrong.call())
    assert leader.changes == []


@pytest.mark.parametrize(("error", "kept"), [(CommandError, 1), (ValueError, 0)])
def test_atomic_false_keeps_changes_only_after_a_command_error(error, kept):
    leader = shop()
    with pytest.raises(error):
        leader.call(Shop.keep.call(f"self.n = 1; self.mail.put([1]); raise {error.__name__}"))
    assert (leader.read(lambda it: it.n), len(leader.last.effects)) == (kept, kept)


@pytest.mark.parametrize("leaf_bytes", [0, 1 << 20])
def test_an_inner_atomic_command_undoes_its_effects_and_its_arguments(leaf_bytes):
    leader = shop("self.orders[1] = Order(1)", leaf_bytes)
    code = """
held, new = self.orders[1], Order(2)
held.cents += 10
self.mail.put([1])
self.attempt("order.tags.append('x'); order.cents = 0; self.mail.put([2]); self.n = 9", new)
self.attempt("self.orders[1].tags.append('y'); del self.orders[1]; self.orders[3] = Order()")
held.cents += 100
r = new, self.orders, self.n
"""
    expected = Order(2), {1: Order(111)}, 0
    assert leader.call(Shop.run.call(code)) == repr(expected)
    assert leader.read(lambda it: it.orders) == {1: Order(111)}
    assert len(leader.last.effects) == 1


def test_a_batch_of_inner_atomic_commands_saves_each_record_a_few_times_at_most(monkeypatch):
    from paxos.state_machine._evaluation import undo

    saved = []

    class Contents(undo.Contents):
        def __init__(self, value):
            super().__init__(value)
            saved.append(len(self.items))

    monkeypatch.setattr(undo, "Contents", Contents)
    leader = shop()
    inner = "self.orders[order.cents] = order; self.heap.append(1)"
    leader.call(Shop.run.call(f"for n in range(2000): self.undone({inner!r}, Order(n))"))
    assert sum(saved) < 30 * 2000
    assert leader.read(lambda it: len(it.orders)) == 2000


def test_a_key_that_is_a_float_is_found_without_decoding_the_others():
    leader = shop("self.by_time = {n / 2: Counted(n) for n in range(2000)}")
    leader.call(Shop.run.call("r = self.by_time[3.5]"))
    assert DECODED == [7]


def test_a_command_decodes_only_the_records_that_it_reads():
    leader = shop("self.counted = {n: Counted(n) for n in range(2000)}")
    leader.call(Shop.run.call("r = self.counted[7], len(self.counted), 8 in self.counted"))
    assert DECODED == [7]


@pytest.mark.parametrize(
    "code",
    [
        "self.orders[5].tags.append('x')",
        "self.orders.clear(); self.heap.clear()",
        "self.orders = {}; self.heap = []",
        "del self.heap[5:]; self.heap.insert(2, 9)",
        "for order in self.orders.values(): order.cents += order.cents == 7",
        "heapq.heappush(self.heap, 5000)",
    ],
)
def test_a_small_change_to_a_large_container_is_a_small_record(code):
    leader = shop(ORDERS)
    leader.call(Shop.run.call(code))
    assert 0 < len(leader.last.changes) < 100


def test_many_scattered_deletions_equal_plain_python():
    code = "for n in range(2500): del self.heap[2 * n]"
    leader = shop("self.heap = list(range(9000))")
    leader.call(Shop.run.call(code))
    expected = list(range(9000))
    for n in range(2500):
        del expected[2 * n]
    assert leader.read(lambda it: it.heap) == expected


def test_a_method_that_needs_a_real_list_runs_twice_only_once():
    leader = shop(ORDERS)
    for _ in range(5):
        leader.call(Shop.run.call("heapq.heappush(self.heap, -1)"))
    assert len(RUNS) == 6


def test_a_command_can_change_24_mib():
    leader = shop("self.blobs = {n: bytes(100) for n in range(99)}")
    leader.call(Shop.run.call("self.blobs.update({n: bytes(1024) for n in range(24 << 10)})"))
    assert leader.last.growth > 24 << 20


def test_a_larger_change_fails_and_names_the_limit():
    leader = shop()
    with pytest.raises(MisuseError, match="the limit is 32 MiB"):
        leader.call(Shop.run.call("self.blobs[1] = bytes(33 << 20)"))
    assert leader.changes == []


def test_only_adds_data_false_may_exceed_the_capacity():
    leader = shop(ORDERS)
    assert leader.last.adds_data is not False
    leader.call(Shop.shrink.call())
    assert leader.last.adds_data is False
    assert leader.last.growth < 0


def test_views_can_be_results_jobs_and_arguments_of_errors():
    leader = shop(ORDERS)
    assert leader.ask(Shop.everything.call()) == (
        {n: Order(n) for n in range(2000)},
        [*range(2000)],
    )
    leader.call(Shop.run.call("self.mail.put(self.heap)"))
    assert len(leader.last.effects[0].job) > 2000
    with pytest.raises(KeyError) as raised:
        leader.call(Shop.run.call("raise KeyError(self.heap)"))
    assert raised.value.args == (list(range(2000)),)


def test_the_result_of_a_local_read_has_no_view():
    result = shop(ORDERS).read(lambda it: {"heap": (it.heap,), "keys": it.orders.keys()})
    assert json.dumps(result["heap"]) == json.dumps([list(range(2000))])
    assert 5 in result["keys"]


def test_a_repeated_scan_sees_no_change_of_an_earlier_query():
    leader = shop(
        ORDERS + "; self.lines = [Line([Order(), Order()]) for _ in range(400)]"
        "; self.models = [Model(roles={'a'}) for _ in range(400)]"
    )
    code = """
r = sum(len(o.tags) + o.cents for o in self.orders.values()), self.lines[:], self.models[:]
r = repr(r)
for order in [*self.orders.values(), *(o for line in self.lines for o in line.orders)]:
    order.tags.append("x"); order.cents += 1
for model in self.models: model.roles.add("b")
"""
    assert len({leader.ask(Shop.ask.call(code)) for _ in range(3)}) == 1


@pytest.mark.parametrize("change", ["self.frozen[1500] = Frozen(0)", "del self.frozen[1500]"])
def test_a_repeated_scan_sees_a_command_in_between(change):
    leader = shop("self.frozen = {n: Frozen(n) for n in range(2000)}")
    total = Shop.ask.call("r = sum(each.n for each in self.frozen.values())")
    before = int(leader.ask(total))
    leader.call(Shop.run.call(change))
    assert int(leader.ask(total)) == before - 1500


def test_a_scan_yields_the_record_that_the_query_has_changed():
    code = """
scan = iter(self.orders.values()); next(scan)
self.orders[1500].cents = -1
r = min(order.cents for order in scan), min(order.cents for order in self.orders.values())
"""
    assert shop(ORDERS).ask(Shop.ask.call(code)) == "(-1, -1)"


def test_a_query_that_reads_the_time_says_so():
    reads = set()
    shop().ask(Shop.ask.call("self.timers.now()"), reads)
    assert CLOCK in reads


def test_prepare_writes_the_schema_and_the_initial_values_once():
    leader = Leader(Shop)
    leader.tree.apply(leader.evaluator.prepare(leader.tree.root, CONTEXT).changes)
    assert len(leader.tree.root) == len(leader.blueprint.hints) + 1
    assert leader.evaluator.prepare(leader.tree.root, CONTEXT).changes == b""


def test_on_new_cluster_changes_the_state():
    leader = shop()
    leader.tree.apply(leader.evaluator.new_cluster(leader.tree.root, 77, CONTEXT).changes)
    assert leader.read(lambda it: it.n) == 77


def standing(leader):
    own = Shop()
    become_view(own, blueprint_of(own), leader.tree, lambda: CONTEXT)
    return own


def test_the_standing_instance_shows_the_current_state():
    leader = shop(ORDERS)
    own = standing(leader)
    leader.call(Shop.run.call("self.n = 5"))
    assert isinstance(own, Shop)
    assert (own.n, own.ask("r = self.n"), own.execute("r = self.n")) == (5, "5", "5")
    assert json.dumps(own.heap) == json.dumps(list(range(2000)))
    assert copy.deepcopy(own).orders[3] == Order(3)


def test_a_large_attribute_of_the_standing_instance_stays_as_it_was_read():
    leader = shop("self.blobs = {n: bytes(1000) for n in range(1000)}")
    blobs = standing(leader).blobs
    leader.call(Shop.run.call("del self.blobs[1]"))
    assert (len(blobs), blobs[1]) == (1000, bytes(1000))


def test_a_dropped_attribute_of_the_standing_instance_costs_no_copy():
    leader = shop("self.blobs = {n: bytes(1000) for n in range(1000)}")
    root = leader.tree.root
    assert standing(leader).blobs[1] == bytes(1000)
    leader.call(Shop.run.call("del self.blobs[1]"))
    assert leader.tree.root is root


@pytest.mark.parametrize("code", ["self.n = 1", "self.run('')", "self.mail.put([1])", "del self.n"])
def test_the_standing_instance_refuses_a_change(code):
    with pytest.raises(MisuseError, match="only a command"):
        standing(shop()).execute(code)


def test_a_command_cannot_use_the_instance_that_init_has_kept():
    class Router(TypedStateMachine):
        runs_on_every_node = False
        seen: list[int]

        def __init__(self):
            self.handlers = [self.note]

        def note(self):
            self.seen.append(1)

        @command
        def route(self) -> None:
            self.handlers[0]()

    own, tree = Router(), Tree()
    blueprint = blueprint_of(own)
    become_view(own, blueprint, tree, lambda: CONTEXT)
    evaluation = Evaluator(blueprint).command(tree.root, Router.route.call().payload, CONTEXT)
    assert "kept from `__init__`" in str(evaluation.error)


def test_an_initial_value_gives_a_plain_dict_its_factory():
    class Tally(TypedStateMachine):
        counts: dict[str, int] = defaultdict(int)  # noqa: RUF012 - each instance gets a copy
        groups: dict[str, list[int]]

        def __init__(self):
            self.groups = defaultdict(list)

        @command
        def add(self) -> int:
            self.groups["a"].append(1)
            self.counts["a"] += 1
            return self.counts["a"]

    assert Leader(Tally).call(Tally.add.call()) == 1


def test_a_command_cannot_assign_a_slot():
    class Slotted(TypedStateMachine):
        __slots__ = ("last",)
        runs_on_every_node = False

        @command
        def note(self) -> None:
            self.last = 1

    with pytest.raises(MisuseError, match="last is not state"):
        Leader(Slotted).call(Slotted.note.call())


@dataclass(frozen=True)
class FrozenError(Exception):
    heap: list[int]


def test_a_frozen_error_reaches_the_caller():
    leader = shop(ORDERS)
    call = Shop.run.call("raise FrozenError(self.heap)")
    error = leader.evaluator.command(leader.tree.root, call.payload, CONTEXT).error
    assert error.heap == list(range(2000))
