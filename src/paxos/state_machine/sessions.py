"""Sessions: each command of a client is applied once, however often it is sent.

A client without an answer asks again, so one command can be chosen twice. Each client has a
session, which is part of the replicated state, and numbers its requests. The first answer to each
request is kept and returned to repeated ones (Ongaro, *Consensus: Bridging Theory and Practice*,
2014, section 6.3). A client may have many requests under way. It reports below which number all are
answered, so that those answers can be dropped (Lee and others, *Implementing Linearizability at
Large Scale and Low Latency*, 2015).

Sessions do not depend on a clock. If there are too many, the least recently used one ends. So every
node ends the same one at the same slot.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator
from contextlib import suppress
from enum import Enum
from itertools import islice
from typing import Final, NamedTuple, TypeAlias

import msgspec
from msgspec import Struct

from paxos.codec.decision import MAX_VALUE_BYTES, UNREADABLE, MalformedError, Number, Wire
from paxos.errors import MisuseError, PaxosError
from paxos.immutable import Encodable
from paxos.state_machine.application import (
    MAX_REASON_LENGTH,
    CommandError,
    MalformedCommandError,
    UnknownCommandError,
)

REQUEST_VERSION: Final = b"\x01"
"""The first byte of every request. A second version must be activated by the log, like the versions
of commands, because nodes that read one entry differently would diverge."""

REQUEST_OVERHEAD: Final = 64
"""How many bytes a request has at most in addition to its command."""

ANSWER_OVERHEAD: Final = 128
"""About how many bytes a kept answer takes in addition to its content."""

SESSIONS_A_PART: Final = 64
"""How many sessions are encoded at once for a snapshot."""

ORIGIN_MARK: Final = b"\xc1"
"""The first byte of the snapshot part that holds the `Origin`. msgpack never uses it."""

MAX_POSITION: Final = 1 << 48
"""In the request that records an `Origin`, the four bits above this hold its version of objects."""


class SessionID(NamedTuple):
    """The place in the log where a session was opened. So it is unique."""

    slot: Number
    place: Number
    """The index of the command in that slot's entry, plus the cluster ID of its `Origin`."""


class Origin(NamedTuple):
    """What distinguishes a cluster from earlier ones: see `paxos.engine.identity`."""

    cluster_id: Number
    """A random number below 2**62."""

    position: Number
    """Derived from the creation time, and below `MAX_POSITION`. Fencing tokens start here."""

    objects: Number = 0
    """The version of objects that all nodes knew, if any. It counts as active, but becomes part of
    the state only with the first write. Until then, a program without objects can run the log."""


class ClientRequest(Wire, tag="request", frozen=True):
    """One command of a client."""

    session: SessionID | None
    """None for a command that may be applied twice. Its answer is not kept."""

    sequence: Number
    """Its number in the session, from 0. Without a session, a random number of the client, which
    the outcome repeats."""

    acknowledged_below: Number
    """The client has the answers to all requests below this one, or gave them up. A request that it
    gave up is never applied after this one."""

    command: bytes


class OpenSession(Wire, tag="open", frozen=True):
    """Open a session. The same number gives the same session again, as long as it is open."""

    number: Number
    """A random number of the client."""


class CloseSession(Wire, tag="close", frozen=True):
    """The client no longer needs its session."""

    session: SessionID


class ActivateVersion(Wire, tag="activate", frozen=True):
    """Activate this version of the commands, from this slot on.

    A node with older code stops here. So first install the new code on all nodes, and do not accept
    this request from clients: it is for operators.
    """

    version: Number
    number: Number
    """The outcome repeats this number."""


Request: TypeAlias = ClientRequest | OpenSession | CloseSession | ActivateVersion

_encode = msgspec.msgpack.Encoder().encode
_decoder: msgspec.msgpack.Decoder[Request] = msgspec.msgpack.Decoder(Request)


def _beginnings(*kinds: type[Wire]) -> tuple[bytes, ...]:
    """Return the first bytes of all requests of these classes."""
    heads = {str(each.__struct_config__.tag): each.__struct_fields__ for each in kinds}
    return tuple(
        REQUEST_VERSION + _encode((tag, *fields))[: 2 + len(tag)] for tag, fields in heads.items()
    )


FROM_CLIENTS: Final = _beginnings(ClientRequest, OpenSession, CloseSession)
"""The beginnings of requests that clients may put into the log. Only the leader activates versions,
because that would stop every node with older code."""


def encode_request(request: Request) -> bytes:
    """Encode a request as a command for the log. Raises `MisuseError` if that is impossible."""
    try:
        data = REQUEST_VERSION + _encode(request)
        decode_request(data)
    except (TypeError, OverflowError, MalformedError) as error:
        raise MisuseError(f"this request cannot be sent: {error}") from error
    return data


def decode_request(data: bytes) -> Request:
    """Decode a request. Raises only `MalformedError`."""
    if len(data) > MAX_VALUE_BYTES:
        raise MalformedError(f"{len(data)} bytes: a request has at most {MAX_VALUE_BYTES}")
    if data[:1] != REQUEST_VERSION:
        raise MalformedError(f"a request of version {data[:1].hex()}, not {REQUEST_VERSION.hex()}")
    try:
        request = _decoder.decode(memoryview(data)[1:])
    except UNREADABLE as error:
        raise MalformedError(f"{len(data)} bytes that are no request: {error}") from error
    if type(request) is ClientRequest and request.acknowledged_below > request.sequence:
        raise MalformedError("a request cannot acknowledge its own answer")
    return request


class Verdict(Enum):
    """How a request ended: the same on every node. The numbers are part of the format."""

    ANSWERED = 0
    REJECTED = 1  # the machine raised a CommandError
    MALFORMED = 2
    UNKNOWN_COMMAND = 3
    TOO_LARGE = 4  # the command was applied, but its answer is too large to keep or to send
    SESSION_EXPIRED = 5
    FORGOTTEN = 6  # acknowledged or given up before
    TOO_FAR_AHEAD = 7
    OPENED = 8
    CLOSED = 9
    ACTIVATED = 10


class Outcome(Struct, frozen=True, array_like=True):
    """The result of one chosen request."""

    session: SessionID | None
    sequence: int
    verdict: Verdict
    answer: bytes = b""
    """The machine's answer, or a text in UTF-8 that says why there is none."""

    repeated: bool = False
    """Whether this is a kept answer to a repeated request. Then nothing was applied again."""

    def value(self) -> bytes:
        """Return the machine's answer. Raises `CommandError` or `RequestError` if there is none."""
        if self.verdict is Verdict.ANSWERED:
            return self.answer
        error = _ERRORS.get(self.verdict, RequestError)
        reason = self.answer.decode(errors="ignore")
        raise error(reason or self.verdict.name.lower().replace("_", " "))


class RequestError(PaxosError):
    """The request was chosen, but the machine gave no answer."""


class SessionExpiredError(RequestError):
    """This session has ended or never existed. This time, the request was not applied.

    If the request was sent before, it may have been applied then. So may any other request without
    an answer. Query the machine for its state, and open another session.
    """


_ERRORS: dict[Verdict, type[CommandError | RequestError]] = {
    Verdict.REJECTED: CommandError,
    Verdict.MALFORMED: MalformedCommandError,
    Verdict.UNKNOWN_COMMAND: UnknownCommandError,
    Verdict.SESSION_EXPIRED: SessionExpiredError,
}


class SessionLimits(Encodable):
    """Limits on what is kept for clients.

    They must be the same on all nodes, from a log's first slot to its last, because otherwise nodes
    would end different sessions and diverge.
    """

    sessions: Number = 10_000
    """How many sessions may be open. Beyond that, the least recently used one ends."""

    window: Number = 128
    """How far a request may be ahead of the lowest one that is not acknowledged."""

    answer_bytes: Number = 1 << 16
    """The largest answer that is kept. A larger one is sent once. If it is lost, the client learns
    only that the command was applied."""

    kept_bytes: Number = 1 << 26
    """The size of all kept answers together, with some overhead each. Beyond that, the least
    recently used sessions end."""

    def __post_init__(self) -> None:
        if min(self.sessions, self.window, self.answer_bytes) < 1:
            raise MisuseError("a limit of sessions is 1 or more")
        if self.answer_bytes > MAX_VALUE_BYTES:
            raise MisuseError(
                f"no answer of more than {MAX_VALUE_BYTES} bytes reaches a client: let "
                "answer_bytes be at most that, and let the machine answer in parts"
            )
        if self.kept_bytes < self.window * (self.answer_bytes + ANSWER_OVERHEAD):
            raise MisuseError(
                "one session alone could need more than kept_bytes: let it be at least "
                f"window * (answer_bytes + {ANSWER_OVERHEAD})"
            )


DEFAULT_LIMITS: Final = SessionLimits()


class _Session(Struct, array_like=True, forbid_unknown_fields=True):
    """The state of one client's session."""

    id: SessionID
    number: Number
    """The number in the `OpenSession` that opened it."""

    first: Number = 0
    """All requests below this one are acknowledged."""

    answers: dict[Number, Outcome] = {}
    """The first outcome of each applied request, by sequence, from `first` on."""

    kept: Number = 0
    """The size of these answers in bytes, with overhead."""


_parts: msgspec.msgpack.Decoder[list[_Session]] = msgspec.msgpack.Decoder(list[_Session])


class Sessions:
    """All sessions of one log. They change only by chosen entries, in order."""

    def __init__(self, limits: SessionLimits) -> None:
        self.limits = limits
        self.origin: Origin | None = None
        self._sessions: OrderedDict[SessionID, _Session] = OrderedDict()
        """The least recently used session comes first. Invariant: within the limits."""
        self._opened_by: dict[int, SessionID] = {}
        self._kept = 0

    def __len__(self) -> int:
        return len(self._sessions)

    def open(self, id: SessionID, number: int) -> Outcome:
        """Open a session under this ID, unless this number has already opened one."""
        before = self._opened_by.get(number)
        if before is not None:
            self._sessions.move_to_end(before)
            return Outcome(before, number, Verdict.OPENED, repeated=True)
        if self.origin is not None:  # a client of an earlier cluster must not share this session
            id = SessionID(id.slot, id.place + self.origin.cluster_id)
        self._sessions[id] = _Session(id, number)
        self._opened_by[number] = id
        self._end_the_oldest()
        return Outcome(id, number, Verdict.OPENED)

    def close(self, id: SessionID) -> Outcome:
        """End this session."""
        if id not in self._sessions:
            return Outcome(id, 0, Verdict.SESSION_EXPIRED)
        self._end(id)
        return Outcome(id, 0, Verdict.CLOSED)

    def apply(self, request: ClientRequest, run: Callable[[bytes], bytes]) -> Outcome:
        """Run the request's command, unless it was applied before; return its first outcome."""
        id, sequence = request.session, request.sequence
        if id is None:
            return answered(None, sequence, run, request.command, self.limits)
        session = self._sessions.get(id)
        if session is None:
            return Outcome(id, sequence, Verdict.SESSION_EXPIRED)
        self._sessions.move_to_end(id)
        if request.acknowledged_below > session.first:
            self._forget(session, request.acknowledged_below)
        if sequence < session.first:
            return Outcome(id, sequence, Verdict.FORGOTTEN)
        before = session.answers.get(sequence)
        if before is not None:
            return Outcome(id, sequence, before.verdict, before.answer, repeated=True)
        if sequence >= session.first + self.limits.window:
            return Outcome(id, sequence, Verdict.TOO_FAR_AHEAD)
        outcome = answered(id, sequence, run, request.command, self.limits)
        self._keep(session, outcome)
        return outcome

    def parts(self) -> Iterator[bytes]:
        """Yield the origin and all sessions, encoded, the least recently used one first."""
        if self.origin is not None:
            yield ORIGIN_MARK + _encode(self.origin)
        sessions = iter(self._sessions.values())
        while part := list(islice(sessions, SESSIONS_A_PART)):
            yield _encode(part)

    @classmethod
    def of_parts(cls, parts: Iterable[bytes], limits: SessionLimits) -> Sessions:
        """Decode sessions. Raises `MalformedError` if the parts are not sessions."""
        sessions = cls(limits)
        for part in parts:
            try:
                if part.startswith(ORIGIN_MARK):
                    sessions.origin = msgspec.msgpack.decode(part[1:], type=Origin)
                    continue
                found = _parts.decode(part)
            except UNREADABLE as error:
                raise MalformedError(f"these are not sessions: {error}") from error
            for session in found:
                sessions._sessions[session.id] = session
                sessions._opened_by[session.number] = session.id
                sessions._kept += session.kept
        return sessions

    def _keep(self, session: _Session, outcome: Outcome) -> None:
        size = len(outcome.answer) + ANSWER_OVERHEAD
        session.answers[outcome.sequence] = outcome
        session.kept += size
        self._kept += size
        if self._kept > self.limits.kept_bytes:
            self._end_the_oldest()

    def _forget(self, session: _Session, below: int) -> None:
        """Drop the answers below this number.

        A client may skip far more numbers than it has answers.
        """
        answers = session.answers
        count = below - session.first
        gone = range(session.first, below) if count <= len(answers) else list(answers)
        size = 0
        for sequence in gone:
            if sequence < below and sequence in answers:
                size += len(answers.pop(sequence).answer) + ANSWER_OVERHEAD
        session.first = below
        session.kept -= size
        self._kept -= size

    def _end_the_oldest(self) -> None:
        """End the least recently used sessions until the others are within the limits.

        The newest one stays, because it is in use. `SessionLimits` makes sure that its answers
        alone fit into `kept_bytes`. (With a very small `answer_bytes` they may not: the reason for
        a rejection may be longer.)
        """
        limits = self.limits
        while len(self._sessions) > 1 and (
            len(self._sessions) > limits.sessions or self._kept > limits.kept_bytes
        ):
            self._end(next(iter(self._sessions)))

    def _end(self, id: SessionID) -> None:
        session = self._sessions.pop(id)
        del self._opened_by[session.number]
        self._kept -= session.kept


class SessionClient:
    """The client's side of a session: numbers requests, and tracks which are answered.

    It does no I/O: its owner sends the requests, and repeats them.
    """

    def __init__(self, id: SessionID, *, window: int = DEFAULT_LIMITS.window) -> None:
        """Begin a session that was just opened. `window` must be that of the replicas' limits."""
        self.id = id
        self.window = window
        self.next_sequence = 0
        self._commands: dict[int, bytes] = {}
        """The requests without an answer, by sequence, in rising order."""

    @property
    def acknowledged_below(self) -> int:
        """All requests below this one are answered or given up."""
        return next(iter(self._commands), self.next_sequence)

    @property
    def waiting(self) -> tuple[int, ...]:
        """The numbers of the requests without an answer, in rising order."""
        return tuple(self._commands)

    @property
    def is_full(self) -> bool:
        """Whether the next request must wait until the lowest one is answered."""
        return self.next_sequence >= self.acknowledged_below + self.window

    def request(self, command: bytes) -> tuple[int, bytes]:
        """Number and encode the next request. Raises `MisuseError` if the session is full."""
        if self.is_full:
            raise MisuseError(f"request {self.acknowledged_below} first needs an answer")
        sequence = self.next_sequence
        self._commands[sequence] = command
        try:
            data = self.encoded(sequence)
        except MisuseError:
            del self._commands[sequence]
            raise
        self.next_sequence = sequence + 1
        return sequence, data

    def encoded(self, sequence: int) -> bytes:
        """Encode a request without an answer, to send it (again).

        Raises `MisuseError` for others.
        """
        if sequence not in self._commands:
            raise MisuseError(f"request {sequence} is not waiting for an answer")
        return encode_request(
            ClientRequest(self.id, sequence, self.acknowledged_below, self._commands[sequence])
        )

    def receive(self, outcome: Outcome) -> bool:
        """Record an outcome. Returns whether a request was waiting for it."""
        if outcome.session != self.id:
            return False
        return self._commands.pop(outcome.sequence, None) is not None

    def give_up(self, sequence: int) -> None:
        """Stop waiting for this request. Its outcome is unknown.

        Once a later request is applied, this one can no longer be applied.
        """
        self._commands.pop(sequence, None)


def answered(
    session: SessionID | None,
    sequence: int,
    method: Callable[[bytes], bytes],
    command: bytes,
    limits: SessionLimits,
) -> Outcome:
    """Call a method with a command or query; return its answer or `CommandError` as an outcome."""
    try:
        answer = method(command)
    except CommandError as error:
        reason = type(error).__name__
        with suppress(Exception):  # a program may have its own class, with a mistake
            reason = str(error)
        most = max(limits.answer_bytes, 4 * MAX_REASON_LENGTH)
        cut = reason.encode(errors="replace")[:most]
        return Outcome(session, sequence, _verdict_of(error), cut)
    if len(answer) > limits.answer_bytes:
        text = f"done, but the answer has {len(answer)} bytes, of {limits.answer_bytes} allowed"
        return Outcome(session, sequence, Verdict.TOO_LARGE, text.encode())
    return Outcome(session, sequence, Verdict.ANSWERED, answer)


def _verdict_of(error: CommandError) -> Verdict:
    if isinstance(error, UnknownCommandError):
        return Verdict.UNKNOWN_COMMAND
    if isinstance(error, MalformedCommandError):
        return Verdict.MALFORMED
    return Verdict.REJECTED
