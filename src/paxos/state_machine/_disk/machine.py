"""The base class of typed machines whose state is in a `Storage`."""

from abc import abstractmethod
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager
from functools import partial, wraps
from itertools import chain
from typing import Self

from paxos._history.running_rules import is_in_replica
from paxos.errors import MisuseError
from paxos.state_machine._classes.application import StateMachine, TypedStateMachine
from paxos.state_machine._classic.journal import State
from paxos.state_machine._classic.undo import Tracker
from paxos.state_machine._database.storage import Place, Storage
from paxos.state_machine._declarations.effects import effects_of
from paxos.state_machine._disk.receipts import Receipts


class _StorageTracker(Tracker):
    """Extends the transaction of each command and query to the storage."""

    __slots__ = ("new_storage", "receipts")

    new_storage: Callable[[Place | None], Storage]
    receipts: Receipts

    def storage_savepoint(self) -> AbstractContextManager[None]:
        return self.receipts.storage.savepoint()

    def has_changed_storage(self) -> bool:
        return self.receipts.storage.has_changed()

    def run[R](self, state: State, run: Callable[..., R], args: tuple[object, ...] = ()) -> R:
        if self.journal.is_open:
            return run(*args)
        return self.change_storage(state["active_version"], partial(super().run, state, run, args))

    def change_storage[R](self, version: int, command: Callable[[], R]) -> R:
        self.receipts.prepare(version)
        return self.receipts.storage.change(command)

    def read_storage[R](self, version: int, query: Callable[[], R]) -> R:
        self.receipts.prepare_to_read(version)
        return self.receipts.storage.read(query)

    def isolated[**P, R](self, function: Callable[P, R]) -> Callable[P, R]:
        @wraps(function)
        def run(*args: P.args, **kwargs: P.kwargs) -> R:
            with self.receipts.storage.isolated():
                return function(*args, **kwargs)

        return run

    def run_and_undo[R](
        self, state: State, run: Callable[..., R], args: tuple[object, ...] = ()
    ) -> R:
        if self.journal.is_open:
            return run(*args)
        query = partial(super().run_and_undo, state, run, args)
        return self.read_storage(state["active_version"], query)


class LateObjects:
    """Marks a machine with objects whose program has passed only its own class."""


class DiskStateMachine(TypedStateMachine):
    """A typed machine that keeps its state in a `Storage`, instead of in attributes.

    Creating one opens nothing. Unless `set_place` is called, it is an ordinary machine whose
    snapshots contain the whole state.
    """

    def __init_subclass__(cls) -> None:
        """Refuse attributes, which a replay could not rebuild without running the commands."""
        super().__init_subclass__()
        for name in cls._attributes:
            raise MisuseError(
                f"{cls.__qualname__}.{name} would be in memory, but this class keeps its state in "
                "its database: store it there, or annotate a constant as ClassVar"
            )

    def __new__(cls, *_args: object, **_kwargs: object) -> Self:  # pyright: ignore[reportInconsistentConstructor] - as in the base
        """Give the machine a temporary storage."""
        machine = super().__new__(cls)
        state = vars(machine)
        state[Tracker.KEY].accept({})
        tracker = _StorageTracker(cls._attributes)
        # `follow_log` decides later, unless a user's wrapper hides this machine from it.
        tracker.journal.has_revised_rules = not is_in_replica()
        if tracker.journal.has_revised_rules:
            machine.active_version = cls.version  # as in a new cluster
        state[Tracker.KEY] = tracker
        tracker.new_storage = cls._new_storage
        tracker.receipts = Receipts(cls._new_storage(None), effects_of(machine).recorded)
        tracker.receipts.storage.attach(machine)
        tracker.accept(state)
        return machine

    @classmethod
    @abstractmethod
    def _new_storage(cls, place: Place | None) -> Storage:
        """Return an unopened storage at this place, or else a temporary one."""

    def __with_objects__(self) -> StateMachine:
        """Return this machine inside a `LateObjects`, if possible. A higher layer has those."""
        return self

    def apply(self, command: bytes) -> bytes:
        """Run an encoded call of a `@command`, unless the storage already contains it."""
        tracker: _StorageTracker = self.__dict__[Tracker.KEY]
        receipts = tracker.receipts
        # A nested call is part of the outer one, and of its receipt.
        if tracker.journal.is_open or receipts.has_records:
            return super().apply(command)
        receipts.prepare(self.active_version)
        return receipts.apply(command, super().apply)

    def snapshot(self) -> Iterator[bytes]:
        """Yield the state at the time of this call. Commands may be applied meanwhile."""
        receipts = receipts_of(self)
        stored = receipts.snapshot(self.active_version)
        return chain(super().snapshot(), stored) if receipts.has_records else stored

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Load the state from a snapshot."""
        receipts_of(self).restore(chunks)

    def has_converted(self, chunks: Iterable[bytes]) -> bool:
        """Return whether the restored state has exactly these chunks."""
        pairs = zip(self.snapshot(), chunks, strict=True)
        return all(own == given for own, given in pairs)


def receipts_of(machine: DiskStateMachine) -> Receipts:
    """Return the storage of a machine, with its receipts."""
    tracker: _StorageTracker = machine.__dict__[Tracker.KEY]
    return tracker.receipts


def set_place(machine: DiskStateMachine, place: Place) -> None:
    """Tell a new machine where its storage is."""
    tracker: _StorageTracker = vars(machine)[Tracker.KEY]
    tracker.receipts.storage = tracker.new_storage(place)
    tracker.receipts.storage.attach(machine)
