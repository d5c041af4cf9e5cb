"""The log of a founder that begins with a backup.

A restored log is another log: its cluster has another name, and its first slot is higher than any
slot that a log reaches by itself. So clients and nodes of the lost log cannot take it for theirs,
and no session, token or position of the lost log comes again.
"""

from __future__ import annotations

import gc
import shutil
from functools import partial
from pathlib import Path
from secrets import token_bytes
from typing import Final

from paxos.durable import Owner
from paxos.durable.disk import LOCK_FILE, Directory, real_disk
from paxos.durable.errors import LockedError
from paxos.durable.segments import SECRET_BYTES
from paxos.durable.store import STATE_FILE
from paxos.engine.bootstrap import Founding
from paxos.engine.catch_up import info_of
from paxos.errors import MisuseError
from paxos.log.entries import Configurations
from paxos.runtime._backup.format import BackupChunks, read_backup, sync_folder
from paxos.runtime._data_dir.recover import OtherMachineError
from paxos.runtime.cluster_file import Cluster
from paxos.state_machine.application import StateMachine, name_of
from paxos.state_machine.replica import Make, Replica, adapted
from paxos.state_machine.snapshots import Description
from paxos.store import LogStore, create_log_store, open_log_store

BACKUP: Final = "backup"
"""The backup in a founder's subfolder `founding`."""

UNFINISHED: Final = "log"
"""The folder beside it in which the log is built."""


def begin_restored(
    data_dir: Path, place: Path, owner: Owner, founding: Founding, cluster: Cluster,
    make: Make[StateMachine],
) -> None:  # fmt: skip
    """Create the log of a founder in its folder. Blocks.

    `place` is the subfolder that has the backup. All founders have agreed on `founding`. After a
    crash, call it again: the folder gets its state file only when the whole log is there. Raises
    `MisuseError` and `FaultError` if this is another backup, or if the machine cannot load it.
    """
    with Directory(real_disk(), data_dir) as opened:
        # An earlier start may have been cancelled, while its thread still builds the log.
        if not opened.lock():
            raise LockedError(data_dir, "another start of this node is still at work")
        if not (data_dir / STATE_FILE).exists():
            _build(data_dir, place, owner, founding, cluster, make)


def _build(
    data_dir: Path, place: Path, owner: Owner, founding: Founding, cluster: Cluster,
    make: Make[StateMachine],
) -> None:  # fmt: skip
    unfinished, backup = place / UNFINISHED, place / BACKUP
    if unfinished.exists():
        shutil.rmtree(unfinished)
    first = Configurations.fixed(founding.configuration)
    window, secret = cluster.log_limits.window, token_bytes(SECRET_BYTES)
    create_log_store(unfinished, owner, first, window=window, secret=secret)
    with open_log_store(unfinished) as store:
        _load(store, backup, founding, make)
    gc.collect()  # a machine refers to itself, and the node now loads the same state again
    for each in unfinished.iterdir():
        if each.name not in {STATE_FILE, LOCK_FILE}:
            each.replace(data_dir / each.name)
    sync_folder(data_dir)
    (unfinished / STATE_FILE).replace(data_dir / STATE_FILE)
    sync_folder(data_dir)
    shutil.rmtree(unfinished)
    backup.unlink()


def _load(store: LogStore, backup: Path, founding: Founding, make: Make[StateMachine]) -> None:
    """Let an empty log begin with the state in this backup."""
    about, first_slot = read_backup(backup), founding.first_slot
    if about.id != founding.state:
        raise MisuseError(f"{backup} is not the backup of the other founders: restore it again")
    make = adapted(make, about.machine)
    replica: Replica[StateMachine] = Replica(make, limits=about.limits, window=store.window)
    machine = name_of(replica.machine)
    if machine != about.machine:
        raise OtherMachineError(backup, about.machine, machine)
    described = Description(
        chosen_below=first_slot,
        configurations=Configurations(((first_slot, founding.configuration),)),
        active_version=about.active_version,
        limits=about.limits,
        log_digest=about.digest,
        state_digest=about.digest,
        size=about.size,
    )
    replica.restore(described, BackupChunks(backup, about.size))
    replica.machine.run_kept(partial(replica.machine.begin_anew, first_slot))
    store.belong_to(machine)
    taking, incoming = replica.snapshot(), store.begin_snapshot()
    for chunk in taking:
        incoming.add(incoming.wanted, chunk)
    incoming.info = info_of(taking.description)
    store.install(incoming)
