"""Creating a backup from a running cluster or from the data directories of its nodes."""

import asyncio
import errno
import logging
import os
import secrets
import ssl
import time
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import AsyncExitStack, ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Final
lazy from tempfile import gettempdir

from paxos import durable
from paxos._engine.cluster.identity import cluster_id_of
from paxos._engine.divergence.findings import Difference
from paxos._engine.pacing.defaults import DEFAULT_TIMEOUT
from paxos._engine.pacing.timeouts import stretched
from paxos._engine.storage.storage_upkeep import is_partial
from paxos._history.heap_checks import without_heap_checks
from paxos._history.heap_repair import (
    checked_snapshot,
    require_unchecked_past,
    warn_of_ambiguous_commands,
)
from paxos._wire.rpc import SnapshotPart
from paxos.durable.disk import Directory, real_disk
from paxos.durable.errors import CorruptError, StorageError
from paxos.durable.segment_files import Manifest, is_of_a_log
from paxos.durable.store import STATE_FILE
from paxos.errors import FaultError, MisuseError
from paxos.runtime._backup.conversion import (
    describe_other_conversion,
    merge_across_seal,
    require_class,
)
from paxos.runtime._backup.database import database_in, pinned
from paxos.runtime._backup.first_run import check_replay, why_distrusted
from paxos.runtime._backup.format import (
    BackupError,
    File,
    regular_path,
    without_sessions,
    write_backup,
    write_stream,
)
from paxos.runtime._backup.merge import Merged, UnmatchedEntryError, require_one_cluster
from paxos.runtime._backup.metadata import LogBackup
from paxos.runtime._backup.round_trip import checked_chunks
from paxos.runtime._backup.scratch import scratch_dir
from paxos.runtime._backup.survivor import Survivor, newest_state
from paxos.runtime._client.inquiries import ask_applied_below, ask_metrics
from paxos.runtime._client.log_client import LogClient
from paxos.runtime._config.cluster_file import Cluster
from paxos.runtime._data_dir.machine import machine_for_entries
from paxos.runtime._errors import OverloadedError, UnreachableError
from paxos.runtime._message_network.network import MessageNetwork
from paxos.runtime._message_network.settings import on_network
from paxos.runtime._process.private_files import for_owner_only
from paxos.state_machine._calls.sessions import DEFAULT_LIMITS, SessionLimits
from paxos.state_machine._classes.application import StateMachine, name_of
from paxos.state_machine._disk.stored import is_ahead, skip_ahead
from paxos.state_machine._replica.replica import Make, Replica, level_of
from paxos.state_machine._replica.snapshots import Digest, SnapshotError, decode_description
from paxos.store import open_log_store
from paxos.store._anchor import Anchor, decode_anchor
from paxos.store._snapshot_info import SnapshotInfo

SNAPSHOT_TIMEOUT: Final = 300.0
"""The default timeout for a node to take a snapshot, in seconds."""

MAX_COPIES: Final = 10
"""The maximum number of attempts to get a consistent copy of a data directory."""

SAVE_DELAYS: Final = (0.1, 0.5, 2.5)
"""Seconds to wait, each time, for a running node to save the entries that its database has."""

PIECE_BYTES: Final = 64 << 10

MAX_DAMAGE_SHOWN: Final = 10

SALVAGE_ADVICE: Final = (
    "If no intact copy is left, add --salvage (or salvage=True) to save what can be verified"
)

log = logging.getLogger("paxos.runtime")


type _Rebuilt[M: StateMachine] = tuple[Replica[M], Merged, Difference | None]
"""A state, and how its replay differs from what the node has recorded."""


class _ReplacedError(FaultError):
    """The node switched to another snapshot during the transfer."""


async def create_backup(
    cluster: Cluster,
    file: File,
    *,
    node_id: str | None = None,
    tls: ssl.SSLContext | None = None,
    timeout: float = SNAPSHOT_TIMEOUT,
    network: MessageNetwork | None = None,
    client: LogClient | None = None,
) -> LogBackup:
    """Back up a running cluster without interrupting it.

    The backup contains the effects of all commands that were acknowledged before this call.

    Args:
        cluster: The cluster to back up.
        file: A path or an open binary stream. An existing backup at that path is replaced. If it
            may have data that the new one lacks, it is kept under another name, with a warning.
        node_id: The node that takes the snapshot. By default, any node. One that has lost its
            data directory needs no quorum, but may lack the latest commands.
        tls: A client context that overrides `[tls]` in the cluster file.
        timeout: Seconds that the node may take to create the snapshot.
        network: Your own network, to use instead of TCP.
        client: An open client to use, such as one from `LogServer.client`, which needs no socket.

    Returns:
        The backup's metadata.

    Raises:
        UnreachableError: No quorum is available, or the node is down.
        BackupError: The file cannot be written, or the snapshot is damaged.
        MisuseError: The cluster does not support backups, or `file` is a terminal or an existing
            file that is not a backup.
    """
    if not cluster.is_log:
        raise MisuseError("this is a single-decision cluster: only a log has backups")
    cluster = on_network(cluster, network, tls)
    short_timeout = min(timeout, stretched(DEFAULT_TIMEOUT, cluster.timing))
    async with AsyncExitStack() as stack:
        if node_id is not None:
            async with LogClient(cluster, node_id=node_id, pinned=True, tls=tls) as node:
                metrics = await ask_metrics(node, timeout=short_timeout)
                if metrics.has_lost_directory:
                    return await _rescue(node, cluster, file, timeout)
        if client is None:
            client = await stack.enter_async_context(LogClient(cluster, tls=tls))
        try:
            # This read is linearizable, so the slots below cover all acknowledged commands.
            applied_below = await ask_applied_below(client, timeout=short_timeout)
        except UnreachableError as error:
            raise UnreachableError(
                f"{error}. Start the missing nodes. If too many disks are lost, run `paxos backup "
                "--data-dir DIR FILE`, with one --data-dir for each remaining data directory. If a "
                "node is still running without its directory, run `paxos backup --node NODE FILE`"
            ) from error
        if node_id is None:
            return await _fetch(client, cluster, file, applied_below, timeout)
    source = LogClient(cluster, node_id=node_id, pinned=True, tls=tls)
    source.cluster_id = client.cluster_id
    async with source:
        return await _fetch(source, cluster, file, applied_below, timeout)


async def _rescue(node: LogClient, cluster: Cluster, file: File, timeout: float) -> LogBackup:
    """Save the state of a node that has lost its data directory. This needs no quorum."""
    status = await node.status()
    backup = await _fetch(node, cluster, file, status.applied_below, timeout)
    log.warning(
        "%s has lost its data directory, so this backup ends at slot %d, and may lack later "
        "writes. Back up each such node. If most have lost theirs, stop all nodes, and "
        "restore the backup with the most slots",
        status.node_id,
        backup.chosen_below,
    )
    return backup


async def _fetch(
    client: LogClient, cluster: Cluster, file: File, below: int, timeout: float
) -> LogBackup:
    """Stream a node's snapshot, which covers at least the slots before `below`, into a backup."""
    reader_id = secrets.randbits(62)
    while True:
        first_part = await client.snapshot_part(reader_id, below, offset=0, timeout=timeout)
        description = decode_description(first_part.description)
        status = await client.status()
        metadata = LogBackup(
            cluster=cluster.name,
            node_id=status.node_id,
            machine=first_part.machine,
            taken_at=int(time.time()),
            chosen_below=description.chosen_below,
            undecided=0,
            active_version=description.active_version,
            limits=description.limits,
            cluster_id=client.cluster_id,
            format_level=description.format_level,
        )
        stream = without_sessions(snapshot_chunks(client, first_part, reader_id, below, timeout))
        try:
            return await asyncio.to_thread(write_stream, file, metadata, stream)
        except _ReplacedError as error:  # the connection was lost, or too slow: start again
            if regular_path(file) is None:  # a stream or pipe cannot be rewound
                raise BackupError(
                    "the node replaced its snapshot during the backup, so the output is "
                    "incomplete. Back up again; if the pipe's reader is slow, write to a file "
                    "instead"
                ) from error


def snapshot_chunks(
    client: LogClient, first_part: SnapshotPart, reader_id: int, below: int, timeout: float
) -> Iterator[bytes]:
    """Return an iterator over a snapshot, for use outside the client's event loop thread."""
    loop = asyncio.get_running_loop()
    expected = decode_description(first_part.description)
    digest = Digest()

    async def part_at(offset: int) -> SnapshotPart:
        try:
            return await client.snapshot_part(reader_id, below, offset)
        except OverloadedError:  # the client has moved to a node that must take a snapshot first
            return await client.snapshot_part(reader_id, below, offset, timeout=timeout)

    def chunks() -> Iterator[bytes]:
        part = first_part
        while True:
            digest.add(part.data)
            yield part.data
            if digest.size >= expected.size or not part.data:
                break
            part = asyncio.run_coroutine_threadsafe(part_at(digest.size), loop).result()
            if part.description != first_part.description:
                raise _ReplacedError("the node has a newer snapshot")
        if digest.size != expected.size or digest.value() != expected.state_digest:
            raise BackupError("the node's snapshot does not match its digest: back up again")

    return chunks()


def machine_in(data_dir: Path) -> str:
    """Return the name of the state machine in a data directory, or "" if it has never run.

    Raises `MisuseError` if the directory does not belong to a log node.
    """
    return _anchor_in(data_dir).machine


def _anchor_in(data_dir: Path) -> Anchor:
    state = b""
    if (data_dir / STATE_FILE).is_file():
        with Directory(real_disk(), data_dir) as directory:
            state, _ = newest_state(directory)
    if not is_of_a_log(state):
        raise MisuseError(f"{data_dir} is not the data directory of a log node: check the path")
    manifest = Manifest.decode(data_dir, state)
    return decode_anchor(data_dir, manifest.label)


def create_backup_from_dir[M: StateMachine](
    data_dir: Path | str | Sequence[Path | str],
    file: File,
    make: Make[M],
    *,
    sessions: SessionLimits = DEFAULT_LIMITS,
    salvage: bool = False,
    check_heaps: bool = True,
) -> LogBackup:
    """Back up a node's data directory, whether or not the node is running. This call blocks.

    The directory is not modified. It is copied next to `file` (for a stream, to the temporary
    directory), and the copy is removed afterward.

    The backup includes the last entries that the node voted for, even if they are not known to be
    chosen, because omitting them could lose acknowledged commands. `LogBackup.undecided` counts
    them. Commands that only other nodes accepted are missing. With several directories or with
    `salvage`, what may be missing is logged as a warning.

    Args:
        data_dir: The node's data directory, or a list of directories of one cluster to merge.
        file: A path or an open binary stream, as in `create_backup`.
        make: Creates the state machine, as in `serve_log`.
        sessions: The session limits, used if the directory has no snapshot that records them.
        salvage: Save the newest state that can be verified, even if a directory is damaged. Stop
            the nodes first, because their directories are then read without a copy.
        check_heaps: False replays the log like releases before 0.6.0, in which `heapq` could push
            an invalid value. The changelog says when you need that.

    Returns:
        The backup's metadata.

    Raises:
        BackupError: The directory is damaged, its database is ahead of its log, its state could not
            be restored, or the file cannot be written.
        MisuseError: `data_dir` is not a data directory of this state machine, the directories
            belong to different clusters, or `file` is a terminal or an existing file that is not
            a backup.
    """
    paths = [data_dir] if isinstance(data_dir, str | os.PathLike) else data_dir
    result = rescue(
        [Path(path) for path in paths],
        file,
        make,
        sessions=sessions,
        salvage=salvage,
        check_heaps=check_heaps,
    )
    warnings = result.warnings() if salvage or len(paths) > 1 else result.differences
    for warning in warnings:
        log.warning("%s", warning)
    return result.backup


@dataclass(frozen=True)
class Rescue:
    """A backup of data directories, and what it may lack."""

    backup: LogBackup
    has_quorum: bool
    damage: list[str]
    known_below: int
    """The directories show that the log had reached this slot."""

    differences: Sequence[str] = ()
    """Warnings about states that differ from the one that clients saw."""

    def warnings(self) -> list[str]:
        """Describe the damage, and what may be missing."""
        lines = self.damage[:MAX_DAMAGE_SHOWN]
        if len(self.damage) > len(lines):
            lines.append(f"{len(self.damage) - len(lines)} more places are damaged")
        lines += self.differences
        if self.has_quorum:
            return lines
        saved_below = self.backup.chosen_below
        if saved_below < self.known_below:
            lines.append(f"Slots {saved_below} to {self.known_below - 1} could not be recovered")
        lines.append(
            "Acknowledged writes may be missing, because this is not a quorum of intact data "
            "directories. Commands that only other nodes had are missing. If other directories "
            "survive, merge them all into one backup: repeat --data-dir. An earlier backup may "
            "have more slots than this one: check it with `paxos inspect`"
        )
        return lines


def rescue[M: StateMachine](
    data_dirs: Sequence[Path],
    file: File,
    make: Make[M],
    *,
    sessions: SessionLimits = DEFAULT_LIMITS,
    salvage: bool = False,
    check_heaps: bool = True,
) -> Rescue:
    """Like `create_backup_from_dir`, but also return what the backup may lack."""
    if not data_dirs:
        raise MisuseError("there is nothing to back up: pass at least one data directory")
    with ExitStack() as stack:
        survivors = [
            stack.enter_context(read_directory(path, regular_path(file), salvage=salvage))
            for path in data_dirs
        ]
        furthest = max(survivors, key=lambda survivor: survivor.end)
        anchor = furthest.anchor
        make = machine_for_entries(anchor.machine, furthest.entries(), furthest.path, make)
        if not check_heaps:
            make = partial(without_heap_checks, make)
        limits = limits_of(survivors) or sessions
        new_replica = partial(Replica[M], make, limits=limits, window=anchor.window)
        machine_name = _require_machine(make(), survivors)
        require_one_cluster(survivors, new_replica)
        differences = _set_outvoted_aside(survivors)
        survivors.sort(key=lambda survivor: bool(why_distrusted(survivor)))
        rebuild = partial(_rebuild, new_replica, from_start=not check_heaps, salvage=salvage)
        replica, merged, difference = rebuild(survivors)
        if is_ahead(replica.machine) and not salvage:
            del replica  # and with it, its copy of the database
            replica, merged, difference = _rebuild_with_later_log(
                rebuild, survivors, regular_path(file)
            )
        if difference is not None and check_heaps:
            differences.append(_describe_replay(difference))
        warn_of_ambiguous_commands(replica, furthest.owner.node_id)
        if not check_heaps:
            _require_earlier_state(replica)
        damage = [line for survivor in survivors for line in survivor.damage]
        differences += describe_other_conversion(replica)
        if damage and not replica.applied_below:
            raise BackupError(
                "no backup was written, because neither a snapshot nor the start of the log is "
                f"intact: {damage[0]}. Add another data directory, or use an earlier backup"
            )
        if is_ahead(replica.machine):
            damage.insert(0, _salvage_database(replica))
            merged = merged._replace(has_quorum=False)
        chunks, problem = checked_chunks(replica.machine, make)
        if problem:
            damage.insert(0, _report_unrestorable(problem, salvage=salvage))
        metadata = LogBackup(
            cluster=furthest.owner.cluster,
            node_id=furthest.owner.node_id,
            machine=machine_name,
            taken_at=int(time.time()),
            chosen_below=replica.applied_below,
            undecided=merged.undecided,
            active_version=replica.machine.active_version,
            limits=replica.limits,
            cluster_id=cluster_id_of(replica, furthest.owner.cluster),
            is_suspect=bool(damage or differences),
            format_level=level_of(replica),
        )
        backup = write_backup(file, metadata, chunks)
    return Rescue(
        backup, merged.has_quorum, damage, max(furthest.end, backup.chosen_below), differences
    )


def _require_machine(machine: StateMachine, survivors: Sequence[Survivor]) -> str:
    """Return the name of a machine, if that can read these directories."""
    name = name_of(machine)
    for survivor in survivors:
        survivor.require_machine(name)
    require_class(machine, survivors)
    return name


def _set_outvoted_aside(survivors: Sequence[Survivor]) -> list[str]:
    """Use only the log of a node that is outvoted or damaged, unless no other was named."""
    causes = [(survivor, why_distrusted(survivor)) for survivor in survivors]
    has_other = not all(cause for _, cause in causes)
    warnings: list[str] = []
    for survivor, cause in causes:
        if not cause:
            continue
        result = "The backup may have that state: prefer the directory of another node"
        if has_other:
            survivor.snapshot = None
            result = "Only its log was used. To save its state, name no other directory"
        warnings.append(f"{cause}. {result}")
    return warnings


def _describe_replay(difference: Difference) -> str:
    return (
        f"The backup may not have the state that the node had: {difference}. If the class has "
        "changed, back up again with the one that the node ran"
    )


def _rebuild[M: StateMachine](
    new_replica: Callable[[], Replica[M]],
    survivors: Sequence[Survivor],
    *,
    from_start: bool,
    salvage: bool,
) -> _Rebuilt[M]:
    """Merge the logs, up to any entry that does not fit the database or a salvaged conversion."""
    replica = new_replica()
    merge = partial(merge_across_seal, survivors, from_start=from_start, salvage=salvage)
    check = check_replay(replica, max(survivors, key=lambda survivor: survivor.start))
    with suppress(UnmatchedEntryError):
        merged = merge(replica)
        return replica, merged, check.difference
    unmatched_slot = replica.applied_below
    replica = new_replica()
    return replica, merge(replica, below=unmatched_slot), None


def _rebuild_with_later_log[M: StateMachine](
    rebuild: Callable[[Sequence[Survivor]], _Rebuilt[M]],
    survivors: Sequence[Survivor],
    backup_path: Path | None,
) -> _Rebuilt[M]:
    """Wait until a running node has saved the entries that its database was ahead by."""
    data_dir = max(survivors, key=lambda survivor: survivor.start).path
    for delay in SAVE_DELAYS:
        if not durable.inspect(data_dir).locked:
            break
        time.sleep(delay)
        with read_directory(data_dir, backup_path) as later:
            later.snapshot = None  # its database could be ahead again
            replica, merged, difference = rebuild([*survivors, later])
        if not is_ahead(replica.machine):
            return replica, merged, difference
    raise BackupError(
        f"no backup was written, because the database in {data_dir} is ahead of its log, so its "
        "rows would not match the timers, jobs and shared objects. Add the directories of other "
        f"nodes with --data-dir, or back up the running cluster. {SALVAGE_ADVICE}"
    )


def _salvage_database[M: StateMachine](replica: Replica[M]) -> str:
    """Keep the commands that only the database has, and return what may be missing."""
    skip_ahead(replica.machine)
    return (
        f"The database is ahead of the log, which ends before slot {replica.applied_below}. Its "
        "rows are saved. Later timers, jobs and changes of shared objects may be missing, and "
        "timers and jobs that have run since may run again"
    )


def _report_unrestorable(problem: str, *, salvage: bool) -> str:
    if not salvage:
        raise BackupError(
            f"no backup was written, because it could not be restored: {problem}. Correct that, "
            "use another node, or add --salvage (or salvage=True) to write it anyway"
        )
    return f"This class cannot load the saved state: {problem}"


def _require_earlier_state[M: StateMachine](replica: Replica[M]) -> None:
    """Refuse the result of a replay without heap checks if it never existed, or cannot be used."""
    require_unchecked_past(replica)
    try:
        checked_snapshot(replica)
    except SnapshotError as error:
        raise BackupError(f"no backup was written, because {error}") from error


def limits_of(survivors: Sequence[Survivor]) -> SessionLimits | None:
    """Return the session limits that a snapshot records, if there is one."""
    for survivor in survivors:
        if survivor.anchor.snapshot is not None:
            return decode_description(survivor.anchor.snapshot.description).limits
    return None


@contextmanager
def read_directory(
    data_dir: Path, backup_path: Path | None = None, *, salvage: bool = False
) -> Generator[Survivor]:
    """Read a data directory. Without `salvage`, a node must be able to start from its copy."""
    if not (data_dir / STATE_FILE).is_file():
        raise MisuseError(f"{data_dir} is not the data directory of a node: check the path")
    with ExitStack() as stack:
        if salvage:
            path = data_dir
            copy_database = _pin_database(stack, data_dir, _snapshot_in(data_dir))
        else:
            path, copy_database = stack.enter_context(_copied(data_dir, backup_path))
        directory = stack.enter_context(Directory(real_disk(), path))
        survivor = Survivor(directory, data_dir)
        if copy_database is not None:
            survivor.copy_database = copy_database
        if survivor.damage and not salvage:
            raise BackupError(
                f"no backup was written, because {survivor.damage[0]}. {SALVAGE_ADVICE}"
            )
        yield survivor


def _snapshot_in(data_dir: Path) -> SnapshotInfo | None:
    with suppress(FaultError, MisuseError):  # reading the log gives a better error
        return _anchor_in(data_dir).snapshot
    return None


def _pin_database(
    stack: ExitStack, data_dir: Path, snapshot: SnapshotInfo | None
) -> Callable[[str], None] | None:
    """Pin the database, if the snapshot refers to it."""
    if snapshot is None or not is_partial(snapshot):
        return None
    database = database_in(data_dir)
    return None if database is None else stack.enter_context(pinned(database))


@contextmanager
def _copied(
    data_dir: Path, backup_path: Path | None
) -> Generator[tuple[Path, Callable[[str], None] | None]]:
    """Yield a sound copy of a directory, next to `backup_path` or else in the temporary directory.

    Its database must be between the snapshot and the end of the log, so it is pinned in between.
    A running node may replace its snapshot during the copy. In that case, copy again.
    """
    for attempt in range(1, MAX_COPIES + 1):
        with ExitStack() as stack:
            try:
                parent = Path(gettempdir()) if backup_path is None else backup_path.parent
                scratch = stack.enter_context(scratch_dir(parent))
            except OSError as error:
                place = "TMPDIR" if backup_path is None else backup_path.parent
                raise BackupError(
                    f"cannot create a temporary copy of {data_dir} in {place}: {error.strerror}"
                ) from error
            snapshot = _snapshot_in(data_dir)
            copy_database = _pin_database(stack, data_dir, snapshot)
            try:
                _copy(data_dir, scratch)
                open_log_store(scratch).close()
            except (StorageError, FileNotFoundError) as error:
                if attempt < MAX_COPIES and isinstance(error, (CorruptError, FileNotFoundError)):
                    continue
                # Name the user's directory in the message, because the copy will be gone.
                reason = str(error).replace(str(scratch), str(data_dir))
                reason = reason.replace(CorruptError.advice, SALVAGE_ADVICE)
                raise BackupError(f"no backup was written, because {reason}") from error
            except OSError as error:
                if error.errno in (errno.ENOSPC, errno.EDQUOT):
                    cause = f"cannot copy {data_dir} to {parent}: {error.strerror}"
                    raise OSError(error.errno, f"{cause}. Free space there") from error
                if error.errno != errno.EIO:
                    raise
                raise BackupError(
                    f"cannot copy {data_dir}: {error.strerror}. {SALVAGE_ADVICE}"
                ) from error
            if _snapshot_in(scratch) == snapshot:
                yield scratch, copy_database
                return
    raise BackupError(f"{data_dir} got a new snapshot during each copy: stop its node")


def _copy(data_dir: Path, target_dir: Path) -> None:
    """Copy a data directory that its node may be writing to.

    The log is append-only, so copying the newest bytes first ensures that only its tail can be
    missing. The state file is copied before the others, because it lists them.
    """
    names = [path.name for path in data_dir.iterdir() if path.is_file()]
    names.sort(reverse=True)
    names.sort(key=lambda name: name != STATE_FILE)
    for name in names:
        _copy_backward(data_dir / name, target_dir / name)


def _copy_backward(source: Path, target: Path) -> None:
    """Copy a file in pieces, from its end to its start."""
    with source.open("rb") as reader, open(target, "wb", opener=for_owner_only) as writer:
        size = reader.seek(0, os.SEEK_END)
        for start in reversed(range(0, size, PIECE_BYTES)):
            reader.seek(start)
            writer.seek(start)
            piece = reader.read(min(PIECE_BYTES, size - start))
            writer.write(piece)
