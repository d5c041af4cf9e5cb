"""Who leads a log, how fast, and how leadership is handed over. Bounds are in liveness windows."""

from __future__ import annotations

from functools import partial
from typing import Any

import pytest

from core.virtual_time import WINDOW
from log.by_hand import A1, B1, ByHand, change, commands, envelope, new_machine
from log.clients import append_often, follower_in, longest_gap
from log.log_world import SMALL, LogWorld, configuration
from paxos import (
    NO_PROPOSAL,
    Envelope,
    FaultError,
    LeadershipAcquired,
    LeadershipLost,
    MisuseError,
    Nack,
    Proposal,
    ProposalID,
)
from paxos.durable.errors import FullError
from paxos.heartbeat import Stance
from paxos.log.entries import NO_OP, Configurations
from paxos.log.events import Append, ChangeMembers, CommandsRefused, Installed, Removed
from paxos.log.messages import (
    AcceptedIn,
    AcceptIn,
    ChosenBelow,
    Decisions,
    Learn,
    PrepareFrom,
    SavedBelow,
    TakeOver,
)
from paxos.machine import PersistBegan, Tick
from paxos.messages import Heartbeat, HeartbeatAnswer
from paxos.node import Phase
from variants import first_quick

each_seed = pytest.mark.parametrize("seed", first_quick(range(3)))


def has_leader(world: LogWorld) -> bool:
    return world.leader != ""


def is_led_by(world: LogWorld, node_id: str) -> bool:
    return list(world.leaders) == [node_id]


@pytest.mark.no_cover
@pytest.mark.parametrize("nodes", first_quick(["A", "AB", "ABC", "ABCDE"], 3))
@each_seed
def test_a_leader_is_found_within_3_windows_and_stays(nodes: str, seed: int) -> None:
    world = LogWorld(nodes, seed=seed)
    assert world.run(3, until=partial(has_leader, world)), world
    world.run(1)
    since = world.now
    world.run(20)
    assert world.told(LeadershipLost, since) == []


@pytest.mark.parametrize("nodes", first_quick(["ABC", "ABCDE"]))
@each_seed
def test_when_the_leader_dies_another_one_commits_within_3_windows(nodes: str, seed: int) -> None:
    world = LogWorld(nodes, seed=seed)
    world.append(world.elect(), "tea")
    world.run(1)
    world.crash(world.leader)
    assert world.run(3, until=partial(has_leader, world)), world
    append_often(world, 2)
    assert longest_gap(world, world.now - 2 * WINDOW) < 2, world
    assert world.has_applied("tea", world.up)


@pytest.mark.long
@pytest.mark.no_cover
@each_seed
def test_a_returning_node_does_not_unseat_the_leader(seed: int) -> None:
    world = LogWorld("ABC", seed=seed)
    leader = world.elect()
    away = next(node_id for node_id in "ABC" if node_id != leader)
    world.crash(away)
    append_often(world, 4)
    world.start(away)
    since = world.now
    append_often(world, 10, "d")
    assert world.told(LeadershipLost, since) == [], world
    assert longest_gap(world, since) < 0.5
    world.run(1)
    assert world.commands(away) == world.commands(leader)


@pytest.mark.no_cover
@each_seed
def test_a_node_that_was_cut_off_does_not_unseat_the_leader(seed: int) -> None:
    world = LogWorld("ABCDE", seed=seed)
    leader = world.elect()
    away = next(node_id for node_id in "ABCDE" if node_id != leader)
    for other in "ABCDE":
        world.cut(away, other)
    append_often(world, 5)
    world.cut_links.clear()
    since = world.now
    append_often(world, 5, "d")
    assert world.told(LeadershipLost, since) == [], world
    assert len(world.commands(away)) > 80


def world_with_a_lost_ballot(seed: int) -> LogWorld:
    """A leader, and C, whose own ballot was higher if it began one: no other node has seen it."""
    world = LogWorld("ABC", seed=seed)
    world.loses = lambda envelope: (
        envelope.sender.node_id == "C" and isinstance(envelope.message, PrepareFrom)
    )
    world.run(10, until=lambda: world.leader in ("A", "B"))
    world.run(1.5)  # duels are over, and C has given up
    world.loses = lambda _: False
    return world


@pytest.mark.long
@pytest.mark.parametrize("is_idle", [True, False])
def test_a_member_that_promised_a_higher_ballot_rejoins_the_leader(is_idle: bool) -> None:
    """Else it has no vote, and the next failure stops a cluster of three. Nobody would notice."""
    cured = 0
    for seed in range(20):
        world = world_with_a_lost_ballot(seed)
        leader, since = world.leader, world.now
        has_promised_more = world.log("C").promised > world.log(leader).ballot
        if is_idle:
            world.run(5)
        else:
            append_often(world, 5)
        lost = world.told(LeadershipLost, since)
        assert [node_id for node_id, _ in lost] == [leader] * has_promised_more, world
        assert world.leaders == {leader: world.node("C").heartbeats.follows(world.clock("C"))}
        cured += has_promised_more
        world.crash("B" if leader == "A" else "A")
        number = world.read("C")
        world.append(leader, "tea")
        world.run(1)
        assert world.has_applied("tea", "C"), world
        assert number in world.reads_done, world
    assert cured > 5


# Handing over.


@pytest.mark.parametrize("nodes", first_quick(["ABC", "ABCDE"]))
@each_seed
def test_a_leadership_transfer_pauses_commits_for_less_than_a_window(
    nodes: str,
    seed: int,
) -> None:
    world = LogWorld(nodes, seed=seed)
    leader = world.elect()
    append_often(world, 1, "before")
    successor = next(node_id for node_id in nodes if node_id != leader)
    since = world.now
    world.transfer(leader, successor)
    append_often(world, 2, "after")
    acquired = [at for at, n, e in world.events if isinstance(e, LeadershipAcquired)]
    assert world.leader == successor, world
    assert acquired[-1] - since < WINDOW, world
    assert longest_gap(world, since) < 1, world


@each_seed
def test_an_idle_leader_hands_over_as_well(seed: int) -> None:
    world = LogWorld("ABC", seed=seed)
    leader = world.elect()
    successor = next(node_id for node_id in "ABC" if node_id != leader)
    world.transfer(leader, successor)
    assert world.run(1, until=partial(is_led_by, world, successor)), world


def test_only_a_leader_can_transfer_leadership_and_only_to_a_member() -> None:
    world = LogWorld("ABC", newcomers="D")
    leader = world.elect()
    follower = next(node_id for node_id in "ABC" if node_id != leader)
    with pytest.raises(MisuseError, match="only a leader"):
        world.transfer(follower, leader)
    with pytest.raises(MisuseError, match="only to a member"):
        world.transfer(leader, "D")
    world.transfer(leader, leader)
    world.run(2)
    assert world.leader == leader


def test_a_node_ignores_a_takeover_request_from_a_leader_it_does_not_follow() -> None:
    machine = new_machine("A")
    machine.receive(envelope("B", "A", Heartbeat(B1, 1.0)), 0.01)
    machine.ready()
    machine.receive(envelope("C", "A", TakeOver(ProposalID(1, "C"), 0)), 0.02)
    assert machine.ready().is_empty
    machine.receive(envelope("B", "A", TakeOver(B1, 0)), 0.03)
    assert machine.node.log.ballot == ProposalID(2, "A")


def test_a_leader_ignores_a_takeover_request_for_its_own_ballot() -> None:
    node = ByHand().leader()
    node.hear("B", TakeOver(A1, 0))
    assert (node.machine.node.log.leads, node.machine.node.log.ballot) == (True, A1)


def test_followers_protect_an_established_leader_except_during_a_transfer() -> None:
    machine = new_machine("A")
    for n in range(1, 9):
        machine.receive(envelope("B", "A", Heartbeat(B1, n * 0.1)), n * 0.1)
    machine.ready()
    challenge = PrepareFrom(ProposalID(2, "C"), 0)
    machine.receive(envelope("C", "A", challenge), 0.8)
    machine.receive(envelope("C", "A", PrepareFrom(challenge.id, 0, ProposalID(1, "C"))), 0.8)
    assert machine.ready().is_empty
    machine.receive(envelope("C", "A", PrepareFrom(challenge.id, 0, B1)), 0.8)
    assert machine.node.log.promised == challenge.id


def test_a_failed_takeover_does_not_mark_a_later_ballot_as_a_transfer() -> None:
    machine = new_machine("A")
    machine.receive(envelope("B", "A", Heartbeat(B1, 1.0)), 0.01)
    machine.receive(envelope("B", "A", PrepareFrom(B1, 0)), 0.02)
    assert machine.ready().persist is not None  # and it takes longer than a window
    machine.receive(envelope("B", "A", Heartbeat(B1, 2.0)), 0.30)
    machine.receive(envelope("B", "A", TakeOver(B1, 0)), 0.35)
    assert machine.node.log.proposer.handed_over_by == NO_PROPOSAL


def laggard(world: LogWorld, leader: str) -> str:
    """A follower that has heard the leader all the while, and nothing of what is chosen."""
    successor = next(node_id for node_id in world.servers if node_id != leader)
    world.loses = lambda envelope: (
        envelope.recipient == successor and isinstance(envelope.message, AcceptIn | ChosenBelow)
    )
    append_often(world, 5, "missed")
    assert world.log(successor).chosen_below < world.log(leader).chosen_below - 2 * SMALL.window
    return successor


@each_seed
def test_a_lagging_successor_catches_up_while_the_leader_keeps_serving(seed: int) -> None:
    world = LogWorld("ABC", seed=seed)
    leader = world.elect()
    successor = laggard(world, leader)
    since, below = world.now, world.log(leader).chosen_below
    world.transfer(leader, successor)
    world.loses = lambda _: False
    append_often(world, 3, "after")
    assert world.leader == successor, world
    assert world.log(successor).ballot != NO_PROPOSAL
    assert world.log(successor).chosen_below >= below
    assert longest_gap(world, since) < 1, world


@pytest.mark.no_cover
@each_seed
def test_a_successor_that_cannot_catch_up_does_not_take_over(seed: int) -> None:
    world = LogWorld("ABC", seed=seed)
    leader = world.elect()
    successor = laggard(world, leader)
    world.loses = lambda envelope: (
        envelope.recipient == successor
        and isinstance(envelope.message, AcceptIn | ChosenBelow | Decisions)
    )
    since = world.now
    world.transfer(leader, successor)
    append_often(world, 5, "after")
    assert list(world.leaders) == [leader], world
    assert longest_gap(world, since) < 0.5, world


def test_a_lagging_successor_sends_one_catch_up_request_then_takes_over() -> None:
    machine = new_machine("A")
    machine.receive(envelope("B", "A", Heartbeat(B1, 1.0)), 0.01)
    machine.ready()
    for _ in range(2):
        machine.receive(envelope("B", "A", TakeOver(B1, 1)), 0.02)
    assert [(e.recipient, e.message) for e in machine.ready().send] == [("B", Learn(0))]
    machine.receive(envelope("B", "A", Decisions(0, (Proposal(B1, NO_OP),), 1)), 0.03)
    assert machine.node.log.ballot == ProposalID(2, "A")
    assert machine.node.handover is None


def test_a_node_in_prevote_nacks_a_leader_below_its_promise() -> None:
    node, higher = ByHand(), ProposalID(2, "C")
    node.hear("C", PrepareFrom(higher, 0))
    node.tick()
    node.hear("B", HeartbeatAnswer(B1, node.now))
    assert node.said(Nack) == [Nack(B1, higher)]


def test_a_pending_takeover_is_dropped_when_another_node_leads() -> None:
    machine = new_machine("A")
    machine.receive(envelope("B", "A", Heartbeat(B1, 1.0)), 0.01)
    machine.receive(envelope("B", "A", TakeOver(B1, 5)), 0.02)
    assert machine.node.handover == TakeOver(B1, 5)
    machine.receive(envelope("C", "A", Heartbeat(ProposalID(2, "C"), 1.0)), 0.03)
    assert machine.node.handover is None


# The disk.


@each_seed
def test_a_leader_with_a_hung_disk_steps_down_within_2_windows(seed: int) -> None:
    world = LogWorld("ABC", seed=seed)
    leader = world.elect()
    world.hang(leader)
    world.append(leader, "tea")
    world.run(2)
    assert leader not in world.leaders, world
    assert world.run(3, until=partial(has_leader, world)), world


def test_a_leader_whose_disk_fails_rejects_its_queued_commands() -> None:
    world = LogWorld("ABC")
    leader = world.elect()
    for n in range(20):
        world.append(leader, f"c{n}")
    world.disks[leader].is_full = True
    machine = world.servers[leader].machine
    assert machine is not None
    machine.failed(FaultError("no space left"))
    events = machine.ready().events
    assert [type(event).__name__ for event in events[-1:]] == ["Stopped"]
    assert any(isinstance(event, CommandsRefused) for event in events)


@each_seed
def test_a_leader_with_a_full_disk_is_replaced_within_3_windows(
    seed: int,
) -> None:
    world = LogWorld("ABC", seed=seed)
    leader = world.elect()
    machine = world.servers[leader].machine
    assert machine is not None
    world.append(leader, "tea")  # its own vote is on its way to the disk
    since = world.now
    machine.failed(FullError("the log", "no space left"))
    world.feed(leader)
    assert [node_id for node_id, _ in world.told(LeadershipLost, since)] == [leader]
    assert not machine.node.heartbeats.leads
    assert world.run(3, until=partial(has_leader, world)), world
    append_often(world, 2)
    assert longest_gap(world, world.now - 2 * WINDOW) < 1, world


# Losing messages.

KINDS = [
    "AcceptIn", "AcceptedIn", "AskToRead", "ChosenBelow", "Confirm", "Confirmed", "Decisions",
    "Heartbeat", "HeartbeatAnswer", "Learn", "Nack", "PrepareFrom", "PromiseFrom", "ReadFrom",
]  # fmt: skip


@pytest.mark.no_cover
@pytest.mark.parametrize("kind", KINDS)
@each_seed
def test_the_loss_of_any_single_message_is_tolerated(kind: str, seed: int) -> None:
    """Of that kind, the first one from each node to each other is lost; then all goes on."""
    world = LogWorld("ABC", seed=seed)
    lost: set[tuple[str, str]] = set()

    def loses(envelope: Envelope[Any]) -> bool:
        link = (envelope.sender.node_id, envelope.recipient)
        if type(envelope.message).__name__ != kind or link in lost:
            return False
        lost.add(link)
        return True

    world.loses = loses
    leader = world.elect(6)
    for node_id in "ABC":
        world.read(node_id)
    append_often(world, 1)
    world.crash(follower_in(world))
    world.run(2)
    world.start(next(node_id for node_id in "ABC" if node_id not in world.up))
    append_often(world, 2, "d")
    world.append(world.elect(), "last")
    assert world.run(3, until=partial(world.has_applied, "last", "ABC")), (world, leader)


@pytest.mark.no_cover
@each_seed
def test_the_log_makes_progress_with_half_of_the_messages_lost(seed: int) -> None:
    world = LogWorld("ABC", seed=seed, loss=0.5)
    append_often(world, 30)
    assert len(world.slot_of) > 10, world


# Who has promised, or was refused.


def test_a_node_backs_off_after_promising_another_candidate() -> None:
    machine = new_machine("A")
    deadline = machine.deadline
    assert deadline is not None
    machine.receive(envelope("B", "A", PrepareFrom(B1, 0)), deadline - 0.001)
    assert machine.deadline is not None
    assert machine.deadline > deadline


def test_a_leader_starts_a_higher_ballot_after_two_windows_of_nacks_from_a_member() -> None:
    node = ByHand().leader()
    since, refusal = node.now, Nack(A1, ProposalID(9, "C"))
    while node.now < since + 2 * WINDOW:
        node.hear("C", refusal)
        assert node.machine.node.log.ballot == A1
        node.tick()
        node.hear("B", HeartbeatAnswer(A1, node.now))
    node.hear("C", Nack(B1, ProposalID(9, "C")))
    assert node.machine.node.log.ballot == A1
    node.hear("C", refusal)
    above = ProposalID(10, "A")
    assert node.said(PrepareFrom)[-1] == PrepareFrom(above, 0, A1)
    beats = node.machine.node.heartbeats
    assert (node.machine.node.log.ballot, beats.leader) == (above, A1)
    assert beats.followed.until == node.now + beats.timing.interval


def test_removing_a_member_does_not_reset_the_timeouts_of_the_others() -> None:
    node = ByHand().leader()
    answers = node.machine.node.heartbeats.answers
    node.now += WINDOW / 10
    node.give(ChangeMembers(configuration(*"AB")))
    node.hear("B", *(AcceptedIn(slot, A1) for slot in range(SMALL.window)))
    assert node.machine.node.heartbeats.answers == answers[:2]


def test_commands_rejected_on_stepdown_are_not_proposed_by_the_next_ballot() -> None:
    node = ByHand().leader()
    state = node.machine.node.step(Append(("first",)), node.now).node
    state = state.step(PersistBegan(), node.now).node
    state = state.step(Append(("tea",)), node.now).node
    step = state.step(envelope("B", "A", Heartbeat(ProposalID(2, "B"), 1.0)), node.now)
    assert CommandsRefused(("tea",), "this node no longer leads") in step.events
    assert step.node.log.proposer.queue == ()


def test_a_leader_ignores_nacks_from_nonvoters() -> None:
    node = ByHand().leader()
    node.hear("X", Nack(A1, ProposalID(9, "B")))
    assert (node.machine.node.log.leads, node.machine.node.log.ballot) == (True, A1)


def test_a_candidate_rejected_by_a_quorum_stops_campaigning() -> None:
    node = ByHand().candidate()
    node.hear("B", Nack(A1, ProposalID(9, "B")))
    assert node.machine.node.heartbeats.stance is Stance.CHALLENGING
    node.hear("C", Nack(A1, ProposalID(9, "B")))
    assert node.machine.node.heartbeats.stance is Stance.FOLLOWING


# Who has no vote.


def test_a_nonvoter_never_campaigns() -> None:
    world = LogWorld("ABC", newcomers="D")
    world.cut_links = {(node_id, "D") for node_id in "ABC"}
    world.run(20)
    assert world.node("D").durable.ballot == 0
    assert world.leader != "D"


def test_a_nonvoter_polls_all_voters_once_per_window() -> None:
    machine = new_machine("D")
    deadline = machine.deadline
    assert deadline is not None
    machine.receive(Tick(), deadline - 0.01)
    assert machine.ready().is_empty
    machine.receive(Tick(), deadline)
    sent = machine.ready().send
    assert [(e.recipient, e.message) for e in sent] == [(n, Learn(0)) for n in "ABC"]
    assert machine.deadline == deadline + WINDOW
    assert machine.node.log.learning == 0  # so it asks nobody again before it is answered


def test_an_accept_from_a_not_yet_followed_leader_gets_a_vote() -> None:
    machine = new_machine("A")
    machine.receive(envelope("B", "A", AcceptIn(0, Proposal(B1, commands("tea")))), 0.0)
    assert machine.ready().persist is not None
    assert machine.node.log.promised == B1 > A1


EARLIER = ProposalID(0, "C")


def in_stance(stance):
    node = ByHand()
    # Promise this ballot first, or learning its decisions would be enough to end a pre-vote.
    node.hear("C", PrepareFrom(EARLIER, 0))
    if stance is Stance.ASKING:
        node.tick()
    elif stance is Stance.CHALLENGING:
        node.candidate()
    elif stance is Stance.LEADING:
        node.leader()
    assert node.machine.node.heartbeats.stance is stance
    return node


def remove_by_entries(node):
    removal = (Proposal(EARLIER, change(*"BC")), *[Proposal(EARLIER, NO_OP)] * (SMALL.window - 1))
    node.hear("B", Decisions(0, removal, len(removal)))


def remove_by_snapshot(node):
    node.give(Installed(100, Configurations(((100, configuration(*"BC")),))))


@pytest.mark.parametrize("remove", [remove_by_entries, remove_by_snapshot])
@pytest.mark.parametrize("stance", Stance)
def test_a_node_that_learns_that_it_was_removed_leaves_the_election(stance, remove) -> None:
    node = in_stance(stance)
    remove(node)
    for member in "BC":
        node.hear(member, HeartbeatAnswer(NO_PROPOSAL, node.now))
    assert node.machine.node.heartbeats.stance is Stance.FOLLOWING
    assert node.machine.node.log.phase is Phase.IDLE


@pytest.mark.parametrize("remove", [remove_by_entries, remove_by_snapshot])
def test_a_follower_that_learns_that_it_was_removed_keeps_its_leader(remove) -> None:
    node = in_stance(Stance.FOLLOWING)
    node.hear("B", Heartbeat(B1, node.now))
    remove(node)
    assert node.machine.node.heartbeats.follows(node.now) == B1


def test_a_candidate_that_learns_that_it_was_removed_ends_its_ballot() -> None:
    node = ByHand().candidate()
    remove_by_entries(node)
    assert node.told(Removed) == []
    assert node.machine.node.log.phase is Phase.IDLE
    node.hear("B", SavedBelow(SMALL.window))
    assert node.told(Removed) == [Removed()]
    node.tick()
    assert node.said(PrepareFrom)[-1].id == A1


@pytest.mark.long
@pytest.mark.parametrize("sync", first_quick([(0.5, 0.5), (0.2, 0.6)]))
def test_disks_slower_than_the_window_depose_only_one_leader(sync: Any) -> None:
    world = LogWorld()
    world.append(world.elect(), "tea")
    world.slow_disks(sync)
    world.append(world.leader, "slow")
    world.run(40)
    began, leader = world.now, world.elect()
    for number in range(10):
        world.append(leader, f"c{number}")
        world.run(7)
    assert len(world.commands(leader)) >= 10
    assert world.told(LeadershipLost, since=began) == []


def test_a_slow_disk_that_then_hangs_deposes_its_leader() -> None:
    world = LogWorld()
    leader = world.elect()
    world.slow_disks((0.5, 0.5))
    world.append(leader, "slow")
    world.run(40)
    leader = world.elect()
    world.hang(leader)
    world.append(leader, "lost")
    world.run(30)
    assert world.leader != leader
