"""Tells a caller which version to activate.

A node cannot say that: its reply is replicated, so it must match that of code without the version.
"""

from typing import Any

from paxos.state_machine._classes.application import AnyMethod, Call
from paxos.state_machine._errors import CommandError, MalformedCommandError, UnknownCommandError


def note_needed_version(error: CommandError, call: Call[Any]) -> None:
    """Add a note to an error that an inactive version would explain."""
    # Type checkers would bind `call._method`, because a `MachineMethod` is a descriptor.
    method: AnyMethod | None = vars(call).get("_method")
    if method is None or not isinstance(error, UnknownCommandError | MalformedCommandError):
        return
    versions = range(method.since, method.newest + 1)
    needed = next(version for version in versions if method.is_known(call.payload, version))
    # A node that blames the arguments has activated the method itself.
    surely_active = method.since if isinstance(error, MalformedCommandError) else 1
    if needed > surely_active:
        error.add_note(
            f"This call of {call.name} needs version {needed}. If it is not active yet, deploy its "
            f"code on all nodes, and then run `paxos activate {needed}` or "
            f"`LogClient.activate_version({needed})`"
        )
