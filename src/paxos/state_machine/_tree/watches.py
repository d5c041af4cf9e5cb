"""Finds the watched queries that a command's changes may affect."""

from collections.abc import Hashable, Iterable, Iterator
from typing import Final

from paxos.state_machine._tree.changes import Change
from paxos.state_machine._tree.nodes import Path

CLOCK: Final[Path] = (b"\xc1now",)
"""What `timers.now()` reads. No attribute has this name, and no change affects it."""


class WatchedPaths[W: Hashable]:
    """The paths that each watch has read. A change affects a read if either starts with the other.

    A path that ends with None has no change at or below it. So that read is affected only if its
    whole branch is replaced.
    """

    def __init__(self) -> None:
        self._reads: dict[W, frozenset[Path]] = {}
        self._at: dict[Path, set[W]] = {}
        """The watches that have read exactly this path."""

        self._below: dict[Path, set[W]] = {}
        """The watches that have read a longer path, which starts with this one."""

    def __len__(self) -> int:
        return len(self._reads)

    def watch(self, watch: W, reads: Iterable[Path]) -> None:
        """Replace the paths that a watch has read."""
        paths = frozenset(reads)
        if paths == self._reads.get(watch):
            return
        self.forget(watch)
        self._reads[watch] = paths
        for index, path in self._entries(paths):
            index.setdefault(path, set()).add(watch)

    def forget(self, watch: W) -> None:
        """Remove a watch, if it is known."""
        for index, path in self._entries(self._reads.pop(watch, frozenset())):
            index[path].remove(watch)
            if not index[path]:
                del index[path]

    def affected(self, changes: Iterable[Change]) -> set[W]:
        """Return the watches whose results these changes may have changed."""
        found: set[W] = set()
        if not self._reads:
            return found
        for change in changes:
            path = tuple(change[1])
            found.update(self._below.get(path, ()))
            for length in range(len(path) + 1):
                found.update(self._at.get(path[:length], ()))
        return found

    def _entries(self, paths: frozenset[Path]) -> Iterator[tuple[dict[Path, set[W]], Path]]:
        for path in paths:
            yield self._at, path
        for prefix in {path[:length] for path in paths for length in range(1, len(path))}:
            yield self._below, prefix
