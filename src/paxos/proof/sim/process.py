"""One run of a node: what it is made of, and the work of its disk."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any, NamedTuple, Protocol, TypeAlias

from paxos.engine.events import AnyJob
from paxos.log.slots import LogState
from paxos.node import DurableState
from paxos.proof.scenario.happenings import TraceEvent
from paxos.service import ClientService, Save

State: TypeAlias = DurableState[str] | LogState[bytes]
Work: TypeAlias = Save[State] | AnyJob


class Serving(ClientService[Any, Any], Protocol):
    """A service, as a simulated world sees it."""

    @property
    def node(self) -> Any:
        """The node's current state, which is immutable."""
        ...


class Memory(Protocol):
    """The open store of a node, on its simulated disk."""

    @property
    def state(self) -> State:
        """The state on stable storage."""
        ...

    def perform(self, work: Any, /) -> Any:
        """Save a state, or do a job. Raises `FaultError` if the disk fails."""
        ...

    def start(self, now: float, tell: Callable[[TraceEvent], object], /) -> Serving:
        """Start the node, at this instant on its own clock. `tell` gets what it does inside."""
        ...


class Finished(NamedTuple):
    """A piece of work that has ended, with a result or an error."""

    work: Work
    result: Any = None
    error: Exception | None = None


@dataclass(slots=True, eq=False)
class Process:
    """One run of a node, from a start to the next crash."""

    machine: Serving
    works: deque[Work] = field(default_factory=deque[Work])
    """The work of its disk, in order. The first piece is under way."""

    unheard: deque[Finished] = field(default_factory=deque[Finished])
    """Finished work of its disk that the node does not know of yet."""

    asked_to_save_at: float | None = None
    """When its node asked for the save that it waits for, on its own clock. The disk may have begun
    later, after other jobs."""

    connected: set[str] = field(default_factory=set[str])
    """The nodes that are connected to it."""

    has_begun: bool = False
    """Whether watchers know of the work under way."""

    is_refused: bool = False
    """Whether another node has told it that its folder is an older copy."""

    is_stopping: bool = False
    is_closed: bool = False
    """Whether it accepts no more inputs, and only its disk still works."""
