"""The commands that a leader puts before each batch.

They activate the current version of the shared objects, and record the time: the members' for TTLs
and delays, and the leader's for `Timers`, an `Outbox` or a database. So every command sees a fresh
time, but an idle cluster writes nothing.
"""

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Final

from paxos._engine.leadership.labels import Labels
from paxos._engine.leadership.wall_clocks import MajorityClock
from paxos._engine.pacing.budget import stopped_clock
from paxos._history.rolling_upgrade import usable_version
from paxos.state_machine._calls.combined import Combined, own_machine
from paxos.state_machine._calls.sessions import (
    ActivateVersion,
    ClientRequest,
    KeepCalls,
    Request,
    StartRecords,
    encode_request,
)
from paxos.state_machine._classes.mode import Mode
from paxos.state_machine._types.versions import OBJECTS_MARK, parts_of, version_of

if TYPE_CHECKING:  # clients must not load the replica
    from paxos.state_machine._replica.replica import Replica

MAX_TIME_AGE: Final = 0.5
"""Seconds for which full batches reuse the recorded time. Recording it takes an extra slot."""


def first_version(replica: Replica[Any], peer_versions: Iterable[int]) -> int:
    """Return the version of the user's class with which a new cluster starts.

    A class that has a database, or asks for it, gets the newest one that its nodes have. A restored
    cluster keeps its version.
    """
    # Clients import this module too, and must not load the replica.
    from paxos.state_machine._disk.stored import disk_machine_in  # noqa: PLC0415 - see above
    from paxos.state_machine._replica.replica import RESTORED_FROM  # noqa: PLC0415 - see above

    is_restored = replica.applied_below >= RESTORED_FROM
    has_database = disk_machine_in(replica.machine) is not None
    if is_restored or not (has_database or own_machine(replica.machine).starts_at_newest_version):
        return 1
    return min(parts_of(version)[1] for version in (replica.machine.version, *peer_versions))


def first_mode(replica: Replica[Any]) -> list[Request]:
    """Return what the first entry says about where the user's class runs.

    A restored cluster has a state, so it needs a boundary, unless the backup has records.
    """
    # Clients import this module too, and must not load the replica.
    from paxos.state_machine._replica.replica import RESTORED_FROM, executor_of  # noqa: PLC0415 - see above

    match executor_of(replica).switch.mode:
        case Mode.ONCE:
            return [StartRecords()] if replica.applied_below < RESTORED_FROM else []
        case Mode.FLAGGED:
            return [KeepCalls()]
        case Mode.ALWAYS_CLASSIC:
            return []


def needs_first_entry(replica: Replica[Any]) -> bool:
    """Whether the first entry gives the user's class its time, or a later version."""
    machine: object = replica.machine
    if isinstance(machine, Combined) and machine.required_version:
        return True
    return first_version(replica, peer_versions=()) > 1


def newest_objects(replica: Replica[Any]) -> int:
    """Return the version that activates the newest objects of the log's level, and nothing else."""
    # Clients import this module too, and must not load the replica.
    from paxos.state_machine._replica.replica import level_of  # noqa: PLC0415 - see above

    objects, _ = parts_of(replica.machine.version)
    return usable_version(version_of(objects, 1), level_of(replica))


def _lacks_newest(objects: Any, replica: Replica[Any]) -> bool:
    newest, _ = parts_of(newest_objects(replica))
    return bool(objects.active_version < newest)


def activation(replica: Replica[Any], may_activate: Callable[[int], bool]) -> list[bytes]:
    """Return the request that activates the current version of the objects, if that is due.

    All nodes with the log's format level have that version, so the leader asks nobody. But in a log
    without objects, a member may run a bare class: `may_activate` says whether none does.
    """
    machine: object = replica.machine
    if not isinstance(machine, Combined):
        return []
    if machine.has_objects:
        is_due = _lacks_newest(machine.objects, replica)
    else:
        is_due = bool(machine.required_version) and may_activate(newest_objects(replica))
    if not is_due:
        return []
    return [encode_request(ActivateVersion(newest_objects(replica), 0))]


def may_have_unseen_objects(replica: Replica[Any]) -> bool:
    """Whether `activation` cannot tell what is due before the replica has applied the whole log."""
    machine: object = replica.machine
    return isinstance(machine, Combined) and (replica.is_blank or not machine.has_objects)


class Preface:
    """Decides on these commands. No client waits for them, and it is safe to lose any."""

    def __init__(
        self, unix_time: Callable[[], float] = stopped_clock, clocks: MajorityClock | None = None
    ) -> None:
        self._clocks = clocks
        self.labels = Labels(unix_time)
        self.unix_time = unix_time
        """The node's wall clock. It may jump in either direction."""

    def commands(
        self, replica: Replica[Any], may_activate: Callable[[int], bool], *, is_full: bool = False
    ) -> list[bytes]:
        """Return the requests to propose before a batch, which may be full.

        `may_activate` says whether all nodes know a version.
        """
        machine: object = replica.machine
        if not isinstance(machine, Combined):
            return []
        objects = machine.objects
        requests: list[bytes] = []
        if objects.active_version < objects.version and _lacks_newest(objects, replica):
            requests = activation(replica, may_activate)
        elif self._clocks is not None and not self._clocks.is_recent(objects.clock_mark):
            # A record counts once it is applied, because one that is in flight may be lost.
            requests = _record_clocks(objects, self._clocks)
        if not machine.required_version:
            return requests
        if not machine.has_objects and not requests:  # nothing could record the time
            return []
        now = self.unix_time()
        if is_full and now < machine.recorded_time() + MAX_TIME_AGE:
            return requests
        command = machine.time_command(now)
        if command is not None:
            requests.append(encode_request(ClientRequest(None, 0, 0, command)))
        return requests


def _record_clocks(objects: Any, clocks: MajorityClock) -> list[bytes]:
    reading = clocks.read()
    if reading is None and objects.clock_reading is None:
        return []
    cls: Any = objects.__class__
    call = cls.record_clocks.call(clocks.mark(), reading)
    return [encode_request(ClientRequest(None, 0, 0, OBJECTS_MARK + call.payload))]
