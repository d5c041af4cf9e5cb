"""Searches a tree for a value that this code cannot read, as after a rollback."""

import re
from collections.abc import Collection, Generator, Iterable, Iterator
from itertools import batched
from typing import Any, Final, NamedTuple

from msgspec import NODEFAULT, msgpack

from paxos.state_machine._evaluation.composites import CompositeShape, entries_in
from paxos.state_machine._evaluation.containers import Keyed, ListShape
from paxos.state_machine._evaluation.layout import Layout
from paxos.state_machine._evaluation.schema import StoredPlace, can_read, source_of
from paxos.state_machine._evaluation.shapes import Shape
from paxos.state_machine._tree.nodes import NIL, Node, Root, are_leaves, join, split

BATCH: Final = 16
"""How many values one step decodes."""

_NAMED_KINDS: Final = frozenset(
    "None bool int float str bytes datetime date time timedelta UUID Decimal".split()  # noqa: SIM905 - a list would take 12 lines
)
"""The kinds in a schema that are spelled like their types."""

_GO_BACK: Final = "run the release that wrote it"


class _Declaration(NamedTuple):
    """The line of an attribute or a field."""

    owner: str
    name: str
    annotation: Any


class _UnreadableError(Exception):
    """The message has no stored value, because nodes log it."""

    def __init__(self, shape: Shape, remedy: str) -> None:
        super().__init__(f"cannot read a stored value of {shape.place}: {remedy}")


def search(layout: Layout, root: Root, names: Collection[str]) -> Generator[None, None, str]:
    """Decode these attributes in short steps. Return the first problem with its remedy, or ""."""
    try:
        for name in names:
            shape, (key,) = layout.attributes[name]
            if isinstance(key, bytes) and key in root:
                line = _Declaration(layout.class_name, name, layout.hints[name])
                yield from _Search(layout).values(shape, [root[key]], line)
    except _UnreadableError as error:
        return str(error)
    return ""


def find_unreadable(layout: Layout, root: Root) -> str:
    """Like `search`, for the whole state at once."""
    steps = search(layout, root, layout.attributes)
    while True:
        try:
            next(steps)
        except StopIteration as end:
            return str(end.value)


class _Search:
    def __init__(self, layout: Layout) -> None:
        self._places = layout.declared.places

    def values(self, shape: Shape, nodes: Iterable[Any], line: _Declaration) -> Iterator[None]:
        """Decode values of one shape."""
        for batch in batched(nodes, BATCH, strict=False):
            if not are_leaves(batch) or not _can_decode(shape, list(batch)):
                for node in batch:
                    yield from self._value(shape, node, line)
            yield

    def _value(self, shape: Shape, node: Node, line: _Declaration) -> Iterator[None]:
        if not isinstance(node, bytes):
            yield from self._branch(shape, node, line)
        elif not _can_decode(shape, [node]):
            parts = split(node, 0)
            if not isinstance(parts, bytes):  # one of them is probably to blame
                yield from self._branch(shape, parts, line)
            raise _UnreadableError(shape, self._remedy(shape, node, line))

    def _branch(self, declared: Shape, node: Any, line: _Declaration) -> Iterator[None]:
        shape = declared.of_node(node)
        if isinstance(shape, Keyed) and shape.may_be(node):
            yield from self.values(shape.key, node, line)
            yield from self.values(shape.item, node.values(), line)
            if shape.key.has_composites:
                yield from _check_distinct(shape.key, node)
        elif isinstance(shape, ListShape) and shape.may_be(node):
            start, _ = shape.bound_of(node)
            yield from self.values(shape.item, node[start:] if start else node, line)
        elif isinstance(shape, CompositeShape) and shape.may_be(node):
            yield from self._fields(shape, node)
        elif not _can_decode(declared, [join(node)]):
            raise _UnreadableError(declared, _GO_BACK)

    def _fields(self, composite: CompositeShape, node: Node) -> Iterator[None]:
        entries = entries_in(node)
        for field in composite.fields:
            declared = field.declared
            line = _Declaration(composite.description.cls.__name__, field.name, declared.annotation)
            if field.step in entries:
                yield from self.values(field.shape, [entries[field.step]], line)
            elif field.default is None and declared.default is NODEFAULT:
                raise _UnreadableError(field.shape, _give_default(line, composite))

    def _remedy(self, shape: Shape, leaf: bytes, line: _Declaration) -> str:
        stored = self._places.get(shape.place, StoredPlace([]))
        own = source_of(shape.annotation)
        kinds = own.split(" | ")
        lacked = [it for it in stored.later_kinds if it in _NAMED_KINDS and not can_read(kinds, it)]
        if leaf == NIL:  # also in place of a field that a release has removed from an array
            lacked = list(dict.fromkeys([*lacked, "None"]))
        if lacked:
            kept = [kind for kind in kinds if not can_read(lacked, kind)]
            if any(can_read(lacked, kind) for kind in stored.kinds if kind.endswith("choice")):
                kept = [kind for kind in kept if kind in _NAMED_KINDS]
            return _widen(line, own, " | ".join([*kept, *lacked]))
        for name, value in stored.members.items():
            if value != repr(msgpack.decode(leaf)):
                continue
            if "Literal[" in own:
                return _widen(line, own, own.replace("]", f", {value}]", 1))
            return f"add `{name} = {value}` to {kinds[0]}"
        return _GO_BACK


def _can_decode(shape: Shape, leaves: list[bytes]) -> bool:
    try:
        shape.decode_all(leaves)
    except Exception:  # noqa: BLE001 - a `__post_init__` may raise anything
        return False
    return True


def _check_distinct(key: Shape, stored: dict[bytes, Node]) -> Iterator[None]:
    """Keys may differ only in a field that this code lacks."""
    decoded: set[object] = set()
    for batch in batched(stored, BATCH, strict=False):
        decoded.update(key.decode_all(list(batch)))
        yield
    if len(decoded) < len(stored):
        raise _UnreadableError(key, _GO_BACK)


def _widen(line: _Declaration, old: str, new: str) -> str:
    annotation = source_of(line.annotation)
    widened, count = re.subn(rf"(?<!\w){re.escape(old)}(?!\w)", lambda _: new, annotation)
    if count != 1:
        return f"change that type to `{new}` in {line.owner}.{line.name}"
    return f"write `{line.name}: {widened}` in {line.owner}"


def _give_default(line: _Declaration, composite: CompositeShape) -> str:
    annotation = source_of(line.annotation)
    if composite.description.is_dict:
        return f"write `{line.name}: NotRequired[{annotation}]` in {line.owner}"
    optional = annotation.removesuffix(" | None")
    return f"write `{line.name}: {optional} | None = None` in {line.owner}"
