"""Runs requests on a state machine, and handles the commands that fail.

An error that occurs on every node becomes the command's result, and the command is undone. An error
that may be specific to one node stops that node, because its state could diverge.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, MutableSequence
from contextlib import suppress
from functools import partial
from itertools import chain
from traceback import clear_frames
from typing import Final, NoReturn, Protocol

from paxos._history.heap_checks import AMBIGUOUS, AmbiguousCommandError, is_ambiguous
from paxos._history.logged_migrations import apply_migrations
from paxos._history.removed_apply import RemovedApply
from paxos._history.rules import caches_large_results, has_revised_rules
from paxos._history.running_rules import hosts_machines, runs_commands
from paxos.codec._decision import MAX_VALUE_BYTES
from paxos.errors import FaultError
from paxos.log.entries import Entry
from paxos.state_machine._calls.combined import Combined, Fired, WithObjects
from paxos.state_machine._calls.journals import follow_log, journal_of
from paxos.state_machine._calls.sessions import (
    MAX_POSITION,
    NO_REQUEST,
    WHOLE_RESULTS,
    ActivateVersion,
    AddClass,
    Boundary,
    ClientRequest,
    CloseSession,
    ControlRequest,
    DetailedOutcome,
    KeepCalls,
    Migrate,
    ModeRequest,
    NameCaller,
    OpenSession,
    Origin,
    Outcome,
    RecordPart,
    Request,
    Seal,
    SessionID,
    SessionLimits,
    Sessions,
    Stamp,
    StartRecords,
    Verdict,
    answered,
    decode_requests,
)
from paxos.state_machine._classes.absent import how_to_support
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._declarations.effects import check_needs_no_objects
from paxos.state_machine._disk import stored
from paxos.state_machine._disk.migrations import why_refused, without_migrations
from paxos.state_machine._errors import (
    CommandError,
    MachineError,
    Reach,
    TooEarlyError,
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
from paxos.state_machine._fenced_calls import is_for_objects
from paxos.state_machine._incidents import FailedTimer, Incidents
from paxos.state_machine._inspection.checksums import Checksummer
from paxos.state_machine._inspection.logged_calls import name_of_call, why_slow
from paxos.state_machine._levels import LEVEL_1, NEWEST_LEVEL, split_level
from paxos.state_machine._once.applier import Applier, RecordListener
from paxos.state_machine._once.recorded import CallAmongRecordsError, recorded_of
from paxos.state_machine._once.switch import Switch, SwitchError, is_own_active
from paxos.state_machine._once.trail import ChangeSource, FiredTimer, NoObjects, Trail
from paxos.state_machine._replica.snapshots import PartKind, Savepoint, SnapshotStream, chunks_of
from paxos.state_machine._replica.tracing import RunningCall, Tracer
from paxos.state_machine._trust import Trust
from paxos.state_machine._types.versions import (
    BOOTSTRAP,
    joined,
    knows,
    version_text,
)

ENDLESS: Final = "EndlessRecursionError"
"""The name that clients see for a `RecursionError` that occurs on all nodes."""

CRASHED: Final = "the state machine failed with"
"""How the result of a command with a bug begins. It is replicated, so it never changes."""

MAX_MISTAKES = 16
"""The maximum length of `Replica.mistakes`."""

SLOW: Final = 0.2
"""How many seconds a command may take. A node that is blocked for longer may lose leadership."""

QUERY_LIMITS: Final = WHOLE_RESULTS
"""Query results are not cached, so they may be as large as a message."""

SWITCHES: Final = (StartRecords, AddClass, Boundary)
"""The requests after which no call of the user's class runs."""

_SWITCHED: Final = Outcome(None, 0, Verdict.ACTIVATED)
"""The outcome of a `ModeRequest`, a `Label` or a switch of formats, even if nothing changes."""


class ReplicaObserver(Protocol):
    """Learns of each change of a replica, right after it."""

    def on_entry(self, slot: int, entry: Entry[bytes], outcomes: list[Outcome]) -> None:
        """Handle an applied entry. An exception must stop the node."""

    def on_snapshot(self, applied_below: int, checksummer: Checksummer) -> None:
        """Handle a snapshot whose last chunk has been read."""

    def on_install(self, checksummer: Checksummer) -> None:
        """Handle a snapshot that has replaced the state."""


class SlowCommandError(MachineError):
    """A command or query took so long that its node may have lost leadership."""


class OutdatedError(FaultError):
    """The cluster has activated a version that this node's code does not support."""


class Executor[M: StateMachine]:
    """A machine with its client sessions. It runs the requests of one entry at a time."""

    @hosts_machines
    def __init__(
        self, make: Callable[[], M], limits: SessionLimits, clock: Callable[[], float] | None
    ) -> None:
        """`clock` only detects slow commands and queries."""
        self.machine = make()
        stored.forget_version(self.machine)
        check_needs_no_objects(type(self.machine))
        self.switch = Switch(self.machine)
        self.on_record: RecordListener | None = None
        self.defers_rows = False
        """Whether a service runs the statements of records later: see `Rows.is_deferred`."""

        self.accepts_rows_below = 0
        """The SQL of earlier slots may write other rows than their records say."""

        self.removed_apply: RemovedApply | None = None
        self.sessions = Sessions(limits)
        self.supported_level = NEWEST_LEVEL
        """The highest format level that this node may apply."""

        self.incidents = Incidents()
        self.trail: Trail | None = None
        self._marks: MutableSequence[int] = deque(maxlen=0)
        """Those of the trail, if there is one."""

        self._follow_log()
        self.savepoint = None if self.machine.undoes_failures else Savepoint(make)
        self.mistakes: deque[MachineError] = deque(maxlen=MAX_MISTAKES)
        self.tracer: Tracer | None = None
        """Runs each command, if it is set. Any thread may set it."""

        self.trust = Trust()
        stored.share_trust(self.machine, self.trust)
        self.observer: ReplicaObserver | None = None
        self.finisher: Callable[[], object] | None = None
        """Completes the entry that `Replica.apply_part` has started, if there is one."""

        self.snapshot: SnapshotStream | None = None
        """The snapshot in progress."""

        self.make = make
        self._limits = limits
        self._reported: set[tuple[str, ...]] = set()
        self._failure: FaultError | None = None
        self._slot = 0
        """The slot of the current entry."""

        self._clock = clock or _stopped_clock
        self._uncached_answers: dict[int, bytes] = {}
        """Results of the current entry that are too large to cache, by command index."""

        self._requests: list[Request | str] = []
        """The decoded commands of the current entry."""

        self._outcomes: list[Outcome] = []
        """The outcomes of those commands of the current entry that have run."""

        self.has_run_entry = False
        """Whether all commands and timers of an entry have run, so that `end_entry` is next."""

        self.fired: list[Fired] = []
        """The timers that ran at the end of the latest entry with commands."""

    @property
    def has_failed(self) -> bool:
        """Whether an error has made the state unusable."""
        return self._failure is not None

    @property
    def has_revised_rules(self) -> bool:
        """Whether the log has them. This also binds a typed machine inside the user's machine."""
        return has_revised_rules(self.machine)

    def _follow_log(self) -> None:
        follow_log(self.machine, self.sessions.origin, self.incidents)
        self.follow_machine()

    def keep_trail(self, trail: Trail) -> None:
        """Note what each entry does. Call this before the first."""
        self.trail = trail
        self._marks = trail.marks
        self.follow_machine()

    def follow_machine(self) -> None:
        """Look at the machine again, after it may have been replaced."""
        self._may_meet_old_calls = self.switch.blueprint is not None
        machine: object = self.machine
        self._objects: ChangeSource = NoObjects()
        if isinstance(machine, Combined):
            self._objects = machine.objects
        if self.trail is not None:
            self.trail.follow(self._objects)

    def check_alive(self) -> None:
        """Raise the error that has made the state unusable, if there is one."""
        if self._failure is not None:
            raise self._failure

    @hosts_machines
    @runs_commands
    def run_entry(
        self, slot: int, commands: tuple[bytes, ...], must_pause: Callable[[], bool] | None = None
    ) -> bool:
        """Run an entry's commands that have no outcome yet, and then the timers that are due.

        Return whether all have run.
        """
        outcomes = self._outcomes
        if not outcomes:
            self.fired = []
            self._slot = slot
            self._requests = decode_requests(commands)
        elif len(outcomes) == len(commands):
            return self.has_run_entry or self._run_timers(must_pause)
        apply_once = self.sessions.apply
        if self._may_meet_old_calls:
            self._may_meet_old_calls = recorded_of(self.machine) is None
            apply_once = self._apply_without_replay
        run = self._run if self.tracer is None else self._run_traced
        is_cached = self._is_cached
        clock = self._clock
        started = clock()
        for request in self._requests[len(outcomes) :]:
            if isinstance(request, ClientRequest):
                try:
                    outcome = apply_once(request, run, is_cached)
                except CallAmongRecordsError:
                    outcome = Outcome(request.session, request.sequence, Verdict.TOO_FAR_AHEAD)
            elif isinstance(request, Boundary) and not self._cross(request, must_pause):
                return False
            else:
                outcome = self._apply_control(request)
            ended = clock()
            if ended >= started + SLOW and not isinstance(request, (RecordPart, Boundary)):
                call = _call_in(commands[len(outcomes)])
                self._report_slow(self._where, "command", call, ended - started)
            started = ended
            outcomes.append(outcome)
            self._marks.append(self._objects.last)
            if must_pause is not None and must_pause():
                break
        return len(outcomes) == len(commands) and self._run_timers(must_pause)

    def _apply_without_replay(
        self,
        request: ClientRequest,
        run: Callable[[bytes], bytes],
        is_exempt: Callable[[bytes], bool] | None = None,
    ) -> Outcome:
        """Like `Sessions.apply`, for code that may be unable to run an old call of the class."""
        is_own = not is_for_objects(request.command) and recorded_of(self.machine) is None
        if is_own and not self.sessions.is_settled(request.session, request.sequence):
            self._require_replay()
            if self.removed_apply is not None:
                self.removed_apply.check_call(self.machine)
        return self.sessions.apply(request, run, is_exempt)

    def _require_replay(self) -> None:
        if is_own_active(self.machine) and self.switch.why_no_replay:
            self._stop(SwitchError(self.switch.why_no_replay))

    def _run_timers(self, must_pause: Callable[[], bool] | None) -> bool:
        """Run the commands of the timers that are due. Return False after a pause."""
        machine: object = self.machine
        if not isinstance(machine, Combined):
            return True
        while machine.objects.due_calls and (command := machine.take_due()) is not None:
            self._require_replay()
            if self.removed_apply is not None:
                self.removed_apply.check_timer(self.machine, self._slot)
            outcome = self._run_timer(command)
            if self.trail is not None:
                self.trail.add_timer(FiredTimer(machine.describe_taken(), command))
            if outcome.verdict is not Verdict.ANSWERED:
                self._on_failed_timer(machine, command, outcome)
            if must_pause is not None and must_pause():
                return False
        self.has_run_entry = True
        return True

    def _run_timer(self, command: bytes) -> Outcome:
        """Run the command of a timer."""
        where = f"slot {self._slot}, a timer"
        started = self._clock()
        outcome = answered(
            None, 0, self._run_traced, command, self._limits, is_exempt=lambda _: True
        )
        took = self._clock() - started
        self._uncached_answers.pop(self._position.place, None)
        self.fired.append(Fired(command, outcome))
        if took >= SLOW:
            self._report_slow(where, "command", command, took)
        return outcome

    def _on_failed_timer(self, machine: Combined, command: bytes, outcome: Outcome) -> None:
        """Report a failure that no client learns of, and keep the timer unless it was rejected."""
        machine.count_failure()
        name = name_of_call(command)
        text = f"{name} failed, and is not retried: `paxos history --command {name}` shows its call"
        self._report_once(
            f"slot {self._slot}, a timer", ("timer", name, outcome.verdict.name), text
        )
        # Only the outcome may decide, because a database replays nothing else of a failure.
        if outcome.verdict is not Verdict.REJECTED or is_crash(outcome):
            is_kept = machine.keep_taken(command, outcome.answer)
            failed = FailedTimer(name, self._slot)
            self.incidents.record_failed_timer(failed, is_kept=is_kept)

    def end_entry(self) -> tuple[list[Outcome], list[Outcome]]:
        """Return the entry's outcomes twice: as sessions cache them, and as clients get them.

        The first list is for the digest, so it ends with the outcomes of `fired`.
        """
        cached = self._outcomes
        self._requests = []
        self._outcomes = []
        self.has_run_entry = False
        outcomes = cached.copy()
        if self.fired:
            cached += [fired.outcome for fired in self.fired]
        if DetailedOutcome in map(type, cached):
            cached = [it.replicated if isinstance(it, DetailedOutcome) else it for it in cached]
        while self._uncached_answers:  # send them once, without caching
            index, answer = self._uncached_answers.popitem()
            outcome = outcomes[index]
            outcomes[index] = Outcome(outcome.session, outcome.sequence, Verdict.ANSWERED, answer)
        return cached, outcomes

    @hosts_machines
    def query(self, query: bytes, next_slot: int) -> Outcome:
        """Run a query. Raises `MachineError` if it fails with anything but a `CommandError`."""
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
                self._report_slow(f"before slot {next_slot}", "query", query, took)

    def _run_query(self, query: bytes) -> bytes:
        answer = self.machine.query(query)
        if type(answer) is not bytes:
            _reject_answer(answer)
        return answer

    def stream(self, checksummer: Checksummer | None = None) -> Iterator[bytes]:
        """Return the chunks of the current state. Raises `MachineError` if that fails."""
        try:
            return stream_of(self.sessions, self.machine, checksummer)
        except BaseException as error:
            if is_from_signal(error):
                raise
            raise MachineError(f"the machine's snapshot failed: {words(error)}") from error

    @property
    def _position(self) -> SessionID:
        """The slot of the running command, and its index in that slot's entry."""
        return SessionID(self._slot, len(self._outcomes))

    @property
    def _where(self) -> str:
        """The position of the running command, for messages."""
        slot, place = self._position
        return f"slot {slot}, command {place}"

    def _apply_control(self, request: ControlRequest | str) -> Outcome:
        """Apply a request that contains no command for the machine."""
        match request:
            case RecordPart():
                return self._apply_record(request)
            case Stamp() | NameCaller():
                self.sessions.label(request)
                return _SWITCHED
            case StartRecords() | AddClass() | KeepCalls() | Boundary() | Seal():
                return self._apply_mode_or_stop(request)
            case str():  # the result must not quote this error, whose text may change with msgspec
                return NO_REQUEST
            case Migrate():
                return self._migrate(request)
            case OpenSession(number):
                return self.sessions.open(self._position, number)
            case CloseSession(session):
                return self._close(session)
            case ActivateVersion(version, number) if version >= BOOTSTRAP:
                # This is not a real version: it encodes the origin. Only the first one counts.
                objects_version, position = divmod(version - BOOTSTRAP, MAX_POSITION)
                if self.sessions.origin is None:
                    self.sessions.origin = Origin(number, position, objects_version)
                    self._follow_log()
                return Outcome(None, number, Verdict.ACTIVATED)
            case _:
                _, level = split_level(request.version)
                return self._activate(request) if level == LEVEL_1 else self._raise_level(level)

    def _close(self, session: SessionID) -> Outcome:
        if self.trail is not None and session in self.sessions.callers:
            self.trail.add_closed(session, self.sessions.callers[session])
        return self.sessions.close(session)

    def _raise_level(self, level: int) -> Outcome:
        if level > self.supported_level:
            self._failure = OutdatedError(
                f"slot {self._slot} switches to format level {level}, but this release supports "
                f"only {self.supported_level}: install a newer one, and restart the node"
            )
            raise self._failure
        self.sessions.raise_level(level)
        return _SWITCHED

    def _apply_mode_or_stop(self, request: ModeRequest) -> Outcome:
        try:
            return self._apply_mode(request)
        except SwitchError as error:
            self._stop(error)

    def _apply_mode(self, request: ModeRequest) -> Outcome:
        match request:
            case StartRecords():
                self.switch.start_records(self.machine)
            case AddClass(version, number):
                is_new = not is_own_active(self.machine)
                return self._activate(ActivateVersion(version, number), starts_records=is_new)
            case KeepCalls():
                self.sessions.keeps_calls = recorded_of(self.machine) is None
            case Seal():
                self.switch.seal(self.machine, request)
            case Boundary():
                pass  # `_cross` has applied it
        return _SWITCHED

    def _cross(self, boundary: Boundary, must_pause: Callable[[], bool] | None) -> bool:
        """Apply a boundary, unless it is void. Return False after a pause."""
        is_overruled = self.sessions.keeps_calls and not boundary.is_unanimous
        if is_overruled or recorded_of(self.machine) is not None:
            return True
        try:
            is_complete = self.switch.cross(self.machine, boundary, self._slot, must_pause)
        except SwitchError as error:
            self._stop(error)
        except BaseException as error:  # noqa: BLE001 - an interrupt also leaves half a change
            self._fail(error)
        if is_complete:
            self.sessions.keeps_calls = False
        return is_complete

    def _stop(self, error: SwitchError) -> NoReturn:
        self._failure = error
        raise error

    def _apply_record(self, part: RecordPart) -> Outcome:
        """The outcome counts the steps that were looked at, which the log's digest then covers."""
        recorded = recorded_of(self.machine)
        if recorded is None:
            return NO_REQUEST
        applier = Applier(recorded, self.sessions, self.incidents, self._slot)
        try:
            if recorded.receipts is not None:
                rows = recorded.receipts.rows
                rows.is_deferred = self.defers_rows
                rows.accepts_differences = self._slot < self.accepts_rows_below
            outcomes = applier.apply(part)
        except BaseException as error:  # noqa: BLE001 - an interrupt also leaves half a change
            self._fail(error)
        if self.trail is not None:
            self.trail.add_steps(outcomes, applier.replaced, self.sessions)
        if self.on_record is not None:
            self.on_record(part, outcomes)
        return Outcome(None, len(outcomes), Verdict.ANSWERED)

    def _is_cached(self, command: bytes) -> bool:
        """Whether a large result is cached anyway. Otherwise, a lost reply loses a popped value."""
        return is_for_objects(command) and caches_large_results(self.machine)

    def _run_traced(self, command: bytes) -> bytes:
        tracer = self.tracer  # another thread may remove it
        if tracer is None:
            return self._run(command)
        index = len(self._outcomes) + len(self.fired)
        is_timer = index >= len(self._requests)
        return tracer(RunningCall(self._slot, index, is_timer, command), self._run)

    def _run(self, command: bytes, *, is_retry: bool = False) -> bytes:
        """Apply a command to the machine. Errors that occur on all nodes become results."""
        try:
            answer = self.machine.apply(command)
            if type(answer) is not bytes:
                _reject_answer(answer)
        except CommandError:  # its earlier changes are kept
            if self.savepoint is not None:
                self.savepoint.steps.append(command)
            raise
        except CallAmongRecordsError:
            raise
        except BaseException as caught:  # noqa: BLE001 - an interrupt also leaves half a change
            error = caught
        else:
            if self.savepoint is not None:
                self.savepoint.steps.append(command)
            if len(answer) > self._limits.answer_bytes and len(answer) <= MAX_VALUE_BYTES:
                self._uncached_answers[self._position.place] = answer
            return answer
        return self._handle_failure(command, error, is_retry=is_retry)

    def _handle_failure(self, command: bytes, error: BaseException, *, is_retry: bool) -> bytes:
        """Make an unexpected error the command's result, but only if it occurs on every node.

        Retry once if stack or resources ran out, and stop this node if the cause is local.
        """
        causes = causes_of(error, before=being_handled())
        reach = max(map(reach_of, causes))
        ambiguous = is_ambiguous(self.machine, self.sessions.origin)
        rule = why_refused(self.machine, error)
        self._undo(causes)
        journal = journal_of(self.machine)
        if journal is not None and not journal.drops_early_uses and _is_too_early(causes):
            journal.drops_early_uses = True
            try:
                return self._run(command, is_retry=is_retry)
            finally:
                journal.drops_early_uses = False
        if reach in {Reach.DEEP, Reach.SHORT} and not is_retry:
            return with_deeper_stack(partial(self._run, command, is_retry=True))
        if reach >= Reach.SHORT:
            self._fail(error)
        may_be_signal = not all(isinstance(cause, Exception) for cause in causes)
        if may_be_signal and not is_retry and not self._recurs(command, error):
            self._fail(error)
        self._report_error(error, ambiguous=ambiguous)
        # Exception messages differ between Python releases, so the result has only the name.
        name = ENDLESS if type(error) is RecursionError else type(error).__name__
        if rule:
            name += f": {rule}"
        result = CommandError(f"{CRASHED} {name}")
        stored.record_failure(self.machine, result)
        raise result from error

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
            if self.savepoint is not None:
                self.machine = self.savepoint.restored()
                self._follow_log()
        except Exception as failure:  # noqa: BLE001 - half a change is left
            self._fail(failure)
        self.shorten_savepoint()

    def shorten_savepoint(self, max_steps: int = 0) -> None:
        """Replace the savepoint if it has more than `max_steps` steps, to speed up later undos."""
        if self.savepoint is not None and len(self.savepoint.steps) > max_steps:
            with suppress(Exception):  # the old savepoint still works
                version = self.machine.active_version
                self.savepoint = Savepoint(self.make, version, self.stream())

    def _report_error(self, error: BaseException, *, ambiguous: bool) -> None:
        where = line_of(error)
        mistake = (type(error).__name__, where, *notes_of(error)[-1:])
        text = f"{words(error)} ({where})" if where else words(error)
        if ambiguous:
            text = f"{text}. {AMBIGUOUS}"
            self._report_once(
                self._where, ("ambiguous", *mistake), text, AmbiguousCommandError, error
            )
        else:
            self._report_once(self._where, mistake, text, cause=error)

    def _report_slow(self, where: str, kind: str, call: bytes, seconds: float) -> None:
        name = name_of_call(call)
        text = (
            f"{name} took {seconds:.1f} s. This node was blocked meanwhile, and may have lost "
            f"leadership: do less work in one {kind}"
        )
        if explanation := why_slow(self.machine, call):
            text = f"{text}. {explanation}"
        self._report_once(where, ("slow", kind, name), text, SlowCommandError)

    def _report_once(
        self,
        where: str,
        mistake: tuple[str, ...],
        text: str,
        kind: type[MachineError] = MachineError,
        cause: BaseException | None = None,
    ) -> None:
        """Add an error to `mistakes`, unless it was reported before."""
        if mistake in self._reported:
            return
        self._reported.add(mistake)
        mistakes = self.mistakes
        if len(mistakes) == MAX_MISTAKES and isinstance(mistakes[0], AmbiguousCommandError):
            del mistakes[1]  # a long replay must not push out the warning of lost data
        mistakes.append(kind(f"{where}: {text}"))
        mistakes[-1].__cause__ = cause

    def _migrate(self, request: Migrate) -> Outcome:
        def activate(version: int) -> None:
            self._activate(ActivateVersion(version, request.number))

        try:
            return apply_migrations(self.machine, request, activate)
        except OutdatedError:
            raise
        except BaseException as error:  # noqa: BLE001 - an interrupt also leaves half a change
            self._fail(error)

    def _activate(self, request: ActivateVersion, *, starts_records: bool = False) -> Outcome:
        self.machine = stored.fitted(self.machine, request.version)
        if not knows(self.machine.version, request.version):
            self._failure = OutdatedError(
                f"slot {self._slot} activates version {version_text(request.version)}, "
                f"but this node supports only {version_text(self.machine.version)}: "
                f"{how_to_support(request.version, self.machine.version)}, and restart the node"
            )
            raise self._failure
        version = request.version
        recorded = recorded_of(self.machine)
        machine: object = self.machine
        if recorded is not None and isinstance(machine, Combined):  # it may have just been fitted
            recorded.host = machine.record_host
        if recorded is not None and recorded.conversion is not None:
            # It may be from before the boundary. Now, only the record of a migration activates it.
            version = without_migrations(self.machine, version)
        self.machine.active_version = joined(version, self.machine.active_version)
        self._follow_log()
        if starts_records:  # before the storage would run the migrations by itself
            self.switch.start_records(self.machine)
        try:
            stored.prepare(self.machine)
        except MachineError as error:
            self._failure = error
            raise
        if self.savepoint is not None:
            self.savepoint.steps.append(self.machine.active_version)
        if self.sessions.origin is not None and isinstance(machine, WithObjects):
            machine.start_tokens_at(self.sessions.origin.position)
        return Outcome(None, request.number, Verdict.ACTIVATED)

    def _fail(self, error: BaseException) -> NoReturn:
        self._failure = MachineError(
            f"{self._where}: {words(error)}. This error may be specific to this node, so the node "
            "is stopping to avoid divergence. Fix the cause, and restart it"
        )
        stored.close(self.machine)  # its transaction may have a change without a receipt
        if isinstance(error, Exception):
            raise self._failure from error
        raise error


def is_crash(outcome: Outcome) -> bool:
    """Whether a command has failed with something other than a `CommandError`."""
    return outcome.verdict is Verdict.REJECTED and outcome.answer.startswith(CRASHED.encode())


@hosts_machines
def stream_of(
    sessions: Sessions, machine: StateMachine, checksummer: Checksummer | None = None
) -> Iterator[bytes]:
    """Yield the replicated state, which stays valid as long as the machine's snapshot does."""
    chunks = machine.snapshot()
    if checksummer is not None:
        chunks = checksummer.tap(iter(chunks))
    is_stable = machine.snapshot_is_stable
    parts = list(sessions.parts()) if is_stable else sessions.parts()
    of_sessions = ((PartKind.SESSIONS, part) for part in parts)
    of_machine = _as_machine_parts(iter(chunks))
    return chunks_of(chain(of_sessions, of_machine))


@hosts_machines
def _as_machine_parts(chunks: Iterator[bytes]) -> Iterator[tuple[PartKind, bytes]]:
    """Label a machine's chunks. If its `snapshot` is a generator, that runs only now."""
    for chunk in chunks:
        yield PartKind.MACHINE, chunk


def _is_too_early(causes: list[BaseException]) -> bool:
    """Whether only a use of an inactive version makes these errors specific to this node."""
    local = [cause for cause in causes if reach_of(cause) is Reach.HERE]
    return bool(local) and all(isinstance(cause, TooEarlyError) for cause in local)


def _call_in(command: bytes) -> bytes:
    """Return the call that a client's request contains, and any other command unchanged."""
    (request,) = decode_requests((command,))
    if isinstance(request, Migrate | ActivateVersion):
        return command[1:]  # without its format, it starts with a name, as a typed call does
    return request.command if isinstance(request, ClientRequest) else command


def _stopped_clock() -> float:
    """Return a constant time, by which no command is slow."""
    return 0.0


def _reject_answer(answer: object) -> NoReturn:
    raise TypeError(f"a machine must return bytes, not {type(answer).__name__}: encode it")
