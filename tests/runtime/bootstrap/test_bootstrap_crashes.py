"""A node that crashes at any point of its bootstrap resumes with the same disk ID."""

from __future__ import annotations

from collections.abc import Iterator
from functools import partial
from pathlib import Path
from random import Random

import pytest
from msgspec.structs import replace

from paxos._engine.cluster.bootstrap import BootstrapPlan
from paxos.log.entries import Member
from paxos.proof.sim.disk_state import Drawn, old
from paxos.proof.sim.simulated_disk import SimulatedDisk
from paxos.runtime import Cluster
from paxos.runtime._bootstrap import first_start
from paxos.runtime._bootstrap.protocol import decode_record
from paxos.runtime._data_dir.create import open_node_log
from paxos.store import create_log_store
from runtime.log_loopback import Ledger, LogLoopback

SEED = 1
MOMENTS = 40
"""How many moments are tried."""


def starts(cluster: Cluster, disk: SimulatedDisk) -> Iterator[str]:
    """Start A beside B and C, which wait for it. Yield its disk when others may learn of it."""
    directory = Path("/data/A")
    store = first_start._open(cluster, "A", directory, disk)
    if store is not None:
        card = decode_record(store.state)
        if card.plan is None:
            disks = {"A": card.disk, "B": "1", "C": "2"}
            members = tuple(Member(name, disks[name]) for name in disks)
            configuration = replace(cluster.initial_configuration, members=members)
            card = replace(card, plan=BootstrapPlan(0, configuration))
            store.save(first_start._encode(card))
        yield card.disk
        assert card.plan is not None
        first_start._create_log(cluster, card, card.plan, directory, Ledger, disk)
        store.close()
        first_start._discard_record(directory, disk)
    with open_node_log(directory, cluster, disk) as log:
        yield log.owner.incarnation


@pytest.mark.long
def test_a_published_disk_id_survives_any_crash(
    log_of_three: LogLoopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    small = partial(create_log_store, segment_bytes=1 << 13, manifest_bytes=1 << 13)
    monkeypatch.setattr(first_start, "create_log_store", small)
    disk, random, heard = SimulatedDisk(), Random(SEED), list[tuple[int, str]]()
    disk.make_dir(Path("/data"))
    disk.state = disk.state.flush()
    with disk.recorded() as record:
        for name in starts(log_of_three.cluster, disk):
            heard.append((len(record.moments) - 1, name))
    for at in random.sample(range(len(record.moments)), MOMENTS):
        moment, known = record.moments[at], {name for since, name in heard if since <= at}
        for left in (moment, moment.power_cut(old), moment.power_cut(Drawn(random))):
            again = {*starts(log_of_three.cluster, SimulatedDisk(left))}
            assert len(known | again) == 1, f"a crash at moment {at}, with seed {SEED}"
