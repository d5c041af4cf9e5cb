"""Runs the validators of Pydantic models and attrs classes, which reading the state skips."""

from collections import deque
from collections.abc import Iterator, Mapping
from typing import Any

from paxos.state_machine._evaluation.composites import CompositeShape
from paxos.state_machine._evaluation.shapes import Shape
from paxos.state_machine._tree.nodes import Node, join


def has_validators(cls: type) -> bool:
    """Whether a class of composites may check more than the types of its fields."""
    return hasattr(cls, "__pydantic_root_model__") or hasattr(cls, "__attrs_attrs__")


def run_validators(shape: Shape, data: bytes, old: Node | None) -> None:
    """Raise what a validator raises for a new value, unless the old one fails as well.

    A validator may refuse its own output, and a composite may need several corrections.
    """
    error = _first_error(shape, data)
    if error is not None and (old is None or _first_error(shape, join(old)) is None):
        raise error


def composites_in(shape: Shape, outermost: object) -> Iterator[tuple[Any, dict[str, Any]]]:
    """Yield each composite in a decoded value, with its fields."""
    composites = {each.kind: each for each in shape.reachable() if isinstance(each, CompositeShape)}
    values: list[Any] = [outermost]
    for value in values:  # grows during the loop
        kind: Any = value.__class__
        if issubclass(kind, Mapping):
            values += [*value.keys(), *value.values()]
        elif kind in composites:
            fields = {field.name: item for field, item in composites[kind].values_of(value)}
            yield value, fields
            values += fields.values()
        elif issubclass(kind, list | tuple | deque | set | frozenset):  # a `Flag` contains itself
            values += value


def _first_error(shape: Shape, data: bytes) -> Exception | None:
    try:
        copy = shape.decode(data)  # validators may change it
        for composite, fields in composites_in(shape, copy):
            _validate(composite, fields)
    except Exception as error:  # noqa: BLE001 - a validator may raise anything
        return error
    return None


def _validate(composite: Any, fields: dict[str, Any]) -> None:
    if hasattr(composite, "__pydantic_root_model__"):
        data = fields["root"] if composite.__pydantic_root_model__ else fields
        composite.model_validate(data, by_alias=False, by_name=True)
    for attribute in getattr(composite, "__attrs_attrs__", ()):
        if attribute.validator is not None:
            attribute.validator(composite, attribute, fields[attribute.name])
