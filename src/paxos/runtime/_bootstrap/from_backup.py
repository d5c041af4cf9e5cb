"""Creating an initial member's log from a backup.

A restored cluster is a new cluster. It has a different name, and its first slot is higher than any
slot that the old cluster could have reached. So clients and nodes of the lost cluster cannot
mistake it for theirs, and no session, fencing token or position is ever reused.
"""

import gc
import shutil
from functools import partial
from pathlib import Path
from secrets import token_bytes
from typing import Final

from paxos._engine.cluster.bootstrap import BootstrapPlan
from paxos._engine.storage.snapshot_taking import info_of
from paxos.durable import Owner
from paxos.durable.disk import LOCK_FILE, Directory, real_disk
from paxos.durable.errors import LockedError
from paxos.durable.segments import SECRET_BYTES
from paxos.durable.store import STATE_FILE
from paxos.errors import MisuseError
from paxos.log.entries import Configurations
from paxos.runtime._backup.format import BackupChunks, read_backup
from paxos.runtime._config.cluster_file import Cluster
from paxos.runtime._data_dir.machine import place_in
from paxos.runtime._driver.disk_thread import on_the_loop
from paxos.runtime._driver.loading import made_on_the_loop, read_on_the_loop, restore
from paxos.runtime._recovery.recover import OtherMachineError
from paxos.state_machine._calls.combined import Combined
from paxos.state_machine._classes.application import StateMachine, name_of
from paxos.state_machine._database.storage import STORAGE_DIR, Place
from paxos.state_machine._disk import stored
from paxos.state_machine._once.recorded import recorded_of
from paxos.state_machine._replica.replica import Make, Replica, adapted
from paxos.state_machine._replica.snapshots import Description
from paxos.store import LogStore, create_log_store, open_log_store

BACKUP: Final = "backup"
"""The backup file in the subdirectory `founding`."""

UNFINISHED: Final = "log"
"""The subdirectory of `founding` in which the restored log is built."""


def begin_restored(
    data_dir: Path,
    bootstrap_dir: Path,
    owner: Owner,
    plan: BootstrapPlan,
    cluster: Cluster,
    make: Make[StateMachine],
) -> None:
    """Create the log from the backup in `bootstrap_dir`. This call blocks.

    All initial members must have agreed on the plan. The call can be repeated after a crash,
    because the state file is moved into place last. Raises `MisuseError` or `FaultError` if the
    backup is not the agreed one, or the machine cannot load it.
    """
    with Directory(real_disk(), data_dir) as directory:
        # The thread of an earlier, cancelled start may still be building the log.
        if not directory.lock():
            raise LockedError(data_dir, "another start of this node is still in progress")
        if (data_dir / STATE_FILE).exists():
            return  # an earlier call has already created the log
        build_dir = bootstrap_dir / UNFINISHED
        backup = bootstrap_dir / BACKUP
        if build_dir.exists():
            shutil.rmtree(build_dir)
        create_log_store(
            build_dir,
            owner,
            Configurations.fixed(plan.configuration),
            window=cluster.log_limits.window,
            secret=token_bytes(SECRET_BYTES),
        )
        with open_log_store(build_dir) as store:
            _load(store, backup, plan, make, place_in(build_dir, owner))
        gc.collect()  # free the machine's reference cycles before the node loads the same state
        # The state file makes the log valid, so move it only once the others are durable.
        for file in build_dir.iterdir():
            if file.name not in {STATE_FILE, LOCK_FILE, STORAGE_DIR}:
                file.replace(data_dir / file.name)
        directory.sync()
        (build_dir / STATE_FILE).replace(data_dir / STATE_FILE)
        directory.sync()
        shutil.rmtree(build_dir)
        backup.unlink()


def _begin_new_cluster(machine: StateMachine, position: int) -> None:
    """Run `on_new_cluster`, or leave it to the first leader, if only a leader runs commands."""
    recorded = recorded_of(machine)
    if recorded is None:
        # Run the hook like a command, so that its changes become part of the snapshot.
        machine.run_kept(partial(machine.on_new_cluster, position))
        return
    recorded.begin_new_cluster(position)
    if isinstance(machine, Combined):
        machine.on_new_cluster(position)


def _load(
    store: LogStore, backup: Path, plan: BootstrapPlan, make: Make[StateMachine], place: Place
) -> None:
    """Install the state in this backup as the first snapshot of an empty log."""
    metadata = read_backup(backup)
    first_slot = plan.first_slot
    if metadata.id != plan.state:  # `state` identifies the agreed backup
        raise MisuseError(
            f"{backup} differs from the backup of the other members: restore it again"
        )
    make = made_on_the_loop(partial(stored.made_at, place, adapted(make, metadata.machine)))
    replica: Replica[StateMachine] = Replica(make, limits=metadata.limits, window=store.window)
    machine_name = name_of(replica.machine)
    if machine_name != metadata.machine:
        raise OtherMachineError(backup, metadata.machine, machine_name)
    description = Description(
        chosen_below=first_slot,
        configurations=Configurations(((first_slot, plan.configuration),)),
        active_version=metadata.active_version,
        limits=metadata.limits,
        log_digest=metadata.digest,  # there are no entries yet, so start from the state's digest
        state_digest=metadata.digest,
        size=metadata.size,
        format_level=metadata.format_level,
    )
    restore(replica, description, BackupChunks(backup, metadata.size))
    on_the_loop(partial(_begin_new_cluster, replica.machine, first_slot))
    store.belong_to(machine_name)

    # Store the result in the same way as a snapshot that arrives from a peer.
    stream = on_the_loop(replica.snapshot)
    incoming = store.begin_snapshot()
    for chunk in read_on_the_loop(stream):
        incoming.add(offset=incoming.wanted, data=chunk)
    incoming.info = info_of(stream.description)
    store.install(incoming)
    stored.close(replica.machine)
