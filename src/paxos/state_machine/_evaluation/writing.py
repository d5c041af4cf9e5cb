"""Finds what a command has changed, by encoding the values that it has touched."""

from collections.abc import Callable
from functools import lru_cache
from operator import attrgetter, length_hint
from typing import Any, Final

from msgspec import UNSET

from paxos.errors import MisuseError
from paxos.state_machine._evaluation.composites import ORIGINS, CompositeShape, entries_in
from paxos.state_machine._evaluation.containers import SetShape
from paxos.state_machine._evaluation.limits import MAX_CHANGE_BYTES, too_many_changes
from paxos.state_machine._evaluation.shapes import Anything, Shape, encode
from paxos.state_machine._evaluation.views import BaseView
from paxos.state_machine._tree.changes import DELETE, MOVE_FIRST, SET, SPLICE, Change, differences
from paxos.state_machine._tree.nodes import Node, Path, join, size_of, split
from paxos.state_machine._types.codecs import INVALID
from paxos.state_machine._types.sizes import CONTAINERS, is_far_larger

_MAX_SHRINKAGE: Final = 2
"""Decoding and encoding never makes a value this many times smaller."""

_HUGE: Final = MAX_CHANGE_BYTES
"""A longer string is measured before it is encoded."""


class TreeChanges:
    """The changes of one command. Adding one raises `MisuseError` once they are too large."""

    __slots__ = ("found", "growth", "leaf_bytes", "size")

    def __init__(self, leaf_bytes: int) -> None:
        self.leaf_bytes = leaf_bytes
        self.found: list[Change] = []
        self.growth = 0
        """The net number of bytes that they add."""

        self.size = 0
        """A lower bound of their encoded size."""

    def write(self, shape: Shape, old: Any, value: Any, path: Path) -> None:
        """Make the node at a path hold a value. `old` is that node, or None."""
        if old is not None and type(old) is not bytes:
            if isinstance(value, BaseView) and value._node is old:  # pyright: ignore[reportPrivateUsage] - hidden from users
                value._write(self, path)  # pyright: ignore[reportPrivateUsage] - hidden from users
                return
            if self._update_composite(shape, old, value, path):
                return
        data = encoded(shape, value, old)
        size = len(data)
        if old is None:
            key = path[-1]
            self.growth += size + len(key) if type(key) is bytes else size
        elif data is old:
            return
        else:
            self.growth += size - (len(old) if type(old) is bytes else size_of(old))
        if size > self.leaf_bytes:
            self._write_large(shape, old, data, path)
            return
        self.found.append((SET, path, data))
        self.size += size  # as in `_count`, without the cost of a call
        if self.size > MAX_CHANGE_BYTES:
            raise too_many_changes()

    def _count(self, size: int) -> None:
        self.size += size
        if self.size > MAX_CHANGE_BYTES:
            raise too_many_changes()

    def _write_large(self, shape: Shape, old: Node | None, data: bytes, path: Path) -> None:
        node = split(data, self.leaf_bytes, len(path))
        if isinstance(old, dict) and isinstance(node, dict) and isinstance(shape, SetShape):
            kept = {key: child for key, child in old.items() if key in node}
            node = kept | node  # a set may have any order
        found = list(differences(old, node, path))
        self._count(len(encode(found)))
        self.found += found

    def _update_composite(self, shape: Shape, old: Node, value: Any, path: Path) -> bool:
        """Write a large composite field by field. Return False if that is not possible."""
        composite = shape.of_node(old)
        if not isinstance(composite, CompositeShape) or not _has_same_fields(composite, old, value):
            return False
        if composite.description.post_init is not None:  # as decoding would, it checks and derives
            composite.description.post_init(value)
        entries = entries_in(old)
        for field, item in composite.values_of(value):
            node = entries.get(field.step)
            if item is UNSET:
                if node is not None:
                    self.delete(node, (*path, field.step))
            elif node is not None or not _is_default(field.shape, item, field.default):
                self.write(field.shape, node, item, (*path, field.step))
        return True

    def delete(self, old: Node, path: Path) -> None:
        """Delete a key."""
        key = path[-1]
        self.growth -= size_of(old) + (len(key) if type(key) is bytes else 0)
        self.found.append((DELETE, path))

    def move_first(self, path: Path) -> None:
        """Move a key to the start of its map."""
        self.found.append((MOVE_FIRST, path))

    def splice(
        self, shape: Shape, old: list[Node], path: Path, part: range, new: list[Any]
    ) -> None:
        """Replace a part of an array by these values."""
        nodes: list[Node] = []
        for value in new:
            data = encoded(shape, value)
            self._count(len(data))
            self.growth += len(data)
            nodes.append(split(data, self.leaf_bytes, len(path) + 1))
        if part:
            self.growth -= sum(map(size_of, old[part.start : part.stop]))
        self.found.append((SPLICE, path, part.start, part.stop, nodes))


def encoded(shape: Shape, value: Any, old: Any = None, *, is_limited: bool = True) -> Any:
    """Return the bytes of a value, or `old` itself if that node already holds it.

    Raises `MisuseError` if the value does not fit, or is far too large for one command.
    """
    try:
        if type(value) is shape.verbatim and shape.is_canonical and length_hint(value) < _HUGE:
            data = shape.encode(value)
            return old if data == old else data
        if is_limited and _screen_of(shape)(value):
            _check_growth(value, old)
        data = shape.encode(value)
        if data == old or (old is not None and not shape.is_canonical and _means(shape, old, data)):
            return old
        data = shape.checked(value, data)
    except MisuseError:
        raise
    except INVALID as error:
        raise shape.misfit(value, error) from error
    return old if data == old else data


@lru_cache(maxsize=1024)
def _screen_of(shape: Shape) -> Callable[[Any], bool]:
    """Return a quick test of whether a value is worth measuring."""
    if any(each.kind in CONTAINERS or isinstance(each, Anything) for each in shape.reachable()):
        return lambda value: value is not None
    if not shape.has_composites:
        return lambda scalar: length_hint(scalar) >= _HUGE
    paths = _paths_in(shape)
    if not paths:
        return lambda value: value is not None
    scalars_of = attrgetter(*paths, paths[0])  # with one path, it would return no tuple

    def has_long_text(composite: Any) -> bool:
        try:
            return sum(map(length_hint, scalars_of(composite))) >= _HUGE
        except AttributeError:  # a composite is absent, or a plain tuple
            return True

    return has_long_text


def _paths_in(shape: Shape) -> list[str]:
    """Return the dotted names of a composite's scalars, or none if they depend on its value."""
    if not isinstance(shape, CompositeShape):
        return []
    paths: list[str] = []
    for field in shape.fields:
        if not field.shape.has_composites:
            paths.append(field.name)
        elif shape not in field.shape.reachable() and (inner := _paths_in(field.shape)):
            paths += [f"{field.name}.{path}" for path in inner]
        else:
            return []
    return paths


def _check_growth(value: Any, old: Node | None) -> None:
    """A value that replaces a large one may differ from it in only a few places."""
    if not is_far_larger(value, MAX_CHANGE_BYTES):
        return
    if old is None or is_far_larger(value, MAX_CHANGE_BYTES + size_of(old)):
        raise too_many_changes()


def _has_same_fields(shape: CompositeShape, old: Node, composite: Any) -> bool:
    """Whether a composite can be written by setting the fields of this branch."""
    if composite.__class__ is not shape.kind or not shape.may_be(old) or shape.has_extras:
        return False
    if shape.description.is_positional:
        is_complete = all(field.step in entries_in(old) for field in shape.fields)
        if not is_complete or any(item is UNSET for _, item in shape.values_of(composite)):
            return False
    if shape.kind is dict:
        steps = {field.name: field.step for field in shape.fields}
        if [steps[name] for name in composite] != [key for key in old if key not in shape.unknown]:
            return False
    if not shape.unknown:
        return True
    origin = (ORIGINS.get() or {}).get(id(composite))
    return origin is not None and origin.node is old


def _is_default(shape: Shape, value: Any, default: bytes | None) -> bool:
    return default is not None and encoded(shape, value) == default


def _means(shape: Shape, old: Node, data: bytes) -> bool:
    """Whether only reading has changed the encoding, as when it fills in a new field's default."""
    if size_of(old) > _MAX_SHRINKAGE * len(data) + 64:
        return False
    try:
        return shape.encode(shape.decode(join(old))) == data
    except INVALID:  # a value that cannot be read can still be replaced
        return False
