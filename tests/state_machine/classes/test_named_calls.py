"""The calls of a class that may run once: arguments by name, of any ordinary type."""

import pickle  # noqa: TID251 - process pools use it
from collections import Counter, OrderedDict, defaultdict, deque
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Annotated, Any, Literal, NamedTuple, TypedDict
from uuid import UUID

import pydantic
import pytest
from msgspec import Struct
from msgspec.msgpack import decode, encode

from paxos.errors import MisuseError
from paxos.objects import with_objects
from paxos.objects._machine.failed_calls import _call_text
from paxos.state_machine import (
    MalformedCommandError,
    Since,
    Timers,
    TypedStateMachine,
    UnknownCommandError,
    command,
    query,
)
from paxos.state_machine._calls.activation import note_needed_version
from paxos.state_machine._declarations.calls import decode_call, encode_result, named
from paxos.state_machine._declarations.methods import traits_of
from paxos.state_machine._inspection.logged_calls import name_of_call


class Loose(Struct):
    name: str


class Strict(Struct, forbid_unknown_fields=True):
    name: str


class Model(pydantic.BaseModel):
    name: str


class Closed(pydantic.BaseModel, extra="forbid"):
    name: str


type Json = dict[str, Json] | list[Json] | str | None


class Document(pydantic.BaseModel):
    data: Json = None


class Options(TypedDict):
    name: str


@dataclass(frozen=True)
class Key:
    name: str


class Row(NamedTuple):
    name: str


@dataclass
class Node:
    name: str
    children: list[Node] = field(default_factory=list)


class Shop(TypedStateMachine):
    version = 2
    timers: Timers
    stored: bytes = b""

    @command
    def put(self, item: str, count: float = 1, *, more: Annotated[int, Since(2)] = 0) -> None: ...

    @command(since=2)
    def clear(self) -> None: ...

    @command
    def tag(self, tags: list[str] = ["new"]) -> None: ...  # noqa: B006 - that is the point

    @query
    def count(self, item: str) -> int: ...


class Classic(TypedStateMachine):
    timers: Timers
    stored: bytes = b""

    @command
    def put(self, item: str, count: float = 1) -> None: ...

    @command
    def plan(self) -> None:
        self.stored = Classic.put.call("tea").payload
        self.timers.set("built before", 1, PUT)
        self.timers.set("built here", 1, Classic.put.call("tea"))


PUT = Classic.put.call("tea")


def echoing(annotation, result=None):
    def echo(_self, value):
        return value

    echo.__annotations__ = {"value": annotation, "return": result or annotation}
    return type("Machine", (TypedStateMachine,), {"echo": command(echo)})


def reordered():
    items = OrderedDict(a=1, b=2)
    items.move_to_end("a")
    return items


VALUES = [
    (set[int], {1, 2}),
    (frozenset[tuple[int, str]], frozenset({(1, "a")})),
    (deque[Node], deque([Node("a")])),
    (deque[UUID] | None, deque([UUID(int=1)])),
    (Counter[tuple[int, int]], Counter({(1, 2): 3})),
    (defaultdict[str, list[bytes]], defaultdict(list, a=[b"x"])),
    (OrderedDict[str, int], reordered()),
    (list[OrderedDict[str, int]], [reordered()]),
    (dict[str, int], {"b": 1, "a": 2}),
    (Model, Model(name="a")),
    (dict[str, Model | None], {"a": Model(name="a")}),
    (Loose, Loose("a")),
    (Document, Document(data={"a": ["b", None]})),
    (Counter[Key] | None, Counter({Key("a"): 2})),
    (
        list[defaultdict[str, OrderedDict[Key, int]]],
        [defaultdict(OrderedDict, a=OrderedDict({Key("a"): 1}))],
    ),
    (Annotated[list[Literal["a"]], {"unhashable": []}], ["a"]),
    (Options, {"name": "a"}),
    (Node, Node("a", [Node("b", [Node("c")])])),
]


@pytest.mark.parametrize(("annotation", "value"), VALUES)
def test_a_value_travels_as_an_argument_and_as_a_result(annotation, value):
    machine = echoing(annotation)
    call = pickle.loads(pickle.dumps(machine.echo.call(value)))  # noqa: S301 - our own data
    method, arguments = decode_call(machine, "command", call.payload, 1)
    assert repr(call.decode(encode_result(method, arguments["value"]))) == repr(value)


@pytest.mark.parametrize("annotation", [dict, list, dict[str, Any], list[dict]])
def test_a_container_without_a_schema_is_a_result_but_no_argument(annotation):
    echoing(int, result=annotation)
    with pytest.raises(MisuseError, match="use a concrete type"):
        echoing(annotation)


def test_only_given_arguments_travel():
    assert decode(Shop.put.call("tea").payload) == {"put": {"item": "tea"}}


def test_a_call_keeps_its_format():
    assert Shop.put.call("tea", 2).payload == b"\x81\xa3put\x82\xa4item\xa3tea\xa5count\x02"


def test_a_method_may_have_a_long_name():
    class Long(TypedStateMachine):
        @command
        def a_name_that_is_too_long_for_a_short_string(self, count: int) -> None: ...

    call = Long.a_name_that_is_too_long_for_a_short_string.call(1)
    assert decode_call(Long, "command", call.payload, 1)[1] == {"count": 1}


def test_the_spelling_of_a_call_does_not_matter():
    assert Shop.put.call(count=2, item="tea") == Shop.put.call("tea", 2)


def test_a_subclass_with_the_flag_sends_an_inherited_call_by_position():
    class Flagged(Classic):
        runs_on_every_node = True

    assert Flagged.put.call("tea").payload == encode(["put", "tea", 1])
    assert Classic.put.call("tea") == PUT


@pytest.mark.parametrize(
    ("args", "kwargs"),
    [((), {}), ((1,), {}), (("a", 1, 2), {}), (("a",), {"item": "b"}), (("a",), {"other": 1})],
)
def test_a_caller_cannot_build_an_invalid_call(args, kwargs):
    with pytest.raises(MisuseError, match="the signature is put"):
        Shop.put.call(*args, **kwargs)


def test_a_secret_is_not_sent_as_asterisks():
    class Login(pydantic.BaseModel):
        password: pydantic.SecretStr

    with pytest.raises(MisuseError, match="invalid arguments"):
        echoing(Login).echo.call(Login(password="hunter2"))  # noqa: S106 - an example


def test_an_unknown_argument_fails_the_call():
    with pytest.raises(MalformedCommandError, match="unknown field `color`"):
        decode_call(Shop, "command", encode({"put": {"item": "tea", "color": "red"}}), 1)


PLACES = [
    (lambda record: record, lambda value: value),
    (lambda record: list[record | None], lambda value: [None, value]),
    (lambda record: deque[record], lambda value: [value]),
    (lambda record: defaultdict[str, deque[record]], lambda value: {"a": [value]}),
]
RECORDS = [Loose, Strict, Model, Closed, Options, Node]
NEWER = {"name": "a", "color": "red"}


@pytest.mark.parametrize("record", RECORDS)
@pytest.mark.parametrize(("annotate", "wrap"), PLACES)
def test_an_unknown_field_of_an_argument_fails_the_call(record, annotate, wrap):
    with pytest.raises(MalformedCommandError, match="color"):
        decode_call(
            echoing(annotate(record)), "command", encode({"echo": {"value": wrap(NEWER)}}), 1
        )


@pytest.mark.parametrize("record", RECORDS)
@pytest.mark.parametrize(("annotate", "wrap"), PLACES)
def test_a_result_with_an_unknown_field_is_decoded(record, annotate, wrap):
    call = echoing(int, result=annotate(record)).echo.call(1)
    assert call.decode(encode(wrap(NEWER))) == call.decode(encode(wrap({"name": "a"})))


def test_a_named_tuple_with_a_new_field_is_decoded():
    assert echoing(Row).echo.call(Row("a")).decode(encode(["a", "red"])) == Row("a")


@pytest.mark.parametrize(("annotation", "value"), [(int, 1.5), (int, None), (set[int], {"a"})])
def test_a_result_of_the_wrong_type_is_refused(annotation, value):
    with pytest.raises(MisuseError, match="does not fit its return type"):
        encode_result(echoing(annotation).echo, value)


@pytest.mark.parametrize(
    "payload",
    [b"", b"\x81", b"\x90", b"\x92\x01", encode({1: {}}), encode({"count": {}}), encode(["no"])],
)
def test_anything_else_is_an_unknown_command(payload):
    with pytest.raises(UnknownCommandError):
        decode_call(Shop, "command", payload, 1)


def test_calls_do_not_share_a_mutable_default():
    decode_call(Shop, "command", Shop.tag.call().payload, 1)[1]["tags"].clear()
    assert decode_call(Shop, "command", Shop.tag.call().payload, 1)[1] == {"tags": ["new"]}


@pytest.mark.parametrize(
    ("call", "error"),
    [(Shop.clear.call(), UnknownCommandError), (Shop.put.call("a", more=1), MalformedCommandError)],
)
def test_a_call_waits_for_its_version(call, error):
    with pytest.raises(error, match="paxos activate 2") as caught:
        decode_call(Shop, "command", call.payload, 1)
    note_needed_version(caught.value, call)
    assert "needs version 2" in caught.value.__notes__[0]
    assert decode_call(Shop, "command", call.payload, 2)[0].name == call.name


def test_a_new_parameter_with_its_default_needs_no_version():
    assert Shop.put.call("tea", more=0) == Shop.put.call("tea")


def test_a_call_by_position_gets_names():
    assert named(Shop, encode(["put", "tea", 2])) == Shop.put.call("tea", 2).payload


@pytest.mark.parametrize("payload", [b"", encode(["gone", 1]), encode(["clear", 1]), PUT.payload])
def test_a_call_that_cannot_get_names_stays_as_it_is(payload):
    assert named(Shop, payload) == payload


def test_a_replayed_command_stores_calls_by_position():
    machine = with_objects(Classic)()
    machine.active_version = machine.version
    machine.apply(encode(["plan"]))
    assert machine.own.stored == encode(["put", "tea", 1])
    assert list(machine.objects.calls.values()) == [encode(["put", "tea", 1.0])] * 2


def test_messages_name_a_call():
    assert name_of_call(PUT.payload) == "put"
    assert _call_text(PUT.payload) == "put(item='tea')"


@pytest.mark.parametrize(("offset", "seconds"), [(90, 90), (-5, 0)])
def test_a_timer_takes_a_datetime(offset, seconds):
    shop = Shop()
    now = datetime(2030, 1, 1, tzinfo=UTC)
    shop.timers.set_now(now)
    shop.timers.set("a", now + timedelta(seconds=offset), Shop.put.call("tea"))
    assert shop.timers.recorded() == {"a": (seconds, Shop.put.call("tea"))}


def test_the_time_of_a_timer_needs_a_time_zone():
    with pytest.raises(MisuseError, match="time zone"):
        Shop().timers.set("a", datetime.fromisoformat("2030-01-01"), Shop.put.call("tea"))


@pytest.mark.parametrize("options", [{}, {"adds_data": False}, {"adds_data": True}])
def test_an_explicit_adds_data_differs_from_the_default(options):
    assert traits_of(command(**options)(lambda _: None)).adds_data is options.get("adds_data")
