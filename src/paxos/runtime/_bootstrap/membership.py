"""Reads which cluster a data directory belongs to."""

from dataclasses import dataclass
from pathlib import Path

from paxos import durable
from paxos.log.entries import Configuration
from paxos.messages import NO_PROPOSAL
from paxos.runtime._bootstrap.first_start import BOOTSTRAP_DIR, inspect_bootstrap
from paxos.runtime._data_dir.inspect import inspect_log


@dataclass(frozen=True, slots=True)
class StoredMembership:
    """What a data directory records about its cluster. No setting can override it."""

    cluster: str
    node_id: str
    members: dict[str, str]
    """The address of each member, by node ID. It is empty if the members cannot be read.

    A restored directory has empty addresses until its first start.
    """

    has_log: bool
    """False until the initial members have bootstrapped the cluster."""

    is_blank: bool = False
    """Whether the directory has a log that has never received an entry or made a promise."""


def read_membership(data_dir: Path | str) -> StoredMembership | None:
    """Read the cluster of a log node's data directory, without modifying it. This call blocks.

    Returns:
        None if the directory is missing, or does not belong to a cluster yet.

    Raises:
        StorageError: The disk failed.
    """
    data_dir = Path(data_dir)
    inspection = inspect_log(data_dir)
    if inspection is None or inspection.report.owner is None:
        return _before_bootstrap(data_dir)
    owner = inspection.report.owner
    state = inspection.state
    if state is None:
        return StoredMembership(owner.cluster, owner.node_id, members={}, has_log=True)
    members = _addresses(state.configurations.newest)
    is_blank = state.promised == NO_PROPOSAL and not (state.chosen_below or state.ballot)
    return StoredMembership(owner.cluster, owner.node_id, members, has_log=True, is_blank=is_blank)


def _before_bootstrap(data_dir: Path) -> StoredMembership | None:
    record = inspect_bootstrap(data_dir)
    owner = durable.inspect(data_dir / BOOTSTRAP_DIR).owner
    if record is None or owner is None:
        return None
    if record.plan is not None:
        members = _addresses(record.plan.configuration)
    elif record.state:  # the digest of a backup
        members = dict.fromkeys(record.initial_members, "")
    else:
        return None
    return StoredMembership(owner.cluster, owner.node_id, members, has_log=False)


def _addresses(configuration: Configuration) -> dict[str, str]:
    return {member.node_id: member.address for member in configuration.members}
