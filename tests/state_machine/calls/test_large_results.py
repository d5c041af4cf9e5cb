"""From format level 2 on, a retry gets a result of up to 1 MiB, within bounded memory."""

import random

import pytest

from paxos.codec._decision import MAX_VALUE_BYTES
from paxos.state_machine._calls.sessions import (
    DEFAULT_LIMITS,
    ClientRequest,
    RequestError,
    SessionID,
    SessionLimits,
    Sessions,
    Verdict,
)
from paxos.state_machine._levels import LEVEL_1, LEVEL_2

LARGEST = bytes(MAX_VALUE_BYTES)


def opened(count, level=LEVEL_2, limits=DEFAULT_LIMITS):
    sessions = Sessions(limits)
    sessions.raise_level(level)
    return sessions, [sessions.open(SessionID(0, each), each).session for each in range(count)]


def call(sessions, session, sequence=0, result=LARGEST, below=0):
    return sessions.apply(ClientRequest(session, sequence, below, b""), lambda _: result)


def retry(sessions, session, sequence=0):
    outcome = call(sessions, session, sequence, result=b"applied twice")
    assert outcome.repeated
    return outcome.value()


def test_a_retry_gets_the_largest_result():
    sessions, (session,) = opened(1)
    call(sessions, session)
    assert retry(sessions, session) == LARGEST


def test_before_the_switch_a_retry_says_what_it_lacks():
    sessions, (session,) = opened(1, LEVEL_1)
    call(sessions, session)
    with pytest.raises(RequestError, match="until all members are upgraded"):
        retry(sessions, session)


def test_a_result_beyond_the_limit_is_not_cached():
    sessions, (session,) = opened(1)
    assert call(sessions, session, result=LARGEST + b".").verdict is Verdict.TOO_LARGE


def test_large_results_displace_the_oldest_large_ones_and_no_session():
    sessions, (small, *others) = opened(201)
    call(sessions, small, result=b"small")
    for session in others:
        assert call(sessions, session).value() == LARGEST
        assert sessions.cached_bytes <= DEFAULT_LIMITS.kept_bytes
    assert (len(sessions), retry(sessions, small)) == (201, b"small")
    assert {retry(sessions, session) for session in others[-32:]} == {LARGEST}
    with pytest.raises(RequestError, match="done, but its answer of 1048576 bytes is no longer"):
        retry(sessions, others[0])


def test_small_results_of_idle_sessions_do_not_displace_a_large_one():
    sessions, idle = opened(1100)
    for session in idle:
        call(sessions, session, result=bytes(DEFAULT_LIMITS.answer_bytes))
    large, last = (sessions.open(SessionID(1, each), 5000 + each).session for each in range(2))
    call(sessions, large)
    call(sessions, last)
    assert retry(sessions, large) == LARGEST


def test_a_burst_of_one_client_waits_and_loses_no_result():
    sessions, (session,) = opened(1)
    verdicts = [call(sessions, session, sequence).verdict for sequence in range(128)]
    assert verdicts == [Verdict.ANSWERED] * 16 + [Verdict.TOO_FAR_AHEAD] * 112
    assert {retry(sessions, session, sequence) for sequence in range(16)} == {LARGEST}
    assert call(sessions, session, 128, below=128).value() == LARGEST


def test_a_result_that_the_cache_cannot_hold_is_sent_once_and_evicts_nobody():
    sessions, (other, session) = opened(2, limits=SessionLimits(2, 4, 100, 1000))
    assert call(sessions, session).value() == LARGEST
    assert call(sessions, other, result=b"").verdict is Verdict.ANSWERED


@pytest.mark.parametrize("seed", range(5))
def test_a_replica_that_loads_snapshots_decides_like_one_that_never_does(seed):
    rng = random.Random(seed)
    limits = SessionLimits(sessions=20, window=4, answer_bytes=200, kept_bytes=20_000)
    steady, ids = opened(20, LEVEL_1, limits)
    restarted, _ = opened(20, LEVEL_1, limits)
    sequences = dict.fromkeys(ids, 0)
    for step in range(400):
        if step == 50:
            steady.raise_level(LEVEL_2)
        restarted = Sessions.of_parts(restarted.parts(), limits)
        restarted.raise_level(steady.level)
        session = rng.choice(ids)
        sequences[session] += 1
        sequence = max(0, sequences[session] - rng.randrange(2))
        result = bytes(rng.choice((0, 190, 201, 900, 5000)))
        arguments = session, sequence, result, max(0, sequence - rng.randrange(4))
        assert call(steady, *arguments) == call(restarted, *arguments)
        assert [*steady.parts()] == [*restarted.parts()]
        assert steady.cached_bytes <= limits.kept_bytes
