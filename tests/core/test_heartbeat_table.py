"""The table at the top of `paxos.heartbeat` lists the changes of stance that nodes make."""

from __future__ import annotations

import re
from typing import Any

from core.virtual_time import World
from paxos import heartbeat
from paxos.heartbeat import Stance

OF_LOGS = {("FOLLOWING", "CHALLENGING"), ("LEADING", "CHALLENGING")}
"""These are seen in `tests/log/test_leadership.py`."""


class WatchedWorld(World):
    """A world that notes each change of stance."""

    def __init__(self, *, seed: int) -> None:
        self.turns: set[tuple[str, str]] = set()
        super().__init__(seed=seed, loss=0.1, repeats=0.1)

    def feed(self, node_id: str, *inputs: Any, from_disk: bool = False) -> None:
        before = self._stance(node_id)
        super().feed(node_id, *inputs, from_disk=from_disk)
        if before is not None and self._stance(node_id) not in (None, before):
            self.turns.add((before, str(self._stance(node_id))))

    def _stance(self, node_id: str) -> str | None:
        machine = self.servers[node_id].machine
        return None if machine is None else machine.node.heartbeats.stance.name


def table() -> set[tuple[str, str]]:
    """From which stance to which, as the docstring tells."""
    names = "|".join(Stance.__members__)
    turns, stance = set(), ""
    for line in str(heartbeat.__doc__).splitlines():
        if begins := re.match(rf"    ({names}) ", line):
            stance = begins[1]
        if ends := re.search(rf"  ({names})$", line):
            turns.add((stance, ends[1]))
    return turns


def turns_of(seed: int) -> set[tuple[str, str]]:
    """The changes of stance while links fail and recover."""
    world = WatchedWorld(seed=seed)
    draw = world.random
    for _ in range(20):
        world.run(draw.uniform(0.0, 1.0))
        one, other = draw.sample(sorted(world.servers), 2)
        world.cut(one, other)
        if draw.random() < 0.5:
            world.cut_links.clear()
    return world.turns


def test_role_transitions_match_the_table() -> None:
    seen = OF_LOGS.union(*map(turns_of, range(14)))
    assert seen == table()
