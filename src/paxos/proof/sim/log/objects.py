"""The simulated counterpart of `ticking`: the leader submits commands that advance log time."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

from paxos.engine.rpc import LogReply, Submit
from paxos.heartbeat import NEVER
from paxos.objects.combined import MARK
from paxos.objects.ticking import TICK, TIMEOUT, Ticker
from paxos.proof.sim.log.calls import Calls
from paxos.proof.sim.log.nodes import service_of
from paxos.proof.sim.run import Run
from paxos.state_machine.sessions import ClientRequest, encode_request


@dataclass
class _Process:
    """The ticker of one process of a node."""

    number: int
    ticker: Ticker = field(default_factory=Ticker)
    next_at: float = -NEVER


class Tickers:
    """The tickers of all nodes. Each reads its own node's replica of the objects."""

    def __init__(self, run: Run, calls: Calls) -> None:
        self._run = run
        self._calls = calls
        self._kind = run.plan.cluster.breakage.part(Ticker)
        self._processes: dict[str, _Process] = {}

    def begin(self) -> None:
        """Start polling on every node."""
        time = self._run.time
        for node_id in self._run.plan.cluster.node_ids:
            time.put_in(time.rng.uniform(0.0, TICK / 2), self._poll, node_id)

    def _poll(self, node_id: str) -> None:
        run = self._run
        if run.time.waits(node_id, self._poll, node_id):
            return
        run.time.put_in(TICK / 2, self._poll, node_id)
        service = service_of(run.stage.servers[node_id])
        if service is None:
            return
        number = run.time.schedules[node_id].starts
        process = self._processes.get(node_id)
        if process is None or process.number != number:
            process = self._processes[node_id] = _Process(number, self._kind())
        machine: Any = service.replica.machine
        now, objects = run.stage.servers[node_id].now(), machine.objects
        process.ticker.elapsed(objects, now)
        may_tick = now >= process.next_at and service.leads
        call = process.ticker.due(objects, now) if may_tick else None
        if call is None:
            return
        process.next_at = now + TIMEOUT

        def answered(_: LogReply) -> None:
            process.next_at = -NEVER
            process.ticker.elapsed(machine.objects, run.stage.servers[node_id].now())

        request = encode_request(ClientRequest(None, 0, 0, MARK + call.payload))
        self._calls.ask(node_id, Submit(0, request), answered)
