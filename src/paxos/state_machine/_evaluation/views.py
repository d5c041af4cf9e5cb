"""What all views share. A view stands in for a large container, and decodes its items on demand.

It is not a subclass of dict, list or set, although `isinstance` says so. C code reads a subclass's
storage directly, and would silently find it empty. A view makes it raise `TypeError`, and the
evaluator then runs the call again with a real container.
"""

import operator
import sys
from collections import Counter
from collections.abc import Callable, Generator, Hashable, Iterator, Sequence
from copy import deepcopy
from itertools import islice
from typing import Any, Final, NoReturn, Protocol

from paxos.errors import MisuseError
from paxos.state_machine._evaluation.shapes import Shape, View
from paxos.state_machine._evaluation.undo import Undo
from paxos.state_machine._tree.nodes import Node, Path

MAX_RUN: Final = 1024
"""A scan decodes runs that grow to this length, so that a single `next` is cheap, too."""

_SERIALIZERS: Final = frozenset({"iterencode", "_iterencode", "model_dump", "dump_python"})
"""The functions from which `json` and Pydantic enter C."""


class Reader(Protocol):
    """What a view needs from its call."""

    reads: set[Path] | None
    undo: Undo | None
    refused: set[Shape]

    def open(self, shape: Shape, node: Node, path: Path) -> Any:
        """Return the value of a node."""

    def open_run(self, shape: Shape, nodes: list[Any], position: Hashable) -> list[Any] | None:
        """Return the values of many nodes, or None if they are mutable, and may be views."""

    def tracks(self, shape: Shape) -> bool:
        """Whether a decoded value must be kept until the call ends, because it may change."""
        ...


class Writer(Protocol):
    """Collects the changes of a command."""

    def write(self, shape: Shape, old: Node | None, value: Any, path: Path) -> None:
        """Make the node at a path hold a value."""

    def delete(self, old: Node, path: Path) -> None:
        """Delete a key."""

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


class Scan:
    """A run of values that a loop is reading at the speed of C, until the view changes."""

    __slots__ = ("values", "was_read")

    def __init__(self, values: list[Any]) -> None:
        self.values: Any = iter(values)
        self.was_read = len(values)

    def interrupt(self) -> None:
        """End the run here, so that the loop returns to the view."""
        length = self.was_read
        self.was_read -= self.values.__length_hint__()
        self.values.__setstate__(length)


class BaseView(View):
    """Never changes its node. Each member is private, because the user's code holds the view."""

    __slots__ = ("_call", "_live", "_node", "_path", "_scans", "_shape", "_writes")

    _call: Reader
    _shape: Any
    _node: Any
    _path: Path

    _live: dict[Any, Any]
    """The values that were assigned, or that may change, by their encoded key or stored index."""

    _scans: tuple[Scan, ...]
    _writes: int

    __hash__ = None  # type: ignore[assignment]  # as in any mutable container

    @property  # type: ignore[misc]  # it cannot be assigned
    def __class__(self) -> type:  # pyright: ignore[reportIncompatibleMethodOverride] - read-only
        self._note_serializer()
        kind: type = self._shape.kind
        return kind

    def _note_serializer(self) -> None:
        """These pass over an unknown type, or give it to a hook, without raising an error."""
        caller = sys._getframe(1).f_back  # pyright: ignore[reportPrivateUsage] - Python documents it
        if caller and caller.f_code.co_name in _SERIALIZERS and self._call is not _ENDED:
            self._call.refused.add(self._shape)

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
        self._call = _ENDED
        self._node = self._live = _ENDED

    def _will_change(self) -> Undo | None:
        """Prepare for a change. Return the log that needs its inverse, if there is one."""
        undo = self._call.undo
        self._writes += 1
        if self._scans:
            self._interrupt_scans()
        return undo if undo is not None and undo.is_active else None

    def _scan_run(
        self, values: list[Any], keys: list[Any] | None = None
    ) -> Generator[Iterator[Any], None, int]:
        """Yield one iterator, which a change interrupts. Return how many values it has yielded."""
        scan = Scan(values)
        self._scans += (scan,)
        try:
            yield scan.values if keys is None else zip(keys, scan.values, strict=False)
        finally:
            self._scans = tuple(other for other in self._scans if other is not scan)
        return scan.was_read

    def _interrupt_scans(self) -> None:
        for scan in self._scans:
            scan.interrupt()
        self._scans = ()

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

    def __copy__(self) -> Any:
        return self.copy()

    def __deepcopy__(self, memo: dict[int, Any]) -> Any:
        if self._shape.has_records:  # `dataclasses.asdict` would leave them as they are
            self._call.refused.add(self._shape)
        return deepcopy(self.copy(), memo)

    def __reduce_ex__(self, protocol: object) -> Any:
        return operator.getitem, ([self.copy()], 0)

    def __repr__(self) -> str:
        if self._call is _ENDED:
            return f"<{self._shape.place} in an earlier call>"
        self._call.refused.add(self._shape)  # `json.dumps(view, default=str)` raises nothing
        return repr(self.copy())

    def __eq__(self, other: object) -> bool:
        is_empty = type(other) in {dict, list, set} and not other
        if is_empty and len(self) and self._shape.kind is not Counter:
            return False
        result: bool = self.copy() == real(other)
        return result

    def __ne__(self, other: object) -> bool:
        return not self == other


def real(value: Any) -> Any:
    """Return a real container in place of a view."""
    return value.copy() if isinstance(value, View) else value


def run_lengths() -> Iterator[int]:
    """Yield the lengths of a scan's runs."""
    length = 1
    while True:
        yield length
        length = min(4 * length, MAX_RUN)


def runs_of[T](items: Iterator[T]) -> Iterator[tuple[int, list[T]]]:
    """Yield the position and the items of each run of a scan."""
    lengths = run_lengths()
    position = 0
    while run := list(islice(items, next(lengths))):
        yield position, run
        position += len(run)


def reading(name: str) -> Callable[..., Any]:
    """Return a method that runs on a real copy."""

    def method(self: BaseView, /, *args: Any, **kwargs: Any) -> Any:
        return getattr(self.copy(), name)(*map(real, args), **kwargs)

    return method


def rewriting(name: str) -> Callable[..., Any]:
    """Return a method that runs on a real copy, which then replaces the contents."""

    def method(self: BaseView, /, *args: Any, **kwargs: Any) -> Any:
        contents = self.copy()
        result = getattr(contents, name)(*map(real, args), **kwargs)
        self._replace(contents)  # pyright: ignore[reportPrivateUsage] - it becomes a method
        return self if result is contents else result

    return method


def _operator(function: Callable[[Any, Any], Any], *, is_reflected: bool) -> Callable[..., Any]:
    def method(self: BaseView, other: Any) -> Any:
        if is_reflected:
            return function(real(other), self.copy())
        return function(self.copy(), real(other))

    return method


def _add_operators() -> None:
    for name in ("lt", "le", "gt", "ge"):
        setattr(BaseView, f"__{name}__", _operator(getattr(operator, name), is_reflected=False))
    for name in ("add", "sub", "mul", "and", "or", "xor"):
        function = getattr(operator, f"__{name}__")
        setattr(BaseView, f"__{name}__", _operator(function, is_reflected=False))
        setattr(BaseView, f"__r{name}__", _operator(function, is_reflected=True))


_add_operators()
