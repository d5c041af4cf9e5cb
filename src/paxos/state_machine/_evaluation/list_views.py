"""Views of large lists and deques."""

from _thread import RLock
from bisect import bisect_right
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import accumulate, chain, islice
from operator import countOf, indexOf
from operator import index as as_index
from sys import maxsize
from typing import Any, Final, Self

from paxos.state_machine._evaluation.containers import ListShape
from paxos.state_machine._evaluation.views import (
    BaseView,
    Reader,
    Run,
    Writer,
    falling_back,
    run_lengths,
)
from paxos.state_machine._tree.nodes import Node, Path

type Piece = range | list[Any]
"""The indexes of stored items, or new values."""

MAX_PIECES: Final = 2048
"""After more scattered insertions and deletions in one call, the whole list is decoded."""


class SequenceView(BaseView):
    """A table of pieces. Those that are stored keep their order.

    An operation that must fail runs on an empty container, which raises the real error.
    """

    __slots__ = ("_first", "_length", "_maxlen", "_pieces", "_starts", "_unread_from")

    def __init__(self, call: Reader, shape: ListShape, node: list[Node], path: Path) -> None:
        self._call = call
        self._shape = shape
        self._node = node
        self._path = path
        self._live = {}
        self._scanned = None
        self._unread_from = 0
        """No run has reached this stored index."""

        self._lock = RLock()
        self._moves = 0
        self._scans = set()
        self._first, self._maxlen = (0, None) if shape.kind is list else shape.bound_of(node)
        self._length = len(node) - self._first
        self._pieces: list[Piece] = [range(self._first, len(node))]
        self._starts = [0]
        """The position of each piece."""

        if call.reads is not None:
            call.reads.add(path)

    def _end(self) -> None:
        BaseView._end(self)
        self._pieces = []

    def __len__(self) -> int:
        self._read_all()
        return self._length

    def _unwatched_length(self) -> int:
        return self._length

    def _position(self, index: Any) -> int | None:
        """Return None if the index is invalid."""
        length = len(self)
        try:
            position = as_index(index)
        except TypeError:
            return None
        return position % length if -length <= position < length else None

    def _locate(self, position: int) -> tuple[int, int]:
        """Return the number of the last piece that starts at or before this, and the offset."""
        number = bisect_right(self._starts, position) - 1
        return number, position - self._starts[number]

    def _values_of(self, piece: Piece) -> list[Any]:
        """Return the values of a piece. The list may be shared."""
        if isinstance(piece, list):
            return piece
        is_unread = not self._live and piece.start >= self._unread_from
        self._unread_from = max(self._unread_from, piece.stop)
        if is_unread:
            return self._unread_values(piece, self._node[piece.start : piece.stop], piece.start)
        return self._values(piece, piece.start)

    def _slice(self, start: int, stop: int) -> list[Any]:
        """Return the values in a valid range. The list may be shared."""
        runs: list[list[Any]] = []
        while start < stop:
            number, offset = self._locate(start)
            runs.append(self._values_of(self._pieces[number][offset : offset + stop - start]))
            start += len(runs[-1])
        values = runs[0] if len(runs) == 1 else list(chain.from_iterable(runs))
        self._hand_out(values)
        return values

    def _splice(self, start: int, stop: int, values: list[Any]) -> None:
        undo = self._will_change()
        self._moves += 1
        first, head = self._locate(start)
        last, tail = self._locate(stop)
        piece = self._pieces[first]
        if undo is not None:
            undo.log(self._count)
        if first == last and isinstance(piece, list):
            if undo is not None:
                place = slice(head, head + len(values))
                undo.log(partial(piece.__setitem__, place, piece[head:tail]))
            piece[head:tail] = values
        else:
            pieces = [*self._pieces[:first], piece[:head], values, self._pieces[last][tail:]]
            self._set_pieces(pieces + self._pieces[last + 1 :], around=first)
        self._count()
        if len(self._pieces) > MAX_PIECES:
            self._replace(self._slice(0, self._length))

    def _set_pieces(self, pieces: list[Piece], around: int) -> None:
        """Drop the empty pieces near a change, and join its new values with their neighbors."""
        start = max(around - 1, 0)
        joined: list[Piece] = []
        for piece in filter(None, pieces[start : around + 4]):
            if joined and isinstance(joined[-1], list) and isinstance(piece, list):
                joined[-1] = joined[-1] + piece
            else:
                joined.append(piece)
        pieces[start : around + 4] = joined
        undo = self._will_change()
        if undo is not None:
            undo.log(partial(setattr, self, "_pieces", self._pieces))
        self._pieces = pieces or [[]]

    def _count(self) -> None:
        self._starts = [0, *accumulate(map(len, self._pieces))]
        self._length = self._starts.pop()

    def _replace(self, contents: Any) -> None:
        undo = self._will_change()
        if undo is not None:
            undo.log(self._count)
            for name in ("_node", "_live", "_pieces"):
                undo.log(partial(setattr, self, name, getattr(self, name)))
        self._moves += 1
        self._pieces = [list(contents)]
        self._node = []
        self._live = {}
        self._count()

    def __getitem__(self, index: Any, /) -> Any:
        with self._lock:
            position = self._position(index)
            if position is None:
                return self._kind()[index]
            number, offset = self._locate(position)
            piece = self._pieces[number]
            if not isinstance(piece, list):
                return self._value(piece[offset])
            if self._call.undo is not None:
                self._hand_out((piece[offset],))
            return piece[offset]

    def __setitem__(self, index: Any, value: Any, /) -> None:
        with self._lock:
            position = self._position(index)
            if position is None:
                self._kind()[index] = value
            else:
                self._assign(position, value)

    def _assign(self, position: int, value: Any) -> None:
        undo = self._will_change(position)
        number, offset = self._locate(position)
        piece = self._pieces[number]
        if isinstance(piece, list):
            if undo is not None:
                undo.log(partial(piece.__setitem__, offset, piece[offset]))
            piece[offset] = value
        else:
            if undo is not None:
                undo.log(
                    partial(self._restore_live, piece[offset], self._saved_live(piece[offset]))
                )
            self._live[piece[offset]] = value

    def __delitem__(self, index: Any, /) -> None:
        with self._lock:
            position = self._position(index)
            if position is None:
                del self._kind()[index]
            else:
                self._splice(position, position + 1, [])

    def __iter__(self) -> Iterator[Any]:
        return self._loop(self._iterators(0, 1, self._moves))

    def __reversed__(self) -> Iterator[Any]:
        return self._loop(self._iterators(len(self) - 1, -1, self._moves))

    def _iterators(self, position: int, step: int, moves: int) -> Iterator[Iterator[Any]]:
        """After a change, go on at the same index."""
        while (
            was_read := (yield from self._follow(self._runs(position, step, moves)))
        ) is not None:
            position += step * was_read

    def _runs(self, position: int, step: int, moves: int) -> Iterator[Run]:
        if self._kind is deque:
            self._check_unmoved(moves)
        for length in run_lengths():
            if not 0 <= position < len(self):
                return
            if step == 1:
                stop = min(position + length, self._length)
                yield range(position, stop), None, self._slice(position, stop)
            else:
                stop = max(position - length, -1)
                yield range(position, stop, -1), None, self._slice(stop + 1, position + 1)[::-1]
            position += step * length

    def __contains__(self, value: object, /) -> bool:
        return value in iter(self)

    def count(self, value: object, /) -> int:
        return countOf(self, value)

    def index(self, value: Any, start: int = 0, stop: int = maxsize, /) -> Any:
        start, stop, _ = slice(as_index(start), as_index(stop)).indices(len(self))
        values = self._loop(self._iterators(start, 1, self._moves))
        with suppress(ValueError):
            return start + indexOf(islice(values, max(stop - start, 0)), value)
        return self._kind().index(value)

    def remove(self, value: Any, /) -> None:
        with self._lock, suppress(ValueError):
            del self[indexOf(self, value)]
            return
        self._kind().remove(value)

    def insert(self, index: int, value: Any, /) -> None:
        with self._lock:
            position = slice(as_index(index), None).indices(len(self))[0]
            self._splice(position, position, [value])

    def append(self, value: Any, /) -> None:
        with self._lock:
            undo = self._will_change()
            if undo is not None:
                self._splice(self._length, self._length, [value])
                return
            last = self._pieces[-1]
            if isinstance(last, list):
                last.append(value)
            else:
                self._pieces.append([value])
                self._starts.append(self._length)
            self._length += 1

    def extend(self, values: Iterable[Any], /) -> None:
        for value in self.copy() if values is self else values:
            self.append(value)

    def __iadd__(self, values: Iterable[Any], /) -> Self:
        self.extend(values)
        return self

    def _take(self, index: int) -> Any:
        value = self[index]
        del self[index]
        return value

    def clear(self) -> None:
        with self._lock:
            self._replace(())

    def _remaining(self) -> list[int]:
        """Return the indexes in `_live` of the items that have not been removed."""
        if self._scanned is not None:
            self._sift(self._scanned)
        if not self._live:
            return []
        stored = [piece for piece in self._pieces if isinstance(piece, range) and piece]
        if len(stored) <= 1:
            return [index for piece in stored for index in self._live if index in piece]
        starts = [piece.start for piece in stored]
        return [index for index in self._live if index in stored[bisect_right(starts, index) - 1]]

    def _touched(self) -> Iterable[Any]:
        self._read_all()
        new = [value for piece in self._pieces if isinstance(piece, list) for value in piece]
        return new + [self._live[index] for index in self._remaining()]

    def _write(self, writer: Writer, path: Path) -> None:
        item = self._shape.item
        for index in self._remaining():
            writer.write(item, self._node[index], self._live[index], (*path, index))
        stop = len(self._node)
        values: list[Any] = []
        for piece in reversed(self._pieces):  # so that the earlier indexes stay valid
            if isinstance(piece, list):
                values = piece + values
            elif piece:
                if values or piece.stop < stop:
                    writer.splice(item, self._node, path, range(piece.stop, stop), values)
                stop = piece.start
                values = []
        if values or self._first < stop:
            writer.splice(item, self._node, path, range(self._first, stop), values)


class ListView(SequenceView, kind=list):
    __slots__ = ()

    def __getitem__(self, index: Any, /) -> Any:
        if type(index) is not slice:
            return super().__getitem__(index)
        with self._lock:
            start, stop, step = index.indices(len(self))
            if step == 1:
                return list(self._slice(start, stop))
            if step == -1:
                return self._slice(stop + 1, start + 1)[::-1]
            return [self[position] for position in range(start, stop, step)]

    def __setitem__(self, index: Any, value: Any, /) -> None:
        if type(index) is not slice:
            super().__setitem__(index, value)
        elif index.indices(0)[2] == 1:
            values = list(value)
            with self._lock:
                start, stop, _ = index.indices(len(self))
                self._splice(start, max(start, stop), values)
        else:
            falling_back("__setitem__")(self, index, value)

    def __delitem__(self, index: Any, /) -> None:
        if type(index) is not slice:
            super().__delitem__(index)
        elif index.indices(0)[2] == 1:
            self[index] = []
        else:
            falling_back("__delitem__")(self, index)

    def extend(self, values: Iterable[Any], /) -> None:
        if type(values) in {list, tuple, range, set}:  # these cannot look at this list meanwhile
            self[maxsize:] = values
        else:
            super().extend(values)

    def pop(self, index: int = -1, /) -> Any:
        with self._lock:
            if not self:
                return list[Any]().pop(index)
            if self._position(as_index(index)) is None:
                raise IndexError("pop index out of range")
            return self._take(index)

    def copy(self) -> Any:
        return self[:]


class DequeView(SequenceView, kind=deque):
    __slots__ = ()

    @property
    def maxlen(self) -> int | None:
        return self._maxlen

    def _is_too_long(self) -> bool:
        return self._maxlen is not None and len(self) > self._maxlen

    def append(self, value: Any, /) -> None:
        with self._lock:
            super().append(value)
            self._moves += 1
            if self._is_too_long():
                del self[0]

    def appendleft(self, value: Any, /) -> None:
        with self._lock:
            self._splice(0, 0, [value])
            if self._is_too_long():
                del self[-1]

    def insert(self, index: int, value: Any, /) -> None:
        position = as_index(index)
        with self._lock:
            if len(self) == self._maxlen:
                raise IndexError("deque already at its maximum size")
            super().insert(position, value)

    def pop(self) -> Any:
        with self._lock:
            return self._take(-1) if self else deque[Any]().pop()

    def popleft(self) -> Any:
        with self._lock:
            return self._take(0) if self else deque[Any]().popleft()

    def extendleft(self, values: Iterable[Any], /) -> None:
        for value in self.copy() if values is self else values:
            self.appendleft(value)

    def rotate(self, steps: int = 1, /) -> None:
        with self._lock:
            length = len(self)
            right = as_index(steps) % max(length, 1)
            start, stop = (length - right, length) if right <= length // 2 else (0, length - right)
            moved = list(self._slice(start, stop))
            self._splice(start, stop, [])
            place = 0 if stop == length else right
            self._splice(place, place, moved)

    def copy(self) -> Any:
        with self._lock:
            return deque(self._slice(0, len(self)), self._maxlen)


LIST_VIEWS: Final[dict[type, type[SequenceView]]] = {list: ListView, deque: DequeView}
