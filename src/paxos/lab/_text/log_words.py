"""Plain-English descriptions of a log's commands."""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import lru_cache
from typing import Any

from paxos.codec.decision import MalformedError
from paxos.engine.rpc import LogCall
from paxos.proof.sim.log.commands import words_of_call, words_of_request
from paxos.proof.sim.log.sentences import text_of_entry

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
    """Remove the dots with which a scenario makes a value large."""
    return re.sub(r"\.{4,}$", "", value)


def say(words: Sequence[str]) -> str:
    """Describe a command given as scenario words, followed by its session sequence number."""
    number = ""
    if len(words) > 4 and words[-4] == "in":
        of, sequence = words[-3:-1]
        words, number = words[:-4], f" (no. {sequence})" * (of != "()")
    verb, *rest = map(unpadded, words)
    if verb in ("object", "look"):
        text = OBJECT_CALLS.get(rest[0], rest[0].replace("_", " "))
    else:
        text = PLAIN[verb].format(*rest) if verb in PLAIN else " ".join([verb, *rest])
    return text + number


def say_call(call: LogCall) -> str:
    """Describe a client's call."""
    return say(words_of_call(call))


def say_request(call: LogCall) -> str:
    """Describe a client's call as a request that ends a sentence."""
    verb = words_of_call(call)[0]
    wish = {"put": "write ", "cas": "write "}.get(verb, "") + _cut(say_call(call))
    return wish if wish.endswith("?") else f"{wish}."


@lru_cache(maxsize=4096)
def say_entry(entry: Any) -> str:
    """Describe a log entry in a few words."""
    commands = getattr(entry, "commands", None)
    text = text_of_entry(entry) if commands is None else " + ".join(map(_say_encoded, commands))
    return _cut(text)


def _cut(text: str) -> str:
    return text if len(text) <= LONGEST else f"{text[: LONGEST - 1].rstrip('.')}\u2026"


def _say_encoded(data: bytes) -> str:
    try:
        return say(words_of_request(data))
    except MalformedError:
        return "nonsense"
