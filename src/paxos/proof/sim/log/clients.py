"""Simulated clients, which use the same `Caller` as real ones.

A client keeps several operations in flight, and abandons each after a timeout. Its requests and
replies are recorded in histories for the linearizability check.
"""

from __future__ import annotations

import random

from paxos.engine.client import PendingOperation, Problem
from paxos.engine.rpc import Answered
from paxos.proof.histories.history import Event
from paxos.proof.sim.log.calls import Calls
from paxos.proof.sim.log.histories import Histories
from paxos.proof.sim.log.line import ClientTransport
from paxos.proof.sim.log.plan import LogPlan
from paxos.proof.sim.log.workloads import Task, Workload


class SimulatedClient:
    """One client, for the duration of a run."""

    def __init__(
        self,
        name: int | str,
        plan: LogPlan,
        rng: random.Random,
        calls: Calls,
        workload: Workload,
        histories: Histories,
    ) -> None:
        """Create a client that knows the initial members, and records into `histories`."""
        self.is_stopped = False
        """Whether the client has stopped issuing new operations."""

        self.answers = 0
        self._profile = plan.profile
        self._rng = rng
        self._time = calls.time
        self._workload = workload
        self._histories = histories
        self.line = ClientTransport(plan, rng, calls, self._ended)
        self._in_flight: dict[PendingOperation, tuple[str, Task]] = {}
        """The operations in flight, each with its process name in the history."""

        self._lanes = [f"{name}.{lane}.0" for lane in range(plan.profile.pipeline)]
        """The history's process names that have no operation in flight."""

    def act(self) -> None:
        """Start an operation if the pipeline has room, and schedule the next attempt."""
        if self.is_stopped:
            return
        self._time.put_in(self._rng.uniform(0.2, 1.8) * self._profile.pace, self.act)
        if self._lanes:
            self._begin()

    def _begin(self) -> None:
        task = self._workload.draw()
        process, operation = self._lanes.pop(0), task.operation
        self._in_flight[operation] = process, task
        event = Event(process, "invoke", task.f, task.key, task.value)
        self._histories.invoke(task.model, event, operation)
        self._time.put_in(self._profile.timeout, self._give_up, operation)
        self.line.begin(operation)

    def _give_up(self, operation: PendingOperation) -> None:
        if operation in self._in_flight:
            self.line.give_up(operation)
            self._ended(operation)

    def _ended(self, operation: PendingOperation) -> None:
        """Record an operation's outcome, unless it has already timed out."""
        if operation not in self._in_flight:
            return
        process, task = self._in_flight.pop(operation)
        reply = operation.reply
        if isinstance(reply, Answered):
            how, value = task.answered(reply.outcome)
            event = Event(process, how, value=value)
            self.answers += how == "ok"
            self._time.changes += how == "ok"
        else:
            event = Event(process, "info" if operation.problem is Problem.UNKNOWN else "fail")
        self._histories.events[task.model].append(event)
        if event.type == "info":  # it may still take effect, so retire this process name
            lane, _, generation = process.rpartition(".")
            process = f"{lane}.{int(generation) + 1}"
        self._lanes.append(process)
