"""Changes by a command: checked when the command ends, and undone if it fails.

Everything in a machine's state that can change records how to undo each change, like the undo log
of a database. When the command ends, each new value is replaced by a copy, as a snapshot would
restore it. So it makes no difference whether a node has restarted. A value that no snapshot could
hold fails one command, instead of the next snapshot on all nodes at once.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextvars import ContextVar
from dataclasses import dataclass
from operator import is_
from typing import TYPE_CHECKING, Final, SupportsIndex, TypeAlias, TypeVar

from msgspec.msgpack import Encoder

from paxos.codec.decision import UNREADABLE
from paxos.errors import MisuseError
from paxos.heartbeat import NEVER
from paxos.state_machine._typed.chunking import Container, Value, parts_of
from paxos.state_machine.errors import CommandError, MachineError, TooEarlyError, shown

if TYPE_CHECKING:
    from paxos.state_machine._typed.versions import VersionedCodec

K = TypeVar("K")
V = TypeVar("V")
R = TypeVar("R")

Place: TypeAlias = "SupportsIndex | slice[Value, Value, Value]"
State: TypeAlias = dict[str, Value]
"""The attributes of a machine: its `vars`."""

Step: TypeAlias = tuple[Callable[..., object], *tuple[object, ...]]
"""A function with its arguments."""

NEWEST: Final = 1 << 62
"""The version outside of commands: all fields are known."""

_MISSING: Final = object()
_DICT: Final[type[dict[Value, Value]]] = dict
_LIST: Final[type[list[Value]]] = list


@dataclass(frozen=True, slots=True, kw_only=True)
class Shape:
    """The type of an attribute, of a field, or of a value inside them."""

    name: str
    """The name of the attribute or field."""

    codec: VersionedCodec[Value]
    """The codec for the value, or a part of it."""

    since: int = 1
    """The version that added it."""

    first: Callable[[], Value] = lambda: None
    """Makes a new copy of its initial value."""

    kind: type[Container] | None = None
    """The class, if it is a dict or list."""

    inside: Shape | None = None
    """The type of its values, if they can change."""

    replace: Hold | None = None
    """Replaces the dicts and lists inside a value of another kind, if there are any."""

    lengths: tuple[int, float] | None = None
    """The smallest and largest number of items, if there are such limits."""

    fits: Callable[[Value], bool] | None = None
    """Tells quickly of most values that `check` would return them as they are."""

    is_flat: bool = False
    """Whether no item of it can become large."""

    is_opaque: bool = False
    """Whether it holds something that can change, and cannot record that."""

    has_records: bool = False
    """Whether it holds records whose fields can be set."""

    def check(self, part: Value, version: int) -> Value:
        """Return a copy of this value, or part of it, as a snapshot would restore it.

        Raises `MisuseError` if no snapshot can hold it, or if code of this version lacks it.
        """
        if version < self.since and part != self.first():
            raise TooEarlyError(
                f"{self.name} belongs to version {self.since}, and nodes with old code lack it: "
                "leave it as it is until the log has activated that version"
            )
        try:
            return self.codec.decode(self.codec.encode(part, version))
        except (AttributeError, TypeError, OverflowError, *UNREADABLE) as error:
            raise MisuseError(f"{self.name} cannot hold {shown(part)}: {error}") from error

    def check_length(self, value: Value) -> None:
        """Raise `MisuseError` for too many or too few items."""
        least, most = self.lengths or (0, NEVER)
        if not least <= len(value) <= most:
            raise MisuseError(f"{self.name} has {len(value)} items, not {least} to {most}")

    def check_whole(self, value: Value, version: int) -> Value:
        """See `check`. This is not a part, so it must also have a valid length."""
        if self.fits is not None and self.fits(value):
            return value
        copy = self.check(value, version)
        if self.lengths is not None:
            self.check_length(copy)
        return copy

    def taken(self, value: Value, journal: Journal) -> Value:
        """Return a checked copy of this value that records its changes. Raises `MisuseError`."""
        return self.hold(self.check_whole(value, journal.version), journal)

    def hold(self, value: Value, journal: Journal) -> Value:
        """Return this value, with dicts and lists that record their changes."""
        if self.kind is None:
            return value if self.replace is None else self.replace(value, journal)
        inside = self.inside
        if inside is not None and (inside.kind or inside.replace):
            if self.kind is list:
                value = [inside.hold(each, journal) for each in value]
            else:
                value = {key: inside.hold(each, journal) for key, each in value.items()}
        return (StateList if self.kind is list else StateDict)(value, journal, self)

    @property
    def head(self) -> bytes:
        """The first bytes of each encoded part: an array with the name and a value."""
        return b"\x92" + Encoder().encode(self.name)

    def chunks(self, value: Value, version: int, *, stays: bool) -> Iterator[bytes]:
        """Encode a value in parts, as code of this version does.

        If the chunks must stay valid while the value changes, it is copied or encoded at once.
        """
        is_plain = self.kind is not None and self.inside is None
        parts = parts_of(value.copy() if stays and is_plain else value, is_flat=self.is_flat)
        head = self.head
        encoded: Iterable[bytes] = (head + self.codec.encode(part, version) for part in parts)
        if stays and not is_plain:
            encoded = [*encoded]
        return (self._readable(chunk, len(head), version) for chunk in encoded)

    def _readable(self, chunk: bytes, start: int, version: int) -> bytes:
        """Notice wrong types now, before the log below the snapshot is gone.

        For example, an integer in the place of a float is read back as a float.
        """
        if self.codec.encode(self.codec.decode(chunk[start:]), version) != chunk[start:]:
            raise MisuseError(
                f"{self.name} holds other types than its annotation says, or an object whose "
                "`__post_init__` changes its fields each time it is restored"
            )
        return chunk


class Journal:
    """The changes of the command that is running."""

    __slots__ = ("is_open", "reduced", "undo", "unsettled", "version")

    def __init__(self) -> None:
        self.is_open = False
        """Whether a command or query is running."""

        self.version = NEWEST
        """The active version, while a command runs."""

        self.undo: list[Step] = []
        """How to undo each change, the last one first."""

        self.reduced = set[int]()
        """The IDs of the dicts from which keys were removed."""

        self.unsettled: list[Step] = []
        """How to check and copy each new value that can still change."""

    def note(self, shape: Shape, undo: Callable[..., object], holder: Value, *rest: object) -> None:
        """Record how to undo a change, if a command is running. Call this before the change.

        Otherwise a `RecursionError` here would leave a change that cannot be undone.
        """
        if self.is_open:
            self.undo.append((undo, holder, *rest))
        if shape.lengths is not None:
            self.unsettled.append((shape.check_length, holder))

    def close(self) -> None:
        """Note that the command has ended."""
        self.is_open, self.version = False, NEWEST
        self.undo.clear()
        if self.reduced:
            self.reduced.clear()


Hold: TypeAlias = "Callable[[Value, Journal], Value]"
"""Returns a value, with dicts and lists that record their changes."""

_newest: ContextVar[Journal | None] = ContextVar("the journal of the last command", default=None)


class Changes:
    """The changes of a machine's state by commands.

    `state` is `vars(machine)`. This object is stored in it, under a name that no program can use.
    """

    KEY: Final = "(changes)"

    __slots__ = ("_copied", "_has_records", "_names", "_settled", "_shapes", "journal")

    def __init__(self, attributes: Mapping[str, Shape]) -> None:
        """Track the changes of these attributes."""
        self.journal = Journal()
        self._shapes = attributes
        self._names = {*attributes, "active_version", self.KEY}
        self._copied = [name for name, each in attributes.items() if each.is_opaque]
        """Attributes that cannot record their changes. Each command gets a copy."""

        self._has_records = any(each.has_records for each in attributes.values())
        self._settled: State = {}
        """The state after the last command."""

    def run(self, state: State, run: Callable[..., R], /, *args: Value, **kwargs: Value) -> R:
        """Run a command, and undo its changes if it fails. Commands may call each other."""
        journal = self.journal
        if journal.is_open:
            return run(*args, **kwargs)
        self._begin(state)
        journal.version = state["active_version"]
        try:
            try:
                answer = run(*args, **kwargs)
            except CommandError:  # a normal answer: earlier changes stay
                self.settle(state)
                raise
            self.settle(state)
            return answer
        except CommandError:
            raise
        except BaseException:
            self._undo_all(state)
            raise
        finally:
            journal.close()

    def look(self, state: State, run: Callable[..., R], /, *args: Value) -> R:
        """Run a query, and undo its changes, because the other nodes do not run it."""
        self._begin(state)
        try:
            return run(*args)
        finally:
            self._undo_all(state)
            self.journal.close()

    def _begin(self, state: State) -> None:
        journal = self.journal
        if journal.unsettled or state != self._settled:
            try:
                self.settle(state)  # a program made these changes outside of commands, as tests do
            except MisuseError as error:  # other nodes may not have them
                text = f"the state was changed outside of a command: {error}"
                raise MachineError(text) from error
        for name in self._copied:
            state[name] = self._shapes[name].check(state[name], NEWEST)
        journal.is_open = True
        if self._has_records and _newest.get() is not journal:
            _newest.set(journal)

    def settle(self, state: State) -> None:
        """Make sure that a snapshot can hold the state. Raises `MisuseError` if it cannot."""
        if self.journal.unsettled:
            self._settle_new(state)
        settled = self._settled
        # Equal values may be stored differently: 1 and 1.0, or dicts in another order.
        if state != settled or not all(map(is_, state.values(), settled.values())):
            self._take_on(state)
            self.accept(state)

    def _settle_new(self, state: State) -> None:
        """Check new values, and replace each by a copy that nobody else holds."""
        journal = self.journal
        unsettled, journal.unsettled = journal.unsettled, []
        for settle, *arguments in unsettled:
            try:
                settle(*arguments)
            except MisuseError as error:
                try:
                    for name, shape in self._shapes.items():
                        shape.check_whole(state[name], journal.version)
                except MisuseError:
                    raise error from None
                # A snapshot can hold the whole state, so the value is no longer part of it.

    def _take_on(self, state: State) -> None:
        """Check newly assigned attributes."""
        if state.keys() != self._names:
            wrong = ", ".join(sorted(state.keys() ^ self._names))
            raise MisuseError(
                f"{wrong} is not annotated in the class, or was deleted. Snapshots hold what is "
                "annotated, and nothing else: write it there with its type, as in "
                "`names: dict[str, int]`"
            )
        settled, journal = self._settled, self.journal
        for name, shape in self._shapes.items():
            value = state[name]
            if value is not settled.get(name, _MISSING):
                state[name] = shape.taken(value, journal)

    def accept(self, state: State) -> None:
        """Accept the state without checks, because it comes from a snapshot."""
        self._settled = state.copy()

    def _undo_all(self, state: State) -> None:
        journal = self.journal
        journal.unsettled.clear()
        try:
            while journal.undo:
                undo, *arguments = journal.undo.pop()
                undo(*arguments)
            state.update(self._settled)
            for name in state.keys() - self._settled.keys():
                del state[name]
        except BaseException as error:
            raise MachineError(f"a command cannot be undone: {error!r}") from error


class Fields:
    """The fields of a class whose objects can change."""

    def __init__(self, record: type, shapes: Mapping[str, Shape], whole: Shape | None) -> None:
        """Make its objects report to the running command which fields it sets.

        They have no room to note whose state they belong to. `whole` is the shape of the object, if
        its class checks more than each field, in `__post_init__`.
        """
        self._record, self._shapes, self._whole = record, shapes, whole
        plain = record.__setattr__, record.__delattr__
        own: tuple[Callable[..., None], Callable[..., None]] = getattr(plain[0], "own", plain)
        self._set, self._delete = put, delete = own  # those of a base class may report already
        fits = {} if whole else {name: each.fits for name, each in shapes.items() if each.fits}
        newest = _newest.get

        def report(it: object, name: str, value: object = _MISSING) -> None:
            journal = newest()
            if journal is not None and journal.is_open:
                old = getattr(it, name, _MISSING)
                undo = (delete, it, name) if old is _MISSING else (put, it, name, old)
                journal.undo.append(undo)
                if old is not value:  # `+=` puts a list where it was, and it may be long
                    fit = fits.get(name)
                    if fit is None or not fit(value):
                        journal.unsettled.append((self._settle, it, name, journal))
            if value is _MISSING:
                delete(it, name)
            else:
                put(it, name, value)

        report.own = own  # type: ignore[attr-defined]  # for subclasses
        patched: Value = record
        patched.__setattr__ = patched.__delattr__ = report

    def _settle(self, it: object, name: str, journal: Journal) -> None:
        """Replace the value of a field by a copy that nobody else holds."""
        if type(it) is not self._record:
            return  # the state holds none of a subclass
        if name not in self._shapes:
            if hasattr(it, name):  # no snapshot would hold it
                self._delete(it, name)
        elif not hasattr(it, name):
            raise MisuseError(f"{self._shapes[name].name} was deleted: set it to a value instead")
        elif self._whole is None:
            self._set(it, name, self._shapes[name].taken(getattr(it, name), journal))
        else:
            copy = self._whole.check(it, journal.version)
            for each, shape in self._shapes.items():
                journal.undo.append((self._set, it, each, getattr(it, each)))
                self._set(it, each, shape.hold(getattr(copy, each), journal))


class StateDict(dict[K, V]):
    """A dict that is part of a machine's state."""

    __slots__ = ("_journal", "_keys", "_shape")

    def __init__(self, items: dict[K, V], journal: Journal, shape: Shape) -> None:
        """Begin with these items, which are already checked."""
        super().__init__(items)
        self._journal = journal
        self._shape = shape
        self._keys: list[K] | None = None
        """All keys in their order, also removed ones, since a command first removed one. Only the
        last place of a key counts."""

    def __reduce__(self) -> tuple[object, ...]:
        return dict, (dict(self),)  # a copy is a plain dict

    def _settle(self, key: K, value: V) -> None:
        """Replace this value by a copy that nobody else holds, so that we notice each change."""
        inside = self._shape.inside
        if inside is not None and self.get(key) is value:
            ((own, copy),) = self._shape.check({key: value}, self._journal.version).items()
            if repr(own) != repr(key):  # 1 instead of 1.0: a dict would keep the old key
                super().__delitem__(key)
                if self._keys is not None:
                    self._keys.append(own)
            super().__setitem__(own, inside.hold(copy, self._journal))

    def _put(self, new: dict[K, V]) -> None:
        journal, shape = self._journal, self._shape
        if shape.inside is None:
            new = shape.check(new, journal.version)
        else:  # `+=` puts a list where it was, and it may be long
            journal.unsettled += [
                (self._settle, key, value)
                for key, value in new.items()
                if self.get(key) is not value
            ]
        for key in new:
            if key in self:
                journal.note(shape, _DICT.__setitem__, self, key, self[key])
            else:
                journal.note(shape, _DICT.__delitem__, self, key)
                if self._keys is not None:
                    self._keys.append(key)
        super().update(new)

    def _keep_order(self) -> None:
        """Before keys are removed: note how to put them back in their places."""
        journal, keys = self._journal, self._keys
        if journal.is_open and id(self) not in journal.reduced:
            if keys is None or len(keys) > 2 * len(self) + 99:
                keys = self._keys = list(self)
            journal.note(self._shape, StateDict[K, V]._restore_order, self, keys, len(keys))
            journal.reduced.add(id(self))

    def _restore_order(self, keys: list[K], count: int) -> None:
        del keys[count:]
        self._keys = keys
        last = [*dict.fromkeys(reversed(keys))]
        items = {key: self[key] for key in reversed(last) if key in self}
        super().clear()
        super().update(items)

    def __setitem__(self, key: K, value: V) -> None:
        self._put({key: value})

    def __delitem__(self, key: K) -> None:
        value = self[key]
        self._keep_order()
        self._journal.note(self._shape, _DICT.__setitem__, self, key, value)
        super().__delitem__(key)

    def __ior__(self, others: Value) -> Value:  # type: ignore[misc]  # `|` gives a plain dict
        self.update(others)
        return self

    def update(self, *others: Value, **named: Value) -> None:
        new: Value = dict(*others, **named)
        self._put(new)

    def setdefault(self, key: K, default: Value = None) -> Value:
        if key not in self:
            self[key] = default
        return self[key]

    def pop(self, key: K, *default: Value) -> Value:
        if key not in self:
            return super().pop(key, *default)
        value = self[key]
        del self[key]
        return value

    def popitem(self) -> tuple[K, V]:
        if not self:
            return super().popitem()
        key = next(reversed(self))
        return key, self.pop(key)

    def clear(self) -> None:
        self._keep_order()
        self._journal.note(self._shape, _DICT.update, self, self.copy())
        super().clear()


class StateList(list[V]):
    """A list that is part of a machine's state."""

    __slots__ = ("_journal", "_shape")

    def __init__(self, items: list[V], journal: Journal, shape: Shape) -> None:
        """Begin with these items, which are already checked."""
        super().__init__(items)
        self._journal = journal
        self._shape = shape

    def __reduce__(self) -> tuple[object, ...]:
        return list, (list(self),)  # a copy is a plain list

    def _settle(self, value: V) -> None:
        """Replace this value by a copy that nobody else holds, so that we notice each change."""
        inside = self._shape.inside
        for place in reversed(range(len(self))):
            if inside is not None and self[place] is value:
                (copy,) = self._shape.check([value], self._journal.version)
                super().__setitem__(place, inside.hold(copy, self._journal))
                break

    def _checked(self, items: Iterable[V]) -> list[V]:
        new = list(items)
        if self._shape.inside is None:
            copy: list[V] = self._shape.check(new, self._journal.version)
            return copy
        self._journal.unsettled += [(self._settle, each) for each in new]
        return new

    def _note(self, undo: Callable[..., object], *arguments: object) -> None:
        self._journal.note(self._shape, undo, self, *arguments)

    def _note_all(self) -> None:
        self._note(_LIST.__setitem__, slice(None), self.copy())

    def __setitem__(self, place: Place, value: Value) -> None:
        if isinstance(place, slice):
            value = self._checked(value)
            self._note_all()
        else:
            (value,) = self._checked([value])
            self._note(_LIST.__setitem__, place, self[place])
        super().__setitem__(place, value)

    def __delitem__(self, place: Place) -> None:
        if isinstance(place, slice):
            self._note_all()
        else:
            index = range(len(self))[place]
            self._note(_LIST.insert, index, self[index])
        super().__delitem__(place)

    def __iadd__(self, values: Value) -> Value:  # type: ignore[misc]  # `+` gives a plain list
        self.extend(values)
        return self

    def __imul__(self, times: SupportsIndex) -> Value:
        self[:] = list(self) * times
        return self

    def append(self, value: V) -> None:
        self.extend((value,))

    def extend(self, values: Iterable[V]) -> None:
        new = self._checked(values)
        self._note(_LIST.__delitem__, slice(len(self), None))
        super().extend(new)

    def insert(self, place: SupportsIndex, value: V) -> None:
        (value,) = self._checked([value])
        index = slice(place, None).indices(len(self))[0]
        self._note(_LIST.__delitem__, index)
        super().insert(index, value)

    def pop(self, place: SupportsIndex = -1) -> V:
        value = self[place]
        del self[place]
        return value

    def remove(self, value: V) -> None:
        del self[self.index(value)]

    def clear(self) -> None:
        del self[:]

    def reverse(self) -> None:
        self._note_all()
        super().reverse()

    def sort(self, **options: Value) -> None:
        self._note_all()
        super().sort(**options)
