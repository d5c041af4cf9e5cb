"""Simulated clients, which use the same `Caller` as real ones.

A client has several operations under way, and limited patience. Its requests and answers are
recorded as histories.
"""

from __future__ import annotations

import random

from paxos.engine.client import PendingOperation, Problem
from paxos.engine.rpc import Answered
from paxos.proof.histories.history import Event
from paxos.proof.sim.log.calls import Calls
from paxos.proof.sim.log.histories import Histories
from paxos.proof.sim.log.line import ClientLine
from paxos.proof.sim.log.plan import LogPlan
from paxos.proof.sim.log.workloads import Task, Workload


class SimulatedClient:
    """One client, over its whole life."""

    def __init__(
        self,
        name: int | str,
        plan: LogPlan,
        rng: random.Random,
        calls: Calls,
        workload: Workload,
        histories: Histories,
    ) -> None:
        """Know the first members, and add to the history of each model."""
        self.is_stopped = False
        """Whether it begins no new operations."""

        self.answers = 0
        self._habits = plan.habits
        self._rng = rng
        self._time = calls.time
        self._workload = workload
        self._histories = histories
        self.line = ClientLine(plan, rng, calls, self._ended)
        self._under_way: dict[PendingOperation, tuple[str, Task]] = {}
        """The open operations, with the names of their processes in the history."""

        self._lanes = [f"{name}.{lane}.0" for lane in range(plan.habits.pipeline)]
        """The names of processes in the history without an open operation."""

    def act(self) -> None:
        """Begin an operation, if there is room, and plan the next one."""
        if self.is_stopped:
            return
        self._time.put_in(self._rng.uniform(0.2, 1.8) * self._habits.pace, self.act)
        if self._lanes:
            self._begin()

    def _begin(self) -> None:
        task = self._workload.draw()
        process, operation = self._lanes.pop(0), task.operation
        self._under_way[operation] = process, task
        event = Event(process, "invoke", task.f, task.key, task.value)
        self._histories.invoke(task.model, event, operation)
        self._time.put_in(self._habits.patience, self._give_up, operation)
        self.line.begin(operation)

    def _give_up(self, operation: PendingOperation) -> None:
        if operation in self._under_way:
            self.line.give_up(operation)
            self._ended(operation)

    def _ended(self, operation: PendingOperation) -> None:
        """Record the outcome, unless the client has given up before."""
        if operation not in self._under_way:
            return
        process, task = self._under_way.pop(operation)
        reply = operation.reply
        if isinstance(reply, Answered):
            how, value = task.answered(reply.outcome)
            event = Event(process, how, value=value)
            self.answers += how == "ok"
            self._time.news += how == "ok"
        else:
            event = Event(process, "info" if operation.problem is Problem.UNKNOWN else "fail")
        self._histories.events[task.model].append(event)
        if event.type == "info":  # it may still happen, so this process is not reused
            lane, _, generation = process.rpartition(".")
            process = f"{lane}.{int(generation) + 1}"
        self._lanes.append(process)
