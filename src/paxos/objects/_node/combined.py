"""A state machine that runs yours and the objects in one log.

Commands and snapshot chunks of objects have a prefix byte that no others start with. So a log that
has only your machine keeps its format and its digests, and can activate objects at any time.
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import chain, groupby
from typing import TYPE_CHECKING, ClassVar, Final

from paxos._engine.calls.long_poll import Topic, Topics
from paxos._history.heap_checks import CHECKS_HEAPS
from paxos._history.rules import REVISED_RULES
from paxos.errors import MisuseError
from paxos.objects._machine.calls import LATEST_TIME
from paxos.objects._machine.failed_calls import timer_text
from paxos.objects._machine.machine import Objects
from paxos.objects._machine.state import SAFE_DEFAULTS, SERVES_MACHINES, Timer
from paxos.objects._node.effect_host import EffectHost, change
from paxos.objects._node.empty_machine import EmptyMachine
from paxos.objects._node.memory import adds_data, largest_of, usage_of
from paxos.objects._node.record_host import ObjectsHost
from paxos.objects._node.ticking import start_clock
from paxos.state_machine._calls.combined import Combined, TimerCounts, Usage
from paxos.state_machine._classes.application import StateMachine, TypedStateMachine, name_of
from paxos.state_machine._classes.collisions import check_identity
from paxos.state_machine._classes.key_values import KeyValues
from paxos.state_machine._classic.undo import Tracker
from paxos.state_machine._declarations.backing import BACKING
from paxos.state_machine._declarations.effects import effect_attributes, effects_of
from paxos.state_machine._disk.machine import DiskStateMachine
from paxos.state_machine._errors import UnknownCommandError
from paxos.state_machine._fenced_calls import split_fences
from paxos.state_machine._inspection.logged_calls import may_decode, name_of_call
from paxos.state_machine._types.versions import (
    OBJECTS_MARK,
    added_as,
    added_of,
    parts_of,
    version_of,
)

if TYPE_CHECKING:
    from paxos.runtime import LogServer

MARK: Final = OBJECTS_MARK


class MachineWithObjects(StateMachine, Topics, Combined):
    """Your state machine together with the objects. `with_objects` creates a subclass of this.

    `version` and `active_version` encode one number for each of the two: see `version_of`.
    """

    undoes_failures: ClassVar[bool] = True

    make: ClassVar[type[TypedStateMachine]]
    """The class of your machine."""

    may_be_added: ClassVar[bool] = True
    """Whether your machine may be added to a log that has only objects."""

    objects: Objects

    _objects_class: ClassVar[type[Objects]] = Objects
    _host_class: ClassVar[type[EffectHost]] = EffectHost

    _taken: Timer
    """The timer whose command `take_due` has returned last."""

    def __init__(self, _own: TypedStateMachine | None = None) -> None:
        self.own = self.make() if _own is None else _own
        self.objects = self._objects_class()
        self.record_host = ObjectsHost(self.objects, self.make)
        self._host: EffectHost | None = None
        self._has_database = isinstance(self.own, DiskStateMachine)
        if self._has_database:
            self.required_version = version_of(REVISED_RULES, 1)
        if effect_attributes(self.make):
            self._host = self._host_class(self.own, self.objects)
            self.required_version = version_of(SERVES_MACHINES, 1)
        if self.required_version:
            effects_of(self.own).clock = self.objects.recorded_time
        was_added_later = bool(added_of(self.version))
        self.has_objects = was_added_later or isinstance(self.own, EmptyMachine)
        """Whether the log has activated objects. Always true for a log without another machine."""

        self.has_own = not was_added_later
        """Whether your machine is active. One that was added later must be activated first."""

    @classmethod
    def for_log_of(cls, name: str) -> type[MachineWithObjects]:
        """Return the class that runs this machine in a log that was created for the named machine.

        In a log that has only objects, the class behaves like a node without your machine until the
        log activates it. The log keeps its machine name.

        Without a machine of your own, a log that `paxos node` created keeps its key-value store,
        and a log that `join` created gets none.
        """
        if cls.make is EmptyMachine and name == KeyValues.__name__:
            return with_objects(KeyValues)
        if cls.make is KeyValues and name == EmptyMachine.machine_name and not cls.may_be_added:
            return with_objects()
        if name != EmptyMachine.machine_name or name == cls.machine_name or not cls.may_be_added:
            return cls
        version = cls.version + added_as(cls.machine_name, cls.make.version)
        return type(cls.__name__, (cls,), {"machine_name": name, "version": version})

    def start_tokens_at(self, position: int) -> None:
        """Skip the fencing tokens below this position, if the log has objects."""
        if self.has_objects and self.objects.token < position:
            self.objects.run_kept(partial(self.objects.on_new_cluster, position))

    @property
    def active_version(self) -> int:
        """The versions that the log has activated."""
        objects_version = self.objects.active_version if self.has_objects else 0
        version = version_of(objects_version, self.own.active_version)
        if self.has_own:
            version += added_of(self.version)
        return version

    @active_version.setter
    def active_version(  # pyright: ignore[reportIncompatibleVariableOverride] - a property, too
        self, version: int
    ) -> None:
        objects_version, own_version = parts_of(version)
        self.own.active_version = own_version
        self.objects.active_version = max(objects_version, 1)
        self.has_objects = objects_version > 0
        self.has_own = added_of(version) == added_of(self.version)
        tracker: Tracker | None = getattr(self.own, Tracker.KEY, None)
        if tracker is not None and self.has_objects:  # all nodes start to check at the same slot
            tracker.journal.checks_heaps = objects_version >= CHECKS_HEAPS

    @property
    def _active(self) -> TypedStateMachine:
        """Your machine if it is active, or else an empty one."""
        return self.own if self.has_own else EmptyMachine()

    def apply(self, command: bytes) -> bytes:
        """Pass the command to the machine that it belongs to."""
        if command[:1] != MARK:
            if self._host is None:
                return self._active.apply(command)
            return self._host.run(self._active.apply, command)
        if not self.has_objects:
            raise UnknownCommandError("nothing of this name can be called")  # as without objects
        if command[1:2] == MARK and self.objects.active_version >= SAFE_DEFAULTS:
            return self._apply_fenced(command)
        return self.objects.apply(command[1:])

    def _apply_fenced(self, envelope: bytes) -> bytes:
        """Run a command of your machine, if the locks of its caller are still held."""
        fences, command = split_fences(envelope)
        if command[:1] == MARK:  # the envelope is malformed
            return self.objects.apply(command[1:])
        self.objects.check_fences(fences)
        return self.apply(command)

    def recorded_time(self) -> float:
        """Return the latest Unix time that the log has recorded, or 0."""
        return self.objects.unix_time / 1000

    def time_command(self, unix_time: float) -> bytes | None:
        """Return the command that records this time, if your machine can read it."""
        has_timers = self._host is not None and self._host.has_timers
        # Records carry the time of their SQL. But a reset of a frozen time needs the leader's.
        is_in_records = BACKING in vars(self.own) and unix_time >= self.recorded_time()
        if not has_timers and (is_in_records or not self._has_database):
            return None
        if not 0 < unix_time * 1000 <= LATEST_TIME:
            return None
        return MARK + Objects.record_time.call(int(unix_time * 1000)).payload

    def take_due(self) -> bytes | None:
        """Remove the next timer of your machine that is due, and return its command."""
        if not self.objects.due_calls or BACKING in vars(self.own):  # then the leader runs them
            return None
        self._taken = next(iter(self.objects.due_calls))
        return change(self.objects, self.objects.pop_due_call)

    def describe_taken(self) -> str:
        """Name the timer from `take_due`, by its attribute and key."""
        return timer_text(self._taken)

    def keep_taken(self, command: bytes, reason: bytes) -> bool:
        """Keep the timer from `take_due`, which has failed. Return False if that is impossible."""
        return change(self.objects, self.objects.keep_failed_call, self._taken, command, reason)

    def count_kept_timers(self) -> int:
        """Count the failed timers that wait for the operator."""
        return len(self.objects.failed_timers)

    def count_failure(self) -> None:
        """Record that the command of a timer has failed."""
        change(self.objects, self.objects.count_failed_call)

    def timer_counts(self) -> TimerCounts:
        """Count the pending and the failed timers of your machine."""
        return TimerCounts(len(self.objects.calls), self.objects.failed_calls)

    def take_effects_checksum(self) -> int:
        """Return a checksum of the timers and jobs since the previous call, or 0 without any."""
        return 0 if self._host is None else self._host.take_checksum()

    def orphaned_timers(self) -> list[str]:
        """Return the attributes that have pending timers, but that your machine lacks."""
        present = {each.name for each in effect_attributes(self.make) if each.jobs is None}
        return sorted({attribute for _, attribute, _ in self.objects.calls} - present)

    def undecodable_timers(self) -> list[str]:
        """Return the names of the pending commands that your machine cannot decode."""
        calls = self.objects.calls.values()
        names = {name_of_call(call) for call in calls if not may_decode(self.own, call)}
        return sorted(names)

    def query(self, query: bytes) -> bytes:
        """Pass the query to the machine that it belongs to."""
        if query[:1] == MARK:
            return self.objects.query(query[1:])
        return self.own.query(query)

    def topics_of(self, query: bytes) -> list[Topic] | None:
        """Return the topics of an object query, or None: any command may affect your queries."""
        if query[:1] == MARK:
            return self.objects.topics_of(query[1:])
        return None

    def is_urgent(self, query: bytes) -> bool:
        """Whether this is an urgent query of the objects."""
        return query[:1] == MARK and self.objects.is_urgent(query[1:])

    def may_be_stale(self, query: bytes) -> bool:
        """Whether this is a query of the objects whose polls may get an outdated result."""
        return query[:1] == MARK and self.objects.may_be_stale(query[1:])

    def take_touched(self) -> list[Topic] | None:
        """Return the topics of objects that have changed since the previous call."""
        return self.objects.take_touched()

    def queue_names(self) -> list[str]:
        """Return the names of all queues, oldest first."""
        return list(self.objects.sizes.queues)

    def count_jobs(self, names: Iterable[str]) -> Iterator[tuple[str, dict[str, int]]]:
        """Yield each of these names that belongs to a queue, with its number of jobs by state."""
        for name in names:
            stored = self.objects.objects.get(name)
            if stored is not None and stored.kind.startswith("queue"):
                stats = self.objects.stats(name, stored.kind)
                jobs = {
                    "ready": stats.ready,
                    "delayed": stats.delayed,
                    "in_progress": stats.in_progress,
                }
                yield name, jobs

    def memory_usage(self) -> Usage:
        """Estimate the memory of the objects. Your machine is not counted."""
        return usage_of(self.objects)

    def largest_objects(self, count: int) -> dict[str, int]:
        """Return the bytes of the largest objects by name, largest first."""
        return largest_of(self.objects, count)

    def adds_data(self, command: bytes) -> bool:
        """Whether this is a command that enlarges the objects."""
        return command[:1] == MARK and adds_data(self.objects, command[1:])

    def start_clock(self, server: LogServer) -> Callable[[], None]:
        """Advance the log's clock whenever this node leads. Return what stops that."""
        return start_clock(server)

    def snapshot(self) -> Iterator[bytes]:
        """Yield the chunks of your machine, and then those of the objects, if they are active."""
        own = self._active.snapshot()
        if not self.has_objects:
            return own
        marked = (MARK + chunk for chunk in self.objects.snapshot())
        return chain(own, marked)

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Load both machines from a snapshot."""
        for machine, part in self._parts(chunks):
            machine.restore(part)

    def has_converted(self, chunks: Iterable[bytes]) -> bool:
        """Whether both machines loaded a snapshot of another version without losing data."""
        return all(machine.has_converted(part) for machine, part in self._parts(chunks))

    def _parts(
        self, chunks: Iterable[bytes]
    ) -> Iterator[tuple[TypedStateMachine, Iterator[bytes]]]:
        """Yield each machine with its chunks, which must be consumed before the next machine."""
        for is_marked, part in groupby(chunks, lambda chunk: chunk[:1] == MARK):
            if is_marked:
                yield self.objects, (chunk[1:] for chunk in part)
            else:
                yield self.own, part

    def on_new_cluster(self, position: int) -> None:
        """Let both machines discard the state that belonged to the log before a restore."""
        self.objects.run_kept(partial(self.objects.on_new_cluster, position))
        if BACKING in vars(self.own):  # its leader runs the hook
            return
        own = self._active
        reset = partial(own.on_new_cluster, position)
        if self._host is None:
            own.run_kept(reset)
        else:
            self._host.run(own.run_kept, reset)

    def run_undone(self, run: Callable[[], object]) -> None:
        """Call `run`, and undo its changes to the state of your machine."""
        self.own.run_undone(run)


def with_objects(own: type[TypedStateMachine] = EmptyMachine) -> type[MachineWithObjects]:
    """Return a state machine class that runs yours together with the objects.

    `join` does this for you. Use it to serve objects from `serve_log`.

    Args:
        own: Your subclass of `TypedStateMachine`. By default, there are only objects.

    Raises:
        MisuseError: `own` is not a subclass of `TypedStateMachine`.
    """
    if isinstance(own, TypedStateMachine):
        raise MisuseError(f"pass the state machine's class, not an instance: {own!r:.100}")
    # The machine must undo its own failed commands, as a `TypedStateMachine` does.
    if not getattr(own, "undoes_failures", False):
        raise MisuseError(f"derive {own.__name__} from TypedStateMachine to use it with objects")
    check_identity(own)
    class_attributes = {
        "make": own,
        "version": version_of(Objects.version, own.version),
        "machine_name": name_of(own()),
        "snapshot_is_stable": own.snapshot_is_stable,
        "__doc__": own.__doc__,
    }
    return type(own.__name__, (MachineWithObjects,), class_attributes)
