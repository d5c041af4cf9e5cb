"""Each way to use the state equals plain Python or fails, with real containers and with views."""

# ruff: noqa: E741, RUF012, S102 - each way is a line of code, which uses short names

import dataclasses
import functools
import importlib
import warnings
from collections import ChainMap, Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, field
from datetime import UTC, datetime  # noqa: F401 - the operations use it
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

import pytest
from pydantic import BaseModel, HttpUrl, field_validator

from paxos.errors import MisuseError
from paxos.state_machine import CommandError, TypedStateMachine, command, query
from state_machine.evaluation.tree_kit import Leader, exact, plain_python, state_of

MODULES = "bisect copy heapq itertools json marshal math msgspec operator pickle random statistics"
NAMES = {name: importlib.import_module(name) for name in MODULES.split()}
NAMES |= {
    each.__name__: each for each in (ChainMap, Counter, OrderedDict, UUID, ZoneInfo, CommandError)
}
NAMES["dataclasses"] = dataclasses
KEPT = {}

with_each_size = pytest.mark.parametrize("leaf_bytes", [0, 1 << 20], ids=["views", "real"])


@dataclass
class Item:
    n: int = 0
    tags: list[int] = field(default_factory=list)

    @functools.cached_property
    def double(self):
        return 2 * self.n


@dataclass
class Special(Item):
    bonus: int = 5


@dataclass(frozen=True)
class Frozen:
    n: int


@dataclass
class Taxed:
    cents: int

    def __post_init__(self):
        self.cents *= 2


class Model(BaseModel):
    n: int = 0
    d: dict[str, int] = {}


@dataclass
class Basket:
    items: list[Item]


@dataclass
class Derived:
    cents: int

    def __post_init__(self):
        self.euros = self.cents / 100


class Cat(BaseModel):
    name: str = ""


class Dog(BaseModel):
    name: str = ""


class Loose(BaseModel, extra="allow"):
    n: int = 0


class User(BaseModel):
    name: str
    site: HttpUrl
    tags: set[str] = set()
    pet: Cat | Dog | None = None
    extra: dict[str, Any] = {}
    _visits: int = 0

    @field_validator("name")
    @classmethod
    def greet(cls, name):
        return name.strip()


class M(TypedStateMachine):
    runs_on_every_node = False

    d: dict[str, int]
    ints: dict[int, int]
    l: list[int]
    s: set[int]
    items: dict[str, Item]
    more: list[Item]
    rows: list[list[int]]
    frozen: dict[str, Frozen]
    taxed: dict[str, Taxed]
    models: dict[str, Model]
    dd: defaultdict[str, int]
    q: deque[int]
    times: list[datetime]
    ratios: dict[float, int]
    big: Item = Item(1, list(range(30)))
    n: int = 0
    forgotten = {"a": []}
    floats: list[float]
    basket: Basket = Basket([Item(i) for i in range(9)])
    derived: dict[str, Derived] = {"a": Derived(5)}
    users: dict[str, User]
    loose: Loose = Loose()

    def __init__(self):
        self.local = []
        self.users = {"a": User(name="a", site="https://example.com")}
        self.d = {f"k{i}": i for i in range(30)}
        self.ints = {i: i for i in range(30)}
        self.l, self.s = list(range(30)), set(range(30))
        self.items = {f"k{i}": Item(i, [i]) for i in range(9)}
        self.frozen, self.models = {"a": Frozen(1)}, {"a": Model()}
        self.ratios = {float(i): i for i in range(9)}

    @functools.cached_property
    def total(self):
        return sum(self.l)

    @command
    def run(self, code: str) -> str:
        names = {**globals(), **NAMES, "self": self, "r": None}
        exec(code, names)
        return repr(exact(names["r"]))

    @query
    def ask(self, code: str) -> None:
        exec(code, {**globals(), **NAMES, "self": self})


AS_IN_PYTHON = [
    "a = self.d; a['x'] = 1; r = self.d['x']",
    "a = self.items['k1']; b = self.items['k1']; a.n += 1; b.n += 1; r = a is b",
    "heapq.heappush(self.l, -1); r = heapq.heappop(self.l), heapq.heappop(self.l)",
    "self.l.reverse(); heapq.heapify(self.l); r = heapq.nsmallest(2, self.l)",
    "self.l.sort(reverse=True); random.Random(1).shuffle(self.l)",
    "bisect.insort(self.l, 7); r = bisect.bisect(self.l, 9)",
    "dict.update(self.d, x=1); dict.__setitem__(self.d, 'y', 2)",
    "list.append(self.l, 1); set.add(self.s, 99)",
    "r = dict.get(self.d, 'k1')",
    "operator.setitem(self.d, 'x', 1); operator.iadd(self.l, [1])",
    "r = isinstance(self.d, dict), isinstance(self.l, list), isinstance(self.s, set)",
    "match self.d:\n case dict({'k1': r}): pass",
    "match self.l:\n case [a, *r]: pass",
    "r = json.dumps(self.d)",
    "r = json.dumps({'l': self.l}, indent=1)",
    "r = json.dumps(self.d, default=str)",
    "r = msgspec.json.encode(self.d), msgspec.to_builtins(self.items)",
    "r = pickle.loads(pickle.dumps(self.d))",
    "r = dataclasses.asdict(self.big)",
    "r = Model(d=self.d).model_dump_json()",
    "self.models['a'].d = self.d.copy(); self.models['a'].n += 1",
    "r = dict(self.d), {**self.d}, [*self.l], set(self.s), {0: 0} | self.ints, [1] + self.l",
    "r = Counter(self.d), OrderedDict(self.d), ChainMap(self.d)['k1'], '%(k1)s' % self.d",
    "r = self.d == dict(self.d), list(self.l) == self.l, {1} <= self.s, f'{self.l}'",
    "c = copy.copy(self.items); c['k1'].n = 50; del c['k2']",
    "c = copy.deepcopy(self.items); c['k1'].n = 50",
    "for i in list(self.items.values()): i.tags.append(1)",
    "max(self.items.values(), key=lambda i: i.n).n = 0",
    "vars(self.items['k1'])['n'] = 7; object.__setattr__(self.items['k2'], 'n', 8)",
    "self.items['k1'].n += 1; r = self.items['k1'].double",
    "self.more.append(a := Item()); a.n = 3",
    "self.more.append(self.items.pop('k1'))",
    "self.big.tags, self.l = self.l, self.big.tags; self.l.append(1)",
    "self.big = dataclasses.replace(self.big, n=4)",
    "g = (i for i in self.items.values()); next(g).n = 9",
    "k = self.d.keys(); self.d['x'] = 1; r = len(k)",
    "r = self.ints[1.0], self.ints[True], self.ints.get('1'), self.ratios[1], 1.0 in self.s",
    "r = self.dd['missing']",
    "setattr(self, 'n', 4); vars(self)['n'] += 1",
    "self.d.pop('k0'); self.d['k0'] = 0",
    "try: r = json.dumps(self.d)\nexcept TypeError: raise CommandError('bad')",
    "r = bytes(self.l), ','.join(self.d), marshal.loads(marshal.dumps(dict(self.d)))",
    "r = dataclasses.asdict(self.basket), dataclasses.astuple(self.basket)",
    "r = [dataclasses.asdict(item) for item in self.items.values()]",
    "r = json.dumps(self.items, default=dataclasses.asdict, sort_keys=True)",
    "r = sorted(self.items.values(), key=lambda i: -i.n), sorted(self.s), sorted(self.d.items())",
    "r = random.Random(1).choice(self.l), random.Random(1).sample(self.l, 3)",
    "r = random.Random(1).choices(self.l, weights=self.l), statistics.median(self.l)",
    "r = list(itertools.islice(self.d.items(), 2, 5)), next(reversed(self.d)), self.l[-3:]",
    "r = self.d.keys() & {'k1', 'x'}, self.d.keys() == self.d.keys(), ('k1', 1) in self.d.items()",
    "r = self.d.keys() - self.items.keys(), 3 in self.d.values(), str(self.d.keys())",
    "r = type(self.d)(self.d), self.d.__class__(a=1), self.d.fromkeys('ab')",
    "self.s -= {1, 2}; self.s |= {77}; self.s &= {5, 77, 78}; r = self.s.isdisjoint([5])",
    "r = self.d == {}, self.l == [], self.l != [], bool(self.s), self.l < [1], self.l * 2",
    "for k in self.d: self.d[k] += 1",
    "for k, item in self.items.items(): self.items[k] = Item(item.n + 1)",
    "for k in list(self.d): del self.d[k]",
    "self.l = [n for n in self.l if n % 2]; self.d = dict(sorted(self.d.items(), reverse=True))",
    "self.l[:] = self.l[5:]; del self.l[::3]; self.l += self.l",
    "while self.l: self.n += self.l.pop()",
    "self.rows.append(self.l[:]); self.rows[0].append(1); self.l.clear()",
    "self.rows.append(self.l); self.l = []",
    "self.q = deque([1, 2, 3], maxlen=2); self.q.append(4)",
    "self.dd = defaultdict(int, a=1)",
    "self.floats += [math.nan, math.inf, -0.0]; r = len(self.floats)",
    "self.ratios[0.5] = 1; r = self.ratios[2], self.ratios.get(1e30), self.ratios[True]",
    "self.ratios[-0.0] += 5; r = self.ratios.pop(0); self.ratios[-0.0] = 1; self.ratios[0] += 1",
    "self.ratios[20] = 1; r = self.ratios[20.0]; self.ratios[20.0] = self.ratios.pop(20)",
    "self.times += [datetime(2030, 1, 1), datetime(2030, 1, 1, tzinfo=UTC)]",
    "object.__setattr__(self.frozen['a'], 'n', 2)",
    "self.users['b'] = User(name=' b ', site='https://example.com/')",
    "self.users['a'].tags.add('x'); r = self.users['a'].model_dump(mode='json')",
    "r = self.users['a'].model_dump_json()",
    "self.users['b'] = self.users['a'].model_copy(deep=True, update={'name': 'b'})",
    "self.users['a'].pet = Dog(); self.users['a'].extra['k'] = [1, {'x': None}]",
    "self.users['a'].pet = Cat()",
    "self.loose.color = 'red'; self.loose.n += 1",
    "self.derived['a'].cents += 1; r = self.derived['a'].euros",
    "other = copy.deepcopy(self); other.d['k1'] = 9; r = other.d['k1'], self.d['k1']",
    "self.local.append(1); r = self.local[-1]",
    "r = type(self).__name__, self.forgotten",
]

REFUSED = {
    "self.items['x'] = self.items['k1']": "two places of items",
    "self.more.append(self.items['k1'])": "stored in both",
    "self.more += self.items.values()": "stored in both",
    "self.more.append(max(self.items.values(), key=lambda i: i.n))": "stored in both",
    "self.rows = [[0] * 3] * 3": "two places",
    "self.items['k1'].tags = self.l": "stored in both",
    "self.items['x'] = dataclasses.replace(self.items['k1'])": "two places",
    "self.forgotten['a'].append(1)": "forgotten is not state",
    "self.cache = {}": "cache is not state",
    "self.local = [1]": "local is not state",
    "self.items['k1'].note = 'x'": "note is not a field",
    "self.derived['a'].euros = 9": "euros is not a field",
    "self.users['a']._visits += 1": "_visits is not a field",
    "self.items['x'] = Special()": "it would be read back as",
    "self.d['x'] = 'text'": "cannot hold",
    "self.d[1] = 1": "cannot hold",
    "self.d[UUID(int=1)] = 1": "cannot hold",
    "self.d = None": "cannot hold",
    "self.n = 1 << 70": "cannot hold",
    "self.l = {1, 2}": "cannot hold",
    "self.l = deque(maxlen=2)": "lose its maxlen",
    "self.l = (i for i in range(3))": "cannot hold",
    "self.taxed['a'] = Taxed(1)": "each read would change",
    "self.dd = defaultdict(lambda: 100)": "default_factory",
    "self.users['a'].extra['k'] = {1}": "without a type",
    "self.d; del self.d": "cannot be deleted",
    "for k in self.d: del self.d[k]": "changed size",
}


def started(leaf_bytes):
    KEPT.clear()
    leader = Leader(M, leaf_bytes)
    leader.call(M.run.call(""))
    return leader


@with_each_size
@pytest.mark.parametrize("code", AS_IN_PYTHON)
def test_it_equals_plain_python(code, leaf_bytes):
    plain, leader = plain_python(M), started(leaf_bytes)
    with warnings.catch_warnings(action="error"):
        assert leader.call(M.run.call(code)) == plain.run(code)
    assert leader.state() == state_of(plain, leader.blueprint.hints)


@with_each_size
@pytest.mark.parametrize("code", REFUSED)
def test_it_fails_and_changes_nothing(code, leaf_bytes):
    leader = started(leaf_bytes)
    with pytest.raises((MisuseError, RuntimeError), match=REFUSED[code]):
        leader.call(M.run.call(code))
    assert leader.changes == []


@with_each_size
@pytest.mark.parametrize(
    "code",
    [
        "KEPT.setdefault('it', self.d)['x'] = len(self.d) + self.n",
        "KEPT.setdefault('it', self.l).append(1)",
        "KEPT.setdefault('it', self.items['k1']).n += 1",
        "KEPT.setdefault('it', self.items['k1'].tags).append(1)",
        "KEPT.setdefault('it', list(self.items.values()))[3].tags.append(1)",
        "KEPT.setdefault('it', self).n = 5",
        "KEPT.setdefault('it', self.users['a']).tags.add(str(self.n))",
    ],
)
def test_a_change_through_what_an_earlier_call_has_kept_fails(code, leaf_bytes):
    leader = started(leaf_bytes)
    leader.call(M.run.call(code + "; self.n += 1"))
    with pytest.raises(MisuseError, match="kept from an earlier call"):
        leader.call(M.run.call(code))


@with_each_size
def test_a_kept_record_may_be_changed_and_stored_again(leaf_bytes):
    leader = started(leaf_bytes)
    for _ in range(3):
        leader.call(M.run.call("self.items['x'] = it = KEPT.setdefault('it', Item()); it.n += 1"))
    assert leader.read(lambda machine: machine.items["x"].n) == 3


@with_each_size
def test_a_kept_record_that_changes_between_commands_fails_none(leaf_bytes):
    leader = started(leaf_bytes)
    leader.call(M.run.call("KEPT['it'] = self.items['k1']"))
    KEPT["it"].n = 50
    assert leader.call(M.run.call("r = self.items['k1'].n")) == "'1'"


@with_each_size
def test_reads_and_failed_commands_change_nothing(leaf_bytes):
    leader = started(leaf_bytes)
    before = list(leader.tree.snapshot()), leader.state()
    for code in AS_IN_PYTHON:
        leader.read(functools.partial(M.ask.function, code=code))
        with pytest.raises(ZeroDivisionError):
            leader.call(M.run.call(code + "\n1 / 0"))
    assert (list(leader.tree.snapshot()), leader.state()) == before


@with_each_size
def test_reading_writes_nothing(leaf_bytes):
    leader = started(leaf_bytes)
    leader.call(M.run.call("self.s |= {99, -5}; self.s.add(64); self.floats.append(math.nan)"))
    leader.call(M.run.call("self.s.add(-7); self.users['a'].tags |= set('qwerty')"))
    leader.call(M.run.call("r = [repr(getattr(self, name)) for name in M.__annotations__]"))
    assert leader.changes == []
