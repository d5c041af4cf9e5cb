"""What one command or query of a classic machine has read and changed, and how to undo that."""

from collections import deque
from collections.abc import Callable, Sequence, Sized
from math import inf
from typing import Any, Final, Protocol, TypeAlias

from paxos._history.running_rules import is_in_replica
from paxos.state_machine._classic.item_index import ItemIndex
from paxos.state_machine._classic.untracking import stay_tracked
from paxos.state_machine._errors import MachineError, TooEarlyError
from paxos.state_machine._incidents import Incidents
from paxos.state_machine._types.versions import NEWEST, VersionedCodec

State: TypeAlias = dict[str, Any]
"""The attributes of a machine: its `vars`."""

Step: TypeAlias = tuple[Callable[..., object], *tuple[Any, ...]]
"""A deferred call: a function, the object that it changes or checks, and more arguments."""

SavedComposite: TypeAlias = tuple[Any, Any, Sequence[Any], State | None]
"""A `TrackedStruct`, its composite, and the fields and `__dict__` from before the command."""

View: TypeAlias = dict[int, tuple[Any, Any]]
"""A snapshot's view of the state. It maps the ID of each object that commands have accessed since
the snapshot started to its original contents. All other objects are unchanged.
"""

MISSING: Final = object()


class Disordered(Sized, Protocol):
    """A dict whose keys may be out of order."""

    def restore_order(self) -> None:
        """Move the keys that undo has reinserted back to their positions."""


class Heaps(Protocol):
    """Follows what `heapq` does in one command: see `HeapGuard`."""

    def save(self, value: Any) -> None:
        """Save a list before the command gets it."""

    def make_undoable(self) -> None:
        """From now on, log enough to undo what `heapq` does."""

    def check(self) -> None:
        """Raise an error if a list has become invalid."""

    def normalize(self) -> None:
        """Give the items the types that a snapshot would restore."""

    def repair(self) -> None:
        """After an undo, restore the lists if one of them was invalid."""


class Journal:
    """What the running command has read and changed."""

    def __init__(self) -> None:
        self.is_open = False
        """Whether a command or query is running with undo."""

        self.version = NEWEST
        """The active version, while a command runs."""

        self.is_bypassed = False
        """Whether a command is running whose changes are neither logged nor checked."""

        self.is_read_only = False
        """Whether a query is running that changes no composite, so that none has to be saved."""

        self.undo: list[Step] = []
        """How to undo each change of a dict or list, oldest first."""

        self.unsettled: list[Step] = []
        """How to check and copy each new value that can still change."""

        self.composites: list[SavedComposite] = []
        """The composites that the command has accessed, outermost first."""

        self.seen: dict[int, tuple[Any, Any, Any]] = {}
        """The mutable values that the command has accessed, by ID, each with its parent and its
        key, index or field name. A value that the command added has no parent, and is never saved
        or restored.
        """

        self.savers: tuple[Callable[[object], None], ...] = ()
        """For each running atomic call, how to save a value that `undo_after` would miss."""

        self.indexes: dict[int, ItemIndex] = {}
        """The indexes of the lists that were searched since their last change, by ID."""

        self.reduced = set[int]()
        """The IDs of the dicts from which the command has removed keys."""

        self.disordered: dict[int, Disordered] = {}
        """Dicts in which undo has reinserted a key at the end instead of at its position, by ID."""

        self.views: tuple[View, ...] = ()
        """The snapshots that are being encoded."""

        self.untrack: Callable[[object], None] = stay_tracked
        """Called with each container of the state, and with its copies: see `untracking`."""

        self.heaps: Heaps | None = None
        """Checks the changes that the running command makes with `heapq`, which are not logged."""

        self.checks_heaps = True
        """False for entries that may push invalid values: see `paxos._history.heap_checks`."""

        self.has_revised_rules = True
        """False until the log has activated them: see `paxos._history.rules`."""

        self.was_made_in_replica = is_in_replica()
        self.has_version_8 = not self.was_made_in_replica
        """Likewise for version 8. It stays false if a user's wrapper hides the machine."""

        self.has_restored_heap = False
        """Whether that check has changed the effect of a command. `is_ambiguous` resets it."""

        self.incidents: Incidents | None = None
        """Those of the machine's replica. A plain instance has none."""

        self.drops_early_uses = False
        """Whether to drop what a command uses before its activation, and not to raise."""

        self.reset_inactive: Callable[[State, Journal], None] | None = None
        """`InactiveParts.reset`, while the state has such parts."""

    @property
    def may_drop(self) -> bool:
        """Whether a command is running that must not raise `TooEarlyError`."""
        if self.incidents is None or self.version == NEWEST:
            return False
        return self.drops_early_uses or self.heaps is not None  # a rerun would push twice

    def drop(self, name: str, since: int) -> None:
        """Report that a command's use of this name is dropped, because it needs this version."""
        if self.incidents is not None:
            self.incidents.record_drop(name, since)

    def without_inactive(self, codec: VersionedCodec[Any], value: object) -> bytes:
        """Encode a value whose encoding has raised `TooEarlyError`, and report what it loses."""
        self.restore_order(inf)
        data, lost = codec.encode_lossily(value, self.version)
        for name, since in lost.items():
            self.drop(name, since)
        return data

    def encode(self, codec: VersionedCodec[Any], value: object, version: int) -> bytes:
        """Encode a value that may contain dicts of the state, with their keys in order."""
        try:
            data = codec.encode(value, version)
        except TooEarlyError:
            if not self.may_drop:
                raise
            return self.without_inactive(codec, value)
        # msgspec bypasses a dict's methods. A dict in the output has at most one key per byte.
        if self.disordered and self.restore_order(len(data)):
            return codec.encode(value, version)
        return data

    def restore_order(self, max_keys: float) -> bool:
        """Restore key order in dicts up to this size. Return whether any dict needed it."""
        found = [items for items in self.disordered.values() if len(items) <= max_keys]
        for items in found:
            items.restore_order()
        return bool(found)

    def save(self, view: View, value: object, contents: object) -> None:
        """Keep the original contents of a value for a snapshot, unless it has them."""
        self.untrack(view.setdefault(id(value), (value, contents)))

    def index_of(self, items: list[Any]) -> ItemIndex:
        """Return the index of a list of the state."""
        if id(items) not in self.indexes:
            self.indexes[id(items)] = ItemIndex(items)
        return self.indexes[id(items)]

    def was_removed(self, value: object) -> bool:
        """Whether the command has detached this value, or its container, from its parent."""
        _, parent, place = self.seen.get(id(value), (None, None, None))
        if parent is None:
            return False
        kind = parent.__class__
        if issubclass(kind, dict):
            is_there = dict[Any, Any].get(parent, place) is value
        elif issubclass(kind, deque):
            is_there = any(item is value for item in deque[Any].__iter__(parent))
        elif issubclass(kind, list):
            is_there = self.index_of(parent).nearest(value, place) is not None
        else:
            is_there = issubclass(kind, tuple) or getattr(parent, place, None) is value
        return not is_there or self.was_removed(parent)

    def undo_after(self, steps: int, composites: int, max_reordered: float) -> Exception | None:
        """Undo all but this many steps and composites. Reorder dicts of up to `max_reordered` keys.

        Returns the error of a step that did not fit, because a container's methods were bypassed.
        """
        misfit = None
        try:
            for undo, *arguments in reversed(self.undo[steps:]):
                try:
                    undo(*arguments)
                except (KeyError, ValueError) as error:
                    misfit = error
            for shape, composite, before, attributes in reversed(self.composites[composites:]):
                shape.restore(composite, before, attributes)
            if self.reduced:  # undo has put removed keys back, but at the end of their dicts
                self.restore_order(max_reordered)
        except BaseException as error:
            raise cannot_undo(error) from error
        return misfit

    def close(self) -> None:
        """Reset the journal after a command."""
        self.is_open = False
        self.version = NEWEST
        self.undo = []
        self.composites = []
        self.seen = {}
        self.savers = ()
        self.indexes = {}
        self.reduced.clear()
        self.heaps = None


def cannot_undo(error: BaseException) -> MachineError:
    """Return the error that stops this node, whose state has half a change."""
    if isinstance(error, MachineError):
        return MachineError(str(error))
    return MachineError(f"a command cannot be undone: {error!r}")
