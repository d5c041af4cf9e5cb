"""Recovers the state that a release without heap checks had: see `heap_checks`."""

import logging
from collections.abc import Collection
from functools import partial

from paxos._history.heap_checks import CHECKS_HEAPS, AmbiguousCommandError, without_heap_checks
from paxos._history.rules import objects_version_of
from paxos.durable import FullError
from paxos.errors import MisuseError
from paxos.log.entries import NO_OP, Commands
from paxos.messages import Proposal, ProposalID
from paxos.runtime._driver.disk_thread import on_the_loop
from paxos.runtime._driver.loading import (
    apply_in_steps,
    made_on_the_loop,
    read_on_the_loop,
    replay,
    restored,
)
from paxos.state_machine._classes.application import StateMachine
from paxos.state_machine._errors import MachineError
from paxos.state_machine._privacy import for_log
from paxos.state_machine._replica.replica import Make, Replica
from paxos.state_machine._replica.snapshots import (
    CHUNK_BYTES,
    Description,
    SnapshotError,
    encode_description,
)
from paxos.store._archive import Archive
from paxos.store._log_store import LogStore

log = logging.getLogger("paxos.runtime")


def repair_or_warn[M: StateMachine](
    replica: Replica[M], store: LogStore, make: Make[M], node_ids: Collection[str]
) -> None:
    """Handle the ambiguous commands of a replica that has just replayed its store."""
    if _ambiguous_commands(replica) and len(node_ids) == 1 and _ran_once_alone(store):
        try:
            _repair(replica, store, make)
        except (MachineError, SnapshotError, FullError) as error:
            reason = for_log(str(error), error)
            log.warning("%s cannot recover its earlier state: %s", store.owner.node_id, reason)
    warn_of_ambiguous_commands(replica, store.owner.node_id)


def warn_of_ambiguous_commands[M: StateMachine](replica: Replica[M], node_id: str) -> None:
    """Log the replayed commands that an earlier release may have applied with another effect."""
    for error in _ambiguous_commands(replica):
        replica.mistakes.remove(error)
        log.error("%s may have lost acknowledged commands: %s", node_id, for_log(str(error), error))


def require_unchecked_past[M: StateMachine](replica: Replica[M]) -> None:
    """Raise `MisuseError` if no release without heap checks can have applied this log."""
    if replica.origin is not None and replica.origin.objects >= CHECKS_HEAPS:
        raise MisuseError("this cluster has always checked heaps: omit --no-heap-checks")


def checked_snapshot[M: StateMachine](replica: Replica[M]) -> tuple[Description, list[bytes]]:
    """Take a snapshot. Raises `SnapshotError` if a heap still contains an invalid value."""
    try:
        stream = on_the_loop(replica.snapshot)
        chunks = list(read_on_the_loop(stream))
        restored(replica, stream.description, chunks)
    except (MachineError, SnapshotError) as error:
        raise SnapshotError(
            f"a heap still contains an invalid value ({error}). Widen its annotation, as in "
            "`int | float`"
        ) from error
    return stream.description, chunks


def _ambiguous_commands[M: StateMachine](replica: Replica[M]) -> list[AmbiguousCommandError]:
    return [error for error in replica.mistakes if isinstance(error, AmbiguousCommandError)]


def _ran_once_alone(store: LogStore) -> bool:
    """Whether only the process that created this log has applied it. A restart ends a ballot."""
    node_id = store.owner.node_id
    configurations = store.state.configurations
    voters = [(start, members.quorums.members) for start, members in configurations.steps]
    return voters == [(0, (node_id,))] and store.state.promised == ProposalID(1, node_id)


def _repair[M: StateMachine](replica: Replica[M], store: LogStore, make: Make[M]) -> None:
    """If an older release created the log, replace it with a snapshot of that release's state."""
    make_unchecked = made_on_the_loop(partial(without_heap_checks, make))
    earlier = Replica(make_unchecked, limits=replica.limits, window=store.window)
    replay(earlier, store, Archive(store).stored_chunks(CHUNK_BYTES))
    for vote in store.state.votes:  # those of the only member are chosen
        if not isinstance(vote, Proposal) or not isinstance(vote.value, Commands):
            return
        apply_in_steps(earlier, [vote.value])
    if not 0 < objects_version_of(earlier.machine, earlier.origin) < CHECKS_HEAPS:
        return
    # A snapshot that is ahead of the log discards it, so no later member replays the entries.
    apply_in_steps(earlier, [NO_OP])
    description, chunks = checked_snapshot(earlier)
    repaired = restored(replica, description, chunks)
    store.save_snapshot(
        description.chosen_below,
        description.configurations,
        chunks,
        description=encode_description(description),
    )
    on_the_loop(partial(replica.install, repaired))
    replica.mistakes.clear()
    log.warning("%s has kept commands that left invalid values in a heap", store.owner.node_id)
