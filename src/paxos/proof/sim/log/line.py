"""The transport of a simulated client: a real `Caller` on top of unreliable connections.

Connections break at random, losing all messages in flight. Some replies are also lost.
"""

from __future__ import annotations

import math
import random
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, Literal

from paxos.engine import rpc as calls
from paxos.engine.client import Caller, PendingOperation
from paxos.engine.rpc import Answered, LogCall, LogReply, LogStatus
from paxos.proof.sim.log.calls import Calls
from paxos.proof.sim.log.plan import LogPlan
from paxos.proof.sim.timeline import Action

LATENCY = 0.002
"""The maximum one-way latency between a client and a node, in seconds."""


@dataclass(slots=True, eq=False)
class ClientConnection:
    """An ordered connection to one process of a node."""

    node_id: str
    process: int | None
    latest: list[float] = field(default_factory=lambda: [0.0, 0.0])
    """The arrival times of the latest call and of the latest reply."""


class ClientTransport:
    """Sends the operations of one client, and reports their completion."""

    def __init__(
        self,
        plan: LogPlan,
        rng: random.Random,
        calls: Calls,
        ended: Callable[[PendingOperation], None],
    ) -> None:
        """Start with the initial members. `ended` receives each operation that completes."""
        self.known = {*plan.cluster.members}
        """The members that this client has learned about."""

        self._profile = plan.profile
        self._rng = rng
        self._calls = calls
        self._ended = ended
        self._caller = plan.cluster.breakage.part(Caller)(
            {node_id: node_id for node_id in plan.cluster.members},
            rng.choice(plan.cluster.members),
            pinned=False,
            silence=plan.profile.silence,
            rng=rng,
        )
        self._connection: ClientConnection | None = None
        self._wakes_at = math.inf
        self._is_closed = False

    def begin(self, operation: PendingOperation) -> None:
        """Start an operation."""
        self._caller.begin(operation)
        self._perform()

    def give_up(self, operation: PendingOperation) -> None:
        """Abandon an operation. Its `problem` then says whether it may have taken effect."""
        self._caller.give_up(operation)
        self._perform()

    def close(self) -> None:
        """Close the connection without notice, as when the client process dies."""
        self._is_closed, self._connection = True, None

    def node_ended(self, node_id: str) -> None:
        """Handle a node's exit. Sometimes the client does not notice, as after a power cut."""
        connection = self._connection
        if connection is not None and connection.node_id == node_id and self._rng.random() < 0.8:
            self._put_soon(self._lost, connection)

    # Effects that the `Caller` requests.

    def _perform(self) -> None:
        if self._is_closed:
            return
        now, caller = self._calls.time.now, self._caller
        ready = caller.ready(now)
        if ready.hang_up:
            self._connection = None
        if ready.connect is not None:
            self._put_soon(self._connect, ready.connect)
        for call in ready.send:
            self._send(call)
        for operation in ready.ended:
            self._ended(operation)
        if now < caller.deadline < self._wakes_at:
            self._wakes_at = caller.deadline
            at = math.floor(caller.deadline * 1e6 + 1) / 1e6  # never before the deadline
            self._calls.time.put(at, self._wake)

    def _wake(self) -> None:
        self._wakes_at = math.inf
        self._perform()

    def _connect(self, node_id: str) -> None:
        process = self._calls.run_of(node_id)
        if process is None:
            self._caller.lost(self._calls.time.now)
        else:
            self._connection = ClientConnection(node_id, process)
            self._caller.connected()
        self._perform()

    def _send(self, call: LogCall) -> None:
        connection = self._connection
        if connection is None:
            return
        if self._rng.random() < self._profile.loss:
            self._put_soon(self._lost, connection)
            return

        def reply(reply: LogReply) -> None:
            if isinstance(reply, Answered) and self._rng.random() < self._profile.unread:
                reply = calls.Unclear(reply.number)
            self._travel(connection, 1, self._on_reply, connection, reply)

        def arrive() -> None:
            if self._calls.run_of(connection.node_id) == connection.process:
                self._calls.ask(connection.node_id, call, reply)

        self._travel(connection, 0, arrive)

    def _on_reply(self, connection: ClientConnection, reply: LogReply) -> None:
        if connection is self._connection:
            if isinstance(reply, LogStatus):
                self.known.update(node_id for node_id, _, _ in reply.members)
            self._caller.heard(reply, self._calls.time.now)
            self._perform()

    def _lost(self, connection: ClientConnection) -> None:
        if connection is self._connection:
            self._connection = None
            self._caller.lost(self._calls.time.now)
            self._perform()

    # Time.

    def _latency(self) -> float:
        return self._rng.uniform(0.0, LATENCY)

    def _travel(
        self, connection: ClientConnection, way: Literal[0, 1], action: Action, *args: Any
    ) -> None:
        """Schedule an arrival on a connection, preserving the order of its messages."""
        at = max(connection.latest[way], round(self._calls.time.now + self._latency(), 6))
        connection.latest[way] = at
        self._calls.time.put(at, action, *args)

    def _put_soon(self, action: Action, *args: Any) -> None:
        self._calls.time.put_in(self._latency(), action, *args)
