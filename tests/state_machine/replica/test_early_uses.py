"""What a command uses before its activation is dropped, as old code would drop it."""

from heapq import heappush
from typing import Annotated

import pytest
from msgspec import Struct, field

from paxos import MisuseError
from paxos.state_machine import CommandError, Outbox, Since, Timers, TypedStateMachine, command
from paxos.state_machine._calls.journals import incidents_of
from paxos.state_machine._calls.sessions import ActivateVersion
from paxos.testing import LocalCluster
from state_machine.replicas import logged, replica_of, restarted, run, submit


class Extra(Struct):
    count: int = 0


class Row(Struct, order=True):
    name: str
    note: Annotated[str, Since(2)] = ""
    tags: Annotated[list[str], Since(2)] = []
    extra: Annotated[Extra, Since(2)] = field(default_factory=Extra)


class Mark(Struct, frozen=True):
    note: Annotated[str, Since(2)] = ""


class Derived(Struct):
    name: str
    upper: Annotated[str, Since(2)] = ""

    def __post_init__(self):
        self.upper = self.name.upper()


class Plain(TypedStateMachine):
    runs_on_every_node = True
    version = 2
    calls: int = 0
    rows: dict[int, Row]
    queue: list[Row]
    marks: dict[int, Mark]
    total: Annotated[int, Since(2)] = 0
    notes: Annotated[dict[str, str], Since(2)]
    groups: Annotated[dict[str, list[str]], Since(2)]
    extra: Annotated[Extra, Since(2)] = Extra()

    def __init__(self):
        self.rows[0] = Row("first")
        self.notes["initial"] = "kept"

    @command
    def act(self, code: str, early: bool) -> Mark | None:
        self.calls += 1
        names = {"self": self, "x": "x" if early else "", "result": None}
        exec(code, globals(), names)  # noqa: S102 - one of the statements below
        return names["result"]

    @command
    def push(self) -> None:
        heappush(self.queue, Row("a", "x"))


class Shop(Plain):
    jobs: Outbox[Mark]
    timers: Annotated[Timers, Since(2)]
    mail: Annotated[Outbox[str], Since(2)]
    alarms: Timers

    @command
    def ring(self, note: Annotated[str, Since(2)] = "") -> None: ...

    @command(since=2)
    def chime(self) -> None: ...


class WithoutUndo(Plain):
    undoes_failures = False


STATE = {
    "self.total += len(x)": "total",
    "if x: self.notes[x] = x; self.notes[x]": "notes",
    "if x: self.notes = {x: x}": "notes",
    "if x: self.notes.update(a=x)": "notes",
    "if x: self.groups.setdefault(x, []).append(x)": "groups",
    "self.rows[0].note = x": "Row.note",
    "self.rows[0].tags.extend(x)": "Row.tags",
    "self.rows[1] = Row('a', x)": "Row.note",
    "self.rows = {1: Row('a', x)}": "Row.note",
    "self.queue.append(Row('a')); self.queue[0].note = x": "Row.note",
    "self.marks[1] = Mark(x)": "Mark.note",
    "result = Mark(x)": "Mark.note",
}
EFFECTS = {
    "self.jobs.put(Mark(x))": "Mark.note",
    "if x: self.mail.put(x)": "mail",
    "if x: self.timers.set(x, 1, Shop.push.call())": "timers",
    "if x: self.timers.cancel(x)": "timers",
    "if x: self.timers.now()": "timers",
}
UNNOTICED_BEFORE = {
    "self.extra.count += len(x)": "extra",
    "self.rows[0].extra.count += len(x)": "Row.extra",
    "if x: self.notes.clear()": "notes",
}
FAILED_BEFORE = {
    "if x: self.alarms.set(1, 1, Shop.chime.call())": "a timer for chime",
    "self.alarms.set(1, 1, Shop.ring.call(x))": "ring.note",
}
CASES = [
    *[(cls, 0, *use) for use in STATE.items() for cls in (Plain, WithoutUndo)],
    *[(Shop, 6, *use) for use in EFFECTS.items()],
    *[(Shop, 7, *use) for use in (STATE | EFFECTS | UNNOTICED_BEFORE | FAILED_BEFORE).items()],
]


@pytest.mark.parametrize(("cls", "objects", "code", "name"), CASES)
def test_the_command_does_what_it_would_without_that_use(cls, objects, code, name):
    hasty = replica_of(cls, objects)
    patient = replica_of(cls, objects)
    assert run(hasty, cls.act.call(code, True)) == run(patient, cls.act.call(code, False))
    with pytest.raises(CommandError):  # this rebuilds a machine without undo
        run(hasty, cls.act.call("1 / 0", True))
    replicas = [hasty, patient, restarted(hasty)]
    for replica in replicas:
        submit(replica, ActivateVersion(2, 0))
    assert len({replica.state_digest() for replica in replicas}) == 1
    assert (incidents_of(hasty.machine).dropped, incidents_of(patient.machine).dropped) == (
        {name: 2},
        {},
    )


@pytest.mark.parametrize(
    "code", [code for code in STATE | EFFECTS | FAILED_BEFORE if "result" not in code]
)
def test_a_plain_instance_raises(code):
    with pytest.raises(MisuseError, match="version 2"):
        Shop().act(code, True)


@pytest.mark.parametrize("objects", [6, 7])
def test_an_item_of_a_heap_is_pushed_once(objects):
    replica = replica_of(Shop, objects)
    run(replica, Shop.push.call())
    assert replica.machine.own.queue == [Row("a")]


@pytest.mark.parametrize(("objects", "calls"), [(6, 10), (7, 1)])
def test_a_logged_command_that_caught_the_error_keeps_its_effect(objects, calls):
    replica = replica_of(Shop, objects)
    run(replica, Shop.act.call("try: self.notes[x] = x\nexcept Exception: self.calls = 10", True))
    assert replica.machine.own.calls == calls


@pytest.mark.parametrize("objects", [0, 7])
def test_a_field_that_post_init_derives_is_kept(objects):
    class Deriving(Plain):
        derived: Derived = Derived("a")

    replica = replica_of(Deriving, objects)
    run(replica, Deriving.act.call("self.derived.name = 'b'", True))
    run(replica, Deriving.act.call("assert self.derived.upper == 'B'", True))
    assert not incidents_of(replica.machine).dropped


def test_each_drop_is_counted_but_only_the_first_is_logged():
    replica = restarted(replica_of(Shop))
    for _ in range(3):
        run(replica, Shop.act.call("self.total = 1", True))
    assert (incidents_of(replica.machine).drops, len(logged(replica))) == (3, 1)


def test_a_local_cluster_warns_and_logs_an_error(caplog):
    with pytest.warns(RuntimeWarning, match="total"), LocalCluster(Shop, nodes="A") as cluster:
        cluster.call(Shop.act.call("self.total = 1", True))
    (error,) = [record for record in caplog.records if record.levelname == "ERROR"]
    assert "paxos activate 2" in error.message


@pytest.mark.long
@pytest.mark.parametrize("base", [Plain, Shop, WithoutUndo])
def test_a_new_cluster_can_start_at_the_version_of_its_class(base):
    class Newest(base):
        starts_at_newest_version = True

    with LocalCluster(Newest) as cluster:
        assert cluster.call(Newest.act.call("result = Mark(x)", True)) == Mark("x")
