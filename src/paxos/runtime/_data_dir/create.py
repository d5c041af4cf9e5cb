"""The folder of a node: a durable store that holds its state as bytes."""

from __future__ import annotations

import secrets
from collections.abc import Callable
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from paxos import durable
from paxos._compat import compatible
from paxos.codec.decision import STATE_OVERHEAD, MalformedError, decode_state, encode_state
from paxos.durable.segment_files import is_of_a_log
from paxos.durable.segments import SECRET_BYTES
from paxos.errors import MisuseError
from paxos.log.entries import Configurations
from paxos.messages import NOTHING_ACCEPTED
from paxos.node import DurableState
from paxos.runtime.cluster_file import Cluster
from paxos.store import LogStore, create_log_store, open_log_store


@compatible
def create_store(
    cluster: Cluster,
    node_id: str,
    data_dir: Path | str,
    *,
    draw: Callable[[], str] = lambda: secrets.token_hex(8),
    draw_secret: Callable[[], bytes] = lambda: secrets.token_bytes(SECRET_BYTES),
    disk: durable.Disk | None = None,
) -> durable.Owner:
    """Create the folder of a node that has never run. Nothing else ever creates one.

    Do this once for each node. A node whose folder is lost has broken its promises, and must not
    return under its old ID. `draw` returns its incarnation, which all nodes may know; `draw_secret`
    a secret for the folder of a log. `disk` holds the folder, if it is not on this computer's disk.
    Raises the errors of `durable.init`.
    """
    data_dir = Path(data_dir)
    if cluster.is_log:
        return _create_log_store(cluster, node_id, data_dir, draw(), draw_secret(), disk)
    owner = durable.Owner(cluster.name, cluster.require(node_id), draw())
    initial = encode_state(DurableState())
    durable.init(data_dir, owner, initial=initial, slot_bytes=cluster.slot_bytes, disk=disk)
    return owner


def _create_log_store(
    cluster: Cluster,
    node_id: str,
    data_dir: Path,
    incarnation: str,
    secret: bytes,
    disk: durable.Disk | None,
) -> durable.Owner:
    """Create the folder of a node of a log."""
    owner = durable.Owner(cluster.name, cluster.require(node_id), incarnation)
    configurations = Configurations.fixed(cluster.founding)
    window = cluster.log_limits.window
    create_log_store(data_dir, owner, configurations, window=window, secret=secret, disk=disk)
    return owner


@dataclass(frozen=True, slots=True)
class Inspection:
    """The contents of a folder: the report of its store, and its durable state."""

    report: durable.Report
    state: DurableState[bytes] | None
    problem: str | None
    """Why the state cannot be read although the store is sound, or None."""

    @property
    def is_sound(self) -> bool:
        """Whether a node could start from this folder and keep its promises."""
        return self.state is not None


@compatible
def inspect_store(data_dir: Path | str) -> Inspection:
    """Inspect a node's folder without changing a byte of it.

    While its node runs, the folder may change during the inspection; `report.locked` tells.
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
                f"{data_dir} belongs to cluster {owner.cluster}, not {cluster.name}: name another"
            )
        cluster.require(owner.node_id)
        if is_of_a_log(store.state):
            raise MisuseError(
                f'{data_dir} belongs to a node of a log: write mode = "log" in the cluster.toml'
            )
        _require_room(store, data_dir, cluster)
    except MisuseError:
        store.close()
        raise
    return store


def open_log_memory(data_dir: Path, cluster: Cluster, disk: durable.Disk | None = None) -> LogStore:
    """Open the store of a node of a log.

    Raises the errors of `open_log_store`, and `MisuseError` for a store of another cluster, of a
    node that this cluster does not have, or with another window.
    """
    cluster.require_log()
    try:
        store = open_log_store(data_dir, cluster=cluster.name, disk=disk)
    except durable.LockedError as error:  # perhaps by a notebook whose cell runs again
        error.add_note("If this program has started the node before, first end that block")
        raise
    try:
        cluster.require(store.owner.node_id)
        if store.window != cluster.log_limits.window:
            raise MisuseError(
                f"{data_dir} has a window of {store.window} slots, which can never change"
            )
    except MisuseError:
        store.close()
        raise
    return store


def _require_room(store: durable.Store, data_dir: Path, cluster: Cluster) -> None:
    """Refuse a store without room for the largest value, before such a value stops the node."""
    if store.capacity < cluster.value_bytes + STATE_OVERHEAD:
        raise MisuseError(
            f"{data_dir} has no room for values of {cluster.value_bytes} bytes: keep value_bytes"
        )
    with suppress(MalformedError):  # the caller reads the state, and reports this error
        accepted = decode_state(store.state).accepted
        if accepted is not NOTHING_ACCEPTED and len(accepted.value) > cluster.value_bytes:
            raise MisuseError(
                f"{data_dir} holds a value of {len(accepted.value)} bytes, and this cluster allows"
                f" {cluster.value_bytes}: do not lower value_bytes"
            )
