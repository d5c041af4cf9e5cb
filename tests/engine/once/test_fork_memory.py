"""The leader's fork does not grow into a second copy of the state."""

import tracemalloc

from engine.once.test_pipeline import submit
from engine.service_cluster import Cluster
from paxos._engine.once import chain
from paxos.state_machine import Origin, TypedStateMachine, command
from paxos.state_machine._tree import tree

PHOTO_BYTES = 20_000
PHOTOS = 50


class Album(TypedStateMachine):
    photos: dict[int, bytes]

    @command
    def add(self) -> None:
        self.photos[len(self.photos)] = bytes(PHOTO_BYTES)


def test_a_leader_holds_what_it_has_written_about_once(monkeypatch):
    monkeypatch.setattr(chain, "MAX_FORK_BYTES", 3 * PHOTO_BYTES)
    cluster = Cluster("A", Album, origin=Origin(7, 0), segment_bytes=1 << 20).elect("A")
    tracemalloc.start()
    try:
        for sequence in range(PHOTOS):
            cluster.call("A", submit(Album.add.call(), None, sequence)).outcome.value()
        of_trees = [tracemalloc.Filter(inclusive=True, filename_pattern=tree.__file__)]
        traces = tracemalloc.take_snapshot().filter_traces(of_trees).traces
    finally:
        tracemalloc.stop()
    assert len(cluster["A"].replica.machine.photos) == PHOTOS
    assert 1 <= sum(trace.size for trace in traces) / (PHOTOS * PHOTO_BYTES) < 1.2
