"""No call or timer of a class waits forever, or fails for a fault of its leader."""

from functools import partial

import pytest

from engine.once.test_pipeline import Raffle, open_session, submit
from engine.service_cluster import Cluster
from paxos._engine.capacity.headroom import DISK, SMALL_STATE, Headroom
from paxos._engine.events import Abandon
from paxos._engine.once.evaluate import MAX_JOB_BYTES, Evaluate
from paxos._wire.rpc import ClusterFull, Submit
from paxos.objects import with_objects
from paxos.objects._machine.machine import Objects
from paxos.state_machine import (
    ClientRequest,
    MachineError,
    Origin,
    Timers,
    TypedStateMachine,
    command,
    encode_request,
)
from paxos.state_machine._calls.sessions import CloseSession
from paxos.state_machine._types.versions import OBJECTS_MARK
from paxos.testing import LocalCluster

broken_nodes = []
"""Each item makes one run of `ring` fail."""


class Kitchen(TypedStateMachine):
    rings: int = 0
    notes: list[str]
    timers: Timers

    @command
    def wind_up(self, seconds: float) -> None:
        self.timers.set("egg", seconds, Kitchen.ring.call())

    @command
    def ring(self) -> None:
        self.rings += 1
        self.note("rang")
        if broken_nodes:
            raise MachineError(broken_nodes.pop())

    @command
    def note(self, text: str) -> None:
        self.notes.append(text)

    @command
    def scribble(self, length: int) -> None:
        self.note("x" * length)

    @command
    def cook(self) -> tuple[int, bytes]:
        """Its result ends a job, as a command of 20 ms would."""
        return self.rings, bytes(MAX_JOB_BYTES)


class RenamedRaffle(TypedStateMachine):
    machine_name = "Raffle"
    lots: dict[str, int]
    blob: bytes = b""


def test_an_endless_run_that_is_void_is_abandoned_before_the_next_job_starts():
    cluster = Cluster(make=Raffle, origin=Origin(7, 0)).elect("A")
    session = open_session(cluster)
    cluster.run(0.1)  # so that the time limit does not end at a heartbeat
    cluster.holds_code = True
    cluster.send("A", submit(Raffle.draw.call("ann"), session))
    cluster.send("A", submit(Raffle.total.call()))
    cluster.call("A", Submit(0, encode_request(CloseSession(session))))
    cluster.run(0.1)
    cluster.run_held_job()
    ((_, endless),) = cluster.held_jobs
    endless.running = 0
    kinds = []
    cluster.on_code_job = lambda _, job: kinds.append(type(job))
    cluster.run(15.1)
    assert kinds == [Abandon, Evaluate]


def kitchen(**options):
    """Return a cluster with a timer that `elapse` makes due."""
    make = with_objects(Kitchen)
    cluster = Cluster(make=make, origin=Origin(7, 0), segment_bytes=1 << 20, **options).elect("A")
    cluster.call("A", submit(Kitchen.wind_up.call(1))).outcome.value()
    return cluster


def elapse(cluster):
    objects = cluster["A"].replica.machine.objects
    for _ in range(3):
        tick = Objects.elapse_at.call(objects.now, 1000, objects.timers_set, [], (1, 1))
        request = ClientRequest(None, 0, 0, OBJECTS_MARK + tick.payload)
        cluster.send("A", Submit(0, encode_request(request)))
        cluster.run(0.1)


def test_a_timer_fires_while_calls_are_always_waiting():
    cluster = kitchen()
    cluster.holds_code = True
    for sequence in range(10):
        cluster.send("A", submit(Kitchen.cook.call(), None, sequence))
    elapse(cluster)
    for _ in range(4):
        cluster.run_held_job()
    assert cluster["A"].replica.machine.own.rings == 1


def test_a_full_cluster_refuses_growth_but_not_that_of_a_timer():
    cluster = kitchen(object_bytes=1 << 20)
    cluster["A"].quota.limit = 1
    assert isinstance(cluster.call("A", submit(Kitchen.note.call("salt"))), ClusterFull)
    elapse(cluster)
    assert cluster["A"].replica.machine.own.notes == ["rang"]


def test_a_burst_stops_growing_the_state_at_the_headroom():
    cluster = kitchen(object_bytes=1 << 30)
    quota = cluster["A"].quota
    data = quota.usage().data
    quota.headroom.record_own("A", Headroom(data, SMALL_STATE, {DISK: 2500}), cluster.now)
    quota.headroom.record("B", Headroom(data, SMALL_STATE, {DISK: 0}), cluster.now)
    cluster.holds_code = True
    cluster.send("A", submit(Kitchen.wind_up.call(1)))  # the others wait behind it
    for sequence in range(10):
        cluster.send("A", submit(Kitchen.scribble.call(1000), None, sequence))
    cluster.holds_code = False
    cluster.run_held_job()
    cluster.run(0.1)
    assert len(cluster["A"].replica.machine.own.notes) == 3


def test_the_next_leader_runs_a_timer_whose_node_has_failed():
    def run():
        with LocalCluster(Kitchen) as cluster:  # at its end, it raises the error of that node
            cluster.call(Kitchen.wind_up.call(1))
            cluster.sleep(20)
            results.append(cluster.call(Kitchen.cook.call()))

    results = []
    broken_nodes.append("no disk")
    with pytest.raises(MachineError, match="no disk"):
        run()
    assert [rings for rings, _ in results] == [1]


def test_a_leader_whose_class_does_not_fit_the_state_stops():
    machines = [Raffle(), Raffle(), RenamedRaffle(), RenamedRaffle()]  # the first is only inspected
    cluster = Cluster(make=partial(machines.pop, 0), origin=Origin(7, 0)).elect("A")
    cluster.call("A", submit(Raffle.draw.call("ann"))).outcome.value()
    cluster.disconnect("A")
    with pytest.raises(MachineError, match=r'StoredAs\("tickets"\)'):
        cluster.run(10)
