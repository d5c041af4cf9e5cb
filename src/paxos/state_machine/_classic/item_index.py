"""Finds the items of a list by identity, after a command may have moved or removed them."""

from bisect import bisect_left, insort
from typing import Any, Final

_LIST: Final[type[list[Any]]] = list


class ItemIndex:
    """Searches a list outward from a position, and indexes it once searching has cost as much.

    Most items have hardly moved, and then a command must not pay for the length of the list.
    """

    def __init__(self, items: list[Any]) -> None:
        self._items = items
        self._steps_left = len(items)
        self._places: dict[int, list[int]] | None = None
        """The positions of each item in ascending order, by its ID."""

    def nearest(self, value: object, start: int) -> int | None:
        """Return the position of a value that is closest to `start`, or the lower one of two."""
        start = min(start, len(self._items))
        distance = 0
        while self._steps_left:
            for place in (start - distance, start + distance):
                if _is_at(self._items, place, value):
                    return place
            distance += 1
            self._steps_left -= 1
        places = self._indexed().get(id(value), [])
        after = bisect_left(places, start)
        neighbors = places[max(after - 1, 0) : after + 1]
        return min(neighbors, key=lambda place: abs(place - start), default=None)

    def replaced(self, place: int, old: object, new: object) -> None:
        """Record that an item was replaced by its copy."""
        if self._places is not None:
            places = self._places[id(old)]
            del places[bisect_left(places, place)]
            insort(self._places.setdefault(id(new), []), place)

    def _indexed(self) -> dict[int, list[int]]:
        if self._places is None:
            self._places = {}
            for place, item in enumerate(_LIST.__iter__(self._items)):
                self._places.setdefault(id(item), []).append(place)
        return self._places


def _is_at(items: list[Any], place: int, value: object) -> bool:
    """Whether this very object is at a position, which need not exist."""
    return 0 <= place < len(items) and _LIST.__getitem__(items, place) is value
