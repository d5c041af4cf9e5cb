"""Formatting and parsing of the messages, IDs, values and states in scenarios.

`1.A` is a proposal ID, `1.A=x` is a proposal, and `A>B promise 2.B 1.A=x` is a message from A to B.
Parsing formatted text returns an equal object. Floats are formatted with `repr`, which is lossless.
"""

import json
import math
import re
from collections.abc import Callable, Sequence
from typing import Any, cast

from paxos.errors import MisuseError
from paxos.heartbeat import NOBODY, HeartbeatNode, Heartbeats, Stance
from paxos.messages import (
    NO_PROPOSAL,
    NO_VALUE,
    NOTHING_ACCEPTED,
    NOTHING_CHOSEN,
    Accept,
    Accepted,
    Chosen,
    Envelope,
    Heartbeat,
    HeartbeatAnswer,
    Identity,
    Message,
    Nack,
    NothingAccepted,
    Prepare,
    Promise,
    Proposal,
    ProposalID,
    Request,
)
from paxos.node import DurableState, Phase
from paxos.proof.rules.breakage import AnyNode
from paxos.proof.scenario.cluster import CLUSTER_NAME, FIRST_INCARNATION, plain_node

MAX_VALUE_BYTES = 1024
"""The maximum size of a value in a scenario, in UTF-8 bytes. Such a value fits in any store."""

_NODE = re.compile(r"[A-Za-z0-9_]{1,64}")
_ID = re.compile(r"([1-9][0-9]{0,17})\.([A-Za-z0-9_]{1,64})")
_INCARNATION = re.compile(r"[1-9][0-9]{0,17}")
_PLAIN_VALUE = re.compile(r"[\w./+-]+")
_WORD = re.compile(r'(?:"(?:[^"\\]|\\.)*"|[^\s"])+')


def split_words(line: str) -> list[str]:
    """Split a line into words. Text in double quotes stays together.

    Raises `MisuseError` for an unterminated quote.
    """
    if _WORD.sub("", line).strip():
        raise MisuseError(f"unterminated quote in: {line}")
    return _WORD.findall(line)


# Names, numbers, values.


def parse_node_id(word: str) -> str:
    """Parse a node ID: letters, digits and underscores."""
    if not _NODE.fullmatch(word):
        raise MisuseError(f"{word!r} is not a node ID: use 1 to 64 letters, digits and _")
    return word


def text_of_seconds(seconds: float) -> str:
    """Format a time or a duration without loss of precision."""
    return repr(float(seconds))


def parse_seconds(word: str) -> float:
    """Parse a time or a duration: a finite number of seconds."""
    try:
        seconds = float(word)
    except ValueError:
        seconds = math.nan
    if not math.isfinite(seconds):
        raise MisuseError(f"{word!r} is not a number of seconds: write it like 0.35")
    return seconds


def text_of_value(value: str) -> str:
    """Format a value: unchanged if it is one plain word, otherwise as a JSON string."""
    return value if _PLAIN_VALUE.fullmatch(value) else json.dumps(value)


def parse_value(word: str) -> str:
    """Parse a value: a plain word or a JSON string."""
    is_quoted = word.startswith('"')
    if not is_quoted and not _PLAIN_VALUE.fullmatch(word):
        raise MisuseError(f"{word!r} is not a plain word: put it in double quotes")
    try:
        value: str = json.loads(word) if is_quoted else word
        size = len(value.encode())
    except UnicodeEncodeError:
        raise MisuseError(f"{word} contains a lone surrogate: use valid Unicode") from None
    except ValueError:
        raise MisuseError(f"{word} is not a valid JSON string") from None
    if size > MAX_VALUE_BYTES:
        raise MisuseError(f"the value has {size} bytes: at most {MAX_VALUE_BYTES} are allowed")
    return value


# Proposals.


def parse_id(word: str) -> ProposalID:
    """Parse a proposal ID such as `1.A`."""
    found = _ID.fullmatch(word)
    if found is None:
        raise MisuseError(f"{word!r} is not a proposal ID: write number and node, like 1.A")
    return ProposalID(int(found[1]), found[2])


def text_of_proposal(proposal: Proposal[str]) -> str:
    """Format a proposal, as in `1.A=x`."""
    return f"{proposal.id}={text_of_value(proposal.value)}"


def parse_proposal(word: str) -> Proposal[str]:
    """Parse a proposal such as `1.A=x`."""
    proposal_id, equals, value = word.partition("=")
    if not equals:
        raise MisuseError(f"{word!r} is not a proposal: write ID and value, like 1.A=x")
    return Proposal(parse_id(proposal_id), parse_value(value))


def text_of_accepted(accepted: Proposal[str] | NothingAccepted) -> str:
    """Format the proposal that an acceptor has accepted, or `nothing`."""
    return "nothing" if accepted is NOTHING_ACCEPTED else text_of_proposal(accepted)


def _parse_accepted(word: str) -> Proposal[str] | NothingAccepted:
    return NOTHING_ACCEPTED if word == "nothing" else parse_proposal(word)


# Forms. A *form* describes the syntax of a line, with keywords, FIELDS and choices such as a|b.


def parse_count(word: str) -> int:
    """Parse a nonnegative integer of at most 19 digits."""
    if not (word.isascii() and word.isdigit() and len(word) < 20):
        raise MisuseError(f"{word!r} is not a whole number")
    return int(word)


def _parse_rate(word: str) -> float:
    rate = parse_seconds(word)
    if rate <= 0:
        raise MisuseError(f"the rate of a clock must be more than 0, not {word}")
    return rate


def _parse_link(word: str) -> tuple[str, str]:
    sender, _, recipient = word.partition(">")
    return parse_node_id(sender), parse_node_id(recipient)


_FIELDS: dict[str, tuple[Callable[[Any], str], Callable[[str], Any]]] = {
    "NODE": (str, parse_node_id),
    "NAME": (str, str),
    "PLACE": (str, parse_count),
    "BYTES": (str, parse_count),
    "COUNT": (str, parse_count),
    "START": (str, parse_count),
    "KIND": (str, str),
    "SENDER>RECIPIENT": (">".join, _parse_link),
    "ID": (str, parse_id),
    "ID|none": (str, lambda word: NO_PROPOSAL if word == "none" else parse_id(word)),
    "PROPOSAL": (text_of_proposal, parse_proposal),
    "nothing|PROPOSAL": (text_of_accepted, _parse_accepted),
    "VALUE": (text_of_value, parse_value),
    "SECONDS": (text_of_seconds, parse_seconds),
    "AHEAD": (text_of_seconds, parse_seconds),
    "UNIX-TIME": (text_of_seconds, parse_seconds),
    "RATE": (text_of_seconds, _parse_rate),
}
"""The formatter and parser of each field. In a form, square brackets mark an optional field."""


def text_in_form(form: str, value: Any) -> str:
    """Format an object as a line, by filling its attributes into the fields of a form."""
    kind = cast("Any", type(value))
    values = [getattr(value, name) for name in kind.__match_args__]
    if form.endswith("]") and values[-1] == kind.__struct_defaults__[-1]:
        form = form.rpartition(" [")[0]
    rest = iter(values)
    words: list[str] = []
    for word in form.split():
        field = word.strip("[]")
        if field in _FIELDS:
            words.append(_FIELDS[field][0](next(rest)))
        else:
            words.append(next(rest) if "|" in field else field)
    return " ".join(words)


def parse_in_form(form: str, words: Sequence[str]) -> list[Any] | None:
    """Parse the fields of a line. Return None if the line does not match the form."""
    fields = form.split()
    if not len(fields) - form.count("[") <= len(words) <= len(fields):
        return None
    found: list[Any] = []
    for field, word in zip((part.strip("[]") for part in fields), words, strict=False):
        if field in _FIELDS:
            found.append(_FIELDS[field][1](word))
        elif word not in field.split("|"):
            return None
        elif "|" in field:
            found.append(word)
    return found


# Messages.


_MESSAGES: dict[type[Message[str]], str] = {
    Prepare: "prepare ID",
    Promise: "promise ID nothing|PROPOSAL",
    Accept: "accept PROPOSAL",
    Accepted: "accepted PROPOSAL",
    Nack: "nack ID promised ID",
    Chosen: "chosen PROPOSAL",
    Request: "request VALUE",
    Heartbeat: "heartbeat ID|none round SECONDS",
    HeartbeatAnswer: "answer ID|none round SECONDS",
}
"""The syntax of each message type."""


def text_of_message(message: Message[str]) -> str:
    """Format a message, as in `promise 2.B 1.A=x`."""
    return text_in_form(_MESSAGES[type(message)], message)


def parse_message(words: Sequence[str]) -> Message[str]:
    """Parse a message."""
    forms = {form.split()[0]: (form, kind) for kind, form in _MESSAGES.items()}
    verb = words[0] if words else ""
    if verb not in forms:
        raise MisuseError(f"{verb!r} is not a message type: use one of {', '.join(forms)}")
    form, kind = forms[verb]
    fields = parse_in_form(form, words)
    if fields is None:
        raise MisuseError(f"{' '.join(words)!r} is not a message: write {form}")
    return kind(*fields)


def text_of_envelope(envelope: Envelope[Message[str]]) -> str:
    """Format an envelope, as in `A>B prepare 1.A`. `A:2` is A's second incarnation."""
    sender = envelope.sender.node_id
    if envelope.sender.incarnation != FIRST_INCARNATION:
        sender += f":{envelope.sender.incarnation}"
    return f"{sender}>{envelope.recipient} {text_of_message(envelope.message)}"


def parse_envelope(words: Sequence[str]) -> Envelope[Message[str]]:
    """Parse an envelope such as `A>B prepare 1.A`."""
    sender, arrow, recipient = words[0].partition(">") if words else ("", "", "")
    if not arrow:
        raise MisuseError(f"{' '.join(words)!r} has no sender and recipient: start with A>B")
    node_id, colon, incarnation = sender.partition(":")
    if colon and not _INCARNATION.fullmatch(incarnation):
        raise MisuseError(f"{sender!r} is not a sender: write A, or A:2 for A on its second disk")
    identity = Identity(CLUSTER_NAME, parse_node_id(node_id), incarnation or FIRST_INCARNATION)
    return Envelope(identity, parse_node_id(recipient), parse_message(words[1:]))


# States.


def text_of_durable(state: DurableState[str], before: DurableState[str] | None = None) -> str:
    """Describe a durable state, or only its changes since `before`."""
    before = DurableState() if before is None else before
    parts: list[str] = []
    if state.ballot != before.ballot:
        parts.append(f"prepared {state.ballot}")
    if state.promised != before.promised:
        parts.append(f"promised {state.promised}")
    if state.accepted != before.accepted:
        parts.append(f"accepted {text_of_accepted(state.accepted)}")
    return ", ".join(parts) or "nothing"


def text_of_node(whole: AnyNode) -> str:
    """Describe the state of a node: its promise, vote and proposal, and what it has learned."""
    node = plain_node(whole)  # `whole` may be a `HeartbeatNode` that wraps the Paxos node
    acceptor = node.acceptor
    proposer = node.proposer
    learner = node.learner
    parts = [f"promised {acceptor.promised}", f"accepted {text_of_accepted(acceptor.accepted)}"]
    if proposer.value is not NO_VALUE:
        parts.append(f"wants {text_of_value(proposer.value)}")
    if proposer.phase is Phase.PREPARING:
        promisers = " ".join(proposer.promised_by) or "nobody yet"
        parts.append(f"prepares {proposer.ballot}, promised by {promisers}")
    elif proposer.proposal is not NO_VALUE:
        parts.append(f"proposes {text_of_proposal(proposer.proposal)}")
    elif proposer.phase is Phase.LEADING:
        parts.append(f"leads {proposer.ballot} and has nothing to propose")
    if learner.votes:
        votes = " ".join(f"{voter}:{text_of_proposal(vote)}" for voter, vote in learner.votes)
        parts.append(f"counts {votes}")
    if learner.chosen is not NOTHING_CHOSEN:
        parts.append(f"knows that {text_of_proposal(learner.chosen)} is chosen")
    if isinstance(whole, HeartbeatNode):
        parts.append(_text_of_stance(whole.heartbeats))  # its view of who leads
    return ", ".join(parts)


def _text_of_stance(beats: Heartbeats) -> str:
    following = "hears no leader" if beats.followed == NOBODY else f"follows {beats.leader}"
    return {
        Stance.FOLLOWING: following,
        Stance.ASKING: "asks to lead",
        Stance.CHALLENGING: f"challenges with {beats.ballot}",
        Stance.LEADING: f"leads with {beats.ballot}",
    }[beats.stance]
