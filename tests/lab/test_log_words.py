"""The commands and messages of a log are described in plain English."""

from __future__ import annotations

import pytest

from codec.samples import LOG_MESSAGES as SAMPLES
from paxos._wire.peers import Offer, Piece, Want
from paxos.lab._text.log_words import say, says
from paxos.log.messages import LOG_MESSAGES
from paxos.state_machine._levels import LEVEL_2, switch_version


@pytest.mark.parametrize(
    ("command", "said"),
    [
        ("put tea hot", "tea = hot"),
        ("put {0} {", "{0} = {"),
        ("get {tea}", "what is {tea}?"),
        ("append bill tea in 0.0 1 1", "add tea to bill (no. 1)"),
        ("append bill tea in () 7 0", "add tea to bill"),
        (f"submit {switch_version(LEVEL_2)} 0", "switch to format level 2"),
        ("open 7", "open a session"),
        ("object tick c1a4", "some time has passed"),
        ("object pop_first c1a9", "take the first item"),
        ("object put c1a3 in 2.0 4 4", "put (no. 4)"),
    ],
)
def test_a_command_is_described_in_plain_language(command: str, said: str) -> None:
    assert say(command.split()) == said


def test_every_log_message_has_a_plain_description() -> None:
    parts = Offer(3, 9, b""), Want(3, 0), Piece(3, 0, b"x"), Piece(0, 0, b"")
    said = {message: says(message) for message in (*SAMPLES.values(), *parts)}
    assert {*map(type, said)} == {*LOG_MESSAGES, Offer, Want, Piece}
    assert [
        each for each in said.values() if " " not in each or not each.endswith((".", "?"))
    ] == []
