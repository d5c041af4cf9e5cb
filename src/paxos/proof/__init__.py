"""The simulator, the model checker and the linearizability checker. Servers do not use them."""

from typing import TYPE_CHECKING

from paxos._lazy import lazy_exports

if TYPE_CHECKING:
    from paxos.proof.scenario.cluster import ClusterModel
    from paxos.proof.sim.disk_state import DiskState
    from paxos.proof.sim.player import Player, play
    from paxos.proof.sim.simulated_disk import SimulatedDisk
    from paxos.proof.verify import (
        Bounds,
        Counterexample,
        Hint,
        History,
        HistoryError,
        KeyValue,
        Linearizability,
        Model,
        Operation,
        Register,
        Result,
        check_history,
        explore,
        read_history,
    )
    from paxos.proof.verify.log_bounds import LogBounds
    from paxos.proof.verify.verdicts import Violation
else:
    __getattr__ = lazy_exports(
        __name__,
        "scenario.cluster",
        "sim.simulated_disk",
        "sim.player",
        "verify",
        "verify.log_bounds",
        "verify.explore",
    )

__all__ = [
    "Bounds",
    "ClusterModel",
    "Counterexample",
    "DiskState",
    "Hint",
    "History",
    "HistoryError",
    "KeyValue",
    "Linearizability",
    "LogBounds",
    "Model",
    "Operation",
    "Player",
    "Register",
    "Result",
    "SimulatedDisk",
    "Violation",
    "check_history",
    "explore",
    "play",
    "read_history",
]
