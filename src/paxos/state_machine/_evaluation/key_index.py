"""Finds a key whose equals have other encodings, as `Decimal("1.5")` has "1.50"."""

from collections.abc import Hashable
from itertools import filterfalse, takewhile
from typing import Any, Final

from paxos.state_machine._evaluation.shapes import Shape
from paxos.state_machine._tree.nodes import Node

MAX_INDEXES: Final = 256
"""For each place, so many of the latest containers keep their index."""

type _Branch = dict[bytes, Node]
type _Index = dict[Any, bytes]


class KeyIndexes:
    """The decoded keys of the maps at one place. Any thread may use it."""

    def __init__(self, key: Shape) -> None:
        self._key = key
        self._indexes: dict[Hashable, tuple[_Branch, _Index]] = {}

    def find(self, branch: _Branch, position: Hashable, key: object) -> bytes | None:
        """Return the encoding that this key has in a branch. It may have been deleted since."""
        indexed, index = self._indexes.pop(position, None) or (None, dict[Any, bytes]())
        if len(index) > 2 * len(branch):  # most of its keys are gone
            indexed, index = None, {}
        if indexed is branch:
            new = self._added(branch, index)
        else:
            index = index.copy()  # another thread may still use it for the other branch
            new = list(filterfalse(set(index.values()).__contains__, branch))
        index.update(zip(self._key.decode_all(new), new, strict=True))
        self._indexes[position] = branch, index
        if len(self._indexes) > MAX_INDEXES:
            self._indexes = dict(list(self._indexes.items())[-MAX_INDEXES // 2 :])
        return index.get(key)

    def _added(self, branch: _Branch, index: _Index) -> list[bytes]:
        """A change adds a key at an end, as a new object, even if it was there before.

        But Python has only one object for each single byte, such as the encoding of None or 1.
        """

        def is_new(data: bytes) -> bool:
            return len(data) == 1 or index.get(self._key.decode(data)) is not data

        return [*takewhile(is_new, branch), *takewhile(is_new, reversed(branch))]
