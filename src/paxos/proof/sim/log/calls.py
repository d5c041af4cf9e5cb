"""The connections between simulated clients and nodes.

`Calls` delivers client calls to the nodes, and routes each reply back to its caller.
`ClientTransport` runs a real `Caller` on top of it. Its connections break at random, losing all
messages in flight. Some replies are also lost.
`NodeEnd` is their other end, where the node's real gates decide on each call.
"""

import dataclasses
import math
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any, cast

from msgspec.structs import replace

from paxos import __version__
from paxos._engine.access.authentication import Credentials
from paxos._engine.access.connection_limit import TOO_MANY, ConnectedClient
from paxos._engine.client.caller import Caller
from paxos._engine.client.memory import Memory
from paxos._engine.client.operations import PendingOperation
from paxos._engine.cluster.identity import ClusterPin, is_identify
from paxos._engine.divergence.recall import position_of
from paxos._wire.handshakes import LogClientHandshake, LogGuestHandshake, LogHandshake
from paxos._wire.reports import NodeInfo
from paxos._wire.rpc import (
    Answered,
    Identified,
    LogCall,
    LogReply,
    LogStatus,
    NotLeader,
    Position,
    Recall,
    Recalled,
    Unclear,
)
from paxos.codec._decision import MalformedError
from paxos.errors import FaultError
from paxos.proof.scenario.trace import Crashed, Ended, Heard, Question, Replied
from paxos.proof.sim.log._client_checker import ClientChecker
from paxos.proof.sim.log.cluster import CLUSTER_NAME
from paxos.proof.sim.log.commands import CallNode, SetWallClock
from paxos.proof.sim.log.connection_checker import ClientTraits, ConnectionChecker, ConnectionRecord
from paxos.proof.sim.log.key_value import KeyValueAsk, encode_ask
from paxos.proof.sim.log.nodes import LogNodes, certificate_of
from paxos.proof.sim.log.plan import ClientProfile, LogPlan
from paxos.proof.sim.run import Run
from paxos.proof.sim.server import Server
from paxos.proof.sim.timeline import Action
from paxos.state_machine._levels import LEVEL_2

LATENCY = 0.002
"""The maximum one-way latency between a client and a node, in seconds."""

ORDINARY = ClientTraits()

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
        self.verdicts = run.verdicts
        self._callbacks: dict[Question[LogCall], Callable[[LogReply], None]] = {}
        """The reply callback of each pending call."""

        self._next_callback: Callable[[LogReply], None] = ignore
        self._batching: set[str] = set()
        """The nodes that are currently batching calls."""

        self._connections = 0
        self.checker = ConnectionChecker(plan.cluster, run.verdicts)

    @property
    def nodes(self) -> LogNodes:
        """The nodes of the run."""
        return cast("LogNodes", self._run.stage.nodes)

    @property
    def leader(self) -> str | None:
        """The leader with the highest ballot, if there is one."""
        return self._run.stage.leaders.newest

    def server(self, node_id: str) -> Server:
        """Return the server of a node."""
        return self._run.stage.servers[node_id]

    def set_wall_clock(self, setting: SetWallClock) -> None:
        """Set a node's time of day."""
        self._run.do(setting.node_id, setting)

    def query_of(self, ask: KeyValueAsk) -> bytes:
        """Return the query that stands for this request in the cluster's class."""
        return encode_ask(ask)

    def command_of(self, ask: KeyValueAsk) -> bytes:
        """Return the command that stands for this request in the cluster's class."""
        return encode_ask(ask)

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


class NodeEnd(ConnectedClient):
    """A running node's end of a client connection."""

    def __init__(
        self,
        calls: Calls,
        node_id: str,
        traits: ClientTraits,
        send: Callable[[LogReply], None],
        hang_up: Callable[[str], None],
    ) -> None:
        """`send` passes a reply to the client, and `hang_up` the reason for disconnecting it."""
        super().__init__()
        self._calls = calls
        self._checker = calls.checker
        self._send = send
        self._hang_up = hang_up
        self._number = calls.new_connection()
        self._server = calls.server(node_id)
        self._gates = calls.nodes.gates_of(self._server)
        assert self._server.process is not None  # noqa: S101 - the node is running
        self._record = ConnectionRecord(traits, node_id, self._server.process, self._server.now())
        self._is_open = True
        self._upstream: NodeEnd | None = None
        """The leader's end of the connection through which this node relays the client."""

    def open(self, handshake: LogHandshake, credentials: Credentials) -> None:
        """Handle the handshake."""
        is_guest = isinstance(handshake, LogGuestHandshake)
        try:
            self.grant = self._gates.authenticate(handshake, credentials)
            self._checker.connects(self._record, is_guest=is_guest)
            self._gates.limit.connected(self, handshake)
        except MalformedError as error:
            self.refuse(str(error))
            return
        if is_guest:
            self._relay_to(self._gates.service.leader)
        self._gates.limit.update(self)

    def _relay_to(self, leader: str) -> None:
        own_id = self._server.node_id
        if leader in ("", own_id) or not self._calls.server(leader).is_up:
            return
        self.is_relayed = True
        self._upstream = NodeEnd(self._calls, leader, self._record.traits, self._send, self.refuse)
        handshake = self._gates.authenticator.relay_handshake(self.grant)
        self._upstream.open(handshake, certificate_of(own_id))

    def receive(self, call: LogCall, is_last: bool) -> None:
        """Handle a call, which may be the last of those that the client has sent together."""
        if not self._is_open or self._server.process is not self._record.process:
            return
        if self._upstream is not None:
            self._upstream.receive(call, is_last)
            return
        self.pending += 1
        self._record.unanswered.append(call)
        self._checker.arrives(call)
        try:
            is_admitted = self._gates.clients.admit(self, call)
        except FaultError as error:
            self.refuse(str(error))
            return
        self._gates.limit.update(self)
        if is_admitted and isinstance(call, Recall):
            position = position_of(self._gates.service.replica)
            self._answer(call, Recalled(call.number, position, digest=b""))
        elif is_admitted:
            self._checker.served(self._record, call, self._calls.nodes.max_clients)
            self._calls.ask(self._server.node_id, call, partial(self._answer, call), self._number)
        if is_last and self.is_turned_away:
            self._gates.limit.dismiss(self)

    def reply(self, reply: LogReply) -> None:
        """Send a gate's reply to the call that has just arrived."""
        call = self._record.unanswered[-1]
        self._checker.answered_at_gate(self._record, call, reply)
        if isinstance(reply, Identified) and self._record.traits.seen_below:
            reply = replace(reply, node=replace(reply.node, level=LEVEL_2))
        self._answer(call, reply)

    def _answer(self, call: LogCall, reply: LogReply) -> None:
        self._record.unanswered.remove(call)
        self._record.active_at = self._server.now()
        self.pending -= 1
        self.polls.discard(reply.number)
        self._gates.limit.update(self)
        self._send(reply)

    def refuse(self, reason: str) -> None:
        if reason == TOO_MANY:
            self._checker.displaced(self._record, self._server.now())
        self.close()
        self._hang_up(reason)

    def close(self) -> None:
        """Handle the end of the connection."""
        self._is_open = False
        self._gates.limit.remove(self)
        self._checker.closed(self._record)
        if self._upstream is not None:
            self._upstream.close()


@dataclass(slots=True, eq=False)
class ClientConnection:
    """An ordered connection to one process of a node."""

    node_id: str
    node_end: NodeEnd = field(init=False)
    latest: list[float] = field(default_factory=lambda: [0.0, 0.0])
    """The arrival times of the latest call and of the latest reply."""


class ClientTransport:
    """Sends the operations of one client, and reports their completion."""

    def __init__(
        self,
        calls: Calls,
        rng: random.Random,
        profile: ClientProfile | None = None,
        members: Sequence[str] = (),
        traits: ClientTraits = ORDINARY,
    ) -> None:
        """By default, the client has the plan's profile, and knows the initial members."""
        members = members or calls.plan.cluster.members
        self.known = {*members}
        """The nodes that this client must try: its initial ones, and the newest reported members.

        This is tracked apart from the `Caller`, which may be a mutant.
        """

        self._initial_members = members
        self._foreign: set[str] = set()
        """The nodes that reported another cluster ID at the latest attempt to connect."""

        self._known_below = 0

        self._calls = calls
        self._time = calls.time
        self._rng = rng
        self._profile = profile or calls.plan.profile
        self._traits = traits
        self.pin = calls.plan.cluster.breakage.part(ClusterPin)(CLUSTER_NAME)
        if traits.former_cluster_id:
            self.pin.record(NodeInfo(traits.former_cluster_id, __version__))
        addresses = {node_id: node_id for node_id in members}  # a node's ID is also its address
        caller_class = calls.plan.cluster.breakage.part(Caller)  # `Caller`, or a mutant of it
        first_node = rng.choice(members)
        self._caller = caller_class(
            addresses,
            first_node,
            pinned=False,
            silence=self._profile.silence,
            rng=rng,
            cluster=self.pin,
        )
        memory = calls.plan.cluster.breakage.part(Memory)()
        memory.saw(Position(traits.seen_below, b""))
        self._caller._memory = memory  # pyright: ignore[reportPrivateUsage] - hidden only from users
        self._checker = ClientChecker(calls.verdicts)
        self._callbacks: dict[PendingOperation, Action | None] = {}
        self._connection: ClientConnection | None = None
        self._wakes_at = math.inf  # when the earliest timer fires
        self._is_closed = False

    @property
    def knows_of_replacement(self) -> bool:
        """Whether the client has found another cluster at each of its addresses."""
        return self._foreign.issuperset(self._initial_members)

    def begin(
        self, operation: PendingOperation, ended: Action | None = None, *, has_timeout: bool = True
    ) -> None:
        """Start an operation. `ended` is called when the operation completes or times out.

        Without `ended`, or if `has_timeout` is false, the operation has no timeout, and may take
        effect long after it starts.
        """
        self._callbacks[operation] = ended
        if ended is not None and has_timeout:
            operation.timeout = self._profile.timeout
            operation.deadline = self._time.now + operation.timeout
            self._time.put_in(operation.timeout, self._give_up, operation)
        self._caller.begin(operation)
        self._checker.began(operation)
        self._perform()

    def _give_up(self, operation: PendingOperation) -> None:
        """Abandon an operation. Its `problem` then says whether it may have taken effect."""
        if operation in self._callbacks and not self._is_closed:
            self._caller.give_up(operation)
            self._checker.ended(operation)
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
        self._disconnect()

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
            self._disconnect()
        if actions.connect is not None:
            self._put_soon(self._connect, actions.connect)
        for operation in actions.ended:
            self._checker.ended(operation)
        for call in actions.send:
            self._checker.sent(call)
            self._send(call, is_last=call is actions.send[-1])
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
        self._foreign.discard(node_id)
        if self._calls.server(node_id).is_up:
            self._connection = self._open(node_id)
            self._caller.connected()
        else:
            self._caller.lost(self._time.now)
        self._perform()

    def _open(self, node_id: str) -> ClientConnection:
        connection = ClientConnection(node_id)

        def hang_up(reason: str) -> None:
            self._put_behind(connection, _TO_CLIENT, self._lost, connection, reason)

        send_reply = partial(self._send_reply, connection)
        traits = self._traits
        handshake_class = LogGuestHandshake if traits.needs_relay else LogClientHandshake
        connection.node_end = NodeEnd(self._calls, node_id, traits, send_reply, hang_up)
        connection.node_end.open(handshake_class(CLUSTER_NAME), Credentials(traits.grant))
        return connection

    def _disconnect(self) -> None:
        connection = self._connection
        self._connection = None
        self._checker.disconnected()
        if connection is not None:
            self._put_behind(connection, _TO_NODE, connection.node_end.close)

    def _send(self, call: LogCall, *, is_last: bool) -> None:
        """Send a call on the current connection, which may break instead."""
        connection = self._connection
        if connection is None:
            return
        # Later calls may still arrive, which is possible only behind their `Identify`.
        if not is_identify(call) and self._rng.random() < self._profile.loss:
            self._put_soon(self._lost, connection)
        else:
            self._travel(connection, _TO_NODE, self._arrive, connection, call, is_last)

    def _arrive(self, connection: ClientConnection, call: LogCall, is_last: bool) -> None:
        connection.node_end.receive(call, is_last)

    def _send_reply(self, connection: ClientConnection, reply: LogReply) -> None:
        is_result = isinstance(reply, Answered) and reply.number != 0
        if is_result and self._rng.random() < self._profile.unread:
            reply = Unclear(reply.number)  # the client was too slow to read the answer
        self._travel(connection, _TO_CLIENT, self._on_reply, connection, reply)

    def _on_reply(self, connection: ClientConnection, reply: LogReply) -> None:
        if connection is self._connection:
            if isinstance(reply, LogStatus):
                self._learn_members(reply)
            self._caller.heard(reply, self._time.now)
            self._checker.heard(reply)
            is_identified = isinstance(reply, Identified)
            if is_identified and self.pin.node.cluster_id not in ("", self.pin.cluster_id):
                self._foreign.add(connection.node_id)
                self._checker.turned_away()
            elif is_identified and self.pin.is_unknown_to_node:
                self._checker.turned_away()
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

    def _lost(self, connection: ClientConnection, reason: str = "") -> None:
        if connection is self._connection:
            self._disconnect()
            self._caller.lost(self._time.now, reason)
            self._perform()

    # Time.

    def _travel(
        self, connection: ClientConnection, direction: int, action: Action, *args: Any
    ) -> None:
        """Schedule an arrival on a connection, preserving the order of its messages."""
        at = round(self._time.now + self._rng.uniform(0.0, LATENCY), 6)
        connection.latest[direction] = max(connection.latest[direction], at)
        self._time.put(connection.latest[direction], action, *args)

    def _put_behind(
        self, connection: ClientConnection, direction: int, action: Action, *args: Any
    ) -> None:
        """Schedule an action for when the messages in flight have arrived."""
        self._time.put(max(connection.latest[direction], self._time.now), action, *args)

    def _put_soon(self, action: Action, *args: Any) -> None:
        self._time.put_in(self._rng.uniform(0.0, LATENCY), action, *args)
