"""One node's copy of the application: applies chosen entries, slot by slot.

A replica holds the machine, the clients' sessions, and two digests that make copies comparable. The
digest of the log covers each entry with its outcomes, and the digest before it. So nodes that
answered one command differently have different digests from that slot on. It costs little, but
misses a difference that has not shown in an answer yet. The digest of the state finds that, too. It
is computed with each snapshot.

A replica does no I/O, reads no clock and draws no random numbers.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from hashlib import blake2b
from inspect import isgeneratorfunction
from itertools import chain, takewhile
from traceback import clear_frames
from typing import Any, Final, Generic, NoReturn, Protocol, TypeAlias, TypeVar, runtime_checkable

import msgspec

from paxos.codec.decision import MAX_VALUE_BYTES, UNREADABLE, MalformedError
from paxos.errors import FaultError, MisuseError
from paxos.log.entries import NO_CONFIGURATIONS, Change, Commands, Configurations, Entry
from paxos.state_machine._typed.chunking import NESTED_ITEMS_A_PART
from paxos.state_machine._typed.versions import BOOTSTRAP, joined, knows, version_text
from paxos.state_machine.application import CommandError, MachineError, StateMachine
from paxos.state_machine.errors import (
    Reach,
    being_handled,
    causes_of,
    is_of_signal,
    line_of,
    notes_of,
    reach_of,
    traceable_interrupts,
    with_more_room,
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
    SessionID,
    SessionLimits,
    Sessions,
    Verdict,
    answered,
    decode_request,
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
    digest_of,
    machine_parts,
    parts_in,
)

M = TypeVar("M", bound=StateMachine)

Make: TypeAlias = Callable[[], M]
"""Makes a machine in its initial state: a class, or a function without arguments."""

ENDLESS: Final = "EndlessRecursionError"
"""The name of a `RecursionError` that all nodes meet, in answers."""

MAX_MISTAKES = 16
"""How many errors of a machine a replica remembers until they are taken."""

MAX_STEPS: Final = 1 << 20
"""How many commands are kept to undo one. A node takes its next snapshot long before."""

SLOTS_KEPT: Final = 1 << 12
"""How many slots are applied before their number is checked again."""

SLOW: Final = 0.2
"""How many seconds a command may take. A node that is silent for longer may lose the leadership."""

QUERY_LIMITS: Final = SessionLimits(window=1, answer_bytes=MAX_VALUE_BYTES)
"""Answers to queries are not kept, so they may be as large as a message."""

RESTORED_FROM: Final = 1 << 40
"""Only a cluster that was restored from a backup reaches this slot."""

_encode = msgspec.msgpack.Encoder().encode


@runtime_checkable
class WithObjects(Protocol):
    """What the machines of `paxos.objects.with_objects` offer beyond a `StateMachine`."""

    @classmethod
    def for_log_of(cls, name: str) -> Any:
        """Return the class that runs this machine in a log of the machine with this name."""

    def start_tokens_at(self, position: int) -> None:
        """Skip the fencing tokens below this position. Repeating this has no effect."""


def adapted(make: Make[M], name: str) -> Make[M]:
    """Return what makes this machine for an existing log of the machine with this name."""
    given: object = make
    return given.for_log_of(name) if isinstance(given, WithObjects) else make


class SlowCommandError(MachineError):
    """A command or query took so long that its node may have lost the leadership."""


class OutdatedError(FaultError):
    """The log has activated a version of the commands that this node's code does not know."""


@dataclass(frozen=True, slots=True)
class Restored(Generic[M]):
    """The state from a snapshot, restored beside a replica: see `Replica.restored`."""

    description: Description
    sessions: Sessions
    machine: M
    savepoint: Savepoint[M] | None
    digest: Digest


class Replica(Generic[M]):
    """A machine, and everything that is replicated with it. Belongs to one thread."""

    def __init__(
        self,
        make: Make[M],
        *,
        limits: SessionLimits = DEFAULT_LIMITS,
        configurations: Configurations = NO_CONFIGURATIONS,
        window: int = 0,
        clock: Callable[[], float] | None = None,
    ) -> None:
        """Begin before slot 0.

        `window` is that of the log: a change of members takes effect so many slots later. A log
        with fixed members needs none. With a `clock` (seconds, monotonic), slow commands and
        queries are listed among the `mistakes`.
        """
        self._make = make
        self.machine = make()
        if self.machine.snapshot_stays and isgeneratorfunction(self.machine.snapshot):
            raise MisuseError("a generator begins too late: let `snapshot` copy, and return one")
        self.limits = limits
        self.configurations = configurations
        self.window = window
        self.applied_below = 0
        """All slots below this one are applied."""
        self.digest = _hash(limits)
        """The digest of all applied entries and answers. Equal on all nodes that have applied the
        same slots."""
        self.mistakes: deque[MachineError] = deque(maxlen=MAX_MISTAKES)
        """Errors of commands, in words that may differ between nodes, for the text log. Take them
        from here. Each error is listed once, however often it occurs."""

        self.is_blank = True
        """Whether no command was applied since the cluster was created or restored."""

        self._clock = clock
        self._unkept: dict[int, bytes] = {}
        """Answers of the current entry that no session keeps, by their place in it."""

        self._named: set[tuple[str, ...]] = set()
        self._sessions = Sessions(limits)
        self._failure: FaultError | None = None
        self._taking: SnapshotStream | None = None
        self._newest: tuple[int, int, bytes] | None = None
        """The slot, size and digest of the newest snapshot, as this code would write it."""

        self._savepoint = None if self.machine.undoes_failures else Savepoint(make)

    @property
    def sessions(self) -> int:
        """The number of open sessions."""
        return len(self._sessions)

    @property
    def origin(self) -> Origin | None:
        """The origin of the cluster, if its log has recorded one."""
        return self._sessions.origin

    def apply(self, slot: int, entry: Entry[bytes]) -> list[Outcome]:
        """Apply the entry of this slot; return one outcome for each command, in order.

        Raises `MachineError` if the machine fails with an error that may be limited to this node,
        and `OutdatedError` if its code is too old. This replica can then no longer be used, and the
        node must stop. Raises `MisuseError` for a slot that is not the next, and while a snapshot
        is being taken.
        """
        self._check_ready_to_apply(slot)
        outcomes: list[Outcome] = []
        record: tuple[object, ...] = (self.digest, slot)
        if isinstance(entry, Commands):
            clock, self.is_blank = self._clock, False
            began = 0.0 if clock is None else clock()
            for place, command in enumerate(entry.commands):
                outcomes.append(self._apply_command(SessionID(slot, place), command))
                if clock is not None:
                    ended = clock()
                    if ended >= began + SLOW:
                        call = getattr(decode_request(command), "command", command)
                        where = f"slot {slot}, command {place}"
                        self._remember_slow(where, "command", call, ended - began)
                    began = ended
            record = (*record, entry.commands, outcomes)
        elif isinstance(entry, Change):
            self._change(slot, entry)
            record = (*record, entry.configuration)
        self.digest = _hash(record)
        self.applied_below = slot + 1
        if not slot % SLOTS_KEPT:
            self._shorten_savepoint(MAX_STEPS)
        while self._unkept:  # their clients get them now
            place, answer = self._unkept.popitem()
            asked = outcomes[place]
            outcomes[place] = Outcome(asked.session, asked.sequence, Verdict.ANSWERED, answer)
        return outcomes

    def query(self, query: bytes) -> Outcome:
        """Run a query on the current state. Raises `MachineError` if it fails, even by `sys.exit`.

        The log's read points tell when the state is recent enough.
        """
        self._check_alive()
        if query == STATE_DIGESTS.payload:
            return Outcome(None, 0, Verdict.ANSWERED, _encode(self._state_digests()))
        if query == APPLIED_BELOW.payload:
            return Outcome(None, 0, Verdict.ANSWERED, _encode(self.applied_below))
        clock = self._clock or float
        began = clock()
        try:
            return answered(None, 0, lambda it: _bytes(self.machine.query(it)), query, QUERY_LIMITS)
        except BaseException as error:
            if is_of_signal(error):
                raise
            raise MachineError(f"a query failed: {words(error)}") from error
        finally:
            if (took := clock() - began) >= SLOW:
                self._remember_slow(f"before slot {self.applied_below}", "query", query, took)

    def snapshot(self) -> SnapshotStream:
        """Begin to take a snapshot of this moment: an iterator over its chunks.

        Take a chunk, handle the heartbeats, take the next. Unless `snapshot_stays` is true, nothing
        can be applied before the last chunk is taken or this is closed; the log goes on meanwhile.
        Raises `MachineError` if the machine fails.
        """
        self._check_alive()
        self._check_not_taking()
        before = self._savepoint
        ended = partial(self._ended_taking, before, len(before.steps) if before else 0)
        begun, keeps = self._begun_description(), before is not None
        self._taking = SnapshotStream(self._stream(), begun, ended, keeps=keeps)
        return self._taking

    def state_digest(self) -> bytes:
        """The digest of the whole state: equal on all nodes that have applied the same slots.

        It takes as long as a snapshot.
        """
        self._check_alive()
        self._check_not_taking()
        return digest_of(self._stream()).value()

    def _state_digests(self) -> dict[int, bytes]:
        """The digest of the newest snapshot, and of this moment if the state is small, by slot.

        Releases before 0.4 cut large states into other parts, so their digests differ. A negated
        slot keeps the two kinds from being compared.
        """
        found = [] if self._newest is None else [self._newest]
        if self._taking is None and all(size <= MAX_COMPARED for _, size, _ in found):
            digest = digest_of(self._stream())
            found.append((self.applied_below, digest.size, digest.value()))
        return {slot if size <= NESTED_ITEMS_A_PART else -slot: it for slot, size, it in found}

    def restore(self, description: Description, chunks: Iterable[bytes]) -> None:
        """Replace the state by that of a snapshot.

        Raises `SnapshotError` if the snapshot is damaged, older than this state, or does not fit
        this machine; then nothing has changed. The chunks are read more than once, because the
        digest is checked before the machine gets any of them.
        """
        self.take_on(self.restored(description, chunks))

    def restored(self, description: Description, chunks: Iterable[bytes]) -> Restored[M]:
        """Restore a snapshot beside this replica, without changing it.

        Raises the errors of `restore`.

        So a snapshot can be tried before it is installed; on another thread, too, as long as
        nothing is applied meanwhile.
        """
        self._check_alive()
        self._check_not_taking()
        if iter(chunks) is chunks:
            raise MisuseError(
                "chunks are read more than once: give a list, or what opens its file anew"
            )
        self._check_fits(description)
        found = digest_of(chunks)
        if (found.size, found.value()) != (description.size, description.state_digest):
            raise SnapshotError(f"damaged: {found.size} of {description.size} bytes, or other ones")
        return self._brought_to_life(description, chunks)

    def take_on(self, restored: Restored[M]) -> None:
        """Replace the state by a restored one. Raises `SnapshotError` if that is older by now."""
        self._check_alive()
        self._check_not_taking()
        description = restored.description
        self._check_fits(description)
        self._sessions, self.machine = restored.sessions, restored.machine
        self._savepoint = restored.savepoint
        self.configurations = description.configurations
        self.applied_below = description.chosen_below
        self.digest = description.log_digest
        self._newest = self.applied_below, restored.digest.size, restored.digest.value()
        is_first = RESTORED_FROM <= self.applied_below == self.configurations.start
        self.is_blank = is_first and not self._sessions and self.origin is None

    def _apply_command(self, here: SessionID, command: bytes) -> Outcome:
        try:
            request = decode_request(command)
        except MalformedError:
            # A library's release may change the error's text, so the answer must not contain it.
            return Outcome(None, 0, Verdict.MALFORMED, b"this is no request")
        match request:
            case ClientRequest():
                return self._sessions.apply(request, lambda it: self._run(here, it))
            case OpenSession(number):
                return self._sessions.open(here, number)
            case CloseSession(session):
                return self._sessions.close(session)
            case ActivateVersion(version, number) if version >= BOOTSTRAP:
                objects, position = divmod(version - BOOTSTRAP, MAX_POSITION)
                self._sessions.origin = self.origin or Origin(number, position, objects)
                return Outcome(None, number, Verdict.ACTIVATED)
            case _:
                return self._activate(here, request)

    def _run(self, here: SessionID, command: bytes, *, is_second: bool = False) -> bytes:
        """Apply a command to the machine. Errors that all nodes raise become answers."""
        try:
            answer = _bytes(self.machine.apply(command))
        except CommandError:  # what it changed before stays
            if self._savepoint is not None:
                self._savepoint.steps.append(command)
            raise
        except BaseException as caught:  # noqa: BLE001 - an interrupt also leaves half a change
            error = caught
        else:
            if self._savepoint is not None:
                self._savepoint.steps.append(command)
            if self.limits.answer_bytes < len(answer) <= MAX_VALUE_BYTES:
                self._unkept[here.place] = answer
            return answer
        causes = causes_of(error, before=being_handled())
        reach = max(map(reach_of, causes))
        self._undo(here, causes)
        if reach in {Reach.DEEP, Reach.SHORT} and not is_second:
            return with_more_room(partial(self._run, here, command, is_second=True))
        is_exit = not is_second and not all(isinstance(cause, Exception) for cause in causes)
        if reach >= Reach.SHORT or (is_exit and not self._recurs(here, command, error)):
            self._fail(here, error)
        self._remember(here, error)
        # The text of an exception differs between releases of Python, so only its name is kept.
        name = ENDLESS if type(error) is RecursionError else type(error).__name__
        raise CommandError(f"the state machine failed with {name}") from error

    def _recurs(self, here: SessionID, command: bytes, error: BaseException) -> bool:
        """Whether a command fails in the same way again. If not, a signal caused its exit."""
        try:
            with traceable_interrupts():
                self._run(here, command, is_second=True)
        except CommandError as again:
            return type(again.__cause__) is type(error)
        return False

    def _undo(self, here: SessionID, errors: Iterable[BaseException]) -> None:
        """Undo what a command has changed before it failed with these errors.

        Generators that it has left open end now, and not whenever Python finds them.
        """
        try:
            for each in errors:
                self.machine.run_undone(partial(clear_frames, each.__traceback__))
            if self._savepoint is not None:
                self.machine = self._savepoint.restored()
        except Exception as failure:  # noqa: BLE001 - half a change is left
            self._fail(here, failure)
        self._shorten_savepoint()

    def _shorten_savepoint(self, most: int = 0) -> None:
        """Begin the savepoint anew if it has more steps. Undoing is quicker from here."""
        if self._savepoint is not None and len(self._savepoint.steps) > most:
            with suppress(Exception):  # otherwise the longer one serves, too
                version = self.machine.active_version
                self._savepoint = Savepoint(self._make, version, self._stream())

    def _remember(self, here: SessionID, error: BaseException) -> None:
        where = line_of(error)
        mistake = (type(error).__name__, where, *notes_of(error)[-1:])
        text = f"{words(error)} ({where})" if where else words(error)
        self._list_mistake(f"slot {here.slot}, command {here.place}", mistake, text)

    def _remember_slow(self, where: str, kind: str, call: bytes, seconds: float) -> None:
        name = repr(call[:40])
        with suppress(*UNREADABLE):
            match msgspec.msgpack.decode(call.removeprefix(b"\xc1")):  # marks shared objects
                case [str(typed), *_]:
                    name = typed
                case _:
                    pass
        text = (
            f"{name} took {seconds:.1f} s. Meanwhile this node answered nobody, so another one may "
            f"have taken over: let one {kind} do less"
        )
        self._list_mistake(where, ("slow", name), text, SlowCommandError)

    def _list_mistake(
        self,
        where: str,
        mistake: tuple[str, ...],
        text: str,
        kind: type[MachineError] = MachineError,
    ) -> None:
        """List a mistake, unless it is known."""
        if mistake not in self._named:
            self._named.add(mistake)
            self.mistakes.append(kind(f"{where}: {text}"))

    def _activate(self, here: SessionID, request: ActivateVersion) -> Outcome:
        if not knows(self.machine.version, request.version):
            self._failure = OutdatedError(
                f"slot {here.slot} activates version {version_text(request.version)}, and this "
                f"node's code knows {version_text(self.machine.version)}: install newer code, "
                "and start again"
            )
            raise self._failure
        self.machine.active_version = joined(request.version, self.machine.active_version)
        if self._savepoint is not None:
            self._savepoint.steps.append(self.machine.active_version)
        machine: object = self.machine
        if self.origin is not None and isinstance(machine, WithObjects):
            machine.start_tokens_at(self.origin.position)
        return Outcome(None, request.number, Verdict.ACTIVATED)

    def _fail(self, here: SessionID, error: BaseException) -> NoReturn:
        self._failure = MachineError(
            f"slot {here.slot}, command {here.place}: {words(error)}. Other nodes may not meet "
            "this, so this node must not go on. Fix the cause, and start it again"
        )
        if isinstance(error, Exception):
            raise self._failure from error
        raise error

    def _change(self, slot: int, change: Change) -> None:
        if not self.window:
            raise MisuseError("the members change: give Replica the log's window")
        changed = self.configurations.having_chosen(slot, change, self.window)
        self.configurations = changed.from_slot(slot + 1)

    def _brought_to_life(self, description: Description, chunks: Iterable[bytes]) -> Restored[M]:
        """Make a machine and sessions from the chunks, and check that they yield the same."""
        try:
            machine = self._make()
            machine.active_version = description.active_version
            sessions = Sessions.of_parts(_session_parts(chunks), self.limits)
            machine.restore(machine_parts(chunks))
            again = digest_of(_stream(sessions, machine))
            is_same = again.value() == description.state_digest or machine.has_converted(
                machine_parts(chunks)
            )
        except BaseException as error:
            if is_of_signal(error):
                raise
            raise SnapshotError(f"it cannot be restored: {words(error)}") from error
        if not is_same:
            raise SnapshotError("the restored machine yields another snapshot: check `restore`")
        savepoint = None
        if not machine.undoes_failures:
            savepoint = Savepoint(self._make, description.active_version, chunks)
        return Restored(description, sessions, machine, savepoint, again)

    def _stream(self) -> Iterator[bytes]:
        try:
            return _stream(self._sessions, self.machine)
        except BaseException as error:
            if is_of_signal(error):
                raise
            raise MachineError(f"the machine's snapshot failed: {words(error)}") from error

    def _begun_description(self) -> Description:
        """Return the description of a snapshot that begins now. Its size and digest come later."""
        return Description(
            chosen_below=self.applied_below,
            configurations=self.configurations.from_slot(self.applied_below),
            active_version=self.machine.active_version,
            limits=self.limits,
            log_digest=self.digest,
            state_digest=b"",
            size=0,
        )

    def _ended_taking(
        self,
        before: Savepoint[M] | None,
        count: int,
        description: Description | None,
        chunks: list[bytes],
    ) -> None:
        """Note that a snapshot is complete or given up. It replaces the savepoint `before` it."""
        self._taking = None
        if description is not None:
            self._newest = description.chosen_below, description.size, description.state_digest
            if before is not None and before is self._savepoint:
                version, later = description.active_version, before.steps[count:]
                self._savepoint = Savepoint(self._make, version, chunks, later)

    def _check_alive(self) -> None:
        if self._failure is not None:
            raise self._failure

    def _check_not_taking(self) -> None:
        if self._taking is not None:
            raise MisuseError("a snapshot is being taken: take it to its end, or close it")

    def _check_ready_to_apply(self, slot: int) -> None:
        self._check_alive()
        if not self.machine.snapshot_stays:
            self._check_not_taking()
        if slot != self.applied_below:
            raise MisuseError(
                f"slot {self.applied_below} comes next, not {slot}: apply all in order"
            )

    def _check_fits(self, description: Description) -> None:
        if description.chosen_below < self.applied_below:
            raise SnapshotError(
                f"it ends below slot {description.chosen_below}, and {self.applied_below} is here"
            )
        if not knows(self.machine.version, description.active_version):
            raise SnapshotError(
                f"its commands are of version {version_text(description.active_version)}, and this "
                f"node's code knows {version_text(self.machine.version)}: install newer code"
            )
        if description.limits != self.limits:
            raise SnapshotError(f"it has {description.limits}: give this replica the same")


def _stream(sessions: Sessions, machine: StateMachine) -> Iterator[bytes]:
    """Yield everything that is replicated. It stays valid if the machine's snapshot does."""
    chunks = machine.snapshot()
    parts = list(sessions.parts()) if machine.snapshot_stays else sessions.parts()
    return chunks_of(
        chain(
            ((PartKind.SESSIONS, part) for part in parts),
            ((PartKind.MACHINE, chunk) for chunk in chunks),
        )
    )


def _session_parts(chunks: Iterable[bytes]) -> Iterator[bytes]:
    parts = takewhile(lambda part: part[0] is PartKind.SESSIONS, parts_in(chunks))
    return (part for _, part in parts)


def _hash(record: object) -> bytes:
    return blake2b(_encode(record), digest_size=DIGEST_BYTES).digest()


def _bytes(answer: object) -> bytes:
    if type(answer) is not bytes:
        raise TypeError(f"a machine answers in bytes, not {type(answer).__name__}: encode it")
    return answer
