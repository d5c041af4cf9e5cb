"""Creating and opening a node's data directory."""

import secrets
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from paxos import durable
from paxos.codec._decision import STATE_OVERHEAD, MalformedError, decode_state, encode_state
from paxos.durable.errors import ForeignError
from paxos.durable.segment_files import is_of_a_log
from paxos.durable.segments import SECRET_BYTES
from paxos.errors import MisuseError
from paxos.log.entries import JOINED_SUFFIX, Configurations
from paxos.messages import NOTHING_ACCEPTED
from paxos.node import DurableState
from paxos.runtime._config.cluster_file import Cluster
from paxos.runtime._process.git_ignore import hide_directory_from_git, hide_file_from_git
from paxos.store import LogStore, create_log_store, open_log_store


def _random_incarnation() -> str:
    return secrets.token_hex(8)


def create_store(
    cluster: Cluster,
    node_id: str,
    data_dir: Path | str,
    *,
    new_incarnation: Callable[[], str] = _random_incarnation,
    new_secret: Callable[[], bytes] = lambda: secrets.token_bytes(SECRET_BYTES),
    disk: durable.Disk | None = None,
) -> durable.Owner:
    """Create the data directory of a node that has never run.

    Call this once per node. A node that has lost its data directory has forgotten its promises, and
    must be removed from the members before it rejoins under its old ID.

    A log does not need this: pass `node_id` to `serve_log`, which is safer. A new log serves no
    clients until all its initial members have started.

    Args:
        cluster: The cluster that the node belongs to.
        node_id: The node's ID.
        data_dir: The directory to create.
        new_incarnation: Returns the node's incarnation, a random ID that is shared with its peers.
        new_secret: Returns a random secret for the write-ahead log.
        disk: The disk that holds the directory. By default, the local file system.

    Returns:
        The identity that was written to the directory.

    Raises:
        MisuseError: The node is not in the cluster file.
        StorageError: The directory is already in use, or cannot be written.
    """
    data_dir = Path(data_dir)
    incarnation = new_incarnation()
    if node_id in cluster.joining and new_incarnation is _random_incarnation:
        incarnation += JOINED_SUFFIX
    owner = durable.Owner(cluster.name, cluster.require(node_id), incarnation)
    users_files = set(data_dir.glob("*"))
    if cluster.is_log:
        members = Configurations.fixed(cluster.initial_configuration)
        window = cluster.log_limits.window
        create_log_store(data_dir, owner, members, window=window, secret=new_secret(), disk=disk)
    else:
        initial = encode_state(DurableState())
        durable.init(data_dir, owner, initial=initial, slot_bytes=cluster.slot_bytes, disk=disk)
    if disk is None:
        _hide_from_git(data_dir, users_files)
    return owner


def _hide_from_git(data_dir: Path, users_files: set[Path]) -> None:
    if not users_files:
        hide_directory_from_git(data_dir)
        return
    for path in sorted(set(data_dir.iterdir()) - users_files):
        hide_file_from_git(path)


@dataclass(frozen=True, slots=True)
class Inspection:
    """The contents of a data directory: its store's report and its durable state."""

    report: durable.Report
    state: DurableState[bytes] | None
    problem: str | None
    """Why the state cannot be read although the store is sound, or None."""

    @property
    def is_sound(self) -> bool:
        """Whether a node could start from this directory and keep its promises."""
        return self.state is not None


def inspect_store(data_dir: Path | str) -> Inspection:
    """Inspect a node's data directory without modifying it.

    If the node is running (`report.locked`), the directory may change during the inspection.
    """
    report = durable.inspect(data_dir)
    if report.state is None:
        return Inspection(report, None, report.what)
    try:
        return Inspection(report, decode_state(report.state), None)
    except MalformedError as fault:
        return Inspection(report, None, str(fault))


def open_store(data_dir: Path, cluster: Cluster) -> durable.Store:
    """Open the store of a node of this cluster.

    Raises the errors of `durable.open`, and `MisuseError` for a store of another cluster, or of a
    node that this cluster does not have.
    """
    store = durable.open(data_dir)
    owner = store.owner
    try:
        if owner.cluster != cluster.name:
            raise MisuseError(
                f"{data_dir} belongs to cluster {owner.cluster}, not {cluster.name}: check the path"
            )
        cluster.require(owner.node_id)
        if is_of_a_log(store.state):
            raise MisuseError(
                f'{data_dir} belongs to a log node: write mode = "log" in cluster.toml'
            )
        _check_capacity(store, data_dir, cluster)
        store.upgrade_format()  # last, so that a refused start leaves the format as it was
    except BaseException:
        store.close()
        raise
    return store


def open_node_log(data_dir: Path, cluster: Cluster, disk: durable.Disk | None = None) -> LogStore:
    """Open the store of a log node.

    Raises the errors of `open_log_store`, and `MisuseError` if the store has a different cluster or
    pipeline window, or its node is not in the cluster file.
    """
    cluster.require_log()
    try:
        store = open_log_store(data_dir, cluster=cluster.name, disk=disk)
    except durable.LockedError as error:  # for example, a notebook cell was run twice
        error.add_note("If this process already started the node, exit that block first")
        error.add_note("To use a running node, call `connect`. Under gunicorn, pass --preload")
        raise
    except ForeignError:
        require_cluster(data_dir, durable.inspect(data_dir, disk=disk).owner, cluster)
        raise
    try:
        cluster.require(store.owner.node_id)
        if store.window != cluster.log_limits.window:
            raise MisuseError(
                f"{data_dir} has a window of {store.window} slots, which can never change, but "
                f"this node uses {cluster.log_limits.window}"
            )
    except MisuseError:
        store.close()
        raise
    return store


def require_cluster(data_dir: Path, owner: durable.Owner | None, cluster: Cluster) -> None:
    """Raise `ForeignError`, with the remedies, if the directory belongs to another cluster."""
    if owner is not None and owner.cluster != cluster.name:
        raise ForeignError(
            data_dir,
            f"it belongs to cluster {owner.cluster!r}, not to {cluster.name!r}. Correct the "
            f"cluster name or the path. To join {cluster.name!r}, move this directory aside, and "
            "start with an empty data directory and joins = true. To keep the data under the new "
            "name, stop all nodes, and use `paxos backup --data-dir` and `paxos restore`",
        )


def _check_capacity(store: durable.Store, data_dir: Path, cluster: Cluster) -> None:
    """Reject a store that cannot hold the largest value, before such a value stops the node."""
    if store.capacity < cluster.value_bytes + STATE_OVERHEAD:
        raise MisuseError(
            f"{data_dir} has no room for values of {cluster.value_bytes} bytes: restore the "
            "previous value_bytes in the cluster file"
        )
    with suppress(MalformedError):  # the caller reads the state, and reports this error
        accepted = decode_state(store.state).accepted
        if accepted is not NOTHING_ACCEPTED and len(accepted.value) > cluster.value_bytes:
            raise MisuseError(
                f"{data_dir} holds a value of {len(accepted.value)} bytes, and this cluster allows"
                f" {cluster.value_bytes}: do not lower value_bytes"
            )
