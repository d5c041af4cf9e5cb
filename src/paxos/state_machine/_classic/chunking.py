"""Encodes a typed machine's state lazily and in small parts, while commands keep changing it."""

from collections.abc import Iterable, Iterator
from copy import copy
from dataclasses import dataclass, fields, is_dataclass
from functools import cache
from itertools import chain, compress, islice
from math import inf
from operator import attrgetter, length_hint
from typing import Any, Final
from weakref import finalize

from msgspec import Struct, structs
from msgspec.structs import astuple, force_setattr

from paxos.errors import MisuseError
from paxos.state_machine._classic.containers import TrackedCollection
from paxos.state_machine._classic.journal import Journal, View
from paxos.state_machine._classic.shapes import ClassicShape, TrackedStruct
from paxos.state_machine._types.annotations import kind_of
from paxos.state_machine._types.versions import since_in

ITEMS_PER_PART: Final = 512
"""How many items of a dict or list are encoded at a time. With small items, a part has about ten
kilobytes, and blocks the event loop for well under a millisecond.
"""

NESTED_ITEMS_PER_PART: Final = 1 << 14
"""How many nested items a part may have. More would take over ten milliseconds."""

PART_BYTES: Final = 1 << 20
"""How many bytes and characters the strings in a part may have, unless it is a single value."""

_SCALARS: Final = frozenset({int, str, float, bytes, bytearray, bool, type(None)})

_items_of: Final = dict[Any, Any].items
"""Unlike the method of a state's dict, this logs no access."""


def encode_lazily(
    attributes: list[tuple[ClassicShape, Any]], version: int, journal: Journal, *, stays: bool
) -> Iterator[bytes]:
    """Return the encoded parts of these values as they are now.

    `stays` means that the state stays in use, so commands may change it before the parts are read.
    They first save the original contents in each view that is registered with the journal.
    """
    view: View = {}
    splitter = _Splitter(view, version, journal)

    def drop_view() -> None:
        journal.views = tuple(other for other in journal.views if other is not view)

    def encode() -> Iterator[bytes]:
        for shape, value in attributes:
            name_prefix = shape.head
            for part in splitter.parts(shape, value, is_attribute=True):
                yield name_prefix + _encode_restorable(shape, part, version)
        finalizer()  # calls `drop_view`; bound below, before this generator starts

    journal.restore_order(max_keys=inf)  # an undo may have left the keys of dicts out of order
    journal.views += (view,)
    chunks = encode()
    finalizer = finalize(chunks, drop_view)  # also runs if the snapshot is abandoned
    if stays:  # save in `view` what a command could change without calling a dict or list method
        for shape, value in attributes:
            shape.visit(value, journal, parent=None, place=None)
    return chunks


def _encode_restorable(shape: ClassicShape, part: Any, version: int) -> bytes:
    """Encode a part in the form that it will have after a restore.

    For example, an int that `heapq` has put into a list of floats is encoded as a float. Raises
    `MisuseError` if each restore would change the part again. That must be found now, while the
    log still has the commands that the snapshot replaces.
    """
    codec = shape.codec
    data = codec.encode(part, version)
    restored = codec.encode(codec.decode(data), version)
    if restored == data:
        return data
    restored_twice = codec.encode(codec.decode(restored), version)
    if restored_twice != restored:
        raise MisuseError(
            f"{shape.name} holds an object whose `__post_init__` changes its fields each time it "
            "is restored"
        )
    return restored


@dataclass(frozen=True, slots=True)
class _Splitter:
    """Splits the values of one snapshot into parts.

    Fields that are newer than `version` play no role, so old and new code yield the same parts.
    """

    view: View
    version: int
    journal: Journal

    def parts(
        self, shape: ClassicShape, value: Any, *, is_attribute: bool = False
    ) -> Iterator[Any]:
        """Yield copies of a large dict, list or struct in parts, and of anything else as a whole.

        Each part of a nested value repeats the key or struct around it, without its other dicts and
        lists. A part must be valid by itself, so a nested value with a minimum length or a
        `__post_init__` stays whole. `is_attribute` means that the value is a whole attribute of the
        machine, and not nested in one.
        """
        shape = shape.of(value)  # for a union, the member that this value belongs to
        if isinstance(shape, TrackedCollection) and (is_attribute or not shape.has_minimum):
            keys, values = shape.contents(value, self.view)
            end = max(len(values), 1)  # an empty collection has one part
            for start in range(0, end, ITEMS_PER_PART):
                batch = slice(start, start + ITEMS_PER_PART)
                yield from self._split_items(shape, keys[batch], values[batch])
        elif isinstance(shape, TrackedStruct) and self._needs_split(shape, value):
            yield from self._split_struct(shape, value)
        else:
            yield shape.copy(value, self.view)

    def _split_items(
        self, shape: TrackedCollection, keys: list[Any], values: list[Any]
    ) -> Iterator[Any]:
        """Yield these items of a dict or list as one part, or as several if they are too large."""
        item_shape = shape.inside  # None if the items are immutable
        part = self._small_composites(shape, keys, values)
        if part is None and self._weight(item_shape, values) <= NESTED_ITEMS_PER_PART:
            part = shape.build(keys, values, self.view)
        if part is not None:
            if self._size([part]) <= PART_BYTES:
                yield part
                return
            if len(values) > 1:
                half = len(values) // 2
                yield from self._split_items(shape, keys[:half], values[:half])
                yield from self._split_items(shape, keys[half:], values[half:])
                return
        # The items have too many nested items, or a single item is too large: take one at a time.
        for index, value in enumerate(values):
            if shape.is_dict and item_shape is not None:
                for part in self.parts(item_shape, value):
                    yield {keys[index]: part}
            else:
                yield shape.build(keys[index : index + 1], [value], self.view)

    def _small_composites(
        self, shape: TrackedCollection, keys: list[Any], values: list[Any]
    ) -> Any:
        """Return what `shape.build` would, for structs with flat dicts that fit into one part.

        It copies one field of all structs at a time, which is several times faster. Return None
        for any other items.
        """
        composite = shape.inside
        if not shape.is_dict or not isinstance(composite, TrackedStruct) or not _is_flat(composite):
            return None
        if self._collection_fields(composite).keys() != composite.mutable.keys():
            return None
        copies = [value.__copy__() for value in values]
        columns = {name: list(map(attrgetter(name), copies)) for name in composite.mutable}
        if len(values) + sum(map(len, chain(*columns.values()))) > NESTED_ITEMS_PER_PART // 2:
            return None
        for name, column in columns.items():
            for struct, entries in zip(copies, column, strict=True):
                force_setattr(struct, name, dict(_items_of(entries)) if entries else {})
        # Check this last, because a command on another thread may have reached a struct.
        touched = [index for index, value in enumerate(values) if id(value) in self.view]
        weight = len(values) + self._weight(composite, [values[index] for index in touched])
        if weight > NESTED_ITEMS_PER_PART // 2:
            return None
        for index in touched:
            copies[index] = composite.copy(values[index], self.view)
        return dict(zip(keys, copies, strict=True))

    def _split_struct(self, shape: TrackedStruct, value: Any) -> Iterator[Any]:
        growing = self._collection_fields(shape)
        contents = shape.contents(value, self.view)
        rest = copy(value)
        for name, field in shape.fields.items():
            if name in growing:
                force_setattr(rest, name, growing[name].build([], [], self.view))
            else:
                force_setattr(rest, name, field.copy(contents[name], self.view))
        for name, field in growing.items():
            for part in self.parts(field, contents[name]):
                piece = copy(rest)
                force_setattr(piece, name, part)
                yield piece

    def _collection_fields(self, shape: TrackedStruct) -> dict[str, TrackedCollection]:
        """Return the dict and list fields of a struct, or nothing for any other value."""
        if not shape.is_struct:
            return {}
        return {
            name: field
            for name, field in shape.mutable.items()
            if isinstance(field, TrackedCollection) and field.since <= self.version
        }

    def _needs_split(self, shape: TrackedStruct, value: Any) -> bool:
        """Whether a struct is too large for one part, and can be split."""
        growing = self._collection_fields(shape)
        if not growing or shape.post_init is not None:
            return False
        if any(field.has_minimum for field in growing.values()):
            return False
        if not _collections_of(value.__class__, self.version) <= growing.keys():
            return False  # earlier releases would also join a field that may be unset
        if self._weight(shape, [value]) > NESTED_ITEMS_PER_PART + 1:
            return True
        contents = shape.contents(value, self.view)
        copies = [field.copy(contents[name], self.view) for name, field in growing.items()]
        return self._size(copies) > PART_BYTES

    def _weight(self, shape: ClassicShape | None, values: list[Any]) -> int:
        """Count these values and their nested items. Stop counting once the limit is exceeded.

        `shape` is the shape of each value, or None if they are immutable, and count as one each.
        """
        count = len(values)
        if shape is None:
            return count
        for value in values:
            if count > NESTED_ITEMS_PER_PART + 1:  # `_needs_split` adds 1 for the struct itself
                break
            value_shape = shape.of(value)
            if isinstance(value_shape, TrackedCollection):
                keys, items = value_shape.contents(value, self.view)
                if len(items) > NESTED_ITEMS_PER_PART:  # keep this large copy for later calls
                    value_shape.save(value, (keys, items), self.view, self.journal)
                count += self._weight(value_shape.inside, items)
            elif isinstance(value_shape, TrackedStruct):
                for name, field in self._collection_fields(value_shape).items():
                    collection = value_shape.contents(value, self.view)[name]
                    count += self._weight(field, [collection])
        return count

    def _size(self, values: Any) -> int:
        """Return the total length of the strings and bytes in these plain values.

        Stop counting once `PART_BYTES` is exceeded.
        """
        if len(values) > ITEMS_PER_PART:
            return self._total_size(_batches(values))
        # `length_hint` is the length of a string or bytes, and 0 for a scalar without a length.
        types = set(map(type, values))
        if types <= _SCALARS:
            return sum(map(length_hint, values))
        # The items of a collection are usually alike. Measuring them together avoids a call each.
        if types == {tuple}:
            return self._size(list(chain.from_iterable(values)))
        if types == {dict}:
            keys = list(chain.from_iterable(values))
            items = list(chain.from_iterable(value.values() for value in values))
            return self._total_size([items, keys])
        if len(types) == 1 and issubclass(struct := types.pop(), Struct):
            columns = zip(*map(astuple, values), strict=True)
            return self._total_size(compress(columns, _active_fields(struct, self.version)))
        return self._size_of_mixed(values)

    def _size_of_mixed(self, values: Any) -> int:
        size = 0
        for value in values:
            if type(value) in _SCALARS:
                size += length_hint(value)
            elif isinstance(value, dict):
                size += self._total_size([value.values(), value.keys()])
            elif isinstance(value, list | tuple):
                size += self._size(value)
            elif isinstance(value, Struct):
                is_active = _active_fields(type(value), self.version)  # one flag per field
                size += self._size([*compress(astuple(value), is_active)])
            elif is_dataclass(value):
                size += self._size([getattr(value, field.name) for field in fields(value)])
        return size

    def _total_size(self, groups: Iterable[Any]) -> int:
        size = 0
        for values in groups:
            size += self._size(values)
            if size > PART_BYTES:
                break
        return size


def _is_flat(composite: TrackedStruct) -> bool:
    """Whether this is a struct whose only mutable fields are plain dicts of immutable values."""
    return composite.is_struct and all(
        type(field) is TrackedCollection and field.is_dict and field.inside is None
        for field in composite.mutable.values()
    )


def _batches(values: Iterable[Any]) -> Iterator[list[Any]]:
    remaining = iter(values)
    while batch := list(islice(remaining, ITEMS_PER_PART)):
        yield batch


@cache
def _collections_of(struct: type[Struct], version: int) -> set[str]:
    """Return the fields of a struct in this version that are dicts or lists, or else unset."""
    active = compress(structs.fields(struct), _active_fields(struct, version))
    return {field.name for field in active if kind_of(field.type)}


@cache
def _active_fields(struct: type[Struct], version: int) -> list[bool]:
    """Return for each field of a struct whether this version has it."""
    return [since_in(field.type) <= version for field in structs.fields(struct)]
