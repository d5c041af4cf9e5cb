"""A watched query of a typed machine reruns if what it read has changed, and rarely otherwise."""

import os
from random import Random

import pytest

from engine.generated_machines import module_with, random_code
from engine.watchers import Watchers
from paxos._engine.calls.tracked_queries import MAX_AGE, LastRuns
from paxos.objects import with_objects
from paxos.state_machine._watching.reads import MAX_SEARCHED, MAX_TOPICS
from paxos.state_machine._watching.tracking import MAX_UNTAKEN, tracker_of

FIRST_SEED = int(os.environ.get("PAXOS_SEED", "0"))
SEEDS = int(os.environ.get("PAXOS_SEEDS", "20"))


def compare_with_rerunning_everything(seed):
    random = Random(seed)
    reads, writes = random_code(random)
    cls = module_with(reads, writes).Machine
    queries = {
        getattr(cls, f"read{index}").call(*random.choices("ab", k=2)): read
        for index, read in enumerate(reads)
    }
    watchers = Watchers(with_objects(cls)() if seed % 2 else cls(), [*queries])
    for _ in range(60):
        indexes = random.choices(range(len(writes)), k=random.choice([1, 1, 1, 3]))
        arguments = (*random.choices("ab", k=2), random.randrange(3))
        commands = [getattr(cls, f"write{index}").call(*arguments) for index in indexes]
        if random.random() < 0.02:
            watchers.machine.active_version += 1
        if random.random() < 0.03:
            watchers.install_snapshot(*commands)
        else:
            watchers.apply(*commands, renews=random.random() < 0.15)
        state = [*watchers.machine.snapshot()]
        missed = [queries[call] for call in watchers.missed()]
        assert not missed, f"seed {seed}: {missed} after {[writes[index] for index in indexes]}"
        assert [*watchers.machine.snapshot()] == state, f"seed {seed}: a query was not undone"


@pytest.mark.parametrize("seeds", [1, pytest.param(SEEDS, marks=pytest.mark.long)])
def test_generated_machines_miss_no_change(seeds):
    for seed in range(FIRST_SEED, FIRST_SEED + seeds):
        compare_with_rerunning_everything(seed)


def watching(read, write, definitions="", members=""):
    """Watch one read of the key `a`, and return the module and a write of the key `b`."""
    module = module_with([read], [write], definitions, members)
    watchers = Watchers(module.Machine(), [module.Machine.read0.call("a", "a")])
    return watchers, module, module.Machine.write0.call("b", "a", 1)


UNRELATED = [
    ("self.d.get(k)", "self.d[k] = v; self.n += 1"),
    ("look(self.d, k), self.lookup(k), super().lookup(k), self.double", "self.d[k] = v"),
    ("{key: self.d.get(key) for key in TABLE}, math.floor(LIMIT), Color.RED", "self.d[k] = v"),
    ("log.debug('%s', k), KEPT.append(k), k in self.d", "reject(v); self.d[k] = v"),
    ("self.rooms[k], self.desks[k]", "self.rooms[k].bump(); self.desks[k] = Desk(v)"),
    ("self.pairs[k], self.shelves[k]", "self.pairs[k] = Pair(v, Room()); self.shelves[k].n = v"),
    ("self.looses[k]", "self.looses[k]['d'][k] = v"),
    ("self.summed[k].total", "self.summed[k].d[k] = v"),
    ("self.rooms[j].d.get(k)", "self.rooms[j].d[k] = v"),
    ("self.dicts[j].get(k), self.room.d.get(k)", "self.dicts[j][k] = self.room.d[k] = v"),
    ("len(self.rooms), sorted(self.rooms)", "self.rooms[k].n = v"),
    ("self.rooms[j].n", "self.n = self.rooms[j].n + 1"),
    ("self.x if self.n else 0", "self.x = 1.5"),
    ("self.loose, json.dumps(self.other)", "self.d[k] = v"),
    ("sorted(self.desks.values(), key=operator.attrgetter('n'))", "self.d[k] = v"),
    ("self.d.get(k)", "heapq.heappush(self.l, v); self.d[k] = v"),
    (
        "self.d.get(k)",
        (
            "self.d[k] = self.timers.now().year; self.mail.put(k); "
            "self.timers.set(k, 1, Machine.write0.call(k, j, v))"
        ),
    ),
]

EFFECTS = "    timers: Timers\n    mail: Outbox[str]\n"


@pytest.mark.parametrize(("read", "write"), UNRELATED)
def test_an_unrelated_write_reruns_nothing(read, write):
    watchers, _, call = watching(read, write, members=EFFECTS)
    before = [*watchers.machine.snapshot()]
    assert watchers.apply(call) == []
    assert [*watchers.machine.snapshot()] != before


OUTSIDE = [
    ("time.time()", "", ""),
    ("datetime.now()", "", ""),
    ("datetime.min.now()", "", ""),
    ("self.timers.now()", "", EFFECTS),
    ("os.environ.get(k)", "import os", ""),
    ("random()", "from random import random", ""),
    ("next(ticks)", "import itertools; ticks = itertools.count()", ""),
    ("pid()", "def pid():\n import os\n return os.getpid()", ""),
    ("clock()", "def clock(read=time.time): return read()", ""),
    ("clock()", "clock = (lambda read: lambda: read())(time.time)", ""),
    ("CLOCKS[k]()", "CLOCKS = {'a': time.time}", ""),
    ("settings.n", "settings = Desk()", ""),
    ("Now()", "@dataclass\nclass Now: at: float = field(default_factory=time.time)", ""),
    ("Now()", "class Now(Struct): at: float = msgspec.field(default_factory=time.time)", ""),
    ("Now()", "@attrs.define\nclass Now: at: float = attrs.Factory(time.time)", ""),
    ("self.desks[k].age", "Desk.age = property(lambda _: time.time())", ""),
    ("'{0.age}'.format(self.desks[k])", "Desk.age = property(lambda _: time.time())", ""),
    ("str(self.desks[k])", "Desk.__str__ = lambda _: time.ctime()", ""),
    ("'{0.age}'.format(self)", "", "    age = property(lambda _: time.time())"),
    ("self.other_one().n", "", "    other_one = classmethod(lambda cls: cls())"),
    ("self.clock()", "", "    clock = staticmethod(time.time)"),
    ("self.n", "", "    def query(self, query): return super().query(query)"),
    ("self.n", "", "    def apply(self, command): return super().apply(command)"),
]


@pytest.mark.long
@pytest.mark.parametrize(("read", "definitions", "members"), OUTSIDE)
def test_a_query_that_may_look_outside_reruns_after_every_entry(read, definitions, members):
    watchers, _, _ = watching(read, "pass", definitions, members)
    assert all(watchers.apply() for _ in range(3))


@pytest.mark.parametrize(
    ("table", "is_tracked"),
    [
        ("{a: a for a in range(256)}", True),
        ("[[a] * 20 for a in range(20)]", True),
        ("{a: {b: b for b in range(40)} for a in range(40)}", False),
        ("tuple([a] * 40 for a in range(40))", False),
        ("tuple(tuple(Fare(b) for b in range(40)) for a in range(40))", False),
        ("tuple(tuple(a + b / 200 for b in range(110)) for a in range(110))", False),
    ],
)
def test_nested_constants_are_inspected_only_up_to_a_total_size(table, is_tracked):
    definitions = f"class Fare(NamedTuple): n: int\nFARES = {table}"
    watchers, _, _ = watching("len(FARES)", "pass", definitions)
    assert (watchers.apply() == []) is is_tracked


@pytest.mark.parametrize(
    ("read", "change"),
    [
        ("LIMIT", "LIMIT = 2"),
        ("TABLE[k]", "TABLE['a'] = 2"),
        ("look(self.d, k)", "look = lambda *_: 2"),
        ("self.limit", "Base.limit = 2"),
        ("self.limit", "Machine.limit = 2"),
        ("self.unset", "Machine.unset = 2"),
        ("Config.limit", "Config.limit = 2"),
        ("Config.nested[k][0]", "Config.nested['a'][0] = 2"),
    ],
)
def test_a_changed_constant_is_noticed_with_the_next_entry(read, change):
    definitions = "Base.limit = 1\nclass Config: limit = 1; nested = {'a': [1]}"
    watchers, module, _ = watching(read, "pass", definitions)
    exec(change, vars(module))  # noqa: S102 - our own text
    watchers.apply()
    assert [*watchers.known.values()] == [b"\x02"]


@pytest.mark.parametrize(
    ("read", "write"),
    [
        (f"[self.d.get(str(n)) for n in range({MAX_TOPICS})], self.d.get('b')", "self.d[k] = v"),
        (f"[[self.d]] + [0] * {MAX_SEARCHED}", "self.d[k] = v"),
        ("self.d.get('b')", f"self.d.update((k * n, v) for n in range({MAX_UNTAKEN}))"),
        ("self.dicts.update(c=self.d), self.dicts", "self.d[k] = v"),
        ("[it == self.d for it in self.deep.values()]", "self.d[k] = v"),
        ("[it != self.d for it in self.deep.values()]", "self.d[k] = v"),
    ],
)
def test_no_change_is_missed_where_keys_cannot_be_tracked(read, write):
    deep = "    deep: dict[str, dict[str, Room]] = {'a': {}}"
    watchers, _, call = watching(read, write, members=deep)
    assert watchers.apply(call)
    assert not watchers.missed()


@pytest.mark.parametrize(
    ("read", "bypass", "write"),
    [
        ("self.heap", "heapq.heappush(self.heap, [0])", "self.heap[0].append(v)"),
        ("self.heap", "heapq.heappush(self.heap, self.l)", "self.l.append(v)"),
        ("self.l", "push(self.heap, self.l)", "self.heap[0].append(v)"),
        ("self.rooms[k].d.get(k)", "dict.update(self.rooms, a=Room())", "self.rooms[k].d[k] = v"),
    ],
)
def test_no_change_is_missed_in_a_value_that_bypassed_the_undo_log(read, bypass, write):
    members = "    heap: list[list[int]]" if "heap" in bypass else ""
    cls = module_with([read], [bypass, write], members=members).Machine
    machine = cls()
    machine.write0("a", "a", 1)
    watchers = Watchers(machine, [cls.read0.call("a", "a")])
    assert watchers.apply(cls.write1.call("a", "a", 1))


def test_a_renewed_poll_does_not_rerun_its_query():
    watchers, _, call = watching("self.d.get(k)", "self.d[k] = v")
    watchers.apply(call)
    assert watchers.renew() == []


def test_a_change_between_two_polls_is_not_missed():
    cls = module_with(["self.d.get(k)"], ["self.d[k] = v"]).Machine
    first, second = (cls.read0.call(key, "") for key in "ab")
    watchers = Watchers(cls(), [first, second])
    watchers.calls = [first]
    watchers.apply(cls.write0.call("b", "", 1), renews=True)
    watchers.calls = [first, second]
    assert watchers.renew() == [second]


def test_a_change_outside_of_commands_is_noticed_eventually():
    watchers, _, call = watching("self.d.get(k)", "self.d[k] = v")
    watchers.apply(call)
    watchers.machine.d["a"] = 1
    watchers.now += MAX_AGE
    watchers.apply(call)
    watchers.renew()
    assert not watchers.missed()


def test_the_memory_for_last_runs_is_limited():
    runs = LastRuns()
    topics = (("replaced", ()),)
    runs.add(b"first", b"digest", topics)
    for number in range(20):
        runs.add(bytes([number]) * (1 << 20), b"digest", topics)
    assert runs.topics_if_unchanged(b"first", b"digest") == ()


def test_a_watch_follows_a_query_that_reads_another_key_for_the_same_result():
    read = "self.d.get('ab'[self.n])"
    watchers, _, call = watching(read, "self.d.update({k: v} if self.n else {}); self.n = 1")
    watchers.apply(call)
    watchers.apply(call)
    assert [*watchers.known.values()] == [b"\x01"]


def test_writes_are_no_longer_tracked_when_nobody_asks_for_them():
    watchers, _, call = watching("self.n", "self.l.extend([v]); self.d.update(a=v, b=v, c=v)")
    tracker = tracker_of(watchers.machine)
    assert tracker.is_needed
    for _ in range(MAX_UNTAKEN // 4):
        watchers.machine.apply(call.payload)
    assert not tracker.is_needed
