"""One node's copy of the state machine, which applies chosen entries in slot order.

A replica holds the machine, the client sessions, and two digests for detecting divergence. The log
digest is a hash chain over each entry and its outcomes, so nodes that produced different results
for a command have different digests from that slot on. It is cheap, but misses differences that
have not affected a result yet. The state digest finds those too, and is computed with each
snapshot.

A replica does no I/O and uses no randomness. Its optional clock only detects slow commands.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from hashlib import blake2b
from inspect import isgeneratorfunction
from itertools import chain
from traceback import clear_frames
from typing import Any, Final, Generic, NoReturn, Protocol, TypeAlias, TypeVar, runtime_checkable

import msgspec
from msgspec.structs import replace

from paxos._legacy.names import compatible, get_hook
from paxos.codec.decision import MAX_VALUE_BYTES, UNREADABLE
from paxos.errors import FaultError, MisuseError
from paxos.log.entries import NO_CONFIGURATIONS, Change, Commands, Configurations, Entry
from paxos.state_machine._typed.versions import (
    BOOTSTRAP,
    OBJECTS_MARK,
    joined,
    knows,
    parts_of,
    version_text,
)
from paxos.state_machine.application import CommandError, MachineError, StateMachine
from paxos.state_machine.errors import (
    Reach,
    being_handled,
    causes_of,
    is_from_signal,
    line_of,
    notes_of,
    reach_of,
    traceable_interrupts,
    with_deeper_stack,
    words,
)
from paxos.state_machine.sessions import (
    DEFAULT_LIMITS,
    MAX_POSITION,
    ActivateVersion,
    ClientRequest,
    CloseSession,
    OpenSession,
    Origin,
    Outcome,
    Request,
    SessionID,
    SessionLimits,
    Sessions,
    Verdict,
    answered,
    decode_requests,
)
from paxos.state_machine.snapshots import (
    APPLIED_BELOW,
    DIGEST_BYTES,
    MAX_COMPARED,
    STATE_DIGESTS,
    Description,
    Digest,
    PartKind,
    Savepoint,
    SnapshotError,
    SnapshotStream,
    chunks_of,
    digest_key,
    digest_of,
    machine_parts,
    parts_in,
)

M = TypeVar("M", bound=StateMachine)

Make: TypeAlias = Callable[[], M]
"""A factory for a machine in its initial state: a class, or a function without arguments."""

ENDLESS: Final = "EndlessRecursionError"
"""The name that clients see for a `RecursionError` that occurs on all nodes."""

MAX_MISTAKES = 16
"""The maximum length of `Replica.mistakes`."""

MAX_STEPS: Final = 1 << 20
"""The maximum number of commands in a savepoint. Snapshots normally keep it far smaller."""

SAVEPOINT_CHECK_INTERVAL: Final = 1 << 12
"""How many slots are applied between two checks of `MAX_STEPS`."""

SLOW: Final = 0.2
"""How many seconds a command may take. A node that is blocked for longer may lose leadership."""

QUERY_LIMITS: Final = SessionLimits(window=1, answer_bytes=MAX_VALUE_BYTES)
"""Query results are not cached, so they may be as large as a message."""

CACHES_ALL: Final = 3
"""The first version of shared objects in which sessions cache results of any size."""

RESTORED_FROM: Final = 1 << 40
"""Only a cluster that was restored from a backup reaches this slot."""

_encode = msgspec.msgpack.Encoder().encode


@runtime_checkable
class WithObjects(Protocol):
    """The additional methods of machines that `paxos.objects.with_objects` creates."""

    @classmethod
    def for_log_of(cls, name: str) -> Any:
        """Return the class that runs this machine in a log created for the named machine."""

    def start_tokens_at(self, position: int) -> None:
        """Skip the fencing tokens below this position. Idempotent."""


def adapted(make: Make[M], name: str) -> Make[M]:
    """Adapt a machine factory to an existing log that was created for the named machine."""
    given: object = make
    return given.for_log_of(name) if isinstance(given, WithObjects) else make


class SlowCommandError(MachineError):
    """A command or query took so long that its node may have lost leadership."""


class OutdatedError(FaultError):
    """The cluster has activated a version that this node's code does not support."""


@dataclass(frozen=True, slots=True)
class Restored(Generic[M]):
    """A state that was loaded from a snapshot, but is not installed yet: see `Replica.restored`."""

    description: Description
    sessions: Sessions
    machine: M
    savepoint: Savepoint[M] | None
    digest: Digest


@compatible
class Replica(Generic[M]):
    """A state machine together with its sessions, membership and digests. Not thread-safe."""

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
        self._make = make
        self.machine = make()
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
        self.mistakes: deque[MachineError] = deque(maxlen=MAX_MISTAKES)
        """Unexpected errors of commands, for the caller to remove and log. Each distinct error is
        listed once. The messages may differ between nodes.
        """

        self.is_blank = True
        """True until a command is applied after the cluster was created or restored."""

        self._clock = clock or _stopped_clock
        self._uncached_answers: dict[int, bytes] = {}
        """Results of the current entry that are too large to cache, by command index."""

        self._requests: list[Request | str] = []
        """The decoded commands of the current entry."""

        self._outcomes: list[Outcome] = []
        """The outcomes of those commands of the current entry that have run."""

        self._finisher: Callable[[], object] | None = None
        """Completes the entry that `apply_part` has started, if there is one."""

        self._reported: set[tuple[str, ...]] = set()
        self._sessions = Sessions(limits)
        self._failure: FaultError | None = None
        self._snapshot: SnapshotStream | None = None
        self._newest: Description | None = None
        """The newest snapshot, as this code would write it."""

        self._savepoint = None if self.machine.undoes_failures else Savepoint(make)

    @property
    def applies_during_snapshots(self) -> bool:
        """Whether the machine sets `snapshot_is_stable`.

        :meta private:
        """
        return bool(get_hook(self.machine, "snapshot_is_stable"))

    @property
    def sessions(self) -> int:
        """The number of open sessions."""
        return len(self._sessions)

    @property
    def origin(self) -> Origin | None:
        """The origin of the cluster, if its log has recorded one."""
        return self._sessions.origin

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
        self._check_ready_to_apply(slot)
        outcomes: list[Outcome] = []
        digest_input: tuple[object, ...] = (self.digest, slot)
        if isinstance(entry, Commands):
            outcomes = self._outcomes
            if len(outcomes) < len(entry.commands):  # `apply_part` may have run some or all
                self._run_commands(entry.commands)
            self._requests = []
            self._outcomes = []
            self._finisher = None
            self.is_blank = False
            digest_input = (*digest_input, entry.commands, outcomes)
        elif isinstance(entry, Change):
            self._change(slot, entry)
            digest_input = (*digest_input, entry.configuration)
        self.digest = _hash(digest_input)
        self.applied_below = slot + 1
        if slot % SAVEPOINT_CHECK_INTERVAL == 0:
            self._shorten_savepoint(MAX_STEPS)
        while self._uncached_answers:  # send them once, without caching
            index, answer = self._uncached_answers.popitem()
            outcome = outcomes[index]
            outcomes[index] = Outcome(outcome.session, outcome.sequence, Verdict.ANSWERED, answer)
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
        self._finisher = finish
        self._run_commands(entry.commands, must_pause)
        return len(self._outcomes) == len(entry.commands)

    def _run_commands(
        self, commands: tuple[bytes, ...], must_pause: Callable[[], bool] | None = None
    ) -> None:
        """Run those commands of the current entry that have no outcome yet."""
        outcomes = self._outcomes
        if not outcomes:
            self._requests = decode_requests(commands)
        apply_once = self._sessions.apply
        run = self._run
        is_cached = self._is_cached
        clock = self._clock
        started = clock()
        for request in self._requests[len(outcomes) :]:
            if isinstance(request, ClientRequest):
                outcome = apply_once(request, run, is_cached)
            else:
                outcome = self._apply_control(request)
            ended = clock()
            if ended >= started + SLOW:
                call = _call_in(commands[len(outcomes)])
                self._report_slow(self._where, "command", call, ended - started)
            started = ended
            outcomes.append(outcome)
            if must_pause is not None and must_pause():
                return

    def finish_entry(self) -> None:
        """Complete the entry that `apply_part` has started, if there is one.

        :meta private:
        """
        if self._finisher is not None:
            self._finisher()

    def query(self, query: bytes) -> Outcome:
        """Run a query on the current state.

        For a linearizable read, first wait until the log's read point has been applied.

        Raises:
            MachineError: The query raised an unexpected exception, or called `sys.exit`.
        """
        self._check_alive()
        # A query has no session or sequence number, so its outcome starts with `None, 0`.
        if query == STATE_DIGESTS.payload:
            return Outcome(None, 0, Verdict.ANSWERED, _encode(self._state_digests()))
        if query == APPLIED_BELOW.payload:
            return Outcome(None, 0, Verdict.ANSWERED, _encode(self.applied_below))
        clock = self._clock
        started = clock()
        try:
            return answered(None, 0, self._run_query, query, QUERY_LIMITS)
        except BaseException as error:
            if is_from_signal(error):
                raise
            raise MachineError(f"a query failed: {words(error)}") from error
        finally:
            took = clock() - started
            if took >= SLOW:
                self._report_slow(f"before slot {self.applied_below}", "query", query, took)

    def _run_query(self, query: bytes) -> bytes:
        answer = self.machine.query(query)
        if type(answer) is not bytes:
            _reject_answer(answer)
        return answer

    def snapshot(self) -> SnapshotStream:
        """Start a snapshot of the current state, and return an iterator over its chunks.

        The caller can do other work, such as sending heartbeats, between chunks. Unless the machine
        sets `snapshot_is_stable`, nothing can be applied until the iterator is exhausted or closed.

        Raises:
            MachineError: The machine's `snapshot` failed.
        """
        self._check_alive()
        self._check_no_snapshot()
        self.finish_entry()
        savepoint = self._savepoint
        step_count = 0 if savepoint is None else len(savepoint.steps)
        on_end = partial(self._on_snapshot_end, savepoint, step_count)
        metadata = self._start_description()
        keeps_chunks = savepoint is not None  # they become the next savepoint
        self._snapshot = SnapshotStream(self._stream(), metadata, on_end, keeps=keeps_chunks)
        return self._snapshot

    def state_digest(self) -> bytes:
        """Return the digest of the whole state. This takes as long as a snapshot.

        It is equal on all nodes that have applied the same slots.
        """
        self._check_alive()
        self._check_no_snapshot()
        self.finish_entry()
        return digest_of(self._stream()).value()

    def _state_digests(self) -> dict[int, bytes]:
        """Return the digests of the newest snapshot and, if it is small, the current state.

        The keys are those of `digest_key`.
        """
        digests: dict[int, bytes] = {}
        code_version = self.machine.version
        newest = self._newest
        if newest is not None:
            key = digest_key(newest.chosen_below, newest.size, newest.active_version, code_version)
            digests[key] = newest.state_digest
        # Hash the current state only if no snapshot or partly applied entry is in progress.
        is_at_rest = self._snapshot is None and self._finisher is None
        if is_at_rest and (newest is None or newest.size <= MAX_COMPARED):
            digest = digest_of(self._stream())
            key = digest_key(
                self.applied_below, digest.size, self.machine.active_version, code_version
            )
            digests[key] = digest.value()
        return digests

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
        get_hook(self, "install")(self.restored(description, chunks))

    def restored(self, description: Description, chunks: Iterable[bytes]) -> Restored[M]:
        """Load a snapshot without installing it. Raises the same errors as `restore`.

        Pass the result to `install`. This may run on another thread, as long as nothing is applied
        meanwhile.
        """
        self._check_alive()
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
        return self._load_snapshot(description, chunks)

    def install(self, restored: Restored[M]) -> None:
        """Install the result of `restored`. Raises `SnapshotError` if it is outdated by now."""
        self._check_alive()
        self._check_no_snapshot()
        self.finish_entry()
        description = restored.description
        self._check_fits(description)
        self._sessions = restored.sessions
        self.machine = restored.machine
        self._savepoint = restored.savepoint
        self.configurations = description.configurations
        self.applied_below = description.chosen_below
        self.digest = description.log_digest
        digest = restored.digest
        self._newest = replace(description, size=digest.size, state_digest=digest.value())
        # The state is blank only if it comes straight from a backup, with no command run since.
        is_from_backup = self.applied_below >= RESTORED_FROM
        is_at_start = self.applied_below == self.configurations.start
        has_run = bool(self._sessions) or self.origin is not None
        self.is_blank = is_from_backup and is_at_start and not has_run

    @property
    def _position(self) -> SessionID:
        """The slot of the running command, and its index in that slot's entry."""
        return SessionID(self.applied_below, len(self._outcomes))

    @property
    def _where(self) -> str:
        """The position of the running command, for messages."""
        slot, place = self._position
        return f"slot {slot}, command {place}"

    def _apply_control(
        self, request: OpenSession | CloseSession | ActivateVersion | str
    ) -> Outcome:
        """Apply a request that contains no command for the machine."""
        match request:
            case str():  # the result must not quote this error, whose text may change with msgspec
                return Outcome(None, 0, Verdict.MALFORMED, b"this is no request")
            case OpenSession(number):
                return self._sessions.open(self._position, number)
            case CloseSession(session):
                return self._sessions.close(session)
            case ActivateVersion(version, number) if version >= BOOTSTRAP:
                # This is not a real version: it encodes the origin. Only the first one counts.
                objects_version, position = divmod(version - BOOTSTRAP, MAX_POSITION)
                self._sessions.origin = self.origin or Origin(number, position, objects_version)
                return Outcome(None, number, Verdict.ACTIVATED)
            case _:
                return self._activate(request)

    def _is_cached(self, command: bytes) -> bool:
        """Whether a large result is cached anyway. Otherwise, a lost reply loses a popped value."""
        objects_version, _ = parts_of(self.machine.active_version)
        return command.startswith(OBJECTS_MARK) and objects_version >= CACHES_ALL

    def _run(self, command: bytes, *, is_retry: bool = False) -> bytes:
        """Apply a command to the machine. Errors that occur on all nodes become results."""
        try:
            answer = self.machine.apply(command)
            if type(answer) is not bytes:
                _reject_answer(answer)
        except CommandError:  # its earlier changes are kept
            if self._savepoint is not None:
                self._savepoint.steps.append(command)
            raise
        except BaseException as caught:  # noqa: BLE001 - an interrupt also leaves half a change
            error = caught
        else:
            if self._savepoint is not None:
                self._savepoint.steps.append(command)
            if self.limits.answer_bytes < len(answer) <= MAX_VALUE_BYTES:
                self._uncached_answers[self._position.place] = answer
            return answer
        return self._handle_failure(command, error, is_retry=is_retry)

    def _handle_failure(self, command: bytes, error: BaseException, *, is_retry: bool) -> bytes:
        """Make an unexpected error the command's result, but only if it occurs on every node.

        Retry once if stack or resources ran out, and stop this node if the cause is local.
        """
        causes = causes_of(error, before=being_handled())
        reach = max(map(reach_of, causes))
        self._undo(causes)
        if reach in {Reach.DEEP, Reach.SHORT} and not is_retry:
            return with_deeper_stack(partial(self._run, command, is_retry=True))
        if reach >= Reach.SHORT:
            self._fail(error)
        may_be_signal = not all(isinstance(cause, Exception) for cause in causes)
        if may_be_signal and not is_retry and not self._recurs(command, error):
            self._fail(error)
        self._report_error(error)
        # Exception messages differ between Python releases, so the result has only the name.
        name = ENDLESS if type(error) is RecursionError else type(error).__name__
        raise CommandError(f"the state machine failed with {name}") from error

    def _recurs(self, command: bytes, error: BaseException) -> bool:
        """Whether a command fails the same way when rerun. If not, a signal caused the failure."""
        try:
            with traceable_interrupts():
                self._run(command, is_retry=True)
        except CommandError as again:
            return type(again.__cause__) is type(error)
        return False

    def _undo(self, errors: Iterable[BaseException]) -> None:
        """Undo the changes of a command that failed with these errors.

        Generators that the command left open are closed now, not when the garbage collector runs.
        """
        try:
            for error in errors:
                self.machine.run_undone(partial(clear_frames, error.__traceback__))
            if self._savepoint is not None:
                self.machine = self._savepoint.restored()
        except Exception as failure:  # noqa: BLE001 - half a change is left
            self._fail(failure)
        self._shorten_savepoint()

    def _shorten_savepoint(self, max_steps: int = 0) -> None:
        """Replace the savepoint if it has more than `max_steps` steps, to speed up later undos."""
        if self._savepoint is not None and len(self._savepoint.steps) > max_steps:
            with suppress(Exception):  # the old savepoint still works
                version = self.machine.active_version
                self._savepoint = Savepoint(self._make, version, self._stream())

    def _report_error(self, error: BaseException) -> None:
        where = line_of(error)
        mistake = (type(error).__name__, where, *notes_of(error)[-1:])
        text = f"{words(error)} ({where})" if where else words(error)
        self._report_once(self._where, mistake, text)

    def _report_slow(self, where: str, kind: str, call: bytes, seconds: float) -> None:
        name = repr(call[:40])
        with suppress(*UNREADABLE):
            match msgspec.msgpack.decode(call.removeprefix(OBJECTS_MARK)):
                case [str(typed), *_]:
                    name = typed
                case _:
                    pass
        text = (
            f"{name} took {seconds:.1f} s. This node was blocked meanwhile, and may have lost "
            f"leadership: do less work in one {kind}"
        )
        self._report_once(where, ("slow", name), text, SlowCommandError)

    def _report_once(
        self,
        where: str,
        mistake: tuple[str, ...],
        text: str,
        kind: type[MachineError] = MachineError,
    ) -> None:
        """Add an error to `mistakes`, unless it was reported before."""
        if mistake not in self._reported:
            self._reported.add(mistake)
            self.mistakes.append(kind(f"{where}: {text}"))

    def _activate(self, request: ActivateVersion) -> Outcome:
        if not knows(self.machine.version, request.version):
            self._failure = OutdatedError(
                f"slot {self.applied_below} activates version {version_text(request.version)}, "
                f"but this node supports only {version_text(self.machine.version)}: install "
                "newer code, and restart the node"
            )
            raise self._failure
        self.machine.active_version = joined(request.version, self.machine.active_version)
        if self._savepoint is not None:
            self._savepoint.steps.append(self.machine.active_version)
        machine: object = self.machine
        if self.origin is not None and isinstance(machine, WithObjects):
            machine.start_tokens_at(self.origin.position)
        return Outcome(None, request.number, Verdict.ACTIVATED)

    def _fail(self, error: BaseException) -> NoReturn:
        self._failure = MachineError(
            f"{self._where}: {words(error)}. This error may be specific to this node, so the node "
            "is stopping to avoid divergence. Fix the cause, and restart it"
        )
        if isinstance(error, Exception):
            raise self._failure from error
        raise error

    def _change(self, slot: int, change: Change) -> None:
        if not self.window:
            raise MisuseError("a membership change needs the log's window: pass it to Replica")
        changed = self.configurations.having_chosen(slot, change, self.window)
        self.configurations = changed.from_slot(slot + 1)

    def _load_snapshot(self, description: Description, chunks: Iterable[bytes]) -> Restored[M]:
        """Restore a machine and sessions from the chunks, and check that they round-trip."""
        try:
            machine = self._make()
            machine.active_version = description.active_version
            sessions = Sessions.of_parts(_session_parts(chunks), self.limits)
            machine.restore(machine_parts(chunks))
            digest = digest_of(_stream(sessions, machine))
            is_same = digest.value() == description.state_digest
            is_lossless = is_same or machine.has_converted(machine_parts(chunks))
        except BaseException as error:
            if is_from_signal(error):
                raise
            raise SnapshotError(f"the snapshot cannot be restored: {words(error)}") from error
        if not is_lossless:
            raise SnapshotError("the restored machine's snapshot differs: check `restore`")
        savepoint = None
        if not machine.undoes_failures:
            savepoint = Savepoint(self._make, description.active_version, chunks)
        return Restored(description, sessions, machine, savepoint, digest)

    def _stream(self) -> Iterator[bytes]:
        try:
            return _stream(self._sessions, self.machine)
        except BaseException as error:
            if is_from_signal(error):
                raise
            raise MachineError(f"the machine's snapshot failed: {words(error)}") from error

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
        )

    def _on_snapshot_end(
        self,
        before: Savepoint[M] | None,
        count: int,
        description: Description | None,
        chunks: list[bytes],
    ) -> None:
        """Handle a finished or abandoned snapshot. A finished one becomes the new savepoint."""
        self._snapshot = None
        if description is not None:
            self._newest = description
            if before is not None and before is self._savepoint:
                version = description.active_version
                later = before.steps[count:]
                self._savepoint = Savepoint(self._make, version, chunks, later)

    def _check_alive(self) -> None:
        if self._failure is not None:
            raise self._failure

    def _check_no_snapshot(self) -> None:
        if self._snapshot is not None:
            raise MisuseError("a snapshot is being taken: read all its chunks, or close it")

    def _check_ready_to_apply(self, slot: int) -> None:
        self._check_alive()
        if self._snapshot is not None and not self.applies_during_snapshots:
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
        if not knows(self.machine.version, description.active_version):
            raise SnapshotError(
                f"it requires command version {version_text(description.active_version)}, but "
                f"this node supports only {version_text(self.machine.version)}: install newer code"
            )
        if description.limits != self.limits:
            raise SnapshotError(
                f"the snapshot was taken with {description.limits}: give this replica the same "
                "limits"
            )


def _stream(sessions: Sessions, machine: StateMachine) -> Iterator[bytes]:
    """Yield the replicated state, which stays valid as long as the machine's snapshot does."""
    chunks = machine.snapshot()
    is_stable = get_hook(machine, "snapshot_is_stable")
    parts = list(sessions.parts()) if is_stable else sessions.parts()
    of_sessions = ((PartKind.SESSIONS, part) for part in parts)
    of_machine = ((PartKind.MACHINE, chunk) for chunk in chunks)
    return chunks_of(chain(of_sessions, of_machine))


def _session_parts(chunks: Iterable[bytes]) -> Iterator[bytes]:
    for kind, part in parts_in(chunks):
        if kind is not PartKind.SESSIONS:
            return
        yield part


def _call_in(command: bytes) -> bytes:
    """Return the call that a client's request contains, and any other command unchanged."""
    (request,) = decode_requests((command,))
    return request.command if isinstance(request, ClientRequest) else command


def _hash(record: object) -> bytes:
    return blake2b(_encode(record), digest_size=DIGEST_BYTES).digest()


def _stopped_clock() -> float:
    """Return a constant time, by which no command is slow."""
    return 0.0


def _reject_answer(answer: object) -> NoReturn:
    raise TypeError(f"a machine must return bytes, not {type(answer).__name__}: encode it")
