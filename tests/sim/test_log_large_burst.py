"""A burst of large writes does not delay a sync enough to depose the leader."""

from dataclasses import replace
from itertools import cycle

import pytest

from paxos._wire.rpc import Answered
from paxos.proof.sim.log.calls import ClientTransport
from paxos.proof.sim.log.nodes import FULL_SIZES
from paxos.proof.sim.log.overload import real_profile, write_of
from paxos.proof.sim.plan import rng_for
from sim.test_log_overload import SLOW_DISKS, idle_cluster

DISK_RATE = 2_000_000
"""At this many bytes per second, saving three of the values exceeds the election timeout."""


@pytest.mark.long
@pytest.mark.parametrize("clients", [1, 300])
def test_hundreds_of_the_largest_values_at_once_cause_no_election(clients: int) -> None:
    driver = idle_cluster(replace(SLOW_DISKS, disk_rate=DISK_RATE))
    ballots = [driver.run.node(node_id).log.promised for node_id in "ABC"]
    profile = real_profile(driver.plan, 10.0)
    transports = [
        ClientTransport(driver.calls, rng_for(seed, "client"), profile) for seed in range(clients)
    ]
    writes = [write_of(FULL_SIZES.value) for _ in range(300)]
    for write, transport in zip(writes, cycle(transports)):
        transport.begin(write, lambda: None)
    driver.run.time.run_until(driver.time.now + 3)
    answered = sum(isinstance(write.reply, Answered) for write in writes)
    assert answered * FULL_SIZES.value > DISK_RATE
    assert driver.run.verdicts.broken == []
    assert [driver.run.node(node_id).log.promised for node_id in "ABC"] == ballots
