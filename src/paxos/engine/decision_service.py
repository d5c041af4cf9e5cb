"""A node of a cluster that decides once, and the clients that wait for the decision.

It is driven like the service of a log: see ARCHITECTURE.md, "The contract".
"""

from __future__ import annotations

from typing import TypeAlias

from paxos.codec.decision import Value, Wire
from paxos.engine.events import Called, Client, Stop
from paxos.engine.rpc import Reason
from paxos.errors import FaultError
from paxos.heartbeat import HeartbeatNode
from paxos.immutable import Immutable
from paxos.machine import Machine, Propose, Ready, Tick
from paxos.messages import (
    NOTHING_ACCEPTED,
    NOTHING_CHOSEN,
    Envelope,
    Message,
    Proposal,
    ValueChosen,
)
from paxos.node import DurableState

# Calls and replies. They are version 1 of the format, told apart by their tags.


class Decide(Wire, tag="decide", frozen=True):
    """Propose this value, and report the chosen one."""

    value: Value


class AskStatus(Wire, tag="status", frozen=True):
    """Report this node's status."""


class Watch(Wire, tag="watch", frozen=True):
    """Report all events from now on, beginning with a `Status`."""


class ChosenOutcome(Wire, tag="chosen", frozen=True):
    """This value is chosen, under this ID."""

    number: int
    node_id: str
    value: Value


class Status(Wire, tag="state", frozen=True):
    """A node's report on itself."""

    node_id: str
    incarnation: str
    leader: str
    """The ballot of the leader that the node currently hears."""

    leads: bool
    """Whether the node leads. After the decision, none does."""

    promised: str
    accepted: str
    chosen: ChosenOutcome | None


class Happened(Wire, tag="event", frozen=True):
    """One event of a node, by name and in words."""

    event: str
    text: Reason


Call: TypeAlias = Decide | AskStatus | Watch
Reply: TypeAlias = ChosenOutcome | Status | Happened


class ClientLost(Immutable, gc=True):
    """Input: that client is no longer connected."""

    client: Client


DecisionInput: TypeAlias = (
    Envelope[Message[bytes]] | Propose[bytes] | Tick | Called[Call] | ClientLost | Stop
)


class DecisionService:
    """One node, and its clients. Belongs to one thread."""

    may_stop = True
    """The others choose a new leader by themselves, so it need not hand over."""

    def __init__(self, machine: Machine[HeartbeatNode[bytes], DurableState[bytes], bytes]) -> None:
        """Take a machine that agrees with the store."""
        self._machine = machine
        self._now = float("-inf")
        self._waiting: list[Client] = []
        """The clients that wait for the decision."""

        self._watching: list[Client] = []
        """The clients that want to hear of all events."""

        self._replies: list[tuple[Client, Reply]] = []

    @property
    def node(self) -> HeartbeatNode[bytes]:
        """The node's current state, which is immutable."""
        return self._machine.node

    @property
    def deadline(self) -> float | None:
        """When it needs the next tick (seconds), or None."""
        return self._machine.deadline

    @property
    def stopped(self) -> FaultError | None:
        """Why it stopped, or None while it runs."""
        return self._machine.stopped

    @property
    def outputs(self) -> int:
        """How many effects wait to be taken."""
        return self._machine.outputs + len(self._replies)

    def receive(self, input: DecisionInput, now: float) -> None:
        """Handle one input at this instant (seconds, monotonic). Ignored once it has stopped."""
        if self._machine.stopped is not None:
            return
        self._now = now
        match input:
            case Called(client, call):
                self._called(client, call)
            case ClientLost(client):
                self._waiting = [each for each in self._waiting if each is not client]
                self._watching = [each for each in self._watching if each is not client]
            case Stop():
                pass
            case _:
                self._machine.receive(input, now)

    def ready(self) -> Ready[DurableState[bytes], bytes]:
        """Return what to do now. Perform it, and call again until nothing is left."""
        ready = self._machine.ready()
        for event in ready.events:
            news = Happened(type(event).__name__, str(event)[:1000])
            self._replies += [(client, news) for client in self._watching]
            if isinstance(event, ValueChosen):
                waiting, self._waiting = self._waiting, []
                self._replies += [(client, outcome_of(event.proposal)) for client in waiting]
        replies, self._replies = self._replies, []
        return Ready(ready.persist, ready.send, ready.send_after_persist, ready.events, replies)

    def persisted(self, now: float) -> None:
        """See `Machine.persisted`."""
        self._machine.persisted(now)

    def failed(self, error: FaultError) -> None:
        """See `Machine.failed`."""
        self._machine.failed(error)

    def give_up(self) -> None:
        """Leave it to the closed connections: clients may ask any node for the decision."""

    def status(self, now: float) -> Status:
        """Report this node's status at this instant. After the decision, no input brings one."""
        node = self.node
        identity, state, chosen = node.node.identity, node.durable, node.chosen
        return Status(
            identity.node_id,
            identity.incarnation,
            str(node.heartbeats.follows(now)),
            node.heartbeats.leads and chosen is NOTHING_CHOSEN,
            str(state.promised),
            "none" if state.accepted is NOTHING_ACCEPTED else str(state.accepted.id),
            None if chosen is NOTHING_CHOSEN else outcome_of(chosen),
        )

    def _called(self, client: Client, call: Call) -> None:
        match call:
            case Decide(value):
                chosen = self.node.chosen
                if chosen is NOTHING_CHOSEN:
                    self._waiting.append(client)
                    self._machine.receive(Propose(value), self._now)
                else:
                    self._replies.append((client, outcome_of(chosen)))
            case AskStatus():
                self._replies.append((client, self.status(self._now)))
            case Watch():
                self._replies.append((client, self.status(self._now)))
                self._watching.append(client)


def outcome_of(proposal: Proposal[bytes]) -> ChosenOutcome:
    """Describe the chosen proposal to clients."""
    return ChosenOutcome(proposal.id.number, proposal.id.node_id, proposal.value)
