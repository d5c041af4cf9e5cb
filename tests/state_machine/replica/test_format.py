"""The formats are frozen: these bytes were written once, and every later version reads them.

The digests are part of it: nodes of two releases are compared by them. A change that breaks this
test needs a new version of the format, and a new fixture beside the old.
"""

from __future__ import annotations

import json
from pathlib import Path
from typing import get_args

import pytest

from paxos.state_machine._calls.sessions import (
    AddClass,
    Boundary,
    KeepCalls,
    RecordPart,
    Request,
    Seal,
    StartRecords,
    StepID,
    decode_request,
    encode_request,
)
from paxos.state_machine._replica.replica import Replica
from paxos.state_machine._replica.snapshots import decode_description
from sqlite.test_migrations import STORED_REQUEST
from state_machine.history import ENTRIES, REQUESTS, written
from state_machine.machines import Inventory
from state_machine.replica.test_trail import LABELS

FROZEN: dict[str, str] = json.loads(
    (Path(__file__).parents[1] / "fixtures" / "format-1.json").read_text(encoding="utf-8")
)

OF_RECORDS: dict[str, Request] = {
    "start records": StartRecords(),
    "add class": AddClass(2, 3),
    "keep calls": KeepCalls(),
    "boundary": Boundary(b"schema", 512, is_unanimous=True),
    "seal": Seal(b"digest"),
    "record": RecordPart(StepID(4, "A", 5), 1, 2, b"data"),
}


@pytest.mark.parametrize("name", OF_RECORDS)
def test_the_requests_of_a_log_of_records_match_their_fixture(name: str) -> None:
    fixture = Path(__file__).parents[1] / "fixtures" / "record-requests-1.json"
    data = bytes.fromhex(json.loads(fixture.read_bytes())[name])
    assert encode_request(OF_RECORDS[name]) == data
    assert decode_request(data) == OF_RECORDS[name]


@pytest.mark.parametrize("name", FROZEN)
def test_encoding_matches_the_fixture(name: str) -> None:
    assert written()[name] == FROZEN[name]


def test_the_fixture_covers_every_type() -> None:
    requests = [*REQUESTS.values(), *OF_RECORDS.values(), decode_request(STORED_REQUEST)]
    requests += LABELS.values()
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
