"""Large values in parts, so that a node that encodes them can answer between two parts."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from functools import cache
from itertools import islice
from typing import Annotated, Any, Final, TypeAlias, get_args, get_origin

from msgspec import Struct, inspect
from msgspec.structs import fields, replace

ITEMS_A_PART: Final = 512
"""How many items of a dict or list are encoded at once. A part with small items has about ten
kilobytes and takes well under a millisecond, during which the node does nothing else."""

NESTED_ITEMS_A_PART: Final = 1 << 14
"""How many nested items a part may have. More would take over ten milliseconds."""

Value: TypeAlias = Any
"""A value of the state. Its annotation says what it is, and msgspec checks that."""

Annotation: TypeAlias = Any
"""A type, as it stands in an annotation. Python has no type for it."""

Container: TypeAlias = dict[Value, Value] | list[Value]
Dividable: TypeAlias = Container | Struct | None
"""Values that may come in parts."""

_SINGLE = {int, str, float, bytes, bool, type(None)}


def parts_of(value: Dividable, *, is_flat: bool = False) -> Iterator[Value]:
    """Yield a large dict or list in parts, in its own order; anything else as it is.

    A large value inside a dict or struct comes in parts, too. Each part repeats the key or the
    struct, without its other dicts and lists. If `is_flat`, no nested value can be large.
    """
    if isinstance(value, dict | list):
        for part in _slices(value, ITEMS_A_PART):
            if is_flat or _weight(part) <= NESTED_ITEMS_A_PART:
                yield part
            elif isinstance(part, list):
                yield from _slices(part, 1)
            else:
                for key, inside in part.items():
                    yield from ({key: each} for each in parts_of(inside))
    elif isinstance(value, Struct) and _weight(value) > NESTED_ITEMS_A_PART:
        large = {name: getattr(value, name) for name in _growing(type(value))}
        empty: dict[str, Dividable] = {
            name: [] if isinstance(each, list) else {} for name, each in large.items()
        }
        rest = replace(value, **empty)
        for name, each in large.items():
            for part in parts_of(each):
                yield replace(rest, **{name: part})
    else:
        yield value


def join_parts(whole: Dividable, part: Value) -> None:
    """Add the next part to a value. Raises `TypeError` if the value cannot have parts."""
    if isinstance(whole, list):
        whole.extend(part)
    elif isinstance(whole, dict):
        for key in whole.keys() & part.keys():
            join_parts(whole[key], part.pop(key))
        whole.update(part)
    elif isinstance(whole, Struct):
        for name in _growing(type(whole)):
            join_parts(getattr(whole, name), getattr(part, name))
    else:
        raise TypeError(f"{whole.__class__.__name__} has no parts")


def _slices(value: Container, size: int) -> Iterator[Container]:
    """Cut a dict or list into pieces of `size` items. An empty one gives one empty piece."""
    items = iter(value if isinstance(value, list) else value.items())
    kind = list if isinstance(value, list) else dict
    for _ in range(0, len(value) or 1, size):
        yield kind(islice(items, size))


def _weight(value: Dividable) -> int:
    """Count the nested items, and stop when there are too many."""
    members: Iterable[Value] = value if isinstance(value, list) else ()
    if isinstance(value, dict):
        members = value.values()
    elif isinstance(value, Struct):
        members = [getattr(value, name) for name in _growing(type(value))]
    weight = 0
    for each in members:
        weight += 1 if each.__class__ in _SINGLE else 1 + _weight(each)
        if weight > NESTED_ITEMS_A_PART:
            break
    return weight


@cache
def _growing(struct: type[Struct]) -> tuple[str, ...]:
    """Return the fields of a struct that are dicts or lists."""
    return tuple(each.name for each in fields(struct) if kind_of(each.type))


def kind_of(annotation: Annotation) -> type[Container] | None:
    """Return whether values of this type are dicts or lists: the class, or None."""
    found = inspect.type_info(plain_type(annotation))
    if isinstance(found, inspect.DictType):
        return dict
    return list if isinstance(found, inspect.ListType) else None


def origin_of(annotation: Annotation) -> Annotation:
    """Return the class of a type with parameters, and any other type as it is."""
    found: Annotation = get_origin(annotation)
    return annotation if found is None else found


def plain_type(annotation: Annotation) -> Annotation:
    """Return the underlying type of an `Annotated`, a `NewType` or a type alias."""
    if origin_of(annotation) is Annotated:
        return plain_type(get_args(annotation)[0])
    named = getattr(annotation, "__supertype__", None) or getattr(annotation, "__value__", None)
    return annotation if named is None else plain_type(named)
