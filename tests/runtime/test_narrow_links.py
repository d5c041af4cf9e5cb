"""On slow links, large batches only take longer, and do not unseat the leader.

The links' own outboxes stand in a world with virtual time, and each link carries so many bytes a
second.
"""

from __future__ import annotations

import struct
from collections import defaultdict
from functools import partial
from typing import Any

import pytest

from core.virtual_time import WINDOW, AnyEnvelope
from log.log_world import LogWorld
from paxos import LeadershipLost
from paxos.log.entries import ENTRY_WEIGHT, Limits
from paxos.log.messages import AcceptIn, ChosenBelow, Decisions, PromiseFrom
from paxos.proof.sim.server import Server
from paxos.runtime._net.outbound import FrameQueue

COMMAND_BYTES = 16 << 10
LIMITS = Limits[str](weigh=lambda _: COMMAND_BYTES)

LATENCY = 0.001
HEADER = struct.Struct(">II")


class NarrowWorld(LogWorld):
    """Each link carries so many bytes a second, and what does not fit waits in its outbox."""

    def __init__(self, rate: float, **kwargs: Any) -> None:
        self.rate = rate
        self.outboxes: dict[tuple[str, str], FrameQueue] = defaultdict(FrameQueue)
        self.busy: set[tuple[str, str]] = set()
        self.sent: list[AnyEnvelope] = []
        self.numbers: dict[Any, int] = {}
        """What is said again looks the same."""
        self.commands_given = 0
        self.carried = 0
        super().__init__(limits=LIMITS, **kwargs)

    def leave(self, server: Server, envelope: AnyEnvelope) -> None:
        way = (server.node_id, envelope.recipient)
        size = bytes_of(envelope.message)
        number = self.numbers.setdefault((*way, envelope.message), len(self.sent))
        frame = HEADER.pack(number, size) + bytes(size - HEADER.size)
        self.sent.append(envelope)
        if type(envelope.message) is ChosenBelow:
            self.outboxes[way].put_in_turn(frame)
        else:
            self.outboxes[way].put(frame)
        if way not in self.busy:
            self.busy.add(way)
            self.after(0.0, partial(self._carry, way))

    def _carry(self, way: tuple[str, str]) -> None:
        """Put the next piece on the link. Each frame arrives when its last byte does."""
        piece, end = self.outboxes[way].take(), 0
        if not piece:
            self.busy.discard(way)
            return
        while end < len(piece):
            number, size = HEADER.unpack_from(piece, end)
            end += size
            delay = end / self.rate + LATENCY
            self.after(delay, partial(self._arrive, self.sent[number]))
        self.carried += end
        self.after(end / self.rate, partial(self._carry, way))

    def load(self, node_id: str) -> None:
        """Let this node have always more to propose, as long as it leads."""
        if self.leader == node_id:
            missing = 64 - len(self.log(node_id).proposer.queue)
            new = range(self.commands_given, self.commands_given + max(missing, 0))
            self.commands_given = new.stop
            self.append(node_id, *(f"c{number}" for number in new))
        self.after(0.002, lambda: self.load(node_id))


def bytes_of(message: Any) -> int:
    """How long its frame is."""
    match message:
        case AcceptIn(_, proposal):
            entries = [proposal.value]
        case Decisions(_, proposals):
            entries = [proposal.value for proposal in proposals]
        case PromiseFrom():
            entries = [vote.value for _, vote in message.accepted]
        case _:
            entries = []
    return ENTRY_WEIGHT + sum(map(LIMITS.weight, entries))


@pytest.mark.long
def test_large_batches_on_narrow_links_depose_no_leader() -> None:
    world = NarrowWorld(rate=20e6)
    leader = world.elect()
    world.load(leader)
    began = world.now
    world.run(8)
    assert world.told(LeadershipLost, since=began) == []
    applied = len(world.commands(leader)) * COMMAND_BYTES
    assert applied > 0.6 * world.rate * 8 * WINDOW, "the rest went into saying things again"
