"""Recovery of a log node: opens its data directory and replays its log."""

import logging
import secrets
import time
from collections.abc import Callable
from contextlib import ExitStack, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from paxos._engine.cluster.identity import is_only_origin
from paxos._engine.cluster.rollback_detection import PeerDisks
from paxos._engine.peers.affiliation import Affiliation
from paxos._engine.storage.classic_copy import KeepClassicState
from paxos._engine.storage.storage_upkeep import is_partial
from paxos._history.heap_repair import repair_or_warn
from paxos.durable import Disk, FullError
from paxos.durable.disk import real_disk
from paxos.errors import MisuseError
from paxos.log.entries import Commands, is_joiner
from paxos.messages import Proposal
from paxos.runtime._capacity.memory_monitor import advising_on_memory
from paxos.runtime._capacity.process_memory import MemoryLimit, memory_limit
from paxos.runtime._config.cluster_file import Cluster
from paxos.runtime._data_dir.binding import BindingFile
from paxos.runtime._data_dir.create import open_node_log
from paxos.runtime._data_dir.machine import machine_for, place_in
from paxos.runtime._data_dir.node_ids import code_ids, directory_ids
from paxos.runtime._data_dir.revocations import Revocations
from paxos.runtime._data_dir.running import CrashWatch
from paxos.runtime._data_dir.trail_files import TrailFiles
from paxos.runtime._driver.loading import made_on_the_loop
from paxos.runtime._recovery.checked_replay import CheckedReplay
from paxos.runtime._recovery.classic_state import (
    check_conversion,
    keep_classic_state,
    starts_with_records,
)
from paxos.state_machine._calls.combined import own_machine
from paxos.state_machine._calls.sessions import SessionLimits
from paxos.state_machine._classes.absent import how_to_name, lacks_class
from paxos.state_machine._classes.application import StateMachine, name_of
from paxos.state_machine._classes.collisions import check_identity, collisions_of, warnings_of
from paxos.state_machine._classes.mode import Mode
from paxos.state_machine._database.storage import Place
from paxos.state_machine._disk import stored
from paxos.state_machine._errors import MachineError
from paxos.state_machine._once.edits import check_edits
from paxos.state_machine._once.recorded import recorded_of
from paxos.state_machine._once.trail import Trail
from paxos.state_machine._replica.replica import Make, Replica, executor_of, level_of
from paxos.state_machine._replica.snapshots import CHUNK_BYTES
from paxos.store._archive import Archive
from paxos.store._disk_tasks import DiskTask, FinishSnapshot, InstallFetched
from paxos.store._log_store import LogStore, files_of

log = logging.getLogger("paxos.runtime")

KEPT_BESIDE_STORAGE = 100_000
"""How many entries to keep after a snapshot, if a lagging node would need a whole database."""


class OtherMachineError(MisuseError):
    """A data directory holds the state of a different state machine."""

    def __init__(self, data_dir: Path, found: str, wanted: str) -> None:
        # Do not suggest `machine_name`: an unrelated class under that name would destroy the state.
        problem = f"not of {wanted}: start the node with {found}"
        if lacks_class(wanted, found):
            problem = f"and this node lacks that class: {how_to_name(found)}"
        super().__init__(f"{data_dir} holds the state of {found}, {problem}")


class UnknownMachineError(Exception):
    """The log of a joining node is new, so it does not say which state machine the cluster runs."""

    def __init__(self, node_id: str) -> None:
        super().__init__(node_id)
        self.node_id = node_id


@dataclass(frozen=True, slots=True)
class Recovered:
    """A node's open store, and its replica with all known entries applied."""

    archive: Archive
    replica: Replica[StateMachine]
    peer_disks: PeerDisks
    binding_file: BindingFile
    binding: Affiliation | None
    memory: MemoryLimit
    checked_replay: CheckedReplay
    crash_watch: CrashWatch | None
    ids: dict[str, float]
    """By these, the workers of `join(shared=True)` recognize their node."""

    revocations: Revocations
    keep_classic_state: Callable[[KeepClassicState], None]
    trail_files: TrailFiles

    def perform(self, task: DiskTask) -> object:
        """Run a disk task. This call blocks."""
        self.checked_replay.before_task(task)
        if isinstance(task, KeepClassicState):
            self.keep_classic_state(task)
        elif isinstance(task, FinishSnapshot | InstallFetched):
            self.trail_files.save(self.archive.store.first_kept)
        return self.archive.perform(task)

    def commit(self) -> None:
        """Before a clean stop, commit the machine's own storage, so that no command runs again."""
        receipts = stored.durable_receipts(self.replica.machine)
        if receipts is not None and receipts.trust.may.commit:
            with suppress(MachineError):  # the log has the commands
                receipts.commit()

    def close(self) -> None:
        """Close the machine's own storage, and the store. This call blocks."""
        if self.crash_watch is not None:
            self.crash_watch.close()
        try:
            stored.close(self.replica.machine)
        finally:
            self.archive.close()


def recover(
    data_dir: Path,
    cluster: Cluster,
    make: Make[StateMachine],
    sessions: SessionLimits,
    disk: Disk | None = None,
    *,
    may_ask_peers: bool = False,
) -> Recovered:
    """Open a data directory and replay its snapshot and log. This call blocks.

    With `may_ask_peers`, raises `UnknownMachineError` if the caller should do so, and try again.
    """
    memory = memory_limit()
    with advising_on_memory(snapshot_bytes=0, log_bytes=0, limit=memory.size):  # sizes are unknown
        store = open_node_log(data_dir, cluster, disk)
    with ExitStack() as on_failure:
        on_failure.callback(store.close)
        # A log without commands is not bound to a machine yet: see `_check_machine`.
        if _has_commands(store):
            make = machine_for(store, data_dir, make)
        elif may_ask_peers and _is_joining(store, cluster):
            raise UnknownMachineError(store.owner.node_id)
        place = place_in(data_dir, store.owner)._replace(disk=disk)
        new_replica = partial(_new_replica, place, make, sessions, store.window)
        replica = new_replica()
        on_failure.callback(lambda: stored.close(replica.machine))
        is_on_disk = stored.durable_receipts(replica.machine) is not None
        archive = Archive(store, kept=KEPT_BESIDE_STORAGE) if is_on_disk else Archive(store)
        _check_class(replica, store, data_dir, cluster)
        ids = directory_ids(data_dir) | code_ids(replica.machine)
        check = _replay_checker(store, data_dir, cluster, disk)
        checked_replay = check(replica)
        trail_files = _keep_trail(replica, store, data_dir, disk)
        crash_watch = None
        if disk is None:
            crash_watch = CrashWatch(replica, data_dir, store.snapshot)
            on_failure.callback(crash_watch.close)
        snapshot_bytes = _snapshot_bytes_in_memory(store, is_on_disk=is_on_disk)
        with advising_on_memory(snapshot_bytes, store.log_bytes, memory.size):
            if checked_replay.has_recorded_votes and _may_refuse_upgrade(replica, store, cluster):
                _try_replay(check, new_replica(), archive)
            checked_replay.replay(archive.stored_chunks(CHUNK_BYTES))
        _check_schema(replica, checked_replay.former_handles)
        check_conversion(replica, store)
        checked_replay.finish()  # from here on, earlier releases refuse the directory
        repair_or_warn(replica, store, make, cluster.addresses)
        binding_file = BindingFile(data_dir.absolute(), disk)
        binding = binding_file.read(store.owner)
        peer_disks = _start_rollback_detection(archive)
        if crash_watch is not None:
            crash_watch.end_replay()
        on_failure.pop_all()
    return Recovered(
        archive,
        replica,
        peer_disks,
        binding_file,
        binding,
        memory,
        checked_replay,
        crash_watch,
        ids,
        Revocations(data_dir),
        partial(keep_classic_state, disk or real_disk(), data_dir.absolute(), store.owner.node_id),
        trail_files,
    )


def _keep_trail(
    replica: Replica[StateMachine], store: LogStore, data_dir: Path, disk: Disk | None
) -> TrailFiles:
    files = TrailFiles(disk or real_disk(), data_dir, store.owner.incarnation)
    executor_of(replica).keep_trail(Trail(files.add, files.saved_below))
    return files


def _new_replica(
    place: Place, make: Make[StateMachine], sessions: SessionLimits, window: int
) -> Replica[StateMachine]:
    make_here = made_on_the_loop(partial(stored.made_at, place, make))
    return Replica(make_here, limits=sessions, window=window, clock=time.monotonic)


def _replay_checker(
    store: LogStore, data_dir: Path, cluster: Cluster, disk: Disk | None
) -> Callable[[Replica[StateMachine]], CheckedReplay]:
    return partial(
        CheckedReplay,
        store=store,
        data_dir=data_dir,
        disk=disk,
        accepts_loss=cluster.accept_lost_commands,
        accepts_changes=cluster.accept_changed_replay,
    )


def _may_refuse_upgrade(replica: Replica[StateMachine], store: LogStore, cluster: Cluster) -> bool:
    converts = executor_of(replica).switch.mode is Mode.ONCE
    return converts and files_of(store).has_earlier_format and not cluster.accept_changed_replay


def _try_replay(
    check: Callable[[Replica[StateMachine]], CheckedReplay],
    replica: Replica[StateMachine],
    archive: Archive,
) -> None:
    """Check the last entries before a kill now, while the earlier release can still open them."""
    trial = check(replica)
    try:
        trial.replay(archive.stored_chunks(CHUNK_BYTES))
        trial.replay_votes()
    finally:
        stored.close(replica.machine)


def _check_class(
    replica: Replica[StateMachine], store: LogStore, data_dir: Path, cluster: Cluster
) -> None:
    """Before the replay, refuse a class that does not fit this log, and warn of its mistakes."""
    own = own_machine(replica.machine)
    check_identity(type(own))
    _check_mode(replica, store, cluster)
    _check_machine(store, data_dir, name_of(replica.machine))
    for warning in [*collisions_of(own), *warnings_of(type(own))]:
        log.warning(warning)


def _check_mode(replica: Replica[StateMachine], store: LogStore, cluster: Cluster) -> None:
    """Refuse a new cluster whose class does not fit its first entry."""
    switch = executor_of(replica).switch
    is_new = not _has_commands(store) and not _is_joining(store, cluster)
    if is_new and switch.mode is not Mode.ONCE and starts_with_records(store):
        raise MisuseError(
            "this cluster was created for a class that runs on its leader only, which this machine "
            f"does not. Start the node with that class, as in --with my.py:{store.machine}. Or, if "
            "no node has any commands yet, create the cluster again, with empty data directories"
        )


def _check_schema(replica: Replica[StateMachine], former_handles: tuple[str, ...]) -> None:
    """Raise `MisuseError` if the class would misread the stored state."""
    recorded = recorded_of(replica.machine)
    if recorded is not None:
        for warning in check_edits(recorded, level_of(replica), former_handles):
            log.warning("%s", warning)


def _is_joining(store: LogStore, cluster: Cluster) -> bool:
    return store.owner.node_id in cluster.joining or is_joiner(store.owner.incarnation)


def _start_rollback_detection(archive: Archive) -> PeerDisks:
    store = archive.store
    peer_disks = PeerDisks(store.note(), (store.owner.node_id, store.owner.incarnation))
    run_number = 1 + secrets.randbits(62)  # identifies this run of the node; 0 is reserved
    try:
        save_positions = peer_disks.start(run_number, began=store.began)
        save_positions(archive)
    except FullError:  # a node must be able to start on a full disk
        peer_disks.start_failed()
    return peer_disks


def _check_machine(store: LogStore, data_dir: Path, machine: str) -> None:
    """Check that the log belongs to this state machine, because another could misread it.

    While the log has no commands, a node that was started with the wrong machine can switch.
    """
    if store.machine == machine:
        return
    if store.machine and _has_commands(store):
        raise OtherMachineError(data_dir, store.machine, machine)
    store.belong_to(machine)


def _snapshot_bytes_in_memory(store: LogStore, *, is_on_disk: bool) -> int:
    """Return how much of the snapshot is known to be loaded into memory."""
    if store.snapshot is None:
        return 0
    if is_on_disk and not is_partial(store.snapshot):  # its rows are streamed to the storage
        return 0
    return store.snapshot.size


def _has_commands(store: LogStore) -> bool:
    """Whether the log may have commands. Accepted ones count: `chosen_below` may lag on disk."""
    if store.chosen_below > 1 or store.snapshot is not None:
        return True
    votes = [vote for vote in store.state.votes if isinstance(vote, Proposal)]
    accepted = [vote for vote in votes if isinstance(vote.value, Commands)]
    chosen = store.entries(0, 1)
    return not all(is_only_origin(proposal.value) for proposal in [*chosen, *accepted])
