"""Rebuilds the state of a cluster from its surviving data directories.

This is phase 1 of Paxos, with directories in place of promises: in each slot that is not known to
be chosen, the vote with the highest ballot wins. With a quorum of directories, that finds every
chosen entry. It ends at the first slot without a vote, because a command is acknowledged only once
all earlier slots are chosen.
"""

from collections.abc import Callable, Sequence
from itertools import combinations
from math import inf
from typing import Any, NamedTuple

from paxos.errors import FaultError, MisuseError
from paxos.log.entries import Change, Entry, is_joiner
from paxos.runtime._backup.format import BackupError
from paxos.runtime._backup.survivor import Survivor
from paxos.runtime._data_dir.machine import place_in
from paxos.state_machine._disk.stored import is_ahead
from paxos.state_machine._errors import MachineError
from paxos.state_machine._replica.replica import Replica, borrow_storage, executor_of
from paxos.state_machine._replica.snapshots import decode_description


class Merged(NamedTuple):
    """How far a merged state can be trusted."""

    undecided: int
    """How many of the last entries are not known to be chosen."""

    has_quorum: bool
    """Whether it has every acknowledged command, because a quorum has kept all its votes."""


class UnmatchedEntryError(BackupError):
    """An entry does not fit the state, as if a database has run other commands in its place."""


def merge(
    survivors: Sequence[Survivor],
    replica: Replica[Any],
    *,
    from_start: bool = False,
    below: float = inf,
) -> Merged:
    """Apply the newest snapshot and the entries after it to a new replica.

    With `from_start`, skip the snapshot if a log still has all its entries. The replica's
    database may still be ahead afterward, because a node can apply entries before it saves them.
    """
    newest = max(survivors, key=lambda survivor: survivor.start)
    covered = range(newest.start)
    if not (from_start and all(_chosen_entry(survivors, slot) is not None for slot in covered)):
        _load_snapshot(newest, replica)
    for survivor in survivors:
        # No entry lists the initial members, and a joining node has them only from its settings.
        knows_initial = not (survivor.anchor.snapshot or is_joiner(survivor.owner.incarnation))
        if knows_initial and not replica.applied_below:
            replica.configurations = survivor.anchor.configurations

    while replica.applied_below < below:
        entry = _chosen_entry(survivors, replica.applied_below)
        if entry is None:
            break
        _apply(replica, entry)

    chosen_below = replica.applied_below
    has_quorum = _has_quorum(survivors, replica)
    while replica.applied_below < below:
        entry = _highest_entry(survivors, replica.applied_below)
        if entry is None:
            break
        _apply(replica, entry)
        has_quorum = has_quorum and _has_quorum(survivors, replica)
        # Damage has hidden which entry was chosen. A wrong guess must not end up mid-log.
        if not has_quorum and _chosen_entry(survivors, replica.applied_below) is not None:
            break
    return Merged(replica.applied_below - chosen_below, has_quorum)


def _apply(replica: Replica[Any], entry: Entry[bytes]) -> None:
    try:
        replica.apply(replica.applied_below, entry)
    except MachineError as error:
        if is_ahead(replica.machine) or executor_of(replica).switch.has_other_digest:
            raise UnmatchedEntryError(str(error)) from error
        raise


def _load_snapshot(survivor: Survivor, replica: Replica[Any]) -> None:
    info = survivor.anchor.snapshot
    if info is None or survivor.snapshot is None:
        return
    if decode_description(info.description).is_partial:
        place = place_in(survivor.path, survivor.owner)
        borrow_storage(replica, place._replace(borrow=survivor.copy_database))
    try:
        replica.restore(decode_description(info.description), survivor.snapshot)
    except MisuseError as error:
        raise FaultError(f"the snapshot in {survivor.path} cannot be used: {error}") from error


def _chosen_entry(survivors: Sequence[Survivor], slot: int) -> Entry[bytes] | None:
    return _highest_entry([survivor for survivor in survivors if slot in survivor.chosen], slot)


def _highest_entry(survivors: Sequence[Survivor], slot: int) -> Entry[bytes] | None:
    votes = [survivor.vote(slot) for survivor in survivors]
    cast = [vote for vote in votes if vote is not None]
    return max(cast, key=lambda vote: vote.id).value if cast else None


def _has_quorum(survivors: Sequence[Survivor], replica: Replica[Any]) -> bool:
    """Whether the directories with all their votes form a phase-1 quorum in the next slot."""
    slot = replica.applied_below
    if not replica.configurations.steps or slot < replica.configurations.start:
        return False  # the members are unknown
    configuration = replica.configurations.at(slot)
    voters: list[str] = []
    for survivor in survivors:
        owner = survivor.owner
        listed = configuration.incarnation_of(owner.node_id)
        is_initial = listed == "" and not is_joiner(owner.incarnation)
        has_votes = survivor.has_all_votes and slot >= survivor.anchor.first_kept
        if has_votes and (is_initial or listed == owner.incarnation):
            voters.append(owner.node_id)
    return configuration.quorums.has_phase1(voters)


def require_one_cluster(
    survivors: Sequence[Survivor], new_replica: Callable[[], Replica[Any]]
) -> None:
    """Raise an error unless the directories are known to hold the same log.

    A name is no evidence of that. Without a cluster ID, they must know a common incarnation.
    """
    if len(survivors) == 1:
        return
    for one, other in combinations(survivors, 2):
        if one.owner.cluster != other.owner.cluster:
            raise _different_clusters(one, one.owner.cluster, other, other.owner.cluster)
    ids = {survivor: _cluster_id(survivor, new_replica()) for survivor in survivors}
    for one, other in combinations(survivors, 2):
        if ids[one] and ids[other]:
            if ids[one] != ids[other]:
                raise _different_clusters(one, ids[one], other, ids[other])
        elif _incarnations(one).isdisjoint(_incarnations(other)):
            raise MisuseError(
                f"nothing shows that {one.path} and {other.path} belong to the same cluster: "
                "check them with `paxos inspect`, and omit one"
            )
        for slot in sorted(one.chosen & other.chosen):
            if _highest_entry([one], slot) != _highest_entry([other], slot):
                raise BackupError(
                    f"{one.path} and {other.path} have different chosen entries in slot {slot}, "
                    "so they cannot be merged: back up each one separately"
                )


def _different_clusters(one: Survivor, one_id: str, other: Survivor, other_id: str) -> MisuseError:
    return MisuseError(
        f"{one.path} belongs to cluster {one_id}, but {other.path} belongs to {other_id}: pass "
        "only the data directories of one cluster"
    )


def _cluster_id(survivor: Survivor, replica: Replica[Any]) -> str:
    """Return the ID that a directory knows to be chosen, or an empty string."""
    _load_snapshot(survivor, replica)
    while replica.is_blank:
        entry = _chosen_entry([survivor], replica.applied_below)
        if entry is None:
            break
        replica.apply(replica.applied_below, entry)
    return "" if replica.origin is None else f"{replica.origin.cluster_id:016x}"


def _incarnations(survivor: Survivor) -> set[str]:
    members = list(survivor.anchor.configurations.members)
    for entry in survivor.entries():
        if isinstance(entry, Change):
            members += entry.configuration.members
    known = {member.incarnation for member in members if member.incarnation}
    return known | {survivor.owner.incarnation}
