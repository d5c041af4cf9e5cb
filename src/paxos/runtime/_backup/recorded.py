"""What a node has recorded about its state, for the tools that read its data directory."""

from contextlib import suppress
from math import inf
from typing import Any

from paxos._engine.divergence.findings import Divergence
from paxos._engine.divergence.observer import Observer
from paxos._engine.divergence.record import RecordOwner, RunRecord, decode_record
from paxos._engine.divergence.replay import ReplayCheck
from paxos._engine.pacing.budget import stopped_clock
from paxos.durable.errors import StorageError
from paxos.runtime._backup.survivor import Survivor
from paxos.runtime._data_dir.results import read_results
from paxos.runtime._data_dir.verdict import VerdictFile
from paxos.state_machine._replica.replica import Replica


def record_of(survivor: Survivor) -> RunRecord:
    """Return the node's record, with its newest sample as the state to expect."""
    owner = RecordOwner(survivor.owner.incarnation, survivor.anchor.machine)
    record = decode_record(read_results(survivor.directory), owner)
    page = record.page
    page.difference = None  # it belongs to an earlier deploy
    samples = [sample for sample in (page.stop_state, page.state) if sample is not None]
    page.state = max(samples, key=lambda sample: sample.applied_below, default=None)
    page.stop_state = None
    for sample in samples:
        if page.state is not None and sample.applied_below == page.state.applied_below:
            page.state.checksums.update(sample.checksums)
    return record


def check_replay(replica: Replica[Any], survivor: Survivor) -> ReplayCheck:
    """Compare all that a new replica will apply with the node's record."""
    logged = range(survivor.start, survivor.end)
    record = record_of(survivor)
    check = ReplayCheck(replica, record, logged, accepts_loss=True, max_state_bytes=inf)
    Observer(replica, check, epoch=0, clock=stopped_clock)  # attaches itself to the replica
    return check


def why_outvoted(survivor: Survivor) -> Divergence | None:
    """Return how a quorum has outvoted the node, unless its state is known to be equal."""
    with suppress(StorageError):  # a damaged directory can still be salvaged
        verdict = VerdictFile(survivor.path, survivor.owner.incarnation).at_start.verdict
        if verdict is not None and verdict.distrusts_state:
            return verdict.divergence
    return None
