"""The simulated counterpart of `ticking`: the leader submits commands that advance log time."""

from typing import Any

from paxos.objects._node.ticking import TICK, Ticker
from paxos.proof.sim.log.calls import Calls
from paxos.proof.sim.log.nodes import service_of, store_of
from paxos.proof.sim.plan import rng_for
from paxos.proof.sim.run import Run


class Tickers:
    """The tickers of all nodes. Each reads its own node's replica of the objects."""

    def __init__(self, run: Run, calls: Calls) -> None:
        self._run = run
        self._calls = calls
        self._rng = rng_for(run.plan.seed, "ticks")
        self._tickers = dict[tuple[str, int], Ticker]()
        """The ticker of each process, by node ID and the number of its start."""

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
        process = node_id, run.time.schedules[node_id].starts
        if process not in self._tickers:
            clocks = store_of(run.stage.servers[node_id]).clocks
            self._tickers[process] = run.plan.cluster.breakage.part(Ticker)(clocks)
        ticker = self._tickers[process]
        machine: Any = service.replica.machine
        now = run.stage.servers[node_id].now
        tick = ticker.poll(machine.objects, now(), leads=service.leads)
        if tick is None:
            return

        def submit() -> None:
            self._calls.ask(node_id, tick, lambda _: ticker.answered(machine.objects, now()))

        if run.time.now < run.plan.lasts and self._rng.random() < self._calls.plan.late_ticks:
            for _ in range(2):
                run.put_for(node_id, self._rng.uniform(0.0, TICK), submit)
        else:
            submit()
