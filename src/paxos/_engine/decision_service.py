"""The sans-I/O service of a single-decision node and its waiting clients.

It is driven like `LogService`: see ARCHITECTURE.md, "The contract".
"""

from typing import TypeAlias

from paxos._engine.events import Called, Client, Stop
from paxos._engine.pacing.round_trips import RoundTrips
from paxos._wire.rpc import Reason
from paxos.codec._decision import Value, Wire
from paxos.errors import FaultError
from paxos.heartbeat import HeartbeatNode
from paxos.immutable import Immutable
from paxos.machine import Machine, Propose, Ready, Tick
from paxos.messages import (
    NOTHING_ACCEPTED,
    NOTHING_CHOSEN,
    Envelope,
    HeartbeatAnswer,
    Message,
    Name,
    Proposal,
    ValueChosen,
)
from paxos.node import DurableState

# Requests and replies, in format version 1. Their tags distinguish them.


class Decide(Wire, tag="decide", frozen=True):
    """Propose this value, and report the chosen one."""

    value: Value


class AskStatus(Wire, tag="status", frozen=True):
    """Report this node's status."""


class AskIfKnown(Wire, tag="if known", frozen=True):
    """Report whether this node has met a data directory of that one since it started."""

    node_id: Name


class Known(Wire, tag="known", frozen=True):
    """The reply to `AskIfKnown`."""

    is_known: bool


class Watch(Wire, tag="watch", frozen=True):
    """Send a `Status`, then stream all future events."""


class ChosenOutcome(Wire, tag="chosen", frozen=True):
    """The chosen value and its proposal ID."""

    number: int
    node_id: str
    value: Value


class Status(Wire, tag="state", frozen=True):
    """The status of a single-decision node."""

    node_id: str
    incarnation: str
    leader: str
    """The ballot of the leader that the node currently follows."""

    leads: bool
    """Whether the node is the leader. After the decision, there is no leader."""

    promised: str
    accepted: str
    chosen: ChosenOutcome | None


class Happened(Wire, tag="event", frozen=True):
    """An event on a node: its class name and a description."""

    event: str
    text: Reason


Call: TypeAlias = Decide | AskStatus | AskIfKnown | Watch
Reply: TypeAlias = ChosenOutcome | Status | Known | Happened


class ClientLost(Immutable, gc=True):
    """Input: a client has disconnected."""

    client: Client


DecisionInput: TypeAlias = (
    Envelope[Message[bytes]] | Propose[bytes] | Tick | Called[Call] | ClientLost | Stop
)


class DecisionService:
    """A single-decision node and its clients. Not thread-safe."""

    may_stop = True
    """No leadership transfer is needed, because the remaining nodes elect a new leader."""

    def __init__(self, machine: Machine[HeartbeatNode[bytes], DurableState[bytes], bytes]) -> None:
        """Wrap a machine whose durable state matches the store."""
        self._machine = machine
        self.round_trips = RoundTrips()
        self._now = float("-inf")
        self._waiting: list[Client] = []
        """The clients that wait for the decision."""

        self._watching: list[Client] = []
        """The clients that have subscribed to events."""

        self._replies: list[tuple[Client, Reply]] = []

    @property
    def node(self) -> HeartbeatNode[bytes]:
        """The node's current state, which is immutable."""
        return self._machine.node

    @property
    def deadline(self) -> float | None:
        """When the service needs its next tick, in seconds, or None."""
        return self._machine.deadline

    @property
    def stopped(self) -> FaultError | None:
        """Why the service stopped, or None while it runs."""
        return self._machine.stopped

    @property
    def outputs(self) -> int:
        """The number of effects that `ready` has not returned yet."""
        return self._machine.outputs + len(self._replies)

    def receive(self, input: DecisionInput, now: float) -> None:
        """Handle one input at time `now` (monotonic seconds). Does nothing once stopped."""
        if self._machine.stopped is not None:
            return
        self._now = now
        match input:
            case Called(client, call):
                self._called(client, call)
            case ClientLost(client):
                self._waiting = [other for other in self._waiting if other is not client]
                self._watching = [other for other in self._watching if other is not client]
            case Stop():
                pass  # there is nothing to hand over: see `may_stop`
            case Envelope(sender=sender, message=HeartbeatAnswer(round=sent_at)):
                # Adapt the election timeout to this round trip before the reply is counted.
                lag_change = self.round_trips.observe(
                    self.node.heartbeats, sender.node_id, sent_at, now
                )
                if lag_change is not None:
                    self._machine.receive(lag_change, now)
                self._machine.receive(input, now)
            case _:
                self._machine.receive(input, now)

    def ready(self) -> Ready[DurableState[bytes], bytes]:
        """Return the pending effects. Perform them, and call again until none are left."""
        ready = self._machine.ready()
        for event in ready.events:
            happened = Happened(type(event).__name__, str(event)[:1000])
            self._replies += [(client, happened) for client in self._watching]
            if isinstance(event, ValueChosen):
                waiting, self._waiting = self._waiting, []
                self._replies += [(client, outcome_of(event.proposal)) for client in waiting]
        replies, self._replies = self._replies, []
        return Ready(ready.persist, ready.send, ready.send_after_persist, ready.events, replies)

    def persisted(self, now: float) -> None:
        """Report that the pending save is on stable storage."""
        self._machine.persisted(now)

    def failed(self, error: FaultError) -> None:
        """Report that the pending save has failed, which stops the node."""
        self._machine.failed(error)

    def give_up(self) -> None:
        """Do nothing. When their connection closes, clients can ask any node for the decision."""

    def status(self, now: float) -> Status:
        """Return the status at `now`. The time is a parameter because ticks may have stopped."""
        node = self.node
        identity = node.node.identity
        state = node.durable
        chosen = node.chosen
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
            case AskIfKnown(node_id):
                is_known = node_id in dict(self._machine.node.node.incarnations)
                self._replies.append((client, Known(is_known)))
            case Watch():
                self._replies.append((client, self.status(self._now)))
                self._watching.append(client)


def outcome_of(proposal: Proposal[bytes]) -> ChosenOutcome:
    """Describe the chosen proposal to clients."""
    return ChosenOutcome(proposal.id.number, proposal.id.node_id, proposal.value)
