"""The names under which the `Timers` and `Outbox` attributes of a class keep timers and jobs."""

from paxos.state_machine._evaluation.schema import Handle
from paxos.state_machine._levels import LEVEL_2
from paxos.state_machine._once.recorded import Recorded


def names_in_force(recorded: Recorded, level: int) -> dict[str, str]:
    """Return the name for each attribute. The first command at level 2 makes that final."""
    layout = recorded.blueprint.layout(recorded.tree.root)
    taken = {entry.name_in_force for entry in (layout.declared.handles or {}).values()}
    names = dict(layout.names_in_force)
    for handle in layout.handles:
        if handle.attribute not in names:
            keeps_own = handle.attribute not in taken and _keeps_own_name(recorded, handle, level)
            names[handle.attribute] = handle.attribute if keeps_own else handle.stored_name
    return names


def _keeps_own_name(recorded: Recorded, handle: Handle, level: int) -> bool:
    """Whether to ignore a `StoredAs`, as 0.12.0 does, and as a class that runs on every node."""
    attribute = handle.attribute
    if attribute == handle.stored_name or recorded.host.is_in_use(attribute, attribute):
        return True
    return level < LEVEL_2 and not recorded.host.is_in_use(attribute, handle.stored_name)
