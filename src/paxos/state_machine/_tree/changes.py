"""The changes that a log can make to a tree, and how to find them by comparing two nodes.

This is a stored format. The changes of a command are a MessagePack array of these, in order:

- `[0, path, node]` sets a child. A new key goes to the end of its map.
- `[1, path]` deletes a key of a map.
- `[2, path, start, stop, nodes]` replaces a slice of an array.
- `[3, path]` moves a key to the start of its map. This needs format level 2.
"""

from collections.abc import Iterator, Sequence
from itertools import compress, count
from operator import ne
from typing import Any, Final

from paxos.state_machine._tree.nodes import Node, Path, are_leaves, join

type Change = Sequence[Any]

SET: Final = 0
DELETE: Final = 1
SPLICE: Final = 2
MOVE_FIRST: Final = 3

_SCATTERED: Final = 4
"""If fewer than one in this many items of a range differ, as in a heap, each is set by itself."""


def differences(old: Node | None, new: Node, path: Path) -> Iterator[Change]:
    """Yield changes that turn one node into another, including the order of its keys."""
    if isinstance(old, list) and isinstance(new, list):
        yield from _array_differences(old, new, path)
    elif isinstance(old, dict) and isinstance(new, dict):
        yield from _map_differences(old, new, path)
    elif old != new:
        yield SET, path, new


def _map_differences(
    old: dict[bytes, Node], new: dict[bytes, Node], path: Path
) -> Iterator[Change]:
    kept = [key for key in old if key in new]
    keeps_order = kept == list(new)[: len(kept)]
    if 2 * len(kept) < len(old) or not keeps_order:
        yield SET, path, new
        return
    for key in old:
        if key not in new:
            yield DELETE, (*path, key)
    for key, child in new.items():
        if not isinstance(child, bytes) or child != old.get(key):
            yield from differences(old.get(key), child, (*path, key))


def _array_differences(old: list[Node], new: list[Node], path: Path) -> Iterator[Change]:
    before = _comparable(old)
    after = _comparable(new)
    shared = min(len(old), len(new))
    unequal = list(compress(count(), map(ne, before, after)))
    start = unequal[0] if unequal else shared
    unequal_from_end = compress(count(), map(ne, reversed(before), reversed(after)))
    same_end = min(next(unequal_from_end, shared), shared - start)
    is_scattered = _SCATTERED * len(unequal) < len(new) - same_end - start
    if is_scattered or (len(old) == len(new) and len(unequal) == 1):
        for index in unequal:
            yield from differences(old[index], new[index], (*path, index))
        start = shared
        same_end = 0
    if start + same_end < max(len(old), len(new)):
        yield SPLICE, path, start, len(old) - same_end, new[start : len(new) - same_end]


def _comparable(items: list[Node]) -> Sequence[Node]:
    """Return the items as leaves, because `==` would ignore the order of a map's keys."""
    return items if are_leaves(items) else list(map(join, items))
