"""Repairs a diverged node: installs the snapshot of another member in its data directory.

Only the replica is wrong, and not the log. So the node keeps its identity, promises and votes, as
it does when it fetches a snapshot to catch up.
"""

import asyncio
import secrets
from collections.abc import Iterable
from pathlib import Path
from typing import NamedTuple

from paxos._engine.storage.snapshot_taking import info_of
from paxos._wire.rpc import LogStatus
from paxos.durable.disk import Directory, Disk, real_disk
from paxos.durable.errors import LockedError
from paxos.errors import FaultError, MisuseError
from paxos.runtime._backup.create import snapshot_chunks
from paxos.runtime._backup.database import database_in
from paxos.runtime._client.log_client import LogClient
from paxos.runtime._config.cluster_file import Cluster
from paxos.runtime._data_dir.results import RESULTS_FILE
from paxos.runtime._data_dir.verdict import remove_verdict_file
from paxos.runtime._recovery.earlier_database import files_to_keep
from paxos.runtime._recovery.earlier_state import has_earlier_state
from paxos.runtime._recovery.kept_copies import keep_replaced_database, keep_state
from paxos.runtime._recovery.own_copy import forget_own_copy
from paxos.state_machine._database.storage import STORAGE_DIR
from paxos.state_machine._replica.snapshots import decode_description
from paxos.store import LogStore, open_log_store
from paxos.store._snapshot_info import SnapshotInfo


class Repaired(NamedTuple):
    """The result of a repair."""

    node_id: str
    chosen_below: int
    """The first slot after the new snapshot."""

    was_copied: bool
    """Whether the replaced state is now the earlier state. If not, the existing copy was kept."""


async def repair(cluster: Cluster, data_dir: Path, source: str, timeout: float) -> Repaired:
    """Give a stopped node the state of `source`. This blocks the event loop at times."""
    try:
        store = open_log_store(data_dir, cluster=cluster.name)
    except LockedError as error:
        raise MisuseError(f"{data_dir} is in use: stop its node first") from error
    with store:
        if source == store.owner.node_id:
            raise MisuseError(f"{data_dir} belongs to {source}: repair it from another member")
        async with LogClient(cluster, node_id=source, pinned=True) as client:
            status = await client.status()
            _require_member(store, data_dir, status)
            if status.applied_below < store.chosen_below and not status.leader:
                raise FaultError(
                    f"{source} is behind {data_dir}, and cannot catch up without a leader: start "
                    f"a quorum, wait until {source} has caught up, and repeat the repair"
                )
            below = max(store.chosen_below, status.applied_below)
            reader_id = secrets.randbits(62)
            first_part = await client.snapshot_part(reader_id, below, offset=0, timeout=timeout)
            info = info_of(decode_description(first_part.description), first_part.description)
            chunks = snapshot_chunks(client, first_part, reader_id, below, timeout)
            was_copied = await _install(store, data_dir, info, chunks)
    return Repaired(store.owner.node_id, info.chosen_below, was_copied)


def _require_member(store: LogStore, data_dir: Path, source: LogStatus) -> None:
    """Refuse the snapshot of another cluster, which would replace chosen entries."""
    owner = store.owner
    members = {(node_id, incarnation) for node_id, incarnation, _ in source.members}
    if (owner.node_id, "") in members:  # the leader records an initial member after its first vote
        raise MisuseError(
            f"{source.node_id} has not recorded the data directory of {owner.node_id} yet, so it "
            f"cannot recognize {data_dir}: check the path, run {owner.node_id} with a quorum for a "
            "few seconds, and repeat the repair"
        )
    if (owner.node_id, owner.incarnation) not in members:
        raise MisuseError(
            f"{source.node_id} does not list the node of {data_dir} as a member: check the path "
            "and the cluster, or add the node first"
        )


async def _install(
    store: LogStore, data_dir: Path, info: SnapshotInfo, chunks: Iterable[bytes]
) -> bool:
    """Replace the node's state, and return the result of `_set_state_aside`."""
    incoming = store.receive_snapshot(info)
    remaining = iter(chunks)
    try:
        # Only this thread uses the store, so that a cancellation can close it.
        while (chunk := await asyncio.to_thread(next, remaining, None)) is not None:
            incoming.add(incoming.wanted, chunk)
        was_copied = _set_state_aside(data_dir)
        forget_own_copy(data_dir)
    except BaseException:
        incoming.give_up()
        raise
    store.install(incoming)
    remove_verdict_file(data_dir)  # only now is the verdict outdated
    return was_copied


def _set_state_aside(data_dir: Path) -> bool:
    """Keep a copy of the losing side, and drop its results. Return whether the copy is new."""
    disk = real_disk()
    keep_replaced_database(data_dir)  # or its request would count for the present one
    was_copied = not _is_already_kept(disk, data_dir)
    if was_copied:
        keep_state(disk, data_dir)
    with Directory(disk, data_dir) as directory:
        directory.discard(RESULTS_FILE)
        directory.sync()
    return was_copied


def _is_already_kept(disk: Disk, data_dir: Path) -> bool:
    """Whether an earlier attempt has kept the losing side, and the node has not run since."""
    if not has_earlier_state(disk, data_dir):
        return False
    if database_in(data_dir) is not None:
        return bool(files_to_keep(data_dir / STORAGE_DIR))
    return not (data_dir / RESULTS_FILE).exists()
