"""The explorer: a bounded model checker that runs the library's real classes.

It tries every order of events within the given bounds::

    bounds = Bounds(ClusterModel(("A", "B", "C")), (("A", "x"), ("B", "y")), ballots=2)
    result = explore(bounds)
    result.exhausted, result.progress.states, result.counterexample

To see how it works, read these modules in order:

1. `model`: the effect of one action on one node and its disk.
2. `table`: the possible moves in a state of the whole cluster, as integers.
3. `search`: the breadth-first search, which finds a shortest path to a violation.

Single decisions and logs share these modules; `decision_model` and `log_model` add the differences.
`log_node_model` adds reads, and `log_scenario` replays the runs of a log.
`verdicts` checks the invariants at each step, and `explore` has the entry points.
`symmetry` makes large searches feasible. `lamport` compares the states with the published
specification.

This package also exports the linearizability checker, `check_history`.
"""

from paxos.proof.histories.conflict import Conflict
from paxos.proof.histories.history import (
    Event,
    History,
    HistoryError,
    Missing,
    Operation,
    encode_history,
    history_of,
    read_history,
)
from paxos.proof.histories.linearizability import Linearizability, check_history
from paxos.proof.histories.sequential import Hint, KeyValue, Model, Register
from paxos.proof.verify.counterexample import Counterexample
from paxos.proof.verify.decision_model import Bounds
from paxos.proof.verify.explore import Always, Result, SearchPlan, Sometimes, bounds_of, explore
from paxos.proof.verify.lamport import Specification, separate_roles, specification
from paxos.proof.verify.search import Progress

__all__ = [
    "Always",
    "Bounds",
    "Conflict",
    "Counterexample",
    "Event",
    "Hint",
    "History",
    "HistoryError",
    "KeyValue",
    "Linearizability",
    "Missing",
    "Model",
    "Operation",
    "Progress",
    "Register",
    "Result",
    "SearchPlan",
    "Sometimes",
    "Specification",
    "bounds_of",
    "check_history",
    "encode_history",
    "explore",
    "history_of",
    "read_history",
    "separate_roles",
    "specification",
]
