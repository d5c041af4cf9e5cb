"""`Timers` and `Outbox` on a plain instance, and on one replica."""

import json
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Annotated

import pytest
from msgspec import Struct, msgpack

from objects.rentals import Rentals
from paxos import MisuseError
from paxos._engine.leadership.preface import Preface
from paxos.log import Commands
from paxos.objects import with_objects
from paxos.objects._machine.machine import Objects
from paxos.objects._node.combined import MARK
from paxos.state_machine import (
    ActivateVersion,
    ClientRequest,
    MachineError,
    Outbox,
    Replica,
    Since,
    Timers,
    TypedStateMachine,
    Verdict,
    command,
    encode_request,
)
from paxos.state_machine._types.versions import version_of

FIXTURE = Path(__file__).parents[1] / "fixtures" / "effects-6.json"
NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)
UNDONE = ["raises", "recurses", "stores junk", "returns junk"]


def entry_of(command):
    return Commands((encode_request(ClientRequest(None, 0, 0, command)),))


class Node:
    def __init__(self, machine=Rentals, objects=6, own=1):
        self.replica = Replica(with_objects(machine))
        self.apply(Commands((encode_request(ActivateVersion(version_of(objects, own), 0)),)))

    @property
    def objects(self):
        return self.replica.machine.objects

    @property
    def mail(self):
        queue = self.objects.objects.get("mail")
        return [msgpack.decode(job) for job in queue.entries.values()] if queue else []

    def apply(self, entry):
        return self.replica.apply(self.replica.applied_below, entry)

    def call(self, call, mark=b""):
        (outcome,) = self.apply(entry_of(mark + call.payload))
        return outcome

    def tick(self, milliseconds):
        call = Objects.elapse.call(self.objects.now, milliseconds, self.objects.timers_set)
        return entry_of(MARK + call.payload)

    def wait(self, seconds):
        self.apply(self.tick(1))  # starts the countdowns
        self.apply(self.tick(int(seconds * 1000)))

    def record_time(self, time):
        self.call(Objects.record_time.call(int(time.timestamp() * 1000)), MARK)

    def restarted(self, machine=Rentals):
        snapshot = self.replica.snapshot()
        chunks = list(snapshot)
        node = Node(machine)
        node.replica.restore(snapshot.description, chunks)
        return node


# A plain instance.


def test_a_plain_instance_records_its_effects():
    rentals = Rentals()
    rentals.timers.set_now(NOON)
    rentals.rent("red", 5)
    rentals.swap("red", "blue")
    assert rentals.since["blue"] == NOON
    assert rentals.timers.recorded() == {"blue": (60, Rentals.overdue.call("blue", ""))}
    assert rentals.mail.recorded() == ["red is back"]
    assert Rentals().mail.recorded() == []


def test_a_plain_instance_undoes_them():
    rentals = Rentals()
    rentals.rent("red", 5)
    with pytest.raises(KeyError):
        rentals.swap("red", "blue", "raises")
    assert list(rentals.timers.recorded()) == ["red"]
    assert rentals.mail.recorded() == []


OVERDUE = Rentals.overdue.call("red")


@pytest.mark.parametrize(
    ("use", "text"),
    [
        (lambda it: it.timers.set(1.5, 1, OVERDUE), "a str or an int"),
        (lambda it: it.timers.cancel(None), "a str or an int"),
        (lambda it: it.timers.set("a", -1, OVERDUE), "non-negative"),
        (lambda it: it.timers.set("a", float("nan"), OVERDUE), "non-negative"),
        (lambda it: it.timers.set("a", "soon", OVERDUE), "or a timedelta"),
        (lambda it: it.timers.set("a", 1, it.overdue), "the call of a command"),
        (lambda it: it.timers.set("a", 1, Rentals.time.call()), "the call of a command"),
        (lambda it: it.timers.set("a", 1, Objects.tick.call(0, 1)), "the call of a command"),
        (lambda it: it.timers.set("a" * 300_000, 1, OVERDUE), "pass its key"),
        (lambda it: it.timers.set_now(NOON.replace(tzinfo=None)), "time zone"),
        (lambda it: it.mail.put(7), "mail cannot hold 7"),
        (lambda it: it.mail.put("a" * 300_000), "pass its key"),
        (lambda _: Timers(), "only the annotation"),
        (lambda it: setattr(it, "mail", []), "cannot be assigned"),
    ],
)
def test_a_wrong_use_is_explained(use, text):
    with pytest.raises(MisuseError, match=text):
        use(Rentals())


@pytest.mark.parametrize(
    ("annotation", "values", "text"),
    [
        (Outbox, {}, "name the type"),
        (Outbox[set[str]], {"runs_on_every_node": True}, "no order"),
        (Timers, {"it": None}, "remove the value"),
    ],
)
def test_a_wrong_declaration_is_explained(annotation, values, text):
    with pytest.raises(MisuseError, match=text):
        type("Wrong", (TypedStateMachine,), {"__annotations__": {"it": annotation}, **values})


def test_a_replica_without_objects_says_what_to_change():
    with pytest.raises(MisuseError, match=r"with_objects\(Rentals\)"):
        Replica(Rentals)


def test_a_constructor_may_have_no_effects():
    class Eager(Rentals):
        def __init__(self):
            self.mail.put("started")

    with pytest.raises(MisuseError, match="do that in a command"):
        with_objects(Eager)()


# Effects and their command.


@pytest.mark.parametrize("ending", ["", "rejects", *UNDONE])
def test_effects_are_kept_or_undone_with_the_state(ending):
    node = Node()
    node.call(Rentals.rent.call("red", 60))
    node.call(Rentals.swap.call("red", "blue", ending))
    node.wait(61)
    if ending in UNDONE:
        assert node.mail == ["red is overdue"]
    else:
        assert node.mail == ["red is back", "blue is overdue"]


def test_a_query_can_have_no_effects():
    with pytest.raises(MachineError, match="only a command"):
        Node().replica.query(Rentals.meddle.call().payload)


def test_a_node_refuses_the_methods_for_tests():
    with pytest.raises(MisuseError, match="only for unit tests"):
        Node().replica.machine.own.timers.set_now(NOON)


def test_an_object_of_another_type_undoes_the_command():
    node = Node()
    node.call(Objects.append.call("mail", "queue[int]", b"\1"), MARK)
    node.call(Rentals.swap.call("red", "blue"))
    assert (node.replica.machine.own.since, node.objects.calls, node.mail) == ({}, {}, [1])
    assert "is a queue[int], but the outbox needs a queue[str]" in str(node.replica.mistakes[0])


@dataclass
class Letter:
    lines: list[str]


def test_a_job_is_copied_when_it_is_put():
    class Writer(TypedStateMachine):
        draft: Letter = Letter([])
        mail: Outbox[Letter]

        @command
        def write(self) -> None:
            self.draft.lines.append("one")
            self.mail.put(self.draft)
            self.draft.lines.append("two")

    node = Node(Writer)
    node.call(Writer.write.call())
    assert node.mail == [{"lines": ["one"]}]


def test_a_call_has_the_keys_of_a_dict_in_order_after_an_undo():
    class Large(TypedStateMachine):
        runs_on_every_node = True
        items: dict[int, int] = dict.fromkeys(range(2000), 0)
        timers: Timers

        @command
        def fail(self, items: dict[int, int]) -> None:
            del self.items[0]
            raise KeyError

        @command
        def later(self) -> None:
            self.timers.set(1, timedelta(days=1), Large.fail.call(self.items))

    node = Node(Large)
    node.call(Large.fail.call({}))
    node.call(Large.later.call())
    assert list(node.objects.calls.values()) == [Large.fail.call(Large.items).payload]


# Timers.


def test_a_timer_fires_once_and_not_early():
    node = Node()
    node.call(Rentals.rent.call("red", 10))
    node.call(Rentals.rent.call("red", 60))
    node.wait(59.99)
    assert node.mail == []
    node.wait(0.05)
    assert node.mail == ["red is overdue"]
    node.wait(1000)
    assert node.mail == ["red is overdue"]


@pytest.mark.parametrize(
    ("age", "is_full", "requests"),
    [(0.1, False, 1), (0.1, True, 0), (-60, True, 0), (0.5, True, 1)],
)
def test_a_full_batch_gets_the_time_only_if_that_is_old(age, is_full, requests):
    """Otherwise, the time would take every second slot of a log with `batch=1`."""
    node = Node(objects=Objects.version)
    node.record_time(NOON)
    preface = Preface(lambda: NOON.timestamp() + age)
    assert len(preface.commands(node.replica, lambda _: True, is_full=is_full)) == requests


def test_the_time_of_day_neither_decreases_nor_fires_a_timer():
    node = Node()
    node.call(Rentals.rent.call("red", 60))
    node.wait(1)
    node.record_time(NOON)
    node.record_time(NOON - timedelta(hours=1))
    node.call(Objects.record_time.call(1 << 62), MARK)
    node.wait(1)
    assert (node.replica.machine.own.time(), node.mail) == (NOON, [])


@pytest.mark.parametrize("ending", ["rejects", *UNDONE])
def test_a_failure_is_reported_and_counted_and_blocks_no_other_timer(ending):
    node = Node()
    for bike in "abc":
        node.call(Rentals.rent.call(bike, 1, ending if bike == "b" else ""))
    node.wait(2)
    assert [job[0] for job in node.mail] == list("ac" if ending in UNDONE else "abc")
    assert node.replica.machine.timer_counts() == (0, 1)
    assert "a timer: overdue failed" in str(node.replica.mistakes[-1])


def test_a_large_result_is_no_failure():
    node = Node()
    node.call(Rentals.rent.call("red", 1, "returns much"))
    node.wait(2)
    assert node.replica.machine.timer_counts() == (0, 0)


def test_a_local_error_in_a_timer_stops_the_node():
    class Starved(Rentals):
        @command
        def end(self, ending: str) -> str:
            raise MemoryError

    node = Node(Starved)
    node.call(Rentals.rent.call("red", 1))
    with pytest.raises(MachineError, match="specific to this node"):
        node.wait(2)


@pytest.mark.parametrize("ending", ["cancels blue", "renews blue"])
def test_a_timer_can_stop_another_that_is_due_in_the_same_tick(ending):
    node = Node()
    node.call(Rentals.rent.call("red", 1, ending))
    node.call(Rentals.rent.call("blue", 1))
    node.wait(2)
    assert node.mail == ["red is overdue"]


def test_deleting_an_object_of_the_same_name_cancels_no_timer():
    node = Node()
    node.call(Rentals.rent.call("red", 1))
    node.call(Objects.put_for.call("timers", "dict", b"k", b"v", 1000), MARK)
    node.call(Objects.delete.call("timers", "dict"), MARK)
    node.wait(2)
    assert node.mail == ["red is overdue"]


def test_a_node_may_pause_between_two_timers():
    node = Node()
    for bike in "abc":
        node.call(Rentals.rent.call(bike, 1))
    node.wait(0.5)
    unpaused = node.restarted()
    tick = node.tick(1000)
    progress = []
    while not node.replica.apply_part(node.replica.applied_below, tick, lambda: True, list):
        progress.append(len(node.mail))
    assert node.apply(tick) == unpaused.apply(tick)
    assert (progress, node.replica.digest) == ([1, 2, 3], unpaused.replica.digest)


def test_pending_commands_count_as_memory_until_they_end():
    node = Node()
    for bike in ["a" * 10_000, "a" * 10_000, "b"]:
        node.call(Rentals.rent.call(bike, 1, "raises"))
    assert node.restarted().objects.sizes.total == node.objects.sizes.total > 20_000
    node.call(Rentals.end.call("cancels b"))
    node.wait(2)
    assert node.objects.sizes.total == 0


def test_a_new_cluster_keeps_its_timers_and_may_set_more():
    class Restorable(Rentals):
        def on_new_cluster(self, position):
            self.rent("blue", 2)

    node = Node(Restorable)
    node.call(Rentals.rent.call("red", 1))
    node.replica.machine.on_new_cluster(1 << 40)
    node.wait(3)
    assert node.mail == ["red is overdue", "blue is overdue"]


# Changes of the class.


def test_the_result_of_a_timer_enters_the_digest():
    class Changed(Rentals):
        @command
        def end(self, ending: str) -> str:
            return "other"

    node = Node()
    node.call(Rentals.rent.call("red", 1))
    changed = node.restarted(Changed)
    node.wait(2)
    changed.wait(2)
    assert node.replica.digest != changed.replica.digest


def test_a_pending_command_that_the_class_has_lost_is_named():
    class Bare(TypedStateMachine):
        since: dict[str, datetime]

    node = Node()
    node.call(Rentals.rent.call("red", 1))
    assert node.replica.machine.undecodable_timers() == []
    bare = node.restarted(Bare)
    assert bare.replica.machine.undecodable_timers() == ["overdue"]
    bare.wait(2)
    (fired,) = bare.replica._executor.fired
    assert fired.outcome.verdict is Verdict.UNKNOWN_COMMAND


def test_an_attribute_that_is_used_before_its_version_has_no_effect():
    class Later(Rentals):
        version = 2
        timers: Annotated[Timers, Since(2)]

    assert Node(Later, own=2).call(Later.rent.call("red", 1)).verdict is Verdict.ANSWERED
    early = Node(Later)
    assert early.call(Later.rent.call("red", 1)).verdict is Verdict.ANSWERED
    assert not early.replica.machine.objects.calls


@pytest.mark.parametrize("has_new_command", [True, False])
def test_before_version_7_a_timer_whose_call_is_not_active_undoes_its_command(has_new_command):
    class Later(TypedStateMachine):
        version = 2
        timers: Timers

        @command
        def start(self) -> None:
            call = Later.new.call() if has_new_command else Later.old.call(is_urgent=True)
            self.timers.set("a", 1, call)

        @command
        def old(self, is_urgent: Annotated[bool, Since(2)] = False) -> None: ...

        @command(since=2)
        def new(self) -> None: ...

    assert Node(Later, own=2).call(Later.start.call()).verdict is Verdict.ANSWERED
    node = Node(Later)
    assert node.call(Later.start.call()).verdict is not Verdict.ANSWERED
    assert not node.objects.calls
    assert "`paxos activate 2`" in str(node.replica.mistakes[0])


class Notice(Struct):
    text: str
    is_urgent: Annotated[bool, Since(2)] = False


def test_a_job_lacks_the_fields_that_are_not_active():
    class Board(TypedStateMachine):
        version = 2
        mail: Outbox[Notice]

        @command
        def post(self) -> None:
            self.mail.put(Notice("hello"))

    node = Node(Board)
    node.call(Board.post.call())
    assert node.mail == [{"text": "hello"}]


@pytest.mark.parametrize("objects", [0, 5])
def test_nothing_is_stored_before_the_objects_support_it(objects):
    node = Node(objects=objects)
    before = node.replica.state_digest()
    node.record_time(NOON)
    node.call(Rentals.swap.call("red", "blue"))
    assert node.replica.state_digest() == before
    assert "mark them with `Since`" in str(node.replica.mistakes[0])


def test_a_stored_log_keeps_its_digests_and_its_snapshot():
    written = json.loads(FIXTURE.read_text())
    replica = Replica(with_objects(Rentals))
    for slot, (request, digest) in enumerate(written["entries"]):
        replica.apply(slot, Commands((bytes.fromhex(request),)))
        assert replica.digest.hex() == digest
    assert [chunk.hex() for chunk in replica.machine.snapshot()] == written["snapshot"]


def test_a_stored_snapshot_loads_and_fires_its_timers():
    snapshot = json.loads(FIXTURE.read_text())["snapshot"]
    node = Node()
    node.replica.machine.restore([bytes.fromhex(chunk) for chunk in snapshot])
    node.wait(101)
    assert node.mail[4:] == ["x is back", "d is overdue", "y is overdue", "g is overdue"]
