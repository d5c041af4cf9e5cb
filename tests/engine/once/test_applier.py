"""Which steps of a chosen record take effect."""

from collections import Counter
from random import Random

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
from paxos.state_machine._calls.sessions import RecordPart, SessionLimits, StartRecords, StepID
from paxos.state_machine._levels import LEVEL_1, LEVEL_2
from paxos.state_machine._once.applier import Applier
from paxos.state_machine._once.recorded import recorded_of
from paxos.state_machine._once.records import (
    NO_STEP,
    ClientCall,
    EffectRecord,
    RecordStep,
    encode_record,
)
from paxos.state_machine._replica.replica import executor_of
from paxos.state_machine._tree.changes import SET

FIRST = StepID(1, "A", 0)
SECOND = StepID(1, "A", 1)
OF_NEXT_LEADER = StepID(2, "B", 0)
LIMITS = SessionLimits(sessions=3, window=6, answer_bytes=200, kept_bytes=2000)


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


def random_step(random, sessions, sequences):
    """Return a call that is mostly its session's next one, and sometimes old, far or large."""
    session = random.choice(sessions)
    sequences[session] += 1
    sequence = max(0, sequences[session] + random.choice([0] * 20 + [-3, -1, 1, LIMITS.window]))
    below = max(0, sequence - sequence % 4 - random.choice([0] * 6 + [4]))
    answer = bytes(random.choice([1] * 30 + [0, 72, 73, 200, 201]))
    value = random.choice([sequence, [sequence]])
    changes = msgpack.encode([(SET, [msgpack.encode("level")], msgpack.encode(value))])
    cause = ClientCall(session, sequence, below)
    return RecordStep(cause, Verdict.ANSWERED, answer, random.choice([changes, b""]))


def effects_of_random_records(seed):
    random = Random(seed)
    replica = Replica(Gauge, limits=LIMITS)
    apply(replica, encode_request(StartRecords()))
    executor = executor_of(replica)
    executor.sessions.raise_level(random.choice([LEVEL_1, LEVEL_2]))
    recorded = recorded_of(replica.machine)
    sequences = Counter()
    sessions = []
    effects = []
    for number in range(60):
        if number % 6 == 0:
            (opened,) = apply(replica, encode_request(OpenSession(number)))
            sessions = [*sessions[-3:], opened.session]
        callers = random.choice([sessions[-1:], sessions[-2:], sessions, [*sessions, None]])
        steps = [random_step(random, callers, sequences) for _ in range(random.randint(2, 6))]
        record = msgpack.encode(EffectRecord(recorded.last, 0, steps))
        applier = Applier(recorded, executor.sessions, executor.incidents, 0)
        outcomes = applier.apply(RecordPart(StepID(1, "A", 10 * number), 0, 1, record))
        state = [*executor.sessions.parts(), *recorded.snapshot()]
        effects.append((outcomes, applier.replaced, executor.sessions.cached_bytes, state))
    return effects


@pytest.mark.parametrize("seed", range(20))
def test_steps_have_the_same_effects_together_as_one_by_one(seed, monkeypatch):
    together = effects_of_random_records(seed)
    monkeypatch.setattr(Applier, "_apply_together", lambda _self, _steps: [])
    assert together == effects_of_random_records(seed)
