"""Sessions, which ensure that a client's command is applied at most once despite retries.

A client that gets no reply retries, so one command can be chosen twice. Each client has a session,
which is part of the replicated state, and numbers its requests. The first result of each request is
cached and returned for duplicates (Ongaro, *Consensus: Bridging Theory and Practice*, 2014, section
6.3). A client may have many requests in flight. It reports the number below which all are complete,
so that those results can be dropped (Lee and others, *Implementing Linearizability at Large Scale
and Low Latency*, 2015).

Sessions do not depend on a clock. If there are too many, the least recently used one expires, so
every node evicts the same session at the same slot.
"""

import re
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from enum import Enum
from itertools import islice, repeat
from math import inf
from operator import gt, itemgetter
from typing import Annotated, Final, NamedTuple, TypeAlias

import msgspec
from msgspec import Meta, Struct
from msgspec.structs import replace

from paxos.codec._decision import MAX_VALUE_BYTES, UNREADABLE, MalformedError, Wire
from paxos.codec._decoders import msgpack_decoder
from paxos.errors import MisuseError, PaxosError
from paxos.immutable import Encodable
from paxos.messages import MAX_NAME_LENGTH, Number
from paxos.state_machine._calls.error_details import describe_error, rebuild_error
from paxos.state_machine._errors import (
    MAX_REASON_LENGTH,
    CommandError,
    MalformedCommandError,
    UnknownCommandError,
)
from paxos.state_machine._levels import LEVEL_1, LEVEL_2, switch_version

REQUEST_VERSION: Final = b"\x01"
"""The first byte of every request. A second version must be activated by the log, like the versions
of commands, because nodes that read one entry differently would diverge."""

REQUEST_OVERHEAD: Final = 64
"""The maximum size of a request without its command, in bytes."""

_MAX_COMMAND_BYTES: Final = MAX_VALUE_BYTES - REQUEST_OVERHEAD

ANSWER_OVERHEAD: Final = 128
"""The approximate memory overhead of a cached result, in bytes."""

WINDOW_BYTES: Final = 2 << 20
"""A client stops sending commands while its pending ones total this many bytes."""

SESSIONS_PER_PART: Final = 64
"""How many sessions are encoded at a time for a snapshot."""

ORIGIN_MARK: Final = b"\xc1"
"""The first byte of the snapshot part that holds the `Origin`. msgpack never uses it."""

KEEPS_CALLS: Final = ORIGIN_MARK * 2
"""The snapshot part of a log that has applied `KeepCalls`."""

LABELS_MARK: Final = KEEPS_CALLS + b"L"
"""Begins a snapshot part with the effects of `Stamp` and `NameCaller`."""

MAX_POSITION: Final = 1 << 48
"""The limit of `Origin.position`. When encoded, the next four bits hold `Origin.objects`."""


class SessionID(NamedTuple):
    """The unique position in the log where a session was opened."""

    slot: Number
    place: Number
    """The index of the command in that slot's entry, plus the cluster ID of its `Origin`."""


class Origin(NamedTuple):
    """Distinguishes a cluster from earlier ones with the same name."""

    cluster_id: Number
    """A random number below 2**62."""

    position: Number
    """Derived from the creation time, and below `MAX_POSITION`. Fencing tokens start here."""

    objects: Number = 0
    """The version of shared objects that all initial members supported, or 0. It counts as active,
    but becomes part of the state only with the first write to an object. Until then, code without
    shared objects can still apply the log.
    """


ShortText: TypeAlias = Annotated[str, Meta(max_length=MAX_NAME_LENGTH)]


class CallerName(NamedTuple):
    """Who uses a session."""

    name: ShortText
    """That of its token or certificate, if it has one of its own."""

    host: ShortText
    pid: Number
    """What the client says of itself. Otherwise, its address and 0."""

    def __str__(self) -> str:
        # Otherwise, the host "ann on web-2" would pass for a proven name.
        host = self.host if re.fullmatch(r"[A-Za-z0-9_.:%-]*", self.host) else repr(self.host)
        process = f"{host} (pid {self.pid})" if self.pid else host
        return " on ".join(filter(None, (self.name, process))) or "an unknown caller"


class ClientRequest(Wire, tag="request", frozen=True):
    """A client's command, with the numbers that identify duplicates."""

    session: SessionID | None
    """None for a command that may be applied twice. Its result is not cached."""

    sequence: Number
    """The request's number in its session, starting at 0. Without a session, it is a random number
    that the outcome echoes.
    """

    acknowledged_below: Number
    """The client has received or given up on the results of all requests below this number. A
    request that it gave up on is never applied after this one.
    """

    command: bytes


class OpenSession(Wire, tag="open", frozen=True):
    """Open a session. Repeating the request returns the same session while it is open."""

    number: Number
    """A random number that the client chooses."""


class CloseSession(Wire, tag="close", frozen=True):
    """Close a session that the client no longer needs."""

    session: SessionID


class ActivateVersion(Wire, tag="activate", frozen=True):
    """Activate this version of the commands, from this slot on.

    A node with older code stops here, so install the new code on all nodes first. This request is
    for operators: do not accept it from clients.
    """

    version: Number
    number: Number
    """A number that the outcome echoes."""


class Migrate(Wire, tag="migrate", frozen=True):
    """Run these migrations, and activate their versions unless they fail. A leader sends it."""

    first: Number
    """The version of the first script."""

    scripts: bytes
    """A list of strings in msgpack, compressed with zlib."""

    number: Number
    """A number that the outcome echoes."""


class StartRecords(Wire, tag="start records", frozen=True):
    """In a cluster's first entry: the user's commands run on the leader only."""


class AddClass(Wire, tag="add class", frozen=True):
    """Like `ActivateVersion`, for a class that joins a log of objects and starts with records."""

    version: Number
    number: Number


class KeepCalls(Wire, tag="keep calls", frozen=True):
    """The user's commands run on every node, until the code of all members allows a boundary."""


class Boundary(Wire, tag="boundary", frozen=True):
    """No later call of the user's class runs. Each node converts its state to a tree."""

    schema: bytes
    """That of the leader's class."""

    leaf_bytes: Number
    is_unanimous: bool
    """Whether the code of all members allowed it. If not, an earlier `KeepCalls` voids it."""


class Seal(Wire, tag="seal", frozen=True):
    """A quorum has saved a converted state with this digest, so records may follow."""

    digest: bytes


class Stamp(Wire, tag="time", frozen=True):
    """The history shows this time for the next calls. It needs format level 2."""

    unix_time: Number
    """The leader's clock in milliseconds, or 0 if that is invalid."""


class NameCaller(Wire, tag="caller", frozen=True):
    """The history shows this caller for the next calls of a session. It needs format level 2."""

    session: SessionID
    caller: CallerName


class StepID(NamedTuple):
    """Names one run of a command: the ballot of its leader, and a number that it never reuses."""

    ballot: Number
    node_id: str
    number: Number


class RecordPart(Wire, tag="record", frozen=True):
    """One of the `count` parts of a record, which holds the effects of commands that have run."""

    first: StepID
    index: Number
    count: Number
    data: bytes


ModeRequest: TypeAlias = StartRecords | AddClass | KeepCalls | Boundary | Seal
"""A request that decides whether the log carries calls or records."""

Label: TypeAlias = Stamp | NameCaller
"""A request that only serves the history."""

ControlRequest: TypeAlias = (
    OpenSession | CloseSession | ActivateVersion | Migrate | ModeRequest | RecordPart | Label
)
"""A request that has no command for the machine."""

Request: TypeAlias = ClientRequest | ControlRequest

_MIN_BATCH: Final = 8

_without_version = itemgetter(slice(len(REQUEST_VERSION), None))
_encode = msgspec.msgpack.Encoder().encode
_decode_request: Callable[[bytes], Request] = msgpack_decoder(Request).decode


def _prefixes(*kinds: type[Wire]) -> tuple[bytes, ...]:
    """Return the first bytes of all requests of these classes."""
    prefixes: list[bytes] = []
    for kind in kinds:
        tag = str(kind.__struct_config__.tag)
        example = _encode((tag, *kind.__struct_fields__))
        length = 2 + len(tag)  # the headers of the array and of its first item, and the tag
        prefixes.append(REQUEST_VERSION + example[:length])
    return tuple(prefixes)


FROM_CLIENTS: Final = _prefixes(ClientRequest, OpenSession, CloseSession)
"""The prefixes of the requests that clients may submit. Only the leader activates versions, because
an activation stops every node with older code.
"""


def encode_request(request: Request) -> bytes:
    """Encode a request as a command for the log. Raises `MisuseError` if it is invalid."""
    try:
        data = REQUEST_VERSION + _encode(request)
        decode_request(data)
    except (TypeError, OverflowError, MalformedError) as error:
        raise MisuseError(f"this request cannot be sent: {error}") from error
    return data


def switch_request(level: int) -> bytes:
    """Return the command that switches a log to this format level. A repetition changes nothing."""
    return encode_request(ActivateVersion(switch_version(level), 0))


def decode_request(data: bytes) -> Request:
    """Decode a request. Raises only `MalformedError`."""
    (request,) = decode_requests((data,))
    if isinstance(request, str):
        raise MalformedError(request)
    return request


def command_in(data: bytes) -> bytes | None:
    """Return the command of a request from a client, or None if it has none, or is invalid."""
    try:
        request = _decode_request(data[1:])
    except UNREADABLE:
        return None
    if type(request) is not ClientRequest or request.acknowledged_below > request.sequence:
        return None
    return request.command


def session_in(data: bytes) -> SessionID | None:
    """Return the session of a client's command, or None for any other request."""
    (request,) = decode_requests((data,))
    return request.session if isinstance(request, ClientRequest) else None


def prefix_of(session: SessionID) -> bytes:
    """Return the first bytes of all commands of a session."""
    rest = _encode(0) + _encode(0) + _encode(b"")
    return encode_request(ClientRequest(session, 0, 0, b"")).removesuffix(rest)


def _decode_batch(commands: Sequence[bytes]) -> list[Request | str] | None:
    """Decode many commands without a loop in Python, unless one of them may be invalid."""
    has_version = all(map(bytes.startswith, commands, repeat(REQUEST_VERSION)))
    if not has_version or max(map(len, commands)) > MAX_VALUE_BYTES:
        return None
    try:
        requests = [*map(_decode_request, map(_without_version, commands))]
    except UNREADABLE:
        return None
    acknowledged = map(getattr, requests, repeat("acknowledged_below"), repeat(0))
    sequences = map(getattr, requests, repeat("sequence"), repeat(0))
    return None if any(map(gt, acknowledged, sequences)) else [*requests]


def decode_requests(commands: Sequence[bytes]) -> list[Request | str]:
    """Decode the commands of an entry. An invalid command yields an error message instead."""
    if len(commands) >= _MIN_BATCH and (batch := _decode_batch(commands)):
        return batch
    requests: list[Request | str] = []
    for data in commands:
        decoded: Request | str
        if len(data) > MAX_VALUE_BYTES:
            decoded = f"the request has {len(data)} bytes, but the limit is {MAX_VALUE_BYTES}"
        elif data[:1] != REQUEST_VERSION:
            version = data[:1].hex()
            decoded = f"unsupported request version {version}, expected {REQUEST_VERSION.hex()}"
        else:
            try:
                decoded = _decode_request(data[1:])
            except UNREADABLE as error:
                decoded = f"{len(data)} bytes are not a valid request: {error}"
        if type(decoded) is ClientRequest and decoded.acknowledged_below > decoded.sequence:
            decoded = "a request cannot acknowledge its own answer"
        requests.append(decoded)
    return requests


class Verdict(Enum):
    """The status of a request, which is the same on every node. The numbers are on the wire."""

    ANSWERED = 0
    REJECTED = 1  # the machine raised a CommandError
    MALFORMED = 2
    UNKNOWN_COMMAND = 3
    TOO_LARGE = 4  # the command was applied, but its result is too large to cache or send
    SESSION_EXPIRED = 5  # not applied now, but an earlier copy may have been
    FORGOTTEN = 6  # not applied now: the client has acknowledged its result, or given up
    TOO_FAR_AHEAD = 7  # not applied: retry after the result of the oldest request
    OPENED = 8
    CLOSED = 9
    ACTIVATED = 10


SUCCESSES: Final = (Verdict.ANSWERED, Verdict.TOO_LARGE)

_ANSWERED: Final = Verdict.ANSWERED  # one lookup less for each command


class Outcome(Struct, frozen=True, array_like=True, gc=False):
    """The result of one chosen request."""

    session: SessionID | None
    sequence: int
    verdict: Verdict
    answer: bytes = b""
    """The machine's result, or an error message in UTF-8."""

    repeated: bool = False
    """Whether this is the cached result of a duplicate request, which was not applied again."""

    def value(self) -> bytes:
        """Return the machine's result. Raises `CommandError` or `RequestError` if there is none."""
        if self.verdict is _ANSWERED:
            return self.answer
        error = _ERRORS.get(self.verdict, RequestError)
        reason = self.answer.decode(errors="ignore")
        if self.verdict is Verdict.TOO_LARGE:
            reason = _with_real_limit(reason)
        raise error(reason or self.verdict.name.lower().replace("_", " "))


def _with_real_limit(reason: str) -> str:
    """Explain a result that was too large. Digests cover its text, so that can never change."""
    found = re.fullmatch(r"done, but the answer has (\d{1,18}) bytes, of (\d+) allowed", reason)
    if found is None:
        return reason
    size, cached = found.groups()
    if int(size) > MAX_VALUE_BYTES:
        return (
            f"done, but the answer has {size} bytes, of {MAX_VALUE_BYTES} allowed: return less, "
            "or read the data in pages"
        )
    return (
        f"done, but the reply was lost, and the answer has {size} bytes, of {cached} that are kept "
        "for a retry until all members are upgraded: read the data with a query"
    )


NO_REQUEST: Final = Outcome(None, 0, Verdict.MALFORMED, b"this is no request")


class DetailedOutcome(Outcome, frozen=True, eq=False):
    """The outcome of a call that raised a subclass of `CommandError`.

    Only `replicated` may be stored or hashed.
    """

    details: bytes = b""
    """The result of `describe_error`."""

    @property
    def replicated(self) -> Outcome:
        """The part that is the same on every node."""
        return Outcome(self.session, self.sequence, self.verdict, self.answer, self.repeated)

    def __eq__(self, other: object) -> bool:
        """Ignore the details, which a node that has loaded a snapshot lacks."""
        return self.replicated == other

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return hash(self.replicated)

    def value(self) -> bytes:
        """Raise the application's own error, or else the library's."""
        base = _ERRORS.get(self.verdict, RequestError)
        error = rebuild_error(self.details, base, self.answer.decode(errors="ignore"))
        if error is not None:
            raise error
        return super().value()


class RecordedError(CommandError):
    """The failure of a command that the leader has run, as its record describes it."""

    def __init__(self, verdict: Verdict, reason: bytes, details: bytes) -> None:
        super().__init__()
        self._verdict = verdict
        self._reason = reason
        self._details = details

    def outcome(self, session: SessionID | None, sequence: int) -> Outcome:
        """Return the outcome of a request that has failed in this way."""
        if not self._details:
            return Outcome(session, sequence, self._verdict, self._reason)
        return DetailedOutcome(session, sequence, self._verdict, self._reason, False, self._details)


class RequestError(PaxosError):
    """The request was chosen, but has no result from the state machine."""


class SessionExpiredError(RequestError):
    """The session has expired or never existed, so this attempt was not applied.

    An earlier attempt may have been applied, and so may any other request that has no reply. Query
    the state machine to find out, and open a new session.
    """


_ERRORS: dict[Verdict, type[CommandError | RequestError]] = {
    Verdict.REJECTED: CommandError,
    Verdict.MALFORMED: MalformedCommandError,
    Verdict.UNKNOWN_COMMAND: UnknownCommandError,
    Verdict.SESSION_EXPIRED: SessionExpiredError,
}


class SessionLimits(Encodable):
    """Limits on client sessions and their cached results.

    They must be the same on all nodes, for the whole life of the cluster. Otherwise nodes would
    evict different sessions and diverge.
    """

    sessions: Number = 10_000
    """The maximum number of sessions. Beyond that, the least recently used one expires."""

    window: Number = 128
    """How far a request's number may be ahead of the lowest unacknowledged one."""

    answer_bytes: Number = 1 << 16
    """The largest result that is cached for as long as its session lasts. A larger one, of up to
    1 MiB, is cached until newer ones take half of `kept_bytes`. A retry then learns only that the
    command was applied.
    """

    kept_bytes: Number = 1 << 26
    """The maximum total size of cached results, including overhead. Beyond that, the oldest large
    results are dropped, and then the least recently used sessions expire.
    """

    def __post_init__(self) -> None:
        if min(self.sessions, self.window, self.answer_bytes) < 1:
            raise MisuseError("session limits must be 1 or more")
        if self.answer_bytes > MAX_VALUE_BYTES:
            raise MisuseError(
                f"answer_bytes must be at most {MAX_VALUE_BYTES}, the limit for a reply: "
                "return larger results in parts"
            )
        if self.kept_bytes < self.window * (self.answer_bytes + ANSWER_OVERHEAD):
            raise MisuseError(
                "one session alone could need more than kept_bytes: set it to at least "
                f"window * (answer_bytes + {ANSWER_OVERHEAD})"
            )


DEFAULT_LIMITS: Final = SessionLimits()

WHOLE_RESULTS: Final = SessionLimits(window=1, answer_bytes=MAX_VALUE_BYTES)
"""With these limits, `answered` returns any result that fits in a reply."""


class _Session(Struct, array_like=True, forbid_unknown_fields=True):
    """The state of one client's session."""

    id: SessionID
    number: Number
    """The random number of the `OpenSession` request that opened the session."""

    first: Number = 0
    """All requests below this one are acknowledged."""

    answers: dict[Number, Outcome] = {}
    """The first outcome of each applied request from `first` on, by sequence number."""

    kept: Number = 0
    """The size of these results in bytes, including overhead."""


_parts: msgspec.msgpack.Decoder[list[_Session]] = msgpack_decoder(list[_Session])


_labels: msgspec.msgpack.Decoder[tuple[int, list[tuple[SessionID, CallerName]]]] = msgpack_decoder(
    tuple[Number, list[tuple[SessionID, CallerName]]]
)


class CachedResults(NamedTuple):
    """What a session has cached. Each new command of its client changes this."""

    session: SessionID
    acknowledged_below: int
    size: int


class Sessions:
    """All sessions of one cluster. Only chosen entries change them, in order."""

    def __init__(self, limits: SessionLimits) -> None:
        self.limits = limits
        self.origin: Origin | None = None
        self.keeps_calls = False
        """Whether the log has applied `KeepCalls`, and no boundary since."""

        self.level = LEVEL_1
        """The format level of the log. A snapshot has it in its description."""

        self.unix_time = 0
        self.callers: dict[SessionID | None, CallerName] = {}
        """What the labels have said about the time, and about the open sessions."""

        self._result_limits = limits
        self._share: float = inf
        """A session that has cached more bytes gets a smaller window."""

        self._max_kept = limits.kept_bytes  # one lookup less for each command
        self._sure_window = limits.window
        """No session has a smaller window. This spares most commands the exact check."""

        self._small_bytes = max(limits.answer_bytes, ANSWER_OVERHEAD)
        self._may_have_large: set[SessionID] = set()
        """At least the sessions that have cached a result of more than `_small_bytes`."""

        self._sessions: OrderedDict[SessionID, _Session] = OrderedDict()
        """The open sessions, least recently used first. They always stay within the limits."""
        self._opened_by: dict[int, SessionID] = {}
        self._kept = 0
        self._detailed: dict[SessionID, dict[int, DetailedOutcome]] = {}
        """The cached outcomes that have details, by sequence number. Snapshots omit them."""

    def __len__(self) -> int:
        return len(self._sessions)

    @property
    def cached_bytes(self) -> int:
        """The size of all cached results."""
        return self._kept

    def oldest_caches(self, count: int, min_bytes: int) -> list[CachedResults]:
        """Describe the least recently used sessions that have cached at least `min_bytes`."""
        oldest = islice(self._sessions.values(), DEFAULT_LIMITS.sessions)
        large = [session for session in oldest if session.kept >= min_bytes]
        return [CachedResults(each.id, each.first, each.kept) for each in large[:count]]

    def raise_level(self, level: int) -> None:
        """Follow the rules of this format level from now on, unless the log is beyond it."""
        self.level = max(self.level, level)
        if self.level >= LEVEL_2:
            limits = self.limits
            full_window = limits.window * (limits.answer_bytes + ANSWER_OVERHEAD)
            self._result_limits = WHOLE_RESULTS
            self._share = max(limits.kept_bytes // 4, full_window)

    def label(self, label: Label) -> None:
        """Remember the time, or the caller of a session."""
        if isinstance(label, Stamp):
            self.unix_time = label.unix_time
        elif label.session in self._sessions:
            self.callers[label.session] = label.caller

    def _callers_of(self, ids: Iterable[SessionID]) -> list[tuple[SessionID, CallerName]]:
        return [(id, self.callers[id]) for id in ids if id in self.callers]

    def open(self, id: SessionID, number: int) -> Outcome:
        """Open a session with this ID, unless a request with this number has already opened one."""
        before = self._opened_by.get(number)
        if before is not None:
            self._sessions.move_to_end(before)
            return Outcome(before, number, Verdict.OPENED, repeated=True)
        if self.origin is not None:  # a client of an earlier cluster must not share this session
            id = SessionID(id.slot, id.place + self.origin.cluster_id)
        self._sessions[id] = _Session(id, number)
        self._opened_by[number] = id
        self._evict()
        return Outcome(id, number, Verdict.OPENED)

    def close(self, id: SessionID) -> Outcome:
        """Close this session."""
        if id not in self._sessions:
            return Outcome(id, 0, Verdict.SESSION_EXPIRED)
        self._end(id)
        return Outcome(id, 0, Verdict.CLOSED)

    def apply(
        self,
        request: ClientRequest,
        run: Callable[[bytes], bytes],
        is_exempt: Callable[[bytes], bool] | None = None,
    ) -> Outcome:
        """Run the request's command, unless it was applied before; return its first outcome.

        The result of a command that `is_exempt` is cached however large it is.
        """
        session_id = request.session
        sequence = request.sequence
        if session_id is None:
            return answered(None, sequence, run, request.command, self.limits)
        session = self._sessions.get(session_id)
        if session is None:
            return Outcome(session_id, sequence, Verdict.SESSION_EXPIRED)
        self._sessions.move_to_end(session_id)
        # `session.first` is the lowest sequence number that the client has not acknowledged.
        if request.acknowledged_below > session.first:
            self._forget(session, request.acknowledged_below)
        if sequence < session.first:
            return Outcome(session_id, sequence, Verdict.FORGOTTEN)
        if sequence in session.answers:
            cached = self._detailed.get(session_id, {}).get(sequence, session.answers[sequence])
            return replace(cached, repeated=True)
        if sequence >= session.first + self._sure_window and self.is_too_far(session_id, sequence):
            return Outcome(session_id, sequence, Verdict.TOO_FAR_AHEAD)
        outcome = answered(
            session_id, sequence, run, request.command, self._result_limits, is_exempt
        )
        if type(outcome) is DetailedOutcome:
            self._cache_detailed(session, outcome)
        else:
            session.answers[sequence] = outcome
        size = len(outcome.answer) + ANSWER_OVERHEAD
        if size > self._small_bytes:
            self._note_large(session_id)
        session.kept += size
        self._kept += size
        if self._kept > self._max_kept:
            self._evict()
        return outcome

    def is_settled(self, id: SessionID | None, sequence: int) -> bool:
        """Whether `apply` would not run this request, now or later."""
        if id is None:
            return False
        session = self._sessions.get(id)
        return session is None or sequence < session.first or sequence in session.answers

    def is_too_far(self, id: SessionID | None, sequence: int, acknowledged_below: int = 0) -> bool:
        """Whether this request is beyond the window that its session has now."""
        session = None if id is None else self._sessions.get(id)
        if session is None:
            return False
        return sequence >= max(session.first, acknowledged_below) + self._window_of(session)

    def has_result(self, request: ClientRequest) -> bool:
        """Whether this request has been applied, and its result is still cached."""
        session = None if request.session is None else self._sessions.get(request.session)
        return session is not None and request.sequence in session.answers

    def parts(self) -> Iterator[bytes]:
        """Yield the origin and all sessions, encoded, the least recently used one first."""
        if self.origin is not None:
            yield ORIGIN_MARK + _encode(self.origin)
        if self.keeps_calls:
            yield KEEPS_CALLS
        if self.unix_time:
            yield LABELS_MARK + _encode((self.unix_time, []))
        sessions = iter(self._sessions.values())
        while part := list(islice(sessions, SESSIONS_PER_PART)):
            yield _encode(part)
            if callers := self._callers_of(session.id for session in part):
                yield LABELS_MARK + _encode((self.unix_time, callers))

    @classmethod
    def of_parts(cls, parts: Iterable[bytes], limits: SessionLimits) -> Sessions:
        """Decode sessions. Raises `MalformedError` if the parts are not sessions."""
        sessions = cls(limits)
        for part in parts:
            if part == KEEPS_CALLS:
                sessions.keeps_calls = True
                continue
            try:
                if part.startswith(LABELS_MARK):
                    sessions.unix_time, callers = _labels.decode(part.removeprefix(LABELS_MARK))
                    sessions.callers.update(callers)
                    continue
                if part.startswith(ORIGIN_MARK):
                    sessions.origin = msgpack_decoder(Origin).decode(part[1:])
                    continue
                decoded_sessions = _parts.decode(part)
            except UNREADABLE as error:
                raise MalformedError(f"invalid session data: {error}") from error
            for session in decoded_sessions:
                sessions._sessions[session.id] = session
                sessions._opened_by[session.number] = session.id
                sessions._kept += session.kept
                if session.kept > sessions._small_bytes:
                    sessions._note_large(session.id)
        return sessions

    def _note_large(self, id: SessionID) -> None:
        self._may_have_large.add(id)
        self._sure_window = 1  # only large results can exceed a share

    def _window_of(self, session: _Session) -> int:
        """Beyond its share, a session gets a window whose largest results fit in another share.

        Otherwise, one client's burst of large results would displace its own.
        """
        if session.kept <= self._share:
            return self.limits.window
        return min(self.limits.window, max(1, int(self._share) // MAX_VALUE_BYTES))

    def _cache_detailed(self, session: _Session, outcome: DetailedOutcome) -> None:
        session.answers[outcome.sequence] = outcome.replicated
        self._detailed.setdefault(session.id, {})[outcome.sequence] = outcome

    def _forget(self, session: _Session, below: int) -> None:
        """Drop the results below this sequence number."""
        answers = session.answers
        if session.first + 1 == below and session.first in answers and not self._detailed:
            # Most clients have one request at a time.
            freed_bytes = len(answers.pop(session.first).answer) + ANSWER_OVERHEAD
        else:
            freed_bytes = self._drop_below(session, below)
        session.first = below
        session.kept -= freed_bytes
        self._kept -= freed_bytes

    def _drop_below(self, session: _Session, below: int) -> int:
        """Return the freed bytes. A client can skip numbers, so the range may be very large."""
        answers = session.answers
        acknowledged: Iterable[int]
        if below - session.first <= len(answers):
            acknowledged = range(session.first, below)
        else:
            acknowledged = [sequence for sequence in answers if sequence < below]
        freed_bytes = 0
        for sequence in acknowledged:
            if sequence in answers:
                freed_bytes += len(answers.pop(sequence).answer) + ANSWER_OVERHEAD
        if self._detailed and session.id in self._detailed:
            self._forget_details(session.id, acknowledged)
        return freed_bytes

    def _forget_details(self, id: SessionID, acknowledged: Iterable[int]) -> None:
        detailed = self._detailed[id]
        for sequence in acknowledged:
            detailed.pop(sequence, None)
        if not detailed:
            del self._detailed[id]

    def _evict(self) -> None:
        """Evict the least recently used sessions until the rest are within the limits.

        The newest one stays, because it is in use. `SessionLimits` ensures that its results alone
        fit in `kept_bytes`, unless `answer_bytes` is smaller than an error message.
        """
        limits = self.limits
        if self.level >= LEVEL_2 and self._kept > limits.kept_bytes:
            self._drop_large_results()
        while len(self._sessions) > 1:
            if len(self._sessions) <= limits.sessions and self._kept <= limits.kept_bytes:
                return
            oldest = next(iter(self._sessions))
            self._end(oldest)

    def _drop_large_results(self) -> None:
        """Keep only the newest large results, in half of `kept_bytes`. No session expires."""
        room = self.limits.kept_bytes // 2
        large = {id: self._large_results_of(self._sessions[id]) for id in self._may_have_large}
        self._may_have_large = {id for id, outcomes in large.items() if outcomes}
        if sum(len(each.answer) for outcomes in large.values() for each in outcomes) <= room:
            return
        for id in filter(large.get, reversed(self._sessions)):
            for outcome in reversed(large[id]):
                room -= len(outcome.answer)
                if room < 0:
                    self._drop(self._sessions[id], outcome)

    def _large_results_of(self, session: _Session) -> list[Outcome]:
        return [
            outcome
            for outcome in session.answers.values()
            if len(outcome.answer) > self._small_bytes and outcome.verdict is _ANSWERED
        ]

    def _drop(self, session: _Session, outcome: Outcome) -> None:
        dropped = without_answer(outcome)
        session.answers[outcome.sequence] = dropped
        freed_bytes = len(outcome.answer) - len(dropped.answer)
        session.kept -= freed_bytes
        self._kept -= freed_bytes

    def _end(self, id: SessionID) -> None:
        session = self._sessions.pop(id)
        del self._opened_by[session.number]
        self._detailed.pop(id, None)
        self.callers.pop(id, None)
        self._may_have_large.discard(id)
        self._kept -= session.kept


class SessionClient:
    """The client side of a session: it numbers requests, and tracks which are pending.

    It does no I/O. The caller sends and retries the requests.
    """

    def __init__(self, id: SessionID, *, window: int = DEFAULT_LIMITS.window) -> None:
        """Use a session that was just opened. `window` must match `SessionLimits.window`."""
        self.id = id
        self.window = window
        self.next_sequence = 0
        self._commands: dict[int, bytes] = {}
        """The pending requests, by sequence number, in increasing order."""

        self._bytes = 0

    @property
    def acknowledged_below(self) -> int:
        """The number below which no request is pending."""
        return next(iter(self._commands), self.next_sequence)

    @property
    def waiting(self) -> tuple[int, ...]:
        """The numbers of the pending requests, in increasing order."""
        return tuple(self._commands)

    @property
    def is_full(self) -> bool:
        """Whether the next request must wait until the oldest pending one completes."""
        return self.is_heavy or not self.has_room()

    @property
    def is_heavy(self) -> bool:
        """Whether the pending requests have reached their size limit.

        :meta private:
        """
        return self._bytes >= WINDOW_BYTES

    def has_room(self, reserved: int = 0) -> bool:
        """Whether the window has a free sequence number, besides the `reserved` ones.

        :meta private:
        """
        return self.next_sequence + reserved < self.acknowledged_below + self.window

    def request(self, command: bytes) -> tuple[int, bytes]:
        """Return the next request's number and bytes. Raises `MisuseError` if `is_full`."""
        if self.is_full:
            raise MisuseError(f"the session is full: wait for request {self.acknowledged_below}")
        return self.add(command)

    def add(self, command: bytes) -> tuple[int, bytes]:
        """Like `request`, but without the size limit. The window must have room.

        :meta private:
        """
        sequence = self.next_sequence
        data = self._encode(sequence, command)
        self._commands[sequence] = command
        self.next_sequence = sequence + 1
        self._bytes += len(command)
        return sequence, data

    def encoded(self, sequence: int) -> bytes:
        """Encode a pending request to send or retry it. Raises `MisuseError` if not pending."""
        if sequence not in self._commands:
            raise MisuseError(f"request {sequence} is not pending")
        return self._encode(sequence, self._commands[sequence])

    def _encode(self, sequence: int, command: bytes) -> bytes:
        request = ClientRequest(self.id, sequence, self.acknowledged_below, command)
        # The first request has validated the session ID.
        if sequence and type(command) is bytes and len(command) <= _MAX_COMMAND_BYTES:
            return REQUEST_VERSION + _encode(request)  # skip the costly check
        return encode_request(request)

    def receive(self, outcome: Outcome) -> bool:
        """Record an outcome, and return whether its request was pending."""
        is_pending = outcome.session == self.id and outcome.sequence in self._commands
        if is_pending:
            self.give_up(outcome.sequence)
        return is_pending

    def give_up(self, sequence: int) -> None:
        """Stop waiting for this request. It may or may not be applied.

        Once a later request is applied, this one no longer can be.
        """
        self._bytes -= len(self._commands.pop(sequence, b""))


def answered(
    session: SessionID | None,
    sequence: int,
    method: Callable[[bytes], bytes],
    command: bytes,
    limits: SessionLimits,
    is_exempt: Callable[[bytes], bool] | None = None,
) -> Outcome:
    """Run a command or query, and return its result or `CommandError` as an outcome."""
    try:
        answer = method(command)
    except RecordedError as error:
        return error.outcome(session, sequence)
    except CommandError as error:
        reason = _reason_of(error)
        max_bytes = max(limits.answer_bytes, 4 * MAX_REASON_LENGTH)  # 4 bytes per character
        truncated_reason = reason.encode(errors="replace")[:max_bytes]
        verdict = _verdict_of(error)
        if type(error) is _ERRORS[verdict]:
            return Outcome(session, sequence, verdict, truncated_reason)
        details = describe_error(error, _ERRORS[verdict], reason)
        return DetailedOutcome(session, sequence, verdict, truncated_reason, details=details)
    if len(answer) > limits.answer_bytes and not (is_exempt and is_exempt(command)):
        text = f"done, but the answer has {len(answer)} bytes, of {limits.answer_bytes} allowed"
        return Outcome(session, sequence, Verdict.TOO_LARGE, text.encode())
    return Outcome(session, sequence, _ANSWERED, answer)


def without_answer(outcome: Outcome) -> Outcome:
    """Replace a cached result with a notice. Snapshots have its text, so that never changes."""
    size = len(outcome.answer)
    notice = f"done, but its answer of {size} bytes is no longer kept: read the data with a query"
    return replace(outcome, verdict=Verdict.TOO_LARGE, answer=notice.encode())


def rejection_of(error: CommandError) -> tuple[Verdict, bytes]:
    """Return the part of an error that is the same on every node."""
    return _verdict_of(error), _reason_of(error).encode(errors="replace")


def _reason_of(error: CommandError) -> str:
    with suppress(Exception):  # a subclass may have a broken `__str__`
        return str(error)
    return type(error).__name__


def _verdict_of(error: CommandError) -> Verdict:
    if isinstance(error, UnknownCommandError):
        return Verdict.UNKNOWN_COMMAND
    if isinstance(error, MalformedCommandError):
        return Verdict.MALFORMED
    return Verdict.REJECTED
