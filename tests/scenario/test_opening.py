"""The first line of a scenario, which declares the cluster."""

from __future__ import annotations

import pytest

from paxos.errors import MisuseError
from paxos.heartbeat import Timing
from paxos.proof.rules.mutants import MUTANTS
from paxos.proof.scenario.cluster import ClusterModel, Kind
from paxos.proof.scenario.header import parse_opening

A_RULE = min(MUTANTS) if MUTANTS else ""

OPENINGS = {
    "cluster node A B C": ClusterModel(("A", "B", "C")),
    "cluster heartbeat A": ClusterModel(("A",), Kind.HEARTBEAT),
    "cluster node C A proposers=P,Q": ClusterModel(("C", "A"), proposers=("P", "Q")),
    "cluster node A B C D phase1=3 phase2=2": ClusterModel(tuple("ABCD"), phase1=3, phase2=2),
    f"cluster node A B C breaks={A_RULE}": ClusterModel(tuple("ABC"), breaks=A_RULE),
    "cluster heartbeat A B C time=abstract": ClusterModel(
        tuple("ABC"), Kind.HEARTBEAT, abstract_time=True
    ),
    "cluster heartbeat A B C interval=0.1 window=1.5 backoff=0.2 seed=7": ClusterModel(
        tuple("ABC"), Kind.HEARTBEAT, timing=Timing(0.1, 1.5, 0.2, 7)
    ),
}


@pytest.mark.parametrize("line", OPENINGS)
def test_a_cluster_round_trips_through_its_line(line: str) -> None:
    assert parse_opening(line) == OPENINGS[line]
    assert str(OPENINGS[line]) == line


def test_options_may_come_in_any_order_and_defaults_may_be_omitted() -> None:
    usual = Timing()
    line = f"cluster phase2=2 node seed=0 A B C window={usual.window} phase1=2"
    assert str(parse_opening(line)) == "cluster node A B C phase1=2 phase2=2"


@pytest.mark.parametrize(
    ("line", "complaint"),
    [
        ("", "begins with its cluster, not with ''"),
        ("propose A x", "begins with its cluster"),
        ("cluster node", "write cluster node|heartbeat MEMBER..."),
        ("cluster raft A B C", "kind of cluster 'raft': use one of node, heartbeat, log"),
        ("cluster node A A", "a node is listed twice"),
        ("cluster node A B proposers=A", "a node is listed twice"),
        ("cluster node A>B", "is not a node ID"),
        ("cluster node A proposers=", "is not a node ID"),
        ("cluster node A B C phase1=two", "phase1=two: 'two' is not a whole number"),
        ("cluster node A B C phase1=1 phase2=1", "may not intersect"),
        ("cluster node A seed=-1", "seed=-1: '-1' is not a whole number"),
        ("cluster node A seed=1 seed=2", "'seed' is given twice"),
        ("cluster node A colour=red", "'colour' is not an option of a cluster"),
        ("cluster node A time=real", "unknown time mode 'real': use abstract"),
        ("cluster node A window=x", "not a number of seconds"),
        ("cluster node A window=0.01", "timing needs 0 < interval < window"),
        ("cluster node A breaks=nothing", "there is no rule 'nothing'"),
    ],
)
def test_an_invalid_declaration_is_refused_with_the_valid_alternatives(
    line: str, complaint: str
) -> None:
    with pytest.raises(MisuseError) as refused:
        parse_opening(line)
    assert complaint in str(refused.value)
