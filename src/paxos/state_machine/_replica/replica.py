"""One node's copy of the state machine, which applies chosen entries in slot order.

A replica holds the machine, the client sessions, and two digests for detecting divergence. The log
digest is a hash chain over each entry and its outcomes, so nodes that produced different results
for a command have different digests from that slot on. It is cheap, but misses differences that
have not affected a result yet. The state digest finds those too, and is computed with each
snapshot.

A replica does no I/O and uses no randomness. Its optional clock only detects slow commands.
"""

import operator
from collections import deque
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from functools import partial
from hashlib import blake2b
from inspect import isgeneratorfunction
from typing import Final

import msgspec

from paxos._history.running_rules import hosts_machines
from paxos._removed_names import refuse_removed_names
from paxos.errors import MisuseError
from paxos.log.entries import NO_CONFIGURATIONS, Change, Commands, Configurations, Entry
from paxos.state_machine._calls.combined import Combined, WithObjects, own_machine
from paxos.state_machine._calls.journals import follow_log
from paxos.state_machine._calls.markers import ACKNOWLEDGMENT
from paxos.state_machine._calls.sessions import (
    DEFAULT_LIMITS,
    Origin,
    Outcome,
    SessionLimits,
    Sessions,
)
from paxos.state_machine._classes.absent import how_to_support
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._database.storage import LOCAL_HEAD, Place
from paxos.state_machine._disk import stored
from paxos.state_machine._errors import MachineError, is_from_signal, words
from paxos.state_machine._inspection.checksums import (
    Checksummer,
    finish_snapshot,
    has_own_snapshot,
    require_readable,
)
from paxos.state_machine._once.switch import SwitchError
from paxos.state_machine._replica.executor import (
    Executor,
    stream_of,
)
from paxos.state_machine._replica.snapshots import (
    DIGEST_BYTES,
    Description,
    Digest,
    PartKind,
    Savepoint,
    SnapshotError,
    SnapshotStream,
    chunks_of,
    digest_of,
    machine_parts,
    parts_in,
)
from paxos.state_machine._types.versions import knows, version_text

type Make[M: StateMachine] = Callable[[], M]
"""A factory for a machine in its initial state: a class, or a function without arguments."""

MAX_STEPS: Final = 1 << 20
"""The maximum number of commands in a savepoint. Snapshots normally keep it far smaller."""

SAVEPOINT_CHECK_INTERVAL: Final = 1 << 12
"""How many slots are applied between two checks of `MAX_STEPS`."""

RESTORED_FROM: Final = 1 << 40
"""Only a cluster that was restored from a backup reaches this slot."""

_encode = msgspec.msgpack.Encoder().encode


def adapted[M: StateMachine](make: Make[M], name: str) -> Make[M]:
    """Adapt a machine factory to an existing log that was created for the named machine."""
    given: object = make
    return given.for_log_of(name) if isinstance(given, WithObjects) else make


@dataclass(frozen=True, slots=True)
class Restored[M: StateMachine]:
    """A state that was loaded from a snapshot, but is not installed yet: see `Replica.restored`."""

    description: Description
    sessions: Sessions
    machine: M
    savepoint: Savepoint[M] | None
    digest: Digest
    _checksummer: Checksummer | None = None


class Replica[M: StateMachine]:
    """A state machine together with its sessions, membership and digests. Not thread-safe."""

    def __init_subclass__(cls) -> None:
        """Refuse an override that the library would ignore."""
        super().__init_subclass__()
        refuse_removed_names(cls, {"take_on": "install"})

    def __init__(
        self,
        make: Make[M],
        *,
        limits: SessionLimits = DEFAULT_LIMITS,
        configurations: Configurations = NO_CONFIGURATIONS,
        window: int = 0,
        clock: Callable[[], float] | None = None,
    ) -> None:
        """Create a replica that has not applied any slot.

        Args:
            make: The machine's class, or a function that creates it.
            limits: The session limits. They must be the same on all nodes.
            configurations: The initial membership.
            window: How many slots later a membership change takes effect. It is not needed if the
                membership is fixed.
            clock: A monotonic clock in seconds. If given, slow commands and queries are reported in
                `mistakes`.
        """
        self._executor = Executor(make, limits, clock)
        if self.applies_during_snapshots and isgeneratorfunction(self.machine.snapshot):
            raise MisuseError(
                "with snapshot_is_stable, `snapshot` must copy the state before it yields"
            )
        self.limits = limits
        self.configurations = configurations
        self.window = window
        self.applied_below = 0
        """All slots below this one are applied."""
        self.digest = _hash(limits)
        """The digest of all applied entries and their results. It is equal on all nodes that have
        applied the same slots.
        """
        self.mistakes: deque[MachineError] = self._executor.mistakes
        """Unexpected errors of commands, for the caller to remove and log. Each distinct error is
        listed once. The messages may differ between nodes.
        """

        self.is_blank = True
        """True until a command is applied after the cluster was created or restored."""

    @property
    def machine(self) -> M:
        """The state machine. Installing a snapshot or undoing a command may replace it."""
        return self._executor.machine

    @machine.setter
    def machine(self, machine: M) -> None:
        self._executor.machine = machine

    @property
    def applies_during_snapshots(self) -> bool:
        """Whether the machine sets `snapshot_is_stable`.

        :meta private:
        """
        return bool(self.machine.snapshot_is_stable)

    @property
    def sessions(self) -> int:
        """The number of open sessions."""
        return len(self._executor.sessions)

    @property
    def origin(self) -> Origin | None:
        """The origin of the cluster, if its log has recorded one."""
        return self._executor.sessions.origin

    def apply(self, slot: int, entry: Entry[bytes]) -> list[Outcome]:
        """Apply the entry of the next slot.

        Returns:
            One outcome for each command, in order.

        Raises:
            MachineError: The machine failed with an error that may be specific to this node. The
                replica is unusable, and the node must stop.
            OutdatedError: The machine's code is too old. The node must stop.
            MisuseError: The slot is out of order, or a snapshot in progress blocks commands.
        """
        executor = self._executor
        if not executor.has_run_entry or slot != self.applied_below:  # or `apply_part` has checked
            self._check_ready_to_apply(slot)
        cached: list[Outcome] = []
        outcomes: list[Outcome] = []
        digest_input: tuple[object, ...]
        commands: tuple[bytes, ...] = ()
        if isinstance(entry, Commands):
            commands = entry.commands
            if not executor.has_run_entry:  # `apply_part` may have run some or all
                executor.run_entry(slot, commands)
            cached, outcomes = executor.end_entry()
            executor.finisher = None
            self.is_blank = False
            digest_input = (self.digest, slot, commands, cached)
            if ACKNOWLEDGMENT in commands:
                digest_input = (slot, commands, cached)
        elif isinstance(entry, Change):
            self._change(slot, entry)
            digest_input = (self.digest, slot, entry.configuration)
        else:
            _skip_slot(executor.machine)
            digest_input = (self.digest, slot)
        self.digest = _hash(digest_input)
        self.applied_below = slot + 1
        if slot % SAVEPOINT_CHECK_INTERVAL == 0:
            executor.shorten_savepoint(MAX_STEPS)
        if executor.trail is not None:
            executor.trail.add_entry(commands, cached, executor.sessions)
        if executor.observer is not None:
            executor.observer.on_entry(slot, entry, cached)
        return outcomes

    def apply_part(
        self,
        slot: int,
        entry: Entry[bytes],
        must_pause: Callable[[], bool],
        finish: Callable[[], object],
    ) -> bool:
        """Run the next commands of an entry, so that a slow one does not block the caller.

        Return whether all have run. Either way, `apply` completes the entry. Until then, queries
        see the commands that have run. Whatever needs a whole number of entries, such as a
        snapshot, first calls `finish`, which must call `apply`.

        :meta private:
        """
        self._check_ready_to_apply(slot)
        if not isinstance(entry, Commands):
            return True
        self._executor.finisher = finish
        return self._executor.run_entry(slot, entry.commands, must_pause)

    def finish_entry(self) -> None:
        """Complete the entry that `apply_part` has started, if there is one.

        :meta private:
        """
        if self._executor.finisher is not None:
            self._executor.finisher()

    def query(self, query: bytes) -> Outcome:
        """Run a query on the current state.

        For a linearizable read, first wait until the log's read point has been applied.

        Raises:
            MachineError: The query raised an unexpected exception, or called `sys.exit`.
        """
        self._executor.check_alive()
        return self._executor.query(query, self.applied_below)

    def snapshot(self) -> SnapshotStream:
        """Start a snapshot of the current state, and return an iterator over its chunks.

        The caller can do other work, such as sending heartbeats, between chunks. Unless the machine
        sets `snapshot_is_stable`, nothing can be applied until the iterator is exhausted or closed.

        Raises:
            MachineError: The machine's `snapshot` failed.
        """
        self._executor.check_alive()
        self._check_no_snapshot()
        self.finish_entry()
        seal_trail(self)  # no replay will repeat these entries
        savepoint = self._executor.savepoint
        step_count = 0 if savepoint is None else len(savepoint.steps)
        checksummer = self._new_checksummer(self.machine)
        metadata = self._start_description()
        keeps_chunks = savepoint is not None  # they become the next savepoint
        stream = self._executor.stream(checksummer)
        on_end = partial(self._on_snapshot_end, stream, savepoint, step_count, checksummer)
        self._executor.snapshot = SnapshotStream(stream, metadata, on_end, keeps=keeps_chunks)
        return self._executor.snapshot

    def state_digest(self) -> bytes:
        """Return the digest of the whole state. This takes as long as a snapshot.

        It is equal on all nodes that have applied the same slots.
        """
        self._executor.check_alive()
        self._check_no_snapshot()
        self.finish_entry()
        stream = self._executor.stream()
        if stored.disk_machine_in(self.machine) is None:
            return digest_of(stream).value()
        shared = (  # without the parts of a storage that may differ
            (kind, part)
            for kind, part in parts_in(stream)
            if kind is not PartKind.MACHINE or not part.startswith(LOCAL_HEAD)
        )
        return digest_of(chunks_of(shared)).value()

    def restore(self, description: Description, chunks: Iterable[bytes]) -> None:
        """Replace the state with that of a snapshot.

        Args:
            description: The snapshot's metadata.
            chunks: Its contents. They are iterated more than once, because the digest is verified
                before the machine sees them.

        Raises:
            SnapshotError: The snapshot is damaged, older than the current state, or incompatible
                with this machine. Nothing was changed.
        """
        self.install(self.restored(description, chunks))

    def restored(
        self,
        description: Description,
        chunks: Iterable[bytes],
        *,
        _read_back: Callable[[Callable[[], Iterator[bytes]]], Iterator[bytes]] = operator.call,
    ) -> Restored[M]:
        """Load a snapshot without installing it. Raises the same errors as `restore`.

        Pass the result to `install`. This may run on another thread, as long as nothing is applied
        meanwhile.
        """
        # The new machine is checked by taking its snapshot. The runtime passes `_read_back` to do
        # that on the thread that will use the machine.
        self._executor.check_alive()
        self._check_no_snapshot()
        if iter(chunks) is chunks:  # an iterator, which can be read only once
            raise MisuseError(
                "chunks are read more than once: pass a list or another re-iterable object"
            )
        self._check_fits(description)
        digest = digest_of(chunks)
        if (digest.size, digest.value()) != (description.size, description.state_digest):
            raise SnapshotError(
                f"the snapshot is damaged: wrong digest after reading {digest.size} of "
                f"{description.size} bytes"
            )
        return self._load_snapshot(description, chunks, _read_back)

    def install(self, restored: Restored[M]) -> None:
        """Install the result of `restored`. Raises `SnapshotError` if it is outdated by now."""
        self._executor.check_alive()
        self._check_no_snapshot()
        self.finish_entry()
        description = restored.description
        self._check_fits(description)
        seal_trail(self)
        self._executor.sessions = restored.sessions
        stored.close(self.machine)
        self.machine = restored.machine
        stored.prepare(self.machine)
        stored.share_trust(self.machine, self._executor.trust)
        self._executor.savepoint = restored.savepoint
        self.configurations = description.configurations
        self.applied_below = description.chosen_below
        self.digest = description.log_digest
        self._executor.follow_machine()
        if self._executor.trail is not None:
            self._executor.trail.continue_at(self.applied_below)
        # The state is blank only if it comes straight from a backup, with no command run since.
        is_from_backup = self.applied_below >= RESTORED_FROM
        is_at_start = self.applied_below == self.configurations.start
        has_run = bool(self._executor.sessions) or self.origin is not None
        self.is_blank = is_from_backup and is_at_start and not has_run
        checksummer = restored._checksummer  # pyright: ignore[reportPrivateUsage] - same module
        if self._executor.observer is not None and checksummer is not None:
            self._executor.observer.on_install(checksummer)

    def _new_checksummer(self, machine: M) -> Checksummer | None:
        return None if self._executor.observer is None else Checksummer(machine)

    def _change(self, slot: int, change: Change) -> None:
        if not self.window:
            raise MisuseError("a membership change needs the log's window: pass it to Replica")
        changed = self.configurations.having_chosen(slot, change, self.window)
        self.configurations = changed.from_slot(slot + 1)

    @hosts_machines
    def _load_snapshot(
        self,
        description: Description,
        chunks: Iterable[bytes],
        read_back: Callable[[Callable[[], Iterator[bytes]]], Iterator[bytes]],
    ) -> Restored[M]:
        """Restore a machine and sessions from the chunks, and check that they round-trip."""
        try:
            machine = stored.fitted(self._executor.make(), description.active_version)
            machine.active_version = description.active_version
            sessions = Sessions.of_parts(_session_parts(chunks), self.limits)
            sessions.raise_level(description.format_level)
            follow_log(machine, sessions.origin, self._executor.incidents)
            self._executor.switch.restore(machine, machine_parts(chunks))
            checksummer = self._new_checksummer(machine)
            with stored.snapshots_of(machine, are_partial=description.is_partial):
                stream = read_back(partial(stream_of, sessions, machine, checksummer))
                digest = digest_of(stream)
                is_same = digest.value() == description.state_digest
                is_lossless = is_same or machine.has_converted(machine_parts(chunks))
            stored.adapt(machine)
        except SwitchError as error:
            raise SnapshotError(str(error)) from error
        except BaseException as error:
            if is_from_signal(error):
                raise
            raise SnapshotError(f"the snapshot cannot be restored: {words(error)}") from error
        if not is_lossless:
            raise SnapshotError("the restored machine's snapshot differs: check `restore`")
        savepoint = None
        if not machine.undoes_failures:
            savepoint = Savepoint(self._executor.make, description.active_version, chunks)
        return Restored(description, sessions, machine, savepoint, digest, checksummer)

    def _start_description(self) -> Description:
        """Return the description of a snapshot that starts now, without its size and digest."""
        return Description(
            chosen_below=self.applied_below,
            configurations=self.configurations.from_slot(self.applied_below),
            active_version=self.machine.active_version,
            limits=self.limits,
            log_digest=self.digest,
            state_digest=b"",
            size=0,
            is_partial=stored.takes_partial_snapshot(self.machine),
            format_level=level_of(self),
        )

    def _on_snapshot_end(
        self,
        stream: Iterator[bytes],
        before: Savepoint[M] | None,
        count: int,
        checksummer: Checksummer | None,
        description: Description | None,
        chunks: list[bytes],
    ) -> None:
        """Handle a finished or abandoned snapshot. A finished one becomes the new savepoint."""
        self._executor.snapshot = None
        if description is None:
            finish_snapshot(self.machine, stream)
        else:
            if before is not None and before is self._executor.savepoint:
                version = description.active_version
                later = before.steps[count:]
                self._executor.savepoint = Savepoint(self._executor.make, version, chunks, later)
            if self._executor.observer is not None and checksummer is not None:
                self._executor.observer.on_snapshot(description.chosen_below, checksummer)

    def _check_no_snapshot(self) -> None:
        if self._executor.snapshot is not None:
            raise MisuseError("a snapshot is being taken: read all its chunks, or close it")

    def _check_ready_to_apply(self, slot: int) -> None:
        self._executor.check_alive()
        if self._executor.snapshot is not None and not self.applies_during_snapshots:
            self._check_no_snapshot()
        if slot != self.applied_below:
            raise MisuseError(
                f"expected slot {self.applied_below}, got {slot}: apply the slots in order"
            )

    def _check_fits(self, description: Description) -> None:
        if description.chosen_below < self.applied_below:
            raise SnapshotError(
                f"the snapshot ends below slot {description.chosen_below}, but this replica is "
                f"already at slot {self.applied_below}"
            )
        if description.format_level > supported_level_of(self):
            raise SnapshotError(
                f"it has format level {description.format_level}, but this release supports only "
                f"{supported_level_of(self)}: install a newer one"
            )
        supported = stored.fitted(self.machine, description.active_version).version
        if not knows(supported, description.active_version):
            raise SnapshotError(
                f"it requires command version {version_text(description.active_version)}, but "
                f"this node supports only {version_text(self.machine.version)}: "
                f"{how_to_support(description.active_version, supported)}"
            )
        if description.limits != self.limits:
            raise SnapshotError(
                f"the snapshot was taken with {description.limits}: give this replica the same "
                "limits"
            )


# These are not methods, because each method of `Replica` is public.


def borrow_storage[M: StateMachine](replica: Replica[M], place: Place) -> None:
    """Let a replica restore a partial snapshot, with a copy of the storage at this place."""
    executor = executor_of(replica)
    executor.make = partial(stored.made_at, place, executor.make)


def reads_beside_snapshots[M: StateMachine](replica: Replica[M]) -> bool:
    """Whether two snapshots may be open at once. A user's `snapshot` need not allow that."""
    return replica.applies_during_snapshots and not has_own_snapshot(replica.machine)


def read_state[M: StateMachine](replica: Replica[M], checksummer: Checksummer) -> SnapshotStream:
    """Like `Replica.snapshot`, but only the checksummer learns of it. Raises `MachineError`.

    Unless the replica `reads_beside_snapshots`, it counts as a snapshot in progress.
    """
    executor = executor_of(replica)
    require_readable(own_machine(replica.machine))
    stream = executor.stream(checksummer)
    metadata = replica._start_description()  # pyright: ignore[reportPrivateUsage] - same module
    if reads_beside_snapshots(replica):
        return SnapshotStream(stream, metadata, lambda _description, _chunks: None, keeps=False)

    def on_end(_description: Description | None, _chunks: list[bytes]) -> None:
        executor.snapshot = None
        finish_snapshot(replica.machine, stream)

    executor.snapshot = SnapshotStream(stream, metadata, on_end, keeps=False)
    return executor.snapshot


def level_of[M: StateMachine](replica: Replica[M]) -> int:
    """Return the format level that the log has switched to, as of the last applied entry."""
    return executor_of(replica).sessions.level


def supported_level_of[M: StateMachine](replica: Replica[M]) -> int:
    """Return the highest format level that a replica's code supports."""
    return executor_of(replica).supported_level


def seal_trail[M: StateMachine](replica: Replica[M]) -> int:
    """Seal the trail, unless an entry is partly applied. Return the first slot that it lacks."""
    executor = executor_of(replica)
    if executor.trail is None:
        return 0
    if executor.finisher is None:
        executor.trail.seal()
    return executor.trail.sealed_below


def is_at_rest[M: StateMachine](replica: Replica[M]) -> bool:
    """Whether no snapshot and no partly applied entry is in progress."""
    executor = executor_of(replica)
    return executor.snapshot is None and executor.finisher is None


def come_to_rest[M: StateMachine](replica: Replica[M]) -> None:
    """Abandon the snapshot in progress, and complete the entry. Raises the errors of `apply`."""
    snapshot = executor_of(replica).snapshot
    if snapshot is not None:
        snapshot.close()
    replica.finish_entry()


def executor_of[M: StateMachine](replica: Replica[M]) -> Executor[M]:
    """Return the executor of a replica, which applications do not use."""
    return replica._executor  # pyright: ignore[reportPrivateUsage] - same module


def _skip_slot(machine: object) -> None:
    if isinstance(machine, Combined):
        machine.objects.skip_slot()


def _session_parts(chunks: Iterable[bytes]) -> Iterator[bytes]:
    for kind, part in parts_in(chunks):
        if kind is not PartKind.SESSIONS:
            return
        yield part


def _hash(record: object) -> bytes:
    return blake2b(_encode(record), digest_size=DIGEST_BYTES).digest()
