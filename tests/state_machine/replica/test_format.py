"""The formats are frozen: these bytes were written once, and every later version reads them.

The digests are part of it: nodes of two releases are compared by them. A change that breaks this
test needs a new version of the format, and a new fixture beside the old.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import get_args

import pytest

from paxos.state_machine._calls.sessions import Request, decode_request
from paxos.state_machine._replica.replica import Replica
from paxos.state_machine._replica.snapshots import decode_description
from sqlite.test_migrations import STORED_REQUEST
from state_machine.history import ENTRIES, REQUESTS, written
from state_machine.machines import Inventory

FROZEN: dict[str, str] = json.loads(
    (Path(__file__).parents[1] / "fixtures" / "format-1.json").read_text(encoding="utf-8")
)


@pytest.mark.parametrize("name", FROZEN)
def test_encoding_matches_the_fixture(name: str) -> None:
    assert written()[name] == FROZEN[name]


def test_the_fixture_covers_every_type() -> None:
    requests = [*REQUESTS.values(), decode_request(STORED_REQUEST)]
    assert {type(each) for each in requests} == set(get_args(Request))
    assert written().keys() == FROZEN.keys()


@pytest.mark.parametrize("name", REQUESTS)
def test_request_decoding_matches_the_fixture(name: str) -> None:
    assert decode_request(bytes.fromhex(FROZEN[name])) == REQUESTS[name]


def test_snapshot_decoding_matches_the_fixture() -> None:
    replica = Replica(Inventory)
    replica.restore(
        decode_description(bytes.fromhex(FROZEN["description"])), [bytes.fromhex(FROZEN["stream"])]
    )
    assert replica.applied_below == len(ENTRIES)
    assert replica.machine.stock == {"bolt": 6}
    assert replica.machine.notes == {"nut": "rusty"}
    assert replica.sessions == 2
