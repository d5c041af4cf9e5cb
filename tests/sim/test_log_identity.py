"""Simulated clusters record a cluster ID, and their nodes report the lineage of their disks."""

from __future__ import annotations

from typing import Any

from paxos._engine.cluster.identity import cluster_id_of
from paxos._engine.cluster.rollback_detection import PeerDisks
from paxos._wire.peers import DiskPosition, Lineage
from paxos.proof.rules.breakage import Breakage
from paxos.proof.sim.log.cluster import LogCluster
from paxos.proof.sim.player import Player
from paxos.state_machine._replica.replica import Replica, Restored


def played(lines: str, **options: Any) -> Player:
    """Play commands, separated by semicolons, on three nodes that have a leader."""
    player = Player(LogCluster(("A", "B", "C"), **options))
    for line in f"timeout A; run 0.2; {lines}".split("; "):
        player.perform(line)
    return player


class ForgetsOrigin(Replica[Any]):
    """Drops the cluster ID when it loads a snapshot."""

    def install(self, restored: Restored[Any]) -> None:
        super().install(restored)
        self._executor.sessions.origin = None


class TakesRestartForRollback(PeerDisks):
    """Rejects a data directory that another run has opened."""

    def _lacks(self, lineage: Lineage, known: DiskPosition | None) -> bool:
        return known is not None and lineage[-1].run != known.run


FROM_A_SNAPSHOT = "ask A put k v; run; ask A put k w; run 0.2; crash B; restart B; run 0.2"
RESTART = "ask A put k v; run 0.2; crash B; restart B; run 0.2"


def test_all_nodes_keep_one_cluster_id() -> None:
    player = played(FROM_A_SNAPSHOT, origins=1, snapshot=1)
    replicas = [server.machine.replica for server in player.servers.values()]
    assert len({cluster_id_of(replica, "any name") for replica in replicas}) == 1
    assert replicas[0].origin is not None
    assert "one-cluster-id" in player.reached
    assert player.broken == []


def test_a_lost_cluster_id_is_detected() -> None:
    player = played(FROM_A_SNAPSHOT, origins=1, snapshot=1, mutants=Breakage((ForgetsOrigin,)))
    assert player.broken[0].invariant == "one-cluster-id"


def test_a_node_that_restarts_before_the_first_command_still_expects_a_cluster_id() -> None:
    """The log holds only membership changes, and a snapshot is due."""
    player = played("ask A members A B; run 0.2; crash B; restart B", snapshot=1, window=1)
    assert player.servers["B"].machine.replica.applied_below > 0
    assert player.servers["B"].machine.replica.is_blank


def test_a_restarted_node_is_accepted() -> None:
    player = played(RESTART, notes=0.1, lineages=1)
    assert "intact-is-accepted" in player.reached
    assert player.broken == []


def test_a_false_rollback_accusation_is_detected() -> None:
    player = played(RESTART, notes=0.1, lineages=1, mutants=Breakage((TakesRestartForRollback,)))
    assert player.broken[0].invariant == "intact-is-accepted"


def test_a_leader_whose_window_waits_for_its_disk_queues_the_origin_once() -> None:
    player = Player(LogCluster(tuple("ABCDEFG"), origins=1, window=1))
    # Membership changes fill the leader's memory, while the origin waits for the missing member.
    lines = "crash G; timeout A; run; hang A; ask A members A B C D E G; tick A; run"
    lines += "; ask A members A B C D G; tick A; run; tick A; run"
    for line in f"{lines}; restart G; ask A put k v; run 0.25".split("; "):
        player.perform(line)
    assert len(player.servers["A"].machine.node.log.proposer.queue) == 1
