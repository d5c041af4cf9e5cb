"""Finds the few values, among the many that a command has scanned, that need a closer look.

A value is *untouched* if it still consists of the very objects that were decoded, and nothing else
refers to a mutable one. The command then might as well not have read it. Each step handles one
field of all values, so that its loop runs in C.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import accumulate, chain, compress, count, repeat
from operator import attrgetter, is_not, ne
from sys import getrefcount
from typing import Any, Final

from paxos.state_machine._evaluation.composites import CompositeShape
from paxos.state_machine._evaluation.containers import Container
from paxos.state_machine._evaluation.shapes import Adapted, Shape

type Finder = Callable[[], Iterable[int]]
"""Returns the index of each value that may have been touched, perhaps more than once."""

type _Reader = Callable[[list[Any]], list[Any]]
"""Returns a new list, with the keys or the items of each container."""

_MAX_DEPTH: Final = 5
_CONTAINERS: Final = (list, set, dict)
"""These have nothing but their items, unlike a deque with its `maxlen`."""

_IN_A_LIST: Final = max(map(getrefcount, [object()]))
"""The count of references to an object that only one list holds."""


def finder_of(shape: Shape, values: list[Any], depth: int = 0) -> Finder:
    """Note what these values consist of. They were just decoded, and only this list has them."""
    if not values or _is_constant(shape):
        return tuple
    find_changed = _finder_of_changes(shape, values, depth)
    if find_changed is None:
        return partial(range, len(values))
    if not shape.is_mutable:
        return find_changed
    references = _IN_A_LIST + 1 if depth else _IN_A_LIST  # a part is also in its value
    return lambda: [*_shared(values, references), *find_changed()]


def _is_constant(shape: Shape) -> bool:
    """Even a frozen composite can be changed, with `object.__setattr__`."""
    if shape.is_mutable or shape.has_composites:
        return False
    return not any(isinstance(each, Adapted) for each in shape.reachable())


def _finder_of_changes(shape: Shape, values: list[Any], depth: int) -> Finder | None:
    """Return None unless these are ordinary composites or containers."""
    if depth > _MAX_DEPTH or any(map(is_not, map(type, values), repeat(shape.kind))):
        return None
    if isinstance(shape, CompositeShape) and shape.has_only_fields and not shape.keeps_origin:
        return _of_composites(shape, values, depth)
    if isinstance(shape, Container) and shape.kind in _CONTAINERS:
        return _of_containers(shape, values, depth)
    return None


def _of_composites(shape: CompositeShape, composites: list[Any], depth: int) -> Finder:
    getters = [attrgetter(field.name) for field in shape.fields]
    columns = [list(map(get, composites)) for get in getters]
    finders = list(map(finder_of, shape.parts, columns, repeat(depth + 1)))
    has_mutable_parts = any(part.is_mutable for part in shape.parts)

    def find() -> Iterator[int]:
        if not shape.are_ordinary(composites):
            yield from range(len(composites))
            return
        if has_mutable_parts and hasattr(composites[0], "__dict__"):  # sharing it shares the parts
            yield from _shared(list(map(vars, composites)), _IN_A_LIST + 1)
        for get, column, find_inner in zip(getters, columns, finders, strict=True):
            try:
                yield from _where(map(is_not, map(get, composites), column))
            except AttributeError:  # a field was deleted
                yield from range(len(composites))
            yield from find_inner()

    return find


def _of_containers(shape: Container, containers: list[Any], depth: int) -> Finder:
    lengths = list(map(len, containers))
    starts = list(accumulate(lengths, initial=0))
    readers: list[_Reader] = [list, _values_of] if shape.kind is dict else [list]
    columns = [list(chain.from_iterable(read(containers))) for read in readers]
    finders = list(map(finder_of, shape.parts, columns, repeat(depth + 1)))

    def find() -> Iterator[int]:
        resized = list(_where(map(ne, map(len, containers), lengths)))
        yield from resized
        for read, column, find_inner in zip(readers, columns, finders, strict=True):
            contents = read(containers)
            for index in resized:  # so that the later items keep their positions
                contents[index] = column[starts[index] : starts[index + 1]]
            replaced = _where(map(is_not, chain.from_iterable(contents), column))
            for position in chain(replaced, find_inner()):
                yield bisect_right(starts, position) - 1

    return find


def _shared(values: list[Any], references: int) -> Iterable[int]:
    return _where(map(ne, map(getrefcount, values), repeat(references)))


def _values_of(dicts: list[Any]) -> list[Any]:
    return [each.values() for each in dicts]


def _where(conditions: Iterable[object]) -> Iterator[int]:
    return compress(count(), conditions)
