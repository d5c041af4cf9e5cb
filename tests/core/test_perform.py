"""The order of effects: what leaves when, and what happens when the disk fails."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from paxos import (
    NOTHING_ACCEPTED,
    NOTHING_CHOSEN,
    DurableState,
    Envelope,
    FaultError,
    Identity,
    Machine,
    Message,
    MisuseError,
    Nack,
    Node,
    Prepare,
    Promise,
    ProposalID,
    Propose,
    Quorums,
    Stopped,
    Tick,
)
from paxos.machine import Ready, Step
from paxos.service import ENOUGH_OUTPUTS, Save, World, perform

A, B1, C2 = Identity("shop", "A", "first"), ProposalID(1, "B"), ProposalID(2, "C")
BROKEN = FaultError("the disk is broken")


class Alone(World[Any]):
    """Node A, and a record of what it does. Its disk is done when the test says so, or at once."""

    def __init__(self, node: Any = None, *, is_quick: bool = False) -> None:
        self.machine: Machine[Any, Any, Any] = Machine(
            node or Node[str].recover(A, Quorums.majority("ABC")), 0.0
        )
        self.is_quick = is_quick
        self.done: list[object] = []
        self.saves: list[Save[DurableState[str]]] = []

    def now(self) -> float:
        return 0.0

    def send(self, envelopes: Sequence[Envelope[Any]]) -> None:
        self.done += [(each.recipient, each.message) for each in envelopes]

    def save(self, save: Save[DurableState[str]]) -> bool:
        self.saves.append(save)
        return self.is_quick

    def tell(self, event: object) -> None:
        self.done.append(event)

    def give(self, *inputs: Any) -> None:
        for each in inputs:
            self.machine.receive(each, 0.0)
        perform(self.machine, self)

    def hear(self, sender: str, message: Message[str]) -> None:
        self.give(Envelope(Identity("shop", sender, "first"), "A", message))

    def end_save(self) -> None:
        perform(self.machine, self, self.saves[-1])

    def take(self) -> list[object]:
        """What it did since this was last asked."""
        done, self.done = self.done, []
        return done


def test_a_promise_is_sent_only_after_it_is_saved() -> None:
    node = Alone()
    node.hear("B", Prepare(B1))
    assert node.saves[-1].state == DurableState(0, B1)
    assert node.take() == []
    node.end_save()
    assert node.take() == [("B", Promise(B1, NOTHING_ACCEPTED))]


def test_changes_during_a_save_wait_for_the_next_save() -> None:
    node = Alone()
    node.hear("B", Prepare(B1))
    node.hear("C", Prepare(C2))
    node.hear("B", Prepare(B1))  # a duplicate, which must not be answered before its original
    assert node.take() == [("B", Nack(B1, C2))]
    node.end_save()
    assert node.take() == [("B", Promise(B1, NOTHING_ACCEPTED))]
    node.end_save()
    assert node.take() == [("C", Promise(C2, NOTHING_ACCEPTED))]
    assert len(node.saves) == 2


def test_waiting_messages_are_sent_before_the_node_is_notified_of_the_save(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node = Alone()
    node.hear("B", Prepare(B1))
    monkeypatch.setattr(Machine, "persisted", lambda machine, now: node.done.append("persisted"))
    node.end_save()
    assert node.take() == [("B", Promise(B1, NOTHING_ACCEPTED)), "persisted"]


@pytest.mark.parametrize("is_quick", [False, True])
def test_a_single_node_counts_its_own_messages_only_once_saved(is_quick: bool) -> None:
    node = Alone(Node[str].recover(A, Quorums.majority("A")), is_quick=is_quick)
    node.give(Propose("tea"))
    ended = 0
    while node.machine.node.chosen is NOTHING_CHOSEN:
        assert node.take() == []
        node.end_save()
        ended += 1
    assert node.saves[-1].state.accepted == node.machine.node.chosen
    assert len(node.saves) == 3  # its ballot, its promise and its vote
    assert ended == (0 if is_quick else 3)


@pytest.mark.parametrize("is_late", [False, True])
def test_nothing_is_sent_after_a_failed_save(is_late: bool) -> None:
    node = Alone()

    def fail(_: object) -> bool:
        raise BROKEN

    if is_late:
        node.hear("B", Prepare(B1))
        node.machine.failed(BROKEN)
        perform(node.machine, node)
    else:
        node.save = fail  # type: ignore[method-assign] # the disk fails
        node.hear("B", Prepare(B1))
    assert node.take() == [Stopped(BROKEN)]


class Chatty:
    """A node that answers each input with as many messages, to itself and to B."""

    durable, deadline, count = 0, None, ENOUGH_OUTPUTS + 1

    def is_saved_by(self, saved: int) -> bool:
        return True

    def step(self, input: object, now: float) -> Step[Any, Any]:
        is_first = isinstance(input, Tick)
        to_itself = Envelope(A, "A", Nack(B1, C2))
        to_b = Envelope(A, "B", Nack(B1, C2))
        return Step(self, (to_itself,) * 100 * is_first + (to_b,) * self.count)


def test_messages_to_self_do_not_overflow_the_outputs() -> None:
    node = Alone(Chatty())
    node.give(Tick())
    assert len(node.take()) == 101 * Chatty.count


def test_a_bare_machine_needs_no_clients_and_no_jobs() -> None:
    for call in (lambda: Alone().answer("a client", "yes"), lambda: Alone().work("a job")):
        with pytest.raises(MisuseError, match=r"implement (answer|work)\(\)"):
            call()
    Alone().catch_up("B", "a part")
    Alone().note("a line")


class Busy:
    """A service that wants one thing of each kind, once."""

    stopped, outputs = None, 0

    def __init__(self) -> None:
        nothing: Any = Ready(None, (), (), ())
        wanted = Ready(
            None,
            (Envelope(A, "B", Nack(B1, C2)),),
            (Envelope(A, "C", Promise(C2, NOTHING_ACCEPTED)),),
            (Stopped(BROKEN),),
            replies=[("a client", "yes")],
            parts=[("B", "a part")],
            jobs=["a job"],
            notes=["a line"],
        )
        self.effects = [wanted, nothing]

    def ready(self) -> Ready[Any, Any]:
        return self.effects.pop(0)


class Willing(Alone):
    """It does whatever a service wants."""

    def work(self, job: object) -> None:
        self.done.append(job)

    def answer(self, client: object, reply: object) -> None:
        self.done.append((client, reply))

    def catch_up(self, recipient: str, part: object) -> None:
        self.done.append((recipient, part))

    def note(self, note: object) -> None:
        self.done.append(note)


def test_peer_messages_are_sent_first_and_log_lines_last() -> None:
    node, service = Willing(), Busy()
    perform(service, node)  # type: ignore[arg-type] # it has no inputs
    sent = [("B", Nack(B1, C2)), ("C", Promise(C2, NOTHING_ACCEPTED))]
    others = ["a job", ("B", "a part"), ("a client", "yes"), Stopped(BROKEN), "a line"]
    assert node.take() == [*sent, *others]
