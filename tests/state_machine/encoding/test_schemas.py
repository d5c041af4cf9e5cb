"""A machine that could diverge between nodes is rejected when its class is defined."""

from __future__ import annotations

from collections.abc import Callable, MutableMapping
from dataclasses import dataclass
from decimal import Decimal
from enum import Enum
from typing import Any, ClassVar, Generic, Literal, NamedTuple, NewType, TypeVar

import pytest
from msgspec import Struct

from paxos.errors import MisuseError
from paxos.state_machine import TypedStateMachine, command, query


class Colour(Enum):
    RED = "red"


class Point(NamedTuple):
    x: int
    y: int


class Order(Struct, forbid_unknown_fields=True):
    item: str
    points: list[Point]
    paid: Decimal | None = None


class Loose(Struct):
    item: str


@dataclass
class Record:
    item: str


class Tree(Struct, forbid_unknown_fields=True):
    children: list[Tree]


def parameter(annotation: Any) -> None:
    def run(self: object, it: Any) -> None: ...

    run.__annotations__ = {"it": annotation, "return": None}
    type("Machine", (TypedStateMachine,), {"runs_on_every_node": True, "run": command(run)})


def attribute(annotation: Any, **first: object) -> None:
    type(
        "Machine",
        (TypedStateMachine,),
        {"runs_on_every_node": True, "__annotations__": {"it": annotation}, **first},
    )


REFUSED: dict[str, tuple[Callable[[], object], str]] = {
    "a set": (lambda: attribute(set[str]), "a set has no order"),
    "a frozenset inside": (lambda: attribute(dict[str, frozenset[int]]), "a set has no order"),
    "a set as a parameter": (lambda: parameter(set[str]), "a set has no order"),
    "anything": (lambda: parameter(Any), "use a concrete type"),
    "a list of anything": (lambda: attribute(list), "use a concrete type"),
    "a foreign class": (lambda: attribute(complex, it=1j), "use a concrete type"),
    "a struct that skips fields": (lambda: parameter(Loose), "forbid_unknown_fields"),
    "what holds itself": (lambda: parameter(Tree), "Tree is recursive"),
    "a union that cannot be told apart": (lambda: parameter(Loose | Order), "must be tagged"),
    "no first value": (lambda: attribute(int), "give it an initial value"),
    "a first value of another type": (lambda: attribute(int, it="1"), "does not fit its type"),
    "a first value without an encoding": (lambda: attribute(int, it=1 << 70), "does not fit"),
    "an unknown type": (lambda: attribute("Nowhere"), "cannot be resolved"),
    "a private name": (
        lambda: type(
            "M",
            (TypedStateMachine,),
            {"runs_on_every_node": True, "__annotations__": {"__it": int}, "__it": 1},
        ),
        "start with __",
    ),
}


@pytest.mark.parametrize("what", REFUSED)
def test_an_unsupported_type_is_refused(what: str) -> None:
    make, words = REFUSED[what]
    with pytest.raises(MisuseError, match=words):
        make()


@pytest.mark.parametrize(
    "annotation",
    [
        Order,
        list[Record],
        Point,
        Colour,
        Literal["a", "b"],
        tuple[int, ...],
        dict[Point, list[bytes]],
        int | None,
    ],
)
def test_an_ordered_type_with_a_schema_may_be_a_parameter(annotation: Any) -> None:
    parameter(annotation)


T = TypeVar("T")


class Box(Struct, Generic[T]):
    value: T


Rows = NewType("Rows", dict[str, list[int]])


@pytest.mark.parametrize("annotation", [list[Record], dict[str, Loose], list[Order]])
def test_the_state_may_hold_types_that_skip_fields(annotation: Any) -> None:
    attribute(annotation)


@pytest.mark.parametrize(
    "annotation", [Rows, list[Rows], MutableMapping[str, Rows], list[Box[int]]]
)
def test_the_state_may_hold_aliased_and_generic_types(annotation: Any) -> None:
    attribute(annotation)


@pytest.mark.parametrize("name", ["version", "_commands"])
def test_a_name_that_is_taken_is_refused(name: str) -> None:
    with pytest.raises(MisuseError, match=f"{name} is reserved by TypedStateMachine"):
        type(
            "M",
            (TypedStateMachine,),
            {"runs_on_every_node": True, "__annotations__": {name: dict[str, int]}},
        )


def test_a_class_variable_is_not_state() -> None:
    class Machine(TypedStateMachine):
        runs_on_every_node = True
        names: ClassVar[set[str]] = set()
        limit: ClassVar = 3

    assert list(Machine().snapshot()) == []


def test_a_parameter_without_an_annotation_is_refused() -> None:
    with pytest.raises(MisuseError, match=r"Machine\.run: annotate it,"):

        class Machine(TypedStateMachine):
            runs_on_every_node = True

            @command
            def run(self, it) -> None: ...  # type: ignore[no-untyped-def]  # that is the point


def test_a_mutable_default_argument_is_refused() -> None:
    with pytest.raises(MisuseError, match=r"Machine\.run: .*mutable"):

        class Machine(TypedStateMachine):
            runs_on_every_node = True

            @command
            def run(self, items: list[int] = [1]) -> None: ...  # noqa: B006 - that is the point


def test_a_missing_return_annotation_is_refused() -> None:
    with pytest.raises(MisuseError, match="annotate its return type"):

        class Machine(TypedStateMachine):
            runs_on_every_node = True

            @query
            def run(self): ...  # type: ignore[no-untyped-def]  # that is the point


def test_a_set_as_return_type_is_refused() -> None:
    with pytest.raises(MisuseError, match="return type: a set has no order"):

        class Machine(TypedStateMachine):
            runs_on_every_node = True

            @query
            def run(self) -> set[str]:
                return set()


def test_variadic_parameters_are_refused() -> None:
    with pytest.raises(MisuseError, match=r"Machine\.run: make \*items.* a plain parameter"):

        class Machine(TypedStateMachine):
            runs_on_every_node = True

            @command
            def run(self, *items: str) -> None: ...


@pytest.mark.parametrize("mark", [command, query])
def test_an_operation_that_is_async_is_refused(mark: Callable[..., Any]) -> None:
    """Its first call would end every node: a coroutine is no answer."""
    with pytest.raises(MisuseError, match=r"later: a .* cannot be async: do the work outside"):

        class Machine(TypedStateMachine):
            runs_on_every_node = True

            @mark
            async def later(self) -> None: ...


def test_a_plain_method_in_the_place_of_a_command_is_refused() -> None:
    class Machine(TypedStateMachine):
        runs_on_every_node = True

        @command
        def run(self) -> None: ...

    with pytest.raises(MisuseError, match="mark it with @command"):

        class Other(Machine):
            def run(self) -> None: ...  # type: ignore[override]  # that is the point


def test_a_second_name_for_a_command_is_refused() -> None:
    with pytest.raises(MisuseError, match="the function has a different name, run"):

        class Machine(TypedStateMachine):
            runs_on_every_node = True

            @command
            def run(self) -> None: ...

            walk = run
