"""Envelopes as JSON have the same fields, with values in base64."""

from __future__ import annotations

import json

import pytest

from codec.samples import ENVELOPES
from paxos.codec import MalformedError, envelope_from_json, envelope_to_json

FORMAT_1 = {
    "promise, something accepted": ["promise", [7, "A"], [[5, "C"], "YSB2YWx1ZQ=="]],
    "promise, nothing accepted": ["promise", [7, "A"], None],
    "accepted": ["accepted", [[7, "A"], "AP8="]],
    "heartbeat of a leader": ["heartbeat", [7, "A"], 12.5],
}


@pytest.mark.parametrize("name", FORMAT_1)
def test_the_json_envelope_format_is_stable(name: str) -> None:
    frozen = [1, "shop", "A", "a1b2c3d4", 0, "B", FORMAT_1[name]]
    assert json.loads(envelope_to_json(ENVELOPES[name])) == frozen


def test_a_value_above_the_bound_is_refused() -> None:
    data = envelope_to_json(ENVELOPES["request"])
    with pytest.raises(MalformedError, match="the value has 7 bytes, but at most 6 are allowed"):
        envelope_from_json(data, value_bytes=6)
