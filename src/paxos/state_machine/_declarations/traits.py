"""What the library knows about a command or query, besides the public members of its method."""

from collections.abc import Callable
from dataclasses import dataclass, field

from paxos.state_machine._declarations.parameters import Parameters


@dataclass(slots=True)
class Traits:
    """The options of `@command` and `@query`, and what inspecting the method has found."""

    adds_data: bool | None = None
    """Whether the command may enlarge the state, or None if the user has not said."""

    is_read_only: bool = False
    is_atomic: bool | None = None
    """Whether a `CommandError` undoes its changes, or None if the user has not said."""

    migration_seconds: float = 0.0
    """The time limit of a `@migration`, or 0 for any other method."""

    check_fields: Callable[[bytes], object] | None = None
    """Rejects a call with unknown fields, if its decoder cannot. `resolve` sets it."""

    parameters: Parameters = field(init=False)
    """Encodes calls by name. `resolve` sets it, unless only classic classes have the method."""
