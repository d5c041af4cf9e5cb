"""The calls of clients to the nodes of a run, and the way of each reply back."""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from paxos.engine.rpc import LogCall, LogReply, LogStatus, NotLeader
from paxos.proof.scenario.happenings import Heard, Question, Replied
from paxos.proof.sim.log.commands import CallNode
from paxos.proof.sim.run import Run
from paxos.proof.sim.watchers import Handlers


def ignore(_: LogReply) -> None:
    """Take an answer that only the judge needs."""


class Calls:
    """The calls of one run."""

    def __init__(self, run: Run, turn: float) -> None:
        """A node collects calls for `turn` seconds."""
        self.time = run.time
        self._run = run
        self._turn = turn
        self._tells: dict[Question[LogCall], Callable[[LogReply], None]] = {}
        """The receiver of each reply."""

        self._asking: Callable[[LogReply], None] = ignore
        self._gathering: set[str] = set()
        """Nodes that collect calls until their next turn."""

        self.handlers: Handlers = {Heard: self._heard, Replied: self._replied}

    def run_of(self, node_id: str) -> int | None:
        """Return the number of this node's process, or None if it is down."""
        is_up = self._run.stage.servers[node_id].process is not None
        return self.time.schedules[node_id].starts if is_up else None

    def ask(self, node_id: str, call: LogCall, tell: Callable[[LogReply], None] = ignore) -> None:
        """Send a node a call. `tell` gets the reply, if there is one."""
        if self._run.process(node_id) is None or self.time.waits(
            node_id, self.ask, node_id, call, tell
        ):
            return
        number = call.number
        self._asking = lambda reply: tell(replace(reply, number=number))
        if node_id not in self._gathering:
            self._gathering.add(node_id)
            self._run.put_for(node_id, self._turn, self._end_turn, node_id)
        self._run.do(node_id, CallNode(node_id, replace(call, number=0)))

    def node_ended(self, node_id: str) -> None:
        """Forget the turn of a node whose process has ended."""
        self._gathering.discard(node_id)

    def _end_turn(self, node_id: str) -> None:
        self._gathering.discard(node_id)
        self._run.tick(node_id)

    def _heard(self, heard: Heard[LogCall]) -> None:
        self._tells[heard.question], self._asking = self._asking, ignore

    def _replied(self, replied: Replied[LogCall, LogReply]) -> None:
        reply = replied.reply
        if isinstance(reply, NotLeader):  # here, a node's name is its address
            reply = replace(reply, address=reply.node_id)
        elif isinstance(reply, LogStatus):
            members = tuple((each, disk, each) for each, disk, _ in reply.members)
            reply = replace(reply, members=members)
        self._tells.pop(replied.question, ignore)(reply)
