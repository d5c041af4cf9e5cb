"""Thrifty replication: which messages a leader delays, and for how long."""

from collections import Counter

import pytest

from paxos import Envelope, Identity, Proposal, ProposalID
from paxos._engine.replication.thrifty import DELAY, Thrifty
from paxos.heartbeat import NEVER
from paxos.log import Commands, Configuration, Configurations, Limits, LogState, Member
from paxos.log.log import Log
from paxos.log.messages import AcceptIn, ChosenBelow, Confirm, Decisions, TakeOver
from paxos.messages import NO_PROPOSAL
from paxos.proof.scenario import trace
from paxos.proof.scenario.header import parse_opening
from paxos.proof.sim.player import Player

A, OLD, BALLOT = Identity("shop", "A", "1"), ProposalID(1, "A"), ProposalID(2, "A")


class Cluster:
    """A simulated log whose leader A has chosen one slot."""

    def __init__(self, members="A B C", options=""):
        opening = f"cluster log {members} seed=1 disks=1 window=64 page=64 thrifty={DELAY}"
        self.player = Player(parse_opening(f"{opening} {options}"))
        self.do("run 0.4")
        (leader,) = [name for name in members.split() if self.service(name).leads]
        self.do(f"ask {leader} transfer A", "run 0.4")
        self.write()
        self.do("run 0.1")

    def do(self, *lines):
        """Perform commands. Count the messages that they cause, by link and type."""
        start = len(self.player.happenings)
        for line in lines:
            self.player.perform(line)
        assert not self.player.broken
        left = [e.envelope for e in self.player.happenings[start:] if type(e) is trace.Left]
        return Counter(
            f"{e.sender.node_id}>{e.recipient} {type(e.message).__name__}"
            for e in left
            if e.recipient != e.sender.node_id
        )

    def write(self, count=1):
        """Write one after another, while no time passes."""
        return self.do(*["ask A put tea hot", "run"] * count)

    def service(self, name):
        return self.player.servers[name].machine

    def applied(self, name):
        return self.service(name).replica.applied_below


def test_a_commit_takes_one_accept_and_one_vote():
    assert Cluster().write(10) == {"A>B AcceptIn": 10, "B>A AcceptedIn": 10}


def test_the_other_follower_gets_one_page_after_the_delay_and_does_not_vote():
    cluster = Cluster()
    cluster.write(10)
    sent = cluster.do(f"run {DELAY * 1.1:.3f}")
    assert sent == {"A>B ChosenBelow": 1, "A>C Decisions": 1, "A>C ChosenBelow": 1}
    assert [cluster.applied(name) for name in "ABC"] == [11, 11, 11]


@pytest.mark.parametrize(
    ("members", "options", "followers"),
    [
        ("A", "", 0),
        ("A B", "", 1),
        ("A B C", "phase1=3 phase2=1", 2),
        ("A B C", "phase1=1 phase2=3", 2),
        ("A B C D E", "", 2),
        ("A B C D E", "phase1=4 phase2=2", 1),
    ],
)
def test_accepts_go_to_just_one_quorum_of_any_size(members, options, followers):
    cluster = Cluster(members, options)
    assert cluster.write().total() == 2 * followers
    assert cluster.applied("A") == 2


def test_a_silent_follower_costs_one_delay():
    cluster = Cluster()
    cluster.do("isolate B")
    cluster.write()
    assert cluster.applied("A") == 1
    cluster.do(f"run {DELAY * 1.1:.3f}")
    assert cluster.applied("A") == 2
    cluster.write(10)
    assert cluster.applied("A") == 12


def test_a_leader_that_trusts_one_quorum_stalls_when_a_follower_is_silent():
    cluster = Cluster(options="breaks=delayed-accepts-are-sent")
    cluster.do("isolate B", "ask A put tea hot", "run 1")
    assert cluster.service("A").leads
    assert cluster.applied("A") == 1


def test_a_closed_connection_costs_no_delay():
    cluster = Cluster()
    cluster.do("isolate B", "hang-up B>A")
    cluster.write(10)
    assert cluster.applied("A") == 11


@pytest.mark.parametrize("follower", "BC")
def test_a_follower_that_serves_reads_learns_each_commit_immediately(follower):
    cluster = Cluster()
    cluster.do(f"ask {follower} get tea", "run")
    for slots in range(2, 6):
        cluster.write()
        assert cluster.applied(follower) == slots


@pytest.mark.parametrize("follower", "BC")
def test_the_first_read_on_a_follower_is_not_delayed(follower):
    cluster = Cluster()
    cluster.write(3)
    cluster.do(f"ask {follower} get tea", "run")
    assert cluster.applied(follower) == 4


def test_messages_are_delayed_again_after_the_reads_have_stopped():
    cluster = Cluster()
    cluster.do("ask C get tea", "run 1")
    assert cluster.write().total() == 2


def test_a_follower_never_falls_more_than_a_window_behind():
    cluster = Cluster()
    sent = cluster.write(70)
    assert cluster.applied("A") - min(cluster.applied("B"), cluster.applied("C")) < 64
    assert not [kind for kind in sent if "Learn" in kind]


def test_a_membership_change_is_not_delayed():
    cluster = Cluster()
    cluster.do("ask A members A C", "run")
    applied = cluster.applied("A")
    cluster.write()
    assert cluster.service("A").node.log.voters == ("A", "C")
    assert cluster.applied("A") == applied + 1


def test_a_successor_takes_over_without_a_delay():
    cluster = Cluster()
    cluster.write(3)
    cluster.do("ask A transfer C", "run")
    assert cluster.service("C").leads


def test_a_stopping_leader_leaves_no_follower_behind():
    cluster = Cluster("A B C D E")
    cluster.write(3)
    cluster.do("stop A", "run")
    assert [cluster.applied(name) for name in "BCDE"] == [4] * 4


def test_an_idle_leader_wakes_only_for_heartbeats():
    cluster = Cluster()
    cluster.do("timeout A", "run")
    assert cluster.service("A").deadline == cluster.service("A").node.deadline


# The filter alone.


def delayed(*messages, limits=Limits()):  # noqa: B008 - it is immutable
    """Return what C, which is outside the quorum, gets after the delay."""
    members = Configurations.fixed(Configuration.of(map(Member, "ABC", "111")))
    thrifty = Thrifty(Log.recover(A, LogState(configurations=members), limits))
    thrifty.quorum = ("A", "B")
    assert thrifty.filter([Envelope(A, "C", message) for message in messages], 0.0) == ()
    sent = thrifty.filter((), thrifty.due)
    assert thrifty.due == NEVER
    return [envelope.message for envelope in sent]


def accept(slot, ballot=BALLOT):
    return AcceptIn(slot, Proposal(ballot, Commands((b"%d" % slot,))))


def page(*slots):
    return Decisions(slots[0], tuple(accept(slot).proposal for slot in slots), 0)


def test_only_chosen_accepts_become_decisions():
    report = ChosenBelow(BALLOT, 6)
    sent = delayed(accept(4), ChosenBelow(BALLOT, 5), accept(5), accept(6), report)
    assert sent == [page(4, 5), accept(6), report]


@pytest.mark.parametrize(
    "messages",
    [
        [accept(4), accept(5)],
        [accept(4, OLD), ChosenBelow(BALLOT, 5)],
        [accept(4), ChosenBelow(NO_PROPOSAL, 5)],
    ],
)
def test_an_accept_is_not_converted_without_a_commit_report_from_its_ballot(messages):
    assert delayed(*messages) == messages


@pytest.mark.parametrize("slot", [4, 6])
def test_a_page_has_no_gap_and_no_duplicate(slot):
    report = ChosenBelow(BALLOT, 9)
    assert delayed(accept(4), accept(slot), report) == [page(4), accept(slot), report]


def test_a_page_keeps_its_size_limit():
    report = ChosenBelow(BALLOT, 9)
    sent = delayed(*map(accept, (4, 5, 6)), report, limits=Limits(page=2))
    assert sent == [page(4, 5), accept(6), report]


@pytest.mark.parametrize(("message", "count"), [(Confirm(BALLOT, 1), 1), (TakeOver(BALLOT, 1), 2)])
def test_delayed_messages_accompany_others_but_never_hold_up_a_read(message, count):
    members = Configurations.fixed(Configuration.of(map(Member, "ABC", "111")))
    thrifty = Thrifty(Log.recover(A, LogState(configurations=members), Limits()))
    thrifty.filter([Envelope(A, "C", ChosenBelow(BALLOT, 1))], 0.0)
    assert len(thrifty.filter([Envelope(A, "C", message)], 0.0)) == count
