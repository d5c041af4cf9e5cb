"""A read lease must hold at some moment after the query has arrived."""

from paxos._engine.log_service import LogService
from paxos.proof.sim.player import play

LEASE_IS_GRANTED = """
cluster log A B C seed=16000933 window=1 queue=4 page=2 lease=0.27 drift=0.6 sessions=2 snapshot=4 \
typed=1 notes=0.1 thrifty=0.01 lineages=1 origins=1 deep_checks=1 idle_pace=1 behavior=3
hang C
clock B 1.94
at 0.232734
tick B
arrive B>C Heartbeat
persist C
at 0.608515
ask C get probe
tick C
arrive C>A Heartbeat
arrive A>C HeartbeatAnswer
persist C
persist C
arrive C>A PrepareFrom
persist C
arrive A>C PromiseFrom
arrive C>A AcceptIn
persist C
arrive A>C AcceptedIn
arrive C>A Confirm
arrive A>C Confirmed
"""
GRANTED_AT = 0.608515

ASK = "ask C get probe"
LEASE_ENDS = "at 0.757202"
WAKE_WITHOUT_INPUT = "arrive A>C Piece"


def play_with_lease(*commands):
    return play(LEASE_IS_GRANTED + "\n".join(commands))


def test_a_query_from_before_the_end_of_the_lease_may_be_answered_later():
    played = play_with_lease(ASK, LEASE_ENDS, WAKE_WITHOUT_INPUT)
    assert played.text.count("C answers get probe") == 2
    assert played.broken == []


def test_a_service_with_an_old_clock_is_caught(monkeypatch):
    receive = LogService.receive

    def receive_with_old_clock(service, input, now):
        receive(service, input, min(now, GRANTED_AT))

    monkeypatch.setattr(LogService, "receive", receive_with_old_clock)
    played = play_with_lease(LEASE_ENDS, ASK, WAKE_WITHOUT_INPUT)
    assert [broken.invariant for broken in played.broken] == ["reads-are-fresh"]
