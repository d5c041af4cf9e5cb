"""What the library knows about a command or query, besides the public members of its method."""

from dataclasses import dataclass, field

from paxos.state_machine._declarations.parameters import Parameters
from paxos.state_machine._declarations.positions import Positions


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

    parameters: Parameters = field(init=False)
    """Encodes calls by name. `resolve` sets it, for a class that runs once."""

    positions: Positions | None = None
    """Encodes calls by position. `resolve` sets it for calls that every node runs."""
