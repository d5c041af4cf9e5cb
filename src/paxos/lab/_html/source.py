"""Shows the library code that ran in a step."""

from __future__ import annotations

from functools import cache
from importlib.resources import files
from inspect import getsource, getsourcelines
from textwrap import dedent
from typing import Any

from paxos.lab._html.markup import Child, Html, el
from paxos.lab._model.recording import Recording
from paxos.log.log import Log
from paxos.messages import Prepare
from paxos.node import Acceptor, Learner, Proposer

BEHIND: dict[str, tuple[type[Any], str]] = {
    "Prepare": (Acceptor, "receive_prepare"),
    "Promise": (Proposer, "receive_promise"),
    "Accept": (Acceptor, "receive_accept"),
    "Accepted": (Learner, "receive_accepted"),
    "Nack": (Proposer, "receive_nack"),
    "Chosen": (Learner, "receive_chosen"),
    "PrepareFrom": (Log, "_receive_prepare"),
    "PromiseFrom": (Log, "_receive_promise"),
    "AcceptIn": (Log, "_receive_accept"),
    "AcceptedIn": (Log, "_receive_accepted"),
    "ChosenBelow": (Log, "_receive_chosen_below"),
}
"""The function that handles each kind of message."""

FILES = {
    "node.py": "promises, proposals and votes",
    "quorum.py": "quorum sizes",
    "messages.py": "what nodes send",
    "machine.py": "persist before sending",
    "heartbeat.py": "leader election",
    "log/log.py": "a decision for each slot",
}
"""The files to read first."""


def code(run: Recording, at: int, file: str) -> list[Child]:
    """Return a file, or else the function that handled the message of this step."""
    heads = [
        [
            el("button", name, data_do=f"open code {name}", cls="picked" * (name == file)),
            f" {about} ",
        ]
        for name, about in FILES.items()
    ]
    if file in FILES:
        return [el("p", heads), el("pre", _text_of(file), tabindex=0)]
    return [*_step(run, at), el("p", "Whole files: ", heads)]


def _step(run: Recording, at: int) -> list[Html]:
    """Show the function that ran in a step. By default, show the one that casts votes."""
    role, name = BEHIND["Accept"]
    said = "This function casts each vote on this page, and in a real cluster:"
    for letter in run.letters:
        (sender, recipient), message = letter.ends, letter.envelope.message
        if at in letter.arrived and not letter.is_own and type(message).__name__ in BEHIND:
            role, name = BEHIND[type(message).__name__]
            said = (
                f"{recipient} received from {sender}: \u201c{run.says(message)}\u201d So this ran:"
            )
            break
        if letter.sent == at and isinstance(message, Prepare):
            role, name, said = Proposer, "prepare", f"{sender} started a ballot. So this ran:"
    function = getattr(role, name)
    place = f"paxos/{role.__module__.partition('.')[2].replace('.', '/')}.py"
    where = el("code", f"{place}, line {getsourcelines(function)[1]}")
    return [el("p", said, " ", where), el("pre", dedent(getsource(function)), tabindex=0)]


@cache
def _text_of(file: str) -> str:
    return files("paxos").joinpath(file).read_text(encoding="utf-8")
