"""Whatever starts a user's `snapshot` generator also finishes it."""

import pytest

from paxos._engine.divergence.sampler import Sampler
from paxos._engine.pacing.budget import stopped_clock
from paxos.objects import with_objects
from paxos.state_machine import Replica, StateMachine, TypedStateMachine
from paxos.state_machine._calls.combined import own_machine
from paxos.state_machine._inspection.checksums import checksums_of
from paxos.state_machine._replica.snapshots import MAX_COMPARED


class Untyped(StateMachine):
    snapshot_is_stable = False
    started = 0
    finished = 0

    def apply(self, command):
        return b""

    def snapshot(self):
        self.started += 1
        yield from [bytes(100_000)] * 30
        self.finished += 1

    def restore(self, chunks):
        pass


class Typed(Untyped, TypedStateMachine):
    pass


def sample_repeatedly(replica):
    sampler = Sampler(replica, stopped_clock)
    sampler.take()
    sampler.take()
    sampler.take(MAX_COMPARED)


def check_a_replay(replica):
    checksums_of(replica.machine, max_bytes=MAX_COMPARED)


def abandon_a_snapshot(replica):
    stream = replica.snapshot()
    next(stream)
    stream.close()


@pytest.mark.parametrize("make", [Untyped, with_objects(Typed)])
@pytest.mark.parametrize("read", [sample_repeatedly, check_a_replay, abandon_a_snapshot])
def test_a_large_generator_is_read_once_and_to_its_end(make, read):
    replica = Replica(make)
    read(replica)
    machine = own_machine(replica.machine)
    assert (machine.started, machine.finished) == (1, 1)
