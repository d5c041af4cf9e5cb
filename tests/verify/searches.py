"""Small clusters to search, and searches that look often enough to be interrupted in them."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache

from paxos.proof.scenario.cluster import ClusterModel, Kind
from paxos.proof.verify import Bounds, separate_roles
from paxos.proof.verify.decision_model import DecisionModel
from paxos.proof.verify.log_bounds import LogBounds
from paxos.proof.verify.log_node_model import model_of
from paxos.proof.verify.search import Progress, Search
from paxos.proof.verify.table import Table

SEPARATE = separate_roles(2, 2, 2)
CRASHING = Bounds(ClusterModel(("A", "B")), (("A", "x"),), ballots=1, crashes=1)
DUELLING = Bounds(ClusterModel(("A", "B")), (("A", "x"), ("B", "y")), ballots=2)
BEATING = Bounds(ClusterModel(("A",), Kind.HEARTBEAT), (("A", "x"),), ballots=2, timeouts=2)

ALL = {"separate": SEPARATE, "crashing": CRASHING, "duelling": DUELLING, "beating": BEATING}


@cache
def searched(
    bounds: Bounds | LogBounds,
    only: str | None = "",
    watch: Callable[[Progress], str | None] = lambda _: None,
) -> Search:
    """A search without symmetry that has ended. It looks after each 50 states."""
    model = model_of(bounds) if isinstance(bounds, LogBounds) else DecisionModel(bounds)
    search = Search(Table(model, only), watch, look_after=50)
    search.run()
    return search


def without(rule: str, bounds: Bounds) -> Bounds:
    """The same bounds for nodes that do not keep this rule."""
    cluster = ClusterModel(bounds.cluster.members, proposers=bounds.cluster.proposers, breaks=rule)
    return Bounds(**{**vars(bounds), "cluster": cluster})
