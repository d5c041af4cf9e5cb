"""The clients of a single-decision node."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from paxos import (
    Envelope,
    FaultError,
    HeartbeatNode,
    Identity,
    Machine,
    ProposalID,
    Quorums,
    Tick,
    Timing,
)
from paxos._engine.decision_service import (
    AskStatus,
    Call,
    ChosenOutcome,
    ClientLost,
    Decide,
    DecisionService,
    Happened,
    Status,
    Watch,
)
from paxos._engine.events import Called, Stop
from paxos.messages import NO_PROPOSAL, Heartbeat, HeartbeatAnswer, Stopped
from paxos.service import Save, World, perform


class Alone(World[Any]):
    """Node A of a cluster of one, and its clients. Its disk is as quick as the test wants."""

    def __init__(self, is_quick: bool = True, members: str = "A") -> None:
        node = HeartbeatNode[bytes].recover(
            Identity("shop", "A", "first"), Quorums.majority(members), timing=Timing(), now=0.0
        )
        self.service = DecisionService(Machine(node, 0.0))
        self.is_quick = is_quick
        self.saves: list[Save[Any]] = []
        self.heard: list[tuple[str, Any]] = []
        self.tell: Callable[[Any], object] = [].append

    def now(self) -> float:
        return 0.0

    def send(self, envelopes: Any) -> None:
        raise AssertionError("there is nobody to send to")

    def save(self, save: Save[Any]) -> bool:
        self.saves.append(save)
        return self.is_quick

    def answer(self, client: str, reply: Any) -> None:
        self.heard.append((client, reply))

    def call(self, client: str, call: Call) -> None:
        self.give(Called(client, call))

    def give(self, *inputs: Any) -> None:
        for each in inputs:
            self.service.receive(each, 0.0)
        perform(self.service, self)


TEA = ChosenOutcome(1, "A", b"tea")


def test_all_waiting_clients_receive_the_decision() -> None:
    node = Alone(is_quick=False)
    node.call("one", Decide(b"tea"))
    node.call("other", Decide(b"milk"))
    assert node.heard == []
    while not node.heard:
        perform(node.service, node, node.saves[-1])
    assert node.heard == [("one", TEA), ("other", TEA)]


def test_a_late_client_receives_the_decision_immediately() -> None:
    node = Alone()
    node.call("one", Decide(b"tea"))
    node.call("late", Decide(b"milk"))
    assert node.heard == [("one", TEA), ("late", TEA)]


def test_a_disconnected_client_receives_nothing() -> None:
    node = Alone()
    node.call("watcher", Watch())
    node.give(ClientLost("watcher"))
    node.heard.clear()
    node.give(Called("one", Decide(b"tea")), ClientLost("one"))
    assert node.heard == []


def test_a_watcher_receives_the_status_and_then_all_events() -> None:
    node = Alone()
    node.call("watcher", Watch())
    fresh = node.service.status(0.0)
    node.call("one", Decide(b"tea"))
    node.call("one", AskStatus())
    heard = [reply for client, reply in node.heard if client == "watcher"]
    assert heard[0] == fresh
    assert heard[-1] == Happened("ValueChosen", "knows that b'tea' is chosen, under 1.A")
    assert node.heard[-1][1].chosen == TEA


def test_the_status_omits_a_leader_that_has_timed_out() -> None:
    service = Alone(members="AB").service
    leading = Heartbeat(ProposalID(1, "B"), 0.0)
    service.receive(Envelope(Identity("shop", "B", "first"), "A", leading), 0.0)
    assert (service.status(0.0).leader, service.status(2.0).leader) == ("1.B", "none")


def test_a_disk_failure_stops_the_service_and_later_inputs_are_ignored() -> None:
    node, events = Alone(is_quick=False), list[Any]()
    node.tell = events.append
    node.call("one", Decide(b"tea"))
    node.service.failed(error := FaultError("the disk is broken"))
    node.give(Tick(), Called("one", AskStatus()))
    assert events[-1] == Stopped(error)
    assert node.service.stopped is error
    assert node.heard == []


@pytest.mark.parametrize("call", [Decide(b"tea"), AskStatus()], ids=repr)
def test_answers_count_as_outputs(call: Call) -> None:
    node = Alone()
    node.call("one", Decide(b"tea"))
    node.service.receive(Called("one", call), 0.0)
    assert node.service.outputs == 1


def test_a_disconnecting_client_does_not_affect_the_others() -> None:
    node = Alone()
    node.give(
        Called("watcher", Watch()),
        Called("one", Decide(b"tea")),
        Called("other", Watch()),
        ClientLost("other"),
        Stop(),
    )
    assert ("one", TEA) in node.heard
    heard = [reply for client, reply in node.heard if client == "watcher"]
    assert isinstance(heard[0], Status)
    assert "ValueChosen" in [reply.event for reply in heard[1:]]


def test_the_status_follows_the_decision() -> None:
    node = Alone()
    assert node.service.status(0.0) == Status("A", "first", "none", False, "none", "none", None)
    node.call("one", Decide(b"tea"))
    assert node.service.status(0.0) == Status("A", "first", "1.A", False, "1.A", "1.A", TEA)
    assert node.service.deadline is None


def test_the_election_timeout_follows_the_round_trip() -> None:
    service = Alone(members="AB").service
    answer = HeartbeatAnswer(NO_PROPOSAL, 0.0)
    service.receive(Envelope(Identity("shop", "B", "first"), "A", answer), 0.5)
    assert service.node.heartbeats.timeout == pytest.approx(1.5)


def test_an_event_does_not_displace_a_pending_reply() -> None:
    service = Alone(members="AB").service
    service.receive(Called("watcher", Watch()), 0.0)
    leading = Heartbeat(ProposalID(1, "B"), 0.0)
    service.receive(Envelope(Identity("shop", "B", "first"), "A", leading), 0.0)
    assert [type(reply) for _, reply in service.ready().replies] == [Status, Happened]
