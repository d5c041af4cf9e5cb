"""Each kind of edit is deployed and rolled back, and `try-deploy` predicts both outcomes."""

import asyncio
from typing import Annotated, NamedTuple

import pytest
from msgspec import Meta

from engine.once.deploy_kit import nodes_in, release, trial_of
from paxos.errors import MisuseError, PaxosError
from paxos.state_machine import CommandError
from paxos.state_machine._evaluation.gaps import gaps_between, release_schema
from paxos.state_machine._evaluation.layout import Layout
from runtime.event_loop import in_event_loop

WORKS = "works"
FAILS = "starts, but calls or timers fail"
REFUSED = "does not start"

FLOAT = ("cost: int", "cost: float")
SHIPPED = ('OPEN = "open"', 'OPEN = "open"\n    SHIPPED = "shipped"')
HOLDS = ("self.timers", "self.holds")
LETTERS = ("self.mail", "self.letters")


class Edit(NamedTuple):
    changes: list[tuple[str, str]]
    deploy: str = WORKS
    rollback: str = WORKS
    is_one_way: bool = False
    says: str = ""
    """A part of the problem that `try-deploy` finds."""


def one_way(*changes, says):
    return Edit(list(changes), rollback=FAILS, is_one_way=True, says=says)


def removal(name):
    return "class Shop(TypedStateMachine):", (
        f"class Shop(TypedStateMachine):\n    __paxos_removed__ = {(name,)}"
    )


EDITS = {
    "nothing": Edit([]),
    "add a field": Edit([('note: str = ""', 'note: str = ""\n    tip: int = 0')]),
    "add a field without a default": Edit(
        [("item: str", "item: str\n    tip: int")], REFUSED, says="constant default"
    ),
    "add an attribute": Edit([("sold: int = 0", "sold: int = 0\n    seen: int = 0")]),
    "add an optional key": Edit([("city: str", "city: str\n    zip: NotRequired[str]")]),
    "reorder fields": Edit([("item: str\n    cost: int", "cost: int\n    item: str")]),
    "rename a field": Edit(
        [("cost: int", 'price: Annotated[int, StoredAs("cost")]'), ("cost=", "price=")]
    ),
    "rename a field silently": Edit([("cost", "price")], REFUSED, says='StoredAs("cost")'),
    "rename an attribute": Edit(
        [("sold: int", 'count: Annotated[int, StoredAs("sold")]'), ("self.sold", "self.count")]
    ),
    "remove an attribute": Edit([("limit: Final[int] = 10", "")]),
    "remove a field with a default": Edit([('note: str = ""', "")]),
    "remove an optional key": Edit([("floor: NotRequired[int]", ""), (', "floor": 1', "")]),
    "remove a field": one_way(
        ("cost: int", ""), ("cost=3,", ""), says="`cost: int | None = None` in Order"
    ),
    "remove a field of a tuple": one_way(
        ("x: int", ""), ("Point(1, 2)", "Point(2)"), says="`x: int | None` in Point"
    ),
    "make a key optional": one_way(
        ("city: str", "city: NotRequired[str]"),
        ('"city": "Oslo", ', ""),
        says="`city: NotRequired[str]` in Address",
    ),
    "int to float": one_way(FLOAT, says="`cost: float` in Order"),
    "an attribute to float": one_way(("sold: int", "sold: float"), says="`sold: float` in Shop"),
    "str to int": Edit([("item: str", "item: int")], REFUSED, says="incompatible"),
    "allow None": one_way(
        ("item: str", "item: str | None"),
        ('item="tea"', "item=None"),
        says="`item: str | None` in Order",
    ),
    "allow None, and store none": Edit([("item: str", "item: str | None")], is_one_way=True),
    "widen an item": one_way(
        ("tags: list[str]", "tags: list[str | int]"),
        ('["hot"]', "[7]"),
        says="`tags: list[str | int]` in Order",
    ),
    "add an enum member": one_way(
        SHIPPED, ("Status.OPEN", "Status.SHIPPED"), says="add `SHIPPED = 'shipped'` to Status"
    ),
    "add an enum member, and store none": Edit([SHIPPED], is_one_way=True),
    "add a literal": one_way(
        ('"M"]', '"M", "L"]'), ('size="S"', 'size="L"'), says="`size: Literal['S', 'M', 'L']`"
    ),
    "a literal to str": one_way(
        ('Literal["S", "M"]', "str"), ('size="S"', 'size="L"'), says="`size: str` in Order"
    ),
    "add a field to a key": one_way(
        ("row: int", "row: int\n    number: int = 0"),
        ("Seat(1)", "Seat(1, 2)"),
        says="seats.keys()",
    ),
    "tighten a constraint": Edit(
        [("max_length=3", "max_length=2"), ('"abc"', '"ab"')], FAILS, says="orders[key].code"
    ),
    "loosen a constraint": one_way(
        ("max_length=3", "max_length=4"), ('"abc"', '"abcd"'), says="orders[key].code"
    ),
    "remove a constraint": Edit([("Annotated[str, Meta(max_length=3)]", "str")], is_one_way=True),
    "add a constraint": Edit([("max_length=3", "min_length=1, max_length=3")]),
    "list to tuple": Edit([("tags: list[str]", "tags: tuple[str, ...]")]),
    "rename timers": Edit(
        [("timers: Timers", 'holds: Annotated[Timers, StoredAs("timers")]'), HOLDS]
    ),
    "rename timers silently": Edit(
        [("timers: Timers", "holds: Timers"), HOLDS],
        REFUSED,
        says='`holds: Annotated[Timers, StoredAs("timers")]`',
    ),
    "rename an outbox": Edit(
        [("mail: Outbox[str]", 'letters: Annotated[Outbox[str], StoredAs("mail")]'), LETTERS]
    ),
    "rename an outbox silently": Edit(
        [("mail: Outbox", "letters: Outbox"), LETTERS], REFUSED, says='StoredAs("mail")'
    ),
    "add an outbox": Edit([("mail: Outbox[str]", "mail: Outbox[str]\n    texts: Outbox[str]")]),
    "an outbox to timers": Edit([("mail: Outbox[str]", "mail: Timers")], REFUSED, says="Outbox"),
    "change the type of jobs": Edit(
        [("Outbox[str]", "Outbox[int]"), ('"thanks"', "1")], FAILS, says="queue[int]"
    ),
    "add a parameter": Edit([("seat: str", "seat: str, fee: int = 0")]),
    "add a parameter without a default": Edit(
        [("seat: str", "seat: str, fee: int"), ("call(seat", "call(fee=1, seat")], FAILS, says="fee"
    ),
    "rename a parameter": Edit(
        [("seat: str", "place: str"), ("(seat", "(place")], FAILS, says="`seat`"
    ),
    "rename a command": Edit(
        [("lapse(", "free("), ("lapse.", "free.")], FAILS, says="2 pending timers call lapse"
    ),
}
QUICK = {"int to float", "remove a field", "rename timers", "rename a command"}


async def run(nodes, machine):
    """Start a release, use what the last one has left, and leave the same for the next."""
    try:
        await nodes.start("A", machine)
    except MisuseError:
        return REFUSED
    objects = nodes.servers["A"].replica.machine.objects
    try:
        before = await nodes.ask(machine.read.call())
        await nodes.call(machine.pay.call())
        await asyncio.sleep(35)
        if objects.failed_timers:
            return FAILS
        lapsed = await nodes.ask(machine.read.call())
        await nodes.call(machine.write.call())
    except CommandError, PaxosError:
        return FAILS
    finally:
        await nodes.stop("A")
    assert lapsed == [*before, "unpaid"]
    assert list(objects.sizes.queues) == ["mail"]
    return WORKS


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=() if name in QUICK else pytest.mark.long) for name in EDITS]
)
@in_event_loop
async def test_a_trial_predicts_the_deploy_and_the_rollback(name, tmp_path):
    edit = EDITS[name]
    old = release()
    new = release(*edit.changes)
    async with nodes_in(tmp_path) as nodes:
        await nodes.start("A", old)
        await nodes.call(old.write.call())
        await nodes.stop("A")

        trial = trial_of(nodes, new)
        assert await run(nodes, new) == edit.deploy
        assert bool(trial.problems) == (edit.deploy != WORKS)
        if edit.deploy == WORKS:
            assert bool(trial.one_way) == edit.is_one_way
            trial = trial_of(nodes, old)
            assert await run(nodes, old) == edit.rollback
            assert bool(trial.problems) == (edit.rollback != WORKS)
        assert edit.says in "; ".join(trial.problems)


@pytest.mark.parametrize(
    ("before", "after", "is_one_way"),
    [
        (Meta(ge=0), Meta(gt=0), False),
        (Meta(gt=0), Meta(ge=1), False),
        (Meta(le=9), Meta(lt=9), False),
        (Meta(gt=0), Meta(ge=0), True),
        (Meta(le=9), Meta(lt=11), True),
        (Meta(ge=0), Meta(le=9), True),
    ],
)
def test_a_bound_is_compared_with_an_open_or_closed_one(before, after, is_one_way):
    def schema(bound):
        hints = {"cost": Annotated[int, bound]}
        return release_schema(Layout(release(), hints, {"cost": 3}, None))

    assert bool(gaps_between(schema(after), schema(before))) == is_one_way


@in_event_loop
async def test_a_second_attempt_is_one_way_too(tmp_path):
    new = release(("item: str", "item: str | None"))
    async with nodes_in(tmp_path) as nodes:
        for machine in release(), new, release():
            await nodes.start("A", machine)
            await nodes.call(machine.write.call())
            await nodes.stop("A")
        assert trial_of(nodes, new).one_way == ["orders[key].item may hold None"]


@pytest.mark.parametrize(
    ("changes", "warnings"),
    [
        ([], 0),
        ([("sold: int = 0", "sold: int = 5")], 0),
        ([("= 10", "= 20")], 1),
        ([("Final[int] = 10", "ClassVar[int] = 20"), removal("limit")], 0),
    ],
)
@in_event_loop
async def test_the_trial_and_the_node_say_that_an_edited_final_has_no_effect(
    changes, warnings, tmp_path, caplog
):
    old = release()
    new = release(*changes)
    async with nodes_in(tmp_path) as nodes:
        await nodes.start("A", old)
        await nodes.call(old.write.call())
        await nodes.stop("A")
        notes = "\n".join(trial_of(nodes, new).notes)
        await nodes.start("A", new)
    for said in notes, caplog.text:
        assert said.count(" is Final, but") == warnings
