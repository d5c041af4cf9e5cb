"""The connections between simulated clients and nodes.

`Calls` delivers client calls to the nodes, and routes each reply back to its caller.
`ClientTransport` runs a real `Caller` on top of it. Its connections break at random, losing all
messages in flight. Some replies are also lost.
"""

import dataclasses
import math
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any

from msgspec.structs import replace

from paxos.engine.client import Caller, PendingOperation
from paxos.engine.identity import cluster_id_of
from paxos.engine.rpc import Answered, LogCall, LogReply, LogStatus, NotLeader, Unclear
from paxos.proof.scenario.trace import Crashed, Ended, Heard, Question, Replied
from paxos.proof.sim.log.cluster import CLUSTER_NAME
from paxos.proof.sim.log.commands import CallNode
from paxos.proof.sim.log.nodes import service_of
from paxos.proof.sim.log.plan import ClientProfile, LogPlan
from paxos.proof.sim.run import Run
from paxos.proof.sim.timeline import Action

LATENCY = 0.002
"""The maximum one-way latency between a client and a node, in seconds."""

_TO_NODE = 0
_TO_CLIENT = 1
"""The directions of a connection, as indexes into `ClientConnection.latest`."""


def ignore(_: LogReply) -> None:
    """Discard a reply that only the checker needs."""


class Calls:
    """The client calls of one run."""

    def __init__(self, run: Run, plan: LogPlan) -> None:
        self._run = run
        self.plan = plan
        self.time = run.time
        self._callbacks: dict[Question[LogCall], Callable[[LogReply], None]] = {}
        """The reply callback of each pending call."""

        self._next_callback: Callable[[LogReply], None] = ignore
        self._batching: set[str] = set()
        """The nodes that are currently batching calls."""

        self._connections = 0

    def generation_of(self, node_id: str) -> int | None:
        """Return the generation number of the node's process, or None if it is down."""
        is_up = self._run.stage.servers[node_id].process is not None
        return self.time.schedules[node_id].starts if is_up else None

    def cluster_id_at(self, node_id: str) -> str:
        """Return the cluster ID that a node reports, or "" if it is down or does not know it."""
        service = service_of(self._run.stage.servers[node_id])
        return "" if service is None else cluster_id_of(service.replica, CLUSTER_NAME)

    def new_connection(self) -> int:
        """Return a number for a client's connection, by which a node tells clients apart."""
        self._connections += 1
        return self._connections

    def ask(
        self,
        node_id: str,
        call: LogCall,
        callback: Callable[[LogReply], None] = ignore,
        connection: int = 0,
    ) -> None:
        """Send a call to a node. `callback` receives the reply, if there is one.

        `connection` is the number of the client connection that carries the call.
        """
        if self._run.process(node_id) is None:
            return
        if self.time.waits(node_id, self.ask, node_id, call, callback, connection):
            return  # the node is paused, and the call is repeated when it resumes
        number = call.number
        # `CallNode` is a scenario command, which carries no call number. So the call is sent with
        # the number 0, and its reply gets the original number back here.
        self._next_callback = lambda reply: callback(replace(reply, number=number))
        # The node collects calls for `plan.turn` seconds. The first call starts that turn.
        if node_id not in self._batching:
            self._batching.add(node_id)
            self._run.put_for(node_id, self.plan.turn, self._end_turn, node_id)
        self._run.do(node_id, CallNode(node_id, replace(call, number=0), connection))

    def on_exit(self, exited: Crashed | Ended) -> None:
        self._batching.discard(exited.node_id)

    def _end_turn(self, node_id: str) -> None:
        self._batching.discard(node_id)
        self._run.tick(node_id)

    def on_heard(self, heard: Heard[LogCall]) -> None:
        self._callbacks[heard.question], self._next_callback = self._next_callback, ignore

    def on_replied(self, replied: Replied[LogCall, LogReply]) -> None:
        reply = replied.reply
        if isinstance(reply, NotLeader):  # in the simulator, a node's ID is its address
            reply = replace(reply, address=reply.node_id)
        elif isinstance(reply, LogStatus):
            members = tuple((node_id, disk, node_id) for node_id, disk, _ in reply.members)
            reply = replace(reply, members=members)
        self._callbacks.pop(replied.question, ignore)(reply)


@dataclass(slots=True, eq=False)
class ClientConnection:
    """An ordered connection to one process of a node."""

    node_id: str
    process: int | None
    number: int
    latest: list[float] = field(default_factory=lambda: [0.0, 0.0])
    """The arrival times of the latest call and of the latest reply."""

    is_rejected: bool = False


class ClientTransport:
    """Sends the operations of one client, and reports their completion."""

    def __init__(
        self,
        calls: Calls,
        rng: random.Random,
        profile: ClientProfile | None = None,
        members: Sequence[str] = (),
    ) -> None:
        """By default, the client has the plan's profile, and knows the initial members."""
        members = members or calls.plan.cluster.members
        self.known = {*members}
        """The nodes that this client must try: its initial ones, and the newest reported members.

        This is tracked apart from the `Caller`, which may be a mutant.
        """

        self._initial_members = members
        self._known_below = 0

        self._calls = calls
        self._time = calls.time
        self._rng = rng
        self._profile = profile or calls.plan.profile
        addresses = {node_id: node_id for node_id in members}  # a node's ID is also its address
        caller_class = calls.plan.cluster.breakage.part(Caller)  # `Caller`, or a mutant of it
        first_node = rng.choice(members)
        self._caller = caller_class(
            addresses, first_node, pinned=False, silence=self._profile.silence, rng=rng
        )
        self._callbacks: dict[PendingOperation, Action | None] = {}
        self._connection: ClientConnection | None = None
        self._wakes_at = math.inf  # when the earliest timer fires
        self._is_closed = False
        self._cluster_id = ""
        """The cluster ID that this client has pinned. Only nodes that know it serve the client."""

    def begin(self, operation: PendingOperation, ended: Action | None = None) -> None:
        """Start an operation. `ended` is called when the operation completes or times out.

        Without `ended`, the operation has no timeout, and may take effect long after it starts.
        """
        self._callbacks[operation] = ended
        if ended is not None:
            operation.timeout = self._profile.timeout
            operation.deadline = self._time.now + operation.timeout
            self._time.put_in(operation.timeout, self._give_up, operation)
        self._caller.begin(operation)
        self._perform()

    def _give_up(self, operation: PendingOperation) -> None:
        """Abandon an operation. Its `problem` then says whether it may have taken effect."""
        if operation in self._callbacks and not self._is_closed:
            self._caller.give_up(operation)
            self._perform()
            self._end(operation)

    def _end(self, operation: PendingOperation) -> None:
        if ended := self._callbacks.pop(operation, None):
            ended()

    def end_faults(self) -> None:
        """Stop breaking this client's connections, and losing its replies."""
        self._profile = dataclasses.replace(self._profile, loss=0.0, unread=0.0)

    def close(self) -> None:
        """Close the connection without notice, as when the client process dies."""
        self._is_closed = True
        self._connection = None

    def node_ended(self, node_id: str) -> None:
        """Handle a node's exit. Sometimes the client does not notice, as after a power cut."""
        connection = self._connection
        if connection is not None and connection.node_id == node_id and self._rng.random() < 0.8:
            self._put_soon(self._lost, connection)

    # Effects that the `Caller` requests.

    def _perform(self) -> None:
        """Perform the I/O that the caller asks for, and set a timer for its next deadline."""
        if self._is_closed:
            return
        now = self._time.now
        caller = self._caller
        actions = caller.ready(now)
        if actions.hang_up:
            self._connection = None
        if actions.connect is not None:
            self._put_soon(self._connect, actions.connect)
        if actions.send and not self._cluster_id:
            self._identify()  # ask the node for its cluster ID
        for call in actions.send:
            self._send(call)
        for operation in actions.ended:
            self._end(operation)
        # Set a timer, unless one will already fire by the deadline.
        if now < caller.deadline < self._wakes_at:
            self._wakes_at = caller.deadline
            # Use the next whole microsecond, so that the timer never fires early.
            wake_time = math.floor(caller.deadline * 1e6 + 1) / 1e6
            self._time.put(wake_time, self._wake)

    def _wake(self) -> None:
        self._wakes_at = math.inf
        self._perform()

    def _connect(self, node_id: str) -> None:
        process = self._calls.generation_of(node_id)
        if process is None:
            self._caller.lost(self._time.now)
        else:
            self._connection = ClientConnection(node_id, process, self._calls.new_connection())
            if self._cluster_id:
                self._identify()
            self._caller.connected()
        self._perform()

    def _identify(self) -> None:
        """Ask the node to describe itself. If it lacks the pinned ID, it ignores all calls."""
        connection = self._connection
        expected = self._cluster_id
        if connection is None:
            return

        def arrive() -> None:
            if self._calls.generation_of(connection.node_id) == connection.process:
                cluster_id = self._calls.cluster_id_at(connection.node_id)
                connection.is_rejected = expected not in ("", cluster_id)
                self._travel(connection, _TO_CLIENT, self._pin, connection, cluster_id)

        self._travel(connection, _TO_NODE, arrive)

    def _pin(self, connection: ClientConnection, cluster_id: str) -> None:
        if connection is not self._connection:
            return
        self._caller.sends_timed_submits = True
        self._cluster_id = self._cluster_id or cluster_id
        if connection.is_rejected:
            reason = f"{connection.node_id} does not know its cluster ID yet"
            self._caller.turned_away(reason, self._time.now)
        self._perform()

    def _send(self, call: LogCall) -> None:
        """Send a call on the current connection. It may be lost, or its reply may be unreadable."""
        connection = self._connection
        if connection is None:
            return
        if self._rng.random() < self._profile.loss:
            self._put_soon(self._lost, connection)  # the connection breaks
            return

        def send_reply(reply: LogReply) -> None:
            if isinstance(reply, Answered) and self._rng.random() < self._profile.unread:
                reply = Unclear(reply.number)  # the client was too slow to read the answer
            self._travel(connection, _TO_CLIENT, self._on_reply, connection, reply)

        def arrive() -> None:
            node_id = connection.node_id
            # `generation_of` identifies the node's current process.
            if connection.is_rejected or self._calls.generation_of(node_id) != connection.process:
                return  # rejected, or the process that accepted the connection is gone
            self._calls.ask(node_id, call, send_reply, connection.number)

        self._travel(connection, _TO_NODE, arrive)

    def _on_reply(self, connection: ClientConnection, reply: LogReply) -> None:
        if connection is self._connection:
            if isinstance(reply, LogStatus):
                self._learn_members(reply)
            self._caller.heard(reply, self._time.now)
            self._perform()

    def _learn_members(self, status: LogStatus) -> None:
        """Keep only the newest report. A client cannot know that a removed node has rejoined."""
        if status.chosen_below < self._known_below:
            return
        self._known_below = status.chosen_below
        known = {*self._initial_members, *(node_id for node_id, _, _ in status.members)}
        if self.known - known:
            self._time.changes += 1  # the client may no longer know a healthy node
        self.known = known

    def _lost(self, connection: ClientConnection) -> None:
        if connection is self._connection:
            self._connection = None
            self._caller.lost(self._time.now)
            self._perform()

    # Time.

    def _travel(
        self, connection: ClientConnection, direction: int, action: Action, *args: Any
    ) -> None:
        """Schedule an arrival on a connection, preserving the order of its messages."""
        at = round(self._time.now + self._rng.uniform(0.0, LATENCY), 6)
        connection.latest[direction] = max(connection.latest[direction], at)
        self._time.put(connection.latest[direction], action, *args)

    def _put_soon(self, action: Action, *args: Any) -> None:
        self._time.put_in(self._rng.uniform(0.0, LATENCY), action, *args)
