"""The undo log that makes the commands of a typed machine atomic.

Dicts and lists in the state log how to undo each change. Composites (structs and dataclasses)
cannot, so their fields are saved when a command first accesses them. When the command finishes, it
is *settled*: each new value is replaced by a copy, as a snapshot would restore it. The state is
therefore the same before and after a restart. A value that cannot be encoded fails one command,
instead of failing the next snapshot on every node.

The library's own most frequent commands need neither undo nor checks: see `validates_first`.
"""

from collections.abc import Callable, Iterable, Mapping
from math import inf
from operator import is_
from traceback import clear_frames
from typing import Final

from paxos._history.running_rules import runs_commands
from paxos.errors import MisuseError
from paxos.state_machine._classic.journal import (
    MISSING,
    Journal,
    SavedComposite,
    State,
    Step,
    cannot_undo,
)
from paxos.state_machine._classic.shapes import ClassicShape
from paxos.state_machine._declarations.bookkeeping import Bookkeeping
from paxos.state_machine._errors import CommandError, MachineError, Reach, reach_of
from paxos.state_machine._types.versions import NEWEST

SMALL_DICT: Final = 1000
"""Undo restores the order of a dict with at most this many keys immediately."""


class Tracker(Bookkeeping):
    """Runs the commands and queries of one machine as transactions.

    `state` is `vars(machine)`. A class that runs once tracks no attribute, unless it replays calls.
    """

    __slots__ = (
        "_failed",
        "_is_settled_stale",
        "_names",
        "_settled",
        "_shapes",
        "_unlogged_attributes",
        "always_undoes",
        "is_tracking",
        "journal",
        "others",
    )

    def __init__(self, attributes: Iterable[str], *, always_undoes: bool = False) -> None:
        """`attributes` are the names of those that are state."""
        super().__init__()
        self.is_tracking = False
        self.always_undoes = always_undoes
        """Whether even a method that validates first must run with undo."""

        self.journal = Journal()
        self.others = frozenset[str]()
        """The attributes that are not state, and that no command may assign."""

        self._shapes: Mapping[str, ClassicShape] = {}
        self._names = {*attributes, "active_version", self.KEY}
        """The only keys that `state` may have."""

        self._unlogged_attributes: list[ClassicShape] = []
        """The attributes to save before each command, because their changes are not logged."""

        self._settled: State = {}
        """The state after the last command."""

        self._is_settled_stale = False
        """Whether commands have run without undo, and so without updating `_settled`."""

        self._failed: list[SavedComposite] = []
        """What the last command accessed, if it failed. Its generators may still run."""

    def track(self, attributes: Mapping[str, ClassicShape]) -> None:
        """Track the changes of these attributes, whose values must come from their shapes."""
        self.is_tracking = True
        self._shapes = attributes
        self._unlogged_attributes = [
            shape for shape in attributes.values() if shape.is_read_with_parent
        ]

    def adopt_attributes(self, state: State) -> None:
        """Replace the value of each attribute by a tracked copy. Raises `MisuseError`."""
        for name, shape in self._shapes.items():
            if name in state:
                state[name] = shape.adopt(state[name], self.journal)
                self._settled[name] = state[name]

    @property
    def attributes(self) -> Mapping[str, ClassicShape]:
        """The shape of each attribute."""
        return self._shapes

    @property
    def settled(self) -> State:
        """The attributes as they were before the running command."""
        return self._settled

    def has_changed_storage(self) -> bool:
        """Whether the running command has changed the machine's storage, if it has one."""
        return False

    @property
    def has_revised_rules(self) -> bool:
        return self.journal.has_revised_rules

    @runs_commands
    def run[R](self, state: State, run: Callable[..., R], args: tuple[object, ...] = ()) -> R:
        """Run a command, and undo its changes if it fails. Commands may call each other.

        `run(*args)` is the command. Afterward, its changes are *settled*: each new value is checked
        and copied. A `CommandError` does not count as a failure.
        """
        journal = self.journal
        if journal.is_open:  # a nested call is part of the outer transaction
            return run(*args)
        self._failed = []
        self._begin(state)
        is_settled = False
        try:
            journal.version = state["active_version"]
            try:
                answer = run(*args)
            except CommandError:
                self.settle(state)
                is_settled = True
                raise
            self.settle(state)
            return answer
        except BaseException:
            if not is_settled:  # also after a `CommandError` from `__post_init__`
                self._failed = journal.composites
                self._undo_all(state, max_reordered=SMALL_DICT)
            raise
        finally:
            journal.close()

    def run_without_undo[R](
        self, state: State, run: Callable[..., R], args: tuple[object, ...]
    ) -> R:
        """Run a command marked `@validates_first`, without logging or checking its changes."""
        journal = self.journal
        if journal.is_open:  # the outer command may still fail
            return run(*args)
        journal.is_bypassed = True
        self._is_settled_stale = True
        self._failed.clear()
        try:
            return run(*args)
        except BaseException as error:
            # Memory or stack can run out halfway, and a retry would repeat the earlier changes.
            if reach_of(error) in {Reach.DEEP, Reach.SHORT}:
                raise cannot_undo(error) from error
            raise
        finally:
            journal.is_bypassed = False
            if journal.unsettled:
                self._track_new_values(state)

    def _track_new_values(self, state: State) -> None:
        """Replace the new dicts, lists and composites with copies whose changes can be undone."""
        try:
            self._settle_values(state)
        except BaseException as error:
            raise cannot_undo(error) from error
        self.journal.close()

    def run_and_undo[R](
        self, state: State, run: Callable[..., R], args: tuple[object, ...] = ()
    ) -> R:
        """Run a query, and undo its changes, because the other nodes do not run it."""
        if self.journal.is_open:
            return run(*args)
        self._begin(state)
        try:
            return run(*args)
        except BaseException as error:
            clear_frames(error.__traceback__)  # closes its generators while undo still applies
            raise
        finally:
            try:
                self._undo_all(state, inf)  # even the raw order of dicts must match other replicas
            finally:  # or all later calls would count as nested, and run without undo
                self.journal.close()

    def isolated[**P, R](self, function: Callable[P, R]) -> Callable[P, R]:
        """Wrap a direct read, if it could leave settings of a storage behind."""
        return function

    def clean_up(self, state: State, run: Callable[[], object]) -> None:
        """Like `run_and_undo`, for code that may reference the last failed command's composites."""
        self.journal.composites += self._failed
        self.run_and_undo(state, run)

    def _begin(self, state: State) -> None:
        """Open the journal, and save the attributes whose changes would not be logged."""
        journal = self.journal
        if self._is_settled_stale:
            self.accept(state)
        if journal.unsettled or state != self._settled:
            # The state was changed outside of a command, as in tests. Check those changes first.
            try:
                self.settle(state)
            except MisuseError as error:  # fatal, because other nodes may not have the changes
                text = f"the state was changed outside of a command: {error}"
                raise MachineError(text) from error
            journal.close()
        journal.is_open = True
        try:
            for shape in self._unlogged_attributes:
                if shape.is_opaque:  # it cannot be tracked, so the command gets a copy
                    checked_copy = shape.check(state[shape.name], journal)
                    state[shape.name] = checked_copy
                else:
                    shape.visit(state[shape.name], journal, parent=state, place=shape.name)
        except BaseException:
            self._undo_all(state, max_reordered=inf)
            journal.close()
            raise

    def settle(self, state: State) -> None:
        """Check that the state can be stored in a snapshot. Raises `MisuseError` if not."""
        journal = self.journal
        if journal.reset_inactive is not None:
            journal.reset_inactive(state, journal)
        if journal.unsettled or journal.composites:
            self._settle_values(state)
        if journal.heaps is not None:
            journal.heaps.check()
        # Equal values may be stored differently: 1 and 1.0, or dicts in another order.
        settled = self._settled
        if state != settled or not all(map(is_, state.values(), settled.values())):
            self._settle_attributes(state)
            self.accept(state)
        if journal.heaps is not None:
            journal.heaps.normalize()
            journal.unsettled.clear()  # it changes no length

    def _settle_values(self, state: State) -> None:
        """Check and copy the command's new values, and then the composites that it accessed.

        Each check can add more of both to the journal, so this loops until none is left.
        """
        journal = self.journal
        composite_checks: list[Step] = []
        composites_queued = 0
        while True:
            for shape, composite, before, _ in journal.composites[composites_queued:]:
                composite_checks.append((shape.settle, composite, before, journal))
            composites_queued = len(journal.composites)
            if journal.unsettled:
                batch = journal.unsettled
                journal.unsettled = []
            elif composite_checks:
                batch = [composite_checks.pop()]  # inner ones first: outer ones may need them
            else:
                return
            for check, value, *arguments in batch:
                try:
                    check(value, *arguments)
                except Exception:
                    # An invalid value does not matter if the command has removed it again. Record
                    # where the attributes were, so that `was_removed` notices a replaced one.
                    for name, attribute in self._settled.items():
                        journal.seen[id(attribute)] = (attribute, state, name)
                    if not journal.was_removed(value):  # if it has moved, its copy is checked
                        raise

    def _settle_attributes(self, state: State) -> None:
        if state.keys() != self._names:
            wrong = ", ".join(sorted(state.keys() ^ self._names))
            raise MisuseError(
                f"{wrong} is not annotated in the class, or was deleted. Snapshots hold only "
                "annotated attributes: declare it with its type, as in "
                "`names: dict[str, int]`"
            )
        settled = self._settled
        journal = self.journal
        for name in self.others if journal.is_open else ():
            if state[name] is not settled[name]:
                raise MisuseError(
                    f"{name} is not state, so a command cannot assign it: annotate it"
                )
        for name, shape in self._shapes.items():
            if state[name] is not settled.get(name, MISSING):
                state[name] = shape.adopt(state[name], journal)

    def allow(self, names: set[str], *, may_assign: bool) -> None:
        """Let the instance have these attributes, which are not state."""
        self._names |= names
        if not may_assign:
            self.others |= names

    def stop_tracking(self) -> None:
        """Forget all values. The next command that runs here checks and copies them again."""
        self.journal.unsettled.clear()
        self.journal.close()
        self.accept({})

    def accept(self, state: State) -> None:
        """Accept the state without checks, as when it comes from a snapshot."""
        self._settled = state.copy()
        self._is_settled_stale = False

    def _undo_all(self, state: State, max_reordered: float) -> None:
        """Undo the running command. Restore the order of dicts with up to `max_reordered` keys."""
        journal = self.journal
        journal.unsettled.clear()
        try:
            misfit = journal.undo_after(0, 0, max_reordered)
            state.update(self._settled)  # the attributes as they were before the command
            if len(state) > len(self._settled):  # the command has added attributes
                for added in state.keys() - self._settled.keys():
                    del state[added]
            if journal.heaps is not None:
                journal.heaps.repair()
        except BaseException as error:
            raise cannot_undo(error) from error
        # A command leaves the same changes on all nodes, but a query only on this one.
        if misfit is not None and journal.version == NEWEST:
            raise cannot_undo(misfit) from misfit


def tracker_of(machine: object) -> Tracker:
    """Return the object that tracks and undoes the changes to a typed machine's attributes."""
    tracker: Tracker = machine.__dict__[Tracker.KEY]
    return tracker
