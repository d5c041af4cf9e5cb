"""What records need from the shared objects, which are in a higher layer."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import NamedTuple

from msgspec import Struct

from paxos.state_machine._fenced_calls import Fences
from paxos.state_machine._once.records import DueTimer, StoredEffect


class JobQueue(NamedTuple):
    """What the workers of an outbox expect."""

    kind: str
    stored_form: Callable[[bytes], bytes]
    """Gives the fields of an encoded job their stored names."""


class Surroundings(Struct, frozen=True):
    """What a command may know about the shared objects. Another thread can read it."""

    names: Mapping[str, str]
    """For each `Timers` and `Outbox` attribute, the name of its timers or its queue."""

    queues: Mapping[str, JobQueue]
    """The queue of each outbox."""

    obstacles: Mapping[str, str]
    """For each attribute whose timers or jobs could not be stored now, the reason."""


class RecordHost:
    """The host of a machine without shared objects. The objects override each method."""

    # For the leader.

    def surroundings(self, names: Mapping[str, str]) -> Surroundings:
        """Return what the next commands may assume."""
        return Surroundings(names, {}, {})

    def is_in_use(self, attribute: str, name: str) -> bool:
        """Whether the objects have timers, or a queue, that this attribute could have so named."""
        return False

    def read_clock(self, clock: Callable[[], float]) -> int:
        """Return the wall clock in milliseconds, or 0 if it is invalid, or there are no timers."""
        return 0

    def has_due_timers(self) -> bool:
        """Whether any timer is due."""
        return False

    def due_timers(self, limit: int) -> list[DueTimer]:
        """Return the first timers that are due. They stay due until their steps are applied."""
        return []

    # For every node. None of these depends on the user's class.

    def pending_timers(self) -> Iterator[DueTimer]:
        """Yield all timers that have yet to run, whether or not they are due."""
        return iter(())

    def all_timers(self) -> Iterator[DueTimer]:
        """Yield those, and then the failed ones, which the operator may retry."""
        return iter(())

    def unix_time(self) -> int:
        """Return the latest time that the log has recorded, in milliseconds, or 0."""
        return 0

    def record_time(self, unix_time: int) -> None:
        """Record the clock of a leader, so that no later command sees an earlier time."""

    def check_fences(self, fences: Fences) -> None:
        """Raise `CommandError` if one of these locks was lost."""

    def may_store(self, effects: Iterable[StoredEffect]) -> bool:
        """Whether the objects still allow these effects."""
        return False

    def store(self, effects: Iterable[StoredEffect]) -> None:
        """Apply effects that `may_store` has accepted."""

    def end_timer(self, timer: DueTimer) -> bool:
        """Remove a timer. Return False if it was canceled or replaced since it was due."""
        return False

    def rewrite_calls(self, rewrite: Callable[[bytes], bytes]) -> Iterator[None]:
        """Replace the call of each pending or failed timer, in steps."""
        return iter(())

    def keep_failed(self, timer: DueTimer, reason: bytes) -> None:
        """Keep a timer whose command has failed, for the operator."""
