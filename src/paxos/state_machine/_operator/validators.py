"""Runs the validators of Pydantic models and attrs classes, which reading the state skips."""

from collections import deque
from collections.abc import Iterator, Mapping
from typing import Any

from paxos.state_machine._evaluation.records import CompositeShape
from paxos.state_machine._evaluation.shapes import Shape
from paxos.state_machine._tree.nodes import Node, join


def has_validators(cls: type) -> bool:
    """Whether a class of records may check more than the types of its fields."""
    return hasattr(cls, "__pydantic_root_model__") or hasattr(cls, "__attrs_attrs__")


def run_validators(shape: Shape, data: bytes, old: Node | None) -> None:
    """Raise what a validator raises for a new value, unless the old one fails as well.

    A validator may refuse its own output, and a record may need several corrections.
    """
    error = _first_error(shape, data)
    if error is not None and (old is None or _first_error(shape, join(old)) is None):
        raise error


def records_in(shape: Shape, outermost: object) -> Iterator[tuple[Any, dict[str, Any]]]:
    """Yield each record in a decoded value, with its fields."""
    records = {each.kind: each for each in shape.reachable() if isinstance(each, CompositeShape)}
    values: list[Any] = [outermost]
    for value in values:  # grows during the loop
        kind: Any = value.__class__
        if issubclass(kind, Mapping):
            values += [*value.keys(), *value.values()]
        elif kind in records:
            fields = {field.name: item for field, item in records[kind].values_of(value)}
            yield value, fields
            values += fields.values()
        elif issubclass(kind, list | tuple | deque | set | frozenset):  # a `Flag` contains itself
            values += value


def _first_error(shape: Shape, data: bytes) -> Exception | None:
    try:
        copy = shape.decode(data)  # validators may change it
        for record, fields in records_in(shape, copy):
            _validate(record, fields)
    except Exception as error:  # noqa: BLE001 - a validator may raise anything
        return error
    return None


def _validate(record: Any, fields: dict[str, Any]) -> None:
    if hasattr(record, "__pydantic_root_model__"):
        data = fields["root"] if record.__pydantic_root_model__ else fields
        record.model_validate(data, by_alias=False, by_name=True)
    for attribute in getattr(record, "__attrs_attrs__", ()):
        if attribute.validator is not None:
            attribute.validator(record, attribute, fields[attribute.name])
