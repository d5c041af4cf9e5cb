"""The parts of the simulator that differ between a single-decree cluster and a log.

Stages, checkers, runs and the player use a `Subject` instead of testing the kind of cluster.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass
from functools import partial

from paxos.proof.scenario import commands
from paxos.proof.scenario.cluster import ClusterModel
from paxos.proof.scenario.happenings import Narrator
from paxos.proof.sim.claims import Verdicts
from paxos.proof.sim.decision.judge import DecisionChecker
from paxos.proof.sim.decision.nodes import DecisionNodes, text_of_server
from paxos.proof.sim.log import commands as of_a_log
from paxos.proof.sim.log.cluster import LogCluster
from paxos.proof.sim.log.judge import LogChecker
from paxos.proof.sim.log.nodes import LogNodes
from paxos.proof.sim.log.sentences import LogNarrator, text_of_log_server
from paxos.proof.sim.server import Nodes, Server
from paxos.proof.sim.stage import Stage
from paxos.proof.sim.watchers import Checker, Leaders


@dataclass(frozen=True)
class Subject:
    """The simulator components for one kind of cluster."""

    nodes: Nodes
    checker: Callable[[Stage, Leaders, Verdicts], Checker]
    forms: Mapping[str, type[commands.Instruction]]
    """The commands and macros, by keyword."""

    narrator: Callable[[], Narrator]
    describe: Callable[[Server], str]
    """Describes the state of a node."""


def subject_of(cluster: ClusterModel | LogCluster) -> Subject:
    """Return the simulator components for this cluster."""
    if isinstance(cluster, LogCluster):
        return Subject(
            LogNodes(cluster),
            partial(LogChecker, cluster),
            of_a_log.FORMS,
            LogNarrator,
            text_of_log_server,
        )
    return Subject(
        DecisionNodes(cluster),
        partial(DecisionChecker, cluster.real_quorums),
        commands.FORMS,
        Narrator,
        text_of_server,
    )
