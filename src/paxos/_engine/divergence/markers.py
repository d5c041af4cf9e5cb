"""Compares the members' whole states at a marker in the log, whatever their size.

`paxos status --compare` asks the leader for a marker. Each member then reads its state there, and
its checksums travel like those of a scan. The read is not a snapshot: it saves nothing, so the node
can still go back to its old code.
"""

from collections.abc import Callable, Collection, Iterator
from enum import Enum, auto
from functools import partial
from typing import Any, Final

from paxos._engine.divergence.findings import Reading, Stage
from paxos._engine.divergence.first_run import Sample
from paxos._engine.divergence.observer import Observer
from paxos._engine.divergence.world import MonitorWorld
from paxos._engine.log_service import LogService
from paxos.state_machine._disk.stored import is_ahead, is_export_late
from paxos.state_machine._errors import MachineError
from paxos.state_machine._inspection.checksums import Checksummer
from paxos.state_machine._privacy import for_log
from paxos.state_machine._replica.replica import Replica, read_state, reads_beside_snapshots
from paxos.state_machine._replica.snapshots import SnapshotStream
from paxos.timing import NEVER

FIRST_DELAY: Final = 2.0
MAX_DELAY: Final = 3600.0
"""The minimum seconds between two markers for one comparison."""

MIN_PAUSE: Final = 0.001
MAX_PAUSE: Final = 0.1
"""Seconds between two chunks of a read in the background."""


class Next(Enum):
    """What a comparison needs: a new marker, more time, or nothing, because it has ended."""

    MARKER = auto()
    TIME = auto()
    NOTHING = auto()


def next_for(readings: Collection[Reading], since: int) -> Next:
    """Return what these members need in order to have read their states at one later slot.

    A member misses a marker if it restarts, installs a snapshot, or cannot commit yet.
    """
    newest = max(since, *(reading.marked_below for reading in readings))
    if any(reading.applied_below < newest for reading in readings):
        return Next.TIME
    if newest == since or any(reading.marked_below != newest for reading in readings):
        return Next.MARKER
    is_running = any(reading.stage is Stage.RUNNING for reading in readings)
    return Next.TIME if is_running else Next.NOTHING


class Backoff:
    """Spaces out the markers of one comparison, because each makes all members start over."""

    def __init__(self) -> None:
        self._due_at = -NEVER
        self._delay = FIRST_DELAY

    def claim(self, now: float) -> bool:
        """Return whether another marker may be appended now."""
        if now < self._due_at:
            return False
        self._due_at = now + self._delay
        self._delay = min(2 * self._delay, MAX_DELAY)
        return True


class _Read:
    """One read of a replica's whole state."""

    def __init__(self, replica: Replica[Any]) -> None:
        self.marked_below = replica.applied_below
        self.stage = Stage.RUNNING
        self.size = 0
        self.checksummer = Checksummer(replica.machine)
        self._replica = replica
        self._chunks: SnapshotStream | None = None

    def step(self) -> None:
        """Capture the state, or read a chunk. Raises `MachineError`."""
        if self._chunks is None:
            self._chunks = read_state(self._replica, self.checksummer)
        elif is_export_late(self._replica.machine):
            return  # the read would block
        elif chunk := next(self._chunks, b""):
            self.size += len(chunk)
        else:
            self.end(Stage.DONE)

    def end(self, stage: Stage) -> None:
        """Release what the machine keeps for this read."""
        self.stage = stage
        if self._chunks is not None:
            self._chunks.close()
            self._chunks = None


class Markers:
    """A node's part in these comparisons."""

    def __init__(
        self,
        world: MonitorWorld,
        service: LogService[Any],
        observer: Observer,
        on_end: Callable[[], None],
    ) -> None:
        """`on_end` is called when a read has finished or failed."""
        self._world = world
        self._service = service
        self._comparison = observer.comparison
        self._trust = observer.replay.trust
        self._on_end = on_end
        self._read: _Read | None = None

    @property
    def reading(self) -> Reading:
        """How far this node is."""
        applied_below = self._service.replica.applied_below
        read = self._read
        if read is None:
            return Reading(applied_below)
        return Reading(applied_below, read.marked_below, read.stage, read.size)

    def on_marker(self) -> None:
        """Begin to read the state, in place of any earlier read."""
        replica = self._service.replica
        is_old = replica.applied_below <= self._comparison.missed_below
        if is_old or is_ahead(replica.machine) or not self._trust.may.snapshot:
            return
        is_exclusive = not reads_beside_snapshots(replica)
        if is_exclusive and self.reading.stage is Stage.RUNNING:
            return  # a user's `snapshot` must run to its end, which would block the event loop
        self.cancel()
        read = _Read(replica)
        if not is_exclusive:
            self._read = read
            self._continue(read)
        elif self._world.read_exclusively(self._steps_of(read)):
            self._read = read

    def cancel(self) -> None:
        """Forget the latest read, and stop it if it is running."""
        if self._read is not None:
            self._read.end(Stage.IDLE)
            self._read = None

    def _continue(self, read: _Read) -> None:
        """Take a step, and then leave as much time for calls."""
        if read.stage is Stage.RUNNING:
            started = self._world.now()
            self._step(read)
            now = self._world.now()
            pause = min(now - started, MAX_PAUSE)
            self._world.call_at(now + max(pause, MIN_PAUSE), partial(self._continue, read))

    def _steps_of(self, read: _Read) -> Iterator[None]:
        while read.stage is Stage.RUNNING:
            self._step(read)
            yield

    def _step(self, read: _Read) -> None:
        try:
            read.step()
        except MachineError as error:
            read.end(Stage.FAILED)
            text = f"{self._service.node.node_id} cannot compare its state: {error}"
            self._world.error(for_log(text, error))
        if read.stage is Stage.DONE:
            self._comparison.add_scan(Sample(read.marked_below, read.checksummer.completed()))
        if read.stage is not Stage.RUNNING:  # this may be within a step of the service
            self._world.call_at(self._world.now(), self._on_end)
