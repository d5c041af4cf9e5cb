"""What all views share. A view stands in for a large container, and decodes its items on demand.

It has a short list of operations, whose cost follows what they touch. Those that only compute a
new value run on a real copy. Anything else *falls back*: the evaluator drops this run, and runs the
call again with a real container. The dropped run goes on, as well as a copy allows.

A view is not a subclass of dict, list or set, although `isinstance` says so. C code reads a
subclass's storage directly, and would silently find it empty.
"""

import dis
from _thread import RLock
from collections import Counter
from collections.abc import Callable, Generator, Hashable, Iterator, Sequence
from copy import deepcopy
from itertools import chain, filterfalse
from operator import getitem, length_hint
from sys import _getframe  # pyright: ignore[reportPrivateUsage] - Python documents it
from types import FrameType
from typing import Any, Final, NoReturn, Protocol, Self

from paxos.errors import MisuseError
from paxos.state_machine._evaluation.costs import is_in_library, report_decoding
from paxos.state_machine._evaluation.operators import Operand, real
from paxos.state_machine._evaluation.scanned import Scanned
from paxos.state_machine._evaluation.shapes import Shape
from paxos.state_machine._evaluation.undo import Undo
from paxos.state_machine._tree.nodes import Node, Path

type Run = tuple[Sequence[Any], list[Any] | None, list[Any]]
"""The places of some items if they are known, their keys if a loop wants pairs, and their values.

A place is an encoded key, or a position. The lists may be shared.
"""

MISSING: Final[Any] = object()

MAX_RUN: Final = 1024
"""A scan decodes runs that grow to this length, so that a single `next` is cheap, too."""

_TYPE_TESTS: Final = frozenset({"isinstance", "_abc_instancecheck", "__class__"})
_MATCH_CLASS: Final = dis.opmap["MATCH_CLASS"]


class Reader(Protocol):
    """What a view needs from its call."""

    reads: set[Path] | None
    undo: Undo | None
    refused: set[Shape]
    views: Any

    @property
    def is_command(self) -> bool:
        """Whether the changes of this run are meant to last."""
        ...

    @property
    def format_level(self) -> int:
        """The level that the changes may use."""
        ...

    def open(self, shape: Shape, node: Node, path: Path) -> Any:
        """Return the value of a node."""

    def open_run(self, shape: Shape, nodes: list[Any], position: Hashable) -> list[Any] | None:
        """Return the values of many nodes, or None if they are mutable, and may be views."""

    def tracks(self, shape: Shape) -> bool:
        """Whether to keep a decoded value until the call ends: it may change, or meet `is`."""
        ...


class Writer(Protocol):
    """Collects the changes of a command."""

    def write(self, shape: Shape, old: Node | None, value: Any, path: Path) -> None:
        """Make the node at a path hold a value."""

    def delete(self, old: Node, path: Path) -> None:
        """Delete a key."""

    def move_first(self, path: Path) -> None:
        """Move a key to the start of its map."""

    def splice(
        self, shape: Shape, old: list[Node], path: Path, part: range, new: list[Any]
    ) -> None:
        """Replace a part of an array by these values."""


class _Ended:
    """Replaces the call of a view, which each operation uses first."""

    def __getattr__(self, name: str) -> NoReturn:
        raise MisuseError(
            "this container was kept from an earlier call: read it from `self` in each call, or "
            "keep a `copy.deepcopy` of it"
        )


_ENDED: Final[Any] = _Ended()


class _Scan:
    """A loop that reads runs of values at the speed of C, until the view changes."""

    __slots__ = ("is_interrupted", "places", "values", "was_read")

    def __init__(self) -> None:
        self.places: Sequence[Any] = ()
        self.values: Iterator[Any] = iter(())
        self.was_read = 0
        self.is_interrupted = False

    def begin(self, run: Run) -> Iterator[Any]:
        self.places, keys, values = run
        self.values = iter(values)
        self.was_read += len(values)
        return self.values if keys is None else zip(keys, self.values, strict=False)

    def is_at(self, place: object) -> bool:
        """Whether the item that the loop has read last is there."""
        index = len(self.places) - length_hint(self.values) - 1
        return index >= 0 and self.places[index] == place

    def interrupt(self) -> None:
        """End the run here, so that the loop returns to the view."""
        self.was_read -= len(list(self.values))
        self.is_interrupted = True


class Locked[T]:
    """Lets threads share a generator, as they can share the iterator of a real container."""

    __slots__ = ("_items", "_lock")

    def __init__(self, items: Iterator[T], lock: RLock) -> None:
        self._items = items
        self._lock = lock

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> T:
        with self._lock:
            return next(self._items)


class _Probe:
    """An attribute that serializers look for in an unknown object, bypassing `__getattr__`."""

    def __get__(self, view: BaseView | None, owner: type) -> NoReturn:
        if view is not None:
            view._notice(_getframe(1))  # pyright: ignore[reportPrivateUsage] - hidden from users
        raise AttributeError


class BaseView(Operand):
    """Never changes its node. Each member is private, because the user's code holds the view."""

    __slots__ = (
        "_call",
        "_live",
        "_lock",
        "_moves",
        "_node",
        "_path",
        "_scanned",
        "_scans",
        "_shape",
    )

    _call: Reader
    _shape: Any
    _node: Any
    _path: Path

    _live: dict[Any, Any]
    """The values that were assigned, or that may change, by their encoded key or stored index."""

    _scanned: Scanned | None
    """Further values that may change, which were decoded in runs. `_live` overrides them."""

    _lock: RLock
    """Makes each operation atomic, as it is in a real container, for the threads of one call."""

    _moves: int
    """Counts the changes that add, remove or reorder items."""

    _scans: set[_Scan]

    __dataclass_fields__ = _Probe()

    def __init_subclass__(cls, kind: type | None = None) -> None:
        """Fall back for each method of the real class that this one lacks."""
        super().__init_subclass__(kind)
        for name in dir(kind) if kind else ():
            if not hasattr(cls, name) and callable(getattr(kind, name)):
                setattr(cls, name, falling_back(name))

    def __len__(self) -> int:
        raise NotImplementedError

    def _write(self, writer: Writer, path: Path) -> None:
        """Report the changes to the node."""
        raise NotImplementedError

    def _replace(self, contents: Any) -> None:
        """Take over the items of a real container."""
        raise NotImplementedError

    def _end(self) -> None:
        """Make this view unusable, and release its items."""
        if self._scans:
            self._interrupt_scans()
        self._call = self._node = self._live = self._scanned = _ENDED

    def _will_change(self, assigned: object = None) -> Undo | None:
        """Prepare for a change. Return the log that needs its inverse, if there is one.

        If the change only assigns one item, pass its place: a loop that is there can go on.
        """
        undo = self._call.undo
        if self._scans:
            self._interrupt_scans(assigned)
        return undo if undo is not None and undo.is_active else None

    def _loop(self, iterators: Iterator[Iterator[Any]]) -> Iterator[Any]:
        """Chain iterators. Yield each until it is exhausted, or racing threads can skip it."""
        return chain.from_iterable(Locked(iterators, self._lock))

    def _follow(self, runs: Iterator[Run]) -> Generator[Iterator[Any], None, int | None]:
        """Yield an iterator for each run. After a change, return how many values were read."""
        scan = _Scan()
        self._scans.add(scan)
        try:
            while not scan.is_interrupted:
                run = next(runs, None)
                if run is None:
                    return None
                values = scan.begin(run)
                while length_hint(scan.values):
                    yield values
            return scan.was_read
        finally:
            self._scans.discard(scan)

    def _interrupt_scans(self, assigned: object = None) -> None:
        for scan in list(self._scans):
            if not scan.is_at(assigned):
                scan.interrupt()
                self._scans.discard(scan)

    def _check_unmoved(self, moves: int) -> None:
        """Only the real container knows what a loop sees after such a change."""
        self._read_all()
        if self._moves != moves:
            self._fall_back()
            raise RuntimeError(f"{self._kind.__name__} changed during iteration")

    def _value(self, step: Any) -> Any:
        """Return the value of an item, by its encoded key or stored index."""
        call = self._call
        value = self._live.get(step, MISSING)
        if value is MISSING and self._scanned is not None:
            value = self._scanned.by_step().get(step, MISSING)
        if value is MISSING:
            item = self._shape.item
            value = call.open(item, self._node[step], (*self._path, step))
            if call.tracks(item):
                self._live[step] = value
        if call.undo is not None:
            self._hand_out((value,))
        return value

    def _values(self, steps: Sequence[Any], position: int) -> list[Any]:
        """Return the values of many items. The list may be shared."""
        scanned = {} if self._scanned is None else self._scanned.by_step()
        unread = list(
            filterfalse(self._live.__contains__, filterfalse(scanned.__contains__, steps))
        )
        nodes = list[Any](map(self._node.__getitem__, unread))
        values = self._unread_values(unread, nodes, position) if unread else []
        if len(unread) == len(steps):
            return values
        stored = map(dict(zip(unread, values, strict=True)).get, steps, map(scanned.get, steps))
        return list(map(self._live.get, steps, stored))

    def _unread_values(self, steps: Sequence[Any], nodes: list[Node], position: int) -> list[Any]:
        """Like `_values`, but faster, for items that the call has neither read nor assigned."""
        call = self._call
        item = self._shape.item
        values = call.open_run(item, nodes, (self._path, position))
        if values is None:
            return list(map(self._value, steps))
        if call.tracks(item):
            if self._scanned is None:
                self._scanned = Scanned(item, is_command=call.is_command)
            self._scanned.add(steps, values)
        return values

    def _sift(self, scanned: Scanned) -> None:
        """After the call, make the scanned values live that it has touched, and drop the others."""
        self._interrupt_scans()
        self._scanned = None
        for step, value in scanned.take_touched():
            if step not in self._live and self._is_stored(step):
                self._live[step] = value

    def _is_stored(self, step: Any) -> bool:
        """Whether `_live` may have this step, although the call has not assigned it."""
        return True

    def _hand_out(self, values: Sequence[Any]) -> None:
        undo = self._call.undo
        if undo is not None and undo.is_active:
            undo.save(values)

    def _read_all(self) -> None:
        reads = self._call.reads
        if reads is not None:
            reads.add(self._path)

    def _restore_live(self, step: object, values: Sequence[Any]) -> None:
        """Undo an assignment. `values` has the earlier value, or is empty."""
        if values:
            self._live[step] = values[0]
        else:
            self._live.pop(step, None)

    def _saved_live(self, step: object) -> Sequence[Any]:
        return (self._live[step],) if step in self._live else ()

    def _real(self) -> Any:
        contents = self.copy()
        report_decoding(self._shape, self._node)
        return contents

    def _fall_back(self) -> None:
        self._call.refused.add(self._shape)
        report_decoding(self._shape, self._node)

    def _notice(self, caller: FrameType) -> None:
        """Fall back, because code may be treating this view as an object of an unknown type."""
        if self._call is not _ENDED and not is_in_library(caller):
            self._fall_back()

    @property  # type: ignore[misc]  # it cannot be assigned
    def __class__(self) -> type:  # pyright: ignore[reportIncompatibleMethodOverride] - read-only
        """Python code asks in order to use the view. C code asks in order to convert it."""
        caller = _getframe(1)
        code = caller.f_code
        if _TYPE_TESTS.isdisjoint(code.co_names) and code.co_code[caller.f_lasti] != _MATCH_CLASS:
            self._notice(caller)
        return self._kind

    def __getattr__(self, name: str) -> Any:
        if name.startswith("__"):  # such as `__array__`
            self._notice(_getframe(1))
        return getattr(self._kind(), name)

    def __repr__(self) -> str:
        if self._call is _ENDED:
            return f"<{self._shape.place} in an earlier call>"
        self._notice(_getframe(1))  # `str` is a common hook for unknown types
        return repr(self.copy())

    def __reduce_ex__(self, protocol: object) -> Any:
        self._notice(_getframe(1))
        return getitem, ([self.copy()], 0)

    def __reduce__(self) -> Any:
        self._fall_back()
        return self.__reduce_ex__(0)

    def __copy__(self) -> Any:
        return self.copy()

    def __deepcopy__(self, memo: dict[int, Any]) -> Any:
        if self._shape.has_composites:  # `dataclasses.asdict` would leave them as they are
            self._fall_back()
        return deepcopy(self.copy(), memo)

    def __eq__(self, other: object) -> Any:
        is_empty = type(other) in {dict, list, set} and not other
        if is_empty and len(self) and self._kind is not Counter:
            return False
        return super().__eq__(other)

    __hash__ = None  # type: ignore[assignment]  # as in any mutable container


def run_lengths() -> Iterator[int]:
    """Yield the lengths of a scan's runs."""
    length = 1
    while True:
        yield length
        length = min(4 * length, MAX_RUN)


def on_a_copy(name: str) -> Callable[..., Any]:
    """Return a method that only computes a new value."""

    def method(self: BaseView, /, *args: Any, **kwargs: Any) -> Any:
        return getattr(real(self), name)(*args, **kwargs)

    return method


def falling_back(name: str) -> Callable[..., Any]:
    """Return a method that needs the real container."""

    def method(self: BaseView, /, *args: Any, **kwargs: Any) -> Any:
        self._fall_back()  # pyright: ignore[reportPrivateUsage] - it becomes a method
        contents = self.copy()
        result = getattr(contents, name)(*map(real, args), **kwargs)
        self._replace(contents)  # pyright: ignore[reportPrivateUsage] - it becomes a method
        return self if result is contents else result

    return method
