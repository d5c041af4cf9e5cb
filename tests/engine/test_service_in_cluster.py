"""How `LogService` answers its clients while leaders and connections come and go."""

from functools import partial
from itertools import count
from typing import ClassVar

import pytest

from engine.service_cluster import COUNT, TIMING, Cluster, add, members
from paxos import Envelope, FaultError, Tick
from paxos._engine.events import (
    Called,
    PeerAnnounced,
    PeerConnected,
    PeerLost,
    ProbeAcknowledged,
    PromiseInTransit,
    RefusedByNode,
    StepDown,
    Stop,
)
from paxos._engine.log_service import LEADER_WAIT_TIMEOUTS, REFUSAL_LASTS
from paxos._engine.pacing.timeouts import stretched
from paxos._wire.rpc import (
    Answered,
    Ask,
    AskForMembers,
    AskForSnapshot,
    AskForTransfer,
    AskLogStatus,
    AskToActivate,
    Declined,
    Done,
    LogStatus,
    NotLeader,
    Overloaded,
    Submit,
    Unclear,
)
from paxos.log.messages import AcceptedIn, TakeOver
from paxos.messages import NO_PROPOSAL, Heartbeat, HeartbeatAnswer
from paxos.state_machine._calls.sessions import REQUEST_OVERHEAD, ActivateVersion, encode_request
from paxos.state_machine._levels import NEWEST_LEVEL
from paxos.state_machine._types.versions import is_outdated, version_of
from support.ledger import Ledger, replace_number

WINDOW = TIMING.window


class Ledger2(Ledger):
    version: ClassVar[int] = 2


# Replies.


@pytest.mark.parametrize("burst", [3, 4, 5])
def test_an_idle_leader_accepts_the_start_of_a_burst_that_exceeds_its_queue(burst):
    cluster = Cluster(queue=2).elect()
    numbers = range(1, burst + 1)
    for number in numbers:
        call = replace_number(add(number), number)
        cluster["A"].receive(Called(f"client {number}", call), cluster.now)
    cluster.run(WINDOW)
    assert isinstance(cluster.replies[1], Answered)


def test_the_status_describes_the_node_and_its_log():
    cluster = Cluster("AB", Ledger2, snapshot_entries=2).elect()
    for sequence in range(2):  # the origin takes a slot
        cluster.call("A", add(sequence))
    store = cluster.archives["A"].store
    assert cluster.call("A", AskLogStatus(0)) == LogStatus(
        number=3,
        node_id="A",
        incarnation="of A",
        leads=True,
        leader="A",
        promised="1.A",
        chosen_below=3,
        applied_below=3,
        snapshot_below=2,
        first_kept=store.first_kept,
        members=members("AB"),
        digest=cluster["A"].replica.digest,
        syncs=store.sync_count,
        version=2,
        active_version=1,
    )


def test_a_follower_redirects_what_only_the_leader_can_do():
    cluster = Cluster("AB").elect()
    calls = [add(), AskForMembers(0, members("A")), AskForTransfer(0, "B"), AskToActivate(0, 1)]
    for number, call in enumerate(calls, 1):
        assert cluster.call("B", call) == NotLeader(number, "A", "")
    status = cluster["B"].status()
    assert (status.number, status.leads, status.leader, status.snapshot_below) == (0, False, "A", 0)


def test_a_command_above_the_size_limit_is_declined_with_the_remedy():
    cluster = Cluster("A", value_bytes=100).elect()
    largest = add().request.ljust(100 + REQUEST_OVERHEAD, b"\0")
    assert isinstance(cluster.call("A", Submit(0, largest)), Answered)
    reply = cluster.call("A", Submit(0, largest + b"\0"))
    assert f"more than 100 bytes: its request has {len(largest) + 1}." in reply.reason
    assert "Set the same value_bytes" in reply.reason


def test_a_client_cannot_submit_an_activation_as_a_command():
    """It would stop every node whose code does not know that version."""
    cluster = Cluster("A", Ledger2).elect()
    reply = cluster.call("A", Submit(0, encode_request(ActivateVersion(2, 0))))
    assert "To activate a version, ask the leader" in reply.reason
    assert cluster["A"].status().active_version == 1


def test_even_the_first_version_is_activated_only_while_all_members_are_connected():
    cluster = Cluster("AB").elect()
    cluster.give("A", PeerLost("B"))
    assert cluster.call("A", AskToActivate(0, 1)).reason.endswith("B is not connected")


def test_a_version_is_activated_only_once_all_members_support_it():
    cluster = Cluster("ABC", Ledger2).elect()
    cluster.give("A", PeerConnected("B", 1))
    cluster.give("A", PeerLost("C"))
    assert (cluster["A"].is_connected("B"), cluster["A"].is_connected("C")) == (True, False)
    assert cluster.call("A", AskToActivate(0, 2)) == Declined(
        1,
        "start code that knows version 2 on all nodes first: B knows version 1, C is not connected",
    )
    cluster.give("A", PeerConnected("B", 2))
    cluster.give("A", PeerConnected("C", 2))
    assert cluster.call("A", AskToActivate(0, 2)).outcome.sequence == 2
    assert cluster["A"].status().active_version == 2


@pytest.mark.parametrize("waiting", [add(), COUNT], ids=["command", "query"])
def test_a_leader_with_too_many_pending_requests_is_overloaded(waiting):
    cluster = Cluster("AB", max_pending=1).elect()
    cluster.silent.add("B")
    assert cluster.call("A", waiting) is None
    another = add(1) if isinstance(waiting, Submit) else COUNT
    assert cluster.call("A", another) == Overloaded(2)


def test_a_duplicate_vote_does_not_drop_a_pending_reply():
    cluster = Cluster("AB").elect()
    cluster.call("A", add())
    vote = next(envelope for envelope in cluster.sent if isinstance(envelope.message, AcceptedIn))
    cluster["A"].receive(Called("a client", AskLogStatus(7)), cluster.now)
    cluster["A"].receive(vote, cluster.now)
    assert [reply.number for _, reply in cluster["A"].ready().replies] == [7]


def test_a_node_that_shuts_down_answers_every_waiting_client():
    cluster = Cluster("AB").elect()
    cluster.silent.add("B")
    for call in (
        add(),
        COUNT,
        AskForMembers(0, members("A"), force=True),
        AskForMembers(0, members("B"), force=True),
    ):
        assert cluster.call("A", call) is None
    cluster["A"].give_up()
    assert dict(cluster["A"].ready().replies) == {
        "client 1": Unclear(1),
        "client 2": NotLeader(2, "A", ""),
        "client 3": Unclear(3),
        "client 4": Unclear(4),
    }


def test_a_node_whose_disk_has_failed_reports_it_and_sets_no_timer():
    service = Cluster("A").elect()["A"]
    assert service.stopped is None
    error = FaultError("the disk is broken")
    service.failed(error)
    assert service.stopped is error
    assert service.deadline == float("inf")


# Without a leader.


def test_a_deposed_leader_tells_each_client_whether_its_call_may_have_had_an_effect():
    cluster = Cluster("AB").elect()
    cluster.silent.add("B")
    for call in (
        AskForMembers(0, members("A"), force=True),
        COUNT,
        add(),
        AskForMembers(0, members("B"), force=True),
    ):
        cluster.send("A", call)
    cluster.run(WINDOW)
    assert cluster.replies == {
        1: Unclear(1),
        2: NotLeader(2, "", ""),
        3: Unclear(3),
        4: NotLeader(4, "", ""),
    }


@pytest.mark.parametrize(
    ("outage", "replies", "voters"),
    [
        (TIMING.interval, [Answered, Done, Declined], "AB"),
        (2 * WINDOW, [Unclear, NotLeader, NotLeader], "ABC"),
    ],
)
def test_competing_changes_behind_an_open_slot_get_accurate_replies(outage, replies, voters):
    cluster = Cluster().elect()
    cluster.silent.add("A")
    cluster.send("A", add())
    for names in ("AB", "AC"):
        cluster.send("A", AskForMembers(0, members(names), instead_of=members("ABC"), force=True))
    cluster.run(outage)
    cluster.silent.clear()
    cluster.run(2 * WINDOW)
    assert [type(cluster.replies[number]) for number in (1, 2, 3)] == replies
    assert cluster["A"].node.log.voters == tuple(voters)


def test_requests_wait_for_an_election_instead_of_being_refused():
    cluster = Cluster("AB")
    cluster.run(WINDOW / 2)
    assert cluster.call("A", add()) is None
    assert cluster.call("A", COUNT) is None
    cluster.elect()
    assert [type(reply) for reply in cluster.replies.values()] == [Answered, Answered]


@pytest.mark.parametrize("call", [add(), COUNT], ids=["command", "query"])
def test_a_request_is_refused_if_no_election_succeeds_after_the_leader_disconnects(call):
    cluster = Cluster("AB").elect()
    cluster.run(TIMING.interval)
    cluster.disconnect("A")
    cluster.send("B", call)
    cluster.run(WINDOW)  # now B stops following A
    cluster.run(LEADER_WAIT_TIMEOUTS * WINDOW - 0.01)
    assert cluster.replies == {}
    cluster.run(0.02)
    assert cluster.replies == {1: NotLeader(1, "", "")}


def test_a_stopping_node_does_not_hold_requests_for_an_election():
    cluster = Cluster("AB")
    cluster.send("A", add())
    cluster.give("A", Stop())
    assert cluster.replies == {1: NotLeader(1, "", "")}
    assert cluster.call("A", AskForSnapshot(0, 1, 0, 0)) == NotLeader(2, "", "")


def test_a_node_without_a_leader_answers_stale_queries_at_once():
    cluster = Cluster("AB")
    assert isinstance(cluster.call("A", Ask(0, COUNT.query, stale=True)), Answered)


def test_each_new_leader_is_counted_but_not_the_loss_of_one():
    cluster = Cluster("AB").elect()
    assert cluster["B"].stats.leaders == 1
    cluster.call("A", AskForTransfer(0, "B"))
    assert cluster["B"].stats.leaders == 2
    cluster.silent.add("A")
    cluster.run(WINDOW)
    assert (cluster["B"].leader, cluster["B"].stats.leaders) == ("", 2)


# Slow links.


def test_the_election_timeout_follows_the_round_trip_until_the_peer_disconnects():
    cluster = Cluster("AB").elect()
    cluster.give("B", ProbeAcknowledged("A", sent_at=cluster.now - WINDOW))
    assert cluster["B"].node.heartbeats.timeout == pytest.approx(3 * WINDOW)
    cluster.give("B", PeerLost("A"))
    assert cluster["B"].node.heartbeats.timeout == WINDOW


def test_no_election_starts_while_a_large_promise_is_in_transit():
    cluster = Cluster("AB")
    cluster.now = WINDOW
    cluster.give("B", PromiseInTransit())
    assert cluster["B"].deadline == 2 * WINDOW
    cluster.now = 1.5 * WINDOW
    cluster.give("B", Tick())
    pre_vote = Envelope(cluster["A"].node.log.identity, "B", Heartbeat(NO_PROPOSAL, cluster.now))
    cluster.give("B", pre_vote)
    assert cluster.sent == []
    cluster.now = 2 * WINDOW
    cluster.give("B", pre_vote)
    assert [type(envelope.message) for envelope in cluster.sent] == [HeartbeatAnswer]
    cluster.give("B", Tick())
    assert cluster["B"].leads


def test_a_promise_in_transit_does_not_keep_a_node_from_following_a_leader():
    cluster = Cluster("ABC")
    cluster.now = WINDOW
    cluster.give("C", PromiseInTransit())
    cluster.elect()
    assert cluster["C"].leader == "A"


def test_a_promise_in_transit_does_not_delay_the_heartbeats_of_a_leader():
    cluster = Cluster("AB").elect()
    cluster.give("A", PromiseInTransit())
    assert cluster["A"].deadline == cluster.now + TIMING.interval


def test_a_follower_that_is_slow_to_apply_votes_only_once_it_has_caught_up():
    cluster = Cluster("AB", clock=count().__next__).elect()  # each command exceeds the budget
    for sequence in range(4):
        cluster.send("A", add(sequence))
        cluster.give("A", Tick())
    assert cluster["B"].replica.applied_below < 3
    assert cluster["A"].node.log.chosen_below < 4
    cluster.run(TIMING.interval)
    assert cluster["B"].replica.machine.counts == {"tea": 4}


# Readiness.


def test_a_node_is_ready_once_it_has_followed_a_leader_for_an_election_timeout():
    cluster = Cluster("AB")

    def reasons():
        return {cluster[name].not_ready_reason(cluster.now) for name in "AB"}

    assert reasons() == {"the node is not following a leader that receives its votes"}
    cluster.elect()
    assert reasons() == {"the node has not yet learned the leader's log position"}
    cluster.run(WINDOW + 1.5 * TIMING.interval)
    assert reasons() == {""}
    cluster.give("B", Stop())
    assert cluster["B"].not_ready_reason(cluster.now) == "the node is stopping"


def test_a_node_has_no_leader_while_the_leader_refuses_its_connections():
    cluster = Cluster("AB").elect()
    cluster.give("B", RefusedByNode("A", "too many connections"))
    cluster.run(stretched(REFUSAL_LASTS, TIMING) - 0.1)
    assert cluster["B"].leader == ""
    cluster.run(0.2)
    assert cluster["B"].leader == "A"


# Membership.


def test_a_membership_change_is_answered_once_it_is_chosen():
    cluster = Cluster("ABC").elect()
    number = cluster.send("A", AskForMembers(0, members("AB")))
    cluster.run(TIMING.interval)
    assert cluster.replies == {number: Done(number)}
    assert cluster["A"].status().members == members("AB")


def test_a_change_that_the_log_refuses_is_declined_with_its_reason():
    cluster = Cluster("A").elect()
    cluster.give("A", PeerConnected("D", 1))
    reply = cluster.call("A", AskForMembers(0, members("AD"), force=True))
    assert isinstance(reply, Declined)
    assert "has not caught up" in reply.reason


@pytest.mark.parametrize(
    ("call", "version", "reason"),
    [
        (AskForMembers, 1, "the code of D does not support the cluster's active version"),
        (AskForMembers, 2, "D has not caught up"),
        (AskForMembers, 3, "D has not caught up"),
        (partial(AskForMembers, force=True), 1, "D has not caught up"),
    ],
)
def test_a_new_member_must_support_the_active_version_unless_it_is_forced(call, version, reason):
    cluster = Cluster("A", Ledger2).elect()
    cluster.call("A", AskToActivate(0, 2))
    cluster.give("A", PeerConnected("D", version))
    cluster.give("A", PeerAnnounced("D", NEWEST_LEVEL))
    assert cluster.call("A", call(0, members("AD"))).reason.startswith(reason)


@pytest.mark.parametrize(
    ("announced", "active", "has_storage", "expected"),
    [
        ((0, 0), (0, 1), False, False),
        ((8, 0), (8, 1), False, False),
        ((8, 2), (0, 2), False, False),
        ((8, 2), (7, 2), False, False),
        ((7, 2), (8, 2), False, True),
        ((7, 2), (8, 2), True, True),
        ((8, 1), (8, 2), False, True),
        ((0, 2), (8, 2), False, True),
        ((0, 2), (8, 2), True, False),
        ((0, 1), (8, 2), True, True),
    ],
)
def test_a_node_is_outdated_only_if_it_would_stop(announced, active, has_storage, expected):
    versions = version_of(*announced), version_of(*active)
    assert is_outdated(*versions, has_storage=has_storage) == expected


# Leadership transfer.


def successors_asked(cluster):
    envelopes = [event for event in cluster.sent if isinstance(event, Envelope)]
    return [each.recipient for each in envelopes if isinstance(each.message, TakeOver)]


def test_leadership_is_transferred_only_to_a_member():
    cluster = Cluster("AB").elect()
    assert cluster.call("A", AskForTransfer(0, "D")) == Declined(1, "D is not a member")
    assert cluster.call("A", AskForTransfer(0, "B")) == Done(2)
    assert cluster["B"].leads


def test_a_leader_that_steps_down_hands_over_and_keeps_running():
    cluster = Cluster("AB").elect()
    cluster.give("B", StepDown())
    assert cluster["A"].leads
    cluster.give("A", StepDown())
    assert cluster["B"].leads
    assert not cluster["A"].is_stopping
    assert not cluster["A"].may_stop


def test_a_leader_without_a_connected_member_does_not_step_down():
    cluster = Cluster("AB").elect()
    cluster.give("A", PeerLost("B"))
    cluster.give("A", StepDown())
    assert cluster["A"].leads


@pytest.mark.parametrize(("silent", "successor"), ["BC", "CB"])
def test_a_stopping_leader_hands_over_to_the_member_that_answered_last(silent, successor):
    cluster = Cluster("ABC").elect()
    cluster.silent.add(silent)
    cluster.run(TIMING.interval)
    cluster.give("A", Stop())
    assert cluster[successor].leads
    assert cluster["A"].may_stop
    assert successors_asked(cluster) == [successor]


def test_a_stopping_follower_may_stop_at_once():
    cluster = Cluster("AB").elect()
    cluster.give("B", Stop())
    assert cluster["B"].may_stop
    assert cluster["A"].leads
