"""Keeps the fields that this code does not know when it reads a value and writes it back.

During a rolling deploy, old code reads values to which new code has added fields. Each composite
that it writes gets the unknown fields of the composite that it came from, which is the first of
these:

1. The same Python object, if it was read.
2. The composite of the same class that was in its place: under the same key, or in the same field.
3. In a list or set, where items can move, an equal item.

Any other composite is new. If a new composite appears while one of its class disappears with
unknown fields, it may be a changed copy. That is refused, because the fields would be lost, unless
the class lists them all in `__paxos_removed__`.
"""

from collections import Counter, deque
from collections.abc import Hashable
from typing import Any, NamedTuple

from msgspec import msgpack

from paxos.errors import MisuseError
from paxos.objects._values.stored_coder import StoredCoder
from paxos.objects._values.value_tree import ValueNode, infer_type, matches_some_reading, parse
from paxos.state_machine._types import encoded
from paxos.state_machine._types.descriptions import CollectionType, MappingType, UnionType
from paxos.state_machine._types.encoded import Slot
from paxos.state_machine._types.layouts import name_of
from paxos.state_machine._types.stored_as import removed_from


class _Stored(NamedTuple):
    """An encoded value, and the coder of its declared type."""

    coder: StoredCoder[Any]
    data: bytes


class _Fields(NamedTuple):
    """The class of a composite, and its unknown fields."""

    composite_class: Any
    unknown: tuple[tuple[Slot, bytes], ...]


class UnknownFields:
    """The unknown fields in the reads and writes of one transaction or compare-and-set."""

    def __init__(self) -> None:
        self._stored: dict[tuple[str, bytes], _Stored] = {}
        """The current value of each key that was read, by object and key."""

        self._removed: dict[bytes, _Stored] = {}
        """The last value of each key that was removed. It may reappear in another dict."""

        self._has_unknown = False
        self._unparsed: list[tuple[StoredCoder[Any], bytes, object]] = []
        """Reads without unknown fields. They cost nothing more, unless another read has some."""

        self._origins: dict[int, list[ValueNode]] = {}
        """The composites and collections that were read, by the ID of their Python object."""

        self._lost = Counter[_Fields]()
        """How many composites with these fields were replaced, minus how many were written."""

        self._found_in: dict[_Fields, str] = {}
        """The name of the object in which such a composite was last replaced."""

        self._new_classes = set[object]()
        """The classes of the written composites that have no origin."""

    def read(
        self, name: str, key: bytes, coder: StoredCoder[Any], data: bytes, value: object
    ) -> None:
        """Record that the caller has `value`, which is stored as `data`."""
        if not coder.classes:
            return
        self._stored[name, key] = _Stored(coder, data)
        self._unparsed.append((coder, data, value))
        if not self._has_unknown:
            self._has_unknown = _has_unknown(coder, data, value)
        if self._has_unknown:
            self._parse_reads()

    def recognize(self, tree: ValueNode) -> None:
        """Let the Python objects of a value that was read keep their unknown fields."""
        self._has_unknown = True
        for node in tree.walk():
            if node.value is not None:
                self._origins.setdefault(id(node.value), []).append(node)

    def recall(
        self, name: str, key: bytes, coder: StoredCoder[Any], data: bytes, tree: ValueNode | None
    ) -> None:
        """Record the current value of a key, which the caller has read earlier as `tree`."""
        if tree is not None and tree.data == data:
            self._stored[name, key] = _Stored(coder, data)
            self.recognize(tree)
            self._parse_reads()
        else:
            self.read(name, key, coder, data, coder.decode(data))

    def has_seen(self, name: str, key: bytes) -> bool:
        """Whether this key was read or written."""
        return (name, key) in self._stored

    def swap(
        self,
        name: str,
        key: bytes,
        coder: StoredCoder[Any],
        found: bytes | None,
        data: bytes | None,
        value: object,
    ) -> bytes | None:
        """Like `write`, for a key that the caller has not read.

        `found` is the stored encoding, and `data` is the new one. None means a missing key.
        """
        if found is not None:
            self.read(name, key, coder, found, coder.decode(found))
        if data is None:
            self.remove(name, key)
            return None
        return self.write(name, key, coder, data, value)

    def forget(self, name: str, key: bytes) -> None:
        """Let the unknown fields of a key be dropped."""
        self._stored.pop((name, key), None)

    def remove(self, name: str, key: bytes) -> None:
        """Record that a key is removed."""
        stored = self._stored.pop((name, key), None)
        if stored is not None:
            self._removed[key] = stored
            self._replace(name, stored)

    @property
    def exist(self) -> bool:
        """Whether any value that was read has unknown fields."""
        return self._has_unknown

    def write(
        self, name: str, key: bytes | None, coder: StoredCoder[Any], data: bytes, value: object
    ) -> bytes:
        """Return `data`, which encodes `value`, with its unknown fields. A queue has no key."""
        if not coder.classes and not self._has_unknown:  # `Any` can hold a composite too
            return data
        if self._has_unknown:
            old = None  # the parsed value that was in this place
            if key is not None and (name, key) in self._stored:
                old = self._replace(name, self._stored[name, key])
            elif key is not None and key in self._removed:
                old = _tree_of(*self._removed[key])
            data = self._merge(parse(coder.type, data, value), old)
        if key is not None:
            self._stored[name, key] = _Stored(coder, data)
        return data

    def check(self) -> None:
        """Raise `MisuseError` if the writes so far may have lost unknown fields."""
        for fields, count in self._lost.items():
            composite_class = fields.composite_class
            if count <= 0 or composite_class not in self._new_classes:
                continue
            removed = frozenset(map(msgpack.encode, removed_from(composite_class)))
            names = ", ".join(name_of(slot) for slot, _ in fields.unknown if slot not in removed)
            if names:
                raise MisuseError(
                    f"{self._found_in[fields]!r} has a record of the class "
                    f"{composite_class.__name__} with fields that this code does not know "
                    f"({names}). "
                    "Its replacement cannot be matched to it, and would lose them. Change the "
                    "record in place, or upgrade this client. If they were removed from the "
                    "class, list them in `__paxos_removed__`"
                )

    def _parse_reads(self) -> None:
        """Record the origins of all Python objects that were read so far."""
        while self._unparsed:
            coder, data, value = self._unparsed.pop()
            self.recognize(parse(coder.type, data, value))

    def _replace(self, name: str, stored: _Stored) -> ValueNode | None:
        """Count the unknown fields of a value as lost, until they are written again."""
        if not self._has_unknown:
            return None
        tree = _tree_of(*stored)
        for node in tree.walk():
            if node.unknown:
                fields = _fields_of(node)
                self._lost[fields] += 1
                self._found_in[fields] = name
        return tree

    def _origin(self, new: ValueNode) -> ValueNode | None:
        """Return the node that was read as the same object, unless there are several."""
        found = self._origins.get(id(new.value), [])
        return found[0] if len(found) == 1 else None

    def _with_actual_type(self, node: ValueNode) -> ValueNode:
        """Parse a value that is declared as `Any` again, to find the composites in it."""
        origin = self._origin(node)
        if origin is not None and origin.type is not None:
            return parse(origin.type, node.data, node.value)
        return parse(infer_type(node.value), node.data, node.value)

    def _merge(self, new: ValueNode, old: ValueNode | None) -> bytes:
        """Encode `new` with the unknown fields of its origin, which by default is `old`."""
        if new.is_untyped:
            new = self._with_actual_type(new)
        if new.type is None:
            return new.data
        old = self._origin(new) or old
        if old is None or not _is_alike(old, new):
            old = ValueNode(b"")  # no origin: an empty node has no fields to keep
            self._new_classes.add(new.cls)

        if isinstance(new.type, CollectionType):
            return self._merge_items(new, old)
        if isinstance(new.type, MappingType | UnionType):
            values = self._merge_by_place(new.children, old.children)
            keys = self._merge_by_place(new.keys, old.keys)
            return encoded.map_of(zip(keys.values(), values.values(), strict=True))
        merged_fields = self._merge_by_place(new.children, old.children)
        if old.unknown:
            self._lost[_fields_of(old)] -= 1  # they are written again, so they are not lost
        return _encode_composite(new, merged_fields, old)

    def _merge_by_place(
        self, new: dict[Hashable, ValueNode], old: dict[Hashable, ValueNode]
    ) -> dict[Hashable, bytes]:
        """Merge each new node with the old one in the same field, or under the same key."""
        merged: dict[Hashable, bytes] = {}
        for place, node in new.items():
            merged[place] = self._merge(node, old.get(place))
        return merged

    def _merge_items(self, new: ValueNode, old: ValueNode) -> bytes:
        """Encode a list or set, and give each item the unknown fields of an equal old one."""
        matches = self._match_items(new, old)
        merged: list[bytes] = []
        for item, match in zip(new.children.values(), matches, strict=True):
            merged.append(self._merge(item, match))
        return encoded.array_of(merged)

    def _match_items(self, new: ValueNode, old: ValueNode) -> list[ValueNode | None]:
        """Return for each item of a list or set the old item that it came from, or None."""
        # Items are compared by `known`: their contents without the unknown fields.
        candidates = self._items_not_reused(new, old)
        matches: list[ValueNode | None] = []
        for item in new.children.values():
            if self._origin(item) is None and candidates.get(item.known):
                matches.append(candidates[item.known].popleft())
            else:
                matches.append(None)

        # If only some of several equal items remain, and their stored bytes differ, the match is a
        # guess. Count such an item as new, so that `check` refuses to lose unknown fields.
        for item, match in zip(new.children.values(), matches, strict=True):
            if match is None:
                continue
            left_over = candidates[item.known]
            if any(other.data != match.data for other in left_over):
                self._new_classes.update(node.cls for node in item.walk())
        return matches

    def _items_not_reused(self, new: ValueNode, old: ValueNode) -> dict[Hashable, deque[ValueNode]]:
        """Return the old items whose Python objects are not in `new`, by their known fields."""
        reused = Counter[bytes]()
        for item in new.children.values():
            origin = self._origin(item)
            if origin is not None:
                reused[origin.data] += 1

        remaining: dict[Hashable, deque[ValueNode]] = {}
        for item in old.children.values():
            if reused[item.data]:
                reused[item.data] -= 1
            else:
                remaining.setdefault(item.known, deque()).append(item)
        return remaining


def differs_only_in_defaults(coder: StoredCoder[Any], found: bytes, expected: bytes) -> bool:
    """Whether `expected` is `found`, but for added fields whose defaults differ on each read."""
    if not coder.has_default_factories:
        return False
    first = _tree_of(coder, found)
    second = _tree_of(coder, found)
    return matches_some_reading(_tree_of(coder, expected), first, second)


def _encode_composite(new: ValueNode, slots: dict[Any, bytes], old: ValueNode) -> bytes:
    """Encode a composite or tuple from its merged fields, and the unknown fields of its origin."""
    is_unchanged = all(slots[slot] == child.data for slot, child in new.children.items())
    if is_unchanged and not old.unknown:
        return new.data
    if encoded.is_array(new.data):  # an item of a set has no `value` to supply omitted defaults
        old_slots = {slot: child.data for slot, child in old.children.items()}
        slots = old_slots | slots
    elif not old.unknown:  # otherwise, an omitted default would look like a renamed field
        still_default = [slot for slot in new.omitted if slots[slot] == new.children[slot].data]
        slots = {slot: data for slot, data in slots.items() if slot not in still_default}
    return encoded.from_slots(slots | old.unknown | new.unknown)  # a model may have extra fields


def _has_unknown(coder: StoredCoder[Any], data: bytes, value: object) -> bool:
    if coder.is_encoding_of(data, value):  # much faster
        return False
    return any(node.unknown for node in parse(coder.type, data, value).walk())


def _tree_of(coder: StoredCoder[Any], data: bytes) -> ValueNode:
    return parse(coder.type, data, coder.decode(data))


def _is_alike(old: ValueNode, new: ValueNode) -> bool:
    """Whether both are composites of one class, or collections of one sort."""
    if old.type is None or encoded.is_map(old.data) != encoded.is_map(new.data):
        return False
    return old.cls == new.cls


def _fields_of(composite: ValueNode) -> _Fields:
    return _Fields(composite.cls, tuple(composite.unknown.items()))
