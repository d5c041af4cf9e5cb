"""Keyword-only parameters, dataclasses as arguments, and the advice for refused types."""

import re
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, field, make_dataclass
from textwrap import dedent
from typing import Annotated, Any, Generic, Literal, NamedTuple, TypedDict, TypeVar

import msgspec
import pydantic
import pytest
from msgspec import Meta, Struct
from msgspec.msgpack import encode

from paxos.codec import MalformedError
from paxos.errors import MisuseError
from paxos.state_machine import Since, TypedStateMachine, command, query
from paxos.state_machine._errors import MalformedCommandError

T = TypeVar("T")


@dataclass(frozen=True)
class Item:
    name: str


@dataclass(frozen=True)
class NewerItem(Item):
    color: str = "red"


@dataclass
class Cart:
    items: list[Item] = field(default_factory=list)


EMPTY = Cart()


class Shop(TypedStateMachine):
    runs_on_every_node = True
    version = 2
    stock: dict[str, int]

    @command
    def put(self, item: str, count: int = 1, *, by: str, more: Annotated[int, Since(2)] = 0) -> str:
        self.stock[item] = count + more
        return by

    @query
    def count(self, *, item: str) -> int:
        return self.stock[item]

    @command
    def fill(self, cart: Cart = EMPTY) -> int:
        cart.items.append(Item("gift"))
        return len(cart.items)


def test_keyword_only_arguments_reach_commands_and_queries():
    shop = Shop()
    assert shop.apply(Shop.put.call("tea", by="ann").payload) == encode("ann")
    assert shop.query(Shop.count.call(item="tea").payload) == encode(1)


def test_making_a_parameter_keyword_only_keeps_its_encoding():
    assert Shop.put.call(by="ann", item="tea").payload == encode(["put", "tea", 1, "ann"])


@pytest.mark.parametrize("arguments", [("tea", 1, "ann"), ("tea",)])
def test_a_keyword_only_argument_must_be_passed_by_name(arguments):
    with pytest.raises(MisuseError, match=r"the signature is put\(.*\*, by"):
        Shop.put.call(*arguments)


@pytest.mark.parametrize("version", [1, 2])
@pytest.mark.parametrize("call", [["put"], ["put", "tea"], ["put", "tea", 1]])
def test_a_node_rejects_a_call_without_a_required_keyword(call, version):
    shop = Shop()
    shop.active_version = version
    with pytest.raises(MalformedCommandError):
        shop.apply(encode(call))


def test_a_new_keyword_only_parameter_waits_for_its_version():
    shop = Shop()
    call = Shop.put.call("tea", by="ann", more=2)
    with pytest.raises(MalformedCommandError):
        shop.apply(call.payload)
    shop.active_version = 2
    shop.apply(call.payload)
    assert shop.stock == {"tea": 3}


def test_calls_do_not_share_a_default_dataclass():
    shop = Shop()
    assert [shop.apply(encode(["fill"])) for _ in range(2)] == [encode(1)] * 2


class Pair(NamedTuple):
    count: int
    item: Item


class Sale(Struct, tag=True, forbid_unknown_fields=True, rename="upper"):
    what: Item


class Note(Struct, tag=True, forbid_unknown_fields=True, rename="upper"):
    what: dict[str, int]


class Row(Struct, array_like=True, forbid_unknown_fields=True):
    count: int
    item: Item


@dataclass
class Box(Generic[T]):
    value: T


PLACES = [
    (Item, lambda item: item),
    (Annotated[Item, Meta(title="item")], lambda item: item),
    (list[Item | list[Item] | int | None], lambda item: [None, 1, [Item("a")], item]),
    (tuple[Item, ...], lambda item: (Item("a"),) * 20 + (item,)),
    (tuple[dict[str, int], Item], lambda item: ({"color": 1}, item)),
    (dict[int, Item], lambda item: dict.fromkeys(range(20), Item("a")) | {20: item}),
    (dict[Item, int], lambda item: {item: 1}),
    (Pair, lambda item: Pair(1, item)),
    (Row, lambda item: Row(1, item)),
    (list[Sale | Note | None], lambda item: [Note({"color": 1}), None, Sale(item)]),
    (Cart, lambda item: Cart([item])),
    (Box[Item], Box),
]


def echoing(annotation):
    def echo(_self, value):
        return repr(value)

    echo.__annotations__ = {"value": annotation, "return": str}
    return type(
        "Machine", (TypedStateMachine,), {"runs_on_every_node": True, "echo": command(echo)}
    )


def holding(annotation):
    return type(
        "Machine",
        (TypedStateMachine,),
        {"runs_on_every_node": True, "__annotations__": {"value": annotation}},
    )


@pytest.mark.parametrize(("annotation", "wrap"), PLACES)
def test_a_command_receives_a_dataclass(annotation, wrap):
    machine = echoing(annotation)
    value = wrap(Item("tea"))
    assert machine().apply(machine.echo.call(value).payload) == encode(repr(value))


@pytest.mark.parametrize(("annotation", "wrap"), PLACES)
def test_an_unknown_field_of_a_dataclass_is_rejected_by_callers_and_nodes(annotation, wrap):
    machine = echoing(annotation)
    value = wrap(NewerItem("tea"))
    with pytest.raises(MisuseError, match="unknown field `color`"):
        machine.echo.call(value)
    with pytest.raises(MalformedCommandError):
        machine().apply(encode(["echo", value]))


def test_a_struct_with_a_new_field_can_replace_a_dataclass():
    class Colored(Struct, forbid_unknown_fields=True):
        name: str
        color: Annotated[str, Since(2)] = ""

    assert echoing(Colored).echo.call(Colored("tea")) == echoing(Item).echo.call(Item("tea"))


class User(pydantic.BaseModel):
    name: str | None
    roles: tuple[Literal["admin"], ...]


@pytest.mark.parametrize("define", [echoing, holding])
@pytest.mark.parametrize(
    "wrap", [lambda it: it, lambda it: dict[str, it], lambda it: make_dataclass("R", [("a", it)])]
)
@pytest.mark.parametrize(
    ("annotation", "replacement"),
    [
        (set[str], "`dict[str, None]`"),
        (frozenset[tuple[int, str]], "`dict[tuple[int, str], None]`"),
        (set, "`dict[..., None]`"),
        (deque[Item], "`list[Item]`"),
        (defaultdict[str, list[int]], "`dict[str, list[int]]`"),
        (Counter[str], "`dict[str, int]`"),
        (OrderedDict[str, int | None], "`dict[str, int | None]`"),
        (Any, "`bytes` with `msgspec.json.encode(value)`"),
        (User, "class UserRecord:"),
    ],
)
def test_the_error_for_a_refused_type_shows_its_replacement(define, wrap, annotation, replacement):
    with pytest.raises(MisuseError, match=re.escape(replacement)):
        define(wrap(annotation))


def test_the_replacement_of_a_pydantic_model_works_as_printed():
    with pytest.raises(MisuseError) as caught:
        echoing(User)
    names = dict(globals())
    exec(dedent(str(caught.value).partition("\n\n")[2]), names)  # noqa: S102 - our own text
    record = msgspec.convert(User(name="ann", roles=("admin",)).model_dump(), names["UserRecord"])
    machine = echoing(names["UserRecord"])
    assert machine().apply(machine.echo.call(record).payload) == encode(repr(record))


def test_a_typed_dict_is_refused_as_an_argument():
    class Options(TypedDict):
        name: str

    with pytest.raises(MisuseError, match=r"make Options .* a dataclass"):
        echoing(Options)


def test_a_command_that_returns_the_wrong_type_is_kept_but_its_caller_gets_an_error():
    class Sloppy(Shop):
        @command
        def restock(self) -> int:
            self.stock["tea"] = 1
            return "done"

    shop = Sloppy()
    call = Sloppy.restock.call()
    with pytest.raises(MalformedError):
        call.decode(shop.apply(call.payload))
    assert shop.stock == {"tea": 1}
