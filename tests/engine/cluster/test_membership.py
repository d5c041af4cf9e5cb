"""Which membership changes a leader starts, holds or declines."""

import pytest

from engine.service_cluster import members
from paxos import Timing
from paxos._engine.cluster.membership import (
    CHECK_TIMEOUTS,
    MemberChanges,
    why_no_quorum,
    why_not_activate,
)
from paxos._engine.events import Outputs
from paxos._wire.rpc import AskForMembers, Declined, Done, Overloaded, Unclear
from paxos.heartbeat import Heartbeats
from paxos.immutable import replace
from paxos.log.entries import Configuration, Member
from paxos.log.events import ChangeMembers

TIMEOUT = 1.5
START = 10.0
WAIT = CHECK_TIMEOUTS * TIMEOUT


def configuration(names, phase1=0, phase2=0):
    return Configuration(tuple(Member(*member) for member in members(names)), phase1, phase2)


ABC = configuration("ABC")


class Leader:
    """The membership changes of leader A."""

    def __init__(self, *calls, present=ABC, connected="BCDE"):
        self.out = Outputs()
        self.changes = MemberChanges(self.out)
        self.changes.waiting.extend((f"client {call.number}", call) for call in calls)
        self.present = present
        self.connected = connected

    def check(self, now, earlier_timeout=TIMEOUT, **answered_rounds):
        """Process the requests. Each keyword is the last heartbeat that a member answered."""
        heartbeats = Heartbeats.begin("A", self.present.quorums, Timing(window=TIMEOUT), 0.0)
        answers = []
        for name, sent_at in answered_rounds.items():
            self.changes.record_answer(heartbeats, name, sent_at)
            answers.append((name, sent_at + earlier_timeout))
        heartbeats = replace(heartbeats, answers=tuple(answers))
        self.changes.begin_next(self.present, self.connected, heartbeats, now)

    def reason(self):
        """Return why the only request was declined."""
        ((client, reply),) = self.out.replies
        assert (client, type(reply), reply.number) == ("client 1", Declined, 1)
        assert self.out.orders == []
        return reply.reason


def test_a_change_waits_until_its_quorum_has_answered_a_later_heartbeat():
    leader = Leader(AskForMembers(1, members("AB")))
    leader.check(START, B=START, C=START)
    leader.check(START + 1, B=START, C=START + 1)
    assert (leader.out.orders, leader.out.replies) == ([], [])
    leader.check(START + 1, B=START + 1)
    assert leader.out.orders == [ChangeMembers(configuration("AB"))]


def test_an_old_answer_does_not_count_after_the_timeout_has_shrunk():
    leader = Leader(AskForMembers(1, members("AB")))
    leader.check(START, earlier_timeout=2 * TIMEOUT, B=START - 0.1)
    assert leader.out.orders == []
    leader.check(START + 0.1, B=START + 0.1)
    assert leader.out.orders == [ChangeMembers(configuration("AB"))]


def test_a_member_that_has_never_answered_does_not_count_after_the_timeout_has_shrunk():
    leader = Leader(AskForMembers(1, members("AB")))
    heartbeats = Heartbeats.begin("A", ABC.quorums, Timing(window=TIMEOUT), 0.0)
    elected = heartbeats.with_link_lag(TIMEOUT).lead(START - 0.1).heartbeats
    for now in START, START + WAIT:
        leader.changes.begin_next(ABC, "BC", elected.with_link_lag(0.0), now)
    assert leader.out.orders == []
    assert "B" in leader.reason()


def test_a_change_that_would_lose_the_quorum_is_declined_after_the_wait():
    leader = Leader(AskForMembers(1, members("ABCD")))
    leader.check(START)
    leader.check(START + WAIT - 0.01)
    assert leader.out.replies == []
    leader.check(START + WAIT)
    assert "need 3 of 4 members, but the leader can reach only 2" in leader.reason()
    assert leader.reason().endswith("Unreachable: B, C")


def test_each_request_gets_its_own_timeout():
    leader = Leader(AskForMembers(1, members("AB")), AskForMembers(2, members("AC")))
    leader.check(START)
    leader.check(START + WAIT, C=START + 1)
    assert "Unreachable: B" in leader.reason()
    leader.check(START + 2 * WAIT)
    assert [reply.number for _, reply in leader.out.replies] == [1, 2]


def test_a_forced_change_needs_no_quorum():
    leader = Leader(AskForMembers(1, members("AB"), force=True))
    leader.check(START)
    assert leader.out.orders == [ChangeMembers(configuration("AB"))]


@pytest.mark.parametrize("sizes", [(1, 3), (3, 1)])
def test_the_reachable_members_must_form_the_quorums_of_both_phases(sizes):
    wanted = configuration("ABC", *sizes)
    assert "need 3 of 3 members" in why_no_quorum(wanted, "AB")
    assert why_no_quorum(wanted, "ABC") == ""


@pytest.mark.parametrize(
    ("call", "reason"),
    [
        (
            AskForMembers(1, members("ABCXY"), force=True),
            "first: X is not connected, Y is not connected",
        ),
        (
            AskForMembers(1, members("AB"), members("AC"), force=True),
            "the members were changed concurrently",
        ),
        (AskForMembers(1, members("AAB"), force=True), "members must be unique"),
    ],
)
def test_an_invalid_change_is_declined_even_if_it_is_forced(call, reason):
    leader = Leader(call)
    leader.check(START)
    assert reason in leader.reason()


def test_a_change_of_only_the_quorum_sizes_is_proposed():
    leader = Leader(
        AskForMembers(1, members("ABC"), members("ABC"), phase1=3, phase2=1, force=True)
    )
    leader.check(START)
    assert leader.out.orders == [ChangeMembers(configuration("ABC", 3, 1))]


def test_a_client_is_answered_once_and_only_about_its_own_change():
    leader = Leader(AskForMembers(1, members("AB"), force=True))
    leader.check(START)
    leader.changes.answer(configuration("AC"), Done)
    assert leader.out.replies == []
    leader.changes.answer(configuration("AB"), Done)
    leader.changes.answer(configuration("AB"), Done)
    assert leader.out.replies == [("client 1", Done(1))]


def test_giving_up_distinguishes_the_started_change_from_the_queued_ones():
    leader = Leader(
        AskForMembers(1, members("AB"), force=True), AskForMembers(2, members("AC"), force=True)
    )
    leader.check(START)
    leader.changes.give_up(Unclear, Overloaded)
    assert leader.out.replies == [("client 1", Unclear(1)), ("client 2", Overloaded(2))]
    assert not leader.changes.waiting


def test_the_wait_of_an_abandoned_request_does_not_shorten_the_next_one():
    leader = Leader(AskForMembers(1, members("AB")))
    leader.check(START)
    leader.changes.give_up(Unclear, Unclear)
    leader.changes.waiting.append(("client 2", AskForMembers(2, members("AB"))))
    leader.check(START + WAIT)
    assert leader.out.replies == [("client 1", Unclear(1))]


def test_a_joining_node_with_old_code_prevents_an_activation():
    assert why_not_activate(2, "A", {"A": 2, "D": 1}).endswith("first: D knows version 1")
    assert why_not_activate(2, "A", {"A": 2, "D": 3}) == ""


def test_a_reason_that_lists_many_nodes_is_truncated_to_fit_in_a_reply():
    names = [f"{number:060}" for number in range(30)]
    assert len(why_not_activate(2, names, {})) == 1000
    newcomers = Leader(AskForMembers(1, members(names), force=True))
    newcomers.check(START)
    assert len(newcomers.reason()) == 1000
    unreachable = Leader(AskForMembers(1, members(names[1:])), present=configuration(names))
    unreachable.check(START)
    unreachable.check(START + WAIT)
    assert len(unreachable.reason()) == 1000


def adding_d(incarnation):
    leader = Leader(AskForMembers(1, (*members("ABC"), ("D", incarnation, "d:1"))))
    leader.changes.incarnations["D"] = "running"
    leader.check(START, B=START + 1)
    return leader


@pytest.mark.parametrize("requested", ["", "running"])
def test_a_new_member_is_recorded_with_the_incarnation_that_is_connected(requested):
    (order,) = adding_d(requested).out.orders
    assert order.configuration.incarnation_of("D") == "running"


def test_a_new_member_that_was_wiped_since_the_request_is_declined():
    assert "D is connected from another data directory" in adding_d("wiped").reason()
