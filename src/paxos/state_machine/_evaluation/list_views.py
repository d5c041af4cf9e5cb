"""Views of large lists and deques."""

from bisect import bisect_right
from collections import deque
from collections.abc import Iterable, Iterator, MutableSequence
from functools import partial
from itertools import accumulate, chain, islice
from operator import index as as_index
from operator import indexOf
from typing import Any, Final

from paxos.state_machine._evaluation.containers import ListShape
from paxos.state_machine._evaluation.views import BaseView, Reader, Writer, rewriting, run_lengths
from paxos.state_machine._tree.nodes import Node, Path

type Piece = range | list[Any]
"""The indexes of stored items, or new values."""

MAX_PIECES: Final = 2048
"""After more scattered insertions and deletions in one call, the whole list is decoded."""


class ListView(BaseView, MutableSequence[Any]):
    """A table of pieces. Those that are stored keep their order."""

    __slots__ = ("_first", "_length", "_maxlen", "_pieces", "_starts")

    def __init__(self, call: Reader, shape: ListShape, node: list[Node], path: Path) -> None:
        self._call = call
        self._shape = shape
        self._node = node
        self._path = path
        self._live = {}
        self._scans = ()
        self._writes = 0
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

    def _position(self, index: Any) -> int:
        length = len(self)
        position = as_index(index)
        if not -length <= position < length:
            raise IndexError(f"{self._shape.kind.__name__} index out of range")
        return position % length

    def _locate(self, position: int) -> tuple[int, int]:
        """Return the number of the last piece that starts at or before this, and the offset."""
        number = bisect_right(self._starts, position) - 1
        return number, position - self._starts[number]

    def _stored(self, index: int) -> Any:
        if index in self._live:
            return self._live[index]
        item = self._shape.item
        value = self._call.open(item, self._node[index], (*self._path, index))
        if self._call.tracks(item):
            self._live[index] = value
        return value

    def _values(self, piece: Piece) -> list[Any]:
        """Return the values of a piece. The list may be shared."""
        if isinstance(piece, list):
            return piece
        item = self._shape.item
        values = None
        if not self._live or self._live.keys().isdisjoint(piece):
            nodes = self._node[piece.start : piece.stop]
            values = self._call.open_run(item, nodes, (self._path, piece.start))
        if values is None:
            return list(map(self._stored, piece))
        if self._call.tracks(item):
            self._live.update(zip(piece, values, strict=True))
        return values

    def _slice(self, start: int, stop: int) -> list[Any]:
        """Return the values in a valid range. The list may be shared."""
        runs: list[list[Any]] = []
        while start < stop:
            number, offset = self._locate(start)
            runs.append(self._values(self._pieces[number][offset : offset + stop - start]))
            start += len(runs[-1])
        values = runs[0] if len(runs) == 1 else list(chain.from_iterable(runs))
        self._hand_out(values)
        return values

    def _splice(self, start: int, stop: int, values: list[Any]) -> None:
        undo = self._will_change()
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
            self._replace(self[:])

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
        self._pieces = [list(contents)]
        self._node = []
        self._live = {}
        self._count()

    def __getitem__(self, index: Any) -> Any:
        if isinstance(index, slice):
            start, stop, step = index.indices(len(self))
            if step == 1:
                return list(self._slice(start, stop))
            if step == -1:
                return self._slice(stop + 1, start + 1)[::-1]
            return [self[position] for position in range(start, stop, step)]
        number, offset = self._locate(self._position(index))
        piece = self._pieces[number]
        value = piece[offset] if isinstance(piece, list) else self._stored(piece[offset])
        if self._call.undo is not None:
            self._hand_out((value,))
        return value

    def __setitem__(self, index: Any, value: Any) -> None:
        if not isinstance(index, slice):
            self._assign(self._position(index), value)
        elif index.indices(0)[2] == 1:
            values = list(value)
            start, stop, _ = index.indices(len(self))
            self._splice(start, max(start, stop), values)
        else:
            rewriting("__setitem__")(self, index, value)

    def _assign(self, position: int, value: Any) -> None:
        undo = self._will_change()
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

    def __delitem__(self, index: Any) -> None:
        if not isinstance(index, slice):
            position = self._position(index)
            self._splice(position, position + 1, [])
        elif index.indices(0)[2] == 1:
            self[index] = []
        else:
            rewriting("__delitem__")(self, index)

    def __iter__(self) -> Iterator[Any]:
        return chain.from_iterable(self._runs())

    def _runs(self) -> Iterator[Iterator[Any]]:
        position = 0
        lengths = run_lengths()
        while position < len(self):
            writes = self._writes
            stop = min(position + next(lengths), self._length)
            position += yield from self._scan_run(self._slice(position, stop))
            if self._writes != writes:
                lengths = run_lengths()

    def __reversed__(self) -> Iterator[Any]:
        return chain.from_iterable(self._runs_backward(len(self)))

    def _runs_backward(self, position: int) -> Iterator[Iterator[Any]]:
        lengths = run_lengths()
        while 0 < position <= len(self):
            writes = self._writes
            start = max(position - next(lengths), 0)
            position -= yield from self._scan_run(self._slice(start, position)[::-1])
            if self._writes != writes:
                lengths = run_lengths()

    def __contains__(self, value: object) -> bool:
        return value in iter(self)

    def index(self, value: Any, start: int = 0, stop: int | None = None) -> int:
        start, stop, _ = slice(start, stop).indices(len(self))
        return start + indexOf(islice(self, start, stop), value)

    def insert(self, index: int, value: Any) -> None:
        self[index:index] = [value]

    def append(self, value: Any) -> None:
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

    def extend(self, values: Iterable[Any]) -> None:
        new = list(values)
        self._splice(self._length, self._length, new)

    def pop(self, index: int = -1) -> Any:
        if not self:
            name = "an empty deque" if self._shape.kind is deque else "empty list"
            raise IndexError(f"pop from {name}")
        value = self[index]
        del self[index]
        return value

    def clear(self) -> None:
        self._replace(())

    def copy(self) -> Any:
        return self[:]

    reverse = rewriting("reverse")
    sort = rewriting("sort")
    __imul__ = rewriting("__imul__")

    def _remaining(self) -> list[int]:
        """Return the indexes in `_live` of the items that have not been removed."""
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


class DequeView(ListView):
    __slots__ = ()

    @property
    def maxlen(self) -> int | None:
        return self._maxlen

    def _is_too_long(self) -> bool:
        return self._maxlen is not None and len(self) > self._maxlen

    def append(self, value: Any) -> None:
        super().append(value)
        if self._is_too_long():
            del self[0]

    def appendleft(self, value: Any) -> None:
        self._splice(0, 0, [value])
        if self._is_too_long():
            del self[-1]

    def insert(self, index: int, value: Any) -> None:
        if len(self) == self._maxlen:
            raise IndexError("deque already at its maximum size")
        super().insert(index, value)

    def popleft(self) -> Any:
        return self.pop(0)

    def extend(self, values: Iterable[Any]) -> None:
        for value in list(values):
            self.append(value)

    def extendleft(self, values: Iterable[Any]) -> None:
        for value in list(values):
            self.appendleft(value)

    def rotate(self, steps: int = 1, /) -> None:
        length = len(self)
        right = steps % length if length else 0
        if right <= length // 2:
            moved = self[length - right :]
            del self[length - right :]
            self[:0] = moved
        else:
            moved = self[: length - right]
            del self[: length - right]
            self[right:] = moved

    def copy(self) -> Any:
        return deque(self[:], self._maxlen)


LIST_VIEWS: Final[dict[type, type[ListView]]] = {list: ListView, deque: DequeView}
