"""The simulator, the model checker and the linearizability checker. Servers do not use them."""

lazy from paxos.proof.scenario.cluster import ClusterModel
lazy from paxos.proof.sim.disk_state import DiskState
lazy from paxos.proof.sim.player import Player, play
lazy from paxos.proof.sim.simulated_disk import SimulatedDisk
lazy from paxos.proof.verify import (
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
lazy from paxos.proof.verify.log_bounds import LogBounds
lazy from paxos.proof.verify.verdicts import Violation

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
