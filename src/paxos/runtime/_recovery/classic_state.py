"""The data directory's side of the boundary: checks at the start, and the copy of the old state."""

import logging
from pathlib import Path
from typing import Final

from paxos._engine.storage.classic_copy import KeepClassicState
from paxos.durable.disk import Disk
from paxos.durable.errors import StorageError
from paxos.log.entries import Commands
from paxos.messages import Proposal
from paxos.runtime._driver.disk_thread import on_the_loop
from paxos.runtime._recovery.earlier_database import files_to_keep, request_keeping
from paxos.runtime._recovery.earlier_state import copy_log
from paxos.state_machine._calls.sessions import ClientRequest, StartRecords, decode_requests
from paxos.state_machine._classes.application import StateMachine, name_of
from paxos.state_machine._classes.mode import Mode
from paxos.state_machine._database.storage import STORAGE_DIR
from paxos.state_machine._errors import is_from_signal, words
from paxos.state_machine._fenced_calls import is_for_objects
from paxos.state_machine._once.recorded import recorded_of
from paxos.state_machine._once.switch import SwitchError, is_own_active
from paxos.state_machine._replica.executor import SWITCHES
from paxos.state_machine._replica.replica import Replica, executor_of
from paxos.store._log_store import LogStore
from paxos.store._task_results import TaskRefusedError

CLASSIC_STATE: Final = "classic-state"
"""The subdirectory with the snapshot and the log from before the conversion."""

log = logging.getLogger("paxos.runtime")


def keep_classic_state(disk: Disk, data_dir: Path, node_id: str, task: KeepClassicState) -> None:
    """Copy the snapshot and the log. This call blocks, and raises `TaskRefusedError`."""
    storage = data_dir / STORAGE_DIR
    try:
        copy_log(disk, data_dir, CLASSIC_STATE)
        if task.with_database and storage.is_dir() and not files_to_keep(storage):
            request_keeping(data_dir)
    except (OSError, StorageError) as error:
        raise TaskRefusedError(
            f"the converted state is not saved, because the old one cannot be copied to "
            f"{data_dir / CLASSIC_STATE}: {error}. Free some disk space"
        ) from error
    log.info("%s keeps its state from before the conversion in %s", node_id, CLASSIC_STATE)


def starts_with_records(store: LogStore) -> bool:
    """Whether the first entry, which this log must still have, is known to start records."""
    entries = [proposal.value for proposal in store.entries(0, 1)]
    return any(
        isinstance(entry, Commands) and StartRecords() in decode_requests(entry.commands)
        for entry in entries
    )


def check_conversion(replica: Replica[StateMachine], store: LogStore) -> None:
    """Raise `SwitchError` if this node would stop at a boundary, or before it.

    By then, the directory would have this release's format, and all members might stop alike.
    """
    switch = executor_of(replica).switch
    machine = replica.machine
    if recorded_of(machine) is not None or not is_own_active(machine):
        return
    if _has_old_call_in_votes(store) and switch.why_no_replay:
        raise SwitchError(switch.why_no_replay)
    if switch.mode is Mode.ONCE and replica.applied_below:
        _try_conversion(replica)


def _has_old_call_in_votes(store: LogStore) -> bool:
    for vote in store.state.votes:
        if isinstance(vote, Proposal) and isinstance(vote.value, Commands):
            for request in decode_requests(vote.value.commands):
                if isinstance(request, SWITCHES):
                    return False
                if isinstance(request, ClientRequest) and not is_for_objects(request.command):
                    return True
    return False


def _try_conversion(replica: Replica[StateMachine]) -> None:
    switch = executor_of(replica).switch
    try:
        steps = switch.tree_of(replica.machine, switch.new_boundary(is_unanimous=False))
        while on_the_loop(lambda: next(steps, True) is None):
            pass
    except Exception as error:
        if is_from_signal(error) or isinstance(error, MemoryError):
            raise
        raise SwitchError(
            f"the state of {name_of(replica.machine)} cannot be converted: {words(error)}. The "
            "data directory is unchanged. To start anyway, set `runs_on_every_node = True` in the "
            "class"
        ) from error
