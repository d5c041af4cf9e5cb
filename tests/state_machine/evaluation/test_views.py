"""What views cost, when they fall back, and how threads share them."""

# ruff: noqa: S102 - each test passes the body of its command as text

import heapq
import json
import logging
import random
import sys
import time
from collections import Counter, OrderedDict, defaultdict, deque
from concurrent.futures import ThreadPoolExecutor  # noqa: F401 - for the commands
from contextlib import suppress
from copy import deepcopy
from dataclasses import dataclass
from decimal import Decimal

import pytest

from paxos.state_machine import CommandError, TypedStateMachine, command, query
from paxos.state_machine._evaluation.execution import Execution
from paxos.state_machine._evaluation.shapes import Shape
from state_machine.evaluation.tree_kit import Leader, plain_python, state_of

SIZE = 3000
RUNS = []


@dataclass(frozen=True)
class Money:
    amount: Decimal
    currency: str


@dataclass
class Host:
    passed: list[int]

    def __post_init__(self):
        time.sleep(0)  # lets another thread run in the middle of decoding


class Store(TypedStateMachine):
    numbers: list[int]
    queue: deque[int]
    free: set[int]
    stock: dict[int, int]
    cache: OrderedDict[int, int]
    counts: Counter[int]
    groups: defaultdict[int, list[int]]
    hosts: dict[int, Host]
    levels: dict[Decimal, int]
    limits: dict[Decimal | None, int]
    ratios: dict[float, int]
    prices: set[Money]
    frozen: frozenset[int]

    def execute(self, code):
        RUNS.append(code)
        names = {**globals(), "self": self, "r": None}
        exec(code, names)
        return repr(names["r"])

    @command
    def run(self, code: str) -> str:
        return self.execute(code)

    @command(atomic=True)
    def undone(self, code: str) -> None:
        self.execute(code)
        raise CommandError

    def attempt(self, code):
        with suppress(CommandError):
            self.undone(code)

    @query
    def ask(self, code: str) -> str:
        return self.execute(code)

    @command
    def push(self) -> None:
        heapq.heappush(self.numbers, 1)

    @query
    def export(self) -> str:
        return json.dumps(self.numbers, default=lambda _: None)

    @query
    def has(self) -> bool:
        return 1 in self.frozen


FILL = f"""
self.numbers = list(range({SIZE}))
self.free = set(self.numbers)
self.stock = dict.fromkeys(self.numbers, 1)
self.cache = OrderedDict(self.stock)
self.counts = Counter(self.stock)
self.levels = dict.fromkeys(map(Decimal, self.numbers), 1)
self.prices = set(Money(amount, "EUR") for amount in self.levels)
"""


def store(code=FILL, leaf_bytes=512):
    leader = Leader(Store, leaf_bytes)
    leader.call(Store.run.call(code))
    RUNS.clear()
    return leader


def dry_run(leader, code):
    return leader.read(lambda machine: machine.execute(code))


@pytest.fixture
def decoded_bytes(monkeypatch):
    """The size of each whole value, and of each run of values, that is decoded."""
    sizes = []
    decode, decode_all = Execution._decode, Shape.decode_all

    def one(call, shape, data, path):
        sizes.append(len(data))
        return decode(call, shape, data, path)

    def many(shape, leaves):
        sizes.append(sum(map(len, leaves)))
        return decode_all(shape, leaves)

    monkeypatch.setattr(Execution, "_decode", one)
    monkeypatch.setattr(Shape, "decode_all", many)
    return sizes


@pytest.mark.parametrize(
    "code",
    [
        "r = {1} & self.free, self.free & {1}, {1, -1} - self.free, {1} <= self.free",
        "r = {1} & self.stock.keys(), self.stock.keys() >= {1}, self.free.isdisjoint([1])",
        "wanted = {1, -1}; wanted &= self.free; wanted -= self.free; self.free -= {1}",
        "self.cache.move_to_end(7, last=False); r = next(iter(self.cache))",
        "self.levels[Decimal('7.00')] += 1; self.levels[Decimal('0.5')] = 1",
        "self.prices.remove(Money(Decimal('7.0'), 'EUR'))",
        "self.counts.update([1, 2]); self.counts.subtract({3: 1})",
        "r = isinstance(self.stock, dict), isinstance(self.numbers, (set, tuple))",
        "match self.stock:\n case dict({7: r}): pass",
        "r = json.dumps([self.numbers[1]], default=str), hasattr(self.numbers, 'keys')",
    ],
)
def test_it_decodes_only_what_it_touches(code, decoded_bytes):
    leader = store()
    leader.call(Store.run.call("r = -1 in self.levels, Money(Decimal(-1), '') in self.prices"))
    decoded_bytes.clear()
    RUNS.clear()
    leader.call(Store.run.call(code))
    assert (len(RUNS), sum(decoded_bytes) < 100) == (1, True)


@pytest.mark.parametrize(
    "step",
    [
        "self.free.pop()",
        "self.stock.popitem()",
        "self.cache.popitem(last=False)",
        "del self.cache[next(iter(self.cache))]",
        "self.cache[-n - 1] = 1; self.cache.popitem(last=False)",
        "self.cache.move_to_end(n, last=False)",
    ],
)
@pytest.mark.long
def test_draining_takes_linear_time(step):
    leader = store(FILL.replace(str(SIZE), "20_000"))

    def seconds(count):
        loop = f"for n in range({count}): {step}"
        code = f"began = time.thread_time()\n{loop}\nr = time.thread_time() - began"
        return min(float(dry_run(leader, code)) for _ in range(3))

    assert seconds(20_000) < 30 * seconds(2000)


def random_steps(chance):
    """Each spelling of a Decimal is the same key, and the first one stays."""
    key = f"Decimal('{chance.randrange(4)}{chance.choice(['', '.0', '.00', '.50', '.5'])}')"
    number = chance.randrange(8)
    return [
        f"self.levels[{key}] = {number}",
        f"r = self.levels.pop({key}, None)",
        f"r = self.levels.get({key}), {number} in self.levels",
        f"self.prices ^= {{Money({key}, 'EUR')}}",
        f"self.cache[{number}] = {chance.randrange(99)}",
        f"r = {number} in self.cache and self.cache.move_to_end({number}, {number % 3 == 0})",
        f"r = self.cache and self.cache.popitem({number % 2})",
        "r = list(self.cache.items()), list(reversed(self.cache))",
    ]


@pytest.mark.parametrize("seed", range(3))
def test_inexact_keys_and_moved_keys_equal_plain_python(seed):
    chance = random.Random(seed)
    plain, leader = plain_python(Store), store("", leaf_bytes=0)
    for _ in range(150):
        steps = [chance.choice(random_steps(chance)) for _ in range(8)]
        code = "; ".join(steps[: chance.randrange(1, 6)])
        undone = f"self.attempt({'; '.join(steps[5:])!r}); "
        if chance.random() < 0.2:  # a command that is not chosen
            chosen, leader.tree = leader.tree, leader.tree.fork()
            leader.call(Store.run.call("; ".join(steps)))
            leader.tree = chosen
        assert dry_run(leader, code) == deepcopy(plain).run(code), seed
        assert leader.call(Store.run.call(undone + code)) == plain.run(code), seed
        assert leader.state() == state_of(plain, leader.blueprint.hints), seed


def test_a_key_of_one_byte_that_is_added_again_hides_no_other_key():
    leader = store("self.limits = {None: 0, Decimal(1): 1}", leaf_bytes=0)
    leader.call(
        Store.run.call("self.limits[Decimal('2.5')] = 2; self.limits[None] = self.limits.pop(None)")
    )
    leader.call(Store.run.call("self.limits[Decimal('2.50')] = 3"))
    assert leader.ask(Store.ask.call("r = list(self.limits.values())")) == "[1, 3, 0]"


def test_a_decimal_finds_the_float_key_that_it_equals():
    leader = store("self.ratios = {1.5: 1}", leaf_bytes=0)
    assert leader.ask(Store.ask.call("r = self.ratios.get(Decimal('1.5'))")) == "1"


IN_THREADS = """
stock, hosts, free, queue = self.stock, self.hosts, self.free, self.queue
numbers, groups, cache = self.numbers, self.groups, self.cache
def work(thread):
    for n in range(200):
        {}
with ThreadPoolExecutor(4) as pool:
    list(pool.map(work, range(4)))
"""


@pytest.mark.parametrize(
    ("step", "check"),
    [
        ("hosts[n].passed.append(thread)", "sum(len(it.passed) for it in self.hosts.values())"),
        ("numbers.append(queue.popleft())", "len(set(self.numbers) - {-1})"),
        ("numbers.insert(n, free.pop())", "len(set(self.numbers) - {-1})"),
        ("groups[n].append(thread)", "sum(map(len, self.groups.values()))"),
        ("groups.setdefault(n, []).append(thread)", "sum(map(len, self.groups.values()))"),
        ("stock[cache.popitem(last=False)[0]] = 1", "len(self.stock) - 1"),
    ],
)
def test_threads_of_a_command_lose_nothing(step, check, request):
    leader = store(
        "self.hosts = {n: Host([]) for n in range(200)}; self.numbers = [-1]; self.stock[-1] = 1\n"
        "self.queue.extend(range(800)); self.free.update(range(800)); self.groups[-1] = []\n"
        "self.cache.update(dict.fromkeys(range(800), 1))",
        leaf_bytes=0,
    )
    usual = sys.getswitchinterval()
    request.addfinalizer(lambda: sys.setswitchinterval(usual))
    sys.setswitchinterval(1e-6)
    leader.call(Store.run.call(IN_THREADS.format(step)))
    assert leader.ask(Store.ask.call(f"r = {check}")) == "800"


@pytest.mark.parametrize(
    ("name", "step"), [("numbers", "pass"), ("stock", "pass"), ("stock", "stock[n] = 2")]
)
def test_threads_that_share_an_iterator_get_each_item_once(name, step, request):
    code = f"""
items, stock, r = iter(self.{name}), self.stock, []
def work(_):
    for n in items:
        r.append(n); {step}
with ThreadPoolExecutor(4) as pool:
    list(pool.map(work, range(4)))
r = sorted(r) == list(range({SIZE}))
"""
    leader = store()
    usual = sys.getswitchinterval()
    request.addfinalizer(lambda: sys.setswitchinterval(usual))
    sys.setswitchinterval(1e-6)
    assert {dry_run(leader, code) for _ in range(5)} == {"True"}


def test_a_thread_that_handles_a_refusal_gets_the_real_container():
    leader = store()
    leader.call(
        Store.run.call(IN_THREADS.format("with suppress(TypeError): heapq.heappop(numbers)"))
    )
    assert leader.ask(Store.ask.call("r = len(self.numbers)")) == str(SIZE - 800)


@pytest.mark.parametrize(
    ("method", "place"), [("push", "numbers"), ("export", "numbers"), ("has", "frozen")]
)
def test_a_method_that_decodes_a_large_container_is_logged_once(method, place, caplog):
    leader = store("self.numbers = list(range(9000)); self.frozen = frozenset(self.numbers)")
    function = getattr(Store, method)
    with caplog.at_level(logging.WARNING):
        for _ in range(3):
            (leader.call if method == "push" else leader.ask)(function.call())
            leader.evaluator._plans.clear()
    line = function.function.__code__.co_firstlineno + 2
    assert [message.partition(", so")[0] for message in caplog.messages] == [
        f"Store.{method} decodes all of {place}, at {__file__}:{line}"
    ]


def test_a_small_container_is_not_logged(caplog):
    store("self.numbers = list(range(400))").call(Store.push.call())
    assert caplog.messages == []
