"""Delivers client calls to the nodes of a run, and routes each reply back to its caller."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from paxos.engine.rpc import LogCall, LogReply, LogStatus, NotLeader
from paxos.proof.scenario.happenings import Heard, Question, Replied
from paxos.proof.sim.log.commands import CallNode
from paxos.proof.sim.run import Run
from paxos.proof.sim.watchers import Handlers


def ignore(_: LogReply) -> None:
    """Discard a reply that only the checker needs."""


class Calls:
    """The client calls of one run."""

    def __init__(self, run: Run, turn: float) -> None:
        """A node batches the calls that arrive within `turn` seconds."""
        self.time = run.time
        self._run = run
        self._turn = turn
        self._callbacks: dict[Question[LogCall], Callable[[LogReply], None]] = {}
        """The reply callback of each pending call."""

        self._next_callback: Callable[[LogReply], None] = ignore
        self._batching: set[str] = set()
        """The nodes that are currently batching calls."""

        self.handlers: Handlers = {Heard: self._heard, Replied: self._replied}

    def run_of(self, node_id: str) -> int | None:
        """Return the generation number of the node's process, or None if it is down."""
        is_up = self._run.stage.servers[node_id].process is not None
        return self.time.schedules[node_id].starts if is_up else None

    def ask(
        self, node_id: str, call: LogCall, callback: Callable[[LogReply], None] = ignore
    ) -> None:
        """Send a call to a node. `callback` receives the reply, if there is one."""
        if self._run.process(node_id) is None or self.time.waits(
            node_id, self.ask, node_id, call, callback
        ):
            return
        number = call.number
        self._next_callback = lambda reply: callback(replace(reply, number=number))
        if node_id not in self._batching:
            self._batching.add(node_id)
            self._run.put_for(node_id, self._turn, self._end_turn, node_id)
        self._run.do(node_id, CallNode(node_id, replace(call, number=0)))

    def node_ended(self, node_id: str) -> None:
        """Discard the batching state of a node whose process has exited."""
        self._batching.discard(node_id)

    def _end_turn(self, node_id: str) -> None:
        self._batching.discard(node_id)
        self._run.tick(node_id)

    def _heard(self, heard: Heard[LogCall]) -> None:
        self._callbacks[heard.question], self._next_callback = self._next_callback, ignore

    def _replied(self, replied: Replied[LogCall, LogReply]) -> None:
        reply = replied.reply
        if isinstance(reply, NotLeader):  # in the simulator, a node's ID is its address
            reply = replace(reply, address=reply.node_id)
        elif isinstance(reply, LogStatus):
            members = tuple((node_id, disk, node_id) for node_id, disk, _ in reply.members)
            reply = replace(reply, members=members)
        self._callbacks.pop(replied.question, ignore)(reply)
