"""Runs whose log has objects: clients use them, and programs compete for locks."""

from __future__ import annotations

from typing import TYPE_CHECKING

from paxos.objects.machine import Objects
from paxos.proof.sim.claims import LOCKS_COME_FREE
from paxos.proof.sim.log.clients import SimulatedClient
from paxos.proof.sim.log.locks import LockJudge
from paxos.proof.sim.log.nodes import service_of
from paxos.proof.sim.log.objects import TimeKeepers, objects_of
from paxos.proof.sim.log.plan import Sharing
from paxos.proof.sim.log.programs import Program
from paxos.proof.sim.log.tasks import TaskJudge
from paxos.proof.sim.log.workloads import ObjectWorkload
from paxos.proof.sim.swarm import dice

if TYPE_CHECKING:
    from paxos.proof.sim.log.life import LogWorkload

WINDOWS_TO_LOCK = 80.0
"""Until a program has a lock that nobody else wants, in liveness windows. Its dead holder may have
had a lease of 2 s, and a client may first ask nodes that are gone."""


class SharedLife:
    """The users of a log's objects. A `LogWorkload` calls it."""

    def __init__(self, life: LogWorkload, sharing: Sharing) -> None:
        run, plan, calls = life.run, life.plan, life.calls
        self._run = run
        self._sharing = sharing
        self._time = TimeKeepers(run, calls)
        self._judge = LockJudge(run.time, run.verdicts)
        self._tasks = TaskJudge(run.verdicts)
        self.handlers = self._judge.handlers
        self.programs = [
            Program(number, plan, sharing, calls, self._judge, self._tasks)
            for number in range(sharing.programs)
        ]
        luck = dice(plan.seed, "users")
        users = [
            SimulatedClient(
                f"user{number}", plan, luck, calls, ObjectWorkload(number, luck), life.histories
            )
            for number in range(2)
        ]
        life.clients += users

    def begin(self) -> None:
        """Let time pass in the log, and let the programs begin."""
        self._time.begin()
        for program in self.programs:
            program.act()

    def demand(self, well: list[str]) -> bool:
        """Let all programs leave their locks; return whether one of them then gets each lock.

        `well` are the members that work. If no program knows one of them, none can ask.
        """
        for program in self.programs:
            program.stop()
        able = [program for program in self.programs if not program.line.known.isdisjoint(well)]
        if not able:
            return True
        blocks = [able[0].want(f"lock {n}", float("inf")) for n in range(self._sharing.locks)]
        if not self._run.within("lock", WINDOWS_TO_LOCK, lambda: all(b.token for b in blocks)):
            taken = ", ".join(repr(block.lock) for block in blocks if not block.token)
            sentence = f"{taken} cannot be had {WINDOWS_TO_LOCK:.0f} windows after all have left"
            self._run.verdicts.find(LOCKS_COME_FREE, sentence)
            return False
        self._run.verdicts.reach(LOCKS_COME_FREE)
        self._tasks.look_at(self._newest(well))
        return True

    def _newest(self, well: list[str]) -> Objects:
        """Return the objects of the node that has applied most."""
        services = [service_of(self._run.stage.servers[node_id]) for node_id in well]
        newest = max(
            (service.replica for service in services if service is not None),
            key=lambda replica: replica.applied_below,
        )
        return objects_of(newest.machine)
