"""Shapes: how the values of each type in a machine's state are checked, tracked and copied."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import copy as shallow_copy
from typing import Any, Final

from msgspec import Struct
from msgspec.msgpack import encode
from msgspec.structs import astuple

from paxos.codec._decision import UNREADABLE
from paxos.errors import MisuseError
from paxos.state_machine._classic.journal import Journal, State, View
from paxos.state_machine._errors import TooEarlyError, shown
from paxos.state_machine._types.versions import VersionedCodec

_INVALID_VALUE_ERRORS: Final = (AttributeError, TypeError, OverflowError, *UNREADABLE)


class ClassicShape(Struct, frozen=True, kw_only=True):
    """The type of an attribute, a field or an item. This base class treats it as one value."""

    name: str
    """The name of the attribute or field."""

    codec: VersionedCodec[Any]
    """The codec for the value, or a part of it."""

    since: int = 1
    """The state machine version that added the attribute or field."""

    first: Callable[[], Any] = lambda: None
    """Returns a new copy of the initial value."""

    fits: Callable[[Any], bool] | None = None
    """A fast test for values that `check` would return unchanged."""

    is_opaque: bool = False
    """Whether the value is mutable but untrackable. A command that reads it gets a copy."""

    @property
    def is_mutable(self) -> bool:
        """Whether any part of a value of this shape is mutable."""
        return self.is_opaque or type(self) is not ClassicShape

    @property
    def is_read_with_parent(self) -> bool:
        """Whether a command can mutate the value without calling a dict or list method."""
        return self.is_mutable

    @property
    def has_minimum(self) -> bool:
        """Whether this is a dict or list that must not be empty."""
        return False

    @property
    def is_tracked(self) -> bool:
        """Whether values of this shape are validated when a command finishes."""
        return self.is_mutable

    @property
    def head(self) -> bytes:
        """The first bytes of each encoded part: an array with the name and a value."""
        return b"\x92" + encode(self.name)

    def of(self, value: object) -> ClassicShape:
        """Return the shape of this particular value."""
        return self

    def check(self, part: Any, journal: Journal) -> Any:
        """Return a copy of this value, or part of it, as a snapshot would restore it.

        Raises `MisuseError` if the value cannot be encoded, or needs a version that is not active.
        """
        # Until the version that added it is active, the value must keep its initial value, `first`.
        if journal.version < self.since and not journal.may_drop and part != self.first():
            raise TooEarlyError(
                f"{self.name} belongs to version {self.since}, which older nodes do not support: "
                "leave it unchanged until the log has activated that version"
            )
        try:
            if journal.disordered:  # an undo has left keys out of order: reorder them if needed
                journal.encode(self.codec, part, journal.version)
            return self.codec.copy(part, journal.version)
        except TooEarlyError:
            if not journal.may_drop:
                raise
            return self.codec.decode(journal.without_inactive(self.codec, part))
        except _INVALID_VALUE_ERRORS as error:
            raise MisuseError(f"{self.name} cannot hold {shown(part)}: {error}") from error

    def adopt(self, value: Any, journal: Journal) -> Any:
        """Validate a value, and return a tracked copy of it. Raises `MisuseError`."""
        if self.fits is not None and self.fits(value):
            return value
        return self.hold(self.check(value, journal), journal)

    def hold(self, value: Any, journal: Journal) -> Any:
        """Return a tracked copy of a decoded value.

        The copy is needed because the value may contain shared objects, such as field defaults.
        """
        return value

    def visit(self, value: Any, journal: Journal, parent: object, place: object) -> None:
        """Save what is needed for undo and for snapshots before a command gets this value.

        `parent` contains the value, and `place` is the value's key, index or field name in it.
        """

    def copy(self, value: Any, view: View) -> Any:
        """Return the value as it was at the start of a snapshot. No command changes the result."""
        return value


class TrackedUnion(ClassicShape, frozen=True, kw_only=True):
    """A union with mutable members."""

    members: Mapping[type, ClassicShape]
    """The mutable members, by class."""

    other: ClassicShape

    def of(self, value: object) -> ClassicShape:
        kind: type = type(value)
        if isinstance(value, dict):
            kind = dict
        elif isinstance(value, list):
            kind = list
        return self.members.get(kind, self.other)

    def hold(self, value: Any, journal: Journal) -> Any:
        return self.of(value).hold(value, journal)

    def visit(self, value: Any, journal: Journal, parent: object, place: object) -> None:
        self.of(value).visit(value, journal, parent, place)

    def copy(self, value: Any, view: View) -> Any:
        return self.of(value).copy(value, view)


class TrackedTuple(ClassicShape, frozen=True, kw_only=True):
    """A tuple or named tuple with mutable items."""

    make: Callable[[Iterable[Any]], Any]
    items: Iterable[ClassicShape]

    def hold(self, value: Any, journal: Journal) -> Any:
        pairs = zip(value, self.items, strict=False)
        return self.make(shape.hold(item, journal) for item, shape in pairs)

    def visit(self, value: Any, journal: Journal, parent: object, place: object) -> None:
        for item, shape in zip(value, self.items, strict=False):
            shape.visit(item, journal, value, None)
        if journal.is_open:
            journal.seen[id(value)] = value, parent, place

    def copy(self, value: Any, view: View) -> Any:
        pairs = zip(value, self.items, strict=False)
        return self.make(shape.copy(item, view) for item, shape in pairs)


class TrackedStruct(ClassicShape, frozen=True, kw_only=True):
    """A struct or dataclass that is mutable, or has mutable fields. Its class is never modified."""

    fields: Mapping[str, ClassicShape]

    mutable: Mapping[str, ClassicShape]
    """The fields whose values can change in place."""

    tracked: Mapping[str, ClassicShape]
    """The mutable fields that undo must visit. Dicts and lists of plain values track themselves."""

    post_init: Callable[[Any], object] | None
    has_dict: bool
    is_struct: bool

    set: Callable[[Any, str, Any], None]
    """Sets a field as decoding does: without the class's `__setattr__`, even if it is frozen."""

    @property
    def may_be_split(self) -> bool:
        """Whether this is a struct that stays valid if its dicts and lists are emptied."""
        if any(field.has_minimum for field in self.fields.values()):
            return False
        return self.is_struct and self.post_init is None

    def hold(self, value: Any, journal: Journal) -> Any:
        own: Any = value.__copy__() if self.is_struct else shallow_copy(value)
        if self.has_dict:
            own.__dict__.update(value.__dict__)
        for name, shape in self.mutable.items():
            self.set(own, name, shape.hold(getattr(value, name), journal))
        return own

    def visit(self, value: Any, journal: Journal, parent: object, place: object) -> None:
        """Save a composite's fields before a command can change them, for undo and for snapshots.

        `parent` contains the composite, and `place` is the composite's key, index or field name in
        it.
        """
        saved_fields = self._values(value)
        saved_dict = value.__dict__.copy() if self.has_dict else None
        # Undo can skip the dicts and lists that log their own changes, which `tracked` omits. A
        # snapshot in progress (a view) needs the original of every mutable field, as do heaps.
        fields_to_visit = self.tracked
        if journal.views or journal.heaps is not None:
            fields_to_visit = self.mutable
            for view in journal.views:
                if id(value) not in view:
                    journal.untrack(saved_fields)
                    journal.save(view, value, saved_fields)
        if journal.is_open:  # a command or query is running
            # Save the composite before visiting its fields, to keep outer composites first.
            journal.composites.append((self, value, saved_fields, saved_dict))
        if fields_to_visit:  # faster than an empty loop
            for name, shape in fields_to_visit.items():
                shape.visit(getattr(value, name), journal, value, name)
        if journal.is_open:
            has_only_fields = not saved_dict or saved_dict.keys() <= self.fields.keys()
            if not has_only_fields:
                self._recompute(value)  # undo cannot track other attributes, so rebuild them
            journal.seen[id(value)] = value, parent, place

    def settle(self, value: Any, before: Sequence[Any], journal: Journal) -> None:
        """Normalize a composite that a command has accessed, to equal its restored copy."""
        self._adopt_fields(value, before, journal)
        if self.post_init is not None or self.has_dict:
            before = self._values(value)
            self._recompute(value)
            self._adopt_fields(value, before, journal)

    def restore(self, value: Any, before: Sequence[Any], attributes: State | None) -> None:
        """Undo all changes of a composite's attributes."""
        if attributes is not None:
            value.__dict__.clear()
            value.__dict__.update(attributes)
        for name, old in zip(self.fields, before, strict=True):
            self.set(value, name, old)

    def contents(self, value: Any, view: View) -> dict[str, Any]:
        """Return the fields at the start of a snapshot."""
        current = self._values(value)  # first, in case a command runs on another thread
        _, values = view.get(id(value), (value, current))
        return dict(zip(self.fields, values, strict=True))

    def copy(self, value: Any, view: View) -> Any:
        copy: Any = value.__copy__() if self.is_struct else object.__new__(value.__class__)
        for name, field in self.contents(value, view).items():
            if name in self.mutable:
                self.set(copy, name, self.mutable[name].copy(field, view))
            else:
                self.set(copy, name, field)
        return copy

    def _values(self, value: Any) -> Sequence[Any]:
        try:
            if self.is_struct:
                return astuple(value)
            return [getattr(value, name) for name in self.fields]
        except AttributeError as error:
            deleted = next(name for name in self.fields if not hasattr(value, name))
            raise MisuseError(
                f"{self.fields[deleted].name} was deleted: set it to a value instead"
            ) from error

    def _adopt_fields(self, value: Any, before: Sequence[Any], journal: Journal) -> None:
        """Check and copy each field that the command has assigned."""
        for name, new, old in zip(self.fields, self._values(value), before, strict=True):
            if new is not old:
                self.set(value, name, self.fields[name].adopt(new, journal))

    def _recompute(self, value: Any) -> None:
        """Drop the attributes that are not fields, and call `__post_init__`, as decoding does."""
        for name in getattr(value, "__dict__", {}).keys() - self.fields.keys():
            del vars(value)[name]
        try:
            if self.post_init is not None:
                self.post_init(value)
        except _INVALID_VALUE_ERRORS as error:
            name = type(value).__name__
            raise MisuseError(f"{name} cannot hold {shown(value)}: {error}") from error
