"""What the boundary means for the backup of a data directory."""

from collections.abc import Sequence
from math import inf
from typing import Any

from paxos.errors import MisuseError
from paxos.log.entries import Commands
from paxos.runtime._backup.format import BackupError
from paxos.runtime._backup.merge import Merged, merge
from paxos.runtime._backup.survivor import Survivor
from paxos.state_machine._calls.combined import own_machine
from paxos.state_machine._calls.sessions import StartRecords, decode_requests
from paxos.state_machine._classes.application import StateMachine, name_of
from paxos.state_machine._declarations.backing import HEAD
from paxos.state_machine._once.switch import MissingClass, SwitchError
from paxos.state_machine._replica.replica import Replica, executor_of
from paxos.state_machine._replica.snapshots import machine_parts

_OTHER_STATE = "this class and this data give another state than a quorum has agreed on"


class NeedsClassError(MisuseError):
    """A directory cannot be read without the user's class."""


def require_class(machine: StateMachine, survivors: Sequence[Survivor]) -> None:
    """Raise `NeedsClassError` if the user's class is missing, but has calls or a state to read."""
    own = own_machine(machine)
    newest = max(survivors, key=lambda survivor: survivor.start)
    if isinstance(own, MissingClass) and not starts_with_records(newest):
        name = name_of(own)
        raise NeedsClassError(
            f"{newest.path} holds the state of your class {name}: specify its file, as in --with "
            f"my.py:{name}"
        )


def starts_with_records(survivor: Survivor) -> bool:
    """Whether a directory can be read without the user's class."""
    if survivor.snapshot is not None:
        return next(machine_parts(survivor.snapshot), b"").startswith(HEAD)
    entries = (entry for entry in survivor.entries() if isinstance(entry, Commands))
    first = next(entries, None)
    return first is not None and StartRecords() in decode_requests(first.commands)


def merge_across_seal(
    survivors: Sequence[Survivor],
    replica: Replica[Any],
    *,
    from_start: bool,
    salvage: bool,
    below: float = inf,
) -> Merged:
    """Like `merge`. Without `salvage`, a conversion must match the seal."""
    switch = executor_of(replica).switch
    switch.accepts_other_digest = salvage
    try:
        merged = merge(survivors, replica, from_start=from_start, below=below)
    except SwitchError as error:
        if not switch.has_other_digest:
            raise
        raise BackupError(
            f"no backup was written, because {_OTHER_STATE}. Use the class that ran before the "
            "upgrade, or the directory of another node, or add --salvage (or salvage=True) to "
            "write it anyway"
        ) from error
    return merged._replace(has_quorum=merged.has_quorum and not switch.has_other_digest)


def describe_other_conversion(replica: Replica[Any]) -> list[str]:
    """Return the warning for a salvaged conversion, if this is one."""
    if not executor_of(replica).switch.has_other_digest:
        return []
    warning = (
        f"The backup may be wrong, because {_OTHER_STATE}. Later changes were applied to it as "
        "far as they fit"
    )
    return [warning]
