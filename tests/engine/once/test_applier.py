"""Which steps of a chosen record take effect."""

import pytest
from msgspec import msgpack

from paxos.log import Commands
from paxos.state_machine import (
    ClientRequest,
    MachineError,
    OpenSession,
    Replica,
    TypedStateMachine,
    Verdict,
    command,
    encode_request,
)
from paxos.state_machine._calls.sessions import RecordPart, StartRecords, StepID
from paxos.state_machine._once.records import (
    NO_STEP,
    ClientCall,
    EffectRecord,
    RecordStep,
    encode_record,
)
from paxos.state_machine._tree.changes import SET

FIRST = StepID(1, "A", 0)
SECOND = StepID(1, "A", 1)
OF_NEXT_LEADER = StepID(2, "B", 0)


class Gauge(TypedStateMachine):
    level: int = 0

    @command
    def set(self, level: int) -> None:
        raise AssertionError("applying the log runs no command")


def apply(replica, *commands):
    return replica.apply(replica.applied_below, Commands(commands))


def record(first, base, level, session=None, part_bytes=1000):
    changes = msgpack.encode([(SET, [msgpack.encode("level")], msgpack.encode(level))])
    step = RecordStep(ClientCall(session, 0, 0), Verdict.ANSWERED, msgpack.encode(level), changes)
    return encode_record(first, EffectRecord(base, 0, [step]), part_bytes)


def copy_of(replica):
    stream = replica.snapshot()
    chunks = list(stream)
    copy = Replica(Gauge)
    copy.restore(stream.description, chunks)
    return copy


@pytest.fixture
def replica():
    replica = Replica(Gauge)
    apply(replica, encode_request(StartRecords()))
    return replica


def test_a_record_that_follows_the_last_step_takes_effect(replica):
    apply(replica, *record(FIRST, NO_STEP, 5), *record(SECOND, FIRST, 6))
    assert replica.machine.level == 6


def test_a_record_whose_predecessor_was_not_chosen_changes_nothing(replica):
    apply(replica, *record(SECOND, FIRST, 6))
    assert replica.machine.level == 0


def test_a_record_that_another_leader_has_overtaken_changes_nothing(replica):
    apply(replica, *record(OF_NEXT_LEADER, NO_STEP, 7), *record(FIRST, NO_STEP, 5))
    assert replica.machine.level == 7


def test_a_second_run_of_one_request_changes_nothing(replica):
    (opened,) = apply(replica, encode_request(OpenSession(1)))
    apply(replica, *record(FIRST, NO_STEP, 5, opened.session))
    apply(replica, *record(OF_NEXT_LEADER, FIRST, 7, opened.session))
    assert replica.machine.level == 5


def test_a_plain_call_among_records_is_neither_run_nor_cached(replica):
    (opened,) = apply(replica, encode_request(OpenSession(1)))
    request = ClientRequest(opened.session, 0, 0, Gauge.set.call(3).payload)
    (outcome,) = apply(replica, encode_request(request))
    assert outcome.verdict is Verdict.TOO_FAR_AHEAD
    apply(replica, *record(FIRST, NO_STEP, 5, opened.session))
    assert replica.machine.level == 5


def test_a_snapshot_between_the_parts_of_a_record_keeps_them(replica):
    *earlier, last = record(FIRST, NO_STEP, 5, part_bytes=8)
    apply(replica, *earlier)
    copy = copy_of(replica)
    apply(copy, last)
    assert copy.machine.level == 5


def test_a_record_that_lacks_a_part_changes_nothing(replica):
    first, _lost, *rest = record(FIRST, NO_STEP, 5, part_bytes=8)
    apply(replica, first, *rest)
    assert replica.machine.level == 0


def test_a_snapshot_keeps_the_last_step(replica):
    apply(replica, *record(FIRST, NO_STEP, 5))
    copy = copy_of(replica)
    apply(copy, *record(OF_NEXT_LEADER, NO_STEP, 7), *record(SECOND, FIRST, 6))
    assert copy.machine.level == 6


def test_a_damaged_record_stops_the_node(replica):
    with pytest.raises(MachineError, match="not a record"):
        apply(replica, encode_request(RecordPart(FIRST, 0, 1, b"\x01")))
