"""The commands that only a log has: a line of text for each.

The messages of a log are many and long, so a scenario does not contain them. `arrive A>B AcceptIn`
delivers the newest message of that kind from A to B; `arrive A>B AcceptIn 1` the one before it.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, TypeAlias, get_args

from msgspec import msgpack

from paxos.engine import rpc as calls
from paxos.engine.long_poll import MARK as WATCHED
from paxos.engine.rpc import LogCall
from paxos.log.entries import Entry
from paxos.objects.combined import MARK
from paxos.proof.scenario import commands
from paxos.proof.scenario.commands import OfLink, OfNode
from paxos.proof.scenario.happenings import AtNode
from paxos.proof.scenario.words import parse_node_id, parse_value, text_of_value
from paxos.proof.sim.log.key_value import KeyValueAsk, decode_ask, encode_ask
from paxos.state_machine import sessions


class Arrive(OfLink):
    """A message of this kind arrives: the newest one, or an earlier one."""

    form = "arrive SENDER>RECIPIENT KIND [PLACE]"
    kind: str
    place: int = 0


class LoseNewest(Arrive):
    """A message of a log is lost: the newest one of this kind, or an earlier one."""

    form = "lose SENDER>RECIPIENT KIND [PLACE]"

    @classmethod
    def parse(cls, words: Sequence[str]) -> Any:
        """Parse this, or `lose all`."""
        return commands.Lose.parse(words) if words[1:2] == ["all"] else super().parse(words)


class CallNode(OfNode):
    """A client sends a node a call. The call has the number 0."""

    form = (
        "ask NODE get|put|append|delete|cas|fail|look|object|members|transfer|activate|status"
        " WORD ..."
    )
    call: LogCall

    def __str__(self) -> str:
        return f"ask {self.node_id} {' '.join(words_of_call(self.call))}"

    @classmethod
    def parse(cls, words: Sequence[str]) -> CallNode | None:
        """Parse the node and the call."""
        try:
            return cls(parse_node_id(words[1]), _parse_call(words[2:]))
        except (IndexError, TypeError, ValueError):
            return None


class HangUp(OfLink):
    """The connection breaks."""

    form = "hang-up SENDER>RECIPIENT"


class StopNode(OfNode):
    """A node is asked to stop: it hands over its leadership, saves its state, and ends."""

    form = "stop NODE"


class SetHandles(OfNode):
    """From now on, a node can open no more files, or it can again."""

    form = "handles NODE none|enough"
    left: str


class PutBack(OfNode):
    """A node gets a copy of its folder, as it was at one of its starts (from 1).

    With 0, it gets its own folder again.
    """

    form = "put-back NODE [START]"
    start: int = 1


OfALog: TypeAlias = Arrive | CallNode | HangUp | StopNode | SetHandles | PutBack

FORMS = {
    verb: kind
    for verb, kind in commands.FORMS.items()
    if verb not in ("propose", "deliver", "timer")
} | {kind.form.split()[0]: kind for kind in (*get_args(OfALog), LoseNewest)}
"""The commands and macros for a log, by their first word."""


# Events for watchers, besides `paxos.proof.scenario.happenings`.


class Applied(AtNode):
    """A node applies an entry to its replica."""

    slot: int
    expected: int
    """The next slot to apply."""

    entry: Entry[bytes]
    outcomes: list[sessions.Outcome]
    digest: bytes


class TookOn(AtNode):
    """A node loads the state of a snapshot."""

    applied_below: int
    digest: bytes


class CopyRefused(AtNode):
    """A node refuses another one, whose folder is an older copy."""

    other: str


# The text form of calls.

NONE = "()"
"""The text for a missing value."""


def words_of_call(call: LogCall) -> list[str]:
    """Write a call, as in `ask` after the node."""
    match call:
        case calls.Ask(_, query, stale):
            return [*_words_of_payload(query, "look"), *(["stale"] if stale else [])]
        case calls.Submit(_, request):
            return words_of_request(request)
        case calls.AskForMembers(_, members, instead_of, phase1, phase2):
            sizes = [f"phase1={phase1}", f"phase2={phase2}"] if phase1 or phase2 else []
            before = ["instead-of", *map(_name, instead_of)] if instead_of else []
            return ["members", *map(_name, members), *sizes, *before]
        case calls.AskForTransfer(_, node_id):
            return ["transfer", node_id]
        case calls.AskToActivate(_, version):
            return ["activate", str(version)]
        case _:
            return ["status"]


def _name(member: tuple[str, str, str]) -> str:
    return f"{member[0]}:{member[1]}" if member[1] else member[0]


def _words_of_payload(payload: bytes, of_objects: str) -> list[str]:
    """Write a command or query. A call of objects has its name for people, and then its bytes."""
    if payload.startswith(WATCHED):
        return ["look", "when-changed", payload.hex()]
    if payload[:1] != MARK:
        return _words_of_ask(decode_ask(payload))
    return [of_objects, str(msgpack.decode(payload[1:])[0]), payload.hex()]


def _words_of_ask(ask: KeyValueAsk) -> list[str]:
    values = [ask.value, ask.expected] if ask.f == "cas" else [ask.value]
    if ask.f in ("get", "delete"):
        values = []
    return [ask.f, ask.key, *(NONE if v is None else text_of_value(v) for v in values)]


def words_of_request(data: bytes) -> list[str]:
    """Write a command of the log in the same way."""
    match sessions.decode_request(data):
        case sessions.ClientRequest(session, sequence, below, command):
            of = NONE if session is None else f"{session.slot}.{session.place}"
            numbered = (
                [] if session is None and not sequence else ["in", of, f"{sequence}", f"{below}"]
            )
            return [*_words_of_payload(command, "object"), *numbered]
        case sessions.OpenSession(number):
            return ["open", str(number)]
        case sessions.CloseSession(session):
            return ["close", f"{session.slot}.{session.place}"]
        case sessions.ActivateVersion(version, number):
            return ["submit", str(version), str(number)]


def _parse_call(words: Sequence[str]) -> LogCall:
    match words:
        case ["members", *rest]:
            return _parse_members(rest)
        case ["transfer", node_id, *_]:
            return calls.AskForTransfer(0, parse_node_id(node_id))
        case ["activate", version, *_]:
            return calls.AskToActivate(0, int(version))
        case ["status", *_]:
            return calls.AskLogStatus(0)
        case ["open", number, *_]:
            return _submit(sessions.OpenSession(int(number)))
        case ["close", session, *_]:
            return _submit(sessions.CloseSession(_session(session)))
        case ["submit", version, number, *_]:
            return _submit(sessions.ActivateVersion(int(version), int(number)))
        case _:
            return _parse_ask(words)


def _submit(request: sessions.Request) -> LogCall:
    return calls.Submit(0, sessions.encode_request(request))


def _parse_ask(words: Sequence[str]) -> LogCall:
    of: Sequence[str] = ()
    if len(words) > 4 and words[-4] == "in":
        words, of = words[:-4], words[-3:]
    is_stale = words[0] in ("get", "look") and words[-1] == "stale"
    f, key, *values = words[:-1] if is_stale else words
    if f in ("look", "object"):
        ask = bytes.fromhex(values[0])
    else:
        given = [None if value == NONE else parse_value(value) for value in values]
        ask = encode_ask(KeyValueAsk(f, key, *given))
    if f in ("get", "look") and not of:
        return calls.Ask(0, ask, is_stale)
    session, sequence, below = of or (NONE, "0", "0")
    of_whom = None if session == NONE else _session(session)
    return _submit(sessions.ClientRequest(of_whom, int(sequence), int(below), ask))


def _parse_members(words: Sequence[str]) -> LogCall:
    sizes = dict(word.split("=") for word in words if "=" in word)
    names = [word for word in words if "=" not in word]
    at = names.index("instead-of") if "instead-of" in names else len(names)
    members = [(*f"{name}:".split(":")[:2], "") for name in names if name != "instead-of"]
    found: Any = tuple(members)
    return calls.AskForMembers(
        0, found[:at], found[at:], int(sizes.get("phase1", 0)), int(sizes.get("phase2", 0))
    )


def _session(word: str) -> sessions.SessionID:
    slot, place = word.split(".")
    return sessions.SessionID(int(slot), int(place))
