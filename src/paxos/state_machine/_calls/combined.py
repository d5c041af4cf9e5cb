"""What the lower layers need from a machine that runs the shared objects beside the user's."""

from abc import abstractmethod
from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final, NamedTuple, Protocol, runtime_checkable

from msgspec import Struct

from paxos.state_machine._calls.sessions import Outcome
from paxos.state_machine._classes.application import StateMachine, TypedStateMachine

OWN: Final = "the user's machine"
OBJECTS: Final = "the shared objects"
"""The two components of a machine. The second is also the name of a `Key`, so it never changes."""


class Fired(NamedTuple):
    """The command of a timer, and its outcome."""

    command: bytes
    outcome: Outcome


class TimerCounts(NamedTuple):
    pending: int
    failed: int
    """How many commands of timers have failed in the history of the cluster."""


class Usage(Struct, frozen=True):
    """The estimated memory of a state, in bytes."""

    data: int
    history: int
    """Bookkeeping that the machine trims itself, and that clients cannot delete."""

    loaded: int = 0
    """About how much `data` there was in the snapshot that this state was restored from."""

    objects: int = 0
    empty_objects: int = 0
    """How many objects there are, and how many of them hold nothing."""

    cached: int = 0
    """The results that sessions keep for retries. A machine does not know them."""

    history_growth: int = 0
    """About how much of `history` was added since this state was restored from a snapshot."""


@runtime_checkable
class WithObjects(Protocol):
    """The additional methods of machines that `paxos.objects.with_objects` creates.

    Unlike `Combined`, this also matches their classes, and a user's wrapper.
    """

    @classmethod
    def for_log_of(cls, name: str) -> Any:
        """Return the class that runs this machine in a log created for the named machine."""

    def start_tokens_at(self, position: int) -> None:
        """Skip the fencing tokens below this position. Idempotent."""


class Combined:
    """`MachineWithObjects` implements this. It is not an `ABC`, whose `isinstance` is slow."""

    own: TypedStateMachine
    objects: Any
    """The `Objects`, which belong to a higher layer."""

    has_own: bool
    has_objects: bool
    """Whether the log has activated each of the two."""

    record_host: Any
    """The `RecordHost`, which belongs to a higher layer."""

    required_version: int = 0
    """The version that the leader activates automatically, or 0 if the machine needs none."""

    @abstractmethod
    def queue_names(self) -> list[str]:
        """Return the names of all queues, oldest first."""

    @abstractmethod
    def count_jobs(self, names: Iterable[str]) -> Iterator[tuple[str, dict[str, int]]]:
        """Yield each of these names that belongs to a queue, with its number of jobs by state."""

    # Memory. No other machine has a fixed limit.

    @abstractmethod
    def memory_usage(self) -> Usage:
        """Estimate the memory of the objects, in constant time."""

    @abstractmethod
    def largest_objects(self, count: int) -> dict[str, int]:
        """Return the bytes of the largest objects by name, largest first."""

    @abstractmethod
    def adds_data(self, command: bytes) -> bool:
        """Whether a full cluster must refuse this command."""

    @abstractmethod
    def start_clock(self, server: Any) -> Callable[[], None]:
        """Advance the log's clock whenever this `LogServer` leads. Return what stops that."""

    # `Timers` and `Outbox`.

    @abstractmethod
    def recorded_time(self) -> float:
        """Return the latest Unix time that the log has recorded, or 0."""

    @abstractmethod
    def time_command(self, unix_time: float) -> bytes | None:
        """Return the command that records this time, or None if there is no need to."""

    @abstractmethod
    def take_due(self) -> bytes | None:
        """Remove the next timer that is due, and return its command. Return None without one."""

    @abstractmethod
    def describe_taken(self) -> str:
        """Name the timer from `take_due`, by its attribute and key."""

    @abstractmethod
    def keep_taken(self, command: bytes, reason: bytes) -> bool:
        """Keep the timer from `take_due`, which has failed. Return False if that is impossible."""

    @abstractmethod
    def count_kept_timers(self) -> int:
        """Count the failed timers that wait for the operator."""

    @abstractmethod
    def count_failure(self) -> None:
        """Record that the command from `take_due` has failed."""

    @abstractmethod
    def timer_counts(self) -> TimerCounts:
        """Return the counts for monitoring."""

    @abstractmethod
    def take_effects_checksum(self) -> int:
        """Return a checksum of the timers and jobs since the previous call, or 0 without any."""

    @abstractmethod
    def orphaned_timers(self) -> list[str]:
        """Return the attributes that have pending timers, but that this code lacks. Reads all."""

    @abstractmethod
    def undecodable_timers(self) -> list[str]:
        """Return the names of the pending commands that this code cannot decode. Reads them all."""


def own_machine(machine: StateMachine) -> StateMachine:
    """Return the user's machine, even if the log has not activated it."""
    return machine.own if isinstance(machine, Combined) else machine


def components_of(machine: StateMachine) -> dict[str, StateMachine]:
    """Return the user's machine and the shared objects, if the log has activated them."""
    if not isinstance(machine, Combined):
        return {OWN: machine}
    components: dict[str, StateMachine] = {}
    if machine.has_own:
        components[OWN] = machine.own
    if machine.has_objects:
        components[OBJECTS] = machine.objects
    return components
