"""Old and new code side by side: each change of a type, through each read and write."""

import copy
import itertools
from contextlib import aclosing
from dataclasses import dataclass, field, is_dataclass, make_dataclass, replace
from decimal import Decimal
from enum import Enum
from itertools import product
from typing import Annotated, Any, Literal, NamedTuple, NotRequired, TypedDict
from uuid import UUID

import msgspec
import pytest
from msgspec import Meta, Struct, defstruct

from objects.local import on_local_nodes
from paxos import MisuseError
from paxos.objects import Changed, CommandError, DecodeError, Dict, Queue, Set
from paxos.objects._values.stored_coder import StoredCoder
from paxos.objects._values.unknown_fields import UnknownFields
from paxos.testing import AsyncLocalCluster, LocalCluster, run_in_virtual_time


def structs(**options):
    old = defstruct("Account", [("cents", int, 0)], **options)
    return old, defstruct("Account", [("cents", int, 0), ("note", str, "")], **options)


def dataclasses(**options):
    old = make_dataclass("Account", [("cents", int)], **options)
    added = ("note", str, field(default=""))
    return old, make_dataclass("Account", [("cents", int), added], **options)


def typed_dicts():
    class Account(TypedDict):
        cents: int

    old = Account

    class Account(TypedDict):
        cents: int
        note: NotRequired[str]

    return old, Account


# Each has the class of the old release, and that of the new one, which adds `note`.
RECORDS = {
    "dataclass": dataclasses(),
    "frozen dataclass": dataclasses(frozen=True),
    "struct": structs(),
    "renamed fields": structs(rename="upper"),
    "tagged": structs(tag=True),
    "omit_defaults": structs(omit_defaults=True),
    "array_like": structs(array_like=True),
    "tagged array_like": structs(array_like=True, tag=True, omit_defaults=True),
    "TypedDict": typed_dicts(),
    "dataclass to struct": (dataclasses()[0], structs()[1]),
}
Old, New = RECORDS["dataclass"]


def outer(inside):
    return defstruct("Outer", [("inside", inside)])


# Where a record can be: its declaration, how to wrap it, and how to find it again.
PLACES = {
    "value": (lambda it: it, lambda it: it, lambda it: it),
    "optional": (lambda it: it | None, lambda it: it, lambda it: it),
    "annotated": (lambda it: Annotated[it, Meta(title="x")], lambda it: it, lambda it: it),
    "field": (outer, lambda it: {"inside": it}, lambda it: it.inside),
    "dict": (lambda it: dict[int, it], lambda it: {7: it}, lambda it: it[7]),
    "tuple": (lambda it: tuple[str, it], lambda it: ("a", it), lambda it: it[1]),
    "deep": (
        lambda it: dict[str, outer(it | None)],
        lambda it: {"a": {"inside": it}},
        lambda it: it["a"].inside,
    ),
    "list": (lambda it: list[it], lambda it: [it], lambda it: it[0]),
    "list in a dict": (
        lambda it: dict[str, tuple[it, ...]],
        lambda it: {"a": (it,)},
        lambda it: it["a"][0],
    ),
}


def fields(record):
    return record if isinstance(record, dict) else {"cents": record.cents, "note": record.note}


def changed(record, **changes):
    if isinstance(record, dict):
        return record | changes
    return (replace if is_dataclass(record) else msgspec.structs.replace)(record, **changes)


async def in_a_transaction(cluster, kind, change):
    async def run(tx):
        values = tx.dict[str, kind]("values")
        await values.set("key", change(await values.get("key")))

    await cluster.transact(run)


async def twice_in_a_transaction(cluster, kind, change):
    async def run(tx):
        values = tx.dict[str, kind]("values")
        await values.set("key", await values.get("key"), ttl=60)
        await values.set("key", change(await values.get("key")))

    await cluster.transact(run)


async def popped_and_set(cluster, kind, change):
    async def run(tx):
        values = tx.dict[str, kind]("values")
        await values.set("key", change(await values.pop("key")))

    await cluster.transact(run)


async def swapped_in_a_transaction(cluster, kind, change):
    old = await Dict[str, kind](cluster, "values").get("key")

    async def run(tx):
        assert await tx.dict[str, kind]("values").compare_and_set("key", old, change(old))

    await cluster.transact(run)


def swapped(**options):
    async def write(cluster, kind, change):
        values = Dict[str, kind](cluster, "values")
        old = await values.get("key")
        assert await values.compare_and_set("key", old, change(old), **options)

    return write


async def swapped_under_a_lock(cluster, kind, change):
    async with cluster.lock("lock") as held:
        await swapped(holding=held)(cluster, kind, change)


WRITES = [
    *(in_a_transaction, twice_in_a_transaction, popped_and_set, swapped_in_a_transaction),
    *(swapped(), swapped(ttl=60), swapped(ephemeral=True), swapped_under_a_lock),
]


async def check_write(cluster, record, place, write):
    old, new = RECORDS[record]
    declare, wrap, find = PLACES[place]
    values = Dict[str, declare(new)](cluster, "values")
    await values.set("key", wrap(new(cents=1, note="keep")))

    def change(value):
        return wrap(changed(find(value), cents=0))

    if "list" in place:
        with pytest.raises(MisuseError, match="'values' has a record of the class Account with"):
            await write(cluster, declare(old), change)
    else:
        await write(cluster, declare(old), change)
    expected = {"cents": 1 if "list" in place else 0, "note": "keep"}
    assert fields(find(await values.get("key"))) == expected
    await write(cluster, declare(old), copy.deepcopy)
    assert fields(find(await values.get("key"))) == expected
    await values.delete()


def check_writes(cases):
    async def main():
        async with AsyncLocalCluster(nodes="A", seed=1) as cluster:
            for case in cases:
                try:
                    await check_write(cluster, *case)
                except BaseException as error:
                    error.add_note(f"in the case {case}")
                    raise

    run_in_virtual_time(main())


def test_each_write_of_old_code_keeps_an_added_field():
    check_writes(product(["dataclass"], ["deep", "list"], WRITES))


@pytest.mark.long
@pytest.mark.parametrize("record", RECORDS)
def test_each_write_keeps_an_added_field_of_each_record_in_each_place(record):
    check_writes(product([record], PLACES, WRITES))


def rewritten(declare, stored, change, classes=(Old, New)):
    """Let old code change a value of new code, and return what new code then reads."""
    old, new = (StoredCoder(declare(cls)) for cls in classes)
    data = new.encode(stored)
    value = old.decode(data)
    unknown = UnknownFields()
    unknown.read("values", b"key", old, data, value)
    value = change(value)
    data = unknown.write("values", b"key", old, old.encode(value), value)
    unknown.check()
    return new.decode(data)


def incremented(items):
    items[0].cents += 10
    return items


A, B, C = New(1, "a"), New(2, "b"), New(1, "c")


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (lambda it: [*it, Old(1)], [A, B, C, New(1)]),
        (lambda it: [Old(9), *it], [New(9), A, B, C]),
        (lambda it: it[1:], [B, C]),
        (lambda it: it[::-1], [C, B, A]),
        (lambda it: [], []),
        (lambda it: [Old(2), Old(1), Old(1)], [B, A, C]),
        (incremented, [New(11, "a"), B, C]),
    ],
)
def test_the_items_of_a_list_are_matched_by_identity_or_equality(change, expected):
    assert rewritten(lambda it: list[it], [A, B, C], change) == expected


@pytest.mark.parametrize(
    "change", [lambda it: [replace(it[0], cents=5), *it[1:]], lambda it: copy.deepcopy(it)[1:]]
)
def test_a_list_whose_items_cannot_be_matched_is_refused(change):
    with pytest.raises(MisuseError, match=r"does not know \(note\)"):
        rewritten(lambda it: list[it], [A, B, C], change)


@pytest.mark.parametrize(
    ("change", "expected"),
    [
        (lambda it: it | {"c": Old(1)}, {"a": A, "b": B, "c": New(1)}),
        (lambda it: {"b": Old(5)}, {"b": New(5, "b")}),
        (lambda it: {"a": it["b"], "b": it["a"]}, {"a": B, "b": A}),
        (lambda it: {"x": it["a"], "b": it["b"]}, {"x": A, "b": B}),
    ],
)
def test_the_values_of_a_dict_are_matched_by_identity_or_key(change, expected):
    assert rewritten(lambda it: dict[str, it], {"a": A, "b": B}, change) == expected


@pytest.mark.parametrize("options", [{}, {"array_like": True, "omit_defaults": True}])
def test_the_items_of_a_set_and_the_keys_of_a_dict_keep_their_fields(options):
    old, new = classes = structs(frozen=True, **options)
    items = {new(0, "a"), new(2, "b")}
    found = rewritten(lambda it: set[it], items, lambda it: it | {old(3)}, classes)
    assert found == items | {new(3)}
    counts = dict.fromkeys(items, 1)
    found = rewritten(lambda it: dict[it, int], counts, lambda it: it | {old(2): 5}, classes)
    assert found == counts | {new(2, "b"): 5}


def test_a_record_of_another_class_inherits_nothing():
    other = defstruct("Other", [("note", str, "")], tag=True)
    classes = RECORDS["tagged"]
    assert (
        rewritten(lambda it: it | other, classes[1](1, "a"), lambda _: other(), classes) == other()
    )


def test_a_nested_record_that_equals_its_omitted_default_keeps_its_fields():
    def declare(cls):
        return defstruct("Outer", [("inside", cls, cls())], omit_defaults=True)

    classes = structs(frozen=True)
    stored = {"inside": classes[1](1, "a")}
    found = rewritten(declare, stored, lambda it: type(it)(), classes)
    assert found.inside == classes[1](0, "a")


@on_local_nodes
async def test_a_transaction_moves_unknown_fields_with_their_record(local):
    accounts = local.dict[str, New]("accounts")
    for key, account in {"a": A, "b": B, "c": C, "d": New(4, "d")}.items():
        await accounts.set(key, account)

    async def move(tx):
        old = tx.dict[str, Old]("accounts")
        first, second = await old.get("a"), await old.get("b")
        await old.set("a", second)
        await old.set("b", first)
        await tx.queue[Old]("closed").put(await old.pop("c"))
        await tx.dict[str, Old]("archive").set("d", replace(await old.pop("d"), cents=0))

    await local.transact(move)
    assert await accounts.copy() == {"a": B, "b": A}
    assert await local.queue[New]("closed").copy() == [C]
    assert await local.dict[str, New]("archive").copy() == {"d": New(0, "d")}


@on_local_nodes
async def test_a_changed_copy_under_another_key_is_refused(local):
    await local.dict[str, New]("accounts").set("a", A)

    async def rename(tx):
        old = tx.dict[str, Old]("accounts")
        await old.set("b", replace(await old.pop("a"), cents=0))

    with pytest.raises(MisuseError, match="cannot be matched"):
        await local.transact(rename)
    assert await local.dict[str, New]("accounts").copy() == {"a": A}


@on_local_nodes
async def test_a_constant_that_is_written_to_several_keys_carries_no_fields_along(local):
    accounts = local.dict[str, New]("accounts")
    await accounts.set("a", A)
    await accounts.set("b", B)
    zero = Old(0)

    async def reset(tx):
        old = tx.dict[str, Old]("accounts")
        for key in "abc":
            await old.get(key)
            await old.set(key, zero)

    await local.transact(reset)
    assert await accounts.copy() == {"a": New(0, "a"), "b": New(0, "b"), "c": New(0)}


@on_local_nodes
async def test_unknown_fields_are_dropped_by_a_blind_write_or_on_request(local):
    accounts, old = local.dict[str, New]("accounts"), local.dict[str, Old]("accounts")

    async def drop(objects):
        values = objects.dict[str, Old]("accounts")
        assert await values.compare_and_set("a", Old(1), Old(1), keep_unknown=False)

    for write in (old.set("a", Old(1)), drop(local), local.transact(drop)):
        await accounts.set("a", A)
        await write
        assert await accounts.get("a") == New(1)


@pytest.mark.parametrize(
    ("declare", "wrap"),
    [
        (lambda cls: cls, lambda record: record),
        (lambda cls: list[cls], lambda record: [record, record]),
        (lambda cls: dict[str, cls | None], lambda record: {"a": record, "b": None}),
    ],
)
def test_compare_and_set_matches_an_added_field_with_a_generated_default(declare, wrap):
    old = msgspec.defstruct("Order", [("cents", int)])
    added = [
        ("id", int, msgspec.field(default_factory=itertools.count().__next__)),
        ("tags", list[str], msgspec.field(default_factory=lambda: ["new"])),
    ]
    new = msgspec.defstruct("Order", [("cents", int), *added])
    with LocalCluster(nodes="A", seed=1) as local:
        local.dict[str, declare(old)]("orders").set("a", wrap(old(1)))
        orders = local.dict[str, declare(new)]("orders")
        changed = wrap(new(3))
        assert not orders.compare_and_set("a", wrap(new(2)), changed)
        assert not orders.compare_and_set("a", wrap(new(1, tags=[])), changed)
        assert orders.compare_and_set("a", orders.get("a"), changed)
        assert orders.get("a") == changed
        assert not orders.compare_and_set("a", wrap(new(3)), changed)  # now it has an ID


@on_local_nodes
async def test_compare_and_set_matches_a_record_without_equality(local):
    old, new = dataclasses(eq=False)
    await local.dict[str, new]("values").set("key", new(1, "a"))
    await swapped()(local, old, lambda _: old(2))
    assert fields(await local.dict[str, new]("values").get("key")) == {"cents": 2, "note": "a"}


def rule(kind, **options):
    return defstruct("Rule", [("by", kind)], frozen=True, **options)


def with_added_field(**options):
    fields = [("by", int), ("note", str, "")]
    return defstruct("Rule", fields, frozen=True, omit_defaults=True, **options)


class Validated(Struct, frozen=True):
    __paxos_name__ = "Rule"

    by: int

    def __post_init__(self):
        assert self.by < 2


OldWay, NewWay = Enum("Way", ["MAIL"]), Enum("Way", ["MAIL", "SMS"])

# The old class, the new class, and the arguments of a value that old code can and cannot decode.
BREAKING = {
    "literal": (rule(Literal["mail"]), rule(Literal["mail", "sms"]), ["mail"], ["sms"]),
    "enum": (rule(OldWay), rule(NewWay), [NewWay.MAIL], [NewWay.SMS]),
    "optional": (rule(int), rule(int | None), [1], [None]),
    "constraint": (rule(Annotated[int, Meta(le=1)]), rule(int), [1], [2]),
    "post_init": (Validated, rule(int), [1], [2]),
    "forbidden field": (rule(int, forbid_unknown_fields=True), with_added_field(), [1], [1, "a"]),
    "removed field": (
        rule(int),
        defstruct("Rule", [("by", int, 0)], frozen=True, omit_defaults=True),
        [1],
        [],
    ),
}


async def check_dict(local, old, new, good, bad):
    rules = Dict[str, old](local, "rules")
    for key, value in {"first": good, "bad": bad, "last": good}.items():
        await Dict[str, new](local, "rules").set(key, value)
    value = await rules.get("last")

    async def get(tx):
        await tx.dict[str, old]("rules").get("bad")

    async def pop(tx):
        await tx.dict[str, old]("rules").pop("bad")

    reads = rules.get("bad"), rules.pop("bad"), rules.copy()
    for read in (*reads, local.transact(get), local.transact(pop)):
        with pytest.raises(DecodeError, match="'rules', key 'bad': cannot decode a Rule"):
            await read
    with pytest.raises(DecodeError, match="'rules', key 'bad'"):
        _ = [change async for change in rules.watch()]
    assert not await rules.compare_and_set("bad", value, value)
    assert [key async for key in rules] == ["first", "bad", "last"]
    errors = []
    assert await rules.copy(on_error=errors.append) == {"first": value, "last": value}
    async with aclosing(rules.watch(on_error=errors.append)) as changes:
        assert [(await anext(changes)).key for _ in range(2)] == ["first", "last"]
        await Dict[str, new](local, "rules").set("first", bad)
        await rules.set("bad", value)
        assert await anext(changes) == Changed("bad", value)
    assert [(error.name, error.key) for error in errors] == [
        ("rules", key) for key in ("bad", "bad", "first")
    ]
    await rules.delete()


async def check_set(local, old, new, good, bad):
    rules = Set[old](local, "rules")
    for item in (bad, good):
        await Set[new](local, "rules").add(item)
    for read in (rules.copy(), anext(rules.watch())):
        with pytest.raises(DecodeError, match="'rules', an item"):
            await read
    errors = []
    (item,) = await rules.copy(on_error=errors.append)
    assert await rules.contains(item)
    async with aclosing(rules.watch(on_error=errors.append)) as changes:
        assert await anext(changes) == Changed(item, True)
    assert [msgspec.msgpack.decode(error.data, type=new) for error in errors] == [bad, bad]
    await rules.delete()


async def check_queue(local, old, new, good, bad):
    rules = Queue[old](local, "rules")
    for item in (bad, good, good):
        await Queue[new](local, "rules").put(item)
    errors = []
    first, _ = await rules.copy(on_error=errors.append)
    assert len(errors) == 1
    for read in (rules.copy(), rules.pop()):
        with pytest.raises(DecodeError, match=r"'rules', an item"):
            await read
    assert await rules.pop() == first
    async with rules.take() as item:
        assert item == first
    assert await Queue[new](local, "rules").copy() == [bad]
    await rules.delete()


@on_local_nodes
async def test_an_undecodable_value_is_reported_and_blocks_no_other(local):
    old, new, good, bad = BREAKING["literal"]
    await check_dict(local, old, new, new(*good), new(*bad))


@pytest.mark.long
@on_local_nodes
async def test_each_breaking_change_is_reported_by_each_read_of_each_object(local):
    for old, new, good, bad in BREAKING.values():
        for check in (check_dict, check_set, check_queue):
            await check(local, old, new, new(*good), new(*bad))


def test_blocking_calls_report_an_undecodable_value_in_the_calling_thread():
    old, new, good, bad = BREAKING["literal"]
    with LocalCluster(nodes="A", seed=1) as local:
        local.dict[str, new]("rules").set("bad", new(*bad))
        local.dict[str, new]("rules").set("good", new(*good))
        rules = local.dict[str, old]("rules")
        assert [*rules] == ["bad", "good"]
        errors = []
        assert next(rules.watch(on_error=errors.append)).key == "good"
        assert [error.key for error in errors] == ["bad"]
        with pytest.raises(DecodeError) as caught:
            next(rules.watch())
        assert copy.copy(caught.value).key == "bad"
        rules.copy(on_error=lambda error: rules.set(error.key, old(*good)))
        assert [*rules.copy()] == ["bad", "good"]


@on_local_nodes
async def test_a_renamed_class_opens_its_objects_under_its_earlier_name(local):
    @dataclass
    class Customer:
        __paxos_name__ = "Account"

        cents: int

    @dataclass
    class Derived(Customer):
        pass

    await local.dict[str, list[Old]]("accounts").set("a", [Old(1)])
    assert await local.dict[str, list[Customer]]("accounts").get("a") == [Customer(1)]
    with pytest.raises(CommandError, match=r"not a dict\[str, list\[Derived\]\]"):
        await local.dict[str, list[Derived]]("accounts").get("a")


class Size(NamedTuple):
    width: int


@pytest.mark.parametrize(
    ("given", "stored"),
    [
        ((640, 480), [640, 480]),
        ([(1, (2,))], [[1, [2]]]),
        (Size(1), [1]),
        ({3, 1}, [1, 3]),
        (UUID(int=0), str(UUID(int=0))),
        (Decimal("1.50"), "1.50"),
        (NewWay.SMS, 2),
        (Old(1), {"cents": 1}),
        (RECORDS["renamed fields"][0](1), {"CENTS": 1}),
        (RECORDS["tagged"][0](1), {"type": "Account", "cents": 1}),
        (RECORDS["omit_defaults"][0](), {}),
        ({UUID(int=0): (1,)}, {str(UUID(int=0)): [1]}),
    ],
)
def test_a_value_declared_as_any_comes_back_in_its_plain_form(given, stored):
    coder = StoredCoder(dict[str, Any])
    assert coder.decode(coder.encode({"args": given})) == {"args": stored}


def test_an_any_field_does_not_prevent_the_conversion_of_others():
    coder = StoredCoder(tuple[tuple[int, ...], Any])
    assert coder.decode(coder.encode([[1], None])) == ((1,), None)


def test_a_value_declared_as_any_is_refused_if_keys_would_collide():
    with pytest.raises(MisuseError, match="would be read back as"):
        StoredCoder(Any).encode({UUID(int=0): 1, str(UUID(int=0)): 2})


def test_old_code_cannot_decode_a_named_tuple_with_an_added_field():
    with pytest.raises(MisuseError, match="written with a different definition"):
        StoredCoder(Size).decode(msgspec.msgpack.encode((1, 2)))


@on_local_nodes
async def test_a_failed_compare_and_set_in_a_transaction_changes_nothing(local):
    await local.dict[str, New]("accounts").set("a", A)

    async def swap(tx):
        accounts = tx.dict[str, Old]("accounts")
        assert not await accounts.compare_and_set("a", Old(2), None)
        assert not await accounts.compare_and_set("a", None, Old(2))
        assert await accounts.compare_and_set("b", None, Old(2))

    await local.transact(swap)
    assert await local.dict[str, New]("accounts").copy() == {"a": A, "b": New(2)}
