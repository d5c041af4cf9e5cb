"""Backups: the state of a log in a file, from a running cluster or from the folder of one node."""

from __future__ import annotations

import asyncio
import secrets
import ssl
import time
from collections.abc import Generator, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Final, TypeVar

from paxos._compat import compatible
from paxos.durable.errors import CorruptError, StorageError
from paxos.durable.segment_files import Manifest, is_of_a_log
from paxos.durable.store import STATE_FILE, inspect
from paxos.engine.catch_up import catch_up
from paxos.engine.rpc import SnapshotPart
from paxos.errors import FaultError, MisuseError
from paxos.log.slots import LogState
from paxos.messages import NOTHING_ACCEPTED
from paxos.runtime._backup.format import (
    BackupError,
    File,
    LogBackup,
    regular_path,
    without_sessions,
    write_backup,
    write_stream,
)
from paxos.runtime._backup.scratch import scratch_dir
from paxos.runtime.client import UnreachableError
from paxos.runtime.cluster_file import Cluster
from paxos.runtime.log_client import DEFAULT_TIMEOUT, LogClient
from paxos.state_machine.application import StateMachine, UnknownCommandError, name_of
from paxos.state_machine.replica import Make, Replica, adapted
from paxos.state_machine.sessions import DEFAULT_LIMITS, SessionLimits
from paxos.state_machine.snapshots import (
    APPLIED_BELOW,
    CHUNK_BYTES,
    Digest,
    decode_description,
)
from paxos.store import LogStore, open_log_store
from paxos.store.anchor import decode_anchor
from paxos.store.archive import Archive

SNAPSHOT_TIMEOUT: Final = 300.0
"""How many seconds a node may take for a snapshot by default."""

MAX_COPIES: Final = 10
"""How often a folder is copied until a copy is whole."""

PIECE_BYTES: Final = 64 << 10

M = TypeVar("M", bound=StateMachine)


class _ReplacedError(FaultError):
    """The node sends another snapshot than before."""


@compatible
async def create_backup(
    cluster: Cluster,
    file: File,
    *,
    node_id: str | None = None,
    tls: ssl.SSLContext | None = None,
    timeout: float = SNAPSHOT_TIMEOUT,
) -> LogBackup:
    """Write a backup of a running cluster, which goes on meanwhile.

    It holds the effects of all commands that were acknowledged before this call. The state comes
    from `node_id`, or else from any node. That node takes a snapshot, which may last `timeout`
    seconds. `file` is a path or an open binary stream. Raises the errors of `LogClient` and
    `write_stream`.
    """
    if not cluster.is_log:
        raise MisuseError("this cluster makes one decision: only a log has backups")
    async with LogClient(cluster, tls=tls) as client:
        try:
            below = await client.ask(APPLIED_BELOW, timeout=min(timeout, DEFAULT_TIMEOUT))
        except UnknownCommandError as error:
            raise MisuseError(
                "this cluster runs an older version of the library, which gives no backups: "
                "back up the folder of one node"
            ) from error
        except UnreachableError as error:
            raise UnreachableError(
                f"{error}. Start the missing nodes. If too many disks are lost, back up each "
                "folder that is left: `paxos backup --data-dir DIR FILE`"
            ) from error
        if node_id is None:
            return await _fetch(client, cluster, file, below, timeout)
    async with LogClient(cluster, node_id=node_id, pinned=True, tls=tls) as client:
        return await _fetch(client, cluster, file, below, timeout)


async def _fetch(
    client: LogClient, cluster: Cluster, file: File, below: int, timeout: float
) -> LogBackup:
    """Have a node send its snapshot, and write it as it comes."""
    reader = secrets.randbits(62)
    while True:
        first = await client.snapshot_part(reader, below, 0, timeout=timeout)
        found = decode_description(first.description)
        about = LogBackup(
            cluster=cluster.name,
            node_id=(await client.status()).node_id,
            machine=first.machine,
            taken_at=int(time.time()),
            chosen_below=found.chosen_below,
            undecided=0,
            active_version=found.active_version,
            limits=found.limits,
        )
        stream = without_sessions(_chunks(client, first, reader, below))
        try:
            return await asyncio.to_thread(write_stream, file, about, stream)
        except _ReplacedError as error:  # the connection was lost, or too slow: start again
            if regular_path(file) is None:
                raise BackupError(
                    "the node replaced its snapshot meanwhile, so the output is incomplete. Back "
                    "up again; if the reader of the pipe is slow, write a file instead"
                ) from error


def _chunks(client: LogClient, first: SnapshotPart, reader: int, below: int) -> Iterator[bytes]:
    """Yield a snapshot on another thread than that of the client's event loop."""
    loop, wanted, digest = (
        asyncio.get_running_loop(),
        decode_description(first.description),
        Digest(),
    )

    def chunks() -> Iterator[bytes]:
        part = first
        while True:
            digest.add(part.data)
            yield part.data
            if digest.size >= wanted.size or not part.data:
                break
            asking = client.snapshot_part(reader, below, digest.size)
            part = asyncio.run_coroutine_threadsafe(asking, loop).result()
            if part.description != first.description:
                raise _ReplacedError("the node has a newer snapshot")
        if (digest.size, digest.value()) != (wanted.size, wanted.state_digest):
            raise BackupError("the node sent another state than it announced: back up again")

    return chunks()


def machine_in(data_dir: Path) -> str:
    """Return the name of the state machine whose log is in this folder, or "" before it has run.

    Raises `MisuseError` if it is not the folder of a node of a log.
    """
    state = inspect(data_dir).state
    if state is None or not is_of_a_log(state):
        raise MisuseError(f"{data_dir} is not the folder of a node of a log: name one")
    return decode_anchor(data_dir, Manifest.decode(data_dir, state).label).machine


@compatible
def create_backup_from_dir(
    data_dir: Path | str, file: File, make: Make[M], *, sessions: SessionLimits = DEFAULT_LIMITS
) -> LogBackup:
    """Write a backup of what is in a node's folder, whether the node runs or not. Blocks.

    `make` makes the state machine, as for `serve_log`. The folder stays as it is: a copy beside
    `file` is read, and then removed. For a stream, the copy is in the temporary directory.

    The last entries for which the node has voted are included, though nobody may know whether they
    were decided. Without them, acknowledged commands could be lost. `undecided` counts them.
    Commands that were acknowledged by other nodes alone are missing.

    Raises the errors of `open_log_store`, `Replica.apply` and `write_stream`.
    """
    with _copied(Path(data_dir), regular_path(file)) as store:
        make = adapted(make, store.machine)
        replica = Replica(make, limits=_limits_of(store) or sessions, window=store.window)
        machine = name_of(replica.machine)
        if store.machine not in {machine, ""}:
            raise MisuseError(f"{data_dir} holds the state of {store.machine}, not of {machine}")
        catch_up(replica, store, Archive(store).stored_chunks(CHUNK_BYTES))
        undecided = _apply_votes(replica, store.state)
        about = LogBackup(
            cluster=store.owner.cluster,
            node_id=store.owner.node_id,
            machine=machine,
            taken_at=int(time.time()),
            chosen_below=replica.applied_below,
            undecided=undecided,
            active_version=replica.machine.active_version,
            limits=replica.limits,
        )
        return write_backup(file, about, replica.machine.snapshot())


def _limits_of(store: LogStore) -> SessionLimits | None:
    snapshot = store.snapshot
    return None if snapshot is None else decode_description(snapshot.description).limits


def _apply_votes(replica: Replica[M], state: LogState[bytes]) -> int:
    """Apply the entries after the last one that is known to be decided. Return how many."""
    known_below = replica.applied_below
    while (vote := state.vote(replica.applied_below)) is not NOTHING_ACCEPTED:
        replica.apply(replica.applied_below, vote.value)
    return replica.applied_below - known_below


@contextmanager
def _copied(data_dir: Path, beside: Path | None) -> Generator[LogStore]:
    """Open a copy of a node's folder.

    If its node runs, it may replace its snapshot while the copy is made. Then another copy is made.
    """
    from tempfile import gettempdir  # noqa: PLC0415 - it is slow to import

    if not (data_dir / STATE_FILE).is_file():
        raise MisuseError(f"{data_dir} is not the folder of a node: name one")
    for attempt in range(1, MAX_COPIES + 1):
        with ExitStack() as stack:
            try:
                parent = Path(gettempdir()) if beside is None else beside.parent
                place = stack.enter_context(scratch_dir(parent))
            except OSError as error:
                raise BackupError(
                    f"cannot copy {data_dir} beside {beside or 'TMPDIR'}: {error.strerror}"
                ) from error
            try:
                _copy(data_dir, place)
                store = open_log_store(place)
            except (StorageError, FileNotFoundError) as error:
                if attempt < MAX_COPIES and isinstance(error, (CorruptError, FileNotFoundError)):
                    continue
                reason = str(error).replace(str(place), str(data_dir))
                raise BackupError(f"nothing was written, because {reason}") from error
            with store:
                yield store
                return


def _copy(data_dir: Path, to: Path) -> None:
    """Copy a node's folder while the node may write.

    The node appends to its log. So the newest bytes are copied first: whatever the copy lacks is at
    its end. The state file comes before all others, because it names them.
    """
    names = sorted((each.name for each in data_dir.iterdir() if each.is_file()), reverse=True)
    for name in sorted(names, key=STATE_FILE.__ne__):
        with (data_dir / name).open("rb") as old, (to / name).open("wb") as new:
            size = old.seek(0, 2)
            for start in reversed(range(0, size, PIECE_BYTES)):
                old.seek(start)
                new.seek(start)
                new.write(old.read(min(PIECE_BYTES, size - start)))
