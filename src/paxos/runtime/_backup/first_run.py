"""What a node has recorded about its state, for the tools that read its data directory."""

from contextlib import suppress
from math import inf
from typing import Any

from paxos._engine.divergence.first_run import FirstRun, FirstRunOwner, decode_first_run
from paxos._engine.divergence.observer import Observer
from paxos._engine.divergence.replay import ReplayCheck
from paxos._engine.pacing.budget import stopped_clock
from paxos.durable.errors import StorageError
from paxos.runtime._backup.survivor import Survivor
from paxos.runtime._data_dir.results import read_results
from paxos.runtime._data_dir.verdict import VerdictFile
from paxos.state_machine._replica.replica import Replica


def first_run_of(survivor: Survivor) -> FirstRun:
    """Return the results of the node's first run, with its newest sample as the state to expect."""
    owner = FirstRunOwner(survivor.owner.incarnation, survivor.anchor.machine)
    first_run = decode_first_run(read_results(survivor.directory), owner)
    page = first_run.page
    page.difference = None  # it belongs to an earlier deploy
    samples = [sample for sample in (page.stop_state, page.state) if sample is not None]
    page.state = max(samples, key=lambda sample: sample.applied_below, default=None)
    page.stop_state = None
    for sample in samples:
        if page.state is not None and sample.applied_below == page.state.applied_below:
            page.state.checksums.update(sample.checksums)
    return first_run


def check_replay(replica: Replica[Any], survivor: Survivor) -> ReplayCheck:
    """Compare all that a new replica will apply with the node's first run."""
    logged = range(survivor.start, survivor.end)
    first_run = first_run_of(survivor)
    check = ReplayCheck(
        replica, first_run, logged, accepts_loss=True, accepts_changes=True, max_state_bytes=inf
    )
    Observer(replica, check, epoch=0, clock=stopped_clock)  # attaches itself to the replica
    return check


def why_distrusted(survivor: Survivor) -> str:
    """Return how the node is damaged or outvoted, unless its state is known to be equal."""
    with suppress(StorageError):  # a damaged directory can still be salvaged
        history = VerdictFile(survivor.path, survivor.owner.incarnation).at_start
        if history.damage:
            return f"The database in {survivor.path} is damaged: {history.damage}"
        if history.verdict is not None and history.verdict.distrusts_state:
            difference = history.verdict.divergence.difference
            return f"A quorum has outvoted the state in {survivor.path}: {difference}"
    return ""
