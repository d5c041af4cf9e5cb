"""Shallow copies of large objects, which clients read page by page while others write.

Views are local to a node, and are not replicated. A client whose view is gone starts over.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, TypeAlias

MAX_ENTRIES: Final = 4_000_000
"""The total entries of all views, at 16 bytes each. Only a single larger view exceeds this."""

MAX_VIEWS: Final = 1024

MAX_NAME_LISTS: Final = 8

Source: TypeAlias = str | tuple[str, bytes]
"""The name of an object, with a prefix if the view has only the keys that match it."""


@dataclass(slots=True)
class ObjectView:
    """The entries of an object after one change."""

    keys: list[bytes]
    values: list[bytes]
    readers: int = 0
    """How many clients have read the first page, but not the last."""

    is_idle: bool = False
    """Whether no client has read a page since the last `Views.drop_idle`."""


class Views:
    """The views of one node, by the name of the object and the number of its latest change."""

    def __init__(self) -> None:
        self._views: dict[tuple[Source, int], ObjectView] = {}
        """Least recently used first."""

        self.names: dict[int, list[str]] = {}
        """Copies of the names of all objects, for clients that are listing them. Oldest first."""

        self._idle_names: set[int] = set()

    def __len__(self) -> int:
        return len(self._views)

    def use(
        self, name: Source, number: int, entries: dict[bytes, bytes] | None
    ) -> ObjectView | None:
        """Return a view. If there is none, create it from `entries`, if those are given."""
        view = self._views.pop((name, number), None)
        if view is None:
            if entries is None:
                return None
            view = ObjectView(list(entries), list(entries.values()))
            self._make_room(len(entries))
        self._views[name, number] = view
        view.is_idle = False
        return view

    def _make_room(self, new_entries: int) -> None:
        """Drop the least recently used views, until one with this many entries fits."""
        total = new_entries + sum(len(view.keys) for view in self._views.values())
        while self._views and (total > MAX_ENTRIES or len(self) >= MAX_VIEWS):
            least_recently_used = next(iter(self._views))
            dropped = self._views.pop(least_recently_used)
            total -= len(dropped.keys)

    def copy_names(self, label: int, names: Iterable[str]) -> list[str]:
        """Keep a copy of these names under a label, and return it."""
        self.names.pop(label, None)
        self._idle_names.discard(label)
        if len(self.names) >= MAX_NAME_LISTS:
            del self.names[next(iter(self.names))]
        self.names[label] = list(names)
        return self.names[label]

    def leave(self, name: Source, number: int) -> None:
        """Record that a client has read the last page."""
        view = self._views[name, number]
        view.readers -= 1
        if view.readers <= 0:
            del self._views[name, number]

    def drop_idle(self) -> None:
        """Drop the views that have not been read since the previous call."""
        self._views = {key: view for key, view in self._views.items() if not view.is_idle}
        for view in self._views.values():
            view.is_idle = True
        for label in self._idle_names:  # a reader that is still there gets a new copy
            self.names.pop(label, None)
        self._idle_names = set(self.names)
