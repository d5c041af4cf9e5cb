"""The format is frozen: these bytes were written once, and every later version reads them.

A change that breaks this test needs a new version of the format, and a new fixture beside the old.
"""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from codec.samples import ENVELOPES, STATES
from paxos.codec import decode_envelope, encode_envelope, encode_state
from paxos.codec._decision import decode_state
from paxos.messages import MESSAGES

FROZEN: dict[str, str] = json.loads(
    (Path(__file__).parent / "fixtures" / "format-1.json").read_text(encoding="utf-8")
)


def test_the_fixture_has_one_of_each_kind() -> None:
    assert {type(each.message) for each in ENVELOPES.values()} == set(MESSAGES)
    assert set(FROZEN) == {*ENVELOPES, *STATES}


@pytest.mark.parametrize("name", ENVELOPES)
def test_envelope_encoding_matches_the_fixture(name: str) -> None:
    assert encode_envelope(ENVELOPES[name]).hex() == FROZEN[name]


@pytest.mark.parametrize("name", ENVELOPES)
def test_envelope_decoding_matches_the_fixture(name: str) -> None:
    assert decode_envelope(bytes.fromhex(FROZEN[name])) == ENVELOPES[name]


@pytest.mark.parametrize("name", STATES)
def test_state_encoding_matches_the_fixture(name: str) -> None:
    assert encode_state(STATES[name]).hex() == FROZEN[name]


@pytest.mark.parametrize("name", STATES)
def test_state_decoding_matches_the_fixture(name: str) -> None:
    assert decode_state(bytes.fromhex(FROZEN[name])) == STATES[name]
