"""The stage performs one command at a time, on the machines that users run."""

from __future__ import annotations

import pytest

from paxos.durable.errors import DiskError, FullError
from paxos.errors import MisuseError
from paxos.messages import (
    NOTHING_ACCEPTED,
    Accept,
    EnvelopeRefused,
    LeadershipAcquired,
    Prepare,
    Promise,
    Proposal,
    ProposalID,
    Stopped,
    ValueChosen,
)
from paxos.node import DurableState
from paxos.proof.scenario.commands import parse
from paxos.proof.scenario.trace import (
    Arrived,
    Asked,
    Commanded,
    Crashed,
    Damaged,
    Ended,
    Left,
    Restarted,
    SaveBegan,
    SaveEnded,
    SaveFailed,
    Ticked,
    TimePassed,
    Told,
)
from sim.theatre import Theatre

A1, B1 = ProposalID(1, "A"), ProposalID(1, "B")


def test_all_nodes_are_up_at_first_and_nothing_has_happened() -> None:
    theatre = Theatre("cluster node A B C proposers=P")
    assert [n for n, server in theatre.stage.servers.items() if server.is_up] == list("ABCP")
    assert theatre.seen == []
    assert theatre.stage.effects == 0


def test_a_proposal_is_traced_step_by_step() -> None:
    theatre = Theatre("cluster node A B")
    theatre.play("propose A x")
    state = DurableState[str](ballot=1)
    assert theatre.seen == [
        Commanded(parse("propose A x")),
        Asked("A", "x"),
        SaveBegan("A", state),
        SaveEnded("A", state),
        Left(theatre.envelope("A>A prepare 1.A"), state),
        Left(theatre.envelope("A>B prepare 1.A"), state),
    ]
    assert theatre.stage.effects == 5  # an input, a save begun and ended, and two messages


def test_a_message_arrives_any_number_of_times_or_never() -> None:
    theatre = Theatre("cluster node A B C")
    theatre.play("propose A x", *["deliver A>B prepare 1.A"] * 3)
    assert [a.envelope.message for a in theatre.of(Arrived)] == [Prepare(A1)] * 3
    promises = [h for h in theatre.of(Left) if isinstance(h.envelope.message, Promise)]
    assert [promise.disk for promise in promises] == [DurableState(0, A1)] * 3


@pytest.mark.parametrize("proposer", ["A", "P"])
def test_members_and_others_propose_and_learn(proposer: str) -> None:
    theatre = Theatre("cluster node A proposers=P")
    theatre.decide(proposer, "A")
    id = ProposalID(1, proposer)
    assert theatre.of(Told) == [Told(proposer, ValueChosen(Proposal(id, "x")))]


# In the middle of a command.


def test_a_crash_in_the_middle_of_a_command_cancels_its_effects() -> None:
    theatre = Theatre("cluster node A B C")
    theatre.play("amid 5 crash A kill", "propose A x")
    assert [str(left.envelope.recipient) for left in theatre.of(Left)] == ["A"]
    assert theatre.of(Crashed) == [Crashed("A", "kill")]
    theatre.play("restart A", "propose A x")
    assert len(theatre.of(Left)) == 4


def test_a_mid_command_message_is_handled_in_the_same_step() -> None:
    theatre = Theatre("cluster node A B C")
    theatre.play("propose B y", "amid 3 deliver B>A prepare 1.B", "propose A x")
    sent = [str(h.envelope.message) for h in theatre.of(Left) if h.envelope.sender.node_id == "A"]
    assert len(sent) == 4
    assert len(theatre.of(SaveEnded)) == 3


def test_a_mid_command_action_that_has_become_impossible_is_skipped() -> None:
    theatre = Theatre("cluster node A B C")
    theatre.play("amid 2 restart A", "propose A x")
    assert len(theatre.of(Left)) == 3


# Time.


def test_time_passes_only_on_command() -> None:
    theatre = Theatre("cluster heartbeat A B C")
    theatre.play("at 1.5")
    assert theatre.stage.now == 1.5
    assert theatre.seen == [Commanded(parse("at 1.5")), TimePassed(1.5)]


def test_a_tick_comes_with_the_time_on_the_nodes_own_clock() -> None:
    theatre = Theatre("cluster heartbeat A B C")
    theatre.play("clock A 2.0", "at 0.1", "tick A", "tick B", "clock A 1.0 10.0", "tick A")
    theatre.play("at 5.0", "crash C power", "clock C 1.0 -5.0", "restart C", "tick C")
    readings = [(ticked.node_id, ticked.now) for ticked in theatre.of(Ticked)]
    assert readings == [("A", 0.2), ("B", 0.1), ("A", 10.1), ("C", 0.0)]


def test_a_timeout_is_a_jump_of_the_clock_to_the_nodes_deadline() -> None:
    theatre = Theatre("cluster heartbeat A")
    theatre.play("timeout A")
    (ticked,) = theatre.of(Ticked)
    assert ticked.now > 0.3
    assert theatre.stage.now == 0.0
    assert theatre.stage.servers["A"].now() == ticked.now
    theatre.play(f"deliver A>A heartbeat none round {ticked.now!r}")
    theatre.play(f"deliver A>A answer none round {ticked.now!r}", "deliver A>A prepare 1.A")
    theatre.play("deliver A>A promise 1.A nothing")
    assert Told("A", LeadershipAcquired(A1)) in theatre.of(Told)


def test_a_timeout_that_is_overdue_leaves_the_clock_alone() -> None:
    theatre = Theatre("cluster heartbeat A")
    theatre.play("at 5.0", "timeout A")
    assert theatre.of(Ticked) == [Ticked("A", 5.0)]


def test_timers_fire_by_name_under_abstract_time() -> None:
    theatre = Theatre("cluster heartbeat A B C time=abstract")
    theatre.play("timer A challenge")
    assert theatre.of(Ticked) == [Ticked("A", 0.0)]
    assert [str(h.envelope.recipient) for h in theatre.of(Left)] == list("ABC")
    theatre.play("deliver A>B heartbeat none round 0.0")
    machine = theatre.stage.servers["A"].machine
    assert machine is not None
    assert machine.node.heartbeats.round_at == 1.0


# The disk.


def test_a_hung_disk_holds_back_messages_until_the_persist_is_done() -> None:
    theatre = Theatre("cluster node A B")
    theatre.play("hang A", "propose A x", "finish A")
    assert theatre.of(SaveBegan) != []
    assert theatre.of(Left) == []
    theatre.play("persist A")
    assert len(theatre.of(Left)) == 2
    assert not theatre.stage.servers["A"].is_saving


@pytest.mark.parametrize("end", [["persist A", "persist A"], ["free A"]])
def test_changes_during_a_hang_are_in_the_next_persist(end: list[str]) -> None:
    theatre = Theatre("cluster node A B")
    theatre.play("hang A", "propose A x", "propose B y", "deliver B>A prepare 1.B", *end)
    ended = [h.state for h in theatre.of(SaveEnded) if h.node_id == "A"]
    assert ended == [DurableState(1), DurableState(1, B1)]
    assert theatre.of(Left)[-1].envelope.message == Promise(B1, NOTHING_ACCEPTED)


@pytest.mark.parametrize(
    ("how", "error"), [("io", DiskError), ("full", FullError), ("short", DiskError)]
)
@pytest.mark.parametrize("hangs", [True, False], ids=["under-way", "the-next"])
def test_a_disk_failure_stops_its_node_only_once(
    how: str, error: type[Exception], *, hangs: bool
) -> None:
    theatre = Theatre("cluster node A B")
    lines = ["hang A", "propose A x", f"fail A {how}"]
    theatre.play(*lines if hangs else reversed(lines[1:]))
    (failed,) = theatre.of(SaveFailed)
    assert type(failed.error) is error
    assert theatre.of(Told) == [Told("A", Stopped(failed.error))]
    assert theatre.of(Ended) == [Ended("A", failed.error)]
    assert theatre.of(Left) == []
    assert "it has stopped" in theatre.stage.servers["A"].why_down
    theatre.play("free A", "restart A", "propose A x")
    assert theatre.stage.servers["A"].is_up


def test_an_accept_is_sent_before_its_sender_has_voted() -> None:
    """It needs nothing saved beyond the number of its ballot."""
    theatre = Theatre("cluster node A B C")
    theatre.play("propose A x", "deliver A>B prepare 1.A", "deliver A>C prepare 1.A", "hang A")
    theatre.play("deliver B>A promise 1.A nothing", "deliver C>A promise 1.A nothing")
    assert [type(h.envelope.message) for h in theatre.of(Left)[-3:]] == [Accept] * 3


# Wiped disks.


def test_a_wiped_node_has_a_new_incarnation_and_an_empty_disk_and_is_ignored() -> None:
    theatre = Theatre("cluster node A B C")
    theatre.play("propose A x", "deliver A>B prepare 1.A", "deliver B>A promise 1.A nothing")
    theatre.play("wipe B", "restart B", "deliver A>B prepare 1.A")
    assert theatre.of(Crashed) == [Crashed("B", "kill unwritten")]
    assert theatre.of(Damaged) == [Damaged("B", "wipe")]
    assert theatre.of(Restarted) == [Restarted("B", DurableState())]
    theatre.play("deliver B:2>A promise 1.A nothing")
    (told,) = theatre.of(Told)
    assert isinstance(told.event, EnvelopeRefused)
    theatre.play("crash B kill", "wipe B", "restart B")
    assert theatre.stage.servers["B"].identity.incarnation == "3"


def test_a_node_that_detects_corruption_stops() -> None:
    """Two wiped acceptors promise again, so a second value is chosen and reported."""
    theatre = Theatre("cluster node A B C")
    theatre.decide("A", "AB")
    theatre.play("wipe B", "restart B", "propose C z", "deliver C>C prepare 1.C")
    theatre.play("deliver C>B prepare 1.C", "deliver C>C promise 1.C nothing")
    theatre.play("deliver B:2>C promise 1.C nothing", "deliver C>B accept 1.C=z")
    theatre.play("deliver C>C accept 1.C=z", "deliver C>C accepted 1.C=z")
    theatre.play("hang A", "deliver B:2>C accepted 1.C=z", "deliver C>A chosen 1.C=z")
    stopped = [told.node_id for told in theatre.of(Told) if isinstance(told.event, Stopped)]
    assert stopped == ["A"]
    assert not theatre.stage.servers["A"].is_up


# What is impossible.


@pytest.mark.parametrize(
    ("before", "command", "complaint"),
    [
        ("", "propose D x", "there is no node D: use one of A, B, C"),
        ("crash A kill", "propose A x", r"A is down (crash A kill): restart it first"),
        ("crash A kill", "crash A kill", "A is down already"),
        ("crash A kill", "persist A", "A is down"),
        ("propose A x; crash B kill", "deliver A>B prepare 1.A", "B is down"),
        ("", "restart A", "A is up: crash it first"),
        ("", "deliver A>B prepare 1.A", "'A>B prepare 1.A' was never sent"),
        ("", "persist A", "A has no persist in flight: hang it first"),
        (
            "hang A; propose A x; finish A",
            "finish A",
            "the disk of A has already finished: use persist A",
        ),
        ("", "crash A power torn", "nothing on the disk of A is unsynced"),
        ("", "timeout A", "A has no timer set"),
        ("", "timer A round", "timer needs time=abstract: use timeout NODE"),
        ("at 2.0", "at 1.0", "the time is already 2.0"),
        ("at 2.0", "clock A 1.0 -1.0", "a monotonic clock cannot go backward"),
        ("wipe A", "rot A", "nothing was ever synced"),
    ],
)
def test_an_impossible_command_is_refused_without_effect(
    before: str, command: str, complaint: str
) -> None:
    theatre = Theatre("cluster node A B C")
    theatre.play(*filter(None, before.split("; ")))
    seen, effects = len(theatre.seen), theatre.stage.effects
    with pytest.raises(MisuseError) as refused:
        theatre.play(command)
    assert complaint in str(refused.value)
    assert (len(theatre.seen), theatre.stage.effects) == (seen, effects)


@pytest.mark.parametrize(
    ("kind", "command", "complaint"),
    [
        ("heartbeat", "at 1.0", "remove the at command"),
        ("heartbeat", "clock A 2.0", "remove the clock command"),
        ("heartbeat", "timeout A", "use timer NODE NAME"),
        ("heartbeat", "timer A tea", r"A has no timer 'tea': it has ('challenge',"),
        ("node", "timer A round", r"A has no timer 'round': it has ()"),
    ],
)
def test_abstract_time_refuses_commands_about_clocks(
    kind: str, command: str, complaint: str
) -> None:
    with pytest.raises(MisuseError) as refused:
        Theatre(f"cluster {kind} A B C time=abstract").play(command)
    assert complaint in str(refused.value)


def test_a_decided_node_has_no_timer() -> None:
    theatre = Theatre("cluster heartbeat A")
    theatre.play("propose A x", "deliver A>A heartbeat none round 0.0")
    theatre.play("deliver A>A answer none round 0.0", "deliver A>A prepare 1.A")
    theatre.play("deliver A>A promise 1.A nothing", "deliver A>A accept 1.A=x")
    theatre.play("deliver A>A accepted 1.A=x")
    with pytest.raises(MisuseError, match="A has no timer set"):
        theatre.play("timeout A")
