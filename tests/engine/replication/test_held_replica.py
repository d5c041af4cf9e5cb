"""A follower that pauses its replica for a snapshot keeps only so many chosen entries."""

from typing import ClassVar

from engine.service_cluster import Cluster, add
from paxos._engine.calls import requests
from paxos._engine.log_service import controls_of
from support.ledger import ClassicLedger


class UnstableLedger(ClassicLedger):
    snapshot_is_stable: ClassVar[bool] = False


def test_a_follower_stops_voting_while_too_many_entries_wait_for_its_snapshot(monkeypatch):
    monkeypatch.setattr(requests, "MAX_HELD_BYTES", 3 * len(add().request))
    cluster = Cluster(make=UnstableLedger).elect()
    follower = cluster["C"]
    cluster.call("A", add())
    cluster.run(1)
    start = follower.node.log.chosen_below

    controls_of(follower).schedule.hurry()  # it gathers a chunk with each tick, and gets none yet
    for sequence in range(1, 21):
        cluster.call("A", add(sequence))
    assert cluster["A"].replica.machine.counts == {"tea": 21}
    assert follower.node.log.chosen_below - start == 3

    cluster.run(1)
    assert follower.replica.machine.counts == {"tea": 21}
