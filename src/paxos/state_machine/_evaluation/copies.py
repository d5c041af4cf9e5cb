"""Copies many values of one shape at once, which is faster than decoding them again.

Each step handles one field of all values, so that its loop runs in C.
"""

from collections import deque
from collections.abc import Callable, Iterable
from functools import partial
from itertools import accumulate, chain, pairwise, repeat, starmap
from operator import attrgetter
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import force_setattr

from paxos.state_machine._evaluation.composites import CompositeShape
from paxos.state_machine._evaluation.containers import Container
from paxos.state_machine._evaluation.shapes import Shape

type Source = Callable[[], list[Any]]
"""Returns equal values each time, which share nothing mutable. Do not change the list."""

_MAX_DEPTH: Final = 5


def can_copy(shape: Shape, depth: int = 0) -> bool:
    """Whether `source_of` supports a shape."""
    if not shape.is_mutable:
        return True
    if depth > _MAX_DEPTH:
        return False
    if isinstance(shape, Container):
        if shape.kind is list:
            return can_copy(shape.item, depth + 1)
        return not any(part.is_mutable for part in shape.parts)
    if not isinstance(shape, CompositeShape) or not shape.has_only_fields:
        return False
    return all(can_copy(part, depth + 1) for part in shape.parts)


def source_of(shape: Shape, values: list[Any]) -> Source:
    """Take over values that were just decoded."""
    if not shape.is_mutable:
        return lambda: values
    if isinstance(shape, CompositeShape):
        return _of_composites(shape, values)
    if isinstance(shape, Container) and shape.item.is_mutable:
        items = source_of(shape.item, list(chain.from_iterable(values)))
        slices = list(starmap(slice, pairwise(accumulate(map(len, values), initial=0))))
        return lambda: list(map(items().__getitem__, slices))
    return lambda: list(map(shape.kind.copy, values))


def _of_composites(shape: CompositeShape, composites: list[Any]) -> Source:
    cls: Any = shape.kind
    fields = [field for field in shape.fields if field.shape.is_mutable]
    assign: Callable[[Any, str, Any], None] = object.__setattr__
    if shape.is_model:
        make = partial(_copy_models, cls, composites)
    elif issubclass(cls, Struct):
        make = partial(_copy_structs, composites)
        assign = force_setattr
    else:
        make = partial(_new_objects, cls, len(composites))
        fields = shape.fields
        if cls.__setattr__ is object.__setattr__:
            assign = setattr  # twice as fast
    columns = {
        field.name: source_of(field.shape, list(map(attrgetter(field.name), composites)))
        for field in fields
    }

    def copy() -> list[Any]:
        copies = make()
        for name, column in columns.items():
            _run(map(assign, copies, repeat(name), column()))
        return copies

    return copy


def _new_objects(cls: type, count: int) -> list[Any]:
    return list(map(object.__new__, repeat(cls, count)))


def _copy_structs(structs: list[Any]) -> list[Any]:
    return list(map(Struct.__copy__, structs))  # type: ignore[attr-defined]  # missing in the stubs


def _copy_models(cls: Any, models: list[Any]) -> list[Any]:
    copies = _new_objects(cls, len(models))
    columns: dict[str, Iterable[object]] = {
        "__dict__": map(dict, map(vars, models)),
        "__pydantic_fields_set__": map(set, repeat(set(cls.model_fields))),
        "__pydantic_extra__": repeat(None),
        "__pydantic_private__": repeat(None),
    }
    for name, column in columns.items():
        _run(map(object.__setattr__, copies, repeat(name), column))
    return copies


def _run(steps: Iterable[object]) -> None:
    deque(steps, maxlen=0)
