"""Plain-English descriptions of messages, and of a log's commands."""

import json
import re
from collections.abc import Sequence
from functools import lru_cache
from typing import Any

from paxos._wire import rpc as calls
from paxos._wire.peers import Offer, Piece, Want
from paxos.codec._decision import MalformedError
from paxos.log import messages as log
from paxos.messages import (
    NOTHING_ACCEPTED,
    Accept,
    Accepted,
    Chosen,
    Heartbeat,
    HeartbeatAnswer,
    Message,
    Nack,
    Prepare,
    Promise,
    Request,
)
from paxos.proof.sim.log.commands import words_of_call, words_of_request
from paxos.proof.sim.log.key_value import decode_answer
from paxos.proof.sim.log.narrator import text_of_entry
from paxos.state_machine._calls.sessions import Verdict
from paxos.state_machine._levels import LEVEL_2, switch_version

LONGEST = 30
"""The maximum length of an entry in a caption."""

OBJECT_CALLS = {
    "tick": "some time has passed",
    "open_lease": "begin a lease",
    "claim": "ask for a lock",
    "release": "give a lock back",
    "guarded": "write under a lock",
    "take": "take from a queue",
    "finish": "this item is done",
    "finish_many": "these items are done",
    "pop_first": "take the first item",
}
"""Descriptions of the shared-object calls whose names are not self-explanatory."""

PLAIN = {
    "get": "what is {}?",
    "put": "{} = {}",
    "append": "add {1} to {0}",
    "cas": "{} = {}, if it is {}",
    "open": "open a session",
    "close": "close a session",
    "transfer": "let {} lead",
    "activate": "activate version {}",
    "submit": "activate version {}",
}
"""A template for each command, by its first word. Other commands are shown unchanged."""


def unpadded(value: str) -> str:
    """Abbreviate the dots with which a scenario makes a value large."""
    return re.sub(rf"\.{{{LONGEST},}}$", "\u2026", value)


def unquoted(words: Sequence[str]) -> list[str]:
    """Return the words of a command with its values as typed. They follow the verb and the key."""
    values = [json.loads(word) if word.startswith('"') else word for word in words[2:]]
    return [*words[:2], *values]


def texts_of(call: calls.LogCall | str) -> list[str]:
    """Return the key and the values of a call, and the call as a caption abbreviates it."""
    if isinstance(call, str):
        return []
    return [*unquoted(words_of_call(call))[1:], _cut(say_call(call))]


def say(words: Sequence[str]) -> str:
    """Describe a command given as scenario words, followed by its session sequence number."""
    number = ""
    if len(words) > 4 and words[-4] == "in":
        session, sequence = words[-3:-1]
        words = words[:-4]
        if session != "()":
            number = f" (no. {sequence})"
    verb, *rest = map(unpadded, unquoted(words))
    if verb == "members":
        rest = [member.partition(":")[0] for member in rest]  # without their disks
    if verb in ("object", "look"):
        text = OBJECT_CALLS.get(rest[0], rest[0].replace("_", " "))
    elif verb == "submit" and rest[0] == str(switch_version(LEVEL_2)):
        text = f"switch to format level {LEVEL_2}"
    else:
        text = PLAIN[verb].format(*rest) if verb in PLAIN else " ".join([verb, *rest])
    return text + number


def say_call(call: calls.LogCall | str) -> str:
    """Describe a client's call. In the explorer's runs, it is text already."""
    return call if isinstance(call, str) else say(words_of_call(call))


def say_reply(call: calls.LogCall | str, reply: calls.LogReply | str) -> str:
    """Describe the reply to a call in a word or two."""
    if isinstance(call, str) or isinstance(reply, str):
        return str(reply)
    verb = words_of_call(call)[0]
    match reply:
        case calls.Answered(_, outcome) if outcome.verdict is not Verdict.ANSWERED:
            return outcome.verdict.name.lower().replace("_", " ")
        case calls.Answered(_, outcome) if verb in ("get", "cas"):
            answer = decode_answer(outcome.answer)
            return "nothing" if answer is None else unpadded(str(answer))
        case calls.Answered():
            return "done"
        case calls.NotLeader(_, leader):
            return f"ask {leader}" if leader else "nobody leads"
        case _:
            return type(reply).__name__.lower()


def say_request(call: calls.LogCall | str) -> str:
    """Describe a client's call as a request that ends a sentence."""
    verb = "" if isinstance(call, str) else words_of_call(call)[0]
    prefix = {"put": "write ", "cas": "write ", "members": "switch to "}.get(verb, "")
    wish = prefix + _cut(say_call(call))
    return wish if wish.endswith("?") else f"{wish}."


@lru_cache(maxsize=4096)
def say_entry(entry: Any) -> str:
    """Describe a log entry in a few words."""
    commands = getattr(entry, "commands", None)
    text = text_of_entry(entry) if commands is None else " + ".join(map(_say_encoded, commands))
    return _cut(text)


def _cut(text: str) -> str:
    return text if len(text) <= LONGEST else f"{text[: LONGEST - 1].rstrip('.')}\u2026"


def _say_encoded(data: bytes | str) -> str:
    if isinstance(data, str):  # a command of the explorer
        return data
    try:
        return say(words_of_request(data))
    except MalformedError:
        return "nonsense"


def says(message: Any) -> str:  # noqa: C901, PLR0912 - one case for each message
    """Paraphrase a message in everyday English."""
    match message:
        case Prepare(id):
            return f"May I begin ballot {id}?"
        case Promise(_, accepted) if accepted is not NOTHING_ACCEPTED:
            return f"Yes. In {accepted.id}, I voted for {accepted.value}."
        case Promise():
            return "Yes. I have not voted yet."
        case Accept(proposal):
            return f"Please vote for {proposal.value}."
        case Accepted(proposal):
            return f"I vote for {proposal.value}."
        case Nack(_, promised):
            return f"No. I have promised {promised}."
        case Chosen(proposal):
            return f"{proposal.value} is chosen!"
        case Request(value):
            return f"Please propose {value}."
        case Heartbeat(leading):  # here and in the answer, ballot number 0 means no ballot
            return f"I lead with {leading}." if leading.number else "May I lead?"
        case HeartbeatAnswer(follows):
            return f"I follow {follows}." if follows.number else "I hear no leader."
        case log.PrepareFrom(id, slot):
            return f"May I begin {id}, from slot {slot} on?"
        case log.PromiseFrom(accepted=votes) if votes:
            slot, vote = votes[0]
            more = f" and {len(votes) - 1} more" if len(votes) > 1 else ""
            return f"Yes. Slot {slot}: {say_entry(vote.value)}{more}."
        case log.PromiseFrom(slot=slot) if slot:
            return f"Yes, from slot {slot} on: no votes."
        case log.PromiseFrom():
            return "Yes. I have no votes there."
        case log.AcceptIn(slot, proposal):
            return f"Slot {slot}: {say_entry(proposal.value)}?"
        case log.AcceptedIn(slot):
            return f"Slot {slot}: I vote for it."
        case log.ChosenBelow(_, slot):
            special_cases = {0: "Nothing is chosen yet.", 1: "Slot 0 is chosen."}
            return special_cases.get(slot, f"Slots 0 to {slot - 1} are chosen.")
        case log.Decisions(slot):
            return f"Here is slot {slot}, and more."
        case log.Learn(slot):
            return f"What is in slot {slot}?"
        case log.SavedBelow(slot):
            return f"I have saved all below slot {slot}."
        case log.TakeOver():
            return "Please lead from now on."
        case log.AskToRead():
            return "What must I know to answer?"
        case log.ReadFrom(_, slot):  # the reader must know every slot below this one
            return f"Answer if you know slot {slot - 1}." if slot else "You may answer at once."
        case log.Confirm(id):
            return f"Is {id} still the highest?"
        case log.Confirmed(id):
            return f"Yes, {id} is still the highest."
        case Offer(slot):
            return f"I have a snapshot up to slot {slot - 1}."
        case Want():
            return "Send me the snapshot."
        case Piece(0):  # not part of a snapshot: rollback detection reports a position
            return "I have saved more."
        case Piece(slot):
            return f"Snapshot up to slot {slot - 1}."
        case _:
            return str(message)


def message_text(message: Message[Any] | log.LogMessage[Any], *, paper: bool) -> str:
    """Return a message in everyday English or, with `paper`, in the Paxos paper's terms."""
    if not paper:
        return says(message)
    match message:
        case Prepare(id):
            return f"Prepare({id})"
        case Promise(id, vote):
            voted = "none" if vote is NOTHING_ACCEPTED else f"{vote.value} in {vote.id}"
            return f"Promise({id}, {voted})"
        case Accept(proposal) | Accepted(proposal) | Chosen(proposal):
            return f"{type(message).__name__}({proposal.id}, {proposal.value})"
        case Nack(id, promised):
            return f"Nack({id}, promised {promised})"
        case log.PrepareFrom() | log.PromiseFrom():
            name = type(message).__name__.removesuffix("From")
            return f"{name}({message.id}, slots \u2265 {message.slot})"
        case log.AcceptIn():
            return f"Accept(slot {message.slot}, {say_entry(message.proposal.value)})"
        case log.AcceptedIn(slot, id):
            return f"Accepted({id}, slot {slot})"
        case _:
            return says(message)
