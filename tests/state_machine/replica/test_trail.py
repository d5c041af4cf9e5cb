"""The trail tells the calls that took effect from those that are only in the log."""

import json
from pathlib import Path
from random import Random

import pytest
from msgspec import msgpack

from paxos._engine.leadership.labels import Labels
from paxos._engine.reports.history_pages import slots_of
from paxos.cli._history.calls import CallReader, EarlierPartsError
from paxos.log.entries import Commands
from paxos.objects import with_objects
from paxos.objects._machine.machine import Objects
from paxos.state_machine import TypedStateMachine
from paxos.state_machine._calls.sessions import (
    DEFAULT_LIMITS,
    ActivateVersion,
    CallerName,
    ClientRequest,
    CloseSession,
    NameCaller,
    OpenSession,
    RecordPart,
    SessionID,
    Sessions,
    Stamp,
    StartRecords,
    StepID,
    Verdict,
    decode_request,
    decode_requests,
    encode_request,
    prefix_of,
    switch_request,
)
from paxos.state_machine._levels import LEVEL_2
from paxos.state_machine._once.records import (
    NO_STEP,
    ClientCall,
    EffectRecord,
    RecordStep,
    encode_record,
)
from paxos.state_machine._once.trail import (
    BLOCK_CHANGES,
    BlockReader,
    SealedBlock,
    Trail,
    _search_in_order,
)
from paxos.state_machine._operator.outline import outline_of
from paxos.state_machine._replica.replica import Replica, executor_of, seal_trail
from paxos.state_machine._tree.changes import SET
from paxos.state_machine._types.versions import OBJECTS_MARK, version_of
from support.seeds import SEED

FIXTURE = Path(__file__).parents[1] / "fixtures" / "history-1.json"

SESSION = SessionID(1, 0)
ANN = CallerName("ann-1a2b3c4d", "web-2", 311)
LABELS = {"stamp": Stamp(1_800_000_000_000), "caller": NameCaller(SESSION, ANN)}


class Shop(TypedStateMachine):
    value: int = 0


class Node:
    """A replica with a trail, and with one session, which is Ann's."""

    def __init__(self, saved_below=0):
        self.replica = Replica(with_objects(Shop))
        self.entries = []
        self.blocks = []
        executor_of(self.replica).keep_trail(Trail(self.blocks.append, saved_below))
        objects = ActivateVersion(version_of(Objects.version, 1), 0)
        self.apply(StartRecords(), objects, switch_request(LEVEL_2))
        self.apply(OpenSession(0))
        self.apply(*LABELS.values())

    def apply(self, *requests):
        commands = [it if isinstance(it, bytes) else encode_request(it) for it in requests]
        self.entries.append(Commands(tuple(commands)))
        self.replica.apply(self.replica.applied_below, self.entries[-1])

    def block_of(self, slot):
        return next((block for block in self.blocks if block.first <= slot < block.end), None)

    def calls(self, words=()):
        seal_trail(self.replica)
        reader = CallReader(words)
        calls = []
        end = 0
        while end < len(self.entries):
            slots, end = slots_of(end, self.entries[end:], self.block_of)
            calls += [call for slot in slots for _, call in reader.read(slot, outline_of(None))]
        return calls

    def texts(self):
        return [change.text for call in self.calls() if call.is_change for change in call.changes]


def record(number, base, sequence, value, name="assign"):
    changes = msgpack.encode([(SET, [msgpack.encode("value")], msgpack.encode(value))])
    step = RecordStep(ClientCall(SESSION, sequence, 0, [], name), Verdict.ANSWERED, b"", changes)
    previous = NO_STEP if base is None else StepID(1, "A", base)
    (command,) = encode_record(StepID(1, "A", number), EffectRecord(previous, 0, [step]))
    return command


def put(sequence, value, key="tea"):
    call = Objects.put.call("prices", "dict", msgpack.encode(key), msgpack.encode(value))
    return ClientRequest(SESSION, sequence, 0, OBJECTS_MARK + call.payload)


def test_a_record_on_another_base_is_left_out():
    node = Node()
    node.apply(record(0, None, 0, "first"), record(1, None, 1, "void"), record(2, 0, 2, "last"))
    assert node.texts() == ['["value"] = "first"', '["value"] = "last"']


def test_the_last_part_of_a_void_record_needs_its_first_for_the_next_index():
    node = Node()
    node.apply(RecordPart(StepID(1, "A", 0), 1, 2, b"last"), put(0, 1))
    with pytest.raises(EarlierPartsError):
        node.calls()


@pytest.mark.parametrize("host", [f"{ANN.name} on web-2", f"{ANN.name}\u2002on\u2002web-2"])
def test_a_host_cannot_pass_for_a_proven_name(host):
    assert str(CallerName("", host, 311)) == f"{host!r} (pid 311)"


def test_the_second_run_of_a_call_is_left_out():
    node = Node()
    node.apply(record(0, None, 0, "first"), record(1, 0, 0, "again"))
    assert node.texts() == ['["value"] = "first"']


def test_a_retry_of_a_write_is_left_out():
    node = Node()
    node.apply(put(0, 1), put(1, 2), put(0, 1))
    assert node.texts() == ['prices["tea"] = 1', 'prices["tea"] = 2']


def test_an_undone_transaction_shows_no_change():
    node = Node()
    writes = [put(0, 1).command.removeprefix(OBJECTS_MARK), b"no call"]
    broken = ClientRequest(SESSION, 0, 0, OBJECTS_MARK + Objects.transact.call({}, writes).payload)
    node.apply(broken, put(1, 2))
    assert node.texts() == ['prices["tea"] = 2']


def test_a_call_has_its_caller_although_its_session_ends_in_the_same_entry():
    node = Node()
    node.apply(put(0, 1), CloseSession(SESSION))
    assert [call.caller for call in node.calls()] == [ANN]


def test_replaying_the_changes_of_a_dict_gives_that_dict():
    rng = Random(SEED)
    node = Node()
    expected = {}
    for sequence in range(100):
        key = "k" * rng.choice([1, 2, 70, 71])
        expected[key] = rng.choice(["", "k" * 70, "v" * 5000, sequence])
        node.apply(put(sequence, expected[key], key))
    changes = [change.fields for call in node.calls() for change in call.changes]
    assert {change["path"][1]: change["value"] for change in changes} == expected, SEED


def test_a_value_that_the_log_has_is_not_copied():
    node = Node()
    node.apply(put(0, "v" * 100_000))
    seal_trail(node.replica)
    assert len(node.blocks[0].data) < 500


def put_many(entries):
    encoded = [(msgpack.encode(key), msgpack.encode(value)) for key, value in entries.items()]
    call = Objects.put_many.call("prices", "dict", encoded, 0, False)
    return ClientRequest(SESSION, 0, 0, OBJECTS_MARK + call.payload)


def test_a_bulk_write_shows_each_of_its_values():
    rng = Random(SEED)
    expected = {f"k{n}": rng.choice(["", "v" * 70 + str(n), "v" * 5000, n]) for n in range(100)}
    node = Node()
    node.apply(put_many(expected))
    changes = [change.fields for call in node.calls() for change in call.changes]
    assert {change["path"][1]: change["value"] for change in changes} == expected, SEED


def test_the_values_of_a_bulk_write_are_not_copied():
    node = Node()
    node.apply(put_many({f"k{n}": "v" * 500 + str(n) for n in range(100)}))
    seal_trail(node.replica)
    assert len(node.blocks[0].data) < 3000


def test_many_changes_end_a_block_at_once():
    node = Node()
    node.apply(put_many(dict.fromkeys(range(BLOCK_CHANGES), 1)))
    assert node.blocks[-1].end == len(node.entries)


@pytest.mark.parametrize(("saved_below", "has_block"), [(3, True), (4, False)])
def test_a_replay_encodes_only_blocks_with_unsaved_slots(saved_below, has_block):
    node = Node(saved_below)
    node.apply(put(0, 1))
    assert seal_trail(node.replica) == 4
    assert (node.block_of(3) is not None) == has_block


class SearchedCall(bytes):
    """Counts the bytes that `find` passes."""

    searched = 0

    def find(self, text, start=0, end=None):
        found = super().find(text, start, end)
        self.searched += len(self[start : end if found < 0 else found])
        return found


LONG_VALUES = [b"<%d>" % n + bytes(5000) for n in range(300)]


@pytest.mark.parametrize(
    "texts",
    [LONG_VALUES[::-1], LONG_VALUES[-1:] * 300, [b"absent" * 1000] * 300],
    ids=["reversed", "repeated", "absent"],
)
def test_the_search_for_long_values_is_linear(texts):
    call = SearchedCall(b"".join(LONG_VALUES))
    list(_search_in_order(texts, [call] * len(texts)))
    assert call.searched < 40 * len(call)


def test_long_values_are_found_however_far_apart_they_are():
    call = (b"gap" * 5000).join(LONG_VALUES)
    starts = _search_in_order(LONG_VALUES, [call] * len(LONG_VALUES))
    assert all(map(call.startswith, LONG_VALUES, starts))


def test_a_snapshot_has_the_time_and_the_callers_of_open_sessions():
    node = Node()
    node.apply(OpenSession(1))
    node.apply(NameCaller(SessionID(3, 0), ANN), CloseSession(SessionID(3, 0)))
    sessions = Sessions.of_parts(executor_of(node.replica).sessions.parts(), DEFAULT_LIMITS)
    assert (sessions.unix_time, sessions.callers) == (LABELS["stamp"].unix_time, {SESSION: ANN})


def test_no_label_precedes_the_switch_of_formats():
    labels = Labels(lambda: 1.8e9)
    labels.name(SESSION, ANN)
    assert labels.take(Sessions(DEFAULT_LIMITS), now=0.0) == []


def test_the_log_grows_by_at_most_32_bytes_and_the_name():
    stamp = encode_request(LABELS["stamp"])
    growth = len(record(0, None, 0, 1, "assign")) - len(record(0, None, 0, 1, ""))
    assert len(msgpack.encode(stamp)) + growth <= 32 + len("assign")


def test_each_command_of_a_session_has_its_prefix():
    assert encode_request(put(300, 1)).startswith(prefix_of(SESSION))
    assert not encode_request(put(300, 1)).startswith(prefix_of(SessionID(1, 1)))


@pytest.mark.parametrize(
    "odd", [b"", b"\x02\x90", b"\x01\xc1", b"\x01" + msgpack.encode(ClientRequest(None, 1, 2, b""))]
)
def test_a_batch_is_decoded_as_its_commands_are(odd):
    valid = [encode_request(it) for it in (put(0, 1), *LABELS.values(), OpenSession(1))] * 3
    for commands in valid, [*valid, odd]:
        assert decode_requests(commands) == [decode_requests([each])[0] for each in commands]


def written():
    node = Node()
    node.apply(put(0, 1), record(0, None, 1, [1]), record(1, 0, 2, [1, 2]))
    seal_trail(node.replica)
    labels = {name: encode_request(label) for name, label in LABELS.items()}
    parts = [*executor_of(node.replica).sessions.parts()]
    stored = {"record": record(0, None, 1, [1]), "time": parts[0], "callers": parts[-1]}
    return node, labels | stored | {"block": node.blocks[0].data}


def test_the_formats_match_their_fixture():
    frozen = {name: bytes.fromhex(text) for name, text in json.loads(FIXTURE.read_text()).items()}
    node, encoded = written()
    assert encoded == frozen
    assert {name: decode_request(frozen[name]) for name in LABELS} == LABELS
    reader = BlockReader(SealedBlock(0, 4, frozen["block"]))
    assert reader.applied(3, node.entries[3].commands)[0].caller == ANN
