"""`@command(atomic=True)`, and the warning for a command that does not state `atomic`."""

import cProfile
import heapq
import random
from contextlib import suppress
from dataclasses import dataclass
from typing import TypedDict

import pytest

from paxos.state_machine import CommandError, Outbox, Timers, TypedStateMachine, command
from sqlite.earlier import ClassicSQLite
from state_machine.replicas import logged, replica_of, run


class NoFundsError(CommandError):
    pass


@dataclass(order=True)
class Row:
    count: int
    tags: list[int]


class Opaque(TypedDict):
    count: int


class Commands(TypedStateMachine):
    runs_on_every_node = True
    timers: Timers
    mail: Outbox[int]

    def perform(self, code):
        exec(code, globals(), {"self": self})  # noqa: S102 - one of the statements below

    @command(atomic=True)
    def atomic(self, code: str) -> None:
        self.perform(code)

    @command(atomic=False)
    def keeping(self, code: str) -> None:
        self.perform(code)

    @command
    def unstated(self, code: str) -> None:
        self.perform(code)

    @command
    def batch(self, codes: list[str]) -> None:
        for code in codes:
            with suppress(NoFundsError):
                self.atomic(code)


class InMemory(Commands):
    total: int = 0
    empty: dict[int, int]
    flat: dict[int, int] = dict.fromkeys(range(300), 0)
    rows: list[Row] = [Row(1, [1]), Row(2, [])]  # noqa: RUF012 - each instance gets a copy
    row: Row = Row(0, [])
    opaque: dict[int, Opaque] = {0: {"count": 0}}  # noqa: RUF012 - as above
    raw: bytearray = bytearray(b"a")

    @command(atomic=True)
    def reorder(self) -> None:
        heapq.heappop(self.rows).count += 5
        heapq.heappush(self.rows, Row(0, []))
        raise NoFundsError


class OnDisk(Commands, ClassicSQLite):
    migrations = ("create table rows(count); insert into rows values (1), (2), (3)",)


UNFINISHED = []
REJECT = "\nraise NoFundsError('no funds')"
EFFECTS = ["self.mail.put(1)", "self.timers.set(1, 5, self.__class__.atomic.call(''))"]
CHANGES = {
    InMemory: [
        *EFFECTS,
        "self.total += 1",
        "self.flat[7] = self.flat.pop(7, 0) + 1",
        "for key in list(self.flat)[:250]: del self.flat[key]",
        "self.flat = {1: 1, 7: 2, 3: 3}",
        "self.rows.insert(0, Row(5, []))",
        "self.rows[0].count += 1",
        "self.rows[0].tags.append(2)",
        "self.rows.reverse()",
        "self.rows[0].tags = [6]",
        "self.rows.append(self.rows[0])",
        "self.rows[-1].count += 1",
        "self.row = self.rows.pop(); self.rows.append(Row(3, self.row.tags))",
        "self.row.tags = [3]",
        "self.row.tags.append(4)",
        "self.row = Row(9, [])",
        "self.opaque[0]['count'] += 1",
        "self.raw.append(1)",
    ],
    OnDisk: [
        *EFFECTS,
        "self.db.execute('insert into rows values (4)')",
        "self.db.execute('update rows set count = count + 1')",
        "self.db.execute('delete from rows where count = 1')",
    ],
}
each_change = pytest.mark.parametrize(
    ("cls", "code"), [(cls, code) for cls, codes in CHANGES.items() for code in codes]
)


def after(cls, *calls):
    replica = replica_of(cls)
    for call in calls:
        with suppress(CommandError):
            run(replica, call)
    return replica


def state_after(cls, call):
    return after(cls, call).state_digest()


@pytest.mark.long
@each_change
def test_a_rejection_undoes_only_an_atomic_command(cls, code):
    unchanged = state_after(cls, cls.atomic.call(""))
    changed = state_after(cls, cls.atomic.call(code))
    assert state_after(cls, cls.atomic.call(code + REJECT)) == unchanged
    assert state_after(cls, cls.unstated.call(code + REJECT)) == changed != unchanged


@each_change
def test_only_a_command_that_states_nothing_is_warned_of_and_only_once(cls, code):
    methods = [cls.unstated, cls.unstated, cls.atomic, cls.keeping]
    (text,) = logged(after(cls, *[method.call(code + REJECT) for method in methods]))
    assert "unstated" in text


@pytest.mark.parametrize(
    ("cls", "code"),
    [
        (InMemory, "self.opaque[0], self.rows[0].tags, self.raw"),
        (InMemory, "self.empty.clear(), self.row.tags.clear()"),
        (OnDisk, "self.db.execute('delete from rows where count = 99')"),
        *[(cls, f"self.atomic({codes[-1] + REJECT!r})") for cls, codes in CHANGES.items()],
    ],
)
def test_a_rejection_without_changes_gives_no_warning(cls, code):
    assert not logged(after(cls, cls.unstated.call(code + REJECT)))


@pytest.mark.parametrize("cls", CHANGES)
def test_a_plain_instance_undoes_and_raises_the_same_error(cls):
    machine = cls()
    with pytest.raises(NoFundsError, match="no funds"):
        machine.atomic("\n".join(CHANGES[cls]) + REJECT)
    assert list(machine.snapshot()) == list(cls().snapshot())
    assert not machine.mail.recorded()


@pytest.mark.long
@pytest.mark.parametrize("cls", CHANGES)
def test_an_endless_recursion_fails_by_itself(cls):
    class Endless(cls):
        @command(atomic=True)
        def recurse(self) -> None:
            self.perform(CHANGES[cls][3])
            self.recurse()

    replica = replica_of(Endless)
    with pytest.raises(CommandError, match="EndlessRecursionError"):
        run(replica, Endless.recurse.call())
    assert replica.state_digest() == state_after(Endless, Endless.atomic.call(""))


class Batches(InMemory):
    @command(atomic=True)
    def spoil(self, row: Row, tags: list[int]) -> None:
        row.count += 1
        tags.append(9)
        raise NoFundsError

    @command
    def pass_on(self) -> list[int]:
        self.rows[1].tags = [5]
        with suppress(NoFundsError):
            self.spoil(self.rows[0], tags=self.rows[1].tags)
        return [self.rows[0].count, *self.rows[1].tags]


def test_what_a_call_reaches_through_its_arguments_is_undone():
    assert Batches().pass_on() == [1, 5]


def test_a_batch_of_calls_takes_linear_work():
    def work(size):
        code = "self.rows.append(Row(0, [])); self.rows[-2].count += 1"
        machine = InMemory()
        machine.batch([code])
        with cProfile.Profile() as profile:
            machine.batch([code, code + REJECT] * size)
        return sum(entry.callcount for entry in profile.getstats())

    assert work(80) < 4.5 * work(20)


@pytest.mark.parametrize(
    "code", ["self.rows[0].tags.append(1)", "self.pairs[0][1][0] = 1", "self.lists[0].pop()"]
)
def test_a_change_inside_an_item_that_heapq_has_added_is_undone(code):
    class Heaps(InMemory):
        pairs: list[tuple[int, dict[int, int]]]
        lists: list[list[int]]

        @command
        def push(self) -> None:
            heapq.heappush(self.rows, Row(0, []))
            heapq.heappush(self.pairs, (0, {}))
            heapq.heappush(self.lists, [0])

    replica = after(Heaps, Heaps.push.call(), Heaps.atomic.call(code + REJECT))
    assert replica.state_digest() == state_after(Heaps, Heaps.push.call())


def test_heapq_is_undone():
    assert state_after(InMemory, InMemory.reorder.call()) == after(InMemory).state_digest()


@pytest.mark.parametrize("ending", ["", REJECT])
@pytest.mark.parametrize("method", ["atomic", "batch"])
def test_an_unfinished_statement_stops_no_node(method, ending):
    code = "UNFINISHED[:] = [self.db.execute('delete from rows returning count')]"
    code += ending
    call = OnDisk.atomic.call(code) if method == "atomic" else OnDisk.batch.call([code, code])
    assert run(after(OnDisk, call), OnDisk.atomic.call("")) is None


def test_an_unfinished_statement_of_the_caller_fails_only_that_command():
    code = "rows = self.db.execute('delete from rows returning count'); self.atomic('')"
    replica = replica_of(OnDisk)
    with suppress(CommandError):
        run(replica, OnDisk.keeping.call(code))
    assert run(replica, OnDisk.atomic.call("")) is None


@pytest.mark.long
@pytest.mark.parametrize(("cls", "seeds"), [(InMemory, 100), (OnDisk, 10)])
def test_a_nested_call_is_undone_by_itself(cls, seeds):
    unchanged = state_after(cls, cls.batch.call([]))
    for seed in range(seeds):
        rng = random.Random(seed)
        codes = [
            "\n".join(rng.choices(CHANGES[cls], k=3)) + rng.choice(["", REJECT]) for _ in range(6)
        ]
        accepted = "\n".join(code for code in codes if not code.endswith(REJECT))
        expected = state_after(cls, cls.keeping.call(accepted))
        assert state_after(cls, cls.batch.call(codes)) == expected, f"seed {seed}"
        assert state_after(cls, cls.batch.call([*codes, "1 / 0"])) == unchanged, f"seed {seed}"
