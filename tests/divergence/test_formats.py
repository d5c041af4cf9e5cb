"""The record of results and the reports between nodes keep their formats."""

import json
from enum import Enum
from pathlib import Path

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from divergence.banks import Bank
from paxos._engine.divergence.comparison import DigestReport, decode_report, encode_report
from paxos._engine.divergence.findings import (
    Difference,
    Divergence,
    Findings,
    Reading,
    Stage,
)
from paxos._engine.divergence.first_run import (
    Code,
    FirstRun,
    FirstRunOwner,
    Header,
    Page,
    Sample,
    compacted,
    decode_first_run,
    encode_page,
    result_of,
)
from paxos._history.call_receipts import checksum_of_effect
from paxos._wire.peers import Digests
from paxos.codec._decision import MalformedError
from paxos.log import Commands
from paxos.state_machine import Replica
from paxos.state_machine._calls.markers import COMPARISON
from paxos.state_machine._calls.sessions import Outcome, Verdict
from paxos.state_machine._declarations.effects import CancelTimer, PutJob, SetTimer
from paxos.state_machine._inspection.checksums import checksums_of
from paxos.state_machine._inspection.logged_calls import signatures_of, versions_of
from paxos.state_machine._inspection.type_checksums import meanings_in

FIXTURE = Path(__file__).parent / "fixtures" / "divergence-2.json"

HEADER = Header(
    FirstRunOwner("an incarnation", "Bank"),
    Code(signatures_of(Bank()), meanings_in("color", Enum("Color", "RED")), versions_of(Bank())),
)
DIFFERENCE = Difference(3, 4, in_results=True, commands=("put",), attributes=("cents",))
RESULT = result_of([Outcome(None, 1, Verdict.ANSWERED, b"1"), Outcome(None, 2, Verdict.REJECTED)])
STATES = {5: checksums_of(Bank())}
PAGE = Page({4: RESULT}, Sample(5, STATES[5]), DIFFERENCE)
REPORT = DigestReport(7, {5: bytes(8)}, STATES, agrees_with=("B",))
FILE = compacted(b"", HEADER, snapshot_below=0) + encode_page(PAGE)


def test_the_encodings_and_checksums_match_the_fixture():
    divergence = Divergence(("A",), ("B", "C"), DIFFERENCE, groups=(("A",), ("B", "C")))
    reading = Reading(7, marked_below=6, stage=Stage.RUNNING, read_bytes=100)
    findings = Findings(divergence, DIFFERENCE, STATES, "a reason", reading, copy_bytes=200)
    written = {
        "results": FILE.hex(),
        "report": msgpack.encode(encode_report(REPORT)).hex(),
        "findings": msgpack.encode(findings).hex(),
        "marker": COMPARISON.hex(),
        "stages": [stage.value for stage in Stage],
    }
    assert json.loads(FIXTURE.read_text()) == written


def test_a_stored_record_ignores_what_only_earlier_releases_have_used():
    data = bytes.fromhex(FIXTURE.with_name("results-0.11.0.hex").read_text())
    assert decode_first_run(data, HEADER.owner) == FirstRun(HEADER.code, PAGE)


def record_with_deploys():
    checksum = 0
    for effect in SetTimer("t", b"k", 5, b"call", None), CancelTimer("t", b"k"), PutJob("o", b"j"):
        checksum = checksum_of_effect(effect, checksum)
    code = replace(HEADER.code, effects=("t",))
    return FirstRun(code, replace(PAGE, effects={4: checksum}, stop_state=PAGE.state))


def test_a_stored_record_with_deploys_and_effects_keeps_its_meaning():
    data = bytes.fromhex(FIXTURE.with_name("results-with-deploys.hex").read_text())
    assert decode_first_run(data, HEADER.owner) == record_with_deploys()


def test_a_record_reads_back():
    assert decode_first_run(FILE, HEADER.owner) == FirstRun(HEADER.code, PAGE)


def test_the_record_of_another_node_is_ignored():
    assert decode_first_run(FILE, FirstRunOwner("another", "Bank")) == FirstRun(None, Page())


def test_damage_at_any_byte_never_gives_a_wrong_result():
    for offset in range(len(FILE)):
        flipped = bytearray(FILE)
        flipped[offset] ^= 1
        for damaged in FILE[:offset], bytes(flipped):
            assert decode_first_run(damaged, HEADER.owner).page in (Page(), PAGE)


def test_a_truncated_report_is_malformed():
    data = encode_report(REPORT).report
    for length in range(len(data)):
        with pytest.raises(MalformedError):
            decode_report(Digests(data[:length]))


@pytest.mark.parametrize("earlier", [b"one history", b"another"])
def test_an_acknowledgment_restarts_the_chain_at_a_fixed_digest(earlier):
    replica = Replica(Bank)
    replica.apply(0, Commands((earlier,)))
    replica.apply(1, Commands((b"\0acknowledge all differences",)))
    assert replica.digest.hex().startswith("48d2858d539880da139fb65989f1c2b4")
