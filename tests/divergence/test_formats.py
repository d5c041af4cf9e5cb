"""The record of results and the reports between nodes keep their formats."""

import json
from enum import Enum
from pathlib import Path

import pytest
from msgspec import msgpack
from msgspec.structs import replace

from divergence.banks import Bank
from paxos._engine.divergence.comparison import DigestReport, FirstRun, decode_report, encode_report
from paxos._engine.divergence.findings import (
    Advice,
    Difference,
    Divergence,
    Findings,
    Reading,
    Span,
    Stage,
)
from paxos._engine.divergence.record import (
    Code,
    Deploy,
    Header,
    Page,
    RecordOwner,
    RunRecord,
    Sample,
    compacted,
    decode_record,
    encode_page,
    result_of,
)
from paxos._wire.peers import Digests
from paxos.codec._decision import MalformedError
from paxos.log import Commands
from paxos.state_machine import Replica
from paxos.state_machine._calls.markers import COMPARISON
from paxos.state_machine._calls.sessions import Outcome, Verdict
from paxos.state_machine._disk.receipts import checksum_of_effect
from paxos.state_machine._fingerprints.command_code import checksum_of
from paxos.state_machine._inspection.checksums import checksums_of
from paxos.state_machine._inspection.logged_calls import signatures_of, versions_of
from paxos.state_machine._inspection.type_checksums import meanings_in
from paxos.state_machine._typed.effects import CancelTimer, PutJob, SetTimer

FIXTURE = Path(__file__).parent / "fixtures" / "divergence-1.json"

HEADER = Header(
    RecordOwner("an incarnation", "Bank"),
    Code(signatures_of(Bank()), meanings_in("color", Enum("Color", "RED")), versions_of(Bank())),
)
DIFFERENCE = Difference(3, 4, in_results=True, commands=("put",), attributes=("cents",))
RESULT = result_of([Outcome(None, 1, Verdict.ANSWERED, b"1"), Outcome(None, 2, Verdict.REJECTED)])
STATES = {5: checksums_of(Bank())}
PAGE = Page({4: RESULT}, Sample(5, STATES[5]), DIFFERENCE)
REPORT = DigestReport(
    7, {5: bytes(8)}, STATES, agrees_with=("B",), first_run=FirstRun(3, is_state_checked=True)
)
FILE = compacted(b"", HEADER, snapshot_below=0) + encode_page(PAGE)
FINDINGS = Findings(Divergence(("A",), ("B",), DIFFERENCE), DIFFERENCE, STATES)

WRITTEN = {
    "results": FILE.hex(),
    "report": msgpack.encode(encode_report(REPORT)).hex(),
    "findings": msgpack.encode(FINDINGS).hex(),
}


def test_the_encodings_and_checksums_match_the_fixture():
    assert json.loads(FIXTURE.read_text()) == WRITTEN


def test_the_fields_of_a_comparison_match_their_fixture():
    reading = Reading(7, is_wanted=True, marked_below=6, stage=Stage.RUNNING, read_bytes=100)
    advice = Advice(groups=(("A",), ("B", "C")), sources=("B",), at_stake=("A",))
    divergence = Divergence(("A",), ("B", "C"), DIFFERENCE, advice=advice)
    findings = Findings(divergence, None, {}, runs_old_code=True, reading=reading, copy_bytes=200)
    report = DigestReport(7, {}, {}, (), None, late=Span(3, 4), reading=reading)
    written = {
        "report": msgpack.encode(encode_report(report)).hex(),
        "findings": msgpack.encode(findings).hex(),
        "marker": COMPARISON.hex(),
        "stages": [stage.value for stage in Stage],
    }
    assert json.loads(FIXTURE.with_name("comparison-1.json").read_text()) == written


def record_with_deploys():
    checksum = 0
    for effect in SetTimer("t", b"k", 5, b"call", None), CancelTimer("t", b"k"), PutJob("o", b"j"):
        checksum = checksum_of_effect(effect, checksum)
    code = replace(HEADER.code, deploys=(Deploy(3, {"put": 7}, 1),), effects=("t",))
    return RunRecord(code, replace(PAGE, effects={4: checksum}, stop_state=PAGE.state))


def test_a_stored_record_with_deploys_and_effects_keeps_its_meaning():
    data = bytes.fromhex(FIXTURE.with_name("results-with-deploys.hex").read_text())
    assert decode_record(data, HEADER.owner) == record_with_deploys()


def test_a_first_run_with_a_checksum_of_its_code_keeps_its_encoding():
    encoded = msgpack.encode(FirstRun(3, is_state_checked=True, code=checksum_of({"b": 2, "a": 1})))
    assert encoded == b"\x83\xa5start\x03\xb0is_state_checked\xc3\xa4code\xce\x06\xed\x96~"


def test_a_page_with_a_crash_keeps_its_encoding():
    assert msgpack.encode(Page(crashes={4})) == b"\x82\xa7results\x80\xa7crashes\x91\x04"


def test_a_page_of_a_clean_stop_keeps_its_encoding():
    page = Page(unchecked=Difference(4, 5, commands=("put",)), stopped_below=6)
    calls = {"first": 4, "last": 5, "in_results": False, "commands": ["put"], "attributes": []}
    fields = msgpack.decode(msgpack.encode(page))
    assert fields == {"results": {}, "unchecked": calls, "stopped_below": 6}


def test_a_tolerated_difference_keeps_its_encoding():
    code = replace(HEADER.code, tolerated=Difference(4, 5))
    assert msgpack.decode(msgpack.encode(code))["tolerated"]["last"] == 5


def test_a_record_reads_back():
    assert decode_record(FILE, HEADER.owner) == RunRecord(HEADER.code, PAGE)


def test_the_record_of_another_node_is_ignored():
    assert decode_record(FILE, RecordOwner("another", "Bank")) == RunRecord(None, Page())


def test_damage_at_any_byte_never_gives_a_wrong_result():
    for offset in range(len(FILE)):
        flipped = bytearray(FILE)
        flipped[offset] ^= 1
        for damaged in FILE[:offset], bytes(flipped):
            assert decode_record(damaged, HEADER.owner).page in (Page(), PAGE)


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
