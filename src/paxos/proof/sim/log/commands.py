"""The scenario commands and trace events that are specific to a log.

A log's messages are long and numerous, so scenarios refer to them by type instead of spelling them
out. `arrive A>B AcceptIn` delivers the newest message of that type from A to B, and `arrive A>B
AcceptIn 1` delivers the one before it.
"""

from collections.abc import Sequence
from itertools import takewhile
from math import inf
from typing import Any, TypeAlias, get_args

from msgspec import msgpack

from paxos._history.scenario_polls import split_poll
from paxos._wire import rpc as calls
from paxos._wire.rpc import LogCall
from paxos.codec._log_limits import MAX_ENTRY_BYTES
from paxos.errors import MisuseError
from paxos.log.entries import Entry
from paxos.objects._node.combined import MARK
from paxos.proof.scenario import commands
from paxos.proof.scenario.commands import OfLink, OfNode
from paxos.proof.scenario.syntax import MAX_VALUE_BYTES, parse_node_id, parse_value, text_of_value
from paxos.proof.scenario.trace import AtNode
from paxos.proof.sim.log.key_value import KeyValueAsk, decode_ask, encode_ask, is_ask
from paxos.state_machine._calls import sessions
from paxos.state_machine._fenced_calls import without_fences


class Arrive(OfLink):
    """Deliver a message of this type. `place` counts back from the newest, which is 0."""

    form = "arrive SENDER>RECIPIENT KIND [PLACE]"
    kind: str
    place: int = 0


class LoseNewest(Arrive):
    """Drop a message of this type. `place` counts back from the newest, which is 0."""

    form = "lose SENDER>RECIPIENT KIND [PLACE]"

    @classmethod
    def parse(cls, words: Sequence[str]) -> Any:
        """Parse a `lose` command, which may also be `lose all`."""
        return commands.Lose.parse(words) if words[1:2] == ["all"] else super().parse(words)


class CallNode(OfNode):
    """Send a client call to a node. The call's number is always 0.

    Options may follow the node. Calls with the same `client=N` share a connection. A command may
    have `timeout=SECONDS` and `urgent=1`, which decide its turn in a busy leader. `fill KEY N` puts
    a value of N dots, which may be too long to spell out.
    """

    form = (
        "ask NODE get|put|append|delete|cas|fail|look|object|members|transfer|activate|status"
        " WORD ..."
    )
    call: LogCall
    client: int = 0
    """The number of the connection, or 0 for a call that has one of its own."""

    def __str__(self) -> str:
        options = [f"client={self.client}"] if self.client else []
        if isinstance(self.call, calls.Submit):
            if self.call.time_left < inf:
                options.append(f"timeout={self.call.time_left}")
            if self.call.is_urgent:
                options.append("urgent=1")
        return " ".join(["ask", self.node_id, *options, *words_of_call(self.call)])

    @classmethod
    def parse(cls, words: Sequence[str]) -> CallNode | None:
        option_words = list(takewhile(lambda word: "=" in word, words[2:]))
        try:
            options = dict(word.split("=") for word in option_words)
            client = int(options.pop("client", 0))
            call = _parse_call(words[2 + len(option_words) :])
            return cls(parse_node_id(words[1]), _with_timing(call, options), client)
        except IndexError, TypeError, ValueError:
            return None


class HangUp(OfLink):
    """Break the connection from one node to another."""

    form = "hang-up SENDER>RECIPIENT"


class Acknowledge(OfLink):
    """Acknowledge the probe that the recipient sent at this time, by its own clock."""

    form = "acknowledge SENDER>RECIPIENT SECONDS"
    sent_at: float


class MovePromise(OfNode):
    """Notify a node that its link has sent or received a fragment of a large promise."""

    form = "move-promise NODE"


class StopNode(OfNode):
    """Stop a node gracefully: it transfers leadership, saves its state and exits."""

    form = "stop NODE"


class SetHandles(OfNode):
    """Exhaust a node's file handles, or make them available again."""

    form = "handles NODE none|enough"
    left: str


class SetSpace(OfNode):
    """Resize a node's disk, so that this many bytes are free. By default, remove the limit."""

    form = "space NODE [BYTES]"
    free: int | None = None


class Measure(OfNode):
    """Let a node measure its free disk space, and compact its log if that is tight."""

    form = "measure NODE"


class PutBack(OfNode):
    """Replace a node's data directory with a stale copy from one of its starts (counted from 1).

    A `start` of 0 restores the node's own data directory.
    """

    form = "put-back NODE [START]"
    start: int = 1


class Compute(OfNode):
    """End a job of the user's code: after `count` calls, or by default after all."""

    form = "compute NODE commands|queries|abandoned [COUNT]"
    thread: str
    count: int = 0


class Stall(OfNode):
    """Run `count` calls of a job of the user's code. The next one never ends."""

    form = "stall NODE commands|queries [COUNT]"
    thread: str
    count: int = 0


class Deploy(OfNode):
    """Give a node this release of the library or of the class, from its next start on."""

    form = "deploy NODE NAME"
    release: str


class SetWallClock(OfNode):
    """Set a node's time of day, by the Unix time that it would have shown at the run's start."""

    form = "wall-clock NODE UNIX-TIME UNIX-TIME shown|hidden"
    start: float
    start_if_alone: float
    """The same, while the log has only one member, so that nothing could outvote a wrong clock."""

    to_peers: str


OfALog: TypeAlias = (
    Arrive
    | CallNode
    | HangUp
    | Acknowledge
    | MovePromise
    | StopNode
    | SetHandles
    | SetSpace
    | Measure
    | PutBack
    | Compute
    | Stall
    | Deploy
    | SetWallClock
)

_SHARED = {v: it for v, it in commands.FORMS.items() if v not in ("propose", "deliver", "timer")}

FORMS = _SHARED | {kind.form.split()[0]: kind for kind in (*get_args(OfALog), LoseNewest)}
"""The commands and macros for a log, by keyword."""


# Trace events, in addition to those in `paxos.proof.scenario.trace`.


class Applied(AtNode):
    """A node has applied an entry to its replica."""

    slot: int
    expected: int
    """The slot that the replica should have applied next."""

    entry: Entry[bytes]
    outcomes: list[sessions.Outcome]
    digest: bytes


class TookOn(AtNode):
    """A node has restored its state from a snapshot."""

    applied_below: int
    digest: bytes


class CopyRefused(AtNode):
    """A node has rejected a peer that has a stale data directory."""

    other: str


# The text form of calls.

NONE = "()"
"""The text for a missing value."""


def words_of_call(call: LogCall) -> list[str]:
    """Format a call as the words that follow `ask NODE`."""
    match call:
        case calls.Ask(_, query, stale):
            words = _words_of_payload(query, "look")
            return [*words, "stale"] if stale else [*words]
        case calls.Poll(_, query, known, timeout):
            return ["look", "when-changed", query.hex(), known.hex() or NONE, str(timeout)]
        case calls.Submit(_, request):
            return words_of_request(request)
        case calls.AskForMembers(_, members, instead_of, phase1, phase2):
            words = ["members", *map(_name, members)]
            if phase1 or phase2:
                words += [f"phase1={phase1}", f"phase2={phase2}"]
            # In a scenario, a change is forced unless it asks for the check.
            if not call.force:
                words.append("check=quorum")
            if instead_of:
                words += ["instead-of", *map(_name, instead_of)]
            return words
        case calls.AskForTransfer(_, node_id):
            return ["transfer", node_id]
        case calls.AskToActivate(_, version):
            return ["activate", str(version)]
        case _:
            is_read = isinstance(call, calls.AskAppliedBelow)
            return ["status", "linearizable"] if is_read else ["status"]


def _name(member: tuple[str, str, str]) -> str:
    return f"{member[0]}:{member[1]}" if member[1] else member[0]


def _words_of_payload(payload: bytes, of_objects: str) -> list[str]:
    """Format a command or query. A typed call appears as its method name, then its hex bytes."""
    if not is_ask(payload):
        name, *_ = msgpack.decode(without_fences(payload).removeprefix(MARK))  # an array or a map
        return [of_objects, str(name), payload.hex()]
    f, key, value, expected = decode_ask(payload)
    if f == "put" and value and len(value) > MAX_VALUE_BYTES and not value.strip("."):
        return ["fill", key, str(len(value))]
    values = {"get": [], "delete": [], "cas": [value, expected]}.get(f, [value])
    return [f, key, *(NONE if each is None else text_of_value(each) for each in values)]


def words_of_request(data: bytes) -> list[str]:
    """Format an encoded request from the log, in the same syntax as a call."""
    match sessions.decode_request(data):
        case sessions.ClientRequest(session, sequence, below, command):
            of = NONE if session is None else f"{session.slot}.{session.place}"
            numbered = ["in", of, f"{sequence}", f"{below}"] if of != NONE or sequence else []
            return [*_words_of_payload(command, "object"), *numbered]
        case sessions.OpenSession(number):
            return ["open", str(number)]
        case sessions.CloseSession(session):
            return ["close", f"{session.slot}.{session.place}"]
        case sessions.ActivateVersion(version, number):
            return ["submit", str(version), str(number)]
        case sessions.Migrate():
            raise AssertionError("no simulated machine has a database")
        # Only a leader proposes the others, so they appear only in transcripts.
        case sessions.RecordPart(first, index, count):
            step = f"{first.ballot}.{first.node_id}.{first.number}"
            return ["record", step, *([f"{index + 1}/{count}"] if count > 1 else [])]
        case request:
            return [str(request.__struct_config__.tag)]


def _parse_call(words: Sequence[str]) -> LogCall:
    """Parse the words that follow `ask NODE`. The call gets the number 0."""
    match words:
        case ["members", *rest]:
            return _parse_members(rest)
        case ["transfer", node_id, *_]:
            return calls.AskForTransfer(number=0, node_id=parse_node_id(node_id))
        case ["activate", version, *_]:
            return calls.AskToActivate(number=0, version=int(version))
        case ["status", *rest]:
            kind = calls.AskAppliedBelow if rest == ["linearizable"] else calls.AskLogStatus
            return kind(number=0)
        case ["look", "when-changed", query, known, timeout]:
            digest = b"" if known == NONE else bytes.fromhex(known)
            return calls.Poll(0, bytes.fromhex(query), digest, float(timeout))
        case ["look", "when-changed", poll]:
            return calls.Poll(0, *split_poll(bytes.fromhex(poll)))
        # The next three are submitted as requests, which go through the log.
        case ["open", number, *_]:
            return _submit(sessions.OpenSession(int(number)))
        case ["close", session, *_]:
            return _submit(sessions.CloseSession(_session(session)))
        case ["submit", version, number, *_]:
            return _submit(sessions.ActivateVersion(int(version), int(number)))
        case _:
            return _parse_ask(words)


def _with_timing(call: LogCall, options: dict[str, str]) -> LogCall:
    """Apply `timeout` and `urgent` to a command. Raises `ValueError` for anything else."""
    if not options:
        return call
    if not isinstance(call, calls.Submit) or options.keys() - {"timeout", "urgent"}:
        raise ValueError(f"this call has no such options: {options}")
    time_left = float(options.get("timeout", "inf"))
    return calls.Submit(0, call.request, time_left, bool(int(options.get("urgent", 0))))


def _submit(request: sessions.Request) -> LogCall:
    return calls.Submit(0, sessions.encode_request(request))


def _parse_ask(words: Sequence[str]) -> LogCall:
    """Parse `OPERATION KEY [VALUE ...] [stale] [in SESSION SEQUENCE BELOW]`.

    The words after `in` are fields of a `ClientRequest`. A read without them is a query, and
    everything else is submitted to the log.
    """
    session_words: Sequence[str] = ()
    if len(words) > 4 and words[-4] == "in":  # ends with `in SESSION SEQUENCE BELOW`
        session_words = words[-3:]
        words = words[:-4]
    is_read = words[0] in ("get", "look")
    is_stale = is_read and len(words) > 2 and words[-1] == "stale"  # and not a key of that name
    if is_stale:
        words = words[:-1]
    operation, key, *values = words
    if operation in ("look", "object"):  # a query or a command, already encoded, in hex
        payload = bytes.fromhex(values[0])
    elif operation == "fill":  # a put of a long value, of which only the length is given
        filler = _dots(int(values[0]))
        payload = encode_ask(KeyValueAsk("put", key, filler))
    else:
        arguments = [None if value == NONE else parse_value(value) for value in values]
        payload = encode_ask(KeyValueAsk(operation, key, *arguments))
    if is_read and not session_words:
        return calls.Ask(number=0, query=payload, stale=is_stale)
    session, sequence, below = session_words or (NONE, "0", "0")  # by default, no session
    session_id = None if session == NONE else _session(session)
    return _submit(sessions.ClientRequest(session_id, int(sequence), int(below), payload))


def _dots(count: int) -> str:
    if not 0 <= count <= MAX_ENTRY_BYTES:
        raise MisuseError(f"cannot fill a key with {count} bytes: use 0 to {MAX_ENTRY_BYTES}")
    return "." * count


def _parse_members(words: Sequence[str]) -> LogCall:
    sizes = dict(word.split("=") for word in words if "=" in word)
    names = [word for word in words if "=" not in word]
    at = names.index("instead-of") if "instead-of" in names else len(names)
    found: Any = tuple((*f"{name}:".split(":")[:2], "") for name in names if name != "instead-of")
    phase1 = int(sizes.get("phase1", 0))
    phase2 = int(sizes.get("phase2", 0))
    force = sizes.get("check") != "quorum"
    return calls.AskForMembers(0, found[:at], found[at:], phase1, phase2, force)


def _session(word: str) -> sessions.SessionID:
    slot, place = word.split(".")
    return sessions.SessionID(int(slot), int(place))
